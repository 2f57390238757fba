//! `chinwag auth`: credentials, roles and the cluster secret.

mod credential;
pub(crate) mod identity;
mod role;
pub(crate) mod secret;

use chinwag_client::auth::{AccessPolicy, PolicyChangeReport};
use chinwag_client::{Client, RequestError};

use crate::cli::connection::{ConnectionArgs, OutputArgs};
use crate::cli::failure::{CliError, Exit};
use crate::cli::request::{admin_failed, read_failed};
use crate::cli::{block_on, output};

/// Manage credentials, roles and the cluster secret
#[derive(Debug, clap::Subcommand)]
pub(crate) enum AuthCommand {
    #[command(subcommand)]
    Credential(credential::CredentialCommand),
    #[command(subcommand)]
    Role(role::RoleCommand),
    #[command(subcommand)]
    Secret(secret::SecretCommand),
}

impl AuthCommand {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        match self {
            Self::Credential(command) => block_on(command.run()),
            Self::Role(command) => block_on(command.run()),
            Self::Secret(command) => command.run(),
        }
    }
}

/// The flags of the commands that read or change roles and credentials.
#[derive(Debug, clap::Args)]
pub(crate) struct PolicyArgs {
    #[command(flatten)]
    output: OutputArgs,

    #[command(flatten)]
    connection: ConnectionArgs,
}

impl PolicyArgs {
    async fn with_client<T>(&self, request: impl AsyncFnOnce(&Client) -> T) -> Result<T, CliError> {
        let client = self.connection.client()?;
        let response = request(&client).await;
        client.close().await;
        Ok(response)
    }

    async fn read(&self) -> Result<AccessPolicy, CliError> {
        self.with_client(async |client| client.admin().access_policy().await).await?.map_err(read_failed)
    }

    /// Sends a change, and prints `summary` if it succeeds. The outcome is undecided if a node has not confirmed
    /// the change, because that node may still grant the previous access.
    async fn change(
        &self,
        summary: String,
        request: impl AsyncFnOnce(&Client) -> Result<PolicyChangeReport, RequestError>,
    ) -> Result<Exit, CliError> {
        let report = self.with_client(request).await?.map_err(admin_failed)?;
        warn_if_unconfirmed(&report);
        if self.output.json {
            output::print_json(&report)?;
        } else {
            output::print(&format!("{summary}\n"))?;
        }
        Ok(if report.unconfirmed_nodes.is_empty() { Exit::Success } else { Exit::Undecided })
    }
}

fn warn_if_unconfirmed(PolicyChangeReport { unconfirmed_nodes }: &PolicyChangeReport) {
    if !unconfirmed_nodes.is_empty() {
        output::print_stderr(&format!(
            "warning: these nodes have not confirmed the change: {}\n\
             hint: a node applies the change when it becomes reachable; a running node and its gateways use \
             the previous roles and credentials until then",
            unconfirmed_nodes.join(", ")
        ));
    }
}
