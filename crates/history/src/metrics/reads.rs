//! Accumulators of stale rates, missed writes, t-visibility and siblings, which take one read at a time. Both
//! [`measure`](super::measure) and [`check`](crate::check::check) compute these metrics here.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{ReadVerdict, VisibilitySamples, millis};
use crate::history::Operation;
use crate::statistics::{BlockedTrials, BootstrapBlock, nearest_rank_index, supports_quantile};

/// The maximum length of `KStaleness::exceeding` and of `SiblingStats::reads_by_count`. The last entry of the
/// latter also counts all larger numbers.
pub const DISTRIBUTION_LEN_MAX: usize = 17;

/// The number of equal intervals into which a run is divided to show sibling growth.
const TENTHS: usize = 10;

/// The k-staleness: the distribution of the number of missed writes, `|M(r)|`, over answered reads.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct KStaleness {
    /// The mean; `None` without reads.
    pub mean: Option<f64>,
    /// The largest number of writes that one read missed.
    pub max: u64,
    /// At index `j`, the fraction of reads that missed more than `j` writes. The list ends when the fraction
    /// reaches 0, or after [`DISTRIBUTION_LEN_MAX`] entries.
    pub exceeding: Vec<f64>,
}

/// The distribution of the number of values per read. The mean and the percentile cover only reads that
/// returned a value.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct SiblingStats {
    /// The mean; `None` if no read returned a value.
    pub mean: Option<f64>,
    /// The 99th percentile; `None` with [too few reads](supports_quantile).
    pub p99: Option<u64>,
    /// The largest number of values that one read returned.
    pub max: u64,
    /// At index `i`, the number of answered reads that returned `i` values. The last of
    /// [`DISTRIBUTION_LEN_MAX`] entries also counts all larger numbers.
    pub reads_by_count: Vec<u64>,
    /// The mean in each tenth of the history, which shows whether siblings accumulate.
    pub mean_by_tenth: Vec<Option<f64>>,
}

/// Percentiles of the age of all answered reads, in milliseconds. A read's age is the time from the acknowledgement of
/// the oldest write that the read missed to the start of the read, and 0 for a fresh read. A percentile is `None`
/// with [too few reads](supports_quantile).
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct ReadAges {
    /// The median.
    pub p50_ms: Option<f64>,
    /// The 90th percentile.
    pub p90_ms: Option<f64>,
    /// The 99th percentile.
    pub p99_ms: Option<f64>,
    /// The 99.9th percentile.
    pub p99_9_ms: Option<f64>,
    /// The age of the stalest read.
    pub max_ms: Option<f64>,
}

impl ReadAges {
    /// Computes the percentiles of `reads` reads from the ages of the stale ones, in nanoseconds and in any order.
    #[must_use]
    pub fn new(mut stale_ages_ns: Vec<u64>, reads: u64) -> Self {
        stale_ages_ns.sort_unstable();
        let reads = usize::try_from(reads).unwrap_or(usize::MAX);
        let fresh = reads.saturating_sub(stale_ages_ns.len());
        let [p50_ms, p90_ms, p99_ms, p99_9_ms, max_ms] = [500, 900, 990, 999, 1000].map(|thousandths| {
            let index = nearest_rank_index(reads, thousandths)?;
            Some(index.checked_sub(fresh).map_or(0.0, |stale| millis(stale_ages_ns[stale])))
        });
        Self { p50_ms, p90_ms, p99_ms, p99_9_ms, max_ms }
    }
}

/// Accumulates the staleness of reads.
#[derive(Debug, Default)]
pub(crate) struct StalenessAccumulator {
    pub(crate) stale: BlockedTrials,
    reads_by_missing: BTreeMap<u64, u64>,
    stale_ages_ns: Vec<u64>,
    pub(crate) visibility: VisibilitySamples,
}

