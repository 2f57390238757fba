//! The events, actions and results of a Merkle exchange.

use super::message::MerkleMessage;
use crate::entries::TreeEntry;
use crate::interval::PrefixInterval;

/// An input to an exchange: a message from the peer, or the result of a scan of the local store.
#[derive(Clone, Debug)]
pub enum MerkleEvent {
    /// A message from the peer arrived.
    Message(MerkleMessage),
    /// A scan requested by [`MerkleAction::Scan`] completed.
    Scanned {
        /// The interval of the scan.
        interval: PrefixInterval,
        /// All of the store's entries in the interval, in position order.
        entries: Vec<TreeEntry>,
    },
}

/// An action that an exchange asks its caller to execute. Actions must be executed in the order returned.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MerkleAction {
    /// Send this message to the peer.
    Send(MerkleMessage),
    /// Read every key in this interval and respond with [`MerkleEvent::Scanned`]. Scans may complete in any
    /// order. Each leaf is requested once, and at most [`SCANS_AHEAD_MAX`](crate::SCANS_AHEAD_MAX) scans are
    /// outstanding.
    Scan(PrefixInterval),
    /// The local records at these positions are missing or different on the peer, and should be sent to it.
    /// The positions are sorted, and the initiator gets at most [`DIFFERENCES_MAX`](crate::DIFFERENCES_MAX).
    /// Keys that share a position count as one difference.
    Differences(Vec<u128>),
    /// The exchange has finished.
    Done(MerkleDiffResult),
}

/// The result of a finished exchange.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MerkleDiffResult {
    /// True if the 64-bit salted root hashes were equal, so both replicas had the same contents. Nothing else
    /// proves equality: an exchange that finds no differences may have missed some.
    pub roots_equal: bool,
    /// If the exchange reached a limit on its work before it had compared the whole tree, the position at
    /// which the next exchange should start. There may be more differences from this position on. Always
    /// `None` on the responder.
    pub resume: Option<u128>,
    /// The cost of the exchange.
    pub stats: MerkleDiffStats,
}

/// The cost of an exchange on the local side.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct MerkleDiffStats {
    /// Messages sent and received.
    pub messages: u8,
    /// The number of leaves whose keys were compared individually. Each such leaf cost one scan of the store,
    /// unless it covers only a single position.
    pub leaves: u64,
    /// The number of keys that the scans read from the store.
    pub keys_scanned: u64,
}
