//! Workload planning: decides which session sends which operation, and when. A plan depends only on its seed,
//! never on responses, and this module sends nothing. In an open loop, a slow cluster does not reduce the
//! offered load. In a closed loop, each session has its own plan, without send times.

use std::ops::RangeInclusive;
use std::time::Duration;

use chinwag_client::{Guarantees, MaxStaleness};
use chinwag_history::check::SESSIONS_MAX;
use chinwag_history::history::{ConsistencyLevel, OperationKind};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

mod distribution;
mod error;
mod keys;
mod probe;
mod records;
mod trace;
mod values;
mod write_period;
mod ycsb;

pub use distribution::KeyDistribution;
pub use error::WorkloadError;
pub use keys::{WorkloadKeys, WorkloadKeysError};
use probe::{PlannedProbe, ProbePlanner};
pub use records::PlannedKey;
pub(crate) use records::RecordSet;
use trace::TraceCursor;
pub use trace::{TraceError, TraceFile, TraceReplay};
pub(crate) use values::stored_name;
pub use values::{ValueSize, make_value, value_name};
pub use write_period::WritesUntil;
pub use ycsb::YcsbWorkload;

/// Selects a separate random stream for value sizes, so that plans that differ only in sizes agree in
/// everything else.
const SIZES_STREAM: u64 = 0x73_697a_6573;
/// Selects a separate random stream for keys, because some distributions take several draws per key.
const KEYS_STREAM: u64 = 0x6b65_7973;

/// The maximum number of clients with guarantees. It leaves the checker capacity for further sessions.
const GUARANTEED_MAX: usize = SESSIONS_MAX / 2;

/// The parameters of a workload. Each operation draws from the shares and weights independently.
#[derive(Debug, Clone)]
pub struct Workload {
    /// The number of clients, at least 1. Each operation is assigned to a uniformly random client. In an open
    /// loop, a client that is busy opens another session.
    pub clients: u32,
    /// The total rate in operations per second, positive and finite. A closed loop ignores it.
    pub rate: f64,
    /// The arrival process.
    pub arrivals: ArrivalProcess,
    /// The initial period during which the rate rises linearly from 0.
    pub ramp: Duration,
    /// The period after the ramp that is excluded from measurement.
    pub warm_up: Duration,
    /// When the workload stops writing.
    pub writes_until: WritesUntil,
    /// Whether to write each key once before the workload begins.
    pub preload: bool,
    /// How sessions choose the node that they send to.
    pub routing: SessionRouting,
    /// The session guarantees of every session. If set, the read of a probe resumes the session of its write.
    pub guarantee: Option<Guarantees>,
    /// The fraction of operations that are gets, from 0 to 1.
    pub reads: f64,
    /// The fraction of gets that are scans, from 0 to 1.
    pub scans: f64,
    /// The maximum number of following keys that a scan also fetches, up to 1,000. Each scan draws its number
    /// uniformly from 0 to this value.
    pub scan_ahead_max: u16,
    /// The fraction of writes that are deletes, from 0 to 1.
    pub deletes: f64,
    /// The fraction of puts that insert a new key, from 0 to 1. Only [`WorkloadKeys::records`] supports
    /// inserts.
    pub insert_share: f64,
    /// The fraction of the remaining puts that supply a context, from 0 to 1. The others are blind. Deletes
    /// always read first.
    pub context_share: f64,
    /// The fraction of the puts with a context that read their key first, from 0 to 1. The others supply the
    /// context that their session last received.
    pub read_modify_writes: f64,
    /// The sizes of written values.
    pub value_bytes: ValueSize,
    /// The consistency levels, each with a positive, finite weight for the random choice.
    pub consistency: Vec<(ConsistencyLevel, f64)>,
    /// The consistency level of all writes. If `None`, writes use the level drawn from `consistency`.
    pub write_consistency: Option<ConsistencyLevel>,
    /// Whether only primaries count towards the consistency level, which makes quorums strict instead of
    /// sloppy.
    pub strict: bool,
    /// The maximum staleness of all reads, if they have one.
    pub max_staleness: Option<Duration>,
    /// The clients' request timeout.
    pub timeout: Duration,
    /// If set, plans staleness probes instead of a mix of operations. A probe is a put by one session,
    /// followed by a get by another at a delay after the acknowledgement. The delays lie in this range.
    /// The shares are then ignored, the rate counts probes, and half of the sessions write.
    pub probe: Option<RangeInclusive<Duration>>,
    /// If set, the trace decides the time, session, kind, key and size of each operation. Its puts are blind if
    /// `context_share` is 0. See [`TraceReplay::workload`].
    pub trace: Option<TraceReplay>,
    /// The keys and their distribution.
    pub keys: WorkloadKeys,
    /// The random seed; the same seed plans the same operations. Each operation takes the same number of
    /// draws, so plans that differ in one share or weight agree in everything else.
    pub seed: u64,
}

