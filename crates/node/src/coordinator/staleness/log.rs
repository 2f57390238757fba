//! The acknowledgement log: the times at which this node acknowledged its most recent writes, and a summary
//! of the older writes. The log is in memory only, and its size is bounded.

use std::collections::{BTreeMap, VecDeque};

use chinwag_membership::NodeId;
use chinwag_protocol::wire::WireDot;
use chinwag_storage::{Actor, Dot, DotSet, HlcTimestamp, StoreKey, StorePutResult};
use chinwag_topology::ReplicaGroup;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::cluster::view::PerReplica;
use crate::cluster::wire::{AcknowledgementReport, MissedWrites};
use crate::key_location::KeyLocation;

/// The number of acknowledgements whose exact times are kept.
pub(super) const ENTRIES_MAX: usize = 8192;
/// The maximum number of entries that a report examines for one run of dots.
const SCANNED_MAX: usize = 256;
/// The maximum number of runs in a summary of evicted writes. Each write that failed ends a run.
const EVICTED_RUNS_MAX: usize = 64;

/// Returns the hash by which all nodes identify `key` in their logs.
pub(in crate::coordinator) fn key_hash(key: &StoreKey) -> u64 {
    xxh3_64_with_seed(&key.key, key.bucket.0.into())
}

/// A write that this node has coordinated or forwarded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::coordinator) struct LoggedWrite {
    pub(super) group: ReplicaGroup,
    pub(super) key_hash: u64,
    pub(super) dot: Dot,
    /// The sequence number of the write's last dot. A typed write can have several dots.
    pub(super) last_seq: u64,
    pub(super) timestamp: Option<HlcTimestamp>,
    pub(super) route: WriteRoute,
    /// True if this node has issued the dot for this write. Only then does the log cover the actor's writes.
    pub(super) is_own_dot: bool,
}

/// The path of a write from its client to its coordinator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteRoute {
    /// This node coordinated the write for its own client.
    Direct,
    /// This node coordinated the write for this peer.
    ForwardedBy(NodeId),
    /// This node forwarded the write, and relays the acknowledgement.
    Relayed,
}

impl LoggedWrite {
    /// Describes a write that this node has applied as its coordinator.
    pub(in crate::coordinator) fn new(location: &KeyLocation, stored: &StorePutResult) -> Self {
        Self {
            group: location.group,
            key_hash: key_hash(&location.key),
            dot: stored.dot,
            last_seq: stored.context.dots.highest(stored.dot.actor).max(stored.dot.seq),
            timestamp: stored.state.timestamp(),
            route: WriteRoute::Direct,
            is_own_dot: !stored.is_repeated,
        }
    }

    /// Describes a write that this node has forwarded.
    pub(in crate::coordinator) fn relayed(location: &KeyLocation, (actor, seq): WireDot) -> Self {
        Self {
            group: location.group,
            key_hash: key_hash(&location.key),
            dot: Dot::new(Actor(actor), seq),
            last_seq: seq,
            timestamp: None,
            route: WriteRoute::Relayed,
            is_own_dot: false,
        }
    }
}

#[derive(Debug)]
struct Acknowledgement {
    write: LoggedWrite,
    quorum: PerReplica<NodeId>,
    sent_us: i64,
    delivered_us: i64,
}

/// The extent to which the log covers the writes of one actor in one replica group.
#[derive(Debug, Default)]
struct ActorCoverage {
    /// The lowest sequence number that was logged. Lower ones may have been acknowledged before a restart.
    first_seq: u64,
    /// The highest sequence number that was evicted.
    evicted_seq: u64,
    /// Evicted writes, whose acknowledgements had all been delivered by `evicted_delivered_us`.
    evicted: DotSet,
    evicted_delivered_us: i64,
}

/// The acknowledgements that this node has sent since it started.
#[derive(Debug, Default)]
pub(super) struct AcknowledgementLog {
    /// The most recent acknowledgements, oldest first.
    entries: VecDeque<Acknowledgement>,
    /// For each key hash and dot, the position in `entries` plus `evicted_count`.
    positions: BTreeMap<(u64, Dot), usize>,
    evicted_count: usize,
    coverage: BTreeMap<(ReplicaGroup, Actor), ActorCoverage>,
}

