//! Tests of gets with a maximum staleness: the safety rules of safe times, and when one replica answers alone.

use std::time::Duration;

use chinwag_client::Consistency::{All, One, Quorum};
use chinwag_client::admin::{BucketKind, BucketSettings};
use chinwag_client::{Client, ErrorCode, GetResult, Guarantees, MaxStaleness};
use chinwag_fuzz_net::NodeSelector;
use chinwag_safety::SafetyRule;
use chinwag_sim::testing::simulate;
use tokio::time::sleep;

use super::assert_rules_needed;
use super::test_cluster::{ALL, ScriptedCluster};
use crate::support::ManualClock;

const BOUND: Duration = Duration::from_millis(200);
const LONG_BOUND: Duration = Duration::from_secs(5);

impl ScriptedCluster {
    fn bounded(&self, node: char, bound: Duration) -> Client {
        self.client(node).max_staleness(bound)
    }

    /// Makes `node` refresh its safe times, and gives it the time for many rounds.
    async fn warm_up(&self, node: char, bound: Duration) {
        self.bounded(node, bound).get("key").timeout(Duration::from_secs(1)).await.ok();
        sleep(Duration::from_secs(3)).await;
    }

    /// Returns true if a get through `node` succeeds without a value, after that node has refreshed its safe times.
    async fn misses_after_warm_up(&self, node: char) -> bool {
        self.warm_up(node, BOUND).await;
        self.misses_within(node, BOUND).await
    }

    async fn misses_within(&self, node: char, bound: Duration) -> bool {
        self.bounded(node, bound).get("key").await.is_ok_and(|result| !result.exists())
    }

    /// Writes a version that `a` and `b` store, while `c` is down.
    async fn put_without_c(&mut self) {
        self.crash("c").await;
        assert!(self.put('a', Quorum).await);
        self.start("c").await;
    }

    /// Leaves an acknowledged write only on `a`, which is down, and `b` with an empty disk.
    async fn lose_write_on_b(&mut self) {
        self.put_without_c().await;
        self.crash("a").await;
        self.wipe("b").await;
    }

    /// Returns the requests for replica clocks that all nodes have sent.
    async fn clock_requests(&self) -> u64 {
        let mut total = 0;
        for node in ALL.chars() {
            let metrics = self.client(node).metrics().await.unwrap();
            let metric = metrics.iter().find(|metric| metric.name == "chinwag_safe_time_requests_total");
            total += metric.unwrap().samples[0].value;
        }
        total
    }
}

/// Reads the key, and returns the result together with the replicas that answered.
async fn get(client: &Client) -> (GetResult, String) {
    let result = client.get("key").include_metadata(true).await.unwrap();
    let replicas = result.metadata.as_ref().unwrap().replicas.concat();
    (result, replicas)
}

#[cfg(feature = "long")]
#[test]
fn delayed_response_proves_only_the_time_of_its_request() {
    assert_rules_needed(&[SafetyRule::SafeTimeFromRequest], async |cluster| {
        let [peers, c] =
            [&["a", "b"][..], &["c"]].map(|names| NodeSelector::nodes(names.iter().map(ToString::to_string)));
        cluster.nodes.network().set_links(&peers, &c, toml::from_str("latency = '300ms'").unwrap());
        cluster.warm_up('c', BOUND).await;
        assert!(cluster.put('a', Quorum).await);
        sleep(BOUND + Duration::from_millis(10)).await;
        cluster.misses_within('c', BOUND).await
    });
}

#[cfg(feature = "long")]
#[test]
fn replica_that_lacks_a_version_of_its_peer_has_no_safe_time() {
    assert_rules_needed(
        &[SafetyRule::SafeTimeNeedsCoverage, SafetyRule::SafeTimeCountsGaps],
        async |cluster| {
            cluster.put_without_c().await;
            cluster.client('a').put("later", "value").consistency(All).await.unwrap();
            cluster.freeze_disks("c");
            cluster.misses_after_warm_up('c').await
        },
    );
}

#[cfg(feature = "long")]
#[test]
fn peer_that_lost_its_disk_proves_nothing() {
    assert_rules_needed(&[SafetyRule::SafeTimeFromCompleteReplicas], async |cluster| {
        cluster.lose_write_on_b().await;
        cluster.misses_after_warm_up('c').await
    });
}

#[cfg(feature = "long")]
#[test]
fn replica_that_lost_its_disk_proves_nothing() {
    assert_rules_needed(&[SafetyRule::SafeTimeNeedsIntactReplica], async |cluster| {
        cluster.lose_write_on_b().await;
        cluster.misses_after_warm_up('b').await
    });
}

