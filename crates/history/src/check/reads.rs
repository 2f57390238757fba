//! What is said of the reads of one consistency level: tallies that take one read at a time, and what comes of them.

use std::collections::BTreeMap;

use super::CheckSettings;
use super::metric::CheckMetric;
use crate::history::ConsistencyLevel;
use crate::metrics::{
    BlockedTrials, BootstrapBlock, KStaleness, RateEstimate, ReadStaleness, ReadVerdict, TVisibility,
    VisibilityHistogram, millis,
};
use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

/// The most writes that ⟨k,t⟩ looks back over.
pub(crate) const K_MAX: usize = 5;

/// The times of ⟨k,t⟩, in nanoseconds.
pub(crate) const T_STEPS_NS: [u64; 5] = [0, 1_000_000, 10_000_000, 100_000_000, 1_000_000_000];

/// The run is cut into this many stretches to see siblings grow.
pub(crate) const TENTHS: usize = 10;

/// Ages above this many nanoseconds (a day) count as this.
const AGE_MAX_NS: u64 = 86_400_000_000_000;

/// A number of writes, against acknowledged writes and against acknowledged or observed ones.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct AckedAndObserved<T> {
    /// Against writes that were acknowledged.
    pub acknowledged: T,
    /// Against these and those of unknown outcome that a read had returned.
    pub observed: T,
}

/// What was found of the reads of one level. What was not asked for is absent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LevelReport {
    /// The level.
    pub level: ConsistencyLevel,
    /// Answered reads.
    pub reads: u64,
    /// The seed's rate.
    pub seed: Option<RateEstimate>,
    /// Reads that miss a write.
    pub stale: Option<AckedAndObserved<RateEstimate>>,
    /// Reads that know none of the newest writes.
    pub stale_lenient: Option<AckedAndObserved<RateEstimate>>,
    /// Writes missed per read.
    pub missed: Option<AckedAndObserved<KStaleness>>,
    /// The longest chain of writes missed per read.
    pub chain: Option<AckedAndObserved<KStaleness>>,
    /// How long the oldest write that a stale read misses had been there.
    pub age: Option<AckedAndObserved<StalenessAges>>,
    /// The chance of freshness by time since the last write.
    pub visibility: Option<AckedAndObserved<TVisibility>>,
    /// Reads at least so long after the end of the k-th latest write that miss the last k.
    pub kt: Option<AckedAndObserved<Vec<KtCell>>>,
    /// Rules that sessions rely on, with the share of reads (or pairs of reads) that broke each.
    pub guarantees: BTreeMap<CheckMetric, RateEstimate>,
    /// Values per read.
    pub siblings: Option<SiblingReport>,
}

/// Quantiles of ages in milliseconds, over stale reads.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct StalenessAges {
    /// Stale reads.
    pub n: u64,
    /// The median.
    pub p50_ms: Option<f64>,
    /// 99 % are at most this old.
    pub p99_ms: Option<f64>,
    /// The oldest.
    pub max_ms: Option<f64>,
}

/// One cell of ⟨k,t⟩.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct KtCell {
    /// How many of the latest writes.
    pub k: usize,
    /// The least time since the end of the first of them, in milliseconds.
    pub t_ms: f64,
    /// The reads that miss them all.
    pub missed: RateEstimate,
}

/// Values per answered read.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct SiblingReport {
    /// At index `i`, the reads that returned `i` values; the last of 17 holds all above.
    pub reads_by_count: Vec<u64>,
    /// The most one read returned.
    pub max: u64,
    /// The mean over reads that returned any, in each tenth of the run: whether they grow.
    pub mean_by_tenth: Vec<Option<f64>>,
}

/// Tallies of one level.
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
    /// Reads by how many writes, and by how long a chain, they missed.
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

/// What one read adds to one side.
#[derive(Debug)]
pub(crate) struct StalenessSample {
    pub(crate) staleness: ReadStaleness,
    /// From the end of the key's latest write to the read.
    pub(crate) since_write_ns: Option<u64>,
    /// For each `k` from 1: from the end of the k-th latest write to the read, and whether it misses the last k.
    pub(crate) latest: Vec<(u64, bool)>,
}

impl ReadAccumulator {
    /// Adds a read: its verdict, both sides of it, and whether the seed would have called it stale.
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

    /// Adds the values that a read returned in one tenth of the run.
    pub(crate) fn add_siblings(&mut self, tenth: usize, values: u64) {
        *self.siblings.by_count.entry(values).or_default() += 1;
        if values > 0 {
            let (sum, n) = &mut self.siblings.tenths[tenth];
            *sum += values;
            *n += 1;
        }
    }

    /// Whether any read was added.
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
            seed: wants(CheckMetric::Seed).then(|| self.baseline.estimate(seed)),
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
        let quantile = |q| (!self.ages.is_empty()).then(|| millis(self.ages.value_at_quantile(q)));
        StalenessAges {
            n: self.ages.len(),
            p50_ms: quantile(0.5),
            p99_ms: quantile(0.99),
            max_ms: quantile(1.0),
        }
    }

    fn visibility(&self) -> TVisibility {
        let [settled, contended] = &self.bins;
        TVisibility { settled: settled.curve(), contended: contended.curve() }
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
