//! A running node: starts its components in order and stops them in reverse order.

mod formed;
mod introspection;
mod startup;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chinwag_membership::ParameterMismatch;
use chinwag_merkle::TreeKey;
use chinwag_protocol::auth::Authorizer;
use chinwag_protocol::memory::MemoryPool;
use chinwag_protocol::socket::canonical;
use chinwag_protocol::stall::StallDetector;
use chinwag_protocol::tls::{NodeTls, RemoteParty};
use chinwag_protocol::wire::{ErrorResponse, MemberInfo, RequestHandler};
use chinwag_protocol::{ClusterSecret, TlsError};
use chinwag_safety::without_rule;
use chinwag_storage::{
    AdmissionError, CloseError, CommitError, ContextKey, Engine, EngineHealth, ReadError, Store,
    StoreOpenError, WriteError,
};
use futures_util::future::BoxFuture;
pub use introspection::NodeActivity;
use rand::SeedableRng;
use rand::rngs::StdRng;
pub use startup::check_data_directory;
use startup::{OpenedNode, StartupState};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tracing::Instrument;

use crate::cluster::gossip::{self, GossipTask};
use crate::cluster::view::ClusterView;
use crate::cluster::{AccessControl, Peers, Topology, links, time_sync, topology};
use crate::config::{Config, ConfigError};
use crate::context::{NodeContext, NodeFailure, TaskGroup};
use crate::coordinator::Coordinator;
use crate::coordinator::safe_time::SafeTimes;
use crate::coordinator::session_tokens::SessionTokens;
use crate::counters::QueueLoad;
use crate::environment::{Environment, IdleTimer};
use crate::registers::{self, RegisterService, state_transfer};
use crate::repair::{
    RepairService, anti_entropy, deleted_buckets, handoff, hints, on_demand, reclamation, recovery,
    removed_values, scrubber, subtotals,
};
use crate::replica::{Replica, ReplicaHandler};
use crate::service::metrics::{MetricSources, health};
use crate::service::{InProcessHandler, Listeners, NodeService, RespFrontEnds, WatchRegistry};
use crate::transport::data::ConnectionPool;
use crate::transport::endpoint::{CertificateSources, Endpoint, EndpointError};
use crate::transport::gossip::GossipTransport;
use crate::transport::serve::{ServerContext, accept_loop, serve_connection};

/// The timeout for announcing that this node leaves. If the announcement fails, the peers' failure detectors
/// notice instead.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);
/// The time that requests in flight get to finish during shutdown.
const IN_FLIGHT_TIMEOUT: Duration = Duration::from_secs(3);
/// The time that tasks get to exit. Tasks that take longer are assumed to be blocked on a stalled disk.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// The time that streams and closed connections get to deliver their last data.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// A running node of a cluster.
///
/// Dropping a node leaves its tasks running. Stop it with [`Node::shutdown`] or [`Node::crash`].
#[derive(Debug)]
pub struct Node {
    service: Arc<NodeService>,
    address: SocketAddr,
    gossip_address: SocketAddr,
    gossip: GossipTransport,
    failures: tokio::sync::Mutex<mpsc::Receiver<NodeFailure>>,
}

