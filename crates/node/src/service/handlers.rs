//! The handler of each client request. The table in `chinwag_protocol` assigns the handlers, the lanes and the permissions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chinwag_protocol::admin::{BucketSettings, ReplicationChange, RingChange};
use chinwag_protocol::auth::{AccessRequest, Announcement};
use chinwag_protocol::bulk::BulkRequest;
use chinwag_protocol::deadline::deadline_ms;
use chinwag_protocol::erasure::ErasureRequest;
use chinwag_protocol::listing::{CompareRequest, ListRequest, PollRequest};
use chinwag_protocol::register::OperationId;
use chinwag_protocol::stall::WriteScope;
use chinwag_protocol::wire::{
    ErrorResponse, KeyRequest, ReadRequest, ReadSelection, RepairScope, Request, RequestHandlers,
    RequestLane, Response, WatchCursor, WriteRequest,
};
use futures_util::future::BoxFuture;
use rand::RngExt as _;
use tracing::Instrument as _;

use super::{NodeService, metrics};
use crate::cluster::links::LinkCheck;
use crate::coordinator::outcomes::Responder;
use crate::repair::anti_entropy;
use crate::reply::ClientReply;

type HandlerResult = Result<Response, ErrorResponse>;

/// A client's request that the gate has admitted.
struct ClientCall<'a> {
    node: &'a Arc<NodeService>,
    reply: ClientReply,
    is_transfer: bool,
}

impl NodeService {
    pub(super) fn handle_client_request(self: &Arc<Self>, request: Request, reply: ClientReply) {
        let load = &self.context.foreground_load;
        load.client_requests.increment();
        if matches!(request, Request::Key(_)) {
            load.record_requests(1, reply.deadline().arrived_at);
        }
        let is_transfer = request.lane() == RequestLane::Transfer;
        request.dispatch(ClientCall { node: self, reply, is_transfer });
    }

    fn has_registers(&self, bucket: Option<&str>) -> bool {
        self.peers.view().buckets().and_then(|it| it.bucket(bucket)).is_ok_and(|it| it.kind.has_registers())
    }
}

impl ClientCall<'_> {
    /// Runs `handler` in a task of its own, and sends its result unless the node stops first.
    fn spawn<F: Future<Output = HandlerResult> + Send + 'static>(
        self,
        handler: impl FnOnce(Arc<NodeService>) -> F,
    ) {
        let response = Box::pin(handler(self.node.clone()));
        self.spawn_boxed(response);
    }

    fn spawn_boxed(self, response: BoxFuture<'static, HandlerResult>) {
        let Self { node, reply, is_transfer } = self;
        let stop = node.context.stop.clone();
        let task = async move {
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                response = response => reply.send(response),
                never = reply.send_keepalives(), if is_transfer => match never {},
            }
        };
        node.context.tasks.spawn(task.in_current_span());
    }
}

