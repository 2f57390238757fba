//! The scenario player: executes each step at its time. Network faults go to the fault table; process, disk
//! and clock faults go to a [`NodeSupervisor`].

use std::collections::BTreeMap;
use std::time::Duration;

use thiserror::Error;
use tokio::time::{Instant, sleep_until};

use crate::clock::ClockOffset;
use crate::disk::DiskFault;
use crate::plan::Reconnection;
use crate::scenario::{RingAction, Scenario, ScenarioAction, ScenarioStep};
use crate::selector::NodeSelector;
use crate::sim::SimulationSettings;
use crate::slowdown::Slowdown;
use crate::table::FaultTable;

/// Runs the nodes of an experiment, and applies process, disk and clock faults to them.
pub trait NodeSupervisor {
    /// The error returned when an operation on a node fails.
    type Error: std::error::Error + 'static;

    /// Stops a node as `kill -9` would, without closing connections or flushing. Returns once the node's
    /// sockets are closed.
    ///
    /// The node is already unplugged, so any packets that it still sends are dropped.
    fn crash(&mut self, node: &str) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Wipes the disk of a crashed node, so that the node restarts with no stored data.
    fn lose_disk(&mut self, node: &str) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Sets the node's wall clock to true time plus `offset`, replacing any previous offset. The offset
    /// survives crashes and restarts, and a node that is down gets it when it starts. Timers and timeouts do
    /// not follow the wall clock, and must not be affected.
    fn set_clock(
        &mut self,
        node: &str,
        offset: ClockOffset,
    ) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Suspends the node's tasks and timers for `lasting`, like a stop-the-world garbage collection pause.
    /// Overdue work runs as soon as the pause ends. Overlapping pauses last until the latest end, and a crash
    /// ends them.
    ///
    /// The fault table already delays the node's packets, so a supervisor that cannot suspend the node may do
    /// nothing.
    fn pause(&mut self, node: &str, lasting: Duration);

    /// Restarts a crashed node with the data that survived the crash. The node is already plugged in.
    fn restart(&mut self, node: &str) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Requests a ring change, without waiting for it to complete. The default does nothing, which suits
    /// nodes that have no ring.
    fn change_ring(&mut self, _change: &RingAction) -> impl Future<Output = Result<(), Self::Error>> + Send {
        async { Ok(()) }
    }

    /// Applies `fault` to a node's disk. Returns false, as the default does, if the supervisor cannot inject
    /// disk faults.
    fn disk_fault(&mut self, _node: &str, _fault: DiskFault) -> Result<bool, Self::Error> {
        Ok(false)
    }

    /// Sets the slowdown of a node's processor, replacing any previous one. The slowdown survives crashes and
    /// restarts. Returns false, as the default does, if the supervisor cannot slow nodes down.
    fn set_slowdown(&mut self, _node: &str, _slowdown: Slowdown) -> bool {
        false
    }

    /// Waits until `deadline`, the time of the next step. A supervisor may restart nodes that exit in the
    /// meantime.
    fn wait_until(&mut self, deadline: Instant) -> impl Future<Output = Result<(), Self::Error>> + Send {
        async move {
            sleep_until(deadline).await;
            Ok(())
        }
    }
}

