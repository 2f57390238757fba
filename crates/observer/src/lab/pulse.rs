//! A run while it lasts: how stale and how slow the operations were that have ended, so far and lately. It keeps little and
//! costs an operation next to nothing, as it shares a thread with the cluster; [`metrics`](crate::metrics) judges the whole.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::history::{ConsistencyLevel, Operation, OperationOutcome, RecordedDot};
use crate::metrics::{Rate, millis, nearest_rank};

/// Nanoseconds; the rate of less than one second says nothing.
const SECOND: u64 = 1_000_000_000;
/// How long "lately" is.
const LATELY: u64 = 5 * SECOND;
/// At most so many operations are kept of them.
const RECENT_MAX: usize = 20_000;
/// A read is held against so many of its key's last acknowledged writes.
const WRITES_MAX: usize = 16;
/// The writes of so many keys are kept.
const KEYS_MAX: usize = 100_000;

/// What is known of one level while a run lasts. Stale reads are those that miss one of the last 16 writes of their key, so a
/// few fewer than will be measured.
#[derive(Debug, Clone, PartialEq)]
pub struct LevelPulse {
    /// The level.
    pub level: ConsistencyLevel,
    /// Stale reads so far.
    pub stale: Rate,
    /// Stale reads of the last five seconds.
    pub stale_lately: Rate,
    /// Operations that ended per second, of the last five.
    pub per_second: f64,
    /// Their median latency, in milliseconds.
    pub p50_ms: Option<f64>,
    /// 99 % of them took at most this, in milliseconds.
    pub p99_ms: Option<f64>,
}

/// What is kept to tell it.
#[derive(Debug, Default)]
pub(super) struct Pulse {
    /// Reads answered and stale ones.
    reads: BTreeMap<ConsistencyLevel, (u64, u64)>,
    recent: VecDeque<Ended>,
    /// The last acknowledged writes of each key, and when they were.
    writes: BTreeMap<String, VecDeque<(u64, RecordedDot)>>,
    /// When the first operation was seen.
    since: Option<u64>,
}

#[derive(Debug)]
struct Ended {
    done: u64,
    level: ConsistencyLevel,
    took: u64,
    /// Of an answered read, whether it was stale.
    is_stale: Option<bool>,
}

impl Pulse {
    /// Takes an operation that has ended. One that was refused is no service.
    pub(super) fn take(&mut self, operation: &Operation) {
        let Some(done) = operation.done else { return };
        let is_stale = operation.is_answered_read().then(|| self.misses(operation));
        if let Some(is_stale) = is_stale {
            let (reads, stale) = self.reads.entry(operation.level).or_default();
            *reads += 1;
            *stale += u64::from(is_stale);
        }
        if let Some(dot) = operation.dot.filter(|_| operation.is_acknowledged_write()) {
            self.note(&operation.key, done, dot);
        }
        let is_served = !matches!(operation.outcome, OperationOutcome::Refused { .. });
        if is_served {
            let took = done.saturating_sub(operation.intended);
            self.recent.push_back(Ended { done, level: operation.level, took, is_stale });
        }
        self.since.get_or_insert(done);
        while self.recent.len() > RECENT_MAX || self.recent.front().is_some_and(|it| it.done + LATELY < done)
        {
            self.recent.pop_front();
        }
    }

    fn note(&mut self, key: &str, done: u64, dot: RecordedDot) {
        if !self.writes.contains_key(key) {
            if self.writes.len() == KEYS_MAX {
                self.writes.pop_first();
            }
            self.writes.insert(key.to_owned(), VecDeque::new());
        }
        let Some(writes) = self.writes.get_mut(key) else { return };
        writes.push_back((done, dot));
        if writes.len() > WRITES_MAX {
            writes.pop_front();
        }
    }

    /// Whether a read neither returned nor covers a write that was acknowledged before it was sent.
    fn misses(&self, read: &Operation) -> bool {
        let knows = |dot: RecordedDot| {
            read.returned.iter().any(|version| version.dot == dot)
                || read.seen.as_ref().is_some_and(|seen| seen.covers(dot))
        };
        let mut writes = self.writes.get(&read.key).into_iter().flatten();
        writes.any(|&(done, dot)| done < read.sent && !knows(dot))
    }

