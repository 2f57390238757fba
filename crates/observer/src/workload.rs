//! Plans load: which session sends what, and when. The plan knows nothing of answers: open loop, a slow cluster is asked no
//! less; closed loop, each session has a plan of its own and no times. It decides from its seed alone and refuses to send
//! anything.

use crate::check::SESSIONS_MAX;
use crate::history::{ConsistencyLevel, OperationKind};
use chinwag_client::Guarantees;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use std::ops::RangeInclusive;
use std::time::Duration;

mod distribution;
mod keys;
mod probe;
mod records;
mod values;
mod ycsb;

pub use distribution::KeyDistribution;
pub use keys::{WorkloadKeys, WorkloadKeysError};
use probe::{PlannedProbe, ProbePlanner};
pub use records::PlannedKey;
pub(crate) use records::RecordSet;
pub use values::ValueSize;
pub(crate) use values::{make_value, value_name};
pub use ycsb::YcsbWorkload;

/// Sizes of values are drawn apart from all else, so that plans that differ in them agree in everything else.
const SIZES_STREAM: u64 = 0x73_697a_6573;
/// So are keys, of which some choosers draw several times.
const KEYS_STREAM: u64 = 0x6b65_7973;

/// The most sessions with a guarantee. The checker has room for those that put the records first, too.
const GUARANTEED_MAX: usize = SESSIONS_MAX / 2;

/// What load to plan. Shares and weights are drawn independently for each operation.
#[derive(Debug, Clone)]
pub struct Workload {
    /// Sessions, each of which an operation falls to with equal chance; at least 1.
    pub sessions: u32,
    /// Operations per second over all sessions: above 0 and finite. A closed loop has no rate of its own.
    pub rate: f64,
    /// The spacing of operations.
    pub arrivals: ArrivalProcess,
    /// For so long at first the rate rises, from 0 in a straight line.
    pub ramp: Duration,
    /// For so long after the ramp nothing is measured yet.
    pub warm_up: Duration,
    /// Put each key once before all else.
    pub preload: bool,
    /// Which member a session asks.
    pub sessions_at: SessionRouting,
    /// What each session is promised. The reader of a probe then resumes its writer's session.
    pub guarantees: Option<Guarantees>,
    /// The share of gets, 0 to 1.
    pub read_share: f64,
    /// The share of deletes among writes, 0 to 1.
    pub delete_share: f64,
    /// The share of the other writes that put keys which were not there before, 0 to 1. Only [`WorkloadKeys::records`] have such.
    pub insert_share: f64,
    /// The share of the remaining puts that supply a context, 0 to 1; the others are blind. Deletes always read first.
    pub context_share: f64,
    /// Which context those supply.
    pub update: ContextSource,
    /// The sizes of written values.
    pub value_bytes: ValueSize,
    /// Consistency levels and the weight each is drawn with: above 0 and finite.
    pub levels: Vec<(ConsistencyLevel, f64)>,
    /// The level of all writes; none for the one drawn.
    pub write_level: Option<ConsistencyLevel>,
    /// Count the owners of a key only, at every level: no fallback answers in the place of one that cannot be reached.
    pub primaries: bool,
    /// Plan probes in place of a mix: a put of one session, and so long after its acknowledgement that the times fill this
    /// span evenly, a get by another. The shares mean nothing then, the rate is of probes, and half of the sessions write.
    pub probe: Option<RangeInclusive<Duration>>,
    /// The keys and how they are chosen.
    pub keys: WorkloadKeys,
    /// The same seed plans the same operations. Each operation takes the same number of draws, so plans that differ in
    /// one share or weight agree in everything else.
    pub seed: u64,
}

/// The spacing of operations in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ArrivalProcess {
    /// Exponential gaps, as from many independent users.
    Poisson,
    /// Equal gaps.
    Fixed,
    /// Closed loop: each session sends its next operation so long after the last was answered. A slow cluster is asked
    /// less, and what it was not asked meanwhile is in no latency.
    Closed {
        /// The time between an answer and the next operation.
        think: Duration,
    },
}

