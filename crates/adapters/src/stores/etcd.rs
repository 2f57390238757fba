//! The client and launcher for etcd, which orders all writes with Raft. A read at `one` is serializable: it
//! returns the current state of the session's node. A read at `quorum` is linearizable. A write always needs
//! a majority, and other levels are rejected.
//!
//! `gateway` sends the requests, and `replicas` serves the measurement of lag.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use chinwag_fuzz_net::TcpRelay;
use chinwag_history::history::{
    ConsistencyLevel, Operation, OperationKind, OperationOutcome, RecordedDot, RecordedVersion,
};
use chinwag_observer::experiment::{
    OpaqueContext, OperationFailure, OperationFuture, Placements, ReplicaDump, SessionHandle, StoreClient,
    StoreClients, store_clients,
};
use chinwag_observer::workload::value_name;
use futures_util::future::{BoxFuture, LocalBoxFuture, join_all};
use serde_json::{Value as Json, json};
use tokio::time::{Instant, sleep};

use super::adapter::{Adapter, OpenedStore, node_error};
use super::plan::{StoreContext, StorePlan};
use super::servers::{POLL_INTERVAL, START_TIMEOUT, ServerProcesses};
use super::support::{CONTROL_TIMEOUT, delete_keys, find_program};
use super::url::StoreUrl;
use crate::error::ExternalStoreError;

mod gateway;
mod replicas;

use gateway::EtcdGateway;
pub(super) use replicas::EtcdReplicas;

const PROGRAM: &str = "etcd";
/// The port of the peer addresses that the nodes advertise. Nothing is sent to these addresses directly: each
/// node connects through its own proxy, which therefore knows both ends of every connection.
const PEER_PORT: u16 = 2380;

/// The clients of all nodes.
#[derive(Debug)]
pub(super) struct EtcdAdapter {
    nodes: BTreeMap<String, EtcdClient>,
}

/// A client for one etcd node.
#[derive(Debug, Clone)]
pub(super) struct EtcdClient {
    address: String,
    gateway: Arc<EtcdGateway>,
    key_prefix: String,
}

/// Checks that etcd supports `level` for this kind of operation.
pub(super) fn check_level(kind: OperationKind, level: ConsistencyLevel) -> Result<(), ExternalStoreError> {
    let instead = match kind {
        OperationKind::Get => "use `one` for serializable reads, or `quorum` for linearizable reads",
        OperationKind::Put | OperationKind::Delete => "use `quorum`; etcd always writes to a majority",
    };
    match level {
        ConsistencyLevel::One | ConsistencyLevel::Quorum => Ok(()),
        ConsistencyLevel::All
        | ConsistencyLevel::Count(_)
        | ConsistencyLevel::Named(_)
        | ConsistencyLevel::LocalOne
        | ConsistencyLevel::LocalQuorum
        | ConsistencyLevel::EachQuorum => Err(ExternalStoreError::UnsupportedLevel {
            store: "etcd".to_owned(),
            kind,
            level,
            instead: instead.to_owned(),
        }),
    }
}

/// Checks that `url` has no path and no query.
pub(super) fn check_url(url: &StoreUrl) -> Result<(), ExternalStoreError> {
    if url.path().is_empty() && url.parameters().next().is_none() {
        return Ok(());
    }
    Err(ExternalStoreError::UrlOptions("etcd://[USER:PASSWORD@]HOST:PORT"))
}

/// Connects to running nodes, of which the first is the leader.
pub(super) async fn attach(
    url: &StoreUrl,
    StorePlan { names, context, .. }: &StorePlan,
) -> Result<OpenedStore, ExternalStoreError> {
    let gateway = Arc::new(EtcdGateway::new(Some(url))?);
    let node = |address: &String| (address.clone(), EtcdClient::new(address, &gateway, context));
    let nodes = names.iter().map(node).collect();
    // A member that is behind delays logins and linearizable reads, but can still be measured.
    gateway.set_leader(Some(names[0].clone()));
    wait_for_leader(&[node(&names[0])].into(), CONTROL_TIMEOUT).await?;
    Ok(OpenedStore::running(EtcdAdapter { nodes }))
}

