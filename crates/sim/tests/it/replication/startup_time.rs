//! Tests of how a starting node with a wrong wall clock learns cluster time. Each schedule runs with and without
//! the rule that it tests.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chinwag_client::Consistency;
use chinwag_fuzz_net::{ClockOffset, NodeSelector};
use chinwag_node::{Bucket, BucketKind, Buckets, SocketFactory};
use chinwag_safety::SafetyRule;
use chinwag_sim::virtual_time_runtime;
use tokio::time::sleep;

use crate::support::RestartableCluster;

/// Asserts that `goes_wrong` returns true only without `rule`. The schedule starts on three nodes with an LWW
/// bucket, just after `b` has crashed and its wall clock has been set back by an hour.
fn assert_rule_needed(rule: SafetyRule, goes_wrong: impl AsyncFn(&mut RestartableCluster) -> bool) {
    let play = || {
        virtual_time_runtime().block_on(async {
            let buckets =
                Buckets::new(vec![Bucket { kind: BucketKind::Lww, ..Bucket::new("default") }]).unwrap();
            let mut cluster =
                RestartableCluster::start(&["a", "b", "c"], |config| config.buckets = buckets.clone()).await;
            // New nodes exchange their member lists more often than they do later.
            sleep(Duration::from_secs(120)).await;
            cluster.nodes.kill("b").await.unwrap();
            cluster.nodes.set_clock("b", ClockOffset::from_nanos(-3_600_000_000_000));
            goes_wrong(&mut cluster).await
        })
    };
    assert!(!play(), "the schedule fails with all rules");
    assert!(rule.with_disabled(play), "the schedule passes without {rule:?}");
}

fn isolate(cluster: &RestartableCluster, name: &str) {
    let node = NodeSelector::nodes([name]);
    cluster.nodes.network().block(&node, &NodeSelector::All);
    cluster.nodes.network().block(&NodeSelector::All, &node);
}

#[cfg(feature = "long")]
#[test]
fn later_write_wins_although_the_only_reachable_peer_does_not_know_the_time() {
    assert_rule_needed(SafetyRule::TimestampsAwaitAgreement, async |cluster| {
        cluster.nodes.kill("c").await.unwrap();
        cluster.wait_until_down("b").await;
        cluster.wait_until_down("c").await;
        isolate(cluster, "a");
        cluster.client("a").put("key", "earlier").consistency(Consistency::One).await.unwrap();
        cluster.restart(&["b", "c"]).await;
        sleep(Duration::from_secs(2)).await;
        let is_acknowledged =
            cluster.client("b").put("key", "later").consistency(Consistency::One).await.is_ok();
        cluster.nodes.network().heal();
        cluster.wait_until_stable().await;
        let read = cluster.client("a").get("key").consistency(Consistency::All).await.unwrap();
        is_acknowledged && read.siblings[0].value != "later"
    });
}

/// Binds gossip to a port that the peers do not know, as a restarted process does by default.
#[derive(Debug)]
struct NewGossipPort {
    sockets: Arc<dyn SocketFactory>,
    listen: SocketAddr,
}

impl SocketFactory for NewGossipPort {
    fn bind(
        &self,
        mut address: SocketAddr,
        runtime: &dyn quinn::Runtime,
    ) -> io::Result<Arc<dyn quinn::AsyncUdpSocket>> {
        if address != self.listen {
            address.set_port(0);
        }
        self.sockets.bind(address, runtime)
    }
}

#[cfg(feature = "long")]
#[test]
fn wiped_node_with_an_unreachable_seed_learns_the_time_from_a_peer_that_connects() {
    assert_rule_needed(SafetyRule::TimeFromInboundPeers, async |cluster| {
        isolate(cluster, "a");
        cluster.nodes.wipe("b").unwrap();
        let config = cluster.configs["b"].clone();
        let listen = config.listen;
        let starting = cluster.nodes.start_with(config, |environment| {
            environment.sockets = Arc::new(NewGossipPort { sockets: environment.sockets.clone(), listen });
        });
        Box::pin(starting).await.unwrap();
        // The first request only reveals that the connection from before the crash is closed.
        for _ in 0..2 {
            cluster.client("c").get("key").timeout(Duration::from_millis(100)).await.ok();
            sleep(Duration::from_millis(100)).await;
        }
        let wiped = cluster.nodes.node("b").unwrap();
        assert_eq!(wiped.members().len(), 1, "gossip has not yet introduced a peer");
        !wiped.knows_cluster_time()
    });
}
