//! The interface between workload sessions and a store: get, put and delete at a consistency level. This
//! module implements it for chinwag's client, and `chinwag-adapters` does for other stores. Implementations
//! do not time, retry or record operations.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use chinwag_client::typed::TypedOp;
use chinwag_client::{
    Client, Consistency, Context, ErrorCode, GetResult, Guarantees, RequestError, Session, SessionToken,
};
use chinwag_history::history::{
    ConsistencyLevel, Operation, OperationOutcome, RecordedContext, RecordedDot, RecordedVersion,
};
use futures_util::future::BoxFuture;

use super::recorder::Recorder;
use crate::workload::{stored_name, value_name};

/// A failed request to a [`StoreClient`].
#[derive(Debug)]
pub struct OperationFailure {
    /// Rejected if the request had no effect and never will, and unknown otherwise.
    pub outcome: OperationOutcome,
    /// Whether a client would switch to another node, because this one was unreachable or did not respond.
    pub should_fail_over: bool,
}

/// The causal context of a response, which lets a later write supersede the returned versions. Only the
/// [`StoreClient`] implementation that created a context knows the type of its contents.
///
/// The default context is empty, and suits a store in which every write overwrites.
#[derive(Debug, Clone, Default)]
pub struct OpaqueContext(Option<Arc<dyn Any + Send + Sync>>);

impl OpaqueContext {
    /// Wraps a store's own context.
    pub fn new(context: impl Any + Send + Sync) -> Self {
        Self(Some(Arc::new(context)))
    }

    /// Returns a copy of the store's own context, or `None` if this context is empty.
    ///
    /// # Panics
    /// If the context was created from another type. Ignoring that mistake would falsify the history.
    #[must_use]
    pub fn get<T: Any + Clone>(&self) -> Option<T> {
        let context: &T = self.0.as_ref()?.downcast_ref().expect("a client receives only its own contexts");
        Some(context.clone())
    }
}

/// The pending response to a read or a write.
pub type OperationFuture<'a> = BoxFuture<'a, Result<OpaqueContext, OperationFailure>>;

/// A client for each node of a store, by node name.
pub type StoreClients = BTreeMap<String, Arc<dyn StoreClient>>;

/// Converts clients of one type, by node name, to [`StoreClients`].
pub fn store_clients<C: StoreClient + Clone>(clients: &BTreeMap<String, C>) -> StoreClients {
    clients.iter().map(|(node, client)| (node.clone(), Arc::new(client.clone()) as _)).collect()
}

/// A client for one node of a store. Many sessions use a client concurrently.
///
/// Only chinwag supports the `session` argument.
pub trait StoreClient: Debug + Send + Sync + 'static {
    /// Reads the operation's key at its level, and records the returned versions and the outcome in
    /// `operation`.
    fn get<'a>(
        &'a self,
        operation: &'a mut Operation,
        timeout: Duration,
        session: Option<&'a mut SessionHandle>,
    ) -> OperationFuture<'a>;

    /// Reads the operation's key and up to `ahead` following keys. Records the result for the first key as
    /// [`get`](Self::get) does, and fails if any key cannot be read. By default, a store rejects scans.
    fn scan<'a>(
        &'a self,
        _operation: &'a mut Operation,
        _ahead: u16,
        _timeout: Duration,
        _session: Option<&'a mut SessionHandle>,
    ) -> OperationFuture<'a> {
        Box::pin(async {
            Err(OperationFailure {
                outcome: OperationOutcome::Rejected {
                    reason: "scans are not supported for this store".to_owned(),
                },
                should_fail_over: false,
            })
        })
    }

    /// Writes `value` to the operation's key at its level, or deletes the key if `value` is `None`. `basis`
    /// is the id and context of the earlier operation that the write is based on. Records the basis, the
    /// result and the outcome in `operation`.
    fn write<'a>(
        &'a self,
        operation: &'a mut Operation,
        value: Option<Vec<u8>>,
        basis: Option<(u64, OpaqueContext)>,
        timeout: Duration,
        session: Option<&'a mut SessionHandle>,
    ) -> OperationFuture<'a>;

    /// Returns the level at which the initial records are written. The default is `all`.
    fn preload_level(&self) -> ConsistencyLevel {
        ConsistencyLevel::All
    }

    /// Returns true if this node responds. The check involves no other node.
    fn ping(&self) -> BoxFuture<'_, bool>;

    /// Returns this node's local versions of `keys`, and possibly of other keys. Returns `None` if the node
    /// does not provide them.
    fn dump<'a>(&'a self, keys: &'a [String]) -> BoxFuture<'a, Option<ReplicaDump>>;
}

