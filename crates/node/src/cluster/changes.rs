//! The log of membership changes that this node has observed: the most recent changes in order, a count per
//! kind, and long polling for watchers.

use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::time::Duration;

use chinwag_protocol::wire::{
    MemberChange, MemberChangeKind, MemberInfo, WatchCursor, WatchResponse, WatchUpdate,
};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

/// The number of changes retained. A watcher that is further behind receives the whole member table.
const RETAINED_MAX: usize = 1024;
/// The maximum duration of a watcher's long poll.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// The membership changes since this node started.
#[derive(Debug)]
pub(crate) struct MembershipChanges {
    /// A random id that distinguishes this start from every other start of any node.
    run_id: u64,
    log: Mutex<MembershipLog>,
    appended: Notify,
}

#[derive(Debug, Default)]
struct MembershipLog {
    total: u64,
    retained: VecDeque<(Instant, MemberChange)>,
    counts: BTreeMap<MemberChangeKind, u64>,
}

impl MembershipChanges {
    pub(crate) fn new(run_id: u64) -> Self {
        Self { run_id, log: Mutex::default(), appended: Notify::new() }
    }

    /// Appends changes that the view already reflects, and wakes the watchers.
    pub(crate) fn record(&self, changes: Vec<MemberChange>) {
        if changes.is_empty() {
            return;
        }
        let now = Instant::now();
        let mut log = self.log.lock();
        for change in changes {
            log.total += 1;
            *log.counts.entry(change.kind).or_default() += 1;
            if log.retained.len() == RETAINED_MAX {
                log.retained.pop_front();
            }
            log.retained.push_back((now, change));
        }
        drop(log);
        self.appended.notify_waiters();
    }

    /// Returns the number of changes of this kind since the start.
    pub(crate) fn count(&self, kind: MemberChangeKind) -> u64 {
        self.log.lock().counts.get(&kind).copied().unwrap_or_default()
    }

    /// Returns the retained changes, each with the instant at which this node learned of it.
    pub(crate) fn retained(&self) -> Vec<(Instant, MemberChange)> {
        self.log.lock().retained.iter().cloned().collect()
    }

    fn cursor(&self) -> WatchCursor {
        WatchCursor { run: self.run_id, seen: self.log.lock().total }
    }

    /// Returns the changes after `cursor`, or `None` if the cursor is unknown or too old.
    fn after(&self, cursor: WatchCursor) -> Option<Vec<MemberChange>> {
        let log = self.log.lock();
        let missed = log.total.checked_sub(cursor.seen).filter(|_| cursor.run == self.run_id)?;
        let first = log.retained.len().checked_sub(usize::try_from(missed).ok()?)?;
        Some(log.retained.range(first..).map(|(_, change)| change.clone()).collect())
    }

    /// Serves a membership watch. Responds immediately if the watcher is behind. Otherwise waits for a
    /// change, for `wait` to pass, or for the node to shut down. `snapshot` builds the member table for a
    /// watcher that is new or too far behind.
    pub(crate) async fn watch(
        &self,
        after: Option<WatchCursor>,
        wait: Duration,
        closing: &CancellationToken,
        snapshot: impl FnOnce() -> Vec<MemberInfo>,
    ) -> WatchResponse {
        let deadline = Instant::now() + wait.min(WAIT_MAX);
        // Register before checking the log, so that no later change is missed.
        let mut appended = pin!(self.appended.notified());
        appended.as_mut().enable();
        if let Some(new_changes) = after.and_then(|cursor| self.after(cursor))
            && new_changes.is_empty()
        {
            tokio::select! {
                biased;
                () = closing.cancelled() => {}
                // A timeout is not an error: the response is then an empty list of changes.
                _ = timeout_at(deadline, appended) => {}
            }
        }
        let cursor = self.cursor();
        match after.and_then(|cursor| Some((cursor, self.after(cursor)?))) {
            Some((previous, new_changes)) => {
                // The gossip thread may have recorded more changes since `cursor` was read.
                let cursor = WatchCursor { seen: previous.seen + new_changes.len() as u64, ..previous };
                WatchResponse { cursor, update: WatchUpdate::Changes(new_changes) }
            }
            // The cursor was read first, so the table is at least as new as the cursor.
            None => WatchResponse { cursor, update: WatchUpdate::Snapshot(snapshot()) },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(incarnation: u64) -> MemberChange {
        MemberChange {
            at_ms: 0,
            kind: MemberChangeKind::Up,
            name: "a".to_owned(),
            address: ([127, 0, 0, 1], 1).into(),
            incarnation,
            generation: 1,
            by: None,
        }
    }

    fn incarnations(changes: &MembershipChanges, cursor: WatchCursor) -> Option<Vec<u64>> {
        Some(changes.after(cursor)?.iter().map(|it| it.incarnation).collect())
    }

    #[test]
    fn cursor_yields_later_changes_of_the_same_run_only() {
        let changes = MembershipChanges::new(7);
        let start = changes.cursor();
        assert_eq!(incarnations(&changes, start), Some(Vec::new()));
        changes.record(vec![change(1), change(2)]);
        let middle = changes.cursor();
        changes.record(vec![change(3)]);
        assert_eq!(incarnations(&changes, start), Some(vec![1, 2, 3]));
        assert_eq!(incarnations(&changes, middle), Some(vec![3]));
        assert_eq!(incarnations(&changes, WatchCursor { run: 8, ..middle }), None);
        assert_eq!(incarnations(&changes, WatchCursor { seen: 4, ..middle }), None, "from the future");
        assert_eq!(changes.count(MemberChangeKind::Up), 3);
        assert_eq!(changes.count(MemberChangeKind::Down), 0);
    }

    #[test]
    fn cursor_older_than_the_retained_changes_is_unknown() {
        let changes = MembershipChanges::new(7);
        let start = changes.cursor();
        for incarnation in 0..=RETAINED_MAX as u64 {
            changes.record(vec![change(incarnation)]);
        }
        assert_eq!(incarnations(&changes, start), None);
        let next = WatchCursor { seen: 1, ..start };
        assert_eq!(incarnations(&changes, next).map(|it| it.len()), Some(RETAINED_MAX));
        assert_eq!(changes.retained().len(), RETAINED_MAX);
        assert_eq!(changes.count(MemberChangeKind::Up), RETAINED_MAX as u64 + 1);
    }
}
