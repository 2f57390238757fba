//! `chinwag put` and `chinwag delete`: write a version of a key, and print the resulting causal context.

use std::ffi::{OsStr, OsString};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt as _;

use bytes::Bytes;
use chinwag_client::typed::Expiry;
use chinwag_client::{Context, OperationId, PutResult};
use chinwag_gateway::documents::WriteDocument;
use chinwag_protocol::codec::MESSAGE_BYTES_MAX;
use chinwag_text::input::InputLimit;
use chinwag_text::shell;

use super::delete_prefix::PrefixDelete;
use super::register;
use super::session::{Requester, SessionArgs, SessionFile};
use super::typed::parse_expiry;
use crate::cli::connection::{BucketArgs, ConnectionArgs, ConsistencyArgs, OutputArgs};
use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::output::table::fields;
use crate::cli::output::{self, text};
use crate::cli::request::write_failed;

/// Write a value to a key
///
/// With --context, the new value replaces the siblings that were read with that context. Without --context,
/// any existing values are kept, and the new value is added as their sibling.
///
/// Contexts apply only to buckets of kind `siblings`. In an `lww`, `typed` or `register` bucket, the new
/// value replaces the existing value. Writing a register needs a majority of its replicas regardless of the
/// consistency level.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Write a new key
  chinwag put cart tea

  # Replace the value, with the context that `chinwag get cart` printed
  chinwag put cart 'tea, milk' --context $CONTEXT

  # Write a value that expires after 30 minutes
  chinwag put coupon TEA10 --ttl 30m

  # Store the contents of a file
  chinwag put logo - --bucket images < logo.png")]
pub(crate) struct PutCommand {
    /// Key to write
    #[arg(allow_negative_numbers = true)]
    key: OsString,

    /// Value to write, or `-` to read it verbatim from standard input
    #[arg(allow_negative_numbers = true)]
    value: OsString,

    /// Causal context printed by an earlier get or put; identifies the values to replace
    #[arg(long, value_name = "TOKEN")]
    context: Option<Context>,

    /// Time to live, e.g. 30m, or `off` [default: the bucket's]
    ///
    /// With `off`, the value never expires. Without this flag, the bucket's `ttl` setting applies.
    #[arg(long, value_name = "TIME", value_parser = parse_expiry, conflicts_with = "operation")]
    ttl: Option<Expiry>,

    #[command(flatten)]
    common: WriteArgs,
}

/// Delete a key, or all keys with a prefix
///
/// Deletes the values that were read with the given --context. Values written later or concurrently are kept.
/// Contexts apply only to buckets of kind `siblings`. In an `lww`, `typed` or `register` bucket, the command
/// deletes the current value.
///
/// With --prefix, the command prints how many keys it has found, and asks. It then reads and deletes each key with
/// strict quorums. The command is safe to repeat. Deleted values stay in the nodes' files for a time; `chinwag cluster
/// erase` removes them.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Delete a key, with the context that `chinwag get cart` printed
  chinwag delete cart --context $CONTEXT

  # Delete a key in an lww, typed or register bucket
  chinwag delete alice --bucket profiles

  # Delete all keys of one user
  chinwag delete --prefix user:42/ --bucket profiles")]
pub(crate) struct DeleteCommand {
    /// Key to delete
    #[arg(allow_negative_numbers = true, required_unless_present = "prefix")]
    key: Option<OsString>,

    /// Delete all keys that start with this prefix
    #[arg(long, conflicts_with_all = ["key", "context", "operation", "session"])]
    prefix: Option<OsString>,

    /// With --prefix, list the keys and delete nothing
    #[arg(long, requires = "prefix", conflicts_with = "key")]
    dry_run: bool,

    /// With --prefix, do not ask for confirmation
    #[arg(long, requires = "prefix", conflicts_with_all = ["key", "dry_run"])]
    yes: bool,

