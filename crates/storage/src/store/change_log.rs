//! The change logs that serve watches: for each bucket that was ever watched, the keys that recently changed
//! on this node, in order.
//!
//! An entry is committed in the same batch as its change. A reader can resume at an offset only if the log
//! has every entry since, or if its [archive] has the last of those entries for each key.

mod archive;

pub use archive::{ArchiveScan, ArchivedChanges};

use super::Store;
use crate::engine::{ColumnFamily, Commit, Engine, ReadError, WriteBatch};
use crate::format;
use crate::key::{BucketId, StoreKey};
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::task::Waker;

/// The position of a change log entry: its number and its **term**, which is generated at each start. A data
/// directory that lost its last writes, or is an older copy, reuses numbers, but in another term. As in
/// Raft's log, equal offsets therefore imply equal histories.
pub type ChangeLogOffset = (u64, u64);

/// The change logs of one store.
#[derive(Debug)]
pub struct ChangeLogs {
    engine: Arc<dyn Engine>,
    term: u64,
    /// The number of entries that each change log keeps.
    capacity: u64,
    /// The number of the newest entry of each bucket's change log.
    heads: Mutex<BTreeMap<BucketId, u64>>,
    waker: OnceLock<Waker>,
}

impl Store {
    /// Returns the store's change logs.
    #[must_use]
    pub fn change_logs(&self) -> Arc<ChangeLogs> {
        self.lock().change_logs.clone()
    }
}

impl ChangeLogs {
    /// Finds the stored change logs by seeking from each bucket to the next.
    pub(super) fn open(engine: Arc<dyn Engine>, term: u64, capacity: u64) -> Result<Self, ReadError> {
        let mut heads = BTreeMap::new();
        let mut from = Bytes::new();
        let archives = format::index_key(BucketId::RESERVED, b"");
        while let Some((raw_key, _)) = engine.scan(ColumnFamily::ChangeLog, &from, Some(&archives), 1)?.pop()
        {
            let head = format::parse_change_log_key(&raw_key);
            from = format::successor(
                &head.map(|(bucket, _)| format::change_log_key(bucket, 0)).unwrap_or_default().max(raw_key),
            );
            heads.extend(head);
        }
        Ok(Self { engine, term, capacity, heads: Mutex::new(heads), waker: OnceLock::new() })
    }

    /// Registers the waker that is woken whenever a change log grows. Only the first call has an effect.
    pub fn on_change(&self, waker: Waker) {
        self.waker.get_or_init(|| waker);
    }

    /// The number of the newest entry of a bucket's change log; `None` if the bucket has no change log.
    pub fn head(&self, bucket: BucketId) -> Option<u64> {
        self.heads.lock().get(&bucket).copied()
    }

    /// Returns an offset that precedes all future changes. The first call for a bucket creates its change
    /// log.
    ///
    /// # Errors
    /// [`ReadError::WouldBlock`] or [`ReadError::Rejected`]. If the newest entry is unreadable, a new entry is appended.
    pub fn end(&self, bucket: BucketId) -> Result<ChangeLogOffset, ReadError> {
        let mut heads = self.heads.lock();
        match heads.get(&bucket).map_or(Ok(None), |&head| self.entries(bucket, head, head)) {
            Ok(Some(newest)) => return Ok(newest[0].0),
            Err(ReadError::WouldBlock) => return Err(ReadError::WouldBlock),
            Ok(None) | Err(_) => {}
        }
        self.engine.admit()?;
        let mut batch = WriteBatch::default();
        archive::invalidate(&mut batch, bucket);
        let offset = self.append(&mut batch, bucket, heads.entry(bucket).or_default(), &[]);
        drop(self.engine.commit(batch));
        Ok(offset)
    }

    /// Returns up to `limit` entries after `offset`, each with its key. Returns `None` if there is a gap: the
    /// offset is no longer retained, or belongs to another change log.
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

    /// True if no bucket has a change log.
    pub fn is_empty(&self) -> bool {
        self.heads.lock().is_empty()
    }

    /// Adds an entry for `key`, whether or not the key changes, if its bucket has a change log.
    pub fn record(&self, key: &StoreKey) {
        drop(self.commit(WriteBatch::default(), [(key.bucket, &key.key[..])]));
    }

    /// Stops appending to the change log of a deleted bucket.
    pub(super) fn close(&self, bucket: BucketId) {
        self.heads.lock().remove(&bucket);
    }

    /// Skips one number in each change log, so that no reader continues across changes that may have been
    /// lost.
    pub fn record_gap(&self) {
        let mut heads = self.heads.lock();
        let mut batch = WriteBatch::default();
        for (&bucket, head) in heads.iter_mut() {
            *head = head.wrapping_add(1);
            self.append(&mut batch, bucket, head, &[]);
            archive::invalidate(&mut batch, bucket);
        }
        drop(self.engine.commit(batch));
        self.waker.get().inspect(|waker| waker.wake_by_ref());
    }

    /// Commits a batch that changes `keys`, with an entry for each key whose bucket has a change log.
    pub(super) fn commit<'a>(
        &self,
        mut batch: WriteBatch,
        keys: impl IntoIterator<Item = (BucketId, &'a [u8])>,
    ) -> Commit {
        // The lock is held until the batch is readable, so that no reader sees a head without its entry.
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
        let raw_key = format::change_log_key(bucket, *head);
        let term = self.term ^ u64::from(bucket.0);
        let record = format::encode_record(ColumnFamily::ChangeLog, &raw_key, &(term, key));
        batch.put(ColumnFamily::ChangeLog, raw_key, record);
        if let Some(oldest) = head.checked_sub(self.capacity) {
            batch.remove(ColumnFamily::ChangeLog, format::change_log_key(bucket, oldest));
        }
        (*head, term)
    }

    /// The entries from `first` to `last`; `None` unless all of them are present and intact.
    fn entries(
        &self,
        bucket: BucketId,
        first: u64,
        last: u64,
    ) -> Result<Option<Vec<(ChangeLogOffset, Bytes)>>, ReadError> {
        let entries = self.intact_entries(bucket, first, last)?;
        Ok(entries.iter().map(|((number, _), _)| *number).eq(first..=last).then_some(entries))
    }

    fn intact_entries(
        &self,
        bucket: BucketId,
        first: u64,
        last: u64,
    ) -> Result<Vec<(ChangeLogOffset, Bytes)>, ReadError> {
        let from = format::change_log_key(bucket, last);
        let to = format::successor(&format::change_log_key(bucket, first));
        let records = self.engine.scan(ColumnFamily::ChangeLog, &from, Some(&to), usize::MAX)?;
        let entry = |(raw_key, record): &(Bytes, Bytes)| {
            let (term, key) = format::decode_record(ColumnFamily::ChangeLog, raw_key, record).ok()?;
            Some(((format::parse_change_log_key(raw_key)?.1, term), key))
        };
        Ok(records.iter().rev().filter_map(entry).collect())
    }
}
