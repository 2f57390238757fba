//! The driver for adapter programs, which speak JSON lines on their standard input and output.
//!
//! `process` runs the program, `connection` matches its responses to requests, and `client` translates the
//! workload's operations. This file has the steps before the workload: `hello`, `configure` and `open`.
//! `replicas` serves the measurement of lag, and `conformance` tests a program.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use chinwag_fuzz_net::TcpRelay;
use chinwag_history::history::{ConsistencyLevel, DataModel};
use chinwag_observer::experiment::{ConvergencePolicy, Placements, StoreClients, store_clients};
use futures_util::future::LocalBoxFuture;
use serde_json::{Map, Value as Json};

use super::adapter::{Adapter, OpenedStore};
use super::plan::StorePlan;
use super::servers::{ServerProcesses, cluster_setup_error, create_private_directory, shared_port};
use super::url::StoreUrl;
use crate::error::ExternalStoreError;

mod client;
mod conformance;
mod connection;
mod messages;
mod process;
mod replicas;

use client::{AdapterSession, ExecClient, RequestLimit};
pub use conformance::{ConformanceResult, ConformanceVerdict};
use connection::AdapterConnection;
use messages::{
    AdapterCapabilities, AdapterRequest, ConfigureResponse, LocalNode, NodeAddress, OpenResponse,
    PROTOCOL_VERSION, ServerCommand,
};

/// The time that an adapter has for `hello`, which includes its startup.
const HELLO_TIMEOUT: Duration = Duration::from_secs(30);
/// The time that an adapter has for each of `configure` and `open`.
const SETUP_TIMEOUT: Duration = Duration::from_secs(120);
/// The pause between two comparisons of the replicas, each of which reads every key from every node.
const CONVERGENCE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A program that implements the adapter protocol of `docs/reference/adapter-protocol.md`.
///
/// ```no_run
/// # use chinwag_adapters::{AdapterProgram, ExternalStore, ExternalStoreError};
/// # async fn example() -> Result<(), ExternalStoreError> {
/// let program = AdapterProgram::load("./mystore.py".into(), Vec::new()).await?;
/// let store = ExternalStore::exec(program, None)?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct AdapterProgram {
    program: OsString,
    arguments: Vec<OsString>,
    pub(super) capabilities: AdapterCapabilities,
}

impl AdapterProgram {
    /// Runs the program once to learn its consistency levels and data model. The store is not contacted.
    ///
    /// # Errors
    /// If the program cannot be run, or does not send a valid response to `hello` within 30 s.
    pub async fn load(program: OsString, arguments: Vec<OsString>) -> Result<Self, ExternalStoreError> {
        let capabilities =
            process::supervise(&program, &arguments, None, async |connection| hello(connection).await)
                .await?;
        Ok(Self { program, arguments, capabilities })
    }

    /// Runs `work` with a connection to a new process of this program, which is going to receive `url`.
    pub(super) async fn supervise<T>(
        &self,
        url: Option<&StoreUrl>,
        work: impl AsyncFnOnce(&Arc<AdapterConnection>) -> Result<T, ExternalStoreError>,
    ) -> Result<T, ExternalStoreError> {
        process::supervise(&self.program, &self.arguments, url, work).await
    }

    /// Opens the store at `url`, or else starts and opens a local cluster.
    pub(super) async fn open(
        &self,
        connection: &Arc<AdapterConnection>,
        url: Option<&StoreUrl>,
        plan: &StorePlan,
    ) -> Result<OpenedStore, ExternalStoreError> {
        let (nodes, servers) = self.provide_nodes(connection, url, plan).await?;
        Ok(OpenedStore::new(self.open_nodes(connection, url, plan, &nodes).await?, servers))
    }

    /// Returns the addresses of the nodes, after starting their servers if there is no `url`.
    async fn provide_nodes(
        &self,
        connection: &AdapterConnection,
        url: Option<&StoreUrl>,
        plan: &StorePlan,
    ) -> Result<(Vec<NodeAddress>, ServerProcesses), ExternalStoreError> {
        hello(connection).await?;
        let mut servers = ServerProcesses::default();
        if url.is_some() {
            return Ok((NodeAddress::all_of(&plan.names), servers));
        }
        let local_nodes = reserve_nodes(&mut servers, plan).map_err(cluster_setup_error)?;
        let request = AdapterRequest::Configure {
            nodes: &local_nodes,
            read_levels: &self.read_levels(plan),
            write_levels: plan.levels.writes(),
        };
        let ConfigureResponse { nodes: commands } = connection.control(request, SETUP_TIMEOUT).await?;
        if commands.len() != plan.names.len() {
            let reason = format!("expected {} nodes, but got {}", plan.names.len(), commands.len());
            return Err(connection.reject("configure", reason));
        }
        let mut nodes = Vec::new();
        for (name, ServerCommand { command, address }) in plan.names.iter().zip(commands) {
            servers.start(name, command, address.clone(), &plan.context.directory)?;
            nodes.push(NodeAddress { name: name.clone(), address });
        }
        servers.wait_until_ready().await?;
        Ok((nodes, servers))
    }

