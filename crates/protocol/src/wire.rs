//! The client protocol: what a client may ask of a coordinator, and what comes back. Types only; see [`crate::codec`].

use std::fmt;
use std::net::SocketAddr;
use std::num::NonZeroU8;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::admin::{BucketSettings, ClusterStatus, RebalancePlan, RingChange};
use crate::listing::{ChangesRequest, ChangesResponse, ListRequest, ListResponse};
use crate::metrics::Metric;
use crate::register::{OperationId, RegisterRequest, RegisterResponse};
use crate::session::WireSessionToken;
use crate::staleness::Staleness;

/// How many replicas must answer before a request is answered: R of a get, W of a put.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize, Default)]
pub enum Consistency {
    /// The first replica to answer decides.
    One,
    /// More than half of the N replicas: reads and writes at `Quorum` overlap in at least one replica.
    #[default]
    Quorum,
    /// All N replicas.
    All,
    /// Exactly this many; more than N is refused.
    Count(NonZeroU8),
}

impl Consistency {
    /// The number of answers needed of `n` replicas; `None` if there are not that many.
    pub fn needed(self, n: u8) -> Option<u8> {
        match self {
            Self::One => Some(1),
            Self::Quorum => Some(n / 2 + 1),
            Self::All => Some(n),
            Self::Count(count) => Some(count.get()).filter(|&count| count <= n),
        }
    }
}

impl fmt::Display for Consistency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::One => f.write_str("one"),
            Self::Quorum => f.write_str("quorum"),
            Self::All => f.write_str("all"),
            Self::Count(count) => write!(f, "{count}"),
        }
    }
}

/// Not a consistency level. Nothing was sent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not a consistency level: give one, quorum, all or a number of replicas from 1 to 7")]
pub struct ConsistencyError(String);

impl FromStr for Consistency {
    type Err = ConsistencyError;

    fn from_str(text: &str) -> Result<Self, ConsistencyError> {
        match text.to_ascii_lowercase().as_str() {
            "one" => Ok(Self::One),
            "quorum" => Ok(Self::Quorum),
            "all" => Ok(Self::All),
            number => match number.parse::<NonZeroU8>() {
                Ok(count) if count.get() <= 7 => Ok(Self::Count(count)),
                Ok(_) | Err(_) => Err(ConsistencyError(text.to_owned())),
            },
        }
    }
}

/// Options every read and write carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestOptions {
    /// How many replicas must answer.
    pub consistency: Consistency,
    /// Count primaries only (strict); otherwise a fallback may stand in for an unreachable primary (sloppy).
    pub primaries: bool,
    /// Milliseconds the coordinator may take before it answers "unknown".
    pub timeout_ms: u32,
    /// An instrument's number for this request: members that were handed a witness tell it when the request's messages came
    /// and went. Nothing else comes of it.
    pub trace: Option<u64>,
    /// Of a get: hold the answer back, unchanged, until the other owners have replied, and say whether it is stale.
    pub staleness: bool,
}

/// A member that is asked without a connection, by a client in its own process.
pub trait RequestHandler: fmt::Debug + Send + Sync {
    /// Takes a request in hand. If the member stops first, no answer comes.
    fn handle_request(self: Arc<Self>, request: Request) -> oneshot::Receiver<Response>;
}

