//! Crash tests: nodes are killed at random moments under load, and restarted. Every acknowledged write must
//! survive, no value may appear that was not written, no dot may be issued twice, and the store must open
//! every time. These tests run a few kills; the `crashes` benchmark runs any number.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use chinwag_client::wire::WireDot;
use chinwag_client::{Client, Consistency, Context, RequestError};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::cluster::TestCluster;
use crate::process::{WAIT_TIMEOUT, satisfied, wait_until};

/// The number of concurrent writers, each with its own keys.
const SESSIONS: usize = 16;
const KEYS_PER_SESSION: usize = 8;
/// The number of puts in flight while the filler keys are written.
const FILL_CONCURRENCY: usize = 64;
/// The range of the number of acknowledged writes between the start of the load and the kill.
const WRITES_BEFORE_KILL: std::ops::Range<u64> = 25..1000;
/// The number of writes that the other nodes, if any, acknowledge while the killed node is down.
const WRITES_WHILE_DOWN: u64 = 100;
/// The client timeout, which bounds the wait for a killed node.
const TIMEOUT: Duration = Duration::from_secs(2);
const NAMES: [&str; 3] = ["a", "b", "c"];

/// The parameters of a crash test.
#[derive(Debug, Clone)]
pub(crate) struct CrashTestPlan {
    pub(crate) kills: usize,
    /// The value of `chinwag node --durability`.
    pub(crate) durability: String,
    /// The number of nodes: one or three. Every node replicates every key.
    pub(crate) nodes: usize,
    /// The number of 100-byte values that are written first, so that opening the store takes time.
    pub(crate) filler: usize,
    pub(crate) seed: u64,
}

/// The statistics of a crash test. A run that violates an invariant panics instead.
#[derive(Debug, Default)]
pub(crate) struct CrashTestStats {
    pub(crate) acknowledged: u64,
    /// The number of writes whose outcome was unknown because of a kill.
    pub(crate) unknown: u64,
    /// The number of writes with an unknown outcome that turned out to have been applied.
    pub(crate) applied: u64,
    /// The time from process start until the node serves, for each restart.
    pub(crate) startup_times: Vec<Duration>,
}

/// The expected state of one key. Its values are numbered in the order in which they were written.
#[derive(Debug, Default)]
struct KeyModel {
    next: u64,
    /// For each node, the last acknowledged write that the node reportedly stored.
    stored: BTreeMap<String, u64>,
    acknowledged: Option<u64>,
    /// The writes with an unknown outcome that may still appear in a read.
    unknown: Vec<u64>,
    /// The causal context for the next write.
    context: Option<Context>,
    partition: u16,
}

type KeyModels = BTreeMap<String, KeyModel>;

/// The value of every dot that was seen, by partition and dot.
type IssuedDots = BTreeMap<(u16, WireDot), String>;

#[derive(Debug, Default)]
struct ClusterModel {
    records: KeyModels,
    issued_dots: IssuedDots,
    stats: CrashTestStats,
}

impl ClusterModel {
    #[track_caller]
    fn record_dot(&mut self, partition: u16, dot: WireDot, value: String) {
        let before = self.issued_dots.insert((partition, dot), value.clone());
        assert!(
            before.as_ref().is_none_or(|previous| *previous == value),
            "{dot:?} is {value} and was {before:?}"
        );
    }
}

fn key(session: usize, index: usize) -> String {
    format!("key-{session}-{index}")
}

/// Returns the sequence number at the end of a value.
fn sequence_number(value: &[u8]) -> u64 {
    let text = std::str::from_utf8(value).expect("values are text");
    text.rsplit(' ').next().and_then(|it| it.parse().ok()).expect("a value ends in its number")
}

