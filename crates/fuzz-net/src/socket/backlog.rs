//! Tracks the delayed bursts of one socket, so that new packets do not overtake them if the delay thread is late.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::time::Instant;

/// The number of bursts by destination and due time.
type Counts = Arc<Mutex<BTreeMap<(SocketAddr, Instant), usize>>>;

/// The bursts that a socket has queued, and that the delay thread has not sent yet.
#[derive(Debug, Default)]
pub(super) struct Backlog(Counts);

/// Keeps one burst in a [`Backlog`] until the entry is dropped.
#[derive(Debug)]
pub(super) struct BacklogEntry {
    counts: Counts,
    key: (SocketAddr, Instant),
}

impl Backlog {
    pub(super) fn add(&self, destination: SocketAddr, due: Instant) -> BacklogEntry {
        let key = (destination, due);
        *self.0.lock().entry(key).or_default() += 1;
        BacklogEntry { counts: Arc::clone(&self.0), key }
    }

    /// Returns true if no entry exists. This check takes no lock.
    pub(super) fn is_empty(&self) -> bool {
        Arc::strong_count(&self.0) == 1
    }

    /// Returns true if a burst to `destination` was due at or before `now`.
    pub(super) fn has_overdue(&self, destination: SocketAddr, now: Instant) -> bool {
        self.0.lock().range(..=(destination, now)).next_back().is_some_and(|(&(to, _), _)| to == destination)
    }
}

impl Drop for BacklogEntry {
    fn drop(&mut self) {
        if let Entry::Occupied(mut count) = self.counts.lock().entry(self.key) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}
