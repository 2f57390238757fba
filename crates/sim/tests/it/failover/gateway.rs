//! The retries and the failover of a standalone gateway, over HTTP and RESP.

use std::time::Duration;

use chinwag_client::admin::BucketSettings;
use chinwag_gateway::{Gateway, GatewayListener, GatewaySettings, PolicyFollower, Protocol};
use chinwag_protocol::auth::Authorizer;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, DuplexStream};
use tokio::time::{Instant, sleep};

use super::{LONG_TIMEOUT, start_cluster};
use crate::support::{SmallCluster, values};

/// Starts three nodes, and a gateway whose first contact node is `a`.
async fn start() -> (SmallCluster, Gateway) {
    let cluster = start_cluster("abc").await;
    let client = cluster.application();
    let settings = GatewaySettings::new(client, Authorizer::new(|| Duration::ZERO));
    let gateway = GatewayListener::bind(&[], None).unwrap().serve(settings);
    (cluster, gateway)
}

/// Sends a request for a path below `/v1/buckets/`. Returns the status and the body of the response.
async fn http(gateway: &Gateway, method: &str, path: &str, headers: &[&str], body: &str) -> (u16, String) {
    let start_line = format!("{method} /v1/buckets/{path} HTTP/1.0");
    let length = format!("Content-Length: {}", body.len());
    let request = [&[&start_line, "Host: localhost", &length], headers, &["", body]].concat().join("\r\n");
    let mut stream = gateway.connect_in_memory(Protocol::Http);
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
}

#[track_caller]
fn assert_problem((status, body): &(u16, String), expected_status: u16, outcome: &str) {
    assert_eq!(*status, expected_status, "{body}");
    assert_eq!(serde_json::from_str::<Value>(body).unwrap()["outcome"], outcome);
}

struct RespClient(BufReader<DuplexStream>);

impl RespClient {
    fn connect(gateway: &Gateway) -> Self {
        Self(BufReader::new(gateway.connect_in_memory(Protocol::Resp)))
    }

    /// Sends a command whose reply has one line. Returns the first word of that line.
    async fn send(&mut self, command: &str) -> String {
        self.0.write_all(format!("{command}\r\n").as_bytes()).await.unwrap();
        let mut reply = String::new();
        self.0.read_line(&mut reply).await.unwrap();
        reply.split_whitespace().next().unwrap().to_owned()
    }
}

#[tokio::test(start_paused = true)]
async fn http_get_fails_over_and_a_put_with_a_lost_response_is_not_repeated() {
    let (cluster, gateway) = start().await;
    assert_eq!(http(&gateway, "PUT", "default/keys/old", &[], "value").await.0, 204);
    cluster.drop_responses("a");
    let (get, put) = tokio::join!(
        http(&gateway, "GET", "default/raw/old?timeout=20s", &[], ""),
        http(&gateway, "PUT", "default/keys/new?timeout=20s", &[], "value"),
    );
    assert_eq!(get, (200, "value".to_owned()));
    assert_problem(&put, 504, "unknown");
    assert_eq!(values(&cluster.application(), "new").await, ["value"]);
}

