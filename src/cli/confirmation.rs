//! The question that precedes a change which cannot be undone.

use std::io::{IsTerminal as _, stdin};

use super::failure::{CliError, Diagnostic};
use super::output;

/// The operator has not confirmed a change. Nothing was changed.
#[derive(Debug, thiserror::Error)]
enum ConfirmationError {
    #[error("the change was cancelled")]
    Cancelled,
    #[error("the change needs a confirmation, but standard input is not a terminal")]
    NoTerminal,
}

impl Diagnostic for ConfirmationError {
    fn hint(&self) -> Option<String> {
        matches!(self, Self::NoTerminal)
            .then(|| "nothing was changed; to make the change, pass --yes".to_owned())
    }
}

/// Asks `question` on the terminal, and fails unless the answer is yes.
pub(crate) async fn confirm(question: &str) -> Result<(), CliError> {
    if !stdin().is_terminal() {
        return Err(ConfirmationError::NoTerminal.into());
    }
    output::print_stderr(&format!("{question} [y/N]"));
    let answer = tokio::task::spawn_blocking(|| stdin().lines().next()?.ok()).await.ok().flatten();
    let is_yes = answer.is_some_and(|answer| matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"));
    if is_yes { Ok(()) } else { Err(ConfirmationError::Cancelled.into()) }
}
