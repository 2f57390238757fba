//! The HTTP API of a simulated node. Each HTTP request gets a gateway of its own, so that the gateway's requests to the
//! node can be attributed to it.

use std::sync::Arc;

use chinwag_client::Client;
use chinwag_gateway::{GatewayListener, GatewaySettings, Protocol};
use chinwag_node::Node;
use chinwag_protocol::auth::Authorizer;
use chinwag_protocol::stall::StallDetector;
use chinwag_protocol::wire::{Request, RequestHandler, Response};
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
    log: Arc<Mutex<AttemptLog>>,
}

impl FrontEnd {
    pub(super) fn new(node: &Node, process: Arc<Process>, log: Arc<Mutex<AttemptLog>>) -> Self {
        Self { process, authorizer: node.authorizer(), stall_detector: node.stall_detector(), log }
    }

    /// Returns the response to an HTTP/1.0 request, which is empty if the node is killed meanwhile. Returns `None` if
    /// the node was killed before.
    pub(super) async fn exchange(self, attempt: AttemptId, request: &[u8]) -> Option<Vec<u8>> {
        let Self { process, authorizer, stall_detector, log } = self;
        if process.killed.is_cancelled() {
            return None;
        }
        let client = Client::in_process(Arc::new(Recorder { attempt, process: process.clone(), log }));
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

/// Passes a gateway's requests to its node, and logs them with their responses.
#[derive(Debug)]
struct Recorder {
    attempt: AttemptId,
    process: Arc<Process>,
    log: Arc<Mutex<AttemptLog>>,
}

impl RequestHandler for Recorder {
    fn handle_request(self: Arc<Self>, mut request: Request) -> oneshot::Receiver<Response> {
        if let Request::Get { include_metadata, .. } = &mut request {
            *include_metadata = true;
        }
        let index = self.log.lock().begin(self.attempt, &self.process.name, &request);
        let response = self.process.handler.clone().handle_request(request);
        let Some(index) = index else { return response };
        let (sender, receiver) = oneshot::channel();
        tokio::spawn(async move {
            if let Ok(response) = response.await {
                self.log.lock().finish(index, &response);
                sender.send(response).ok();
            }
        });
        receiver
    }
}
