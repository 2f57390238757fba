//! Tests of buckets with their own replication factor, kind, TTL and limits.

use std::collections::BTreeSet;
use std::num::NonZeroU8;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chinwag_client::admin::BucketSettings;
use chinwag_client::metrics::MetricSample;
use chinwag_client::wire::DumpEntry;
use chinwag_client::{Client, Consistency, ErrorCode};
use chinwag_node::membership::{Name, ReplicationFactor, Tokens};
use chinwag_node::storage::MemoryEngine;
use chinwag_node::{Bucket, BucketKind, Buckets, Config, SIBLINGS_MAX, StartError};
use tokio::time::Instant;

use crate::support::{
    ManualClock, TIMEOUT, TestNet, TestNode, client, poll_until, quiet_config, until_converged,
};

const KEYS: usize = 30;
/// More repair rounds than the nodes need to converge and to learn that they have.
const ROUNDS_MAX: usize = 6;
const TTL: Duration = Duration::from_secs(600);

fn memory() -> Arc<MemoryEngine> {
    Arc::new(MemoryEngine::new())
}

fn bucket_table(buckets: impl IntoIterator<Item = Bucket>) -> Buckets {
    Buckets::new(buckets).unwrap()
}

fn with_buckets(buckets: &Buckets, mut config: Config) -> Config {
    config.buckets = buckets.clone();
    config
}

fn bucket_with_n(name: &str, n: u8) -> Bucket {
    Bucket { n: Some(ReplicationFactor::new(n).unwrap()), ..Bucket::new(name) }
}

fn lww() -> Bucket {
    Bucket { kind: BucketKind::Lww, ..Bucket::new("seen") }
}

fn at_least(count: u8) -> Consistency {
    Consistency::Count(NonZeroU8::new(count).unwrap())
}

async fn dump(node: &TestNode) -> Vec<DumpEntry> {
    let client = client(node);
    let mut entries = Vec::new();
    let mut after = None;
    loop {
        let page = client.admin().dump(after).await.unwrap();
        entries.extend(page.entries);
        after = page.next;
        if after.is_none() {
            return entries;
        }
    }
}

/// Returns the keys of `bucket` that `node` stores.
async fn stored_keys(node: &TestNode, bucket: &str) -> BTreeSet<Bytes> {
    dump(node).await.into_iter().filter(|it| it.bucket == bucket).map(|it| it.key).collect()
}

/// Runs repairs on all nodes until their Merkle trees and replica clocks are equal.
async fn repair_until_equal(nodes: &[&TestNode]) {
    for round in 0.. {
        assert!(round < ROUNDS_MAX, "{ROUNDS_MAX} rounds were not enough");
        let mut differed = 0;
        for node in nodes {
            let report = client(node).admin().repair().await.unwrap();
            assert_eq!(report.failed, []);
            differed += report.partitions_differed;
        }
        if differed == 0 {
            return;
        }
    }
}

