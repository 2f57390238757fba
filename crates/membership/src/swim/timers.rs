//! The state machine's timers. Each timer has at most one deadline, and timers fire in order of deadline.

use std::collections::{BTreeMap, BTreeSet};

use super::event::ExchangeId;
use super::time::MonotonicTime;
use super::wire::ProbeNumber;
use crate::identity::NodeId;

/// Identifies a timer. Timers with the same deadline fire in the order of the variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Timer {
    /// An outgoing exchange times out.
    Exchange(ExchangeId),
    /// A relayed probe times out, and a nack is sent to the requester.
    Relay(ProbeNumber),
    /// The direct ping times out, and indirect probes start.
    ProbeTimeout,
    /// The wait for indirect probes ends, and the target is pinged over a stream.
    StreamPing,
    /// The next probe round may start.
    Probe,
    /// A suspicion expires, and the suspect is declared down.
    Suspicion(NodeId),
    /// The next gossip round is due.
    Gossip,
    /// The next push/pull round is due.
    PushPull,
    /// The next attempt to reach a seed or a down member is due.
    Contact,
    /// The next request for missing records is due.
    Fetch,
}

#[derive(Debug, Default)]
pub(super) struct Timers {
    deadlines: BTreeMap<Timer, MonotonicTime>,
    queue: BTreeSet<(MonotonicTime, Timer)>,
}

impl Timers {
    /// Sets the timer, replacing any previous deadline.
    pub(super) fn set(&mut self, timer: Timer, at: MonotonicTime) {
        self.clear(timer);
        self.deadlines.insert(timer, at);
        self.queue.insert((at, timer));
    }

    /// Sets the timer, unless it already has an earlier deadline.
    pub(super) fn set_no_later_than(&mut self, timer: Timer, at: MonotonicTime) {
        if self.deadlines.get(&timer).is_none_or(|set| at < *set) {
            self.set(timer, at);
        }
    }

    pub(super) fn clear(&mut self, timer: Timer) {
        if let Some(at) = self.deadlines.remove(&timer) {
            self.queue.remove(&(at, timer));
        }
    }

    pub(super) fn clear_all(&mut self) {
        self.deadlines.clear();
        self.queue.clear();
    }

    pub(super) fn next(&self) -> Option<MonotonicTime> {
        self.queue.first().map(|(at, _)| *at)
    }

    /// Removes the earliest timer that is due, and returns it with its deadline.
    pub(super) fn pop_due(&mut self, now: MonotonicTime) -> Option<(MonotonicTime, Timer)> {
        let &(at, timer) = self.queue.first().filter(|(at, _)| *at <= now)?;
        self.clear(timer);
        Some((at, timer))
    }
}
