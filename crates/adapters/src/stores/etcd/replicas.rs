//! The measurement of lag in etcd. Writes go to the leader, and the other members get serializable reads.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::slice;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use chinwag_history::history::OperationOutcome;
use hyper::Uri;
use parking_lot::Mutex;
use serde_json::{Value as Json, json};
use tokio::time::Instant;

use super::decode;
use super::gateway::{EtcdGateway, MemberIdentity};
use crate::error::ExternalStoreError;
use crate::stores::adapter::node_error;
use crate::stores::discovery::{LAG_KEY, highest_sequence};
use crate::stores::support::{LAG_KEY_TTL, explore};
use crate::stores::{Member, MemberRole, ReplicatedStore, StoreContext, StoreUrl, Topology};

const RENEWAL_INTERVAL: Duration = Duration::from_hours(1);

#[derive(Debug)]
pub(in crate::stores) struct EtcdReplicas {
    gateway: EtcdGateway,
    seeds: Vec<String>,
    /// The key, in Base64.
    key: String,
    /// The ID of the key's lease.
    lease: String,
    timeout: Duration,
    state: Mutex<ClusterState>,
}

#[derive(Debug, Default)]
struct ClusterState {
    /// The ID of the cluster, from the first discovery. A node with another ID is neither written nor read.
    cluster: Option<String>,
    /// The time at which the lease was last granted or renewed.
    renewed: Option<Instant>,
    /// The last node at which the lease was granted or renewed.
    writer: Option<String>,
}

/// The answers of one node.
#[derive(Debug)]
struct NodeStatus {
    cluster: String,
    id: String,
    is_leader: bool,
    term: u64,
    /// The client addresses of each member, by ID.
    members: BTreeMap<String, Vec<String>>,
    /// The IDs of the members that are learners.
    learners: Vec<String>,
}

impl EtcdReplicas {
    pub(in crate::stores) fn new(
        url: &StoreUrl,
        context: &StoreContext,
        timeout: Duration,
    ) -> Result<Self, ExternalStoreError> {
        let mut hasher = DefaultHasher::new();
        context.namespace.hash(&mut hasher);
        Ok(Self {
            gateway: EtcdGateway::for_url(url)?,
            seeds: url.addresses().to_vec(),
            key: BASE64_STANDARD.encode(context.key_prefix() + LAG_KEY),
            lease: (hasher.finish() >> 1).to_string(),
            timeout,
            state: Mutex::default(),
        })
    }

    async fn examine(&self, address: &str) -> Result<NodeStatus, String> {
        let request = json!({});
        let (MemberIdentity { id, is_leader }, list) = tokio::try_join!(
            self.gateway.identify(address, self.timeout),
            self.gateway.control(address, "cluster/member/list", &request, self.timeout)
        )
        .map_err(|outcome| outcome.reason().to_owned())?;
        let listed = || list["members"].as_array().into_iter().flatten();
        let members = listed().map(|member| {
            let urls = member["clientURLs"].as_array().into_iter().flatten();
            let addresses =
                urls.filter_map(|url| Some(url.as_str()?.parse::<Uri>().ok()?.authority()?.to_string()));
            (text(&member["ID"]), addresses.collect())
        });
        Ok(NodeStatus {
            cluster: text(&list["header"]["cluster_id"]),
            id,
            is_leader,
            term: text(&list["header"]["raft_term"]).parse().unwrap_or(0),
            members: members.collect(),
            learners: listed()
                .filter(|member| member["isLearner"] == true)
                .map(|member| text(&member["ID"]))
                .collect(),
        })
    }

    /// Makes sure that the lease exists, and has most of its time left.
    async fn renew_lease(&self, node: &str) -> Result<(), OperationOutcome> {
        if self.state.lock().renewed.is_some_and(|time| time.elapsed() < RENEWAL_INTERVAL) {
            return Ok(());
        }
        let request = json!({ "ID": self.lease, "TTL": LAG_KEY_TTL.as_secs() });
        let renewal = json!({ "ID": self.lease });
        let renewed = self.gateway.control(node, "lease/keepalive", &renewal, self.timeout).await?;
        if renewed["result"]["TTL"].is_null() {
            self.gateway.control(node, "lease/grant", &request, self.timeout).await?;
        }
        let mut state = self.state.lock();
        state.renewed = Some(Instant::now());
        state.writer = Some(node.to_owned());
        Ok(())
    }
}

impl ReplicatedStore for EtcdReplicas {
    async fn discover(&self, known: &[String]) -> Result<Topology, ExternalStoreError> {
        let neighbors = |status: &NodeStatus| status.members.values().flatten().cloned().collect();
        let addresses = [&self.seeds, known].concat();
        let mut nodes = explore(addresses, async |address| self.examine(address).await, neighbors).await;
        for (_, result) in &mut nodes {
            if let Ok(status) = result
                && *self.state.lock().cluster.get_or_insert_with(|| status.cluster.clone()) != status.cluster
            {
                *result = Err("the node belongs to another cluster".to_owned());
            }
        }
        let members = members(&nodes);
        self.gateway.set_leader(members.iter().find(|it| it.accepts_writes()).map(|it| it.name.clone()));
        Ok(Topology::new(members))
    }

