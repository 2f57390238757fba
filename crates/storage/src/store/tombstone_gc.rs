//! Owns the end of deleted and expired keys: which there are, what the other replicas are known to have seen, and when a
//! record may be removed. Refuses to know who the owners of a tree are; the caller names them.
//!
//! # Why a removed tombstone brings nothing back
//!
//! A deleted key's record is all tombstones, and its context covers every version of the key that they replaced. It is
//! removed once the clocks of this replica and of every owner are known to include that whole context. From then on each
//! of them refuses each of those versions (`store::replica`), wherever one turns up: in a late hint, with a member that
//! was away, with one that no longer owns the key, in a copy restored from long ago. Whoever still holds one learns in
//! its next exchange with any of them that it is over ([`StateExchange`](super::StateExchange)), and holds it no more. To bring a version
//! back, all clocks that cover it would have to be lost before any of them was taught to a replica that began anew: as
//! many disks as there are owners, at once.
//!
//! No time is waited for, so no member can be away for too long; an owner that is away keeps the record.
//!
//! That the *whole* context is asked for is more than would do: coordinators round contexts up over dots of other keys.
//! Clocks become dense with clean exchanges, so rounding delays and does not prevent, with one exception. A version that
//! reached nobody before its only disk was lost leaves a dot that no clock will ever cover, and deleted keys whose
//! contexts reach over it keep their tombstones. That is the safe side: a hint or a copy may still hold that version.
//! The record is removed all the same if an owner that knows more has removed it.
//!
//! An expired version is no different: it is in the record and in the tree until the record goes, and goes by the same
//! proof. Replicas whose clocks differ therefore hold the same until one of them has removed it, and then the others learn
//! from its clock that it is over; none ever takes it back.
//!
//! Only [`purge`](super::Store::purge) and exchanges remove records. What is known of others is in memory alone and
//! learned again after a restart.

use super::replica::StoreState;
use super::rule::SafetyRule;
use super::{Store, WriteError};
use crate::engine::{Commit, ReadError, WriteBatch};
use crate::key::StoreKey;
use crate::version::{DotSet, KeyState};
use chinwag_merkle::TreeId;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// Keys that one call of [`Store::purge`] looks at.
const PURGE_KEYS_MAX: usize = 256;

/// One life of a member: what a process that was started again no longer is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeGeneration {
    /// Which member, by the number the caller knows it by.
    pub node: u64,
    /// Which of its lives.
    pub generation: u64,
}

/// What a purge did.
#[derive(Debug)]
pub struct PurgeResult {
    /// Records removed.
    pub keys: u64,
    /// True if not every such key of the tree was looked at: call again.
    pub more: bool,
    /// Resolves when the removals are durable.
    pub commit: Commit,
}

impl Store {
    /// How many keys are deleted, or were found expired, and still have a record.
    #[must_use]
    pub fn tombstones(&self) -> u64 {
        self.lock().tombstones.count()
    }

    /// The trees that hold a key which is deleted, or expired at `now_ms` (milliseconds of wall time since 1970), in order.
    #[must_use]
    pub fn groups_with_tombstones(&self, now_ms: u64) -> Vec<TreeId> {
        self.lock().tombstones.groups_with_dead_keys(now_ms)
    }

    /// Notes what another replica has seen of a tree, in place of what was known of it, and takes a new actor if it
    /// has seen more of this store than this store has. To be called with every clock that is heard, before the next
    /// put; a clock from a life that is over must not be.
    pub fn record_peer_clock(&self, group: TreeId, peer: NodeGeneration, clock: &DotSet) {
        let mut inner = self.lock();
        inner.renew_actor_if_behind(group, clock);
        if !inner.obeys(SafetyRule::MergeClocksOnlyWhenComplete) {
            drop(inner.merge_clock(group, clock));
        }
        if let Some(tombstones) = inner.tombstones.0.get_mut(&group) {
            tombstones.peer_clocks.insert(peer.node, (peer.generation, clock.clone()));
        }
    }

