//! The client history of one register, and a linearizability checker that searches all orders.

use std::collections::BTreeSet;

use crate::register::{
    Expectation, ProposerResult, RegisterOperation, RegisterOutcome, RegisterValue, RegisterVersion,
};

#[derive(Debug, Default)]
pub(super) struct History {
    pub(super) calls: Vec<Call>,
    /// The last value that any client has seen.
    pub(super) seen: Option<RegisterValue>,
    /// The latest wall time that any proposer has read.
    pub(super) latest_time_ms: Option<u64>,
    /// A bitmap of the calls that have an outcome.
    completed: u64,
}

#[derive(Debug)]
pub(super) struct Call {
    pub(super) operation: RegisterOperation,
    pub(super) outcome: Option<RegisterOutcome>,
    /// The number of attempts that may have been applied: all attempts except those reported as not applied.
    pub(super) in_doubt: usize,
    /// A bitmap of the calls that had completed when this call began.
    after: u64,
    /// The history's `latest_time_ms` when the call completed.
    completed_ms: Option<u64>,
}

/// The state of the search after it has put some calls in order: the bitmap of those calls, the call whose
/// value the register then holds, and the highest known version.
type Prefix = (u64, Option<usize>, RegisterVersion);

impl History {
    pub(super) fn begin(&mut self, operation: RegisterOperation) -> usize {
        self.calls.push(Call {
            operation,
            outcome: None,
            in_doubt: 0,
            after: self.completed,
            completed_ms: Some(u64::MAX),
        });
        self.calls.len() - 1
    }

    pub(super) fn complete(&mut self, number: usize, result: ProposerResult) {
        let call = &mut self.calls[number];
        call.outcome = match result {
            _ if call.outcome.is_some() => return,
            ProposerResult::Unknown => None,
            ProposerResult::NotApplied | ProposerResult::Decided(RegisterOutcome::Forgotten(_), _) => {
                call.in_doubt -= 1;
                (call.in_doubt == 0).then_some(RegisterOutcome::Cancelled)
            }
            ProposerResult::Decided(outcome, _) => Some(outcome),
        };
        if let Some(RegisterOutcome::Found(seen) | RegisterOutcome::Mismatch(seen)) = &call.outcome {
            self.seen.clone_from(seen);
        }
        if call.outcome.is_some() {
            call.completed_ms = self.latest_time_ms;
            self.completed |= 1 << number;
        }
    }

    /// Returns the creation time of a client's oldest change that has no outcome.
    pub(super) fn oldest_pending(&self, client: u64) -> Option<u64> {
        self.calls.iter().find_map(|call| match &call.operation {
            RegisterOperation::RegisterUpdate(change)
                if change.id.client == client && call.outcome.is_none() =>
            {
                Some(change.id.created_at_us)
            }
            _ => None,
        })
    }

    pub(super) fn is_linearizable(&self) -> bool {
        let mut stack = vec![(0, None, 0)];
        let mut tried = BTreeSet::new();
        while let Some(prefix @ (done, ..)) = stack.pop() {
            if self.completed & !done == 0 {
                return true;
            }
            let may_be_next =
                |&number: &usize| done >> number & 1 == 0 && self.calls[number].after & !done == 0;
            let mut longer: Vec<_> =
                (0..self.calls.len()).filter(may_be_next).filter_map(|it| self.append(prefix, it)).collect();
            // If a completed call can come next and leaves the state unchanged, placing it here rules out no
            // later call, so the search tries no alternative. Calls that never completed are tried last.
            let has_completed = |next: &Prefix| (next.0 ^ done) & self.completed != 0;
            if let Some(&idle) =
                longer.iter().find(|next| has_completed(next) && (next.1, next.2) == (prefix.1, prefix.2))
            {
                longer = vec![idle];
            }
            longer.sort_by_key(has_completed);
            stack.extend(self.expire(prefix).filter(|it| tried.insert(*it)));
            stack.extend(longer.into_iter().filter(|it| tried.insert(*it)));
        }
        false
    }

    /// Lets the value expire, unless a call that would come later had completed before any clock reached the
    /// expiry time.
    fn expire(&self, (done, writer, highest): Prefix) -> Option<Prefix> {
        let RegisterOperation::RegisterUpdate(change) = &self.calls[writer?].operation else { return None };
        let expires_at_ms = change.expires_at_ms?;
        let mut later = (0..self.calls.len()).filter(|number| done >> number & 1 == 0);
        let is_due = later.all(|number| self.calls[number].completed_ms >= Some(expires_at_ms));
        is_due.then_some((done, None, highest))
    }

    fn append(&self, (done, writer, highest): Prefix, number: usize) -> Option<Prefix> {
        let Call { operation, outcome, .. } = &self.calls[number];
        let done = done | 1 << number;
        let current = writer.and_then(|it| self.written_by(it));
        let shows = |found: &Option<RegisterValue>| *found == current && found.is_some() == writer.is_some();
        let condition_holds = |expect: &Option<Expectation>| match expect {
            None => true,
            Some(Expectation::Absent) => writer.is_none(),
            Some(Expectation::Value(value)) => current.as_ref().is_some_and(|it| it.value == value),
            Some(Expectation::Version(version)) => current.as_ref().is_some_and(|it| it.version == *version),
            Some(Expectation::Present | Expectation::AnyVersion(_)) => {
                unreachable!("no schedule sends these")
            }
        };
        match (operation, outcome) {
            (_, Some(RegisterOutcome::Cancelled)) => Some((done, writer, highest)),
            (_, Some(RegisterOutcome::Found(found))) => shows(found).then_some((done, writer, highest)),
            (RegisterOperation::RegisterUpdate(change), Some(RegisterOutcome::Mismatch(found))) => {
                (shows(found) && !condition_holds(&change.expect)).then_some((done, writer, highest))
            }
            (RegisterOperation::RegisterUpdate(change), _) if condition_holds(&change.expect) => {
                let version = match outcome {
                    Some(RegisterOutcome::Applied(version)) => Some(*version),
                    _ => self.written_by(number).map(|it| it.version),
                };
                let writer = change.value.as_ref().map(|_| number);
                version.is_none_or(|it| it > highest).then_some((done, writer, version.unwrap_or(highest)))
            }
            _ => None,
        }
    }

    /// Returns the value that a call wrote, if any client has seen its version.
    fn written_by(&self, number: usize) -> Option<RegisterValue> {
        let Call { operation: RegisterOperation::RegisterUpdate(change), outcome, .. } = &self.calls[number]
        else {
            return None;
        };
        let value = change.value.clone()?;
        if let Some(RegisterOutcome::Applied(version)) = *outcome {
            return Some(RegisterValue { value, version, expires_at_ms: change.expires_at_ms });
        }
        self.calls.iter().find_map(|call| match &call.outcome {
            Some(RegisterOutcome::Found(Some(found)) | RegisterOutcome::Mismatch(Some(found)))
                if found.value == value =>
            {
                Some(found.clone())
            }
            _ => None,
        })
    }
}
