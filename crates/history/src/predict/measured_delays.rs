//! Extracts the delays inside the cluster from a history's spans, and the time from each key's last write to
//! each read. Operations are grouped into pools of interchangeable samples, from which the comparison draws
//! its predictions.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::history::{ConsistencyLevel, History, Operation, OperationKind, ScenarioEvent};
use crate::metrics::{ReadVerdict, StalenessChecker};

/// The replica delays and the read freshness measured in one or more histories.
#[derive(Debug, Default)]
pub struct MeasuredDelays {
    node_numbers: BTreeMap<String, u16>,
    groups: BTreeMap<PoolKey, usize>,
    pub(super) pools: Vec<SamplePool>,
    pub(super) measured: Vec<MeasuredRead>,
    /// The last write before each traced read, and that read. Reads with a concurrent write are included.
    pub(super) write_read_pairs: Vec<[PoolPosition; 2]>,
    pub(super) excluded: ExcludedReads,
    delays: [RunningMean; 4],
    /// The time that reads spent between the client and the coordinator, in both directions together.
    client_round_trip: RunningMean,
}

/// The mean one-way delays that the messages of successful operations had while no fault was active. A delay
/// is `None` if no such message was traced, and includes the time until the receiver handled the message.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct RealizedDelays {
    /// The delay between a coordinator and another replica, in milliseconds. Acknowledgements of writes are
    /// left out, because they also wait for the disk.
    pub link_ms: Option<f64>,
    /// The delay between a client and its node, in milliseconds, from the round trips of reads.
    pub client_ms: Option<f64>,
}

/// The key of a pool. Operations are interchangeable if they have the same kind, consistency level, node and
/// replicas.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PoolKey {
    /// Whether a fault was active during the operations. These are scored separately, because the model has
    /// no faults.
    pub(super) faults: bool,
    pub(super) is_write: bool,
    pub(super) level: ConsistencyLevel,
    /// The node that the client contacted.
    node: u16,
    /// For a write, the replica that assigned its version. For a read, the node that the client contacted.
    coordinator: u16,
    replicas: Vec<u16>,
}

/// A set of interchangeable operations.
#[derive(Debug)]
pub(super) struct SamplePool {
    pub(super) group: PoolKey,
    pub(super) operations: Vec<OperationTiming>,
}

/// The timing of one operation, in nanoseconds.
#[derive(Debug)]
pub(super) struct OperationTiming {
    /// The latency from send to completion.
    pub(super) latency_ns: i64,
    /// The part of the latency before the first replica request and after the last required response.
    pub(super) overhead_ns: i64,
    /// The number of responses required.
    pub(super) required_responses: usize,
    /// Whether the operation was sent after the start of the measurement.
    pub(super) is_measured: bool,
    /// The replicas, in the order in which their responses arrived.
    pub(super) replicas: Box<[ReplicaTiming]>,
}

/// The timing of one replica in an operation.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReplicaTiming {
    pub(super) replica: u16,
    /// When the replica served the request, relative to a write's completion or to a read's send time. `None`
    /// if it never did.
    pub(super) served_ns: Option<i64>,
    /// The time from the operation's first replica request until this replica's response arrived.
    pub(super) round_trip_ns: Option<i64>,
}

/// A read that the model applies to.
#[derive(Debug)]
pub(super) struct MeasuredRead {
    pub(super) faults: bool,
    pub(super) level: ConsistencyLevel,
    /// The key's last write, and the read itself.
    pub(super) write: PoolPosition,
    pub(super) read: PoolPosition,
    /// Nanoseconds since the key's last write completed.
    pub(super) since_write_ns: i64,
    /// Whether the read reflects `write`. The model predicts nothing about earlier, concurrent writes.
    pub(super) is_fresh: bool,
}

/// The location of an operation: its pool, and its index in that pool.
#[derive(Debug, Clone, Copy)]
pub(super) struct PoolPosition {
    pub(super) pool: usize,
    pub(super) index: usize,
}

/// The number of answered reads that were excluded from the comparison, by reason.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExcludedReads {
    /// No write to the key had been acknowledged yet.
    pub before_any_write: u64,
    /// A write to the key was in flight.
    pub contended: u64,
    /// The read or the preceding write was not traced.
    pub not_traced: u64,
}

/// A running mean.
#[derive(Debug, Clone, Copy, Default)]
struct RunningMean {
    sum: f64,
    n: u64,
}

