//! The last sections of the report: how to reproduce the run, and the definitions of its terms.

use super::escape;
use crate::summary::RunSummary;
use serde_json::Value;

pub(super) fn command(summary: &RunSummary) -> String {
    // Show scalar settings directly, and collapse nested ones.
    let fields =
        summary.configuration.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
    let (nested, flat): (Vec<_>, Vec<_>) = fields.partition(|(_, value)| value.is_object());
    let flat = flat.into_iter().map(|(name, value)| {
        format!(
            "<div><dt>{}</dt><dd>{}</dd></div>\n",
            escape(&name.replace('_', " ")),
            escape(&display_value(value))
        )
    });
    let nested = nested.into_iter().map(|(name, value)| {
        let name = escape(name);
        let value = escape(&format!("{value:#}"));
        format!("<details>\n<summary>The {name}, as it was played</summary>\n<pre><code>{value}</code></pre>\n</details>\n")
    });
    format!(
        "<section>\n<h2>To run this again</h2>\n<pre><code>{}</code></pre>\n<dl class=\"settings\">\n{}</dl>\n{}</section>\n",
        escape(&summary.command),
        flat.collect::<String>(),
        nested.collect::<String>(),
    )
}

/// Formats a JSON value for human readers.
fn display_value(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Bool(is_on) => if *is_on { "on" } else { "off" }.to_owned(),
        Value::Array(values) => values.iter().map(display_value).collect::<Vec<_>>().join(", "),
        Value::Number(number) => {
            number.as_f64().map_or_else(|| number.to_string(), |number| number.to_string())
        }
        Value::Null | Value::Object(_) => value.to_string(),
    }
}

pub(super) fn definitions() -> String {
    let terms = [
        (
            "Stale read",
            "A read that neither returned nor knew to be overwritten some write acknowledged before the read was sent; a \
             missing sibling counts. <em>Lenient</em>: it knew none of the newest such writes. <em>With observed writes</em>: \
             a write of unknown outcome counts too, once a read that returned it has ended.",
        ),
        (
            "Intervals",
            "95 % Wilson intervals of independent trials; of quantiles, by rank. Reads close in time on one key resemble each \
             other, so take them for the least uncertainty there is. Those of stale rates know it: there, groups of keys in \
             stretches of time are drawn anew as one. <em>Design effect</em>: as how many independent reads one would count.",
        ),
        (
            "Fresh after",
            "The time since the last acknowledged write of a key from which the monotone fit promises so many fresh reads.",
        ),
        (
            "RMSE and noise floor",
            "The root mean square difference of the predicted and the measured points of a curve, and what it would be if the \
             prediction were the truth, because the reads of a point are few.",
        ),
        (
            "Steady",
            "No trend in the median latency nor in the operations answered over 20 windows of what was measured, by the test \
             of Mann and Kendall at 1 %. A run with faults rarely is.",
        ),
        (
            "Unknown",
            "The client got no answer in time. The operation may have been applied; it is never counted as failed.",
        ),
    ];
    let terms = terms.map(|(term, meaning)| format!("<dt>{term}</dt><dd>{meaning}</dd>\n"));
    format!(
        "<section>\n<h2>What the words mean</h2>\n<dl class=\"terms\">\n{}</dl>\n</section>\n",
        terms.concat()
    )
}
