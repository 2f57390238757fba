//! The archive of a change log: the last change of each key, in key order, for the entries that the log no longer keeps.
//!
//! A reader whose offset has left the log scans its own prefix here, so the writes of other keys cost it nothing. An
//! archived change does not depend on the key's record, and thus outlasts the purge of a delete or of an expired value.
//!
//! A background task copies entries before the log drops them, and removes them after the bucket's delete retention. An
//! [`ArchivedRange`] says for which offsets the archive is complete. If that task falls behind, the range begins anew.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{ChangeLogOffset, ChangeLogs};
use crate::engine::{ColumnFamily, ReadError, ScanLimit, WriteBatch};
use crate::format;
use crate::key::BucketId;
use crate::store::scan::PAGE;
use crate::store::{WriteError, admit_from_reserve};

const FAMILY: ColumnFamily = ColumnFamily::ChangeLog;
/// The records that one step reads.
const STEP: ScanLimit = ScanLimit { records: 256, ..PAGE };
/// The most restarts that an archive spans.
const TERMS_MAX: usize = 256;
/// The most archived keys that a scan examines. Each page of a watch repeats the scan, so a listing is cheaper beyond this.
const SCANNED_KEYS_MAX: usize = 100_000;

/// The offsets after which the archive has the last change of every key.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct ArchivedRange {
    /// The lowest entry number from which a reader may resume.
    first: u64,
    /// The newest entry that was archived.
    last: ChangeLogOffset,
    /// The term that begins at each of these entry numbers.
    terms: BTreeMap<u64, u64>,
}

#[derive(Debug, Serialize, Deserialize)]
struct ArchivedChange {
    offset: ChangeLogOffset,
    /// The time of the copy, in milliseconds since 1970.
    archived_at_ms: u64,
}

impl ArchivedRange {
    fn beginning_at(offset: ChangeLogOffset) -> Self {
        Self { first: offset.0, last: offset, terms: [offset].into() }
    }

    fn contains(&self, (number, term): ChangeLogOffset) -> bool {
        (self.first..=self.last.0).contains(&number)
            && self.terms.range(..=number).next_back().is_some_and(|(_, &known)| known == term)
    }

    /// Extends the range to `offset`, or begins anew after a gap.
    fn extended(mut self, offset @ (number, term): ChangeLogOffset) -> Self {
        if number != self.last.0.wrapping_add(1) {
            return Self::beginning_at(offset);
        }
        if term != self.last.1 {
            self.terms.insert(number, term);
        }
        if self.terms.len() > TERMS_MAX {
            self.terms.pop_first();
        }
        Self { last: offset, ..self }
    }
}

/// The changes that an [`ArchiveScan`] has found.
#[derive(Debug, PartialEq, Eq)]
pub struct ArchivedChanges {
    /// The last change of each key, oldest first.
    pub entries: Vec<(ChangeLogOffset, Bytes)>,
    /// The offset from which the reader continues.
    pub end: ChangeLogOffset,
}

/// A search for the oldest archived changes of some keys, from [`ChangeLogs::scan_archive`].
#[derive(Debug)]
pub struct ArchiveScan<'a> {
    logs: &'a ChangeLogs,
    bucket: BucketId,
    after: ChangeLogOffset,
    limit: usize,
    /// The range at the start of the scan, without the entries beyond the limit.
    range: ArchivedRange,
    /// The next raw key, or `None` once all keys were examined.
    from: Option<Bytes>,
    to: Option<Bytes>,
    examined: usize,
    found: BTreeMap<ChangeLogOffset, Bytes>,
}

impl ArchiveScan<'_> {
    /// Examines up to 256 keys. Returns true if the caller should call again.
    ///
    /// # Errors
    /// See [`ReadError`]. The step can be repeated.
    pub fn step(&mut self) -> Result<bool, ReadError> {
        let Some(from) = &self.from else { return Ok(false) };
        let page = self.logs.engine.scan_page(FAMILY, from, self.to.as_deref(), STEP)?;
        for (raw_key, record) in &page.records {
            let Some(ArchivedChange { offset, .. }) = decode(raw_key, record) else { return Ok(false) };
            if offset > self.after && self.range.contains(offset) {
                self.found.insert(offset, format::parse_archive_key(raw_key));
            }
            if self.found.len() > self.limit {
                self.found.pop_last();
                self.range.last = self.found.last_key_value().map_or(self.after, |(&offset, _)| offset);
            }
        }
        self.examined += page.records.len();
        self.from = page.next;
        Ok(self.from.is_some() && self.examined < SCANNED_KEYS_MAX)
    }

    /// Returns the changes, or `None` if some may be missing: the prefix has over 100,000 archived keys, a record is
    /// corrupt, or the archive has dropped the offset meanwhile.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn changes(&self) -> Result<Option<ArchivedChanges>, ReadError> {
        let is_retained =
            self.logs.archived_range(self.bucket)?.is_some_and(|range| range.contains(self.after));
        let changes = ArchivedChanges { entries: Vec::from_iter(self.found.clone()), end: self.range.last };
        Ok((is_retained && self.from.is_none()).then_some(changes))
    }
}

