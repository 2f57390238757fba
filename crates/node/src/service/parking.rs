//! Parks the requests on single keys that need a slow disk.
//!
//! A request is parked before its dispatch. Its deadline, its epoch and the stall rule are therefore checked after the wait.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chinwag_protocol::wire::{ErrorResponse, PutRequest, Request};
use chinwag_storage::EngineRead;
use tokio::time::{Instant, timeout_at};
use tracing::Instrument as _;

use super::NodeService;
use crate::cluster::wire::{BoundedRead, PeerRequest};
use crate::context::BACKLOG_MAX;
use crate::key_location::KeyLocation;
use crate::prefetch::ParkedRequest;
use crate::transport::admission::QueuePosition;

impl NodeService {
    pub(super) fn park_client_request(&self, request: &Request) -> Option<ParkedRequest> {
        match request {
            _ if !self.context.prefetcher.is_active() => None,
            Request::Get { bucket, key, .. } | Request::Put(PutRequest { bucket, key, .. }) => {
                self.park_by_name(bucket.as_deref(), key)
            }
            _ => None,
        }
    }

    pub(super) fn park_peer_request(&self, request: &PeerRequest) -> Option<ParkedRequest> {
        let prefetcher = &self.context.prefetcher;
        match request {
            _ if !prefetcher.is_active() => None,
            PeerRequest::Read { key, .. }
            | PeerRequest::SessionRead { key, .. }
            | PeerRequest::BoundedRead { read: BoundedRead { key, .. }, .. }
            | PeerRequest::BoundedSessionRead { read: BoundedRead { key, .. }, .. }
            | PeerRequest::Write { key, .. }
            | PeerRequest::WriteDelta { key, .. } => prefetcher.park(&key.key, self.store.slow_reads(key)),
            PeerRequest::Register { key, .. } => self.registers.acceptor.park(key),
            PeerRequest::Coordinate(put, ..) => self.park_by_name(put.bucket.as_deref(), &put.key),
            _ => None,
        }
    }

    fn park_by_name(&self, bucket: Option<&str>, key: &Bytes) -> Option<ParkedRequest> {
        let location = self.peers.view().locate(bucket, key).ok()?;
        self.context.prefetcher.park(&location.key.key, self.slow_reads(&location))
    }

    /// Returns the reads for which this node may have to wait when it coordinates a request.
    pub(super) fn slow_reads(&self, KeyLocation { group, key, .. }: &KeyLocation) -> Vec<EngineRead> {
        if self.peers.view().is_primary(*group, self.peers.me) {
            self.store.slow_reads(key)
        } else {
            Vec::new()
        }
    }

    /// Calls `resume` once the request can be dispatched, or with an error if the disk cannot serve the request in time.
    /// `timeout_ms` is `None` for a replica request.
    pub(super) fn resume_after_prefetch(
        self: &Arc<Self>,
        parked: ParkedRequest,
        arrived_at: Instant,
        timeout_ms: Option<u32>,
        resume: impl FnOnce(&Arc<Self>, Result<(), ErrorResponse>) + Send + 'static,
    ) {
        let admission = &self.listeners.admission;
        let is_admitted = self.context.prefetcher.request_backlog().is_some_and(|disk_backlog| {
            admission
                .admits(timeout_ms, QueuePosition { waited: arrived_at.elapsed(), ahead: 0, disk_backlog })
        });
        if !is_admitted {
            return resume(self, Err(admission.reject_for_disk(timeout_ms.is_some())));
        }
        // The rest of the timeout is left for the replicas, or for the rejection to reach the client.
        let deadline =
            arrived_at + timeout_ms.map_or(BACKLOG_MAX, |ms| Duration::from_millis(ms.into()) * 3 / 4);
        let this = self.clone();
        let task = async move {
            if let Some(waited) = this.context.run_until_cancelled(timeout_at(deadline, parked.wait())).await
            {
                resume(
                    &this,
                    waited.map_err(|_elapsed| this.listeners.admission.reject_for_disk(timeout_ms.is_some())),
                );
            }
        };
        self.context.tasks.spawn(task.in_current_span());
    }
}
