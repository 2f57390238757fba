//! Every machine of a cluster is replaced under load, again and again: a member is added under a new name, and the oldest leaves, or
//! is killed and removed, in turn. Shared with `benches/moves.rs`, which plays more rounds and looks at latencies.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::time::{Duration, SystemTime};

use chinwag_client::{Client, Consistency, RequestError};
use tokio::time::{MissedTickBehavior, interval};

use crate::cluster::TestCluster;

pub(crate) const KEYS: usize = 200;
/// Each of the two sessions gets and puts a key this often.
const REQUEST_INTERVAL: Duration = Duration::from_millis(4);

/// What the sessions saw.
#[derive(Debug, Default)]
pub(crate) struct TurnoverResults {
    /// Gets that found no value.
    pub(crate) missing: u64,
    /// Why requests were refused.
    pub(crate) rejected: Vec<String>,
    /// Requests that had no answer: they were with a member when it ended.
    pub(crate) unknown: u64,
    /// When each request was sent, and how long it took.
    pub(crate) latencies: Vec<(SystemTime, Duration)>,
    /// While a newcomer waited and nothing moved.
    pub(crate) quiet: Vec<Range<SystemTime>>,
    /// From each decision to move partitions until it has ended and former owners have deleted their copies.
    pub(crate) moving: Vec<Range<SystemTime>>,
}

pub(crate) async fn replace_all_nodes(rounds: usize) -> TurnoverResults {
    let mut cluster = TestCluster::start(&["m0", "m1", "m2"], &[]).await;
    let first = cluster.client(&["m2"]);
    for key in 0..KEYS {
        first.put(format!("key{key}"), "value").consistency(Consistency::All).await.unwrap();
    }
    let (client, results, is_over) =
        (RefCell::new(first), RefCell::new(TurnoverResults::default()), Cell::new(false));
    let operating = async {
        for round in 0..rounds {
            let [oldest, staying, new] = [0, 2, 3].map(|offset| format!("m{}", round + offset));
            client.replace(cluster.client(&[&staying]));
            cluster.add(&new, &["--seed", &cluster.address(&staying).to_string()]).await;
            let added = SystemTime::now();
            cluster.run(&new, &["status", "--wait"]).await.text();
            let joining = last_move(&cluster, &staying);
            if round % 2 == 0 {
                cluster.run(&oldest, &["leave"]).await.text();
                assert!(cluster.wait_for_exit(&oldest).await.0.success());
            } else {
                cluster.kill(&oldest);
                cluster.run(&new, &["remove", &oldest]).await.text();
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

/// The last move, by the members' logs.
fn last_move(cluster: &TestCluster, node: &str) -> Range<SystemTime> {
    let last = |node: &str, words: &[&str]| {
        let log = cluster.log(node);
        let line = log.lines().rfind(|line| words.iter().any(|it| line.contains(it)))?;
        humantime::parse_rfc3339(line.split(' ').next()?).ok()
    };
    let ends = cluster
        .names()
        .into_iter()
        .filter_map(|name| last(&name, &["no partitions move", "deleted what other members own"]));
    last(node, &["new owners are being filled"]).unwrap()..ends.max().unwrap()
}

/// Goes through all keys again and again, and once more when it is over.
async fn run_session(
    level: Consistency,
    client: &RefCell<Client>,
    results: &RefCell<TurnoverResults>,
    is_over: &Cell<bool>,
) {
    let (mut ticks, mut is_last) = (interval(REQUEST_INTERVAL), false);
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
        Err(RequestError::Unknown(_)) => results.unknown += 1,
        Err(error) => results.rejected.push(error.to_string()),
    }
    outcome.ok()
}
