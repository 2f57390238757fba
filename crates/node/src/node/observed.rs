//! What an experiment sees of a member that its clients do not. A member is observed so, never steered.

use std::collections::BTreeSet;
use std::ops::AddAssign;
use std::sync::Arc;

use bytes::Bytes;
use chinwag_membership::chain::{Configuration, Phase};
use chinwag_protocol::staleness::Verdicts;
use chinwag_protocol::wire::{MemberChange, WireDot};
use chinwag_storage::{Content, ReadError};
use tokio::time::Instant;

use super::Node;
use crate::repair::log::Repaired;
use crate::requests::StalenessCounts;

/// What a member has done since it started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Activity {
    /// Requests made of other members; exchanges count as none.
    pub member_requests: u64,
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
    pub verdicts: Verdicts,
}

impl AddAssign for Activity {
    fn add_assign(&mut self, other: Self) {
        self.member_requests += other.member_requests;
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
    pub fn changes(&self) -> Vec<(Instant, MemberChange)> {
        self.member.cluster.changes.kept()
    }

    /// The newest configuration it knows.
    pub fn configuration(&self) -> Arc<Configuration> {
        self.member.cluster.view().configuration.clone()
    }

    /// Whether nothing moves as far as it knows, it holds what it owns and nothing else, and it answers any read.
    pub fn is_settled(&self) -> bool {
        let (cluster, report) = (&self.member.cluster, self.member.cluster.own_report());
        self.configuration().phase() == Phase::Resting
            && cluster.is_confirmed()
            && report.to_fill.is_empty()
            && report.to_hand_over == 0
            && cluster.unseated().is_empty()
            && !cluster.is_checking_for_rollback()
    }

    /// What it has done since it started.
    pub fn activity(&self) -> Activity {
        let counts = &self.member.repair.counts;
        let mut verdicts = Verdicts::default();
        self.member.requests.staleness(StalenessCounts::reads).iter().for_each(|it| verdicts += it.verdicts);
        Activity {
            verdicts,
            member_requests: self.member.cluster.calls.value(),
            read_repairs: self.member.requests.read_repairs.value(),
            hints_delivered: counts.hints_delivered.value(),
            exchanges: counts.rounds.value(),
            keys_repaired: counts.keys_repaired.value(),
            tombstones_purged: counts.tombstones_purged.value(),
        }
    }

    /// The exchanges of anti-entropy that changed something here, the last thousand.
    pub fn repaired(&self) -> Vec<Repaired> {
        let view = self.member.cluster.view();
        self.member.repair.log().kept(|member| view.name(member))
    }

    /// The versions it holds of a key, looked at past its requests, so that nothing is sent or repaired by looking; none
    /// of a key that is deleted here.
    ///
    /// # Errors
    /// The store's, if the record cannot be read.
    pub fn versions(&self, key: &str) -> Result<BTreeSet<WireDot>, ReadError> {
        let Ok(place) = self.member.cluster.view().place(None, &Bytes::copy_from_slice(key.as_bytes()))
        else {
            return Ok(BTreeSet::new());
        };
        let state = self.member.store.get(&place.key)?.unwrap_or_default();
        let is_deleted = state.siblings().iter().all(|it| it.content == Content::Tombstone);
        Ok(state.siblings().iter().filter(|_| !is_deleted).map(|it| (it.dot.actor.0, it.dot.seq)).collect())
    }

    /// A hash of all its records: it is another once any of them is.
    pub fn fingerprint(&self) -> u128 {
        self.member.store.fingerprint()
    }

    /// Hints it keeps for members it believes alive, and so owes to them.
    pub fn hints_due(&self) -> u64 {
        self.member.repair.hints_owed()
    }

    /// Deleted keys that still have a record here.
    pub fn tombstones(&self) -> u64 {
        self.member.store.tombstones()
    }

    /// The partitions whose trees do not say what its records say: none, unless something is broken. Reads every
    /// record.
    ///
    /// # Errors
    /// The store's, if a record cannot be read.
    pub fn wrong_trees(&self) -> Result<Vec<u16>, ReadError> {
        Ok(self.member.store.wrong_trees()?.into_iter().map(|it| it.partition).collect())
    }
}
