//! The lab's clients: their links, causal contexts and sessions.

use std::collections::BTreeMap;
use std::num::NonZeroU8;
use std::sync::Arc;

use chinwag_client::{Client, Consistency, Context, Guarantees, SessionToken, TIMEOUT_DEFAULT};
use chinwag_node::buckets;
use futures_util::FutureExt as _;
use tokio::task::{JoinHandle, unconstrained, yield_now};
use tokio::time::sleep;

use super::connection::ClientConnection;
use super::request::{FinishedRequest, KeyRequest};
use super::{Simulation, TICK};
use crate::failure::{Failure, FailureCode};
use crate::history::{describe_request, new_record};
use crate::language::command::{ClientCommand, KeyOperation, RequestSettings};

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
    /// The causal context of the latest read or write of each key, with the number of that request.
    contexts: BTreeMap<String, (u64, Context)>,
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
                let mut request = self.prepare(&name, key, &operation, settings)?;
                if !matches!(operation, KeyOperation::List) {
                    self.history.begin(&mut request.record);
                }
                let request = request.send(operation, self.traffic.clone());
                if in_background {
                    self.client_mut(&name).pending = Some((description, tokio::spawn(request)));
                    self.last_result = None;
                    // The task sends its request when it is first polled.
                    yield_now().await;
                } else {
                    let finished = request.await;
                    self.observe().await;
                    self.finish_requests(vec![(String::new(), finished)]);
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
        if let KeyOperation::Put { value, .. } = operation
            && !self.goals.is_empty()
            && self.history.has_put(&key, value)
        {
            let failure = FailureCode::Invalid.because("in a challenge, each put to a key needs a new value");
            return Err(failure.with_hint("use another value, so that each get shows which put it has read"));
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
        let kind = bucket.map_or(self.spec.kind, |bucket| bucket.kind);
        let mut record = new_record(name, node, level, &key, operation, kind);
        record.model = record.model.filter(|_| bucket.is_none_or(|bucket| bucket.ttl.is_none()));
        record.operation.sent = self.traffic.lock().log.next_timestamp_ns();
        record.operation.intended = record.operation.sent;
        let context = state.contexts.get(&key).cloned();
        // The history needs the basis from the start, because a get can see a write that is still running.
        if matches!(operation, KeyOperation::Put { is_blind: false, .. } | KeyOperation::Delete) {
            record.operation.basis = context.as_ref().map(|(request, _)| *request);
        }
        Ok(KeyRequest { client, session, context, kind, key: bare_key.to_owned().into(), record })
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
                results.push((prefix, finished.expect("a request does not panic")));
            }
        }
        self.finish_requests(results);
    }

    /// Records the results of requests, and prints each after its prefix. All requests are recorded first, because
    /// a read may have missed one of the others.
    fn finish_requests(&mut self, requests: Vec<(String, FinishedRequest)>) {
        for (_, (request, result)) in &requests {
            let client = self.client_mut(&request.record.client);
            client.token = request.session.as_ref().map(|session| session.token());
            client
                .contexts
                .extend(request.context.clone().map(|it| (request.record.operation.key.clone(), it)));
            if request.is_recorded() {
                let mut record = request.record.clone();
                record.result = result.as_ref().map_or_else(
                    |failure| format!("error ({})", failure.code.name()),
                    |_| self.describe(result),
                );
                record.unreachable = self.unreachable_nodes(&record.operation);
                self.history.finish(record);
            }
        }
        for (prefix, (KeyRequest { record, kind, .. }, result)) in requests {
            self.results.push((record.client.clone(), record.operation.key.clone(), result.clone()));
            self.report(&prefix, result);
            if record.operation.is_answered_read() {
                self.report_staleness(&record, kind);
            }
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
