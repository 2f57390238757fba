//! The processor of a simulated node: a single server with a FIFO queue. The service time is fixed, unless the
//! node is slowed down.

use std::ops::Range;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use chinwag_fuzz_net::{PreciseTimer, SimulationSettings, Slowdown};
use chinwag_node::SimulatedProcessor;
use futures_util::future::{Either, select};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The longest time for which the requests of peers pass one request of a client.
const BATCH_TIME_MAX: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(crate) struct Processor {
    /// The service time without a slowdown. It may be zero.
    normal_service_time: Duration,
    /// The longest time for which any processor of the testbed has worked at its normal speed without a pause.
    longest_busy: Arc<Mutex<Duration>>,
    /// The current or last period of work.
    busy: Mutex<Range<Instant>>,
    total_work: Mutex<Duration>,
    speed: Arc<ProcessorSpeed>,
    timer: PreciseTimer,
}

/// The current service time, which the waiting requests observe. A `watch` channel would wake those requests in
/// a random order.
#[derive(Debug)]
struct ProcessorSpeed {
    service_time: Mutex<Duration>,
    changed: Notify,
}

impl Processor {
    pub(crate) fn new(service_time: Duration, longest_busy: Arc<Mutex<Duration>>) -> Self {
        Self {
            normal_service_time: service_time,
            longest_busy,
            busy: Mutex::new(Instant::now()..Instant::now()),
            total_work: Mutex::default(),
            speed: Arc::new(ProcessorSpeed {
                service_time: Mutex::new(service_time),
                changed: Notify::new(),
            }),
            timer: PreciseTimer::simulated(),
        }
    }

    /// Returns the time that all requests so far take at the normal speed.
    pub(crate) fn total_work(&self) -> Duration {
        *self.total_work.lock()
    }

    /// Discards the work that an earlier run of the node has left.
    pub(crate) fn clear_queue(&self) {
        *self.busy.lock() = Instant::now()..Instant::now();
    }

    /// Replaces the slowdown. The new speed also applies to the requests that are already waiting.
    pub(crate) fn set_slowdown(&self, slowdown: Slowdown) {
        let base = if self.normal_service_time.is_zero() && slowdown != Slowdown::NONE {
            SimulationSettings::default().service_time
        } else {
            self.normal_service_time
        };
        let new = base * slowdown.factor();
        let old = std::mem::replace(&mut *self.speed.service_time.lock(), new);
        let mut busy = self.busy.lock();
        *busy = Instant::now()..rescale(busy.end, old, new);
        self.speed.changed.notify_waiters();
    }
}

/// Returns the new end of the work that was to last until `end`, if the service time changes now.
fn rescale(end: Instant, old: Duration, new: Duration) -> Instant {
    let now = Instant::now();
    if old.is_zero() { now } else { now + new.mul_f64((end - now).div_duration_f64(old)) }
}

impl SimulatedProcessor for Processor {
    fn serve(&self) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let mut service_time = *self.speed.service_time.lock();
        let mut busy = self.busy.lock();
        let now = Instant::now();
        if busy.end < now {
            *busy = now..now;
        }
        busy.end += service_time;
        *self.total_work.lock() += self.normal_service_time;
        if service_time == self.normal_service_time {
            let mut longest_busy = self.longest_busy.lock();
            *longest_busy = (busy.end - busy.start).max(*longest_busy);
        }
        let mut end = busy.end;
        let speed = self.speed.clone();
        let timer = self.timer.clone();
        Box::pin(async move {
            while let Either::Right(_) =
                select(pin!(timer.sleep_until(end)), pin!(speed.changed.notified())).await
            {
                let old = std::mem::replace(&mut service_time, *speed.service_time.lock());
                end = rescale(end, old, service_time);
            }
        })
    }

    fn finish_batches<'a>(
        &'a self,
        after_each: &'a (dyn Fn() + Sync),
    ) -> Pin<Box<dyn Future<Output = ()> + Send + 'a>> {
        let limit = Instant::now() + BATCH_TIME_MAX;
        let next_check = move || Some(self.busy.lock().end.min(limit)).filter(|&end| end > Instant::now());
        Box::pin(async move {
            while let Some(end) = next_check() {
                self.timer.sleep_until(end).await;
                after_each();
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use chinwag_fuzz_net::virtual_time_runtime;
    use tokio::time::sleep;

    use super::*;

    async fn micros_for(processor: &Processor, requests: u32) -> u128 {
        let start = Instant::now();
        futures_util::future::join_all((0..requests).map(|_| processor.serve())).await;
        start.elapsed().as_micros()
    }

    #[test]
    fn slowdown_multiplies_the_service_time_or_else_the_default() {
        virtual_time_runtime().block_on(async {
            for (normal_us, slow_us) in [(30, 3000), (0, 400)] {
                let processor = Processor::new(Duration::from_micros(normal_us), Arc::default());
                processor.set_slowdown(Slowdown::new(100).unwrap());
                assert_eq!(micros_for(&processor, 2).await, 2 * slow_us);
                processor.set_slowdown(Slowdown::NONE);
                assert_eq!(micros_for(&processor, 1).await, u128::from(normal_us));
                assert_eq!(*processor.longest_busy.lock(), Duration::from_micros(normal_us));
            }
        });
    }

    #[test]
    fn end_of_a_slowdown_applies_to_waiting_requests() {
        virtual_time_runtime().block_on(async {
            let processor = Processor::new(Duration::from_millis(1), Arc::default());
            processor.set_slowdown(Slowdown::new(100).unwrap());
            // Three of the ten requests are served in the first 300 ms, and the others take 1 ms each.
            let later = async {
                sleep(Duration::from_millis(300)).await;
                processor.set_slowdown(Slowdown::NONE);
                micros_for(&processor, 1).await
            };
            assert_eq!(tokio::join!(biased; micros_for(&processor, 10), later), (307_000, 8000));
        });
    }
}
