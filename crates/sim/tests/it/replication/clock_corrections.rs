//! Tests of the rule that a correction of all clocks never changes which write wins.

use std::time::Duration;

use chinwag_client::Client;
use chinwag_client::Consistency::{All, One};
use chinwag_client::admin::BucketKind::{self, Lww, Typed};
use chinwag_client::admin::BucketSettings;
use chinwag_fuzz_net::ClockOffset;
use chinwag_node::Config;
use chinwag_node::membership::{Name, Partitions, Tokens};
use chinwag_safety::SafetyRule;
use chinwag_sim::{SimCluster, virtual_time_runtime};
use tokio::time::sleep;

use crate::support::{poll_until, until, values};

const KINDS: [BucketKind; 2] = [Lww, Typed];

/// The nodes `a`, `b` and `c`, with a bucket of each of the `KINDS` and without hinted handoff.
struct Cluster {
    nodes: SimCluster,
    /// The offset of the correct clocks from the simulation's time.
    offset_seconds: i64,
}

impl Cluster {
    async fn new() -> Self {
        let mut cluster = Self { nodes: SimCluster::new(1), offset_seconds: 0 };
        cluster.start("abc").await;
        let client = cluster.client('a', Lww);
        let admin = client.admin();
        for kind in KINDS {
            let settings =
                BucketSettings { name: kind.to_string(), kind: Some(kind), ..BucketSettings::default() };
            poll_until("the bucket is created", async || admin.create_bucket(settings.clone()).await.is_ok())
                .await;
        }
        cluster
    }

    /// Starts nodes, and waits until they know the cluster time.
    async fn start(&mut self, names: &str) {
        self.start_without_waiting(names).await;
        self.wait_for_time(names).await;
    }

    async fn start_without_waiting(&mut self, names: &str) {
        let name = |node: char| Name::new(node.to_string()).unwrap();
        for node in names.chars() {
            let mut address = |node: char| self.nodes.address(&node.to_string());
            let mut config = Config::new(name(node), address(node));
            config.seeds = "abc".chars().map(address).collect();
            config.initial_members = "abc".chars().map(|node| (name(node), Tokens::default())).collect();
            config.parameters.partitions = Partitions::new(1).unwrap();
            config.repair.hinted_handoff = false;
            Box::pin(self.nodes.start(config)).await.unwrap();
        }
    }

    async fn kill(&mut self, names: &str) {
        for node in names.chars() {
            self.nodes.kill(&node.to_string()).await.unwrap();
        }
    }

    fn set_clock(&mut self, node: char, offset_seconds: i64) {
        self.nodes.set_clock(&node.to_string(), ClockOffset::from_nanos(offset_seconds * 1_000_000_000));
    }

    fn correct_clocks(&mut self, seconds: i64) {
        self.offset_seconds += seconds;
        "abc".chars().for_each(|node| self.set_clock(node, self.offset_seconds));
    }

    /// Returns true if `time` is within a second of the correct clocks.
    fn is_now(&self, time: Duration) -> bool {
        let now = self.nodes.wall_time().as_secs().strict_add_signed(self.offset_seconds);
        time.as_secs().abs_diff(now) <= 1
    }

    async fn wait_for_time(&self, names: &str) {
        for node in names.chars().map(|node| self.nodes.node(&node.to_string()).unwrap()) {
            until("the node knows the time", || node.cluster_time().is_some_and(|time| self.is_now(time)))
                .await;
        }
    }

    fn isolate(&self, node: char) {
        let sides = [node.to_string(), "abc".replace(node, "")];
        self.nodes.network().partition(sides.each_ref().map(|side| side.chars().map(String::from)));
    }

    fn client(&self, node: char, kind: BucketKind) -> Client {
        let node = self.nodes.node(&node.to_string()).unwrap();
        Client::in_process(node.in_process()).bucket(kind.name()).strict(true)
    }

    /// Writes `key` in each bucket, at the level `one` through `node`.
    async fn put_locally(&self, node: char, key: &'static str, value: &'static str) {
        for client in KINDS.map(|kind| self.client(node, kind).strict(false).consistency(One)) {
            poll_until("the put succeeds", async || client.put(key, value).await.is_ok()).await;
        }
    }

