//! The node thread and its watchdog.
//!
//! The node thread runs tasks until none is ready, leaves the runtime, appends their writes to the
//! write-ahead log (WAL), and re-enters the runtime. If the disk stalls the append, the watchdog runs the
//! tasks meanwhile, so that reads continue.

use std::io;
use std::panic::resume_unwind;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use chinwag_storage::WalAppender;
use parking_lot::Mutex;
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;

/// The watchdog takes over once an append has taken between one and two times this long.
const STALL_THRESHOLD: Duration = Duration::from_millis(10);

/// Work that must run between batches of tasks, and that may block.
pub(super) trait BlockingStep: Send + 'static {
    /// Waits until there is work to do.
    async fn due(&self);
    /// Does the work.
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

/// The state that the node thread shares with the watchdog.
struct SharedRuntime {
    /// The runtime. A thread holds the lock while it runs the tasks.
    runtime: Mutex<Runtime>,
    /// How often the node thread has started or finished the blocking step. The count is odd during the step.
    transitions: AtomicU64,
}

/// Runs `main_task` to completion on a new thread, with the calling thread as the watchdog. The new thread is
/// told to exit afterwards. It is never joined, because it may be stuck.
#[expect(clippy::disallowed_methods, reason = "the watchdog measures how long a real thread is blocked")]
pub(super) fn run<T: Send + 'static>(
    runtime: Runtime,
    blocking_step: impl BlockingStep,
    main_task: impl Future<Output = T> + Send + 'static,
) -> io::Result<T> {
    let mut main_task = runtime.spawn(main_task);
    let stop = CancellationToken::new();
    // The guard is dropped after `shared`, so the node thread drops the runtime, which may block.
    let _stop_on_return = stop.clone().drop_guard();
    let shared = Arc::new(SharedRuntime { runtime: Mutex::new(runtime), transitions: AtomicU64::new(0) });
    thread::Builder::new().name("chinwag-member".to_owned()).spawn({
        let shared = shared.clone();
        let watchdog = thread::current();
        move || run_node_thread(&shared, blocking_step, &watchdog, &stop)
    })?;

    let waker = Waker::from(Arc::new(UnparkWaker(thread::current())));
    loop {
        if let Poll::Ready(joined) = Pin::new(&mut main_task).poll(&mut Context::from_waker(&waker)) {
            return Ok(joined.unwrap_or_else(|error| resume_unwind(error.into_panic())));
        }
        thread::park();
        let before = shared.transitions.load(Relaxed);
        thread::sleep(STALL_THRESHOLD);
        while before % 2 == 1
            && shared.transitions.load(Relaxed) == before
            && !main_task.is_finished()
            && let Some(runtime) = shared.runtime.try_lock()
        {
            runtime.block_on(async { tokio::time::sleep(STALL_THRESHOLD).await });
        }
    }
}

/// Alternates between the runtime's tasks and the blocking step until `stop` is cancelled.
fn run_node_thread(
    shared: &SharedRuntime,
    mut blocking_step: impl BlockingStep,
    watchdog: &Thread,
    stop: &CancellationToken,
) {
    loop {
        let due = shared.runtime.lock().block_on(stop.run_until_cancelled(blocking_step.due()));
        if due.is_none() {
            return;
        }
        shared.transitions.fetch_add(1, Relaxed);
        watchdog.unpark();
        blocking_step.run();
        shared.transitions.fetch_add(1, Relaxed);
    }
}

/// A waker that unparks a thread.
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
        let main_task = async move {
            started_rx.recv().await;
            release.send(()).unwrap();
            started_rx.recv().await;
            thread::current().id()
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        assert_eq!(run(runtime, StuckStep(started_tx, released), main_task).unwrap(), thread::current().id());
    }
}
