//! `chinwag list`: prints the keys of a bucket, page by page.

use std::ffi::OsString;
use std::num::NonZeroUsize;
use std::time::Duration;

use bytes::Bytes;
use chinwag_client::{Client, Consistency, PAGE_KEYS_MAX};
use chinwag_gateway::documents::JsonBytes;
use serde_json::json;
use tokio::time::Instant;

use crate::cli::connection::{BucketArgs, ConnectionArgs, OutputArgs};
use crate::cli::failure::{CliError, Exit};
use crate::cli::output::{self, text};
use crate::cli::request::read_failed;
use crate::cli::values::positive_count;

/// The interval between the progress lines of a search for conflicts, which may print no key for a long time.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// List keys in sorted order
///
/// Prints one key per line, omitting deleted keys. If too few replicas respond, prints the keys that were
/// found and exits with 4, because the list may be incomplete.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # List the keys that start with user:
  chinwag list user:

  # List the next 100 keys
  chinwag list --after user:bob --limit 100

  # List the keys whose siblings need to be merged
  chinwag list --conflicts")]
pub(crate) struct ListCommand {
    /// List only keys that start with this prefix [default: all keys]
    prefix: Option<OsString>,

    /// Alternative to the PREFIX argument, for consistency with `chinwag watch`
    #[arg(long = "prefix", value_name = "PREFIX", conflicts_with = "prefix", hide_short_help = true)]
    prefix_flag: Option<OsString>,

    /// List only keys that sort after this key
    #[arg(long, value_name = "KEY")]
    after: Option<OsString>,

    /// List only keys that have several values, or a value and a conflicting delete
    ///
    /// The nodes examine every key with the prefix. Only a bucket of kind `siblings` has such keys.
    #[arg(long)]
    conflicts: bool,

    /// Maximum number of keys to list
    #[arg(long, value_name = "COUNT", value_parser = positive_count)]
    limit: Option<NonZeroUsize>,

    /// Number of replicas of each partition that must respond: one, quorum, all, local_one, local_quorum,
    /// each_quorum, or a number
    #[arg(long, value_name = "LEVEL", default_value_t)]
    consistency: Consistency,

    #[command(flatten)]
    bucket: BucketArgs,

    #[command(flatten)]
    output: OutputArgs,

    #[command(flatten)]
    connection: ConnectionArgs,
}

impl ListCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let client = self.bucket.apply_to(self.connection.client()?).consistency(self.consistency);
        let printed = self.print_all(&client).await;
        client.close().await;
        printed
    }

    async fn print_all(self, client: &Client) -> Result<Exit, CliError> {
        let [prefix, after] = [self.prefix.or(self.prefix_flag), self.after]
            .map(|argument| Bytes::from(argument.unwrap_or_default().into_encoded_bytes()));
        let mut next = Some(after);
        let mut remaining = self.limit.map_or(usize::MAX, NonZeroUsize::get);
        let mut incomplete = None;
        let mut next_progress = Instant::now() + PROGRESS_INTERVAL;
        while let Some(after) = next.filter(|_| remaining > 0) {
            let page = client
                .list(prefix.clone())
                .after(after)
                .conflicts(self.conflicts)
                .limit(remaining.min(PAGE_KEYS_MAX))
                .await
                .map_err(read_failed)?;
            output::print_chunk(&String::from_iter(
                page.keys.iter().map(|key| key_line(key, self.output.json)),
            ))?;
            if let Some(last) =
                page.next.as_ref().filter(|_| self.conflicts && Instant::now() >= next_progress)
            {
                output::print_stderr(&format!("examined the keys up to {}", text::readable(last)));
                next_progress = Instant::now() + PROGRESS_INTERVAL;
            }
            (next, remaining, incomplete) =
                (page.next, remaining.saturating_sub(page.keys.len()), incomplete.or(page.incomplete));
        }
        let Some(reason) = incomplete else { return Ok(Exit::Success) };
        output::print_stderr(&format!("warning: the list is incomplete: {reason}"));
        Ok(Exit::Undecided)
    }
}

/// Formats one line of a listing.
pub(super) fn key_line(key: &Bytes, is_json: bool) -> String {
    if is_json {
        output::json_line(&json!({ "key": JsonBytes::from(key.clone()) }))
    } else {
        format!("{}\n", text::readable(key))
    }
}
