//! Parks the requests on single keys that need a slow disk.
//!
//! A request is parked before its dispatch. Its deadline, its epoch and the stall rule are therefore checked after the wait.

use std::sync::Arc;

use bytes::Bytes;
use chinwag_protocol::wire::{ErrorResponse, Request};
use chinwag_storage::EngineRead;
use tokio::time::timeout_at;
use tracing::Instrument as _;

use super::NodeService;
use crate::cluster::wire::{BoundedRead, PeerRequest};
use crate::gate::Deadline;
use crate::key_location::KeyLocation;
use crate::prefetch::ParkedRequest;

impl NodeService {
    pub(super) fn park_client_request(&self, request: &Request) -> Option<ParkedRequest> {
        let Request::Key(request) = request else { return None };
        let (bucket, key) = request.target();
        self.park_by_name(bucket, key)
    }

    pub(super) fn park_peer_request(&self, request: &PeerRequest) -> Option<ParkedRequest> {
        let prefetcher = &self.context.prefetcher;
        match request {
            _ if !prefetcher.is_active() => None,
            PeerRequest::Read { key, .. }
            | PeerRequest::BoundedRead { read: BoundedRead { key, .. }, .. }
            | PeerRequest::Write { key, .. }
            | PeerRequest::WriteDelta { key, .. } => prefetcher.park(&key.key, self.store.slow_reads(key)),
            PeerRequest::Register { key, .. } => self.registers.acceptor.park(key),
            _ => None,
        }
    }

    pub(super) fn park_by_name(&self, bucket: Option<&str>, key: &Bytes) -> Option<ParkedRequest> {
        if !self.context.prefetcher.is_active() {
            return None;
        }
        let location =
            self.peers.view().locate(bucket, key).ok().filter(|it| !it.bucket.kind.has_registers())?;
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

    /// Calls `start` once a request that this node coordinates can start, or with an error if no time is left for the request.
    pub(super) fn start_after_prefetch(
        self: &Arc<Self>,
        parked: Option<ParkedRequest>,
        deadline: Deadline,
        start: impl FnOnce(&Arc<Self>, Result<(), ErrorResponse>) + Send + 'static,
    ) {
        let gate = &self.listeners.gate;
        let Some(parked) = parked else { return start(self, gate.check_unexpired(deadline)) };
        if !self
            .context
            .prefetcher
            .request_backlog()
            .is_some_and(|backlog| gate.admits_disk_wait(backlog, deadline))
        {
            return start(self, Err(gate.reject_for_disk()));
        }
        self.resume_after_prefetch(parked, deadline, move |node, is_loaded| {
            let gate = &node.listeners.gate;
            start(node, if is_loaded { gate.check_unexpired(deadline) } else { Err(gate.reject_for_disk()) });
        });
    }

    /// Calls `resume` with true once the request can be dispatched, or with false if the disk has not served the request in time.
    pub(super) fn resume_after_prefetch(
        self: &Arc<Self>,
        parked: ParkedRequest,
        deadline: Deadline,
        resume: impl FnOnce(&Arc<Self>, bool) + Send + 'static,
    ) {
        let this = self.clone();
        let task = async move {
            let waiting = timeout_at(deadline.latest_resume(), parked.wait());
            if let Some(waited) = this.context.run_until_cancelled(waiting).await {
                resume(&this, waited.is_ok());
            }
        };
        self.context.tasks.spawn(task.in_current_span());
    }
}
