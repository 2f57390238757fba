//! The dispatch of the requests that other nodes send.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use std::vec::Drain;

use bytes::Bytes;
use chinwag_membership::NodeId;
use chinwag_protocol::socket::canonical;
use chinwag_protocol::wire::WriteRequest;
use chinwag_storage::IncomingState;
use chinwag_topology::EpochTag;
use tokio::time::Instant;
use tracing::Instrument;

use super::NodeService;
use crate::cluster::gossip::PushPullOutcome;
use crate::cluster::time_sync;
use crate::cluster::wire::{PeerRequest, PeerResponse, ScanRequest};
use crate::coordinator::StalenessCounts;
use crate::coordinator::outcomes::Responder;
use crate::gate::{Deadline, QueuedRequest, REQUEST_OVERHEAD_BYTES, SLOW_DISK};
use crate::prefetch::ParkedRequest;
use crate::previous_release;
use crate::registers::state_transfer;
use crate::repair::{anti_entropy, reclamation};
use crate::reply::{ReplyBatch, ReplyHandle};
use crate::transport::inbox::ReceivedRequest;

/// A full queue of large responses delays a peer's further requests until one of those responses has waited this long.
/// The link is then slow, and small requests must pass.
const BACKPRESSURE_MAX: Duration = Duration::from_millis(250);

/// Returns the response to a refused process, unless the process needs `request` in order to be accepted later.
fn refusal(request: &PeerRequest) -> Option<PeerResponse> {
    let is_introduction = matches!(
        request,
        PeerRequest::Membership(_) | PeerRequest::SyncConfiguration { configuration: None, .. }
    );
    (!is_introduction).then(|| PeerResponse::failed("another running process has the sender's name"))
}

impl NodeService {
    /// Serves the requests of a batch for which the node has time, and rejects the others. Returns `None` if a
    /// request is malformed.
    pub(super) async fn serve_peer_requests(
        self: &Arc<Self>,
        batch: Drain<'_, ReceivedRequest>,
        mut replies: ReplyBatch<'_>,
    ) -> Option<()> {
        replies.wait_for_capacity().await;
        self.peers.rpcs_received.add(batch.len() as u64);
        let is_refused = self.peers.is_refused(&replies.stream.connection);
        for received in batch {
            let ReceivedRequest { ref frame, arrived_at, .. } = received;
            let request = replies.decode(&frame.body, previous_release::decode_peer_request)?;
            let deadline = Deadline::of_replica_request(arrived_at);
            let rejection =
                if is_refused { refusal(&request) } else { self.overload_response(&request, deadline) };
            if let Some(rejection) = rejection {
                replies.stream.send(frame.call, &rejection);
                continue;
            }
            if request.is_foreground() {
                self.context.foreground_load.record_requests(1, arrived_at);
            }
            // A forwarded put takes its turn in the gate's queue.
            if !matches!(request, PeerRequest::Coordinate(..)) {
                self.listeners.gate.simulate_peer_service().await;
                replies.stream.frames.wait_for_large_capacity(BACKPRESSURE_MAX).await;
            }
            match self.park_peer_request(&request) {
                None => self.dispatch_peer_request(request, &received, &mut replies),
                Some(parked) => self.dispatch_after_prefetch(request, received, parked, &mut replies),
            }
        }
        Some(())
    }

    /// Passes a forwarded put to the gate's queue, where the put waits like that of a client.
    fn submit_forwarded_put(
        &self,
        (put, epoch_tag, forwarder): (WriteRequest, EpochTag, NodeId),
        received: &ReceivedRequest,
        replies: &mut ReplyBatch<'_>,
    ) {
        let mut reply = defer_with_memory(
            replies,
            received,
            Deadline::new(received.arrived_at, Some(put.options.timeout_ms)),
        );
        reply.release_permit();
        let admitted = match reply.ticket.memory {
            None => Err(self.listeners.gate.reject_for_memory()),
            Some(_) if received.was_unread => self.context.stalls.check_unread(put.scope()),
            Some(_) => Ok(()),
        };
        let request = QueuedRequest::Forwarded { put, epoch_tag, forwarder, reply };
        match admitted {
            Ok(()) => self.submit(request),
            Err(error) => self.reject((request.into(), error)),
        }
    }

