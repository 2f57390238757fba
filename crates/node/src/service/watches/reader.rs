//! Reads the primaries' change logs for a watch, without waiting for the primaries that the quorum does not need.
//!
//! The offset of such a primary stays unchanged. Its scan continues, and a later read from the same offset uses the
//! response. Otherwise the offset would stand still while keys keep changing, until the log had dropped the offset
//! and the watch had to reset.

use std::collections::{BTreeMap, VecDeque};
use std::future::{pending, poll_fn};
use std::sync::Arc;
use std::task::Poll;

use chinwag_membership::NodeId;
use chinwag_protocol::listing::{
    ChangeLogSegment, ChangesResponse, KeySelector, PollRequest, PollResponse, WireChangeLogOffset,
};
use chinwag_protocol::wire::ErrorResponse;
use chinwag_storage::BucketId;
use futures_util::FutureExt as _;
use futures_util::future::{MaybeDone, maybe_done};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::minimum::ReportedVersions;
use super::{LINGER, NodeService};
use crate::buckets::bucket_id;
use crate::cluster::view::ClusterView;
use crate::cluster::wire::{ChangeLogScan, ScanRequest, ScanResponse};
use crate::gate::Deadline;
use crate::service::coverage::{CoverageResult, ScanError, ScanResult, is_selected, placements};

/// A node keeps one scan between requests for this much of its memory for replication. Each scan holds at most one excerpt
/// of about this size. A watch whose scan is evicted reads that excerpt again.
const LATE_SCAN_BYTES: u64 = 64 << 10;

/// The scans that have outlasted their requests, oldest first.
pub(super) type LateScans = VecDeque<(BucketId, KeySelector, NodeId, PendingScan)>;

/// A scan of one change log whose response has not been used yet.
#[derive(Debug)]
pub(super) struct PendingScan {
    after: Option<WireChangeLogOffset>,
    response: MaybeDone<oneshot::Receiver<ScanResult>>,
    /// Whether the scan started before the current read, and may therefore lack the latest entries.
    is_late: bool,
}

impl PendingScan {
    /// Returns true if the response has arrived, and shows that the log does not end at the scan's offset.
    fn has_progress(&self) -> bool {
        let MaybeDone::Done(Ok(response)) = &self.response else { return false };
        excerpt(response).is_some_and(|excerpt| Some(excerpt.end) != self.after || !excerpt.is_idle())
    }
}

const fn excerpt(response: &ScanResult) -> Option<&ChangeLogSegment> {
    match response {
        Ok((ScanResponse::Changes(logged), _)) => Some(&logged.excerpt),
        Ok(_) | Err(_) => None,
    }
}

/// The reads of one watch request. Each primary has at most one pending scan.
pub(super) struct ChangeLogReader<'a> {
    node: &'a Arc<NodeService>,
    bucket: BucketId,
    /// The request, with its keys in their stored form.
    request: PollRequest,
    /// The partition of the key, if the watch has only one key.
    partition: Option<u16>,
    scans: BTreeMap<NodeId, PendingScan>,
    /// The responses of late scans. They may lack an acknowledged write, and so count towards no quorum.
    late_responses: BTreeMap<NodeId, ScanResult>,
    /// Whether the last read has used a late scan, whose primary may have sent its notification already.
    has_used_late_scan: bool,
}

impl<'a> ChangeLogReader<'a> {
    pub(super) fn new(node: &'a Arc<NodeService>, mut request: PollRequest) -> Result<Self, ErrorResponse> {
        let view = node.peers.view();
        let name = request.changes.coverage.bucket.as_deref();
        let bucket = bucket_id(view.buckets()?.bucket(name)?);
        let (keys, partition) = match &request.changes.keys {
            KeySelector::Prefix(prefix) => (KeySelector::Prefix(node.stored_prefix(prefix)?), None),
            KeySelector::One(key) => {
                let location = view.locate(name, key)?;
                (KeySelector::One(location.key.key), Some(location.group.partition))
            }
        };
        request.changes.keys = keys;
        Ok(Self {
            node,
            bucket,
            request,
            partition,
            scans: BTreeMap::new(),
            late_responses: BTreeMap::new(),
            has_used_late_scan: false,
        })
    }

