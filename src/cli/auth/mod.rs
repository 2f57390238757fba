//! `chinwag auth`: the cluster secret and the bearer tokens of the HTTP API.

pub(crate) mod secret;
mod token;

use crate::cli::failure::{CliError, Exit};

/// Manage the cluster secret and HTTP bearer tokens
#[derive(Debug, clap::Subcommand)]
pub(crate) enum AuthCommand {
    #[command(subcommand)]
    Secret(secret::SecretCommand),
    #[command(subcommand)]
    Token(token::TokenCommand),
}

impl AuthCommand {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        match self {
            Self::Secret(command) => command.run(),
            Self::Token(command) => command.run(),
        }
    }
}
