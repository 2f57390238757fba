//! The node context: task spawning, cancellation, time, randomness, load tracking and fatal error reporting,
//! shared by all components of a node.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use chinwag_protocol::stall::StallDetector;
use chinwag_safety::without_rule;
use chinwag_storage::Engine;
use futures_util::FutureExt;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::background::BackgroundBudget;
use crate::cluster_time::ClusterTime;
use crate::counters::QueueHighWaterMarks;
use crate::environment::{IdleTimer, WallClock};
use crate::foreground_load::ForegroundLoad;
use crate::prefetch::Prefetcher;

/// The longest wait of a replica's read or write, whose deadline the replica does not know. Clients are rejected before
/// the node's backlog exceeds this time, because a replica request belongs to work that has already begun.
pub(crate) const BACKLOG_MAX: Duration = Duration::from_secs(2);

/// The runtime services that all components of one node share.
#[derive(Debug)]
pub(crate) struct NodeContext {
    pub(crate) tasks: TaskGroup,
    /// Cancelled when the node stops. Every task must then exit.
    pub(crate) stop: CancellationToken,
    /// The time that the nodes of the cluster have agreed on.
    pub(crate) cluster_time: Arc<ClusterTime>,
    pub(crate) foreground_load: Arc<ForegroundLoad>,
    /// Runs every step of background work.
    pub(crate) background: BackgroundBudget,
    pub(crate) prefetcher: Arc<Prefetcher>,
    pub(crate) stalls: Arc<StallDetector>,
    pub(crate) queues: Arc<QueueHighWaterMarks>,
    /// See [`Environment::scheduling_delay`](crate::Environment::scheduling_delay).
    pub(crate) scheduling_delay: Duration,
    wall_clock: Arc<dyn WallClock>,
    rng: Mutex<StdRng>,
}

/// A fatal error of a running node. The caller should shut the node down and report the error to the
/// operator.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NodeFailure {
    /// The cluster rejected this node.
    #[error("{reason}")]
    Rejected {
        /// A description of the conflict between this node and the cluster.
        reason: String,
        /// A suggested remedy.
        hint: Option<String>,
    },
    /// The disk has stalled or fails writes.
    #[error("storage failure: {0}")]
    Store(String),
    /// One of the node's tasks panicked, which is a bug. The text is the panic's message.
    #[error("a task panicked: {0}")]
    Panicked(String),
}

impl NodeFailure {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        match self {
            Self::Rejected { hint, .. } => hint.clone(),
            Self::Store(_) | Self::Panicked(_) => None,
        }
    }
}

impl NodeContext {
    pub(crate) fn new(
        tasks: TaskGroup,
        wall_clock: Arc<dyn WallClock>,
        cluster_time: Arc<ClusterTime>,
        idle_timer: Arc<IdleTimer>,
        engine: Arc<dyn Engine>,
        scheduling_delay: Duration,
        rng: StdRng,
    ) -> Self {
        let foreground_load = Arc::<ForegroundLoad>::default();
        let prefetcher = Arc::new(Prefetcher::new(engine));
        let clock = cluster_time.clone();
        Self {
            tasks,
            stop: CancellationToken::new(),
            stalls: Arc::new(StallDetector::new(move || clock.uptime())),
            cluster_time,
            background: BackgroundBudget::new(foreground_load.clone(), idle_timer, prefetcher.clone()),
            prefetcher,
            foreground_load,
            queues: Arc::default(),
            scheduling_delay,
            wall_clock,
            rng: Mutex::new(rng),
        }
    }

    /// Returns this node's wall clock time in milliseconds since the Unix epoch, for certificates and event logs.
    /// Every decision about stored data uses [`ClusterTime`] instead.
    pub(crate) fn wall_ms(&self) -> u64 {
        u64::try_from(self.wall_clock.now().as_millis()).unwrap_or(u64::MAX)
    }

    /// Calls `generate` with the node's seeded random number generator.
    pub(crate) fn with_rng<T>(&self, generate: impl FnOnce(&mut StdRng) -> T) -> T {
        generate(&mut self.rng.lock())
    }

    /// Runs `work` and returns its output, or `None` if the node stops first.
    pub(crate) async fn run_until_cancelled<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.stop.cancelled() => None,
            output = work => Some(output),
        }
    }

    /// Reports a fatal error. Only the first error reaches the node's owner.
    pub(crate) fn fail(&self, failure: NodeFailure) {
        self.tasks.failure_sender.try_send(failure).ok();
    }
}

/// A group of a node's tasks. The tasks run on the runtime that the caller supplied and are tracked until
/// they finish; none is ever aborted. Clones share one tracker.
///
/// QUIC's own tasks run on the same runtime, so the runtime's owner controls the whole node. A simulation
/// uses this to pause all of the node's tasks at once.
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

    /// Returns a handle to this group that spawns its tasks on `runtime`.
    pub(crate) fn with_runtime(&self, runtime: Arc<dyn quinn::Runtime>) -> Self {
        Self { runtime, ..self.clone() }
    }

    /// Spawns `task`, which must finish soon after the node is told to stop. If the task panics, the node
    /// fails.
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

    /// Returns a token that counts as a running task until it is dropped.
    pub(crate) fn token(&self) -> TaskTrackerToken {
        self.tracker.token()
    }

    /// Waits until all tasks have finished. New tasks can still be spawned.
    pub(crate) async fn wait(&self) {
        self.tracker.close();
        self.tracker.wait().await;
    }

    /// Waits until neither this group nor `other` has a task, although each may spawn tasks in the other.
    pub(crate) async fn wait_together_with(&self, other: &Self) {
        while self.len() + other.len() > 0 {
            tokio::join!(self.wait(), other.wait());
            without_rule!(StopAwaitsSpawnedTasks, return);
        }
    }

    /// Returns the number of running tasks.
    pub(crate) fn len(&self) -> usize {
        self.tracker.len()
    }
}

#[cfg(test)]
mod tests {
    use chinwag_safety::SafetyRule;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stopping_waits_for_a_task_that_the_last_request_spawns() {
        let tasks_after_stop = async || {
            let [background, requests] =
                [(); 2].map(|()| TaskGroup::new(Arc::new(quinn::TokioRuntime), mpsc::channel(1).0));
            let read_repairs = background.clone();
            requests.spawn(async move { read_repairs.spawn(sleep(Duration::from_secs(1))) });
            background.wait_together_with(&requests).await;
            background.len()
        };
        assert_eq!(tasks_after_stop().await, 0);
        let _disabled = SafetyRule::StopAwaitsSpawnedTasks.disable();
        assert_eq!(tasks_after_stop().await, 1);
    }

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
