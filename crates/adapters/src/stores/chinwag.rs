//! The client for a chinwag cluster that is already running. A key prefix separates the experiment's keys
//! from all others. The caller discovers the nodes and supplies the credentials.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chinwag_client::{Client, Consistency, RequestError};
use chinwag_history::history::{
    ConsistencyLevel, DataModel, Operation, OperationKind, RecordedDot, RecordedVersion,
};
use chinwag_history::invariants::{InvariantViolation, missed_by_quorums};
use chinwag_observer::experiment::{
    ExperimentResults, FinishedRun, OpaqueContext, OperationFuture, Placements, ReplicaDump, SessionHandle,
    StoreClient, StoreClients, data_violations, fetch_placements, store_clients,
};
use chinwag_observer::workload::value_name;
use futures_util::future::{BoxFuture, LocalBoxFuture, join_all};

use super::adapter::{Adapter, OpenedStore, node_error};
use super::plan::{RunLevels, StoreContext};
use crate::error::ExternalStoreError;

mod replicas;

pub(super) use replicas::ChinwagReplicas;

/// The number of keys that are read or deleted concurrently.
const CONCURRENCY: usize = 64;

/// A client for one node. The key prefix does not appear in the history.
#[derive(Debug, Clone)]
pub(super) struct PrefixedClient {
    client: Client,
    key_prefix: String,
}

/// The clients of all nodes, and the properties of their bucket.
#[derive(Debug)]
pub(super) struct ChinwagAdapter {
    nodes: BTreeMap<String, PrefixedClient>,
    model: DataModel,
    delete_retention: Duration,
}

/// Rejects the levels of other stores.
pub(super) fn check_level(kind: OperationKind, level: ConsistencyLevel) -> Result<(), ExternalStoreError> {
    if let ConsistencyLevel::Named(_) = level {
        let instead = "use one, quorum, all, local_one, local_quorum, each_quorum or a number".to_owned();
        return Err(ExternalStoreError::UnsupportedLevel {
            store: "chinwag".to_owned(),
            kind,
            level,
            instead,
        });
    }
    Ok(())
}

/// Wraps the client of each node so that it prefixes all keys, and detects the data model.
pub(super) async fn attach(
    clients: &BTreeMap<String, Client>,
    context: &StoreContext,
    levels: &RunLevels,
) -> Result<OpenedStore, ExternalStoreError> {
    let wrap = |client: &Client| PrefixedClient {
        client: client.strict(levels.is_strict).max_staleness(levels.max_staleness).fail_fast(),
        key_prefix: context.key_prefix(),
    };
    let nodes: BTreeMap<_, _> = clients.iter().map(|(name, client)| (name.clone(), wrap(client))).collect();
    let (name, node) = nodes.first_key_value().expect("a store has nodes");
    let read = node.client.get(node.key("")).consistency(Consistency::One).await;
    let read = read.map_err(|error| node_error(name, format!("failed to serve a read: {error}")))?;
    // In a last-writer-wins bucket a read returns no context, while other buckets return one even for a key
    // that was never written.
    let model = if read.context.is_empty() { DataModel::Register } else { DataModel::Siblings };
    let settings = node.client.admin().buckets().await;
    let settings =
        settings.map_err(|error| node_error(name, format!("failed to list its buckets: {error}")))?;
    let bucket = settings.iter().find(|bucket| bucket.name == "default");
    let delete_retention = bucket.and_then(|bucket| bucket.delete_retention).unwrap_or_default();
    Ok(OpenedStore::running(ChinwagAdapter { nodes, model, delete_retention }))
}

impl PrefixedClient {
    fn key(&self, key: &str) -> String {
        format!("{}{key}", self.key_prefix)
    }

    async fn local_versions(&self, key: &str) -> Option<BTreeSet<RecordedVersion>> {
        let value = self.client.get(self.key(key)).local(true).include_metadata(true).await.ok()?;
        let values = value.siblings.iter().map(|sibling| (sibling.dot, Some(value_name(&sibling.value))));
        let deleted = value.metadata.into_iter().flat_map(|it| it.tombstones).map(|dot| (dot, None));
        Some(
            values
                .chain(deleted)
                .map(|(dot, value)| RecordedVersion { value, dot: RecordedDot::from(dot) })
                .collect(),
        )
    }
}

