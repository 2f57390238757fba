//! The reads of one replica, and the lag of each write at that replica.
//!
//! A write's lag is known only as a range. The range begins with the last read that missed the write, and ends
//! with the first read that showed it. Both ends have their own histogram, so that each quantile is a range too.

use std::collections::VecDeque;
use std::time::Duration;

use hdrhistogram::Histogram;
use prometheus_client::metrics::histogram::{Histogram as PrometheusHistogram, exponential_buckets};
use tokio::time::Instant;

use super::report::{LagQuantiles, LagRange, ReplicaReport, ReportedLag, to_ms};
use crate::stores::Member;

/// A replica that is behind is read again after this fraction of the age of its oldest missed write.
const POLL_DIVISOR: u32 = 20;
const POLL_DELAY_MIN: Duration = Duration::from_millis(5);
/// The longest delay, which also follows a failed read.
const POLL_DELAY_MAX: Duration = Duration::from_secs(1);
/// The maximum number of concurrent reads, and therefore of the connections that reads use.
const READS_IN_FLIGHT_MAX: usize = 4;
/// The maximum number of missed writes that are tracked.
const MISSED_WRITES_MAX: usize = 16_384;
/// A replica counts as measured if at most one in this many writes went without an immediate read.
const SKIPPED_WRITES_TOLERANCE: u64 = 10;

#[derive(Debug, Clone, Copy)]
pub(super) struct AcknowledgedWrite {
    pub(super) sequence: u64,
    pub(super) sent_at: Instant,
    pub(super) at: Instant,
}

#[derive(Debug)]
struct PendingRead {
    id: u64,
    sent_at: Instant,
    /// The write that this read directly follows, if this is an immediate read.
    follows: Option<AcknowledgedWrite>,
    result: Option<Result<u64, String>>,
}

/// The latest read whose result was processed.
#[derive(Debug, Clone, Copy)]
struct FinishedRead {
    sent_at: Instant,
    succeeded: bool,
}

#[derive(Debug)]
pub(super) struct ReplicaLag {
    name: String,
    /// The shard to which the replica belonged when it was last reachable.
    shard: Option<String>,
    /// Whether the latest discovery found that the replica can be read.
    is_readable: bool,
    /// The number of reads that are due to open the connections. A read that first has to connect is sent later
    /// than recorded, so writes are ignored until these reads have ended.
    warm_up_reads: usize,
    is_warming_up: bool,
    /// The write whose immediate read is due.
    expected: Option<AcknowledgedWrite>,
    /// The reads in the order in which they were sent, which is also the order in which they are processed.
    reads: VecDeque<PendingRead>,
    last_read: Option<FinishedRead>,
    /// The time at which the latest successful read was sent, and the sequence number that it returned.
    last_answer: Option<(Instant, u64)>,
    /// The writes that the latest successful read missed, oldest first.
    missed: VecDeque<AcknowledgedWrite>,
    /// The two ends of the lag of each write that the replica has shown, in microseconds.
    at_least: Histogram<u64>,
    at_most: Histogram<u64>,
    /// The values of `at_most`, in seconds.
    pub(super) visibility: PrometheusHistogram,
    /// The time from sending each write until the response to its immediate read, in microseconds.
    round_trips: Histogram<u64>,
    /// The store's own figures in microseconds, and the latest of these figures.
    reported: Histogram<u64>,
    pub(super) last_reported: Option<Duration>,
    pub(super) immediate_reads: u64,
    pub(super) stale_immediate_reads: u64,
    pub(super) failed_reads: u64,
    /// The number of writes that failed or had no successful immediate read.
    skipped_writes: u64,
    last_error: Option<String>,
}

impl ReplicaLag {
    pub(super) fn new(name: &str) -> Self {
        let histogram = || Histogram::new(3).expect("three significant digits are supported");
        Self {
            name: name.to_owned(),
            shard: None,
            is_readable: true,
            warm_up_reads: 0,
            is_warming_up: false,
            expected: None,
            reads: VecDeque::new(),
            last_read: None,
            last_answer: None,
            missed: VecDeque::new(),
            at_least: histogram(),
            at_most: histogram(),
            // The buckets range from 5 ms to 328 s.
            visibility: PrometheusHistogram::new(exponential_buckets(0.005, 2.0, 17)),
            round_trips: histogram(),
            reported: histogram(),
            last_reported: None,
            immediate_reads: 0,
            stale_immediate_reads: 0,
            failed_reads: 0,
            skipped_writes: 0,
            last_error: None,
        }
    }