    /// Removes the records of keys that are deleted, or expired at `now_ms`, and that this replica and all `peers`, the
    /// tree's owners as they live now, are known to have seen the end of, if they `may_purge` otherwise. Looks at 256 keys at most.
    ///
    /// What one replica removes is over for all: `now_ms`, in milliseconds of wall time since 1970, lags behind the clock by
    /// what clocks may differ.
    ///
    /// # Errors
    /// See [`WriteError`]; nothing was removed.
    pub fn purge(
        &self,
        group: TreeId,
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
        group: TreeId,
        peers: &[NodeGeneration],
        now_ms: u64,
        may_purge: impl Fn(&KeyState) -> bool,
    ) -> Result<PurgeResult, ReadError> {
        let mut purged =
            PurgeResult { keys: 0, more: false, commit: self.engine.commit(WriteBatch::default()) };
        let Some(tombstones) = self.tombstones.0.get_mut(&group) else { return Ok(purged) };
        let Some(peer_clocks) = tombstones.clocks_of(peers) else { return Ok(purged) };
        tombstones.collect_expired(now_ms);
        let (keys, more) = tombstones.next_keys();
        purged.more = more;
        for key in keys {
            let old = self.load(&key)?;
            // A key of which nothing can be read is nobody's to remove.
            let Some(state) = old.state.as_ref() else { continue };
            let has_seen_all = |clock: &DotSet| clock.includes(state.context());
            let is_purgeable =
                has_seen_all(self.clock(group)) && peer_clocks.iter().all(has_seen_all) && may_purge(state);
            if state.dead_since_ms().is_none_or(|end| end > now_ms) {
                // It stood here for a record that rotted since.
                self.tombstones.update(group, &key, None, Some(state));
            } else if is_purgeable || !self.obeys(SafetyRule::PurgeOnlyWhenSeenByAll) {
                (purged.commit, _) = self.write(&key, &old, None, WriteBatch::default());
                purged.keys += 1;
            }
        }
        Ok(purged)
    }
}

/// The deleted and expiring keys of each tree that has any: as many entries as there are such keys, about a hundred bytes
/// each.
#[derive(Debug, Default)]
pub(super) struct TombstoneIndex(BTreeMap<TreeId, PartitionTombstones>);

#[derive(Debug, Default)]
struct PartitionTombstones {
    /// Those that are over.
    keys: BTreeSet<StoreKey>,
    /// Those that will be, and when.
    expiring: BTreeSet<(u64, StoreKey)>,
    /// What other members were last heard to have seen, and in which of their lives.
    peer_clocks: BTreeMap<u64, (u64, DotSet)>,
    /// Where the last purge stopped looking.
    cursor: Option<StoreKey>,
}

impl TombstoneIndex {
    /// Accounts for what a key's record said before and says now, as far as there was and is one.
    pub(super) fn update(
        &mut self,
        group: TreeId,
        key: &StoreKey,
        before: Option<&KeyState>,
        after: Option<&KeyState>,
    ) {
        let end = after.and_then(KeyState::dead_since_ms);
        if !self.0.contains_key(&group) && end.is_none() {
            return;
        }
        let tombstones = self.0.entry(group).or_default();
        tombstones.keys.remove(key);
        if let Some(end) = before.and_then(KeyState::dead_since_ms) {
            tombstones.expiring.remove(&(end, key.clone()));
        }
        match end {
            Some(0) => {
                tombstones.keys.insert(key.clone());
            }
            Some(end) => {
                tombstones.expiring.insert((end, key.clone()));
            }
            None if tombstones.keys.is_empty() && tombstones.expiring.is_empty() => {
                drop(self.0.remove(&group))
            }
            None => {}
        }
    }

    /// The trees in which a key is over at `now_ms`.
    fn groups_with_dead_keys(&mut self, now_ms: u64) -> Vec<TreeId> {
        let groups = self
            .0
            .iter_mut()
            .filter_map(|(&group, tombstones)| tombstones.collect_expired(now_ms).then_some(group));
        groups.collect()
    }

    fn count(&self) -> u64 {
        self.0.values().map(|tombstones| tombstones.keys.len() as u64).sum()
    }
}

impl PartitionTombstones {
    /// Takes up the keys that are over at `now_ms`; true if there are any, of these or of before.
    fn collect_expired(&mut self, now_ms: u64) -> bool {
        while self.expiring.first().is_some_and(|(end, _)| *end <= now_ms) {
            self.keys.extend(self.expiring.pop_first().map(|(_, key)| key));
        }
        !self.keys.is_empty()
    }

    /// What each of `peers` was heard to have seen; `None` if of any nothing was heard in its present life.
    fn clocks_of(&self, peers: &[NodeGeneration]) -> Option<Vec<DotSet>> {
        let clock = |peer: &NodeGeneration| {
            let (generation, clock) = self.peer_clocks.get(&peer.node)?;
            (*generation == peer.generation).then(|| clock.clone())
        };
        peers.iter().map(clock).collect()
    }

    /// The keys to look at next, and whether there are more before the first comes round again.
    fn next_keys(&mut self) -> (Vec<StoreKey>, bool) {
        let from = self.cursor.take().map_or(Bound::Unbounded, Bound::Excluded);
        let keys: Vec<_> = self.keys.range((from, Bound::Unbounded)).take(PURGE_KEYS_MAX).cloned().collect();
        let more = keys.len() == PURGE_KEYS_MAX;
        self.cursor = keys.last().filter(|_| more).cloned();
        (keys, more)
    }
}
