//! YCSB's core workloads (Cooper et al., "Benchmarking Cloud Serving Systems with YCSB", SoCC 2010, and its
//! `workloads/workload*` files) as settings of a [`Workload`]. E scans ranges of keys, of which chinwag has none.

use super::{ContextSource, Workload};

/// A core workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum YcsbWorkload {
    /// Half reads, half updates.
    A,
    /// 95 % reads, 5 % updates.
    B,
    /// Reads alone.
    C,
    /// 95 % reads, of what is new most; 5 % inserts.
    D,
    /// Half reads, half read-modify-writes.
    F,
}

impl YcsbWorkload {
    /// The workload with the mix of this one, on records that are loaded first. Keys, rate, levels and the rest stay; D is
    /// meant for [`KeyDistribution::Latest`](super::KeyDistribution::Latest), the others for [`KeyDistribution::Zipfian`](super::KeyDistribution::Zipfian).
    ///
    /// YCSB's updates overwrite blindly. Blind writes pile up siblings here, so an update supplies the context its session
    /// got last for the key: one request as there, and nothing is read for it.
    #[must_use]
    pub fn apply_to(self, workload: Workload) -> Workload {
        let (read_share, insert_share, update) = match self {
            Self::A => (0.5, 0.0, ContextSource::Cached),
            Self::B => (0.95, 0.0, ContextSource::Cached),
            Self::C => (1.0, 0.0, ContextSource::Cached),
            Self::D => (0.95, 1.0, ContextSource::Cached),
            Self::F => (0.5, 0.0, ContextSource::Read),
        };
        Workload {
            read_share,
            insert_share,
            update,
            delete_share: 0.0,
            context_share: 1.0,
            preload: true,
            ..workload
        }
    }
}
