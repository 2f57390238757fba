//! `chinwag experiment advise`: finds the cheapest N, R and W that meet a freshness target in simulations
//! of an experiment.

use std::path::{Path, PathBuf};
use std::time::Duration;

use chinwag_history::text::percent;
use chinwag_node::membership::N_MAX;
use chinwag_observer::advise::{AdviceQuery, AdviceVerdict, CandidateResult, QuorumCandidate};
use chinwag_observer::batch::AdviceError;
use chinwag_observer::measures::Measure;
use chinwag_observer::results::{DEFAULT_RUNS_DIRECTORY, RunFile, locate, read_summaries};
use chinwag_observer::spec::{ExperimentFile, TimeOrOff};
use chinwag_text::shell::quote;
use serde_json::json;

use super::batch::{TrialArgs, print_totals, with_progress};
use super::file;
use super::measures::MeasuresArgs;
use super::settings::SettingsArgs;
use crate::cli::connection::OutputArgs;
use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::output;
use crate::cli::output::table::{Align, table};

/// The override flags that do not apply, because the advisor chooses R, W and the delay of its probes.
const UNSUPPORTED_FLAGS: [&str; 5] = ["consistency", "r", "write-consistency", "strict", "probe-until"];

/// The experiment if none is given. Its links have about the median and the 99th percentile of the published
/// latency fit `lnkd-ssd`.
const DEFAULT_EXPERIMENT: &str = "links.latency.log_normal = { median = '250us', sigma = 0.7, cap = '5ms' }";

/// Find the cheapest N, R and W that meet a read freshness target
///
/// A candidate is a combination of N, R and W. Candidates are ranked from cheapest to most expensive: first
/// by replication factor (N), then by the number of responses to wait for (R + W), then by fault tolerance.
/// Each candidate is simulated with the experiment's nodes, links, faults and workload, and with strict
/// quorums. After a sample of the workload's writes, a probe reads the key at the time set by --within.
///
/// If --within is at least 40ms, one candidate has bounded reads, with that time as their maximum staleness.
/// It is ranked as if R were 1, and is chosen only if one replica answers most of its reads.
///
/// If R = W = 1 does not suffice, it is also tried with routing to the first replica of each key.
///
/// A candidate meets the target if the 95% confidence interval of its fresh probes is at or above --fresh. The
/// result is inconclusive if the workload's own reads, the prediction from the message delays or some of the
/// runs disagree. If no candidate meets the target, the command exits with 5, or with 4 if a result was
/// inconclusive.
///
/// The search starts at the replication factor --n. Runs without faults are shortened, unless a duration is stated
/// or a first run of the full length has failed requests or busy nodes.
#[derive(Debug, clap::Args)]
#[command(mut_args = hide_if_unsupported)]
#[command(after_long_help = "Examples:
  # Keep 99.9% of reads fresh 10 ms after a write, in a data center
  chinwag experiment advise --fresh 99.9% --within 10ms

  # Use the faults of an experiment, and measure to within half a percentage point
  chinwag experiment advise quickstart --fresh 99% --within 100ms --precision 0.5%")]
pub(crate) struct AdviseCommand {
    /// Experiment file or built-in experiment that defines the cluster, its faults and its workload
    ///
    /// By default, the cluster has no faults, and its message delays follow published measurements of a data
    /// center with SSDs.
    #[arg(conflicts_with = "from")]
    experiment: Option<PathBuf>,

    /// Reads that must be fresh, from 50% to 99.9999%
    #[arg(long, value_name = "PERCENT", value_parser = parse_fraction)]
    fresh: f64,

    /// Time from a write's acknowledgment to the read, e.g. 10ms
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    within: Duration,

    /// Use the experiment of a recorded run, including the flags that the run was given
    ///
    /// RUN is a run directory or its history.jsonl, and defaults to the latest run. If RUN names an
    /// experiment instead, it is used as the EXPERIMENT argument.
    #[arg(long, value_name = "RUN", num_args = 0..=1, default_missing_value = DEFAULT_RUNS_DIRECTORY)]
    from: Option<PathBuf>,

