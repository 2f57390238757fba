//! Tests of authorization and resource limits, over in-memory connections and with a paused clock.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chinwag_client::admin::{BucketKind, BucketSettings};
use chinwag_client::{Client, KeySelector, OperationId};
use chinwag_protocol::auth::{AccessToken, Authorizer};
use chinwag_protocol::memory::{ClientIp, MemoryPool};
use chinwag_protocol::wire::{
    BucketRequest, ErrorResponse, GetResponse, KeyRequest, KeysRequest, ReadRequest, Request, RequestHandler,
    Response, RoutingRequest, WireSibling, WriteRequest,
};
use h2::client::{ResponseFuture, SendRequest};
use hyper::http;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, advance, sleep, timeout};

use super::connection::serve;
use super::memory::reserve_for_watch;
use super::routes::{ROUTES, route_names};
use crate::shared::limits::{
    BODIES_BYTES_MAX, BODY_BYTES_MAX, CANCELLED_MAX, ConnectionClass, HEAD_BYTES_MAX, HEAD_TIMEOUT,
    TRANSFER_TIMEOUT,
};
use crate::shared::metrics::GatewayMetrics;
use crate::shared::settings::GatewaySettings;
use crate::shared::state::GatewayState;
use crate::shared::test_support::create_token;

/// A fake node with the buckets `b`, `l` and `r`. Its requests time out, with these exceptions: a get of `large`
/// succeeds, a get or put of `slow` takes 9 s, a get or poll of `never` gets no response, a strict get fails with a
/// hint, a get of `busy` is rejected as overloaded, and the register `down` is unavailable.
#[derive(Debug)]
struct FakeNode;

impl RequestHandler for FakeNode {
    fn handle_request(self: Arc<Self>, request: Request) -> oneshot::Receiver<Response> {
        let bucket = |name: &str, kind| BucketSettings {
            name: name.into(),
            kind: Some(kind),
            ..BucketSettings::default()
        };
        let (mut sender, receiver) = oneshot::channel();
        let response = match request {
            Request::Bucket(BucketRequest::Buckets) => Response::Buckets(vec![
                bucket("b", BucketKind::Siblings),
                bucket("l", BucketKind::Lww),
                bucket("r", BucketKind::Register),
            ]),
            Request::Routing(RoutingRequest::FirstId) => {
                Response::FirstId(OperationId { created_at_us: 1, client: 1 })
            }
            Request::Key(KeyRequest::Read(ReadRequest { key, .. })) if key == "large" => {
                Response::Get(GetResponse {
                    siblings: vec![WireSibling {
                        dot: (1, 1),
                        written_at_ms: 0,
                        value: vec![0; 1 << 20].into(),
                    }],
                    ..GetResponse::default()
                })
            }
            request if reads_the_key_never(&request) => {
                tokio::spawn(async move { sender.closed().await });
                return receiver;
            }
            Request::Key(KeyRequest::Read(ReadRequest { key, .. }))
            | Request::Key(KeyRequest::Write(WriteRequest { key, .. }))
                if key == "slow" =>
            {
                tokio::spawn(async move {
                    sleep(Duration::from_secs(9)).await;
                    sender.send(Response::Get(GetResponse::default()))
                });
                return receiver;
            }
            Request::Key(KeyRequest::Read(ReadRequest { options, .. })) if options.strict => {
                Response::Error(ErrorResponse::invalid("the cause").with_hint("the remedy"))
            }
            Request::Key(request) if request.target() == (Some("r"), &"down".into()) => {
                Response::Error(ErrorResponse::unavailable("no majority"))
            }
            _ => Response::Error(ErrorResponse::unknown("the member's reason")),
        };
        sender.send(response).unwrap();
        receiver
    }
}

fn reads_the_key_never(request: &Request) -> bool {
    match request {
        Request::Key(KeyRequest::Read(ReadRequest { key, .. })) => key == "never",
        Request::Keys(KeysRequest::Poll(poll)) => poll.changes.keys == KeySelector::One("never".into()),
        _ => false,
    }
}

