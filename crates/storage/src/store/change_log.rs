//! Owns the journals: for each bucket that was ever watched, which keys have changed here lately, in order. An entry is committed
//! with the change that it tells of. Refuses to go on from an offset unless it is sure of all that followed.

use super::Store;
use crate::engine::{AdmissionError, ColumnFamily, Commit, Engine, ReadError, WriteBatch};
use crate::format;
use crate::key::BucketId;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::task::Waker;

/// Entries that a journal keeps.
pub(super) const RETAINED_ENTRIES: u64 = if cfg!(test) { 16 } else { 100_000 };

/// Names an entry by its number and its **term**, which is drawn at each start. A directory that has lost its last writes, or is an
/// older copy, gives a number again, but in another term: as with the log of Raft, equal offsets have an equal past.
pub type ChangeLogOffset = (u64, u64);

/// The journals of one store.
#[derive(Debug)]
pub struct ChangeLogs {
    engine: Arc<dyn Engine>,
    term: u64,
    /// The number of each one's newest entry.
    heads: Mutex<BTreeMap<BucketId, u64>>,
    waker: OnceLock<Waker>,
}

impl Store {
    /// Its journals.
    #[must_use]
    pub fn change_logs(&self) -> Arc<ChangeLogs> {
        self.lock().change_logs.clone()
    }
}

impl ChangeLogs {
    /// Finds the journals by leaping from one to the next.
    pub(super) fn open(engine: Arc<dyn Engine>, term: u64) -> Result<Self, ReadError> {
        let (mut heads, mut from) = (BTreeMap::new(), Bytes::new());
        while let Some((raw_key, _)) = engine.scan(ColumnFamily::ChangeLog, &from, None, 1)?.pop() {
            let head = format::parse_change_log_key(&raw_key);
            from = format::successor(
                &head.map(|(bucket, _)| format::change_log_key(bucket, 0)).unwrap_or_default().max(raw_key),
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
    /// See [`AdmissionError`].
    pub fn end(&self, bucket: BucketId) -> Result<ChangeLogOffset, AdmissionError> {
        let mut heads = self.heads.lock();
        if let Some(&head) = heads.get(&bucket)
            && let Ok(Some(newest)) = self.entries(bucket, head, head)
        {
            return Ok(newest[0].0);
        }
        self.engine.admit()?;
        let mut batch = WriteBatch::default();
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
        offset @ (number, _): ChangeLogOffset,
        limit: u64,
    ) -> Result<Option<Vec<(ChangeLogOffset, Bytes)>>, ReadError> {
        let Some(head) = self.head(bucket).filter(|&head| head >= number) else { return Ok(None) };
        let entries = self.entries(bucket, number, head.min(number.saturating_add(limit)))?;
        Ok(entries.filter(|it| it[0].0 == offset).map(|mut it| it.split_off(1)))
    }

    /// Skips one number in each journal, so that no reader continues across changes that may have been lost.
    pub(super) fn record_gap(&self) {
        let mut heads = self.heads.lock();
        let mut batch = WriteBatch::default();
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
        mut batch: WriteBatch,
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

    fn append(
        &self,
        batch: &mut WriteBatch,
        bucket: BucketId,
        head: &mut u64,
        key: &[u8],
    ) -> ChangeLogOffset {
        *head = head.wrapping_add(1);
        let (raw_key, term) = (format::change_log_key(bucket, *head), self.term ^ u64::from(bucket.0));
        let record = format::encode_record(ColumnFamily::ChangeLog, &raw_key, &(term, key));
        batch.put(ColumnFamily::ChangeLog, raw_key, record);
        if let Some(oldest) = head.checked_sub(RETAINED_ENTRIES) {
            batch.remove(ColumnFamily::ChangeLog, format::change_log_key(bucket, oldest));
        }
        (*head, term)
    }

    /// The entries from `first` to `last`; `None` unless all of them are there and sound.
    fn entries(
        &self,
        bucket: BucketId,
        first: u64,
        last: u64,
    ) -> Result<Option<Vec<(ChangeLogOffset, Bytes)>>, ReadError> {
        let (from, to) =
            (format::change_log_key(bucket, last), format::successor(&format::change_log_key(bucket, first)));
        let mut records = self.engine.scan(ColumnFamily::ChangeLog, &from, Some(&to), usize::MAX)?;
        let entry = |number| {
            let (term, key) = format::decode_record(
                ColumnFamily::ChangeLog,
                &format::change_log_key(bucket, number),
                &records.pop()?.1,
            )
            .ok()?;
            Some(((number, term), key))
        };
        Ok((first..=last).map(entry).collect())
    }
}