/// The reason why a node could not start. Nothing is left running.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The settings are invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The store cannot be opened.
    #[error(transparent)]
    Store(#[from] StoreOpenError),
    /// Metadata could not be read from the store.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// Metadata could not be written to the store.
    #[error(transparent)]
    Write(#[from] WriteError),
    /// Metadata could not be made durable.
    #[error(transparent)]
    Commit(#[from] CommitError),
    /// The data directory belongs to a cluster with different cluster parameters.
    #[error(
        "the data directory was created with {} = {}, but this node is configured with {}",
        .0.field, .0.theirs, .0.ours
    )]
    ParameterMismatch(ParameterMismatch),
    /// A bucket's kind or N differs from the cluster's or from that of its stored keys.
    #[error("{reason}")]
    Bucket {
        /// A description of the difference.
        reason: String,
        /// A suggested remedy.
        hint: Option<String>,
    },
    /// The metadata record with this name cannot be decoded.
    #[error("cannot decode the metadata in the data directory: {0}")]
    Metadata(String),
    /// An endpoint could not be opened.
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
    /// The membership settings are out of range.
    #[error(transparent)]
    Membership(#[from] chinwag_membership::SwimConfigError),
    /// This node's membership record is invalid.
    #[error(transparent)]
    Record(#[from] chinwag_membership::MemberRecordError),
    /// The store could not be closed again after another error.
    #[error(transparent)]
    Close(#[from] CloseError),
}

impl StartError {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::Config(error) => return error.hint(),
            Self::Store(error) => return error.hint(),
            Self::ParameterMismatch(mismatch) => &format!(
                "start the node with the original setting ({} = {}), which cannot change",
                mismatch.field, mismatch.theirs
            ),
            Self::Bucket { hint, .. } => return hint.clone(),
            Self::Metadata(_) => "check whether a newer version of chinwag wrote the directory",
            Self::Endpoint(error) => return error.hint(),
            _ => return None,
        };
        Some(hint.to_owned())
    }
}

/// The final state of a node that was stopped with [`Node::crash`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CrashReport {
    /// The node's activity counters.
    pub activity: NodeActivity,
    /// The peak loads of the node's queues.
    pub queues: Vec<QueueLoad>,
    /// The number of tasks that did not exit, excluding QUIC's own. It is zero unless something is broken.
    pub tasks: usize,
}

