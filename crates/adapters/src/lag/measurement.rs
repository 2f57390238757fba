//! The state of a measurement: the store's topology, the writers of its shards, and its replicas. This module
//! performs no I/O.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use chinwag_history::history::OperationOutcome;
use tokio::time::Instant;

use super::LagSettings;
use super::replica::{AcknowledgedWrite, ReplicaLag};
use super::report::{BalancedEndpoint, ExcludedMember, LagReport, WriteCounts, to_ms};
use crate::error::ExternalStoreError;
use crate::stores::{Member, MemberRole, Topology};

/// The pause between the end of one discovery and the start of the next.
const DISCOVERY_PAUSE: Duration = Duration::from_secs(2);
/// The time after which an unreachable node is forgotten, unless the store still lists that node.
const FORGET_AFTER: Duration = Duration::from_mins(10);
/// The time that the replicas have to show the last writes of a run.
const CATCH_UP: Duration = Duration::from_secs(10);
/// The number of failed writes after which a run that has never written gives up.
const INITIAL_FAILURES_MAX: u64 = 5;
/// The number of writes with an unknown outcome that a shard remembers.
const UNKNOWN_WRITES_MAX: usize = 1024;

/// A request that is due.
#[derive(Debug)]
pub(super) enum StoreRequest {
    Discover { known: Vec<String> },
    Write { node: String, shard: String, sequence: u64 },
    Read { node: String, shard: String, id: u64 },
}

/// The result of a [`StoreRequest`].
#[derive(Debug)]
pub(super) enum StoreResponse {
    Discovered(Result<Topology, ExternalStoreError>),
    Written { shard: String, sequence: u64, sent_at: Instant, result: Result<(), OperationOutcome> },
    Read { node: String, id: u64, result: Result<u64, String> },
}

/// The requests to send now, and the time at which more may be due even if no response arrives.
#[derive(Debug)]
pub(super) struct Step {
    pub(super) requests: Vec<StoreRequest>,
    pub(super) wake_at: Instant,
}

/// The writer of one shard.
#[derive(Debug)]
struct ShardWriter {
    /// The node that receives the writes, or `None` while the shard has no primary.
    node: Option<String>,
    /// The last node that was the primary.
    last_primary: Option<String>,
    next_write: Instant,
    /// The sequence number of the write that has no result yet.
    in_flight: Option<u64>,
    /// Whether the last write was acknowledged.
    is_writable: bool,
    /// The sequence numbers of the latest writes with an unknown outcome.
    unknown: VecDeque<u64>,
}

#[derive(Debug)]
pub(super) struct Measurement {
    settings: LagSettings,
    /// The start of the run, and the time of its latest step.
    span: Option<(Instant, Instant)>,
    /// The time at which the writes end, and the time at which the run ends even if a replica is behind.
    end: Option<(Instant, Instant)>,
    /// `None` while a discovery is in flight.
    next_discovery: Option<Instant>,
    /// The time at which each node was last reachable.
    known: BTreeMap<String, Instant>,
    writers: BTreeMap<String, ShardWriter>,
    pub(super) replicas: BTreeMap<String, ReplicaLag>,
    /// The last number that was given to a write or a read.
    last_id: u64,
    /// The number of writes that were due, which determines the pause before the next write.
    scheduled_writes: u32,
    pub(super) writes: WriteCounts,
    primary_changes: u64,
    is_leaderless: bool,
    lag_metric: Option<String>,
    excluded: Vec<ExcludedMember>,
    endpoints: Vec<BalancedEndpoint>,
}

impl Measurement {
    pub(super) fn new(settings: LagSettings) -> Self {
        Self {
            settings,
            span: None,
            end: None,
            next_discovery: None,
            known: BTreeMap::new(),
            writers: BTreeMap::new(),
            replicas: BTreeMap::new(),
            last_id: 0,
            scheduled_writes: 0,
            writes: WriteCounts::default(),
            primary_changes: 0,
            is_leaderless: false,
            lag_metric: None,
            excluded: Vec::new(),
            endpoints: Vec::new(),
        }
    }

    /// Starts the run with the result of the first discovery.
    pub(super) fn start(&mut self, topology: Topology, now: Instant) -> Result<(), ExternalStoreError> {
        topology.require_primary()?;
        self.span = Some((now, now));
        self.record(StoreResponse::Discovered(Ok(topology)), now);
        if let Some(duration) = self.settings.duration {
            let has_replicas = self.replicas.values().any(|replica| replica.shard().is_some());
            self.stop(if has_replicas { now + duration } else { now }, CATCH_UP);
        }
        Ok(())
    }

    /// Ends the writes at `time`, and the run at most `catch_up` later, unless the run ends earlier anyway.
    pub(super) fn stop(&mut self, time: Instant, catch_up: Duration) {
        let (writes_end, run_end) = self.end.unwrap_or((time, time + catch_up));
        self.end = Some((writes_end.min(time), run_end.min(time + catch_up)));
    }

