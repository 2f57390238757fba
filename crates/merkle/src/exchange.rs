//! The Merkle exchange: a sans-IO state machine with which two replicas of a tree find the positions that
//! differ. Its caller, the *driver*, sends the messages, scans the store, and repairs the differences.
//!
//! The exchange follows the anti-entropy protocol in section 4.7 of DeCandia et al., "Dynamo: Amazon's Highly
//! Available Key-value Store" (2007).
//!
//! The two sides send messages alternately, and each message responds to the previous one. The code uses
//! these terms:
//!
//! - A *turn* is one message. Turns are numbered from 0.
//! - A *cell* is an interval of positions whose contents the two sides compare. A leaf is an interval that
//!   one replica keeps a digest for, whereas a cell exists only in an exchange. A cell may span many of a
//!   replica's leaves, or lie inside one, so the two replicas need not have the same leaves.
//! - An *item* is all the keys at one position, which is almost always a single key.
//! - An *offer* describes the sender's contents of one cell, for the receiver to compare with its own. It is
//!   either one hash of the whole cell, or a *hash list* with one hash per item.
//!
//! If the hash of a cell differs, the receiver splits the cell and offers the parts. If the cell is small,
//! the receiver offers its hash list instead. The response to a hash list names the items that did not match.
//!
//! ```text
//! initiator                                      responder
//!   open: salted root                        ─►    equal, or about 512 cells with short salted hashes
//!   differing cells, split into leaves       ◄─►   ... split further, or listed if small
//!   lists of entry hashes                    ◄─►   the listed entries that are missing or differ
//! ```
//!
//! At the end, each side knows which of its own positions are missing or different on the peer. The positions
//! of keys are never sent, because each side repairs the differences by sending its own records, which
//! include their keys.
//!
//! Hashes on the wire are short and are salted afresh for each exchange. A collision hides a difference about
//! once in 20,000 times, and the next exchange finds it. A caller that cannot wait for the next exchange can
//! request an [exact](MerkleExchange::exact) one.

mod actions;
mod bits;
mod error;
mod lists;
mod message;
mod offers;
mod response;
mod scan_cache;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use crate::cutoff::Cutoff;
use crate::digest::{SCHEME, TreeKeyId, salted_hash};
use crate::entries::TreeEntry;
use crate::interval::PrefixInterval;
use crate::roots::{ReplicaGroup, TreeMismatchError, check_hashing};
use crate::tree::TreeSnapshot;
use crate::wire::VERSION;
use lists::HashList;
use message::{MessageBody, OpenPayload, TurnPayload};
use offers::{DecodedTurn, PeerOffer, SentOffer, decode_turn};
use response::{ExchangeLimits, ExchangeParams, TurnResponse, build_response};
use scan_cache::ScanCache;

pub use actions::{MerkleAction, MerkleDiffResult, MerkleDiffStats, MerkleEvent};
pub use error::ExchangeError;
pub use message::MerkleMessage;
pub use offers::DIFFERENCES_MAX;

/// The maximum number of scans of the store that one exchange may have requested but not yet received.
pub const SCANS_AHEAD_MAX: usize = 64;
/// The maximum number of messages in an exchange. Each message divides the differing intervals into about 64
/// parts, so an exchange that needs more messages is not converging.
const TURNS_MAX: u8 = 32;

/// One side of a Merkle exchange over one tree.
///
/// The driver executes every [`MerkleAction`] and passes the resulting events to
/// [`handle_event`](Self::handle_event), until [`MerkleAction::Done`] or an error.
///
/// The exchange compares a snapshot as of a cutoff, but a scan reads the current contents of the store. The
/// driver must therefore pass each scan through [`MerkleTree::entries_at`](crate::MerkleTree::entries_at),
/// which undoes the writes since the cutoff. With [`Cutoff::NONE`] nothing is undone, so a concurrent write
/// may appear as a difference, or may resolve one.
pub struct MerkleExchange {
    tree: ReplicaGroup,
    cutoff: Cutoff,
    key_id: TreeKeyId,
    role: ExchangeRole,
    params: ExchangeParams,
    scan_cache: ScanCache,
    state: ExchangeState,
    /// The number of messages sent and received so far, which is also the number of the next message.
    turn: u8,
    /// The intervals of positions that this side asked the peer to compare in its last message. The peer's
    /// response refers to them by their index in this list.
    offers: Vec<SentOffer>,
    /// The local positions that are missing or different on the peer.
    differing: BTreeSet<u128>,
    /// The position at which one of the sides stopped comparing, because it reached one of the
    /// [`ExchangeLimits`]. The next exchange resumes there.
    end: Option<u128>,
}

