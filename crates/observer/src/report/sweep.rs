//! The HTML report of a sweep: the trade-off between staleness and latency under each condition, a curve for each
//! swept setting, and a table of all configurations. Every point and row is a single configuration.

use std::cmp::Reverse;

use chinwag_history::statistics::Rate;
use chinwag_history::text::{milliseconds, percent};
use maud::{Markup, Render as _, html};
use serde_json::{Value, json};

use super::chart::{categories, chart, fitted, merged, percentage};
use super::page::{Page, Section, figure, table, typeset};
use crate::sweep::{SweepCondition, SweepRow, SweepSummary, axis_name, group_by, is_choice};

/// The number of conditions whose panels are expanded when the page opens.
const EXPANDED_MAX: usize = 8;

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
    axes.sort_by_key(|&axis| !is_choice(&sweep.axes[axis]));
    let configurations = html! {
        p { (summary.legend().join(" ").replace(">=", "≥")) }
        div.dense { (panels(summary, results)) }
    };
    let reproduction = html! {
        pre { code { (info.command) } }
        h3 { "The experiment file" }
        pre { code { (info.file) } }
    };
    let mut sections = Vec::from_iter(summary.has_choices.then(|| trade_off(summary)));
    sections.extend(axes.into_iter().map(|axis| curves(summary, axis)));
    sections.extend([
        Section::new("All configurations", configurations),
        Section::new("Reproducing this sweep", reproduction),
        definitions(),
    ]);
    let page = Page {
        kind: "Sweep",
        title: info.name,
        facts: sweep.describe_sampling(),
        headline: Some(headline(summary)),
        sections,
        program: info.program,
        footer: html! {
            "Each configuration is a row of " code { "results.csv" } ", in the same directory."
        },
    };
    page.render().into_string()
}

fn headline(summary: &SweepSummary<'_>) -> Markup {
    let range = |rate: fn(&SweepRow<'_>) -> Option<f64>| {
        let [lowest, highest] =
            [f64::min, f64::max].map(|pick| percent(summary.rows().filter_map(rate).reduce(pick)));
        if lowest == highest {
            typeset(&lowest)
        } else {
            format!("{} to {}", typeset(&lowest), typeset(&highest))
        }
    };
    html! {
        p.lead { "Stale reads: " (range(|row| row.point.stale.rate)) }
        p.under {
            "Failed requests: " (range(|row| row.failed.rate))
            ". These figures are the lowest and the highest of any configuration."
        }
    }
}

/// Renders one collapsible panel for each condition.
fn panels(summary: &SweepSummary<'_>, body: impl Fn(&SweepCondition<'_>) -> Markup) -> Markup {
    html! {
        @for (index, condition) in summary.conditions.iter().enumerate() {
            @if condition.name.is_empty() {
                (body(condition))
            } @else {
                details open[index < EXPANDED_MAX] { summary { (condition.name) } (body(condition)) }
            }
        }
    }
}

fn trade_off(summary: &SweepSummary<'_>) -> Section {
    let body = html! {
        p {
            "Each point is one choice of replication settings, with the 95\u{a0}% interval of its stale \
             reads. The Pareto-optimal choices are labeled where there is room, and tooltips name all \
             choices. Each panel has its own scales."
        }
        (panels(summary, pareto_chart))
    };
    Section::new("Staleness and latency", body)
}