/// What a client asks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Read a key.
    Get {
        /// The key's bucket; `None` for `default`.
        bucket: Option<String>,
        /// The key, 1 byte to 4 KiB.
        key: Bytes,
        /// Level, strictness, timeout.
        options: RequestOptions,
        /// What this one member itself holds, asking nobody else and repairing nothing.
        local: bool,
        /// Return [`CausalMetadata`] too: for instruments that measure the cluster.
        include_metadata: bool,
        /// The session that it is part of.
        session: Option<WireSessionToken>,
        /// If the session depends on writes that are lost for good, give them up for all sessions and answer.
        accept_loss: bool,
    },
    /// Write a value, or a tombstone where `value` is `None`.
    Put {
        /// The key's bucket; `None` for `default`.
        bucket: Option<String>,
        /// The key, 1 byte to 4 KiB.
        key: Bytes,
        /// The value; `None` deletes.
        value: Option<Bytes>,
        /// The sealed context of what the client has seen of the key. In a bucket of siblings a delete needs one; where the
        /// last writer wins none is taken.
        context: Option<Bytes>,
        /// Level, strictness, timeout.
        options: RequestOptions,
        /// The session that it is part of.
        session: Option<WireSessionToken>,
    },
    /// The members this member knows.
    Members,
    /// Who owns which partition.
    Ring {
        /// For the keys of which bucket; `None` for `default`.
        bucket: Option<String>,
    },
    /// Where one key lives.
    Locate {
        /// The key's bucket; `None` for `default`.
        bucket: Option<String>,
        /// The key.
        key: Bytes,
    },
    /// One page of all that this one member itself holds.
    Dump {
        /// The previous page's `next`, or `None` for the first page.
        after: Option<Bytes>,
    },
    /// Run one round of anti-entropy with every member that may hold what this one lacks, or with some.
    Repair(RepairScope),
    /// When this member's trees were last equal to those of others.
    AntiEntropy {
        /// Of this partition; of all if `None`.
        partition: Option<u16>,
    },
    /// What this member counts and measures.
    Metrics,
    /// What became of the members since the last answer: waits until something did.
    Watch {
        /// The last answer's `cursor`, or `None` for a first answer, which comes at once.
        after: Option<WatchCursor>,
        /// Milliseconds after which it is answered even if nothing has happened.
        wait_ms: u32,
    },
    /// One page of all that this one member has stored, as it is stored.
    Backup {
        /// The previous page's `next`, or `None` for the first page.
        after: Option<Bytes>,
    },
    /// How the cluster stands.
    Status,
    /// Decide who comes and goes. Answered once that is decided; partitions move afterwards.
    ChangeRing(RingChange),
    /// Make this member the only voter, because a majority is lost for good.
    Recover {
        /// Say whether it would be done, and do nothing.
        dry_run: bool,
    },
    /// Which buckets there are.
    Buckets,
    /// Make a bucket, unless it is there just so.
    CreateBucket(BucketSettings),
    /// Change the limits of a bucket.
    SetBucket(BucketSettings),
    /// Is this member admitted, and sure of the ring? Refused if not.
    Ready,
    /// Read or change a register.
    Register(RegisterRequest),
    /// An id for a change of a register that nobody else has, from which a client counts on.
    FirstId,
    /// Have the registers that have lost too many copies go on from what is left.
    Salvage {
        /// Say which these are, and do nothing.
        dry_run: bool,
    },
    /// A page of keys.
    List(ListRequest),
    /// Which keys have changed.
    Changes(ChangesRequest),
}

/// What a coordinator answers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    /// To `Get`.
    Get(GetResponse),
    /// To `Put`.
    Put(PutResponse),
    /// To `Members`, in name order.
    Members(Vec<MemberInfo>),
    /// To `Ring`.
    Ring(RingInfo),
    /// To `Locate`.
    Locate(LocateResponse),
    /// To `Dump`.
    Dump(DumpPage),
    /// To `Repair`.
    Repair(RepairReport),
    /// To `AntiEntropy`: a line for each tree and member that owns it too, or was compared over it since the start.
    AntiEntropy(Vec<AntiEntropyStatus>),
    /// To `Backup`: a page that the member's own storage knows to read.
    Backup {
        /// The page.
        page: Bytes,
        /// Give this as `after` for the next page; `None` at the end.
        next: Option<Bytes>,
    },
    /// To anything: it was not (fully) done.
    Error(ErrorResponse),
    /// To `Metrics`.
    Metrics(Vec<Metric>),
    /// To `Watch`.
    Watch(WatchResponse),
    /// To `Status` and `Recover`.
    Status(Box<ClusterStatus>),
    /// To `ChangeRing`.
    Plan(RebalancePlan),
    /// To what is about buckets: all of them, in name order.
    Buckets(Vec<BucketSettings>),
    /// To `Ready`.
    Ready,
    /// To `Register`.
    Register(RegisterResponse),
    /// To `FirstId`.
    FirstId(OperationId),
    /// To `Salvage`: their partitions.
    Salvage(Vec<u16>),
    /// To `List`.
    List(ListResponse),
    /// To `Changes`.
    Changes(ChangesResponse),
}

/// A version's identity: the replica that coordinated it and its number there.
pub type WireDot = (u64, u64);

/// The answer to a get.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetResponse {
    /// The concurrent values, in a stable order; none if the key is absent, deleted or expired.
    pub siblings: Vec<WireSibling>,
    /// The sealed context of what was returned; empty where the last writer wins.
    pub context: Bytes,
    /// What instruments asked for.
    pub metadata: Option<CausalMetadata>,
    /// What the session's next request is to carry; empty outside of one.
    pub session: Bytes,
    /// How long it waited for what its session depends on, after enough replicas had answered; `None` if it did not.
    pub waited: Option<Duration>,
    /// If that was asked for.
    pub staleness: Option<Staleness>,
}

/// One concurrent value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireSibling {
    /// The version's identity.
    pub dot: WireDot,
    /// The value.
    pub value: Bytes,
}

/// The causal facts behind an answer, in the clear.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CausalMetadata {
    /// Per actor, the number up to which all of its dots are covered.
    pub vv: Vec<WireDot>,
    /// Single dots covered beyond `vv`.
    pub dots: Vec<WireDot>,
    /// Dots of tombstones and of expired values among the versions returned.
    pub tombstones: Vec<WireDot>,
    /// Names of the replicas whose answers were merged.
    pub replicas: Vec<String>,
}

