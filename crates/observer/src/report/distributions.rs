//! Charts of distributions: t-visibility and latency percentiles.

use chinwag_history::metrics::{LatencyDistribution, LevelMetrics, OperationLatencies};
use chinwag_history::statistics::Rate;
use maud::{Html, html};
use serde_json::json;

use super::Series;
use super::chart::{chart, dashes, fitted, hoverable_line, interval_band, linear, merged, percentage};
use super::page::{Section, non_empty, titled_figure};

/// Draws measured freshness as points, and a `model` of it as a line. `points_of` returns the time since the
/// last write in milliseconds, the measured rate of fresh reads, and the model's fraction.
pub(super) fn freshness(
    name: &str,
    model: &str,
    series: &[Series<'_>],
    points_of: impl Fn(&LevelMetrics) -> Vec<(f64, Rate, f64)>,
) -> Html {
    let columns @ [_, time, fresh, low, high, ..] = [
        "series",
        "time since the last write (ms)",
        "fresh reads (%)",
        "low (%)",
        "high (%)",
        model,
        "reads",
    ];
    let points = || {
        series
            .iter()
            .flat_map(|series| points_of(series.metrics).into_iter().map(|point| (&series.name, point)))
    };
    let rows = points().map(|(name, (ms, Rate { rate, low, high, n, .. }, modelled))| {
        json!([name, ms, rate.map(percentage), percentage(low), percentage(high), percentage(modelled), n])
    });
    let lowest = points()
        .map(|(_, (_, fresh, modelled))| modelled.min(fresh.rate.unwrap_or(1.0)))
        .fold(0.95, f64::min);
    let y = merged(
        linear(fresh, fresh),
        json!({ "scale": { "domain": [percentage(lowest), 100], "nice": true } }),
    );
    let spec = json!({
        "encoding": { "x": fitted(time, time, points().map(|(_, point)| point.0)), "y": y, "color": Series::color_of(series, |level| level.reads > 0) },
        "layer": [
            {
                "mark": { "type": "rule", "opacity": 0.3, "clip": true },
                "encoding": { "y": { "field": low }, "y2": { "field": high } },
            },
            { "mark": { "type": "line", "tooltip": null }, "encoding": { "y": { "field": model } } },
            { "mark": { "type": "circle", "size": 36, "opacity": 1 } },
        ],
    });
    chart(name, &columns, rows, spec)
}

/// Returns the two measures of latency with their names.
fn latency_measures(metrics: &LevelMetrics) -> [(&'static str, &OperationLatencies); 2] {
    [("response time", &metrics.latency), ("service time", &metrics.service_time)]
}

/// Renders the latency percentiles of reads and of writes, on the same scales. Returns `None` if there are too few requests.
pub(super) fn latency_section(series: &[Series<'_>]) -> Option<Section> {
    let reads = titled_figure("Reads", "", percentiles("read latency", series, |latency| &latency.reads));
    let writes = titled_figure("Writes", "", percentiles("write latency", series, |latency| &latency.writes));
    let charts = non_empty(html! { (reads) (writes) })?;
    let body = html! {
        p {
            em { "Response time" }
            " starts when a request is scheduled, so it includes any wait in the load generator. "
            em { "Service time" }
            " starts when the request is sent. Rejected requests are excluded, and a request with an \
             unknown outcome counts until its error or timeout. The shading is the 95 % confidence interval \
             for independent requests."
        }
        div.pair { (charts) }
    };
    Some(Section::new("Latency", body))
}

/// Draws latency by percentile, on an axis that gives each additional nine the same width.
fn percentiles(
    name: &str,
    series: &[Series<'_>],
    select: fn(&OperationLatencies) -> &LatencyDistribution,
) -> Html {
    let columns @ [.., latency, low, high] =
        ["series", "measure", "percentile", "latency (ms)", "low (ms)", "high (ms)"];
    let measures = || {
        series
            .iter()
            .flat_map(|series| latency_measures(series.metrics).map(|measure| (&series.name, measure)))
    };
    let rows = measures().flat_map(|(name, (measure, latencies))| {
        let points = select(latencies).spectrum.iter();
        points.map(move |point| {
            json!([name, measure, percentage(point.quantile), point.ms, point.low_ms, point.high_ms])
        })
    });
    let all = || {
        measures()
            .flat_map(|(_, (_, latencies))| latencies.reads.spectrum.iter().chain(&latencies.writes.spectrum))
    };
    let end = all().map(|point| 1.0 / (1.0 - point.quantile)).fold(10.0, f64::max);
    let x = json!({
        "scale": { "type": "log", "domain": [1, end * 1.01], "nice": false },
        "axis": { "values": [1, 2, 10, 100, 1e3, 1e4, 1e5, 1e6], "labelExpr": "format(100 - 100 / datum.value, '~f')" },
    });
    let y = fitted(latency, latency, all().map(|point| point.ms));
    let dash = dashes("measure", ["response time", "service time"]);
    let spec = json!({
        "transform": [{ "calculate": "100 / (100 - datum.percentile)", "as": "one in" }],
        "encoding": {
            "x": merged(linear("one in", "percentile"), x),
            "y": y,
            "color": Series::color(series),
            "detail": { "field": "measure" },
        },
        "layer": [interval_band(&y, low, high), merged(hoverable_line(), json!({ "encoding": { "strokeDash": dash } }))],
    });
    chart(name, &columns, rows, spec)
}
