//! What the clients of one register saw, and whether one copy of it could have shown them that: all orders are tried.

use std::collections::BTreeSet;

use crate::register::{Ended, Expect, Operation, Outcome, Version, Versioned};

#[derive(Debug, Default)]
pub(super) struct History {
    pub(super) calls: Vec<Call>,
    /// The last value that anybody was shown.
    pub(super) seen: Option<Versioned>,
    /// One bit for each call that has an outcome.
    ended: u64,
}

#[derive(Debug)]
pub(super) struct Call {
    pub(super) operation: Operation,
    pub(super) outcome: Option<Outcome>,
    /// How often it was sent without its being said that nothing came of that.
    pub(super) in_doubt: usize,
    /// The calls that had ended when it began.
    after: u64,
}

/// The calls that are in order so far, the one whose value the register holds, and the highest version that is known.
type Prefix = (u64, Option<usize>, Version);

impl History {
    pub(super) fn begin(&mut self, operation: Operation) -> usize {
        self.calls.push(Call { operation, outcome: None, in_doubt: 0, after: self.ended });
        self.calls.len() - 1
    }

    pub(super) fn end(&mut self, number: usize, ended: Ended) {
        let call = &mut self.calls[number];
        call.outcome = match ended {
            _ if call.outcome.is_some() => return,
            Ended::Unknown => None,
            Ended::NotApplied | Ended::Decided(Outcome::Forgotten(_), _) => {
                call.in_doubt -= 1;
                (call.in_doubt == 0).then_some(Outcome::Cancelled)
            }
            Ended::Decided(outcome, _) => Some(outcome),
        };
        if let Some(Outcome::Found(seen) | Outcome::Mismatch(seen)) = &call.outcome {
            self.seen.clone_from(seen);
        }
        self.ended |= u64::from(call.outcome.is_some()) << number;
    }

    /// When the oldest change of a client was born that has no outcome.
    pub(super) fn first_open(&self, client: u64) -> Option<u64> {
        self.calls.iter().find_map(|call| match &call.operation {
            Operation::Change(it) if it.id.client == client && call.outcome.is_none() => Some(it.id.born),
            _ => None,
        })
    }

    pub(super) fn is_linearizable(&self) -> bool {
        let (mut open, mut tried) = (vec![(0, None, 0)], BTreeSet::new());
        while let Some(prefix @ (done, ..)) = open.pop() {
            if self.ended & !done == 0 {
                return true;
            }
            let may_be_next = |&it: &usize| done >> it & 1 == 0 && self.calls[it].after & !done == 0;
            let mut longer: Vec<_> =
                (0..self.calls.len()).filter(may_be_next).filter_map(|it| self.append(prefix, it)).collect();
            // What ended and changes nothing need not be tried anywhere else. What never ended is tried last.
            let has_ended = |it: &Prefix| (it.0 ^ done) & self.ended != 0;
            if let Some(&idle) =
                longer.iter().find(|it| has_ended(it) && (it.1, it.2) == (prefix.1, prefix.2))
            {
                longer = vec![idle];
            }
            longer.sort_by_key(has_ended);
            open.extend(longer.into_iter().filter(|it| tried.insert(*it)));
        }
        false
    }

    fn append(&self, (done, held, highest): Prefix, number: usize) -> Option<Prefix> {
        let (Call { operation, outcome, .. }, done) = (&self.calls[number], done | 1 << number);
        let current = held.and_then(|it| self.written_by(it));
        let shows = |found: &Option<Versioned>| *found == current && found.is_some() == held.is_some();
        let fits = |expect: &Option<Expect>| match expect {
            None => true,
            Some(Expect::Absent) => held.is_none(),
            Some(Expect::Value(value)) => current.as_ref().is_some_and(|it| it.value == value),
            Some(Expect::Version(version)) => current.as_ref().is_some_and(|it| it.version == *version),
        };
        match (operation, outcome) {
            (_, Some(Outcome::Cancelled)) => Some((done, held, highest)),
            (_, Some(Outcome::Found(found))) => shows(found).then_some((done, held, highest)),
            (Operation::Change(change), Some(Outcome::Mismatch(found))) => {
                (shows(found) && !fits(&change.expect)).then_some((done, held, highest))
            }
            (Operation::Change(change), _) if fits(&change.expect) => {
                let version = match outcome {
                    Some(Outcome::Applied(version)) => Some(*version),
                    _ => self.written_by(number).map(|it| it.version),
                };
                let held = change.value.as_ref().map(|_| number);
                version.is_none_or(|it| it > highest).then_some((done, held, version.unwrap_or(highest)))
            }
            _ => None,
        }
    }

    /// What a call wrote, if anybody was told its version.
    fn written_by(&self, number: usize) -> Option<Versioned> {
        let Call { operation: Operation::Change(change), outcome, .. } = &self.calls[number] else {
            return None;
        };
        let value = change.value.clone()?;
        if let Some(Outcome::Applied(version)) = *outcome {
            return Some(Versioned { value, version });
        }
        self.calls.iter().find_map(|call| match &call.outcome {
            Some(Outcome::Found(Some(it)) | Outcome::Mismatch(Some(it))) if it.value == value => {
                Some(it.clone())
            }
            _ => None,
        })
    }
}
