//! Test helpers: sockets on ephemeral ports, and waiting for conditions.

use chinwag_fuzz_net::{FaultTable, FaultySocket};
use quinn::{AsyncUdpSocket, Runtime, TokioRuntime};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// The timeout after which a test fails. It is far longer than any expected wait.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Binds a plain socket to an ephemeral port.
pub(crate) fn bare_socket() -> (Arc<dyn AsyncUdpSocket>, SocketAddr) {
    let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap();
    (TokioRuntime.wrap_udp_socket(socket).unwrap(), address)
}

/// Binds a faulty socket of `node` to an ephemeral port.
pub(crate) fn faulty_socket(table: &FaultTable, node: &str) -> (Arc<FaultySocket>, SocketAddr) {
    let (socket, address) = bare_socket();
    (FaultySocket::wrap(socket, table, node).unwrap(), address)
}

/// Waits until `condition` holds.
pub(crate) async fn until(description: &str, mut condition: impl FnMut() -> bool) {
    let wait = async {
        while !condition() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, wait).await.unwrap_or_else(|_| panic!("still not: {description}"));
}
