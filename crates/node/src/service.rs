//! The request dispatcher for clients and peers. The transport has already authorized each request.
//!
//! `handlers` serves the requests of clients, and `peer` those of other nodes. `pages` serves dumps. `metrics` reports on this
//! node and `status` on the cluster, whose members it asks through `reports`. `admin` executes operators' changes. `listing`, `conflicts` and `watches`
//! cover many keys, and query all primaries through `coverage`. `bulk` exports and imports buckets. `resp` keeps
//! track of the Redis front ends. `in_process` serves the clients in this process, and `parking` lets requests wait for a slow disk.

mod admin;
mod bucket_lifecycle;
mod bulk;
mod conflicts;
mod coverage;
mod erasure;
mod handlers;
mod hot_keys;
mod in_process;
mod listing;
pub(crate) mod metrics;
mod pages;
mod parking;
mod peer;
mod rebalance_plan;
mod reports;
mod resp;
mod saved_values;
mod sizes;
mod status;
mod sync;
mod versions;
mod watches;

use std::fmt;
use std::sync::Arc;
use std::vec::Drain;

use bytes::Bytes;
use chinwag_membership::KeySpace;
use chinwag_protocol::frame::FrameReader;
use chinwag_protocol::wire::{ErrorResponse, LocateResponse, MemberInfo, Request, RingInfo, ZoneInfo};
use chinwag_storage::Store;
pub(crate) use in_process::InProcessHandler;
pub(crate) use resp::RespFrontEnds;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
pub(crate) use watches::WatchRegistry;

use crate::cluster::wire::PeerResponse;
use crate::cluster::{AccessControl, Peers, ResponseHandler, RpcError, Topology};
use crate::config::Config;
use crate::context::{NodeContext, TaskGroup};
use crate::coordinator::Coordinator;
use crate::gate::{Gate, QueuedRequest, Rejection};
use crate::registers::{RegisterService, is_paxos_tag};
use crate::repair::RepairService;
use crate::replica::{Replica, ReplicaHandler};
use crate::reply::{ClientReply, ReadRepeater, ReplyBatch, ResponseStream};
use crate::transport::endpoint::Endpoint;
use crate::transport::gossip::DatagramCounters;
use crate::transport::inbox::ReceivedRequest;
use crate::transport::serve::{StreamService, memory_deadline};

/// All components of a running node, and the listeners through which it receives requests.
pub(crate) struct NodeService {
    pub(crate) config: Arc<Config>,
    pub(crate) context: Arc<NodeContext>,
    pub(crate) store: Arc<Store>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) topology: Arc<Topology>,
    pub(crate) access: Arc<AccessControl>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) replica_handler: ReplicaHandler,
    pub(crate) coordinator: Arc<Coordinator>,
    pub(crate) registers: Arc<RegisterService>,
    pub(crate) repair: Arc<RepairService>,
    pub(crate) watches: WatchRegistry,
    pub(crate) resp: RespFrontEnds,
    pub(crate) listeners: Listeners,
    pub(crate) metric_sources: metrics::MetricSources,
}

impl fmt::Debug for NodeService {
    /// Prints only the name. A derived implementation would print pages of output and take seconds to
    /// compile.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeService").field("name", &self.config.name).finish_non_exhaustive()
    }
}

/// The node's endpoints, and the state for draining them at shutdown.
#[derive(Debug)]
pub(crate) struct Listeners {
    /// The data endpoint, for peers and clients, and the gossip endpoint.
    pub(crate) endpoints: [Endpoint; 2],
    pub(crate) gate: Arc<Gate>,
    pub(crate) datagrams: Arc<DatagramCounters>,
    /// Tracks the streams that have not been closed gracefully yet.
    pub(crate) streams: TaskGroup,
    /// Cancelled when the node stops accepting requests.
    pub(crate) closing: CancellationToken,
}

