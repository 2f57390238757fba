//! Tests of clusters that grow during faults or change their replication factor, and of the costs of large clusters.

use std::sync::Arc;
use std::time::Duration;

use chinwag_client::admin::{BucketKind, BucketSettings, ClusterStatus, ReplicationChange, RingChange};
use chinwag_client::{Client, Consistency, ErrorCode};
use chinwag_node::membership::{Name, Partitions, ReplicationFactor};
use chinwag_node::{Bucket, Buckets, Config, buckets::BUCKETS_MAX};
use chinwag_safety::SafetyRule;
use chinwag_sim::virtual_time_runtime;
use futures_util::future::try_join_all;
use tokio::time::sleep;

use crate::support::{DiskState, RestartableCluster, TestDisk, until};

const KEYS: usize = 24;
/// A virtual time in which every possible move ends.
const SETTLE_TIME: Duration = Duration::from_secs(30);

/// Gives the cluster few partitions, and a bucket of each kind that has the kind's name.
fn small(config: &mut Config) {
    config.parameters.partitions = Partitions::new(8).unwrap();
    config.buckets =
        Buckets::new(BucketKind::ALL.map(|kind| Bucket { kind, ..Bucket::new(kind.name()) })).unwrap();
}

const fn manual(config: &mut Config) {
    config.placement.joins_manually = true;
}

fn ring_change(join: &str, leave: &str, remove: &str) -> RingChange {
    let [join, leave, remove] = [join, leave, remove].map(|names| names.chars().map(String::from).collect());
    RingChange { join, leave, remove, ..RingChange::default() }
}

fn set_n(n: u8) -> ReplicationChange {
    ReplicationChange {
        bucket: "default".to_owned(),
        n,
        includes_others: true,
        ..ReplicationChange::default()
    }
}

async fn put_keys(client: &Client, count: usize) {
    for keys in Vec::from_iter(0..count).chunks(100) {
        try_join_all(keys.iter().map(|key| client.put(key.to_string(), "v").into_future())).await.unwrap();
    }
}

fn copies(cluster: &RestartableCluster) -> u64 {
    cluster.nodes.running().map(|(_, node)| node.store().len()).sum()
}

async fn status(cluster: &RestartableCluster) -> ClusterStatus {
    cluster.client("a").admin().status().await.unwrap()
}

/// Starts `a`, `b` and `c`, whose disk is full and has missed the writes of `keys` keys.
async fn with_full_disk(partitions: u32, keys: usize) -> (RestartableCluster, Arc<TestDisk>) {
    let mut cluster = RestartableCluster::start(&["a", "b", "c"], |config| {
        small(config);
        config.parameters.partitions = Partitions::new(partitions).unwrap();
        config.repair.hinted_handoff = false;
    })
    .await;
    let disk = Arc::<TestDisk>::default();
    cluster.nodes.crash("c").await.unwrap();
    cluster
        .nodes
        .start_with(cluster.configs["c"].clone(), |environment| environment.engine = disk.engine())
        .await
        .unwrap();
    cluster.wait_until_stable().await;
    let client = cluster.client("a");
    put_keys(&client.bucket("lww").consistency(Consistency::All), KEYS).await;
    client.bucket("register").write("key", "v").await.unwrap();
    disk.set(DiskState::Full);
    put_keys(&client, keys).await;
    (cluster, disk)
}

#[cfg(feature = "long")]
#[test]
fn full_node_hands_off_partitions_and_the_others_wait_until_it_has_space() {
    let play = || {
        virtual_time_runtime().block_on(async {
            let (mut cluster, disk) = with_full_disk(8, 4 * KEYS).await;
            assert!(status(&cluster).await.unsafe_to_stop[0].ends_with("these nodes reject writes: c"));
            cluster.add(&["d", "e", "f"], manual).await;
            cluster.client("a").admin().change_ring(ring_change("def", "", "")).await.unwrap();
            sleep(SETTLE_TIME).await;
            let kept = cluster.nodes.node("c").unwrap().store().stored_groups().len();
            assert!(
                status(&cluster).await.in_progress[1].contains("partitions wait for c, which rejects writes")
            );
            disk.set(DiskState::Healthy);
            cluster.wait_until_stable().await;
            until("every key has three copies", || copies(&cluster) == 3 * 5 * KEYS as u64).await;
            kept
        })
    };
    assert_eq!(play(), 4);
    if cfg!(feature = "long") {
        assert_eq!(SafetyRule::FullReplicaOnlySends.with_disabled(play), 8);
    }
}

