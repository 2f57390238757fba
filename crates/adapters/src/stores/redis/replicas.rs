//! The measurement of lag in Redis or Valkey: a primary with replicas, a group that Sentinel monitors, or Cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use chinwag_history::history::OperationOutcome;
use futures_util::future::join_all;
use parking_lot::Mutex;
use redis::{FromRedisValue, InfoDict, Pipeline, Value, pipe};

use super::endpoint::RedisEndpoint;
use super::pool::{RedisConnector, RedisPool, RedisTarget, SentinelGroup};
use super::topology::{DeploymentIdentity, NodeReport, SentinelReport, ServerReport, members};
use crate::error::ExternalStoreError;
use crate::lag::BalancedEndpoint;
use crate::stores::adapter::node_error;
use crate::stores::discovery::{LAG_KEY, PINNED_SEPARATOR, highest_sequence};
use crate::stores::support::{LAG_KEY_TTL, explore};
use crate::stores::{Member, ReplicatedStore, StoreContext, StoreUrl, Topology};

#[derive(Debug)]
pub(in crate::stores) struct RedisReplicas {
    target: RedisTarget,
    seeds: Vec<String>,
    /// The key without the hash tag that selects a shard.
    key: String,
    timeout: Duration,
    state: Mutex<DeploymentState>,
}

#[derive(Debug, Default)]
struct DeploymentState {
    identity: DeploymentIdentity,
    /// The servers behind each address of the URL. Empty if the URL lists sentinels.
    endpoints: BTreeMap<String, RedisEndpoint>,
    are_privileges_checked: bool,
    /// The connections to each node, with the login that the node last accepted.
    pools: BTreeMap<String, Arc<RedisPool>>,
    /// The sentinels of the URL, and those that the sentinels have named.
    sentinels: BTreeSet<String>,
    /// The node that received the latest write to each shard.
    written: BTreeMap<String, String>,
}

impl RedisReplicas {
    pub(in crate::stores) fn new(
        url: &StoreUrl,
        context: &StoreContext,
        timeout: Duration,
    ) -> Result<Self, ExternalStoreError> {
        let target = RedisTarget::parse(url)?;
        let seeds = url.addresses().to_vec();
        let mut state = DeploymentState::default();
        if target.sentinel.is_some() {
            state.sentinels.extend(seeds.clone());
        } else {
            state.endpoints.extend(seeds.iter().map(|seed| (seed.clone(), RedisEndpoint::default())));
        }
        Ok(Self { target, seeds, key: context.key_prefix() + LAG_KEY, timeout, state: state.into() })
    }

    /// Sends `request` to the node at `address`. `connector` applies unless the node already has a pool.
    async fn query_with<V: FromRedisValue>(
        &self,
        connector: &RedisConnector,
        address: &str,
        request: &Pipeline,
    ) -> Result<V, OperationOutcome> {
        let existing = self.state.lock().pools.get(address).cloned();
        let pool = existing.map_or_else(|| connector.pool(address, address).map(Arc::new), Ok);
        let pool = pool.map_err(|error| OperationOutcome::Rejected { reason: error.to_string() })?;
        self.state.lock().pools.insert(address.to_owned(), pool.clone());
        pool.query(request, self.timeout).await
    }

    async fn query<V: FromRedisValue>(
        &self,
        address: &str,
        request: &Pipeline,
    ) -> Result<V, OperationOutcome> {
        let Some((endpoint, _)) = address.split_once(PINNED_SEPARATOR) else {
            return self.query_with(&self.target.connector, address, request).await;
        };
        let pool = self
            .state
            .lock()
            .endpoints
            .get(endpoint)
            .and_then(|endpoint| endpoint.pinned.get(address).cloned());
        let lost = || OperationOutcome::Rejected {
            reason: "the endpoint no longer leads to this server".to_owned(),
        };
        pool.ok_or_else(lost)?.query(request, self.timeout).await
    }

