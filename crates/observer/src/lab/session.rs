//! One client: asks one thing at a time and writes down what came back. It refuses to decide what to ask.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::runner::nanos;
use super::target::{NodeClient, SessionHandle, Target};
use crate::history::{Operation, OperationKind};
use crate::workload::{ContextSource, PlannedOperation, make_value};

/// A context and the operation that returned it, by key.
pub(super) type ContextsByKey<C> = BTreeMap<String, (u64, C)>;

/// One sequential client.
#[derive(Debug, Clone)]
pub(super) struct ClientSession<T: Target> {
    clients: Arc<[NodeClient<T>]>,
    /// Where it sits, or will sit next.
    node_index: usize,
    roams: bool,
    /// The history's time zero.
    zero: Instant,
    /// What it waits for an answer.
    timeout: Duration,
    /// What it got last.
    contexts: ContextsByKey<T::Context>,
    /// What is known to all from before.
    preloaded: Arc<ContextsByKey<T::Context>>,
    pub(super) handle: Option<SessionHandle>,
}

impl<T: Target> ClientSession<T> {
    /// A client of the seat at `node_index`, counted round, or if it `roams` of that one first and of each next request's next.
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

    /// The contexts it got.
    pub(super) fn into_contexts(self) -> ContextsByKey<T::Context> {
        self.contexts
    }

    /// Sends what is planned, now, and waits for what comes of it. It was `due` earlier, or now.
    pub(super) async fn perform(&mut self, id: u64, planned: PlannedOperation, due: Instant) -> Operation {
        let cached = || self.contexts.get(&planned.key).or_else(|| self.preloaded.get(&planned.key));
        let has_basis = planned.kind != OperationKind::Get && planned.basis != ContextSource::Blind;
        let basis = has_basis.then(cached).flatten().cloned();
        // Without a context there is nothing that a delete could name.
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

    /// Nanoseconds in the history's form; a run of 500 years would saturate.
    fn since_zero(&self, at: Instant) -> u64 {
        nanos(at.saturating_duration_since(self.zero))
    }
}
