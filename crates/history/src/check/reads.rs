//! The read metrics of one consistency level: accumulators that take one read at a time, and their reports.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::CheckSettings;
use super::metric::CheckMetric;
use crate::history::ConsistencyLevel;
use crate::metrics::{
    KStaleness, ReadAges, SiblingAccumulator, SiblingStats, StalenessAccumulator, VisibilityCurve,
};
use crate::statistics::{BlockedTrials, Rate};

/// The read metrics of one consistency level. Metrics that were not requested are `None`.
///
/// A field that [`LevelMetrics`](crate::metrics::LevelMetrics) also has means the same in both.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LevelReport {
    /// The consistency level.
    pub level: ConsistencyLevel,
    /// The number of answered reads.
    pub reads: u64,
    /// The stale rate under the baseline rule; see [`CheckMetric::BaselineStale`].
    pub baseline_stale: Option<Rate>,
    /// The rate of reads that missed at least one acknowledged write.
    pub stale: Option<Rate>,
    /// The number of writes missed per read.
    pub k_staleness: Option<KStaleness>,
    /// The percentiles of the age of reads.
    pub age: Option<ReadAges>,
    /// The t-visibility: the probability of a fresh read, by time since the write. `None` unless the reads were probes.
    pub visibility: Option<VisibilityCurve>,
    /// For each session guarantee, the fraction of reads (or pairs of reads) that violated it.
    pub guarantees: BTreeMap<CheckMetric, Rate>,
    /// The number of values per read.
    pub siblings: Option<SiblingStats>,
}

/// Accumulates the read metrics of one consistency level.
#[derive(Debug, Default)]
pub(super) struct ReadAccumulator {
    pub(super) baseline: BlockedTrials,
    pub(super) staleness: StalenessAccumulator,
    pub(super) guarantees: BTreeMap<CheckMetric, BlockedTrials>,
    pub(super) siblings: SiblingAccumulator,
}

impl ReadAccumulator {
    pub(super) fn report(
        &self,
        level: ConsistencyLevel,
        settings: &CheckSettings,
        has_probes: bool,
    ) -> LevelReport {
        let Self { baseline, staleness, guarantees, siblings } = self;
        let seed = settings.seed;
        let wants = |metric| settings.wants(metric);
        let wanted = guarantees.iter().filter(|(metric, _)| wants(**metric));
        LevelReport {
            level,
            reads: staleness.reads(),
            baseline_stale: wants(CheckMetric::BaselineStale).then(|| baseline.estimate(seed)),
            stale: wants(CheckMetric::Stale).then(|| staleness.stale.estimate(seed)),
            k_staleness: wants(CheckMetric::KStaleness).then(|| staleness.k_staleness()),
            age: wants(CheckMetric::Age).then(|| staleness.ages()),
            visibility: (has_probes && wants(CheckMetric::TVisibility)).then(|| staleness.visibility.curve()),
            guarantees: wanted.map(|(&metric, trials)| (metric, trials.estimate(seed))).collect(),
            siblings: wants(CheckMetric::Siblings).then(|| siblings.stats()),
        }
    }
}