impl Node {
    /// Starts a node. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// Returns [`StartError`] if the settings are invalid, an address cannot be bound, or the data directory
    /// cannot be used. Nothing is left running.
    pub fn start(
        config: Config,
        secret: &ClusterSecret,
        environment: Environment,
    ) -> BoxFuture<'_, Result<Self, StartError>> {
        Box::pin(async move { Ok(run(OpenedNode::open(config, secret, environment, None).await?, secret)) })
    }

    /// Returns the advertised address for clients and peers. If the system chose the port, the address
    /// contains that port.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns a request handler for a client in the same process. Such a client has unlimited access, and must
    /// limit its own requests in flight.
    pub fn in_process(&self) -> Arc<dyn RequestHandler> {
        Arc::new(InProcessHandler::for_own_thread(self.service.clone()))
    }

    /// Like [`in_process`](Self::in_process), for clients on other tokio runtimes. Their requests still run on the
    /// node's runtime.
    pub fn request_queue(&self) -> Arc<dyn RequestHandler> {
        Arc::new(InProcessHandler::for_other_threads(self.service.clone()))
    }

    /// Returns the advertised gossip address.
    pub fn gossip_address(&self) -> SocketAddr {
        self.gossip_address
    }

    /// Returns the known members, including this node, sorted by name.
    pub fn members(&self) -> Vec<MemberInfo> {
        self.service.member_infos()
    }

    /// Returns true if the node has received no request for data in the last minute. An idle node frees its
    /// caches.
    pub fn is_idle(&self) -> bool {
        self.service.context.foreground_load.is_idle()
    }

    /// Shrinks the key cache when the process uses too much memory. See
    /// [`chinwag_storage::Store::shrink_cache`].
    pub fn shrink_cache(&self, bytes: u64) -> bool {
        self.service.store.shrink_cache(bytes)
    }

    /// Lets the key cache grow again when memory is available. See [`chinwag_storage::Store::grow_cache`].
    pub fn grow_cache(&self, bytes: u64) {
        self.service.store.grow_cache(bytes);
    }

    /// Returns the node's bounded queues with their high-water marks.
    pub fn queues(&self) -> Vec<QueueLoad> {
        self.service.queue_loads()
    }

    /// Creates a cluster, as `chinwag cluster init` does. Returns false, and changes nothing, if this node or a node that
    /// it knows already belongs to one.
    ///
    /// # Errors
    /// Fails with the code `unavailable` if a seed has not responded within about 5 s. A retry is safe.
    pub fn init_cluster(&self) -> BoxFuture<'_, Result<bool, ErrorResponse>> {
        Box::pin(self.service.topology.init_cluster())
    }

    /// Replaces the node's seeds. `None` stands for a host name that has not been resolved.
    pub async fn join(&self, seeds: Vec<Option<SocketAddr>>) {
        let peers = &self.service.peers;
        peers.set_seeds(seeds.clone());
        peers.join(seeds.into_iter().flatten().collect()).await;
    }

    /// Changes the address that peers use to reach this node.
    pub async fn advertise(&self, address: SocketAddr) {
        self.service.peers.advertise(address).await;
    }

    /// Uses a [rotated](ClusterSecret::rotated) cluster secret for all future handshakes.
    ///
    /// # Errors
    /// Returns [`TlsError`] if no certificate can be issued.
    pub fn set_secret(&self, secret: &ClusterSecret) -> Result<(), TlsError> {
        renew_certificates(&self.service, |sources| sources.secret = secret.clone())
    }

    /// Uses other certificates from the operator's authority for all future handshakes.
    ///
    /// # Errors
    /// Returns [`TlsError`] if the TLS library rejects the certificates. The node keeps its previous ones.
    pub fn set_tls(&self, tls: &NodeTls) -> Result<(), TlsError> {
        renew_certificates(&self.service, |sources| sources.node_tls = Some(tls.clone()))
    }

    /// Returns the node's access policy, for a gateway in the same process.
    pub fn authorizer(&self) -> Authorizer {
        self.service.access.authorizer.clone()
    }

    /// Returns the node's stall detector, for a gateway in the same process.
    pub fn stall_detector(&self) -> Arc<StallDetector> {
        self.service.context.stalls.clone()
    }

    /// Returns the memory for the requests and responses of the node's clients, for a gateway in the same process.
    pub fn request_memory(&self) -> MemoryPool {
        self.service.listeners.gate.memory.clone()
    }

    /// Changes [`NodeLimits::repair_bandwidth`](crate::NodeLimits::repair_bandwidth).
    pub fn set_repair_bandwidth(&self, bytes_per_second: u64) {
        self.service.repair.bandwidth().set(bytes_per_second);
    }

    /// Waits until the node's decommission or removal is complete: it is no longer a member and has handed
    /// off all its data.
    pub async fn decommissioned(&self) {
        self.service.topology.decommissioned.cancelled().await;
    }

    /// Waits for a fatal error. Never completes while the node is healthy.
    pub async fn failure(&self) -> NodeFailure {
        match self.failures.lock().await.recv().await {
            Some(failure) => failure,
            None => std::future::pending().await,
        }
    }

    /// Shuts down gracefully: finishes the requests in flight, announces that the node leaves, and closes the
    /// store. This takes at most a few seconds unless the disk is stalled. A node whose disk has failed
    /// announces that it is down instead.
    ///
    /// # Errors
    /// Returns [`CloseError`] if the store could not make all accepted writes durable.
    pub async fn shutdown(self) -> Result<(), CloseError> {
        let NodeService { store, peers, listeners, .. } = &*self.service;
        let has_disk_failed = matches!(store.admit(), Err(AdmissionError::Poisoned));

        // Stop accepting requests, and let those in flight finish.
        listeners.closing.cancel();
        if timeout(IN_FLIGHT_TIMEOUT, listeners.gate.in_flight.wait()).await.is_err() {
            tracing::warn!(
                requests = listeners.gate.in_flight.len(),
                "shutting down with requests still in flight"
            );
        }
        // Peers disconnect from a node that has left, so flush their responses first.
        timeout(DRAIN_TIMEOUT, listeners.streams.wait()).await.ok();
        if timeout(LEAVE_TIMEOUT, peers.leave(has_disk_failed)).await.is_err() {
            tracing::debug!("timed out announcing the shutdown to peers");
        }
        self.stop().await;
        let [data, gossip] = &listeners.endpoints;
        let drained = async { tokio::join!(data.quic.wait_idle(), gossip.quic.wait_idle()) };
        if timeout(DRAIN_TIMEOUT, drained).await.is_err() {
            tracing::debug!("timed out waiting for connections to close");
        }
        store.close()
    }

    /// Stops immediately, as if the process had been killed: the node announces nothing and flushes nothing.
    /// For experiments.
    ///
    /// QUIC still sends connection-close packets. The socket factory must drop them for a faithful crash.
    pub async fn crash(self) -> CrashReport {
        self.stop().await;
        CrashReport { activity: self.activity(), queues: self.queues(), tasks: self.tasks() }
    }

    /// Returns the number of running tasks.
    fn tasks(&self) -> usize {
        self.service.context.tasks.len() + self.service.listeners.gate.in_flight.len()
    }

    async fn stop(&self) {
        let NodeService { context, listeners, .. } = &*self.service;
        listeners.closing.cancel();
        context.stop.cancel();
        for endpoint in &listeners.endpoints {
            endpoint.quic.close(0u32.into(), b"stopping");
        }
        // A finishing request may spawn another task, such as its read repair.
        let ended = context.tasks.wait_together_with(&listeners.gate.in_flight);
        if timeout(STOP_TIMEOUT, ended).await.is_err() {
            tracing::error!(
                tasks = self.tasks(),
                "tasks did not stop in time, possibly because the disk is stalled; shutting down anyway"
            );
        }
    }
}

