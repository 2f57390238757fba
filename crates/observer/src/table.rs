//! The summary as plain text for a terminal: one column per consistency level. ASCII only where width matters, so that it
//! lines up everywhere.

use std::collections::BTreeSet;

use crate::history::DataModel;
use crate::metrics::{LatencyDistribution, LevelMetrics, NodePairStaleness, Rate, wilson};
use crate::pacing::LoadSummary;
use crate::sessions::Sessions;
use crate::steady_state::{SteadyStateTest, SteadyStateVerdict};
use crate::summary::{Queue, Summary};
use crate::text::{aligned, decimal, interval, milliseconds, percent, threshold_time};

/// How a cell is made of what was measured at a level.
type Cell = fn(&LevelMetrics) -> String;

/// A row: its name, indented below its heading, its cells, and the 95 % intervals that a page shows beside them. A heading
/// may have no cells.
pub(crate) struct Row {
    pub(crate) name: &'static str,
    pub(crate) cell: Option<Cell>,
    pub(crate) within: Option<Cell>,
}

impl Row {
    const fn heading(name: &'static str) -> Self {
        Self { name, cell: None, within: None }
    }

    const fn new(name: &'static str, cell: Cell) -> Self {
        Self { name, cell: Some(cell), within: None }
    }

    const fn within(self, within: Cell) -> Self {
        Self { within: Some(within), ..self }
    }
}

/// The row that gives the interval of the one above it a line of its own.
pub(crate) const INTERVAL: &str = "  95 % interval";

/// The rows, top to bottom.
pub(crate) const ROWS: &[Row] = &[
    Row::new("operations", |level| level.operations.to_string()),
    Row::new("  reads answered", |level| level.reads.to_string()),
    Row::new("  unknown outcomes", |level| level.unknown.to_string()),
    Row::new("  errors", |level| level.errors.to_string()),
    Row::new("stale reads", |level| level.stale.rate.count.to_string()),
    Row::new("  rate", |level| percent(level.stale.rate.rate))
        .within(|level| interval(&level.stale.widest())),
    Row::new(INTERVAL, |level| interval(&level.stale.widest())),
    Row::new("  design effect", |level| decimal(level.stale.blocks.map(|blocks| blocks.design_effect), 1)),
    Row::new("  with observed writes", |level| percent(level.stale_observed.rate.rate))
        .within(|level| interval(&level.stale_observed.widest())),
    Row::new("  lenient", |level| percent(level.stale_lenient.rate.rate))
        .within(|level| interval(&level.stale_lenient.widest())),
    Row::new("writes missed per read", |level| decimal(level.k_staleness.mean, 3))
        .within(|level| mean_within(level.k_staleness.mean_within)),
    Row::new("  more than 1", |level| percent(more_than_one(level))).within(|level| {
        let (low, high) = wilson(more_than_one(level).unwrap_or(0.0), level.reads.max(1));
        interval(&Rate { low, high, ..level.stale.rate })
    }),
    Row::new("  most", |level| level.k_staleness.max.to_string()),
    Row::heading("fresh after (no write in flight)"),
    Row::new("  50 % of reads", |level| threshold_time(&level.visibility.settled, 0)),
    Row::new("  90 %", |level| threshold_time(&level.visibility.settled, 1)),
    Row::new("  99 %", |level| threshold_time(&level.visibility.settled, 2)),
    Row::new("  99.9 %", |level| threshold_time(&level.visibility.settled, 3)),
    Row::new("values per read", |level| decimal(level.siblings.mean, 3))
        .within(|level| mean_within(level.siblings.mean_within)),
    Row::new("  p99", |level| level.siblings.p99.to_string()),
    Row::new("  most", |level| level.siblings.max.to_string()),
    Row::heading("latency"),
    Row::new("  p50", |level| milliseconds(level.latency.all.p50_ms))
        .within(|level| quantile_within(&level.latency.all, 0.5)),
    Row::new("  p99", |level| at_least(&level.latency.all, level.latency.all.p99_ms, 0.01))
        .within(|level| quantile_within(&level.latency.all, 0.99)),
    Row::new("  p99.9", |level| at_least(&level.latency.all, level.latency.all.p99_9_ms, 0.001))
        .within(|level| quantile_within(&level.latency.all, 0.999)),
];

/// The table, each line ended. It ends with what concerns the whole run: convergence and violations.
#[must_use]
pub fn table(summary: &Summary) -> String {
    let mut lines =
        vec![(String::new(), summary.levels.iter().map(|level| level.level.to_string()).collect())];
    for Row { name, cell, .. } in ROWS {
        let cells = summary.levels.iter().filter_map(|level| cell.map(|cell| cell(level))).collect();
        lines.push(((*name).to_owned(), cells));
    }
    let mut text = aligned(&lines);
    text.push('\n');
    text.extend(summary.sessions.as_ref().map(Sessions::table));
    text.push_str(
        &summary.linearizability.map_or_else(|| replicas(summary), |verdict| format!("{verdict}\n")),
    );
    text.push_str(&match summary.violations.len() {
        0 => "no invariant broke\n".to_owned(),
        broken => format!("INVARIANTS BROKEN: {broken}\n"),
    });
    for violation in summary.violations.iter().take(VIOLATIONS_SHOWN_MAX) {
        text.push_str(&format!("  {}: {}\n", violation.key, violation.what));
    }
    for line in load(&summary.load) {
        text.push_str(&format!("{line}\n"));
    }
    if !summary.queues.is_empty() {
        let row = |queue: &Queue| {
            let cells = [queue.high_water, queue.bound].map(|count| count.to_string());
            (format!("  {}", queue.name), cells.into())
        };
        let mut lines =
            vec![("queues of members".to_owned(), vec!["fullest".to_owned(), "may hold".to_owned()])];
        lines.extend(summary.queues.iter().map(row));
        text.push('\n');
        text.push_str(&aligned(&lines));
    }
    text
}