    /// Dispatches a request that waits for the disk, or rejects it if the node lacks the time or the memory.
    fn dispatch_after_prefetch(
        self: &Arc<Self>,
        request: PeerRequest,
        received: ReceivedRequest,
        parked: ParkedRequest,
        replies: &mut ReplyBatch<'_>,
    ) {
        let deadline = Deadline::of_replica_request(received.arrived_at);
        let mut reply = defer_with_memory(replies, &received, deadline);
        let fits = |backlog| Instant::now() + backlog <= deadline.latest_start();
        if reply.ticket.memory.is_none() || !self.context.prefetcher.request_backlog().is_some_and(fits) {
            return reply.send(&PeerResponse::failed(SLOW_DISK));
        }
        self.resume_after_prefetch(parked, deadline, move |node, is_loaded| {
            if !is_loaded {
                reply.send(&PeerResponse::failed(SLOW_DISK));
            } else if let Some(mut replies) = reply.take_batch() {
                node.dispatch_peer_request(request, &received, &mut replies);
            }
        });
    }

    /// Returns the rejection of a replica's request that cannot start in time. The number of background requests does not grow
    /// with the clients' load, so those are always served.
    fn overload_response(&self, request: &PeerRequest, deadline: Deadline) -> Option<PeerResponse> {
        let disk_backlog = match request {
            PeerRequest::Coordinate(..) | PeerRequest::Scan { scan: ScanRequest::Partition { .. }, .. } => {
                return None;
            }
            PeerRequest::Scan { .. } => self.context.prefetcher.step_backlog(),
            _ if request.is_foreground() => Duration::ZERO,
            _ => return None,
        };
        (Instant::now() + disk_backlog > deadline.latest_start())
            .then(|| PeerResponse::failed("the replica is overloaded"))
    }

