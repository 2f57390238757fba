//! Fuzzes every listener of a running node with randomly mutated valid messages: packets without a handshake,
//! client and peer frames, gossip, and HTTP with its tokens, contexts and sessions. A well-behaved client
//! sends requests in between.
//!
//! `CHINWAG_FUZZ=1h cargo test --workspace --profile long --features long --test it fuzz -- --nocapture` runs for an hour.

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chinwag_client::MaxStaleness;
use chinwag_client::typed::{Expiry, TypedOp};
use chinwag_client::{Consistency, EndpointKind, Expectation, Guarantees, OperationId, TlsIdentity};
use chinwag_node::membership::{NodeId, Partitioner};
use chinwag_node::storage::{Actor, BucketId, Content, Dot, DotSet, KeyState, RegisterKey, StoreKey};
use chinwag_node::topology::{ClusterConfiguration, ConfigurationId, NodeReport, ReplicaGroup};
use chinwag_protocol::codec::{self, PROTOCOL_VERSION, encode};
use chinwag_protocol::frame::Caller;
use chinwag_protocol::listing::{
    ChangesRequest, CompareRequest, Coverage, KeySelector, ListRequest, PollRequest,
};
use chinwag_protocol::session::WireSessionToken;
use chinwag_protocol::wire::{
    BucketRequest, ClusterRequest, KeysRequest, NodeRequest, ReadRequest, ReadSelection, Request,
    RequestOptions, Response, RoutingRequest, TimedResponse, WriteBasis, WriteIdentity, WriteRequest,
};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use crate::cluster::TestCluster;
use crate::credentials::create_token;
use crate::http::single_node_with_http;
use crate::process::resident_mib;

/// The minimum number of rounds. Each round sends one message to each listener.
const ROUNDS_MIN: u64 = 1000;
/// A truncated message gets no response, so the wait is short. No assertion depends on its exact length.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(20);
/// The node's `--memory` limit, which also bounds its allowed growth.
const MEMORY_MIB: u64 = 64;

/// A QUIC connection with a valid cluster certificate. It reconnects whenever the node has closed it.
struct FuzzConnection {
    endpoint: quinn::Endpoint,
    address: SocketAddr,
    open: Option<(quinn::Connection, Caller)>,
}

impl FuzzConnection {
    fn new(address: SocketAddr, identity: &TlsIdentity) -> Self {
        let mut endpoint = quinn::Endpoint::client(([127, 0, 0, 1], 0).into()).unwrap();
        endpoint
            .set_default_client_config(quinn::ClientConfig::new(Arc::new(identity.quic_client().unwrap())));
        Self { endpoint, address, open: None }
    }

    async fn connect(&self) -> quinn::Connection {
        self.endpoint.connect(self.address, EndpointKind::Member.server_name()).unwrap().await.unwrap()
    }

    async fn caller(&mut self) -> &Caller {
        if self.open.as_ref().is_none_or(|(_, caller)| caller.is_closed()) {
            let connection = self.connect().await;
            let (send, receive) = connection.open_bi().await.unwrap();
            let (caller, driver) = Caller::new(connection.clone(), send, receive, None);
            tokio::spawn(driver);
            self.open = Some((connection, caller));
        }
        &self.open.as_ref().unwrap().1
    }

    /// Sends a request, usually in a valid frame. One in ten goes on a new stream instead, where its frame
    /// header may be mutated too or may start an anti-entropy exchange. Returns true if the node responded.
    async fn send(&mut self, request: Vec<u8>, rng: &mut StdRng) -> bool {
        if rng.random_ratio(9, 10) {
            return matches!(
                timeout(RESPONSE_TIMEOUT, self.caller().await.call(&request.into())).await,
                Ok(Ok(_))
            );
        }
        let head = [&u32::try_from(request.len()).unwrap().to_le_bytes()[..], &[0; 8]].concat();
        let head = if rng.random() { head } else { mutated(&[head.into()], rng) };
        let (mut send, mut receive) = self.connect().await.open_bi().await.unwrap();
        send.write_all(&[head, request].concat()).await.ok();
        matches!(timeout(RESPONSE_TIMEOUT, receive.read_u8()).await, Ok(Ok(_)))
    }
}

