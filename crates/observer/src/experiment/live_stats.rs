//! Live statistics of a running experiment: staleness and latency, both cumulative and over the last few
//! seconds. Memory is bounded and the cost per operation is small, because this code shares a thread with the
//! cluster. The [`metrics`](chinwag_history::metrics) module computes the final numbers.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use chinwag_history::history::{ConsistencyLevel, Operation, OperationOutcome, RecordedDot};
use chinwag_history::metrics::millis;
use chinwag_history::statistics::{Rate, nearest_rank};

/// One second, the shortest interval over which a rate is meaningful.
const SECOND_NS: u64 = 1_000_000_000;
/// The length of the sliding window for recent statistics.
const WINDOW_NS: u64 = 5 * SECOND_NS;
/// The maximum number of operations kept in the sliding window.
const MAX_RECENT: usize = 20_000;
/// The number of a key's latest acknowledged writes that a read is checked against.
const MAX_WRITES_PER_KEY: usize = 16;
/// The maximum number of keys whose writes are tracked.
const MAX_KEYS: usize = 100_000;

/// The live statistics of one consistency level. A read counts as stale if it misses one of the last 16
/// writes of its key, so the final measurement may find slightly more stale reads.
#[derive(Debug, Clone, PartialEq)]
pub struct LevelStats {
    /// The consistency level.
    pub level: ConsistencyLevel,
    /// The fraction of stale reads so far.
    pub stale: Rate,
    /// The fraction of stale reads in the last five seconds.
    pub stale_recent: Rate,
    /// Completed operations per second, over the last five seconds.
    pub per_second: f64,
    /// The median latency in the last five seconds, in milliseconds.
    pub p50_ms: Option<f64>,
    /// The 99th percentile latency in the last five seconds, in milliseconds.
    pub p99_ms: Option<f64>,
}

/// The state from which live statistics are computed.
#[derive(Debug, Default)]
pub(super) struct LiveStats {
    /// The numbers of successful reads and of stale reads, by level.
    reads: BTreeMap<ConsistencyLevel, (u64, u64)>,
    recent: VecDeque<FinishedOperation>,
    /// The latest acknowledged writes of each key, with their acknowledgement times in nanoseconds and the
    /// store's order.
    writes: BTreeMap<String, VecDeque<(u64, RecordedDot, Option<u64>)>>,
    /// When the first recorded operation finished.
    since_ns: Option<u64>,
}

#[derive(Debug)]
struct FinishedOperation {
    done_ns: u64,
    level: ConsistencyLevel,
    latency_ns: u64,
    /// For a successful read, whether it was stale.
    is_stale: Option<bool>,
}

impl LiveStats {
    /// Records a finished operation. Rejected operations count towards neither throughput nor latency.
    pub(super) fn record(&mut self, operation: &Operation) {
        let Some(done_ns) = operation.done else { return };
        let is_stale = operation.is_answered_read().then(|| self.misses_write(operation));
        if let Some(is_stale) = is_stale {
            let (reads, stale) = self.reads.entry(operation.level).or_default();
            *reads += 1;
            *stale += u64::from(is_stale);
        }
        if let Some(dot) = operation.dot.filter(|_| operation.is_acknowledged_write()) {
            self.record_write(&operation.key, done_ns, dot, operation.store_order);
        }
        let is_served = !matches!(operation.outcome, OperationOutcome::Rejected { .. });
        if is_served {
            let latency_ns = done_ns.saturating_sub(operation.intended);
            self.recent.push_back(FinishedOperation {
                done_ns,
                level: operation.level,
                latency_ns,
                is_stale,
            });
        }
        self.since_ns.get_or_insert(done_ns);
        while self.recent.len() > MAX_RECENT
            || self.recent.front().is_some_and(|it| it.done_ns + WINDOW_NS < done_ns)
        {
            self.recent.pop_front();
        }
    }

    fn record_write(&mut self, key: &str, done_ns: u64, dot: RecordedDot, store_order: Option<u64>) {
        if !self.writes.contains_key(key) {
            if self.writes.len() == MAX_KEYS {
                self.writes.pop_first();
            }
            self.writes.insert(key.to_owned(), VecDeque::new());
        }
        let Some(writes) = self.writes.get_mut(key) else { return };
        writes.push_back((done_ns, dot, store_order));
        if writes.len() > MAX_WRITES_PER_KEY {
            writes.pop_front();
        }
    }

    /// Returns true if `read` neither returned nor superseded some write that was acknowledged before the
    /// read was sent.
    fn misses_write(&self, read: &Operation) -> bool {
        let has_seen = |dot: RecordedDot| {
            read.returned.iter().any(|version| version.dot == dot)
                || read.seen.as_ref().is_some_and(|seen| seen.covers(dot))
        };
        let mut writes = self.writes.get(&read.key).into_iter().flatten();
        let seen_order = writes
            .clone()
            .filter(|(_, dot, _)| has_seen(*dot))
            .map(|&(.., order)| order)
            .fold(read.store_order, Ord::max);
        writes.any(|&(done, dot, order)| {
            done < read.sent && !has_seen(dot) && (order.is_none() || order > seen_order)
        })
    }

