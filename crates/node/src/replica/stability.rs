//! Which versions nobody need wait for any more, as far as this member knows, and of which it would like to know. Refuses to
//! find out: that is `requests/tokens.rs`'s.

use chinwag_storage::{Dependencies, KeyState, ReplicaClocks};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// What all its owners have seen, or was lost and given up.
#[derive(Debug, Default)]
pub(crate) struct StableVersions {
    clocks: Mutex<ReplicaClocks>,
    /// What was left of floors since the last inquiry.
    unstable: Mutex<Dependencies>,
    due: Notify,
}

impl StableVersions {
    /// Drops what is settled, and has the rest inquired about; whether there is none.
    pub(crate) fn prune(&self, dependencies: &mut Dependencies) -> bool {
        dependencies.prune(&self.clocks.lock());
        let is_empty = dependencies.actors().len() == 0;
        if !is_empty {
            self.unstable.lock().union_with(dependencies);
            self.due.notify_one();
        }
        is_empty
    }

    /// Whether a deleted key's record has nothing left to tell a session. Who sees that it is gone must see what came before.
    pub(crate) fn allows_purge(&self, state: &KeyState) -> bool {
        state
            .siblings()
            .iter()
            .all(|it| Dependencies::decode(&it.dependencies).is_none_or(|mut it| self.prune(&mut it)))
    }

    /// Waits until there is something to inquire about.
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