/// Starts a cluster, repeatedly kills a random node under load, and checks the data after each restart.
pub(crate) async fn run(plan: &CrashTestPlan) -> CrashTestStats {
    let names = &NAMES[..plan.nodes];
    let n = plan.nodes.to_string();
    let flags = ["--durability", &plan.durability, "--n", &n, "--anti-entropy", "500ms"];
    let mut cluster = TestCluster::start(names, &flags).await;
    let client = cluster.client(names).with_timeout(TIMEOUT);
    fill(&client.clone().with_timeout(WAIT_TIMEOUT).consistency(Consistency::All), plan.filler).await;
    let mut model = ClusterModel::default();
    for (session, index) in keys() {
        let partition = client.locate(key(session, index)).await.expect("a member places a key").partition;
        model.records.insert(key(session, index), KeyModel { partition, ..KeyModel::default() });
    }
    let mut rng = StdRng::seed_from_u64(plan.seed);
    for _ in 0..plan.kills {
        let victim = names[rng.random_range(0..names.len())];
        let stop = CancellationToken::new();
        let shared = Arc::new(Mutex::new(model));
        let mut load = JoinSet::new();
        for session in 0..SESSIONS {
            let client = cluster.client(names).with_timeout(TIMEOUT);
            load.spawn(run_writer(client, session, shared.clone(), stop.clone()));
        }
        wait_for_writes(&shared, rng.random_range(WRITES_BEFORE_KILL)).await;
        cluster.kill(victim);
        if names.len() > 1 {
            wait_for_writes(&shared, WRITES_WHILE_DOWN).await;
        }
        stop.cancel();
        load.join_all().await;
        model = std::mem::take(&mut *shared.lock().unwrap());
        let started = Instant::now();
        cluster.restart(&[victim]).await;
        model.stats.startup_times.push(started.elapsed());
        for name in names {
            check_node(&cluster, name, &mut model).await;
        }
        check_reads(&client, &mut model).await;
    }
    check_filler(&cluster, names, plan.filler).await;
    model.stats
}

/// Waits until `count` more writes have been acknowledged.
async fn wait_for_writes(model: &Mutex<ClusterModel>, count: u64) {
    let acknowledged = || model.lock().unwrap().stats.acknowledged;
    let goal = acknowledged() + count;
    wait_until(&format!("{goal} writes are acknowledged"), async || {
        satisfied(acknowledged() >= goal, acknowledged())
    })
    .await;
}

fn keys() -> impl Iterator<Item = (usize, usize)> {
    (0..SESSIONS).flat_map(|session| (0..KEYS_PER_SESSION).map(move |index| (session, index)))
}

async fn fill(client: &Client, keys: usize) {
    let mut writing = JoinSet::new();
    for session in 0..FILL_CONCURRENCY {
        let client = client.clone();
        writing.spawn(async move {
            for index in (session..keys).step_by(FILL_CONCURRENCY) {
                let value = format!("{index:0100}");
                client.put(format!("filler-{index}"), value).await.expect("an idle member takes a write");
            }
        });
    }
    writing.join_all().await;
}

/// Runs one writer until `stop` is cancelled. It puts its keys in turn, each with the key's latest known
/// context.
async fn run_writer(
    client: Client,
    session: usize,
    model: Arc<Mutex<ClusterModel>>,
    stop: CancellationToken,
) {
    for index in (0..KEYS_PER_SESSION).cycle() {
        if stop.is_cancelled() {
            return;
        }
        let key = key(session, index);
        let (value, context) = {
            let mut model = model.lock().unwrap();
            let record = model.records.get_mut(&key).expect("every key has a record");
            record.next += 1;
            (record.next, record.context.clone())
        };
        let text = format!("{key} {value}");
        let mut put = client.put(key.clone(), text.clone());
        if let Some(context) = context {
            put = put.context(context);
        }
        let result = put.await;
        let mut model = model.lock().unwrap();
        let record = model.records.get_mut(&key).expect("every key has a record");
        match result {
            Ok(written) => {
                record.acknowledged = Some(value);
                record.stored.extend(written.replicas.into_iter().map(|name| (name, value)));
                record.context = Some(written.context);
                let partition = record.partition;
                model.record_dot(partition, written.dot, text);
                model.stats.acknowledged += 1;
            }
            Err(error) if error.nothing_changed() => {}
            Err(error) if !matches!(error, RequestError::Protocol(_)) => {
                record.unknown.push(value);
                model.stats.unknown += 1;
            }
            Err(error) => panic!("{key}: {error}"),
        }
    }
}

