//! The listing of the keys that are in conflict.
//!
//! After a network partition, each replica may have only one of a key's siblings. The coordinator therefore lists a
//! page of all keys, and then merges the replicas' versions of those keys. No value is transferred.

use chinwag_protocol::listing::{ListRequest, ListResponse, ListedKey, PAGE_KEYS_MAX};
use chinwag_protocol::wire::ErrorResponse;
use chinwag_storage::KeyState;

use super::NodeService;
use super::listing::check_page_size;
use super::versions::VersionPage;
use crate::gate::Deadline;

impl NodeService {
    /// Examines up to [`PAGE_KEYS_MAX`] keys, and returns those that are in conflict. The page ends before a key whose
    /// partition has moved meanwhile, or is incomplete if that key is the first.
    pub(super) async fn list_conflicts(
        &self,
        request: ListRequest,
        deadline: Deadline,
    ) -> Result<ListResponse, ErrorResponse> {
        check_page_size(request.limit)?;
        let view = self.peers.view();
        let bucket = view.buckets()?.bucket(request.coverage.bucket.as_deref())?;
        if !bucket.kind.has_siblings() {
            return Ok(ListResponse::default());
        }
        let all = self.list(ListRequest { limit: PAGE_KEYS_MAX, ..request.clone() }, deadline).await?;
        let locations = all.keys.iter().map(|listed| view.locate(Some(&bucket.name), &listed.key));
        let mut versions = VersionPage::new(view.clone(), locations.collect::<Result<_, _>>()?);
        let result = self
            .coverage_query(&request.coverage, deadline.end(), |replica| versions.request(replica))
            .await?;
        let read = versions.record(&result).into_values().min().unwrap_or(all.keys.len());
        versions.keys.truncate(read);
        let moved = versions.truncate_at_moved_key(&self.peers.view()).err().map(|error| error.to_string());
        let is_truncated = versions.keys.len() < all.keys.len();

        let incomplete = all.incomplete.or_else(|| result.shortfall(None)).or(moved);
        let mut page = ListResponse { incomplete, ..ListResponse::default() };
        let now_ms = self.context.cluster_time.now_ms();
        for (listed, key) in all.keys.into_iter().zip(versions.keys) {
            let mut merged = KeyState::default();
            for state in key.states.values() {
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
        Ok(if is_truncated { page } else { ListResponse { next: all.next, ..page } })
    }
}
