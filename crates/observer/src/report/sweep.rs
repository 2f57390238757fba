//! The HTML report of a sweep: the trade-off between staleness and latency, a table of all configurations, and
//! curves over the swept settings that have an effect. Every point and row is a single configuration.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use maud::{Html, ToHtml as _, html};
use serde_json::{Value, json};

use super::chart::{self, categories, chart, fitted, merged, percentage};
use super::page::{Page, Section, figure, table, typeset};
use super::{phases, reproduce};
use crate::measures::{Figure, Measure, Unit};
use crate::sweep::{SweepCondition, SweepResults, SweepRow, SweepSummary, axis_name, group_by, is_choice};

/// The most configurations that the chart of the phases can distinguish.
const CHARTED_MAX: usize = 8;

/// The number of conditions whose panels are expanded when the page opens.
const EXPANDED_MAX: usize = 8;

/// The factor by which a figure must change along a setting, beyond its intervals, to get a chart.
const EFFECT_RATIO_MIN: f64 = 1.25;

/// The measures that are plotted over the swept settings.
const CURVES: [Measure; 8] = [
    Measure::Stale,
    Measure::Lost,
    Measure::FreshAfterMs,
    Measure::AgeP99Ms,
    Measure::ReadP99Ms,
    Measure::WriteP99Ms,
    Measure::Failed,
    Measure::RecoveryMs,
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
        p {
            (summary.legend().join(" ").replace(">=", "≥"))
            " The change in stale reads is the difference from the row above, compared seed by seed."
        }
        div.dense { (panels(summary)) }
    };
    let reproduction = html! {
        pre { code { (info.command) } }
        h3 { "The experiment file" }
        pre { code { (info.file) } }
    };
    let mut sections = vec![trade_off(summary), Section::new("All configurations", configurations)];
    sections.extend(axes.into_iter().filter_map(|axis| curves(summary, axis)));
    sections.extend([Section::new("Reproducing this sweep", reproduction), reproduce::definitions()]);
    let names = Vec::from_iter(sweep.points.iter().map(|point| sweep.name(point)));
    let charted =
        Vec::from_iter(names.iter().zip(&sweep.points).map(|(name, point)| (name.as_str(), &point.results)));
    let headline = html! {
        p.conclusion { (summary.conclusion()) }
        @if charted.len() <= CHARTED_MAX { (phases::phase_chart(&charted)) }
        p { (sweep.describe_conditions()) }
    };
    let page = Page {
        kind: "Sweep",
        title: info.name,
        facts: sweep.describe_sampling(),
        headline: Some(headline),
        sections,
        program: info.program,
        footer: html! {
            "All figures are in " code { "results.csv" } ", in the same directory."
        },
    };
    page.to_html().into_string()
}

/// Renders one collapsible panel for each condition.
fn panels(summary: &SweepSummary<'_>) -> Html {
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
             choices are labeled where there is room, and tooltips name all points. A choice is Pareto-optimal unless another \
             is better in one measure, no worse in the other, and neither fails nor loses significantly more."
        }
        (pareto_chart(summary))
    };
    Section::new("Staleness and latency", body)
}

fn pareto_chart(summary: &SweepSummary<'_>) -> Html {
    const STATUSES: [&str; 2] = ["Pareto-optimal", "other"];
    let points = || {
        summary
            .conditions
            .iter()
            .flat_map(|condition| condition.rows.iter().map(|row| (row, &condition.name)))
            .filter_map(|(row, condition)| {
                let [stale, low, high] = plotted(row, Measure::Stale);
                Some((row, condition, row.figure(Measure::MeanMs).value?, [stale?, low?, high?]))
            })
    };
    let rows = points().map(|(row, condition, latency, [stale, low, high])| {
        let status = STATUSES[usize::from(!row.is_pareto_optimal)];
        json!([row.name, condition, status, latency, stale, low, high, plotted(row, Measure::Failed)[0]])
    });
    let x = fitted("latency (ms)", "mean latency per request (ms)", points().map(|(.., latency, _)| latency));
    // The axis reaches down to a single stale read, so that small rates are not drawn on top of zero.
    let resolutions = points().map(|(row, ..)| 100.0 / row.figure(Measure::Stale).n as f64);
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
    chart::menu("with", "other settings", options, selected)
}

/// Returns a figure and the bounds of its interval, with rates in percent. A figure that is only a lower bound has no value.
fn plotted(row: &SweepRow<'_>, measure: Measure) -> [Option<f64>; 3] {
    let Figure { value, low, high, is_lower_bound, .. } = row.figure(measure);
    match measure.unit() {
        // The ages of probes depend on their planned delays.
        _ if measure == Measure::AgeP99Ms && row.point.results.visibility.is_some() => [None; 3],
        Unit::Ratio => [value, low, high].map(|fraction| fraction.map(percentage)),
        _ if is_lower_bound => [None, value, None],
        _ => [value, low.filter(|_| high.is_some() || value.is_none()), high],
    }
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
    metrics.retain(|&measure| {
        lines.iter().any(|(_, rows)| shows_an_effect(rows.iter().map(|row| plotted(row, measure))))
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
    let plot = |measure: Measure| {
        let title = measure.label();
        let column = if measure.unit() == Unit::Ratio { "rate (%)" } else { "time (ms)" };
        let figures = |row: &SweepRow<'_>| plotted(row, measure);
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

fn results(summary: &SweepSummary<'_>, condition: &SweepCondition<'_>) -> Html {
    let mut tables = summary.tables(condition);
    let (headings, rows) = &mut tables[0];
    headings.push("change in stale reads (pp)".to_owned());
    for (row, cells) in rows {
        cells.push(row.increase.map_or_else(|| "-".to_owned(), |it| it.to_string()));
    }
    let typeset_row = |(row, cells): (&SweepRow<'_>, Vec<String>)| {
        (row.marked_name(), Vec::from_iter(cells.iter().map(|cell| typeset(cell))))
    };
    html! { @for (headings, rows) in tables { (table("", &headings, rows.into_iter().map(typeset_row))) } }
}
