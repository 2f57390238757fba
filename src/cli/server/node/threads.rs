//! The node's thread and its watchdog thread.
//!
//! The node's thread runs tasks until none is ready, leaves the runtime, appends their writes to the
//! write-ahead log (WAL), and re-enters the runtime. If the disk stalls the append, the watchdog runs the
//! tasks meanwhile, so that gossip and reads continue.

use std::io;
use std::panic::resume_unwind;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use chinwag_node::storage::WalAppender;
use parking_lot::Mutex;

use super::priority::PriorityExecutor;

/// The watchdog takes over once an append has taken between one and two times this long.
const STALL_THRESHOLD: Duration = Duration::from_millis(10);

/// Work that must run between batches of tasks, and that may block.
pub(super) trait BlockingStep: Send + 'static {
    async fn due(&self);
    fn run(&mut self);
}

impl BlockingStep for WalAppender {
    async fn due(&self) {
        self.wait_for_batches().await;
    }

    fn run(&mut self) {
        self.append();
    }
}

/// Runs `node_task` to completion on a new thread, with the calling thread as the watchdog. The new thread is
/// never joined, because it may be stuck; it ends with the process.
pub(super) fn run<T: Send + 'static>(
    executor: PriorityExecutor,
    mut blocking_step: impl BlockingStep,
    node_task: impl Future<Output = T> + Send + 'static,
) -> io::Result<T> {
    let mut node_task = executor.runtime.spawn(node_task);
    let waker = Waker::from(Arc::new(UnparkWaker(thread::current())));
    // The counter tracks how often the node's thread has left or re-entered the runtime. It is odd while the
    // thread is outside.
    let shared = Arc::new((Mutex::new(executor), AtomicU64::new(0)));
    let thread_shared = shared.clone();
    let watchdog = thread::current();
    thread::Builder::new().name("chinwag-member".to_owned()).spawn(move || {
        let (executor, transitions) = &*thread_shared;
        loop {
            executor.lock().block_on(blocking_step.due());
            transitions.fetch_add(1, Relaxed);
            watchdog.unpark();
            blocking_step.run();
            transitions.fetch_add(1, Relaxed);
        }
    })?;
    let (executor, transitions) = &*shared;
    loop {
        if let Poll::Ready(joined) = Pin::new(&mut node_task).poll(&mut Context::from_waker(&waker)) {
            return Ok(joined.unwrap_or_else(|error| resume_unwind(error.into_panic())));
        }
        thread::park();
        let before = transitions.load(Relaxed);
        thread::sleep(STALL_THRESHOLD);
        while before % 2 == 1
            && transitions.load(Relaxed) == before
            && !node_task.is_finished()
            && let Some(mut executor) = executor.try_lock()
        {
            executor.block_on(async { tokio::time::sleep(STALL_THRESHOLD).await });
        }
    }
}

struct UnparkWaker(Thread);

impl Wake for UnparkWaker {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

    use super::*;

    /// A blocking step that signals when it starts, and blocks until it is released.
    struct StuckStep(UnboundedSender<()>, mpsc::Receiver<()>);

    impl BlockingStep for StuckStep {
        async fn due(&self) {
            if self.0.is_closed() {
                std::future::pending().await
            }
        }

        fn run(&mut self) {
            self.0.send(()).ok();
            self.1.recv().ok();
        }
    }

    #[test]
    fn watchdog_runs_tasks_while_node_thread_is_blocked() {
        let (started_tx, mut started_rx) = unbounded_channel();
        let (release, released) = mpsc::channel();
        let _held_to_the_end = release.clone();
        let node_task = async move {
            started_rx.recv().await;
            release.send(()).unwrap();
            started_rx.recv().await;
            thread::current().id()
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        assert_eq!(
            run(PriorityExecutor::new(runtime).0, StuckStep(started_tx, released), node_task).unwrap(),
            thread::current().id()
        );
    }
}
