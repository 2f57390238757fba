//! Predictions from the delays of a run, held against what the same run measured.
//!
//! A read and a write are drawn from those that happened, each as a whole, so that what is slow together stays together:
//! the write from those through the same member to the same replicas at the same level as the measured read's own last
//! write, the read likewise. The read is fresh from `t* = min(W_i − R_i)` on, over the replicas whose answers it was made
//! of, `W_i` counted from when the client knew the write done and `R_i` from when it sent the read. Where a replica
//! coordinates, its own delays are next to nothing, as they were. A request that never arrived takes for ever.

use super::measured_delays::{
    ExcludedReads, MISSED_MAX, MeasuredDelays, MeasuredRead, OperationTiming, PoolPosition, SamplePool,
};
use super::score::{normalized_rmse, quantile, root_mean_square, standard_error};
use crate::history::ConsistencyLevel;
use crate::metrics::{Rate, bin_edges, millis};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// A read that is never fresh, and one that always is.
const NEVER: i64 = i64::MAX;
const ALWAYS: i64 = i64::MIN;

/// How to compare.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ComparisonSettings {
    /// Which reads are counted together.
    pub bins: TimeBinning,
    /// About how many pairs of a write and a read are drawn for a curve, and operations for latencies.
    pub draws: usize,
    /// The seed of what is drawn.
    pub seed: u64,
}

impl Default for ComparisonSettings {
    fn default() -> Self {
        Self { bins: TimeBinning::Decades, draws: 50_000, seed: 1 }
    }
}

/// By what time since the last write reads are counted together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TimeBinning {
    /// Five ranges per factor of ten, those of the measured t-visibility.
    Decades,
    /// Each of these milliseconds; other reads are in no bin.
    Milliseconds(RangeInclusive<u64>),
}

/// Predicted beside measured.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct PbsComparison {
    /// Reads by whether a fault was in force during them or their last write, and by level.
    pub reads: Vec<FreshnessComparison>,
    /// Latencies by whether a fault was in force, kind and level.
    pub latencies: Vec<LatencyComparison>,
    /// The reads that are compared with nothing.
    pub left_out: ExcludedReads,
}

/// The reads of one level, without faults or with.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FreshnessComparison {
    /// Whether a fault was in force. The model knows none, so the others are what it is to be judged by.
    pub faults: bool,
    /// Their level.
    pub level: ConsistencyLevel,
    /// The fresh ones among them.
    pub fresh: Rate,
    /// The chance of that, predicted.
    pub predicted: f64,
    /// The chance of freshness by the time since the last write was done.
    pub curve: Vec<FreshnessPoint>,
    /// The root mean square of predicted less measured, over the points of the curve.
    pub rmse: Option<f64>,
    /// What that would be if the prediction were the truth, because the reads of a point are few.
    pub noise_floor: Option<f64>,
    /// How many missed the last k writes, for k from 1 on.
    pub missed: Vec<KStalenessComparison>,
}

/// The reads of one range of times since the last write.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FreshnessPoint {
    /// The range's lower end, in milliseconds.
    pub from_ms: f64,
    /// The longest time of a read in it, in milliseconds.
    pub longest_ms: f64,
    /// The fresh ones among them.
    pub fresh: Rate,
    /// The chance of that, predicted for the very times of these reads.
    pub predicted: f64,
}

/// Reads that missed all of the last k writes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct KStalenessComparison {
    /// How many.
    pub k: usize,
    /// The share of reads that missed so many or more.
    pub measured: Rate,
    /// The chance of that, predicted as if writes spread independently of each other.
    pub predicted: f64,
}

/// The latencies of one kind and level, from sent to done. Each replica's delays are drawn on their own: drawn as whole
/// operations they would be what was measured.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LatencyComparison {
    /// Whether a fault was in force.
    pub faults: bool,
    /// Whether they are writes.
    pub writes: bool,
    /// Their level.
    pub level: ConsistencyLevel,
    /// How many.
    pub operations: u64,
    /// Measured, in milliseconds: the median, the 99th and the 99.9th percentile.
    pub measured_ms: [f64; 3],
    /// Predicted; none where so many answers were never heard that it has no end.
    pub predicted_ms: [Option<f64>; 3],
    /// The root mean square difference of the percentiles from 1 to 99.9, as a share of the range of the measured ones;
    /// none if all are the same, or one has no end.
    pub n_rmse: Option<f64>,
    /// What that would be by chance, as the operations are few.
    pub noise_floor: Option<f64>,
}

