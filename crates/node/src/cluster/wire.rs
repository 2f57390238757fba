//! The members' protocol: what one member asks of another. The bytes are `chinwag_protocol::codec`'s.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use chinwag_consensus::{PaxosRequest, PaxosResponse, register};
use chinwag_membership::NodeId;
use chinwag_membership::topology::{
    AcceptorStatus, ClusterConfiguration, ConfigurationId, Epoch, EpochTag, NodeReport, ReplicaGroup,
    StorageId,
};
use chinwag_merkle::{Cutoff, EntryHash, MerkleMessage, RootHashes, TreeId};
use chinwag_protocol::listing::{ChangeLogSegment, KeySelector, WireChangeLogOffset};
use chinwag_protocol::session::WireSessionToken;
use chinwag_protocol::staleness::StaleReads;
use chinwag_protocol::wire::{ErrorResponse, PutResponse, RequestOptions};
use chinwag_storage::{
    Actor, BucketId, DotSet, IndexPage, KeyState, RegisterKey, RegisterPage, ReplicaClocks, StateDelta,
    StoreKey,
};
use serde::{Deserialize, Serialize};

use crate::cluster_time::TimeResponse;

/// A request from one member to another. One with a `epoch_tag` is served only by who goes by the same owners.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum PeerRequest {
    /// What do you hold of this key, hints for others included? `known_hash` is the element of the record that the asker holds. `trace` is
    /// the number of the client's request, if an instrument follows it.
    Read {
        key: StoreKey,
        epoch_tag: EpochTag,
        options: ReadOptions,
        known_hash: Option<EntryHash>,
        trace: Option<u64>,
    },
    /// Take in `state`; for an absent primary, keep it as a hint until that one is back. `trace` as in `Read`.
    Write {
        key: StoreKey,
        epoch_tag: EpochTag,
        state: Arc<KeyState>,
        hint_for: Option<NodeId>,
        trace: Option<u64>,
    },
    /// Coordinate this put: you are a replica of the key and I am not.
    Coordinate(ForwardedPut, EpochTag),
    /// One push/pull of the membership protocol.
    Membership(Bytes),
    /// Which of these trees differ from yours? Those that do not tell each what the other has seen.
    CompareRoots { from: NodeId, epoch_tag: EpochTag, roots: RootHashes },
    /// You said that you take no writes: do you now?
    CheckWritable,
    /// What time is it?
    Time,
    /// This is my newest configuration, whole if you lack it. Which is yours, and how do you stand?
    SyncConfiguration { version: ConfigurationId, configuration: Option<Arc<ClusterConfiguration>> },
    /// Vote on the configuration that follows this one, if you are `voter`: an address may have changed hands.
    Vote { voter: NodeId, after: ConfigurationId, request: PaxosRequest<Arc<ClusterConfiguration>> },
    /// How much do you hold?
    StorageUsage,
    /// What have you seen of these actors, if you are `member`?
    ReplicaClocks { member: NodeId, epoch_tag: EpochTag, actors: Vec<(TreeId, Actor)> },
    /// These versions are lost, and so is any configuration up to this one that you lack: let no session wait for them.
    AbandonVersions { versions: ReplicaClocks, epoch: Epoch },
    /// Answer this as an acceptor of the register.
    Register { key: RegisterKey, epoch_tag: EpochTag, request: register::AcceptorRequest },
    /// What do you hold of a tree's registers beyond this place, if you are `member`?
    FetchRegisters { member: NodeId, group: TreeId, epoch_tag: EpochTag, after: Option<Bytes> },
    /// An operator lets the registers of these slots go on from whatever copies are left.
    Salvage(Vec<ReplicaGroup>),
    /// This directory had `at_startup` at its start, and has `watermark` now. Have you known it to be further?
    VoteWatermark {
        member: NodeId,
        storage_id: StorageId,
        at_startup: VoteWatermark,
        watermark: VoteWatermark,
    },
    /// How stale were your answers?
    Staleness,
    /// Answer this of a bucket, if you are `member`.
    Scan { member: NodeId, epoch_tag: EpochTag, bucket: String, scan: ScanRequest },
    /// My journal of this bucket has grown since you read it.
    ChangeLogGrew(BucketId),
    /// As a `Write` to an owner, without the siblings that you should have already.
    WriteDelta { key: StoreKey, epoch_tag: EpochTag, delta: Box<StateDelta>, trace: Option<u64> },
    /// Requests the node's [`Settings`]. Since version 0.2.0.
    Settings,
}

