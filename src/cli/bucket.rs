//! `chinwag bucket`: creates, changes, lists, copies and deletes the buckets of a running cluster.

mod copy;

use std::time::Duration;

use chinwag_client::admin::{BucketKind, BucketSettings};
use chinwag_client::{Client, RequestError};
use chinwag_gateway::documents::BucketList;
use clap::builder::{PossibleValuesParser, TypedValueParser};

use crate::cli::connection::{ConnectionArgs, OutputArgs};
use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::output;
use crate::cli::output::table::{Align, table};
use crate::cli::request::admin_failed;

/// Create, configure, copy and delete buckets
///
/// A bucket is a group of keys that share a kind, a replication factor and limits.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum BucketCommand {
    /// Create a bucket
    ///
    /// A bucket's kind and replication factor cannot be changed later.
    #[command(after_long_help = "Examples:
  # Create a last-writer-wins bucket whose values expire after an hour
  chinwag bucket create cache --kind lww --ttl 1h

  # Create a bucket of linearizable registers
  chinwag bucket create config --kind register")]
    Create {
        /// How concurrent writes are handled: `siblings` keeps all of them, `lww` keeps the last one
        /// (last-writer-wins), `typed` merges counters, sets and hashes, and `register` makes each key
        /// linearizable [default: siblings]
        #[arg(long, value_parser = bucket_kind_parser())]
        kind: Option<BucketKind>,
        /// Replication factor, from 1 to 15 [default: the cluster's replication factor]
        #[arg(long)]
        n: Option<u8>,
        #[command(flatten)]
        limits: BucketLimitArgs,
        #[command(flatten)]
        request: BucketRequestArgs,
    },
    /// Change a bucket's limits
    ///
    /// The new limits apply to future writes. Limits that are not specified keep their current values.
    #[command(after_long_help = "Examples:
  # Keep future values for a day
  chinwag bucket set cache --ttl 1d")]
    Set {
        #[command(flatten)]
        limits: BucketLimitArgs,
        #[command(flatten)]
        request: BucketRequestArgs,
    },
    /// List all buckets and their settings
    #[command(after_long_help = "Examples:
  # Show all buckets
  chinwag bucket list")]
    #[command(alias = "ls")]
    List(BucketRequestArgs),
    Copy(copy::CopyBucketCommand),
    /// Delete a bucket and all its keys
    ///
    /// Each node removes the bucket's data in the background; a node that is down removes the data when it
    /// returns. The name can be used for a new, empty bucket at once. The bucket `default` cannot be deleted.
    #[command(after_long_help = "Examples:
  # Delete a bucket permanently
  chinwag bucket delete cache --yes")]
    Delete {
        /// Bucket name
        name: String,
        /// Confirm the deletion, which cannot be undone
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        request: BucketRequestArgs,
    },
}

#[derive(Debug, thiserror::Error)]
#[error("deleting bucket {0:?} would permanently delete all its keys")]
struct UnconfirmedDeleteError(String);

