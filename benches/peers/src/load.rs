//! The load: sessions that ask one thing at a time, and what came of it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bytes::Bytes;
use hdrhistogram::Histogram;
use tokio::task::JoinSet;

use crate::clusters::Cluster;

/// What is asked.
#[derive(Debug, Clone, Copy)]
pub struct Case {
    pub sessions: usize,
    pub keys: usize,
    /// How many of a hundred operations are gets.
    pub reads: u64,
    pub value_bytes: usize,
}

/// What came of a load.
#[derive(Debug, Clone, Copy)]
pub struct Measured {
    /// Operations that were answered, per second.
    pub rate: f64,
    /// The median latency and the 99th percentile, in milliseconds.
    pub gets: [f64; 2],
    pub puts: [f64; 2],
    /// CPU time of all members, in microseconds per operation.
    pub cpu: f64,
    pub failed: f64,
}

/// Puts all keys, at 16 at a time.
pub async fn fill(cluster: &Cluster, keys: usize, value_bytes: usize) -> Result<()> {
    const LOADERS: usize = 16;
    let store = Arc::new(cluster.connect(keys).await?);
    let mut loaders = JoinSet::new();
    for loader in 0..LOADERS {
        let store = store.clone();
        loaders.spawn(async move {
            let (mut session, mut numbers) = (store.session(loader).await?, Numbers(loader as u64));
            let values = numbers.noise(2 * value_bytes);
            for key in (loader..keys).step_by(LOADERS) {
                // It learns what is there, so that its put takes the place of it.
                session.get(key).await.ok();
                session.put(key, numbers.part_of(&values)).await.context("a key cannot be put")?;
            }
            anyhow::Ok(())
        });
    }
    loaders.join_all().await.into_iter().collect()
}

/// Asks for so long.
pub async fn measure(cluster: &Cluster, case: &Case, time: Duration) -> Result<Measured> {
    let keys = case.keys;
    let store = Arc::new(cluster.connect(keys).await?);
    let mut ready = Vec::new();
    for session in 0..case.sessions {
        ready.push((Numbers(session as u64), store.session(session).await?));
    }
    // Connections are warm, and contexts known, before it is measured.
    let mut numbers = Numbers(0);
    let (_, first) = ready.first_mut().context("there is a session")?;
    for key in 0..if cluster.name.starts_with("chinwag") { keys } else { keys.min(100) } {
        first.get(key).await?;
    }
    let values = numbers.noise(2 * case.value_bytes);
    let (cpu, started) = (cluster.cpu()?, Instant::now());
    let mut sessions = JoinSet::new();
    for (mut numbers, mut session) in ready {
        let (values, reads) = (values.clone(), case.reads);
        sessions.spawn(async move {
            let mut done = [latencies(), latencies()];
            let mut failed = 0;
            while started.elapsed() < time {
                let (key, is_put) = (numbers.below(keys as u64) as usize, numbers.below(100) >= reads);
                let asked = Instant::now();
                let result = match is_put {
                    true => session.put(key, numbers.part_of(&values)).await,
                    false => session.get(key).await,
                };
                match result {
                    Ok(()) => done[usize::from(is_put)].saturating_record(asked.elapsed().as_micros() as u64),
                    Err(_) => failed += 1,
                }
            }
            (done, failed)
        });
    }
    let (mut all, mut failed) = ([latencies(), latencies()], 0);
    for (done, failures) in sessions.join_all().await {
        for (all, done) in all.iter_mut().zip(done) {
            all.add(done)?;
        }
        failed += failures;
    }
    let (took, count) = (started.elapsed().as_secs_f64(), (all[0].len() + all[1].len()) as f64);
    let [gets, puts] = all.map(|it| [0.5, 0.99].map(|share| it.value_at_quantile(share) as f64 / 1000.0));
    let cpu = (cluster.cpu()? - cpu).as_secs_f64() * 1e6 / count;
    Ok(Measured { rate: count / took, gets, puts, cpu, failed: f64::from(failed) })
}

/// In microseconds, up to a minute.
fn latencies() -> Histogram<u64> {
    Histogram::new_with_bounds(1, 60_000_000, 3).expect("three digits up to a minute")
}

/// `SplitMix64`: cheap, and good enough to choose keys and fill values.
struct Numbers(u64);

impl Numbers {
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

    fn noise(&mut self, bytes: usize) -> Bytes {
        let numbers = std::iter::repeat_with(|| self.next().to_le_bytes());
        numbers.flatten().take(bytes).collect()
    }

    /// Half of `values`, from anywhere.
    fn part_of(&mut self, values: &Bytes) -> Bytes {
        let half = values.len() / 2;
        let from = self.below(half as u64) as usize;
        values.slice(from..from + half)
    }
}
