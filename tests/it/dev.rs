//! Tests of `chinwag dev`, and of what applications see through it: conflicts over HTTP, and the Redis front end.

use std::collections::BTreeMap;
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use redis::{Commands, Connection, RedisResult};
use reqwest::{Method, RequestBuilder, Response};
use serde_json::{Value, json};

use crate::credentials::http_client;
use crate::process::{CommandOutput, Process, WAIT_TIMEOUT, chinwag, satisfied, wait_until};

const ORIGIN: &str = "http://localhost:5173";

struct Dev {
    process: Process,
    description: Value,
}

impl Dev {
    async fn start() -> Self {
        let mut command = chinwag();
        command.args(["dev", "--port", "0", "--json", "--http-allow-origin", ORIGIN]).stdin(Stdio::piped());
        let (process, rest) = Process::spawn_until_output(&mut command, "{").await;
        Self { process, description: format!("{{{rest}").parse().unwrap() }
    }

    fn text_at(&self, pointer: &str) -> &str {
        self.description.pointer(pointer).and_then(Value::as_str).unwrap()
    }

    fn control(&self, lines: &str) -> RequestBuilder {
        http_client().post(format!("{}/commands", self.text_at("/control"))).body(lines.to_owned())
    }

    async fn run(&self, lines: &str) -> String {
        let response = self.control(lines).send().await.unwrap();
        let (status, output) = (response.status(), response.text().await.unwrap());
        assert_eq!(status, 200, "{lines}: {output}");
        output
    }

    async fn cli(&self, line: &str) -> CommandOutput {
        let mut command = chinwag();
        for name in ["CHINWAG_CONNECT", "CHINWAG_SECRET"] {
            command.env(name, self.text_at(&format!("/env/{name}")));
        }
        CommandOutput::run(command.args(line.split(' ')), b"").await
    }

    /// Starts a request for a path below `/v1/buckets/`.
    fn request(&self, node: &str, method: Method, path: &str) -> RequestBuilder {
        http_client()
            .request(method, format!("{}/v1/buckets/{path}", self.text_at(&format!("/nodes/{node}/http"))))
    }

    async fn get(&self, node: &str, path: &str) -> Response {
        self.request(node, Method::GET, path).send().await.unwrap()
    }

    /// Puts a value of the key `note` at the level `one`, or deletes the key, and returns the new causal context.
    async fn write(&self, node: &str, value: Option<&str>, headers: &[(&str, &str)]) -> String {
        let method = if value.is_some() { Method::PUT } else { Method::DELETE };
        let mut request = self.request(node, method, "default/keys/note?consistency=one");
        for &(name, value) in headers {
            request = request.header(name, value);
        }
        let response = request.body(value.unwrap_or_default().to_owned()).send().await.unwrap();
        assert_eq!(response.status(), 204);
        response.headers()["chinwag-context"].to_str().unwrap().to_owned()
    }

    /// Returns the values of the key `note` as `node` alone stores them.
    async fn siblings(&self, node: &str) -> Value {
        let note: Value = self.get(node, "default/keys/note?local").await.json().await.unwrap();
        note["siblings"].as_array().unwrap().iter().map(|sibling| sibling["value"].clone()).collect()
    }

    fn redis_address(&self, node: &str) -> &str {
        &self.text_at(&format!("/nodes/{node}/redis"))["redis://".len()..]
    }

    fn redis(&self, node: &str, database: u8) -> Connection {
        let client = redis::Client::open(format!("redis://{}/{database}", self.redis_address(node))).unwrap();
        client.get_connection_with_timeout(WAIT_TIMEOUT).unwrap()
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        self.process.close_input_and_wait();
    }
}

fn query<T: redis::FromRedisValue>(connection: &mut Connection, line: &str) -> RedisResult<T> {
    let (name, arguments) = line.split_once(' ').unwrap_or((line, ""));
    redis::cmd(name).arg(Vec::from_iter(arguments.split_whitespace())).query(connection)
}

async fn problem_code(response: Response) -> (u16, Value) {
    (response.status().as_u16(), response.json::<Value>().await.unwrap()["code"].take())
}