    /// Returns the next step, or `None` if the run has ended.
    pub(super) fn advance(&mut self, now: Instant) -> Result<Option<Step>, ExternalStoreError> {
        self.span = self.span.map(|(start, _)| (start, now));
        let is_writing = self.end.is_none_or(|(writes_end, _)| now < writes_end);
        let has_ended = !is_writing && self.is_idle() || self.end.is_some_and(|(_, run_end)| now >= run_end);
        if let WriteCounts { acknowledged: 0, failed, last_error: Some(error), .. } = &self.writes
            && (has_ended || *failed >= INITIAL_FAILURES_MAX)
        {
            return Err(ExternalStoreError::NotWritable(error.clone()));
        }
        if has_ended {
            return Ok(None);
        }
        let mut requests = self.due_reads(now);
        if is_writing {
            requests.extend(self.due_writes(now));
        }
        if self.next_discovery.take_if(|time| *time <= now).is_some() {
            requests.push(StoreRequest::Discover { known: self.known.keys().cloned().collect() });
        }
        let writers = self.writers.values().filter(|writer| is_writing && writer.in_flight.is_none());
        let wake_at = (writers.map(|writer| writer.next_write))
            .chain(self.replicas.values().filter_map(ReplicaLag::next_poll))
            .chain(self.next_discovery)
            .chain(self.end.map(|(writes_end, run_end)| if is_writing { writes_end } else { run_end }))
            .fold(now + DISCOVERY_PAUSE, Instant::min);
        Ok(Some(Step { requests, wake_at }))
    }

    fn is_idle(&self) -> bool {
        self.writers.values().all(|writer| writer.in_flight.is_none())
            && self.replicas.values().all(ReplicaLag::is_idle)
    }

    fn due_reads(&mut self, now: Instant) -> Vec<StoreRequest> {
        let mut requests = Vec::new();
        for (node, replica) in &mut self.replicas {
            while let Some(shard) = replica.start_read(self.last_id + 1, now) {
                self.last_id += 1;
                requests.push(StoreRequest::Read { node: node.clone(), shard, id: self.last_id });
            }
        }
        requests
    }

    fn due_writes(&mut self, now: Instant) -> Vec<StoreRequest> {
        let mut requests = Vec::new();
        for (shard, writer) in &mut self.writers {
            if writer.in_flight.is_some() || now < writer.next_write {
                continue;
            }
            self.scheduled_writes = self.scheduled_writes.wrapping_add(1);
            writer.next_write = now + pause(self.settings.interval, self.scheduled_writes);
            let Some(node) = writer.node.clone() else {
                writer.record_failure(
                    "no primary was found",
                    &mut self.writes,
                    replicas_of(&mut self.replicas, shard),
                );
                continue;
            };
            self.last_id += 1;
            writer.in_flight = Some(self.last_id);
            requests.push(StoreRequest::Write { node, shard: shard.clone(), sequence: self.last_id });
        }
        requests
    }

    pub(super) fn record(&mut self, response: StoreResponse, now: Instant) {
        match response {
            StoreResponse::Discovered(result) => {
                self.next_discovery = Some(now + DISCOVERY_PAUSE);
                match result {
                    Ok(topology) => self.apply(topology, now),
                    Err(error) => {
                        tracing::warn!(%error, "failed to discover the nodes");
                        // The primary may have become a replica, to which nothing must be written.
                        self.writers.values_mut().for_each(|writer| writer.node = None);
                    }
                }
            }
            StoreResponse::Written { shard, sequence, sent_at, result } => {
                self.record_write(&shard, sequence, sent_at, result, now);
            }
            StoreResponse::Read { node, id, result } => {
                let Some(replica) = self.replicas.get_mut(&node) else { return };
                let writer = replica.shard().and_then(|shard| self.writers.get(shard));
                let is_unknown = |sequence| writer.is_some_and(|writer| writer.unknown.contains(&sequence));
                replica.record_read(id, result, is_unknown, now);
            }
        }
    }

    fn record_write(
        &mut self,
        shard: &str,
        sequence: u64,
        sent_at: Instant,
        result: Result<(), OperationOutcome>,
        now: Instant,
    ) {
        let Some(writer) = self.writers.get_mut(shard).filter(|it| it.in_flight == Some(sequence)) else {
            return;
        };
        writer.in_flight = None;
        if let Err(outcome) = result {
            if matches!(outcome, OperationOutcome::Unknown { .. }) {
                if writer.unknown.len() == UNKNOWN_WRITES_MAX {
                    writer.unknown.pop_front();
                }
                writer.unknown.push_back(sequence);
            }
            writer.record_failure(outcome.reason(), &mut self.writes, replicas_of(&mut self.replicas, shard));
            return;
        }
        writer.is_writable = true;
        self.writes.acknowledged += 1;
        self.writes.value_bytes_max = self.writes.value_bytes_max.max(sequence.to_string().len());
        for replica in replicas_of(&mut self.replicas, shard) {
            replica.expect(AcknowledgedWrite { sequence, sent_at, at: now });
        }
    }

