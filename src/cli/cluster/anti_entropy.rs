//! `chinwag cluster anti-entropy`: shows when a node's partitions were last in sync with each peer, and the
//! cost of the exchanges.

use std::collections::BTreeMap;
use std::time::Duration;

use chinwag_client::wire::AntiEntropyStatus;

use crate::cli::connection::{ConnectionArgs, OutputArgs};
use crate::cli::failure::{CliError, Exit};
use crate::cli::output;
use crate::cli::output::table::{Align, table};
use crate::cli::request::read_failed;

/// Show when a node's partitions were last in sync with each peer
///
/// Prints one line for each peer that shares partitions with the node, or that the node has compared data
/// with since it started. Each line shows the number of shared partitions, the time since they were last
/// in sync, and the cost of the exchanges that repaired differences. The time is that of the partition
/// that has gone longest without being found in sync. It is "never" if any shared partition has not yet
/// been found in sync.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Show when a node was last in sync with each peer
  chinwag cluster anti-entropy --connect 10.0.0.2")]
pub(crate) struct AntiEntropyCommand {
    /// Show only this partition, with one line per peer
    #[arg(long, value_name = "NUMBER", conflicts_with = "all")]
    partition: Option<u16>,

    /// Show one line per partition and peer
    #[arg(long)]
    all: bool,

    #[command(flatten)]
    output: OutputArgs,

    #[command(flatten)]
    connection: ConnectionArgs,
}

impl AntiEntropyCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let client = self.connection.first_node_client()?;
        let response = client.admin().anti_entropy(self.partition).await;
        client.close().await;
        let pairs = response.map_err(read_failed)?;
        if self.output.json {
            output::print_json(&pairs)?;
        } else if self.all || self.partition.is_some() {
            output::print(&render_pairs(&pairs))?;
        } else {
            output::print(&render_summary(&pairs))?;
        }
        Ok(Exit::Success)
    }
}

const COST_COLUMNS: [(&str, Align); 5] = [
    ("exchanges", Align::Right),
    ("round trips", Align::Right),
    ("bytes", Align::Right),
    ("keys sent", Align::Right),
    ("keys received", Align::Right),
];

fn render_pairs(pairs: &[AntiEntropyStatus]) -> String {
    let headings = [
        ("partition", Align::Right),
        ("n", Align::Right),
        ("peer", Align::Left),
        ("last compared", Align::Right),
        ("last in sync", Align::Right),
    ];
    let rows: Vec<_> = pairs
        .iter()
        .map(|pair| {
            let mut row = vec![
                pair.partition.to_string(),
                pair.n.to_string(),
                pair.peer.clone(),
                format_age(pair.compared_ago_ms),
                format_age(pair.in_sync_ago_ms),
            ];
            row.extend(cost_cells(pair));
            row
        })
        .collect();
    table(&[&headings[..], &COST_COLUMNS].concat(), &rows)
}

fn render_summary(pairs: &[AntiEntropyStatus]) -> String {
    let mut members: BTreeMap<&str, (usize, AntiEntropyStatus)> = BTreeMap::new();
    for pair in pairs {
        match members.get_mut(pair.peer.as_str()) {
            None => drop(members.insert(&pair.peer, (1, pair.clone()))),
            Some((count, sum)) => {
                *count += 1;
                // `None` means "never equal", which is older than any time.
                sum.in_sync_ago_ms =
                    sum.in_sync_ago_ms.zip(pair.in_sync_ago_ms).map(|(one, two)| one.max(two));
                sum.exchanges += pair.exchanges;
                sum.round_trips += pair.round_trips;
                sum.bytes += pair.bytes;
                sum.keys_sent += pair.keys_sent;
                sum.keys_received += pair.keys_received;
            }
        }
    }
    let headings = [("peer", Align::Left), ("partitions", Align::Right), ("oldest sync", Align::Right)];
    let rows: Vec<_> = members
        .into_iter()
        .map(|(member, (count, sum))| {
            let mut row = vec![member.to_owned(), count.to_string(), format_age(sum.in_sync_ago_ms)];
            row.extend(cost_cells(&sum));
            row
        })
        .collect();
    table(&[&headings[..], &COST_COLUMNS].concat(), &rows)
}

fn cost_cells(pair: &AntiEntropyStatus) -> [String; 5] {
    [pair.exchanges, pair.round_trips, pair.bytes, pair.keys_sent, pair.keys_received]
        .map(|it| it.to_string())
}

fn format_age(millis: Option<u64>) -> String {
    let rounded = |millis: u64| Duration::from_millis(millis / 100 * 100);
    millis.map_or_else(|| "never".to_owned(), |millis| format!("{:?}", rounded(millis)))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value as Json, json};

    use super::*;

    fn pair(partition: u16, in_sync_ago_ms: Option<u64>) -> AntiEntropyStatus {
        AntiEntropyStatus {
            partition,
            n: 3,
            peer: "b".to_owned(),
            compared_ago_ms: Some(1234),
            in_sync_ago_ms,
            exchanges: 2,
            bytes: 1500,
            round_trips: 5,
            keys_sent: 3,
            keys_received: 1,
        }
    }

    #[test]
    fn summary_aggregates_per_peer() {
        assert_eq!(
            render_summary(&[pair(1, Some(1234)), pair(2, Some(61_250))]),
            "peer  partitions  oldest sync  exchanges  round trips  bytes  keys sent  keys received\n\
             b              2        61.2s          4           10   3000          6              2\n"
        );
        assert!(render_summary(&[pair(1, Some(1234)), pair(2, None)]).contains("never"), "one never was");
    }

    #[test]
    fn each_pair_has_a_row() {
        assert_eq!(
            render_pairs(&[pair(7, None)]),
            "partition  n  peer  last compared  last in sync  exchanges  round trips  bytes  keys sent  keys received\n        \
             7  3  b              1.2s         never          2            5   1500          3              1\n"
        );
        assert_eq!(json!(pair(7, None))["in_sync_ago_ms"], Json::Null);
    }
}
