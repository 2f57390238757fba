//! Tombstone garbage collection: purges the records of deleted and expired keys once every replica
//! has seen the delete.
//!
//! The caller names the replicas of each group. The method follows Gonçalves, Almeida, Baquero and Fonte,
//! *Concise Server-Wide Causality Management for Eventually Consistent Data Stores*, 2015.
//!
//! # Why a purge cannot resurrect a value
//!
//! The record of a deleted key holds only tombstones, and its causal context contains every version that they
//! superseded. The record is purged once the replica clocks of this node and of every other replica are known
//! to include that whole context. From then on each of these replicas rejects each of those versions
//! (`store::replica`), wherever it comes from: a late hint, a node that was down, a former replica, or an old
//! backup. A node that still holds such a version drops it in its next exchange with any of the replicas
//! ([`StateExchange`](super::StateExchange)). To resurrect a version, all clocks that contain it would have
//! to be lost before any was merged into a replacement replica: the disks of all replicas would have to fail
//! at once.
//!
//! No node can therefore be down for too long: while a replica is down, the record is kept. A bucket's **delete
//! retention** is an additional condition, which keeps the record for the late edits and retries of clients.
//!
//! Requiring the *whole* context is stricter than necessary, because coordinators round contexts up over the
//! dots of other keys. Complete exchanges close the gaps in replica clocks, so rounding only delays a purge,
//! with one exception. A version that reached no other replica before its only copy was lost leaves a dot
//! that no clock will ever contain, and deleted keys whose contexts include that dot keep their tombstones.
//! That is the safe choice, because a hint or a backup may still hold the version. Such a record is still
//! removed if a replica that has seen more has purged it.
//!
//! The record of an expired key is purged under the same condition, but only after every replica has confirmed
//! the expiry (`store::reclamation`).
//!
//! The peers' clocks are kept only in memory, and are learned again after a restart.

use super::replica::{LoadedState, StoreState};
use super::scan::PAGE;
use super::time_index::{DuePass, TimeEntry};
use super::{Store, WriteError};
use crate::engine::{Commit, ReadError, WriteBatch};
use crate::key::{BucketId, StoreKey};
use crate::version::{Actor, Content, Dot, DotSet, KeyState, WrittenAt};
use chinwag_merkle::{Cutoff, ReplicaGroup};
use chinwag_safety::without_rule;
use std::collections::BTreeMap;
use std::time::Duration;

/// The most keys that one call of [`Store::purge`] examines.
const PURGE_KEYS_MAX: usize = 64;

/// A node and one of its generations. Each restart of a node begins a new generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeGeneration {
    /// The node, identified by a number that the caller chooses.
    pub node: u64,
    /// The id of the node's data directory. A new directory can repeat a generation of the previous one.
    pub directory: u64,
    /// The node's generation.
    pub generation: u64,
}

/// The result of [`Store::purge`].
#[derive(Debug)]
pub struct PurgeResult {
    /// The number of records that were purged.
    pub keys: u64,
    /// True if the group has more keys to examine, so that the caller should call again.
    pub more: bool,
    /// Resolves when the removals are durable.
    pub commit: Commit,
}

impl Store {
    /// Sets how long each bucket keeps the record of a deleted key at least. Other buckets have no delete retention.
    /// The settings are not persisted.
    pub fn set_delete_retentions(&self, retentions: impl IntoIterator<Item = (BucketId, Duration)>) {
        let millis = |(bucket, retention): (_, Duration)| {
            (bucket, retention.as_millis().try_into().unwrap_or(u64::MAX))
        };
        self.lock().time_index.retentions.0 =
            retentions.into_iter().map(millis).filter(|&(_, ms)| ms > 0).collect();
    }

    /// The number of [overdue](super::KeyCounts::overdue) keys in all buckets.
    #[must_use]
    pub fn tombstones(&self) -> u64 {
        self.key_counts().values().map(|counts| counts.overdue).sum()
    }

    /// The replica groups, in order, that may have a key whose delete retention or time to live has ended by `now_ms`,
    /// in milliseconds since 1970.
    #[must_use]
    pub fn groups_with_tombstones(&self, now_ms: u64) -> Vec<ReplicaGroup> {
        let StoreState { time_index, peer_clocks, .. } = &mut *self.lock();
        peer_clocks.0.retain(|&(group, _), _| time_index.has_keys_to_purge(group));
        time_index.due_groups(now_ms)
    }

