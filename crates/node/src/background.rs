//! The background budget: divides the node's thread between requests and background work, such as
//! anti-entropy, streaming, hinted handoff and exports.
//!
//! Background work runs in short steps, one step at a time. The thread serves the waiting requests before
//! each step. The steps together get the share of the thread that requests leave free, less a margin, and at
//! least [`SHARE_MIN`]. CockroachDB paces its backups in a similar way (Sharif, "Rubbing control theory on
//! the Go scheduler", 2022).

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use chinwag_storage::ReadAttempts;
use tokio::sync::Mutex;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until};

use crate::environment::IdleTimer;
use crate::foreground_load::ForegroundLoad;
use crate::prefetch::Prefetcher;

/// The number of keys that one step writes or looks up. Requests wait until a step has ended, so this number
/// determines their tail latency during background work.
pub(crate) const KEYS_PER_STEP: usize = 32;
/// The number of keys that one step reads in order, which takes about as long as [`KEYS_PER_STEP`] writes.
pub(crate) const KEYS_PER_PAGE: usize = 128;
/// The resolution of tokio's timer. A shorter pause is postponed until it has grown to this length.
pub(crate) const TIMER_RESOLUTION: Duration = Duration::from_millis(1);

/// The time after which a step over several keys ends, because the keys have large records.
const STEP_TIME: Duration = Duration::from_micros(500);
/// The share of the thread that background work gets under any load, so that it always finishes.
const SHARE_MIN: f64 = 0.1;
/// Requests are given this multiple of the time that they use. The margin keeps their queues short.
const REQUEST_HEADROOM: f64 = 3.0;
/// The most time that one request is assumed to take. The remaining time outside the steps is then attributed
/// to the network and disk I/O that the steps cause.
const REQUEST_TIME_MAX: Duration = Duration::from_millis(1);
/// The shortest period over which the requests' share of the thread is measured.
const WINDOW: Duration = Duration::from_millis(100);
/// The longest pause after one step. A step seems very long if the process was suspended meanwhile.
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// A sum of durations that any task can read.
#[derive(Debug, Default)]
pub(crate) struct ElapsedTime {
    nanos: AtomicU64,
}

impl ElapsedTime {
    pub(crate) fn add(&self, duration: Duration) {
        self.nanos.fetch_add(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX), Relaxed);
    }

    pub(crate) fn total(&self) -> Duration {
        Duration::from_nanos(self.nanos.load(Relaxed))
    }

    pub(crate) fn total_ms(&self) -> u64 {
        self.nanos.load(Relaxed) / 1_000_000
    }
}

/// The budget that all background work of one node shares. See the [module documentation](self).
#[derive(Debug)]
pub(crate) struct BackgroundBudget {
    /// The time that the steps have taken.
    pub(crate) worked: ElapsedTime,
    /// The time for which a step has waited because the budget was used up.
    pub(crate) throttled: ElapsedTime,
    foreground_load: Arc<ForegroundLoad>,
    idle_timer: Arc<IdleTimer>,
    prefetcher: Arc<Prefetcher>,
    /// Locked while a step waits and runs. The lock is fair, so no task's work can starve that of another.
    pace: Mutex<Pace>,
}

#[derive(Debug)]
struct Pace {
    /// The share of the thread that the steps may take, from [`SHARE_MIN`] to 1.
    share: f64,
    /// The instant from which the next step fits into that share.
    next_step: Instant,
    window_start: ThreadUsage,
}

/// The running totals of the thread's use at one instant.
#[derive(Debug, Clone, Copy)]
struct ThreadUsage {
    at: Instant,
    idle: Duration,
    background: Duration,
    requests: u64,
}

impl ThreadUsage {
    /// Returns the share of the thread that requests have taken since `earlier`.
    fn request_share_since(&self, earlier: &Self) -> f64 {
        let elapsed = self.at - earlier.at;
        let other_time = self.idle - earlier.idle + (self.background - earlier.background);
        let requests = u32::try_from(self.requests - earlier.requests).unwrap_or(u32::MAX);
        elapsed.saturating_sub(other_time).min(REQUEST_TIME_MAX * requests).div_duration_f64(elapsed)
    }
}