impl AcknowledgementLog {
    /// Records an acknowledgement that leaves at `sent_us` and reaches the client by `delivered_us`.
    pub(super) fn record(&mut self, write: LoggedWrite, quorum: &[NodeId], sent_us: i64, delivered_us: i64) {
        if self.entries.len() == ENTRIES_MAX {
            self.evict_oldest();
        }
        if write.is_own_dot {
            self.coverage
                .entry((write.group, write.dot.actor))
                .and_modify(|coverage| coverage.first_seq = coverage.first_seq.min(write.dot.seq))
                .or_insert_with(|| ActorCoverage { first_seq: write.dot.seq, ..ActorCoverage::default() });
        }
        // A repeated write is acknowledged again, but the first acknowledgement decides whether a read is stale.
        let position = self.evicted_count.wrapping_add(self.entries.len());
        self.positions.entry((write.key_hash, write.dot)).or_insert(position);
        self.entries.push_back(Acknowledgement { write, quorum: quorum.into(), sent_us, delivered_us });
    }

    fn evict_oldest(&mut self) {
        let Some(Acknowledgement { write, delivered_us, .. }) = self.entries.pop_front() else { return };
        self.evicted_count = self.evicted_count.wrapping_add(1);
        self.positions.remove(&(write.key_hash, write.dot));
        let Some(coverage) = self.coverage.get_mut(&(write.group, write.dot.actor)) else { return };
        if coverage.evicted.runs().len() == EVICTED_RUNS_MAX {
            coverage.evicted = DotSet::default();
        }
        for seq in write.dot.seq..=write.last_seq {
            coverage.evicted.insert(Dot::new(write.dot.actor, seq));
        }
        coverage.evicted_seq = coverage.evicted_seq.max(write.last_seq);
        coverage.evicted_delivered_us = coverage.evicted_delivered_us.max(delivered_us);
    }

    /// Returns the times at which this node acknowledged any of the `missed` writes.
    pub(super) fn report(&self, missed: &MissedWrites) -> AcknowledgementReport {
        let mut report = AcknowledgementReport::default();
        for (first, last_seq) in missed.dots.runs() {
            let last = Dot::new(first.actor, last_seq);
            let mut positions = self.positions.range((missed.key_hash, first)..=(missed.key_hash, last));
            for (_, position) in positions.by_ref().take(SCANNED_MAX) {
                let entry = &self.entries[position.wrapping_sub(self.evicted_count)];
                if entry.write.timestamp < missed.returned_timestamp {
                    continue;
                }
                if !entry.quorum.iter().any(|replica| missed.read_from.contains(replica)) {
                    keep_earliest(&mut report.disjoint_sent_us, entry.sent_us);
                    if let WriteRoute::ForwardedBy(peer) = entry.write.route {
                        report.forwarded.entry(peer).or_insert(entry.write.dot);
                        continue;
                    }
                    keep_earliest(&mut report.disjoint_delivered_us, entry.delivered_us);
                }
                keep_earliest(&mut report.delivered_us, entry.delivered_us);
            }
            if positions.next().is_none()
                && let Some(coverage) = self.coverage.get(&(missed.group, first.actor))
                && first.seq >= coverage.first_seq
                && first.seq > coverage.evicted_seq
            {
                report.covered_runs.push(first);
            }
        }
        for &(dot, written_ms) in &missed.siblings {
            if let Some(coverage) = self.coverage.get(&(missed.group, dot.actor))
                && coverage.evicted.contains(dot)
            {
                keep_earliest(&mut report.delivered_us, coverage.evicted_delivered_us);
                keep_earliest(&mut report.evicted_written_ms, written_ms);
            }
        }
        report
    }
}

fn keep_earliest<T: Ord + Copy>(earliest: &mut Option<T>, time: T) {
    *earliest = Some(earliest.map_or(time, |earliest| earliest.min(time)));
}
