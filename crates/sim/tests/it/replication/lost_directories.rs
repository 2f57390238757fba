//! Tests of members that start with an empty data directory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chinwag_client::admin::{BucketKind, BucketSettings, ClusterHealth, ClusterStatus, RingChange};
use chinwag_client::{Client, Consistency, Guarantees, RegisterVersion, RequestError};
use chinwag_node::Config;
use chinwag_node::membership::{Name, Partitions, ReplicationFactor};
use chinwag_node::storage::MemoryEngine;
use chinwag_safety::SafetyRule;
use chinwag_sim::{SimCluster, virtual_time_runtime};
use tokio::time::{Instant, sleep};

use crate::support::{TIMEOUT, poll_until, until};

const KEYS: usize = 8;
const SETTLE_TIME: Duration = Duration::from_secs(10);

/// A cluster with [`KEYS`] keys. The name of each node is one letter.
struct Cluster {
    nodes: SimCluster,
    n: u8,
    directories: BTreeMap<char, Arc<MemoryEngine>>,
}

impl Cluster {
    async fn new(names: &str, n: u8) -> Self {
        let mut cluster = Self { nodes: SimCluster::new(1), n, directories: BTreeMap::new() };
        cluster.start(names).await;
        cluster.nodes.node("a").unwrap().init_cluster().await.unwrap();
        until("all nodes are members", || {
            let mut nodes = cluster.nodes.running().map(|(_, node)| node);
            nodes.all(|node| node.configuration().active_members().count() == names.len())
        })
        .await;
        cluster.wait_until_healthy().await;
        for key in 0..KEYS {
            cluster.client('a').put(key.to_string(), "value").consistency(Consistency::All).await.unwrap();
        }
        cluster
    }

    async fn start(&mut self, names: &str) {
        for name in names.chars() {
            let text = name.to_string();
            let mut config = Config::new(Name::new(&text).unwrap(), self.nodes.address(&text));
            config.seeds = ["a", "b", "c"].map(|seed| self.nodes.address(seed)).into();
            config.parameters.partitions = Partitions::new(4).unwrap();
            config.parameters.initial_n = ReplicationFactor::new(self.n).unwrap();
            let directory = self.directories.entry(name).or_default();
            *directory = Arc::new(directory.reopen());
            let engine = directory.clone();
            Box::pin(self.nodes.start_with(config, |it| it.engine = engine)).await.unwrap();
        }
    }

    async fn stop(&mut self, names: &str) {
        for name in names.chars() {
            self.nodes.stop(&name.to_string()).await.unwrap();
        }
    }

    /// Restarts nodes together, with empty directories. Returns the old directories.
    async fn wipe(&mut self, names: &str) -> BTreeMap<char, Arc<MemoryEngine>> {
        self.stop(names).await;
        let old = self.directories.extract_if(.., |name, _| names.contains(*name)).collect();
        self.start(names).await;
        old
    }

    /// Lets all replicas lose their directories, while the configuration survives. Returns the old directories.
    async fn wipe_all_replicas(&mut self) -> BTreeMap<char, Arc<MemoryEngine>> {
        // The node w waits outside the ring, and knows the configuration.
        let mut config = Config::new(Name::new("w").unwrap(), self.nodes.address("w"));
        config.seeds = ["a", "b", "c"].map(|seed| self.nodes.address(seed)).into();
        config.parameters = self.nodes.node("a").unwrap().configuration().parameters().clone();
        config.placement.joins_manually = true;
        Box::pin(self.nodes.start(config)).await.unwrap();
        poll_until("w knows the cluster", async || self.client('w').get("0").await.is_ok()).await;
        let old = self.wipe("abc").await;
        sleep(SETTLE_TIME).await;
        self.stop("w").await;
        old
    }

    /// Creates a register bucket with one key, and returns the key's version.
    async fn write_register(&self) -> RegisterVersion {
        let kind = Some(BucketKind::Register);
        let bucket = BucketSettings { name: "locks".to_owned(), kind, ..BucketSettings::default() };
        self.client('a').admin().create_bucket(bucket).await.unwrap();
        self.client('a').bucket("locks").write("lock", "held").await.unwrap()
    }

    /// Returns the names of the replicas of the first key, and the name of a node that is no such replica.
    async fn locate_first_key(&self) -> (Vec<char>, char) {
        let location = self.client('a').locate("0").await.unwrap();
        let letter = |name: &String| name.parse().unwrap();
        (location.owners.iter().map(letter).collect(), letter(&location.fallbacks[0]))
    }

