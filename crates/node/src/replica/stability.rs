//! The versions known to be stable, which sessions no longer wait for, and the dependencies whose stability
//! is still unknown. `SessionTokens` queries the primaries about the latter.

use chinwag_storage::{Dependencies, KeyState, ReplicaClocks};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The versions that all their primaries have seen, or that were lost and abandoned.
#[derive(Debug, Default)]
pub(crate) struct StableVersions {
    clocks: Mutex<ReplicaClocks>,
    /// The dependencies that were found not to be stable since the last query.
    unstable: Mutex<Dependencies>,
    due: Notify,
}

impl StableVersions {
    /// Removes the stable versions from `dependencies`, and queues the rest for the next query. Returns true
    /// if nothing is left.
    pub(crate) fn prune(&self, dependencies: &mut Dependencies) -> bool {
        dependencies.prune(&self.clocks.lock());
        let is_empty = dependencies.actors().len() == 0;
        if !is_empty {
            self.unstable.lock().union_with(dependencies);
            self.due.notify_one();
        }
        is_empty
    }

    /// Returns true if a deleted key's record may be purged, because all its dependencies are stable. A
    /// session that observes the delete must also observe everything that preceded it.
    pub(crate) fn allows_purge(&self, state: &KeyState) -> bool {
        state
            .siblings()
            .iter()
            .all(|it| Dependencies::decode(&it.dependencies).is_none_or(|mut it| self.prune(&mut it)))
    }

    /// Waits until there are dependencies to query.
    pub(crate) async fn due(&self) {
        self.due.notified().await;
    }

    pub(crate) fn take_unstable(&self) -> Dependencies {
        std::mem::take(&mut self.unstable.lock())
    }

    pub(crate) fn add(&self, more: &ReplicaClocks) {
        union_clocks(&mut self.clocks.lock(), more);
    }
}

pub(crate) fn union_clocks(clocks: &mut ReplicaClocks, more: &ReplicaClocks) {
    for (group, dots) in more {
        clocks.entry(*group).or_default().union_with(dots);
    }
}
