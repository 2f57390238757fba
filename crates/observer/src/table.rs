//! Plain-text rendering of a summary for a terminal, with one column per consistency level. Aligned cells use
//! only ASCII, so that they line up in every terminal.

use std::collections::BTreeSet;

use chinwag_history::history::{ConsistencyLevel, DataModel};
use chinwag_history::metrics::{LatencyDistribution, LevelMetrics, NodePairStaleness};
use chinwag_history::pacing::LoadSummary;
use chinwag_history::statistics::{Rate, is_among_timeouts};
use chinwag_history::text::{
    WITHIN_RUN_NOTE, aligned, count_range, decimal, interval, milliseconds, percent, threshold_interval,
    threshold_time,
};
use chinwag_text::terminal;

use crate::overview::has_probes;
use crate::regions::RegionTable;
use crate::sessions::SessionResults;
use crate::summary::RunSummary;

/// Formats one cell from the metrics of a consistency level.
type CellFormatter = fn(&LevelMetrics) -> String;

/// A row of the table: its name, indented if it belongs to a heading, and its cell formatter, absent for a plain heading.
struct MetricRow {
    name: &'static str,
    cell: Option<CellFormatter>,
}

impl MetricRow {
    const fn heading(name: &'static str) -> Self {
        Self { name, cell: None }
    }

    const fn new(name: &'static str, cell: CellFormatter) -> Self {
        Self { name, cell: Some(cell) }
    }
}

/// The name of the row that shows the confidence interval of the row above it.
const INTERVAL_ROW: &str = "  95 % interval";

/// Returns the rows of a run's table, from top to bottom.
fn rows(summary: &RunSummary) -> impl Iterator<Item = &'static MetricRow> + use<> {
    [STALE_ROWS, if has_probes(summary) { VISIBILITY_ROWS } else { AGE_ROWS }, OTHER_ROWS]
        .into_iter()
        .flatten()
}

const STALE_ROWS: &[MetricRow] = &[
    MetricRow::new("stale reads", |level| count_range(level.stale.proportion())),
    MetricRow::new("  rate", |level| level.stale.proportion().to_string()),
    MetricRow::new(INTERVAL_ROW, |level| interval(&level.stale)),
];

const AGE_ROWS: &[MetricRow] = &[
    MetricRow::heading("age of reads (0 if fresh)"),
    MetricRow::new("  p50", |level| age_cell(level.age.p50_ms, &level.stale)),
    MetricRow::new("  p90", |level| age_cell(level.age.p90_ms, &level.stale)),
    MetricRow::new("  p99", |level| age_cell(level.age.p99_ms, &level.stale)),
    MetricRow::new("  p99.9", |level| age_cell(level.age.p99_9_ms, &level.stale)),
];

const VISIBILITY_ROWS: &[MetricRow] = &[
    MetricRow::heading("fresh after"),
    MetricRow::new("  50 % of reads", |level| fresh_after(level, 0)),
    MetricRow::new(INTERVAL_ROW, |level| fresh_after_interval(level, 0)),
    MetricRow::new("  90 %", |level| fresh_after(level, 1)),
    MetricRow::new(INTERVAL_ROW, |level| fresh_after_interval(level, 1)),
    MetricRow::new("  99 %", |level| fresh_after(level, 2)),
    MetricRow::new(INTERVAL_ROW, |level| fresh_after_interval(level, 2)),
    MetricRow::new("  99.9 %", |level| fresh_after(level, 3)),
    MetricRow::new(INTERVAL_ROW, |level| fresh_after_interval(level, 3)),
];

