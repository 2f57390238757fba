//! Passes a put to another primary while this node's disk is much slower than theirs.
//!
//! The coordinator's own write is a part of every write quorum, so a slow disk would delay each put of its node. A node therefore
//! times its own writes and, while those are slow, the writes that it sends to its peers. It passes a put on if the other primaries
//! alone reach the quorum much sooner, including the extra round trip. The node still stores the put as a replica, and so notices
//! when its disk has recovered.
//!
//! Passing a put on is only an optimization. The node coordinates the put itself whenever the other primary has certainly done nothing.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_storage::StoreKey;
use futures_util::future::{maybe_done, poll_immediate};
use parking_lot::Mutex;
use tokio::sync::RwLock;
use tokio::time::{Instant, timeout};
use tracing::Instrument as _;

use super::Coordinator;
use super::outcomes::Responder;
use super::put::{ForwardOutcome, ValidatedPut};
use crate::cluster::view::{ClusterView, PerReplica};
use crate::replica::write_timer::WriteTimer;

/// A put is passed on only if that saves at least this much time.
const GAIN_MIN: Duration = Duration::from_millis(5);
/// A write waits for one or two syncs, so the times of equal disks can differ by this factor.
const SYNCS_PER_WRITE_MAX: u32 = 2;
/// A peer that has been silent for this long must respond to a ping first. A put that is sent into a network partition has an unknown
/// outcome, and cannot be coordinated here afterwards.
const SILENCE_MAX: Duration = Duration::from_millis(10);

/// The state of a node that may have to pass its puts on.
#[derive(Debug, Default)]
pub(super) struct SlowDiskRouting {
    /// The time in which each peer stores a write, including the round trip. The map is emptied when this node's disk is fast, so
    /// that a slowdown of all disks is not compared with earlier times.
    peers: Mutex<BTreeMap<NodeId, WriteTimer>>,
    /// The keys that have a rerouted put, each with the number of those puts.
    keys: Mutex<BTreeMap<StoreKey, (usize, Arc<KeyRoute>)>>,
}

/// Keeps the puts of one key in order, also when their coordinator changes.
#[derive(Debug, Default)]
struct KeyRoute {
    /// The primary that has got the latest put. The puts take turns with this lock until they are sent.
    primary: tokio::sync::Mutex<Option<NodeId>>,
    /// Each put that waits for that primary holds a read lock.
    in_flight: RwLock<()>,
}

impl SlowDiskRouting {
    /// Records that `peer` has stored the write with `tag`.
    pub(super) fn record_stored(&self, peer: NodeId, tag: u64) {
        if let Some(timer) = self.peers.lock().get_mut(&peer) {
            timer.stop(Some(tag), Duration::ZERO);
        }
    }

    fn enter(&self, key: &StoreKey) -> Arc<KeyRoute> {
        let mut keys = self.keys.lock();
        let (puts, route) = keys.entry(key.clone()).or_default();
        *puts += 1;
        route.clone()
    }

    fn leave(&self, key: &StoreKey) {
        let mut keys = self.keys.lock();
        match keys.get_mut(key) {
            Some((puts @ 2.., _)) => *puts -= 1,
            _ => drop(keys.remove(key)),
        }
    }

    fn with_timer<T>(&self, peer: NodeId, access: impl FnOnce(&mut WriteTimer) -> T) -> T {
        access(self.peers.lock().entry(peer).or_default())
    }
}

impl Coordinator {
    /// Times the `writes` that are about to be sent, each with its tag and its peer, if this node's disk is slow.
    pub(super) fn time_replica_writes(&self, writes: impl Iterator<Item = (u64, NodeId)>) {
        if self.slow_write_time().is_none() {
            return self.routing.peers.lock().clear();
        }
        for (tag, peer) in writes {
            self.routing.with_timer(peer, |timer| timer.start(Some(tag)));
        }
    }

    /// Returns true if `put`, which this node could coordinate, must be [rerouted](Self::reroute).
    pub(super) fn must_reroute(&self, view: &ClusterView, put: &ValidatedPut, responder: &Responder) -> bool {
        // Only the put of a node that is no primary is passed on a second time, so no put can travel in a circle.
        if responder.forwarder().is_some_and(|forwarder| view.is_primary(put.location.group, forwarder)) {
            return false;
        }
        let key = &put.location.key;
        self.routing.keys.lock().contains_key(key)
            || self.faster_primary(view, put).is_some() && !self.busy_keys.has_waiting_writes(key)
    }

