//! Sends the same operations through every client to every kind of bucket, and compares the results with each other and with the
//! manual's table. The Python client takes part only in the long suite.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use chinwag_client::typed::{Comparison, Expiry, SetOptions, TypedError, TypedOp, TypedReply};
use chinwag_client::{Client, ErrorCode, batch};
use serde_json::{Value, json};

use crate::cluster::TestCluster;
use crate::credentials::http_client;
use crate::http::HTTP;
use crate::process::CommandOutput;
use crate::redis::{RESP, connect};

/// The buckets are named after their kinds. Each but the first is also the Redis database with its index.
const KINDS: [&str; 4] = ["siblings", "lww", "typed", "register"];
/// The value that a key has before the operation.
const STATES: [Option<&str>; 3] = [None, Some("5"), Some("text")];
const WRONG_KIND: &str = "wrong-kind";
const WRONG_TYPE: &str = "wrong-type";
const HOUR: Duration = Duration::from_hours(1);

/// One row of the manual's table, in the words of each client.
struct Row {
    label: &'static str,
    rust: Vec<TypedOp>,
    http: Value,
    python: &'static str,
    redis: &'static [&'static str],
    command_line: Option<&'static str>,
    /// For each of [`STATES`], the replies or the first error, in a bucket that accepts the operation.
    expected: [&'static str; 3],
}

#[rustfmt::skip]
fn rows() -> [Row; 8] {
    let increment = || TypedOp::Increment { field: None, by: 2 };
    let expire = || TypedOp::Expire(Expiry::After(HOUR), Vec::new());
    let if_exists = SetOptions { if_exists: Some(true), ..SetOptions::default() };
    [
        Row { label: "Increment a counter", rust: vec![increment()], http: json!([{"op": "increment", "by": 2}]), python: "increment(2)",
            redis: &["INCRBY KEY 2"], command_line: Some("increment KEY 2"), expected: ["2", "7", WRONG_TYPE] },
        Row { label: "Change an expiry", rust: vec![expire()], http: json!([{"op": "expire", "ttl": "1h"}]), python: "expire(3600)",
            redis: &["EXPIRE KEY 3600"], command_line: Some("expire KEY 1h"), expected: ["0", "1", "1"] },
        Row { label: "Write if the key exists, or if it does not", rust: vec![TypedOp::Set("v".into(), if_exists)],
            http: json!([{"op": "set", "value": "v", "if_exists": true}]), python: "put('v', if_exists=True)",
            redis: &["SET KEY v XX"], command_line: None, expected: ["0", "1", "1"] },
        Row { label: "Write if the key has a given value", rust: vec![TypedOp::SetIf(Comparison::Equal("5".into()), "v".into(), SetOptions::default())],
            http: json!([{"op": "set", "value": "v", "if_value": "5"}]), python: "put('v', if_value='5')",
            redis: &["SET KEY v IFEQ 5"], command_line: None, expected: ["0", "1", "0"] },
        Row { label: "Change members or fields", rust: vec![TypedOp::AddMembers(vec!["m".into()])], http: json!([{"op": "add_members", "members": ["m"]}]),
            python: "add_members('m')", redis: &["SADD KEY m"], command_line: Some("add-members KEY m"), expected: ["1", WRONG_TYPE, WRONG_TYPE] },
        Row { label: "Test for a member or a field", rust: vec![TypedOp::Contains("m".into())], http: json!([{"op": "contains", "member": "m"}]),
            python: "contains('m')", redis: &["SISMEMBER KEY m"], command_line: None, expected: ["0", WRONG_TYPE, WRONG_TYPE] },
        Row { label: "Count members or fields", rust: vec![TypedOp::Count], http: json!([{"op": "count"}]), python: "count()",
            redis: &["SCARD KEY"], command_line: None, expected: ["0", WRONG_TYPE, WRONG_TYPE] },
        Row { label: "Apply an atomic list of operations to one key", rust: vec![increment(), expire(), increment()],
            http: json!([{"op": "increment", "by": 2}, {"op": "expire", "ttl": "1h"}, {"op": "increment", "by": 2}]),
            python: "increment(2), expire(3600), increment(2)", redis: &["INCRBY KEY 2", "EXPIRE KEY 3600", "INCRBY KEY 2"],
            command_line: None, expected: ["2 1 4", "7 1 9", WRONG_TYPE] },
    ]
}

