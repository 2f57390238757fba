//! Tests of the four-node preset, started from a replicas file: its key placement, and the keys that it
//! rejects.

use std::net::UdpSocket;

use crate::cluster::TestCluster;
use crate::process::CommandOutput;

const NAMES: [&str; 4] = ["replica0", "replica1", "replica2", "replica3"];

/// The replicas of each key range in the four-node preset.
const TABLE: &str = "\
keys     first replica  second    third
0-63     replica0       replica1  replica2
64-127   replica1       replica2  replica3
128-191  replica2       replica3  replica0
192-255  replica3       replica0  replica1
";

/// Starts four nodes that know each other only from a file with lines of the form `name ip port`.
async fn start(extra_flags: &[&str]) -> TestCluster {
    let mut cluster = TestCluster::empty().await;
    let sockets = NAMES.map(|_| UdpSocket::bind("127.0.0.1:0").unwrap());
    let addresses = sockets.each_ref().map(|it| it.local_addr().unwrap());
    drop(sockets);
    let line = |(name, address): (&str, std::net::SocketAddr)| {
        format!("{name} {} {}\n", address.ip(), address.port())
    };
    let file = cluster.path("replicas.txt");
    std::fs::write(&file, NAMES.into_iter().zip(addresses).map(line).collect::<String>()).unwrap();
    for (name, address) in NAMES.into_iter().zip(addresses) {
        let flags = ["--preset", "four-node", "--replicas", file.to_str().unwrap()];
        cluster.add_at(name, address, &[&flags, extra_flags].concat()).await;
        assert_eq!(cluster.address(name), address, "the file says where {name} listens");
    }
    cluster.wait_until_all_alive().await;
    cluster
}

#[cfg(feature = "long")]
#[tokio::test]
async fn preset_has_expected_placement_and_key_range() {
    let cluster = start(&[]).await;
    for name in NAMES {
        assert_eq!(cluster.run(name, &["cluster", "ring", "--key-ranges"]).await.text(), TABLE);
    }
    for key in ["0", "255"] {
        read_and_write_through_every_node(&cluster, key).await;
    }
    for key in ["256", "-1", "x"] {
        for name in NAMES {
            let rejected = cluster.run(name, &["put", key, "v"]).await;
            rejected.assert_failed(2, &[key, "0 to 255"]);
        }
        cluster.run("replica2", &["get", key]).await.assert_failed(2, &[key, "0 to 255"]);
    }
    for name in NAMES {
        for entry in cluster.dump(name).await {
            assert!(entry.key == "0" || entry.key == "255", "{name} holds {entry:?}");
        }
    }
}

async fn read_and_write_through_every_node(cluster: &TestCluster, key: &str) {
    let mut context: Option<String> = None;
    for writer in NAMES {
        let value = format!("{key} by {writer}");
        let mut put = vec!["put", key, &value, "--json"];
        put.extend(context.iter().flat_map(|it| ["--context", it.as_str()]));
        cluster.run(writer, &put).await.text();
        for reader in NAMES {
            let read = cluster.run(reader, &["get", key, "--json"]).await.json();
            assert_eq!(read["siblings"].as_array().unwrap().len(), 1, "{read}");
            assert_eq!(read["siblings"][0]["value"], value.as_str(), "read through {reader}");
            context = Some(read["context"].as_str().unwrap().to_owned());
        }
    }
}

#[tokio::test]
async fn last_write_wins_keeps_only_the_latest_value() {
    let cluster = start(&["--kind", "lww"]).await;
    for (writer, value) in NAMES.into_iter().zip(["1", "2", "3", "4"]) {
        let put = cluster.run(writer, &["put", "7", value, "--consistency", "all"]).await;
        assert!(!put.text().contains("context"), "{put:?}");
    }
    for reader in NAMES {
        assert_eq!(cluster.run(reader, &["get", "7", "--raw"]).await.text(), "4");
    }
    cluster.run("replica3", &["delete", "7", "--consistency", "all"]).await.text();
    assert_eq!(cluster.run("replica0", &["get", "7"]).await.code, Some(1));

    assert_eq!(
        cluster.run("replica1", &["bucket", "list", "--json"]).await.json()["buckets"][0]["kind"],
        "lww"
    );
}

#[tokio::test]
async fn replicas_file_with_wrong_names_is_rejected_with_the_expected_names() {
    let cluster = TestCluster::empty().await;
    let file = cluster.path("replicas.txt");
    let lines = (1..=4).map(|number| format!("replica{number} 127.0.0.1 {}\n", 7000 + number));
    std::fs::write(&file, lines.collect::<String>()).unwrap();
    for name in ["replica1", "replica4"] {
        let mut command = cluster.node_command(name);
        command
            .args(["--preset", "four-node", "--replicas"])
            .arg(&file)
            .arg("--data")
            .arg(cluster.data_dir(name));
        let rejected = CommandOutput::run(&mut command, b"").await;
        rejected.assert_failed(
            2,
            &["replicas.txt", "one line for each of replica0, replica1, replica2, replica3"],
        );
        assert!(!cluster.data_dir(name).exists(), "nothing was founded");
    }
}
