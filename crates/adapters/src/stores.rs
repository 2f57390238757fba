//! External stores, which get the same workloads, faults and measurements as a cluster in this process.
//!
//! [`ExternalStore`] knows what a store supports, and [`ExternalStore::run`] opens the store, runs a task and
//! cleans up. `adapter` has the trait that `chinwag`, `redis`, `etcd` and `exec` implement. `servers` manages
//! the server processes of a local cluster. `discovery` has the trait through which the nodes of a running
//! store are found, and lag is measured.

use std::collections::BTreeMap;
use std::time::Duration;

use chinwag_client::Client;
use chinwag_client::MaxStaleness;
use chinwag_fuzz_net::{FaultTable, LinkFaults, Scenario, ScenarioAction};
use chinwag_history::history::{ConsistencyLevel, OperationKind};
use chinwag_observer::experiment::{
    ClusterShape, Experiment, ExperimentError, ExperimentResults, RunOptions,
};
use futures_util::future::LocalBoxFuture;

use crate::error::ExternalStoreError;
use crate::lag::LagMonitor;

mod adapter;
mod chinwag;
mod discovery;
mod etcd;
mod exec;
mod plan;
mod redis;
mod servers;
mod support;
mod tls;
mod url;

use adapter::OpenedStore;
pub(crate) use discovery::{Member, MemberRole, ReplicatedStore, Topology};
pub use exec::{AdapterProgram, ConformanceResult, ConformanceVerdict};
pub use plan::StoreContext;
use plan::{RunLevels, StorePlan};
pub use tls::{ClientCertificate, StoreTls};
pub use url::{ParseStoreUrlError, StoreUrl};

/// The local cluster of a conformance test, if the store has no URL.
const DEFAULT_SHAPE: ClusterShape = ClusterShape::Nodes(3);
/// The time that each node has to respond to the discovery before an experiment.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(10);

/// A store that chinwag can measure without an adapter program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BuiltInDriver {
    /// Redis, or Valkey if Redis is not installed.
    Redis,
    /// Valkey.
    Valkey,
    /// etcd.
    Etcd,
}

/// A store outside this process. A store with a URL is already running. Without a URL, each run starts local
/// servers and stops them afterward.
///
/// ```no_run
/// # use chinwag_adapters::{BuiltInDriver, ExternalStore};
/// let url = "redis://10.0.0.1:6379,10.0.0.2:6379".parse()?;
/// let store = ExternalStore::built_in(BuiltInDriver::Redis, Some(url))?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone)]
pub struct ExternalStore {
    driver: StoreDriver,
    url: Option<StoreUrl>,
}

#[derive(Debug, Clone)]
enum StoreDriver {
    Chinwag {
        clients: BTreeMap<String, Client>,
        contact: Box<Client>,
    },
    /// Holds the names of the server programs, in order of preference.
    Redis(&'static [&'static str]),
    Etcd,
    Exec(Box<AdapterProgram>),
}

impl ExternalStore {
    /// Selects a running chinwag cluster. `clients` has a client for each node, by node name. `contact` is
    /// a client of the cluster's host names, through which a measurement of lag finds nodes that have moved.
    ///
    /// # Panics
    /// If `clients` is empty.
    #[must_use]
    pub fn running_cluster(clients: BTreeMap<String, Client>, contact: Client) -> Self {
        assert!(!clients.is_empty(), "a cluster has at least one node");
        Self { driver: StoreDriver::Chinwag { clients, contact: Box::new(contact) }, url: None }
    }

    /// Selects a built-in driver. The schemes `rediss`, `valkeys` and `etcds` select TLS. The path of a Redis URL
    /// may be the number of a database, and `redis+sentinel://SENTINEL,.../NAME` names a group of Sentinel.
    ///
    /// # Errors
    /// If the build lacks the driver, or if the URL has another path or a query.
    pub fn built_in(driver: BuiltInDriver, url: Option<StoreUrl>) -> Result<Self, ExternalStoreError> {
        let driver = match driver {
            BuiltInDriver::Redis => url
                .iter()
                .try_for_each(redis::check_url)
                .and(Ok(StoreDriver::Redis(&["redis-server", "valkey-server"]))),
            BuiltInDriver::Valkey => {
                url.iter().try_for_each(redis::check_url).and(Ok(StoreDriver::Redis(&["valkey-server"])))
            }
            BuiltInDriver::Etcd => url.iter().try_for_each(etcd::check_url).and(Ok(StoreDriver::Etcd)),
        };
        driver.map(|driver| Self { driver, url })
    }

