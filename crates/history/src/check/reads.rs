//! The read metrics of one consistency level: accumulators that take one read at a time, and their reports.

use std::collections::BTreeMap;

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use super::CheckSettings;
use super::metric::CheckMetric;
use crate::history::ConsistencyLevel;
use crate::metrics::{
    KStaleness, ReadStaleness, ReadVerdict, SiblingAccumulator, SiblingStats, StalenessAccumulator,
    TVisibility, millis, quantile_ms,
};
use crate::statistics::{BlockedTrials, BootstrapBlock, RateEstimate};

/// The largest k of ⟨k,t⟩-staleness.
pub(crate) const K_MAX: usize = 5;

/// The values of t of ⟨k,t⟩-staleness, in nanoseconds.
pub(crate) const T_STEPS_NS: [u64; 5] = [0, 1_000_000, 10_000_000, 100_000_000, 1_000_000_000];

/// The largest age recorded, in nanoseconds (one day). Larger ages are clamped.
const AGE_MAX_NS: u64 = 86_400_000_000_000;

/// The read metrics of one consistency level. Metrics that were not requested are `None`.
///
/// A field that [`LevelMetrics`](crate::metrics::LevelMetrics) also has means the same in both. Reads are
/// expected to see all acknowledged writes. In the `_observed` fields, reads are also expected to see each
/// write with an unknown outcome that an earlier read returned.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LevelReport {
    /// The consistency level.
    pub level: ConsistencyLevel,
    /// The number of answered reads.
    pub reads: u64,
    /// The stale rate under the baseline rule; see [`CheckMetric::BaselineStale`].
    pub baseline_stale: Option<RateEstimate>,
    /// The rate of reads that missed at least one write.
    pub stale: Option<RateEstimate>,
    /// Like `stale`, with observed writes.
    pub stale_observed: Option<RateEstimate>,
    /// The rate of reads that missed all of the newest writes.
    pub stale_lenient: Option<RateEstimate>,
    /// Like `stale_lenient`, with observed writes.
    pub stale_lenient_observed: Option<RateEstimate>,
    /// The number of writes missed per read.
    pub k_staleness: Option<KStaleness>,
    /// Like `k_staleness`, with observed writes.
    pub k_staleness_observed: Option<KStaleness>,
    /// The length of the longest chain of writes missed per read.
    pub chain: Option<KStaleness>,
    /// Like `chain`, with observed writes.
    pub chain_observed: Option<KStaleness>,
    /// The age of the oldest write that each stale read missed.
    pub age: Option<StalenessAges>,
    /// Like `age`, with observed writes.
    pub age_observed: Option<StalenessAges>,
    /// The t-visibility: the probability of a fresh read, by time since the last write.
    pub visibility: Option<TVisibility>,
    /// Like `visibility`, with observed writes.
    pub visibility_observed: Option<TVisibility>,
    /// The ⟨k,t⟩-staleness: among reads sent at least t after the end of the k-th latest write, the rate that
    /// missed all of the last k writes.
    pub kt: Option<Vec<KtCell>>,
    /// Like `kt`, with observed writes.
    pub kt_observed: Option<Vec<KtCell>>,
    /// For each session guarantee, the fraction of reads (or pairs of reads) that violated it.
    pub guarantees: BTreeMap<CheckMetric, RateEstimate>,
    /// The number of values per read.
    pub siblings: Option<SiblingStats>,
}

/// Quantiles of the age of the oldest missed write, over stale reads. A quantile is `None` if too few reads
/// were stale.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct StalenessAges {
    /// The number of stale reads.
    pub n: u64,
    /// The median age in milliseconds.
    pub p50_ms: Option<f64>,
    /// The 99th percentile in milliseconds.
    pub p99_ms: Option<f64>,
    /// The maximum age in milliseconds.
    pub max_ms: Option<f64>,
}

/// The ⟨k,t⟩-staleness for one pair of k and t.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct KtCell {
    /// The number of latest writes considered.
    pub k: usize,
    /// The minimum time since the end of the oldest of these writes, in milliseconds.
    pub t_ms: f64,
    /// The rate of reads that missed all k writes.
    pub missed: RateEstimate,
}

/// Accumulates the read metrics of one consistency level.
#[derive(Debug, Default)]
pub(crate) struct ReadAccumulator {
    baseline: BlockedTrials,
    acknowledged: DetailedStalenessAccumulator,
    observed: DetailedStalenessAccumulator,
    guarantees: BTreeMap<CheckMetric, BlockedTrials>,
    pub(super) siblings: SiblingAccumulator,
}

/// Extends a [`StalenessAccumulator`] with the metrics that only a check reports.
#[derive(Debug)]
struct DetailedStalenessAccumulator {
    basic: StalenessAccumulator,
    /// A histogram of reads by the length of the longest missed chain.
    chain: BTreeMap<u64, u64>,
    ages: Histogram<u64>,
    kt: Vec<BlockedTrials>,
}

impl Default for DetailedStalenessAccumulator {
    fn default() -> Self {
        Self {
            basic: StalenessAccumulator::default(),
            chain: BTreeMap::new(),
            ages: Histogram::new_with_max(AGE_MAX_NS, 3)
                .expect("a day at 3 digits is within the histogram's range"),
            kt: vec![BlockedTrials::default(); K_MAX * T_STEPS_NS.len()],
        }
    }
}

