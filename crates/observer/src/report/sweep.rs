//! The HTML report of a sweep: the trade-off between staleness and latency, a table of all configurations, and
//! curves over the swept settings that have an effect. Every point and row is a single configuration.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use chinwag_history::statistics::Rate;
use chinwag_history::text::milliseconds;
use maud::{Markup, Render as _, html};
use serde_json::{Value, json};

use super::chart::{categories, chart, fitted, merged, percentage};
use super::page::{Page, Section, figure, table, typeset};
use crate::sweep::{
    FRESH_99, LatencyStats, SweepCondition, SweepResults, SweepRow, SweepSummary, axis_name, group_by,
    is_choice,
};

/// The number of conditions whose panels are expanded when the page opens.
const EXPANDED_MAX: usize = 8;

/// The factor by which a figure must change along a setting, beyond its intervals, to get a chart.
const EFFECT_RATIO_MIN: f64 = 1.25;

/// A chart of one figure over a swept setting.
struct CurveMetric {
    title: &'static str,
    /// The figure's name and unit.
    column: &'static str,
    /// Returns the figure, and the lower and the upper bound of its interval.
    figures: fn(&SweepRow<'_>) -> [Option<f64>; 3],
}

const CURVES: [CurveMetric; 6] = [
    CurveMetric { title: "Stale reads", column: "stale (%)", figures: |row| rate_figures(&row.point.stale) },
    CurveMetric {
        title: "Time until 99 % of reads are fresh",
        column: "t-visibility (ms)",
        figures: visibility_figures,
    },
    CurveMetric { title: "Age of reads, p99", column: "age (ms)", figures: age_figures },
    CurveMetric {
        title: "Read latency, p99",
        column: "response time (ms)",
        figures: |row| p99_figures(&row.point.measured.read),
    },
    CurveMetric {
        title: "Write latency, p99",
        column: "response time (ms)",
        figures: |row| p99_figures(&row.point.measured.write),
    },
    CurveMetric { title: "Failed requests", column: "failed (%)", figures: |row| rate_figures(&row.failed) },
];

/// The metadata that a sweep's report shows next to the results.
#[derive(Debug, Clone, Copy)]
pub struct SweepInfo<'a> {
    /// The sweep's name.
    pub name: &'a str,
    /// The command that reproduces the sweep.
    pub command: &'a str,
    /// The contents of the sweep's TOML file.
    pub file: &'a str,
    /// The program that writes the report, with its version.
    pub program: &'a str,
}

/// Renders a sweep's results as the contents of its `report.html`.
#[must_use]
pub fn sweep_report(summary: &SweepSummary<'_>, info: SweepInfo<'_>) -> String {
    let sweep = summary.results;
    let mut axes: Vec<usize> = (0..sweep.axes.len()).collect();
    axes.sort_by_key(|&axis| NumericAxis::of(sweep, axis).is_none());
    let configurations = html! {
        p { (summary.legend().join(" ").replace(">=", "≥")) }
        div.dense { (panels(summary)) }
    };
    let reproduction = html! {
        pre { code { (info.command) } }
        h3 { "The experiment file" }
        pre { code { (info.file) } }
    };
    let mut sections = vec![trade_off(summary), Section::new("All configurations", configurations)];
    sections.extend(axes.into_iter().filter_map(|axis| curves(summary, axis)));
    sections.extend([Section::new("Reproducing this sweep", reproduction), definitions()]);
    let page = Page {
        kind: "Sweep",
        title: info.name,
        facts: sweep.describe_sampling(),
        headline: Some(html! { p.conclusion { (summary.conclusion()) } p { (sweep.describe_conditions()) } }),
        sections,
        program: info.program,
        footer: html! {
            "Each configuration is a row of " code { "results.csv" } ", in the same directory."
        },
    };
    page.render().into_string()
}