impl Diagnostic for UnconfirmedDeleteError {
    fn hint(&self) -> Option<String> {
        Some("pass --yes to confirm".to_owned())
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct BucketLimitArgs {
    /// Bucket name: 1 to 64 letters, digits, `.`, `_` or `-`
    name: String,
    /// Time after a write at which its value expires, e.g. 1h, or `off` for no expiry. A new bucket defaults
    /// to `off`
    #[arg(long, value_name = "TIME", value_parser = parse_ttl)]
    ttl: Option<Duration>,
    /// Maximum value size in bytes, up to 2097152 (2 MiB). A new bucket defaults to each node's
    /// --value-bytes-max
    #[arg(long, value_name = "BYTES")]
    value_bytes_max: Option<usize>,
    /// Maximum number of siblings per key, or of members or fields in a typed bucket. A new bucket defaults
    /// to 100, or to 1024 if it is typed
    #[arg(long, value_name = "COUNT", hide_short_help = true)]
    siblings_max: Option<usize>,
    /// Database number with which Redis clients select the bucket
    ///
    /// A bucket of kind `siblings` cannot have a database number.
    #[arg(long, value_name = "NUMBER", hide_short_help = true)]
    db: Option<u32>,
    /// Let a typed bucket accept conditional Redis commands such as SET NX
    ///
    /// The condition is not checked atomically across replicas. For example, two concurrent SET NX commands
    /// for the same key may both succeed. Turn the setting off with --loose-conditions=false.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(hide_short_help = true)]
    loose_conditions: Option<bool>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct BucketRequestArgs {
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: ConnectionArgs,
}

#[derive(Debug, thiserror::Error)]
#[error("expected a positive duration such as 1h, or `off`")]
struct ParseTtlError;

fn parse_ttl(text: &str) -> Result<Duration, ParseTtlError> {
    if text == "off" {
        return Ok(Duration::ZERO);
    }
    let ttl = humantime::parse_duration(text).ok().filter(|it| !it.is_zero());
    ttl.ok_or(ParseTtlError)
}

impl BucketLimitArgs {
    fn settings(&self) -> BucketSettings {
        let &Self { ref name, ttl, value_bytes_max, siblings_max, db, loose_conditions } = self;
        BucketSettings {
            name: name.clone(),
            ttl,
            value_bytes_max,
            siblings_max,
            db,
            loose_conditions,
            ..BucketSettings::default()
        }
    }
}

/// Returns the parser of the `--kind` flag.
fn bucket_kind_parser() -> impl TypedValueParser<Value = BucketKind> {
    PossibleValuesParser::new(BucketKind::ALL.map(BucketKind::name)).try_map(|name| {
        BucketKind::ALL.into_iter().find(|kind| kind.name() == name).ok_or("unknown bucket kind")
    })
}

impl BucketCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        match self {
            Self::Create { kind, n, limits, request } => {
                let settings = BucketSettings { kind, n, ..limits.settings() };
                request.send(async |client| client.admin().create_bucket(settings).await).await
            }
            Self::Set { limits, request } => {
                request.send(async |client| client.admin().set_bucket(limits.settings()).await).await
            }
            Self::List(request) => request.send(async |client| client.admin().buckets().await).await,
            Self::Copy(command) => command.run().await,
            Self::Delete { name, yes: false, .. } => Err(UnconfirmedDeleteError(name).into()),
            Self::Delete { name, yes: true, request } => {
                request.send(async |client| client.admin().delete_bucket(name).await).await
            }
        }
    }
}

impl BucketRequestArgs {
    /// Sends a request, and prints the buckets in its response.
    async fn send(
        &self,
        request: impl AsyncFnOnce(&Client) -> Result<Vec<BucketSettings>, RequestError>,
    ) -> Result<Exit, CliError> {
        let client = self.connection.client()?;
        let buckets = request(&client).await;
        client.close().await;
        let buckets = buckets.map_err(admin_failed)?;
        if self.output.json {
            output::print_json(&BucketList::from(buckets))?;
        } else {
            output::print(&render(&buckets))?;
        }
        Ok(Exit::Success)
    }
}

fn render(buckets: &[BucketSettings]) -> String {
    use Align::{Left, Right};
    let mut headings = vec![
        ("name", Left),
        ("kind", Left),
        ("n", Right),
        ("ttl", Right),
        ("value-bytes-max", Right),
        ("siblings-max", Right),
    ];
    if buckets.iter().any(|bucket| bucket.db.is_some() || bucket.loose_conditions == Some(true)) {
        headings.extend([("db", Right), ("loose-conditions", Left)]);
    }
    let row = |bucket: &BucketSettings| {
        let cells = [
            bucket.name.clone(),
            or_dash(bucket.kind),
            or_dash(bucket.n),
            or_dash(bucket.ttl.map(humantime::format_duration)),
            or_dash(bucket.value_bytes_max),
            or_dash(bucket.siblings_max),
            or_dash(bucket.db),
            bucket.loose_conditions.unwrap_or(false).to_string(),
        ];
        cells[..headings.len()].to_vec()
    };
    table(&headings, &buckets.iter().map(row).collect::<Vec<_>>())
}

fn or_dash(setting: Option<impl ToString>) -> String {
    setting.map_or_else(|| "-".to_owned(), |setting| setting.to_string())
}
