//! Tests of the retries and the failover of the client and the gateway. The main fault is a node that
//! executes requests, but whose responses are lost: a request that is wrongly repeated then takes effect
//! twice.

mod client;
mod gateway;

use std::time::Duration;

use chinwag_client::Client;
use chinwag_client::admin::BucketKind;
use chinwag_client::wire::MemberState;
use chinwag_fuzz_net::NodeSelector;

use crate::support::{CLIENT_HOST, SmallCluster, TestNet, until, until_converged};

/// A request timeout within which a client detects a dead connection, which takes at most 13 s.
const LONG_TIMEOUT: Duration = Duration::from_secs(20);

/// Starts a node for each letter of `names`, with N = 3, one partition, and the buckets `typed` and
/// `registers`.
async fn start_cluster(names: &str) -> SmallCluster {
    let cluster = SmallCluster::start(&TestNet::new(), names, 3, 1, 0).await;
    cluster.create("typed", BucketKind::Typed, None).await;
    cluster.create("registers", BucketKind::Register, None).await;
    until_converged(&Vec::from_iter(cluster.nodes.values())).await;
    cluster
}

impl SmallCluster {
    /// Returns a client that knows the addresses of all nodes. Its first contact node is `a`.
    fn application(&self) -> Client {
        self.net.routing_client(&Vec::from_iter(self.nodes.values().map(|node| node.address())))
    }

    /// Returns the node to which clients send register operations and routed requests first.
    async fn first_replica(&self) -> String {
        self.client().locate("key").await.unwrap().owners.remove(0)
    }

    /// Drops all packets from the nodes in `names` to clients. The nodes still receive and execute requests.
    fn drop_responses(&self, names: &str) {
        let nodes = NodeSelector::nodes(names.chars().map(String::from));
        self.net.faults().block(&nodes, &NodeSelector::nodes([CLIENT_HOST]));
    }

    /// Separates a node from its peers, but not from clients, and waits until it considers all peers down.
    async fn isolate(&self, name: &str) {
        let (alone, peers): (Vec<_>, Vec<_>) =
            self.nodes.keys().map(char::to_string).partition(|node| node == name);
        self.net.faults().partition([alone, peers]);
        let node = &self.nodes[&name.parse::<char>().unwrap()];
        until("the node considers its peers down", || {
            node.members().iter().all(|member| member.name == name || member.state == MemberState::Down)
        })
        .await;
    }
}
