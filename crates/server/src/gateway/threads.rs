//! The threads that serve a node's HTTP and Redis connections, including their TLS.

use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use chinwag_node::IdleTimer;
use chinwag_node::runtime::{RuntimeThread, timed_runtime};
use chinwag_protocol::stall::StallDetector;
use tokio::time::sleep;

/// The highest default number of threads.
const DEFAULT_COUNT_MAX: usize = 4;
/// The interval at which a thread returns its free memory to the operating system.
const RELEASE_INTERVAL: Duration = Duration::from_secs(10);

/// The threads of a node's gateway, each with its own tokio runtime. The threads exit when this value is dropped.
#[derive(Debug)]
pub struct GatewayThreads {
    pub(super) threads: Vec<RuntimeThread>,
    /// Watches these threads, and the node's thread.
    pub(super) stalls: Arc<StallDetector>,
}

impl GatewayThreads {
    /// Starts `count` threads, in front of the node whose detector is `node_stalls`. The default is half of the available cores,
    /// and at most 4, but none with one or two cores. Without threads, the node's thread serves the connections. `release_memory` makes the allocator
    /// return the calling thread's free memory.
    ///
    /// # Errors
    /// Returns the operating system's error if a runtime or a thread cannot be created.
    pub fn start(
        count: Option<usize>,
        node_stalls: Arc<StallDetector>,
        release_memory: fn(),
    ) -> io::Result<Self> {
        let stalls = Arc::new(StallDetector::in_front_of(node_stalls));
        let mut threads = Vec::new();
        for _ in 0..count.unwrap_or_else(default_count) {
            let idle_timer = Arc::<IdleTimer>::default();
            let runtime = timed_runtime(&idle_timer)?;
            let stalls = stalls.clone();
            runtime.spawn(async move { stalls.run(|| idle_timer.total()).await });
            runtime.spawn(async move {
                loop {
                    sleep(RELEASE_INTERVAL).await;
                    release_memory();
                }
            });
            threads.push(RuntimeThread::start("chinwag-gateway", runtime)?);
        }
        Ok(Self { threads, stalls })
    }
}

/// Passing requests between threads costs CPU time, which a machine with two cores does not have to spare.
fn default_count() -> usize {
    match thread::available_parallelism().map_or(1, usize::from) {
        ..=2 => 0,
        cores => DEFAULT_COUNT_MAX.min(cores / 2),
    }
}