    fn client(&self, name: char) -> Client {
        Client::in_process(self.nodes.node(&name.to_string()).unwrap().in_process())
    }

    async fn status(&self) -> ClusterStatus {
        let (_, node) = self.nodes.running().next().unwrap();
        Client::in_process(node.in_process()).admin().status().await.unwrap()
    }

    async fn wait_until_healthy(&self) {
        let deadline = Instant::now() + TIMEOUT;
        while let status = self.status().await
            && status.health() != ClusterHealth::Healthy
        {
            assert!(Instant::now() < deadline, "{status:?}");
            sleep(Duration::from_millis(100)).await;
        }
    }

    async fn is_ready(&self, name: char) -> bool {
        self.client(name).admin().ready().await.is_ok()
    }

    async fn wait_until_ready(&self, name: char) {
        poll_until("the node is ready", async || self.is_ready(name).await).await;
    }

    /// Reads all keys through `name`, and returns for each whether it was found.
    async fn read_all(&self, name: char, level: Consistency) -> Vec<Result<bool, RequestError>> {
        let mut results = Vec::new();
        for key in 0..KEYS {
            let read = self.client(name).get(key.to_string()).consistency(level).await;
            results.push(read.map(|read| !read.siblings.is_empty()));
        }
        results
    }

    async fn assert_all_found(&self, name: char) {
        let results = self.read_all(name, Consistency::One).await;
        assert!(results.iter().all(|result| matches!(result, Ok(true))), "{results:?}");
    }
}