    /// What there is to say of each level, `now` nanoseconds after the run's start.
    pub(super) fn levels(&self, now: u64) -> Vec<LevelPulse> {
        let mut recent: BTreeMap<ConsistencyLevel, Vec<&Ended>> = BTreeMap::new();
        for ended in self.recent.iter().filter(|it| it.done + LATELY >= now) {
            recent.entry(ended.level).or_default().push(ended);
        }
        // While the list is full, it reaches back less far than it should.
        let from =
            if self.recent.len() < RECENT_MAX { self.since } else { self.recent.front().map(|it| it.done) };
        let seconds = now.saturating_sub(from.unwrap_or(now)).clamp(SECOND, LATELY) as f64 / 1e9;
        let levels = self.reads.keys().chain(recent.keys()).copied().collect::<BTreeSet<_>>();
        let level = |level| {
            let ended = recent.get(&level).map_or(&[][..], Vec::as_slice);
            let (reads, stale) = self.reads.get(&level).copied().unwrap_or_default();
            let lately = ended.iter().filter_map(|it| it.is_stale);
            let mut took: Vec<u64> = ended.iter().map(|it| it.took).collect();
            took.sort_unstable();
            let quantile = |thousandths| nearest_rank(&took, thousandths).copied().map(millis);
            LevelPulse {
                level,
                stale: Rate::new(stale, reads),
                stale_lately: Rate::new(
                    lately.clone().filter(|it| *it).count() as u64,
                    lately.count() as u64,
                ),
                per_second: ended.len() as f64 / seconds,
                p50_ms: quantile(500),
                p99_ms: quantile(990),
            }
        };
        levels.into_iter().map(level).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{OperationKind, RecordedContext, RecordedVersion};

    const MS: u64 = 1_000_000;

    fn operation(kind: OperationKind, sent: u64) -> Operation {
        let mut operation = Operation::new(sent, 0, "a", kind, ConsistencyLevel::One, "k");
        (operation.intended, operation.sent) = (sent * MS, sent * MS);
        (operation.done, operation.outcome) = (Some((sent + 2) * MS), OperationOutcome::Ok);
        operation
    }

    #[test]
    fn a_read_that_misses_an_acknowledged_write_is_stale() {
        let dot = RecordedDot { actor: 1, seq: 5 };
        let mut pulse = Pulse::default();
        pulse.take(&Operation { dot: Some(dot), ..operation(OperationKind::Put, 0) });
        let during = operation(OperationKind::Get, 1);
        let returned = vec![RecordedVersion { value: None, dot }];
        let fresh = Operation { returned, ..operation(OperationKind::Get, 10) };
        let seen = Some(RecordedContext { vv: vec![(1, 5)], dots: Vec::new() });
        let overwritten = Operation { seen, ..operation(OperationKind::Get, 11) };
        for read in [during, fresh, overwritten, operation(OperationKind::Get, 12)] {
            pulse.take(&read);
        }
        let levels = pulse.levels(1002 * MS);
        assert_eq!(levels.len(), 1);
        assert_eq!((levels[0].stale.count, levels[0].stale.n), (1, 4));
        assert_eq!((levels[0].stale, levels[0].p99_ms), (levels[0].stale_lately, Some(2.0)));
        assert!((levels[0].per_second - 5.0).abs() < 1e-9, "{levels:?}");

        let later = pulse.levels(60_000 * MS);
        assert_eq!((later[0].stale.n, later[0].stale_lately.n, later[0].p50_ms), (4, 0, None));
    }

    #[test]
    fn what_it_keeps_is_bounded() {
        let mut pulse = Pulse::default();
        for id in 0..RECENT_MAX as u64 + 50 {
            let dot = Some(RecordedDot { actor: 1, seq: id + 1 });
            pulse.take(&Operation { dot, done: Some(id), ..operation(OperationKind::Put, 0) });
        }
        assert_eq!((pulse.recent.len(), pulse.writes["k"].len()), (RECENT_MAX, WRITES_MAX));
    }
}
