//! What an experiment sees of a member that its clients do not. A member is observed so, never steered.

use std::collections::BTreeSet;
use std::ops::AddAssign;
use std::sync::Arc;

use bytes::Bytes;
use chinwag_membership::topology::{ClusterConfiguration, MovePhase};
use chinwag_protocol::staleness::FreshnessCounts;
use chinwag_protocol::wire::{MemberChange, WireDot};
use chinwag_storage::{Content, ReadError};
use tokio::time::Instant;

use super::Node;
use crate::coordinator::StalenessCounts;
use crate::repair::log::RepairLogEntry;

/// What a member has done since it started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NodeActivity {
    /// Requests made of other members; exchanges count as none.
    pub peer_requests: u64,
    /// States handed to a replica that a read found lagging.
    pub read_repairs: u64,
    /// Hints delivered to a member that came back.
    pub hints_delivered: u64,
    /// Rounds of anti-entropy in which this member compared its trees with another.
    pub exchanges: u64,
    /// Key states that anti-entropy changed here, but for tombstones that went.
    pub keys_repaired: u64,
    /// Records of deleted keys removed because every owner had seen their end, as this member or another found.
    pub tombstones_purged: u64,
    /// What it found of the staleness of its own answers.
    pub verdicts: FreshnessCounts,
}

impl AddAssign for NodeActivity {
    fn add_assign(&mut self, other: Self) {
        self.peer_requests += other.peer_requests;
        self.read_repairs += other.read_repairs;
        self.hints_delivered += other.hints_delivered;
        self.exchanges += other.exchanges;
        self.keys_repaired += other.keys_repaired;
        self.tombstones_purged += other.tombstones_purged;
        self.verdicts += other.verdicts;
    }
}

impl Node {
    /// What became of the members as it learned it, each with the moment; the last thousand changes.
    pub fn membership_changes(&self) -> Vec<(Instant, MemberChange)> {
        self.service.cluster.changes.retained()
    }

    /// The newest configuration it knows.
    pub fn configuration(&self) -> Arc<ClusterConfiguration> {
        self.service.cluster.view().configuration.clone()
    }

    /// Whether nothing moves as far as it knows, it holds what it owns and nothing else, and it answers any read.
    pub fn is_stable(&self) -> bool {
        let (cluster, report) = (&self.service.cluster, self.service.cluster.own_report());
        self.configuration().phase() == MovePhase::Stable
            && cluster.is_confirmed()
            && report.incoming.is_empty()
            && report.outgoing == 0
            && cluster.pending_acceptors().is_empty()
            && !cluster.is_checking_for_rollback()
    }

    /// What it has done since it started.
    pub fn activity(&self) -> NodeActivity {
        let counters = &self.service.repair.counters;
        let mut verdicts = FreshnessCounts::default();
        self.service
            .coordinator
            .staleness(StalenessCounts::reads)
            .iter()
            .for_each(|reads| verdicts += reads.verdicts);
        NodeActivity {
            verdicts,
            peer_requests: self.service.cluster.rpcs_sent.value(),
            read_repairs: self.service.coordinator.read_repairs.value(),
            hints_delivered: counters.hints_delivered.value(),
            exchanges: counters.rounds.value(),
            keys_repaired: counters.keys_repaired.value(),
            tombstones_purged: counters.tombstones_purged.value(),
        }
    }

    /// The exchanges of anti-entropy that changed something here, the last thousand.
    pub fn repair_log(&self) -> Vec<RepairLogEntry> {
        let view = self.service.cluster.view();
        self.service.repair.log().entries(|peer| view.name(peer))
    }

    /// The versions it holds of a key, looked at past its requests, so that nothing is sent or repaired by looking; none
    /// of a key that is deleted here.
    ///
    /// # Errors
    /// The store's, if the record cannot be read.
    pub fn versions(&self, key: &str) -> Result<BTreeSet<WireDot>, ReadError> {
        let Ok(location) = self.service.cluster.view().locate(None, &Bytes::copy_from_slice(key.as_bytes()))
        else {
            return Ok(BTreeSet::new());
        };
        let state = self.service.store.get(&location.key)?.unwrap_or_default();
        let is_deleted = state.siblings().iter().all(|sibling| sibling.content == Content::Tombstone);
        Ok(state
            .siblings()
            .iter()
            .filter(|_| !is_deleted)
            .map(|sibling| (sibling.dot.actor.0, sibling.dot.seq))
            .collect())
    }

    /// A hash of all its records: it is another once any of them is.
    pub fn fingerprint(&self) -> u128 {
        self.service.store.fingerprint()
    }

    /// Hints it keeps for members it believes alive, and so owes to them.
    pub fn deliverable_hints(&self) -> u64 {
        self.service.repair.deliverable_hints()
    }

    /// Deleted keys that still have a record here.
    pub fn tombstones(&self) -> u64 {
        self.service.store.tombstones()
    }

    /// The partitions whose trees do not say what its records say: none, unless something is broken. Reads every
    /// record.
    ///
    /// # Errors
    /// The store's, if a record cannot be read.
    pub fn partitions_with_wrong_trees(&self) -> Result<Vec<u16>, ReadError> {
        Ok(self.service.store.mismatched_groups()?.into_iter().map(|it| it.partition).collect())
    }
}