/// The arrival process: how operations are spaced in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ArrivalProcess {
    /// Open loop with exponentially distributed gaps, as from many independent users.
    Poisson,
    /// Open loop with equal gaps.
    Fixed,
    /// Closed loop: each session sends its next operation a fixed time after the response to the previous
    /// one. A slow cluster receives fewer requests, and the latencies omit the requests that were not sent
    /// (coordinated omission).
    Closed {
        /// The think time between a response and the next operation.
        think: Duration,
    },
}

/// How sessions choose the node that they send to. Each session represents one client.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SessionRouting {
    /// Each session uses one node for the whole run. Sessions are assigned to nodes round-robin.
    #[default]
    Pinned,
    /// Each session is assigned to a node round-robin, and uses the next node while its own does not respond.
    /// A read, or a write that was never sent, is retried on the next node, and its latency includes the
    /// failed attempt. A write with an unknown outcome is not retried, and neither is a request to which the
    /// node responded with an error.
    Failover,
    /// Each request goes to a uniformly random node, drawn from the workload's seed. Sessions retry requests
    /// and avoid unresponsive nodes as with failover routing.
    Random,
    /// Each session sends each request to the next node, round-robin.
    Roaming,
    /// Sessions use the node with the shortest round-trip time, measured before the run. They are assigned
    /// round-robin to equally near nodes.
    Nearest,
    /// Each request goes to the first responsive replica of its key, as with the Rust client's routing of that name.
    /// Sessions retry requests as with failover routing.
    FirstReplica,
    /// Each request goes to a random responsive replica of its key. Sessions retry requests as with failover routing.
    RandomReplica,
}

impl SessionRouting {
    /// Returns true if the node of a request depends on the request's key.
    pub(crate) const fn is_by_key(self) -> bool {
        matches!(self, Self::FirstReplica | Self::RandomReplica)
    }

    /// Returns true if a client uses several nodes even while none fails.
    pub(crate) const fn uses_several_nodes(self) -> bool {
        self.is_by_key() || matches!(self, Self::Roaming | Self::Random)
    }
}

/// One operation to send. `K` is the key's name, or in a plan a [`PlannedKey`] that may still have to be
/// resolved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedOperation<K = String> {
    /// The intended send time, relative to the start of the plan. An operation that misses this time is sent
    /// late, not dropped. Zero in a closed loop.
    pub intended: Duration,
    /// The session that sends the operation. A plan names the client's first session.
    pub session: u32,
    /// The kind of operation.
    pub kind: OperationKind,
    /// The key.
    pub key: K,
    /// The consistency level of a get, including the get of a read-modify-write.
    pub level: ConsistencyLevel,
    /// The consistency level of a write.
    pub write_level: ConsistencyLevel,
    /// The source of a write's context. If the session has no context for the key, it sends a put blind, and
    /// sends a get instead of a delete.
    pub basis: ContextSource,
    /// The name of the value that a put writes: `s<session>-<n>`, unique in the plan.
    pub value: Option<String>,
    /// The size of the value that a put writes, in bytes. 0 means the length of its name.
    pub value_bytes: u32,
    /// For a scan, the number of keys to read after `key`. 0 for all other operations.
    pub scan_ahead: u16,
    /// For the put of a probe, the get that follows it.
    pub then_read: Option<ProbeRead>,
}

impl PlannedOperation<PlannedKey> {
    /// Resolves the key against the records that exist now. For an insert, also returns the new record's
    /// number, for [`RecordSet::finish_insert`].
    pub(crate) fn choose_key(self, records: &RecordSet) -> (PlannedOperation, Option<usize>) {
        let Self {
            intended,
            session,
            kind,
            key,
            level,
            write_level,
            basis,
            value,
            value_bytes,
            scan_ahead,
            then_read,
        } = self;
        let (key, inserted) = records.choose(key);
        let chosen = PlannedOperation {
            intended,
            session,
            kind,
            key,
            level,
            write_level,
            basis,
            value,
            value_bytes,
            scan_ahead,
            then_read,
        };
        (chosen, inserted)
    }
}

