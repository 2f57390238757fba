//! Replaces every node of a cluster under load. In each round a node joins under a new name, and the oldest
//! node is either decommissioned or killed and removed, in alternation. The `moves` benchmark shares this
//! code, runs more rounds and measures latencies.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::time::{Duration, SystemTime};

use chinwag_client::{Client, Consistency, ErrorCode, RequestError};
use tokio::time::{MissedTickBehavior, interval};

use crate::cluster::TestCluster;

pub(crate) const KEYS: usize = 200;
/// The interval at which each of the two sessions gets and puts a key.
const REQUEST_INTERVAL: Duration = Duration::from_millis(4);

/// The observations of the sessions.
#[derive(Debug, Default)]
pub(crate) struct TurnoverResults {
    /// The number of gets that found no value.
    pub(crate) missing: u64,
    /// The errors of rejected requests.
    pub(crate) rejected: Vec<String>,
    /// The number of requests with an unknown outcome, because they were in flight on a node when it stopped.
    pub(crate) unknown: u64,
    /// The send time and the latency of each request.
    pub(crate) latencies: Vec<(SystemTime, Duration)>,
    /// The periods in which a new node was waiting to join and no partition moved.
    pub(crate) quiet: Vec<Range<SystemTime>>,
    /// The periods from each decision to move partitions until the move had ended and the former owners had
    /// deleted their copies.
    pub(crate) moving: Vec<Range<SystemTime>>,
}

pub(crate) async fn replace_all_nodes(rounds: usize) -> TurnoverResults {
    let mut cluster = TestCluster::start(&["m0", "m1", "m2"], &[]).await;
    let first = cluster.client(&["m2"]);
    for key in 0..KEYS {
        first.put(format!("key{key}"), "value").consistency(Consistency::All).await.unwrap();
    }
    let client = RefCell::new(first);
    let results = RefCell::new(TurnoverResults::default());
    let is_over = Cell::new(false);
    let operating = async {
        for round in 0..rounds {
            let [oldest, staying, new] = [0, 2, 3].map(|offset| format!("m{}", round + offset));
            client.replace(cluster.client(&[&staying]));
            cluster.add(&new, &["--seed-node", &cluster.address(&staying).to_string()]).await;
            let added = SystemTime::now();
            cluster.run(&new, &["cluster", "status", "--wait"]).await.text();
            let joining = last_move(&cluster, &staying);
            if round % 2 == 0 {
                cluster.run(&oldest, &["cluster", "decommission"]).await.text();
                assert!(cluster.wait_for_exit(&oldest).await.0.success());
            } else {
                cluster.kill(&oldest);
                cluster.run(&new, &["cluster", "remove", &oldest]).await.text();
            }
            let mut results = results.borrow_mut();
            results.quiet.push(added..joining.start);
            results.moving.extend([joining, last_move(&cluster, &staying)]);
        }
        is_over.set(true);
    };
    let [one, quorum] =
        [Consistency::One, Consistency::Quorum].map(|level| run_session(level, &client, &results, &is_over));
    tokio::join!(operating, one, quorum);
    results.into_inner()
}

/// Returns the period of the last rebalance, according to the nodes' logs.
fn last_move(cluster: &TestCluster, node: &str) -> Range<SystemTime> {
    let last = |node: &str, words: &[&str]| {
        let log = cluster.log(node);
        let line = log.lines().rfind(|line| words.iter().any(|it| line.contains(it)))?;
        humantime::parse_rfc3339(line.split(' ').next()?).ok()
    };
    let ends = cluster
        .names()
        .into_iter()
        .filter_map(|name| last(&name, &["no rebalance is in progress", "deleted the local copies"]));
    last(node, &["streaming partitions"]).unwrap()..ends.max().unwrap()
}

/// Reads and writes all keys in a loop, with one last pass after `is_over` is set.
async fn run_session(
    level: Consistency,
    client: &RefCell<Client>,
    results: &RefCell<TurnoverResults>,
    is_over: &Cell<bool>,
) {
    let mut ticks = interval(REQUEST_INTERVAL);
    let mut is_last = false;
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !is_last {
        is_last = is_over.get();
        for key in (0..KEYS).map(|index| format!("key{index}")) {
            ticks.tick().await;
            let client = client.borrow().clone();
            let Some(got) = timed(results, client.get(key.clone()).consistency(level)).await else {
                continue;
            };
            results.borrow_mut().missing += u64::from(got.siblings.is_empty());
            timed(results, client.put(key, "value").context(got.context).consistency(level)).await;
        }
    }
}

async fn timed<T>(
    results: &RefCell<TurnoverResults>,
    request: impl IntoFuture<Output = Result<T, RequestError>>,
) -> Option<T> {
    let sent = SystemTime::now();
    let outcome = request.await;
    let mut results = results.borrow_mut();
    results.latencies.push((sent, sent.elapsed().unwrap_or_default()));
    match &outcome {
        Ok(_) => {}
        Err(error) if error.code() == ErrorCode::Unknown => results.unknown += 1,
        Err(error) => results.rejected.push(error.to_string()),
    }
    outcome.ok()
}
