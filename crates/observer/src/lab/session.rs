//! A client session: sends one request at a time and records each result. The caller decides which requests
//! to send.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::target::{NodeClient, SessionHandle, Target};
use super::time::nanos;
use crate::history::{Operation, OperationKind};
use crate::workload::{ContextSource, PlannedOperation, make_value};

/// The latest context of each key, with the id of the operation that returned it.
pub(super) type ContextsByKey<C> = BTreeMap<String, (u64, C)>;

/// One sequential client.
#[derive(Debug, Clone)]
pub(super) struct ClientSession<T: Target> {
    clients: Arc<[NodeClient<T>]>,
    /// The index of the node that receives the next request, modulo the number of nodes.
    node_index: usize,
    roams: bool,
    /// The history's time zero.
    zero: Instant,
    /// The request timeout.
    timeout: Duration,
    /// The contexts that this session received.
    contexts: ContextsByKey<T::Context>,
    /// The contexts from the preload, shared by all sessions.
    preloaded: Arc<ContextsByKey<T::Context>>,
    pub(super) handle: Option<SessionHandle>,
}

impl<T: Target> ClientSession<T> {
    /// Creates a session that sends to the node at index `node_index`, modulo the number of nodes. If `roams`
    /// is true, each later request goes to the next node.
    pub(super) fn new(
        clients: Arc<[NodeClient<T>]>,
        node_index: usize,
        roams: bool,
        zero: Instant,
        timeout: Duration,
        preloaded: Arc<ContextsByKey<T::Context>>,
    ) -> Self {
        Self {
            clients,
            node_index,
            roams,
            zero,
            timeout,
            contexts: ContextsByKey::new(),
            preloaded,
            handle: None,
        }
    }

    /// Returns the contexts that this session received.
    pub(super) fn into_contexts(self) -> ContextsByKey<T::Context> {
        self.contexts
    }

    /// Sends the planned operation now and waits for its outcome. `due` is the intended send time, which is
    /// not in the future.
    pub(super) async fn perform(&mut self, id: u64, planned: PlannedOperation, due: Instant) -> Operation {
        let cached = || self.contexts.get(&planned.key).or_else(|| self.preloaded.get(&planned.key));
        let has_basis = planned.kind != OperationKind::Get && planned.basis != ContextSource::Blind;
        let basis = has_basis.then(cached).flatten().cloned();
        // A delete needs a context to name the versions it removes; without one, read instead.
        let kind = if planned.kind == OperationKind::Delete && basis.is_none() {
            OperationKind::Get
        } else {
            planned.kind
        };
        let level = if kind == OperationKind::Get { planned.level } else { planned.write_level };
        let NodeClient { node, client } = &self.clients[self.node_index % self.clients.len()];
        self.node_index += usize::from(self.roams);
        let mut operation = Operation::new(id, planned.session, node, kind, level, &planned.key);
        operation.intended = self.since_zero(due);
        operation.sent = self.since_zero(Instant::now());
        let result = match kind {
            OperationKind::Get => client.get(&mut operation, self.timeout, self.handle.as_mut()).await,
            OperationKind::Put | OperationKind::Delete => {
                operation.value = planned.value.filter(|_| kind == OperationKind::Put);
                let value = operation.value.as_ref().map(|name| make_value(name, planned.value_bytes));
                client.write(&mut operation, value, basis, self.timeout, self.handle.as_mut()).await
            }
        };
        operation.done = Some(self.since_zero(Instant::now()));
        match result {
            Ok(context) => drop(self.contexts.insert(planned.key, (id, context))),
            Err(outcome) => operation.outcome = outcome,
        }
        operation
    }

    /// Returns the nanoseconds since the history's time zero. Saturates after more than 500 years.
    fn since_zero(&self, at: Instant) -> u64 {
        nanos(at.saturating_duration_since(self.zero))
    }
}
