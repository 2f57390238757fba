//! The nodes as processes: their settings, and starting, killing and pausing them.

use std::sync::Arc;
use std::time::Duration;

use chinwag_fuzz_net::{ClockOffset, Slowdown};
use chinwag_node::membership::{N_MAX, ReplicationFactor, Tokens};
use chinwag_node::{Bucket, Buckets, Config, Environment, Node, ReadPolicy, buckets};
use futures_util::FutureExt as _;
use serde::Serialize;

use super::Simulation;
use super::connection::Process;
use super::stores::StoreContents;
use crate::failure::{Failure, FailureCode};
use crate::language::command::{NodeSpec, ProcessCommand};
use crate::messages::NodeTap;

/// How long a start waits for the node to meet its peers.
const START_LIMIT: Duration = Duration::from_secs(5);

/// Whether a node is running.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProcessState {
    /// The node is running.
    Running,
    /// The node is suspended, and will continue.
    Paused,
    /// The node was killed, and can be restarted.
    Killed,
    /// The node was removed or decommissioned.
    Gone,
}

impl ProcessState {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Killed => "killed",
            Self::Gone => "gone",
        }
    }
}

/// A node of the lab, across its restarts.
#[derive(Debug)]
pub(super) struct LabNode {
    pub(super) config: Config,
    pub(super) clock_offset: ClockOffset,
    pub(super) lifecycle: Lifecycle,
}

#[derive(Debug)]
pub(super) enum Lifecycle {
    Started(Arc<Process>),
    /// The node is not running, and its disk has these contents.
    Stopped(StoreContents),
    Gone,
}

impl Simulation {
    pub(super) async fn control_process(&mut self, command: ProcessCommand) -> Result<(), Failure> {
        match command {
            ProcessCommand::Start(spec) => {
                let name = spec.name.to_string();
                match self.state(&name) {
                    ProcessState::Gone => self.add_node(spec).placement.joins_manually = true,
                    ProcessState::Killed => {}
                    ProcessState::Running | ProcessState::Paused => {
                        return Err(FailureCode::Invalid.because(format!("node {name} is already running")));
                    }
                }
                self.restart(&[name]).await?;
            }
            ProcessCommand::Kill { nodes, loses_disk } => {
                nodes.iter().try_for_each(|name| self.check_not_gone(name))?;
                for name in &nodes {
                    if loses_disk { self.wipe(name).await? } else { self.kill(name).await? }
                }
            }
            ProcessCommand::Restart(nodes) => self.restart(&nodes).await?,
            ProcessCommand::Pause(name, duration) => {
                self.process(&name)?.pause(duration);
                self.cluster.pause(&name, duration);
            }
            ProcessCommand::Slow(name, slowdown) => {
                self.check_not_gone(&name)?;
                self.cluster.set_slowdown(&name, slowdown);
            }
            ProcessCommand::Skew(name, offset) => {
                self.node_mut(&name).clock_offset = offset;
                self.cluster.set_clock(&name, offset);
            }
        }
        Ok(())
    }

    /// Returns the state of the node `name`. A name that was never used counts as gone.
    pub(super) fn state(&self, name: &str) -> ProcessState {
        match self.nodes.get(name).map(|node| &node.lifecycle) {
            Some(Lifecycle::Started(process)) if process.is_paused() => ProcessState::Paused,
            Some(Lifecycle::Started(_)) => ProcessState::Running,
            Some(Lifecycle::Stopped(_)) => ProcessState::Killed,
            Some(Lifecycle::Gone) | None => ProcessState::Gone,
        }
    }

    /// Returns the names of the nodes that are not gone.
    pub(super) fn present_nodes(&self) -> impl Iterator<Item = &String> {
        self.nodes.keys().filter(|name| self.state(name) != ProcessState::Gone)
    }

    pub(crate) fn process(&self, name: &str) -> Result<&Arc<Process>, Failure> {
        match &self.nodes[name].lifecycle {
            Lifecycle::Started(process) => Ok(process),
            Lifecycle::Stopped(_) | Lifecycle::Gone => Err(not_running(name)),
        }
    }