#[cfg(feature = "long")]
#[test]
fn replica_that_missed_its_removal_proves_nothing() {
    assert_rules_needed(&[SafetyRule::SafeTimeInSameEpoch], async |cluster| {
        cluster.warm_up('c', BOUND).await;
        cluster.freeze_disks("c");
        cluster.partition_only("c", ALL).await;
        cluster.change("", "", "c").await;
        assert!(cluster.put('a', Quorum).await);
        cluster.partition_only("", "").await;
        cluster.misses_after_warm_up('c').await
    });
}

#[cfg(feature = "long")]
#[test]
fn safe_time_ages_while_the_machine_is_suspended() {
    assert_rules_needed(&[SafetyRule::UptimeCountsSuspension], async |cluster| {
        let clock = ManualClock::off_by(0);
        cluster.clocks.insert('c', clock.clone());
        cluster.crash("c").await;
        cluster.start("c").await;
        cluster.warm_up('c', LONG_BOUND).await;
        cluster.partition("c", ALL);
        assert!(cluster.put('a', Quorum).await);
        clock.advance(2 * LONG_BOUND);
        cluster.misses_within('c', LONG_BOUND).await
    });
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn isolated_replica_answers_until_its_bound_ends_and_then_fails() {
    let cluster = ScriptedCluster::new(false).await;
    let client = cluster.bounded('c', LONG_BOUND);
    let (cold, replicas) = get(&client).await;
    assert_eq!((cold.staleness_bound, replicas.len()), (Some(Duration::ZERO), 2));
    sleep(Duration::from_millis(100)).await;
    cluster.partition("c", ALL);
    assert!(cluster.put('a', Quorum).await);
    sleep(Duration::from_secs(4)).await;

    let (stale, replicas) = get(&client).await;
    assert_eq!((stale.exists(), replicas.as_str()), (false, "c"));
    assert!((Duration::from_secs(4)..=LONG_BOUND).contains(&stale.staleness_bound.unwrap()), "{stale:?}");
    sleep(Duration::from_secs(1)).await;
    let error = client.get("key").await.unwrap_err().to_string();
    assert!(error.contains("cannot guarantee a staleness of at most 5s"), "{error}");
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn missed_versions_are_fetched_even_if_they_were_overwritten() {
    let mut cluster = ScriptedCluster::new(false).await;
    cluster.put_without_c().await;
    let a = cluster.client('a');
    a.put("key", "second").context(a.get("key").await.unwrap().context).consistency(All).await.unwrap();
    cluster.crash("a").await;
    cluster.start("a").await;
    a.put("other", "after a restart").consistency(All).await.unwrap();
    cluster.warm_up('c', BOUND).await;
    let (result, replicas) = get(&cluster.bounded('c', BOUND).consistency(All)).await;
    assert_eq!((&result.siblings[0].value[..], replicas.as_str()), (&b"second"[..], "c"));
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn coordinator_without_the_key_asks_one_replica_and_then_a_quorum() {
    let cluster = ScriptedCluster::new(false).await;
    assert!(cluster.put('a', All).await);
    for node in "abc".chars() {
        cluster.warm_up(node, BOUND).await;
    }
    let client = cluster.bounded('f', BOUND);
    get(&client).await;
    let (result, nearest) = get(&client).await;
    assert!(result.exists() && nearest.len() == 1, "{result:?}");
    cluster.partition("f", &nearest);
    let (result, replicas) = get(&client).await;
    assert!(result.exists() && !replicas.contains(&nearest), "{result:?}");
}

#[tokio::test(start_paused = true)]
async fn session_reads_its_write_although_the_bound_would_allow_a_stale_result() {
    let cluster = ScriptedCluster::new(false).await;
    cluster.warm_up('c', LONG_BOUND).await;
    cluster.freeze_disks("c");
    let mut writer = cluster.client('a').session(Guarantees::CAUSAL);
    writer.put("key", "value").await.unwrap();
    let client = cluster.bounded('c', LONG_BOUND);
    assert!(!client.get("key").await.unwrap().exists());
    assert!(client.resume(writer.token()).get("key").await.unwrap().exists());

    cluster.warm_up('b', LONG_BOUND).await;
    let result =
        cluster.bounded('b', LONG_BOUND).resume(writer.token()).get("key").include_metadata(true).await;
    assert_eq!(result.unwrap().metadata.unwrap().replicas, ["b"]);
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn setting_of_the_bucket_applies_unless_a_get_is_strict_or_has_its_own() {
    let cluster = ScriptedCluster::new(false).await;
    let operator = cluster.client('1');
    let admin = operator.admin();
    for kind in [BucketKind::Siblings, BucketKind::Lww, BucketKind::Typed] {
        let settings = |bound| BucketSettings {
            name: kind.to_string(),
            kind: Some(kind),
            max_staleness: Some(bound),
            ..BucketSettings::default()
        };
        admin.create_bucket(settings(LONG_BOUND)).await.unwrap();
        cluster.partition_only("", "").await;
        let client = cluster.client('c').strict(false).bucket(kind.name());
        client.put("key", "value").await.unwrap();
        get(&client).await;
        sleep(Duration::from_secs(1)).await;
        let (result, replicas) = get(&client).await;
        assert!(result.exists() && result.staleness_bound.is_some() && replicas == "c", "{kind}: {result:?}");
        for unbounded in [client.strict(true), client.max_staleness(MaxStaleness::Off)] {
            assert_eq!(get(&unbounded).await.0.staleness_bound, None);
        }
        assert_eq!(get(&client.max_staleness(Duration::ZERO)).await.1.len(), 2);

        admin.set_bucket(settings(Duration::ZERO)).await.unwrap();
        cluster.partition_only("", "").await;
        assert_eq!(get(&client).await.0.staleness_bound, None);
    }
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn registers_and_local_reads_have_no_maximum_staleness() {
    let cluster = ScriptedCluster::new(false).await;
    let client = cluster.bounded('1', BOUND);
    let settings = BucketSettings {
        name: "locks".to_owned(),
        kind: Some(BucketKind::Register),
        ..BucketSettings::default()
    };
    let with_bound = BucketSettings { max_staleness: Some(BOUND), ..settings.clone() };
    assert_eq!(client.admin().create_bucket(with_bound).await.unwrap_err().code(), ErrorCode::Invalid);
    client.admin().create_bucket(settings).await.unwrap();
    for error in [client.bucket("locks").get("key").await, client.get("key").local(true).await] {
        let error = error.unwrap_err();
        assert!(error.code() == ErrorCode::Invalid && error.to_string().contains("staleness"), "{error}");
    }
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn clocks_are_requested_only_for_thirty_seconds_after_a_bounded_read() {
    let cluster = ScriptedCluster::new(false).await;
    assert!(cluster.put('a', Quorum).await && cluster.finds('c', Quorum).await == Some(true));
    assert_eq!(cluster.clock_requests().await, 0);
    get(&cluster.bounded('c', Duration::from_secs(2))).await;
    sleep(Duration::from_mins(5)).await;
    // Two peers are asked every 500 ms. The first round is at once, and the last one may be at the very end.
    assert!((2 * 60..=2 * 61).contains(&cluster.clock_requests().await));
}

#[test]
fn bound_needs_a_strict_get_or_all_replicas_or_the_setting_of_the_bucket() {
    simulate(1, &["a", "b", "c"], async |cluster| {
        for kind in [BucketKind::Siblings, BucketKind::Lww, BucketKind::Typed] {
            let client = cluster.client("a").bucket(kind.name()).max_staleness(BOUND);
            let settings =
                BucketSettings { name: kind.to_string(), kind: Some(kind), ..BucketSettings::default() };
            client.admin().create_bucket(settings.clone()).await.unwrap();
            cluster.settle().await;
            for rejected in [
                client.get("key").await,
                client.get("key").consistency(One).await,
                client.get("key").max_staleness(Duration::ZERO).await,
                client.session(Guarantees::CAUSAL).get("key").await,
                client.get_many(["key"]).await.unwrap_err().results.remove(0),
            ] {
                let error = rejected.unwrap_err();
                assert_eq!(error.code(), ErrorCode::Invalid);
                for remedy in [&format!("bucket set {kind} --max-staleness"), "read strict", "`all`"] {
                    assert!(error.hint().unwrap().contains(remedy), "{error:?}");
                }
            }
            for accepted in [client.strict(true), client.consistency(All)] {
                assert!(get(&accepted).await.0.staleness_bound.is_some());
            }
            let settings = BucketSettings { max_staleness: Some(LONG_BOUND), ..settings };
            client.admin().set_bucket(settings).await.unwrap();
            assert!(get(&client).await.0.staleness_bound.is_some());
        }
    });
}
