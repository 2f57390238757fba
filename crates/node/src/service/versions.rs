//! Reads the versions that each replica has of a page of keys. No value is transferred.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_protocol::wire::ErrorResponse;
use chinwag_storage::{KeyState, ReadError, StoreKey};
use tokio::time::Instant;

use super::NodeService;
use super::coverage::CoverageResult;
use crate::cluster::view::ClusterView;
use crate::cluster::wire::{ScanRequest, ScanResponse};
use crate::key_location::KeyLocation;

/// A replica ends its response once it has read key states of this size, in bytes.
const READ_BYTES_MAX: usize = 8 << 20;
/// A replica also ends its response after this time. Otherwise a slow disk or a used-up background budget could make every
/// attempt at the same page time out.
pub(super) const READ_TIME_MAX: Duration = Duration::from_secs(1);

/// A key, with its state on each replica that has returned one.
pub(super) struct KeyVersions {
    pub(super) location: KeyLocation,
    pub(super) states: BTreeMap<NodeId, KeyState>,
}

impl KeyVersions {
    fn is_read_from(&self, replica: NodeId, view: &ClusterView) -> bool {
        view.placement(self.location.group).read_replicas().contains(&replica)
    }
}

/// The versions that a coordinator collects for a page of keys.
pub(super) struct VersionPage {
    /// The view under which the keys were listed.
    view: Arc<ClusterView>,
    pub(super) keys: Vec<KeyVersions>,
}

impl VersionPage {
    pub(super) fn new(view: Arc<ClusterView>, locations: Vec<KeyLocation>) -> Self {
        let keys = locations.into_iter().map(|location| KeyVersions { location, states: BTreeMap::new() });
        Self { view, keys: keys.collect() }
    }

    /// Returns the request for the keys that `replica` stores.
    pub(super) fn request(&self, replica: NodeId) -> ScanRequest {
        let stored = self.keys.iter().filter(|it| it.is_read_from(replica, &self.view));
        ScanRequest::Versions(stored.map(|it| it.location.key.clone()).collect())
    }

    /// Records the responses to [`request`](Self::request). Returns the replicas that have ended their responses early,
    /// each with the index of the first key that it has not read.
    pub(super) fn record(&mut self, result: &CoverageResult) -> BTreeMap<NodeId, usize> {
        let mut first_unread = BTreeMap::new();
        for (&replica, response) in &result.responses {
            let Ok((ScanResponse::Versions(states), _)) = response else { continue };
            let mut stored =
                self.keys.iter_mut().enumerate().filter(|(_, it)| it.is_read_from(replica, &self.view));
            for (state, (_, key)) in states.iter().zip(&mut stored) {
                key.states.insert(replica, state.clone());
            }
            first_unread.extend(stored.next().map(|(index, _)| (replica, index)));
        }
        first_unread
    }

    /// Ends the page before the first key whose partition has changed between the listing and `current`. Fails, and
    /// keeps the page, if no key would remain.
    pub(super) fn truncate_at_moved_key(
        &mut self,
        current: &ClusterView,
    ) -> Result<(), ConfigurationChanged> {
        let has_moved =
            |it: &KeyVersions| current.epoch_tag(it.location.group) != self.view.epoch_tag(it.location.group);
        match self.keys.iter().position(has_moved) {
            Some(0) => return Err(ConfigurationChanged),
            Some(moved) => self.keys.truncate(moved),
            None => {}
        }
        Ok(())
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the cluster configuration changed during the request")]
pub(super) struct ConfigurationChanged;

impl From<ConfigurationChanged> for ErrorResponse {
    fn from(error: ConfigurationChanged) -> Self {
        Self::unavailable(error.to_string())
    }
}

impl NodeService {
    /// Serves [`ScanRequest::Versions`].
    pub(super) async fn scan_versions(&self, keys: &[StoreKey]) -> Result<Vec<KeyState>, ReadError> {
        let mut states = Vec::new();
        let mut bytes = 0;
        let end = Instant::now() + READ_TIME_MAX;
        // `Err(None)` ends the scan at a limit.
        let read = |key: &StoreKey| {
            let state = self.store.read(key).map_err(Some)?;
            bytes += state.weight();
            states.push(state.without_values());
            if bytes < READ_BYTES_MAX && Instant::now() < end { Ok(()) } else { Err(None) }
        };
        match self.context.background.try_for_each(keys, read).await {
            Ok(()) | Err(None) => Ok(states),
            Err(Some(error)) => Err(error),
        }
    }
}