    /// Selects the store behind an adapter program.
    ///
    /// # Errors
    /// If there is no URL and the adapter cannot start servers.
    pub fn exec(program: AdapterProgram, url: Option<StoreUrl>) -> Result<Self, ExternalStoreError> {
        if url.is_none() && !program.capabilities.managed {
            return Err(ExternalStoreError::UrlRequired(program.capabilities.name));
        }
        Ok(Self { driver: StoreDriver::Exec(Box::new(program)), url })
    }

    /// Connects to the running store with TLS, whatever the scheme of its URL.
    ///
    /// # Errors
    /// If the store has no URL, if its adapter does not support TLS, or if a file cannot be read.
    pub fn with_tls(mut self, tls: StoreTls) -> Result<Self, ExternalStoreError> {
        if let Some(program) = self.program().filter(|program| !program.capabilities.tls) {
            return Err(ExternalStoreError::TlsUnsupported(format!(
                "the {} adapter",
                program.capabilities.name
            )));
        }
        let without_url = || ExternalStoreError::TlsUnsupported("a store without a URL".to_owned());
        let url = self.url.as_mut().ok_or_else(without_url)?;
        tls.check()?;
        url.tls = Some(tls);
        Ok(self)
    }

    /// Returns the read levels that are measured by default: all levels of an adapter program, and otherwise
    /// `one` and `quorum`.
    #[must_use]
    pub fn default_levels(&self) -> Vec<ConsistencyLevel> {
        self.program().map_or_else(
            || vec![ConsistencyLevel::One, ConsistencyLevel::Quorum],
            |program| program.capabilities.levels(OperationKind::Get),
        )
    }

    /// Checks that the store supports `experiment`, without starting anything.
    ///
    /// # Errors
    /// Describes the first unsupported setting, fault or consistency level.
    pub fn check_support(&self, experiment: &Experiment) -> Result<(), ExternalStoreError> {
        // The number of nodes behind a URL is unknown until the run discovers them.
        let node_count =
            if self.url.is_some() { usize::MAX } else { self.node_names(experiment.cluster.shape).len() };
        self.supported_levels(experiment, node_count).map(drop)
    }

