//! Chooses the primary to which a put is forwarded, similarly to Cassandra's dynamic snitch.
//!
//! A forwarded put cannot be sent to a second primary, so a slow primary must be known in advance. QUIC's round-trip
//! time does not include the time that a request waits at the peer. A node therefore pings a key's primaries, but
//! only while a forwarded put is overdue or one of the primaries is slow.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use chinwag_membership::{Name, NodeId};
use chinwag_merkle::ReplicaGroup;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::view::ClusterView;
use super::{PEER_TIMEOUT, Peers};

/// A primary is slow if its response time exceeds twice that of the fastest primary by this margin. Smaller
/// differences keep the order of the preference list, so that the writes of a key have the same coordinator.
const SLOW_MARGIN: Duration = Duration::from_millis(20);
/// The shortest interval between two pings of a peer.
const PING_INTERVAL: Duration = Duration::from_secs(1);

/// The latest ping of each peer.
#[derive(Debug, Default)]
pub(super) struct ResponseTimes(Mutex<BTreeMap<NodeId, LatestPing>>);

#[derive(Debug, Clone, Copy)]
struct LatestPing {
    sent_at: Instant,
    is_pending: bool,
    /// The duration of the last ping that has ended.
    response_time: Option<Duration>,
}

impl Peers {
    /// Returns the reachable primaries of `group`, with those most likely to respond soon first. Among equally
    /// responsive primaries, those in `zone` come first.
    pub(crate) fn primaries_by_responsiveness(
        self: &Arc<Self>,
        view: &ClusterView,
        group: ReplicaGroup,
        zone: Option<&Name>,
    ) -> Vec<NodeId> {
        let mut primaries = view.reachable_primaries(group);
        let fastest = primaries.iter().filter_map(|&node| self.response_time(view, node)).min();
        let mut has_slow_primary = false;
        primaries.sort_by_cached_key(|&node| {
            let slow_time = self
                .response_time(view, node)
                .filter(|&time| fastest.is_some_and(|fastest| time > 2 * fastest + SLOW_MARGIN));
            has_slow_primary |= slow_time.is_some();
            (
                self.is_connection_failing(view, node),
                view.is_suspect(node),
                slow_time,
                view.configuration.zone_of(node) != zone,
            )
        });
        if has_slow_primary {
            self.ping_primaries(group);
        }
        primaries
    }

    /// Waits for the `response` of a primary of `group`, and pings all primaries if that response is overdue.
    pub(crate) async fn ping_if_overdue<T>(
        self: &Arc<Self>,
        group: ReplicaGroup,
        response: impl Future<Output = T>,
    ) -> T {
        let mut response = pin!(response);
        if let Ok(response) = timeout(SLOW_MARGIN, &mut response).await {
            return response;
        }
        self.ping_primaries(group);
        response.await
    }

    /// Returns the time in which `node` is expected to respond, or `None` if that time is unknown.
    fn response_time(&self, view: &ClusterView, node: NodeId) -> Option<Duration> {
        let ping = self.response_times.0.lock().get(&node).copied();
        let measured = ping.and_then(|it| it.response_time).or_else(|| self.round_trip(view, node));
        let waited = ping.filter(|it| it.is_pending).map(|it| it.sent_at.elapsed());
        measured.max(waited)
    }

    fn ping_primaries(self: &Arc<Self>, group: ReplicaGroup) {
        for node in self.view().reachable_primaries(group) {
            let mut pings = self.response_times.0.lock();
            let latest = pings.get(&node).copied();
            if node == self.me
                || latest.is_some_and(|ping| ping.is_pending || ping.sent_at.elapsed() < PING_INTERVAL)
            {
                continue;
            }
            let sent_at = Instant::now();
            pings.insert(
                node,
                LatestPing {
                    sent_at,
                    is_pending: true,
                    response_time: latest.and_then(|it| it.response_time),
                },
            );
            let this = self.clone();
            self.context.tasks.spawn(async move {
                let result = this.context.run_until_cancelled(timeout(PEER_TIMEOUT, this.ping(node))).await;
                let time = if matches!(result, Some(Ok(Ok(())))) { sent_at.elapsed() } else { PEER_TIMEOUT };
                let ping = LatestPing { sent_at, is_pending: false, response_time: Some(time) };
                this.response_times.0.lock().insert(node, ping);
            });
        }
    }
}
