//! The interface of the SWIM state machine: its inputs, outputs, events and counters.

use std::net::SocketAddr;
use std::sync::Arc;

use thiserror::Error;

use super::member::{MemberIncarnation, MemberState};
use super::parameters::ParameterMismatch;
use super::record::{Incarnation, MemberRecord};
use super::time::MonotonicTime;
use crate::identity::{Name, NodeId};

/// Identifies an exchange: one request over a reliable stream, and its response.
///
/// The state machine numbers outgoing exchanges, and the driver numbers incoming ones. The two sets of ids
/// are independent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ExchangeId(pub u64);

/// An input to the state machine. Timers are handled separately.
#[derive(Clone, Debug)]
pub enum SwimInput<'a> {
    /// A datagram arrived.
    Datagram {
        /// The sender's gossip address.
        from: SocketAddr,
        /// The datagram's payload.
        bytes: &'a [u8],
    },
    /// A peer opened an exchange to this node. The state machine immediately emits at most one
    /// [`SwimOutput::Reply`].
    Request {
        /// The id that the driver assigned to the exchange.
        exchange: ExchangeId,
        /// The source address of the request. Behind address translation, it differs from the peer's address.
        from: SocketAddr,
        /// The encoded request.
        bytes: &'a [u8],
    },
    /// The response to an outgoing exchange arrived.
    Response {
        /// The id from [`SwimOutput::Open`].
        exchange: ExchangeId,
        /// The encoded response.
        bytes: &'a [u8],
    },
    /// An outgoing exchange failed.
    Failed {
        /// The id from [`SwimOutput::Open`].
        exchange: ExchangeId,
    },
    /// Joins the cluster through these seeds. A seed is retried indefinitely, and again whenever no live
    /// member is known at its address. Repeating this input replaces the seeds. The node's own address is
    /// ignored.
    Join {
        /// The addresses of the seeds' data endpoints. At most [`SEEDS_MAX`](super::SEEDS_MAX) are kept.
        seeds: Vec<SocketAddr>,
    },
    /// The driver has connected to a node that is not known to be live. The state machine exchanges member lists
    /// with that node immediately.
    Reached {
        /// The address of the node's data endpoint.
        address: SocketAddr,
    },
    /// A client request reached this node. Reporting one request per probe interval is enough. The last
    /// survivor of a small cluster uses this input to conclude that its peers have failed, and that it is not
    /// isolated itself.
    ClientActivity {
        /// The time at which the request arrived, which may be in the past.
        at: MonotonicTime,
    },
    /// The given member is no longer part of the cluster. If it is down, it is marked as left, so that no
    /// node tries to reconnect to it.
    MemberRemoved(NodeId),
    /// Leaves the cluster gracefully. The outputs that follow are the last ones, and further inputs are
    /// ignored.
    Leave,
    /// Announces that this node has failed, so that peers mark it as down immediately. As after
    /// [`SwimInput::Leave`], further inputs are ignored.
    Fail,
}

/// An action that the driver must perform.
#[derive(Clone, Debug)]
pub enum SwimOutput {
    /// Send a datagram of at most [`DATAGRAM_BYTES_MAX`](super::DATAGRAM_BYTES_MAX) bytes. Delivery may be
    /// unreliable.
    Datagram {
        /// The recipient's gossip address.
        to: SocketAddr,
        /// The datagram's payload.
        bytes: Vec<u8>,
    },
    /// Open an exchange, and report its outcome with [`SwimInput::Response`] or [`SwimInput::Failed`]. The
    /// state machine stops waiting after [`Config::exchange_timeout`](super::Config::exchange_timeout) at the
    /// latest.
    Open {
        /// The id that the state machine assigned to the exchange.
        exchange: ExchangeId,
        /// The address of the peer's data endpoint.
        to: SocketAddr,
        /// The encoded request.
        bytes: Vec<u8>,
    },
    /// Send the response to an incoming exchange.
    Reply {
        /// The id from [`SwimInput::Request`].
        exchange: ExchangeId,
        /// The encoded response.
        bytes: Vec<u8>,
    },
    /// Notify the rest of the node of a membership event.
    Event(MembershipEvent),
}