    /// Evaluate only this combination of N, R and W, e.g. 3,1,2, with --max-staleness if that is given
    #[arg(long, value_name = "N,R,W", value_parser = parse_choice)]
    only: Option<[u8; 3]>,

    #[command(flatten)]
    trials: TrialArgs,

    #[command(flatten)]
    measures: MeasuresArgs,

    #[command(flatten)]
    output: OutputArgs,

    #[command(flatten)]
    settings: SettingsArgs,
}

fn hide_if_unsupported(arg: clap::Arg) -> clap::Arg {
    if UNSUPPORTED_FLAGS.contains(&arg.get_id().as_str()) { arg.hide(true) } else { arg }
}

#[derive(Debug, thiserror::Error)]
#[error("expected a percentage from 50% to 99.9999%, such as 99.9%")]
struct ParseFractionError;

fn parse_fraction(text: &str) -> Result<f64, ParseFractionError> {
    let share = match text.strip_suffix('%') {
        Some(percent) => percent.trim().parse::<f64>().map(|it| it / 100.0),
        None => text.parse(),
    };
    let share = share.ok().filter(|share| (0.5..=0.999_999).contains(share));
    share.ok_or(ParseFractionError)
}

#[derive(Debug, thiserror::Error)]
#[error("expected N,R,W such as 3,1,2, where N is at most {N_MAX} and R + W is at most N + 1")]
struct ParseChoiceError;

fn parse_choice(text: &str) -> Result<[u8; 3], ParseChoiceError> {
    let numbers: Option<Vec<u8>> = text.split(',').map(|number| number.trim().parse().ok()).collect();
    let choice = numbers.and_then(|numbers| <[u8; 3]>::try_from(numbers).ok());
    let is_useful = |&[n, r, w]: &[u8; 3]| r.min(w) > 0 && r.max(w) <= n && r + w <= n + 1;
    choice.filter(|choice| (1..=N_MAX).contains(&choice[0]) && is_useful(choice)).ok_or(ParseChoiceError)
}