/// Returns whether each kind accepts the operation `label`, according to the manual.
fn documented(label: &str) -> Vec<bool> {
    let page = include_str!("../../docs/how-to/choose-kind.md");
    let cells = page.lines().find_map(|line| line.strip_prefix(&format!("| {label} |"))).expect(label);
    cells.split_terminator('|').map(|cell| cell.trim() == "yes").collect()
}

async fn start() -> TestCluster {
    let cluster = TestCluster::start(&["a"], &[HTTP, RESP, ["--n", "1"]].concat()).await;
    for (database, kind) in KINDS.into_iter().enumerate() {
        let arguments = ["bucket", "create", kind, "--kind", kind, "--db", &database.to_string()];
        cluster.run("a", &arguments[..if database == 0 { 5 } else { 7 }]).await.text();
    }
    cluster
}

async fn post(cluster: &TestCluster, kind: &str, path: &str, body: &Value) -> Value {
    let request = http_client().post(format!("{}/v1/buckets/{kind}/{path}", cluster.url("a")));
    let response =
        request.header("Content-Type", "application/json").body(body.to_string()).send().await.unwrap();
    serde_json::from_str(&response.text().await.unwrap()).unwrap()
}

/// Returns the replies, or the first error.
fn summary(results: impl IntoIterator<Item = Result<i64, String>>) -> String {
    let replies = results.into_iter().map(|result| result.map(|reply| reply.to_string()));
    replies.collect::<Result<Vec<_>, _>>().map_or_else(|error| error, |replies| replies.join(" "))
}

async fn through_rust(client: &Client, key: &str, row: &Row) -> String {
    match client.apply(key.to_owned(), row.rust.clone()).await {
        Ok(applied) => summary(applied.replies.into_iter().map(|reply| match reply {
            Ok(TypedReply::Integer(integer)) => Ok(integer),
            Err(TypedError::WrongType { .. } | TypedError::NotAnInteger) => Err(WRONG_TYPE.to_owned()),
            other => Err(format!("{other:?}")),
        })),
        Err(error) if error.code() == ErrorCode::WrongKind => WRONG_KIND.to_owned(),
        Err(error) => error.to_string(),
    }
}

async fn through_http(cluster: &TestCluster, kind: &str, key: &str, row: &Row) -> String {
    let response = post(cluster, kind, &format!("keys/{key}"), &row.http).await;
    let results =
        response["results"].as_array().map_or_else(|| std::slice::from_ref(&response), Vec::as_slice);
    summary(
        results.iter().map(|it| it["result"].as_i64().ok_or_else(|| it["code"].as_str().unwrap().to_owned())),
    )
}

fn through_redis(connection: &mut redis::Connection, key: &str, row: &Row) -> String {
    let mut send = |command: &str| {
        let words = Vec::from_iter(command.split(' ').map(|word| if word == "KEY" { key } else { word }));
        connection.send_packed_command(&redis::cmd(words[0]).arg(&words[1..]).get_packed_command()).unwrap();
        connection.recv_response().unwrap()
    };
    send("MULTI");
    let queued = Vec::from_iter(row.redis.iter().map(|command| send(command)));
    let replies = send("EXEC").into_sequence().unwrap_or(queued);
    summary(replies.into_iter().map(|reply| match reply {
        redis::Value::Int(integer) => Ok(integer),
        redis::Value::Okay => Ok(1),
        redis::Value::Nil => Ok(0),
        error => Err(classify(&format!("{error:?}"))),
    }))
}

async fn through_command_line(cluster: &TestCluster, kind: &str, key: &str, command: &str) -> String {
    let command = format!("typed {} --json --bucket {kind}", command.replace("KEY", key));
    let output = cluster.run("a", &Vec::from_iter(command.split(' '))).await;
    serde_json::from_slice::<Value>(&output.stdout)
        .map_or_else(|_| classify(&output.stderr), |it| it["result"].to_string())
}

/// Returns the code of an error that a client has printed.
fn classify(message: &str) -> String {
    let has = |words: &[&str]| words.iter().any(|word| message.contains(word));
    let code = if has(&["needs a bucket of kind"]) {
        WRONG_KIND
    } else if has(&["WRONGTYPE", "integer", "holds a string"]) {
        WRONG_TYPE
    } else {
        message
    };
    code.to_owned()
}