fn mutated(seeds: &[Bytes], rng: &mut StdRng) -> Vec<u8> {
    const LARGEST: [u8; 10] = [255, 255, 255, 255, 255, 255, 255, 255, 255, 1];
    let mut bytes = seeds.choose(rng).unwrap().to_vec();
    for _ in 0..[1, 1, 2, 4][rng.random_range(0..4)] {
        let offset = rng.random_range(0..bytes.len().max(1));
        let other = seeds.choose(rng).unwrap();
        let (length, replacement) = match rng.random_range(0..8) {
            0 | 1 => (1, vec![rng.random()]),
            2 | 3 => (1, vec![rng.random_range(0..24)]),
            4 => (1, vec![rng.random_range(b' '..=b'z')]),
            5 => (1, LARGEST[rng.random_range(0..2) * 5..].to_vec()),
            6 => (rng.random_range(1..9), Vec::new()),
            _ => (bytes.len(), other[rng.random_range(0..other.len())..].to_vec()),
        };
        bytes.splice(offset..bytes.len().min(offset + length), replacement);
    }
    bytes
}

async fn client_seeds(connection: &mut FuzzConnection) -> Vec<Bytes> {
    let options = RequestOptions {
        consistency: Consistency::One,
        strict: false,
        timeout_ms: 1000,
        trace: None,
        staleness: true,
    };
    let key = Bytes::from("k");
    let session = |sealed| Some(WireSessionToken { guarantees: Guarantees::CAUSAL, sealed });
    let write =
        |bucket: &str, operations| WriteRequest::new(Some(bucket.into()), key.clone(), operations, options);
    let put = |context: Option<Bytes>, sealed| {
        Request::from(WriteRequest {
            basis: context.map(WriteBasis::Context),
            identity: Some(WriteIdentity::IdempotencyKey(1)),
            session: session(sealed),
            ..write("default", vec![TypedOp::plain_write(Some("v".into()), None)])
        })
    };
    let response = connection.caller().await.call(&encode(&put(None, Bytes::new()))).await.unwrap();
    let TimedResponse { response, .. } = codec::decode(&response).unwrap();
    let Response::Put(written) = response else { panic!("a put is taken") };
    let read =
        |bucket: &str, selection| ReadRequest::new(Some(bucket.into()), key.clone(), selection, options);
    let reads = vec![TypedOp::Contains(key.clone()), TypedOp::ReadEntries(vec![key.clone()]), TypedOp::Count];
    let id = OperationId { created_at_us: 9, client: 9 };
    let coverage = Coverage { bucket: None, consistency: Consistency::One, timeout_ms: 99 };
    let page = ListRequest { coverage: coverage.clone(), prefix: key.clone(), after: key.clone(), limit: 9 };
    let changes = ChangesRequest {
        coverage,
        keys: KeySelector::One(key.clone()),
        after: [(1, (1, 1))].into(),
        wait_ms: 1,
    };
    let requests = [
        KeysRequest::List(page.clone()).into(),
        KeysRequest::Compare(
            CompareRequest { page, offsets: changes.after.clone(), unverified: [1].into() }.into(),
        )
        .into(),
        KeysRequest::Poll(
            PollRequest { changes, unverified: [1].into(), avoided: [2].into(), epoch: 1 }.into(),
        )
        .into(),
        put(Some(written.context), written.session.clone()),
        Request::from(ReadRequest {
            max_staleness: MaxStaleness::Off,
            include_metadata: true,
            session: session(written.session),
            ..read("default", ReadSelection::Versions { entries: Vec::new() })
        }),
        read("typed", ReadSelection::Replies { operations: reads, condition: None }).into(),
        write("lww", vec![TypedOp::Read, TypedOp::Delete]).into(),
        Request::from(WriteRequest {
            wants_replies: true,
            basis: Some(WriteBasis::Condition(Expectation::Absent)),
            identity: Some(WriteIdentity::Operation { id, acked_before_us: 1 }),
            deadline_ms: Some(u64::MAX),
            ..write(
                "register",
                vec![TypedOp::Append(key.clone()), TypedOp::GetExpire(Expiry::AtMs(u64::MAX))],
            )
        }),
        Request::from(WriteRequest {
            wants_replies: true,
            session: session(Bytes::new()),
            ..write(
                "typed",
                vec![
                    TypedOp::SetFields(vec![(key.clone(), "1".into())]),
                    TypedOp::Increment { field: Some(key.clone()), by: i64::MAX - 1 },
                    TypedOp::Expire(Expiry::AtMs(u64::MAX), Vec::new()),
                    TypedOp::Read,
                ],
            )
        }),
        RoutingRequest::Locate { bucket: Some("lww".into()), key: key.clone() }.into(),
        NodeRequest::Dump { after: Some(vec![1; 24].into()) }.into(),
        NodeRequest::AntiEntropy { partition: Some(1) }.into(),
    ];
    requests.iter().map(encode).collect()
}

