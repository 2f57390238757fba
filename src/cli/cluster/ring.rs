//! `chinwag cluster ring`: shows ring ownership by partition, by integer key, or for a single key.

use std::ffi::OsString;

use bytes::Bytes;
use chinwag_client::wire::{LocateResponse, RingInfo};
use chinwag_gateway::documents::{JsonBytes, OwnerRange, RingDocument};
use serde::Serialize;
use serde_json::json;

use crate::cli::connection::{BucketArgs, ConnectionArgs, OutputArgs};
use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::output;
use crate::cli::output::table::{Align, fields, table};
use crate::cli::output::text::counted;
use crate::cli::request::read_failed;

/// The size of the integer key space, in which each key is one byte.
const INTEGER_KEYS: usize = 256;

/// Show which nodes own each partition of the ring
///
/// Owners are listed in preference list order. Adjacent partitions with the same owners share a line.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Show which nodes store a key
  chinwag cluster ring --key cart")]
pub(crate) struct RingCommand {
    /// Show key ranges instead of partitions; only for clusters whose keys are the integers 0 to 255
    #[arg(long, conflicts_with = "key")]
    key_ranges: bool,

    /// Show the partition, primaries and fallbacks of this key
    #[arg(long, value_name = "KEY", allow_negative_numbers = true)]
    key: Option<OsString>,

    #[command(flatten)]
    bucket: BucketArgs,

    #[command(flatten)]
    output: OutputArgs,

    #[command(flatten)]
    connection: ConnectionArgs,
}

/// `--key-ranges` was given for a cluster whose keys are not integers.
#[derive(Debug, thiserror::Error)]
#[error("--key-ranges requires a cluster whose keys are the integers 0 to 255")]
struct KeysNotIntegersError;

impl Diagnostic for KeysNotIntegersError {
    fn hint(&self) -> Option<String> {
        Some("omit --key-ranges to show the partitions, or use --key KEY to locate one key".to_owned())
    }
}

impl RingCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let client = self.bucket.apply_to(self.connection.client()?);
        let (text, json) = if let Some(key) = self.key {
            let key = Bytes::from(key.into_encoded_bytes());
            let response = client.locate(key.clone()).await;
            client.close().await;
            let location = response.map_err(read_failed)?;
            (render_location(&location), json!(LocationDocument::new(key, location)))
        } else {
            let response = client.ring().await;
            client.close().await;
            let ring = response.map_err(read_failed)?;
            if self.key_ranges {
                let ranges = key_ranges(&ring).ok_or(KeysNotIntegersError)?;
                (render_keys(&ranges, ring.n), json!({ "keys": ranges }))
            } else {
                (render(&ring), json!(RingDocument::from(&ring)))
            }
        };
        if self.output.json {
            output::print_json(&json)?
        } else {
            output::print(&text)?
        }
        Ok(Exit::Success)
    }
}

/// Formats the ring: a summary, then one line per range of partitions.
pub(crate) fn render(ring: &RingInfo) -> String {
    let summary = format!(
        "{} on {}, {} per key, partitioner {}\n\n",
        counted(ring.owners.len(), "partition"),
        counted(ring.members.len(), "member"),
        counted(ring.n, "replica"),
        ring.partitioner
    );
    let ranges = RingDocument::from(ring).partitions;
    let row = |range: &OwnerRange| vec![range_label(range), range.owners.join(", ")];
    let rows: Vec<_> = ranges.iter().map(row).collect();
    summary + &table(&[("partitions", Align::Left), ("owners", Align::Left)], &rows)
}

/// Formats one key's partition, ring position, owners and fallbacks.
pub(crate) fn render_location(location: &LocateResponse) -> String {
    let names = |names: &[String]| if names.is_empty() { "none".to_owned() } else { names.join(", ") };
    fields(&[
        ("partition", location.partition.to_string()),
        ("position", format!("{:032x}", location.position)),
        ("owners", names(&location.owners)),
        ("fallbacks", names(&location.fallbacks)),
    ])
}

/// Formats one line per range of keys, with one column per replica.
fn render_keys(ranges: &[OwnerRange], n: u8) -> String {
    let ordinals = ["first replica", "second", "third", "fourth", "fifth", "sixth", "seventh"];
    let columns = &ordinals[..ordinals.len().min(n.into())];
    let headings: Vec<_> = std::iter::once("keys")
        .chain(columns.iter().copied())
        .map(|heading| (heading, Align::Left))
        .collect();
    let row = |range: &OwnerRange| {
        let owners = (0..columns.len()).map(|i| range.owners.get(i).map_or("-", String::as_str).to_owned());
        std::iter::once(range_label(range)).chain(owners).collect()
    };
    table(&headings, &ranges.iter().map(row).collect::<Vec<_>>())
}

