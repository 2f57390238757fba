//! What a history tells of the delays inside the cluster: operations with what passed between coordinator and replicas,
//! and reads with how long the last write of their key had been done. It sorts what may stand for what, and predicts
//! nothing.

use std::collections::BTreeMap;

use crate::history::{ConsistencyLevel, History, Operation, OperationKind, ScenarioEvent};
use crate::metrics::{ReadVerdict, StalenessChecker, VisibilityEvidence, WriteOrder};
use serde::{Deserialize, Serialize};

/// For how many of a key's last writes it is predicted whether a read misses them all.
pub const MISSED_MAX: usize = 5;

/// The operations of one or more histories with what passed inside the cluster, in numbers.
#[derive(Debug, Default)]
pub struct MeasuredDelays {
    node_numbers: BTreeMap<String, u16>,
    groups: BTreeMap<PoolKey, usize>,
    pub(super) pools: Vec<SamplePool>,
    pub(super) measured: Vec<MeasuredRead>,
    pub(super) excluded: ExcludedReads,
    delays: [RunningMean; 4],
}

/// Operations that may stand for each other: of one kind and level, through one member, to the same replicas.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PoolKey {
    /// Whether a fault was in force while they ran. Those are scored apart: the model has none.
    pub(super) faults: bool,
    pub(super) is_write: bool,
    pub(super) level: ConsistencyLevel,
    /// The member that was asked.
    node: u16,
    /// The replica that gave a write its version; of a read, the member that was asked.
    coordinator: u16,
    replicas: Vec<u16>,
}

/// The operations of one group.
#[derive(Debug)]
pub(super) struct SamplePool {
    pub(super) group: PoolKey,
    pub(super) operations: Vec<OperationTiming>,
}

/// What passed for one operation. Times are nanoseconds.
#[derive(Debug)]
pub(super) struct OperationTiming {
    /// From sent to done.
    pub(super) latency_ns: i64,
    /// What of that was before the first request to a replica left, and after the last answer needed was heard.
    pub(super) overhead_ns: i64,
    /// How many answers it needed.
    pub(super) required_responses: usize,
    /// Whether it was sent when all that is measured was.
    pub(super) is_measured: bool,
    /// The replicas in the order in which they were heard.
    pub(super) replicas: Box<[ReplicaTiming]>,
}

/// One replica's part in an operation.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReplicaTiming {
    pub(super) replica: u16,
    /// When it had served: since a write was done, or since a read was sent. None if it never had.
    pub(super) served_ns: Option<i64>,
    /// From the first request of the operation until its answer was heard.
    pub(super) round_trip_ns: Option<i64>,
}

/// A read that the model speaks of.
#[derive(Debug)]
pub(super) struct MeasuredRead {
    pub(super) faults: bool,
    pub(super) level: ConsistencyLevel,
    /// The key's last write, and the read.
    pub(super) write: PoolPosition,
    pub(super) read: PoolPosition,
    /// Nanoseconds since each of the key's last writes was done, the latest first; as many as there were.
    pub(super) since_writes_ns: [Option<i64>; MISSED_MAX],
    /// How many of the key's acknowledged writes it missed.
    pub(super) missing: u64,
}

/// Where an operation is: its pool and its number there.
#[derive(Debug, Clone, Copy)]
pub(super) struct PoolPosition {
    pub(super) pool: usize,
    pub(super) index: usize,
}

/// Answered reads that are compared with no prediction, and why.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExcludedReads {
    /// No write of the key had been acknowledged yet.
    pub before_any_write: u64,
    /// A write of the key was in flight.
    pub contended: u64,
    /// It, or the write before it, was not followed inside the cluster.
    pub not_followed: u64,
}

/// A sum that becomes a mean.
#[derive(Debug, Clone, Copy, Default)]
struct RunningMean {
    sum: f64,
    n: u64,
}

impl MeasuredDelays {
    /// Adds the operations of a history. What was sent before its `measured_from_ns` counts nowhere, and may stand for others.
    pub fn add_history(&mut self, history: &History) {
        let (faults, from_ns) = (FaultIntervals::from_events(&history.events), history.measured_from_ns);
        let mut locations = BTreeMap::new();
        for operation in
            history.operations.iter().filter(|operation| operation.is_answered() && operation.done.is_some())
        {
            if let Some(location) = self.add(operation, &faults, from_ns) {
                locations.insert(operation.id, location);
            }
        }
        let writes = acknowledged_writes(history);
        for (key, operations) in history.by_key() {
            let order = WriteOrder::new(operations, VisibilityEvidence::ReturnedOrCovered);
            let before = writes.get(key).map_or(&[][..], Vec::as_slice);
            for verdict in StalenessChecker::new(&order)
                .verdicts()
                .into_iter()
                .filter(|verdict| verdict.sent_ns >= from_ns)
            {
                self.record_read(&verdict, before, &locations);
            }
        }
    }

    /// The means of the four delays between a coordinator and other members while no fault was in force, in milliseconds: of
    /// a write's way there and back, and of a read's.
    #[must_use]
    pub fn mean_delays_ms(&self) -> [Option<f64>; 4] {
        self.delays.map(|RunningMean { sum, n }| (n > 0).then(|| sum / n as f64 / 1e6))
    }

    pub(super) fn timing(&self, PoolPosition { pool, index }: PoolPosition) -> &OperationTiming {
        &self.pools[pool].operations[index]
    }

