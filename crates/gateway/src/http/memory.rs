//! Charges the body of every request and response to the memory of its connection, until the response has been sent.

use axum_core::body::Body;
use axum_core::response::{IntoResponse, Response};
use chinwag_protocol::memory::{MemoryAccount, MemoryCharge, SMALL_BYTES, WAIT_MAX};
use futures_util::FutureExt;
use http_body_util::BodyExt;
use hyper::body::Body as HttpBody;

use super::call::{Access, ApiCall, HandlerResult};
use super::problem::{Code, Problem};
use super::route::Route;

/// Reads the request's body, and runs the handler of `route`.
pub(crate) async fn respond_within_memory(route: &Route, mut call: ApiCall, body: Body) -> HandlerResult {
    // Boxed, so that the future of a request without a body stays small.
    let body_memory = if route.body.is_some() { Some(Box::pin(call.read_body(body)).await?) } else { None };
    let handle = || (route.handler)(call.clone()).map(|result| result.unwrap_or_else(Problem::into_response));
    let (response, memory) = if route.method == "GET" || route.access == Access::Read {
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

/// Returns the length of a response's body. Returns 0 for a small body, which hyper's buffer of fixed size accepts at once,
/// and for a stream, whose events are charged one by one.
fn charged_length(response: &Response) -> usize {
    let length = response.body().size_hint().exact().and_then(|length| length.try_into().ok());
    length.filter(|&length| length > SMALL_BYTES).unwrap_or_default()
}

/// Returns the result of `read` with its memory. A result that does not fit is dropped, and is read again once there is
/// memory for it.
pub(crate) async fn read_within_memory<F: Future>(
    account: &MemoryAccount,
    read: impl Fn() -> F,
    size: impl Fn(&F::Output) -> usize,
) -> Result<(F::Output, MemoryCharge), Problem> {
    let mut memory = account.charge(0);
    let result = read().await;
    let bytes = size(&result);
    if memory.try_set(bytes) {
        return Ok((result, memory));
    }
    drop(result);
    memory = reserve(account, bytes).await?;
    let result = read().await;
    if memory.try_overdraw(size(&result)) { Ok((result, memory)) } else { Err(no_memory()) }
}

/// Reserves `bytes`, waiting for at most [`WAIT_MAX`].
pub(crate) async fn reserve(account: &MemoryAccount, bytes: usize) -> Result<MemoryCharge, Problem> {
    match account.try_reserve(bytes) {
        Some(memory) => Ok(memory),
        None => Box::pin(account.reserve(bytes, WAIT_MAX)).await.ok_or_else(no_memory),
    }
}

fn no_memory() -> Problem {
    Problem::new(Code::TooMuch, "too many large requests and unread responses are in memory")
        .with_hint("read each response promptly, or send fewer large requests at a time")
}
