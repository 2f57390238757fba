//! The key index for listings: the keys that have a value, in key order rather than ring order.
//!
//! An index entry is written in the same batch as its key. It holds no versions, so overwriting a value does
//! not change it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::replica::StoreState;
use super::scan::{PAGE, read_state};
use super::{RegisterAbsence, RegisterPresence, Store, StoreOpenError, WriteError, metadata};
use crate::engine::{ColumnFamily, ReadError, ScanLimit, WriteBatch};
use crate::format::{self, IndexBody};
use crate::key::{BucketId, GroupLayout, RegisterKey, StoreKey};
use crate::version::KeyState;

/// The name of the metadata record that says whether the index is complete.
const STATUS: &str = "own/indexed";
/// Version 0.2.0 has no time index, and marks a complete index with an empty record. Each version therefore rebuilds
/// an index that the other version has written.
const COMPLETE: &[u8] = b"with times";
const INCOMPLETE: &[u8] = b"rebuilding";
/// The records that one step of a rebuild reads.
const STEP: ScanLimit = ScanLimit { records: 128, ..PAGE };
/// A rebuild at start-up waits for the disk after this many steps, which bounds its queue of writes.
const STEPS_PER_SYNC: usize = 64;
/// A rebuild at start-up logs its progress after this many steps.
const STEPS_PER_LOG_LINE: usize = 2048;

/// The progress of an index rebuild. The rebuild empties the index, and then reads the keys and the
/// registers. Writes continue meanwhile and maintain their own entries.
#[derive(Debug, Clone)]
pub(super) struct IndexRebuild {
    phase: RebuildPhase,
    /// The next key to read.
    from: Bytes,
}

#[derive(Debug, Clone, Copy)]
enum RebuildPhase {
    Clear,
    Keys,
    Registers,
}

/// One page of the keys of a bucket that have a value on this node, in key order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexPage {
    /// The keys.
    pub keys: Vec<IndexedKey>,
    /// The last key that was examined, if more keys follow.
    pub next: Option<Bytes>,
}

/// One key of an [`IndexPage`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexedKey {
    /// The key.
    pub key: Bytes,
    /// The key's partition.
    pub partition: u16,
    /// The time at which the key's last value expires, in milliseconds since 1970.
    pub expires_at_ms: Option<u64>,
}

impl Store {
    /// Lists the keys of `bucket` that begin with `prefix` and sort after `after`. Examines up to `limit`
    /// keys, and omits those that have expired by `now_ms`, in milliseconds since 1970. The page ends sooner where
    /// many keys were deleted a short time ago.
    ///
    /// # Errors
    /// See [`ReadError`]. Listing fails while a corrupt index is being rebuilt.
    pub fn list(
        &self,
        bucket: BucketId,
        prefix: &[u8],
        after: &[u8],
        limit: usize,
        now_ms: u64,
    ) -> Result<IndexPage, ReadError> {
        let family = ColumnFamily::Index;
        let first = format::index_key(bucket, prefix);
        let to = format::after_prefix(&first);
        let from = first.max(format::successor(&format::index_key(bucket, after)));
        let limit = ScanLimit { records: limit, bytes: usize::MAX };
        let scanned = self.engine.scan_page(family, &from, to.as_deref(), limit)?;
        let key_of = |raw_key: &Bytes| raw_key.slice(size_of::<BucketId>()..);
        let mut page = IndexPage { keys: Vec::new(), next: scanned.last_examined(limit).map(key_of) };
        if self.lock().index_rebuild.is_some() {
            return Err(ReadError::Salvaging { family, reason: "the index is being rebuilt".to_owned() });
        }
        for (raw_key, record) in &scanned.records {
            let IndexBody { partition, expires_at_ms } = format::decode_record(family, raw_key, record)
                .map_err(|error| {
                    let mut inner = self.lock();
                    inner.count_corrupt(family, raw_key, &error);
                    inner.restart_index();
                    ReadError::Corrupt { family, reason: error.to_string() }
                })?;
            if expires_at_ms.is_none_or(|expiry_ms| now_ms < expiry_ms) {
                page.keys.push(IndexedKey { key: key_of(raw_key), partition, expires_at_ms });
            }
        }
        Ok(page)
    }

    /// Takes one step of rebuilding a corrupt index. Returns false if the index is complete.
    ///
    /// # Errors
    /// See [`WriteError`]. The next call repeats the step.
    pub fn rebuild_index(&self) -> Result<bool, WriteError> {
        let mut inner = self.lock();
        if inner.index_rebuild.is_some() {
            self.engine.admit()?;
            inner.step_index_rebuild()?;
        }
        Ok(inner.index_rebuild.is_some())
    }
}

impl StoreState {
    /// Marks the index as incomplete, and starts its rebuild from the beginning.
    pub(super) fn restart_index(&mut self) {
        self.index_rebuild = Some(IndexRebuild { phase: RebuildPhase::Clear, from: Bytes::new() });
        let mut batch = WriteBatch::default();
        metadata::put(&mut batch, STATUS, INCOMPLETE);
        drop(self.engine.commit(batch));
    }