/// How far replicas were apart, and when they agreed.
fn replicas(summary: &Summary) -> String {
    let mut text = String::new();
    if summary.model == DataModel::Register {
        text.push_str("model: register (a put overwrites whatever is there)\n");
        text.push_str(&stale_after(summary));
    }
    if let Some((mean, most)) = summary.divergence.shares() {
        let (mean, most) = (percent(Some(mean)), percent(Some(most)));
        text.push_str(&format!("owners differed in {mean} of keys on average, {most} at most\n"));
    }
    let predicted = summary.predictions.summary_table();
    if !predicted.is_empty() {
        text.push_str(&predicted);
        text.push('\n');
    }
    text.push_str(&match summary.converged_after_ms {
        Some(after) => {
            let [half, most] = [0.5, 0.99].map(|share| milliseconds(summary.convergence.reached(share)));
            let all = milliseconds(Some(after));
            format!("replicas agreed {all} after the last heal (on half of the keys by {half}, on 99 % by {most})\n")
        }
        None => "replicas were not seen to agree\n".to_owned(),
    });
    text
}

/// Where servers are no peers, how stale reads are by the member asked, and by the one that had taken the newest write.
fn stale_after(summary: &Summary) -> String {
    let mut text = String::new();
    let role = |name: &str| match summary.leader.as_deref() {
        Some(leader) if leader == name => format!("{name} (leader)"),
        _ => name.to_owned(),
    };
    for level in summary.levels.iter().filter(|level| level.stale.rate.count > 0) {
        // `node2` before `node10`.
        let names = |of: fn(&NodePairStaleness) -> &String| {
            level.stale_after.iter().map(of).map(|name| (name.len(), name)).collect::<BTreeSet<_>>()
        };
        let (members, writers) = (names(|it| &it.member), names(|it| &it.writer));
        text.push_str(&format!(
            "stale at {}, by the member asked, and that through which the newest write had gone\n",
            level.level
        ));
        let mut lines = vec![("  asked".to_owned(), writers.iter().map(|(_, name)| role(name)).collect())];
        lines.extend(members.iter().map(|(_, member)| {
            let rate = |(_, writer): &(usize, &String)| {
                let mut pairs = level.stale_after.iter();
                let pair = pairs.find(|it| it.member == **member && it.writer == **writer);
                percent(pair.and_then(|it| it.stale.rate))
            };
            (format!("  {}", role(member)), writers.iter().map(rate).collect())
        }));
        text.push_str(&aligned(&lines));
    }
    text
}

/// How well the load kept to its plan: what came of it, whether it was steady, and whose fault it was if it was not made.
pub(crate) fn load(load: &LoadSummary) -> Vec<String> {
    let LoadSummary { late, measured_from_ms, steadiness, .. } = load;
    let mut lines = vec![format!("{late} operations sent late because their session still waited")];
    // On a real clock the load begins some microseconds after the history.
    if *measured_from_ms >= 1.0 {
        lines.push(format!("measured from {} on", milliseconds(Some(*measured_from_ms))));
    }
    lines.extend(steady(steadiness));
    lines.extend(load.bottleneck().map(|why| {
        format!("the load generator was the bottleneck: {why}; run it while the machine is idle, or with a lower --rate")
    }));
    lines
}

fn steady(SteadyStateTest { verdict, latency_z, throughput_z }: &SteadyStateTest) -> Option<String> {
    let score = |z: &Option<f64>| z.map_or_else(|| "-".to_owned(), |z| format!("{z:.1}"));
    let scores =
        format!("Mann-Kendall z {} of latency, {} of throughput", score(latency_z), score(throughput_z));
    match verdict {
        // A run of a few operations is not asked for averages.
        SteadyStateVerdict::TooShort => None,
        SteadyStateVerdict::Steady => Some(format!("what was measured was steady ({scores})")),
        SteadyStateVerdict::NotSteady => Some(format!("what was measured was not steady ({scores})")),
    }
}

/// How many violations the table spells out; the summary has them all.
const VIOLATIONS_SHOWN_MAX: usize = 10;

/// A latency quantile, marked if operations of unknown outcome reach into it: those took at least so long.
pub(crate) fn at_least(latency: &LatencyDistribution, value: Option<f64>, tail: f64) -> String {
    let reaches = latency.at_least as f64 > tail * latency.n as f64;
    let mark = if reaches && value.is_some() { ">= " } else { "" };
    format!("{mark}{}", milliseconds(value))
}

/// The interval of a latency quantile. One that has no upper end is said to have none.
pub(crate) fn quantile_within(latency: &LatencyDistribution, quantile: f64) -> String {
    let Some(found) = latency.at(quantile) else { return "-".to_owned() };
    let low = milliseconds(Some(found.low_ms));
    found
        .high_ms
        .map_or_else(|| format!("from {low}"), |high| format!("{low} - {}", milliseconds(Some(high))))
}

/// The interval of a mean.
fn mean_within(within: Option<(f64, f64)>) -> String {
    within.map_or_else(|| "-".to_owned(), |(low, high)| format!("{low:.3} - {high:.3}"))
}

/// The share of reads that missed more than one write.
pub(crate) fn more_than_one(level: &LevelMetrics) -> Option<f64> {
    (level.reads > 0).then(|| level.k_staleness.exceeding.get(1).copied().unwrap_or(0.0))
}

#[cfg(test)]
mod tests;
