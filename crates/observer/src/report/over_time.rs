//! The report sections on the course of a run: the scenario's steps, the plots over time, the per-node
//! results, and the recovery.

use super::page::cards;
use super::{MAX_LISTED, and_more, escape, figure, figures, group_digits, legend, table, timeline, typeset};
use crate::history::ScenarioEvent;
use crate::metrics::{CoordinatorMetrics, Rate, TimelineBucket};
use crate::summary::RunSummary;
use crate::text::{interval, milliseconds, percent};

/// A longer list of steps is collapsed, so that the plots stay in view.
const MAX_EXPANDED_STEPS: usize = 12;

/// The height of a plot over time, in pixels.
const HEIGHT: f64 = 290.0;

/// The stale read fractions at which each darker shade begins. A time bucket without stale reads has the
/// lightest shade.
const STALE_THRESHOLDS: [f64; 5] = [f64::MIN_POSITIVE, 0.01, 0.05, 0.2, 0.5];
const STALE_SHADES: [&str; 6] = ["0 %", "below 1 %", "1–5 %", "5–20 %", "20–50 %", "50 % or more"];

/// The latencies at which each darker shade begins.
const LATENCY_THRESHOLDS_MS: [f64; 5] = [10.0, 30.0, 100.0, 300.0, 1000.0];
const LATENCY_SHADES: [&str; 6] =
    ["below 10 ms", "10–30 ms", "30–100 ms", "100–300 ms", "0.3–1 s", "1 s or more"];

pub(super) fn timeline_section(summary: &RunSummary) -> String {
    let width = milliseconds(Some(summary.bucket_ms));
    let band = [("swatch band", "95 % interval"), ("swatch fault", "faults in force")];
    let reads = |index: usize| summary.levels[index].reads;
    let operations = |index: usize| summary.levels[index].operations;
    format!(
        "<section>\n<h2>What happened</h2>\n{steps}{stale}{unanswered}{latency}{divergence}</section>\n",
        steps = steps(summary),
        stale = figure(
            &format!("<b>Stale reads</b> among those sent in each {width}."),
            &legend(summary, reads, &band),
            &timeline::wide_and_narrow(HEIGHT, "Stale reads over time", |size| {
                timeline::rates(summary, size, "stale reads (%)", |slice| slice.stale)
            }),
        ),
        unanswered = figure(
            "<b>Operations that failed their client</b>: refused, or of unknown outcome. Their reads are in no rate of stale \
             ones.",
            &legend(summary, operations, &band),
            &timeline::wide_and_narrow(HEIGHT, "Operations not answered over time", |size| {
                timeline::rates(summary, size, "not answered (%)", |slice| {
                    Rate::new(slice.unknown + slice.errors, slice.operations)
                })
            }),
        ),
        latency = figure(
            "<b>Latency</b>, counted from when the plan wanted an operation sent. One of unknown outcome counts as having \
             taken the time limit.",
            &legend(summary, operations, &[("line", "maximum"), ("line dashed", "median")]),
            &timeline::wide_and_narrow(HEIGHT, "Latency over time", |size| timeline::latency(summary, size)),
        ),
        divergence = divergence(summary),
    )
}

/// Renders the scenario's steps as a numbered list. The plots refer to these numbers.
fn steps(summary: &RunSummary) -> String {
    if summary.events.is_empty() {
        return "<p>No faults were injected.</p>\n".to_owned();
    }
    let steps = summary.events.iter().take(MAX_LISTED).map(step).collect::<String>();
    let list = format!("<ol class=\"steps\">\n{steps}</ol>\n{}", and_more(summary.events.len()));
    match summary.events.len() {
        ..=MAX_EXPANDED_STEPS => list,
        many => format!("<details>\n<summary>The {many} steps of the scenario</summary>\n{list}</details>\n"),
    }
}

fn step(event: &ScenarioEvent) -> String {
    format!(
        "<li><span class=\"at\">{}</span> <span class=\"phase\">{}</span> {}</li>\n",
        milliseconds(Some(event.at as f64 / 1e6)),
        escape(&event.phase),
        escape(&event.what),
    )
}

/// Renders the plot of divergent keys over time, if divergence was sampled.
fn divergence(summary: &RunSummary) -> String {
    if summary.divergence.samples.is_empty() {
        return String::new();
    }
    let keys = summary.exchanges.iter().map(|it| it.keys).sum();
    let caption = format!(
        "<b>Replicas apart</b>: keys whose owners did not hold the same versions, of all {}. A member that is down holds \
         what it had when it crashed.",
        group_digits(summary.divergence.keys),
    );
    let legend = format!(
        "<ul class=\"legend\"><li><i class=\"swatch c2\"></i>keys that differ</li>\
         <li><i class=\"swatch c3\"></i>exchanges of anti-entropy that changed something ({}, {} key states in all)</li></ul>\n",
        group_digits(summary.exchanges.len() as u64),
        group_digits(keys),
    );
    let plot = timeline::wide_and_narrow(HEIGHT, "Keys that differ over time", |size| {
        timeline::divergence(summary, size)
    });
    figure(&caption, &legend, &plot)
}

