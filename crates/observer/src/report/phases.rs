//! The opening of every report: a chart that compares the phases, and the table of the main figures.

use maud::{Html, ToHtml, html};
use serde_json::json;

use super::chart::{categories, chart, linear, menu, merged, percentage};
use super::page::{table, titled_figure, typeset};
use crate::measures::{Measure, ResultTable};
use crate::overview::{Detail, INTERVALS_NOTE, SideBySide};
use crate::summary::Phase;

/// The measures that the reader can select in the chart, if some request counts for them.
const CHARTED: [Measure; 5] =
    [Measure::Stale, Measure::Lost, Measure::Failed, Measure::DeletedReads, Measure::SiblingReads];
/// The height of one bar with its gap, in pixels.
const BAR_HEIGHT: usize = 14;

/// Draws a bar with an error bar for each phase of each configuration. Draws nothing if all rates are zero.
pub(super) fn phase_chart(configurations: &[(&str, &ResultTable)]) -> Html {
    let tables = || configurations.iter().map(|&(_, table)| table);
    let measures =
        Vec::from_iter(CHARTED.into_iter().filter(|&it| tables().any(|table| table.figure(it).has_hits())));
    let Some(first) = measures.first() else { return Html::default() };
    let phases = ResultTable::shared_phases(tables());
    let periods = Vec::from_iter(phases.iter().map(Phase::label).chain(["whole run".to_owned()]));
    let mut rows = Vec::new();
    for &measure in &measures {
        for (index, period) in periods.iter().enumerate() {
            for (name, table) in configurations {
                let figure = table.all_seeds.get(measure, (index < phases.len()).then_some(index));
                let Some(rate) = figure.map(|it| it.rate()).filter(|rate| rate.n > 0) else { continue };
                let [value, low, high] = [rate.rate.unwrap_or(0.0), rate.low, rate.high].map(percentage);
                rows.push(json!([measure.label(), period, name, value, low, high, rate.count, rate.n]));
            }
        }
    }
    let columns @ [_, _, _, value, low, high, ..] =
        ["measure", "phase", "configuration", "rate (%)", "low (%)", "high (%)", "count", "out of"];
    let names = Vec::from_iter(configurations.iter().map(|&(name, _)| name));
    let mut spec = json!({
        "height": periods.len() * (names.len() + 1) * BAR_HEIGHT,
        "title": { "text": { "expr": "slice + ' (%)'" }, "orient": "bottom", "fontSize": 12, "fontWeight": 400 },
        "encoding": {
            "y": { "field": "phase", "scale": { "domain": periods }, "axis": { "title": null, "labelLimit": 260 } },
            "yOffset": { "field": "configuration", "scale": { "domain": names } },
            "x": merged(linear(value, value), json!({ "title": null })),
        },
        "layer": [
            { "mark": "bar", "encoding": { "color": merged(categories("configuration", &names), json!({ "legend": { "orient": "top" } })) } },
            { "mark": "rule", "encoding": { "x": { "field": low }, "x2": { "field": high } } },
        ],
    });
    spec = merged(
        spec,
        menu("show ", "measure", &Vec::from_iter(measures.iter().map(|it| it.label())), first.label()),
    );
    let scope = if tables().all(|table| table.seeds.len() > 1) {
        "over the seeds."
    } else {
        "for independent requests. Other seeds may give results outside them."
    };
    let caption = format!(" The lines are 95\u{a0}% confidence intervals {scope}");
    titled_figure("Rates by phase.", &caption, chart("rates by phase", &columns, rows, spec))
}

/// Renders the main figures, with one of `headers` for each configuration.
pub(super) fn results_table(headers: &[impl ToHtml], results: &SideBySide<'_>) -> Html {
    let rows = results.rows(Detail::Full).into_iter().map(|(name, cells)| {
        (name.replace("  ", "\u{2003}"), cells.iter().map(|cell| typeset(cell)).collect())
    });
    html! {
        (table("", headers, rows))
        p.note {
            @if results.has_intervals() { (INTERVALS_NOTE) " " }
            "Latencies are response times, and ≥ marks a lower bound."
        }
    }
}
