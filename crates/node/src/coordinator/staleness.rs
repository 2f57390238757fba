//! Asynchronous staleness detection (Bailis et al., "Probabilistically Bounded Staleness for Practical
//! Partial Quorums", 2012, section 4.3).
//!
//! Late responses show which writes a get has missed. The get is stale only if one of these writes was
//! acknowledged before the get began, which only the write's coordinator knows. That coordinator is a primary
//! of the key, and keeps a `log` of its acknowledgements. The get's coordinator therefore queries the
//! primaries, and any node that forwarded a missed write. It converts their times to its own `clock`, and
//! `counts` the verdict. A get that missed nothing needs no query.

mod clock;
mod counts;
mod log;

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_protocol::staleness::Staleness;
use chinwag_protocol::wire::Consistency;
use chinwag_storage::DotSet;
use clock::PeerClock;
pub(crate) use counts::StalenessCounts;
use futures_util::future::join_all;
use log::{AcknowledgementLog, WriteRoute};
pub(super) use log::{LoggedWrite, key_hash};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout_at};

use super::Coordinator;
use super::outcomes::Responder;
use super::pending::{CoordinatorAction, GetOutcome};
use crate::buckets::Bucket;
use crate::cluster::PEER_TIMEOUT;
use crate::cluster::view::PerReplica;
use crate::cluster::wire::{AcknowledgementReport, ClockReading, MissedWrites, PeerResponse};
use crate::cluster_time::micros;

/// How long reads are collected for one batch of queries.
const BATCH_DELAY: Duration = Duration::from_millis(50);
/// The maximum number of reads in a batch. Further reads count as undecided.
const BATCH_MAX: usize = 2048;

/// The queries for each node, each with the index of its read in the batch.
type Queries = BTreeMap<NodeId, Vec<(usize, MissedWrites)>>;

/// A get that has missed writes, and may therefore be stale.
#[derive(Debug)]
pub(super) struct SuspectRead {
    pub(super) bucket: Arc<Bucket>,
    pub(super) level: Consistency,
    /// The instant at which this node received the get.
    pub(super) began: Instant,
    /// The client is assumed to have sent the get at most this long before `began`.
    pub(super) client_round_trip: Duration,
    /// The primaries that responded to the get.
    pub(super) primaries: PerReplica<NodeId>,
    /// Whether all primaries have responded to the get and, once it is sent, to the query.
    pub(super) has_all_primaries: bool,
    pub(super) missed: MissedWrites,
}

impl SuspectRead {
    /// Returns the verdict that follows from the nodes' `reports`. The read began at `began_us` on this
    /// node's monotonic clock, and at `began_ms` in cluster time. The read is stale only if it followed an
    /// acknowledgement by at least `margin`.
    ///
    /// If a replica of the read was in a write's quorum, that replica stored the write after it had served
    /// the read, so the acknowledgement followed the read's start. Such a write makes the read stale only if
    /// the guaranteed bounds of the clocks prove the opposite, which means that the replica has lost data.
    fn verdict(
        &self,
        began_us: i64,
        began_ms: u64,
        margin: Duration,
        reports: &[(PeerClock, AcknowledgementReport)],
    ) -> Staleness {
        let sent_us = began_us.saturating_sub(micros(self.client_round_trip));
        let ages = reports.iter().filter_map(|(clock, report)| {
            let guaranteed_us = report.delivered_us.map(|time_us| clock.guaranteed.latest(time_us));
            let assumed_us = report.disjoint_delivered_us.map(|time_us| clock.assumed.latest(time_us));
            let delivered_us = guaranteed_us.into_iter().chain(assumed_us).min()?;
            let evicted_age_ms =
                report.evicted_written_ms.map_or(0, |time_ms| began_ms.saturating_sub(time_ms));
            let age = Duration::from_micros(sent_us.abs_diff(delivered_us));
            (delivered_us < sent_us).then(|| age.max(Duration::from_millis(evicted_age_ms)))
        });
        if let Some(age) = ages.max() {
            return if age < margin { Staleness::Undecided } else { Staleness::Stale { age } };
        }
        if !self.has_all_primaries {
            return Staleness::Unverified;
        }
        let is_covered = |(first, _)| reports.iter().any(|(_, report)| report.covered_runs.contains(&first));
        let began_first = reports.iter().all(|(clock, report)| {
            report.disjoint_sent_us.is_none_or(|time_us| began_us <= clock.assumed.earliest(time_us))
        });
        if began_first && self.missed.dots.runs().all(is_covered) {
            Staleness::Fresh
        } else {
            Staleness::Undecided
        }
    }
}

