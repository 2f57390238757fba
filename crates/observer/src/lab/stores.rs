//! Experiments on external stores, with the same workloads, faults and measurements as on chinwag. This
//! module defines the supported stores and their capabilities. `redis`, `etcd` and `chinwag` implement the
//! clients, and `servers` manages the server processes.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::Path;
use std::str::FromStr;
use std::time::Duration;

use chinwag_client::Client;
use chinwag_fuzz_net::{FaultTable, LinkFaults, Scenario, ScenarioAction, TcpRelay};
use tokio::time::Instant;

use super::convergence::{read_replicas, wait_for_convergence};
use super::driver::session_clients;
use super::experiment::{
    Experiment, ExperimentError, ExperimentProgress, ExperimentResults, KeyPlacement, data_violations, owners,
};
use super::recorder::{HistoryStorage, Recorder};
use super::runner::{RunOutcome, Runner};
use super::target::Target;
use crate::compact::CompactHistory;
use crate::history::{ConsistencyLevel, DataModel, HistoryHeader, Operation, OperationKind};
use crate::invariants::{
    FinalState, Invariant, InvariantViolation, lost_acknowledged_writes, not_converged, unwritten_values,
};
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
    Etcd,
}

impl StoreKind {
    const ALL: [Self; 3] = [Self::Redis, Self::RedisOverTls, Self::Etcd];

    /// Returns the URL scheme.
    fn scheme(self) -> &'static str {
        match self {
            Self::Redis => "redis",
            Self::RedisOverTls => "rediss",
            Self::Etcd => "etcd",
        }
    }
}

/// An error in parsing the name or URL of an external store.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParseStoreError {
    /// The kind of store is not supported.
    #[error(
        "write redis or etcd, or for one that runs chinwag://HOST:PORT, redis://HOST:PORT,HOST:PORT with the primary first, or \
         etcd://HOST:PORT"
    )]
    UnknownKind,
    /// A node's address is not of the form `HOST:PORT`.
    #[error("`{0}` is no HOST:PORT")]
    InvalidAddress(String),
}

/// An external store could not be started, or does not support the experiment.
#[derive(Debug, thiserror::Error)]
pub enum ExternalStoreError {
    /// The store does not support a consistency level. Nothing was started.
    #[error("{store} has no {kind} at `{level}`: {instead}")]
    UnsupportedLevel {
        /// The name of the store.
        store: &'static str,
        /// The kind of operation.
        kind: OperationKind,
        /// The unsupported level.
        level: ConsistencyLevel,
        /// An explanation of the levels that the store supports.
        instead: &'static str,
    },
    /// A fault of the scenario cannot be injected into the store. Nothing was started.
    #[error("{0}")]
    UnsupportedFault(&'static str),
    /// The store's server program could not be run.
    #[error("cannot run {program}: {source}; install it, or name a store that runs")]
    Program {
        /// The name of the program, or of its alternatives.
        program: String,
        /// The underlying error.
        source: io::Error,
    },
    /// A node did not start, or a running store does not respond.
    #[error("{member} {what}")]
    Node {
        /// The node's name.
        member: String,
        /// A description of the failure.
        what: String,
    },
    /// A node's directory, port or process could not be set up.
    #[error("cannot make room for {member}: {source}")]
    Setup {
        /// The node's name.
        member: String,
        /// The underlying error.
        source: io::Error,
    },
}

/// An external store that is ready for requests.
#[derive(Debug)]
struct ReadyStore<T> {
    nodes: BTreeMap<String, T>,
    /// The server processes, if the experiment started them.
    servers: ServerProcesses,
    /// The relays that carry the traffic between the nodes. Dropping them closes the relays.
    relays: Vec<TcpRelay>,
}

impl<T> ReadyStore<T> {
    /// Wraps a store that was already running.
    fn running(nodes: BTreeMap<String, T>) -> Self {
        Self { nodes, servers: ServerProcesses::default(), relays: Vec::new() }
    }
}

/// The operations that an experiment needs from a store's nodes, in addition to the workload's requests.
trait StoreNode: Target {
    /// True if the store is a chinwag cluster, which is checked against chinwag's own invariants.
    const IS_CHINWAG: bool = false;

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
    ) -> Result<BTreeMap<String, KeyPlacement>, ExternalStoreError> {
        let placement = KeyPlacement { partition: 0, owners: nodes.keys().cloned().collect() };
        Ok(keys.iter().map(|key| (key.clone(), placement.clone())).collect())
    }

    /// Prepares an already running store for the experiment's keys.
    async fn prepare(
        nodes: &BTreeMap<String, Self>,
        placements: &BTreeMap<String, KeyPlacement>,
    ) -> Result<(), ExternalStoreError> {
        Self::clear(nodes, placements).await
    }