    async fn open_nodes(
        &self,
        connection: &Arc<AdapterConnection>,
        url: Option<&StoreUrl>,
        plan: &StorePlan,
        nodes: &[NodeAddress],
    ) -> Result<ExecAdapter, ExternalStoreError> {
        let request = AdapterRequest::Open {
            url: url.map(StoreUrl::expose),
            tls: url.and_then(|url| url.tls.as_ref()),
            managed: url.is_none(),
            discovery: false,
            nodes,
            namespace: &plan.context.namespace,
            read_levels: &self.read_levels(plan),
            write_levels: plan.levels.writes(),
        };
        let description = connection.control(request, SETUP_TIMEOUT).await?;
        connection.mark_opened();
        let session = Arc::new(AdapterSession {
            connection: connection.clone(),
            capabilities: self.capabilities.clone(),
            names: plan.names.clone(),
            comparison_level: self.capabilities.comparison_level(&plan.levels.reads),
            preload_level: plan.levels.writes()[0],
            limit: url.map(|_| RequestLimit::new(plan.context.on_warning)),
        });
        let client = |name: &String| {
            (
                name.clone(),
                ExecClient { node: name.clone(), session: session.clone(), inspection_error: Arc::default() },
            )
        };
        Ok(ExecAdapter { nodes: plan.names.iter().map(client).collect(), session, description })
    }

    /// Returns the levels of all reads of a run, including the reads that compare replicas.
    fn read_levels(&self, plan: &StorePlan) -> Vec<ConsistencyLevel> {
        let mut levels = plan.levels.reads.clone();
        let comparison_level = self.capabilities.comparison_level(&levels);
        if !levels.contains(&comparison_level) {
            levels.push(comparison_level);
        }
        levels
    }
}

async fn hello(connection: &AdapterConnection) -> Result<AdapterCapabilities, ExternalStoreError> {
    let request = AdapterRequest::Hello { protocol: PROTOCOL_VERSION };
    let capabilities: AdapterCapabilities = connection.control(request, HELLO_TIMEOUT).await?;
    capabilities.validate().map_err(|error| connection.reject("hello", error))?;
    Ok(capabilities)
}

/// Creates a directory and ports for each node, and a relay from each node to each other node.
fn reserve_nodes(servers: &mut ServerProcesses, plan: &StorePlan) -> io::Result<Vec<LocalNode>> {
    fs::create_dir_all(&plan.context.directory)?;
    let parent = plan.context.directory.canonicalize()?;
    let mut peers: BTreeMap<&String, BTreeMap<String, u16>> = BTreeMap::new();
    let mut nodes = Vec::new();
    for name in &plan.names {
        let directory = parent.join(name);
        create_private_directory(&directory)?;
        let address = servers.reserve_port()?;
        let mut relays = BTreeMap::new();
        for caller in plan.names.iter().filter(|caller| *caller != name) {
            let relay = servers.add_relay(TcpRelay::start(&plan.table, caller, name, address)?);
            peers.entry(caller).or_default().insert(name.clone(), relay.port());
            relays.insert(parent.join(caller), relay);
        }
        nodes.push(LocalNode {
            name: name.clone(),
            directory: directory.display().to_string(),
            port: address.port(),
            client_port: servers.reserve_port()?.port(),
            peers: BTreeMap::new(),
            advertised_port: servers
                .add_relay(shared_port::listen(&plan.table, name, address, relays)?)
                .port(),
        });
    }
    for node in &mut nodes {
        node.peers = peers.remove(&node.name).unwrap_or_default();
    }
    Ok(nodes)
}

/// A store that an adapter program has opened.
#[derive(Debug)]
pub(super) struct ExecAdapter {
    nodes: BTreeMap<String, ExecClient>,
    session: Arc<AdapterSession>,
    description: OpenResponse,
}

impl Adapter for ExecAdapter {
    fn nodes(&self) -> StoreClients {
        store_clients(&self.nodes)
    }

    fn model(&self) -> DataModel {
        self.session.capabilities.model()
    }

    fn configuration(&self) -> Map<String, Json> {
        Map::from_iter([
            ("store_version".to_owned(), self.description.version.clone().into()),
            ("store_settings".to_owned(), self.description.settings.clone().into()),
        ])
    }

    fn convergence_policy(&self) -> ConvergencePolicy {
        let timeout =
            self.description.convergence_timeout_s.map(|seconds| Duration::from_secs(seconds.into()));
        ConvergencePolicy {
            timeout: timeout.unwrap_or_else(|| ConvergencePolicy::default().timeout),
            poll_interval: CONVERGENCE_POLL_INTERVAL,
            waits_for_workload: true,
        }
    }

    fn leader(&self) -> LocalBoxFuture<'_, Option<String>> {
        Box::pin(async move { self.description.leader.clone() })
    }

    fn inspection_error(&self, node: &str) -> Option<String> {
        self.nodes.get(node)?.inspection_error.lock().clone()
    }

    fn close<'a>(&'a self, _: &'a Placements) -> LocalBoxFuture<'a, Result<(), ExternalStoreError>> {
        Box::pin(self.session.connection.close())
    }
}
