//! Tombstone garbage collection: tracks deleted and expired keys, and purges their records once every replica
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
//! There is no grace period, so no node can be down for too long. While a replica is down, the record is
//! kept.
//!
//! Requiring the *whole* context is stricter than necessary, because coordinators round contexts up over the
//! dots of other keys. Complete exchanges close the gaps in replica clocks, so rounding only delays a purge,
//! with one exception. A version that reached no other replica before its only disk was lost leaves a dot
//! that no clock will ever contain, and deleted keys whose contexts include that dot keep their tombstones.
//! That is the safe choice, because a hint or a backup may still hold the version. Such a record is still
//! removed if a replica that has seen more has purged it.
//!
//! The record of an expired key is purged under the same condition, but only after every replica has confirmed
//! the expiry (`store::reclamation`).
//!
//! Only [`purge`](super::Store::purge) and exchanges remove such records. The peers' clocks are kept only in
//! memory, and are learned again after a restart.

use super::replica::StoreState;
use super::{Store, WriteError};
use crate::engine::{Commit, ReadError, WriteBatch};
use crate::key::StoreKey;
use crate::version::{Content, DotSet, KeyState};
use chinwag_merkle::ReplicaGroup;
use chinwag_safety::without_rule;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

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
    /// The number of keys that are deleted and still have a record, or were found to store an expired version.
    #[must_use]
    pub fn tombstones(&self) -> u64 {
        self.lock().tombstones.count()
    }

    /// The replica groups, in order, that have a key which is deleted or has expired by `now_ms`, the wall
    /// time in milliseconds since 1970.
    #[must_use]
    pub fn groups_with_tombstones(&self, now_ms: u64) -> Vec<ReplicaGroup> {
        self.lock().tombstones.groups_with_dead_keys(now_ms)
    }

    /// Records a peer's replica clock for a group, replacing the one recorded before. Generates a new actor
    /// if the peer has seen more of this store's writes than the store has.
    ///
    /// Call this with every clock that is received, before the next put, but never with a clock from an
    /// earlier generation of the peer.
    pub fn record_peer_clock(&self, group: ReplicaGroup, peer: NodeGeneration, clock: &DotSet) {
        let mut inner = self.lock();
        inner.renew_actor_if_behind(group, clock);
        without_rule!(MergeClocksOnlyWhenComplete, drop(inner.merge_clock(group, clock)));
        if let Some(tombstones) = inner.tombstones.0.get_mut(&group) {
            tombstones.peer_clocks.insert(peer.node, (peer, clock.clone()));
        }
    }

    /// Runs one step of tombstone garbage collection, which examines at most 256 keys of a replica group.
    ///
    /// Purges the record of a key that is deleted, or expired and [reclaimed](Self::reclaim_expired), if `may_purge`
    /// returns true for its state and if the replica clocks of this store and of all `peers` include its context.
    /// `peers` are the group's other replicas, in their current generations.
    ///
    /// A key that has not expired by `now_ms`, in milliseconds since 1970, is never purged.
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
        self.engine.admit()?;
        Ok(self.lock().purge(group, peers, now_ms, may_purge)?)
    }
}

impl StoreState {
    fn purge(
        &mut self,
        group: ReplicaGroup,
        peers: &[NodeGeneration],
        now_ms: u64,
        may_purge: impl Fn(&KeyState) -> bool,
    ) -> Result<PurgeResult, ReadError> {
        let mut purged =
            PurgeResult { keys: 0, more: false, commit: self.engine.commit(WriteBatch::default()) };
        let Some(tombstones) = self.tombstones.0.get_mut(&group) else { return Ok(purged) };
        let Some(peer_clocks) = tombstones.clocks_of(peers) else { return Ok(purged) };
        let (keys, more) = tombstones.next_keys();
        purged.more = more;
        for key in keys {
            let old = self.load(&key)?;
            // A key without a readable record has nothing to purge.
            let Some(state) = old.state.as_ref() else { continue };
            let has_seen_all = |clock: &DotSet| clock.includes(state.context());
            let is_purgeable =
                has_seen_all(self.clock(group)) && peer_clocks.iter().all(has_seen_all) && may_purge(state);
            without_rule!(PurgeOnlyWhenSeenByAll, let is_purgeable = true);
            if state.dead_since_ms().is_none_or(|end| end > now_ms) {
                // The time was set back since the expiry was confirmed.
                self.tombstones.update(group, &key, None, Some(state));
            } else if is_purgeable && needs_tombstone(state, now_ms) {
                let mut deleted = KeyState::clone(state);
                let dot = self.next_dot(&key);
                deleted.put(state.context(), dot, Content::Tombstone, self.forest.now_ms().unwrap_or(now_ms));
                purged.commit = self.store_coordinated(&key, &old, dot, DotSet::EMPTY, deleted).commit;
            } else if is_purgeable {
                (purged.commit, _) = self.write(&key, &old, None, WriteBatch::default());
                purged.keys += 1;
            }
        }
        Ok(purged)
    }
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

/// An in-memory index of the deleted and expiring keys of each replica group. Each such key takes about a
/// hundred bytes.
#[derive(Debug, Default)]
pub(super) struct TombstoneIndex(BTreeMap<ReplicaGroup, PartitionTombstones>);

#[derive(Debug, Default)]
struct PartitionTombstones {
    /// The keys that are deleted, or whose expiry every replica has confirmed.
    keys: BTreeSet<StoreKey>,
    /// The keys of which a version has expired in this replica's view.
    expired: BTreeSet<StoreKey>,
    /// The keys of which a version will expire, each with its first expiry time in milliseconds since 1970.
    expiring: BTreeSet<(u64, StoreKey)>,
    /// The last replica clock received from each peer, with the peer's generation at that time.
    peer_clocks: BTreeMap<u64, (NodeGeneration, DotSet)>,
    /// The last key that the previous purge examined.
    cursor: Option<StoreKey>,
}

impl TombstoneIndex {
    /// Updates the index for a key whose state changed from `before` to `after`. `None` means that the key
    /// has no record.
    pub(super) fn update(
        &mut self,
        group: ReplicaGroup,
        key: &StoreKey,
        before: Option<&KeyState>,
        after: Option<&KeyState>,
    ) {
        let end = after.and_then(first_end_ms);
        if !self.0.contains_key(&group) && end.is_none() {
            return;
        }
        let tombstones = self.0.entry(group).or_default();
        tombstones.keys.remove(key);
        tombstones.expired.remove(key);
        if let Some(end) = before.and_then(first_end_ms) {
            tombstones.expiring.remove(&(end, key.clone()));
        }
        match end {
            Some(0) => {
                tombstones.keys.insert(key.clone());
            }
            Some(end) => {
                tombstones.expiring.insert((end, key.clone()));
            }
            None if tombstones.count() == 0 && tombstones.expiring.is_empty() => drop(self.0.remove(&group)),
            None => {}
        }
    }

