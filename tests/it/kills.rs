//! Members killed at random moments under load and started again: every acknowledged write is still there, nothing else
//! is, no version's name was given twice, and the store opens every time. A few kills here; `benches/kills.rs` runs as
//! many as it is told.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use chinwag_client::wire::WireDot;
use chinwag_client::{Client, Context, RequestError};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::cluster::TestCluster;

/// Clients that write side by side, and keys of each.
const SESSIONS: usize = 16;
const KEYS_PER_SESSION: usize = 8;
/// Puts under way while the filler is written.
const FILL_CONCURRENCY: usize = 64;
/// When a kill comes, from the first write after the last start.
const KILL_AFTER: std::ops::Range<Duration> = Duration::from_millis(5)..Duration::from_millis(500);
/// How long members go on without the killed one, where there are others.
const DOWNTIME: Duration = Duration::from_millis(200);
/// A client waits this long for an answer; a killed member gives none.
const TIMEOUT: Duration = Duration::from_secs(2);
const NAMES: [&str; 3] = ["a", "b", "c"];

/// What to run.
#[derive(Debug, Clone)]
pub(crate) struct CrashTestPlan {
    pub(crate) kills: usize,
    /// As `chinwag node --durability` takes it.
    pub(crate) durability: String,
    /// One, which owns all keys alone, or three, which all own all.
    pub(crate) nodes: usize,
    /// Keys of 100 bytes that are there from the start, so that opening takes its time.
    pub(crate) filler: usize,
    pub(crate) seed: u64,
}

/// What came of it; a run that breaks a promise panics instead.
#[derive(Debug, Default)]
pub(crate) struct CrashTestStats {
    pub(crate) acknowledged: u64,
    /// Writes that a kill left without an answer.
    pub(crate) unknown: u64,
    /// Of those, how many turned out to have been applied.
    pub(crate) applied: u64,
    /// From the start of the process until it serves, after each kill.
    pub(crate) startup_times: Vec<Duration>,
}

/// What is known of one key: values are its numbers in the order they were written.
#[derive(Debug, Default)]
struct KeyModel {
    next: u64,
    /// The last acknowledged write that each member said to have stored.
    stored: BTreeMap<String, u64>,
    acknowledged: Option<u64>,
    /// Writes without an answer since the key was last read.
    unknown: Vec<u64>,
    /// Covers all that the next write is to replace.
    context: Option<Context>,
    partition: u16,
}

type KeyModels = BTreeMap<String, KeyModel>;

/// Every version's name ever seen, and the value it was given to.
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

/// The number in a value.
fn sequence_number(value: &[u8]) -> u64 {
    let text = std::str::from_utf8(value).expect("values are text");
    text.rsplit(' ').next().and_then(|it| it.parse().ok()).expect("a value ends in its number")
}

/// Starts members, kills one of them again and again under load, and checks what is left each time.
pub(crate) async fn run(plan: &CrashTestPlan) -> CrashTestStats {
    let names = &NAMES[..plan.nodes];
    let n = plan.nodes.to_string();
    let flags = ["--durability", &plan.durability, "--n", &n, "--anti-entropy", "500ms"];
    let mut cluster = TestCluster::start(names, &flags).await;
    let client = cluster.client(names).with_timeout(TIMEOUT);
    fill(&client, plan.filler).await;
    let mut model = ClusterModel::default();
    for (session, index) in keys() {
        let partition = client.locate(key(session, index)).await.expect("a member places a key").partition;
        model.records.insert(key(session, index), KeyModel { partition, ..KeyModel::default() });
    }
    let mut rng = StdRng::seed_from_u64(plan.seed);
    for _ in 0..plan.kills {
        let victim = names[rng.random_range(0..names.len())];
        let (stop, shared) = (CancellationToken::new(), Arc::new(Mutex::new(model)));
        let mut load = JoinSet::new();
        for session in 0..SESSIONS {
            let client = cluster.client(names).with_timeout(TIMEOUT);
            load.spawn(run_writer(client, session, shared.clone(), stop.clone()));
        }
        sleep(rng.random_range(KILL_AFTER)).await;
        cluster.kill(victim);
        if names.len() > 1 {
            sleep(DOWNTIME).await;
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

/// One session: puts its keys in turn, each with the context of what it knows of the key, until it is told to stop or
/// the member it talks to is gone.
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
            Err(RequestError::Unknown(_) | RequestError::Internal(_)) => {
                record.unknown.push(value);
                model.stats.unknown += 1;
            }
            Err(error) => panic!("{key}: {error}"),
        }
    }
}

/// What one member itself holds has every write that it was said to have stored, or one that replaced it, and nothing
/// that nobody wrote.
async fn check_node(cluster: &TestCluster, name: &str, model: &mut ClusterModel) {
    let client = cluster.client(&[name]);
    for (session, index) in keys() {
        let key = key(session, index);
        let local = client.get(key.clone()).local(true).await.expect("a member shows what it holds");
        let values: Vec<u64> = local.siblings.iter().map(|sibling| sequence_number(&sibling.value)).collect();
        let record = &model.records[&key];
        let stored = record.stored.get(name).copied().unwrap_or_default();
        // Every write replaces the last acknowledged one before it.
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

/// Reads every key as clients do: the last acknowledged value is there or was replaced by one of unknown outcome. Takes
/// the context over, so that the next write replaces all that is there.
async fn check_reads(client: &Client, model: &mut ClusterModel) {
    for (key, record) in &mut model.records {
        let read = loop {
            // The first request after a kill may meet the connection that the kill has ended.
            if let Ok(read) = client.get(key.clone()).await {
                break read;
            }
        };
        let values: Vec<u64> = read.siblings.iter().map(|sibling| sequence_number(&sibling.value)).collect();
        let known = |value: &u64| Some(*value) == record.acknowledged || record.unknown.contains(value);
        assert!(values.iter().all(known), "{key} is {values:?}: {record:?}");
        if let Some(acknowledged) = record.acknowledged {
            let replaced = |value: &u64| *value > acknowledged && record.unknown.contains(value);
            let kept = values.iter().any(|value| *value == acknowledged || replaced(value));
            assert!(kept, "number {acknowledged} of {key} is lost, there is {values:?}: {record:?}");
        }
        model.stats.applied += record.unknown.iter().filter(|it| values.contains(it)).count() as u64;
        // What was read is as good as acknowledged; what was not may still come from where it was sent to.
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
        assert!(names.len() > 1 || found == keys, "{name} has {found} of {keys} fillers");
    }
}

#[cfg(test)]
fn plan(kills: usize, durability: &str, nodes: usize) -> CrashTestPlan {
    CrashTestPlan { kills, durability: durability.to_owned(), nodes, filler: 100, seed: 1 }
}

#[tokio::test]
async fn acknowledged_writes_survive_kills_with_buffered_durability() {
    let stats = run(&plan(5, "buffered", 1)).await;
    assert!(stats.acknowledged > 100, "{stats:?}");
}

#[tokio::test]
async fn acknowledged_writes_survive_kills_with_fsync_durability() {
    let stats = run(&plan(5, "fsync", 1)).await;
    assert!(stats.acknowledged > 10, "{stats:?}");
}

#[tokio::test]
async fn acknowledged_writes_survive_kills_in_a_three_node_cluster() {
    let stats = run(&plan(5, "buffered", 3)).await;
    assert!(stats.acknowledged > 100, "{stats:?}");
}
