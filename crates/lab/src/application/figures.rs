//! The stale rate, the failure rate and the latencies of an application's requests, whatever their consistency levels.
//!
//! The requests of an [`ApplicationOperation`] count as one request. The operation is a write if any of them is. It is
//! stale if its last read of some key missed a write that had been acknowledged when the operation began, or when the
//! operation's own preceding write ended.

use std::collections::BTreeMap;
use std::time::Duration;

use chinwag_observer::measures::{Measure, SeedSamples};
use chinwag_observer::summary::Phase;
use serde::Deserialize;

use super::attempts::{AttemptLog, DeviceRequest};

/// The measures that the requests of an application have.
const MEASURES: [Measure; 13] = [
    Measure::Stale,
    Measure::Failed,
    Measure::FailedReads,
    Measure::FailedWrites,
    Measure::MeanMs,
    Measure::ReadMeanMs,
    Measure::ReadP50Ms,
    Measure::ReadP99Ms,
    Measure::ReadP999Ms,
    Measure::WriteMeanMs,
    Measure::WriteP50Ms,
    Measure::WriteP99Ms,
    Measure::WriteP999Ms,
];

/// Several requests that the application sees as one.
#[derive(Debug, Clone, Copy, Deserialize)]
pub(super) struct ApplicationOperation {
    sent_ns: u64,
    done_ns: u64,
    /// `None` if the operation was canceled, or is still running.
    has_failed: Option<bool>,
}

/// Measures `requests`, which are in the order of their start.
pub(super) fn measure(
    mut requests: Vec<DeviceRequest>,
    operations: &[ApplicationOperation],
    log: &AttemptLog,
    phases: &[Phase],
) -> SeedSamples {
    let mut samples = SeedSamples::new(None, phases, MEASURES.into());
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
            record_outcome(&mut samples, ApplicationOperation { sent_ns, done_ns, has_failed }, is_write);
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
        record_outcome(&mut samples, operations[operation], !ends_ns.is_empty());
    }
    record_reads(&mut samples, &requests, operations, log);
    samples
}

fn record_outcome(samples: &mut SeedSamples, operation: ApplicationOperation, is_write: bool) {
    let ApplicationOperation { sent_ns, done_ns, has_failed } = operation;
    let period = samples.at(Duration::from_nanos(sent_ns));
    period.record_outcome(is_write, has_failed);
    // For a request that did not succeed, the time until a success is at least this latency.
    period.record_latency(is_write, done_ns.saturating_sub(sent_ns), has_failed != Some(false));
}

fn record_reads(
    samples: &mut SeedSamples,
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
            samples.at(Duration::from_nanos(request.sent_ns)).record(Measure::Stale, is_stale);
            continue;
        };
        if operations[index].has_failed == Some(false) && request.done_ns <= operations[index].done_ns {
            last_reads.entry(index).or_default().insert(&history.request(id).operation.key, is_stale);
        }
    }
    for (index, by_key) in last_reads {
        let is_stale = by_key.values().any(|&verdict| verdict == Some(true));
        let is_decided = is_stale || by_key.values().all(Option::is_some);
        samples
            .at(Duration::from_nanos(operations[index].sent_ns))
            .record(Measure::Stale, is_decided.then_some(is_stale));
    }
}