impl MeasuredDelays {
    /// Predicts what the reads measured.
    #[must_use]
    pub fn compare(&self, settings: &ComparisonSettings) -> PbsComparison {
        let mut by_level: BTreeMap<(bool, ConsistencyLevel), Vec<&MeasuredRead>> = BTreeMap::new();
        for read in &self.measured {
            by_level.entry((read.faults, read.level)).or_default().push(read);
        }
        let mut rng = StdRng::seed_from_u64(settings.seed);
        let reads = by_level.into_iter().map(|((faults, level), measured)| {
            let curve = self.curve(&measured, settings.draws, &mut rng);
            compare_freshness(faults, level, &measured, &curve, &settings.bins)
        });
        let reads = reads.collect();
        PbsComparison { reads, latencies: self.latencies(settings.draws, &mut rng), left_out: self.excluded }
    }

    /// From when on reads like these are fresh.
    fn curve(&self, measured: &[&MeasuredRead], draws: usize, rng: &mut StdRng) -> FreshnessCdf {
        let each = draws.div_ceil(measured.len().max(1));
        let mut fresh_from = Vec::with_capacity(each * measured.len());
        for read in measured {
            for _ in 0..each {
                let (write, read) = (self.resample(read.write, rng), self.resample(read.read, rng));
                fresh_from.push(fresh_from_ns(write, read));
            }
        }
        fresh_from.sort_unstable();
        FreshnessCdf(fresh_from)
    }

    /// An operation like this one and, unless it is the only one, another: what happened is not to predict itself.
    fn resample(&self, position: PoolPosition, rng: &mut StdRng) -> &OperationTiming {
        let others = self.pools[position.pool].operations.len() - 1;
        if others == 0 {
            return self.timing(position);
        }
        let drawn = rng.random_range(0..others);
        self.timing(PoolPosition { index: drawn + usize::from(drawn >= position.index), ..position })
    }

    fn latencies(&self, draws: usize, rng: &mut StdRng) -> Vec<LatencyComparison> {
        let mut pools: BTreeMap<(bool, bool, ConsistencyLevel), Vec<&SamplePool>> = BTreeMap::new();
        for pool in &self.pools {
            let group = &pool.group;
            pools.entry((group.faults, group.is_write, group.level)).or_default().push(pool);
        }
        let latencies = pools.into_iter().filter_map(|((faults, writes, level), pools)| {
            let operations =
                pools.iter().flat_map(|pool| &pool.operations).filter(|it| it.is_measured).count();
            if operations == 0 {
                return None;
            }
            let each = draws.div_ceil(operations);
            let mut measured = Vec::with_capacity(operations);
            let mut predicted = Vec::with_capacity(operations * each);
            for pool in pools {
                for operation in pool.operations.iter().filter(|it| it.is_measured) {
                    measured.push(operation.latency_ns as f64 / 1e6);
                    predicted.extend((0..each).map(|_| sample_latency_ms(pool, operation, rng)));
                }
            }
            measured.sort_unstable_by(f64::total_cmp);
            predicted.sort_unstable_by(f64::total_cmp);
            let percentiles = |samples: &[f64]| {
                let [p50, p99, p99_9] = [0.5, 0.99, 0.999].map(|share| quantile(samples, share));
                Some([p50?, p99?, p99_9?])
            };
            let score = normalized_rmse(&measured, &predicted);
            Some(LatencyComparison {
                faults,
                writes,
                level,
                operations: operations as u64,
                measured_ms: percentiles(&measured)?,
                predicted_ms: percentiles(&predicted)?
                    .map(|latency| Some(latency).filter(|latency| latency.is_finite())),
                n_rmse: score.map(|(error, _)| error).filter(|score| score.is_finite()),
                noise_floor: score.map(|(_, noise_floor)| noise_floor).filter(|score| score.is_finite()),
            })
        });
        latencies.collect()
    }
}

/// The chance of freshness by time: the distribution of the moments from which on drawn reads were fresh, ascending.
#[derive(Debug)]
struct FreshnessCdf(Vec<i64>);

impl FreshnessCdf {
    /// The chance that a read sent so long after the write is fresh. Of a write and a read that reach a replica in the same
    /// tick of the clock either may be first, so they count as half.
    fn at(&self, t: i64) -> f64 {
        let (before, with) =
            (self.0.partition_point(|sample| *sample < t), self.0.partition_point(|sample| *sample <= t));
        (before + with) as f64 / (2 * self.0.len()) as f64
    }
}

/// When a read must be sent, since the write was done, to return it.
fn fresh_from_ns(write: &OperationTiming, read: &OperationTiming) -> i64 {
    let responses = read.replicas.iter().take(read.required_responses);
    let from = responses.map(|response| match (write.served_by(response.replica), response.served_ns) {
        // It was there when the client knew it done: before any read that is sent then.
        (Some(write_arrival), _) if write_arrival <= 0 => ALWAYS,
        (Some(write_arrival), Some(read_arrival)) => write_arrival - read_arrival,
        (None, _) | (_, None) => NEVER,
    });
    from.min().unwrap_or(NEVER)
}

