//! Tests that a slow disk delays only the requests that need it, and never blocks the node's thread.

use std::collections::BTreeSet;
use std::time::Duration;

use chinwag_client::admin::{BucketKind, BucketSettings};
use chinwag_client::{Client, Consistency, ErrorCode, KeySelector, Watch};
use chinwag_fuzz_net::{DiskFault, IoFaultKind};
use chinwag_node::membership::Partitions;
use futures_util::future::{join_all, try_join_all};
use tokio::time::{Instant, sleep};

use crate::support::{RestartableCluster, metric, until, without_delete_retention};

const READ_WAIT: &str = "chinwag_storage_read_wait_milliseconds_total";
const WAITING: &str = "chinwag_storage_waiting_requests";

/// Starts nodes with a bucket of each kind, which has the kind's name.
async fn start(names: &[&str]) -> RestartableCluster {
    let cluster = RestartableCluster::start(names, |config| {
        config.parameters.partitions = Partitions::new(4).unwrap();
        config.buckets = without_delete_retention();
    })
    .await;
    for kind in [BucketKind::Siblings, BucketKind::Lww, BucketKind::Typed, BucketKind::Register] {
        let settings =
            BucketSettings { name: kind.to_string(), kind: Some(kind), ..BucketSettings::default() };
        cluster.client("a").admin().create_bucket(settings).await.unwrap();
    }
    cluster.wait_until_stable().await;
    cluster
}

/// Gives the disks of the nodes whose names are the letters of `names` a latency, and empties their key caches.
fn slow_down(cluster: &mut RestartableCluster, names: &str, millis: u64) {
    let problem = IoFaultKind::SlowReads(Duration::from_millis(millis));
    for name in names.chars().map(String::from) {
        assert!(
            cluster
                .nodes
                .disk_fault(&name, DiskFault::Io { problem, lasting: Duration::from_secs(3600) })
                .unwrap()
        );
    }
}

/// Returns a client of the bucket `lww` whose requests reach `a` at once.
fn local_client(cluster: &RestartableCluster) -> Client {
    Client::in_process(cluster.nodes.node("a").unwrap().request_queue()).bucket("lww")
}

fn keys(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|key| key.to_string())
}

#[tokio::test(start_paused = true)]
async fn uncached_keys_are_read_concurrently_and_delay_no_cached_key() {
    let mut cluster = start(&["a", "b", "c"]).await;
    let client = local_client(&cluster);
    slow_down(&mut cluster, "a", 100);
    client.put("cached", "1").await.unwrap();
    let began = Instant::now();
    let cached = async {
        sleep(Duration::from_millis(10)).await;
        client.get("cached").await.unwrap();
        assert_eq!(metric(&client, WAITING).await, 96);
    };
    let (uncached, ()) =
        tokio::join!(biased; try_join_all(keys(96).map(|key| client.get(key).into_future())), cached);
    uncached.unwrap();
    // There are 16 readers.
    assert_eq!(began.elapsed().as_millis() / 100, 6);
    assert_eq!([metric(&client, WAITING).await, metric(&client, READ_WAIT).await], [0, 0]);
    cluster.nodes.node("a").unwrap().store().scan(None, 1).unwrap();
    assert_eq!(metric(&client, READ_WAIT).await, 100, "a read without a prefetch blocks");
}

#[tokio::test(start_paused = true)]
async fn writes_of_one_key_keep_their_order_when_the_disk_recovers() {
    let mut cluster = start(&["a", "b", "c"]).await;
    let client = local_client(&cluster);
    slow_down(&mut cluster, "a", 100);
    let later = async {
        sleep(Duration::from_millis(10)).await;
        let recovery =
            DiskFault::Io { problem: IoFaultKind::SlowReads(Duration::ZERO), lasting: Duration::ZERO };
        cluster.nodes.disk_fault("a", recovery).unwrap();
        client.put("key", "later").await
    };
    tokio::try_join!(biased; client.put("key", "earlier").into_future(), later).unwrap();
    assert_eq!(client.get("key").await.unwrap().value_bytes(), "later".len());
}

