//! The time synchronisation task: asks peers for their time and passes the responses to [`ClusterTime`].

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_protocol::wire::MemberState;
use chinwag_storage::Store;
use futures_util::future::join_all;
use rand::seq::SliceRandom;
use tokio::time::{Instant, sleep, timeout};

use super::Peers;
use super::view::ClusterView;
use crate::cluster_time::{
    ClusterTime, FIRST_INTERVAL, SAMPLED_PEERS_MAX, TIME_REQUEST_TIMEOUT, TimeResponse,
};
use crate::context::NodeContext;

/// Compares clocks with peers until the node stops.
pub(crate) async fn run(context: Arc<NodeContext>, peers: Arc<Peers>, store: Arc<Store>) {
    let mut pause = FIRST_INTERVAL;
    loop {
        run_round(&context, &peers).await;
        context.cluster_time.persist_setback(&store);
        pause = context.cluster_time.pause_after(pause);
        tokio::select! {
            biased;
            () = context.stop.cancelled() => return,
            () = context.cluster_time.sync_requested.notified() => pause = FIRST_INTERVAL,
            () = sleep(pause) => {}
        }
    }
}

/// Returns this node's response to a time request.
pub(crate) fn time_response(cluster_time: &ClusterTime, peers: &Peers) -> TimeResponse {
    cluster_time.time_response(peers.me, other_members(&peers.view(), peers.me).len() + 1)
}

/// Returns the members other than `me` that have not left.
fn other_members(view: &ClusterView, me: NodeId) -> Vec<NodeId> {
    let others = view.listed().filter(|(id, member)| *id != me && member.info.state != MemberState::Left);
    others.map(|(id, _)| id).collect()
}

/// Chooses the addresses to ask for the time.
///
/// Peers with an open connection are preferred, which saves handshakes and gives shorter round trips. One peer
/// is drawn regardless of connections, so that the two sides of a healed network partition mix again.
fn time_sources(
    context: &NodeContext,
    peers: &Peers,
    view: &ClusterView,
    others: &[NodeId],
) -> BTreeSet<SocketAddr> {
    let reachable = others.iter().filter(|it| view.is_reachable(**it));
    let mut candidates: Vec<SocketAddr> = reachable.filter_map(|it| view.address(*it)).collect();
    context.with_rng(|rng| candidates.shuffle(rng));
    if let [_drawn, rest @ ..] = &mut candidates[..] {
        rest.sort_by_cached_key(|&address| !peers.connections.is_open(address));
    }
    candidates.into_iter().take(SAMPLED_PEERS_MAX).chain(context.cluster_time.extra_sources()).collect()
}

async fn run_round(context: &NodeContext, peers: &Peers) {
    let view = peers.view();
    let cluster_time = &context.cluster_time;
    let me = peers.me;
    let others = other_members(&view, me);
    let began = Instant::now();
    let requests = time_sources(context, peers, &view, &others).into_iter().map(|address| async move {
        let response = timeout(TIME_REQUEST_TIMEOUT, peers.request_time(address)).await.ok()?.ok()?;
        Some((response.node, cluster_time.measure(began, response)))
    });
    let responses = join_all(requests).await.into_iter().flatten().collect();
    // A node that has seeds is not alone, even if it has not met any peer yet.
    let has_seeds = !peers.other_seeds().is_empty();
    let peer_count = others.len().max(usize::from(has_seeds));
    let jump_ms = cluster_time.finish_round(
        began,
        &responses,
        peer_count + 1,
        view.configuration.current_members().count(),
    );
    if let Some(jump_ms) = jump_ms {
        log_jump(jump_ms);
    }
    cluster_time.retain_peers(&others);
    for (member, ahead_ms) in cluster_time.newly_skewed(me) {
        let member = view.name(member);
        let by = Duration::from_millis(ahead_ms.unsigned_abs());
        let way = if ahead_ms > 0 { "ahead of" } else { "behind" };
        if cluster_time.agreed_ms().is_some() {
            tracing::warn!(
                %member,
                hint = "synchronize the member's clock",
                "clock skew: the member's clock is {by:?} {way} cluster time"
            );
        } else {
            tracing::warn!(
                %member,
                hint = "check both clocks; too few nodes are available to determine which one is wrong",
                "clock skew: the member's clock is {by:?} {way} this node's clock"
            );
        }
    }
}

/// Logs that cluster time has jumped forward by `jump_ms`, which is negative for a backward jump.
fn log_jump(jump_ms: i64) {
    let by = humantime::format_duration(Duration::from_secs((jump_ms.unsigned_abs() + 500) / 1000));
    let (direction, effect) = if jump_ms > 0 { ("forward", "earlier") } else { ("backward", "later") };
    tracing::warn!(
        jump_ms,
        hint = "if the clocks were not corrected on purpose, check the time source of the nodes",
        "cluster time has jumped {direction} by {by}; existing values with a TTL expire that much {effect}"
    );
}
