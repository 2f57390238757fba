//! The comparison page: the results of several runs or treatments side by side, and their differences.

use maud::{Html, ToHtml, html};

use super::page::{Page, Section, figure, non_empty, table, typeset};
use super::regions::regions_section;
use super::timeline::Timeline;
use super::{Series, distributions, over_time, phases, reproduce};
use crate::compare::{ComparedRun, Comparison, ComparisonGroup, DifferenceVerdict, display_setting};
use crate::conditions::describe_runs;
use crate::overview::{self, describe_seeds, fault_notes, side_by_side, uncertainty_notes};
use crate::regions::RegionTable;
use crate::summary::RunSummary;

/// Renders a comparison as a self-contained HTML page. `title` is plain text.
#[must_use]
pub fn comparison_report(title: &str, comparison: &Comparison) -> String {
    let mut sections: Vec<Section> = comparison.groups.iter().flat_map(group_sections).collect();
    let notes = html! { @for note in comparison.notes() { p { (with_code_spans(&note)) } } };
    sections.push(Section::new("How to read the differences", notes));
    sections.push(reproduce::definitions());

    let summaries = || comparison.groups.iter().flat_map(|group| &group.runs).map(|run| &run.summary);
    let first = summaries().next();
    let seeds = first
        .and_then(describe_seeds)
        .filter(|seeds| summaries().all(|summary| describe_seeds(summary).as_ref() == Some(seeds)));
    let seeds = seeds.map(|seeds| format!(" · {seeds}")).unwrap_or_default();
    let runs: usize = summaries().map(|summary| summary.results.seeds.len()).sum();
    let page = Page {
        kind: "Comparison",
        title,
        facts: format!("{runs} runs{seeds}"),
        headline: None,
        sections,
        program: first.map_or("chinwag", |it| &it.program),
        footer: html! { "The data is in the " code { "summary.json" } " of each run." },
    };
    page.to_html().into_string()
}

/// Renders text in which backticks enclose code.
fn with_code_spans(text: &str) -> Html {
    html! {
        @for (index, part) in text.split('`').enumerate() {
            @if index % 2 == 1 { code { (part) } } @else { (part) }
        }
    }
}

fn group_sections(group: &ComparisonGroup) -> Vec<Section> {
    let series: Vec<Series<'_>> = group.runs.iter().flat_map(series_of).collect();
    let over_time = non_empty(timelines(&group.runs, &series));
    let sections = [
        Some(Section::new("Results", html! { (conclusion(group)) (results(group)) })),
        over_time.map(|body| Section::new("Over time", body)),
        distributions::latency_section(&series),
        Some(Section::new("Differences", differences(group))),
        Some(Section::new("Settings that differ", settings(group))),
        regions_section(
            "Regions",
            RegionTable::clients(group.runs.iter().map(|run| (run.label.as_str(), &run.summary))),
        ),
    ];
    let suffix = group.treatment.as_ref().map(|name| format!(": {name}")).unwrap_or_default();
    sections
        .into_iter()
        .flatten()
        .map(|section| Section { title: section.title + &suffix, ..section })
        .collect()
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

/// Returns the header of each run's column, which links to the run's report.
fn headers(runs: &[ComparedRun]) -> Vec<Html> {
    let header = |run: &ComparedRun| match &run.link {
        Some(link) => html! { a href=(link) { (run.label) } },
        None => run.label.to_html(),
    };
    runs.iter().map(header).collect()
}

/// Renders the trade-off between the treatments of one experiment, or else the results of the tests.
fn conclusion(group @ ComparisonGroup { runs, .. }: &ComparisonGroup) -> Html {
    let treatments: Option<Vec<RunSummary>> =
        runs.iter().map(|run| (run.label == run.summary.treatment).then(|| run.summary.clone())).collect();
    let text = treatments.map(|treatments| overview::conclusion(&treatments)).filter(|text| !text.is_empty());
    let paragraphs = text.map_or_else(|| group.findings().collect(), |text| vec![text]);
    html! { @for text in paragraphs { p.conclusion { (with_code_spans(&text)) } } }
}

fn results(ComparisonGroup { runs, warnings, .. }: &ComparisonGroup) -> Html {
    let summaries = Vec::from_iter(runs.iter().map(|run| run.summary.clone()));
    html! {
        @for warning in warnings { p.broken { (warning) } }
        (phases::phase_chart(&Vec::from_iter(runs.iter().map(|run| (run.label.as_str(), &run.summary.results)))))
        (phases::results_table(&headers(runs), &side_by_side(&summaries)))
        p.note {
            @for note in uncertainty_notes(&summaries) { (note) " " }
            @if summaries.iter().any(RunSummary::is_repeated) {
                "These results and the differences cover all seeds. The other sections show the first seed. "
            }
            @if runs.iter().any(|run| run.link.is_some()) { "Each column heading links to the report of its run." }
        }
        @for run in runs {
            @if let Some(unconverged) = run.summary.describe_unconverged() { p { (run.label) ": " (unconverged) "." } }
        }
        @for note in fault_notes(&summaries) { p.note { (note) } }
        p.note { (describe_runs(&summaries)) }
    }
}

fn timelines(runs: &[ComparedRun], series: &[Series<'_>]) -> Html {
    let Some(baseline) = runs.first() else { return Html::default() };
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

fn differences(group: &ComparisonGroup) -> Html {
    let tables = group.pairs().map(|(baseline, run, differences)| {
        let rows = differences.iter().map(|difference| {
            let [size, interval, verdict] = difference.cells().map(|cell| typeset(&cell).replace('-', "−"));
            let verdict = match difference.verdict {
                DifferenceVerdict::Lower | DifferenceVerdict::Higher => html! { b { (verdict) } },
                _ => verdict.to_html(),
            };
            (difference.name(run), vec![html! { (size) small { (interval) } }, verdict])
        });
        let caption = html! { b { (run.label) } " compared with " b { (baseline.label) } };
        figure(caption, table("", &["difference", "significant"], rows))
    });
    html! {
        p { "The 95 % confidence interval is below each difference. Rates differ by percentage points (pp)." }
        div.pair { @for table in tables { (table) } }
    }
}

fn settings(group: &ComparisonGroup) -> Html {
    if group.settings.is_empty() {
        return html! { p { "The runs have the same settings." } };
    }
    let rows =
        group.settings.iter().map(|(path, values)| (path, values.iter().map(display_setting).collect()));
    table("", &headers(&group.runs), rows)
}