/// The staleness of one read against one set of writes: acknowledged, or acknowledged and observed.
#[derive(Debug)]
pub(crate) struct StalenessSample {
    pub(crate) staleness: ReadStaleness,
    /// Nanoseconds from the end of the key's latest write to the read.
    pub(crate) since_write_ns: Option<u64>,
    /// For each `k` from 1: nanoseconds from the end of the k-th latest write to the read, and whether the
    /// read missed all of the last k writes.
    pub(crate) latest: Vec<(u64, bool)>,
}

impl ReadAccumulator {
    /// Records a read: its verdict, its staleness against both sets of writes, and whether it is stale under
    /// the baseline rule. The history ends at `end_ns`.
    pub(crate) fn add(
        &mut self,
        block: BootstrapBlock,
        verdict: &ReadVerdict,
        acknowledged: &StalenessSample,
        observed: &StalenessSample,
        is_stale_by_baseline: bool,
        end_ns: u64,
    ) {
        self.baseline.add(block, is_stale_by_baseline);
        self.acknowledged.add(block, verdict, acknowledged, end_ns);
        self.observed.add(block, verdict, observed, end_ns);
    }

    /// Returns true if any read was recorded.
    pub(crate) fn has_reads(&self) -> bool {
        self.acknowledged.basic.reads() > 0
    }

    pub(crate) fn add_guarantee(&mut self, metric: CheckMetric, block: BootstrapBlock, is_violated: bool) {
        self.guarantees.entry(metric).or_default().add(block, is_violated);
    }

    pub(crate) fn report(&self, level: ConsistencyLevel, settings: &CheckSettings) -> LevelReport {
        let seed = settings.seed;
        let wants = |metric| settings.wants(metric);
        let Self { acknowledged, observed, .. } = self;
        let wanted = self.guarantees.iter().filter(|(metric, _)| wants(**metric));
        LevelReport {
            level,
            reads: acknowledged.basic.reads(),
            baseline_stale: wants(CheckMetric::BaselineStale).then(|| self.baseline.estimate(seed)),
            stale: wants(CheckMetric::Stale).then(|| acknowledged.basic.stale.estimate(seed)),
            stale_observed: wants(CheckMetric::Stale).then(|| observed.basic.stale.estimate(seed)),
            stale_lenient: wants(CheckMetric::Stale).then(|| acknowledged.basic.lenient.estimate(seed)),
            stale_lenient_observed: wants(CheckMetric::Stale).then(|| observed.basic.lenient.estimate(seed)),
            k_staleness: wants(CheckMetric::KStaleness).then(|| acknowledged.basic.k_staleness()),
            k_staleness_observed: wants(CheckMetric::KStaleness).then(|| observed.basic.k_staleness()),
            chain: wants(CheckMetric::KStaleness).then(|| KStaleness::from_histogram(&acknowledged.chain)),
            chain_observed: wants(CheckMetric::KStaleness)
                .then(|| KStaleness::from_histogram(&observed.chain)),
            age: wants(CheckMetric::Age).then(|| acknowledged.ages()),
            age_observed: wants(CheckMetric::Age).then(|| observed.ages()),
            visibility: wants(CheckMetric::TVisibility).then(|| acknowledged.basic.visibility()),
            visibility_observed: wants(CheckMetric::TVisibility).then(|| observed.basic.visibility()),
            kt: wants(CheckMetric::KtStaleness).then(|| acknowledged.kt(seed)),
            kt_observed: wants(CheckMetric::KtStaleness).then(|| observed.kt(seed)),
            guarantees: wanted.map(|(&metric, trials)| (metric, trials.estimate(seed))).collect(),
            siblings: wants(CheckMetric::Siblings).then(|| self.siblings.stats()),
        }
    }
}

impl DetailedStalenessAccumulator {
    fn add(&mut self, block: BootstrapBlock, verdict: &ReadVerdict, read: &StalenessSample, end_ns: u64) {
        self.basic.add(block, read.staleness, read.since_write_ns, verdict, end_ns);
        *self.chain.entry(read.staleness.chain).or_default() += 1;
        if let Some(age) = read.staleness.age_ns {
            self.ages.saturating_record(age);
        }
        for (k, &(since_ns, missed)) in read.latest.iter().enumerate() {
            for (step, _) in T_STEPS_NS.iter().enumerate().filter(|(_, t)| since_ns >= **t) {
                self.kt[k * T_STEPS_NS.len() + step].add(block, missed);
            }
        }
    }

    fn ages(&self) -> StalenessAges {
        let quantile = |q| quantile_ms(&self.ages, q);
        StalenessAges {
            n: self.ages.len(),
            p50_ms: quantile(0.5),
            p99_ms: quantile(0.99),
            max_ms: quantile(1.0),
        }
    }

    fn kt(&self, seed: u64) -> Vec<KtCell> {
        let cells = self.kt.iter().enumerate().map(|(cell, trials)| KtCell {
            k: cell / T_STEPS_NS.len() + 1,
            t_ms: millis(T_STEPS_NS[cell % T_STEPS_NS.len()]),
            missed: trials.estimate(seed),
        });
        cells.filter(|cell| cell.missed.rate.n > 0).collect()
    }
}
