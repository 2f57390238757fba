//! Tests of ordering, deadlines, shutdown and limits, over in-memory connections and with a paused clock.

use std::assert_matches;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use chinwag_client::admin::{BucketKind, BucketSettings};
use chinwag_client::typed::{TypedReply, TypedValue};
use chinwag_client::{Client, Consistency};
use chinwag_protocol::auth::{Authorizer, PolicyChange};
use chinwag_protocol::wire::{
    BucketRequest, ErrorResponse, GetResponse, KeyRequest, NodeRequest, PutResponse, ReadRequest, Request,
    RequestHandler, Response, WriteRequest,
};
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, DuplexStream, duplex};
use tokio::sync::oneshot;
use tokio::time::{Instant, advance, sleep};

use crate::shared::Endpoints;
use crate::shared::limits::{
    BODIES_BYTES_MAX, COMMAND_TIMEOUT, HEAD_TIMEOUT, PIPELINE_MAX, TRANSFER_TIMEOUT,
};
use crate::shared::metrics::GatewayMetrics;
use crate::shared::settings::GatewaySettings;
use crate::shared::state::GatewayState;
use crate::shared::test_support::{change_policy, create_token};

const LATENCY: Duration = Duration::from_millis(100);

/// A node whose database 0 is an LWW bucket, and whose database 1 is typed. It responds after `LATENCY`, with
/// 1 MiB for a get of any key but `missing`. The key `down` is unavailable, and the key `never` and typed writes get no response.
#[derive(Debug, Default)]
struct FakeNode {
    requests: Mutex<Vec<Request>>,
}

impl RequestHandler for FakeNode {
    fn handle_request(self: Arc<Self>, request: Request) -> oneshot::Receiver<Response> {
        let (mut sender, receiver) = oneshot::channel();
        let bucket = |db, kind| BucketSettings {
            name: BucketKind::to_string(&kind),
            db: Some(db),
            kind: Some(kind),
            ..BucketSettings::default()
        };
        let response = match &request {
            Request::Bucket(BucketRequest::Buckets) => {
                sender
                    .send(Response::Buckets(vec![bucket(0, BucketKind::Lww), bucket(1, BucketKind::Typed)]))
                    .unwrap();
                return receiver;
            }
            Request::Node(NodeRequest::ReportRefusals(_)) => {
                sender.send(Response::Done).unwrap();
                return receiver;
            }
            Request::Key(KeyRequest::Write(WriteRequest { key, bucket: Some(bucket), .. }))
                if bucket == "lww" && key == "down" =>
            {
                Some(Response::Error(ErrorResponse::unavailable("down")))
            }
            Request::Key(KeyRequest::Write(WriteRequest {
                key, bucket: Some(bucket), operations, ..
            })) if bucket == "lww" && key != "never" => Some(Response::Put(PutResponse {
                sibling_count: None,
                timestamp: None,
                context: Bytes::new(),
                dot: (1, 1),
                replicas: Vec::new(),
                session: key.clone(),
                replies: vec![Ok(TypedReply::Integer(1)); operations.len()],
            })),
            Request::Key(KeyRequest::Read(ReadRequest { key, .. })) if key != "never" => {
                let value = (key != "missing").then(|| TypedValue::String(Bytes::from_static(&[0; 1 << 20])));
                Some(Response::Get(GetResponse {
                    replies: vec![Ok(TypedReply::Value(value, None))],
                    ..GetResponse::default()
                }))
            }
            _ => None,
        };
        self.requests.lock().push(request);
        tokio::spawn(async move {
            let Some(response) = response else { return sender.closed().await };
            sleep(LATENCY).await;
            sender.send(response).ok();
        });
        receiver
    }
}

struct TestConnection {
    node: Arc<FakeNode>,
    gateway: Arc<GatewayState>,
    stream: BufReader<DuplexStream>,
}

impl TestConnection {
    fn open(needs_token: bool) -> Self {
        let node = Arc::new(FakeNode::default());
        let started_at = Instant::now();
        let settings = GatewaySettings::new(
            Client::in_process(node.clone()),
            Authorizer::new(move || started_at.elapsed()),
        );
        Self::to(node, GatewayState::new(settings, GatewayMetrics::default(), needs_token))
    }