const OTHER_ROWS: &[MetricRow] = &[
    MetricRow::heading("read response time (from schedule)"),
    MetricRow::new("  p50", |level| quantile_cell(&level.latency.reads, 0.5)),
    MetricRow::new("  p99", |level| quantile_cell(&level.latency.reads, 0.99)),
    MetricRow::new("  p99.9", |level| quantile_cell(&level.latency.reads, 0.999)),
    MetricRow::heading("write response time (from schedule)"),
    MetricRow::new("  p50", |level| quantile_cell(&level.latency.writes, 0.5)),
    MetricRow::new("  p99", |level| quantile_cell(&level.latency.writes, 0.99)),
    MetricRow::new("  p99.9", |level| quantile_cell(&level.latency.writes, 0.999)),
    MetricRow::heading("read service time (from send)"),
    MetricRow::new("  p50", |level| quantile_cell(&level.service_time.reads, 0.5)),
    MetricRow::new("  p99", |level| quantile_cell(&level.service_time.reads, 0.99)),
    MetricRow::new("  p99.9", |level| quantile_cell(&level.service_time.reads, 0.999)),
    MetricRow::heading("write service time (from send)"),
    MetricRow::new("  p50", |level| quantile_cell(&level.service_time.writes, 0.5)),
    MetricRow::new("  p99", |level| quantile_cell(&level.service_time.writes, 0.99)),
    MetricRow::new("  p99.9", |level| quantile_cell(&level.service_time.writes, 0.999)),
    MetricRow::new("operations", |level| level.operations.to_string()),
    MetricRow::new("  reads answered", |level| level.reads.to_string()),
    MetricRow::new("  unknown outcomes", |level| level.unknown.to_string()),
    MetricRow::new("  rejected", |level| level.rejected.to_string()),
    MetricRow::new("writes missed per read", |level| decimal(level.k_staleness.mean, 3)),
    MetricRow::new("  more than 1", |level| percent(missed_more_than_one(level))),
    MetricRow::new("  max", |level| level.k_staleness.max.to_string()),
    MetricRow::new("values per read", |level| decimal(level.siblings.mean, 3)),
    MetricRow::new("  p99", |level| decimal(level.siblings.p99.map(|values| values as f64), 0)),
    MetricRow::new("  max", |level| level.siblings.max.to_string()),
];

/// Formats the summary as a table, followed by the results of the whole run, such as convergence and
/// violations. Every line ends with a newline.
#[must_use]
pub fn table(summary: &RunSummary) -> String {
    let mut lines = vec![(String::new(), summary.levels.iter().map(level_name).collect())];
    for MetricRow { name, cell } in rows(summary) {
        let cells = summary.levels.iter().filter_map(|level| cell.map(|cell| cell(level))).collect();
        lines.push(((*name).to_owned(), cells));
    }
    let mut text = format!("{}\n{WITHIN_RUN_NOTE}\n\n", aligned(&lines));
    text.extend(RegionTable::details(summary).into_iter().map(|table| table.into_text() + "\n"));
    text.extend(summary.sessions.as_ref().map(SessionResults::table));
    text.push_str(
        &summary.linearizability.map_or_else(|| describe_replicas(summary), |verdict| format!("{verdict}\n")),
    );
    text.push_str(&match summary.violations.len() {
        0 => summary.describe_undecided().unwrap_or_else(|| "No invariant was violated.".to_owned()) + "\n",
        count => format!("INVARIANT VIOLATIONS: {count}\n"),
    });
    for violation in summary.violations.iter().take(MAX_VIOLATIONS_SHOWN) {
        text.push_str(&format!(
            "  {}: {}\n",
            terminal::inline(&violation.key),
            terminal::inline(&violation.description)
        ));
    }
    text.push_str(&summary.predictions.summary_table());
    for line in load(&summary.load) {
        text.push_str(&format!("{line}\n"));
    }
    text
}

/// Names a consistency level. A bare number of replicas would not say whether reads or writes have used it.
pub(crate) fn level_name(metrics: &LevelMetrics) -> String {
    match metrics.level {
        ConsistencyLevel::Count(count) if metrics.writes == 0 => format!("R={count}"),
        level if metrics.writes == metrics.operations => format!("W={level}"),
        ConsistencyLevel::Count(count) => format!("R=W={count}"),
        level => level.to_string(),
    }
}

/// Formats an age of the reads that `stale` counts. Uncertain reads make the age a lower bound.
fn age_cell(age_ms: Option<f64>, stale: &Rate) -> String {
    match age_ms {
        None if stale.n > 0 => "too few reads".to_owned(),
        Some(_) if stale.uncertain > 0 => format!(">= {}", milliseconds(age_ms)),
        _ => milliseconds(age_ms),
    }
}

/// Formats the time at which a level's probes reach the probability of freshness with the index `target`.
pub(crate) fn fresh_after(level: &LevelMetrics, target: usize) -> String {
    level.visibility.as_ref().map(|curve| threshold_time(curve, target)).unwrap_or_default()
}

fn fresh_after_interval(level: &LevelMetrics, target: usize) -> String {
    level.visibility.as_ref().map(|curve| threshold_interval(curve, target)).unwrap_or_default()
}

