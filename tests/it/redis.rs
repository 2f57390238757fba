//! Tests of the Redis-protocol front end with redis-cli and redis-rs. `tests/scripts/resp/` covers the other clients.

use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpStream;
use std::process::Command;

use redis::{Commands, Connection};

use crate::cluster::TestCluster;
use crate::credentials::{create_token, http_client};
use crate::http::{HTTP, fetch, write_certificate};
use crate::process::{CommandOutput, Process, WAIT_TIMEOUT, chinwag, satisfied, wait_until};

pub(crate) const RESP: [&str; 2] = ["--resp", "127.0.0.1:0"];

/// Connects to a node. `login` and `path` are the parts of the URL before and after the address.
pub(crate) fn connect(cluster: &TestCluster, node: &str, login: &str, path: &str) -> Connection {
    let url = format!("redis://{login}@{}/{path}", cluster.announced_after(node, "redis://"));
    redis::Client::open(url).unwrap().get_connection_with_timeout(WAIT_TIMEOUT).unwrap()
}

async fn redis_cli(url: &str, arguments: &[&str]) -> String {
    CommandOutput::run(Command::new("redis-cli").args(["-u", url]).args(arguments), b"")
        .await
        .text()
        .to_owned()
}

#[cfg(feature = "long")]
#[tokio::test]
async fn redis_cli_needs_no_setup_on_loopback_and_a_token_with_tls() {
    let cluster = TestCluster::start(&["a"], &[RESP, ["--n", "1"]].concat()).await;
    assert_eq!(redis_cli(&cluster.url("a"), &["incr", "visits"]).await, "1\n");

    let exposed = cluster.run("a", &["gateway", "--http", "127.0.0.1:0", "--resp", "192.0.2.1:1"]).await;
    exposed.assert_failed(2, &["Redis protocol", "requires TLS"]);
    let token = create_token(&cluster, "web", "read-write").await;
    let [certificate, key] = write_certificate(&cluster, 2100);
    let mut command = chinwag();
    command.arg("gateway").args(HTTP).args(RESP).args(["--http-cert", &certificate, "--http-key", &key]);
    command.args(["--connect", &cluster.address("a").to_string(), "--secret"]).arg(cluster.secret_path());
    let (_gateway, address) = Process::spawn_until_output(&mut command, "rediss://").await;
    let increment = ["--cacert", &certificate, "incr", "visits"];
    assert!(redis_cli(&format!("rediss://{address}"), &increment).await.starts_with("NOAUTH"));
    assert_eq!(redis_cli(&format!("rediss://one:{token}@{address}"), &increment).await, "2\n");
}