/// The reason why a scenario stopped early. The effects of earlier steps on the table and the nodes are not
/// undone.
#[derive(Debug, Error)]
pub enum PlayError<E: std::error::Error + 'static> {
    /// The nemesis has not been expanded into steps; nothing was done. Play the scenario that
    /// [`with_nemesis`](Scenario::with_nemesis) returns.
    #[error("the random faults of this scenario have not been generated")]
    NotDrawn,
    /// The supervisor could not stop a node.
    #[error("cannot crash {node:?} at {at:?}: {source}")]
    Crash {
        /// The node.
        node: String,
        /// The time of the step.
        at: Duration,
        /// The supervisor's error.
        source: E,
    },
    /// The supervisor could not wipe a crashed node's disk.
    #[error("cannot wipe the disk of {node:?} at {at:?}: {source}")]
    LoseDisk {
        /// The node.
        node: String,
        /// The time of the step.
        at: Duration,
        /// The supervisor's error.
        source: E,
    },
    /// The scenario has a disk fault, and the supervisor cannot inject disk faults.
    #[error("disk faults can only be injected in a simulation")]
    NoDiskFaults,
    /// The scenario slows a node down, and the supervisor cannot do that.
    #[error("a node can only be slowed down in a simulation")]
    NoSlowdowns,
    /// The supervisor could not apply a disk fault.
    #[error("cannot inject a fault into the disk of {node:?} at {at:?}: {source}")]
    Disk {
        /// The node.
        node: String,
        /// The time of the step.
        at: Duration,
        /// The supervisor's error.
        source: E,
    },
    /// The supervisor failed while waiting between two steps.
    #[error("cannot supervise the nodes: {0}")]
    Supervise(#[source] E),
    /// The supervisor could not set a node's clock.
    #[error("cannot set the clock of {node:?} at {at:?}: {source}")]
    SetClock {
        /// The node.
        node: String,
        /// The time of the step.
        at: Duration,
        /// The supervisor's error.
        source: E,
    },
    /// The supervisor could not start a joining node.
    #[error("cannot change the ring at {at:?}: {source}")]
    Ring {
        /// The time of the step.
        at: Duration,
        /// The supervisor's error.
        source: E,
    },
    /// The supervisor could not restart a node; the node stays down.
    #[error("cannot restart {node:?} at {at:?}: {source}")]
    Restart {
        /// The node.
        node: String,
        /// The time of the step.
        at: Duration,
        /// The supervisor's error.
        source: E,
    },
}

impl<E: std::error::Error + 'static> PlayError<E> {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        matches!(self, Self::NotDrawn).then(|| "call `Scenario::with_nemesis` first".to_owned())
    }
}

/// Plays `scenario` from now until its end, on tokio's clock. Sets the initial link faults, then executes
/// each step at its time, calling `on_step` just before. A slow supervisor delays only the steps whose times
/// it overruns.
///
/// Faults that are active at the end stay active. If nodes are still [reconnecting](SimulationSettings) at the end, the function
/// waits for them.
///
/// # Errors
///
/// Returns [`PlayError::NotDrawn`] if the scenario still has a nemesis. If the supervisor fails, returns its
/// error and skips the remaining steps.
pub async fn play<H: NodeSupervisor>(
    scenario: &Scenario,
    table: &FaultTable,
    supervisor: &mut H,
    mut on_step: impl FnMut(&ScenarioStep),
) -> Result<(), PlayError<H::Error>> {
    if scenario.nemesis().is_some() {
        return Err(PlayError::NotDrawn);
    }
    let start = Instant::now();
    let mut clock_offsets = BTreeMap::new();
    table.set_links(&NodeSelector::All, &NodeSelector::All, scenario.links().clone());
    let mut returns = DelayedReturns { table, settings: scenario.simulation, start, pending: Vec::new() };
    for step in scenario.steps() {
        returns.complete_until(step.at(), supervisor).await?;
        supervisor.wait_until(start + step.at()).await.map_err(PlayError::Supervise)?;
        tracing::debug!(at = ?step.at(), phase = step.phase(), action = ?step.action(), "scenario step");
        on_step(step);
        returns.delay_links(step);
        execute_step(step, table, supervisor, &mut clock_offsets).await?;
        returns.delay_node(step);
    }
    returns.complete_until(Duration::MAX, supervisor).await?;
    supervisor.wait_until(start + scenario.duration()).await.map_err(PlayError::Supervise)
}

/// Returns restarted nodes and healed links to service, after the delays of the scenario's settings.
struct DelayedReturns<'a> {
    table: &'a FaultTable,
    settings: SimulationSettings,
    start: Instant,
    /// The returns that are still due, each with its time in the scenario.
    pending: Vec<(Duration, Return<'a>)>,
}

#[derive(PartialEq)]
enum Return<'a> {
    Node(&'a str),
    Links(Reconnection),
}

