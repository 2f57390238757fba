//! Node startup: opens the data directory, checks it against the configured cluster parameters, and loads the
//! membership and voter state.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chinwag_membership::{
    Generation, Member, MemberRecord, Membership, MonotonicTime, PersistedMember, ValidatedConfig,
};
use chinwag_protocol::ClusterSecret;
use chinwag_protocol::socket::canonical;
use chinwag_storage::{ReplayedDirectory, Store, StoreOptions};
use chinwag_topology::{AcceptorStatuses, ClusterConfiguration, ReplicaGroup, VoterState};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde::de::DeserializeOwned;

use super::{StartError, tree_key};
use crate::cluster::topology::{check_buckets, persist_configuration};
use crate::cluster_time::ClusterTime;
use crate::config::Config;
use crate::environment::Environment;
use crate::replica::hlc::HybridLogicalClock;
use crate::transport::endpoint::{CertificateSources, Channel, Endpoint};
use crate::{metadata, registers};

/// Checks that this release can run on a data directory, before opening the directory changes it.
///
/// # Errors
/// [`StartError::Metadata`] if a later release has raised the directory's cluster version.
pub fn check_data_directory(directory: &ReplayedDirectory) -> Result<(), StartError> {
    decode_voter_state(directory.metadata(metadata::VOTER_STATE)).map(drop)
}

fn decode_voter_state(record: Option<Bytes>) -> Result<Option<VoterState>, StartError> {
    let malformed = || StartError::Metadata(metadata::VOTER_STATE.to_owned());
    record.map(|record| VoterState::from_record(&record).ok_or_else(malformed)).transpose()
}

/// A node whose endpoints and store are open, and whose tasks have not started.
pub(super) struct OpenedNode {
    pub(super) config: Config,
    pub(super) environment: Environment,
    pub(super) endpoints: [Endpoint; 2],
    pub(super) state: StartupState,
    pub(super) rng: StdRng,
}

impl OpenedNode {
    /// Validates the settings, and opens the endpoints and the store. `listed` is the result of
    /// [`Config::listed_configuration`], if the caller has it already.
    pub(super) async fn open(
        mut config: Config,
        secret: &ClusterSecret,
        environment: Environment,
        listed: Option<Arc<ClusterConfiguration>>,
    ) -> Result<Self, StartError> {
        config.validate()?;
        let mut rng = StdRng::from_seed(environment.seed);
        // Bind first, so that a port conflict is reported before the store is touched.
        let name = config.name.as_str();
        let sources =
            CertificateSources { secret: secret.clone(), node_tls: config.tls.clone(), cluster: None };
        let mut bind =
            |channel, address| Endpoint::open(channel, name, address, &sources, &environment, &mut rng);
        let endpoints = [bind(Channel::Data, config.listen)?, bind(Channel::Gossip, config.gossip_bind())?];
        let addresses = advertised(&config, &endpoints);
        let state = load(&mut config, secret, &environment, addresses, listed, &mut rng).await?;
        Ok(Self { config, environment, endpoints, state, rng })
    }
}

/// The opened store and the state with which a node starts.
pub(super) struct StartupState {
    pub(super) cluster_time: Arc<ClusterTime>,
    pub(super) hlc: Arc<HybridLogicalClock>,
    pub(super) store: Store,
    pub(super) membership: Membership,
    pub(super) voter_state: VoterState,
    pub(super) lost_replicas: BTreeSet<ReplicaGroup>,
    /// The timeout for connecting to a peer's gossip endpoint, which equals the probe timeout.
    pub(super) dial_timeout: Duration,
    /// Whether [`skip_bootstrap`](Self::skip_bootstrap) was called.
    pub(super) is_formed: bool,
}