    fn to(node: Arc<FakeNode>, gateway: Arc<GatewayState>) -> Self {
        let (client, server) = duplex(8192);
        tokio::spawn(super::serve(
            gateway.clone(),
            super::RespState::start(&gateway),
            Endpoints::IN_MEMORY,
            Box::new(server),
        ));
        Self { node, gateway, stream: BufReader::new(client) }
    }

    /// Sends inline commands, each of which ends with a semicolon.
    async fn send(&mut self, commands: &str) {
        self.stream.write_all(commands.replace(';', "\r\n").as_bytes()).await.unwrap();
    }

    /// Sends `commands`, checks the first word of each line of the replies, and returns the elapsed time.
    async fn expect(&mut self, commands: &str, first_words: &str) -> Duration {
        let started_at = Instant::now();
        self.send(commands).await;
        for expected in first_words.split_whitespace() {
            let mut line = String::new();
            self.stream.read_line(&mut line).await.unwrap();
            assert_eq!(line.split_whitespace().next().unwrap_or("closed"), expected, "{line}");
        }
        started_at.elapsed()
    }
}

#[tokio::test(start_paused = true)]
async fn many_pipelines_start_in_parts_between_the_other_tasks_of_the_node() {
    let node = Arc::new(FakeNode::default());
    let settings = GatewaySettings::new(Client::in_process(node.clone()), Authorizer::new(|| Duration::ZERO));
    let settings = GatewaySettings { is_embedded: true, ..settings };
    let gateway = GatewayState::new(settings, GatewayMetrics::default(), false);
    let mut connections = Vec::from_iter((0..30).map(|_| TestConnection::to(node.clone(), gateway.clone())));
    for connection in &mut connections {
        connection.expect("SET first 1;", "+OK").await;
    }
    node.requests.lock().clear();
    let pipeline = String::from_iter((0..100).map(|key| format!("SET {key} 1;")));
    for connection in &mut connections {
        connection.send(&pipeline).await;
    }
    let (mut started, mut most_at_once) = (0, 0);
    let other_task = poll_fn(move |context| {
        let before = std::mem::replace(&mut started, node.requests.lock().len());
        most_at_once = most_at_once.max(started - before);
        context.waker().wake_by_ref();
        if started == 3000 { Poll::Ready(most_at_once) } else { Poll::Pending }
    });
    let most_at_once = tokio::spawn(other_task).await.unwrap();
    assert!(most_at_once <= 200, "{most_at_once} commands have started at once");
}

#[tokio::test(start_paused = true)]
async fn commands_overlap_unless_they_share_a_key() {
    let mut connection = TestConnection::open(false);
    for (commands, replies, rounds) in [
        ("SET a 1; PING; SET down 1; SET b 1;", "+OK +PONG -TRYAGAIN +OK", 1),
        ("SET a 1; SET a 2; SET b 1; SET b 2;", "+OK +OK +OK +OK", 2),
        ("SET a 1; DEL a; MSET a 2; SET a 3;", "+OK :1 +OK +OK", 2),
        ("SET down 1; SET down 2; DEL down; SET down 3;", "-TRYAGAIN -TRYAGAIN -TRYAGAIN -TRYAGAIN", 2),
        ("SET a 1; MSET a 2 b 2 a 3; SET b 3;", "+OK +OK +OK", 3),
        ("SET a 1; MULTI; SET b 1; SET c 1; EXEC;", "+OK +OK +QUEUED +QUEUED *2 +OK +OK", 3),
        (
            "MULTI; SET a 1; SET b 1; SET a 2; SET c 1; EXEC;",
            "+OK +QUEUED +QUEUED +QUEUED +QUEUED *4 +OK +OK +OK +OK",
            2,
        ),
        (
            "MULTI; SET down 1; MSET down 2 a 1; SET a 2; EXEC;",
            "+OK +QUEUED +QUEUED +QUEUED *3 -TRYAGAIN -UNKNOWN +OK",
            1,
        ),
        ("AUTH quorum+ordered x; SET a 1; MSET b 1 c 1;", "+OK +OK +OK", 3),
    ] {
        assert_eq!(connection.expect(commands, replies).await, rounds * LATENCY, "{commands}");
    }
}

