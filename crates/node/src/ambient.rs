//! What all parts of a member run on: its tasks, the sign to stop, time, randomness, what others ask of it, and a way to
//! say that it cannot go on. Refuses to know what runs.

use std::sync::Arc;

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
    failed: mpsc::Sender<Failure>,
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
}

impl Ambient {
    /// Why the member cannot go on is said to `failed`, which need not hold more than the first reason.
    pub(crate) fn new(
        tasks: Tasks,
        clock: Arc<dyn WallClock>,
        clocks: Arc<Clocks>,
        rng: StdRng,
        failed: mpsc::Sender<Failure>,
    ) -> Self {
        Self {
            tasks,
            stop: CancellationToken::new(),
            clocks,
            demand: Arc::default(),
            queues: Arc::default(),
            clock,
            rng: Mutex::new(rng),
            failed,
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
        self.failed.try_send(failure).ok();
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
}

impl Tasks {
    pub(crate) fn new(runtime: Arc<dyn quinn::Runtime>) -> Self {
        Self { runtime, tracker: TaskTracker::new() }
    }

    /// Counted with these, and run by another.
    pub(crate) fn on(&self, runtime: Arc<dyn quinn::Runtime>) -> Self {
        Self { runtime, tracker: self.tracker.clone() }
    }

    /// Starts `task`, which must end soon after the member is told to stop.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(Box::pin(self.tracker.track_future(task)));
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
