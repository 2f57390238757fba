//! A running member: starts its parts in order, stops them in the reverse one.

mod founding;
mod observed;

pub use observed::Activity;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chinwag_membership::FoundingMismatch;
use chinwag_merkle::TreeKey;
use chinwag_protocol::wire::{Ask, MemberInfo};
use chinwag_protocol::{ClusterSecret, CredentialError, Role};
use chinwag_storage::{
    CloseError, CommitError, ContextKey, Engine, Health, ReadError, Refusal, StoreOpenError, WriteError,
};
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tracing::Instrument;

use crate::ambient::{Ambient, Failure, Tasks};
use crate::cluster::chain::survivors;
use crate::cluster::gossip::{self, GossipTask};
use crate::cluster::view::View;
use crate::cluster::{Cluster, chain, time};
use crate::config::{Config, ConfigError};
use crate::count::QueueLoad;
use crate::parts::Parts;
use crate::repair::{Repair, anti_entropy, handover, hints, pull, recovery, refill, tending};
use crate::replica::Replica;
use crate::requests::tokens::Tokens;
use crate::requests::{Requests, sweep};
use crate::service::{Doors, Member, Watches};
use crate::transport::data::Links;
use crate::transport::endpoint::{Channel, Endpoint, EndpointError};
use crate::transport::gossip::Gossip;
use crate::transport::room::Room;
use crate::transport::serve::{Serving, accept_loop, serve_connection};
use founding::Founded;

