//! `chinwag watch`: prints the current values of keys, and then each change.

use std::ffi::OsString;
use std::time::Duration;

use bytes::Bytes;
use chinwag_client::{ChangeCursor, Consistency, KeyEntry, KeySelector, Watch};
use chinwag_gateway::documents::ChangesDocument;

use super::typed;
use crate::cli::connection::{BucketArgs, ConnectionArgs, OutputArgs};
use crate::cli::failure::{CliError, Exit, SignalError};
use crate::cli::output::{self, text};
use crate::cli::request::read_failed;
use crate::cli::signals::shutdown_signal;

/// Print the current values of keys, and then each change
///
/// Each line contains a key and its values, separated by tabs; a deleted key has no values. For a set, the
/// line lists the members. For a hash, the line lists the fields as FIELD=VALUE. With --json, each line is an
/// object with the fields `reset`, `listing`, `caught_up`, `entries` and `cursor`. Only JSON shows a delete that conflicts with
/// the values.
///
/// The watch continues across node restarts and reports every key that changes. If a key is written several
/// times in quick succession, the watch may report only the last value. The watch may also report a value
/// twice.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Follow one key
  chinwag watch cart

  # Follow all keys with a prefix, as JSON lines
  chinwag watch --prefix config/ --json")]
pub(crate) struct WatchCommand {
    /// Key to watch [default: all keys in the bucket]
    key: Option<OsString>,

    /// Watch all keys that start with this prefix
    #[arg(long, conflicts_with = "key")]
    prefix: Option<OsString>,

    /// Resume from the cursor that an earlier watch of the same keys printed
    #[arg(long)]
    cursor: Option<ChangeCursor>,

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

impl WatchCommand {
    pub(crate) async fn run(mut self) -> Result<Exit, CliError> {
        let client = self.bucket.apply_to(self.connection.client()?).consistency(self.consistency);
        let [key, prefix] =
            [self.key, self.prefix].map(|argument| Some(Bytes::from(argument?.into_encoded_bytes())));
        let keys = key.map_or_else(|| KeySelector::Prefix(prefix.unwrap_or_default()), KeySelector::One);
        let watch = client.watch(keys).after(self.cursor.clone().unwrap_or_default());
        let result = tokio::select! {
            biased;
            signal = shutdown_signal() => signal.map_err(|error| SignalError(error).into()),
            failed = print_all(watch, &mut self.cursor, self.output.json) => failed,
        };
        client.close().await;
        result?;
        self.cursor
            .inspect(|cursor| output::print_stderr(&format!("to resume this watch, pass --cursor {cursor}")));
        Ok(Exit::Success)
    }
}

/// Prints changes as they arrive, and stores the last printed cursor in `printed`. Once there is a cursor,
/// retryable errors are retried indefinitely.
async fn print_all(
    mut watch: Watch,
    printed: &mut Option<ChangeCursor>,
    as_json: bool,
) -> Result<(), CliError> {
    loop {
        match watch.poll(Duration::MAX).await {
            Ok(changes) => {
                if changes.is_reset && printed.is_some() {
                    output::print_stderr(
                        "warning: the changes since the cursor are unavailable; printing all current \
                         values again",
                    );
                }
                let cursor = changes.cursor.clone();
                output::print_chunk(&if as_json {
                    output::json_line(&ChangesDocument::from(changes))
                } else {
                    changes.entries.iter().map(render_entry).collect()
                })?;
                *printed = Some(cursor);
            }
            Err(error) if error.is_retryable() && printed.is_some() => {
                output::print_stderr(&format!("warning: {error}; retrying"))
            }
            Err(error) => return Err(read_failed(error)),
        }
    }
}

fn render_entry(entry: &KeyEntry) -> String {
    let mut columns = Vec::from_iter(
        [&entry.key].into_iter().chain(&entry.values()).map(|it| text::readable(it).into_owned()),
    );
    columns
        .extend(entry.collection().into_iter().flat_map(typed::value_rows).map(|(_label, element)| element));
    columns.join("\t") + "\n"
}