#[derive(Debug)]
enum ExchangeState {
    /// Waiting for the peer's message.
    AwaitingPeer,
    /// Comparing the hashes in the peer's last message with the local keys. The response may have to wait for
    /// scans of the store.
    Responding(Vec<PeerOffer>),
    /// Done or failed.
    Finished,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ExchangeRole {
    Initiator,
    Responder,
}

impl MerkleExchange {
    /// Starts an exchange over `tree`. Returns the initiator's state machine and its first actions.
    ///
    /// `salt` must be random and new for every exchange. To continue an exchange that stopped early because
    /// it reached a limit on its work, pass its [`MerkleDiffResult::resume`] as `start`. Differences below
    /// that position are not reported. A `start` outside the tree is ignored.
    #[must_use]
    pub fn initiate(
        tree: ReplicaGroup,
        snapshot: TreeSnapshot,
        key_id: TreeKeyId,
        salt: u64,
        start: Option<u128>,
    ) -> (Self, Vec<MerkleAction>) {
        let interval = snapshot.leaf_index.interval();
        let start = start.filter(|start| interval.contains(*start));
        let total = snapshot.leaf_index.total();
        let open = OpenPayload {
            scheme: SCHEME,
            key_id,
            cutoff: snapshot.cutoff,
            depth: interval.depth(),
            start,
            count: total.count,
            root: salted_hash(&total, salt),
        };
        let mut exchange = Self::new(ExchangeRole::Initiator, tree, snapshot, key_id);
        exchange.params.salt = salt;
        exchange.params.start = start.unwrap_or_else(|| interval.first());
        exchange.offers = vec![if total.is_empty() {
            SentOffer::List { cell: interval, positions: Vec::new() }
        } else {
            SentOffer::Hash { cell: interval }
        }];
        let send = exchange.send(MessageBody::Open(open));
        (exchange, vec![send])
    }

    /// Creates the responder's side of an exchange over `tree`. The snapshot must be taken at the cutoff in
    /// the initiator's first message ([`MerkleMessage::cutoff`]).
    #[must_use]
    pub fn respond(tree: ReplicaGroup, snapshot: TreeSnapshot, key_id: TreeKeyId) -> Self {
        Self::new(ExchangeRole::Responder, tree, snapshot, key_id)
    }

    /// If `is_exact` is true, makes the exchange send 60-bit hashes instead of the default ones of about 15
    /// bits. The exchange then misses no difference in practice, and sends about four times as many bytes.
    /// Both sides must choose the same setting before they handle any event.
    #[must_use]
    pub const fn exact(mut self, is_exact: bool) -> Self {
        self.params.is_exact = is_exact;
        self
    }

    /// Handles an event and returns the actions to execute. There may be none while scans are outstanding.
    ///
    /// # Errors
    /// Any invalid or unexpected event ends the exchange with an error, never with a false result.
    pub fn handle_event(&mut self, event: MerkleEvent) -> Result<Vec<MerkleAction>, ExchangeError> {
        let result = match event {
            MerkleEvent::Message(message) => self.handle_message(message),
            MerkleEvent::Scanned { interval, entries } => self.handle_scan(interval, &entries),
        };
        if result.is_err() {
            self.state = ExchangeState::Finished;
        }
        result
    }

