//! The measurement of lag through an adapter program. If the adapter does not implement `discover`, the URL
//! lists all nodes, and their roles never change.

use std::slice;
use std::time::Duration;

use chinwag_history::history::{ConsistencyLevel, DataModel, OperationKind, OperationOutcome};
use serde::de::{DeserializeOwned, IgnoredAny};
use tokio::time::timeout;

use super::connection::AdapterConnection;
use super::messages::{
    AdapterRequest, DiscoverResponse, DiscoveredMember, KeyRequest, NodeAddress, OpenResponse,
    ResponseStatus, ValuesResponse,
};
use super::{AdapterProgram, SETUP_TIMEOUT, hello};
use crate::error::ExternalStoreError;
use crate::stores::discovery::{LAG_KEY, highest_sequence};
use crate::stores::{Member, MemberRole, ReplicatedStore, StoreContext, StoreUrl, Topology};

/// The write level that an application gets with the same URL.
const DEFAULT_LEVEL: &str = "default";
/// The number of timeouts for which a discovery may last, because each node can lead to further nodes.
const DISCOVERY_TIMEOUTS: u32 = 10;

#[derive(Debug)]
pub(in crate::stores) struct ExecReplicas<'a> {
    connection: &'a AdapterConnection,
    url: &'a StoreUrl,
    /// `None` if the adapter implements `discover`.
    fixed_topology: Option<Topology>,
    model: DataModel,
    read_level: ConsistencyLevel,
    write_level: ConsistencyLevel,
    timeout: Duration,
}

impl AdapterProgram {
    /// Opens the store at `url` for the measurement of lag.
    pub(in crate::stores) async fn open_replicas<'a>(
        &self,
        connection: &'a AdapterConnection,
        url: &'a StoreUrl,
        context: &StoreContext,
        timeout: Duration,
    ) -> Result<ExecReplicas<'a>, ExternalStoreError> {
        let capabilities = hello(connection).await?;
        let pinned =
            capabilities.levels(OperationKind::Get).into_iter().find(|&it| capabilities.is_pinned(it));
        let read_level =
            pinned.ok_or_else(|| ExternalStoreError::NoPinnedReads(capabilities.name.clone()))?;
        let write_level = if capabilities.discovery {
            DEFAULT_LEVEL.parse().expect("the name is valid")
        } else {
            capabilities.common_write_level(&[read_level])?.unwrap_or(read_level)
        };
        let request = AdapterRequest::Open {
            url: Some(url.expose()),
            tls: url.tls.as_ref(),
            managed: false,
            discovery: capabilities.discovery,
            nodes: &NodeAddress::all_of(url.addresses()),
            namespace: &context.namespace,
            read_levels: slice::from_ref(&read_level),
            write_levels: slice::from_ref(&write_level),
        };
        let OpenResponse { leader, .. } = connection.control(request, SETUP_TIMEOUT).await?;
        connection.mark_opened();
        let role = |address| match &leader {
            Some(leader) if leader == address => MemberRole::Primary,
            Some(_) => MemberRole::Replica,
            None => MemberRole::Peer,
        };
        let members = url.addresses().iter().map(|address| Member::new(address, Ok(role(address)))).collect();
        let fixed_topology = (!capabilities.discovery).then(|| Topology::new(members));
        let model = capabilities.model();
        Ok(ExecReplicas { connection, url, fixed_topology, model, read_level, write_level, timeout })
    }
}

impl ExecReplicas<'_> {
    async fn call<T: DeserializeOwned>(
        &self,
        request: AdapterRequest<'_>,
        limit: Duration,
    ) -> Result<T, OperationOutcome> {
        let unknown = |reason| OperationOutcome::Unknown { reason };
        let response = timeout(limit, self.connection.call(&request)).await;
        let response = response.map_err(|_elapsed| unknown("the request timed out".to_owned()))?;
        let response = response.map_err(|fault| unknown(format!("the adapter {fault}")))?;
        match response.status {
            ResponseStatus::Ok => serde_json::from_value(response.body)
                .map_err(|error| unknown(self.connection.reject(request.op(), error).to_string())),
            ResponseStatus::NotApplied => {
                Err(OperationOutcome::Rejected { reason: response.error_message() })
            }
            ResponseStatus::Unknown => Err(unknown(response.error_message())),
        }
    }

    fn target<'a>(&self, node: &'a str, level: ConsistencyLevel) -> KeyRequest<'a> {
        KeyRequest { node, key: LAG_KEY, level, timeout_ms: self.timeout.as_millis() }
    }

    async fn get(&self, node: &str) -> Result<ValuesResponse, OperationOutcome> {
        self.call(AdapterRequest::Get(self.target(node, self.read_level)), self.timeout).await
    }

    fn to_member(
        &self,
        DiscoveredMember { name, role, error, reported_lag_s, excluded }: DiscoveredMember,
    ) -> Member {
        let role = match error {
            Some(reason) if excluded => return Member::excluded(&name, &self.connection.redact(&reason)),
            Some(error) => Err(self.connection.redact(&error)),
            None => role.ok_or_else(|| "the adapter gave no role".to_owned()),
        };
        let reported_lag = reported_lag_s.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
        Member { reported_lag, ..Member::new(&name, role) }
    }
}

impl ReplicatedStore for ExecReplicas<'_> {
    async fn discover(&self, known: &[String]) -> Result<Topology, ExternalStoreError> {
        if let Some(topology) = &self.fixed_topology {
            return Ok(topology.clone());
        }
        let listed = self.url.addresses();
        let known: Vec<_> =
            listed.iter().chain(known.iter().filter(|it| !listed.contains(it))).cloned().collect();
        let request = AdapterRequest::Discover { known: &known, timeout_ms: self.timeout.as_millis() };
        let response = self.call(request, self.timeout * DISCOVERY_TIMEOUTS).await;
        let DiscoverResponse { members, lag_metric, endpoints } =
            response.map_err(|outcome| ExternalStoreError::AdapterRequest {
                request: "discover",
                error: outcome.reason().to_owned(),
                hint: None,
            })?;
        let members = members.into_iter().map(|member| self.to_member(member)).collect();
        Ok(Topology { lag_metric, endpoints, ..Topology::new(members) })
    }

    async fn write(&self, node: &str, _shard: &str, sequence: u64) -> Result<(), OperationOutcome> {
        // Without a context, siblings would accumulate.
        let context = if self.model == DataModel::Siblings { self.get(node).await?.context } else { None };
        let request = AdapterRequest::Write {
            target: self.target(node, self.write_level),
            value: Some(&sequence.to_string()),
            context: context.as_deref(),
        };
        self.call(request, self.timeout).await.map(|IgnoredAny| ())
    }

    async fn read(&self, node: &str, _shard: &str) -> Result<u64, OperationOutcome> {
        highest_sequence(self.get(node).await?.values)
    }

    async fn close(&self) -> Result<(), ExternalStoreError> {
        self.connection.close().await
    }
}