impl Listeners {
    pub(crate) fn new(
        endpoints: [Endpoint; 2],
        datagrams: Arc<DatagramCounters>,
        config: &Config,
        context: &NodeContext,
        new_tasks: impl Fn() -> TaskGroup,
    ) -> Self {
        let processor = endpoints[0].processor.clone();
        Self {
            endpoints,
            gate: Gate::new(&config.limits, new_tasks(), processor).into(),
            datagrams,
            streams: new_tasks(),
            closing: context.stop.child_token(),
        }
    }
}

impl ResponseHandler for NodeService {
    /// Passes a peer's response to the component that sent the request.
    fn handle_response(&self, tag: u64, response: Result<PeerResponse, RpcError>) {
        if is_paxos_tag(tag) {
            self.registers.paxos.handle_response(tag, response.ok());
        } else {
            self.coordinator.handle_response(tag, response);
        }
    }
}

impl StreamService for NodeService {
    fn check_peer(&self, connection: &quinn::Connection) -> Result<(), ErrorResponse> {
        self.peers.check_inbound_level(connection)
    }

    async fn dispatch_peer_batch(
        self: &Arc<Self>,
        batch: Drain<'_, ReceivedRequest>,
        replies: ReplyBatch<'_>,
    ) -> Option<()> {
        self.serve_peer_requests(batch, replies).await
    }

    fn submit_client_request(&self, request: Request, reply: ClientReply) {
        self.submit(QueuedRequest::Client(request, reply));
    }

    fn reject_client_request(&self, request: &Request, reply: ClientReply, error: ErrorResponse) {
        self.coordinator.outcomes.reject(request, reply, error);
    }

    async fn serve_exchange(
        &self,
        opening: Bytes,
        reader: FrameReader,
        stream: &ResponseStream,
    ) -> Option<()> {
        if self.peers.is_refused(&stream.connection) {
            return Some(());
        }
        self.repair.respond(&opening, reader, stream.frames.clone()).await
    }
}

impl ReadRepeater for NodeService {
    fn repeat_read(self: Arc<Self>, read: Request, bytes: usize, mut reply: ClientReply) {
        self.context.tasks.clone().spawn(async move {
            let gate = &self.listeners.gate;
            let account = match &reply {
                ClientReply::Stream(reply) => &reply.stream.memory,
                ClientReply::InProcess { .. } => &gate.in_process_memory,
            };
            let max_wait = memory_deadline(&read, reply.deadline()) - Instant::now();
            match self.context.run_until_cancelled(account.reserve(bytes, max_wait)).await {
                Some(Some(memory)) => {
                    reply.ticket().memory = Some(memory);
                    self.handle_admitted_request(read, reply);
                }
                _ => self.reject_client_request(&read, reply, gate.reject_for_memory()),
            }
        });
    }
}

impl NodeService {
    /// Returns the member list as shown to clients, sorted by name.
    pub(crate) fn member_infos(&self) -> Vec<MemberInfo> {
        let view = self.peers.view();
        let mut infos = Vec::new();
        for (node, member) in view.listed() {
            let rejects_writes = if node == self.peers.me {
                self.store.admit().err().map(|error| error.to_string())
            } else {
                self.peers.write_rejection_reason(node).map(|reason| reason.message)
            };
            infos.push(MemberInfo { rejects_writes, ..member.info.clone() });
        }
        infos.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        infos
    }

    /// Serves the requests in the gate's queue until the node stops.
    pub(crate) async fn serve_queue(self: Arc<Self>) {
        let gate = &self.listeners.gate;
        let serve = |request| match request {
            QueuedRequest::Client(request, reply) | QueuedRequest::Continued(request, reply) => {
                self.handle_admitted_request(request, reply)
            }
            QueuedRequest::Group(group, _) => {
                group
                    .decide(Ok(()))
                    .into_iter()
                    .for_each(|(request, reply)| self.handle_admitted_request(request, reply));
            }
            QueuedRequest::Forwarded { put, epoch_tag, forwarder, reply } => {
                self.handle_forwarded_put(put, epoch_tag, forwarder, reply);
            }
        };
        self.context.run_until_cancelled(gate.run(serve, |rejection| self.reject(rejection))).await;
        gate.close().into_iter().for_each(|rejection| self.reject(rejection));
    }