impl PlannedOperation {
    /// Creates the preload put of record `number`.
    pub(crate) fn preload_put(
        session: u32,
        number: u64,
        key: String,
        value_bytes: u32,
        level: ConsistencyLevel,
    ) -> Self {
        Self {
            intended: Duration::ZERO,
            session,
            kind: OperationKind::Put,
            key,
            level,
            write_level: level,
            basis: ContextSource::Blind,
            value: Some(format!("s{session}-{number}")),
            value_bytes,
            scan_ahead: 0,
            then_read: None,
        }
    }
}

/// The source of the causal context that a write supplies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContextSource {
    /// No context: the value becomes a sibling of any existing values.
    Blind,
    /// The context that the session last received for the key, from a get or a write.
    Cached,
    /// The context of a get that the session sends first (read-modify-write).
    Read,
}

/// The read of a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProbeRead {
    /// The session that reads.
    pub session: u32,
    /// The delay after the put's acknowledgement. If the put is not acknowledged, the read is skipped.
    pub after: Duration,
}

/// An iterator of planned operations, in time order. Only the plan of a trace ends.
#[derive(Debug)]
pub struct WorkloadPlan {
    workload: Workload,
    /// In a closed loop, the session that this plan is for.
    only_session: Option<u32>,
    rng: StdRng,
    key_rng: StdRng,
    size_rng: StdRng,
    planned: u64,
    /// The time that the schedule would have reached without a ramp, in seconds.
    elapsed: f64,
    /// The number of puts planned so far, per session.
    written: Vec<u64>,
    probes: Option<ProbePlanner>,
    trace: Option<TraceCursor>,
}

impl Workload {
    /// The clients' default request timeout.
    pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(1);

    /// Returns the maximum staleness that every read asks for. A bucket's own setting never applies.
    #[must_use]
    pub fn staleness_limit(&self) -> MaxStaleness {
        self.max_staleness.map_or(MaxStaleness::Off, MaxStaleness::Bound)
    }

    /// Creates the default workload: 500 operations per second from 64 sessions, with 60 % reads and 40 %
    /// writes. Most writes are read-modify-writes.
    #[must_use]
    pub fn new(keys: WorkloadKeys, seed: u64) -> Self {
        Self {
            clients: 64,
            rate: 500.0,
            arrivals: ArrivalProcess::Poisson,
            ramp: Duration::ZERO,
            warm_up: Duration::ZERO,
            writes_until: WritesUntil::default(),
            preload: false,
            routing: SessionRouting::Pinned,
            guarantee: None,
            reads: 0.6,
            scans: 0.0,
            scan_ahead_max: 0,
            deletes: 0.03,
            insert_share: 0.0,
            context_share: 0.95,
            read_modify_writes: 1.0,
            value_bytes: ValueSize::Name,
            consistency: vec![(ConsistencyLevel::One, 1.0), (ConsistencyLevel::Quorum, 1.0)],
            write_consistency: None,
            strict: false,
            max_staleness: None,
            timeout: Self::DEFAULT_TIMEOUT,
            probe: None,
            trace: None,
            keys,
            seed,
        }
    }

    /// Validates the workload and returns its plan.
    ///
    /// # Errors
    /// For the first invalid setting.
    pub fn plan(self) -> Result<WorkloadPlan, WorkloadError> {
        if self.clients == 0 {
            return Err(WorkloadError::NoSessions);
        }
        if self.guarantee.is_some() && self.clients as usize > GUARANTEED_MAX {
            return Err(WorkloadError::TooManySessions);
        }
        if self.probe.is_some() && self.clients == 1 {
            return Err(WorkloadError::NoReader);
        }
        let is_closed = matches!(self.arrivals, ArrivalProcess::Closed { .. });
        if self.trace.is_some() && (is_closed || self.probe.is_some() || self.insert_share > 0.0) {
            return Err(WorkloadError::TraceWithGenerator);
        }
        if is_closed && self.probe.is_some() {
            return Err(WorkloadError::ProbesInClosedLoop);
        }
        if is_closed && self.insert_share > 0.0 {
            return Err(WorkloadError::InsertsInClosedLoop);
        }
        if self.insert_share > 0.0 && !self.keys.can_grow() {
            return Err(WorkloadError::FixedKeySet);
        }
        if !is_positive(self.rate) {
            return Err(WorkloadError::Rate(self.rate));
        }
        let shares = [
            ("share of reads", self.reads),
            ("share of scans", self.scans),
            ("share of read-modify-writes", self.read_modify_writes),
            ("share of deletes", self.deletes),
            ("share of inserts", self.insert_share),
            ("share of puts with a context", self.context_share),
        ];
        if let Some((name, share)) = shares.into_iter().find(|(_, share)| !(0.0..=1.0).contains(share)) {
            return Err(WorkloadError::Share { name, share });
        }
        if self.consistency.is_empty() {
            return Err(WorkloadError::NoLevels);
        }
        if let Some(&(level, weight)) = self.consistency.iter().find(|(_, weight)| !is_positive(*weight)) {
            return Err(WorkloadError::Weight { level, weight });
        }
        let seed = self.seed;
        Ok(WorkloadPlan::new(self, None, seed))
    }

