//! `chinwag typed`: changes counters, sets, hashes and expiry times. Also formats these values and
//! their expiry for the other commands.

use std::ffi::OsString;
use std::time::Duration;

use bytes::Bytes;
use chinwag_client::RequestError;
use chinwag_client::typed::{Expiry, Ttl, TypedOp, TypedValue};
use chinwag_gateway::documents::{OperationDocument, OperationValue};
use clap::builder::{OsStringValueParser, TypedValueParser as _};

use super::session::SessionArgs;
use super::write::print_write_result;
use crate::cli::connection::{BucketArgs, ConnectionArgs, ConsistencyArgs, OutputArgs};
use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::output::{self, text};
use crate::cli::request;

/// Change counters, sets and hashes
///
/// These commands need a bucket of kind `typed`, in which the cluster merges concurrent changes. `increment` without
/// a field and `expire` also work in a bucket of kind `register`, where they are linearizable. Use `chinwag get`, `put`
/// and `delete` to read, overwrite and delete the keys.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum TypedCommand {
    /// Add to a counter, and print its new value
    ///
    /// A counter starts at 0. All concurrent increments are counted, but in a typed bucket, two concurrent commands may
    /// print the same new value. Exit code 3 means that the increment may or may not have been applied. If you then
    /// repeat the command, the amount may be added twice.
    #[command(
        alias = "incr",
        after_long_help = "Examples:
  # Count a visit
  chinwag typed increment visits --bucket shop

  # Subtract 2 from a field of a hash
  chinwag typed increment cart -2 --field tea --bucket shop"
    )]
    Increment {
        #[command(flatten)]
        key: KeyArgument,
        /// Amount to add, which may be negative
        #[arg(default_value_t = 1, allow_negative_numbers = true)]
        amount: i64,
        /// Increment this field of a hash
        #[arg(long)]
        field: Option<OsString>,
        #[command(flatten)]
        request: TypedRequestArgs,
    },
    /// Add members to a set, and print how many were new
    ///
    /// If one client adds a member while another client concurrently removes it, the member stays in the set.
    #[command(
        alias = "sadd",
        after_long_help = "Examples:
  # Add two members
  chinwag typed add-members tags green organic --bucket shop"
    )]
    AddMembers(MemberArgs),
    /// Remove members from a set, and print how many were present
    #[command(
        alias = "srem",
        after_long_help = "Examples:
  # Remove a member
  chinwag typed remove-members tags organic --bucket shop"
    )]
    RemoveMembers(MemberArgs),
    /// Set fields of a hash, and print how many were new
    ///
    /// If several clients set the same field concurrently, the write with the latest timestamp wins.
    #[command(
        alias = "hset",
        after_long_help = "Examples:
  # Set two fields
  chinwag typed set-fields cart tea=1 note=gift --bucket shop"
    )]
    SetFields {
        #[command(flatten)]
        key: KeyArgument,
        /// Fields and their values; the first `=` ends a field's name
        #[arg(required = true, value_name = "FIELD=VALUE")]
        #[arg(value_parser = OsStringValueParser::new().try_map(|pair| parse_field(bytes(pair))))]
        fields: Vec<(Bytes, Bytes)>,
        #[command(flatten)]
        request: TypedRequestArgs,
    },
    /// Remove fields from a hash, and print how many were present
    ///
    /// If another client increments a field concurrently with its removal, that increment is discarded.
    #[command(
        alias = "hdel",
        after_long_help = "Examples:
  # Remove a field
  chinwag typed remove-fields cart note --bucket shop"
    )]
    RemoveFields {
        #[command(flatten)]
        key: KeyArgument,
        /// Fields to remove
        #[arg(required = true, value_name = "FIELD", allow_negative_numbers = true)]
        fields: Vec<OsString>,
        #[command(flatten)]
        request: TypedRequestArgs,
    },
    /// Change the time to live of a key
    ///
    /// Exits with 1 if the key does not exist.
    #[command(after_long_help = "Examples:
  # Let a key expire in 30 minutes
  chinwag typed expire cart 30m --bucket shop")]
    Expire {
        #[command(flatten)]
        key: KeyArgument,
        /// Time until the key expires, e.g. 30m, or `off` for no expiry
        #[arg(value_name = "TIME", value_parser = parse_expiry)]
        ttl: Expiry,
        #[command(flatten)]
        request: TypedRequestArgs,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct KeyArgument {
    /// Key to change
    #[arg(allow_negative_numbers = true)]
    key: OsString,
}

#[derive(Debug, clap::Args)]
pub(crate) struct MemberArgs {
    #[command(flatten)]
    key: KeyArgument,
    /// Members of the set
    #[arg(required = true, value_name = "MEMBER", allow_negative_numbers = true)]
    members: Vec<OsString>,
    #[command(flatten)]
    request: TypedRequestArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct TypedRequestArgs {
    #[command(flatten)]
    bucket: BucketArgs,
    #[command(flatten)]
    level: ConsistencyArgs,
    #[command(flatten)]
    session: SessionArgs,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// An argument of a typed operation is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TypedArgumentError {
    #[error("expected a time to live of at least 1ms, such as 30m, or `off`")]
    Ttl,
    #[error("expected FIELD=VALUE")]
    Field,
}

/// A typed operation failed. The inner error tells whether the operation may have been applied.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(super) struct TypedRequestError(#[from] RequestError);

impl Diagnostic for TypedRequestError {
    fn exit(&self) -> Exit {
        if self.0.nothing_changed() { Exit::Failed } else { Exit::Unknown }
    }

    fn hint(&self) -> Option<String> {
        if self.0.nothing_changed() {
            return request::hint(&self.0);
        }
        Some("a repeated increment may count twice; the other operations are safe to repeat".to_owned())
    }
}

impl TypedCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let all = |arguments: Vec<OsString>| arguments.into_iter().map(bytes).collect();
        let (KeyArgument { key }, operation, request) = match self {
            Self::Increment { key, amount, field, request } => {
                (key, TypedOp::Increment { field: field.map(bytes), by: amount }, request)
            }
            Self::AddMembers(MemberArgs { key, members, request }) => {
                (key, TypedOp::AddMembers(all(members)), request)
            }
            Self::RemoveMembers(MemberArgs { key, members, request }) => {
                (key, TypedOp::RemoveMembers(all(members)), request)
            }
            Self::SetFields { key, fields, request } => (key, TypedOp::SetFields(fields), request),
            Self::RemoveFields { key, fields, request } => (key, TypedOp::RemoveFields(all(fields)), request),
            Self::Expire { key, ttl, request } => (key, TypedOp::Expire(ttl, Vec::new()), request),
        };
        request.send(bytes(key), operation).await
    }
}