/// Returns the result for each key of `requests`, whose values are a bucket and the operations.
async fn through_python(
    cluster: &TestCluster,
    requests: &BTreeMap<String, (&str, &str)>,
) -> BTreeMap<String, String> {
    const SCRIPT: &str = r#"
import json, sys, chinwag
from chinwag import ops

def run(client, key, operations):
    try:
        return " ".join(str(int(result)) for result in client.apply(key, *eval(f"[{operations}]", vars(ops))))
    except chinwag.Error as error:
        return error.code

client = chinwag.Client(sys.argv[1])
print(json.dumps({key: run(client.bucket(kind), key, it) for key, (kind, it) in json.load(sys.stdin).items()}))
"#;
    let mut python = Command::new("python3");
    python.args(["-B", "-c", SCRIPT, &cluster.url("a")]).env("PYTHONPATH", "clients/python/src");
    serde_json::from_value(
        CommandOutput::run(&mut python, json!(requests).to_string().as_bytes()).await.json(),
    )
    .unwrap()
}

#[tokio::test]
async fn all_clients_have_the_same_results_and_errors_in_all_kinds_of_bucket() {
    let cluster = start().await;
    let (mut python_requests, mut python_expected) = (BTreeMap::new(), BTreeMap::new());
    for (database, kind) in KINDS.into_iter().enumerate() {
        let client = cluster.client(&["a"]).bucket(kind);
        let mut redis = (database > 0).then(|| connect(&cluster, "a", "quorum:x", &database.to_string()));
        for (number, row) in rows().iter().enumerate() {
            for (state, expected) in STATES.into_iter().zip(row.expected) {
                let expected = if documented(row.label)[database] { expected } else { WRONG_KIND };
                let keys = ["rust", "http", "redis", "cli", "python"]
                    .map(|it| format!("{it}-{kind}-{number}-{}", state.unwrap_or("absent")));
                let puts = keys.iter().filter_map(|key| Some(json!({"key": key, "value": state?})));
                post(&cluster, kind, "batch/put", &puts.collect()).await;
                let [rust_key, http_key, redis_key, cli_key, python_key] = keys;
                assert_eq!(through_rust(&client, &rust_key, row).await, expected, "{rust_key}");
                assert_eq!(through_http(&cluster, kind, &http_key, row).await, expected, "{http_key}");
                if let Some(redis) = &mut redis {
                    assert_eq!(through_redis(redis, &redis_key, row), expected, "{redis_key}");
                }
                if let Some(command) = row.command_line {
                    assert_eq!(
                        through_command_line(&cluster, kind, &cli_key, command).await,
                        expected,
                        "{cli_key}"
                    );
                }
                python_requests.insert(python_key.clone(), (kind, row.python));
                python_expected.insert(python_key, expected.to_owned());
            }
        }
    }
    if cfg!(feature = "long") {
        assert_eq!(through_python(&cluster, &python_requests).await, python_expected);
    }
}

#[tokio::test]
async fn batches_write_with_a_time_to_live_and_read_in_all_kinds_of_bucket() {
    let cluster = start().await;
    assert_eq!(documented("Get and put, also in batches and with a time to live"), [true; 4]);
    for kind in KINDS {
        let client = cluster.client(&["a"]).bucket(kind);
        if kind == "register" {
            batch([client.write("rust", "v").expiry(Expiry::After(HOUR))]).await.unwrap();
        } else {
            batch([client.put("rust", "v").ttl(HOUR)]).await.unwrap();
        }
        post(&cluster, kind, "batch/put?ttl=1h", &json!([{"key": "http", "value": "v"}])).await;
        let found = post(&cluster, kind, "batch/get", &json!(["rust", "http", "absent"])).await;
        let seen = [0, 1, 2]
            .map(|index| (found[index]["siblings"][0]["value"].as_str(), found[index]["ttl_ms"].is_u64()));
        assert_eq!(seen, [(Some("v"), true), (Some("v"), true), (None, false)], "{kind}: {found}");
    }
    let error = cluster.client(&["a"]).bucket("misspelled").put_many([("k", "v", None)]).await.unwrap_err();
    assert!(error.to_string().starts_with("1 of the batch's 1 requests failed"), "{error}");
}
