//! What each guarantee makes of a session's reads and writes, and whether answers meet its floor. Refuses to ask or to wait.
//!
//! | | is added to the floors of its reads | is passed on with its writes |
//! |---|---|---|
//! | a version it writes | read-your-writes | monotonic writes |
//! | a version it reads | monotonic reads | writes-follow-reads |
//! | what that depends on | monotonic writes, writes-follow-reads | causal |

use std::sync::Arc;

use bytes::Bytes;
use chinwag_membership::topology::Epoch;
use chinwag_merkle::TreeId;
use chinwag_protocol::Guarantees;
use chinwag_protocol::wire::ErrorResponse;
use chinwag_storage::{
    Dependencies, DotSet, HlcTimestamp, KeyState, ReplicaClocks, SessionState, StoredSibling,
};
use serde::{Deserialize, Serialize};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

/// An error names so many runs of missing versions at most.
const LISTED_RUNS_MAX: usize = 4;

/// A session while one of its requests is here.
#[derive(Debug)]
pub(super) struct ActiveSession {
    pub(super) guarantees: Guarantees,
    pub(super) state: SessionState,
}

/// What is not there, of a session's past: versions, and a configuration unless that is 0.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MissingDependencies {
    pub(super) versions: ReplicaClocks,
    pub(super) epoch: Epoch,
}

/// A session's read, over all its attempts.
#[derive(Debug)]
pub(super) struct SessionRead {
    pub(super) session: ActiveSession,
    pub(super) is_local: bool,
    pub(super) accepts_loss: bool,
    /// What was lost and is waited for no more.
    pub(super) abandoned: Arc<MissingDependencies>,
    /// How many attempts have ended in vain.
    pub(super) attempts: u32,
    /// Since when it waits, and what for.
    pub(super) waiting: Option<(Instant, MissingDependencies)>,
    /// Its place among those that wait, from the second attempt on.
    pub(super) wait_permit: Option<OwnedSemaphorePermit>,
}

impl ActiveSession {
    /// What is stored with its next write.
    pub(super) fn dependencies(&self) -> Bytes {
        if self.has_dependencies() { self.state.write_dependencies.encode() } else { Bytes::new() }
    }

    /// The encoded dependencies of this session's next write to `group` in a last-writer-wins bucket. They include the versions
    /// that the session's reads need in that tree, so that the write is known to [supersede](Self::superseded) those of its key.
    pub(super) fn lww_dependencies(&self, group: TreeId) -> Bytes {
        let mut dependencies = self.state.write_dependencies.clone();
        dependencies.union_in_group(group, &self.state.read_dependencies);
        dependencies.encode()
    }

    /// Versions in `group` that are older than the last-writer-wins version in `state`. A read of that key need not wait for them:
    /// each belongs to another key, or loses. Empty for siblings. `max_timestamp` is the last stamp that can have been given.
    pub(super) fn superseded(
        &self,
        group: TreeId,
        state: &KeyState,
        max_timestamp: Option<HlcTimestamp>,
    ) -> DotSet {
        let (Some(timestamp), [version]) = (state.timestamp(), state.siblings()) else {
            return DotSet::default();
        };
        let mut superseded = Dependencies::decode(&version.dependencies).unwrap_or_default().of_group(group);
        let is_trusted = max_timestamp.is_some() && !timestamp.is_ahead_of(max_timestamp);
        if is_trusted && Some(timestamp.without_epoch()) >= self.state.timestamp() {
            superseded.union_with(&self.state.read_dependencies.of_group(group));
        }
        superseded
    }

    /// Takes in its own write. `max_timestamp` is the last stamp that can have been given.
    pub(super) fn record_write(
        &mut self,
        group: TreeId,
        version: &StoredSibling,
        max_timestamp: Option<HlcTimestamp>,
    ) {
        let sets = self.dependency_sets(Guarantees::READ_YOUR_WRITES, Guarantees::MONOTONIC_WRITES);
        sets.for_each(|dependencies| dependencies.add(group, version, 0, max_timestamp));
    }

    /// Takes in what it is shown when the clock says `now_ms`; returns the time as of which it is shown.
    pub(super) fn record_read(
        &mut self,
        group: TreeId,
        state: &KeyState,
        now_ms: u64,
        max_timestamp: Option<HlcTimestamp>,
    ) -> u64 {
        let now_ms = self.state.read_time_ms(now_ms);
        for dependencies in self.dependency_sets(Guarantees::MONOTONIC_READS, Guarantees::WRITES_FOLLOW_READS)
        {
            state
                .siblings()
                .iter()
                .for_each(|sibling| dependencies.add(group, sibling, now_ms, max_timestamp));
        }
        now_ms
    }