    /// Serves the `request` in `received`. A read or a short query is served immediately. Other data
    /// requests are completed by the commit queue or the coordinator. Every remaining request gets its own task.
    #[expect(clippy::too_many_lines, reason = "the function is one table with a row for each request")]
    fn dispatch_peer_request(
        self: &Arc<Self>,
        request: PeerRequest,
        received: &ReceivedRequest,
        replies: &mut ReplyBatch<'_>,
    ) {
        let call = received.frame.call;
        let stream = replies.stream;
        let send = |response| stream.send(call, &response);
        let safe_times = &self.coordinator.safe_times;
        let mut reply = || replies.defer(call, Deadline::of_replica_request(received.arrived_at), None);
        match request {
            PeerRequest::Read { key, epoch_tag, options, known_hash, trace, dependencies } => {
                let dependencies = dependencies.as_ref();
                send(self.replica_handler.handle_read(
                    &key,
                    epoch_tag,
                    options,
                    dependencies,
                    known_hash,
                    trace,
                ));
            }
            PeerRequest::BoundedRead { epoch_tag, read, dependencies } => {
                send(safe_times.handle_read(epoch_tag, &read, dependencies.as_ref()));
            }
            PeerRequest::ChangedClocks(request) => send(safe_times.handle_clock_request(request)),
            PeerRequest::Write { key, epoch_tag, state, hint_for, trace } => {
                let respond = responder(reply());
                self.replica_handler.handle_write(&key, epoch_tag, &state, hint_for, trace, respond);
            }
            PeerRequest::WriteDelta { key, epoch_tag, delta, trace } => {
                self.replica_handler.handle_delta_write(&key, epoch_tag, *delta, trace, responder(reply()));
            }
            PeerRequest::Coordinate(put, epoch_tag, forwarder) => {
                self.submit_forwarded_put((put, epoch_tag, forwarder), received, replies);
            }
            PeerRequest::Register { key, epoch_tag, request } => {
                self.registers.paxos.handle_request(&key, epoch_tag, request, responder(reply()));
            }
            PeerRequest::DeliverHints { epoch_tag, hints } => {
                self.spawn_handler(reply(), async move |node| {
                    node.replica_handler.handle_page_write(epoch_tag, &IncomingState::page(hints)).await
                })
            }
            PeerRequest::Membership(bytes) => {
                self.handle_push_pull(canonical(stream.connection.remote_address()), bytes, reply())
            }
            PeerRequest::Time => self.spawn_handler(reply(), async |node| node.time_response()),
            PeerRequest::CheckWritable => self.spawn_handler(reply(), async |node| {
                node.replica_handler.write_rejection(false).unwrap_or(PeerResponse::Stored)
            }),
            PeerRequest::CompareRoots { from, epoch_tag, roots } => {
                self.spawn_handler(reply(), async move |node| {
                    anti_entropy::handle_compare_roots(&node.repair, from, epoch_tag, &roots).await
                })
            }
            PeerRequest::SyncConfiguration { version, configuration } => {
                self.topology.notice_other_cluster(canonical(stream.connection.remote_address()), &version);
                self.spawn_handler(reply(), async move |node| {
                    node.topology.handle_sync_configuration(&version, configuration).await
                });
            }
            PeerRequest::Vote { voter, after, request } => {
                self.spawn_handler_as(voter, reply(), async move |node| {
                    node.topology.vote(&after, request).await
                })
            }
            PeerRequest::ReplicaClocks { member, epoch_tag, actors } => {
                self.spawn_handler_as(member, reply(), async move |node| {
                    node.coordinator.session_tokens.handle_replica_clocks(epoch_tag, &actors).await
                })
            }
            PeerRequest::FetchRegisters { member, group, epoch_tag, after } => {
                self.spawn_handler_as(member, reply(), async move |node| {
                    state_transfer::serve(&node.registers, group, epoch_tag, after).await
                })
            }
            PeerRequest::Scan { member, epoch_tag, bucket, scan } => {
                self.spawn_handler_as(member, reply(), async move |node| {
                    node.handle_scan(epoch_tag, &bucket, scan).await
                })
            }
            PeerRequest::Reclamation { member, group, epoch_tag, query } => {
                self.spawn_handler_as(member, reply(), async move |node| {
                    reclamation::handle_query(&node.repair, group, epoch_tag, query).await
                })
            }
            PeerRequest::WatchedKeysChanged(bucket, keys) => self.spawn_handler(reply(), async move |node| {
                node.watches.wake(bucket, keys);
                PeerResponse::Stored
            }),
            PeerRequest::AbandonVersions { versions, epoch } => {
                self.spawn_handler(reply(), async move |node| {
                    node.coordinator.session_tokens.abandon(versions, epoch);
                    let stored = node.store.barrier().await;
                    stored.map_or_else(
                        |error| PeerResponse::Failed(error.to_string()),
                        |()| PeerResponse::Stored,
                    )
                })
            }
            PeerRequest::Salvage(groups) => self.spawn_handler(reply(), async move |node| {
                node.topology.accept_loss(&groups);
                PeerResponse::Stored
            }),
            PeerRequest::VoteWatermark { member, storage_id, at_startup, watermark } => {
                self.spawn_handler(reply(), async move |node| {
                    let is_behind = node.topology.handle_watermark(member, storage_id, at_startup, watermark);
                    PeerResponse::RolledBack(is_behind)
                })
            }
            PeerRequest::AccessPolicy { member, message } => {
                self.spawn_handler_as(member, reply(), async move |node| {
                    node.access.handle_exchange(&message).await
                })
            }
            PeerRequest::Staleness => self.spawn_handler(reply(), async |node| {
                PeerResponse::Staleness(node.coordinator.staleness(StalenessCounts::reads))
            }),
            PeerRequest::Acknowledgements(reads) => self
                .spawn_handler(reply(), async move |node| node.coordinator.report_acknowledgements(&reads)),
            PeerRequest::Links(check) => self.spawn_handler(reply(), async move |node| {
                PeerResponse::Links(node.peers.report_links(check).await)
            }),
            PeerRequest::InitState => send(PeerResponse::InitState(self.topology.init_state())),
            PeerRequest::LostReplicas => send(PeerResponse::LostReplicas(self.topology.lost_replicas())),
            PeerRequest::AcceptLostGroups(groups) => self.spawn_handler(reply(), async move |node| {
                node.accept_lost_groups(&groups)
                    .await
                    .map_or_else(PeerResponse::Failed, |()| PeerResponse::Stored)
            }),
            PeerRequest::HotKeys(bucket) => send(PeerResponse::HotKeys(self.own_hot_keys(bucket.as_deref()))),
            PeerRequest::Sizes => send(PeerResponse::Sizes(self.own_sizes())),
            PeerRequest::Erase { member, request } => {
                self.spawn_handler_as(member, reply(), async move |node| {
                    PeerResponse::Erased(node.erase_locally(&request).await)
                })
            }
            PeerRequest::Sync => self.spawn_handler(reply(), async |node| node.sync_locally().await),
            PeerRequest::Settings => send(PeerResponse::Settings(self.settings())),
            PeerRequest::RespReport => send(PeerResponse::RespReport(self.resp_report())),
            PeerRequest::StorageUsage => send(PeerResponse::StorageUsage(self.storage_usage())),
        }
    }

