//! Timers that are finer than tokio's, and the runtime that runs them in virtual time.
//!
//! tokio's paused clock has a resolution of nanoseconds, but tokio's timers fire only at *ticks*, which are a
//! millisecond apart. A precise sleep therefore waits on a tokio timer until the last tick before its
//! deadline, and then joins a queue. Whenever all tasks are idle, the runtime advances the clock to the first
//! deadline in that queue, or else to the next tick, from which tokio advances the clock by itself.
//!
//! Nodes and QUIC keep using tokio's timers, which behave as they do in production.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::{self, Handle, Runtime};
use tokio::sync::oneshot;
use tokio::time::{Instant, advance, sleep_until};

use crate::delay::{DelayLine, DelayedItem, SharedDelayLine};
use crate::link::nanos;

/// The resolution of tokio's timers.
const TICK: Duration = Duration::from_millis(1);

/// The clocks of the runtimes that [`virtual_time_runtime`] has created. Each runtime owns its clock.
static VIRTUAL_CLOCKS: Mutex<Vec<(runtime::Id, Weak<VirtualClock>)>> = Mutex::new(Vec::new());
static WAKEUP_THREAD: SharedDelayLine<Wakeup> = SharedDelayLine::new();

/// Creates a single-threaded runtime whose clock jumps to the next timer whenever all tasks are idle. On
/// this runtime, a [`PreciseTimer`] is exact to the nanosecond.
///
/// # Examples
/// ```
/// use chinwag_fuzz_net::{PreciseTimer, virtual_time_runtime};
/// use tokio::time::{Duration, Instant};
///
/// virtual_time_runtime().block_on(async {
///     let deadline = Instant::now() + Duration::from_micros(50);
///     PreciseTimer::simulated().sleep_until(deadline).await;
///     assert_eq!(Instant::now(), deadline);
/// });
/// ```
#[must_use]
pub fn virtual_time_runtime() -> Runtime {
    let clock = Arc::<VirtualClock>::default();
    let owned = clock.clone();
    let runtime = runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .on_thread_park(move || owned.advance_within_tick())
        .build()
        .expect("a runtime without IO needs nothing from the system");
    clock.first_tick.get_or_init(|| {
        let _context = runtime.enter();
        Instant::now()
    });
    let mut clocks = VIRTUAL_CLOCKS.lock();
    clocks.retain(|(_, clock)| clock.strong_count() > 0);
    clocks.push((runtime.handle().id(), Arc::downgrade(&clock)));
    runtime
}

/// A source of sleeps that are not rounded up to whole milliseconds. Clones are cheap.
#[derive(Debug, Clone)]
pub struct PreciseTimer(TimerKind);

#[derive(Debug, Clone)]
enum TimerKind {
    Virtual(Arc<VirtualClock>),
    Thread(Arc<DelayLine<Wakeup>>),
    Tokio,
}

impl PreciseTimer {
    /// Returns the timer of the current [`virtual_time_runtime`]. On any other runtime, the result uses
    /// tokio's timers, which are coarser but just as deterministic on a paused clock.
    ///
    /// # Panics
    /// Panics if called outside a tokio runtime.
    #[must_use]
    pub fn simulated() -> Self {
        Self(VirtualClock::current().map_or(TimerKind::Tokio, TimerKind::Virtual))
    }

    /// Like [`simulated`](Self::simulated), for code that may also run in real time. A thread then ends the
    /// sleeps, as precisely as the operating system allows.
    ///
    /// # Panics
    /// Panics if called outside a tokio runtime.
    #[must_use]
    pub fn current() -> Self {
        let in_real_time = || WAKEUP_THREAD.get_or_start().map_or(TimerKind::Tokio, TimerKind::Thread);
        Self(VirtualClock::current().map_or_else(in_real_time, TimerKind::Virtual))
    }

    /// Waits until `deadline`. The future is ready at once if the deadline has passed.
    pub fn sleep_until(&self, deadline: Instant) -> impl Future<Output = ()> + Send + Sync + use<> {
        let kind = self.0.clone();
        async move {
            match kind {
                _ if Instant::now() >= deadline => {}
                TimerKind::Virtual(clock) => clock.sleep_until(deadline).await,
                TimerKind::Thread(thread) => {
                    let (sender, woken) = oneshot::channel();
                    match thread.push(deadline, Wakeup(sender)) {
                        Ok(()) => drop(woken.await),
                        Err(_queue_is_full) => sleep_until(deadline).await,
                    }
                }
                TimerKind::Tokio => sleep_until(deadline).await,
            }
        }
    }
}

