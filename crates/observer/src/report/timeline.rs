//! The report's timeline plots. All share one time axis, with fault periods shaded in the background and the
//! scenario's steps numbered above.

use super::escape;
use super::figures::{colour, duration_label, fraction_axis, log_axis_bounds, number_label};
use super::plot::{Axis, CHAR_WIDTH, Plot, PlotSize};
use crate::metrics::{Rate, TimelineBucket};
use crate::summary::RunSummary;

/// Steps beyond this count are shaded but not numbered, because the numbers would overlap.
const MAX_NUMBERED_STEPS: usize = 40;

/// The margin above a plot for the step numbers, in pixels.
const TOP_MARGIN: f64 = 40.0;

/// The height of one node's row, and the maximum height of all rows together, in pixels.
const ROW_HEIGHTS: (f64, f64) = (22.0, 900.0);

/// The number of characters of a node name that fit next to its row.
const MAX_NAME_LENGTH: usize = 8;

/// Draws a figure twice, for wide and for narrow pages, so that its text is legible on both.
pub(super) fn wide_and_narrow(height: f64, description: &str, draw: impl Fn(PlotSize) -> Plot) -> String {
    let sizes = [("wide", 900.0), ("narrow", 380.0)];
    sizes
        .map(|(class, width)| draw(PlotSize { width, height, top: TOP_MARGIN }).finish(class, description))
        .concat()
}

/// Plots a rate per time bucket for each level, with its confidence interval.
pub(super) fn rates(
    summary: &RunSummary,
    size: PlotSize,
    title: &'static str,
    of: impl Fn(&TimelineBucket) -> Rate + Copy,
) -> Plot {
    let buckets = summary.levels.iter().flat_map(|level| &level.timeline);
    let highest = buckets.filter_map(|bucket| of(bucket).rate).fold(0.0, f64::max);
    let mut plot = timeline_plot(summary, size, fraction_axis(title, highest));
    let runs = |buckets| runs(buckets, move |bucket: &TimelineBucket| of(bucket).n > 0);
    for (index, level) in summary.levels.iter().enumerate() {
        for run in runs(&level.timeline) {
            let ends = [|rate: Rate| rate.low, |rate: Rate| rate.high]
                .map(|end| steps(run, summary, |it| end(of(it))));
            plot.band(&ends[0], &ends[1], &format!("band {}", colour(index)));
        }
    }
    for (index, level) in summary.levels.iter().enumerate() {
        for run in runs(&level.timeline) {
            let rates = steps(run, summary, |bucket| of(bucket).rate.unwrap_or(0.0));
            plot.line(&rates, &format!("curve {}", colour(index)));
        }
    }
    number_steps(&mut plot, summary);
    plot
}

pub(super) fn latency(summary: &RunSummary, size: PlotSize) -> Plot {
    let buckets = || summary.levels.iter().flat_map(|level| &level.timeline);
    let longest = buckets().filter_map(|bucket| bucket.max_ms).fold(0.0, f64::max);
    let shortest =
        buckets().filter_map(|bucket| bucket.p50_ms.or(bucket.max_ms)).fold(f64::INFINITY, f64::min);
    let (from, to) = log_axis_bounds(shortest, longest);
    let y = Axis { from, to, logarithmic: true, title: "", label: duration_label };
    let mut plot = timeline_plot(summary, size, y);
    for (index, level) in summary.levels.iter().enumerate() {
        for run in runs(&level.timeline, |bucket| bucket.p50_ms.is_some()) {
            let median = steps(run, summary, |bucket| bucket.p50_ms.unwrap_or(0.0));
            plot.line(&median, &format!("curve dashed {}", colour(index)));
        }
        for run in runs(&level.timeline, |bucket| bucket.max_ms.is_some()) {
            let tail = steps(run, summary, |bucket| bucket.max_ms.unwrap_or(0.0));
            plot.line(&tail, &format!("curve {}", colour(index)));
        }
    }
    number_steps(&mut plot, summary);
    plot
}

/// Plots the fraction of divergent keys, with a mark at the bottom for each exchange that changed data.
pub(super) fn divergence(summary: &RunSummary, size: PlotSize) -> Plot {
    let samples = &summary.divergence.samples;
    let rates: Vec<(f64, Rate)> = samples
        .iter()
        .map(|sample| (sample.at_ms / 1000.0, Rate::new(sample.differing, summary.divergence.keys)))
        .collect();
    let highest = rates.iter().filter_map(|(_, rate)| rate.rate).fold(0.0, f64::max);
    let y = fraction_axis("keys that differ (%)", highest);
    let mark_height = y.to / 16.0;
    let mut plot = timeline_plot(summary, size, y);
    let mut marks: Vec<f64> = summary.exchanges.iter().map(|it| it.at as f64 / 1e9).collect();
    marks.dedup_by(|next, kept| (*next - *kept) * size.width < axis_end_secs(summary));
    for mark in marks {
        plot.line(&[(mark, 0.0), (mark, mark_height)], "mark c3");
    }
    let line: Vec<_> = rates.iter().map(|(at, rate)| (*at, rate.rate.unwrap_or(0.0))).collect();
    plot.line(&line, "curve c2");
    number_steps(&mut plot, summary);
    plot
}

/// Returns the height of a plot with one row per node.
pub(super) fn heat_map_height(summary: &RunSummary) -> f64 {
    let rows = summary.members.len() as f64;
    TOP_MARGIN + (rows * ROW_HEIGHTS.0).min(ROW_HEIGHTS.1) + 44.0
}

