//! Storage for the Paxos acceptor state (the votes) of registers.
//!
//! Votes are stored apart from key states and are in no Merkle tree, because promises cannot be merged. The
//! store does not interpret a vote, and never treats a corrupt one as absent.

use super::nonblocking::slow_reads;
use super::sizes::{DataSize, SizeCounters};
use super::vote_losses::{VoteIntegrity, VoteLosses};
use super::{ChangeLogs, Store, WriteError, admit_delete, admit_from_reserve, index};
use crate::engine::{
    ColumnFamily, Commit, Engine, EngineRead, ReadError, ReadKind, RecordPage, ScanLimit, WriteBatch,
};
use crate::format;
use crate::key::RegisterKey;
use bytes::Bytes;
use chinwag_merkle::ReplicaGroup;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The size of a page of registers.
const PAGE: ScanLimit = ScanLimit { records: 256, ..super::scan::PAGE };

/// The registers of a store: one record for each register, a garbage collection watermark for each replica
/// group, and an index of the registers that hold no value or will expire. The caller must serialize its
/// read-modify-write sequences.
///
/// # Errors
/// For all methods, see [`ReadError`] and [`WriteError`]. A record that fails its checksum is
/// [`ReadError::Corrupt`], and reading it marks its replica group as [damaged](Self::is_damaged).
#[derive(Debug)]
pub struct RegisterStore {
    engine: Arc<dyn Engine>,
    change_logs: Arc<ChangeLogs>,
    damage: Arc<VoteLosses>,
    sizes: Arc<SizeCounters>,
    /// See [`StoreOptions::register_presence`](super::StoreOptions::register_presence).
    presence_of: fn(&[u8]) -> RegisterPresence,
}

/// One page of the registers of a replica group, in key order.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RegisterPage<T> {
    /// The intact records. After many removals, a page may have none although further pages follow.
    pub records: Vec<(RegisterKey, T)>,
    /// True if corrupt records were left out, or if votes in the page's range may be lost.
    pub is_damaged: bool,
    /// The raw key after which the next page begins; `None` on the last page.
    pub next: Option<Bytes>,
}

/// Whether a register's record holds a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RegisterPresence {
    /// The record holds no value.
    Absent,
    /// The record holds a value.
    Present {
        /// The value's expiry time in milliseconds since 1970, if it has one.
        expires_at_ms: Option<u64>,
        /// The value's length.
        value_bytes: usize,
    },
}

/// An entry in the index of the registers that need a later visit. Times are in milliseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RegisterAbsence {
    /// The register has held no value since this time.
    Since(u64),
    /// The register's value expires at this time.
    ExpiresAt(u64),
}

impl RegisterPresence {
    /// Returns the index entry of a record that is written at `now_ms`, if the record needs one.
    #[must_use]
    pub fn absence(self, now_ms: u64) -> Option<RegisterAbsence> {
        match self {
            Self::Absent => Some(RegisterAbsence::Since(now_ms)),
            Self::Present { expires_at_ms, .. } => expires_at_ms.map(RegisterAbsence::ExpiresAt),
        }
    }
}

/// A set of changes to registers that is applied atomically.
#[derive(Debug, Default)]
pub struct RegisterBatch {
    batch: WriteBatch,
    /// The registers whose values change, each with its presence before and after the change.
    changed: Vec<(RegisterKey, [RegisterPresence; 2])>,
    /// True if a register gets a new value. Any other vote may be part of a delete, which a full disk must take.
    adds_value: bool,
}

impl Store {
    /// Returns a handle to the store's registers.
    #[must_use]
    pub fn registers(&self) -> RegisterStore {
        let inner = self.lock();
        RegisterStore {
            engine: self.engine.clone(),
            change_logs: inner.change_logs.clone(),
            damage: inner.vote_losses.clone(),
            sizes: inner.sizes.clone(),
            presence_of: inner.register_presence,
        }
    }
}

impl RegisterBatch {
    /// Writes a register's record, or removes it.
    pub fn set(&mut self, key: &RegisterKey, record: Option<&impl Serialize>) {
        format::set(&mut self.batch, ColumnFamily::Registers, key.0.clone(), record);
    }

    /// Writes a register's entry in the index of absences, or removes the entry.
    pub fn set_absence(&mut self, key: &RegisterKey, absence: Option<RegisterAbsence>) {
        format::set(&mut self.batch, ColumnFamily::RegisterTombstones, key.0.clone(), absence.as_ref());
    }

