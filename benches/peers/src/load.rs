//! The closed-loop workloads of the comparison, and their measurement.

use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Once};
use std::time::Duration;

use anyhow::Result;
use chinwag_load::{Arrivals, KeyChoice, Load, LoadGenerator, LoadSession, ValueContents};

use crate::clusters::Cluster;
use crate::stores::{Connections, Session};

/// The parameters of a workload.
#[derive(Debug, Clone, Copy)]
pub struct LoadCase {
    pub sessions: usize,
    pub keys: usize,
    /// The percentage of operations that are gets.
    pub reads: u8,
    pub value_bytes: usize,
    /// The number of chinwag clients that the sessions share. `None` means one per node.
    pub clients: Option<usize>,
}

impl LoadCase {
    pub const DEFAULT: Self = Self { sessions: 64, keys: 4_000, reads: 50, value_bytes: 100, clients: None };

    fn generator(self) -> LoadGenerator {
        // With values so large that a few siblings would exceed a key's size limit, each session has its own
        // keys. It cycles through them in order: with random choice, a session with many keys would overwrite
        // more of them while they are still in memory than a session with a single key.
        let key_choice = if self.value_bytes >= 1 << 20 { KeyChoice::PerSession } else { KeyChoice::Uniform };
        LoadGenerator::new(Load {
            arrivals: Arrivals::Closed,
            keys: self.keys,
            key_choice,
            reads: f64::from(self.reads) / 100.0,
            value_bytes: self.value_bytes,
            value_contents: ValueContents::Overlapping,
            seed: RandomState::new().hash_one(()),
        })
    }
}

/// A cluster that is ready for measurement: its keys are loaded, its connections are warm, and all contexts
/// are known.
#[derive(Clone)]
pub struct PreparedLoad<'a> {
    pub cluster: &'a Cluster,
    pub case: LoadCase,
    store: Arc<Connections>,
}

/// The results of one measurement.
#[derive(Debug, Clone, Copy)]
pub struct Measurement {
    /// The number of successful operations.
    pub count: f64,
    /// Successful operations per second.
    pub rate: f64,
    /// The median latency and the 99th percentile, in milliseconds.
    pub gets: [f64; 2],
    pub puts: [f64; 2],
    /// The CPU time of all nodes, in microseconds per operation.
    pub cpu: f64,
    pub failed: f64,
}

/// Puts all keys, with one loader per session. Fails if any put fails.
pub async fn preload(cluster: &Cluster, case: LoadCase) -> Result<PreparedLoad<'_>> {
    preload_through(cluster, case, cluster.connect(case.keys, case.clients).await?).await
}

/// Puts all keys as [`preload`] does, through the given connections to `cluster`.
pub async fn preload_through(
    cluster: &Cluster,
    case: LoadCase,
    store: Connections,
) -> Result<PreparedLoad<'_>> {
    let store = Arc::new(store);
    case.generator().preload(open_sessions(&store, case.sessions).await?).await?;
    Ok(PreparedLoad { cluster, case, store })
}

/// Runs the workload for `time`.
pub async fn measure(
    PreparedLoad { cluster, case, store }: &PreparedLoad<'_>,
    time: Duration,
) -> Result<Measurement> {
    static FIRST_FAILURE: Once = Once::new();
    let mut sessions = open_sessions(store, case.sessions).await?;
    // A context grows with each put until its key is read. Read all keys, so that this round does not pay for
    // earlier ones.
    if case.reads == 0 && case.keys <= 10_000 {
        for key in 0..case.keys {
            sessions[0].get(key).await?;
        }
    }
    let cpu_before = cluster.cpu_time()?;
    let stats = case.generator().run_closed(sessions, time).await;
    let cpu = cluster.cpu_time()? - cpu_before;
    let total = stats.total();
    if let Some(error) = total.first_error() {
        FIRST_FAILURE.call_once(|| eprintln!("the first failure: {error}"));
    }
    let count = total.succeeded() as f64;
    Ok(Measurement {
        count,
        rate: total.per_second(stats.elapsed),
        gets: [0.5, 0.99].map(|quantile| stats.gets.latency_ms_at(quantile)),
        puts: [0.5, 0.99].map(|quantile| stats.puts.latency_ms_at(quantile)),
        cpu: cpu.as_secs_f64() * 1e6 / count,
        failed: total.failed() as f64,
    })
}

async fn open_sessions(store: &Connections, count: usize) -> Result<Vec<Session>> {
    let mut sessions = Vec::new();
    for number in 0..count {
        sessions.push(store.session(number).await?);
    }
    Ok(sessions)
}
