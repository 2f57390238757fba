//! Tests that the costs of copies, repairs and sessions follow what has changed, and not what is stored. The tests count
//! bytes, exchanges and virtual time, mostly at two sizes.

use std::time::Duration;

use chinwag_client::admin::BucketKind;
use chinwag_client::wire::RepairScope;
use chinwag_client::{Client, Consistency, Guarantees};
use chinwag_fuzz_net::{Latency, LinkFaults, NodeSelector};
use chinwag_node::membership::{Partitioner, Partitions};
use chinwag_node::storage::{BucketId, Content, ReplicaGroup, Store, StoreKey};
use chinwag_node::{Bucket, Buckets, Config, ReadRepair};
use futures_util::stream::{self, StreamExt};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

use crate::support::{RestartableCluster, until};

const NODES: [&str; 3] = ["a", "b", "c"];
const GROUP: ReplicaGroup = ReplicaGroup { partition: 0, class: 3 };

/// Starts a cluster in which only the test starts repairs.
async fn start(partitions: u32, configure: impl Fn(&mut Config)) -> RestartableCluster {
    RestartableCluster::start(&NODES, |config| {
        config.parameters.partitions = Partitions::new(partitions).unwrap();
        config.repair.anti_entropy = None;
        config.repair.hinted_handoff = false;
        config.repair.read_repair = ReadRepair::Off;
        configure(config);
    })
    .await
}

fn store<'a>(cluster: &'a RestartableCluster, name: &str) -> &'a Store {
    cluster.nodes.node(name).unwrap().store()
}

fn incompressible(seed: u64, length: usize) -> Vec<u8> {
    let mut value = vec![0; length];
    StdRng::seed_from_u64(seed).fill(&mut value[..]);
    value
}

/// Writes `keys` keys twice, directly into the stores of all nodes. The current versions have every second dot.
fn store_overwritten_keys(cluster: &RestartableCluster, keys: u64) {
    for number in 0..keys {
        let name = number.to_string();
        let key = StoreKey::new(BucketId::DEFAULT, Partitioner::Md5.position(name.as_bytes()).0, name);
        let mut seen = None;
        for _ in 0..2 {
            let value = Content::Value(incompressible(number, 100).into());
            let written = store(cluster, "a").put(&key, seen.as_ref(), value, 1).unwrap();
            for replica in ["b", "c"] {
                drop(store(cluster, replica).merge(&key, &written.state).unwrap());
            }
            seen = Some(written.context.dots);
        }
    }
}

async fn wipe_c(cluster: &mut RestartableCluster) {
    cluster.nodes.crash("c").await.unwrap();
    cluster.nodes.wipe("c").unwrap();
    cluster.restart(&["c"]).await;
}

/// Returns the output of `action`, and the bytes that the nodes have sent each other meanwhile.
async fn count_bytes<T>(cluster: &RestartableCluster, action: impl Future<Output = T>) -> (T, u64) {
    let total = || -> u64 {
        let links = cluster.nodes.network().stats().into_iter();
        links
            .filter(|link| NODES.contains(&&*link.from) && NODES.contains(&&*link.to))
            .map(|it| it.stats.bytes)
            .sum()
    };
    let before = total();
    (action.await, total() - before)
}

async fn repair(cluster: &RestartableCluster, initiator: &str, peer: &str) {
    let scope = RepairScope { with: Some(peer.to_owned()), partitions: None };
    assert_eq!(cluster.client(initiator).admin().repair_within(scope).await.unwrap().failed, []);
    assert_eq!(store(cluster, initiator).fingerprint(), store(cluster, peer).fingerprint());
}

/// Runs `writes` while `c` is down.
async fn without_c(cluster: &mut RestartableCluster, writes: impl AsyncFnOnce(Client)) {
    cluster.nodes.stop("c").await.unwrap();
    writes(cluster.client("a")).await;
    cluster.restart(&["c"]).await;
    cluster.wait_until_stable().await;
}