    /// Deletes the experiment's keys, and waits until all nodes have converged.
    async fn clear(
        nodes: &BTreeMap<String, Self>,
        placements: &BTreeMap<String, KeyPlacement>,
    ) -> Result<(), ExternalStoreError> {
        let (name, client) = nodes.iter().next().expect("a store has members");
        for key in placements.keys() {
            let mut delete = Operation::new(0, 0, name, OperationKind::Delete, ConsistencyLevel::One, key);
            let deleted = client.write(&mut delete, None, None, CLEAR_TIMEOUT, None).await;
            deleted.map_err(|outcome| {
                node_error(name, format!("does not let a key be deleted: {}", outcome.reason()))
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
        let what = "and the others do not come to agree: are they replicas of one primary, named first?";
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

    /// Checks that all faults of `scenario` can be injected into this store.
    ///
    /// # Errors
    /// Describes the first unsupported fault.
    pub fn check_faults(&self, scenario: &Scenario) -> Result<(), ExternalStoreError> {
        let sets_clock = |action: &ScenarioAction| {
            matches!(action, ScenarioAction::ClockSkew { .. } | ScenarioAction::ClockJump { .. })
        };
        if scenario.steps().iter().any(|step| sets_clock(step.action())) {
            return Err(ExternalStoreError::UnsupportedFault(
                "the scenario sets members' clocks, which can only be done to chinwag's own members: take these steps out",
            ));
        }
        if scenario.steps().iter().any(|step| matches!(step.action(), ScenarioAction::Ring(_))) {
            return Err(ExternalStoreError::UnsupportedFault(
                "the scenario changes the ring, which can only be done to chinwag's own members: take these steps out",
            ));
        }
        let loses_disk =
            |action: &ScenarioAction| matches!(action, ScenarioAction::Crash { lose_disk: true, .. });
        if self.kind == StoreKind::Etcd && scenario.steps().iter().any(|step| loses_disk(step.action())) {
            return Err(ExternalStoreError::UnsupportedFault(
                "the scenario takes a member's disk, and etcd takes no member back without it: let it crash only",
            ));
        }
        if self.node_count().is_some() { require_no_faults(scenario) } else { Ok(()) }
    }

    /// Checks that this store supports all consistency levels of `workload`.
    fn check_levels(&self, workload: &Workload, node_count: usize) -> Result<(), ExternalStoreError> {
        let check = |kind, level| match self.kind {
            StoreKind::Redis | StoreKind::RedisOverTls => redis::check_level(kind, level, node_count),
            StoreKind::Etcd => etcd::check_level(kind, level),
        };
        for &(level, _) in &workload.levels {
            check(OperationKind::Get, level)?;
            check(OperationKind::Put, workload.write_level.unwrap_or(level))?;
        }
        Ok(())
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
            let can_start = kind != StoreKind::RedisOverTls;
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
            write!(f, "{}:PASSWORD@", login.split(':').next().unwrap_or_default())?;
        }
        f.write_str(&self.addresses.join(","))
    }
}

impl fmt::Debug for StoreSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Store({self})")
    }
}

impl Experiment {
    /// Runs the experiment on an external store.
    pub(super) async fn run_on_external_store(
        self,
        store: &StoreSpec,
        directory: &Path,
        table: &FaultTable,
        storage: &HistoryStorage,
        on_progress: &mut dyn FnMut(ExperimentProgress),
    ) -> Result<ExperimentResults, ExperimentError> {
        let names: Vec<String> = match store.node_count() {
            Some(_) => store.addresses.clone(),
            None => self.cluster.shape.names().iter().map(|name| name.as_str().to_owned()).collect(),
        };
        store.check_faults(&self.scenario)?;
        store.check_levels(&self.workload, names.len())?;
        let is_running = store.node_count().is_some();
        match store.kind {
            StoreKind::Redis | StoreKind::RedisOverTls => {
                let ready = if is_running {
                    redis::attach(store.kind.scheme(), store.login.as_deref(), &names)?
                } else {
                    redis::start(&names, directory, table).await?
                };
                self.run_with(ready, is_running, table, storage, on_progress).await
            }
            StoreKind::Etcd => {
                let ready = if is_running {
                    etcd::attach(store.login.as_deref(), &names).await?
                } else {
                    etcd::start(&names, directory, table).await?
                };
                self.run_with(ready, is_running, table, storage, on_progress).await
            }
        }
    }

    /// Runs the experiment on a chinwag cluster that is already running, through `clients`.
    pub(super) async fn run_on_running_cluster(
        self,
        clients: BTreeMap<String, Client>,
        key_prefix: &str,
        table: &FaultTable,
        storage: &HistoryStorage,
        on_progress: &mut dyn FnMut(ExperimentProgress),
    ) -> Result<ExperimentResults, ExperimentError> {
        require_no_faults(&self.scenario)?;
        let ready = ReadyStore::running(chinwag::attach(clients, key_prefix));
        self.run_with(ready, true, table, storage, on_progress).await
    }

