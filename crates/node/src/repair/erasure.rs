//! One member's share of an erasure, which removes from all files the values that were deleted or replaced, or had expired, before
//! the erasure began. [`ErasureStep`](chinwag_protocol::erasure::ErasureStep) describes the steps.
//!
//! A repair makes every replica see every acknowledged change, because the coordinator of a put is a replica and is part of the
//! put's quorum. From then on, the replica clocks reject the replaced versions. Only the requests that began earlier can still carry
//! such a version into a hint.

use std::ops::Range;
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_merkle::{Cutoff, ReplicaGroup};
use chinwag_protocol::wire::{ErrorResponse, RepairReport};
use chinwag_storage::{BucketId, ErasureStatus, HintBacklog, TypedKey, WriteError};
use tokio::time::sleep;

use super::anti_entropy::{check_reachable, reconcile};
use super::reclamation::{horizon_ms, reclaim_group};
use super::removed_values::free_in_bucket;
use super::{RepairService, deleted_buckets, hints, scrubber};
use crate::background::KEYS_PER_PAGE;
use crate::buckets::bucket_id;

/// The pause before an unfinished piece of work is checked or tried again.
pub(crate) const PAUSE: Duration = Duration::from_millis(250);
/// The most attempts at work that waits for other nodes.
const ATTEMPTS_MAX: usize = 40;

/// The steps of an erasure that concern the store and the other replicas.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Eraser<'a> {
    pub(crate) repair: &'a RepairService,
}

