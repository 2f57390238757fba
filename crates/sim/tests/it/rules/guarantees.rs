//! Tests of the documented guarantees of each consistency level and of watches, each with a schedule that
//! shows the guarantee's limit.

use std::time::Duration;

use chinwag_client::Consistency::{All, One, Quorum};
use chinwag_client::admin::{BucketKind, BucketSettings};
use chinwag_client::{Client, Consistency, KeySelector, Watch};
use tokio::time::{Instant, sleep};

use super::test_cluster::{ALL, ScriptedCluster};

const TTL: Duration = Duration::from_secs(5);

impl ScriptedCluster {
    fn sloppy(&self, coordinator: char) -> Client {
        self.client(coordinator).strict(false)
    }

    /// Returns true if a read with fallbacks allowed succeeds and finds no value.
    async fn sloppy_read_misses(&self, coordinator: char, level: Consistency) -> bool {
        self.sloppy(coordinator).get("key").consistency(level).await.unwrap().siblings.is_empty()
    }

    pub(crate) async fn create_bucket(&self, kind: BucketKind, ttl: Option<Duration>) {
        let settings =
            BucketSettings { name: "bucket".to_owned(), kind: Some(kind), ttl, ..Default::default() };
        self.client('1').admin().create_bucket(settings).await.unwrap();
        self.partition_only("", "").await;
    }
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn quorum_reads_find_a_write_that_needed_no_fallback() {
    let cluster = ScriptedCluster::new(true).await;
    cluster.partition_only("c", ALL).await;
    cluster.sloppy('a').put("key", "value").await.unwrap();
    cluster.partition_only("adef", ALL).await;
    assert!(!cluster.sloppy_read_misses('c', Quorum).await);
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn quorum_reads_miss_a_write_that_counted_a_fallback_until_its_hint_is_delivered() {
    let cluster = ScriptedCluster::new(true).await;
    cluster.partition_only("ad", "bcef12345").await;
    assert!(!cluster.put('a', Quorum).await, "a strict quorum fails on the minority's side");
    cluster.sloppy('a').put("key", "value").await.unwrap();
    assert!(cluster.sloppy_read_misses('b', Quorum).await, "although a majority of the replicas responds");
    assert!(cluster.misses('b', Quorum).await, "a strict read does not make up for a sloppy write");
    cluster.partition_only("a", ALL).await;
    assert_eq!(cluster.finds('b', Quorum).await, Some(true));
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn a_quorum_read_that_counts_a_fallback_misses_a_strict_write() {
    let cluster = ScriptedCluster::new(true).await;
    cluster.partition_only("cf", "abde12345").await;
    assert!(cluster.put('a', Quorum).await);
    assert!(cluster.sloppy_read_misses('c', Quorum).await);
    assert_eq!(cluster.finds('c', Quorum).await, None);
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn a_strict_read_at_all_finds_a_write_at_any_level_while_its_disk_survives() {
    let mut cluster = ScriptedCluster::new(false).await;
    cluster.partition_only("a", ALL).await;
    assert!(cluster.put('a', One).await);
    assert_eq!(cluster.finds('b', All).await, None);
    // QUIC would otherwise retransmit the write after the heal.
    cluster.partition_only("a", ALL).await;
    cluster.partition_only("", "").await;
    assert!(cluster.misses('b', One).await);
    assert_eq!(cluster.finds('b', All).await, Some(true));
    cluster.wipe("a").await;
    assert!(cluster.misses('b', All).await);
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn strict_quorums_are_not_linearizable() {
    let cluster = ScriptedCluster::new(false).await;
    cluster.partition("a", "bc");
    assert!(!cluster.put('a', Quorum).await, "its outcome is unknown");
    cluster.partition_only("c", ALL).await;
    assert_eq!(cluster.finds('a', Quorum).await, Some(true));
    cluster.partition_only("a", ALL).await;
    assert!(cluster.misses('b', Quorum).await);
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn the_later_write_wins_across_a_network_partition_when_clocks_agree() {
    let cluster = ScriptedCluster::new(false).await;
    cluster.create_bucket(BucketKind::Lww, None).await;
    cluster.partition_only("abc", "abc").await;
    let nodes =
        ['a', 'b', 'c'].map(|node| Client::in_process(cluster.node(node).in_process()).bucket("bucket"));
    let pairs = [(0, 1), (1, 0), (0, 2), (2, 0), (1, 2), (2, 1)];
    for (earlier, later) in pairs {
        let key = format!("{earlier}{later}");
        nodes[earlier].put(key.clone(), "earlier").consistency(One).await.unwrap();
        sleep(Duration::from_millis(1)).await;
        nodes[later].put(key, "later").consistency(One).await.unwrap();
    }
    cluster.partition_only("", "").await;
    for (earlier, later) in pairs {
        let read = nodes[0].get(format!("{earlier}{later}")).consistency(All).await.unwrap();
        assert_eq!(read.siblings[0].value, "later", "{earlier} and then {later}");
    }
}

/// Polls `watch` until the key has `count` values, and returns that time.
async fn time_when_values_are(watch: &mut Watch, count: usize) -> Instant {
    loop {
        let changes = watch.poll(Duration::from_secs(600)).await.unwrap();
        assert!(changes.is_reset || !changes.entries.is_empty(), "the watch is silent");
        if changes.entries.iter().any(|entry| entry.values().len() == count) {
            return Instant::now();
        }
    }
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn a_watch_reports_the_expiry_of_each_sibling_within_two_seconds_while_a_replica_is_down() {
    let mut cluster = ScriptedCluster::new(false).await;
    cluster.create_bucket(BucketKind::Siblings, Some(TTL)).await;
    cluster.crash("c").await;
    let client = cluster.client('a').bucket("bucket");
    let mut expiries = Vec::new();
    for value in ["first", "second"] {
        expiries.push(Instant::now() + TTL);
        client.put("key", value).await.unwrap();
        sleep(Duration::from_secs(2)).await;
    }
    let mut watch = client.watch(KeySelector::Prefix("".into()));
    time_when_values_are(&mut watch, 2).await;
    for (expiry, left) in expiries.into_iter().zip([1, 0]) {
        let reported = time_when_values_are(&mut watch, left).await;
        assert!((expiry..expiry + Duration::from_secs(2)).contains(&reported), "{:?}", reported - expiry);
    }
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn a_watch_reports_an_expiry_that_happened_while_all_replicas_were_down() {
    let mut cluster = ScriptedCluster::new(false).await;
    cluster.create_bucket(BucketKind::Lww, Some(TTL)).await;
    let client = cluster.client('1').bucket("bucket");
    let mut watch = client.watch(KeySelector::One("key".into()));
    watch.next().await.unwrap();
    client.put("key", "value").await.unwrap();
    time_when_values_are(&mut watch, 1).await;
    cluster.crash("abc").await;
    cluster.start("abc").await;
    time_when_values_are(&mut watch, 0).await;
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn a_repair_tries_unreachable_peers_concurrently() {
    let mut durations = Vec::new();
    for unreachable in ["b", "bc"] {
        let cluster = ScriptedCluster::new(false).await;
        cluster.partition("a", unreachable);
        let began = Instant::now();
        let report = cluster.client('a').admin().repair().await.unwrap();
        durations.push(began.elapsed());
        assert_eq!(report.failed.len(), unreachable.len(), "{report:?}");
    }
    assert!(durations[0] < Duration::from_secs(4) && durations[1] < durations[0] * 3 / 2, "{durations:?}");
}
