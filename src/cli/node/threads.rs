//! The thread of a member, and its stand-in.
//!
//! The member's thread runs tasks until none is ready, leaves the runtime, appends what they have written to the log, and comes
//! back. If the disk holds it up, the stand-in runs the tasks meanwhile: gossip and reads go on.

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

/// The stand-in takes over once an append has taken this long, or twice as long at most.
const STALL_THRESHOLD: Duration = Duration::from_millis(10);

/// What has to be done between tasks, and may block.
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

/// Runs `node_task` to its end, with the calling thread as the stand-in. The other thread ends with the process: it may hang.
pub(super) fn run<T: Send + 'static>(
    executor: PriorityExecutor,
    mut blocking_step: impl BlockingStep,
    node_task: impl Future<Output = T> + Send + 'static,
) -> io::Result<T> {
    let (mut node_task, waker) =
        (executor.runtime.spawn(node_task), Waker::from(Arc::new(UnparkWaker(thread::current()))));
    // How often the member's thread has left the runtime or come back: odd while it is away.
    let shared = Arc::new((Mutex::new(executor), AtomicU64::new(0)));
    let (thread_shared, watchdog) = (shared.clone(), thread::current());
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

    /// Says when it begins, and blocks until it is released.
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
        let ((started_tx, mut started_rx), (release, released)) = (unbounded_channel(), mpsc::channel());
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
