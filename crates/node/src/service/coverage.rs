//! A question to all owners of a bucket, and whether enough of them have answered for every partition. Riak calls it a coverage query.
//! Refuses to count a copy that is still being filled.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chinwag_membership::chain::{Fence, Placement};
use chinwag_membership::{KeySpace, NodeId};
use chinwag_merkle::TreeId;
use chinwag_protocol::listing::{Coverage, PAGE_KEYS_MAX};
use chinwag_protocol::wire::{Consistency, Refusal};
use chinwag_storage::BucketId;
use futures_util::future::join_all;
use tokio::time::timeout;

use super::Member;
use crate::buckets::{Bucket, Kind};
use crate::cluster::view::View;
use crate::cluster::wire::{MemberResponse, Scan, Scanned};
use crate::place::{needed, tree_of};

/// What the owners of a bucket said.
pub(super) struct Covered {
    view: Arc<View>,
    pub(super) bucket: Arc<Bucket>,
    /// How many of each partition must have answered.
    level: usize,
    /// Each with the partitions that it does not vouch for.
    pub(super) answers: BTreeMap<NodeId, Result<(Scanned, Vec<u16>), String>>,
}

impl Covered {
    /// For each partition, the owners whose answers count.
    pub(super) fn witnesses(&self) -> Vec<Vec<NodeId>> {
        placements(&self.view, &self.bucket).map(|(tree, it)| self.witnesses_of(tree, it).collect()).collect()
    }

    fn witnesses_of(&self, tree: TreeId, placement: &Placement) -> impl Iterator<Item = NodeId> {
        placement.readers().iter().copied().filter(move |owner| match self.answers.get(owner) {
            Some(Ok((_, lacks))) => lacks.binary_search(&tree.partition).is_err(),
            Some(Err(_)) | None => false,
        })
    }

    /// Why these are too few in some partition, or in the `only` one that matters.
    pub(super) fn shortfall(&self, only: Option<u16>) -> Option<String> {
        let short = placements(&self.view, &self.bucket).filter(|&(tree, placement)| {
            only.is_none_or(|it| it == tree.partition)
                && self.witnesses_of(tree, placement).count() < placement.read_quorum(self.level).needed
        });
        let reasons = self.answers.iter().filter_map(|(&owner, answer)| match answer {
            Ok((_, lacks)) if lacks.is_empty() => None,
            Ok(_) => Some(format!("; {} has just started, or is being filled", self.view.name(owner))),
            Err(reason) => Some(format!("; {}: {reason}", self.view.name(owner))),
        });
        let count = short.count();
        (count > 0).then(|| {
            format!(
                "{} of the owners must answer, and fewer did for {count} of the partitions{}",
                self.level,
                String::from_iter(reasons)
            )
        })
    }
}

/// Who owns each partition of a bucket, in ring order.
pub(super) fn placements<'a>(
    view: &'a View,
    bucket: &Bucket,
) -> impl Iterator<Item = (TreeId, &'a Placement)> {
    let n = bucket.copies(view.configuration.founding().n).get();
    view.configuration.placements().filter(move |(slot, _)| slot.n == n).map(|(slot, it)| (tree_of(slot), it))
}

impl Member {
    /// Asks each owner that reads go to.
    pub(super) async fn cover(
        &self,
        coverage: &Coverage,
        scan: impl Fn(NodeId) -> Scan,
    ) -> Result<Covered, Refusal> {
        let view = self.cluster.view();
        let bucket = view.buckets()?.bucket(coverage.bucket.as_deref())?.clone();
        let consistency =
            if bucket.kind == Kind::Register { Consistency::Quorum } else { coverage.consistency };
        let level = needed(consistency, bucket.copies(self.config.founding.n).get(), &bucket.name)?;
        let owners: BTreeSet<NodeId> =
            placements(&view, &bucket).flat_map(|(_, it)| it.readers().iter().copied()).collect();
        let patience = Duration::from_millis(coverage.timeout_ms.into());
        let asked = owners
            .iter()
            .map(|&owner| timeout(patience, self.scan_at(&view, owner, &bucket.name, scan(owner))));
        let answers = join_all(asked)
            .await
            .into_iter()
            .map(|it| it.unwrap_or_else(|_| Err("no answer in time".to_owned())));
        Ok(Covered { answers: owners.into_iter().zip(answers).collect(), view, bucket, level })
    }