#[tokio::test(start_paused = true)]
async fn write_is_checked_against_its_deadline_and_the_stall_rule_after_the_wait() {
    for (timeout_s, pause_s, code) in [(3, 0, ErrorCode::Overloaded), (60, 2, ErrorCode::Unavailable)] {
        let mut cluster = start(&["a", "b", "c"]).await;
        let client = local_client(&cluster).with_timeout(Duration::from_secs(timeout_s));
        // The read ends long after the node has recovered from its pause.
        slow_down(&mut cluster, "a", 20_000);
        let newer = async {
            sleep(Duration::from_millis(10)).await;
            cluster.nodes.pause("a", Duration::from_secs(pause_s));
            cluster.client("b").bucket("lww").put("key", "newer").await.unwrap();
        };
        let (late, ()) = tokio::join!(biased; client.put("key", "late").into_future(), newer);
        assert_eq!(late.unwrap_err().code(), code);
        slow_down(&mut cluster, "a", 1);
        sleep(Duration::from_secs(20)).await;
        assert_eq!(
            client.get("key").consistency(Consistency::All).await.unwrap().value_bytes(),
            "newer".len()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn write_is_checked_against_the_configuration_after_the_wait() {
    let mut cluster = start(&["a", "b", "c"]).await;
    let client = local_client(&cluster);
    slow_down(&mut cluster, "a", 1000);
    let (put, deleted) =
        tokio::join!(biased; client.put("key", "1").into_future(), client.admin().delete_bucket("lww"));
    deleted.unwrap();
    assert_eq!(put.unwrap_err().code(), ErrorCode::Invalid);
}

#[tokio::test(start_paused = true)]
async fn load_beyond_the_disk_is_rejected_at_once_and_the_rest_is_served() {
    let mut cluster = start(&["a", "b", "c"]).await;
    let client = &local_client(&cluster).with_timeout(Duration::from_secs(4));
    // The disk serves 160 reads a second, and 500 arrive.
    slow_down(&mut cluster, "a", 100);
    let gets = (0..).zip(keys(2000)).map(async |(index, key)| {
        sleep(Duration::from_millis(2 * index)).await;
        let began = Instant::now();
        let error = client.get(key).local(true).await.err();
        error.inspect(|error| {
            assert_eq!((error.code(), began.elapsed()), (ErrorCode::Overloaded, Duration::ZERO))
        })
    });
    let served = join_all(gets).await.iter().filter(|error| error.is_none()).count();
    assert!((4 * 160..5 * 160).contains(&served), "{served}");
}

#[tokio::test(start_paused = true)]
async fn register_does_not_wait_for_the_disk_of_its_proposer() {
    let mut cluster = start(&["a", "b", "c"]).await;
    let client = local_client(&cluster).bucket("register");
    slow_down(&mut cluster, "a", 500);
    let began = Instant::now();
    client.write("key", "1").await.unwrap();
    assert!(client.read("key").await.unwrap().is_some());
    assert!(began.elapsed() < Duration::from_millis(100));
    cluster.nodes.crash("b").await.unwrap();
    assert!(client.read("key").await.unwrap().is_some(), "the slow acceptor still votes");
}

/// Runs `work` with empty key caches, and asserts that no node has made more than `allowed` blocking reads.
async fn assert_nonblocking(
    cluster: &mut RestartableCluster,
    what: &str,
    allowed: u64,
    work: impl AsyncFnOnce(&mut RestartableCluster),
) {
    let waits = async |cluster: &RestartableCluster| {
        join_all(["a", "b", "c"].map(async |name| metric(&cluster.client(name), READ_WAIT).await)).await
    };
    slow_down(cluster, "abcd", 1);
    let before = waits(cluster).await;
    work(cluster).await;
    let after = waits(cluster).await;
    assert!(
        before.iter().zip(&after).all(|(before, after)| after - before <= allowed),
        "{what}: {before:?} to {after:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn no_request_or_background_task_blocks_the_thread() {
    const KEYS: usize = if cfg!(feature = "long") { 600 } else { 40 };
    let cluster = &mut start(&["a", "b", "c", "d"]).await;
    let client = cluster.client("a");
    let mut watch = client.watch(KeySelector::Prefix("".into()));
    watch.next().await.unwrap();
    let write = async |_: &mut _| {
        for key in keys(KEYS) {
            client.put(key.clone(), "1").await.unwrap();
            client.bucket("typed").increment(key.clone(), 1).await.unwrap();
            client.bucket("register").write(key, "1").await.unwrap();
        }
    };
    assert_nonblocking(cluster, "writes", 0, &write).await;
    assert_nonblocking(cluster, "reads", 0, async |_| {
        for key in keys(KEYS) {
            client.get(key.clone()).await.unwrap();
            client
                .bucket("typed")
                .strict(true)
                .max_staleness(Duration::from_secs(5))
                .get(key.clone())
                .await
                .unwrap();
            client.bucket("register").read(key).await.unwrap();
        }
    })
    .await;
    assert_nonblocking(cluster, "scans", 0, async |cluster| {
        client.list("").conflicts(true).await.unwrap();
        watch.next().await.unwrap();
        cluster.dump("a").await;
        client.admin().backup_cluster(Vec::new(), |_| {}).await.unwrap();
        client.admin().copy_bucket("default", "siblings", |_| {}).await.unwrap();
    })
    .await;
    // A bucket's N can change only if the bucket has no record.
    assert_nonblocking(cluster, "a new bucket", 1, async |cluster| {
        let settings = BucketSettings { name: "pairs".to_owned(), n: Some(2), ..BucketSettings::default() };
        client.admin().create_bucket(settings).await.unwrap();
        cluster.wait_until_stable().await;
    })
    .await;
    let stored = cluster.nodes.node("d").unwrap().store().len();
    cluster.nodes.crash("d").await.unwrap();
    cluster.wait_until_down("d").await;
    // Only the first hint for a target is not prefetched.
    assert_nonblocking(cluster, "hints", 1, &write).await;
    assert_nonblocking(cluster, "a rebuild", 0, async |cluster| {
        cluster.nodes.wipe("d").unwrap();
        cluster.restart(&["d"]).await;
        cluster.wait_until_stable().await;
        until("d has its keys", || cluster.nodes.node("d").unwrap().store().len() == stored).await;
        until("the hints are gone", || {
            cluster.nodes.running().all(|(_, node)| node.store().backlogs().is_empty())
        })
        .await;
    })
    .await;
    for key in keys(KEYS) {
        client.resolve_conflict(key.clone(), |_| Ok(None)).await.unwrap();
        client.bucket("lww").put(key, "1").ttl(Duration::from_secs(1)).await.unwrap();
    }
    assert_nonblocking(cluster, "purges", 0, async |cluster| {
        for bucket in ["siblings", "typed", "register"] {
            client.admin().delete_bucket(bucket).await.unwrap();
        }
        sleep(Duration::from_secs(60)).await;
        until("all keys are purged", || cluster.nodes.running().all(|(_, node)| node.store().is_empty()))
            .await;
    })
    .await;
}

/// Returns the number of distinct keys that `watch` reports until it has caught up, and the number of its batches.
async fn catch_up(watch: &mut Watch) -> (usize, usize) {
    let (mut keys, mut batches) = (BTreeSet::new(), 0);
    loop {
        let batch = watch.poll(Duration::ZERO).await.unwrap();
        keys.extend(batch.entries.into_iter().map(|entry| entry.key));
        batches += 1;
        if batch.is_caught_up {
            return (keys.len(), batches);
        }
        assert!(batches < 100, "the watch makes no progress");
    }
}

#[tokio::test(start_paused = true)]
async fn pages_get_shorter_if_a_quorum_cannot_read_their_versions_within_the_timeout() {
    let mut cluster = start(&["a", "b", "c"]).await;
    let client = cluster.client("a").bucket("siblings");
    let new_watch = || client.watch(KeySelector::Prefix("".into()));
    let mut absent = new_watch();
    catch_up(&mut absent).await;
    try_join_all(keys(120).map(|key| client.put(key, "v").into_future())).await.unwrap();

    slow_down(&mut cluster, "c", 100);
    assert_eq!(catch_up(&mut new_watch()).await, (120, 2), "one batch has all keys, and one confirms them");
    for mut watch in [absent, new_watch()] {
        slow_down(&mut cluster, "abc", 100);
        assert_eq!(catch_up(&mut watch).await.0, 120);
    }
    slow_down(&mut cluster, "abc", 100);
    let page = client.list("").conflicts(true).await.unwrap();
    assert!(page.incomplete.is_none() && page.next.is_some(), "{page:?}");
}