    /// Returns the replica's shard, or `None` if the replica cannot be read.
    pub(super) fn shard(&self) -> Option<&str> {
        self.shard.as_deref().filter(|_| self.is_readable)
    }

    pub(super) fn record_discovery(&mut self, member: &Member) {
        if member.role.is_ok() && self.shard().is_none() {
            self.warm_up_reads = READS_IN_FLIGHT_MAX.saturating_sub(self.reads.len());
            self.is_warming_up = true;
        }
        match &member.role {
            Ok(_) if self.shard.as_ref() != Some(&member.shard) => {
                // The pending writes went to a key that is no longer read.
                self.shard = Some(member.shard.clone());
                self.reads.clear();
                self.missed.clear();
            }
            Ok(_) => {}
            Err(error) => self.record_error(error),
        }
        self.is_readable = member.role.is_ok();
        self.last_reported = member.reported_lag;
        if let Some(lag) = member.reported_lag {
            record(&mut self.reported, lag);
        }
    }

    fn record_error(&mut self, error: &str) {
        if self.is_responding() {
            tracing::warn!(replica = self.name, error, "a replica cannot be measured");
        }
        self.last_error = Some(error.to_owned());
    }

    fn is_responding(&self) -> bool {
        self.is_readable && self.last_read.is_none_or(|read| read.succeeded)
    }

    /// Returns true if the writes to `shard` should reach this replica, or if the replica's shard is unknown.
    pub(super) fn may_belong_to(&self, shard: &str) -> bool {
        self.shard.as_ref().is_none_or(|own| own == shard)
    }

    /// Records that a write failed, so that nothing was measured in its place.
    pub(super) fn record_failed_write(&mut self) {
        self.skipped_writes += 1;
        if self.is_responding() {
            self.last_error = Some("writes failed".to_owned());
        }
    }

    /// Makes an immediate read due.
    pub(super) fn expect(&mut self, write: AcknowledgedWrite) {
        if !self.is_readable {
            self.skipped_writes += 1;
        } else if self.is_warming_up {
            self.last_error
                .get_or_insert_with(|| "the run ended before the replica had responded".to_owned());
        } else if self.reads.len() == READS_IN_FLIGHT_MAX {
            self.skipped_writes += 1;
            self.last_error = Some("the replica responds too slowly for the interval of writes".to_owned());
        } else {
            self.expected = Some(write);
        }
    }

    /// Returns the time at which the replica is read again unless a write is acknowledged first.
    pub(super) fn next_poll(&self) -> Option<Instant> {
        let oldest = self.missed.front().filter(|_| self.is_readable && self.reads.is_empty())?;
        let FinishedRead { sent_at, succeeded } = self.last_read?;
        let delay = if succeeded { (sent_at - oldest.at) / POLL_DIVISOR } else { POLL_DELAY_MAX };
        Some(sent_at + delay.clamp(POLL_DELAY_MIN, POLL_DELAY_MAX))
    }

    /// Starts a read with this `id` if one is due, and returns the shard to read.
    pub(super) fn start_read(&mut self, id: u64, now: Instant) -> Option<String> {
        let follows = self.expected.take();
        if self.warm_up_reads > 0 {
            self.warm_up_reads -= 1;
        } else if follows.is_none() && self.next_poll().is_none_or(|time| now < time) {
            return None;
        }
        self.reads.push_back(PendingRead { id, sent_at: now, follows, result: None });
        self.shard.clone()
    }

    /// Returns true if further reads would not add to the results.
    pub(super) fn is_idle(&self) -> bool {
        self.expected.is_none() && self.reads.is_empty() && (self.missed.is_empty() || !self.is_readable)
    }

    /// Records the sequence number that a read returned. `is_unknown` tells whether the write with a sequence
    /// number had an unknown outcome.
    pub(super) fn record_read(
        &mut self,
        id: u64,
        result: Result<u64, String>,
        is_unknown: impl Fn(u64) -> bool,
        now: Instant,
    ) {
        if let Some(read) = self.reads.iter_mut().find(|read| read.id == id) {
            if let (Some(write), Ok(_)) = (read.follows, &result) {
                record(&mut self.round_trips, now - write.sent_at);
            }
            read.result = Some(result);
        }
        while let Some(PendingRead { sent_at, follows, result: Some(result), .. }) =
            self.reads.pop_front_if(|read| read.result.is_some())
        {
            match &result {
                Ok(sequence) => self.record_answer(sent_at, follows, *sequence, is_unknown(*sequence)),
                Err(error) => {
                    self.failed_reads += 1;
                    self.skipped_writes += u64::from(follows.is_some());
                    self.record_error(error);
                }
            }
            self.last_read = Some(FinishedRead { sent_at, succeeded: result.is_ok() });
        }
        self.is_warming_up &= !self.reads.is_empty();
    }

