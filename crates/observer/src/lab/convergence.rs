//! Looks at what each replica holds, asking each for itself so that nothing is repaired by looking.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::divergence::ClusterFingerprint;
use super::target::Target;
use crate::invariants::{FinalState, not_converged};

/// How often the replicas are looked at.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How often they are while they differ and seem not to change: one may have changed back since it was seen.
const UNCHANGED_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// What every replica holds at about this moment. A member that does not answer is left out.
pub(super) async fn read_replicas<T: Target>(clients: &BTreeMap<String, T>, keys: &[String]) -> FinalState {
    let mut replicas = BTreeMap::new();
    for (name, client) in clients {
        match client.dump(keys).await {
            Some(dump) => drop(replicas.insert(name.clone(), dump)),
            None => tracing::debug!(%name, "a replica cannot be looked at"),
        }
    }
    FinalState { replicas }
}

/// Since when owners have held the same, for good.
#[derive(Debug)]
pub(super) struct ConvergenceTimes {
    /// All owners of all keys; `None` if they did not at the deadline.
    pub(super) all: Option<Instant>,
    /// Those of each key that they agreed on at the end.
    pub(super) keys: Vec<Instant>,
}

/// Waits until all owners of each key hold the same versions of it and go on doing so until `is_finished`, or `deadline` comes.
/// Members that agree are not asked again as long as their `fingerprint`, if they have one, stays the same.
pub(super) async fn wait_for_convergence<T: Target>(
    clients: &BTreeMap<String, T>,
    owners: impl Fn() -> BTreeMap<String, Vec<String>>,
    fingerprint: impl Fn() -> Option<ClusterFingerprint>,
    is_finished: impl Fn() -> bool,
    deadline: Instant,
) -> ConvergenceTimes {
    let all_keys: Vec<String> = owners().into_keys().collect();
    let (mut converged_since, mut last_fingerprint, mut last_read_at) = (None, None, Instant::now());
    let mut keys: BTreeMap<String, Instant> = BTreeMap::new();
    loop {
        let (was_finished, current_fingerprint) = (is_finished(), fingerprint());
        let may_have_changed = current_fingerprint.is_none() || current_fingerprint != last_fingerprint;
        let is_overdue = converged_since.is_none() && last_read_at.elapsed() >= UNCHANGED_POLL_INTERVAL;
        if may_have_changed || is_overdue {
            let owners = owners();
            let state = read_replicas(clients, &all_keys).await;
            // Seen after the last answer, so the agreement is at least as old as this.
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
        sleep(POLL_INTERVAL).await;
    }
}
