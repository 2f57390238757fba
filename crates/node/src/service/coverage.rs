//! Coverage queries, as in Riak: a request to all primaries of a bucket, and the check that enough of them
//! responded for every partition. A replica that is still streaming does not count. A query, except that of an
//! export, ends as soon as [`CoverageResult::has_quorums`] is true, so that a slow primary delays only the
//! requests that need it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use chinwag_membership::{KeySpace, NodeId};
use chinwag_merkle::ReplicaGroup;
use chinwag_protocol::listing::{Coverage, PAGE_KEYS_MAX};
use chinwag_protocol::wire::{Consistency, ErrorResponse};
use chinwag_storage::{PartitionPage, ReadError};
use chinwag_topology::{EpochTag, Placement, QuorumRule};
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout_at};

use super::NodeService;
use crate::buckets::{Bucket, BucketKind, bucket_id};
use crate::cluster::levels::in_zone;
use crate::cluster::view::ClusterView;
use crate::cluster::wire::{ChangeLogScan, PeerResponse, ScanRequest, ScanResponse};
use crate::cluster::{RESEND_PAUSE, RpcError};
use crate::gate::Deadline;
use crate::replica::DurabilityError;

/// The reason why a primary contributed nothing to a coverage query.
#[derive(Debug, thiserror::Error)]
pub(super) enum ScanError {
    /// The primary does not know the bucket, or serves no requests.
    #[error(transparent)]
    Bucket(ErrorResponse),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    NotDurable(#[from] DurabilityError),
    #[error(transparent)]
    Rpc(#[from] RpcError),
    #[error("node is unreachable")]
    Unreachable,
    /// The primary had not responded when the query ended.
    #[error("request timed out")]
    TimedOut,
}

impl ScanError {
    /// Returns true if the primary might respond on a new connection.
    const fn is_connection_failure(&self) -> bool {
        match self {
            Self::Rpc(error) => error.is_connection_failure(),
            Self::Unreachable => true,
            Self::Bucket(_) | Self::Read(_) | Self::NotDurable(_) | Self::TimedOut => false,
        }
    }
}

/// A primary's response, with the partitions of which its replica is incomplete.
pub(super) type ScanResult = Result<(ScanResponse, Vec<u16>), ScanError>;

/// The responses to a coverage query.
pub(super) struct CoverageResult {
    pub(super) view: Arc<ClusterView>,
    pub(super) bucket: Arc<Bucket>,
    /// The responses required for each partition.
    rule: QuorumRule,
    /// The result of each primary that the query covers.
    pub(super) responses: BTreeMap<NodeId, ScanResult>,
}

impl CoverageResult {
    /// Returns the page of key states that the coordinator `me` has read, whether or not its replica counts.
    pub(super) fn own_page(&self, me: NodeId) -> Option<&PartitionPage> {
        match self.responses.get(&me)? {
            Ok((ScanResponse::States(page), _)) => Some(page),
            Ok(_) | Err(_) => None,
        }
    }

    /// Returns, for each partition, the primaries whose responses count.
    pub(super) fn counted_replicas(&self) -> Vec<Vec<NodeId>> {
        placements(&self.view, &self.bucket)
            .map(|(group, placement)| self.counted_replicas_of(group, placement).collect())
            .collect()
    }

    fn counted_replicas_of(
        &self,
        group: ReplicaGroup,
        placement: &Placement,
    ) -> impl Iterator<Item = NodeId> {
        placement.read_replicas().iter().copied().filter(move |primary| match self.responses.get(primary) {
            Some(Ok((_, incomplete))) => incomplete.binary_search(&group.partition).is_err(),
            Some(Err(_)) | None => false,
        })
    }

    /// Returns the selected partitions for which too few primaries have responded.
    pub(super) fn without_quorum(
        &self,
        only: Option<u16>,
    ) -> impl Iterator<Item = (ReplicaGroup, &Placement)> {
        placements(&self.view, &self.bucket).filter(move |&(group, placement)| {
            is_selected(group, only)
                && self
                    .view
                    .configuration
                    .read_requirement(group, &self.rule)
                    .shortfall(|_, quorum| quorum.count(self.counted_replicas_of(group, placement)))
                    .is_some()
        })
    }

    /// Returns true if enough primaries have responded for every partition, or for the partition `only` if that
    /// is set.
    pub(super) fn has_quorums(&self, only: Option<u16>) -> bool {
        self.without_quorum(only).next().is_none()
    }

    /// Returns true if any two quorums of this query have a primary in common.
    pub(super) fn needs_majorities(&self) -> bool {
        placements(&self.view, &self.bucket).all(|(group, _)| {
            let requirement = self.view.configuration.read_requirement(group, &self.rule);
            requirement.quorums().iter().any(|quorum| 2 * quorum.needed > quorum.replicas.len())
        })
    }

    /// Returns an error message if too few primaries responded for some partition, or for the partition
    /// `only` if that is set.
    pub(super) fn shortfall(&self, only: Option<u16>) -> Option<String> {
        let reasons = self.responses.iter().filter_map(|(&primary, response)| match response {
            Ok((_, incomplete)) if incomplete.is_empty() => None,
            Ok(_) => Some(format!(
                "; {} has just started, is still receiving data, or has lost its data directory",
                self.view.name(primary)
            )),
            Err(reason) => Some(format!("; {}: {reason}", self.view.name(primary))),
        });
        let mut lacking = self.without_quorum(only);
        lacking.next().map(|(group, _)| {
            let count = 1 + lacking.count();
            let required = match &self.rule {
                QuorumRule::Count(_) | QuorumRule::Majority | QuorumRule::All => {
                    format!("{} of the replicas", self.view.configuration.needed_for_read(group, &self.rule))
                }
                QuorumRule::OneIn(zone) => format!("one replica {}", in_zone(zone.as_ref())),
                QuorumRule::MajorityIn(zone) => {
                    format!("a majority of the replicas {}", in_zone(zone.as_ref()))
                }
                QuorumRule::MajorityInEachZone => "a majority of the replicas in each zone".to_owned(),
            };
            let scope =
                if only.is_some() { String::new() } else { format!(" for {count} of the partitions") };
            format!("quorum unavailable{scope}: {required} must respond{}", String::from_iter(reasons))
        })
    }
}

pub(super) fn is_selected(group: ReplicaGroup, only: Option<u16>) -> bool {
    only.is_none_or(|partition| partition == group.partition)
}

/// Returns the placement of each partition of a bucket, in ring order.
pub(super) fn placements<'a>(
    view: &'a ClusterView,
    bucket: &Bucket,
) -> impl Iterator<Item = (ReplicaGroup, &'a Placement)> {
    view.configuration.placements_of(bucket.class(view.configuration.parameters()))
}

impl NodeService {
    /// Returns a result in which no primary has responded yet. The result covers the read replicas that count
    /// towards the consistency level, of the whole bucket or of the partition `only`.
    pub(super) fn plan_coverage(
        &self,
        coverage: &Coverage,
        only: Option<u16>,
    ) -> Result<CoverageResult, ErrorResponse> {
        let view = self.peers.view();
        let bucket = view.buckets()?.bucket(coverage.bucket.as_deref())?.clone();
        let consistency =
            if bucket.kind.has_registers() { Consistency::Quorum } else { coverage.consistency };
        let rule = view.quorum_rule(consistency, &bucket, self.coordinator.zone(&view))?;
        let mut responses = BTreeMap::new();
        for (group, _) in placements(&view, &bucket).filter(|(group, _)| is_selected(*group, only)) {
            let requirement = view.configuration.read_requirement(group, &rule);
            let primaries = requirement.quorums().iter().flat_map(|quorum| quorum.replicas.iter());
            responses.extend(primaries.map(|&primary| (primary, Err(ScanError::TimedOut))));
        }
        Ok(CoverageResult { view, bucket, rule, responses })
    }

