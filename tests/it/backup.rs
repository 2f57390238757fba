//! Tests of backups of running and stopped nodes, of restores, and of the offline inspection of data
//! directories.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde_json::Value as Json;

use crate::cluster::TestCluster;
use crate::process::{CommandOutput, chinwag, satisfied, wait_until};

const NAMES: [&str; 3] = ["a", "b", "c"];
const KEYS: usize = 50;

fn key(index: usize) -> String {
    format!("key-{index}")
}

async fn cluster_with_keys(flags: &[&str]) -> TestCluster {
    let cluster = TestCluster::start(&NAMES, flags).await;
    let client = cluster.client(&NAMES);
    for index in 0..KEYS {
        client.put(key(index), "old").consistency(chinwag_client::Consistency::All).await.unwrap();
    }
    client.put(key(0), "sibling").consistency(chinwag_client::Consistency::All).await.unwrap();
    let context = client.get(key(1)).await.unwrap().context;
    client.delete(key(1), context).consistency(chinwag_client::Consistency::All).await.unwrap();
    cluster
}

/// Runs a command on a node's data directory, with the cluster secret.
async fn run_with_secret(cluster: &TestCluster, arguments: &[&str]) -> CommandOutput {
    let mut command = chinwag();
    command.env("CHINWAG_SECRET", cluster.secret_path());
    CommandOutput::run(command.args(arguments), b"").await
}

fn path_str(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Returns the contents and the modification time of every file below `path`.
fn snapshot_files(path: &Path) -> BTreeMap<PathBuf, (Vec<u8>, std::time::SystemTime)> {
    let mut all = BTreeMap::new();
    for entry in std::fs::read_dir(path).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            all.extend(snapshot_files(&path));
        } else {
            let modified = path.metadata().unwrap().modified().unwrap();
            all.insert(path.clone(), (std::fs::read(&path).unwrap(), modified));
        }
    }
    all
}

#[tokio::test]
async fn offline_inspection_does_not_modify_the_data_directory() {
    let mut cluster = cluster_with_keys(&["--anti-entropy", "off"]).await;
    let data = cluster.data_dir("a");
    for subcommand in ["check", "stats", "dump"] {
        let rejected = run_with_secret(&cluster, &["store", subcommand, "--data", path_str(&data)]).await;
        rejected.assert_failed(2, &["is in use", "stop the node first"]);
    }
    // Kill the node, so that its WAL ends at an arbitrary point.
    cluster.kill("c");
    cluster.wait_until_seen_as("c", "down").await;
    cluster.run("a", &["put", "hinted", "v"]).await.text();
    let has_hint = async |name: &str| cluster.dump(name).await.iter().any(|it| it.hint_for.is_some());
    wait_until("a hint is kept", async || satisfied(has_hint("a").await || has_hint("b").await, "no hint"))
        .await;
    let hinting_node = if has_hint("a").await { "a" } else { "b" };
    cluster.kill(hinting_node);
    let data = cluster.data_dir(hinting_node);
    let before = snapshot_files(&data);

    let checked = run_with_secret(&cluster, &["store", "check", "--data", path_str(&data)]).await;
    assert!(checked.text().contains(" records checked, 0 faults"), "{checked:?}");
    let stats =
        run_with_secret(&cluster, &["store", "stats", "--data", path_str(&data), "--json"]).await.json();
    assert_eq!(stats["tables"]["keys"]["records"], KEYS + 1, "{stats}");
    assert_eq!(stats["siblings"], serde_json::json!({"1": KEYS, "2": 1}), "{stats}");
    assert_eq!(stats["tombstones"], 1, "{stats}");
    assert_eq!(
        (&stats["hints"][0]["target"], &stats["hints"][0]["keys"]),
        (&"c".into(), &1.into()),
        "{stats}"
    );
    let readable = run_with_secret(&cluster, &["store", "stats", "--data", path_str(&data)]).await;
    assert!(readable.text().contains("hints for  keys"), "{readable:?}");
    let lines = run_with_secret(&cluster, &["store", "dump", "--data", path_str(&data)]).await.json_lines();
    let record_of =
        |name: &str| lines.iter().find(|line| line["key"] == name && line["hint_for"].is_null()).unwrap();
    assert_eq!(record_of(&key(0))["versions"].as_array().unwrap().len(), 2);
    assert_eq!(record_of(&key(1))["versions"][0]["deleted"], true);
    assert_eq!(record_of(&key(2))["versions"][0]["value"], "old");
    assert_eq!(lines.iter().filter(|it| it["hint_for"] == "c").count(), 1);
    assert!(snapshot_files(&data) == before, "nothing in the directory has changed");

    cluster.restart(&[hinting_node]).await;
    let foreign =
        run_with_secret(&cluster, &["store", "check", "--data", path_str(&cluster.path("nowhere"))]).await;
    foreign.assert_failed(2, &["no such directory"]);
}