/// The latency of an operation whose replicas each take what they took in some operation like it.
fn sample_latency_ms(pool: &SamplePool, operation: &OperationTiming, rng: &mut StdRng) -> f64 {
    let round_trips = operation.replicas.iter().map(|replica_timing| {
        let other = &pool.operations[rng.random_range(0..pool.operations.len())];
        let same = other.replicas.iter().find(|timing| timing.replica == replica_timing.replica);
        same.and_then(|it| it.round_trip_ns).unwrap_or(NEVER)
    });
    let mut round_trips: Vec<i64> = round_trips.collect();
    round_trips.sort_unstable();
    match round_trips.get(operation.required_responses - 1) {
        None | Some(&NEVER) => f64::INFINITY,
        Some(last_needed) => (operation.overhead_ns + last_needed) as f64 / 1e6,
    }
}

fn compare_freshness(
    faults: bool,
    level: ConsistencyLevel,
    measured: &[&MeasuredRead],
    curve: &FreshnessCdf,
    bins: &TimeBinning,
) -> FreshnessComparison {
    let edges = bins.edges();
    let mut filled = vec![FreshnessBin::default(); edges.len()];
    let mut all = FreshnessBin::default();
    let mut missed = [(0u64, 0.0); MISSED_MAX];
    for read in measured {
        let Some(since) = read.since_writes_ns[0] else { continue };
        let (fresh, predicted) = (read.missing == 0, curve.at(since));
        all.add(since, fresh, predicted);
        if let Some(at) = bins.bin_of(&edges, since) {
            filled[at].add(since, fresh, predicted);
        }
        let mut chance = 1.0;
        for ((k, missed), since) in (1..).zip(&mut missed).zip(read.since_writes_ns) {
            chance *= since.map_or(0.0, |since| 1.0 - curve.at(since));
            missed.0 += u64::from(read.missing >= k);
            missed.1 += chance;
        }
    }
    let points = edges.iter().zip(filled).filter(|(_, bin)| bin.reads > 0);
    let points: Vec<FreshnessPoint> = points.map(|(&from, bin)| bin.point(from)).collect();
    let error = points.iter().map(|point| point.predicted - point.fresh.rate.unwrap_or(0.0));
    let noise = points.iter().map(|point| standard_error(point.predicted, point.fresh.n));
    let missed = (1..).zip(missed).map(|(k, (count, chances))| KStalenessComparison {
        k,
        measured: Rate::new(count, all.reads),
        predicted: chances / all.reads as f64,
    });
    FreshnessComparison {
        faults,
        level,
        fresh: Rate::new(all.fresh, all.reads),
        predicted: all.predicted / all.reads as f64,
        rmse: root_mean_square(error),
        noise_floor: root_mean_square(noise),
        missed: missed.collect(),
        curve: points,
    }
}

/// Reads of one range, as they come in.
#[derive(Debug, Clone, Copy, Default)]
struct FreshnessBin {
    reads: u64,
    fresh: u64,
    predicted: f64,
    longest: i64,
}

impl FreshnessBin {
    fn add(&mut self, since: i64, fresh: bool, predicted: f64) {
        self.reads += 1;
        self.fresh += u64::from(fresh);
        self.predicted += predicted;
        self.longest = self.longest.max(since);
    }

    fn point(self, from: u64) -> FreshnessPoint {
        FreshnessPoint {
            from_ms: millis(from),
            longest_ms: self.longest as f64 / 1e6,
            fresh: Rate::new(self.fresh, self.reads),
            predicted: self.predicted / self.reads as f64,
        }
    }
}

impl TimeBinning {
    /// The lower ends, ascending, in nanoseconds.
    fn edges(&self) -> Vec<u64> {
        match self {
            Self::Decades => bin_edges(),
            Self::Milliseconds(all) => all.clone().map(|at| at * 1_000_000).collect(),
        }
    }

    /// Which bin a time since the last write falls into.
    fn bin_of(&self, edges: &[u64], since: i64) -> Option<usize> {
        let since = u64::try_from(since).ok()?;
        let at = edges.partition_point(|&edge| edge <= since).checked_sub(1)?;
        match self {
            Self::Decades => Some(at),
            Self::Milliseconds(_) => Some(at).filter(|&at| since - edges[at] < 1_000_000),
        }
    }
}

#[cfg(test)]
mod tests;