impl Eraser<'_> {
    /// Fails unless this node has the configuration of `epoch`, and stores exactly the partitions that it owns.
    pub(crate) fn check_configuration(self, epoch: u64) -> Result<(), ErrorResponse> {
        let RepairService { peers, topology, .. } = self.repair;
        let view = peers.view();
        let problem = if view.configuration.id().epoch() != epoch {
            "the cluster's configuration has changed since the erasure began"
        } else if view.configuration.is_rebalancing()
            || !topology.own_report().incoming.is_empty()
            || !topology.outgoing_groups(&view).is_empty()
            || !topology.pending_acceptors().is_empty()
        {
            "partitions are being copied between nodes"
        } else {
            return Ok(());
        };
        Err(ErrorResponse::unavailable(problem))
    }

    /// Waits until no replica can still consider a value alive that expired by `time_ms`.
    pub(crate) async fn wait_until_past(self, time_ms: u64) -> Result<(), ErrorResponse> {
        for _ in 0..ATTEMPTS_MAX {
            if time_ms <= horizon_ms(self.repair) {
                return Ok(());
            }
            sleep(PAUSE).await;
        }
        Err(ErrorResponse::unavailable("the node does not agree with its peers on the time"))
    }

    /// Delivers hints until each target has had none for a moment. A hint is never dropped.
    pub(crate) async fn deliver_hints(self) -> Result<(), ErrorResponse> {
        let store = &self.repair.store;
        let mut waiting = store.backlogs();
        for _ in 0..ATTEMPTS_MAX {
            let mut remaining = Vec::new();
            for HintBacklog { target, .. } in waiting {
                hints::deliver_all(self.repair, NodeId(target), &mut None).await;
                remaining.extend(store.backlogs().into_iter().find(|backlog| backlog.target == target));
            }
            if remaining.is_empty() {
                return Ok(());
            }
            waiting = remaining;
            sleep(PAUSE).await;
        }
        let view = self.repair.peers.view();
        let targets =
            Vec::from_iter(waiting.iter().map(|backlog| view.name(NodeId(backlog.target)))).join(", ");
        Err(ErrorResponse::unavailable(format!("the node cannot deliver its hints for {targets}")))
    }

    /// Compares `partitions` with all of their other replicas, and exchanges the keys that differ.
    pub(crate) async fn repair(self, partitions: &Range<u32>) -> Result<(), ErrorResponse> {
        scrubber::rebuild_dirty_leaves(self.repair).await.map_err(unavailable)?;
        let view = self.repair.peers.view();
        for (&peer, shared) in view.shared_groups() {
            let groups =
                Vec::from_iter(shared.iter().copied().filter(|it| partitions.contains(&it.partition.into())));
            if groups.is_empty() {
                continue;
            }
            let failed =
                |reason| unavailable(format!("the node cannot repair with {}: {reason}", view.name(peer)));
            let mut completed = Vec::new();
            let repairing = async {
                check_reachable(self.repair, peer).await?;
                reconcile(
                    self.repair,
                    peer,
                    Cutoff::NONE,
                    &groups,
                    &mut RepairReport::default(),
                    &mut completed,
                )
                .await
            };
            repairing.await.map_err(|error| failed(error.to_string()))?;
            if let Some(group) = groups.iter().find(|group| !completed.contains(group)) {
                return Err(failed(format!(
                    "a Merkle tree of partition {} is being rebuilt",
                    group.partition
                )));
            }
        }
        Ok(())
    }

    /// Removes the records of deleted buckets, the hidden values of typed keys, and the values that have expired by `time_ms`.
    pub(crate) async fn remove_records(
        self,
        partitions: &Range<u32>,
        time_ms: u64,
    ) -> Result<(), ErrorResponse> {
        let view = self.repair.peers.view();
        if partitions.start == 0 {
            for bucket in view.configuration.deleted_buckets() {
                deleted_buckets::purge(self.repair, bucket).await.map_err(unavailable)?;
            }
        }
        let typed =
            Vec::from_iter(view.configuration.buckets().iter().filter(|bucket| bucket.kind.is_typed()));
        for bucket in &typed {
            let class = bucket.class(view.configuration.parameters());
            for partition in partitions.clone().filter_map(|partition| partition.try_into().ok()) {
                self.drop_losers(ReplicaGroup { partition, class }, bucket_id(bucket))
                    .await
                    .map_err(unavailable)?;
            }
        }
        self.remove_expired(partitions, time_ms, |id| typed.iter().any(|bucket| bucket_id(bucket) == id))
            .await
    }

    /// Drops the values of typed keys that have lost against a concurrent write, and that no reader sees.
    async fn drop_losers(self, group: ReplicaGroup, bucket: BucketId) -> Result<(), WriteError> {
        let RepairService { store, context, .. } = self.repair;
        let mut after = None;
        loop {
            let page = self
                .repair
                .step(|| store.partition_page(group, bucket, after.as_ref(), KEYS_PER_PAGE))
                .await?;
            let now_ms = context.cluster_time.now_ms();
            let drop_losers = |(key, state): &(_, std::sync::Arc<_>)| {
                if TypedKey::has_losers(state, now_ms) {
                    store.compact_typed(key, context.cluster_time.now_ms())
                } else {
                    Ok(())
                }
            };
            context.background.try_for_each(&page.states, drop_losers).await?;
            after = page.next;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Removes the values that have expired by `time_ms`. Only all replicas together can remove those of a typed bucket.
    async fn remove_expired(
        self,
        partitions: &Range<u32>,
        time_ms: u64,
        is_typed: impl Fn(BucketId) -> bool,
    ) -> Result<(), ErrorResponse> {
        for attempt in 0..ATTEMPTS_MAX {
            let mut due = self.repair.store.buckets_with_expired_values(time_ms);
            due.retain(|(group, _)| partitions.contains(&group.partition.into()));
            if due.is_empty() {
                return Ok(());
            }
            // The store learns that nothing is left only from a further pass.
            if attempt > 1 {
                sleep(PAUSE).await;
                self.repair(partitions).await?;
            }
            for (group, bucket) in due {
                if is_typed(bucket) {
                    reclaim_group(self.repair, group).await.map_err(unavailable)?;
                } else {
                    free_in_bucket(self.repair, group, bucket).await.map_err(unavailable)?;
                }
            }
        }
        Err(ErrorResponse::unavailable("the other replicas do not confirm that some values have expired"))
    }

    /// Has the store rewrite its files. Returns the next part and the finished percentage.
    pub(crate) async fn rewrite_files(
        self,
        is_first_part: bool,
    ) -> Result<(Option<u32>, u32), ErrorResponse> {
        if is_first_part {
            self.repair.store.start_erasure();
        }
        sleep(PAUSE).await;
        match self.repair.store.erasure_status() {
            ErasureStatus::Running(percent) => Ok((Some(1), percent)),
            ErasureStatus::Finished => Ok((None, 100)),
            ErasureStatus::Failed(reason) => Err(ErrorResponse::unavailable(reason)),
        }
    }
}

fn unavailable(reason: impl ToString) -> ErrorResponse {
    ErrorResponse::unavailable(reason.to_string())
}
