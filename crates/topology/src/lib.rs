//! The cluster topology: the members, the voters, the buckets, and the replicas of each partition.
//!
//! The topology is a sequence of configurations, numbered by epoch. The voters of one
//! [`ClusterConfiguration`] decide the next. This crate computes the valid successor
//! ([`ClusterConfiguration::next`]) and has the Paxos rules that decide it ([`VoterState`],
//! [`ReconfigurationBallot`]). The crate is sans-IO: the caller sends the messages, and persists and
//! disseminates each decision. The crate does not use liveness: a member that sends no [`NodeReport`] delays a
//! change, but never causes one.
//!
//! Suggested reading order:
//!
//! - `configuration`: the state that all nodes agree on.
//! - `placement`: the replicas and quorums of one replica group.
//! - `change`: reconfiguration, which computes the next configuration.
//! - `rebalance`: the steps of a rebalance, in order. `balance` computes the assignment that they move to.
//! - `paxos`: how a configuration is decided. `voters` chooses the members that decide.
//! - `configuration_id` and `rumor`: how configurations are compared and disseminated.
//! - `acceptors`: the members that may vote on registers.

mod acceptors;
mod balance;
mod bucket;
mod change;
mod configuration;
mod configuration_id;
mod paxos;
mod placement;
mod rebalance;
mod rule;
mod rumor;
#[cfg(test)]
mod tests;
mod voters;

pub use acceptors::{AcceptorStatus, AcceptorStatuses, RangeCopy};
pub use bucket::{Bucket, ConflictPolicy};
pub use change::{ChangeError, ConfigurationChange, NodeReport, NodeReports};
pub use chinwag_merkle::ReplicaGroup;
pub use configuration::{ClusterConfiguration, ConfiguredMember, RingStatus, StorageId};
pub use configuration_id::{ConfigurationId, Epoch, EpochTag};
pub use paxos::{BallotAction, ProposedConfiguration, ReconfigurationBallot, VoterState};
pub use placement::{Placement, QuorumRequirement};
pub use rebalance::MovePhase;
pub use rule::TopologyRule;
pub use rumor::RumorSchedule;
