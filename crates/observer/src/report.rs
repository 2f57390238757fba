//! The HTML reports of runs, comparisons and sweeps. Each is one self-contained page that embeds its data and
//! its charting library, and loads nothing.

use chinwag_history::history::DataModel;
use chinwag_history::invariants::InvariantViolation;
use chinwag_history::metrics::LevelMetrics;
use chinwag_history::statistics::Rate;
use chinwag_history::text::{
    UNCERTAIN_NOTE, WITHIN_RUN_NOTE, count_range, interval, milliseconds, threshold_time,
};
use maud::{Markup, Render as _, html};

use crate::conditions::describe_runs;
use crate::overview::{describe_seeds, fault_notes, has_probes, pooled_rows};
use crate::regions::RegionTable;
use crate::summary::RunSummary;
use crate::sweep::FRESH_99;
use crate::table::{age_cell, level_name, load, quantile_cell};

mod chart;
mod comparison;
mod distributions;
mod over_time;
mod page;
mod regions;
mod reproduce;
mod results;
mod space_time;
mod sweep;
mod timeline;

pub use comparison::comparison_report;
use page::{Page, Section, group_digits, typeset};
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
    // If the load generator was the bottleneck, the reader must learn that before reading any results.
    let (load_warning, load_footnote) = match summary.load.bottleneck() {
        Some(_) => (Some(load_section(summary)), None),
        None => (None, Some(load_section(summary))),
    };
    let sections = [
        violations(&summary.violations),
        results::registers(summary),
        load_warning,
        Some(over_time::timeline_section(summary)),
        has_probes(summary).then(|| results::visibility(summary)),
        Some(results::latency(summary)),
        regions::regions_section(
            "Regions",
            RegionTable::clients([("", summary)]).into_iter().chain(RegionTable::details(summary)),
        ),
        results::sessions(summary),
        Some(results::distributions(summary)),
        over_time::coordinators_section(summary),
        space_time::worst_reads(&summary.worst_reads),
        summary.linearizability.is_none().then(|| over_time::recovery_section(summary)),
        Some(results::levels(summary)),
        results::predictions(summary),
        load_footnote,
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
    page.render().into_string()
}

fn facts(summary: &RunSummary) -> String {
    let configured = |name: &str| summary.configuration.get(name).and_then(serde_json::Value::as_u64);
    let on = configured("nodes").map_or_else(String::new, |nodes| format!(" on {nodes} nodes"));
    let n = configured("n").map_or_else(String::new, |n| format!(" · {n} replicas of each key"));
    let seed = describe_seeds(summary).unwrap_or_else(|| "no seed".to_owned());
    let seeds = summary.over_seeds();
    let runs = if seeds.runs.len() > 1 { format!("{} runs of ", seeds.runs.len()) } else { String::new() };
    format!(
        "{} operations in {runs}{}{on}{n} · {seed}",
        group_digits(seeds.failed.n),
        milliseconds(Some(summary.duration_ms)),
    )
}

fn headline(summary: &RunSummary) -> Markup {
    let stale = summary.stale;
    let pooled = summary.over_seeds().stale.proportion();
    let lead = match pooled.rate {
        Some(_) => format!("{pooled} of reads were stale"),
        None => "No read was answered".to_owned(),
    };
    let with_reads = summary.levels.iter().filter(|level| level.reads > 0);
    let at_level = with_reads.clone().filter(|_| with_reads.clone().count() > 1).map(|level| {
        let stale = level.stale;
        let label = html! {
            "stale at " code { (level_name(level)) } ": " (typeset(&interval(&stale)))
            " of " (group_digits(stale.n)) " reads"
        };
        (typeset(&stale.proportion().to_string()), label)
    });
    let fresh_after = with_reads.clone().map(|level| match &level.visibility {
        Some(curve) => (
            typeset(&threshold_time(curve, FRESH_99)),
            html! { "time until 99 % of reads at " code { (level_name(level)) } " were fresh" },
        ),
        None => (
            typeset(&age_cell(level.age.p99_ms, &level.stale)),
            html! { "p99 of the age of reads at " code { (level_name(level)) } },
        ),
    });
    let p99 =
        (typeset(&quantile_cell(&summary.latency.reads, 0.99)), "p99 of the response time of reads".render());
    let converged = match summary.converged_after_ms {
        Some(after) => (milliseconds(Some(after)), "until all replicas converged, after writes stopped"),
        None => ("not observed".to_owned(), "convergence of all replicas"),
    };
    let invariants = (group_digits(summary.violations.len() as u64), "invariant violations");
    let converged = summary.linearizability.is_none().then_some(converged);
    let rest = [
        invariants,
        (group_digits(summary.unknown), "requests with an unknown outcome"),
        (group_digits(summary.rejected), "rejected requests, which had no effect"),
    ];
    let cards = at_level
        .chain(fresh_after)
        .chain([p99])
        .chain(converged.into_iter().chain(rest).map(|(number, label)| (number, label.render())));
    let meaning = match summary.model {
        DataModel::Siblings | DataModel::Set | DataModel::List | DataModel::Counter => {
            "A read is stale if it missed any write that had been acknowledged before it was sent."
        }
        DataModel::Register => {
            "The store keeps only the last value of each key (model: register). A read is stale if a newer write had been \
             acknowledged before the read was sent. A write is newer if it began after the returned write had ended, \
             or if the two overlap and the store ordered it last."
        }
    };
    html! {
        p.lead { (lead) }
        @if let Some(undecided) = summary.describe_undecided() { p.broken { "Warning: " (undecided) "." } }
        @if pooled.uncertain > 0 { p.under { (UNCERTAIN_NOTE) } }
        @if summary.repetitions.is_some() {
            (page::table("", &["all seeds"], pooled_rows(std::slice::from_ref(summary))))
            p { b { "The rest of this page shows only the first seed." } }
        } @else if !summary.phases.is_empty() {
            (page::table("", &[&summary.treatment], pooled_rows(std::slice::from_ref(summary))))
        }
        @if let Some(unconverged) = summary.describe_unconverged() { p { "At the end, " (unconverged) "." } }
        @for note in fault_notes(std::slice::from_ref(summary)) { p.note { (note) } }
        p.under { (with_interval(&stale)) ". " (meaning) " " (WITHIN_RUN_NOTE) }
        (page::cards(cards))
        p { (describe_runs(std::slice::from_ref(summary))) }
    }
}

/// Formats a count of reads and the confidence interval of its fraction.
fn with_interval(rate: &Rate) -> String {
    let count = count_range(rate.proportion());
    let n = group_digits(rate.n);
    format!("{count} of {n} answered reads (95 % confidence interval: {})", typeset(&interval(rate)))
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

fn and_more(count: usize) -> Markup {
    html! {
        @if count > MAX_LISTED {
            p { "Another " (count - MAX_LISTED) " are listed in " code { "summary.json" } "." }
        }
    }
}

/// Renders the section on whether the workload kept to its schedule.
fn load_section(summary: &RunSummary) -> Section {
    let body = html! {
        ul {
            li { (summary.unsent) " scheduled operations were never sent" }
            @for line in load(&summary.load) { li { (line) } }
        }
    };
    Section { is_warning: summary.load.bottleneck().is_some(), ..Section::new("Load generator", body) }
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
