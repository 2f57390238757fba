//! Tests that a slow link, replica or client delays only the requests that need it.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chinwag_client::{Client, Consistency, EndpointKind, ErrorCode};
use chinwag_fuzz_net::{Bandwidth, Latency, LinkFaults, NodeSelector, Slowdown};
use chinwag_protocol::codec;
use chinwag_protocol::frame::{Frame, framed};
use chinwag_protocol::wire::{Request, RoutingRequest};
use futures_util::future::{join_all, try_join_all};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{Instant, sleep, timeout};

use super::{latency, set_round_trip, start};
use crate::support::{RestartableCluster, until};

/// The quick suite uses a tenth of the bytes and a tenth of the bandwidth.
const VALUE_BYTES: usize = if cfg!(feature = "long") { 1_000_000 } else { 100_000 };
/// The memory for requests and responses at the lowest memory limit.
const POOL_BYTES: usize = 16 << 20;

fn value(length: usize) -> Bytes {
    let mut value = vec![0; length];
    StdRng::seed_from_u64(1).fill(&mut value[..]);
    value.into()
}

/// Starts three nodes with the lowest memory limit and without anti-entropy, and writes the key `small`.
async fn small_cluster() -> RestartableCluster {
    let cluster = start(|config| {
        config.limits.memory = 64 << 20;
        config.repair.anti_entropy = None;
    })
    .await;
    cluster.client("a").put("small", "1").consistency(Consistency::All).await.unwrap();
    cluster
}

/// Gives the link between `a` and `host` a round trip of 80 ms and a queue of `queue_ms`. One value takes 1.6 s, which is
/// 5 Mbit/s in the long suite.
fn limit(cluster: &RestartableCluster, host: &str, queue_ms: u64) {
    let rate = VALUE_BYTES as u64 * 5 / 8;
    let bandwidth =
        Some(Bandwidth { bytes_per_second: rate.try_into().unwrap(), queue_bytes: rate * queue_ms / 1000 });
    for ends in [["a", host], [host, "a"]] {
        let [from, to] = ends.map(|name| NodeSelector::nodes([name.to_owned()]));
        let faults = LinkFaults {
            bandwidth,
            latency: Latency::Fixed(Duration::from_millis(40)),
            ..LinkFaults::default()
        };
        cluster.nodes.network().set_links(&from, &to, faults);
    }
}

/// Returns clients on the host `remote`, each with its own connection to `a`.
fn remote_clients(cluster: &mut RestartableCluster, count: usize) -> Vec<Client> {
    let nodes = &mut cluster.nodes;
    let (endpoint, config) =
        nodes.testbed().client_host("remote", nodes.secret(), &mut StdRng::seed_from_u64(2)).unwrap();
    (0..count)
        .map(|_| Client::with_quic(endpoint.clone(), config.clone(), &[nodes.address("a")]).unwrap())
        .collect()
}

/// Returns the longest time that any of `count` consecutive gets of `small` takes. Every get must succeed.
async fn slowest_small_get(client: &Client, count: usize) -> Duration {
    let mut slowest = Duration::ZERO;
    for _ in 0..count {
        sleep(Duration::from_millis(100)).await;
        let began = Instant::now();
        assert!(client.get("small").await.unwrap().exists());
        slowest = slowest.max(began.elapsed());
    }
    slowest
}

/// Runs `measurement` while `workers` tasks repeat `load`. Each call of `load` gets a new number.
async fn beside<T>(workers: usize, load: impl AsyncFn(usize), measurement: impl Future<Output = T>) -> T {
    let calls = Cell::new(0);
    let repeat = async |_| loop {
        load(calls.replace(calls.get() + 1)).await;
        sleep(Duration::from_millis(10)).await;
    };
    tokio::select! {
        biased;
        result = measurement => result,
        _ = join_all((0..workers).map(repeat)) => unreachable!("the load never ends"),
    }
}

