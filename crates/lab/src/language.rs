//! The lab's language. `command` has the syntax tree, and `parser` builds it. `table` documents every
//! command; help, completion and the manual's reference page are derived from that table.

mod arguments;
pub(crate) mod command;
mod completion;
mod conditions;
mod help;
mod options;
mod parser;
mod permissions;
mod table;
#[cfg(test)]
mod tests;

pub use help::reference_page;
pub(crate) use parser::Parser;
pub(crate) use table::Dialect;

/// A line is not a valid command, or names an unknown node or client. The line was not executed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, serde::Serialize)]
#[error("{message}")]
pub struct SyntaxError {
    /// The description of the mistake.
    pub message: String,
    /// A remedy, such as the command's usage.
    pub hint: Option<String>,
}

impl SyntaxError {
    fn new(message: impl Into<String>) -> Self {
        Self { message: message.into(), hint: None }
    }

    /// Adds `hint`, unless the error has a more specific hint already.
    fn or_hint(self, hint: impl Into<String>) -> Self {
        Self { hint: self.hint.or_else(|| Some(hint.into())), ..self }
    }

    /// Creates the error for an unknown word, and suggests the most similar of the `known` words.
    fn unknown<'a>(what: &str, word: &str, known: impl IntoIterator<Item = &'a str>) -> Self {
        let closest = known.into_iter().map(|known| (strsim::osa_distance(word, known), known)).min();
        let similar = closest.filter(|(distance, _)| *distance <= word.len() / 3);
        Self {
            message: format!("unknown {what} `{word}`"),
            hint: similar.map(|(_, known)| format!("did you mean `{known}`?")),
        }
    }
}