    fn add(&mut self, operation: &Operation, faults: &FaultIntervals, from_ns: u64) -> Option<PoolPosition> {
        let timing = self.timing_of(operation, from_ns)?;
        let last = operation.legs.iter().filter_map(|span| span.heard.max(span.served)).max();
        let coordinator = operation.coordinator()?;
        let mut replicas: Vec<u16> = timing.replicas.iter().map(|it| it.replica).collect();
        replicas.sort_unstable();
        let coordinator = self.node_number(coordinator);
        let group = PoolKey {
            faults: faults
                .overlaps(operation.sent, operation.done.max(last.filter(|_| operation.is_write()))?),
            is_write: operation.is_write(),
            level: operation.level,
            node: self.node_number(&operation.node),
            coordinator,
            replicas,
        };
        if !group.faults {
            self.add_delays(operation, coordinator);
        }
        let pools = &mut self.pools;
        let pool = *self.groups.entry(group).or_insert_with_key(|group| {
            pools.push(SamplePool { group: group.clone(), operations: Vec::new() });
            pools.len() - 1
        });
        let operations = &mut pools[pool].operations;
        operations.push(timing);
        Some(PoolPosition { pool, index: operations.len() - 1 })
    }

    /// None if the history does not say whose answers an operation was made of.
    fn timing_of(&mut self, operation: &Operation, from_ns: u64) -> Option<OperationTiming> {
        let done = operation.done?;
        let first_asked = operation.legs.iter().map(|span| span.asked).min()?;
        let required_responses = match operation.kind {
            OperationKind::Get if !operation.replicas.is_empty() => operation.replicas.len(),
            _ => operation.level.required_responses(operation.legs.len()),
        };
        let last_needed = operation.legs.get(required_responses.checked_sub(1)?)?.heard?;
        let since = if operation.is_write() { done } else { operation.sent };
        let replicas = operation.legs.iter().map(|span| ReplicaTiming {
            replica: self.node_number(&span.replica),
            served_ns: span.served.map(|served| difference(served, since)),
            round_trip_ns: span.heard.map(|heard| difference(heard, first_asked)),
        });
        Some(OperationTiming {
            latency_ns: difference(done, operation.sent),
            overhead_ns: difference(first_asked, operation.sent) + difference(done, last_needed),
            required_responses,
            is_measured: operation.sent >= from_ns,
            replicas: replicas.collect(),
        })
    }

    fn add_delays(&mut self, operation: &Operation, coordinator: u16) {
        let (request, response) = if operation.is_write() { (0, 1) } else { (2, 3) };
        for span in &operation.legs {
            if self.node_number(&span.replica) == coordinator {
                continue;
            }
            if let Some(served) = span.served {
                self.delays[request].add(difference(served, span.asked));
                if let Some(heard) = span.heard {
                    self.delays[response].add(difference(heard, served));
                }
            }
        }
    }

    /// Takes in a read, given the ends and ids of its key's acknowledged writes, ascending.
    fn record_read(
        &mut self,
        read: &ReadVerdict,
        writes: &[(u64, u64)],
        locations: &BTreeMap<u64, PoolPosition>,
    ) {
        let before = &writes[..writes.partition_point(|&(done, _)| done < read.sent_ns)];
        let Some(&(_, last)) = before.last() else {
            self.excluded.before_any_write += 1;
            return;
        };
        if read.contended {
            self.excluded.contended += 1;
            return;
        }
        let (Some(&write), Some(&location)) = (locations.get(&last), locations.get(&read.operation)) else {
            self.excluded.not_followed += 1;
            return;
        };
        let mut since = [None; MISSED_MAX];
        for (since, &(done, _)) in since.iter_mut().zip(before.iter().rev()) {
            *since = Some(difference(read.sent_ns, done));
        }
        self.measured.push(MeasuredRead {
            faults: [write, location].iter().any(|position| self.pools[position.pool].group.faults),
            level: read.level,
            write,
            read: location,
            since_writes_ns: since,
            missing: read.acknowledged.missing,
        });
    }

    fn node_number(&mut self, name: &str) -> u16 {
        if let Some(&number) = self.node_numbers.get(name) {
            return number;
        }
        let number = u16::try_from(self.node_numbers.len()).unwrap_or(u16::MAX);
        self.node_numbers.insert(name.to_owned(), number);
        number
    }
}

impl OperationTiming {
    /// When the replica had a write, since the write was done.
    pub(super) fn served_by(&self, replica: u16) -> Option<i64> {
        self.replicas.iter().find(|timing| timing.replica == replica)?.served_ns
    }
}

impl RunningMean {
    fn add(&mut self, value: i64) {
        self.sum += value as f64;
        self.n += 1;
    }
}

/// When faults were in force: from when until when.
struct FaultIntervals(Vec<(u64, u64)>);

impl FaultIntervals {
    fn from_events(events: &[ScenarioEvent]) -> Self {
        let ends = events.iter().skip(1).map(|event| event.at).chain([u64::MAX]);
        Self(
            events
                .iter()
                .zip(ends)
                .filter(|(event, _)| event.fault)
                .map(|(event, end)| (event.at, end))
                .collect(),
        )
    }

    fn overlaps(&self, from_ns: u64, to: u64) -> bool {
        self.0.iter().any(|&(begins, ends)| begins <= to && from_ns < ends)
    }
}

/// Per key, when each acknowledged write was done, and its id; ascending.
fn acknowledged_writes(history: &History) -> BTreeMap<&str, Vec<(u64, u64)>> {
    let mut writes: BTreeMap<&str, Vec<(u64, u64)>> = BTreeMap::new();
    for operation in history.operations.iter().filter(|it| it.is_acknowledged_write()) {
        if let Some(done) = operation.done {
            writes.entry(&operation.key).or_default().push((done, operation.id));
        }
    }
    for writes in writes.values_mut() {
        writes.sort_unstable();
    }
    writes
}

/// How much later, in nanoseconds; 292 years at most.
fn difference(later: u64, earlier: u64) -> i64 {
    i64::try_from(i128::from(later) - i128::from(earlier)).unwrap_or(i64::MAX)
}
