//! Tests of backups and restores that coincide with faults and with other operations.

use std::time::Duration;

use chinwag_client::Client;
use chinwag_client::Consistency::{All, One};
use chinwag_client::admin::{BucketKind, BucketSettings};
use chinwag_client::backup::{BackupManifest, BucketContents, ClusterBackupReader, RestoreOptions};
use tokio::time::sleep;

use super::buckets::bucket;
use super::test_cluster::{ALL, ScriptedCluster};

async fn back_up(client: &Client) -> (Vec<u8>, BackupManifest) {
    let mut file = Vec::new();
    let manifest = client.admin().backup_cluster(&mut file, |_| ()).await.unwrap();
    (file, manifest)
}

async fn restore(client: &Client, file: &[u8], only: Option<(&str, &str)>) {
    let options = RestoreOptions { only: only.map(|(from, to)| (from.into(), to.into())), resume: None };
    let plan = client.admin().plan_restore(ClusterBackupReader::new(file).unwrap(), options).await.unwrap();
    plan.run(|_| ()).await.unwrap();
}

fn contents<'a>(manifest: &'a BackupManifest, name: &str) -> &'a BucketContents {
    manifest.buckets().find(|(bucket, _)| bucket.name == name).unwrap().1
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn restarted_sole_survivor_is_backed_up_at_level_one_with_a_warning() {
    let mut cluster = ScriptedCluster::new(false).await;
    assert!(cluster.put('a', All).await);
    cluster.crash(ALL).await;
    cluster.start("a").await;
    let (_, manifest) = back_up(&cluster.client('a').consistency(One)).await;
    let saved = contents(&manifest, "default");
    assert!(manifest.is_complete() && saved.keys == 1 && saved.degraded.contains(&0), "{manifest:?}");
    assert!(!back_up(&cluster.client('a')).await.1.is_complete());
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn backup_at_level_one_saves_an_unsynchronized_replica_as_incomplete() {
    let mut cluster = ScriptedCluster::new(false).await;
    assert!(cluster.put('a', All).await);
    cluster.crash("c").await;
    cluster.wipe("a").await;
    cluster.crash("b").await;
    let client = cluster.client('a').consistency(One);
    let (file, manifest) = back_up(&client).await;
    assert!(!manifest.is_complete() && contents(&manifest, "default").keys == 1, "{manifest:?}");
    assert_eq!(ClusterBackupReader::new(&file[..]).unwrap().verify().unwrap(), manifest);
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn backup_saves_the_other_buckets_if_one_is_deleted_meanwhile() {
    let cluster = ScriptedCluster::new(false).await;
    let operator = cluster.client('1');
    assert!(cluster.put('a', All).await);
    // The deletion is decided while the backup reads the earlier buckets.
    for number in 0..10 {
        operator.admin().create_bucket(bucket(&format!("b{number}"), BucketKind::Siblings)).await.unwrap();
    }
    let ((_, manifest), deleted) = tokio::join!(back_up(&operator), operator.admin().delete_bucket("b9"));
    deleted.unwrap();
    assert!(manifest.is_complete() && contents(&manifest, "b9").keys == 0, "the bucket was empty");
    operator.bucket("b8").put("key", "value").await.unwrap();
    let ((_, manifest), deleted) = tokio::join!(back_up(&operator), operator.admin().delete_bucket("b8"));
    deleted.unwrap();
    assert!(contents(&manifest, "b8").missing[&0].contains("deleted"));
    assert_eq!(contents(&manifest, "default").keys, 1);
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn restore_keeps_the_settings_of_existing_buckets() {
    let cluster = ScriptedCluster::new(false).await;
    let operator = cluster.client('1');
    let with_ttl = |name, seconds| BucketSettings {
        ttl: Some(Duration::from_secs(seconds)),
        ..bucket(name, BucketKind::Siblings)
    };
    operator.admin().create_bucket(with_ttl("cache", 60)).await.unwrap();
    operator.admin().set_bucket(with_ttl("default", 60)).await.unwrap();
    let (file, _) = back_up(&operator).await;

    operator
        .admin()
        .create_bucket(BucketSettings { siblings_max: Some(7), ..with_ttl("archive", 0) })
        .await
        .unwrap();
    operator.admin().set_bucket(with_ttl("cache", 0)).await.unwrap();
    let settings = operator.admin().set_bucket(with_ttl("default", 90)).await.unwrap();
    for only in [Some(("cache", "archive")), None] {
        restore(&operator, &file, only).await;
        assert_eq!(operator.admin().buckets().await.unwrap(), settings);
    }

    // A full restore configures the default bucket if that bucket is as in a new cluster.
    operator.admin().set_bucket(with_ttl("default", 0)).await.unwrap();
    for (only, ttl) in [(Some(("cache", "default")), None), (None, Some(Duration::from_secs(60)))] {
        restore(&operator, &file, only).await;
        assert_eq!(operator.admin().buckets().await.unwrap().pop().unwrap().ttl, ttl);
    }
}

/// Runs backups and restores of a counter and a register side by side, and starts `operation` among them.
async fn transfer_during(operator: &Client, name: &str, operation: impl Future<Output = ()>) {
    let (file, _) = back_up(operator).await;
    let backing_up = async {
        for _ in 0..8 {
            let (_, manifest) = back_up(operator).await;
            let keys = ["counters", "locks"].map(|bucket| contents(&manifest, bucket).keys);
            assert!(manifest.is_complete() && keys == [1, 1], "{name}: {manifest:?}");
        }
    };
    let targets = [1, 2, 3].map(|round| ["counters", "locks"].map(|from| format!("{name}-{from}-{round}")));
    let restoring = async {
        for [counters, locks] in &targets {
            restore(operator, &file, Some(("counters", counters))).await;
            restore(operator, &file, Some(("locks", locks))).await;
        }
    };
    let operating = async {
        sleep(Duration::from_millis(20)).await;
        operation.await;
    };
    tokio::join!(Box::pin(backing_up), Box::pin(restoring), Box::pin(operating));
    for [counters, locks] in &targets {
        assert_eq!(operator.bucket(counters).increment("key", 1).await.unwrap(), 6, "{name}");
        assert_eq!(operator.bucket(locks).read("key").await.unwrap().unwrap().value, "value", "{name}");
        operator.admin().delete_bucket(counters).await.unwrap();
        operator.admin().delete_bucket(locks).await.unwrap();
    }
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn backups_and_restores_succeed_during_other_operations() {
    let mut cluster = ScriptedCluster::new(false).await;
    let operator = &cluster.client('2');
    operator.admin().create_bucket(bucket("counters", BucketKind::Typed)).await.unwrap();
    operator.admin().create_bucket(bucket("locks", BucketKind::Register)).await.unwrap();
    operator.bucket("counters").increment("key", 5).await.unwrap();
    operator.bucket("locks").write("key", "value").await.unwrap();

    let limit = BucketSettings { value_bytes_max: Some(100), ..bucket("counters", BucketKind::Typed) };
    transfer_during(operator, "set", async { drop(operator.admin().set_bucket(limit).await.unwrap()) }).await;
    transfer_during(operator, "repair", async { drop(cluster.client('a').admin().repair().await.unwrap()) })
        .await;
    transfer_during(operator, "partition", cluster.partition_only("a", ALL)).await;
    transfer_during(operator, "heal", cluster.partition_only("", "")).await;
    transfer_during(operator, "decommission", cluster.leave("ab")).await;
    transfer_during(operator, "crash", cluster.crash("c")).await;
    cluster.disks.remove(&'c');
    transfer_during(operator, "new-disk", Box::pin(cluster.start("c"))).await;
    cluster.crash("d").await;
    transfer_during(operator, "remove", cluster.change("", "", "d")).await;
    cluster.disks.remove(&'d');
    cluster.start_without_settling("d").await;
    sleep(Duration::from_secs(3)).await;
    transfer_during(operator, "join", cluster.change("d", "", "")).await;
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn concurrent_restores_into_one_bucket_do_not_double_a_counter() {
    let cluster = ScriptedCluster::new(false).await;
    let operator = cluster.client('1');
    operator.admin().create_bucket(bucket("counters", BucketKind::Typed)).await.unwrap();
    operator.bucket("counters").increment("key", 5).await.unwrap();
    let (file, _) = back_up(&operator).await;
    let plan = async |resume| {
        let options = RestoreOptions { only: Some(("counters".into(), "copy".into())), resume };
        operator.admin().plan_restore(ClusterBackupReader::new(&file[..]).unwrap(), options).await
    };
    let [first, second, late] = [plan(None).await, plan(None).await, plan(None).await].map(Result::unwrap);
    let (first, second) = tokio::join!(first.run(|_| ()), second.run(|_| ()));
    let late_id = late.id();
    let late = late.run(|_| ()).await;
    assert_eq!(operator.bucket("copy").increment("key", 1).await.unwrap(), 6);
    assert!(first.is_ok() != second.is_ok() && late.is_err());
    assert!(plan(Some(late_id)).await.is_err());
}
