//! Sends one request to one node. Each response updates the client's clock, from which a write gets its deadline.

use bytes::Bytes;
use chinwag_protocol::codec;
use chinwag_protocol::deadline::{deadline_ms, time_to_order};
use chinwag_protocol::frame::CallError;
use chinwag_protocol::stall::WriteScope;
use chinwag_protocol::wire::{ErrorCode, KeyRequest, Request, Response, RoutingRequest, TimedResponse};
use tokio::time::{Instant, timeout_at};

use super::NodeConnection;
use crate::client::RequestError;

/// The node's response, which may be an error, or the reason why there is no response.
pub(crate) type CallResult = Result<Result<Response, RequestError>, CallError>;

impl NodeConnection {
    /// Sends `request`, and waits for as long as the connection lives.
    pub(crate) async fn call(&self, request: &Request) -> CallResult {
        self.receive(self.caller.request(request)).await
    }

    /// Like [`call`](Self::call), on the stream for transfers.
    pub(crate) async fn transfer(&self, request: &Request) -> CallResult {
        self.receive(self.transfers.request(request)).await
    }

    /// Like [`call`](Self::call), for a caller that reports a timeout at `end`. A write that could replace a newer one gets a deadline
    /// that passes before then.
    pub(crate) async fn call_by(&self, request: &mut Request, end: Instant) -> CallResult {
        let Some(write) = request.as_write().filter(|write| write.scope() == WriteScope::Any) else {
            return self.receive(self.caller.request_by(request, end)).await;
        };
        let given_ms = write.deadline_ms;
        if !self.clock.has_response() {
            Box::pin(self.ask_for_time(end)).await?;
        }
        let mut may_resend = true;
        loop {
            let sent_at = Instant::now();
            let own_ms = self.clock.time_ms(sent_at).map(|now_ms| deadline_ms(now_ms, end - sent_at));
            set_deadline(request, given_ms.into_iter().chain(own_ms).min());
            let result = self.receive(self.caller.request_by(request, end)).await;
            set_deadline(request, given_ms);
            if !may_resend || !matches!(&result, Ok(Err(error)) if error.code() == ErrorCode::Unavailable) {
                return result;
            }
            // A deadline passes early if the time has jumped forward, or if this machine was suspended.
            let now = Instant::now();
            let has_passed = own_ms.is_some() && self.clock.time_ms(now) > own_ms;
            if !has_passed || now - sent_at >= time_to_order(end - sent_at) {
                return result;
            }
            may_resend = false;
        }
    }

    /// Fails before `end`, so that the caller knows that its write was not sent.
    async fn ask_for_time(&self, end: Instant) -> Result<(), CallError> {
        let now = Instant::now();
        let asking =
            timeout_at(now + time_to_order(end - now), self.call(&RoutingRequest::FirstId.into())).await;
        asking.ok().and_then(Result::ok).map(drop).ok_or(CallError::NotSent)
    }

    async fn receive(&self, response: impl Future<Output = Result<Bytes, CallError>>) -> CallResult {
        let sent_at = Instant::now();
        let decoded =
            codec::decode(&response.await?).map_err(|error| RequestError::Protocol(error.to_string()));
        Ok(decoded.and_then(|TimedResponse { response, ordering_time_ms }| {
            self.clock.record(ordering_time_ms, sent_at, Instant::now());
            into_result(response)
        }))
    }
}

const fn set_deadline(request: &mut Request, deadline_ms: Option<u64>) {
    if let Request::Key(KeyRequest::Write(write)) = request {
        write.deadline_ms = deadline_ms;
    }
}

pub(crate) fn into_result(response: Response) -> Result<Response, RequestError> {
    match response {
        Response::Error(error) => Err(error.into()),
        response => Ok(response),
    }
}
