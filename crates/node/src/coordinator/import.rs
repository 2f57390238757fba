//! Coordinates the import of a page of keys, for a restore or a copy of a bucket. The versions already have their dots,
//! so the coordinator need not be a replica. The page goes to each primary in one request.

use std::sync::Arc;

use chinwag_membership::NodeId;
use chinwag_protocol::wire::{Consistency, ErrorCode, ErrorResponse, RequestOptions};
use chinwag_storage::{IncomingState, KeyState, StoreKey};
use chinwag_topology::{EpochTag, QuorumShortfall};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::sync::oneshot;
use tracing::Instrument as _;

use super::error::ReplicaError;
use super::quorum::ReplicaResult;
use super::{Coordinator, TRANSFER_TIMEOUT_MS};
use crate::background::KEYS_PER_STEP;
use crate::cluster::RpcError;
use crate::cluster::view::ReplicaTarget;
use crate::cluster::wire::{PeerRequest, PeerResponse};
use crate::key_location::KeyLocation;

const STRICT_QUORUM: RequestOptions = RequestOptions {
    consistency: Consistency::Quorum,
    strict: true,
    timeout_ms: TRANSFER_TIMEOUT_MS,
    trace: None,
    staleness: false,
};

/// Imported keys of one replica group, with their states.
pub(crate) type ImportedPage = Vec<(KeyLocation, Arc<KeyState>)>;

impl Coordinator {
    /// Writes `page` to a strict quorum. The other primaries get the page later, or as hints.
    pub(crate) async fn import(self: Arc<Self>, page: ImportedPage) -> Result<(), ErrorResponse> {
        let (sender, result) = oneshot::channel();
        let context = self.context.clone();
        let task = async move {
            let mut sender = Some(sender);
            let mut respond = |result| drop(sender.take().map(|sender| sender.send(result)));
            let importing = self.replicate_page(&page, || respond(Ok(())));
            if let Some(result) = self.context.run_until_cancelled(importing).await {
                respond(result);
            }
        };
        context.tasks.spawn(task.in_current_span());
        result.await.unwrap_or_else(|_dropped| {
            Err(ErrorResponse::unknown("the node stopped before the import finished"))
        })
    }

    /// Writes `page` to all primaries. Calls `on_quorum` if the client need not wait for the primaries beyond the quorum.
    async fn replicate_page(
        &self,
        page: &ImportedPage,
        on_quorum: impl FnOnce(),
    ) -> Result<(), ErrorResponse> {
        let Some((location, _)) = page.first() else { return Ok(()) };
        self.topology.check_not_lost(location.group)?;
        let is_delete = page.iter().all(|(_, state)| state.is_deleted());
        let (view, mut quorum, mut results) = loop {
            let view = self.peers.view();
            let epoch_tag = view.epoch_tag(location.group);
            let (mut quorum, targets) = self
                .plan_write(&view, location, STRICT_QUORUM, is_delete)
                .map_err(|error| ErrorResponse { code: ErrorCode::Unknown, ..error })?;
            let mut results = FuturesUnordered::from_iter(
                targets.into_iter().map(|target| self.send_page(target, epoch_tag, page)),
            );
            while quorum.shortfall().is_some()
                && let Some(result) = results.next().await
            {
                quorum.record(result);
            }
            match quorum.shortfall() {
                None => break (view, quorum, results),
                Some(_) if self.peers.view().epoch_tag(location.group) != epoch_tag => {}
                Some(QuorumShortfall { counted, needed }) => {
                    let errors = String::from_iter(quorum.errors.iter().map(|error| format!("; {error}")));
                    let message = format!(
                        "write quorum not reached: {counted} of {needed} required replicas stored the imported keys{errors}"
                    );
                    return Err(self.with_rejection_reasons(
                        &view,
                        location,
                        ErrorResponse::unknown(message),
                    ));
                }
            }
        };
        let bytes: usize = page.iter().map(|(_, state)| state.weight()).sum();
        let memory = self.import_backlog.try_acquire_many(u32::try_from(bytes).unwrap_or(u32::MAX));
        if memory.is_ok() {
            on_quorum();
            while let Some(result) = results.next().await {
                quorum.record(result);
            }
        }
        drop(results);
        let is_missed = |primary: &NodeId| !quorum.acknowledged().any(|replica| replica == *primary);
        let missed = Vec::from_iter(view.primaries(location.group).filter(is_missed));
        if missed.is_empty() {
            return Ok(());
        }
        for keys in page.chunks(KEYS_PER_STEP) {
            let reads = keys.iter().flat_map(|(location, _)| self.replica.slow_reads(&location.key));
            self.context.prefetcher.load(reads.collect()).await;
            let store_hints =
                || keys.iter().for_each(|(location, state)| self.store_hints(location, state, &missed));
            self.context.background.run_once(store_hints).await;
        }
        Ok(())
    }

    async fn send_page(
        &self,
        target: ReplicaTarget,
        epoch_tag: EpochTag,
        page: &ImportedPage,
    ) -> ReplicaResult<()> {
        let hints: Vec<(StoreKey, _)> =
            page.iter().map(|(location, state)| (location.key.clone(), state.clone())).collect();
        let response = if target.replica == self.peers.me {
            Ok(self.replica_handler.handle_page_write(epoch_tag, &IncomingState::page(hints)).await)
        } else {
            let request = PeerRequest::DeliverHints { epoch_tag, hints };
            self.topology.replica_rpc().request_write(target.replica, &request).await
        };
        let result = response.and_then(|response| match response {
            PeerResponse::HintsStored(is_stored) if is_stored == vec![true; page.len()] => Ok(()),
            PeerResponse::HintsStored(_) => Err(RpcError::Rejected(
                "the replica rejected some keys, because its disk is overloaded or their timestamps are in the future".to_owned(),
            )),
            other => Err(RpcError::from_response(other)),
        });
        ReplicaResult { target, result: result.map_err(ReplicaError::from) }
    }
}
