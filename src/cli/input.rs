//! The input of a prompt: a terminal with line editing, history and completion, or a pipe.

use std::io::{self, BufRead, IsTerminal};
use std::path::PathBuf;

use chinwag_text::input::PIPED_COMMAND;
use rustyline::completion::{Completer, Pair};
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::history::FileHistory;
use rustyline::validate::Validator;
use rustyline::{CompletionType, Config, Editor, Helper};

use crate::cli::failure::{CliError, Diagnostic};
use crate::cli::output;

/// The maximum number of lines in the history file.
const HISTORY_LINES_MAX: usize = 1_000;

/// The source of a prompt's lines.
pub(crate) enum PromptInput {
    /// An interactive terminal.
    Terminal(Box<LineEditor>),
    /// A script, or a file of commands.
    Pipe,
}

/// The result of reading one line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum InputLine {
    Text(String),
    /// The user pressed Ctrl-C; the line is discarded.
    Cancelled,
    End,
}

pub(crate) struct LineEditor {
    editor: Editor<WordCompleter, FileHistory>,
    history: Option<PathBuf>,
}

/// Reading from the terminal or the pipe failed.
#[derive(Debug, thiserror::Error)]
#[error("cannot read a line: {0}")]
struct PromptError(#[source] ReadlineError);

impl Diagnostic for PromptError {}

impl PromptInput {
    /// Opens standard input, with line editing if both standard input and output are terminals.
    /// `history_file` is the name of the file that keeps the history, if any.
    pub(crate) fn open(history_file: Option<&str>) -> Result<Self, CliError> {
        if !(io::stdin().is_terminal() && io::stdout().is_terminal()) {
            return Ok(Self::Pipe);
        }
        let history = history_file.and_then(history_path);
        Ok(Self::Terminal(Box::new(LineEditor::open(history).map_err(PromptError)?)))
    }

    pub(crate) fn is_terminal(&self) -> bool {
        matches!(self, Self::Terminal(_))
    }

    /// Sets the function that completes the last word of a line.
    pub(crate) fn set_completer(&mut self, complete: impl Fn(&str) -> Completions + Send + 'static) {
        if let Self::Terminal(terminal) = self {
            terminal.editor.set_helper(Some(WordCompleter(Box::new(complete))));
        }
    }

    /// Waits for the next line.
    pub(crate) fn read_line(&mut self, prompt: &str) -> Result<InputLine, CliError> {
        let read = match self {
            Self::Terminal(terminal) => terminal.read_line(prompt),
            Self::Pipe => read_piped_line(&mut io::stdin().lock()).map_err(ReadlineError::Io),
        };
        Ok(read.map_err(PromptError)?)
    }

    /// Saves the history for the next session.
    pub(crate) fn close(self) {
        if let Self::Terminal(terminal) = self {
            terminal.close();
        }
    }
}

fn read_piped_line(input: &mut impl BufRead) -> io::Result<InputLine> {
    Ok(PIPED_COMMAND.read_line(input)?.map_or(InputLine::End, InputLine::Text))
}

impl LineEditor {
    fn open(history: Option<PathBuf>) -> rustyline::Result<Self> {
        let config = Config::builder()
            .max_history_size(HISTORY_LINES_MAX)?
            .history_ignore_dups(true)?
            .history_ignore_space(true)
            .auto_add_history(true)
            .completion_type(CompletionType::List)
            .build();
        let mut editor = Editor::with_config(config)?;
        if let Some(path) = &history {
            // The history file does not exist before the first session, and an unreadable one only costs the
            // history.
            if let Err(error) = editor.load_history(path)
                && path.exists()
            {
                output::print_stderr(&format!("warning: cannot read {}: {error}", path.display()));
            }
        }
        Ok(Self { editor, history })
    }

    fn read_line(&mut self, prompt: &str) -> rustyline::Result<InputLine> {
        loop {
            return match self.editor.readline(prompt) {
                Ok(line) => Ok(InputLine::Text(line)),
                Err(ReadlineError::Interrupted) => Ok(InputLine::Cancelled),
                Err(ReadlineError::Eof) => Ok(InputLine::End),
                // The terminal window was resized.
                Err(ReadlineError::Signal(_)) => continue,
                Err(error) => Err(error),
            };
        }
    }

    fn close(mut self) {
        let Some(path) = &self.history else { return };
        let created = path.parent().map_or(Ok(()), std::fs::create_dir_all);
        let saved = created.map_err(ReadlineError::Io).and_then(|()| self.editor.append_history(path));
        if let Err(error) = saved {
            output::print_stderr(&format!("warning: cannot write {}: {error}", path.display()));
        }
    }
}

/// Returns `$XDG_STATE_HOME/chinwag/FILE`, by default under `~/.local/state` (XDG base directory
/// specification).
fn history_path(file: &str) -> Option<PathBuf> {
    let absolute = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let state =
        absolute("XDG_STATE_HOME").or_else(|| absolute("HOME").map(|home| home.join(".local/state")))?;
    Some(state.join("chinwag").join(file))
}

/// The tab completer for command names and arguments.
struct WordCompleter(Box<dyn Fn(&str) -> Completions + Send>);

/// The byte offset of the word to complete, and the candidates.
type Completions = (usize, Vec<String>);

impl Completer for WordCompleter {
    type Candidate = Pair;

    fn complete(
        &self,
        line: &str,
        cursor: usize,
        _: &rustyline::Context<'_>,
    ) -> rustyline::Result<(usize, Vec<Pair>)> {
        let (start, words) = (self.0)(line.get(..cursor).unwrap_or_default());
        let pair = |word: String| {
            let separator = if word.ends_with('=') { "" } else { " " };
            Pair { replacement: format!("{word}{separator}"), display: word }
        };
        Ok((start, words.into_iter().map(pair).collect()))
    }
}

impl Hinter for WordCompleter {
    type Hint = String;
}
impl Highlighter for WordCompleter {}
impl Validator for WordCompleter {}
impl Helper for WordCompleter {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pipe_yields_lines_then_end() {
        let mut input = &b"get cart\nquit"[..];
        let mut next = || read_piped_line(&mut input).unwrap();
        assert_eq!(
            [next(), next(), next()],
            [InputLine::Text("get cart\n".to_owned()), InputLine::Text("quit".to_owned()), InputLine::End]
        );
        assert!(read_piped_line(&mut &b"\xff\n"[..]).is_err());
    }
}
