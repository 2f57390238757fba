//! The HTTP API of a simulated node. Each HTTP request gets a gateway of its own, so that the gateway's requests to the
//! node can be attributed to it.

use std::sync::Arc;

use chinwag_client::Client;
use chinwag_gateway::{GatewayListener, GatewaySettings, Protocol};
use chinwag_node::Node;
use chinwag_protocol::auth::Authorizer;
use chinwag_protocol::stall::StallDetector;
use chinwag_protocol::wire::{KeyRequest, Request, RequestHandler, Response};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::oneshot;

use super::attempts::{AttemptId, AttemptLog};
use crate::simulation::Process;

/// One run of a node, as the application sees it.
#[derive(Debug, Clone)]
pub(super) struct FrontEnd {
    process: Arc<Process>,
    authorizer: Authorizer,
    stall_detector: Arc<StallDetector>,
    register_client: Client,
    log: Arc<Mutex<AttemptLog>>,
}

impl FrontEnd {
    pub(super) fn new(
        node: &Node,
        process: Arc<Process>,
        register_client: Client,
        log: Arc<Mutex<AttemptLog>>,
    ) -> Self {
        Self {
            process,
            authorizer: node.authorizer(),
            stall_detector: node.stall_detector(),
            register_client,
            log,
        }
    }

    /// Returns the response to an HTTP/1.0 request, which is empty if the node is killed meanwhile. Returns `None` if
    /// the node was killed before.
    pub(super) async fn exchange(self, attempt: AttemptId, request: &[u8]) -> Option<Vec<u8>> {
        let Self { process, authorizer, stall_detector, register_client, log } = self;
        if process.killed.is_cancelled() {
            return None;
        }
        let client = Client::in_process(Arc::new(Recorder {
            attempt,
            process: process.clone(),
            register_client,
            log,
        }));
        let gateway = GatewayListener::bind(&[], None).expect("no port is bound").serve(GatewaySettings {
            is_embedded: true,
            stall_detector: Some(stall_detector),
            ..GatewaySettings::new(client, authorizer)
        });
        let mut response = Vec::new();
        let exchange = async {
            process.resumed().await;
            let mut stream = gateway.connect_in_memory(Protocol::Http);
            // A gateway that rejects a request may respond before it has read the body.
            stream.write_all(request).await.ok();
            stream.read_to_end(&mut response).await.ok();
        };
        process.killed.run_until_cancelled(exchange).await;
        gateway.abort().await;
        Some(if process.killed.is_cancelled() { Vec::new() } else { response })
    }
}

/// Passes a gateway's requests to its node, or to the replicas of a register, and logs them with their responses.
#[derive(Debug)]
struct Recorder {
    attempt: AttemptId,
    process: Arc<Process>,
    register_client: Client,
    log: Arc<Mutex<AttemptLog>>,
}

impl Recorder {
    async fn respond(&self, request: Request) -> Option<Response> {
        match request {
            Request::Key(request) if self.log.lock().is_for_register(&request) => {
                self.process.killed.run_until_cancelled(self.register_client.relay(request)).await
            }
            request => self.process.handler.clone().handle_request(request).await.ok(),
        }
    }
}

impl RequestHandler for Recorder {
    fn handle_request(self: Arc<Self>, mut request: Request) -> oneshot::Receiver<Response> {
        if let Request::Key(KeyRequest::Read(read)) = &mut request {
            read.include_metadata = true;
        }
        let index = self.log.lock().begin(self.attempt, &self.process.name, &request);
        let (sender, receiver) = oneshot::channel();
        tokio::spawn(async move {
            let Some(response) = self.respond(request).await else { return };
            if let Some(index) = index {
                self.log.lock().finish(index, &response);
            }
            sender.send(response).ok();
        });
        receiver
    }

    fn ordering_time_ms(&self) -> Option<u64> {
        self.process.handler.ordering_time_ms()
    }
}