/// Returns seed messages for peer requests. Their type is private, so each is encoded as a variant index and
/// its fields.
async fn peer_seeds(connection: &mut FuzzConnection) -> Vec<Bytes> {
    let caller = connection.caller().await;
    let none = None::<u8>;
    let response = caller.call(&encode(&(7_u8, ConfigurationId::default(), none))).await.unwrap();
    let (_, member, report, configuration): (u8, NodeId, NodeReport, Option<ClusterConfiguration>) =
        codec::decode(&response).unwrap();
    let group = ReplicaGroup { partition: 0, class: 1 };
    let epoch_tag = configuration.unwrap().epoch_tag(ReplicaGroup { partition: 0, class: 1 });
    let key = StoreKey::new(BucketId::DEFAULT, Partitioner::Md5.position(b"m").0, "m");
    let mut state = KeyState::default();
    state.put(&DotSet::default(), Dot { actor: Actor(1), seq: 1 }, Content::Value("v".into()), 1);
    let mut seeds = vec![
        encode(&(0_u8, &key, epoch_tag, [true; 3], none, none, none)),
        encode(&(1_u8, &key, epoch_tag, &state, none, none)),
        encode(&(7_u8, &report.configuration_id, none)),
        encode(&(8_u8, member, &report.configuration_id, [0_u8, 1, 1, 1, 1])),
        encode(&(10_u8, member, report.configuration_id.epoch_tag(), vec![(group, Actor(1))])),
        encode(&(
            12_u8,
            RegisterKey::new(group, &key),
            epoch_tag,
            [1_u8, 1, 0, 1, 1, 1, 1, 1, 7, 0, 1, 0, 0, 0],
        )),
        encode(&(13_u8, member, group, epoch_tag, Some("after"))),
        encode(&(17_u8, member, report.configuration_id.epoch_tag(), "lww", 0_u8, "h", "h", 9_u8)),
        encode(&(
            17_u8,
            member,
            report.configuration_id.epoch_tag(),
            "default",
            1_u8,
            KeySelector::One("m".into()),
            Some([1_u8; 2]),
            member,
        )),
    ];
    for seed in &seeds {
        caller.call(seed).await.expect("a seed is a request");
    }
    seeds.push(encode(&(0_u8, member, group, epoch_tag, 1_u8, state.context(), state.context())));
    seeds.push(vec![PROTOCOL_VERSION, 3, 8, 4, 1, 1, 0, 1, 0, 0, 0].into());
    seeds
}

