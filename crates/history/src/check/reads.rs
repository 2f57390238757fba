//! The read metrics of one consistency level: accumulators that take one read at a time, and their reports.

use std::collections::BTreeMap;

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use super::CheckSettings;
use super::metric::CheckMetric;
use crate::history::ConsistencyLevel;
use crate::metrics::{
    KStaleness, ReadStaleness, ReadVerdict, TVisibility, VisibilityHistogram, millis, quantile_ms,
};
use crate::statistics::{BlockedTrials, BootstrapBlock, RateEstimate};

/// The largest k of ⟨k,t⟩-staleness.
pub(crate) const K_MAX: usize = 5;

/// The values of t of ⟨k,t⟩-staleness, in nanoseconds.
pub(crate) const T_STEPS_NS: [u64; 5] = [0, 1_000_000, 10_000_000, 100_000_000, 1_000_000_000];

/// The number of equal intervals into which a run is divided to show sibling growth.
pub(crate) const TENTHS: usize = 10;

/// The largest age recorded, in nanoseconds (one day). Larger ages are clamped.
const AGE_MAX_NS: u64 = 86_400_000_000_000;

/// A measurement taken twice: against acknowledged writes, and against acknowledged or observed writes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct AckedAndObserved<T> {
    /// The measurement against acknowledged writes.
    pub acknowledged: T,
    /// The measurement against acknowledged writes, plus writes with an unknown outcome that a read had
    /// returned.
    pub observed: T,
}

/// The read metrics of one consistency level. Metrics that were not requested are `None`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LevelReport {
    /// The consistency level.
    pub level: ConsistencyLevel,
    /// The number of answered reads.
    pub reads: u64,
    /// The stale rate under the baseline rule; see [`CheckMetric::BaselineStale`].
    pub baseline_stale: Option<RateEstimate>,
    /// The rate of reads that missed at least one write.
    pub stale: Option<AckedAndObserved<RateEstimate>>,
    /// The rate of reads that missed all of the newest writes.
    pub stale_lenient: Option<AckedAndObserved<RateEstimate>>,
    /// The number of writes missed per read.
    pub missed: Option<AckedAndObserved<KStaleness>>,
    /// The length of the longest chain of writes missed per read.
    pub chain: Option<AckedAndObserved<KStaleness>>,
    /// The age of the oldest write that each stale read missed.
    pub age: Option<AckedAndObserved<StalenessAges>>,
    /// The t-visibility: the probability of a fresh read, by time since the last write.
    pub visibility: Option<AckedAndObserved<TVisibility>>,
    /// The ⟨k,t⟩-staleness: among reads sent at least t after the end of the k-th latest write, the rate that
    /// missed all of the last k writes.
    pub kt: Option<AckedAndObserved<Vec<KtCell>>>,
    /// For each session guarantee, the fraction of reads (or pairs of reads) that violated it.
    pub guarantees: BTreeMap<CheckMetric, RateEstimate>,
    /// The number of values per read.
    pub siblings: Option<SiblingReport>,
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

/// The distribution of the number of values per answered read.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct SiblingReport {
    /// At index `i`, the number of reads that returned `i` values. Index 16, the last, also counts all larger
    /// numbers.
    pub reads_by_count: Vec<u64>,
    /// The largest number of values that one read returned.
    pub max: u64,
    /// The mean over reads that returned a value, for each tenth of the run. Shows whether siblings
    /// accumulate.
    pub mean_by_tenth: Vec<Option<f64>>,
}

/// Accumulates the read metrics of one consistency level.
#[derive(Debug, Default)]
pub(crate) struct ReadAccumulator {
    reads: u64,
    baseline: BlockedTrials,
    by_write_set: AckedAndObserved<StalenessAccumulator>,
    guarantees: BTreeMap<CheckMetric, BlockedTrials>,
    siblings: SiblingAccumulator,
}

#[derive(Debug)]
struct StalenessAccumulator {
    stale: BlockedTrials,
    lenient: BlockedTrials,
    /// Histograms of reads by the number of missed writes, and by the length of the longest missed chain.
    missed: BTreeMap<u64, u64>,
    chain: BTreeMap<u64, u64>,
    ages: Histogram<u64>,
    bins: [VisibilityHistogram; 2],
    kt: Vec<BlockedTrials>,
}

#[derive(Debug, Default)]
struct SiblingAccumulator {
    by_count: BTreeMap<u64, u64>,
    tenths: [(u64, u64); TENTHS],
}

