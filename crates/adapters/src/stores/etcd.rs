//! The client and launcher for etcd, which orders all writes with Raft. A read at `one` is serializable: it
//! returns the current state of the session's node. A read at `quorum` is linearizable. A write always needs
//! a majority, and other levels are rejected.
//!
//! Requests go through etcd's JSON gateway, because the gRPC clients need a protocol buffers compiler at
//! build time.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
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
use futures_util::future::{BoxFuture, LocalBoxFuture};
use percent_encoding::percent_decode_str;
use reqwest::Client;
use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use serde_json::{Value as Json, json};
use tokio::time::{Instant, sleep};

use super::adapter::{Adapter, OpenedStore, node_error};
use super::plan::StorePlan;
use super::servers::{POLL_INTERVAL, START_TIMEOUT, ServerProcesses};
use super::support::{CONTROL_TIMEOUT, PREFIX, clear, find_program};
use super::url::StoreUrl;
use crate::error::ExternalStoreError;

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
    client: Client,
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

/// Connects to running nodes, and authenticates with the URL's login, which has the form `USER:PASSWORD`.
pub(super) async fn attach(url: &StoreUrl) -> Result<OpenedStore, ExternalStoreError> {
    let mut client = client(HeaderMap::new());
    let addresses = url.addresses();
    if let Some(login) = &url.login {
        let token = authenticate(&EtcdClient::new(&addresses[0], &client), login).await;
        let token = token.map_err(|reason| {
            node_error(&addresses[0], format!("did not authenticate the client: {reason}"))
        })?;
        client = self::client([(AUTHORIZATION, token)].into_iter().collect());
    }
    let nodes = addresses.iter().map(|address| (address.clone(), EtcdClient::new(address, &client)));
    let nodes = nodes.collect();
    wait_for_leader(&nodes, CONTROL_TIMEOUT).await?;
    Ok(OpenedStore::running(EtcdAdapter { nodes }))
}

/// The login to a running cluster failed.
#[derive(Debug, thiserror::Error)]
enum LoginError {
    #[error("the URL needs USER:PASSWORD before the @")]
    NoPassword,
    #[error("{}", .0.reason())]
    Request(OperationOutcome),
    #[error("the response has no token")]
    NoToken,
}

/// Authenticates, and returns the token for the `Authorization` header.
async fn authenticate(node: &EtcdClient, login: &str) -> Result<HeaderValue, LoginError> {
    let (user, password) = login.split_once(':').ok_or(LoginError::NoPassword)?;
    let decode = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let request = json!({ "name": decode(user), "password": decode(password) });
    let response = node.call("auth/authenticate", request, CONTROL_TIMEOUT).await;
    let response = response.map_err(LoginError::Request)?;
    let token = response["token"].as_str().and_then(|token| HeaderValue::from_str(token).ok());
    let mut token = token.ok_or(LoginError::NoToken)?;
    token.set_sensitive(true);
    Ok(token)
}

/// Starts a cluster with the given node names, and waits until it accepts requests.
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
    let client = client(HeaderMap::new());
    let cluster = cluster.join(",");
    for (name, advertised, peer, own) in endpoints {
        let setup_error = |source| ExternalStoreError::Setup { member: name.clone(), source };
        let proxy = TcpRelay::proxy(table, &name, peers.clone()).await.map_err(setup_error)?;
        let command = format!(
            "env HTTP_PROXY=socks5://{} {PROGRAM} --name {name} --data-dir . --initial-cluster {cluster} \
             --initial-advertise-peer-urls http://{advertised} --listen-peer-urls http://{peer} \
             --advertise-client-urls http://{own} --listen-client-urls http://{own} --log-level error",
            servers.add_relay(proxy)
        );
        let command = command.split(' ').map(str::to_owned).collect();
        nodes.insert(name.clone(), EtcdClient::new(&own.to_string(), &client));
        servers.start(&name, command, own.to_string(), &context.directory)?;
    }
    servers.wait_until_ready().await?;
    wait_for_leader(&nodes, START_TIMEOUT).await?;
    Ok(OpenedStore::new(EtcdAdapter { nodes }, servers))
}

