//! Runs the same workload on other stores, if they are installed. Delays between nodes must make reads at
//! `one` stale, and no process may outlive its experiment.

use std::path::Path;
use std::process::Command;

use serde_json::Value;
use tempfile::TempDir;

use crate::cluster::TestCluster;
use crate::process::{CommandOutput, Process, chinwag, satisfied, wait_until};

/// Returns a `chinwag experiment run` command for `store` and a scenario with `links`. All of its files go into
/// `directory`.
fn observe(directory: &Path, store: &str, links: &str, flags: &str) -> Command {
    let scenario = directory.join("scenario.toml");
    let text = format!("name = \"links\"\nduration = \"5s\"\n[links]\n{links}\n");
    std::fs::write(&scenario, text).unwrap();
    let mut command = chinwag();
    command
        .args(["experiment", "run"])
        .arg(scenario)
        .args(["--store", store, "--out"])
        .arg(directory.join("out"));
    if !store.contains("://") {
        command.args(["--nodes", "3"]);
    }
    command.args("--records 20 --rate 60 --clients 24".split(' ')).args(flags.split(' '));
    command.env("TMPDIR", directory);
    command
}

/// Returns the number of processes whose working directory is below `directory`.
pub(crate) fn processes_in(directory: &Path) -> usize {
    let processes = std::fs::read_dir("/proc").unwrap().filter_map(Result::ok);
    let working_directories =
        processes.filter_map(|process| std::fs::read_link(process.path().join("cwd")).ok());
    working_directories.filter(|path| path.starts_with(directory)).count()
}

#[cfg(feature = "long")]
#[tokio::test]
async fn delayed_redis_replicas_serve_stale_reads() {
    assert_delays_make_reads_at_one_stale("redis").await;
}

#[cfg(feature = "long")]
#[tokio::test]
async fn delayed_etcd_members_serve_stale_reads() {
    assert_delays_make_reads_at_one_stale("etcd").await;
}

#[cfg(feature = "long")]
#[tokio::test]
async fn range_of_lost_writes_includes_every_key_that_an_empty_redis_primary_erases() {
    let directory = TempDir::new().unwrap();
    let steps = "[[step]]\nat = '2s'\ncrash = { node = 'node0', lose_disk = true }\n[[step]]\nat = '3s'\nrestart = 'node0'";
    let flags = "--consistency one --workload a --keys sequential --reads 0 --json";
    let summary = CommandOutput::run(&mut observe(directory.path(), "redis", steps, flags), &[]).await.json();
    let figures = &summary["results"]["all_seeds"]["whole_run"];
    let [count, uncertain] = ["count", "uncertain"].map(|field| figures["lost"][field].as_u64().unwrap());
    assert!(count + uncertain >= 20, "{figures}");
}

/// Reads up to 50 ms after each write, first with 60 ms of latency between the nodes and then with none.
async fn assert_delays_make_reads_at_one_stale(store: &str) {
    let mut rates = Vec::new();
    for links in ["latency = \"60ms\"", ""] {
        let directory = TempDir::new().unwrap();
        let mut command = observe(
            directory.path(),
            store,
            links,
            "--workload probe --probe-until 50ms --consistency one,quorum --json",
        );
        // A follower that waits for a busy disk would be stale even without network delays.
        command.env("ETCD_UNSAFE_NO_FSYNC", "true");
        let output = CommandOutput::run(&mut command, &[]).await;
        let summary = output.json();
        assert_eq!((output.code, &summary["violations"]), (Some(0), &Value::Array(Vec::new())), "{output:?}");
        assert_eq!(
            (&summary["model"], &summary["configuration"]["store"]),
            (&"register".into(), &store.into())
        );
        let rate = |level: usize| summary["levels"][level]["stale"]["rate"].as_f64().unwrap();
        assert_eq!(rate(1), 0.0, "a quorum has all that was acknowledged");
        let of_leader = |entry: &Value| entry["writer"] == summary["treatments"][0]["leader"];
        let stale = |entry: &Value| entry["stale"]["count"].as_u64().unwrap();
        let after = summary["levels"][0]["stale_after"].as_array().unwrap();
        assert!(after.iter().any(of_leader), "writes go through the leader, too: {after:?}");
        assert_eq!(summary["levels"][0]["stale"]["count"], after.iter().map(stale).sum::<u64>());
        // Many probes read so early that they are stale even without network delays.
        let bins = summary["levels"][0]["visibility"]["bins"].as_array().unwrap();
        let later = bins.iter().filter(|bin| bin["mean_ms"].as_f64() > Some(4.0));
        let sum = |field: &str| later.clone().map(|bin| bin["fresh"][field].as_f64().unwrap()).sum::<f64>();
        rates.push(1.0 - sum("count") / sum("n"));
        assert_eq!(processes_in(directory.path()), 0);
    }
    assert!(rates[0] > 0.1 && rates[1] < rates[0] / 4.0, "{rates:?}");
}