impl Default for StalenessAccumulator {
    fn default() -> Self {
        Self {
            stale: BlockedTrials::default(),
            lenient: BlockedTrials::default(),
            missed: BTreeMap::new(),
            chain: BTreeMap::new(),
            ages: Histogram::new_with_max(AGE_MAX_NS, 3)
                .expect("a day at 3 digits is within the histogram's range"),
            bins: [VisibilityHistogram::default(), VisibilityHistogram::default()],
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
    /// the baseline rule.
    pub(crate) fn add(
        &mut self,
        block: BootstrapBlock,
        verdict: &ReadVerdict,
        by_write_set: &AckedAndObserved<StalenessSample>,
        is_stale_by_baseline: bool,
    ) {
        self.reads += 1;
        self.baseline.add(block, is_stale_by_baseline);
        self.by_write_set.acknowledged.add(block, verdict.contended, &by_write_set.acknowledged);
        self.by_write_set.observed.add(block, verdict.contended, &by_write_set.observed);
    }

    /// Records the number of values that a read returned, in the given tenth of the run.
    pub(crate) fn add_siblings(&mut self, tenth: usize, values: u64) {
        *self.siblings.by_count.entry(values).or_default() += 1;
        if values > 0 {
            let (sum, n) = &mut self.siblings.tenths[tenth];
            *sum += values;
            *n += 1;
        }
    }

    /// Returns true if any read was recorded.
    pub(crate) fn has_reads(&self) -> bool {
        self.reads > 0
    }

    pub(crate) fn add_guarantee(&mut self, metric: CheckMetric, block: BootstrapBlock, is_violated: bool) {
        self.guarantees.entry(metric).or_default().add(block, is_violated);
    }

    pub(crate) fn report(&self, level: ConsistencyLevel, settings: &CheckSettings) -> LevelReport {
        let seed = settings.seed;
        let wants = |metric| settings.wants(metric);
        let both = |select: &dyn Fn(&StalenessAccumulator) -> RateEstimate| AckedAndObserved {
            acknowledged: select(&self.by_write_set.acknowledged),
            observed: select(&self.by_write_set.observed),
        };
        let counts = |select: &dyn Fn(&StalenessAccumulator) -> &BTreeMap<u64, u64>| AckedAndObserved {
            acknowledged: KStaleness::from_histogram(select(&self.by_write_set.acknowledged)),
            observed: KStaleness::from_histogram(select(&self.by_write_set.observed)),
        };
        let by_write_set = &self.by_write_set;
        let wanted = self.guarantees.iter().filter(|(metric, _)| wants(**metric));
        LevelReport {
            level,
            reads: self.reads,
            baseline_stale: wants(CheckMetric::BaselineStale).then(|| self.baseline.estimate(seed)),
            stale: wants(CheckMetric::Stale).then(|| both(&|accumulator| accumulator.stale.estimate(seed))),
            stale_lenient: wants(CheckMetric::Stale)
                .then(|| both(&|accumulator| accumulator.lenient.estimate(seed))),
            missed: wants(CheckMetric::KStaleness).then(|| counts(&|accumulator| &accumulator.missed)),
            chain: wants(CheckMetric::KStaleness).then(|| counts(&|accumulator| &accumulator.chain)),
            age: wants(CheckMetric::Age).then(|| AckedAndObserved {
                acknowledged: by_write_set.acknowledged.ages(),
                observed: by_write_set.observed.ages(),
            }),
            visibility: wants(CheckMetric::TVisibility).then(|| AckedAndObserved {
                acknowledged: by_write_set.acknowledged.visibility(),
                observed: by_write_set.observed.visibility(),
            }),
            kt: wants(CheckMetric::KtStaleness).then(|| AckedAndObserved {
                acknowledged: by_write_set.acknowledged.kt(seed),
                observed: by_write_set.observed.kt(seed),
            }),
            guarantees: wanted.map(|(&metric, trials)| (metric, trials.estimate(seed))).collect(),
            siblings: wants(CheckMetric::Siblings).then(|| self.siblings.report()),
        }
    }
}

impl StalenessAccumulator {
    fn add(&mut self, block: BootstrapBlock, contended: bool, read: &StalenessSample) {
        let ReadStaleness { missing, chain, age_ns: age, missed_all_newest: nothing_new } = read.staleness;
        self.stale.add(block, missing > 0);
        self.lenient.add(block, nothing_new);
        *self.missed.entry(missing).or_default() += 1;
        *self.chain.entry(chain).or_default() += 1;
        if let Some(age) = age {
            self.ages.saturating_record(age);
        }
        if let Some(t) = read.since_write_ns {
            self.bins[usize::from(contended)].add(t, missing == 0);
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

    fn visibility(&self) -> TVisibility {
        let [settled, contended] = &self.bins;
        TVisibility { uncontended: settled.curve(), contended: contended.curve() }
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

impl SiblingAccumulator {
    fn report(&self) -> SiblingReport {
        let mut reads_by_count = Vec::new();
        for (&values, &reads) in &self.by_count {
            let last = crate::metrics::DISTRIBUTION_LEN_MAX - 1;
            let index = usize::try_from(values).map_or(last, |values| values.min(last));
            if reads_by_count.len() <= index {
                reads_by_count.resize(index + 1, 0);
            }
            reads_by_count[index] += reads;
        }
        let mean = |&(sum, n): &(u64, u64)| (n > 0).then(|| sum as f64 / n as f64);
        SiblingReport {
            reads_by_count,
            max: self.by_count.last_key_value().map_or(0, |(&values, _)| values),
            mean_by_tenth: self.tenths.iter().map(mean).collect(),
        }
    }
}
