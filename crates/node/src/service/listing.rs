//! Key listing: merges the pages of the primaries into one page of a bucket's keys.

use std::collections::BTreeMap;

use bytes::Bytes;
use chinwag_membership::{NodeId, Partitioner};
use chinwag_protocol::listing::{ListRequest, ListResponse, ListedKey, PAGE_KEYS_MAX};
use chinwag_protocol::typed::Ttl;
use chinwag_protocol::wire::ErrorResponse;
use chinwag_storage::{BucketId, IndexPage, ReadError};

use super::NodeService;
use super::coverage::{CoverageResult, placements};
use crate::cluster::view::ClusterView;
use crate::cluster::wire::{ScanRequest, ScanResponse};
use crate::gate::Deadline;

/// The most steps in which a replica skips deleted or expired keys for one page. The client then gets a shorter page.
const SKIPPING_STEPS_MAX: usize = 256;

impl NodeService {
    /// Returns this node's page of a listing.
    pub(super) async fn scan_index(
        &self,
        bucket: BucketId,
        prefix: &[u8],
        after: &[u8],
        limit: usize,
    ) -> Result<IndexPage, ReadError> {
        let list = |after: &[u8], limit| {
            self.store.list(bucket, prefix, after, limit, self.context.cluster_time.now_ms())
        };
        let IndexPage { mut keys, mut next } = self.context.prefetcher.run(|| list(after, limit)).await?;
        for _ in 0..SKIPPING_STEPS_MAX {
            let Some(after) = next.as_ref().filter(|_| keys.len() < limit) else { break };
            let page = self.context.background.run(|| list(after, limit - keys.len())).await?;
            keys.extend(page.keys);
            next = page.next;
        }
        Ok(IndexPage { keys, next })
    }

    pub(super) async fn list(
        &self,
        request: ListRequest,
        deadline: Deadline,
    ) -> Result<ListResponse, ErrorResponse> {
        let scan = self.index_scan(&self.peers.view(), &request)?;
        let result = self.coverage_query(&request.coverage, deadline.end(), scan).await?;
        let (keys, next) = self.merge_pages(&result, &result.counted_replicas(), request.limit);
        Ok(ListResponse {
            keys: keys
                .into_iter()
                .map(|listed| ListedKey { key: self.client_key(&listed.key), ..listed })
                .collect(),
            next: next.map(|key| self.client_key(&key)),
            incomplete: result.shortfall(None),
            has_registers: result.bucket.kind.has_registers(),
        })
    }

    /// Returns a function that makes each primary's scan for one page.
    pub(super) fn index_scan(
        &self,
        view: &ClusterView,
        &ListRequest { ref coverage, ref prefix, ref after, limit }: &ListRequest,
    ) -> Result<impl Fn(NodeId) -> ScanRequest + use<>, ErrorResponse> {
        check_page_size(limit)?;
        let (prefix, after) = (self.stored_prefix(prefix)?, self.stored_key(after)?);
        let limits = replica_limits(view, coverage.bucket.as_deref(), limit)?;
        Ok(move |primary| ScanRequest::Index {
            prefix: prefix.clone(),
            after: after.clone(),
            limit: limits.get(&primary).copied().unwrap_or(limit),
        })
    }

    /// [Merges](merge) the responses to an [`index_scan`](Self::index_scan).
    pub(super) fn merge_pages(
        &self,
        result: &CoverageResult,
        replicas: &[Vec<NodeId>],
        limit: usize,
    ) -> (Vec<ListedKey>, Option<Bytes>) {
        let pages = result.responses.iter().filter_map(|(&primary, response)| match response {
            Ok((ScanResponse::Index(page), _)) => Some((primary, page)),
            Ok(_) | Err(_) => None,
        });
        merge(&Vec::from_iter(pages), replicas, limit, self.context.cluster_time.now_ms())
    }
}