/// Assembles a node's components and starts its tasks.
fn run(opened: OpenedNode, secret: &ClusterSecret) -> Node {
    let OpenedNode { config, environment, endpoints, state, mut rng } = opened;
    let StartupState { cluster_time, hlc, store, membership, voter_state, lost_replicas, .. } = state;
    let [address, gossip_address] = startup::advertised(&config, &endpoints);
    let (failure_sender, failures) = mpsc::channel(1);
    let new_tasks = || TaskGroup::new(environment.runtime.clone(), failure_sender.clone());
    let context = Arc::new(NodeContext::new(
        new_tasks(),
        environment.clock.clone(),
        cluster_time,
        environment.idle_timer.clone(),
        environment.engine.clone(),
        environment.scheduling_delay,
        StdRng::from_rng(&mut rng),
    ));
    let (config, store) = (Arc::new(config), Arc::new(store));
    let (inputs, input_receiver) = mpsc::channel(gossip::INPUTS_MAX);
    let (datagrams, datagram_receiver) = mpsc::channel(gossip::DATAGRAMS_MAX);
    let [data, gossip] = endpoints.clone();
    let connections = ConnectionPool::new(data.clone(), context.tasks.clone(), context.queues.clone());
    let view =
        ClusterView::new(config.name.id(), voter_state.configuration.clone()).with_membership(&membership);
    let peers = Arc::new(Peers::new(
        &config,
        environment.supported_version(),
        context.clone(),
        connections,
        inputs,
        view,
    ));
    let topology = Arc::new(Topology::new(
        config.clone(),
        context.clone(),
        peers.clone(),
        store.clone(),
        (voter_state, lost_replicas),
        endpoints.clone(),
    ));
    topology.name_cluster_in_handshakes();
    let access = Arc::new(AccessControl::load(topology.clone(), store.clone(), context.cluster_time.clone()));
    if state.is_formed || config.skip_startup_checks {
        topology.skip_startup_checks();
        access.skip_catch_up();
    }
    let tracer = environment.tracer.clone();
    let replica = Arc::new(Replica::new(peers.me, context.clone(), store.clone(), hlc, tracer));
    let coordinator = new_coordinator(&config, &context, &topology, &replica, &store, secret);
    let registers = RegisterService::new(
        config.clone(),
        context.clone(),
        peers.clone(),
        topology.clone(),
        replica.clone(),
        coordinator.clone(),
        store.registers(),
    );
    let repair = RepairService::new(
        config.clone(),
        context.clone(),
        topology.clone(),
        replica.clone(),
        store.clone(),
        tree_key(secret),
        environment.worker_runtime.clone(),
    );
    let gossip =
        GossipTransport::start(gossip, gossip_address, state.dial_timeout, context.clone(), datagrams);
    let listeners = Listeners::new(endpoints, gossip.datagrams.clone(), &config, &context, new_tasks);
    let gossip_task = GossipTask::new(
        config.clone(),
        context.clone(),
        peers.clone(),
        topology.clone(),
        store.clone(),
        membership,
        gossip.clone(),
    );
    let service = Arc::new(NodeService {
        access,
        watches: WatchRegistry::new(store.change_logs()),
        resp: RespFrontEnds::default(),
        replica_handler: ReplicaHandler::new(peers.clone(), topology.clone(), replica.clone()),
        config,
        context,
        store,
        peers,
        topology,
        replica,
        coordinator,
        registers: Arc::new(registers),
        repair: Arc::new(repair),
        listeners,
        metric_sources: MetricSources::new(&environment),
    });
    service.peers.set_response_handler(Arc::<NodeService>::downgrade(&service));
    start_tasks(&service, gossip_task.run(input_receiver, datagram_receiver), data, &environment);
    Node { service, address, gossip_address, gossip, failures: tokio::sync::Mutex::new(failures) }
}

