//! `chinwag console`: an interactive prompt. This module has the read-eval-print loop; its submodules handle
//! tokenizing, parsing and execution.

mod command;
mod context_cache;
mod session;
mod words;

use chinwag_client::Consistency;

use self::command::PromptCommand;
use self::session::{ConsoleError, ConsoleSession};
use crate::cli::connection::{BucketArgs, ConnectionArgs};
use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::input::{InputLine, PromptInput};
use crate::cli::output;
use crate::cli::output::text::counted;
use crate::cli::request::read_failed;
use crate::cli::signals::interrupt_signal;

/// Open an interactive prompt
///
/// The console accepts the commands get, put, delete, siblings, resolve, consistency, session, members and
/// ring. It also accepts cas for registers, and the subcommands of `chinwag typed`. Type `help` for details.
///
/// The console remembers each key's latest causal context, so a put replaces the values that you have seen.
/// All commands except `get --local` run in one causal session: a read never returns data older than what the
/// console has already read or written.
///
/// If standard input is not a terminal, the console reads one command per line, and exits with the highest
/// exit code of those commands.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Open a prompt on a remote node
  chinwag console --connect 10.0.0.1:7001

  # Run the commands in a file
  chinwag console < commands.txt")]
pub(crate) struct ConsoleCommand {
    /// Initial consistency level: one, quorum, all, local_one, local_quorum,
    /// each_quorum, or a number of replicas
    #[arg(long, value_name = "LEVEL", default_value_t)]
    consistency: Consistency,

    /// Do not read or write the history file ($XDG_STATE_HOME/chinwag/history)
    #[arg(long)]
    no_history: bool,

    #[command(flatten)]
    bucket: BucketArgs,

    #[command(flatten)]
    connection: ConnectionArgs,
}

impl ConsoleCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let client = self.bucket.apply_to(self.connection.first_node_client()?);
        let members = client.members().await.map_err(read_failed)?;
        let has_registers = client.bucket_kind().await.map_err(read_failed)?.has_registers();
        let mut input = PromptInput::open((!self.no_history).then_some("history"))?;
        input.set_completer(|line| {
            let (start, words) = command::completions(line);
            (start, words.into_iter().map(str::to_owned).collect())
        });
        if input.is_terminal() {
            let members = counted(members.len(), "member");
            let coordinator = self.connection.first_address();
            output::print(&format!(
                "Connected to {coordinator} ({members}). Type `help` for commands, or Ctrl-D to exit.\n"
            ))?;
        }
        let mut session = ConsoleSession::new(client, self.consistency, has_registers);
        let exit = run_repl(&mut session, input).await;
        session.close().await;
        exit
    }
}

/// Reads and executes commands until `quit` or the end of input.
async fn run_repl(session: &mut ConsoleSession, mut input: PromptInput) -> Result<Exit, CliError> {
    let is_terminal = input.is_terminal();
    let mut worst = Exit::Success;
    loop {
        let prompt = format!("chinwag {}> ", session.consistency());
        let line;
        (line, input) = next_line(input, prompt).await?;
        let result = match line {
            InputLine::End => break,
            InputLine::Cancelled => continue,
            InputLine::Text(line) => match command::parse(&line) {
                Ok(None) => continue,
                Ok(Some(PromptCommand::Quit)) => break,
                Ok(Some(command)) if is_terminal => run_unless_interrupted(session, command).await,
                Ok(Some(command)) => session.run(command).await,
                Err(error) => Err(error.into()),
            },
        };
        match result {
            Ok(text) => output::print(&text)?,
            Err(error) => {
                worst = worst.max(error.exit());
                CliError::from(error).print();
            }
        }
    }
    input.close();
    // An interactive user has already seen every error; a script needs the exit code.
    Ok(if is_terminal { Exit::Success } else { worst })
}

/// Reads a line on a blocking thread, so that the runtime can keep the connection alive meanwhile.
async fn next_line(mut input: PromptInput, prompt: String) -> Result<(InputLine, PromptInput), CliError> {
    let reading = tokio::task::spawn_blocking(move || input.read_line(&prompt).map(|line| (line, input)));
    reading.await.expect("reading a line does not panic and is not aborted")
}

async fn run_unless_interrupted(
    session: &mut ConsoleSession,
    command: PromptCommand,
) -> Result<String, ConsoleError> {
    let is_write = command.is_write();
    tokio::select! {
        biased;
        result = session.run(command) => result,
        Ok(()) = interrupt_signal() => Err(ConsoleError::Interrupted { is_write }),
    }
}