    /// Searches the URL's addresses for further servers, and returns the addresses that lead to several.
    async fn sample_endpoints(&self) -> Vec<BalancedEndpoint> {
        let mut endpoints = self.state.lock().endpoints.clone();
        let connector = &self.target.connector;
        join_all(
            endpoints.iter_mut().map(|(address, endpoint)| endpoint.sample(connector, address, self.timeout)),
        )
        .await;
        let balanced =
            endpoints.iter().filter_map(|(address, endpoint)| endpoint.as_balanced(address)).collect();
        self.state.lock().endpoints = endpoints;
        balanced
    }

    /// Replaces each address that leads to several servers with the names of those servers.
    fn expand(&self, addresses: &[String]) -> Vec<String> {
        let state = self.state.lock();
        let names = |address: &String| match state.endpoints.get(address) {
            Some(endpoint) if endpoint.pinned.len() > 1 => endpoint.pinned.keys().cloned().collect(),
            _ => vec![address.clone()],
        };
        addresses.iter().flat_map(names).collect()
    }

    /// Sends each command of a measurement to a primary. The key does not exist yet, so nothing changes.
    async fn check_privileges(&self, members: &[Member]) -> Result<(), ExternalStoreError> {
        let Some(Member { name, shard, .. }) = members.iter().find(|member| member.accepts_writes()) else {
            return members
                .iter()
                .filter_map(|member| member.role.as_ref().err())
                .try_for_each(|error| self.target.check_denial(error));
        };
        let key = self.key(shard);
        let written = self.query::<Value>(name, pipe().set(&key, 0).arg("XX").del(&key)).await;
        match written.and(self.read(name, shard).await) {
            Ok(_) => Ok(()),
            Err(outcome) => self.target.check_denial(outcome.reason()),
        }
    }

    async fn examine(&self, address: &str) -> Result<NodeReport, String> {
        let is_sentinel = self.state.lock().sentinels.contains(address);
        match self.target.sentinel.as_ref().filter(|_| is_sentinel) {
            Some(group) => self.examine_sentinel(group, address).await.map(NodeReport::Sentinel),
            None => self.examine_server(address).await.map(NodeReport::Server),
        }
    }

    async fn examine_server(&self, address: &str) -> Result<ServerReport, String> {
        let reason = |outcome: OperationOutcome| outcome.reason().to_owned();
        let (info,): (InfoDict,) = self.query(address, pipe().cmd("INFO")).await.map_err(reason)?;
        let mut cluster_nodes = None;
        if info.get("cluster_enabled") == Some(1) {
            (cluster_nodes,) =
                self.query(address, pipe().cmd("CLUSTER").arg("NODES")).await.map_err(reason)?;
        }
        ServerReport::parse(&info, cluster_nodes)
    }

    async fn examine_sentinel(&self, group: &SentinelGroup, address: &str) -> Result<SentinelReport, String> {
        let mut request = pipe();
        for subject in ["MASTER", "REPLICAS", "SENTINELS"] {
            request.cmd("SENTINEL").arg(subject).arg(&group.name);
        }
        let mut error = String::new();
        for connector in &group.connectors {
            match self.query_with(connector, address, &request).await {
                Ok(replies) => {
                    let report = SentinelReport::parse(replies);
                    self.state.lock().sentinels.extend(report.sentinels.iter().cloned());
                    return Ok(report);
                }
                Err(outcome) => outcome.reason().clone_into(&mut error),
            }
            self.state.lock().pools.remove(address);
            if !error.starts_with("NOAUTH") {
                break;
            }
        }
        Err(error)
    }

    fn key(&self, shard: &str) -> String {
        format!("{}{shard}", self.key)
    }