/// The full node has missed more keys than one comparison of Merkle trees can find.
#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn full_node_can_be_replaced_however_much_it_has_missed() {
    let (mut cluster, _disk) = with_full_disk(1, 20_000).await;
    cluster.add(&["d"], manual).await;
    cluster.client("a").admin().change_ring(ring_change("d", "c", "")).await.unwrap();
    tokio::time::timeout(SETTLE_TIME, cluster.nodes.node("c").unwrap().decommissioned()).await.unwrap();
    assert_eq!(cluster.nodes.node("d").unwrap().store().len(), 20_000 + KEYS as u64);
    assert!(cluster.client("a").bucket("register").read("key").await.unwrap().is_some());
}

#[cfg(feature = "long")]
#[test]
fn full_replica_that_stays_after_all_deletes_nothing_that_it_has_missed() {
    let remaining_keys = || {
        virtual_time_runtime().block_on(async {
            let (mut cluster, disk) = with_full_disk(1, KEYS).await;
            cluster.add(&["d"], manual).await;
            let client = cluster.client("a");
            client.admin().change_ring(ring_change("d", "c", "")).await.unwrap();
            cluster.nodes.kill("d").await.unwrap();
            sleep(SETTLE_TIME).await;
            client.admin().change_ring(ring_change("c", "", "d")).await.unwrap();
            disk.set(DiskState::Healthy);
            sleep(SETTLE_TIME).await;
            client.list("").await.unwrap().keys.len()
        })
    };
    assert_eq!([remaining_keys(), SafetyRule::SenderMergesNoClock.with_disabled(remaining_keys)], [KEYS, 0]);
}

#[tokio::test(start_paused = true)]
async fn writes_succeed_after_all_joining_nodes_have_died() {
    let mut cluster = RestartableCluster::start(&["a", "b", "c"], small).await;
    let client = cluster.client("a").strict(true);
    put_keys(&client, KEYS).await;
    cluster.add(&["d", "e", "f"], manual).await;
    client.admin().change_ring(ring_change("def", "", "")).await.unwrap();
    for name in ["d", "e", "f"] {
        cluster.nodes.kill(name).await.unwrap();
    }
    put_keys(&client, KEYS).await;
    assert!(
        status(&cluster)
            .await
            .in_progress
            .iter()
            .any(|line| line.ends_with("run `chinwag cluster remove d`"))
    );
    client.admin().change_ring(ring_change("", "", "def")).await.unwrap();
    assert!(!cluster.nodes.node("a").unwrap().configuration().is_rebalancing());
}

#[tokio::test(start_paused = true)]
async fn replication_factor_changes_while_requests_of_all_kinds_continue() {
    let mut cluster = RestartableCluster::start(&["a"], |config| {
        small(config);
        config.parameters.initial_n = ReplicationFactor::new(1).unwrap();
    })
    .await;
    let client = cluster.client("a").strict(true);
    let first_context = client.put("key", "first").await.unwrap().context;
    cluster
        .add(&["b", "c", "d", "e"], |config| config.parameters.initial_n = ReplicationFactor::default())
        .await;
    cluster.wait_until_stable().await;
    for rejected in [set_n(6), ReplicationChange { includes_others: false, ..set_n(3) }] {
        assert_eq!(client.admin().change_replication(rejected).await.unwrap_err().code(), ErrorCode::Invalid);
    }
    let mut rounds = 0;
    for n in [5, 2, 3] {
        assert_eq!(client.admin().change_replication(set_n(n)).await.unwrap().buckets.len(), 5);
        while !cluster.nodes.running().all(|(_, node)| node.is_stable()) {
            rounds += 1;
            let value = "v".repeat(rounds);
            client.bucket("typed").increment("key", 1).await.unwrap();
            client.bucket("lww").put("key", value.clone()).await.unwrap();
            client.bucket("register").write("key", value).await.unwrap();
            sleep(Duration::from_millis(20)).await;
            assert_eq!(client.bucket("lww").get("key").await.unwrap().value_bytes(), rounds);
            assert_eq!(client.bucket("register").read("key").await.unwrap().unwrap().value.len(), rounds);
            assert_eq!(client.list("").await.unwrap().keys.len(), 1);
        }
        assert_eq!(copies(&cluster), 3 * u64::from(n));
    }
    cluster.configs.get_mut("a").unwrap().parameters.initial_n = ReplicationFactor::default();
    for name in ["a", "b"] {
        cluster.nodes.stop(name).await.unwrap();
        cluster.restart(&[name]).await;
        cluster.wait_until_stable().await;
    }
    let backup = client.admin().backup_cluster(Vec::new(), |_| {}).await.unwrap();
    assert_eq!(backup.header.catalog.parameters.initial_n.get(), 3);
    client.delete("key", first_context).await.unwrap();
    assert!(client.get("key").await.unwrap().siblings.is_empty());
    assert_eq!(client.bucket("typed").increment("key", 0).await.unwrap(), i64::try_from(rounds).unwrap());
}