#[tokio::test(start_paused = true)]
async fn expired_writes_do_not_block_a_slow_link() {
    const KEYS: usize = if cfg!(feature = "long") { 60 } else { 20 };
    let mut cluster = start(|config| config.repair.anti_entropy = None).await;
    let client = cluster.client("a");
    client.put("small", "1").await.unwrap();
    limit(&cluster, "c", 400);
    let value = value(VALUE_BYTES);
    for key in 0..KEYS {
        client.put(key.to_string(), value.clone()).await.unwrap();
    }
    sleep(Duration::from_secs(10)).await;
    cluster.nodes.stop("b").await.unwrap();
    let slowest = slowest_small_get(&client, 60).await;
    assert!(slowest < Duration::from_millis(1500), "{slowest:?}");
    for keys in [KEYS / 2, KEYS] {
        until("c has the writes", || cluster.nodes.node("c").unwrap().store().len() > keys as u64).await;
    }
}

#[tokio::test(start_paused = true)]
async fn small_gets_pass_large_writes_on_a_link_between_nodes() {
    let cluster = small_cluster().await;
    limit(&cluster, "c", 400);
    let client = cluster.client("a").consistency(Consistency::All);
    let value = value(VALUE_BYTES);
    let put = async |key: usize| drop(client.put(key.to_string(), value.clone()).await);
    let slowest = beside(2, put, slowest_small_get(&client, 30)).await;
    assert!(slowest < Duration::from_millis(1500), "{slowest:?}");
}

#[tokio::test(start_paused = true)]
async fn client_that_retries_at_once_lets_its_send_queue_drain() {
    let mut cluster = small_cluster().await;
    let client = remote_clients(&mut cluster, 1).remove(0);
    client.get("small").await.unwrap();
    limit(&cluster, "remote", 100);
    let value = value(VALUE_BYTES);
    let earlier = join_all((0..40).map(|key| client.put(key.to_string(), value.clone()).into_future()));
    let retrying = async {
        sleep(Duration::from_secs(1)).await;
        let mut rejections = 0;
        let put = || client.put("late", value.clone()).timeout(Duration::from_millis(100));
        while put().await.is_err_and(|error| error.to_string().contains("can carry")) {
            rejections += 1;
            assert!(rejections < 100_000, "the retries keep the queue from draining");
        }
        rejections
    };
    assert!(tokio::join!(biased; earlier, retrying).1 > 0);
}

