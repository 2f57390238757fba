//! Tests that datagrams grow beyond Ethernet's MTU on a path that supports it, such as the loopback
//! interface.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use chinwag_client::EndpointKind;
use chinwag_client::client::quic_config;
use chinwag_node::storage::MemoryEngine;

use super::support::{credential, quiet_config, start, until};

#[tokio::test]
async fn client_discovers_jumbo_mtu() {
    let node = start(quiet_config("a", 1, &[]), Arc::new(MemoryEngine::new())).await;
    let endpoint = quinn::Endpoint::client(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).unwrap();
    let config = quic_config(&credential()).unwrap();
    let connection = endpoint
        .connect_with(config, node.address(), EndpointKind::Member.server_name())
        .unwrap()
        .await
        .unwrap();
    until("datagrams have grown", || connection.stats().path.current_mtu > 6000).await;
    node.shutdown().await.unwrap();
}