/// Renders one collapsible panel for each condition.
fn panels(summary: &SweepSummary<'_>) -> Markup {
    html! {
        @for (index, condition) in summary.conditions.iter().enumerate() {
            @if condition.name.is_empty() {
                (results(summary, condition))
            } @else {
                details open[index < EXPANDED_MAX] { summary { (condition.name) } (results(summary, condition)) }
            }
        }
    }
}

fn trade_off(summary: &SweepSummary<'_>) -> Section {
    let body = html! {
        p {
            "Each point is one configuration, with the 95\u{a0}% interval of its stale reads. The Pareto-optimal \
             choices are labeled where there is room, and tooltips name all points."
        }
        (pareto_chart(summary))
    };
    Section::new("Staleness and latency", body)
}

fn pareto_chart(summary: &SweepSummary<'_>) -> Markup {
    const STATUSES: [&str; 2] = ["Pareto-optimal", "other"];
    let points = || {
        summary
            .conditions
            .iter()
            .flat_map(|condition| condition.rows.iter().map(|row| (row, &condition.name)))
            .filter_map(|(row, condition)| {
                Some((row, condition, row.mean_ms?.mean, estimate(&row.point.stale)?))
            })
    };
    let rows = points().map(|(row, condition, latency, [stale, low, high])| {
        let status = STATUSES[usize::from(!row.is_pareto_optimal)];
        json!([row.name, condition, status, latency, stale, low, high, row.failed.rate.map(percentage)])
    });
    let x = fitted("latency (ms)", "mean latency per request (ms)", points().map(|(.., latency, _)| latency));
    // The axis reaches down to a single stale read, so that small rates are not drawn on top of zero.
    let resolutions = points().map(|(row, ..)| 100.0 / row.point.stale.n as f64);
    let y = fitted("stale (%)", "stale reads (%)", points().flat_map(|(.., stale)| stale).chain(resolutions));
    let mut status = categories("status", &STATUSES);
    if !summary.has_choices {
        status["legend"] = Value::Null;
    }
    let color = merged(status.clone(), json!({ "scale": { "range": ["#d55e00", "#8a8f98"] } }));

    // The area to the left of a Pareto-optimal point is empty, so a label goes there if it fits and does not
    // touch the previous point. Otherwise the label goes to the right, or is hidden if it would touch the next.
    let touches = |field| {
        format!(
            "isValid(datum.{field}) && abs(scale('y', datum.{field}) - scale('y', datum['stale (%)'])) < 12"
        )
    };
    let is_right =
        format!("({} || scale('x', datum['latency (ms)']) < 7 * length(datum.choice) + 10)", touches("lag"));
    let neighbors = ["lag", "lead"].map(|op| json!({ "op": op, "field": "stale (%)", "as": op }));
    let labeled = if summary.has_choices && points().count() > 5 { &STATUSES[..1] } else { &STATUSES };
    let labels = json!({
        "transform": [
            { "filter": { "field": "status", "oneOf": labeled } },
            { "window": neighbors, "sort": [{ "field": "latency (ms)" }] },
        ],
        "mark": {
            "type": "text",
            "align": { "expr": format!("{is_right} ? 'left' : 'right'") },
            "dx": { "expr": format!("{is_right} ? 8 : -8") },
            "dy": { "expr": "datum['stale (%)'] ? 0 : -7" },
            "fillOpacity": { "expr": format!("{is_right} && {} ? 0 : 1", touches("lead")) },
        },
        "encoding": { "text": { "field": "choice" } },
    });
    let dots = json!({
        "mark": { "type": "point", "filled": true, "size": 60, "opacity": 1 },
        "encoding": { "color": color, "shape": status, "order": { "field": "status", "sort": "descending" } },
    });
    let layers = [error_bars("low (%)", "high (%)"), dots, labels];
    let mut spec = json!({ "height": 300, "encoding": { "x": x, "y": y }, "layer": layers });
    if let names @ [first, _, ..] = &Vec::from_iter(summary.conditions.iter().map(|it| it.name.clone()))[..] {
        spec = merged(spec, menu(names, first));
    }
    let columns = [
        "choice",
        "other settings",
        "status",
        "latency (ms)",
        "stale (%)",
        "low (%)",
        "high (%)",
        "failed (%)",
    ];
    chart("Trade-off", &columns, rows, spec)
}

