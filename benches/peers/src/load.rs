//! The load generator: closed-loop sessions, each with one request in flight, and their measurements.

use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Once};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bytes::Bytes;
use hdrhistogram::Histogram;
use tokio::task::JoinSet;

use crate::clusters::Cluster;
use crate::stores::Connections;

/// The parameters of a workload.
#[derive(Debug, Clone, Copy)]
pub struct LoadCase {
    pub sessions: usize,
    pub keys: usize,
    /// The percentage of operations that are gets.
    pub reads: u64,
    pub value_bytes: usize,
    /// The number of chinwag clients that the sessions share. `None` means one per node.
    pub clients: Option<usize>,
}

impl LoadCase {
    pub const DEFAULT: Self = Self { sessions: 64, keys: 4_000, reads: 50, value_bytes: 100, clients: None };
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
    let LoadCase { sessions, keys, value_bytes, clients, .. } = case;
    let store = Arc::new(cluster.connect(keys, clients).await?);
    let mut loaders = JoinSet::new();
    for loader in 0..sessions {
        let store = store.clone();
        loaders.spawn(async move {
            let mut session = store.session(loader).await?;
            let mut rng = FastRng(loader as u64);
            let values = rng.random_bytes(2 * value_bytes);
            for key in (loader..keys).step_by(sessions) {
                // Read first to learn the context, so that the put replaces any existing value.
                session.get(key).await.ok();
                session.put(key, rng.random_slice(&values)).await.context("a key cannot be put")?;
            }
            anyhow::Ok(())
        });
    }
    loaders.join_all().await.into_iter().collect::<Result<()>>()?;
    Ok(PreparedLoad { cluster, case, store })
}

/// Runs the workload for `time`.
pub async fn measure(
    PreparedLoad { cluster, case, store }: &PreparedLoad<'_>,
    time: Duration,
) -> Result<Measurement> {
    static FIRST_FAILURE: Once = Once::new();
    let mut ready = Vec::new();
    for session in 0..case.sessions {
        ready.push((FastRng(RandomState::new().hash_one(session)), store.session(session).await?));
    }
    // A context grows with each put until its key is read. Read all keys, so that this round does not pay for
    // earlier ones.
    if case.reads == 0 && case.keys <= 10_000 {
        for key in 0..case.keys {
            ready[0].1.get(key).await?;
        }
    }
    let values = FastRng(0).random_bytes(2 * case.value_bytes);
    let cpu = cluster.cpu_time()?;
    let started = Instant::now();
    let mut sessions = JoinSet::new();
    for (number, (mut rng, mut session)) in ready.into_iter().enumerate() {
        // With values so large that a few siblings would exceed a key's size limit, each session has its own
        // keys. It cycles through them in order: with random choice, a session with many keys would overwrite
        // more of them while they are still in memory than a session with a single key.
        let mut own_keys =
            (case.value_bytes >= 1 << 20).then(|| (number..case.keys).step_by(case.sessions).cycle());
        let values = values.clone();
        let LoadCase { keys, reads, .. } = *case;
        sessions.spawn(async move {
            // Record raw latencies: a histogram per session would not fit in the CPU cache, which the load
            // generator shares with the cluster.
            let mut done = [Vec::new(), Vec::new()];
            let mut failed = 0;
            let mut sent = Instant::now();
            while sent - started < time {
                let own_key = own_keys.as_mut().and_then(Iterator::next);
                let key = own_key.unwrap_or_else(|| rng.below(keys as u64) as usize);
                let is_put = rng.below(100) >= reads;
                let result = match is_put {
                    true => session.put(key, rng.random_slice(&values)).await,
                    false => session.get(key).await,
                };
                let answered = Instant::now();
                match result {
                    Ok(()) => done[usize::from(is_put)].push((answered - sent).as_micros() as u32),
                    Err(error) => {
                        FIRST_FAILURE.call_once(|| eprintln!("the first failure: {error}"));
                        failed += 1;
                    }
                }
                sent = answered;
            }
            (done, failed)
        });
    }
    let mut all = [latencies(), latencies()];
    let mut failed = 0;
    let results = sessions.join_all().await;
    let took = started.elapsed().as_secs_f64();
    for (done, failures) in results {
        for (all, done) in all.iter_mut().zip(done) {
            done.into_iter().for_each(|micros| all.saturating_record(micros.into()));
        }
        failed += failures;
    }
    let count = (all[0].len() + all[1].len()) as f64;
    let [gets, puts] =
        all.map(|histogram| [0.5, 0.99].map(|share| histogram.value_at_quantile(share) as f64 / 1000.0));
    let cpu = (cluster.cpu_time()? - cpu).as_secs_f64() * 1e6 / count;
    Ok(Measurement { count, rate: count / took, gets, puts, cpu, failed: f64::from(failed) })
}

/// Returns an empty histogram for latencies in microseconds, up to one minute.
fn latencies() -> Histogram<u64> {
    Histogram::new_with_bounds(1, 60_000_000, 2).expect("two digits up to a minute")
}

/// The `SplitMix64` generator: cheap, and good enough to choose keys and fill values.
struct FastRng(u64);

impl FastRng {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }

    fn random_bytes(&mut self, bytes: usize) -> Bytes {
        let numbers = std::iter::repeat_with(|| self.next().to_le_bytes());
        numbers.flatten().take(bytes).collect()
    }

    /// Returns a slice of half of `values`, at a random offset.
    fn random_slice(&mut self, values: &Bytes) -> Bytes {
        let half = values.len() / 2;
        let from = self.below(half as u64) as usize;
        values.slice(from..from + half)
    }
}
