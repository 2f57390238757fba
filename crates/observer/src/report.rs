//! The HTML report: a summary as one self-contained page, with inline SVG, no scripts and no external URLs.
//! It displays the summary's numbers and computes only confidence intervals itself.

use crate::history::DataModel;
use crate::invariants::InvariantViolation;
use crate::metrics::Rate;
use crate::summary::RunSummary;
use crate::table::load;
use crate::text::{interval, milliseconds, percent};

mod figures;
mod over_time;
mod page;
mod plot;
mod reproduce;
mod results;
mod space_time;
mod sweep;
mod timeline;

pub use sweep::{SweepInfo, sweep_report};

use page::{escape, figure, group_digits, page, table, typeset};

/// The maximum number of scenario steps, violations or nodes that the page lists.
const MAX_LISTED: usize = 200;

/// Renders the summary as the contents of `report.html`.
#[must_use]
pub fn report(summary: &RunSummary) -> String {
    let title = summary.scenario.as_deref().unwrap_or("Experiment");
    // If the load generator was the bottleneck, the reader must learn that before reading any results.
    let (load_warning, load_footnote) = match summary.load.bottleneck() {
        Some(_) => (load_section(summary), String::new()),
        None => (String::new(), load_section(summary)),
    };
    let sections = [
        headline(summary),
        violations(&summary.violations),
        results::registers(summary),
        load_warning,
        over_time::timeline_section(summary),
        results::levels(summary),
        results::sessions(summary),
        results::visibility(summary),
        results::latency(summary),
        results::distributions(summary),
        over_time::coordinators_section(summary),
        space_time::worst_reads(&summary.worst_reads),
        if summary.linearizability.is_none() { over_time::recovery_section(summary) } else { String::new() },
        load_footnote,
        reproduce::command(summary),
        reproduce::definitions(),
    ];
    let footer = "Everything on this page is in <code>summary.json</code> beside it.";
    page("Staleness report", title, &facts(summary), &sections.concat(), &summary.program, footer)
}

fn facts(summary: &RunSummary) -> String {
    let configured = |name: &str| summary.configuration.get(name).and_then(serde_json::Value::as_u64);
    let on = configured("members").map_or_else(String::new, |members| format!(" on {members} members"));
    let n = configured("n").map_or_else(String::new, |n| format!(" · {n} replicas of each key"));
    let seed = summary.seed.map_or_else(|| "no seed".to_owned(), |seed| format!("seed {seed}"));
    format!(
        "{} operations in {}{on}{n} · {seed}",
        group_digits(summary.operations),
        milliseconds(Some(summary.duration_ms)),
    )
}

fn headline(summary: &RunSummary) -> String {
    let stale = summary.stale.widest();
    let lead = match stale.rate {
        Some(rate) => format!("{} of reads were stale", percent(Some(rate))),
        None => "No read was answered".to_owned(),
    };
    let at_level = summary.levels.iter().map(|level| {
        let stale = level.stale.widest();
        let what = format!(
            "stale at <em>{}</em>: {} of {} reads",
            level.level,
            typeset(&interval(&stale)),
            group_digits(stale.n)
        );
        (typeset(&percent(stale.rate)), what)
    });
    let converged = match summary.converged_after_ms {
        Some(after) => (milliseconds(Some(after)), "from the last heal until all replicas agreed"),
        None => ("not seen".to_owned(), "all replicas agreeing after the last heal"),
    };
    let invariants = match summary.violations.len() {
        0 => ("held".to_owned(), "every invariant checked"),
        count => (group_digits(count as u64), "breaches of invariants"),
    };
    let converged = summary.linearizability.is_none().then_some(converged);
    let rest = [
        invariants,
        (group_digits(summary.unknown), "operations whose outcome the client never learned"),
        (group_digits(summary.errors), "operations refused: nothing of them happened"),
    ];
    let cards =
        at_level.chain(converged.into_iter().chain(rest).map(|(number, what)| (number, what.to_owned())));
    let meaning = match summary.model {
        DataModel::Siblings | DataModel::Set | DataModel::List => {
            "A read is stale if it missed any write that had been acknowledged before it was sent."
        }
        DataModel::Register => {
            "The store keeps one value of a key, the last one written (model: register). A read is stale if a write was \
             acknowledged before the read was sent, and began only after that of what the read returned was over."
        }
    };
    format!(
        "<section>\n<p class=\"lead\">{lead}</p>\n<p class=\"under\">{}. {meaning}</p>\n{}</section>\n",
        with_interval(&stale),
        page::cards(cards),
    )
}

/// Formats a count of reads and the confidence interval of its fraction.
fn with_interval(rate: &Rate) -> String {
    let count = group_digits(rate.count);
    let n = group_digits(rate.n);
    format!("{count} of {n} answered reads, 95 % interval {}", typeset(&interval(rate)))
}

fn violations(violations: &[InvariantViolation]) -> String {
    if violations.is_empty() {
        return String::new();
    }
    let item = |violation: &InvariantViolation| {
        let operations = match violation.operations.as_slice() {
            [] => String::new(),
            ids => format!(" (operations {})", ids.iter().map(u64::to_string).collect::<Vec<_>>().join(", ")),
        };
        let key = match violation.key.as_str() {
            "" => String::new(),
            key => format!("Key <code>{}</code>: ", escape(key)),
        };
        format!("<li>{key}{}{operations}</li>\n", escape(&violation.what))
    };
    format!(
        "<section class=\"broken\">\n<h2>Invariants broken</h2>\n<ul>\n{}</ul>\n{}</section>\n",
        violations.iter().take(MAX_LISTED).map(item).collect::<String>(),
        and_more(violations.len()),
    )
}

fn and_more(count: usize) -> String {
    match count.checked_sub(MAX_LISTED) {
        None | Some(0) => String::new(),
        Some(more) => format!("<p>And {more} more, in <code>summary.json</code>.</p>\n"),
    }
}

/// Renders the section on whether the workload kept to its schedule.
fn load_section(summary: &RunSummary) -> String {
    let unsent = format!("{} operations not sent in time", summary.unsent);
    let lines = [unsent].into_iter().chain(load(&summary.load));
    let lines = lines.map(|line| format!("<li>{}</li>\n", escape(&line)));
    let class = if summary.load.bottleneck().is_some() { " class=\"broken\"" } else { "" };
    format!(
        "<section{class}>\n<h2>Was the load what was planned?</h2>\n<ul>\n{}</ul>\n</section>\n",
        lines.collect::<String>()
    )
}

/// Renders a legend: each level's colour with its sample size from `sample_size`, followed by the meanings of
/// the `kinds` of mark.
fn legend(summary: &RunSummary, sample_size: impl Fn(usize) -> u64, kinds: &[(&str, &str)]) -> String {
    let levels = summary.levels.iter().enumerate().map(|(index, level)| {
        let n = group_digits(sample_size(index));
        format!("<li><i class=\"swatch {}\"></i>{} (n = {n})</li>", figures::colour(index), level.level)
    });
    let kinds = kinds.iter().map(|(kind, what)| format!("<li><i class=\"{kind}\"></i>{what}</li>"));
    format!("<ul class=\"legend\">{}</ul>\n", levels.chain(kinds).collect::<String>())
}

#[cfg(test)]
mod tests;
