//! The report sections on the results per consistency level: the table, measured and predicted t-visibility,
//! latency, and the distributions of missed writes and siblings.

use chinwag_history::metrics::{LatencyDistribution, LevelMetrics};
use chinwag_history::predict::FreshnessComparison;
use chinwag_history::text::percent;
use maud::{Markup, Render as _, html};

use super::Series;
use super::distributions::{freshness, latency_figures, latency_measures, read_shares};
use super::page::{Section, group_digits, table, titled_figure, typeset};
use crate::overview::has_probes;
use crate::summary::RunSummary;
use crate::table::{
    INTERVAL_ROW, MetricRow, format_quantile, level_name, quantile_interval, rows, whole_run_figures,
};

/// The latency quantiles that the table lists, with their column headers.
const QUANTILES: [(f64, &str); 5] =
    [(0.5, "p50"), (0.9, "p90"), (0.99, "p99"), (0.999, "p99.9"), (0.9999, "p99.99")];

/// Renders the table of results per level, with a confidence interval next to each number.
pub(super) fn levels(summary: &RunSummary) -> Section {
    let rows = html! {
        @for MetricRow { name, cell, within } in rows(summary).filter(|row| row.name != INTERVAL_ROW) {
            tr class=[name.starts_with(' ').then_some("sub")] {
                th scope="row" { (name.trim()) }
                @for level in &summary.levels {
                    td {
                        @if let Some(cell) = cell { (typeset(&cell(level))) }
                        small { @if let Some(within) = within { (typeset(&within(level))) } }
                    }
                }
            }
        }
    };
    let headers = html! { @for level in &summary.levels { th scope="col" { (level_name(level)) small {} } } };
    let body = html! {
        p { "The ranges in small type are 95 % confidence intervals." }
        div.scroll { table.levels { thead { tr { td {} (headers) } } tbody { (rows) } } }
        p { @for (name, figure) in whole_run_figures(summary) { (name) ": " (typeset(&figure)) ". " } }
    };
    Section::new("Statistics", body)
}

/// Renders the linearizability verdict, if the keys were registers.
pub(super) fn registers(summary: &RunSummary) -> Option<Section> {
    let verdict = summary.linearizability?;
    Some(Section::new("Linearizability", html! { p { "Verdict: " (verdict) "." } }))
}

/// Renders the effect and cost of the session guarantees, if the workload used any.
pub(super) fn sessions(summary: &RunSummary) -> Option<Section> {
    let sessions = summary.sessions.as_ref()?;
    let (headers, rows) = sessions.cells();
    let body = html! { p { (typeset(&sessions.describe())) "." } (table("", &headers, rows)) };
    Some(Section::new("Session guarantees", body))
}

pub(super) fn visibility(summary: &RunSummary) -> Section {
    let points = |level: &LevelMetrics| {
        let bins = level.visibility.iter().flat_map(|curve| &curve.bins);
        bins.map(|bin| (bin.mean_ms, bin.fresh, bin.fit)).collect()
    };
    let body = html! {
        p {
            "The chart shows the share of fresh probes by the time since their write was \
             acknowledged (t-visibility). The points are measurements, the vertical bars are 95 % \
             confidence intervals, and the line is a monotone fit."
        }
        (titled_figure("Fresh probes", "", freshness("Visibility", "fit (%)", &Series::by_level(summary), points)))
    };
    Section::new("Write visibility", body)
}

