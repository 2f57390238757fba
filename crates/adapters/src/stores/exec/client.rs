//! The client for one node of a store behind an adapter program.

use std::collections::BTreeSet;
use std::sync::{Arc, Once};
use std::time::Duration;

use chinwag_history::history::{
    ConsistencyLevel, DataModel, Operation, OperationKind, OperationOutcome, RecordedDot, RecordedVersion,
};
use chinwag_observer::experiment::{
    OpaqueContext, OperationFailure, OperationFuture, ReplicaDump, SessionHandle, StoreClient,
};
use chinwag_observer::workload::value_name;
use futures_util::future::{BoxFuture, OptionFuture, join_all};
use parking_lot::Mutex;
use serde::Deserialize as _;
use serde_json::Value as Json;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout_at};

use super::connection::AdapterConnection;
use super::messages::{AdapterCapabilities, AdapterRequest, KeyRequest, ResponseStatus, ValuesResponse};

const REQUESTS_IN_FLIGHT_MAX: usize = 32;

/// The timeout, the number of attempts and the concurrency of the reads that compare replicas.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(2);
const INSPECTION_ATTEMPTS: usize = 3;
const INSPECTION_CONCURRENCY: usize = 8;

/// In the siblings model, a delete writes this prefix and its operation id as a value. Other stores do not
/// return identifiable tombstones, and without one a read after a delete looks like a read that missed the put.
const TOMBSTONE_PREFIX: &str = "deleted-";

/// The state that the clients of all nodes share.
#[derive(Debug)]
pub(super) struct AdapterSession {
    pub(super) connection: Arc<AdapterConnection>,
    pub(super) capabilities: AdapterCapabilities,
    pub(super) names: Vec<String>,
    /// The level of the reads that compare replicas.
    pub(super) comparison_level: ConsistencyLevel,
    pub(super) preload_level: ConsistencyLevel,
    /// `None` if the run has started the store.
    pub(super) limit: Option<RequestLimit>,
}

/// Limits the requests in flight to a store that was already running. Each request may need its own connection, so
/// an overloaded open loop would otherwise use up the connections of other clients.
#[derive(Debug)]
pub(super) struct RequestLimit {
    permits: Semaphore,
    on_warning: fn(&str),
    warning: Once,
}

impl RequestLimit {
    pub(super) fn new(on_warning: fn(&str)) -> Self {
        Self { permits: Semaphore::new(REQUESTS_IN_FLIGHT_MAX), on_warning, warning: Once::new() }
    }

    /// Waits for a tenth of a request's `timeout`, which leaves the request enough time to open a connection.
    async fn admit(&self, timeout: Duration) -> Result<SemaphorePermit<'_>, OperationFailure> {
        if let Ok(Ok(permit)) = tokio::time::timeout(timeout / 10, self.permits.acquire()).await {
            return Ok(permit);
        }
        let reason = format!("not sent, because {REQUESTS_IN_FLIGHT_MAX} requests were in flight");
        self.warning.call_once(|| {
            (self.on_warning)(&format!("some requests count as failed that were {reason}; lower --rate"));
        });
        Err(OperationFailure { outcome: OperationOutcome::Rejected { reason }, should_fail_over: false })
    }
}

#[derive(Debug, Clone)]
pub(in crate::stores) struct ExecClient {
    pub(super) node: String,
    pub(super) session: Arc<AdapterSession>,
    /// The error of the last failed read outside the history.
    pub(super) inspection_error: Arc<Mutex<Option<String>>>,
}

/// The context that a read returned. Writes return no context, so a session reuses that of its last read.
#[derive(Debug, Clone)]
struct ReadContext {
    read_id: u64,
    token: String,
}

impl ExecClient {
    fn has_siblings(&self) -> bool {
        self.session.capabilities.model() == DataModel::Siblings
    }

    /// Sends `operation`, records the node that served the operation, and returns the response's body.
    async fn send(
        &self,
        operation: &mut Operation,
        value: Option<&str>,
        context: Option<&str>,
        timeout: Duration,
    ) -> Result<Json, OperationFailure> {
        let AdapterSession { connection, capabilities, names, limit, .. } = &*self.session;
        let deadline = Instant::now() + timeout;
        let _permit =
            OptionFuture::from(limit.as_ref().map(|limit| limit.admit(timeout))).await.transpose()?;
        let target = KeyRequest {
            node: &self.node,
            key: &operation.key,
            level: operation.level,
            timeout_ms: timeout.as_millis(),
        };
        let request = if operation.is_write() {
            AdapterRequest::Write { target, value, context }
        } else {
            AdapterRequest::Get(target)
        };
        // Other requests may fail because of another node, such as the primary.
        let is_pinned = !operation.is_write() && capabilities.is_pinned(operation.level);
        let mut response = match timeout_at(deadline, connection.call(&request)).await {
            Ok(Ok(response)) => response,
            Ok(Err(fault)) => return Err(unknown(format!("the adapter {fault}"), false)),
            Err(_elapsed) => return Err(unknown("the request timed out".to_owned(), is_pinned)),
        };
        let op = request.op();
        if let Some(node) = response.node.take() {
            if !names.contains(&node) {
                return Err(self.reject(op, format!("`{node}` is not the name of a node")));
            }
            operation.node = node;
        }
        match response.status {
            ResponseStatus::Ok => {
                let store_order = Option::deserialize(&response.body["store_order"]);
                let store_order =
                    store_order.map_err(|error| self.reject(op, format!("`store_order`: {error}")))?;
                if store_order.is_some() && self.has_siblings() {
                    return Err(self.reject(op, "only the `register` model has a `store_order`"));
                }
                operation.store_order = store_order;
                Ok(response.body)
            }
            ResponseStatus::Unknown => Err(unknown(response.error_message(), is_pinned)),
            ResponseStatus::NotApplied => Err(OperationFailure {
                outcome: OperationOutcome::Rejected { reason: response.error_message() },
                should_fail_over: operation.node == self.node,
            }),
        }
    }

