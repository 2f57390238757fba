//! `chinwag bucket`: creates, changes, lists, copies and deletes the buckets of a running cluster.

mod copy;
mod list;
mod replication;

use std::collections::BTreeMap;
use std::time::Duration;

use bytesize::ByteSize;
use chinwag_client::admin::{BucketKind, BucketSettings, ReadFanout, ReadRepair};
use chinwag_client::sizes::BucketSize;
use chinwag_client::{Client, RequestError};
use chinwag_gateway::documents::BucketList;
use humantime::format_duration;
use serde::{Deserialize, Deserializer, de};

use crate::cli::connection::{ConnectionArgs, OutputArgs};
use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::output;
use crate::cli::output::table::{Align, table};
use crate::cli::request::admin_failed;
use crate::cli::values::one_of;

/// Create, configure, copy and delete buckets
///
/// A bucket is a group of keys that share a kind, a replication factor and limits.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum BucketCommand {
    /// Create a bucket
    ///
    /// A bucket's kind cannot be changed later.
    #[command(after_long_help = "Examples:
  # Create a last-writer-wins bucket whose values expire after an hour
  chinwag bucket create cache --kind lww --ttl 1h

  # Create a bucket of linearizable registers
  chinwag bucket create config --kind register")]
    Create {
        /// How concurrent writes are handled: `siblings` keeps all of them, `lww` keeps the last one
        /// (last-writer-wins), `typed` merges counters, sets and hashes, and `register` makes each key
        /// linearizable [default: siblings]
        #[arg(long, value_parser = one_of(BucketKind::ALL, BucketKind::name))]
        kind: Option<BucketKind>,
        /// Replication factor, from 1 to 15 [default: the cluster's replication factor]
        #[arg(long)]
        n: Option<u8>,
        #[command(flatten)]
        options: BucketOptions,
        #[command(flatten)]
        request: BucketRequestArgs,
    },
    /// Change a bucket's limits, read policy or replication factor
    ///
    /// The new settings apply to future requests. Settings that are not specified keep their current values.
    #[command(after_long_help = "Examples:
  # Keep future values for a day
  chinwag bucket set cache --ttl 1d

  # Read as Cassandra does
  chinwag bucket set cache --read-fanout nearest --read-repair blocking

  # Preview the change to three replicas of each key
  chinwag bucket set default --n 3 --dry-run")]
    Set {
        #[command(flatten)]
        replication: replication::ReplicationArgs,
        // This flag exists only so that the error can name the procedure.
        #[arg(long, hide = true)]
        kind: Option<String>,
        #[command(flatten)]
        options: BucketOptions,
        #[command(flatten)]
        request: BucketRequestArgs,
    },
    /// List all buckets with their sizes and settings, and the free disk space of each node
    ///
    /// The size is that of one copy of the keys and values, without metadata or compression. The nodes keep counters, so
    /// the command reads no data. The figures are exact while the replicas agree and no partition moves, unless the
    /// command prints a warning.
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

#[derive(Debug, thiserror::Error)]
enum SetBucketError {
    #[error("--n cannot be combined with other settings")]
    ReplicationFactor,
    #[error("the kind of a bucket cannot be changed")]
    Kind,
}

impl Diagnostic for SetBucketError {
    fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::ReplicationFactor => "change the replication factor with a command of its own",
            Self::Kind => "create another bucket with --kind, and let the application write its keys there",
        };
        Some(hint.to_owned())
    }
}