#[tokio::test(start_paused = true)]
async fn command_has_as_many_reads_in_flight_as_a_pipeline() {
    let mut connection = TestConnection::open(false);
    for (keys, rounds) in [(PIPELINE_MAX, 1), (PIPELINE_MAX + 1, 2)] {
        let command = format!("EXISTS{};", " missing".repeat(keys));
        assert_eq!(connection.expect(&command, ":0").await, rounds * LATENCY);
    }
}

#[tokio::test(start_paused = true)]
async fn long_pipelines_are_throttled_but_do_not_time_out() {
    let mut connection = TestConnection::open(false);
    let distinct: String = (0..=PIPELINE_MAX).map(|key| format!("SET {key} 1;")).collect();
    assert_eq!(connection.expect(&distinct, &"+OK ".repeat(PIPELINE_MAX + 1)).await, 2 * LATENCY);
    assert_eq!(connection.expect(&"MSET a 1 b 1;".repeat(200), &"+OK ".repeat(200)).await, 200 * LATENCY);
    // The replies exceed the socket's buffer before the client begins to read.
    connection.expect(&"PING;".repeat(10_000), &"+PONG ".repeat(10_000)).await;
}

#[tokio::test(start_paused = true)]
async fn pipeline_of_large_reads_waits_for_the_memory_of_their_replies() {
    let mut connection = TestConnection::open(false);
    let read_values = async |connection: &mut TestConnection, count| {
        connection.send(&String::from_iter((0..count).map(|key| format!("GET {key};")))).await;
        for _ in 0..count {
            connection.expect("", "$1048576").await;
            connection.stream.read_exact(&mut vec![0; (1 << 20) + 2]).await.unwrap();
        }
    };
    read_values(&mut connection, 1).await;
    read_values(&mut connection, 100).await;
    assert_eq!(connection.node.requests.lock().len(), 101);
}

#[tokio::test(start_paused = true)]
async fn write_that_waited_during_a_stall_is_rejected_at_the_end_of_a_long_pipeline() {
    let mut connection = TestConnection::open(false);
    connection.expect("SET a 1;", "+OK").await;
    // The reads keep the write in the socket for several seconds.
    connection.send(&"EXISTS a;".repeat(2 * PIPELINE_MAX)).await;
    sleep(LATENCY).await;
    connection.send("SET a old;").await;
    advance(Duration::from_millis(1300)).await;
    connection.expect("", &(":1 ".repeat(2 * PIPELINE_MAX) + "-TRYAGAIN")).await;
    connection.expect("SET a new;", "+OK").await;
}

#[tokio::test(start_paused = true)]
async fn write_that_was_left_unread_behind_failing_commands_is_rejected() {
    let mut connection = TestConnection::open(false);
    connection.send(&"GET never;".repeat(PIPELINE_MAX)).await;
    sleep(LATENCY).await;
    connection.send("SET a old; EXISTS a;").await;
    connection.expect("", &("-TRYAGAIN ".repeat(PIPELINE_MAX + 1) + ":1")).await;
    connection.expect("SET a new;", "+OK").await;
}

#[tokio::test(start_paused = true)]
async fn outage_gets_replies_by_the_deadline_and_no_write_is_repeated() {
    let mut connection = TestConnection::open(false);
    let elapsed =
        connection.expect("SELECT 1; INCR a; INCR a; GET never;", "+OK -UNKNOWN -TRYAGAIN -TRYAGAIN").await;
    assert_eq!(elapsed, COMMAND_TIMEOUT);
    assert_matches!(
        connection.node.requests.lock()[..],
        [Request::Key(KeyRequest::Write(_)), Request::Key(KeyRequest::Read(ReadRequest { .. }))]
    );
    connection.expect("SELECT 0; MSET down 1; MSET down 1 a 1;", "+OK -TRYAGAIN -UNKNOWN").await;
}