fn new_coordinator(
    config: &Arc<Config>,
    context: &Arc<NodeContext>,
    topology: &Arc<Topology>,
    replica: &Arc<Replica>,
    store: &Arc<Store>,
    secret: &ClusterSecret,
) -> Arc<Coordinator> {
    Coordinator::new(
        config.clone(),
        context.clone(),
        topology.clone(),
        replica.clone(),
        ContextKey::new(stable_key(secret, "context")),
        SessionTokens::new(
            ContextKey::new(stable_key(secret, "session")),
            topology.peers.clone(),
            topology.clone(),
            store.clone(),
            replica.stable_versions.clone(),
        ),
        SafeTimes::new(context.clone(), topology.clone(), replica.clone(), store.clone()),
    )
}

fn start_tasks(
    service: &Arc<NodeService>,
    gossip_task: impl Future<Output = ()> + Send + 'static,
    data: Endpoint,
    environment: &Environment,
) {
    // The span tells apart several nodes in one process. It is at debug level because entering it costs time
    // on every poll.
    let span = tracing::debug_span!("node", name = %service.config.name);
    let tasks = &service.context.tasks;
    tasks.with_runtime(environment.gossip_runtime.clone()).spawn(gossip_task.instrument(span.clone()));
    tasks.spawn(service.clone().serve_queue().instrument(span.clone()));
    tasks.spawn(serve(service.clone(), data).instrument(span.clone()));
    let coordinator = service.coordinator.clone();
    let replica = service.replica.clone();
    tasks.spawn(async move { coordinator.run().await }.instrument(span.clone()));
    tasks.spawn(async move { replica.run_commit_queue().await }.instrument(span.clone()));
    tasks.spawn(
        detect_stalls(service.context.clone(), environment.idle_timer.clone()).instrument(span.clone()),
    );
    tasks.spawn(
        time_sync::run(service.context.clone(), service.peers.clone(), service.store.clone())
            .instrument(span.clone()),
    );
    tasks.spawn(links::run(service.peers.clone()).instrument(span.clone()));
    tasks.spawn(topology::run(service.topology.clone()).instrument(span.clone()));
    let (repair, registers) = (&service.repair, &service.registers);
    let data_tasks: [BoxFuture<'static, ()>; _] = [
        Box::pin(handoff::run(repair.clone())),
        Box::pin(hints::run(repair.clone())),
        Box::pin(anti_entropy::run(repair.clone())),
        Box::pin(on_demand::run(repair.clone())),
        Box::pin(scrubber::run(repair.clone())),
        Box::pin(removed_values::run(repair.clone())),
        Box::pin(reclamation::run(repair.clone())),
        Box::pin(subtotals::run(repair.clone())),
        Box::pin(deleted_buckets::run(repair.clone())),
        Box::pin(recovery::run(repair.clone())),
        Box::pin(registers.paxos.clone().run()),
        Box::pin(registers::gc::run(registers.clone())),
        Box::pin(state_transfer::run(registers.clone())),
    ];
    for task in data_tasks {
        let topology = service.topology.clone();
        tasks.spawn(async move { topology.after_migration(task).await }.instrument(span.clone()));
    }
    tasks.spawn(
        watch_store(service.peers.clone(), service.context.clone(), environment.engine.clone())
            .instrument(span.clone()),
    );
    tasks.spawn(service.clone().serve_change_logs().instrument(span.clone()));
    if environment.checks_health {
        tasks.spawn(health::run(service.clone()).instrument(span.clone()));
    }
    tasks.spawn(service.access.clone().run().instrument(span));
}

