//! The connection from a client to a node. Requests use the real client library, but reach the node without
//! QUIC, so that a client never waits for a handshake after a move or a restart.

use std::sync::Arc;
use std::time::Duration;

use chinwag_node::Node;
use chinwag_protocol::wire::{ErrorResponse, Request, RequestHandler, Response, RoutingRequest};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::TICK;
use crate::messages::describe::client_response;
use crate::messages::{MessageState, MessageTopic, SharedTraffic};

/// How long a client waits for a response after the coordinator's own timeout, as the client library does.
const RESPONSE_GRACE: Duration = Duration::from_millis(500);

/// One run of a node, as its clients see it.
#[derive(Debug)]
pub(crate) struct Process {
    pub(crate) name: String,
    pub(crate) handler: Arc<dyn RequestHandler>,
    paused_until: Mutex<Instant>,
    pub(crate) killed: CancellationToken,
}

impl Process {
    pub(crate) fn new(name: &str, node: &Node) -> Self {
        Self {
            name: name.to_owned(),
            handler: node.in_process(),
            paused_until: Mutex::new(Instant::now()),
            killed: CancellationToken::new(),
        }
    }

    pub(crate) fn pause(&self, duration: Duration) {
        let mut paused_until = self.paused_until.lock();
        *paused_until = (*paused_until).max(Instant::now() + duration);
    }

    pub(super) fn is_paused(&self) -> bool {
        *self.paused_until.lock() > Instant::now()
    }

    pub(super) fn disconnect_clients(&self) {
        self.killed.cancel();
    }

    pub(crate) async fn resumed(&self) {
        while self.is_paused() {
            let until = *self.paused_until.lock();
            sleep_until(until).await;
        }
    }
}

/// Carries one command of a client to a node, and logs the messages.
#[derive(Debug)]
pub(super) struct ClientConnection {
    pub(super) client: String,
    /// The command in words.
    pub(super) description: String,
    pub(super) timeout: Duration,
    pub(super) process: Arc<Process>,
    pub(super) traffic: SharedTraffic,
}

impl ClientConnection {
    /// Delivers `request`, which was logged as the message `id`, and returns the node's response.
    async fn call(self: Arc<Self>, request: Request, id: u64) -> Option<Response> {
        let Process { name, handler, killed, .. } = &*self.process;
        sleep(TICK).await;
        killed.run_until_cancelled(self.process.resumed()).await;
        if killed.is_cancelled() {
            self.traffic.lock().log.set_state(id, MessageState::Lost);
            return None;
        }
        self.traffic.lock().log.set_state(id, MessageState::Delivered);
        let response = killed.run_until_cancelled(handler.clone().handle_request(request)).await?;
        // A node that is being killed still fails its requests, which a real client would never see.
        let response = response.ok().filter(|_| !killed.is_cancelled())?;
        let id =
            self.traffic.lock().log.send(name, &self.client, MessageTopic::Data, client_response(&response));
        sleep(TICK).await;
        self.traffic.lock().log.set_state(id, MessageState::Delivered);
        Some(response)
    }
}

impl RequestHandler for ClientConnection {
    fn handle_request(self: Arc<Self>, request: Request) -> oneshot::Receiver<Response> {
        // A long-lived client fetches its operation ids and its ring only once, so the lab does not show those requests.
        let is_setup =
            matches!(request, Request::Routing(RoutingRequest::FirstId | RoutingRequest::Ring { .. }));
        if is_setup && !self.process.is_paused() {
            return self.process.handler.clone().handle_request(request);
        }
        let (sender, receiver) = oneshot::channel();
        let node = self.process.name.clone();
        let unknown = move |what| Response::Error(ErrorResponse::unknown(format!("node {node} {what}")));
        // The call has its own task, because a paused node serves a request even after the client gave up.
        let call = (!self.process.killed.is_cancelled()).then(|| {
            let id = self.traffic.lock().log.send(
                &self.client,
                &self.process.name,
                MessageTopic::Data,
                self.description.clone(),
            );
            tokio::spawn(self.clone().call(request, id))
        });
        tokio::spawn(async move {
            let response = timeout(self.timeout + RESPONSE_GRACE, async { call?.await.ok()? }).await;
            sender
                .send(match response {
                    Ok(Some(response)) => response,
                    Ok(None) => unknown("was killed before it responded"),
                    Err(_elapsed) => unknown("did not respond in time"),
                })
                .ok();
        });
        receiver
    }
}
