//! Tests of transfers of many keys: rebuilds, hinted handoff and exports. The tests count round trips,
//! requests and virtual time.

use std::time::Duration;

use chinwag_client::admin::{IncomingTransfer, RingChange};
use chinwag_client::{Client, Consistency};
use chinwag_fuzz_net::{Latency, LinkFaults, NodeSelector};
use chinwag_node::Config;
use chinwag_node::membership::Partitions;
use futures_util::stream::{self, StreamExt};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

use crate::support::{RestartableCluster, metric, until};

const NODES: [&str; 3] = ["a", "b", "c"];
const PARTITIONS: u32 = 4;
/// Enough keys for a bulk transfer of each partition.
const KEYS: u64 = 6000;
const VALUE_BYTES: usize = 100;
const ROUND_TRIP: Duration = Duration::from_millis(50);

async fn start(configure: impl Fn(&mut Config)) -> RestartableCluster {
    RestartableCluster::start(&NODES, |config| {
        config.parameters.partitions = Partitions::new(PARTITIONS).unwrap();
        config.repair.anti_entropy = None;
        configure(config);
    })
    .await
}

/// Writes `KEYS` keys with incompressible values.
async fn load(client: &Client) {
    let put = |key: u64| async move {
        let mut value = vec![0; VALUE_BYTES];
        StdRng::seed_from_u64(key).fill(&mut value[..]);
        client.put(key.to_string(), value).await.unwrap();
    };
    stream::iter(0..KEYS).for_each_concurrent(64, put).await;
}

async fn loaded(configure: impl Fn(&mut Config)) -> RestartableCluster {
    let cluster = start(configure).await;
    load(&cluster.client("a").consistency(Consistency::All)).await;
    cluster
}

fn delay_links(cluster: &RestartableCluster) {
    let faults = LinkFaults { latency: Latency::Fixed(ROUND_TRIP / 2), ..LinkFaults::default() };
    cluster.nodes.network().set_links(&NodeSelector::All, &NodeSelector::All, faults);
}

async fn wipe_c(cluster: &mut RestartableCluster) {
    cluster.nodes.crash("c").await.unwrap();
    cluster.nodes.wipe("c").unwrap();
    cluster.restart(&["c"]).await;
}

fn keys_on(cluster: &RestartableCluster, name: &str) -> u64 {
    cluster.nodes.node(name).unwrap().store().len()
}

