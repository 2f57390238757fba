//! The processor of a simulated node: a single server with a fixed service time and a FIFO queue.

use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use chinwag_fuzz_net::PreciseTimer;
use chinwag_node::SimulatedProcessor;
use parking_lot::Mutex;
use tokio::time::Instant;

#[derive(Debug)]
pub(crate) struct Processor {
    service_time: Duration,
    /// The longest time for which any processor of the testbed has worked without a pause.
    longest_busy: Arc<Mutex<Duration>>,
    /// The current or last period of work.
    busy: Mutex<Range<Instant>>,
    timer: PreciseTimer,
}

impl Processor {
    pub(crate) fn new(service_time: Duration, longest_busy: Arc<Mutex<Duration>>) -> Self {
        Self {
            service_time,
            longest_busy,
            busy: Mutex::new(Instant::now()..Instant::now()),
            timer: PreciseTimer::simulated(),
        }
    }
}

impl SimulatedProcessor for Processor {
    fn serve(&self, requests: u32) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let mut busy = self.busy.lock();
        let now = Instant::now();
        if busy.end < now {
            *busy = now..now;
        }
        busy.end += self.service_time * requests;
        let mut longest_busy = self.longest_busy.lock();
        *longest_busy = (busy.end - busy.start).max(*longest_busy);
        Box::pin(self.timer.sleep_until(busy.end))
    }
}
