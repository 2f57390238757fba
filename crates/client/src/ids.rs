//! Operation ids for register changes. A node supplies the first id, which consists of its time and a random
//! client number. The client derives all later ids from it.

use std::collections::BTreeSet;

use chinwag_protocol::register::OperationId;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Issues operation ids. Shared by a client and its clones.
#[derive(Debug, Default)]
pub(crate) struct OperationIdGenerator(Mutex<Option<GeneratorState>>);

#[derive(Debug)]
struct GeneratorState {
    /// The last id that was issued.
    last: OperationId,
    /// A cluster time in microseconds, and the local instant that corresponds to it.
    clock: (u64, Instant),
    /// The timestamps of the ids of all changes in flight.
    in_flight: BTreeSet<u64>,
}

/// A guard for the id of a change in flight. Once it is dropped, registers may forget the change's outcome.
#[derive(Debug)]
pub(crate) struct IssuedId<'a> {
    generator: &'a OperationIdGenerator,
    pub(crate) id: OperationId,
    /// No change of this client with an earlier timestamp is in flight.
    pub(crate) completed_before_us: u64,
}

impl OperationIdGenerator {
    /// Initializes the generator from `first`, unless it is already initialized.
    pub(crate) fn initialize(&self, first: OperationId) {
        self.0.lock().get_or_insert_with(|| GeneratorState {
            last: first,
            clock: (first.created_at_us, Instant::now()),
            in_flight: BTreeSet::new(),
        });
    }

    /// Returns a new id with a timestamp later than `after_us`, or `None` before
    /// [`initialize`](Self::initialize) was called.
    pub(crate) fn issue(&self, after_us: u64) -> Option<IssuedId<'_>> {
        let mut state = self.0.lock();
        let GeneratorState { last, clock, in_flight } = state.as_mut()?;
        let now_us = clock.0.saturating_add(clock.1.elapsed().as_micros().try_into().unwrap_or(u64::MAX));
        if now_us < after_us {
            *clock = (after_us, Instant::now());
        }
        last.created_at_us = now_us.max(after_us).max(last.created_at_us).saturating_add(1);
        in_flight.insert(last.created_at_us);
        Some(IssuedId { generator: self, id: *last, completed_before_us: *in_flight.first()? })
    }
}

impl IssuedId<'_> {
    /// Records that this change's outcome is unknown. The generator switches to another client number, so
    /// that no later change declares this one complete.
    pub(crate) fn mark_unresolved(self) {
        if let Some(state) =
            self.generator.0.lock().as_mut().filter(|state| state.last.client == self.id.client)
        {
            state.last.client = self.id.client.wrapping_add(1);
        }
    }
}

impl Drop for IssuedId<'_> {
    fn drop(&mut self) {
        if let Some(state) = self.generator.0.lock().as_mut() {
            state.in_flight.remove(&self.id.created_at_us);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn in_flight_or_unresolved_change_is_never_declared_complete() {
        let generator = OperationIdGenerator::default();
        generator.initialize(OperationId { created_at_us: 100, client: 7 });
        let [first, second] = [(); 2].map(|()| generator.issue(0).unwrap());
        assert!(
            second.completed_before_us == first.id.created_at_us
                && first.id.created_at_us < second.id.created_at_us
        );
        drop(first);
        assert_eq!(generator.issue(0).unwrap().completed_before_us, second.id.created_at_us);
        second.mark_unresolved();
        let next = generator.issue(1 << 60).unwrap();
        assert!(next.id.client == 8 && next.id.created_at_us > 1 << 60);
    }
}
