//! High-priority tasks, used for gossip.
//!
//! tokio has no task priorities, but it polls the future passed to `block_on` after every few dozen tasks,
//! however many are queued. High-priority tasks run as part of that future.

use std::future::poll_fn;
use std::io;
use std::net::UdpSocket;
use std::panic::AssertUnwindSafe;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Instant;

use futures_util::future::{BoxFuture, CatchUnwind};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use quinn::{AsyncTimer, AsyncUdpSocket, TokioRuntime};
use tokio::runtime::Runtime;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

type Task = BoxFuture<'static, ()>;

/// A handle that spawns high-priority tasks.
#[derive(Debug)]
pub(super) struct PrioritySpawner(UnboundedSender<Task>);

/// A tokio runtime plus the high-priority tasks that run ahead of its own. As in tokio, a panic ends only the
/// task that panicked.
pub(super) struct PriorityExecutor {
    pub(super) runtime: Runtime,
    spawned: UnboundedReceiver<Task>,
    running: FuturesUnordered<CatchUnwind<AssertUnwindSafe<Task>>>,
}

impl PriorityExecutor {
    pub(super) fn new(runtime: Runtime) -> (Self, PrioritySpawner) {
        let (sender, spawned) = unbounded_channel();
        (Self { runtime, spawned, running: FuturesUnordered::new() }, PrioritySpawner(sender))
    }

    /// Runs all tasks until `future` is ready.
    pub(super) fn block_on<T>(&mut self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        self.runtime.block_on(poll_fn(|context| {
            while let Poll::Ready(Some(task)) = self.spawned.poll_recv(context) {
                self.running.push(AssertUnwindSafe(task).catch_unwind());
            }
            while let Poll::Ready(Some(_ended)) = self.running.poll_next_unpin(context) {}
            future.as_mut().poll(context)
        }))
    }
}

impl quinn::Runtime for PrioritySpawner {
    fn spawn(&self, task: Task) {
        // Sending fails only if the executor is gone, which means that the process is exiting.
        self.0.send(task).ok();
    }

    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(at)
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(socket)
    }
}

#[cfg(test)]
mod tests {
    use quinn::Runtime as _;

    use super::*;

    #[test]
    fn priority_task_overtakes_queued_tasks() {
        let (mut executor, spawner) =
            PriorityExecutor::new(tokio::runtime::Builder::new_current_thread().build().unwrap());
        let (count_tx, count_rx) = tokio::sync::oneshot::channel();
        let metrics = executor.runtime.metrics();
        let count_tasks = async move { count_tx.send(metrics.num_alive_tasks()).unwrap() };
        executor.runtime.spawn(async move {
            (0..10_000).for_each(|_| drop(tokio::spawn(async {})));
            spawner.spawn(Box::pin(count_tasks));
        });
        assert!(executor.block_on(count_rx).unwrap() > 9_900);
    }
}
