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

impl ScriptLine {
    /// Splits a script on demand, so that a file of another kind is rejected at its first line.
    pub(crate) fn split(source: &str) -> impl Iterator<Item = Self> {
        let mut lines = (1..).zip(source.trim_start_matches('\u{feff}').lines()).peekable();
        std::iter::from_fn(move || {
            let (number, text) = lines.next()?;
            let mut recorded_output = String::new();
            while let Some(output) = lines.peek().and_then(|&(_, text)| text.trim().strip_prefix('>')) {
                recorded_output.extend([output.strip_prefix(' ').unwrap_or(output), "\n"]);
                lines.next();
            }
            Some(Self { number, text: text.to_owned(), recorded_output })
        })
    }

    /// Returns true unless the line is blank, is a comment, or has an unclosed quotation.
    pub fn is_command(&self) -> bool {
        !self.words().is_empty()
    }

    pub(crate) fn words(&self) -> Vec<String> {
        shlex::split(self.text.trim()).unwrap_or_default()
    }
}

impl Script {
    /// Parses a script without running any of it.
    ///
    /// # Errors
    /// Returns the first line that is not a valid command, or that names an unknown node or client.
    pub fn parse(source: &str) -> Result<Self, ScriptError> {
        Self::from_lines(ScriptLine::split(source))
    }

    pub(crate) fn from_lines(source: impl IntoIterator<Item = ScriptLine>) -> Result<Self, ScriptError> {
        let mut parser = Parser::default();
        let mut expectations = 0;
        let mut lines = Vec::new();
        for line in source {
            let statement =
                parser.parse(&line.text).map_err(|error| ScriptError { line: line.clone(), error })?;
            expectations += usize::from(matches!(statement, Some(Statement::Expect(_))));
            lines.push(line);
        }
        Ok(Self { lines, expectations })
    }

    pub(crate) fn commands(&self) -> impl Iterator<Item = &ScriptLine> {
        self.lines.iter().filter(|line| line.is_command())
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
