//! Charts: [Vega-Lite](https://vega.github.io/vega-lite/) specifications that `chart.js` draws in the browser.
//!
//! The script gives every chart the width of its container, the common theme, tooltips that show the row
//! under the pointer, and buttons that export SVG and CSV. Vega-Lite cannot fit facets to a container, so
//! small multiples are separate charts in a `<div class="pair">`.

use maud::{Html, html};
use serde_json::{Value, json};

/// The scripts that draw the charts, in the order in which they must run.
const SCRIPTS: [&str; 4] = [
    include_str!("../../vendor/vega.min.js"),
    include_str!("../../vendor/vega-lite.min.js"),
    include_str!("../../vendor/vega-embed.min.js"),
    include_str!("chart.js"),
];

/// The licenses of the libraries, which must accompany every copy of them.
const LICENSES: &str = include_str!("../../vendor/LICENSES.txt");

/// An axis is logarithmic if its largest value is at least this many times its smallest positive value.
const LOG_RATIO: f64 = 30.0;

/// Renders the elements that draw a page's charts. They belong at the end of the body.
pub(super) fn scripts() -> Html {
    html! {
        script type="text/plain" id="licenses" { (Html::from_already_escaped_const(LICENSES)) }
        @for source in SCRIPTS { script { (Html::from_already_escaped_const(source)) } }
    }
}

/// Renders a chart, or nothing if there are no rows.
///
/// `name` describes the chart to screen readers and names the exported files. Each row is a JSON array with
/// one value per column, and `null` for an unknown value. The column names are the fields of `spec`, the
/// labels in tooltips and the header of the CSV file, so they should include units, as in `stale (%)`. They
/// must not contain dots, brackets or quotes. `spec` is a single or layered view without `data` and `width`.
pub(super) fn chart(
    name: &str,
    columns: &[&str],
    rows: impl IntoIterator<Item = Value>,
    spec: Value,
) -> Html {
    let rows: Vec<Value> = rows.into_iter().collect();
    if rows.is_empty() {
        return Html::default();
    }
    exportable(
        name,
        &Value::from_iter([("columns", json!(columns)), ("rows", rows.into()), ("spec", spec)]),
        &Html::default(),
    )
}

/// Wraps a chart's JSON, and its SVG if it is already drawn, in the element that `chart.js` looks for.
pub(super) fn exportable(name: &str, chart: &Value, svg: &Html) -> Html {
    // Text from a run must not be able to end the script element.
    let chart = chart.to_string().replace('<', "\\u003c").replace('>', "\\u003e");
    html! {
        div.chart role="group" aria-label=(name) {
            script type="application/json" { (Html::from_already_escaped(chart)) }
            div.plot { (svg) }
        }
    }
}

/// Encodes a column on a linear axis that includes zero.
pub(super) fn linear(column: &str, title: &str) -> Value {
    json!({ "field": column, "type": "quantitative", "title": title })
}

/// Encodes a column on an axis that covers `values`, which must not be negative. Charts that pass the same
/// values get the same axis.
///
/// The axis is logarithmic if the values span decades, and its title then says so. If such values include
/// zero, the axis is linear between a tick at zero and the first power of ten (a symlog scale), so that zeros
/// are neither dropped nor drawn as small positive values.
pub(super) fn fitted(column: &str, title: &str, values: impl IntoIterator<Item = f64>) -> Value {
    let values: Vec<f64> = values.into_iter().filter(|value| value.is_finite()).collect();
    let smallest = values.iter().copied().filter(|value| *value > 0.0).fold(f64::INFINITY, f64::min);
    let largest = values.iter().copied().fold(0.0, f64::max);
    if largest < smallest * LOG_RATIO {
        let end = if largest > 0.0 { largest } else { 1.0 };
        return merged(linear(column, title), json!({ "scale": { "domain": [0, end], "nice": true } }));
    }
    let first = libm::pow(10.0, libm::floor(libm::log10(smallest)));
    let end = round_up(largest);
    let powers = std::iter::successors(Some(first), |power| Some(power * 10.0));
    let mut ticks: Vec<f64> = powers.take_while(|power| power / end < 1.001).collect();
    let (kind, scale) = if values.contains(&0.0) {
        ticks.insert(0, 0.0);
        ("symlog", json!({ "type": "symlog", "constant": first / 4.0, "domain": [0, end], "nice": false }))
    } else {
        ("log", json!({ "type": "log", "domain": [first, end], "nice": false }))
    };
    let axis = json!({ "values": ticks, "labelExpr": "format(datum.value, ',~r')" });
    merged(linear(column, &format!("{title}, {kind} scale")), json!({ "scale": scale, "axis": axis }))
}