#[cfg(feature = "long")]
#[tokio::test]
async fn measuring_a_running_cluster_leaves_its_keys_alone() {
    let cluster = TestCluster::start(&["a", "b", "c"], &["--anti-entropy", "1s"]).await;
    let client = cluster.client(&["a"]);
    client.put("key0", "not the experiment's").await.unwrap();
    let directory = TempDir::new().unwrap();
    let store = format!("chinwag://{}", cluster.address("b"));
    let mut command = observe(directory.path(), &store, "", "--consistency one,quorum --json --secret");
    let output = CommandOutput::run(command.arg(cluster.secret_path()), &[]).await;
    let summary = output.json();
    assert_eq!((output.code, &summary["violations"]), (Some(0), &Value::Array(Vec::new())), "{output:?}");
    assert_eq!(summary["configuration"]["store"], store.as_str());
    let answered = |level: usize| summary["levels"][level]["stale"]["n"].as_u64().unwrap();
    assert!(answered(0) > 50 && answered(1) > 50, "{summary}");
    let run = std::fs::read_dir(directory.path().join("out")).unwrap().next().unwrap().unwrap();
    let history = std::fs::read_to_string(run.path().join("one/history.jsonl")).unwrap();
    assert!(history.contains(r#""delete_retention_ns":86400000000000"#));
    // Only tombstones remain of the experiment's writes.
    let stored = client.admin().dump(None).await.unwrap().entries;
    let values = stored.iter().flat_map(|entry| entry.versions.iter().filter_map(|(_, value)| value.clone()));
    assert_eq!(values.collect::<Vec<_>>(), ["not the experiment's"]);
}

#[tokio::test]
async fn running_cluster_is_measured_with_strict_quorums_guarantees_and_many_records() {
    let cluster = TestCluster::start(&["a", "b", "c"], &[]).await;
    let directory = TempDir::new().unwrap();
    let flags = "--consistency strict_quorum --guarantee causal --records 300 --rate 60 --duration 1s --json";
    let mut command = chinwag();
    command.args(["experiment", "run", "--store", &format!("chinwag://{}", cluster.address("a"))]);
    command.args(flags.split(' ')).arg("--secret").arg(cluster.secret_path());
    let summary = CommandOutput::run(command.current_dir(directory.path()), &[]).await.json();
    assert_eq!(summary["configuration"]["strict"], true);
    assert!(summary["converged_after_ms"].is_number(), "{summary}");
    assert_eq!(summary["stale"]["rate"], 0.0);
    assert!(summary["repairs"].is_null() && summary["failure_detector"].is_null(), "{summary}");
    assert!(summary["sessions"].is_object(), "{summary}");
}

#[cfg(feature = "long")]
#[tokio::test]
async fn redis_password_is_used_and_never_printed() {
    let directory = TempDir::new().unwrap();
    let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let mut server = Command::new("redis-server");
    server.args(["--bind", "127.0.0.1", "--save", "", "--requirepass", "s3cret@", "--port"]);
    let _server = Process::spawn(server.arg(port.to_string()).current_dir(directory.path()));
    let connect = async || satisfied(std::net::TcpStream::connect(("127.0.0.1", port)).is_ok(), port);
    wait_until("Redis listens", connect).await;
    let run = async |login: &str, path: &str| {
        let store = format!("valkey://{login}127.0.0.1:{port}{path}");
        CommandOutput::run(&mut observe(directory.path(), &store, "", "--consistency one --json"), &[]).await
    };
    let output = run(":s3cret%40@", "/3").await;
    assert_eq!(output.code, Some(0), "{output:?}");
    assert!(!output.text().contains("s3cret") && output.text().contains(":PASSWORD@"), "{}", output.text());
    run("", "").await.assert_failed(2, &["127.0.0.1", "NOAUTH"]);
}

#[tokio::test]
async fn invalid_url_is_not_quoted() {
    let directory = TempDir::new().unwrap();
    for url in [
        "postgres://app:s3cret@host:port/db",
        "redis://:x@s3cret@host",
        "redis://app:s3cret",
        "no://:s3cret@a",
    ] {
        for arguments in [&["experiment", "run", "--store"][..], &["lag"], &["experiment", "adapter", "test"]]
        {
            let mut command = chinwag();
            let output =
                CommandOutput::run(command.args(arguments).arg(url).current_dir(directory.path()), &[]).await;
            output.assert_failed(2, &["invalid value"]);
            assert!(!output.stderr.contains("s3cret"), "{output:?}");
        }
    }
}

#[cfg(feature = "long")]
#[tokio::test]
async fn redis_exits_when_its_experiment_is_killed() {
    let directory = TempDir::new().unwrap();
    let mut experiment = Process::spawn(&mut observe(directory.path(), "redis", "", "--consistency one"));
    let run = async |wanted: bool| {
        let running = processes_in(directory.path());
        satisfied((running >= 9) == wanted && (wanted || running == 0), running)
    };
    wait_until("three servers and their keepers run", async || run(true).await).await;
    experiment.kill();
    wait_until("none does any more", async || run(false).await).await;
}

#[tokio::test]
async fn unsupported_options_of_other_stores_are_rejected_before_the_run() {
    let directory = TempDir::new().unwrap();
    let assert_rejected = async |store: &str, links: &str, flags: &str, words: &[&str]| {
        let output = CommandOutput::run(&mut observe(directory.path(), store, links, flags), &[]).await;
        output.assert_failed(2, words);
    };
    assert_rejected(
        "redis",
        "",
        "--consistency all",
        &["get at consistency level `all`", "--write-consistency"],
    )
    .await;
    assert_rejected(
        "redis",
        "",
        "--consistency one --write-consistency 4",
        &["put at consistency level `4`", "does not exceed the number of nodes"],
    )
    .await;
    assert_rejected("redis", "", "--read-repair off", &["--store", "--read-repair"]).await;
    assert_rejected(
        "etcd",
        "",
        "--consistency one --write-consistency all",
        &["put at consistency level `all`", "majority"],
    )
    .await;
    assert_rejected("redis://127.0.0.1:1", "drop = 0.1", "--consistency one", &["faults", "`quiet`"]).await;
    assert_rejected("redis://127.0.0.1:x", "", "--consistency one", &["expected HOST:PORT"]).await;
    assert_rejected("etcd://127.0.0.1:1/0", "", "--consistency one", &["path or query"]).await;
    assert_rejected("redis", "", "--consistency strict_quorum", &["strict quorums apply only to"]).await;
    assert_rejected("etcd", "", "--guarantee causal", &["session guarantees apply only to"]).await;
    assert_rejected("etcd", "", "--pattern clustered", &["--store", "--pattern"]).await;
    assert_rejected("mongo", "", "--consistency one", &["expected redis"]).await;
}
