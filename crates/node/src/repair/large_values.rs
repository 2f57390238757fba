//! Sends each large value to a replica only once, although hints and exchanges with several peers may all have it.
//!
//! The sender first announces the keys and their entry hashes. The receiver waits for any other transfer of these
//! keys, and then asks only for the states that it lacks. For the other keys, the receiver continues as if it had
//! received its own, equal states. After an interruption, any peer with the same states continues the transfer.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_merkle::{EntryHash, entry_hash};
use chinwag_storage::{DotSet, IncomingState, KeyState, StateBytes, StoreKey};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::exchange::{ExchangeContext, ExchangeError};
use super::page::OutgoingState;
use super::stream::ExchangeStream;
use super::worker::ReceivedPage;
use crate::cluster::wire::ExchangeFrame;

/// The size from which a value is worth the round trip of an announcement.
pub(super) const LARGE_BYTES: usize = 8 << 10;
/// After a page has taken this long, its peer sends one page at a time. Pages that share a slow link would all finish
/// late, and an interruption would lose all of them.
const SLOW_TRANSFER: Duration = Duration::from_secs(1);
/// The most bytes of interrupted pages that a node keeps.
const PARTIAL_BYTES_MAX: usize = 16 << 20;

/// A state that is announced before it is sent, with the entry hash that the sender has of its key.
pub(super) type LargeState = (EntryHash, OutgoingState);

pub(super) fn is_large(state: &KeyState) -> bool {
    state.value_bytes() >= LARGE_BYTES
}

/// The large values that this node is receiving.
#[derive(Debug, Default)]
pub(super) struct IncomingValues {
    state: Mutex<Transfers>,
    released: Notify,
}

#[derive(Debug, Default)]
struct Transfers {
    senders: BTreeMap<StoreKey, NodeId>,
    /// The peers whose last page arrived within [`SLOW_TRANSFER`].
    fast_peers: BTreeSet<NodeId>,
    /// The beginnings of interrupted pages, oldest first, each with the first key that was announced.
    partial_pages: VecDeque<(StoreKey, Vec<u8>)>,
}

/// Makes other transfers of some keys wait. The holder drops the reservation once it has stored the keys.
pub(super) struct Reservation<'a> {
    incoming: &'a IncomingValues,
    keys: Vec<StoreKey>,
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.incoming.state.lock().senders.retain(|key, _| !self.keys.contains(key));
        self.incoming.released.notify_waiters();
    }
}

impl IncomingValues {
    /// Reserves all `keys` at once, so that two transfers never wait for each other.
    async fn reserve(&self, peer: NodeId, keys: Vec<StoreKey>) -> Reservation<'_> {
        loop {
            let released = self.released.notified();
            if self.state.lock().try_reserve(peer, &keys) {
                return Reservation { incoming: self, keys };
            }
            released.await;
        }
    }
}

impl Transfers {
    fn try_reserve(&mut self, peer: NodeId, keys: &[StoreKey]) -> bool {
        let may_send = self.fast_peers.contains(&peer) || self.senders.values().all(|&sender| sender != peer);
        let is_free = may_send && keys.iter().all(|key| !self.senders.contains_key(key));
        if is_free {
            self.senders.extend(keys.iter().map(|key| (key.clone(), peer)));
        }
        is_free
    }

    fn take_partial(&mut self, key: &StoreKey) -> Option<Vec<u8>> {
        let index = self.partial_pages.iter().position(|(first, _)| first == key)?;
        self.partial_pages.remove(index).map(|(_, page)| page)
    }

    fn keep_partial(&mut self, key: StoreKey, page: Vec<u8>) {
        self.partial_pages.extend((!page.is_empty()).then_some((key, page)));
        while self.partial_pages.iter().map(|(_, page)| page.capacity()).sum::<usize>() > PARTIAL_BYTES_MAX {
            self.partial_pages.pop_front();
        }
    }

    fn record_speed(&mut self, peer: NodeId, is_fast: bool) {
        if is_fast {
            self.fast_peers.insert(peer);
        } else {
            self.fast_peers.remove(&peer);
        }
    }
}