#[tokio::test(start_paused = true)]
async fn small_gets_pass_large_requests_and_responses_on_a_clients_connection() {
    let mut cluster = small_cluster().await;
    let value = value(VALUE_BYTES);
    cluster.client("a").put("large", value.clone()).await.unwrap();
    let client = remote_clients(&mut cluster, 1).remove(0);
    limit(&cluster, "remote", 100);
    for is_put in [false, true] {
        let load = async |key: usize| {
            if is_put {
                drop(client.put(key.to_string(), value.clone()).await)
            } else {
                drop(client.get("large").await)
            }
        };
        let slowest = beside(6, load, slowest_small_get(&client, 20)).await;
        assert!(slowest < Duration::from_millis(1500), "{is_put}: {slowest:?}");
        // The abandoned requests would need 10 s.
        sleep(Duration::from_secs(2)).await;
        assert_eq!(cluster.nodes.node("a").unwrap().request_memory().in_use(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn slow_readers_stay_within_the_memory_and_delay_no_other_client() {
    let mut cluster = small_cluster().await;
    let client = cluster.client("a");
    client.put("large", vec![0; 1_000_000]).consistency(Consistency::All).await.unwrap();
    let readers = remote_clients(&mut cluster, if cfg!(feature = "long") { 200 } else { 20 });
    join_all(readers.iter().map(|reader| slowest_small_get(reader, 1))).await;
    limit(&cluster, "remote", 400);
    let memory = cluster.nodes.node("a").unwrap().request_memory();
    let read = async |call: usize| drop(readers[call % readers.len()].get("large").await);
    let measurement = async {
        let mut peak = 0;
        for _ in 0..30 {
            assert!(slowest_small_get(&client, 1).await < Duration::from_millis(10));
            peak = peak.max(memory.in_use());
        }
        client.get("large").await.unwrap();
        peak
    };
    let peak = beside(readers.len(), read, measurement).await;
    assert!((POOL_BYTES / 2..POOL_BYTES).contains(&peak), "{peak}");
}

#[tokio::test(start_paused = true)]
async fn client_that_reads_nothing_is_disconnected() {
    let mut cluster = small_cluster().await;
    let nodes = &mut cluster.nodes;
    let (endpoint, mut config) =
        nodes.testbed().client_host("remote", nodes.secret(), &mut StdRng::seed_from_u64(2)).unwrap();
    let mut transport = quinn::TransportConfig::default();
    transport.stream_receive_window(8_u32.into()).keep_alive_interval(Some(Duration::from_secs(3)));
    config.transport_config(Arc::new(transport));
    let connecting = endpoint.connect_with(config, nodes.address("a"), EndpointKind::Member.server_name());
    let connection = connecting.unwrap().await.unwrap();
    let (send, recv) = connection.open_bi().await.unwrap();
    let (_unread, requests, writing) = framed(&connection, send, recv, None);
    tokio::spawn(writing);
    requests
        .send(Frame { call: 1, body: codec::encode(&Request::Routing(RoutingRequest::Members)) })
        .await
        .unwrap();
    assert!(timeout(Duration::from_secs(30), connection.closed()).await.is_err());
    let reason = timeout(Duration::from_secs(31), connection.closed()).await.unwrap().to_string();
    assert!(reason.contains("does not read its responses"), "{reason}");
    until("the memory is free", || nodes.node("a").unwrap().request_memory().in_use() == 0).await;
}

#[tokio::test(start_paused = true)]
async fn burst_beyond_the_memory_of_a_healthy_cluster_is_served_without_hints() {
    let cluster = small_cluster().await;
    let client = cluster.client("a");
    let keys = Vec::from_iter((0..20).map(|key| key.to_string()));
    let puts = keys.iter().map(|key| (key.clone(), vec![0; 1_000_000], None));
    client.put_many(puts).await.unwrap();
    for result in client.get_many(keys).await.unwrap() {
        assert_eq!(result.value_bytes(), 1_000_000);
    }
    let queues = cluster.nodes.node("a").unwrap().queues();
    assert_eq!(queues.iter().find(|queue| queue.name.contains("hints")).unwrap().high_water, 0);
}

#[tokio::test(start_paused = true)]
async fn writes_for_a_slow_replica_become_hints_when_their_memory_is_used_up() {
    let cluster = small_cluster().await;
    limit(&cluster, "c", 400);
    let client = Client::in_process(cluster.nodes.node("a").unwrap().in_process())
        .with_timeout(Duration::from_secs(600));
    for key in 0..6 {
        client.put(key.to_string(), vec![0; 1_000_000]).await.unwrap();
    }
    // Each write counts twice against 8 MiB.
    assert_eq!(cluster.nodes.node("a").unwrap().store().backlogs()[0].hints, 2);
}

#[tokio::test(start_paused = true)]
async fn slow_replica_keeps_a_short_backlog_and_its_rejections_change_nothing() {
    let mut cluster = small_cluster().await;
    // Each request takes 100 ms, so c would need 20 s for the load.
    cluster.nodes.set_slowdown("c", Slowdown::new(25_000).unwrap());
    let client = cluster.client("a");
    let get = async |_| drop(client.get("small").await.unwrap());
    assert!(beside(1, get, slowest_small_get(&client, 20)).await < Duration::from_millis(10));
    let rejected = cluster.client("c").put("rejected", "1").timeout(Duration::from_millis(100)).await;
    assert_eq!(rejected.unwrap_err().code(), ErrorCode::Overloaded);
    sleep(Duration::from_secs(4)).await;
    let client = client.consistency(Consistency::All);
    assert!(slowest_small_get(&client, 3).await < Duration::from_millis(500));
    assert!(!client.get("rejected").await.unwrap().exists());
}

#[tokio::test(start_paused = true)]
async fn gets_that_wait_for_their_quorums_take_turns_with_the_memory_for_their_values() {
    let cluster = small_cluster().await;
    let client =
        Client::in_process(cluster.nodes.node("a").unwrap().in_process()).consistency(Consistency::All);
    client.put("large", vec![0; 1_000_000]).await.unwrap();
    set_round_trip(&cluster, "ab", "c", 100);
    // Half of the pool holds eight values, so the gets need three round trips.
    let duration = latency(try_join_all((0..24).map(|_| client.get("large").into_future()))).await;
    assert_eq!(duration.as_millis() / 100, 3);
}
