//! The production runtime of a node: its threads, its wall clock and its memory limit.
//!
//! This module is the only part of the crate that uses the machine's threads and clocks. It depends on the
//! rest of the crate, and nothing depends on it, so a simulated node stays deterministic.
//!
//! A [`NodeRuntime`] uses four threads:
//!
//! - The *node thread* runs the node's tasks, and appends their writes to the write-ahead log (WAL) between
//!   two batches of tasks.
//! - The *watchdog*, which is the thread that calls [`NodeRuntime::run`], runs the node's tasks while a slow
//!   disk blocks an append.
//! - The *gossip thread* runs the failure detector, so that a backlog of requests cannot delay a probe.
//!   Gossip pauses while the node's tasks do not run at all, so that the peers mark a hung node as down.
//! - The *worker thread* encodes and decodes the pages of keys that the node sends and receives in the background.
//!
//! While the disk is slow, the blocking threads of the node's runtime prefetch data.
//!
//! # Examples
//! ```no_run
//! use std::error::Error;
//! use std::sync::Arc;
//!
//! use chinwag_node::runtime::{MemoryGovernor, NodeRuntime};
//! use chinwag_node::storage::{DiskEngine, DiskOptions};
//! use chinwag_node::{Config, Node};
//! use chinwag_protocol::ClusterSecret;
//!
//! fn serve(config: Config, secret: &ClusterSecret, seed: [u8; 32]) -> Result<(), Box<dyn Error>> {
//!     let runtime = NodeRuntime::new()?;
//!     let engine = Arc::new(DiskEngine::open("data", DiskOptions::default())?);
//!     let mut memory = MemoryGovernor::new(config.limits.memory, || {});
//!     let environment = runtime.environment(engine.clone(), seed);
//!     let node = runtime.block_on(Node::start(config, secret, environment))?;
//!     let shutdown = runtime.run(engine.appender(), async move {
//!         tokio::select! {
//!             failure = node.failure() => eprintln!("{failure}"),
//!             () = node.decommissioned() => {}
//!             never = memory.enforce(&node) => match never {},
//!         }
//!         node.shutdown().await
//!     })?;
//!     Ok(shutdown?)
//! }
//! ```

mod clock;
mod memory;
mod process;
mod watchdog;

use std::net::UdpSocket;
use std::pin::Pin;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};
use std::{io, thread};

use chinwag_protocol::TlsEnvironment;
use chinwag_storage::{Engine, WalAppender};
pub use clock::SystemClock;
use futures_util::future::BoxFuture;
pub use memory::{MemoryGovernor, resident_bytes};
pub use process::{METRICS as PROCESS_METRICS, process_metrics};
use quinn::{AsyncTimer, AsyncUdpSocket, TokioRuntime};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::environment::{Environment, IdleTimer, UdpSockets};
use crate::prefetch::READERS_MAX;

/// Gossip pauses once the node's runtime has run no task for between one and two times this long.
const HANG_TIMEOUT: Duration = Duration::from_secs(2);
/// A reader thread exits after this time without work, and so returns its memory.
const READER_IDLE_TIMEOUT: Duration = Duration::from_millis(200);

/// The threads and tokio runtimes of one node. See the [module documentation](self) for an example.
///
/// Dropping the runtime drops the node's tasks, and tells the gossip thread and the worker thread to exit.
#[derive(Debug)]
pub struct NodeRuntime {
    node: Runtime,
    idle_timer: Arc<IdleTimer>,
    gossip: RuntimeThread,
    worker: RuntimeThread,
}

impl NodeRuntime {
    /// Creates the node's runtime and starts the gossip thread and the worker thread. Call this function outside of any tokio
    /// runtime.
    ///
    /// # Errors
    /// Returns the operating system's error if a runtime or a thread cannot be created.
    pub fn new() -> io::Result<Self> {
        Self::with_hang_timeout(HANG_TIMEOUT)
    }

