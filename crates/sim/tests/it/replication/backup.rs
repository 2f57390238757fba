//! Tests of cluster backups and restores.

use std::assert_matches;
use std::time::Duration;

use chinwag_client::admin::{BucketKind, BucketSettings};
use chinwag_client::backup::{BackupManifest, ClusterBackupReader, RestoreOptions, TransferError};
use chinwag_client::typed::Expiry;
use chinwag_client::{Client, Consistency};
use chinwag_node::storage::{Content, DotSet};

use super::engine_with;
use crate::support::{SmallCluster, TestNet, client, delete, two_node_config, until_converged, values};

/// More keys than two pages hold.
const KEYS: usize = 600;
const HOUR_MS: i64 = 3_600_000;

async fn back_up(client: &Client) -> (Vec<u8>, BackupManifest) {
    let mut file = Vec::new();
    let manifest = client.admin().backup_cluster(&mut file, |_| ()).await.unwrap();
    (file, manifest)
}

async fn restore(
    client: &Client,
    file: &[u8],
    options: RestoreOptions,
) -> Result<BackupManifest, TransferError> {
    client.admin().plan_restore(ClusterBackupReader::new(file)?, options).await?.run(|_| ()).await
}

fn key_counts(manifest: &BackupManifest) -> Vec<(&str, usize)> {
    manifest.buckets().map(|(bucket, found)| (bucket.name.as_str(), found.keys.try_into().unwrap())).collect()
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn restore_into_another_ring_keeps_siblings_settings_and_expiry() {
    let net = TestNet::new();
    let source = SmallCluster::start(&net, "abc", 2, 2, 0).await;
    let old = source.client();
    for number in 0..KEYS {
        old.put(format!("k{number}"), number.to_string()).await.unwrap();
    }
    old.put("k0", "sibling").await.unwrap();
    delete(&old, "k1").await;
    let cache = source.create("cache", BucketKind::Lww, Some(1)).await;
    let ttl = Some(Duration::from_mins(60));
    old.admin()
        .set_bucket(BucketSettings { name: "cache".to_owned(), ttl, ..BucketSettings::default() })
        .await
        .unwrap();
    until_converged(&Vec::from_iter(source.nodes.values())).await;
    cache.put("session", "open").await.unwrap();
    let (file, manifest) = back_up(&old).await;
    assert_eq!(key_counts(&manifest), [("cache", 1), ("default", KEYS - 1)]);

    let target = SmallCluster::start(&net, "xy", 2, 8, HOUR_MS - 60_000).await;
    let new = target.client();
    assert_eq!(restore(&new, &file, RestoreOptions::default()).await.unwrap(), manifest);
    assert_eq!(new.admin().buckets().await.unwrap(), old.admin().buckets().await.unwrap());
    for key in (0..KEYS).map(|number| format!("k{number}")) {
        assert_eq!(values(&new, &key).await, values(&old, &key).await);
    }
    // A missing key's context is the replica clock, which must have no gaps.
    assert_eq!(new.get("k1").include_metadata(true).await.unwrap().metadata.unwrap().dots, []);
    assert_eq!(values(&new.bucket("cache"), "session").await, ["open"]);
    target.clock.advance(Duration::from_mins(2));
    assert!(values(&new.bucket("cache"), "session").await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn restore_keeps_counters_sets_hashes_and_their_expiry() {
    let net = TestNet::new();
    let source = SmallCluster::start(&net, "abc", 3, 2, 0).await;
    let old = source.create("typed", BucketKind::Typed, None).await;
    let settings = BucketSettings { name: "typed".to_owned(), db: Some(2), ..BucketSettings::default() };
    old.admin().set_bucket(settings).await.unwrap();
    until_converged(&Vec::from_iter(source.nodes.values())).await;
    for (name, node) in &source.nodes {
        let coordinator = client(node).bucket("typed");
        coordinator.increment("counter", 10).await.unwrap();
        coordinator.increment_field("hash", "shared", 1).await.unwrap();
        coordinator.increment_field("hash", name.to_string(), 5).await.unwrap();
        coordinator.add_members("set", [name.to_string()]).await.unwrap();
    }
    old.remove_members("set", ["b"]).await.unwrap();
    old.expire("set", Expiry::After(Duration::from_secs(3600))).await.unwrap();
    let (file, _) = back_up(&old).await;

    let target = SmallCluster::start(&net, "x", 1, 1, 0).await;
    let new = target.client().bucket("typed");
    restore(&new, &file, RestoreOptions::default()).await.unwrap();
    assert_eq!(new.admin().buckets().await.unwrap()[1].db, Some(2));
    for key in ["counter", "hash", "set"] {
        assert_eq!(new.get(key).await.unwrap().into_value(), old.get(key).await.unwrap().into_value());
    }
    assert_eq!(new.increment("counter", 1).await.unwrap(), 31);

    let later = SmallCluster::start(&net, "x", 1, 1, 2 * HOUR_MS).await;
    let expired = later.client().bucket("typed");
    restore(&expired, &file, RestoreOptions::default()).await.unwrap();
    assert!(expired.get("hash").await.unwrap().exists());
    assert!(!expired.get("set").await.unwrap().exists());
}

#[tokio::test(start_paused = true)]
async fn backup_merges_replicas_that_differ() {
    let net = TestNet::new();
    let keys = |step, value| (0..KEYS).step_by(step).map(move |number| (format!("k{number}"), value));
    let a = net.start(two_node_config("a", 2, &[]), engine_with(1, keys(2, "a"))).await;
    let b = net.start(two_node_config("b", 2, &[&a]), engine_with(2, keys(3, "b"))).await;
    until_converged(&[&a, &b]).await;
    let (file, manifest) = back_up(&client(&a).consistency(Consistency::One)).await;
    assert_eq!(key_counts(&manifest), [("default", KEYS * 2 / 3)]);

    // The dots of 256 partitions would collide in one partition if the restore kept them.
    let target = SmallCluster::start(&net, "x", 1, 1, 0).await;
    restore(&target.client(), &file, RestoreOptions::default()).await.unwrap();
    assert_eq!(key_counts(&back_up(&target.client()).await.1), key_counts(&manifest));
    assert_eq!(values(&target.client(), "k6").await, ["a", "b"]);
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn register_versions_never_go_backwards_across_a_restore() {
    let net = TestNet::new();
    let source = SmallCluster::start(&net, "abc", 3, 1, HOUR_MS).await;
    let old = source.create("locks", BucketKind::Register, None).await;
    source.create("other", BucketKind::Register, None).await.write("k", "v").await.unwrap();
    for number in 0..KEYS {
        old.write(format!("k{number}"), "backed up").await.unwrap();
    }
    let (file, manifest) = back_up(&old).await;
    assert_eq!(key_counts(&manifest), [("default", 0), ("locks", KEYS), ("other", 1)]);
    let overwritten = old.write("k0", "after the backup").await.unwrap();
    let created = old.write("late", "after the backup").await.unwrap();

    let target = SmallCluster::start(&net, "x", 1, 4, 0).await;
    let new = target.create("locks", BucketKind::Register, None).await;
    restore(&new, &file, RestoreOptions::default()).await.unwrap();
    let restored = new.read("k0").await.unwrap().unwrap();
    assert_eq!(restored.value, "backed up");
    assert!(restored.version > overwritten);
    assert!(new.write("late", "again").await.unwrap() > created);

    // The versions follow the source's clock, which is ahead. A restore by the target's clock cannot exceed them.
    let (file, _) = back_up(&new).await;
    let options = RestoreOptions { only: Some(("locks".to_owned(), "copy".to_owned())), resume: None };
    let error = restore(&new, &file, options).await.unwrap_err();
    assert!(error.to_string().contains("would go backwards"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn resumed_restore_adds_no_siblings_and_keeps_later_changes() {
    let net = TestNet::new();
    let source = SmallCluster::start(&net, "a", 1, 4, 0).await;
    for key in ["kept", "deleted", "overwritten"] {
        source.client().put(key, "old").await.unwrap();
    }
    source.create("last", BucketKind::Lww, None).await.put("large", "x".repeat(200)).await.unwrap();
    let (file, _) = back_up(&source.client()).await;

    let target = SmallCluster::start(&net, "x", 1, 2, 0).await;
    let new = target.client();
    let truncated = ClusterBackupReader::new(&file[..file.len() - 100]).unwrap();
    let plan = new.admin().plan_restore(truncated, RestoreOptions::default()).await.unwrap();
    let resume = RestoreOptions { only: None, resume: Some(plan.id().to_string().parse().unwrap()) };
    assert_matches!(plan.run(|_| ()).await, Err(TransferError::File(_)));
    assert!(values(&new.bucket("last"), "large").await.is_empty());
    delete(&new, "deleted").await;
    new.put("overwritten", "new").context(new.get("overwritten").await.unwrap().context).await.unwrap();

    assert_matches!(restore(&new, &file, RestoreOptions::default()).await, Err(TransferError::NotEmpty(_)));
    let (other, _) = back_up(&source.client()).await;
    assert_matches!(restore(&new, &other, resume.clone()).await, Err(TransferError::WrongRestoreId));
    restore(&new, &file, resume).await.unwrap();
    assert_eq!(values(&new, "kept").await, ["old"]);
    assert_eq!(values(&new, "overwritten").await, ["new"]);
    assert!(values(&new, "deleted").await.is_empty());
    assert_eq!(values(&new.bucket("last"), "large").await.len(), 1);

    new.bucket("last").delete("large", None).await.unwrap();
    let options = RestoreOptions { only: Some(("last".to_owned(), "last".to_owned())), resume: None };
    assert_matches!(restore(&new, &file, options.clone()).await, Err(TransferError::HasTombstones(_)));
    new.admin().delete_bucket("last").await.unwrap();
    restore(&new, &file, options).await.unwrap();
    assert_eq!(values(&new.bucket("last"), "large").await.len(), 1);
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn values_of_the_maximum_size_span_several_pages() {
    let net = TestNet::new();
    let cluster = SmallCluster::start(&net, "a", 1, 1, 0).await;
    for number in 0..20 {
        cluster.client().put(format!("k{number}"), vec![number; 1 << 20]).await.unwrap();
    }
    let copy = cluster.create("copy", BucketKind::Siblings, None).await;
    assert_eq!(copy.admin().copy_bucket("default", "copy", |_| ()).await.unwrap().keys, 20);
    assert_eq!(copy.get("k19").await.unwrap().siblings[0].value, vec![19; 1 << 20]);
}

#[tokio::test(start_paused = true)]
async fn oversized_key_is_named_and_does_not_keep_other_keys_out_of_a_backup() {
    let net = TestNet::new();
    let cluster = SmallCluster::start(&net, "ab", 2, 1, 0).await;
    for number in 0..5 {
        cluster.client().put(format!("k{number}"), "small").await.unwrap();
    }
    let store = cluster.nodes[&'b'].store();
    let (key, _) = store.scan(None, 5).unwrap().states.remove(2);
    drop(store.put(&key, &DotSet::EMPTY, Content::Value(vec![0; 17 << 20].into()), 0).unwrap());
    let (_, manifest) = back_up(&cluster.client()).await;
    assert_eq!(key_counts(&manifest), [("default", 4)]);
    let reason = &manifest.buckets().next().unwrap().1.missing[&0];
    assert!(reason.contains(&format!("\"{}\" is too large", key.key.escape_ascii())), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn verification_detects_every_truncation_and_flipped_bit() {
    let net = TestNet::new();
    let cluster = SmallCluster::start(&net, "a", 1, 2, 0).await;
    cluster.client().put("key", "value").await.unwrap();
    let (file, manifest) = back_up(&cluster.client()).await;
    let verify = |bytes: &[u8]| ClusterBackupReader::new(bytes).and_then(ClusterBackupReader::verify);
    assert_eq!(verify(&file).unwrap(), manifest);
    assert!(verify(&file.repeat(2)).is_err());
    for index in 0..file.len() {
        assert!(verify(&file[..index]).is_err(), "{index} bytes");
        for bit in 0..8 {
            let mut changed = file.clone();
            changed[index] ^= 1 << bit;
            assert!(verify(&changed).is_err(), "bit {bit} of byte {index}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn restore_finds_a_bucket_that_cannot_be_created_before_it_begins() {
    let net = TestNet::new();
    let typed = |name: &str, n| BucketSettings {
        name: name.to_owned(),
        kind: Some(BucketKind::Typed),
        db: Some(0),
        n,
        ..BucketSettings::default()
    };
    let source = SmallCluster::start(&net, "ab", 1, 1, 0).await;
    source.client().admin().create_bucket(typed("cache", Some(2))).await.unwrap();
    until_converged(&Vec::from_iter(source.nodes.values())).await;
    let (file, _) = back_up(&source.client()).await;
    let target = SmallCluster::start(&net, "x", 1, 1, 0).await;
    let client = target.client();
    let obstacle = async || {
        let plan = client
            .admin()
            .plan_restore(ClusterBackupReader::new(&file[..]).unwrap(), RestoreOptions::default());
        plan.await.map(drop).unwrap_err()
    };
    let error = obstacle().await.to_string();
    assert!(error.contains("replication factor"), "{error}");
    client.admin().create_bucket(typed("redis", None)).await.unwrap();
    assert!(obstacle().await.hint().unwrap().contains("bucket set redis --db"));
}