    pub(super) fn running_node(&self, name: &str) -> Result<&Node, Failure> {
        self.cluster.node(name).ok_or_else(|| not_running(name))
    }

    fn check_not_gone(&self, name: &str) -> Result<(), Failure> {
        if self.state(name) == ProcessState::Gone {
            let failure = FailureCode::Invalid.because(format!("node {name} was removed or decommissioned"));
            return Err(failure.with_hint(&format!("`join {name}` adds a new node with that name")));
        }
        Ok(())
    }

    fn node_mut(&mut self, name: &str) -> &mut LabNode {
        self.nodes.get_mut(name).expect("the parser has checked the name")
    }

    pub(super) async fn start_initial_nodes(
        &mut self,
        configure: impl Fn(&mut Config),
    ) -> Result<(), Failure> {
        let specs = self.spec.nodes.clone();
        let preset = self.spec.preset;
        for spec in &specs {
            let config = self.add_node(spec.clone());
            config.initial_members = match preset {
                Some(preset) => preset.members(),
                None => specs.iter().map(|it| (it.name.clone(), Tokens::default())).collect(),
            };
            config.initial_zones =
                specs.iter().filter_map(|it| Some((it.name.clone(), it.zone.clone()?))).collect();
            configure(config);
        }
        for spec in &specs {
            self.start_process(spec.name.as_str()).await?;
        }
        Ok(())
    }

    /// Adds a node that is linked to all others and has not started yet, and returns its settings.
    pub(super) fn add_node(&mut self, NodeSpec { name, zone }: NodeSpec) -> &mut Config {
        let address = self.cluster.address(name.as_str());
        let mut config = Config::new(name.clone(), address);
        config.repair = self.spec.repair;
        config.placement.zone = zone;
        let (kind, delete_retention) = (self.spec.kind, self.spec.delete_retention);
        let read_policy = ReadPolicy { repair: self.spec.read_repair_of(kind), ..ReadPolicy::DEFAULT };
        config.buckets =
            Buckets::new([Bucket { kind, read_policy, delete_retention, ..Bucket::new(buckets::DEFAULT) }])
                .expect("the bucket has no limits");
        config.parameters.initial_n =
            self.spec.n.unwrap_or_else(|| ReplicationFactor::new(N_MAX).expect("the maximum is valid"));
        config.parameters.partitions = self.spec.partitions;
        if let Some(preset) = self.spec.preset {
            config.parameters.partitions = preset.partitions();
            config.parameters.partitioner = preset.partitioner();
            config.parameters.key_space = preset.key_space();
            config.placement.tokens = preset.tokens(&name).unwrap_or_default();
        }
        self.traffic.lock().names.add_node(name.clone(), address);
        self.cluster.set_clock(name.as_str(), ClockOffset::NONE);
        self.cluster.set_slowdown(name.as_str(), Slowdown::NONE);
        self.network.attach(name.as_str(), self.nodes.keys());
        self.apply_network();
        let lifecycle = Lifecycle::Stopped(StoreContents::default());
        self.nodes.insert(name.to_string(), LabNode { config, clock_offset: ClockOffset::NONE, lifecycle });
        &mut self.node_mut(name.as_str()).config
    }

    pub(super) async fn start_process(&mut self, name: &str) -> Result<(), Failure> {
        if self.cluster.running().count() >= usize::from(N_MAX) {
            return Err(FailureCode::Invalid
                .because(format!("cannot start {name}: the lab runs at most {N_MAX} nodes")));
        }
        let seeds =
            self.present_nodes().filter(|peer| *peer != name).map(|peer| self.nodes[peer].config.listen);
        // A live node has no port before its first start.
        let seeds = seeds.filter(|address| address.port() != 0).collect();
        let config = Config { seeds, ..self.nodes[name].config.clone() };
        // The log of a live cluster's messages would grow for as long as an application uses the cluster.
        let tap = self
            .cluster
            .testbed()
            .is_simulated()
            .then(|| NodeTap { node: name.to_owned(), traffic: self.traffic.clone() });
        let customize =
            |environment: &mut Environment| environment.message_tap = tap.map(|tap| Arc::new(tap) as _);
        let node = self.cluster.start_with(config, customize).await?;
        let (process, address) = (Process::new(name, node), node.address());
        self.node_mut(name).config.listen = address;
        self.node_mut(name).lifecycle = Lifecycle::Started(Arc::new(process));
        Ok(())
    }

