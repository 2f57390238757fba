//! The simulation's task runtime. It tracks each node's tasks, including QUIC's, so that a whole node can be
//! killed between two packets, or paused. A live testbed uses it too, so that a killed node releases its ports.

mod gate;

use gate::PauseGate;
use parking_lot::Mutex;
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep_until};

/// Runs nodes on tokio's timers and tasks, and tracks which node spawned each task. Clones share this state.
#[derive(Clone, Debug, Default)]
pub struct SimRuntime(Arc<Mutex<BTreeMap<Arc<str>, NodeTasks>>>);

/// The tasks of one node.
#[derive(Debug, Default)]
struct NodeTasks {
    handles: Vec<AbortHandle>,
    /// The number of handles at which those of finished tasks are next pruned.
    prune_at: usize,
    /// Checked before each poll of any of the node's tasks.
    gate: Arc<PauseGate>,
}

/// The quinn runtime of one node.
#[derive(Debug)]
struct NodeRuntime {
    node: Arc<str>,
    runtime: SimRuntime,
}

/// The minimum number of handles that accumulate between prunings.
const PRUNE_MIN: usize = 64;

impl SimRuntime {
    /// Creates a runtime without tasks. Tasks run on the tokio runtime from which they are spawned.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the runtime that `node` passes to quinn and spawns its own tasks on.
    #[must_use]
    pub fn for_node(&self, node: &str) -> Arc<dyn Runtime> {
        Arc::new(NodeRuntime { node: node.into(), runtime: self.clone() })
    }

    /// Suspends all tasks of `node` for `duration`, including tasks spawned during the pause. When the pause
    /// ends, tasks are polled in the order in which they were woken, so overdue timers fire immediately.
    /// Overlapping pauses last until the latest end.
    ///
    /// # Panics
    ///
    /// Panics if called outside a tokio runtime.
    pub fn pause(&self, node: &str, duration: Duration) {
        let gate = Arc::clone(&self.0.lock().entry(node.into()).or_default().gate);
        let until = Instant::now() + duration;
        gate.close(until);
        tokio::spawn(async move {
            sleep_until(until).await;
            gate.open_if_due();
        });
    }

    /// Ends all pauses of `node`, as a crash does.
    pub fn resume(&self, node: &str) {
        if let Some(tasks) = self.0.lock().get(node) {
            tasks.gate.open();
        }
    }

    /// Aborts all tasks spawned for `node` so far. Its endpoints and connections send nothing more, not even
    /// a close frame. The tasks are dropped when tokio next schedules them.
    pub fn kill(&self, node: &str) {
        let killed = self.0.lock().get_mut(node).map(|tasks| std::mem::take(&mut tasks.handles));
        for task in killed.into_iter().flatten() {
            task.abort();
        }
    }

    /// Returns the number of unfinished tasks of each node that has any. At the end of an experiment the map
    /// should be empty; otherwise an endpoint or a connection has leaked.
    #[must_use]
    pub fn tasks_alive(&self) -> BTreeMap<String, usize> {
        let alive = |tasks: &NodeTasks| tasks.handles.iter().filter(|task| !task.is_finished()).count();
        let counts =
            self.0.lock().iter().map(|(node, tasks)| (node.to_string(), alive(tasks))).collect::<Vec<_>>();
        counts.into_iter().filter(|&(_, count)| count > 0).collect()
    }
}

impl NodeTasks {
    /// Adds a task. Prunes the handles of finished tasks whenever the number of handles has doubled.
    fn push(&mut self, task: AbortHandle) {
        if self.handles.len() >= self.prune_at {
            self.handles.retain(|task| !task.is_finished());
            self.prune_at = PRUNE_MIN.max(2 * self.handles.len());
        }
        self.handles.push(task);
    }
}

impl Runtime for NodeRuntime {
    fn new_timer(&self, at: std::time::Instant) -> Pin<Box<dyn AsyncTimer>> {
        Box::pin(sleep_until(at.into()))
    }

