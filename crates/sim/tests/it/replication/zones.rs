//! Tests of the zone-aware consistency levels. The first letter of a node's name is its zone.

use std::sync::Arc;

use chinwag_client::Consistency::{EachQuorum, LocalOne, LocalQuorum};
use chinwag_client::wire::MemberState;
use chinwag_client::{ErrorCode, Guarantees, RequestError};
use chinwag_node::membership::{Name, Partitions};
use chinwag_node::storage::MemoryEngine;

use crate::support::{TestNet, TestNode, client, cluster_client, quiet_config, until, until_converged};

async fn start_cluster(n: u8, names: &[&str]) -> Vec<TestNode> {
    let net = TestNet::new();
    let mut nodes: Vec<TestNode> = Vec::new();
    for name in names {
        let mut config = quiet_config(name, n, &Vec::from_iter(nodes.first()));
        config.parameters.partitions = Partitions::new(8).unwrap();
        config.placement.zone = Name::new(&name[..1]).ok();
        nodes.push(net.start(config, Arc::new(MemoryEngine::new())).await);
    }
    until_converged(&Vec::from_iter(&nodes)).await;
    nodes
}

/// Stops the last node, and waits until the other nodes know of that.
async fn stop_last(nodes: &mut Vec<TestNode>) {
    nodes.pop().unwrap().shutdown().await;
    let running =
        |node: &TestNode| node.members().iter().filter(|member| member.state != MemberState::Left).count();
    until("the node has left", || nodes.iter().all(|node| running(node) == nodes.len())).await;
}

fn keys() -> impl Iterator<Item = String> {
    (0..20).map(|number| format!("key{number}"))
}

fn count_by_zone(replicas: &[String]) -> [usize; 2] {
    ['e', 'w'].map(|zone| replicas.iter().filter(|name| name.starts_with(zone)).count())
}

#[track_caller]
fn assert_unavailable<T: std::fmt::Debug>(result: &Result<T, RequestError>, words: &str) {
    let Err(RequestError::Response(error)) = result else { panic!("{result:?}") };
    assert!(error.code == ErrorCode::Unavailable && error.message.contains(words), "{error:?}");
}

#[tokio::test(start_paused = true)]
async fn local_levels_work_right_after_the_other_zone_crashes() {
    let mut nodes = start_cluster(6, &["e1", "e2", "e3", "e4", "w1", "w2", "w3"]).await;
    let local = |node| client(node).consistency(LocalQuorum).strict(true);
    let [writer, reader, remote] = [&nodes[0], &nodes[1], &nodes[4]].map(local);
    for key in keys() {
        let written = writer.put(key.clone(), "old").consistency(EachQuorum).await.unwrap();
        assert!(count_by_zone(&written.replicas).iter().all(|&count| count >= 2), "{written:?}");
        let read = remote.get(key.clone()).include_metadata(true).await.unwrap();
        assert_eq!((read.siblings.len(), count_by_zone(&read.metadata.unwrap().replicas)), (1, [0, 2]));
        let read = reader.get(key).consistency(EachQuorum).include_metadata(true).await.unwrap();
        assert!(count_by_zone(&read.metadata.unwrap().replicas).iter().all(|&count| count >= 2));
    }
    for node in nodes.split_off(4) {
        node.crash().await;
    }
    let mut session = writer.session(Guarantees::CAUSAL);
    for key in keys() {
        let old = session.get(key.clone()).await.unwrap();
        session.put(key.clone(), "new").context(old.context).await.unwrap();
        assert_eq!(reader.get(key.clone()).await.unwrap().siblings[0].value, "new");
        assert_eq!(session.get(key).consistency(LocalOne).await.unwrap().siblings[0].value, "new");
    }
    let page = reader.list("").await.unwrap();
    assert_eq!((page.keys.len(), page.incomplete), (keys().count(), None));
}

#[tokio::test(start_paused = true)]
async fn fallbacks_and_clients_stay_in_their_zone() {
    let mut nodes = start_cluster(4, &["e1", "e2", "e3", "w1", "w2", "w3"]).await;
    let by_contact = cluster_client(&nodes[5]).consistency(LocalQuorum);
    let by_setting = cluster_client(&nodes[0]).consistency(LocalQuorum);
    by_setting.set_zone("w");
    by_contact.get("key").await.unwrap();
    stop_last(&mut nodes).await;
    for key in keys() {
        for client in [&by_contact, &by_setting] {
            client.get(key.clone()).await.unwrap();
            assert_eq!(count_by_zone(&client.put(key.clone(), "v").await.unwrap().replicas)[1], 2);
        }
    }
    stop_last(&mut nodes).await;
    for key in keys() {
        assert_unavailable(&by_setting.get(key.clone()).await, "in zone w");
        assert_unavailable(&by_setting.put(key.clone(), "v").await, "in zone w");
        assert_unavailable(&by_setting.put(key, "v").consistency(EachQuorum).await, "in zone w");
    }
    let page = by_setting.list("").await.unwrap();
    assert!(page.incomplete.unwrap().contains("in zone w"));
}

#[tokio::test(start_paused = true)]
async fn zone_without_a_replica_rejects_local_levels() {
    let nodes = start_cluster(1, &["e1", "w1"]).await;
    let is_in_east = client(&nodes[0]).locate("key").await.unwrap().owners == ["e1"];
    let other = client(&nodes[usize::from(is_in_east)]).consistency(LocalOne);
    assert_unavailable(&other.get("key").await, "no replica in zone");
    assert_unavailable(&other.put("key", "v").await, "no replica in zone");
    other.put("key", "v").consistency(EachQuorum).await.unwrap();
}