#[tokio::test]
async fn edit_and_delete_during_a_partition_become_visible_siblings() {
    let dev = Dev::start().await;
    let context = dev.write("a", Some("first"), &[]).await;
    dev.run("settle\npartition a | b c").await;
    dev.write("a", None, &[("Chinwag-Context", &context)]).await;
    dev.write("c", Some("edited"), &[("Chinwag-Context", &context)]).await;
    assert_eq!(dev.get("a", "default/keys/note?local").await.status(), 404);
    assert_eq!(dev.run("heal\nsettle").await, "settled\n");

    for node in ["a", "b", "c"] {
        assert_eq!(dev.siblings(node).await, json!(["edited", null]), "{node}");
    }
    let response = dev.get("b", "default/keys/note").await;
    assert_eq!(response.status(), 200);
    let note: Value = response.json().await.unwrap();
    assert!(
        [0, 1].iter().all(|&index| note["siblings"][index]["written_at_ms"].as_u64() > Some(1 << 40)),
        "{note}"
    );
    let watched: Value = dev.get("b", "default/watch?key=note").await.json().await.unwrap();
    assert_eq!(watched["entries"], json!([note]));
    assert_eq!(problem_code(dev.get("b", "default/raw/note").await).await, (409, json!("conflict")));
    assert!(dev.cli("get note").await.text().contains("concurrently deleted"));
    assert_eq!(dev.run("store b").await, "b: note = edited (concurrently deleted)\n");

    dev.write("b", None, &[("Chinwag-Context", note["context"].as_str().unwrap())]).await;
    dev.write("b", Some("created again"), &[]).await;
    assert_eq!(dev.siblings("b").await, json!(["created again"]));
}

#[tokio::test]
async fn retries_with_one_idempotency_key_are_one_sibling_or_are_rejected() {
    let dev = Dev::start().await;
    let key = ("Idempotency-Key", "first");
    dev.run("partition a | b | c").await;
    let mut context = String::new();
    for node in ["a", "b", "c", "c"] {
        context = dev.write(node, Some("milk"), &[key]).await;
    }
    dev.run("restore a b\nsettle").await;
    assert_eq!(dev.siblings("a").await, json!(["milk"]));
    dev.write("c", Some("eggs"), &[("Chinwag-Context", &context)]).await;
    dev.run("heal\nsettle\nbucket cache kind=lww").await;
    dev.write("b", Some("milk"), &[key]).await;
    assert_eq!(dev.siblings("b").await, json!(["eggs"]));

    for (method, path, body) in [
        (Method::POST, "redis/keys/visits", json!({"op": "increment"})),
        (Method::PUT, "cache/keys/visits", json!(1)),
        (Method::POST, "cache/batch/put", json!([{"key": "visits", "value": "1"}])),
    ] {
        let response = dev.request("a", method, path).header(key.0, key.1).json(&body).send().await.unwrap();
        assert_eq!(problem_code(response).await, (409, json!("not-idempotent")), "{path}");
    }
    assert_eq!(dev.get("a", "redis/keys/visits").await.status(), 404);
    let unnamed = dev.request("a", Method::PUT, "default/keys/note").header(key.0, "");
    assert_eq!(problem_code(unnamed.send().await.unwrap()).await, (400, json!("invalid")));
}

#[tokio::test]
async fn only_listed_origins_may_use_the_api_and_none_may_inject_faults() {
    let dev = Dev::start().await;
    for (origin, allowed) in [(ORIGIN, Some(ORIGIN)), ("http://localhost:1", None)] {
        for method in [Method::OPTIONS, Method::GET] {
            let request = dev.request("a", method, "default/keys/note").header("Origin", origin);
            let response = request.header("Access-Control-Request-Method", "PUT").send().await.unwrap();
            let header = response.headers().get("access-control-allow-origin");
            assert_eq!(header.map(|it| it.to_str().unwrap()), allowed);
        }
    }
    let response =
        dev.request("a", Method::GET, "default/keys/note").header("Origin", ORIGIN).send().await.unwrap();
    assert!(
        response.headers()["access-control-expose-headers"].to_str().unwrap().contains("chinwag-context")
    );
    assert_eq!(dev.control("kill a").header("Origin", ORIGIN).send().await.unwrap().status(), 403);
    let on_node = http_client().post(format!("{}/commands", dev.text_at("/nodes/a/http"))).body("kill a");
    assert_eq!(on_node.send().await.unwrap().status(), 404);
}

