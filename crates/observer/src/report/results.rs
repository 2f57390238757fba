//! The report sections on the results per consistency level: the table, measured and predicted t-visibility,
//! latency, and the distributions of missed writes and siblings.

use super::{figure, figures, group_digits, legend, table, typeset};
use crate::metrics::{LatencyDistribution, LevelMetrics, VisibilityCurve};
use crate::predict::FreshnessComparison;
use crate::summary::RunSummary;
use crate::table::{INTERVAL_ROW, MetricRow, ROWS, format_quantile, quantile_interval};
use crate::text::{interval, milliseconds, percent};

/// The latency quantiles that the table lists, with their column headers.
const QUANTILES: [(f64, &str); 5] =
    [(0.5, "median"), (0.9, "90 %"), (0.99, "99 %"), (0.999, "99.9 %"), (0.9999, "99.99 %")];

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
        "<section>\n<h2>By consistency level</h2>\n<p>Smaller, with each number, its 95 % interval.</p>\n\
         <div class=\"scroll\">\n<table class=\"levels\">\n<thead><tr><td></td>{}</tr></thead>\n<tbody>\n{}</tbody>\n</table>\n</div>\n\
         </section>\n",
        header.collect::<String>(),
        ROWS.iter().filter(|row| row.name != INTERVAL_ROW).map(row).collect::<String>(),
    )
}

/// Renders the linearizability verdict, if the keys were registers.
pub(super) fn registers(summary: &RunSummary) -> String {
    let section = |verdict| {
        format!(
            "<section>\n<h2>Whether registers were linearizable</h2>\n<p>Verdict: {verdict}.</p>\n</section>\n"
        )
    };
    summary.linearizability.map(section).unwrap_or_default()
}

/// Renders the effect and cost of the session guarantees, if the workload used any.
pub(super) fn sessions(summary: &RunSummary) -> String {
    let Some(sessions) = &summary.sessions else { return String::new() };
    let (headers, rows) = sessions.cells();
    format!(
        "<section>\n<h2>What sessions were promised</h2>\n<p>{}.</p>\n{}</section>\n",
        typeset(&sessions.describe()),
        table("", &headers, rows.into_iter())
    )
}

pub(super) fn visibility(summary: &RunSummary) -> String {
    let kinds = [("line points", "measured"), ("swatch band", "95 % interval"), ("line", "monotone fit")];
    let plot = |caption: &str, of: fn(&LevelMetrics) -> &VisibilityCurve| {
        let reads = |index: usize| of(&summary.levels[index]).bins.iter().map(|bin| bin.fresh.n).sum();
        figure(caption, &legend(summary, reads, &kinds), &figures::visibility(summary, of))
    };
    format!(
        "<section>\n<h2>How soon a write is visible</h2>\n<p>The share of reads that were fresh, by how long before them the \
         last write of their key had been acknowledged.</p>\n<div class=\"pair\">\n{}{}</div>\n{}</section>\n",
        plot("<b>Undisturbed</b>: no other write of the key in flight.", |level| &level.visibility.settled),
        plot(
            "<b>Contended</b>: a write of the key in flight during the read, which cuts the wait short.",
            |level| { &level.visibility.contended }
        ),
        predictions(summary),
    )
}

/// Renders predicted next to measured freshness, if the message delays were traced.
fn predictions(summary: &RunSummary) -> String {
    let predictions = &summary.predictions;
    if predictions.reads.is_empty() {
        return String::new();
    }
    let kinds = [("line points", "measured"), ("swatch band", "95 % interval"), ("line dashed", "predicted")];
    let plot = |caption: &str, faults: bool| {
        let reads = |index: usize| {
            let level = summary.levels[index].level;
            let found = predictions.reads.iter().find(|entry| entry.faults == faults && entry.level == level);
            found.map_or(0, |it| it.fresh.n)
        };
        figure(caption, &legend(summary, reads, &kinds), &figures::predicted(summary, faults))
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
    let excluded = &predictions.left_out;
    format!(
        "<h3>Beside what the delays predict</h3>\n<p>The model, probabilistically bounded staleness, is told how long the \
         messages of this run took, and nothing of crashes, cuts and repairs. Where measured and predicted part, those are \
         why.</p>\n<div class=\"pair\">\n{}{}</div>\n{}\
         <p class=\"note\">Not compared: {} reads with a write in flight, {} before any write of their key, {} whose messages \
         were not followed.</p>\n",
        plot("<b>Without faults</b> in force.", false),
        plot("<b>During faults.</b>", true),
        table("reads at", &headers, predictions.reads.iter().map(row)),
        group_digits(excluded.contended),
        group_digits(excluded.before_any_write),
        group_digits(excluded.not_followed),
    )
}

/// Renders latency by quantile, separately for reads and writes.
pub(super) fn latency(summary: &RunSummary) -> String {
    let kinds = [("swatch band", "95 % interval")];
    let plot = |caption: &str, of: fn(&LevelMetrics) -> &LatencyDistribution| {
        let operations = |index: usize| of(&summary.levels[index]).n;
        figure(caption, &legend(summary, operations, &kinds), &figures::spectrum(summary, of))
    };
    let headers = QUANTILES.map(|(_, name)| name).into_iter().chain(["longest"]).collect::<Vec<_>>();
    let rows = summary.levels.iter().flat_map(|level| {
        [("reads", &level.latency.reads), ("writes", &level.latency.writes)].map(|(kind, latency)| {
            let cells = QUANTILES.map(|(quantile, _)| quantile_cell(latency, quantile));
            let longest = typeset(&milliseconds(latency.max_ms));
            let name = format!("{kind} at {} ({})", level.level, group_digits(latency.n));
            (name, cells.into_iter().chain([longest]).collect())
        })
    });
    format!(
        "<section>\n<h2>How long operations took</h2>\n<p>From when the plan wanted them sent, so that waiting for a slow cluster \
         counts. Operations of unknown outcome count as having taken the time limit, and the true quantiles they reach into \
         are higher (≥).</p>\n<div class=\"pair\">\n{}{}</div>\n{}</section>\n",
        plot("<b>Reads</b>", |level| &level.latency.reads),
        plot("<b>Writes</b>", |level| &level.latency.writes),
        table("", &headers, rows),
    )
}

/// Renders a table cell with a quantile above its confidence interval.
fn quantile_cell(latency: &LatencyDistribution, quantile: f64) -> String {
    let Some(found) = latency.at(quantile) else { return typeset("-") };
    let value = typeset(&format_quantile(latency, Some(found.ms), 1.0 - quantile));
    format!("{value}<small>{}</small>", typeset(&quantile_interval(latency, quantile)))
}

pub(super) fn distributions(summary: &RunSummary) -> String {
    let legend = legend(summary, |index| summary.levels[index].reads, &[("whisker", "95 % interval")]);
    format!(
        "<section>\n<h2>How much was missed, how much was returned</h2>\n<div class=\"pair\">\n{}{}</div>\n</section>\n",
        figure(
            "Reads that missed more than so many acknowledged writes.",
            &legend,
            &figures::missed_writes(summary)
        ),
        figure(
            "Reads by the values they returned; two or more are siblings.",
            &legend,
            &figures::siblings(summary)
        ),
    )
}
