//! Experiments on external stores, with the same workloads, faults and measurements as on chinwag. This
//! module defines the supported stores and their capabilities. `redis`, `etcd` and `chinwag` implement the
//! clients, and `servers` manages the server processes.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::str::FromStr;
use std::time::Duration;

use chinwag_client::Client;
use chinwag_fuzz_net::{FaultTable, LinkFaults, NodeSupervisor, Scenario, ScenarioAction, TcpRelay};
use tokio::time::Instant;

use super::cluster::ClusterShape;
use super::convergence::wait_for_convergence;
use super::deployment::{Deployment, FinishedRun};
use super::driver::session_clients;
use super::error::{ExperimentError, ExternalStoreError};
use super::placement::{KeyPlacement, Placements, owners};
use super::recorder::Recorder;
use super::results::ExperimentResults;
use super::target::{NodeClient, Target};
use crate::history::{ConsistencyLevel, DataModel, Operation, OperationKind};
use crate::invariants::{InvariantViolation, lost_acknowledged_writes, not_converged, unwritten_values};
use crate::workload::Workload;

mod chinwag;
mod etcd;
mod redis;
mod servers;

use servers::ServerProcesses;

/// The prefix of all experiment keys, so that the existing data of a running store is left alone.
const PREFIX: &str = "chinwag:";
/// The timeout for requests that are not part of the workload.
const CONTROL_TIMEOUT: Duration = Duration::from_secs(1);
/// The time that a running store is given to delete a key, and that its nodes are given to converge
/// afterwards.
const CLEAR_TIMEOUT: Duration = Duration::from_secs(20);

/// Identifies an external store.
///
/// - `redis` or `etcd`: a store that is started for the experiment and stopped afterwards.
/// - `redis://HOST:PORT,HOST:PORT` (primary first) or `etcd://HOST:PORT,HOST:PORT`: a store that is already
///   running. Put `USER:PASSWORD@` before the first address if the store requires a login. Use `rediss` for
///   Redis over TLS.
///
/// `valkey` and `valkeys` work like `redis` and `rediss`.
#[derive(Clone, PartialEq, Eq)]
pub struct StoreSpec {
    kind: StoreKind,
    /// The node addresses of a running store. Empty for a store that the experiment starts.
    addresses: Vec<String>,
    /// The text before the `@`, verbatim.
    login: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StoreKind {
    Redis,
    RedisOverTls,
    Valkey,
    ValkeyOverTls,
    Etcd,
}

impl StoreKind {
    const ALL: [Self; 5] = [Self::Redis, Self::RedisOverTls, Self::Valkey, Self::ValkeyOverTls, Self::Etcd];

    fn uses_tls(self) -> bool {
        matches!(self, Self::RedisOverTls | Self::ValkeyOverTls)
    }

    /// Returns the URL scheme.
    fn scheme(self) -> &'static str {
        match self {
            Self::Redis => "redis",
            Self::RedisOverTls => "rediss",
            Self::Valkey => "valkey",
            Self::ValkeyOverTls => "valkeys",
            Self::Etcd => "etcd",
        }
    }
}

/// An error in parsing the name or URL of an external store.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParseStoreError {
    /// The kind of store is not supported.
    #[error(
        "expected redis, valkey, etcd, or the URL of a running store: chinwag://HOST:PORT, \
         redis://HOST:PORT,HOST:PORT (primary first) or etcd://HOST:PORT"
    )]
    UnknownKind,
    /// A node's address is not of the form `HOST:PORT`.
    #[error("invalid address `{0}`: expected HOST:PORT")]
    InvalidAddress(String),
}

/// An external store that is ready for requests.
#[derive(Debug)]
pub(super) struct ExternalDeployment<T> {
    nodes: BTreeMap<String, T>,
    /// True if the store was running before the experiment. The experiment then deletes its own keys.
    is_shared: bool,
    /// The server processes, if the experiment started them.
    servers: ServerProcesses,
    /// The relays that carry the traffic between the nodes. Dropping them closes the relays.
    _relays: Vec<TcpRelay>,
    /// The leader when the workload began, if the store has one.
    leader: Option<String>,
}

/// The deployment of the store that a [`StoreSpec`] names.
#[derive(Debug)]
pub(super) enum DeployedStore {
    Redis(ExternalDeployment<redis::RedisClient>),
    Etcd(ExternalDeployment<etcd::EtcdClient>),
}

impl<T> ExternalDeployment<T> {
    /// Wraps a store that the experiment has started.
    fn started(nodes: BTreeMap<String, T>, servers: ServerProcesses, relays: Vec<TcpRelay>) -> Self {
        Self { nodes, is_shared: false, servers, _relays: relays, leader: None }
    }

