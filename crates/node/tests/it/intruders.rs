//! Tests of unauthenticated connections and of malformed messages from authenticated peers: they do no harm,
//! and they are counted.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chinwag_client::MaxStaleness;
use chinwag_client::metrics::Metric;
use chinwag_client::{Client, ClusterSecret, Consistency, EndpointKind, TlsIdentity};
use chinwag_node::membership::{
    self, Generation, Member, MemberRecord, Membership, MonotonicTime, Name, SwimInput, SwimOutput, Tokens,
};
use chinwag_node::peer_protocol::{PeerRequest, PeerResponse};
use chinwag_node::storage::{BucketId, MemoryEngine, StoreKey};
use chinwag_node::topology::{ClusterConfiguration, ClusterVersion, ReplicaGroup};
use chinwag_node::{Config, Node};
use chinwag_protocol::codec::{self, PROTOCOL_VERSION};
use chinwag_protocol::frame::{Caller, Frame, framed};
use chinwag_protocol::wire::{LocateResponse, ReadRequest, ReadSelection, Request, RequestOptions};

use super::support::{client, environment_with, quiet_config, secret, start, tls, until_converged};

/// A node's metrics, keyed by name and label values.
#[derive(Debug)]
struct MetricValues(BTreeMap<String, u64>);

impl MetricValues {
    async fn of(client: &Client) -> Self {
        let name = |metric: &Metric, labels: &[(String, String)]| {
            let values = labels.iter().map(|(_, value)| format!(" {value}"));
            format!("{}{}", metric.name, values.collect::<String>())
        };
        let metrics = client.metrics().await.unwrap();
        let samples = metrics.iter().flat_map(|metric| {
            metric.samples.iter().map(move |sample| (name(metric, &sample.labels), sample.value))
        });
        Self(samples.collect())
    }

    fn get(&self, name: &str) -> u64 {
        self.0.get(name).copied().expect("there is a metric of this name")
    }
}

