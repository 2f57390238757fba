//! Validation of the staleness model: a simulated cluster whose delays match the WARS model of PBS (Bailis et
//! al., "Probabilistically Bounded Staleness for Practical Partial Quorums", 2012), probed to measure its
//! t-visibility curve. A test and the benchmark `pbs` compare that curve with predictions from the delays.
//!
//! The key has three primaries. One of them coordinates the writes, because in chinwag a primary assigns the
//! version; it therefore has each write at once, and its acknowledgement needs no message. Two nodes that do
//! not store the key coordinate the reads, so that all three responses cross the network.
//!
//! Each of the four delays thus has its own links, on which every packet draws an independent delay: write
//! requests (`W`) go from the writer to the other primaries, acknowledgements (`A`) in the opposite
//! direction, and read requests (`R`) and responses (`S`) between the readers and the primaries. All repair
//! is disabled. Messages are sent rarely enough that none is delayed by head-of-line blocking in a QUIC
//! stream.

use std::sync::Arc;
use std::time::Duration;

use chinwag_client::RequestError;
use chinwag_fuzz_net::{FaultTable, Latency, LinkFaults, NodeSelector};
use chinwag_history::history::{ConsistencyLevel, History, HistoryHeader, Operation, OperationKind};
use chinwag_history::predict::{FreshnessComparison, FreshnessPoint};
use chinwag_node::{ReadPolicy, ReadRepair};
use chinwag_observer::experiment::{
    ClientSession, Cluster, ClusterPlan, ClusterShape, ExperimentError, NodeClient,
};
use chinwag_observer::workload::{ContextSource, PlannedOperation};
use chinwag_sim::{Testbed, virtual_time_runtime};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// The number of nodes: the key's primaries and the readers.
const NODES: u16 = 5;
/// The number of nodes that coordinate reads and do not store the key.
const READERS: usize = 2;
/// The longest delay between a write and a read of it, in milliseconds.
pub(crate) const MAX_READ_DELAY_MS: u64 = 200;
/// The time from one write's acknowledgement to the next write. By then the last read has finished and the
/// write is on all replicas.
const ROUND: Duration = Duration::from_millis(320);
/// The clients' request timeout.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum delay, as a multiple of the mean.
const MAX_DELAY_IN_MEANS: u32 = 12;

/// The parameters of a run that validates the staleness model.
#[derive(Debug, Clone)]
pub(crate) struct ModelValidation {
    /// The mean delay of a write request to a replica. All delays are exponentially distributed.
    pub(crate) write_mean: Duration,
    /// The mean of each of the three other delays.
    pub(crate) other_mean: Duration,
    /// The consistency level of reads.
    pub(crate) r: ConsistencyLevel,
    /// The consistency level of writes.
    pub(crate) w: ConsistencyLevel,
    /// The number of writes.
    pub(crate) writes: u64,
    /// The read schedule of each of the two readers. Further entries are ignored.
    pub(crate) reads: Vec<ReadSchedule>,
    /// The seed of all randomness.
    pub(crate) seed: u64,
}

/// Evenly spaced reads after each write. The first read comes at a random offset within one interval, so that
/// every millisecond is sampled equally often.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReadSchedule {
    /// The interval between reads in milliseconds, at least 1. A node uses its streams in turn, so reads on
    /// one stream are four times as far apart.
    pub(crate) interval_ms: u64,
    /// The reads cover the delays from 1 ms to this value, which is capped at [`MAX_READ_DELAY_MS`].
    pub(crate) until_ms: u64,
}

impl ModelValidation {
    /// Runs the probes in virtual time and returns the history.
    ///
    /// # Errors
    /// [`ExperimentError`] if the cluster did not start.
    ///
    /// # Panics
    /// If called from within a tokio runtime, or if no runtime can be created.
    pub(crate) fn run(&self) -> Result<History, ExperimentError> {
        virtual_time_runtime().block_on(self.probe())
    }

    async fn probe(&self) -> Result<History, ExperimentError> {
        let table = FaultTable::new(self.seed);
        let shape = ClusterShape::Nodes(NODES);
        let plan = ClusterPlan {
            anti_entropy: None,
            read_policy: ReadPolicy::with_repair(ReadRepair::Off),
            hinted_handoff: false,
            ..ClusterPlan::new(shape)
        };
        let cluster =
            Cluster::start(plan, Testbed::simulated(table.clone()), Some(Arc::default()), self.seed).await?;
        let roles = NodeRoles::assign(&cluster).await.expect("the nodes locate the keys");
        self.set_links(&table, &roles);
        let start = Instant::now();
        let mut operations = self.drive(&cluster, &roles, start).await;
        let resolver = cluster.trace_resolver(start).expect("requests are traced");
        operations.iter_mut().for_each(|operation| resolver.attach_spans(operation));
        cluster.shutdown().await;
        let header = HistoryHeader { seed: Some(self.seed), ..HistoryHeader::default() };
        Ok(History { header, operations, ..History::default() })
    }

