//! Owns the index: the keys that have a value, in their own order and not that of the ring. It changes in the batch that changes
//! the key, and holds no versions, so that a value which takes the place of another costs it nothing.

use super::identity::put_note;
use super::replica::Replica;
use super::scan::{Records, read_state};
use super::{Store, StoreOpenError, WriteError};
use crate::engine::{Batch, Commit, ReadError, Table};
use crate::format::{self, IndexBody};
use crate::key::{BucketId, Layout, RegisterKey, StoreKey};
use crate::version::KeyState;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The name of the metadata record that says whether the index is complete. No backup has it.
const STATUS: &str = "own/indexed";
const COMPLETE: &[u8] = b"";
const INCOMPLETE: &[u8] = b"rebuilding";
/// The number of records that one step of a rebuild reads.
const STEP_RECORDS: usize = 1024;
/// A rebuild at start-up waits for the disk after this many steps, which bounds its queue of writes.
const STEPS_PER_SYNC: usize = 8;
/// A rebuild at start-up logs its progress after this many steps.
const STEPS_PER_LOG_LINE: usize = 256;

/// The progress of an index rebuild. The rebuild empties the index, and then reads the keys and the registers. Writes
/// continue meanwhile and maintain their own entries.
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

/// Some keys of a bucket that have a value here, in order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexPage {
    /// Each with its partition.
    pub keys: Vec<(Bytes, u16)>,
    /// The last key that was looked at, if there are more.
    pub next: Option<Bytes>,
}

impl Store {
    /// Looks at up to `limit` keys that begin with `prefix` and come after `after`, and leaves out those that have expired by `now`,
    /// in milliseconds since 1970.
    ///
    /// # Errors
    /// See [`ReadError`]. Listing fails while a damaged index is being rebuilt.
    pub fn list(
        &self,
        bucket: BucketId,
        prefix: &[u8],
        after: &[u8],
        limit: usize,
        now: u64,
    ) -> Result<IndexPage, ReadError> {
        let (table, first) = (Table::Index, format::index_key(bucket, prefix));
        let (to, from) =
            (format::after_prefix(&first), first.max(format::successor(&format::index_key(bucket, after))));
        let (records, mut page) =
            (self.engine.scan(table, &from, to.as_deref(), limit.saturating_add(1))?, IndexPage::default());
        if self.lock().index_rebuild.is_some() {
            return Err(ReadError::Salvaging { table, reason: "the index is being rebuilt".to_owned() });
        }
        for (place, record) in records.iter().take(limit) {
            let IndexBody { partition, expires_at } = format::open(table, place, record).map_err(|bad| {
                let mut replica = self.lock();
                replica.count_bad(table, place, &bad);
                replica.restart_index();
                ReadError::Damaged { table, reason: bad.to_string() }
            })?;
            let key = place.slice(size_of::<BucketId>()..);
            page.next = (records.len() > limit).then(|| key.clone());
            page.keys.extend(expires_at.is_none_or(|it| now < it).then_some((key, partition)));
        }
        Ok(page)
    }

    /// Takes one step of rebuilding a damaged index. Returns false if the index is complete.
    ///
    /// # Errors
    /// See [`WriteError`]. The next call repeats the step.
    pub fn rebuild_index(&self) -> Result<bool, WriteError> {
        let mut replica = self.lock();
        if replica.index_rebuild.is_some() {
            self.engine.admit()?;
            replica.step_index_rebuild()?;
        }
        Ok(replica.index_rebuild.is_some())
    }
}

impl Replica {
    /// Marks the index as incomplete, and starts its rebuild from the beginning.
    pub(super) fn restart_index(&mut self) {
        self.index_rebuild = Some(IndexRebuild { phase: RebuildPhase::Clear, from: Bytes::new() });
        let mut batch = Batch::default();
        put_note(&mut batch, STATUS, INCOMPLETE);
        drop(self.engine.commit(batch));
    }

    /// Rebuilds the index unless it is complete. Blocks.
    pub(super) fn complete_index(&mut self) -> Result<(), StoreOpenError> {
        if self.note(STATUS)?.as_deref() != Some(COMPLETE) {
            self.index_rebuild = Some(IndexRebuild { phase: RebuildPhase::Clear, from: Bytes::new() });
        }
        let mut steps = 0_usize;
        while self.index_rebuild.is_some() {
            self.step_index_rebuild()?;
            steps += 1;
            if steps.is_multiple_of(STEPS_PER_SYNC) {
                self.engine.commit(Batch::default().synced()).wait()?;
            }
            if steps.is_multiple_of(STEPS_PER_LOG_LINE) {
                tracing::info!(records = steps * STEP_RECORDS, "rebuilding the index of keys");
            }
        }
        Ok(())
    }

