//! Owns one side of the swap of an exchange: what it hands over at the positions that differ, what it makes of what it is
//! handed, and what it may vouch for in the end. Refuses to find the positions (that is `chinwag_merkle`'s) and to carry
//! anything (that is its host's).
//!
//! ```text
//! initiator                                    responder
//!   ExchangeSnapshot, its clock                      ─►    ExchangeSnapshot, its clock
//!   (the trees are compared: each learns where it holds what the other does not hold alike)
//!   offer(its positions): every key there  ─►    accept(key, state), for each
//!   accept(key, state), gone(key)          ◄─    answer(): what became of those that are not held alike now
//!   accept(key, state), for each           ◄─    offer(its positions), but for keys that it was offered
//!   answer()                               ─►    accept(key, state), gone(key)
//!   conclude(whole)                       ◄─►    conclude(whole)
//! ```
//!
//! Both know what the other had seen when it began. A version that the other's clock covers and that is not in the
//! other's state of the key, read at any time since, was overwritten there. It is dropped here, so a delete reaches who
//! still holds the value, or the tombstone, although the other side no longer has anything to show for it. That a key is
//! *not* there is never concluded: the other side, which was offered the key, says so.
//!
//! If the trees were equal from the start, both replicas held the same, so each holds or has seen the end of everything
//! that the other's clock covered then. The same holds once all differences were swapped, if the comparison had no
//! cut and could miss none. Such an exchange is **whole**: then, and only then, the clocks are merged.
//!
//! Trees are compared as of a cut: what was written since may still be on its way. The clocks that are merged are those of
//! the cut too: without the dots of versions that were written since, and of versions that arrived when a younger one
//! had overwritten them, if that one was written since. Both are in the clock and not in the trees that were equal.
//!
//! A record found damaged meanwhile is not one that was overwritten: it ends the exchange.

use super::rule::SafetyRule;
use super::scan::PAGE_BYTES_MAX;
use super::{StatePage, Store, StoreMergeResult, WriteError};
use crate::engine::{Commit, ReadError};
use crate::key::StoreKey;
use crate::version::{DotSet, KeyState};
use chinwag_merkle::{Cutoff, Digest, TreeId, TreeSnapshot};
use std::collections::BTreeSet;
use std::sync::Arc;

/// A replica as it stands when an exchange begins.
#[derive(Debug)]
pub struct ExchangeSnapshot {
    group: TreeId,
    /// What it has seen: what the other side is told.
    pub clock: DotSet,
    /// What of that does not count at the cut: the other side is told that too.
    pub recent_dots: DotSet,
    /// What it holds, as of the cut.
    pub tree: TreeSnapshot,
    loss_count: u64,
}

/// One side of a swap.
#[derive(Debug)]
pub struct StateExchange {
    group: TreeId,
    loss_count: u64,
    /// What the other side had seen when the exchange began.
    peer_clock: DotSet,
    /// What of that did not count in the comparison.
    recent_dots: DotSet,
    /// Keys that it sent: what is to be said of them is in the answer.
    received: BTreeSet<StoreKey>,
    /// Those of them that are not held here as it sent them, and it has not been told.
    differing: BTreeSet<StoreKey>,
}

/// What a side answers to an offer.
#[derive(Debug, Default)]
pub struct OfferResponse {
    /// What is held here of keys that were offered, and not alike.
    pub states: Vec<(StoreKey, Arc<KeyState>)>,
    /// Keys that were offered and of which nothing is left here.
    pub absent: Vec<StoreKey>,
}

/// Keys of offers that are remembered so as not to be offered in turn.
const RECEIVED_KEYS_MAX: usize = 1 << 15;