    /// Passes a request to the gate, on the node's thread.
    fn submit(&self, request: QueuedRequest) {
        match self.listeners.gate.submit(request) {
            Ok(()) => self.listeners.gate.wake(),
            Err(rejection) => self.reject(rejection),
        }
    }

    fn reject(&self, (request, error): Rejection) {
        match *request {
            QueuedRequest::Client(request, reply) | QueuedRequest::Continued(request, reply) => {
                self.coordinator.outcomes.reject(&request, reply, error)
            }
            QueuedRequest::Group(group, _) => {
                for (request, reply) in group.decide(Err(error.clone())) {
                    self.coordinator.outcomes.reject(&request, reply, error.clone());
                }
            }
            QueuedRequest::Forwarded { reply, .. } => reply.send(&PeerResponse::Coordinated(Err(error))),
        }
    }

    /// Handles a client request, after any wait for the disk.
    fn handle_admitted_request(self: &Arc<Self>, request: Request, reply: ClientReply) {
        let parked = self.park_client_request(&request);
        self.start_after_prefetch(parked, reply.deadline(), |node, started| match started {
            Ok(()) => node.handle_client_request(request, reply),
            Err(error) => node.coordinator.outcomes.reject(&request, reply, error),
        });
    }

    /// Fails unless this node is a member that can serve requests with the default options.
    fn check_ready(&self) -> Result<(), ErrorResponse> {
        let view = self.peers.view();
        view.buckets()?;
        // Before the first decision, a listed member cannot tell whether it has lost a data directory.
        if view.configuration.id().epoch() == 0 || !view.configuration.is_current_member(self.peers.me) {
            return Err(ErrorResponse::unavailable("this node is not a member of the ring"));
        }
        self.topology.check_recovered()?;
        self.access.check_ready()
    }

    /// Returns the ring position, the partition and the preference list of a key.
    pub(crate) fn locate(&self, bucket: Option<&str>, key: &Bytes) -> Result<LocateResponse, ErrorResponse> {
        let view = self.peers.view();
        let location = view.locate(bucket, key)?;
        Ok(LocateResponse {
            position: location.key.position,
            partition: location.group.partition,
            owners: view
                .placement(location.group)
                .read_replicas()
                .iter()
                .map(|&node| view.name(node))
                .collect(),
            fallbacks: view.fallbacks(location.group).map(|node| view.name(node)).collect(),
        })
    }

    fn zone_info(&self) -> Result<ZoneInfo, ErrorResponse> {
        let view = self.peers.view();
        view.check_has_cluster()?;
        let entry =
            |node| Some((view.address(node)?, view.configuration.zone_of(node).map(ToString::to_string)));
        Ok(ZoneInfo {
            own: self.coordinator.zone(&view).map(ToString::to_string),
            members: view.configuration.current_members().filter_map(entry).collect(),
        })
    }

    /// Returns the read replicas of every partition of a bucket.
    fn ring_info(&self, bucket: Option<&str>) -> Result<RingInfo, ErrorResponse> {
        let view = self.peers.view();
        let parameters = &self.config.parameters;
        let bucket = view.buckets()?.bucket(bucket)?;
        let n = view.replication_factor(bucket);
        let nodes: Vec<_> = view.configuration.current_members().collect();
        let index = |node| u16::try_from(nodes.binary_search(node).ok()?).ok();
        let placements = coverage::placements(&view, bucket);
        Ok(RingInfo {
            partitioner: parameters.partitioner.to_string(),
            n,
            integer_keys: parameters.key_space == KeySpace::Integers,
            kind: bucket.kind,
            members: nodes.iter().map(|&node| view.name(node)).collect(),
            owners: placements
                .map(|(_, placement)| placement.read_replicas().iter().filter_map(index).collect())
                .collect(),
        })
    }
}
