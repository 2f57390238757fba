//! Tests of the cluster version. A node of an earlier release is simulated by a node that announces its protocol level.

use std::collections::BTreeMap;
use std::time::Duration;

use chinwag_client::Client;
use chinwag_client::Consistency::{All, One};
use chinwag_client::admin::{BucketSettings, ClusterStatus};
use chinwag_node::membership::{Name, Partitions, Tokens};
use chinwag_node::topology::ClusterVersion::{self, V0_5, V0_6};
use chinwag_node::{Config, Node};
use chinwag_sim::SimCluster;
use tokio::time::timeout;

use crate::support::{poll_until, without_delete_retention};

const MEMBERS: [&str; 3] = ["a", "b", "c"];

/// A cluster with one partition and no delete retention.
struct Cluster {
    nodes: SimCluster,
    clients: BTreeMap<String, Client>,
    configure: fn(&mut Config),
}

impl Cluster {
    async fn start(release: ClusterVersion, configure: fn(&mut Config)) -> Self {
        let mut nodes = SimCluster::new(1);
        for name in MEMBERS {
            nodes.address(name);
        }
        let mut cluster = Self { clients: nodes.connect().unwrap(), nodes, configure };
        for name in MEMBERS {
            cluster.start_node(name, release).await;
            cluster.nodes.node("a").unwrap().init_cluster().await.unwrap();
        }
        cluster.wait_until_stable(release).await;
        cluster
    }

    /// Starts a cluster at version 0.5, and restarts all members with the new release.
    async fn upgraded() -> Self {
        let mut cluster = Self::start(V0_5, |_| ()).await;
        for name in MEMBERS {
            cluster.restart(name, V0_6).await;
        }
        cluster
    }

    async fn start_node(&mut self, name: &str, release: ClusterVersion) -> &Node {
        let mut config = Config::new(Name::new(name).unwrap(), self.nodes.address(name));
        config.seeds = vec![self.nodes.address("a")];
        config.parameters.partitions = Partitions::new(1).unwrap();
        config.buckets = without_delete_retention();
        (self.configure)(&mut config);
        Box::pin(self.nodes.start_with(config, |it| it.tls.protocol_level = release.protocol_level()))
            .await
            .unwrap()
    }

    /// Restarts a member of a cluster at version 0.5.
    async fn restart(&mut self, name: &str, release: ClusterVersion) {
        self.nodes.stop(name).await.unwrap();
        self.start_node(name, release).await;
        self.wait_until_stable(V0_5).await;
    }

    /// Waits until all members know each other, and asserts that they have `version`.
    async fn wait_until_stable(&self, version: ClusterVersion) {
        for name in MEMBERS {
            let node = self.nodes.node(name).unwrap();
            poll_until("the cluster is stable", async || {
                let configuration = node.configuration();
                let has_voters = configuration.id().epoch() > 0 && configuration.voters().count() == 3;
                has_voters && node.is_stable() && self.status(name).await.unsafe_to_stop.is_empty()
            })
            .await;
            assert_eq!(node.configuration().version(), version, "{name}");
        }
    }

    async fn status(&self, name: &str) -> ClusterStatus {
        self.clients[name].admin().probed_status().await.unwrap()
    }

    async fn assert_upgrade_fails(&self, name: &str, expected: &str) {
        let error = self.clients[name].admin().upgrade().await.unwrap_err();
        assert!(error.to_string().ends_with(expected) && error.hint().is_some(), "{error}");
        let status = self.status(name).await;
        assert_eq!((status.version.as_deref(), status.available_version), (Some("0.5"), None));
    }
}

fn list_members(config: &mut Config) {
    config.initial_members = MEMBERS.map(|name| (Name::new(name).unwrap(), Tokens::default())).into();
}