    /// Updates the writers and the replicas from the result of a discovery.
    fn apply(&mut self, Topology { mut members, lag_metric, endpoints }: Topology, now: Instant) {
        let excluded = members.extract_if(.., |member| member.is_excluded);
        self.excluded = excluded
            .filter_map(|member| Some(ExcludedMember { name: member.name, reason: member.role.err()? }))
            .collect();
        self.endpoints = endpoints;
        let reachable = || members.iter().filter(|member| member.role.is_ok());
        self.lag_metric = lag_metric;
        self.is_leaderless |= reachable().any(|member| member.role == Ok(MemberRole::Peer));
        self.known.extend(reachable().map(|member| (member.name.clone(), now)));
        let shards: BTreeSet<&str> = reachable().map(|member| member.shard.as_str()).collect();
        // If no primary is reachable, the fault may be on this side, and every address may be needed later.
        if members.iter().any(Member::accepts_writes) {
            self.known.retain(|_, reached| now - *reached < FORGET_AFTER);
            self.writers.retain(|shard, _| shards.contains(shard.as_str()));
        }
        for shard in shards {
            self.writers.entry(shard.to_owned()).or_insert_with(|| ShardWriter::new(now));
        }
        for (shard, writer) in &mut self.writers {
            let candidates = members.iter().filter(|it| it.shard == *shard && it.accepts_writes());
            let chosen = candidates.min_by_key(|member| writer.node.as_ref() != Some(&member.name));
            writer.node = chosen.map(|member| member.name.clone());
            if let Some(primary) = chosen.filter(|member| member.role == Ok(MemberRole::Primary))
                && let Some(previous) = writer.last_primary.replace(primary.name.clone())
                && previous != primary.name
            {
                tracing::warn!(previous, primary = primary.name, "the primary has changed");
                self.primary_changes += 1;
            }
        }
        let mut previous = std::mem::take(&mut self.replicas);
        for member in members.into_iter().filter(|member| member.role != Ok(MemberRole::Primary)) {
            let mut replica = previous.remove(&member.name).unwrap_or_else(|| ReplicaLag::new(&member.name));
            replica.record_discovery(&member);
            self.replicas.insert(member.name, replica);
        }
    }

    /// Returns the nodes that receive the writes.
    pub(super) fn primaries(&self) -> impl Iterator<Item = &String> {
        self.writers.values().filter_map(|writer| writer.node.as_ref())
    }

    /// Returns how far `replica` is behind, or `None` if that is unknown.
    pub(super) fn behind(&self, replica: &ReplicaLag) -> Option<Duration> {
        let is_writable = self.writers.get(replica.shard()?)?.is_writable;
        // Without new writes, a replica whose link has failed looks current.
        replica.behind().filter(|age| is_writable || !age.is_zero())
    }

    pub(super) fn report(&self) -> LagReport {
        LagReport {
            duration_ms: to_ms(self.span.map(|(start, now)| now - start).unwrap_or_default()),
            primaries: self.primaries().cloned().collect(),
            is_leaderless: self.is_leaderless,
            primary_changes: self.primary_changes,
            lag_metric: self.lag_metric.clone(),
            writes: self.writes.clone(),
            replicas: self.replicas.values().map(ReplicaLag::report).collect(),
            excluded: self.excluded.clone(),
            endpoints: self.endpoints.clone(),
        }
    }
}

impl ShardWriter {
    fn new(now: Instant) -> Self {
        Self {
            node: None,
            last_primary: None,
            next_write: now,
            in_flight: None,
            is_writable: true,
            unknown: VecDeque::new(),
        }
    }

    fn record_failure<'a>(
        &mut self,
        error: &str,
        writes: &mut WriteCounts,
        replicas: impl Iterator<Item = &'a mut ReplicaLag>,
    ) {
        if std::mem::take(&mut self.is_writable) {
            tracing::warn!(node = self.node, error, "writes are failing");
        }
        writes.failed += 1;
        writes.last_error = Some(error.to_owned());
        replicas.for_each(ReplicaLag::record_failed_write);
    }
}

fn replicas_of<'a>(
    replicas: &'a mut BTreeMap<String, ReplicaLag>,
    shard: &str,
) -> impl Iterator<Item = &'a mut ReplicaLag> {
    replicas.values_mut().filter(move |replica| replica.may_belong_to(shard))
}

/// Returns the pause after the write with this `number`, which is from half to one and a half times `interval`.
/// Equal pauses would always meet the same phase of a store that replicates periodically. The multiples of the
/// golden ratio are evenly distributed modulo 1.
fn pause(interval: Duration, number: u32) -> Duration {
    interval.mul_f64(0.5 + (f64::from(number) * std::f64::consts::GOLDEN_RATIO).fract())
}