    /// Records a peer's replica clock for a group, replacing the one recorded before. Generates a new actor
    /// if the peer has seen more of this store's writes than the store has.
    ///
    /// Call this with every clock that is received, before the next put, but never with a clock from an
    /// earlier generation of the peer.
    pub fn record_peer_clock(&self, group: ReplicaGroup, peer: NodeGeneration, clock: &DotSet) {
        let mut inner = self.lock();
        inner.renew_actor_if_behind(group, clock);
        without_rule!(MergeClocksOnlyWhenComplete, drop(inner.merge_clock(group, clock, Cutoff::NONE)));
        if inner.time_index.has_keys_to_purge(group) {
            inner.peer_clocks.0.insert((group, peer.node), (peer, clock.clone()));
        }
    }

    /// Runs one step of tombstone garbage collection, which examines at most 64 deleted keys of a replica group.
    ///
    /// Purges a record if its delete retention has ended by `now_ms`, in milliseconds since 1970, if `may_purge`
    /// returns true for its state, and if the replica clocks of this store and of all `peers` include its context.
    /// `peers` are the group's other replicas, in their current generations.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub fn purge(
        &self,
        group: ReplicaGroup,
        peers: &[NodeGeneration],
        now_ms: u64,
        may_purge: impl Fn(&KeyState) -> bool,
    ) -> Result<PurgeResult, WriteError> {
        self.admit_delete()?;
        let mut inner = self.lock();
        let mut keys = 0;
        let knows_all_clocks = peers.iter().all(|peer| inner.peer_clocks.get(group, peer).is_some());
        let more = knows_all_clocks
            && inner.visit_due((group, DuePass::Purge), now_ms, PURGE_KEYS_MAX, |inner, key, old| {
                if old.state.as_ref().is_some_and(|state| !inner.retains_unconfirmed(&key, state, now_ms)) {
                    keys += u64::from(inner.purge_record(&key, &old, peers, now_ms, &may_purge));
                }
            })?;
        Ok(PurgeResult { keys, more, commit: self.barrier() })
    }
}

impl StoreState {
    /// Passes the next `limit` keys that are due at `now_ms` to `visit`, but stops after about 256 KiB of records. Returns
    /// true if the pass has more keys.
    pub(super) fn visit_due(
        &mut self,
        (group, pass): (ReplicaGroup, DuePass),
        now_ms: u64,
        limit: usize,
        mut visit: impl FnMut(&mut Self, StoreKey, LoadedState),
    ) -> Result<bool, ReadError> {
        let entries = self.time_index.next_due(&*self.engine, (group, pass), now_ms, limit)?;
        if let Some(first) = entries.first() {
            self.require_keys(entries.iter().map(|entry| &entry.key))
                .inspect_err(|_| self.time_index.continue_at(pass, first))?;
        }
        let is_full_page = entries.len() == limit;
        let mut bytes = 0;
        for entry in entries {
            if bytes >= PAGE.bytes {
                self.time_index.continue_at(pass, &entry);
                return Ok(true);
            }
            let loaded = self.load_indexed(&entry)?;
            bytes += loaded.state.as_deref().map_or(0, KeyState::weight);
            visit(self, entry.key, loaded);
        }
        Ok(is_full_page)
    }

    /// True if `state` has a delete with an unconfirmed time, whose retention may not have ended by `now_ms`.
    fn retains_unconfirmed(&mut self, key: &StoreKey, state: &KeyState, now_ms: u64) -> bool {
        let Some(retention_ms) = self.time_index.retentions.of(key.bucket) else { return false };
        let group = self.group_of(key);
        let unconfirmed =
            state.siblings().iter().filter(|sibling| matches!(sibling.written, WrittenAt::Unconfirmed(_)));
        let mut ages_ms =
            unconfirmed.map(|delete| self.unconfirmed_deletes.least_age_ms(group, delete.dot, now_ms));
        ages_ms.any(|age_ms| age_ms < retention_ms)
    }

    /// Loads the state of the key that `entry` names. If the entry is outdated, removes it and returns no state.
    fn load_indexed(&mut self, entry: &TimeEntry) -> Result<LoadedState, ReadError> {
        let loaded = self.load(&entry.key)?;
        if entry.matches(loaded.state.as_deref()) {
            return Ok(loaded);
        }
        let mut batch = WriteBatch::default();
        self.time_index.remove(&mut batch, entry);
        drop(self.engine.commit(batch));
        Ok(LoadedState::default())
    }

    /// Decides how to remove the versions of a key that has no value at `now_ms`. Returns `None` if the record must wait.
    pub(super) fn removal_of(
        &self,
        group: ReplicaGroup,
        peers: &[NodeGeneration],
        state: &KeyState,
        now_ms: u64,
    ) -> Option<Removal> {
        let has_seen = |clock: &DotSet| clock.includes(state.context());
        let is_seen_by_all = self.all_clocks_satisfy(group, peers, has_seen);
        without_rule!(PurgeOnlyWhenSeenByAll, let is_seen_by_all = true);
        if is_seen_by_all {
            return Some(if needs_tombstone(state, now_ms) { Removal::Tombstone } else { Removal::Purge });
        }
        // A dot that no replica has seen was probably lost with a disk, in which case the record can never be purged.
        (has_typed_values(state) && self.all_clocks_satisfy(group, peers, |clock| !has_seen(clock)))
            .then_some(Removal::Tombstone)
    }