#[tokio::test(start_paused = true)]
async fn node_with_a_mistyped_zone_waits_and_its_preview_names_the_levels() {
    let mut cluster = RestartableCluster::start(&["a", "b", "c"], |config| {
        small(config);
        config.placement.zone = Some(config.name.clone());
    })
    .await;
    let client = cluster.client("a").consistency(Consistency::LocalQuorum);
    put_keys(&client, KEYS).await;
    cluster.add(&["d"], |config| config.placement.zone = Name::new("cc").ok()).await;
    sleep(SETTLE_TIME).await;
    put_keys(&client, KEYS).await;
    let ClusterStatus { warnings, in_progress, .. } = status(&cluster).await;
    assert!(in_progress.is_empty() && warnings[0].contains("would lose replicas: a, b, c"), "{warnings:?}");
    let plan =
        client.admin().change_ring(RingChange { dry_run: true, ..ring_change("d", "", "") }).await.unwrap();
    assert_eq!((plan.zones[0].before, plan.zones[0].after), ([1, 1], [0, 1]));
    assert!(
        plan.warnings[0].ends_with("`local_quorum` will fail in zone a for 2 of 8 partitions"),
        "{plan:?}"
    );

    cluster.nodes.stop("d").await.unwrap();
    cluster.add(&["d"], |config| config.placement.zone = Name::new("c").ok()).await;
    cluster.wait_until_stable().await;

    cluster.nodes.kill("d").await.unwrap();
    let plan =
        client.admin().change_ring(RingChange { dry_run: true, ..ring_change("", "b", "") }).await.unwrap();
    assert_eq!((plan.zones[1].before, plan.zones[1].after), ([1, 1], [0, 0]));
    for expected in ["no replica will remain in zone b", "`chinwag cluster remove d`"] {
        assert!(plan.warnings.iter().any(|warning| warning.contains(expected)), "{plan:?}");
    }
}

/// Returns the output of `work`, and the packets and bytes that were sent meanwhile.
async fn traffic<T>(cluster: &RestartableCluster, work: impl IntoFuture<Output = T>) -> (T, u64, u64) {
    let totals = || {
        let links = cluster.nodes.network().stats().into_iter();
        links.fold((0, 0), |(packets, bytes), link| (packets + link.stats.sent, bytes + link.stats.bytes))
    };
    let before = totals();
    let output = work.await;
    (output, totals().0 - before.0, totals().1 - before.1)
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn status_and_listing_stay_cheap_with_30_nodes() {
    let names = Vec::from_iter((0..30).map(|number| format!("n{number}")));
    let names = Vec::from_iter(names.iter().map(String::as_str));
    let mut listing_bytes = Vec::new();
    for size in [3, 30] {
        let cluster = RestartableCluster::start(&names[..size], |_| {}).await;
        let client = cluster.client("n0");
        put_keys(&client, 10_000).await;
        assert_eq!(client.admin().probed_status().await.unwrap().unsafe_to_stop, [""; 0]);
        sleep(Duration::from_secs(1)).await;
        let (status, packets, _) = traffic(&cluster, client.admin().status()).await;
        let status = status.unwrap();
        assert!(packets < 950 && status.warnings.is_empty(), "{packets} packets: {status:?}");
        assert_eq!([status.needs_probe, !status.unsafe_to_stop.is_empty()], [true; 2]);
        let (page, _, bytes) =
            traffic(&cluster, client.consistency(Consistency::All).list("").limit(1000)).await;
        assert_eq!(page.unwrap().keys.len(), 1000);
        listing_bytes.push(bytes);
    }
    assert!(listing_bytes[1] < 3 * listing_bytes[0], "{listing_bytes:?}");
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn backup_of_the_most_buckets_sends_few_packets_for_each() {
    let buckets = Vec::from_iter((1..BUCKETS_MAX).map(|number| Bucket::new(format!("{number:064}"))));
    let mut cluster = RestartableCluster::start(&["a", "b", "c"], |config| {
        config.buckets = Buckets::new(buckets.clone()).unwrap()
    })
    .await;
    let client = cluster.client("a");
    let further = BucketSettings { name: "further".to_owned(), ..BucketSettings::default() };
    assert!(client.admin().create_bucket(further).await.unwrap_err().to_string().contains("limit of 1000"));
    for bucket in &buckets {
        client.bucket(&bucket.name).put(bucket.name.clone(), "v").await.unwrap();
    }
    cluster.nodes.kill("c").await.unwrap();
    cluster.wait_until_down("c").await;
    let (manifest, packets, _) = traffic(&cluster, client.admin().backup_cluster(Vec::new(), |_| {})).await;
    let contents = Vec::from_iter(manifest.unwrap().buckets().map(|(_, contents)| contents.clone()));
    assert_eq!(contents.iter().map(|bucket| bucket.keys).sum::<u64>(), 999);
    assert!(contents.iter().all(|bucket| bucket.missing.is_empty() && bucket.degraded.len() == 256));
    assert!(packets < 30 * 1000, "{packets}");
}
