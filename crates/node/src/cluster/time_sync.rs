//! The time synchronisation task: asks peers for their time and passes the responses to
//! [`crate::cluster_time::ClusterTime`].

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_protocol::wire::MemberState;
use futures_util::future::join_all;
use parking_lot::Mutex;
use rand::seq::IndexedRandom;
use tokio::time::{Instant, sleep, timeout};

use super::Cluster;
use super::view::ClusterView;
use crate::cluster_time::{FIRST_INTERVAL, SAMPLED_PEERS_MAX, TIME_REQUEST_TIMEOUT, TimeResponse};

/// Compares clocks with peers until the node stops.
pub(crate) async fn run(cluster: Arc<Cluster>) {
    let mut pause = FIRST_INTERVAL;
    loop {
        run_round(&cluster).await;
        pause = cluster.context.cluster_time.pause_after(pause);
        tokio::select! {
            biased;
            () = cluster.context.stop.cancelled() => return,
            () = cluster.context.cluster_time.sync_requested.notified() => pause = FIRST_INTERVAL,
            () = sleep(pause) => {}
        }
    }
}

/// The addresses of the last few peers that connected to this node, collected while cluster time is unknown.
/// A node that lost its disk and cannot reach its seeds knows no members, but can still learn the time from
/// these peers.
#[derive(Debug, Default)]
pub(super) struct InboundPeers(Mutex<VecDeque<SocketAddr>>);

impl Cluster {
    /// Records that a peer has connected from `address`, at which it also accepts requests.
    pub(crate) fn record_inbound_peer(&self, address: SocketAddr) {
        self.inbound_connections.increment();
        if self.context.cluster_time.agreed_ms().is_some() {
            return;
        }
        let mut peers = self.inbound_peers.0.lock();
        peers.retain(|known| *known != address);
        peers.push_front(address);
        peers.truncate(SAMPLED_PEERS_MAX);
        drop(peers);
        self.context.cluster_time.sync_requested.notify_one();
    }

    /// Returns this node's response to a time request.
    pub(crate) fn time_response(&self) -> TimeResponse {
        self.context.cluster_time.time_response(self.me, self.current_peers(&self.view()).len() + 1)
    }

    /// Returns the other members that have not left.
    fn current_peers(&self, view: &ClusterView) -> Vec<NodeId> {
        let others =
            view.listed().filter(|(id, member)| *id != self.me && member.info.state != MemberState::Left);
        others.map(|(id, _)| id).collect()
    }

    /// Chooses the addresses to ask for the time.
    fn time_sources(&self, view: &ClusterView, others: &[NodeId]) -> BTreeSet<SocketAddr> {
        let reachable = others.iter().filter(|it| view.is_reachable(**it));
        let reachable: Vec<SocketAddr> = reachable.filter_map(|it| view.address(*it)).collect();
        let mut sources: BTreeSet<SocketAddr> =
            self.context.with_rng(|rng| reachable.sample(rng, SAMPLED_PEERS_MAX).copied().collect());
        if self.context.cluster_time.agreed_ms().is_none() {
            sources.extend(self.inbound_peers.0.lock().iter());
        }
        sources
    }
}

async fn run_round(cluster: &Cluster) {
    let view = cluster.view();
    let cluster_time = &cluster.context.cluster_time;
    let me = cluster.me;
    let others = cluster.current_peers(&view);
    let began = Instant::now();
    let requests = cluster.time_sources(&view, &others).into_iter().map(|address| async move {
        let response = timeout(TIME_REQUEST_TIMEOUT, cluster.request_time(address)).await.ok()?.ok()?;
        Some((response.node, cluster_time.measure(began, response)))
    });
    let responses = join_all(requests).await.into_iter().flatten().collect();
    // A node that has seeds is not alone, even if it has not met any peer yet.
    let has_seeds = !cluster.other_seeds().is_empty();
    let peer_count = others.len().max(usize::from(has_seeds));
    cluster_time.finish_round(began, &responses, peer_count + 1);
    cluster_time.retain_peers(&others);
    for (member, ahead_ms) in cluster_time.newly_skewed(me) {
        let member = view.name(member);
        let by = Duration::from_millis(ahead_ms.unsigned_abs());
        let way = if ahead_ms > 0 { "ahead of" } else { "behind" };
        if cluster_time.agreed_ms().is_some() {
            tracing::warn!(%member, "its clock is {by:?} {way} the cluster's time: set it");
        } else {
            tracing::warn!(%member, "its clock is {by:?} {way} this member's: one of them is wrong, and too few can say which");
        }
    }
}