#[tokio::test]
async fn killed_node_closes_its_connections_and_returns_with_its_data() {
    let dev = Dev::start().await;
    let mut connection = dev.redis("a", 0);
    dev.write("a", Some("milk"), &[]).await;
    dev.run("kill a").await;
    query::<String>(&mut connection, "PING").unwrap_err();
    TcpStream::connect(dev.redis_address("a")).unwrap_err();
    let occupant = TcpListener::bind(dev.redis_address("a")).unwrap();
    assert_eq!(dev.control("restart a").send().await.unwrap().status(), 409);
    assert!(dev.run("status").await.starts_with("node a  killed"));
    drop(occupant);
    dev.run("kill b c\nrestart a").await;
    assert_eq!(dev.siblings("a").await, json!(["milk"]));
    for (line, status) in [("kill d", 400), ("client x at a", 400), ("bucket more", 409)] {
        assert_eq!(dev.control(line).send().await.unwrap().status(), status, "{line}");
    }

    let secret = Path::new(dev.text_at("/env/CHINWAG_SECRET")).to_owned();
    drop(dev);
    assert!(!secret.parent().unwrap().exists());
}

#[tokio::test]
async fn dashboard_reaches_all_nodes_after_a_restart() {
    let dev = Dev::start().await;
    dev.run("restart a b\nsettle").await;
    let view: Value = dev.get("a", "default/replicas?key=note").await.json().await.unwrap();
    let replicas = view["replicas"].as_array().unwrap();
    assert_eq!(replicas.iter().filter(|replica| !replica["state"].is_null()).count(), 3, "{view}");
}

#[tokio::test]
async fn abandoned_settle_does_not_delay_other_commands() {
    let dev = Dev::start().await;
    dev.run("latency 10m").await;
    dev.write("a", Some("milk"), &[]).await;
    let settle = dev.control("settle limit=10m").timeout(Duration::from_secs(1));
    assert!(settle.send().await.unwrap_err().is_timeout());
    let status = dev.control("status").timeout(WAIT_TIMEOUT).send().await.unwrap();
    assert_eq!(status.status(), 200);
}

#[tokio::test]
async fn piped_commands_run_until_the_first_error() {
    let mut command = chinwag();
    let output =
        CommandOutput::run(command.args(["dev", "--port", "0"]), b"latency 5ms\nstatus\nhael\nhelp\n").await;
    output.assert_failed(2, &["did you mean `heal`?"]);
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(printed.contains("latency 5ms") && !printed.contains("LINK"), "{printed}");
}

#[cfg(feature = "long")]
#[tokio::test]
async fn set_nx_ex_has_one_winner_after_the_command_that_its_error_names() {
    let dev = Dev::start().await;
    let error = query::<String>(&mut dev.redis("a", 0), "SET lock x NX EX 600").unwrap_err().to_string();
    let command = error.split('`').find_map(|span| span.strip_prefix("chinwag ")).expect(&error);
    dev.cli(command.trim_end_matches(" --move-db")).await.assert_failed(2, &["--move-db"]);
    dev.cli(command).await.text();
    let mut connections = ["a", "b", "c"].map(|node| dev.redis(node, 0));
    for connection in &mut connections {
        wait_until("the node uses the register bucket", async || {
            let reply = query::<Option<String>>(connection, "SET probe x NX EX 600");
            satisfied(reply.is_ok(), reply)
        })
        .await;
    }

    let contend = |connection: &mut Connection, name: usize| {
        let mut acquire = |key| loop {
            // After `UNKNOWN`, the key's value tells whether the first attempt has won.
            if let Ok(previous) =
                query::<Option<usize>>(connection, &format!("SET {key} {name} NX GET EX 600"))
            {
                return previous.is_none_or(|holder| holder == name);
            }
        };
        Vec::from_iter((0..100).filter(|&key| acquire(key)))
    };
    let mut won = std::thread::scope(|scope| {
        let contenders =
            connections.iter_mut().enumerate().map(|(name, it)| scope.spawn(move || contend(it, name)));
        Vec::from_iter(Vec::from_iter(contenders).into_iter().flat_map(|thread| thread.join().unwrap()))
    });
    won.sort_unstable();
    assert_eq!(won, Vec::from_iter(0..100));
    assert!((500..=600).contains(&query::<i64>(&mut connections[0], "TTL 99").unwrap()));
}

