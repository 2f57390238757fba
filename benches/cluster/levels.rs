//! Measures the cost of each consistency level, with real processes: `cargo bench -p chinwag --bench cluster -- levels`.
//!
//! All levels run concurrently on the same keys, and each client rotates through the nodes. The benchmark
//! only reports: slow results do not fail it.

use std::io::{self, Write};
use std::time::{Duration, Instant};

use chinwag_client::Consistency::{All, One, Quorum};
use chinwag_client::{Client, Consistency, Guarantees, RequestError, SessionToken};
use chinwag_node::storage::{Actor, ContextKey, Dependencies, Dot, ReplicaGroup, SessionState};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;

use crate::cluster::TestCluster;
use crate::{BenchError, load};

const KEYS: usize = 1000;
/// The number of clients per level.
const CLIENTS: u64 = 8;
/// The maximum think time of a client before its next read.
const THINK_MAX: Duration = Duration::from_millis(60);
/// The fraction of reads that are followed by a write of the same key.
const WRITE_SHARE: f64 = 0.4;

type LevelCase = (&'static str, Consistency, Option<Guarantees>);

const PLAIN: LevelCase = ("one", One, None);
const CAUSAL: LevelCase = ("one, causal", One, Some(Guarantees::CAUSAL));
const LEVELS: [LevelCase; 9] = [
    PLAIN,
    ("one, read-your-writes", One, Some(Guarantees::READ_YOUR_WRITES)),
    ("one, monotonic-reads", One, Some(Guarantees::MONOTONIC_READS)),
    ("one, monotonic-writes", One, Some(Guarantees::MONOTONIC_WRITES)),
    ("one, writes-follow-reads", One, Some(Guarantees::WRITES_FOLLOW_READS)),
    CAUSAL,
    ("quorum", Quorum, None),
    ("quorum, causal", Quorum, Some(Guarantees::CAUSAL)),
    ("all", All, None),
];

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// Measurement time for each latency table, in seconds
    #[arg(long, default_value_t = 30)]
    seconds: u64,
}

/// The measurements of the clients of one level.
#[derive(Debug, Default, Clone)]
struct LevelSamples {
    reads: Vec<Duration>,
    writes: Vec<Duration>,
    waited: usize,
    token_sizes: Vec<usize>,
}

pub(crate) async fn run(arguments: Arguments) -> Result<(), BenchError> {
    let time = Duration::from_secs(arguments.seconds);
    let mut out = io::stdout();
    for writes in [One, Quorum] {
        let mut samples = measure(3, &LEVELS, writes, time).await?;
        let ms = |times: &mut [Duration]| quantiles(times).map(|it| it.as_secs_f64() * 1000.0);
        let plain = ms(&mut samples[0].reads);
        writeln!(
            out,
            "{:<24}  reads  p50 ms          p99 ms          waited  write p50 ms",
            format!("writes at {writes}")
        )?;
        for ((name, ..), level) in LEVELS.iter().zip(&mut samples) {
            let [p50, p99] = ms(&mut level.reads);
            let [write, _] = ms(&mut level.writes);
            let reads = level.reads.len();
            let times_p50 = p50 / plain[0];
            let times_p99 = p99 / plain[1];
            let waited = level.waited;
            writeln!(
                out,
                "{name:<24} {reads:>6}  {p50:>6.3} {times_p50:>5.2} x  {p99:>6.3} {times_p99:>5.2} x  {waited:>6}  {write:>12.3}"
            )?;
        }
    }
    writeln!(
        out,
        "latency goal for \"one, causal\": p50 at most 1.15 x, p99 at most 1.3 x\n\ncausal session token \
         size in bytes, 256 partitions\n     N  median     p99  worst case"
    )?;
    for n in [3, 5, 7] {
        let [median, p99] = quantiles(&mut measure(n, &[CAUSAL], One, time / 5).await?[0].token_sizes);
        writeln!(out, "{n:>6}  {median:>6}  {p99:>6}  {:>10}", worst_token_bytes(n))?;
    }
    Ok(())
}

