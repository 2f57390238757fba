//! Measures how soon after a fault the replicas agree again, while writes continue.
//!
//! A busy cluster always has some write in flight, so its replicas may never be equal. The measurement therefore follows
//! only the *disputed* versions: those that some, but not all, replicas of a key had when the fault ended. A dispute
//! ends once every replica has the version, or none has it because it was superseded. The absence of a key counts as
//! a version.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use chinwag_fuzz_net::Scenario;
use chinwag_history::history::RecordedVersion;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, sleep_until};

use super::convergence::read_replicas;
use super::divergence::{ReplicaInspector, VersionsByKey};
use super::events::FaultTimeline;
use super::placement::Placements;
use super::results::Agreement;
use super::store_client::StoreClients;
use crate::summary::Phase;

/// The shortest pause between two comparisons.
const PAUSE_MIN: Duration = Duration::from_millis(10);
/// A pause is the time waited so far divided by this number, for a resolution of 5 %.
const PAUSES_PER_ELAPSED: u32 = 20;

/// For each phase of a run, its recovery if that is measured.
#[derive(Debug)]
pub(super) struct Recoveries(Vec<Option<Recovery>>);

impl Recoveries {
    /// Prepares the measurement for a scenario that begins at `start`.
    pub(super) fn new(
        phases: &[Phase],
        scenario: &Scenario,
        start: Instant,
        can_compare_replicas: bool,
    ) -> Self {
        let faults = FaultTimeline::new(scenario).periods(Duration::ZERO);
        let recovery = |phase: &Phase| {
            // Random faults may end before their phase does.
            let ends_ms = faults.iter().map(|fault| fault.to_ms).filter(|&end_ms| end_ms <= phase.from_ms);
            let end = ends_ms
                .reduce(f64::max)
                .map_or_else(|| phase.start(), |ms| Duration::from_secs_f64(ms / 1000.0));
            (phase.is_recovery && can_compare_replicas)
                .then(|| Recovery { began: start + end, agreed: Cell::default() })
        };
        Self(phases.iter().map(recovery).collect())
    }

    /// Compares the replicas for as long as the future is polled: with the `inspector`, or else through `clients`.
    pub(super) async fn watch<T>(
        &self,
        clients: &StoreClients,
        placements: &Placements,
        inspector: Option<&ReplicaInspector>,
    ) -> T {
        join_all(self.0.iter().flatten().map(async |recovery| match inspector {
            Some(inspector) => recovery.watch(async || inspector.divergent_keys()).await,
            None => recovery.watch(async || read_values(clients, placements).await).await,
        }))
        .await;
        std::future::pending().await
    }

    /// Ends the measurement. `converged` is the time from which all replicas were equal, if there is one.
    pub(super) fn finish(self, converged: Option<Instant>) -> Vec<Option<Agreement>> {
        self.0.into_iter().map(|recovery| recovery.map(|it| it.finish(converged))).collect()
    }
}

/// The recovery from one fault.
#[derive(Debug)]
struct Recovery {
    began: Instant,
    agreed: Cell<Option<Instant>>,
}

impl Recovery {
    /// Compares the versions that `read` returns, from the end of the fault until all of its disputes have ended.
    async fn watch<V: Ord + Clone>(&self, read: impl AsyncFn() -> VersionsByKey<V>) {
        sleep_until(self.began).await;
        let mut remaining = disputed(&read().await);
        while !remaining.is_empty() {
            sleep((self.began.elapsed() / PAUSES_PER_ELAPSED).max(PAUSE_MIN)).await;
            remaining = &remaining & &disputed(&read().await);
        }
        self.agreed.set(Some(Instant::now()));
    }

    fn finish(&self, converged: Option<Instant>) -> Agreement {
        let agreed = self.agreed.get().into_iter().chain(converged).min();
        let after = agreed.unwrap_or_else(Instant::now).saturating_duration_since(self.began);
        Agreement { is_reached: agreed.is_some(), after_ms: after.as_secs_f64() * 1000.0 }
    }
}

fn disputed<V: Ord + Clone>(versions: &VersionsByKey<V>) -> BTreeSet<(String, Option<V>)> {
    let mut disputed = BTreeSet::new();
    for (key, replicas) in versions {
        let is_disputed = |version: &Option<&V>| {
            let holders =
                replicas.iter().filter(|stored| version.map_or(stored.is_empty(), |it| stored.contains(it)));
            (1..replicas.len()).contains(&holders.count())
        };
        let candidates = replicas.iter().flatten().map(Some).chain([None]);
        disputed.extend(candidates.filter(is_disputed).map(|version| (key.clone(), version.cloned())));
    }
    disputed
}

/// Reads the values on the replicas of an external store. A replica that does not respond counts as empty.
async fn read_values(clients: &StoreClients, placements: &Placements) -> VersionsByKey<RecordedVersion> {
    let mut state = read_replicas(clients, &Vec::from_iter(placements.keys().cloned())).await;
    let mut values = VersionsByKey::new();
    for (key, placement) in placements {
        let stored = placement.owners.iter().map(|owner| {
            let versions = state.replicas.get_mut(owner).and_then(|keys| keys.remove(key));
            versions.into_iter().flatten().filter(|version| version.value.is_some()).collect()
        });
        values.insert(key.clone(), stored.collect());
    }
    values
}
