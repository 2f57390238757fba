//! Verifies the primaries that are new to a watch, one page of keys at a time.
//!
//! The watcher has read what the verified primaries store. It therefore needs only the keys of which an unverified
//! primary has other versions. After a reset, no primary is verified, and the comparison lists all keys.
//!
//! A rebalance changes the configuration whenever a partition has moved. Only the listing of a page needs one
//! configuration. After a later change, the page ends before the first key whose own partition has changed.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use chinwag_membership::NodeId;
use chinwag_protocol::listing::{CompareRequest, CompareResponse, KeySelector};
use chinwag_protocol::wire::ErrorResponse;
use chinwag_storage::KeyState;
use futures_util::future::join_all;
use tokio::time::Instant;

use super::minimum::ReportedVersions;
use crate::cluster::view::ClusterView;
use crate::cluster::wire::{ChangeLogScan, ScanRequest, ScanResponse};
use crate::gate::Deadline;
use crate::key_location::KeyLocation;
use crate::service::NodeService;
use crate::service::coverage::{CoverageResult, ScanResult, placements};
use crate::service::versions::{ConfigurationChanged, KeyVersions, READ_TIME_MAX, VersionPage};

/// The comparison of one page. A primary that fails a scan takes no further part.
struct Comparison<'a> {
    node: &'a NodeService,
    request: &'a CompareRequest,
    /// The responses to the latest scan.
    result: CoverageResult,
    participants: BTreeSet<NodeId>,
    deadline: Instant,
}

impl NodeService {
    pub(in crate::service) async fn compare(
        &self,
        request: CompareRequest,
        deadline: Deadline,
    ) -> Result<CompareResponse, ErrorResponse> {
        let result = self.plan_coverage(&request.page.coverage, None)?;
        if result.bucket.kind.has_registers() {
            return self.list(request.page, deadline).await?.try_into();
        }
        let participants =
            result.responses.keys().copied().filter(|it| request.offsets.contains_key(&it.0)).collect();
        Comparison { node: self, request: &request, result, participants, deadline: deadline.end() }
            .run()
            .await
    }
}

