//! The stale rate, the failure rate and the latencies of an application's requests, whatever their consistency levels.
//!
//! The requests of an [`ApplicationOperation`] count as one request. The operation is a write if any of them is. It is
//! stale if its last read of some key missed a write that had been acknowledged when the operation began, or when the
//! operation's own preceding write ended.

use std::collections::BTreeMap;
use std::time::Duration;

use chinwag_history::metrics::{LatencyPercentiles, LatencySamples, PhaseCounts};
use chinwag_history::statistics::{MeanEstimate, Proportion, Rate, average, pool_over_seeds};
use chinwag_observer::summary::Phase;
use serde::{Deserialize, Serialize};

use super::attempts::{AttemptLog, DeviceRequest};
use crate::text::NANOS_PER_MILLI;

/// Several requests that the application sees as one.
#[derive(Debug, Clone, Copy, Deserialize)]
pub(super) struct ApplicationOperation {
    sent_ns: u64,
    done_ns: u64,
    /// `None` if the operation was canceled, or is still running.
    has_failed: Option<bool>,
}

/// The observations of one seed.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct SeedSamples {
    stale: Proportion,
    failed: Proportion,
    reads: LatencySamples,
    writes: LatencySamples,
    phases: Vec<Phase>,
}

/// The figures of one or several seeds. The intervals are for 95 %.
#[derive(Debug, Serialize)]
pub(super) struct Figures {
    stale: Rate,
    failed: Rate,
    reads: LatencyFigures,
    writes: LatencyFigures,
    phases: Vec<Phase>,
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
    /// Measures `requests`, which are in the order of their start.
    pub(super) fn new(
        mut requests: Vec<DeviceRequest>,
        operations: &[ApplicationOperation],
        log: &AttemptLog,
        phases: Vec<Phase>,
    ) -> Self {
        let mut samples = Self { phases, ..Self::default() };
        let partly_failed = log.partly_failed(&requests);
        // For each operation with a read or a write, the ends of its writes.
        let mut write_ends_ns = BTreeMap::<usize, Vec<u64>>::new();
        for (index, request) in requests.iter_mut().enumerate() {
            let DeviceRequest { is_write: Some(is_write), sent_ns, done_ns, has_failed, operation, .. } =
                *request
            else {
                continue;
            };
            let Some(operation) = operation else {
                let has_failed = has_failed.map(|has_failed| has_failed || partly_failed.contains(&index));
                samples.record_outcome(ApplicationOperation { sent_ns, done_ns, has_failed }, is_write);
                continue;
            };
            let ends_ns = write_ends_ns.entry(operation).or_default();
            if is_write {
                ends_ns.push(done_ns);
            } else {
                let after_writes = ends_ns.iter().filter(|&&end| end < sent_ns).map(|end| end + 1);
                request.sent_ns = after_writes.fold(operations[operation].sent_ns, u64::max);
            }
        }
        for (operation, ends_ns) in write_ends_ns {
            samples.record_outcome(operations[operation], !ends_ns.is_empty());
        }
        samples.record_reads(&requests, operations, log);
        samples
    }

    fn record_outcome(&mut self, operation: ApplicationOperation, is_write: bool) {
        let ApplicationOperation { sent_ns, done_ns, has_failed } = operation;
        self.failed.record(has_failed);
        if let Some(phase) = self.phase_at(sent_ns) {
            phase.failed.record(has_failed);
        }
        let of_kind = if is_write { &mut self.writes } else { &mut self.reads };
        of_kind.response_ms.push(done_ns.saturating_sub(sent_ns) as f64 / NANOS_PER_MILLI as f64);
        // For a request that did not succeed, the time until a success is at least this latency.
        of_kind.timeouts += u64::from(has_failed != Some(false));
    }

    fn record_reads(
        &mut self,
        requests: &[DeviceRequest],
        operations: &[ApplicationOperation],
        log: &AttemptLog,
    ) {
        let (history, request_indexes) = log.history(requests);
        let mut reads = Vec::from_iter(history.stale_reads());
        reads.sort_by_key(|(id, _)| requests[request_indexes[id]].done_ns);
        let mut last_reads = BTreeMap::<usize, BTreeMap<&str, Option<bool>>>::new();
        for (id, is_stale) in reads {
            let request = &requests[request_indexes[&id]];
            let Some(index) = request.operation else {
                self.record_staleness(request.sent_ns, is_stale);
                continue;
            };
            if operations[index].has_failed == Some(false) && request.done_ns <= operations[index].done_ns {
                last_reads.entry(index).or_default().insert(&history.request(id).operation.key, is_stale);
            }
        }
        for (index, by_key) in last_reads {
            let is_stale = by_key.values().any(|&verdict| verdict == Some(true));
            let is_decided = is_stale || by_key.values().all(Option::is_some);
            self.record_staleness(operations[index].sent_ns, is_decided.then_some(is_stale));
        }
    }

    fn record_staleness(&mut self, sent_ns: u64, is_stale: Option<bool>) {
        self.stale.record(is_stale);
        if let Some(phase) = self.phase_at(sent_ns) {
            phase.stale.record(is_stale);
        }
    }

    fn phase_at(&mut self, time_ns: u64) -> Option<&mut PhaseCounts> {
        let phase = self.phases.iter_mut().rfind(|phase| phase.start() <= Duration::from_nanos(time_ns))?;
        Some(&mut phase.counts)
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
            phases: Phase::pool(seeds.iter().map(|seed| &seed.phases[..])),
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
