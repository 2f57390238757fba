//! `chinwag advise`: finds the cheapest N, R and W that meet a freshness target, by prediction followed by
//! simulation.

use std::path::PathBuf;
use std::time::Duration;

use chinwag_node::membership::N_MAX;
use chinwag_observer::advise::{AdviceQuery, CandidateResult, QuorumCandidate, fitted_latency};
use chinwag_observer::predict::{DelaySamples, LatencyFit};
use chinwag_observer::spec::ExperimentFile;
use chinwag_observer::sweep::{RunSamples, SimulationError};
use serde_json::json;

use super::check::{CheckError, read_history};
use super::file;
use super::parallel::{parallel_map, run_outside_runtime};
use super::runs::{DEFAULT_RUNS_DIRECTORY, RunFile, locate};
use super::settings::{SettingsArgs, quote};
use crate::cli::connection::OutputArgs;
use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::output;
use crate::cli::output::progress::ProgressReporter;
use crate::cli::output::table::{Align, table};

/// The cluster size if neither `--members` nor the experiment sets it.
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
const OPTIMISTIC_MEASUREMENT: &str = "The prediction misses the target. Simulated clients are at least 1 ms from their \
    nodes; nearer clients may see more stale reads.\n";

/// Find the cheapest N, R and W that meet a read freshness target
///
/// Candidates are ordered by replication factor (N), then by the number of responses to wait for (R + W),
/// then by latency. Each candidate's freshness is predicted from message delays and then measured in a
/// simulation, cheapest first. In the simulation, one client writes a key, and another reads it after the
/// delay set by --within.
///
/// A candidate meets the target if the lower bound of the 95% confidence interval of its fraction of fresh
/// reads is at least --fresh. Only primaries count toward R and W, as with --primaries. Exits with 1 if no
/// candidate meets the target.
#[derive(Debug, clap::Args)]
#[command(mut_args = hide_if_unsupported)]
pub(crate) struct AdviseCommand {
    /// Experiment file or built-in experiment that supplies the topology, faults, bucket kind and repair settings
    /// [default: five nodes with the published delays of a data center with SSDs]
    #[arg(conflicts_with = "from")]
    experiment: Option<PathBuf>,

    /// Fraction of reads that must be fresh, from 50% to 99.9999%, e.g. 99.9%
    #[arg(long, value_name = "SHARE", value_parser = parse_fraction)]
    fresh: f64,

    /// Time after a write's acknowledgement by which reads must be fresh, e.g. 10ms
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    within: Duration,

    /// Recorded run to take message delays from, or an experiment
    ///
    /// A run is a run directory or its history.jsonl. Without a value, --from uses the latest run.
    #[arg(long, value_name = "RUN", num_args = 0..=1, default_missing_value = DEFAULT_RUNS_DIRECTORY)]
    from: Option<PathBuf>,

    /// Minimum replication factor to consider. With 1, reads are always fresh, but one disk failure loses
    /// data [default: the experiment's N, or 3]
    #[arg(long, value_name = "N", conflicts_with = "n")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=i64::from(N_MAX)))]
    copies: Option<u8>,

    /// Evaluate only this combination of N, R and W, e.g. 3,1,2
    #[arg(long, value_name = "N,R,W", value_parser = parse_choice)]
    only: Option<[u8; 3]>,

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
#[error("give a share from 50% to 99.9999%, such as 99.9%")]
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
#[error("give N, R and W, such as 3,1,2: N is at most {N_MAX}, and R + W at most N + 1, as more add nothing")]
struct ParseChoiceError;

fn parse_choice(text: &str) -> Result<[u8; 3], ParseChoiceError> {
    let numbers: Option<Vec<u8>> = text.split(',').map(|number| number.trim().parse().ok()).collect();
    let choice = numbers.and_then(|numbers| <[u8; 3]>::try_from(numbers).ok());
    let is_useful = |&[n, r, w]: &[u8; 3]| r.min(w) > 0 && r.max(w) <= n && r + w <= n + 1;
    choice.filter(|choice| (1..=N_MAX).contains(&choice[0]) && is_useful(choice)).ok_or(ParseChoiceError)
}

/// The inputs allow no advice. No candidate was simulated.
#[derive(Debug, thiserror::Error)]
enum AdviseError {
    #[error("--{0} does not apply to advise, which chooses strict quorums and sends its own probes")]
    UnsupportedFlag(&'static str),
    #[error("a replication factor of {n} needs {n} nodes, but the cluster has {nodes}")]
    TooFewNodes { n: u8, nodes: u8 },
    #[error("registers are always linearizable, and have no R or W to choose")]
    Registers,
    #[error("--within is more than half of the experiment's duration of {0}")]
    DelayTooLong(humantime::Duration),
    #[error("the run has no message delays between nodes to predict from")]
    NoDelays,
}

impl Diagnostic for AdviseError {
    fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::UnsupportedFlag(_) => {
                "evaluate one choice with --only N,R,W, or any workload with `chinwag sweep`"
            }
            Self::TooFewNodes { .. } => "raise --members, or lower --copies",
            Self::Registers => "use a bucket of the kind siblings or lww",
            Self::DelayTooLong(_) => "raise --duration",
            Self::NoDelays => {
                "use an experiment, or a run of demo or observe, with at least two connected nodes"
            }
        };
        Some(hint.to_owned())
    }
}

