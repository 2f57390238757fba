//! Tests of late writes, retries, retained deletes and conflicts.

use std::assert_matches;
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use chinwag_client::Consistency::{All, One};
use chinwag_client::admin::{BucketKind, BucketSettings};
use chinwag_client::backup::{ClusterBackupReader, RestoreOptions, TransferError};
use chinwag_client::typed::{TypedOp, TypedReply};
use chinwag_client::{
    Client, DeletePolicy, ErrorCode, Expectation, KeySelector, RegisterChange, UpdateError, batch,
};
use chinwag_fuzz_net::{ClockOffset, NodeSelector};
use chinwag_node::membership::{Name, Partitions};
use chinwag_node::{Config, ReadRepair};
use chinwag_sim::SimCluster;
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

mod absent_keys;
mod deadlines;
mod removed_values;

use crate::support::without_delete_retention;

/// Enough time to detect a failure or a recovery.
const SETTLE_TIME: Duration = Duration::from_secs(15);

/// A cluster with one partition, and up to four nodes called `a` to `d`.
struct Cluster {
    nodes: SimCluster,
    clients: BTreeMap<String, Client>,
    configure: fn(&mut Config),
}

impl Cluster {
    async fn start(names: &str, configure: fn(&mut Config)) -> Self {
        let mut nodes = SimCluster::new(1);
        for name in ["a", "b", "c", "d"] {
            nodes.address(name);
        }
        let mut cluster = Self { clients: nodes.connect().unwrap(), nodes, configure };
        for name in names.chars() {
            cluster.start_node(&name.to_string()).await;
            cluster.nodes.node("a").unwrap().init_cluster().await.unwrap();
        }
        cluster
    }

    async fn start_node(&mut self, name: &str) {
        let mut config = Config::new(Name::new(name).unwrap(), self.nodes.address(name));
        config.seeds = vec![self.nodes.address("a")];
        config.parameters.partitions = Partitions::new(1).unwrap();
        (self.configure)(&mut config);
        Box::pin(self.nodes.start(config)).await.unwrap();
        sleep(Duration::from_secs(3)).await;
    }

    fn at(&self, name: &str) -> &Client {
        &self.clients[name]
    }

    async fn partition(&self, sides: [&str; 2]) {
        self.nodes.network().partition(sides.map(|side| side.chars().map(String::from)));
        sleep(SETTLE_TIME).await;
    }

    async fn heal(&self) {
        self.nodes.network().heal();
        sleep(2 * SETTLE_TIME).await;
    }
}

fn without_repair(config: &mut Config) {
    config.repair = chinwag_node::RepairConfig {
        read_repair: ReadRepair::Off,
        hinted_handoff: false,
        anti_entropy: None,
        ..chinwag_node::RepairConfig::default()
    };
}

fn bucket(name: &str) -> BucketSettings {
    BucketSettings { name: name.to_owned(), ..BucketSettings::default() }
}

/// Returns the values of a key, followed by `None` for each conflicting delete.
async fn siblings(client: &Client, key: &'static str) -> Vec<Option<Bytes>> {
    let found = client.get(key).await.unwrap();
    found
        .siblings
        .into_iter()
        .map(|it| Some(it.value))
        .chain(found.conflicting_deletes.iter().map(|_| None))
        .collect()
}