/// Returns the part of a chart that lets the reader select one value of the column `other settings`.
fn menu(options: &[String], selected: &str) -> Value {
    json!({
        "params": [{ "name": "slice", "value": selected, "bind": { "input": "select", "options": options, "name": "with" } }],
        "transform": [{ "filter": "datum['other settings'] === slice" }],
    })
}

/// Returns a rate and the bounds of its interval in percent, or `None` without trials.
fn estimate(rate: &Rate) -> Option<[f64; 3]> {
    Some([rate.rate?, rate.low, rate.high].map(percentage))
}

fn p99_figures(latency: &LatencyStats) -> [Option<f64>; 3] {
    if latency.p99_is_lower_bound { [None, latency.p99_ms, None] } else { [latency.p99_ms, None, None] }
}

fn rate_figures(rate: &Rate) -> [Option<f64>; 3] {
    estimate(rate).map_or([None; 3], |figures| figures.map(Some))
}

/// Returns the time until 99 % of probes were fresh. An interval with only an upper bound begins at 0.
fn visibility_figures(row: &SweepRow<'_>) -> [Option<f64>; 3] {
    let curve = row.point.measured.visibility.as_ref();
    let Some(reached) = curve.and_then(|curve| curve.reached.get(FRESH_99)) else { return [None; 3] };
    [reached.t_ms, reached.low_ms.or_else(|| reached.high_ms.map(|_| 0.0)), reached.high_ms]
}

/// Returns the 99th percentile of the age of reads, except for probes, whose ages depend on their planned delays.
fn age_figures(row: &SweepRow<'_>) -> [Option<f64>; 3] {
    let measured = &row.point.measured;
    if measured.visibility.is_some() { [None; 3] } else { [measured.age.p99_ms, None, None] }
}

/// Returns true if a line has at least three points, two of which clearly differ. The table suffices for others.
fn shows_an_effect(points: impl Iterator<Item = [Option<f64>; 3]>) -> bool {
    let known = Vec::from_iter(points.filter(|point| *point != [None; 3]));
    let highest = known.iter().filter_map(|&[figure, low, _]| low.or(figure)).fold(0.0, f64::max);
    let lowest = known.iter().filter_map(|&[figure, _, high]| high.or(figure)).fold(f64::INFINITY, f64::min);
    known.len() >= 3 && highest > lowest * EFFECT_RATIO_MIN
}

fn error_bars(low: &str, high: &str) -> Value {
    let encoding = json!({ "y": { "field": low }, "y2": { "field": high } });
    let has_bounds = json!({ "filter": format!("isValid(datum['{high}'])") });
    json!({ "transform": [has_bounds], "mark": { "type": "rule", "opacity": 0.4 }, "encoding": encoding })
}

/// The values of a swept setting as numbers.
struct NumericAxis<'a> {
    /// The number that each value stands for.
    positions: BTreeMap<&'a str, f64>,
    /// The suffix of the axis title.
    unit: &'static str,
}