/// The guarantees and token of a session, independent of the node that it sends to.
#[derive(Debug, Clone)]
pub struct SessionHandle {
    guarantees: Guarantees,
    token: Option<SessionToken>,
    recorder: Recorder,
}

impl SessionHandle {
    pub(super) fn new(guarantees: Guarantees, recorder: Recorder) -> Self {
        Self { guarantees, token: None, recorder }
    }

    fn resume_on(&self, client: &Client) -> Session {
        self.token.clone().map_or_else(|| client.session(self.guarantees), |token| client.resume(token))
    }
}

/// The versions stored on one replica, by key.
pub type ReplicaDump = BTreeMap<String, BTreeSet<RecordedVersion>>;

/// A node's name and a client for that node.
#[derive(Debug, Clone)]
pub struct NodeClient {
    /// The node's name, as recorded in the history.
    pub node: String,
    /// A client that connects only to this node.
    pub client: Arc<dyn StoreClient>,
}

impl StoreClient for Client {
    fn get<'a>(
        &'a self,
        operation: &'a mut Operation,
        timeout: Duration,
        session: Option<&'a mut SessionHandle>,
    ) -> OperationFuture<'a> {
        Box::pin(async move {
            let value = traced_get(self, operation, timeout, session).await?;
            let siblings = value.siblings.iter();
            operation.returned = siblings
                .map(|sibling| RecordedVersion {
                    value: Some(value_name(&sibling.value)),
                    dot: RecordedDot::from(sibling.dot),
                })
                .collect();
            let deleted = value.metadata.into_iter().flat_map(|metadata| metadata.tombstones);
            operation
                .returned
                .extend(deleted.map(|dot| RecordedVersion { value: None, dot: RecordedDot::from(dot) }));
            Ok(OpaqueContext::new(value.context))
        })
    }

    fn scan<'a>(
        &'a self,
        operation: &'a mut Operation,
        ahead: u16,
        timeout: Duration,
        session: Option<&'a mut SessionHandle>,
    ) -> OperationFuture<'a> {
        Box::pin(async move {
            let client = self.clone().consistency(to_consistency(operation.level)?).with_timeout(timeout);
            // A failed scan must not record the versions of its first key.
            let mut first = operation.clone();
            let (context, following) = tokio::join!(
                StoreClient::get(self, &mut first, timeout, session),
                read_keys_after(&client, operation.key.clone(), ahead),
            );
            let context = context?;
            following?;
            *operation = first;
            Ok(context)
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
            operation.basis = basis.as_ref().map(|(id, _)| *id);
            let key = operation.key.clone();
            // A last-writer-wins bucket has no context to pass.
            let context = basis.and_then(|(_, context)| context.get::<Context>()).filter(|it| !it.is_empty());
            let mut resumed = session.as_ref().map(|handle| handle.resume_on(self));
            let mut request = match (&mut resumed, value) {
                (Some(resumed), Some(value)) => resumed.put(key, value),
                (Some(resumed), None) => resumed.delete(key, None),
                (None, Some(value)) => self.put(key, value),
                (None, None) => self.delete(key, None),
            };
            if let Some(context) = context {
                request = request.context(context);
            }
            let request = request.consistency(to_consistency(operation.level)?).timeout(timeout);
            let result = request.trace(operation.id).await?;
            if let Some(session) = session {
                session.token = resumed.map(|it| it.token());
            }
            operation.outcome = OperationOutcome::Ok;
            operation.dot = Some(RecordedDot::from(result.dot));
            operation.store_order = result.timestamp;
            operation.replicas = result.replicas;
            Ok(OpaqueContext::new(result.context))
        })
    }

    fn ping(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            // Every node can locate a key without contacting a peer.
            self.locate("0").await.is_ok()
        })
    }

    fn dump<'a>(&'a self, _keys: &'a [String]) -> BoxFuture<'a, Option<ReplicaDump>> {
        Box::pin(async move {
            let mut keys = ReplicaDump::new();
            let mut after = None;
            loop {
                let page = self.admin().dump(after).await.ok()?;
                for entry in page.entries.into_iter().filter(|it| it.hint_for.is_none()) {
                    let key = String::from_utf8_lossy(&entry.key).into_owned();
                    keys.entry(key).or_default().extend(entry.versions.into_iter().map(|(dot, value)| {
                        RecordedVersion {
                            value: value.map(|bytes| stored_name(&bytes)),
                            dot: RecordedDot::from(dot),
                        }
                    }));
                }
                match page.next {
                    Some(next) => after = Some(next),
                    None => return Some(keys),
                }
            }
        })
    }
}

