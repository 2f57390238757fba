//! A running member: starts its parts in order, stops them in the reverse one.

mod introspection;
mod startup;

pub use introspection::NodeActivity;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chinwag_membership::ParameterMismatch;
use chinwag_merkle::TreeKey;
use chinwag_protocol::wire::{MemberInfo, RequestHandler};
use chinwag_protocol::{ClusterSecret, CredentialError, Role};
use chinwag_storage::{
    AdmissionError, CloseError, CommitError, ContextKey, Engine, EngineHealth, ReadError, StoreOpenError,
    WriteError,
};
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tracing::Instrument;

use crate::cluster::gossip::{self, GossipTask};
use crate::cluster::topology::survivors;
use crate::cluster::view::ClusterView;
use crate::cluster::{Cluster, time_sync, topology};
use crate::config::{Config, ConfigError};
use crate::context::{NodeContext, NodeFailure, TaskGroup};
use crate::coordinator::session_tokens::SessionTokens;
use crate::coordinator::{Coordinator, register_gc};
use crate::counters::QueueLoad;
use crate::environment::Environment;
use crate::repair::{
    RepairService, anti_entropy, handoff, hints, on_demand, recovery, scrubber, state_transfer,
};
use crate::replica::Replica;
use crate::service::{Listeners, NodeService, WatchRegistry};
use crate::transport::admission::MemoryLimiter;
use crate::transport::data::ConnectionPool;
use crate::transport::endpoint::{Endpoint, EndpointError, EndpointKind};
use crate::transport::gossip::GossipTransport;
use crate::transport::serve::{ServerContext, accept_loop, serve_connection};
use startup::StartupState;

/// A goodbye takes no longer than this; a member that cannot say it is noticed all the same.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);
/// Requests under way get this long for their answers.
const IN_FLIGHT_TIMEOUT: Duration = Duration::from_secs(3);
/// Tasks that do not end by then wait for a disk that hangs.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Certificates are minted anew this often, long before they end.
const CERTIFICATE_RENEWAL_INTERVAL: Duration = Duration::from_hours(30 * 24);
/// Closed connections get this long to tell the other side.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// A running member of a cluster.
///
/// Dropping it leaves its tasks running; end it with [`Node::shutdown`] or [`Node::crash`].
#[derive(Debug)]
pub struct Node {
    service: Arc<NodeService>,
    address: SocketAddr,
    gossip_address: SocketAddr,
    failures: tokio::sync::Mutex<mpsc::Receiver<NodeFailure>>,
}