/// Which member a session asks. Each session stands for one client.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum SessionRouting {
    /// One and the same for the whole run, the sessions in turn.
    #[default]
    Pinned,
    /// Each request another, in turn.
    Roaming,
    /// The one with the shortest round trip before the run, measured by asking; of equally near ones, in turn.
    Nearest,
}

/// A workload that cannot be planned. Nothing was planned; change the named setting.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum WorkloadError {
    /// No sessions.
    #[error("a workload needs at least one session")]
    NoSessions,
    /// Their histories could not be judged.
    #[error("a guarantee is checked for {GUARANTEED_MAX} sessions at most")]
    TooManySessions,
    /// A probe's reader is not its writer.
    #[error("probes need at least two sessions: one writes, the other reads")]
    NoReader,
    /// Probes have times of their own.
    #[error("probes are sent open loop: how long after its write a read comes is what they are about")]
    ProbesInClosedLoop,
    /// A closed loop has no one order in which keys could be inserted.
    #[error(
        "keys can be inserted open loop only: sessions of a closed loop do not know of each other's keys"
    )]
    InsertsInClosedLoop,
    /// Inserting needs keys that can grow.
    #[error("these keys are all there are: nothing can be inserted")]
    FixedKeySet,
    /// The rate is no positive number.
    #[error("the rate must be above 0 operations per second, not {0}")]
    Rate(f64),
    /// A share is outside 0 to 1.
    #[error("the {name} must be between 0 and 1, not {share}")]
    Share {
        /// Which share.
        name: &'static str,
        /// What it is.
        share: f64,
    },
    /// No levels to draw from.
    #[error("a workload needs at least one consistency level")]
    NoLevels,
    /// A level's weight is no positive number.
    #[error("the weight of level {level} must be above 0, not {weight}")]
    Weight {
        /// The level.
        level: ConsistencyLevel,
        /// What its weight is.
        weight: f64,
    },
    /// The keys cannot be chosen from.
    #[error(transparent)]
    Keys(#[from] WorkloadKeysError),
}

/// One operation to send, on a key that is named: in a plan it may be yet to be [chosen](PlannedKey).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedOperation<K = String> {
    /// When to send it, from the run's start. Send it late rather than never. 0 in a closed loop.
    pub intended: Duration,
    /// The session it falls to.
    pub session: u32,
    /// What to ask.
    pub kind: OperationKind,
    /// The key.
    pub key: K,
    /// The consistency level of a get, also of one that a write makes first.
    pub level: ConsistencyLevel,
    /// The consistency level of a write.
    pub write_level: ConsistencyLevel,
    /// What a write is to know of its key. A session that knows nothing yet sends a put blind, and a get in place of a
    /// delete.
    pub basis: ContextSource,
    /// The name of what a put writes: `s<session>-<n>`, unique in the plan.
    pub value: Option<String>,
    /// The size of what a put writes, 0 for that of its name.
    pub value_bytes: u32,
    /// The get that is to follow a probe's put.
    pub then_read: Option<ProbeRead>,
}

impl PlannedOperation<PlannedKey> {
    /// The same on the key it is to be sent on now, and of a new record its number, for [`RecordSet::finish_insert`].
    pub(crate) fn choose_key(self, records: &RecordSet) -> (PlannedOperation, Option<usize>) {
        let Self { intended, session, kind, key, level, write_level, basis, value, value_bytes, then_read } =
            self;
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
            then_read,
        };
        (chosen, inserted)
    }
}

impl PlannedOperation {
    /// The put of record `number` before the load begins, at all its replicas.
    pub(crate) fn preload_put(session: u32, number: u64, key: String, value_bytes: u32) -> Self {
        Self {
            intended: Duration::ZERO,
            session,
            kind: OperationKind::Put,
            key,
            level: ConsistencyLevel::All,
            write_level: ConsistencyLevel::All,
            basis: ContextSource::Blind,
            value: Some(format!("s{session}-{number}")),
            value_bytes,
            then_read: None,
        }
    }
}

/// Which context a write supplies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContextSource {
    /// None: the value becomes a sibling of whatever is there.
    Blind,
    /// The one its session last got for the key, from a get or a write.
    Cached,
    /// That of a get which the session sends first.
    Read,
}

