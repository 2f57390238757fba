//! YCSB's core workloads (Cooper et al., "Benchmarking Cloud Serving Systems with YCSB", SoCC 2010, and its
//! `workloads/workload*` files) as settings of a [`Workload`].

use super::Workload;

/// YCSB's `maxscanlength` in workload E.
const SCAN_LENGTH_MAX: u16 = 100;

/// A YCSB core workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum YcsbWorkload {
    /// 50 % reads, 50 % updates.
    A,
    /// 95 % reads, 5 % updates.
    B,
    /// Only reads.
    C,
    /// 95 % reads, mostly of recent records, and 5 % inserts.
    D,
    /// 95 % scans of 1 to 100 records, and 5 % inserts.
    E,
    /// 50 % reads, 50 % read-modify-writes.
    F,
}

impl YcsbWorkload {
    /// Returns `workload` with this operation mix and with the preload enabled. Keys, rate, levels and all
    /// other settings are kept. D is meant for [`KeyDistribution::Latest`](super::KeyDistribution::Latest),
    /// and the others for [`KeyDistribution::Zipfian`](super::KeyDistribution::Zipfian).
    ///
    /// YCSB's updates overwrite blindly. In chinwag blind writes accumulate siblings, so an update instead
    /// supplies the context that its session last received for the key. As in YCSB, an update is one request
    /// without a preceding read.
    #[must_use]
    pub fn apply_to(self, workload: Workload) -> Workload {
        let (reads, insert_share, read_modify_writes) = match self {
            Self::A => (0.5, 0.0, 0.0),
            Self::B => (0.95, 0.0, 0.0),
            Self::C => (1.0, 0.0, 0.0),
            Self::D | Self::E => (0.95, 1.0, 0.0),
            Self::F => (0.5, 0.0, 1.0),
        };
        Workload {
            reads,
            scans: if self == Self::E { 1.0 } else { 0.0 },
            scan_ahead_max: SCAN_LENGTH_MAX - 1,
            insert_share,
            read_modify_writes,
            deletes: 0.0,
            context_share: 1.0,
            preload: true,
            ..workload
        }
    }
}
