//! The supervisor of an experiment's nodes. Like a service manager, it only restarts nodes that have exited.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chinwag_fuzz_net::{DiskFault, IoFaultKind, NodeSupervisor as _};
use chinwag_node::storage::DiskOptions;
use chinwag_node::{Node, NodeFailure};
use chinwag_sim::ClusterError;
use futures_util::FutureExt as _;
use tokio::time::{Instant, sleep_until};

use super::Cluster;

/// How often the nodes are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The pause before each attempt to start a node that has exited.
const RESTART_DELAY: Duration = Duration::from_millis(500);

/// Tracks the nodes that exited without being crashed by a scenario step.
#[derive(Debug, Default)]
pub(super) struct Supervisor {
    /// The nodes that should be running and are not.
    exited: BTreeMap<String, ExitedNode>,
    /// The nodes whose disks were given a fault that may cause an exit.
    allowed_to_exit: BTreeSet<String>,
    /// Descriptions of the exits that no injected fault explains.
    unexpected: Vec<String>,
}

#[derive(Debug)]
struct ExitedNode {
    reason: String,
    next_start: Instant,
}

impl Supervisor {
    /// Records a fault that was injected into a node's disk.
    pub(super) fn record_fault(&mut self, node: &str, fault: DiskFault) {
        let may_exit = match fault {
            DiskFault::Io { problem: IoFaultKind::WriteErrors | IoFaultKind::SyncErrors, .. } => true,
            DiskFault::Io { problem: IoFaultKind::Stall, lasting } => {
                lasting >= DiskOptions::default().stall_timeout
            }
            DiskFault::Io {
                problem:
                    IoFaultKind::Full
                    | IoFaultKind::NearlyFull
                    | IoFaultKind::ReadErrors
                    | IoFaultKind::SlowReads(_),
                ..
            }
            | DiskFault::PowerLoss
            | DiskFault::Damage { .. }
            | DiskFault::Snapshot
            | DiskFault::Rollback => false,
        };
        self.allowed_to_exit.extend(may_exit.then(|| node.to_owned()));
    }

    /// Returns the reason why a running node cannot continue, if there is one. Each reason is returned once.
    pub(super) fn check(&mut self, name: &str, node: &Node) -> Option<String> {
        let failure = node.failure().now_or_never()?;
        let is_expected = match failure {
            NodeFailure::Store(_) => self.allowed_to_exit.contains(name),
            NodeFailure::Rejected { .. } => return None,
            NodeFailure::Panicked(_) => false,
        };
        self.unexpected.extend((!is_expected).then(|| format!("{name} stopped: {failure}")));
        Some(failure.to_string())
    }

    /// Schedules a start of a node that exited or failed to start.
    pub(super) fn schedule_start(&mut self, node: &str, reason: String) {
        tracing::debug!(node, reason, "a node will be restarted");
        self.exited
            .insert(node.to_owned(), ExitedNode { reason, next_start: Instant::now() + RESTART_DELAY });
    }

    /// Cancels the restart of a node. Returns false if none was scheduled.
    pub(super) fn cancel_start(&mut self, node: &str) -> bool {
        self.exited.remove(node).is_some()
    }
}

impl Cluster {
    /// Restarts nodes as they exit, until `deadline`.
    pub(super) async fn supervise_until(&mut self, deadline: Instant) -> Result<(), ClusterError> {
        while Instant::now() < deadline {
            sleep_until(deadline.min(Instant::now() + POLL_INTERVAL)).await;
            for (name, reason) in self.failed_nodes() {
                self.nodes.network().unplug(&name);
                self.crash(&name).await?;
                self.supervisor.schedule_start(&name, reason);
            }
            let due: Vec<_> = self
                .supervisor
                .exited
                .extract_if(.., |_, exited| exited.next_start <= Instant::now())
                .collect();
            for (name, _) in due {
                self.restart(&name).await?;
            }
        }
        Ok(())
    }

    /// Returns descriptions of the run's unexpected exits, and of the nodes that should be running and are
    /// not.
    pub fn failures(&mut self) -> Vec<String> {
        self.failed_nodes();
        let down = self
            .supervisor
            .exited
            .iter()
            .map(|(name, exited)| format!("{name} failed to start: {}", exited.reason));
        self.supervisor.unexpected.iter().cloned().chain(down).collect()
    }

    fn failed_nodes(&mut self) -> Vec<(String, String)> {
        let running = self.nodes.running();
        running.filter_map(|(name, node)| Some((name.clone(), self.supervisor.check(name, node)?))).collect()
    }
}
