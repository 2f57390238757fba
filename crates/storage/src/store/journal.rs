//! Owns the journals: for each bucket that was ever watched, which keys have changed here lately, in order. An entry is committed
//! with the change that it tells of. Refuses to go on from an offset unless it is sure of all that followed.

use super::Store;
use crate::engine::{Batch, Commit, Engine, ReadError, Refusal, Table};
use crate::format;
use crate::key::BucketId;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::task::Waker;

/// Entries that a journal keeps.
pub(super) const KEPT: u64 = if cfg!(test) { 16 } else { 100_000 };

/// Names an entry by its number and its **term**, which is drawn at each start. A directory that has lost its last writes, or is an
/// older copy, gives a number again, but in another term: as with the log of Raft, equal offsets have an equal past.
pub type Offset = (u64, u64);

/// The journals of one store.
#[derive(Debug)]
pub struct Journals {
    engine: Arc<dyn Engine>,
    term: u64,
    /// The number of each one's newest entry.
    heads: Mutex<BTreeMap<BucketId, u64>>,
    waker: OnceLock<Waker>,
}

impl Store {
    /// Its journals.
    #[must_use]
    pub fn journals(&self) -> Arc<Journals> {
        self.lock().journals.clone()
    }
}

impl Journals {
    /// Finds the journals by leaping from one to the next.
    pub(super) fn open(engine: Arc<dyn Engine>, term: u64) -> Result<Self, ReadError> {
        let (mut heads, mut from) = (BTreeMap::new(), Bytes::new());
        while let Some((place, _)) = engine.scan(Table::Journal, &from, None, 1)?.pop() {
            let head = format::parse_journal_key(&place);
            from = format::successor(
                &head.map(|(bucket, _)| format::journal_key(bucket, 0)).unwrap_or_default().max(place),
            );
            heads.extend(head);
        }
        Ok(Self { engine, term, heads: Mutex::new(heads), waker: OnceLock::new() })
    }

    /// Names who is woken whenever a journal grows. The first call counts.
    pub fn on_change(&self, waker: Waker) {
        self.waker.get_or_init(|| waker);
    }

    /// The number of a journal's newest entry; `None` if the bucket has no journal.
    pub fn head(&self, bucket: BucketId) -> Option<u64> {
        self.heads.lock().get(&bucket).copied()
    }

    /// An offset that all changes to come will follow. The first call for a bucket begins its journal.
    ///
    /// # Errors
    /// See [`Refusal`].
    pub fn end(&self, bucket: BucketId) -> Result<Offset, Refusal> {
        let mut heads = self.heads.lock();
        if let Some(&head) = heads.get(&bucket)
            && let Ok(Some(newest)) = self.entries(bucket, head, head)
        {
            return Ok(newest[0].0);
        }
        self.engine.admit()?;
        let mut batch = Batch::default();
        let offset = self.append(&mut batch, bucket, heads.entry(bucket).or_default(), &[]);
        drop(self.engine.commit(batch));
        Ok(offset)
    }

    /// Up to `limit` entries that follow `offset`, each with its key. `None` if there is a gap: the offset is no longer kept, or is of
    /// another journal.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn after(
        &self,
        bucket: BucketId,
        offset @ (number, _): Offset,
        limit: u64,
    ) -> Result<Option<Vec<(Offset, Bytes)>>, ReadError> {
        let Some(head) = self.head(bucket).filter(|&it| it >= number) else { return Ok(None) };
        let entries = self.entries(bucket, number, head.min(number.saturating_add(limit)))?;
        Ok(entries.filter(|it| it[0].0 == offset).map(|mut it| it.split_off(1)))
    }

    /// Skips one number in each journal, so that no reader continues across changes that may have been lost.
    pub(super) fn record_gap(&self) {
        let mut heads = self.heads.lock();
        let mut batch = Batch::default();
        for (&bucket, head) in heads.iter_mut() {
            *head = head.wrapping_add(1);
            self.append(&mut batch, bucket, head, &[]);
        }
        drop(self.engine.commit(batch));
        self.waker.get().inspect(|waker| waker.wake_by_ref());
    }

    /// Commits a batch that changes these keys.
    pub(super) fn commit<'a>(
        &self,
        mut batch: Batch,
        keys: impl IntoIterator<Item = (BucketId, &'a [u8])>,
    ) -> Commit {
        // Held until the batch can be read.
        let mut heads = self.heads.lock();
        for (bucket, key) in keys {
            if let Some(head) = heads.get_mut(&bucket) {
                self.append(&mut batch, bucket, head, key);
                self.waker.get().inspect(|it| it.wake_by_ref());
            }
        }
        self.engine.commit(batch)
    }

    fn append(&self, batch: &mut Batch, bucket: BucketId, head: &mut u64, key: &[u8]) -> Offset {
        *head = head.wrapping_add(1);
        let (place, term) = (format::journal_key(bucket, *head), self.term ^ u64::from(bucket.0));
        let record = format::seal(Table::Journal, &place, &(term, key));
        batch.put(Table::Journal, place, record);
        if let Some(oldest) = head.checked_sub(KEPT) {
            batch.remove(Table::Journal, format::journal_key(bucket, oldest));
        }
        (*head, term)
    }

    /// The entries from `first` to `last`; `None` unless all of them are there and sound.
    fn entries(
        &self,
        bucket: BucketId,
        first: u64,
        last: u64,
    ) -> Result<Option<Vec<(Offset, Bytes)>>, ReadError> {
        let (from, to) =
            (format::journal_key(bucket, last), format::successor(&format::journal_key(bucket, first)));
        let mut records = self.engine.scan(Table::Journal, &from, Some(&to), usize::MAX)?;
        let entry = |number| {
            let (term, key) =
                format::open(Table::Journal, &format::journal_key(bucket, number), &records.pop()?.1).ok()?;
            Some(((number, term), key))
        };
        Ok((first..=last).map(entry).collect())
    }
}
