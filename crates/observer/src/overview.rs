//! The result of an experiment for a terminal: the treatments side by side, the trade-off between
//! them, and the caveats. [`table`](crate::table) has all statistics of a single treatment.

use chinwag_history::invariants::bounds_only_note;
use chinwag_history::statistics::PairedDifference;
use chinwag_history::text::{UNCERTAIN_NOTE, aligned, milliseconds, percent};
use chinwag_node::membership;
use chinwag_text::terminal;

use crate::conditions::{describe_ideal_network, describe_runs, describe_workload};
use crate::measures::{Measure, ResultTable, SeedResults};
use crate::regions::RegionTable;
use crate::summary::RunSummary;
use crate::table::fresh_after;

mod rows;

pub(crate) use rows::{Detail, SideBySide};

/// Explains the parentheses after a rate.
pub(crate) const INTERVALS_NOTE: &str = "Parentheses hold 95 % confidence intervals.";

pub(crate) fn side_by_side(runs: &[RunSummary]) -> SideBySide<'_> {
    SideBySide::new(runs.iter().map(|run| &run.results))
}

/// Returns the sentences that precede the figures, each with a newline.
pub(crate) fn conclusion(runs: &[RunSummary]) -> String {
    let names = Vec::from_iter(runs.iter().map(|run| run.treatment.as_str()));
    let losses = side_by_side(runs).describe_losses(&names).unwrap_or_default();
    trade_off(runs).unwrap_or_default() + &describe_bounds(runs) + &losses
}

/// Formats the conclusion and the table of figures.
fn results(runs: &[RunSummary], detail: Detail) -> String {
    let table = side_by_side(runs);
    let corner = if table.has_intervals() { "(95 % confidence intervals)" } else { "" };
    let mut lines = vec![(corner.to_owned(), runs.iter().map(|run| run.treatment.clone()).collect())];
    lines.extend(table.rows(detail));
    conclusion(runs) + &aligned(&lines)
}

/// Formats the main figures of an [`overview`], for a screen of 24 lines. Every line ends with a newline.
#[must_use]
pub fn brief_overview(runs: &[RunSummary]) -> String {
    let heading = runs
        .first()
        .map(|run| format!("{}, {}\n", heading(run), describe_workload(&run.configuration).join(", ")));
    let verdicts = verdicts(runs);
    format!(
        "{}{}{}. `chinwag experiment report` prints more figures, and the conditions.\n",
        heading.unwrap_or_default(),
        results(runs, Detail::Brief),
        verdicts.trim_end_matches(['.', '\n'])
    )
}

/// Formats the summaries of an experiment's treatments. Every line ends with a newline.
#[must_use]
pub fn overview(runs: &[RunSummary]) -> String {
    let heading = runs.first().map(|run| match run.configuration["scenario"]["description"].as_str() {
        None | Some("") => format!("{}\n", heading(run)),
        Some(description) => format!("{}\n{}\n", heading(run), terminal::message(description)),
    });
    let mut paragraphs = vec![heading.unwrap_or_default() + &results(runs, Detail::Full)];
    paragraphs.extend(uncertainty_notes(runs).map(|note| format!("{note}\n")));
    if !side_by_side(runs).has_intervals() {
        paragraphs.push(
            "Other seeds may give other results. For confidence intervals, use --repeat 10.\n".to_owned(),
        );
    }
    if runs.iter().any(|run| {
        run.is_repeated() && (has_probes(run) || run.sessions.is_some() || !run.regions.is_empty())
    }) {
        paragraphs.push("The following tables show only the first seed.\n".to_owned());
    }
    paragraphs.extend(visibility_table(runs));
    let by_region = RegionTable::clients(runs.iter().map(|run| (run.treatment.as_str(), run)));
    paragraphs.extend(by_region.map(RegionTable::into_text));
    for run in runs {
        paragraphs.extend(
            run.sessions
                .as_ref()
                .map(|sessions| format!("{}:\n{}\n", run.treatment, sessions.table().trim_end())),
        );
    }
    paragraphs.push(describe_runs(runs) + &verdicts(runs));
    paragraphs.join("\n")
}

/// Explains the ranges among the figures of `runs`.
pub(crate) fn uncertainty_notes(runs: &[RunSummary]) -> impl Iterator<Item = &'static str> {
    let lost = "The history does not decide whether some writes were lost, so lost writes are a range.";
    let notes = [(Measure::Stale, UNCERTAIN_NOTE), (Measure::Lost, lost)].into_iter();
    notes
        .filter(|&(measure, _)| runs.iter().any(|run| run.results.figure(measure).uncertain > 0))
        .map(|(_, note)| note)
}