    /// Causal context printed by an earlier get or put; required in a `siblings` bucket
    #[arg(long, value_name = "TOKEN")]
    context: Option<Context>,

    #[command(flatten)]
    common: WriteArgs,
}

#[derive(Debug, clap::Args)]
struct WriteArgs {
    #[command(flatten)]
    bucket: BucketArgs,

    #[command(flatten)]
    level: ConsistencyArgs,

    #[command(flatten)]
    session: SessionArgs,

    /// Retry the register operation with this ID after an unknown outcome; it is applied at most once
    ///
    /// If a register write fails with "outcome unknown" (exit code 3), the error includes an operation ID.
    /// Repeat the same command with that ID. If the first attempt was applied, the write is not applied
    /// again.
    #[arg(long, value_name = "ID", conflicts_with = "context", hide_short_help = true)]
    operation: Option<OperationId>,

    #[command(flatten)]
    output: OutputArgs,

    #[command(flatten)]
    connection: ConnectionArgs,
}

/// A write was not sent, or its result could not be printed.
#[derive(Debug, thiserror::Error)]
enum WriteCommandError {
    /// A delete was given no context. Nothing was changed.
    #[error("deleting a key in a siblings bucket requires a causal context")]
    ContextMissing {
        /// The key, for the `chinwag get` command in the hint.
        key: Bytes,
    },
    /// A context was given in an `lww` or `register` bucket. Nothing was changed.
    #[error("the bucket does not keep siblings, so it accepts no causal context")]
    ContextUnsupported,
    /// The value could not be read. Nothing was sent.
    #[error("cannot read the value from standard input: {0}")]
    Input(#[source] io::Error),
    /// The write succeeded, but its result could not be printed.
    #[error("the write succeeded, but its result cannot be printed: {0}")]
    PrintFailed(#[source] io::Error),
}

impl Diagnostic for WriteCommandError {
    fn exit(&self) -> Exit {
        if let Self::PrintFailed(_) = self { Exit::Unknown } else { Exit::Failed }
    }

    fn hint(&self) -> Option<String> {
        match self {
            Self::ContextMissing { key } => Some(format!(
                "run `chinwag get {}{}` in the same bucket, and pass the printed context with --context",
                if key.starts_with(b"-") { "-- " } else { "" },
                shell::quote(OsStr::from_bytes(key))
            )),
            Self::ContextUnsupported => Some("omit --context".to_owned()),
            Self::Input(_) | Self::PrintFailed(_) => None,
        }
    }
}

impl PutCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let key = Bytes::from(self.key.into_encoded_bytes());
        self.common.write(key, Some(value_of(self.value)?), self.context, self.ttl).await
    }
}

impl DeleteCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let Self { key, prefix, dry_run, yes, context, common } = self;
        let Some(prefix) = prefix else {
            return common
                .write(key.unwrap_or_default().into_encoded_bytes().into(), None, context, None)
                .await;
        };
        let client =
            common.bucket.apply_to(common.connection.client()?).consistency(common.level.consistency);
        let delete = PrefixDelete {
            prefix: prefix.into_encoded_bytes().into(),
            dry_run,
            yes,
            json: common.output.json,
        };
        let exit = Box::pin(delete.run(&client)).await;
        client.close().await;
        exit
    }
}

impl WriteArgs {
    /// Puts `value`, or deletes the key if `value` is `None`.
    async fn write(
        &self,
        key: Bytes,
        value: Option<Bytes>,
        context: Option<Context>,
        expiry: Option<Expiry>,
    ) -> Result<Exit, CliError> {
        let (mut requester, session_file) =
            self.session.open(self.bucket.apply_to(self.connection.client()?))?;
        let kind = requester.client.bucket_kind().await.map_err(write_failed)?;
        if context.is_some() && !kind.has_siblings() {
            return Err(WriteCommandError::ContextUnsupported.into());
        }
        if kind.has_registers() || self.operation.is_some() {
            return self.write_register(requester, session_file, key, value, expiry).await;
        }
        if kind.has_siblings() && value.is_none() && context.is_none() {
            return Err(WriteCommandError::ContextMissing { key }.into());
        }
        let put = requester.put_or_delete(key.clone(), value, context);
        let put = if let Some(expiry) = expiry { put.expiry(expiry) } else { put };
        let response = put.consistency(self.level.consistency).strict(self.level.strict).await;
        requester.client.close().await;
        let put_result = response.map_err(write_failed)?;
        session_file.save(&requester)?;
        print_result(&key, &put_result, &self.output)
    }