impl ExchangeContext {
    /// Prepares a whole state for [`send_large`](Self::send_large).
    pub(super) async fn encode_large(&self, (key, state): (StoreKey, Arc<KeyState>)) -> LargeState {
        let tree_key = self.tree_key.clone();
        let bytes = state.weight();
        let encode = move || {
            let state = StateBytes::new(&state);
            (state.entry_hash(&tree_key, &key), OutgoingState::new(key, state, &DotSet::EMPTY))
        };
        self.worker.run(bytes, encode).await
    }

    /// Announces `states`, and sends those that the peer lacks.
    pub(super) async fn send_large(
        &self,
        stream: &mut ExchangeStream<'_>,
        mut states: Vec<LargeState>,
    ) -> Result<(), ExchangeError> {
        let announced = states.iter().map(|(hash, outgoing)| (outgoing.key.clone(), hash.0));
        stream.send(&ExchangeFrame::LargeStates(announced.collect())).await?;
        let (mut is_wanted, received_bytes, received_hash) = match stream.next().await? {
            ExchangeFrame::Wanted { is_wanted, received_bytes, received_hash } => {
                (is_wanted.into_iter(), received_bytes, received_hash)
            }
            ExchangeFrame::Busy => return Err(ExchangeError::Busy),
            _ => return Err(ExchangeError::UnexpectedFrame),
        };
        states.retain(|_| is_wanted.next() != Some(false));
        let packed = self.pack(stream, states.into_iter().map(|(_, outgoing)| outgoing).collect()).await?;
        if received_bytes > 0
            && packed.get(..received_bytes).is_none_or(|part| self.part_hash(part) != received_hash)
        {
            return Err(ExchangeError::PageChanged);
        }
        stream.send_states(packed.slice(received_bytes..)).await
    }

    fn part_hash(&self, part: &[u8]) -> u128 {
        entry_hash(&self.tree_key, b"page", part).0
    }

    /// Returns the states that `peer` has `announced`, in key order.
    pub(super) async fn receive_large(
        &self,
        stream: &mut ExchangeStream<'_>,
        peer: NodeId,
        announced: Vec<(StoreKey, u128)>,
    ) -> Result<(ReceivedPage<'_>, Reservation<'_>), ExchangeError> {
        let background = &self.context.background;
        let keys = Vec::from_iter(announced.iter().map(|(key, _)| key.clone()));
        let first_key = keys.first().cloned().ok_or(ExchangeError::MalformedPage)?;
        let reservation = stream.wait_for(self.incoming.reserve(peer, keys)).await?;
        let mut own_states = Vec::new();
        let mut is_wanted = Vec::new();
        for (key, hash) in announced {
            let (own, own_hash) = background.run(|| self.store.read_with_hash(&key)).await?;
            let is_equal = own_hash.is_some_and(|own| own.0 == hash);
            own_states.extend(is_equal.then(|| IncomingState::new(key, own)));
            is_wanted.push(!is_equal);
        }
        let wants_any = is_wanted.contains(&true);
        let mut page =
            self.incoming.state.lock().take_partial(&first_key).filter(|_| wants_any).unwrap_or_default();
        let wanted = ExchangeFrame::Wanted {
            is_wanted,
            received_bytes: page.len(),
            received_hash: self.part_hash(&page),
        };
        let began = Instant::now();
        let frame = async {
            stream.send(&wanted).await?;
            stream.next_after(&mut page).await
        }
        .await;
        if matches!(frame, Err(ExchangeError::Frame(_) | ExchangeError::Closed(_))) {
            self.incoming.state.lock().keep_partial(first_key, page);
        }
        if wants_any {
            self.incoming.state.lock().record_speed(peer, frame.is_ok() && began.elapsed() < SLOW_TRANSFER);
        }
        let ExchangeFrame::States(packed) = frame? else { return Err(ExchangeError::UnexpectedFrame) };
        let mut received = self.unpack(stream, packed).await?;
        received.states.extend(own_states);
        received.states.sort_by(|one, other| one.key.cmp(&other.key));
        Ok((received, reservation))
    }
}
