//! The lab's clients: their links, causal contexts and sessions, and their requests.

use std::collections::BTreeMap;
use std::num::NonZeroU8;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chinwag_client::typed::Expiry;
use chinwag_client::typed::TypedOp;
use chinwag_client::{
    Client, Consistency, Context, Expectation, Guarantees, Session, SessionToken, TIMEOUT_DEFAULT,
};
use chinwag_node::{BucketKind, buckets};
use futures_util::FutureExt as _;
use tokio::task::{JoinHandle, unconstrained, yield_now};
use tokio::time::sleep;

use super::connection::ClientConnection;
use super::{Reply, Simulation, TICK};
use crate::failure::{Failure, FailureCode};
use crate::language::command::{ClientCommand, KeyOperation, RequestSettings};
use crate::messages::describe::{GET_TRACE, PUT_TRACE, typed_request};
use crate::text::{join, or_else, quote, typed_value, utf8};

/// A named client.
#[derive(Debug)]
pub(super) struct LabClient {
    /// The nodes that the client can reach, in the order of its preference.
    pub(super) links: Vec<String>,
    pub(super) guarantees: Option<Guarantees>,
    /// The description and the task of the request that runs in the background.
    pub(super) pending: Option<(String, JoinHandle<FinishedRequest>)>,
    settings: RequestSettings,
    token: Option<SessionToken>,
    /// The causal context of the latest read or write of each key.
    contexts: BTreeMap<String, Context>,
}

/// One request with the client state that it may change.
#[derive(Debug)]
pub(super) struct KeyRequest {
    client: Client,
    level: Consistency,
    session: Option<Session>,
    context: Option<Context>,
    kind: BucketKind,
    /// The key as the script wrote it, with its bucket.
    name: String,
    key: Bytes,
}

type FinishedRequest = (KeyRequest, Result<Reply, Failure>);

impl LabClient {
    fn finish(&mut self, (request, result): FinishedRequest) -> Result<Reply, Failure> {
        self.token = request.session.map(|session| session.token());
        self.contexts.extend(request.context.map(|context| (request.name, context)));
        result
    }
}

impl Simulation {
    pub(super) async fn control_client(
        &mut self,
        name: String,
        command: ClientCommand,
    ) -> Result<(), Failure> {
        match command {
            ClientCommand::Create { nodes, session, settings } => {
                let client = LabClient {
                    links: nodes,
                    guarantees: session,
                    pending: None,
                    settings: settings.or(self.spec.requests),
                    token: None,
                    contexts: BTreeMap::new(),
                };
                self.clients.insert(name, client);
            }
            ClientCommand::Move(nodes) => self.client_mut(&name).links = nodes,
            ClientCommand::Link { node, is_cut } => {
                let links = &mut self.client_mut(&name).links;
                if is_cut {
                    links.retain(|linked| *linked != node);
                } else if !links.contains(&node) {
                    links.push(node);
                }
            }
            ClientCommand::Set(settings) => {
                let client = self.client_mut(&name);
                client.settings = settings.or(client.settings);
            }
            ClientCommand::Request { key, operation, settings, in_background } => {
                let description = describe_request(&key, &operation);
                let request = self.prepare(&name, key, &operation, settings)?.send(operation);
                if in_background {
                    self.client_mut(&name).pending = Some((description, tokio::spawn(request)));
                    self.last_result = None;
                    // The task sends its request when it is first polled.
                    yield_now().await;
                } else {
                    let finished = request.await;
                    let result = self.client_mut(&name).finish(finished);
                    self.observe().await;
                    self.report("", result);
                }
            }
        }
        Ok(())
    }

    fn client_mut(&mut self, name: &str) -> &mut LabClient {
        self.clients.get_mut(name).expect("the parser has checked the name")
    }

