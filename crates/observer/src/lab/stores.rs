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

use super::convergence::{peek, wait_for_agreement};
use super::course::{Course, Observed};
use super::driver::seats;
use super::experiment::{Experiment, ExperimentError, Findings, Home, Progress, owners, violations};
use super::recorder::{Keep, Recorder};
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

use servers::Servers;

/// Before all keys, so that a store that runs keeps what it has.
const PREFIX: &str = "chinwag:";
/// What a member has to answer questions that are no load.
const ASIDE_TIMEOUT: Duration = Duration::from_secs(1);
/// What a store that runs already is given to delete keys, and its members to agree that they are gone.
const CLEAR_TIMEOUT: Duration = Duration::from_secs(20);

/// Another store: `redis` or `etcd` for one that is started for the experiment and stopped after it, `redis://HOST:PORT,HOST:PORT`
/// (its primary first) or `etcd://HOST:PORT,HOST:PORT` for one that runs, with `USER:PASSWORD@` before the first if it asks
/// for that, and `rediss` for Redis over TLS.
#[derive(Clone, PartialEq, Eq)]
pub struct Store {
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
pub enum NoStore {
    /// There is no such store.
    #[error(
        "write redis or etcd, or for one that runs chinwag://HOST:PORT, redis://HOST:PORT,HOST:PORT with the primary first, or \
         etcd://HOST:PORT"
    )]
    Kind,
    /// A member's address has another form.
    #[error("`{0}` is no HOST:PORT")]
    Address(String),
}

