//! Tests of the metrics of the whole cluster, and of the labels whose values come and go.

use std::collections::BTreeSet;
use std::time::Duration;

use chinwag_client::admin::{BucketKind, BucketSettings, RingChange};
use chinwag_client::metrics::prometheus_text;
use chinwag_client::{Client, Consistency};
use chinwag_fuzz_net::NodeSelector;
use chinwag_node::Config;
use chinwag_node::membership::{Name, Partitions};
use chinwag_sim::SimCluster;
use tokio::time::{Instant, sleep};

use crate::support::{RestartableCluster, poll_until};

const PARTITIONS: u32 = 8;
/// The time within which a node has begun and finished a check of the health, in virtual time.
const CHECK_TIME: Duration = Duration::from_secs(30);

fn few_partitions(config: &mut Config) {
    config.parameters.partitions = Partitions::new(PARTITIONS).unwrap();
}

fn local_client(cluster: &SimCluster, node: &str) -> Client {
    Client::in_process(cluster.node(node).unwrap().in_process())
}

/// Returns the lines of a node's samples that contain `text`. Panics if the scrape waits for anything.
async fn samples(cluster: &SimCluster, node: &str, text: &str) -> Vec<String> {
    let began = Instant::now();
    let metrics = prometheus_text(&local_client(cluster, node).metrics().await.unwrap());
    assert_eq!(began.elapsed(), Duration::ZERO);
    metrics.lines().filter(|line| !line.starts_with('#') && line.contains(text)).map(str::to_owned).collect()
}

/// Returns the names and labels of a node's samples.
async fn series(cluster: &SimCluster, node: &str) -> BTreeSet<String> {
    let lines = samples(cluster, node, "").await;
    lines.iter().map(|line| line.rsplit_once(' ').unwrap().0.to_owned()).collect()
}

async fn create(client: &Client, name: &str, kind: BucketKind) -> Client {
    let settings = BucketSettings { name: name.to_owned(), kind: Some(kind), ..BucketSettings::default() };
    client.admin().create_bucket(settings).await.unwrap();
    client.bucket(name)
}

