//! Tests `chinwag lag` on real servers. `tests/scripts/lag` has the larger deployments, and the checks that depend on
//! the speed of the machine.

use std::fs::{self, File};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use redis::Commands as _;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::cluster::TestCluster;
use crate::http::{assert_metrics_suit, fetch};
use crate::process::{CommandOutput, Process, WAIT_TIMEOUT, chinwag, satisfied, wait_until};

/// A running `chinwag lag --listen --json`.
pub(crate) struct LagProcess {
    process: Process,
    url: String,
    report: PathBuf,
}

impl LagProcess {
    pub(crate) async fn start(command: &mut Command, directory: &Path) -> Self {
        let (report, log) = (directory.join("lag.json"), directory.join("lag.log"));
        command.stdout(File::create(&report).unwrap()).stderr(File::create(&log).unwrap());
        let process = Process::spawn(command);
        let url = wait_until("the metrics are served", async || {
            let log = fs::read_to_string(&log).unwrap();
            let url = log.split_once("metrics at ").and_then(|(_, rest)| rest.split_once('\n'));
            url.map(|(url, _)| url.to_owned()).ok_or_else(|| log.clone())
        });
        Self { process, url: url.await, report }
    }

    async fn metrics(&self) -> String {
        fetch(&self.url).await
    }

    /// Waits until the value of a replica's metric, which is `None` if the series is absent, meets `condition`.
    pub(crate) async fn wait_for(&self, name: &str, replica: &str, condition: fn(Option<f64>) -> bool) {
        let series = format!("chinwag_lag_{name}{{replica=\"{replica}\"}} ");
        wait_until(&series, async || {
            let text = self.metrics().await;
            satisfied(condition(text.lines().find_map(|line| line.strip_prefix(&series)?.parse().ok())), text)
        })
        .await;
    }

    /// Returns the exit code and the report after SIGTERM.
    pub(crate) async fn stop(&mut self) -> (Option<i32>, Value) {
        kill_process(Pid::from_raw(self.process.id().cast_signed()).unwrap(), Signal::TERM).unwrap();
        let code = self.process.wait(WAIT_TIMEOUT).await.code();
        (code, fs::read_to_string(&self.report).unwrap().parse().unwrap())
    }
}

fn continuous_lag(store: &str) -> Command {
    let mut command = chinwag();
    command.args(["lag", store, "--listen", "127.0.0.1:0", "--interval", "50ms", "--json"]);
    command
}

struct RedisServer {
    process: Process,
    address: String,
}

impl RedisServer {
    async fn start(directory: &Path) -> Self {
        let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port().to_string();
        let mut command = Command::new("redis-server");
        command.args([
            "--bind",
            "127.0.0.1",
            "--save",
            "",
            "--repl-diskless-sync-delay",
            "0",
            "--port",
            &port,
        ]);
        command.args(["--dbfilename", &port]).current_dir(directory).stdout(Stdio::null());
        let process = Process::spawn(&mut command);
        let address = format!("127.0.0.1:{port}");
        wait_until("Redis listens", async || satisfied(TcpStream::connect(&address).is_ok(), &address)).await;
        Self { process, address }
    }

    fn connect(&self) -> redis::Connection {
        redis::Client::open(format!("redis://{}", self.address)).unwrap().get_connection().unwrap()
    }

    fn follow(&self, host: &str, port: &str) {
        redis::cmd("REPLICAOF").arg(host).arg(port).exec(&mut self.connect()).unwrap();
    }

    fn port(&self) -> &str {
        self.address.split_once(':').unwrap().1
    }
}

#[cfg(feature = "long")]
#[tokio::test]
async fn redis_replicas_are_discovered_and_measured_through_a_failover() {
    let directory = TempDir::new().unwrap();
    let start = || RedisServer::start(directory.path());
    let (mut primary, first, second) = (start().await, start().await, start().await);
    let () = primary.connect().set("other", "data").unwrap();
    let store = format!("redis://{}/0", primary.address);
    let alone = CommandOutput::run(chinwag().args(["lag", &store]), &[]).await;
    assert!(alone.code == Some(4) && alone.stdout.ends_with(b"separated by commas.\n"), "{alone:?}");

    let mut lag = LagProcess::start(&mut continuous_lag(&store), directory.path()).await;
    let endpoint = lag.url.trim_start_matches("http://").trim_end_matches("/metrics");
    let _idle: Vec<_> = (0..100).map(|_| TcpStream::connect(endpoint).unwrap()).collect();
    for replica in [&first, &second] {
        replica.follow("127.0.0.1", primary.port());
        lag.wait_for("visibility_seconds_count", &replica.address, |writes| writes > Some(3.0)).await;
    }
    let alerts = include_str!("../../deploy/prometheus/lag-alerts.yml");
    assert_metrics_suit(&lag.metrics().await, alerts, include_str!("../../deploy/grafana/lag.json")).await;

    // The second replica keeps its broken link, so no primary lists that replica any longer.
    primary.process.kill();
    lag.wait_for("measured", &primary.address, |measured| measured == Some(0.0)).await;
    first.follow("NO", "ONE");
    lag.wait_for("behind_seconds", &second.address, |seconds| seconds > Some(0.5)).await;
    second.follow("127.0.0.1", first.port());
    lag.wait_for("behind_seconds", &second.address, |seconds| seconds == Some(0.0)).await;

    let (code, report) = lag.stop().await;
    assert_eq!((code, &report["primaries"]), (Some(4), &json!([first.address])), "{report}");
    assert_eq!((&report["primary_changes"], &report["visible_within_ms"]), (&json!(1), &Value::Null));
    assert_eq!(first.connect().keys::<_, Vec<String>>("*").unwrap(), ["other"]);
}