#[tokio::test]
async fn node_restored_from_online_backup_catches_up() {
    let mut cluster = cluster_with_keys(&["--anti-entropy", "500ms"]).await;
    let file = cluster.path("a.backup");
    let data = cluster.data_dir("a");
    let created =
        run_with_secret(&cluster, &["store", "backup", "--data", path_str(&data), "--out", path_str(&file)])
            .await;
    assert!(created.text().contains(" records backed up to "), "{created:?}");
    assert!(created.text().contains("only node a, which has a replica of 256 of the 256"), "{created:?}");
    let again =
        run_with_secret(&cluster, &["store", "backup", "--data", path_str(&data), "--out", path_str(&file)])
            .await;
    again.assert_failed(2, &["already exists"]);

    // After the backup, all nodes acknowledge more puts and deletes, including the node that will be lost.
    let client = cluster.client(&NAMES);
    let all = chinwag_client::Consistency::All;
    for index in 2..KEYS {
        let context = client.get(key(index)).await.unwrap().context;
        let written = if index % 2 == 0 {
            client.put(key(index), "new").context(context)
        } else {
            client.delete(key(index), context)
        };
        written.consistency(all).await.unwrap();
    }
    let generation = generation_of(&cluster, "a").await;
    cluster.kill("a");
    std::fs::remove_dir_all(&data).unwrap();
    assert_corrupt_backups_are_rejected(&cluster, &file, &data).await;
    let restored = run_with_secret(
        &cluster,
        &["store", "restore", "--from", path_str(&file), "--data", path_str(&data)],
    )
    .await;
    assert!(restored.text().contains(" records restored to "), "{restored:?}");
    cluster.restart(&["a"]).await;
    cluster.wait_until_all_alive().await;
    assert!(generation_of(&cluster, "a").await > generation);

    // The restored node coordinates writes before it is repaired. Its new dots must not collide with those
    // that it has forgotten.
    let restored = cluster.client(&["a"]);
    for index in 0..KEYS {
        restored.put(key(index), "restored").consistency(all).await.unwrap();
    }
    wait_until("all replicas agree, and nothing is lost or back from before", async || {
        let dumps = [cluster.dump("a").await, cluster.dump("b").await, cluster.dump("c").await];
        let agree = dumps.iter().all(|dump| *dump == dumps[0]);
        let mut wrong = Vec::new();
        for index in 0..KEYS {
            let found = client.get(key(index)).await.unwrap();
            let mut values: Vec<_> = found.siblings.iter().map(|it| it.value.clone()).collect();
            values.sort();
            let expected: &[&str] = match index {
                0 => &["old", "restored", "sibling"],
                index if index == 1 || index % 2 == 1 => &["restored"],
                _ => &["new", "restored"],
            };
            if values != expected {
                wrong.push((index, values));
            }
        }
        satisfied(agree && wrong.is_empty(), (agree, wrong))
    })
    .await;
}

async fn assert_corrupt_backups_are_rejected(cluster: &TestCluster, file: &Path, data: &Path) {
    let intact = std::fs::read(file).unwrap();
    let mut flipped = intact.clone();
    flipped[intact.len() / 2] ^= 1;
    for (bytes, expected_text) in [
        (&intact[..intact.len() - 1], "is truncated"),
        (&flipped[..], "is corrupt near"),
        (&b"#!/bin/sh\necho something else\n"[..], "is not a chinwag backup"),
    ] {
        let broken = cluster.path("broken.backup");
        std::fs::write(&broken, bytes).unwrap();
        let rejected = run_with_secret(
            cluster,
            &["store", "restore", "--from", path_str(&broken), "--data", path_str(data)],
        )
        .await;
        rejected.assert_failed(2, &["cannot restore", "broken.backup", expected_text]);
        assert!(!data.exists(), "nothing is made of it");
    }
}

async fn generation_of(cluster: &TestCluster, name: &str) -> u64 {
    let members = cluster.run("b", &["cluster", "members", "--json"]).await.json();
    let has_name = |member: &&Json| member["name"] == name;
    members["members"].as_array().unwrap().iter().find(has_name).unwrap()["generation"].as_u64().unwrap()
}