/// Deletes all versions of `key`.
async fn delete(client: &Client, key: String) -> Result<(), RequestError> {
    let value = client.get(key.clone()).await?;
    if !value.siblings.is_empty() {
        client.delete(key, Some(value.context).filter(|context| !context.is_empty())).await?;
    }
    Ok(())
}

impl Adapter for ChinwagAdapter {
    fn nodes(&self) -> StoreClients {
        store_clients(&self.nodes)
    }

    fn model(&self) -> DataModel {
        self.model
    }

    fn delete_retention(&self) -> Duration {
        self.delete_retention
    }

    fn violations(&self, run: &FinishedRun<'_>, results: &ExperimentResults) -> Vec<InvariantViolation> {
        let mut violations = data_violations(
            &results.history,
            &results.compact_history,
            &run.state,
            run.placements,
            run.disks_lost,
        );
        if run.workload.strict {
            violations.extend(missed_by_quorums(&results.compact_history, u64::MAX));
        }
        violations
    }

    fn placements<'a>(
        &'a self,
        keys: &'a [String],
    ) -> LocalBoxFuture<'a, Result<Placements, ExternalStoreError>> {
        Box::pin(async move {
            let (name, node) = self.nodes.first_key_value().expect("a store has nodes");
            let prefixed_keys: Vec<String> = keys.iter().map(|key| node.key(key)).collect();
            let found = fetch_placements(&node.client, &prefixed_keys).await;
            let mut found = found.map_err(|error| {
                node_error(name, format!("failed to locate the replicas of the keys: {error}"))
            })?;
            let unprefixed = |(key, prefixed): (&String, &String)| {
                let mut placement = found.remove(prefixed)?;
                // A node that is down cannot report its data.
                placement.owners.retain(|owner| self.nodes.contains_key(owner));
                Some((key.clone(), placement))
            };
            Ok(keys.iter().zip(&prefixed_keys).filter_map(unprefixed).collect())
        })
    }

    fn close<'a>(&'a self, written: &'a Placements) -> LocalBoxFuture<'a, Result<(), ExternalStoreError>> {
        Box::pin(async move {
            let (name, node) = self.nodes.first_key_value().expect("a store has nodes");
            for keys in written.keys().collect::<Vec<_>>().chunks(CONCURRENCY) {
                let deleted = join_all(keys.iter().map(|key| delete(&node.client, node.key(key)))).await;
                let deleted: Result<(), _> = deleted.into_iter().collect();
                deleted.map_err(|error| node_error(name, format!("failed to delete a key: {error}")))?;
            }
            Ok(())
        })
    }
}

impl StoreClient for PrefixedClient {
    fn get<'a>(
        &'a self,
        operation: &'a mut Operation,
        timeout: Duration,
        session: Option<&'a mut SessionHandle>,
    ) -> OperationFuture<'a> {
        Box::pin(async move {
            let key = self.key(&operation.key);
            let key = std::mem::replace(&mut operation.key, key);
            let result = StoreClient::get(&self.client, operation, timeout, session).await;
            operation.key = key;
            result
        })
    }

    fn write<'a>(
        &'a self,
        operation: &'a mut Operation,
        value: Option<Vec<u8>>,
        basis: Option<(u64, OpaqueContext)>,
        timeout: Duration,
        session: Option<&'a mut SessionHandle>,
    ) -> OperationFuture<'a> {
        Box::pin(async move {
            let key = self.key(&operation.key);
            let key = std::mem::replace(&mut operation.key, key);
            let result = StoreClient::write(&self.client, operation, value, basis, timeout, session).await;
            operation.key = key;
            result
        })
    }

    fn ping(&self) -> BoxFuture<'_, bool> {
        self.client.ping()
    }

    fn dump<'a>(&'a self, keys: &'a [String]) -> BoxFuture<'a, Option<ReplicaDump>> {
        Box::pin(async move {
            let mut dump = ReplicaDump::new();
            for keys in keys.chunks(CONCURRENCY) {
                let results = join_all(keys.iter().map(|key| self.local_versions(key))).await;
                for (key, versions) in keys.iter().zip(results) {
                    dump.insert(key.clone(), versions?);
                }
            }
            Some(dump)
        })
    }
}
