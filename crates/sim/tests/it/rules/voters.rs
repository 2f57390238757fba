//! Tests of voters that have forgotten their votes.

use chinwag_client::admin::BucketKind;

use super::buckets::bucket;
use super::test_cluster::ScriptedCluster;

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn two_configurations_of_one_epoch_are_reported_and_neither_replaces_the_other() {
    for later_buckets in [&["x"][..], &["x", "y", "z"]] {
        let mut cluster = ScriptedCluster::new(false).await;
        cluster.partition_only("123", "45abcdef").await;
        let earlier = cluster.disks[&'3'].snapshot();
        cluster.client('1').admin().create_bucket(bucket("carts", BucketKind::Siblings)).await.unwrap();
        let epoch = cluster.status().await.epoch;
        cluster.crash("3").await;
        cluster.disks.insert('3', earlier);
        cluster.partition_only("12", "345abcdef").await;
        cluster.start("3").await;
        for name in later_buckets {
            cluster.client('4').admin().create_bucket(bucket(name, BucketKind::Siblings)).await.unwrap();
        }
        cluster.partition_only("", "").await;

        for (node, name) in [('1', "carts"), ('4', "x")] {
            let client = cluster.client(node);
            assert!(
                client.admin().buckets().await.unwrap().iter().any(|it| it.name == name),
                "{name} vanished"
            );
            let warnings = client.admin().status().await.unwrap().warnings;
            let expected = format!("two different configurations were decided for epoch {epoch}");
            assert!(warnings.iter().any(|it| it.contains(&expected)), "{warnings:?}");
        }
        // The manual's procedure reunites the cluster.
        cluster.wipe("12").await;
        cluster.client('4').admin().recover(false).await.unwrap();
        cluster.partition_only("", "").await;
        assert_eq!(cluster.status().await.warnings, [""; 0]);
    }
}
