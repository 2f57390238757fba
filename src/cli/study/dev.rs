//! `chinwag dev`: a throwaway cluster on this machine, with a prompt and an HTTP API for faults.

use std::io::{self, IsTerminal as _};
use std::os::fd::AsFd as _;
use std::path::Path;
use std::sync::Arc;

use chinwag_gateway::Origin;
use chinwag_lab::{DevCluster, DevController, DevDescription, DevError, DevSettings, serve_application};
use chinwag_node::runtime::{SystemClock, resident_bytes};
use chinwag_observer::spec::ExperimentSpec;
use chinwag_text::shell;
use rustix::fs::{FileType, fstat};
use rustix::process::getpgrp;
use rustix::termios::{OptionalActions, tcgetattr, tcgetpgrp, tcsetattr};
use tokio::sync::oneshot;

use crate::cli::failure::{CliError, Diagnostic, Exit, RandomnessError, SignalError};
use crate::cli::input::{InputLine, PromptInput};
use crate::cli::output;
use crate::cli::output::table::{Align, table};
use crate::cli::server::gateway::connection_limit;
use crate::cli::signals::ShutdownSignals;
use crate::cli::study::experiment::file;
use crate::cli::study::experiment::settings::SettingsArgs;

/// Run a local cluster of three nodes, and inject faults
///
/// Each of the nodes a, b and c serves HTTP, the dashboard and the Redis protocol on 127.0.0.1. A prompt and a
/// control API accept fault commands such as `partition a | b c`, `heal`, `latency 50ms`, `kill a`, `restart a` and
/// `settle`. Use the cluster to test how an application handles siblings. All data is deleted at the end.
///
/// The cluster stops at Ctrl-C or Ctrl-D, at the end of piped input, or on SIGTERM. A background job, or a process
/// whose input is /dev/null, has no prompt and runs until a signal arrives. See docs/how-to/test-conflicts.md.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Start the cluster, with a prompt
  chinwag dev

  # Start the cluster for a test suite, on free ports
  chinwag dev --port 0 --json --no-prompt")]
pub(crate) struct DevCommand {
    /// First port, or 0 for any free ports
    ///
    /// HTTP uses this port and the next two. The control API uses PORT + 9, and the Redis protocol uses PORT + 10
    /// and the next two.
    #[arg(long, default_value_t = 8001, value_parser = clap::value_parser!(u16).range(..=65_523))]
    port: u16,

    /// Origin of web pages that may use the HTTP API (CORS), as SCHEME://HOST:PORT; may be repeated
    #[arg(long, value_name = "ORIGIN", value_delimiter = ',')]
    http_allow_origin: Vec<Origin>,

    /// Print the cluster's addresses as one line of JSON
    #[arg(long)]
    json: bool,

    /// Ignore standard input, and run until a signal arrives
    #[arg(long)]
    no_prompt: bool,

    /// Simulate a cluster for the Python package, which controls it through standard input and output
    #[arg(long, hide = true, exclusive = true)]
    simulate: bool,
}

