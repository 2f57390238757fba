//! The entry points for clients in the node's process: a direct call on the node's thread, and a queue for other threads.

use std::sync::Arc;

use chinwag_protocol::wire::{ErrorResponse, Request, RequestHandler, Response};
use futures_util::StreamExt as _;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};
use tokio::task::coop::consume_budget;
use tokio::time::Instant;
use tracing::Instrument as _;

use super::NodeService;
use crate::transport::admission::{AdmissionControl, QueuePosition};

/// The most requests of other threads that wait for the node's thread. The senders account for their memory.
const QUEUED_MAX: usize = 1 << 16;
/// The most requests that leave the queue together.
const BATCH_MAX: usize = 64;

#[derive(Debug)]
struct InProcessRequest {
    request: Request,
    arrived_at: Instant,
    sender: oneshot::Sender<Response>,
}

impl InProcessRequest {
    fn new(request: Request) -> (Self, oneshot::Receiver<Response>) {
        let (sender, receiver) = oneshot::channel();
        (Self { request, arrived_at: Instant::now(), sender }, receiver)
    }
}

/// Passes the requests of any thread to the node's thread, in order.
#[derive(Debug)]
pub(crate) struct RequestQueue {
    requests: mpsc::Sender<InProcessRequest>,
    admission: Arc<AdmissionControl>,
}

impl RequestQueue {
    /// Starts the task that serves the queue, until the node stops or the queue is dropped.
    pub(crate) fn start(service: Arc<NodeService>) -> Self {
        let (requests, mut receiver) = mpsc::channel(QUEUED_MAX);
        let queue = Self { requests, admission: service.listeners.admission.clone() };
        let tasks = service.context.tasks.clone();
        let task = async move {
            let mut batch = Vec::new();
            while let Some(1..) =
                service.context.run_until_cancelled(receiver.recv_many(&mut batch, BATCH_MAX)).await
            {
                for request in batch.drain(..) {
                    service.admit_in_process(request);
                    consume_budget().await;
                }
            }
        };
        tasks.spawn(task.in_current_span());
        queue
    }
}

impl RequestHandler for RequestQueue {
    fn handle_request(self: Arc<Self>, request: Request) -> oneshot::Receiver<Response> {
        let (request, receiver) = InProcessRequest::new(request);
        let (rejected, error) = match self.requests.try_send(request) {
            Ok(()) => return receiver,
            Err(TrySendError::Full(request)) => {
                (request, self.admission.reject("too many requests wait for this node"))
            }
            Err(TrySendError::Closed(request)) => (request, shutting_down()),
        };
        rejected.sender.send(Response::Error(error)).ok();
        receiver
    }
}

impl RequestHandler for NodeService {
    fn handle_request(self: Arc<Self>, request: Request) -> oneshot::Receiver<Response> {
        let (request, receiver) = InProcessRequest::new(request);
        self.admit_in_process(request);
        receiver
    }
}

impl NodeService {
    fn admit_in_process(
        self: &Arc<Self>,
        InProcessRequest { mut request, arrived_at, sender }: InProcessRequest,
    ) {
        let admission = &self.listeners.admission;
        let reply = self.listeners.in_process_reply(sender, arrived_at);
        let timeout_ms = request.timeout_ms_mut().copied();
        let admitted = if self.listeners.closing.is_cancelled() {
            Err(shutting_down())
        } else {
            admission.check_backlog(timeout_ms, QueuePosition::new(arrived_at.elapsed(), 0))
        };
        match admitted {
            Ok(()) if timeout_ms.is_some() && admission.has_simulated_service_time() => {
                let this = self.clone();
                self.context.tasks.spawn(async move {
                    let service = this.listeners.admission.simulate_service(1).count();
                    if this.context.run_until_cancelled(service).await.is_some() {
                        this.handle_admitted_request(request, reply);
                    }
                });
            }
            Ok(()) => self.handle_admitted_request(request, reply),
            Err(error) => self.coordinator.outcomes.reject(&request, reply, error),
        }
    }
}

fn shutting_down() -> ErrorResponse {
    ErrorResponse::unavailable("this node is shutting down").with_hint("connect to another node")
}