/// Starts a cluster with the given node names, and waits until it accepts requests. The first node is the
/// leader, so that a scenario can aim its faults at the leader or at a follower.
pub(super) async fn start(
    StorePlan { names, table, context, .. }: &StorePlan,
) -> Result<OpenedStore, ExternalStoreError> {
    find_program(&[PROGRAM])?;
    let mut servers = ServerProcesses::default();
    let mut nodes = BTreeMap::new();
    let mut endpoints = Vec::new();
    for (number, name) in (1..).zip(names) {
        let setup_error = |source| ExternalStoreError::Setup { member: name.clone(), source };
        let advertised = SocketAddr::from((Ipv4Addr::from(0x0a00_0000 + number), PEER_PORT));
        endpoints.push((
            name.clone(),
            advertised,
            servers.reserve_port().map_err(setup_error)?,
            servers.reserve_port().map_err(setup_error)?,
        ));
    }
    let peers: Vec<_> = endpoints.iter().map(|(name, at, peers, _)| (name.clone(), *at, *peers)).collect();
    let cluster: Vec<String> = peers.iter().map(|(name, at, _)| format!("{name}=http://{at}")).collect();
    let gateway = Arc::new(EtcdGateway::new(None)?);
    let cluster = cluster.join(",");
    for (name, advertised, peer, own) in endpoints {
        let setup_error = |source| ExternalStoreError::Setup { member: name.clone(), source };
        let proxy = TcpRelay::proxy(table, &name, peers.clone()).map_err(setup_error)?;
        let command = format!(
            "env HTTP_PROXY=socks5://{} {PROGRAM} --name {name} --data-dir . --initial-cluster {cluster} \
             --initial-advertise-peer-urls http://{advertised} --listen-peer-urls http://{peer} \
             --advertise-client-urls http://{own} --listen-client-urls http://{own} --log-level error",
            servers.add_relay(proxy)
        );
        let command = command.split(' ').map(str::to_owned).collect();
        nodes.insert(name.clone(), EtcdClient::new(&own.to_string(), &gateway, context));
        servers.start(&name, command, own.to_string(), &context.directory)?;
    }
    servers.wait_until_ready().await?;
    wait_for_leader(&nodes, START_TIMEOUT).await?;
    transfer_leadership(&nodes, &names[0]).await?;
    wait_for_leader(&nodes, START_TIMEOUT).await?;
    Ok(OpenedStore::new(EtcdAdapter { nodes }, servers))
}