impl Diagnostic for SimulationError {}

impl AdviseCommand {
    pub(crate) fn run(mut self) -> Result<Exit, CliError> {
        if let Some(name) = unsupported_flags().find(|name| self.settings.has(name)) {
            return Err(AdviseError::UnsupportedFlag(name).into());
        }
        self.experiment = self.from.take_if(|from| file::is_scenario(from)).or(self.experiment);
        // The printed command must name this run, because the latest run changes.
        self.from =
            self.from.map(|from| locate(&from, RunFile::History)).transpose().map_err(CheckError::from)?;
        let (query, delays) = self.build_query()?;
        let tried = self.search(&query, &delays)?;
        let chosen = tried.last().filter(|result| result.meets);
        if self.output.json {
            let command = chosen.map(|result| self.replay_command(&result.candidate));
            output::print_json(&json!({ "tried": tried, "meets": chosen.is_some(), "command": command }))?;
        } else {
            output::print(&format!("{}\n{}", results_table(&tried), self.recommendation(&query, chosen)))?;
        }
        Ok(if chosen.is_some() { Exit::Success } else { Exit::Violation })
    }

    /// Returns the advisor's query and the message delays to predict from.
    fn build_query(&self) -> Result<(AdviceQuery, DelaySamples), CliError> {
        let samples = |operations: &[_]| {
            Some(DelaySamples::from_operations(operations))
                .filter(|it| !it.is_empty())
                .ok_or(AdviseError::NoDelays)
        };
        if let Some(path) = &self.experiment {
            let query = self.resolve(file::load(path)?)?;
            // The delays must not depend on the candidates, and measuring them requires several replicas per key.
            let n = query.max_replication_factor().min(3);
            let trial = run_outside_runtime(|| query.run([n, 1, 1], 1))?;
            return Ok((query, samples(&trial.history.operations)?));
        }
        let delays = match &self.from {
            Some(path) => samples(&read_history(path)?.operations)?,
            None => DelaySamples::from_fit(&LatencyFit::published()[0], 1),
        };
        let latency =
            toml::Value::try_from(fitted_latency(&delays)).expect("a latency has a TOML representation");
        let file = ExperimentFile::parse("fitted delays", "duration = '60s'")?;
        Ok((self.resolve(file.with_default("links.latency", latency))?, delays))
    }

    fn resolve(&self, mut file: ExperimentFile) -> Result<AdviceQuery, CliError> {
        if !file.has_regions() {
            file = file.with_default("nodes", i64::from(DEFAULT_CLUSTER_SIZE));
        }
        let spec = file.resolve(&self.settings.overrides())?;
        if spec.kind().has_registers() {
            return Err(AdviseError::Registers.into());
        }
        if self.within > spec.scenario.duration() / 2 {
            return Err(AdviseError::DelayTooLong(spec.scenario.duration().into()).into());
        }
        let query = AdviceQuery { target_freshness: self.fresh, read_delay: self.within, spec };
        let n = self.min_replication_factor(&query);
        let nodes = query.max_replication_factor();
        if n > nodes { Err(AdviseError::TooFewNodes { n, nodes }.into()) } else { Ok(query) }
    }

    fn min_replication_factor(&self, query: &AdviceQuery) -> u8 {
        self.only
            .map(|[n, ..]| n)
            .or(self.copies)
            .unwrap_or_else(|| query.spec.replication.replication_factor().get())
    }

    /// Simulates the candidates, cheapest first, until one meets the target.
    fn search(&self, query: &AdviceQuery, delays: &DelaySamples) -> Result<Vec<CandidateResult>, CliError> {
        let mut tried = Vec::new();
        for n in self.min_replication_factor(query)..=query.max_replication_factor() {
            let mut candidates = query.candidates(n, delays)?;
            candidates.retain(|candidate| self.only.is_none_or(|only| only == [n, candidate.r, candidate.w]));
            let count = candidates.len() as u64;
            for (index, candidate) in (0..).zip(candidates) {
                let QuorumCandidate { r, w, .. } = candidate;
                let progress = ProgressReporter::new(count);
                progress.show(index, &format!("trying N={n} R={r} W={w} with {} reads", query.probes()));
                let runs =
                    parallel_map(1..=query.runs(), |seed| query.run([n, r, w], seed).map(RunSamples::from));
                progress.clear();
                let result = query.evaluate(candidate, &runs.into_iter().collect::<Result<_, _>>()?);
                let is_last = result.meets || self.only.is_some();
                tried.push(result);
                if is_last {
                    return Ok(tried);
                }
            }
        }
        Ok(tried)
    }

