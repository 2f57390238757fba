//! The HTML reports of runs, comparisons and sweeps. Each is one self-contained page that embeds its data and
//! its charting library, and loads nothing.

use chinwag_history::invariants::InvariantViolation;
use chinwag_history::metrics::LevelMetrics;
use chinwag_history::text::{count_range, milliseconds};
use maud::{Html, ToHtml as _, html};

use crate::conditions::describe_runs;
use crate::measures::Measure;
use crate::overview::{describe_seeds, fault_notes, has_probes, side_by_side, uncertainty_notes};
use crate::regions::RegionTable;
use crate::summary::RunSummary;
use crate::table::{level_name, load};

mod chart;
mod comparison;
mod distributions;
mod over_time;
mod page;
mod phases;
mod regions;
mod reproduce;
mod results;
mod space_time;
mod sweep;
mod timeline;

pub use comparison::comparison_report;
use page::{Page, Section, group_digits};
pub use sweep::{SweepInfo, sweep_report};

/// The maximum number of scenario steps, violations or nodes that the page lists.
const MAX_LISTED: usize = 200;

/// Renders the summary as the contents of `report.html`.
#[must_use]
pub fn report(summary: &RunSummary) -> String {
    let scenario = summary.scenario.as_deref().unwrap_or("Experiment");
    let title = match summary.treatment.as_str() {
        "" => scenario.to_owned(),
        treatment => format!("{scenario}: {treatment}"),
    };
    let sections = [
        violations(&summary.violations),
        results::registers(summary),
        load_warning(summary),
        over_time::timeline_section(summary),
        has_probes(summary).then(|| results::visibility(summary)),
        results::predictions(summary),
        distributions::latency_section(&Series::by_level(summary)),
        regions::regions_section(
            "Regions",
            RegionTable::clients([("", summary)]).into_iter().chain(RegionTable::details(summary)),
        ),
        results::sessions(summary),
        space_time::worst_reads(&summary.worst_reads),
        Some(reproduce::command(summary)),
        Some(reproduce::definitions()),
    ];
    let page = Page {
        kind: "Staleness report",
        title: &title,
        facts: facts(summary),
        headline: Some(headline(summary)),
        sections: sections.into_iter().flatten().collect(),
        program: &summary.program,
        footer: html! { "The data is in the run's " code { "summary.json" } "." },
    };
    page.to_html().into_string()
}

fn facts(summary: &RunSummary) -> String {
    let configured = |name: &str| summary.configuration.get(name).and_then(serde_json::Value::as_u64);
    let on = configured("nodes").map_or_else(String::new, |nodes| format!(" on {nodes} nodes"));
    let n = configured("n").map_or_else(String::new, |n| format!(" · {n} replicas of each key"));
    let seed = describe_seeds(summary).unwrap_or_else(|| "no seed".to_owned());
    let runs = if summary.is_repeated() {
        format!("{} runs of ", summary.results.seeds.len())
    } else {
        String::new()
    };
    format!(
        "{} operations in {runs}{}{on}{n} · {seed}",
        group_digits(summary.results.figure(Measure::Failed).n),
        milliseconds(Some(summary.duration_ms)),
    )
}

fn headline(summary: &RunSummary) -> Html {
    let runs = std::slice::from_ref(summary);
    let stale = summary.stale.proportion();
    let lost = summary.results.figure(Measure::Lost).proportion();
    html! {
        p.lead {
            @if stale.n > 0 { (stale) " of reads were stale" } @else { "No read was answered" }
            @if lost.count > 0 { ", and " (count_range(lost)) " of " (group_digits(lost.n)) " writes were lost" }
        }
        @if let Some(undecided) = summary.describe_undecided() { p.broken { "Warning: " (undecided) "." } }
        (phases::phase_chart(&[(&summary.treatment, &summary.results)]))
        (phases::results_table(&[&summary.treatment], &side_by_side(runs)))
        @for note in uncertainty_notes(runs) { p.note { (note) } }
        @if let Some(unconverged) = summary.describe_unconverged() { p { "At the end, " (unconverged) "." } }
        @if summary.failed_to_converge() { p.broken { "The replicas did not converge." } }
        @for note in fault_notes(runs) { p.note { (note) } }
        p.note { (describe_runs(runs)) }
        @if summary.is_repeated() { p { b { "The rest of this page shows only the first seed." } } }
    }
}

fn violations(violations: &[InvariantViolation]) -> Option<Section> {
    if violations.is_empty() {
        return None;
    }
    let body = html! {
        ul {
            @for violation in violations.iter().take(MAX_LISTED) {
                @let ids = Vec::from_iter(violation.operations.iter().map(u64::to_string));
                li {
                    @if !violation.key.is_empty() { "Key " code { (violation.key) } ": " }
                    (violation.description)
                    @if !ids.is_empty() { " (operations " (ids.join(", ")) ")" }
                }
            }
        }
        (and_more(violations.len()))
    };
    Some(Section { is_warning: true, ..Section::new("Invariant violations", body) })
}

fn and_more(count: usize) -> Html {
    html! {
        @if count > MAX_LISTED {
            p { "Another " (count - MAX_LISTED) " are listed in " code { "summary.json" } "." }
        }
    }
}

/// Renders a warning if the load generator was the bottleneck, which the reader must learn before any details.
fn load_warning(summary: &RunSummary) -> Option<Section> {
    summary.load.bottleneck()?;
    let body = html! {
        ul {
            li { (summary.unsent) " scheduled operations were never sent" }
            @for line in load(&summary.load) { li { (line) } }
        }
    };
    Some(Section { is_warning: true, ..Section::new("Load generator", body) })
}

/// The data of one color in a chart: one consistency level of one run.
struct Series<'a> {
    name: String,
    run: &'a RunSummary,
    metrics: &'a LevelMetrics,
}

impl<'a> Series<'a> {
    /// Returns a series for each consistency level. A single level is named after the run's treatment.
    fn by_level(run: &'a RunSummary) -> Vec<Self> {
        let treatment = (run.levels.len() == 1 && !run.treatment.is_empty()).then_some(&run.treatment);
        let name = |metrics: &LevelMetrics| treatment.cloned().unwrap_or_else(|| level_name(metrics));
        run.levels.iter().map(|metrics| Self { name: name(metrics), run, metrics }).collect()
    }

    /// Like [`color`](Self::color), but the legend lists only the series for which `has_data` returns true.
    fn color_of(series: &[Self], has_data: impl Fn(&LevelMetrics) -> bool) -> serde_json::Value {
        let listed = Vec::from_iter(series.iter().filter(|it| has_data(it.metrics)).map(|it| &it.name));
        chart::merged(Self::color(series), serde_json::json!({ "legend": { "values": listed } }))
    }

    /// Encodes the column `series` as a color.
    fn color(series: &[Self]) -> serde_json::Value {
        let color = chart::categories("series", &series.iter().map(|it| &it.name).collect::<Vec<_>>());
        chart::merged(
            color,
            serde_json::json!({ "legend": { "symbolType": "circle", "symbolStrokeWidth": 0 } }),
        )
    }
}

#[cfg(test)]
mod tests;