/// Another store cannot be measured so.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// It cannot be asked at a level. Nothing was done.
    #[error("{store} has no {kind} at `{level}`: {instead}")]
    Level {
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
    Fault(&'static str),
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
    Member {
        /// The member.
        member: String,
        /// What it did not do.
        what: String,
    },
    /// A directory or a port was not to be had.
    #[error("cannot make room for {member}: {source}")]
    Room {
        /// The member.
        member: String,
        /// Why.
        source: io::Error,
    },
}

/// A store that is ready to be asked.
#[derive(Debug)]
struct Ready<T> {
    members: BTreeMap<String, T>,
    /// Its processes, if they are ours.
    servers: Servers,
    /// What its members talk through, for as long as it is held.
    relays: Vec<TcpRelay>,
}

impl<T> Ready<T> {
    /// One that was not started here.
    fn running(members: BTreeMap<String, T>) -> Self {
        Self { members, servers: Servers::default(), relays: Vec::new() }
    }
}

/// What an experiment needs of a store's members beside their answers.
trait Member: Target {
    /// Whether it must keep what members keep that are started here.
    const IS_CHINWAG: bool = false;

    /// How the store's values come about.
    async fn model(_members: &BTreeMap<String, Self>) -> Result<DataModel, StoreError> {
        Ok(DataModel::Register)
    }

    /// Whether it decides the order of writes now, for all members.
    async fn leads(&self) -> bool {
        false
    }

    /// Where each key lives: at every member, unless the store says otherwise.
    async fn homes(
        members: &BTreeMap<String, Self>,
        keys: &[String],
    ) -> Result<BTreeMap<String, Home>, StoreError> {
        let home = Home { partition: 0, owners: members.keys().cloned().collect() };
        Ok(keys.iter().map(|key| (key.clone(), home.clone())).collect())
    }

    /// Makes a store that runs already ready for the experiment's keys.
    async fn prepare(
        members: &BTreeMap<String, Self>,
        homes: &BTreeMap<String, Home>,
    ) -> Result<(), StoreError> {
        Self::clear(members, homes).await
    }

    /// Deletes the experiment's keys, and waits until no member holds any.
    async fn clear(
        members: &BTreeMap<String, Self>,
        homes: &BTreeMap<String, Home>,
    ) -> Result<(), StoreError> {
        let (name, client) = members.iter().next().expect("a store has members");
        for key in homes.keys() {
            let mut delete = Operation::new(0, 0, name, OperationKind::Delete, ConsistencyLevel::One, key);
            let deleted = client.write(&mut delete, None, None, CLEAR_TIMEOUT, None).await;
            deleted.map_err(|outcome| {
                member_fails(name, format!("does not let a key be deleted: {}", outcome.reason()))
            })?;
        }
        let gone =
            wait_for_agreement(members, || owners(homes), || None, || true, Instant::now() + CLEAR_TIMEOUT)
                .await;
        let what = "and the others do not come to agree: are they replicas of one primary, named first?";
        gone.all.map(drop).ok_or_else(|| member_fails(name, what.to_owned()))
    }
}

/// What a member did not do.
fn member_fails(member: &str, what: String) -> StoreError {
    StoreError::Member { member: member.to_owned(), what }
}

impl Store {
    /// How many members it has, if it runs already.
    #[must_use]
    pub fn members(&self) -> Option<u16> {
        u16::try_from(self.addresses.len()).ok().filter(|&members| members > 0)
    }

    /// Refuses faults that cannot be played on it.
    ///
    /// # Errors
    /// The first thing found.
    pub fn check_faults(&self, scenario: &Scenario) -> Result<(), StoreError> {
        let sets_clock = |action: &ScenarioAction| {
            matches!(action, ScenarioAction::ClockSkew { .. } | ScenarioAction::ClockJump { .. })
        };
        if scenario.steps().iter().any(|step| sets_clock(step.action())) {
            return Err(StoreError::Fault(
                "the scenario sets members' clocks, which can only be done to chinwag's own members: take these steps out",
            ));
        }
        if scenario.steps().iter().any(|step| matches!(step.action(), ScenarioAction::Ring(_))) {
            return Err(StoreError::Fault(
                "the scenario changes the ring, which can only be done to chinwag's own members: take these steps out",
            ));
        }
        let loses_disk =
            |action: &ScenarioAction| matches!(action, ScenarioAction::Crash { lose_disk: true, .. });
        if self.kind == StoreKind::Etcd && scenario.steps().iter().any(|step| loses_disk(step.action())) {
            return Err(StoreError::Fault(
                "the scenario takes a member's disk, and etcd takes no member back without it: let it crash only",
            ));
        }
        if self.members().is_some() { refuse_faults(scenario) } else { Ok(()) }
    }

    /// Refuses levels that it does not have.
    fn check_levels(&self, workload: &Workload, members: usize) -> Result<(), StoreError> {
        let check = |kind, level| match self.kind {
            StoreKind::Redis | StoreKind::RedisOverTls => redis::check(kind, level, members),
            StoreKind::Etcd => etcd::check(kind, level),
        };
        for &(level, _) in &workload.levels {
            check(OperationKind::Get, level)?;
            check(OperationKind::Put, workload.write_level.unwrap_or(level))?;
        }
        Ok(())
    }
}

impl FromStr for Store {
    type Err = NoStore;

    fn from_str(text: &str) -> Result<Self, NoStore> {
        let (name, members) = text.split_once("://").map_or((text, None), |(name, it)| (name, Some(it)));
        let kind = StoreKind::ALL.into_iter().find(|kind| kind.scheme() == name).ok_or(NoStore::Kind)?;
        let Some(members) = members else {
            let starts = kind != StoreKind::RedisOverTls;
            return starts.then_some(Self { kind, addresses: Vec::new(), login: None }).ok_or(NoStore::Kind);
        };
        // A password may hold anything but an `@`, which is written %40.
        let (login, addresses) =
            members.split_once('@').map_or((None, members), |(login, rest)| (Some(login.to_owned()), rest));
        let check = |address: &str| {
            let parts = address.rsplit_once(':').filter(|(host, _)| !host.is_empty() && !host.contains('@'));
            let port = parts.and_then(|(_, port)| port.parse::<u16>().ok());
            port.map(|_| address.to_owned()).ok_or_else(|| NoStore::Address(address.to_owned()))
        };
        let addresses = addresses.split(',').map(check).collect::<Result<_, _>>()?;
        Ok(Self { kind, addresses, login })
    }
}

/// The password is left out: this is written to summaries and logs.
impl fmt::Display for Store {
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

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Store({self})")
    }
}

impl Experiment {
    /// Runs it on another store.
    pub(super) async fn run_elsewhere(
        self,
        store: &Store,
        directory: &Path,
        table: &FaultTable,
        keep: &Keep,
        on_progress: &mut dyn FnMut(Progress),
    ) -> Result<Findings, ExperimentError> {
        let names: Vec<String> = match store.members() {
            Some(_) => store.addresses.clone(),
            None => self.cluster.shape.names().iter().map(|name| name.as_str().to_owned()).collect(),
        };
        store.check_faults(&self.scenario)?;
        store.check_levels(&self.workload, names.len())?;
        let runs = store.members().is_some();
        match store.kind {
            StoreKind::Redis | StoreKind::RedisOverTls => {
                let ready = if runs {
                    redis::attach(store.kind.scheme(), store.login.as_deref(), &names)?
                } else {
                    redis::start(&names, directory, table).await?
                };
                self.run_with(ready, runs, table, keep, on_progress).await
            }
            StoreKind::Etcd => {
                let ready = if runs {
                    etcd::attach(store.login.as_deref(), &names).await?
                } else {
                    etcd::start(&names, directory, table).await?
                };
                self.run_with(ready, runs, table, keep, on_progress).await
            }
        }
    }

