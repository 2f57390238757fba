//! `chinwag register`: conditional writes in a bucket of kind `register`.

use std::ffi::OsString;

use bytes::Bytes;
use chinwag_client::{
    Expectation, OperationId, RegisterError, RegisterVersion, RequestError, VersionedValue,
};
use chinwag_gateway::documents::{JsonBytes, KeyDocument};
use clap::ArgGroup;
use serde::Serialize;

use super::lock::LockCommand;
use super::session::SessionArgs;
use super::typed::format_ttl;
use super::write::{print_write_result, value_of};
use crate::cli::block_on;
use crate::cli::connection::{BucketArgs, ConnectionArgs, OutputArgs};
use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::output::table::fields;
use crate::cli::output::{self, text};
use crate::cli::request::hint;

/// Use compare-and-set and locks on linearizable registers
///
/// A register is a key in a bucket of kind `register`. To read, overwrite or delete a register, use
/// `chinwag get`, `chinwag put` and `chinwag delete`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum RegisterCommand {
    Cas(CasCommand),
    Resolve(ResolveCommand),
    Lock(LockCommand),
}

impl RegisterCommand {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        match self {
            Self::Cas(command) => block_on(command.run()),
            Self::Resolve(command) => block_on(command.run()),
            Self::Lock(command) => block_on(command.run()),
        }
    }
}

/// Write a register only if it has the expected value or version (compare-and-set)
///
/// On success, prints the new version. On a mismatch, leaves the register unchanged, prints its current
/// value, and exits with 5.
#[derive(Debug, clap::Args)]
#[command(group = ArgGroup::new("expect").required(true))]
#[command(after_long_help = "Examples:
  # Claim a key that has no value
  chinwag register cas leader alice --if-absent --bucket config

  # Change the value, unless another client has changed it
  chinwag register cas leader bob --if-value alice --bucket config")]
pub(crate) struct CasCommand {
    /// Succeed only if the register has no value
    #[arg(long, group = "expect")]
    if_absent: bool,

    /// Succeed only if the register has this value
    #[arg(long, value_name = "VALUE", group = "expect", allow_negative_numbers = true)]
    if_value: Option<OsString>,

    /// Succeed only if the register has this version
    #[arg(long, value_name = "VERSION", group = "expect")]
    if_version: Option<RegisterVersion>,

    /// Delete the register instead of writing a value
    #[arg(long, conflicts_with = "value")]
    delete: bool,

    /// Retry the operation with this ID after an unknown outcome; it is applied at most once
    ///
    /// If a register write fails with "outcome unknown" (exit code 3), the error includes an operation ID.
    /// Repeat the same command with that ID. If the first attempt was applied, the write is not applied
    /// again.
    #[arg(long, value_name = "ID")]
    operation: Option<OperationId>,

    #[command(flatten)]
    session: SessionArgs,

    #[command(flatten)]
    register: RegisterArgs,

    /// Value to write, or `-` to read it verbatim from standard input
    #[arg(allow_negative_numbers = true, required_unless_present = "delete", help_heading = None)]
    value: Option<OsString>,
}

/// Determine whether a register write with an unknown outcome was applied
///
/// If the write was applied, prints its version. Otherwise exits with 5, and guarantees that the write will
/// never be applied.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Check a write that exited with 3, with the ID from its error message
  chinwag register resolve leader $OPERATION --bucket config")]
pub(crate) struct ResolveCommand {
    #[command(flatten)]
    register: RegisterArgs,

    /// Operation ID from the "outcome unknown" error
    #[arg(help_heading = None, hide_short_help = true)]
    operation: String,
}

#[derive(Debug, clap::Args)]
struct RegisterArgs {
    /// Key of the register
    #[arg(allow_negative_numbers = true)]
    key: OsString,

    #[command(flatten)]
    bucket: BucketArgs,

    #[command(flatten)]
    output: OutputArgs,

    #[command(flatten)]
    connection: ConnectionArgs,
}

/// `chinwag register resolve` failed, so the outcome of the change is still unknown.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct UnresolvedError(RequestError);

impl Diagnostic for UnresolvedError {
    fn exit(&self) -> Exit {
        Exit::Unknown
    }

    fn hint(&self) -> Option<String> {
        hint(&self.0)
    }
}

impl Diagnostic for chinwag_client::OperationIdError {}

impl Diagnostic for RegisterError {
    fn exit(&self) -> Exit {
        match self {
            Self::Mismatch { .. } => Exit::Violation,
            Self::NotApplied(_) => Exit::Failed,
            Self::Unknown { .. } => Exit::Unknown,
        }
    }

    fn hint(&self) -> Option<String> {
        match self {
            Self::Mismatch { current } => {
                Some(format!("the register holds {}", describe_value(current.as_ref())))
            }
            Self::NotApplied(error) => hint(error),
            Self::Unknown { id, .. } => Some(format!(
                "run the command again with --operation {id}, or find out the outcome with `chinwag \
                 register resolve KEY {id}` in the same bucket"
            )),
        }
    }
}

