//! Compares PBS predictions from a run's measured delays with the staleness and latency of the same run.
//!
//! Each trial resamples one whole write and one whole read from the run, which preserves correlations between
//! delays. The write is drawn from the writes with the same node, replicas and consistency level as the
//! measured read's last write, and the read from the reads that match the measured read in the same way. The
//! read is fresh from `t* = min(W_i − R_i)` on, taken over the replicas whose responses it used. `W_i` counts
//! from the write's acknowledgement to the client, and `R_i` from the sending of the read. A replica that is
//! also the coordinator keeps its measured delays, which are close to zero. A request that never arrived has
//! an infinite delay.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde::{Deserialize, Serialize};

use super::measured_delays::{
    ExcludedReads, MeasuredDelays, MeasuredRead, OperationTiming, PoolPosition, SamplePool,
};
use super::quantile;
use crate::history::ConsistencyLevel;
use crate::metrics::{bin_edges, millis};
use crate::statistics::{Proportion, supports_quantile};

/// The values of `t*` for a read that is never fresh and for one that is always fresh.
const NEVER: i64 = i64::MAX;
const ALWAYS: i64 = i64::MIN;

/// The parameters of a comparison.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ComparisonSettings {
    /// How reads are binned by the time since the last write. The default is logarithmic bins.
    pub bins: TimeBinning,
    /// The approximate number of samples per freshness curve and per latency distribution. The default is
    /// 50,000.
    pub draws: usize,
    /// The random seed for resampling. The default is 1.
    pub seed: u64,
}

impl Default for ComparisonSettings {
    fn default() -> Self {
        Self { bins: TimeBinning::Decades, draws: 50_000, seed: 1 }
    }
}

/// How reads are binned by the time since the last write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TimeBinning {
    /// Five bins per decade, as in the measured t-visibility.
    Decades,
    /// One bin per millisecond in this range. Other reads are in no bin.
    Milliseconds(RangeInclusive<u64>),
}

/// The PBS predictions for a run, next to its measurements.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct PbsComparison {
    /// The freshness of reads, grouped by consistency level and by whether a fault was active during the read
    /// or its last write.
    pub reads: Vec<FreshnessComparison>,
    /// The latencies, grouped by whether a fault was active, by kind of operation and by consistency level.
    pub latencies: Vec<LatencyComparison>,
    /// The reads that were excluded from the comparison.
    pub excluded: ExcludedReads,
}

/// The predicted and measured freshness of the reads of one consistency level, with or without faults.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FreshnessComparison {
    /// Whether a fault was active. The model has no faults, so its accuracy should be assessed on the
    /// fault-free reads.
    pub faults: bool,
    /// The consistency level of the reads.
    pub level: ConsistencyLevel,
    /// The measured rate of reads that reflect their key's latest write.
    pub fresh: Proportion,
    /// The predicted probability of a fresh read.
    pub predicted: f64,
    /// The probability of a fresh read, by time since the last write completed.
    pub curve: Vec<FreshnessPoint>,
}

/// The predicted and measured freshness in one bin of the time since the last write.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FreshnessPoint {
    /// The lower bound of the bin, in milliseconds.
    pub from_ms: f64,
    /// The mean time of the reads in the bin, in milliseconds.
    pub mean_ms: f64,
    /// The measured rate of reads that reflect their key's latest write.
    pub fresh: Proportion,
    /// The predicted probability of a fresh read, averaged over the exact times of these reads.
    pub predicted: f64,
}

/// The predicted and measured latency, from send to completion, of one kind of operation at one consistency
/// level. Each replica's delay is resampled separately, because resampling whole operations would only
/// reproduce the measurement.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LatencyComparison {
    /// Whether a fault was active.
    pub faults: bool,
    /// Whether the operations are writes.
    pub writes: bool,
    /// The consistency level of the operations.
    pub level: ConsistencyLevel,
    /// The number of operations.
    pub operations: u64,
    /// The measured 50th, 99th and 99.9th percentiles, in milliseconds; `None` with too few operations.
    pub measured_ms: [Option<f64>; 3],
    /// The predicted percentiles, in milliseconds; `None` with too few operations to resample, and where lost
    /// responses make the percentile infinite.
    pub predicted_ms: [Option<f64>; 3],
}

