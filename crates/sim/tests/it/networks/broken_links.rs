//! The status, the metrics and the requests of a cluster in which one link fails.

use std::time::Duration;

use chinwag_client::Client;
use chinwag_client::admin::{ClusterHealth, LinkState};
use chinwag_client::metrics::prometheus_text;
use chinwag_fuzz_net::{Latency, LinkFaults};
use chinwag_node::Config;
use chinwag_node::membership::{Name, Partitions};
use tokio::time::sleep;

use super::{nodes, start};
use crate::support::{RestartableCluster, poll_until};

#[tokio::test(start_paused = true)]
async fn cut_link_is_reported_and_makes_the_third_node_unsafe_to_stop() {
    let cluster = start(|_| ()).await;
    let status = async |name| cluster.client(name).admin().probed_status().await.unwrap();
    cluster.nodes.network().block(&nodes("b"), &nodes("c"));
    poll_until("an idle node notices the cut", async || {
        prometheus_text(&cluster.client("b").metrics().await.unwrap())
            .contains("chinwag_links{state=\"failing\"} 1")
    })
    .await;
    let at_a = status("a").await;
    assert!(at_a.warnings.concat().contains("these links are failing: b to c"), "{at_a:?}");
    assert!(at_a.unsafe_to_stop.concat().contains("4 partitions would have no quorum"), "{at_a:?}");
    let at_b = status("b").await.warnings.concat();
    assert!(at_b.contains("other nodes reach it") && !at_b.contains("cluster remove"), "{at_b}");

    cluster.nodes.network().heal();
    poll_until("the link has recovered", async || {
        let status = status("a").await;
        status.warnings.is_empty() && status.unsafe_to_stop.is_empty()
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn check_does_not_reuse_the_probes_from_just_before_a_cut() {
    let cluster = start(|_| ()).await;
    let is_safe =
        async || cluster.client("a").admin().probed_status().await.unwrap().unsafe_to_stop.is_empty();
    poll_until("a is safe to stop", &is_safe).await;
    cluster.nodes.network().block(&nodes("b"), &nodes("c"));
    assert!(!is_safe().await);
}

#[tokio::test(start_paused = true)]
async fn health_has_the_same_meaning_at_every_size() {
    for size in [3, 6] {
        let configure = |config: &mut Config| config.parameters.partitions = Partitions::new(8).unwrap();
        let mut cluster = RestartableCluster::start(&["a", "b", "c", "d", "e", "f"][..size], configure).await;
        let client = cluster.client("a");
        let health = async || {
            sleep(Duration::from_secs(1)).await;
            client.admin().status().await.unwrap().health()
        };
        poll_until("the cluster is healthy", async || health().await == ClusterHealth::Healthy).await;
        let links = client.admin().links().await.unwrap().links;
        let has_unprobed_link = links["a"].values().any(|link| link.state == LinkState::Unknown);
        assert_eq!(has_unprobed_link, size > 5, "the status of a large cluster must not probe");
        assert!(client.admin().status().await.unwrap().needs_probe);
        assert_eq!(client.admin().probed_status().await.unwrap().unsafe_to_stop, [""; 0]);

        cluster.nodes.network().block(&nodes("b"), &nodes("c"));
        poll_until("the cut shows", async || health().await == ClusterHealth::Degraded).await;
        cluster.nodes.network().heal();
        poll_until("the link has recovered", async || health().await == ClusterHealth::Healthy).await;
        cluster.nodes.kill("c").await.unwrap();
        assert_eq!(health().await, ClusterHealth::Degraded);
    }
}

#[tokio::test(start_paused = true)]
async fn links_of_a_coordinator_outside_the_ring_count_for_a_stop() {
    let mut cluster = start(|_| ()).await;
    let mut waiting = Config::new(Name::new("d").unwrap(), cluster.nodes.address("d"));
    waiting.seeds.clone_from(&cluster.configs["a"].seeds);
    waiting.parameters = cluster.configs["a"].parameters.clone();
    waiting.placement.joins_manually = true;
    let client = Client::in_process(Box::pin(cluster.nodes.start(waiting)).await.unwrap().in_process());
    let reasons = async || cluster.client("a").admin().probed_status().await.unwrap().unsafe_to_stop.concat();
    poll_until("the node coordinates requests", async || client.get("key").await.is_ok()).await;
    assert_eq!(reasons().await, "");
    cluster.nodes.network().block(&nodes("d"), &nodes("c"));
    poll_until("the cut forbids the stop", async || reasons().await.contains("d is not known to reach c"))
        .await;
}

#[tokio::test(start_paused = true)]
async fn links_have_the_planted_round_trip_time_and_loss() {
    let cluster = start(|_| ()).await;
    let network = cluster.nodes.network();
    network.set_links(
        &nodes("a"),
        &nodes("b"),
        LinkFaults { latency: Latency::Fixed(Duration::from_millis(50)), ..LinkFaults::default() },
    );
    network.set_links(&nodes("b"), &nodes("c"), LinkFaults { drop: 0.3, ..LinkFaults::default() });
    sleep(Duration::from_secs(20)).await;
    let mut losses = Vec::new();
    let mut delayed = None;
    for _ in 0..10 {
        let links = cluster.client("a").admin().links().await.unwrap().links;
        losses.extend(links["b"]["c"].loss_percent);
        delayed = Some(links["a"]["b"]);
        sleep(Duration::from_secs(1)).await;
    }
    let delayed = delayed.unwrap();
    assert_eq!((delayed.state, delayed.loss_percent), (LinkState::Healthy, Some(0)));
    assert!(delayed.round_trip_us.unwrap().abs_diff(50_000) < 3000, "{delayed:?}");
    assert!((losses.iter().sum::<u64>() / losses.len() as u64).abs_diff(30) <= 5, "{losses:?}");
    let status = cluster.client("a").admin().status().await.unwrap();
    assert!(status.stop_warnings.concat().contains("lose packets: b to c"), "{status:?}");
}

#[tokio::test(start_paused = true)]
async fn listing_waits_for_a_replica_that_pauses() {
    let mut cluster = start(|_| ()).await;
    cluster.client("a").put("key", "value").await.unwrap();
    cluster.nodes.stop("c").await.unwrap();
    cluster.nodes.pause("b", Duration::from_secs(3));
    let page = cluster.client("a").list("").await.unwrap();
    assert_eq!((page.keys.len(), page.incomplete), (1, None));
}