impl StartupState {
    /// Advances a new node to the state after a bootstrap, in which it has met all `members` and has learned
    /// the `decided` configuration.
    pub(super) async fn skip_bootstrap(
        &mut self,
        members: &[Member],
        decided: &Arc<ClusterConfiguration>,
        rng: &mut StdRng,
    ) -> Result<(), StartError> {
        let me = self.membership.id();
        self.membership = Membership::converged(
            chinwag_membership::Config::default().validate()?,
            MemberRecord::clone(self.membership.me().record()),
            self.membership.parameters().clone(),
            members.iter().filter(|member| member.id() != me).cloned(),
            rng.random(),
            MonotonicTime::ORIGIN,
        )?;
        if let Some(learned) = self.voter_state.after_learning(decided, me) {
            persist_configuration(&self.store, me, &self.voter_state.configuration, &learned)?;
            self.store.barrier().await?;
            self.voter_state = learned;
            self.is_formed = true;
        }
        Ok(())
    }
}

/// Returns the advertised addresses of the data and gossip endpoints.
pub(super) fn advertised(config: &Config, [data, gossip]: &[Endpoint; 2]) -> [SocketAddr; 2] {
    let bound = |endpoint: &Endpoint, requested| endpoint.quic.local_addr().unwrap_or(requested);
    let address = config.advertise.unwrap_or_else(|| bound(data, config.listen));
    // If gossip listens on an unspecified address, peers reach it at the advertised host.
    let mut gossip = bound(gossip, config.gossip_bind());
    if gossip.ip().is_unspecified() {
        gossip.set_ip(address.ip());
    }
    [address, gossip].map(canonical)
}

/// Opens the store and creates the membership state machine of a node with these advertised addresses.
async fn load(
    config: &mut Config,
    secret: &ClusterSecret,
    environment: &Environment,
    [address, gossip]: [SocketAddr; 2],
    listed: Option<Arc<ClusterConfiguration>>,
    rng: &mut StdRng,
) -> Result<StartupState, StartError> {
    let cluster_time = Arc::new(ClusterTime::new(environment.clock.clone()));
    let hlc =
        Arc::new(HybridLogicalClock::new(cluster_time.clone()).with_wall_clock(config.wall_clock_timestamps));
    let budget = config.limits.memory_budget();
    let now_ms = u64::try_from(environment.clock.now().as_millis()).unwrap_or(u64::MAX);
    let options = StoreOptions {
        partitions: config.parameters.partitions.count(),
        class: config.parameters.initial_n.get(),
        hlc: Some(hlc.clone()),
        register_presence: registers::encoded_presence,
        clock_runs_max: config.limits.clock_runs_max,
        change_log_entries: config.limits.change_log_entries.max(1),
        cache_bytes: budget.key_cache,
        history_bytes: budget.merkle_history,
        ..StoreOptions::new(tree_key(secret), rng.random(), now_ms)
    };
    let store = Store::open(environment.engine.clone(), &options)?;
    cluster_time.load_high_water(&store)?;
    let settings = chinwag_membership::Config::default().validate()?;
    // The handshake with a distant peer, or on a full link, outlasts the probe that starts it.
    let dial_timeout = 4 * settings.probe_timeout;
    let identity = store.identity();
    let record = MemberRecord {
        name: config.name.clone(),
        directory_id: identity.directory,
        generation: Generation::new(identity.generation).unwrap_or(Generation::MAX),
        revision: 0,
        address,
        gossip,
        tokens: config.placement.tokens.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
    };
    match load_membership(config, &store, settings, record, listed, rng).await {
        Ok((membership, voter_state, lost_replicas)) => Ok(StartupState {
            cluster_time,
            hlc,
            store,
            membership,
            voter_state,
            lost_replicas,
            dial_timeout,
            is_formed: false,
        }),
        Err(error) => {
            // A failed start leaves the data directory unchanged.
            store.close()?;
            Err(error)
        }
    }
}

