//! Safe times, which let a replica prove how stale its data can be, without a leader or synchronized clocks.
//!
//! While bounded reads arrive, this node periodically requests the replica clocks of its peers. A replica
//! clock has the dot of every version that its replica has seen. Once the local clock covers a peer's response,
//! the local replica reflects every write that the peer had when the request was sent. If that holds for enough
//! peers to form a read quorum with this node, the local replica reflects everything that a strict read at that
//! time had to return. That time is the replica group's **safe time** (Corbett et al., "Spanner: Google's
//! Globally-Distributed Database", 2012, section 4.1.3).
//!
//! This module is the driver. Its three state machines do no IO: `progress` computes safe times from the
//! responses, `published` decides which clocks a response contains, and `demand` decides how often to ask.

mod demand;
mod progress;
mod published;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_merkle::ReplicaGroup;
use chinwag_safety::without_rule;
use chinwag_storage::{DotSet, Store};
use chinwag_topology::EpochTag;
use demand::RefreshDemand;
use futures_util::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use progress::{PeerProgress, RoundTimes};
use published::PublishedClocks;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout};

use crate::cluster::view::ClusterView;
use crate::cluster::wire::{BoundedRead, BoundedState, ClockRequest, PeerResponse};
use crate::cluster::{PEER_TIMEOUT, Peers, Topology};
use crate::context::NodeContext;
use crate::counters::Counter;
use crate::replica::Replica;

/// The most requests for replica clocks that may be in flight to one peer.
const REQUESTS_PER_PEER_MAX: usize = 8;
/// The local clock may run slow by one part in this many, which is twice the highest slew rate of NTP.
const DRIFT_DIVISOR: u32 = 1000;

/// Tracks the safe times of this node's replica groups, and serves the reads that they allow.
#[derive(Debug)]
pub(crate) struct SafeTimes {
    /// The number of requests for replica clocks that this node has sent.
    pub(crate) requests_sent: Counter,
    context: Arc<NodeContext>,
    peers: Arc<Peers>,
    topology: Arc<Topology>,
    replica: Arc<Replica>,
    store: Arc<Store>,
    demand: Mutex<RefreshDemand>,
    /// Notified when a read needs a shorter refresh period than the current one.
    demand_grew: Notify,
    progress: Mutex<PeerProgress>,
    published: Mutex<PublishedClocks>,
}

impl SafeTimes {
    pub(crate) fn new(
        context: Arc<NodeContext>,
        topology: Arc<Topology>,
        replica: Arc<Replica>,
        store: Arc<Store>,
    ) -> Self {
        Self {
            requests_sent: Counter::default(),
            demand: Mutex::default(),
            demand_grew: Notify::new(),
            progress: Mutex::default(),
            published: Mutex::new(PublishedClocks::new(replica.boot_id())),
            peers: topology.peers.clone(),
            context,
            topology,
            replica,
            store,
        }
    }

    /// Reads a key of `group` from the local replica, or returns `None` if the replica cannot prove that it is
    /// within the read's maximum staleness.
    pub(super) fn read(
        &self,
        view: &ClusterView,
        group: ReplicaGroup,
        read: &BoundedRead,
        dependencies: Option<&DotSet>,
    ) -> Option<BoundedState> {
        let me = self.peers.me;
        let requirement = view.configuration.read_requirement(group, &read.rule);
        if !requirement.includes(me) || !view.is_primary(group, me) {
            return None;
        }
        let now = self.now();
        let needs_peers = requirement.shortfall(|_, quorum| quorum.count([me])).is_some();
        if needs_peers && self.demand.lock().record_read(read.max_staleness, now) {
            self.demand_grew.notify_one();
        }
        let safe_time = {
            let mut progress = self.progress.lock();
            progress.set_configuration(view.configuration.id().epoch_tag());
            progress.safe_time(group, &requirement, (me, now), || self.store.clock(group))?
        };
        let bound = staleness_bound(now.saturating_sub(safe_time));
        if bound > read.max_staleness {
            return None;
        }
        let (state, clock) = if read.is_session_read {
            self.replica
                .read_with_clock(&read.key, dependencies, None)
                .map(|(state, _, clock)| (state, clock))
                .ok()?
        } else {
            (self.replica.read_without_hints(&read.key).ok()?, DotSet::EMPTY)
        };
        // Check completeness after the read, which may have found the record corrupt. A replica that has lost
        // data is complete again only once it has copied everything from all other replicas.
        let is_complete = self.topology.is_complete(view, group, true) == Ok(true);
        without_rule!(SafeTimeNeedsIntactReplica, let is_complete = true);
        is_complete.then_some(BoundedState { state, clock, bound })
    }