    /// Returns the time from the start of the plan until measurement begins: the ramp plus the warm-up.
    #[must_use]
    pub fn measured_after(&self) -> Duration {
        self.ramp + self.warm_up
    }
}

fn is_positive(number: f64) -> bool {
    number.is_finite() && number > 0.0
}

impl Iterator for WorkloadPlan {
    type Item = PlannedOperation<PlannedKey>;

    fn next(&mut self) -> Option<Self::Item> {
        if let Some(trace) = &mut self.trace {
            return trace.next_row().map(|(client, row)| self.replayed(client, row));
        }
        let intended = self.next_arrival();
        Some(if self.probes.is_some() { self.probe(intended) } else { self.mixed(intended) })
    }
}

impl WorkloadPlan {
    /// Creates a plan. `workload` must have been validated.
    fn new(workload: Workload, only_session: Option<u32>, seed: u64) -> Self {
        Self {
            only_session,
            rng: StdRng::seed_from_u64(seed),
            key_rng: StdRng::seed_from_u64(seed ^ KEYS_STREAM),
            size_rng: StdRng::seed_from_u64(seed ^ SIZES_STREAM),
            planned: 0,
            elapsed: 0.0,
            written: vec![0; workload.clients as usize],
            probes: workload
                .probe
                .clone()
                .map(|times| ProbePlanner::new(times, workload.clients, workload.keys.all(), seed)),
            trace: workload.trace.clone().map(TraceCursor::new),
            workload,
        }
    }

    /// Returns the error that ended the plan of a trace early, if there was one.
    pub(crate) fn finish(self) -> Result<(), WorkloadError> {
        Ok(self.trace.map_or(Ok(()), TraceCursor::finish)?)
    }

    /// Returns the workload that this plan was made from.
    pub(crate) fn workload(&self) -> &Workload {
        &self.workload
    }