impl MeasuredDelays {
    /// Predicts freshness and latency from the measured delays, and compares them with the measured values.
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
        PbsComparison { reads, latencies: self.latencies(settings.draws, &mut rng), excluded: self.excluded }
    }

    /// Predicts the probability that a read is fresh if it is sent `delay` after a write was acknowledged.
    /// Requests that never arrived are ignored, because the model has no repair. Returns `None` if no traced
    /// read followed a measured write.
    #[must_use]
    pub fn fresh_after(&self, delay: Duration) -> Option<f64> {
        let mut rng = StdRng::seed_from_u64(1);
        let pairs = self.write_read_pairs.iter().filter(|[write, _]| self.timing(*write).is_measured);
        let mut fresh_from: Vec<i64> = pairs
            .map(|pair| pair.map(|position| self.resample(position, &mut rng)))
            .map(|[write, read]| fresh_from_ns(write, read))
            .filter(|&from| from != NEVER)
            .collect();
        fresh_from.sort_unstable();
        let delay_ns = i64::try_from(delay.as_nanos()).unwrap_or(i64::MAX);
        (!fresh_from.is_empty()).then(|| FreshnessCdf(fresh_from).at(delay_ns))
    }

    /// Samples the distribution of `t*` for reads like the given ones.
    fn curve(&self, measured: &[&MeasuredRead], draws: usize, rng: &mut StdRng) -> FreshnessCdf {
        let each = draws.div_ceil(measured.len().max(1));
        let mut fresh_from = Vec::with_capacity(each * measured.len());
        for read in measured {
            for _ in 0..each {
                let write = self.resample(read.write, rng);
                let read = self.resample(read.read, rng);
                fresh_from.push(fresh_from_ns(write, read));
            }
        }
        fresh_from.sort_unstable();
        FreshnessCdf(fresh_from)
    }

    /// Draws a different operation from the same pool, so that no operation predicts itself. Returns the
    /// operation itself if it is alone in its pool.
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
        // The latency model waits for the fastest replicas, whatever their zones.
        pools.retain(|(_, _, level), _| !level.is_zone_aware());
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
                [0.5, 0.99, 0.999].map(|share| {
                    Some(quantile(samples, share))
                        .filter(|latency| latency.is_finite() && supports_quantile(operations as u64, share))
                })
            };
            Some(LatencyComparison {
                faults,
                writes,
                level,
                operations: operations as u64,
                measured_ms: percentiles(&measured),
                predicted_ms: percentiles(&predicted),
            })
        });
        latencies.collect()
    }
}

/// The sorted samples of `t*` in nanoseconds. Their distribution function is the probability of a fresh read
/// over time.
#[derive(Debug)]
struct FreshnessCdf(Vec<i64>);

impl FreshnessCdf {
    /// Returns the probability that a read sent `t` nanoseconds after the write is fresh. If the write and
    /// the read reach a replica in the same clock tick, either may be first, so ties count as one half.
    fn at(&self, t: i64) -> f64 {
        let before = self.0.partition_point(|sample| *sample < t);
        let with = self.0.partition_point(|sample| *sample <= t);
        (before + with) as f64 / (2 * self.0.len()) as f64
    }
}

/// Returns `t*`: how long after the write's completion the read must be sent to return the write.
fn fresh_from_ns(write: &OperationTiming, read: &OperationTiming) -> i64 {
    let responses = read.replicas.iter().take(read.required_responses);
    let from = responses.map(|response| match (write.served_by(response.replica), response.served_ns) {
        // The replica had the write when it was acknowledged, which is before any read that is sent
        // afterwards.
        (Some(write_arrival), _) if write_arrival <= 0 => ALWAYS,
        (Some(write_arrival), Some(read_arrival)) => write_arrival - read_arrival,
        (None, _) | (_, None) => NEVER,
    });
    from.min().unwrap_or(NEVER)
}

/// Samples an operation's latency in milliseconds, drawing each replica's round-trip time from a random
/// operation of the pool.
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
    for read in measured {
        let since = read.since_write_ns;
        let fresh = read.is_fresh;
        let predicted = curve.at(since);
        all.add(since, fresh, predicted);
        if let Some(at) = bins.bin_of(&edges, since) {
            filled[at].add(since, fresh, predicted);
        }
    }
    let points = edges.iter().zip(filled).filter(|(_, bin)| bin.reads > 0);
    let points: Vec<FreshnessPoint> = points.map(|(&from, bin)| bin.point(from)).collect();
    FreshnessComparison {
        faults,
        level,
        fresh: Proportion::new(all.fresh, all.reads),
        predicted: all.predicted / all.reads as f64,
        curve: points,
    }
}

/// Accumulates the reads of one bin.
#[derive(Debug, Clone, Copy, Default)]
struct FreshnessBin {
    reads: u64,
    fresh: u64,
    predicted: f64,
    total_ms: f64,
}

impl FreshnessBin {
    fn add(&mut self, since: i64, fresh: bool, predicted: f64) {
        self.reads += 1;
        self.fresh += u64::from(fresh);
        self.predicted += predicted;
        self.total_ms += since as f64 / 1e6;
    }

    fn point(self, from: u64) -> FreshnessPoint {
        FreshnessPoint {
            from_ms: millis(from),
            mean_ms: self.total_ms / self.reads as f64,
            fresh: Proportion::new(self.fresh, self.reads),
            predicted: self.predicted / self.reads as f64,
        }
    }
}

impl TimeBinning {
    /// Returns the lower bounds of the bins in nanoseconds, ascending.
    fn edges(&self) -> Vec<u64> {
        match self {
            Self::Decades => bin_edges(),
            Self::Milliseconds(all) => all.clone().map(|at| at * 1_000_000).collect(),
        }
    }

    /// Returns the bin for a time since the last write, if any.
    fn bin_of(&self, edges: &[u64], since: i64) -> Option<usize> {
        let since = u64::try_from(since).ok()?;
        let at = edges.partition_point(|&edge| edge <= since).checked_sub(1)?;
        match self {
            Self::Decades => Some(at),
            Self::Milliseconds(_) => Some(at).filter(|&at| since - edges[at] < 1_000_000),
        }
    }
}
