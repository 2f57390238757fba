//! End-to-end tests of `chinwag sweep` and `chinwag advise`: resuming from stored results, changed sweep
//! files, and recommendations.

use std::path::Path;

use serde_json::json;

use crate::process::{CommandOutput, chinwag};

async fn sweep(directory: &Path, file: &str, flags: &[&str]) -> CommandOutput {
    let path = directory.join("small.toml");
    std::fs::write(&path, file).unwrap();
    let out = directory.join("out");
    CommandOutput::run(chinwag().arg("sweep").arg(path).arg("--out").arg(out).args(flags), b"").await
}

#[tokio::test]
async fn sweep_resumes_and_rejects_results_of_a_different_sweep() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let file = "gets = 20\nseeds = 2\nnodes = 3\nn = [1, 3, 5]\n";
    let first = sweep(directory, file, &[]).await;
    assert_eq!(first.code, Some(0), "{}", first.stderr);
    assert!(first.stderr.contains("N exceeds the number of nodes: 1"), "{}", first.stderr);
    assert!(first.text().contains("N=3"), "{}", first.text());

    // Simulate a kill: keep the first result, and only part of the second line.
    let results = directory.join("out/results.jsonl");
    let complete = std::fs::read_to_string(&results).unwrap();
    let end = complete.find('\n').unwrap() + 30;
    std::fs::write(&results, &complete[..end]).unwrap();
    let again = sweep(directory, file, &["--json"]).await;
    assert!(again.stderr.contains("saved results of 1 of 2 configurations"), "{}", again.stderr);
    assert_eq!(again.json_lines().len(), 2);
    assert_eq!(std::fs::read_to_string(&results).unwrap(), complete, "the same seeds give the same results");

    let other = sweep(directory, file, &["--read-repair", "off"]).await;
    other.assert_failed(2, &["results.jsonl", "line 1", "replication.read_repair", "--out"]);
    assert_eq!(std::fs::read_to_string(&results).unwrap(), complete);
    sweep(directory, "gets = 30\nknodes = 3\n", &[])
        .await
        .assert_failed(2, &["small.toml", "line 2", "knodes"]);
}

#[tokio::test]
async fn advise_picks_the_cheapest_sufficient_configuration_or_exits_with_1() {
    let directory = tempfile::tempdir().unwrap();
    let scenario = directory.path().join("slow.toml");
    std::fs::write(&scenario, "name = 'slow'\nduration = '5s'\n[links]\nlatency = '20ms'\n").unwrap();
    let advise = async |extra_arguments: &[&str]| {
        let mut command = chinwag();
        command.args(["advise", "--fresh", "90%", "--within", "1ms", "--members", "3", "--json", "--from"]);
        CommandOutput::run(command.arg(&scenario).args(extra_arguments), b"").await
    };
    let found = advise(&[]).await;
    assert_eq!(found.code, Some(0), "{}", found.stderr);
    let report = found.json();
    let tried = report["tried"].as_array().unwrap();
    let (chosen, cheaper) = tried.split_last().unwrap();
    assert!(!cheaper.is_empty() && cheaper.iter().all(|it| it["meets"] == json!(false)), "{report}");
    assert_eq!((&chosen["n"], &chosen["meets"]), (&json!(3), &json!(true)), "{report}");
    assert!(report["command"].as_str().unwrap().contains("--only 3,"), "{report}");
    assert_eq!(chosen["availability"], json!(1.0), "{report}");

    advise(&["--rate", "5"]).await.assert_failed(2, &["--rate", "chinwag sweep"]);
    advise(&["--kind", "register"]).await.assert_failed(2, &["registers"]);
    let none = advise(&["--only", "3,1,1"]).await;
    assert_eq!((none.code, &none.json()["meets"]), (Some(1), &json!(false)), "{}", none.stderr);
}