    /// Sends a scan to the bucket's primaries, and returns once every partition has its quorum or no further
    /// response can arrive. A scan whose connection fails is repeated, and so is a query that a new configuration
    /// has interrupted.
    pub(super) async fn coverage_query(
        &self,
        coverage: &Coverage,
        deadline: Instant,
        scan: impl Fn(NodeId) -> ScanRequest,
    ) -> Result<CoverageResult, ErrorResponse> {
        loop {
            let result = self.collect_quorums(self.plan_coverage(coverage, None)?, &scan, deadline).await;
            let is_current = self.peers.view().configuration.id() == result.view.configuration.id();
            if is_current || result.has_quorums(None) || deadline <= Instant::now() {
                return Ok(result);
            }
        }
    }

    async fn collect_quorums(
        &self,
        mut result: CoverageResult,
        scan: &impl Fn(NodeId) -> ScanRequest,
        deadline: Instant,
    ) -> CoverageResult {
        let view = result.view.clone();
        let bucket = result.bucket.clone();
        let run = async |primary, is_resent| {
            if is_resent {
                sleep(RESEND_PAUSE).await;
            }
            (primary, self.scan_at(&view, primary, &bucket.name, scan(primary), deadline).await)
        };
        let mut scans = FuturesUnordered::new();
        for &primary in result.responses.keys() {
            scans.push(run(primary, false));
        }
        while !result.has_quorums(None)
            && let Some((primary, response)) = scans.next().await
        {
            if response.as_ref().is_err_and(ScanError::is_connection_failure)
                && self.peers.view().is_reachable(primary)
                && Instant::now() + RESEND_PAUSE < deadline
            {
                scans.push(run(primary, true));
            }
            result.responses.insert(primary, response);
        }
        result
    }