    /// Starts or connects to the store, runs `experiment` in real time, and cleans up. The experiment's
    /// cluster plan supplies only the names of the servers that the run starts. The nodes of a running store
    /// are discovered.
    ///
    /// # Errors
    /// If the store does not support the experiment or cannot be opened, or if the run fails or is
    /// interrupted. Invariant violations are results, not errors.
    pub fn run_experiment<'a, 'options: 'a>(
        &'a self,
        mut experiment: Experiment,
        context: StoreContext,
        options: RunOptions<'options>,
    ) -> LocalBoxFuture<'a, Result<ExperimentResults, ExternalStoreError>> {
        Box::pin(async move {
            let names = match &self.url {
                Some(url) => Box::pin(self.discover_nodes(url, &context)).await?,
                None => self.node_names(experiment.cluster.shape),
            };
            let levels = self.supported_levels(&experiment, names.len())?;
            experiment.workload.write_consistency = levels.write;
            if let Some(recorded) = experiment.configuration.get_mut("write_consistency") {
                *recorded = serde_json::json!(levels.write);
            }
            if let Some(configuration) = experiment.configuration.as_object_mut() {
                configuration.insert("nodes".to_owned(), names.len().into());
            }
            let plan = StorePlan { names, levels, table: FaultTable::new(experiment.seed), context };
            let runner = experiment.into_runner(plan.table.clone(), options)?;
            self.run(&plan, async |store| {
                store.prepare_keys(runner.keys()).await?;
                Ok(runner.run(Box::new(store)).await?)
            })
            .await
        })
    }

    /// Returns the addresses of the nodes that an experiment on `url` uses.
    async fn discover_nodes(
        &self,
        url: &StoreUrl,
        context: &StoreContext,
    ) -> Result<Vec<String>, ExternalStoreError> {
        let topology = match &self.driver {
            StoreDriver::Redis(_) => {
                let store = redis::RedisReplicas::new(url, context, DISCOVERY_TIMEOUT)?;
                context.interruptible(store.discover(&[])).await?
            }
            StoreDriver::Etcd => {
                let store = etcd::EtcdReplicas::new(url, context, DISCOVERY_TIMEOUT)?;
                context.interruptible(store.discover(&[])).await?
            }
            StoreDriver::Exec(program) if program.capabilities.discovery => {
                let discovering = program.supervise(Some(url), async |connection| {
                    let opening = program.open_replicas(connection, url, context, DISCOVERY_TIMEOUT);
                    let store = context.interruptible(opening).await?;
                    let topology = context.interruptible(store.discover(&[])).await;
                    store.close().await.and(topology)
                });
                discovering.await?
            }
            StoreDriver::Exec(_) | StoreDriver::Chinwag { .. } => return Ok(url.addresses().to_vec()),
        };
        topology.experiment_nodes(url, context)
    }

    /// Checks that the store supports `experiment`, and returns the levels of the run.
    fn supported_levels(
        &self,
        experiment: &Experiment,
        node_count: usize,
    ) -> Result<RunLevels, ExternalStoreError> {
        let Experiment { cluster, scenario, workload, .. } = experiment;
        self.check_faults(scenario)?;
        let reads = workload.consistency.iter().map(|&(level, _)| level).collect();
        let levels = self.select_levels(reads, workload.write_consistency, node_count)?;
        if scenario.needs_simulation() {
            return Err(ExperimentError::NeedsSimulation.into());
        }
        if !cluster.regions.is_empty() {
            return Err(ExternalStoreError::Regions);
        }
        if !matches!(self.driver, StoreDriver::Chinwag { .. }) {
            if workload.max_staleness.is_some() {
                return Err(ExternalStoreError::ChinwagOnly("bounded reads"));
            }
            if workload.strict {
                return Err(ExternalStoreError::ChinwagOnly("strict quorums"));
            }
            if workload.guarantee.is_some() {
                return Err(ExternalStoreError::ChinwagOnly("session guarantees"));
            }
        }
        Ok(RunLevels { is_strict: workload.strict, max_staleness: workload.staleness_limit(), ..levels })
    }

    /// Runs the conformance test of the store's adapter program at the level `read`, and passes the result of
    /// each check to `on_result`. `write` replaces the adapter's default write level.
    ///
    /// # Errors
    /// If the store has a built-in driver, lacks a level or cannot be opened, or if the adapter's process fails.
    pub fn test_adapter<'a>(
        &'a self,
        read: ConsistencyLevel,
        write: Option<ConsistencyLevel>,
        context: StoreContext,
        on_result: &'a mut dyn FnMut(ConformanceResult),
    ) -> LocalBoxFuture<'a, Result<(), ExternalStoreError>> {
        Box::pin(async move {
            let program = self.program().ok_or(ExternalStoreError::NoAdapterProgram)?;
            let names = self.node_names(DEFAULT_SHAPE);
            let levels = self.select_levels(vec![read], write, names.len())?;
            let plan = StorePlan { names, levels, table: FaultTable::new(0), context };
            let url = self.url.as_ref();
            program
                .supervise(url, async |connection| program.test(connection, url, &plan, on_result).await)
                .await
        })
    }

    /// Connects to the running store, and lets `monitor` measure it.
    pub(crate) async fn measure_lag(
        &self,
        monitor: &LagMonitor,
        context: &StoreContext,
    ) -> Result<(), ExternalStoreError> {
        let timeout = monitor.timeout();
        match (&self.driver, self.url.as_ref()) {
            (StoreDriver::Chinwag { clients, contact }, _) => {
                monitor
                    .measure(&chinwag::ChinwagReplicas::new(clients, contact, context, timeout), context)
                    .await
            }
            (_, None) => Err(ExternalStoreError::NotRunning),
            (StoreDriver::Redis(_), Some(url)) => {
                monitor.measure(&redis::RedisReplicas::new(url, context, timeout)?, context).await
            }
            (StoreDriver::Etcd, Some(url)) => {
                monitor.measure(&etcd::EtcdReplicas::new(url, context, timeout)?, context).await
            }
            (StoreDriver::Exec(program), Some(url)) => {
                let measuring = program.supervise(Some(url), async |connection| {
                    let opening = program.open_replicas(connection, url, context, timeout);
                    monitor.measure(&context.interruptible(opening).await?, context).await
                });
                measuring.await.inspect_err(|error| warn_if_adapter_failed(error, context))
            }
        }
    }

    fn program(&self) -> Option<&AdapterProgram> {
        if let StoreDriver::Exec(program) = &self.driver { Some(program) } else { None }
    }

    /// Returns the names of the nodes if the store is already running.
    fn running_nodes(&self) -> Option<Vec<String>> {
        if let StoreDriver::Chinwag { clients, .. } = &self.driver {
            return Some(clients.keys().cloned().collect());
        }
        self.url.as_ref().map(|url| url.addresses().to_vec())
    }

    /// Returns the names of the running nodes, or else the names in `shape`.
    fn node_names(&self, shape: ClusterShape) -> Vec<String> {
        self.running_nodes()
            .unwrap_or_else(|| shape.names().iter().map(|name| name.as_str().to_owned()).collect())
    }

    /// Checks that all faults of `scenario` can be injected into this store.
    fn check_faults(&self, scenario: &Scenario) -> Result<(), ExternalStoreError> {
        let has_faults = !scenario.steps().is_empty()
            || scenario.nemesis().is_some()
            || *scenario.links() != LinkFaults::default();
        if has_faults && self.running_nodes().is_some() {
            return Err(ExternalStoreError::UnsupportedFault {
                message: "faults cannot be injected into a store that is already running",
                hint: "use a scenario without faults, such as `quiet`, or omit the URL so that chinwag \
                       starts the store",
            });
        }
        let sets_clock = |action: &ScenarioAction| {
            matches!(action, ScenarioAction::ClockSkew { .. } | ScenarioAction::ClockJump { .. })
        };
        if scenario.steps().iter().any(|step| sets_clock(step.action())) {
            return Err(ExternalStoreError::UnsupportedFault {
                message: "clock faults cannot be injected into another store",
                hint: "remove clock_skew and clock_jump from the scenario",
            });
        }
        if scenario.steps().iter().any(|step| matches!(step.action(), ScenarioAction::Ring(_))) {
            return Err(ExternalStoreError::UnsupportedFault {
                message: "ring changes cannot be applied to another store",
                hint: "remove the ring changes from the scenario",
            });
        }
        let loses_disk =
            |action: &ScenarioAction| matches!(action, ScenarioAction::Crash { lose_disk: true, .. });
        if !self.can_lose_disk() && scenario.steps().iter().any(|step| loses_disk(step.action())) {
            return Err(ExternalStoreError::UnsupportedFault {
                message: "a node of this store cannot rejoin after losing its disk",
                hint: "remove lose_disk from the scenario",
            });
        }
        Ok(())
    }

    fn can_lose_disk(&self) -> bool {
        match &self.driver {
            StoreDriver::Chinwag { .. } => false,
            StoreDriver::Redis(_) => true,
            StoreDriver::Etcd => false,
            StoreDriver::Exec(program) => program.capabilities.lose_disk,
        }
    }

    /// Checks the levels of one run, and applies the store's default if `write` is `None`.
    fn select_levels(
        &self,
        reads: Vec<ConsistencyLevel>,
        write: Option<ConsistencyLevel>,
        node_count: usize,
    ) -> Result<RunLevels, ExternalStoreError> {
        reads.iter().try_for_each(|&level| self.check_level(OperationKind::Get, level, node_count))?;
        let write = match (write, self.program()) {
            (None, Some(program)) => program.capabilities.common_write_level(&reads)?,
            _ => write,
        };
        let levels = RunLevels { reads, write, is_strict: false, max_staleness: MaxStaleness::Off };
        levels
            .writes()
            .iter()
            .try_for_each(|&level| self.check_level(OperationKind::Put, level, node_count))?;
        Ok(levels)
    }

    fn check_level(
        &self,
        kind: OperationKind,
        level: ConsistencyLevel,
        node_count: usize,
    ) -> Result<(), ExternalStoreError> {
        match &self.driver {
            StoreDriver::Chinwag { .. } => chinwag::check_level(kind, level),
            StoreDriver::Redis(_) => redis::check_level(kind, level, node_count),
            StoreDriver::Etcd => etcd::check_level(kind, level),
            StoreDriver::Exec(program) => program.capabilities.check_level(kind, level),
        }
    }

    /// Starts or connects to the store, runs `task`, and cleans up even if the task fails or is interrupted.
    async fn run<T>(
        &self,
        plan: &StorePlan,
        task: impl AsyncFnOnce(&mut OpenedStore) -> Result<T, ExternalStoreError>,
    ) -> Result<T, ExternalStoreError> {
        let context = &plan.context;
        let run_task = async |opening: LocalBoxFuture<'_, Result<OpenedStore, ExternalStoreError>>| {
            let mut store = context.interruptible(opening).await?;
            let result = context.interruptible(Box::pin(task(&mut store))).await;
            store.close(context).await;
            result
        };
        match (&self.driver, self.url.as_ref()) {
            (StoreDriver::Chinwag { clients, .. }, _) => {
                run_task(Box::pin(chinwag::attach(clients, context, &plan.levels))).await
            }
            (StoreDriver::Redis(_), Some(url)) => run_task(Box::pin(redis::attach(url, plan))).await,
            (StoreDriver::Redis(programs), None) => run_task(Box::pin(redis::start(programs, plan))).await,
            (StoreDriver::Etcd, Some(url)) => run_task(Box::pin(etcd::attach(url, plan))).await,
            (StoreDriver::Etcd, None) => run_task(Box::pin(etcd::start(plan))).await,
            (StoreDriver::Exec(program), url) => {
                let running = program.supervise(url, async |connection| {
                    run_task(Box::pin(program.open(connection, url, plan))).await
                });
                let result = running.await;
                if let (Some(_), Err(error)) = (url, &result) {
                    warn_if_adapter_failed(error, context);
                }
                result
            }
        }
    }
}

fn warn_if_adapter_failed(error: &ExternalStoreError, context: &StoreContext) {
    if matches!(error, ExternalStoreError::AdapterFailed { .. }) {
        context.warn_of_remaining_data(&"the adapter failed");
    }
}