#[tokio::test(start_paused = true)]
async fn write_that_waited_in_a_paused_node_replaces_no_later_write() {
    let cluster = Cluster::start("abcd", |_| ()).await;
    for kind in BucketKind::ALL {
        cluster
            .at("a")
            .admin()
            .create_bucket(BucketSettings { kind: Some(kind), ..bucket(kind.name()) })
            .await
            .unwrap();
    }
    let located = cluster.at("a").locate("k").await.unwrap();
    // The first node coordinates its writes, and the second forwards them.
    for paused in [&located.owners[2], &located.fallbacks[0]] {
        let [old, new] = [paused, &located.owners[0]]
            .map(|node| cluster.at(node).clone().with_timeout(Duration::from_millis(300)));
        old.bucket("register").write("k", "first").await.unwrap();
        cluster.nodes.pause(paused, Duration::from_secs(6));
        old.bucket("lww").put("k", "old").await.unwrap_err();
        old.bucket("typed").delete("k", None).await.unwrap_err();
        old.bucket("register").write("k", "old").await.unwrap_err();
        old.put("k", "old").await.unwrap_err();
        new.delete("k", new.put("k", "new").await.unwrap().context).await.unwrap();
        new.bucket("lww").put("k", "new").await.unwrap();
        new.bucket("typed").put("k", "new").await.unwrap();
        new.bucket("register").write("k", "new").await.unwrap();
        sleep(SETTLE_TIME).await;
        assert_eq!(siblings(&new.consistency(All), "k").await, []);
        for kind in ["lww", "typed"] {
            assert_eq!(
                siblings(&old.bucket(kind).consistency(All), "k").await,
                [Some("new".into())],
                "{kind}"
            );
            old.bucket(kind).put("k", "accepted again").await.unwrap();
        }
        assert_eq!(new.bucket("register").read("k").await.unwrap().unwrap().value, "new");
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_condition_on_the_version_exempts_a_list_from_the_stall_rule() {
    let cluster = Cluster::start("abc", |_| ()).await;
    let settings = BucketSettings { kind: Some(BucketKind::Register), ..bucket("register") };
    cluster.at("a").admin().create_bucket(settings).await.unwrap();
    let client = cluster.at("a").bucket("register").with_timeout(Duration::from_millis(300));
    let conditions = [None, Some(Expectation::Value("1".into())), Some(Expectation::Version(1))];
    for key in ["0", "1", "2"] {
        client.write(key, "1").await.unwrap();
    }
    cluster.nodes.pause("a", Duration::from_secs(3));
    let lists = ["0", "1", "2"].into_iter().zip(conditions).map(|(key, condition)| {
        let list = client.apply_to_register(key, [TypedOp::Increment { field: None, by: 1 }]);
        condition.into_iter().fold(list, RegisterChange::expecting)
    });
    assert!(batch(lists).await.unwrap_err().results.iter().all(Result::is_err));
    sleep(SETTLE_TIME).await;
    let found = batch(["0", "1", "2"].map(|key| client.read(key))).await.unwrap();
    assert_eq!(Vec::from_iter(found.into_iter().flatten().map(|it| it.value)), ["1", "1", "2"]);
}

#[tokio::test(start_paused = true)]
async fn tests_and_counts_of_a_list_see_its_earlier_operations() {
    let cluster = Cluster::start("abc", |_| ()).await;
    let settings = BucketSettings { kind: Some(BucketKind::Typed), ..bucket("typed") };
    cluster.at("a").admin().create_bucket(settings).await.unwrap();
    let client = cluster.at("a").bucket("typed");
    let [contains, count] = [TypedOp::Contains("m".into()), TypedOp::Count];
    let add = TypedOp::AddMembers(vec!["m".into(), "n".into()]);
    let applied = client.apply("k", [contains.clone(), count.clone(), add, contains, count]).await.unwrap();
    assert_eq!(applied.replies, [0, 0, 2, 1, 2].map(|count| Ok(TypedReply::Integer(count))));
    assert_eq!((client.contains("k", "x").await.unwrap(), client.count("k").await.unwrap()), (false, 2));
}

#[tokio::test(start_paused = true)]
async fn watch_reports_an_outage_once_and_resumes_from_its_cursor() {
    let cluster = Cluster::start("abc", |_| ()).await;
    let mut watch = cluster.at("a").watch(KeySelector::Prefix("".into()));
    while !watch.next().await.unwrap().is_caught_up {}
    cluster.partition(["a", "bc"]).await;
    assert!(watch.next().await.unwrap().outage.is_some());
    cluster.at("b").put("k", "v").await.unwrap();
    timeout(Duration::from_mins(1), watch.next()).await.unwrap_err();
    cluster.heal().await;
    let mut keys = Vec::new();
    while keys.is_empty() {
        let changes = watch.next().await.unwrap();
        assert_eq!((changes.outage, changes.is_reset), (None, false));
        keys.extend(changes.entries.into_iter().map(|entry| entry.key));
    }
    assert_eq!(keys[0], "k");
    let mut misspelled = cluster.at("a").bucket("misspelled").watch(KeySelector::One("k".into()));
    assert_eq!(misspelled.next().await.unwrap_err().code(), ErrorCode::Invalid);
}

#[tokio::test(start_paused = true)]
async fn new_keys_cover_a_purged_delete_until_all_replicas_have_purged_it() {
    let cluster = Cluster::start("abc", |config| config.repair.anti_entropy = None).await;
    let settings = BucketSettings { delete_retention: Some(Duration::ZERO), ..bucket("notes") };
    cluster.at("a").admin().create_bucket(settings).await.unwrap();
    let [a, b] = ["a", "b"].map(|node| cluster.at(node).bucket("notes"));
    let repair_each_minute = async || {
        for _ in 0..3 {
            sleep(Duration::from_mins(1)).await;
            a.admin().repair().await.unwrap();
        }
    };
    let context_bytes = async |key| a.put(key, "new").await.unwrap().context.to_string().len();
    let usual_bytes = context_bytes("before").await;
    b.delete("k", b.put("k", "old").await.unwrap().context).consistency(All).await.unwrap();
    sleep(SETTLE_TIME).await;
    // A repair ends with a purge on the repairing node only.
    a.admin().repair().await.unwrap();
    cluster.partition(["ab", "c"]).await;
    repair_each_minute().await;
    assert!(context_bytes("k").await > usual_bytes);
    cluster.heal().await;
    assert_eq!(siblings(&a.consistency(All), "k").await, [Some("new".into())]);
    repair_each_minute().await;
    assert_eq!(context_bytes("after").await, usual_bytes);
}

#[tokio::test(start_paused = true)]
async fn retained_delete_outlasts_repair_and_is_restored_from_a_backup() {
    let cluster = Cluster::start("abc", |_| ()).await;
    let client = cluster.at("a").consistency(All);
    let draft = client.put("k", "draft").idempotency_key(1).await.unwrap().context;
    client.delete("k", draft.clone()).await.unwrap();
    client.admin().repair().await.unwrap();
    let mut file = Vec::new();
    let manifest = client.admin().backup_cluster(&mut file, |_| ()).await.unwrap();
    assert!(manifest.buckets().all(|(_, contents)| contents.keys == 0));
    let plan = async |client, file| {
        Client::admin(client)
            .plan_restore(ClusterBackupReader::new(file).unwrap(), RestoreOptions::default())
            .await
    };
    assert_matches!(plan(&client, &file[..]).await, Err(TransferError::HasRetainedDeletes(_)));
    let restored = Cluster::start("abc", |_| ()).await;
    plan(restored.at("a"), &file[..]).await.unwrap().run(|_| ()).await.unwrap();

    for client in [&client, restored.at("b")] {
        assert_eq!(client.put("k", "draft").idempotency_key(1).await.unwrap().sibling_count, Some(0));
        assert_eq!(client.put("k", "edit").context(draft.clone()).await.unwrap().sibling_count, Some(2));
        assert_eq!(siblings(client, "k").await, [Some("edit".into()), None]);
    }
}

#[tokio::test(start_paused = true)]
async fn deleted_and_expired_versions_do_not_count_as_siblings_while_a_node_is_down() {
    let mut cluster = Cluster::start("abc", |_| ()).await;
    let client = cluster.at("a").clone();
    client.admin().set_bucket(BucketSettings { siblings_max: Some(1), ..bucket("default") }).await.unwrap();
    cluster.nodes.stop("c").await.unwrap();
    for _ in 0..3 {
        let context = client.put("k", "v").await.unwrap().context;
        assert_eq!(client.put("k", "second").await.unwrap_err().code(), ErrorCode::Invalid);
        client.delete("k", context.clone()).await.unwrap();
        client.delete("k", context).await.unwrap();
        client.put("k", vec![0; 1000]).ttl(Duration::from_millis(1)).await.unwrap();
        sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn delete_replaces_the_attempt_on_the_other_side_of_a_network_partition() {
    let cluster = Cluster::start("abc", |config| config.buckets = without_delete_retention()).await;
    let [a, b] = ["a", "b"].map(|node| cluster.at(node).consistency(One));
    sleep(SETTLE_TIME).await;
    cluster.partition(["a", "bc"]).await;
    a.put("k", "v").idempotency_key(1).await.unwrap();
    a.delete("k", b.put("k", "v").idempotency_key(1).await.unwrap().context).await.unwrap();
    assert_eq!(siblings(&a, "k").await, []);
    cluster.heal().await;
    assert_eq!(siblings(&b.consistency(All), "k").await, []);
}

#[tokio::test(start_paused = true)]
async fn bucket_with_a_maximum_staleness_uses_no_fallback_for_a_write() {
    let cluster = Cluster::start("abcd", |_| ()).await;
    let bounded = BucketSettings { max_staleness: Some(Duration::from_secs(1)), ..bucket("bounded") };
    cluster.at("a").admin().create_bucket(bounded).await.unwrap();
    let located = cluster.at("a").locate("k").await.unwrap();
    cluster
        .partition([&located.owners[..2].concat(), &format!("{}{}", located.owners[2], located.fallbacks[0])])
        .await;
    let client = cluster.at(&located.fallbacks[0]);
    client.put("k", "v").await.unwrap();
    assert_eq!(client.bucket("bounded").put("k", "v").await.unwrap_err().code(), ErrorCode::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn credentials_expire_by_cluster_time() {
    let mut cluster = Cluster::start("abc", |_| ()).await;
    cluster.nodes.set_clock("c", ClockOffset::from_nanos(3_600_000_000_000));
    sleep(SETTLE_TIME).await;
    let now = cluster.nodes.node("c").unwrap().authorizer().now();
    assert!(now.abs_diff(cluster.nodes.wall_time()) < Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn listing_finds_conflicts_that_no_single_replica_has() {
    let cluster = Cluster::start("abc", without_repair).await;
    let [a, b] = ["a", "b"].map(|node| cluster.at(node).consistency(One));
    let draft = a.put("deleted", "draft").consistency(All).await.unwrap().context;
    a.consistency(All).put_many(["1", "2"].map(|value| ("resolved", value, None))).await.unwrap();
    cluster.partition(["a", "bc"]).await;
    a.delete("deleted", draft.clone()).await.unwrap();
    b.put("deleted", "edit").context(draft).await.unwrap();
    a.update("resolved", |_| Ok("3".into())).await.unwrap();
    for client in [&a, &b] {
        client.put("retried", "v").idempotency_key(1).await.unwrap();
        client.put("values", "v").await.unwrap();
    }
    assert!(cluster.at("a").list("").conflicts(true).await.unwrap().incomplete.is_some());
    cluster.heal().await;
    let all = cluster.at("c").consistency(All);
    let first = all.list("").conflicts(true).limit(1).await.unwrap();
    let second = all.list("").conflicts(true).after(first.next.unwrap()).await.unwrap();
    assert_eq!([first.keys, second.keys], [["deleted"], ["values"]]);
    assert_eq!((second.next, second.incomplete), (None, None));
}

#[tokio::test(start_paused = true)]
async fn resolution_keeps_the_expiry_and_follows_the_policy_for_deletes() {
    let cluster = Cluster::start("abc", |_| ()).await;
    let client = cluster.at("a");
    let highest = |values: &[Bytes]| Ok(values.iter().max().cloned());
    for (key, policy, remaining) in [("1", DeletePolicy::Loses, 1), ("2", DeletePolicy::Wins, 0)] {
        let draft = client.put(key, "draft").await.unwrap().context;
        assert!(!client.resolve_conflict(key, highest).await.unwrap());
        client.delete(key, draft.clone()).await.unwrap();
        client.put(key, "edit").context(draft).ttl(Duration::from_hours(1)).await.unwrap();
        let expiry = async || client.get(key).await.unwrap().ttl.map(|ttl| ttl.expires_at_ms);
        let before = expiry().await;
        assert_matches!(client.resolve_conflict(key, highest).await, Err(UpdateError::ConflictingDelete));
        assert_matches!(client.update(key, |_| Ok("v".into())).await, Err(UpdateError::ConflictingDelete));
        assert!(client.conflicting_delete(policy).resolve_conflict(key, highest).await.unwrap());
        assert_eq!(
            (siblings(client, key).await.len(), expiry().await),
            (remaining, before.filter(|_| remaining > 0))
        );
    }
}

#[tokio::test(start_paused = true)]
async fn six_watchers_spend_few_writes_on_a_conflict() {
    let cluster = Cluster::start("abc", |_| ()).await;
    cluster.nodes.network().set_links(
        &NodeSelector::All,
        &NodeSelector::All,
        toml::from_str("latency = '20ms'").unwrap(),
    );
    let mut counts = Vec::new();
    for key in ["1", "2", "3", "4", "5"] {
        let watcher = async |(number, client): (usize, &Client)| {
            let mut watch = client.watch(KeySelector::One(key.into()));
            let mut writes = 0;
            while timeout(Duration::from_secs(3), watch.next()).await.is_ok() && writes < 20 {
                // No two results have the same bytes.
                let merged = Bytes::from(format!("{number}/{writes}"));
                writes +=
                    u32::from(client.resolve_conflict(key, |_| Ok(Some(merged.clone()))).await.unwrap());
            }
            writes
        };
        cluster.at("a").put_many(["x", "y"].map(|value| (key, value, None))).await.unwrap();
        counts.push(
            join_all(cluster.clients.values().take(3).cycle().take(6).enumerate().map(watcher))
                .await
                .iter()
                .sum::<u32>(),
        );
        assert_eq!(siblings(cluster.at("a"), key).await.len(), 1);
    }
    counts.sort_unstable();
    println!("writes for each conflict: {counts:?}");
    assert!(counts[2] <= 4, "{counts:?}");
}
