//! Tests of writes that the network delays beyond their timeouts.

use std::time::Duration;

use bytes::Bytes;
use chinwag_client::Consistency::All;
use chinwag_client::admin::{BucketKind, BucketSettings};
use chinwag_client::{Client, ErrorCode, RequestError};
use chinwag_fuzz_net::{ClockOffset, Latency, LinkFaults, NodeSelector};
use chinwag_safety::SafetyRule;
use chinwag_sim::virtual_time_runtime;
use futures_util::future::join_all;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use tokio::time::{sleep, timeout};

use super::{Cluster, SETTLE_TIME, bucket};

const KINDS: [BucketKind; 3] = [BucketKind::Lww, BucketKind::Typed, BucketKind::Register];
const TIMEOUT: Duration = Duration::from_millis(300);
const HOST: &str = "remote";

async fn cluster_with_buckets() -> Cluster {
    let cluster = Cluster::start("abcd", |_| ()).await;
    for kind in KINDS {
        let settings = BucketSettings { kind: Some(kind), ..bucket(kind.name()) };
        cluster.at("a").admin().create_bucket(settings).await.unwrap();
    }
    cluster
}

fn remote_client(cluster: &Cluster, node: &str) -> Client {
    cluster.nodes.client_on(HOST, node, &mut StdRng::seed_from_u64(1)).unwrap().with_timeout(TIMEOUT)
}

async fn write(client: &Client, kind: BucketKind, value: &'static str) -> Result<(), RequestError> {
    let bucket = client.bucket(kind.name());
    match kind {
        BucketKind::Register => Ok(bucket.write("k", value).await.map(drop)?),
        _ => bucket.put("k", value).await.map(drop),
    }
}

async fn read(client: &Client, kind: BucketKind) -> Option<Bytes> {
    let bucket = client.bucket(kind.name());
    match kind {
        BucketKind::Register => bucket.read("k").await.unwrap().map(|found| found.value),
        _ => bucket.consistency(All).get("k").await.unwrap().siblings.pop().map(|found| found.value),
    }
}

/// The link on which a write is lost until its client has written a newer value.
#[derive(Debug, Clone, Copy)]
enum BrokenLink {
    ToReplica,
    ToForwardingNode,
    BehindForwardingNode,
}

/// Returns the kinds of bucket in which the late write replaces the newer one.
async fn kinds_with_old_value(link: BrokenLink) -> Vec<BucketKind> {
    let cluster = cluster_with_buckets().await;
    let located = cluster.at("a").locate("k").await.unwrap();
    let (replica, forwarder) = (located.owners[0].as_str(), located.fallbacks[0].as_str());
    let (contact, from, to) = match link {
        BrokenLink::ToReplica => (replica, HOST, vec![replica]),
        BrokenLink::ToForwardingNode => (forwarder, HOST, vec![forwarder]),
        BrokenLink::BehindForwardingNode => {
            (forwarder, forwarder, located.owners.iter().map(String::as_str).collect())
        }
    };
    let old = remote_client(&cluster, contact);
    for kind in KINDS {
        write(&old.clone().with_timeout(SETTLE_TIME), kind, "first").await.unwrap();
    }

    cluster.nodes.network().block(&NodeSelector::nodes([from]), &NodeSelector::nodes(to));
    for result in join_all(KINDS.map(|kind| write(&old, kind, "old"))).await {
        result.unwrap_err();
    }
    let new = cluster.at(&located.owners[1]);
    for kind in KINDS {
        write(new, kind, "new").await.unwrap();
    }
    cluster.heal().await;

    let values = join_all(KINDS.map(|kind| read(new, kind))).await;
    KINDS
        .into_iter()
        .zip(values)
        .filter(|(_, value)| *value != Some("new".into()))
        .map(|(kind, _)| kind)
        .collect()
}

#[test]
fn write_that_the_network_has_delayed_replaces_no_later_write() {
    for link in [BrokenLink::ToReplica, BrokenLink::ToForwardingNode, BrokenLink::BehindForwardingNode] {
        let play = || virtual_time_runtime().block_on(kinds_with_old_value(link));
        assert_eq!(play(), [], "{link:?}");
        // A register's proposer does not forward, and gives up at its timeout.
        let expected = if matches!(link, BrokenLink::BehindForwardingNode) { &KINDS[..2] } else { &KINDS };
        assert_eq!(SafetyRule::WriteDeadline.with_disabled(play), expected, "{link:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn first_write_of_a_client_has_a_deadline() {
    let cluster = cluster_with_buckets().await;
    let client = remote_client(&cluster, "a").with_timeout(Duration::from_secs(2));
    let [host, node] = [HOST, "a"].map(|name| NodeSelector::nodes([name]));
    // Some of these delays let the client connect, but not write, within its timeout.
    for latency_ms in (300..1500).step_by(200) {
        let latency = Latency::Fixed(Duration::from_millis(latency_ms));
        cluster.nodes.network().set_links(&host, &node, LinkFaults { latency, ..LinkFaults::default() });
        let new_client = client.pinned_to(cluster.nodes.node("a").unwrap().address()).unwrap();
        write(&new_client, BucketKind::Lww, "old").await.ok();
        write(cluster.at("b"), BucketKind::Lww, "new").await.unwrap();
        sleep(SETTLE_TIME).await;
        assert_eq!(read(cluster.at("b"), BucketKind::Lww).await.unwrap(), "new", "{latency_ms} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn register_write_that_loses_its_connection_times_out_after_its_deadline() {
    let cluster = cluster_with_buckets().await;
    let [host, node] = [HOST, "a"].map(|name| NodeSelector::nodes([name]));
    let set_latency = |millis| {
        let latency = Latency::Fixed(Duration::from_millis(millis));
        cluster.nodes.network().set_links(&host, &node, LinkFaults { latency, ..LinkFaults::default() });
    };
    let client = remote_client(&cluster, "a");
    // The client closes a connection that has been silent for 400 ms.
    for latency_ms in (450..800).step_by(50) {
        set_latency(1);
        write(&client.clone().with_timeout(SETTLE_TIME), BucketKind::Register, "first").await.unwrap();
        sleep(SETTLE_TIME).await;
        set_latency(latency_ms);
        write(&client, BucketKind::Register, "old").await.unwrap_err();
        write(cluster.at("b"), BucketKind::Register, "new").await.unwrap();
        sleep(SETTLE_TIME).await;
        assert_eq!(read(cluster.at("b"), BucketKind::Register).await.unwrap(), "new", "{latency_ms} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn passed_deadline_is_a_rejection_that_changes_nothing() {
    let cluster = cluster_with_buckets().await;
    for node in ["a", "b", "c", "d"] {
        let client = cluster.at(node).clone().with_deadline(Some(1));
        for kind in KINDS {
            let error = timeout(TIMEOUT, write(&client, kind, "late")).await.unwrap().unwrap_err();
            assert_eq!(error.code(), ErrorCode::Unavailable, "{kind} through {node}: {error}");
            assert_eq!(read(cluster.at(node), kind).await, None);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn client_recovers_from_a_jump_of_the_time() {
    let mut cluster = cluster_with_buckets().await;
    let client = remote_client(&cluster, "a").with_timeout(Duration::from_secs(5));
    for (hours, kind) in [0, 1, 2, 3, -1, 4].into_iter().zip(KINDS.into_iter().cycle()) {
        for node in ["a", "b", "c", "d"] {
            cluster.nodes.set_clock(node, ClockOffset::from_nanos(hours * 3_600_000_000_000));
        }
        sleep(8 * SETTLE_TIME).await;
        write(&client, kind, "value").await.unwrap();
    }
}
