//! The ids of a client's changes of registers. A member gives the first, with its time and a random number; the client counts on.

use std::collections::BTreeSet;

use chinwag_protocol::register::OperationId;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Shared by a client and its clones.
#[derive(Debug, Default)]
pub(crate) struct Ids(Mutex<Option<Counting>>);

#[derive(Debug)]
struct Counting {
    /// The last id that was given.
    last: OperationId,
    /// What time it was for the cluster at a moment.
    clock: (u64, Instant),
    /// When the changes were born that are under way.
    open: BTreeSet<u64>,
}

/// The id of a change that is under way. Once this is dropped, registers may forget what came of the change.
#[derive(Debug)]
pub(crate) struct Issued<'a> {
    ids: &'a Ids,
    pub(crate) id: OperationId,
    /// No change of this client that was born before is under way.
    pub(crate) settled: u64,
}

impl Ids {
    /// Counts on from `first`, unless it counts already.
    pub(crate) fn begin(&self, first: OperationId) {
        self.0.lock().get_or_insert_with(|| Counting {
            last: first,
            clock: (first.created_at_us, Instant::now()),
            open: BTreeSet::new(),
        });
    }

    /// A new id that is born after `after`; `None` before [`begin`](Self::begin).
    pub(crate) fn issue(&self, after: u64) -> Option<Issued<'_>> {
        let mut counting = self.0.lock();
        let Counting { last, clock, open } = counting.as_mut()?;
        let now = clock.0.saturating_add(clock.1.elapsed().as_micros().try_into().unwrap_or(u64::MAX));
        if now < after {
            *clock = (after, Instant::now());
        }
        last.created_at_us = now.max(after).max(last.created_at_us).saturating_add(1);
        open.insert(last.created_at_us);
        Some(Issued { ids: self, id: *last, settled: *open.first()? })
    }
}

impl Issued<'_> {
    /// Lets no later change say that this one is settled: the client goes on under another number.
    pub(crate) fn leave_open(self) {
        if let Some(counting) = self.ids.0.lock().as_mut().filter(|it| it.last.client == self.id.client) {
            counting.last.client = self.id.client.wrapping_add(1);
        }
    }
}

impl Drop for Issued<'_> {
    fn drop(&mut self) {
        if let Some(counting) = self.ids.0.lock().as_mut() {
            counting.open.remove(&self.id.created_at_us);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_change_is_called_settled_while_it_is_under_way_or_unknown() {
        let ids = Ids::default();
        ids.begin(OperationId { created_at_us: 100, client: 7 });
        let [first, second] = [(); 2].map(|()| ids.issue(0).unwrap());
        assert!(second.settled == first.id.created_at_us && first.id.created_at_us < second.id.created_at_us);
        drop(first);
        assert_eq!(ids.issue(0).unwrap().settled, second.id.created_at_us);
        second.leave_open();
        let next = ids.issue(1 << 60).unwrap();
        assert!(next.id.client == 8 && next.id.created_at_us > 1 << 60);
    }
}