fn is_bounded(run: &RunSummary) -> bool {
    run.configuration["max_staleness_ms"].is_number()
}

pub(crate) fn has_probes(run: &RunSummary) -> bool {
    run.levels.iter().any(|level| level.visibility.is_some())
}

/// Formats the t-visibility of each level, which is what the probe workload measures.
fn visibility_table(runs: &[RunSummary]) -> Option<String> {
    let shares = ["50 %", "90 %", "99 %"].map(str::to_owned);
    let mut lines = vec![("fresh after".to_owned(), shares.to_vec())];
    for run in runs.iter().filter(|run| has_probes(run)) {
        let levels = Vec::from_iter(run.levels.iter().filter(|level| level.reads > 0));
        for level in &levels {
            let suffix = if levels.len() > 1 { format!(", at {}", level.level) } else { String::new() };
            let times = (0..shares.len()).map(|index| fresh_after(level, index));
            lines.push((format!("{}{suffix}", run.treatment), times.collect()));
        }
    }
    (lines.len() > 1).then(|| aligned(&lines))
}

/// Says so if the links were too slow for the nodes to form a working cluster.
fn slow_links_remark(run: &RunSummary) -> Option<String> {
    let limit_ms = membership::Config::default().probe_interval.as_secs_f64() * 1000.0;
    (2.0 * run.delays.link_ms? >= limit_ms).then(|| {
        let limit = milliseconds(Some(limit_ms));
        format!("round trips took over {limit}, which the nodes cannot distinguish from a network partition")
    })
}

/// Names the seed of a run, or the range of its seeds.
pub(crate) fn describe_seeds(run: &RunSummary) -> Option<String> {
    let first = run.seed?;
    Some(match run.results.seeds.last().and_then(|last| last.seed).filter(|_| run.is_repeated()) {
        Some(last) => format!("seeds {first} to {last}"),
        None => format!("seed {first}"),
    })
}

fn heading(run: &RunSummary) -> String {
    let settings = &run.configuration;
    let facts = [
        settings["store"].as_str().map(str::to_owned),
        settings["nodes"].as_u64().map(|nodes| format!("{nodes} nodes")),
        settings["n"].as_u64().map(|n| format!("N = {n}")),
        settings["scenario"]["duration"].as_str().map(str::to_owned),
        (settings["simulated"] == true).then(|| "simulated".to_owned()),
        describe_seeds(run),
    ];
    let facts = facts.into_iter().flatten().collect::<Vec<_>>().join(", ");
    format!("{}: {facts}", terminal::inline(run.scenario.as_deref().unwrap_or("Experiment")))
}

/// States what the freshest treatment costs, compared with the treatment whose median read and write together
/// were fastest. Returns `None` unless there are several treatments, all with successful reads.
fn trade_off(runs: &[RunSummary]) -> Option<String> {
    if runs.len() < 2 {
        return None;
    }
    let median = |run: &RunSummary| run.results.figure(Measure::ReadP50Ms).value;
    let latency =
        |run: &RunSummary| Some(median(run)? + run.results.figure(Measure::WriteP50Ms).value.unwrap_or(0.0));
    let stale = |run: &RunSummary| run.stale.proportion();
    let measured =
        runs.iter().map(|run| Some((latency(run)?, stale(run).rate?, run))).collect::<Option<Vec<_>>>()?;
    // The other figures break a tie, so that the order of the treatments does not matter.
    let p99 = |run: &RunSummary| run.results.figure(Measure::ReadP99Ms).value.unwrap_or(f64::INFINITY);
    let (.., fastest) = *measured
        .iter()
        .min_by(|a, b| a.0.total_cmp(&b.0).then(p99(a.2).total_cmp(&p99(b.2))).then(a.1.total_cmp(&b.1)))?;
    // A bounded treatment loses a tie, because it has a sentence of its own.
    let (.., freshest) = *measured.iter().min_by(|a, b| {
        a.1.total_cmp(&b.1).then(is_bounded(a.2).cmp(&is_bounded(b.2))).then(a.0.total_cmp(&b.0))
    })?;
    let is_staler = |run: &RunSummary| exceeds(run, freshest, Measure::Stale);
    if !is_staler(fastest) {
        return Some(format!(
            "No level was faster than `{}`, and none was clearly fresher.\n",
            fastest.treatment
        ));
    }
    let mut sentences = vec![format!(
        "The level `{}` was the fastest, but {} of its reads were stale.",
        fastest.treatment,
        stale(fastest)
    )];
    let sloppy = runs.iter().find(|run| freshest.treatment.strip_prefix("strict_") == Some(&run.treatment));
    if let Some(sloppy) = sloppy.filter(|run| is_staler(run) && run.treatment != fastest.treatment) {
        sentences.push(format!(
            "With `{}`, {} were still stale, because fallbacks replaced unreachable replicas.",
            sloppy.treatment,
            stale(sloppy),
        ));
    }
    let freshness = match stale(freshest).count + stale(freshest).uncertain {
        0 => "no read was stale".to_owned(),
        _ => format!("{} of reads were stale", stale(freshest)),
    };
    let cost = if exceeds(freshest, fastest, Measure::Failed) {
        format!("but {} of requests failed", percent(freshest.results.figure(Measure::Failed).value))
    } else {
        format!("at a median read latency of {}", milliseconds(median(freshest)))
    };
    sentences.push(format!("With `{}`, {freshness}, {cost}.", freshest.treatment));
    Some(sentences.join("\n") + "\n")
}

