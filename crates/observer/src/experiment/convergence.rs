//! Convergence detection: reads each replica's local state directly, so that the reads trigger no read
//! repair. Nodes in this process are inspected without requests, whose delays would count as convergence time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chinwag_history::invariants::{FinalState, not_converged};
use futures_util::stream::{self, StreamExt as _};
use tokio::time::{Instant, sleep};

use super::divergence::ReplicaInspector;
use super::placement::{Placements, owners};
use super::store_client::StoreClients;

/// How often the replicas are read while they differ and their fingerprint is unchanged. A replica may have
/// changed and changed back between two polls.
const UNCHANGED_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest pause between two inspections.
const INSPECTION_INTERVAL_MIN: Duration = Duration::from_millis(1);
/// The pause between two inspections is the time waited so far divided by this number, for a resolution of 5 %.
const INSPECTIONS_PER_ELAPSED: u32 = 20;
/// The number of replicas that are read at the same time.
const CONCURRENT_READS: usize = 32;

/// When and how often the replicas are compared.
#[derive(Debug, Clone, Copy)]
pub struct ConvergencePolicy {
    /// How long the replicas may take to converge after the scenario ends. The default is 60 s.
    pub timeout: Duration,
    /// The pause between two comparisons. The default is 50 ms. Nodes in this process are compared more often
    /// at first.
    pub poll_interval: Duration,
    /// True if a comparison would distort the workload's latency, and so must wait for the scenario's end.
    pub waits_for_workload: bool,
}

impl Default for ConvergencePolicy {
    fn default() -> Self {
        Self {
            timeout: Duration::from_secs(60),
            poll_interval: Duration::from_millis(50),
            waits_for_workload: false,
        }
    }
}

/// Reads the local state of every replica concurrently. Nodes that do not respond are omitted.
pub(super) async fn read_replicas(clients: &StoreClients, keys: &[String]) -> FinalState {
    let mut replicas = BTreeMap::new();
    let mut dumps = stream::iter(clients)
        .map(|(name, client)| async move { (name, client.dump(keys).await) })
        .buffer_unordered(CONCURRENT_READS);
    while let Some((name, dump)) = dumps.next().await {
        match dump {
            Some(dump) => drop(replicas.insert(name.clone(), dump)),
            None => tracing::debug!(%name, "failed to read a replica's data"),
        }
    }
    FinalState { replicas }
}

/// The result of the wait for convergence.
#[derive(Debug)]
pub(super) struct Convergence {
    /// The time from which all keys stayed converged; `None` if they had not converged by the deadline.
    pub(super) since: Option<Instant>,
    /// The number of keys whose replicas differed at the end. An inspector also compares the disks of stopped nodes.
    pub(super) differing: usize,
}

/// Waits until all replicas of each key hold the same versions and `is_finished` returns true, or until
/// `deadline`. With an `inspector`, the keys are those that it inspects instead of those in `placements`, and
/// the `clients` only confirm the final state.
pub(super) async fn wait_for_convergence(
    clients: &StoreClients,
    placements: &Placements,
    inspector: Option<&ReplicaInspector>,
    is_finished: impl Fn() -> bool,
    poll_interval: Duration,
    deadline: Instant,
) -> Convergence {
    let start = Instant::now();
    let mut tracker = ConvergenceTracker::default();
    let mut is_converged = false;
    let mut last_fingerprint = None;
    let mut inspected_at = start;
    loop {
        let was_finished = is_finished();
        let mut pause = poll_interval;
        if let Some(inspector) = inspector {
            let fingerprint = Some(inspector.fingerprint());
            let is_overdue = !is_converged && inspected_at.elapsed() >= UNCHANGED_POLL_INTERVAL;
            if fingerprint != last_fingerprint || is_overdue {
                is_converged = tracker.record(&inspector.unconverged_keys());
                last_fingerprint = fingerprint;
                inspected_at = Instant::now();
            }
            if is_converged && was_finished {
                is_converged = tracker.record(&read_unconverged_inspected_keys(clients, inspector).await);
            }
            pause = pause.min((start.elapsed() / INSPECTIONS_PER_ELAPSED).max(INSPECTION_INTERVAL_MIN));
        } else {
            is_converged = tracker.record(&read_unconverged_keys(clients, placements).await);
        }
        let is_done = is_converged && was_finished;
        if is_done || Instant::now() >= deadline {
            let differing =
                inspector.filter(|_| !is_done).map_or(tracker.unconverged, |it| it.divergent_keys().len());
            return Convergence { since: tracker.converged_since.filter(|_| is_done), differing };
        }
        sleep(pause).await;
    }
}

/// Reads all replicas, and returns the keys whose replicas differ or do not all respond.
async fn read_unconverged_keys(clients: &StoreClients, placements: &Placements) -> BTreeSet<String> {
    let owners = owners(placements);
    let state = read_replicas(clients, &Vec::from_iter(placements.keys().cloned())).await;
    let divergent = not_converged(&state, &owners).into_iter().map(|violation| violation.key);
    let unread = owners
        .into_iter()
        .filter(|(_, owners)| !owners.iter().all(|owner| state.replicas.contains_key(owner)));
    divergent.chain(unread.map(|(key, _)| key)).collect()
}

/// Like [`read_unconverged_keys`], for the keys of `inspector`. The replicas of a key that no node stores
/// agree.
async fn read_unconverged_inspected_keys(
    clients: &StoreClients,
    inspector: &ReplicaInspector,
) -> BTreeSet<String> {
    let state = read_replicas(clients, &[]).await;
    let owners = owners(&inspector.placements(state.keys()));
    let divergent = not_converged(&state, &owners).into_iter().map(|violation| violation.key);
    divergent.chain(inspector.keys_owned_by(|owner| !state.replicas.contains_key(owner))).collect()
}

/// Tracks since when all keys have been converged.
#[derive(Debug, Default)]
struct ConvergenceTracker {
    /// The number of keys that the last comparison found unconverged.
    unconverged: usize,
    converged_since: Option<Instant>,
}

impl ConvergenceTracker {
    /// Records the result of a comparison that has just ended, and returns true if all keys have converged.
    fn record(&mut self, unconverged: &BTreeSet<String>) -> bool {
        self.unconverged = unconverged.len();
        self.converged_since =
            unconverged.is_empty().then(|| self.converged_since.unwrap_or_else(Instant::now));
        unconverged.is_empty()
    }
}