/// Makes the node `name` the leader.
async fn transfer_leadership(
    nodes: &BTreeMap<String, EtcdClient>,
    name: &str,
) -> Result<(), ExternalStoreError> {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        let status = nodes[name].control("maintenance/status", json!({})).await.unwrap_or_default();
        if is_leader(&status) {
            return Ok(());
        }
        if Instant::now() > deadline {
            return Err(node_error(
                name,
                format!("did not become the leader within {} s", START_TIMEOUT.as_secs()),
            ));
        }
        // Only the current leader accepts the request.
        let request = json!({ "targetID": status["header"]["member_id"] });
        join_all(nodes.values().map(|node| node.control("maintenance/transfer-leadership", request.clone())))
            .await;
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns true if the response to `maintenance/status` came from the leader.
fn is_leader(status: &Json) -> bool {
    status["leader"].is_string() && status["leader"] == status["header"]["member_id"]
}

/// Waits until every node serves a linearizable read, which shows that it has a leader.
async fn wait_for_leader(
    nodes: &BTreeMap<String, EtcdClient>,
    timeout: Duration,
) -> Result<(), ExternalStoreError> {
    let deadline = Instant::now() + timeout;
    for (name, node) in nodes {
        while let Err(outcome) = node.control("kv/range", json!({ "key": node.key("0") })).await {
            if Instant::now() > deadline {
                let time = timeout.as_secs();
                let reason = outcome.reason();
                let what = format!("did not serve a linearizable read within {time} s: {reason}");
                return Err(node_error(name, what));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

impl EtcdClient {
    fn new(address: &str, gateway: &Arc<EtcdGateway>, context: &StoreContext) -> Self {
        Self { address: address.to_owned(), gateway: gateway.clone(), key_prefix: context.key_prefix() }
    }

    async fn call(&self, path: &str, request: Json, timeout: Duration) -> Result<Json, OperationOutcome> {
        self.gateway.call(&self.address, path, &request, timeout).await
    }

    async fn control(&self, path: &str, request: Json) -> Result<Json, OperationOutcome> {
        self.gateway.control(&self.address, path, &request, CONTROL_TIMEOUT).await
    }

    fn key(&self, key: &str) -> String {
        BASE64_STANDARD.encode(format!("{}{key}", self.key_prefix))
    }

    /// Returns the keys and versions in a range response. Revisions follow the order of writes.
    fn versions(&self, response: &Json) -> impl Iterator<Item = (String, RecordedVersion)> {
        let entries = response["kvs"].as_array().into_iter().flatten();
        entries.filter_map(|entry| {
            let key =
                String::from_utf8(decode(&entry["key"])?).ok()?.strip_prefix(&self.key_prefix)?.to_owned();
            let dot = revision(&entry["mod_revision"])?;
            Some((key, RecordedVersion { value: Some(value_name(&decode(&entry["value"])?)), dot }))
        })
    }
}

impl Adapter for EtcdAdapter {
    fn nodes(&self) -> StoreClients {
        store_clients(&self.nodes)
    }

    fn leader(&self) -> LocalBoxFuture<'_, Option<String>> {
        Box::pin(async move {
            for (name, node) in &self.nodes {
                let status = node.control("maintenance/status", json!({})).await.unwrap_or_default();
                if is_leader(&status) {
                    return Some(name.clone());
                }
            }
            None
        })
    }

    fn close<'a>(&'a self, written: &'a Placements) -> LocalBoxFuture<'a, Result<(), ExternalStoreError>> {
        Box::pin(delete_keys(self.nodes(), written))
    }
}

/// Only a request that was not applied causes a failover, because a running member without a quorum also times out.
fn to_failure(outcome: OperationOutcome) -> OperationFailure {
    OperationFailure { should_fail_over: matches!(outcome, OperationOutcome::Rejected { .. }), outcome }
}

impl StoreClient for EtcdClient {
    fn get<'a>(
        &'a self,
        operation: &'a mut Operation,
        timeout: Duration,
        _: Option<&'a mut SessionHandle>,
    ) -> OperationFuture<'a> {
        Box::pin(async move {
            let request = json!({ "key": self.key(&operation.key), "serializable": operation.level == ConsistencyLevel::One });
            let response = self.call("kv/range", request, timeout).await.map_err(to_failure)?;
            operation.returned = self.versions(&response).map(|(_, version)| version).collect();
            operation.store_order = operation.returned.first().map(|version| version.dot.seq);
            operation.outcome =
                if operation.returned.is_empty() { OperationOutcome::NotFound } else { OperationOutcome::Ok };
            Ok(OpaqueContext::default())
        })
    }

    fn write<'a>(
        &'a self,
        operation: &'a mut Operation,
        value: Option<Vec<u8>>,
        basis: Option<(u64, OpaqueContext)>,
        timeout: Duration,
        _: Option<&'a mut SessionHandle>,
    ) -> OperationFuture<'a> {
        Box::pin(async move {
            operation.basis = basis.map(|(id, _)| id);
            let key = self.key(&operation.key);
            match value {
                Some(value) => {
                    let request = json!({ "key": key, "value": BASE64_STANDARD.encode(value) });
                    let response = self.call("kv/put", request, timeout).await.map_err(to_failure)?;
                    operation.dot = revision(&response["header"]["revision"]);
                    operation.store_order = operation.dot.map(|dot| dot.seq);
                }
                None => {
                    let response = self
                        .call("kv/deleterange", json!({ "key": key }), timeout)
                        .await
                        .map_err(to_failure)?;
                    operation.store_order = revision(&response["header"]["revision"]).map(|dot| dot.seq);
                }
            }
            operation.outcome = OperationOutcome::Ok;
            Ok(OpaqueContext::default())
        })
    }

    fn ping(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            self.control("kv/range", json!({ "key": self.key("0"), "serializable": true })).await.is_ok()
        })
    }

    fn dump<'a>(&'a self, keys: &'a [String]) -> BoxFuture<'a, Option<ReplicaDump>> {
        Box::pin(async move {
            // A prefix scan: the range ends at the prefix with its last byte incremented.
            let end = format!("{};", self.key_prefix.trim_end_matches(':'));
            let range = json!({ "key": self.key(""), "range_end": BASE64_STANDARD.encode(end), "serializable": true });
            let response = self.control("kv/range", range).await.ok()?;
            let mut stored: BTreeMap<_, _> = self.versions(&response).collect();
            Some(keys.iter().filter_map(|key| Some((key.clone(), [stored.remove(key)?].into()))).collect())
        })
    }
}

/// Decodes a field of bytes, which the gateway omits if the field is empty.
fn decode(field: &Json) -> Option<Vec<u8>> {
    BASE64_STANDARD.decode(field.as_str().unwrap_or_default()).ok()
}

fn revision(number: &Json) -> Option<RecordedDot> {
    Some(RecordedDot { actor: 0, seq: number.as_str()?.parse().ok()? })
}