/// Renders predicted next to measured freshness, if the message delays were traced.
pub(super) fn predictions(summary: &RunSummary) -> Option<Section> {
    let predictions = &summary.predictions;
    if predictions.reads.is_empty() {
        return None;
    }
    let plot = |caption: &str, faults: bool| {
        let points = |level: &LevelMetrics| {
            let curves =
                predictions.reads.iter().filter(|reads| reads.faults == faults && reads.level == level.level);
            curves
                .flat_map(|reads| &reads.curve)
                .map(|point| (point.mean_ms, point.fresh.into(), point.predicted))
                .collect()
        };
        let chart =
            freshness(&format!("Prediction: {caption}"), "predicted (%)", &Series::by_level(summary), points);
        titled_figure(caption, "", chart)
    };
    let headers = ["reads", "fresh", "predicted"];
    let row = |reads: &FreshnessComparison| {
        let faults = if reads.faults { ", during faults" } else { "" };
        let cells = [percent(reads.fresh.rate), percent(Some(reads.predicted))];
        let cells = cells.map(|cell| typeset(&cell));
        (format!("{}{faults}", reads.level), [group_digits(reads.fresh.n)].into_iter().chain(cells).collect())
    };
    let excluded = &predictions.excluded;
    let body = html! {
        p {
            "The predictions come from the model of probabilistically bounded staleness (PBS) and the \
             message delays of this run. The model ignores crashes, network partitions and repair, so the \
             measurements can differ from it."
        }
        @if has_probes(summary) { div.pair { (plot("Without faults", false)) (plot("During faults", true)) } }
        (table("reads at", &headers, predictions.reads.iter().map(row)))
        p.note {
            "The comparison excludes " (group_digits(excluded.contended)) " reads with a concurrent write, "
            (group_digits(excluded.before_any_write)) " reads before the first write of their key, and "
            (group_digits(excluded.not_traced)) " reads that were not traced."
        }
    };
    Some(Section::new("Measured and predicted", body))
}

/// Renders latency by quantile, separately for reads and writes.
pub(super) fn latency(summary: &RunSummary) -> Section {
    let headers: Vec<&str> = QUANTILES.map(|(_, name)| name).into_iter().chain(["maximum"]).collect();
    let mut rows = Vec::new();
    for level in &summary.levels {
        let reads = latency_measures(level).map(|(measure, latencies)| ("read", measure, &latencies.reads));
        let writes =
            latency_measures(level).map(|(measure, latencies)| ("write", measure, &latencies.writes));
        for (kind, measure, latency) in reads.into_iter().chain(writes).filter(|(.., latency)| latency.n > 0)
        {
            let name = html! {
                (kind) " " (measure) small { (group_digits(latency.n)) " requests at " (level_name(level)) }
            };
            let cells = QUANTILES.map(|(quantile, _)| quantile_cell(latency, quantile));
            let maximum = typeset(&format_quantile(latency, latency.max_ms, 0.0));
            rows.push((name, cells.into_iter().chain([maximum.render()]).collect()));
        }
    }
    let body = html! {
        (latency_figures(&Series::by_level(summary)))
        (table("", &headers, rows))
        p.note {
            "A dash means that there were too few requests for the percentile. A value with ≥ is a lower \
             bound, because it falls among requests that timed out."
        }
    };
    Section::new("Latency", body)
}

/// Renders a table cell with a quantile above its confidence interval.
fn quantile_cell(latency: &LatencyDistribution, quantile: f64) -> Markup {
    let Some(found) = latency.at(quantile) else { return typeset("-").render() };
    let value = typeset(&format_quantile(latency, Some(found.ms), 1.0 - quantile));
    html! { (value) small { (typeset(&quantile_interval(latency, quantile))) } }
}

pub(super) fn distributions(summary: &RunSummary) -> Section {
    let series = Series::by_level(summary);
    let missed =
        read_shares("more than k writes missed", &series, |level| level.k_staleness.exceeding.clone());
    let siblings = read_shares("values returned", &series, |level| {
        level.siblings.reads_by_count.iter().map(|&reads| reads as f64 / level.reads.max(1) as f64).collect()
    });
    let missed = titled_figure("Reads that missed more than k writes", " (k-staleness).", missed);
    let siblings = titled_figure(
        "Reads by the number of values returned.",
        " Two or more values are siblings, or the members of a set.",
        siblings,
    );
    Section::new("Missed writes and siblings", html! { div.pair { (missed) (siblings) } })
}
