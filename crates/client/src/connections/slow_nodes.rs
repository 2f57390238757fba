//! Detects slow nodes, so that the routing table can choose other coordinators.
//!
//! A put that may have arrived is never sent to a second node, so a slow coordinator must be known in advance. A late
//! response does not prove that the coordinator is slow, because the coordinator may have waited for a replica. The client
//! therefore probes the coordinator of a late request with a request that needs no other node.

use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use chinwag_protocol::wire::RoutingRequest;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{ConnectionManager, NodeConnection};

/// A request is late after this time. A node is slow if a probe takes this much longer than two round trips to the
/// nearest node.
const SLOW_MARGIN: Duration = Duration::from_millis(100);
/// The pause between two probes of a node.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

impl ConnectionManager {
    /// Waits until `deadline` for the `response` of `node` to a get or a put, and probes the node if the response is late.
    pub(crate) async fn probe_if_late<T>(
        self: &Arc<Self>,
        node: &Arc<NodeConnection>,
        deadline: Instant,
        response: impl Future<Output = T>,
    ) -> Result<T, Elapsed> {
        let mut response = pin!(response);
        if self.replicas.is_some() {
            if let Ok(response) = timeout_at(deadline.min(Instant::now() + SLOW_MARGIN), &mut response).await
            {
                return Ok(response);
            }
            if !node.is_probed.swap(true, Relaxed) {
                tokio::spawn(probe_while_slow(Arc::downgrade(self), node.clone()));
            }
        }
        timeout_at(deadline, response).await
    }

    /// Records and returns whether `node` is slow. A closed connection does not count as slow, so that the node can be
    /// connected again.
    async fn probe(&self, node: &NodeConnection) -> bool {
        let Some(replicas) = &self.replicas else { return false };
        let round_trip = node.connection.min_rtt();
        let nearest =
            replicas.lock().connected.values().map(|it| it.connection.min_rtt()).fold(round_trip, Ord::min);
        let is_slow =
            timeout(2 * nearest + SLOW_MARGIN, node.call(&RoutingRequest::Ready.into())).await.is_err();
        replicas.lock().routes.set_slow(node.address, is_slow);
        is_slow
    }
}

/// Probes `node` until it responds in time, or until the client is dropped.
async fn probe_while_slow(manager: Weak<ConnectionManager>, node: Arc<NodeConnection>) {
    let mut is_slow = true;
    while is_slow && let Some(manager) = manager.upgrade() {
        is_slow = manager.probe(&node).await;
        drop(manager);
        sleep(PROBE_INTERVAL).await;
    }
    node.is_probed.store(false, Relaxed);
}
