//! Coverage queries, as in Riak: a request to all primaries of a bucket, and the check that enough of them
//! responded for every partition. A replica that is still streaming does not count.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use chinwag_membership::{KeySpace, NodeId};
use chinwag_merkle::ReplicaGroup;
use chinwag_protocol::listing::{Coverage, PAGE_KEYS_MAX};
use chinwag_protocol::wire::{Consistency, ErrorResponse};
use chinwag_storage::{PartitionPage, ReadError};
use chinwag_topology::{EpochTag, Placement, QuorumRule};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout_at};

use super::NodeService;
use crate::buckets::{Bucket, BucketKind, bucket_id};
use crate::cluster::levels::in_zone;
use crate::cluster::view::ClusterView;
use crate::cluster::wire::{PeerResponse, ScanRequest, ScanResponse};
use crate::cluster::{RESEND_PAUSE, RpcError};
use crate::coordinator::deadline;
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
    #[error("request timed out")]
    TimedOut,
}

/// The responses to a coverage query.
pub(super) struct CoverageResult {
    view: Arc<ClusterView>,
    pub(super) bucket: Arc<Bucket>,
    /// The responses required for each partition.
    rule: QuorumRule,
    /// Each primary's response, with the partitions of which its replica is incomplete.
    pub(super) responses: BTreeMap<NodeId, Result<(ScanResponse, Vec<u16>), ScanError>>,
}

impl CoverageResult {
    /// Returns the page of key states that the coordinator `me` has read, whether or not its replica counts.
    pub(super) fn own_page(&self, me: NodeId) -> Option<&PartitionPage> {
        match self.responses.get(&me)? {
            Ok((ScanResponse::States(page), _)) => Some(page),
            Ok(_) | Err(_) => None,
        }
    }