async fn http_seeds(cluster: &TestCluster) -> Vec<Bytes> {
    let mut session = cluster.client(&["a"]).session(Guarantees::CAUSAL);
    let context = session.put("h", "v").await.unwrap().context;
    let session = session.token();
    let token = create_token(cluster, "app", "read-write").await;
    let cursor = cluster.client(&["a"]).watch(KeySelector::One("h".into())).next().await.unwrap().cursor;
    let id = OperationId { created_at_us: 1 << 50, client: 1 };
    let requests = [
        (
            "GET /v1/buckets/default/keys/h?consistency=1&timeout=9ms&staleness",
            format!("Chinwag-Session: {session}"),
            "",
        ),
        ("PUT /v1/buckets/default/keys/%68", format!("Chinwag-Context: {context}\r\nContent-Length: 1"), "v"),
        ("GET /v1/buckets/default/keys/h", format!("Authorization: Bearer {token}"), ""),
        ("PUT /v1/buckets/lww/keys/h", "Transfer-Encoding: chunked".to_owned(), "1\r\nv\r\n0\r\n\r\n"),
        ("DELETE /v1/buckets/register/keys/h", format!("If-Match: \"1\"\r\nChinwag-Operation: {id}"), ""),
        ("GET /v1/buckets/lww/keys?prefix=h&after=%68&limit=9", "A: a".to_owned(), ""),
        (
            "GET /v1/buckets/default/watch?key=h&wait=1ms",
            format!("Last-Event-ID: {cursor}\r\nAccept: text/event-stream"),
            "",
        ),
        (
            "POST /v1/buckets/lww/batch/put",
            "Content-Type: application/json\r\nContent-Length: 39".to_owned(),
            r#"[{"key":"h","value":{"base64":"/w=="}}]"#,
        ),
        ("GET /v1/ring?bucket=lww", "Host: [::1]:80".to_owned(), ""),
    ];
    requests.map(|(line, headers, body)| format!("{line} HTTP/1.1\r\n{headers}\r\n\r\n{body}").into()).into()
}

/// Converts a possibly malformed HTTP/1.1 request into the start of an HTTP/2 connection (RFC 9113) with
/// literal headers (RFC 7541).
fn as_http2(request: &[u8]) -> Vec<u8> {
    let frame = |kind, flags, stream: u32, payload: &[u8]| {
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
    };
    let literal = |text: &str| match u8::try_from(text.len()).unwrap_or(254) {
        length @ ..127 => [&[length], text.as_bytes()].concat(),
        length => [&[127, length - 127], text.as_bytes()].concat(),
    };
    let request = String::from_utf8_lossy(request);
    let (head, body) = request.split_once("\r\n\r\n").unwrap_or((&request, ""));
    let block: Vec<u8> = [(":scheme", "http")]
        .into_iter()
        .chain([":method", ":path"].into_iter().zip(head.split(' ')))
        .chain(head.lines().filter_map(|it| it.split_once(": ")))
        .flat_map(|(name, value)| [vec![0], literal(&name.to_lowercase()), literal(value)].concat())
        .collect();
    let settings = frame(4, 0, 0, &[]);
    let head = frame(1, 4, 1, &block);
    let data = frame(0, 1, 1, body.as_bytes());
    [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &settings, &head, &data].concat()
}

/// Waits for a response, and returns its major HTTP version.
async fn response_version(mut stream: TcpStream) -> std::io::Result<usize> {
    let mut head = [0; 9];
    loop {
        stream.read_exact(&mut head).await?;
        match head {
            [b'H', ..] => return Ok(1),
            [_, _, _, 1, ..] => return Ok(2),
            [_, high, low, ..] => {
                stream.read_exact(&mut vec![0; u16::from_be_bytes([high, low]).into()]).await?
            }
        };
    }
}

/// Returns a process's resident memory in MiB and its number of open files, or `None` without `/proc`.
fn resource_usage(pid: u32) -> Option<(u64, usize)> {
    Some((resident_mib(pid, "RssAnon:")?, std::fs::read_dir(format!("/proc/{pid}/fd")).ok()?.count()))
}