/// Sends the get of `operation`, and records its outcome, its causal context and the replicas that responded.
pub(super) async fn traced_get(
    client: &Client,
    operation: &mut Operation,
    timeout: Duration,
    session: Option<&mut SessionHandle>,
) -> Result<GetResult, OperationFailure> {
    let key = operation.key.clone();
    let mut resumed = session.as_ref().map(|handle| handle.resume_on(client));
    let request = match &mut resumed {
        Some(resumed) => resumed.get(key),
        None => client.get(key),
    };
    let request = request.include_metadata(true).trace(operation.id);
    let result = request.consistency(to_consistency(operation.level)?).timeout(timeout).await;
    if let Some((session, resumed)) = session.zip(resumed) {
        session.token = Some(resumed.token());
        session.recorder.session_counts(|counts| match &result {
            Ok(value) => counts.record_read(value.waited),
            Err(error) if error.code() == ErrorCode::DependencyNotMet => counts.timed_out += 1,
            Err(error) if error.code() == ErrorCode::DependencyLost => counts.lost += 1,
            Err(_) => {}
        });
    }
    let value = result?;
    operation.outcome = if value.exists() { OperationOutcome::Ok } else { OperationOutcome::NotFound };
    if let Some(metadata) = &value.metadata {
        let dots = metadata.dots.iter().copied().map(RecordedDot::from).collect();
        operation.seen = Some(RecordedContext { vv: metadata.vv.clone(), dots });
        operation.replicas.clone_from(&metadata.replicas);
    }
    Ok(value)
}

/// Applies `change` to the key of `operation`, and records the write's dot and replicas. Returns the reply.
pub(super) async fn traced_apply(
    client: &Client,
    operation: &mut Operation,
    change: TypedOp,
    timeout: Duration,
    session: Option<&mut SessionHandle>,
) -> Result<i64, OperationFailure> {
    let key = operation.key.clone();
    let mut resumed = session.as_ref().map(|handle| handle.resume_on(client));
    let request = match &mut resumed {
        Some(resumed) => resumed.apply(key, [change]),
        None => client.apply(key, [change]),
    };
    let result =
        request.consistency(to_consistency(operation.level)?).timeout(timeout).trace(operation.id).await?;
    if let Some(session) = session {
        session.token = resumed.map(|it| it.token());
    }
    let reply = result.integer()?;
    operation.dot = result.dot.map(RecordedDot::from);
    operation.replicas = result.replicas;
    Ok(reply)
}

/// Lists up to `count` keys after `key`, and reads their values.
async fn read_keys_after(client: &Client, key: String, count: u16) -> Result<(), OperationFailure> {
    let page = client.list("").after(key).limit(count.into()).await?;
    if let Some(reason) = page.incomplete {
        return Err(OperationFailure {
            outcome: OperationOutcome::Rejected { reason },
            should_fail_over: false,
        });
    }
    let failed = client.get_many(page.keys).await.err().map(|error| error.results).unwrap_or_default();
    failed.into_iter().try_for_each(|read| read.map(drop).map_err(Into::into))
}

fn to_consistency(level: ConsistencyLevel) -> Result<Consistency, OperationFailure> {
    Ok(match level {
        ConsistencyLevel::One => Consistency::One,
        ConsistencyLevel::Quorum => Consistency::Quorum,
        ConsistencyLevel::All => Consistency::All,
        ConsistencyLevel::LocalOne => Consistency::LocalOne,
        ConsistencyLevel::LocalQuorum => Consistency::LocalQuorum,
        ConsistencyLevel::EachQuorum => Consistency::EachQuorum,
        ConsistencyLevel::Count(count) => Consistency::Count(count),
        ConsistencyLevel::Named(_) => {
            let reason = format!("chinwag has no consistency level `{level}`");
            return Err(OperationFailure {
                outcome: OperationOutcome::Rejected { reason },
                should_fail_over: false,
            });
        }
    })
}

impl From<RequestError> for OperationFailure {
    fn from(error: RequestError) -> Self {
        let outcome = if error.nothing_changed() {
            OperationOutcome::Rejected { reason: error.to_string() }
        } else {
            OperationOutcome::Unknown { reason: error.message() }
        };
        Self { outcome, should_fail_over: error.is_node_failure() }
    }
}
