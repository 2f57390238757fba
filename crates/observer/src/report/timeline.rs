//! Charts over time. They share one time axis, with a labelled band for each kind of fault.

use std::collections::BTreeSet;

use chinwag_history::metrics::TimelineBucket;
use chinwag_history::statistics::Proportion;
use maud::{Html, html};
use serde_json::{Value, json};

use super::Series;
use super::chart::{categories, chart, hoverable_line, linear, merged, percentage};
use super::page::titled_figure;
use crate::summary::{FaultKind, FaultPeriod, RunSummary};

/// The column with the time. For a time bucket, the time is its middle.
const TIME: &str = "time (s)";

/// The height of the lane that each kind of fault has above a chart, in pixels.
const LANE_HEIGHT: i32 = 17;

/// The time axis and the faults that the charts of a page share.
pub(super) struct Timeline {
    start_ms: f64,
    end_ms: f64,
    faults: Vec<FaultPeriod>,
}

impl Timeline {
    /// Creates a timeline that covers all `runs`, and shows the faults of the first.
    pub(super) fn new<'a>(mut runs: impl Iterator<Item = &'a RunSummary> + Clone) -> Self {
        let end_ms = runs.clone().map(|run| run.duration_ms).fold(1.0, f64::max);
        let first_buckets =
            runs.clone().flat_map(|run| &run.levels).filter_map(|level| level.timeline.first());
        let start_ms = first_buckets.map(|bucket| bucket.at_ms).reduce(f64::min).unwrap_or(0.0);
        Self { start_ms, end_ms, faults: runs.next().map(|run| run.faults.clone()).unwrap_or_default() }
    }

    /// Renders the figures of stale reads and failed requests.
    pub(super) fn figures(&self, series: &[Series<'_>]) -> Html {
        let figures = [
            (
                "Stale reads",
                " as a share of answered reads. Point at a line to see its counts.",
                self.rates("stale reads", series, |bucket| bucket.stale),
            ),
            (
                "Failed requests",
                " were rejected, or their outcome is unknown. A failed read is neither fresh nor stale.",
                self.rates("failed requests", series, TimelineBucket::failed),
            ),
        ];
        html! { @for (subject, rest, chart) in figures { (titled_figure(subject, rest, chart)) } }
    }

    fn rates(&self, name: &str, series: &[Series<'_>], rate_of: fn(&TimelineBucket) -> Proportion) -> Html {
        if buckets(series).all(|(.., bucket)| rate_of(bucket).count == 0) {
            return Html::default();
        }
        let column = format!("{name} (%)");
        let rows = buckets(series).map(|(name, time, bucket)| {
            let Proportion { rate, count, n, .. } = rate_of(bucket);
            json!([name, time, rate.map(percentage), count, n])
        });
        let highest = buckets(series).filter_map(|(.., bucket)| rate_of(bucket).rate).fold(0.01, f64::max);
        let scale = json!({ "scale": { "domain": [0, percentage(highest * 1.1).min(100.0)], "nice": true } });
        let y = merged(linear(&column, &column), scale);
        let color =
            Series::color_of(series, |level| level.timeline.iter().any(|bucket| rate_of(bucket).n > 0));
        let view = json!({ "encoding": { "y": y, "color": color }, "layer": [hoverable_line()] });
        let columns = ["series", TIME, &column, "count", "out of"];
        chart(&format!("{name} over time"), &columns, rows, self.with_faults(view))
    }

    /// Draws the share of divergent keys, with a tick for each anti-entropy exchange that changed data. The
    /// time axis extends to the last sample.
    pub(super) fn divergence(mut self, summary: &RunSummary) -> Html {
        const COLUMN: &str = "divergent keys (%)";
        let names = ["divergent keys", "anti-entropy repair"];
        let divergence = &summary.divergence;
        self.end_ms = divergence.samples.iter().map(|it| it.at_ms).fold(self.end_ms, f64::max);
        let samples = divergence.samples.iter().filter(|it| it.at_ms >= self.start_ms).map(|sample| {
            let share = Proportion::new(sample.differing, divergence.keys).rate.map(percentage);
            json!([names[0], sample.at_ms / 1e3, share, sample.differing])
        });
        let exchanges = summary
            .exchanges
            .iter()
            .filter(|exchange| exchange.at as f64 / 1e6 >= self.start_ms)
            .map(|exchange| json!([names[1], exchange.at as f64 / 1e9, null, exchange.keys]));
        let only = |name| json!([{ "filter": { "field": "series", "equal": name } }]);
        let view = json!({
            "encoding": { "color": categories("series", &names) },
            "layer": [
                { "transform": only(names[1]), "mark": { "type": "rule", "y": "height", "y2": { "expr": "height - 10" } } },
                merged(hoverable_line(), json!({ "transform": only(names[0]), "encoding": { "y": linear(COLUMN, COLUMN) } })),
            ],
        });
        chart(
            "divergent keys over time",
            &["series", TIME, COLUMN, "keys"],
            samples.chain(exchanges),
            self.with_faults(view),
        )
    }

    fn axis(&self, column: &str) -> Value {
        let axis = json!({ "scale": { "domain": [self.start_ms / 1e3, self.end_ms / 1e3], "nice": false }, "axis": { "grid": false } });
        merged(linear(column, "time since the start (s)"), axis)
    }

    /// Puts a view on the time axis, in front of the fault bands.
    fn with_faults(&self, view: Value) -> Value {
        let view = merged(view, json!({ "encoding": { "x": self.axis(TIME) } }));
        json!({ "layer": self.fault_layers().chain([view]).collect::<Value>() })
    }

    /// Returns a layer for each kind of fault: a labelled lane above the plot, so that simultaneous faults stay
    /// distinct. Crashes and network partitions also shade the plot.
    fn fault_layers(&self) -> impl Iterator<Item = Value> {
        let kinds: BTreeSet<FaultKind> = self.faults.iter().map(|fault| fault.kind).collect();
        let (labels, colors): (Vec<_>, Vec<_>) = kinds.iter().copied().map(label_and_color).unzip();
        let style = json!({ "scale": { "range": colors }, "legend": { "symbolType": "square", "symbolOpacity": 0.45 } });
        let fill = merged(categories("fault", &labels), style);
        kinds.into_iter().zip(1..).map(move |(kind, lane)| {
            let (label, _) = label_and_color(kind);
            let periods = self.faults.iter().filter(|fault| fault.kind == kind && fault.from_ms < self.end_ms && self.start_ms < fault.to_ms);
            let periods = periods.map(|FaultPeriod { from_ms, to_ms, description, .. }| {
                json!({ "fault": label, "from (s)": from_ms.max(self.start_ms) / 1e3, "to (s)": to_ms.min(self.end_ms) / 1e3, "description": description })
            });
            let band = |mark| json!({ "mark": mark, "encoding": { "x2": { "field": "to (s)" }, "fill": fill } });
            let top = -LANE_HEIGHT * lane;
            let is_shaded = matches!(kind, FaultKind::Crash | FaultKind::Partition);
            // A band that is too narrow for its label is identified by the legend.
            let room = "(scale('x', datum['to (s)']) - scale('x', datum['from (s)']))";
            let short = label.trim_start_matches("network ");
            let fits = |text: &str| format!("{room} > {} ? '{text}'", text.len() * 5 + 8);
            let text = json!({ "expr": format!("{} : {} : ''", fits(label), fits(short)) });
            json!({
                "data": { "values": periods.collect::<Value>() },
                "encoding": { "x": self.axis("from (s)") },
                "layer": [
                    band(json!({ "type": "rect", "opacity": if is_shaded { 0.13 } else { 0.0 }, "tooltip": null })),
                    band(json!({ "type": "rect", "opacity": 0.45, "y": top, "y2": top + LANE_HEIGHT - 2 })),
                    { "mark": { "type": "text", "text": text, "align": "left", "dx": 4, "y": top + LANE_HEIGHT / 2 } },
                ],
            })
        })
    }
}

fn label_and_color(kind: FaultKind) -> (&'static str, &'static str) {
    match kind {
        FaultKind::Crash => ("crash", "#d9a400"),
        FaultKind::Partition => ("network partition", "#8c6bd1"),
        FaultKind::Pause => ("pause", "#e0607e"),
        FaultKind::Slow => ("slow node", "#6b9e3f"),
        FaultKind::Disk => ("disk fault", "#8a5a2b"),
        FaultKind::Clock => ("clock skew", "#2aa7b5"),
        FaultKind::Links => ("link faults", "#9aa0a8"),
    }
}

/// Returns every time bucket, with the name of its series and its middle in seconds.
fn buckets<'a>(series: &'a [Series<'a>]) -> impl Iterator<Item = (&'a str, f64, &'a TimelineBucket)> {
    series.iter().flat_map(|Series { name, run, metrics }| {
        // A run usually ends just after a bucket boundary. That remainder has too few requests to draw.
        metrics.timeline.iter().filter(|bucket| run.duration_ms - bucket.at_ms > run.bucket_ms / 20.0).map(
            move |bucket| {
                let end_ms = (bucket.at_ms + run.bucket_ms).min(run.duration_ms);
                (name.as_str(), f64::midpoint(bucket.at_ms, end_ms) / 1e3, bucket)
            },
        )
    })
}