    async fn run_with<T: StoreNode>(
        self,
        ready: ReadyStore<T>,
        was_running: bool,
        table: &FaultTable,
        storage: &HistoryStorage,
        on_progress: &mut dyn FnMut(ExperimentProgress),
    ) -> Result<ExperimentResults, ExperimentError> {
        let Self { scenario, workload, mut keys, seed, configuration, .. } = self;
        let ReadyStore { nodes, mut servers, relays: _relays } = ready;
        let plan = workload.plan()?;
        let scenario_name = Some(scenario.name.clone());
        let model = T::model(&nodes).await?;
        let header = HistoryHeader {
            seed: Some(seed),
            scenario: scenario_name,
            configuration,
            model,
            compare_and_set: false,
        };
        let recorder = Recorder::new(storage, header).map_err(ExperimentError::History)?;
        keys.extend(plan.inserted(scenario.duration()));
        let placements = T::placements(&nodes, &keys).await?;
        if was_running {
            T::prepare(&nodes, &placements).await?;
        }

        let mut leader = None;
        for (name, node) in &nodes {
            if node.is_leader().await {
                leader = Some(name.clone());
            }
        }
        let clients = session_clients(&nodes, plan.workload().sessions_at).await;
        let runner = Runner {
            replicas: None,
            scenario: &scenario,
            table,
            nodes: &nodes,
            placements: &placements,
            zero: Instant::now(),
            recorder: recorder.clone(),
        };
        let running = Box::pin(runner.run(plan, &clients, &mut servers, |config, timeline| {
            on_progress(ExperimentProgress::new(config, timeline, Vec::new(), (0, 0)));
        }));
        let RunOutcome { disks_lost, pacing, converged_after: agreed, convergence, .. } = running.await?;
        let state = read_replicas(&nodes, &keys).await;
        let (history, compact_history) = recorder.finish().map_err(ExperimentError::History)?;
        if was_running && let Err(error) = T::clear(&nodes, &placements).await {
            tracing::warn!(%error, "the experiment's keys are not all deleted: their names begin with {PREFIX}");
        }
        let violations = if T::IS_CHINWAG {
            data_violations(&history, &compact_history, &state, &placements, disks_lost)
        } else {
            overwrite_store_violations(&compact_history, &state, &placements, disks_lost)
        };
        let converged_after =
            agreed.filter(|_| violations.iter().all(|violation| violation.invariant != Invariant::Converged));
        let load = pacing.summary(&compact_history);
        let unsent = pacing.unsent;
        let links = table.stats();
        let results = ExperimentResults {
            history,
            compact_history,
            leader,
            converged_after,
            violations,
            ..ExperimentResults::default()
        };
        Ok(ExperimentResults { unsent, load, convergence, links, ..results })
    }
}

/// Checks the final state of a store in which every write overwrites the previous value.
fn overwrite_store_violations(
    compact_history: &CompactHistory,
    state: &FinalState,
    placements: &BTreeMap<String, KeyPlacement>,
    disks_lost: usize,
) -> Vec<InvariantViolation> {
    let mut violations = lost_acknowledged_writes(compact_history, state, disks_lost);
    violations.extend(unwritten_values(compact_history, state));
    violations.extend(not_converged(state, &owners(placements)));
    violations
}

/// Checks that `scenario` has no faults, because none can be injected into a store that is already running.
///
/// # Errors
/// If the scenario has steps, a nemesis or link faults.
pub fn require_no_faults(scenario: &Scenario) -> Result<(), ExternalStoreError> {
    let has_steps = !scenario.steps().is_empty() || scenario.nemesis().is_some();
    if has_steps || *scenario.links() != LinkFaults::default() {
        return Err(ExternalStoreError::UnsupportedFault(
            "the scenario has faults, which cannot be played on a store that runs already: give --store redis or \
             --store etcd for one that is started here, or a scenario without faults such as scenarios/quiet.toml",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn store_urls_round_trip_and_hide_the_password() {
        let shown = |text: &str| text.parse::<StoreSpec>().map(|store| store.to_string());
        for same in ["redis", "etcd", "redis://a:1,b:2", "rediss://a:1", "etcd://[::1]:2379"] {
            assert_eq!(shown(same).unwrap(), same);
        }
        assert_eq!(shown("redis://:hunter2@a:1,b:2").unwrap(), "redis://:PASSWORD@a:1,b:2");
        let store: StoreSpec = "etcd://root:hunter2@a:1".parse().unwrap();
        assert_eq!(format!("{store:?}"), "Store(etcd://root:PASSWORD@a:1)");
        assert_eq!(shown("rediss"), Err(ParseStoreError::UnknownKind), "what is started here needs no TLS");
        assert_eq!(shown("redis://:a@b@c:1"), Err(ParseStoreError::InvalidAddress("b@c:1".to_owned())));
        assert_eq!(shown("redis://a"), Err(ParseStoreError::InvalidAddress("a".to_owned())));
    }
}
