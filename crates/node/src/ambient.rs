//! What all parts of a member run on: its tasks, the sign to stop, time, randomness, what others ask of it, and a way to
//! say that it cannot go on. Refuses to know what runs.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures_util::FutureExt;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::clocks::Clocks;
use crate::count::Queues;
use crate::demand::Demand;
use crate::parts::WallClock;

/// Shared by all parts of one member.
#[derive(Debug)]
pub(crate) struct Ambient {
    pub(crate) tasks: Tasks,
    /// Everything ends.
    pub(crate) stop: CancellationToken,
    /// What time it is for all members.
    pub(crate) clocks: Arc<Clocks>,
    pub(crate) demand: Arc<Demand>,
    pub(crate) queues: Arc<Queues>,
    clock: Arc<dyn WallClock>,
    rng: Mutex<StdRng>,
}

/// Why a running member cannot go on. The caller should shut it down and tell the operator.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The cluster does not take this member; the text says why and what to do.
    #[error("{0}")]
    Refused(String),
    /// The disk does not answer or refuses writes.
    #[error("the store failed: {0}")]
    Store(String),
    /// One of the node's tasks panicked, which is a bug. The text is the panic's message.
    #[error("a task panicked: {0}")]
    Panicked(String),
}

impl Ambient {
    pub(crate) fn new(tasks: Tasks, clock: Arc<dyn WallClock>, clocks: Arc<Clocks>, rng: StdRng) -> Self {
        Self {
            tasks,
            stop: CancellationToken::new(),
            clocks,
            demand: Arc::default(),
            queues: Arc::default(),
            clock,
            rng: Mutex::new(rng),
        }
    }

    /// This member's wall time in milliseconds since 1970: by it values expire. What members compare with each other goes by
    /// [`Clocks::now`].
    pub(crate) fn now(&self) -> u64 {
        u64::try_from(self.clock.now().as_millis()).unwrap_or(u64::MAX)
    }

    /// Draws from the member's seeded randomness.
    pub(crate) fn draw<T>(&self, from: impl FnOnce(&mut StdRng) -> T) -> T {
        from(&mut self.rng.lock())
    }

    /// What `work` comes to; `None` if the member stops before.
    pub(crate) async fn unless_stopped<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.stop.cancelled() => None,
            done = work => Some(done),
        }
    }

    /// Says that the member cannot go on. The first reason is the one that is reported.
    pub(crate) fn fail(&self, failure: Failure) {
        self.tasks.failed.try_send(failure).ok();
    }
}

/// The tasks of a member: spawned on the runtime it was handed, and counted until they end; none is aborted. A handle:
/// clones count together.
///
/// The runtime is the one that QUIC's own tasks run on, so that whoever hands it in has the whole member in hand: a
/// simulation can stop all of it for a while, as the machine would.
#[derive(Debug, Clone)]
pub(crate) struct Tasks {
    runtime: Arc<dyn quinn::Runtime>,
    tracker: TaskTracker,
    /// Receives the reason why the node cannot continue. It need not hold more than the first reason.
    failed: mpsc::Sender<Failure>,
}

impl Tasks {
    pub(crate) fn new(runtime: Arc<dyn quinn::Runtime>, failed: mpsc::Sender<Failure>) -> Self {
        Self { runtime, tracker: TaskTracker::new(), failed }
    }

    /// Counted with these, and run by another.
    pub(crate) fn on(&self, runtime: Arc<dyn quinn::Runtime>) -> Self {
        Self { runtime, ..self.clone() }
    }

    /// Starts `task`, which must end soon after the member is told to stop. If the task panics, the node fails.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let failed = self.failed.clone();
        let supervised = AssertUnwindSafe(task).catch_unwind().map(move |outcome| {
            if let Err(panic) = outcome {
                let message = panic.downcast_ref::<String>().map(String::as_str);
                let message = message.or_else(|| panic.downcast_ref::<&str>().copied());
                failed.try_send(Failure::Panicked(message.unwrap_or("no message").to_owned())).ok();
            }
        });
        self.runtime.spawn(Box::pin(self.tracker.track_future(supervised)));
    }

    /// Counts as a task as long as it is held.
    pub(crate) fn token(&self) -> TaskTrackerToken {
        self.tracker.token()
    }

    /// Waits until there is none; forbids none to be started.
    pub(crate) async fn ended(&self) {
        self.tracker.close();
        self.tracker.wait().await;
    }

    /// How many have not ended.
    pub(crate) fn len(&self) -> usize {
        self.tracker.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_task_that_panics_fails_the_node() {
        let (failed, mut failures) = mpsc::channel(1);
        let tasks = Tasks::new(Arc::new(quinn::TokioRuntime), failed);
        tasks.spawn(async {});
        tasks.spawn(async { panic!("task {} is broken", 7) });
        tasks.ended().await;
        assert_eq!(failures.try_recv(), Ok(Failure::Panicked("task 7 is broken".to_owned())));
    }
}
