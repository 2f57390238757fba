//! Sends a request to one node after another, until a node serves it or a repetition would be unsafe.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chinwag_protocol::frame::CallError;
use chinwag_protocol::tls::{DialError, certificate_rejection};
use chinwag_protocol::wire::{
    ClusterRequest, ErrorResponse, KeysRequest, Request, RequestHandler, RequestLane, Response,
};
use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep, timeout_at};

use super::{Client, RequestError, Transport};
use crate::connections::{ConnectionManager, NodeConnection, into_result};
use crate::window::{is_write_with_short_reply, report_read};

/// How long the client waits for a response after the coordinator's own timeout has expired.
pub(super) const RESPONSE_GRACE: Duration = Duration::from_millis(500);
/// The pause before a read is sent again, after every node has lost its connection.
pub(super) const RESEND_PAUSE: Duration = Duration::from_millis(250);

impl Client {
    /// Sends a request to the contact node and returns the response.
    pub(super) async fn send(
        &self,
        request: impl Into<Request>,
        timeout: Duration,
    ) -> Result<Response, RequestError> {
        self.send_with_failover(Vec::new(), request.into(), timeout).await
    }

    /// Sends a request to each of `replicas` in order and then to the contact node, until one of them serves
    /// it. A put that may have reached a node is not sent again. A read is repeated for as long as a new connection
    /// succeeds before the timeout, unless the client [fails fast](Self::fail_fast).
    ///
    /// The future is boxed, because each calling crate would otherwise compile the transport and the codec again.
    pub(super) fn send_with_failover(
        &self,
        replicas: Vec<Arc<NodeConnection>>,
        request: Request,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Response, RequestError>> {
        self.report_to_window(&request, timeout);
        // An in-process request gets a much smaller future, which matters to a gateway with many waiting watches.
        match &self.transport {
            Transport::Quic(connections) => Box::pin(async move {
                self.authorize(&request)?;
                self.send_over_quic(connections, replicas, request, timeout).await
            }),
            Transport::InProcess(node) => Box::pin(async move {
                self.authorize(&request)?;
                send_in_process(node, request).await
            }),
        }
    }

    /// Tells the window of the current operation, if any, whether the response to `request` will be short.
    pub(super) fn report_to_window(&self, request: &Request, timeout: Duration) {
        match request.as_write() {
            Some(write) if write.operations.iter().all(is_write_with_short_reply) => {
                self.report_write(write, timeout)
            }
            Some(_) | None => report_read(),
        }
    }

    async fn send_over_quic(
        &self,
        connections: &Arc<ConnectionManager>,
        replicas: Vec<Arc<NodeConnection>>,
        mut request: Request,
        timeout: Duration,
    ) -> Result<Response, RequestError> {
        let is_write = request.as_write().is_some();
        let is_read = request.is_read();
        let stays_in_zone = connections.must_stay_in_zone(&request);
        let mut replicas = replicas.into_iter();
        let mut earlier_error = None;
        // The zone's other members are possible contacts, even if the client was given only one address.
        let mut attempts_left = connections.address_count() + usize::from(stays_in_zone);
        let deadline = Instant::now() + timeout + RESPONSE_GRACE;
        loop {
            let replica = replicas.find(|replica| !stays_in_zone || connections.is_in_zone(replica));
            let is_replica = replica.is_some();
            let node = match replica {
                Some(replica) => replica,
                None => {
                    attempts_left = attempts_left.saturating_sub(1);
                    let contact = if stays_in_zone {
                        connections.zone_contact(deadline).await
                    } else {
                        let contact = connections.contact(deadline).await;
                        contact.map_err(|(address, reason)| RequestError::from_dial(address, reason))
                    };
                    contact.map_err(|error| earlier_error.take().unwrap_or(error))?
                }
            };
            let &NodeConnection { address, ref connection, ref caller, .. } = &*node;
            let result = match request.lane() {
                RequestLane::Transfer => Ok(node.transfer(&request).await),
                RequestLane::Key(..) => {
                    connections.probe_if_late(&node, deadline, node.call_by(&mut request, deadline)).await
                }
                _ => timeout_at(deadline, node.call_by(&mut request, deadline)).await,
            };
            let error = match result {
                Ok(Ok(response)) => match response {
                    Err(error) if is_replica && error.code().is_unavailable() => {
                        connections.mark_rings_stale();
                        earlier_error = Some(error);
                        continue;
                    }
                    response => {
                        if lacks_coverage(&request, &response)
                            && (stays_in_zone || connections.address_count() > 1)
                        {
                            connections.rotate_contact(caller);
                        }
                        return response;
                    }
                },
                Ok(Err(CallError::Busy)) if is_replica => {
                    earlier_error = Some(send_queue_error(address));
                    continue;
                }
                Ok(Err(CallError::Busy)) => return Err(send_queue_error(address)),
                Ok(Err(CallError::TooLong)) => {
                    return Err(ErrorResponse::invalid(CallError::TooLong.to_string()).into());
                }
                Ok(Err(CallError::Stalled)) | Err(_) => return Err(RequestError::TimedOut(address)),
                Ok(Err(error)) => error,
            };
            if is_replica {
                connections.mark_rings_stale();
            }
            connections.rotate_contact(caller);
            if let Some(reason) = certificate_rejection(connection) {
                if attempts_left == 0 {
                    return Err(RequestError::from_dial(address, reason));
                }
                continue;
            }
            match error {
                CallError::Lost
                    if is_read
                        && !self.fails_fast
                        && attempts_left == 0
                        && Instant::now() + RESEND_PAUSE < deadline =>
                {
                    earlier_error = Some(RequestError::ConnectionLost(address));
                    sleep(RESEND_PAUSE).await;
                }
                CallError::Lost if is_write || attempts_left == 0 || Instant::now() >= deadline => {
                    return Err(RequestError::ConnectionLost(address));
                }
                error if attempts_left == 0 => {
                    return Err(RequestError::Connect {
                        address,
                        reason: DialError::Failed(error.to_string()),
                    });
                }
                _ => {}
            }
        }
    }
}

/// Calls `attempt` until it succeeds, fails with an error that is not retryable, or `retry_for` has passed since its first transient failure. An attempt may
/// follow one whose outcome is unknown.
pub(super) async fn repeat_while_transient<T, F: Future<Output = Result<T, RequestError>>>(
    retry_for: Duration,
    mut attempt: impl FnMut() -> F,
) -> Result<T, RequestError> {
    const PAUSE: Duration = Duration::from_millis(200);
    let mut first_failure = None;
    loop {
        match attempt().await {
            Err(error)
                if error.is_retryable()
                    && first_failure.get_or_insert_with(Instant::now).elapsed() < retry_for =>
            {
                sleep(PAUSE).await;
            }
            result => return result,
        }
    }
}

/// Returns the error for a request that was not sent, because it would have expired in the send queue.
pub(super) fn send_queue_error(address: SocketAddr) -> RequestError {
    ErrorResponse::overloaded(format!(
        "this client has more requests than its connection to {address} can carry"
    ))
    .with_hint("retry after a short delay, or send fewer requests at a time")
    .into()
}

/// Sets no timer, because the node enforces the request's timeout.
pub(super) async fn send_in_process(
    node: &Arc<dyn RequestHandler>,
    request: Request,
) -> Result<Response, RequestError> {
    let response = node.clone().handle_request(request).await;
    into_result(response.map_err(|_dropped| ErrorResponse::unknown("the node stopped before it responded"))?)
}

/// Returns true if the node reached too few peers for a listing, a watch or the access policy. Another node may
/// reach more.
fn lacks_coverage(request: &Request, response: &Result<Response, RequestError>) -> bool {
    match response {
        Ok(Response::List(listed)) => listed.incomplete.is_some(),
        Err(error) if error.code().is_unavailable() => {
            matches!(request.lane(), RequestLane::Scan(_))
                || matches!(
                    request,
                    Request::Keys(KeysRequest::Poll(_)) | Request::Cluster(ClusterRequest::Access(_))
                )
        }
        Ok(_) | Err(_) => false,
    }
}
