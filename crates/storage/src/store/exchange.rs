//! One side of an anti-entropy exchange: sends the key states at the ring positions that differ, merges the
//! peer's states, and finally merges the peer's replica clock if that is safe.
//!
//! `chinwag_merkle` finds the differing positions, and the node carries the messages. The use of replica
//! clocks follows Gonçalves, Almeida, Baquero and Fonte, *Concise Server-Wide Causality Management for
//! Eventually Consistent Data Stores*, 2015.
//!
//! ```text
//! initiator                                      responder
//!   snapshot, with its replica clock         ─►    snapshot, with its replica clock
//!   (the Merkle trees are compared: each side learns the positions at which its own keys differ)
//!   offer(its positions): every key there    ─►    merge_page(page)
//!   merge_page(page), merge_absent(key)      ◄─    next_response(): the keys whose states still differ
//!   merge_page(page)                         ◄─    offer(its positions), except keys that it received
//!   next_response()                          ─►    merge_page(page), merge_absent(key)
//!   finish(is_complete)                     ◄─►    finish(is_complete)
//! ```
//!
//! Each side has the replica clock that its peer had at the start. A version that the peer's clock contains,
//! and that is missing from the peer's state of the key as read at any later time, was superseded on the
//! peer. This side drops it too. A delete therefore reaches a replica that still holds the value or the
//! tombstone, even if the peer has already purged its record. A side never infers that the peer lacks a key:
//! it offers the key, and the peer reports it as absent.
//!
//! If the Merkle trees were equal from the start, both replicas held the same states, so each one stores, or
//! has seen superseded, every version in the other's clock. That is also true once all differences were
//! exchanged, if the comparison had no cutoff and could miss no difference. Such an exchange is **complete**,
//! and only a complete exchange merges the replica clocks.
//!
//! Trees are compared as of a cutoff, because newer writes may still be in flight. The clocks are merged as
//! of the same cutoff. They exclude the dots of versions that were written after the cutoff, and of versions
//! that arrived already superseded by one written after the cutoff. Both kinds are in the replica clock, but
//! not in the trees that were compared.
//!
//! A side [omits](StateBytes::omit_seen) the values whose dots are in the peer's clock, and only names those versions.
//!
//! A replica that is leaving its group **only sends** once its disk is full. That replica discards the peer's states,
//! and still responds with its own. The replica then merges no clock: it would claim versions that it lacks, and its
//! peers would drop those versions as superseded.
//!
//! A record that is found corrupt during the exchange must not be mistaken for a superseded one, so it aborts
//! the exchange.

use super::clocks::Gaps;
use super::page::{IncomingState, MergedKey};
use super::replica::{LoadedState, NO_STATE, StoreState};
use super::scan::PAGE;
use super::{StateBytes, StatePage, Store, StoreMergeResult, WriteError};
use crate::engine::{AdmissionError, Commit, ReadError};
use crate::key::StoreKey;
use crate::version::{DotSet, KeyState, OmissionOutcome};
use chinwag_merkle::{Cutoff, Digest, ReplicaGroup, TreeSnapshot};
use chinwag_safety::without_rule;
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A replica group's Merkle tree and replica clock at the start of an anti-entropy exchange.
#[derive(Debug)]
pub struct ExchangeSnapshot {
    group: ReplicaGroup,
    /// The replica clock, which is sent to the peer.
    pub clock: DotSet,
    /// The dots of `clock` that are too recent to count at the cutoff. They are sent to the peer too.
    pub recent_dots: DotSet,
    /// The Merkle tree as of the cutoff.
    pub tree: TreeSnapshot,
    loss_count: u64,
}

