//! The figures of the report that are not over time: which numbers of the summary go where in a plot.

use super::plot::{Axis, CHAR_WIDTH, Plot, PlotSize, round_step};
use crate::metrics::{LatencyDistribution, LevelMetrics, Rate, VisibilityCurve, wilson};
use crate::predict::FreshnessPoint;
use crate::summary::RunSummary;
use crate::text::percent_digits;

/// The colours of the style sheet; levels beyond share the last.
const COLOURS: [&str; 5] = ["c0", "c1", "c2", "c3", "c4"];

/// A figure of half a page, drawn once.
pub(super) const HALF_PAGE: PlotSize = PlotSize { width: 420.0, height: 290.0, top: 14.0 };

/// What stands in place of a figure without data.
const NO_DATA: &str = "<p class=\"nothing\">No read to show.</p>\n";

/// The class of a level's colour.
pub(super) fn colour(index: usize) -> &'static str {
    COLOURS[index.min(COLOURS.len() - 1)]
}

/// The share of keys agreed on by the time since the last heal.
pub(super) fn convergence(summary: &RunSummary) -> String {
    let steps = &summary.convergence.steps;
    let end = steps.last().map_or(0.0, |step| step.after_ms).max(1.0);
    let title = "time since the last heal";
    let x = Axis { from: 0.0, to: end * 1.05, logarithmic: false, title, label: duration_label };
    let y =
        Axis { from: 0.0, to: 1.0, logarithmic: false, title: "keys agreed on (%)", label: percent_label };
    let mut plot = Plot::new(HALF_PAGE, x, y);
    // Each step holds until the next one, and the last to the edge.
    let ends = steps.iter().skip(1).map(|next| next.after_ms).chain([end * 1.05]);
    let line = |of: fn(&Rate) -> f64| -> Vec<(f64, f64)> {
        let corners = steps.iter().zip(ends.clone());
        corners.flat_map(|(step, end)| [(step.after_ms, of(&step.agreed)), (end, of(&step.agreed))]).collect()
    };
    plot.band(&line(|rate| rate.low), &line(|rate| rate.high), "band c2");
    plot.line(&line(|rate| rate.rate.unwrap_or(0.0)), "curve c2");
    plot.finish("half", "Keys agreed on by the time since the last heal")
}

/// How soon writes were visible: measured, with the monotone fit.
pub(super) fn visibility(summary: &RunSummary, curve: impl Fn(&LevelMetrics) -> &VisibilityCurve) -> String {
    let bins = || summary.levels.iter().flat_map(|level| &curve(level).bins);
    let fractions = bins().filter_map(|bin| bin.fresh.rate);
    let Some(mut plot) = freshness_plot(bins().map(|bin| bin.longest_ms), fractions) else {
        return NO_DATA.to_owned();
    };
    for (index, level) in summary.levels.iter().enumerate() {
        let bins = &curve(level).bins;
        draw_measured(&mut plot, bins.iter().map(|bin| (bin.longest_ms, &bin.fresh)), colour(index));
        let fit: Vec<_> = bins.iter().map(|bin| (bin.longest_ms, bin.fit)).collect();
        plot.line(&fit, &format!("curve {}", colour(index)));
    }
    plot.finish("half", "Fresh reads by the time since the last write")
}

/// How soon they were, and how soon they should have been by the delays of messages, without faults or during them.
pub(super) fn predicted(summary: &RunSummary, faults: bool) -> String {
    let curves = || summary.predictions.reads.iter().filter(move |reads| reads.faults == faults);
    let points = || curves().flat_map(|reads| &reads.curve);
    let fractions = points().map(|point| point.predicted.min(point.fresh.rate.unwrap_or(1.0)));
    let Some(mut plot) = freshness_plot(points().map(|point| point.longest_ms), fractions) else {
        return NO_DATA.to_owned();
    };
    for reads in curves() {
        let class =
            colour(summary.levels.iter().position(|metrics| metrics.level == reads.level).unwrap_or(0));
        let series = |of: fn(&FreshnessPoint) -> f64| {
            reads.curve.iter().map(move |point| (point.longest_ms, of(point)))
        };
        draw_measured(&mut plot, reads.curve.iter().map(|point| (point.longest_ms, &point.fresh)), class);
        plot.line(&series(|it| it.predicted).collect::<Vec<_>>(), &format!("curve dashed {class}"));
    }
    plot.finish("half", "Fresh reads by the time since the last write, measured and predicted")
}