    /// Runs it on a cluster of chinwag's own that runs already, with the members asked by `clients`.
    pub(super) async fn run_beside(
        self,
        clients: BTreeMap<String, Client>,
        before_keys: &str,
        table: &FaultTable,
        keep: &Keep,
        on_progress: &mut dyn FnMut(Progress),
    ) -> Result<Findings, ExperimentError> {
        refuse_faults(&self.scenario)?;
        let ready = Ready::running(chinwag::attach(clients, before_keys));
        self.run_with(ready, true, table, keep, on_progress).await
    }

    async fn run_with<T: Member>(
        self,
        ready: Ready<T>,
        is_foreign: bool,
        table: &FaultTable,
        keep: &Keep,
        on_progress: &mut dyn FnMut(Progress),
    ) -> Result<Findings, ExperimentError> {
        let Self { scenario, workload, mut keys, seed, configuration, .. } = self;
        let Ready { members, mut servers, relays: _relays } = ready;
        let plan = workload.plan()?;
        let scenario_name = Some(scenario.name.clone());
        let model = T::model(&members).await?;
        let header = HistoryHeader {
            seed: Some(seed),
            scenario: scenario_name,
            configuration,
            model,
            compare_and_set: false,
        };
        let recorder = Recorder::new(keep, header).map_err(ExperimentError::History)?;
        keys.extend(plan.inserted(scenario.duration()));
        let homes = T::homes(&members, &keys).await?;
        if is_foreign {
            T::prepare(&members, &homes).await?;
        }

        let mut leader = None;
        for (name, member) in &members {
            if member.leads().await {
                leader = Some(name.clone());
            }
        }
        let seats = seats(&members, plan.workload().sessions_at).await;
        let course = Course {
            replicas: None,
            scenario: &scenario,
            table,
            members: &members,
            homes: &homes,
            zero: Instant::now(),
            recorder: recorder.clone(),
        };
        let taking = Box::pin(course.take(plan, &seats, &mut servers, |drive, timeline| {
            on_progress(Progress::new(drive, timeline, Vec::new(), (0, 0)));
        }));
        let Observed { disks_lost, pacing, agreed, convergence, .. } = taking.await?;
        let state = peek(&members, &keys).await;
        let (history, ledger) = recorder.finish().map_err(ExperimentError::History)?;
        if is_foreign && let Err(error) = T::clear(&members, &homes).await {
            tracing::warn!(%error, "the experiment's keys are not all deleted: their names begin with {PREFIX}");
        }
        let violations = if T::IS_CHINWAG {
            violations(&history, &ledger, &state, &homes, disks_lost)
        } else {
            violations_of_register(&ledger, &state, &homes, disks_lost)
        };
        let converged_after =
            agreed.filter(|_| violations.iter().all(|it| it.invariant != Invariant::Converged));
        let (load, unsent, links) = (pacing.summary(&ledger), pacing.unsent, table.stats());
        let findings =
            Findings { history, ledger, leader, converged_after, violations, ..Findings::default() };
        Ok(Findings { unsent, load, convergence, links, ..findings })
    }
}

/// Everything that must hold at the end of a store that overwrites whatever is there, and does not.
fn violations_of_register(
    ledger: &CompactHistory,
    state: &FinalState,
    homes: &BTreeMap<String, Home>,
    disks_lost: usize,
) -> Vec<InvariantViolation> {
    let mut violations = lost_acknowledged_writes(ledger, state, disks_lost);
    violations.extend(unwritten_values(ledger, state));
    violations.extend(not_converged(state, &owners(homes)));
    violations
}

/// Refuses the faults of a scenario, for members that run already.
///
/// # Errors
/// If it has any.
pub fn refuse_faults(scenario: &Scenario) -> Result<(), StoreError> {
    let has_steps = !scenario.steps().is_empty() || scenario.nemesis().is_some();
    if has_steps || *scenario.links() != LinkFaults::default() {
        return Err(StoreError::Fault(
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
    fn stores_are_named_as_their_own_clients_name_them_and_shown_without_a_password() {
        let shown = |text: &str| text.parse::<Store>().map(|store| store.to_string());
        for same in ["redis", "etcd", "redis://a:1,b:2", "rediss://a:1", "etcd://[::1]:2379"] {
            assert_eq!(shown(same).unwrap(), same);
        }
        assert_eq!(shown("redis://:hunter2@a:1,b:2").unwrap(), "redis://:PASSWORD@a:1,b:2");
        let store: Store = "etcd://root:hunter2@a:1".parse().unwrap();
        assert_eq!(format!("{store:?}"), "Store(etcd://root:PASSWORD@a:1)");
        assert_eq!(shown("rediss"), Err(NoStore::Kind), "what is started here needs no TLS");
        assert_eq!(shown("redis://:a@b@c:1"), Err(NoStore::Address("b@c:1".to_owned())));
        assert_eq!(shown("redis://a"), Err(NoStore::Address("a".to_owned())));
    }
}
