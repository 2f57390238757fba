//! `chinwag cluster status`: a one-screen overview of the cluster, and waiting until no change is in
//! progress.

use std::collections::BTreeSet;
use std::time::Duration;

use chinwag_client::admin::{ClusterHealth, ClusterStatus, IncomingTransfer, MemberStatus};
use chinwag_client::{Client, RequestError};
use chinwag_gateway::documents::StatusDocument;
use humantime::format_duration;
use tokio::time::sleep;

use crate::cli::connection::{ConnectionArgs, OutputArgs};
use crate::cli::failure::{CliError, Exit};
use crate::cli::output;
use crate::cli::output::progress::ProgressReporter;
use crate::cli::output::table::{Align, fields, table};
use crate::cli::output::text::counted;
use crate::cli::request::read_failed;

/// The interval between two status requests while waiting.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The number of consecutive failed status requests that are tolerated. The queried node may be the one that
/// is leaving.
const FAILURES_MAX: u32 = 3;

/// Show the cluster's health, or check whether a node is safe to stop
///
/// The first --connect node collects the status of all members, including any rebalance in progress. The cluster is
/// degraded if a node does not respond, a partition is under-replicated, or there is a warning. The command exits
/// with 0 if the cluster is healthy or rebalancing, and with 5 if it is degraded or starting.
///
/// --probe and --until-safe also check whether the first --connect node is safe to stop, and exit with 0 only if it
/// is. The node is safe to stop if four conditions hold. No cluster change, such as a rebalance, is in progress.
/// Every partition keeps a majority of its replicas without the node. The voters, which are the members that
/// decide configuration changes, also keep a majority without the node. The node and its peers accept each
/// other's cluster secret, and the peers' certificates are valid. For each remaining node, the majorities count
/// only the peers to which its links work.
///
/// With zones, the node's zone must also keep its local quorums. If the zone has too few replicas ever to do so,
/// the node is safe to stop, and the status names the consistency levels at which requests can fail.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Show the health, the nodes and any warnings
  chinwag cluster status

  # Wait until a node can be restarted safely
  chinwag cluster status --connect 10.0.0.2 --until-safe")]
pub(crate) struct StatusCommand {
    /// Wait until all joins, streaming and ownership handoffs are complete before printing the status
    #[arg(long)]
    wait: bool,
    /// Wait until the node is safe to stop before printing the status; for rolling restarts
    #[arg(long, conflicts_with = "wait")]
    until_safe: bool,
    /// Check once whether the node is safe to stop; this probes the links between all nodes
    #[arg(long, conflicts_with = "wait")]
    probe: bool,
    /// Only check that the node is a member and has copied the data of a lost directory, without contacting its
    /// peers; for readiness probes
    #[arg(long, conflicts_with_all = ["wait", "until_safe", "probe", "json"])]
    ready: bool,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: ConnectionArgs,
}

impl StatusCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let client = self.connection.first_node_client()?;
        if self.ready {
            let ready = client.admin().ready().await;
            client.close().await;
            ready.map_err(read_failed)?;
            return output::print("ready\n").map(|()| Exit::Success);
        }
        let status = if self.wait {
            wait_until_stable(&client, 0).await
        } else if self.until_safe {
            poll_until(&client, decided_status, |it| {
                Some(it.unsafe_to_stop.clone()).filter(|it| !it.is_empty())
            })
            .await
        } else if self.probe {
            client.admin().probed_status().await
        } else {
            client.admin().status().await
        };
        client.close().await;
        let status = status.map_err(read_failed)?;
        let checks_stop = self.probe || self.until_safe;
        let has_passed = if checks_stop {
            status.unsafe_to_stop.is_empty()
        } else {
            matches!(status.health(), ClusterHealth::Healthy | ClusterHealth::Rebalancing)
        };
        if self.output.json {
            output::print_json(&StatusDocument::from(status))?;
        } else {
            let verdict = if checks_stop { stop_verdict(&status) } else { Vec::new() };
            output::print(&render_with(&status, verdict))?;
        }
        Ok(if has_passed { Exit::Success } else { Exit::Violation })
    }
}