    fn new(role: ExchangeRole, tree: ReplicaGroup, snapshot: TreeSnapshot, key_id: TreeKeyId) -> Self {
        let TreeSnapshot { leaf_index, cutoff } = snapshot;
        let start = leaf_index.interval().first();
        let params = ExchangeParams {
            salt: 0,
            start,
            peer_count: 0,
            is_exact: false,
            limits: ExchangeLimits::DEFAULT,
        };
        Self {
            tree,
            cutoff,
            key_id,
            role,
            params,
            scan_cache: ScanCache::new(leaf_index),
            state: ExchangeState::AwaitingPeer,
            turn: 0,
            offers: Vec::new(),
            differing: BTreeSet::new(),
            end: None,
        }
    }

    fn handle_message(&mut self, message: MerkleMessage) -> Result<Vec<MerkleAction>, ExchangeError> {
        self.validate_message(&message)?;
        self.turn += 1;
        match (message.body, self.role, message.turn) {
            (MessageBody::Open(open), ExchangeRole::Responder, 0) => {
                self.params.salt = message.salt;
                self.handle_open(&open)
            }
            (MessageBody::Equal, ExchangeRole::Initiator, 1) => Ok(vec![self.done(true)]),
            (MessageBody::Turn(payload), _, 1..) => self.handle_turn(message.turn, &payload),
            (MessageBody::Open(_) | MessageBody::Equal | MessageBody::Turn(_), _, turn) => {
                Err(ExchangeError::Unexpected(turn))
            }
        }
    }

    fn validate_message(&self, message: &MerkleMessage) -> Result<(), ExchangeError> {
        if matches!(self.state, ExchangeState::Finished) {
            return Err(ExchangeError::Finished);
        }
        if message.version != VERSION {
            return Err(TreeMismatchError::Version(message.version).into());
        }
        if message.tree != self.tree {
            return Err(ExchangeError::OtherTree(message.tree));
        }
        // The responder learns the salt from the first message.
        if message.salt != self.params.salt && self.turn > 0 {
            return Err(ExchangeError::OtherExchange);
        }
        if message.turn != self.turn {
            return Err(ExchangeError::OutOfTurn { expected: self.turn, got: message.turn });
        }
        if !matches!(self.state, ExchangeState::AwaitingPeer) {
            return Err(ExchangeError::Unexpected(message.turn));
        }
        if self.turn >= TURNS_MAX { Err(ExchangeError::TooManyTurns) } else { Ok(()) }
    }

    fn handle_open(&mut self, open: &OpenPayload) -> Result<Vec<MerkleAction>, ExchangeError> {
        check_hashing(open.scheme, open.key_id, self.key_id)?;
        let cell = self.scan_cache.leaf_index().interval();
        if open.depth != cell.depth() {
            return Err(ExchangeError::Depth { own: cell.depth(), other: open.depth });
        }
        if open.cutoff != self.cutoff {
            return Err(ExchangeError::Cutoff { own: self.cutoff, other: open.cutoff });
        }
        let start = open.start.unwrap_or_else(|| cell.first());
        if !cell.contains(start) {
            return Err(ExchangeError::Malformed(0));
        }
        self.params.start = start;
        self.params.peer_count = open.count;
        if salted_hash(&self.scan_cache.leaf_index().total(), self.params.salt) == open.root {
            return Ok(vec![self.send(MessageBody::Equal), self.done(true)]);
        }
        self.state = ExchangeState::Responding(vec![if open.count == 0 {
            PeerOffer::List { cell, list: HashList::EMPTY }
        } else {
            PeerOffer::Unequal { cell }
        }]);
        Ok(self.advance())
    }

    fn handle_turn(&mut self, turn: u8, payload: &TurnPayload) -> Result<Vec<MerkleAction>, ExchangeError> {
        let root = self.scan_cache.leaf_index().interval();
        let decoded =
            decode_turn(&payload.packed, &self.offers, root, self.params.start, self.params.is_exact);
        let Ok(DecodedTurn { peer_offers, differing, end }) = decoded else {
            return Err(ExchangeError::Malformed(turn));
        };
        // `end` is the position at which the peer stopped comparing, and the next exchange will start there.
        // If it were not above this exchange's start, the same exchange would repeat forever.
        if end.is_some_and(|end| end <= self.params.start) {
            return Err(ExchangeError::Malformed(turn));
        }
        self.differing.extend(differing);
        self.end = self.end.into_iter().chain(end).min();
        self.params.peer_count = payload.count;
        if peer_offers.is_empty() {
            return Ok(self.finish());
        }
        self.state = ExchangeState::Responding(peer_offers);
        Ok(self.advance())
    }