/// One side of the phase of an anti-entropy exchange in which key states are transferred.
#[derive(Debug)]
pub struct StateExchange {
    group: ReplicaGroup,
    loss_count: u64,
    cutoff: Cutoff,
    /// The peer's replica clock at the start of the exchange.
    peer_clock: Arc<DotSet>,
    /// The dots of the peer's clock that did not count at the cutoff.
    recent_dots: DotSet,
    /// The keys that the peer sent. They are not offered back, because the response covers them.
    received: BTreeSet<StoreKey>,
    /// The most keys in `received`, which is 0 if this side began without a key to offer.
    received_max: usize,
    /// The received keys whose merged state differs from the peer's, and that no response has covered yet.
    differing: BTreeSet<StoreKey>,
    is_departing: bool,
    /// Whether this side has discarded something that the peer sent.
    only_sends: bool,
    /// Whether the peer has omitted a value whose dot has another content here.
    lacks_omitted_value: bool,
}

/// The response to an offer of key states in an anti-entropy exchange.
#[derive(Debug, Default)]
pub struct OfferResponse {
    /// The local states of the offered keys that still differ after the merge.
    pub states: Vec<(StoreKey, Arc<KeyState>)>,
    /// The offered keys of which this replica has no record.
    pub absent: Vec<StoreKey>,
}

/// The most received keys that are remembered in order not to offer them back.
const RECEIVED_KEYS_MAX: usize = 1 << 15;