    /// Adds a key whose record was found by a scan. A confirmation of the key's expiry stays valid.
    pub(super) fn record_scanned(&mut self, group: ReplicaGroup, key: &StoreKey, state: &KeyState) {
        if self.0.get(&group).is_none_or(|tombstones| !tombstones.keys.contains(key)) {
            self.update(group, key, Some(state), Some(state));
        }
    }

    /// Up to `limit` keys of `group` that follow `after`, and of which a version has expired by `now_ms`.
    pub(super) fn expired_keys(
        &mut self,
        group: ReplicaGroup,
        after: Option<&StoreKey>,
        limit: usize,
        now_ms: u64,
    ) -> Vec<StoreKey> {
        let Some(tombstones) = self.0.get_mut(&group) else { return Vec::new() };
        tombstones.collect_expired(now_ms);
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        tombstones.expired.range((from, Bound::Unbounded)).take(limit).cloned().collect()
    }

    /// Treats an expired key like a deleted one, until its next [`update`](Self::update).
    pub(super) fn allow_purge(&mut self, group: ReplicaGroup, key: &StoreKey) {
        if let Some(tombstones) = self.0.get_mut(&group) {
            tombstones.keys.extend(tombstones.expired.take(key));
        }
    }

    /// The replica groups that have a key which is deleted or has expired by `now_ms`.
    fn groups_with_dead_keys(&mut self, now_ms: u64) -> Vec<ReplicaGroup> {
        let groups = self
            .0
            .iter_mut()
            .filter_map(|(&group, tombstones)| tombstones.collect_expired(now_ms).then_some(group));
        groups.collect()
    }

    fn count(&self) -> u64 {
        self.0.values().map(PartitionTombstones::count).sum()
    }
}

/// The time at which the first of a key's versions expires: 0 for a deleted key, and `None` if no version expires.
fn first_end_ms(state: &KeyState) -> Option<u64> {
    let mut times_ms = state.expiry_times_ms().peekable();
    if times_ms.peek().is_none() { Some(0) } else { times_ms.flatten().min() }
}

impl PartitionTombstones {
    fn count(&self) -> u64 {
        (self.keys.len() + self.expired.len()) as u64
    }

    /// Moves the keys that are due by `now_ms` to `expired`. Returns true if any key is deleted or expired.
    fn collect_expired(&mut self, now_ms: u64) -> bool {
        while self.expiring.first().is_some_and(|(end, _)| *end <= now_ms) {
            self.expired.extend(self.expiring.pop_first().map(|(_, key)| key));
        }
        self.count() > 0
    }

    /// The recorded replica clocks of `peers`. `None` if any of them has sent no clock in its current
    /// generation.
    fn clocks_of(&self, peers: &[NodeGeneration]) -> Option<Vec<DotSet>> {
        let clock = |peer: &NodeGeneration| {
            let (generation, clock) = self.peer_clocks.get(&peer.node)?;
            (generation == peer).then(|| clock.clone())
        };
        peers.iter().map(clock).collect()
    }

    /// The next keys to examine, and whether more may follow before the cursor wraps around.
    fn next_keys(&mut self) -> (Vec<StoreKey>, bool) {
        let from = self.cursor.take().map_or(Bound::Unbounded, Bound::Excluded);
        let keys: Vec<_> = self.keys.range((from, Bound::Unbounded)).take(PURGE_KEYS_MAX).cloned().collect();
        let more = keys.len() == PURGE_KEYS_MAX;
        self.cursor = keys.last().filter(|_| more).cloned();
        (keys, more)
    }
}
