//! The comparison page: the results of several runs or treatments side by side, and their differences.

use chinwag_history::text::UNCERTAIN_NOTE;
use maud::{Markup, Render, html};
use serde_json::json;

use super::chart::{categories, chart, linear, merged, percentage};
use super::page::{Page, Section, figure, table, titled_figure, typeset};
use super::regions::regions_section;
use super::timeline::Timeline;
use super::{Series, distributions, over_time};
use crate::compare::{
    ComparedMetric, ComparedRun, Comparison, ComparisonGroup, DifferenceVerdict, display_setting,
};
use crate::conditions::describe_runs;
use crate::overview::{describe_seeds, fault_notes, pooled_rows, trade_off};
use crate::regions::RegionTable;
use crate::summary::RunSummary;

/// Renders a comparison as a self-contained HTML page. `title` is plain text.
#[must_use]
pub fn comparison_report(title: &str, comparison: &Comparison) -> String {
    let mut sections: Vec<Section> = comparison.groups.iter().flat_map(group_sections).collect();
    let notes = html! { @for note in comparison.notes() { p { (with_code_spans(&note)) } } };
    sections.push(Section::new("How to read the differences", notes));

    let summaries = || comparison.groups.iter().flat_map(|group| &group.runs).map(|run| &run.summary);
    let first = summaries().next();
    let seeds = first
        .and_then(describe_seeds)
        .filter(|seeds| summaries().all(|summary| describe_seeds(summary).as_ref() == Some(seeds)));
    let seeds = seeds.map(|seeds| format!(" · {seeds}")).unwrap_or_default();
    let runs: usize = summaries().map(|summary| summary.over_seeds().runs.len()).sum();
    let page = Page {
        kind: "Comparison",
        title,
        facts: format!("{runs} runs{seeds}"),
        headline: None,
        sections,
        program: first.map_or("chinwag", |it| &it.program),
        footer: html! { "The data is in the " code { "summary.json" } " of each run." },
    };
    page.render().into_string()
}

/// Renders text in which backticks enclose code.
fn with_code_spans(text: &str) -> Markup {
    html! {
        @for (index, part) in text.split('`').enumerate() {
            @if index % 2 == 1 { code { (part) } } @else { (part) }
        }
    }
}

fn group_sections(group: &ComparisonGroup) -> Vec<Section> {
    let series: Vec<Series<'_>> = group.runs.iter().flat_map(series_of).collect();
    let sections = [
        ("Results", html! { (conclusion(group)) (results(group)) }),
        ("Over time", timelines(&group.runs, &series)),
        ("Latency", distributions::latency_figures(&series)),
        ("Differences", differences(group)),
        ("Settings that differ", settings(group)),
    ];
    let suffix = group.treatment.as_ref().map(|name| format!(": {name}")).unwrap_or_default();
    let by_region = RegionTable::clients(group.runs.iter().map(|run| (run.label.as_str(), &run.summary)));
    let sections = sections.map(|(title, body)| Section::new(&format!("{title}{suffix}"), body));
    sections.into_iter().chain(regions_section(&format!("Regions{suffix}"), by_region)).collect()
}

/// Returns the run's series, named after the run. A run that mixes consistency levels has one per level.
fn series_of(run: &ComparedRun) -> Vec<Series<'_>> {
    let mut series = Series::by_level(&run.summary);
    let is_mixed = series.len() > 1;
    for Series { name, .. } in &mut series {
        *name = if is_mixed { format!("{} ({name})", run.label) } else { run.label.clone() };
    }
    series
}

/// Renders a table with one column per run, whose headers link to the runs' reports.
fn table_by_run(
    runs: &[ComparedRun],
    rows: impl IntoIterator<Item = (impl Render, Vec<impl Render>)>,
) -> Markup {
    let header = |run: &ComparedRun| match &run.link {
        Some(link) => html! { a href=(link) { (run.label) } },
        None => run.label.render(),
    };
    table("", &Vec::from_iter(runs.iter().map(header)), rows)
}

/// Renders the trade-off between the treatments of one experiment, or else the results of the tests.
fn conclusion(group @ ComparisonGroup { runs, .. }: &ComparisonGroup) -> Markup {
    let treatments: Option<Vec<RunSummary>> =
        runs.iter().map(|run| (run.label == run.summary.treatment).then(|| run.summary.clone())).collect();
    let text = treatments.and_then(|treatments| trade_off(&treatments));
    let paragraphs = text.map_or_else(|| group.findings().collect(), |text| vec![text]);
    html! { @for text in paragraphs { p.conclusion { (with_code_spans(&text)) } } }
}