/// A coordinator's state for checking its own reads and those of its peers.
#[derive(Debug)]
pub(super) struct StalenessChecks {
    /// The zero of the monotonic times.
    origin: Instant,
    log: Mutex<AcknowledgementLog>,
    peer_clocks: Mutex<BTreeMap<NodeId, PeerClock>>,
    batch: Mutex<Vec<SuspectRead>>,
}

impl StalenessChecks {
    pub(super) fn new() -> Self {
        Self {
            origin: Instant::now(),
            log: Mutex::default(),
            peer_clocks: Mutex::default(),
            batch: Mutex::default(),
        }
    }

    /// Records that `write`, which the replicas in `quorum` have stored, is about to be acknowledged. The
    /// acknowledgement is assumed to reach `responder` within one round trip.
    pub(super) fn record_acknowledgement(
        &self,
        mut write: LoggedWrite,
        quorum: &[NodeId],
        responder: &Responder,
    ) {
        if let Some(forwarder) = responder.forwarder() {
            write.route = WriteRoute::ForwardedBy(forwarder);
        }
        let sent_us = micros(self.origin.elapsed());
        self.log.lock().record(
            write,
            quorum,
            sent_us,
            sent_us.saturating_add(micros(responder.round_trip())),
        );
    }

    fn reports(&self, reads: &[MissedWrites]) -> Vec<AcknowledgementReport> {
        reads.iter().map(|missed| self.log.lock().report(missed)).collect()
    }
}

impl Coordinator {
    /// Responds to a peer's query for the times at which this node acknowledged writes.
    pub(crate) fn report_acknowledgements(&self, reads: &[MissedWrites]) -> PeerResponse {
        PeerResponse::Acknowledgements(self.read_clocks(), self.staleness_checks.reports(reads))
    }

    /// Returns true if a get has no verdict yet.
    pub(crate) fn has_pending_verdicts(&self) -> bool {
        self.pending.lock().has_uncounted_gets()
    }

    /// Adds `read` to the next batch of checks.
    pub(super) fn check_staleness_later(&self, read: SuspectRead) {
        let mut batch = self.staleness_checks.batch.lock();
        if batch.len() == BATCH_MAX {
            drop(batch);
            return self.count_verdict(&read, Staleness::Undecided);
        }
        let is_first = batch.is_empty();
        batch.push(read);
        drop(batch);
        let Some(this) = self.this.upgrade().filter(|_| is_first) else { return };
        self.context.tasks.spawn(async move {
            let checking = async {
                sleep(BATCH_DELAY).await;
                let reads = mem::take(&mut *this.staleness_checks.batch.lock());
                this.check_staleness(reads, Instant::now() + PEER_TIMEOUT).await;
            };
            this.context.run_until_cancelled(checking).await;
        });
    }

    /// Checks `read` immediately, and sends `response` with the verdict by `deadline`.
    pub(super) fn check_staleness_and_respond(
        &self,
        read: SuspectRead,
        response: Box<GetOutcome<Responder>>,
        deadline: Instant,
    ) {
        let Some(this) = self.this.upgrade() else { return };
        self.context.tasks.spawn(async move {
            let verdicts = this.context.run_until_cancelled(this.check_staleness(vec![read], deadline)).await;
            if let Some(&[verdict]) = verdicts.as_deref() {
                this.execute(&mut [CoordinatorAction::respond_with_staleness(*response, verdict)].into());
            }
        });
    }