impl StalenessAccumulator {
    /// Records a read of a history that ends at `end_ns`.
    pub(crate) fn add(&mut self, block: BootstrapBlock, read: &ReadVerdict, end_ns: u64) {
        self.stale.add(block, read.is_stale);
        *self.reads_by_missing.entry(read.missing).or_default() += 1;
        self.stale_ages_ns.extend(read.age_ns);
        self.visibility.add(read, end_ns);
    }

    pub(crate) fn reads(&self) -> u64 {
        self.reads_by_missing.values().sum()
    }

    pub(crate) fn k_staleness(&self) -> KStaleness {
        KStaleness::from_histogram(&self.reads_by_missing)
    }

    pub(crate) fn ages(&self) -> ReadAges {
        ReadAges::new(self.stale_ages_ns.clone(), self.reads())
    }
}

impl KStaleness {
    /// Builds the distribution from a histogram of reads by the number of missed writes.
    pub(crate) fn from_histogram(reads_by_missing: &BTreeMap<u64, u64>) -> Self {
        let reads = reads_by_missing.values().sum();
        let max = reads_by_missing.last_key_value().map_or(0, |(&missing, _)| missing);
        let above = |j: u64| reads_by_missing.range(j + 1..).map(|(_, reads)| reads).sum();
        let all = reads_by_missing.iter().map(|(missing, reads)| missing * reads).sum();
        Self {
            mean: fraction(all, reads),
            max,
            exceeding: (0..=max)
                .take(DISTRIBUTION_LEN_MAX)
                .filter_map(|j| fraction(above(j), reads))
                .collect(),
        }
    }
}

/// Accumulates the number of values per read.
#[derive(Debug, Default)]
pub(crate) struct SiblingAccumulator {
    reads_by_values: BTreeMap<usize, u64>,
    /// For each tenth of the history, the number of values and the number of reads that returned any.
    tenths: [(u64, u64); TENTHS],
}

impl SiblingAccumulator {
    /// Records an answered read of a history that ends at `end_ns`.
    pub(crate) fn add(&mut self, read: &Operation, end_ns: u64) {
        let values = read.returned.iter().filter(|version| version.value.is_some()).count();
        *self.reads_by_values.entry(values).or_default() += 1;
        let tenth = u128::from(read.sent) * TENTHS as u128 / (u128::from(end_ns) + 1);
        let (returned, reads) = &mut self.tenths[usize::try_from(tenth).unwrap_or(0).min(TENTHS - 1)];
        *returned += values as u64;
        *reads += u64::from(values > 0);
    }

    pub(crate) fn stats(&self) -> SiblingStats {
        let Self { reads_by_values, tenths } = self;
        let max = reads_by_values.last_key_value().map_or(0, |(&values, _)| values);
        let mut reads_by_count = vec![0; if reads_by_values.is_empty() { 0 } else { max + 1 }];
        reads_by_count.truncate(DISTRIBUTION_LEN_MAX);
        for (&values, reads) in reads_by_values {
            reads_by_count[values.min(DISTRIBUTION_LEN_MAX - 1)] += reads;
        }
        let non_empty = || reads_by_values.range(1..);
        let reads: u64 = non_empty().map(|(_, reads)| reads).sum();
        let returned = non_empty().map(|(&values, reads)| values as u64 * reads).sum();
        let within =
            |at: usize| non_empty().take_while(|(values, _)| **values <= at).map(|(_, reads)| reads).sum();
        let p99 = non_empty().map(|(&values, _)| values).find(|&values| {
            let within: u64 = within(values);
            within * 100 >= reads * 99
        });
        SiblingStats {
            mean: fraction(returned, reads),
            p99: p99.filter(|_| supports_quantile(reads, 0.99)).map(|values| values as u64),
            max: max as u64,
            reads_by_count,
            mean_by_tenth: tenths.iter().map(|&(returned, reads)| fraction(returned, reads)).collect(),
        }
    }
}

/// Returns `part / whole`, or `None` if `whole` is 0.
fn fraction(part: u64, whole: u64) -> Option<f64> {
    (whole > 0).then(|| part as f64 / whole as f64)
}