/// Waits until the configuration has reached at least `epoch` and no change is in progress.
pub(super) async fn wait_until_stable(client: &Client, epoch: u64) -> Result<ClusterStatus, RequestError> {
    poll_until(client, async |client| client.admin().status().await, |status| pending_changes(status, epoch))
        .await
}

fn pending_changes(status: &ClusterStatus, epoch: u64) -> Option<Vec<String>> {
    (!status.in_progress.is_empty() || status.epoch < epoch).then(|| changes_in_progress(status))
}

/// Returns the status, and probes the links if nothing else makes the node unsafe to stop.
async fn decided_status(client: &Client) -> Result<ClusterStatus, RequestError> {
    let status = client.admin().status().await?;
    if status.needs_probe { client.admin().probed_status().await } else { Ok(status) }
}

/// Polls the status until `pending_reasons` returns `None`. Shows progress, and prints each warning once.
async fn poll_until(
    client: &Client,
    request: impl AsyncFn(&Client) -> Result<ClusterStatus, RequestError>,
    pending_reasons: impl Fn(&ClusterStatus) -> Option<Vec<String>>,
) -> Result<ClusterStatus, RequestError> {
    let progress = ProgressReporter::new(100);
    let mut reported = BTreeSet::new();
    let mut failures = 0;
    let mut most_moving = 0;
    let outcome = loop {
        match request(client).await {
            Ok(status) => {
                let Some(reasons) = pending_reasons(&status) else { break Ok(status) };
                failures = 0;
                most_moving = status.moving.max(most_moving);
                progress.show(percent_done(&status, most_moving), &reasons.join("; "));
                for warning in
                    status.warnings.into_iter().filter(|warning| reported.insert(without_figures(warning)))
                {
                    progress.println(&format!("warning: {warning}"));
                }
            }
            Err(error) if failures == FAILURES_MAX => break Err(error),
            Err(_) => failures += 1,
        }
        sleep(POLL_INTERVAL).await;
    };
    progress.clear();
    outcome
}

/// Returns the part of a warning that stays the same when, for example, the free space of a disk changes.
fn without_figures(warning: &str) -> String {
    warning.split(' ').filter(|word| word.trim_start_matches('(').parse::<f64>().is_err()).collect()
}

fn changes_in_progress(status: &ClusterStatus) -> Vec<String> {
    let left = status.moving.saturating_sub(status.moved);
    let copied = (left > 0).then(|| format!("{} left to stream", counted(left, "partition")));
    let transfers = status
        .members
        .iter()
        .filter_map(|member| Some(describe_transfer(&member.name, member.transfer.as_ref()?)));
    transfers.chain(copied).chain(status.in_progress.iter().cloned()).collect()
}

/// Returns the progress of a rebalance that began with `most_moving` partitions, or else that of the slowest rebuild.
fn percent_done(status: &ClusterStatus, most_moving: u64) -> u64 {
    let transfers = status.members.iter().filter_map(|member| member.transfer.as_ref());
    let streamed = most_moving - status.moving.saturating_sub(status.moved);
    (100 * streamed).checked_div(most_moving).or_else(|| transfers.map(percent_stored).min()).unwrap_or(100)
}

fn percent_stored(transfer: &IncomingTransfer) -> u64 {
    100 * transfer.keys_stored / (transfer.keys_stored + transfer.keys_remaining).max(1)
}

fn describe_transfer(node: &str, transfer: &IncomingTransfer) -> String {
    let IncomingTransfer { keys_stored, keys_remaining, keys_per_minute, seconds_remaining, waiting_for } =
        transfer;
    let rate = match keys_per_minute {
        0 => "no keys are arriving".to_owned(),
        1..600 => format!("{keys_per_minute} keys/min"),
        600.. => format!("{} keys/s", keys_per_minute / 60),
    };
    // The replicas that did not respond may have further keys, so the total is unknown.
    if !waiting_for.is_empty() {
        let stored = counted(*keys_stored, "key");
        return format!("{node} has {stored}, and cannot finish without {}; {rate}", waiting_for.join(", "));
    }
    let total = keys_stored + keys_remaining;
    let time = seconds_remaining
        .map(|seconds| format!(", about {} left", format_duration(Duration::from_secs(seconds))));
    let percent = percent_stored(transfer);
    format!("{node} has {keys_stored} of {total} keys ({percent}%); {rate}{}", time.unwrap_or_default())
}

