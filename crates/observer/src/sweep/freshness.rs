//! Measures how many reads of one simulation saw the writes that had been acknowledged a given time earlier.

use std::collections::BTreeSet;
use std::time::Duration;

use chinwag_history::history::{History, Operation};
use chinwag_history::metrics::StalenessChecker;
use chinwag_history::predict::MeasuredDelays;
use serde::{Deserialize, Serialize};

use crate::experiment::PROBE_SESSION;
use crate::spec::{OperationMix, WorkloadSpec};

/// The freshness of one simulation's reads. Only a missed write that is at least as old as the
/// [probe delay](super::TrialConfiguration::probe_delay) makes a read stale. A read counts as stale if the
/// history does not decide.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct ProbeResults {
    /// The number of successful probes. Session guarantees turn a stale read into an error, so the failed
    /// probes are included if they continued the writer's session.
    pub probes: u64,
    /// The number of successful probes that were not stale.
    pub fresh_probes: u64,
    /// The number of the workload's own reads that were stale.
    pub stale_reads: u64,
    /// The number of the workload's own reads that one replica answered alone.
    pub single_replica_reads: u64,
    /// The fraction of fresh probes that the PBS model predicts from the simulation's message delays. `None`
    /// without traced reads, and if the probes continued the writer's session.
    pub predicted: Option<f64>,
}

impl ProbeResults {
    /// Evaluates the reads of a simulation of `workload`, and removes the added probes from its `history`.
    pub(super) fn extract(history: &mut History, workload: &WorkloadSpec, delay: Duration) -> Self {
        let has_own_probes = workload.workload == OperationMix::Probe;
        let shares_sessions = has_own_probes && workload.guarantee.is_some();
        let is_added = |read: &Operation| read.session == PROBE_SESSION;
        let mut results = Self::default();
        for operations in history.by_key().into_values() {
            let order = history.header.write_order(operations.clone());
            let is_old = |age_ns| Duration::from_nanos(age_ns) >= delay;
            let stale: BTreeSet<u64> = StalenessChecker::new(&order)
                .verdicts()
                .iter()
                .filter(|verdict| verdict.is_stale.is_none() || verdict.age_ns.is_some_and(is_old))
                .map(|verdict| verdict.operation)
                .collect();
            let is_measured_read =
                |read: &&Operation| !read.is_write() && read.sent >= history.measured_from_ns;
            for read in operations.into_iter().filter(is_measured_read) {
                let is_stale = stale.contains(&read.id);
                results.stale_reads += u64::from(is_stale && !is_added(read));
                results.single_replica_reads += u64::from(read.replicas.len() == 1 && !is_added(read));
                if has_own_probes || is_added(read) {
                    results.probes += u64::from(read.is_answered() || shares_sessions);
                    results.fresh_probes += u64::from(read.is_answered() && !is_stale);
                }
            }
        }
        if !shares_sessions {
            let mut delays = MeasuredDelays::default();
            delays.add_history(history);
            results.predicted = delays.fresh_after(delay);
        }
        history.operations.retain(|operation| !is_added(operation));
        results
    }
}
