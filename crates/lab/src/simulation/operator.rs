//! An operator's commands: ring changes, repairs and buckets. They use the nodes' administrative requests, so
//! all rules of rebalancing apply.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use chinwag_client::Client;
use chinwag_client::admin::{BucketSettings, RingChange};
use chinwag_client::wire::RepairScope;
use chinwag_node::topology::{ClusterConfiguration, RingStatus};
use chinwag_node::{BucketKind, Node, buckets};

use super::{ProcessState, Simulation};
use crate::failure::{Failure, FailureCode};
use crate::language::command::{NodeSpec, OperatorCommand};
use crate::text::{counted, join, or_else};

/// How long a command waits for its ring change.
const RING_CHANGE_LIMIT: Duration = Duration::from_secs(30);

impl Simulation {
    /// Executes `command`, and returns the text to print.
    pub(super) async fn operate(&mut self, command: OperatorCommand) -> Result<String, Failure> {
        match command {
            OperatorCommand::Join(spec) => self.join(spec).await,
            OperatorCommand::Decommission(name) => {
                self.running_node(&name)?;
                if self.spec.n.is_none() {
                    return Err(FailureCode::Invalid
                        .because(format!("with `n=all`, no node can take over the replicas of {name}"))
                        .with_hint(&format!("use `settle`, and then `remove {name}`")));
                }
                self.change_ring(RingChange { leave: vec![name.clone()], ..RingChange::default() }).await?;
                self.await_ring(&format!("the decommission of {name}")).await?;
                Ok(format!("{name} has left the ring"))
            }
            OperatorCommand::Remove(name) => {
                self.retire(&name).await?;
                self.await_ring(&format!("the removal of {name}")).await?;
                Ok(format!("{name} was removed from the ring"))
            }
            OperatorCommand::Repair { node, peer } => self.repair(&node, peer).await,
            OperatorCommand::Bucket(settings) => self.create_bucket(settings).await,
            OperatorCommand::Settle(limit) => self.settle(limit).await,
        }
    }

    /// Returns the running node with the newest configuration and, among those, the most working links.
    pub(super) fn best_informed_node(&self) -> Result<&Node, Failure> {
        let rank = |(name, node): &(&String, &Node)| {
            let configuration = node.configuration();
            let is_member = configuration.is_current_member(self.nodes[*name].config.name.id());
            let links = self.cluster.running().filter(|(peer, _)| self.network.connects(name, peer)).count();
            Reverse((is_member, configuration.id().epoch(), self.state(name) == ProcessState::Running, links))
        };
        let best = self.cluster.running().min_by_key(rank).map(|(_, node)| node);
        best.ok_or_else(|| FailureCode::Unavailable.because("no node is running"))
    }

    pub(super) fn configuration(&self) -> Result<Arc<ClusterConfiguration>, Failure> {
        self.best_informed_node().map(Node::configuration)
    }

    pub(super) fn is_member(&self, name: &str) -> bool {
        self.configuration().is_ok_and(|newest| newest.is_current_member(self.nodes[name].config.name.id()))
    }

    fn operator_client(&self) -> Result<Client, Failure> {
        Ok(Client::in_process(self.best_informed_node()?.in_process()))
    }

    async fn change_ring(&self, change: RingChange) -> Result<(), Failure> {
        self.operator_client()?.admin().change_ring(change).await?;
        Ok(())
    }

    async fn join(&mut self, spec: NodeSpec) -> Result<String, Failure> {
        let name = spec.name.to_string();
        if self.state(&name) == ProcessState::Killed {
            self.wipe(&name).await?;
        }
        if self.cluster.node(&name).is_none() {
            self.add_node(spec);
            self.start_process(&name).await?;
        } else if !self.is_member(&name) {
            self.change_ring(RingChange { join: vec![name.clone()], ..RingChange::default() }).await?;
        }
        self.await_ring(&format!("the join of {name}")).await?;
        self.running_node(&name)?;
        Ok(format!("{name} has joined the ring"))
    }

    /// Waits until no ring change is in progress. `change` names the awaited change in the error.
    async fn await_ring(&mut self, change: &str) -> Result<(), Failure> {
        let removal = self.remove_gone_members().await;
        if self.run_until(RING_CHANGE_LIMIT, Self::is_ring_stable).await {
            return Ok(());
        }
        let mut reasons = self.ring_blockers();
        if reasons.is_empty() {
            let status = self.operator_client()?.admin().status().await?;
            reasons = [status.warnings, status.in_progress].concat();
            reasons.extend(removal.err().map(|failure| failure.message));
        }
        let reasons = or_else(reasons.join("; "), "the nodes report no reason");
        Err(FailureCode::Incomplete
            .because(format!("{change} did not finish within {RING_CHANGE_LIMIT:?}: {reasons}"))
            .with_hint("a rebalance needs all replicas and their links; repair the fault, then `settle`"))
    }

