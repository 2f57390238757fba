//! The transfer of key states in an anti-entropy exchange.
//!
//! One side sends an *offer*, which consists of many pages, and then waits. The other side merges each page
//! as it arrives, and responds at the end of the offer with its own states of the keys that still differ.

use std::collections::BTreeMap;

use bytes::Bytes;
use chinwag_membership::NodeId;
use chinwag_merkle::{Cutoff, ReplicaGroup};
use chinwag_storage::{
    IncomingState, KeyStateChange, OfferResponse, StateBytes, StateExchange, StateExchangeError, StatePage,
    Store, StoreKey,
};

use super::exchange::{ExchangeContext, ExchangeError, ExchangeOutcome, ExchangeRole};
use super::log::RepairLogPosition;
use super::page;
use super::stream::ExchangeStream;
use crate::background::{KEYS_PER_PAGE, KEYS_PER_STEP};
use crate::cluster::RpcError;
use crate::cluster::wire::ExchangeFrame;
use crate::tracer::MergeSource;

/// The most keys in a page of a copy. The request thread reads their records without decoding them.
const COPIED_KEYS_PER_PAGE: usize = 4 * KEYS_PER_PAGE;
/// A page of a copy has one key for this many bytes per second of bandwidth, so that keys arrive evenly under a low limit.
const BANDWIDTH_PER_COPIED_KEY: u64 = 1 << 10;
/// An offer ends once it has this many keys. The receiver remembers the differing keys until then.
const OFFER_KEYS_MAX: usize = 4096;
/// An offer ends once it has this many bytes, which QUIC's flow control lets a stream send without waiting.
const OFFER_BYTES_MAX: usize = 1 << 20;

/// One side of a running exchange, with its stream.
pub(super) struct ExchangeSession<'a> {
    pub(super) shared: &'a ExchangeContext,
    /// The peer and the replica group of the exchange.
    pub(super) peer_and_group: (NodeId, ReplicaGroup),
    /// Whether the comparison must find every difference. In the background, a later round finds any that
    /// were missed.
    pub(super) is_exact: bool,
    pub(super) stream: ExchangeStream<'a>,
    pub(super) state_exchange: StateExchange,
    role: ExchangeRole,
    /// The differing keys at each position whose colliding keys were compared individually.
    pub(super) compared: BTreeMap<u128, Vec<StoreKey>>,
    pub(super) outcome: ExchangeOutcome,
    offered: OfferSize,
    log_position: RepairLogPosition,
}

/// The size of the pages that were sent since the last response.
#[derive(Default)]
struct OfferSize {
    keys: usize,
    bytes: usize,
}

impl<'a> ExchangeSession<'a> {
    pub(super) fn new(
        shared: &'a ExchangeContext,
        peer_and_group: (NodeId, ReplicaGroup),
        cutoff: Cutoff,
        stream: ExchangeStream<'a>,
        state_exchange: StateExchange,
        role: ExchangeRole,
    ) -> Self {
        Self {
            shared,
            peer_and_group,
            is_exact: cutoff == Cutoff::NONE,
            stream,
            state_exchange: state_exchange.departing(role.is_departing && cutoff == Cutoff::NONE),
            role,
            compared: BTreeMap::new(),
            outcome: ExchangeOutcome::default(),
            offered: OfferSize::default(),
            log_position: RepairLogPosition::default(),
        }
    }

    /// Offers all local keys at `positions`, and merges the peer's responses. At positions with many
    /// colliding keys, only the keys that differ are offered.
    pub(super) async fn offer(&mut self, positions: &[u128]) -> Result<(), ExchangeError> {
        let (colliding, positions): (Vec<u128>, Vec<u128>) =
            positions.iter().partition(|position| self.has_collisions(**position));
        for position in colliding {
            let keys = match self.compared.remove(&position) {
                Some(keys) => keys,
                None => self.compare_collisions(position).await?,
            };
            let mut keys = keys.into_iter();
            while keys.len() > 0 {
                self.offer_page(|exchange, store| exchange.offer_keys(store, &mut keys, KEYS_PER_STEP))
                    .await?;
            }
        }
        // Each position needs a scan of its own, which takes several times as long as a lookup.
        for positions in positions.chunks(KEYS_PER_STEP / 4) {
            self.offer_pages(|exchange, store, after| exchange.offer(store, positions, after, KEYS_PER_PAGE))
                .await?;
        }
        self.end_offer().await
    }