/// Encodes a column of categories for `color`, `shape` or `strokeDash`, with a legend that wraps to the width
/// of the chart. Charts that pass the same `names` give each name the same color.
pub(super) fn categories(column: &str, names: &[impl AsRef<str>]) -> Value {
    let names: Vec<&str> = names.iter().map(AsRef::as_ref).collect();
    let widths = names.iter().map(|name| name.chars().count() * 6 + 32);
    let total: usize = widths.clone().sum();
    let widest = widths.max().unwrap_or(1);
    let wrapped = format!("max(1, floor((chartWidth - 60) / {widest}))");
    let columns = json!({ "expr": format!("chartWidth - 60 >= {total} ? {} : {wrapped}", names.len()) });
    json!({ "field": column, "type": "nominal", "scale": { "domain": names }, "legend": { "columns": columns } })
}

/// Encodes a column for `strokeDash`: the first name is drawn solid, and the second dashed.
pub(super) fn dashes(column: &str, names: [&str; 2]) -> Value {
    let legend = json!({ "symbolType": "stroke", "symbolSize": 300, "symbolStrokeColor": "#888" });
    merged(categories(column, &names), json!({ "scale": { "range": [[1, 0], [3, 3]] }, "legend": legend }))
}

/// Returns a layer that draws lines, with gaps at unknown values. Each row gets a small point, which shows
/// isolated values, and whose transparent outline is a larger target for the tooltip.
pub(super) fn hoverable_line() -> Value {
    let point =
        json!({ "type": "circle", "size": 7, "opacity": 1, "stroke": "transparent", "strokeWidth": 10 });
    json!({ "layer": [{ "mark": { "type": "line", "tooltip": null } }, { "mark": point }] })
}

/// Returns a layer that shades the range between the columns `low` and `high`, on the axis of the encoding `y`.
pub(super) fn interval_band(y: &Value, low: &str, high: &str) -> Value {
    json!({
        "transform": [{ "calculate": format!("isValid(datum['{high}']) ? datum['{low}'] : null"), "as": "band" }],
        "mark": { "type": "area", "opacity": 0.12, "clip": true, "tooltip": null },
        "encoding": { "y": merged(y.clone(), json!({ "field": "band" })), "y2": { "field": high } },
    })
}

/// Returns the part of a chart that lets the reader select one of the `options` of `column`, in a menu called `name`.
pub(super) fn menu(name: &str, column: &str, options: &[impl AsRef<str>], selected: &str) -> Value {
    let options = Vec::from_iter(options.iter().map(AsRef::as_ref));
    json!({
        "params": [{ "name": "slice", "value": selected, "bind": { "input": "select", "options": options, "name": name } }],
        "transform": [{ "filter": format!("datum['{column}'] === slice") }],
    })
}

/// Returns `base` with the properties of `changes`. Objects are merged recursively.
pub(super) fn merged(base: Value, changes: Value) -> Value {
    match (base, changes) {
        (Value::Object(mut base), Value::Object(changes)) => {
            for (name, change) in changes {
                let value = base.entry(name).or_insert(Value::Null);
                *value = merged(value.take(), change);
            }
            base.into()
        }
        (_, changes) => changes,
    }
}

/// Converts a fraction to a percentage, rounded to six decimals.
pub(super) fn percentage(fraction: f64) -> f64 {
    libm::round(fraction * 1e8) / 1e6
}

/// Rounds a positive value up to 1, 2 or 5 times a power of ten.
pub(super) fn round_up(value: f64) -> f64 {
    let power = libm::pow(10.0, libm::floor(libm::log10(value)));
    let steps = [1.0, 2.0, 5.0].map(|step| step * power);
    steps.into_iter().find(|step| *step >= value * 0.999_999).unwrap_or(10.0 * power)
}