/// The answer to a put or delete.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutResponse {
    /// The context supplied plus the new version, sealed; empty where the last writer wins.
    pub context: Bytes,
    /// The new version's identity.
    pub dot: WireDot,
    /// Names of the replicas that had it when the answer was given, fallbacks included.
    pub replicas: Vec<String>,
    /// What the session's next request is to carry; empty outside of one.
    pub session: Bytes,
}

/// What a member is believed to be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum MemberState {
    /// Answers probes.
    Alive,
    /// Did not answer a probe and has not refuted yet.
    Suspect,
    /// Did not answer for long; still owns its partitions.
    Down,
    /// Said goodbye; still owns its partitions.
    Left,
}

impl fmt::Display for MemberState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Down => "down",
            Self::Left => "left",
        })
    }
}

/// One line of the view.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MemberInfo {
    /// The member's name.
    pub name: String,
    /// Where it takes clients and members.
    pub address: SocketAddr,
    /// What the answering member believes of it.
    pub state: MemberState,
    /// Raised by the member itself to refute a suspicion.
    pub incarnation: u64,
    /// Raised at each of its starts.
    pub generation: u64,
    /// Why it takes no writes, as far as the answering member knows: its disk is full. Reads go on.
    pub refuses_writes: Option<String>,
}

/// How far a watcher has read one member's changes. It means nothing to another member, nor to the same one after a
/// restart: they begin anew.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchCursor {
    /// Which start of which member.
    pub run: u64,
    /// How many changes there were until then.
    pub seen: u64,
}

/// The answer to a watcher.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchResponse {
    /// Where to go on.
    pub cursor: WatchCursor,
    /// What the watcher does not know yet.
    pub update: WatchUpdate,
}

/// What a watcher does not know yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WatchUpdate {
    /// All members in name order: for a watcher that comes new, or has missed changes that are no longer kept.
    Snapshot(Vec<MemberInfo>),
    /// What happened since, in order; nothing if time was up.
    Changes(Vec<MemberChange>),
}

/// Something that happened to a member, as one member learned it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberChange {
    /// When, in milliseconds since 1970 by the wall clock of the member that tells it.
    pub at_ms: u64,
    /// What.
    pub kind: MemberChangeKind,
    /// The member's name.
    pub name: String,
    /// Where it takes clients and members.
    pub address: SocketAddr,
    /// Its incarnation then.
    pub incarnation: u64,
    /// Its generation then.
    pub generation: u64,
    /// Whose finding it is, where that is known: the accuser of a suspect; the teller itself for a member that it gave
    /// up after a suspicion ran out, rather than hearing of it.
    pub by: Option<String>,
}

/// What can happen to a member in another's view.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MemberChangeKind {
    /// It is there: new, back, or restarted.
    Up,
    /// A probe of it failed.
    Suspect,
    /// It proved that it is alive.
    Refuted,
    /// It did not refute in time.
    Down,
    /// It said goodbye.
    Left,
    /// Its record changed: its address, its tokens, its version.
    MetaChanged,
    /// The telling member itself was believed suspect or down, and refutes it.
    Accused,
}

impl MemberChangeKind {
    /// All of them, in the order of their values.
    pub const ALL: [Self; 7] =
        [Self::Up, Self::Suspect, Self::Refuted, Self::Down, Self::Left, Self::MetaChanged, Self::Accused];
}

impl fmt::Display for MemberChangeKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Up => "up",
            Self::Suspect => "suspect",
            Self::Refuted => "refuted",
            Self::Down => "down",
            Self::Left => "left",
            Self::MetaChanged => "meta-changed",
            Self::Accused => "accused",
        })
    }
}

/// Ownership as one member sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RingInfo {
    /// `md5` or `byte-ordered`.
    pub partitioner: String,
    /// Replicas per key.
    pub n: u8,
    /// Keys are the integers 0 to 255 (preset `four-node`).
    pub integer_keys: bool,
    /// Keys are registers, which are fastest if all clients ask the same owner.
    pub has_registers: bool,
    /// Names that `owners` point to.
    pub members: Vec<String>,
    /// For each partition in ring order its preference list, as indices into `members`.
    pub owners: Vec<Vec<u16>>,
}

/// Where one key lives.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocateResponse {
    /// Its place on the ring.
    pub position: u128,
    /// Its partition.
    pub partition: u16,
    /// Its preference list.
    pub owners: Vec<String>,
    /// Who stands in, in order.
    pub fallbacks: Vec<String>,
}

/// One page of a member's own records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DumpPage {
    /// In ring order, hints last.
    pub entries: Vec<DumpEntry>,
    /// Give this as `after` for the next page; `None` at the end.
    pub next: Option<Bytes>,
}