impl BackgroundBudget {
    pub(crate) fn new(
        foreground_load: Arc<ForegroundLoad>,
        idle_timer: Arc<IdleTimer>,
        prefetcher: Arc<Prefetcher>,
    ) -> Self {
        let now = Instant::now();
        let window_start =
            ThreadUsage { at: now, idle: idle_timer.total(), background: Duration::ZERO, requests: 0 };
        Self {
            worked: ElapsedTime::default(),
            throttled: ElapsedTime::default(),
            foreground_load,
            idle_timer,
            prefetcher,
            pace: Mutex::new(Pace { share: 1.0, next_step: now, window_start }),
        }
    }

    /// Waits until the budget allows another step, and runs `step`, which should take less than a
    /// millisecond.
    ///
    /// Other tasks run before `step`, so `step` must itself check the conditions that they can change. No
    /// task runs between `step` and the return of this function.
    ///
    /// A step that would wait for a slow disk is repeated after a prefetch, so it must follow the rule of
    /// [`ReadAttempts::run`]. Other steps run during the prefetch.
    pub(crate) async fn run<T>(&self, mut step: impl FnMut() -> T) -> T {
        let mut attempts = ReadAttempts::default();
        loop {
            let reads = match self.run_once(|| attempts.run(&mut step)).await {
                Ok(output) => return output,
                Err(reads) => reads,
            };
            self.prefetcher.load(reads).await;
        }
    }

    /// Like [`run`](Self::run), for a step that does not read the store.
    pub(crate) async fn run_once<T>(&self, step: impl FnOnce() -> T) -> T {
        let mut pace = self.pace.lock().await;
        let waiting_since = Instant::now();
        if pace.next_step > waiting_since + TIMER_RESOLUTION {
            sleep_until(pace.next_step).await;
            self.throttled.add(waiting_since.elapsed());
        } else {
            yield_now().await;
        }
        let began = Instant::now();
        let output = step();
        self.charge(&mut pace, began);
        output
    }

    /// Calls `visit` for each of `items`, until a call fails. A step ends after [`KEYS_PER_STEP`] items, or sooner if
    /// the items take long. A call is repeated like the step of [`run`](Self::run).
    pub(crate) async fn try_for_each<T: Sync, E>(
        &self,
        mut items: &[T],
        mut visit: impl FnMut(&T) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut attempts = ReadAttempts::default();
        while !items.is_empty() {
            let step = || {
                let end = Instant::now() + STEP_TIME;
                for item in items.iter().take(KEYS_PER_STEP) {
                    match attempts.run(|| visit(item)) {
                        Ok(visited) => visited?,
                        Err(reads) => return Ok(reads),
                    }
                    items = &items[1..];
                    if Instant::now() >= end {
                        break;
                    }
                }
                Ok(Vec::new())
            };
            let reads = self.run_once(step).await?;
            self.prefetcher.load(reads).await;
        }
        Ok(())
    }

