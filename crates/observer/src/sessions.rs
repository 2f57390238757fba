//! The effect and cost of session guarantees (Terry et al., "Session Guarantees for Weakly Consistent
//! Replicated Data", 1994) in a run. Whether the guarantees held is checked from the history alone, as
//! `chinwag experiment check` does.

use std::time::Duration;

use chinwag_client::Guarantees;
use chinwag_history::check::{self, AnomalyReport};
use chinwag_history::compact::CompactHistory;
use chinwag_history::history::ConsistencyLevel;
use chinwag_history::invariants::{Invariant, InvariantViolation};
use chinwag_history::metrics::{MetricsSettings, measure};
use chinwag_history::statistics::nearest_rank;
use chinwag_history::text::{aligned, milliseconds, percent};
use serde::{Deserialize, Serialize};

/// Counters of the outcomes of reads in sessions with guarantees.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct SessionCounters {
    /// The number of successful reads.
    pub reads: u64,
    /// The number of successful reads that waited for their session's dependencies.
    pub waited: u64,
    /// The number of reads that timed out waiting for their dependencies.
    pub timed_out: u64,
    /// The number of reads that depended on a write that no replica has any more.
    pub lost: u64,
    /// The wait time of each read that waited.
    #[serde(skip)]
    waits: Vec<Duration>,
}

/// The session guarantee results of one run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SessionResults {
    /// The names of the guarantees.
    pub guarantee: String,
    /// The outcomes of the sessions' reads.
    #[serde(flatten)]
    pub counters: SessionCounters,
    /// The median wait of the successful reads that waited, in milliseconds.
    pub wait_p50_ms: Option<f64>,
    /// The 99th percentile wait of the successful reads that waited, in milliseconds.
    pub wait_p99_ms: Option<f64>,
    /// The workload's results with the guarantees.
    pub with: GuaranteeOutcome,
    /// The results of the same workload without the guarantees, if that was run too.
    pub without: Option<GuaranteeOutcome>,
}

/// The violations, failures and latency of a workload, run with or without session guarantees.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct GuaranteeOutcome {
    /// The number of reads that violate the guarantees.
    pub violations: u64,
    /// The number of operations that were rejected or have an unknown outcome.
    pub failed: u64,
    /// For each level, in milliseconds: the p50 and p99 latency of reads, then of writes.
    pub latency_ms: Vec<(ConsistencyLevel, [Option<f64>; 4])>,
}

impl SessionCounters {
    /// Records a successful read.
    pub(crate) fn record_read(&mut self, waited: Option<Duration>) {
        self.reads += 1;
        self.waited += u64::from(waited.is_some());
        self.waits.extend(waited);
    }

    /// Returns the median and the 99th percentile of the wait times, in milliseconds.
    fn waits_ms(&self) -> [Option<f64>; 2] {
        let mut waits = self.waits.clone();
        waits.sort_unstable();
        [500, 990].map(|rank| nearest_rank(&waits, rank).map(|wait| wait.as_secs_f64() * 1000.0))
    }
}

impl GuaranteeOutcome {
    /// Measures a history and checks it against `guarantees`, whether or not its sessions requested them.
    #[must_use]
    pub fn of(history: &CompactHistory, guarantees: Guarantees) -> Self {
        Self::with_anomalies(history, &anomalies(history, guarantees))
    }

    fn with_anomalies(history: &CompactHistory, anomalies: &AnomalyReport) -> Self {
        let metrics = measure(history, &MetricsSettings::default());
        let levels = metrics.levels.iter().map(|level| {
            let reads = &level.latency.reads;
            let writes = &level.latency.writes;
            (level.level, [reads.p50_ms, reads.p99_ms, writes.p50_ms, writes.p99_ms])
        });
        Self {
            violations: anomalies.counts.values().sum(),
            failed: metrics.unknown + metrics.rejected,
            latency_ms: levels.collect(),
        }
    }
}

impl SessionResults {
    /// Evaluates a run, and appends the violations of the guarantees to `violations`.
    pub fn evaluate(
        history: &CompactHistory,
        guarantees: Guarantees,
        counters: SessionCounters,
        violations: &mut Vec<InvariantViolation>,
    ) -> Self {
        let anomalies = anomalies(history, guarantees);
        let with = GuaranteeOutcome::with_anomalies(history, &anomalies);
        let [wait_p50_ms, wait_p99_ms] = counters.waits_ms();
        violations.extend(anomalies.listed.into_iter().map(|anomaly| InvariantViolation {
            invariant: Invariant::SessionGuarantees,
            key: anomaly.key,
            operations: anomaly.operations,
            description: format!("{}: {}", anomaly.name, anomaly.description),
        }));
        Self { guarantee: guarantees.to_string(), counters, wait_p50_ms, wait_p99_ms, with, without: None }
    }

    /// Returns the column headers and the rows of the comparison table.
    pub(crate) fn cells(&self) -> (Vec<&str>, Vec<(String, Vec<String>)>) {
        let both = |cell: &dyn Fn(&GuaranteeOutcome) -> String| {
            [&self.with].into_iter().chain(&self.without).map(cell).collect()
        };
        let mut rows = vec![
            ("violations".to_owned(), both(&|it| it.violations.to_string())),
            ("failed requests".to_owned(), both(&|it| it.failed.to_string())),
        ];
        for (level, times) in &self.with.latency_ms {
            let names = [("reads", "p50"), ("reads", "p99"), ("writes", "p50"), ("writes", "p99")];
            for (index, (kind, quantile)) in
                names.into_iter().enumerate().filter(|(index, _)| times[*index].is_some())
            {
                let time = |outcome: &GuaranteeOutcome| {
                    outcome.latency_ms.iter().find(|outcome| outcome.0 == *level)?.1[index]
                };
                rows.push((format!("{kind} at {level}, {quantile}"), both(&|it| milliseconds(time(it)))));
            }
        }
        ([&*self.guarantee].into_iter().chain(self.without.as_ref().map(|_| "without")).collect(), rows)
    }

    /// Describes the outcomes of the sessions' reads in one line.
    pub(crate) fn describe(&self) -> String {
        let SessionCounters { reads, waited, timed_out, lost, .. } = self.counters;
        let [p50, p99] = [self.wait_p50_ms, self.wait_p99_ms].map(milliseconds);
        let share = percent((reads > 0).then(|| waited as f64 / reads as f64));
        let how_long = if waited > 0 { format!(" ({share}; p50 {p50}, p99 {p99})") } else { String::new() };
        format!(
            "{waited} of {reads} successful reads waited for dependencies{how_long}; {timed_out} reads timed \
             out waiting, and {lost} depended on a lost write"
        )
    }

    /// Formats the comparison table and the description for a terminal.
    pub(crate) fn table(&self) -> String {
        let (headers, rows) = self.cells();
        let mut lines = vec![("sessions".to_owned(), headers.into_iter().map(str::to_owned).collect())];
        lines.extend(rows.into_iter().map(|(name, cells)| (format!("  {name}"), cells)));
        format!("{}{}\n\n", aligned(&lines), self.describe())
    }
}

fn anomalies(history: &CompactHistory, guarantees: Guarantees) -> AnomalyReport {
    let only =
        guarantees.names().map(|name| name.parse().expect("each guarantee is a metric of the same name"));
    check::check(
        history,
        &check::CheckSettings { only: Some(only.collect()), ..check::CheckSettings::new(history.model()) },
    )
    .anomalies
}
