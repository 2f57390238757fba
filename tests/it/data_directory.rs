//! Tests of a stopped node's data directory: its inspection, saving and restoring a copy, and its erasure.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::cluster::TestCluster;
use crate::corruption::without_padding;
use crate::process::{CommandOutput, satisfied, wait_until};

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
        let rejected = cluster.run("a", &["store", subcommand, "--data", path_str(&data)]).await;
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

    let checked = cluster.run("a", &["store", "check", "--data", path_str(&data)]).await;
    assert!(checked.text().contains(" records checked, 0 faults"), "{checked:?}");
    let stats = cluster.run("a", &["store", "stats", "--data", path_str(&data), "--json"]).await.json();
    assert_eq!(stats["tables"]["keys"]["records"], KEYS + 1, "{stats}");
    assert_eq!(stats["siblings"], serde_json::json!({"1": KEYS, "2": 1}), "{stats}");
    assert_eq!(stats["tombstones"], 1, "{stats}");
    assert_eq!(
        (&stats["hints"][0]["target"], &stats["hints"][0]["keys"]),
        (&"c".into(), &1.into()),
        "{stats}"
    );
    let readable = cluster.run("a", &["store", "stats", "--data", path_str(&data)]).await;
    assert!(readable.text().contains("hints for  keys"), "{readable:?}");
    let lines = cluster.run("a", &["store", "dump", "--data", path_str(&data)]).await.json_lines();
    let record_of =
        |name: &str| lines.iter().find(|line| line["key"] == name && line["hint_for"].is_null()).unwrap();
    assert_eq!(record_of(&key(0))["versions"].as_array().unwrap().len(), 2);
    assert_eq!(record_of(&key(1))["versions"][0]["deleted"], true);
    assert_eq!(record_of(&key(2))["versions"][0]["value"], "old");
    assert_eq!(lines.iter().filter(|it| it["hint_for"] == "c").count(), 1);
    assert!(snapshot_files(&data) == before, "nothing in the directory has changed");

    cluster.restart(&[hinting_node]).await;
    let foreign = cluster.run("a", &["store", "check", "--data", path_str(&cluster.path("nowhere"))]).await;
    foreign.assert_failed(2, &["no such directory"]);
}

#[cfg(feature = "long")]
#[tokio::test]
async fn node_restored_from_a_copy_catches_up() {
    let mut cluster = cluster_with_keys(&["--anti-entropy", "500ms"]).await;
    cluster.interrupt("a").await;
    cluster.save_data("a").await;
    cluster.restart(&["a"]).await;
    cluster.wait_until_all_alive().await;
    cluster.wait_until_stable().await;

    // After the copy, all nodes acknowledge more puts and deletes, including the node that will be lost.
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
    let generation = generation_of_a(&cluster, "a").await;
    cluster.kill("a");
    cluster.restore_data("a").await;
    cluster.restart(&["a"]).await;
    // A peer that has not noticed the crash lists the previous generation as alive.
    wait_until("the peers see a higher generation", async || {
        let seen = [generation_of_a(&cluster, "b").await, generation_of_a(&cluster, "c").await];
        satisfied(seen.iter().all(|&seen| seen > generation), seen)
    })
    .await;
    cluster.wait_until_all_alive().await;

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

/// Returns the generation of the node a, as the node `observer` sees it.
async fn generation_of_a(cluster: &TestCluster, observer: &str) -> u64 {
    let members = cluster.client(&[observer]).members().await.unwrap();
    members.into_iter().find(|member| member.name == "a").unwrap().generation
}

/// The node has no peer that could report an earlier generation to it.
#[tokio::test]
async fn copy_that_is_restored_right_after_quick_restarts_gets_a_higher_generation() {
    let mut cluster = TestCluster::start(&["a"], &["--n", "1"]).await;
    cluster.run("a", &["put", "key", "value"]).await.text();
    cluster.interrupt("a").await;
    cluster.save_data("a").await;
    let mut generations = Vec::new();
    for _ in 0..5 {
        cluster.restart(&["a"]).await;
        generations.push(generation_of_a(&cluster, "a").await);
        cluster.kill("a");
    }
    cluster.restore_data("a").await;
    cluster.restart(&["a"]).await;
    generations.push(generation_of_a(&cluster, "a").await);
    assert!(generations.is_sorted_by(|earlier, later| earlier < later), "{generations:?}");
    assert_eq!(cluster.dump("a").await.len(), 1);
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
    let wal = data.join("log").join("1.log");
    let mut bytes = std::fs::read(&wal).unwrap();
    let middle = without_padding(&bytes).len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&wal, bytes).unwrap();

    let checked = cluster.run("a", &["store", "check", "--data", path_str(&data), "--json"]).await;
    assert_eq!((checked.code, &checked.json()["fault_count"]), (Some(5), &1.into()), "{checked:?}");
    for (command, expected_text) in [("dump", "`chinwag store check` for details"), ("stats", "")] {
        let output = cluster.run("a", &["store", command, "--data", path_str(&data)]).await;
        assert!(
            output.code == Some(if command == "dump" { 5 } else { 0 })
                && output.stderr.contains(expected_text),
            "{output:?}"
        );
    }

    cluster.save_data("a").await;
    cluster.restore_data("a").await;
    cluster.restart(&["a"]).await;
    cluster.wait_until_all_alive().await;
    cluster.wait_until_stable().await;
    for name in NAMES {
        assert_eq!(values(&cluster, name).await, before, "nothing is refused, and nothing taken from {name}");
    }
}