/// Renders the stale reads and the latency by coordinator and time.
pub(super) fn coordinators_section(summary: &RunSummary) -> String {
    if summary.members.is_empty() {
        return String::new();
    }
    let heat_map = |description, shade: &dyn Fn(&TimelineBucket) -> Option<usize>| {
        let height = timeline::heat_map_height(summary);
        timeline::wide_and_narrow(height, description, |size| timeline::heat_map(summary, size, shade))
    };
    let shade = |value: f64, from: &[f64]| from.partition_point(|from| *from <= value);
    let stale = |slice: &TimelineBucket| slice.stale.rate.map(|rate| shade(rate, &STALE_THRESHOLDS));
    let slow = |slice: &TimelineBucket| slice.max_ms.map(|latency| shade(latency, &LATENCY_THRESHOLDS_MS));
    let headers = ["operations", "refused", "unknown", "reads answered", "stale", "95 % interval"];
    let row = |node: &CoordinatorMetrics| {
        let counts = [node.operations, node.errors, node.unknown, node.stale.n].map(group_digits);
        let rate = [percent(node.stale.rate), interval(&node.stale)].map(|cell| typeset(&cell));
        (escape(&node.member), counts.into_iter().chain(rate).collect())
    };
    let rows = summary.members.iter().take(MAX_LISTED).map(row);
    format!(
        "<section>\n<h2>Who answered</h2>\n{}{}{}{}</section>\n",
        figure(
            "<b>Stale reads</b> by the member that coordinated them. Blank: it answered no read.",
            &shades(&STALE_SHADES),
            &heat_map("Stale reads by member and time", &stale),
        ),
        figure(
            "<b>Latency</b>, maximum, by the member that coordinated. Blank: it took no operation.",
            &shades(&LATENCY_SHADES),
            &heat_map("Latency by member and time", &slow),
        ),
        table("coordinated by", &headers, rows),
        and_more(summary.members.len()),
    )
}

fn shades(names: &[&str]) -> String {
    let names = names.iter().enumerate();
    let names = names.map(|(index, name)| format!("<li><i class=\"swatch shade s{index}\"></i>{name}</li>"));
    format!("<ul class=\"legend\">{}</ul>\n", names.collect::<String>())
}

/// Renders the section on repair, convergence and failure detection.
pub(super) fn recovery_section(summary: &RunSummary) -> String {
    let repairs = summary.repairs;
    let detector = &summary.beliefs;
    let if_measured = |time: Option<f64>, what| time.map(|time| (milliseconds(Some(time)), what));
    let facts = [
        Some((group_digits(repairs.by_reads), "states given to replicas that a read found lagging")),
        Some((group_digits(repairs.hints_delivered), "hints delivered to members that had been away")),
        Some((group_digits(repairs.keys_by_anti_entropy), "key states changed by anti-entropy")),
        if_measured(
            detector.one_view_after_ms,
            "from the last heal until every member believed every other alive",
        ),
        if_measured(detector.restart_known_after_ms, "from a restart until all knew of it, at most"),
        Some((
            group_digits(detector.wrongly_down.len() as u64),
            "times a member was believed down that could be reached",
        )),
    ];
    let facts = facts.into_iter().flatten().map(|(number, what)| (number, what.to_owned()));
    format!(
        "<section>\n<h2>How replicas came together</h2>\n<div class=\"pair\">\n{}{}</div>\n</section>\n",
        convergence(summary),
        cards(facts),
    )
}

/// Renders the plot of converged keys over time, if convergence was measured.
fn convergence(summary: &RunSummary) -> String {
    let convergence = &summary.convergence;
    let Some(last) = convergence.steps.last() else { return String::new() };
    let never = match convergence.keys - last.agreed.count {
        0 => "all of them in the end".to_owned(),
        never => format!("{} never were", group_digits(never)),
    };
    let caption = format!(
        "<b>Keys agreed on for good</b> by the time since the last heal, of {} ({never}). From then on nothing is written.",
        group_digits(convergence.keys)
    );
    let legend = "<ul class=\"legend\"><li><i class=\"swatch c2\"></i>keys agreed on</li>\
                  <li><i class=\"swatch band\"></i>95 % interval</li></ul>\n";
    figure(&caption, legend, &figures::convergence(summary))
}