#[derive(Debug, thiserror::Error)]
#[error("--{0} does not apply to advise, which chooses the quorums and the delay of its probes itself")]
struct UnsupportedFlagError(&'static str);

impl Diagnostic for UnsupportedFlagError {
    fn hint(&self) -> Option<String> {
        Some(
            "evaluate one choice with --only N,R,W, or any levels with `chinwag experiment sweep`".to_owned(),
        )
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the run measured the external store {0}, whose nodes and links cannot be simulated")]
struct ExternalRunError(String);

impl Diagnostic for ExternalRunError {
    fn hint(&self) -> Option<String> {
        Some("describe the nodes, the links and the workload in an experiment file".to_owned())
    }
}

impl Diagnostic for AdviceError {
    fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::InvalidTarget(_) | Self::InvalidCandidate => return Self::hint(self),
            Self::Batch(error) => return Diagnostic::hint(error),
            Self::TooFewNodes { .. } => "raise --nodes, or lower --n",
            Self::Registers => "use a bucket of the kind siblings or lww",
            Self::CoarsePrecision { .. } => "set --precision below the difference between --fresh and 100%",
            Self::DelayTooLong(_) => "raise --duration, or lower --within",
        };
        Some(hint.to_owned())
    }
}

impl AdviseCommand {
    pub(crate) fn run(mut self) -> Result<Exit, CliError> {
        if let Some(name) = UNSUPPORTED_FLAGS.into_iter().find(|name| self.settings.has(name)) {
            return Err(UnsupportedFlagError(name).into());
        }
        if self.settings.has("max-staleness") && self.only.is_none() {
            return Err(UnsupportedFlagError("max-staleness").into());
        }
        if let Some(from) = self.from.take() {
            self.experiment = Some(if file::is_scenario(&from) { from } else { experiment_of_run(&from)? });
        }
        let [full, short] = self.build_queries()?;
        let mut runner = self.trials.runner()?;
        let may_shorten =
            short.spec != full.spec && with_progress(|on_event| runner.keeps_up(&full, on_event))?;
        let query = if may_shorten { short } else { full };
        let tried = with_progress(|on_event| runner.advise(&query, on_event))?;
        print_totals(&runner);
        let nodes = query.spec.shape().names().len();
        let chosen = tried.iter().rfind(|result| result.verdict == AdviceVerdict::Meets);
        if self.output.json {
            let command = chosen.map(|result| self.replay_command(&query, &result.candidate));
            let meets = chosen.is_some();
            output::print_json(
                &json!({ "nodes": nodes, "target": self.fresh, "candidates": tried, "meets": meets, "command": command }),
            )?;
        } else {
            output::print(&format!(
                "{}\n{}{}{}Simulated nodes: {nodes}\n{}",
                self.recommendation(&query, chosen),
                results_table(&tried, self.fresh),
                legend(&tried),
                query.describe_conditions(&tried),
                self.measures.tables(tried.iter().map(|it| (it.candidate.to_string(), &it.results))),
            ))?;
        }
        Ok(exit_status(&tried))
    }

    /// Returns the query with the experiment's duration, and with the shortest sufficient one.
    fn build_queries(&self) -> Result<[AdviceQuery; 2], CliError> {
        let file = match &self.experiment {
            Some(path) => file::load(path)?,
            None => ExperimentFile::parse("data-center", DEFAULT_EXPERIMENT)?,
        };
        let overrides = self.settings.overrides();
        let spec = file.resolve(&overrides)?;
        let sampling = file.sampling_plan(&Vec::from_iter(self.trials.overrides()))?;
        let query = AdviceQuery {
            target_freshness: self.fresh,
            read_delay: self.within,
            spec,
            only: self.only,
            sampling,
        };
        // A duration in the file or in a flag takes precedence.
        let shortened = file
            .with_default("duration", humantime::format_duration(query.sufficient_duration()).to_string());
        Ok([query.clone(), AdviceQuery { spec: shortened.resolve(&overrides)?, ..query }])
    }

    /// Returns the command line that repeats the simulation of one candidate.
    fn replay_command(&self, query: &AdviceQuery, candidate: &QuorumCandidate) -> String {
        let &QuorumCandidate { n, r, w, max_staleness, first_replica } = candidate;
        let mut settings = if max_staleness == query.spec.replication.max_staleness.0 {
            self.settings.clone()
        } else {
            self.settings.with("max-staleness", TimeOrOff(max_staleness))
        };
        if first_replica {
            settings = settings.with("routing", "first_replica");
        }
        let within = TimeOrOff(Some(self.within));
        let source = self.experiment.as_ref().map(|path| format!(" {}", quote(path))).unwrap_or_default();
        let fresh = query.target_percent();
        format!(
            "chinwag experiment advise{source} --fresh {fresh}% --within {within}{} --only {n},{r},{w}",
            settings.flags() + &self.trials.flags()
        )
    }

    fn recommendation(&self, query: &AdviceQuery, chosen: Option<&CandidateResult>) -> String {
        let within = humantime::format_duration(self.within);
        let target = format!("{} % of reads fresh {within} after a write", query.target_percent());
        let Some(CandidateResult { candidate, single_replica_reads, results, .. }) = chosen else {
            return format!("No choice was shown to keep {target}.\n");
        };
        let QuorumCandidate { n, r, w, max_staleness, .. } = *candidate;
        let bounded = max_staleness.map(|bound| {
            let share = percent(*single_replica_reads);
            format!(
                "With `get --strict --max-staleness {}`, one replica answered {share} of the reads alone.\n",
                TimeOrOff(Some(bound))
            )
        });
        let costs = [
            (Measure::Failed, "That covers only successful reads: ", " of the requests failed.\n"),
            (Measure::Lost, "With this choice, ", " of the acknowledged writes were lost.\n"),
        ];
        let costs = costs.map(|(measure, before, after)| {
            let figure = Some(results.figure(measure)).filter(|it| it.count > Some(0));
            figure.map(|it| format!("{before}{}{after}", measure.format(it))).unwrap_or_default()
        });
        format!(
            "{candidate} with strict quorums (--strict) keeps {target}.\n{}{}{}\nTo repeat this measurement: {}\n",
            costs.concat(),
            bounded.unwrap_or_default(),
            fault_tolerance([n, r, w]),
            self.replay_command(query, candidate)
        )
    }
}

/// Returns the path of the experiment file that a run saved next to its results.
fn experiment_of_run(run: &Path) -> Result<PathBuf, CliError> {
    let history = locate(run, RunFile::History)?.path;
    let [summary, experiment] =
        [RunFile::Summary, RunFile::Experiment].map(|file| history.with_file_name(file.name()));
    // The error for a run that does not exist must name the given path.
    let summaries = read_summaries(if history.exists() { &summary } else { &history })?;
    if let Some(store) = summaries.iter().find_map(|summary| summary.configuration["store"].as_str()) {
        return Err(ExternalRunError(store.to_owned()).into());
    }
    output::print_stderr(&format!("simulating the settings in {}", experiment.display()));
    Ok(experiment)
}

fn exit_status(tried: &[CandidateResult]) -> Exit {
    if tried.iter().any(|result| result.verdict == AdviceVerdict::Meets) {
        Exit::Success
    } else if tried.iter().all(|result| result.verdict == AdviceVerdict::Misses) {
        Exit::Violation
    } else {
        Exit::Undecided
    }
}

/// Describes the effect of node failures on strict quorums of these sizes.
fn fault_tolerance([n, r, w]: [u8; 3]) -> String {
    let requests = match (r == n, w == n) {
        (true, true) => "reads and writes",
        (true, false) => "reads",
        (false, true) => "writes",
        (false, false) => {
            return format!(
                "Reads tolerate the failure of {} of a key's {n} replicas, and writes tolerate {}.",
                n - r,
                n - w
            );
        }
    };
    let n = n.max(3);
    format!(
        "While any one node is down, all {requests} of the keys that it stores fail. To tolerate a failure, \
         try --only {n},{},{}.",
        n.div_ceil(2),
        n / 2 + 1
    )
}

fn results_table(tried: &[CandidateResult], target: f64) -> String {
    let headings = [
        "N",
        "R",
        "W",
        "verdict",
        "fresh",
        "95 % interval",
        "read p99",
        "write p99",
        "failed",
        "lost",
        "tolerates",
        "probes",
        "workload",
    ];
    let row = |result: &CandidateResult| {
        let QuorumCandidate { n, r, w, max_staleness, first_replica } = result.candidate;
        let decimals = if target > 0.9999 { 5 } else { 3 };
        let digits = |fraction| percent_with_decimals(fraction, decimals);
        let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        let percent =
            |fraction: Option<f64>| or_dash(fraction.map(|fraction| format!("{} %", digits(fraction))));
        let figure = |measure: Measure| measure.format(result.results.figure(measure));
        let verdict = match result.verdict {
            AdviceVerdict::Meets => "meets",
            AdviceVerdict::Misses => "misses",
            AdviceVerdict::NoGain => "no gain",
            AdviceVerdict::Inconclusive(_) => "inconclusive",
        };
        vec![
            n.to_string(),
            match max_staleness {
                Some(bound) => format!("{r} within {}", TimeOrOff(Some(bound))),
                None if first_replica => format!("{r} first replica"),
                None => r.to_string(),
            },
            w.to_string(),
            format!("{verdict}{}", if result.precision_reached == Some(false) { " !" } else { "" }),
            percent(result.fresh),
            format!("{} - {} %", digits(result.low), digits(result.high)),
            figure(Measure::ReadP99Ms),
            figure(Measure::WriteP99Ms),
            figure(Measure::Failed),
            figure(Measure::Lost),
            format!("{} down", result.tolerated_failures),
            result.probes.to_string(),
            percent(result.workload_fresh),
        ]
    };
    table(&headings.map(|heading| (heading, Align::Right)), &tried.iter().map(row).collect::<Vec<_>>())
}

/// Explains the inconclusive results and the marks in the [`results_table`].
fn legend(tried: &[CandidateResult]) -> String {
    let mut text = String::new();
    for CandidateResult { candidate, verdict, .. } in tried {
        match verdict {
            AdviceVerdict::Inconclusive(reason) => {
                text += &format!("{candidate} is inconclusive: {reason}.\n")
            }
            AdviceVerdict::NoGain => {
                text += &format!("{candidate} gains little: most of its reads needed a quorum.\n")
            }
            AdviceVerdict::Meets if candidate.first_replica => {
                text += &format!(
                    "{candidate} meets the target only if all clients use --routing first_replica.\n"
                );
            }
            AdviceVerdict::Meets | AdviceVerdict::Misses => {}
        }
    }
    let percentiles = |result: &CandidateResult| {
        [Measure::ReadP99Ms, Measure::WriteP99Ms].map(|it| result.results.figure(it))
    };
    if tried.iter().flat_map(percentiles).any(|figure| figure.is_lower_bound) {
        text += ">= marks a percentile that falls among timeouts, so the time is a lower bound.\n";
    }
    if tried.iter().any(|result| result.precision_reached == Some(false)) {
        text += "! means precision not reached: the candidate clearly missed the target, had no reads, or \
            reached --max-seeds.\n";
    }
    text
}

/// Formats a fraction as a percentage without the sign. A fraction below 1 is never rounded up to 100.
fn percent_with_decimals(fraction: f64, decimals: u8) -> String {
    let highest = if fraction < 1.0 { 100.0 - 1.0 / f64::from(10_u32.pow(decimals.into())) } else { 100.0 };
    format!("{:.*}", usize::from(decimals), highest.min(fraction * 100.0))
}

#[cfg(test)]
mod tests {
    use chinwag_observer::measures::{Figure, ResultTable};
    use chinwag_observer::spec::SamplingPlan;

    use super::*;

    #[test]
    fn table_marks_timeouts_and_a_precision_that_was_not_reached() {
        let spec = ExperimentFile::parse("x.toml", "").unwrap().resolve(&[]).unwrap();
        let precision = "1%".parse().ok();
        let query = AdviceQuery {
            target_freshness: 0.9,
            read_delay: Duration::ZERO,
            spec,
            only: None,
            sampling: SamplingPlan { precision, ..SamplingPlan::default() },
        };
        let candidate = query.candidates(1)[0];
        let mut results = ResultTable::default();
        let among_timeouts = Figure { value: Some(1000.0), is_lower_bound: true, ..Figure::default() };
        results.all_seeds.whole_run.insert(Measure::ReadP99Ms, among_timeouts);
        let tried = [query.evaluate(candidate, &results)];
        assert_eq!(exit_status(&tried), Exit::Undecided);
        let table = results_table(&tried, 0.9);
        assert!(table.contains(">= 1.00 s") && table.contains("inconclusive !"), "{table}");
    }

    #[test]
    fn recommendation_states_the_effect_of_a_node_failure() {
        assert!(fault_tolerance([3, 3, 1]).ends_with(
            "all reads of the keys that it stores fail. To tolerate a failure, try --only 3,2,2."
        ));
        assert!(fault_tolerance([4, 1, 4]).ends_with(
            "all writes of the keys that it stores fail. To tolerate a failure, try --only 4,2,3."
        ));
        assert!(fault_tolerance([5, 2, 4]).ends_with("3 of a key's 5 replicas, and writes tolerate 1."));
    }

    #[test]
    fn only_certainty_is_printed_as_100() {
        assert_eq!(
            [0.999_999_9, 1.0].map(|fraction| percent_with_decimals(fraction, 3)),
            ["99.999", "100.000"]
        );
    }
}