#[tokio::test]
async fn former_members_keep_neither_values_nor_keys_and_do_not_join_again() {
    let mut cluster = TestCluster::start(&NAMES, &["--n", "1"]).await;
    let mut buckets = Vec::new();
    for kind in ["siblings", "register"] {
        cluster.run("a", &["bucket", "create", kind, "--kind", kind]).await.text();
        buckets.push(cluster.client(&["a"]).bucket(kind));
    }
    let [keys, registers] = &buckets[..] else { unreachable!() };
    for index in 0..KEYS {
        keys.put(format!("private-{index}"), "private value").await.unwrap();
        registers.write(format!("private-{index}"), "private vote").await.unwrap();
    }
    let has = |cluster: &TestCluster, name, text| {
        let files = snapshot_files(&cluster.data_dir(name));
        files.values().any(|(bytes, _)| String::from_utf8_lossy(bytes).contains(text))
    };
    assert!(
        ["b", "c"]
            .iter()
            .all(|name| has(&cluster, name, "private value") && has(&cluster, name, "private vote"))
    );

    let assert_exits_erased = async |cluster: &mut TestCluster, name| {
        let (status, log) = cluster.wait_for_exit(name).await;
        assert!(status.success() && !has(cluster, name, "private"), "{log}");
    };
    cluster.run("a", &["cluster", "decommission", "c"]).await.text();
    assert_exits_erased(&mut cluster, "c").await;
    cluster.restart(&["c"]).await;
    assert_exits_erased(&mut cluster, "c").await;
    assert_eq!(keys.get("private-0").await.unwrap().siblings.len(), 1);
}

#[tokio::test]
async fn data_directory_of_an_older_layout_is_rejected_unchanged() {
    let mut cluster = TestCluster::start(&["a"], &["--n", "1"]).await;
    cluster.run("a", &["put", "key", "value"]).await.text();
    cluster.kill("a");
    let data = cluster.data_dir("a");
    std::fs::write(data.join("chinwag-store"), "chinwag store, layout 5\n").unwrap();
    let before = snapshot_files(&data);
    let started = CommandOutput::run(cluster.node_command("a").arg("--data").arg(&data), b"").await;
    let checked = cluster.run("a", &["store", "check", "--data", path_str(&data)]).await;
    for rejected in [started, checked] {
        rejected.assert_failed(2, &["has storage layout 5", "use the version that wrote the directory"]);
    }
    assert!(snapshot_files(&data) == before, "nothing in the directory has changed");
}
