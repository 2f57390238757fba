//! The cluster topology: the members, the voters, the buckets, and the replicas of each partition.
//!
//! The topology is a sequence of configurations, numbered by epoch. Each [`ClusterConfiguration`] names a few
//! members as its *voters*, and they decide the next configuration by Paxos. This crate computes that next
//! configuration ([`ClusterConfiguration::next`]) and has the Paxos state machines that decide it
//! ([`VoterState`], [`ReconfigurationBallot`]). The crate is sans-IO: the caller sends the messages, and
//! persists and disseminates each decision.
//!
//! The crate does not consult a failure detector. It learns about members only from their [`NodeReport`]s. A
//! member that sends no report can delay a change, but its silence never causes one.
//!
//! Replicas are assigned per [`ReplicaGroup`]: the keys of one partition in the buckets of one
//! [`ReplicationClass`].
//!
//! Suggested reading order:
//!
//! - `configuration`: the state that all nodes agree on.
//! - `classes`: the buckets that share their replicas, and their replication factor.
//! - `placement`: the replicas of one replica group. `quorum` says how many of them must respond, and
//!   `zones` in which zones.
//! - `change`: reconfiguration, which computes the next configuration.
//! - `rebalance`: the phases of a move, in order. `balance` computes the target of each replica group, and
//!   `next_move` the next move towards that target.
//! - `paxos`: how a configuration is decided. `voters` chooses the members that decide.
//! - `configuration_id` and `rumor`: how configurations are compared and disseminated.
//! - `acceptors`: the members that act as Paxos acceptors for linearizable registers.
//! - `losses`: the partitions that lost data directories have destroyed, or that a removal would endanger.
//!
//! This crate is internal to chinwag, and has no stable API.

mod acceptors;
mod balance;
mod bucket;
mod change;
mod classes;
mod configuration;
mod configuration_id;
mod encoding;
pub mod format_1;
mod losses;
mod next_move;
mod paxos;
mod placement;
mod quorum;
mod read_policy;
mod rebalance;
mod rumor;
#[cfg(test)]
mod tests;
mod version;
mod voters;
mod zones;

pub use acceptors::{AcceptorStatus, AcceptorStatuses, RangeCopy};
pub use bucket::{Bucket, BucketKind, BucketLifecycle};
pub use change::{ChangeError, ConfigurationChange, NodeReport, NodeReports};
pub use chinwag_merkle::{ReplicaGroup, ReplicationClass};
pub use configuration::{ClusterConfiguration, ConfiguredMember, RingStatus, StorageId};
pub use configuration_id::{ConfigurationId, Epoch, EpochTag};
pub use paxos::{BallotAction, ProposedConfiguration, ReconfigurationBallot, VoterState};
pub use placement::Placement;
pub use quorum::{Quorum, QuorumRequirement, QuorumShortfall};
pub use read_policy::{ReadFanout, ReadPolicy, ReadRepair};
pub use rebalance::MovePhase;
pub use rumor::RumorSchedule;
pub use version::{Capability, ClusterVersion, RAISE_VERSION_HINT};
pub use zones::QuorumRule;