/// Checks the data directory against the configured cluster parameters, then loads the membership state
/// machine, the voter state, and the replicas that were lost with an earlier directory.
async fn load_membership(
    config: &mut Config,
    store: &Store,
    settings: ValidatedConfig,
    record: MemberRecord,
    listed: Option<Arc<ClusterConfiguration>>,
    rng: &mut StdRng,
) -> Result<(Membership, VoterState, BTreeSet<ReplicaGroup>), StartError> {
    let stored = decode_voter_state(store.metadata(metadata::VOTER_STATE)?)?;
    // The stored parameters are binding only once data was written under them or a configuration was decided.
    let is_bound = store.stored_layout()?.has_records
        || stored.as_ref().is_some_and(|state| state.configuration.id().epoch() > 0);
    if let Some(stored_parameters) = read_metadata(store, metadata::CLUSTER_PARAMETERS)?.filter(|_| is_bound)
    {
        config.parameters.compare(&stored_parameters).map_err(StartError::ParameterMismatch)?;
        // The configured replication factor applies only to a new cluster.
        config.parameters.initial_n =
            stored.as_ref().map_or(stored_parameters.initial_n, |it| it.configuration.parameters().initial_n);
    }
    let stored = stored.filter(|state| *state.configuration.parameters() == config.parameters);
    // A node that has lost its voter state gets a new storage id, and so loses its right to vote.
    let storage_id = read_metadata(store, metadata::STORAGE_ID)?
        .filter(|_| stored.is_some())
        .unwrap_or_else(|| rng.random());
    let known = known_members(store)?;
    let before =
        stored.unwrap_or_else(|| VoterState::new(ClusterConfiguration::empty(config.parameters.clone())));
    let first = listed_configuration(config, &before.configuration, listed);
    let mut voter_state = first.map_or_else(|| before.clone(), VoterState::new);
    voter_state.storage_id = storage_id;
    let statuses: AcceptorStatuses = read_metadata(store, metadata::ACCEPTOR_STATUSES)?.unwrap_or_default();
    voter_state.acceptor_statuses = statuses.after_reconfiguration(
        &before.configuration,
        &voter_state.configuration,
        config.name.id(),
        storage_id,
    );
    check_buckets(config, store, &before.configuration, &voter_state.configuration)
        .map_err(|error| StartError::Bucket { reason: error.to_string(), hint: error.hint() })?;
    let membership = Membership::new(
        settings,
        record,
        config.parameters.clone(),
        known,
        rng.random(),
        MonotonicTime::ORIGIN,
    )?
    .with_previous_address(read_metadata(store, metadata::HOLDER_ADDRESS)?);

    let mut lost_replicas: BTreeSet<_> = read_metadata(store, metadata::LOST_REPLICAS)?.unwrap_or_default();
    // Release 0.5 may have run on this directory since, and does not update the record.
    lost_replicas.retain(|&group| store.synced_epoch(group).is_none());

    drop(store.put_metadata(metadata::CLUSTER_PARAMETERS, &metadata::encode(&config.parameters))?);
    drop(store.put_metadata(metadata::STORAGE_ID, &metadata::encode(&storage_id))?);
    persist_configuration(store, config.name.id(), &before.configuration, &voter_state)?;
    store.barrier().await?;
    Ok((membership, voter_state, lost_replicas))
}

/// Returns the configuration of the static member list, if that replaces the `known` one.
fn listed_configuration(
    config: &Config,
    known: &ClusterConfiguration,
    listed: Option<Arc<ClusterConfiguration>>,
) -> Option<Arc<ClusterConfiguration>> {
    if known.id().epoch() > 0 || config.initial_members.is_empty() {
        return None;
    }
    let listed = listed.unwrap_or_else(|| Arc::new(config.listed_configuration()));
    (*listed != *known).then_some(listed)
}

fn read_metadata<T: DeserializeOwned>(store: &Store, name: &str) -> Result<Option<T>, StartError> {
    decode_metadata(store.metadata(name)?, name)
}

fn decode_metadata<T: DeserializeOwned>(record: Option<Bytes>, name: &str) -> Result<Option<T>, StartError> {
    let read = record.map(|bytes| postcard::from_bytes(&bytes));
    read.transpose().map_err(|_malformed| StartError::Metadata(name.to_owned()))
}

fn known_members(store: &Store) -> Result<Vec<PersistedMember>, StartError> {
    let Some(bytes) = store.metadata(metadata::MEMBERS)? else { return Ok(Vec::new()) };
    Ok(postcard::from_bytes(&bytes).unwrap_or_else(|_malformed| {
        // The list only saves the node from contacting its seeds, so losing it is harmless.
        tracing::warn!("the persisted member list is malformed; ignoring it");
        Vec::new()
    }))
}