/// Describes the divergence and the convergence of the replicas.
fn describe_replicas(summary: &RunSummary) -> String {
    let mut text = String::new();
    if summary.model == DataModel::Register {
        text.push_str("Data model: register (each put overwrites the previous value)\n");
        text.push_str(&staleness_by_node(summary));
    }
    if let Some((mean, max)) = summary.divergence.mean_and_max() {
        let mean = percent(Some(mean));
        let max = percent(Some(max));
        text.push_str(&format!("Divergent keys: mean {mean}, max {max}\n"));
    }
    if summary.failed_to_converge() {
        text.push_str("Convergence: not observed\n");
    }
    text.extend(summary.describe_unconverged().map(|reason| format!("Convergence: {reason}\n")));
    text
}

/// Tabulates staleness by the node that served the read and the node that received the newest write. This
/// matters for stores whose nodes have different roles.
fn staleness_by_node(summary: &RunSummary) -> String {
    let mut text = String::new();
    let role = |name: &str| match summary.leader.as_deref() {
        Some(leader) if leader == name => format!("{name} (leader)"),
        _ => name.to_owned(),
    };
    for level in summary.levels.iter().filter(|level| level.stale.count > 0) {
        // Sort by length first, so that `node2` comes before `node10`.
        let names = |of: fn(&NodePairStaleness) -> &String| {
            level.stale_after.iter().map(of).map(|name| (name.len(), name)).collect::<BTreeSet<_>>()
        };
        let readers = names(|it| &it.node);
        let writers = names(|it| &it.writer);
        text.push_str(&format!(
            "Stale reads at {}, by the node of the read (rows) and the node of the latest write (columns)\n",
            level.level
        ));
        let mut lines =
            vec![("  read from".to_owned(), writers.iter().map(|(_, name)| role(name)).collect())];
        lines.extend(readers.iter().map(|(_, reader)| {
            let rate = |(_, writer): &(usize, &String)| {
                let mut pairs = level.stale_after.iter();
                let pair = pairs.find(|pair| pair.node == **reader && pair.writer == **writer);
                pair.map(|it| it.stale).unwrap_or_default().to_string()
            };
            (format!("  {}", role(reader)), writers.iter().map(rate).collect())
        }));
        text.push_str(&aligned(&lines));
    }
    text
}

/// Describes how well the workload kept to its schedule: the late operations, and whether the load generator
/// was the bottleneck.
pub(crate) fn load(load: &LoadSummary) -> Vec<String> {
    let LoadSummary { late, measured_from_ms, writes_stopped, .. } = load;
    let mut lines = Vec::from_iter((*late > 0).then(|| format!("Probes that waited for their key: {late}")));
    // On a real clock the workload begins a few microseconds after the history, which is not worth reporting.
    if *measured_from_ms >= 1.0 {
        lines.push(format!("Measurement began at {}", milliseconds(Some(*measured_from_ms))));
    }
    lines.extend(writes_stopped.map(|stop| format!("Note: {stop}")));
    lines.extend(load.bottleneck().map(|why| {
        format!(
            "Warning: the load generator was the bottleneck: {why}. Use an idle machine or a lower --rate."
        )
    }));
    lines
}

/// The maximum number of violations that the table lists. The summary has all of them.
const MAX_VIOLATIONS_SHOWN: usize = 10;

/// Formats a latency quantile (0 to 1), or says that there are too few operations for it.
pub(crate) fn quantile_cell(latency: &LatencyDistribution, quantile: f64) -> String {
    match latency.at(quantile) {
        None if latency.n > 0 => "too few ops".to_owned(),
        found => format_quantile(latency, found.map(|point| point.ms), 1.0 - quantile),
    }
}

/// Formats a latency quantile, prefixed with `>=` if it falls among the operations that timed out, whose
/// latencies are only lower bounds.
fn format_quantile(latency: &LatencyDistribution, value: Option<f64>, tail: f64) -> String {
    let is_lower_bound = is_among_timeouts(tail, latency.censored, latency.n);
    let mark = if is_lower_bound && value.is_some() { ">= " } else { "" };
    format!("{mark}{}", milliseconds(value))
}

/// Returns the fraction of reads that missed more than one write.
fn missed_more_than_one(level: &LevelMetrics) -> Option<f64> {
    (level.reads > 0).then(|| level.k_staleness.exceeding.get(1).copied().unwrap_or(0.0))
}

#[cfg(test)]
mod tests;
