//! The one-screen result of an experiment for a terminal: the treatments side by side, the trade-off between
//! them, and the caveats. [`table`](crate::table) has all statistics of a single treatment.

use chinwag_history::invariants::bounds_only_note;
use chinwag_history::text::{aligned, interval, milliseconds, percent};

use crate::regions::RegionTable;
use crate::summary::RunSummary;
use crate::table::quantile_cell;

/// Formats one cell from the summary of a treatment.
type SummaryFormatter = fn(&RunSummary) -> String;

const ROWS: [(&str, SummaryFormatter); 7] = [
    ("requests", |run| run.operations.to_string()),
    ("stale reads", |run| percent(run.stale.rate.rate)),
    ("  95 % interval", |run| interval(&run.stale.widest())),
    ("failed requests", |run| percent(run.failed().rate)),
    ("latency, median", |run| quantile_cell(&run.latency.all, 0.5)),
    ("latency, p99", |run| quantile_cell(&run.latency.all, 0.99)),
    ("service time, p99", |run| quantile_cell(&run.service_time.all, 0.99)),
];

/// Formats the summaries of an experiment's treatments. Every line ends with a newline.
#[must_use]
pub fn overview(runs: &[RunSummary]) -> String {
    let mut lines = vec![(String::new(), runs.iter().map(|run| title(run, runs)).collect())];
    lines.extend(ROWS.map(|(name, cell)| (name.to_owned(), runs.iter().map(cell).collect())));
    let mut paragraphs = vec![runs.first().map(heading).unwrap_or_default(), aligned(&lines)];
    paragraphs.extend(trade_off(runs));
    let by_region = RegionTable::clients(runs.iter().map(|run| (run.treatment.as_str(), run)));
    paragraphs.extend(by_region.map(RegionTable::into_text));
    for run in runs {
        paragraphs.extend(
            run.sessions
                .as_ref()
                .map(|sessions| format!("{}:\n{}\n", run.treatment, sessions.table().trim_end())),
        );
    }
    paragraphs.push(verdicts(runs));
    paragraphs.join("\n")
}

fn heading(run: &RunSummary) -> String {
    let settings = &run.configuration;
    let facts = [
        settings["store"].as_str().map(str::to_owned),
        settings["nodes"].as_u64().map(|nodes| format!("{nodes} nodes")),
        settings["n"].as_u64().map(|n| format!("N = {n}")),
        settings["scenario"]["duration"].as_str().map(str::to_owned),
        (settings["simulated"] == true).then(|| "simulated".to_owned()),
        run.seed.map(|seed| format!("seed {seed}")),
    ];
    let facts = facts.into_iter().flatten().collect::<Vec<_>>().join(", ");
    let description = settings["scenario"]["description"].as_str().filter(|text| !text.is_empty());
    let description = description.map(|text| format!("{text}\n")).unwrap_or_default();
    format!("{}: {facts}\n{description}", run.scenario.as_deref().unwrap_or("Experiment"))
}

/// Returns a treatment's name as the literature writes it. A level is called sloppy if `all` has its strict form.
fn title(run: &RunSummary, all: &[RunSummary]) -> String {
    let strict_level = |run: &RunSummary| run.treatment.strip_prefix("strict_").map(str::to_uppercase);
    let level = run.treatment.to_uppercase();
    match strict_level(run) {
        Some(level) => format!("strict {level}"),
        None if all.iter().filter_map(strict_level).any(|strict| strict == level) => {
            format!("sloppy {level}")
        }
        None => level,
    }
}

/// States what the freshest treatment costs, compared with the fastest one. Returns `None` unless there are
/// several treatments, all with successful reads.
pub(crate) fn trade_off(runs: &[RunSummary]) -> Option<String> {
    if runs.len() < 2 || runs.iter().any(|run| run.stale.rate.n == 0) {
        return None;
    }
    let median = |run: &RunSummary| run.latency.all.p50_ms;
    let stale = |run: &RunSummary| run.stale.rate.rate;
    let measured =
        runs.iter().map(|run| Some((median(run)?, stale(run)?, run))).collect::<Option<Vec<_>>>()?;
    // The other figure breaks a tie, so that the order of the treatments does not matter.
    let (.., fastest) = *measured.iter().min_by(|a, b| a.0.total_cmp(&b.0).then(a.1.total_cmp(&b.1)))?;
    let (.., freshest) = *measured.iter().min_by(|a, b| a.1.total_cmp(&b.1).then(a.0.total_cmp(&b.0)))?;
    let is_staler = |run: &RunSummary| run.stale.widest().low > freshest.stale.widest().high;
    if !is_staler(fastest) {
        return Some(format!(
            "No level was faster than {}, and none was clearly fresher.\n",
            title(fastest, runs)
        ));
    }
    let mut sentences = vec![format!(
        "{} was the fastest, but {} of its reads were stale.",
        title(fastest, runs),
        percent(stale(fastest))
    )];
    let sloppy = runs.iter().find(|run| freshest.treatment.strip_prefix("strict_") == Some(&run.treatment));
    if let Some(sloppy) = sloppy.filter(|run| is_staler(run) && run.treatment != fastest.treatment) {
        sentences.push(format!(
            "With {}, {} were still stale, because fallbacks replaced unreachable replicas.",
            title(sloppy, runs),
            percent(stale(sloppy)),
        ));
    }
    let freshness = match freshest.stale.rate.count {
        0 => "no read was stale".to_owned(),
        _ => format!("{} of reads were stale", percent(stale(freshest))),
    };
    let cost = if freshest.failed().low > fastest.failed().high {
        format!("but {} of requests failed", percent(freshest.failed().rate))
    } else {
        format!("at a median latency of {}", milliseconds(median(freshest)))
    };
    sentences.push(format!("With {}, {freshness}, {cost}.", title(freshest, runs)));
    Some(sentences.join("\n") + "\n")
}

/// Lists the caveats, and says whether the invariants held.
fn verdicts(runs: &[RunSummary]) -> String {
    let mut lines = Vec::new();
    for run in runs {
        let remarks = [
            run.linearizability.map(|verdict| verdict.to_string()),
            bounds_only_note(run.bounds_only_counters),
            run.load.bottleneck().map(|why| format!("the load generator was the bottleneck: {why}")),
            run.fell_behind().then(|| {
                format!(
                    "{} more requests were never sent, because their clients were still waiting",
                    run.unsent
                )
            }),
            run.failed_to_converge().then(|| "the replicas did not converge".to_owned()),
            run.violations.first().map(|first| {
                format!("INVARIANT VIOLATIONS: {}; the first: {}", run.violations.len(), first.description)
            }),
        ];
        lines.extend(remarks.into_iter().flatten().map(|remark| format!("{}: {remark}", title(run, runs))));
    }
    lines.extend(runs.first().and_then(|run| run.load.writes_stopped).map(|stop| format!("Note: {stop}")));
    if runs.iter().all(|run| run.violations.is_empty() && !run.failed_to_converge()) {
        lines.push("No invariant was violated.".to_owned());
    }
    lines.into_iter().map(|line| line + "\n").collect()
}
