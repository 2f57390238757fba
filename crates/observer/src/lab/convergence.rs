//! Looks at what each replica holds, asking each for itself so that nothing is repaired by looking.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::divergence::Fingerprint;
use super::target::Target;
use crate::invariants::{FinalState, not_converged};

/// How often the replicas are looked at.
const POLL: Duration = Duration::from_millis(50);
/// How often they are while they differ and seem not to change: one may have changed back since it was seen.
const POLL_UNCHANGED: Duration = Duration::from_secs(1);

/// What every replica holds at about this moment. A member that does not answer is left out.
pub(super) async fn peek<T: Target>(clients: &BTreeMap<String, T>, keys: &[String]) -> FinalState {
    let mut replicas = BTreeMap::new();
    for (name, client) in clients {
        match client.holdings(keys).await {
            Some(holdings) => drop(replicas.insert(name.clone(), holdings)),
            None => tracing::debug!(%name, "a replica cannot be looked at"),
        }
    }
    FinalState { replicas }
}

/// Since when owners have held the same, for good.
#[derive(Debug)]
pub(super) struct Agreement {
    /// All owners of all keys; `None` if they did not at the deadline.
    pub(super) all: Option<Instant>,
    /// Those of each key that they agreed on at the end.
    pub(super) keys: Vec<Instant>,
}

/// Waits until all owners of each key hold the same versions of it and go on doing so until `is_over`, or `deadline` comes.
/// Members that agree are not asked again as long as their `fingerprint`, if they have one, stays the same.
pub(super) async fn wait_for_agreement<T: Target>(
    clients: &BTreeMap<String, T>,
    owners: impl Fn() -> BTreeMap<String, Vec<String>>,
    fingerprint: impl Fn() -> Option<Fingerprint>,
    is_over: impl Fn() -> bool,
    deadline: Instant,
) -> Agreement {
    let all: Vec<String> = owners().into_keys().collect();
    let (mut since, mut seen, mut seen_at) = (None, None, Instant::now());
    let mut keys: BTreeMap<String, Instant> = BTreeMap::new();
    loop {
        let (was_over, held) = (is_over(), fingerprint());
        let may_have_changed = held.is_none() || held != seen;
        let is_overdue = since.is_none() && seen_at.elapsed() >= POLL_UNCHANGED;
        if may_have_changed || is_overdue {
            let owners = owners();
            let state = peek(clients, &all).await;
            // Seen after the last answer, so the agreement is at least as old as this.
            let now = Instant::now();
            let apart: BTreeSet<String> =
                not_converged(&state, &owners).into_iter().map(|it| it.key).collect();
            for (key, owners) in &owners {
                let answered = owners.iter().all(|owner| state.replicas.contains_key(owner));
                if answered && !apart.contains(key) {
                    keys.entry(key.clone()).or_insert(now);
                } else {
                    keys.remove(key);
                }
            }
            let agree = keys.len() == owners.len() && apart.is_empty();
            since = if agree { since.or(Some(now)) } else { None };
            (seen, seen_at) = (held.filter(|_| state.replicas.len() == clients.len()), now);
        }
        let is_done = since.is_some() && was_over;
        if is_done || Instant::now() >= deadline {
            return Agreement { all: since.filter(|_| is_done), keys: keys.into_values().collect() };
        }
        sleep(POLL).await;
    }
}
