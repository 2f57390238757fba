//! Cluster membership and data placement: SWIM failure detection and the consistent-hashing ring.
//!
//! The crate has two independent halves:
//!
//! - [`Ring`] assigns keys to members by their tokens (DeCandia et al., "Dynamo: Amazon's Highly Available
//!   Key-value Store", 2007). Ownership never depends on liveness. The `chinwag-topology` crate balances this
//!   assignment and changes it safely.
//! - [`Membership`] tracks which members are alive (Das, Gupta and Motivala, "SWIM: Scalable
//!   Weakly-consistent Infection-style Process Group Membership Protocol", 2002). It is a sans-IO state
//!   machine: the caller supplies the time, a random seed and inputs, and polls for outputs.
//!
//! Neither half opens a socket, reads a clock or spawns a task.
//!
//! `cargo bench -p chinwag-membership --bench cluster` simulates clusters of up to 10,000 nodes and compares
//! this implementation with others.
//!
//! ```
//! use chinwag_membership::{
//!     ClusterParameters, Config, Generation, KeySpace, MemberRecord, Membership, MonotonicTime, Name,
//!     Partitioner, Partitions, ReplicationFactor, Ring, Tokens,
//! };
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let parameters = ClusterParameters {
//!     partitions: Partitions::default(),
//!     partitioner: Partitioner::Md5,
//!     key_space: KeySpace::Bytes,
//!     n: ReplicationFactor::default(),
//! };
//! let me = MemberRecord {
//!     name: Name::new("a")?,
//!     directory_id: 7,
//!     generation: Generation::new(1)?,
//!     revision: 0,
//!     address: "127.0.0.1:7001".parse()?,
//!     gossip: "127.0.0.1:7101".parse()?,
//!     tokens: Tokens::default(),
//!     version: "0.1.0".to_owned(),
//! };
//! let config = Config::default().validate()?;
//! let membership = Membership::new(config, me, parameters.clone(), Vec::new(), 42, MonotonicTime::ORIGIN)?;
//!
//! let tokens = membership.members().map(|member| (member.id(), member.record().positions()));
//! let ring = Ring::build(parameters.partitions, parameters.n, tokens);
//! let partition = parameters.partitions.of(parameters.partitioner.position(b"a key"));
//! assert_eq!(ring.owners(partition), [membership.id()]);
//! # Ok(())
//! # }
//! ```
//!
//! This crate is internal to chinwag, and has no stable API.

mod identity;
mod ring;
mod swim;

pub use identity::{NAME_BYTES_MAX, Name, NameError, NodeId};
pub use ring::{
    FALLBACKS_MAX, KEY_BYTES_MAX, KeyError, KeySpace, KeySpaceError, N_MAX, PARTITIONS_MAX, PartitionId,
    Partitioner, PartitionerError, Partitions, PartitionsError, Position, Preset, PresetError, ReplicaEntry,
    ReplicasError, ReplicationFactor, ReplicationFactorError, Ring, TOKENS_MAX, Tokens, TokensError,
    parse_replicas,
};
pub use swim::{
    ClusterParameters, Config, CounterError, DATAGRAM_BYTES_MAX, EXCHANGE_BYTES_MAX, ExchangeId, Generation,
    INTERVAL_MAX, Incarnation, JoinRejection, MEMBERS_MAX, Member, MemberIncarnation, MemberMetadata,
    MemberRecord, MemberRecordError, MemberState, Membership, MembershipEvent, MonotonicTime,
    ParameterMismatch, PersistedMember, ProcessId, SEEDS_MAX, SwimConfigError, SwimCounters, SwimInput,
    SwimOutput, VERSION_BYTES_MAX, ValidatedConfig, WireError, describe_datagram,
};
