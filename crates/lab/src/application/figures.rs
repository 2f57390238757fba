//! The stale rate, the failure rate and the latencies of an application's requests, whatever their consistency levels.

use chinwag_history::metrics::{LatencyPercentiles, LatencySamples};
use chinwag_history::statistics::{MeanEstimate, Proportion, Rate, average, pool_over_seeds};
use serde::{Deserialize, Serialize};

use super::attempts::{AttemptLog, DeviceRequest};
use crate::text::NANOS_PER_MILLI;

/// The observations of one seed.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct SeedSamples {
    stale: Proportion,
    failed: Proportion,
    reads: LatencySamples,
    writes: LatencySamples,
}

/// The figures of one or several seeds. The intervals are for 95 %.
#[derive(Debug, Serialize)]
pub(super) struct Figures {
    stale: Rate,
    failed: Rate,
    reads: LatencyFigures,
    writes: LatencyFigures,
}

#[derive(Debug, Serialize)]
struct LatencyFigures {
    #[serde(flatten)]
    percentiles: LatencyPercentiles,
    /// The mean of the seeds' means.
    mean_ms: Option<f64>,
    mean_low_ms: Option<f64>,
    mean_high_ms: Option<f64>,
}

impl SeedSamples {
    pub(super) fn new(requests: &[DeviceRequest], log: &AttemptLog) -> Self {
        let mut samples = Self { stale: log.history(requests).stale_reads(), ..Self::default() };
        let partly_failed = log.partly_failed(requests);
        for (index, request) in requests.iter().enumerate() {
            let Some(is_write) = request.is_write else { continue };
            let has_failed =
                request.has_failed.map(|has_failed| has_failed || partly_failed.contains(&index));
            samples.failed.record(has_failed);
            let of_kind = if is_write { &mut samples.writes } else { &mut samples.reads };
            of_kind
                .response_ms
                .push(request.done_ns.saturating_sub(request.sent_ns) as f64 / NANOS_PER_MILLI as f64);
            // For a request that did not succeed, the time until a success is at least this latency.
            of_kind.timeouts += u64::from(has_failed != Some(false));
        }
        samples
    }
}

impl Figures {
    pub(super) fn of(seeds: &[SeedSamples]) -> Self {
        let pool = |rate: fn(&SeedSamples) -> Proportion| {
            pool_over_seeds(&Vec::from_iter(seeds.iter().map(rate).map(Rate::from)))
        };
        Self {
            stale: pool(|seed| seed.stale),
            failed: pool(|seed| seed.failed),
            reads: LatencyFigures::of(&Vec::from_iter(seeds.iter().map(|seed| &seed.reads))),
            writes: LatencyFigures::of(&Vec::from_iter(seeds.iter().map(|seed| &seed.writes))),
        }
    }
}

impl LatencyFigures {
    fn of(seeds: &[&LatencySamples]) -> Self {
        let all = LatencySamples {
            response_ms: seeds.iter().flat_map(|seed| &seed.response_ms).copied().collect(),
            timeouts: seeds.iter().map(|seed| seed.timeouts).sum(),
            ..LatencySamples::default()
        };
        let estimate =
            MeanEstimate::of(&Vec::from_iter(seeds.iter().filter_map(|seed| average(&seed.response_ms))));
        let [mean_low_ms, mean_high_ms] =
            [-1.0, 1.0].map(|side| Some((estimate?.mean + side * estimate?.margin?).max(0.0)));
        Self { percentiles: all.into(), mean_ms: estimate.map(|it| it.mean), mean_low_ms, mean_high_ms }
    }
}
