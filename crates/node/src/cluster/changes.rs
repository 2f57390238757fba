//! What became of the members, as this one learned it: the last changes in order and all of them counted. Owns who
//! waits for more; refuses to interpret them.

use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::time::Duration;

use chinwag_protocol::wire::{MemberChange, MemberChangeKind, WatchCursor, WatchResponse, WatchUpdate};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use super::Cluster;

/// Changes that are kept. A watcher that is further behind is given the whole table.
const RETAINED_MAX: usize = 1024;
/// A watcher is answered after this long even if it would wait longer.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// All changes since the member's start.
#[derive(Debug)]
pub(crate) struct MembershipChanges {
    /// Tells this start from every other, of this member and of others.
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

    /// Takes in changes that the view shows already, and wakes who waits for them.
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

    /// How many changes of this kind there were.
    pub(crate) fn count(&self, kind: MemberChangeKind) -> u64 {
        self.log.lock().counts.get(&kind).copied().unwrap_or_default()
    }

    /// The changes that are kept, each with the moment at which it was learned.
    pub(crate) fn retained(&self) -> Vec<(Instant, MemberChange)> {
        self.log.lock().retained.iter().cloned().collect()
    }

    fn cursor(&self) -> WatchCursor {
        WatchCursor { run: self.run_id, seen: self.log.lock().total }
    }

    /// The changes after the cursor; `None` if they are not, or no longer, known.
    fn after(&self, cursor: WatchCursor) -> Option<Vec<MemberChange>> {
        let log = self.log.lock();
        let missed = log.total.checked_sub(cursor.seen).filter(|_| cursor.run == self.run_id)?;
        let first = log.retained.len().checked_sub(usize::try_from(missed).ok()?)?;
        Some(log.retained.range(first..).map(|(_, change)| change.clone()).collect())
    }
}

impl Cluster {
    /// Answers a watcher: at once if it does not know everything, otherwise when there is more to know, its patience is
    /// over or the member closes.
    pub(crate) async fn watch(
        &self,
        after: Option<WatchCursor>,
        wait: Duration,
        closing: &CancellationToken,
    ) -> WatchResponse {
        let changes = &self.changes;
        let deadline = Instant::now() + wait.min(WAIT_MAX);
        // Made before the look, so that nothing that happens after it goes unnoticed.
        let mut appended = pin!(changes.appended.notified());
        appended.as_mut().enable();
        if let Some(new_changes) = after.and_then(|cursor| changes.after(cursor))
            && new_changes.is_empty()
        {
            tokio::select! {
                biased;
                () = closing.cancelled() => {}
                // Time that is up is no error: the answer below is then that nothing happened.
                _ = timeout_at(deadline, appended) => {}
            }
        }
        let cursor = changes.cursor();
        match after.and_then(|cursor| changes.after(cursor)) {
            Some(new_changes) => WatchResponse { cursor, update: WatchUpdate::Changes(new_changes) },
            // The cursor was read first: the table is as new or newer.
            None => WatchResponse { cursor, update: WatchUpdate::Snapshot(self.member_infos()) },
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
