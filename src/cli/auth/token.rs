//! `chinwag auth token`: the bearer tokens that grant access to the HTTP API.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use chinwag_gateway::{BearerTokenKey, TokenGrant};
use chinwag_node::WallClock;
use chinwag_node::runtime::SystemClock;

use super::secret;
use crate::cli::failure::{CliError, Exit};
use crate::cli::output;

/// Sign bearer tokens offline, without a credential
#[derive(Debug, clap::Subcommand)]
pub(crate) enum TokenCommand {
    /// Sign a bearer token and print it
    ///
    /// The token is signed with the cluster secret, without contacting the cluster. All of the cluster's
    /// gateways accept it until it expires. Such a token cannot be listed or revoked, and is not accepted with
    /// `--tls-mode require`. Prefer `chinwag auth credential create`.
    #[command(after_long_help = "Examples:
  # Allow reads of one bucket for a week
  chinwag auth token new --read-only --bucket carts --expires 7d")]
    New {
        /// Allow only read requests
        #[arg(long)]
        read_only: bool,

        /// Allow access only to the keys of these buckets [default: all buckets, status and metrics]
        #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = clap::builder::NonEmptyStringValueParser::new())]
        bucket: Vec<String>,

        /// Lifetime of the token, from 1s to 100y
        #[arg(long, value_name = "TIME", default_value = "30d", value_parser = parse_lifetime)]
        expires: Duration,

        /// Path to the cluster secret file
        #[arg(long, value_name = "FILE", env = "CHINWAG_SECRET", default_value = "cluster.secret")]
        secret: PathBuf,
    },
}

#[derive(Debug, thiserror::Error)]
#[error("expected a duration from 1s to 100y, such as 30d")]
pub(super) struct ParseLifetimeError;

pub(super) fn parse_lifetime(text: &str) -> Result<Duration, ParseLifetimeError> {
    let lifetime = humantime::parse_duration(text).ok();
    lifetime
        .filter(|duration| (1..=100 * 366 * 86_400).contains(&duration.as_secs()))
        .ok_or(ParseLifetimeError)
}

impl TokenCommand {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        let Self::New { read_only, bucket, expires, secret } = self;
        let expires_at = SystemClock.now() + expires;
        let grant =
            TokenGrant { expires_secs: expires_at.as_secs(), is_read_only: read_only, buckets: bucket };
        output::print(&format!("{}\n", BearerTokenKey::new(&secret::read(&secret)?).sign(&grant)))?;
        output::print_stderr(&format!(
            "the token expires at {}",
            humantime::format_rfc3339_seconds(SystemTime::UNIX_EPOCH + expires_at)
        ));
        Ok(Exit::Success)
    }
}