    /// Postpones the next step after one that has run since `began`.
    fn charge(&self, pace: &mut Pace, began: Instant) {
        let now = Instant::now();
        self.worked.add(now - began);
        if now - pace.window_start.at >= WINDOW {
            let usage = ThreadUsage {
                at: now,
                idle: self.idle_timer.total(),
                background: self.worked.total(),
                requests: self.foreground_load.data_requests(),
            };
            pace.share =
                (1.0 - REQUEST_HEADROOM * usage.request_share_since(&pace.window_start)).max(SHARE_MIN);
            pace.window_start = usage;
        }
        // The delay of a late timer is made up for, but a longer unused period is not.
        let start = if began > pace.next_step + 2 * TIMER_RESOLUTION { began } else { pace.next_step };
        pace.next_step = (start + (now - began).div_f64(pace.share)).min(now + PAUSE_MAX);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;
    use futures_util::future::join_all;
    use tokio::time::advance;

    use super::*;

    const STEP: Duration = Duration::from_micros(250);

    fn new_budget(load: Arc<ForegroundLoad>, idle_timer: Arc<IdleTimer>) -> BackgroundBudget {
        BackgroundBudget::new(
            load,
            idle_timer,
            Arc::new(Prefetcher::new(Arc::new(chinwag_storage::MemoryEngine::new()))),
        )
    }

    /// Lets `duration` pass on the paused clock without running other tasks, as work on the thread does.
    fn occupy_thread(duration: Duration) {
        // The clock advances in the first poll.
        pin!(advance(duration)).now_or_never();
    }

    /// Runs steps for 10 s beside `rate` requests per second, each of which takes `cost`. Each step causes
    /// half its duration in I/O. Returns the steps' share of the time.
    async fn background_share(rate: u32, cost: Duration) -> f64 {
        let load = Arc::<ForegroundLoad>::default();
        let idle_timer = Arc::<IdleTimer>::default();
        let budget = new_budget(load.clone(), idle_timer.clone());
        let start = Instant::now();
        let mut served = 0;
        while start.elapsed() < Duration::from_secs(10) {
            idle_timer.start();
            budget
                .run(|| {
                    idle_timer.stop();
                    occupy_thread(STEP);
                })
                .await;
            occupy_thread(STEP / 2);
            let due = (start.elapsed() * rate).as_secs();
            load.record_requests(due - served, Instant::now());
            occupy_thread(cost * u32::try_from(due - served).unwrap());
            served = due;
        }
        budget.worked.total().div_duration_f64(start.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn steps_get_the_time_that_requests_leave_free_and_at_least_the_minimum() {
        let cost = Duration::from_micros(50);
        // With their I/O, the steps can take two thirds of the thread at most.
        for (rate, expected) in [(0, 0.66..0.67), (20, 0.66..0.67), (200, 0.38..0.45), (10_000, 0.10..0.11)] {
            let share = background_share(rate, cost).await;
            assert!(expected.contains(&share), "{share} at {rate} requests per second");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn other_tasks_run_between_concurrent_steps() {
        let budget = Arc::new(new_budget(Arc::default(), Arc::default()));
        let events = Arc::new(parking_lot::Mutex::new(String::new()));
        let steps = (0..4).map(|_| {
            let budget = budget.clone();
            let events = events.clone();
            tokio::spawn(async move {
                let step = || {
                    events.lock().push_str("step ");
                    let events = events.clone();
                    tokio::spawn(async move { events.lock().push_str("request ") })
                };
                budget.run(step).await.await.unwrap();
            })
        });
        join_all(steps).await;
        assert_eq!(*events.lock(), "step request ".repeat(4));
    }

    #[tokio::test(start_paused = true)]
    async fn step_over_several_items_ends_by_count_or_by_time() {
        for (cost, steps) in [(Duration::ZERO, 2), (STEP, KEYS_PER_STEP)] {
            let budget = new_budget(Arc::default(), Arc::default());
            let visit = |&(): &()| {
                occupy_thread(cost);
                Ok::<_, ()>(())
            };
            let mut visiting = pin!(budget.try_for_each(&[(); 2 * KEYS_PER_STEP], visit));
            // The future yields once before each step.
            let polls =
                std::iter::repeat_with(|| tokio::task::unconstrained(visiting.as_mut()).now_or_never());
            assert_eq!(polls.take_while(Option::is_none).count(), steps);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn suspended_step_delays_the_next_one_only_briefly() {
        let load = Arc::<ForegroundLoad>::default();
        let budget = new_budget(load.clone(), Arc::default());
        load.record_requests(1_000_000, Instant::now());
        occupy_thread(Duration::from_secs(600));
        budget.run(|| occupy_thread(Duration::from_secs(60))).await;
        budget.run(|| ()).await;
        assert_eq!((budget.worked.total_ms(), budget.throttled.total()), (60_000, PAUSE_MAX));
    }
}