    fn handle_scan(
        &mut self,
        interval: PrefixInterval,
        entries: &[TreeEntry],
    ) -> Result<Vec<MerkleAction>, ExchangeError> {
        if matches!(self.state, ExchangeState::Finished) {
            return Err(ExchangeError::Finished);
        }
        match self.scan_cache.record_scan(interval, entries) {
            None => Err(ExchangeError::UnexpectedScan(interval)),
            Some(Err(error)) => Err(ExchangeError::Scan(interval, error)),
            Some(Ok(())) => Ok(self.advance()),
        }
    }

    /// Sends the response to the peer's last message if all the leaves that it depends on have been scanned.
    /// Otherwise requests more of those scans.
    fn advance(&mut self) -> Vec<MerkleAction> {
        if !self.scan_cache.is_waiting()
            && let ExchangeState::Responding(peer_offers) = &self.state
            && let Some(response) = build_response(peer_offers, self.params, &mut self.scan_cache)
        {
            return self.send_response(response);
        }
        self.scan_cache.request_scans(SCANS_AHEAD_MAX).into_iter().map(MerkleAction::Scan).collect()
    }

    fn send_response(&mut self, response: TurnResponse) -> Vec<MerkleAction> {
        let TurnResponse { packed, offers, found, end } = response;
        self.differing.extend(found);
        self.end = self.end.into_iter().chain(end).min();
        self.offers = offers;
        self.state = ExchangeState::AwaitingPeer;
        let payload = TurnPayload { count: self.scan_cache.leaf_index().total().count, packed };
        let mut actions = vec![self.send(MessageBody::Turn(payload))];
        if self.offers.is_empty() {
            actions.append(&mut self.finish());
        }
        actions
    }

    /// Ends an exchange in which nothing is left to compare, and reports the differences.
    fn finish(&mut self) -> Vec<MerkleAction> {
        let found = self.differences();
        let differ = (!found.is_empty()).then_some(MerkleAction::Differences(found));
        differ.into_iter().chain([self.done(false)]).collect()
    }

    /// Returns the differing positions to report: those from the exchange's start up to `self.end`, where the
    /// comparison stopped. Also updates `self.end`, which the result reports as the position to resume from:
    ///
    /// - If the initiator has more differences than it may report, `self.end` becomes the first omitted
    ///   position.
    /// - On the responder, `self.end` becomes `None`, because only the initiator resumes an exchange.
    fn differences(&mut self) -> Vec<u128> {
        let wanted =
            |position: &u128| *position >= self.params.start && self.end.is_none_or(|end| *position < end);
        let mut found: Vec<u128> = self.differing.iter().copied().filter(wanted).collect();
        match self.role {
            ExchangeRole::Initiator => {
                let limit = self.params.limits.differences;
                self.end = found.get(limit).copied().or(self.end);
                found.truncate(limit);
            }
            ExchangeRole::Responder => self.end = None,
        }
        found
    }

    fn send(&mut self, body: MessageBody) -> MerkleAction {
        let turn = self.turn;
        self.turn += 1;
        MerkleAction::Send(MerkleMessage {
            version: VERSION,
            tree: self.tree,
            salt: self.params.salt,
            turn,
            body,
        })
    }

    fn done(&mut self, roots_equal: bool) -> MerkleAction {
        self.state = ExchangeState::Finished;
        let (leaves, keys_scanned) = self.scan_cache.scanned();
        let stats = MerkleDiffStats { messages: self.turn, leaves, keys_scanned };
        MerkleAction::Done(MerkleDiffResult { roots_equal, resume: self.end, stats })
    }
}

impl std::fmt::Debug for MerkleExchange {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("MerkleExchange")
            .field("tree", &self.tree)
            .field("role", &self.role)
            .field("turn", &self.turn)
            .finish_non_exhaustive()
    }
}
