//! Read-only access to a node's internal state, for experiments and tests.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::AddAssign;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chinwag_membership::NodeId;
use chinwag_merkle::Cutoff;
use chinwag_protocol::staleness::FreshnessCounts;
use chinwag_protocol::wire::{ErrorResponse, LocateResponse, MemberChange, MemberState, WireDot};
use chinwag_storage::{KeyState, ReadError, ReplicaGroup, Store};
use chinwag_topology::ClusterConfiguration;
use tokio::time::Instant;

use super::Node;
use crate::buckets::bucket_id;
use crate::coordinator::StalenessCounts;
use crate::repair::log::RepairLogEntry;

/// A node's activity counters since it started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NodeActivity {
    /// The number of RPCs sent to peers, excluding anti-entropy exchanges.
    pub peer_requests: u64,
    /// The number of RPCs received from peers, each of which gets one response.
    pub peer_responses: u64,
    /// The number of key states that read repair wrote to stale replicas.
    pub read_repairs: u64,
    /// The number of hints delivered by hinted handoff.
    pub hints_delivered: u64,
    /// The number of anti-entropy rounds that this node started.
    pub exchanges: u64,
    /// The number of local key states that anti-entropy changed, excluding purged tombstones.
    pub keys_repaired: u64,
    /// The number of tombstones purged because this node or a peer found that all primaries had seen the
    /// delete.
    pub tombstones_purged: u64,
    /// The staleness verdicts for the reads that this node coordinated in the buckets that still exist.
    pub verdicts: FreshnessCounts,
}

impl AddAssign for NodeActivity {
    fn add_assign(&mut self, other: Self) {
        self.peer_requests += other.peer_requests;
        self.peer_responses += other.peer_responses;
        self.read_repairs += other.read_repairs;
        self.hints_delivered += other.hints_delivered;
        self.exchanges += other.exchanges;
        self.keys_repaired += other.keys_repaired;
        self.tombstones_purged += other.tombstones_purged;
        self.verdicts += other.verdicts;
    }
}

impl Node {
    /// Returns this node's cluster time, as the time since the Unix epoch. Returns `None` unless the node has agreed
    /// with its peers on that time, and has followed every correction of the clocks that it has noticed.
    pub fn cluster_time(&self) -> Option<Duration> {
        self.service.context.cluster_time.current_ms().map(Duration::from_millis)
    }

    /// Returns the last 1024 membership changes, each with the instant at which this node learned of it.
    pub fn membership_changes(&self) -> Vec<(Instant, MemberChange)> {
        self.service.peers.changes.retained()
    }

    /// Returns the node's id, which is derived from its name.
    pub fn id(&self) -> NodeId {
        self.service.peers.me
    }

    /// Returns the peers that this node considers alive, and the node itself, sorted by id.
    pub fn alive_members(&self) -> Vec<NodeId> {
        let view = self.service.peers.view();
        view.listed()
            .filter(|(_, member)| member.info.state == MemberState::Alive)
            .map(|(id, _)| id)
            .collect()
    }

    /// Returns the number of this node's QUIC connections, to peers and clients and in both directions.
    pub fn open_connections(&self) -> usize {
        self.service.listeners.endpoints.iter().map(|endpoint| endpoint.quic.open_connections()).sum()
    }

    /// Returns the newest configuration that this node knows.
    pub fn configuration(&self) -> Arc<ClusterConfiguration> {
        self.service.peers.view().configuration.clone()
    }

    /// Returns true if this node knows of no rebalance in progress, stores exactly the partitions that it
    /// owns, and can serve any read.
    pub fn is_stable(&self) -> bool {
        let topology = &self.service.topology;
        let report = topology.own_report();
        !self.configuration().is_rebalancing()
            && topology.is_confirmed()
            && report.incoming.is_empty()
            && report.outgoing == 0
            && topology.pending_acceptors().is_empty()
            && !topology.is_checking_for_rollback()
    }