    fn with_hang_timeout(hang_timeout: Duration) -> io::Result<Self> {
        let idle_timer = Arc::<IdleTimer>::default();
        let node = timed_runtime(&idle_timer)?;
        let gossip =
            RuntimeThread::start("chinwag-gossip", Builder::new_current_thread().enable_all().build()?)?;
        gossip.runtime.spawn(block_while_hung(node.handle().clone(), hang_timeout));
        let worker = RuntimeThread::start("chinwag-worker", Builder::new_current_thread().build()?)?;
        Ok(Self { node, idle_timer, gossip, worker })
    }

    /// Returns the environment of a node on this runtime: UDP sockets, the [`SystemClock`], the system's TLS
    /// and no tracer. `seed` must come from the operating system's random number generator.
    pub fn environment(&self, engine: Arc<dyn Engine>, seed: [u8; 32]) -> Environment {
        Environment {
            sockets: Arc::new(UdpSockets),
            runtime: Arc::new(RuntimeHandle(self.node.handle().clone())),
            gossip_runtime: Arc::new(RuntimeHandle(self.gossip.runtime.clone())),
            worker_runtime: Arc::new(RuntimeHandle(self.worker.runtime.clone())),
            idle_timer: self.idle_timer.clone(),
            clock: Arc::new(SystemClock),
            tls: TlsEnvironment::default(),
            engine,
            seed,
            tracer: None,
            message_tap: None,
            processor: None,
            congestion_control: None,
            scheduling_delay: Environment::OS_SCHEDULING_DELAY,
            process_metrics,
            checks_health: true,
        }
    }

    /// Runs `future` and the node's tasks on the calling thread until `future` completes. Use this function
    /// to start the node.
    ///
    /// # Panics
    /// Panics if called within a tokio runtime.
    pub fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.node.block_on(future)
    }

    /// Runs `main_task` and the node's tasks on a new thread until `main_task` completes, with the calling
    /// thread as the watchdog. `appender` comes from the node's storage engine.
    ///
    /// The node's other threads then exit. This function does not wait for them, because a
    /// stalled disk may block the node thread forever.
    ///
    /// # Errors
    /// Returns the operating system's error if the node thread cannot be started.
    ///
    /// # Panics
    /// Resumes a panic of `main_task`.
    pub fn run<T: Send + 'static>(
        self,
        appender: WalAppender,
        main_task: impl Future<Output = T> + Send + 'static,
    ) -> io::Result<T> {
        watchdog::run(self.node, appender, main_task)
    }
}

/// Creates a runtime for one thread, which records its idle time in `idle_timer`.
///
/// # Errors
/// Returns the operating system's error if the runtime cannot be created.
pub fn timed_runtime(idle_timer: &Arc<IdleTimer>) -> io::Result<Runtime> {
    let [on_park, on_unpark] = [(); 2].map(|()| idle_timer.clone());
    Builder::new_current_thread()
        .enable_all()
        .thread_name("chinwag-reader")
        .max_blocking_threads(READERS_MAX)
        .thread_keep_alive(READER_IDLE_TIMEOUT)
        .on_thread_park(move || on_park.start())
        .on_thread_unpark(move || on_unpark.stop())
        .build()
}

/// A thread that runs the tasks of one tokio runtime. The thread exits when this value is dropped.
#[derive(Debug)]
pub struct RuntimeThread {
    /// The handle with which tasks are spawned on the thread.
    pub runtime: Handle,
    _stop_on_drop: DropGuard,
}

impl RuntimeThread {
    /// Starts a thread called `name` for `runtime`.
    ///
    /// # Errors
    /// Returns the operating system's error if the thread cannot be created.
    pub fn start(name: &str, runtime: Runtime) -> io::Result<Self> {
        let stop = CancellationToken::new();
        let this = Self { runtime: runtime.handle().clone(), _stop_on_drop: stop.clone().drop_guard() };
        thread::Builder::new().name(name.to_owned()).spawn(move || runtime.block_on(stop.cancelled()))?;
        Ok(this)
    }
}