fn gateway(needs_token: bool) -> Arc<GatewayState> {
    let client = Client::in_process(Arc::new(FakeNode));
    GatewayState::new(
        GatewaySettings {
            allowed_hosts: vec!["kv.example".to_owned(), "with-port.example:8080".to_owned()],
            is_embedded: true,
            ..GatewaySettings::new(client, Authorizer::new(|| Duration::from_secs(100)))
        },
        GatewayMetrics::new(route_names()),
        needs_token,
    )
}

/// Opens a connection from `host` and writes `sent`. Returns the client's stream and the task that serves it.
async fn connect(gateway: &Arc<GatewayState>, host: u8, sent: &str) -> (DuplexStream, JoinHandle<()>) {
    let (mut client_end, server_end) = duplex(1024);
    let gateway = gateway.clone();
    let server_task = tokio::spawn(serve(
        gateway,
        IpAddr::from([10, 0, 0, host]).into(),
        ConnectionClass::Regular,
        Box::new(server_end),
    ));
    client_end.write_all(sent.as_bytes()).await.ok();
    (client_end, server_task)
}

async fn request_from(
    gateway: &Arc<GatewayState>,
    host: u8,
    line: &str,
    header: &str,
    body: &str,
) -> (u16, String) {
    let request = format!("{line} HTTP/1.1\r\nConnection: close\r\n{header}\r\n\r\n{body}");
    let mut response = String::new();
    connect(gateway, host, &request).await.0.read_to_string(&mut response).await.unwrap();
    (response[9..12].parse().unwrap(), response)
}

async fn send_request(gateway: &Arc<GatewayState>, line: &str, header: &str) -> (u16, String) {
    request_from(gateway, 1, line, header, "").await
}

