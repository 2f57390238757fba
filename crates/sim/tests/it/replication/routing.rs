//! Tests that clients route requests to the primaries of their keys, and fail over when one stops.

use std::assert_matches;
use std::sync::Arc;

use chinwag_client::wire::MemberState;
use chinwag_client::{Client, Consistency, ErrorCode, ErrorResponse, RequestError};
use chinwag_node::storage::MemoryEngine;
use futures_util::future::join_all;
use tokio::time::timeout;

use crate::support::{
    TIMEOUT, TestNet, TestNode, client, cluster_client, quiet_config, until, until_converged,
};

const KEYS: usize = 100;

fn keys() -> impl Iterator<Item = String> {
    (0..KEYS).map(|number| format!("key{number}"))
}

/// Returns the number of requests that reached a node which is not a primary of their key.
async fn hops(clients: &[Client]) -> u64 {
    counts(clients, "chinwag_requests_hops_total").await.into_iter().sum()
}

/// Returns the sum of a metric's samples on each node.
async fn counts(clients: &[Client], name: &str) -> Vec<u64> {
    let mut counts = Vec::new();
    for client in clients {
        let metrics = client.metrics().await.unwrap();
        let metric = metrics.iter().find(|it| it.name == name).unwrap();
        counts.push(metric.samples.iter().map(|it| it.value).sum());
    }
    counts
}

/// Returns a key whose first primary is the node `name`.
async fn owned_first_by(client: &Client, name: &str) -> Option<String> {
    for key in keys() {
        if client.locate(key.clone()).await.unwrap().owners[0] == name {
            return Some(key);
        }
    }
    None
}

fn has_left(node: &TestNode, name: &str) -> bool {
    node.members().iter().any(|it| it.name == name && it.state == MemberState::Left)
}

/// Reads all keys repeatedly until every request goes directly to a primary.
async fn warm_up(client: &Client, clients: &[Client]) {
    let mut before = None;
    let mut now = hops(clients).await;
    while before != Some(now) {
        for key in keys() {
            client.get(key).await.unwrap();
        }
        (before, now) = (Some(now), hops(clients).await);
    }
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn client_routes_to_primaries_and_fails_over_when_one_stops() {
    let net = TestNet::new();
    let mut nodes: Vec<TestNode> = Vec::new();
    for name in ["a", "b", "c", "d", "e", "f"] {
        let seeds: Vec<&TestNode> = nodes.first().into_iter().collect();
        nodes.push(net.start(quiet_config(name, 3, &seeds), Arc::new(MemoryEngine::new())).await);
    }
    until_converged(&nodes.iter().collect::<Vec<_>>()).await;
    let clients: Vec<Client> = nodes.iter().map(client).collect();
    let application = cluster_client(&nodes[0]);
    timeout(TIMEOUT, warm_up(&application, &clients)).await.expect("the client finds the owners");

    let before = hops(&clients).await;
    assert!(before > 0, "at first it knew one member alone");
    for key in keys() {
        let first = application.put(key.clone(), "first").await.unwrap();
        let second = application.put(key.clone(), "second").context(first.context).await.unwrap();
        assert_eq!(second.dot.0, first.dot.0, "the same owner takes all writes of a key");
        assert_eq!(application.get(key).await.unwrap().siblings[0].value, "second");
    }
    // A get takes as many peer requests as in a cluster of three. Occasional time requests add to the count.
    let requests = || nodes.iter().map(|it| it.activity().peer_requests).sum::<u64>();
    let each_get_asks_two = async {
        for key in keys() {
            let mut before = None;
            while before.is_none_or(|before| requests() != before + 2) {
                before = Some(requests());
                application.get(key.clone()).await.unwrap();
            }
        }
    };
    timeout(TIMEOUT, each_get_asks_two).await.expect("a get takes two requests between members");
    // Concurrent gets are batched to a few nodes, and still go to primaries.
    let requests_before = counts(&clients, "chinwag_requests_total").await;
    assert!(
        join_all(keys().take(30).map(|key| application.get(key).into_future()))
            .await
            .iter()
            .all(Result::is_ok)
    );
    let coordinated = counts(&clients, "chinwag_requests_total").await.into_iter().zip(requests_before);
    let idle = coordinated.filter(|(now, before)| now == before).count();
    assert!(idle >= 2, "any four of the six own all keys, and only {idle} were not asked");
    assert_eq!(hops(&clients).await, before);

    let last = nodes.pop().unwrap();
    let key = owned_first_by(&clients[0], "f").await.expect("it has its share of the keys");
    last.shutdown().await;
    // Read first, because a write in flight when its connection closes would have an unknown outcome.
    for key in keys() {
        assert_eq!(application.get(key).await.unwrap().siblings[0].value, "second");
    }
    for key in keys() {
        application.put(key, "third").await.unwrap();
    }

    until("all know that it has left", || nodes.iter().all(|it| has_left(it, "f"))).await;
    let strict = application.put(key, "fourth").consistency(Consistency::All).strict(true).await;
    assert_matches!(
        strict,
        Err(RequestError::Response(ErrorResponse { code: ErrorCode::Unavailable, .. })),
        "no member can do it: {strict:?}"
    );
}