/// The second half of a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProbeRead {
    /// Who reads.
    pub session: u32,
    /// How long after the put's acknowledgement. Without one there is no time to count from, and no read.
    pub after: Duration,
}

/// An endless schedule of operations, ascending in time.
#[derive(Debug)]
pub struct WorkloadPlan {
    workload: Workload,
    /// The one session it is for, in a closed loop.
    only_session: Option<u32>,
    rng: StdRng,
    key_rng: StdRng,
    size_rng: StdRng,
    planned: u64,
    /// Where the schedule would be without a ramp, in seconds.
    elapsed: f64,
    /// Puts planned so far, per session.
    written: Vec<u64>,
    probes: Option<ProbePlanner>,
}

impl Workload {
    /// The load that experiments put on a cluster unless told otherwise: 500 operations a second of 64 sessions, three
    /// reads to two writes, most of which know what they overwrite.
    #[must_use]
    pub fn new(keys: WorkloadKeys, seed: u64) -> Self {
        Self {
            sessions: 64,
            rate: 500.0,
            arrivals: ArrivalProcess::Poisson,
            ramp: Duration::ZERO,
            warm_up: Duration::ZERO,
            preload: false,
            sessions_at: SessionRouting::Pinned,
            guarantees: None,
            read_share: 0.6,
            delete_share: 0.03,
            insert_share: 0.0,
            context_share: 0.95,
            update: ContextSource::Read,
            value_bytes: ValueSize::Name,
            levels: vec![(ConsistencyLevel::One, 1.0), (ConsistencyLevel::Quorum, 1.0)],
            write_level: None,
            primaries: false,
            probe: None,
            keys,
            seed,
        }
    }

    /// Checks the workload and begins its plan.
    ///
    /// # Errors
    /// The first setting that is out of range.
    pub fn plan(self) -> Result<WorkloadPlan, WorkloadError> {
        if self.sessions == 0 {
            return Err(WorkloadError::NoSessions);
        }
        if self.guarantees.is_some() && self.sessions as usize > GUARANTEED_MAX {
            return Err(WorkloadError::TooManySessions);
        }
        if self.probe.is_some() && self.sessions == 1 {
            return Err(WorkloadError::NoReader);
        }
        let is_closed = matches!(self.arrivals, ArrivalProcess::Closed { .. });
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
            ("share of reads", self.read_share),
            ("share of deletes", self.delete_share),
            ("share of inserts", self.insert_share),
            ("share of puts with a context", self.context_share),
        ];
        if let Some((name, share)) = shares.into_iter().find(|(_, share)| !(0.0..=1.0).contains(share)) {
            return Err(WorkloadError::Share { name, share });
        }
        if self.levels.is_empty() {
            return Err(WorkloadError::NoLevels);
        }
        if let Some(&(level, weight)) = self.levels.iter().find(|(_, weight)| !is_positive(*weight)) {
            return Err(WorkloadError::Weight { level, weight });
        }
        let seed = self.seed;
        Ok(WorkloadPlan::new(self, None, seed))
    }

    /// How long after the plan's start measuring begins.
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

    /// The next operation. There always is one.
    fn next(&mut self) -> Option<Self::Item> {
        let intended = self.next_arrival();
        Some(if self.probes.is_some() { self.probe(intended) } else { self.mixed(intended) })
    }
}

impl WorkloadPlan {
    /// `workload` was checked.
    fn new(workload: Workload, only_session: Option<u32>, seed: u64) -> Self {
        Self {
            only_session,
            rng: StdRng::seed_from_u64(seed),
            key_rng: StdRng::seed_from_u64(seed ^ KEYS_STREAM),
            size_rng: StdRng::seed_from_u64(seed ^ SIZES_STREAM),
            planned: 0,
            elapsed: 0.0,
            written: vec![0; workload.sessions as usize],
            probes: workload
                .probe
                .clone()
                .map(|times| ProbePlanner::new(times, workload.sessions, workload.keys.all(), seed)),
            workload,
        }
    }

    /// What was asked for.
    pub(crate) fn workload(&self) -> &Workload {
        &self.workload
    }