impl<'a> DelayedReturns<'a> {
    /// Keeps the links blocked that `step`, which is about to be executed, opens.
    fn delay_links(&mut self, step: &ScenarioStep) {
        let (node, delay) = match step.action() {
            ScenarioAction::Restart(node) => (Some(node.as_str()), self.settings.reconnect_after_restart),
            // A network partition replaces the previous one, and may so heal links.
            ScenarioAction::Heal | ScenarioAction::Partition(_) => (None, self.settings.reconnect_after_heal),
            _ => return,
        };
        if !delay.is_zero() {
            self.pending.push((step.at() + delay, Return::Links(self.table.begin_reconnection(node))));
        }
    }

    /// Unplugs the node that `step` has restarted for its startup time, which a crash ends.
    fn delay_node(&mut self, step: &'a ScenarioStep) {
        match step.action() {
            ScenarioAction::Restart(node) if !self.settings.startup_time.is_zero() => {
                self.table.unplug(node);
                self.pending.push((step.at() + self.settings.startup_time, Return::Node(node)));
            }
            ScenarioAction::Crash { node, .. } => self.pending.retain(|(_, it)| *it != Return::Node(node)),
            _ => {}
        }
    }

    /// Waits for the returns that are due by the scenario's time `end`, and completes them.
    async fn complete_until<H: NodeSupervisor>(
        &mut self,
        end: Duration,
        supervisor: &mut H,
    ) -> Result<(), PlayError<H::Error>> {
        self.pending.sort_by_key(|&(due, _)| due);
        for (due, returning) in self.pending.extract_if(.., |&mut (due, _)| due <= end) {
            supervisor.wait_until(self.start + due).await.map_err(PlayError::Supervise)?;
            match returning {
                Return::Node(node) => self.table.plug(node),
                Return::Links(id) => self.table.end_reconnection(id),
            }
        }
        Ok(())
    }
}

/// Executes one step. `clock_offsets` holds the current clock offset of each node.
async fn execute_step<H: NodeSupervisor>(
    step: &ScenarioStep,
    table: &FaultTable,
    supervisor: &mut H,
    clock_offsets: &mut BTreeMap<String, ClockOffset>,
) -> Result<(), PlayError<H::Error>> {
    let at = step.at();
    match step.action() {
        ScenarioAction::Links { from, to, faults } => table.set_links(from, to, faults.clone()),
        ScenarioAction::ClearLinks => table.clear_links(),
        ScenarioAction::Partition(groups) => table.partition(groups.iter().cloned()),
        ScenarioAction::Block { from, to } => table.block(from, to),
        ScenarioAction::Ring(change) => {
            supervisor.change_ring(change).await.map_err(|source| PlayError::Ring { at, source })?
        }
        ScenarioAction::Heal => table.heal(),
        ScenarioAction::Crash { node, lose_disk } => {
            table.unplug(node);
            let crashed = supervisor.crash(node).await;
            crashed.map_err(|source| PlayError::Crash { node: node.clone(), at, source })?;
            if *lose_disk {
                let lost = supervisor.lose_disk(node).await;
                lost.map_err(|source| PlayError::LoseDisk { node: node.clone(), at, source })?;
            }
        }
        ScenarioAction::Restart(node) => {
            table.plug(node);
            let restarted = supervisor.restart(node).await;
            restarted.map_err(|source| PlayError::Restart { node: node.clone(), at, source })?;
        }
        ScenarioAction::Disk { node, fault } => {
            let injected = supervisor.disk_fault(node, *fault);
            if !injected.map_err(|source| PlayError::Disk { node: node.clone(), at, source })? {
                return Err(PlayError::NoDiskFaults);
            }
        }
        ScenarioAction::Pause { node, lasting } => {
            table.pause(node, *lasting);
            supervisor.pause(node, *lasting);
        }
        ScenarioAction::Slow { node, factor } => {
            if !supervisor.set_slowdown(node, *factor) {
                return Err(PlayError::NoSlowdowns);
            }
        }
        ScenarioAction::ClockSkew { node, by } | ScenarioAction::ClockJump { node, by } => {
            let offset = clock_offsets.entry(node.clone()).or_default();
            let jumps = matches!(step.action(), ScenarioAction::ClockJump { .. });
            *offset = if jumps { *offset + *by } else { *by };
            let set = supervisor.set_clock(node, *offset).await;
            set.map_err(|source| PlayError::SetClock { node: node.clone(), at, source })?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
