//! `chinwag advise`: finds the cheapest N, R and W that meet a freshness target, by prediction followed by
//! simulation.

use std::path::PathBuf;
use std::time::Duration;

use chinwag_client::Guarantees;
use chinwag_fuzz_net::{Scenario, ScenarioError};
use chinwag_node::membership::N_MAX;
use chinwag_observer::advise::{AdviceQuery, ProbeResults, QuorumCandidate};
use chinwag_observer::predict::{DelaySamples, LatencyFit};
use serde::Serialize;
use serde_json::json;

use super::ExperimentCommandError;
use super::check::{CheckError, read_history};
use super::file;
use super::parallel::{parallel_map, run_outside_runtime};
use super::runs::{DEFAULT_RUNS_DIRECTORY, RunFile, locate};
use crate::cli::connection::OutputArgs;
use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::output;
use crate::cli::output::progress::ProgressReporter;
use crate::cli::output::table::{Align, table};

/// The cluster size if neither `--members` nor the scenario sets it.
const DEFAULT_CLUSTER_SIZE: u16 = 5;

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
pub(crate) struct AdviseCommand {
    /// Fraction of reads that must be fresh, from 50% to 99.9999%, e.g. 99.9%
    #[arg(long, value_name = "SHARE", value_parser = parse_fraction)]
    fresh: f64,

    /// Time after a write's acknowledgement by which reads must be fresh, e.g. 10ms
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    within: Duration,

    /// Scenario to simulate, or recorded run to take message delays from [default: published delays of a data
    /// centre with SSDs]
    ///
    /// A scenario is a TOML file or the name of a built-in scenario. A run is a run directory or its
    /// history.jsonl. Without a value, --from uses the latest run.
    #[arg(long, value_name = "SCENARIO|RUN", num_args = 0..=1, default_missing_value = DEFAULT_RUNS_DIRECTORY)]
    from: Option<PathBuf>,

    /// Number of nodes in the cluster [default: the scenario's `members`, or 5]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(2..=50))]
    members: Option<u16>,

    /// Minimum replication factor to consider. With 1, reads are always fresh, but one disk failure loses
    /// data
    #[arg(long, value_name = "N", default_value_t = 3)]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=i64::from(N_MAX)))]
    copies: u8,

    /// Read in the writer's session with these guarantees, e.g. causal or read-your-writes
    ///
    /// Reads then wait instead of returning stale data. A read that gets no response counts as not fresh.
    #[arg(long, value_name = "GUARANTEE,...")]
    sessions_guarantee: Option<Guarantees>,

    /// Evaluate only this combination of N, R and W, e.g. 3,1,2
    #[arg(long, value_name = "N,R,W", value_parser = parse_choice)]
    only: Option<[u8; 3]>,

    #[command(flatten)]
    output: OutputArgs,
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

/// The result of simulating one choice of N, R and W.
#[derive(Debug, Serialize)]
struct TrialResult {
    #[serde(flatten)]
    candidate: QuorumCandidate,
    /// The fraction of reads that were fresh.
    fresh: Option<f64>,
    /// The bounds of the 95 % confidence interval of `fresh`.
    low: f64,
    high: f64,
    /// The number of reads counted: the answered reads, or all reads when session guarantees are used.
    reads: u64,
    unanswered: u64,
    /// The 99th percentile latency of the answered reads.
    read_p99_ms: Option<f64>,
    /// The target fraction of fresh reads.
    wanted: f64,
    /// Whether `low` is at least `scenario_members`.
    meets: bool,
}

/// The inputs allow no advice. No candidate was simulated.
#[derive(Debug, thiserror::Error)]
enum AdviseError {
    /// The replication factor exceeds the cluster size.
    #[error("{members} members cannot hold {copies} copies of a key: raise --members")]
    ReplicationFactorTooHigh { copies: u8, members: u16 },
    /// The history contains no message delays between nodes.
    #[error(
        "this history has no delays to predict from: they are seen where members share a process, as in demo and observe"
    )]
    NoDelays,
}