/// Why an exchange must end. Nothing was taken in wrongly; what was swapped before stays.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StateExchangeError {
    /// A record of the tree was found damaged since the exchange began. The next exchange begins with what is left.
    #[error("a record was found damaged meanwhile")]
    RecordLost,
    /// See [`ReadError`].
    #[error(transparent)]
    Read(#[from] ReadError),
    /// See [`WriteError`].
    #[error(transparent)]
    Write(#[from] WriteError),
}

impl Store {
    /// This replica's side of a tree as it stood at a cut; `None` if there is no such tree, if it is not
    /// [mended](Self::mend) yet, or if the cut is too long ago.
    #[must_use]
    pub fn exchange_snapshot(&self, group: TreeId, cutoff: Cutoff) -> Option<ExchangeSnapshot> {
        let inner = self.lock();
        if !inner.forest.is_clean(group) {
            return None;
        }
        let tree = inner.forest.with_tree(group, |tree| tree.snapshot_at(cutoff))??;
        let (clock, recent_dots) = (inner.clock(group).clone(), inner.recent_dots_at(group, cutoff));
        Some(ExchangeSnapshot { group, clock, recent_dots, tree, loss_count: inner.loss_count(group) })
    }

    /// The sum of all that a tree held at a cut, and what this replica had seen of it; `None` as for
    /// [`snapshot`](Self::exchange_snapshot).
    #[must_use]
    pub fn root(&self, group: TreeId, cutoff: Cutoff) -> Option<(Digest, DotSet)> {
        let inner = self.lock();
        if !inner.forest.is_clean(group) {
            return None;
        }
        let digest = inner.forest.with_tree(group, |tree| tree.total_at(cutoff))??;
        let mut clock = inner.clock(group).clone();
        clock.subtract(&inner.recent_dots_at(group, cutoff));
        Some((digest, clock))
    }

    /// Tells the time, in milliseconds of wall time since 1970: to be called at the start and every few seconds. From the
    /// first call on it is remembered for 20 s what keys were before they were written.
    pub fn advance_time(&self, now_ms: u64) {
        self.lock().advance_time(now_ms);
    }
}

impl StateExchange {
    /// The side that began at `snapshot`, with one that had seen `peer_clock`, of which `recent_dots` did not count at the cut.
    #[must_use]
    pub const fn new(snapshot: &ExchangeSnapshot, peer_clock: DotSet, recent_dots: DotSet) -> Self {
        let ExchangeSnapshot { group, loss_count, .. } = *snapshot;
        Self {
            group,
            loss_count,
            peer_clock,
            recent_dots,
            received: BTreeSet::new(),
            differing: BTreeSet::new(),
        }
    }

    /// Whether all that this side said so far was true. To be asked before anything is said that the store was read for.
    ///
    /// # Errors
    /// [`StateExchangeError::RecordLost`] if it was not.
    pub fn check(&self, store: &Store) -> Result<(), StateExchangeError> {
        let loss_count = store.lock().loss_count(self.group);
        if loss_count == self.loss_count { Ok(()) } else { Err(StateExchangeError::RecordLost) }
    }

    /// What this side holds at `positions`, which ascend, but for what the other side sent; the page after that which ended
    /// with `after`.
    ///
    /// # Errors
    /// See [`StateExchangeError`].
    pub fn offer(
        &self,
        store: &Store,
        positions: &[u128],
        after: Option<&StoreKey>,
        limit: usize,
    ) -> Result<StatePage, StateExchangeError> {
        let mut page = store.states_at(self.group, positions, after, limit)?;
        self.check(store)?;
        page.states.retain(|(key, _)| !self.received.contains(key));
        Ok(page)
    }

    /// What this side holds of the next of `keys`, but for what the other side sent.
    ///
    /// # Errors
    /// See [`StateExchangeError`].
    pub fn offer_keys(
        &self,
        store: &Store,
        keys: &mut impl Iterator<Item = StoreKey>,
        limit: usize,
    ) -> Result<StatePage, StateExchangeError> {
        let page = store.states_of_keys(&mut keys.filter(|key| !self.received.contains(key)), limit)?;
        self.check(store)?;
        Ok(page)
    }

    /// Everything this side holds in the tree, for one that holds little of it; the page after that which ended with
    /// `after`.
    ///
    /// # Errors
    /// See [`StateExchangeError`].
    pub fn offer_all(
        &self,
        store: &Store,
        after: Option<&StoreKey>,
        limit: usize,
    ) -> Result<StatePage, StateExchangeError> {
        let page = store.states_of(self.group, after, limit)?;
        self.check(store)?;
        Ok(page)
    }

    /// Takes in what the other side holds of a key.
    ///
    /// # Errors
    /// See [`StateExchangeError`].
    pub fn merge_state(
        &mut self,
        store: &Store,
        key: StoreKey,
        state: &KeyState,
    ) -> Result<StoreMergeResult, StateExchangeError> {
        let merged = self.merge(store, &key, state)?;
        if merged.state != *state {
            self.differing.insert(key.clone());
        }
        if self.received.len() < RECEIVED_KEYS_MAX {
            self.received.insert(key);
        }
        Ok(merged)
    }

    /// Takes in that the other side holds nothing of a key that it was offered.
    ///
    /// # Errors
    /// See [`StateExchangeError`].
    pub fn merge_absent(
        &self,
        store: &Store,
        key: &StoreKey,
    ) -> Result<StoreMergeResult, StateExchangeError> {
        self.merge(store, key, &KeyState::default())
    }

    /// What the other side is to know of keys that it sent, up to `limit` of them or 4 MiB; `None` once it knows all.
    ///
    /// # Errors
    /// See [`StateExchangeError`].
    pub fn next_response(
        &mut self,
        store: &Store,
        limit: usize,
    ) -> Result<Option<OfferResponse>, StateExchangeError> {
        let (mut response, mut bytes) = (OfferResponse::default(), 0);
        while response.states.len() + response.absent.len() < limit.max(1)
            && bytes < PAGE_BYTES_MAX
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

    /// Ends the exchange; if it was whole, this replica from now on vouches for what the other had
    /// seen by the cut. The commit resolves when all it took in is durable.
    ///
    /// # Errors
    /// See [`StateExchangeError`].
    pub fn finish(self, store: &Store, is_complete: bool) -> Result<Commit, StateExchangeError> {
        store.admit_from_reserve().map_err(WriteError::from)?;
        let mut inner = store.lock();
        if is_complete && inner.loss_count(self.group) != self.loss_count {
            return Err(StateExchangeError::RecordLost);
        }
        let mut proven_dots = if is_complete { self.peer_clock } else { DotSet::EMPTY };
        proven_dots.subtract(&self.recent_dots);
        Ok(inner.merge_clock(self.group, &proven_dots))
    }

    fn merge(
        &self,
        store: &Store,
        key: &StoreKey,
        state: &KeyState,
    ) -> Result<StoreMergeResult, StateExchangeError> {
        store.engine.admit().map_err(WriteError::from)?;
        let mut inner = store.lock();
        if !inner.obeys(SafetyRule::DropSupersededByPeer) {
            return Ok(inner.merge(key, state, &DotSet::EMPTY)?);
        }
        Ok(inner.merge(key, state, &self.peer_clock)?)
    }
}