    async fn write_register(
        &self,
        mut requester: Requester,
        session_file: SessionFile,
        key: Bytes,
        value: Option<Bytes>,
        expiry: Option<Expiry>,
    ) -> Result<Exit, CliError> {
        let mut change =
            requester.change_register(key.clone(), value).expiry(expiry.unwrap_or(Expiry::Never));
        if let Some(id) = self.operation {
            change = change.repeating(id);
        }
        let changed = change.await;
        requester.client.close().await;
        if changed.is_ok() {
            session_file.save(&requester)?;
        }
        register::print_change(&key, changed, &self.output)
    }
}

/// Returns the value that an argument denotes: its own bytes, or standard input for `-`.
pub(crate) fn value_of(argument: OsString) -> Result<Bytes, CliError> {
    Ok(if argument == "-" { read_value(io::stdin().lock())? } else { argument.into_encoded_bytes().into() })
}

/// Reads all of `input`. Fails if it is larger than a request can carry.
fn read_value(input: impl Read) -> Result<Bytes, WriteCommandError> {
    let limit = InputLimit::new("a value", MESSAGE_BYTES_MAX as u64, "split the value over several keys");
    Ok(limit.stream(input).into_bytes().map_err(WriteCommandError::Input)?.into())
}

fn print_result(key: &Bytes, put_result: &PutResult, format: &OutputArgs) -> Result<Exit, CliError> {
    let text = if format.json {
        output::json_line(&WriteDocument::new(key.clone(), put_result.clone()))
    } else {
        render(put_result)
    };
    print_write_result(&text)
}

/// Prints the result of a write that succeeded.
pub(crate) fn print_write_result(text: &str) -> Result<Exit, CliError> {
    output::try_print(text).map_err(WriteCommandError::PrintFailed)?;
    Ok(Exit::Success)
}

fn render(put_result: &PutResult) -> String {
    let mut rows = vec![("dot", text::dot(put_result.dot)), ("replicas", put_result.replicas.join(", "))];
    rows.extend(
        put_result.sibling_count.filter(|&count| count > 1).map(|count| ("siblings", count.to_string())),
    );
    if !put_result.context.is_empty() {
        rows.push(("context", put_result.context.to_string()));
    }
    fields(&rows)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use serde_json::json;

    use super::*;

    fn put_result() -> PutResult {
        PutResult::new("Y29udGV4dA".parse().unwrap(), (0xab, 7), vec!["a".to_owned(), "c".to_owned()])
    }

    #[test]
    fn put_result_renders_as_text_and_json() {
        assert_eq!(
            render(&put_result()),
            "dot       00000000000000ab:7\nreplicas  a, c\ncontext   Y29udGV4dA\n"
        );
        let expected = json!({
            "key": "cart", "dot": "00000000000000ab:7", "replicas": ["a", "c"], "context": "Y29udGV4dA",
        });
        assert_eq!(json!(WriteDocument::new("cart".into(), put_result())), expected);
    }

    #[test]
    fn oversized_input_is_rejected() {
        let largest = vec![b'x'; MESSAGE_BYTES_MAX];
        assert_eq!(read_value(largest.as_slice()).unwrap().len(), MESSAGE_BYTES_MAX);
        assert_matches!(read_value(largest.chain(&b"y"[..])), Err(WriteCommandError::Input(_)));
    }
}