/// The reason why an exchange must abort. The states that were merged before the error remain valid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StateExchangeError {
    /// A record of the replica group was found corrupt, or was dropped, since the exchange began. The next
    /// exchange starts from the remaining records.
    #[error(
        "the anti-entropy exchange cannot finish, because a local record was dropped or found corrupt \
         during the exchange"
    )]
    RecordLost,
    /// The peer has omitted a value that this replica lacks, because one dot was used for two values. The next exchange
    /// transfers that value.
    #[error("the anti-entropy exchange must be repeated, because one version id has two different values")]
    OmittedValue,
    /// See [`ReadError`].
    #[error(transparent)]
    Read(#[from] ReadError),
    /// See [`WriteError`].
    #[error(transparent)]
    Write(#[from] WriteError),
}

impl Store {
    /// Takes the snapshot of a replica group at a cutoff, with which an exchange starts. Returns `None` if
    /// the group does not exist, if its dirty leaves are not yet [rebuilt](Self::rebuild_dirty_leaves), or if
    /// the cutoff is too old.
    #[must_use]
    pub fn exchange_snapshot(&self, group: ReplicaGroup, cutoff: Cutoff) -> Option<ExchangeSnapshot> {
        let inner = self.lock();
        if !inner.forest.is_clean(group) {
            return None;
        }
        let tree = inner.forest.with_tree(group, |tree| tree.snapshot_at(cutoff))??;
        let clock = inner.clock(group).clone();
        let recent_dots = inner.recent_dots_at(group, cutoff);
        Some(ExchangeSnapshot { group, clock, recent_dots, tree, loss_count: inner.loss_count(group) })
    }

    /// Returns the root digest and the replica clock of a group, both as of a cutoff. Returns `None` in the
    /// same cases as [`snapshot`](Self::exchange_snapshot).
    #[must_use]
    pub fn root(&self, group: ReplicaGroup, cutoff: Cutoff) -> Option<(Digest, DotSet)> {
        let inner = self.lock();
        let digest = inner.forest.digest_at(group, cutoff)?;
        let mut clock = inner.clock(group).clone();
        clock.subtract(&inner.recent_dots_at(group, cutoff));
        Some((digest, clock))
    }

    /// Returns the digest of [`root`](Self::root) without the clock.
    #[must_use]
    pub fn digest(&self, group: ReplicaGroup, cutoff: Cutoff) -> Option<Digest> {
        self.lock().forest.digest_at(group, cutoff)
    }

    /// Returns the digest that replicas compare: that of [`root`](Self::root), with the replica clock as one more
    /// entry, because exchanges also reconcile the clocks. Nothing is hashed for a group that has not changed.
    #[must_use]
    pub fn digest_with_clock(&self, group: ReplicaGroup, cutoff: Cutoff) -> Option<Digest> {
        let inner = &mut *self.lock();
        let mut digest = inner.forest.digest_at(group, cutoff)?;
        let recent_dots = inner.recent_dots_at(group, cutoff);
        digest.add(inner.clocks.hash(inner.forest.tree_key(), group, &recent_dots));
        Some(digest)
    }

    /// Sets the store's wall time, in milliseconds since 1970. Call this at startup and then every few
    /// seconds. From the first call on, the Merkle trees remember each key's previous entry hash for 20 s.
    pub fn advance_time(&self, now_ms: u64) {
        self.lock().advance_time(now_ms);
    }
}

impl StateExchange {
    /// Starts an exchange from the local snapshot `snapshot`. `peer_clock` is the peer's replica clock, and
    /// `recent_dots` the part of it that did not count at the cutoff.
    #[must_use]
    pub fn new(snapshot: &ExchangeSnapshot, peer_clock: DotSet, recent_dots: DotSet) -> Self {
        let ExchangeSnapshot { group, loss_count, .. } = *snapshot;
        Self {
            group,
            loss_count,
            cutoff: snapshot.tree.cutoff,
            peer_clock: Arc::new(peer_clock),
            recent_dots,
            received: BTreeSet::new(),
            received_max: if snapshot.tree.leaf_index.total().is_empty() { 0 } else { RECEIVED_KEYS_MAX },
            differing: BTreeSet::new(),
            is_departing: false,
            only_sends: false,
            lacks_omitted_value: false,
        }
    }

    /// Sets whether this replica is leaving the group, and so may discard the states for which it has no space.
    #[must_use]
    pub fn departing(self, is_departing: bool) -> Self {
        Self { is_departing, ..self }
    }

    /// Returns the dots whose values need not be sent to the peer. After a reused dot was found, the set is empty, so that
    /// the peer gets both values.
    #[must_use]
    pub fn seen_by_peer(&self) -> Arc<DotSet> {
        if self.lacks_omitted_value { Arc::default() } else { self.peer_clock.clone() }
    }

    /// Discards the peer's `states` if this replica only sends, and returns true in that case.
    pub fn discard_if_full(&mut self, store: &Store, states: &[IncomingState]) -> bool {
        if self.check_only_sends(store) {
            self.differing.extend(states.iter().map(|incoming| incoming.key.clone()));
        }
        self.only_sends
    }

    /// Returns true if this replica must not merge what the peer sends next, or anything later.
    pub fn check_only_sends(&mut self, store: &Store) -> bool {
        without_rule!(FullReplicaOnlySends, return false);
        self.only_sends |= self.is_departing && matches!(store.admit(), Err(AdmissionError::NoSpace { .. }));
        if self.only_sends {
            store.lock().outdated_groups.insert(self.group);
        }
        self.only_sends
    }

    /// Checks that the replica group has lost no record since the snapshot. Call this before sending the peer
    /// anything that was read from the store.
    ///
    /// # Errors
    /// [`StateExchangeError::RecordLost`] if a record was lost.
    pub fn check(&self, store: &Store) -> Result<(), StateExchangeError> {
        let loss_count = store.lock().loss_count(self.group);
        if loss_count == self.loss_count { Ok(()) } else { Err(StateExchangeError::RecordLost) }
    }

    /// Returns a page of the local states at `positions`, which must be in ascending order, without the keys
    /// that the peer sent. The page starts after the key `after`.
    ///
    /// # Errors
    /// See [`StateExchangeError`].
    pub fn offer(
        &self,
        store: &Store,
        positions: &[u128],
        after: Option<&StoreKey>,
        limit: usize,
    ) -> Result<StatePage<StateBytes>, StateExchangeError> {
        let mut page = store.states_at(self.group, positions, after, limit)?;
        self.check(store)?;
        page.states.retain(|(key, _)| !self.received.contains(key));
        Ok(page)
    }

    /// Returns a page with the local states of the next of `keys`, without the keys that the peer sent.
    ///
    /// # Errors
    /// See [`StateExchangeError`].
    pub fn offer_keys(
        &self,
        store: &Store,
        keys: &mut std::vec::IntoIter<StoreKey>,
        limit: usize,
    ) -> Result<StatePage<StateBytes>, StateExchangeError> {
        store.require_keys(keys.as_slice().iter().filter(|key| !self.received.contains(key)).take(limit))?;
        let page = store.states_of_keys(&mut keys.filter(|key| !self.received.contains(key)), limit)?;
        self.check(store)?;
        Ok(page)
    }

    /// Returns a page of all local states in the replica group, for a peer that has few of them. The page
    /// starts after the key `after`.
    ///
    /// # Errors
    /// See [`StateExchangeError`].
    pub fn offer_all(
        &self,
        store: &Store,
        after: Option<&StoreKey>,
        limit: usize,
    ) -> Result<StatePage<StateBytes>, StateExchangeError> {
        let page = store.lock().page_of_group(self.group, after, limit, StateBytes::read)?;
        self.check(store)?;
        Ok(page)
    }

    /// Takes one step of merging the peer's `states`, like [`Store::merge_page`]. With `is_moved`, the keys are only moving
    /// to this node, and get no entries in the change logs.
    ///
    /// # Errors
    /// See [`StateExchangeError`]. Nothing was merged.
    pub fn merge_page(
        &mut self,
        store: &Store,
        states: &[IncomingState],
        is_moved: bool,
    ) -> Result<Vec<MergedKey>, StateExchangeError> {
        let mut states = Cow::Borrowed(store.admit_page(states)?);
        let mut inner = store.lock();
        let mut loaded = inner.load_page(&states)?;
        for (index, old) in loaded.iter_mut().enumerate() {
            old.is_moved = is_moved;
            if !states[index].omitted.is_empty() {
                states.to_mut()[index] = self.with_omitted(&inner, &states[index], old)?;
            }
        }
        let peer_clock = superseding_clock(&self.peer_clock);
        let merged = inner.merge_loaded(&states, loaded, peer_clock)?;
        for (IncomingState { key, state, .. }, merged) in states.iter().zip(&merged) {
            if merged.state != *state {
                self.differing.insert(key.clone());
            }
            if self.received.len() < self.received_max {
                self.received.insert(key.clone());
            }
        }
        Ok(merged)
    }

    /// Returns `incoming` with the local siblings in place of the versions that the peer has omitted.
    fn with_omitted(
        &mut self,
        inner: &StoreState,
        IncomingState { key, state, omitted, .. }: &IncomingState,
        local: &LoadedState,
    ) -> Result<IncomingState, StateExchangeError> {
        // After a loss, a version that the local state lacks is not superseded.
        if !omitted.iter().all(|version| inner.clocks.has_seen(self.group, version.dot)) {
            return Err(StateExchangeError::RecordLost);
        }
        let local = local.state.as_deref().unwrap_or(&NO_STATE);
        let (state, outcome) = state.with_omitted(omitted, local).ok_or(StateExchangeError::OmittedValue)?;
        if outcome != OmissionOutcome::Equal {
            self.differing.insert(key.clone());
        }
        self.lacks_omitted_value |= outcome == OmissionOutcome::ReusedDot;
        Ok(IncomingState::new(key.clone(), Arc::new(state)))
    }

    /// Merges one state, without the values that `store` has seen.
    #[cfg(test)]
    pub(super) fn merge_state(
        &mut self,
        store: &Store,
        key: StoreKey,
        state: &KeyState,
    ) -> Result<MergedKey, StateExchangeError> {
        let (state, omitted) =
            state.omit_seen(&store.clock(self.group)).unwrap_or_else(|| (state.clone(), Vec::new()));
        let incoming = IncomingState { omitted, ..IncomingState::new(key, Arc::new(state)) };
        Ok(self.merge_page(store, &[incoming], false)?.remove(0))
    }

    /// Handles the peer's report that it has no record of an offered key: drops the local versions that the
    /// peer's replica clock contains.
    ///
    /// # Errors
    /// See [`StateExchangeError`].
    pub fn merge_absent(
        &self,
        store: &Store,
        key: &StoreKey,
    ) -> Result<StoreMergeResult, StateExchangeError> {
        store.admit_delete().map_err(WriteError::from)?;
        Ok(store.lock().merge(key, &KeyState::default(), superseding_clock(&self.peer_clock))?)
    }

    /// Returns the next response about keys that the peer sent, with at most `limit` keys or about 256 KiB.
    /// Returns `None` if no key is left.
    ///
    /// # Errors
    /// See [`StateExchangeError`].
    pub fn next_response(
        &mut self,
        store: &Store,
        limit: usize,
    ) -> Result<Option<OfferResponse>, StateExchangeError> {
        store.require_keys(self.differing.iter().take(limit))?;
        let mut response = OfferResponse::default();
        let mut bytes = 0;
        while response.states.len() + response.absent.len() < limit.max(1)
            && bytes < PAGE.bytes
            && let Some(key) = self.differing.pop_first()
        {
            match store.get(&key)? {
                Some(state) => {
                    bytes += state.weight();
                    response.states.push((key, state));
                }
                None => response.absent.push(key),
            }
        }
        self.check(store)?;
        Ok(Some(response).filter(|response| !response.states.is_empty() || !response.absent.is_empty()))
    }

    /// Checks that this side has received all that the peer has offered, and has lost no record since the snapshot.
    ///
    /// # Errors
    /// [`StateExchangeError::RecordLost`] or [`StateExchangeError::OmittedValue`].
    pub fn check_complete(&self, store: &Store) -> Result<(), StateExchangeError> {
        if self.lacks_omitted_value { Err(StateExchangeError::OmittedValue) } else { self.check(store) }
    }

    /// Ends the exchange. If it was complete, merges the peer's replica clock as of the cutoff into the local
    /// one. The commit resolves when all merged states are durable.
    ///
    /// # Errors
    /// See [`StateExchangeError`].
    pub fn finish(self, store: &Store, is_complete: bool) -> Result<Commit, StateExchangeError> {
        store.admit_from_reserve().map_err(WriteError::from)?;
        if is_complete {
            self.check_complete(store)?;
        }
        let has_everything = is_complete && !self.only_sends;
        without_rule!(SenderMergesNoClock, let has_everything = is_complete);
        let mut proven_dots =
            if has_everything { Arc::unwrap_or_clone(self.peer_clock) } else { DotSet::EMPTY };
        proven_dots.subtract(&self.recent_dots);
        let mut inner = store.lock();
        drop(inner.merge_clock(self.group, &proven_dots, self.cutoff));
        inner.absorb_scattered_dots(self.group, if has_everything { Gaps::Lasting } else { Gaps::Closing });
        drop(inner);
        Ok(store.comparison_barrier(self.cutoff))
    }
}

impl Store {
    /// Returns the commit that a comparison of replicas at `cutoff` must await. Only a comparison without a cutoff needs a
    /// [sync](Self::sync): an operator's repair reports it as done, and an old replica deletes its copy because of it.
    pub fn comparison_barrier(&self, cutoff: Cutoff) -> Commit {
        if cutoff == Cutoff::NONE { self.sync() } else { self.barrier() }
    }
}

/// The versions that the peer has superseded, unless it sends them.
fn superseding_clock(peer_clock: &DotSet) -> &DotSet {
    without_rule!(DropSupersededByPeer, {
        static NOTHING: DotSet = DotSet::EMPTY;
        return &NOTHING;
    });
    peer_clock
}
