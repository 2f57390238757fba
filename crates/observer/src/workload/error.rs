//! The errors in a workload's settings.

use chinwag_history::history::ConsistencyLevel;

use super::{GUARANTEED_MAX, TraceError, WorkloadKeysError};

/// A setting of a workload is invalid.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum WorkloadError {
    /// The number of sessions is 0.
    #[error("a workload needs at least one client")]
    NoSessions,
    /// There are too many sessions for the session guarantee checker.
    #[error("session guarantees can be checked for at most {GUARANTEED_MAX} clients")]
    TooManySessions,
    /// Probes were requested with only one session, but their reader must differ from their writer.
    #[error("probes need at least two clients: a writer and a reader")]
    NoReader,
    /// Probes were requested in a closed loop, but they need planned send times.
    #[error("the probe workload cannot run in a closed loop")]
    ProbesInClosedLoop,
    /// Inserts were requested in a closed loop, which has no global order for new keys.
    #[error("a workload with inserts cannot run in a closed loop")]
    InsertsInClosedLoop,
    /// Inserts were requested, but the key set cannot grow.
    #[error("the workload inserts new keys, but is configured with a fixed set of keys")]
    FixedKeySet,
    /// The rate is not a positive, finite number.
    #[error("the rate must be above 0 operations per second, not {0}")]
    Rate(f64),
    /// A share is not between 0 and 1.
    #[error("the {name} must be between 0 and 1, not {share}")]
    Share {
        /// The name of the share.
        name: &'static str,
        /// The invalid value.
        share: f64,
    },
    /// The list of consistency levels is empty.
    #[error("a workload needs at least one consistency level")]
    NoLevels,
    /// A level's weight is not a positive, finite number.
    #[error("the weight of level {level} must be above 0, not {weight}")]
    Weight {
        /// The consistency level.
        level: ConsistencyLevel,
        /// The invalid weight.
        weight: f64,
    },
    /// The speed of a trace is not a positive, finite number.
    #[error("the trace speed must be above 0, not {0}")]
    TraceSpeed(f64),
    /// A trace was combined with a setting that generates operations.
    #[error("a trace cannot be combined with a closed loop, probes or inserts")]
    TraceWithGenerator,
    /// The trace could not be read.
    #[error(transparent)]
    Trace(#[from] TraceError),
    /// The key set is invalid.
    #[error(transparent)]
    Keys(#[from] WorkloadKeysError),
}

impl WorkloadError {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::ProbesInClosedLoop | Self::InsertsInClosedLoop => "use poisson or fixed arrivals",
            Self::Trace(error) => return error.hint(),
            _ => return None,
        };
        Some(hint.to_owned())
    }
}
