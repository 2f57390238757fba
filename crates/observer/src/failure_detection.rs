//! Failure detector evaluation: compares each node's view of its peers with the faults that the scenario
//! injected. Measures false positives, the time for views to converge after the last heal, and the time to
//! detect a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chinwag_client::wire::{MemberChange, MemberChangeKind};
use chinwag_fuzz_net::Scenario;
use serde::{Deserialize, Serialize};

/// How long an unreachable node may still be declared down after it becomes reachable again, because
/// dissemination takes time.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// One run of a node, from a start to the next crash, with the membership changes that the node observed.
/// Times are relative to the start of the scenario; earlier events are clamped to zero.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeRun {
    /// The node's name.
    pub node: String,
    /// When the node started.
    pub from: Duration,
    /// When the node crashed, if it did.
    pub until: Option<Duration>,
    /// The node's generation at this start. Updates with a lower generation refer to an earlier run.
    pub generation: u64,
    /// The membership changes that the node observed, each with its time.
    pub changes: Vec<(Duration, MemberChange)>,
}

/// A false positive of the failure detector: a node considered a peer down that was running and reachable.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FalsePositive {
    /// The node that considered its peer down.
    pub node: String,
    /// The peer that was considered down.
    pub peer: String,
    /// Milliseconds since the start of the scenario.
    pub at_ms: f64,
    /// True if the node declared the peer down itself; false if it learned of the declaration by gossip.
    pub detected_locally: bool,
}

/// The accuracy and speed of the failure detector during a run.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct FailureDetectorStats {
    /// The cases in which a running node was considered down by a peer, although no network partition or
    /// pause separated the two.
    pub false_positives: Vec<FalsePositive>,
    /// Milliseconds from the last heal until every node first considered every other node alive. `None` if
    /// that never happened, or if nothing was healed.
    pub converged_after_ms: Option<f64>,
    /// 1 if the nodes never all considered each other alive after the last heal, and otherwise 0.
    pub unconverged_runs: u64,
    /// Milliseconds from a node's restart until each of its peers had seen it come back or had crashed; the
    /// maximum over all restarts. `None` if no node restarted, or if a restart went unnoticed.
    pub restart_known_after_ms: Option<f64>,
    /// The number of restarts that a running peer had still not noticed at the end.
    pub unnoticed_restarts: u64,
}

impl FailureDetectorStats {
    /// Compares the membership changes observed in all node runs with the faults of `scenario`.
    #[must_use]
    pub fn new(runs: &[NodeRun], scenario: &Scenario) -> Self {
        let time_to_converge =
            |heal| views_converged_at(runs, heal).map(|at| milliseconds(at.saturating_sub(heal)));
        let convergence = scenario.last_heal().map(time_to_converge);
        let is_restart =
            |run: &&NodeRun| runs.iter().any(|earlier| earlier.node == run.node && earlier.from < run.from);
        let restarts: Vec<_> =
            runs.iter().filter(is_restart).map(|run| restart_detection_time(run, runs)).collect();
        let unnoticed_restarts = restarts.iter().filter(|time| time.is_none()).count() as u64;
        let slowest_restart = restarts.into_iter().flatten().max().filter(|_| unnoticed_restarts == 0);
        Self {
            false_positives: false_positives(runs, scenario),
            converged_after_ms: convergence.flatten(),
            unconverged_runs: (convergence == Some(None)).into(),
            restart_known_after_ms: slowest_restart.map(milliseconds),
            unnoticed_restarts,
        }
    }
}

fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}

impl NodeRun {
    fn is_running_at(&self, at: Duration) -> bool {
        self.from <= at && self.until.is_none_or(|until| at < until)
    }
}

