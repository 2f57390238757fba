//! The report sections on the course of a run: the scenario's steps, the plots over time, the per-node
//! results, and the recovery.

use chinwag_history::history::ScenarioEvent;
use chinwag_history::metrics::CoordinatorMetrics;
use chinwag_history::text::milliseconds;
use maud::{Markup, html};

use super::chart::percentage;
use super::page::{Section, cards, group_digits, table, titled_figure, typeset};
use super::timeline::Timeline;
use super::{MAX_LISTED, Series, and_more, distributions};
use crate::summary::RunSummary;

/// A longer list of steps is collapsed.
const MAX_EXPANDED_STEPS: usize = 12;

pub(super) fn timeline_section(summary: &RunSummary) -> Section {
    let figures = Timeline::new([summary].into_iter()).figures(&Series::by_level(summary));
    Section::new("Over time", html! { (figures) (divergence(summary)) (steps(summary)) })
}

/// Renders the scenario's steps as a list.
pub(super) fn steps(summary: &RunSummary) -> Markup {
    if summary.events.is_empty() {
        return html! { p { "The scenario has no steps." } };
    }
    let list = html! {
        ol.steps { @for event in summary.events.iter().take(MAX_LISTED) { (step(event)) } }
        (and_more(summary.events.len()))
    };
    match summary.events.len() {
        ..=MAX_EXPANDED_STEPS => html! { h3 { "Steps of the scenario" } (list) },
        many => html! { details { summary { "The " (many) " steps of the scenario" } (list) } },
    }
}

fn step(event: &ScenarioEvent) -> Markup {
    let at = milliseconds(Some(event.at as f64 / 1e6));
    html! { li { span.at { (at) } " " span.phase { (event.phase) } " " (event.description) } }
}

/// Renders the plot of divergent keys over time, if divergence was sampled.
fn divergence(summary: &RunSummary) -> Markup {
    if summary.divergence.samples.is_empty() {
        return Markup::default();
    }
    let caption = format!(
        " have replicas with different versions, among {} sampled keys. A crashed node counts with the \
         data that it had at the crash.",
        group_digits(summary.divergence.keys)
    );
    titled_figure("Divergent keys", &caption, Timeline::new([summary].into_iter()).divergence(summary))
}

/// Renders the stale reads and the latency by coordinator and time.
pub(super) fn coordinators_section(summary: &RunSummary) -> Option<Section> {
    if summary.nodes.is_empty() {
        return None;
    }
    let timeline = Timeline::new([summary].into_iter());
    let stale = timeline
        .heat_map(summary, "stale reads (%)", [0, 1, 10, 100], |bucket| bucket.stale.rate.map(percentage));
    let slow =
        timeline.heat_map(summary, "maximum response time (ms)", [0, 10, 100, 1000], |bucket| bucket.max_ms);
    let headers = ["operations", "rejected", "unknown", "reads answered", "stale"];
    let row = |node: &CoordinatorMetrics| {
        let counts = [node.operations, node.rejected, node.unknown, node.stale.n].map(group_digits);
        (node.node.clone(), counts.into_iter().chain([typeset(&node.stale.to_string())]).collect())
    };
    let rows = summary.nodes.iter().take(MAX_LISTED).map(row);
    let caption = |reason| format!(" by coordinator. A cell is blank if the node {reason}.");
    let body = html! {
        (titled_figure("Stale reads", &caption("answered no read"), stale))
        (titled_figure("Maximum response time", &caption("accepted no request"), slow))
        (table("coordinator", &headers, rows))
        (and_more(summary.nodes.len()))
    };
    Some(Section::new("Coordinators", body))
}

/// Renders the section on repair, convergence and failure detection.
pub(super) fn recovery_section(summary: &RunSummary) -> Section {
    let Some((repairs, detector)) = summary.repairs.zip(summary.failure_detector.as_ref()) else {
        return Section::new("Convergence", convergence(summary));
    };
    let if_measured = |time: Option<f64>, what| time.map(|time| (milliseconds(Some(time)), what));
    let facts = [
        Some((group_digits(repairs.read_repairs), "read repairs")),
        Some((group_digits(repairs.hints_delivered), "hints delivered")),
        Some((group_digits(repairs.keys_by_anti_entropy), "keys repaired by anti-entropy")),
        if_measured(
            detector.converged_after_ms,
            "from the last heal until all nodes considered each other alive",
        ),
        (detector.unnoticed_restarts > 0)
            .then(|| (group_digits(detector.unnoticed_restarts), "restarts that a peer never noticed")),
        if_measured(detector.restart_known_after_ms, "longest time until all nodes knew of a restart"),
        Some((
            group_digits(detector.false_positives.len() as u64),
            "times a reachable node was declared down",
        )),
    ];
    let body = html! { div.pair { (convergence(summary)) (cards(facts.into_iter().flatten())) } };
    Section::new("Repair and convergence", body)
}

/// Renders the plot of converged keys over time, if convergence was measured.
fn convergence(summary: &RunSummary) -> Markup {
    let convergence = &summary.convergence;
    let Some(last) = convergence.steps.last() else { return Markup::default() };
    let caption = format!(
        ": the replicas of {} of {} keys converged after writes stopped.",
        group_digits(last.converged),
        group_digits(convergence.keys)
    );
    titled_figure("Convergence", &caption, distributions::convergence(convergence))
}
