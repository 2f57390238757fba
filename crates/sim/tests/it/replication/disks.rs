//! Tests of nodes whose disks are full, stalled or broken, and of how their peers react.

use std::sync::Arc;
use std::time::Duration;

use chinwag_client::admin::{BucketKind, BucketSettings, RingChange};
use chinwag_client::wire::{MemberChangeKind, MemberInfo};
use chinwag_client::{Consistency, ErrorCode, ErrorResponse, RequestError};
use chinwag_node::NodeFailure;
use chinwag_node::storage::MemoryEngine;
use chinwag_safety::SafetyRule;
use chinwag_sim::virtual_time_runtime;

use crate::support::{DiskState, TestDisk, TestNet, TestNode, client, quiet_config, until, until_converged};

/// Starts four nodes, each with its own disk, so that every key has three primaries and one fallback.
async fn cluster() -> (Vec<TestNode>, Vec<Arc<TestDisk>>) {
    let net = TestNet::new();
    let mut nodes: Vec<TestNode> = Vec::new();
    let mut disks = Vec::new();
    for name in ["a", "b", "c", "d"] {
        let disk = Arc::new(TestDisk::default());
        disks.push(disk.clone());
        let seeds: Vec<&TestNode> = nodes.first().into_iter().collect();
        let node = net.start(quiet_config(name, 3, &seeds), disk.engine()).await;
        nodes.push(node);
    }
    until_converged(&nodes.iter().collect::<Vec<_>>()).await;
    (nodes, disks)
}

fn index(name: &str) -> usize {
    ["a", "b", "c", "d"].iter().position(|it| *it == name).unwrap()
}

fn write_rejection(nodes: &[TestNode], observer: usize, about: usize) -> Option<String> {
    let name = ["a", "b", "c", "d"][about];
    let info: Option<MemberInfo> = nodes[observer].members().into_iter().find(|it| it.name == name);
    info.unwrap().rejects_writes
}

#[tokio::test(start_paused = true)]
async fn writes_skip_a_full_node_which_catches_up_once_it_has_space() {
    let (nodes, disks) = cluster().await;
    let located = client(&nodes[0]).locate("k").await.unwrap();
    let first = index(&located.owners[0]);
    let second = index(&located.owners[1]);
    client(&nodes[first]).put("k", "before").consistency(Consistency::All).await.unwrap();
    disks[second].set(DiskState::Full);

    // The first write detects the full disk. Later writes use a fallback without waiting.
    let result = client(&nodes[first]).put("k", "one").await.unwrap();
    assert!(!result.replicas.contains(&located.owners[1]), "{result:?}");
    until("the refusal is heard", || write_rejection(&nodes, first, second).is_some()).await;
    let reason = write_rejection(&nodes, first, second).unwrap();
    assert!(reason.contains("the disk of /full is full: 0 MiB free, 1 MiB needed"), "{reason}");
    assert_eq!(write_rejection(&nodes, second, second).as_ref(), Some(&reason), "it says so itself, too");
    let result = client(&nodes[first]).put("k", "two").consistency(Consistency::All).await.unwrap();
    assert!(result.replicas.contains(&located.fallbacks[0]), "{result:?}");
    let strict = client(&nodes[first]).put("k", "three").consistency(Consistency::All).strict(true).await;
    let Err(RequestError::Response(ErrorResponse { code: ErrorCode::DiskFull, message, hint: Some(_) })) =
        strict
    else {
        panic!("{strict:?}")
    };
    assert!(
        message.contains(&format!("{} is rejecting writes: the disk of /full", located.owners[1])),
        "{message}"
    );

    // The full node still serves reads, and forwards puts to another primary.
    let got = client(&nodes[second]).get("k").local(true).await.unwrap();
    assert_eq!(got.siblings.len(), 1);
    client(&nodes[second]).put("k", "four").await.unwrap();

    disks[second].set(DiskState::Healthy);
    until("it is given writes again", || write_rejection(&nodes, first, second).is_none()).await;
    until("the hints are delivered", || nodes[second].versions("k").unwrap().len() >= 4).await;
    let seen = client(&nodes[second]).get("k").local(true).await.unwrap().siblings.len();
    assert_eq!(seen, 4, "hints brought it up to date, with what was acknowledged and nothing else");
}