    /// Returns the node's activity counters since it started.
    pub fn activity(&self) -> NodeActivity {
        let counters = &self.service.repair.counters;
        let mut verdicts = FreshnessCounts::default();
        self.service
            .coordinator
            .staleness(StalenessCounts::reads)
            .iter()
            .for_each(|reads| verdicts += reads.verdicts);
        NodeActivity {
            verdicts,
            peer_requests: self.service.peers.rpcs_sent.value(),
            peer_responses: self.service.peers.rpcs_received.value(),
            read_repairs: self.service.coordinator.read_repairs.value(),
            hints_delivered: counters.hints_delivered.value(),
            exchanges: counters.rounds.value(),
            keys_repaired: counters.keys_repaired.value(),
            tombstones_purged: counters.tombstones_purged.value(),
        }
    }

    /// Returns true if [`NodeActivity::verdicts`] still lacks a get, which waits for late responses or for
    /// its staleness check.
    pub fn has_pending_verdicts(&self) -> bool {
        self.service.coordinator.has_pending_verdicts()
    }

    /// Returns the last 1024 anti-entropy exchanges that changed data on this node.
    pub fn repair_log(&self) -> Vec<RepairLogEntry> {
        let view = self.service.peers.view();
        self.service.repair.log().entries(|peer| view.name(peer))
    }

    /// Returns the dots of the versions that this node stores for `key` in the default bucket. The store is
    /// read directly, so the call sends no messages and triggers no read repair. The set is empty for a key
    /// that is deleted on this node.
    ///
    /// # Errors
    /// Returns [`ReadError`] if the record cannot be read.
    pub fn versions(&self, key: &str) -> Result<BTreeSet<WireDot>, ReadError> {
        let Ok(location) = self.service.peers.view().locate(None, &Bytes::copy_from_slice(key.as_bytes()))
        else {
            return Ok(BTreeSet::new());
        };
        let state = self.service.store.get(&location.key)?.unwrap_or_default();
        Ok(live_dots(&state))
    }

    /// Returns the key and the dot of every version in the node's records and hints, including tombstones. The call reads
    /// all data of the node.
    ///
    /// # Errors
    /// Returns [`ReadError`] if the records cannot be read.
    pub fn stored_dots(&self) -> Result<BTreeSet<(String, WireDot)>, ReadError> {
        let dots = self.service.dump_all()?.into_iter().flat_map(|entry| {
            let key = String::from_utf8_lossy(&entry.key).into_owned();
            entry.versions.into_iter().map(move |(dot, _)| (key.clone(), dot))
        });
        Ok(dots.collect())
    }

    /// Returns the result of [`versions`](Self::versions) for all keys of the default bucket in `partition`
    /// that have versions on this node.
    ///
    /// # Errors
    /// Returns [`ReadError`] if the records cannot be read.
    pub fn partition_versions(
        &self,
        partition: u16,
    ) -> Result<BTreeMap<String, BTreeSet<WireDot>>, ReadError> {
        let view = self.service.peers.view();
        let mut versions = BTreeMap::new();
        let Ok(bucket) = view.buckets().and_then(|buckets| buckets.bucket(None)) else { return Ok(versions) };
        let mut after = None;
        loop {
            let page =
                self.service.store.states_of(self.default_group(partition), after.as_ref(), usize::MAX)?;
            for (key, state) in page.states.iter().filter(|(key, _)| key.bucket == bucket_id(bucket)) {
                let dots = live_dots(state);
                if !dots.is_empty() {
                    versions.insert(
                        String::from_utf8_lossy(&self.service.client_key(&key.key)).into_owned(),
                        dots,
                    );
                }
            }
            after = page.next;
            if after.is_none() {
                return Ok(versions);
            }
        }
    }

    /// Returns a hash of the local records of `partition`, in all buckets with the default replication
    /// factor. Nodes with equal hashes have the same records. Returns `None` while the hash is unknown after
    /// a crash.
    pub fn partition_fingerprint(&self, partition: u16) -> Option<u128> {
        self.group_fingerprint(self.default_group(partition))
    }