fn false_positives(runs: &[NodeRun], scenario: &Scenario) -> Vec<FalsePositive> {
    let mut positives = Vec::new();
    for run in runs {
        for (at, change) in run.changes.iter().filter(|(_, change)| change.kind == MemberChangeKind::Down) {
            let is_healthy = |peer: &&NodeRun| {
                peer.node == change.name && peer.is_running_at(*at) && peer.generation <= change.generation
            };
            let is_unreachable =
                || scenario.were_separated(&run.node, &change.name, at.saturating_sub(GRACE_PERIOD)..=*at);
            if runs.iter().any(|peer| is_healthy(&peer)) && !is_unreachable() {
                positives.push(FalsePositive {
                    node: run.node.clone(),
                    peer: change.name.clone(),
                    at_ms: milliseconds(*at),
                    detected_locally: change.by.as_ref() == Some(&run.node),
                });
            }
        }
    }
    positives
}

/// Returns the first time at or after `heal` at which every node runs and considers every other alive.
/// In real time, a node starts slightly later than the step that restarts it.
fn views_converged_at(runs: &[NodeRun], heal: Duration) -> Option<Duration> {
    // Events at the same time are ordered: crashes, then starts, then membership changes.
    let mut events: BTreeSet<(Duration, u8, usize, usize)> = BTreeSet::new();
    for (index, run) in runs.iter().enumerate() {
        events.extend(run.until.map(|until| (until, 0, index, 0)));
        events.insert((run.from, 1, index, 0));
        events.extend(
            run.changes.iter().enumerate().map(|(change_index, (at, _))| (*at, 2, index, change_index)),
        );
    }
    let mut running: BTreeMap<&str, &NodeRun> = BTreeMap::new();
    let mut alive: BTreeMap<(&str, &str), u64> = BTreeMap::new();
    let nodes: BTreeSet<&String> = runs.iter().map(|run| &run.node).collect();
    let views_agree = |running: &BTreeMap<&str, &NodeRun>, alive: &BTreeMap<(&str, &str), u64>| {
        let sees_alive = |observer: &str, peer: &str, generation: u64| {
            observer == peer
                || alive.get(&(observer, peer)).is_some_and(|&seen_generation| seen_generation >= generation)
        };
        running.len() == nodes.len()
            && running
                .keys()
                .all(|observer| running.iter().all(|(peer, run)| sees_alive(observer, peer, run.generation)))
    };
    let mut healed = false;
    for (at, event_kind, index, change_index) in events {
        if at > heal && !healed {
            healed = true;
            if views_agree(&running, &alive) {
                return Some(heal);
            }
        }
        let run = &runs[index];
        let observer = run.node.as_str();
        match event_kind {
            0 => drop(running.remove(observer)),
            1 => {
                running.insert(observer, run);
                alive.retain(|(name, _), _| *name != observer);
            }
            _ => apply_change(&mut alive, observer, &run.changes[change_index].1),
        }
        if healed && views_agree(&running, &alive) {
            return Some(at);
        }
    }
    (!healed && views_agree(&running, &alive)).then_some(heal)
}

fn apply_change<'a>(
    alive: &mut BTreeMap<(&'a str, &'a str), u64>,
    observer: &'a str,
    change: &'a MemberChange,
) {
    let pair = (observer, change.name.as_str());
    match change.kind {
        MemberChangeKind::Up | MemberChangeKind::Refuted => {
            alive.insert(pair, change.generation);
        }
        MemberChangeKind::Suspect | MemberChangeKind::Down | MemberChangeKind::Left => {
            alive.remove(&pair);
        }
        MemberChangeKind::MetaChanged | MemberChangeKind::Accused => {}
    }
}

/// Returns the time from a restart until each peer had seen it or had crashed. Returns `None` if a peer did
/// neither.
fn restart_detection_time(run: &NodeRun, runs: &[NodeRun]) -> Option<Duration> {
    let mut peers = runs.iter().filter(|peer| peer.node != run.node && peer.is_running_at(run.from));
    let detection_time = |other: &NodeRun| {
        let up_event = other.changes.iter().find(|(at, change)| {
            *at >= run.from
                && change.kind == MemberChangeKind::Up
                && change.name == run.node
                && change.generation >= run.generation
        });
        up_event.map(|(at, _)| *at).or(other.until).map(|at| at - run.from)
    };
    peers.try_fold(Duration::ZERO, |longest, peer| Some(detection_time(peer)?.max(longest)))
}

#[cfg(test)]
mod tests;