#[tokio::test]
async fn audit_log_records_flushes() {
    let cluster = TestCluster::start(&["a"], &[RESP, ["--n", "1"]].concat()).await;
    let mut connection = connect(&cluster, "a", "", "");
    for command in ["flushdb", "flushall"] {
        redis::cmd(command).exec(&mut connection).unwrap();
        assert!(
            cluster.log("a").contains(&format!(r#"action="{command}" detail="bucket "#)),
            "{}",
            cluster.log("a")
        );
    }
}

#[tokio::test]
async fn gateway_metrics_count_requests_and_connections() {
    let cluster = TestCluster::start(&["a"], &[HTTP, RESP, ["--n", "1"]].concat()).await;
    let mut connections = [0; 3].map(|_| connect(&cluster, "a", "one:x", "0"));
    for (count, connection) in (1..).zip(&mut connections) {
        assert_eq!(connection.incr("visits", 1), Ok(count));
        fetch(&format!("{}/v1/buckets/default/keys/missing", cluster.url("a"))).await;
    }
    let expected = [
        "chinwag_resp_commands_total{command=\"incrby\"} 3",
        "chinwag_resp_command_duration_seconds_count 3",
        "chinwag_resp_connections 3",
        "chinwag_http_requests_total{code=\"404\"} 3",
        "chinwag_http_request_duration_seconds_count{handler=\"get\"} 3",
        "chinwag_http_connections 1",
    ];
    wait_until("the metrics match", async || {
        let metrics = fetch(&format!("{}/metrics", cluster.url("a"))).await.to_lowercase();
        let missing = expected.iter().find(|&&sample| !metrics.lines().any(|line| line == sample));
        satisfied(missing.is_none(), missing)
    })
    .await;
}

#[tokio::test]
async fn redis_rs_works_on_three_nodes_until_its_credential_is_revoked() {
    let mut cluster = TestCluster::start(&["a", "b", "c"], &[HTTP, RESP].concat()).await;
    cluster.run("a", &["bucket", "create", "shop", "--kind", "typed", "--db", "3"]).await.text();
    cluster.wait_until_stable().await;
    let token = create_token(&cluster, "web", "read-write").await;
    let mut quorum = connect(&cluster, "a", &format!("default:{token}"), "3");
    let mut all = connect(&cluster, "b", "all+strict:x", "3?protocol=resp3");

    let mut batch = redis::pipe();
    batch.atomic().incr("visits", 5).sadd("tags", &[1, 2]).hset("cart", 7, 3);
    assert_eq!(batch.query(&mut quorum), Ok((5, 2, 1)));
    assert_eq!(all.smembers("tags"), Ok(BTreeSet::from([1, 2])));
    assert_eq!(all.hgetall("cart"), Ok(BTreeMap::from([(7, 3)])));
    let scan = all.scan_options::<String>(redis::ScanOptions::default().with_count(1)).unwrap();
    assert_eq!(Vec::from_iter(scan.map(Result::unwrap)), ["cart", "tags", "visits"]);

    cluster.interrupt("c").await;
    cluster.wait_until_seen_as("c", "left").await;
    assert_eq!(all.incr::<_, _, i64>("visits", 1).unwrap_err().code(), Some("TRYAGAIN"));
    assert_eq!(quorum.incr("visits", 1), Ok(6));
    let metrics = fetch(&format!("{}/metrics", cluster.url("b"))).await;
    assert!(metrics.contains("chinwag_resp_errors_total{code=\"TRYAGAIN\"} 1\n"));

    cluster.run("a", &["auth", "credential", "revoke", "web"]).await;
    wait_until("the server closes the connection", async || {
        let reply = quorum.ping::<String>();
        satisfied(reply.as_ref().is_err_and(redis::RedisError::is_connection_dropped), reply)
    })
    .await;
}

#[tokio::test]
async fn health_checks_and_metrics_are_served_at_the_connection_limit() {
    let cluster = TestCluster::start(&["a"], &[HTTP, RESP, ["--connections-max", "4"]].concat()).await;
    // One address can use half of the connections.
    let _clients = [(); 2].map(|()| {
        let mut client = connect(&cluster, "a", "", "0");
        redis::cmd("PING").exec(&mut client).unwrap();
        client
    });
    let mut third = TcpStream::connect(cluster.announced_after("a", "redis://")).unwrap();
    std::io::copy(&mut third, &mut std::io::sink()).unwrap();
    let metrics = fetch(&format!("{}/metrics", cluster.url("a"))).await;
    for protocol in ["resp", "http"] {
        let sample = format!("chinwag_{protocol}_connections_rejected_total 1\n");
        assert!(metrics.contains(&sample), "{sample}");
    }
    // These connections outnumber the reserve.
    let address = cluster.announced_after("a", "http://");
    let _idle = [(); 100].map(|()| TcpStream::connect(&address).unwrap());
    for (path, status) in [("health/live", 200), ("health/ready", 200), ("metrics", 200), ("v1/status", 429)]
    {
        let response = http_client().get(format!("http://{address}/{path}")).send().await.unwrap();
        assert_eq!(response.status(), status, "{path}");
        assert_eq!(response.headers()["connection"], "close");
    }
    wait_until("the limit is logged", async || {
        satisfied(cluster.log("a").contains("--connections-max"), cluster.log("a"))
    })
    .await;
}