/// One key a member holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DumpEntry {
    /// The name of its bucket.
    pub bucket: String,
    /// The key as clients write it.
    pub key: Bytes,
    /// Its partition.
    pub partition: u16,
    /// For whom it is parked, if it is a hint.
    pub hint_for: Option<String>,
    /// Its versions; `None` is a tombstone, or a value that has expired.
    pub versions: Vec<(WireDot, Option<Bytes>)>,
}

/// What a repair is to be about.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairScope {
    /// The name of the one member to compare with; all if `None`.
    pub with: Option<String>,
    /// The first and the last partition to compare; all if `None`.
    pub partitions: Option<(u16, u16)>,
}

/// What a member knows of one of its trees beside another member's, since it was started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AntiEntropyStatus {
    /// The tree's partition.
    pub partition: u16,
    /// How many replicas its keys have.
    pub n: u8,
    /// The other member.
    pub member: String,
    /// Milliseconds since they were compared.
    pub compared_ago_ms: Option<u64>,
    /// Milliseconds since they were equal.
    pub clean_ago_ms: Option<u64>,
    /// Exchanges this member opened over it.
    pub exchanges: u64,
    /// Bytes these took, in both directions.
    pub bytes: u64,
    /// Round trips these took.
    pub round_trips: u64,
    /// Key states sent in them.
    pub keys_sent: u64,
    /// Key states received in them that changed something here.
    pub keys_received: u64,
}

/// What a round of anti-entropy did.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairReport {
    /// Exchanges with one other member over all common partitions.
    pub exchanges: u64,
    /// Partitions found to differ.
    pub partitions_differed: u64,
    /// Key states sent to others.
    pub keys_sent: u64,
    /// Key states received that changed something here.
    pub keys_received: u64,
    /// Members that were not compared with, or not to the end: what they alone hold is missing here.
    pub failed: Vec<RepairFailure>,
}

/// A member that a repair was not finished with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairFailure {
    /// Its name.
    pub member: String,
    /// How many partitions were to be compared.
    pub partitions: u64,
    /// For a person.
    pub reason: String,
}

/// Why a request was not answered with what was asked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorResponse {
    /// The class, which tells whether a retry is safe.
    pub code: ErrorCode,
    /// For a person.
    pub message: String,
}

impl ErrorResponse {
    /// A refusal of this class.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }

    /// See [`ErrorCode::Invalid`].
    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::Invalid, message)
    }

    /// See [`ErrorCode::WrongKind`].
    pub fn wrong_kind(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::WrongKind, message)
    }

    /// See [`ErrorCode::Unavailable`].
    pub fn unavailable(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::Unavailable, message)
    }

    /// See [`ErrorCode::Unknown`].
    pub fn unknown(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::Unknown, message)
    }

    /// See [`ErrorCode::Internal`].
    pub fn internal(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::Internal, message)
    }
}

/// Classes of refusals.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ErrorCode {
    /// The request is wrong; nothing was changed; do not repeat it.
    Invalid,
    /// The key's bucket is of another kind than the request; nothing was changed; do not repeat it.
    WrongKind,
    /// Too few replicas can be reached; nothing was changed; safe to retry.
    Unavailable,
    /// Too few replicas answered in time; a write may have been applied.
    Unknown,
    /// The member cannot serve (its disk fails, it is stopping); a write may have been applied.
    Internal,
    /// No owner that could be reached in time had what the session depends on; safe to retry.
    DependencyNotMet,
    /// No member has what the session depends on, and none will.
    DependencyLost,
    /// The session's token would be too large; nothing was changed. It shrinks once all owners are up to date.
    TokenTooLarge,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consistency_levels_round_trip_through_text() {
        for text in ["one", "quorum", "all", "1", "7"] {
            assert_eq!(text.parse::<Consistency>().unwrap().to_string(), text);
        }
        assert_eq!("Quorum".parse(), Ok(Consistency::Quorum));
        for text in ["", "0", "8", "-1", "two", "1.5"] {
            assert!(
                text.parse::<Consistency>().unwrap_err().to_string().contains("one, quorum, all"),
                "{text}"
            );
        }
    }

    #[test]
    fn quorums_overlap_and_count_above_n_is_rejected() {
        for n in 1..=7 {
            let needed = |level: Consistency| level.needed(n);
            let quorum = needed(Consistency::Quorum).unwrap();
            assert!(2 * quorum > n && quorum <= n);
            assert_eq!((needed(Consistency::One), needed(Consistency::All)), (Some(1), Some(n)));
            let count = |count| needed(Consistency::Count(NonZeroU8::new(count).unwrap()));
            assert_eq!((count(n), count(n + 1)), (Some(n), None));
        }
    }
}