fn assert_names_the_loss(error: &RequestError) {
    assert!(error.to_string().contains("lost"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn replacing_each_directory_once_the_last_node_is_ready_loses_nothing() {
    let mut cluster = Cluster::new("abc", 3).await;
    let version = cluster.write_register().await;
    for name in "abc".chars() {
        cluster.wipe(&name.to_string()).await;
        cluster.wait_until_ready(name).await;
    }
    cluster.wait_until_healthy().await;
    cluster.assert_all_found('c').await;
    assert!(cluster.client('c').bucket("locks").write("lock", "free").await.unwrap() > version);
}

#[tokio::test(start_paused = true)]
async fn members_that_cannot_vote_again_copy_the_registers_before_they_are_ready() {
    let mut cluster = Cluster::new("abc", 3).await;
    let version = cluster.write_register().await;
    sleep(SETTLE_TIME).await;
    for names in ["ab", "c"] {
        cluster.wipe(names).await;
        for name in names.chars() {
            cluster.wait_until_ready(name).await;
        }
    }
    let client = cluster.client('a');
    client.bucket("locks").read("lock").await.unwrap_err();
    client.admin().recover(false).await.unwrap();
    poll_until("the registers are recovered", async || {
        client.admin().salvage_registers(false).await.is_ok_and(|partitions| !partitions.is_empty())
    })
    .await;
    cluster.wait_until_healthy().await;
    let found = client.bucket("locks").read("lock").await.unwrap().unwrap();
    assert!(found.value == "held" && found.version >= version, "{found:?}");
}

#[tokio::test(start_paused = true)]
async fn member_is_ready_once_it_has_one_copy_although_a_replica_is_down() {
    let mut cluster = Cluster::new("abc", 3).await;
    cluster.stop("c").await;
    for name in "ab".chars() {
        cluster.wipe(&name.to_string()).await;
        cluster.wait_until_ready(name).await;
        assert_eq!(cluster.nodes.node(&name.to_string()).unwrap().store().len(), KEYS as u64);
    }
}

#[tokio::test(start_paused = true)]
async fn reads_fail_and_members_are_unready_while_the_only_complete_replica_is_down() {
    let mut cluster = Cluster::new("abcd", 3).await;
    cluster.stop("c").await;
    cluster.wipe("ab").await;
    sleep(SETTLE_TIME).await;
    // The state survives a restart.
    cluster.stop("a").await;
    cluster.start("a").await;
    sleep(SETTLE_TIME).await;
    assert!(!cluster.is_ready('a').await && !cluster.is_ready('b').await);
    for level in [Consistency::One, Consistency::Quorum] {
        let (found, failed): (Vec<_>, Vec<_>) =
            cluster.read_all('d', level).await.into_iter().partition(Result::is_ok);
        assert!(!failed.is_empty() && found.into_iter().all(Result::unwrap));
        failed.into_iter().for_each(|result| assert_names_the_loss(&result.unwrap_err()));
    }
    assert!(cluster.client('d').admin().accept_lost_partitions(false).await.unwrap().is_empty());

    cluster.start("c").await;
    cluster.wait_until_ready('a').await;
    cluster.assert_all_found('a').await;
}

#[tokio::test(start_paused = true)]
async fn lost_partitions_reject_requests_until_the_old_directories_return() {
    let mut cluster = Cluster::new("abc", 3).await;
    let old = cluster.wipe_all_replicas().await;
    assert!(cluster.is_ready('a').await);
    let status = cluster.status().await;
    assert_eq!(status.health(), ClusterHealth::Degraded);
    assert!(status.warnings.concat().contains("4 partitions are lost"), "{status:?}");
    let client = cluster.client('b');
    for error in [
        client.get("0").consistency(Consistency::One).await.unwrap_err(),
        client.get("0").await.unwrap_err(),
        client.get("0").strict(true).await.unwrap_err(),
        client.get("0").local(true).await.unwrap_err(),
        client.get("0").strict(true).max_staleness(Duration::from_secs(5)).await.unwrap_err(),
        client.session(Guarantees::CAUSAL).get("0").await.unwrap_err(),
        client.put("0", "new").await.unwrap_err(),
    ] {
        assert_names_the_loss(&error);
    }
    for level in [Consistency::One, Consistency::Quorum] {
        let page = client.consistency(level).list("").await.unwrap();
        assert!(page.incomplete.is_some_and(|reason| reason.contains("lost")), "{level:?}");
    }

    cluster.stop("abc").await;
    cluster.directories = old;
    cluster.start("abc").await;
    cluster.wait_until_healthy().await;
    cluster.assert_all_found('b').await;
}

#[test]
fn replicas_that_have_all_lost_their_directories_do_not_complete_each_other() {
    let finds_absent_key = || {
        virtual_time_runtime().block_on(Box::pin(async {
            let mut cluster = Cluster::new("abc", 3).await;
            cluster.wipe_all_replicas().await;
            cluster.read_all('a', Consistency::Quorum).await.iter().any(|result| matches!(result, Ok(false)))
        }))
    };
    assert!(!finds_absent_key());
    assert!(SafetyRule::KnowLostDirectory.with_disabled(finds_absent_key));
}

#[tokio::test(start_paused = true)]
async fn move_does_not_hide_a_lost_partition_and_an_operator_can_accept_the_loss() {
    let mut cluster = Cluster::new("abc", 1).await;
    let (replicas, other) = cluster.locate_first_key().await;
    let name = replicas[0].to_string();
    cluster.wipe(&name).await;
    cluster.wait_until_ready(replicas[0]).await;
    let client = cluster.client(other);
    let leave = RingChange { leave: vec![name.clone()], ..RingChange::default() };
    client.admin().change_ring(leave).await.unwrap();
    sleep(SETTLE_TIME).await;
    let results = cluster.read_all(other, Consistency::One).await;
    let lost_keys = results.iter().filter(|result| result.is_err()).count();
    assert!(lost_keys > 0 && !results.iter().any(|result| matches!(result, Ok(false))), "{results:?}");

    let lost = client.admin().accept_lost_partitions(true).await.unwrap();
    assert_eq!(client.admin().accept_lost_partitions(false).await.unwrap(), lost);
    cluster.nodes.node(&name).unwrap().decommissioned().await;
    cluster.stop(&name).await;
    cluster.wait_until_healthy().await;
    let results = cluster.read_all(other, Consistency::One).await;
    assert_eq!(results.into_iter().filter(|result| !result.as_ref().unwrap()).count(), lost_keys);
}

#[tokio::test(start_paused = true)]
async fn removing_the_last_complete_replica_accepts_the_loss() {
    let mut cluster = Cluster::new("abcde", 2).await;
    let (replicas, other) = cluster.locate_first_key().await;
    let (dead, wiped) = (replicas[0].to_string(), replicas[1]);
    cluster.stop(&dead).await;
    cluster.wipe(&wiped.to_string()).await;
    sleep(SETTLE_TIME).await;
    assert!(!cluster.is_ready(wiped).await);
    let remove = RingChange { remove: vec![dead], ..RingChange::default() };
    let client = cluster.client(other);
    client.admin().change_ring(remove.clone()).await.unwrap_err();
    client.admin().change_ring(RingChange { data_is_lost: true, ..remove }).await.unwrap();
    cluster.wait_until_healthy().await;
}

#[tokio::test(start_paused = true)]
async fn restarted_node_is_ready_without_a_majority_of_the_voters() {
    let mut cluster = Cluster::new("abc", 3).await;
    cluster.stop("abc").await;
    cluster.start("a").await;
    assert!(cluster.is_ready('a').await);
    cluster.assert_all_found('a').await;
}