impl Diagnostic for AdviseError {}
impl Diagnostic for ScenarioError {}

impl AdviseCommand {
    pub(crate) fn run(mut self) -> Result<Exit, CliError> {
        let copies = self.only.map_or(self.copies, |[n, ..]| n);
        let scenario = self.from.as_deref().filter(|from| file::is_scenario(from)).map(file::load);
        let scenario = scenario.transpose()?.map(|file| file.resolve(&[])).transpose()?;
        let scenario_members = scenario.as_ref().and_then(|spec| spec.topology.nodes);
        let scenario = scenario.map(|spec| spec.scenario);
        let members = self.members.or(scenario_members).unwrap_or(DEFAULT_CLUSTER_SIZE);
        if u16::from(copies) > members {
            return Err(AdviseError::ReplicationFactorTooHigh { copies, members }.into());
        }
        if scenario.is_none() {
            // Resolve the path now, so that the printed replay command names this run rather than "the latest
            // run".
            let from = self.from.as_deref().map(|from| locate(from, RunFile::History)).transpose();
            self.from = from.map_err(CheckError::from)?;
        }
        let (question, delays) = self.build_query(scenario, members, copies)?;
        let mut candidates = question.candidates(&delays)?;
        if let Some(only) = self.only {
            candidates.retain(|candidate| [candidate.n, candidate.r, candidate.w] == only);
        }
        let probes = question.probes();
        let runs = question.runs();
        let progress = ProgressReporter::new(candidates.len() as u64);
        let mut trials: Vec<TrialResult> = Vec::new();
        for candidate in candidates {
            let QuorumCandidate { n, r, w, .. } = candidate;
            progress.show(trials.len() as u64, &format!("trying N={n} R={r} W={w} with {probes} reads"));
            let histories = parallel_map(1..=runs, |seed| question.run([n, r, w], seed));
            let mut probed = ProbeResults::default();
            for history in histories {
                probed
                    .add(&history.map_err(ExperimentCommandError::from)?, self.sessions_guarantee.is_some());
            }
            trials.push(TrialResult::new(candidate, &probed, self.fresh));
            if trials.last().is_some_and(|it| it.meets) {
                break;
            }
        }
        progress.clear();
        let command = trials
            .last()
            .filter(|trial| trial.meets)
            .map(|trial| self.replay_command(members, &trial.candidate));
        if self.output.json {
            output::print_json(&json!({ "tried": trials, "meets": command.is_some(), "command": command }))?;
        } else {
            output::print(&self.describe(&trials, command.as_deref()))?;
        }
        Ok(if command.is_some() { Exit::Success } else { Exit::Violation })
    }

    /// Returns the advisor's query and the message delays to predict from.
    fn build_query(
        &self,
        scenario: Option<Scenario>,
        members: u16,
        copies_min: u8,
    ) -> Result<(AdviceQuery, DelaySamples), CliError> {
        let question = |scenario, name_prefix| AdviceQuery {
            target_freshness: self.fresh,
            read_delay: self.within,
            guarantees: self.sessions_guarantee,
            nodes: members,
            name_prefix,
            min_replication_factor: copies_min,
            scenario,
        };
        let (simulated, delays) = match (scenario, &self.from) {
            (Some(scenario), _) => {
                let name_prefix =
                    if check_node_names(&scenario, members, "replica").is_ok() { "replica" } else { "node" };
                check_node_names(&scenario, members, name_prefix)?;
                // Measuring delays between nodes requires several replicas per key, whichever N is evaluated
                // later.
                let replication_factor = if members == 2 { 2 } else { 3 };
                let question = question(scenario.clone(), name_prefix);
                let history = run_outside_runtime(|| question.run([replication_factor, 1, 1], 1))
                    .map_err(ExperimentCommandError::from)?;
                (Some((scenario, name_prefix)), DelaySamples::from_operations(&history.operations))
            }
            (None, Some(path)) => (None, DelaySamples::from_operations(&read_history(path)?.operations)),
            (None, None) => (None, DelaySamples::from_fit(&LatencyFit::published()[0], 1)),
        };
        if delays.is_empty() {
            return Err(AdviseError::NoDelays.into());
        }
        let (scenario, name_prefix) =
            simulated.unwrap_or_else(|| (AdviceQuery::fitted_scenario(&delays), "node"));
        Ok((question(scenario, name_prefix), delays))
    }

