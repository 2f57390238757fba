//! etcd: members that agree on one order of writes (Raft). A read at `one` is serializable, what the member its session sits
//! at holds at that moment; one at `quorum` is linearizable. A write is always a majority's. Spoken to through its JSON
//! gateway: its clients for gRPC need a compiler of protocol buffers where they are built. It refuses levels that etcd does not have.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use chinwag_fuzz_net::{FaultTable, TcpRelay};
use percent_encoding::percent_decode_str;
use reqwest::Client;
use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use serde_json::{Value as Json, json};
use tokio::time::{Instant, sleep};

use super::servers::{POLL, Port, START_TIMEOUT, Servers, program};
use super::{ASIDE_TIMEOUT, Member, PREFIX, Ready, StoreError, member_fails};
use crate::history::{
    ConsistencyLevel, Operation, OperationKind, OperationOutcome, RecordedDot, RecordedVersion,
};
use crate::lab::target::{Guaranteed, Holdings, Target};
use crate::workload::name_of;

/// Where members believe each other to be. Nothing is ever sent there: each asks a proxy of its own, and so it is known
/// which two talk.
const PEER_PORT: u16 = 2380;

/// One member, as clients ask it.
#[derive(Debug, Clone)]
pub(super) struct Etcd {
    address: String,
    client: Client,
}

/// Refuses what etcd cannot be asked.
pub(super) fn check(kind: OperationKind, level: ConsistencyLevel) -> Result<(), StoreError> {
    let instead = match kind {
        OperationKind::Get => "a read is serializable (`one`) or linearizable (`quorum`)",
        OperationKind::Put | OperationKind::Delete => {
            "a write is always a majority's (`quorum`, and the same for `one`)"
        }
    };
    match level {
        ConsistencyLevel::One | ConsistencyLevel::Quorum => Ok(()),
        ConsistencyLevel::All | ConsistencyLevel::Count(_) => {
            Err(StoreError::Level { store: "etcd", kind, level, instead })
        }
    }
}

/// Members that run already, asked as the user that `login` names, `USER:PASSWORD`.
pub(super) async fn attach(login: Option<&str>, addresses: &[String]) -> Result<Ready<Etcd>, StoreError> {
    let mut client = client(HeaderMap::new());
    if let Some(login) = login {
        let token = token(&Etcd::new(&addresses[0], &client), login).await;
        let token =
            token.map_err(|reason| member_fails(&addresses[0], format!("lets nobody in: {reason}")))?;
        client = self::client([(AUTHORIZATION, token)].into_iter().collect());
    }
    let members = addresses.iter().map(|address| (address.clone(), Etcd::new(address, &client)));
    let members = members.collect();
    led(&members, ASIDE_TIMEOUT).await?;
    Ok(Ready::running(members))
}

/// What requests show once a member has been told who asks.
async fn token(member: &Etcd, login: &str) -> Result<HeaderValue, String> {
    let (user, password) = login.split_once(':').ok_or("give USER:PASSWORD before the @")?;
    let plain = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let request = json!({ "name": plain(user), "password": plain(password) });
    let answer = member.ask("auth/authenticate", request, ASIDE_TIMEOUT).await;
    let answer = answer.map_err(|outcome| outcome.reason().to_owned())?;
    let token = answer["token"].as_str().and_then(|token| HeaderValue::from_str(token).ok());
    let mut token = token.ok_or("it gave no token")?;
    token.set_sensitive(true);
    Ok(token)
}

/// Starts a cluster of these members, and waits until it takes requests.
pub(super) async fn start(
    names: &[String],
    directory: &Path,
    table: &FaultTable,
) -> Result<Ready<Etcd>, StoreError> {
    program(&[PROGRAM])?;
    let (mut servers, mut relays, mut members) = (Servers::default(), Vec::new(), BTreeMap::new());
    let mut places = Vec::new();
    for (number, name) in (1..).zip(names) {
        let room = |source| StoreError::Room { member: name.clone(), source };
        let known_as = SocketAddr::from((Ipv4Addr::from(0x0a00_0000 + number), PEER_PORT));
        places.push((name.clone(), known_as, Port::keep().map_err(room)?, Port::keep().map_err(room)?));
    }
    let peers: Vec<_> =
        places.iter().map(|(name, at, peers, _)| (name.clone(), *at, peers.address)).collect();
    let cluster: Vec<String> = peers.iter().map(|(name, at, _)| format!("{name}=http://{at}")).collect();
    let (client, cluster) = (client(HeaderMap::new()), cluster.join(","));
    for (name, known_as, peer_port, port) in places {
        let room = |source| StoreError::Room { member: name.clone(), source };
        let proxy = TcpRelay::proxy(table, &name, peers.clone()).await.map_err(room)?;
        let (peer, own) = (peer_port.address, port.address);
        let command = format!(
            "env HTTP_PROXY=socks5://{} {PROGRAM} --name {name} --data-dir . --initial-cluster {cluster} \
             --initial-advertise-peer-urls http://{known_as} --listen-peer-urls http://{peer} \
             --advertise-client-urls http://{own} --listen-client-urls http://{own} --log-level error",
            proxy.address()
        );
        relays.push(proxy);
        let command = command.split(' ').map(str::to_owned).collect();
        members.insert(name.clone(), Etcd::new(&own.to_string(), &client));
        servers.start(&name, command, [port, peer_port].into(), directory)?;
    }
    servers.ready().await?;
    led(&members, START_TIMEOUT).await?;
    Ok(Ready { members, servers, relays })
}

