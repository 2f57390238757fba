//! The entry point for clients in the node's process, such as its gateways.

use std::sync::Arc;
use std::thread::{self, ThreadId};

use chinwag_protocol::wire::{KeyRequest, ReadSelection, Request, RequestHandler, Response};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::NodeService;
use crate::gate::{Deadline, QueuedRequest, RequestGroup, shutting_down};
use crate::reply::{ClientReply, RepeatableRead};

/// Passes requests to the node's gate. The clients account for the memory of their requests.
#[derive(Debug)]
pub(crate) struct InProcessHandler {
    service: Arc<NodeService>,
    /// The threads that are about to wake the gate; `None` if the clients run on the node's thread.
    waking_threads: Option<Mutex<Vec<ThreadId>>>,
}

impl InProcessHandler {
    pub(crate) const fn for_own_thread(service: Arc<NodeService>) -> Self {
        Self { service, waking_threads: None }
    }

    pub(crate) fn for_other_threads(service: Arc<NodeService>) -> Self {
        Self { service, waking_threads: Some(Mutex::default()) }
    }

    fn submit(
        self: Arc<Self>,
        request: Request,
        group: Option<&Arc<RequestGroup>>,
    ) -> oneshot::Receiver<Response> {
        let listeners = &self.service.listeners;
        let gate = &listeners.gate;
        let (sender, receiver) = oneshot::channel();
        let deadline = Deadline::new(Instant::now(), request.timeout_ms());
        let mut ticket = gate.ticket(deadline, Some(gate.in_process_memory.charge(0)));
        // The response to a client in this process needs no memory of the node, so only the replicas of a get can find none.
        if matches!(&request, Request::Key(KeyRequest::Read(read)) if read.selection != ReadSelection::Register)
        {
            ticket.read = RepeatableRead::new(&request, &self.service);
        }
        let reply = ClientReply::InProcess { sender, ticket };
        let submitted = match group {
            _ if listeners.closing.is_cancelled() => {
                Err((QueuedRequest::Client(request, reply).into(), shutting_down()))
            }
            Some(group) => {
                group.join(request, reply).and_then(|entry| entry.map_or(Ok(()), |entry| gate.submit(entry)))
            }
            None => gate.submit(QueuedRequest::Client(request, reply)),
        };
        match submitted {
            Ok(()) => self.wake_gate(),
            Err(rejection) => self.service.reject(rejection),
        }
        receiver
    }

    /// Waking a thread costs more than a request. The other ready tasks of the client's thread therefore add their requests first.
    fn wake_gate(self: Arc<Self>) {
        let Some(threads) = &self.waking_threads else { return self.service.listeners.gate.wake() };
        let thread = thread::current().id();
        if !threads.lock().contains(&thread) {
            threads.lock().push(thread);
            let wakeup = GateWakeup(self, thread);
            tokio::spawn(async move { drop(wakeup) });
        }
    }
}

/// Wakes the gate when dropped, and so even if the client's runtime shuts down.
struct GateWakeup(Arc<InProcessHandler>, ThreadId);

impl Drop for GateWakeup {
    fn drop(&mut self) {
        let Self(handler, thread) = self;
        handler.waking_threads.iter().for_each(|threads| threads.lock().retain(|other| other != thread));
        handler.service.listeners.gate.wake();
    }
}

impl RequestHandler for InProcessHandler {
    fn handle_request(self: Arc<Self>, request: Request) -> oneshot::Receiver<Response> {
        self.submit(request, None)
    }

    fn new_group(self: Arc<Self>) -> Option<Arc<dyn RequestHandler>> {
        Some(Arc::new(GroupHandler(self, Arc::default())))
    }

    fn ordering_time_ms(&self) -> Option<u64> {
        self.service.context.cluster_time.ordering_time_ms()
    }
}

/// Passes the requests of one group to the gate.
#[derive(Debug)]
struct GroupHandler(Arc<InProcessHandler>, Arc<RequestGroup>);

impl RequestHandler for GroupHandler {
    fn handle_request(self: Arc<Self>, request: Request) -> oneshot::Receiver<Response> {
        self.0.clone().submit(request, Some(&self.1))
    }
}
