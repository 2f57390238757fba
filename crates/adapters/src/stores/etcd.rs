//! The client and launcher for etcd, which orders all writes with Raft. A read at `one` is serializable: it
//! returns the current state of the session's node. A read at `quorum` is linearizable. A write always needs
//! a majority, and other levels are rejected.
//!
//! `gateway` sends the requests, and `replicas` serves the measurement of lag.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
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
use super::servers::{POLL_INTERVAL, START_TIMEOUT, ServerProcesses, cluster_setup_error, write_secret};
use super::support::{CONTROL_TIMEOUT, delete_keys, find_program};
use super::tls::{ClientCertificate, StoreTls};
use super::url::StoreUrl;
use crate::error::ExternalStoreError;

mod gateway;
mod replicas;

use gateway::{EtcdGateway, MemberIdentity};
pub(super) use replicas::EtcdReplicas;

const PROGRAM: &str = "etcd";
/// The port of the peer addresses that the nodes advertise. Nothing is sent to these addresses directly: each
/// node connects through its own proxy, which therefore knows both ends of every connection.
const PEER_PORT: u16 = 2380;
/// The files of the certificate that local nodes and their client share.
const CERTIFICATE_FILE: &str = "login.crt";
const KEY_FILE: &str = "login.key";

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
    let gateway = Arc::new(EtcdGateway::for_url(url)?);
    let node = |address: &String| (address.clone(), EtcdClient::new(address, &gateway, context));
    let nodes = names.iter().map(node).collect();
    // A member that is behind delays logins and linearizable reads, but can still be measured.
    gateway.set_leader(Some(names[0].clone()));
    wait_for_leader(&[node(&names[0])].into(), CONTROL_TIMEOUT).await?;
    Ok(OpenedStore::running(EtcdAdapter { nodes }))
}

/// Starts a cluster with the given node names, and waits until it accepts requests. The first node is the
/// leader, so that a scenario can aim its faults at the leader or at a follower.
///
/// Both ports of each node require the run's certificate. etcd's passwords would not protect the peer port, and a
/// login with a password needs a quorum, so that an isolated node could not serve serializable reads.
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
    let cluster: Vec<String> = peers.iter().map(|(name, at, _)| format!("{name}=https://{at}")).collect();
    let hosts = peers.iter().map(|(_, at, _)| at.ip()).chain([Ipv4Addr::LOCALHOST.into()]);
    let hosts = hosts.map(|host| host.to_string()).collect();
    let tls = create_certificate(&context.directory, hosts).map_err(cluster_setup_error)?;
    let gateway = Arc::new(EtcdGateway::with_certificate(&tls)?);
    let cluster = cluster.join(",");
    for (name, advertised, peer, own) in endpoints {
        let setup_error = |source| ExternalStoreError::Setup { member: name.clone(), source };
        let proxy = TcpRelay::proxy(table, &name, peers.clone()).map_err(setup_error)?;
        // The user's NO_PROXY may cover the advertised addresses.
        let command = format!(
            "env NO_PROXY= no_proxy= HTTPS_PROXY=socks5://{} {PROGRAM} --name={name} --data-dir=. \
             --initial-cluster={cluster} --log-level=error \
             --initial-advertise-peer-urls=https://{advertised} --listen-peer-urls=https://{peer} \
             --advertise-client-urls=https://{own} --listen-client-urls=https://{own}",
            servers.add_relay(proxy)
        );
        let mut command: Vec<_> = command.split(' ').map(str::to_owned).collect();
        for prefix in ["--", "--peer-"] {
            command.push(format!("{prefix}client-cert-auth"));
            command.push(format!("{prefix}trusted-ca-file=../{CERTIFICATE_FILE}"));
            command.push(format!("{prefix}cert-file=../{CERTIFICATE_FILE}"));
            command.push(format!("{prefix}key-file=../{KEY_FILE}"));
        }
        nodes.insert(name.clone(), EtcdClient::new(&own.to_string(), &gateway, context));
        servers.start(&name, command, own.to_string(), &context.directory)?;
    }
    servers.wait_until_ready().await?;
    wait_for_leader(&nodes, START_TIMEOUT).await?;
    transfer_leadership(&nodes, &names[0]).await?;
    wait_for_leader(&nodes, START_TIMEOUT).await?;
    Ok(OpenedStore::new(EtcdAdapter { nodes }, servers))
}

/// Writes a new self-signed certificate for `hosts`, and its key, to `directory`.
fn create_certificate(directory: &Path, hosts: Vec<String>) -> io::Result<StoreTls> {
    let write = |file, label: &str, der: &[u8]| {
        let body = BASE64_STANDARD.encode(der);
        write_secret(directory, file, &format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n"))
    };
    let created = rcgen::generate_simple_self_signed(hosts).map_err(io::Error::other)?;
    let cert = write(CERTIFICATE_FILE, "CERTIFICATE", created.cert.der())?;
    let key = write(KEY_FILE, "PRIVATE KEY", &created.signing_key.serialize_der())?;
    Ok(StoreTls { ca: cert.clone(), client: Some(ClientCertificate { cert, key }) })
}

/// Makes the node `name` the leader.
async fn transfer_leadership(
    nodes: &BTreeMap<String, EtcdClient>,
    name: &str,
) -> Result<(), ExternalStoreError> {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        let member = nodes[name].identify().await;
        if member.as_ref().is_some_and(|member| member.is_leader) {
            return Ok(());
        }
        if Instant::now() > deadline {
            return Err(node_error(
                name,
                format!("did not become the leader within {} s", START_TIMEOUT.as_secs()),
            ));
        }
        // Only the current leader accepts the request.
        let request = json!({ "targetID": member.map(|member| member.id) });
        join_all(nodes.values().map(|node| node.control("maintenance/transfer-leadership", request.clone())))
            .await;
        sleep(POLL_INTERVAL).await;
    }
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

    async fn identify(&self) -> Option<MemberIdentity> {
        self.gateway.identify(&self.address, CONTROL_TIMEOUT).await.ok()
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
                if node.identify().await.is_some_and(|member| member.is_leader) {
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