impl RequestHandlers for ClientCall<'_> {
    fn read(self, read: ReadRequest) {
        let Self { node, reply, .. } = self;
        // The coordinator explains why a register has no versions.
        if !matches!(read.selection, ReadSelection::Versions { .. })
            && node.has_registers(read.bucket.as_deref())
            || read.selection == ReadSelection::Register
        {
            node.registers.handle_client_request(KeyRequest::Read(read), reply);
        } else {
            node.coordinator.get(read, reply);
        }
    }

    fn write(self, mut write: WriteRequest) {
        let Self { node, reply, .. } = self;
        // This node reports a timeout too, possibly before the client does.
        if write.scope() == WriteScope::Any
            && let Some(now_ms) = node.context.cluster_time.ordering_time_ms()
        {
            let own_ms = deadline_ms(now_ms, reply.deadline().remaining());
            write.deadline_ms = Some(write.deadline_ms.map_or(own_ms, |given_ms| given_ms.min(own_ms)));
        }
        if write.is_for_register() {
            node.registers.handle_client_request(KeyRequest::Write(write), reply);
        } else {
            let responder = Responder::Put { reply, is_delete: write.is_delete(), replies: Vec::new() };
            node.coordinator.put(write, responder);
        }
    }

    fn resolve(self, bucket: Option<String>, key: Bytes, id: OperationId, timeout_ms: u32) {
        self.node
            .registers
            .handle_client_request(KeyRequest::Resolve { bucket, key, id, timeout_ms }, self.reply);
    }

    fn list(self, page: ListRequest) {
        let deadline = self.reply.deadline();
        self.spawn(async move |node| node.list(page, deadline).await.map(Response::List));
    }

    fn list_conflicts(self, page: ListRequest) {
        let deadline = self.reply.deadline();
        self.spawn(async move |node| node.list_conflicts(page, deadline).await.map(Response::List));
    }

    fn poll(self, poll: Box<PollRequest>) {
        let (node, mut reply) = (self.node.clone(), self.reply);
        self.node.context.tasks.spawn(async move {
            let _memory = match (poll.changes.wait_ms > 0).then(|| reply.reserve_for_watch(&poll)) {
                Some(Err(error)) => return reply.send(Err(error)),
                reserved => reserved,
            };
            tokio::select! {
                biased;
                () = node.context.stop.cancelled() => {}
                response = node.poll_watch(*poll) => reply.send(response.map(Response::Poll)),
                () = reply.release_and_wait_closed() => {}
            }
        });
    }

    fn compare(self, compare: Box<CompareRequest>) {
        let deadline = self.reply.deadline();
        self.spawn(async move |node| node.compare(*compare, deadline).await.map(Response::Compare));
    }

    /// The authorization of the request has written the audit log.
    fn announce(self, _: Box<Announcement>) {
        self.reply.send(Ok(Response::Done));
    }

    fn sync(self, bucket: String, _prefix: Bytes, age_ms: u64) {
        let age = Duration::from_millis(age_ms);
        self.spawn(async move |node| node.sync_bucket(&bucket, age).await.map(|()| Response::Done));
    }

    fn bulk(self, request: Box<BulkRequest>) {
        self.spawn(async move |node| node.handle_bulk(*request).await.map(Response::Bulk));
    }

    fn begin_erasure(self) {
        self.spawn(async |node| node.begin_erasure().await.map(Response::ErasureBegun));
    }

    fn erase(self, request: Box<ErasureRequest>) {
        self.spawn(async move |node| node.erase(*request).await.map(Response::Erased));
    }

    fn members(self) {
        self.reply.send(Ok(Response::Members(self.node.member_infos())));
    }

    fn ring(self, bucket: Option<String>) {
        self.reply.send(self.node.ring_info(bucket.as_deref()).map(Response::Ring));
    }

    fn locate(self, bucket: Option<String>, key: Bytes) {
        self.reply.send(self.node.locate(bucket.as_deref(), &key).map(Response::Locate));
    }

    fn zones(self) {
        self.reply.send(self.node.zone_info().map(Response::Zones));
    }

    fn resp_addresses(self) {
        self.spawn(async |node| Ok(Response::RespAddresses(node.resp_addresses().await)));
    }

    fn ready(self) {
        self.reply.send(self.node.check_ready().map(|()| Response::Done));
    }

    fn first_id(self) {
        let context = &self.node.context;
        let created_at_us = context.cluster_time.now_ms().saturating_mul(1000);
        let id = OperationId { created_at_us, client: context.with_rng(|rng| rng.random()) };
        self.reply.send(Ok(Response::FirstId(id)));
    }

    fn buckets(self) {
        self.reply.send(self.node.buckets());
    }

    fn create_bucket(self, settings: BucketSettings) {
        self.spawn(async move |node| node.create_bucket(&settings).await.and_then(|()| node.buckets()));
    }

    fn set_bucket(self, settings: BucketSettings) {
        self.spawn(async move |node| node.set_bucket(&settings).await.and_then(|()| node.buckets()));
    }

    fn delete_bucket(self, name: String) {
        self.spawn(async move |node| node.delete_bucket(&name).await.and_then(|()| node.buckets()));
    }

    fn sizes(self) {
        self.spawn(async |node| node.sizes().await.map(Response::Sizes));
    }

    fn hot_keys(self, bucket: Option<String>) {
        self.spawn(async move |node| node.hot_keys(bucket).await.map(Response::HotKeys));
    }

    fn metrics(self) {
        self.spawn(async |node| Ok(Response::Metrics(metrics::metrics(&node).await)));
    }

    fn watch_members(self, after: Option<WatchCursor>, wait_ms: u32) {
        let wait = Duration::from_millis(wait_ms.into());
        self.spawn(async move |node| {
            let watching =
                node.peers.changes.watch(after, wait, &node.listeners.closing, || node.member_infos());
            Ok(Response::WatchMembers(watching.await))
        });
    }

    fn dump(self, after: Option<Bytes>) {
        self.spawn(async move |node| node.dump(after).await.map(Response::Dump));
    }

    fn repair(self, scope: RepairScope) {
        self.spawn(async move |node| anti_entropy::repair(&node.repair, &scope).await.map(Response::Repair));
    }

    fn anti_entropy(self, partition: Option<u16>) {
        let NodeService { peers, repair, .. } = &**self.node;
        let view = peers.view();
        let owned = anti_entropy::owned_pairs(repair);
        let n = |class| view.configuration.replication_factor(class).get();
        let status = repair.exchange_status.status(owned, partition, |member| view.name(member), n);
        self.reply.send(Ok(Response::AntiEntropy(status)));
    }

    fn report_refusals(self, refusals: BTreeMap<String, u64>) {
        self.node.resp.record_refusals(refusals);
        self.reply.send(Ok(Response::Done));
    }

    fn status(self, probes_links: bool) {
        let check = if probes_links { LinkCheck::Probe } else { LinkCheck::LastMeasured };
        self.spawn(async move |node| Ok(node.status(check).await));
    }

    fn links(self) {
        self.spawn(async |node| Ok(Response::Links(node.cluster_links().await)));
    }

    fn init(self) {
        self.spawn(async |node| {
            node.topology.init_cluster().await.map(|created| Response::Initialized { created })
        });
    }

    fn change_ring(self, change: RingChange) {
        self.spawn(async move |node| node.change_ring(&change).await.map(Response::Plan));
    }

    fn change_replication(self, change: ReplicationChange) {
        self.spawn(async move |node| node.change_replication(&change).await.map(Response::Plan));
    }

    fn upgrade(self) {
        self.spawn(async |node| {
            node.raise_version().await?;
            Ok(node.status(LinkCheck::Probe).await)
        });
    }

    fn recover(self, dry_run: bool) {
        self.spawn(async move |node| {
            node.topology.recover(dry_run).await?;
            Ok(node.status(LinkCheck::Probe).await)
        });
    }

    fn salvage(self, dry_run: bool) {
        self.spawn(async move |node| node.salvage(dry_run).await.map(Response::Salvage));
    }

    fn accept_lost_partitions(self, dry_run: bool) {
        self.spawn(async move |node| {
            node.accept_lost_partitions(|_| true, dry_run).await.map(Response::Salvage)
        });
    }

    fn access(self, request: AccessRequest) {
        self.spawn(async move |node| node.access.handle_request(request).await.map(Response::Access));
    }
}
