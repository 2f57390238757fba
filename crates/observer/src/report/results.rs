//! The report sections on the results per consistency level: the table, measured and predicted t-visibility,
//! latency, and the distributions of missed writes and siblings.

use chinwag_history::metrics::{LatencyDistribution, LevelMetrics, VisibilityCurve};
use chinwag_history::predict::FreshnessComparison;
use chinwag_history::text::{interval, percent};

use super::distributions::{freshness, latency_figures, latency_measures, read_shares};
use super::page::section;
use super::{Series, figure, group_digits, table, typeset};
use crate::summary::RunSummary;
use crate::table::{INTERVAL_ROW, MetricRow, ROWS, format_quantile, quantile_interval};

/// The latency quantiles that the table lists, with their column headers.
const QUANTILES: [(f64, &str); 5] =
    [(0.5, "p50"), (0.9, "p90"), (0.99, "p99"), (0.999, "p99.9"), (0.9999, "p99.99")];

/// Renders the table of results per level, with a confidence interval next to each number.
pub(super) fn levels(summary: &RunSummary) -> String {
    let header =
        summary.levels.iter().map(|level| format!("<th scope=\"col\">{}<small></small></th>", level.level));
    let row = |MetricRow { name, cell, within }: &MetricRow| {
        let sub = if name.starts_with(' ') { " class=\"sub\"" } else { "" };
        let cells = summary.levels.iter().map(|level| {
            let [text, within] =
                [cell, within].map(|format| format.map(|format| typeset(&format(level))).unwrap_or_default());
            format!("<td>{text}<small>{within}</small></td>")
        });
        format!("<tr{sub}><th scope=\"row\">{}</th>{}</tr>\n", name.trim(), cells.collect::<String>())
    };
    format!(
        "<section>\n<h2>Statistics</h2>\n<p>The ranges in small type are 95 % confidence intervals.</p>\n\
         <div class=\"scroll\">\n<table class=\"levels\">\n<thead><tr><td></td>{}</tr></thead>\n<tbody>\n{}</tbody>\n</table>\n</div>\n\
         </section>\n",
        header.collect::<String>(),
        ROWS.iter().filter(|row| row.name != INTERVAL_ROW).map(row).collect::<String>(),
    )
}

/// Renders the linearizability verdict, if the keys were registers.
pub(super) fn registers(summary: &RunSummary) -> String {
    let section =
        |verdict| format!("<section>\n<h2>Linearizability</h2>\n<p>Verdict: {verdict}.</p>\n</section>\n");
    summary.linearizability.map(section).unwrap_or_default()
}

/// Renders the effect and cost of the session guarantees, if the workload used any.
pub(super) fn sessions(summary: &RunSummary) -> String {
    let Some(sessions) = &summary.sessions else { return String::new() };
    let (headers, rows) = sessions.cells();
    format!(
        "<section>\n<h2>Session guarantees</h2>\n<p>{}.</p>\n{}</section>\n",
        typeset(&sessions.describe()),
        table("", &headers, rows.into_iter())
    )
}

pub(super) fn visibility(summary: &RunSummary) -> String {
    let plot = |caption: &str, curve_of: fn(&LevelMetrics) -> &VisibilityCurve| {
        let points = |level: &LevelMetrics| {
            curve_of(level).bins.iter().map(|bin| (bin.longest_ms, bin.fresh, bin.fit)).collect()
        };
        let chart =
            freshness(&format!("Visibility: {caption}"), "fit (%)", &Series::by_level(summary), points);
        figure(&format!("<b>{caption}</b>"), "", &chart)
    };
    format!(
        "<section>\n<h2>Write visibility</h2>\n<p>These charts show the share of fresh reads by the time since the last write \
         of their key was acknowledged (t-visibility). The points are measurements, the vertical bars are 95 % confidence \
         intervals, and the line is a monotone fit.</p>\n<div class=\"pair\">\n{}{}</div>\n{}</section>\n",
        plot("Reads without a concurrent write", |level| &level.visibility.uncontended),
        plot("Reads with a concurrent write", |level| &level.visibility.contended),
        predictions(summary),
    )
}

