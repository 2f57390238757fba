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
//! In this example, three members find each other through one seed, and two of them detect the third's crash:
//!
//! ```
//! use std::net::SocketAddr;
//! use std::ops::Range;
//! use std::time::Duration;
//!
//! use chinwag_membership::MemberState::{Alive, Down};
//! use chinwag_membership::{
//!     ClusterParameters, Config, ExchangeId, Generation, KeySpace, MemberRecord, Membership, MonotonicTime,
//!     Name, Partitioner, Partitions, ReplicationFactor, Ring, SwimInput, SwimOutput, Tokens, WireError,
//! };
//!
//! /// The driver: fires the timers, and delivers the messages between the running `nodes`.
//! fn run(nodes: &mut [Membership], period_ms: Range<u64>) -> Result<(), WireError> {
//!     let address = |node: &Membership| node.me().record().address;
//!     let mut requesters = Vec::new();
//!     for now_ms in period_ms.step_by(10) {
//!         let now = MonotonicTime::after_origin(Duration::from_millis(now_ms));
//!         nodes.iter_mut().for_each(|node| node.handle_deadline(now));
//!         while let Some((from, output)) =
//!             nodes.iter_mut().find_map(|node| Some((address(node), node.poll()?)))
//!         {
//!             let (to, input) = match &output {
//!                 SwimOutput::Datagram { to, bytes } => (*to, SwimInput::Datagram { from, bytes }),
//!                 SwimOutput::Open { exchange, to, bytes } => {
//!                     let incoming = ExchangeId(requesters.len() as u64);
//!                     requesters.push((from, *exchange));
//!                     (*to, SwimInput::Request { exchange: incoming, from, bytes })
//!                 }
//!                 SwimOutput::Reply { exchange: incoming, bytes } => {
//!                     let (requester, exchange) = requesters[incoming.0 as usize];
//!                     (requester, SwimInput::Response { exchange, bytes })
//!                 }
//!                 SwimOutput::Event(_) => continue,
//!             };
//!             if let Some(receiver) = nodes.iter_mut().find(|node| address(node) == to) {
//!                 receiver.handle(now, input)?;
//!             }
//!         }
//!     }
//!     Ok(())
//! }
//!
//! let parameters = ClusterParameters {
//!     partitions: Partitions::default(),
//!     partitioner: Partitioner::Md5,
//!     key_space: KeySpace::Bytes,
//!     initial_n: ReplicationFactor::default(),
//! };
//! let start = MonotonicTime::ORIGIN;
//! let mut nodes = Vec::new();
//! for (name, port) in [("a", 7001), ("b", 7002), ("c", 7003)] {
//!     let address = SocketAddr::from(([127, 0, 0, 1], port));
//!     let me = MemberRecord {
//!         name: Name::new(name)?,
//!         directory_id: port.into(),
//!         generation: Generation::new(1)?,
//!         revision: 0,
//!         address,
//!         gossip: address,
//!         tokens: Tokens::default(),
//!         version: "1.0.0".to_owned(),
//!     };
//!     let config = Config::default().validate()?;
//!     let mut node = Membership::new(config, me, parameters.clone(), Vec::new(), port.into(), start)?;
//!     node.handle(start, SwimInput::Join { seeds: vec!["127.0.0.1:7001".parse()?] })?;
//!     nodes.push(node);
//! }
//! let states = |node: &Membership| Vec::from_iter(node.members().map(|member| member.state()));
//!
//! run(&mut nodes, 0..5_000)?;
//! assert!(nodes.iter().all(|node| states(node) == [Alive, Alive, Alive]));
//!
//! let crashed = nodes.remove(2).id();
//! run(&mut nodes, 5_000..30_000)?;
//! assert!(nodes.iter().all(|node| states(node) == [Alive, Alive, Down]));
//!
//! // A member that is down still owns its partitions.
//! let tokens = nodes[0].members().map(|member| (member.id(), member.record().positions()));
//! let ring = Ring::build(parameters.partitions, parameters.initial_n, tokens);
//! let partition = parameters.partitions.of(parameters.partitioner.position(b"a key"));
//! assert!(ring.owners(partition).contains(&crashed));
//! # Ok::<_, Box<dyn std::error::Error>>(())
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
