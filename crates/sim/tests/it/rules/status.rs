//! Tests of the cluster status during routine operations. The first letter of a node's name is its zone.

use std::time::Duration;

use chinwag_client::Client;
use chinwag_client::admin::ClusterStatus;
use chinwag_client::metrics::prometheus_text;
use chinwag_node::Config;
use chinwag_node::membership::{Name, Partitions, ReplicationFactor};
use chinwag_sim::{SimCluster, virtual_time_runtime};
use tokio::time::sleep;

use super::test_cluster::ScriptedCluster;

const NODES: [&str; 6] = ["e1", "e2", "e3", "w1", "w2", "w3"];

/// Starts nodes with the replication factor `n`, and lets the cluster settle in virtual time.
async fn start(cluster: &mut SimCluster, names: &[&str], n: u8, has_zones: bool) {
    for &name in names {
        let mut config = Config::new(Name::new(name).unwrap(), cluster.address(name));
        config.parameters.partitions = Partitions::new(16).unwrap();
        config.parameters.initial_n = ReplicationFactor::new(n).unwrap();
        config.placement.zone = has_zones.then(|| Name::new(&name[..1]).unwrap());
        config.seeds = vec![cluster.address("e1")];
        cluster.start(config).await.unwrap();
    }
    cluster.node("e1").unwrap().init_cluster().await.unwrap();
    sleep(Duration::from_secs(30)).await;
}

async fn status(cluster: &SimCluster, name: &str) -> ClusterStatus {
    Client::in_process(cluster.node(name).unwrap().in_process()).admin().probed_status().await.unwrap()
}

#[test]
fn a_node_is_not_safe_to_stop_while_its_zone_needs_it() {
    virtual_time_runtime().block_on(async {
        let mut cluster = SimCluster::new(1);
        start(&mut cluster, &NODES, 6, true).await;
        cluster.kill("w3").await.unwrap();
        let west = status(&cluster, "w1").await;
        assert!(west.unsafe_to_stop.concat().contains("local_quorum"), "{west:?}");
        let east = status(&cluster, "e1").await;
        assert!(east.unsafe_to_stop.is_empty() && east.stop_warnings.is_empty(), "{east:?}");
    });
}

#[test]
fn status_names_the_levels_that_fail_whenever_a_node_stops() {
    virtual_time_runtime().block_on(async {
        let mut cluster = SimCluster::new(1);
        start(&mut cluster, &NODES, 4, true).await;
        let status = status(&cluster, "w1").await;
        assert!(status.unsafe_to_stop.is_empty(), "a rolling restart must remain possible: {status:?}");
        let warnings = status.stop_warnings.concat();
        assert!(warnings.contains("local_quorum") && !warnings.contains("local_one"), "{status:?}");
    });
}

#[test]
fn status_reports_secrets_that_were_rotated_separately() {
    virtual_time_runtime().block_on(async {
        let mut cluster = SimCluster::new(1);
        start(&mut cluster, &NODES[..3], 3, false).await;
        let announced = [1, 2, 2].map(|byte| cluster.secret().rotated([byte; 32]));
        let switched = announced.each_ref().map(|secret| secret.rotated([0; 32]));
        let copied = [(); 3].map(|()| switched[0].clone());
        for (secrets, differs, is_safe) in
            [(announced, true, true), (switched, true, false), (copied, false, true)]
        {
            for ((_, node), secret) in cluster.running().zip(&secrets) {
                node.set_secret(secret).unwrap();
            }
            let status = status(&cluster, "e1").await;
            assert_eq!(status.warnings.concat().contains("secret differs"), differs, "{status:?}");
            assert_eq!(status.unsafe_to_stop.is_empty(), is_safe, "{status:?}");
        }
    });
}

#[cfg(feature = "long")]
#[test]
fn metrics_report_missing_members_and_a_node_that_cannot_write() {
    virtual_time_runtime().block_on(async {
        let mut cluster = ScriptedCluster::new(false).await;
        let assert_metrics = async |client: Client, lines: [&str; 3]| {
            let text = prometheus_text(&client.metrics().await.unwrap());
            assert!(lines.iter().all(|line| text.contains(&format!("\nchinwag_{line}\n"))), "{text}");
        };
        assert_metrics(cluster.client('a'), ["ready 1", "ring_members_unreachable 0", "storage_writable 1"])
            .await;
        cluster.crash("a123").await;
        cluster.start("a").await;
        cluster.freeze_disks("a");
        assert_metrics(cluster.client('a'), ["ready 1", "ring_members_unreachable 3", "storage_writable 0"])
            .await;
    });
}

#[cfg(feature = "long")]
#[test]
fn zones_apply_once_all_members_have_one() {
    virtual_time_runtime().block_on(async {
        let mut cluster = SimCluster::new(1);
        start(&mut cluster, &NODES, 2, false).await;
        let before = cluster.node("e1").unwrap().configuration();
        // The last node to restart is a voter, so the controller has to ask the other members again.
        for name in NODES.into_iter().rev() {
            assert_eq!(cluster.node("e1").unwrap().configuration().id(), before.id());
            cluster.kill(name).await.unwrap();
            start(&mut cluster, &[name], 2, true).await;
            let status = status(&cluster, name).await;
            assert_eq!(status.warnings.concat().contains("zones do not apply"), name != "e1", "{status:?}");
        }
        let after = cluster.node("e1").unwrap().configuration();
        for (_, placement) in after.placements() {
            assert_ne!(after.zone_of(placement.replicas()[0]), after.zone_of(placement.replicas()[1]));
        }
    });
}
