//! Tests of devices that catch up through a watch.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use chinwag_client::admin::{BucketKind, BucketSettings, ReplicationChange};
use chinwag_client::{ChangeCursor, Client, Consistency, ErrorCode, KeySelector};
use chinwag_fuzz_net::{Bandwidth, Latency, LinkFaults, NodeSelector};
use chinwag_node::membership::{Partitions, ReplicationFactor};
use chinwag_node::{Bucket, Buckets, Config, ReadRepair};
use chinwag_safety::SafetyRule;
use chinwag_sim::virtual_time_runtime;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::support::{RestartableCluster, poll_until, until, without_delete_retention};

const LOG_ENTRIES: u64 = 128;
const MINE: KeySelector = KeySelector::Prefix(Bytes::from_static(b"mine/"));

#[derive(Debug, Default, Clone)]
struct Device {
    cursor: ChangeCursor,
    contents: BTreeMap<Bytes, Vec<Bytes>>,
}

/// The numbers of resets, and of distinct updated and deleted keys, that a watch reported to a device.
#[derive(Debug, Default, PartialEq)]
struct Received {
    resets: usize,
    values: usize,
    deletes: usize,
}

impl Device {
    async fn new(client: &Client) -> Self {
        let mut device = Self::default();
        device.catch_up(client).await;
        device
    }

    async fn catch_up(&mut self, client: &Client) -> Received {
        let mut received = Received::default();
        let mut reported = BTreeSet::new();
        loop {
            let batch = client.watch(MINE).after(self.cursor.clone()).poll(Duration::ZERO).await.unwrap();
            assert!(batch.is_caught_up || batch.is_reset || !batch.entries.is_empty(), "{batch:?}");
            if batch.is_reset {
                received.resets += 1;
                self.contents.clear();
            }
            for entry in batch.entries {
                if reported.insert((entry.key.clone(), entry.exists())) {
                    *(if entry.exists() { &mut received.values } else { &mut received.deletes }) += 1;
                }
                self.contents.insert(entry.key.clone(), entry.values());
            }
            self.contents.retain(|_, values| !values.is_empty());
            self.cursor = batch.cursor.to_string().parse().unwrap();
            if batch.is_caught_up {
                return received;
            }
        }
    }
}

async fn start(names: &[&str], configure: impl Fn(&mut Config)) -> RestartableCluster {
    let configure = |config: &mut Config| {
        config.parameters.partitions = Partitions::new(8).unwrap();
        config.limits.change_log_entries = LOG_ENTRIES;
        configure(config);
    };
    RestartableCluster::start(names, configure).await
}

const fn without_repair(config: &mut Config) {
    config.repair.anti_entropy = None;
    config.repair.hinted_handoff = false;
    config.repair.read_repair = ReadRepair::Off;
}

/// Stops `absent`, runs `write`, and restarts those nodes.
async fn while_down(cluster: &mut RestartableCluster, absent: &[&str], write: impl Future) {
    for name in absent {
        cluster.nodes.stop(name).await.unwrap();
    }
    write.await;
    cluster.restart(absent).await;
    cluster.wait_until_stable().await;
    let all = cluster.client(absent[0]).consistency(Consistency::All);
    poll_until("all replicas count", async || all.list("").await.unwrap().incomplete.is_none()).await;
}

/// Writes keys at a rate at which the small logs are archived in time.
async fn put_keys(client: &Client, prefix: &str, count: u64) {
    for number in 0..count {
        client.put(format!("{prefix}/{number}"), "v").await.unwrap();
        sleep(Duration::from_millis(10)).await;
    }
}

async fn delete(client: &Client, key: String) {
    client.delete(key.clone(), client.get(key).await.unwrap().context).await.unwrap();
}

#[test]
fn replica_that_has_missed_a_new_key_does_not_hide_it() {
    let play = |kind: BucketKind| {
        virtual_time_runtime().block_on(async {
            let mut cluster = start(&["a", "b", "c"], |config| {
                without_repair(config);
                config.buckets = Buckets::new([Bucket { kind, ..Bucket::new("bucket") }]).unwrap();
            })
            .await;
            let writer = cluster.client("a").bucket("bucket");
            let reader = cluster.client("c").bucket("bucket").consistency(Consistency::One);
            let mut device = Device::new(&reader).await;
            while_down(&mut cluster, &["c"], put_keys(&writer, "mine", 1)).await;
            let distant =
                LinkFaults { latency: Latency::Fixed(Duration::from_millis(50)), ..LinkFaults::default() };
            cluster.nodes.network().set_links(&NodeSelector::All, &NodeSelector::All, distant);
            [
                device.catch_up(&reader).await.deletes == 0 && device.contents.len() == 1,
                Device::new(&reader).await.contents.len() == 1,
                reader.watch(KeySelector::One("mine/0".into())).next().await.unwrap().entries[0].exists(),
            ]
        })
    };
    for kind in [BucketKind::Siblings, BucketKind::Lww, BucketKind::Typed] {
        assert_eq!(play(kind), [true; 3], "{kind}");
    }
    assert_eq!(SafetyRule::WatchReadsLoggedVersions.with_disabled(|| play(BucketKind::Siblings)), [false; 3]);
}