    /// Queries the nodes that acknowledged the writes that `reads` missed, and counts and returns the
    /// verdicts.
    async fn check_staleness(&self, mut reads: Vec<SuspectRead>, deadline: Instant) -> Vec<Staleness> {
        let mut reports_by_read = vec![Vec::new(); reads.len()];
        let mut queries = Queries::new();
        for (index, read) in reads.iter().enumerate() {
            for &primary in &read.primaries {
                queries.entry(primary).or_default().push((index, read.missed.clone()));
            }
        }
        self.collect_reports(queries, deadline, &mut reports_by_read).await;

        let mut queries = Queries::new();
        for (index, (read, reports)) in reads.iter_mut().zip(&reports_by_read).enumerate() {
            read.has_all_primaries &= reports.len() == read.primaries.len();
            for (&forwarder, &dot) in reports.iter().flat_map(|(_, report)| &report.forwarded) {
                let mut dots = DotSet::default();
                dots.insert(dot);
                let missed = MissedWrites {
                    dots,
                    siblings: Vec::new(),
                    returned_timestamp: None,
                    read_from: Vec::new(),
                    ..read.missed
                };
                queries.entry(forwarder).or_default().push((index, missed));
            }
        }
        self.collect_reports(queries, deadline, &mut reports_by_read).await;

        let margin = self.context.scheduling_delay;
        let verdicts = reads.iter().zip(reports_by_read).map(|(read, reports)| {
            let elapsed_us = micros(read.began.elapsed()).unsigned_abs();
            let began_ms = self.context.cluster_time.now_us().saturating_sub(elapsed_us) / 1000;
            let verdict =
                read.verdict(micros(read.began - self.staleness_checks.origin), began_ms, margin, &reports);
            self.count_verdict(read, verdict);
            verdict
        });
        verdicts.collect()
    }

    /// Sends `queries` concurrently, and appends each report that arrives by `deadline` to those of its read.
    async fn collect_reports(
        &self,
        queries: Queries,
        deadline: Instant,
        reports_by_read: &mut [Vec<(PeerClock, AcknowledgementReport)>],
    ) {
        let responses = queries.into_iter().map(|(node, reads)| async move {
            let (indexes, missed): (Vec<usize>, Vec<MissedWrites>) = reads.into_iter().unzip();
            Some((indexes, self.query_acknowledgements(node, missed, deadline).await?))
        });
        for (indexes, (clock, reports)) in join_all(responses).await.into_iter().flatten() {
            for (index, report) in indexes.into_iter().zip(reports) {
                reports_by_read[index].push((clock, report));
            }
        }
    }

    /// Returns the clock of `node` and its report for each of `reads`, or `None` if the query fails.
    async fn query_acknowledgements(
        &self,
        node: NodeId,
        reads: Vec<MissedWrites>,
        deadline: Instant,
    ) -> Option<(PeerClock, Vec<AcknowledgementReport>)> {
        if node == self.peers.me {
            return Some((PeerClock::default(), self.staleness_checks.reports(&reads)));
        }
        let sent_us = micros(self.staleness_checks.origin.elapsed());
        let (remote, reports) =
            timeout_at(deadline, self.peers.acknowledgements(node, reads)).await.ok()?.ok()?;
        let mut clocks = self.staleness_checks.peer_clocks.lock();
        let clock = PeerClock::measure(clocks.get(&node), sent_us, remote, self.read_clocks());
        clocks.insert(node, clock);
        Some((clock, reports))
    }

    fn read_clocks(&self) -> ClockReading {
        ClockReading {
            monotonic_us: micros(self.staleness_checks.origin.elapsed()),
            wall_us: self.context.cluster_time.wall_us(),
        }
    }

    fn count_verdict(&self, read: &SuspectRead, verdict: Staleness) {
        let view = self.peers.view();
        let mut pending = self.pending.lock();
        pending.checks_in_flight = pending.checks_in_flight.saturating_sub(1);
        pending.staleness.count(&view, &read.bucket, read.level, verdict);
    }
}

#[cfg(test)]
mod tests;