/// Ends one sleep.
#[derive(Debug)]
struct Wakeup(oneshot::Sender<()>);

impl DelayedItem for Wakeup {
    fn bytes(&self) -> usize {
        size_of::<Self>()
    }

    fn release(self) {
        // The sleep may have been cancelled.
        self.0.send(()).ok();
    }
}

/// The sleeps of one runtime that end before the next tick.
#[derive(Debug, Default)]
struct VirtualClock {
    first_tick: OnceLock<Instant>,
    sleeps: Mutex<BTreeMap<Instant, Vec<Wakeup>>>,
}

impl VirtualClock {
    fn current() -> Option<Arc<Self>> {
        let current = Handle::current().id();
        VIRTUAL_CLOCKS.lock().iter().find(|(id, _)| *id == current)?.1.upgrade()
    }

    /// Returns the last tick that is not after `time`.
    fn last_tick(&self, time: Instant) -> Instant {
        let first = *self.first_tick.get().expect("the first tick is set before the runtime runs");
        time - Duration::from_nanos(nanos(time - first) % nanos(TICK))
    }

    async fn sleep_until(&self, deadline: Instant) {
        let tick = self.last_tick(deadline);
        if Instant::now() < tick {
            sleep_until(tick).await;
        }
        if Instant::now() < deadline {
            let (sender, woken) = oneshot::channel();
            self.sleeps.lock().entry(deadline).or_default().push(Wakeup(sender));
            woken.await.ok();
        }
    }

    /// Advances the clock to the first deadline, or to the next tick. tokio advances the clock by whole
    /// milliseconds, so it would miss its own ticks if it started between two of them.
    fn advance_within_tick(&self) {
        let now = Instant::now();
        let tick = self.last_tick(now);
        let next_tick = || (now > tick).then(|| (tick + TICK, Vec::new()));
        let Some((target, wakeups)) = self.sleeps.lock().pop_first().or_else(next_tick) else { return };
        // The first poll moves the clock and yields. The yield keeps tokio from advancing the clock further
        // before this function is called again.
        let _pending = pin!(advance(target - now)).poll(&mut Context::from_waker(Waker::noop()));
        wakeups.into_iter().for_each(Wakeup::release);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tokio::task::JoinSet;

    use super::*;

    /// Sleeps for each duration in turn: precisely, on a tokio timer, or precisely with a cancellation.
    async fn check_sleeps(start: Instant, sleeps: Vec<(u8, u64)>) {
        let timer = PreciseTimer::simulated();
        for (kind, duration_ns) in sleeps {
            let mut deadline = Instant::now() + Duration::from_nanos(duration_ns);
            match kind {
                0 => timer.sleep_until(deadline).await,
                1 => {
                    sleep_until(deadline).await;
                    deadline =
                        start + Duration::from_nanos(nanos(deadline - start).next_multiple_of(nanos(TICK)));
                }
                _ => tokio::select! {
                    biased;
                    () = timer.sleep_until(deadline + TICK / 10) => panic!("the later sleep ended first"),
                    () = timer.sleep_until(deadline) => {}
                },
            }
            assert_eq!(start.elapsed(), deadline - start, "kind {kind}");
        }
    }

    proptest! {
        #[test]
        fn precise_sleeps_are_exact_and_tokio_timers_keep_their_ticks(
            tasks in prop::collection::vec(prop::collection::vec((0..3_u8, 0..3_000_000_u64), 1..9), 1..6),
        ) {
            virtual_time_runtime().block_on(async {
                let start = Instant::now();
                tasks.into_iter().map(|sleeps| check_sleeps(start, sleeps)).collect::<JoinSet<_>>().join_all().await;
            });
        }
    }

    #[tokio::test]
    async fn sleep_in_real_time_does_not_end_early() {
        let deadline = Instant::now() + Duration::from_micros(1500);
        PreciseTimer::current().sleep_until(deadline).await;
        assert!(Instant::now() >= deadline);
    }
}
