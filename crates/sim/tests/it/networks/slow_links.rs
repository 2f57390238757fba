//! Transfers over links on which one value takes longer than any timeout.

use std::time::Duration;

use chinwag_client::Client;
use chinwag_fuzz_net::{Bandwidth, LinkFaults, NodeSelector};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{Instant, sleep};

use super::{nodes, start};
use crate::support::{RestartableCluster, poll_until};

const VALUE_BYTES: usize = 1_000_000;
const KEYS: u64 = 2;
const DATA_BYTES: u64 = KEYS * VALUE_BYTES as u64;
const BYTES_PER_SECOND: u64 = 25_000;

async fn write_values(client: &Client) {
    for key in 0..KEYS {
        let mut value = vec![0; VALUE_BYTES];
        StdRng::seed_from_u64(key).fill(&mut value[..]);
        client.put(key.to_string(), value).await.unwrap();
    }
}

fn limit(cluster: &RestartableCluster, from: &NodeSelector, to: &NodeSelector) {
    let bandwidth =
        Some(Bandwidth { bytes_per_second: BYTES_PER_SECOND.try_into().unwrap(), queue_bytes: 5000 });
    cluster.nodes.network().set_links(from, to, LinkFaults { bandwidth, ..LinkFaults::default() });
}

/// Restarts `c`, and returns the time until it has all keys and no hint remains.
async fn catch_up(cluster: &mut RestartableCluster) -> Duration {
    cluster.restart(&["c"]).await;
    let began = Instant::now();
    loop {
        sleep(Duration::from_secs(5)).await;
        let members = cluster.client("a").admin().status().await.unwrap().members;
        if members
            .iter()
            .all(|member| member.usage.is_some_and(|usage| (usage.keys, usage.hints) == (KEYS, 0)))
        {
            return began.elapsed();
        }
        assert!(began.elapsed().as_secs() < 3 * DATA_BYTES / BYTES_PER_SECOND / 2 + 20, "{members:?}");
    }
}

async fn assert_each_value_is_sent_once(has_hints: bool, loses_disk: bool) {
    let mut cluster = start(|config| config.repair.hinted_handoff = has_hints).await;
    cluster.nodes.stop("c").await.unwrap();
    if loses_disk {
        cluster.nodes.wipe("c").unwrap();
    }
    write_values(&cluster.client("a")).await;
    limit(&cluster, &nodes("ab"), &nodes("c"));
    let bytes_to_c = |cluster: &RestartableCluster| -> u64 {
        cluster
            .nodes
            .network()
            .stats()
            .iter()
            .filter(|link| link.to == "c")
            .map(|link| link.stats.bytes)
            .sum()
    };
    let before = bytes_to_c(&cluster);
    catch_up(&mut cluster).await;
    let bytes = bytes_to_c(&cluster) - before;
    assert!((DATA_BYTES..DATA_BYTES * 13 / 10).contains(&bytes), "{bytes}");
}

