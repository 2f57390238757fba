//! `chinwag cluster repair`: runs one round of anti-entropy on demand and reports the result.

use std::cell::Cell;
use std::collections::BTreeSet;

use chinwag_client::wire::{RepairFailure, RepairReport, RepairScope};
use chinwag_client::{Client, RequestError};
use futures_util::future::try_join_all;

use crate::cli::connection::{ConnectionArgs, OutputArgs};
use crate::cli::failure::{CliError, Exit};
use crate::cli::output;
use crate::cli::output::progress::ProgressReporter;
use crate::cli::output::table::{Align, table};
use crate::cli::output::text::counted;
use crate::cli::request::read_failed;

/// The number of partitions that one request repairs. Progress is updated, and Ctrl-C takes effect, between
/// requests.
const PARTITIONS_PER_REQUEST: u16 = 16;

const INCOMPLETE_HINT: &str =
    "hint: the repair is incomplete; run it again when the listed peers are reachable";

/// Run anti-entropy now between a node and its peers
///
/// The node compares its data, including the most recent writes, with every peer that shares a partition with
/// it. Differences are repaired on both sides.
///
/// If the repair could not be completed with some peers, the command lists those peers and exits with 5. The
/// node may then still lack data that only those peers store. Completed repairs are kept after a failure or
/// Ctrl-C.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Synchronize a node with all its peers
  chinwag cluster repair --connect 10.0.0.2")]
pub(crate) struct RepairCommand {
    /// Repair only this partition
    #[arg(long, value_name = "NUMBER")]
    partition: Option<u16>,

    /// Repair only with this peer
    #[arg(long, value_name = "NAME")]
    with: Option<String>,

    #[command(flatten)]
    output: OutputArgs,

    #[command(flatten)]
    connection: ConnectionArgs,
}

impl RepairCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let client = self.connection.first_node_client()?;
        let repaired = self.repair(&client).await;
        client.close().await;
        let report = repaired.map_err(read_failed)?;
        if self.output.json {
            output::print_json(&report)?;
        } else {
            output::print(&render(&report))?;
        }
        if report.failed.is_empty() {
            return Ok(Exit::Success);
        }
        output::print_stderr(INCOMPLETE_HINT);
        Ok(Exit::Violation)
    }
}

impl RepairCommand {
    /// Repairs with all peers concurrently.
    async fn repair(&self, client: &Client) -> Result<RepairReport, RequestError> {
        let last = client.ring().await?.owners.len().saturating_sub(1);
        let last = u16::try_from(last).unwrap_or(u16::MAX);
        let (first, last) = self.partition.map_or((0, last), |partition| (partition, partition));
        let peers: BTreeSet<String> = match &self.with {
            Some(peer) => [peer.clone()].into(),
            None => {
                client.admin().anti_entropy(self.partition).await?.into_iter().map(|pair| pair.peer).collect()
            }
        };
        if peers.is_empty() {
            // Let the node decide whether having no peers to repair with is an error.
            return client
                .admin()
                .repair_within(RepairScope { with: None, partitions: Some((first, last)) })
                .await;
        }
        let total = (u64::from(last - first) + 1) * peers.len() as u64;
        let run = RepairRun {
            client,
            first,
            last,
            total,
            done: Cell::new(0),
            progress: ProgressReporter::new(total),
        };
        let reports = try_join_all(peers.iter().map(|peer| run.repair_with(peer))).await;
        run.progress.clear();
        let mut combined = RepairReport::default();
        for report in reports? {
            let exchanges = combined.exchanges + report.exchanges;
            merge_report(&mut combined, report);
            combined.exchanges = exchanges;
        }
        Ok(combined)
    }
}

/// A repair of the partitions `first..=last` that is in progress.
struct RepairRun<'a> {
    client: &'a Client,
    first: u16,
    last: u16,
    /// The total work: the number of partitions times the number of peers. `done` counts the finished part.
    total: u64,
    done: Cell<u64>,
    progress: ProgressReporter,
}

