//! One client: asks one thing at a time and writes down what came back. It refuses to decide what to ask.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::course::nanos;
use super::target::{Guaranteed, Seat, Target};
use crate::history::{Operation, OperationKind};
use crate::workload::{Basis, PlannedOperation, value_of};

/// A context and the operation that returned it, by key.
pub(super) type Known<C> = BTreeMap<String, (u64, C)>;

/// One sequential client.
#[derive(Debug, Clone)]
pub(super) struct Session<T: Target> {
    seats: Arc<[Seat<T>]>,
    /// Where it sits, or will sit next.
    place: usize,
    roams: bool,
    /// The history's time zero.
    zero: Instant,
    /// What it waits for an answer.
    timeout: Duration,
    /// What it got last.
    last: Known<T::Context>,
    /// What is known to all from before.
    loaded: Arc<Known<T::Context>>,
    pub(super) guaranteed: Option<Guaranteed>,
}

impl<T: Target> Session<T> {
    /// A client of the seat at `place`, counted round, or if it `roams` of that one first and of each next request's next.
    pub(super) fn new(
        seats: Arc<[Seat<T>]>,
        place: usize,
        roams: bool,
        zero: Instant,
        timeout: Duration,
        loaded: Arc<Known<T::Context>>,
    ) -> Self {
        Self { seats, place, roams, zero, timeout, last: Known::new(), loaded, guaranteed: None }
    }

    /// The contexts it got.
    pub(super) fn into_known(self) -> Known<T::Context> {
        self.last
    }

    /// Sends what is planned, now, and waits for what comes of it. It was `due` earlier, or now.
    pub(super) async fn perform(&mut self, id: u64, planned: PlannedOperation, due: Instant) -> Operation {
        let known = || self.last.get(&planned.key).or_else(|| self.loaded.get(&planned.key));
        let has_basis = planned.kind != OperationKind::Get && planned.basis != Basis::Blind;
        let basis = has_basis.then(known).flatten().cloned();
        // Without a context there is nothing that a delete could name.
        let kind = if planned.kind == OperationKind::Delete && basis.is_none() {
            OperationKind::Get
        } else {
            planned.kind
        };
        let level = if kind == OperationKind::Get { planned.level } else { planned.write_level };
        let Seat { node, client } = &self.seats[self.place % self.seats.len()];
        self.place += usize::from(self.roams);
        let mut operation = Operation::new(id, planned.session, node, kind, level, &planned.key);
        operation.intended = self.since_zero(due);
        operation.sent = self.since_zero(Instant::now());
        let result = match kind {
            OperationKind::Get => client.get(&mut operation, self.timeout, self.guaranteed.as_mut()).await,
            OperationKind::Put | OperationKind::Delete => {
                operation.value = planned.value.filter(|_| kind == OperationKind::Put);
                let value = operation.value.as_ref().map(|name| value_of(name, planned.value_bytes));
                client.write(&mut operation, value, basis, self.timeout, self.guaranteed.as_mut()).await
            }
        };
        operation.done = Some(self.since_zero(Instant::now()));
        match result {
            Ok(context) => drop(self.last.insert(planned.key, (id, context))),
            Err(outcome) => operation.outcome = outcome,
        }
        operation
    }

    /// Nanoseconds in the history's form; a run of 500 years would saturate.
    fn since_zero(&self, at: Instant) -> u64 {
        nanos(at.saturating_duration_since(self.zero))
    }
}