    /// Returns the plan of one session of a closed loop, which depends only on the session's number and the
    /// seed.
    pub(crate) fn for_session(&self, session: u32) -> Self {
        // Derive a distinct, well-separated seed for each of the 2^32 possible sessions.
        let seed = self.workload.seed ^ (u64::from(session) + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        Self::new(self.workload.clone(), Some(session), seed)
    }

    /// Returns the keys to write before the workload begins.
    pub(crate) fn preload(&self) -> Vec<String> {
        if self.workload.preload { self.workload.keys.all() } else { Vec::new() }
    }

    /// Draws the size of the next value.
    pub(crate) fn value_bytes(&mut self) -> u32 {
        self.workload.value_bytes.choose(&mut self.size_rng)
    }

    /// Creates the record set for a run of this duration.
    pub(crate) fn records(&self, duration: Duration) -> RecordSet {
        let Workload { rate, reads, deletes, insert_share, ref keys, .. } = self.workload;
        let inserts = rate * duration.as_secs_f64() * (1.0 - reads) * (1.0 - deletes) * insert_share;
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a number of operations")]
        let inserts = inserts as u64;
        RecordSet::new(keys.clone(), inserts)
    }

    /// Returns the keys that may have been inserted by `until`.
    pub(crate) fn inserted(&self, until: Duration) -> Vec<String> {
        let Workload { insert_share, ref keys, .. } = self.workload;
        if insert_share == 0.0 {
            return Vec::new();
        }
        let replay = Self::new(self.workload.clone(), None, self.workload.seed);
        let inserts = replay
            .take_while(|operation| operation.intended < until)
            .filter(|operation| operation.key == PlannedKey::New);
        (keys.count()..).zip(inserts).map(|(number, _)| keys.name(number)).collect()
    }

    fn mixed(&mut self, intended: Duration) -> PlannedOperation<PlannedKey> {
        let drawn = self.rng.random_range(0..self.workload.clients);
        let session = self.only_session.unwrap_or(drawn);
        let [kind, variant, context, level] = [(); 4].map(|()| self.rng.random::<f64>());
        let Workload { reads, deletes, insert_share, context_share, read_modify_writes, .. } = self.workload;
        let key = if insert_share > 0.0 {
            PlannedKey::Existing(self.key_rng.random())
        } else {
            PlannedKey::Named(self.workload.keys.choose(&mut self.key_rng).to_owned())
        };
        let inserts = deletes + (1.0 - deletes) * insert_share;
        let (kind, key, basis) = if kind < reads {
            (OperationKind::Get, key, ContextSource::Blind)
        } else if variant < deletes {
            (OperationKind::Delete, key, ContextSource::Read)
        } else if variant < inserts {
            (OperationKind::Put, PlannedKey::New, ContextSource::Blind)
        } else if context < context_share * read_modify_writes {
            (OperationKind::Put, key, ContextSource::Read)
        } else if context < context_share {
            (OperationKind::Put, key, ContextSource::Cached)
        } else {
            (OperationKind::Put, key, ContextSource::Blind)
        };
        let mut planned = self.operation(intended, session, kind, key, level, basis);
        if kind == OperationKind::Get && variant < self.workload.scans {
            planned.scan_ahead = self.size_rng.random_range(0..=self.workload.scan_ahead_max);
        }
        planned
    }

    fn probe(&mut self, intended: Duration) -> PlannedOperation<PlannedKey> {
        let level = self.rng.random();
        let probes = self.probes.as_mut().expect("a probe workload has a probe planner");
        let PlannedProbe { writer, key, then_read } = probes.next();
        let put = self.operation(
            intended,
            writer,
            OperationKind::Put,
            PlannedKey::Named(key),
            level,
            ContextSource::Cached,
        );
        PlannedOperation { then_read: Some(then_read), ..put }
    }

    /// Builds an operation from values that were already drawn. `level` is a random number from 0 to 1 that
    /// selects the consistency level.
    fn operation(
        &mut self,
        intended: Duration,
        session: u32,
        kind: OperationKind,
        key: PlannedKey,
        level: f64,
        basis: ContextSource,
    ) -> PlannedOperation<PlannedKey> {
        let level = self.level(level);
        let write_level = self.workload.write_consistency.unwrap_or(level);
        let value = (kind == OperationKind::Put).then(|| {
            let written = &mut self.written[session as usize];
            *written += 1;
            format!("s{session}-{written}")
        });
        let value_bytes = if value.is_some() { self.value_bytes() } else { 0 };
        let then_read = None;
        PlannedOperation {
            intended,
            session,
            kind,
            key,
            level,
            write_level,
            basis,
            value,
            value_bytes,
            scan_ahead: 0,
            then_read,
        }
    }

    fn next_arrival(&mut self) -> Duration {
        // Always draw, so that all arrival processes plan the same operations.
        let draw: f64 = self.rng.random();
        self.elapsed = match self.workload.arrivals {
            ArrivalProcess::Fixed => self.planned as f64 / self.workload.rate,
            ArrivalProcess::Poisson => self.elapsed - libm::log1p(-draw) / self.workload.rate,
            ArrivalProcess::Closed { .. } => return Duration::ZERO,
        };
        self.planned += 1;
        Duration::try_from_secs_f64(self.ramped(self.elapsed)).unwrap_or(Duration::MAX)
    }

    /// Maps a time in the schedule without a ramp to the time at which as many operations are due with the
    /// ramp, both in seconds. The ramp contains half as many operations as the full rate would.
    fn ramped(&self, elapsed: f64) -> f64 {
        let ramp = self.workload.ramp.as_secs_f64();
        if elapsed < ramp / 2.0 { libm::sqrt(2.0 * ramp * elapsed) } else { elapsed + ramp / 2.0 }
    }

    fn level(&self, draw: f64) -> ConsistencyLevel {
        let levels = &self.workload.consistency;
        let mut left = draw * levels.iter().map(|(_, weight)| weight).sum::<f64>();
        let drawn = levels.iter().find(|(_, weight)| {
            left -= weight;
            left < 0.0
        });
        // Rounding errors may leave the draw just beyond the last level.
        drawn.or_else(|| levels.last()).expect("a plan has at least one level").0
    }
}

#[cfg(test)]
mod tests;
