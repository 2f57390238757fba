//! `chinwag experiment advise`: finds the cheapest N, R and W that meet a freshness target, by prediction
//! followed by simulation.

use std::path::PathBuf;
use std::time::Duration;

use chinwag_history::predict::{DelaySamples, LatencyFit};
use chinwag_node::membership::N_MAX;
use chinwag_observer::advise::{AdviceQuery, CandidateResult, QuorumCandidate, fitted_latency};
use chinwag_observer::batch::AdviceError;
use chinwag_observer::results::{DEFAULT_RUNS_DIRECTORY, RunFile};
use chinwag_observer::spec::{ExperimentFile, SamplingPlan};
use serde_json::json;

use super::batch::{TrialArgs, print_totals, with_progress};
use super::check::{CheckError, read_history};
use super::file;
use super::runs::locate;
use super::settings::{SettingsArgs, quote};
use crate::cli::connection::OutputArgs;
use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::output;
use crate::cli::output::table::{Align, table};

/// The cluster size if neither `--nodes` nor the experiment sets it. Five nodes allow both N = 3 and N = 5.
const DEFAULT_CLUSTER_SIZE: u16 = 5;

/// The override flags that apply. The advisor chooses R and W, and sends its own workload.
const SUPPORTED_FLAGS: [&str; 10] = [
    "nodes",
    "duration",
    "n",
    "kind",
    "read-repair",
    "hinted-handoff",
    "anti-entropy",
    "routing",
    "guarantee",
    "value-bytes",
];

/// The warning for a choice that meets the target in the simulation, but not in the prediction.
const OPTIMISTIC_MEASUREMENT: &str = "This choice meets the target in the simulation, but not in the \
    prediction. Simulated clients are at least 1 ms from their nodes; clients that are closer may see more \
    stale reads.\n";

/// Find the cheapest N, R and W that meet a read freshness target
///
/// A candidate is a combination of N, R and W. Candidates are ranked from cheapest to most expensive: first
/// by replication factor (N), then by the number of responses to wait for (R + W), then by latency. Each
/// candidate's freshness is predicted from message delays and then measured in a simulation, cheapest first.
/// In the simulation, one client writes a key, and another client reads it after the delay set by --within.
///
/// The simulation measures the fraction of reads that are fresh, with a 95% confidence interval. A candidate
/// meets the target if the lower bound of that interval is at least --fresh. All quorums are strict. If no
/// candidate meets the target, the command exits with 5, or with 4 if a result was inconclusive.
///
/// The search starts at the replication factor --n. The default cluster has five nodes, one more than in
/// `experiment run`, so that the search can try both of the common replication factors, 3 and 5.
#[derive(Debug, clap::Args)]
#[command(mut_args = hide_if_unsupported)]
#[command(after_long_help = "Examples:
  # Keep 99.9% of reads fresh 10 ms after a write, in a data center
  chinwag experiment advise --fresh 99.9% --within 10ms

  # Use the faults of an experiment, and measure to within half a percentage point
  chinwag experiment advise quickstart --fresh 99% --within 100ms --precision 0.5%")]
pub(crate) struct AdviseCommand {
    /// Experiment file or built-in experiment that defines the cluster and its faults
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

    /// Take the message delays from a recorded run
    ///
    /// RUN is a run directory or its history.jsonl, and defaults to the latest run. If RUN names an
    /// experiment instead, it is used as the EXPERIMENT argument.
    #[arg(long, value_name = "RUN", num_args = 0..=1, default_missing_value = DEFAULT_RUNS_DIRECTORY)]
    from: Option<PathBuf>,

    /// Evaluate only this combination of N, R and W, e.g. 3,1,2
    #[arg(long, value_name = "N,R,W", value_parser = parse_choice)]
    only: Option<[u8; 3]>,

    #[command(flatten)]
    trials: TrialArgs,

    #[command(flatten)]
    output: OutputArgs,

    #[command(flatten)]
    settings: SettingsArgs,
}

fn unsupported_flags() -> impl Iterator<Item = &'static str> {
    SettingsArgs::names().filter(|name| !SUPPORTED_FLAGS.contains(name))
}

