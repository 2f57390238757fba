//! Tests of the gate: one hot key, one busy client or many waiting requests cannot take a node from the others.

use std::assert_matches;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use chinwag_client::admin::BucketKind;
use chinwag_client::typed::{TypedError, TypedOp, TypedReply, TypedValue};
use chinwag_client::{Client, Consistency, ErrorCode, KeySelector};
use chinwag_fuzz_net::Slowdown;
use chinwag_node::{Bucket, Buckets, Config, ReadRepair};
use futures_util::future::{join_all, try_join_all};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep, timeout};

use super::{set_round_trip, start};
use crate::support::{RestartableCluster, metric};

/// With this slowdown, a request takes 1 ms.
const MILLISECOND_SLOWDOWN: u32 = 250;

fn configure(config: &mut Config) {
    config.limits.memory = 64 << 20;
    config.repair.anti_entropy = None;
    config.buckets = Buckets::new([Bucket { kind: BucketKind::Typed, ..Bucket::new("typed") }]).unwrap();
}

async fn typed_cluster() -> RestartableCluster {
    start(configure).await
}

/// Returns a client of `a` that has no limit on its requests in flight, like a gateway.
fn gateway_client(cluster: &RestartableCluster) -> Client {
    Client::in_process(cluster.nodes.node("a").unwrap().in_process()).bucket("typed")
}

fn client_on(cluster: &mut RestartableCluster, host: &str, seed: u64) -> Client {
    let nodes = &mut cluster.nodes;
    let (endpoint, config) =
        nodes.testbed().client_host(host, nodes.secret(), &mut StdRng::seed_from_u64(seed)).unwrap();
    Client::with_quic(endpoint, config, &[nodes.address("a")]).unwrap()
}

/// The numbers of results of a load.
#[derive(Debug, Default)]
struct Outcomes {
    succeeded: Cell<u64>,
    rejected: Cell<u64>,
}