#[tokio::test(start_paused = true)]
async fn keys_can_be_deleted_through_every_node_when_all_disks_are_full() {
    let (nodes, disks) = cluster().await;
    let mut written = Vec::new();
    for kind in [BucketKind::Siblings, BucketKind::Lww, BucketKind::Typed] {
        let settings =
            BucketSettings { name: kind.to_string(), kind: Some(kind), ..BucketSettings::default() };
        client(&nodes[0]).admin().create_bucket(settings).await.unwrap();
        until_converged(&Vec::from_iter(&nodes)).await;
        for (node, key) in
            nodes.iter().flat_map(|node| (0..4).map(move |key| (node, format!("{}/{key}", node.address()))))
        {
            let client = client(node).bucket(kind.to_string());
            let context =
                client.put(key.clone(), "value").consistency(Consistency::All).await.unwrap().context;
            written.push((client, key, kind.has_siblings().then_some(context)));
        }
    }
    disks.iter().for_each(|disk| disk.set(DiskState::OnReserve));
    for (client, key, context) in written {
        assert_eq!(client.put(key.clone(), "new").await.unwrap_err().code(), ErrorCode::DiskFull);
        client.delete(key.clone(), context).consistency(Consistency::All).strict(true).await.unwrap();
        assert!(client.get(key).await.unwrap().siblings.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn register_can_be_deleted_but_not_written_when_all_disks_are_full() {
    let (nodes, disks) = cluster().await;
    let settings = BucketSettings {
        name: "locks".to_owned(),
        kind: Some(BucketKind::Register),
        ..BucketSettings::default()
    };
    client(&nodes[0]).admin().create_bucket(settings).await.unwrap();
    until_converged(&Vec::from_iter(&nodes)).await;
    let registers = client(&nodes[0]).bucket("locks");
    registers.write("key", "value").await.unwrap();
    disks.iter().for_each(|disk| disk.set(DiskState::OnReserve));
    let error = registers.write("key", "new").await.unwrap_err().to_string();
    assert_eq!(error.matches("is rejecting writes: the disk of").count(), 3, "{error}");
    registers.delete_register("key").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn requests_do_not_wait_for_a_stalled_disk() {
    let (nodes, disks) = cluster().await;
    let located = client(&nodes[0]).locate("k").await.unwrap();
    let silent = index(&located.owners[0]);
    disks[silent].set(DiskState::Silent);

    let long_timeout = client(&nodes[silent]).with_timeout(Duration::from_secs(600));
    let failed = long_timeout.put("k", "one").await.unwrap_err();
    assert!(failed.to_string().contains("the disk of /silent is stalled"), "{failed}");
    assert!(!failed.nothing_changed(), "the others may have it");
    let result = long_timeout.put("k", "two").consistency(Consistency::All).await.unwrap();
    assert!(!result.replicas.contains(&located.owners[0]), "{result:?}");

    disks[silent].set(DiskState::Healthy);
    let is_given_writes = || write_rejection(&nodes, (silent + 1) % 4, silent).is_none();
    until("it is given writes again", is_given_writes).await;
    let got = long_timeout.get("k").consistency(Consistency::All).await.unwrap();
    assert_eq!(got.siblings.len(), 2, "what it was asked to store is there once it answers");
}

#[tokio::test(start_paused = true)]
async fn write_is_rejected_without_effect_when_all_primaries_are_full() {
    let (nodes, disks) = cluster().await;
    client(&nodes[0]).put("k", "v").consistency(Consistency::All).await.unwrap();
    disks.iter().for_each(|disk| disk.set(DiskState::Full));
    for node in &nodes {
        let result = client(node).put("k", "w").await;
        let Err(RequestError::Response(ErrorResponse { code: ErrorCode::DiskFull, message, hint: Some(_) })) =
            result
        else {
            panic!("{result:?}")
        };
        assert!(message.contains("is rejecting writes: the disk of /full is full"), "{message}");
    }
    let got = client(&nodes[0]).get("k").consistency(Consistency::Quorum).await.unwrap();
    assert_eq!(got.siblings.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn pause_of_the_process_is_not_mistaken_for_a_stalled_disk() {
    let net = TestNet::new();
    let disk = Arc::new(TestDisk::default());
    let node = net.start(quiet_config("a", 1, &[]), disk.engine()).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    disk.set(DiskState::Stalled);
    tokio::time::advance(Duration::from_secs(31)).await;
    tokio::time::timeout(Duration::from_secs(5), node.failure()).await.expect_err("the disk has had no time");
    tokio::time::timeout(Duration::from_secs(10), node.failure()).await.expect("the disk has not caught up");
}

#[tokio::test(start_paused = true)]
async fn stalled_or_broken_disk_fails_the_node_with_the_reason() {
    let net = TestNet::new();
    for (state, expected) in [
        (DiskState::Stalled, "the disk is stalled: 3 writes are pending, and none has completed for 31 s"),
        (DiskState::Broken, "input/output error"),
    ] {
        let disk = Arc::new(TestDisk::default());
        let node = net.start(quiet_config("a", 1, &[]), disk.engine()).await;
        let other = net.start(quiet_config("b", 1, &[&node]), Arc::new(MemoryEngine::new())).await;
        until_converged(&[&node, &other]).await;
        disk.set(DiskState::Full);
        let healthy = tokio::time::timeout(Duration::from_secs(2), node.failure()).await;
        assert!(healthy.is_err(), "a full disk is no reason to stop: {healthy:?}");
        disk.set(state);
        let NodeFailure::Store(reason) = node.failure().await else { panic!("the store fails") };
        assert!(reason.contains(expected), "{reason}");
        node.shutdown().await;
        until("the other one is told", || other.membership_changes().len() > 1).await;
        let kinds: Vec<_> = other.membership_changes().into_iter().map(|(_, it)| it.kind).collect();
        assert_eq!(
            kinds,
            [MemberChangeKind::Up, MemberChangeKind::Down],
            "it has not left, and nobody had to suspect it"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn node_with_full_disk_can_start_vote_and_be_decommissioned() {
    let (mut nodes, disks) = cluster().await;
    for key in 0..20 {
        client(&nodes[0]).put(format!("key{key}"), "v").consistency(Consistency::All).await.unwrap();
    }
    nodes.remove(1).crash().await;
    let disk = disks[1].reopen();
    disk.set(DiskState::Full);
    let net = nodes[0].net.clone();
    nodes.push(net.start(quiet_config("b", 3, &[&nodes[0]]), disk.engine()).await);
    until_converged(&nodes.iter().collect::<Vec<_>>()).await;
    let full = client(&nodes[3]);
    assert!(
        full.admin()
            .status()
            .await
            .unwrap()
            .warnings
            .iter()
            .any(|it| it.starts_with("b rejects writes: the disk of /full is full"))
    );
    full.admin()
        .change_ring(RingChange { leave: vec!["b".to_owned()], ..RingChange::default() })
        .await
        .unwrap();
    until("it has left", || nodes[3].configuration().current_members().count() == 3).await;
}

#[test]
fn node_reports_only_durable_state() {
    let reports = || {
        virtual_time_runtime().block_on(async {
            let (nodes, disks) = cluster().await;
            disks[3].set(DiskState::Silent);
            client(&nodes[0]).admin().status().await.unwrap().members[3].usage.is_some()
        })
    };
    assert!(!reports() && SafetyRule::PersistBeforeReport.with_disabled(reports));
}