impl MeasuredDelays {
    /// Adds the operations of a history. Operations sent before the start of the measurement are not scored,
    /// but can be drawn as samples.
    pub fn add_history(&mut self, history: &History) {
        let faults = FaultIntervals::from_events(&history.events);
        let from_ns = history.measured_from_ns;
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
            let order = history.header.write_order(operations);
            let before = writes.get(key).map_or(&[][..], Vec::as_slice);
            let checker = StalenessChecker::new(&order);
            for (verdict, &read) in checker.verdicts().iter().zip(&checker.reads) {
                if verdict.sent_ns >= from_ns {
                    let has_write = |id| checker.missed_by(read).all(|write| order.write(write).id != id);
                    self.record_read(verdict, has_write, before, &locations);
                }
            }
        }
    }

    /// Returns the means of the four WARS delays between coordinators and remote replicas while no fault was
    /// active, in milliseconds: write request, acknowledgement, read request and read response.
    #[must_use]
    pub fn mean_delays_ms(&self) -> [Option<f64>; 4] {
        self.delays.map(RunningMean::millis)
    }

    /// Returns the mean delays of links and of clients.
    #[must_use]
    pub fn realized(&self) -> RealizedDelays {
        let [write, _acknowledgement, read, response] = self.delays;
        let link = RunningMean { sum: write.sum + read.sum + response.sum, n: write.n + read.n + response.n };
        RealizedDelays {
            link_ms: link.millis(),
            client_ms: self.client_round_trip.millis().map(|it| it / 2.0),
        }
    }

    pub(super) fn timing(&self, PoolPosition { pool, index }: PoolPosition) -> &OperationTiming {
        &self.pools[pool].operations[index]
    }

    fn add(&mut self, operation: &Operation, faults: &FaultIntervals, from_ns: u64) -> Option<PoolPosition> {
        let timing = self.timing_of(operation, from_ns)?;
        let last = operation.spans.iter().filter_map(|span| span.response_received.max(span.served)).max();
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
        if timing.is_measured && !group.faults {
            self.add_delays(operation, coordinator);
            if !operation.is_write() {
                self.client_round_trip.add(timing.overhead_ns);
            }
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

    /// Computes an operation's timing. Returns `None` if the history does not show which responses the
    /// operation used.
    fn timing_of(&mut self, operation: &Operation, from_ns: u64) -> Option<OperationTiming> {
        let done = operation.done?;
        let first_asked = operation.spans.iter().map(|span| span.request_sent).min()?;
        let required_responses = match operation.kind {
            OperationKind::Get if !operation.replicas.is_empty() => operation.replicas.len(),
            _ => {
                operation.level.required_responses(operation.spans.len()).unwrap_or(operation.replicas.len())
            }
        };
        let last_needed = operation.spans.get(required_responses.checked_sub(1)?)?.response_received?;
        let since = if operation.is_write() { done } else { operation.sent };
        let replicas = operation.spans.iter().map(|span| ReplicaTiming {
            replica: self.node_number(&span.replica),
            served_ns: span.served.map(|served| difference(served, since)),
            round_trip_ns: span.response_received.map(|heard| difference(heard, first_asked)),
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
        for span in &operation.spans {
            if self.node_number(&span.replica) == coordinator {
                continue;
            }
            if let Some(served) = span.served {
                self.delays[request].add(difference(served, span.request_sent));
                if let Some(heard) = span.response_received {
                    self.delays[response].add(difference(heard, served));
                }
            }
        }
    }

    /// Records a read. `writes` holds the end time and id of each acknowledged write to its key, sorted.
    fn record_read(
        &mut self,
        read: &ReadVerdict,
        has_write: impl Fn(u64) -> bool,
        writes: &[(u64, u64)],
        locations: &BTreeMap<u64, PoolPosition>,
    ) {
        let before = &writes[..writes.partition_point(|&(done, _)| done < read.sent_ns)];
        let Some(&(done, last)) = before.last() else {
            self.excluded.before_any_write += 1;
            return;
        };
        let pair = locations.get(&last).zip(locations.get(&read.operation));
        self.write_read_pairs.extend(pair.map(|(&write, &read)| [write, read]));
        if read.contended {
            self.excluded.contended += 1;
            return;
        }
        let Some((&write, &location)) = pair else {
            self.excluded.not_traced += 1;
            return;
        };
        self.measured.push(MeasuredRead {
            faults: [write, location].iter().any(|position| self.pools[position.pool].group.faults),
            level: read.level,
            write,
            read: location,
            since_write_ns: difference(read.sent_ns, done),
            is_fresh: has_write(last),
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
    /// Returns when the replica stored this write, relative to the write's completion.
    pub(super) fn served_by(&self, replica: u16) -> Option<i64> {
        self.replicas.iter().find(|timing| timing.replica == replica)?.served_ns
    }
}

impl RunningMean {
    /// Returns the mean of values in nanoseconds as milliseconds, or `None` without values.
    fn millis(self) -> Option<f64> {
        (self.n > 0).then(|| self.sum / self.n as f64 / 1e6)
    }

    fn add(&mut self, value: i64) {
        self.sum += value as f64;
        self.n += 1;
    }
}

/// The time intervals during which a fault was active.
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

/// Returns the end time and id of each acknowledged write, sorted and grouped by key.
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

/// Returns `later − earlier` in nanoseconds, or `i64::MAX` if the difference exceeds about 292 years.
fn difference(later: u64, earlier: u64) -> i64 {
    i64::try_from(i128::from(later) - i128::from(earlier)).unwrap_or(i64::MAX)
}
