//! Tests of the monitoring commands: `members --watch`, `metrics` and `bench`, and of the figures of real processes.

use std::fs::File;
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::cluster::TestCluster;
use crate::http::{HTTP, fetch};
use crate::process::{CommandOutput, Process, WAIT_TIMEOUT, chinwag, satisfied, wait_until};

/// A running `chinwag cluster members --watch`, and the files that receive its output.
struct MembersWatch {
    process: Process,
    stdout_path: std::path::PathBuf,
    stderr_path: std::path::PathBuf,
}

impl MembersWatch {
    fn start(cluster: &TestCluster, node: &str) -> Self {
        let stdout_path = cluster.path("watch.out");
        let stderr_path = cluster.path("watch.said");
        let mut command = chinwag();
        command.args(["cluster", "members", "--watch", "--json", "--secret"]).arg(cluster.secret_path());
        command.args(["--connect", &cluster.address(node).to_string()]);
        command
            .stdin(Stdio::null())
            .stdout(File::create(&stdout_path).unwrap())
            .stderr(File::create(&stderr_path).unwrap());
        Self { process: Process::spawn(&mut command), stdout_path, stderr_path }
    }

    fn lines(&self) -> Vec<Value> {
        let text = std::fs::read_to_string(&self.stdout_path).unwrap();
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    /// Waits for a line that reports `change` for the member `name`, and returns it.
    async fn wait_for_change(&self, name: &str, change: &str) -> Value {
        let is_match = |line: &Value| line["name"] == name && line["change"] == change;
        wait_until(&format!("it is told that {name} is {change}"), async || {
            satisfied(self.lines().iter().any(is_match), self.lines())
        })
        .await;
        self.lines().into_iter().find(is_match).unwrap()
    }

    /// Waits until the full membership list was printed at least `count` times, and returns the lists.
    async fn wait_for_tables(&self, count: usize) -> Vec<Value> {
        let tables =
            || -> Vec<Value> { self.lines().into_iter().filter(|it| it["members"].is_array()).collect() };
        wait_until(&format!("there are {count} tables"), async || {
            satisfied(tables().len() >= count, self.lines())
        })
        .await;
        tables()
    }
}

#[tokio::test]
async fn members_watch_reports_changes_survives_a_restart_and_exits_on_sigint() {
    let mut cluster = TestCluster::start(&["a", "b"], &[]).await;
    let mut watch = MembersWatch::start(&cluster, "a");
    let tables = watch.wait_for_tables(1).await;
    assert_eq!(tables[0]["members"].as_array().unwrap().len(), 2, "first of all the members as they are");

    let seed = cluster.address("a").to_string();
    cluster.add("c", &["--seed-node", &seed]).await;
    let up = watch.wait_for_change("c", "up").await;
    assert_eq!(up["address"], cluster.address("c").to_string());
    assert!(up["time"].as_str().unwrap().ends_with('Z'), "{up}");
    cluster.wait_until_seen_as("c", "alive").await;
    assert_eq!(cluster.interrupt("c").await.code(), Some(0));
    watch.wait_for_change("c", "left").await;
    cluster.kill("b");
    let suspect = watch.wait_for_change("b", "suspect").await;
    let down = watch.wait_for_change("b", "down").await;
    assert!(suspect["time"].as_str().unwrap() < down["time"].as_str().unwrap());
    assert_eq!(down["by"], "a", "nobody else is left to find it out");
    // The log has the same information, as structured fields.
    let log = cluster.log("a");
    let logged = log.lines().any(|line| line.contains(": down member=b address=") && line.ends_with(" by=a"));
    assert!(logged, "{log}");

    cluster.kill("a");
    wait_until("the loss of the member is spoken of", async || {
        let stderr = std::fs::read_to_string(&watch.stderr_path).unwrap();
        satisfied(stderr.contains("retrying"), stderr)
    })
    .await;
    cluster.restart(&["a"]).await;
    let tables = watch.wait_for_tables(2).await;
    assert_eq!(tables[1]["members"].as_array().unwrap().len(), 3, "what was missed is in a new table");
    cluster.restart(&["b"]).await;
    wait_until("b is told to be back", async || {
        let lines = watch.lines();
        let table = lines.iter().rposition(|it| it["members"].is_array()).unwrap();
        satisfied(lines[table..].iter().any(|line| line["name"] == "b" && line["change"] == "up"), lines)
    })
    .await;

    let interrupt = format!("kill -INT {}", watch.process.id());
    CommandOutput::run(Command::new("sh").args(["-c", &interrupt]), b"").await;
    assert_eq!(watch.process.wait(WAIT_TIMEOUT).await.code(), Some(0));
}

#[tokio::test]
async fn metrics_are_available_in_prometheus_format_and_as_json() {
    let cluster = TestCluster::start(&["a", "b"], &["--n", "2"]).await;
    cluster.run("a", &["put", "key", "value", "--consistency", "all"]).await.text();
    let output = cluster.run("a", &["cluster", "metrics"]).await;
    let text = output.text();
    for line in [
        "# TYPE chinwag_membership_members gauge",
        "chinwag_membership_members{state=\"alive\"} 2",
        "chinwag_requests_total{request=\"put\",outcome=\"ok\"} 1",
        "chinwag_storage_keys 1",
        "chinwag_storage_corrupt_records_total 0",
    ] {
        assert!(text.lines().any(|it| it == line), "{line} is not in\n{text}");
    }
    let mut names = Vec::new();
    for line in text.lines() {
        match line.strip_prefix("# HELP ") {
            Some(help) => names.push(help.split_once(' ').expect("a name and what it means").0),
            None => assert!(line.starts_with("# TYPE ") || line.starts_with(names.last().unwrap()), "{line}"),
        }
    }
    let json = cluster.run("a", &["cluster", "metrics", "--json"]).await.json();
    let in_json: Vec<&str> =
        json["metrics"].as_array().unwrap().iter().map(|it| it["name"].as_str().unwrap()).collect();
    assert_eq!(in_json, names, "the same, in the same order");
}

/// Returns the value of `series` at the gateway `url`.
async fn scrape(url: &str, series: &str) -> f64 {
    let text = fetch(&format!("{url}/metrics")).await;
    let values = Vec::from_iter(text.lines().filter_map(|line| line.strip_prefix(&format!("{series} "))));
    assert_eq!(values.len(), 1, "{series} in\n{text}");
    values[0].parse().unwrap()
}

#[tokio::test]
async fn node_reports_its_versions_and_its_syncs() {
    let flags = [&HTTP[..], &["--n", "1", "--durability", "fsync"]].concat();
    let cluster = TestCluster::start(&["a"], &flags).await;
    let url = cluster.url("a");
    let release = env!("CARGO_PKG_VERSION");
    let status = cluster.run("a", &["cluster", "status", "--json"]).await.json();
    for series in [
        format!("chinwag_build_info{{version=\"{release}\"}}"),
        format!("chinwag_cluster_version_info{{version={}}}", status["version"]),
    ] {
        assert!(scrape(&url, &series).await > 0.0);
    }
    let before = scrape(&url, "chinwag_storage_sync_duration_seconds_count").await;
    let client = cluster.client(&["a"]);
    for key in 0..10 {
        client.put(key.to_string(), "value").await.unwrap();
    }
    assert!(scrape(&url, "chinwag_storage_sync_duration_seconds_count").await >= before + 10.0);
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn memory_and_cpu_time_of_a_node_and_a_gateway_match_the_kernel() {
    /// The unit of the times in `/proc/PID/stat`, in seconds.
    const TICK: f64 = 0.01;
    let cluster = TestCluster::start(&["a"], &[&HTTP[..], &["--n", "1"]].concat()).await;
    let mut command = chinwag();
    command.args(["gateway", "--connect", &cluster.address("a").to_string()]).args(HTTP);
    let (gateway, gateway_url) =
        Process::spawn_until_output(command.current_dir(cluster.path("")), "serves ").await;
    for (pid, url) in [(cluster.pid("a"), cluster.url("a")), (gateway.id(), gateway_url)] {
        let cpu_time = || -> f64 {
            let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
            let user_and_system = stat.rsplit_once(") ").unwrap().1.split(' ').skip(11).take(2);
            user_and_system.map(|ticks| TICK * ticks.parse::<f64>().unwrap()).sum()
        };
        // The time must be much larger than the kernel's rounding.
        while cpu_time() < 15.0 * TICK {
            scrape(&url, "process_cpu_seconds_total").await;
        }
        let before = cpu_time();
        let reported = scrape(&url, "process_cpu_seconds_total").await;
        let known = before - TICK..cpu_time() + 3.0 * TICK;
        assert!(known.contains(&reported), "{reported} is not in {known:?}");
        wait_until("the memory is that of the kernel", async || {
            let reported = scrape(&url, "process_resident_memory_bytes").await / f64::from(1 << 20);
            let known = crate::process::resident_mib(pid, "VmRSS:").unwrap() as f64;
            satisfied((known..known + 1.0).contains(&reported), (reported, known))
        })
        .await;
    }
}

#[cfg(feature = "long")]
#[tokio::test]
async fn bench_measures_gets_and_puts_and_stops_on_time_or_on_sigint() {
    let cluster = TestCluster::start(&["a", "b", "c"], &[]).await;
    let all = ["cluster", "bench", "--duration", "300ms", "--records", "50", "--clients", "8", "--json"];
    let report = cluster.run("b", &all).await.json();
    for kind in ["get", "put"] {
        let of_kind = &report[kind];
        assert!(of_kind["succeeded"].as_u64() > Some(0) && of_kind["failed"] == 0, "{report}");
        assert!(
            of_kind["max_ms"].as_f64() > Some(0.0)
                && of_kind["max_ms"].as_f64() >= of_kind["p99_ms"].as_f64()
        );
    }
    let few = [&all[..], &["--rate", "20", "--reads", "1"]].concat();
    let report = cluster.run("b", &few).await.json();
    // The count is the number of requests that were scheduled within the duration, however long they took.
    assert_eq!(
        (&report["get"]["succeeded"], &report["put"]["succeeded"]),
        (&6.into(), &0.into()),
        "{report}"
    );
    assert!(report["get"]["p50_ms"].as_f64() > Some(0.0), "{report}");
    assert!(report["get"]["p99_ms"].is_null() && report["put"]["max_ms"].is_null(), "{report}");
    // More concurrent puts than a key may have siblings, and no get that would merge them.
    let crowded = "cluster bench --json --records 1 --reads 0 --clients 150 --rate 150000 --duration 1ms";
    let report = cluster.run("b", &Vec::from_iter(crowded.split(' '))).await.json();
    assert_eq!((&report["put"]["succeeded"], &report["put"]["failed"]), (&150.into(), &0.into()), "{report}");
    wait_until("all keys are there, and no others", async || {
        let keys = cluster.dump("a").await.len();
        satisfied(keys == 50, keys)
    })
    .await;

    let mut endless = chinwag();
    endless
        .args(["cluster", "bench", "--duration", "1h", "--records", "50", "--secret"])
        .arg(cluster.secret_path());
    endless.args(["--connect", &cluster.address("a").to_string()]);
    let out = cluster.path("bench.out");
    endless.stdin(Stdio::null()).stdout(File::create(&out).unwrap());
    let mut process = Process::spawn(&mut endless);
    wait_until("it has measured something", async || {
        let answered = cluster.run("a", &["cluster", "metrics", "--json"]).await.json();
        let requests =
            answered["metrics"].as_array().unwrap().iter().find(|it| it["name"] == "chinwag_requests_total");
        let samples = requests.unwrap()["samples"].as_array().unwrap().clone();
        satisfied(samples.iter().any(|it| it["value"].as_u64() > Some(1000)), samples)
    })
    .await;
    let interrupt = format!("kill -INT {}", process.id());
    CommandOutput::run(Command::new("sh").args(["-c", &interrupt]), b"").await;
    assert_eq!(process.wait(WAIT_TIMEOUT).await.code(), Some(0));
    let table = std::fs::read_to_string(&out).unwrap();
    assert!(table.contains("ops/s") && table.lines().count() == 4, "{table}");
}