    /// Wraps a store that was already running.
    fn running(nodes: BTreeMap<String, T>) -> Self {
        Self {
            nodes,
            is_shared: true,
            servers: ServerProcesses::default(),
            _relays: Vec::new(),
            leader: None,
        }
    }
}

impl<T: StoreNode> Deployment for ExternalDeployment<T> {
    type NodeClient = T;
    type SessionClient = T;

    async fn data_model(&self) -> Result<DataModel, ExperimentError> {
        Ok(T::model(&self.nodes).await?)
    }

    async fn prepare_keys(&mut self, keys: &[String]) -> Result<Placements, ExperimentError> {
        let placements = T::placements(&self.nodes, keys).await?;
        if self.is_shared {
            T::prepare(&self.nodes, &placements).await?;
        }
        Ok(placements)
    }

    async fn begin_history(
        &mut self,
        _: &Scenario,
        workload: &Workload,
        _: &Recorder,
    ) -> (Vec<NodeClient<T>>, Instant) {
        for (name, node) in &self.nodes {
            if node.is_leader().await {
                self.leader = Some(name.clone());
            }
        }
        let clients = session_clients(&self.nodes, workload.sessions_at).await;
        (clients, Instant::now())
    }

    fn nodes(&self) -> &BTreeMap<String, T> {
        &self.nodes
    }

    fn supervisor(&mut self) -> &mut impl NodeSupervisor<Error: Send + Sync> {
        &mut self.servers
    }

    async fn finish(self, run: FinishedRun<'_>, results: &mut ExperimentResults) {
        if self.is_shared
            && let Err(error) = T::clear(&self.nodes, run.placements).await
        {
            tracing::warn!(%error, "failed to delete the experiment's keys, which have the prefix {PREFIX}");
        }
        results.violations = T::violations(&run, results);
        results.leader = self.leader;
    }
}

/// The operations that an experiment needs from a store's nodes, in addition to the workload's requests.
pub(super) trait StoreNode: Target {
    /// Checks the history in `results` and the final state of `run`. The default suits a store in which every
    /// write overwrites the previous value.
    fn violations(run: &FinishedRun<'_>, results: &ExperimentResults) -> Vec<InvariantViolation> {
        let mut violations = lost_acknowledged_writes(&results.compact_history, &run.state, run.disks_lost);
        violations.extend(unwritten_values(&results.compact_history, &run.state));
        violations.extend(not_converged(&run.state, &owners(run.placements)));
        violations
    }

    /// Returns the store's data model.
    async fn model(_nodes: &BTreeMap<String, Self>) -> Result<DataModel, ExternalStoreError> {
        Ok(DataModel::Register)
    }

    /// Returns true if this node is currently the leader, which orders the writes of all nodes.
    async fn is_leader(&self) -> bool {
        false
    }

    /// Returns the placement of each key. By default, every node stores every key.
    async fn placements(
        nodes: &BTreeMap<String, Self>,
        keys: &[String],
    ) -> Result<Placements, ExternalStoreError> {
        let placement = KeyPlacement { partition: 0, owners: nodes.keys().cloned().collect() };
        Ok(keys.iter().map(|key| (key.clone(), placement.clone())).collect())
    }

    /// Prepares an already running store for the experiment's keys.
    async fn prepare(
        nodes: &BTreeMap<String, Self>,
        placements: &Placements,
    ) -> Result<(), ExternalStoreError> {
        Self::clear(nodes, placements).await
    }

    /// Deletes the experiment's keys, and waits until all nodes have converged.
    async fn clear(
        nodes: &BTreeMap<String, Self>,
        placements: &Placements,
    ) -> Result<(), ExternalStoreError> {
        let (name, client) = nodes.iter().next().expect("a store has members");
        for key in placements.keys() {
            let mut delete = Operation::new(0, 0, name, OperationKind::Delete, ConsistencyLevel::One, key);
            let deleted = client.write(&mut delete, None, None, CLEAR_TIMEOUT, None).await;
            deleted.map_err(|failure| {
                node_error(name, format!("failed to delete a key: {}", failure.outcome.reason()))
            })?;
        }
        let converged = wait_for_convergence(
            nodes,
            || owners(placements),
            || None,
            || true,
            Instant::now() + CLEAR_TIMEOUT,
        )
        .await;
        let what = "and the other nodes did not converge\n\
             hint: list only nodes of one cluster; for Redis, list the primary first";
        converged.all.map(drop).ok_or_else(|| node_error(name, what.to_owned()))
    }
}