#[tokio::test(start_paused = true)]
async fn version_is_raised_only_on_request_and_only_if_all_members_support_it() {
    let mut cluster = Cluster::upgraded().await;
    let bucket = BucketSettings { name: "new".to_owned(), ..BucketSettings::default() };
    cluster.clients["a"].admin().create_bucket(bucket).await.unwrap();
    assert_eq!(cluster.status("a").await.available_version.unwrap(), "0.6");

    cluster.nodes.stop("c").await.unwrap();
    cluster.assert_upgrade_fails("a", "are not responding: c").await;
    cluster.start_node("c", V0_5).await;
    cluster.wait_until_stable(V0_5).await;
    cluster.assert_upgrade_fails("a", "run an older release: c").await;
    assert_eq!(cluster.clients["c"].admin().upgrade().await.unwrap().version.unwrap(), "0.5");

    cluster.restart("c", V0_6).await;
    let status = cluster.clients["a"].admin().upgrade().await.unwrap();
    assert_eq!((status.version.as_deref(), status.available_version), (Some("0.6"), None));
    assert_eq!(cluster.clients["b"].admin().upgrade().await.unwrap().epoch, status.epoch);
    cluster.wait_until_stable(V0_6).await;
}

#[tokio::test(start_paused = true)]
async fn new_cluster_rejects_an_old_node() {
    let mut cluster = Cluster::start(V0_6, list_members).await;
    cluster.configure = |_| ();
    let old = cluster.start_node("d", V0_5).await;
    let failure = timeout(Duration::from_secs(10), old.failure()).await.unwrap();
    assert!(failure.to_string().contains("upgrade this node to release 0.6"), "{failure}");
    assert_eq!(cluster.status("a").await.members.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn old_node_that_waits_to_join_is_excluded_by_the_new_version() {
    let mut cluster = Cluster::upgraded().await;
    cluster.configure = |config| config.placement.joins_manually = true;
    let old = Client::in_process(cluster.start_node("d", V0_5).await.in_process());
    poll_until("d serves requests", async || old.put("k", "v").await.is_ok()).await;

    let warnings = cluster.clients["a"].admin().upgrade().await.unwrap().warnings;
    assert!(warnings.iter().any(|it| it.starts_with("d runs a release that is older")), "{warnings:?}");
    old.put("k", "v").await.unwrap_err();
    assert_eq!(cluster.nodes.node("d").unwrap().configuration().version(), V0_5);
}

#[tokio::test(start_paused = true)]
async fn upgraded_node_that_has_lost_its_disk_adopts_the_old_version() {
    for configure in [list_members, |_: &mut Config| ()] {
        let mut cluster = Cluster::start(V0_5, configure).await;
        let id = cluster.status("a").await.cluster;
        cluster.nodes.kill("a").await.unwrap();
        cluster.nodes.wipe("a").unwrap();
        cluster.start_node("a", V0_6).await;
        cluster.wait_until_stable(V0_5).await;
        assert_eq!(cluster.status("a").await.cluster, id);
    }
}

#[tokio::test(start_paused = true)]
async fn context_from_a_node_that_restarted_in_an_outage_covers_all_attempts() {
    for mut cluster in [Cluster::upgraded().await, Cluster::start(V0_6, |_| ()).await] {
        cluster.nodes.stop("c").await.unwrap();
        cluster.nodes.network().partition(["ab", "c"].map(|side| side.chars().map(String::from)));
        cluster.start_node("c", V0_6).await;
        let [a, c] = ["a", "c"].map(|name| &cluster.clients[name]);
        a.put("k", "draft").idempotency_key(7).await.unwrap();
        let retried = c.put("k", "draft").idempotency_key(7).consistency(One).await.unwrap();
        a.put("k", "final").context(retried.context).await.unwrap();

        cluster.nodes.network().heal();
        poll_until("a reaches c", async || a.get("k").consistency(All).await.is_ok()).await;
        let siblings = a.get("k").consistency(All).await.unwrap().siblings;
        assert_eq!(Vec::from_iter(siblings.into_iter().map(|it| it.value)), ["final"]);
    }
}
