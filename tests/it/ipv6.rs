//! Tests of nodes with IPv6 sockets.

use std::net::UdpSocket;

use crate::cluster::TestCluster;
use crate::http::curl;

/// A socket with this address sees its IPv4 peers as a socket on `[::]` does, but listens only on loopback.
const DUAL_STACK: &str = "[::ffff:127.0.0.1]:0";
const IPV6: &str = "[::1]:0";

#[cfg(feature = "long")]
#[tokio::test]
async fn nodes_with_ipv6_sockets_serve_both_address_families() {
    UdpSocket::bind(IPV6).expect("the long suite needs a loopback interface with IPv6");
    for [first, second] in [[IPV6, IPV6], ["127.0.0.1:0", DUAL_STACK]] {
        let mut cluster = TestCluster::empty().await;
        cluster.add_at("a", first.parse().unwrap(), &["--n", "2"]).await;
        let seed = cluster.address("a").to_string();
        cluster
            .add_at("b", second.parse().unwrap(), &["--n", "2", "--seed-node", &seed, "--http", first])
            .await;
        cluster.wait_until_all_alive().await;
        cluster.wait_until_stable().await;
        cluster.run("a", &["put", "k", "v", "--consistency", "all"]).await.text();
        assert_eq!(curl(&format!("{}/v1/buckets/default/raw/k", cluster.url("b")), &[]).await.text(), "v");

        // Only a gossip datagram can tell `a` that `b` has left.
        cluster.interrupt("b").await;
        cluster.wait_until_seen_as("b", "left").await;
    }
}