/// A goodbye takes no longer than this; a member that cannot say it is noticed all the same.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);
/// Requests under way get this long for their answers.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// Tasks that do not end by then wait for a disk that hangs.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Certificates are minted anew this often, long before they end.
const RENEWAL: Duration = Duration::from_hours(30 * 24);
/// Closed connections get this long to tell the other side.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// A running member of a cluster.
///
/// Dropping it leaves its tasks running; end it with [`Node::shutdown`] or [`Node::crash`].
#[derive(Debug)]
pub struct Node {
    member: Arc<Member>,
    address: SocketAddr,
    gossip_address: SocketAddr,
    failures: tokio::sync::Mutex<mpsc::Receiver<Failure>>,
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
    Founding(FoundingMismatch),
    /// A bucket has another kind or N than in the cluster, or than its keys were written for; the text says what to do.
    #[error("{0}")]
    Bucket(String),
    /// A note in the store does not make sense.
    #[error("the data directory holds a note that cannot be read ({0}): it was written by another version")]
    Note(String),
    /// An address cannot be listened on.
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
    /// The membership settings are out of range.
    #[error(transparent)]
    Membership(#[from] chinwag_membership::ConfigError),
    /// The others could not be told of this member.
    #[error(transparent)]
    Record(#[from] chinwag_membership::RecordError),
    /// The store could not be closed again after another error.
    #[error(transparent)]
    Close(#[from] CloseError),
}

/// What is left of a member that was stopped at once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Remains {
    /// What it had done.
    pub activity: Activity,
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
    pub async fn start(config: Config, secret: &ClusterSecret, parts: Parts) -> Result<Self, StartError> {
        config.validate()?;

        let mut rng = StdRng::from_seed(parts.seed);
        // A taken port is found before the store is touched.
        let name = config.name.as_str();
        let data = Endpoint::open(Channel::Data, name, config.listen, secret, &parts, &mut rng)?;
        let gossip = Endpoint::open(Channel::Gossip, name, config.gossip_bind(), secret, &parts, &mut rng)?;
        let endpoints = [data, gossip];
        let [address, gossip_address] = founding::advertised(&config, &endpoints);
        let founded = founding::found(&config, secret, &parts, [address, gossip_address], &mut rng).await?;
        let (failed, failures) = mpsc::channel(1);
        let member = run(config, secret, &parts, endpoints, founded, failed, &mut rng);
        Ok(Self { member, address, gossip_address, failures: tokio::sync::Mutex::new(failures) })
    }

    /// Where it takes clients and members: the advertised address, with the port the system chose.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Where a client in this process asks it. What such a client has under way is its own to bound.
    pub fn in_process(&self) -> Arc<dyn Ask> {
        self.member.clone()
    }

    /// Where it takes gossip.
    pub fn gossip_address(&self) -> SocketAddr {
        self.gossip_address
    }

    /// The members it knows, in name order, itself included.
    pub fn members(&self) -> Vec<MemberInfo> {
        self.member.cluster.member_infos()
    }

    /// Whether nobody has asked it for data in the last minute. It then frees what it had cached.
    pub fn is_idle(&self) -> bool {
        self.member.ambient.demand.is_idle()
    }

    /// For who sees that the process takes too much memory: see [`chinwag_storage::Store::shrink_cache`].
    pub fn shrink_cache(&self, bytes: u64) -> bool {
        self.member.store.shrink_cache(bytes)
    }

    /// For who sees that there is memory to spare again: see [`chinwag_storage::Store::grow_cache`].
    pub fn grow_cache(&self, bytes: u64) {
        self.member.store.grow_cache(bytes);
    }

    /// Its bounded queues, each with the most that ever waited in it.
    pub fn queues(&self) -> Vec<QueueLoad> {
        self.member.queue_loads()
    }

    /// Tells it its seeds as they are known now, in their order: `None` for one whose name has no address.
    pub async fn join(&self, seeds: Vec<Option<SocketAddr>>) {
        self.member.cluster.join(seeds).await;
    }

    /// Has the others use another address for it from now on.
    pub async fn advertise(&self, address: SocketAddr) {
        self.member.cluster.advertise(address).await;
    }

    /// Goes by a later [step](ClusterSecret::rotated) of the cluster's secret in all handshakes to come.
    ///
    /// # Errors
    /// [`CredentialError`] if no certificate can be minted.
    pub fn set_secret(&self, secret: &ClusterSecret) -> Result<(), CredentialError> {
        renew_certificates(&self.member, Some(secret))
    }

    /// Changes [`Limits::repair_bandwidth`](crate::Limits::repair_bandwidth).
    pub fn set_repair_bandwidth(&self, bytes_per_second: u64) {
        self.member.repair.set_bandwidth(bytes_per_second);
    }

    /// Waits until the member has left or was removed, has handed over all it held, and is needed no more.
    pub async fn dismissed(&self) {
        self.member.cluster.dismissed.cancelled().await;
    }

    /// Waits until the member cannot go on. Pending as long as all is well.
    pub async fn failure(&self) -> Failure {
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
        let Member { store, cluster, doors, .. } = &*self.member;
        let failed = matches!(store.admit(), Err(Refusal::Poisoned));

        // No new requests; those under way get their answers.
        doors.closing.cancel();
        if timeout(ANSWER_TIMEOUT, doors.answering.ended()).await.is_err() {
            tracing::warn!(requests = doors.answering.len(), "stopping without answering everyone");
        }
        // Members hang up on one that has left, so they get their answers first.
        timeout(DRAIN_TIMEOUT, doors.streams.ended()).await.ok();
        if timeout(LEAVE_TIMEOUT, cluster.leave(failed)).await.is_err() {
            tracing::debug!("nobody heard the goodbye");
        }
        self.stop().await;
        let [data, gossip] = &doors.endpoints;
        let drained = async { tokio::join!(data.quic.wait_idle(), gossip.quic.wait_idle()) };
        if timeout(DRAIN_TIMEOUT, drained).await.is_err() {
            tracing::debug!("a connection did not hear that it was closed");
        }
        store.close()
    }

    /// Stops at once, as if the process had been killed: no goodbye, nothing written out. For experiments.
    ///
    /// What is still sent (QUIC tells the other side that connections close) is the socket factory's to swallow.
    pub async fn crash(self) -> Remains {
        self.stop().await;
        Remains { activity: self.activity(), queues: self.queues(), tasks: self.tasks() }
    }

    /// Its tasks that have not ended.
    fn tasks(&self) -> usize {
        self.member.ambient.tasks.len() + self.member.doors.answering.len()
    }

    async fn stop(&self) {
        let Member { ambient, doors, .. } = &*self.member;
        doors.closing.cancel();
        ambient.stop.cancel();
        for endpoint in &doors.endpoints {
            endpoint.quic.close(0u32.into(), b"stopping");
        }
        let ended = async {
            // A request that ends may leave a task behind, such as its read repair.
            while self.tasks() > 0 {
                tokio::join!(ambient.tasks.ended(), doors.answering.ended());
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
    parts: &Parts,
    endpoints: [Endpoint; 2],
    founded: Founded,
    failed: mpsc::Sender<Failure>,
    rng: &mut StdRng,
) -> Arc<Member> {
    let Founded { clocks, stamps, store, machine, ledger, gossip_address, dial_timeout } = founded;
    let new_tasks = || Tasks::new(parts.runtime.clone(), failed.clone());
    let ambient = Ambient::new(new_tasks(), parts.clock.clone(), clocks, StdRng::from_rng(rng));
    let (config, ambient, store) = (Arc::new(config), Arc::new(ambient), Arc::new(store));
    let (inputs, told) = mpsc::channel(gossip::INPUTS_MAX);
    let (datagrams, received) = mpsc::channel(gossip::DATAGRAMS_MAX);
    let [data, gossip] = endpoints.clone();
    let links = Links::new(data.clone(), ambient.tasks.clone(), ambient.queues.clone());
    let survivors = survivors::remaining(survivors::load(&store), &ledger.configuration);
    let view =
        View::new(ledger.configuration.clone()).believing(&machine).with_survivors(Arc::new(survivors));
    let cluster = Cluster::new(config.clone(), ambient.clone(), store.clone(), links, inputs, view, ledger);
    let cluster = Arc::new(cluster);
    let witness = parts.witness.clone();
    let replica = Arc::new(Replica::new(cluster.me, ambient.clone(), store.clone(), stamps, witness));
    let requests = Requests::new(
        config.clone(),
        ambient.clone(),
        cluster.clone(),
        replica.clone(),
        ContextKey::new(lasting_key(secret, "context")),
        Tokens::new(
            ContextKey::new(lasting_key(secret, "session")),
            cluster.clone(),
            store.clone(),
            replica.settled.clone(),
        ),
    );
    let answering = new_tasks();
    let repair = Repair::new(
        config.clone(),
        ambient.clone(),
        cluster.clone(),
        replica.clone(),
        store.clone(),
        tree_key(secret),
        answering.clone(),
    );
    let gossip = Gossip::start(gossip, gossip_address, dial_timeout, ambient.clone(), datagrams);
    let doors = Doors {
        endpoints,
        datagrams: gossip.datagrams.clone(),
        answering,
        streams: new_tasks(),
        closing: ambient.stop.child_token(),
    };
    let member = Arc::new(Member {
        watches: Watches::new(store.journals()),
        config,
        ambient,
        store,
        cluster,
        replica,
        requests,
        repair: Arc::new(repair),
        doors,
    });
    let gossiping = GossipTask::new(member.cluster.clone(), machine, gossip).run(told, received);
    start_tasks(&member, gossiping, data, parts);
    member
}

fn start_tasks(
    member: &Arc<Member>,
    gossiping: impl Future<Output = ()> + Send + 'static,
    data: Endpoint,
    parts: &Parts,
) {
    // Where more than warnings are wanted, there may be several in one process. It costs something each time a task runs.
    let span = tracing::debug_span!("node", name = %member.config.name);
    let tasks = &member.ambient.tasks;
    tasks.on(parts.gossip_runtime.clone()).spawn(gossiping.instrument(span.clone()));
    tasks.spawn(serve(member.clone(), data).instrument(span.clone()));
    let (requests, replica) = (member.requests.clone(), member.replica.clone());
    tasks.spawn(async move { requests.run().await }.instrument(span.clone()));
    tasks.spawn(async move { replica.watch_disk().await }.instrument(span.clone()));
    tasks.spawn(time::run(member.cluster.clone()).instrument(span.clone()));
    tasks.spawn(chain::run(member.cluster.clone()).instrument(span.clone()));
    tasks.spawn(handover::run(member.repair.clone()).instrument(span.clone()));
    tasks.spawn(hints::run(member.repair.clone()).instrument(span.clone()));
    tasks.spawn(anti_entropy::run(member.repair.clone()).instrument(span.clone()));
    tasks.spawn(pull::run(member.repair.clone()).instrument(span.clone()));
    tasks.spawn(tending::run(member.repair.clone()).instrument(span.clone()));
    tasks.spawn(recovery::run(member.repair.clone()).instrument(span.clone()));
    tasks.spawn(member.requests.voting.clone().run().instrument(span.clone()));
    tasks.spawn(sweep::run(member.requests.voting.clone()).instrument(span.clone()));
    tasks.spawn(refill::run(member.repair.clone()).instrument(span.clone()));
    tasks.spawn(
        watch_store(member.cluster.clone(), member.ambient.clone(), parts.engine.clone())
            .instrument(span.clone()),
    );
    tasks.spawn(member.clone().tell_of_changes().instrument(span.clone()));
    tasks.spawn(member.clone().record_expiries().instrument(span.clone()));
    tasks.spawn(keep_certified(member.clone()).instrument(span));
}

async fn keep_certified(member: Arc<Member>) {
    while member.ambient.unless_stopped(sleep(RENEWAL)).await.is_some() {
        if let Err(error) = renew_certificates(&member, None) {
            tracing::error!(%error, "the certificates were not renewed");
        }
    }
}

fn renew_certificates(
    Member { doors, ambient, .. }: &Member,
    secret: Option<&ClusterSecret>,
) -> Result<(), CredentialError> {
    let now = Duration::from_millis(ambient.now());
    doors.endpoints.iter().try_for_each(|it| ambient.draw(|rng| it.renew(secret, now, rng)))
}

async fn serve(member: Arc<Member>, endpoint: Endpoint) {
    let (tasks, closing) = (member.ambient.tasks.clone(), member.doors.closing.clone());
    let serving = Serving {
        tasks: tasks.clone(),
        answering: member.doors.answering.clone(),
        queues: member.ambient.queues.clone(),
        room: Room::new(member.config.limits.memory / 32),
        closing: closing.clone(),
        stop: member.ambient.stop.clone(),
        streams: member.doors.streams.clone(),
        turned_away: endpoint.turned_away.clone(),
    };
    let handle = move |role, connection: quinn::Connection| {
        if role == Role::Member {
            member.cluster.visited(connection.remote_address());
        }
        serve_connection(member.clone(), role, connection, serving.clone())
    };
    accept_loop(endpoint, closing, tasks, handle).await;
}

/// Reports a store that hangs or is broken: a silent hang is worse than a crash. A disk that is full is no reason to
/// stop: reads go on, and it is said when it begins and when it is over.
async fn watch_store(cluster: Arc<Cluster>, ambient: Arc<Ambient>, engine: Arc<dyn Engine>) {
    const INTERVAL: Duration = Duration::from_secs(1);
    let mut full = false;
    while ambient.unless_stopped(sleep(INTERVAL)).await.is_some() {
        let failure = match engine.health() {
            Health::Well => {
                if std::mem::take(&mut full) {
                    tracing::info!("the disk has space again: writes are taken");
                }
                continue;
            }
            Health::NoSpace { reason } => {
                if !std::mem::replace(&mut full, true) {
                    tracing::warn!(%reason, "writes are refused");
                }
                continue;
            }
            Health::Stalled { waiting, stuck } => {
                format!("{waiting} writes wait and none has finished for {} s", stuck.as_secs())
            }
            Health::Poisoned { reason } => reason,
        };
        ambient.fail(Failure::Store(failure));
        // The others need not find out by themselves. If nobody hears it, they do.
        timeout(LEAVE_TIMEOUT, cluster.leave(true)).await.ok();
        return;
    }
}

fn tree_key(secret: &ClusterSecret) -> TreeKey {
    TreeKey::new(lasting_key(secret, "merkle tree"))
}

/// A key that stays the same when the secret is changed.
fn lasting_key(secret: &ClusterSecret, label: &str) -> [u8; 16] {
    *secret.origin().derive(label).first_chunk().expect("16 bytes are fewer than 32")
}
