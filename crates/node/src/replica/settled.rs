//! Which versions nobody need wait for any more, as far as this member knows, and of which it would like to know. Refuses to
//! find out: that is `requests/tokens.rs`'s.

use chinwag_storage::{Floors, KeyState, TreeClocks};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// What all its owners have seen, or was lost and given up.
#[derive(Debug, Default)]
pub(crate) struct Settled {
    clocks: Mutex<TreeClocks>,
    /// What was left of floors since the last inquiry.
    open: Mutex<Floors>,
    due: Notify,
}

impl Settled {
    /// Drops what is settled, and has the rest inquired about; whether there is none.
    pub(crate) fn prune(&self, floors: &mut Floors) -> bool {
        floors.prune(&self.clocks.lock());
        let is_all = floors.actors().len() == 0;
        if !is_all {
            self.open.lock().unite(floors);
            self.due.notify_one();
        }
        is_all
    }

    /// Whether a deleted key's record has nothing left to tell a session. Who sees that it is gone must see what came before.
    pub(crate) fn frees(&self, state: &KeyState) -> bool {
        state
            .siblings()
            .iter()
            .all(|it| Floors::decode(&it.dependencies).is_none_or(|mut it| self.prune(&mut it)))
    }

    /// Waits until there is something to inquire about.
    pub(crate) async fn due(&self) {
        self.due.notified().await;
    }

    pub(crate) fn take_open(&self) -> Floors {
        std::mem::take(&mut self.open.lock())
    }

    pub(crate) fn add(&self, more: &TreeClocks) {
        unite(&mut self.clocks.lock(), more);
    }
}

pub(crate) fn unite(clocks: &mut TreeClocks, more: &TreeClocks) {
    for (tree, dots) in more {
        clocks.entry(*tree).or_default().unite(dots);
    }
}