#[tokio::test]
async fn chinwag_cluster_is_measured_on_the_owners_of_the_key() {
    let mut cluster = TestCluster::start(&["a", "b", "c"], &[]).await;
    let directory = TempDir::new().unwrap();
    let mut command = continuous_lag(&format!("chinwag://{}", cluster.address("b")));
    let mut lag =
        LagProcess::start(command.arg("--secret").arg(cluster.secret_path()), directory.path()).await;
    for node in ["a", "b", "c"] {
        lag.wait_for("visibility_seconds_count", node, |writes| writes > Some(3.0)).await;
    }
    // The first owner by name has received the writes so far.
    cluster.kill("a");
    lag.wait_for("measured", "a", |measured| measured == Some(0.0)).await;
    wait_until("another node receives the writes", async || {
        let metrics = lag.metrics().await;
        satisfied(metrics.contains("chinwag_lag_primary{node=\"b\"}"), metrics)
    })
    .await;
    lag.wait_for("measured", "c", |measured| measured == Some(1.0)).await;

    let (code, report) = lag.stop().await;
    assert_eq!((code, &report["leaderless"]), (Some(4), &json!(true)), "{report}");
    // A hint for the killed node may still hold a version that the delete has superseded.
    let mut stored = [cluster.dump("b").await, cluster.dump("c").await].concat();
    stored.retain(|entry| entry.hint_for.is_none());
    assert_eq!(stored.len(), 2, "{stored:?}");
    assert!(stored.iter().flat_map(|entry| &entry.versions).all(|(_, value)| value.is_none()), "{stored:?}");
}

#[tokio::test]
async fn chinwag_nodes_are_found_through_the_url_after_all_have_moved() {
    let mut cluster = TestCluster::start(&["a", "b"], &["--n", "2"]).await;
    let reserved = UdpSocket::bind("127.0.0.1:0").unwrap();
    let new_address = reserved.local_addr().unwrap();
    let directory = TempDir::new().unwrap();
    let mut command = continuous_lag(&format!("chinwag://{},{new_address}", cluster.address("a")));
    let lag = LagProcess::start(command.arg("--secret").arg(cluster.secret_path()), directory.path()).await;
    lag.wait_for("visibility_seconds_count", "b", |writes| writes > Some(0.0)).await;
    cluster.interrupt("b").await;
    lag.wait_for("measured", "b", |measured| measured == Some(0.0)).await;
    cluster.interrupt("a").await;

    cluster.set_address("a", new_address);
    cluster.set_address("b", (new_address.ip(), 0).into());
    cluster.set_flags("b", &["--n", "2", "--seed-node", &new_address.to_string()]);
    drop(reserved);
    cluster.restart(&["a", "b"]).await;
    lag.wait_for("measured", "b", |measured| measured == Some(1.0)).await;
}

#[cfg(feature = "long")]
#[tokio::test]
async fn each_lag_fault_raises_its_alert() {
    let tests = concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/prometheus/lag-alerts.test.yml");
    CommandOutput::run(Command::new("promtool").args(["test", "rules", tests]), b"").await.text();
}

#[tokio::test]
async fn flags_are_never_ignored_and_errors_have_no_password() {
    let directory = TempDir::new().unwrap();
    fs::write(directory.path().join("text"), "text").unwrap();
    for (arguments, message) in [
        ("lag redis", "only on a running store"),
        ("lag redis://:s3cret@127.0.0.1:1", "no primary was found"),
        ("lag etcd://app:s3cret@127.0.0.1:1", "no primary was found"),
        ("lag redis://a redis://:s3cret@b", "unexpected argument"),
        ("lag redis://:s3cret@a?ssl=true", "path or query"),
        ("lag redis+sentinel://:s3cret@a", "HOST:PORT/NAME"),
        ("lag redis://a --secret text", "--secret applies only to a running chinwag cluster"),
        ("lag redis://a --tls-ca text", "not in PEM format"),
        ("lag chinwag://127.0.0.1:1 --tls-ca text", "needs --token-file or --tls-cert"),
        ("experiment run --store redis --tls-ca text", "already running"),
        ("experiment run --secret text", "already running"),
        ("experiment run redis://:s3cret@a", "--store"),
    ] {
        let output =
            CommandOutput::run(chinwag().args(arguments.split(' ')).current_dir(&directory), &[]).await;
        output.assert_failed(2, &[message]);
        assert!(!output.stderr.contains("s3cret"), "{output:?}");
    }
}