async fn owned_keys(at: &Client, name: &str) -> BTreeSet<Bytes> {
    let mut owned = BTreeSet::new();
    for number in 0..KEYS {
        let key = Bytes::from(format!("k{number}"));
        if at.locate(key.clone()).await.unwrap().owners.iter().any(|it| it == name) {
            owned.insert(key);
        }
    }
    owned
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn each_bucket_is_stored_and_repaired_on_n_nodes() {
    let net = TestNet::new();
    let buckets = bucket_table([bucket_with_n("wide", 4), bucket_with_n("narrow", 1)]);
    let config = |name, seeds: &[&TestNode]| with_buckets(&buckets, quiet_config(name, 2, seeds));
    let a = net.start(config("a", &[]), memory()).await;
    let b = net.start(config("b", &[&a]), memory()).await;
    let c = net.start(config("c", &[&a]), memory()).await;
    let d = net.start(config("d", &[&a]), memory()).await;
    until_converged(&[&a, &b, &c, &d]).await;
    let at = |node: &TestNode, bucket: &str| client(node).bucket(bucket);
    for number in 0..KEYS {
        for (bucket, copies) in [("default", 2), ("wide", 4), ("narrow", 1)] {
            let put = at(&a, bucket).put(format!("k{number}"), bucket).consistency(Consistency::All).await;
            assert_eq!(put.unwrap().replicas.len(), copies);
        }
    }
    for (bucket, copies) in [("default", 2), ("wide", 4), ("narrow", 1)] {
        assert_eq!(at(&b, bucket).ring().await.unwrap().n, copies);
        for level in [at_least(copies + 1), at_least(7)] {
            let error = at(&b, bucket).get("k1").consistency(level).await.unwrap_err();
            let expected_message = format!("bucket {bucket:?} (N = {copies})");
            assert!(
                error.code() == ErrorCode::Invalid && error.message().contains(&expected_message),
                "{error}"
            );
        }
    }

    // After a disk loss, the node regains exactly the keys that it owns under each bucket's N and that
    // another replica has.
    d.crash().await;
    let d = net.start_with_clock(config("d", &[&a]), memory(), ManualClock::off_by(5000)).await;
    poll_until("d has copied what it can", async || client(&d).admin().ready().await.is_ok()).await;
    assert!(!client(&a).admin().accept_lost_partitions(false).await.unwrap().is_empty());
    until_converged(&[&a, &b, &c, &d]).await;
    repair_until_equal(&[&a, &b, &c, &d]).await;
    for (bucket, has_other_replicas) in [("default", true), ("wide", true), ("narrow", false)] {
        let owned = owned_keys(&at(&a, bucket), "d").await;
        assert!(!owned.is_empty());
        let expected = if has_other_replicas { owned } else { BTreeSet::new() };
        assert_eq!(stored_keys(&d, bucket).await, expected, "{bucket}");
    }
    assert_eq!(stored_keys(&d, "wide").await.len(), KEYS);
    for node in [&a, &b, &c, &d] {
        assert_eq!(node.partitions_with_wrong_trees().unwrap(), [0; 0]);
        let got = at(node, "wide").get("k7").consistency(at_least(4)).await.unwrap();
        assert_eq!(got.siblings[0].value, "wide", "the same key is another one in another bucket");
    }
}

#[tokio::test(start_paused = true)]
async fn lww_converges_despite_clock_skew() {
    let net = TestNet::new();
    let buckets = bucket_table([lww()]);
    let config = |name, seeds: &[&TestNode]| with_buckets(&buckets, quiet_config(name, 3, seeds));
    let a = net.start_with_clock(config("a", &[]), memory(), ManualClock::off_by(400)).await;
    let b = net.start_with_clock(config("b", &[&a]), memory(), ManualClock::off_by(0)).await;
    let c = net.start_with_clock(config("c", &[&a]), memory(), ManualClock::off_by(-400)).await;
    let nodes = [&a, &b, &c];
    until_converged(&nodes).await;
    let clients = nodes.map(|node| client(node).bucket("seen"));
    for number in 0..KEYS {
        let key = format!("k{number}");
        let puts = clients.iter().zip(["a", "b", "c"]);
        let puts =
            puts.map(|(at, value)| at.put(key.clone(), value).consistency(Consistency::One).into_future());
        for put in futures_util::future::join_all(puts).await {
            assert!(put.unwrap().context.is_empty());
        }
        // A write that follows an acknowledged write wins, even through the node whose clock is behind.
        if number % 2 == 0 {
            clients[0].put(key.clone(), "early").consistency(Consistency::All).await.unwrap();
            clients[2].put(key, "late").consistency(Consistency::All).await.unwrap();
        }
    }
    repair_until_equal(&nodes).await;
    let everything = dump(&a).await;
    assert_eq!(everything.len(), KEYS);
    assert!(everything.iter().all(|it| it.versions.len() == 1), "one value of each");
    for node in nodes {
        assert_eq!(dump(node).await, everything);
    }
    for number in (0..KEYS).step_by(2) {
        let got = clients[1].get(format!("k{number}")).await.unwrap();
        assert_eq!(got.siblings[0].value, "late");
        assert!(got.siblings.len() == 1 && got.context.is_empty());
    }

    // A delete is ordered like any other write.
    clients[2].delete("k0", None).consistency(Consistency::All).await.unwrap();
    repair_until_equal(&nodes).await;
    assert_eq!(clients[0].get("k0").await.unwrap().siblings, []);
    repair_until_equal(&nodes).await;
    assert!(nodes.iter().all(|node| node.tombstones() == 0), "all have seen its end");
}

/// Waits until some sample of the metric `name` satisfies `predicate`.
async fn until_metric(node: &TestNode, name: &str, predicate: impl Fn(&MetricSample) -> bool) {
    let client = client(node);
    let deadline = Instant::now() + TIMEOUT;
    loop {
        assert!(Instant::now() < deadline, "{name} never had the expected value");
        let metrics = client.metrics().await.unwrap();
        let metric = metrics.iter().find(|it| it.name == name).unwrap();
        if metric.samples.iter().any(&predicate) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Waits until all `nodes` know cluster time.
async fn until_cluster_time_is_known(nodes: &[&TestNode]) {
    for node in nodes {
        until_metric(node, "chinwag_clock_agreed", |it| it.value == 1).await;
    }
}

#[tokio::test(start_paused = true)]
async fn node_with_skewed_clock_timestamps_writes_with_cluster_time() {
    let net = TestNet::new();
    let buckets = bucket_table([lww()]);
    let config = |name, seeds: &[&TestNode]| with_buckets(&buckets, quiet_config(name, 3, seeds));
    let a = net.start(config("a", &[]), memory()).await;
    let b = net.start(config("b", &[&a]), memory()).await;
    until_converged(&[&a, &b]).await;
    until_cluster_time_is_known(&[&a, &b]).await;
    let ahead = net.start_with_clock(config("c", &[&a]), memory(), ManualClock::off_by(3_600_000)).await;
    until_converged(&[&a, &b, &ahead]).await;
    let [at_a, at_ahead] = [&a, &ahead].map(|node| client(node).bucket("seen"));
    at_ahead.put("k", "at the one ahead").consistency(Consistency::All).await.unwrap();
    at_a.put("k", "now").await.unwrap();
    repair_until_equal(&[&a, &b, &ahead]).await;
    for node in [&a, &b, &ahead] {
        let got = client(node).bucket("seen").get("k").consistency(Consistency::One).local(true).await;
        assert_eq!(got.unwrap().siblings[0].value, "now");
    }
    // The metrics name the skewed node.
    let is_reported = |sample: &MetricSample| {
        let labels: Vec<&str> = sample.labels.iter().map(|(_, value)| value.as_str()).collect();
        labels == ["c", "ahead"] && sample.value.abs_diff(3_600_000) < 600_000
    };
    until_metric(&a, "chinwag_clock_offset_milliseconds", is_reported).await;
}

/// A node accepts writes while it is alone and its clock is an hour ahead. Its clock is then corrected, and
/// it joins the others.
#[tokio::test(start_paused = true)]
async fn writes_with_future_timestamps_do_not_undo_acknowledged_writes() {
    let net = TestNet::new();
    let buckets = bucket_table([lww()]);
    let config = |name, seeds: &[&TestNode]| Config {
        initial_members: ["a", "b", "c"].map(|it| (Name::new(it).unwrap(), Tokens::default())).into(),
        ..with_buckets(&buckets, quiet_config(name, 3, seeds))
    };
    let disk = memory();
    let alone = net.start_with_clock(config("c", &[]), disk.clone(), ManualClock::off_by(3_600_000)).await;
    for key in ["written", "deleted", "frozen"] {
        client(&alone).bucket("seen").put(key, "future").consistency(Consistency::One).await.unwrap();
    }
    alone.shutdown().await;

    let a = net.start(config("a", &[]), memory()).await;
    let b = net.start(config("b", &[&a]), memory()).await;
    until_converged(&[&a, &b]).await;
    let at_a = client(&a).bucket("seen");
    at_a.put("written", "now").await.unwrap();
    at_a.delete("deleted", None).await.unwrap();
    let c = net.start(config("c", &[&a]), Arc::new(disk.reopen())).await;
    let nodes = [&a, &b, &c];
    until_converged(&nodes).await;
    until_cluster_time_is_known(&nodes).await;
    repair_until_equal(&nodes).await;
    at_a.put("frozen", "next").consistency(Consistency::All).await.unwrap();
    for node in nodes {
        for (key, expected) in [("written", Some("now")), ("deleted", None), ("frozen", Some("next"))] {
            let got = client(node).bucket("seen").get(key).consistency(Consistency::One).local(true).await;
            let got = got.unwrap().siblings;
            assert_eq!(got.first().map(|it| it.value.clone()), expected.map(Bytes::from), "{key}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn expired_value_reads_as_deleted_and_is_not_resurrected() {
    let net = TestNet::new();
    let buckets = bucket_table([Bucket { ttl: Some(TTL), ..Bucket::new("sessions") }]);
    let config = |name, seeds: &[&TestNode]| with_buckets(&buckets, quiet_config(name, 3, seeds));
    let clocks = [0, 300, -300].map(ManualClock::off_by);
    let a = net.start_with_clock(config("a", &[]), memory(), clocks[0].clone()).await;
    let b = net.start_with_clock(config("b", &[&a]), memory(), clocks[1].clone()).await;
    let c = net.start_with_clock(config("c", &[&a]), memory(), clocks[2].clone()).await;
    until_converged(&[&a, &b, &c]).await;
    let sessions = client(&a).bucket("sessions");
    for key in ["ends", "renewed"] {
        sessions.put(key, "v").consistency(Consistency::All).await.unwrap();
    }
    client(&a).put("for ever", "v").consistency(Consistency::All).await.unwrap();
    let advance = |by| clocks.iter().for_each(|clock| clock.advance(by));
    advance(TTL / 2);
    let seen = sessions.get("renewed").await.unwrap().context;
    sessions.put("renewed", "again").context(seen).consistency(Consistency::All).await.unwrap();
    advance(TTL / 2 + Duration::from_mins(1));

    assert_eq!(sessions.get("ends").await.unwrap().siblings, []);
    assert_eq!(
        sessions.get("renewed").await.unwrap().siblings.len(),
        1,
        "it lives as long as its last version"
    );
    for node in [&a, &b, &c] {
        let entries = dump(node).await;
        let ends = entries.iter().find(|it| it.key == "ends").unwrap();
        assert_eq!(ends.versions[0].1, None, "every member says the same");
    }

    // The nodes purge the record, and then one loses its disk. The repair of that node must not resurrect the
    // value.
    repair_until_equal(&[&a, &b, &c]).await;
    for node in [&a, &b, &c] {
        client(node).admin().repair().await.unwrap();
        assert_eq!(stored_keys(node, "sessions").await, BTreeSet::from(["renewed".into()]));
    }
    c.crash().await;
    let c = net.start_with_clock(config("c", &[&a]), memory(), clocks[2].clone()).await;
    until_converged(&[&a, &b, &c]).await;
    repair_until_equal(&[&a, &b, &c]).await;
    for node in [&a, &b, &c] {
        assert_eq!(stored_keys(node, "sessions").await, BTreeSet::from(["renewed".into()]));
        assert_eq!(client(node).bucket("sessions").get("ends").await.unwrap().siblings, []);
    }
    assert_eq!(client(&c).get("for ever").await.unwrap().siblings.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn requests_that_violate_bucket_rules_are_rejected_with_a_reason() {
    let net = TestNet::new();
    let small = Bucket { value_bytes_max: Some(3), siblings_max: Some(2), ..Bucket::new("small") };
    let config = with_buckets(&bucket_table([lww(), small]), quiet_config("a", 1, &[]));
    let a = net.start(config, memory()).await;
    let default = client(&a);
    let seen = client(&a).bucket("seen");
    let small = client(&a).bucket("small");

    let nowhere = client(&a).bucket("sene").get("k").await.unwrap_err();
    assert_eq!(nowhere.to_string(), "bucket \"sene\" does not exist");
    assert_eq!(nowhere.hint().as_deref(), Some("existing buckets: default, seen, small"));

    let context = default.put("k", "v").await.unwrap().context;
    for error in [
        seen.put("k", "v").context(context.clone()).await.unwrap_err(),
        seen.delete("k", context.clone()).await.unwrap_err(),
    ] {
        assert!(
            error.code() == ErrorCode::WrongKind && error.message().contains("bucket \"seen\""),
            "{error}"
        );
        assert!(error.nothing_changed());
    }
    let error = default.delete("k", None).await.unwrap_err();
    assert!(error.to_string().contains("requires a causal context"), "{error}");
    let error = small.put("k", "v").context(context).await.unwrap_err();
    assert!(error.to_string().contains("belongs to another key"), "a context is its bucket's: {error}");

    for value in 0..SIBLINGS_MAX {
        default.put("hot", value.to_string()).await.unwrap();
    }
    let error = default.put("hot", "one more").await.unwrap_err();
    assert_eq!(error.to_string(), "too many siblings: this write would leave 101, and the limit is 100");
    assert!(error.hint().unwrap().contains("pass its context"), "{error:?}");

    let error = small.put("k", "1234").await.unwrap_err();
    assert_eq!(error.to_string(), "the value is too large: 4 bytes exceeds the limit of 3 bytes");
    for value in ["1", "2"] {
        small.put("k", value).await.unwrap();
    }
    let error = small.put("k", "3").await.unwrap_err();
    assert!(error.to_string().contains("leave 3, and the limit is 2") && error.nothing_changed(), "{error}");
    let got = small.get("k").await.unwrap();
    assert_eq!(got.siblings.len(), 2, "nothing was lost");
    small.put("k", "12").context(got.context).await.unwrap();
    assert_eq!(small.get("k").await.unwrap().siblings.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn node_settings_cannot_change_existing_buckets() {
    let net = TestNet::new();
    let engine = MemoryEngine::new();
    let config = |buckets| with_buckets(&buckets, quiet_config("a", 3, &[]));
    let first = config(bucket_table([bucket_with_n("carts", 2)]));
    let put_and_stop = async |config: &Config, bucket: &str| {
        let a = net.start(config.clone(), Arc::new(engine.reopen())).await;
        client(&a).bucket(bucket).put("k", "v").consistency(Consistency::One).await.unwrap();
        a.shutdown().await;
    };
    put_and_stop(&first, "default").await;
    put_and_stop(&first, "carts").await;
    for (buckets, expected_message) in [
        (
            bucket_table([Bucket { kind: BucketKind::Lww, ..bucket_with_n("carts", 2) }]),
            "configured with kind lww and n 2",
        ),
        (
            bucket_table([
                bucket_with_n("carts", 2),
                Bucket { kind: BucketKind::Lww, ..Bucket::new("default") },
            ]),
            "bucket `default`",
        ),
    ] {
        let error = net.start_error(config(buckets), Arc::new(engine.reopen())).await;
        assert!(
            matches!(error, StartError::Bucket { .. }) && error.to_string().contains(expected_message),
            "{error}"
        );
    }
    put_and_stop(&config(bucket_table([bucket_with_n("carts", 5)])), "carts").await;
    put_and_stop(&config(Buckets::default()), "carts").await;
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn buckets_can_have_more_than_8_replicas() {
    const N: u8 = 9;
    let net = TestNet::new();
    let mut nodes = vec![net.start(quiet_config("n0", 3, &[]), memory()).await];
    for number in 1..N {
        let config = quiet_config(&format!("n{number}"), 3, &[&nodes[0]]);
        nodes.push(net.start(config, memory()).await);
    }
    let nodes: Vec<&TestNode> = nodes.iter().collect();
    until_converged(&nodes).await;
    for kind in [BucketKind::Siblings, BucketKind::Register] {
        let settings = BucketSettings {
            name: kind.to_string(),
            kind: Some(kind),
            n: Some(N),
            ..BucketSettings::default()
        };
        client(nodes[0]).admin().create_bucket(settings).await.unwrap();
    }
    until_converged(&nodes).await;

    let siblings = client(nodes[0]).bucket("siblings");
    let put = siblings.put("key", "value").consistency(at_least(N)).await.unwrap();
    assert_eq!(put.replicas.len(), usize::from(N));
    siblings.get("key").consistency(Consistency::All).await.unwrap();

    // Every node proposes once, so the proposer's own acceptor has each index in turn.
    for node in nodes {
        client(node).bucket("register").write("key", "value").await.unwrap();
    }
}
