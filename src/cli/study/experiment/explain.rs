//! `chinwag experiment explain`: explains why reads in a recorded run were stale.

use std::path::PathBuf;

use chinwag_history::explain::{
    CauseKind, NotStaleError, StaleReadExplanation, explain, format_stale_reads, stalest_read,
    worst_stale_reads,
};
use chinwag_history::history::{DataModel, History, Operation};
use chinwag_observer::results::DEFAULT_RUNS_DIRECTORY;
use clap::Args;
use serde_json::json;

use super::check::read_history;
use crate::cli::failure::{CliError, Exit};
use crate::cli::output;

/// Explain why a read in a recorded run was stale
///
/// RUN must come from `chinwag demo` or `chinwag experiment run`. With --read, shows which write the read missed and
/// why that write had not reached the replicas that responded. Exits with 1 if the read was not stale.
///
/// Without --read, lists the worst stale read of each key, ordered by the number of missed writes and then by
/// the age of those writes.
#[derive(Debug, Args)]
#[command(after_long_help = "Examples:
  # List the worst stale reads of the latest run
  chinwag experiment explain

  # Explain one of those reads
  chinwag experiment explain --read 1234")]
pub(crate) struct ExplainCommand {
    /// Run directory, its history.jsonl, or `-` for standard input; for a directory of runs, the latest run
    /// is used
    #[arg(value_name = "RUN", default_value = DEFAULT_RUNS_DIRECTORY)]
    run: PathBuf,
    /// Explain the read with this operation ID
    #[arg(long, value_name = "ID")]
    read: Option<u64>,
    /// Maximum number of reads to list
    #[arg(long, value_name = "N", default_value_t = 10, conflicts_with = "read")]
    limit: usize,
    /// Print the explanations as JSON
    #[arg(long)]
    json: bool,
}

impl ExplainCommand {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        let history = read_history(&self.run)?;
        match self.read {
            _ if history.header.model == DataModel::Counter => {
                output::print_stderr(&format!("error: {}", NotStaleError::Counter));
                Ok(Exit::Failed)
            }
            Some(read) => self.explain(&history, read),
            None if !history.operations.iter().any(Operation::is_answered_read) => {
                output::print_stderr("undecided: the history has no successful read");
                Ok(Exit::Undecided)
            }
            None => self.list(&history),
        }
    }

    fn explain(&self, history: &History, read: u64) -> Result<Exit, CliError> {
        let explained = explain(history, read);
        match &explained {
            Ok(explanation) if self.json => output::print_json(&json!(explanation))?,
            Ok(explanation) => output::print(&explanation.to_string())?,
            Err(error @ (NotStaleError::Absent(_) | NotStaleError::Write(..))) => {
                output::print_error(&error.to_string(), error.hint().as_deref());
                return Ok(Exit::Failed);
            }
            Err(reason) if self.json => {
                output::print_json(&json!({ "reason": reason.to_string(), "hint": reason.hint() }))?
            }
            Err(reason) => {
                let hint = reason.hint().map(|hint| format!("hint: {hint}\n")).unwrap_or_default();
                output::print(&format!("{reason}\n{hint}"))?
            }
        }
        note_missing_traces(explained.iter());
        Ok(if explained.is_ok() { Exit::Success } else { Exit::NotFound })
    }

    fn list(&self, history: &History) -> Result<Exit, CliError> {
        let worst = worst_stale_reads(history, self.limit.saturating_add(1));
        let (reads, omitted) = worst.split_at(worst.len().min(self.limit));
        if self.json {
            output::print_json(&json!(reads))?;
        } else if worst.is_empty() {
            output::print("no read was stale\n")?;
        } else {
            output::print(&format_stale_reads(reads))?;
        }
        if !omitted.is_empty() {
            output::print_stderr("note: more keys had stale reads; raise --limit to list them");
        }
        if let Some(id) = stalest_read(history).filter(|&id| reads.iter().all(|it| it.read.id != id)) {
            output::print_stderr(&format!(
                "note: the stalest read is not listed; explain it with --read {id}"
            ));
        }
        note_missing_traces(reads);
        Ok(Exit::Success)
    }
}

/// Says how to get traces, if an explanation lacks them.
fn note_missing_traces<'a>(reads: impl IntoIterator<Item = &'a StaleReadExplanation>) {
    if reads.into_iter().any(|read| read.cause.kind == CauseKind::NotTraced) {
        output::print_stderr(
            "note: a simulation with --repeat traces only its first seed, and runs with --store are not traced; \
             to trace another seed, run the experiment with that --seed",
        );
    }
}