    /// True if the replica clocks of this store and of all `peers` are known, and each satisfies `condition`.
    fn all_clocks_satisfy(
        &self,
        group: ReplicaGroup,
        peers: &[NodeGeneration],
        condition: impl Fn(&DotSet) -> bool,
    ) -> bool {
        condition(self.clock(group))
            && peers.iter().all(|peer| self.peer_clocks.get(group, peer).is_some_and(&condition))
    }

    /// Applies the [removal](Self::removal_of) of the record `old`, if `may_purge` returns true for its state. Returns
    /// true if the record is gone.
    pub(super) fn purge_record(
        &mut self,
        key: &StoreKey,
        old: &LoadedState,
        peers: &[NodeGeneration],
        now_ms: u64,
        may_purge: &dyn Fn(&KeyState) -> bool,
    ) -> bool {
        let Some(state) = old.state.as_deref() else { return false };
        match self.removal_of(self.group_of(key), peers, state, now_ms).filter(|_| may_purge(state)) {
            None => false,
            Some(Removal::Purge) => {
                drop(self.write(key, old, None, WriteBatch::default()));
                true
            }
            Some(Removal::Tombstone) => {
                let mut deleted = state.clone();
                let dot = self.next_dot(key);
                deleted.put(state.context(), dot, Content::Tombstone, self.forest.now_ms().unwrap_or(now_ms));
                drop(self.store_coordinated(key, old, dot, DotSet::EMPTY, deleted));
                false
            }
        }
    }
}

/// The way in which garbage collection removes the versions of a key that has no value.
#[derive(Debug, Clone, Copy)]
pub(super) enum Removal {
    /// The record is removed.
    Purge,
    /// All versions of the record are deleted, as by a client's delete.
    Tombstone,
}

/// True for a typed key that still stores expired values. Only a tombstone frees those values before the purge.
fn has_typed_values(state: &KeyState) -> bool {
    state.expiry_times_ms().next().is_some()
        && state.siblings().iter().any(|sibling| matches!(sibling.content, Content::Typed(_)))
}

/// True for a typed key that has no value, although some of its siblings have not expired by their own times.
///
/// Such a record is replaced by a tombstone, which is purged later. After a direct purge, the rounded context
/// of this replica's next write would supersede its own expiry change on the other replicas, but not the
/// entries of other actors. Those entries would be visible again.
fn needs_tombstone(state: &KeyState, now_ms: u64) -> bool {
    without_rule!(TombstoneBeforePurge, return false);
    state
        .siblings()
        .iter()
        .any(|sibling| sibling.content.dead_since_ms().is_none_or(|time_ms| now_ms < time_ms))
}

/// The times at which this store has first tried to purge deletes with [unconfirmed times](WrittenAt::Unconfirmed). Their
/// retention begins then, because a slow clock would otherwise shorten it. A restart begins the retention again.
///
/// Each actor has one entry in a group: the highest sequence number, and its time in milliseconds since 1970.
#[derive(Debug, Default)]
pub(super) struct UnconfirmedDeletes(BTreeMap<(ReplicaGroup, Actor), (u64, u64)>);

impl UnconfirmedDeletes {
    /// Records that the delete `dot` exists at `now_ms`, which is 0 while the time is unknown. Returns the time for which
    /// the delete is known to have existed.
    fn least_age_ms(&mut self, group: ReplicaGroup, dot: Dot, now_ms: u64) -> u64 {
        let (seq, found_ms) = self.0.entry((group, dot.actor)).or_default();
        if *seq < dot.seq && now_ms > 0 {
            (*seq, *found_ms) = (dot.seq, now_ms);
        }
        now_ms.saturating_sub(*found_ms)
    }
}

/// The last replica clock that each peer has sent for each replica group, with the peer's generation at that time.
#[derive(Debug, Default)]
pub(super) struct PeerClocks(BTreeMap<(ReplicaGroup, u64), (NodeGeneration, DotSet)>);

impl PeerClocks {
    /// Returns `None` if `peer` has sent no clock in its current generation.
    fn get(&self, group: ReplicaGroup, peer: &NodeGeneration) -> Option<&DotSet> {
        let (generation, clock) = self.0.get(&(group, peer.node))?;
        (generation == peer).then_some(clock)
    }
}
