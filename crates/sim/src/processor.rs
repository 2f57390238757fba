//! The processor of a simulated node: a single server with a fixed service time and a FIFO queue.

use std::pin::Pin;
use std::time::Duration;

use chinwag_fuzz_net::PreciseTimer;
use chinwag_node::SimulatedProcessor;
use parking_lot::Mutex;
use tokio::time::Instant;

#[derive(Debug)]
pub(crate) struct Processor {
    service_time: Duration,
    busy_until: Mutex<Instant>,
    timer: PreciseTimer,
}

impl Processor {
    pub(crate) fn new(service_time: Duration) -> Self {
        Self { service_time, busy_until: Mutex::new(Instant::now()), timer: PreciseTimer::simulated() }
    }
}

impl SimulatedProcessor for Processor {
    fn serve(&self, requests: u32) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let mut busy_until = self.busy_until.lock();
        *busy_until = Instant::now().max(*busy_until) + self.service_time * requests;
        Box::pin(self.timer.sleep_until(*busy_until))
    }
}