    /// Returns the statistics of each level at `now_ns`, in nanoseconds since the start of the run.
    pub(super) fn levels(&self, now_ns: u64) -> Vec<LevelStats> {
        let mut recent: BTreeMap<ConsistencyLevel, Vec<&FinishedOperation>> = BTreeMap::new();
        for finished in self.recent.iter().filter(|it| it.done_ns + WINDOW_NS >= now_ns) {
            recent.entry(finished.level).or_default().push(finished);
        }
        // A full queue covers less than the whole window.
        let from = if self.recent.len() < MAX_RECENT {
            self.since_ns
        } else {
            self.recent.front().map(|it| it.done_ns)
        };
        let seconds = now_ns.saturating_sub(from.unwrap_or(now_ns)).clamp(SECOND_NS, WINDOW_NS) as f64 / 1e9;
        let levels = self.reads.keys().chain(recent.keys()).copied().collect::<BTreeSet<_>>();
        let level = |level| {
            let finished = recent.get(&level).map_or(&[][..], Vec::as_slice);
            let (reads, stale) = self.reads.get(&level).copied().unwrap_or_default();
            let recent_reads = finished.iter().filter_map(|it| it.is_stale);
            let mut latencies_ns: Vec<u64> = finished.iter().map(|it| it.latency_ns).collect();
            latencies_ns.sort_unstable();
            let quantile = |thousandths| nearest_rank(&latencies_ns, thousandths).copied().map(millis);
            LevelStats {
                level,
                stale: Rate::new(stale, reads),
                stale_recent: Rate::new(
                    recent_reads.clone().filter(|is_stale| *is_stale).count() as u64,
                    recent_reads.count() as u64,
                ),
                per_second: finished.len() as f64 / seconds,
                p50_ms: quantile(500),
                p99_ms: quantile(990),
            }
        };
        levels.into_iter().map(level).collect()
    }
}

#[cfg(test)]
mod tests {
    use chinwag_history::history::{OperationKind, RecordedContext, RecordedVersion};

    use super::*;

    const MS: u64 = 1_000_000;

    fn operation(kind: OperationKind, sent_ms: u64) -> Operation {
        let mut operation = Operation::new(sent_ms, 0, "a", kind, ConsistencyLevel::One, "k");
        (operation.intended, operation.sent) = (sent_ms * MS, sent_ms * MS);
        (operation.done, operation.outcome) = (Some((sent_ms + 2) * MS), OperationOutcome::Ok);
        operation
    }

    #[test]
    fn a_read_that_misses_an_acknowledged_write_is_stale() {
        let dot = RecordedDot { actor: 1, seq: 5 };
        let mut stats = LiveStats::default();
        stats.record(&Operation { dot: Some(dot), ..operation(OperationKind::Put, 0) });
        let concurrent = operation(OperationKind::Get, 1);
        let returned = vec![RecordedVersion { value: None, dot }];
        let fresh = Operation { returned, ..operation(OperationKind::Get, 10) };
        let seen = Some(RecordedContext { vv: vec![(1, 5)], dots: Vec::new() });
        let overwritten = Operation { seen, ..operation(OperationKind::Get, 11) };
        for read in [concurrent, fresh, overwritten, operation(OperationKind::Get, 12)] {
            stats.record(&read);
        }
        let levels = stats.levels(1002 * MS);
        assert_eq!(levels.len(), 1);
        assert_eq!((levels[0].stale.count, levels[0].stale.n), (1, 4));
        assert_eq!((levels[0].stale, levels[0].p50_ms), (levels[0].stale_recent, Some(2.0)));
        assert_eq!(levels[0].p99_ms, None, "five operations are too few");
        assert!((levels[0].per_second - 5.0).abs() < 1e-9, "{levels:?}");

        let later = stats.levels(60_000 * MS);
        assert_eq!((later[0].stale.n, later[0].stale_recent.n, later[0].p50_ms), (4, 0, None));
    }

    #[test]
    fn memory_use_is_bounded() {
        let mut stats = LiveStats::default();
        for id in 0..MAX_RECENT as u64 + 50 {
            let dot = Some(RecordedDot { actor: 1, seq: id + 1 });
            stats.record(&Operation { dot, done: Some(id), ..operation(OperationKind::Put, 0) });
        }
        assert_eq!((stats.recent.len(), stats.writes["k"].len()), (MAX_RECENT, MAX_WRITES_PER_KEY));
    }
}
