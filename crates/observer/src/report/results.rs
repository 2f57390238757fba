//! The report sections that only some runs have: linearizability, session guarantees, and the t-visibility of probes.

use chinwag_history::metrics::LevelMetrics;
use chinwag_history::predict::FreshnessComparison;
use chinwag_history::text::percent;
use maud::html;

use super::Series;
use super::distributions::freshness;
use super::page::{Section, group_digits, table, titled_figure, typeset};
use crate::overview::has_probes;
use crate::summary::RunSummary;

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

/// Renders predicted next to measured freshness, if the reads were traced probes.
pub(super) fn predictions(summary: &RunSummary) -> Option<Section> {
    let predictions = &summary.predictions;
    if predictions.reads.is_empty() || !has_probes(summary) {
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
        div.pair { (plot("Without faults", false)) (plot("During faults", true)) }
        (table("reads at", &headers, predictions.reads.iter().map(row)))
        p.note {
            "The comparison excludes " (group_digits(excluded.contended)) " reads with a concurrent write, "
            (group_digits(excluded.before_any_write)) " reads before the first write of their key, and "
            (group_digits(excluded.not_traced)) " reads that were not traced."
        }
    };
    Some(Section::new("Measured and predicted", body))
}