    fn time_response(&self) -> PeerResponse {
        PeerResponse::Time(time_sync::time_response(&self.context.cluster_time, &self.peers))
    }

    /// Runs `handler` in a task of its own, and sends its response unless the node stops first.
    fn spawn_handler<F: Future<Output = PeerResponse> + Send + 'static>(
        self: &Arc<Self>,
        reply: ReplyHandle,
        handler: impl FnOnce(Arc<Self>) -> F,
    ) {
        let response = handler(self.clone());
        let context = self.context.clone();
        let task = async move {
            if let Some(response) = context.run_until_cancelled(response).await {
                reply.send(&response);
            }
        };
        self.context.tasks.spawn(task.in_current_span());
    }

    /// Like [`Self::spawn_handler`], but rejects the request unless this node is `addressee`. Another node
    /// may have had this node's address before.
    fn spawn_handler_as<F: Future<Output = PeerResponse> + Send + 'static>(
        self: &Arc<Self>,
        addressee: NodeId,
        reply: ReplyHandle,
        handler: impl FnOnce(Arc<Self>) -> F,
    ) {
        if addressee == self.peers.me {
            self.spawn_handler(reply, handler);
        } else {
            self.spawn_handler(reply, async |_| {
                PeerResponse::failed("the request was addressed to a different node")
            });
        }
    }

    /// Coordinates a put on behalf of a peer, after any wait for the disk.
    pub(super) fn handle_forwarded_put(
        self: &Arc<Self>,
        put: WriteRequest,
        epoch_tag: EpochTag,
        forwarder: NodeId,
        reply: ReplyHandle,
    ) {
        let parked = self.park_by_name(put.bucket.as_deref(), &put.key);
        self.start_after_prefetch(parked, reply.ticket.deadline, move |node, started| match started {
            Ok(()) => node.coordinate_for_peer(put, epoch_tag, forwarder, reply),
            Err(error) => reply.send(&PeerResponse::Coordinated(Err(error))),
        });
    }

    /// Coordinates a put if its forwarder has the same configuration.
    fn coordinate_for_peer(
        &self,
        put: WriteRequest,
        epoch_tag: EpochTag,
        forwarder: NodeId,
        reply: ReplyHandle,
    ) {
        let view = self.peers.view();
        let location = view.locate(put.bucket.as_deref(), &put.key);
        let epoch_matches = location.is_ok_and(|location| view.epoch_tag(location.group) == epoch_tag);
        match self.replica_handler.write_rejection(put.is_delete()) {
            _ if !epoch_matches => reply.send(&PeerResponse::EpochMismatch),
            Some(rejection) => reply.send(&rejection),
            None => self.coordinator.put(put, Responder::Peer { reply, forwarder }),
        }
    }

    /// Serves a membership push/pull in a task of its own. A malformed message closes the connection.
    fn handle_push_pull(self: &Arc<Self>, from: SocketAddr, bytes: Bytes, reply: ReplyHandle) {
        let this = self.clone();
        let task = async move {
            match this.peers.handle_push_pull(from, bytes).await {
                PushPullOutcome::Reply(bytes) => reply.send(&PeerResponse::Membership(bytes)),
                PushPullOutcome::NoReply => {
                    reply.send(&PeerResponse::failed(
                        "the node is shutting down or has rejected the membership exchange",
                    ));
                }
                PushPullOutcome::Malformed => reply.close_for_protocol_error(),
            }
        };
        self.context.tasks.spawn(task.in_current_span());
    }
}

/// Returns the handle for a request that has to wait. Its ticket has no memory if the peer's connection has none left.
fn defer_with_memory(
    replies: &mut ReplyBatch<'_>,
    received: &ReceivedRequest,
    deadline: Deadline,
) -> ReplyHandle {
    let memory = replies.stream.memory.try_reserve(REQUEST_OVERHEAD_BYTES + received.frame.body.len());
    replies.defer(received.frame.call, deadline, memory)
}

/// Returns a callback that sends its argument as the response to a peer.
fn responder(reply: ReplyHandle) -> impl FnOnce(PeerResponse) + Send + 'static {
    move |response| reply.send(&response)
}