fn results(ComparisonGroup { runs, warnings, .. }: &ComparisonGroup) -> Markup {
    let figures = [
        (ComparedMetric::StaleRate, "Stale reads", " missed a write that had already been acknowledged."),
        (ComparedMetric::FailureRate, "Failed requests", " were rejected, or got no response in time."),
        (ComparedMetric::ReadP50Ms, "Read latency", " is the median response time of reads."),
    ];
    let summaries = Vec::from_iter(runs.iter().map(|run| run.summary.clone()));
    let rows = pooled_rows(&summaries)
        .into_iter()
        .map(|(name, cells)| (name, cells.iter().map(|cell| typeset(cell)).collect()));
    let has_links = runs.iter().any(|run| run.link.is_some());
    html! {
        @for warning in warnings { p.broken { (warning) } }
        div.trio {
            @for (metric, subject, rest) in figures { (titled_figure(subject, rest, bars(runs, metric))) }
        }
        (table_by_run(runs, rows))
        p.note {
            "Latencies are response times, and ≥ marks a lower bound."
            @if summaries.iter().any(|run| run.over_seeds().stale.uncertain > 0) { " " (UNCERTAIN_NOTE) }
            @if runs.iter().any(|run| run.summary.repetitions.is_some()) {
                " These results and the differences cover all seeds. The other sections show the first seed."
            }
            @if has_links { " Each column heading links to the full report of its run." }
        }
        @for run in runs {
            @if let Some(unconverged) = run.summary.describe_unconverged() { p { (run.label) ": " (unconverged) "." } }
        }
        @for note in fault_notes(&summaries) { p.note { (note) } }
        p.note { (describe_runs(&summaries)) }
    }
}

/// Draws one bar per run, below a label with the run's name and value.
fn bars(runs: &[ComparedRun], metric: ComparedMetric) -> Markup {
    let column = format!("{} ({})", metric.name(), if metric.is_rate() { "%" } else { "ms" });
    let value = |run: &ComparedRun| {
        metric.value(&run.summary).map(|value| if metric.is_rate() { percentage(value) } else { value })
    };
    let end = runs.iter().filter_map(value).filter(|value| *value > 0.0).reduce(f64::max).unwrap_or(1.0);
    let labels: Vec<&str> = runs.iter().map(|run| &*run.label).collect();
    let text = |column: &str, mark| {
        let mark = merged(json!({ "type": "text", "dy": -10, "fontSize": 13 }), mark);
        json!({ "mark": mark, "encoding": { "text": { "field": column } } })
    };
    let axis =
        json!({ "scale": { "domain": [0, end], "nice": true }, "axis": { "grid": false, "tickCount": 4 } });
    let spec = json!({
        "height": runs.len() * 44,
        "encoding": { "y": { "field": "run", "scale": { "domain": labels }, "axis": null } },
        "layer": [
            {
                "mark": { "type": "bar", "height": 14, "yOffset": 7 },
                "encoding": {
                    "x": merged(linear(&column, &column), axis),
                    "color": merged(categories("run", &labels), json!({ "legend": null })),
                },
            },
            text("run", json!({ "x": 0, "align": "left", "limit": { "expr": "chartWidth - 80" } })),
            text("label", json!({ "x": "width", "align": "right", "fontWeight": "bold" })),
        ],
    });
    let rows = runs.iter().map(|run| json!([run.label, value(run), metric.cell(&run.summary)]));
    chart(&format!("{} by run", metric.name()), &["run", &column, "label"], rows, spec)
}

fn timelines(runs: &[ComparedRun], series: &[Series<'_>]) -> Markup {
    let Some(baseline) = runs.first() else { return Markup::default() };
    let steps = |run: &ComparedRun| {
        let events = &run.summary.events;
        events
            .iter()
            .map(|event| (event.at.saturating_sub(events[0].at), event.description.clone()))
            .collect::<Vec<_>>()
    };
    if runs.iter().all(|run| steps(run) == steps(baseline)) {
        let timeline = Timeline::new(runs.iter().map(|run| &run.summary));
        return html! { (timeline.figures(series)) (over_time::steps(&baseline.summary)) };
    }
    html! {
        p { "The runs had different faults, so each run has its own charts." }
        @for run in runs {
            h3 { (run.label) }
            (Timeline::new([&run.summary].into_iter()).figures(&series_of(run)))
            (over_time::steps(&run.summary))
        }
    }
}

fn differences(group: &ComparisonGroup) -> Markup {
    let tables = group.pairs().map(|(baseline, run, differences)| {
        let rows = differences.iter().map(|difference| {
            let [size, interval, verdict] = difference.cells().map(|cell| typeset(&cell).replace('-', "−"));
            let verdict = match difference.verdict {
                DifferenceVerdict::Lower | DifferenceVerdict::Higher => html! { b { (verdict) } },
                _ => verdict.render(),
            };
            (difference.metric.name(), vec![html! { (size) small { (interval) } }, verdict])
        });
        let caption = html! { b { (run.label) } " compared with " b { (baseline.label) } };
        figure(caption, table("", &["difference", "significant"], rows))
    });
    html! {
        p { "The 95 % confidence interval is below each difference. Rates differ by percentage points (pp)." }
        div.pair { @for table in tables { (table) } }
    }
}

fn settings(group: &ComparisonGroup) -> Markup {
    if group.settings.is_empty() {
        return html! { p { "The runs have the same settings." } };
    }
    let rows =
        group.settings.iter().map(|(path, values)| (path, values.iter().map(display_setting).collect()));
    table_by_run(&group.runs, rows)
}