/// Returns the lines that say whether the node of a probed status is safe to stop.
fn stop_verdict(status: &ClusterStatus) -> Vec<String> {
    match (&status.unsafe_to_stop[..], &status.stop_warnings[..]) {
        ([], []) => vec!["yes".to_owned()],
        ([], risks) => risks.iter().map(|risk| format!("yes, but {risk}")).collect(),
        (reasons, _) => reasons.iter().map(|reason| format!("no: {reason}")).collect(),
    }
}

pub(super) fn render(status: &ClusterStatus) -> String {
    render_with(status, Vec::new())
}

fn render_with(status: &ClusterStatus, stop_verdict: Vec<String>) -> String {
    use Align::{Left, Right};
    let title = match &status.cluster {
        Some(cluster) => format!("cluster {cluster}, epoch {}", status.epoch),
        None => "the cluster has no committed configuration yet".to_owned(),
    };
    let headings = [
        ("name", Left),
        ("status", Left),
        ("reachable", Left),
        ("zone", Left),
        ("weight", Right),
        ("partitions", Right),
        ("keys", Right),
        ("pending hints", Right),
    ];
    let members = table(&headings, &status.members.iter().map(row).collect::<Vec<_>>());
    let mut lines = Vec::new();
    let mut list = |name: &str, items: Vec<String>, otherwise: Option<&str>| {
        let otherwise = otherwise.filter(|_| items.is_empty()).map(str::to_owned);
        let names = std::iter::once(name).chain(std::iter::repeat("")).map(str::to_owned);
        lines.extend(names.zip(items.into_iter().chain(otherwise)));
    };
    let upgrade = status.available_version.as_ref().map(|version| {
        format!("all members support {version}; run `chinwag cluster upgrade` once no node needs to go back")
    });
    list("health", vec![status.health().to_string()], None);
    list("cluster version", status.version.iter().cloned().chain(upgrade).collect(), None);
    list("changes in progress", changes_in_progress(status), Some("none"));
    let under_replicated = counted(status.under_replicated, "partition");
    list("under-replicated", vec![under_replicated], None);
    list(
        "reads",
        status
            .staleness
            .iter()
            .map(|entry| format!("{} at {}: {}", entry.bucket, entry.consistency, entry.verdicts))
            .collect(),
        None,
    );
    list("warnings", status.warnings.clone(), None);
    list(&format!("safe to stop {}", status.node), stop_verdict, None);
    format!("{title}\n\n{members}\n{}", fields(&lines))
}

fn row(member: &MemberStatus) -> Vec<String> {
    let or_dash = |cell: Option<String>| cell.unwrap_or_else(|| "-".to_owned());
    vec![
        member.name.clone(),
        format!("{}{}", member.status, if member.is_voter { ", voter" } else { "" }),
        if member.usage.is_some() { "yes" } else { "no" }.to_owned(),
        or_dash(member.zone.clone()),
        member.weight.to_string(),
        member.partitions.to_string(),
        or_dash(member.usage.map(|it| it.keys.to_string())),
        or_dash(member.usage.map(|it| it.hints.to_string())),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfer_shows_only_the_figures_that_are_known() {
        let describe = |keys_per_minute, seconds_remaining, waiting_for: &[&str]| {
            let waiting_for = waiting_for.iter().map(ToString::to_string).collect();
            let transfer = IncomingTransfer {
                keys_stored: 250,
                keys_remaining: 750,
                keys_per_minute,
                seconds_remaining,
                waiting_for,
            };
            describe_transfer("c", &transfer)
        };
        assert_eq!(
            describe(600, Some(75), &[]),
            "c has 250 of 1000 keys (25%); 10 keys/s, about 1m 15s left"
        );
        assert_eq!(
            describe(30, Some(1500), &[]),
            "c has 250 of 1000 keys (25%); 30 keys/min, about 25m left"
        );
        assert_eq!(describe(0, None, &[]), "c has 250 of 1000 keys (25%); no keys are arriving");
        assert_eq!(
            describe(600, None, &["a", "b"]),
            "c has 250 keys, and cannot finish without a, b; 10 keys/s"
        );
    }
}