    /// The plan of one session of a closed loop: what it asks depends on its number and the seed alone.
    pub(crate) fn for_session(&self, session: u32) -> Self {
        // One seed for each of 2^32 sessions, far from those of others.
        let seed = self.workload.seed ^ (u64::from(session) + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        Self::new(self.workload.clone(), Some(session), seed)
    }

    /// The keys to put before all else.
    pub(crate) fn preload(&self) -> Vec<String> {
        if self.workload.preload { self.workload.keys.all() } else { Vec::new() }
    }

    /// The size of one more value.
    pub(crate) fn value_bytes(&mut self) -> u32 {
        self.workload.value_bytes.choose(&mut self.size_rng)
    }

    /// The records of a run that lasts so long.
    pub(crate) fn records(&self, duration: Duration) -> RecordSet {
        let Workload { rate, read_share, delete_share, insert_share, ref keys, .. } = self.workload;
        let inserts =
            rate * duration.as_secs_f64() * (1.0 - read_share) * (1.0 - delete_share) * insert_share;
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a number of operations")]
        let inserts = inserts as u64;
        RecordSet::new(keys.clone(), inserts)
    }

    /// The keys that may be inserted by then.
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
        let drawn = self.rng.random_range(0..self.workload.sessions);
        let session = self.only_session.unwrap_or(drawn);
        let [kind, write, context, level] = [(); 4].map(|()| self.rng.random::<f64>());
        let Workload { read_share, delete_share, insert_share, context_share, update, .. } = self.workload;
        let key = if insert_share > 0.0 {
            PlannedKey::Existing(self.key_rng.random())
        } else {
            PlannedKey::Named(self.workload.keys.choose(&mut self.key_rng).to_owned())
        };
        let inserts = delete_share + (1.0 - delete_share) * insert_share;
        let (kind, key, basis) = if kind < read_share {
            (OperationKind::Get, key, ContextSource::Blind)
        } else if write < delete_share {
            (OperationKind::Delete, key, ContextSource::Read)
        } else if write < inserts {
            (OperationKind::Put, PlannedKey::New, ContextSource::Blind)
        } else {
            (OperationKind::Put, key, if context < context_share { update } else { ContextSource::Blind })
        };
        self.operation(intended, session, kind, key, level, basis)
    }

    fn probe(&mut self, intended: Duration) -> PlannedOperation<PlannedKey> {
        let level = self.rng.random();
        let probes = self.probes.as_mut().expect("a plan of probes has them");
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

    /// An operation of which all is drawn, `level` as a number from 0 to 1.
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
        let write_level = self.workload.write_level.unwrap_or(level);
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
            then_read,
        }
    }

    fn next_arrival(&mut self) -> Duration {
        // Drawn in any case, so that all arrivals plan the same operations.
        let draw: f64 = self.rng.random();
        self.elapsed = match self.workload.arrivals {
            ArrivalProcess::Fixed => self.planned as f64 / self.workload.rate,
            ArrivalProcess::Poisson => self.elapsed - libm::log1p(-draw) / self.workload.rate,
            ArrivalProcess::Closed { .. } => return Duration::ZERO,
        };
        self.planned += 1;
        Duration::try_from_secs_f64(self.ramped(self.elapsed)).unwrap_or(Duration::MAX)
    }

    /// When as many operations are due with the ramp as would be due at `elapsed` without, both in seconds. Until its end
    /// the ramp lets half as many come.
    fn ramped(&self, elapsed: f64) -> f64 {
        let ramp = self.workload.ramp.as_secs_f64();
        if elapsed < ramp / 2.0 { libm::sqrt(2.0 * ramp * elapsed) } else { elapsed + ramp / 2.0 }
    }

    fn level(&self, draw: f64) -> ConsistencyLevel {
        let levels = &self.workload.levels;
        let mut left = draw * levels.iter().map(|(_, weight)| weight).sum::<f64>();
        let drawn = levels.iter().find(|(_, weight)| {
            left -= weight;
            left < 0.0
        });
        // Rounding may leave a last sliver undrawn.
        drawn.or_else(|| levels.last()).expect("a plan has at least one level").0
    }
}

#[cfg(test)]
mod tests;
