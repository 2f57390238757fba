//! `chinwag auth credential`: the named, revocable identities of clients.

use std::time::{Duration, SystemTime};

use chinwag_client::RequestError;
use chinwag_client::auth::{AccessToken, CredentialInfo, CredentialKind, CredentialSettings};
use chinwag_gateway::documents::{CreatedCredential, CredentialList};
use chinwag_node::WallClock;
use chinwag_node::runtime::SystemClock;
use serde_json::{Value as Json, json};

use super::{PolicyArgs, warn_if_unconfirmed};
use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::output;
use crate::cli::output::table::{Align, table};
use crate::cli::request::admin_failed;

/// The last millisecond that RFC 3339 can express, at the end of the year 9999.
const TIME_MAX_MS: u64 = 253_402_300_799_999;

/// Create, list and revoke the credentials of clients
#[derive(Debug, clap::Subcommand)]
pub(crate) enum CredentialCommand {
    /// Create a credential and print its token
    ///
    /// The token works with --token-file, as an HTTP bearer token and as a Redis password. The cluster stores only
    /// hashes of the token, so it cannot print the token again.
    #[command(after_long_help = "Examples:
  # Create a token for an application
  chinwag auth credential create shop-eu --role shop --expires 90d > shop.token

  # Accept client certificates with the common name alice
  chinwag auth credential create alice --role admin --certificate")]
    Create(CreateCommand),
    /// List the credentials with their roles and status
    #[command(after_long_help = "Examples:
  # List all credentials, including expired and revoked ones
  chinwag auth credential list")]
    List(PolicyArgs),
    /// Revoke a credential, and close its connections
    ///
    /// A revocation cannot be undone. The command returns when all reachable nodes reject the credential. If
    /// any nodes have not confirmed the revocation, the command names them and exits with 4.
    #[command(after_long_help = "Examples:
  # Revoke a leaked token
  chinwag auth credential revoke shop-eu")]
    Revoke {
        /// Credential to revoke
        name: String,

        #[command(flatten)]
        policy: PolicyArgs,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct CreateCommand {
    /// Credential name: 1 to 64 letters, digits, `.`, `_` or `-`
    name: String,

    /// Roles, separated by commas: admin, read-write, read-only, monitor, or your own
    #[arg(long, value_name = "NAME", value_delimiter = ',', required = true)]
    role: Vec<String>,

    /// Lifetime of the credential, from 1s to 100y [default: unlimited]
    #[arg(long, value_name = "TIME", value_parser = parse_lifetime)]
    expires: Option<Duration>,

    /// Create no token, and accept client certificates whose common name is NAME
    #[arg(long)]
    certificate: bool,

    #[command(flatten)]
    policy: PolicyArgs,
}

#[derive(Debug, thiserror::Error)]
#[error("expected a duration from 1s to 100y, such as 30d")]
struct ParseLifetimeError;

fn parse_lifetime(text: &str) -> Result<Duration, ParseLifetimeError> {
    let lifetime = humantime::parse_duration(text).ok();
    lifetime
        .filter(|duration| (1..=100 * 366 * 86_400).contains(&duration.as_secs()))
        .ok_or(ParseLifetimeError)
}

/// A credential may have been created, but its token was not printed.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct CreationUnknown(RequestError);

impl Diagnostic for CreationUnknown {
    fn exit(&self) -> Exit {
        Exit::Unknown
    }

    fn hint(&self) -> Option<String> {
        Some("run the command again; if it reports that the credential exists, revoke it first".to_owned())
    }
}

impl CredentialCommand {
    pub(super) async fn run(self) -> Result<Exit, CliError> {
        match self {
            Self::Create(command) => command.run().await.map(|()| Exit::Success),
            Self::List(policy) => list(&policy).await.map(|()| Exit::Success),
            Self::Revoke { name, policy } => {
                let summary = format!("revoked credential {name}");
                policy.change(summary, async |client| client.admin().revoke_credential(&name).await).await
            }
        }
    }
}

impl CreateCommand {
    async fn run(self) -> Result<(), CliError> {
        let Self { name, role, expires, certificate, policy } = self;
        let settings =
            CredentialSettings { name: name.clone(), roles: role.into_iter().collect(), lifetime: expires };
        let kind = if certificate { CredentialKind::Certificate } else { CredentialKind::Token };
        let created =
            policy.with_client(async |client| client.admin().create_credential(settings, kind).await).await?;
        let (token, report) = created.map_err(|error| {
            if error.nothing_changed() { admin_failed(error) } else { CreationUnknown(error).into() }
        })?;
        warn_if_unconfirmed(&report);
        let token = token.as_ref().map(AccessToken::expose);
        if policy.output.json {
            return output::print_json(&CreatedCredential { token, report });
        }
        output::print_stderr(&format!("created credential {name}"));
        token.map_or(Ok(()), |token| output::print(&format!("{token}\n")))
    }
}

async fn list(policy: &PolicyArgs) -> Result<(), CliError> {
    let now_ms = SystemClock.now().as_millis().try_into().unwrap_or(u64::MAX);
    let credentials: Vec<_> = policy.read().await?.credentials(now_ms).collect();
    if policy.output.json {
        return output::print_json(&CredentialList { credentials });
    }
    let word = |value: Json| value.as_str().unwrap_or_default().to_owned();
    let row = |credential: CredentialInfo| {
        vec![
            credential.name,
            word(json!(credential.kind)),
            word(json!(credential.status)),
            credential.expires_at_ms.map_or_else(|| "never".to_owned(), format_time),
            credential.roles.join(","),
        ]
    };
    let headings = ["name", "kind", "status", "expires", "roles"].map(|heading| (heading, Align::Left));
    output::print(&table(&headings, &Vec::from_iter(credentials.into_iter().map(row))))
}

fn format_time(unix_ms: u64) -> String {
    let time = SystemTime::UNIX_EPOCH + Duration::from_millis(unix_ms.min(TIME_MAX_MS));
    humantime::format_rfc3339_seconds(time).to_string()
}