/// Returns the median and the 99th percentile.
fn quantiles<T: Ord + Copy + Default>(all: &mut [T]) -> [T; 2] {
    all.sort_unstable();
    [50, 99].map(|percent| all.get(all.len() * percent / 100).copied().unwrap_or_default())
}

/// Returns the worst-case size of a session token: the session has seen a million versions from each of `n`
/// replicas in each partition, and none of them is stable.
fn worst_token_bytes(n: u8) -> usize {
    let mut dependencies = Dependencies::default();
    for (partition, owner) in (0..256).flat_map(|partition| (0..n).map(move |owner| (partition, owner))) {
        for seq in [1_000_000, 2_000_000] {
            dependencies.insert(ReplicaGroup { partition, class: n }, Dot::new(Actor(owner.into()), seq));
        }
    }
    let state = SessionState {
        cluster: Some(u64::MAX),
        read_dependencies: dependencies.clone(),
        write_dependencies: dependencies,
    };
    ContextKey::new([0; 16]).seal_session(&state, Guarantees::CAUSAL.into(), true).len()
}

/// Runs the clients of all `levels` against a new cluster of `n` nodes, each of which replicates all keys.
async fn measure(
    n: u8,
    levels: &[LevelCase],
    writes: Consistency,
    time: Duration,
) -> Result<Vec<LevelSamples>, BenchError> {
    let names = &["a", "b", "c", "d", "e", "f", "g"][..n.into()];
    let cluster = TestCluster::start(names, &["--n", &n.to_string()]).await;
    let nodes: Vec<Client> = names.iter().map(|name| cluster.client(&[name])).collect();
    load::preload(&nodes[0], KEYS).await?;
    let mut clients = JoinSet::new();
    let until = Instant::now() + time;
    for (seed, (index, &level)) in (0..).zip((0..CLIENTS).flat_map(|_| levels.iter().enumerate())) {
        let nodes = nodes.clone();
        clients.spawn(async move { (index, run_client(&nodes, level, writes, seed, until).await) });
    }
    let mut all = vec![LevelSamples::default(); levels.len()];
    for (index, samples) in clients.join_all().await {
        let all = &mut all[index];
        let samples = samples?;
        all.reads.extend(samples.reads);
        all.writes.extend(samples.writes);
        all.token_sizes.extend(samples.token_sizes);
        all.waited += samples.waited;
    }
    Ok(all)
}

async fn run_client(
    nodes: &[Client],
    (_, reads, guarantees): LevelCase,
    writes: Consistency,
    seed: u64,
    until: Instant,
) -> Result<LevelSamples, RequestError> {
    let mut samples = LevelSamples::default();
    let mut rng = StdRng::seed_from_u64(seed);
    let mut token = guarantees.map(|guarantees| nodes[0].session(guarantees).token());
    for node in nodes.iter().cycle().take_while(|_| Instant::now() < until) {
        tokio::time::sleep(THINK_MAX.mul_f64(rng.random())).await;
        let key = load::key(rng.random_range(0..KEYS));
        let mut session = token.map(|it| node.resume(it));
        let get = session.as_mut().map_or_else(|| node.get(key.clone()), |it| it.get(key.clone()));
        let sent = Instant::now();
        // A request with a trace id goes to this node, instead of being routed to a replica.
        let result = get.consistency(reads).trace(seed).await?;
        samples.reads.push(sent.elapsed());
        samples.waited += usize::from(result.waited.is_some());
        if rng.random_bool(WRITE_SHARE) {
            let value = StdRng::seed_from_u64(seed).random::<[u8; load::VALUE_BYTES]>().to_vec();
            let put = match &mut session {
                Some(session) => session.put(key, value),
                None => node.put(key, value),
            };
            let sent = Instant::now();
            put.context(result.context).consistency(writes).trace(seed).await?;
            samples.writes.push(sent.elapsed());
        }
        token = session.map(|it| it.token());
        samples.token_sizes.extend(token.as_ref().map(SessionToken::size));
    }
    Ok(samples)
}
