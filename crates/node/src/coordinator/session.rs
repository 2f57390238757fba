//! Session guarantees (Terry et al., "Session Guarantees for Weakly Consistent Replicated Data", 1994): how a
//! session's reads and writes extend its dependencies, and whether the replicas' responses satisfy them. This
//! module does no IO.
//!
//! | | becomes a dependency of the session's reads under | is stored with the session's writes under |
//! |---|---|---|
//! | a version that the session writes | read-your-writes | monotonic writes |
//! | a version that the session reads | monotonic reads | writes-follow-reads |
//! | the dependencies of a version read | monotonic writes, writes-follow-reads | causal |

use std::sync::Arc;

use bytes::Bytes;
use chinwag_merkle::ReplicaGroup;
use chinwag_protocol::Guarantees;
use chinwag_protocol::wire::ErrorResponse;
use chinwag_storage::{
    Dependencies, DotSet, HlcTimestamp, KeyState, ReplicaClocks, SessionState, StoredSibling,
};
use chinwag_topology::Epoch;
use serde::{Deserialize, Serialize};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

/// The maximum number of runs of missing versions that an error message lists.
const LISTED_RUNS_MAX: usize = 4;

/// A session's unsealed state while this node coordinates one of its requests.
#[derive(Debug, Clone)]
pub(crate) struct ActiveSession {
    pub(super) guarantees: Guarantees,
    pub(super) state: SessionState,
}

/// The dependencies of a session that the replicas lack: some versions, and a configuration epoch unless that
/// is 0.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MissingDependencies {
    pub(super) versions: ReplicaClocks,
    pub(super) epoch: Epoch,
}

/// The state of a session's read across all its attempts.
#[derive(Debug)]
pub(super) struct SessionRead {
    pub(super) session: ActiveSession,
    pub(super) is_local: bool,
    pub(super) accepts_loss: bool,
    /// Whether the client wants all dots that the replicas have seen.
    pub(super) needs_whole_clock: bool,
    /// The lost dependencies that sessions no longer wait for.
    pub(super) abandoned: Arc<MissingDependencies>,
    /// The dependencies that earlier attempts have found in the key's siblings, within the key's replica group.
    pub(super) inherited: DotSet,
    /// The number of failed attempts.
    pub(super) attempts: u32,
    /// The instant at which the read began to wait, and the dependencies that it is waiting for.
    pub(super) waiting: Option<(Instant, MissingDependencies)>,
    /// The permit that allows the read to wait, held from the second attempt on.
    pub(super) wait_permit: Option<OwnedSemaphorePermit>,
}

impl ActiveSession {
    /// Returns the encoded dependencies to store with the session's next write.
    pub(crate) fn dependencies(&self) -> Bytes {
        if self.has_dependencies() { self.state.write_dependencies.encode() } else { Bytes::new() }
    }

    /// Returns the encoded dependencies of this session's next write to `group` in a last-writer-wins bucket.
    /// They include the versions that the session's reads need in that replica group, so that the write is
    /// known to [supersede](Self::superseded) those of its key.
    pub(super) fn lww_dependencies(&self, group: ReplicaGroup) -> Bytes {
        let mut dependencies = self.state.write_dependencies.clone();
        dependencies.union_in_group(group, &self.state.read_dependencies);
        dependencies.encode()
    }

    /// Returns versions in `group` that are older than the last-writer-wins version in `state`. A read of
    /// that key need not wait for them: each belongs to another key or loses. The result is empty for a key
    /// with siblings. `max_timestamp` is the highest timestamp that a correct clock can have issued.
    pub(super) fn superseded(
        &self,
        group: ReplicaGroup,
        state: &KeyState,
        max_timestamp: Option<HlcTimestamp>,
    ) -> DotSet {
        let (Some(time), [version]) = (state.lww_time(), state.siblings()) else {
            return DotSet::default();
        };
        let mut superseded = Dependencies::decode(&version.dependencies).unwrap_or_default().of_group(group);
        let is_trusted = max_timestamp.is_some() && !time.is_implausible(max_timestamp);
        if is_trusted && Some(time.timestamp.without_epoch()) >= self.state.timestamp() {
            superseded.union_with(&self.state.read_dependencies.of_group(group));
        }
        superseded
    }