    /// Returns the freshness target as a percentage, rounded to remove floating-point noise.
    fn target_percent(&self) -> f64 {
        (self.fresh * 1e8).round() / 1e6
    }

    /// Returns the command line that repeats the simulation of one candidate.
    fn replay_command(&self, QuorumCandidate { n, r, w, .. }: &QuorumCandidate) -> String {
        let within = humantime::format_duration(self.within).to_string().replace(' ', "");
        let source = match (&self.experiment, &self.from) {
            (Some(path), _) => format!(" {}", quote(&path.to_string_lossy())),
            (None, Some(path)) => format!(" --from {}", quote(&path.to_string_lossy())),
            (None, None) => String::new(),
        };
        let fresh = self.target_percent();
        format!(
            "chinwag advise{source} --fresh {fresh}% --within {within}{} --only {n},{r},{w}",
            self.settings.flags()
        )
    }

    fn recommendation(&self, query: &AdviceQuery, chosen: Option<&CandidateResult>) -> String {
        let within = humantime::format_duration(self.within);
        let target = format!("{} % of reads fresh {within} after a write", self.target_percent());
        let Some(CandidateResult { candidate, .. }) = chosen else {
            return format!("No choice was shown to keep {target}.\n");
        };
        let QuorumCandidate { n, r, w, .. } = *candidate;
        let caveat = match query.spec.workload.sessions_guarantee {
            Some(guarantees) => {
                format!("This result requires {guarantees} sessions, which the predictions do not model.\n")
            }
            None if candidate.predicted < self.fresh => OPTIMISTIC_MEASUREMENT.to_owned(),
            None => String::new(),
        };
        format!(
            "N={n} R={r} W={w} with strict quorums (--primaries) keeps {target}.\n{caveat}{}\nTo repeat this measurement: {}\n",
            fault_tolerance([n, r, w]),
            self.replay_command(candidate)
        )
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
        "While any one node is down, all {requests} of its keys fail. To tolerate a failure, try --only {n},{},{}.",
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
        let decimals = if result.wanted > 0.9999 { 5 } else { 3 };
        let digits = |fraction| percent_digits(fraction, decimals);
        let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        let percent =
            |fraction: Option<f64>| or_dash(fraction.map(|fraction| format!("{} %", digits(fraction))));
        let milliseconds = |time: Option<f64>| or_dash(time.map(|time| format!("{time:.0} ms")));
        let verdict = match () {
            () if result.meets => "meets",
            () if result.high < result.wanted => "misses",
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
            milliseconds(result.read_p99_ms),
            milliseconds(result.write_p99_ms),
            percent(result.availability),
            format!("{} down", result.tolerated_failures),
            verdict.to_owned(),
        ]
    };
    table(&headings.map(|heading| (heading, Align::Right)), &tried.iter().map(row).collect::<Vec<_>>())
}

/// Formats a fraction as a percentage without the sign. A fraction below 1 is never rounded up to 100.
fn percent_digits(fraction: f64, decimals: u8) -> String {
    let highest = if fraction < 1.0 { 100.0 - 1.0 / f64::from(10_u32.pow(decimals.into())) } else { 100.0 };
    format!("{:.*}", usize::from(decimals), highest.min(fraction * 100.0))
}

#[cfg(test)]
mod tests {
    use super::{fault_tolerance, percent_digits};

    #[test]
    fn recommendation_states_the_effect_of_a_node_failure() {
        assert!(
            fault_tolerance([3, 3, 1])
                .ends_with("all reads of its keys fail. To tolerate a failure, try --only 3,2,2.")
        );
        assert!(
            fault_tolerance([4, 1, 4])
                .ends_with("all writes of its keys fail. To tolerate a failure, try --only 4,2,3.")
        );
        assert!(fault_tolerance([5, 2, 4]).ends_with("3 of a key's 5 replicas, and writes tolerate 1."));
    }

    #[test]
    fn only_certainty_is_printed_as_100() {
        assert_eq!([0.999_999_9, 1.0].map(|fraction| percent_digits(fraction, 3)), ["99.999", "100.000"]);
    }
}
