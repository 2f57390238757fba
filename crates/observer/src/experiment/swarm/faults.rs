//! The fault injector of the swarm test: begins and ends random episodes of the enabled faults.

use std::time::Duration;

use chinwag_fuzz_net::{
    DiskFault, DiskFile, FileCorruption, IoFaultKind, LinkFaults, NodeSelector, NodeSupervisor as _,
    RingAction,
};
use chinwag_sim::ClusterError;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use tokio::time::Instant;

use super::case::SwarmState;
use super::corrections::{correct_clocks, know_the_time, set_clock};
use super::plan::{LONG_OUTAGE, START_PERIOD, pick};
use super::resizing::Resizer;
use super::slow_nodes::SlowNodeInjector;
use super::{SwarmFault, links};
use crate::experiment::cluster::Cluster;

/// The most episodes at one time.
const EPISODES_MAX: usize = 3;
/// The time for which faults continue after the last case has begun.
const FINAL_PERIOD: Duration = Duration::from_secs(40);
/// The time without other faults around a rollback. Peers cannot detect a rollback unless they are reachable.
const ROLLBACK_MARGIN: Duration = Duration::from_secs(15);

/// One occurrence of a fault.
struct FaultEpisode {
    fault: SwarmFault,
    node: String,
    until: Instant,
}

/// The part of the system that an episode controls. Two episodes cannot control the same part at once.
#[derive(PartialEq, Eq)]
enum FaultScope<'a> {
    Process(&'a str),
    Connectivity,
    LinkQuality,
    Clocks,
}

impl FaultEpisode {
    fn scope(&self) -> FaultScope<'_> {
        match self.fault {
            SwarmFault::NetworkPartition | SwarmFault::OneWayLinks | SwarmFault::BrokenLink => {
                FaultScope::Connectivity
            }
            SwarmFault::PacketLoss | SwarmFault::SlowLinks => FaultScope::LinkQuality,
            SwarmFault::ClockSkew | SwarmFault::ClockCorrection => FaultScope::Clocks,
            _ => FaultScope::Process(&self.node),
        }
    }

    fn excludes(&self, other: &Self) -> bool {
        let faults = [self.fault, other.fault];
        let are_processes = [self, other].iter().all(|it| matches!(it.scope(), FaultScope::Process(_)));
        self.scope() == other.scope()
            || faults.contains(&SwarmFault::Rollback)
            || faults.contains(&SwarmFault::PowerCut) && are_processes
    }
}

pub(super) struct FaultInjector<'a> {
    cluster: &'a mut Cluster,
    state: &'a SwarmState,
    rng: StdRng,
    /// The faults that can still begin.
    remaining: Vec<SwarmFault>,
    episodes: Vec<FaultEpisode>,
}

impl<'a> FaultInjector<'a> {
    pub(super) fn new(cluster: &'a mut Cluster, state: &'a SwarmState, rng: StdRng) -> Self {
        Self { cluster, state, rng, remaining: state.plan.faults.clone(), episodes: Vec::new() }
    }

    /// Injects faults while the cases run. Returns when the last episode has ended.
    pub(super) async fn run(
        mut self,
        mut slow_nodes: SlowNodeInjector,
        mut resizer: Option<&mut Resizer>,
    ) -> Result<(), ClusterError> {
        let end = Instant::now() + START_PERIOD + self.state.plan.outage() + FINAL_PERIOD;
        while Instant::now() < end || !self.episodes.is_empty() || slow_nodes.active_faults().next().is_some()
        {
            let pause = Duration::from_millis(self.rng.random_range(0..6000));
            self.cluster.wait_until(Instant::now() + pause).await?;
            self.cluster.replicas().record_configurations();
            if know_the_time(&self.state.plan.nodes, self.cluster, self.state) {
                self.state.is_time_in_doubt.set(false);
            }
            if let Some(index) = self.episodes.iter().position(|episode| episode.until <= Instant::now()) {
                let episode = self.episodes.remove(index);
                self.state.log(None, &format!("{} ends ({})", episode.fault, episode.node));
                self.end(&episode).await?;
            } else if let Some(episode) = self.draw().filter(|_| Instant::now() < end) {
                self.state.log(None, &format!("{} begins ({})", episode.fault, episode.node));
                self.begin(&episode).await?;
                self.episodes.push(episode);
                self.state.fault_begun.notify_waiters();
            }
            slow_nodes.step(self.cluster, self.state, end)?;
            if let Some(resizer) = resizer.as_mut().filter(|_| Instant::now() < end) {
                resizer.step(self.cluster, self.state).await?;
            }
            let resize = resizer.as_ref().and_then(|_| Resizer::active_fault(self.cluster));
            let faults = self.episodes.iter().map(|episode| episode.fault).chain(resize);
            self.state.set_active_faults(faults.chain(slow_nodes.active_faults()).collect());
        }
        Ok(())
    }

