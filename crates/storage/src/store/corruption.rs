//! Owns what follows when a record cannot be read: it is written again from memory, or nothing here claims any more what it said.
//! Refuses to look for such records, and to fetch them from others.

use super::replica::{LoadedState, StoreState};
use super::rule::SafetyRule;
use super::scan::{RecordCursor, read_state};
use crate::engine::{ColumnFamily, ReadError, WriteBatch};
use crate::format::{self, RecordError};
use crate::key::StoreKey;
use crate::version::DotSet;
use bytes::Bytes;
use chinwag_merkle::TreeId;

impl StoreState {
    /// Counts a bad record the first time it is met, and takes what it said out of the clock, tree or backlog it was
    /// counted in. A key that is missing from the tree is what other replicas see and fill in.
    pub(super) fn report_corrupt(&mut self, family: ColumnFamily, raw_key: &Bytes, cause: &RecordError) {
        if !self.count_corrupt(family, raw_key, cause) {
            return;
        }
        match family {
            ColumnFamily::Keys => {
                let Some(key) = format::parse_state_key(raw_key) else { return };
                // Whoever reads now reads without it, even if it can be written again.
                *self.loss_counts.entry(self.group_of(&key)).or_default() += 1;
                if self.rewrite_from_cache(&key) {
                    return;
                }
                if let Some(leaf) = self.forest.leaf_at(&key) {
                    self.rebuild_leaf_or_warn(self.group_of(&key), leaf);
                }
                self.rebuild_clock(self.group_of(&key));
            }
            ColumnFamily::Hints => {
                if let Some((target, _)) = format::parse_hint_key(raw_key) {
                    self.recount_hints(target);
                }
            }
            ColumnFamily::Clocks
            | ColumnFamily::Meta
            | ColumnFamily::LeafDigests
            | ColumnFamily::DirtyLeaves
            | ColumnFamily::Registers
            | ColumnFamily::RegisterTombstones
            | ColumnFamily::Index
            | ColumnFamily::ChangeLog => {}
        }
    }

    /// Writes a key's record again from memory, if its state is still there: then nothing is lost. A state that cannot be
    /// written is dropped with its record, so that what is served is what others are compared with.
    fn rewrite_from_cache(&mut self, key: &StoreKey) -> bool {
        let Some((state, entry_hash)) = self.cache.get(key).map(|cached| (cached.state(), cached.entry_hash))
        else {
            return false;
        };
        if self.engine.admit().is_err() {
            self.cache.remove(key);
            return false;
        }
        let old = LoadedState { state: None, entry_hash: Some(entry_hash) };
        drop(self.write(key, &old, Some(&state), WriteBatch::default()));
        true
    }

    /// Whether the record of a key was reported as bad.
    pub(super) fn is_known_corrupt(&self, raw_key: &Bytes) -> bool {
        self.known_corrupt.contains(&(ColumnFamily::Keys, raw_key.clone()))
    }

    /// Counts a bad record; false if it was known.
    pub(super) fn count_corrupt(
        &mut self,
        family: ColumnFamily,
        raw_key: &Bytes,
        cause: &RecordError,
    ) -> bool {
        let is_new = self.known_corrupt.insert((family, raw_key.clone()));
        if is_new {
            self.counters.corrupt_records += 1;
            let raw_key = format::describe_key(family, raw_key);
            tracing::error!(table = family.name(), place = %raw_key, bad = %cause, "a record is damaged; treated as absent");
            self.last_corruption = Some(format!("a record in table {} is corrupt: {cause}", family.name()));
        }
        is_new
    }

    /// A record of the tree is lost, so its clock may cover what is no longer here, and this replica would refuse
    /// the versions it lost. The clock is made anew from what is held: it then claims less than it did, which is the
    /// safe side, and exchanges teach it the rest again.
    ///
    /// The clock is not written: as long as the record is bad the next open finds it too, and what replaces it is committed
    /// together with this clock.
    fn rebuild_clock(&mut self, group: TreeId) {
        if !self.obeys(SafetyRule::RebuildClockAfterLoss) {
            return;
        }
        self.set_synced_epoch(&[(group, None)]);
        self.renew_actor(&DotSet::EMPTY);
        self.reset_clock(group);
        match self.stored_dots(group) {
            Ok(stored_dots) => drop(self.clocks.insert(group, stored_dots)),
            Err(error) => tracing::warn!(%error, "a tree could not be read; its clock begins anew"),
        }
    }

    /// The dots of every version that can be read of a tree.
    fn stored_dots(&self, group: TreeId) -> Result<DotSet, ReadError> {
        let mut stored_dots = DotSet::default();
        let Some(interval) = self.forest.layout().interval_of(group) else { return Ok(stored_dots) };
        for bucket in self.forest.buckets_of(group) {
            let from = format::position_bound(bucket, interval.first());
            let to = format::after_position(bucket, interval.last());
            let mut records = RecordCursor::new(ColumnFamily::Keys, from, to);
            while let Some((raw_key, record)) = records.next(&*self.engine)? {
                // A bad one is reported when it is read for itself.
                if let Ok((_, state)) = read_state(&raw_key, &record) {
                    for sibling in state.siblings() {
                        stored_dots.insert(sibling.dot);
                    }
                }
            }
        }
        Ok(stored_dots)
    }
}