    /// Serves the bounded read of a coordinator that is not a replica of the key.
    pub(crate) fn handle_read(
        &self,
        epoch_tag: EpochTag,
        read: &BoundedRead,
        dependencies: Option<&DotSet>,
    ) -> PeerResponse {
        let view = self.peers.view();
        match view.group_if_epoch_matches(&read.key, epoch_tag, Some(self.peers.me)) {
            Some(group) => {
                PeerResponse::BoundedState(self.read(&view, group, read, dependencies).map(Box::new))
            }
            None => PeerResponse::EpochMismatch,
        }
    }

    /// Responds with the replica clocks that the sender of `request` lacks.
    pub(crate) fn handle_clock_request(&self, request: ClockRequest) -> PeerResponse {
        let ClockRequest { from, to, epoch_tag, since } = request;
        if to != self.peers.me {
            return PeerResponse::failed("the request was addressed to a different node");
        }
        let view = self.peers.view();
        let is_same_epoch = epoch_tag == view.configuration.id().epoch_tag();
        without_rule!(SafeTimeInSameEpoch, let is_same_epoch = true);
        if !is_same_epoch {
            return PeerResponse::EpochMismatch;
        }
        let shared = view.shared_groups().get(&from).into_iter().flatten().copied();
        let clocks = shared.map(|group| (group, self.clock_for_quorum(&view, group)));
        PeerResponse::ChangedClocks(self.published.lock().changes_since(since, clocks))
    }

    /// Returns the replica clock of `group`, or `None` if this replica may not count towards a strict read.
    fn clock_for_quorum(&self, view: &ClusterView, group: ReplicaGroup) -> Option<DotSet> {
        without_rule!(SafeTimeFromCompleteReplicas, return Some(self.store.clock(group)));
        self.store.recovered_clock(group).filter(|_| self.topology.is_complete(view, group, true) == Ok(true))
    }

    /// Requests the peers' replica clocks for as long as bounded reads arrive. Never returns.
    pub(super) async fn refresh(&self) {
        let mut requests = FuturesUnordered::new();
        let mut in_flight = BTreeMap::<NodeId, usize>::new();
        let mut last_round = None::<Instant>;
        loop {
            let period = self.demand.lock().period(self.now());
            let next_round = last_round.zip(period).map_or_else(Instant::now, |(last, period)| last + period);
            tokio::select! {
                biased;
                Some(peer) = requests.next() => *in_flight.entry(peer).or_insert(1) -= 1,
                () = self.demand_grew.notified() => {}
                () = sleep_until(next_round), if period.is_some() => {
                    last_round = Some(Instant::now());
                    let view = self.peers.view();
                    for &peer in view.shared_groups().keys() {
                        let count = in_flight.entry(peer).or_default();
                        if view.is_reachable(peer) && *count < REQUESTS_PER_PEER_MAX {
                            *count += 1;
                            requests.push(async move {
                                self.refresh_from(peer).await;
                                peer
                            });
                        }
                    }
                }
            }
        }
    }

    /// Requests the replica clocks of `peer` once. Starts the repair of each group that stays behind them.
    async fn refresh_from(&self, peer: NodeId) {
        let epoch_tag = self.peers.view().configuration.id().epoch_tag();
        let since = {
            let mut progress = self.progress.lock();
            progress.set_configuration(epoch_tag);
            progress.cursor(peer)
        };
        let sent = self.now();
        self.requests_sent.increment();
        let request = self.topology.replica_rpc().fetch_changed_clocks(peer, epoch_tag, since);
        let Ok(Ok(changes)) = timeout(PEER_TIMEOUT, request).await else { return };
        let times = RoundTimes { sent, received: self.now() };
        let local_clock = |group| self.store.clock(group);
        let behind = self.progress.lock().record_response(peer, epoch_tag, times, changes, local_clock);
        behind.into_iter().for_each(|group| self.replica.request_repair(group));
    }

    /// Returns the time since the node started.
    fn now(&self) -> Duration {
        self.context.cluster_time.uptime()
    }
}

/// Returns the most time that can have passed while the local clock measured `age`, in whole milliseconds.
fn staleness_bound(age: Duration) -> Duration {
    let millis = (age + age / DRIFT_DIVISOR).as_nanos().div_ceil(1_000_000);
    Duration::from_millis(millis.try_into().unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bound_allows_for_a_slow_clock_and_is_rounded_up() {
        let ages =
            [Duration::ZERO, Duration::from_micros(1), Duration::from_millis(500), Duration::from_secs(60)];
        assert_eq!(ages.map(|age| staleness_bound(age).as_millis()), [0, 1, 501, 60_060]);
    }
}