    /// Draws an episode. Returns `None` if that episode cannot begin now.
    fn draw(&mut self) -> Option<FaultEpisode> {
        let plan = &self.state.plan;
        let fault = *self.remaining.choose(&mut self.rng)?;
        let needs_victim =
            plan.loses_a_replica(fault) || fault.changes_the_ring() || fault == SwarmFault::ClockSkew;
        let node = if needs_victim { plan.victim.clone() } else { pick(&mut self.rng, &plan.nodes) };
        let duration = match fault {
            SwarmFault::LongOutage => LONG_OUTAGE,
            SwarmFault::Rollback => ROLLBACK_MARGIN,
            _ => Duration::from_secs(pick(&mut self.rng, &[1, 4, 15, 40])),
        };
        let episode = FaultEpisode { fault, node, until: Instant::now() + duration };
        let is_possible =
            self.episodes.len() < EPISODES_MAX && !self.episodes.iter().any(|other| other.excludes(&episode));
        is_possible.then_some(episode)
    }

    async fn begin(
        &mut self,
        FaultEpisode { fault, node, until }: &FaultEpisode,
    ) -> Result<(), ClusterError> {
        let lasting = *until - Instant::now();
        if matches!(fault, SwarmFault::LongOutage | SwarmFault::ClockCorrection) {
            self.remaining.retain(|other| other != fault);
        }
        match fault {
            SwarmFault::Crash | SwarmFault::LongOutage | SwarmFault::Removal => self.kill(node).await?,
            SwarmFault::Shutdown => self.cluster.stop(node).await?,
            SwarmFault::Pause => self.cluster.pause(node, lasting),
            SwarmFault::SlowNode | SwarmFault::SlowDisk | SwarmFault::Resize => {
                unreachable!("no plan lists this fault")
            }
            SwarmFault::NetworkPartition => {
                let companion = pick(&mut self.rng, &self.state.plan.nodes);
                let (left, right): (Vec<_>, Vec<_>) = self
                    .state
                    .plan
                    .nodes
                    .iter()
                    .cloned()
                    .partition(|other| [node, &companion].contains(&other));
                self.state.log(None, &format!("the sides are {} | {}", left.join(" "), right.join(" ")));
                self.cluster.network().partition([left, right]);
            }
            SwarmFault::OneWayLinks => {
                self.cluster.network().block(&NodeSelector::nodes([node.clone()]), &NodeSelector::All)
            }
            SwarmFault::PacketLoss => {
                let faults =
                    LinkFaults { drop: 0.15, duplicate: 0.05, reorder: 0.1, ..LinkFaults::default() };
                self.cluster.network().set_links(&NodeSelector::All, &NodeSelector::All, faults);
            }
            SwarmFault::BrokenLink => links::cut_one(self.cluster, self.state, node, &mut self.rng),
            SwarmFault::SlowLinks => {
                links::limit(self.cluster, self.state, node, pick(&mut self.rng, &links::BYTES_PER_SECOND))
            }
            SwarmFault::ClockSkew => {
                let minutes = pick(&mut self.rng, &[-60, 60]);
                set_clock(self.cluster, self.state, node, minutes).await?;
            }
            SwarmFault::ClockCorrection => correct_clocks(self.cluster, self.state, &mut self.rng).await?,
            SwarmFault::DiskLoss => {
                self.kill(node).await?;
                self.cluster.lose_disk(node).await?;
            }
            SwarmFault::PowerLoss => self.kill_with(node, DiskFault::PowerLoss).await?,
            SwarmFault::PowerCut => {
                for node in &self.state.plan.nodes {
                    self.kill_with(node, DiskFault::PowerLoss).await?;
                }
            }
            SwarmFault::Corruption => {
                let damage = pick(
                    &mut self.rng,
                    &[
                        FileCorruption::FlipBit,
                        FileCorruption::ZeroPage,
                        FileCorruption::Truncate,
                        FileCorruption::Delete,
                    ],
                );
                let file = pick(
                    &mut self.rng,
                    &[DiskFile::Wal, DiskFile::Sstable, DiskFile::SyncLog, DiskFile::Manifest],
                );
                self.kill_with(node, DiskFault::Damage { damage, file, distinct: false }).await?;
            }
            SwarmFault::Rollback => self.inject(node, DiskFault::Snapshot)?,
            SwarmFault::FullDisk => {
                self.inject(node, DiskFault::Io { problem: IoFaultKind::Full, lasting: lasting / 2 })?;
                self.inject(node, DiskFault::Io { problem: IoFaultKind::NearlyFull, lasting })?;
            }
            SwarmFault::IoErrors => {
                let problem = pick(
                    &mut self.rng,
                    &[
                        IoFaultKind::ReadErrors,
                        IoFaultKind::WriteErrors,
                        IoFaultKind::SyncErrors,
                        IoFaultKind::Stall,
                    ],
                );
                self.inject(node, DiskFault::Io { problem, lasting })?;
            }
            SwarmFault::Decommission => {
                self.cluster
                    .change_ring(&RingAction { leave: vec![node.clone()], ..RingAction::default() })
                    .await?
            }
        }
        Ok(())
    }