#[tokio::test(start_paused = true)]
async fn bytes_of_a_copy_and_of_the_gets_beside_it_do_not_grow_with_the_partition() {
    let mut costs = Vec::new();
    for keys in [1000, 100_000] {
        // Each copy takes about two seconds.
        let mut cluster = start(1, |config| config.limits.repair_bandwidth = 64 * keys).await;
        store_overwritten_keys(&cluster, keys);
        wipe_c(&mut cluster).await;
        let client = cluster.client("a");
        let copy = async {
            until("half of the keys have arrived", || store(&cluster, "c").len() >= keys / 2).await;
            assert!(store(&cluster, "c").has_scattered_dots(GROUP));
            let runs = store(&cluster, "c").clock(GROUP).runs().len();
            // The rebuilding replica answers each of these gets with its clock.
            stream::iter(0..20).for_each(async |_| drop(client.get("missing").await.unwrap())).await;
            cluster.wait_until_stable().await;
            runs
        };
        let (runs, bytes) = count_bytes(&cluster, copy).await;
        assert_eq!(store(&cluster, "c").recovered_clock(GROUP), Some(store(&cluster, "a").clock(GROUP)));
        assert_eq!(store(&cluster, "c").fingerprint(), store(&cluster, "a").fingerprint());
        costs.push((runs, bytes / keys));
    }
    let [(small_runs, small_bytes), (large_runs, large_bytes)] = costs[..] else { unreachable!() };
    assert!(large_runs <= small_runs + 1 && large_bytes <= small_bytes.min(150), "{costs:?}");
}