#[tokio::test(start_paused = true)]
async fn http_register_write_honors_a_wildcard_and_a_list_of_tags() {
    let (_cluster, gateway) = start().await;
    let json = "Content-Type: application/json";
    for (method, headers, status) in [
        ("PUT", &["If-Match: *"][..], 412),
        ("PUT", &[], 204),
        ("PUT", &["If-Match: *"], 204),
        ("PUT", &[r#"If-Match: "1", "3""#], 412),
        ("PUT", &[r#"If-Match: "other""#], 412),
        ("PUT", &[r#"If-Match: "other", "1""#, r#"If-Match: W/"2""#], 204),
        ("POST", &[r#"If-Match: "3",,"9""#, json], 200),
        ("DELETE", &["If-Match: *", "Idempotency-Key: once"], 204),
        ("DELETE", &["If-Match: *", "Idempotency-Key: once"], 204),
        ("DELETE", &["If-Match: *"], 412),
        ("POST", &["If-Match: *", json], 412),
    ] {
        let body = if method == "POST" { r#"{"op": "increment"}"# } else { "1" };
        let response = http(&gateway, method, "registers/keys/key", headers, body).await;
        assert_eq!(response.0, status, "{method} {headers:?}: {}", response.1);
    }
}

#[tokio::test(start_paused = true)]
async fn idle_event_stream_sends_at_most_one_event_per_second() {
    let (_cluster, gateway) = start().await;
    for wait in ["0", "1ms"] {
        let mut stream = BufReader::new(gateway.connect_in_memory(Protocol::Http));
        let head = "Host: localhost\r\nAccept: text/event-stream";
        let request = format!("GET /v1/buckets/default/watch?wait={wait} HTTP/1.1\r\n{head}\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let start = Instant::now();
        let mut lines = stream.lines();
        let mut events = 0;
        while events < 5 {
            events += usize::from(lines.next_line().await.unwrap().unwrap().starts_with("data:"));
        }
        assert!((3..6).contains(&start.elapsed().as_secs()), "wait={wait}: {:?}", start.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn http_register_write_with_an_idempotency_key_is_applied_once() {
    let (cluster, gateway) = start().await;
    let write = async |header| http(&gateway, "PUT", "registers/keys/key", &[header], "value").await;
    let version =
        async || cluster.application().bucket("registers").read("key").await.unwrap().unwrap().version;
    assert_eq!(write("Idempotency-Key: first").await.0, 204);
    let first = version().await;
    cluster.drop_responses("abc");
    assert_problem(&write("Idempotency-Key: second").await, 504, "unknown");
    cluster.net.faults().heal();
    assert_eq!(version().await, first + 1);
    assert_eq!(write("Idempotency-Key: second").await.0, 204);
    assert_eq!(version().await, first + 1);
}

#[tokio::test(start_paused = true)]
async fn gateway_rejects_writes_without_effect_until_it_reaches_the_cluster() {
    let (cluster, gateway) = start().await;
    let mut redis = RespClient::connect(&gateway);
    cluster.drop_responses("abc");
    assert_problem(&http(&gateway, "PUT", "default/keys/key", &[], "value").await, 503, "not-applied");
    assert_eq!(redis.send("INCR count").await, "-TRYAGAIN");
    cluster.net.faults().heal();
    sleep(Duration::from_secs(1)).await;
    assert_eq!(http(&gateway, "GET", "default/keys/key", &[], "").await.0, 404);
    assert_eq!(redis.send("INCR count").await, ":1");
}

#[tokio::test(start_paused = true)]
async fn resp_connection_outlives_its_node_and_an_unknown_increment_is_not_repeated() {
    let (cluster, gateway) = start().await;
    let mut redis = RespClient::connect(&gateway);
    assert_eq!(redis.send("INCR count").await, ":1");
    cluster.drop_responses("a");
    let deadline = Instant::now() + LONG_TIMEOUT;
    assert_eq!(redis.send("INCR count").await, "-UNKNOWN");
    while redis.send("EXISTS count").await == "-TRYAGAIN" {
        assert!(Instant::now() < deadline, "the gateway did not fail over");
    }
    assert_eq!(redis.send("INCR count").await, ":3");
}

#[tokio::test(start_paused = true)]
async fn resp_register_write_is_retried_elsewhere_and_applied_once() {
    let (cluster, gateway) = start().await;
    let registers = cluster.application().bucket("registers");
    let settings = BucketSettings { name: "registers".to_owned(), db: Some(0), ..BucketSettings::default() };
    registers.admin().set_bucket(settings).await.unwrap();
    let mut redis = RespClient::connect(&gateway);
    assert_eq!(redis.send("SET key first").await, "+OK");
    let first = registers.read("key").await.unwrap().unwrap().version;
    cluster.drop_responses(&cluster.first_replica().await);
    assert_eq!(redis.send("SET key second").await, "+OK");
    assert_eq!(registers.read("key").await.unwrap().unwrap().version, first + 1);
}

#[tokio::test(start_paused = true)]
async fn gateway_keeps_its_access_policy_while_any_node_responds() {
    let cluster = start_cluster("abc").await;
    let follower = PolicyFollower::start(cluster.application()).await;
    let authorizer = follower.authorizer();
    tokio::spawn(follower.run());
    for (node, has_policy) in [("a", true), ("b", true), ("c", false)] {
        cluster.drop_responses(node);
        sleep(Duration::from_secs(5)).await;
        assert_eq!(authorizer.policy().is_ok(), has_policy, "without {node}");
    }
}