impl ChangeLogs {
    /// Starts to search for up to `limit` keys that changed after the offset `after`: among the keys that begin with
    /// `key` if `is_prefix` is true, and otherwise for that key alone. Returns `None` if the archive does not continue from
    /// that offset.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn scan_archive(
        &self,
        bucket: BucketId,
        key: &[u8],
        is_prefix: bool,
        after: ChangeLogOffset,
        limit: usize,
    ) -> Result<Option<ArchiveScan<'_>>, ReadError> {
        let range = self.archived_range(bucket)?.filter(|range| range.contains(after) && after < range.last);
        let first = format::archive_key(bucket, key);
        let to = if is_prefix { format::after_prefix(&first) } else { Some(format::successor(&first)) };
        let from = Some(first.max(format::successor(&range_key(bucket))));
        Ok(range.map(|range| ArchiveScan {
            logs: self,
            bucket,
            after,
            limit,
            range,
            from,
            to,
            examined: 0,
            found: BTreeMap::new(),
        }))
    }

    /// Archives up to 256 entries from the older half of a bucket's log, at the time `now_ms` in milliseconds since 1970.
    /// Returns true if the caller should call again.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub fn archive(&self, bucket: BucketId, now_ms: u64) -> Result<bool, WriteError> {
        let heads = self.heads.lock();
        let Some(&head) = heads.get(&bucket).filter(|&&head| head > self.capacity / 2) else {
            return Ok(false);
        };
        let mut range = self.archived_range(bucket)?;
        let done = range.as_ref().map_or(0, |range| range.last.0).max(head.saturating_sub(self.capacity));
        let due = head - self.capacity / 2;
        if due <= done {
            return Ok(false);
        }
        self.engine.admit()?;
        let last = due.min(done.saturating_add(STEP.records as u64));
        let mut changes = BTreeMap::new();
        for (offset, key) in self.intact_entries(bucket, done + 1, last)? {
            range = Some(
                range.map_or_else(|| ArchivedRange::beginning_at(offset), |range| range.extended(offset)),
            );
            changes.insert(key, ArchivedChange { offset, archived_at_ms: now_ms });
        }
        // If the last entry is missing, the range begins anew with a term that no reader has.
        let range = range
            .filter(|range| range.last.0 == last)
            .unwrap_or_else(|| ArchivedRange::beginning_at((last, 0)));
        let mut batch = WriteBatch::default();
        for (key, change) in changes.iter().filter(|(key, _)| !key.is_empty()) {
            format::set(&mut batch, FAMILY, format::archive_key(bucket, key), Some(change));
        }
        format::set(&mut batch, FAMILY, range_key(bucket), Some(&range));
        drop(self.engine.commit(batch));
        Ok(last < due)
    }

    /// Examines up to 256 archived keys after the key `after`, and removes those that were archived by `time_ms`, in
    /// milliseconds since 1970. Returns the key after which the next call continues, if any.
    ///
    /// # Errors
    /// See [`WriteError`]. The removal may use the reserve of a full disk.
    pub fn trim_archive(
        &self,
        bucket: BucketId,
        after: &[u8],
        time_ms: u64,
    ) -> Result<Option<Bytes>, WriteError> {
        let _heads = self.heads.lock();
        let from = format::successor(&format::archive_key(bucket, after));
        let page = self.engine.scan_page(
            FAMILY,
            &from,
            format::after_prefix(&range_key(bucket)).as_deref(),
            STEP,
        )?;
        let mut range = self.archived_range(bucket)?;
        let mut batch = WriteBatch::default();
        for (raw_key, record) in &page.records {
            match (decode::<ArchivedChange>(raw_key, record), &mut range) {
                (Some(change), _) if change.archived_at_ms > time_ms => continue,
                (Some(change), Some(range)) if range.contains(change.offset) => range.first = change.offset.0,
                (None, Some(range)) => range.first = range.last.0,
                _ => {}
            }
            batch.remove(FAMILY, raw_key);
        }
        if !batch.is_empty() {
            admit_from_reserve(&*self.engine)?;
            format::set(&mut batch, FAMILY, range_key(bucket), range.as_ref());
            drop(self.engine.commit(batch));
        }
        Ok(page.last_examined(STEP).map(|raw_key| format::parse_archive_key(raw_key)))
    }

    fn archived_range(&self, bucket: BucketId) -> Result<Option<ArchivedRange>, ReadError> {
        let raw_key = range_key(bucket);
        Ok(self.engine.get(FAMILY, &raw_key)?.and_then(|record| decode(&raw_key, &record)))
    }
}

/// Adds to `batch` that no reader may resume from the bucket's archive.
pub(super) fn invalidate(batch: &mut WriteBatch, bucket: BucketId) {
    batch.remove(FAMILY, range_key(bucket));
}

/// The range is stored under the empty key, which no client can write.
fn range_key(bucket: BucketId) -> Bytes {
    format::archive_key(bucket, b"")
}

fn decode<T: DeserializeOwned>(raw_key: &[u8], record: &[u8]) -> Option<T> {
    format::decode_record(FAMILY, raw_key, record).ok()
}
