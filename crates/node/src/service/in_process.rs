//! The entry points for clients in the node's process: a direct call on the node's thread, and a queue for other threads.

use std::sync::Arc;

use chinwag_protocol::wire::{ErrorResponse, Request, RequestHandler, Response};
use futures_util::StreamExt as _;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::task::coop::consume_budget;
use tokio::time::Instant;
use tracing::Instrument as _;

use super::NodeService;
use crate::transport::admission::{AdmissionControl, QueuePosition};

/// The most requests of other threads that wait for the node's thread. The senders account for their memory.
const QUEUED_MAX: usize = 1 << 16;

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
    /// `None` once the node has stopped.
    requests: Mutex<Option<Vec<InProcessRequest>>>,
    has_requests: Notify,
    admission: Arc<AdmissionControl>,
}

impl RequestQueue {
    /// Starts the task that serves the queue until the node stops.
    pub(crate) fn start(service: Arc<NodeService>) -> Arc<Self> {
        let admission = service.listeners.admission.clone();
        let queue =
            Arc::new(Self { requests: Mutex::new(Some(Vec::new())), has_requests: Notify::new(), admission });
        service.context.tasks.clone().spawn(queue.clone().serve(service).in_current_span());
        queue
    }

    async fn serve(self: Arc<Self>, service: Arc<NodeService>) {
        let mut is_running = true;
        while is_running {
            is_running = service.context.run_until_cancelled(self.has_requests.notified()).await.is_some();
            let batch = std::mem::replace(&mut *self.requests.lock(), is_running.then(Vec::new));
            for request in batch.into_iter().flatten() {
                service.admit_in_process(request);
                consume_budget().await;
            }
        }
    }
}

/// Wakes the task of a queue when dropped, and so even if the sender's runtime shuts down.
struct QueueWakeup(Arc<RequestQueue>);

impl Drop for QueueWakeup {
    fn drop(&mut self) {
        self.0.has_requests.notify_one();
    }
}

impl RequestHandler for RequestQueue {
    fn handle_request(self: Arc<Self>, request: Request) -> oneshot::Receiver<Response> {
        let (request, receiver) = InProcessRequest::new(request);
        let error = match &mut *self.requests.lock() {
            None => shutting_down(),
            Some(requests) if requests.len() == QUEUED_MAX => {
                self.admission.reject("too many requests wait for this node")
            }
            Some(requests) => {
                requests.push(request);
                if requests.len() == 1 {
                    // Waking a thread costs more than a request. The sender's other ready tasks therefore add their requests first.
                    let wakeup = QueueWakeup(self.clone());
                    tokio::spawn(async move { drop(wakeup) });
                }
                return receiver;
            }
        };
        request.sender.send(Response::Error(error)).ok();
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