#[derive(Debug, thiserror::Error)]
#[error("cannot create a temporary directory for the nodes' data: {0}")]
struct DirectoryError(#[source] io::Error);

impl Diagnostic for DirectoryError {
    fn hint(&self) -> Option<String> {
        Some("set TMPDIR to a writable directory".to_owned())
    }
}

#[derive(Debug, thiserror::Error)]
#[error("cannot communicate with the simulated application: {0}")]
struct ProtocolError(#[source] io::Error);

impl Diagnostic for ProtocolError {
    fn hint(&self) -> Option<String> {
        Some("use the Python package of the same version as this program".to_owned())
    }
}

impl Diagnostic for DevError {
    fn hint(&self) -> Option<String> {
        Self::hint(self)
    }
}

/// Loads an experiment for the Python package, as `chinwag experiment run` does with `--set` flags.
fn load_experiment(name: &str, settings: Vec<(String, String)>) -> Result<ExperimentSpec, DevError> {
    let overrides = SettingsArgs::from_assignments(settings).overrides();
    let spec = file::load(name.as_ref()).and_then(|file| Ok(file.resolve(&overrides)?));
    spec.map_err(|error| DevError::Failed { message: error.to_string(), hint: error.hint() })
}

impl DevCommand {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        if !self.simulate {
            return crate::cli::block_on(self.run_live());
        }
        serve_application(&mut io::stdin().lock(), &mut io::stdout().lock(), load_experiment)
            .map_err(ProtocolError)?;
        Ok(Exit::Success)
    }

    async fn run_live(self) -> Result<Exit, CliError> {
        let mut signals = ShutdownSignals::new().map_err(SignalError)?;
        let directory = tempfile::Builder::new().prefix("chinwag-dev-").tempdir().map_err(DirectoryError)?;
        let (mut cluster, controller) = DevCluster::start(self.settings(directory.path())?).await?;
        let description = cluster.description();
        if self.json {
            output::print_chunk(&output::json_line(description))?;
        } else {
            output::print_chunk(&describe(description))?;
        }

        let has_prompt = !self.no_prompt && has_input();
        // A signal can arrive while the prompt has the terminal in raw mode.
        let terminal_modes = tcgetattr(io::stdin()).ok().filter(|_| has_prompt);
        let (finished, prompt_result) = oneshot::channel();
        if has_prompt {
            // The thread may still be waiting for a line when the process exits.
            std::thread::spawn(move || drop(finished.send(read_commands(&controller))));
        }
        let result = tokio::select! {
            biased;
            () = signals.recv() => Ok(Exit::Success),
            Ok(result) = prompt_result => result,
            never = cluster.serve() => match never {},
        };
        if let Some(modes) = terminal_modes {
            tcsetattr(io::stdin(), OptionalActions::Now, &modes).ok();
        }
        cluster.stop().await;
        result
    }

    fn settings(&self, directory: &Path) -> Result<DevSettings, CliError> {
        Ok(DevSettings {
            directory: directory.to_owned(),
            first_port: self.port,
            allowed_origins: self.http_allow_origin.clone(),
            connections_max: connection_limit(None)? / 3,
            clock: Arc::new(SystemClock),
            resident_bytes,
            seed: getrandom::u64().map_err(RandomnessError)?,
        })
    }
}

/// Returns false for a background job, whose standard input is `/dev/null` or a terminal that it may not read.
fn has_input() -> bool {
    let stdin = io::stdin();
    if stdin.is_terminal() {
        return tcgetpgrp(&stdin) == Ok(getpgrp());
    }
    fstat(stdin.as_fd()).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) != FileType::CharacterDevice)
}

fn describe(description: &DevDescription) -> String {
    let heads = ["node", "HTTP and dashboard", "Redis"].map(|head| (head, Align::Left));
    let rows = description
        .nodes
        .iter()
        .map(|(name, node)| vec![name.clone(), node.http.clone(), node.redis.clone()]);
    let variables = description.env.iter().map(|(name, value)| format!("{name}={}", shell::quote(value)));
    format!(
        "{}\n\
         Inject faults at the prompt, where `help` lists the commands, or over HTTP:\n  \
         curl {}/commands -d 'partition a | b c'\n\
         To use other chinwag commands with this cluster:\n  \
         export {}\n\n",
        table(&heads, &Vec::from_iter(rows)),
        description.control,
        Vec::from_iter(variables).join(" "),
    )
}

/// Executes the lines of standard input until it ends. A script stops at its first failed command.
fn read_commands(controller: &DevController) -> Result<Exit, CliError> {
    let mut input = PromptInput::open(Some("dev-history"))?;
    input.set_completer(controller.completer());
    loop {
        let text = match input.read_line("dev> ")? {
            InputLine::Text(text) if !matches!(text.trim(), "quit" | "exit") => text,
            InputLine::Text(_) | InputLine::Cancelled | InputLine::End => break,
        };
        // Pasted text may have several lines.
        for line in text.lines() {
            match controller.execute_blocking(line) {
                Ok(printed) => output::print_chunk(&printed)?,
                Err(error) if input.is_terminal() => {
                    output::print_error(&error.to_string(), error.hint().as_deref())
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
    input.close();
    Ok(Exit::Success)
}