    /// Records the session's own write. `max_timestamp` is the highest timestamp that a correct clock can
    /// have issued.
    pub(super) fn record_write(
        &mut self,
        group: ReplicaGroup,
        version: &StoredSibling,
        max_timestamp: Option<HlcTimestamp>,
    ) {
        let sets = self.dependency_sets(Guarantees::READ_YOUR_WRITES, Guarantees::MONOTONIC_WRITES);
        sets.for_each(|dependencies| dependencies.add(group, version, 0, max_timestamp));
    }

    /// Records the versions that the session reads at the cluster time `now_ms`. Returns the time at which
    /// expiry is evaluated for this read.
    pub(super) fn record_read(
        &mut self,
        group: ReplicaGroup,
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

    /// Decodes the dependencies that the session inherits by reading a version that was stored with
    /// `dependencies`.
    pub(crate) fn inherited_dependencies(&self, dependencies: &[u8]) -> Result<Dependencies, ErrorResponse> {
        let decoded = if self.has_dependencies() {
            Dependencies::decode(dependencies)
        } else {
            Some(Dependencies::default())
        };
        decoded.ok_or_else(|| ErrorResponse::internal("cannot decode the dependencies of a stored version"))
    }

    pub(crate) fn inherit(&mut self, dependencies: &Dependencies) {
        self.state.read_dependencies.union_with(dependencies);
        if self.guarantees.contains(Guarantees::CAUSAL) {
            self.state.write_dependencies.union_with(dependencies);
        }
    }

    /// Returns the session's read dependencies if it has the guarantee `reads`, and its write dependencies if
    /// it has the guarantee `writes`.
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

    /// Returns true if the session stores dependencies with its writes and inherits those of other writes.
    pub(crate) fn has_dependencies(&self) -> bool {
        self.guarantees.contains(Guarantees::MONOTONIC_WRITES)
            || self.guarantees.contains(Guarantees::WRITES_FOLLOW_READS)
    }
}

impl SessionRead {
    /// Creates the state of a quorum read that does not accept the loss of its dependencies.
    pub(super) const fn new(session: ActiveSession, abandoned: Arc<MissingDependencies>) -> Self {
        Self {
            session,
            is_local: false,
            accepts_loss: false,
            needs_whole_clock: false,
            abandoned,
            inherited: DotSet::EMPTY,
            attempts: 0,
            waiting: None,
            wait_permit: None,
        }
    }

    /// Returns the dots in `group` about which the read asks the replicas, or `None` if it needs their whole clocks.
    pub(super) fn dependencies(&self, group: ReplicaGroup) -> Option<DotSet> {
        let mut dependencies = self.session.state.read_dependencies.of_group(group);
        dependencies.union_with(&self.inherited);
        (!self.needs_whole_clock).then_some(dependencies)
    }

    /// Checks whether the session may read `state`, which was merged from complete primaries under `epoch`
    /// whose merged replica clock is `seen`. If so, the session inherits the versions' dependencies and
    /// `None` is returned. Otherwise the missing dependencies are returned.
    ///
    /// The inherited dependencies already apply to this read, because one of them may be a sibling that
    /// belongs in this response.
    pub(super) fn check_dependencies(
        &mut self,
        group: ReplicaGroup,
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
        self.inherited.union_with(&inherited.of_group(group));
        // A dot in the causal context belongs to another key, or this state contains or supersedes it.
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

    /// Records the dependencies that the read is waiting for. Returns the instant at which it began to wait.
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

    /// Describes the missing dependencies for an error message.
    pub(super) fn describe(&self) -> String {
        let runs = self.versions.values().flat_map(DotSet::runs).map(|(first, last_seq)| {
            if first.seq == last_seq {
                format!("version {first:?}")
            } else {
                format!("versions {first:?}-{last_seq}")
            }
        });
        let mut parts: Vec<_> =
            (self.epoch > 0).then(|| format!("ring epoch {}", self.epoch)).into_iter().chain(runs).collect();
        if parts.len() > LISTED_RUNS_MAX {
            parts.splice(LISTED_RUNS_MAX.., ["more".to_owned()]);
        }
        if parts.is_empty() { "a complete replica".to_owned() } else { parts.join(" and ") }
    }
}

#[cfg(test)]
mod tests;