/// An empty plot of the share of fresh reads by the time since the last write, as wide and high as they need.
fn freshness_plot(
    times: impl Iterator<Item = f64> + Clone,
    fractions: impl Iterator<Item = f64>,
) -> Option<Plot> {
    times.clone().next()?;
    let (from, to) = log_axis_bounds(times.clone().fold(f64::INFINITY, f64::min), times.fold(0.0, f64::max));
    let lowest = fractions.fold(1.0, f64::min);
    let floor = [0.95, 0.9, 0.8, 0.5].into_iter().find(|floor| *floor <= lowest - 0.002).unwrap_or(0.0);
    let title = "time since the last write";
    let x = Axis { from, to, logarithmic: true, title, label: duration_label };
    let y = Axis { from: floor, to: 1.0, logarithmic: false, title: "fresh reads (%)", label: percent_label };
    Some(Plot::new(HALF_PAGE, x, y))
}

/// Measured shares as dots, their intervals as a band.
fn draw_measured<'a>(plot: &mut Plot, rates: impl Iterator<Item = (f64, &'a Rate)> + Clone, class: &str) {
    let ends = |of: fn(&Rate) -> f64| rates.clone().map(|(x, rate)| (x, of(rate))).collect::<Vec<_>>();
    plot.band(&ends(|rate| rate.low), &ends(|rate| rate.high), &format!("band {class}"));
    for (x, rate) in rates {
        plot.dot((x, rate.rate.unwrap_or(0.0)), class);
    }
}

/// Latency by quantile, each nine taking as much space as the one before.
pub(super) fn spectrum(summary: &RunSummary, of: impl Fn(&LevelMetrics) -> &LatencyDistribution) -> String {
    // Reads and writes are drawn apart and on the same scales.
    let both = || summary.levels.iter().flat_map(|level| [&level.latency.reads, &level.latency.writes]);
    let points = || both().flat_map(|quantiles| &quantiles.spectrum);
    let Some(most) = points().map(|point| 1.0 / (1.0 - point.quantile)).reduce(f64::max) else {
        return NO_DATA.replace("read", "operation");
    };
    let (from, to) = log_axis_bounds(
        points().map(|point| point.ms).fold(f64::INFINITY, f64::min),
        points().map(|point| point.high_ms.unwrap_or(point.ms)).fold(0.0, f64::max),
    );
    let title = "share of operations that took no longer (%)";
    let x = Axis { from: 1.0, to: most.max(10.0), logarithmic: true, title, label: nines_label };
    let y = Axis { from, to, logarithmic: true, title: "", label: duration_label };
    let mut plot = Plot::new(HALF_PAGE, x, y);
    for (index, level) in summary.levels.iter().enumerate() {
        let points = || of(level).spectrum.iter().map(|point| (1.0 / (1.0 - point.quantile), point));
        let intervals = points().filter_map(|(x, point)| Some((x, point.low_ms, point.high_ms?)));
        let (low, high): (Vec<_>, Vec<_>) = intervals.map(|(x, low, high)| ((x, low), (x, high))).unzip();
        plot.band(&low, &high, &format!("band {}", colour(index)));
        let line: Vec<_> = points().map(|(x, point)| (x, point.ms)).collect();
        plot.line(&line, &format!("curve {}", colour(index)));
    }
    plot.finish("half", "Latency by quantile")
}

pub(super) fn missed_writes(summary: &RunSummary) -> String {
    let fractions = |level: &LevelMetrics| {
        let fractions = level.k_staleness.exceeding.iter().copied();
        fractions.take_while(|share| *share > 0.0).collect::<Vec<f64>>()
    };
    bars(summary, "acknowledged writes missed, more than", fractions)
}

