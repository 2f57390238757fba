//! What a member starts on: its data directory, which must have been founded with the facts that the member is started
//! with, and what the others are told of it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chinwag_membership::chain::{Configuration, Identity, Seats};
use chinwag_membership::{CheckedConfig, Generation, MemberRecord, Membership, Remembered, Time};
use chinwag_protocol::ClusterSecret;
use chinwag_storage::{Store, StoreOptions};
use rand::RngExt;
use rand::rngs::StdRng;

use super::{StartError, tree_key};
use crate::clocks::Clocks;
use crate::cluster::chain::{Ledger, check_buckets, note};
use crate::config::Config;
use crate::notes;
use crate::parts::Parts;
use crate::replica::registers;
use crate::replica::stamps::Stamps;
use crate::transport::endpoint::Endpoint;

/// A data directory that a member may start on, and what it knows at the start.
pub(super) struct Founded {
    pub(super) clocks: Arc<Clocks>,
    pub(super) stamps: Arc<Stamps>,
    pub(super) store: Store,
    pub(super) machine: Membership,
    pub(super) ledger: Ledger,
    /// What the others call its gossip endpoint.
    pub(super) gossip_address: SocketAddr,
    /// How long a probe may take, and so a dial for it.
    pub(super) dial_timeout: Duration,
}

/// What the others are told to use of these endpoints, for data and for gossip.
pub(super) fn advertised(config: &Config, [data, gossip]: &[Endpoint; 2]) -> [SocketAddr; 2] {
    let bound = |endpoint: &Endpoint, asked| endpoint.quic.local_addr().unwrap_or(asked);
    let address = config.advertise.unwrap_or_else(|| bound(data, config.listen));
    // Behind an unspecified address gossip is reached at the host that is advertised.
    let mut gossip = bound(gossip, config.gossip_bind());
    if gossip.ip().is_unspecified() {
        gossip.set_ip(address.ip());
    }
    [address, gossip]
}

/// Opens the store of a member that the others reach at these addresses, and makes its membership machine.
pub(super) async fn found(
    config: &Config,
    secret: &ClusterSecret,
    parts: &Parts,
    [address, gossip]: [SocketAddr; 2],
    rng: &mut StdRng,
) -> Result<Founded, StartError> {
    let clocks = Arc::new(Clocks::new(parts.clock.clone()));
    let stamps = Arc::new(Stamps::new(clocks.clone()));
    let options = StoreOptions {
        partitions: config.founding.partitions.count(),
        n: config.founding.n.get(),

        stamps: Some(stamps.clone()),
        register_has_value: registers::has_value,
        cache_bytes: config.limits.memory / 2,
        ..StoreOptions::new(tree_key(secret), rng.random(), parts.clock.now().as_secs())
    };
    let store = Store::open(parts.engine.clone(), &options)?;
    let settings = chinwag_membership::Config::default().validate()?;
    let dial_timeout = settings.probe_timeout;
    let identity = store.identity();
    let record = MemberRecord {
        name: config.name.clone(),
        directory: identity.directory,
        generation: Generation::new(identity.generation).unwrap_or(Generation::MAX),
        revision: 0,
        address,
        gossip,
        tokens: config.share.tokens.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
    };
    match introduce(config, &store, settings, record, rng).await {
        Ok((machine, ledger)) => {
            Ok(Founded { clocks, stamps, store, machine, ledger, gossip_address: gossip, dial_timeout })
        }
        Err(error) => {
            // A start that is refused leaves the directory as it was.
            store.close()?;
            Err(error)
        }
    }
}

/// The membership machine and the ledger of a member that may start: its directory was founded as its configuration says.
async fn introduce(
    config: &Config,
    store: &Store,
    settings: CheckedConfig,
    record: MemberRecord,
    rng: &mut StdRng,
) -> Result<(Membership, Ledger), StartError> {
    let stored: Option<Ledger> = read(store, notes::LEDGER)?;
    let has_fellows =
        |it: &Ledger| it.configuration.version().epoch() > 0 && it.configuration.members().len() > 1;
    // Facts that nobody else has agreed to bind nobody before something is stored.
    let is_bound = store.bound()?.to_founding || stored.as_ref().is_some_and(has_fellows);
    if let Some(noted) = read(store, notes::FOUNDING)?.filter(|_| is_bound) {
        config.founding.compare(&noted).map_err(StartError::Founding)?;
    }
    let stored = stored.filter(|it| *it.configuration.founding() == config.founding);
    // Who has lost its vote has lost the right to it.
    let identity = read(store, notes::IDENTITY)?.filter(|_| stored.is_some()).unwrap_or_else(|| rng.random());
    let known = known_members(store)?;
    let before = stored.unwrap_or_else(|| Ledger::new(Configuration::none(config.founding.clone())));
    let first = first_configuration(config, &before.configuration, identity, known.is_empty());
    let mut ledger = first.map_or_else(|| before.clone(), Ledger::new);
    ledger.identity = identity;
    let seats: Seats = read(store, notes::SEATS)?.unwrap_or_default();
    ledger.seats = seats.following(&before.configuration, &ledger.configuration, config.name.id(), identity);
    check_buckets(config, store, &before.configuration, &ledger.configuration).map_err(StartError::Bucket)?;
    let machine =
        Membership::new(settings, record, config.founding.clone(), known, rng.random(), Time::ORIGIN)?;

    drop(store.put_note(notes::FOUNDING, &notes::encode(&config.founding))?);
    drop(store.put_note(notes::IDENTITY, &notes::encode(&identity))?);
    note(store, config.name.id(), &before.configuration, &ledger)?;
    store.barrier().await?;
    Ok((machine, ledger))
}

/// What a member begins with that knows of no decision: its list of founders, or a cluster of its own if it has nobody to ask.
fn first_configuration(
    config: &Config,
    known: &Configuration,
    identity: Identity,
    has_met_nobody: bool,
) -> Option<Configuration> {
    let (founding, buckets) = (config.founding.clone(), config.buckets.to_vec());
    if known.version().epoch() > 0 {
        None
    } else if !config.listed.is_empty() {
        Some(Configuration::listed(founding, buckets, config.listed.clone())).filter(|it| it != known)
    } else {
        let is_alone =
            known.members().is_empty() && has_met_nobody && config.seeds.is_empty() && !config.more_seeds;
        is_alone.then(|| config.founded(identity))
    }
}

fn read<T: serde::de::DeserializeOwned>(store: &Store, name: &str) -> Result<Option<T>, StartError> {
    let read = store.note(name)?.map(|bytes| postcard::from_bytes(&bytes));
    read.transpose().map_err(|_malformed| StartError::Note(name.to_owned()))
}

fn known_members(store: &Store) -> Result<Vec<Remembered>, StartError> {
    let Some(bytes) = store.note(notes::MEMBERS)? else { return Ok(Vec::new()) };
    Ok(postcard::from_bytes(&bytes).unwrap_or_else(|error| {
        // It only spares the member its seeds.
        tracing::warn!(%error, "the members of the last run are forgotten");
        Vec::new()
    }))
}
