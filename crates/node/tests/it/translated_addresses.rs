//! Nodes behind a load balancer or another translation of addresses.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::SocketAddr;
use std::sync::Arc;

use chinwag_client::Client;
use chinwag_node::membership::Partitions;
use chinwag_node::storage::MemoryEngine;
use tokio::net::UdpSocket;
use tokio::sync::watch;

use crate::support::{credential, poll_until, quiet_config, start, until_converged};

/// Starts a UDP proxy that pins each source port to a backend. Returns the proxy's address, and a sender that sets
/// the backend for new source ports.
async fn start_proxy(backend: SocketAddr) -> (SocketAddr, watch::Sender<SocketAddr>) {
    let bind = async || Arc::new(UdpSocket::bind("127.0.0.1:0").await.unwrap());
    let front = bind().await;
    let address = front.local_addr().unwrap();
    let (sender, backend) = watch::channel(backend);
    tokio::spawn(async move {
        let mut flows = BTreeMap::new();
        let mut buffer = vec![0; 1 << 16];
        while let Ok((length, source)) = front.recv_from(&mut buffer).await {
            if let Entry::Vacant(flow) = flows.entry(source) {
                let back = bind().await;
                tokio::spawn(relay_responses(back.clone(), front.clone(), source));
                flow.insert((back, *backend.borrow()));
            }
            let (back, target) = &flows[&source];
            back.send_to(&buffer[..length], target).await.ok();
        }
    });
    (address, sender)
}

async fn relay_responses(back: Arc<UdpSocket>, front: Arc<UdpSocket>, source: SocketAddr) {
    let mut buffer = vec![0; 1 << 16];
    while let Ok((length, _)) = back.recv_from(&mut buffer).await {
        front.send_to(&buffer[..length], source).await.ok();
    }
}

#[tokio::test]
async fn client_leaves_a_dead_node_behind_a_load_balancer_that_pins_flows() {
    let a = start(quiet_config("a", 1, &[]), Arc::new(MemoryEngine::new())).await;
    let b = start(quiet_config("b", 1, &[]), Arc::new(MemoryEngine::new())).await;
    let (address, backend) = start_proxy(a.address()).await;
    let client = Client::new(&[address], &credential()).unwrap();
    let reaches = async |name: &str| client.members().await.is_ok_and(|members| members[0].name == name);
    poll_until("the client reaches a", async || reaches("a").await).await;
    backend.send_replace(b.address());
    a.shutdown().await.unwrap();
    poll_until("the client reaches b", async || reaches("b").await).await;
}

#[tokio::test]
async fn cluster_forms_although_the_seeds_are_not_the_advertised_addresses() {
    let mut nodes = Vec::new();
    let mut seeds = Vec::new();
    for name in ["a", "b", "c"] {
        let mut config = quiet_config(name, 3, &[]);
        config.parameters.partitions = Partitions::new(4).unwrap();
        config.more_seeds = true;
        let node = start(config, Arc::new(MemoryEngine::new())).await;
        seeds.push(Some(start_proxy(node.address()).await.0));
        nodes.push(node);
    }
    for node in &nodes {
        node.join(seeds.clone()).await;
    }
    assert!(nodes[1].init_cluster().await.unwrap());
    until_converged(&Vec::from_iter(&nodes)).await;
}