    /// Offers all local keys of the replica group, and merges the peer's responses.
    pub(super) async fn offer_everything(&mut self) -> Result<(), ExchangeError> {
        let keys = usize::try_from(self.shared.bandwidth.get() / BANDWIDTH_PER_COPIED_KEY)
            .map_or(COPIED_KEYS_PER_PAGE, |keys| keys.clamp(KEYS_PER_PAGE, COPIED_KEYS_PER_PAGE));
        self.offer_pages(|exchange, store, after| exchange.offer_all(store, after, keys)).await?;
        self.end_offer().await
    }

    /// Offers the pages that `read` returns. `read` receives the last key of the previous page.
    async fn offer_pages(
        &mut self,
        read: impl Fn(
            &StateExchange,
            &Store,
            Option<&StoreKey>,
        ) -> Result<StatePage<StateBytes>, StateExchangeError>,
    ) -> Result<(), ExchangeError> {
        let mut after = None;
        loop {
            after = self.offer_page(|exchange, store| read(exchange, store, after.as_ref())).await?;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Adds the page that `read` returns to the current offer. Returns the cursor of the next page.
    async fn offer_page(
        &mut self,
        mut read: impl FnMut(&StateExchange, &Store) -> Result<StatePage<StateBytes>, StateExchangeError>,
    ) -> Result<Option<StoreKey>, ExchangeError> {
        let read = || read(&self.state_exchange, &self.shared.store);
        let StatePage { states, next } = self.shared.context.background.run(read).await?;
        self.offered.keys += states.len();
        self.offered.bytes += self.send_page(states).await?;
        self.stream.keep_alive().await?;
        if self.offered.keys >= OFFER_KEYS_MAX || self.offered.bytes >= OFFER_BYTES_MAX {
            self.end_offer().await?;
        }
        Ok(next)
    }

    /// Sends `states`. Returns their length in bytes, without the large ones, which are [announced](super::large_values)
    /// first.
    async fn send_page(&mut self, states: Vec<(StoreKey, StateBytes)>) -> Result<usize, ExchangeError> {
        // Hundreds of small exchanges run at once, so none may keep a large page while it waits for the worker or the peer.
        if page::weight(states.iter().map(|(key, state)| (key, state))) as u64 > self.stream.bytes_max {
            drop(states);
            return self.stream.fail_as_too_large().await;
        }
        self.outcome.sent += states.len() as u64;
        let seen = self.state_exchange.seen_by_peer();
        let (small, large) = self.shared.pack_small(&mut self.stream, states, seen).await?;
        let bytes = small.as_ref().map_or(0, Bytes::len);
        if let Some(packed) = small {
            self.stream.send_states(packed).await?;
        }
        if !large.is_empty() {
            self.shared.send_large(&mut self.stream, large).await?;
        }
        Ok(bytes)
    }

    /// Ends the current offer unless it is empty, and merges the peer's response.
    async fn end_offer(&mut self) -> Result<(), ExchangeError> {
        if std::mem::take(&mut self.offered).keys == 0 {
            return Ok(());
        }
        self.stream.send(&ExchangeFrame::EndOfOffer).await?;
        loop {
            match self.stream.next().await? {
                ExchangeFrame::States(page) => self.merge_page(page).await?,
                ExchangeFrame::LargeStates(announced) => self.merge_large(announced).await?,
                ExchangeFrame::Purged(keys) => self.apply_purged(&keys).await?,
                ExchangeFrame::EndOfResponse => return Ok(()),
                _ => return Err(ExchangeError::UnexpectedFrame),
            }
        }
    }

    /// Asks the peer to offer its differing keys, or with `everything` all its keys. Merges and responds to
    /// the peer's offers until the peer ends its turn.
    pub(super) async fn end_turn_and_receive(&mut self, everything: bool) -> Result<(), ExchangeError> {
        self.stream.send(&ExchangeFrame::EndOfTurn { everything }).await?;
        loop {
            match self.stream.next().await? {
                ExchangeFrame::States(page) => self.merge_page(page).await?,
                ExchangeFrame::LargeStates(announced) => self.merge_large(announced).await?,
                ExchangeFrame::EndOfOffer => self.respond_to_offer().await?,
                ExchangeFrame::Collision(position) => self.serve_collisions(position).await?,
                ExchangeFrame::EndOfTurn { .. } => return Ok(()),
                _ => return Err(ExchangeError::UnexpectedFrame),
            }
        }
    }

    /// Responds to an offer with the local states that differ from the offered ones.
    pub(super) async fn respond_to_offer(&mut self) -> Result<(), ExchangeError> {
        let ExchangeContext { context, store, .. } = self.shared;
        loop {
            let read = || self.state_exchange.next_response(store, KEYS_PER_STEP);
            let Some(OfferResponse { states, absent }) = context.background.run(read).await? else {
                return self.stream.send(&ExchangeFrame::EndOfResponse).await;
            };
            let states = states.into_iter().map(|(key, state)| (key, StateBytes::new(&state)));
            self.send_page(states.collect()).await?;
            if !absent.is_empty() {
                self.stream.send(&ExchangeFrame::Purged(absent)).await?;
            }
        }
    }

    /// Merges a page of the peer's states.
    pub(super) async fn merge_page(&mut self, packed: Bytes) -> Result<(), ExchangeError> {
        let received = self.shared.unpack(&mut self.stream, packed).await?;
        self.merge_states(&received.states).await
    }

    /// Receives and merges the large states that the peer has announced.
    pub(super) async fn merge_large(
        &mut self,
        announced: Vec<(StoreKey, u128)>,
    ) -> Result<(), ExchangeError> {
        let (received, _reservation) =
            self.shared.receive_large(&mut self.stream, self.peer_and_group.0, announced).await?;
        self.merge_states(&received.states).await
    }

    async fn merge_states(&mut self, mut rest: &[IncomingState]) -> Result<(), ExchangeError> {
        let ExchangeContext { context, store, replica, .. } = self.shared;
        let group = self.peer_and_group.1;
        let mut may_retry = true;
        while !rest.is_empty() {
            let states = &rest[..rest.len().min(KEYS_PER_PAGE)];
            let merge = || {
                // A key of another group belongs to a bucket that this node has not learned of yet.
                if states.iter().any(|incoming| store.group_of(&incoming.key) != group) {
                    return Err(RpcError::EpochMismatch.into());
                }
                if self.state_exchange.discard_if_full(store, states) {
                    return Ok(states.len());
                }
                let is_moved =
                    self.role.arriving_in.is_some_and(|epoch| !self.shared.is_copied(group, epoch));
                let results = self.state_exchange.merge_page(store, states, is_moved)?;
                for (incoming, merged) in states.iter().zip(&results) {
                    replica.trace_merge(&incoming.key, merged.change, &merged.state, MergeSource::Exchange);
                }
                self.record_merges(results.iter().map(|merged| merged.change));
                Ok::<_, ExchangeError>(results.len())
            };
            let confirmation = context.cluster_time.next_confirmation();
            match context.background.run(merge).await {
                Err(error) if error.is_time_unconfirmed() && may_retry => {
                    may_retry = false;
                    confirmation.await;
                }
                merged_keys => {
                    rest = &rest[merged_keys?..];
                    may_retry = true;
                }
            }
            self.stream.keep_alive().await?;
        }
        Ok(())
    }

    /// Drops the local versions of `keys` that the peer's replica clock supersedes.
    async fn apply_purged(&mut self, keys: &[StoreKey]) -> Result<(), ExchangeError> {
        let ExchangeContext { context, store, .. } = self.shared;
        if self.state_exchange.check_only_sends(store) {
            return Ok(());
        }
        let purge = |key: &StoreKey| {
            let merged = self.state_exchange.merge_absent(store, key)?;
            self.record_merges([merged.change]);
            Ok(())
        };
        context.background.try_for_each(keys, purge).await
    }

    /// Updates the counters after some merges. A tombstone that the peer has already purged counts as purged,
    /// not as repaired.
    fn record_merges(&mut self, changes: impl IntoIterator<Item = KeyStateChange>) {
        let (peer, group) = self.peer_and_group;
        let counters = &self.shared.counters;
        let mut repaired = 0;
        for change in changes {
            match change {
                KeyStateChange::None | KeyStateChange::ContextOnly | KeyStateChange::ValuesFreed => {}
                KeyStateChange::TombstonesRemoved => counters.tombstones_purged.increment(),
                KeyStateChange::Versions => {
                    repaired += 1;
                    self.shared.log.record_change(&mut self.log_position, peer, group);
                }
            }
            self.outcome.received += u64::from(change != KeyStateChange::None);
        }
        counters.keys_repaired.add(repaired);
        counters.transfer.record(repaired);
    }
}
