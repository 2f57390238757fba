//! [`Lab`]: executes one line at a time, and owns the runtime in which simulated time passes.

use std::fmt;

use chinwag_sim::virtual_time_runtime;
use serde::Serialize;
use tokio::runtime::Runtime;

use crate::language::command::{ClusterSpec, Statement};
use crate::language::{Parser, SyntaxError};
use crate::messages::LabMessage;
use crate::simulation::{LabSnapshot, Simulation};

/// A lab session. It has no cluster until it executes a `cluster` command.
///
/// A lab runs its own tokio runtime, so it must not be used or dropped within another runtime. It reads and
/// writes no files.
#[derive(Default)]
pub struct Lab {
    parser: Parser,
    running: Option<(Simulation, Runtime)>,
    script: String,
}

/// The result of one line.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct CommandOutput {
    /// The lines to print, each with its newline. The error of a failed request is part of this text.
    pub text: String,
    /// The description of what was found, if the line is an `expect` whose condition does not hold.
    pub unmet_expectation: Option<String>,
    /// Whether the line is a `judge` that has found all goals of the challenge to hold.
    pub is_solved: bool,
    /// Whether the lab could not carry out the command. A request that fails in the cluster was carried out.
    #[serde(skip)]
    pub(crate) is_rejected: bool,
    /// The messages that were sent, delivered or lost during the command, in the order of sending.
    pub messages: Vec<LabMessage>,
    /// The file that the command asks the caller to write.
    pub file: Option<OutputFile>,
}

/// A file that a command has produced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct OutputFile {
    /// The path as the command gave it.
    pub path: String,
    /// The file's text.
    pub contents: String,
}

impl CommandOutput {
    /// Appends `lines` and a newline, unless `lines` is empty.
    pub(crate) fn print(&mut self, lines: &str) {
        self.text.extend(lines.lines().flat_map(|line| [line.trim_end(), "\n"]));
    }
}

impl Lab {
    /// Creates a lab without a cluster.
    pub fn new() -> Self {
        Self::default()
    }

    /// Executes one line. A blank line or a comment gives an empty output.
    ///
    /// # Errors
    /// Returns [`SyntaxError`] if the line is not a valid command, or describes a cluster that cannot start.
    /// Nothing was changed.
    ///
    /// # Panics
    /// Panics if called within a tokio runtime.
    pub fn execute(&mut self, line: &str) -> Result<CommandOutput, SyntaxError> {
        let mut parser = self.parser.clone();
        let mut output = CommandOutput::default();
        match (parser.parse(line)?, &mut self.running) {
            (None, _) if line.trim_start().starts_with('#') => {}
            (None, _) => return Ok(output),
            (Some(Statement::Help(text)), _) => {
                output.print(&text);
                return Ok(output);
            }
            (Some(Statement::Cluster(spec)), _) => self.start_cluster(spec)?,
            (Some(Statement::Command(command)), Some((simulation, runtime))) => {
                output = runtime.block_on(simulation.execute(command, line.trim()));
            }
            (Some(Statement::Expect(assertion)), Some((simulation, runtime))) => {
                let _context = runtime.enter();
                output.unmet_expectation = simulation.counterexample(&assertion);
            }
            (Some(Statement::Allow), _) => {}
            (Some(_), None) => unreachable!("the parser accepts other commands only after `cluster`"),
        }
        self.parser = parser;
        self.script.extend([line.trim(), "\n"]);
        Ok(output)
    }

    fn start_cluster(&mut self, spec: ClusterSpec) -> Result<(), SyntaxError> {
        let runtime = virtual_time_runtime();
        let simulation = runtime
            .block_on(Simulation::start(spec))
            .map_err(|failure| SyntaxError { message: failure.message, hint: failure.hint })?;
        // Comments before the first cluster belong to its script.
        if self.running.replace((simulation, runtime)).is_some() {
            self.script.clear();
        }
        Ok(())
    }

    /// Returns the state of the cluster, or `None` if there is no cluster. The call does not affect the run.
    pub fn snapshot(&self) -> Option<LabSnapshot> {
        let (simulation, runtime) = self.running.as_ref()?;
        let _context = runtime.enter();
        Some(simulation.snapshot())
    }

    /// Returns the commands and comments since the latest `cluster`, as a script that reproduces the current state.
    pub fn script(&self) -> &str {
        &self.script
    }

    /// Returns a function that completes the last word of a line, with the names that exist now. The function
    /// returns the byte offset of that word, and the candidates in alphabetical order.
    pub fn completer(&self) -> impl Fn(&str) -> (usize, Vec<String>) + Send + use<> {
        let parser = self.parser.clone();
        move |line| parser.complete(line)
    }
}

impl fmt::Debug for Lab {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lab").field("script", &self.script).finish_non_exhaustive()
    }
}
