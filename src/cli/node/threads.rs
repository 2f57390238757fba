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

use super::urgent::Executor;

/// The stand-in takes over once an append has taken this long, or twice as long at most.
const PATIENCE: Duration = Duration::from_millis(10);

/// What has to be done between tasks, and may block.
pub(super) trait Chore: Send + 'static {
    async fn due(&self);
    fn run(&mut self);
}

impl Chore for WalAppender {
    async fn due(&self) {
        self.wait_for_batches().await;
    }

    fn run(&mut self) {
        self.append();
    }
}

/// Runs `member` to its end, with the calling thread as the stand-in. The other thread ends with the process: it may hang.
pub(super) fn run<T: Send + 'static>(
    executor: Executor,
    mut chore: impl Chore,
    member: impl Future<Output = T> + Send + 'static,
) -> io::Result<T> {
    let (mut member, waker) =
        (executor.runtime.spawn(member), Waker::from(Arc::new(Unpark(thread::current()))));
    // How often the member's thread has left the runtime or come back: odd while it is away.
    let shared = Arc::new((Mutex::new(executor), AtomicU64::new(0)));
    let (theirs, stand_in) = (shared.clone(), thread::current());
    thread::Builder::new().name("chinwag-member".to_owned()).spawn(move || {
        let (executor, crossings) = &*theirs;
        loop {
            executor.lock().block_on(chore.due());
            crossings.fetch_add(1, Relaxed);
            stand_in.unpark();
            chore.run();
            crossings.fetch_add(1, Relaxed);
        }
    })?;
    let (executor, crossings) = &*shared;
    loop {
        if let Poll::Ready(ended) = Pin::new(&mut member).poll(&mut Context::from_waker(&waker)) {
            return Ok(ended.unwrap_or_else(|error| resume_unwind(error.into_panic())));
        }
        thread::park();
        let before = crossings.load(Relaxed);
        thread::sleep(PATIENCE);
        while before % 2 == 1
            && crossings.load(Relaxed) == before
            && !member.is_finished()
            && let Some(mut executor) = executor.try_lock()
        {
            executor.block_on(async { tokio::time::sleep(PATIENCE).await });
        }
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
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
    struct Stuck(UnboundedSender<()>, mpsc::Receiver<()>);

    impl Chore for Stuck {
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
    fn a_member_goes_on_and_ends_while_its_thread_is_held_up() {
        let ((began, mut begun), (release, released)) = (unbounded_channel(), mpsc::channel());
        let _held_to_the_end = release.clone();
        let member = async move {
            begun.recv().await;
            release.send(()).unwrap();
            begun.recv().await;
            thread::current().id()
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        assert_eq!(
            run(Executor::new(runtime).0, Stuck(began, released), member).unwrap(),
            thread::current().id()
        );
    }
}