    /// Passes `put` to a faster primary, or else coordinates it after the key's earlier puts.
    pub(super) fn reroute(&self, put: ValidatedPut, responder: Responder) {
        let Some(this) = self.this.upgrade() else { return };
        let route = self.routing.enter(&put.location.key);
        let passing = async move {
            let key = put.location.key.clone();
            this.forward_or_coordinate(&route, put, responder).await;
            this.routing.leave(&key);
        };
        self.context.tasks.spawn(passing.in_current_span());
    }

    async fn forward_or_coordinate(&self, route: &KeyRoute, put: ValidatedPut, responder: Responder) {
        let deadline = responder.deadline();
        let mut latest_primary = route.primary.lock().await;
        let mut primary = self.faster_primary(&self.peers.view(), &put);
        if let Some(peer) = primary
            && !self.is_responding(peer, deadline.latest_start_under_load()).await
        {
            primary = None;
        }
        if *latest_primary != primary {
            timeout(deadline.remaining() / 2, route.in_flight.write()).await.ok();
            *latest_primary = primary;
        }
        let Some(primary) = primary else { return self.coordinate_locally(put, responder) };

        let _in_flight = route.in_flight.read().await;
        let is_timed = self.routing.with_timer(primary, |timer| timer.start(None));
        let view = self.peers.view();
        let outcome = {
            let mut response = pin!(maybe_done(self.forward_to(primary, &view, &put, deadline)));
            // The first poll sends the put, after which the key's next put may follow.
            poll_immediate(&mut response).await;
            drop(latest_primary);
            response.as_mut().await;
            response.take_output().expect("the future has completed")
        };
        match outcome {
            ForwardOutcome::Finished(result) => {
                if is_timed && result.is_ok() {
                    let round_trip = self.peers.round_trip(&view, primary).unwrap_or_default();
                    self.routing.with_timer(primary, |timer| timer.stop(None, round_trip));
                }
                self.relay(&put, responder, result);
            }
            ForwardOutcome::NotApplied(_) | ForwardOutcome::NewConfiguration => {
                self.routing.peers.lock().remove(&primary);
                self.coordinate_locally(put, responder);
            }
        }
    }

    /// Coordinates a put that no other primary has applied, unless its bucket has been deleted meanwhile.
    fn coordinate_locally(&self, put: ValidatedPut, responder: Responder) {
        match self.newest_view(&put.location) {
            Ok(view) => self.coordinate(view, put, responder),
            Err(error) => responder.reject(&self.outcomes, error),
        }
    }

    /// Returns true if `peer` has just stored a write, or responds to a ping sooner than this node's disk would.
    async fn is_responding(&self, peer: NodeId, until: Instant) -> bool {
        let stopped_at = self.routing.with_timer(peer, |timer| timer.stopped_at());
        if stopped_at.is_some_and(|instant| instant.elapsed() < SILENCE_MAX) {
            return true;
        }
        let wait =
            self.slow_write_time().unwrap_or_default().min(until.saturating_duration_since(Instant::now()));
        let is_responding = matches!(timeout(wait, self.peers.ping(peer)).await, Ok(Ok(())));
        if !is_responding {
            self.routing.peers.lock().remove(&peer);
        }
        is_responding
    }

    /// Returns the first of the primaries that are much faster than this node, if those primaries form the write quorum of `put`.
    fn faster_primary(&self, view: &ClusterView, put: &ValidatedPut) -> Option<NodeId> {
        let own_time = self.slow_write_time()?;
        let ValidatedPut { request, location, .. } = put;
        let rule = self.quorum_rule(view, location, request.options).ok()?;
        let requirement = view.configuration.write_requirement(location.group, &rule);
        let forwarded_time = |peer| {
            let write_time = self.routing.peers.lock().get(&peer)?.expected_time()?;
            Some(self.peers.round_trip(view, peer)? + SYNCS_PER_WRITE_MAX * write_time)
        };
        let is_faster = |&peer: &NodeId| {
            requirement.counts(peer)
                && forwarded_time(peer).is_some_and(|time| time + GAIN_MIN < own_time)
                && view.is_reachable(peer)
                && !view.is_suspect(peer)
                && !self.peers.is_connection_failing(view, peer)
                && self.accepts(peer, request.is_delete())
        };
        let faster: PerReplica<_> = view.primaries(location.group).filter(is_faster).collect();
        let shortfall = requirement
            .shortfall(|_, quorum| quorum.replicas.iter().filter(|peer| faster.contains(peer)).count());
        faster.first().copied().filter(|_| shortfall.is_none())
    }

    /// Returns the time of this node's writes, unless no other primary could be much faster.
    fn slow_write_time(&self) -> Option<Duration> {
        self.replica.write_time().filter(|&time| time > GAIN_MIN)
    }
}
