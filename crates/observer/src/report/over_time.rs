//! The report sections on the course of a run: the scenario's steps, the plots over time, the per-node
//! results, and the recovery.

use chinwag_history::history::ScenarioEvent;
use chinwag_history::metrics::CoordinatorMetrics;
use chinwag_history::text::{interval, milliseconds, percent};

use super::chart::percentage;
use super::page::{cards, section};
use super::timeline::Timeline;
use super::{MAX_LISTED, Series, and_more, distributions, escape, figure, group_digits, table, typeset};
use crate::summary::RunSummary;

/// A longer list of steps is collapsed.
const MAX_EXPANDED_STEPS: usize = 12;

pub(super) fn timeline_section(summary: &RunSummary) -> String {
    let figures = Timeline::new([summary].into_iter()).figures(&Series::by_level(summary));
    section("Over time", &[figures, divergence(summary), steps(summary)].concat())
}

/// Renders the scenario's steps as a list.
pub(super) fn steps(summary: &RunSummary) -> String {
    if summary.events.is_empty() {
        return "<p>The scenario has no steps.</p>\n".to_owned();
    }
    let steps = summary.events.iter().take(MAX_LISTED).map(step).collect::<String>();
    let list = format!("<ol class=\"steps\">\n{steps}</ol>\n{}", and_more(summary.events.len()));
    match summary.events.len() {
        ..=MAX_EXPANDED_STEPS => format!("<h3>Steps of the scenario</h3>\n{list}"),
        many => format!("<details>\n<summary>The {many} steps of the scenario</summary>\n{list}</details>\n"),
    }
}

fn step(event: &ScenarioEvent) -> String {
    format!(
        "<li><span class=\"at\">{}</span> <span class=\"phase\">{}</span> {}</li>\n",
        milliseconds(Some(event.at as f64 / 1e6)),
        escape(&event.phase),
        escape(&event.description),
    )
}

/// Renders the plot of divergent keys over time, if divergence was sampled.
fn divergence(summary: &RunSummary) -> String {
    if summary.divergence.samples.is_empty() {
        return String::new();
    }
    let caption = format!(
        "<b>Divergent keys</b> have replicas with different versions, among {} sampled keys. A crashed node counts with the \
         data that it had at the crash.",
        group_digits(summary.divergence.keys)
    );
    figure(&caption, "", &Timeline::new([summary].into_iter()).divergence(summary))
}

/// Renders the stale reads and the latency by coordinator and time.
pub(super) fn coordinators_section(summary: &RunSummary) -> String {
    if summary.nodes.is_empty() {
        return String::new();
    }
    let timeline = Timeline::new([summary].into_iter());
    let stale = timeline
        .heat_map(summary, "stale reads (%)", [0, 1, 10, 100], |bucket| bucket.stale.rate.map(percentage));
    let slow =
        timeline.heat_map(summary, "maximum response time (ms)", [0, 10, 100, 1000], |bucket| bucket.max_ms);
    let headers = ["operations", "rejected", "unknown", "reads answered", "stale", "95 % interval"];
    let row = |node: &CoordinatorMetrics| {
        let counts = [node.operations, node.rejected, node.unknown, node.stale.n].map(group_digits);
        let rate = [percent(node.stale.rate), interval(&node.stale)].map(|cell| typeset(&cell));
        (escape(&node.node), counts.into_iter().chain(rate).collect())
    };
    let rows = summary.nodes.iter().take(MAX_LISTED).map(row);
    format!(
        "<section>\n<h2>Coordinators</h2>\n{}{}{}{}</section>\n",
        figure(
            "<b>Stale reads</b> by coordinator. A cell is blank if the node answered no read.",
            "",
            &stale
        ),
        figure(
            "<b>Maximum response time</b> by coordinator. A cell is blank if the node accepted no request.",
            "",
            &slow
        ),
        table("coordinator", &headers, rows),
        and_more(summary.nodes.len()),
    )
}

/// Renders the section on repair, convergence and failure detection.
pub(super) fn recovery_section(summary: &RunSummary) -> String {
    let repairs = summary.repairs;
    let detector = &summary.failure_detector;
    let if_measured = |time: Option<f64>, what| time.map(|time| (milliseconds(Some(time)), what));
    let facts = [
        Some((group_digits(repairs.read_repairs), "read repairs")),
        Some((group_digits(repairs.hints_delivered), "hints delivered")),
        Some((group_digits(repairs.keys_by_anti_entropy), "keys repaired by anti-entropy")),
        if_measured(
            detector.converged_after_ms,
            "from the last heal until all nodes considered each other alive",
        ),
        if_measured(detector.restart_known_after_ms, "longest time until all nodes knew of a restart"),
        Some((
            group_digits(detector.false_positives.len() as u64),
            "times a reachable node was declared down",
        )),
    ];
    let facts = facts.into_iter().flatten().map(|(number, what)| (number, what.to_owned()));
    format!(
        "<section>\n<h2>Repair and convergence</h2>\n<div class=\"pair\">\n{}{}</div>\n</section>\n",
        convergence(summary),
        cards(facts),
    )
}

/// Renders the plot of converged keys over time, if convergence was measured.
fn convergence(summary: &RunSummary) -> String {
    let convergence = &summary.convergence;
    let Some(last) = convergence.steps.last() else { return String::new() };
    let caption = format!(
        "<b>Convergence</b>: the replicas of {} of {} keys converged after writes stopped.",
        group_digits(last.converged.count),
        group_digits(convergence.keys)
    );
    figure(&caption, "", &distributions::convergence(convergence))
}