#[tokio::test(start_paused = true)]
async fn deletes_and_sessions_stay_right_if_the_senders_of_a_copy_never_return() {
    const KEYS: u64 = 6000;
    let mut cluster = start(1, |config| config.limits.repair_bandwidth = 32 << 10).await;
    store_overwritten_keys(&cluster, KEYS);
    wipe_c(&mut cluster).await;
    until("the copy has begun", || store(&cluster, "c").len() >= KEYS / 4).await;
    let copied = store(&cluster, "c").scan(None, 500).unwrap().states;
    let [.., (deleted, old_state), (kept, _)] = &copied[..] else { unreachable!() };
    let mut session = cluster.client("a").session(Guarantees::CAUSAL);
    session.get(kept.key.clone()).await.unwrap();
    let context = session.get(deleted.key.clone()).await.unwrap().context;
    session.delete(deleted.key.clone(), context).consistency(Consistency::All).await.unwrap();

    for name in NODES {
        cluster.nodes.crash(name).await.unwrap();
    }
    cluster.restart(&["c"]).await;
    let survivor = store(&cluster, "c");
    until("the records are scanned", || !survivor.has_dirty_leaves()).await;
    assert!(survivor.merge(deleted, old_state).unwrap().state.is_deleted());
    assert_eq!(survivor.recovered_clock(GROUP), None, "no bounded read may rely on this clock");
    for (key, state) in survivor.scan(None, 500).unwrap().states {
        let dots = state.siblings().iter().map(|sibling| sibling.dot).collect();
        assert!(survivor.read_with_clock(&key, Some(&dots)).unwrap().2.includes(&dots), "{key:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn time_of_a_repair_does_not_grow_with_the_number_of_partitions() {
    for partitions in [1, 256] {
        let mut cluster = start(partitions, |_| ()).await;
        let writes = async |client: Client| {
            let put =
                async |key: u64| drop(client.put(key.to_string(), incompressible(key, 100)).await.unwrap());
            stream::iter(0..1000).for_each_concurrent(64, put).await;
        };
        without_c(&mut cluster, writes).await;
        let distant =
            LinkFaults { latency: Latency::Fixed(Duration::from_millis(50)), ..LinkFaults::default() };
        cluster.nodes.network().set_links(&NodeSelector::All, &NodeSelector::All, distant);
        let began = Instant::now();
        repair(&cluster, "c", "a").await;
        assert!(began.elapsed() < Duration::from_secs(3), "{partitions} partitions: {:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn small_exchange_that_outgrows_its_limit_is_repeated_as_a_large_one() {
    let mut cluster = start(16, |_| ()).await;
    let writes = async |client: Client| {
        for key in 0..60 {
            let length = if key % 10 == 0 { 40_000 } else { 100 };
            client.put(key.to_string(), incompressible(key, length)).await.unwrap();
        }
    };
    without_c(&mut cluster, writes).await;
    repair(&cluster, "c", "a").await;
    assert_eq!(store(&cluster, "c").len(), 60);
}

#[tokio::test(start_paused = true)]
async fn replica_that_has_missed_deletes_does_not_upload_the_deleted_values() {
    for (count, length) in [(5, 100_000), (100, 1000)] {
        let mut bytes = Vec::new();
        for (initiator, peer) in [("c", "a"), ("a", "c")] {
            let mut cluster = start(1, |_| ()).await;
            let client = cluster.client("a").consistency(Consistency::All);
            let mut contexts = Vec::new();
            for key in 0..count {
                contexts
                    .push(client.put(key.to_string(), incompressible(key, length)).await.unwrap().context);
            }
            let deletes = async |client: Client| {
                for (key, context) in contexts.into_iter().enumerate() {
                    client.delete(key.to_string(), context).await.unwrap();
                }
            };
            without_c(&mut cluster, deletes).await;
            // The first contact costs a handshake.
            cluster.client("c").get("other").consistency(Consistency::All).await.unwrap();
            client.get("other").await.unwrap();
            bytes.push(count_bytes(&cluster, repair(&cluster, initiator, peer)).await.1);
        }
        assert!(bytes[0] <= 2 * bytes[1], "{count} values of {length} bytes: {bytes:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn healthy_replicas_of_busy_counters_run_no_exchanges() {
    let cluster = start(64, |config| {
        config.repair = chinwag_node::RepairConfig::default();
        config.buckets = Buckets::new([Bucket { kind: BucketKind::Typed, ..Bucket::new("typed") }]).unwrap();
    })
    .await;
    let clients = NODES.map(|name| cluster.client(name).bucket("typed"));
    let mut rng = StdRng::seed_from_u64(1);
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(90) {
        clients[rng.random_range(0..3)].increment(rng.random_range(0..100).to_string(), 1).await.unwrap();
        sleep(Duration::from_millis(20)).await;
    }
    for client in clients {
        let pairs = client.admin().anti_entropy(None).await.unwrap();
        assert!(pairs.iter().all(|pair| pair.compared_ago_ms.is_some()), "{pairs:?}");
        assert_eq!(pairs.iter().map(|pair| pair.exchanges).sum::<u64>(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn bytes_of_a_get_in_a_session_do_not_grow_with_the_restarts() {
    let mut cluster = start(1, |_| ()).await;
    let mut bytes = Vec::new();
    for restarts in [0, 30] {
        for _ in 0..restarts {
            for name in NODES {
                cluster.nodes.stop(name).await.unwrap();
                cluster.restart(&[name]).await;
                cluster.wait_until_stable().await;
                cluster.client(name).put("old", "value").await.unwrap();
            }
        }
        let mut session = cluster.client("a").consistency(Consistency::All).session(Guarantees::CAUSAL);
        let key = format!("after {restarts:2}");
        session.put(key.clone(), "value").await.unwrap();
        let gets = async {
            for _ in 0..100 {
                session.get(key.clone()).await.unwrap();
            }
        };
        bytes.push(count_bytes(&cluster, gets).await.1);
    }
    assert!(store(&cluster, "a").clock(GROUP).runs().len() > 90);
    assert!(bytes[1] * 10 <= bytes[0] * 12, "{bytes:?}");
}