    fn set_links(&self, table: &FaultTable, roles: &NodeRoles) {
        let writer = NodeSelector::nodes([roles.writer.clone()]);
        let others =
            NodeSelector::nodes(roles.owners.iter().filter(|owner| **owner != roles.writer).cloned());
        let owners = NodeSelector::nodes(roles.owners.clone());
        let readers = NodeSelector::nodes(roles.readers.clone());
        let directions = [
            (&writer, &others, self.write_mean),
            (&others, &writer, self.other_mean),
            (&readers, &owners, self.other_mean),
            (&owners, &readers, self.other_mean),
        ];
        for (from, to, mean) in directions {
            let latency = Latency::Exponential { min: Duration::ZERO, mean, cap: MAX_DELAY_IN_MEANS * mean };
            table.set_links(from, to, LinkFaults { latency, fifo: false, ..LinkFaults::default() });
        }
    }

    async fn drive(&self, cluster: &Cluster, roles: &NodeRoles, start: Instant) -> Vec<Operation> {
        let session = |node: &String| {
            let node_client =
                NodeClient { node: node.clone(), client: Arc::new(cluster.clients()[node].clone()) };
            ClientSession::pinned(node_client, start, TIMEOUT)
        };
        let mut writer = session(&roles.writer);
        let mut readers: Vec<ScheduledReader> = Vec::new();
        for (number, (name, schedule)) in roles.readers.iter().zip(&self.reads).enumerate() {
            let steps = schedule.until_ms.min(MAX_READ_DELAY_MS) / schedule.interval_ms.max(1);
            let offsets = (0..steps).map(|step| step * schedule.interval_ms);
            readers.extend(offsets.map(|offset| ScheduledReader {
                session: session(name),
                number,
                offset_ms: offset,
            }));
        }
        let mut rng = StdRng::seed_from_u64(self.seed);
        let mut operations = Vec::new();
        let mut ids = 0..;
        let mut next_id = || ids.next().unwrap_or(u64::MAX);
        for _ in 0..self.writes {
            let put = writer
                .perform(
                    next_id(),
                    self.planned(OperationKind::Put, &roles.key, operations.len()),
                    Instant::now(),
                )
                .await;
            let done = Instant::now();
            operations.push(put);
            let phase = |schedule: &ReadSchedule| rng.random_range(1..=schedule.interval_ms.max(1));
            let phases: Vec<u64> = self.reads.iter().map(phase).collect();
            let mut reading = JoinSet::new();
            for reader in readers.drain(..) {
                let after = Duration::from_millis(phases[reader.number] + reader.offset_ms);
                let read = self.planned(OperationKind::Get, &roles.key, 0);
                reading.spawn(reader.read(next_id(), read, done + after));
            }
            for (reader, read) in reading.join_all().await {
                readers.push(reader);
                operations.push(read);
            }
            // The readers were returned in the order of their responses.
            readers.sort_by_key(|it| (it.number, it.offset_ms));
            sleep_until(done + ROUND).await;
        }
        operations
    }

    fn planned(&self, kind: OperationKind, key: &str, number: usize) -> PlannedOperation {
        PlannedOperation {
            intended: Duration::ZERO,
            session: 0,
            kind,
            key: key.to_owned(),
            level: self.r,
            write_level: self.w,
            basis: ContextSource::Cached,
            value: (kind == OperationKind::Put).then(|| format!("v{number}")),
            value_bytes: 0,
            scan_ahead: 0,
            then_read: None,
        }
    }
}

/// Returns the root mean square error of the predicted curve, and the error that sampling noise alone would cause.
pub(crate) fn prediction_error(reads: &FreshnessComparison) -> [f64; 2] {
    let root_mean = |square: fn(&FreshnessPoint) -> f64| {
        libm::sqrt(reads.curve.iter().map(square).sum::<f64>() / reads.curve.len() as f64)
    };
    [
        root_mean(|point| libm::pow(point.predicted - point.fresh.rate.unwrap_or(f64::NAN), 2.0)),
        root_mean(|point| point.predicted * (1.0 - point.predicted) / point.fresh.n as f64),
    ]
}

/// The key, and the role of each node.
#[derive(Debug)]
struct NodeRoles {
    key: String,
    owners: Vec<String>,
    writer: String,
    readers: [String; READERS],
}

impl NodeRoles {
    /// Makes the last two nodes the readers, and finds a key whose primaries are the other three.
    async fn assign(cluster: &Cluster) -> Result<Self, RequestError> {
        let mut names = cluster.clients().keys().rev();
        let mut next = || names.next().expect("a cluster of five").clone();
        let readers = [next(), next()];
        let writer = next();
        let client = &cluster.clients()[&writer];
        let mut number = 0u64;
        loop {
            let key = format!("key{number}");
            let owners = client.locate(key.clone()).await?.owners;
            if readers.iter().all(|reader| !owners.contains(reader)) {
                return Ok(Self { key, owners, writer, readers });
            }
            number += 1;
        }
    }
}

/// One recurring read in a reader's schedule.
#[derive(Debug)]
struct ScheduledReader {
    session: ClientSession,
    number: usize,
    /// The delay after the reader's first read of each write.
    offset_ms: u64,
}

impl ScheduledReader {
    /// Waits until `due`, and then reads.
    async fn read(mut self, id: u64, planned: PlannedOperation, due: Instant) -> (Self, Operation) {
        sleep_until(due).await;
        let read = self.session.perform(id, planned, due).await;
        (self, read)
    }
}
