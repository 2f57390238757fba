//! The choice of a coordinator when the disks of a key's primaries differ in speed.

use std::time::Duration;

use chinwag_client::{Client, Consistency, Guarantees};
use tokio::time::sleep;

use super::{Cluster, SYNC, latency, pipeline};
use crate::support::values;

const FAST_SYNC: Duration = Duration::from_millis(1);
/// A put that has waited for no slow disk takes less than this time.
const FAST_PUT: Duration = Duration::from_millis(15);
/// The number of puts after which a node has noticed a change.
const LEARNING_PUTS: usize = 6;

/// Sends `count` puts, and returns the actor that has coordinated each.
async fn coordinators(client: &Client, count: usize) -> Vec<u64> {
    let mut actors = Vec::new();
    for _ in 0..count {
        actors.push(client.put("key", "value").await.unwrap().dot.0);
        sleep(2 * SYNC).await;
    }
    actors
}

/// Starts three nodes, of which `a` has noticed that its disk is slow. Also returns the actor of `a`.
async fn start_with_slow_disk() -> (Cluster, u64) {
    let cluster = Cluster::start(3, 1).await;
    cluster.set_sync_time("abc", FAST_SYNC);
    let own = coordinators(&cluster.client('a'), LEARNING_PUTS).await[0];
    cluster.set_sync_time("a", SYNC);
    assert_ne!(coordinators(&cluster.client('a'), LEARNING_PUTS).await.last(), Some(&own));
    (cluster, own)
}

#[tokio::test(start_paused = true)]
async fn no_kind_of_write_waits_for_the_slow_disk_of_its_node() {
    let (cluster, _) = start_with_slow_disk().await;
    let lww = cluster.client('a');
    let (siblings, typed) = (lww.bucket("siblings"), lww.bucket("typed"));
    let context = siblings.put("key", "value").await.unwrap().context;
    let mut session = lww.session(Guarantees::READ_YOUR_WRITES);
    let gateway = cluster.gateway('a');
    let latencies = [
        latency(lww.put("key", "value")).await,
        latency(lww.put("key", "value").consistency(Consistency::One)).await,
        latency(lww.delete("key", None)).await,
        latency(siblings.put("other", "value")).await,
        latency(siblings.delete("key", context)).await,
        latency(typed.increment_field("key", "field", 1)).await,
        latency(session.put("key", "in session")).await,
        pipeline(&gateway, &["SET string value".to_owned()]).await.1,
    ];
    assert!(latencies.iter().all(|&latency| latency < FAST_PUT), "{latencies:?}");
    assert_eq!(session.get("key").await.unwrap().siblings[0].value, "in session");
}

#[tokio::test(start_paused = true)]
async fn node_coordinates_again_when_its_disk_recovers_or_all_disks_are_slow() {
    for (names, sync_time) in [("a", FAST_SYNC), ("bc", SYNC), ("b", SYNC)] {
        let (cluster, own) = start_with_slow_disk().await;
        cluster.set_sync_time(names, sync_time);
        coordinators(&cluster.client('a'), LEARNING_PUTS).await;
        assert_eq!(coordinators(&cluster.client('a'), 10).await, [own; 10], "{names}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_put_is_passed_on_when_all_disks_become_slow_together() {
    let cluster = Cluster::start(3, 1).await;
    let client = cluster.client('a');
    let own = coordinators(&client, LEARNING_PUTS).await[0];
    cluster.set_sync_time("abc", SYNC);
    coordinators(&cluster.client('b'), LEARNING_PUTS).await;
    let written = client.put_many((0..300).map(|key| (key.to_string(), "value", None))).await.unwrap();
    assert!(written.iter().all(|result| result.dot.0 == own));
    assert_eq!(coordinators(&client, 10).await, [own; 10]);
}

#[tokio::test(start_paused = true)]
async fn put_is_not_passed_on_if_that_would_be_slower() {
    let (cluster, own) = start_with_slow_disk().await;
    let client = cluster.client('a');
    assert_eq!(coordinators(&client.consistency(Consistency::All), 3).await, [own; 3]);
    cluster.set_round_trip("a", "bc", Duration::from_millis(30));
    coordinators(&client, LEARNING_PUTS).await;
    assert_eq!(coordinators(&client, 10).await, [own; 10]);
}

#[tokio::test(start_paused = true)]
async fn slow_node_coordinates_in_a_network_partition() {
    for (groups, level) in [
        (["ab", "c"], Consistency::Quorum),
        (["ac", "b"], Consistency::Quorum),
        (["a", "bc"], Consistency::One),
    ] {
        let (cluster, _) = start_with_slow_disk().await;
        let client = Client::in_process(cluster.node('a').in_process()).bucket("lww").consistency(level);
        cluster.node('a').net.faults().partition(groups.map(|names| names.chars().map(String::from)));
        for _ in 0..20 {
            assert!(latency(client.put("key", "value")).await < 4 * SYNC, "{groups:?}");
            sleep(SYNC).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn forwarded_put_does_not_wait_for_a_slow_first_primary() {
    let cluster = Cluster::start(4, 1).await;
    let owners = cluster.client('a').locate("key").await.unwrap().owners;
    let outsider = ('a'..='d').find(|name| !owners.contains(&name.to_string())).unwrap();
    let client = cluster.client(outsider);
    cluster.set_sync_time(&owners[0], SYNC);
    coordinators(&client, LEARNING_PUTS).await;
    for _ in 0..10 {
        assert!(latency(client.put("key", "value")).await < FAST_PUT);
        sleep(SYNC).await;
    }
}

#[tokio::test(start_paused = true)]
async fn puts_of_one_key_stay_in_order_when_their_coordinator_changes() {
    let (cluster, own) = start_with_slow_disk().await;
    let client = cluster.client('a');
    // A put at `all` gains nothing from another coordinator, but must not pass the put before it.
    let passed = client.put("key", "first");
    let local = client.put("key", "second").consistency(Consistency::All);
    let written = chinwag_client::batch([passed, local]).await.unwrap();
    assert_eq!([written[0].dot.0 == own, written[1].dot.0 == own], [false, true]);
    assert_eq!(values(&client, "key").await, ["second"]);

    client.put_many((0..300).map(|index| ("key", index.to_string(), None))).await.unwrap();
    assert_eq!(values(&client, "key").await, ["299"]);
}
