//! Lets the connections take turns on a thread that they share with a node.
//!
//! A thread runs its ready tasks in order. If thousands of connections were among those tasks, each step of a request that the node
//! has already started would wait behind all of them, and the request would end with an unknown outcome. The connections therefore
//! wait here, before their requests start, and that wait counts towards the age of their input.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use tokio::sync::{AcquireError, Semaphore, SemaphorePermit};
use tokio::time::Instant;

use super::backlog::Backlog;

/// The most connections among the ready tasks. Together they take about as long as one turn of the node's gate.
const TURNS_MAX: u32 = 16;
/// The requests of a pipeline that start in one turn. Whole pipelines would keep the node from finishing the writes that it has
/// started, and shorter turns cost a lone pipeline more processor time.
const REQUESTS_PER_TURN: usize = 8;
/// Like [`REQUESTS_PER_TURN`], where a pipeline delays only other connections.
const REQUESTS_PER_TURN_ON_OWN_THREAD: usize = 128;

/// The queue of the connections that have work to do. Connections with threads of their own need no queue.
#[derive(Debug)]
pub(crate) struct ConnectionTurns(Option<Semaphore>);

impl ConnectionTurns {
    pub(crate) fn new(shares_node_thread: bool) -> Self {
        Self(shares_node_thread.then(|| Semaphore::new(TURNS_MAX as usize)))
    }

    /// Runs `connection`, which waits for a turn whenever it has been woken. Each wait is recorded in `backlog`. While
    /// `owes_response` returns true, the connection needs no turn, because the response to a request that has run must not be late.
    pub(crate) async fn run(
        &self,
        backlog: &Backlog,
        owes_response: impl Fn() -> bool,
        mut connection: Pin<&mut impl Future<Output = ()>>,
    ) {
        let Some(turns) = &self.0 else { return connection.await };
        loop {
            let turn = if owes_response() { None } else { Some(take_turn(turns).await) };
            backlog.record_turn(turn.as_ref().map_or(Duration::ZERO, |(_, wait)| *wait));
            if poll_fn(|context| Poll::Ready(connection.as_mut().poll(context))).await.is_ready() {
                return;
            }
            drop(turn);
            wait_until_woken().await;
        }
    }

    /// Returns the most requests that a connection may start before it lets the other tasks run.
    pub(crate) const fn requests_per_turn(&self) -> usize {
        if self.0.is_some() { REQUESTS_PER_TURN } else { REQUESTS_PER_TURN_ON_OWN_THREAD }
    }

    /// Keeps all connections waiting, as a crowd of other connections would.
    #[cfg(test)]
    pub(crate) async fn occupy(&self) -> SemaphorePermit<'_> {
        self.0.as_ref().unwrap().acquire_many(TURNS_MAX).await.unwrap()
    }
}

/// Returns a turn, and the time for which no turn was free.
async fn take_turn(turns: &Semaphore) -> (Result<SemaphorePermit<'_>, AcquireError>, Duration) {
    if let Ok(turn) = turns.try_acquire() {
        // The task holds its turn while the other ready tasks run, because they would otherwise all find a free one. Tokio's
        // `yield_now` would also wait for a system call.
        poll_fn(|context| {
            context.waker().wake_by_ref();
            Poll::Ready(())
        })
        .await;
        wait_until_woken().await;
        return (Ok(turn), Duration::ZERO);
    }
    let woken_at = Instant::now();
    (turns.acquire().await, woken_at.elapsed())
}

async fn wait_until_woken() {
    let mut is_woken = false;
    poll_fn(|_| if std::mem::replace(&mut is_woken, true) { Poll::Ready(()) } else { Poll::Pending }).await;
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

    use futures_util::FutureExt as _;
    use tokio::task::JoinSet;

    use super::*;
    use crate::shared::backlog::BacklogReader;

    /// Returns the most connections that run between two steps of another task, if `count` connections are ready at once.
    async fn longest_wait(count: u32) -> u32 {
        let turns = Arc::new(ConnectionTurns::new(true));
        let served = Arc::new(AtomicU32::new(0));
        let mut tasks = JoinSet::new();
        for _ in 0..count {
            let (turns, served) = (turns.clone(), served.clone());
            tasks.spawn(async move {
                let serving = pin!(async { _ = served.fetch_add(1, Relaxed) });
                turns.run(BacklogReader::new(()).backlog(), || false, serving).await;
            });
        }
        let (mut seen, mut longest) = (0, 0);
        let steps = poll_fn(move |context| {
            let before = std::mem::replace(&mut seen, served.load(Relaxed));
            longest = longest.max(seen - before);
            context.waker().wake_by_ref();
            if seen == count { Poll::Ready(longest) } else { Poll::Pending }
        });
        tokio::spawn(steps).await.unwrap()
    }

    #[tokio::test]
    async fn wait_of_another_task_does_not_grow_with_the_connections() {
        assert_eq!([longest_wait(100).await, longest_wait(10_000).await], [TURNS_MAX; 2]);
    }

    #[tokio::test]
    async fn only_a_connection_that_owes_a_response_runs_without_a_turn() {
        let turns = ConnectionTurns::new(true);
        let _others = turns.occupy().await;
        for owes_response in [false, true] {
            let (reader, serving) = (BacklogReader::new(()), pin!(async {}));
            assert_eq!(
                turns.run(reader.backlog(), || owes_response, serving).now_or_never().is_some(),
                owes_response
            );
        }
    }
}