impl Comparison<'_> {
    async fn run(mut self) -> Result<CompareResponse, ErrorResponse> {
        let (keys, mut next) = self.list().await?;
        let mut versions = self.read_versions(&keys).await?;
        if !self.is_listing() {
            self.read_logs().await?;
        }
        versions.truncate_at_moved_key(&self.node.peers.view())?;
        let mut compared = versions.keys;
        if compared.len() < keys.len() {
            next = compared.last().map(|it| it.location.key.key.clone());
        }
        if !self.is_listing() {
            self.remove_known(&mut compared);
        }
        let mut keys = Vec::new();
        let mut reported = ReportedVersions::new();
        for KeyVersions { location: KeyLocation { key, group, .. }, states } in compared {
            let versions = |(primary, state): (_, KeyState)| {
                (primary, state.as_dependencies(group, self.node.replica.max_timestamp()))
            };
            let key = self.node.client_key(&key.key);
            reported.insert(key.clone(), states.into_iter().map(versions).collect());
            keys.push(key);
        }
        let failed = self.request.unverified.iter().filter(|&&it| !self.participants.contains(&NodeId(it)));
        Ok(CompareResponse {
            keys,
            minimums: self.node.minimum_tokens(&self.result, reported),
            next: next.map(|key| self.node.client_key(&key)),
            failed: failed.copied().collect(),
        })
    }

    /// Returns the stored keys for which any participant has a value, and the key after which the next page starts.
    async fn list(&mut self) -> Result<(Vec<Bytes>, Option<Bytes>), ErrorResponse> {
        let page = &self.request.page;
        self.scan(self.node.index_scan(&self.result.view, page)?).await;
        if self.is_outdated(&self.result.view) {
            return Err(ConfigurationChanged.into());
        }
        // Unlike a listing, a comparison includes the replicas whose partitions are incomplete.
        let replicas =
            placements(&self.result.view, &self.result.bucket).map(|(_, it)| it.read_replicas().to_vec());
        let (listed, next) = self.node.merge_pages(&self.result, &Vec::from_iter(replicas), page.limit);
        Ok((listed.into_iter().map(|it| it.key).collect(), next))
    }

    /// Reads the versions of as many of the leading `keys` as the participants return. A slow participant shortens the
    /// page only if the comparison needs that participant.
    async fn read_versions(&mut self, keys: &[Bytes]) -> Result<VersionPage, ErrorResponse> {
        let CoverageResult { view, bucket, .. } = &self.result;
        let locations = keys.iter().map(|key| view.locate(Some(&bucket.name), &self.node.client_key(key)));
        let mut versions = VersionPage::new(view.clone(), locations.collect::<Result<_, _>>()?);
        let began = Instant::now();
        self.scan(|primary| versions.request(primary)).await;
        let mut first_unread = versions.record(&self.result);
        if began.elapsed() >= READ_TIME_MAX {
            first_unread.retain(|&primary, _| !self.try_exclude(primary));
        }
        versions.keys.truncate(first_unread.into_values().min().unwrap_or(keys.len()));
        Ok(versions)
    }

    /// Ends the participation of `primary` and returns true, unless the other participants are too few.
    fn try_exclude(&mut self, primary: NodeId) -> bool {
        let response = self.result.responses.remove_entry(&primary);
        if self.result.has_quorums(None) && (self.is_listing() || self.has_verified_responses()) {
            return self.participants.remove(&primary);
        }
        self.result.responses.extend(response);
        false
    }

    /// Returns true if a verified primary of each partition has responded to the latest scan.
    fn has_verified_responses(&self) -> bool {
        let counts = |primary: &NodeId| {
            self.is_verified(*primary) && self.result.responses.get(primary).is_some_and(Result::is_ok)
        };
        placements(&self.result.view, &self.result.bucket)
            .all(|(_, it)| it.read_replicas().iter().any(counts))
    }

    /// Reads the change logs from the watcher's offsets. Fails unless a verified primary of each partition responds.
    async fn read_logs(&mut self) -> Result<(), ErrorResponse> {
        let keys = KeySelector::Prefix(self.node.stored_prefix(&self.request.page.prefix)?);
        let (reader, offsets) = (self.node.peers.me, &self.request.offsets);
        self.scan(|primary| {
            ChangeLogScan { keys: keys.clone(), after: offsets.get(&primary.0).copied(), reader }.into()
        })
        .await;
        if !self.has_verified_responses() {
            return Err(ErrorResponse::unavailable(
                "the replicas that the watch has followed so far did not respond",
            ));
        }
        Ok(())
    }

    /// Removes the keys of which the unverified primaries have only states that the watcher has read. The state of a
    /// verified primary counts as read unless its log has a new entry for the key.
    fn remove_known(&self, compared: &mut Vec<KeyVersions>) {
        let mut unread = BTreeMap::new();
        for (primary, response) in
            self.result.responses.iter().filter(|&(&primary, _)| self.is_verified(primary))
        {
            if let Ok((ScanResponse::ChangeLog(excerpt), _)) = response
                && excerpt.entries.is_some()
                && !excerpt.has_more
            {
                unread.insert(primary, BTreeSet::from_iter(excerpt.keys()));
            }
        }
        compared.retain(|KeyVersions { location, states }| {
            let was_read = |state: &KeyState| {
                states.iter().any(|(primary, other)| {
                    other.siblings() == state.siblings()
                        && unread.get(primary).is_some_and(|keys| !keys.contains(&location.key.key))
                })
            };
            states.iter().any(|(&primary, state)| !self.is_verified(primary) && !was_read(state))
        });
    }

    /// Runs a scan on all participants, for up to half of the remaining time.
    async fn scan(&mut self, request: impl Fn(NodeId) -> ScanRequest) {
        let until = Instant::now() + (self.deadline - Instant::now()) / 2;
        let scans = self.participants.iter().map(|&primary| self.scan_at(primary, request(primary), until));
        let results = join_all(scans).await;
        self.result.responses.extend(self.participants.iter().copied().zip(results));
        self.participants.retain(|primary| self.result.responses[primary].is_ok());
    }

    /// Runs a scan on `primary`. Repeats a scan that a new configuration has interrupted, except that of the listing.
    async fn scan_at(&self, primary: NodeId, request: ScanRequest, until: Instant) -> ScanResult {
        loop {
            let view = self.node.peers.view();
            let response =
                self.node.scan_at(&view, primary, &self.result.bucket.name, request.clone(), until).await;
            if response.is_ok() || !self.is_outdated(&view) || matches!(request, ScanRequest::Index { .. }) {
                return response;
            }
        }
    }

    fn is_outdated(&self, view: &ClusterView) -> bool {
        self.node.peers.view().configuration.id() != view.configuration.id()
    }

    /// Returns true if no primary is verified.
    fn is_listing(&self) -> bool {
        self.request.offsets.keys().all(|primary| self.request.unverified.contains(primary))
    }

    fn is_verified(&self, primary: NodeId) -> bool {
        !self.request.unverified.contains(&primary.0)
    }
}