impl TypedRequestArgs {
    async fn send(&self, key: Bytes, operation: TypedOp) -> Result<Exit, CliError> {
        let is_expire = matches!(operation, TypedOp::Expire(..));
        let (mut requester, session_file) =
            self.session.open(self.bucket.apply_to(self.connection.client()?))?;
        let request = requester.apply(key.clone(), operation);
        let response = request.consistency(self.level.consistency).strict(self.level.strict).await;
        requester.client.close().await;
        let applied = response.map_err(TypedRequestError)?;
        session_file.save(&requester)?;
        let result = applied.integer().map_err(TypedRequestError)?;

        if self.output.json {
            print_write_result(&output::json_line(&OperationDocument {
                result: Some(OperationValue::Integer(result)),
            }))?;
        } else if !is_expire {
            print_write_result(&format!("{result}\n"))?;
        } else if result == 0 {
            output::print_stderr(&format!("{} has no value", text::readable(&key)));
        }
        Ok(if is_expire && result == 0 { Exit::NotFound } else { Exit::Success })
    }
}

fn bytes(argument: OsString) -> Bytes {
    argument.into_encoded_bytes().into()
}

/// Parses a time to live, or `off`.
pub(super) fn parse_expiry(text: &str) -> Result<Expiry, TypedArgumentError> {
    if text == "off" {
        return Ok(Expiry::Never);
    }
    let ttl = humantime::parse_duration(text).ok().filter(|ttl| ttl.as_millis() > 0);
    ttl.map(Expiry::After).ok_or(TypedArgumentError::Ttl)
}

/// Splits `FIELD=VALUE` at the first equals sign.
pub(super) fn parse_field(mut pair: Bytes) -> Result<(Bytes, Bytes), TypedArgumentError> {
    let name = pair.split_to(pair.iter().position(|&byte| byte == b'=').ok_or(TypedArgumentError::Field)?);
    Ok((name, pair.slice(1..)))
}

/// Formats the remaining time, rounded up to whole seconds.
pub(super) fn format_ttl(ttl: Ttl) -> String {
    let seconds = ttl.remaining.saturating_add(Duration::from_millis(999)).as_secs();
    humantime::format_duration(Duration::from_secs(seconds)).to_string()
}

/// Returns a label and a text for each member or field of `value`.
pub(super) fn value_rows(value: &TypedValue) -> Vec<(String, String)> {
    let row = |label: &str, bytes: &Bytes| (label.to_owned(), text::readable(bytes).into_owned());
    let field = |(name, value): (&Bytes, &Bytes)| {
        ("field".to_owned(), format!("{}={}", text::readable(name), text::readable(value)))
    };
    match value {
        TypedValue::String(string) => vec![row("value", string)],
        TypedValue::Set(members) => members.iter().map(|member| row("member", member)).collect(),
        TypedValue::Hash(fields) => fields.iter().map(field).collect(),
    }
}
