//! The versions that a watcher's read of a key must include.
//!
//! The replicas that answer the read need not be those that reported the key. Without a minimum, a replica that is behind
//! could report a new key as absent, and the watch would pass the only log entries for that key.

use std::collections::BTreeMap;

use bytes::Bytes;
use chinwag_membership::NodeId;
use chinwag_safety::without_rule;
use chinwag_storage::Dependencies;

use crate::service::NodeService;
use crate::service::coverage::CoverageResult;

/// For each key, the versions that some primaries have reported.
pub(super) type ReportedVersions = BTreeMap<Bytes, BTreeMap<NodeId, Dependencies>>;

impl NodeService {
    /// Returns a session token for each key, unless all replicas of the key have reported the same versions.
    pub(super) fn minimum_tokens(
        &self,
        result: &CoverageResult,
        reported: ReportedVersions,
    ) -> BTreeMap<Bytes, Bytes> {
        without_rule!(WatchReadsLoggedVersions, return BTreeMap::new());
        let token = |(key, reported): (Bytes, BTreeMap<NodeId, Dependencies>)| {
            let group = result.view.locate(Some(&result.bucket.name), &key).ok()?.group;
            let replicas = result.view.placement(group).read_replicas();
            let mut minimum = Dependencies::default();
            reported.values().for_each(|it| minimum.union_with(it));
            let may_differ = replicas.iter().any(|replica| reported.get(replica) != Some(&minimum));
            may_differ.then(|| (key, self.coordinator.session_tokens.for_monotonic_read(minimum)))
        };
        reported.into_iter().filter_map(token).collect()
    }
}
