//! The local replica's progress towards the replica clocks that its peers have reported, from which the safe
//! times follow. This module does no IO. Times are measured from the node's start.

use std::collections::BTreeMap;
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_merkle::ReplicaGroup;
use chinwag_safety::without_rule;
use chinwag_storage::DotSet;
use chinwag_topology::{EpochTag, Quorum, QuorumRequirement};

use crate::cluster::view::PerReplica;
use crate::cluster::wire::{ChangedClocks, ClockCursor};

/// The most rounds that wait for the local replica, for one peer and one replica group.
const PENDING_ROUNDS_MAX: usize = 16;
/// A version that a peer has reported may still be in flight to this node for this long. After that time, the
/// version counts as missed.
const IN_FLIGHT_GRACE: Duration = Duration::from_millis(50);

/// The times at which a request for replica clocks was sent, and its response was received.
#[derive(Debug, Clone, Copy)]
pub(super) struct RoundTimes {
    pub(super) sent: Duration,
    pub(super) received: Duration,
}

/// The progress towards the clocks of all peers, under one cluster configuration.
#[derive(Debug, Default)]
pub(super) struct PeerProgress {
    epoch_tag: Option<EpochTag>,
    peers: BTreeMap<NodeId, ReportedClocks>,
}

/// The replica clocks of one peer as of `cursor`.
#[derive(Debug, Default)]
struct ReportedClocks {
    cursor: Option<ClockCursor>,
    groups: BTreeMap<ReplicaGroup, GroupProgress>,
}

/// The progress towards one peer's replica of one group.
#[derive(Debug, Default)]
struct GroupProgress {
    /// The peer's latest clock, or `None` if its replica may not count towards a strict read.
    clock: Option<DotSet>,
    /// The latest time at which the peer had no version that the local replica has not seen.
    covered_until: Option<Duration>,
    /// The later rounds, each with the clock that the peer reported in it. They stay pending when a newer
    /// response arrives, because the local clock may never cover the newest one while writes continue.
    pending: Vec<(RoundTimes, DotSet)>,
}

impl PeerProgress {
    /// Forgets all responses if the cluster configuration has changed, because other replicas may now form the
    /// quorums, and this node may have handed off a group.
    pub(super) fn set_configuration(&mut self, epoch_tag: EpochTag) {
        if self.epoch_tag.replace(epoch_tag) != Some(epoch_tag) {
            self.peers.clear();
        }
    }

    /// Returns the cursor for the next request to `peer`.
    pub(super) fn cursor(&self, peer: NodeId) -> Option<ClockCursor> {
        self.peers.get(&peer)?.cursor
    }

    /// Records the response of `peer` to a request with `epoch_tag`. Returns the groups in which the local
    /// replica has missed versions of that peer.
    pub(super) fn record_response(
        &mut self,
        peer: NodeId,
        epoch_tag: EpochTag,
        times: RoundTimes,
        changes: ChangedClocks,
        local_clock: impl Fn(ReplicaGroup) -> DotSet,
    ) -> Vec<ReplicaGroup> {
        without_rule!(SafeTimeFromRequest, let times = RoundTimes { sent: times.received, ..times });
        let reported = self.peers.entry(peer).or_default();
        if self.epoch_tag != Some(epoch_tag) || !reported.apply(changes) {
            return Vec::new();
        }
        let mut behind = Vec::new();
        for (&group, progress) in &mut reported.groups {
            progress.add_round(times);
            progress.advance(&local_clock(group));
            if progress.pending.iter().any(|(round, _)| round.received + IN_FLIGHT_GRACE <= times.received) {
                behind.push(group);
            }
        }
        behind
    }

    /// Returns the safe time of `group` for reads with `requirement`, or `None` if too few peers are covered.
    /// The local node `me` counts with the time `now`.
    pub(super) fn safe_time(
        &mut self,
        group: ReplicaGroup,
        requirement: &QuorumRequirement,
        (me, now): (NodeId, Duration),
        local_clock: impl Fn() -> DotSet,
    ) -> Option<Duration> {
        let mut covered_until = |replica: NodeId| {
            if replica == me {
                return Some(now);
            }
            let progress = self.peers.get_mut(&replica)?.groups.get_mut(&group)?;
            if !progress.pending.is_empty() {
                progress.advance(&local_clock());
            }
            progress.covered_until
        };
        requirement.quorums().iter().try_fold(now, |safe_time, Quorum { replicas, needed }| {
            let mut times: PerReplica<_> = replicas.iter().copied().filter_map(&mut covered_until).collect();
            times.sort_unstable();
            Some(safe_time.min(*times.get(times.len().checked_sub(*needed)?)?))
        })
    }
}

impl ReportedClocks {
    /// Updates the clocks to those of the response. Returns false, and changes nothing, if the response omits
    /// changes that are unknown here, or if a newer response has overtaken it.
    fn apply(&mut self, ChangedClocks { since, cursor, clocks }: ChangedClocks) -> bool {
        match (since, self.cursor) {
            (None, _) => self.groups.values_mut().for_each(|progress| progress.clock = None),
            (Some(since), Some(known))
                if known.boot_id == cursor.boot_id && (since..=cursor.version).contains(&known.version) => {}
            (Some(_), _) => return false,
        }
        self.cursor = Some(cursor);
        for (group, clock) in clocks {
            self.groups.entry(group).or_default().clock = clock;
        }
        true
    }
}

impl GroupProgress {
    /// Adds a round in which the peer had its latest clock. If too many rounds are pending, the new one replaces
    /// the previous one.
    fn add_round(&mut self, times: RoundTimes) {
        if let Some(clock) = &self.clock {
            self.pending.truncate(PENDING_ROUNDS_MAX - 1);
            self.pending.push((times, clock.clone()));
        }
    }

    /// Completes the rounds that `local_clock` covers.
    fn advance(&mut self, local_clock: &DotSet) {
        let covered = self.pending.iter().filter(|(_, clock)| covers(local_clock, clock));
        self.covered_until = covered.map(|(round, _)| round.sent).max().max(self.covered_until);
        self.pending.retain(|(round, _)| Some(round.sent) > self.covered_until);
    }
}

fn covers(local: &DotSet, reported: &DotSet) -> bool {
    without_rule!(SafeTimeNeedsCoverage, return true);
    without_rule!(SafeTimeCountsGaps, {
        return reported.runs().all(|(first, last)| local.highest(first.actor) >= last);
    });
    local.includes(reported)
}

#[cfg(test)]
mod tests;
