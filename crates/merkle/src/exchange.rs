//! Owns one exchange: two replicas of a tree find out which positions differ; refuses sockets, stores and clocks: it
//! asks its host to send, to scan, and to repair what it found.
//!
//! The sides take turns, each message answering the one before it:
//!
//! ```text
//! initiator                                      responder
//!   open: salted root                        ─►    equal, or about 512 cells with short salted hashes
//!   cells that differ, cut into leaves       ◄─►   ... cut further, listed where small
//!   lists of entry hashes                    ◄─►   which of them are not held alike
//! ```
//!
//! In the end each side knows which of its own positions the other does not hold alike, and no position was spelled
//! out: what is sent there next has its own.
//!
//! Cells are intervals of the position space, so the two directories may be cut differently. Hashes on the wire are
//! short and salted anew for every exchange: a difference is missed about once in 20,000 times, and found by the next.
//! Who cannot wait for the next asks for an [exact](MerkleExchange::exact) one.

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
use crate::roots::{TreeId, TreeMismatchError, check_hashing};
use crate::tree::TreeSnapshot;
use crate::wire::VERSION;
use lists::HashList;
use message::{MessageBody, OpenPayload, TurnPayload};
use offers::{DecodedTurn, PeerOffer, SentOffer, decode_turn};
use response::{ExchangeLimits, ExchangeParams, TurnResponse, build_response};
use scan_cache::ScanCache;

pub use actions::{MerkleAction, MerkleDiffResult, MerkleDiffStats, MerkleEvent, ReplicaSide};
pub use error::ExchangeError;
pub use message::MerkleMessage;
pub use offers::DIFFERENCES_MAX;

/// Scans asked for and not yet answered, at most.
pub const SCANS_AHEAD_MAX: usize = 64;
/// A tree of fewer keys is never worth a bulk transfer: its lists fit a few messages.
const BULK_KEYS_MIN: u64 = 1_024;
/// An exchange that takes more messages than this is going nowhere: each makes cells 64 times smaller.
const TURNS_MAX: u8 = 32;

/// One side of an exchange over one tree.
///
/// The host carries out every [`MerkleAction`] and feeds what comes of it to [`handle_event`](Self::handle_event), until [`MerkleAction::Done`] or an
/// error. It works on a snapshot; scans read the store as it is, and the host makes of them what they would have been at
/// the snapshot's cut ([`MerkleTree::entries_at`](crate::MerkleTree::entries_at)). Without a cut a write that lands meanwhile may
/// show as a difference, or may settle one.
pub struct MerkleExchange {
    tree: TreeId,
    cutoff: Cutoff,
    key_id: TreeKeyId,
    role: ExchangeRole,
    params: ExchangeParams,
    scan_cache: ScanCache,
    state: ExchangeState,
    /// Messages sent and received so far.
    turn: u8,
    /// What the last message sent offers.
    offers: Vec<SentOffer>,
    /// Positions this side holds that the other does not hold alike.
    differing: BTreeSet<u128>,
    /// From this position on, a side has not looked.
    end: Option<u128>,
}

#[derive(Debug)]
enum ExchangeState {
    /// The other side's turn.
    AwaitingPeer,
    /// This side's turn; scans may be awaited.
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
    /// Begins an exchange over `tree`.
    ///
    /// `salt` is random and new for every exchange. `start` is the cursor a former exchange ended with
    /// ([`MerkleDiffResult::resume`]): differences below it are not reported; a cursor outside the tree means from its beginning.
    #[must_use]
    pub fn initiate(
        tree: TreeId,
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

    /// Waits for another replica to begin an exchange over `tree`. The snapshot has to be of the cut that its first
    /// message names ([`Message::cutoff`]).
    #[must_use]
    pub fn respond(tree: TreeId, snapshot: TreeSnapshot, key_id: TreeKeyId) -> Self {
        Self::new(ExchangeRole::Responder, tree, snapshot, key_id)
    }

    /// Has it use hashes of 60 bits, which miss no difference in practice, at about four times the bytes. Both sides must say
    /// so, before they take any input.
    #[must_use]
    pub const fn exact(mut self, is_exact: bool) -> Self {
        self.params.is_exact = is_exact;
        self
    }

    /// Takes what happened, and says what to do next. It may be nothing, while scans are awaited.
    ///
    /// # Errors
    /// Whatever arrives that should not ends the exchange with an error, never with a false result.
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

    fn new(role: ExchangeRole, tree: TreeId, snapshot: TreeSnapshot, key_id: TreeKeyId) -> Self {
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
        let mut actions = self.suggest_bulk();
        actions.append(&mut self.advance());
        Ok(actions)
    }

    fn handle_turn(&mut self, turn: u8, payload: &TurnPayload) -> Result<Vec<MerkleAction>, ExchangeError> {
        let root = self.scan_cache.leaf_index().interval();
        let decoded =
            decode_turn(&payload.packed, &self.offers, root, self.params.start, self.params.is_exact);
        let Ok(DecodedTurn { peer_offers, differing, end }) = decoded else {
            return Err(ExchangeError::Malformed(turn));
        };
        // An end at or below the start would begin the same exchange again, for ever.
        if end.is_some_and(|end| end <= self.params.start) {
            return Err(ExchangeError::Malformed(turn));
        }
        self.differing.extend(differing);
        self.end = self.end.into_iter().chain(end).min();
        self.params.peer_count = payload.count;
        let mut actions = if turn == 1 { self.suggest_bulk() } else { Vec::new() };
        if peer_offers.is_empty() {
            actions.append(&mut self.finish());
        } else {
            self.state = ExchangeState::Responding(peer_offers);
            actions.append(&mut self.advance());
        }
        Ok(actions)
    }

    /// Says so if most of what one side holds is missing on the other. An exchange that goes on from a cursor has heard.
    fn suggest_bulk(&self) -> Vec<MerkleAction> {
        let leaf_index = self.scan_cache.leaf_index();
        let (local_count, peer_count) = (leaf_index.total().count, self.params.peer_count);
        if self.params.start > leaf_index.interval().first() || local_count.max(peer_count) < BULK_KEYS_MIN {
            Vec::new()
        } else if local_count / 2 > peer_count {
            vec![MerkleAction::SuggestBulk(ReplicaSide::Local)]
        } else if peer_count / 2 > local_count {
            vec![MerkleAction::SuggestBulk(ReplicaSide::Remote)]
        } else {
            Vec::new()
        }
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

    /// Answers, or asks for the scans it takes to answer.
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

    /// Ends an exchange in which all was said.
    fn finish(&mut self) -> Vec<MerkleAction> {
        let found = self.differences();
        let differ = (!found.is_empty()).then_some(MerkleAction::Differences(found));
        differ.into_iter().chain([self.done(false)]).collect()
    }

    /// What was found from the start up to the end. If that is too much for the initiator the end moves down; the
    /// responder has no say in it any more.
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
            .debug_struct("Exchange")
            .field("tree", &self.tree)
            .field("role", &self.role)
            .field("turn", &self.turn)
            .finish_non_exhaustive()
    }
}