/// States the age of the stalest read and the share of local reads, for each bounded treatment.
fn describe_bounds(runs: &[RunSummary]) -> String {
    let describe = |run: &RunSummary| {
        let stalest_ms = run.results.figure(Measure::StalestMs).value;
        let freshness = match run.stale.count {
            0 if run.stale.uncertain > 0 => "none is known to be stale".to_owned(),
            0 => "none was stale".to_owned(),
            _ => format!("the stalest was {} behind", milliseconds(stalest_ms)),
        };
        let remark = if stalest_ms > run.configuration["max_staleness_ms"].as_f64() {
            "That exceeds the bound, which needs overlapping read and write quorums and no loss of data.\n"
        } else {
            ""
        };
        format!(
            "With `{}`, {} of reads were local, and {freshness}.\n{remark}",
            run.treatment,
            percent(run.results.figure(Measure::LocalReads).value)
        )
    };
    runs.iter().filter(|run| is_bounded(run)).map(describe).collect()
}

/// Returns true if a rate was higher in `run` than in `baseline`. If there are enough seeds for a test, the
/// difference must be significant.
fn exceeds(run: &RunSummary, baseline: &RunSummary, measure: Measure) -> bool {
    let [run, baseline] = [run, baseline].map(|summary| SeedResults::rates(&summary.results.seeds, measure));
    PairedDifference::of(&baseline, &run).is_some_and(|excess| {
        if run.len() < ResultTable::MIN_SEEDS { excess.difference > 0.0 } else { excess.low > 0.0 }
    })
}

/// Returns a sentence for each fault whose effect the runs do not show, or about an experiment that can show nothing.
pub(crate) fn fault_notes(runs: &[RunSummary]) -> Vec<String> {
    let shows_nothing = runs.iter().all(|run| !run.results.figure(Measure::Stale).has_hits());
    let ideal_network =
        runs.first().filter(|_| shows_nothing).and_then(|run| describe_ideal_network(&run.configuration));
    side_by_side(runs).fault_notes().chain(ideal_network).collect()
}

/// Lists the caveats, and says whether the invariants held.
fn verdicts(runs: &[RunSummary]) -> String {
    let mut lines = Vec::new();
    for run in runs {
        let remarks = [
            run.linearizability.map(|verdict| verdict.to_string()),
            bounds_only_note(run.bounds_only_counters),
            run.describe_undecided(),
            run.describe_unconverged(),
            slow_links_remark(run),
            run.failure_detector.as_ref().filter(|it| !it.false_positives.is_empty()).map(|_| {
                "running nodes were considered down, so requests treated them as unreachable".to_owned()
            }),
            run.failed_to_converge().then(|| "the replicas did not converge".to_owned()),
            run.violations.first().map(|first| {
                format!("INVARIANT VIOLATIONS: {}; the first: {}", run.violations.len(), first.description)
            }),
        ];
        let remarks = run.results.caveats().chain(remarks.into_iter().flatten());
        lines.extend(
            remarks.map(|remark| terminal::inline(&format!("{}: {remark}", run.treatment)).into_owned()),
        );
    }
    lines.extend(fault_notes(runs));
    lines.extend(runs.first().and_then(|run| run.load.writes_stopped).map(|stop| format!("Note: {stop}")));
    if runs
        .iter()
        .all(|run| run.violations.is_empty() && run.undecided.is_none() && !run.failed_to_converge())
    {
        lines.push("No invariant was violated.".to_owned());
    }
    lines.into_iter().map(|line| line + "\n").collect()
}