impl RegisterArgs {
    fn key(&self) -> Bytes {
        Bytes::copy_from_slice(self.key.as_encoded_bytes())
    }

    fn client(&self) -> Result<chinwag_client::Client, CliError> {
        Ok(self.bucket.apply_to(self.connection.client()?))
    }
}

impl CasCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let by_value = self.if_value.map(|value| Expectation::Value(value.into_encoded_bytes().into()));
        let expect =
            by_value.unwrap_or_else(|| self.if_version.map_or(Expectation::Absent, Expectation::Version));
        let key = self.register.key();
        let value = self.value.map(value_of).transpose()?;
        let (mut requester, session_file) = self.session.open(self.register.client()?)?;
        let mut change = requester.change_register(key.clone(), value).expecting(expect);
        if let Some(id) = self.operation {
            change = change.repeating(id);
        }
        let changed = change.await;
        requester.client.close().await;
        if matches!(changed, Ok(_) | Err(RegisterError::Mismatch { .. })) {
            session_file.save(&requester)?;
        }
        print_change(&key, changed, &self.register.output)
    }
}

impl ResolveCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let id = self.operation.parse()?;
        let client = self.register.client()?;
        let key = self.register.key();
        let resolved = client.resolve(key.clone(), id).await;
        client.close().await;
        match resolved.map_err(UnresolvedError)? {
            Some(version) => {
                output::print_stderr("the operation was applied");
                return print_change(&key, Ok(version), &self.register.output);
            }
            None if self.register.output.json => {
                output::print_json(&RegisterChangeDocument::new(&key, Some(false)))?
            }
            None => output::print_stderr("the operation was not applied, and never will be"),
        }
        Ok(Exit::Violation)
    }
}

/// Prints the result of reading a register, and returns the matching exit status.
pub(crate) fn print_read(
    key: &Bytes,
    found: Option<&VersionedValue>,
    raw: bool,
    format: &OutputArgs,
) -> Result<Exit, CliError> {
    match found {
        _ if format.json => output::print_json(&KeyDocument::from_register(key.clone(), found.cloned()))?,
        Some(versioned) if raw => output::print_bytes(&versioned.value)?,
        _ => print_value(key, found)?,
    }
    Ok(if found.is_some() { Exit::Success } else { Exit::NotFound })
}

/// Prints the result of a register change, and returns the matching exit status.
pub(crate) fn print_change(
    key: &Bytes,
    result: Result<RegisterVersion, RegisterError>,
    format: &OutputArgs,
) -> Result<Exit, CliError> {
    let mut document = RegisterChangeDocument::new(key, Some(result.is_ok()));
    match result {
        Ok(version) if format.json => {
            document.version = Some(version);
            print_write_result(&output::json_line(&document))
        }
        Ok(version) => print_write_result(&fields(&[("version", version.to_string())])),
        Err(RegisterError::Mismatch { current }) if format.json => {
            (document.value, document.version) =
                current.map(|current| (current.value.into(), current.version)).unzip();
            output::print_json(&document).map(|()| Exit::Violation)
        }
        Err(RegisterError::Mismatch { current }) => {
            output::print_stderr("compare-and-set mismatch: the register was not changed");
            print_value(key, current.as_ref()).map(|()| Exit::Violation)
        }
        Err(error @ RegisterError::Unknown { id, .. }) if format.json => {
            document.applied = None;
            document.operation = Some(id.to_string());
            output::print_json(&document).ok();
            Err(error.into())
        }
        Err(error) => Err(error.into()),
    }
}

/// Formats a register's value and version for use within a line.
pub(crate) fn describe_value(current: Option<&VersionedValue>) -> String {
    current.map_or_else(
        || "no value".to_owned(),
        |versioned| format!("{} (version {})", text::readable(&versioned.value), versioned.version),
    )
}

fn print_value(key: &[u8], current: Option<&VersionedValue>) -> Result<(), CliError> {
    let Some(VersionedValue { value, version, ttl }) = current else {
        output::print_stderr(&format!("{} has no value", text::readable(key)));
        return Ok(());
    };
    let mut rows = vec![("value", text::readable(value).into_owned()), ("version", version.to_string())];
    rows.extend(ttl.map(|ttl| ("ttl", format_ttl(ttl))));
    output::print(&fields(&rows))
}

/// The JSON output of a register change.
#[derive(Serialize)]
struct RegisterChangeDocument {
    key: JsonBytes,
    /// `None` if the outcome is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    applied: Option<bool>,
    /// The current value, after a mismatch.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<JsonBytes>,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<RegisterVersion>,
    /// The id with which an unknown outcome can be resolved.
    #[serde(skip_serializing_if = "Option::is_none")]
    operation: Option<String>,
}

impl RegisterChangeDocument {
    fn new(key: &Bytes, applied: Option<bool>) -> Self {
        Self { key: key.clone().into(), applied, value: None, version: None, operation: None }
    }
}