/// A bucket's settings, as flags or as a `[buckets.NAME]` table of a node's configuration file.
#[derive(Debug, Default, clap::Args, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct BucketOptions {
    /// Bucket name: 1 to 64 letters, digits, `.`, `_` or `-`
    #[serde(skip)]
    name: String,
    // `bucket create` and `bucket set` have their own flags for these two settings.
    #[arg(skip)]
    kind: Option<BucketKind>,
    #[arg(skip)]
    n: Option<u8>,
    /// Time after a write at which its value expires, e.g. 1h, or `off` for no expiry. A new bucket defaults
    /// to `off`
    #[arg(long, value_name = "TIME", value_parser = parse_duration_or_off)]
    #[serde(deserialize_with = "deserialize_duration_or_off")]
    ttl: Option<Duration>,
    /// Maximum value size in bytes, up to 2097152 (2 MiB). A new bucket defaults to each node's
    /// --value-bytes-max
    #[arg(long, value_name = "BYTES")]
    value_bytes_max: Option<usize>,
    /// Maximum number of siblings per key, or of members or fields in a typed bucket. A new bucket defaults
    /// to 100, or to 1024 if it is typed
    #[arg(long, value_name = "COUNT", hide_short_help = true)]
    siblings_max: Option<usize>,
    /// How long a bucket of kind `siblings` remembers a delete, such as 7d, or `off`. A new bucket defaults to 24h
    ///
    /// Choose the longest time for which a client may be offline. Within that time, a late edit conflicts with the
    /// delete, and a late retry changes nothing.
    #[arg(long, value_name = "TIME", value_parser = parse_duration_or_off, hide_short_help = true)]
    #[serde(deserialize_with = "deserialize_duration_or_off")]
    delete_retention: Option<Duration>,
    /// Database number with which Redis clients select the bucket
    ///
    /// A bucket of kind `siblings` cannot have a database number.
    #[arg(long, value_name = "NUMBER", hide_short_help = true)]
    db: Option<u32>,
    /// Take the database number from the bucket that has it
    ///
    /// That bucket keeps its keys, but Redis clients no longer see them.
    #[arg(long, requires = "db", hide_short_help = true)]
    #[serde(skip)]
    move_db: bool,
    /// Let a typed bucket accept conditional Redis commands such as SET NX
    ///
    /// The condition is not checked atomically across replicas. For example, two concurrent SET NX commands
    /// for the same key may both succeed. Turn the setting off with --loose-conditions=false.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(hide_short_help = true)]
    loose_conditions: Option<bool>,
    /// Replicas to which a get is sent. A new bucket defaults to `all`
    ///
    /// With `nearest`, a get is sent to as many replicas as its consistency level needs, chosen by their
    /// round-trip times. Another replica is contacted if one of them fails or is slow.
    #[arg(long, value_name = "REPLICAS", value_parser = one_of(ReadFanout::ALL, ReadFanout::name))]
    #[arg(hide_short_help = true)]
    read_fanout: Option<ReadFanout>,
    /// How long a get waits for a replica before it contacts another one, from 1ms to 60s. A new bucket
    /// defaults to 50ms
    ///
    /// The delay applies to gets with `--read-fanout nearest`, and to blocking read repair.
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration, hide_short_help = true)]
    #[serde(with = "humantime_serde")]
    speculative_retry: Option<Duration>,
    /// When a get updates the replicas that returned stale data. A new bucket defaults to each node's
    /// --read-repair
    ///
    /// With `blocking`, a get responds only once its result is stored on as many replicas as its consistency
    /// level needs. A strict quorum read then never returns less than an earlier one did.
    #[arg(long, value_name = "WHEN", value_parser = one_of(ReadRepair::ALL, ReadRepair::name))]
    #[arg(hide_short_help = true)]
    read_repair: Option<ReadRepair>,
    /// Default maximum staleness of gets, such as 500ms, or `off`
    ///
    /// A new bucket has none. The setting applies to every get that is not strict and does not set its own,
    /// including those of Redis clients. Such a get may miss the writes of this last period, even the client's
    /// own. `chinwag get --help` describes the guarantee. So that the bound covers them, the bucket's writes
    /// use strict quorums.
    #[arg(long, value_name = "TIME", value_parser = parse_duration_or_off)]
    #[serde(deserialize_with = "deserialize_duration_or_off")]
    max_staleness: Option<Duration>,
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
struct ParseDurationError;

/// Parses a positive duration, or `off` as zero.
fn parse_duration_or_off(text: &str) -> Result<Duration, ParseDurationError> {
    if text == "off" {
        return Ok(Duration::ZERO);
    }
    humantime::parse_duration(text).ok().filter(|it| !it.is_zero()).ok_or(ParseDurationError)
}

fn deserialize_duration_or_off<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Duration>, D::Error> {
    parse_duration_or_off(&String::deserialize(deserializer)?).map(Some).map_err(de::Error::custom)
}

impl BucketOptions {
    pub(crate) fn settings(&self) -> BucketSettings {
        BucketSettings {
            name: self.name.clone(),
            kind: self.kind,
            n: self.n,
            ttl: self.ttl,
            value_bytes_max: self.value_bytes_max,
            siblings_max: self.siblings_max,
            delete_retention: self.delete_retention,
            db: self.db,
            moves_db: self.move_db,
            loose_conditions: self.loose_conditions,
            read_fanout: self.read_fanout,
            speculative_retry: self.speculative_retry,
            read_repair: self.read_repair,
            max_staleness: self.max_staleness,
        }
    }
}

