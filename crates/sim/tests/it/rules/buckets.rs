//! Tests of changes to a bucket while a majority of the voters is reachable, but a quorum of replicas is not.

use std::assert_matches;
use std::time::Duration;

use chinwag_client::admin::{BucketKind, BucketSettings};
use chinwag_client::backup::{ClusterBackupReader, RestoreOptions, TransferError};
use chinwag_client::{ErrorCode, ErrorResponse, RequestError};
use tokio::time::sleep;

use super::test_cluster::ScriptedCluster;

pub(crate) fn bucket(name: &str, kind: BucketKind) -> BucketSettings {
    BucketSettings { name: name.to_owned(), kind: Some(kind), ..BucketSettings::default() }
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn bucket_does_not_change_while_a_quorum_of_its_replicas_is_unreachable() {
    let cluster = ScriptedCluster::new(false).await;
    let operator = cluster.client('1');
    let cache = |ttl| BucketSettings { ttl: Some(ttl), ..bucket("cache", BucketKind::Siblings) };
    operator.admin().create_bucket(cache(Duration::from_secs(3600))).await.unwrap();
    operator.admin().create_bucket(bucket("locks", BucketKind::Register)).await.unwrap();
    let mut file = Vec::new();
    operator.admin().backup_cluster(&mut file, |_| ()).await.unwrap();
    let backup = ClusterBackupReader::new(&file[..]).unwrap();
    let restore = operator.admin().plan_restore(backup, RestoreOptions::default()).await.unwrap();

    cluster.partition_only("ab", "cdef12345").await;
    let Err(TransferError::Request(restore_error)) = restore.run(|_| ()).await else {
        panic!("the restore raised the version floor")
    };
    for error in [
        restore_error,
        operator.admin().set_bucket(cache(Duration::ZERO)).await.unwrap_err(),
        operator.admin().delete_bucket("cache").await.unwrap_err(),
        operator.admin().delete_bucket("locks").await.unwrap_err(),
    ] {
        assert!(error.code() == ErrorCode::Unavailable && error.message().contains("(a, b)"), "{error}");
    }
    cluster.client('a').bucket("cache").put("key", "value").await.unwrap();
    cluster.client('a').bucket("locks").write("key", "value").await.unwrap();

    cluster.partition_only("a", "bcdef12345").await;
    assert!(operator.bucket("cache").get("key").await.unwrap().exists());
    assert!(operator.bucket("locks").read("key").await.unwrap().is_some());
    operator.admin().delete_bucket("cache").await.unwrap();
    cluster.client('a').bucket("cache").put("key", "value").await.unwrap_err();
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn name_is_not_reused_until_the_replicas_know_of_the_deletion() {
    let cluster = ScriptedCluster::new(false).await;
    let operator = cluster.client('1');
    let create = async || operator.admin().create_bucket(bucket("carts", BucketKind::Siblings)).await;
    create().await.unwrap();
    let partitioning = async {
        // The frozen disks keep the replicas from adopting a decision that is already in flight.
        cluster.freeze_disks("ab");
        while cluster.node('1').configuration().deleted_buckets().is_empty() {
            sleep(Duration::from_millis(1)).await;
        }
        cluster.partition_only("ab", "cdef12345").await;
        cluster.freeze_disks("");
    };
    let (deleted, ()) = tokio::join!(operator.admin().delete_bucket("carts"), partitioning);
    assert_matches!(&deleted, Err(error) if error.code() == ErrorCode::Unknown);
    operator.admin().delete_bucket("carts").await.unwrap_err();
    assert_matches!(
        create().await,
        Err(RequestError::Response(ErrorResponse { code: ErrorCode::Unavailable, .. }))
    );

    cluster.partition_only("", "").await;
    operator.admin().delete_bucket("carts").await.unwrap();
    create().await.unwrap();
}
