//! Other stores under the same load and the same faults: which there are, what they can be asked, and an experiment on one
//! of them. `redis`, `etcd` and `chinwag` know how each is asked, `servers` runs processes. It refuses to measure differently.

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

/// Before all keys, so that a store that runs keeps what it has.
const PREFIX: &str = "chinwag:";
/// What a member has to answer questions that are no load.
const CONTROL_TIMEOUT: Duration = Duration::from_secs(1);
/// What a store that runs already is given to delete keys, and its members to agree that they are gone.
const CLEAR_TIMEOUT: Duration = Duration::from_secs(20);

/// Another store: `redis` or `etcd` for one that is started for the experiment and stopped after it, `redis://HOST:PORT,HOST:PORT`
/// (its primary first) or `etcd://HOST:PORT,HOST:PORT` for one that runs, with `USER:PASSWORD@` before the first if it asks
/// for that, and `rediss` for Redis over TLS.
#[derive(Clone, PartialEq, Eq)]
pub struct StoreSpec {
    kind: StoreKind,
    /// The members of one that runs; none of one that is to be started.
    addresses: Vec<String>,
    /// What stood before `@`, as it stood there.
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

    /// As it begins an address.
    fn scheme(self) -> &'static str {
        match self {
            Self::Redis => "redis",
            Self::RedisOverTls => "rediss",
            Self::Etcd => "etcd",
        }
    }
}

/// A text that names no store; nothing was done.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParseStoreError {
    /// There is no such store.
    #[error(
        "write redis or etcd, or for one that runs chinwag://HOST:PORT, redis://HOST:PORT,HOST:PORT with the primary first, or \
         etcd://HOST:PORT"
    )]
    UnknownKind,
    /// A member's address has another form.
    #[error("`{0}` is no HOST:PORT")]
    InvalidAddress(String),
}

/// Another store cannot be measured so.
#[derive(Debug, thiserror::Error)]
pub enum ExternalStoreError {
    /// It cannot be asked at a level. Nothing was done.
    #[error("{store} has no {kind} at `{level}`: {instead}")]
    UnsupportedLevel {
        /// The store.
        store: &'static str,
        /// What was to be asked.
        kind: OperationKind,
        /// The level.
        level: ConsistencyLevel,
        /// What there is.
        instead: &'static str,
    },
    /// A scenario's fault cannot be played on it. Nothing was done.
    #[error("{0}")]
    UnsupportedFault(&'static str),
    /// Its program cannot be run.
    #[error("cannot run {program}: {source}; install it, or name a store that runs")]
    Program {
        /// The program, or those that would do.
        program: String,
        /// Why.
        source: io::Error,
    },
    /// A member did not start, or a store that runs does not answer.
    #[error("{member} {what}")]
    Node {
        /// The member.
        member: String,
        /// What it did not do.
        what: String,
    },
    /// A directory or a port was not to be had.
    #[error("cannot make room for {member}: {source}")]
    Setup {
        /// The member.
        member: String,
        /// Why.
        source: io::Error,
    },
}

/// A store that is ready to be asked.
#[derive(Debug)]
struct ReadyStore<T> {
    nodes: BTreeMap<String, T>,
    /// Its processes, if they are ours.
    servers: ServerProcesses,
    /// What its members talk through, for as long as it is held.
    relays: Vec<TcpRelay>,
}

impl<T> ReadyStore<T> {
    /// One that was not started here.
    fn running(nodes: BTreeMap<String, T>) -> Self {
        Self { nodes, servers: ServerProcesses::default(), relays: Vec::new() }
    }
}

/// What an experiment needs of a store's members beside their answers.
trait StoreNode: Target {
    /// Whether it must keep what members keep that are started here.
    const IS_CHINWAG: bool = false;

    /// How the store's values come about.
    async fn model(_nodes: &BTreeMap<String, Self>) -> Result<DataModel, ExternalStoreError> {
        Ok(DataModel::Register)
    }

    /// Whether it decides the order of writes now, for all members.
    async fn is_leader(&self) -> bool {
        false
    }

    /// Where each key lives: at every member, unless the store says otherwise.
    async fn placements(
        nodes: &BTreeMap<String, Self>,
        keys: &[String],
    ) -> Result<BTreeMap<String, KeyPlacement>, ExternalStoreError> {
        let placement = KeyPlacement { partition: 0, owners: nodes.keys().cloned().collect() };
        Ok(keys.iter().map(|key| (key.clone(), placement.clone())).collect())
    }

    /// Makes a store that runs already ready for the experiment's keys.
    async fn prepare(
        nodes: &BTreeMap<String, Self>,
        placements: &BTreeMap<String, KeyPlacement>,
    ) -> Result<(), ExternalStoreError> {
        Self::clear(nodes, placements).await
    }

    /// Deletes the experiment's keys, and waits until no member holds any.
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

/// What a member did not do.
fn node_error(member: &str, what: String) -> ExternalStoreError {
    ExternalStoreError::Node { member: member.to_owned(), what }
}

impl StoreSpec {
    /// How many members it has, if it runs already.
    #[must_use]
    pub fn node_count(&self) -> Option<u16> {
        u16::try_from(self.addresses.len()).ok().filter(|&count| count > 0)
    }

    /// Refuses faults that cannot be played on it.
    ///
    /// # Errors
    /// The first thing found.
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

    /// Refuses levels that it does not have.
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
        // A password may hold anything but an `@`, which is written %40.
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

/// The password is left out: this is written to summaries and logs.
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
    /// Runs it on another store.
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

    /// Runs it on a cluster of chinwag's own that runs already, with the members asked by `clients`.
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
        let (load, unsent, links) = (pacing.summary(&compact_history), pacing.unsent, table.stats());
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

/// Everything that must hold at the end of a store that overwrites whatever is there, and does not.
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

/// Refuses the faults of a scenario, for members that run already.
///
/// # Errors
/// If it has any.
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
