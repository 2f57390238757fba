//! Waiting for the memory of a connection.

use chinwag_protocol::memory::{MemoryAccount, MemoryCharge, WAIT_MAX};

use super::problem::{Code, Problem};

/// The memory of a waiting watch in the gateway and in its node, as `benches/scale/run.py BINARY many_watches` measures it.
const WAITING_WATCH_BYTES: usize = 11 << 10;
/// The number of copies of its key and its cursor that a waiting watch holds.
const QUERY_COPIES: usize = 4;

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

/// Charges a waiting watch, whose URL has a query of `query_length` bytes, to its connection.
pub(crate) fn reserve_for_watch(
    account: &MemoryAccount,
    query_length: usize,
) -> Result<MemoryCharge, Problem> {
    account.try_reserve_for_watch(WAITING_WATCH_BYTES + QUERY_COPIES * query_length).ok_or_else(|| {
        Problem::new(Code::TooMuch, "this host has reached its memory limit for waiting watches").with_hint(
            "watch a prefix instead of many keys, connect to another node, or raise the node's --memory",
        )
    })
}

fn no_memory() -> Problem {
    Problem::new(Code::TooMuch, "too many large requests and unread responses are in memory")
        .with_hint("read each response promptly, or send fewer large requests at a time")
}