async fn detect_stalls(context: Arc<NodeContext>, idle_timer: Arc<IdleTimer>) {
    without_rule!(StallRejectsWaitingWrites, return);
    context.run_until_cancelled(context.stalls.run(|| idle_timer.total())).await;
}

fn renew_certificates(
    service: &NodeService,
    change: impl Fn(&mut CertificateSources),
) -> Result<(), TlsError> {
    Endpoint::renew_all(&service.listeners.endpoints, &service.context, change)
}

async fn serve(service: Arc<NodeService>, endpoint: Endpoint) {
    let tasks = service.context.tasks.clone();
    let closing = service.listeners.closing.clone();
    let server_context = ServerContext {
        tasks: tasks.clone(),
        queues: service.context.queues.clone(),
        authorizer: service.access.authorizer.clone(),
        gate: service.listeners.gate.clone(),
        stalls: service.context.stalls.clone(),
        cluster_time: service.context.cluster_time.clone(),
        closing: closing.clone(),
        stop: service.context.stop.clone(),
        streams: service.listeners.streams.clone(),
        rejections: endpoint.rejections.clone(),
        message_tap: endpoint.message_tap.clone(),
    };
    let handle = move |party, connection: quinn::Connection| {
        if party == RemoteParty::Member {
            service.peers.inbound_connections.increment();
            service.context.cluster_time.record_inbound_peer(canonical(connection.remote_address()));
        }
        serve_connection(service.clone(), party, connection, server_context.clone())
    };
    accept_loop(endpoint, closing, tasks, handle).await;
}

/// Fails the node if the store stalls or is poisoned, because a silent hang is worse than a crash. A full
/// disk is not fatal: reads continue, and the start and end of the condition are logged.
async fn watch_store(peers: Arc<Peers>, context: Arc<NodeContext>, engine: Arc<dyn Engine>) {
    const INTERVAL: Duration = Duration::from_secs(1);
    /// A pause of the process also pauses the thread that writes to the disk, which gets this time to catch up.
    const GRACE_AFTER_PAUSE: Duration = Duration::from_secs(10);
    let mut full = false;
    while context.run_until_cancelled(sleep(INTERVAL)).await.is_some() {
        let failure = match engine.health() {
            EngineHealth::Healthy => {
                if std::mem::take(&mut full) {
                    tracing::info!("the disk is writable again; accepting writes");
                }
                continue;
            }
            EngineHealth::NoSpace { reason } => {
                if !std::mem::replace(&mut full, true) {
                    tracing::warn!(%reason, "rejecting writes");
                }
                continue;
            }
            EngineHealth::Stalled { .. } if context.stalls.has_stalled_within(GRACE_AFTER_PAUSE) => continue,
            EngineHealth::Stalled { waiting, stalled_for: stuck } => {
                format!(
                    "the disk is stalled: {waiting} writes are pending, and none has completed for {} s",
                    stuck.as_secs()
                )
            }
            EngineHealth::Poisoned { reason } => reason,
        };
        context.fail(NodeFailure::Store(failure));
        // Announce the failure to speed up detection. If the announcement is lost, the failure detector still
        // notices.
        timeout(LEAVE_TIMEOUT, peers.leave(true)).await.ok();
        return;
    }
}

fn tree_key(secret: &ClusterSecret) -> TreeKey {
    TreeKey::new(stable_key(secret, "merkle tree"))
}

/// Derives a key that does not change when the cluster secret is rotated.
fn stable_key(secret: &ClusterSecret, label: &str) -> [u8; 16] {
    *secret.origin().derive(label).first_chunk().expect("a derived key has at least 16 bytes")
}