impl RepairRun<'_> {
    /// Repairs with one peer, a few partitions at a time.
    async fn repair_with(&self, peer: &str) -> Result<RepairReport, RequestError> {
        let mut combined = RepairReport::default();
        let mut is_unreachable = false;
        let mut from = self.first;
        loop {
            // An unreachable peer gets one more attempt, for all remaining partitions.
            let to = if is_unreachable {
                self.last
            } else {
                self.last.min(from.saturating_add(PARTITIONS_PER_REQUEST - 1))
            };
            let scope = RepairScope { with: Some(peer.to_owned()), partitions: Some((from, to)) };
            let report = self.client.admin().repair_within(scope).await?;
            if let Some(failed) = report.failed.first().filter(|_| combined.failed.is_empty()) {
                self.progress.println(&format!("warning: cannot repair with {peer}: {}", failed.reason));
            }
            is_unreachable = report.exchanges == 0 && !report.failed.is_empty();
            merge_report(&mut combined, report);
            let done = self.done.get() + u64::from(to - from) + 1;
            self.done.set(done);
            self.progress.show(done, &format!("repair {}% complete", 100 * done / self.total));
            if to == self.last {
                return Ok(combined);
            }
            from = to + 1;
        }
    }
}

/// Adds the report for further partitions to `combined`. Keeps the first failure reason of each peer.
fn merge_report(combined: &mut RepairReport, report: RepairReport) {
    combined.exchanges = combined.exchanges.max(report.exchanges);
    combined.partitions_differed += report.partitions_differed;
    combined.keys_sent += report.keys_sent;
    combined.keys_received += report.keys_received;
    for failed in report.failed {
        match combined.failed.iter_mut().find(|known| known.peer == failed.peer) {
            Some(known) => known.partitions += failed.partitions,
            None => combined.failed.push(failed),
        }
    }
}

fn render(report: &RepairReport) -> String {
    let row = |count: u64, what: &str| vec![count.to_string(), what.to_owned()];
    let rows = [
        row(report.partitions_differed, "partitions differed"),
        row(report.keys_sent, "keys sent"),
        row(report.keys_received, "keys received"),
    ];
    let exchanges = report.exchanges.to_string();
    let mut out = table(&[(&exchanges, Align::Right), ("exchanges", Align::Left)], &rows);
    for RepairFailure { peer, partitions, reason } in &report.failed {
        let partitions = counted(partitions, "partition");
        out.push_str(&format!("{partitions} not compared with {peer}: {reason}\n"));
    }
    out
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn not_compared(partitions: u64) -> RepairFailure {
        RepairFailure { peer: "c".to_owned(), partitions, reason: "it is down".to_owned() }
    }

    fn report() -> RepairReport {
        RepairReport {
            exchanges: 3,
            partitions_differed: 2,
            keys_sent: 1000,
            keys_received: 14,
            failed: vec![not_compared(7)],
        }
    }

    #[test]
    fn report_lists_counts_and_failures() {
        assert_eq!(
            render(&report()),
            "   3  exchanges\n   2  partitions differed\n1000  keys sent\n  14  keys received\n\
             7 partitions not compared with c: it is down\n"
        );
    }

    #[test]
    fn json_has_all_report_fields() {
        let expected = json!({
            "exchanges": 3, "partitions_differed": 2, "keys_sent": 1000, "keys_received": 14,
            "failed": [{"peer": "c", "partitions": 7, "reason": "it is down"}],
        });
        assert_eq!(json!(report()), expected);
    }

    #[test]
    fn merged_report_lists_each_failed_peer_once() {
        let mut combined = report();
        merge_report(&mut combined, report());
        assert_eq!(
            (combined.failed, combined.partitions_differed, combined.exchanges),
            (vec![not_compared(14)], 4, 3)
        );
    }
}