    /// Returns the freshness target as a percentage, rounded to remove floating-point noise.
    fn target_percent(&self) -> f64 {
        (self.fresh * 1e8).round() / 1e6
    }

    /// Returns the command line that repeats the simulation of one candidate.
    fn replay_command(&self, members: u16, QuorumCandidate { n, r, w, .. }: &QuorumCandidate) -> String {
        let within = humantime::format_duration(self.within).to_string().replace(' ', "");
        let from = self.from.as_ref().map(|it| format!(" --from {}", it.display())).unwrap_or_default();
        let session = self
            .sessions_guarantee
            .map(|guarantees| format!(" --sessions-guarantee {guarantees}"))
            .unwrap_or_default();
        format!(
            "chinwag advise --fresh {}% --within {within}{from}{session} --members {members} --only {n},{r},{w}",
            self.target_percent()
        )
    }

    fn describe(&self, trials: &[TrialResult], command: Option<&str>) -> String {
        let headings =
            ["N", "R", "W", "latency", "predicted", "fresh", "95 % interval", "reads", "unanswered", ""];
        let rows: Vec<Vec<String>> = trials.iter().map(TrialResult::row).collect();
        let text = table(&headings.map(|heading| (heading, Align::Right)), &rows);
        let target = format!(
            "{} % of reads fresh {} after a write",
            self.target_percent(),
            humantime::format_duration(self.within)
        );
        match (trials.last(), command) {
            (
                Some(TrialResult { candidate: QuorumCandidate { n, r, w, .. }, read_p99_ms, .. }),
                Some(command),
            ) => {
                let session = self.sessions_guarantee.zip(*read_p99_ms).map(|(guarantees, p99_ms)| format!(" and {guarantees} sessions, in which 99 % of reads took at most {p99_ms:.1} ms (the predictions are without)"));
                let session = session.unwrap_or_default();
                format!(
                    "{text}\n{target}: N={n} R={r} W={w}, with --primaries{session}\nto try it again: {command}\n"
                )
            }
            _ => format!("{text}\n{target}: none of these choices\n"),
        }
    }
}

/// Checks that the scenario refers only to nodes of a cluster of `members` nodes whose names start with
/// `name_prefix`.
fn check_node_names(scenario: &Scenario, members: u16, name_prefix: &str) -> Result<(), ScenarioError> {
    scenario.check_nodes((0..members).map(|number| format!("{name_prefix}{number}")))
}

impl TrialResult {
    fn new(candidate: QuorumCandidate, probed: &ProbeResults, wanted: f64) -> Self {
        let fresh = probed.fresh();
        Self {
            candidate,
            fresh: fresh.rate,
            low: fresh.low,
            high: fresh.high,
            reads: fresh.n,
            read_p99_ms: probed.read_p99_ms(),
            unanswered: probed.unanswered,
            wanted,
            meets: fresh.low >= wanted,
        }
    }

    fn row(&self) -> Vec<String> {
        let QuorumCandidate { n, r, w, predicted, latency_ms } = self.candidate;
        vec![
            n.to_string(),
            r.to_string(),
            w.to_string(),
            format!("{latency_ms:.1} ms"),
            format_percent(predicted),
            self.fresh.map_or_else(|| "-".to_owned(), format_percent),
            format!("{} - {}", format_percent(self.low), format_percent(self.high)),
            self.reads.to_string(),
            self.unanswered.to_string(),
            match () {
                () if self.meets => "will do",
                () if self.high < self.wanted => "misses",
                () => "not shown to do",
            }
            .to_owned(),
        ]
    }
}

fn format_percent(fraction: f64) -> String {
    format!("{:.3} %", fraction * 100.0)
}
