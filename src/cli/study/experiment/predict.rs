//! `chinwag experiment predict`: predicts read staleness from message delays, without running a cluster. Uses the WARS
//! model of Bailis et al., "Probabilistically Bounded Staleness for Practical Partial Quorums", 2012.

use std::iter::once;
use std::path::{Path, PathBuf};

use chinwag_history::predict::{
    ComparisonSettings, CoordinatorModel, FreshAfter, LatencyFit, MeasuredDelays, PbsPrediction,
    PredictError, predict,
};
use chinwag_history::text::{fixed_percent, percent};
use chinwag_observer::results::DEFAULT_RUNS_DIRECTORY;
use clap::{Args, ValueEnum};

use super::check::read_history;
use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::output;
use crate::cli::output::table::{Align, table};

/// Predict read staleness from message latencies, without running a cluster
///
/// Uses the WARS model of probabilistically bounded staleness (Bailis et al., 2012). The latencies come from
/// the distributions published in that paper, from exponential distributions, or from a recorded run. The
/// model assumes that nothing fails, that there is no read repair, and that a read uses the first R
/// responses.
#[derive(Debug, Args)]
#[command(after_long_help = "Examples:
  # Predict staleness at N=3, R=1 and W=1 in a wide-area network
  chinwag experiment predict --fit wan --r 1 --w 1

  # Compare the prediction with the latest run
  chinwag experiment predict --from")]
pub(crate) struct PredictCommand {
    /// Published latency distribution to use: lnkd-ssd, lnkd-disk, ymmr or wan [default: all four]
    #[arg(long, value_name = "NAME")]
    fit: Vec<LatencyFit>,
    /// Use exponentially distributed latencies with these means, in milliseconds
    ///
    /// The first mean applies to a write request on its way to a replica. The second mean applies to all
    /// other messages.
    #[arg(long, value_names = ["WRITE_MS", "OTHER_MS"], num_args = 2, conflicts_with = "fit")]
    exponential: Vec<f64>,
    /// Use the latencies of a recorded run, and compare the prediction with that run's measurements
    ///
    /// RUN is a run directory or its history.jsonl. Without a value, --from uses the latest run.
    #[arg(long, value_name = "RUN", num_args = 0..=1, default_missing_value = DEFAULT_RUNS_DIRECTORY)]
    #[arg(conflicts_with_all = ["fit", "exponential", "r", "n", "coordinator", "curve"])]
    from: Option<PathBuf>,
    /// Nodes that coordinate the write and the read
    ///
    /// The default is `separate` for a published distribution, and `other_replica` with --exponential. The published
    /// latencies include the work of a replica, so they also apply to a coordinator's own replica.
    #[arg(long, value_enum)]
    coordinator: Option<CoordinatorName>,

    /// Print the share of fresh reads by the time since the write, instead of the summary
    #[arg(long)]
    curve: bool,

    /// Replication factor
    #[arg(long, default_value_t = 3)]
    n: usize,
    /// Number of responses that a read waits for [default: all combinations of R and W]
    #[arg(long, requires = "w")]
    r: Option<usize>,
    /// Number of acknowledgments that a write waits for
    #[arg(long, requires = "r")]
    w: Option<usize>,
    /// Number of Monte Carlo trials, each with one write and one read
    #[arg(long, default_value_t = 1_000_000, hide_short_help = true)]
    #[arg(value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(..=10_000_000))]
    trials: usize,
    /// Random seed for the trials
    #[arg(long, default_value_t = 1, hide_short_help = true)]
    seed: u64,
    /// Print the predictions as JSON
    #[arg(long)]
    json: bool,
}

/// The values of `--coordinator`.
#[derive(Debug, Clone, Copy, ValueEnum)]
#[value(rename_all = "snake_case")]
enum CoordinatorName {
    /// Two different replicas, as for the probes of a chinwag cluster with N nodes
    OtherReplica,
    /// A random replica for each request
    RandomReplica,
    /// Nodes that are not replicas, as in the paper
    Separate,
}

/// The parameters do not allow a prediction.
impl Diagnostic for PredictError {
    fn hint(&self) -> Option<String> {
        Self::hint(self)
    }
}