    /// Heals the network, repairs all replicas, and returns the value of `key` in each bucket.
    async fn final_values(&self, key: &'static str) -> Vec<String> {
        self.nodes.network().heal();
        let mut found = Vec::new();
        for client in KINDS.map(|kind| self.client('c', kind).consistency(All)) {
            poll_until("all replicas respond", async || client.get(key).await.is_ok()).await;
            client.admin().repair().await.unwrap();
            found.push(values(&client, key).await.concat());
        }
        found
    }
}

/// Overwrites one key and deletes another while `c` is down, and then corrects all clocks by `seconds`. The old values
/// are 40 s old. Returns the final values.
fn values_after_outage(seconds: i64, restarts_all: bool) -> Vec<String> {
    virtual_time_runtime().block_on(async {
        let mut cluster = Cluster::new().await;
        for client in KINDS.map(|kind| cluster.client('a', kind).consistency(All)) {
            for key in ["overwritten", "deleted"] {
                poll_until("all replicas respond", async || client.put(key, "old").await.is_ok()).await;
            }
        }
        cluster.kill("c").await;
        sleep(Duration::from_secs(40)).await;
        for client in KINDS.map(|kind| cluster.client('a', kind)) {
            client.put("overwritten", "new").await.unwrap();
            client.delete("deleted", None).await.unwrap();
        }
        cluster.kill(if restarts_all { "ab" } else { "" }).await;
        cluster.correct_clocks(seconds);
        cluster.start(if restarts_all { "cba" } else { "c" }).await;
        [cluster.final_values("overwritten").await, cluster.final_values("deleted").await].concat()
    })
}

#[test]
fn replaced_values_do_not_return_after_a_correction_of_all_clocks() {
    let cases = [(-20, false), (-20, true), (-3600, false)];
    for case @ (seconds, restarts_all) in cases {
        assert_eq!(values_after_outage(seconds, restarts_all), ["new", "new", "", ""], "{case:?}");
    }
    let without_rule = SafetyRule::HighWaterTimestamps.with_disabled(|| values_after_outage(-20, false));
    assert_eq!(without_rule, ["old", "new", "old", ""]);
}

/// The two writes of each key are on different sides of a network partition, with a correction between them.
#[tokio::test(start_paused = true)]
async fn later_write_wins_across_corrections_without_having_seen_the_earlier_one() {
    let mut cluster = Cluster::new().await;
    for (key, seconds) in [("back", -3600), ("partly forward", 600), ("forward", 7200), ("slightly back", -5)]
    {
        cluster.isolate('a');
        cluster.put_locally('a', key, "earlier").await;
        cluster.correct_clocks(seconds);
        cluster.wait_for_time("bc").await;
        cluster.put_locally('b', key, "later").await;
        let written_at_ms = cluster.client('b', Lww).get(key).await.unwrap().siblings[0].written_at_ms;
        assert!(cluster.is_now(Duration::from_millis(written_at_ms)), "{key}");
        assert_eq!(cluster.final_values(key).await, ["later", "later"], "{key}");
        cluster.wait_for_time("abc").await;
    }
}

#[tokio::test(start_paused = true)]
async fn later_write_wins_if_the_clocks_are_set_back_while_all_nodes_are_down() {
    let mut cluster = Cluster::new().await;
    cluster.kill("c").await;
    for kind in KINDS {
        cluster.client('a', kind).put("key", "earlier").await.unwrap();
    }
    cluster.kill("ab").await;
    cluster.correct_clocks(-3600);
    cluster.start("bc").await;
    cluster.isolate('c');
    cluster.put_locally('c', "key", "later").await;
    cluster.nodes.network().heal();
    cluster.start("a").await;
    assert_eq!(cluster.final_values("key").await, ["later", "later"]);
}

#[tokio::test(start_paused = true)]
async fn single_wrong_clock_does_not_win_after_a_correction() {
    let mut cluster = Cluster::new().await;
    cluster.correct_clocks(-3600);
    cluster.wait_for_time("abc").await;
    cluster.kill("a").await;
    cluster.isolate('a');
    cluster.set_clock('a', 0);
    cluster.start_without_waiting("a").await;
    cluster.put_locally('a', "key", "from a wrong clock").await;
    cluster.put_locally('b', "key", "later").await;
    assert_eq!(cluster.final_values("key").await[0], "later");
}