fn hide_if_unsupported(arg: clap::Arg) -> clap::Arg {
    if unsupported_flags().any(|name| arg.get_id() == name) { arg.hide(true) } else { arg }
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
#[error("--{0} does not apply to advise, which chooses the quorum sizes and generates the workload itself")]
struct UnsupportedFlagError(&'static str);

impl Diagnostic for UnsupportedFlagError {
    fn hint(&self) -> Option<String> {
        Some(
            "evaluate one choice with --only N,R,W, or any workload with `chinwag experiment sweep`"
                .to_owned(),
        )
    }
}

impl Diagnostic for AdviceError {
    fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::InvalidTarget(_) | Self::Predict(_) => return Self::hint(self),
            Self::Batch(error) => return Diagnostic::hint(error),
            Self::TooFewNodes { .. } => "raise --nodes, or lower --n",
            Self::Registers => "use a bucket of the kind siblings or lww",
            Self::CoarsePrecision { .. } => "set --precision below the difference between --fresh and 100%",
            Self::DelayTooLong(_) => "raise --duration, or lower --within",
            Self::NoDelays => {
                "use an experiment, or a run of `chinwag experiment run`, with at least two connected nodes"
            }
        };
        Some(hint.to_owned())
    }
}

impl AdviseCommand {
    pub(crate) fn run(mut self) -> Result<Exit, CliError> {
        if let Some(name) = unsupported_flags().find(|name| self.settings.has(name)) {
            return Err(UnsupportedFlagError(name).into());
        }
        self.experiment = self.from.take_if(|from| file::is_scenario(from)).or(self.experiment);
        // The printed command must name this run, because the latest run changes.
        self.from =
            self.from.map(|from| locate(&from, RunFile::History)).transpose().map_err(CheckError::from)?;
        let (query, delays) = self.build_query()?;
        let mut runner = self.trials.runner()?;
        let tried = with_progress(|on_event| runner.advise(&query, delays, on_event))?;
        print_totals(&runner);
        let nodes = query.spec.shape().names().len();
        let chosen = tried.last().filter(|result| result.meets);
        if self.output.json {
            let command = chosen.map(|result| self.replay_command(&query, &result.candidate));
            let meets = chosen.is_some();
            output::print_json(
                &json!({ "nodes": nodes, "candidates": tried, "meets": meets, "command": command }),
            )?;
        } else {
            output::print(&format!(
                "Simulated nodes: {nodes}\n{}{}\n{}",
                results_table(&tried),
                legend(&tried),
                self.recommendation(&query, chosen)
            ))?;
        }
        Ok(exit_status(&tried))
    }

    /// Returns the advisor's query, and the message delays to predict from unless the advisor is to measure
    /// them.
    fn build_query(&self) -> Result<(AdviceQuery, Option<DelaySamples>), CliError> {
        if let Some(path) = &self.experiment {
            return Ok((self.resolve(file::load(path)?)?, None));
        }
        let delays = match &self.from {
            Some(path) => DelaySamples::from_operations(&read_history(path)?.operations),
            None => DelaySamples::from_fit(&LatencyFit::published()[0], 1),
        };
        if delays.is_empty() {
            return Err(AdviceError::NoDelays.into());
        }
        let latency =
            toml::Value::try_from(fitted_latency(&delays)).expect("a latency has a TOML representation");
        let file = ExperimentFile::parse("fitted delays", "duration = '60s'")?;
        Ok((self.resolve(file.with_default("links.latency", latency))?, Some(delays)))
    }

    fn resolve(&self, mut file: ExperimentFile) -> Result<AdviceQuery, CliError> {
        if !file.has_regions() {
            file = file.with_default("nodes", i64::from(DEFAULT_CLUSTER_SIZE));
        }
        let mut overrides = self.settings.overrides();
        overrides.extend(self.trials.overrides());
        let spec = file.resolve(&overrides)?;
        let SamplingPlan { precision, max_seeds, .. } = file.sampling_plan(&overrides)?;
        Ok(AdviceQuery {
            target_freshness: self.fresh,
            read_delay: self.within,
            spec,
            only: self.only,
            precision,
            max_seeds,
        })
    }

    /// Returns the command line that repeats the simulation of one candidate.
    fn replay_command(
        &self,
        query: &AdviceQuery,
        QuorumCandidate { n, r, w, .. }: &QuorumCandidate,
    ) -> String {
        let within = humantime::format_duration(self.within).to_string().replace(' ', "");
        let source = match (&self.experiment, &self.from) {
            (Some(path), _) => format!(" {}", quote(&path.to_string_lossy())),
            (None, Some(path)) => format!(" --from {}", quote(&path.to_string_lossy())),
            (None, None) => String::new(),
        };
        let fresh = query.target_percent();
        format!(
            "chinwag experiment advise{source} --fresh {fresh}% --within {within}{} --only {n},{r},{w}",
            self.settings.flags() + &self.trials.flags()
        )
    }