    /// What it inherits from a value that was written with these dependencies.
    pub(super) fn inherited_dependencies(&self, dependencies: &[u8]) -> Result<Dependencies, ErrorResponse> {
        let decoded = if self.has_dependencies() {
            Dependencies::decode(dependencies)
        } else {
            Some(Dependencies::default())
        };
        decoded.ok_or_else(|| ErrorResponse::internal("a version's dependencies cannot be read"))
    }

    pub(super) fn inherit(&mut self, dependencies: &Dependencies) {
        self.state.read_dependencies.union_with(dependencies);
        if self.guarantees.contains(Guarantees::CAUSAL) {
            self.state.write_dependencies.union_with(dependencies);
        }
    }

    /// The floors of its reads if it has the one guarantee, and those of its writes if it has the other.
    fn dependency_sets(
        &mut self,
        reads: Guarantees,
        writes: Guarantees,
    ) -> impl Iterator<Item = &mut Dependencies> {
        let both = [(reads, &mut self.state.read_dependencies), (writes, &mut self.state.write_dependencies)];
        both.into_iter()
            .filter(|(guarantee, _)| self.guarantees.contains(*guarantee))
            .map(|(_, dependencies)| dependencies)
    }

    fn has_dependencies(&self) -> bool {
        self.guarantees.contains(Guarantees::MONOTONIC_WRITES)
            || self.guarantees.contains(Guarantees::WRITES_FOLLOW_READS)
    }
}

impl SessionRead {
    /// Whether the session may be shown `state`, merged from complete owners under `epoch` that have `seen` so much of the tree. If
    /// so it inherits the dependencies of the versions; if not, what is missing is returned.
    ///
    /// Those dependencies count at once: one of them may be a sibling that belongs into this very answer.
    pub(super) fn check_dependencies(
        &mut self,
        group: TreeId,
        state: &KeyState,
        seen: &DotSet,
        epoch: Epoch,
        max_timestamp: Option<HlcTimestamp>,
    ) -> Result<Option<MissingDependencies>, ErrorResponse> {
        let mut inherited = Dependencies::default();
        for version in state.siblings() {
            inherited.union_with(&self.session.inherited_dependencies(&version.dependencies)?);
        }
        let session_state = &self.session.state;
        let mut versions = session_state.read_dependencies.of_group(group);
        versions.union_with(&inherited.of_group(group));
        // What the context covers is of another key, or this state holds or has replaced it.
        let superseded = self.session.superseded(group, state, max_timestamp);
        for known in
            [seen, state.context(), &superseded].into_iter().chain(self.abandoned.versions.get(&group))
        {
            versions.subtract(known);
        }
        let needed = session_state.read_dependencies.epoch.max(inherited.epoch);
        let epoch = if needed > epoch.max(self.abandoned.epoch) { needed } else { 0 };
        if !versions.is_empty() || epoch > 0 {
            return Ok(Some(MissingDependencies { versions: [(group, versions)].into(), epoch }));
        }
        self.session.inherit(&inherited);
        Ok(None)
    }

    /// Notes what it waits for now; returns since when it waits.
    pub(super) fn wait_for(&mut self, missing: MissingDependencies, instant: Instant) -> Instant {
        let since = self.waiting.as_ref().map_or(instant, |(since, _)| *since);
        self.waiting = Some((since, missing));
        since
    }
}

impl MissingDependencies {
    pub(super) fn is_empty(&self) -> bool {
        self.epoch == 0 && self.versions.values().all(DotSet::is_empty)
    }

    /// For a person.
    pub(super) fn describe(&self) -> String {
        let runs = self.versions.values().flat_map(DotSet::runs).map(|(first, last_seq)| {
            if first.seq == last_seq {
                format!("version {first:?}")
            } else {
                format!("versions {first:?}-{last_seq}")
            }
        });
        let mut parts: Vec<_> = (self.epoch > 0)
            .then(|| format!("the ring of epoch {}", self.epoch))
            .into_iter()
            .chain(runs)
            .collect();
        if parts.len() > LISTED_RUNS_MAX {
            parts.splice(LISTED_RUNS_MAX.., ["more".to_owned()]);
        }
        if parts.is_empty() { "a complete copy".to_owned() } else { parts.join(" and ") }
    }
}

#[cfg(test)]
mod tests;
