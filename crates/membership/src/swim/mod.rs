//! The view: who is alive. SWIM (Das, Gupta, Motivala 2002) with Lifeguard (Dadgar, Phillips, Currey 2018), as a
//! machine without sockets, clock or tasks. Knows nothing of who owns what.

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
pub use member::{LivenessState, Member, MemberIncarnation};
pub use membership::{Membership, SEEDS_MAX};
pub use parameters::{ClusterParameters, ParameterMismatch};
pub use record::{
    CounterError, Generation, Incarnation, MemberMetadata, MemberRecord, MemberRecordError, PersistedMember,
    VERSION_BYTES_MAX,
};
pub use time::MonotonicTime;
pub use wire::{DATAGRAM_BYTES_MAX, EXCHANGE_BYTES_MAX, MEMBERS_MAX, WireError};
