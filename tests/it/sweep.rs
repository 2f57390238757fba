//! End-to-end tests of `sweep`, `advise`, `soak` and `merge`: the cache, precision, shards and recommendations.

use std::fs;
use std::path::PathBuf;

use serde_json::json;
use tempfile::TempDir;

use crate::process::{CommandOutput, chinwag};

/// Two configurations, of which only the second has stale reads.
const SMALL: &str = "duration = '300ms'
topology.nodes = 2
links.latency = '20ms'
replication.r = 1
workload = { workload = 'a', rate = 100, clients = 4, records = 1, routing = 'random' }
sweep = { seeds = 2, n = [1, 2] }";

/// A working directory with the experiment file `x.toml`.
struct Workspace(TempDir);

impl Workspace {
    fn new(experiment: &str) -> Self {
        let workspace = Self(tempfile::tempdir().unwrap());
        fs::write(workspace.path("x.toml"), experiment).unwrap();
        workspace
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Runs `chinwag experiment LINE`, and checks its exit code and that standard error contains all `messages`.
    async fn run(&self, line: &str, code: i32, messages: &[&str]) -> CommandOutput {
        let output =
            CommandOutput::run(chinwag().current_dir(&self.0).arg("experiment").args(line.split(' ')), b"")
                .await;
        assert_eq!(output.code, Some(code), "{line}: {}", output.stderr);
        assert!(messages.iter().all(|message| output.stderr.contains(message)), "{line}: {}", output.stderr);
        output
    }

    /// Returns the contents of the result files, and deletes them.
    fn take_results(&self) -> [Vec<u8>; 3] {
        let directory = self.path("chinwag-out/x");
        let results = ["results.jsonl", "results.csv", "report.html"]
            .map(|name| fs::read(directory.join(name)).unwrap());
        fs::remove_dir_all(directory).unwrap();
        results
    }
}

fn list(directory: PathBuf) -> Vec<PathBuf> {
    directory.read_dir().unwrap().map(|entry| entry.unwrap().path()).collect()
}

#[cfg(feature = "long")]
#[tokio::test]
async fn cache_survives_concurrent_sweeps_and_corrupt_entries() {
    let workspace = Workspace::new(SMALL);
    tokio::join!(workspace.run("sweep x.toml", 0, &[]), workspace.run("sweep x.toml", 0, &[]));
    let expected = workspace.take_results();

    let entries = list(list(workspace.path("chinwag-out/cache")).remove(0));
    let altered = fs::read_to_string(&entries[0]).unwrap().replace("\"unsent\":", "\"unsent\":1,\"x\":");
    fs::write(&entries[0], altered).unwrap();
    fs::write(&entries[1], "").unwrap();
    fs::remove_file(&entries[2]).unwrap();
    workspace.run("sweep x.toml", 0, &["3 simulated, 1 from the cache"]).await;
    assert!(workspace.take_results() == expected);

    workspace.run("sweep x.toml --seeds 2..3", 0, &["2 simulated, 2 from the cache"]).await;
    workspace
        .run("sweep x.toml --n 2 --set sweep.read_repair=['background','off']", 0, &["2 simulated, 2 from"])
        .await;
    workspace.run("sweep x.toml --n 1 --cache x.toml", 0, &["warning", "2 simulated, 0 from"]).await;
}

#[cfg(feature = "long")]
#[tokio::test]
async fn merged_shards_equal_the_unsharded_sweep_even_if_the_precision_is_not_reached() {
    let workspace = Workspace::new(SMALL);
    let sweep = "sweep x.toml --precision 5% --max-seeds 22";
    let whole = workspace.run(&format!("{sweep} --no-cache"), 4, &["precision not reached"]).await;
    let text = String::from_utf8_lossy(&whole.stdout);
    assert!(text.contains("20 to 22 seeds") && text.contains("in 1 of them"), "{text}");
    let expected = workspace.take_results();
    for index in 0..3 {
        workspace.run(&format!("{sweep} --shard {index}/3 --jobs 1 --out shards"), 0, &[]).await;
    }
    workspace.run(&format!("{sweep} --shard 2/3 --duration 1s --out other"), 0, &[]).await;
    fs::remove_file(workspace.path("x.toml")).unwrap();

    let problems = [
        "0/3 is duplicated",
        "1/3 is missing",
        "other/2-of-3.shard is incompatible",
        "duration is 1s instead of 300ms",
    ];
    workspace.run("merge shards/0-of-3.shard shards/0-of-3.shard other", 2, &problems).await;
    fs::write(workspace.path("cut.shard"), &fs::read(workspace.path("shards/1-of-3.shard")).unwrap()[..99])
        .unwrap();
    workspace.run("merge shards cut.shard", 2, &["cut.shard has no valid checksum"]).await;
    assert!(!workspace.path("chinwag-out/x").exists());

    assert_eq!(workspace.run("merge shards", 4, &[]).await.stdout, whole.stdout);
    assert!(workspace.take_results() == expected);
}

#[tokio::test]
async fn merged_shards_equal_the_unsharded_soak_run() {
    let workspace = Workspace::new(SMALL);
    let soak = "soak x.toml --n 2 --seeds 5..7";
    let whole = workspace.run(soak, 0, &[]).await;
    assert!(whole.text().starts_with("3 seeds"), "{}", whole.text());
    workspace.run(&format!("{soak} --shard 1/2"), 0, &[]).await;
    workspace.run("merge chinwag-out", 2, &["shard 0/2 is missing"]).await;
    workspace.run(&format!("{soak} --shard 0/2"), 0, &[]).await;
    assert_eq!(workspace.run("merge chinwag-out", 0, &[]).await.text(), whole.text());
}

#[tokio::test]
async fn sweep_reports_its_derived_cluster_size_and_skipped_combinations() {
    let workspace = Workspace::new("duration = '10ms'\nreplication.r = 2\nsweep = { seeds = 2, n = [1, 5] }");
    workspace.run("sweep x.toml", 0, &["every cluster has 5 nodes", "R or W exceeds N: 1"]).await;
}

#[cfg(feature = "long")]
#[tokio::test]
async fn advise_picks_the_cheapest_sufficient_configuration_or_exits_with_5() {
    let workspace = Workspace::new("duration = '1s'\nlinks.latency = '20ms'");
    let advise = "advise --fresh 90% --within 1ms --nodes 3 --json --from x.toml";
    let found = workspace.run(advise, 0, &[]).await;
    let report = found.json();
    let tried = report["candidates"].as_array().unwrap();
    let (chosen, cheaper) = tried.split_last().unwrap();
    assert_eq!(cheaper[1]["first_replica"], true, "{report}");
    assert!(cheaper.iter().all(|it| it["first_replica"] == (it["verdict"] == "meets")), "{report}");
    assert_eq!((&chosen["n"], &chosen["verdict"]), (&json!(3), &json!("meets")), "{report}");
    assert!(report["command"].as_str().unwrap().contains("--only 3,"), "{report}");
    assert_eq!(chosen["results"]["all_seeds"]["whole_run"]["failed"]["count"], 0, "{report}");

    workspace.run(&format!("{advise} --r 2"), 2, &["--r ", "chinwag experiment sweep"]).await;
    workspace.run(&format!("{advise} --kind register"), 2, &["registers"]).await;
    workspace.run(&format!("{advise} --precision 10%"), 2, &["too coarse"]).await;
    workspace.run("advise x.toml --fresh 90% --within 1ms --only 6,1,1", 2, &["the cluster has 4"]).await;
    let none = workspace.run(&format!("{advise} --only 3,1,1"), 5, &["runs: 0 simulated"]).await;
    assert_eq!(none.json()["meets"], json!(false));
}

#[cfg(feature = "long")]
#[tokio::test]
async fn advice_is_the_same_for_a_file_for_flags_and_for_a_recorded_run() {
    let workspace = Workspace::new("duration = '1s'\nlinks.latency = '20ms'\nworkload.rate = 200");
    let advise = "advise --fresh 99% --within 1ms --only 3,1,1";
    let expected = workspace.run(&format!("{advise} x.toml"), 5, &[]).await.stdout;
    assert!(expected.starts_with(b"No choice was shown"));

    let flags = "--duration 1s --set links.latency=20ms --rate 200";
    fs::write(workspace.path("x.toml"), "").unwrap();
    workspace.run(&format!("run x.toml {flags}"), 0, &[]).await;
    for source in [flags, "--from"] {
        assert_eq!(workspace.run(&format!("{advise} {source}"), 5, &["0 simulated"]).await.stdout, expected);
    }
}