    pub(super) fn watched(&self) -> (BucketId, KeySelector) {
        (self.bucket, self.request.changes.keys.clone())
    }

    /// Moves the offsets past `polled`, which must contain no watched key.
    pub(super) fn advance(&mut self, polled: &PollResponse) {
        let ends = polled
            .changes
            .change_logs
            .iter()
            .filter_map(|(&primary, excerpt)| Some((primary, excerpt.as_ref()?.end)));
        self.request.changes.after.extend(ends);
    }

    /// Reads the change logs. Fails if too few primaries respond, because an empty result would then be unreliable.
    ///
    /// Below a majority, the watcher's last value of a key may have come from any one primary, so the watch catches up only
    /// with all reachable ones. A read without changes waits for those primaries if `confirm_until` is given, and stops
    /// waiting when that future completes.
    pub(super) async fn read(
        &mut self,
        confirm_until: Option<impl Future>,
    ) -> Result<PollResponse, ErrorResponse> {
        let timeout_ms = self.request.changes.coverage.timeout_ms;
        let soft_deadline = Deadline::after_ms(timeout_ms / 4).end();
        let deadline = Deadline::after_ms(timeout_ms).end();
        let mut result = match self.read_quorum(deadline).await {
            Err(_) if !self.request.avoided.is_empty() => {
                self.request.avoided.clear();
                self.read_quorum(deadline).await?
            }
            read => read?,
        };
        while !self.has_gap(&result)
            && !self.has_old_replicas(&result)
            && self.receive(&mut result, deadline).await
        {}

        let mut is_complete = self.scans.is_empty() || result.needs_majorities();
        if !is_complete && let Some(interruption) = confirm_until {
            let confirming =
                async { while self.is_idle(&result) && self.receive(&mut result, soft_deadline).await {} };
            tokio::select! {
                biased;
                () = confirming => is_complete = self.scans.is_empty() || self.is_idle(&result),
                _ = interruption => {}
            }
        }
        let is_reset = self.must_reset(&result)?;
        if is_reset {
            if !self.request.changes.after.is_empty() {
                self.request.changes.after.clear();
                self.scans.clear();
                self.late_responses.clear();
                result = self.read_quorum(deadline).await?;
            }
            // Each primary that responded later would need a comparison of its own, or another reset.
            let until = if result.bucket.kind.has_registers() { deadline } else { soft_deadline };
            while self.receive(&mut result, until).await {}
        }
        Ok(self.response(result, is_reset, is_complete || is_reset))
    }

    async fn read_quorum(&mut self, deadline: Instant) -> Result<CoverageResult, ErrorResponse> {
        let mut result = self.node.plan_coverage(&self.request.changes.coverage, None)?;
        let mut earlier_scans = std::mem::take(&mut self.scans);
        for &primary in result.responses.keys().filter(|it| !self.request.avoided.contains(&it.0)) {
            let scan = match earlier_scans.remove(&primary).or_else(|| self.take_late_scan(primary)) {
                Some(scan) => PendingScan { is_late: true, ..scan },
                None => self.start_scan(result.view.clone(), primary),
            };
            self.scans.insert(primary, scan);
        }
        self.has_used_late_scan = false;
        while !result.has_quorums(self.partition) && self.receive(&mut result, deadline).await {}
        if let Some(reason) = result.shortfall(self.partition) {
            return Err(ErrorResponse::unavailable(reason));
        }
        // A change that all logs show in the same read is reported only once.
        let linger_until = deadline.min(Instant::now() + LINGER);
        while self.receive(&mut result, linger_until).await {}
        Ok(result)
    }

    /// Returns true if no response so far has a change.
    fn is_idle(&self, result: &CoverageResult) -> bool {
        result
            .responses
            .values()
            .chain(self.late_responses.values())
            .filter_map(excerpt)
            .all(ChangeLogSegment::is_idle)
    }