    async fn end(&mut self, FaultEpisode { fault, node, until }: &FaultEpisode) -> Result<(), ClusterError> {
        match fault {
            SwarmFault::Crash
            | SwarmFault::Shutdown
            | SwarmFault::LongOutage
            | SwarmFault::DiskLoss
            | SwarmFault::PowerLoss
            | SwarmFault::Corruption => self.cluster.restart(node).await?,
            SwarmFault::PowerCut => {
                for node in &self.state.plan.nodes {
                    self.cluster.restart(node).await?;
                }
            }
            SwarmFault::NetworkPartition | SwarmFault::OneWayLinks | SwarmFault::BrokenLink => {
                self.cluster.network().heal()
            }
            SwarmFault::PacketLoss | SwarmFault::SlowLinks => self.cluster.network().clear_links(),
            SwarmFault::ClockSkew => set_clock(self.cluster, self.state, node, 0).await?,
            SwarmFault::Rollback => {
                self.kill_with(node, DiskFault::Rollback).await?;
                self.cluster.restart(node).await?;
                self.cluster.wait_until(Instant::now() + ROLLBACK_MARGIN).await?;
            }
            SwarmFault::Decommission => {
                self.cluster
                    .change_ring(&RingAction { join: vec![node.clone()], ..RingAction::default() })
                    .await?
            }
            SwarmFault::Removal => {
                self.cluster
                    .change_ring(&RingAction { remove: vec![node.clone()], ..RingAction::default() })
                    .await?;
                self.cluster.wait_until(Instant::now() + Duration::from_secs(10)).await?;
                self.cluster.restart(node).await?;
            }
            SwarmFault::Pause => self.state.last_resumption.set(Some(*until)),
            SwarmFault::SlowNode
            | SwarmFault::SlowDisk
            | SwarmFault::Resize
            | SwarmFault::ClockCorrection
            | SwarmFault::FullDisk
            | SwarmFault::IoErrors => {}
        }
        Ok(())
    }

    async fn kill(&mut self, node: &str) -> Result<(), ClusterError> {
        self.cluster.network().unplug(node);
        self.cluster.crash(node).await
    }

    async fn kill_with(&mut self, node: &str, fault: DiskFault) -> Result<(), ClusterError> {
        self.kill(node).await?;
        self.inject(node, fault)
    }

    fn inject(&mut self, node: &str, fault: DiskFault) -> Result<(), ClusterError> {
        self.state.log(None, &format!("the disk of {node} has the fault {fault:?}"));
        let is_applied = self.cluster.disk_fault(node, fault)?;
        assert!(is_applied, "a plan with disk faults has simulated disks");
        Ok(())
    }
}