#[cfg(feature = "long")]
#[tokio::test]
async fn fuzzed_input_causes_no_panic_leak_or_failure_of_other_clients() {
    let duration = std::env::var("CHINWAG_FUZZ")
        .map_or(Duration::ZERO, |text| humantime::parse_duration(&text).unwrap());
    let mut cluster =
        single_node_with_http(&["--memory", &format!("{MEMORY_MIB}MiB"), "--partitions", "4"]).await;
    cluster.run("a", &["bucket", "create", "typed", "--kind", "typed"]).await.text();
    let data = cluster.address("a");
    let gossip = cluster.announced_after("a", "gossip on ").parse().unwrap();
    let secret = std::fs::read_to_string(cluster.secret_path()).unwrap().parse().unwrap();
    let identity = |kind| TlsIdentity::mint(&secret, kind, [1; 32]).unwrap();
    let [mut clients, mut peers] =
        [EndpointKind::Client, EndpointKind::Member].map(|kind| FuzzConnection::new(data, &identity(kind)));
    let gossiper = FuzzConnection::new(gossip, &identity(EndpointKind::Member).for_gossip());
    let raw_socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let seeds = [client_seeds(&mut clients).await, peer_seeds(&mut peers).await, http_seeds(&cluster).await];
    let [packet, datagram] =
        [&[0xc0, 0, 0, 0, 1, 8][..], &[4]].map(|first| [Bytes::from([first, &[1; 1200]].concat())]);
    let honest = cluster.client(&["a"]).bucket("lww");
    let before = resource_usage(cluster.pid("a"));
    let started_at = Instant::now();
    let rng = &mut StdRng::seed_from_u64(1);
    let mut answered = [0; 4];
    let mut gossiping = gossiper.connect().await;
    for round in (1..).take_while(|&it| it <= ROUNDS_MIN || started_at.elapsed() < duration) {
        let [request, peer_request, http] = seeds.each_ref().map(|corpus| mutated(corpus, rng));
        // Skip valid administrative changes, which legitimately affect other clients.
        if !matches!(
            codec::decode(&request),
            Ok(Request::Cluster(ClusterRequest::ChangeRing(_) | ClusterRequest::ChangeReplication(_))
                | Request::Bucket(BucketRequest::SetBucket(_) | BucketRequest::CreateBucket(_)))
        ) {
            answered[0] += u64::from(clients.send(request, rng).await);
        }
        answered[1] += u64::from(peers.send(peer_request, rng).await);
        let http2 = if rng.random() { as_http2(&http) } else { mutated(&[as_http2(&http).into()], rng) };
        for (version, request) in [(1, http), (2, http2)] {
            let mut stream = TcpStream::connect(cluster.announced_after("a", "http://")).await.unwrap();
            stream.write_all(&request).await.ok();
            let response = timeout(RESPONSE_TIMEOUT, response_version(stream)).await;
            answered[1 + version] += u64::from(matches!(response, Ok(Ok(it)) if it == version));
        }
        raw_socket.send_to(&mutated(&packet, rng), [data, gossip].choose(rng).unwrap()).unwrap();
        if gossiping.send_datagram(mutated(&[datagram[0].slice(..40)], rng).into()).is_err() {
            gossiping = gossiper.connect().await;
        }
        honest.put("honest", round.to_string()).await.unwrap();
        assert_eq!(honest.get("honest").await.unwrap().siblings[0].value, round.to_string());
        if round % ROUNDS_MIN == 0
            && let Some(((mib, files), before)) = resource_usage(cluster.pid("a")).zip(before)
        {
            println!(
                "{} s, {round} rounds, answered {answered:?}: {mib} MiB, {files} files",
                started_at.elapsed().as_secs()
            );
            assert!(mib < before.0 + MEMORY_MIB && files < before.1 + 100);
        }
    }
    assert!(
        answered.iter().all(|it| *it > ROUNDS_MIN / 20),
        "too little got past the decoders: {answered:?}"
    );
    assert!(cluster.interrupt("a").await.success());
    assert_eq!(cluster.log("a").lines().find(|it| it.contains("panicked")), None);
}