    async fn restart(&mut self, names: &[String]) -> Result<(), Failure> {
        names.iter().try_for_each(|name| self.check_not_gone(name))?;
        for name in names {
            self.kill(name).await?;
            self.start_process(name).await?;
        }
        self.run_until(START_LIMIT, |simulation| names.iter().all(|name| simulation.has_met_its_peers(name)))
            .await;
        Ok(())
    }

    /// Returns true if the node `name` and each peer with a link to it know each other's current generation.
    fn has_met_its_peers(&self, name: &str) -> bool {
        let Some(node) = self.cluster.node(name) else { return true };
        let mut peers =
            self.cluster.running().filter(|(peer, _)| *peer != name && self.network.connects(name, peer));
        peers.all(|(peer_name, peer)| {
            node.knows_cluster_time() && self.has_contact(node, peer_name) && self.has_contact(peer, name)
        })
    }

    pub(crate) async fn kill_all(mut self) {
        // The records of the running nodes refer to their sockets.
        let names = Vec::from_iter(std::mem::take(&mut self.nodes).into_keys());
        for name in names {
            // A node that is not running needs no kill.
            self.cluster.kill(&name).await.ok();
        }
    }

    /// Kills the node `name` if it is running.
    async fn kill(&mut self, name: &str) -> Result<(), Failure> {
        let Ok(process) = self.process(name) else { return Ok(()) };
        let disk = self.contents(name)?;
        process.disconnect_clients();
        self.node_mut(name).lifecycle = Lifecycle::Stopped(disk);
        self.traffic.lock().transit.close_node(name);
        self.cluster.kill(name).await?;
        Ok(())
    }

    /// Kills the node `name` if it is running, and erases its disk.
    pub(super) async fn wipe(&mut self, name: &str) -> Result<(), Failure> {
        let id = self.nodes[name].config.name.id();
        let storage_id = self.configuration().ok().and_then(|newest| newest.members().get(&id)?.storage_id);
        self.lost_disks.extend(storage_id.map(|storage_id| (id, storage_id)));
        self.kill(name).await?;
        self.erasures_ns.insert(name.to_owned(), self.traffic.lock().log.next_timestamp_ns());
        self.node_mut(name).lifecycle = Lifecycle::Stopped(StoreContents::default());
        Ok(self.cluster.wipe(name)?)
    }

    /// Stops the node `name` for good. Its clients lose their links to it.
    pub(super) async fn retire(&mut self, name: &str) -> Result<(), Failure> {
        self.wipe(name).await?;
        self.node_mut(name).lifecycle = Lifecycle::Gone;
        self.clients.values_mut().for_each(|client| client.links.retain(|node| node != name));
        Ok(())
    }

    /// Stops the nodes whose real process would have exited: after a decommission, or after a fatal error.
    pub(super) async fn stop_exited_nodes(&mut self) {
        for name in Vec::from_iter(self.nodes.keys().cloned()) {
            let Some(node) = self.cluster.node(&name) else { continue };
            let result = if node.decommissioned().now_or_never().is_some() {
                self.retire(&name).await
            } else if let Some(error) = node.failure().now_or_never() {
                let failure = FailureCode::Internal.because(format!("node {name} has exited: {error}"));
                let failure = Failure { hint: error.hint(), ..failure };
                self.kill(&name).await.and(Err(failure))
            } else {
                continue;
            };
            if let Err(failure) = result {
                self.report("", Err(failure));
            }
        }
    }
}

fn not_running(name: &str) -> Failure {
    FailureCode::Invalid.because(format!("node {name} is not running"))
}
