//! The reference implementation of the session guarantees, based on session order and the reads-from
//! relation.

use std::collections::BTreeSet;

use super::{Op, ReferenceChecker, may_have_happened};

impl<'a> ReferenceChecker<'a> {
    /// Returns true if `one` precedes `other` in the same session.
    fn precedes_in_session(&self, one: Op<'a>, other: Op<'a>) -> bool {
        one.session == other.session && (one.sent, one.id) < (other.sent, other.id)
    }

    pub(crate) fn violates_monotonic_reads(&self, read: Op<'a>) -> Option<bool> {
        let earlier =
            self.reads().filter(|other| other.key == read.key && self.precedes_in_session(other, read));
        let last = earlier.max_by_key(|other| (other.sent, other.id))?;
        Some(self.writers(last).any(|write| !self.sees(read, write)))
    }

    pub(crate) fn violates_read_your_writes(&self, read: Op<'a>) -> Option<bool> {
        let own = self
            .of_key(&read.key)
            .filter(|op| self.is_acknowledged(op) && self.precedes_in_session(op, read));
        let own: Vec<Op<'a>> = own.collect();
        (!own.is_empty()).then(|| own.iter().any(|write| !self.sees(read, write)))
    }

    /// Returns true if the session of `read` had, up to and including `read`, returned a write that follows
    /// `earlier` in the session of `earlier`.
    fn observed_later(&self, read: Op<'a>, earlier: Op<'a>) -> bool {
        let by_then = |other: Op<'a>| other.id == read.id || self.precedes_in_session(other, read);
        self.reads().filter(|&other| by_then(other)).any(|observer| {
            let mut later =
                self.all.iter().filter(|later| later.is_write() && self.precedes_in_session(earlier, later));
            later.any(|later| self.reads_from(observer, later))
        })
    }

    /// Returns true if `read` returned `write` and ended after the write was sent.
    fn reads_from(&self, read: Op<'a>, write: Op<'a>) -> bool {
        self.returns(read, write) && Some(write.sent) < read.done
    }

    fn missed(&self, read: Op<'a>) -> impl Iterator<Item = Op<'a>> {
        let writes = self.of_key(&read.key).filter(|op| op.is_write() && may_have_happened(op));
        writes.filter(move |write| !self.sees(read, write))
    }

    pub(crate) fn violates_monotonic_writes(&self, read: Op<'a>) -> bool {
        self.missed(read).any(|write| self.is_acknowledged(write) && self.observed_later(read, write))
    }

    pub(crate) fn violates_writes_follow_reads(&self, read: Op<'a>) -> bool {
        self.missed(read).any(|write| {
            self.reads().any(|other| self.reads_from(other, write) && self.observed_later(read, other))
        })
    }

    /// Returns the ids of all operations in the causal past of an operation.
    fn causal_past(&self, of: Op<'a>) -> BTreeSet<u64> {
        let mut past = BTreeSet::new();
        let mut next = vec![of];
        while let Some(operation) = next.pop() {
            let direct = self.all.iter().filter(|&other| {
                self.precedes_in_session(other, operation)
                    || (other.is_write() && self.reads_from(operation, other))
            });
            next.extend(direct.filter(|other| past.insert(other.id)));
        }
        past
    }

    pub(crate) fn violates_causality(&self, read: Op<'a>) -> bool {
        let past = self.causal_past(read);
        self.missed(read).any(|write| {
            let by_others =
                self.reads().any(|other| past.contains(&other.id) && self.reads_from(other, write));
            (self.is_acknowledged(write) && past.contains(&write.id)) || by_others
        })
    }
}
