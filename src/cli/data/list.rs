//! `chinwag list`: prints the keys of a bucket, page by page.

use std::ffi::OsString;
use std::num::NonZeroUsize;

use bytes::Bytes;
use chinwag_client::{Client, Consistency, PAGE_KEYS_MAX};
use serde_json::Value as Json;

use crate::cli::connection::{BucketArgs, ConnectionArgs, OutputArgs};
use crate::cli::failure::{CliError, Exit};
use crate::cli::output::{self, text};
use crate::cli::request::read_failed;

/// List the keys that have a value, in order
///
/// One key to a line. Exits with 4, after all keys that were found, if too few members answered to be sure of them.
#[derive(Debug, clap::Args)]
pub(crate) struct ListCommand {
    /// What the keys begin with [default: anything]
    prefix: Option<OsString>,

    /// The same, as `watch` takes it
    #[arg(long = "prefix", value_name = "PREFIX", conflicts_with = "prefix")]
    prefix_flag: Option<OsString>,

    /// Begin after this key
    #[arg(long, value_name = "KEY")]
    after: Option<OsString>,

    /// End after so many keys
    #[arg(long, value_name = "COUNT")]
    limit: Option<NonZeroUsize>,

    /// How many owners of each partition must answer: one, quorum, all, or a number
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
        let line = |key: &Bytes| {
            if self.output.json {
                format!("{}\n", Json::Object(text::object_with_key(key)))
            } else {
                format!("{}\n", text::readable(key))
            }
        };
        while let Some(after) = next.filter(|_| remaining > 0) {
            let page = client
                .list(prefix.clone())
                .after(after)
                .limit(remaining.min(PAGE_KEYS_MAX))
                .await
                .map_err(read_failed)?;
            output::print_chunk(&String::from_iter(page.keys.iter().map(line)))?;
            (next, remaining, incomplete) =
                (page.next, remaining.saturating_sub(page.keys.len()), incomplete.or(page.incomplete));
        }
        let Some(reason) = incomplete else { return Ok(Exit::Success) };
        output::print_stderr(&format!("warning: the list is incomplete: {reason}"));
        Ok(Exit::Undecided)
    }
}