impl BucketCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        match self {
            Self::Create { kind, n, options, request } => {
                let settings = BucketSettings { kind, n, ..options.settings() };
                request.send(async |client| client.admin().create_bucket(settings).await).await
            }
            Self::Set { kind: Some(_), .. } => Err(SetBucketError::Kind.into()),
            Self::Set {
                replication: replication @ replication::ReplicationArgs { n: Some(n), .. },
                options,
                request,
                ..
            } => {
                if options.settings()
                    != (BucketSettings { name: options.name.clone(), ..BucketSettings::default() })
                {
                    return Err(SetBucketError::ReplicationFactor.into());
                }
                replication.run(options.name, n, &request).await
            }
            Self::Set { options, request, .. } => {
                request.send(async |client| client.admin().set_bucket(options.settings()).await).await
            }
            Self::List(request) => request.list().await,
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
            output::print(&render(&buckets, &[]))?;
        }
        Ok(Exit::Success)
    }
}

/// Formats a table of `buckets`. The columns for Redis and for the read policy appear only if a bucket uses them.
/// `sizes` is sorted by name, and is empty if the table is to have no sizes.
fn render(buckets: &[BucketSettings], sizes: &[BucketSize]) -> String {
    use Align::{Left, Right};
    type Cell = fn(&BucketSettings) -> String;
    let mut columns: Vec<(&str, Align, Cell)> = vec![
        ("name", Left, |bucket| bucket.name.clone()),
        ("kind", Left, |bucket| or_dash(bucket.kind)),
        ("n", Right, |bucket| or_dash(bucket.n)),
        ("ttl", Right, |bucket| or_dash(bucket.ttl.map(format_duration))),
        ("value-bytes-max", Right, |bucket| or_dash(bucket.value_bytes_max)),
        ("siblings-max", Right, |bucket| or_dash(bucket.siblings_max)),
        ("delete-retention", Right, |bucket| match bucket.delete_retention {
            Some(Duration::ZERO) => "off".to_owned(),
            retention => or_dash(retention.map(format_duration)),
        }),
    ];
    if buckets.iter().any(|bucket| bucket.db.is_some() || bucket.loose_conditions == Some(true)) {
        columns.push(("db", Right, |bucket| or_dash(bucket.db)));
        columns
            .push(("loose-conditions", Left, |bucket| bucket.loose_conditions.unwrap_or(false).to_string()));
    }
    if buckets.iter().any(|it| it.read_fanout == Some(ReadFanout::Nearest) || it.read_repair.is_some()) {
        columns.push(("read-fanout", Left, |bucket| or_dash(bucket.read_fanout)));
        columns.push(("speculative-retry", Right, |bucket| {
            or_dash(bucket.speculative_retry.map(format_duration))
        }));
        columns.push(("read-repair", Left, |bucket| match bucket.read_repair {
            None if bucket.read_fanout.is_some() => "per node".to_owned(),
            repair => or_dash(repair),
        }));
    }
    if buckets.iter().any(|bucket| bucket.max_staleness.is_some()) {
        columns.push(("max-staleness", Right, |bucket| or_dash(bucket.max_staleness.map(format_duration))));
    }
    let mut headings = Vec::from_iter(columns.iter().map(|&(heading, align, _)| (heading, align)));
    headings.extend([("keys", Right), ("size", Right)].into_iter().filter(|_| !sizes.is_empty()));
    let sizes = BTreeMap::from_iter(sizes.iter().map(|size| (&size.name, size)));
    let row = |bucket: &BucketSettings| {
        let size = sizes.get(&bucket.name);
        let size_cells = [or_dash(size.map(|it| it.keys)), or_dash(size.map(|it| ByteSize(it.bytes)))];
        Vec::from_iter(columns.iter().map(|(_, _, cell)| cell(bucket)).chain(size_cells).take(headings.len()))
    };
    table(&headings, &Vec::from_iter(buckets.iter().map(row)))
}

fn or_dash(setting: Option<impl ToString>) -> String {
    setting.map_or_else(|| "-".to_owned(), |setting| setting.to_string())
}
