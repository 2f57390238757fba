//! The text form of a comparison of predictions with measurements.

use std::fmt;

use super::{FreshnessComparison, FreshnessPoint, LatencyComparison, PbsComparison};
use crate::statistics::Rate;
use crate::text::{aligned, interval, milliseconds, percent};

impl PbsComparison {
    /// Formats one line per consistency level and fault state, for the summary of a run.
    #[must_use]
    pub fn summary_table(&self) -> String {
        let lines: Vec<(String, Vec<String>)> =
            self.reads.iter().map(|group| (group.name(), group.cells())).collect();
        if lines.is_empty() {
            return String::new();
        }
        let heads = ["reads", "fresh", "predicted", "RMSE", "noise floor"];
        let mut all =
            vec![("PBS prediction from message delays".to_owned(), heads.map(str::to_owned).into())];
        all.extend(lines);
        aligned(&all)
    }
}

impl FreshnessComparison {
    fn name(&self) -> String {
        row_label(&format!("reads at {}", self.level), self.faults)
    }

    fn cells(&self) -> Vec<String> {
        vec![
            self.fresh.n.to_string(),
            percent(self.fresh.rate),
            percent(Some(self.predicted)),
            percent(self.rmse),
            percent(self.noise_floor),
        ]
    }
}

fn row_label(what: &str, faults: bool) -> String {
    format!("  {what}{}", if faults { ", during faults" } else { "" })
}

/// Formats the full comparison: the scores, the curves, the missed writes, the latencies and the excluded
/// reads.
impl fmt::Display for PbsComparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.reads.is_empty() {
            f.write_str("no read can be compared with a prediction\n")?;
        }
        f.write_str(&self.summary_table())?;
        for reads in &self.reads {
            f.write_str("\n")?;
            f.write_str(&format_curve(reads))?;
        }
        if !self.latencies.is_empty() {
            f.write_str("\n")?;
            f.write_str(&latencies(&self.latencies))?;
        }
        let excluded = &self.excluded;
        writeln!(
            f,
            "\nexcluded: {} reads before the first write of their key, {} with a write in flight, {} \
             without a trace",
            excluded.before_any_write, excluded.contended, excluded.not_traced
        )
    }
}

fn format_curve(reads: &FreshnessComparison) -> String {
    let heads = ["reads", "fresh", "95 % interval", "predicted"].map(str::to_owned);
    let mut lines = vec![(format!("{}, by time since the write", reads.name().trim()), heads.to_vec())];
    let row = |name: String, measured: &Rate, share: Option<f64>, predicted: f64| {
        let cells =
            vec![measured.n.to_string(), percent(share), interval(measured), percent(Some(predicted))];
        (name, cells)
    };
    let point = |bin: &FreshnessPoint| {
        let span =
            format!("  from {}, mean {}", milliseconds(Some(bin.from_ms)), milliseconds(Some(bin.mean_ms)));
        row(span, &bin.fresh, bin.fresh.rate, bin.predicted)
    };
    lines.extend(reads.curve.iter().map(point));
    let missed = reads.missed.iter().take_while(|entry| entry.measured.count > 0 || entry.predicted > 0.0);
    lines.extend(missed.map(|entry| {
        let name = if entry.k == 1 {
            "  missed the last write".to_owned()
        } else {
            format!("  missed the last {} writes", entry.k)
        };
        row(name, &entry.measured, entry.measured.rate, entry.predicted)
    }));
    aligned(&lines)
}

fn latencies(latencies: &[LatencyComparison]) -> String {
    let heads = ["operations", "p50", "predicted", "p99.9", "predicted", "N-RMSE", "noise floor"];
    let mut lines = vec![("latency".to_owned(), heads.map(str::to_owned).to_vec())];
    lines.extend(latencies.iter().map(|group| {
        let kind = if group.writes { "writes" } else { "reads" };
        let cells = vec![
            group.operations.to_string(),
            milliseconds(group.measured_ms[0]),
            milliseconds(group.predicted_ms[0]),
            milliseconds(group.measured_ms[2]),
            milliseconds(group.predicted_ms[2]),
            percent(group.n_rmse),
            percent(group.noise_floor),
        ];
        (row_label(&format!("{kind} at {}", group.level), group.faults), cells)
    }));
    aligned(&lines)
}