impl PredictCommand {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        match &self.from {
            Some(run) => self.compare(run),
            None => self.predict(),
        }
    }

    fn compare(&self, run: &Path) -> Result<Exit, CliError> {
        let mut delays = MeasuredDelays::default();
        delays.add_history(&read_history(run)?);
        let settings =
            ComparisonSettings { draws: self.trials, seed: self.seed, ..ComparisonSettings::default() };
        let comparison = delays.compare(&settings);
        if self.json {
            output::print_json(&serde_json::json!(comparison))?;
        } else {
            output::print(&comparison.to_string())?;
        }
        Ok(Exit::Success)
    }

    fn predict(&self) -> Result<Exit, CliError> {
        let choices = match (self.r, self.w) {
            (Some(r), Some(w)) => vec![(r, w)],
            _ => (1..=self.n).flat_map(|r| (1..=self.n).map(move |w| (r, w))).collect(),
        };
        let mut documents = Vec::new();
        let default = if self.exponential.is_empty() {
            CoordinatorName::Separate
        } else {
            CoordinatorName::OtherReplica
        };
        let coordinator = match self.coordinator.unwrap_or(default) {
            CoordinatorName::OtherReplica => CoordinatorModel::OtherReplica,
            CoordinatorName::RandomReplica => CoordinatorModel::RandomReplica,
            CoordinatorName::Separate => CoordinatorModel::Separate,
        };
        let render = if self.curve { render_curves } else { render_predictions };
        let mut text = format!("{coordinator} --coordinator selects another model.\n");
        for fit in self.fits() {
            let predictions = predict(&fit, coordinator, self.n, &choices, self.trials, self.seed)?;
            documents.push(serde_json::json!({ "fit": fit, "n": self.n, "coordinator": coordinator, "predictions": predictions }));
            text.push_str(&format!("\n{}, {} replicas\n\n{}", fit.name, self.n, render(&predictions)));
        }
        if self.json {
            output::print_json(&documents)?;
        } else {
            output::print(&text)?;
        }
        Ok(Exit::Success)
    }

    fn fits(&self) -> Vec<LatencyFit> {
        match self.exponential.as_slice() {
            &[write, other] => vec![LatencyFit::exponential(write, other)],
            _ if self.fit.is_empty() => LatencyFit::published().into(),
            _ => self.fit.clone(),
        }
    }
}

fn render_predictions(predictions: &[PbsPrediction]) -> String {
    let right = |heading| (heading, Align::Right);
    let headings = ["R", "W", "fresh at 0 ms", "99 % after", "99.9 % after", "read p99.9", "write p99.9"];
    let row = |prediction: &PbsPrediction| {
        let after = |at: usize| {
            prediction
                .fresh_after
                .get(at)
                .map_or_else(String::new, |FreshAfter { t_ms, .. }| format_ms(*t_ms))
        };
        vec![
            prediction.r.to_string(),
            prediction.w.to_string(),
            fixed_percent(Some(prediction.fresh_immediately)),
            after(1),
            after(2),
            format_ms(prediction.read_p99_9_ms),
            format_ms(prediction.write_p99_9_ms),
        ]
    };
    table(&headings.map(right), &predictions.iter().map(row).collect::<Vec<_>>())
}

/// Tabulates the share of fresh reads, with one row per time and one column per choice of R and W.
fn render_curves(predictions: &[PbsPrediction]) -> String {
    let names = Vec::from_iter(predictions.iter().map(|PbsPrediction { r, w, .. }| format!("R={r} W={w}")));
    let headings =
        once("fresh after").chain(names.iter().map(String::as_str)).map(|name| (name, Align::Right));
    let longest = predictions.iter().map(|prediction| &prediction.curve).max_by_key(|curve| curve.len());
    let rows = longest.into_iter().flatten().map(|&FreshAfter { t_ms, .. }| {
        let shares = predictions.iter().map(|prediction| percent(Some(prediction.fresh_at(t_ms))));
        once(format_ms(t_ms)).chain(shares).collect()
    });
    table(&Vec::from_iter(headings), &Vec::from_iter(rows))
}

fn format_ms(milliseconds: f64) -> String {
    if milliseconds < 100.0 { format!("{milliseconds:.2} ms") } else { format!("{milliseconds:.0} ms") }
}