#[tokio::test(start_paused = true)]
async fn hints_and_anti_entropy_send_each_value_once() {
    assert_each_value_is_sent_once(true, false).await;
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn anti_entropy_and_rebuilds_send_each_value_once() {
    assert_each_value_is_sent_once(false, false).await;
    assert_each_value_is_sent_once(true, true).await;
}

/// The node must be accepted by its peers, and confirm its configuration, while its hints fill the same links.
#[tokio::test(start_paused = true)]
async fn node_that_restarts_behind_saturated_links_serves_strict_reads_long_before_it_has_caught_up() {
    let mut cluster = start(|_| ()).await;
    cluster.nodes.stop("c").await.unwrap();
    write_values(&cluster.client("a")).await;
    limit(&cluster, &nodes("ab"), &nodes("c"));
    cluster.restart(&["c"]).await;
    sleep(Duration::from_secs(5)).await;
    cluster.nodes.kill("c").await.unwrap();
    cluster.restart(&["c"]).await;
    let began = Instant::now();
    let client = cluster.client("c").strict(true);
    poll_until("c serves a strict read", async || client.get("small").await.is_ok()).await;
    assert!(began.elapsed() < Duration::from_secs(5), "{:?}", began.elapsed());
    assert!(cluster.nodes.node("a").unwrap().deliverable_hints() > 0);
}

/// Starts a cluster without anti-entropy, in which the stopped node `c` has missed all values.
#[cfg(feature = "long")]
async fn with_hints_for_c() -> RestartableCluster {
    let mut cluster = start(|config| config.repair.anti_entropy = None).await;
    cluster.nodes.stop("c").await.unwrap();
    write_values(&cluster.client("a")).await;
    cluster
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn hints_keep_to_the_repair_bandwidth() {
    let mut cluster = with_hints_for_c().await;
    cluster.nodes.node("a").unwrap().set_repair_bandwidth(BYTES_PER_SECOND);
    assert!(catch_up(&mut cluster).await.as_secs() >= VALUE_BYTES as u64 / BYTES_PER_SECOND);
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn backup_and_restore_finish_although_every_link_is_slow() {
    let mut cluster = start(|config| {
        config.repair.anti_entropy = None;
        config.repair.hinted_handoff = false;
    })
    .await;
    // The coordinator of the backup must fetch the values from its peers.
    cluster.nodes.stop("c").await.unwrap();
    write_values(&cluster.client("a")).await;
    cluster.restart(&["c"]).await;
    cluster.wait_until_stable().await;
    let hosts = NodeSelector::nodes(cluster.nodes.network().stats().into_iter().map(|link| link.from));
    limit(&cluster, &hosts, &hosts);
    assert_backup_restores(&cluster.client("c"), "default").await;
}

#[cfg(feature = "long")]
async fn assert_backup_restores(client: &Client, bucket: &str) {
    use chinwag_client::backup::{ClusterBackupReader, RestoreOptions};

    let mut file = Vec::new();
    assert!(client.admin().backup_cluster(&mut file, |_| ()).await.unwrap().is_complete());

    let options = RestoreOptions { only: Some((bucket.to_owned(), "copy".to_owned())), resume: None };
    let plan =
        client.admin().plan_restore(ClusterBackupReader::new(&file[..]).unwrap(), options).await.unwrap();
    plan.run(|_| ()).await.unwrap();
    assert_eq!(client.bucket("copy").list("").await.unwrap().keys.len() as u64, KEYS);
}

/// One value needs 40 s, and the link never works for more than 20 s.
#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn interrupted_value_is_continued_unless_it_has_changed() {
    let mut cluster = with_hints_for_c().await;
    limit(&cluster, &nodes("ab"), &nodes("c"));
    cluster.restart(&["c"]).await;
    let store = |name| cluster.nodes.node(name).unwrap().store();
    for outage in 0.. {
        sleep(Duration::from_secs(20)).await;
        if store("c").fingerprint() == store("a").fingerprint() {
            break;
        }
        assert!(outage < 20, "c has {} keys", store("c").len());
        cluster.nodes.network().partition([vec!["a", "b"], vec!["c"]]);
        sleep(Duration::from_secs(60)).await;
        for key in (0..KEYS).filter(|_| outage == 0) {
            cluster.client("a").put(key.to_string(), "sibling").await.unwrap();
        }
        cluster.nodes.network().heal();
    }
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn node_at_a_round_trip_of_600_ms_is_not_suspected() {
    let mut cluster = start(|_| ()).await;
    cluster.nodes.stop("c").await.unwrap();
    let latency = chinwag_fuzz_net::Latency::Fixed(Duration::from_millis(600));
    cluster.nodes.network().set_links(
        &nodes("ab"),
        &nodes("c"),
        LinkFaults { latency, ..LinkFaults::default() },
    );
    cluster.restart(&["c"]).await;
    sleep(Duration::from_secs(30)).await;
    let node = cluster.nodes.node("a").unwrap();
    let before = node.members();
    sleep(Duration::from_secs(30)).await;
    assert_eq!((node.alive_members().len(), node.members()), (3, before));
}

/// Starts a cluster with large registers, and then slows its links. Returns a client of the registers' bucket.
#[cfg(feature = "long")]
async fn slow_registers() -> (RestartableCluster, Client) {
    let cluster = start(|_| ()).await;
    let client = cluster.client("c").bucket("registers");
    let kind = Some(chinwag_node::BucketKind::Register);
    let settings =
        chinwag_client::admin::BucketSettings { name: "registers".to_owned(), kind, ..Default::default() };
    client.admin().create_bucket(settings).await.unwrap();
    cluster.wait_until_stable().await;
    for key in 0..KEYS {
        client.write(key.to_string(), vec![0; VALUE_BYTES]).await.unwrap();
    }
    limit(&cluster, &nodes("abc"), &nodes("abc"));
    (cluster, client)
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn registers_are_backed_up_and_restored_however_long_a_round_takes() {
    let (_cluster, client) = slow_registers().await;
    assert_backup_restores(&client, "registers").await;
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn backup_of_registers_fails_once_their_transfer_stops() {
    let (cluster, client) = slow_registers().await;
    let cut = async {
        sleep(Duration::from_secs(30)).await;
        cluster.nodes.network().partition([["a"], ["b"], ["c"]]);
    };
    let backup = async { client.admin().backup_cluster(&mut Vec::new(), |_| ()).await };
    let (backup, ()) = tokio::join!(tokio::time::timeout(Duration::from_secs(120), backup), cut);
    assert!(!backup.unwrap().is_ok_and(|backup| backup.is_complete()));
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn long_timeout_lets_a_client_write_and_read_a_large_register() {
    let (_cluster, client) = slow_registers().await;
    let client = client.with_timeout(Duration::from_secs(900));
    client.write("0", vec![1; VALUE_BYTES]).await.unwrap();
    assert_eq!(client.read("0").await.unwrap().unwrap().value[0], 1);
}
