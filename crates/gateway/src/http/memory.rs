//! Waiting for the memory of a connection.

use chinwag_protocol::memory::{MemoryAccount, MemoryCharge, WAIT_MAX};
use hyper::http::request::Parts;

use super::problem::{Code, Problem};

/// The memory of a waiting watch in the gateway and in its node, as `benches/scale/run.py BINARY many_watches` measures it.
const WAITING_WATCH_BYTES: usize = 11 << 10;
/// The number of copies of its key and its cursor that a waiting watch holds, including those in its request's head.
const QUERY_COPIES: usize = 4;
/// The number of copies of a request's head in memory: one as received, and one decoded.
const HEAD_COPIES: usize = 2;
/// The memory of a header, apart from its name and its value.
const HEADER_OVERHEAD_BYTES: usize = 128;
/// A head that takes at most this much memory, as that of a browser does, is not charged.
const SMALL_HEAD_BYTES: usize = 4 << 10;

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

/// Returns the memory of a request's line and headers, or `None` if the head is too small to be charged.
fn large_head_bytes(head: &Parts) -> Option<usize> {
    let target_length = head.uri.path_and_query().map_or(0, |target| target.as_str().len());
    let headers_length: usize =
        head.headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
    let bytes = HEAD_COPIES * (target_length + headers_length) + HEADER_OVERHEAD_BYTES * head.headers.len();
    (bytes > SMALL_HEAD_BYTES).then_some(bytes)
}

/// Charges a large `head` to its connection. The function does not wait, because the head is already in memory.
pub(crate) fn reserve_for_head(
    account: &MemoryAccount,
    head: &Parts,
) -> Result<Option<MemoryCharge>, Problem> {
    large_head_bytes(head).map(|bytes| account.try_reserve(bytes).ok_or_else(no_memory)).transpose()
}

/// Charges a waiting watch, including its `head`, to its connection.
pub(crate) fn reserve_for_watch(account: &MemoryAccount, head: &Parts) -> Result<MemoryCharge, Problem> {
    let query_length = head.uri.query().map_or(0, str::len);
    let request_bytes = match large_head_bytes(head) {
        Some(head_bytes) => head_bytes + (QUERY_COPIES - HEAD_COPIES) * query_length,
        None => QUERY_COPIES * query_length,
    };
    account.try_reserve_for_watch(WAITING_WATCH_BYTES + request_bytes).ok_or_else(|| {
        Problem::new(Code::TooMuch, "this host has reached its memory limit for waiting watches").with_hint(
            "watch a prefix instead of many keys, connect to another node, or raise the node's --memory",
        )
    })
}

fn no_memory() -> Problem {
    Problem::new(Code::TooMuch, "too many large requests and unread responses are in memory")
        .with_hint("read each response promptly, or send fewer large requests at a time")
}