fn assert_replicas_are_equal(cluster: &RestartableCluster) {
    let contents =
        NODES.map(|name| (keys_on(cluster, name), cluster.nodes.node(name).unwrap().fingerprint()));
    assert_eq!(contents, [(KEYS, contents[0].1); 3]);
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn rebuild_copies_each_key_once_from_all_peers_in_a_few_round_trips() {
    let mut cluster = loaded(|_| ()).await;
    delay_links(&cluster);
    wipe_c(&mut cluster).await;
    until("c has all keys", || keys_on(&cluster, "c") == KEYS).await;
    cluster.wait_until_stable().await;
    assert_replicas_are_equal(&cluster);

    let pairs = cluster.client("c").admin().anti_entropy(None).await.unwrap();
    for peer in ["a", "b"] {
        let copies = pairs.iter().filter(|pair| pair.peer == peer && pair.keys_received > 0);
        assert_eq!(copies.count(), PARTITIONS as usize / 2, "{pairs:?}");
    }
    assert!(pairs.iter().all(|pair| pair.exchanges <= 1 && pair.round_trips <= 4), "{pairs:?}");
    let bytes: u64 = pairs.iter().map(|pair| pair.bytes).sum();
    assert!(bytes < KEYS * VALUE_BYTES as u64 * 3 / 2, "{bytes} bytes");
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn rebuild_that_is_interrupted_on_either_side_loses_nothing() {
    let mut cluster = loaded(|config| config.limits.repair_bandwidth = 32 << 10).await;
    wipe_c(&mut cluster).await;
    for (victim, keys) in [("c", KEYS / 4), ("a", KEYS / 2), ("b", KEYS * 3 / 4)] {
        until("the rebuild advances", || keys_on(&cluster, "c") >= keys).await;
        assert!(keys_on(&cluster, "c") < KEYS);
        cluster.nodes.crash(victim).await.unwrap();
        cluster.restart(&[victim]).await;
    }
    cluster.wait_until_stable().await;
    assert_replicas_are_equal(&cluster);
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn status_shows_the_progress_rate_and_remaining_time_of_a_rebuild() {
    let mut cluster = loaded(|config| config.limits.repair_bandwidth = 12 << 10).await;
    let admin = cluster.client("a");
    let transfers = async || {
        Vec::from_iter(
            admin.admin().status().await.unwrap().members.into_iter().map(|member| member.transfer),
        )
    };
    assert_eq!(transfers().await, [None, None, None]);
    wipe_c(&mut cluster).await;
    until("half of the keys have arrived", || keys_on(&cluster, "c") >= KEYS / 2).await;
    let [None, None, Some(transfer)] = &transfers().await[..] else { panic!("only c receives keys") };
    let IncomingTransfer { keys_stored, keys_remaining, seconds_remaining, .. } = *transfer;
    assert_eq!((keys_stored, keys_stored + keys_remaining), (keys_on(&cluster, "c"), KEYS));

    let estimated_at = Instant::now();
    until("c has all keys", || keys_on(&cluster, "c") == KEYS).await;
    let ratio = seconds_remaining.unwrap() as f64 / estimated_at.elapsed().as_secs_f64();
    assert!((0.75..1.25).contains(&ratio), "{transfer:?}, but the rest took {:?}", estimated_at.elapsed());
    assert_eq!(transfers().await, [None, None, None]);
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn status_names_the_replica_without_which_a_rebuild_cannot_finish() {
    let mut cluster = loaded(|config| config.limits.repair_bandwidth = 32 << 10).await;
    wipe_c(&mut cluster).await;
    until("the rebuild has begun", || keys_on(&cluster, "c") > 0).await;
    cluster.nodes.crash("b").await.unwrap();
    for keys in [KEYS / 2, KEYS] {
        until("the rebuild advances", || keys_on(&cluster, "c") >= keys).await;
        let status = cluster.client("a").admin().status().await.unwrap();
        let transfer = status.members[2].transfer.as_ref().unwrap();
        assert_eq!((transfer.seconds_remaining, &transfer.waiting_for[..]), (None, &["b".to_owned()][..]));
    }
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn join_beside_writes_and_background_rounds_copies_each_key_once() {
    let mut cluster = loaded(|config| {
        config.limits.repair_bandwidth = 8 << 10;
        config.repair.anti_entropy = Some(Duration::from_secs(1));
    })
    .await;
    // Background rounds ignore recent writes.
    sleep(Duration::from_secs(20)).await;
    cluster.add(&["d"], |config| config.placement.joins_manually = true).await;
    delay_links(&cluster);
    let client = cluster.client("a");
    let write = async |number: u64| {
        sleep(Duration::from_millis(5 * number)).await;
        client.put(format!("new {number}"), "value").await.unwrap();
    };
    let join = RingChange { join: vec!["d".into()], ..RingChange::default() };
    let admin = client.admin();
    let (joined, ()) =
        tokio::join!(admin.change_ring(join), stream::iter(0..200).for_each_concurrent(None, write));
    joined.unwrap();
    until("d has most of its keys", || keys_on(&cluster, "d") > KEYS * 2 / 3).await;
    cluster.wait_until_stable().await;
    sleep(Duration::from_secs(60)).await;
    let mut bytes = 0;
    for (_, node) in cluster.nodes.running() {
        bytes += metric(&Client::in_process(node.in_process()), "chinwag_repair_bytes_total").await;
    }
    let keys = keys_on(&cluster, "d");
    assert!(bytes < keys * VALUE_BYTES as u64 * 3 / 2, "{bytes} bytes for {keys} keys");
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn long_copy_of_a_partition_causes_no_warning() {
    let mut cluster = loaded(|config| config.limits.repair_bandwidth = 2 << 10).await;
    cluster.add(&["d"], |config| config.placement.joins_manually = true).await;
    let client = cluster.client("a");
    let change = RingChange { join: vec!["d".into()], leave: vec!["c".into()], ..RingChange::default() };
    client.admin().change_ring(change).await.unwrap();
    for _ in 0..24 {
        sleep(Duration::from_secs(5)).await;
        let warnings = client.admin().status().await.unwrap().warnings;
        assert!(!warnings.iter().any(|warning| warning.contains("cannot finish")), "{warnings:?}");
    }
    assert!((KEYS / 4..KEYS).contains(&keys_on(&cluster, "d")), "{} keys", keys_on(&cluster, "d"));
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn hints_are_delivered_a_page_per_round_trip_as_soon_as_their_target_returns() {
    let mut cluster = start(|_| ()).await;
    cluster.nodes.crash("c").await.unwrap();
    cluster.wait_until_down("c").await;
    load(&cluster.client("a")).await;
    // A pass over the hints begins while the target is down.
    sleep(Duration::from_secs(2)).await;
    delay_links(&cluster);
    cluster.restart(&["c"]).await;
    let fallback = cluster.nodes.node("a").unwrap();
    until("a knows that c is back", || fallback.alive_members().len() == 3).await;
    let returned_at = Instant::now();
    until("all hints are gone", || fallback.store().backlogs().is_empty()).await;
    // A page has 128 hints. The connection, its congestion window and the next pass may take some more time.
    let expected = ROUND_TRIP * u32::try_from(KEYS / 128).unwrap() + Duration::from_secs(2);
    assert!(returned_at.elapsed() < expected, "{:?}", returned_at.elapsed());
    assert_eq!(fallback.activity().hints_delivered, KEYS);
    assert_replicas_are_equal(&cluster);
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn backup_of_equal_replicas_sends_no_keys_between_nodes() {
    let cluster = loaded(|_| ()).await;
    let bytes_between_nodes = || -> u64 {
        let links = cluster.nodes.network().stats().into_iter();
        links
            .filter(|link| NODES.contains(&&*link.from) && NODES.contains(&&*link.to))
            .map(|it| it.stats.bytes)
            .sum()
    };
    let before = bytes_between_nodes();
    let manifest = cluster.client("a").admin().backup_cluster(Vec::new(), |_| ()).await.unwrap();
    let (_, contents) = manifest.buckets().next().unwrap();
    assert_eq!((contents.keys, contents.degraded.len()), (KEYS, 0));
    assert!(bytes_between_nodes() - before < contents.bytes / 20, "{} bytes", bytes_between_nodes() - before);
}