    fn reject(&self, op: &'static str, reason: impl ToString) -> OperationFailure {
        unknown(self.session.connection.reject(op, reason).to_string(), false)
    }

    /// Reads the node's versions of `key`, outside the history.
    async fn inspect(&self, key: &str) -> Option<BTreeSet<RecordedVersion>> {
        let mut read =
            Operation::new(0, 0, &self.node, OperationKind::Get, self.session.comparison_level, key);
        for _ in 0..INSPECTION_ATTEMPTS {
            let Err(failure) = self.get(&mut read, INSPECTION_TIMEOUT, None).await else {
                return Some(read.returned.into_iter().collect());
            };
            if let OperationOutcome::Unknown { reason } | OperationOutcome::Rejected { reason } =
                failure.outcome
            {
                *self.inspection_error.lock() = Some(reason);
            }
        }
        None
    }
}

impl StoreClient for ExecClient {
    fn get<'a>(
        &'a self,
        operation: &'a mut Operation,
        timeout: Duration,
        _: Option<&'a mut SessionHandle>,
    ) -> OperationFuture<'a> {
        Box::pin(async move {
            let body = self.send(operation, None, None, timeout).await?;
            let ValuesResponse { values, context } =
                serde_json::from_value(body).map_err(|error| self.reject("get", error))?;
            if !self.has_siblings() && values.len() > 1 {
                return Err(self.reject("get", "a key has at most one value in the `register` model"));
            }
            if self.has_siblings() && !values.is_empty() && context.is_none() {
                return Err(self.reject("get", "values need a `context` in the `siblings` model"));
            }
            operation.returned = values.iter().map(|value| version(value)).collect();
            let exists = operation.returned.iter().any(|version| version.value.is_some());
            operation.outcome = if exists { OperationOutcome::Ok } else { OperationOutcome::NotFound };
            if self.session.capabilities.is_pinned(operation.level) {
                operation.replicas = vec![operation.node.clone()];
            }
            let wrap = |token| OpaqueContext::new(ReadContext { read_id: operation.id, token });
            Ok(context.filter(|_| self.has_siblings()).map(wrap).unwrap_or_default())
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
            let context = basis.as_ref().and_then(|(_, context)| context.get::<ReadContext>());
            operation.basis = if self.has_siblings() {
                context.as_ref().map(|context| context.read_id)
            } else {
                basis.map(|(id, _)| id)
            };
            let mut value = value.as_deref().map(String::from_utf8_lossy);
            if value.is_none() && self.has_siblings() {
                operation.dot = Some(tombstone_dot(operation.id));
                value = Some(format!("{TOMBSTONE_PREFIX}{}", operation.id).into());
            }
            let token = context.as_ref().map(|context| context.token.as_str());
            self.send(operation, value.as_deref(), token, timeout).await?;
            operation.outcome = OperationOutcome::Ok;
            Ok(context.map(OpaqueContext::new).unwrap_or_default())
        })
    }

    fn preload_level(&self) -> ConsistencyLevel {
        self.session.preload_level
    }

    fn ping(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move { self.inspect("ping").await.is_some() })
    }

    fn dump<'a>(&'a self, keys: &'a [String]) -> BoxFuture<'a, Option<ReplicaDump>> {
        Box::pin(async move {
            let mut dump = ReplicaDump::new();
            for keys in keys.chunks(INSPECTION_CONCURRENCY) {
                let results = join_all(keys.iter().map(|key| self.inspect(key))).await;
                for (key, versions) in keys.iter().zip(results) {
                    dump.insert(key.clone(), versions?);
                }
            }
            Some(dump)
        })
    }
}

fn unknown(reason: String, should_fail_over: bool) -> OperationFailure {
    OperationFailure { outcome: OperationOutcome::Unknown { reason }, should_fail_over }
}

fn version(value: &str) -> RecordedVersion {
    match value.strip_prefix(TOMBSTONE_PREFIX).and_then(|id| id.parse().ok()) {
        Some(id) => RecordedVersion { value: None, dot: tombstone_dot(id) },
        None => RecordedVersion { value: Some(value_name(value.as_bytes())), dot: RecordedDot::NONE },
    }
}

fn tombstone_dot(operation_id: u64) -> RecordedDot {
    RecordedDot { actor: 1, seq: operation_id }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn request_beyond_the_limit_is_rejected_until_another_ends() {
        let limit = RequestLimit::new(|_| {});
        let admit = || limit.admit(Duration::from_secs(1));
        let mut permits = join_all((0..REQUESTS_IN_FLIGHT_MAX).map(|_| admit())).await;
        assert!(permits.iter().all(Result::is_ok));
        assert_matches!(admit().await.unwrap_err().outcome, OperationOutcome::Rejected { .. });
        permits.pop();
        assert!(admit().await.is_ok());
    }
}