/// Returns the number of keys to request from each primary for a page of `limit` keys, if fewer are enough.
///
/// A hash spreads neighbouring keys evenly over the partitions. A primary sends its share of the page and four standard
/// deviations more. In the rare case that the primary has still more keys, the client gets a shorter page.
fn replica_limits(
    view: &ClusterView,
    bucket: Option<&str>,
    limit: usize,
) -> Result<BTreeMap<NodeId, usize>, ErrorResponse> {
    let parameters = view.configuration.parameters();
    let mut partitions = BTreeMap::<_, usize>::new();
    if parameters.partitioner == Partitioner::Md5 {
        for &primary in
            placements(view, view.buckets()?.bucket(bucket)?).flat_map(|(_, it)| it.read_replicas().iter())
        {
            *partitions.entry(primary).or_default() += 1;
        }
    }
    let with_limit = |(primary, partitions): (NodeId, usize)| {
        let share = (limit * partitions).div_ceil(parameters.partitions.count() as usize);
        (primary, limit.min(share + 4 * (share.isqrt() + 1)))
    };
    Ok(partitions.into_iter().map(with_limit).collect())
}

pub(super) fn check_page_size(limit: usize) -> Result<(), ErrorResponse> {
    if (1..=PAGE_KEYS_MAX).contains(&limit) {
        return Ok(());
    }
    Err(ErrorResponse::invalid(format!("the page size must be from 1 to {PAGE_KEYS_MAX} keys")))
}

/// Returns the first `limit` keys, and the key after which the next page starts. Only the counted `replicas` of
/// a key's partition are considered.
fn merge(
    pages: &[(NodeId, &IndexPage)],
    replicas: &[Vec<NodeId>],
    limit: usize,
    now_ms: u64,
) -> (Vec<ListedKey>, Option<Bytes>) {
    // Beyond this key, some primary's page has ended and its keys are not known yet.
    let horizon = pages.iter().filter_map(|(_, page)| page.next.as_ref()).min();
    let mut entries = Vec::new();
    for (primary, page) in pages {
        for indexed in page.keys.iter().take_while(|it| horizon.is_none_or(|last| it.key <= last)) {
            let replicas = replicas.get(usize::from(indexed.partition)).filter(|it| it.contains(primary));
            entries.extend(replicas.map(|it| (indexed, it.len())));
        }
    }
    entries.sort_unstable_by_key(|&(indexed, _)| &indexed.key);
    let mut keys = Vec::new();
    for copies in entries.chunk_by(|a, b| a.0.key == b.0.key) {
        let (first, replica_count) = copies[0];
        let expiry_times_ms = copies.iter().filter_map(|(indexed, _)| indexed.expires_at_ms);
        let agree_on_expiry = [0, copies.len()].contains(&expiry_times_ms.clone().count());
        keys.push(ListedKey {
            key: first.key.clone(),
            is_unanimous: copies.len() == replica_count && agree_on_expiry,
            ttl: expiry_times_ms.max().map(|time_ms| Ttl::of_existing(now_ms, time_ms).remaining),
        });
    }
    let next = if keys.len() > limit { Some(&keys[limit - 1].key) } else { horizon }.cloned();
    keys.truncate(limit);
    (keys, next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_ends_with_the_shortest_replica_page_and_ignores_former_primaries() {
        let page = |keys: &[&'static str], next: Option<&'static str>| IndexPage {
            keys: keys
                .iter()
                .map(|&it| chinwag_storage::IndexedKey { key: it.into(), partition: 0, expires_at_ms: None })
                .collect(),
            next: next.map(Bytes::from),
        };
        let pages = [page(&["a", "c"], Some("d")), page(&["a", "e"], None), page(&["b"], None)];
        let pages = Vec::from_iter((0..).map(NodeId).zip(&pages));
        let merged = |limit| {
            let (keys, next) = merge(&pages, &[vec![NodeId(0), NodeId(1)]], limit, 0);
            format!("{:?}", (Vec::from_iter(keys.into_iter().map(|it| (it.key, it.is_unanimous))), next))
        };
        assert_eq!(merged(3), r#"([(b"a", true), (b"c", false)], Some(b"d"))"#);
        assert_eq!(merged(1), r#"([(b"a", true)], Some(b"a"))"#);
    }
}
