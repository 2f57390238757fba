//! Every machine of a cluster is replaced under load, again and again: a member is added under a new name, and the oldest leaves, or
//! is killed and removed, in turn. Shared with `benches/moves.rs`, which plays more rounds and looks at latencies.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::time::{Duration, SystemTime};

use chinwag_client::{Client, Consistency, RequestError};
use tokio::time::{MissedTickBehavior, interval};

use crate::cluster::Cluster;

pub(crate) const KEYS: usize = 200;
/// Each of the two sessions gets and puts a key this often.
const PACE: Duration = Duration::from_millis(4);

/// What the sessions saw.
#[derive(Debug, Default)]
pub(crate) struct Seen {
    /// Gets that found no value.
    pub(crate) missing: u64,
    /// Why requests were refused.
    pub(crate) refused: Vec<String>,
    /// Requests that had no answer: they were with a member when it ended.
    pub(crate) unanswered: u64,
    /// When each request was sent, and how long it took.
    pub(crate) latencies: Vec<(SystemTime, Duration)>,
    /// While a newcomer waited and nothing moved.
    pub(crate) quiet: Vec<Range<SystemTime>>,
    /// From each decision to move partitions until it has ended and former owners have deleted their copies.
    pub(crate) moving: Vec<Range<SystemTime>>,
}

pub(crate) async fn turn_over(rounds: usize) -> Seen {
    let mut cluster = Cluster::start(&["m0", "m1", "m2"], &[]).await;
    let first = cluster.client(&["m2"]);
    for key in 0..KEYS {
        first.put(format!("key{key}"), "value").consistency(Consistency::All).await.unwrap();
    }
    let (client, seen, is_over) = (RefCell::new(first), RefCell::new(Seen::default()), Cell::new(false));
    let operating = async {
        for round in 0..rounds {
            let [oldest, staying, new] = [0, 2, 3].map(|it| format!("m{}", round + it));
            client.replace(cluster.client(&[&staying]));
            cluster.add(&new, &["--seed", &cluster.address(&staying).to_string()]).await;
            let added = SystemTime::now();
            cluster.run(&new, &["status", "--wait"]).await.text();
            let joining = last_move(&cluster, &staying);
            if round % 2 == 0 {
                cluster.run(&oldest, &["leave"]).await.text();
                assert!(cluster.end(&oldest).await.0.success());
            } else {
                cluster.kill(&oldest);
                cluster.run(&new, &["remove", &oldest]).await.text();
            }
            let mut seen = seen.borrow_mut();
            seen.quiet.push(added..joining.start);
            seen.moving.extend([joining, last_move(&cluster, &staying)]);
        }
        is_over.set(true);
    };
    let [one, quorum] =
        [Consistency::One, Consistency::Quorum].map(|level| session(level, &client, &seen, &is_over));
    tokio::join!(operating, one, quorum);
    seen.into_inner()
}

/// The last move, by the members' logs.
fn last_move(cluster: &Cluster, member: &str) -> Range<SystemTime> {
    let last = |member: &str, words: &[&str]| {
        let log = cluster.log(member);
        let line = log.lines().rfind(|line| words.iter().any(|it| line.contains(it)))?;
        humantime::parse_rfc3339(line.split(' ').next()?).ok()
    };
    let ends = cluster
        .names()
        .into_iter()
        .filter_map(|it| last(&it, &["no partitions move", "deleted what other members own"]));
    last(member, &["new owners are being filled"]).unwrap()..ends.max().unwrap()
}

/// Goes through all keys again and again, and once more when it is over.
async fn session(level: Consistency, client: &RefCell<Client>, seen: &RefCell<Seen>, is_over: &Cell<bool>) {
    let (mut ticks, mut is_last) = (interval(PACE), false);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !is_last {
        is_last = is_over.get();
        for key in (0..KEYS).map(|it| format!("key{it}")) {
            ticks.tick().await;
            let client = client.borrow().clone();
            let Some(got) = timed(seen, client.get(key.clone()).consistency(level)).await else { continue };
            seen.borrow_mut().missing += u64::from(got.siblings.is_empty());
            timed(seen, client.put(key, "value").context(got.context).consistency(level)).await;
        }
    }
}

async fn timed<T>(
    seen: &RefCell<Seen>,
    request: impl IntoFuture<Output = Result<T, RequestError>>,
) -> Option<T> {
    let sent = SystemTime::now();
    let outcome = request.await;
    let mut seen = seen.borrow_mut();
    seen.latencies.push((sent, sent.elapsed().unwrap_or_default()));
    match &outcome {
        Ok(_) => {}
        Err(RequestError::Unknown(_)) => seen.unanswered += 1,
        Err(error) => seen.refused.push(error.to_string()),
    }
    outcome.ok()
}
