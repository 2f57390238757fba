//! The listing of the keys that are in conflict.
//!
//! After a network partition, each replica may have only one of a key's siblings. The coordinator therefore lists a
//! page of all keys, and then merges the replicas' versions of those keys. No value is transferred.

use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_protocol::listing::{ListRequest, ListResponse, ListedKey, PAGE_KEYS_MAX};
use chinwag_protocol::wire::ErrorResponse;
use chinwag_storage::{KeyState, ReadError, StoreKey};
use tokio::time::Instant;

use super::NodeService;
use super::listing::check_page_size;
use crate::cluster::wire::{ScanRequest, ScanResponse};
use crate::key_location::KeyLocation;

/// A replica ends its response once it has read key states of this size, in bytes.
const READ_BYTES_MAX: usize = 8 << 20;
/// A replica also ends its response after this time. Otherwise a slow disk or a used-up background budget could make every
/// attempt at the same page time out.
pub(super) const READ_TIME_MAX: Duration = Duration::from_secs(1);

impl NodeService {
    /// Examines up to [`PAGE_KEYS_MAX`] keys, and returns those that are in conflict. The page ends before a key whose
    /// partition has moved meanwhile, or is incomplete if that key is the first.
    pub(super) async fn list_conflicts(&self, request: ListRequest) -> Result<ListResponse, ErrorResponse> {
        check_page_size(request.limit)?;
        let view = self.peers.view();
        let bucket = view.buckets()?.bucket(request.coverage.bucket.as_deref())?;
        if !bucket.kind.has_siblings() {
            return Ok(ListResponse::default());
        }
        let all = self.list(ListRequest { limit: PAGE_KEYS_MAX, ..request.clone() }).await?;
        let locations = all.keys.iter().map(|listed| view.locate(Some(&bucket.name), &listed.key));
        let locations: Vec<KeyLocation> = locations.collect::<Result<_, _>>()?;
        let stores = |node: NodeId, location: &KeyLocation| {
            view.placement(location.group).read_replicas().contains(&node)
        };
        let scan = |node| {
            ScanRequest::Versions(
                locations.iter().filter(|it| stores(node, it)).map(|it| it.key.clone()).collect(),
            )
        };
        let result = self.coverage_query(&request.coverage, scan).await?;
        let mut replicas =
            Vec::from_iter(result.responses.iter().filter_map(|(&node, response)| match response {
                Ok((ScanResponse::Versions(states), _)) => Some((node, states.iter())),
                Ok(_) | Err(_) => None,
            }));

        let current = self.peers.view();
        let has_moved = |it: &KeyLocation| current.epoch_tag(it.group) != view.epoch_tag(it.group);
        let incomplete = all.incomplete.or_else(|| result.shortfall(None));
        let mut page = ListResponse { incomplete, ..ListResponse::default() };
        let now_ms = self.context.cluster_time.now_ms();
        for (listed, location) in all.keys.into_iter().zip(&locations) {
            if has_moved(location) {
                if page.next.is_some() {
                    return Ok(page);
                }
                page.incomplete
                    .get_or_insert_with(|| "the cluster configuration changed during the request".to_owned());
            }
            let mut merged = KeyState::default();
            for (_, states) in replicas.iter_mut().filter(|(node, _)| stores(*node, location)) {
                let Some(state) = states.next() else { return Ok(page) };
                merged.merge(state);
            }
            page.next = Some(listed.key.clone());
            if merged.visible_siblings(now_ms).count() > 1 {
                page.keys.push(ListedKey { is_unanimous: true, ..listed });
            }
            if page.keys.len() == request.limit {
                return Ok(page);
            }
        }
        Ok(ListResponse { next: all.next, ..page })
    }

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