/// Waits until every member answers a linearizable read, and so follows a leader.
async fn led(members: &BTreeMap<String, Etcd>, patience: Duration) -> Result<(), StoreError> {
    let deadline = Instant::now() + patience;
    for (name, member) in members {
        while let Err(outcome) = member.ask("kv/range", json!({ "key": key("0") }), ASIDE_TIMEOUT).await {
            if Instant::now() > deadline {
                let (time, reason) = (patience.as_secs(), outcome.reason());
                let what = format!("has answered no linearizable read within {time} s: {reason}");
                return Err(member_fails(name, what));
            }
            sleep(POLL).await;
        }
    }
    Ok(())
}

const PROGRAM: &str = "etcd";

/// A client whose every request has these headers.
fn client(headers: HeaderMap) -> Client {
    // Whatever proxy the environment names is for addresses elsewhere.
    let client = Client::builder().no_proxy().default_headers(headers);
    client.build().expect("a client without TLS needs nothing from the system")
}

impl Etcd {
    fn new(address: &str, client: &Client) -> Self {
        Self { address: address.to_owned(), client: client.clone() }
    }

    async fn ask(&self, what: &str, request: Json, timeout: Duration) -> Result<Json, OperationOutcome> {
        let url = format!("http://{}/v3/{what}", self.address);
        let unknown = |reason: String| OperationOutcome::Unknown { reason };
        let answer = self.client.post(url).json(&request).timeout(timeout).send().await;
        let answer = answer.map_err(|error| match error.is_connect() {
            true => OperationOutcome::Refused { reason: error.to_string() },
            false => unknown(error.to_string()),
        })?;
        let status = answer.status();
        let answer: Json = answer.json().await.map_err(|error| unknown(error.to_string()))?;
        if status.is_success() { Ok(answer) } else { Err(unknown(answer["error"].to_string())) }
    }
}

impl Member for Etcd {
    async fn leads(&self) -> bool {
        let status = self.ask("maintenance/status", json!({}), ASIDE_TIMEOUT).await.unwrap_or_default();
        status["leader"].is_string() && status["leader"] == status["header"]["member_id"]
    }
}

impl Target for Etcd {
    type Context = ();

    async fn get(
        &self,
        operation: &mut Operation,
        timeout: Duration,
        _: Option<&mut Guaranteed>,
    ) -> Result<(), OperationOutcome> {
        let request =
            json!({ "key": key(&operation.key), "serializable": operation.level == ConsistencyLevel::One });
        let answer = self.ask("kv/range", request, timeout).await?;
        operation.returned = versions(&answer).map(|(_, version)| version).collect();
        operation.outcome =
            if operation.returned.is_empty() { OperationOutcome::NotFound } else { OperationOutcome::Ok };
        Ok(())
    }

    async fn write(
        &self,
        operation: &mut Operation,
        value: Option<Vec<u8>>,
        _basis: Option<(u64, ())>,
        timeout: Duration,
        _: Option<&mut Guaranteed>,
    ) -> Result<(), OperationOutcome> {
        let key = key(&operation.key);
        match value {
            Some(value) => {
                let request = json!({ "key": key, "value": BASE64_STANDARD.encode(value) });
                let answer = self.ask("kv/put", request, timeout).await?;
                operation.dot = revision(&answer["header"]["revision"]);
            }
            None => drop(self.ask("kv/deleterange", json!({ "key": key }), timeout).await?),
        }
        operation.outcome = OperationOutcome::Ok;
        Ok(())
    }

    async fn answers(&self) -> bool {
        self.ask("kv/range", json!({ "key": key("0"), "serializable": true }), ASIDE_TIMEOUT).await.is_ok()
    }

    async fn holdings(&self, _all_of_them: &[String]) -> Option<Holdings> {
        // All that begins so: up to what comes next in the order of bytes.
        let end = PREFIX.replace(':', ";");
        let range = json!({ "key": key(""), "range_end": BASE64_STANDARD.encode(end), "serializable": true });
        let answer = self.ask("kv/range", range, ASIDE_TIMEOUT).await.ok()?;
        Some(versions(&answer).map(|(key, version)| (key, [version].into())).collect())
    }
}

fn key(key: &str) -> String {
    BASE64_STANDARD.encode(format!("{PREFIX}{key}"))
}

/// The keys and versions of an answer. Its revisions are in the order of writes.
fn versions(answer: &Json) -> impl Iterator<Item = (String, RecordedVersion)> {
    let held = answer["kvs"].as_array().into_iter().flatten();
    held.filter_map(|held| {
        let bytes = |field: &str| BASE64_STANDARD.decode(held[field].as_str().unwrap_or_default()).ok();
        let key = String::from_utf8(bytes("key")?).ok()?.strip_prefix(PREFIX)?.to_owned();
        let dot = revision(&held["mod_revision"])?;
        Some((key, RecordedVersion { value: Some(name_of(&bytes("value")?)), dot }))
    })
}

fn revision(number: &Json) -> Option<RecordedDot> {
    Some(RecordedDot { actor: 0, seq: number.as_str()?.parse().ok()? })
}
