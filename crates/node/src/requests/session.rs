//! What each guarantee makes of a session's reads and writes, and whether answers meet its floor. Refuses to ask or to wait.
//!
//! | | is added to the floors of its reads | is passed on with its writes |
//! |---|---|---|
//! | a version it writes | read-your-writes | monotonic writes |
//! | a version it reads | monotonic reads | writes-follow-reads |
//! | what that depends on | monotonic writes, writes-follow-reads | causal |

use std::sync::Arc;

use bytes::Bytes;
use chinwag_membership::chain::Epoch;
use chinwag_merkle::TreeId;
use chinwag_protocol::Guarantees;
use chinwag_protocol::wire::Refusal;
use chinwag_storage::{Causal, Floors, KeyState, SessionPast, Sibling, Stamp, TreeClocks};
use serde::{Deserialize, Serialize};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

/// An error names so many runs of missing versions at most.
const NAMED_MAX: usize = 4;

/// A session while one of its requests is here.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) guarantees: Guarantees,
    pub(super) past: SessionPast,
}

/// What is not there, of a session's past: versions, and a configuration unless that is 0.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Missing {
    pub(super) versions: TreeClocks,
    pub(super) epoch: Epoch,
}

/// A session's read, over all its attempts.
#[derive(Debug)]
pub(super) struct SessionRead {
    pub(super) session: Session,
    pub(super) is_local: bool,
    pub(super) accepts_loss: bool,
    /// What was lost and is waited for no more.
    pub(super) given_up: Arc<Missing>,
    /// How many attempts have ended in vain.
    pub(super) attempts: u32,
    /// Since when it waits, and what for.
    pub(super) waiting: Option<(Instant, Missing)>,
    /// Its place among those that wait, from the second attempt on.
    pub(super) seat: Option<OwnedSemaphorePermit>,
}

impl Session {
    /// What is stored with its next write.
    pub(super) fn dependencies(&self) -> Bytes {
        if self.has_dependencies() { self.past.before_writes.encode() } else { Bytes::new() }
    }

    /// The encoded dependencies of this session's next write to `tree` in a last-writer-wins bucket. They include the versions
    /// that the session's reads need in that tree, so that the write is known to [supersede](Self::superseded) those of its key.
    pub(super) fn lww_dependencies(&self, tree: TreeId) -> Bytes {
        let mut floors = self.past.before_writes.clone();
        floors.unite_in(tree, &self.past.before_reads);
        floors.encode()
    }

    /// Versions in `tree` that are older than the last-writer-wins version in `state`. A read of that key need not wait for them:
    /// each belongs to another key, or loses. Empty for siblings. `last` is the last stamp that can have been given.
    pub(super) fn superseded(&self, tree: TreeId, state: &KeyState, last: Option<Stamp>) -> Causal {
        let (Some(stamp), [version]) = (state.stamp(), state.siblings()) else { return Causal::default() };
        let mut superseded = Floors::decode(&version.dependencies).unwrap_or_default().of(tree);
        let is_trusted = last.is_some() && !stamp.is_ahead_of(last);
        if is_trusted && Some(stamp.time()) >= self.past.stamp() {
            superseded.unite(&self.past.before_reads.of(tree));
        }
        superseded
    }

    /// Takes in its own write. `last` is the last stamp that can have been given.
    pub(super) fn wrote(&mut self, tree: TreeId, version: &Sibling, last: Option<Stamp>) {
        let floors = self.floors(Guarantees::READ_YOUR_WRITES, Guarantees::MONOTONIC_WRITES);
        floors.for_each(|it| it.add(tree, version, 0, last));
    }

    /// Takes in what it is shown when the clock says `now`; returns the time as of which it is shown.
    pub(super) fn read(&mut self, tree: TreeId, state: &KeyState, now: u64, last: Option<Stamp>) -> u64 {
        let now = self.past.time(now);
        for floors in self.floors(Guarantees::MONOTONIC_READS, Guarantees::WRITES_FOLLOW_READS) {
            state.siblings().iter().for_each(|it| floors.add(tree, it, now, last));
        }
        now
    }

    /// What it inherits from a value that was written with these dependencies.
    pub(super) fn inheritance(&self, dependencies: &[u8]) -> Result<Floors, Refusal> {
        let floors =
            if self.has_dependencies() { Floors::decode(dependencies) } else { Some(Floors::default()) };
        floors.ok_or_else(|| Refusal::internal("a version's dependencies cannot be read"))
    }

    pub(super) fn inherit(&mut self, floors: &Floors) {
        self.past.before_reads.unite(floors);
        if self.guarantees.contains(Guarantees::CAUSAL) {
            self.past.before_writes.unite(floors);
        }
    }

    /// The floors of its reads if it has the one guarantee, and those of its writes if it has the other.
    fn floors(&mut self, reads: Guarantees, writes: Guarantees) -> impl Iterator<Item = &mut Floors> {
        let both = [(reads, &mut self.past.before_reads), (writes, &mut self.past.before_writes)];
        both.into_iter().filter(|(asked, _)| self.guarantees.contains(*asked)).map(|(_, floors)| floors)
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
    pub(super) fn admit(
        &mut self,
        tree: TreeId,
        state: &KeyState,
        seen: &Causal,
        epoch: Epoch,
        last: Option<Stamp>,
    ) -> Result<Option<Missing>, Refusal> {
        let mut inherited = Floors::default();
        for version in state.siblings() {
            inherited.unite(&self.session.inheritance(&version.dependencies)?);
        }
        let past = &self.session.past;
        let mut versions = past.before_reads.of(tree);
        versions.unite(&inherited.of(tree));
        // What the context covers is of another key, or this state holds or has replaced it.
        let superseded = self.session.superseded(tree, state, last);
        for known in [seen, state.context(), &superseded].into_iter().chain(self.given_up.versions.get(&tree))
        {
            versions.subtract(known);
        }
        let needed = past.before_reads.epoch.max(inherited.epoch);
        let epoch = if needed > epoch.max(self.given_up.epoch) { needed } else { 0 };
        if !versions.is_empty() || epoch > 0 {
            return Ok(Some(Missing { versions: [(tree, versions)].into(), epoch }));
        }
        self.session.inherit(&inherited);
        Ok(None)
    }

    /// Notes what it waits for now; returns since when it waits.
    pub(super) fn wait_for(&mut self, missing: Missing, now: Instant) -> Instant {
        let since = self.waiting.as_ref().map_or(now, |(since, _)| *since);
        self.waiting = Some((since, missing));
        since
    }
}

impl Missing {
    pub(super) fn is_nothing(&self) -> bool {
        self.epoch == 0 && self.versions.values().all(Causal::is_empty)
    }

    /// For a person.
    pub(super) fn in_words(&self) -> String {
        let runs = self.versions.values().flat_map(Causal::runs).map(|(first, last)| {
            if first.seq == last {
                format!("version {first:?}")
            } else {
                format!("versions {first:?}-{last}")
            }
        });
        let mut parts: Vec<_> = (self.epoch > 0)
            .then(|| format!("the ring of epoch {}", self.epoch))
            .into_iter()
            .chain(runs)
            .collect();
        if parts.len() > NAMED_MAX {
            parts.splice(NAMED_MAX.., ["more".to_owned()]);
        }
        if parts.is_empty() { "a complete copy".to_owned() } else { parts.join(" and ") }
    }
}

#[cfg(test)]
mod tests;
