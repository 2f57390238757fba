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
    ChangeLogSegment, ChangesRequest, ChangesResponse, KeySelector, WireChangeLogOffset,
};
use chinwag_protocol::wire::ErrorResponse;
use chinwag_storage::BucketId;
use futures_util::FutureExt as _;
use futures_util::future::{MaybeDone, maybe_done};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::{LINGER, NodeService};
use crate::cluster::view::ClusterView;
use crate::cluster::wire::{ScanRequest, ScanResponse};
use crate::coordinator::deadline;
use crate::service::coverage::{CoverageResult, ScanError, ScanResult};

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
        let MaybeDone::Done(Ok(Ok((ScanResponse::ChangeLog(excerpt), _)))) = &self.response else {
            return false;
        };
        Some(excerpt.end) != self.after || excerpt.entries.is_none() || excerpt.has_more
    }
}

/// The reads of one watch request. Each primary has at most one pending scan.
pub(super) struct ChangeLogReader<'a> {
    node: &'a Arc<NodeService>,
    bucket: BucketId,
    /// The request, with its keys in their stored form.
    request: ChangesRequest,
    /// The partition of the key, if the watch has only one key.
    partition: Option<u16>,
    scans: BTreeMap<NodeId, PendingScan>,
    /// The responses of late scans. They may lack an acknowledged write, and so count towards no quorum.
    late_responses: BTreeMap<NodeId, ScanResult>,
    /// Whether the last read has used a late scan, whose primary may have sent its notification already.
    has_used_late_scan: bool,
}

impl<'a> ChangeLogReader<'a> {
    pub(super) fn new(
        node: &'a Arc<NodeService>,
        bucket: BucketId,
        request: ChangesRequest,
    ) -> Result<Self, ErrorResponse> {
        let (keys, partition) = match &request.keys {
            KeySelector::Prefix(prefix) => (KeySelector::Prefix(node.stored_prefix(prefix)?), None),
            KeySelector::One(key) => {
                let location = node.peers.view().locate(request.coverage.bucket.as_deref(), key)?;
                (KeySelector::One(location.key.key), Some(location.group.partition))
            }
        };
        let request = ChangesRequest { keys, ..request };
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

    /// Returns the offsets from which the next read starts.
    pub(super) const fn offsets(&self) -> &BTreeMap<u64, WireChangeLogOffset> {
        &self.request.after
    }

    /// Moves the offsets past `changed`, which must contain no watched key.
    pub(super) fn advance(&mut self, changed: &ChangesResponse) {
        let ends = changed
            .change_logs
            .iter()
            .filter_map(|(&primary, excerpt)| Some((primary, excerpt.as_ref()?.end)));
        self.request.after.extend(ends);
    }

    /// Reads the change logs. Fails if too few primaries respond, because an empty result would then be unreliable.
    pub(super) async fn read(&mut self) -> Result<ChangesResponse, ErrorResponse> {
        let mut result = self.node.plan_coverage(&self.request.coverage, None)?;
        let deadline = deadline(self.request.coverage.timeout_ms);
        let mut earlier_scans = std::mem::take(&mut self.scans);
        for &primary in result.responses.keys() {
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
        let changed = self.response(&mut result);
        if !changed.has_gap(self.offsets()) {
            return Ok(changed);
        }
        // A reset needs an offset in every log. Each offset that arrived later would cause another reset.
        while self.receive(&mut result, deadline).await {}
        Ok(self.response(&mut result))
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
        self.request.after.get(&primary.0).copied()
    }

    fn start_scan(&self, view: Arc<ClusterView>, primary: NodeId) -> PendingScan {
        let node = self.node.clone();
        let after = self.offset(primary);
        let scan = ScanRequest::ChangeLog { keys: self.request.keys.clone(), after, reader: node.peers.me };
        let coverage = self.request.coverage.clone();
        let (mut sender, response) = oneshot::channel();
        self.node.context.tasks.spawn(async move {
            let scanning = async {
                let bucket = view
                    .buckets()
                    .and_then(|it| it.bucket(coverage.bucket.as_deref()))
                    .map_err(ScanError::Bucket)?;
                node.scan_at(&view, primary, &bucket.name, scan, deadline(coverage.timeout_ms)).await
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
        let wanted = (self.bucket, primary, self.offset(primary), &self.request.keys);
        let mut late_scans = self.node.watches.late_scans.lock();
        let index = late_scans
            .iter()
            .position(|(bucket, keys, node, scan)| (*bucket, *node, scan.after, keys) == wanted)?;
        late_scans.remove(index).map(|(.., scan)| scan)
    }

    /// Builds the response, with a late excerpt for each primary that has sent no current one.
    fn response(&mut self, result: &mut CoverageResult) -> ChangesResponse {
        for (primary, late) in std::mem::take(&mut self.late_responses) {
            if let Some(response @ Err(_)) = result.responses.get_mut(&primary) {
                *response = late;
                self.scans.remove(&primary);
                self.has_used_late_scan = true;
            }
        }
        let change_logs = result.responses.iter().map(|(&primary, response)| {
            let Ok((ScanResponse::ChangeLog(excerpt), _)) = response else {
                // An earlier read of this request may have passed entries of unwatched keys.
                let unchanged = |end| ChangeLogSegment { entries: Some(Vec::new()), end, has_more: false };
                return (primary.0, self.offset(primary).map(unchanged));
            };
            let mut excerpt = excerpt.clone();
            excerpt.entries.iter_mut().flatten().for_each(|(_, key)| *key = self.node.client_key(key));
            (primary.0, Some(excerpt))
        });
        ChangesResponse {
            change_logs: change_logs.collect(),
            has_registers: result.bucket.kind.has_registers(),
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
            late_scans.push_back((self.bucket, self.request.keys.clone(), primary, scan));
        }
    }
}