    /// Runs a scan on all reachable replicas, or on those of the partition `only`, because a backup also contains the
    /// writes that only one replica has.
    ///
    /// This node scans first, so that the other replicas need not send a page that equals its own.
    pub(super) async fn query_all_replicas(
        &self,
        coverage: &Coverage,
        only: Option<u16>,
        scan: ScanRequest,
    ) -> Result<CoverageResult, ErrorResponse> {
        let mut result = self.plan_coverage(coverage, only)?;
        let view = result.view.clone();
        let bucket = result.bucket.clone();
        let deadline = Deadline::after_ms(coverage.timeout_ms).end();
        let run =
            async |primary, scan| (primary, self.scan_at(&view, primary, &bucket.name, scan, deadline).await);
        let me = self.peers.me;
        if result.responses.contains_key(&me) {
            result.responses.extend([run(me, scan.clone()).await]);
        }
        let scan = scan.with_known_hash(result.own_page(me).map(|page| page.hash));
        let others = Vec::from_iter(result.responses.keys().copied().filter(|&primary| primary != me));
        result.responses.extend(join_all(others.into_iter().map(|primary| run(primary, scan.clone()))).await);
        Ok(result)
    }

    /// Runs a scan on `primary`, which may be this node.
    pub(super) async fn scan_at(
        &self,
        view: &ClusterView,
        primary: NodeId,
        bucket: &str,
        scan: ScanRequest,
        deadline: Instant,
    ) -> ScanResult {
        let response = async {
            if primary == self.peers.me {
                self.scan_local(view, bucket, scan).await
            } else if view.is_reachable(primary) && self.peers.voting_address(view, primary).is_some() {
                let epoch_tag = view.configuration.id().epoch_tag();
                Ok(self.topology.replica_rpc().scan(primary, epoch_tag, bucket.to_owned(), scan).await?)
            } else {
                Err(ScanError::Unreachable)
            }
        };
        timeout_at(deadline, response).await.unwrap_or(Err(ScanError::TimedOut))
    }

    pub(super) async fn handle_scan(
        &self,
        epoch_tag: EpochTag,
        bucket: &str,
        scan: ScanRequest,
    ) -> PeerResponse {
        let view = self.peers.view();
        if epoch_tag != view.configuration.id().epoch_tag() {
            return PeerResponse::EpochMismatch;
        }
        match self.scan_local(&view, bucket, scan).await {
            // The scan may have waited for the disk.
            _ if epoch_tag != self.peers.view().configuration.id().epoch_tag() => PeerResponse::EpochMismatch,
            Ok((scanned, incomplete)) => PeerResponse::Scanned(Box::new(scanned), incomplete),
            Err(error) => PeerResponse::Failed(error.to_string()),
        }
    }

