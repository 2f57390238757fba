//! SWIM membership and the ring: who is alive, and who owns what.
//!
//! Two independent halves. The [`topology`] of configurations says which members own a key, starting from their
//! tokens on the [`Ring`]; it never looks at liveness. The **view** ([`Membership`]) says which members are alive; it is a
//! sans-IO machine: it is told the time, gets a seed, and answers every input with outputs to be polled. Neither
//! opens a socket, reads a clock, or starts a task.
//!
//! `cargo bench -p chinwag-membership --bench cluster` shows how clusters of up to ten thousand such machines fare in a
//! simulation, beside others.
//!
//! ```
//! use chinwag_membership::{
//!     Config, Copies, Founding, Generation, KeySpace, MemberRecord, Membership, Name, Partitioner, Partitions, Ring,
//!     Time, Tokens,
//! };
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let founding = Founding {
//!     partitions: Partitions::default(),
//!     partitioner: Partitioner::Md5,
//!     key_space: KeySpace::Bytes,
//!     n: Copies::default(),
//! };
//! let me = MemberRecord {
//!     name: Name::new("a")?,
//!     directory: 7,
//!     generation: Generation::new(1)?,
//!     revision: 0,
//!     address: "127.0.0.1:7001".parse()?,
//!     gossip: "127.0.0.1:7101".parse()?,
//!     tokens: Tokens::default(),
//!     version: "0.1.0".to_owned(),
//! };
//! let membership = Membership::new(Config::default().validate()?, me, founding.clone(), Vec::new(), 42, Time::ORIGIN)?;
//!
//! let tokens = membership.members().map(|member| (member.id(), member.record().positions()));
//! let ring = Ring::build(founding.partitions, founding.n, tokens);
//! let partition = founding.partitions.of(founding.partitioner.position(b"a key"));
//! assert_eq!(ring.owners(partition), [membership.id()]);
//! # Ok(())
//! # }
//! ```

mod identity;
mod ring;
mod swim;
pub mod topology;

pub use identity::{NAME_BYTES_MAX, Name, NameError, NodeId};
pub use ring::{
    FALLBACKS_MAX, KEY_BYTES_MAX, KeyError, KeySpace, KeySpaceError, N_MAX, PARTITIONS_MAX, PartitionId,
    Partitioner, PartitionerError, Partitions, PartitionsError, Position, Preset, PresetError, ReplicaEntry,
    ReplicasError, ReplicationFactor, ReplicationFactorError, Ring, TOKENS_MAX, Tokens, TokensError,
    parse_replicas,
};
pub use swim::{
    ClusterParameters, Config, CounterError, DATAGRAM_BYTES_MAX, EXCHANGE_BYTES_MAX, ExchangeId, Generation,
    INTERVAL_MAX, Incarnation, JoinRejection, LivenessState, MEMBERS_MAX, Member, MemberIncarnation,
    MemberMetadata, MemberRecord, MemberRecordError, Membership, MembershipEvent, MonotonicTime,
    ParameterMismatch, PersistedMember, SEEDS_MAX, SwimConfigError, SwimCounters, SwimInput, SwimOutput,
    VERSION_BYTES_MAX, ValidatedConfig, WireError,
};