#[tokio::test(start_paused = true)]
async fn transaction_on_one_typed_key_is_one_request() {
    let mut connection = TestConnection::open(false);
    connection.expect("SELECT 1; MULTI; INCR a; EXPIRE a 9; EXEC;", "+OK +OK +QUEUED +QUEUED -UNKNOWN").await;
    connection.expect("MULTI; INCR a; APPEND a b; EXEC;", "+OK +QUEUED -WRONGKIND -EXECABORT").await;
    connection.expect("SELECT 17; INCR a;", "-ERR -ERR").await;
    assert_eq!(connection.node.requests.lock().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn connection_closes_only_after_its_writes_have_replies() {
    TestConnection::open(false).expect("SET a 1;*x;SET b 1;", "+OK -ERR closed").await;
    TestConnection::open(false).expect("SET a 1;QUIT;SET b 1;", "+OK +OK closed").await;
    let mut connection = TestConnection::open(false);
    connection.expect("PING; SET a 1; SET a 2;", "+PONG").await;
    connection.gateway.stop.cancel();
    connection.expect("", "+OK -TRYAGAIN closed").await;
}

#[tokio::test(start_paused = true)]
async fn user_name_selects_the_level_and_the_session() {
    let mut connection = TestConnection::open(false);
    connection
        .expect("AUTH alice x; AUTH one+fast x; AUTH chinwag-token-2.x;", &"-WRONGPASS ".repeat(3))
        .await;
    connection
        .expect("AUTH all+causal x; SET a 1; AUTH one+strict+causal x; SET b 1;", &"+OK ".repeat(4))
        .await;
    let Some(Request::Key(KeyRequest::Write(WriteRequest { options, session, .. }))) =
        connection.node.requests.lock().pop()
    else {
        panic!()
    };
    assert_eq!((options.consistency, options.strict), (Consistency::One, true));
    assert_eq!(session.unwrap().sealed, "a");
}

#[tokio::test(start_paused = true)]
async fn client_without_a_token_gets_little_time_and_memory() {
    let mut connection = TestConnection::open(true);
    connection.expect("GET a; PING; INFO; HELLO 3; SELECT 0; MULTI; RESET;", &"-NOAUTH ".repeat(7)).await;
    assert_eq!(connection.expect("AUTH x; GET a;", "-WRONGPASS -NOAUTH closed").await, HEAD_TIMEOUT);
    assert!(TestConnection::open(true).expect("*1;$5000;", "-REFUSED closed").await.is_zero());
}

#[tokio::test(start_paused = true)]
async fn connection_closes_when_its_credential_expires_or_is_revoked() {
    for (is_revoked, seconds) in [(false, 100), (true, 0)] {
        let mut connection = TestConnection::open(true);
        let authorizer = connection.gateway.settings.authorizer.clone();
        let token = create_token(&authorizer, "app", &["read:*"], 100);
        connection.expect(&format!("AUTH {token}; SET a 1;"), "+OK -NOPERM").await;
        if is_revoked {
            change_policy(&authorizer, PolicyChange::RevokeCredential("app".to_owned()));
        }
        assert_eq!(connection.expect("", "closed").await.as_secs(), seconds);
    }
}

#[tokio::test(start_paused = true)]
async fn read_that_finds_no_memory_is_not_to_be_repeated_if_its_transaction_has_written() {
    let read = format!("MGET{};", String::from_iter((0..100).map(|key| format!(" {key}"))));
    let mut connection = TestConnection::open(false);
    connection.expect(&format!("MULTI; {read} EXEC;"), "+OK +QUEUED *1 -TRYAGAIN").await;
    connection.expect(&format!("MULTI; {read} SET 0 1; EXEC;"), "+OK +QUEUED +QUEUED *2 -UNKNOWN +OK").await;
}

#[tokio::test(start_paused = true)]
async fn slow_client_is_limited_and_disconnected() {
    assert_eq!(TestConnection::open(false).expect("*1;$4;PI", "-ERR closed").await, TRANSFER_TIMEOUT);
    let mut connection = TestConnection::open(false);
    connection.expect(&format!("MGET{};", " a".repeat(100)), "-TRYAGAIN").await;
    connection.send(&"GET a;".repeat(1000)).await;
    sleep(TRANSFER_TIMEOUT / 2).await;
    assert!((1..=BODIES_BYTES_MAX / 2).contains(&connection.gateway.settings.memory.in_use()));
    sleep(TRANSFER_TIMEOUT).await;
    assert_eq!(connection.gateway.settings.memory.in_use(), 0);
}