    /// Like [`partition_fingerprint`](Self::partition_fingerprint), for a replica group of any replication factor.
    pub fn group_fingerprint(&self, group: ReplicaGroup) -> Option<u128> {
        self.service.store.digest(group, Cutoff::NONE).map(|digest| digest.sum)
    }

    fn default_group(&self, partition: u16) -> ReplicaGroup {
        ReplicaGroup { partition, class: self.configuration().default_class() }
    }

    /// Returns the node's store, for inspection. A write through this reference would bypass replication.
    pub fn store(&self) -> &Store {
        &self.service.store
    }

    /// Returns the preference list of `key` in this node's view. `None` stands for the default bucket.
    ///
    /// # Errors
    /// Fails if the key is invalid, the bucket does not exist, or the node knows no cluster yet.
    pub fn locate(&self, bucket: Option<&str>, key: &Bytes) -> Result<LocateResponse, ErrorResponse> {
        self.service.locate(bucket, key)
    }

    /// Returns true if the node knows cluster time, so that it can timestamp last-writer-wins writes.
    pub fn knows_cluster_time(&self) -> bool {
        self.service.context.cluster_time.is_ready()
    }

    /// Returns the time at which the node evaluates expiry, in milliseconds since the Unix epoch.
    pub fn cluster_time_ms(&self) -> u64 {
        self.service.context.cluster_time.now_ms()
    }

    /// Returns true if this node's attempts to connect to `peer` have been failing, so that requests avoid
    /// that peer. In that case the node starts another attempt, as it does for a request.
    pub fn is_connection_failing(&self, peer: NodeId) -> bool {
        self.service.peers.is_connection_failing(&self.service.peers.view(), peer)
    }

    /// Returns a hash of all local records, which changes whenever a record changes.
    pub fn fingerprint(&self) -> u128 {
        self.service.store.fingerprint()
    }

    /// Returns the number of stored hints that can be delivered now, because their target is believed to be
    /// alive or is no longer a member.
    pub fn deliverable_hints(&self) -> u64 {
        self.service.repair.deliverable_hints()
    }

    /// Returns the number of deleted keys whose tombstones this node has not purged.
    pub fn tombstones(&self) -> u64 {
        self.service.store.tombstones()
    }

    /// Returns the number of deleted or expiring keys whose context includes a version that this node has not seen. Once
    /// the replicas agree, that version is lost, and the key is never purged. Reads every record.
    ///
    /// # Errors
    /// Returns [`ReadError`] if a record cannot be read.
    pub fn unpurgeable_tombstones(&self) -> Result<u64, ReadError> {
        let store = &self.service.store;
        let (mut count, mut after) = (0, None);
        loop {
            let page = store.scan(after.as_ref(), usize::MAX)?;
            for (key, state) in page.states.iter().filter(|(_, state)| state.dead_since_ms().is_some()) {
                count += u64::from(!store.clock(store.group_of(key)).includes(state.context()));
            }
            after = page.next;
            if after.is_none() {
                return Ok(count);
            }
        }
    }

    /// Returns the partitions whose Merkle trees do not match the stored records. The result is empty unless
    /// something is broken. Reads every record.
    ///
    /// # Errors
    /// Returns [`ReadError`] if a record cannot be read.
    pub fn partitions_with_wrong_trees(&self) -> Result<Vec<u16>, ReadError> {
        Ok(self.service.store.mismatched_groups()?.into_iter().map(|it| it.partition).collect())
    }
}

/// Returns the dots of a key's versions, or none if the key is deleted.
fn live_dots(state: &KeyState) -> BTreeSet<WireDot> {
    if state.is_deleted() {
        return BTreeSet::new();
    }
    state.siblings().iter().map(|sibling| (sibling.dot.actor.0, sibling.dot.seq)).collect()
}
