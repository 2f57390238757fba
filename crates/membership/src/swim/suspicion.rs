//! The dynamic suspicion timeout: how long a suspect has to refute (Dadgar, Phillips and Currey, "Lifeguard:
//! Local Health Awareness for More Accurate Failure Detection", 2018, §4.2).

use std::time::Duration;

use super::time::MonotonicTime;
use crate::identity::NodeId;

/// The timer of one suspicion. The timeout starts at `max` and shrinks towards `min` with each independent
/// accuser.
#[derive(Clone, Debug)]
pub(super) struct Suspicion {
    started: MonotonicTime,
    min: Duration,
    max: Duration,
    /// The number of confirmations that reduce the timeout to `min`. It is limited to the number of peers
    /// that could confirm.
    confirmations: u32,
    grace: Duration,
    accusers: Vec<NodeId>,
    deadline: MonotonicTime,
    was_postponed: bool,
}

impl Suspicion {
    pub(super) fn new(
        now: MonotonicTime,
        accuser: NodeId,
        min: Duration,
        max: Duration,
        confirmations: u32,
        grace: Duration,
    ) -> Self {
        let mut suspicion = Self {
            started: now,
            min,
            max,
            confirmations,
            grace,
            accusers: vec![accuser],
            deadline: now,
            was_postponed: false,
        };
        suspicion.deadline = now + suspicion.timeout();
        suspicion
    }

    /// Returns the time at which the suspect is declared down, unless it refutes.
    pub(super) fn deadline(&self) -> MonotonicTime {
        self.deadline
    }

    /// Counts an independent accuser. Returns true if the accuser was counted, in which case the deadline is
    /// recomputed.
    pub(super) fn confirm(&mut self, now: MonotonicTime, accuser: NodeId) -> bool {
        let is_new = self.confirmation_count() < self.confirmations && !self.accusers.contains(&accuser);
        if is_new {
            self.accusers.push(accuser);
            self.update_deadline(now);
        }
        is_new
    }

    /// Sets the number of expected confirmations, which falls when other peers are suspected too. This may
    /// move the deadline.
    pub(super) fn set_expected_confirmations(&mut self, now: MonotonicTime, confirmations: u32) {
        if self.confirmations != confirmations {
            self.confirmations = confirmations;
            self.update_deadline(now);
        }
    }

    /// Sets the deadline to one grace period from `now`, for a node that was itself stalled past the
    /// deadline. Returns false, and does nothing, if the deadline was postponed before.
    pub(super) fn postpone(&mut self, now: MonotonicTime) -> bool {
        let first = !self.was_postponed;
        if first {
            self.was_postponed = true;
            self.deadline = now + self.grace;
        }
        first
    }

    /// Recomputes the deadline, but leaves the suspect at least the grace period. In a backlog of messages,
    /// the accusation that shortens the timeout is often followed by the refutation.
    fn update_deadline(&mut self, now: MonotonicTime) {
        self.deadline = (self.started + self.timeout()).max(now + self.grace);
    }

    fn timeout(&self) -> Duration {
        if self.confirmation_count() >= self.confirmations {
            return self.min;
        }
        let share = f64::from(self.confirmation_count() + 1).ln() / f64::from(self.confirmations + 1).ln();
        self.max.saturating_sub(self.max.saturating_sub(self.min).mul_f64(share))
    }

    /// Returns the number of accusers after the first.
    fn confirmation_count(&self) -> u32 {
        u32::try_from(self.accusers.len() - 1).unwrap_or(u32::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn at(seconds: f64) -> MonotonicTime {
        MonotonicTime::after_origin(Duration::from_secs_f64(seconds))
    }

    fn suspicion(confirmations: u32) -> Suspicion {
        Suspicion::new(MonotonicTime::ORIGIN, NodeId(1), SECOND * 4, SECOND * 24, confirmations, SECOND)
    }

    #[test]
    fn independent_accusers_shorten_timeout() {
        let mut suspicion = suspicion(2);
        assert_eq!(suspicion.deadline(), at(24.0));
        assert!(!suspicion.confirm(at(1.0), NodeId(1)), "the same accuser again");
        assert!(suspicion.confirm(at(1.0), NodeId(2)));
        // 24 - 20 * ln 2 / ln 3
        assert!(
            suspicion.deadline() > at(11.3) && suspicion.deadline() < at(11.4),
            "{}",
            suspicion.deadline()
        );
        assert!(suspicion.confirm(at(2.0), NodeId(3)));
        assert_eq!(suspicion.deadline(), at(4.0));
        assert!(!suspicion.confirm(at(2.0), NodeId(4)), "there is nothing left to shorten");
    }

    #[test]
    fn late_confirmation_leaves_grace_period() {
        let mut suspicion = suspicion(2);
        suspicion.confirm(at(9.0), NodeId(2));
        suspicion.confirm(at(9.0), NodeId(3));
        assert_eq!(suspicion.deadline(), at(10.0));
    }

    #[test]
    fn timeout_is_minimal_when_no_confirmations_are_expected() {
        let mut suspicion = suspicion(0);
        assert_eq!(suspicion.deadline(), at(4.0));
        assert!(!suspicion.confirm(at(1.0), NodeId(2)));
    }

    #[test]
    fn timeout_follows_expected_confirmations() {
        let mut suspicion = suspicion(2);
        suspicion.confirm(at(1.0), NodeId(2));
        suspicion.set_expected_confirmations(at(2.0), 1);
        assert_eq!(suspicion.deadline(), at(4.0), "the third is silent as well");
        suspicion.set_expected_confirmations(at(2.5), 2);
        assert!(suspicion.deadline() > at(11.3), "it was heard again");
        suspicion.set_expected_confirmations(at(9.0), 0);
        assert_eq!(suspicion.deadline(), at(10.0), "the suspect keeps a grace");
    }

    #[test]
    fn deadline_is_postponed_only_once() {
        let mut suspicion = suspicion(0);
        assert!(suspicion.postpone(at(20.0)));
        assert_eq!(suspicion.deadline(), at(21.0));
        assert!(!suspicion.postpone(at(30.0)));
    }
}