    /// Records that a register's value has changed, for listings, watches and sizes.
    pub fn record_change(&mut self, key: &RegisterKey, before: RegisterPresence, after: RegisterPresence) {
        if before.absence(0) != after.absence(0) {
            index::set_register(&mut self.batch, key, after);
        }
        self.adds_value |= after != RegisterPresence::Absent;
        self.changed.push((key.clone(), [before, after]));
    }

    /// Writes a replica group's garbage collection watermark, or removes it.
    pub fn set_gc_watermark(&mut self, group: ReplicaGroup, gc_watermark: Option<&impl Serialize>) {
        format::set(
            &mut self.batch,
            ColumnFamily::Registers,
            Bytes::copy_from_slice(&RegisterKey::prefix(group)),
            gc_watermark,
        );
    }
}

impl RegisterStore {
    /// Returns the reads for which a [`get`](Self::get) of `key` may have to wait, if the disk is slow. `with_watermark` adds
    /// the read of the group's [`gc_watermark`](Self::gc_watermark).
    #[must_use]
    pub fn slow_reads(&self, key: &RegisterKey, with_watermark: bool) -> Vec<EngineRead> {
        let watermark = with_watermark.then(|| Bytes::copy_from_slice(&RegisterKey::prefix(key.group())));
        let reads = watermark
            .into_iter()
            .chain([key.0.clone()])
            .map(|key| EngineRead::lookup(ColumnFamily::Registers, key));
        slow_reads(&*self.engine, ReadKind::Lookup, reads).collect()
    }

    /// Reads a register's record.
    pub fn get<T: DeserializeOwned>(&self, key: &RegisterKey) -> Result<Option<T>, ReadError> {
        self.read(key.group(), &key.0)
    }

    /// Reads a replica group's garbage collection watermark.
    pub fn gc_watermark<T: DeserializeOwned>(&self, group: ReplicaGroup) -> Result<Option<T>, ReadError> {
        self.read(group, &RegisterKey::prefix(group))
    }

    /// Submits a batch. The commit resolves once the batch survives a power loss, regardless of the engine's
    /// configured durability.
    pub fn commit(
        &self,
        RegisterBatch { batch, changed, adds_value }: RegisterBatch,
    ) -> Result<Commit, WriteError> {
        if batch.changes().all(|(.., record)| record.is_none()) {
            admit_from_reserve(&*self.engine)?;
        } else if adds_value {
            self.engine.admit()?;
        } else {
            admit_delete(&*self.engine)?;
        }
        let _changing = self.damage.lock_records();
        changed.iter().for_each(|(key, change)| self.record_size(key, *change));
        Ok(self.change_logs.commit(batch.synced(), changed.iter().map(|(key, _)| (key.bucket(), key.key()))))
    }

    fn record_size(&self, key: &RegisterKey, change: [RegisterPresence; 2]) {
        let [before, after] = change.map(|presence| DataSize::of_register(key, presence));
        self.sizes.record((ColumnFamily::Registers, key.as_ref()), key.bucket(), before, after);
    }

    /// Returns a commit that resolves when all earlier commits have.
    pub fn barrier(&self) -> Commit {
        self.engine.commit(WriteBatch::default())
    }

    /// Returns the page of a replica group's registers that starts after the raw key `after`, or the first
    /// page.
    pub fn records<T: DeserializeOwned>(
        &self,
        group: ReplicaGroup,
        after: Option<Bytes>,
    ) -> Result<RegisterPage<T>, ReadError> {
        self.page(ColumnFamily::Registers, group, after)
    }

    /// Like [`records`](Self::records), but the page ends where the integrity of the votes changes. The
    /// group's garbage collection watermark is part of the first page's range.
    pub fn votes<T: DeserializeOwned>(
        &self,
        group: ReplicaGroup,
        after: Option<Bytes>,
    ) -> Result<(RegisterPage<T>, VoteIntegrity), ReadError> {
        let mut page = self.records(group, after.clone())?;
        let (integrity, last) = self.damage.extent(group, after.as_ref());
        if let Some(last) = last.filter(|last| page.next.as_ref().is_none_or(|next| last < next)) {
            page.records.retain(|(key, _)| key.0 <= last);
            page.next = Some(last);
        }
        page.is_damaged = integrity != VoteIntegrity::Intact;
        Ok((page, integrity))
    }

    /// True if votes of this replica group may be lost. The node must not vote there until it has copied the
    /// group from other acceptors and has called [`mark_repaired`](Self::mark_repaired). The mark survives
    /// restarts.
    #[must_use]
    pub fn is_damaged(&self, group: ReplicaGroup) -> bool {
        self.damage.is_damaged(group)
    }

