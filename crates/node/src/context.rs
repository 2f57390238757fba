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

use crate::cluster_time::ClusterTime;
use crate::counters::QueueHighWaterMarks;
use crate::environment::WallClock;
use crate::foreground_load::ForegroundLoad;

/// Shared by all parts of one member.
#[derive(Debug)]
pub(crate) struct NodeContext {
    pub(crate) tasks: TaskGroup,
    /// Everything ends.
    pub(crate) stop: CancellationToken,
    /// What time it is for all members.
    pub(crate) cluster_time: Arc<ClusterTime>,
    pub(crate) foreground_load: Arc<ForegroundLoad>,
    pub(crate) queues: Arc<QueueHighWaterMarks>,
    wall_clock: Arc<dyn WallClock>,
    rng: Mutex<StdRng>,
}

/// Why a running member cannot go on. The caller should shut it down and tell the operator.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NodeFailure {
    /// The cluster does not take this member; the text says why and what to do.
    #[error("{0}")]
    Rejected(String),
    /// The disk does not answer or refuses writes.
    #[error("the store failed: {0}")]
    Store(String),
    /// One of the node's tasks panicked, which is a bug. The text is the panic's message.
    #[error("a task panicked: {0}")]
    Panicked(String),
}

impl NodeContext {
    pub(crate) fn new(
        tasks: TaskGroup,
        wall_clock: Arc<dyn WallClock>,
        cluster_time: Arc<ClusterTime>,
        rng: StdRng,
    ) -> Self {
        Self {
            tasks,
            stop: CancellationToken::new(),
            cluster_time,
            foreground_load: Arc::default(),
            queues: Arc::default(),
            wall_clock,
            rng: Mutex::new(rng),
        }
    }

    /// This member's wall time in milliseconds since 1970: by it values expire. What members compare with each other goes by
    /// [`ClusterTime::now_ms`].
    pub(crate) fn now_ms(&self) -> u64 {
        u64::try_from(self.wall_clock.now().as_millis()).unwrap_or(u64::MAX)
    }

    /// Draws from the member's seeded randomness.
    pub(crate) fn with_rng<T>(&self, generate: impl FnOnce(&mut StdRng) -> T) -> T {
        generate(&mut self.rng.lock())
    }

    /// What `work` comes to; `None` if the member stops before.
    pub(crate) async fn run_until_cancelled<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.stop.cancelled() => None,
            output = work => Some(output),
        }
    }

    /// Says that the member cannot go on. The first reason is the one that is reported.
    pub(crate) fn fail(&self, failure: NodeFailure) {
        self.tasks.failure_sender.try_send(failure).ok();
    }
}

/// The tasks of a member: spawned on the runtime it was handed, and counted until they end; none is aborted. A handle:
/// clones count together.
///
/// The runtime is the one that QUIC's own tasks run on, so that whoever hands it in has the whole member in hand: a
/// simulation can stop all of it for a while, as the machine would.
#[derive(Debug, Clone)]
pub(crate) struct TaskGroup {
    runtime: Arc<dyn quinn::Runtime>,
    tracker: TaskTracker,
    /// Receives the reason why the node cannot continue. It need not hold more than the first reason.
    failure_sender: mpsc::Sender<NodeFailure>,
}

impl TaskGroup {
    pub(crate) fn new(runtime: Arc<dyn quinn::Runtime>, failure_sender: mpsc::Sender<NodeFailure>) -> Self {
        Self { runtime, tracker: TaskTracker::new(), failure_sender }
    }

    /// Counted with these, and run by another.
    pub(crate) fn with_runtime(&self, runtime: Arc<dyn quinn::Runtime>) -> Self {
        Self { runtime, ..self.clone() }
    }

    /// Starts `task`, which must end soon after the member is told to stop. If the task panics, the node fails.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let failure_sender = self.failure_sender.clone();
        let supervised = AssertUnwindSafe(task).catch_unwind().map(move |outcome| {
            if let Err(panic) = outcome {
                let message = panic.downcast_ref::<String>().map(String::as_str);
                let message = message.or_else(|| panic.downcast_ref::<&str>().copied());
                failure_sender
                    .try_send(NodeFailure::Panicked(message.unwrap_or("no message").to_owned()))
                    .ok();
            }
        });
        self.runtime.spawn(Box::pin(self.tracker.track_future(supervised)));
    }

    /// Counts as a task as long as it is held.
    pub(crate) fn token(&self) -> TaskTrackerToken {
        self.tracker.token()
    }

    /// Waits until there is none; forbids none to be started.
    pub(crate) async fn wait(&self) {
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
        let (failure_sender, mut failures) = mpsc::channel(1);
        let tasks = TaskGroup::new(Arc::new(quinn::TokioRuntime), failure_sender);
        tasks.spawn(async {});
        tasks.spawn(async { panic!("task {} is broken", 7) });
        tasks.wait().await;
        assert_eq!(failures.try_recv(), Ok(NodeFailure::Panicked("task 7 is broken".to_owned())));
    }
}