    /// Returns the primaries that might respond on a new connection.
    fn disconnected(&self) -> Vec<NodeId> {
        let failed = self.responses.iter().filter(|(_, response)| match response {
            Err(ScanError::Rpc(error)) => error.is_connection_failure(),
            _ => matches!(response, Err(ScanError::Unreachable)),
        });
        failed.map(|(&primary, _)| primary).collect()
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

    /// Returns an error message if too few primaries responded for some partition, or for the partition
    /// `only` if that is set.
    pub(super) fn shortfall(&self, only: Option<u16>) -> Option<String> {
        let short = placements(&self.view, &self.bucket).filter(|&(group, placement)| {
            is_selected(group, only)
                && self
                    .view
                    .configuration
                    .read_requirement(group, &self.rule)
                    .shortfall(|_, quorum| quorum.count(self.counted_replicas_of(group, placement)))
                    .is_some()
        });
        let reasons = self.responses.iter().filter_map(|(&primary, response)| match response {
            Ok((_, incomplete)) if incomplete.is_empty() => None,
            Ok(_) => {
                Some(format!("; {} has just started or is still receiving data", self.view.name(primary)))
            }
            Err(reason) => Some(format!("; {}: {reason}", self.view.name(primary))),
        });
        let count = short.count();
        (count > 0).then(|| {
            let required = match &self.rule {
                QuorumRule::Count(count) => format!("{count} of the replicas"),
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

fn is_selected(group: ReplicaGroup, only: Option<u16>) -> bool {
    only.is_none_or(|partition| partition == group.partition)
}

/// Returns the placement of each partition of a bucket, in ring order.
pub(super) fn placements<'a>(
    view: &'a ClusterView,
    bucket: &Bucket,
) -> impl Iterator<Item = (ReplicaGroup, &'a Placement)> {
    let n = bucket.replication_factor(view.configuration.parameters().n).get();
    view.configuration.placements().filter(move |(group, _)| group.n == n)
}

impl NodeService {
    /// Runs a scan on every read replica of the bucket that counts towards the consistency level, or on
    /// the replicas of the partition `only` if that is set. In the latter case this node scans first, so that
    /// the other replicas need not send a page that equals its own.
    pub(super) async fn coverage_query(
        &self,
        coverage: &Coverage,
        only: Option<u16>,
        scan: impl Fn(NodeId) -> ScanRequest,
    ) -> Result<CoverageResult, ErrorResponse> {
        let view = self.peers.view();
        let bucket = view.buckets()?.bucket(coverage.bucket.as_deref())?.clone();
        let consistency =
            if bucket.kind.has_registers() { Consistency::Quorum } else { coverage.consistency };
        let rule = view.quorum_rule(consistency, &bucket, self.coordinator.zone(&view))?;
        let mut primaries = BTreeSet::<NodeId>::new();
        for (group, _) in placements(&view, &bucket).filter(|(group, _)| is_selected(*group, only)) {
            let requirement = view.configuration.read_requirement(group, &rule);
            primaries.extend(requirement.quorums().iter().flat_map(|quorum| quorum.replicas.iter()));
        }
        let deadline = deadline(coverage.timeout_ms);
        let mut result =
            CoverageResult { view: view.clone(), bucket: bucket.clone(), rule, responses: BTreeMap::new() };
        let run = async |primary, scan| {
            let response = timeout_at(deadline, self.scan_at(&view, primary, &bucket.name, scan)).await;
            (primary, response.unwrap_or(Err(ScanError::TimedOut)))
        };
        let me = self.peers.me;
        if only.is_some() && primaries.remove(&me) {
            result.responses.extend([run(me, scan(me)).await]);
        }
        let own_hash = result.own_page(me).map(|page| page.hash);
        let scans =
            primaries.into_iter().map(|primary| run(primary, scan(primary).with_known_hash(own_hash)));
        result.responses.extend(join_all(scans).await);
        loop {
            let mut failed = result.disconnected();
            failed.retain(|&primary| self.peers.view().is_reachable(primary) && scan(primary).is_resent());
            if failed.is_empty()
                || result.shortfall(only).is_none()
                || Instant::now() + RESEND_PAUSE >= deadline
            {
                break;
            }
            sleep(RESEND_PAUSE).await;
            result
                .responses
                .extend(join_all(failed.into_iter().map(|primary| run(primary, scan(primary)))).await);
        }
        Ok(result)
    }

    async fn scan_at(
        &self,
        view: &ClusterView,
        primary: NodeId,
        bucket: &str,
        scan: ScanRequest,
    ) -> Result<(ScanResponse, Vec<u16>), ScanError> {
        if primary == self.peers.me {
            self.scan_local(view, bucket, scan).await
        } else if view.is_reachable(primary) && self.peers.voting_address(view, primary).is_some() {
            let epoch_tag = view.configuration.id().epoch_tag();
            Ok(self.topology.replica_rpc().scan(primary, epoch_tag, bucket.to_owned(), scan).await?)
        } else {
            Err(ScanError::Unreachable)
        }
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
            Ok((scanned, incomplete)) => PeerResponse::Scanned(Box::new(scanned), incomplete),
            Err(error) => PeerResponse::Failed(error.to_string()),
        }
    }

    async fn scan_local(
        &self,
        view: &ClusterView,
        bucket: &str,
        scan: ScanRequest,
    ) -> Result<(ScanResponse, Vec<u16>), ScanError> {
        let bucket = view.buckets().and_then(|it| it.bucket(Some(bucket))).map_err(ScanError::Bucket)?;
        let (only, is_strict) = match scan {
            ScanRequest::Partition { partition, is_strict, .. } => (Some(partition), is_strict),
            ScanRequest::Index { .. } | ScanRequest::ChangeLog { .. } | ScanRequest::Versions(_) => {
                (None, true)
            }
        };
        let id = bucket_id(bucket);
        let scanned = match scan {
            ScanRequest::Index { prefix, after, limit } => {
                ScanResponse::Index(self.scan_index(id, &prefix, &after, limit.min(PAGE_KEYS_MAX)).await?)
            }
            ScanRequest::ChangeLog { keys, after, reader } => {
                let excerpt = self.watches.read(
                    id,
                    &keys,
                    after,
                    view.members.contains_key(&reader).then_some(reader),
                )?;
                ScanResponse::ChangeLog(excerpt)
            }
            ScanRequest::Versions(keys) => self.scan_versions(&keys).await?,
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
        if matches!(scanned, ScanResponse::ChangeLog(_)) {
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
