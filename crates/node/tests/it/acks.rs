//! Tests which connections a node asks for prompt acknowledgements.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use chinwag_client::EndpointKind;
use chinwag_client::client::quic_config;
use chinwag_node::storage::MemoryEngine;
use chinwag_protocol::frame::Caller;
use chinwag_protocol::ids::initial_id_provider;
use chinwag_protocol::wire::{Request, RoutingRequest};
use rand::SeedableRng;
use rand::rngs::StdRng;

use super::support::{credential, quiet_config, start};

#[tokio::test]
async fn only_marked_clients_of_a_node_with_many_connections_delay_their_acks() {
    let node = start(quiet_config("a", 1, &[]), Arc::new(MemoryEngine::new())).await;
    let endpoint = quinn::Endpoint::client(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).unwrap();
    let marked = quic_config(&credential()).unwrap();
    // Peers have entirely random ids.
    let mut unmarked = marked.clone();
    unmarked.initial_dst_cid_provider(initial_id_provider(&mut StdRng::seed_from_u64(1)));

    let mut connections = Vec::new();
    for (config, is_prompt) in
        std::iter::repeat_n((&marked, true), 32).chain([(&marked, false), (&unmarked, true)])
    {
        let connecting =
            endpoint.connect_with(config.clone(), node.address(), EndpointKind::Member.server_name());
        let connection = connecting.unwrap().await.unwrap();
        let (send, recv) = connection.open_bi().await.unwrap();
        let (caller, driver) = Caller::new(connection.clone(), send, recv, None);
        tokio::spawn(driver);
        caller.request(&Request::Routing(RoutingRequest::Ready)).await.unwrap();
        assert_eq!(connection.stats().frame_rx.ack_frequency > 0, is_prompt, "after {}", connections.len());
        connections.push(connection);
    }
    node.shutdown().await.unwrap();
}
