//! QUIC's loss detection on links with a round trip of 40 ms that reorder or lose packets.

use std::time::Duration;

use chinwag_client::Client;
use chinwag_fuzz_net::{Latency, LinkFaults, NodeSelector};
use futures_util::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{Instant, sleep};

use super::{latency, nodes, start};
use crate::support::{CLIENT_HOST, SmallCluster, TestNet, until};

const ROUND_TRIP: Duration = Duration::from_millis(40);
const KEYS: u64 = 3;

fn link(reorder: f64) -> LinkFaults {
    LinkFaults {
        latency: Latency::Fixed(ROUND_TRIP / 2),
        reorder,
        reorder_by: Duration::from_millis(3),
        ..LinkFaults::default()
    }
}

/// Writes large values, and returns the time that the puts take.
async fn write_values(client: &Client) -> Duration {
    let began = Instant::now();
    let mut value = vec![0; 1_000_000];
    StdRng::seed_from_u64(1).fill(&mut value[..]);
    for key in 0..KEYS {
        client.put(key.to_string(), value.clone()).await.unwrap();
    }
    began.elapsed()
}

/// Starts one node, and connects a client to that node over a link with `faults`.
async fn connect(faults: LinkFaults) -> (SmallCluster, Client) {
    let cluster = SmallCluster::start(&TestNet::new(), "a", 1, 4, 0).await;
    let hosts = NodeSelector::nodes(["a", CLIENT_HOST].map(String::from));
    cluster.net.faults().set_links(&hosts, &hosts, faults);
    let client = cluster.client();
    client.members().await.unwrap();
    (cluster, client)
}

async fn assert_rate_is_kept(transfer: impl AsyncFn(LinkFaults) -> Duration) {
    let in_order = transfer(link(0.0)).await;
    let reordered = transfer(link(0.02)).await;
    assert!(in_order.div_duration_f64(reordered) >= 0.7, "{in_order:?} {reordered:?}");
}

#[tokio::test(start_paused = true)]
async fn repair_keeps_its_rate_although_packets_are_reordered() {
    assert_rate_is_kept(async |faults| {
        let mut cluster = start(|_| ()).await;
        cluster.nodes.stop("c").await.unwrap();
        write_values(&cluster.client("a")).await;
        cluster.nodes.network().set_links(&nodes("abc"), &nodes("abc"), faults);
        cluster.restart(&["c"]).await;
        let began = Instant::now();
        let store = |name| cluster.nodes.node(name).unwrap().store();
        until("c has all keys", || store("c").len() == store("a").len()).await;
        began.elapsed()
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn client_keeps_its_rate_although_packets_are_reordered() {
    assert_rate_is_kept(async |faults| {
        let (_cluster, client) = connect(faults).await;
        write_values(&client).await
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn lost_packets_delay_requests_by_few_round_trips() {
    let (_cluster, client) = connect(LinkFaults { drop: 0.01, ..link(0.0) }).await;
    let gets = (0..1000).map(async |index| {
        sleep(Duration::from_millis(2 * index)).await;
        latency(client.get("key")).await
    });
    let mut latencies = join_all(gets).await;
    latencies.sort_unstable();
    assert!(latencies[990] < 4 * ROUND_TRIP, "{:?}", &latencies[990..]);
}