/// Waits until every node serves a linearizable read, which shows that it has a leader.
async fn wait_for_leader(
    nodes: &BTreeMap<String, EtcdClient>,
    timeout: Duration,
) -> Result<(), ExternalStoreError> {
    let deadline = Instant::now() + timeout;
    for (name, node) in nodes {
        while let Err(outcome) = node.call("kv/range", json!({ "key": key("0") }), CONTROL_TIMEOUT).await {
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

const PROGRAM: &str = "etcd";

/// Creates an HTTP client that sends `headers` with every request.
fn client(headers: HeaderMap) -> Client {
    // Ignore proxies from the environment, which are meant for other addresses.
    let client = Client::builder().no_proxy().default_headers(headers);
    client.build().expect("a client without TLS needs nothing from the system")
}

impl EtcdClient {
    fn new(address: &str, client: &Client) -> Self {
        Self { address: address.to_owned(), client: client.clone() }
    }

    async fn call(&self, path: &str, request: Json, timeout: Duration) -> Result<Json, OperationOutcome> {
        let url = format!("http://{}/v3/{path}", self.address);
        let unknown = |reason: String| OperationOutcome::Unknown { reason };
        let response = self.client.post(url).json(&request).timeout(timeout).send().await;
        let response = response.map_err(|error| match error.is_connect() {
            true => OperationOutcome::Rejected { reason: error.to_string() },
            false => unknown(error.to_string()),
        })?;
        let status = response.status();
        let response: Json = response.json().await.map_err(|error| unknown(error.to_string()))?;
        if status.is_success() { Ok(response) } else { Err(unknown(response["error"].to_string())) }
    }
}

impl Adapter for EtcdAdapter {
    fn nodes(&self) -> StoreClients {
        store_clients(&self.nodes)
    }

    fn leader(&self) -> LocalBoxFuture<'_, Option<String>> {
        Box::pin(async move {
            for (name, node) in &self.nodes {
                let status =
                    node.call("maintenance/status", json!({}), CONTROL_TIMEOUT).await.unwrap_or_default();
                if status["leader"].is_string() && status["leader"] == status["header"]["member_id"] {
                    return Some(name.clone());
                }
            }
            None
        })
    }

    fn prepare<'a>(
        &'a self,
        placements: &'a Placements,
    ) -> LocalBoxFuture<'a, Result<(), ExternalStoreError>> {
        Box::pin(clear(self.nodes(), placements))
    }

    fn close<'a>(&'a self, written: &'a Placements) -> LocalBoxFuture<'a, Result<(), ExternalStoreError>> {
        Box::pin(clear(self.nodes(), written))
    }
}

/// Only a failure to connect causes a failover, because a running member without a quorum also times out.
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
            let request = json!({ "key": key(&operation.key), "serializable": operation.level == ConsistencyLevel::One });
            let response = self.call("kv/range", request, timeout).await.map_err(to_failure)?;
            operation.returned = versions(&response).map(|(_, version)| version).collect();
            operation.outcome =
                if operation.returned.is_empty() { OperationOutcome::NotFound } else { OperationOutcome::Ok };
            Ok(OpaqueContext::default())
        })
    }

    fn write<'a>(
        &'a self,
        operation: &'a mut Operation,
        value: Option<Vec<u8>>,
        _basis: Option<(u64, OpaqueContext)>,
        timeout: Duration,
        _: Option<&'a mut SessionHandle>,
    ) -> OperationFuture<'a> {
        Box::pin(async move {
            let key = key(&operation.key);
            match value {
                Some(value) => {
                    let request = json!({ "key": key, "value": BASE64_STANDARD.encode(value) });
                    let response = self.call("kv/put", request, timeout).await.map_err(to_failure)?;
                    operation.dot = revision(&response["header"]["revision"]);
                }
                None => drop(
                    self.call("kv/deleterange", json!({ "key": key }), timeout).await.map_err(to_failure)?,
                ),
            }
            operation.outcome = OperationOutcome::Ok;
            Ok(OpaqueContext::default())
        })
    }

    fn ping(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            self.call("kv/range", json!({ "key": key("0"), "serializable": true }), CONTROL_TIMEOUT)
                .await
                .is_ok()
        })
    }

    fn dump<'a>(&'a self, keys: &'a [String]) -> BoxFuture<'a, Option<ReplicaDump>> {
        Box::pin(async move {
            // A prefix scan: the range ends at the prefix with its last byte incremented.
            let end = PREFIX.replace(':', ";");
            let range =
                json!({ "key": key(""), "range_end": BASE64_STANDARD.encode(end), "serializable": true });
            let response = self.call("kv/range", range, CONTROL_TIMEOUT).await.ok()?;
            // The prefix may also hold the keys of a probe or of an earlier run.
            let mut stored: BTreeMap<_, _> = versions(&response).collect();
            Some(keys.iter().filter_map(|key| Some((key.clone(), [stored.remove(key)?].into()))).collect())
        })
    }
}

fn key(key: &str) -> String {
    BASE64_STANDARD.encode(format!("{PREFIX}{key}"))
}

/// Returns the keys and versions in a range response. Revisions follow the order of writes.
fn versions(response: &Json) -> impl Iterator<Item = (String, RecordedVersion)> {
    let entries = response["kvs"].as_array().into_iter().flatten();
    entries.filter_map(|entry| {
        let bytes = |field: &str| BASE64_STANDARD.decode(entry[field].as_str().unwrap_or_default()).ok();
        let key = String::from_utf8(bytes("key")?).ok()?.strip_prefix(PREFIX)?.to_owned();
        let dot = revision(&entry["mod_revision"])?;
        Some((key, RecordedVersion { value: Some(value_name(&bytes("value")?)), dot }))
    })
}

fn revision(number: &Json) -> Option<RecordedDot> {
    Some(RecordedDot { actor: 0, seq: number.as_str()?.parse().ok()? })
}
