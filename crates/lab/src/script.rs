//! Script files: commands, comments, and the recorded output of the commands.

use crate::language::command::Statement;
use crate::language::{Parser, SyntaxError};
use crate::session::{CommandOutput, Lab};

/// A script whose syntax has been checked.
#[derive(Debug, Clone)]
pub struct Script {
    lines: Vec<ScriptLine>,
    pub(crate) expectations: usize,
}

/// A command, a comment or a blank line of a script.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScriptLine {
    /// The line number, from 1.
    pub number: usize,
    /// The line as it was written, without its line ending.
    pub text: String,
    /// The lines with `>` that follow this line, without that prefix.
    pub recorded_output: String,
}

/// A line of a script is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {}: {error}", line.number)]
pub struct ScriptError {
    /// The invalid line.
    pub line: ScriptLine,
    /// The mistake in that line.
    pub error: SyntaxError,
}

impl Script {
    /// Parses a script without running any of it.
    ///
    /// # Errors
    /// Returns the first line that is not a valid command, or that names an unknown node or client.
    pub fn parse(source: &str) -> Result<Self, ScriptError> {
        let mut parser = Parser::default();
        let mut script = Self { lines: Vec::new(), expectations: 0 };
        for (number, text) in (1..).zip(source.trim_start_matches('\u{feff}').lines()) {
            if let Some((output, command)) = text.trim().strip_prefix('>').zip(script.lines.last_mut()) {
                command.recorded_output.extend([output.strip_prefix(' ').unwrap_or(output), "\n"]);
                continue;
            }
            let line = ScriptLine { number, text: text.to_owned(), recorded_output: String::new() };
            let statement = parser.parse(text).map_err(|error| ScriptError { line: line.clone(), error })?;
            script.expectations += usize::from(matches!(statement, Some(Statement::Expect(_))));
            script.lines.push(line);
        }
        Ok(script)
    }

    /// Returns all lines except those of recorded output.
    pub fn lines(&self) -> &[ScriptLine] {
        &self.lines
    }

    /// Runs the script in a new [`Lab`], one line for each item that the caller takes. An item is an error if
    /// the line describes a cluster that cannot start; the caller should stop there.
    pub fn run(&self) -> impl Iterator<Item = Result<(&ScriptLine, CommandOutput), ScriptError>> {
        let mut lab = Lab::new();
        self.lines.iter().map(move |line| match lab.execute(&line.text) {
            Ok(output) => Ok((line, output)),
            Err(error) => Err(ScriptError { line: line.clone(), error }),
        })
    }
}