    fn step_index_rebuild(&mut self) -> Result<(), ReadError> {
        let Some(IndexRebuild { phase, from }) = self.index_rebuild.clone() else { return Ok(()) };
        let (table, next_phase) = match phase {
            RebuildPhase::Clear => (Table::Index, Some(RebuildPhase::Keys)),
            RebuildPhase::Keys => (Table::Keys, Some(RebuildPhase::Registers)),
            RebuildPhase::Registers => (Table::Registers, None),
        };
        let mut next = next_phase.map(|phase| IndexRebuild { phase, from: Bytes::new() });
        let mut batch = Batch::default();
        let mut records = Records::new(table, from, None);
        let mut count = 0;
        let _no_votes_meanwhile = self.votes.lock_records();
        while let Some((place, record)) = records.next(&*self.engine)? {
            if count == STEP_RECORDS {
                next = Some(IndexRebuild { phase, from: place });
                break;
            }
            count += 1;
            // A corrupt record is left out. It is reported when it is read for itself.
            match phase {
                RebuildPhase::Clear => batch.remove(table, place),
                RebuildPhase::Keys => {
                    if let Ok((key, state)) = read_state(&place, &record) {
                        set(&mut batch, key.bucket, &key.key, entry(self.contents.layout(), &key, &state));
                    }
                }
                RebuildPhase::Registers => self.index_register(&mut batch, place, &record)?,
            }
        }
        if next.is_none() {
            put_note(&mut batch, STATUS, COMPLETE);
        }
        self.index_rebuild = next;
        drop(self.engine.commit(batch));
        Ok(())
    }

    /// Adds a register's entry in the index, or in the table of registers without a value, to `batch`.
    fn index_register(&self, batch: &mut Batch, place: Bytes, record: &[u8]) -> Result<(), ReadError> {
        let Ok(body) = format::checked_body(Table::Registers, &place, record) else { return Ok(()) };
        // A replica group's floor has a shorter key.
        let Ok(key) = RegisterKey::try_from(place) else { return Ok(()) };
        let has_value = (self.register_has_value)(body);
        set_register(batch, &key, has_value);
        let absence = self.engine.get(Table::Absences, key.as_ref())?;
        let is_listed_absent = absence.is_some_and(|it| format::is_sound(Table::Absences, key.as_ref(), &it));
        if has_value == is_listed_absent {
            let now_ms = self.contents.now().unwrap_or_else(|| self.identity.generation.saturating_mul(1000));
            format::set(batch, Table::Absences, &key, (!has_value).then_some(&now_ms));
        }
        Ok(())
    }

    /// Commits a batch that changes a key, with what the index and the journal are to say of it.
    pub(super) fn commit_indexed(
        &self,
        mut batch: Batch,
        key: &StoreKey,
        before: Option<&KeyState>,
        after: Option<&KeyState>,
    ) -> Commit {
        let [was, is] = [before, after].map(|state| entry(self.contents.layout(), key, state?));
        // What seems to be new may take the place of a damaged record.
        if before.is_none() || was != is {
            set(&mut batch, key.bucket, &key.key, is);
        }
        let is_news = match after {
            Some(after) => before.is_none_or(|it| it.siblings() != after.siblings()),
            // That a tombstone goes is none.
            None => was.is_some(),
        };
        self.journals.commit(batch, is_news.then_some((key.bucket, &key.key[..])))
    }
}

/// `None` if all its versions are tombstones.
fn entry(layout: &Layout, key: &StoreKey, state: &KeyState) -> Option<IndexBody> {
    Some(IndexBody { partition: layout.tree_of(key).partition, expires_at: state.over_at() })
        .filter(|it| it.expires_at != Some(0))
}

pub(super) fn set_register(batch: &mut Batch, key: &RegisterKey, has_value: bool) {
    set(
        batch,
        key.bucket(),
        key.key(),
        has_value.then(|| IndexBody { partition: key.tree().partition, expires_at: None }),
    );
}

fn set(batch: &mut Batch, bucket: BucketId, key: &[u8], entry: Option<IndexBody>) {
    format::set(batch, Table::Index, format::index_key(bucket, key), entry.as_ref());
}