    fn record_answer(
        &mut self,
        sent_at: Instant,
        follows: Option<AcknowledgedWrite>,
        sequence: u64,
        is_unknown: bool,
    ) {
        let (missed_at, previous) = self.last_answer.replace((sent_at, sequence)).unwrap_or((sent_at, 0));
        while let Some(write) = self.missed.pop_front_if(|write| write.sequence <= sequence) {
            self.record_lag(missed_at - write.at, sent_at - write.at);
        }
        // A write that timed out may have been applied late, and so have replaced the write that this read follows.
        let Some(write) = follows.filter(|_| !is_unknown || sequence == previous) else { return };
        self.immediate_reads += 1;
        if write.sequence <= sequence {
            self.record_lag(Duration::ZERO, Duration::ZERO);
            return;
        }
        self.stale_immediate_reads += 1;
        if self.missed.len() == MISSED_WRITES_MAX {
            // The oldest write stays, because it determines how far the replica is behind.
            self.missed = self.missed.iter().copied().step_by(2).collect();
        }
        self.missed.push_back(write);
    }

    fn record_lag(&mut self, at_least: Duration, at_most: Duration) {
        record(&mut self.at_least, at_least);
        record(&mut self.at_most, at_most);
        self.visibility.observe(at_most.as_secs_f64());
    }

    /// Returns the age of the oldest write that the latest read missed, or `None` if that read failed.
    pub(super) fn behind(&self) -> Option<Duration> {
        let (sent_at, _) = self.last_answer.filter(|_| self.is_responding())?;
        Some(self.missed.front().map(|write| sent_at - write.at).unwrap_or_default())
    }

    /// Returns the lag that the requests' own time can hide, or `None` before the first immediate read.
    pub(super) fn resolution(&self) -> Option<Duration> {
        (self.immediate_reads > 0).then(|| Duration::from_micros(self.round_trips.value_at_quantile(0.5)))
    }

    pub(super) fn report(&self) -> ReplicaReport {
        let lag = self.quantiles();
        let writes = self.immediate_reads + self.skipped_writes;
        let is_measured =
            lag.is_some() && self.is_readable && self.skipped_writes * SKIPPED_WRITES_TOLERANCE <= writes;
        let error =
            self.last_error.as_deref().unwrap_or("no write to the replica's primary was acknowledged");
        ReplicaReport {
            name: self.name.clone(),
            immediate_reads: self.immediate_reads,
            stale_immediate_reads: self.stale_immediate_reads,
            failed_reads: self.failed_reads,
            lag,
            resolution_ms: self.resolution().map(to_ms),
            reported_lag: (!self.reported.is_empty()).then(|| ReportedLag {
                median_ms: from_micros(self.reported.lowest_equivalent(self.reported.value_at_quantile(0.5))),
                max_ms: from_micros(self.reported.lowest_equivalent(self.reported.max())),
            }),
            error: (!is_measured).then(|| error.to_owned()),
        }
    }

    /// Includes the writes that the replica has not shown yet, whose lag has no upper bound.
    fn quantiles(&self) -> Option<LagQuantiles> {
        let (missed_at, _) = self.last_answer?;
        let mut at_least = self.at_least.clone();
        self.missed.iter().for_each(|write| record(&mut at_least, missed_at - write.at));
        let range = |percent: u64| {
            let rank = (at_least.len() * percent).div_ceil(100);
            Some(LagRange {
                at_least_ms: from_micros(at_least.lowest_equivalent(value_at_rank(&at_least, rank)?)),
                at_most_ms: value_at_rank(&self.at_most, rank).map(from_micros),
            })
        };
        Some(LagQuantiles { median: range(50)?, p95: range(95)?, max: range(100)? })
    }
}

fn record(histogram: &mut Histogram<u64>, time: Duration) {
    let micros = time.as_micros().try_into().unwrap_or(u64::MAX);
    // Unlike `record`, `saturating_record` does not resize the histogram.
    if histogram.record(micros).is_err() {
        histogram.saturating_record(micros);
    }
}

/// Returns the value at position `rank`, counted from 1, or `None` if the histogram has fewer values.
fn value_at_rank(histogram: &Histogram<u64>, rank: u64) -> Option<u64> {
    let mut count = 0;
    histogram.iter_recorded().find_map(|bucket| {
        count += bucket.count_at_value();
        (count >= rank).then_some(bucket.value_iterated_to())
    })
}

fn from_micros(micros: u64) -> f64 {
    micros as f64 / 1e3
}