    fn prepare(
        &self,
        name: &str,
        key: String,
        operation: &KeyOperation,
        settings: RequestSettings,
    ) -> Result<KeyRequest, Failure> {
        let state = &self.clients[name];
        if let Some((description, _)) = &state.pending {
            let failure =
                FailureCode::Invalid.because(format!("client {name} is still waiting for `{description}`"));
            return Err(failure.with_hint("use `wait`, or another client"));
        }
        let Some(node) = state.links.iter().find(|node| self.cluster.node(node).is_some()) else {
            let failure =
                FailureCode::Unreachable.because(format!("client {name} has no link to a running node"));
            return Err(failure.with_hint(&format!("`{name} move NODE` links the client to another node")));
        };
        let settings = settings.or(state.settings);
        let timeout = settings.timeout.unwrap_or(TIMEOUT_DEFAULT);
        let (bucket_name, bare_key) = self.traffic.lock().names.split_key(&key);
        let configuration = self.running_node(node)?.configuration();
        let bucket =
            configuration.buckets().iter().find(|it| it.name == bucket_name.unwrap_or(buckets::DEFAULT));
        let is_read = matches!(operation, KeyOperation::Get | KeyOperation::List);
        let mut level = if is_read { settings.r } else { settings.w }.unwrap_or_default();
        if bucket.and_then(|bucket| bucket.n).or(self.spec.n).is_none() {
            level = level_among(level, configuration.current_members().count());
        }
        let connection = ClientConnection {
            client: name.to_owned(),
            description: describe_request(&key, operation),
            timeout,
            process: self.process(node)?.clone(),
            traffic: self.traffic.clone(),
        };
        let mut client = Client::in_process(Arc::new(connection))
            .consistency(level)
            .strict(settings.is_strict.unwrap_or(false))
            .max_staleness(settings.max_staleness.unwrap_or_default())
            .with_timeout(timeout);
        if let Some(bucket_name) = bucket_name {
            client = client.bucket(bucket_name);
        }
        let session = match &state.token {
            Some(token) => Some(client.resume(token.clone())),
            None => state.guarantees.map(|guarantees| client.session(guarantees)),
        };
        Ok(KeyRequest {
            client,
            level,
            session,
            context: state.contexts.get(&key).cloned(),
            kind: bucket.map_or(self.spec.kind, |bucket| bucket.kind),
            key: bare_key.to_owned().into(),
            name: key,
        })
    }

    pub(super) async fn wait_for_requests(&mut self) {
        while self.clients.values().any(|client| client.pending.is_some()) {
            sleep(TICK).await;
            self.report_finished_requests();
        }
    }

    pub(super) fn report_finished_requests(&mut self) {
        let mut results = Vec::new();
        for (name, client) in &mut self.clients {
            if let Some((description, task)) = &mut client.pending
                && let Some(finished) = unconstrained(task).now_or_never()
            {
                let prefix = format!("[{name} {description}] ");
                client.pending = None;
                results.push((prefix, client.finish(finished.expect("a request does not panic"))));
            }
        }
        for (prefix, result) in results {
            self.report(&prefix, result);
        }
    }
}

/// Full replication uses the highest replication factor, so `quorum` and `all` would need more replicas than
/// there are. Returns the level that counts among `members` replicas instead.
fn level_among(level: Consistency, members: usize) -> Consistency {
    let needed = u8::try_from(members).ok().and_then(|n| level.needed(n)).and_then(NonZeroU8::new);
    match (level, needed) {
        (Consistency::Quorum | Consistency::All, Some(needed)) => Consistency::Count(needed),
        _ => level,
    }
}

fn describe_request(key: &str, operation: &KeyOperation) -> String {
    let key = quote(key);
    match operation {
        KeyOperation::Get => format!("get {key}"),
        KeyOperation::Put { value, .. } => format!("put {key} {}", quote(value)),
        KeyOperation::Delete => format!("delete {key}"),
        KeyOperation::Cas { expected, value } => {
            format!("cas {key} {} {}", quote(expected.as_deref().unwrap_or("-")), quote(value))
        }
        KeyOperation::Typed(operation) => typed_request(&key, operation),
        KeyOperation::List => format!("list {key}"),
    }
}

impl KeyRequest {
    async fn send(mut self, operation: KeyOperation) -> FinishedRequest {
        let result = match (operation, self.kind.has_registers()) {
            (KeyOperation::Get, false) => self.get().await,
            (KeyOperation::Get, true) => self.read_register().await,
            (KeyOperation::Put { value, is_blind, ttl }, false) => {
                self.write(Some(value), self.context.clone().filter(|_| !is_blind), ttl).await
            }
            (KeyOperation::Put { value, ttl, .. }, true) => {
                self.change_register(Some(value), None, ttl).await
            }
            (KeyOperation::Delete, false) => self.write(None, self.context.clone(), None).await,
            (KeyOperation::Delete, true) => self.change_register(None, None, None).await,
            (KeyOperation::Cas { .. }, false) => Err(FailureCode::Invalid
                .because(format!("`cas` needs a register, but the bucket's kind is {}", self.kind))
                .with_hint("create the cluster or a bucket with `kind=register`")),
            (KeyOperation::Cas { expected, value }, true) => {
                let expectation = expected.map_or(Expectation::Absent, |old| Expectation::Value(old.into()));
                self.change_register(Some(value), Some(expectation), None).await
            }
            (KeyOperation::Typed(operation), _) => self.apply(operation).await,
            (KeyOperation::List, _) => self.list().await,
        };
        (self, result)
    }