/// Checks that a node locally stores every write that it reportedly stored, or one that supersedes it, and no
/// value that was never written.
async fn check_node(cluster: &TestCluster, name: &str, model: &mut ClusterModel) {
    let client = cluster.client(&[name]);
    for (session, index) in keys() {
        let key = key(session, index);
        let local = client.get(key.clone()).local(true).await.expect("a member shows what it holds");
        let values: Vec<u64> = local.siblings.iter().map(|sibling| sequence_number(&sibling.value)).collect();
        let record = &model.records[&key];
        let stored = record.stored.get(name).copied().unwrap_or_default();
        // Every write supersedes the last acknowledged write before it.
        let kept = stored == 0 || values.iter().any(|value| *value >= stored);
        assert!(kept, "{name} has lost number {stored} of {key}, it holds {values:?}: {record:?}");
        assert!(
            values.iter().all(|value| *value <= record.next),
            "{name} holds {values:?} of {key}: {record:?}"
        );
        let partition = record.partition;
        for sibling in local.siblings {
            let text = String::from_utf8_lossy(&sibling.value).into_owned();
            model.record_dot(partition, sibling.dot, text);
        }
    }
    client.close().await;
}

/// Reads every key at quorum, and checks that the last acknowledged value is present or was superseded by a
/// write with an unknown outcome. Keeps the context, so that the next write replaces all siblings.
async fn check_reads(client: &Client, model: &mut ClusterModel) {
    for (key, record) in &mut model.records {
        // The first request after a kill may fail on the dead connection.
        let read = wait_until("a quorum responds", async || {
            client.get(key.clone()).await.map_err(|error| error.to_string())
        })
        .await;
        let values: Vec<u64> = read.siblings.iter().map(|sibling| sequence_number(&sibling.value)).collect();
        let known = |value: &u64| Some(*value) == record.acknowledged || record.unknown.contains(value);
        assert!(values.iter().all(known), "{key} is {values:?}: {record:?}");
        if let Some(acknowledged) = record.acknowledged {
            let replaced = |value: &u64| *value > acknowledged && record.unknown.contains(value);
            let kept = values.iter().any(|value| *value == acknowledged || replaced(value));
            assert!(kept, "number {acknowledged} of {key} is lost, there is {values:?}: {record:?}");
        }
        model.stats.applied += record.unknown.iter().filter(|it| values.contains(it)).count() as u64;
        // A value that was read counts as acknowledged. A value that was not may still arrive from the node
        // that received it.
        record.acknowledged = values.iter().copied().max().or(record.acknowledged);
        record.unknown.retain(|it| !values.contains(it));
        record.unknown.extend(values.iter().filter(|value| Some(**value) != record.acknowledged));
        record.context = Some(read.context);
    }
}

async fn check_filler(cluster: &TestCluster, names: &[&str], keys: usize) {
    for name in names {
        let dump = cluster.dump(name).await;
        let found =
            dump.iter().filter(|entry| entry.hint_for.is_none() && entry.key.starts_with(b"filler-")).count();
        assert!(found == keys, "{name} has {found} of {keys} fillers");
    }
}

#[cfg(test)]
fn plan(kills: usize, durability: &str, nodes: usize) -> CrashTestPlan {
    CrashTestPlan { kills, durability: durability.to_owned(), nodes, filler: 100, seed: 1 }
}

#[cfg(feature = "long")]
#[tokio::test]
async fn acknowledged_writes_survive_kills_with_buffered_durability() {
    run(&plan(5, "buffered", 1)).await;
}

#[cfg(feature = "long")]
#[tokio::test]
async fn acknowledged_writes_survive_kills_with_fsync_durability() {
    run(&plan(5, "fsync", 1)).await;
}

#[cfg(feature = "long")]
#[tokio::test]
async fn acknowledged_writes_survive_kills_in_a_three_node_cluster() {
    run(&plan(5, "buffered", 3)).await;
}