impl PeerRequest {
    /// The key whose state it reads or writes.
    pub(crate) const fn key(&self) -> Option<&StoreKey> {
        match self {
            Self::Read { key, .. } | Self::Write { key, .. } | Self::WriteDelta { key, .. } => Some(key),
            _ => None,
        }
    }

    /// Whether it is about a key or a register, and no housekeeping.
    pub(crate) const fn is_foreground(&self) -> bool {
        self.key().is_some() || matches!(self, Self::Coordinate(..) | Self::Register { .. })
    }
}

/// A question about many keys, as they are stored.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum ScanRequest {
    /// Which have a value?
    Index { prefix: Bytes, after: Bytes, limit: usize },
    /// Which have changed? Tell `reader` once there is more.
    ChangeLog { keys: KeySelector, after: Option<WireChangeLogOffset>, reader: NodeId },
}

/// The answer to a [`ScanRequest`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum ScanResponse {
    Index(IndexPage),
    ChangeLog(ChangeLogSegment),
}

/// How far a data directory has come in voting on registers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct VoteWatermark {
    /// The start in which it was made.
    pub(crate) generation: u64,
    /// Goes up soon after any vote.
    pub(crate) count: u64,
}

/// Some of what a member holds of a tree's registers.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct FetchRegistersResponse {
    pub(crate) status: AcceptorStatus,
    pub(crate) page: RegisterPage<register::RegisterRecord>,
    pub(crate) gc_watermark: register::GcWatermark,
}

/// On what terms a replica is read.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct ReadOptions {
    /// Owners alone count, and only those that know their ring to be the newest.
    pub(crate) is_strict: bool,
    /// An owner is to tell what it holds itself, and the clock of the key's tree.
    pub(crate) is_session_read: bool,
    /// The session has asked in vain before: the owner is to fetch what the others have.
    pub(crate) requests_repair: bool,
}

/// What a member has seen of some actors.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ReplicaClocksResponse {
    pub(crate) seen: ReplicaClocks,
    /// Whether it surely has nothing else of them, not as a hint either.
    pub(crate) is_complete: bool,
}

/// A put on its way to a replica that coordinates it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ForwardedPut {
    /// The key's bucket; `None` for `default`.
    pub(crate) bucket: Option<String>,
    /// The key as the client gave it.
    pub(crate) key: Bytes,
    /// The value; `None` deletes.
    pub(crate) value: Option<Bytes>,
    /// The sealed context, unopened.
    pub(crate) context: Option<Bytes>,
    /// The client's options; the timeout is what is left of it.
    pub(crate) options: RequestOptions,
    /// Its session, unopened.
    pub(crate) session: Option<WireSessionToken>,
}