    async fn get(&mut self) -> Result<Reply, Failure> {
        let get = match &mut self.session {
            Some(session) => session.get(self.key.clone()),
            None => self.client.get(self.key.clone()),
        };
        let found = get.trace(GET_TRACE).await?;
        self.context = self.kind.has_siblings().then_some(found.context);
        let mut values = Vec::from_iter(found.siblings.iter().map(|sibling| utf8(&sibling.value)));
        values.extend(found.collection.as_ref().map(typed_value));
        values.sort();
        let covered =
            if self.level.needed(u8::MAX) == Some(1) { ", but only for writes at w=all" } else { "" };
        let staleness =
            found.staleness_bound.map(|bound| format!("at most {} ms stale{covered}", bound.as_millis()));
        Ok(Reply::Values { key: self.name.clone(), values, staleness })
    }

    /// Puts `value`, or deletes the key if there is no value.
    async fn write(
        &mut self,
        value: Option<String>,
        context: Option<Context>,
        ttl: Option<Duration>,
    ) -> Result<Reply, Failure> {
        if value.is_none() && context.is_none() && self.kind.has_siblings() {
            let message =
                format!("the client has seen no version of {} that it could delete", quote(&self.name));
            return Err(FailureCode::Invalid.because(message).with_hint("get the key first"));
        }
        let key = self.key.clone();
        let mut put = match (&mut self.session, value) {
            (Some(session), Some(value)) => session.put(key, value),
            (Some(session), None) => session.delete(key, None),
            (None, Some(value)) => self.client.put(key, value),
            (None, None) => self.client.delete(key, None),
        };
        if let Some(context) = context {
            put = put.context(context);
        }
        if let Some(ttl) = ttl {
            put = put.ttl(ttl);
        }
        let written = put.trace(PUT_TRACE).await?;
        self.context = self.kind.has_siblings().then_some(written.context);
        Ok(Reply::Done("ok".to_owned()))
    }

    async fn apply(&mut self, operation: TypedOp) -> Result<Reply, Failure> {
        if !self.kind.is_typed() {
            return Err(FailureCode::Invalid
                .because(format!("this command needs a typed bucket, but the bucket's kind is {}", self.kind))
                .with_hint("create the cluster or a bucket with `kind=typed`"));
        }
        let request = match &mut self.session {
            Some(session) => session.apply(self.key.clone(), [operation.clone()]),
            None => self.client.apply(self.key.clone(), [operation.clone()]),
        };
        Ok(match (operation, request.trace(PUT_TRACE).await?.integer()?) {
            (TypedOp::Increment { field, .. }, value) => Reply::Values {
                key: field
                    .map_or_else(|| self.name.clone(), |field| format!("{}.{}", self.name, utf8(&field))),
                values: vec![value.to_string()],
                staleness: None,
            },
            (TypedOp::RemoveMembers(_) | TypedOp::RemoveFields(_) | TypedOp::Expire(..), 0) => {
                Reply::Done("ok, but the coordinator found nothing to change".to_owned())
            }
            _ => Reply::Done("ok".to_owned()),
        })
    }

    async fn read_register(&mut self) -> Result<Reply, Failure> {
        let found = match &mut self.session {
            Some(session) => session.read(self.key.clone()).await?,
            None => self.client.read(self.key.clone()).await?,
        };
        Ok(Reply::Values {
            key: self.name.clone(),
            values: Vec::from_iter(found.map(|it| utf8(&it.value))),
            staleness: None,
        })
    }

    async fn change_register(
        &mut self,
        value: Option<String>,
        expectation: Option<Expectation>,
        ttl: Option<Duration>,
    ) -> Result<Reply, Failure> {
        let key = self.key.clone();
        let mut change = match (&mut self.session, value) {
            (Some(session), Some(value)) => session.write(key, value),
            (Some(session), None) => session.delete_register(key),
            (None, Some(value)) => self.client.write(key, value),
            (None, None) => self.client.delete_register(key),
        };
        if let Some(expectation) = expectation {
            change = change.expecting(expectation);
        }
        let change = change.expiry(ttl.map_or(Expiry::Never, Expiry::After));
        change.await.map_err(|error| Failure::of_register(&self.name, error))?;
        Ok(Reply::Done("ok".to_owned()))
    }

    async fn list(&self) -> Result<Reply, Failure> {
        let bucket_prefix = &self.name[..self.name.len() - self.key.len()];
        let mut keys = Vec::new();
        let mut next = Some(Bytes::new());
        while let Some(after) = next {
            let page = self.client.list(self.key.clone()).after(after).await?;
            if let Some(reason) = page.incomplete {
                return Err(FailureCode::Incomplete.because(reason));
            }
            keys.extend(page.keys.iter().map(|key| quote(&format!("{bucket_prefix}{}", utf8(key)))));
            next = page.next;
        }
        Ok(Reply::Done(or_else(join(keys, "\n"), "no keys")))
    }
}