/// Creates the error for a node that failed as `what` describes.
fn node_error(member: &str, what: String) -> ExternalStoreError {
    ExternalStoreError::Node { member: member.to_owned(), what }
}

impl StoreSpec {
    /// Returns the number of nodes, if the store is already running.
    #[must_use]
    pub fn node_count(&self) -> Option<u16> {
        u16::try_from(self.addresses.len()).ok().filter(|&count| count > 0)
    }

    /// Checks that this store supports the faults of `scenario` and the consistency levels of `workload`.
    ///
    /// # Errors
    /// Describes the first unsupported fault or level.
    pub fn check(
        &self,
        scenario: &Scenario,
        workload: &Workload,
        shape: ClusterShape,
    ) -> Result<(), ExternalStoreError> {
        self.check_faults(scenario)?;
        self.check_levels(workload, self.node_names(shape).len())
    }

    /// Checks that all faults of `scenario` can be injected into this store.
    fn check_faults(&self, scenario: &Scenario) -> Result<(), ExternalStoreError> {
        let sets_clock = |action: &ScenarioAction| {
            matches!(action, ScenarioAction::ClockSkew { .. } | ScenarioAction::ClockJump { .. })
        };
        if scenario.steps().iter().any(|step| sets_clock(step.action())) {
            return Err(ExternalStoreError::UnsupportedFault(
                "clock faults cannot be injected into another store\n\
                 hint: remove clock_skew and clock_jump from the scenario",
            ));
        }
        if scenario.steps().iter().any(|step| matches!(step.action(), ScenarioAction::Ring(_))) {
            return Err(ExternalStoreError::UnsupportedFault(
                "ring changes cannot be applied to another store\n\
                 hint: remove the ring changes from the scenario",
            ));
        }
        let loses_disk =
            |action: &ScenarioAction| matches!(action, ScenarioAction::Crash { lose_disk: true, .. });
        if self.kind == StoreKind::Etcd && scenario.steps().iter().any(|step| loses_disk(step.action())) {
            return Err(ExternalStoreError::UnsupportedFault(
                "an etcd member cannot rejoin after losing its disk\n\
                 hint: remove lose_disk from the scenario",
            ));
        }
        if self.node_count().is_some() { require_no_faults(scenario) } else { Ok(()) }
    }

    /// Checks that this store supports all consistency levels of `workload`.
    fn check_levels(&self, workload: &Workload, node_count: usize) -> Result<(), ExternalStoreError> {
        let check = |kind, level| match self.kind {
            StoreKind::Redis | StoreKind::RedisOverTls | StoreKind::Valkey | StoreKind::ValkeyOverTls => {
                redis::check_level(kind, level, node_count)
            }
            StoreKind::Etcd => etcd::check_level(kind, level),
        };
        for &(level, _) in &workload.levels {
            check(OperationKind::Get, level)?;
            check(OperationKind::Put, workload.write_level.unwrap_or(level))?;
        }
        Ok(())
    }

    /// Returns the names of the nodes: the addresses of a running store, and otherwise the names in `shape`.
    pub(super) fn node_names(&self, shape: ClusterShape) -> Vec<String> {
        match self.node_count() {
            Some(_) => self.addresses.clone(),
            None => shape.names().iter().map(|name| name.as_str().to_owned()).collect(),
        }
    }

    /// Connects to the nodes `names` if the store is already running. Otherwise starts them, with their data
    /// below `directory` and with the faults of `table` on the links between them.
    pub(super) async fn deploy(
        &self,
        names: &[String],
        directory: &Path,
        table: &FaultTable,
    ) -> Result<DeployedStore, ExternalStoreError> {
        let is_running = self.node_count().is_some();
        let login = self.login.as_deref();
        match self.kind {
            StoreKind::Redis | StoreKind::RedisOverTls | StoreKind::Valkey | StoreKind::ValkeyOverTls
                if is_running =>
            {
                let scheme = if self.kind.uses_tls() { "rediss" } else { "redis" };
                redis::attach(scheme, login, names).map(DeployedStore::Redis)
            }
            StoreKind::Redis | StoreKind::RedisOverTls => {
                redis::start(&["redis-server", "valkey-server"], names, directory, table)
                    .await
                    .map(DeployedStore::Redis)
            }
            StoreKind::Valkey | StoreKind::ValkeyOverTls => {
                redis::start(&["valkey-server"], names, directory, table).await.map(DeployedStore::Redis)
            }
            StoreKind::Etcd if is_running => etcd::attach(login, names).await.map(DeployedStore::Etcd),
            StoreKind::Etcd => etcd::start(names, directory, table).await.map(DeployedStore::Etcd),
        }
    }
}

