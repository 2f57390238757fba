//! What a guarantee did for the sessions of a run, and what it cost them. Whether it held is judged from the history alone, as
//! `chinwag check` does.

use std::ops::AddAssign;
use std::time::Duration;

use chinwag_client::Guarantees;
use serde::{Deserialize, Serialize};

use crate::check::{self, AnomalyReport};
use crate::compact::CompactHistory;
use crate::history::ConsistencyLevel;
use crate::invariants::{Invariant, InvariantViolation};
use crate::metrics::{MetricsSettings, measure, nearest_rank};
use crate::text::{aligned, milliseconds, percent};

/// What sessions were told, as it is counted during a run, or added up over many.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct SessionCounters {
    /// Reads that were answered.
    pub reads: u64,
    /// Those of them that waited for what their session depends on.
    pub waited: u64,
    /// Reads that waited until their time was over.
    pub not_met: u64,
    /// Reads that depended on a write of which no copy is left.
    pub lost: u64,
    /// The bytes of the tokens that reads returned, together.
    pub token_bytes: u64,
    /// Those of the largest.
    pub token_bytes_max: u64,
    /// How long each one waited that did.
    #[serde(skip)]
    waits: Vec<Duration>,
}

/// The sessions of one run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SessionResults {
    /// What they were promised.
    pub guarantees: String,
    /// What they were told.
    #[serde(flatten)]
    pub told: SessionCounters,
    /// The median wait of the reads that waited and were answered, in milliseconds.
    pub wait_p50_ms: Option<f64>,
    /// 99 % of them waited no longer.
    pub wait_p99_ms: Option<f64>,
    /// How the load fared.
    pub with: GuaranteeOutcome,
    /// How the same load fared without the guarantee, if that was run too.
    pub without: Option<GuaranteeOutcome>,
}

/// How a load fared, with a guarantee or without.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct GuaranteeOutcome {
    /// Reads that the guarantee forbids.
    pub violations: u64,
    /// Operations that were refused, or whose outcome is unknown.
    pub unanswered: u64,
    /// By level, in milliseconds: p50 and p99 of reads, then of writes.
    pub latency_ms: Vec<(ConsistencyLevel, [Option<f64>; 4])>,
}

impl SessionCounters {
    /// Counts a read that was answered with a token of so many bytes.
    pub(crate) fn record_read(&mut self, waited: Option<Duration>, token_bytes: usize) {
        self.reads += 1;
        self.waited += u64::from(waited.is_some());
        self.waits.extend(waited);
        self.token_bytes += token_bytes as u64;
        self.token_bytes_max = self.token_bytes_max.max(token_bytes as u64);
    }

    /// The median and the 99th percentile of the waits, in milliseconds.
    fn waits_ms(&self) -> [Option<f64>; 2] {
        let mut waits = self.waits.clone();
        waits.sort_unstable();
        [500, 990].map(|rank| nearest_rank(&waits, rank).map(|wait| wait.as_secs_f64() * 1000.0))
    }

    /// In a line.
    #[must_use]
    pub fn describe(&self) -> String {
        self.describe_with_waits(self.waits_ms())
    }

    fn describe_with_waits(&self, waits_ms: [Option<f64>; 2]) -> String {
        let Self { reads, waited, not_met, lost, token_bytes, token_bytes_max, .. } = *self;
        let [p50, p99] = waits_ms.map(milliseconds);
        let share = percent((reads > 0).then(|| waited as f64 / reads as f64));
        let how_long = if waited > 0 { format!(" ({share}; p50 {p50}, p99 {p99})") } else { String::new() };
        format!(
            "{waited} of {reads} answered reads waited{how_long}; dependencies not met {not_met} times, lost {lost}; \
             tokens of {} bytes on average, {token_bytes_max} at most",
            token_bytes / reads.max(1)
        )
    }
}

impl AddAssign for SessionCounters {
    fn add_assign(&mut self, other: Self) {
        self.reads += other.reads;
        self.waited += other.waited;
        self.not_met += other.not_met;
        self.lost += other.lost;
        self.token_bytes += other.token_bytes;
        self.token_bytes_max = self.token_bytes_max.max(other.token_bytes_max);
        self.waits.extend(other.waits);
    }
}

impl GuaranteeOutcome {
    /// Of a history, held to these guarantees whether it was promised them or not.
    #[must_use]
    pub fn of(history: &CompactHistory, guarantees: Guarantees) -> Self {
        Self::with_anomalies(history, &anomalies(history, guarantees))
    }

    fn with_anomalies(history: &CompactHistory, anomalies: &AnomalyReport) -> Self {
        let metrics = measure(history, &MetricsSettings::default());
        let levels = metrics.levels.iter().map(|level| {
            let (reads, writes) = (&level.latency.reads, &level.latency.writes);
            (level.level, [reads.p50_ms, reads.p99_ms, writes.p50_ms, writes.p99_ms])
        });
        Self {
            violations: anomalies.counts.values().sum(),
            unanswered: metrics.unknown + metrics.errors,
            latency_ms: levels.collect(),
        }
    }
}

impl SessionResults {
    /// Judges a run; adds what the guarantees forbid to `violations`.
    pub(crate) fn evaluate(
        history: &CompactHistory,
        guarantees: Guarantees,
        counters: SessionCounters,
        violations: &mut Vec<InvariantViolation>,
    ) -> Self {
        let anomalies = anomalies(history, guarantees);
        let (with, [wait_p50_ms, wait_p99_ms]) =
            (GuaranteeOutcome::with_anomalies(history, &anomalies), counters.waits_ms());
        violations.extend(anomalies.listed.into_iter().map(|anomaly| InvariantViolation {
            invariant: Invariant::SessionGuarantees,
            key: anomaly.key,
            operations: anomaly.operations,
            what: format!("{}: {}", anomaly.name, anomaly.what),
        }));
        Self {
            guarantees: guarantees.to_string(),
            told: counters,
            wait_p50_ms,
            wait_p99_ms,
            with,
            without: None,
        }
    }

    /// The heads of a table's columns, and its rows.
    pub(crate) fn cells(&self) -> (Vec<&str>, Vec<(String, Vec<String>)>) {
        let both = |cell: &dyn Fn(&GuaranteeOutcome) -> String| {
            [&self.with].into_iter().chain(&self.without).map(cell).collect()
        };
        let mut rows = vec![
            ("violations".to_owned(), both(&|it| it.violations.to_string())),
            ("operations not answered".to_owned(), both(&|it| it.unanswered.to_string())),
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
        ([&*self.guarantees].into_iter().chain(self.without.as_ref().map(|_| "without")).collect(), rows)
    }

    /// What was told, in a line.
    pub(crate) fn describe(&self) -> String {
        self.told.describe_with_waits([self.wait_p50_ms, self.wait_p99_ms])
    }

    /// All of it for a terminal.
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
