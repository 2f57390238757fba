//! `chinwag experiment sweep`: simulates the configurations of a parameter sweep, or of one shard of it, and
//! reports their results.

use std::path::{Path, PathBuf};

use chinwag_observer::results::{
    DEFAULT_RUNS_DIRECTORY, Shard, ShardResults, ShardWriter, SweepReport, check_writable,
};
use chinwag_observer::spec::{Override, SweepGrid};
use chinwag_observer::sweep::{SweepRow, SweepSummary};
use chinwag_text::shell::quote;

use super::batch::{TrialArgs, print_totals, with_progress};
use super::file;
use super::measures::MeasuresArgs;
use super::settings::SettingsArgs;
use crate::cli::connection::OutputArgs;
use crate::cli::failure::{CliError, Exit};
use crate::cli::output;
use crate::cli::output::table::{Align, table};

/// With more configurations than this, the terminal omits those that are not Pareto-optimal.
const LISTED_MAX: usize = 60;

/// Simulate many configurations and compare their staleness, failures and latency
///
/// The `[sweep]` table of the experiment file lists values for any settings. Every combination is simulated
/// with the same sequence of seeds. A flag such as `--n 3` fixes a setting to one value, even if the file
/// sweeps that setting. To sweep a setting from the command line, use --set, as in `--set 'sweep.n=[3,5]'`.
///
/// Every run is cached. After Ctrl-C, or after you add values or seeds, only the missing runs are simulated. The
/// command exits with 4 if a configuration did not reach --precision.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Compare N, R and W on three regions
  chinwag experiment sweep regions

  # Measure each stale rate to within half a percentage point
  chinwag experiment sweep staleness --n 3 --precision 0.5%

  # Run the first of four shards
  chinwag experiment sweep staleness --shard 0/4")]
pub(crate) struct SweepCommand {
    /// Experiment file, or a built-in sweep: staleness, replication, regions, bounds, routing or clustered-keys
    #[arg(value_name = "EXPERIMENT")]
    sweep: PathBuf,

    /// Seeds of each configuration: a count, or a range such as 11..20
    ///
    /// A sweep needs 2 to 1000 seeds. The default is the file's `sweep.seeds`, or 10. With --precision, the
    /// sweep starts with these seeds and adds more as needed.
    #[arg(long)]
    seeds: Option<String>,

    #[command(flatten)]
    trials: TrialArgs,

    /// Run only shard I of N, counting from 0, e.g. 0/4
    ///
    /// The command writes the file I-of-N.shard to the output directory. `chinwag experiment merge` combines the
    /// files of all shards into the report.
    #[arg(long, value_name = "I/N", conflicts_with = "json")]
    shard: Option<Shard>,

    /// Output directory [default: chinwag-out/NAME]
    ///
    /// The command creates or replaces results.jsonl, results.csv and report.html in this directory.
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,

    #[command(flatten)]
    measures: MeasuresArgs,

    #[command(flatten)]
    output: OutputArgs,

    #[command(flatten)]
    settings: SettingsArgs,
}

impl SweepCommand {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        let file = file::load(&self.sweep)?;
        let mut overrides = self.settings.overrides();
        overrides.extend(self.seeds.as_deref().map(|seeds| Override::new("--seeds", "sweep.seeds", seeds)));
        overrides.extend(self.trials.overrides());
        let grid = file.grid(&overrides)?;
        let name = self.sweep.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let directory = output_directory(self.out.as_deref(), &name);
        check_writable(&directory)?;
        let writer = self.shard.map(|shard| ShardWriter::for_sweep(shard, &directory, &grid)).transpose()?;
        print_notes(&grid);

