//! Membership and failure detection, as a sans-IO state machine. The module does not deal with data
//! ownership.
//!
//! It implements SWIM (Das, Gupta and Motivala, "SWIM: Scalable Weakly-consistent Infection-style Process
//! Group Membership Protocol", 2002) with the Lifeguard extensions (Dadgar, Phillips and Currey, "Lifeguard:
//! Local Health Awareness for More Accurate Failure Detection", 2018).

mod config;
mod event;
mod member;
mod membership;
mod parameters;
mod probe_order;
mod queue;
mod record;
mod suspicion;
mod time;
mod timers;
mod update;
mod wire;

#[cfg(test)]
mod tests;

pub use config::{Config, INTERVAL_MAX, SwimConfigError, ValidatedConfig};
pub use event::{ExchangeId, JoinRejection, MembershipEvent, SwimCounters, SwimInput, SwimOutput};
pub use member::{Member, MemberIncarnation, MemberState};
pub use membership::{Membership, SEEDS_MAX};
pub use parameters::{ClusterParameters, ParameterMismatch};
pub use record::{
    CounterError, Generation, Incarnation, MemberMetadata, MemberRecord, MemberRecordError, PersistedMember,
    ProcessId, VERSION_BYTES_MAX,
};
pub use time::MonotonicTime;
pub use wire::{DATAGRAM_BYTES_MAX, EXCHANGE_BYTES_MAX, MEMBERS_MAX, WireError, describe_datagram};
