//! The record of which votes on registers may be lost on this node.
//!
//! The record is kept by key range, so other acceptors can still copy the intact votes of a replica group. A
//! group therefore recovers even if every acceptor has lost votes, as long as the lost ranges differ.

use super::metadata;
use crate::engine::{ColumnFamily, Engine, KeyRange, LossReport, WriteBatch};
use crate::format;
use crate::key::{GroupLayout, RegisterKey};
use bytes::Bytes;
use chinwag_merkle::ReplicaGroup;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The name of the metadata record.
pub(super) const METADATA_NAME: &str = "own/lost-votes";

/// How far a node's votes in a range of registers can be trusted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum VoteIntegrity {
    /// The node has every vote that it has acknowledged.
    Intact,
    /// The end of the write-ahead log was incomplete. Votes are missing only if that was corruption and not a
    /// power loss.
    Uncertain,
    /// Corruption may have destroyed votes, or uncovered older ones.
    Lost,
}

/// The votes of one replica group that may be lost.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct GroupVoteLosses {
    /// Ranges of [`ColumnFamily::Registers`] within the group.
    lost: Vec<KeyRange>,
    is_uncertain: bool,
}

/// The votes of a store that may be lost.
#[derive(Debug)]
pub(super) struct VoteLosses {
    engine: Arc<dyn Engine>,
    state: Mutex<VoteLossState>,
    /// Held while register records are changed, and while the index is rebuilt from them.
    changing: Mutex<()>,
}

#[derive(Debug, Default)]
struct VoteLossState {
    groups: BTreeMap<ReplicaGroup, GroupVoteLosses>,
    /// How often a loss was added since the store was opened.
    additions: u64,
}

impl VoteLosses {
    pub(super) fn new(engine: Arc<dyn Engine>) -> Self {
        Self { engine, state: Mutex::default(), changing: Mutex::default() }
    }

    /// Loads the stored record. `None` means that it is corrupt, and then all votes count as lost.
    pub(super) fn load(&self, metadata: Option<&[u8]>, layout: &GroupLayout) {
        let all_lost = |group| (group, GroupVoteLosses { lost: vec![keys_of(group)], is_uncertain: false });
        let stored = metadata.and_then(|bytes| postcard::from_bytes(bytes).ok());
        self.state.lock().groups = stored.unwrap_or_else(|| layout.groups().map(all_lost).collect());
    }

    pub(super) fn lock_records(&self) -> MutexGuard<'_, ()> {
        self.changing.lock()
    }

    /// Adds the damage that the engine has reported.
    pub(super) fn mark_lost(&self, losses: &LossReport, layout: &GroupLayout) {
        if !losses.is_tail_uncertain && !losses.affects(ColumnFamily::Registers) {
            return;
        }
        let mut state = self.state.lock();
        for group in layout.groups() {
            let keys = keys_of(group);
            for range in
                losses.ranges_of(ColumnFamily::Registers).filter_map(|range| range.intersection(&keys))
            {
                state.add(group, range);
            }
            if losses.is_tail_uncertain {
                state.groups.entry(group).or_default().is_uncertain = true;
            }
        }
        state.additions += 1;
        self.store(&state);
    }

    /// Adds one record of `group` that does not match its checksum.
    pub(super) fn mark_corrupt(&self, group: ReplicaGroup, key: &[u8]) {
        let mut state = self.state.lock();
        if state.add(group, KeyRange::single(key)) {
            tracing::error!(group.partition, "the stored consensus state of a register is corrupt");
            state.additions += 1;
            self.store(&state);
        }
    }

    /// Removes the damage of the groups for which `is_repaired` is true.
    pub(super) fn clear(&self, is_repaired: impl Fn(ReplicaGroup) -> bool) {
        let mut state = self.state.lock();
        let before = state.groups.len();
        state.groups.retain(|&group, _| !is_repaired(group));
        if state.groups.len() < before {
            self.store(&state);
        }
    }

    pub(super) fn is_damaged(&self, group: ReplicaGroup) -> bool {
        self.state.lock().groups.contains_key(&group)
    }

    pub(super) fn additions(&self) -> u64 {
        self.state.lock().additions
    }

    /// The integrity of the first keys of `group` beyond `after`, and the last key that has the same
    /// integrity. The key is `None` if the rest of the group has it.
    pub(super) fn extent(
        &self,
        group: ReplicaGroup,
        after: Option<&Bytes>,
    ) -> (VoteIntegrity, Option<Bytes>) {
        let state = self.state.lock();
        let Some(damage) = state.groups.get(&group) else { return (VoteIntegrity::Intact, None) };
        let keys = keys_of(group);
        let start = after.map_or_else(|| keys.from.clone(), |after| format::next_possible_key(after));
        let (integrity, end) = match damage.lost.iter().find(|range| range.contains(&start)) {
            Some(range) => (VoteIntegrity::Lost, range.to.as_ref()),
            None => {
                let next_loss =
                    damage.lost.iter().map(|range| &range.from).filter(|from| **from > start).min();
                (
                    if damage.is_uncertain { VoteIntegrity::Uncertain } else { VoteIntegrity::Intact },
                    next_loss,
                )
            }
        };
        let last = end.filter(|end| keys.contains(end)).map(|end| format::predecessor(end).max(start));
        (integrity, last)
    }

    /// Batches become durable in order, so the record is on disk before anything that depends on it.
    fn store(&self, state: &VoteLossState) {
        let mut batch = WriteBatch::default();
        metadata::put_encoded(&mut batch, METADATA_NAME, &state.groups);
        drop(self.engine.commit(batch.synced()));
    }
}

impl VoteLossState {
    /// Returns false if the range was already marked.
    fn add(&mut self, group: ReplicaGroup, range: KeyRange) -> bool {
        let lost = &mut self.groups.entry(group).or_default().lost;
        let is_new = !lost.contains(&range);
        lost.extend(is_new.then_some(range));
        is_new
    }
}

fn keys_of(group: ReplicaGroup) -> KeyRange {
    KeyRange::prefixed(&RegisterKey::prefix(group))
}