    async fn write(&self, node: &str, _shard: &str, sequence: u64) -> Result<(), OperationOutcome> {
        self.renew_lease(node).await?;
        let value = BASE64_STANDARD.encode(sequence.to_string());
        let request = json!({ "key": self.key, "value": value, "lease": self.lease });
        let written = self.gateway.control(node, "kv/put", &request, self.timeout).await;
        // The lease may be gone, for example after the cluster was restored from a backup.
        written.map(drop).inspect_err(|_| self.state.lock().renewed = None)
    }

    async fn read(&self, node: &str, _shard: &str) -> Result<u64, OperationOutcome> {
        let request = json!({ "key": self.key, "serializable": true });
        let response = self.gateway.call(node, "kv/range", &request, self.timeout).await?;
        let entries = response["kvs"].as_array().into_iter().flatten();
        highest_sequence(entries.map(|entry| decode(&entry["value"]).unwrap_or_default()))
    }

    async fn close(&self) -> Result<(), ExternalStoreError> {
        let Some(node) = self.state.lock().writer.take() else { return Ok(()) };
        let members = self.discover(slice::from_ref(&node)).await?.members;
        let leader =
            members.iter().find(|member| member.accepts_writes()).map_or(&node, |member| &member.name);
        // Revoking the lease deletes the key.
        let revoked =
            self.gateway.control(leader, "kv/lease/revoke", &json!({ "ID": self.lease }), self.timeout).await;
        revoked
            .map(drop)
            .map_err(|outcome| node_error(leader, format!("failed to delete a key: {}", outcome.reason())))
    }
}

/// Returns the members that the node with the newest view lists, or all nodes if none responded.
fn members(nodes: &[(String, Result<NodeStatus, String>)]) -> Vec<Member> {
    let reachable = || nodes.iter().filter_map(|(address, result)| Some((address, result.as_ref().ok()?)));
    let failures = || nodes.iter().filter_map(|(address, result)| Some((address, result.as_ref().err()?)));
    let to_member = |(address, error): (&String, &String)| Member::new(address, Err(error.clone()));
    let Some((_, newest)) = reachable().max_by_key(|(_, status)| (status.term, status.is_leader)) else {
        return failures().map(to_member).collect();
    };
    let member = |(id, addresses): (&String, &Vec<String>)| {
        if newest.learners.contains(id) {
            let name = addresses.first().cloned().unwrap_or_else(|| format!("member {id}"));
            return Member::excluded(&name, "the member is a learner");
        }
        // An address that the member does not advertise may belong to a load balancer.
        let responses = reachable().filter(|(_, status)| status.id == *id);
        if let Some((address, _)) = responses.min_by_key(|(address, _)| !addresses.contains(address)) {
            let is_leader = newest.is_leader && newest.id == *id;
            return Member::new(
                address,
                Ok(if is_leader { MemberRole::Primary } else { MemberRole::Replica }),
            );
        }
        let failure = failures().find(|(address, _)| addresses.contains(address));
        let unreachable = || {
            Member::new(&format!("member {id}"), Err("the member has no client URL of its own".to_owned()))
        };
        failure.map_or_else(unreachable, to_member)
    };
    newest.members.iter().map(member).collect()
}

/// Returns a string field. The gateway also encodes 64-bit numbers as strings.
fn text(field: &Json) -> String {
    field.as_str().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, copy, sink};
    use tokio::net::TcpStream;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::stores::servers::LocalListener;

    /// Answers as etcd 3.5.30 answers a user without the role root.
    async fn answer(stream: TcpStream) -> std::io::Result<()> {
        let mut stream = BufReader::new(stream);
        let mut request = String::new();
        stream.read_line(&mut request).await?;
        let (status, body) = match request.split(' ').nth(1).unwrap() {
            "/metrics" => (200, "etcd_server_id{server_id=\"ff\"} 1\netcd_server_is_leader 1\n"),
            "/v3/auth/authenticate" => (200, r#"{"token":"t"}"#),
            "/v3/cluster/member/list" => (
                200,
                r#"{"header":{"cluster_id":"1","member_id":"255","raft_term":"2"},"members":[{"ID":"255"}]}"#,
            ),
            _ => (403, r#"{"message":"etcdserver: permission denied"}"#),
        };
        let head = format!("HTTP/1.1 {status} \r\nconnection: close\r\ncontent-length: {}", body.len());
        stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await?;
        copy(&mut stream, &mut sink()).await.map(drop)
    }

    #[tokio::test]
    async fn leader_is_found_without_the_role_root() {
        let server = LocalListener::start(answer).await.unwrap();
        let context = StoreContext {
            directory: "unused".into(),
            namespace: "test".to_owned(),
            interrupt: CancellationToken::new(),
            on_warning: |warning| panic!("{warning}"),
        };
        let url = format!("etcd://app:password@{}", server.address).parse().unwrap();
        let store = EtcdReplicas::new(&url, &context, Duration::from_secs(30)).unwrap();
        let leader = Member::new(&server.address.to_string(), Ok(MemberRole::Primary));
        assert_eq!(store.discover(&[]).await.unwrap().members, [leader]);
    }
}