    /// Rebuilds the index unless it is complete. Blocks.
    pub(super) fn complete_index(&mut self) -> Result<(), StoreOpenError> {
        if self.metadata(STATUS)?.as_deref() == Some(COMPLETE) {
            self.time_index.load(&*self.engine)?;
        } else {
            self.restart_index();
        }
        let mut steps = 0_usize;
        let mut records = 0;
        while self.index_rebuild.is_some() {
            records += self.step_index_rebuild()?;
            steps += 1;
            if steps.is_multiple_of(STEPS_PER_SYNC) {
                self.engine.commit(WriteBatch::default().synced()).wait()?;
            }
            if steps.is_multiple_of(STEPS_PER_LOG_LINE) {
                tracing::info!(records, "rebuilding the key index");
            }
        }
        Ok(())
    }

    /// Returns the number of records that were read.
    fn step_index_rebuild(&mut self) -> Result<usize, ReadError> {
        let Some(IndexRebuild { phase, from }) = self.index_rebuild.clone() else { return Ok(0) };
        let (family, next_phase) = match phase {
            RebuildPhase::Clear => (ColumnFamily::Index, Some(RebuildPhase::Keys)),
            RebuildPhase::Keys => (ColumnFamily::Keys, Some(RebuildPhase::Registers)),
            RebuildPhase::Registers => (ColumnFamily::Registers, None),
        };
        let mut batch = WriteBatch::default();
        let _no_votes_meanwhile = self.vote_losses.lock_records();
        let page = self.engine.scan_page(family, &from, None, STEP)?;
        let next = match page.next {
            Some(from) => Some(IndexRebuild { phase, from }),
            None => next_phase.map(|phase| IndexRebuild { phase, from: Bytes::new() }),
        };
        // The counts of the time index change before the batch is committed.
        super::nonblocking::allow_blocking();
        let count = page.records.len();
        for (raw_key, record) in page.records {
            // A corrupt record is skipped here, and reported when its own key is read.
            match phase {
                RebuildPhase::Clear => batch.remove(family, raw_key),
                RebuildPhase::Keys => {
                    if let Ok((key, state)) = read_state(&raw_key, &record) {
                        set(&mut batch, key.bucket, &key.key, entry(self.forest.layout(), &key, &state));
                        let group = self.forest.layout().group_of(&key);
                        self.time_index.update(&mut batch, group, &key, None, Some(&state));
                    }
                }
                RebuildPhase::Registers => self.index_register(&mut batch, raw_key, &record)?,
            }
        }
        if next.is_none() {
            // Writes during the rebuild have made the counts wrong.
            self.time_index.load(&*self.engine)?;
            metadata::put(&mut batch, STATUS, COMPLETE);
        }
        self.index_rebuild = next;
        drop(self.engine.commit(batch));
        Ok(count)
    }

    /// Adds a register's entry in the index, or among the register tombstones, to `batch`.
    fn index_register(&self, batch: &mut WriteBatch, raw_key: Bytes, record: &[u8]) -> Result<(), ReadError> {
        let Ok(body) = format::checked_body(ColumnFamily::Registers, &raw_key, record) else { return Ok(()) };
        // The record of a replica group's garbage collection watermark has a shorter key.
        let Ok(key) = RegisterKey::try_from(raw_key) else { return Ok(()) };
        let presence = (self.register_presence)(body);
        set_register(batch, &key, presence);
        let family = ColumnFamily::RegisterTombstones;
        let record = self.engine.get(family, key.as_ref())?;
        let listed = record.and_then(|record| format::decode_record(family, key.as_ref(), &record).ok());
        let absent_since_ms = match listed {
            Some(RegisterAbsence::Since(since_ms)) => since_ms,
            _ => self.forest.now_ms().unwrap_or(self.identity.generation),
        };
        let absence = presence.absence(absent_since_ms);
        if absence != listed {
            format::set(batch, family, &key, absence.as_ref());
        }
        Ok(())
    }

    /// Adds to `batch` the update of the index for a key whose state changes. Returns true if watchers see the change.
    pub(super) fn update_index(
        &self,
        batch: &mut WriteBatch,
        key: &StoreKey,
        before: Option<&KeyState>,
        after: Option<&KeyState>,
    ) -> bool {
        let [was, is] = [before, after].map(|state| entry(self.forest.layout(), key, state?));
        // A key that seems new may be replacing a corrupt record, whose index entry still exists.
        if before.is_none() || was != is {
            set(batch, key.bucket, &key.key, is);
        }
        match after {
            Some(after) => before.is_none_or(|before| before.siblings() != after.siblings()),
            // Purging a tombstone is not a change that watchers see.
            None => was.is_some(),
        }
    }
}

/// The index entry of a key; `None` if all its versions are tombstones or freed values.
fn entry(layout: &GroupLayout, key: &StoreKey, state: &KeyState) -> Option<IndexBody> {
    Some(IndexBody { partition: layout.group_of(key).partition, expires_at_ms: state.readable_until_ms() })
        .filter(|it| it.expires_at_ms != Some(0))
}

pub(super) fn set_register(batch: &mut WriteBatch, key: &RegisterKey, presence: RegisterPresence) {
    let entry = match presence {
        RegisterPresence::Absent => None,
        RegisterPresence::Present { expires_at_ms, .. } => {
            Some(IndexBody { partition: key.group().partition, expires_at_ms })
        }
    };
    set(batch, key.bucket(), key.key(), entry);
}

fn set(batch: &mut WriteBatch, bucket: BucketId, key: &[u8], entry: Option<IndexBody>) {
    format::set(batch, ColumnFamily::Index, format::index_key_inline(bucket, key), entry.as_ref());
}