impl<'a> NumericAxis<'a> {
    /// Returns `None` unless the values are numbers or durations, or tables that differ in one such field.
    fn of(sweep: &'a SweepResults, axis: usize) -> Option<Self> {
        let values = || sweep.points.iter().map(|point| point.values[axis].as_str());
        let fields = |value: &'a str| value.split(['{', '}', '(', ')', ',', '=', ':', '"']).map(str::trim);
        let varying_field = |value| {
            let varies = |&(index, field): &(usize, &str)| {
                values().any(|other| fields(other).nth(index) != Some(field))
            };
            let mut varying = fields(value).enumerate().filter(varies);
            varying.next().filter(|_| varying.next().is_none()).map(|(_, field)| field)
        };
        let parse_all = |unit, parse: fn(&str) -> Option<f64>| {
            let distinct = BTreeSet::from_iter(values()).into_iter();
            let positions = distinct.map(|value| Some((value, parse(varying_field(value)?)?)));
            Some(Self { positions: positions.collect::<Option<_>>()?, unit })
        };
        parse_all("", |text| text.parse().ok().filter(|number| *number >= 0.0)).or_else(|| {
            parse_all(" (ms)", |text| Some(humantime::parse_duration(text).ok()?.as_nanos() as f64 / 1e6))
        })
    }

    /// Encodes the column `value`, with a tick at each swept value.
    fn encoding(&self, name: &str) -> Value {
        let mut ticks = Vec::from_iter(self.positions.values().copied());
        ticks.sort_by(f64::total_cmp);
        let axis =
            json!({ "values": ticks, "labelExpr": "format(datum.value, ',~r')", "labelOverlap": "greedy" });
        merged(fitted("value", &format!("{name}{}", self.unit), ticks), json!({ "axis": axis }))
    }
}

/// Plots the metrics that one axis affects, if any. Another replication setting distinguishes the lines, and the
/// reader selects the values of the remaining settings.
fn curves(summary: &SweepSummary<'_>, axis: usize) -> Option<Section> {
    let sweep = summary.results;
    let name = axis_name(&sweep.axes[axis]);
    let mut fixed: Vec<usize> = (0..sweep.axes.len()).filter(|&other| other != axis).collect();
    let series = fixed.iter().copied().max_by_key(|&other| is_choice(&sweep.axes[other]));
    fixed.retain(|&other| Some(other) != series);
    let names = |name: &dyn Fn(&SweepRow<'_>) -> String| -> Vec<String> {
        group_by(summary.rows(), |row| name(row)).into_iter().map(|(name, _)| name).collect()
    };
    let value = |row: &SweepRow<'_>| row.point.values[axis].clone();
    let line = |row: &SweepRow<'_>| sweep.label(row.point, series.as_slice());
    let slice = |row: &SweepRow<'_>| sweep.label(row.point, &fixed);

    let lines = group_by(summary.rows(), |row| {
        sweep.label(row.point, &Vec::from_iter(fixed.iter().copied().chain(series)))
    });
    let mut metrics = Vec::from(CURVES);
    metrics.retain(|metric| {
        lines.iter().any(|(_, rows)| shows_an_effect(rows.iter().map(|row| (metric.figures)(row))))
    });
    if metrics.is_empty() {
        return None;
    }
    let numeric = NumericAxis::of(sweep, axis);
    let x = match &numeric {
        Some(numeric) => numeric.encoding(name),
        None => json!({
            "field": "value", "type": "ordinal", "title": name, "sort": null,
            "scale": { "type": "point", "domain": names(&value) },
            "axis": { "labelAngle": 0, "labelOverlap": true },
        }),
    };
    let mut base = json!({ "encoding": { "x": x } });
    if series.is_some() {
        base["encoding"]["color"] = categories("line", &names(&line));
    }
    if !fixed.is_empty() {
        let fullest = group_by(summary.rows(), |row| slice(row))
            .into_iter()
            .min_by_key(|(_, rows)| Reverse(rows.len()));
        base = merged(base, menu(&names(&slice), &fullest.map(|(name, _)| name).unwrap_or_default()));
    }
    let plot = |CurveMetric { title, column, figures }| {
        let known = || summary.rows().flat_map(figures).flatten();
        let rows = summary.rows().map(|row| {
            let value = value(row);
            let x =
                numeric.as_ref().map_or_else(|| json!(value), |numeric| json!(numeric.positions[&*value]));
            let [figure, low, high] = figures(row);
            json!([x, line(row), slice(row), figure, low, high])
        });
        let lower_bounds = json!({
            "transform": [{ "filter": "isValid(datum.low) && !isValid(datum.high)" }],
            "mark": { "type": "point", "shape": "triangle-up" },
            "encoding": { "y": { "field": "low" } },
        });
        let curve = json!({ "mark": { "type": "line", "point": { "size": 45 } } });
        let layers = json!([error_bars("low", "high"), curve, lower_bounds]);
        let spec = merged(
            base.clone(),
            json!({ "encoding": { "y": fitted(column, column, known()) }, "layer": layers }),
        );
        let columns = ["value", "line", "other settings", column, "low", "high"];
        figure(title, chart(&format!("{title} by {name}"), &columns, rows, spec))
    };
    let body = html! {
        div.pair { @for metric in metrics { (plot(metric)) } }
        p.note {
            "Vertical bars are 95\u{a0}% intervals. A bar without a point gives only an upper bound, and a \
             triangle is a lower bound. A figure is missing if there were too few requests."
        }
    };
    Some(Section::new(&format!("Effect of {name}"), body))
}

