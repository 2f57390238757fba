//! `chinwag experiment adapter`: tools for the authors of store adapters.

use chinwag_adapters::{ConformanceResult, ConformanceVerdict, ExternalStoreError};
use chinwag_history::history::ConsistencyLevel;
use serde_json::json;

use super::ExperimentCommandError;
use super::external_target::{ExternalTarget, LoadedStore, ParseTargetError, TargetParser};
use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::{block_on, output};

/// Write and test an adapter, which lets experiments measure another store
#[derive(Debug, clap::Subcommand)]
pub(crate) enum AdapterCommand {
    Test(Box<TestCommand>),
    /// Print the Python module that implements the adapter protocol
    #[command(after_long_help = "Examples:
  # Save the module beside your adapter
  chinwag experiment adapter helper > chinwag_adapter.py")]
    Helper,
}

impl AdapterCommand {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        match self {
            Self::Test(command) => {
                block_on(command.program.with_store(None, async |loaded| command.test(loaded).await))
            }
            Self::Helper => output::print(chinwag_adapters::PYTHON_HELPER).map(|()| Exit::Success),
        }
    }
}

/// Check an adapter for mistakes that would distort measurements
///
/// The test puts a proxy between the adapter and each node, and delays or drops the store's replies. It
/// detects hidden retries, unknown outcomes that are reported as failures, mismatched responses, and read
/// levels that are wrongly declared as pinned. A level is pinned if the requested node answers reads from its
/// own data. Without a URL, the test starts three local nodes for each level.
///
/// Exits with 5 if a check failed or the adapter violated the protocol during the checks, and with 4 if a
/// check was inconclusive.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Test an adapter that can start its own cluster
  chinwag experiment adapter test ./mystore.py

  # Test an adapter against a running store
  chinwag experiment adapter test './mystore.py mystore://127.0.0.1:4000'")]
pub(crate) struct TestCommand {
    /// Adapter's command line, optionally ending in a URL, or the name or URL of a bundled adapter
    #[arg(value_parser = TargetParser(parse_program))]
    program: ExternalTarget,

    /// Read levels to test [default: all levels of the adapter]
    #[arg(long, value_name = "LEVEL,...", value_delimiter = ',')]
    consistency: Vec<ConsistencyLevel>,

    /// Write level to test [default: the adapter's default for each read level]
    #[arg(long, value_name = "LEVEL")]
    write_consistency: Option<ConsistencyLevel>,

    /// Print the results as JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct ProtocolViolation(ExternalStoreError);

impl Diagnostic for ProtocolViolation {
    fn exit(&self) -> Exit {
        Exit::Violation
    }

    fn hint(&self) -> Option<String> {
        self.0.hint()
    }
}

/// Accepts the values of `--store`, with `exec:` being optional.
fn parse_program(text: &str) -> Result<ExternalTarget, ParseTargetError> {
    match text.parse() {
        Err(ParseTargetError::UnknownStore) => ExternalTarget::from_command(text),
        parsed => parsed,
    }
}

impl TestCommand {
    async fn test(&self, loaded: &LoadedStore<'_>) -> Result<Exit, CliError> {
        let levels =
            if self.consistency.is_empty() { &loaded.store.default_levels() } else { &self.consistency };
        let mut results = Vec::new();
        for &level in levels {
            if !self.json {
                output::print(&format!("Read level `{level}`\n"))?;
            }
            let (context, _data) = loaded.new_context()?;
            let mut on_result = |result| {
                if !self.json {
                    // An output error must not skip the cleanup. Printing the totals reports that error.
                    output::print(&describe(&result)).ok();
                }
                results.push(result);
            };
            match loaded.store.test_adapter(level, self.write_consistency, context, &mut on_result).await {
                Err(error @ ExternalStoreError::AdapterFailed { .. }) => {
                    return Err(ProtocolViolation(error).into());
                }
                tested => tested.map_err(ExperimentCommandError::from)?,
            }
        }
        let [passed, failed, undecided] = [Exit::Success, Exit::Violation, Exit::Undecided]
            .map(|exit| results.iter().filter(|result| exit_for(result) == exit).count());
        if self.json {
            output::print_json(
                &json!({ "passed": passed, "failed": failed, "undecided": undecided, "checks": results }),
            )?;
        } else {
            output::print(&format!("{passed} passed, {failed} failed, {undecided} undecided\n"))?;
        }
        Ok(results.iter().map(exit_for).max().unwrap_or(Exit::Undecided))
    }
}

fn exit_for(result: &ConformanceResult) -> Exit {
    match result.verdict {
        ConformanceVerdict::Passed => Exit::Success,
        ConformanceVerdict::Undecided { .. } => Exit::Undecided,
        ConformanceVerdict::Failed { .. } => Exit::Violation,
    }
}

fn describe(result: &ConformanceResult) -> String {
    let (verdict, reason, hint) = match &result.verdict {
        ConformanceVerdict::Passed => ("ok", "", None),
        ConformanceVerdict::Undecided { reason } => ("undecided", reason.as_str(), None),
        ConformanceVerdict::Failed { reason, hint } => ("FAILED", reason.as_str(), hint.as_ref()),
    };
    let mut details: String = reason.lines().map(|line| format!("    {line}\n")).collect();
    details.extend(hint.map(|hint| format!("    hint: {hint}\n")));
    format!("  {:<21}{verdict}\n{details}", result.check)
}
