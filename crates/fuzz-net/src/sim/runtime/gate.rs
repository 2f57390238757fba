//! The pause gate: suspends the tasks of one node, and wakes them when the pause ends. The gate has no timer;
//! the caller opens it.

use parking_lot::Mutex;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Poll, Waker};
use tokio::time::Instant;

/// Blocks the tasks of a node while the node is paused.
#[derive(Debug, Default)]
pub(super) struct PauseGate {
    /// True while the gate is closed. Tasks check only this flag while the gate is open.
    closed: AtomicBool,
    state: Mutex<GateState>,
}

#[derive(Debug, Default)]
struct GateState {
    /// The end of the pause, or `None` while the gate is open.
    until: Option<Instant>,
    /// The tasks that were woken during the pause, in wake order.
    waiting: Vec<Waker>,
}

/// Wraps `task` so that it is polled only while `gate` is open.
pub(super) fn gated(
    gate: Arc<PauseGate>,
    mut task: Pin<Box<dyn Future<Output = ()> + Send>>,
) -> impl Future<Output = ()> + Send {
    poll_fn(
        move |cx| if gate.register_if_closed(cx.waker()) { Poll::Pending } else { task.as_mut().poll(cx) },
    )
}

impl PauseGate {
    /// Closes the gate until `until`, or extends the current pause.
    pub(super) fn close(&self, until: Instant) {
        let mut state = self.state.lock();
        state.until = state.until.max(Some(until));
        self.closed.store(true, Relaxed);
    }

    pub(super) fn open(&self) {
        let waiting = {
            let mut state = self.state.lock();
            self.closed.store(false, Relaxed);
            state.until = None;
            std::mem::take(&mut state.waiting)
        };
        waiting.into_iter().for_each(Waker::wake);
    }

    /// Opens the gate unless the pause has been extended beyond now.
    pub(super) fn open_if_due(&self) {
        let until = self.state.lock().until;
        if until.is_some_and(|until| until <= Instant::now()) {
            self.open();
        }
    }

    /// Returns true if the gate is closed, and then registers `task` to be woken when the gate opens.
    fn register_if_closed(&self, task: &Waker) -> bool {
        if !self.closed.load(Relaxed) {
            return false;
        }
        let mut state = self.state.lock();
        let closed = state.until.is_some();
        if closed && !state.waiting.iter().any(|waiting| waiting.will_wake(task)) {
            state.waiting.push(task.clone());
        }
        closed
    }
}