fn results(summary: &SweepSummary<'_>, condition: &SweepCondition<'_>) -> Markup {
    let rows = condition.rows.iter().map(|row| {
        let margin =
            row.mean_ms.and_then(|it| it.margin).map(|margin| format!(" ± {}", milliseconds(Some(margin))));
        let mean = milliseconds(row.mean_ms.map(|it| it.mean)) + &margin.unwrap_or_default();
        let increase = row.increase.map_or_else(|| "-".to_owned(), |it| it.to_string());
        (
            row.marked_name(),
            summary.cells(row).iter().chain([&mean, &increase]).map(|cell| typeset(cell)).collect(),
        )
    });
    let read_rows = condition
        .rows
        .iter()
        .map(|row| (row.marked_name(), summary.read_cells(row).iter().map(|cell| typeset(cell)).collect()));
    html! {
        (table("", &[&summary.headings()[..], &["mean latency", "change in stale reads"]].concat(), rows))
        (table("", &summary.read_headings(), read_rows))
    }
}

fn definitions() -> Section {
    let terms = [
        (
            "Stale read",
            "A successful read that missed a write which was acknowledged before the read was sent.",
        ),
        (
            "Fresh after (t-visibility)",
            "The time after a write's acknowledgment from which the given share of reads see that write. Only \
             probes measure this time.",
        ),
        (
            "Age",
            "The time from the acknowledgment of the oldest missed write to the read. A fresh read has the age 0.",
        ),
        (
            "Failed request",
            "A read or write that was rejected or timed out. A failed read is neither stale nor fresh.",
        ),
        (
            "Unsent",
            "Operations that were still waiting for their client when a run ended. No other figure includes them.",
        ),
        (
            "Latency",
            "Response time counts from the scheduled send time, so it includes the wait for the client's earlier requests. \
             Service time counts from the actual send time. Both include timeouts, and exclude rejected requests.",
        ),
        (
            "Pareto-optimal (*)",
            "No other choice under the same condition beats this choice. One choice beats another if it is \
             better in stale reads or in latency, is no worse in the other measure, and does not fail \
             significantly more requests. Choices whose intervals overlap may change places with more seeds.",
        ),
        (
            "Intervals",
            "All intervals have 95\u{a0}% confidence. For a rate, two intervals are computed, and the wider \
             one is shown: the Wilson interval, which treats requests as independent, and the Student's t \
             interval, which treats each seed as one sample. In a sweep with a precision, the interval of \
             stale reads has the requested width, or is wider if the precision was not reached.",
        ),
        (
            "Change in stale reads",
            "The difference from the row above in percentage points, compared seed by seed.",
        ),
    ];
    let body = html! { dl.terms { @for (term, meaning) in terms { dt { (term) } dd { (meaning) } } } };
    Section::new("Definitions", body)
}