/// Blocks the calling thread, and with it all gossip tasks, whenever the runtime `node` has not run a task
/// within `hang_timeout`. Never returns.
async fn block_while_hung(node: Handle, hang_timeout: Duration) {
    loop {
        let (heartbeat, received) = mpsc::channel();
        node.spawn(async move { heartbeat.send(()) });
        tokio::time::sleep(hang_timeout).await;
        // An error means that the node's runtime was dropped, so nothing is left to wait for.
        received.recv().ok();
    }
}

/// Creates tasks, timers and sockets on one particular tokio runtime.
///
/// [`TokioRuntime`] uses the caller's runtime instead, so it would move the work that a gossip task starts
/// for the node onto the gossip thread.
#[derive(Debug)]
struct RuntimeHandle(Handle);

impl quinn::Runtime for RuntimeHandle {
    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.0.spawn(task);
    }

    fn new_timer(&self, deadline: Instant) -> Pin<Box<dyn AsyncTimer>> {
        let _entered = self.0.enter();
        TokioRuntime.new_timer(deadline)
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let _entered = self.0.enter();
        TokioRuntime.wrap_udp_socket(socket)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::io::IoSliceMut;

    use chinwag_storage::MemoryEngine;
    use quinn::udp::RecvMeta;
    use tokio::sync::oneshot;

    use super::*;

    fn environment(runtime: &NodeRuntime) -> Environment {
        runtime.environment(Arc::new(MemoryEngine::default()), [0; 32])
    }

    #[test]
    fn gossip_receives_datagrams_while_the_node_thread_is_blocked() {
        let runtime = NodeRuntime::with_hang_timeout(Duration::from_secs(3600)).unwrap();
        let Environment { sockets, gossip_runtime, .. } = environment(&runtime);
        runtime.block_on(async {
            let socket = sockets.bind(([127, 0, 0, 1], 0).into(), &*gossip_runtime).unwrap();
            let address = socket.local_addr().unwrap();
            let (sender, received) = mpsc::channel();
            gossip_runtime.spawn(Box::pin(async move {
                let mut buffer = [0; 16];
                let mut buffers = [IoSliceMut::new(&mut buffer)];
                let mut metadata = [RecvMeta::default()];
                poll_fn(|context| socket.poll_recv(context, &mut buffers, &mut metadata)).await.unwrap();
                sender.send(metadata[0].len).unwrap();
            }));
            UdpSocket::bind("127.0.0.1:0").unwrap().send_to(b"ping", address).unwrap();
            // This call blocks the thread, so the node's runtime runs no task and polls no socket.
            assert_eq!(received.recv_timeout(Duration::from_secs(60)), Ok(4));
        });
    }

    #[test]
    fn gossip_pauses_until_a_hung_node_runs_tasks_again() {
        let hang_timeout = Duration::from_millis(1);
        let runtime = NodeRuntime::with_hang_timeout(hang_timeout).unwrap();
        let (sender, received) = mpsc::channel();
        let gossip_task = runtime.gossip.runtime.spawn(async move {
            tokio::time::sleep(10 * hang_timeout).await;
            sender.send(()).unwrap();
        });
        // No thread drives the node's runtime until `block_on`.
        assert_eq!(received.recv_timeout(200 * hang_timeout), Err(mpsc::RecvTimeoutError::Timeout));
        runtime.block_on(gossip_task).unwrap();
    }

    #[test]
    fn task_that_gossip_starts_for_the_node_runs_on_the_node_thread() {
        let runtime = NodeRuntime::new().unwrap();
        let Environment { runtime: node_runtime, gossip_runtime, .. } = environment(&runtime);
        let (sender, thread_id) = oneshot::channel();
        gossip_runtime.spawn(Box::pin(async move {
            node_runtime.spawn(Box::pin(async move { sender.send(thread::current().id()).unwrap() }));
        }));
        assert_eq!(runtime.block_on(thread_id).unwrap(), thread::current().id());
    }
}