    /// How often damage to votes was found since the store was opened. A copy is complete only if the count
    /// has not changed since the copy began.
    #[must_use]
    pub fn damage_count(&self) -> u64 {
        self.damage.additions()
    }

    /// Removes the damage mark of each replica group for which `is_repaired` is true.
    pub fn mark_repaired(&self, is_repaired: impl Fn(ReplicaGroup) -> bool) {
        self.damage.clear(is_repaired);
    }

    /// Returns a page of the registers that hold no value, or a value that expires. Paging works as in
    /// [`records`](Self::records).
    pub fn absences(
        &self,
        group: ReplicaGroup,
        after: Option<Bytes>,
    ) -> Result<RegisterPage<RegisterAbsence>, ReadError> {
        self.page(ColumnFamily::RegisterTombstones, group, after)
    }

    /// The replica groups that have a register or a watermark on this node, found by seeking from each group
    /// to the next.
    pub fn groups(&self) -> Result<Vec<ReplicaGroup>, ReadError> {
        let mut groups = Vec::new();
        while let Some(group) = self.group_after(groups.last().copied())? {
            groups.push(group);
        }
        Ok(groups)
    }

    /// Returns the first of the [`groups`](Self::groups) after `previous`, or the very first one, with one read.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn group_after(&self, previous: Option<ReplicaGroup>) -> Result<Option<ReplicaGroup>, ReadError> {
        let from = previous.map_or([0; 3], |group| {
            RegisterKey::prefix(ReplicaGroup { class: group.class.saturating_add(1), ..group })
        });
        let first = self.engine.scan(ColumnFamily::Registers, &from, None, 1)?.pop();
        Ok(first.and_then(|(raw_key, _)| {
            let &[high, low, class] = raw_key.first_chunk()?;
            (class < u8::MAX).then_some(ReplicaGroup { partition: u16::from_be_bytes([high, low]), class })
        }))
    }

    /// Deletes one page of a replica group's registers, after the raw key `after` and up to `until`
    /// inclusive. With `only_corrupt`, deletes only the corrupt records among them. Returns the key after
    /// which the next call continues, if any.
    pub fn drop_page(
        &self,
        group: ReplicaGroup,
        after: Option<Bytes>,
        until: Option<&Bytes>,
        only_corrupt: bool,
    ) -> Result<(Option<Bytes>, Commit), ReadError> {
        let _changing = self.damage.lock_records();
        let (page, next) = self.scan(ColumnFamily::Registers, group, after)?;
        let mut batch = WriteBatch::default();
        let is_within = |raw_key: &Bytes| until.is_none_or(|until| raw_key <= until);
        for (raw_key, record) in page.into_iter().filter(|(raw_key, _)| is_within(raw_key)) {
            let body = format::checked_body(ColumnFamily::Registers, &raw_key, &record);
            if !only_corrupt || body.is_err() {
                if let Ok(key) = raw_key.clone().try_into() {
                    let before = body.map_or(RegisterPresence::Absent, self.presence_of);
                    self.record_size(&key, [before, RegisterPresence::Absent]);
                    index::set_register(&mut batch, &key, RegisterPresence::Absent);
                }
                batch.remove(ColumnFamily::RegisterTombstones, raw_key.clone());
                batch.remove(ColumnFamily::Registers, raw_key);
            }
        }
        Ok((next.filter(is_within), self.engine.commit(batch)))
    }

    fn read<T: DeserializeOwned>(&self, group: ReplicaGroup, raw_key: &[u8]) -> Result<Option<T>, ReadError> {
        let family = ColumnFamily::Registers;
        let body =
            self.engine.get(family, raw_key)?.map(|record| format::decode_record(family, raw_key, &record));
        body.transpose().map_err(|error| {
            self.damage.mark_corrupt(group, raw_key);
            ReadError::Corrupt { family, reason: error.to_string() }
        })
    }

    fn page<T: DeserializeOwned>(
        &self,
        family: ColumnFamily,
        group: ReplicaGroup,
        after: Option<Bytes>,
    ) -> Result<RegisterPage<T>, ReadError> {
        let (page, next) = self.scan(family, group, after)?;
        let open = |(raw_key, record): &(Bytes, Bytes)| {
            let opened =
                raw_key.clone().try_into().ok().zip(format::decode_record(family, raw_key, record).ok());
            if opened.is_none() && family == ColumnFamily::Registers {
                self.damage.mark_corrupt(group, raw_key);
            }
            opened
        };
        let records: Vec<_> = page.iter().filter_map(open).collect();
        Ok(RegisterPage { is_damaged: records.len() < page.len(), records, next })
    }

    fn scan(
        &self,
        family: ColumnFamily,
        group: ReplicaGroup,
        after: Option<Bytes>,
    ) -> Result<(RecordPage, Option<Bytes>), ReadError> {
        let [gc_watermark, end] = [group.class, group.class.saturating_add(1)]
            .map(|class| RegisterKey::prefix(ReplicaGroup { class, ..group }));
        let from = format::successor(&after.unwrap_or_default().max(Bytes::copy_from_slice(&gc_watermark)));
        let page = self.engine.scan_page(family, &from, Some(&end), PAGE)?;
        let next = page.last_examined(PAGE).cloned();
        Ok((page.records, next))
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::{BucketId, DiskEngine, DiskOptions, MemoryEngine, StoreKey, StoreOptions, TreeKey};

    const GROUPS: [ReplicaGroup; 3] = [
        ReplicaGroup { partition: 1, class: 3 },
        ReplicaGroup { partition: 1, class: 4 },
        ReplicaGroup { partition: u16::MAX, class: 3 },
    ];

    fn key(group: ReplicaGroup, number: u64) -> RegisterKey {
        RegisterKey::new(group, &StoreKey::new(BucketId(2), 0, number.to_be_bytes().to_vec()))
    }

    fn open(engine: impl Engine + 'static) -> RegisterStore {
        Store::open(Arc::new(engine), &StoreOptions::new(TreeKey::new([0; 16]), 1, 1)).unwrap().registers()
    }

    fn populated_registers() -> RegisterStore {
        let registers = open(MemoryEngine::new());
        let mut batch = RegisterBatch::default();
        for group in GROUPS {
            batch.set_gc_watermark(group, Some(&"floor"));
            (0..300).for_each(|number| batch.set(&key(group, number), Some(&number)));
            batch.set_absence(&key(group, 7), Some(RegisterAbsence::Since(1)));
        }
        registers.commit(batch).unwrap().wait().unwrap();
        registers
    }

    #[test]
    fn pages_cover_one_group_and_drop_page_spares_other_records() {
        let registers = populated_registers();
        let group = GROUPS[0];
        assert_eq!(key(group, 9).as_ref(), [0, 1, 3, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 9]);
        let first = registers.records::<u64>(group, None).unwrap();
        let second = registers.records(group, first.next).unwrap();
        assert!(second.next.is_none() && !first.is_damaged);
        assert!(
            [first.records, second.records]
                .concat()
                .into_iter()
                .eq((0..300).map(|number| (key(group, number), number)))
        );
        assert_eq!(registers.drop_page(group, None, Some(&key(group, 99).0), false).unwrap().0, None);
        assert_eq!(registers.records::<u64>(group, None).unwrap().records[0].1, 100);
        assert_eq!(registers.groups().unwrap(), GROUPS);
        assert_eq!(GROUPS.map(|group| registers.absences(group, None).unwrap().records.len()), [0, 1, 1]);
    }

    #[test]
    fn pages_end_among_removed_registers_and_miss_no_record() {
        let directory = tempfile::tempdir().unwrap();
        let registers = open(DiskEngine::open(directory.path(), DiskOptions::default()).unwrap());
        let (group, kept) = (GROUPS[0], [512, 514, 3000]);
        let mut batch = RegisterBatch::default();
        for number in 0..4000 {
            batch.set(&key(group, number), kept.contains(&number).then_some(&number));
        }
        registers.commit(batch).unwrap().wait().unwrap();
        let page = |after| registers.records::<u64>(group, after).unwrap();
        let pages = Vec::from_iter(std::iter::successors(Some(page(None)), |last| {
            Some(page(Some(last.next.clone()?)))
        }));
        assert!(pages.iter().any(|page| page.records.is_empty() && page.next.is_some()));
        assert_eq!(Vec::from_iter(pages.iter().flat_map(|page| &page.records).map(|record| record.1)), kept);
    }

    #[test]
    fn corrupt_vote_is_not_treated_as_absent() {
        let registers = populated_registers();
        let key = key(GROUPS[0], 5);
        let mut batch = WriteBatch::default();
        batch.put(ColumnFamily::Registers, key.0.clone(), "rot");
        registers.engine.commit(batch).wait().unwrap();
        assert_matches!(registers.get::<u64>(&key), Err(ReadError::Corrupt { .. }));
        assert!(registers.records::<u64>(GROUPS[0], None).unwrap().is_damaged);
        drop(registers.drop_page(GROUPS[0], None, None, true).unwrap());
        let left = registers.records::<u64>(GROUPS[0], None).unwrap();
        assert_eq!((left.is_damaged, left.records[5].1), (false, 6));
    }
}
