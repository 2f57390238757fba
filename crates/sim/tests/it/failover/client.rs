//! The retries and the failover of the Rust client.

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::Duration;

use chinwag_client::{Consistency, Expectation, KeySelector, RegisterError, RequestError, Routing};
use chinwag_fuzz_net::NodeSelector;
use tokio::time::{Instant, sleep};

use super::{LONG_TIMEOUT, start_cluster};
use crate::support::{CLIENT_HOST, client, values};

#[tokio::test(start_paused = true)]
async fn first_request_does_not_wait_for_the_handshake_timeouts_of_dead_addresses() {
    let cluster = start_cluster("abc").await;
    cluster.drop_responses("ab");
    cluster.application().put("key", "value").timeout(Duration::from_secs(1)).await.unwrap();
    assert_eq!(values(&client(&cluster.nodes[&'c']), "key").await, ["value"]);
}

#[tokio::test(start_paused = true)]
async fn client_without_a_reachable_node_fails_fast_and_reconnects_later() {
    let cluster = start_cluster("abc").await;
    let application = cluster.application();
    cluster.drop_responses("abc");
    let error = application.put("key", "rejected").await.unwrap_err();
    assert!(matches!(error, RequestError::Connect { .. }) && error.nothing_changed(), "{error:?}");
    let failed_at = Instant::now();
    application.put("key", "rejected").await.unwrap_err();
    assert_eq!(failed_at.elapsed(), Duration::ZERO);

    cluster.net.faults().heal();
    sleep(Duration::from_secs(1)).await;
    application.put("key", "value").await.unwrap();
    assert_eq!(values(&application, "key").await, ["value"]);
}

#[tokio::test(start_paused = true)]
async fn lost_connection_repeats_a_get_but_neither_a_put_nor_an_increment() {
    let cluster = start_cluster("abc").await;
    let application = cluster.application().with_timeout(LONG_TIMEOUT);
    let typed = application.bucket("typed");
    application.put("old", "value").await.unwrap();
    typed.bucket_kind().await.unwrap();
    cluster.drop_responses("a");
    let (read, put, increment) = tokio::join!(
        values(&application, "old"),
        application.put("new", "value"),
        typed.increment("count", 1)
    );
    assert_eq!(read, ["value"]);
    for error in [put.unwrap_err(), increment.unwrap_err()] {
        assert!(!error.nothing_changed(), "{error:?}");
    }
    assert_eq!(values(&application, "new").await, ["value"]);
    assert_eq!(typed.increment("count", 1).await.unwrap(), 2);
}

#[tokio::test(start_paused = true)]
async fn put_that_an_isolated_replica_rejects_goes_to_another_node() {
    let cluster = start_cluster("abcd").await;
    let first = cluster.first_replica().await;
    let (_, contact) = cluster.nodes.iter().find(|(name, _)| name.to_string() != first).unwrap();
    let application = cluster.net.routing_client(&[contact.address()]);
    let direct = client(&cluster.nodes[&first.parse::<char>().unwrap()]);
    let (first_actor, _) = direct.put("other", "value").await.unwrap().dot;
    // These requests make the client fetch the ring and connect to the first replica.
    for _ in 0..20 {
        application.get("key").await.unwrap();
    }
    assert_eq!(application.put("other", "value").await.unwrap().dot.0, first_actor);

    cluster.isolate(&first).await;
    assert!(direct.put("key", "rejected").await.unwrap_err().nothing_changed());
    application.put("key", "value").await.unwrap();
    assert_eq!(values(&application, "key").await, ["value"]);
}

#[tokio::test(start_paused = true)]
async fn compare_and_set_with_a_lost_response_is_retried_elsewhere_and_applied_once() {
    let cluster = start_cluster("abc").await;
    let registers = cluster.application().bucket("registers");
    let version = registers.write("key", "first").await.unwrap();
    cluster.drop_responses(&cluster.first_replica().await);
    let started_at = Instant::now();
    assert_eq!(registers.cas("key", Expectation::Version(version), "second").await.unwrap(), version + 1);
    assert!(started_at.elapsed() > Duration::from_millis(500), "the first attempt must time out");
    assert_eq!(registers.read("key").await.unwrap().unwrap().version, version + 1);
}

#[tokio::test(start_paused = true)]
async fn register_write_without_any_response_is_unknown_and_can_be_resolved() {
    let cluster = start_cluster("abc").await;
    let registers = cluster.application().bucket("registers");
    let version = registers.write("key", "first").await.unwrap();
    cluster.drop_responses("abc");
    let result = registers.write("key", "second").await;
    let Err(RegisterError::Unknown { id, .. }) = result else { panic!("{result:?}") };
    cluster.net.faults().heal();
    assert_eq!(registers.resolve("key", id).await.unwrap(), Some(version + 1));
}

#[tokio::test(start_paused = true)]
async fn update_retries_its_write_without_merging_its_own_result() {
    let cluster = start_cluster("abc").await;
    let application = cluster.application().with_timeout(LONG_TIMEOUT);
    application.update("key", |_| Ok("value".into())).await.unwrap();
    let faults = cluster.net.faults();
    let update = application.update("key", |old| {
        // The read has succeeded, so only the response to the write is lost.
        faults.block(&NodeSelector::nodes(["a"]), &NodeSelector::nodes([CLIENT_HOST]));
        Ok([&old[0][..], b"!"].concat().into())
    });
    assert_eq!(update.await.unwrap(), "value!");
    assert_eq!(values(&application, "key").await, ["value!"]);
}

#[tokio::test(start_paused = true)]
async fn watch_continues_on_another_node_when_its_contact_is_isolated() {
    let cluster = start_cluster("abc").await;
    let mut watch = cluster.application().watch(KeySelector::One("key".into()));
    assert!(watch.next().await.unwrap().is_reset);
    cluster.isolate("a").await;
    client(&cluster.nodes[&'b']).put("key", "value").await.unwrap();
    let changes = watch.poll(LONG_TIMEOUT).await.unwrap();
    assert_matches!(&changes.entries[..], [entry] if entry.exists(), "{changes:?}");
}

#[tokio::test(start_paused = true)]
async fn chosen_routing_applies_from_the_first_request_although_every_node_has_every_key() {
    let cluster = start_cluster("abc").await;
    let owners = cluster.client().locate("key").await.unwrap().owners;
    let contact = cluster.nodes[&owners[2].parse::<char>().unwrap()].address();
    let coordinators = async |routing, requests| {
        let application = cluster.net.routing_client(&[contact]).consistency(Consistency::One);
        application.set_routing(routing);
        let mut names = BTreeSet::new();
        for other_key in 0..requests {
            // The request for another key must not attract the read to its own connection.
            let (_, read) = tokio::join!(
                application.get(format!("{other_key}")),
                application.get("key").include_metadata(true)
            );
            names.extend(read.unwrap().metadata.unwrap().replicas);
        }
        Vec::from_iter(names)
    };
    assert_eq!(coordinators(Routing::Automatic, 10).await, owners[2..]);
    assert_eq!(coordinators(Routing::FirstReplica, 10).await, owners[..1]);
    assert_eq!(coordinators(Routing::RandomReplica, 100).await, ["a", "b", "c"]);
    cluster.drop_responses(&owners[0]);
    assert_eq!(coordinators(Routing::FirstReplica, 10).await, owners[1..2]);
}