    /// Returns true if a removal may have been missed. Fails if a reachable primary that has not responded may rule that out.
    fn must_reset(&self, result: &CoverageResult) -> Result<bool, ErrorResponse> {
        if self.has_gap(result) || self.has_old_replicas(result) {
            return Ok(self.has_gap(result));
        }
        for (&primary, response) in &result.responses {
            if let Err(reason) = response
                && self.offset(primary).is_some()
                && result.view.is_reachable(primary)
            {
                let name = result.view.name(primary);
                return Err(ErrorResponse::unavailable(format!(
                    "the watch needs the change log of {name}: {reason}"
                )));
            }
        }
        Ok(true)
    }

    /// Returns true if the watch is new, or if one of its logs is gone or does not reach back to its offset. For
    /// registers, which have no versions to compare, a new primary is a gap too.
    fn has_gap(&self, result: &CoverageResult) -> bool {
        let offsets = &self.request.changes.after;
        let has_gap = |(primary, response): (&NodeId, _)| {
            excerpt(response).is_some_and(|it| it.entries.is_none())
                && (offsets.contains_key(&primary.0) || result.bucket.kind.has_registers())
        };
        offsets.is_empty()
            || offsets.keys().any(|&primary| !result.responses.contains_key(&NodeId(primary)))
            || result.responses.iter().chain(&self.late_responses).any(has_gap)
    }

    /// Returns true if, for each partition, a primary has responded whose log has all changes since the watch last caught up.
    fn has_old_replicas(&self, result: &CoverageResult) -> bool {
        let PollRequest { changes, unverified, .. } = &self.request;
        let is_listing = unverified.len() == changes.after.len();
        let is_followed = |primary: &&NodeId| {
            changes.after.contains_key(&primary.0) && (is_listing || !unverified.contains(&primary.0))
        };
        let mut selected =
            placements(&result.view, &result.bucket).filter(|(group, _)| is_selected(*group, self.partition));
        selected.all(|(group, placement)| {
            placement.read_replicas().iter().filter(is_followed).any(|primary| {
                match result.responses.get(primary) {
                    Some(Ok((ScanResponse::Changes(logged), _))) => {
                        logged.acquired.binary_search(&group.partition).is_err()
                    }
                    Some(_) | None => false,
                }
            })
        })
    }

    /// Completes once a primary that the last read did not wait for may have further entries.
    pub(super) async fn wait_for_late_entries(&mut self) {
        if self.has_used_late_scan {
            return;
        }
        while let Some(primary) = self.next_finished().await {
            if self.scans[&primary].has_progress() {
                return;
            }
            self.scans.remove(&primary);
        }
        pending::<()>().await;
    }

    /// Adds the next response to `result`. Returns false if no scan is pending, or if none ends by `deadline`.
    async fn receive(&mut self, result: &mut CoverageResult, deadline: Instant) -> bool {
        let Ok(Some(primary)) = timeout_at(deadline, self.next_finished()).await else { return false };
        if let Some(scan) = self.scans.remove(&primary)
            && let MaybeDone::Done(Ok(response)) = scan.response
        {
            if scan.is_late {
                self.late_responses.insert(primary, response);
                self.scans.insert(primary, self.start_scan(result.view.clone(), primary));
            } else {
                result.responses.insert(primary, response);
            }
        }
        true
    }

    /// Waits for a scan to end, and returns its primary. A late scan without progress is repeated instead.
    async fn next_finished(&mut self) -> Option<NodeId> {
        while !self.scans.is_empty() {
            let primary = poll_fn(|context| {
                let mut scans = self.scans.iter_mut();
                let finished = scans.find_map(|(&primary, scan)| {
                    scan.response.poll_unpin(context).is_ready().then_some(primary)
                });
                finished.map_or(Poll::Pending, Poll::Ready)
            })
            .await;
            let scan = &self.scans[&primary];
            if !scan.is_late || scan.has_progress() {
                return Some(primary);
            }
            self.scans.insert(primary, self.start_scan(self.node.peers.view(), primary));
        }
        None
    }

