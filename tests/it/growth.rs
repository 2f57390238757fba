//! Runs the commands of the guides to growing a cluster, and an experiment that grows one.

use crate::cluster::TestCluster;
use crate::process::{CommandOutput, chinwag};

/// Runs each command of `page`, and compares the output of those that follow a prompt. Nodes get free ports.
async fn follow(page: &str) -> TestCluster {
    let mut cluster = TestCluster::empty().await;
    let mut lines = page.lines();
    while let Some(line) = lines.next() {
        if let Some(arguments) = line.strip_prefix("chinwag node --name ") {
            let words = Vec::from_iter(arguments.split(' ').take_while(|&word| word != "2>"));
            let seed = arguments.contains("--seed-node").then(|| cluster.address("a").to_string());
            let flags = words[1..].chunks(2).filter_map(|pair| match pair[0] {
                "--listen" => None,
                "--seed-node" => Some([pair[0], seed.as_deref()?]),
                _ => Some([pair[0], pair[1]]),
            });
            cluster.add(words[0], &Vec::from_iter(flags.flatten())).await;
            cluster.wait_until_seen_by("a", words[0], "alive").await;
        } else if let Some(command) = line.strip_prefix("$ chinwag ") {
            let expected = Vec::from_iter(lines.clone().take_while(|line| !line.starts_with(['$', '`'])));
            let quiet = command.strip_suffix(" > /dev/null");
            let output = cluster.run("a", &Vec::from_iter(quiet.unwrap_or(command).split(' '))).await;
            assert!(output.text().lines().eq(expected) || quiet.is_some(), "{command}:\n{}", output.text());
        }
    }
    cluster
}

#[tokio::test]
async fn guide_from_one_node_to_three_runs_as_written() {
    let mut cluster = follow(include_str!("../../docs/how-to/one-to-three.md")).await;
    cluster.kill("a");
    assert_eq!(cluster.run("b", &["get", "greeting", "--raw", "--strict"]).await.text(), "hello");
}

#[tokio::test]
async fn guide_to_a_second_region_runs_as_written() {
    let cluster = follow(include_str!("../../docs/how-to/add-region.md")).await;
    for node in cluster.names() {
        assert_eq!(cluster.dump(&node).await.len(), 1, "{node}");
    }
}

/// The first node is down for half of the run. The second one then serves none, half or all of the keys.
#[tokio::test]
async fn scenario_adds_a_node_and_changes_the_replication_factor() {
    let directory = tempfile::tempdir().unwrap();
    let add = |at, n| format!("{{ at = '{at}s', ring = {{ add = ['node1'], n = {n} }} }}");
    let outage = "{ at = '30s', crash = 'node0' }, { at = '90s', restart = 'node0' }";
    for (steps, percent) in
        [([outage, &add(110, 1)], 50), ([&add(1, 1), outage], 25), ([&add(1, 2), outage], 0)]
    {
        let scenario = format!("name = 'test'\nduration = '120s'\nstep = [{}]", steps.join(", "));
        std::fs::write(directory.path().join("test.toml"), scenario).unwrap();
        let flags = "experiment run test.toml --nodes 2 --n 1 --consistency one --strict --rate 20 --keys uniform --json";
        let summary =
            CommandOutput::run(chinwag().current_dir(&directory).args(flags.split(' ')), b"").await.json();
        let failed = 100.0 * summary["rejected"].as_f64().unwrap() / summary["operations"].as_f64().unwrap();
        assert!((failed - f64::from(percent)).abs() < 8.0, "{steps:?}: {failed} %");
    }
}
