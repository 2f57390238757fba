//! The report's figures other than the timelines: maps the summary's numbers to plots.

use super::plot::{Axis, CHAR_WIDTH, Plot, PlotSize, round_step};
use crate::metrics::{LatencyDistribution, LevelMetrics, Rate, VisibilityCurve, wilson};
use crate::predict::FreshnessPoint;
use crate::summary::RunSummary;
use crate::text::percent_digits;

/// The colour classes of the style sheet. Any further levels share the last.
const COLOURS: [&str; 5] = ["c0", "c1", "c2", "c3", "c4"];

/// The size of a half-page figure, which is drawn in one size only.
pub(super) const HALF_PAGE: PlotSize = PlotSize { width: 420.0, height: 290.0, top: 14.0 };

/// The placeholder for a figure without data.
const NO_DATA: &str = "<p class=\"nothing\">No read to show.</p>\n";

/// Returns the colour class of the level with this index.
pub(super) fn colour(index: usize) -> &'static str {
    COLOURS[index.min(COLOURS.len() - 1)]
}

/// Plots the fraction of converged keys against the time since the last heal.
pub(super) fn convergence(summary: &RunSummary) -> String {
    let steps = &summary.convergence.steps;
    let end = steps.last().map_or(0.0, |step| step.after_ms).max(1.0);
    let title = "time since the last heal";
    let x = Axis { from: 0.0, to: end * 1.05, logarithmic: false, title, label: duration_label };
    let y =
        Axis { from: 0.0, to: 1.0, logarithmic: false, title: "keys agreed on (%)", label: percent_label };
    let mut plot = Plot::new(HALF_PAGE, x, y);
    // Each step extends to the next one, and the last to the edge of the plot.
    let ends = steps.iter().skip(1).map(|next| next.after_ms).chain([end * 1.05]);
    let line = |of: fn(&Rate) -> f64| -> Vec<(f64, f64)> {
        let corners = steps.iter().zip(ends.clone());
        corners.flat_map(|(step, end)| [(step.after_ms, of(&step.agreed)), (end, of(&step.agreed))]).collect()
    };
    plot.band(&line(|rate| rate.low), &line(|rate| rate.high), "band c2");
    plot.line(&line(|rate| rate.rate.unwrap_or(0.0)), "curve c2");
    plot.finish("half", "Keys agreed on by the time since the last heal")
}

/// Plots t-visibility: the measured freshness against the time since the last write, with its monotone fit.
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

/// Plots measured t-visibility next to the prediction from message delays, for the periods with or without
/// faults.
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

/// Creates an empty plot of freshness against the time since the last write, with axes that fit the data.
/// Returns `None` if there is no data.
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

/// Draws measured fractions as dots, and their confidence intervals as a band.
fn draw_measured<'a>(plot: &mut Plot, rates: impl Iterator<Item = (f64, &'a Rate)> + Clone, class: &str) {
    let ends = |of: fn(&Rate) -> f64| rates.clone().map(|(x, rate)| (x, of(rate))).collect::<Vec<_>>();
    plot.band(&ends(|rate| rate.low), &ends(|rate| rate.high), &format!("band {class}"));
    for (x, rate) in rates {
        plot.dot((x, rate.rate.unwrap_or(0.0)), class);
    }
}

/// Plots latency by quantile, on a scale that gives each additional nine the same width.
pub(super) fn spectrum(summary: &RunSummary, of: impl Fn(&LevelMetrics) -> &LatencyDistribution) -> String {
    // Reads and writes are drawn in separate plots with the same scales.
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

/// Draws a grouped bar chart with one group per integer from 0 and one bar per level, each with its
/// confidence interval.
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

/// Returns an axis for fractions, from zero to a round value slightly above `highest`.
pub(super) fn fraction_axis(title: &'static str, highest: f64) -> Axis {
    let highest = (highest * 1.1).clamp(0.01, 1.0);
    let step = round_step(highest / 4.0);
    let to = (step * libm::ceil(highest / step)).min(1.0);
    Axis { from: 0.0, to, logarithmic: false, title, label: percent_label }
}

/// Returns round bounds for a logarithmic axis that includes both values and spans at least a factor of ten.
pub(super) fn log_axis_bounds(shortest: f64, longest: f64) -> (f64, f64) {
    let from = if shortest.is_finite() { shortest.max(0.001) } else { 1.0 };
    let power = libm::pow(10.0, libm::floor(libm::log10(from)));
    let from = [5.0, 2.0].map(|step| step * power).into_iter().find(|step| *step <= from).unwrap_or(power);
    (from, round_step(longest.max(0.001)).max(from * 10.0))
}

pub(super) fn percent_label(share: f64) -> String {
    number_label(libm::round(share * 1e8) / 1e6)
}

/// Formats milliseconds in the unit that gives the shortest text.
pub(super) fn duration_label(ms: f64) -> String {
    match ms {
        ..=0.0 => "0".to_owned(),
        ..0.999 => format!("{} µs", number_label(ms * 1000.0)),
        ..999.0 => format!("{} ms", number_label(ms)),
        _ => format!("{} s", number_label(ms / 1000.0)),
    }
}

/// Formats 1 / (1 - q) as the percentage q.
fn nines_label(one_in: f64) -> String {
    percent_label(1.0 - 1.0 / one_in)
}

/// Formats a number without trailing zeros.
pub(super) fn number_label(value: f64) -> String {
    format!("{}", libm::round(value * 1e6) / 1e6)
}

/// Formats integers, and leaves the ticks between them unlabelled.
fn integer_label(value: f64) -> String {
    if (value - libm::round(value)).abs() < 1e-9 { format!("{value:.0}") } else { String::new() }
}