        let shard = self.shard.unwrap_or(Shard::WHOLE);
        let mut runner = self.trials.runner()?;
        let results = with_progress(|on_event| runner.sweep(&grid, shard, on_event))?;
        print_totals(&runner);
        let report = SweepReport {
            name,
            command: self.replay_command(),
            program: concat!("chinwag ", env!("CARGO_PKG_VERSION")).to_owned(),
            file_text: file.text().to_owned(),
            results,
        };
        let Some(writer) = writer else {
            return publish(&report, Some(&directory), &self.measures, &self.output);
        };
        output::print_stderr(&format!("Shard {shard} is complete. {}", report.results.describe_sampling()));
        let path = writer.write(&ShardResults::Sweep(report))?;
        output::print(&format!("{}\n", path.display()))?;
        Ok(Exit::Success)
    }

    /// Returns the command line of the whole sweep, with only the flags that affect its results.
    fn replay_command(&self) -> String {
        let file = quote(&self.sweep);
        let seeds =
            self.seeds.as_deref().map(|seeds| format!(" --seeds {}", quote(seeds))).unwrap_or_default();
        format!("chinwag experiment sweep {file}{}{seeds}{}", self.settings.flags(), self.trials.flags())
    }
}

/// Writes the result files of a complete sweep, and prints its tables.
pub(super) fn publish(
    report: &SweepReport,
    out: Option<&Path>,
    measures: &MeasuresArgs,
    format: &OutputArgs,
) -> Result<Exit, CliError> {
    let mut text = describe(&SweepSummary::of(&report.results));
    text += &measures.tables(report.results.points.iter().map(|it| (report.results.name(it), &it.results)));
    text += "\n";
    for path in report.write(&output_directory(out, &report.name))? {
        text += &format!("{}\n", path.display());
    }
    output::print(&if format.json { report.results.to_json_lines() } else { text })?;
    if report.results.imprecise_count() == 0 {
        return Ok(Exit::Success);
    }
    output::print_stderr(
        "undecided: precision not reached\nhint: raise --max-seeds, and check that every configuration has successful reads",
    );
    Ok(Exit::Undecided)
}

fn output_directory(out: Option<&Path>, name: &str) -> PathBuf {
    out.map_or_else(|| Path::new(DEFAULT_RUNS_DIRECTORY).join(name), Path::to_owned)
}

/// Formats the conclusion, and one table for each condition.
fn describe(summary: &SweepSummary<'_>) -> String {
    let is_abridged = summary.has_choices && summary.results.points.len() > LISTED_MAX;
    let is_listed = |row: &SweepRow<'_>| {
        !is_abridged || row.is_pareto_optimal || row.point.precision_reached == Some(false)
    };
    let mut text = summary.conclusion() + "\n\n";
    for condition in &summary.conditions {
        text += format!("{}\n", condition.name).trim_start_matches('\n');
        for (headings, rows) in summary.tables(condition) {
            let headings = headings.iter().map(|heading| (heading.as_str(), Align::Right));
            let rows = rows.into_iter().filter(|(row, _)| is_listed(row));
            let rows = Vec::from_iter(rows.map(|(row, cells)| [vec![row.marked_name()], cells].concat()));
            text += &(table(&Vec::from_iter([("", Align::Left)].into_iter().chain(headings)), &rows) + "\n");
        }
    }
    if is_abridged {
        text += "The report also lists the choices that are not Pareto-optimal.\n";
    }
    let conditions = summary.results.describe_conditions();
    format!("{text}{}\n{conditions}{}\n", summary.legend().join("\n"), summary.results.describe_sampling())
}

fn print_notes(grid: &SweepGrid) {
    if let Some(nodes) = grid.nodes_from_largest_n {
        output::print_stderr(&format!(
            "note: every cluster has {nodes} nodes, to fit the largest N; --nodes sets another size"
        ));
    }
    if grid.axes.iter().any(|axis| axis == "replication.write_consistency")
        && !grid.axes.iter().any(|axis| axis == "replication.r")
    {
        output::print_stderr("note: W is swept, so the consistency level applies only to reads");
    }
    let reasons = [
        (grid.skipped_for_nodes, "N exceeds the number of nodes"),
        (grid.skipped_for_quorum, "R or W exceeds N"),
    ];
    for (count, reason) in reasons.into_iter().filter(|(count, _)| *count > 0) {
        output::print_stderr(&format!("note: combinations skipped because {reason}: {count}"));
    }
}