fn pareto_chart(condition: &SweepCondition<'_>) -> Markup {
    const STATUSES: [&str; 2] = ["Pareto-optimal", "other"];
    let points = || {
        condition.rows.iter().filter_map(|row| Some((row, row.mean_ms?.mean, estimate(&row.point.stale)?)))
    };
    let rows = points().map(|(row, latency, [stale, low, high])| {
        let status = STATUSES[usize::from(!row.is_pareto_optimal)];
        json!([row.name, status, latency, stale, low, high, row.failed.rate.map(percentage)])
    });
    let x = fitted("latency (ms)", "mean latency per request (ms)", points().map(|(_, latency, _)| latency));
    // The axis reaches down to a single stale read, so that small rates are not drawn on top of zero.
    let resolutions = points().map(|(row, ..)| 100.0 / row.point.stale.n as f64);
    let y = fitted("stale (%)", "stale reads (%)", points().flat_map(|(.., stale)| stale).chain(resolutions));
    let status = categories("status", &STATUSES);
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
    let labels = json!({
        "transform": [
            { "filter": { "field": "status", "equal": STATUSES[0] } },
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
    chart(
        format!("Trade-off {}", condition.name).trim_end(),
        &["choice", "status", "latency (ms)", "stale (%)", "low (%)", "high (%)", "failed (%)"],
        rows,
        json!({ "height": 300, "encoding": { "x": x, "y": y }, "layer": [error_bars(), dots, labels] }),
    )
}

/// Returns a rate and the bounds of its interval in percent, or `None` without trials.
fn estimate(rate: &Rate) -> Option<[f64; 3]> {
    Some([rate.rate?, rate.low, rate.high].map(percentage))
}

fn error_bars() -> Value {
    let encoding = json!({ "y": { "field": "low (%)" }, "y2": { "field": "high (%)" } });
    json!({ "mark": { "type": "rule", "opacity": 0.4 }, "encoding": encoding })
}

/// Plots each metric over the values of one axis. Another replication setting distinguishes the lines, and the
/// reader selects the values of the remaining settings.
fn curves(summary: &SweepSummary<'_>, axis: usize) -> Section {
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

    let mut base = json!({ "encoding": {
        "x": { "field": "value", "type": "ordinal", "title": name, "sort": null,
               "scale": { "type": "point", "domain": names(&value) }, "axis": { "labelAngle": 0, "labelOverlap": true } },
    }});
    if series.is_some() {
        base["encoding"]["color"] = categories("line", &names(&line));
    }
    if !fixed.is_empty() {
        let fullest = group_by(summary.rows(), |row| slice(row))
            .into_iter()
            .min_by_key(|(_, rows)| Reverse(rows.len()));
        let menu = json!({ "input": "select", "options": names(&slice), "name": "with" });
        base["params"] = json!([{ "name": "slice", "value": fullest.map(|(name, _)| name), "bind": menu }]);
        base["transform"] = json!([{ "filter": "datum['other settings'] === slice" }]);
    }
    let plot =
        |metric: &str, columns: &[&str], figures: fn(&SweepRow<'_>) -> Option<Vec<f64>>, extra: Value| {
            let rows = summary.rows().map(|row| {
                let figures = figures(row).unwrap_or_default();
                let figures = (0..columns.len()).map(|index| json!(figures.get(index)));
                [value(row), line(row), slice(row)].into_iter().map(Value::from).chain(figures).collect()
            });
            let y = fitted(columns[0], columns[0], summary.rows().filter_map(figures).flatten());
            let layers = json!([extra, { "mark": { "type": "line", "point": { "size": 45 } } }]);
            let spec = merged(base.clone(), json!({ "encoding": { "y": y }, "layer": layers }));
            let columns = [&["value", "line", "other settings"], columns].concat();
            figure(metric, chart(&format!("{metric} by {name}"), &columns, rows, spec))
        };
    let times = ["response time (ms)", "service time (ms)"];
    let service = || json!({ "mark": { "type": "line", "strokeDash": [4, 3] }, "encoding": { "y": { "field": times[1] } } });
    let plots = [
        plot(
            "Stale reads",
            &["stale (%)", "low (%)", "high (%)"],
            |row| estimate(&row.point.stale).map(Vec::from),
            error_bars(),
        ),
        plot(
            "Failed requests",
            &["failed (%)", "low (%)", "high (%)"],
            |row| estimate(&row.failed).map(Vec::from),
            error_bars(),
        ),
        plot(
            "Mean read latency",
            &times,
            |row| Some(vec![row.point.measured.read.mean_ms?, row.point.measured.read_service.mean_ms?]),
            service(),
        ),
        plot(
            "Mean write latency",
            &times,
            |row| Some(vec![row.point.measured.write.mean_ms?, row.point.measured.write_service.mean_ms?]),
            service(),
        ),
    ];
    let body = html! {
        p.note {
            "Vertical bars are 95\u{a0}% intervals. Dashed lines show service time where it differs from \
             response time."
        }
        div.pair { @for plot in plots { (plot) } }
    };
    Section::new(&format!("Effect of {name}"), body)
}

fn results(condition: &SweepCondition<'_>) -> Markup {
    let rows = condition.rows.iter().map(|row| {
        let margin =
            row.mean_ms.and_then(|it| it.margin).map(|margin| format!(" ± {}", milliseconds(Some(margin))));
        let mean = milliseconds(row.mean_ms.map(|it| it.mean)) + &margin.unwrap_or_default();
        let increase = row.increase.map_or_else(|| "-".to_owned(), |it| it.to_string());
        (row.marked_name(), row.cells().iter().chain([&mean, &increase]).map(|cell| typeset(cell)).collect())
    });
    table("", &[&SweepRow::HEADINGS[..], &["mean latency", "change in stale reads"]].concat(), rows)
}

fn definitions() -> Section {
    let terms = [
        (
            "Stale read",
            "A successful read that missed a write which was acknowledged before the read was sent.",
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
