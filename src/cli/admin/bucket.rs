//! `chinwag bucket`: creates, changes and lists the buckets of a running cluster.

use std::time::Duration;

use chinwag_client::admin::{BucketKind, BucketSettings};
use serde_json::{Value as Json, json};

use crate::cli::connection::{ConnectionArgs, OutputArgs};
use crate::cli::failure::{CliError, Exit};
use crate::cli::output;
use crate::cli::output::table::{Align, table};
use crate::cli::request::admin_failed;

/// Make, change and list buckets: groups of keys with the same kind, number of replicas and limits
#[derive(Debug, clap::Subcommand)]
pub(crate) enum BucketCommand {
    /// Make a bucket. Its kind and n never change, and it cannot be deleted
    Create {
        /// Whether concurrent values stay side by side, the last writer wins, or each key is a linearizable register
        /// [default: siblings]
        #[arg(long, value_parser = ["siblings", "lww", "register"])]
        kind: Option<String>,
        /// How many members own each key, 1 to 7 [default: the cluster's]
        #[arg(long)]
        n: Option<u8>,
        #[command(flatten)]
        limits: BucketLimitArgs,
        #[command(flatten)]
        asking: BucketRequestArgs,
    },
    /// Change the limits of a bucket, for what is put from now on; those that are not given stay
    Set {
        #[command(flatten)]
        limits: BucketLimitArgs,
        #[command(flatten)]
        asking: BucketRequestArgs,
    },
    /// Show all buckets with their settings
    List(BucketRequestArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct BucketLimitArgs {
    /// The bucket: 1 to 64 letters, digits, `.`, `_` or `-`
    name: String,
    /// A value reads as deleted this long after it was put, e.g. 1h; `off` keeps it for ever, as at first
    #[arg(long, value_name = "TIME", value_parser = parse_ttl)]
    ttl: Option<Duration>,
    /// Longest value, up to 2097152; at first each member's --value-limit
    #[arg(long, value_name = "BYTES")]
    value_bytes_max: Option<usize>,
    /// A put that would leave more siblings is told to reconcile first; 100 at first
    #[arg(long, value_name = "COUNT")]
    siblings_max: Option<usize>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct BucketRequestArgs {
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: ConnectionArgs,
}

fn parse_ttl(text: &str) -> Result<Duration, String> {
    if text == "off" {
        return Ok(Duration::ZERO);
    }
    let ttl = humantime::parse_duration(text).ok().filter(|it| !it.is_zero());
    ttl.ok_or_else(|| "give a number above 0 and a unit, e.g. 1h, or `off`".to_owned())
}

impl BucketLimitArgs {
    fn settings(&self) -> BucketSettings {
        let &Self { ref name, ttl, value_bytes_max, siblings_max } = self;
        BucketSettings { name: name.clone(), kind: None, n: None, ttl, value_bytes_max, siblings_max }
    }
}

impl BucketCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let (Self::Create { asking, .. } | Self::Set { asking, .. } | Self::List(asking)) = &self;
        let client = asking.connection.client()?;
        let buckets = match &self {
            Self::Create { kind, n, limits, .. } => {
                let kind = kind.as_deref().map(|kind| match kind {
                    "lww" => BucketKind::Lww,
                    "register" => BucketKind::Register,
                    _ => BucketKind::Siblings,
                });
                client.create_bucket(BucketSettings { kind, n: *n, ..limits.settings() }).await
            }
            Self::Set { limits, .. } => client.set_bucket(limits.settings()).await,
            Self::List(_) => client.buckets().await,
        };
        client.close().await;
        let buckets: Vec<Json> = buckets.map_err(admin_failed)?.iter().map(to_json).collect();
        if asking.output.json {
            output::print_json(&json!({ "buckets": buckets }))?;
        } else {
            output::print(&render(&buckets))?;
        }
        Ok(Exit::Success)
    }
}

fn to_json(settings: &BucketSettings) -> Json {
    json!({
        "name": settings.name,
        "kind": settings.kind,
        "n": settings.n,
        "ttl": settings.ttl.map(|ttl| humantime::format_duration(ttl).to_string()),
        "value_bytes_max": settings.value_bytes_max,
        "siblings_max": settings.siblings_max,
    })
}

fn render(buckets: &[Json]) -> String {
    use Align::{Left, Right};
    let headings = [
        ("name", Left),
        ("kind", Left),
        ("n", Right),
        ("ttl", Right),
        ("value-bytes-max", Right),
        ("siblings-max", Right),
    ];
    let cell = |value: &Json| match value {
        Json::Null => "-".to_owned(),
        Json::String(text) => text.clone(),
        number => number.to_string(),
    };
    let row =
        |bucket: &Json| headings.iter().map(|(name, _)| cell(&bucket[name.replace('-', "_")])).collect();
    table(&headings, &buckets.iter().map(row).collect::<Vec<_>>())
}
