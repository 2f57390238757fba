//! Frees the bytes of removed values while a replica is missing: those of expired values in records and hints, and those
//! of deleted values in hints. A majority of a key's primaries must confirm an expiry, so that no single node decides it.
//!
//! While all replicas work, [reclamation](super::reclamation) removes whole versions, and hints are delivered. This task
//! then has nothing to do.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_merkle::ReplicaGroup;
use chinwag_storage::{BucketId, HintBacklog, StoreHintError, WriteError};
use futures_util::future::join;
use futures_util::stream::{self, FuturesUnordered, StreamExt as _};
use tokio::time::{sleep, timeout};

use super::RepairService;
use super::exchange::ExchangeSize;
use super::hints::Hint;
use super::reclamation::{INTERVAL, horizon_ms};
use crate::background::{KEYS_PER_PAGE, KEYS_PER_STEP};
use crate::buckets::bucket_id;
use crate::cluster::PEER_TIMEOUT;

/// While all primaries are reachable, reclamation has this many milliseconds to remove an expired version with one write
/// instead of two. A replica that is slow or full can delay reclamation for longer.
const RECLAMATION_GRACE_MS: u64 = 60_000;
/// The average rate at which hints are read in vain.
const HINT_BYTES_PER_SECOND: u64 = 1 << 20;
/// Reading this many bytes of hints is not in vain if it frees one byte.
const READ_BYTES_PER_FREED_BYTE: u64 = 8;
/// A hint that expires within this many milliseconds counts as freed, so that the next pass follows soon.
const LOOKAHEAD_MS: u64 = 30_000;

/// Frees removed values until the node stops.
pub(crate) async fn run(repair: Arc<RepairService>) {
    repair.context.run_until_cancelled(join(free_in_records(&repair), free_in_hints(&repair))).await;
}

async fn free_in_records(repair: &RepairService) {
    loop {
        sleep(INTERVAL).await;
        let view = repair.peers.view();
        let has_fixed_expiry = |id| {
            view.configuration
                .buckets()
                .iter()
                .any(|bucket| !bucket.kind.is_typed() && bucket_id(bucket) == id)
        };
        let horizon_ms = horizon_ms(repair);
        let overdue =
            repair.store.buckets_with_expired_values(horizon_ms.saturating_sub(RECLAMATION_GRACE_MS));
        let mut due = repair.store.buckets_with_expired_values(horizon_ms);
        due.retain(|pair @ &(group, bucket)| {
            let can_wait =
                repair.all_other_primaries(&view, group).is_some() && overdue.binary_search(pair).is_err();
            !can_wait && has_fixed_expiry(bucket)
        });
        let free = |(group, bucket)| async move {
            if let Err(error) = free_in_bucket(repair, group, bucket).await {
                tracing::debug!(%error, "failed to free expired values");
            }
        };
        stream::iter(due).for_each_concurrent(ExchangeSize::Large.concurrency(), free).await;
    }
}

pub(super) async fn free_in_bucket(
    repair: &RepairService,
    group: ReplicaGroup,
    bucket: BucketId,
) -> Result<(), WriteError> {
    let Some(horizon_ms) = confirmed_horizon_ms(repair, group).await else { return Ok(()) };
    while repair.step(|| repair.store.free_expired_values(group, bucket, KEYS_PER_STEP, horizon_ms)).await? {}
    Ok(())
}

/// Reads the hints that cannot be delivered, in passes. Hints have no time index, because their quota bounds a pass.
async fn free_in_hints(repair: &RepairService) {
    loop {
        let mut pause = INTERVAL;
        for HintBacklog { target, bytes, .. } in repair.store.backlogs() {
            if repair.accepts_hints(&repair.peers.view(), NodeId(target)) {
                continue;
            }
            let freed = shrink_hints(repair, target).await;
            let freed = freed
                .inspect_err(|error| tracing::debug!(%error, "failed to free the removed values of hints"));
            let wasted_bytes = bytes.saturating_sub(READ_BYTES_PER_FREED_BYTE * freed.unwrap_or(0));
            pause += Duration::from_secs(wasted_bytes / HINT_BYTES_PER_SECOND);
        }
        sleep(pause).await;
    }
}

/// Makes one pass over the hints for `target`, and returns the number of bytes that were freed or will expire soon.
async fn shrink_hints(repair: &RepairService, target: u64) -> Result<u64, StoreHintError> {
    let store = &repair.store;
    let mut horizons_ms = BTreeMap::new();
    let mut freed_bytes = 0;
    let mut after = None;
    loop {
        let page = repair.step(|| store.hints(target, after.as_ref(), KEYS_PER_PAGE)).await;
        let mut page = page.map_err(WriteError::from)?;
        page.states.retain(|(_, hint)| hint.value_bytes() > 0);
        let own_horizon_ms = horizon_ms(repair);
        for (key, _) in page.states.iter().filter(|(_, hint)| !hint.expired_dots(own_horizon_ms).is_empty()) {
            let group = store.group_of(key);
            if let Entry::Vacant(entry) = horizons_ms.entry(group) {
                entry.insert(confirmed_horizon_ms(repair, group).await);
            }
        }
        let expires_soon = |(_, hint): &&Hint| {
            hint.dead_since_ms()
                .is_some_and(|end_ms| own_horizon_ms < end_ms && end_ms <= own_horizon_ms + LOOKAHEAD_MS)
        };
        freed_bytes +=
            page.states.iter().filter(expires_soon).map(|(_, hint)| hint.value_bytes() as u64).sum::<u64>();
        let shrink = |(key, hint): &Hint| {
            let horizon_ms = horizons_ms.get(&store.group_of(key)).copied().flatten();
            store.shrink_hint(target, key, hint, horizon_ms).map(|bytes| freed_bytes += bytes as u64)
        };
        repair.context.background.try_for_each(&page.states, shrink).await?;
        after = page.next;
        if after.is_none() {
            return Ok(freed_bytes);
        }
    }
}

/// Returns a time that has passed for this node and for a majority of the primaries of `group`, in milliseconds since
/// 1970. Returns `None` if too few primaries confirm the time.
async fn confirmed_horizon_ms(repair: &RepairService, group: ReplicaGroup) -> Option<u64> {
    let view = &*repair.peers.view();
    let horizon_ms = horizon_ms(repair);
    if horizon_ms == 0 {
        return None;
    }
    let confirms = |node| async move {
        let request = repair.topology.replica_rpc().confirm_expiry(
            node,
            group,
            view.epoch_tag(group),
            horizon_ms,
            Vec::new(),
        );
        node == repair.peers.me || view.is_reachable(node) && request.await.is_ok()
    };
    let primaries = view.placement(group).read_replicas();
    let majority = primaries.len() / 2 + 1;
    let responses = FuturesUnordered::from_iter(primaries.iter().copied().map(confirms));
    let confirmations = responses.filter(|&is_confirmed| ready(is_confirmed)).take(majority).count();
    (timeout(PEER_TIMEOUT, confirmations).await == Ok(majority)).then_some(horizon_ms)
}