/// A member could not be started. Nothing is running.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The settings contradict each other.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The store cannot be opened.
    #[error(transparent)]
    Store(#[from] StoreOpenError),
    /// A note in the store cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// A note cannot be written to the store.
    #[error(transparent)]
    Write(#[from] WriteError),
    /// A note could not be made durable.
    #[error(transparent)]
    Commit(#[from] CommitError),
    /// What the data directory holds belongs to a cluster with other founding facts.
    #[error("the data directory was written with {} = {}, and the member is started with {}: use the one or another directory", .0.field, .0.theirs, .0.ours)]
    ParameterMismatch(ParameterMismatch),
    /// A bucket has another kind or N than in the cluster, or than its keys were written for; the text says what to do.
    #[error("{0}")]
    Bucket(String),
    /// A note in the store does not make sense.
    #[error("the data directory holds a note that cannot be read ({0}): it was written by another version")]
    Metadata(String),
    /// An address cannot be listened on.
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
    /// The membership settings are out of range.
    #[error(transparent)]
    Membership(#[from] chinwag_membership::SwimConfigError),
    /// The others could not be told of this member.
    #[error(transparent)]
    Record(#[from] chinwag_membership::MemberRecordError),
    /// The store could not be closed again after another error.
    #[error(transparent)]
    Close(#[from] CloseError),
}

/// What is left of a member that was stopped at once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CrashReport {
    /// What it had done.
    pub activity: NodeActivity,
    /// How full its queues had been.
    pub queues: Vec<QueueLoad>,
    /// Tasks that did not end: none, unless something is broken. QUIC's own are not counted.
    pub tasks: usize,
}

impl Node {
    /// Starts a member on the ambient tokio runtime.
    ///
    /// # Errors
    /// [`StartError`]; nothing is left running.
    pub async fn start(
        config: Config,
        secret: &ClusterSecret,
        environment: Environment,
    ) -> Result<Self, StartError> {
        config.validate()?;

        let mut rng = StdRng::from_seed(environment.seed);
        // A taken port is found before the store is touched.
        let name = config.name.as_str();
        let data = Endpoint::open(EndpointKind::Data, name, config.listen, secret, &environment, &mut rng)?;
        let gossip =
            Endpoint::open(EndpointKind::Gossip, name, config.gossip_bind(), secret, &environment, &mut rng)?;
        let endpoints = [data, gossip];
        let [address, gossip_address] = startup::advertised(&config, &endpoints);
        let startup_state =
            startup::load(&config, secret, &environment, [address, gossip_address], &mut rng).await?;
        let (failure_sender, failures) = mpsc::channel(1);
        let service = run(config, secret, &environment, endpoints, startup_state, failure_sender, &mut rng);
        Ok(Self { service, address, gossip_address, failures: tokio::sync::Mutex::new(failures) })
    }

    /// Where it takes clients and members: the advertised address, with the port the system chose.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Where a client in this process asks it. What such a client has under way is its own to bound.
    pub fn in_process(&self) -> Arc<dyn RequestHandler> {
        self.service.clone()
    }

    /// Where it takes gossip.
    pub fn gossip_address(&self) -> SocketAddr {
        self.gossip_address
    }

    /// The members it knows, in name order, itself included.
    pub fn members(&self) -> Vec<MemberInfo> {
        self.service.cluster.member_infos()
    }

    /// Whether nobody has asked it for data in the last minute. It then frees what it had cached.
    pub fn is_idle(&self) -> bool {
        self.service.context.foreground_load.is_idle()
    }

    /// For who sees that the process takes too much memory: see [`chinwag_storage::Store::shrink_cache`].
    pub fn shrink_cache(&self, bytes: u64) -> bool {
        self.service.store.shrink_cache(bytes)
    }

    /// For who sees that there is memory to spare again: see [`chinwag_storage::Store::grow_cache`].
    pub fn grow_cache(&self, bytes: u64) {
        self.service.store.grow_cache(bytes);
    }

    /// Its bounded queues, each with the most that ever waited in it.
    pub fn queues(&self) -> Vec<QueueLoad> {
        self.service.queue_loads()
    }

    /// Tells it its seeds as they are known now, in their order: `None` for one whose name has no address.
    pub async fn join(&self, seeds: Vec<Option<SocketAddr>>) {
        self.service.cluster.join(seeds).await;
    }

    /// Has the others use another address for it from now on.
    pub async fn advertise(&self, address: SocketAddr) {
        self.service.cluster.advertise(address).await;
    }

    /// Goes by a later [step](ClusterSecret::rotated) of the cluster's secret in all handshakes to come.
    ///
    /// # Errors
    /// [`CredentialError`] if no certificate can be minted.
    pub fn set_secret(&self, secret: &ClusterSecret) -> Result<(), CredentialError> {
        renew_certificates(&self.service, Some(secret))
    }

    /// Changes [`NodeLimits::repair_bandwidth`](crate::NodeLimits::repair_bandwidth).
    pub fn set_repair_bandwidth(&self, bytes_per_second: u64) {
        self.service.repair.set_bandwidth(bytes_per_second);
    }

    /// Waits until the member has left or was removed, has handed over all it held, and is needed no more.
    pub async fn decommissioned(&self) {
        self.service.cluster.decommissioned.cancelled().await;
    }

    /// Waits until the member cannot go on. Pending as long as all is well.
    pub async fn failure(&self) -> NodeFailure {
        match self.failures.lock().await.recv().await {
            Some(failure) => failure,
            None => std::future::pending().await,
        }
    }

    /// Finishes the requests under way, says goodbye, closes the store. Takes a few seconds at most, unless the
    /// disk hangs. Of a member whose disk has failed the others are told that it is down, not that it has left.
    ///
    /// # Errors
    /// The store's error if not all it took could be made durable.
    pub async fn shutdown(self) -> Result<(), CloseError> {
        let NodeService { store, cluster, listeners, .. } = &*self.service;
        let has_disk_failed = matches!(store.admit(), Err(AdmissionError::Poisoned));

        // No new requests; those under way get their answers.
        listeners.closing.cancel();
        if timeout(IN_FLIGHT_TIMEOUT, listeners.request_tasks.wait()).await.is_err() {
            tracing::warn!(requests = listeners.request_tasks.len(), "stopping without answering everyone");
        }
        // Members hang up on one that has left, so they get their answers first.
        timeout(DRAIN_TIMEOUT, listeners.streams.wait()).await.ok();
        if timeout(LEAVE_TIMEOUT, cluster.leave(has_disk_failed)).await.is_err() {
            tracing::debug!("nobody heard the goodbye");
        }
        self.stop().await;
        let [data, gossip] = &listeners.endpoints;
        let drained = async { tokio::join!(data.quic.wait_idle(), gossip.quic.wait_idle()) };
        if timeout(DRAIN_TIMEOUT, drained).await.is_err() {
            tracing::debug!("a connection did not hear that it was closed");
        }
        store.close()
    }

    /// Stops at once, as if the process had been killed: no goodbye, nothing written out. For experiments.
    ///
    /// What is still sent (QUIC tells the other side that connections close) is the socket factory's to swallow.
    pub async fn crash(self) -> CrashReport {
        self.stop().await;
        CrashReport { activity: self.activity(), queues: self.queues(), tasks: self.tasks() }
    }

    /// Its tasks that have not ended.
    fn tasks(&self) -> usize {
        self.service.context.tasks.len() + self.service.listeners.request_tasks.len()
    }

    async fn stop(&self) {
        let NodeService { context, listeners, .. } = &*self.service;
        listeners.closing.cancel();
        context.stop.cancel();
        for endpoint in &listeners.endpoints {
            endpoint.quic.close(0u32.into(), b"stopping");
        }
        let ended = async {
            // A request that ends may leave a task behind, such as its read repair.
            while self.tasks() > 0 {
                tokio::join!(context.tasks.wait(), listeners.request_tasks.wait());
            }
        };
        if timeout(STOP_TIMEOUT, ended).await.is_err() {
            tracing::error!(tasks = self.tasks(), "tasks hang, perhaps on the disk; leaving them behind");
        }
    }
}

/// Puts a member together and starts its tasks.
fn run(
    config: Config,
    secret: &ClusterSecret,
    environment: &Environment,
    endpoints: [Endpoint; 2],
    startup_state: StartupState,
    failure_sender: mpsc::Sender<NodeFailure>,
    rng: &mut StdRng,
) -> Arc<NodeService> {
    let StartupState { cluster_time, hlc, store, membership, voter_state, gossip_address, dial_timeout } =
        startup_state;
    let new_tasks = || TaskGroup::new(environment.runtime.clone(), failure_sender.clone());
    let context =
        NodeContext::new(new_tasks(), environment.clock.clone(), cluster_time, StdRng::from_rng(rng));
    let (config, context, store) = (Arc::new(config), Arc::new(context), Arc::new(store));
    let (inputs, input_receiver) = mpsc::channel(gossip::INPUTS_MAX);
    let (datagrams, datagram_receiver) = mpsc::channel(gossip::DATAGRAMS_MAX);
    let [data, gossip] = endpoints.clone();
    let connections = ConnectionPool::new(data.clone(), context.tasks.clone(), context.queues.clone());
    let survivors = survivors::remaining(survivors::load(&store), &voter_state.configuration);
    let view = ClusterView::new(voter_state.configuration.clone())
        .with_membership(&membership)
        .with_survivors(Arc::new(survivors));
    let cluster =
        Cluster::new(config.clone(), context.clone(), store.clone(), connections, inputs, view, voter_state);
    let cluster = Arc::new(cluster);
    let tracer = environment.tracer.clone();
    let replica = Arc::new(Replica::new(cluster.me, context.clone(), store.clone(), hlc, tracer));
    let coordinator = Coordinator::new(
        config.clone(),
        context.clone(),
        cluster.clone(),
        replica.clone(),
        ContextKey::new(stable_key(secret, "context")),
        SessionTokens::new(
            ContextKey::new(stable_key(secret, "session")),
            cluster.clone(),
            store.clone(),
            replica.stable_versions.clone(),
        ),
    );
    let request_tasks = new_tasks();
    let repair = RepairService::new(
        config.clone(),
        context.clone(),
        cluster.clone(),
        replica.clone(),
        store.clone(),
        tree_key(secret),
        request_tasks.clone(),
    );
    let gossip = GossipTransport::start(gossip, gossip_address, dial_timeout, context.clone(), datagrams);
    let listeners = Listeners {
        endpoints,
        datagrams: gossip.datagrams.clone(),
        request_tasks,
        streams: new_tasks(),
        closing: context.stop.child_token(),
    };
    let service = Arc::new(NodeService {
        watches: WatchRegistry::new(store.change_logs()),
        config,
        context,
        store,
        cluster,
        replica,
        coordinator,
        repair: Arc::new(repair),
        listeners,
    });
    let gossip_task =
        GossipTask::new(service.cluster.clone(), membership, gossip).run(input_receiver, datagram_receiver);
    start_tasks(&service, gossip_task, data, environment);
    service
}

fn start_tasks(
    service: &Arc<NodeService>,
    gossip_task: impl Future<Output = ()> + Send + 'static,
    data: Endpoint,
    environment: &Environment,
) {
    // Where more than warnings are wanted, there may be several in one process. It costs something each time a task runs.
    let span = tracing::debug_span!("node", name = %service.config.name);
    let tasks = &service.context.tasks;
    tasks.with_runtime(environment.gossip_runtime.clone()).spawn(gossip_task.instrument(span.clone()));
    tasks.spawn(serve(service.clone(), data).instrument(span.clone()));
    let (coordinator, replica) = (service.coordinator.clone(), service.replica.clone());
    tasks.spawn(async move { coordinator.run().await }.instrument(span.clone()));
    tasks.spawn(async move { replica.run_commit_queue().await }.instrument(span.clone()));
    tasks.spawn(time_sync::run(service.cluster.clone()).instrument(span.clone()));
    tasks.spawn(topology::run(service.cluster.clone()).instrument(span.clone()));
    tasks.spawn(handoff::run(service.repair.clone()).instrument(span.clone()));
    tasks.spawn(hints::run(service.repair.clone()).instrument(span.clone()));
    tasks.spawn(anti_entropy::run(service.repair.clone()).instrument(span.clone()));
    tasks.spawn(on_demand::run(service.repair.clone()).instrument(span.clone()));
    tasks.spawn(scrubber::run(service.repair.clone()).instrument(span.clone()));
    tasks.spawn(recovery::run(service.repair.clone()).instrument(span.clone()));
    tasks.spawn(service.coordinator.paxos.clone().run().instrument(span.clone()));
    tasks.spawn(register_gc::run(service.coordinator.paxos.clone()).instrument(span.clone()));
    tasks.spawn(state_transfer::run(service.repair.clone()).instrument(span.clone()));
    tasks.spawn(
        watch_store(service.cluster.clone(), service.context.clone(), environment.engine.clone())
            .instrument(span.clone()),
    );
    tasks.spawn(service.clone().notify_readers().instrument(span.clone()));
    tasks.spawn(service.clone().record_expiries().instrument(span.clone()));
    tasks.spawn(renew_certificates_periodically(service.clone()).instrument(span));
}

async fn renew_certificates_periodically(service: Arc<NodeService>) {
    while service.context.run_until_cancelled(sleep(CERTIFICATE_RENEWAL_INTERVAL)).await.is_some() {
        if let Err(error) = renew_certificates(&service, None) {
            tracing::error!(%error, "the certificates were not renewed");
        }
    }
}

fn renew_certificates(
    NodeService { listeners, context, .. }: &NodeService,
    secret: Option<&ClusterSecret>,
) -> Result<(), CredentialError> {
    let now = Duration::from_millis(context.now_ms());
    listeners
        .endpoints
        .iter()
        .try_for_each(|endpoint| context.with_rng(|rng| endpoint.renew(secret, now, rng)))
}

async fn serve(service: Arc<NodeService>, endpoint: Endpoint) {
    let (tasks, closing) = (service.context.tasks.clone(), service.listeners.closing.clone());
    let server_context = ServerContext {
        tasks: tasks.clone(),
        request_tasks: service.listeners.request_tasks.clone(),
        queues: service.context.queues.clone(),
        memory_limiter: MemoryLimiter::new(service.config.limits.memory / 32),
        closing: closing.clone(),
        stop: service.context.stop.clone(),
        streams: service.listeners.streams.clone(),
        rejections: endpoint.rejections.clone(),
    };
    let handle = move |role, connection: quinn::Connection| {
        if role == Role::Member {
            service.cluster.record_inbound_peer(connection.remote_address());
        }
        serve_connection(service.clone(), role, connection, server_context.clone())
    };
    accept_loop(endpoint, closing, tasks, handle).await;
}

/// Reports a store that hangs or is broken: a silent hang is worse than a crash. A disk that is full is no reason to
/// stop: reads go on, and it is said when it begins and when it is over.
async fn watch_store(cluster: Arc<Cluster>, context: Arc<NodeContext>, engine: Arc<dyn Engine>) {
    const INTERVAL: Duration = Duration::from_secs(1);
    let mut full = false;
    while context.run_until_cancelled(sleep(INTERVAL)).await.is_some() {
        let failure = match engine.health() {
            EngineHealth::Healthy => {
                if std::mem::take(&mut full) {
                    tracing::info!("the disk has space again: writes are taken");
                }
                continue;
            }
            EngineHealth::NoSpace { reason } => {
                if !std::mem::replace(&mut full, true) {
                    tracing::warn!(%reason, "writes are refused");
                }
                continue;
            }
            EngineHealth::Stalled { waiting, stalled_for: stuck } => {
                format!("{waiting} writes wait and none has finished for {} s", stuck.as_secs())
            }
            EngineHealth::Poisoned { reason } => reason,
        };
        context.fail(NodeFailure::Store(failure));
        // The others need not find out by themselves. If nobody hears it, they do.
        timeout(LEAVE_TIMEOUT, cluster.leave(true)).await.ok();
        return;
    }
}

fn tree_key(secret: &ClusterSecret) -> TreeKey {
    TreeKey::new(stable_key(secret, "merkle tree"))
}

/// A key that stays the same when the secret is changed.
fn stable_key(secret: &ClusterSecret, label: &str) -> [u8; 16] {
    *secret.origin().derive(label).first_chunk().expect("16 bytes are fewer than 32")
}
