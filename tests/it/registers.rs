//! Tests of registers and locks through the command line.

use serde_json::json;

use crate::cluster::TestCluster;
use crate::process::{CommandOutput, chinwag, satisfied, wait_until};

async fn three_nodes_with_register_bucket() -> TestCluster {
    let cluster = TestCluster::start(&["a", "b", "c"], &[]).await;
    cluster.run("a", &["bucket", "create", "config", "--kind", "register"]).await.text();
    cluster
}

/// Runs a command in the register bucket. `line` is split into arguments at spaces.
async fn run_in_register_bucket(cluster: &TestCluster, node: &str, line: &str) -> CommandOutput {
    cluster.run(node, &line.split(' ').chain(["--bucket", "config"]).collect::<Vec<_>>()).await
}

#[tokio::test]
async fn register_stays_consistent_across_crash_restart_and_join() {
    let mut cluster = three_nodes_with_register_bucket().await;
    run_in_register_bucket(&cluster, "a", "get leader").await.assert_failed(1, &["leader has no value"]);
    cluster.kill("c");
    assert_eq!(run_in_register_bucket(&cluster, "a", "put leader ann").await.text(), "version  1\n");
    assert_eq!(
        run_in_register_bucket(&cluster, "b", "get leader").await.text(),
        "value    ann\nversion  1\n"
    );
    cluster.restart(&["c"]).await;
    assert_eq!(
        run_in_register_bucket(&cluster, "c", "register cas leader bob --if-value ann").await.text(),
        "version  2\n"
    );
    cluster.add("d", &["--seed-node", &cluster.address("a").to_string()]).await;
    cluster.wait_until_stable().await;
    let mismatch =
        run_in_register_bucket(&cluster, "d", "register cas leader eve --if-version 1 --json").await;
    assert_eq!(
        (mismatch.code, mismatch.json()),
        (Some(5), json!({"key": "leader", "value": "bob", "version": 2, "applied": false}))
    );
    assert_eq!(run_in_register_bucket(&cluster, "d", "delete leader").await.text(), "version  3\n");
    let lines = b"cas leader --absent 'e v'\ncas leader bob x\nget leader\ndelete leader\nput leader kim\n";
    let console = cluster.run_with_input("b", &["console", "--bucket", "config"], lines).await;
    console.assert_failed(5, &["the register holds e v (version 4)"]);
    assert_eq!(console.stdout, b"ok: version 4\ne v (version 4)\nok: version 5\nok: version 6\n");

    assert_eq!(
        run_in_register_bucket(&cluster, "a", "get leader --json").await.json(),
        json!({"key": "leader", "version": 6, "siblings": [{"value": "kim"}]})
    );
    assert_eq!(run_in_register_bucket(&cluster, "a", "get leader --raw").await.text(), "kim");
    for node in ["a", "b", "c", "d"] {
        let metrics = cluster.run(node, &["cluster", "metrics"]).await;
        let invalid = Vec::from_iter(metrics.text().lines().filter(|it| it.contains(r#"outcome="invalid""#)));
        assert!(!invalid.is_empty() && invalid.iter().all(|it| it.ends_with(" 0")), "{node}: {invalid:?}");
    }
    run_in_register_bucket(&cluster, "a", "put leader x --context YQ")
        .await
        .assert_failed(2, &["omit --context"]);
    run_in_register_bucket(&cluster, "a", "get leader --local").await.assert_failed(2, &["omit --local"]);
    cluster
        .run("a", &["register", "cas", "leader", "x", "--if-absent"])
        .await
        .assert_failed(2, &["not applied", "--kind register"]);
    cluster
        .run("a", &["bucket", "set", "config", "--ttl", "1h"])
        .await
        .assert_failed(2, &["no default time to live"]);
}

#[cfg(feature = "long")]
#[tokio::test]
async fn lock_is_exclusive_with_increasing_fencing_tokens_after_a_holder_dies() {
    let cluster = three_nodes_with_register_bucket().await;
    let log = cluster.path("log");
    let script = format!(
        "mkdir {0}.held && echo $CHINWAG_FENCING_TOKEN >> {0} && rmdir {0}.held && exit 7",
        log.display()
    );
    let kill_holder = r#"kill -9 $("$0" get job --bucket locks | sed -n 's/.*process \([0-9]*\) .*/\1/p')"#;
    let dying = [
        "register",
        "lock",
        "job",
        "--lease",
        "2s",
        "--",
        "sh",
        "-c",
        kill_holder,
        env!("CARGO_BIN_EXE_chinwag"),
    ];
    let died = cluster.run("a", &dying).await;
    assert_eq!(died.code, None, "{died:?}");
    cluster
        .run("b", &["register", "lock", "job", "--wait", "0s", "--", "true"])
        .await
        .assert_failed(5, &["held by process"]);
    let hold =
        async |node| cluster.run(node, &["register", "lock", "job", "--", "sh", "-c", &script]).await.code;
    assert_eq!(tokio::join!(hold("a"), hold("b"), hold("c")), (Some(7), Some(7), Some(7)));
    let tokens: Vec<u64> =
        std::fs::read_to_string(log).unwrap().lines().map(|it| it.parse().unwrap()).collect();
    assert!(tokens.len() == 3 && tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
    cluster
        .run("a", &["register", "lock", "job", "--", "/no/such/program"])
        .await
        .assert_failed(2, &["cannot run"]);
    cluster.run("a", &["get", "job", "--bucket", "locks"]).await.assert_failed(1, &["no value"]);
}

#[tokio::test]
async fn command_is_killed_when_its_lease_cannot_be_renewed() {
    let cluster = three_nodes_with_register_bucket().await;
    let running = cluster.path("running");
    let script = format!("trap '' TERM; touch {}; exec tail -f /dev/null", running.display());
    let lock = ["register", "lock", "job", "--bucket", "config", "--lease", "2s", "--", "sh", "-c", &script];
    let stopping = async {
        wait_until("the command runs", async || satisfied(running.exists(), "no file")).await;
        cluster.pause("b");
        cluster.pause("c");
    };
    tokio::join!(cluster.run("a", &lock), stopping).0.assert_failed(3, &["the lock was lost"]);
}

#[cfg(feature = "long")]
#[tokio::test]
async fn linearizability_verdict_reports_its_coverage() {
    let line = "experiment soak registers --workload registers --rate 40 --clients 10 --records 16 --deletes 0.2 --seeds 1..4";
    let directory = tempfile::tempdir().unwrap();
    let output = CommandOutput::run(chinwag().current_dir(&directory).args(line.split(' ')), b"").await;
    let text = output.text();
    assert!(text.contains("linearizable: all 64 registers"), "{text}");
    let (before, _) = text.split_once(" compare-and-sets").unwrap();
    assert!(before.rsplit(' ').next().unwrap().parse::<u64>().unwrap() > 200, "{text}");
}