    fn spawn(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        let mut nodes = self.runtime.0.lock();
        let tasks = nodes.entry(Arc::clone(&self.node)).or_default();
        let task = tokio::spawn(gate::gated(Arc::clone(&tasks.gate), future));
        tasks.push(task.abort_handle());
    }

    fn wrap_udp_socket(&self, socket: std::net::UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(socket)
    }

    fn now(&self) -> std::time::Instant {
        Instant::now().into_std()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::pending;

    #[tokio::test]
    async fn kill_aborts_only_that_nodes_tasks() {
        let runtime = SimRuntime::new();
        let a = runtime.for_node("a");
        let b = runtime.for_node("b");
        for _ in 0..3 {
            a.spawn(Box::pin(pending()));
        }
        b.spawn(Box::pin(pending()));
        b.spawn(Box::pin(async {}));
        tokio::task::yield_now().await;
        assert_eq!(runtime.tasks_alive(), BTreeMap::from([("a".to_owned(), 3), ("b".to_owned(), 1)]));
        runtime.kill("a");
        runtime.kill("unknown");
        tokio::task::yield_now().await;
        assert_eq!(runtime.tasks_alive(), BTreeMap::from([("b".to_owned(), 1)]));
        a.spawn(Box::pin(pending()));
        assert_eq!(runtime.tasks_alive()["a"], 1, "a new life");
    }

    /// Spawns a task that ticks every 100 ms forever. Returns the recorded tick times in milliseconds.
    fn tick(runtime: &Arc<dyn Runtime>) -> Arc<Mutex<Vec<u128>>> {
        let ticks: Arc<Mutex<Vec<u128>>> = Arc::default();
        let recorded = Arc::clone(&ticks);
        runtime.spawn(Box::pin(async move {
            let start = Instant::now();
            let mut interval = tokio::time::interval(Duration::from_millis(100));
            loop {
                interval.tick().await;
                recorded.lock().push(start.elapsed().as_millis());
            }
        }));
        ticks
    }

    #[tokio::test(start_paused = true)]
    async fn paused_node_runs_overdue_work_after_the_pause() {
        let runtime = SimRuntime::new();
        let a = runtime.for_node("a");
        let b = runtime.for_node("b");
        let paused = tick(&a);
        let other = tick(&b);
        sleep_until(Instant::now() + Duration::from_millis(150)).await;
        runtime.pause("a", Duration::from_millis(250));
        runtime.pause("a", Duration::from_millis(100));
        let late = tick(&a);
        sleep_until(Instant::now() + Duration::from_millis(400)).await;
        assert_eq!(*paused.lock(), [0, 100, 400, 400, 400, 500]);
        assert_eq!(*other.lock(), [0, 100, 200, 300, 400, 500]);
        assert_eq!(late.lock().first(), Some(&0), "a task spawned in a pause begins after it");
        assert_eq!(late.lock().len(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn resume_ends_a_pause_immediately() {
        let runtime = SimRuntime::new();
        let ticks = tick(&runtime.for_node("a"));
        runtime.pause("a", Duration::from_secs(3600));
        sleep_until(Instant::now() + Duration::from_millis(250)).await;
        assert_eq!(ticks.lock().len(), 0);
        runtime.resume("a");
        runtime.resume("unknown");
        tokio::task::yield_now().await;
        assert_eq!(ticks.lock().len(), 1);
    }

    #[tokio::test]
    async fn finished_task_handles_are_pruned() {
        let runtime = SimRuntime::new();
        let node = runtime.for_node("a");
        node.spawn(Box::pin(pending()));
        for _ in 0..10 * PRUNE_MIN {
            node.spawn(Box::pin(async {}));
            tokio::task::yield_now().await;
        }
        assert!(runtime.0.lock()["a"].handles.len() <= PRUNE_MIN + 1);
        assert_eq!(runtime.tasks_alive()["a"], 1);
    }
}