impl FromStr for StoreSpec {
    type Err = ParseStoreError;

    fn from_str(text: &str) -> Result<Self, ParseStoreError> {
        let (name, nodes) = text.split_once("://").map_or((text, None), |(name, rest)| (name, Some(rest)));
        let kind = StoreKind::ALL
            .into_iter()
            .find(|kind| kind.scheme() == name)
            .ok_or(ParseStoreError::UnknownKind)?;
        let Some(nodes) = nodes else {
            let can_start = !kind.uses_tls();
            return can_start
                .then_some(Self { kind, addresses: Vec::new(), login: None })
                .ok_or(ParseStoreError::UnknownKind);
        };
        // A password may contain any character except `@`, which must be written as %40.
        let (login, addresses) =
            nodes.split_once('@').map_or((None, nodes), |(login, rest)| (Some(login.to_owned()), rest));
        let check = |address: &str| {
            let parts = address.rsplit_once(':').filter(|(host, _)| !host.is_empty() && !host.contains('@'));
            let port = parts.and_then(|(_, port)| port.parse::<u16>().ok());
            port.map(|_| address.to_owned())
                .ok_or_else(|| ParseStoreError::InvalidAddress(address.to_owned()))
        };
        let addresses = addresses.split(',').map(check).collect::<Result<_, _>>()?;
        Ok(Self { kind, addresses, login })
    }
}

/// Omits the password, because the output goes into summaries and logs.
impl fmt::Display for StoreSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.kind.scheme())?;
        if self.addresses.is_empty() {
            return Ok(());
        }
        f.write_str("://")?;
        if let Some(login) = &self.login {
            // A login without a colon may be a password, as it is for `redis-cli`.
            if let Some((user, _password)) = login.split_once(':') {
                write!(f, "{user}:")?;
            }
            f.write_str("PASSWORD@")?;
        }
        f.write_str(&self.addresses.join(","))
    }
}

impl fmt::Debug for StoreSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StoreSpec({self})")
    }
}

/// Returns the deployment of a chinwag cluster that is already running. `clients` has a client for each node,
/// by node name, and `key_prefix` is put before every key.
pub(super) fn running_cluster(
    clients: BTreeMap<String, Client>,
    key_prefix: &str,
) -> impl Deployment + use<> {
    ExternalDeployment::running(chinwag::attach(clients, key_prefix))
}

/// Checks that `scenario` has no faults, because none can be injected into a store that is already running.
///
/// # Errors
/// If the scenario has steps, a nemesis or link faults.
pub fn require_no_faults(scenario: &Scenario) -> Result<(), ExternalStoreError> {
    let has_steps = !scenario.steps().is_empty() || scenario.nemesis().is_some();
    if has_steps || *scenario.links() != LinkFaults::default() {
        return Err(ExternalStoreError::UnsupportedFault(
            "faults cannot be injected into a store that is already running\n\
             hint: use a scenario without faults, such as `quiet`, or let chinwag start the store with \
             --store redis or --store etcd",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_without_a_colon_is_hidden() {
        let store: StoreSpec = "redis://hunter2@a:1".parse().unwrap();
        assert_eq!(store.to_string(), "redis://PASSWORD@a:1");
    }

    #[test]
    fn store_urls_round_trip_and_hide_the_password() {
        let shown = |text: &str| text.parse::<StoreSpec>().map(|store| store.to_string());
        for same in [
            "redis",
            "etcd",
            "redis://a:1,b:2",
            "rediss://a:1",
            "valkey",
            "valkeys://a:1",
            "etcd://[::1]:2379",
        ] {
            assert_eq!(shown(same).unwrap(), same);
        }
        assert_eq!(shown("redis://:hunter2@a:1,b:2").unwrap(), "redis://:PASSWORD@a:1,b:2");
        let store: StoreSpec = "etcd://root:hunter2@a:1".parse().unwrap();
        assert_eq!(format!("{store:?}"), "StoreSpec(etcd://root:PASSWORD@a:1)");
        assert_eq!(shown("rediss"), Err(ParseStoreError::UnknownKind), "what is started here needs no TLS");
        assert_eq!(shown("redis://:a@b@c:1"), Err(ParseStoreError::InvalidAddress("b@c:1".to_owned())));
        assert_eq!(shown("redis://a"), Err(ParseStoreError::InvalidAddress("a".to_owned())));
    }
}