fn range_label(range: &OwnerRange) -> String {
    if range.first == range.last {
        range.first.to_string()
    } else {
        format!("{}-{}", range.first, range.last)
    }
}

/// Groups all integer keys into ranges by their owners. Returns `None` if the cluster's keys are not
/// integers.
fn key_ranges(ring: &RingInfo) -> Option<Vec<OwnerRange>> {
    if !ring.integer_keys {
        return None;
    }
    // A key is the first byte of its position, and partitions are equal slices of the positions.
    let partition_of = |key: usize| key * ring.owners.len() / INTEGER_KEYS;
    Some(OwnerRange::group(ring, (0..INTEGER_KEYS).map(partition_of)))
}

/// The JSON output of `--key`.
#[derive(Serialize)]
struct LocationDocument {
    key: JsonBytes,
    partition: u16,
    /// The position on the ring, in hexadecimal.
    position: String,
    owners: Vec<String>,
    fallbacks: Vec<String>,
}

impl LocationDocument {
    fn new(key: Bytes, LocateResponse { position, partition, owners, fallbacks }: LocateResponse) -> Self {
        Self { key: key.into(), partition, position: format!("{position:032x}"), owners, fallbacks }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The four-node preset with `partitions` partitions.
    fn four_nodes(partitions: u16) -> RingInfo {
        let owners = |partition: u16| {
            let first = partition / (partitions / 4);
            (0..3).map(|i| (first + i) % 4).collect()
        };
        RingInfo {
            kind: chinwag_client::admin::BucketKind::Siblings,
            partitioner: "byte-ordered".to_owned(),
            n: 3,
            integer_keys: true,
            members: (0..4).map(|i| format!("replica{i}")).collect(),
            owners: (0..partitions).map(owners).collect(),
        }
    }

    #[test]
    fn four_node_key_table_is_independent_of_partition_count() {
        for partitions in [4, 64, 256, 1024] {
            let ranges = key_ranges(&four_nodes(partitions)).unwrap();
            assert_eq!(
                render_keys(&ranges, 3),
                "keys     first replica  second    third\n\
                 0-63     replica0       replica1  replica2\n\
                 64-127   replica1       replica2  replica3\n\
                 128-191  replica2       replica3  replica0\n\
                 192-255  replica3       replica0  replica1\n",
                "{partitions} partitions"
            );
        }
    }

    #[test]
    fn other_key_spaces_have_no_table() {
        assert_eq!(key_ranges(&RingInfo { integer_keys: false, ..four_nodes(4) }), None);
    }

    #[test]
    fn partitions_with_the_same_owners_share_a_line() {
        let ring = RingInfo {
            kind: chinwag_client::admin::BucketKind::Siblings,
            partitioner: "md5".to_owned(),
            n: 2,
            integer_keys: false,
            members: vec!["a".to_owned(), "b".to_owned()],
            owners: vec![vec![0, 1], vec![0, 1], vec![1, 0], vec![0, 1]],
        };
        assert_eq!(
            render(&ring),
            "4 partitions on 2 members, 2 replicas per key, partitioner md5\n\n\
             partitions  owners\n0-1         a, b\n2           b, a\n3           a, b\n"
        );
        assert_eq!(
            json!(RingDocument::from(&ring))["partitions"],
            json!([
                {"first": 0, "last": 1, "owners": ["a", "b"]},
                {"first": 2, "last": 2, "owners": ["b", "a"]},
                {"first": 3, "last": 3, "owners": ["a", "b"]},
            ])
        );
    }

    #[test]
    fn malformed_response_is_rendered_without_panic() {
        let ring = RingInfo { owners: vec![vec![9], vec![]], n: 250, ..four_nodes(4) };
        assert!(render(&ring).contains("0           ?\n"));
        let ranges = key_ranges(&ring).unwrap();
        assert!(render_keys(&ranges, ring.n).contains("seventh"));
        assert_eq!(key_ranges(&RingInfo { owners: vec![], ..ring }).unwrap().len(), 1);
    }

    #[test]
    fn one_key_has_owners_and_fallbacks() {
        let location = LocateResponse {
            position: 0x3f << 120,
            partition: 63,
            owners: vec!["a".to_owned(), "b".to_owned()],
            fallbacks: vec![],
        };
        assert_eq!(
            render_location(&location),
            "partition  63\nposition   3f000000000000000000000000000000\nowners     a, b\nfallbacks  none\n"
        );
        assert_eq!(json!(LocationDocument::new("63".into(), location))["key"], "63");
    }
}