#[tokio::test]
async fn wal_corruption_is_reported_and_lost_data_is_recovered_from_peers() {
    let mut cluster =
        cluster_with_keys(&["--anti-entropy", "off", "--hinted-handoff", "off", "--read-repair", "off"])
            .await;
    // Compare only live values, because any repair may purge tombstones.
    let values = async |cluster: &TestCluster, name: &str| {
        let entries = cluster.dump(name).await.into_iter();
        entries.filter(|entry| entry.versions.iter().any(|(_, value)| value.is_some())).collect::<Vec<_>>()
    };
    let before = values(&cluster, "a").await;
    cluster.kill("a");
    let data = cluster.data_dir("a");
    let file = cluster.path("a.backup");
    let wal = data.join("log").join("1.log");
    let mut bytes = std::fs::read(&wal).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&wal, bytes).unwrap();

    let checked = run_with_secret(&cluster, &["store", "check", "--data", path_str(&data), "--json"]).await;
    assert_eq!((checked.code, &checked.json()["fault_count"]), (Some(5), &1.into()), "{checked:?}");
    for (command, expected_text) in [("dump", "`chinwag store check` for details"), ("stats", "")] {
        let output = run_with_secret(&cluster, &["store", command, "--data", path_str(&data)]).await;
        assert!(
            output.code == Some(if command == "dump" { 5 } else { 0 })
                && output.stderr.contains(expected_text),
            "{output:?}"
        );
    }
    let created = run_with_secret(
        &cluster,
        &["store", "backup", "--data", path_str(&data), "--out", path_str(&file), "--json"],
    )
    .await;
    assert_eq!((created.code, &created.json()["damaged"]), (Some(5), &1.into()), "{created:?}");

    std::fs::remove_dir_all(&data).unwrap();
    run_with_secret(&cluster, &["store", "restore", "--from", path_str(&file), "--data", path_str(&data)])
        .await
        .text();
    cluster.restart(&["a"]).await;
    cluster.wait_until_all_alive().await;
    cluster.wait_until_stable().await;
    for name in NAMES {
        assert_eq!(values(&cluster, name).await, before, "nothing is refused, and nothing taken from {name}");
    }
}

#[tokio::test]
async fn offline_backup_reads_the_data_directory() {
    let mut cluster = cluster_with_keys(&[]).await;
    cluster.terminate_all().await;
    let file = cluster.path("b.backup");
    let data = cluster.data_dir("b");
    let new = cluster.path("new.data");
    let before = snapshot_files(&data);
    let created = run_with_secret(
        &cluster,
        &["store", "backup", "--data", path_str(&data), "--out", path_str(&file), "--json"],
    )
    .await
    .json();
    assert!(created["records"].as_u64().unwrap() > KEYS as u64 && created["damaged"] == 0, "{created}");
    assert!(snapshot_files(&data) == before, "nothing in the directory has changed");
    run_with_secret(&cluster, &["store", "restore", "--from", path_str(&file), "--data", path_str(&new)])
        .await
        .text();
    let lines = |data: PathBuf| {
        let cluster = &cluster;
        async move { run_with_secret(cluster, &["store", "dump", "--data", path_str(&data)]).await.json_lines() }
    };
    assert_eq!(lines(new.clone()).await, lines(data).await);
    let full =
        run_with_secret(&cluster, &["store", "restore", "--from", path_str(&file), "--data", path_str(&new)])
            .await;
    full.assert_failed(2, &["already exists"]);
}

#[tokio::test]
async fn backup_to_a_directory_is_rejected_and_leaves_no_partial_file() {
    let cluster = TestCluster::start(&["a"], &["--n", "1"]).await;
    let data = cluster.data_dir("a");
    let directory = cluster.path("backups");
    std::fs::create_dir(&directory).unwrap();
    for out in [path_str(&directory), &format!("{}/", directory.display())] {
        let rejected =
            run_with_secret(&cluster, &["store", "backup", "--data", path_str(&data), "--out", out]).await;
        rejected.assert_failed(2, &["already exists"]);
        assert!(!cluster.path("backups.partial").exists());
        assert_eq!(std::fs::read_dir(&directory).unwrap().count(), 0);
    }
}

#[tokio::test]
async fn restore_accepts_a_directory_with_a_trailing_slash() {
    let cluster = TestCluster::start(&["a"], &["--n", "1"]).await;
    cluster.run("a", &["put", "key", "value"]).await.text();
    let data = cluster.data_dir("a");
    let file = cluster.path("a.backup");
    run_with_secret(&cluster, &["store", "backup", "--data", path_str(&data), "--out", path_str(&file)])
        .await
        .text();
    std::fs::create_dir(cluster.path("empty")).unwrap();
    for name in ["new", "empty"] {
        let target = format!("{}/", cluster.path(name).display());
        run_with_secret(&cluster, &["store", "restore", "--from", path_str(&file), "--data", &target])
            .await
            .text();
        let dump = run_with_secret(&cluster, &["store", "dump", "--data", &target]).await;
        assert!(dump.text().contains("key"), "{dump:?}");
    }
}