/// Lets `clients` increment the counters that `key_of` names for 5 s. Each client continues 1 ms after a success, and 100 ms
/// after a rejection. No outcome may be unknown.
async fn increment_for_a_while(
    client: &Client,
    clients: usize,
    key_of: impl Fn(usize) -> String,
) -> Outcomes {
    let outcomes = Outcomes::default();
    let end = Instant::now() + Duration::from_secs(5);
    let repeat = async |number| {
        while Instant::now() < end {
            let (counter, pause_ms) = match client.increment(key_of(number), 1).await {
                Ok(_) => (&outcomes.succeeded, 1),
                Err(error) if error.code() == ErrorCode::Overloaded => (&outcomes.rejected, 100),
                Err(error) => panic!("{error}"),
            };
            counter.update(|count| count + u64::from(Instant::now() < end));
            sleep(Duration::from_millis(pause_ms)).await;
        }
    };
    join_all((0..clients).map(repeat)).await;
    outcomes
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn clients_that_resend_rejected_requests_do_not_lower_the_successes() {
    let mut cluster = typed_cluster().await;
    cluster.nodes.set_slowdown("a", Slowdown::new(5 * MILLISECOND_SLOWDOWN).unwrap());
    let client = gateway_client(&cluster).with_timeout(Duration::from_secs(2));
    let moderate = increment_for_a_while(&client, 20, |number| number.to_string()).await;
    assert_eq!(moderate.rejected.get(), 0);
    let heavy = increment_for_a_while(&client, 1000, |number| number.to_string()).await;
    assert!(heavy.succeeded.get() * 10 >= moderate.succeeded.get() * 9, "{heavy:?} and {moderate:?}");
    assert!(heavy.rejected.get() > heavy.succeeded.get(), "{heavy:?}");
}

#[tokio::test(start_paused = true)]
async fn requests_of_one_group_are_all_admitted_or_all_rejected() {
    let mut cluster = typed_cluster().await;
    cluster.nodes.set_slowdown("a", Slowdown::new(5 * MILLISECOND_SLOWDOWN).unwrap());
    let client = gateway_client(&cluster).with_timeout(Duration::from_secs(2));
    client.bucket_kind().await.unwrap();
    // Like a command with many keys, each group sends a second part once the first has its responses.
    let successes = async |number| {
        let group = client.new_group();
        let mut count = 0;
        for part in 0..2 {
            let increments = (0..5).map(|key| group.increment(format!("{number}/{part}/{key}"), 1));
            count += join_all(increments).await.into_iter().flatten().count();
        }
        count
    };
    // All groups together need five seconds.
    let other = async {
        sleep(Duration::from_millis(100)).await;
        client.get("other").timeout(Duration::from_secs(1)).await
    };
    let (counts, other) = tokio::join!(biased; join_all((0..100).map(successes)), other);
    assert_eq!(BTreeSet::from_iter(counts), [0, 10].into());
    other.unwrap();
}

#[tokio::test(start_paused = true)]
async fn overloaded_key_delays_neither_other_keys_nor_administrators() {
    let mut cluster = typed_cluster().await;
    cluster.nodes.set_slowdown("a", Slowdown::new(5 * MILLISECOND_SLOWDOWN).unwrap());
    let client = gateway_client(&cluster).with_timeout(Duration::from_secs(1));
    let report = async {
        sleep(Duration::from_secs(4)).await;
        timeout(Duration::from_millis(100), client.admin().hot_keys(None)).await.unwrap().unwrap()
    };
    let (hot, other, report) = tokio::join!(
        biased;
        increment_for_a_while(&client, 200, |_| "hot".to_owned()),
        increment_for_a_while(&client, 1, |_| "other".to_owned()),
        report
    );
    assert!(hot.rejected.get() > 0 && other.rejected.get() == 0, "{hot:?} and {other:?}");
    assert!(other.succeeded.get() * 4 >= hot.succeeded.get(), "{hot:?} and {other:?}");
    assert_eq!(Vec::from_iter(report.keys.iter().map(|key| &key.key[..])), [&b"hot"[..], b"other"]);
    assert_eq!(report.missing_nodes, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn rejection_for_a_short_timeout_does_not_affect_other_requests() {
    let mut cluster = typed_cluster().await;
    cluster.nodes.set_slowdown("a", Slowdown::new(MILLISECOND_SLOWDOWN).unwrap());
    let client = gateway_client(&cluster);
    let get = async |key, millis| client.get(key).timeout(Duration::from_millis(millis)).await;
    for _ in 0..100 {
        // The last request waits for more than an eighth of its timeout.
        let (_, _, hasty, patient) =
            tokio::join!(biased; get("1", 100), get("2", 100), get("3", 1), get("4", 14));
        assert_eq!(hasty.unwrap_err().code(), ErrorCode::Overloaded);
        patient.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn requests_that_wait_for_a_peer_are_no_backlog() {
    let cluster = typed_cluster().await;
    set_round_trip(&cluster, "a", "c", 3000);
    let client = gateway_client(&cluster);
    let waiting = try_join_all((0..500).map(|_| client.get("k").consistency(Consistency::All).into_future()));
    let others = async {
        for _ in 0..25 {
            sleep(Duration::from_millis(100)).await;
            client.get("k").timeout(Duration::from_millis(10)).await.unwrap();
        }
    };
    tokio::select! { biased; () = others => {}, result = waiting => panic!("{:?}", result.err()) }
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn waiting_watches_count_against_the_memory_of_their_own_connection() {
    let mut cluster = typed_cluster().await;
    let [greedy, other] =
        [("greedy", 1), ("other", 2)].map(|(host, seed)| client_on(&mut cluster, host, seed));
    let watch_key = |client: &Client| client.watch(KeySelector::One("k".into()));
    let cursor = watch_key(&other).poll(Duration::ZERO).await.unwrap().cursor;
    let wait = async |client, seconds| {
        watch_key(client).after(cursor.clone()).poll(Duration::from_secs(seconds)).await
    };
    let memory = cluster.nodes.node("a").unwrap().request_memory().watches();
    let waiting = join_all((0..1000).map(async |number| {
        sleep(Duration::from_millis(number)).await;
        wait(&greedy, 60).await
    }));
    let checks = async {
        sleep(Duration::from_millis(1500)).await;
        assert!(
            (memory.capacity() * 2 / 5..=memory.capacity() / 2).contains(&memory.in_use()),
            "{}",
            memory.in_use()
        );
        wait(&greedy, 0).await.unwrap();
        greedy.put("large", vec![0; 1 << 20]).await.unwrap();
        let (changes, written) = tokio::join!(biased; wait(&other, 60), greedy.put("k", "1"));
        assert!(written.is_ok() && changes.unwrap().entries.len() == 1);
    };
    let (results, ()) = tokio::join!(biased; waiting, checks);
    // The client has repeated the polls that did not fit.
    assert!(results.into_iter().all(|changes| changes.unwrap().entries.len() == 1));
    assert!(metric(&other, "chinwag_transport_requests_rejected_total").await > 0);
}

#[tokio::test(start_paused = true)]
async fn concurrent_writes_of_a_large_set_share_their_work_and_keep_their_replies() {
    let cluster = typed_cluster().await;
    set_round_trip(&cluster, "a", "bc", 2);
    let client = gateway_client(&cluster);
    client.add_members("set", (0..500).map(|member| member.to_string())).await.unwrap();
    let add = async |number: usize| {
        let member = || vec![format!("new {}", number / 2).into()];
        let operations = [TypedOp::AddMembers(member()), TypedOp::RemoveFields(member())];
        client.apply("set", operations).await.unwrap()
    };
    let writer = async |writer: usize| {
        let mut results = Vec::new();
        for round in 0..10 {
            results.push(add(16 * round + writer).await);
        }
        results
    };
    let results = Vec::from_iter(join_all((0..16).map(writer)).await.into_iter().flatten());
    let mut added = 0;
    for result in &results {
        let [Ok(TypedReply::Integer(count)), Err(TypedError::WrongType { .. })] = result.replies[..] else {
            panic!("{result:?}")
        };
        added += count;
    }
    assert_eq!(added, 80);
    let writes = BTreeSet::from_iter(results.iter().map(|result| result.dot));
    // In each round, the first write starts at once, and the other 15 become one.
    assert!(writes.len() <= 2 * 10, "{}", writes.len());
    let stored = cluster.client("c").bucket("typed").get("set").await.unwrap().into_value();
    assert_matches!(stored, Some(TypedValue::Set(members)) if members.len() == 580);

    // Once the key is no longer busy, each write takes only its two round trips.
    sleep(Duration::from_secs(1)).await;
    let began = Instant::now();
    writer(0).await;
    assert!(began.elapsed() < Duration::from_millis(50), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn writers_of_a_hot_set_stay_in_one_group_if_a_write_outlasts_the_pause() {
    let cluster = typed_cluster().await;
    let client = gateway_client(&cluster);
    client.add_members("set", (0..1000).map(|member| member.to_string())).await.unwrap();
    // A write takes 20 ms, and the pause is about 15 ms.
    set_round_trip(&cluster, "a", "bc", 10);
    let writer = async |number: u64| {
        sleep(Duration::from_millis(number)).await;
        let mut dots = Vec::new();
        for _ in 0..20 {
            dots.push(client.apply("set", [TypedOp::AddMembers(vec!["0".into()])]).await.unwrap().dot);
        }
        dots
    };
    let dots = join_all((0..24).map(writer)).await;
    // The first writes start alone, because the key's size is not known yet. Two groups would need 20 writes for ten rounds.
    let writes = BTreeSet::from_iter(dots.iter().flat_map(|dots| &dots[10..]));
    assert!(writes.len() <= 12, "{}", writes.len());
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn gets_of_a_hot_set_share_reads_and_see_all_acknowledged_writes() {
    for (writers_node, writers, read_repair) in [
        ("a", 16, ReadRepair::Background),
        ("b", 1, ReadRepair::Background),
        ("b", 1, ReadRepair::Blocking),
        ("b", 1, ReadRepair::Off),
    ] {
        let cluster = start(move |config| {
            configure(config);
            config.repair.read_repair = read_repair;
        })
        .await;
        set_round_trip(&cluster, "a", "bc", 4);
        set_round_trip(&cluster, "b", "c", 2);
        let readers_client = gateway_client(&cluster);
        let writers_client =
            Client::in_process(cluster.nodes.node(writers_node).unwrap().in_process()).bucket("typed");
        writers_client.add_members("set", (0..500).map(|member| member.to_string())).await.unwrap();
        let acknowledged = Cell::new(500);
        let writer = async |writer: u64| {
            // Writers in lockstep would leave the key without a write between their rounds.
            sleep(Duration::from_millis(writer)).await;
            for round in 0..u32::MAX {
                writers_client.add_members("set", [format!("{writer}/{round}")]).await.unwrap();
                acknowledged.update(|count| count + 1);
            }
        };
        let reader = async |reader: u64| {
            sleep(Duration::from_millis(20 + reader)).await;
            let mut ends = Vec::new();
            for _ in 0..10 {
                let expected = acknowledged.get();
                let stored = readers_client.get("set").await.unwrap().into_value();
                assert_matches!(stored, Some(TypedValue::Set(members)) if members.len() >= expected);
                ends.push(Instant::now());
            }
            ends
        };
        let hasty = async {
            sleep(Duration::from_millis(50)).await;
            readers_client.get("set").timeout(Duration::from_millis(8)).await.unwrap();
        };
        let ends = tokio::select! {
            biased;
            (ends, ()) = async { tokio::join!(biased; join_all((0..8).map(reader)), hasty) } => ends,
            _ = join_all((0..writers).map(writer)) => unreachable!("the writers never end"),
        };
        // The readers have begun at different times, and now share each read.
        let first_to_finish = ends.iter().map(|ends| ends[9]).min().unwrap();
        assert!(
            ends.iter().all(|ends| ends.contains(&first_to_finish)),
            "{writers_node}, {read_repair:?}: {ends:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn writes_of_a_large_key_wait_for_each_other_but_not_for_a_slow_replica() {
    let cluster = typed_cluster().await;
    let client = gateway_client(&cluster).consistency(Consistency::All);
    client.add_members("set", (0..1000).map(|member| member.to_string())).await.unwrap();
    // A write that also reads is not combined.
    let operations = || [TypedOp::AddMembers(vec!["0".into()]), TypedOp::Read];
    for (round_trip_ms, millis_per_write) in [(2, 4..6), (200, 12..21)] {
        set_round_trip(&cluster, "a", "bc", round_trip_ms);
        let write = async |number: u64| {
            // The other writes arrive while the first one is being replicated.
            sleep(Duration::from_millis(round_trip_ms * 3 / 2 * number.min(1))).await;
            client.apply("set", operations()).await.unwrap();
            Instant::now()
        };
        let ends = join_all((0..=11).map(write)).await;
        let interval = (ends[11] - ends[1]).as_millis() / 10;
        assert!(millis_per_write.contains(&interval), "{interval} ms with {round_trip_ms} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn small_write_does_not_pass_the_waiting_writes_of_its_key() {
    let cluster = typed_cluster().await;
    set_round_trip(&cluster, "a", "bc", 2);
    let client = gateway_client(&cluster).consistency(Consistency::One);
    let puts = [100_000, 100_001, 1].map(|length| client.put("key", vec![0; length]).into_future());
    try_join_all(puts).await.unwrap();
    assert_eq!(client.get("key").await.unwrap().value_bytes(), 1);
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn forwarded_writes_that_overloaded_primaries_reject_have_a_known_outcome() {
    let mut cluster = RestartableCluster::start(&["a", "b", "c", "d"], configure).await;
    for name in ["b", "c", "d"] {
        cluster.nodes.set_slowdown(name, Slowdown::new(5 * MILLISECOND_SLOWDOWN).unwrap());
    }
    set_round_trip(&cluster, "a", "bcd", 60);
    let client = gateway_client(&cluster).consistency(Consistency::One).with_timeout(Duration::from_secs(1));
    let mut keys = Vec::new();
    for key in (0..400).map(|number| number.to_string()) {
        let owners = client.locate(key.clone()).await.unwrap().owners;
        keys.extend(owners.iter().all(|owner| owner != "a").then_some(key));
    }
    let outcomes = increment_for_a_while(&client, 400, |number| keys[number % keys.len()].clone()).await;
    assert!(outcomes.succeeded.get() > 500 && outcomes.rejected.get() > 500, "{outcomes:?}");
}

#[tokio::test(start_paused = true)]
async fn write_of_a_busy_set_keeps_its_own_level_and_timeout() {
    let cluster = typed_cluster().await;
    let client = gateway_client(&cluster);
    set_round_trip(&cluster, "a", "c", 1000);
    let add = async |member: &'static str, level, millis| {
        let began = Instant::now();
        let client = client.clone().consistency(level).with_timeout(Duration::from_millis(millis));
        (client.add_members("set", [member]).await.map_err(|error| error.code()), began.elapsed().as_millis())
    };
    let (first, quorum, hasty, patient) = tokio::join!(
        biased;
        add("first", Consistency::All, 10_000),
        add("quorum", Consistency::Quorum, 10_000),
        add("hasty", Consistency::All, 400),
        add("patient", Consistency::All, 10_000)
    );
    assert_matches!((first, quorum, patient), ((Ok(1), 2000..), (Ok(1), ..10), (Ok(1), 2000..)));
    assert_matches!(hasty, (Err(ErrorCode::Unavailable), ..400));
}
