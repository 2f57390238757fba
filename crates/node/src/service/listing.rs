//! Key listing: merges the pages of all primaries into one page of a bucket's keys.

use bytes::Bytes;
use chinwag_membership::NodeId;
use chinwag_protocol::listing::{ListRequest, ListResponse, PAGE_KEYS_MAX};
use chinwag_protocol::wire::ErrorResponse;
use chinwag_storage::IndexPage;

use super::NodeService;
use crate::cluster::wire::{ScanRequest, ScanResponse};

impl NodeService {
    pub(super) async fn list(
        &self,
        ListRequest { coverage, prefix, after, limit }: ListRequest,
    ) -> Result<ListResponse, ErrorResponse> {
        if !(1..=PAGE_KEYS_MAX).contains(&limit) {
            return Err(ErrorResponse::invalid(format!(
                "the page size must be from 1 to {PAGE_KEYS_MAX} keys"
            )));
        }
        let scan = ScanRequest::Index {
            prefix: self.stored_prefix(&prefix)?,
            after: self.stored_key(&after)?,
            limit,
        };
        let result = self.coverage_query(&coverage, None, |_| scan.clone()).await?;
        let pages = result.responses.iter().filter_map(|(&primary, response)| match response {
            Ok((ScanResponse::Index(page), _)) => Some((primary, page)),
            Ok(_) | Err(_) => None,
        });
        let (keys, next) = merge(&Vec::from_iter(pages), &result.counted_replicas(), limit);
        Ok(ListResponse {
            keys: keys
                .into_iter()
                .map(|(key, is_on_all_replicas)| (self.client_key(key), is_on_all_replicas))
                .collect(),
            next: next.map(|key| self.client_key(key)),
            incomplete: result.shortfall(None),
            has_registers: result.bucket.kind.has_registers(),
        })
    }
}

/// Returns the first `limit` keys, each with whether all counted replicas of its partition have it, and the
/// key after which the next page starts.
fn merge<'a>(
    pages: &[(NodeId, &'a IndexPage)],
    replicas: &[Vec<NodeId>],
    limit: usize,
) -> (Vec<(&'a Bytes, bool)>, Option<&'a Bytes>) {
    // Beyond this key, some primary's page has ended and its keys are not known yet.
    let horizon = pages.iter().filter_map(|(_, page)| page.next.as_ref()).min();
    let mut entries = Vec::new();
    for (primary, page) in pages {
        for (key, partition) in page.keys.iter().take_while(|(key, _)| horizon.is_none_or(|last| key <= last))
        {
            let replicas = replicas.get(usize::from(*partition)).filter(|it| it.contains(primary));
            entries.extend(replicas.map(|it| (key, it.len())));
        }
    }
    entries.sort_unstable();
    let mut keys: Vec<_> =
        entries.chunk_by(|a, b| a == b).map(|copies| (copies[0].0, copies.len() == copies[0].1)).collect();
    let next = if keys.len() > limit { Some(keys[limit - 1].0) } else { horizon };
    keys.truncate(limit);
    (keys, next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_ends_with_the_shortest_replica_page_and_ignores_former_primaries() {
        let page = |keys: &[&'static str], next: Option<&'static str>| IndexPage {
            keys: keys.iter().map(|&it| (it.into(), 0)).collect(),
            next: next.map(Bytes::from),
        };
        let pages = [page(&["a", "c"], Some("d")), page(&["a", "e"], None), page(&["b"], None)];
        let pages = Vec::from_iter((0..).map(NodeId).zip(&pages));
        let merged = |limit| format!("{:?}", merge(&pages, &[vec![NodeId(0), NodeId(1)]], limit));
        assert_eq!(merged(3), r#"([(b"a", true), (b"c", false)], Some(b"d"))"#);
        assert_eq!(merged(1), r#"([(b"a", true)], Some(b"a"))"#);
    }
}
