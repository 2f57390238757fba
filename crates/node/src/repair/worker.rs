//! The worker, which encodes and decodes pages of keys so that requests need not wait for that work, and the limit on the
//! memory of those pages.

use std::sync::Arc;

use bytes::Bytes;
use chinwag_storage::{DotSet, IncomingState, StateBytes, StoreKey};
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};

use super::exchange::{ExchangeContext, ExchangeError};
use super::large_values::{LARGE_BYTES, LargeState};
use super::page::{self, OutgoingState};
use super::stream::ExchangeStream;
use crate::context::TaskGroup;

/// The size from which a page takes longer to encode or decode than to pass to another thread.
const OFFLOADED_BYTES_MIN: usize = 8 << 10;
/// The number of forms in which a page is in memory at once: as it is sent, as key states, and as records.
const COPIES: usize = 3;

#[derive(Debug)]
pub(super) struct PageWorker {
    tasks: TaskGroup,
    /// One permit for each KiB of [`MemoryBudget::pages`](crate::MemoryBudget::pages).
    memory: Semaphore,
    memory_kib: u32,
}

impl PageWorker {
    /// Creates a worker that runs in `tasks`, and whose pages may take `memory_bytes`.
    pub(super) fn new(tasks: TaskGroup, memory_bytes: u64) -> Self {
        let memory_kib = u32::try_from(memory_bytes >> 10).unwrap_or(u32::MAX);
        Self { tasks, memory: Semaphore::new(memory_kib as usize), memory_kib }
    }

    /// Waits until a page of `bytes` fits into memory. A page that exceeds the limit waits until it is the only one. The
    /// caller must not wait for a peer while it holds the permit.
    async fn reserve(&self, bytes: usize) -> SemaphorePermit<'_> {
        let kib = u32::try_from(bytes.saturating_mul(COPIES) >> 10).unwrap_or(u32::MAX);
        self.memory.acquire_many(kib.min(self.memory_kib)).await.expect("the semaphore is never closed")
    }

    /// Runs `work` on a page of about `bytes`.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        bytes: usize,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        if bytes < OFFLOADED_BYTES_MIN {
            return work();
        }
        let (sender, output) = oneshot::channel();
        self.tasks.spawn(async move { drop(sender.send(work())) });
        match output.await {
            Ok(output) => output,
            // A panic stops the node, which cancels the caller.
            Err(_panicked) => std::future::pending().await,
        }
    }
}

/// A decoded page, which counts against the memory limit until it is dropped.
pub(super) struct ReceivedPage<'a> {
    /// The page's entries, in key order.
    pub(super) states: Vec<IncomingState>,
    bytes: usize,
    worker: &'a PageWorker,
    _memory: SemaphorePermit<'a>,
}

impl Drop for ReceivedPage<'_> {
    /// Frees a large page on the thread that has allocated it.
    fn drop(&mut self) {
        if self.bytes >= OFFLOADED_BYTES_MIN {
            let states = std::mem::take(&mut self.states);
            self.worker.tasks.spawn(async move { drop(states) });
        }
    }
}

impl ExchangeContext {
    /// Omits from `states` the values whose dots are in `seen`. Returns the [packed](page::pack) page of the states that
    /// are then small, if there are any, and the other states.
    pub(super) async fn pack_small(
        &self,
        stream: &mut ExchangeStream<'_>,
        states: Vec<(StoreKey, StateBytes)>,
        seen: Arc<DotSet>,
    ) -> Result<(Option<Bytes>, Vec<LargeState>), ExchangeError> {
        let bytes = page::weight(states.iter().map(|(key, state)| (key, state)));
        let _memory = stream.wait_for(self.worker.reserve(bytes)).await?;
        let tree_key = self.tree_key.clone();
        let pack = move || {
            let mut small = Vec::with_capacity(states.len());
            let mut large = Vec::new();
            for (key, state) in states {
                let whole = (state.as_bytes().len() >= LARGE_BYTES).then(|| state.clone());
                let outgoing = OutgoingState::new(key, state, &seen);
                match whole.filter(|_| outgoing.state.as_bytes().len() >= LARGE_BYTES) {
                    Some(whole) => large.push((whole.entry_hash(&tree_key, &outgoing.key), outgoing)),
                    None => small.push(outgoing),
                }
            }
            Ok(((!small.is_empty()).then(|| page::pack(&small)).transpose()?, large))
        };
        self.worker.run(bytes, pack).await
    }

    /// [Packs](page::pack) a page for `stream`.
    pub(super) async fn pack(
        &self,
        stream: &mut ExchangeStream<'_>,
        states: Vec<OutgoingState>,
    ) -> Result<Bytes, ExchangeError> {
        let bytes = page::weight(states.iter().map(|it| (&it.key, &it.state)));
        let _memory = stream.wait_for(self.worker.reserve(bytes)).await?;
        self.worker.run(bytes, move || page::pack(&states)).await
    }

    /// Decodes a page from `stream`, and prepares its records.
    pub(super) async fn unpack(
        &self,
        stream: &mut ExchangeStream<'_>,
        packed: Bytes,
    ) -> Result<ReceivedPage<'_>, ExchangeError> {
        let bytes = page::unpacked_len(&packed);
        let memory = stream.wait_for(self.worker.reserve(bytes)).await?;
        let tree_key = self.tree_key.clone();
        let prepare = move || {
            let mut states = page::unpack(&packed)?;
            states.sort_by(|one, other| one.key.cmp(&other.key));
            states.iter_mut().for_each(|incoming| incoming.encode(&tree_key));
            Ok::<_, ExchangeError>(states)
        };
        let states = self.worker.run(bytes, prepare).await?;
        Ok(ReceivedPage { states, bytes, worker: &self.worker, _memory: memory })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn pages_wait_for_memory_and_an_oversized_page_runs_alone() {
        let tasks = TaskGroup::new(Arc::new(quinn::TokioRuntime), tokio::sync::mpsc::channel(1).0);
        let worker = PageWorker::new(tasks, 1 << 20);
        let first = worker.reserve(256 << 10).await;
        assert!(worker.reserve(256 << 10).now_or_never().is_none());
        assert!(worker.reserve(usize::MAX).now_or_never().is_none());
        drop(first);
        assert!(worker.reserve(usize::MAX).now_or_never().is_some());
    }
}