    async fn find_members(&self, known: &[String]) -> Vec<Member> {
        let sentinels = Vec::from_iter(self.state.lock().sentinels.clone());
        let seeds = self.expand(&self.seeds);
        let required = [seeds.clone(), self.expand(known)].concat();
        let addresses = [required.as_slice(), &sentinels].concat();
        let neighbors = |report: &NodeReport| self.expand(&report.neighbors());
        let mut nodes = explore(addresses, async |address| self.examine(address).await, neighbors).await;

        let state = &mut *self.state.lock();
        state.identity.reject_foreign(&mut nodes, &seeds);
        // A server that also has an address of its own is measured at that address.
        nodes.sort_by_key(|(address, _)| address.contains(PINNED_SEPARATOR));
        state.pools.retain(|address, _| nodes.iter().any(|(examined, _)| examined == address));
        let named: Vec<_> =
            nodes.iter().filter_map(|(_, report)| report.as_ref().ok()?.as_sentinel()).collect();
        let is_named = |address: &String| named.iter().any(|report| report.sentinels.contains(address));
        let is_reachable =
            |address: &String| nodes.iter().any(|(node, report)| node == address && report.is_ok());
        let examined_sentinels = state.sentinels.clone();
        if !named.is_empty() {
            state.sentinels.retain(|it| self.seeds.contains(it) || is_named(it) || is_reachable(it));
        }
        // The failure of a sentinel matters only if nothing else can be reported.
        if nodes.iter().any(|(_, report)| report.is_ok()) {
            nodes.retain(|(address, report)| report.is_ok() || !examined_sentinels.contains(address));
        }
        members(&nodes, &required, state.written.get("").map(String::as_str))
    }
}

impl ReplicatedStore for RedisReplicas {
    async fn discover(&self, known: &[String]) -> Result<Topology, ExternalStoreError> {
        let endpoints = self.sample_endpoints().await;
        let members = self.find_members(known).await;
        if !std::mem::replace(&mut self.state.lock().are_privileges_checked, true) {
            self.check_privileges(&members).await?;
        }
        Ok(Topology { lag_metric: Some("lag".to_owned()), endpoints, ..Topology::new(members) })
    }

    async fn write(&self, node: &str, shard: &str, sequence: u64) -> Result<(), OperationOutcome> {
        let previous = self.state.lock().written.insert(shard.to_owned(), node.to_owned());
        let written = self
            .query(node, pipe().set(self.key(shard), sequence).arg("EX").arg(LAG_KEY_TTL.as_secs()))
            .await;
        if previous.is_none() && matches!(written, Err(OperationOutcome::Rejected { .. })) {
            self.state.lock().written.remove(shard);
        }
        written
    }

    async fn read(&self, node: &str, shard: &str) -> Result<u64, OperationOutcome> {
        let value: Option<Vec<u8>> = if shard.is_empty() {
            self.query(node, pipe().get(self.key(shard))).await.map(|(value,)| value)?
        } else {
            // Without `READONLY`, a replica in a cluster redirects reads to its primary.
            self.query(node, pipe().cmd("READONLY").get(self.key(shard))).await.map(|((), value)| value)?
        };
        highest_sequence(value)
    }

    async fn close(&self) -> Result<(), ExternalStoreError> {
        let written = self.state.lock().written.clone();
        if written.is_empty() {
            return Ok(());
        }
        let known = Vec::from_iter(self.state.lock().pools.keys().cloned());
        let members = self.find_members(&known).await;
        let mut result = Ok(());
        for (shard, last_node) in &written {
            // The key's slot may have moved to any other shard, and the other primaries reject the command.
            let primaries =
                members.iter().filter(|member| member.accepts_writes()).map(|member| &member.name);
            let mut deleted = Ok(());
            for node in primaries.chain([last_node]) {
                deleted = self.query(node, pipe().del(self.key(shard))).await.map(|_: Value| ());
                if deleted.is_ok() {
                    break;
                }
            }
            let failure = |outcome: OperationOutcome| format!("failed to delete a key: {}", outcome.reason());
            result = result.and_then(|()| deleted.map_err(|outcome| node_error(last_node, failure(outcome))));
        }
        result
    }
}
