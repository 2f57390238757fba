//! Tests that this build reads the data directories, backups, histories and saved results of all releases since 0.2.0.
//! The scripts in `tests/fixtures` have created the files of each release, and show what was written.
//! `raised-data.tar.gz` is a release's data directory after each later release up to 0.5.0 has opened it and raised its version.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use crate::cluster::{ANY_PORT, TestCluster};
use crate::process::{CommandOutput, chinwag};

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

/// Returns a cluster without running nodes, whose data directories are the folders of these `names` in `archive`.
async fn with_data_directories(archive: &Path, names: &[&str]) -> TestCluster {
    let cluster = TestCluster::empty().await;
    for name in names {
        let data = cluster.data_dir(name);
        std::fs::create_dir(&data).unwrap();
        let mut tar = Command::new("tar");
        tar.arg("-xzf").arg(archive).args(["--strip-components=1", name]).current_dir(data);
        CommandOutput::run(&mut tar, b"").await.text();
    }
    cluster
}

/// Starts `a`, `b` and `c` of a cluster of 0.2.0 that was stopped while `d` was joining. See `tests/fixtures/create_move.sh`.
async fn old_cluster_without_one_member() -> TestCluster {
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/0.2.0/move.tar.gz");
    let mut cluster = with_data_directories(&archive, &["a", "b", "c", "d"]).await;
    cluster.add_waiting("c", ANY_PORT, &["--partitions", "8"]).await;
    for name in ["a", "b"] {
        join_old_cluster(&mut cluster, name).await;
    }
    for name in ["a", "b", "c"] {
        cluster.wait_until_seen_as(name, "alive").await;
        let put = cluster.run(name, &["put", "0", "early", "--bucket", "lww", "--timeout", "100ms"]).await;
        put.assert_failed(2, &["serves no keys until all members have started"]);
    }
    cluster
}

async fn join_old_cluster(cluster: &mut TestCluster, name: &str) {
    let seed = cluster.address("c").to_string();
    cluster.add_waiting(name, ANY_PORT, &["--partitions", "8", "--seed-node", &seed]).await;
}

async fn assert_has_the_second_values(cluster: &TestCluster) {
    cluster.wait_until_stable().await;
    let client = cluster.client(&["c"]);
    for key in (0..16).map(|key| key.to_string()) {
        assert_eq!(client.bucket("lww").get(key.clone()).await.unwrap().siblings[0].value, "second");
        assert_eq!(client.bucket("register").read(key).await.unwrap().unwrap().value, "second");
    }
    assert!(cluster.run("a", &["cluster", "upgrade"]).await.text().contains("has version 0.6"));
}

#[tokio::test]
async fn old_cluster_migrates_once_all_members_have_started_and_finishes_its_move() {
    let mut cluster = old_cluster_without_one_member().await;
    join_old_cluster(&mut cluster, "d").await;
    assert_has_the_second_values(&cluster).await;
}

#[cfg(feature = "long")]
#[tokio::test]
async fn old_cluster_migrates_when_its_missing_member_is_removed() {
    let cluster = old_cluster_without_one_member().await;
    // The replicas cannot show that they are complete before they have migrated.
    cluster.run("a", &["cluster", "remove", "d", "--data-is-lost"]).await.text();
    assert_has_the_second_values(&cluster).await;
}

#[tokio::test]
async fn node_starts_on_the_data_directory_of_each_release() {
    let archives =
        releases().into_iter().flat_map(|it| ["data.tar.gz", "raised-data.tar.gz"].map(|name| it.join(name)));
    let archives = Vec::from_iter(archives.filter(|archive| archive.exists()));
    assert_eq!(archives.len(), releases().len() + 3);
    for archive in archives {
        let mut cluster = with_data_directories(&archive, &["a"]).await;
        cluster.add("a", &["--n", "1"]).await;
        cluster.wait_until_stable().await;
        assert_has_the_written_data(&cluster, archive.parent().unwrap()).await;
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

/// Returns the first percentage in the line of `text` that begins with `label`.
fn first_percentage<'a>(text: &'a str, label: &str) -> &'a str {
    let line = text.lines().find(|line| line.trim_start().starts_with(label));
    let before = line.and_then(|line| line.split_once(" %")).unwrap_or_else(|| panic!("{text}")).0;
    before.rsplit(' ').next().unwrap()
}

#[tokio::test]
async fn saved_results_of_each_release_open_with_their_figures() {
    for release in releases() {
        let directory = tempfile::tempdir().unwrap();
        let mut tar = Command::new("tar");
        CommandOutput::run(tar.arg("-xzf").arg(release.join("results.tar.gz")).current_dir(&directory), b"")
            .await
            .text();
        for folder in std::fs::read_dir(&directory).unwrap().map(|entry| entry.unwrap().path()) {
            let experiment = async |arguments: &str| {
                let mut command = chinwag();
                CommandOutput::run(
                    command.arg("experiment").args(arguments.split(' ')).current_dir(&folder),
                    b"",
                )
                .await
                .text()
                .to_owned()
            };
            let printed = std::fs::read_to_string(folder.join("output.txt")).unwrap();
            if folder.join("summary.json").exists() {
                let report = experiment("report summary.json").await;
                assert_eq!(
                    first_percentage(&report, "stale reads"),
                    first_percentage(&printed, "stale reads"),
                    "{folder:?}"
                );
                experiment("run experiment.toml --out again").await;
            } else if folder.ends_with("shards-sweep") {
                let merged = experiment("merge . --out merged").await;
                assert_eq!(
                    first_percentage(&merged, "consistency=one"),
                    first_percentage(&printed, "consistency=one"),
                    "{folder:?}"
                );
            } else {
                assert!(experiment("merge .").await.contains("2 seeds"), "{folder:?}");
            }
        }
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