#[tokio::test(start_paused = true)]
async fn deleted_and_missing_buckets_leave_no_series() {
    let cluster = RestartableCluster::start(&["a", "b"], few_partitions).await;
    let client = cluster.client("a");
    client.get("key").consistency(Consistency::One).staleness(true).await.unwrap();
    let before = series(&cluster.nodes, "a").await;
    for kind in [BucketKind::Siblings, BucketKind::Lww, BucketKind::Typed, BucketKind::Register] {
        let bucket = create(&client, "temporary", kind).await;
        if kind == BucketKind::Register {
            bucket.read("key").await.unwrap();
        } else {
            bucket.get("key").consistency(Consistency::One).staleness(true).await.unwrap();
            for _ in 0..3 {
                bucket.get("key").strict(true).max_staleness(Duration::from_secs(5)).await.unwrap();
                sleep(Duration::from_secs(2)).await;
            }
            let fresh = samples(&cluster.nodes, "a", r#""temporary",level="one",verdict="fresh""#).await;
            assert!(fresh.len() == 1 && fresh[0].ends_with(" 1"), "a new bucket counts from zero: {fresh:?}");
            assert_ne!(samples(&cluster.nodes, "a", r#""temporary",level="bounded""#).await, [""; 0]);
        }
        client.admin().delete_bucket("temporary").await.unwrap();
        bucket.get("key").await.unwrap_err();
    }
    client.bucket("missing").get("key").await.unwrap_err();
    client.bucket("missing").put("key", "value").await.unwrap_err();
    assert_eq!(series(&cluster.nodes, "a").await, before);
    let staleness = cluster.client("b").admin().status().await.unwrap().staleness;
    assert_eq!(Vec::from_iter(staleness.iter().map(|it| (&*it.bucket, it.verdicts.fresh))), [("default", 1)]);
}

#[tokio::test(start_paused = true)]
async fn get_that_ends_after_the_deletion_of_its_bucket_leaves_no_series() {
    let cluster = RestartableCluster::start(&["a", "b", "c"], few_partitions).await;
    let client = cluster.client("a");
    let bucket = create(&client, "temporary", BucketKind::Siblings).await;
    bucket.put("key", "value").consistency(Consistency::All).await.unwrap();
    let [a, c] = ["a", "c"].map(|name| NodeSelector::nodes([name.to_owned()]));
    cluster.nodes.network().block(&c, &a);
    // The get is counted only when the request to c has timed out.
    bucket.get("key").consistency(Consistency::One).await.unwrap();
    let is_deleted = async || {
        assert_eq!(samples(&cluster.nodes, "a", "chinwag_reads_total").await, [""; 0]);
        !cluster.nodes.node("a").unwrap().configuration().deleted_buckets().is_empty()
    };
    let operator = cluster.client("b");
    let deletion = async { operator.admin().delete_bucket("temporary").await.unwrap() };
    tokio::join!(biased; deletion, poll_until("a knows of the deletion", is_deleted));
    sleep(Duration::from_secs(10)).await;
    assert_eq!(samples(&cluster.nodes, "a", "temporary").await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn removed_member_leaves_no_series() {
    let mut cluster = RestartableCluster::start(&["a", "b", "c", "lost"], few_partitions).await;
    cluster.nodes.kill("lost").await.unwrap();
    cluster.wait_until_down("lost").await;
    for key in 0..20 {
        cluster.client("a").put(key.to_string(), "value").await.unwrap();
    }
    let labeled = async || samples(&cluster.nodes, "a", "lost\",").await;
    assert_ne!(labeled().await, [""; 0], "the clock offset");
    let hints = async || samples(&cluster.nodes, "a", "target=").await;
    assert_ne!(hints().await, [""; 0]);
    let removal = RingChange { remove: vec!["lost".to_owned()], ..RingChange::default() };
    cluster.client("a").admin().change_ring(removal).await.unwrap();
    sleep(Duration::from_secs(60)).await;
    assert_eq!([labeled().await, hints().await].concat(), [""; 0]);
    assert_eq!(samples(&cluster.nodes, "a", "member=").await.len(), 3);
}

async fn start_with_health_checks(cluster: &mut SimCluster, name: &str) {
    let mut config = Config::new(Name::new(name).unwrap(), cluster.address(name));
    few_partitions(&mut config);
    config.seeds = vec![cluster.address("a")];
    Box::pin(cluster.start_with(config, |environment| environment.checks_health = true)).await.unwrap();
}

/// Returns the health and the number of under-replicated partitions, as far as `node` exports them.
async fn health(cluster: &SimCluster, node: &str) -> Vec<String> {
    let states = samples(cluster, node, "chinwag_cluster_health").await;
    assert!([0, 4].contains(&states.len()), "{states:?}");
    let state = states.iter().filter(|line| line.ends_with(" 1")).filter_map(|line| line.split('"').nth(1));
    let partitions = samples(cluster, node, "under_replicated").await;
    state.chain(partitions.iter().filter_map(|line| line.split(' ').nth(1))).map(str::to_owned).collect()
}

#[tokio::test(start_paused = true)]
async fn health_metrics_follow_the_cluster_and_are_absent_while_unknown() {
    let mut cluster = SimCluster::new(1);
    for name in ["a", "b", "c"] {
        start_with_health_checks(&mut cluster, name).await;
    }
    assert_eq!(health(&cluster, "a").await, ["starting"]);
    assert_eq!(samples(&cluster, "a", "cluster_version").await, [""; 0]);
    cluster.node("a").unwrap().init_cluster().await.unwrap();
    assert_eq!(health(&cluster, "a").await, [""; 0]);
    sleep(CHECK_TIME).await;
    assert_eq!(health(&cluster, "a").await, ["healthy", "0"]);

    // Every partition has a replica on each of the three nodes.
    cluster.kill("c").await.unwrap();
    sleep(CHECK_TIME).await;
    assert_eq!(health(&cluster, "a").await, ["degraded", &PARTITIONS.to_string()]);
    start_with_health_checks(&mut cluster, "c").await;
    assert_eq!(health(&cluster, "c").await, [""; 0]);
    sleep(CHECK_TIME).await;
    assert_eq!(health(&cluster, "c").await, ["healthy", "0"]);

    // Only the other nodes can see this fault.
    let [b, c] = ["b", "c"].map(|name| NodeSelector::nodes([name.to_owned()]));
    cluster.network().block(&b, &c);
    sleep(CHECK_TIME).await;
    assert_eq!(health(&cluster, "a").await, ["degraded", "0"]);
    cluster.network().heal();
    sleep(CHECK_TIME).await;
    assert_eq!(health(&cluster, "a").await, ["healthy", "0"]);

    cluster.pause("a", Duration::from_secs(61));
    sleep(Duration::from_millis(61_001)).await;
    assert_eq!(health(&cluster, "a").await, [""; 0], "the result from before the pause is too old");
}

#[tokio::test(start_paused = true)]
async fn five_running_members_report_the_health_of_the_whole_cluster() {
    let mut cluster = SimCluster::new(1);
    let names = ["a", "b", "c", "d", "e", "f"];
    for name in names {
        start_with_health_checks(&mut cluster, name).await;
    }
    cluster.node("a").unwrap().init_cluster().await.unwrap();
    sleep(CHECK_TIME).await;
    let configuration = cluster.node("a").unwrap().configuration();
    let mut reporting = Vec::new();
    for name in names {
        reporting.extend((health(&cluster, name).await == ["healthy", "0"]).then_some(name));
    }
    assert_eq!(reporting.len(), 5);

    let lost = Name::new(reporting[0]).unwrap().id();
    let owned = configuration.placements().filter(|(_, placement)| placement.contains(lost)).count();
    assert!((1..PARTITIONS as usize).contains(&owned));
    cluster.kill(reporting[0]).await.unwrap();
    sleep(CHECK_TIME).await;
    for (name, _) in cluster.running() {
        assert_eq!(health(&cluster, name).await, ["degraded", &owned.to_string()]);
    }
}