/// A change in the membership. [`Membership::members`](super::Membership::members) returns the current member
/// list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembershipEvent {
    /// A member became live: it was unknown, was down or had left, or it restarted with a higher generation.
    /// A restart is reported even if no node noticed the outage.
    Up {
        /// The member's record.
        record: Arc<MemberRecord>,
        /// The member's incarnation.
        incarnation: Incarnation,
    },
    /// A member is suspected, because a probe by this node or a peer failed.
    Suspect(MemberIncarnation),
    /// A suspected member has refuted the suspicion.
    Refuted(MemberIncarnation),
    /// A member was declared down, or a previously unknown member was learned of as down.
    Down(MemberIncarnation),
    /// A member left the cluster.
    Left(MemberIncarnation),
    /// A known member's record changed in more than its generation and revision. [`MembershipEvent::Up`]
    /// follows if the member also became live.
    MetadataChanged {
        /// The member's new record.
        record: Arc<MemberRecord>,
    },
    /// Peers had an outdated or negative state for this node, which has refuted it by raising its incarnation
    /// or generation.
    SelfAccused {
        /// The state that the peers had for this node.
        accused_state: MemberState,
        /// This node's new generation and incarnation.
        incarnation: MemberIncarnation,
    },
    /// This node cannot be part of the cluster. The driver should report the reason and stop.
    Rejected(JoinRejection),
    /// Two processes are running under one name, which may be this node's name.
    NameConflict {
        /// The duplicate name.
        name: Name,
        /// The address of the process in whose favor the other process was refused.
        holder: SocketAddr,
        /// The address that the refused process advertises.
        refused: SocketAddr,
    },
    /// A peer has deferred its decision whether to accept this node, because it suspects a name conflict.
    AwaitingAcceptance {
        /// The peer's address.
        address: SocketAddr,
        /// The number of attempts since the peer last accepted this node.
        attempts: u32,
        /// True if this node has no live peer yet.
        is_alone: bool,
    },
    /// An address other than the advertised one leads to this node. The address is not contacted again.
    ReachedSelf {
        /// The contacted address, which is usually that of a seed.
        address: SocketAddr,
    },
    /// An attempt to reach a seed failed. The seed will be retried.
    SeedUnreachable {
        /// The seed's address.
        address: SocketAddr,
        /// The number of attempts since the seed was last reached.
        attempts: u32,
    },
}

/// The reason why the cluster rejected this node. The node has not displaced any member; correct the cause
/// and restart it.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum JoinRejection {
    /// The node's cluster parameters differ from those of the cluster.
    #[error("the cluster at {by} rejected this node: {mismatch}")]
    ParameterMismatch {
        /// The address of the peer that rejected this node.
        by: SocketAddr,
        /// The parameter that differs.
        mismatch: ParameterMismatch,
    },
    /// Another live member has the same name.
    #[error("the name {name} is in use by a running node at {address}")]
    NameInUse {
        /// The duplicate name.
        name: Name,
        /// The address of the other member.
        address: SocketAddr,
    },
    /// Another live member has the same name, and one of the two data directories is a copy of the other.
    #[error(
        "node {name} is already running at {address}, and one of the two data directories is a copy of the other"
    )]
    CopyRunning {
        /// The duplicate name.
        name: Name,
        /// The address of the other member.
        address: SocketAddr,
    },
}

impl JoinRejection {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::ParameterMismatch { mismatch, .. } => return mismatch.hint(),
            Self::NameInUse { .. } => "choose a different --name, or stop the other node first",
            Self::CopyRunning { .. } => {
                "to run a copy of a cluster, give the copy its own cluster secret and its own seed nodes; to move \
                 the node, stop the other process first"
            }
        };
        Some(hint.to_owned())
    }
}

/// Counts of the inputs that the state machine has rejected or ignored since it was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SwimCounters {
    /// Datagrams and stream messages that could not be decoded.
    pub malformed: u64,
    /// Datagrams and stream messages that exceeded the size limit.
    pub oversized: u64,
    /// Messages with values that no correct node can produce, such as an incarnation above the maximum or a
    /// name of a megabyte.
    pub out_of_range: u64,
    /// Datagrams and requests from nodes with other cluster parameters.
    pub foreign: u64,
    /// Pings that were addressed to another member.
    pub misdirected: u64,
    /// Responses and acks that match no pending request, because they were late, forged or replayed.
    pub unexpected: u64,
    /// Updates that were older than the known state, because they were late or replayed.
    pub stale: u64,
    /// Members that were rejected because the member list was full, their record was invalid, or their name
    /// was in use.
    pub rejected: u64,
}
