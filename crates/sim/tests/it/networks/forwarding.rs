//! The choice of a coordinator, by a client or by a node that forwards a put.

use std::time::Duration;

use chinwag_client::{Client, PutResult, RequestError, Routing};
use chinwag_fuzz_net::Slowdown;
use chinwag_node::membership::Partitions;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use tokio::time::sleep;

use super::{latency, set_round_trip};
use crate::support::{RestartableCluster, poll_until};

async fn put(client: &Client) -> Result<PutResult, RequestError> {
    client.put("key", "value").context(client.get("key").await?.context).await
}

/// Sends `count` puts, a second apart, and returns how many have taken more than `limit_ms`.
async fn count_slow_puts(client: &Client, count: u32, limit_ms: u128) -> u32 {
    let mut slow_puts = 0;
    for _ in 0..count {
        sleep(Duration::from_secs(1)).await;
        slow_puts += u32::from(latency(put(client)).await.as_millis() > limit_ms);
    }
    slow_puts
}

#[tokio::test(start_paused = true)]
async fn puts_are_not_forwarded_to_a_distant_or_slow_primary_until_it_recovers() {
    let names = ["a", "b", "c", "d"];
    let mut cluster = RestartableCluster::start(&names, |config| {
        config.parameters.partitions = Partitions::new(4).unwrap()
    })
    .await;
    let owners = cluster.client("a").locate("key").await.unwrap().owners;
    let first = &owners[0];
    let client = cluster.client(names.iter().find(|&name| owners.iter().all(|owner| owner != name)).unwrap());
    let first_actor = cluster.client(first).put("key", "value").await.unwrap().dot.0;

    for (round_trip_ms, factor) in [(300, 1), (0, 25_000)] {
        set_round_trip(&cluster, first, "abcd", round_trip_ms);
        cluster.nodes.set_slowdown(first, Slowdown::new(factor).unwrap());
        let slow_puts = count_slow_puts(&client, 10, 10).await;
        assert!(slow_puts <= 1, "{slow_puts}");

        set_round_trip(&cluster, first, "abcd", 0);
        cluster.nodes.set_slowdown(first, Slowdown::NONE);
        poll_until("the first primary coordinates again", async || {
            put(&client).await.unwrap().dot.0 == first_actor
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn clients_avoid_a_distant_or_slow_coordinator_until_it_recovers() {
    // With three nodes, automatic routing uses only the contact node.
    let cases = [(3, Routing::Automatic), (4, Routing::Automatic), (3, Routing::RandomReplica)];
    for (node_count, routing) in cases {
        let mut cluster = RestartableCluster::start(&["a", "b", "c", "d"][..node_count], |config| {
            config.parameters.partitions = Partitions::new(4).unwrap()
        })
        .await;
        let first = &cluster.client("a").locate("key").await.unwrap().owners[0];
        let first_actor = cluster.client(first).put("key", "value").await.unwrap().dot.0;
        let nodes = &mut cluster.nodes;
        let (endpoint, config) =
            nodes.testbed().client_host("z", nodes.secret(), &mut StdRng::seed_from_u64(1)).unwrap();
        let client = Client::with_quic_and_routing(endpoint, config, &[nodes.address(first)]).unwrap();
        client.set_routing(routing);
        put(&client).await.unwrap();

        for (round_trip_ms, factor) in [(300, 1), (0, 250_000)] {
            set_round_trip(&cluster, first, "abcdz", round_trip_ms);
            cluster.nodes.set_slowdown(first, Slowdown::new(factor).unwrap());
            let slow_puts = count_slow_puts(&client, 20, 100).await;
            assert!(
                slow_puts <= 1,
                "{slow_puts} with {node_count} nodes, {routing:?} and the factor {factor}"
            );

            set_round_trip(&cluster, first, "abcdz", 0);
            cluster.nodes.set_slowdown(first, Slowdown::NONE);
            poll_until("the node coordinates again", async || {
                put(&client).await.unwrap().dot.0 == first_actor
            })
            .await;
        }
    }
}
