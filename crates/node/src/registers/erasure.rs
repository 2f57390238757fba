//! The part of an [erasure](chinwag_protocol::erasure) that concerns registers. A change needs only a majority, and no background work
//! updates the other acceptors, so one of them can keep a replaced value for ever.

use chinwag_consensus::register::{RegisterOperation, RegisterOutcome, RegisterRecord, accepted_value};
use chinwag_merkle::ReplicaGroup;
use chinwag_protocol::wire::{ErrorCode, ErrorResponse};
use chinwag_storage::{ReadError, RegisterKey};
use futures_util::future::try_join_all;

use super::RegisterService;
use super::requests::no_majority;
use crate::cluster_time::DISAGREEMENT_MAX_MS;

/// The most rounds for one register. A majority can decide a round without this node's acceptor.
const ROUNDS_MAX: usize = 5;
/// The number of registers that are updated concurrently.
const CONCURRENT_MAX: usize = 32;

impl RegisterService {
    /// Replaces this node's votes in `partitions` that hold a value which was replaced or had expired by `time_ms`, in milliseconds
    /// since 1970.
    pub(crate) async fn update_votes(
        &self,
        partitions: impl Fn(u16) -> bool,
        time_ms: u64,
    ) -> Result<(), ErrorResponse> {
        let groups = self.acceptor.stored_groups().await.map_err(unreadable)?;
        for group in groups.into_iter().filter(|group| partitions(group.partition)) {
            self.update_group(group, time_ms).await?;
        }
        Ok(())
    }

    async fn update_group(&self, group: ReplicaGroup, time_ms: u64) -> Result<(), ErrorResponse> {
        let mut after = None;
        loop {
            let read = || self.acceptor.tables.records::<RegisterRecord>(group, after.clone());
            let page = self.context.background.run(read).await.map_err(unreadable)?;
            let is_acceptor = self.peers.view().placement(group).read_replicas().contains(&self.peers.me);
            if page.is_damaged || !is_acceptor && !page.records.is_empty() {
                let partition = group.partition;
                return Err(ErrorResponse::unavailable(format!(
                    "the node has corrupt or obsolete votes in partition {partition}"
                )));
            }
            for records in page.records.chunks(CONCURRENT_MAX) {
                try_join_all(records.iter().map(|(key, record)| self.update_vote(key, record, time_ms)))
                    .await?;
            }
            after = page.next;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Runs rounds until `old`, this node's record of `key`, is current or was replaced.
    async fn update_vote(
        &self,
        key: &RegisterKey,
        old: &RegisterRecord,
        time_ms: u64,
    ) -> Result<(), ErrorResponse> {
        // The ids of operations follow cluster time, which may have been set back since.
        let until_us = (time_ms + DISAGREEMENT_MAX_MS + self.context.cluster_time.high_water().setback_ms)
            .saturating_mul(1000);
        let has_replies =
            |record: &RegisterRecord| record.accepted().is_some_and(|state| state.has_replies(until_us));
        let has_expired = |record: &RegisterRecord| {
            accepted_value(record)
                .and_then(|value| value.expires_at_ms)
                .is_some_and(|end_ms| end_ms <= time_ms)
        };
        let is_clean = |record: &RegisterRecord| !has_replies(record) && !has_expired(record);
        let value = accepted_value(old);
        if is_clean(old) && (value.is_none() || value == self.export(key.clone()).await?) {
            return Ok(());
        }
        for _ in 0..ROUNDS_MAX {
            let Some(RegisterOutcome::Found(found)) =
                self.paxos.transfer(key.clone(), RegisterOperation::ForgetReplies(until_us)).await
            else {
                return Err(no_majority(ErrorCode::Unavailable));
            };
            let read = || self.acceptor.tables.get::<RegisterRecord>(key);
            let new = self.context.prefetcher.run(read).await.map_err(unreadable)?;
            // Any proposal that is accepted now includes all changes from before the erasure.
            let is_current = |new: &RegisterRecord| new.accepted() != old.accepted() || value == found;
            if new.is_none_or(|new| is_current(&new) && is_clean(&new)) {
                return Ok(());
            }
        }
        Err(ErrorResponse::unavailable("the node's acceptor does not take part in the rounds of a register"))
    }
}

fn unreadable(error: ReadError) -> ErrorResponse {
    ErrorResponse::unavailable(error.to_string())
}