    async fn scan_local(&self, view: &ClusterView, bucket: &str, scan: ScanRequest) -> ScanResult {
        let bucket = view.buckets().and_then(|it| it.bucket(Some(bucket))).map_err(ScanError::Bucket)?;
        let (only, is_strict) = match scan {
            ScanRequest::Partition { partition, is_strict, .. } => (Some(partition), is_strict),
            ScanRequest::Index { .. }
            | ScanRequest::ChangeLog { .. }
            | ScanRequest::Changes { .. }
            | ScanRequest::Versions(_)
            | ScanRequest::Occupied => (None, true),
        };
        let id = bucket_id(bucket);
        let scanned = match scan {
            ScanRequest::Index { prefix, after, limit } => {
                ScanResponse::Index(self.scan_index(id, &prefix, &after, limit.min(PAGE_KEYS_MAX)).await?)
            }
            ScanRequest::ChangeLog { keys, after, reader } => ScanResponse::ChangeLog(
                self.scan_change_log(view, id, &ChangeLogScan { keys, after, reader }).await?,
            ),
            ScanRequest::Changes { scan, epoch } => {
                ScanResponse::Changes(self.scan_changes(view, bucket, &scan, epoch).await?)
            }
            ScanRequest::Occupied => ScanResponse::Occupied(self.occupied_partitions(view, bucket).await?),
            ScanRequest::Versions(keys) => ScanResponse::Versions(self.scan_versions(&keys).await?),
            ScanRequest::Partition { partition, after, known_hash, .. } => {
                self.scan_partition(bucket, partition, after, known_hash).await?
            }
        };
        // Completeness is checked after the scan, which may have waited for the budget or found a corrupt
        // record.
        let is_complete = |group| match bucket.kind {
            BucketKind::Register => self.topology.has_all_votes(group, view.epoch_tag(group)),
            BucketKind::Siblings | BucketKind::Lww | BucketKind::Typed => {
                view.is_primary(group, self.peers.me)
                    && self.topology.is_complete(view, group, is_strict) == Ok(true)
            }
        };
        let incomplete = placements(view, bucket).filter(|(group, placement)| {
            is_selected(*group, only)
                && placement.read_replicas().contains(&self.peers.me)
                && !is_complete(*group)
        });
        let incomplete = incomplete.map(|(group, _)| group.partition).collect();
        if matches!(scanned, ScanResponse::ChangeLog(_) | ScanResponse::Changes(_)) {
            // If a crash took back the returned offset, the watcher would have to start over.
            self.replica.until_durable(self.store.barrier()).await?;
        }
        Ok((scanned, incomplete))
    }

    /// Converts a client's key prefix to its stored form.
    pub(super) fn stored_prefix(&self, prefix: &Bytes) -> Result<Bytes, ErrorResponse> {
        if self.config.parameters.key_space == KeySpace::Integers && !prefix.is_empty() {
            return Err(ErrorResponse::invalid(
                "prefixes are not supported, because this cluster's keys are integers",
            ));
        }
        self.stored_key(prefix)
    }

    /// Converts a client's key to its stored form. An empty key stays empty.
    pub(super) fn stored_key(&self, key: &Bytes) -> Result<Bytes, ErrorResponse> {
        let stored = if key.is_empty() {
            Ok(Vec::new())
        } else {
            self.config.parameters.key_space.parse(key).map(Vec::from)
        };
        stored.map(Bytes::from).map_err(ErrorResponse::from)
    }

    /// Converts a stored key to the form in which clients write it.
    pub(crate) fn client_key(&self, key: &Bytes) -> Bytes {
        match self.config.parameters.key_space {
            KeySpace::Bytes => key.clone(),
            KeySpace::Integers => KeySpace::Integers.display(key).into(),
        }
    }
}