pub(super) fn siblings(summary: &RunSummary) -> String {
    let fractions = |level: &LevelMetrics| {
        let reads = level.siblings.reads_by_count.iter();
        reads.map(|&reads| reads as f64 / level.reads.max(1) as f64).collect::<Vec<f64>>()
    };
    bars(summary, "values returned", fractions)
}

/// Groups of bars, one group per number from 0 and one bar per level, each with the interval of its share.
fn bars(summary: &RunSummary, title: &'static str, fractions: impl Fn(&LevelMetrics) -> Vec<f64>) -> String {
    let fractions: Vec<(Vec<f64>, u64)> =
        summary.levels.iter().map(|level| (fractions(level), level.reads)).collect();
    let groups = fractions.iter().map(|(fractions, _)| fractions.len()).max().unwrap_or(0);
    if groups == 0 {
        return NO_DATA.to_owned();
    }
    let highest = fractions.iter().flat_map(|(fractions, _)| fractions).copied().fold(0.001, f64::max);
    let to = (highest * 1.12).min(1.08);
    let x = Axis { from: -0.5, to: groups as f64 - 0.5, logarithmic: false, title, label: integer_label };
    let y = Axis { from: 0.0, to, logarithmic: false, title: "reads (%)", label: percent_label };
    let mut plot = Plot::new(HALF_PAGE, x, y);
    let group_width = plot.x(1.0) - plot.x(0.0);
    let bar_width = (group_width * 0.8 / fractions.len() as f64).min(46.0);
    for (index, (level, reads)) in fractions.iter().enumerate() {
        for (group, &share) in level.iter().enumerate() {
            let offset = (index as f64 - (fractions.len() as f64 - 1.0) / 2.0) * bar_width;
            let middle = plot.x(group as f64) + offset;
            plot.bar((middle - bar_width / 2.0 + 1.0, middle + bar_width / 2.0 - 1.0), share, colour(index));
            let (low, high) = wilson(share, *reads);
            let position = group as f64 + offset / group_width;
            plot.line(&[(position, low), (position, high)], "interval");
            let label = percent_digits(share);
            if label.len() as f64 * CHAR_WIDTH < bar_width + 4.0 {
                plot.text((middle, plot.y(high) - 5.0), "value", &label);
            }
        }
    }
    plot.finish("half", "Shares of reads as bars")
}

/// An axis of shares from nothing to a round one a little above `highest`.
pub(super) fn fraction_axis(title: &'static str, highest: f64) -> Axis {
    let highest = (highest * 1.1).clamp(0.01, 1.0);
    let step = round_step(highest / 4.0);
    let to = (step * libm::ceil(highest / step)).min(1.0);
    Axis { from: 0.0, to, logarithmic: false, title, label: percent_label }
}

/// Round ends of a logarithmic axis that holds two positive numbers, and at least a factor of ten.
pub(super) fn log_axis_bounds(shortest: f64, longest: f64) -> (f64, f64) {
    let from = if shortest.is_finite() { shortest.max(0.001) } else { 1.0 };
    let power = libm::pow(10.0, libm::floor(libm::log10(from)));
    let from = [5.0, 2.0].map(|step| step * power).into_iter().find(|step| *step <= from).unwrap_or(power);
    (from, round_step(longest.max(0.001)).max(from * 10.0))
}

pub(super) fn percent_label(share: f64) -> String {
    number_label(libm::round(share * 1e8) / 1e6)
}

/// Milliseconds in the unit that makes them short.
pub(super) fn duration_label(ms: f64) -> String {
    match ms {
        ..=0.0 => "0".to_owned(),
        ..0.999 => format!("{} µs", number_label(ms * 1000.0)),
        ..999.0 => format!("{} ms", number_label(ms)),
        _ => format!("{} s", number_label(ms / 1000.0)),
    }
}

/// One in so many left out, as the share that is not.
fn nines_label(one_in: f64) -> String {
    percent_label(1.0 - 1.0 / one_in)
}

/// A number as short as it can be written.
pub(super) fn number_label(value: f64) -> String {
    format!("{}", libm::round(value * 1e6) / 1e6)
}

/// Whole numbers; the places between them stay empty.
fn integer_label(value: f64) -> String {
    if (value - libm::round(value)).abs() < 1e-9 { format!("{value:.0}") } else { String::new() }
}
