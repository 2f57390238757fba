//! Convergence detection: reads each replica's local state directly, so that the reads trigger no read
//! repair.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chinwag_history::invariants::{FinalState, not_converged};
use futures_util::stream::{self, StreamExt as _};
use tokio::time::{Instant, sleep};

use super::divergence::ClusterFingerprint;
use super::placement::{Placements, owners};
use super::store_client::StoreClients;

/// How often the replicas are read while they differ and their fingerprint is unchanged. A replica may have
/// changed and changed back between two polls.
const UNCHANGED_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The number of replicas that are read at the same time.
const CONCURRENT_READS: usize = 32;

/// When and how often the replicas are compared.
#[derive(Debug, Clone, Copy)]
pub struct ConvergencePolicy {
    /// How long the replicas may take to converge after the scenario ends. The default is 60 s.
    pub timeout: Duration,
    /// The pause between two comparisons. The default is 50 ms.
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

/// The times at which replicas converged and stayed converged.
#[derive(Debug)]
pub(super) struct ConvergenceTimes {
    /// When all keys had converged; `None` if they had not by the deadline.
    pub(super) all: Option<Instant>,
    /// When each key converged, for the keys that were converged at the end.
    pub(super) keys: Vec<Instant>,
}

/// Compares the replicas of the keys in `placements` every `poll_interval`. Returns true once they hold the
/// same versions, and false at `deadline`.
pub async fn replicas_converge(
    clients: &StoreClients,
    placements: &Placements,
    poll_interval: Duration,
    deadline: Instant,
) -> bool {
    let owners = || owners(placements);
    wait_for_convergence(clients, owners, || None, || true, poll_interval, deadline).await.all.is_some()
}

/// Waits until all replicas of each key hold the same versions and `is_finished` returns true, or until
/// `deadline`. Converged replicas are not read again while their `fingerprint`, if they have one, is
/// unchanged.
pub(super) async fn wait_for_convergence(
    clients: &StoreClients,
    owners: impl Fn() -> BTreeMap<String, Vec<String>>,
    fingerprint: impl Fn() -> Option<ClusterFingerprint>,
    is_finished: impl Fn() -> bool,
    poll_interval: Duration,
    deadline: Instant,
) -> ConvergenceTimes {
    let all_keys: Vec<String> = owners().into_keys().collect();
    let mut converged_since = None;
    let mut last_fingerprint = None;
    let mut last_read_at = Instant::now();
    let mut keys: BTreeMap<String, Instant> = BTreeMap::new();
    loop {
        let was_finished = is_finished();
        let current_fingerprint = fingerprint();
        let may_have_changed = current_fingerprint.is_none() || current_fingerprint != last_fingerprint;
        let is_overdue = converged_since.is_none() && last_read_at.elapsed() >= UNCHANGED_POLL_INTERVAL;
        if may_have_changed || is_overdue {
            let owners = owners();
            let state = read_replicas(clients, &all_keys).await;
            // Taken after the last response, so convergence happened no later than this.
            let now = Instant::now();
            let divergent: BTreeSet<String> =
                not_converged(&state, &owners).into_iter().map(|it| it.key).collect();
            for (key, owners) in &owners {
                let all_responded = owners.iter().all(|owner| state.replicas.contains_key(owner));
                if all_responded && !divergent.contains(key) {
                    keys.entry(key.clone()).or_insert(now);
                } else {
                    keys.remove(key);
                }
            }
            let is_converged = keys.len() == owners.len() && divergent.is_empty();
            converged_since = if is_converged { converged_since.or(Some(now)) } else { None };
            (last_fingerprint, last_read_at) =
                (current_fingerprint.filter(|_| state.replicas.len() == clients.len()), now);
        }
        let is_done = converged_since.is_some() && was_finished;
        if is_done || Instant::now() >= deadline {
            return ConvergenceTimes {
                all: converged_since.filter(|_| is_done),
                keys: keys.into_values().collect(),
            };
        }
        sleep(poll_interval).await;
    }
}