/// Draws a heat map with one row per node. `shade` returns each time bucket's shade, from 0 up, or `None` to
/// leave it blank.
pub(super) fn heat_map(
    summary: &RunSummary,
    size: PlotSize,
    shade: impl Fn(&TimelineBucket) -> Option<usize>,
) -> Plot {
    let rows = summary.members.len();
    let y = Axis { from: 0.0, to: rows as f64, logarithmic: false, title: "", label: |_| String::new() };
    let mut plot = Plot::new(size, time_axis(summary), y);
    let row_height = plot.y(0.0) - plot.y(1.0);
    let mut next_label_y = f64::NEG_INFINITY;
    for (node, row) in summary.members.iter().zip((0..rows).rev()) {
        let low = row as f64;
        let high = row as f64 + 1.0;
        for run in node.timeline.chunk_by(|one, next| shade(one) == shade(next)) {
            let (Some(first), Some(last)) = (run.first(), run.last()) else { continue };
            let Some(shade) = shade(first) else { continue };
            let span = (first.at_ms / 1000.0, (last.at_ms + summary.bucket_ms) / 1000.0);
            plot.cell(span, (low + 0.06, high - 0.06), &format!("shade s{shade}"));
        }
        let middle = f64::midpoint(plot.y(low), plot.y(high)) + 4.0;
        if middle >= next_label_y {
            let x = plot.x(0.0) - 6.0;
            plot.text((x, middle), "tick end", &escape(&shortened(&node.member)));
            next_label_y = middle + row_height.max(12.0) - 0.1;
        }
    }
    number_steps(&mut plot, summary);
    plot
}

/// Shortens a long name to its end, which is where node names differ.
fn shortened(name: &str) -> String {
    match name.chars().count().checked_sub(MAX_NAME_LENGTH) {
        None | Some(0) => name.to_owned(),
        Some(over) => format!("…{}", name.chars().skip(over + 1).collect::<String>()),
    }
}

/// Returns the time axis, which covers the run and any further time until the replicas converged.
fn time_axis(summary: &RunSummary) -> Axis {
    let title = "time since the start (s)";
    Axis { from: 0.0, to: axis_end_secs(summary), logarithmic: false, title, label: number_label }
}

/// Returns the end of the time axis in seconds. It is positive even for a run without operations.
fn axis_end_secs(summary: &RunSummary) -> f64 {
    let last_sample_ms = summary.divergence.samples.last().map_or(0.0, |it| it.at_ms);
    (summary.duration_ms.max(last_sample_ms) / 1000.0).max(0.001)
}

/// Creates an empty timeline plot, with the run's fault periods shaded.
fn timeline_plot(summary: &RunSummary, size: PlotSize, y: Axis) -> Plot {
    let mut plot = Plot::new(size, time_axis(summary), y);
    for (from, to) in fault_periods(summary) {
        plot.span(from, to, "fault");
    }
    plot
}

/// Returns the periods with active faults, in seconds.
fn fault_periods(summary: &RunSummary) -> Vec<(f64, f64)> {
    let mut spans: Vec<(f64, f64)> = Vec::new();
    let end = axis_end_secs(summary);
    let seconds = |at: u64| (at as f64 / 1e9).min(end);
    let ends = summary.events.iter().skip(1).map(|event| seconds(event.at)).chain([end]);
    for (event, until) in summary.events.iter().zip(ends).filter(|(event, _)| event.fault) {
        match spans.last_mut() {
            Some(last) if last.1 >= seconds(event.at) => last.1 = until,
            _ => spans.push((seconds(event.at), until)),
        }
    }
    spans
}

/// Draws a line for each scenario step with its number above, in the first row that has space. Also labels
/// the phases that are wide enough for their names.
fn number_steps(plot: &mut Plot, summary: &RunSummary) {
    const ROWS: [f64; 2] = [10.0, 25.0];
    let end = summary.duration_ms / 1000.0;
    let mut free_from = [f64::NEG_INFINITY; ROWS.len()];
    for (index, event) in summary.events.iter().enumerate().take(MAX_NUMBERED_STEPS) {
        let seconds = event.at as f64 / 1e9;
        plot.rule(seconds, "step");
        let number = (index + 1).to_string();
        let x = plot.x(seconds);
        let Some(row) = free_from.iter().position(|free| *free <= x - 8.0) else { continue };
        free_from[row] = x + number.len() as f64 * CHAR_WIDTH + 4.0;
        plot.text((x, ROWS[row] + 4.0), "number", &number);
        let begins = index == 0 || summary.events[index - 1].phase != event.phase;
        let next = summary.events[index + 1..].first().map_or(end, |next| next.at as f64 / 1e9);
        let text = escape(&event.phase);
        let available = plot.x(next) - x;
        let width = event.phase.chars().count() as f64 * CHAR_WIDTH;
        if begins && row == 0 && width + 30.0 < available {
            plot.text((x + 9.0, ROWS[0] + 4.0), "phase start", &text);
            free_from[0] = x + width + 20.0;
        }
    }
}

/// Returns the maximal runs of consecutive time buckets that have data.
fn runs(
    buckets: &[TimelineBucket],
    has_data: impl Fn(&TimelineBucket) -> bool + Copy,
) -> impl Iterator<Item = &[TimelineBucket]> {
    let parts = buckets.chunk_by(move |left, right| has_data(left) && has_data(right));
    // A bucket without data forms a chunk of its own.
    parts.filter(move |part| part.iter().all(has_data))
}

/// Returns the points of a step line with one value per time bucket.
fn steps(
    run: &[TimelineBucket],
    summary: &RunSummary,
    value: impl Fn(&TimelineBucket) -> f64,
) -> Vec<(f64, f64)> {
    let corners = run.iter().flat_map(|bucket| {
        let from = bucket.at_ms / 1000.0;
        let to = (bucket.at_ms + summary.bucket_ms) / 1000.0;
        [(from, value(bucket)), (to, value(bucket))]
    });
    corners.collect()
}
