//! A page of a bucket's keys: the pages of all owners, merged.

use bytes::Bytes;
use chinwag_membership::NodeId;
use chinwag_protocol::listing::{ListRequest, Listed, PAGE_KEYS_MAX};
use chinwag_protocol::wire::Refusal;
use chinwag_storage::IndexPage;

use super::Member;
use crate::buckets::Kind;
use crate::cluster::wire::{Scan, Scanned};

impl Member {
    pub(super) async fn list(
        &self,
        ListRequest { coverage, prefix, after, limit }: ListRequest,
    ) -> Result<Listed, Refusal> {
        if !(1..=PAGE_KEYS_MAX).contains(&limit) {
            return Err(Refusal::invalid(format!("a page has 1 to {PAGE_KEYS_MAX} keys")));
        }
        let scan =
            Scan::Index { prefix: self.stored_prefix(&prefix)?, after: self.stored_key(&after)?, limit };
        let covered = self.cover(&coverage, |_| scan.clone()).await?;
        let pages = covered.answers.iter().filter_map(|(&owner, answer)| match answer {
            Ok((Scanned::Index(page), _)) => Some((owner, page)),
            Ok(_) | Err(_) => None,
        });
        let (keys, next) = merge(&Vec::from_iter(pages), &covered.witnesses(), limit);
        Ok(Listed {
            keys: keys.into_iter().map(|(key, is_sure)| (self.written_key(key), is_sure)).collect(),
            next: next.map(|it| self.written_key(it)),
            incomplete: covered.shortfall(None),
            has_registers: covered.bucket.kind == Kind::Register,
        })
    }
}

/// The first keys, each with whether all witnesses of its partition have it, and after which key to go on.
fn merge<'a>(
    pages: &[(NodeId, &'a IndexPage)],
    witnesses: &[Vec<NodeId>],
    limit: usize,
) -> (Vec<(&'a Bytes, bool)>, Option<&'a Bytes>) {
    // Of later keys some owner has not told yet.
    let horizon = pages.iter().filter_map(|(_, page)| page.next.as_ref()).min();
    let mut held = Vec::new();
    for (owner, page) in pages {
        for (key, partition) in page.keys.iter().take_while(|(key, _)| horizon.is_none_or(|it| key <= it)) {
            let witnesses = witnesses.get(usize::from(*partition)).filter(|it| it.contains(owner));
            held.extend(witnesses.map(|it| (key, it.len())));
        }
    }
    held.sort_unstable();
    let mut keys: Vec<_> =
        held.chunk_by(|a, b| a == b).map(|copies| (copies[0].0, copies.len() == copies[0].1)).collect();
    let next = if keys.len() > limit { Some(keys[limit - 1].0) } else { horizon };
    keys.truncate(limit);
    (keys, next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_ends_where_the_first_owners_page_does_and_has_nothing_of_former_owners() {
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