/// The answer to a [`PeerRequest`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum PeerResponse {
    /// To `Read`: the whole state; without siblings if nothing is held, and then with all that is over in its context.
    State(Arc<KeyState>),
    /// To `Read`: the same as the asker.
    Same,
    /// To `Write`: it is as durable as this member is configured to make it. To `CheckWritable`: writes are taken. To `AbandonVersions`,
    /// `Salvage` and `ChangeLogGrew`.
    Stored,
    /// To `Coordinate`.
    Coordinated(Result<PutResponse, ErrorResponse>),
    /// To `Membership`.
    Membership(Bytes),
    /// To `CompareRoots`: the trees that differ, and those of which this member cannot say what it held at the cut, or neither owns
    /// nor holds anything. The others are equal.
    RootsCompared { differing: Vec<TreeId>, unknown: Vec<TreeId> },
    /// To `CompareRoots`: writes of after this cut may still be on their way to this member. Ask again as of it.
    EarlierCutoff(Cutoff),
    /// It could not be done, for a person to read.
    Failed(String),
    /// To `Write`, `Coordinate` and `CheckWritable`: the disk is full, nothing was changed, and nothing will be until there is
    /// space. For a person to read.
    NoSpace(String),
    /// To `Time`.
    Time(TimeResponse),
    /// To what has a fence, and to `Vote`: this member goes by another configuration. Nothing counts; greet it and ask anew.
    EpochMismatch,
    /// To `Read`: what an owner holds whose copy is not complete.
    Incomplete(Arc<KeyState>),
    /// To `SyncConfiguration`, with the configuration if the asker may lack it.
    ConfigurationSynced {
        member: NodeId,
        report: Box<NodeReport>,
        configuration: Option<Arc<ClusterConfiguration>>,
    },
    /// To `Vote`.
    Voted(PaxosResponse<Arc<ClusterConfiguration>>),
    /// To `StorageUsage`.
    StorageUsage(StorageUsage),
    /// To the `Read` of a session, from a complete copy: the state unless it is the asker's, and the clock of its tree.
    StateWithClock(Option<Arc<KeyState>>, DotSet),
    /// To `ReplicaClocks`.
    ReplicaClocks(ReplicaClocksResponse),
    /// To `Register`, from the acceptor with this number.
    Register { acceptor: u8, response: register::AcceptorResponse },
    /// To `FetchRegisters`.
    RegistersFetched(Box<FetchRegistersResponse>),
    /// To `VoteWatermark`.
    RolledBack(bool),
    /// To `Staleness`.
    Staleness(Vec<StaleReads>),
    /// To `ScanRequest`, with the partitions of which its copy is not complete.
    Scanned(Box<ScanResponse>, Vec<u16>),
    /// To `WriteDelta`: this member lacks some of the other siblings. Nothing was changed.
    NeedFullState,
    /// To `Settings`.
    Settings(NodeSettings),
}

/// The settings that should be equal on all nodes: the name of each flag, and its value as text.
pub(crate) type NodeSettings = BTreeMap<String, String>;

impl PeerResponse {
    pub(crate) fn failed(reason: &str) -> Self {
        Self::Failed(reason.to_owned())
    }
}

/// How much a member holds.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct StorageUsage {
    /// Of each tree that has any.
    pub(crate) keys: Vec<(TreeId, u64)>,
    /// Of a key with its values: the mean of a sample.
    pub(crate) bytes_per_key: u64,
}

/// What travels on an exchange's own stream, in turns. The side that opened it is the initiator.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum ExchangeFrame {
    /// The initiator's first word: who it is, which tree, as of which cut, the tree's clock as it stands, and what of
    /// that is younger than the cut.
    Open {
        from: NodeId,
        group: TreeId,
        epoch_tag: EpochTag,
        cutoff: Cutoff,
        clock: DotSet,
        recent_dots: DotSet,
    },
    /// The responder's first word: its clock as it stands, and what of that is younger than the cut.
    Accepted { clock: DotSet, recent_dots: DotSet },
    /// The responder is in another exchange; ask again later.
    Busy,
    /// A step of the tree exchange, either way.
    Tree(MerkleMessage),
    /// Whole states for the other side to take in, as `repair/page.rs` packs them.
    States(Bytes),
    /// That was a page of what is offered. The other side answers with what it does not hold alike of it: any number of
    /// `States` and `Purged`, then `EndOfResponse`.
    EndOfOffer,
    /// Keys that were offered and of which nothing is left here.
    Purged(Vec<StoreKey>),
    /// The end of an answer.
    EndOfResponse,
    /// That was all that this side offers; it is the other's turn. Instead of positions the responder is to offer all it
    /// holds, if the initiator lacks most of that.
    EndOfTurn { everything: bool },
    /// All that was found was swapped. Said by both; if the exchange was whole, each now takes in the other's clock.
    Finished { is_complete: bool },
    /// Many keys share this position, and some of them differ. What follows of `Tree` is an exchange over these keys alone,
    /// opened by who says this, before it offers what it found there.
    Collision(#[serde(with = "postcard::fixint::le")] u128),
}

#[cfg(test)]
mod tests {
    use chinwag_protocol::codec::{PROTOCOL_VERSION, decode};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            let bytes = [&[PROTOCOL_VERSION], &bytes[..]].concat();
            decode::<PeerRequest>(&bytes).ok();
            decode::<PeerResponse>(&bytes).ok();
            decode::<ExchangeFrame>(&bytes).ok();
        }
    }
}
