//! Tests that this build reads the data directories, backups and histories of all releases since 0.2.0.
//! `tests/fixtures/create.sh` has created the files of each release, and shows what was written. The data directories of
//! releases before 0.5.0 also exist as `tests/fixtures/raise.sh` has left them, at cluster version 0.5.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use crate::cluster::TestCluster;
use crate::documentation::files;
use crate::process::{CommandOutput, chinwag};

/// The data directory of an old release, after 0.5.0 has raised its version.
const RAISED: &str = "raised-data.tar.gz";

/// Returns the directory of each release's fixtures.
fn releases() -> Vec<PathBuf> {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures");
    let entries = std::fs::read_dir(&fixtures).unwrap().map(|entry| entry.unwrap().path());
    let releases = Vec::from_iter(entries.filter(|path| path.is_dir()));
    assert!(releases.contains(&fixtures.join("0.2.0")));
    releases
}

async fn assert_has_the_written_data(cluster: &TestCluster, release: &Path) {
    let run = async |line: &str| cluster.run("a", &Vec::from_iter(line.split(' '))).await;
    let values = async |line: &str| {
        let siblings = run(&format!("get --json {line}")).await.json()["siblings"].take();
        let mut values = Vec::from_iter(siblings.as_array().unwrap().iter().map(|it| it["value"].clone()));
        values.sort_by_key(Value::to_string);
        values
    };
    assert_eq!(values("cart").await, ["milk", "tea"]);
    assert_eq!(values("latest --bucket lww").await, ["new"]);
    run("get deleted --bucket lww").await.assert_failed(1, &[]);
    assert_eq!(values("leader --bucket register").await, ["b"]);
    assert_eq!(run("get set --bucket typed --json").await.json()["members"], json!(["green", "loose"]));
    assert_eq!(run("get hash --bucket typed --json").await.json()["fields"], json!({ "color": "green" }));
    assert_eq!(run("typed increment counter 1 --bucket typed").await.text(), "6\n");
    assert!(run("auth credential list").await.text().contains("viewer"));
    if !release.ends_with("0.2.0") {
        assert_eq!(values("large --bucket notes").await, ["0".repeat(40_000)]);
        assert_eq!(values("expiring --bucket notes").await, ["value"]);
        run("get removed --bucket notes").await.assert_failed(1, &[]);
        let retained = r#"chinwag_storage_retained_deletes{bucket="notes"} 1"#;
        assert!(run("cluster metrics").await.text().lines().any(|line| line == retained));
    }
}

/// Returns a cluster without running nodes, in which `archive` is the data directory of the node `a`.
async fn with_data_directory(archive: &Path) -> TestCluster {
    let cluster = TestCluster::empty().await;
    let data = cluster.data_dir("a");
    std::fs::create_dir(&data).unwrap();
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(archive).arg("--strip-components=1").current_dir(data);
    CommandOutput::run(&mut tar, b"").await.text();
    cluster
}

#[tokio::test]
async fn node_refuses_a_data_directory_below_version_0_5_and_changes_no_byte() {
    let outdated = Vec::from_iter(releases().into_iter().filter(|release| release.join(RAISED).exists()));
    assert_eq!(outdated.len(), 3);
    for release in outdated {
        let cluster = with_data_directory(&release.join("data.tar.gz")).await;
        let contents = || {
            let paths = files(&cluster.data_dir("a")).into_iter();
            BTreeMap::from_iter(paths.map(|path| (path.clone(), std::fs::read(path).unwrap())))
        };
        let before = contents();
        let mut node = chinwag();
        node.args(["node", "--name", "a", "--listen", "127.0.0.1:0", "--secret"]).arg(cluster.secret_path());
        let output = CommandOutput::run(node.arg("--data").arg(cluster.data_dir("a")), b"").await;
        output.assert_failed(2, &["this release needs version 0.5", "`chinwag cluster upgrade`"]);
        assert!(contents() == before, "the directory of {} has changed", release.display());
    }
}

#[tokio::test]
async fn node_starts_on_the_data_directory_of_each_release_from_version_0_5() {
    for release in releases() {
        let archive = if release.join(RAISED).exists() { RAISED } else { "data.tar.gz" };
        let mut cluster = with_data_directory(&release.join(archive)).await;
        cluster.add("a", &["--n", "1"]).await;
        cluster.wait_until_stable().await;
        assert_has_the_written_data(&cluster, &release).await;
        let status = cluster.run("a", &["cluster", "status"]).await.stdout;
        assert!(String::from_utf8_lossy(&status).contains("run `chinwag cluster upgrade`"));
        assert!(cluster.run("a", &["cluster", "upgrade"]).await.text().contains("has version 0.6"));
    }
}

#[tokio::test]
async fn backup_of_each_release_is_restored() {
    for release in releases() {
        let cluster = TestCluster::start(&["a"], &["--n", "1"]).await;
        let backup = release.join("cluster.backup");
        cluster.run("a", &["cluster", "restore", backup.to_str().unwrap()]).await.text();
        assert_has_the_written_data(&cluster, &release).await;
    }
}

#[tokio::test]
async fn history_of_each_release_has_the_same_stale_reads() {
    for release in releases() {
        let mut command = chinwag();
        command
            .args(["experiment", "check", "--metrics", "stale", "--json"])
            .arg(release.join("history.jsonl"));
        let found: Value =
            serde_json::from_slice(&CommandOutput::run(&mut command, b"").await.stdout).unwrap();
        let expected: Value =
            serde_json::from_slice(&std::fs::read(release.join("check.json")).unwrap()).unwrap();
        assert!(expected["anomalies"]["counts"]["stale"].as_u64() > Some(0));
        assert_eq!(found["anomalies"]["counts"], expected["anomalies"]["counts"]);
        assert_eq!(found["operations"], expected["operations"]);
    }
}

#[tokio::test]
async fn upgrade_guide_lists_the_formats_of_this_build() {
    let cluster = TestCluster::start(&["a"], &["--n", "1"]).await;
    let backup = cluster.path("cluster.backup");
    cluster.run("a", &["cluster", "backup", backup.to_str().unwrap()]).await.text();
    // Each of the two files begins with a line that ends in its version.
    let [layout, backup_format] = [cluster.data_dir("a").join("chinwag-store"), backup].map(|path| {
        let text = String::from_utf8_lossy(&std::fs::read(path).unwrap()).into_owned();
        text.lines().next().unwrap().rsplit(' ').next().unwrap().to_owned()
    });
    let row = format!(
        "| {} | {} | {layout} | {backup_format} | {} |",
        env!("CARGO_PKG_VERSION"),
        chinwag_protocol::codec::PROTOCOL_VERSION,
        chinwag_history::history::FORMAT_VERSION,
    );
    assert!(include_str!("../../docs/how-to/upgrade.md").contains(&row), "the guide lacks `{row}`");
}
