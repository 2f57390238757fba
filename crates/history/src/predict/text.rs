//! The text form of a comparison of predictions with measurements.

use std::fmt;

use super::{FreshnessComparison, FreshnessPoint, LatencyComparison, PbsComparison};
use crate::text::{aligned, milliseconds, percent};

impl PbsComparison {
    /// Formats one line per consistency level and fault state, for the summary of a run.
    #[must_use]
    pub fn summary_table(&self) -> String {
        let lines: Vec<(String, Vec<String>)> =
            self.reads.iter().map(|group| (group.name(), group.cells())).collect();
        if lines.is_empty() {
            return String::new();
        }
        let heads = ["reads", "fresh", "predicted"];
        let mut all =
            vec![("PBS prediction for the latest write".to_owned(), heads.map(str::to_owned).into())];
        all.extend(lines);
        aligned(&all)
    }
}

impl FreshnessComparison {
    fn name(&self) -> String {
        row_label(&format!("reads at {}", self.level), self.faults)
    }

    fn cells(&self) -> Vec<String> {
        vec![self.fresh.n.to_string(), percent(self.fresh.rate), percent(Some(self.predicted))]
    }
}

fn row_label(what: &str, faults: bool) -> String {
    format!("  {what}{}", if faults { ", during faults" } else { "" })
}

/// Formats the full comparison: the totals, the curves, the latencies and the excluded reads.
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
    let heads = ["reads", "fresh", "predicted"].map(str::to_owned);
    let mut lines =
        vec![(format!("{}, by time since the key's latest write", reads.name().trim()), heads.to_vec())];
    let point = |bin: &FreshnessPoint| {
        let span =
            format!("  from {}, mean {}", milliseconds(Some(bin.from_ms)), milliseconds(Some(bin.mean_ms)));
        (span, vec![bin.fresh.n.to_string(), bin.fresh.to_string(), percent(Some(bin.predicted))])
    };
    lines.extend(reads.curve.iter().map(point));
    aligned(&lines)
}

fn latencies(latencies: &[LatencyComparison]) -> String {
    let heads = ["operations", "p50", "predicted", "p99.9", "predicted"];
    let mut lines = vec![("latency".to_owned(), heads.map(str::to_owned).to_vec())];
    lines.extend(latencies.iter().map(|group| {
        let kind = if group.writes { "writes" } else { "reads" };
        let cells = vec![
            group.operations.to_string(),
            milliseconds(group.measured_ms[0]),
            milliseconds(group.predicted_ms[0]),
            milliseconds(group.measured_ms[2]),
            milliseconds(group.predicted_ms[2]),
        ];
        (row_label(&format!("{kind} at {}", group.level), group.faults), cells)
    }));
    aligned(&lines)
}
