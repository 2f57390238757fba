//! The probe's record of which writes each node has missed, in bounded memory.

use std::collections::VecDeque;
use std::time::Duration;

use chinwag_history::history::OperationOutcome;
use tokio::time::Instant;

/// The maximum length of each list of writes.
const WRITES_MAX: usize = 1024;

#[derive(Debug, Clone, Copy)]
struct AcknowledgedWrite {
    sequence: u64,
    at: Instant,
}

/// The state of a key's writes, which the writer shares with the readers.
#[derive(Debug, Default)]
pub(super) struct WriteProgress {
    /// The sequence number of the last write that has ended, with any outcome.
    ended: u64,
    acknowledged: Option<AcknowledgedWrite>,
    /// The latest writes with an unknown outcome.
    unknown: VecDeque<u64>,
}

impl WriteProgress {
    pub(super) fn record(&mut self, sequence: u64, outcome: &OperationOutcome, at: Instant) {
        self.ended = sequence;
        match outcome {
            OperationOutcome::Ok | OperationOutcome::NotFound => {
                self.acknowledged = Some(AcknowledgedWrite { sequence, at })
            }
            OperationOutcome::Unknown { .. } => self.unknown.push_back(sequence),
            OperationOutcome::Rejected { .. } => {}
        }
        if self.unknown.len() > WRITES_MAX {
            self.unknown.pop_front();
        }
    }
}

/// The conclusions from one read.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct LagObservation {
    /// The age of the oldest write that the read missed, or `None` if the read was fresh.
    pub(super) staleness: Option<Duration>,
    /// The ages of the writes that the node has shown for the first time.
    pub(super) visible_after: Vec<Duration>,
}

/// The acknowledged writes that one node has not shown yet.
#[derive(Debug, Default)]
pub(super) struct ReplicaLag {
    missed: VecDeque<AcknowledgedWrite>,
    /// The writes up to this sequence number are in `missed`, or are no longer expected.
    expected_through: u64,
    last_returned: u64,
}

impl ReplicaLag {
    /// Expects later reads to show the last acknowledged write. Returns true if that write is new.
    pub(super) fn expect(&mut self, progress: &WriteProgress) -> bool {
        let Some(write) = progress.acknowledged.filter(|write| write.sequence > self.expected_through) else {
            return false;
        };
        if self.missed.len() == WRITES_MAX {
            // The oldest write stays, because it determines the staleness.
            self.missed = self.missed.iter().copied().step_by(2).collect();
        }
        self.missed.push_back(write);
        self.expected_through = write.sequence;
        true
    }

    /// Records that a read, which was sent at `sent_at`, returned the write `sequence`.
    pub(super) fn observe(
        &mut self,
        sequence: u64,
        sent_at: Instant,
        progress: &WriteProgress,
    ) -> LagObservation {
        let age = |write: &AcknowledgedWrite| sent_at.duration_since(write.at);
        let visible = self.missed.partition_point(|write| write.sequence <= sequence);
        let visible_after = self.missed.drain(..visible).map(|write| age(&write)).collect();
        if sequence != self.last_returned && progress.unknown.contains(&sequence) {
            // The write may have been applied late, and so have replaced all others, even the one in flight.
            self.missed.clear();
            self.expected_through = progress.ended + 1;
        }
        self.last_returned = sequence;
        LagObservation { staleness: self.missed.front().map(age), visible_after }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Write `n` ends after `n` seconds. Returns the observation of a read half a second later.
    fn prober(lag: &mut ReplicaLag) -> impl FnMut(OperationOutcome, u64) -> LagObservation {
        let start = Instant::now();
        let mut progress = WriteProgress::default();
        move |outcome, returned| {
            let sequence = progress.ended + 1;
            let at = start + Duration::from_secs(sequence);
            progress.record(sequence, &outcome, at);
            lag.expect(&progress);
            lag.observe(returned, at + Duration::from_millis(500), &progress)
        }
    }

    #[test]
    fn staleness_is_the_age_of_the_oldest_missed_write() {
        let ms = Duration::from_millis;
        let mut lag = ReplicaLag::default();
        let mut round = prober(&mut lag);
        for (returned, staleness, visible_after) in [
            (0, Some(ms(500)), vec![]),
            (0, Some(ms(1500)), vec![]),
            (1, Some(ms(1500)), vec![ms(2500)]),
            (4, None, vec![ms(2500), ms(1500), ms(500)]),
        ] {
            assert_eq!(round(OperationOutcome::Ok, returned), LagObservation { staleness, visible_after });
        }
    }

    #[test]
    fn late_write_is_not_stale_but_a_node_that_stays_at_that_write_is() {
        let mut lag = ReplicaLag::default();
        let mut round = prober(&mut lag);
        assert_eq!(round(OperationOutcome::Unknown { reason: String::new() }, 0).staleness, None);
        let are_stale = [1; 3].map(|returned| round(OperationOutcome::Ok, returned).staleness.is_some());
        assert_eq!(are_stale, [false, false, true]);
    }

    #[test]
    fn memory_is_bounded_while_a_node_is_stuck() {
        let mut lag = ReplicaLag::default();
        let mut round = prober(&mut lag);
        for seconds in 0..10_000 {
            assert_eq!(round(OperationOutcome::Ok, 0).staleness.unwrap().as_secs(), seconds);
        }
        drop(round);
        assert!(lag.missed.len() <= WRITES_MAX);
    }
}