/// Waits until the metric `name` has reached `least`.
async fn until_counted(client: &Client, name: &str, least: u64) {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
    while MetricValues::of(client).await.get(name) < least {
        assert!(tokio::time::Instant::now() < deadline, "waited in vain until {name} is {least}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

fn credential(secret: &ClusterSecret, role: EndpointKind) -> TlsIdentity {
    TlsIdentity::mint(secret, role, [3; 32]).unwrap().with_tls(tls())
}

/// Returns a QUIC endpoint with a data credential issued from `secret`.
fn data_endpoint(secret: &ClusterSecret, role: EndpointKind) -> quinn::Endpoint {
    endpoint(&credential(secret, role))
}

/// Returns a QUIC endpoint with a gossip credential issued from `secret`.
fn gossip_endpoint(secret: &ClusterSecret, role: EndpointKind) -> quinn::Endpoint {
    endpoint(&credential(secret, role).for_gossip())
}

fn endpoint(credential: &TlsIdentity) -> quinn::Endpoint {
    let mut endpoint = quinn::Endpoint::client(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).unwrap();
    endpoint.set_default_client_config(quinn::ClientConfig::new(Arc::new(credential.quic_client().unwrap())));
    endpoint
}

async fn connect(endpoint: &quinn::Endpoint, to: SocketAddr) -> quinn::Connection {
    endpoint.connect(to, EndpointKind::Member.server_name()).unwrap().await.unwrap()
}

/// Starts a cluster of two nodes.
async fn pair() -> (Node, Node) {
    let a = start(quiet_config("a", 2, &[]), Arc::new(MemoryEngine::new())).await;
    let b = start(quiet_config("b", 2, &[&a]), Arc::new(MemoryEngine::new())).await;
    until_converged(&[&a, &b]).await;
    (a, b)
}

/// Asserts that both nodes still consider each other alive and can store a write together.
async fn assert_unharmed(a: &Node, b: &Node) {
    until_converged(&[a, b]).await;
    client(a).put("key", "value").consistency(Consistency::All).await.unwrap();
}

#[tokio::test]
async fn newest_gossip_connection_replaces_the_previous_one() {
    let (a, b) = pair().await;
    let insider = gossip_endpoint(&secret(), EndpointKind::Member);
    let first = connect(&insider, a.gossip_address()).await;
    let second = connect(&insider, a.gossip_address()).await;
    let closed = tokio::time::timeout(Duration::from_secs(60), first.closed()).await.unwrap();
    assert!(closed.to_string().contains("replaced"), "{closed}");
    second.send_datagram(foreign_gossip()).unwrap();
    until_counted(&client(&a), "chinwag_membership_rejected_total foreign", 1).await;
    assert_unharmed(&a, &b).await;
}

/// The first byte of a gossip message. A message of another version is not treated as a protocol error.
const GOSSIP_VERSION: u8 = 4;

/// Returns a gossip message of a cluster with different cluster parameters.
fn foreign_gossip() -> Bytes {
    [&[GOSSIP_VERSION][..], b"another founding, and then anything"].concat().into()
}

/// The index of the peer request variant that carries membership messages.
const MEMBERSHIP: u32 = 3;

const STALE: &str = "chinwag_membership_rejected_total stale";
const MALFORMED: &str = "chinwag_membership_rejected_total malformed";
const REFUSED_DATA: &str = "chinwag_transport_connections_rejected_total data";
const REFUSED_GOSSIP: &str = "chinwag_transport_connections_rejected_total gossip";

#[tokio::test]
async fn handshake_with_wrong_secret_is_rejected() {
    let a = start(quiet_config("a", 1, &[]), Arc::new(MemoryEngine::new())).await;
    let at_a = client(&a);
    let wrong_secret = ClusterSecret::from_bytes([6; 32]);
    for role in [EndpointKind::Member, EndpointKind::Client] {
        let data = data_endpoint(&wrong_secret, role);
        let gossip = gossip_endpoint(&wrong_secret, role);
        for (intruder, address) in [(data, a.address()), (gossip, a.gossip_address())] {
            let connecting = intruder.connect(address, EndpointKind::Member.server_name()).unwrap();
            // The intruder also rejects the node's certificate, so the node's counters are what this test
            // checks.
            assert!(connecting.await.is_err());
        }
    }
    until_counted(&at_a, "chinwag_transport_handshakes_failed_total data", 2).await;
    until_counted(&at_a, "chinwag_transport_handshakes_failed_total gossip", 2).await;
    let values = MetricValues::of(&at_a).await;
    assert_eq!(values.get("chinwag_transport_datagrams_total received"), 0);
    assert_eq!(values.get("chinwag_membership_members alive"), 1);
    assert_eq!(values.get(MALFORMED), 0, "nothing of it reached the machine");
}

#[tokio::test]
async fn using_the_gossip_address_for_requests_gives_a_clear_error() {
    let a = start(quiet_config("a", 1, &[]), Arc::new(MemoryEngine::new())).await;
    let client = Client::new(&[a.gossip_address()], &credential(&secret(), EndpointKind::Client)).unwrap();
    let error = client.put("k", "v").await.unwrap_err();
    assert!(error.to_string().contains("gossip port") && error.nothing_changed(), "{error}");
    let mut config = quiet_config("b", 1, &[]);
    config.seeds = vec![a.gossip_address()];
    let b = start(config, Arc::new(MemoryEngine::new())).await;
    let failure = tokio::time::timeout(Duration::from_secs(60), b.failure()).await.unwrap().to_string();
    assert!(failure.contains("cannot join") && failure.contains("gossip port"), "{failure}");
}

/// A node of release 0.5 can run in such a cluster.
#[tokio::test]
async fn node_stops_if_a_cluster_at_version_0_4_has_a_running_node_of_the_previous_release() {
    let config = |name, seeds: &[&Node]| Config { more_seeds: true, ..quiet_config(name, 1, seeds) };
    let mut environment = environment_with(Arc::new(MemoryEngine::new()));
    environment.tls.protocol_level = ClusterVersion::V0_5.protocol_level();
    let old = Node::start(config("old", &[]), &secret(), environment).await.unwrap();
    let a = start(config("a", &[&old]), Arc::new(MemoryEngine::new())).await;
    let founder = (Name::new("old").unwrap(), Tokens::default());
    let parameters = config("old", &[]).parameters;
    let offered = ClusterConfiguration::bootstrap(parameters, Vec::new(), founder, 1, ClusterVersion::V0_4);
    let connection = connect(&data_endpoint(&secret(), EndpointKind::Member), a.address()).await;
    let (send, recv) = connection.open_bi().await.unwrap();
    let (caller, driver) = Caller::new(connection, send, recv, None);
    tokio::spawn(driver);
    let offer =
        PeerRequest::SyncConfiguration { version: offered.id().clone(), configuration: Some(offered.into()) };
    caller.call(&codec::encode(&offer)).await.unwrap();
    let failure = tokio::time::timeout(Duration::from_secs(60), a.failure()).await.unwrap();
    assert!(failure.hint().unwrap().contains("chinwag cluster upgrade"), "{failure}");
}

#[tokio::test]
async fn clients_cannot_gossip_or_open_exchanges() {
    let (a, b) = pair().await;
    let connection = connect(&gossip_endpoint(&secret(), EndpointKind::Client), a.gossip_address()).await;
    connection.send_datagram(Bytes::from_static(b"let me in")).ok();
    connection.closed().await;
    let at_a = client(&a);
    until_counted(&at_a, REFUSED_GOSSIP, 1).await;
    assert_eq!(MetricValues::of(&at_a).await.get(MALFORMED), 0, "it was not even read");

    // A client may not open an anti-entropy exchange either.
    let connection = connect(&data_endpoint(&secret(), EndpointKind::Client), a.address()).await;
    let (mut send, _recv) = connection.open_bi().await.unwrap();
    send.write_all(&[0; 12]).await.unwrap();
    connection.closed().await;
    until_counted(&at_a, REFUSED_DATA, 1).await;
    assert_unharmed(&a, &b).await;
}

#[tokio::test]
async fn malformed_gossip_closes_only_the_senders_connection() {
    let (a, b) = pair().await;
    let at_a = client(&a);
    let insider = gossip_endpoint(&secret(), EndpointKind::Member);
    let malformed: [&[u8]; 4] = [&[], &[GOSSIP_VERSION], &[GOSSIP_VERSION, 2, 3], &[0xff; 1000]];
    for (so_far, bytes) in (1..).zip(malformed) {
        let connection = connect(&insider, a.gossip_address()).await;
        connection.send_datagram(Bytes::copy_from_slice(bytes)).unwrap();
        if bytes.first() == Some(&0xff) {
            // The message could be of a newer version, so it is counted but the connection stays open.
            until_counted(&at_a, MALFORMED, so_far).await;
        } else {
            connection.closed().await;
            until_counted(&at_a, REFUSED_GOSSIP, so_far).await;
        }
    }
    until_counted(&at_a, MALFORMED, 4).await;
    assert_eq!(MetricValues::of(&at_a).await.get(REFUSED_GOSSIP), 3);
    assert_unharmed(&a, &b).await;
}

#[tokio::test]
async fn malformed_frame_is_counted_once_and_closes_the_connection() {
    let (a, b) = pair().await;
    let at_a = client(&a);
    let insider = data_endpoint(&secret(), EndpointKind::Member);
    // Four cases: a malformed request, a malformed membership message, an oversized frame, and a malformed
    // exchange.
    let request = Bytes::from_static(&[PROTOCOL_VERSION, 0xff, 0xff]);
    let membership = codec::encode(&(MEMBERSHIP, Bytes::from_static(&[GOSSIP_VERSION, 0xff, 0xff, 0xff])));
    for (so_far, body) in (1..).zip([request, membership]) {
        let connection = connect(&insider, a.address()).await;
        let (send, recv) = connection.open_bi().await.unwrap();
        let (caller, driver) = Caller::new(connection.clone(), send, recv, None);
        let driving = tokio::spawn(driver);
        assert!(caller.call(&body).await.is_err());
        connection.closed().await;
        until_counted(&at_a, REFUSED_DATA, so_far).await;
        driving.await.unwrap();
    }
    let endless = [&u32::MAX.to_le_bytes()[..], &7u64.to_le_bytes()].concat();
    let exchange = [&3u32.to_le_bytes()[..], &0u64.to_le_bytes(), &[PROTOCOL_VERSION, 0xff, 0xff]].concat();
    for (so_far, bytes) in (3..).zip([endless, exchange]) {
        let connection = connect(&insider, a.address()).await;
        let (mut send, _recv) = connection.open_bi().await.unwrap();
        send.write_all(&bytes).await.unwrap();
        connection.closed().await;
        until_counted(&at_a, REFUSED_DATA, so_far).await;
    }
    assert_eq!(MetricValues::of(&at_a).await.get(MALFORMED), 1);
    assert_unharmed(&a, &b).await;
}

#[tokio::test]
async fn large_responses_are_subject_to_backpressure() {
    const READ: u32 = 0;
    const CALLS: u64 = 40;
    let mut config = quiet_config("a", 1, &[]);
    // One connection may hold a sixteenth of the memory.
    config.limits.memory = 256 << 20;
    let a = start(config, Arc::new(MemoryEngine::new())).await;
    client(&a).put("key", vec![7; 1 << 20]).await.unwrap();
    let LocateResponse { position, partition, .. } = client(&a).locate("key").await.unwrap();
    let key = StoreKey::new(BucketId::DEFAULT, position, "key");
    let epoch_tag = a.configuration().epoch_tag(ReplicaGroup { partition, class: 1 });
    let read = codec::encode(&(READ, key, epoch_tag, [false; 3], [None::<()>; 3]));
    let options = RequestOptions {
        consistency: Consistency::One,
        strict: false,
        timeout_ms: 60_000,
        trace: None,
        staleness: false,
    };
    let selection = ReadSelection::Versions { entries: Vec::new() };
    let get = codec::encode(&Request::from(ReadRequest {
        local: true,
        max_staleness: MaxStaleness::Off,
        ..ReadRequest::new(None, "key".into(), selection, options)
    }));
    // The client comes first, because the high-water mark never falls.
    for (role, request) in [(EndpointKind::Client, get), (EndpointKind::Member, read)] {
        let connection = connect(&data_endpoint(&secret(), role), a.address()).await;
        let (send, recv) = connection.open_bi().await.unwrap();
        let (mut responses, requests, writing) = framed(&connection, send, recv, None);
        for call in 1..=CALLS {
            requests.send(Frame { call, body: request.clone() }).await.unwrap();
        }
        tokio::spawn(writing);
        let (mut values, mut dropped) = (0, 0);
        while values < CALLS {
            let Frame { call, body } = responses.next().await.unwrap().unwrap();
            if body.len() > 1 << 20 {
                values += 1;
            } else {
                // If the responses leave slowly, a peer must repeat some reads.
                assert_eq!(
                    (role, body),
                    (EndpointKind::Member, codec::encode(&PeerResponse::ResponseDropped))
                );
                dropped += 1;
                requests.send(Frame { call, body: request.clone() }).await.unwrap();
            }
        }
        let load = a.queues().into_iter().find(|it| it.name.contains("response")).unwrap();
        // The mark also counts the short notices that replace dropped responses.
        let large_responses = load.high_water.saturating_sub(dropped);
        assert!(large_responses < CALLS / 2, "{role:?}: {load:?}, {dropped} dropped");
    }
}

#[tokio::test]
async fn gossip_of_another_cluster_is_ignored_without_disconnecting() {
    let (a, b) = pair().await;
    let at_a = client(&a);
    let insider = gossip_endpoint(&secret(), EndpointKind::Member);
    let connection = connect(&insider, a.gossip_address()).await;
    for _ in 0..100 {
        connection.send_datagram(foreign_gossip()).unwrap();
    }
    until_counted(&at_a, "chinwag_membership_rejected_total foreign", 100).await;
    assert!(connection.close_reason().is_none(), "an exchange would tell it why");
    assert_unharmed(&a, &b).await;
    let values = MetricValues::of(&at_a).await;
    assert_eq!(values.get("chinwag_membership_rejected_total foreign"), 100);
    assert_eq!(values.get("chinwag_membership_events_total up"), 1, "b came, and nobody else");
    assert_eq!((values.get(MALFORMED), values.get(REFUSED_GOSSIP)), (0, 0));
}

/// Returns the join request and the leave message of an earlier generation of `b`.
fn messages_of_earlier_generation(a: &Node, b: &Node) -> (Vec<u8>, Vec<u8>) {
    let parameters = quiet_config("b", 2, &[]).parameters;
    let state_machine = |name: &str, node: &Node, others: Vec<Member>| {
        let record = MemberRecord {
            name: Name::new(name).unwrap(),
            directory_id: 1,
            generation: Generation::new(0).unwrap(),
            revision: 0,
            address: node.address(),
            gossip: node.gossip_address(),
            tokens: Tokens::default(),
            version: "0.0.0".to_owned(),
        };
        let settings = membership::Config::default().validate().unwrap();
        Membership::converged(settings, record, parameters.clone(), others, 1, MonotonicTime::ORIGIN).unwrap()
    };
    let mut joining = state_machine("b", b, vec![]);
    joining.handle(MonotonicTime::ORIGIN, SwimInput::Join { seeds: vec![a.address()] }).unwrap();
    joining.handle_deadline(MonotonicTime::ORIGIN);
    let Some(SwimOutput::Open { bytes: request, .. }) = joining.poll() else {
        unreachable!("it asks its seed")
    };
    let mut leaving = state_machine("b", b, vec![state_machine("a", a, vec![]).me().clone()]);
    leaving.handle(MonotonicTime::ORIGIN, SwimInput::Leave).unwrap();
    let Some(SwimOutput::Datagram { bytes: goodbye, .. }) = leaving.poll() else {
        unreachable!("it says goodbye")
    };
    (request, goodbye)
}

#[tokio::test]
async fn replayed_messages_of_an_earlier_generation_are_harmless() {
    let (a, b) = pair().await;
    let at_a = client(&a);
    let (request, goodbye) = messages_of_earlier_generation(&a, &b);
    let gossip = connect(&gossip_endpoint(&secret(), EndpointKind::Member), a.gossip_address()).await;
    let data = connect(&data_endpoint(&secret(), EndpointKind::Member), a.address()).await;
    let (send, recv) = data.open_bi().await.unwrap();
    let (caller, driver) = Caller::new(data.clone(), send, recv, None);
    let driving = tokio::spawn(driver);
    let before = MetricValues::of(&at_a).await.get(STALE);
    for round in 1..=10 {
        gossip.send_datagram(goodbye.clone().into()).unwrap();
        caller.call(&codec::encode(&(MEMBERSHIP, Bytes::from(request.clone())))).await.unwrap();
        // The request does not come from b's address, so it is refused as that of another process.
        until_counted(&at_a, STALE, before + round).await;
    }
    assert!(gossip.close_reason().is_none() && data.close_reason().is_none(), "it was genuine once");
    assert_unharmed(&a, &b).await;
    let values = MetricValues::of(&at_a).await;
    assert_eq!(values.get("chinwag_membership_events_total up"), 1, "b came once");
    assert_eq!(values.get("chinwag_membership_events_total left"), 0);
    drop(caller);
    driving.abort();
}
