//! Tests of deleting buckets.

use std::assert_matches;

use chinwag_client::admin::{BucketKind, RingChange};
use chinwag_client::{Consistency, ErrorCode};
use chinwag_node::storage::{ColumnFamily, Engine as _};

use crate::support::{SmallCluster, TestNet, client, until, values};

fn records(cluster: &SmallCluster, node: char, family: ColumnFamily) -> usize {
    cluster.engines[&node].scan(family, b"", None, usize::MAX).unwrap().len()
}

#[tokio::test(start_paused = true)]
async fn node_that_was_down_drops_a_deleted_bucket_whose_name_was_reused() {
    use ColumnFamily::{Hints, Index, Keys, Registers};
    let net = TestNet::new();
    let mut cluster = SmallCluster::start(&net, "abc", 3, 4, 0).await;
    let carts = cluster.create("carts", BucketKind::Siblings, None).await;
    let locks = cluster.create("locks", BucketKind::Register, None).await;
    let version = locks.write("lock", "old").await.unwrap();
    for number in 0..200 {
        carts.put(format!("k{number}"), "old").consistency(Consistency::All).await.unwrap();
    }
    cluster.client().put("k0", "other bucket").consistency(Consistency::All).await.unwrap();
    cluster.stop('c').await;
    carts.put("hinted", "old").await.unwrap();
    until("a stores a hint", || records(&cluster, 'a', Hints) == 1).await;

    for name in ["carts", "locks", "locks"] {
        carts.admin().delete_bucket(name).await.unwrap();
    }
    assert_matches!(carts.get("k0").await, Err(error) if error.code() == ErrorCode::Invalid);
    let counts =
        |cluster: &SmallCluster, node| [Keys, Index, Hints, Registers].map(|it| records(cluster, node, it));
    until("a has removed the records", || counts(&cluster, 'a') == [1, 1, 0, 0]).await;
    cluster.create("carts", BucketKind::Siblings, None).await.put("k0", "new").await.unwrap();
    cluster.create("locks", BucketKind::Register, None).await;

    cluster.start_nodes("c").await;
    let returned = client(&cluster.nodes[&'c']).consistency(Consistency::All);
    assert_eq!(returned.admin().repair().await.unwrap().failed, []);
    assert_eq!(values(&returned.bucket("carts"), "k0").await, ["new"]);
    assert!(values(&returned.bucket("carts"), "k1").await.is_empty());
    assert_eq!(values(&returned, "k0").await, ["other bucket"]);
    until("all have removed the records", || {
        "abc".chars().all(|node| counts(&cluster, node) == [2, 2, 0, 0])
    })
    .await;
    assert_eq!(returned.admin().repair().await.unwrap().partitions_differed, 0);
    assert_eq!(returned.bucket("locks").read("lock").await.unwrap(), None);
    assert!(returned.bucket("locks").write("lock", "new").await.unwrap() > version);
}

#[tokio::test(start_paused = true)]
async fn replication_factors_of_deleted_buckets_do_not_restrict_the_cluster() {
    let net = TestNet::new();
    let mut cluster = SmallCluster::start(&net, "abcde", 3, 8, 0).await;
    let operator = cluster.client();
    cluster.create("wide", BucketKind::Siblings, Some(5)).await.put("k", "v").await.unwrap();
    cluster.create("narrow", BucketKind::Register, Some(1)).await.write("k", "v").await.unwrap();
    let leave = RingChange { leave: vec!["e".to_owned()], ..RingChange::default() };
    assert_eq!(operator.admin().change_ring(leave.clone()).await.unwrap_err().code(), ErrorCode::Invalid);
    operator.admin().delete_bucket("wide").await.unwrap();
    operator.admin().delete_bucket("narrow").await.unwrap();

    operator.admin().change_ring(leave).await.unwrap();
    until("e has left", || cluster.nodes[&'a'].configuration().current_members().count() == 4).await;
    cluster.stop('e').await;
    cluster.stop('d').await;
    operator
        .admin()
        .change_ring(RingChange { remove: vec!["d".to_owned()], ..RingChange::default() })
        .await
        .unwrap();
    cluster.start_nodes("").await;
    assert_eq!(operator.admin().status().await.unwrap().under_replicated, 0);
    let narrow = cluster.create("narrow", BucketKind::Register, Some(1)).await;
    for number in 0..30 {
        narrow.write(format!("k{number}"), "v").await.unwrap();
    }
}