/// Renders predicted next to measured freshness, if the message delays were traced.
fn predictions(summary: &RunSummary) -> String {
    let predictions = &summary.predictions;
    if predictions.reads.is_empty() {
        return String::new();
    }
    let plot = |caption: &str, faults: bool| {
        let points = |level: &LevelMetrics| {
            let curves =
                predictions.reads.iter().filter(|reads| reads.faults == faults && reads.level == level.level);
            curves
                .flat_map(|reads| &reads.curve)
                .map(|point| (point.longest_ms, point.fresh, point.predicted))
                .collect()
        };
        let chart =
            freshness(&format!("Prediction: {caption}"), "predicted (%)", &Series::by_level(summary), points);
        figure(&format!("<b>{caption}</b>"), "", &chart)
    };
    let headers = ["reads", "fresh", "95 % interval", "predicted", "RMSE", "noise floor"];
    let row = |reads: &FreshnessComparison| {
        let faults = if reads.faults { ", during faults" } else { "" };
        let cells = [
            percent(reads.fresh.rate),
            interval(&reads.fresh),
            percent(Some(reads.predicted)),
            percent(reads.rmse),
            percent(reads.noise_floor),
        ];
        let cells = cells.map(|cell| typeset(&cell));
        (format!("{}{faults}", reads.level), [group_digits(reads.fresh.n)].into_iter().chain(cells).collect())
    };
    let excluded = &predictions.excluded;
    format!(
        "<h3>Measured and predicted</h3>\n<p>The lines are predictions by the model of probabilistically bounded staleness \
         (PBS), from the message delays of this run. The model ignores crashes, network partitions and repair, so the measured \
         points can differ from it.</p>\n<div class=\"pair\">\n{}{}</div>\n{}\
         <p class=\"note\">The comparison excludes {} reads with a concurrent write, {} reads before the first write of their \
         key, and {} reads that were not traced.</p>\n",
        plot("Without faults", false),
        plot("During faults", true),
        table("reads at", &headers, predictions.reads.iter().map(row)),
        group_digits(excluded.contended),
        group_digits(excluded.before_any_write),
        group_digits(excluded.not_traced),
    )
}

/// Renders latency by quantile, separately for reads and writes.
pub(super) fn latency(summary: &RunSummary) -> String {
    let headers: Vec<&str> = QUANTILES.map(|(_, name)| name).into_iter().chain(["maximum"]).collect();
    let mut rows = Vec::new();
    for level in &summary.levels {
        let reads = latency_measures(level).map(|(measure, latencies)| ("read", measure, &latencies.reads));
        let writes =
            latency_measures(level).map(|(measure, latencies)| ("write", measure, &latencies.writes));
        for (kind, measure, latency) in reads.into_iter().chain(writes).filter(|(.., latency)| latency.n > 0)
        {
            let name = format!(
                "{kind} {measure}<small>{} requests at {}</small>",
                group_digits(latency.n),
                level.level
            );
            let cells = QUANTILES.map(|(quantile, _)| quantile_cell(latency, quantile));
            let maximum = typeset(&format_quantile(latency, latency.max_ms, 0.0));
            rows.push((name, cells.into_iter().chain([maximum]).collect()));
        }
    }
    let note = "<p class=\"note\">A dash means that there were too few requests for the percentile. A value with ≥ is a lower \
                bound, because it falls among requests with an unknown outcome.</p>\n";
    section(
        "Latency",
        &(latency_figures(&Series::by_level(summary)) + &table("", &headers, rows.into_iter()) + note),
    )
}

/// Renders a table cell with a quantile above its confidence interval.
fn quantile_cell(latency: &LatencyDistribution, quantile: f64) -> String {
    let Some(found) = latency.at(quantile) else { return typeset("-") };
    let value = typeset(&format_quantile(latency, Some(found.ms), 1.0 - quantile));
    format!("{value}<small>{}</small>", typeset(&quantile_interval(latency, quantile)))
}

pub(super) fn distributions(summary: &RunSummary) -> String {
    let series = Series::by_level(summary);
    let missed =
        read_shares("more than k writes missed", &series, |level| level.k_staleness.exceeding.clone());
    let siblings = read_shares("values returned", &series, |level| {
        level.siblings.reads_by_count.iter().map(|&reads| reads as f64 / level.reads.max(1) as f64).collect()
    });
    let figures = [
        figure(
            "<b>Reads that missed more than k writes</b> (k-staleness), with 95 % confidence intervals.",
            "",
            &missed,
        ),
        figure(
            "<b>Reads by the number of values returned.</b> Two or more values are siblings, or the members of a set.",
            "",
            &siblings,
        ),
    ];
    section("Missed writes and siblings", &format!("<div class=\"pair\">\n{}</div>\n", figures.concat()))
}