#[cfg(feature = "long")]
#[tokio::test]
async fn transaction_on_several_keys_never_shows_a_key_half_changed() {
    let dev = Dev::start().await;
    for (database, kind) in [(1, "typed"), (2, "lww"), (3, "register")] {
        dev.cli(&format!("bucket create {kind} --kind {kind} --db {database}")).await.text();
        dev.run("settle").await;
        let (mut writer, mut reader) = (dev.redis("a", database), dev.redis("b", database));
        let mut reload = move || {
            let mut transaction = redis::pipe();
            transaction
                .atomic()
                .del("flag")
                .set("other", 1)
                .set("flag", "on")
                .get("flag")
                .mset(&[("x", 1), ("y", 2)]);
            let (.., flag, ()): (u8, (), (), String, ()) = transaction.query(&mut writer).unwrap();
            assert_eq!(flag, "on");
        };
        reload();
        let reloading = std::thread::spawn(move || (0..30).for_each(|_| reload()));
        while !reloading.is_finished() {
            assert_eq!(reader.get("flag"), Ok(Some("on".to_owned())), "{kind}");
        }
        reloading.join().unwrap();
    }
}

#[tokio::test]
async fn info_is_true_and_refusals_reach_the_metrics_and_the_status() {
    let dev = Dev::start().await;
    let mut connection = dev.redis("a", 5);
    for line in ["MSET a 1 b 2 c 3", "SET d 4 EX 1000", "DEL c", "GET a", "MGET b c z"] {
        query::<()>(&mut connection, line).unwrap();
    }
    for (line, prefix) in [
        ("EVAL script 0", "REFUSED"),
        ("EVAL script 0", "REFUSED"),
        (&format!("SET large {}", "x".repeat(1_200_000)), "REFUSED"),
        ("SETNX a 1", "WRONGKIND"),
        ("SLOWLOG GET", "ERR"),
        ("SUBSCRIBE +switch-master", "ERR"),
    ] {
        assert_eq!(query::<()>(&mut connection, line).unwrap_err().code(), Some(prefix));
    }
    wait_until("INFO has the number of keys", async || {
        let info: String = query(&mut connection, "INFO").unwrap();
        let fields = [
            "db5:keys=3,expires=1,avg_ttl=9",
            "keyspace_hits:2\r",
            "keyspace_misses:2\r",
            "_REFUSED:count=3\r",
        ];
        satisfied(fields.iter().all(|field| info.contains(field)), info)
    })
    .await;
    assert_eq!(query(&mut connection, "CONFIG GET data*"), Ok(("databases".to_owned(), 16)));

    let metrics =
        http_client().get(format!("{}/metrics", dev.text_at("/nodes/a/http"))).send().await.unwrap();
    assert!(
        metrics.text().await.unwrap().contains("chinwag_resp_refused_commands_total{command=\"eval\"} 2\n")
    );
    wait_until("another node's status has the refusals", async || {
        let status =
            http_client().get(format!("{}/v1/status", dev.text_at("/nodes/c/http"))).send().await.unwrap();
        let status = status.text().await.unwrap();
        satisfied(status.contains("recently: EVAL (2), SET (1), SETNX (1). Some libraries hide"), status)
    })
    .await;
}

#[tokio::test]
async fn each_node_is_the_master_and_its_peers_are_sentinels() {
    let dev = Dev::start().await;
    let mut connection = dev.redis("b", 0);
    let (host, port): (String, u16) = query(&mut connection, "SENTINEL get-master-addr-by-name any").unwrap();
    assert_eq!(format!("{host}:{port}"), dev.redis_address("b"));
    let mut expected = ["a", "c"].map(|node| dev.redis_address(node));
    expected.sort_unstable();
    wait_until("the peers are listed", async || {
        let sentinels: Vec<BTreeMap<String, String>> =
            query(&mut connection, "SENTINEL sentinels any").unwrap();
        let mut addresses = Vec::from_iter(sentinels.iter().map(|it| format!("{}:{}", it["ip"], it["port"])));
        addresses.sort_unstable();
        satisfied(addresses == expected, addresses)
    })
    .await;
}
