//! A client session: sends one request at a time and records each result. The caller decides which requests
//! to send.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chinwag_history::history::{Operation, OperationKind, OperationOutcome};
use tokio::time::Instant;

use super::recorder::Recorder;
use super::routing::Router;
use super::store_client::{NodeClient, OpaqueContext, SessionHandle};
use super::time::nanos;
use crate::workload::{ContextSource, PlannedOperation, make_value};

/// The latest context of each key, with the id of the operation that returned it.
pub(super) type ContextsByKey = BTreeMap<String, (u64, OpaqueContext)>;

/// One sequential client.
#[derive(Debug)]
pub struct ClientSession {
    router: Router,
    /// The history's time zero.
    zero: Instant,
    /// The request timeout.
    timeout: Duration,
    /// The contexts that this session received.
    contexts: ContextsByKey,
    /// The contexts from the preload, shared by all sessions.
    preloaded: Arc<ContextsByKey>,
    /// The earliest time that the session may record, in nanoseconds since time zero. A history treats equal times
    /// as concurrent, and simulated time stands still between a response and the next request. This bound puts that
    /// request one nanosecond after an acknowledged write, so that a read is expected to see the write.
    pub(super) not_before_ns: u64,
    pub(super) handle: Option<SessionHandle>,
    /// The recorder that collects the traces of this session's requests, if the session can retry them.
    pub(super) recorder: Option<Recorder>,
}

impl ClientSession {
    /// Creates a session that sends to the nodes that `router` chooses.
    pub(super) fn new(
        router: Router,
        zero: Instant,
        timeout: Duration,
        preloaded: Arc<ContextsByKey>,
    ) -> Self {
        Self {
            router,
            zero,
            timeout,
            contexts: ContextsByKey::new(),
            preloaded,
            not_before_ns: 0,
            handle: None,
            recorder: None,
        }
    }

    /// Creates a session that sends every request to one node, for a history that begins at `zero`.
    #[must_use]
    pub fn pinned(client: NodeClient, zero: Instant, timeout: Duration) -> Self {
        Self::new(Router::pinned(client), zero, timeout, Arc::default())
    }

    /// Creates another session with this session's settings. Call this method only on an unused session.
    pub(super) fn fork(&mut self) -> Self {
        Self {
            handle: self.handle.clone(),
            recorder: self.recorder.clone(),
            ..Self::new(self.router.fork(), self.zero, self.timeout, self.preloaded.clone())
        }
    }

    /// Returns the contexts that this session received.
    pub(super) fn into_contexts(self) -> ContextsByKey {
        self.contexts
    }

    /// Exchanges the contexts that this session received with `contexts`.
    pub(super) fn swap_contexts(&mut self, contexts: &mut ContextsByKey) {
        std::mem::swap(&mut self.contexts, contexts);
    }

    /// Discards the contexts that this session received.
    pub(super) fn clear_contexts(&mut self) {
        self.contexts.clear();
    }

    /// Sends the planned operation now and waits for its outcome. `due` is the intended send time, which is
    /// not in the future.
    ///
    /// An operation that is retried on another node yields one record, which lasts from the first attempt to
    /// the end of the last attempt and names the last node. The earlier attempts wrote nothing.
    pub async fn perform(&mut self, id: u64, planned: PlannedOperation, due: Instant) -> Operation {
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
        let sent = self.since_zero(Instant::now()).max(self.not_before_ns);
        let mut target = self.router.route(&planned.key);
        loop {
            self.router.send_request(target).await;
            let NodeClient { node, client } = self.router.client(target);
            let mut operation = Operation::new(id, planned.session, node, kind, level, &planned.key);
            operation.intended = self.since_zero(due);
            operation.sent = sent;
            let result = match kind {
                OperationKind::Get if planned.scan_ahead > 0 => {
                    client.scan(&mut operation, planned.scan_ahead, self.timeout, self.handle.as_mut()).await
                }
                OperationKind::Get => client.get(&mut operation, self.timeout, self.handle.as_mut()).await,
                OperationKind::Put | OperationKind::Delete => {
                    operation.value = planned.value.clone().filter(|_| kind == OperationKind::Put);
                    let value = operation.value.as_ref().map(|name| make_value(name, planned.value_bytes));
                    client
                        .write(&mut operation, value, basis.clone(), self.timeout, self.handle.as_mut())
                        .await
                }
            };
            self.router.receive_response(target).await;
            let done = self.since_zero(Instant::now()).max(sent);
            operation.done = Some(done);
            let failure = match result {
                Ok(context) => {
                    self.not_before_ns = done.saturating_add(operation.is_write().into());
                    self.contexts.insert(planned.key, (id, context));
                    return operation;
                }
                Err(failure) => failure,
            };
            operation.outcome = failure.outcome;
            let next =
                failure.should_fail_over.then(|| self.router.fail_over(target, &planned.key)).flatten();
            let is_safe_to_resend =
                kind == OperationKind::Get || matches!(operation.outcome, OperationOutcome::Rejected { .. });
            match next {
                Some(next) if is_safe_to_resend => target = next,
                _ => return operation,
            }
            if let Some(recorder) = &self.recorder {
                recorder.discard_trace(id);
            }
        }
    }

    /// Returns the nanoseconds since the history's time zero. Saturates after more than 500 years.
    fn since_zero(&self, at: Instant) -> u64 {
        nanos(at.saturating_duration_since(self.zero))
    }
}
