//! The description of one endpoint, which is an entry of the route table, and the execution of its handler.

use axum_core::body::Body;
use axum_core::response::{IntoResponse, Response};
use chinwag_protocol::memory::SMALL_BYTES;
use futures_util::FutureExt;
use http_body_util::BodyExt;
use hyper::body::Body as HttpBody;
use schemars::{JsonSchema, Schema, SchemaGenerator};

use super::call::{Access, ApiCall, HandlerFuture, HandlerResult};
use super::memory::read_within_memory;
use super::parameters::Parameter;
use super::problem::{Code, Problem};

/// One method on one path.
pub(crate) struct Route {
    pub(crate) id: &'static str,
    pub(crate) summary: &'static str,
    pub(crate) method: &'static str,
    pub(crate) path: &'static str,
    pub(crate) access: Access,
    pub(crate) parameters: &'static [Parameter],
    pub(crate) body: Option<MediaType>,
    pub(crate) responses: &'static [ResponseSpec],
    /// The route's error codes, other than those of authorization, validation and resource limits.
    pub(crate) problems: &'static [Code],
    pub(crate) handler: Handler,
}

impl Route {
    /// Returns true if the route can change data or settings.
    pub(crate) fn may_write(&self) -> bool {
        self.method != "GET" && self.id != "batch_get"
    }

    /// Returns true if the route changes the cluster's configuration or access policy.
    pub(crate) fn is_administrative_change(&self) -> bool {
        matches!(self.access, Access::BucketAdmin | Access::Admin) && self.method != "GET"
    }

    /// Reads the request's body, and runs the handler. Both bodies count against the connection's memory, the
    /// response until it has been sent.
    pub(crate) async fn respond(&self, mut call: ApiCall, body: Body) -> HandlerResult {
        // Boxed, so that the future of a request without a body stays small.
        let body_memory =
            if self.body.is_some() { Some(Box::pin(call.read_body(body)).await?) } else { None };
        let handle =
            || (self.handler)(call.clone()).map(|result| result.unwrap_or_else(Problem::into_response));
        let (response, memory) = if self.method == "GET" || self.access == Access::Read {
            read_within_memory(&call.memory, handle, charged_length).await?
        } else {
            let response = handle().await;
            let mut memory = body_memory.unwrap_or_else(|| call.memory.charge(0));
            if !memory.try_overdraw(charged_length(&response)) {
                let detail = "the server has served the request, but has no memory for the response";
                return Err(Problem::new(Code::Unknown, detail));
            }
            (response, memory)
        };
        if memory.bytes() == 0 {
            return Ok(response);
        }
        Ok(response.map(|body| {
            let collected = body.collect().now_or_never().and_then(Result::ok);
            memory.attach(collected.expect("a body whose length is known is in memory").to_bytes()).into()
        }))
    }
}

/// Returns the length of a response's body. Returns 0 for a small body, which hyper's buffer of fixed size accepts at once,
/// and for a stream, whose events are charged one by one.
fn charged_length(response: &Response) -> usize {
    let length = response.body().size_hint().exact().and_then(|length| length.try_into().ok());
    length.filter(|&length| length > SMALL_BYTES).unwrap_or_default()
}

pub(crate) type Handler = fn(ApiCall) -> HandlerFuture;

/// A media type, with its schema if it is JSON.
pub(crate) struct MediaType(pub(crate) &'static str, pub(crate) Option<fn(&mut SchemaGenerator) -> Schema>);

/// A documented response: its status, description, bodies and headers.
pub(crate) struct ResponseSpec(
    pub(crate) u16,
    pub(crate) &'static str,
    pub(crate) &'static [MediaType],
    pub(crate) &'static [Parameter],
);

pub(crate) const fn json_of<T: JsonSchema>() -> MediaType {
    MediaType("application/json", Some(SchemaGenerator::subschema_for::<T>))
}

pub(crate) const RAW: MediaType = MediaType("application/octet-stream", None);