    /// Returns the nodes that were killed for good, and that the ring still lists.
    pub(super) fn gone_members(&self) -> Vec<String> {
        self.nodes
            .keys()
            .filter(|name| self.state(name) == ProcessState::Gone && self.is_member(name))
            .cloned()
            .collect()
    }

    /// Removes the nodes that were killed for good from the ring. Recovers the cluster first if a majority of
    /// the voters is lost, but never because voters are only unreachable.
    pub(super) async fn remove_gone_members(&mut self) -> Result<(), Failure> {
        let remove = self.gone_members();
        if remove.is_empty() {
            return Ok(());
        }
        let configuration = self.configuration()?;
        let is_lost = |voter: &_| {
            remove.iter().any(|name| self.nodes[name].config.name.id() == *voter)
                || self
                    .lost_disks
                    .iter()
                    .any(|(node, disk)| node == voter && configuration.is_voter(*node, *disk))
        };
        let operator = self.operator_client()?;
        if 2 * configuration.voters().filter(is_lost).count() >= configuration.voters().count() {
            let status = operator.admin().recover(false).await?;
            self.output.print(&format!(
                "a majority of the voters is lost; recovered the cluster on {}",
                status.node
            ));
        }
        operator
            .admin()
            .change_ring(RingChange { remove, data_is_lost: true, ..RingChange::default() })
            .await?;
        Ok(())
    }

    /// Returns true if all running nodes have the same ring, and no node has yet to join or leave it.
    pub(super) fn is_ring_stable(&self) -> bool {
        let Ok(newest) = self.configuration() else { return self.present_nodes().next().is_none() };
        self.nodes.iter().all(|(name, entry)| {
            let id = entry.config.name.id();
            let Some(node) = self.cluster.node(name) else {
                return self.state(name) == ProcessState::Killed || !newest.is_current_member(id);
            };
            match newest.members().get(&id).filter(|member| !member.has_departed()) {
                Some(member) => {
                    member.status == RingStatus::Active
                        && member.storage_id.is_some_and(|disk| !self.lost_disks.contains(&(id, disk)))
                        && node.configuration().id() == newest.id()
                        && node.is_stable()
                }
                None => entry.config.placement.joins_manually && node.store().is_empty(),
            }
        })
    }

    /// Describes the injected faults that can block a ring change.
    pub(super) fn ring_blockers(&self) -> Vec<String> {
        let mut blockers = Vec::new();
        let mut broken_links = Vec::new();
        for name in self.present_nodes() {
            match self.state(name) {
                ProcessState::Killed => blockers.push(format!("node {name} is down")),
                ProcessState::Paused => blockers.push(format!("node {name} is paused")),
                ProcessState::Running | ProcessState::Gone => {}
            }
            let unreachable =
                self.present_nodes().filter(|peer| name < *peer && !self.network.connects(name, peer));
            broken_links.extend(unreachable.map(|peer| format!("{name} and {peer}")));
        }
        if !broken_links.is_empty() {
            blockers.push(format!("there is no working link between {}", broken_links.join(", ")));
        }
        blockers
    }

    async fn repair(&self, node: &str, peer: Option<String>) -> Result<String, Failure> {
        let client = Client::in_process(self.running_node(node)?.in_process());
        let report = client.admin().repair_within(RepairScope { with: peer, partitions: None }).await?;
        let summary =
            format!("{node} sent {} and received {}", counted(report.keys_sent, "key"), report.keys_received);
        if report.failed.is_empty() {
            return Ok(summary);
        }
        let failures =
            report.failed.iter().map(|it| format!("the repair with {} failed: {}", it.peer, it.reason));
        Err(FailureCode::Incomplete.because(format!("{summary}; {}", join(failures, "; "))))
    }

    async fn create_bucket(&mut self, settings: BucketSettings) -> Result<String, Failure> {
        let name = settings.name.clone();
        if name == buckets::DEFAULT {
            return Err(FailureCode::Invalid
                .because("the default bucket already exists")
                .with_hint("the options of `cluster` configure it"));
        }
        if self.spec.n.is_none()
            && settings.n.is_none()
            && settings.kind.is_some_and(BucketKind::has_registers)
        {
            return Err(FailureCode::Invalid
                .because("registers need a fixed replication factor")
                .with_hint("give the bucket its own `n=`"));
        }
        self.traffic.lock().names.add_bucket(&name);
        let kind = settings.kind.unwrap_or_default();
        self.history
            .add_bucket(kind, settings.delete_retention.unwrap_or_else(|| kind.default_delete_retention()));
        let read_repair = self.spec.read_repair_of(kind);
        self.operator_client()?.admin().create_bucket(BucketSettings { read_repair, ..settings }).await?;
        self.await_ring(&format!("the announcement of bucket {name}")).await?;
        Ok(format!("created bucket {name}"))
    }
}