    fn recommendation(&self, query: &AdviceQuery, chosen: Option<&CandidateResult>) -> String {
        let within = humantime::format_duration(self.within);
        let target = format!("{} % of reads fresh {within} after a write", query.target_percent());
        let Some(CandidateResult { candidate, .. }) = chosen else {
            return format!("No choice was shown to keep {target}.\n");
        };
        let QuorumCandidate { n, r, w, .. } = *candidate;
        let caveat = match query.spec.workload.guarantee {
            Some(guarantees) => {
                format!("This result requires {guarantees} sessions, which the predictions do not model.\n")
            }
            None if candidate.predicted < self.fresh => OPTIMISTIC_MEASUREMENT.to_owned(),
            None => String::new(),
        };
        format!(
            "N={n} R={r} W={w} with strict quorums (--strict) keeps {target}.\n{caveat}{}\nTo repeat this measurement: {}\n",
            fault_tolerance([n, r, w]),
            self.replay_command(query, candidate)
        )
    }
}

fn exit_status(tried: &[CandidateResult]) -> Exit {
    if tried.iter().any(|result| result.meets) {
        Exit::Success
    } else if tried.iter().all(|result| result.high < result.target) {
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

fn results_table(tried: &[CandidateResult]) -> String {
    let headings = [
        "N",
        "R",
        "W",
        "predicted",
        "fresh",
        "95 % interval",
        "reads",
        "read p99",
        "write p99",
        "availability",
        "tolerates",
        "",
    ];
    let row = |result: &CandidateResult| {
        let QuorumCandidate { n, r, w, predicted, .. } = result.candidate;
        let decimals = if result.target > 0.9999 { 5 } else { 3 };
        let digits = |fraction| percent_digits(fraction, decimals);
        let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        let percent =
            |fraction: Option<f64>| or_dash(fraction.map(|fraction| format!("{} %", digits(fraction))));
        let milliseconds = |time: Option<f64>, is_lower_bound| {
            let mark = if is_lower_bound { ">= " } else { "" };
            or_dash(time.map(|time| format!("{mark}{time:.0} ms")))
        };
        let verdict = match () {
            () if result.meets => "meets",
            () if result.high < result.target => "misses",
            () => "inconclusive",
        };
        vec![
            n.to_string(),
            r.to_string(),
            w.to_string(),
            percent(Some(predicted)),
            percent(result.fresh),
            format!("{} - {} %", digits(result.low), digits(result.high)),
            result.reads.to_string(),
            milliseconds(result.read_p99_ms, result.read_p99_is_lower_bound),
            milliseconds(result.write_p99_ms, result.write_p99_is_lower_bound),
            percent(result.availability),
            format!("{} down", result.tolerated_failures),
            format!("{verdict}{}", if result.precision_reached == Some(false) { " !" } else { "" }),
        ]
    };
    table(&headings.map(|heading| (heading, Align::Right)), &tried.iter().map(row).collect::<Vec<_>>())
}

/// Explains the marks that occur in the [`results_table`].
fn legend(tried: &[CandidateResult]) -> String {
    let mut text = String::new();
    if tried.iter().any(|result| result.read_p99_is_lower_bound || result.write_p99_is_lower_bound) {
        text += ">= marks a percentile that falls among timeouts, so the time is a lower bound.\n";
    }
    if tried.iter().any(|result| result.precision_reached == Some(false)) {
        text += "! means precision not reached: the candidate clearly missed the target, had no reads, or \
            reached --max-seeds.\n";
    }
    text
}

/// Formats a fraction as a percentage without the sign. A fraction below 1 is never rounded up to 100.
fn percent_digits(fraction: f64, decimals: u8) -> String {
    let highest = if fraction < 1.0 { 100.0 - 1.0 / f64::from(10_u32.pow(decimals.into())) } else { 100.0 };
    format!("{:.*}", usize::from(decimals), highest.min(fraction * 100.0))
}

#[cfg(test)]
mod tests {
    use chinwag_observer::sweep::{LatencyStats, Measurements};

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
            precision,
            max_seeds: 20,
        };
        let candidate =
            query.candidates(1, &DelaySamples::from_fit(&LatencyFit::published()[0], 1)).unwrap()[0];
        let read_service =
            LatencyStats { p99_ms: Some(1000.0), p99_is_lower_bound: true, ..LatencyStats::default() };
        let tried = [query.evaluate(candidate, &Measurements { read_service, ..Measurements::default() })];
        assert_eq!(exit_status(&tried), Exit::Undecided);
        let table = results_table(&tried);
        assert!(table.contains(">= 1000 ms") && table.contains("inconclusive !"), "{table}");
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
        assert_eq!([0.999_999_9, 1.0].map(|fraction| percent_digits(fraction, 3)), ["99.999", "100.000"]);
    }
}