#[tokio::test(start_paused = true)]
async fn write_that_waited_during_a_stall_is_rejected_unless_it_can_replace_no_newer_write() {
    let json = "Content-Type: application/json";
    for (line, header, body, is_rejected) in [
        ("PUT /v1/buckets/l/keys/k", json, "1", true),
        ("POST /v1/buckets/l/batch/put", json, r#"[{"key":"k","value":"1"}]"#, true),
        ("PUT /v1/buckets/r/keys/k", json, "1", true),
        ("DELETE /v1/buckets/r/keys/k", json, "", true),
        ("PUT /v1/buckets/r/keys/k", "If-None-Match: *", "1", false),
        ("PUT /v1/buckets/r/keys/k", r#"If-Match: "1", "2""#, "1", false),
        ("PUT /v1/buckets/r/keys/k", "If-Match: *", "1", true),
        ("PUT /v1/buckets/b/keys/k", json, "1", true),
        ("PUT /v1/buckets/b/keys/k", "Chinwag-Context: AQ", "1", false),
        ("DELETE /v1/buckets/b/keys/k", "Chinwag-Context: AQ", "", true),
        ("POST /v1/buckets/b/batch/put", json, r#"[{"key":"k","value":"1"}]"#, true),
        ("POST /v1/buckets/b/batch/put", json, r#"[{"key":"k","value":"1","context":"AQ"}]"#, false),
    ] {
        let gateway = gateway(false);
        let header = format!("Host: localhost\r\n{header}\r\nContent-Length: {}", body.len());
        let slow_read = "GET /v1/buckets/b/keys/slow HTTP/1.1\r\nHost: localhost";
        let pipeline = format!("{slow_read}\r\n\r\n{line}");
        let stall = async {
            sleep(Duration::from_secs(1)).await;
            advance(Duration::from_secs(2)).await;
        };
        let ((_, late), ()) = tokio::join!(request_from(&gateway, 1, &pipeline, &header, body), stall);
        assert_eq!(late.contains("after a stall"), is_rejected, "{line}: {late}");
        let (_, timely) = request_from(&gateway, 1, line, &header, body).await;
        assert!(!timely.contains("after a stall"), "{line}: {timely}");
    }
}

#[tokio::test(start_paused = true)]
async fn every_route_enforces_its_access_rule() {
    const ALLOWED: u16 = 0;
    let authorizer = Authorizer::new(|| Duration::ZERO);
    let bearer = |token: String| format!("Authorization: Bearer {token}");
    let token = |name, grants: &[&str]| bearer(create_token(&authorizer, name, grants, 101));
    let reader = token("reader", &["read:*"]);
    let expired = bearer(create_token(&authorizer, "expired", &["write:*"], 100));
    let forged = bearer(AccessToken::new("reader".to_owned(), [2; 32]).expose());
    // Columns: whether TLS is on, the header, and the expected statuses of a read, a write and a cluster
    // request.
    let table = [
        (true, "Host: localhost".to_owned(), [401, 401, 401]),
        (true, "Authorization: Bearer nonsense".to_owned(), [401, 401, 401]),
        (true, forged, [401, 401, 401]),
        (true, expired.clone(), [401, 401, 401]),
        (true, token("writer", &["write:*"]), [ALLOWED, ALLOWED, ALLOWED]),
        (true, reader.clone(), [ALLOWED, 403, ALLOWED]),
        (true, token("b-writer", &["write:a", "write:b"]), [ALLOWED, ALLOWED, 403]),
        (true, token("b-reader", &["read:b"]), [ALLOWED, 403, 403]),
        (true, token("other", &["write:bb"]), [403, 403, 403]),
        (false, "Host: 127.0.0.1:8001".to_owned(), [ALLOWED, ALLOWED, ALLOWED]),
        (false, "Host: [::1]:8001".to_owned(), [ALLOWED, ALLOWED, ALLOWED]),
        (false, "Host: KV.example:8080".to_owned(), [ALLOWED, ALLOWED, ALLOWED]),
        (false, "Host: with-port.example:8080".to_owned(), [ALLOWED, ALLOWED, ALLOWED]),
        (true, "Host: kv.example".to_owned(), [401, 401, 401]),
        (false, "Host: elsewhere.example".to_owned(), [401, 401, 401]),
        (false, reader, [ALLOWED, 403, ALLOWED]),
        (false, expired, [401, 401, 401]),
    ];
    for (needs_token, header, [read, write, cluster]) in table {
        let gateway = gateway(needs_token);
        gateway.settings.authorizer.set_policy(authorizer.policy().ok());
        for route in ROUTES {
            let expected = match route.id.trim_end_matches("_by_query") {
                "live" | "ready" | "openapi" => ALLOWED,
                "get" | "get_raw" | "list" | "watch" | "batch_get" | "replicas" => read,
                "put" | "delete" | "batch_put" | "apply" => write,
                _ if !route.path.starts_with("/v1/admin/") => cluster,
                // Neither these grants nor a loopback port permit administration.
                _ if cluster == 401 || header.starts_with("Host") => 401,
                _ => 403,
            };
            for method in [route.method, &route.method.replace("GET", "HEAD")] {
                let line =
                    format!("{} {}", method, route.path.replace("{bucket}", "b").replace("{*key}", "k"));
                let body = if route.id.starts_with("apply") { r#"{"op": "increment"}"# } else { "" };
                let line = if route.id.ends_with("_by_query") { format!("{line}?key=k") } else { line };
                let headers =
                    format!("{header}\r\nContent-Type: application/json\r\nContent-Length: {}", body.len());
                let (status, _) = request_from(&gateway, 1, &line, &headers, body).await;
                assert_eq!(
                    if matches!(status, 401 | 403 | 405) { status } else { ALLOWED },
                    expected,
                    "{line} with {header}"
                );
            }
        }
    }
}

#[tokio::test]
async fn write_refuses_each_header_that_it_cannot_honor() {
    let gateway = gateway(false);
    let is_refused = async |line: &str, header: &str| {
        let (status, response) = send_request(&gateway, line, &format!("Host: localhost\r\n{header}")).await;
        status == 400 && response.contains("cannot honor the header")
    };
    let [put, delete, post] =
        ["PUT", "DELETE", "POST"].map(|method| format!("{method} /v1/buckets/r/keys/k"));
    let batch = "POST /v1/buckets/l/batch/put";
    for line in [&put, &delete, &post, batch] {
        for header in [
            "Content-Range: bytes 0-1/4",
            "Content-Encoding: gzip",
            "If-Unmodified-Since: Sat, 29 Oct 1994 19:43:31 GMT",
            "X-HTTP-Method-Override: DELETE",
            "X-Riak-Vclock: a85h",
            "Chinwag-TTL-Ms: 5",
            "Chinwag-Contxt: AQ",
        ] {
            assert!(is_refused(line, header).await, "{line}: {header}");
        }
        for header in
            ["Content-Encoding: identity", "If-Range: \"1\"", "Chinwag-Attempt: 0 1", "Idempotency-Key: 1"]
        {
            assert!(!is_refused(line, header).await, "{line}: {header}");
        }
    }
    for (line, header) in
        [(&*post, "Chinwag-Context: AQ"), (batch, "Chinwag-Context: AQ"), (batch, "If-Match: *")]
    {
        assert!(is_refused(line, header).await, "{line}: {header}");
    }
    assert!(!is_refused("GET /v1/buckets/l/keys/k", "Chinwag-Context: AQ").await);
}

#[tokio::test(start_paused = true)]
async fn long_lists_are_refused_before_their_items_are_parsed() {
    for (path, limit) in [("keys/k", 1024), ("batch/get", 1000), ("batch/put", 1000)] {
        let body = format!("[{}0]", "0,".repeat(limit));
        let header =
            format!("Host: localhost\r\nContent-Type: application/json\r\nContent-Length: {}", body.len());
        let line = format!("POST /v1/buckets/r/{path}");
        let (status, response) = request_from(&gateway(false), 1, &line, &header, &body).await;
        assert!(status == 400 && response.contains(&format!("limit of {limit} items")), "{response}");
    }
}

#[tokio::test]
async fn error_responses_have_the_right_status_and_outcome() {
    let repeated = OperationId { created_at_us: 7, client: 7 }.to_string();
    for (line, header, status, expected_text) in [
        ("PUT /v1/buckets/b/keys/k", "A: a", 504, r#""outcome":"unknown"}"#),
        ("PUT /v1/buckets/r/keys/k", "A: a", 504, r#""outcome":"unknown","operation":"#),
        ("GET /v1/buckets/b/keys/k", "A: a", 503, "retry-after: 1"),
        ("PUT /v1/buckets/b/keys/k", "If-None-Match: *", 409, "wrong-kind"),
        ("PUT /v1/buckets/r/keys/k", "If-Match: 7", 409, "the quotes around an ETag"),
        ("PUT /v1/buckets/r/keys/k", "If-Match:", 409, "the quotes around an ETag"),
        ("PUT /v1/buckets/r/keys/k", "If-Match: *, \"7\"", 409, "the quotes around an ETag"),
        ("PUT /v1/buckets/b/keys/k", "If-Match: *", 409, "wrong-kind"),
        (
            "PUT /v1/buckets/r/keys/k",
            &format!("Chinwag-Operation: {repeated}\r\nIdempotency-Key: 1"),
            504,
            &repeated,
        ),
        ("PUT /v1/buckets/b/keys/k?consistancy=all", "A: a", 400, "parameters: consistency"),
        ("PUT /v1/buckets/b/keys/k", "Content-Length: 3000000", 413, "not-applied"),
        ("POST /v1/buckets/b/batch/put", "Content-Type: text/plain", 400, "Content-Type: application/json"),
        ("GET /v1/buckets/b/watch?cursor=torn", "A: a", 409, "malformed watch cursor"),
        ("PUT /v1/buckets/r/keys/k", &format!("Chinwag-Operation: {repeated}"), 504, &repeated),
        ("GET /v1/buckets/c/keys/k", "A: a", 404, "no-bucket"),
        ("PATCH /v1/buckets/b/keys/k", "A: a", 405, "allow: GET"),
        ("POST /", "A: a", 405, "allow: GET,HEAD\r\n"),
        ("get /health/live", "A: a", 405, "no-method"),
        ("GET /v1/b/k", "A: a", 404, "application/problem+json"),
        ("GET /v1/buckets//keys/k", "A: a", 404, "no-route"),
        ("GET /v1/buckets/b/keys/", "A: a", 404, "no-route"),
        ("GET /v1/buckets/b/watch/k", "A: a", 404, "no-route"),
        ("GET http://elsewhere.example/v1/members", "A: a", 401, "--http-allow-host"),
        ("GET /v1/members", "Host: other.example", 401, r#"the host name \"other.example\""#),
        ("GET /v1/buckets/b/key", "A: a", 400, "`key` is missing"),
        ("GET /v1/buckets/b/watch?timeout=1ms", "Accept: text/event-stream", 200, "x-accel-buffering: no"),
        ("PUT /v1/buckets/r/key?key=k", "If-Match: W/\"7\"", 504, r#""outcome":"unknown""#),
        ("PUT /v1/buckets/r/key?key=down", "A: a", 503, "not-applied"),
        ("PUT /v1/buckets/r/key?key=down", "Idempotency-Key: 1", 504, r#""outcome":"unknown""#),
        ("HEAD /health/live", "A: a", 200, "content-length: 5\r\n"),
        ("GET /health/ready", "A: a", 503, "\r\n\r\nnot ready\n"),
        ("GET /health/live", &format!("A: {}", "a".repeat(2 * HEAD_BYTES_MAX)), 431, ""),
    ] {
        let response = send_request(&gateway(false), line, header).await;
        assert!(response.0 == status && response.1.contains(expected_text), "{line}: {response:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_response_that_leaves_the_body_unread_closes_the_connection() {
    for (line, rest, closes) in [
        ("PUT /v1/buckets/b/keys/k", "Content-Length: 1\r\n\r\nv", false),
        ("PUT /v1/buckets/b/keys/k", "Transfer-Encoding: chunked\r\n\r\n1\r\nv\r\n0\r\n\r\n", false),
        ("GET /unknown", "\r\n", false),
        ("PUT /unknown", "Content-Length: 1\r\n\r\n", true),
        ("PUT /v1/buckets/b/keys/k?unknown", "Content-Length: 1\r\n\r\n", true),
        ("PUT /v1/buckets/b/keys/k", "Content-Length: 100000000\r\n\r\n", true),
    ] {
        let mut response = String::new();
        let (mut stream, _server_task) =
            connect(&gateway(false), 1, &format!("{line} HTTP/1.1\r\n{rest}")).await;
        stream.read_to_string(&mut response).await.unwrap();
        assert!(
            response.starts_with("HTTP/1.1") && response.contains("connection: close") == closes,
            "{line}: {response}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn batch_starts_no_item_after_its_timeout() {
    let put = format!(r#"{{"key": "slow", "value": "{}"}}"#, "a".repeat(2048));
    for (path, item) in [("get", r#""slow""#), ("put", &put)] {
        let body = format!("[{}]", [item; 100].join(","));
        let headers = format!("Content-Type: application/json\r\nContent-Length: {}", body.len());
        let line = format!("POST /v1/buckets/l/batch/{path}?timeout=10s");
        let (_, response) = request_from(&gateway(false), 1, &line, &headers, &body).await;
        assert_eq!(
            response.matches("too-much").count(),
            100 - 2 * chinwag_client::window::BASE_OPERATIONS,
            "{response}"
        );
    }
}

#[tokio::test]
async fn null_condition_is_rejected() {
    for operation in [
        r#""set", "value": "v", "if_value""#,
        r#""set", "value": "v", "if_exists""#,
        r#""delete", "unless_value""#,
    ] {
        let body = format!(r#"{{"op": {operation}: null}}"#);
        let headers = format!("Content-Type: application/json\r\nContent-Length: {}", body.len());
        let (status, response) =
            request_from(&gateway(false), 1, "POST /v1/buckets/r/keys/k", &headers, &body).await;
        assert!(status == 400 && response.contains("cannot be null"), "{response}");
    }
}

#[tokio::test(start_paused = true)]
async fn long_wait_for_a_turn_causes_a_rejection_at_three_quarters_of_the_timeout() {
    let gateway = gateway(false);
    // The fake node has no outcome for a request that reaches it.
    for (line, wait_ms, expected, elapsed_ms) in [
        ("GET /v1/buckets/l/keys/k?timeout=300ms", 140, "the member's reason", 140),
        ("GET /v1/buckets/l/keys/k?timeout=300ms", 160, "is 160 ms behind", 225),
        ("PUT /v1/buckets/l/keys/k", 900, "the member's reason", 900),
        ("PUT /v1/buckets/l/keys/k", 1100, "is 1100 ms behind", 3750),
    ] {
        let (turns, began) = (gateway.turns.occupy().await, Instant::now());
        let ((_, response), ()) = tokio::join!(biased; send_request(&gateway, line, "A: b"), async {
            sleep(Duration::from_millis(wait_ms)).await;
            drop(turns);
        });
        assert!(response.contains(expected), "{line} after {wait_ms} ms: {response}");
        assert_eq!(began.elapsed().as_millis(), elapsed_ms, "{line} after {wait_ms} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn slow_client_is_disconnected() {
    for (sent, limit) in [
        ("GET / HTTP/1.1\r\nA: ", HEAD_TIMEOUT),
        ("PUT /v1/buckets/b/keys/k HTTP/1.1\r\nContent-Length: 1000\r\n\r\n", TRANSFER_TIMEOUT),
        ("GET /v1/openapi.json HTTP/1.1\r\n\r\n", TRANSFER_TIMEOUT),
    ] {
        let (mut stream, server_task) = connect(&gateway(false), 1, sent).await;
        let started_at = Instant::now();
        tokio::spawn(async move {
            while stream.write_u8(b'a').await.is_ok() {
                timeout(Duration::ZERO, stream.read_u8()).await.ok();
                sleep(Duration::from_secs(1)).await;
            }
        });
        server_task.await.unwrap();
        assert_eq!(started_at.elapsed().as_secs(), limit.as_secs(), "{sent}");
    }
}

#[tokio::test(start_paused = true)]
async fn one_host_gets_at_most_two_thirds_of_the_body_memory() {
    let gateway = gateway(false);
    let put = "PUT /v1/buckets/b/keys/k";
    let mut connections = Vec::new();
    for _ in 0..100 {
        connections.push(
            connect(&gateway, 1, &format!("{put} HTTP/1.1\r\nContent-Length: {BODY_BYTES_MAX}\r\n\r\n"))
                .await,
        );
    }
    for (host, length, status) in [(1, BODY_BYTES_MAX, 429), (1, 1, 504), (2, BODY_BYTES_MAX, 504)] {
        let header = format!("Content-Length: {length}");
        assert_eq!(request_from(&gateway, host, put, &header, &"v".repeat(length)).await.0, status);
    }
    assert!((BODIES_BYTES_MAX / 2..=BODIES_BYTES_MAX * 2 / 3).contains(&gateway.settings.memory.in_use()));
    sleep(2 * TRANSFER_TIMEOUT).await;
    assert_eq!(gateway.settings.memory.in_use(), 0);
}

#[tokio::test(start_paused = true)]
async fn large_head_counts_against_the_memory_for_requests_or_that_for_watches_while_its_request_waits() {
    let one_long = format!("A: {}", "a".repeat(30_000));
    let many_short = ["A: a"; 90].join("\r\n");
    for (headers, bytes_min) in [(one_long, 60_000), (many_short, 9000)] {
        for (path, is_watch) in [("raw/never", false), ("watch?key=never&wait=20s", true)] {
            let gateway = gateway(false);
            let in_use =
                || [&gateway.settings.memory, &gateway.settings.memory.watches()].map(MemoryPool::in_use);
            let while_waiting = async |headers: &str| {
                let request = format!("GET /v1/buckets/b/{path} HTTP/1.1\r\n{headers}\r\n\r\n");
                let (stream, server_task) = connect(&gateway, 1, &request).await;
                sleep(Duration::from_secs(1)).await;
                let bytes = in_use();
                drop(stream);
                server_task.await.unwrap();
                bytes
            };
            let (small, large) = (while_waiting("A: a").await, while_waiting(&headers).await);
            let (charged, other) = (usize::from(is_watch), usize::from(!is_watch));
            assert!(large[charged] >= small[charged] + bytes_min, "{path}: {small:?}, {large:?}");
            assert_eq!((large[other], in_use()), (0, [0, 0]), "{path}");
        }
    }
}

#[test]
fn query_of_a_watch_is_charged_four_times_in_a_small_head_and_in_a_large_one() {
    let charged = |query_length: usize| {
        let memory = MemoryPool::new(16 << 20).with_watch_capacity(16 << 20);
        let account = memory.open_account("http", ClientIp(IpAddr::from([10, 0, 0, 1])));
        let request = http::Request::get(format!("/?{}", "a".repeat(query_length))).body(()).unwrap();
        let _charge = reserve_for_watch(&account, &request.into_parts().0).unwrap();
        memory.watches().in_use()
    };
    for query_length in [100, 10_000] {
        assert_eq!(charged(query_length + 100) - charged(query_length), 400, "{query_length}");
    }
}

#[tokio::test(start_paused = true)]
async fn unread_http1_responses_stay_within_the_memory_and_delay_no_other_client() {
    let mut gateway = gateway(false);
    let memory = MemoryPool::new(16 << 20);
    Arc::get_mut(&mut gateway).unwrap().settings.memory = memory.clone();
    let body = r#"["large","large"]"#;
    let head = "POST /v1/buckets/b/batch/get HTTP/1.1\r\nContent-Type: application/json";
    let batch = format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let mut unread = Vec::new();
    for _ in 0..3 {
        unread.push(connect(&gateway, 1, &batch).await);
    }
    sleep(Duration::from_secs(1)).await;
    // A zero byte takes six bytes in JSON, so a batch ends after one value.
    assert_eq!(memory.in_use() >> 20, 6);
    let started_at = Instant::now();
    assert_eq!(send_request(&gateway, "GET /v1/buckets/b/raw/large", "A: a").await.0, 200);
    assert_eq!(started_at.elapsed(), Duration::ZERO);
    // The second batch gets the memory of the first one, and the third waits in vain.
    unread.remove(0);
    for ((stream, _), expected) in unread.iter_mut().zip([b"HTTP/1.1 200", b"HTTP/1.1 429"]) {
        let mut status = [0; 12];
        stream.read_exact(&mut status).await.unwrap();
        assert_eq!(&status, expected);
    }
    sleep(3 * TRANSFER_TIMEOUT).await;
    assert_eq!(memory.in_use(), 0);
}

/// Opens an HTTP/2 connection from `host`. Returns its request sender and the task that serves it.
async fn connect_http2(gateway: &Arc<GatewayState>, host: u8) -> (SendRequest<Bytes>, JoinHandle<()>) {
    let (stream, server_task) = connect(gateway, host, "").await;
    let (requests, driver) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(driver);
    (requests, server_task)
}

fn get(requests: &mut SendRequest<Bytes>, key: &str) -> ResponseFuture {
    let request = http::Request::get(format!("http://localhost/v1/buckets/b/raw/{key}"));
    requests.send_request(request.body(()).unwrap(), true).unwrap().0
}

#[tokio::test(start_paused = true)]
async fn unread_http2_responses_count_against_quota_until_disconnect() {
    let gateway = gateway(false);
    let mut unread = Vec::new();
    let (mut requests, server_task) = connect_http2(&gateway, 1).await;
    for _ in 0..=BODIES_BYTES_MAX / 2 / (1 << 20) {
        unread.push(get(&mut requests, "large").await.unwrap());
    }
    let started_at = Instant::now();
    assert_eq!([&unread[0], unread.last().unwrap()].map(http::Response::status), [200, 429]);
    assert_eq!(gateway.settings.memory.in_use(), BODIES_BYTES_MAX / 2);
    assert_eq!(get(&mut connect_http2(&gateway, 2).await.0, "large").await.unwrap().status(), 200);
    server_task.await.unwrap();
    assert_eq!(started_at.elapsed().as_secs(), TRANSFER_TIMEOUT.as_secs());
    sleep(Duration::from_secs(1)).await;
    assert_eq!(gateway.settings.memory.in_use(), 0);
}

#[tokio::test(start_paused = true)]
async fn http2_connection_survives_waiting_and_is_throttled_after_many_cancellations() {
    let (mut requests, server_task) = connect_http2(&gateway(false), 1).await;
    let _waiting = get(&mut requests, "never");
    for _ in 0..CANCELLED_MAX {
        let _cancelled = get(&mut requests, "never");
        assert_eq!(get(&mut requests, "k").await.unwrap().status(), 503);
    }
    sleep(Duration::from_secs(1)).await;
    assert_eq!(get(&mut requests, "k").await.unwrap().status(), 429);
    sleep(3 * TRANSFER_TIMEOUT).await;
    assert_eq!(get(&mut requests, "k").await.unwrap().status(), 503);
    assert!(!server_task.is_finished());
}

#[tokio::test(start_paused = true)]
async fn an_error_names_its_cause_and_has_a_separate_hint() {
    let cases = [
        ("GET /v1/buckets/b/keys/k?r=2", "", "invalid", "unknown query parameter `r`", "Use `consistency`"),
        ("GET /v1/buckets/b/keys/k?x", "", "invalid", "unknown query parameter `x`", "timeout, strict"),
        ("GET /v1/links?r=2", "", "invalid", "unknown query parameter `r`", "no query parameters"),
        ("GET /v1/buckets/b/keys/k?local&local", "", "invalid", "`local` occurs more than once", "only once"),
        ("DELETE /v1/buckets/b/keys/k", "", "context-required", "requires a causal context", "GET the key"),
        ("PUT /v1/buckets/b/keys/k", "If-Match: \"1\"", "wrong-kind", "not support If-Match", "register"),
        ("GET /v1/buckets/b/keys/k?strict", "", "refused", "the cause", "The remedy."),
    ];
    for (line, header, code, detail, hint) in cases {
        let (_, response) = send_request(&gateway(false), line, header).await;
        let problem: serde_json::Value = response.lines().last().unwrap().parse().unwrap();
        assert_eq!(problem["code"], code, "{line}");
        assert!(problem["detail"].as_str().unwrap().ends_with(detail), "{problem}");
        assert!(problem["hint"].as_str().unwrap().contains(hint), "{problem}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_gateway_that_requires_tokens_is_not_ready_without_a_policy() {
    #[derive(Debug)]
    struct ReadyNode;

    impl RequestHandler for ReadyNode {
        fn handle_request(self: Arc<Self>, _: Request) -> oneshot::Receiver<Response> {
            let (sender, receiver) = oneshot::channel();
            sender.send(Response::Done).unwrap();
            receiver
        }
    }

    let mut gateway = gateway(true);
    Arc::get_mut(&mut gateway).unwrap().settings.client = Client::in_process(Arc::new(ReadyNode));
    for (policy, status) in [(None, 503), (Some(Arc::default()), 200)] {
        gateway.settings.authorizer.set_policy(policy);
        assert_eq!(send_request(&gateway, "GET /health/ready", "A: a").await.0, status);
    }
}
