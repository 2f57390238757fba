//! Clients find the owners of their keys, and do without one that is gone.

use std::sync::Arc;
use std::time::Duration;

use chinwag_client::wire::MemberState;
use chinwag_client::{Client, Consistency, RequestError};
use chinwag_node::Node;
use chinwag_node::storage::MemoryEngine;
use futures_util::future::join_all;
use tokio::time::timeout;

use super::support::{acquainted, application, client, quiet, start, until};

const KEYS: usize = 100;
/// What a test waits for takes milliseconds; the machine may be busy.
const PATIENCE: Duration = Duration::from_secs(60);

fn keys() -> impl Iterator<Item = String> {
    (0..KEYS).map(|number| format!("key{number}"))
}

/// How many requests came to a member that does not own their key.
async fn hops(members: &[Client]) -> u64 {
    counts(members, "chinwag_requests_hops_total").await.into_iter().sum()
}

/// Of each member, the sum of a metric's samples.
async fn counts(members: &[Client], name: &str) -> Vec<u64> {
    let mut counts = Vec::new();
    for member in members {
        let metrics = member.metrics().await.unwrap();
        let metric = metrics.iter().find(|it| it.name == name).unwrap();
        counts.push(metric.samples.iter().map(|it| it.value).sum());
    }
    counts
}

/// A key that this member is asked for first.
async fn owned_first_by(client: &Client, name: &str) -> Option<String> {
    for key in keys() {
        if client.locate(key.clone()).await.unwrap().owners[0] == name {
            return Some(key);
        }
    }
    None
}

fn has_left(node: &Node, name: &str) -> bool {
    node.members().iter().any(|it| it.name == name && it.state == MemberState::Left)
}

/// Asks for all keys until this takes no hop.
async fn warm_up(client: &Client, members: &[Client]) {
    let (mut before, mut now) = (None, hops(members).await);
    while before != Some(now) {
        for key in keys() {
            client.get(key).await.unwrap();
        }
        (before, now) = (Some(now), hops(members).await);
    }
}

#[tokio::test]
async fn a_client_asks_the_owners_of_its_keys_and_goes_on_without_one_that_has_stopped() {
    let mut nodes: Vec<Node> = Vec::new();
    for name in ["a", "b", "c", "d", "e", "f"] {
        let seeds: Vec<&Node> = nodes.first().into_iter().collect();
        nodes.push(start(quiet(name, 3, &seeds), Arc::new(MemoryEngine::new())).await);
    }
    acquainted(&nodes.iter().collect::<Vec<_>>()).await;
    let members: Vec<Client> = nodes.iter().map(client).collect();
    let application = application(&nodes[0]);
    timeout(PATIENCE, warm_up(&application, &members)).await.expect("the client finds the owners");

    let before = hops(&members).await;
    assert!(before > 0, "at first it knew one member alone");
    for key in keys() {
        let first = application.put(key.clone(), "first").await.unwrap();
        let second = application.put(key.clone(), "second").context(first.context).await.unwrap();
        assert_eq!(second.dot.0, first.dot.0, "the same owner takes all writes of a key");
        assert_eq!(application.get(key).await.unwrap().siblings[0].value, "second");
    }
    // As many as among three members. Now and then members ask each other for the time.
    let requests = || nodes.iter().map(|it| it.activity().member_requests).sum::<u64>();
    let each_get_asks_two = async {
        for key in keys() {
            let mut before = None;
            while before.is_none_or(|before| requests() != before + 2) {
                before = Some(requests());
                application.get(key.clone()).await.unwrap();
            }
        }
    };
    timeout(PATIENCE, each_get_asks_two).await.expect("a get takes two requests between members");
    // Gets that are made together keep together, and to owners.
    let asked = counts(&members, "chinwag_requests_total").await;
    assert!(
        join_all(keys().take(30).map(|key| application.get(key).into_future()))
            .await
            .iter()
            .all(Result::is_ok)
    );
    let coordinated = counts(&members, "chinwag_requests_total").await.into_iter().zip(asked);
    let idle = coordinated.filter(|(now, before)| now == before).count();
    assert!(idle >= 2, "any four of the six own all keys, and only {idle} were not asked");
    assert_eq!(hops(&members).await, before);

    let last = nodes.pop().unwrap();
    let key = owned_first_by(&members[0], "f").await.expect("it has its share of the keys");
    last.shutdown().await.unwrap();
    // Reads first: a write that was under way when its connection ended would be of unknown outcome.
    for key in keys() {
        assert_eq!(application.get(key).await.unwrap().siblings[0].value, "second");
    }
    for key in keys() {
        application.put(key, "third").await.unwrap();
    }

    until("all know that it has left", || nodes.iter().all(|it| has_left(it, "f"))).await;
    let strict = application.put(key, "fourth").consistency(Consistency::All).primaries(true).await;
    assert!(matches!(strict, Err(RequestError::Unavailable(_))), "no member can do it: {strict:?}");
}