    async fn scan_at(
        &self,
        view: &View,
        owner: NodeId,
        bucket: &str,
        scan: Scan,
    ) -> Result<(Scanned, Vec<u16>), String> {
        if owner == self.cluster.me {
            self.scan_here(view, bucket, scan).await
        } else if view.is_reachable(owner) && self.cluster.way_to(view, owner).is_some() {
            let fence = view.configuration.version().fence();
            self.cluster.scan(owner, fence, bucket.to_owned(), scan).await.map_err(|error| error.to_string())
        } else {
            Err("it cannot be reached".to_owned())
        }
    }

    pub(super) async fn answer_scan(&self, fence: Fence, bucket: &str, scan: Scan) -> MemberResponse {
        let view = self.cluster.view();
        if fence != view.configuration.version().fence() {
            return MemberResponse::OtherEpoch;
        }
        match self.scan_here(&view, bucket, scan).await {
            Ok((scanned, lacks)) => MemberResponse::Scanned(Box::new(scanned), lacks),
            Err(reason) => MemberResponse::Failed(reason),
        }
    }

    async fn scan_here(&self, view: &View, bucket: &str, scan: Scan) -> Result<(Scanned, Vec<u16>), String> {
        let bucket = view.buckets().and_then(|it| it.bucket(Some(bucket))).map_err(|it| it.message)?;
        let is_complete = |tree| match bucket.kind {
            Kind::Register => self.cluster.has_all_votes(tree, view.fence(tree)),
            Kind::Siblings | Kind::Lww => {
                view.is_owner(tree, self.cluster.me) && self.cluster.is_complete(view, tree, true) == Ok(true)
            }
        };
        let lacks = placements(view, bucket)
            .filter(|(tree, it)| it.readers().contains(&self.cluster.me) && !is_complete(*tree));
        let (lacks, id) = (lacks.map(|(tree, _)| tree.partition).collect(), BucketId::of(&bucket.name));
        let scanned = match scan {
            Scan::Index { prefix, after, limit } => {
                let page = self.store.list(id, &prefix, &after, limit.min(PAGE_KEYS_MAX), self.ambient.now());
                Scanned::Index(page.map_err(|error| error.to_string())?)
            }
            Scan::Journal { keys, after, reader } => {
                let excerpt = self
                    .watches
                    .read(id, &keys, after, view.members.contains_key(&reader).then_some(reader))
                    .map_err(|error| error.to_string())?;
                // An offset that a crash takes back would make its watcher begin anew.
                self.replica.until_durable(self.store.barrier()).await?;
                Scanned::Journal(excerpt)
            }
        };
        Ok((scanned, lacks))
    }

    /// A prefix as it is stored.
    pub(super) fn stored_prefix(&self, prefix: &Bytes) -> Result<Bytes, Refusal> {
        if self.config.founding.key_space == KeySpace::Integers && !prefix.is_empty() {
            return Err(Refusal::invalid("this cluster's keys are integers, which have no prefix"));
        }
        self.stored_key(prefix)
    }

    /// A key as it is stored; empty if none is given.
    pub(super) fn stored_key(&self, key: &Bytes) -> Result<Bytes, Refusal> {
        let stored = if key.is_empty() {
            Ok(Vec::new())
        } else {
            self.config.founding.key_space.parse(key).map(Vec::from)
        };
        stored.map(Bytes::from).map_err(|error| Refusal::invalid(error.to_string()))
    }

    /// A key as clients write it.
    pub(super) fn written_key(&self, key: &Bytes) -> Bytes {
        match self.config.founding.key_space {
            KeySpace::Bytes => key.clone(),
            KeySpace::Integers => KeySpace::Integers.display(key).into(),
        }
    }
}