    fn offset(&self, primary: NodeId) -> Option<WireChangeLogOffset> {
        self.request.changes.after.get(&primary.0).copied()
    }

    fn start_scan(&self, view: Arc<ClusterView>, primary: NodeId) -> PendingScan {
        let node = self.node.clone();
        let after = self.offset(primary);
        let scan = ChangeLogScan { keys: self.request.changes.keys.clone(), after, reader: node.peers.me };
        let scan = ScanRequest::Changes { scan, epoch: self.request.epoch };
        let coverage = self.request.changes.coverage.clone();
        let (mut sender, response) = oneshot::channel();
        self.node.context.tasks.spawn(async move {
            let scanning = async {
                let bucket = view
                    .buckets()
                    .and_then(|it| it.bucket(coverage.bucket.as_deref()))
                    .map_err(ScanError::Bucket)?;
                node.scan_at(
                    &view,
                    primary,
                    &bucket.name,
                    scan,
                    Deadline::after_ms(coverage.timeout_ms).end(),
                )
                .await
            };
            tokio::select! {
                biased;
                () = node.context.stop.cancelled() => {}
                () = sender.closed() => {}
                response = scanning => drop(sender.send(response)),
            }
        });
        PendingScan { after, response: maybe_done(response), is_late: false }
    }

    fn take_late_scan(&self, primary: NodeId) -> Option<PendingScan> {
        let wanted = (self.bucket, primary, self.offset(primary), &self.request.changes.keys);
        let mut late_scans = self.node.watches.late_scans.lock();
        let index = late_scans
            .iter()
            .position(|(bucket, keys, node, scan)| (*bucket, *node, scan.after, keys) == wanted)?;
        late_scans.remove(index).map(|(.., scan)| scan)
    }

    /// Builds the response, with a late excerpt for each primary that has sent no current one.
    fn response(&mut self, mut result: CoverageResult, is_reset: bool, is_complete: bool) -> PollResponse {
        for (primary, late) in std::mem::take(&mut self.late_responses) {
            if let Some(response @ Err(_)) = result.responses.get_mut(&primary) {
                *response = late;
                self.scans.remove(&primary);
                self.has_used_late_scan = true;
            }
        }
        let change_logs = result.responses.iter().map(|(&primary, response)| {
            let Some(excerpt) = excerpt(response) else {
                // An earlier read of this request may have passed entries of unwatched keys.
                let unchanged = |end| ChangeLogSegment { entries: Some(Vec::new()), end, has_more: false };
                return (primary.0, self.offset(primary).map(unchanged));
            };
            let mut excerpt = excerpt.clone();
            excerpt.entries.iter_mut().flatten().for_each(|(_, key)| *key = self.node.client_key(key));
            (primary.0, Some(excerpt))
        });
        let mut reported = ReportedVersions::new();
        for (&primary, response) in &result.responses {
            let Ok((ScanResponse::Changes(logged), _)) = response else { continue };
            for (key, versions) in &logged.versions {
                reported.entry(key.clone()).or_default().insert(primary, versions.clone());
            }
        }
        PollResponse {
            changes: ChangesResponse {
                change_logs: change_logs.collect(),
                has_registers: result.bucket.kind.has_registers(),
            },
            minimums: self.node.minimum_tokens(&result, reported),
            is_reset,
            is_complete,
            epoch: result.view.configuration.id().epoch(),
        }
    }
}

impl Drop for ChangeLogReader<'_> {
    /// Keeps the pending scans for the watch's next request.
    fn drop(&mut self) {
        let limit = self.node.config.limits.memory_budget().replication / LATE_SCAN_BYTES;
        let mut late_scans = self.node.watches.late_scans.lock();
        for (primary, scan) in std::mem::take(&mut self.scans) {
            if late_scans.len() as u64 >= limit {
                late_scans.pop_front();
            }
            late_scans.push_back((self.bucket, self.request.changes.keys.clone(), primary, scan));
        }
    }
}
