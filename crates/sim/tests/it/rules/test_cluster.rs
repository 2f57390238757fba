//! A test cluster of complete nodes on a simulated network, controlled step by step. It has one partition
//! with one key. The nodes `a`, `b` and `c` own it, `d`, `e` and `f` follow in ring order, and `1` to `5` are
//! the voters of the configuration. A set of nodes is written as one string, such as `"abc"`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chinwag_client::admin::RingChange;
use chinwag_client::{Client, Consistency};
use chinwag_fuzz_net::NodeSelector;
use chinwag_node::membership::{Name, Partitions, Position, Tokens};
use chinwag_node::{Config, Environment, Node, ReadRepair, RepairConfig};
use chinwag_sim::SimCluster;
use tokio::time::sleep;

use crate::support::{DiskState, ManualClock, TestDisk, without_delete_retention};

pub(crate) const ALL: &str = "abcdef12345";
const VOTERS: &str = "12345";
/// A virtual time long enough for everything possible to happen, including the detection of a crashed node.
const SETTLE_TIME: Duration = Duration::from_secs(30);

pub(crate) struct ScriptedCluster {
    pub(crate) nodes: SimCluster,
    clients: BTreeMap<String, Client>,
    hinted_handoff: bool,
    pub(crate) disks: BTreeMap<char, Arc<TestDisk>>,
    /// The clocks that nodes get at their next start, in place of the true time.
    pub(crate) clocks: BTreeMap<char, Arc<ManualClock>>,
}

fn names(nodes: &str) -> Vec<String> {
    nodes.chars().map(String::from).collect()
}

impl ScriptedCluster {
    /// Starts all nodes and lets them settle. Read repair and anti-entropy are disabled, so that a write
    /// stays on the replicas that received it.
    pub(crate) async fn new(hinted_handoff: bool) -> Self {
        let nodes = SimCluster::new(1);
        nodes.network().set_links(
            &NodeSelector::All,
            &NodeSelector::All,
            toml::from_str("latency = '2ms'").unwrap(),
        );
        let mut cluster = Self {
            nodes,
            clients: BTreeMap::new(),
            hinted_handoff,
            disks: BTreeMap::new(),
            clocks: BTreeMap::new(),
        };
        cluster.start(ALL).await;
        cluster.clients = cluster.nodes.connect().unwrap();
        let voters: String =
            cluster.status().await.members.into_iter().filter(|it| it.is_voter).map(|it| it.name).collect();
        assert_eq!(voters, VOTERS);
        cluster
    }

    pub(crate) async fn start(&mut self, nodes: &str) {
        self.start_without_settling(nodes).await;
        sleep(SETTLE_TIME).await;
    }

    pub(crate) async fn start_without_settling(&mut self, nodes: &str) {
        let name = |node: char| Name::new(node.to_string()).unwrap();
        for node in nodes.chars().rev() {
            let mut address = |node: char| self.nodes.address(&node.to_string());
            let mut config = Config::new(name(node), address(node));
            config.parameters.partitions = Partitions::new(1).unwrap();
            config.initial_members = (0..)
                .zip(ALL.chars())
                .map(|(position, owner)| (name(owner), Tokens::Explicit(vec![Position(position)])))
                .collect();
            config.buckets = without_delete_retention();
            config.seeds = VOTERS.chars().map(address).collect();
            config.repair = RepairConfig {
                read_repair: ReadRepair::Off,
                hinted_handoff: self.hinted_handoff,
                anti_entropy: None,
                ..RepairConfig::default()
            };
            let disk = self.disks.get(&node).map_or_else(Arc::default, |it| it.reopen());
            self.disks.insert(node, disk.clone());
            let clock = self.clocks.get(&node);
            let customize = |environment: &mut Environment| {
                environment.engine = disk.engine();
                if let Some(clock) = clock {
                    environment.clock = clock.applied_to(environment.clock.clone());
                }
            };
            self.nodes.start_with(config, customize).await.unwrap();
        }
    }

    pub(crate) async fn crash(&mut self, nodes: &str) {
        for node in nodes.chars() {
            self.nodes.kill(&node.to_string()).await.unwrap();
        }
        sleep(SETTLE_TIME).await;
    }

    /// Crashes nodes and restarts them with empty disks.
    pub(crate) async fn wipe(&mut self, nodes: &str) {
        self.crash(nodes).await;
        self.disks.retain(|node, _| !nodes.contains(*node));
        self.start(nodes).await;
    }

    /// Makes the disks of exactly these nodes reject all writes, so that the nodes cannot adopt a new
    /// configuration.
    pub(crate) fn freeze_disks(&self, nodes: &str) {
        for (node, disk) in &self.disks {
            disk.set(if nodes.contains(*node) { DiskState::Frozen } else { DiskState::Healthy });
        }
    }

    /// Blocks all links between two sets of nodes, in addition to the links that are already blocked.
    pub(crate) fn partition(&self, left: &str, right: &str) {
        let [left, right] = [left, right].map(|side| NodeSelector::nodes(names(side)));
        self.nodes.network().block(&left, &right);
        self.nodes.network().block(&right, &left);
    }

    /// Heals all links except those between the two sets of nodes, and lets the cluster settle.
    pub(crate) async fn partition_only(&self, left: &str, right: &str) {
        self.nodes.network().heal();
        self.partition(left, right);
        sleep(SETTLE_TIME).await;
    }

    pub(crate) fn client(&self, node: char) -> Client {
        self.clients[&node.to_string()].strict(true)
    }

    pub(crate) fn node(&self, node: char) -> &Node {
        self.nodes.node(&node.to_string()).unwrap()
    }

    pub(crate) async fn status(&self) -> chinwag_client::admin::ClusterStatus {
        self.client('1').admin().probed_status().await.unwrap()
    }

    /// Requests a ring change, and lets it proceed as far as it can.
    pub(crate) async fn change(&self, join: &str, leave: &str, remove: &str) {
        let [join, leave, remove] = [join, leave, remove].map(names);
        self.client('1')
            .admin()
            .change_ring(RingChange { join, leave, remove, data_is_lost: true, dry_run: false })
            .await
            .unwrap();
        sleep(SETTLE_TIME).await;
    }

    pub(crate) async fn leave(&self, nodes: &str) {
        self.change("", nodes, "").await;
    }

    /// Makes nodes leave, but partitions the voters from each other before reads can switch to the new
    /// replicas.
    pub(crate) async fn begin_to_leave(&self, nodes: &str) {
        let partitioning = async {
            while !self.node('1').configuration().is_rebalancing() {
                sleep(Duration::from_millis(1)).await;
            }
            self.partition(VOTERS, VOTERS);
        };
        tokio::join!(self.leave(nodes), partitioning);
    }

    /// Returns true if a put through this node is acknowledged.
    pub(crate) async fn put(&self, coordinator: char, level: Consistency) -> bool {
        self.client(coordinator).put("key", "value").consistency(level).await.is_ok()
    }

    /// Returns whether a get through this node finds a value, or `None` if the get fails.
    pub(crate) async fn finds(&self, coordinator: char, level: Consistency) -> Option<bool> {
        self.client(coordinator)
            .get("key")
            .consistency(level)
            .await
            .ok()
            .map(|result| !result.siblings.is_empty())
    }

    pub(crate) async fn misses(&self, coordinator: char, level: Consistency) -> bool {
        self.finds(coordinator, level).await == Some(false)
    }
}