#[tokio::test(start_paused = true)]
async fn cursor_of_other_keys_is_an_error() {
    let cluster = start(&["a", "b", "c"], |_| ()).await;
    let client = cluster.client("a");
    let cursor = Device::new(&client).await.cursor;
    client.bucket("default").watch(MINE).after(cursor.clone()).poll(Duration::ZERO).await.unwrap();
    for (bucket, keys) in [
        ("other", MINE),
        ("default", KeySelector::Prefix("".into())),
        ("default", KeySelector::One("mine/".into())),
    ] {
        let error = client.bucket(bucket).watch(keys).after(cursor.clone()).next().await.unwrap_err();
        assert!(
            error.code() == ErrorCode::Invalid && error.to_string().contains("cursor belongs"),
            "{error}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn device_receives_only_its_changes_after_other_writes_an_outage_and_a_join() {
    let mut cluster = start(&["a", "b", "c"], |_| ()).await;
    let client = cluster.client("a");
    put_keys(&client, "mine", 40).await;
    client.put("mine/expiring", "v").ttl(Duration::from_secs(2)).await.unwrap();
    let device = Device::new(&client).await;
    put_keys(&client, "mine", 7).await;
    for number in 7..10 {
        delete(&client, format!("mine/{number}")).await;
    }
    sleep(Duration::from_secs(4)).await;
    put_keys(&client, "other", 2 * LOG_ENTRIES).await;
    let current = Device::new(&client).await.contents;
    let check = async |client: Client| {
        for level in [Consistency::One, Consistency::Quorum] {
            let mut device = device.clone();
            assert_eq!(
                device.catch_up(&client.consistency(level)).await,
                Received { resets: 0, values: 7, deletes: 4 }
            );
            assert_eq!(device.contents, current);
        }
    };
    while_down(&mut cluster, &["b"], check(client.clone())).await;
    cluster.add(&["d"], |_| ()).await;
    cluster.wait_until_stable().await;
    let copies =
        || cluster.nodes.running().map(|(_, node)| node.store().stored_groups().len()).sum::<usize>();
    until("the old replicas have dropped their copies", || copies() == 3 * 8).await;
    check(cluster.client("b")).await;

    if cfg!(feature = "long") {
        let settings = BucketSettings {
            name: "default".to_owned(),
            delete_retention: Some(Duration::from_mins(1)),
            ..BucketSettings::default()
        };
        client.admin().set_bucket(settings).await.unwrap();
        sleep(Duration::from_mins(11)).await;
        assert_eq!(device.clone().catch_up(&client).await, Received { resets: 1, values: 37, deletes: 0 });
    }
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn device_receives_only_its_changes_after_the_replication_factor_has_risen() {
    let mut cluster = start(&["a", "b", "c", "d", "e"], without_repair).await;
    let client = cluster.client("a");
    put_keys(&client.consistency(Consistency::All), "mine", 30).await;
    let mut device = Device::new(&client).await;
    // Some primaries miss these keys, and get them only during the move.
    while_down(&mut cluster, &["b"], put_keys(&client, "mine/new", 5)).await;
    let change = ReplicationChange { bucket: "default".to_owned(), n: 5, ..ReplicationChange::default() };
    client.admin().change_replication(change).await.unwrap();
    until("all nodes have all keys", || cluster.nodes.running().all(|(_, node)| node.store().len() == 35))
        .await;
    cluster.wait_until_stable().await;
    assert_eq!(device.catch_up(&client).await, Received { resets: 0, values: 5, deletes: 0 });
}

#[tokio::test(start_paused = true)]
async fn replica_that_is_new_to_a_watch_contributes_its_earlier_writes() {
    let mut cluster = start(&["a", "b", "c"], without_repair).await;
    let client = cluster.client("a");
    put_keys(&client.consistency(Consistency::All), "mine", 5).await;
    let mut device = Device::default();
    while_down(&mut cluster, &["c"], device.catch_up(&client)).await;
    let writer = cluster.client("b");
    let write = async {
        writer.put("mine/new", "v").await.unwrap();
        delete(&writer, "mine/0".to_owned()).await;
    };
    while_down(&mut cluster, &["a"], write).await;
    cluster.nodes.stop("b").await.unwrap();
    assert_eq!(device.catch_up(&client).await, Received { resets: 0, values: 1, deletes: 1 });
}

#[tokio::test(start_paused = true)]
async fn device_catches_up_beside_a_replica_that_is_too_slow_for_a_comparison() {
    let cluster = start(&["a", "b", "c"], |_| ()).await;
    let client = cluster.client("a").with_timeout(Duration::from_secs(1));
    put_keys(&client, "mine", 300).await;
    let narrow = LinkFaults {
        bandwidth: Some(Bandwidth { bytes_per_second: 12_500.try_into().unwrap(), queue_bytes: 5000 }),
        ..LinkFaults::default()
    };
    cluster.nodes.network().set_links(&NodeSelector::nodes(["c".to_owned()]), &NodeSelector::All, narrow);
    let mut device = Device::default();
    assert_eq!(device.catch_up(&client).await, Received { resets: 1, values: 300, deletes: 0 });
    for _ in 0..4 {
        sleep(Duration::from_secs(2)).await;
        put_keys(&client, "mine", 1).await;
        assert_eq!(device.catch_up(&client).await, Received { resets: 0, values: 1, deletes: 0 });
    }
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn devices_catch_up_although_the_configuration_changes_during_every_comparison() {
    let mut cluster = start(&["a", "b", "c"], |_| ()).await;
    let client = cluster.client("a").consistency(Consistency::All);
    put_keys(&client, "mine", 20).await;
    let mut device = Device::new(&client).await;
    cluster.add(&["d"], |_| ()).await;
    cluster.wait_until_stable().await;
    // One scan of d fits between two changes, but two scans do not.
    let distant = LinkFaults { latency: Latency::Fixed(Duration::from_millis(300)), ..LinkFaults::default() };
    cluster.nodes.network().set_links(&NodeSelector::nodes(["d"]), &NodeSelector::All, distant);
    let mut interval = tokio::time::interval(Duration::from_millis(550));
    let change_configuration = async {
        for hours in 1..u64::MAX {
            interval.tick().await;
            let delete_retention = Some(Duration::from_hours(hours));
            let settings =
                BucketSettings { name: "default".to_owned(), delete_retention, ..BucketSettings::default() };
            let client = client.clone();
            tokio::spawn(async move { client.admin().set_bucket(settings).await });
        }
    };
    let catch_up = async {
        assert_eq!(device.catch_up(&client).await, Received::default());
        assert_eq!(Device::new(&client).await.contents, device.contents);
        assert_eq!(client.list("").conflicts(true).await.unwrap().incomplete, None);
    };
    tokio::select! {
        biased;
        () = change_configuration => unreachable!(),
        () = catch_up => {}
    }
}

#[cfg(feature = "long")]
#[test]
fn watch_resets_if_a_partition_has_left_its_replicas_and_returned() {
    let remaining_keys = || {
        virtual_time_runtime().block_on(async {
            let mut cluster = start(&["a"], |config| {
                config.parameters.initial_n = ReplicationFactor::new(1).unwrap();
                config.buckets = without_delete_retention();
            })
            .await;
            let client = cluster.client("a");
            put_keys(&client, "mine", 20).await;
            let mut device = Device::new(&client).await;
            cluster.add(&["b"], |_| ()).await;
            cluster.wait_until_stable().await;
            let stored = || cluster.nodes.running().map(|(_, node)| node.store().len()).sum::<u64>();
            until("the keys have moved", || stored() == 20).await;
            for number in 0..20 {
                delete(&client, format!("mine/{number}")).await;
            }
            until("the deletes are purged", || stored() == 0).await;
            let change = ReplicationChange { bucket: "default".to_owned(), n: 2, ..Default::default() };
            client.admin().change_replication(change).await.unwrap();
            cluster.wait_until_stable().await;
            device.catch_up(&client).await;
            device.contents.len()
        })
    };
    assert_eq!(remaining_keys(), 0);
    assert!(SafetyRule::WatchNeedsOldReplica.with_disabled(remaining_keys) > 0);
}

#[tokio::test(start_paused = true)]
async fn puts_of_other_keys_cause_no_messages_for_idle_watches() {
    let cluster = start(&["a", "b", "c"], without_repair).await;
    let client = cluster.client("a");
    let messages_of_puts = async || {
        let messages = || cluster.nodes.running().map(|(_, node)| node.activity().peer_requests).sum::<u64>();
        let before = messages();
        put_keys(&client, "other", 50).await;
        messages() - before
    };
    let alone = messages_of_puts().await;
    let mut watches = JoinSet::new();
    for number in 0..20 {
        let mut watch = cluster.client("b").watch(KeySelector::Prefix(format!("{number}/").into()));
        watch.next().await.unwrap();
        watches.spawn(async move { watch.next().await.unwrap() });
    }
    sleep(Duration::from_millis(50)).await;
    let beside_watches = messages_of_puts().await;
    assert!(beside_watches < alone + 20, "{beside_watches} {alone}");
    client.put("7/key", "v").await.unwrap();
    let batch = tokio::time::timeout(Duration::from_millis(50), watches.join_next()).await.unwrap();
    assert_eq!(batch.unwrap().unwrap().entries[0].key, "7/key");
}
