//! Waiting for the memory of a connection.

use chinwag_protocol::memory::{MemoryAccount, MemoryCharge, WAIT_MAX};

use super::problem::{Code, Problem};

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
