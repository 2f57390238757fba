//! Owns what follows when a record cannot be read: it is written again from memory, or nothing here claims any more what it said.
//! Refuses to look for such records, and to fetch them from others.

use super::replica::{Loaded, Replica};
use super::rule::Rule;
use super::scan::{Records, read_state};
use crate::engine::{Batch, ReadError, Table};
use crate::format::{self, BadRecord};
use crate::key::StoreKey;
use crate::version::Causal;
use bytes::Bytes;
use chinwag_merkle::TreeId;

impl Replica {
    /// Counts a bad record the first time it is met, and takes what it said out of the clock, tree or backlog it was
    /// counted in. A key that is missing from the tree is what other replicas see and fill in.
    pub(super) fn report_bad(&mut self, table: Table, place: &Bytes, bad: &BadRecord) {
        if !self.count_bad(table, place, bad) {
            return;
        }
        match table {
            Table::Keys => {
                let Some(key) = format::parse_state_key(place) else { return };
                // Whoever reads now reads without it, even if it can be written again.
                *self.losses.entry(self.tree_of(&key)).or_default() += 1;
                if self.rewrite(&key) {
                    return;
                }
                if let Some(leaf) = self.contents.leaf_at(&key) {
                    self.recount(self.tree_of(&key), leaf);
                }
                self.forget(self.tree_of(&key));
            }
            Table::Hints => {
                if let Some((target, _)) = format::parse_hint_key(place) {
                    self.recount_hints(target);
                }
            }
            Table::Clocks
            | Table::Meta
            | Table::Sums
            | Table::Marks
            | Table::Registers
            | Table::Absences
            | Table::Index
            | Table::Journal => {}
        }
    }

    /// Writes a key's record again from memory, if its state is still there: then nothing is lost. A state that cannot be
    /// written is dropped with its record, so that what is served is what others are compared with.
    fn rewrite(&mut self, key: &StoreKey) -> bool {
        let Some((state, element)) = self.hot.get(key).map(|it| (it.state(), it.element)) else {
            return false;
        };
        if self.engine.admit().is_err() {
            self.hot.remove(key);
            return false;
        }
        let old = Loaded { state: None, element: Some(element) };
        drop(self.write(key, &old, Some(&state), Batch::default()));
        true
    }

    /// Whether the record of a key was reported as bad.
    pub(super) fn is_known_bad(&self, place: &Bytes) -> bool {
        self.bad.contains(&(Table::Keys, place.clone()))
    }

    /// Counts a bad record; false if it was known.
    pub(super) fn count_bad(&mut self, table: Table, place: &Bytes, bad: &BadRecord) -> bool {
        let is_new = self.bad.insert((table, place.clone()));
        if is_new {
            self.counters.bad_records += 1;
            let place = format::in_words(table, place);
            tracing::error!(table = table.name(), %place, %bad, "a record is damaged; treated as absent");
            self.last_corruption = Some(format!("a record in table {} is corrupt: {bad}", table.name()));
        }
        is_new
    }

    /// A record of the tree is lost, so its clock may cover what is no longer here, and this replica would refuse
    /// the versions it lost. The clock is made anew from what is held: it then claims less than it did, which is the
    /// safe side, and exchanges teach it the rest again.
    ///
    /// The clock is not written: as long as the record is bad the next open finds it too, and what replaces it is committed
    /// together with this clock.
    fn forget(&mut self, tree: TreeId) {
        if !self.obeys(Rule::RebuiltWhenLost) {
            return;
        }
        self.set_filled(&[(tree, None)]);
        self.renew_actor(&Causal::EMPTY);
        self.forget_clock(tree);
        match self.held(tree) {
            Ok(held) => drop(self.clocks.insert(tree, held)),
            Err(error) => tracing::warn!(%error, "a tree could not be read; its clock begins anew"),
        }
    }

    /// The dots of every version that can be read of a tree.
    fn held(&self, tree: TreeId) -> Result<Causal, ReadError> {
        let mut held = Causal::default();
        let Some(interval) = self.contents.layout().interval_of(tree) else { return Ok(held) };
        for bucket in self.contents.buckets_of(tree) {
            let from = format::position_bound(bucket, interval.first());
            let to = format::after_position(bucket, interval.last());
            let mut records = Records::new(Table::Keys, from, to);
            while let Some((place, record)) = records.next(&*self.engine)? {
                // A bad one is reported when it is read for itself.
                if let Ok((_, state)) = read_state(&place, &record) {
                    for sibling in state.siblings() {
                        held.insert(sibling.dot);
                    }
                }
            }
        }
        Ok(held)
    }
}
