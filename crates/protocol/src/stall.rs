//! Detects that a server has stalled, as during a pause of its process or virtual machine, and rejects the writes
//! that were waiting meanwhile. The server is a node or a gateway.
//!
//! The client of such a write may have timed out and written again through another server. The **stall rule** covers
//! every write that can replace versions which its client has not seen; [`WriteScope`] decides which writes those are. A
//! server cannot see how long a request has been in a socket, so it rejects all such writes until it has drained its sockets.
//!
//! The rule also covers a single connection that an overloaded server has [left unread](UNREAD_MAX).

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use chinwag_consensus::register::Expectation;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::wire::ErrorResponse;

/// The interval at which the server records that it is running.
const TICK: Duration = Duration::from_millis(250);
/// The server has stalled if a tick is late by more than this.
const DELAY_MAX: Duration = Duration::from_secs(1);
/// The writes that have waited in a connection fall under the stall rule if the server has not read that connection for longer
/// than this.
pub const UNREAD_MAX: Duration = DELAY_MAX;
/// The sockets count as drained once this time has passed since a stall, and the server's thread has been idle.
const DRAIN_MIN: Duration = Duration::from_secs(1);
/// A server whose thread is never idle accepts writes again this long after a stall.
const DRAIN_MAX: Duration = Duration::from_secs(10);

/// The versions that a write can replace. The scope follows from the request alone, whatever the bucket's kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteScope {
    /// The write replaces only versions that its client has seen, and so may arrive at any time.
    Seen,
    /// The write can also replace versions that were written after its client sent it.
    Any,
}

impl WriteScope {
    /// Returns the scope of a put, or of a delete if `value` is `None`. Even in a bucket with siblings, a put without a
    /// context replaces the key's deletes, and so does a delete.
    pub const fn of_put<C>(value: Option<&Bytes>, context: Option<&C>) -> Self {
        if value.is_some() && context.is_some() { Self::Seen } else { Self::Any }
    }

    /// Returns the scope of a write or a delete of a register.
    pub const fn of_register_change(condition: Option<&Expectation>) -> Self {
        if matches!(condition, None | Some(Expectation::Present)) { Self::Any } else { Self::Seen }
    }

    /// Returns the scope of a list of operations on a register. Any other condition than the version can hold again after
    /// newer writes.
    pub const fn of_register_list(condition: Option<&Expectation>) -> Self {
        if matches!(condition, Some(Expectation::Version(_) | Expectation::AnyVersion(_))) {
            Self::Seen
        } else {
            Self::Any
        }
    }
}

/// Watches the threads through which some of a server's requests pass. A stall of any of these threads counts as a stall.
pub struct StallDetector {
    uptime: Box<dyn Fn() -> Duration + Send + Sync>,
    threads: Mutex<Vec<StallState>>,
    rejected_writes: AtomicU64,
    /// The detector of the threads that serve these requests afterwards.
    next: Option<Arc<Self>>,
}

/// All times are uptimes.
#[derive(Debug, Default)]
struct StallState {
    last_tick: Option<Duration>,
    /// The end of the last stall, until the sockets are drained.
    draining_since: Option<Duration>,
    /// The time at which the sockets were last drained.
    drained_at: Duration,
}

impl StallDetector {
    /// Creates a detector, which reports no stall until it is [run](Self::run). `uptime` returns the time since the
    /// server's start, if possible including any suspension of the machine.
    pub fn new(uptime: impl Fn() -> Duration + Send + Sync + 'static) -> Self {
        Self {
            uptime: Box::new(uptime),
            threads: Mutex::default(),
            rejected_writes: AtomicU64::new(0),
            next: None,
        }
    }

    /// Creates a detector for threads that pass requests on to the threads of `next`. A stall of the former does not affect the
    /// other requests of `next`, which still counts all rejected writes.
    pub fn in_front_of(next: Arc<Self>) -> Self {
        let clock = next.clone();
        Self { next: Some(next), ..Self::new(move || (clock.uptime)()) }
    }

    /// Records that the calling thread is running. Each thread calls this method once, and the call never returns.
    /// `idle_time` returns the total time for which the thread has had no work, or zero if that time is not measured.
    pub async fn run(&self, idle_time: impl Fn() -> Duration) {
        let thread = WatchedThread::new(self);
        let mut was_idle = true;
        loop {
            let stall = self.threads.lock()[thread.index].tick((self.uptime)(), was_idle);
            if let Some(stall) = stall {
                tracing::warn!(
                    hint = "check whether the process or its machine was paused, lacks memory or CPU time, or waits for a disk",
                    "this server has stalled for {stall:.1?}; rejecting the waiting writes that could replace newer ones"
                );
            }
            let idle = idle_time();
            sleep(TICK).await;
            was_idle = idle.is_zero() || idle_time() > idle;
        }
    }

    /// Returns true if the server was stalled, or was draining its sockets, at any time in the last `period`.
    pub fn has_stalled_within(&self, period: Duration) -> bool {
        let threads = self.threads.lock();
        let now = (self.uptime)();
        threads.iter().any(|thread| thread.may_have_waited(now, period))
            || self.next.as_ref().is_some_and(|next| next.has_stalled_within(period))
    }

    /// Applies the stall rule to a write that the server received at `received_at`.
    ///
    /// # Errors
    /// Fails with the code `unavailable` if the write may have waited during a stall, and could replace a newer write.
    pub fn check(&self, scope: WriteScope, received_at: Instant) -> Result<(), ErrorResponse> {
        if scope == WriteScope::Seen || !self.has_stalled_within(received_at.elapsed()) {
            return Ok(());
        }
        self.count_rejection();
        Err(ErrorResponse::unavailable(
            "the server has just resumed after a stall, and rejects a write that could replace a newer one",
        )
        .with_hint("retry in a second, or connect to another node"))
    }

    /// Applies the stall rule to a write from a connection that the server has [left unread](UNREAD_MAX).
    ///
    /// # Errors
    /// Fails with the code `overloaded` if the write could replace a newer write.
    pub fn check_unread(&self, scope: WriteScope) -> Result<(), ErrorResponse> {
        if scope == WriteScope::Seen {
            return Ok(());
        }
        self.count_rejection();
        Err(ErrorResponse::overloaded(
            "the server could not read this connection for over a second, and rejects a write that could replace a newer one",
        )
        .with_hint("retry in a second, or send fewer requests at a time"))
    }

    fn count_rejection(&self) {
        self.next.as_deref().unwrap_or(self).rejected_writes.fetch_add(1, Relaxed);
    }

    /// Returns the number of writes that the stall rule has rejected.
    pub fn rejected_writes(&self) -> u64 {
        self.rejected_writes.load(Relaxed)
    }
}

/// A thread's entry in a detector. A thread that has ended does not count as stalled.
struct WatchedThread<'a> {
    detector: &'a StallDetector,
    index: usize,
}

impl<'a> WatchedThread<'a> {
    fn new(detector: &'a StallDetector) -> Self {
        let mut threads = detector.threads.lock();
        threads.push(StallState::default());
        Self { detector, index: threads.len() - 1 }
    }
}

impl Drop for WatchedThread<'_> {
    fn drop(&mut self) {
        let state = &mut self.detector.threads.lock()[self.index];
        state.tick((self.detector.uptime)(), false);
        state.last_tick = None;
    }
}

impl fmt::Debug for StallDetector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StallDetector").field("threads", &self.threads).finish_non_exhaustive()
    }
}

impl StallState {
    /// Records a tick, and returns the duration of the stall that preceded the tick, if any. `was_idle` says whether
    /// the thread has run out of work since the previous tick.
    fn tick(&mut self, now: Duration, was_idle: bool) -> Option<Duration> {
        let stall = self.current_stall(now);
        self.last_tick = Some(now);
        let drain_time = if was_idle { DRAIN_MIN } else { DRAIN_MAX };
        if stall.is_some() {
            self.draining_since = Some(now);
        } else if self.draining_since.take_if(|since| *since + drain_time <= now).is_some() {
            self.drained_at = now;
        }
        stall
    }

    /// Returns true if a request that the server has been handling for `age` may have waited during a stall. After a
    /// stall, a request can run before the overdue tick does.
    fn may_have_waited(&self, now: Duration, age: Duration) -> bool {
        self.current_stall(now).is_some()
            || self.draining_since.is_some()
            || now.saturating_sub(age) < self.drained_at
    }

    fn current_stall(&self, now: Duration) -> Option<Duration> {
        Some(now.saturating_sub(self.last_tick? + TICK)).filter(|&delay| delay > DELAY_MAX)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep_until;

    use super::*;

    const fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    #[tokio::test(start_paused = true)]
    async fn idle_thread_does_not_end_the_stall_of_a_busy_one() {
        let start = Instant::now();
        let detector = StallDetector::new(move || start.elapsed());
        let checks = async {
            tokio::time::advance(seconds(20)).await;
            for (time, is_draining) in [(29, true), (31, false)] {
                sleep_until(start + seconds(time)).await;
                assert_eq!(detector.has_stalled_within(Duration::ZERO), is_draining);
            }
        };
        tokio::select! {
            biased;
            () = detector.run(|| start.elapsed()) => unreachable!(),
            () = detector.run(|| seconds(1)) => unreachable!(),
            () = checks => {}
        }
    }

    #[tokio::test(start_paused = true)]
    async fn stall_affects_only_the_requests_that_pass_through_the_stalled_thread() {
        for is_front_stalled in [true, false] {
            let start = Instant::now();
            let back = Arc::new(StallDetector::new(move || start.elapsed()));
            let front = StallDetector::in_front_of(back.clone());
            let mut stalled = Box::pin(if is_front_stalled { &front } else { &back }.run(|| Duration::ZERO));
            tokio::time::timeout(Duration::ZERO, stalled.as_mut()).await.unwrap_err();
            tokio::time::advance(seconds(2)).await;
            let accepts =
                [&front, &back].map(|detector| detector.check(WriteScope::Any, Instant::now()).is_ok());
            assert_eq!(accepts, [false, is_front_stalled]);
            assert_eq!(back.rejected_writes(), 2 - u64::from(is_front_stalled));
        }
    }

    #[test]
    fn writes_are_rejected_from_a_stall_until_the_sockets_are_drained() {
        for (is_idle, resumes_at) in [(true, 21), (false, 30)] {
            let mut state = StallState::default();
            state.tick(seconds(0), is_idle);
            assert!(!state.may_have_waited(seconds(1), seconds(1)));
            for now in (20..=resumes_at).map(seconds) {
                assert!(state.may_have_waited(now, Duration::ZERO), "{now:?}");
                state.tick(now, is_idle);
            }
            assert!(!state.may_have_waited(seconds(resumes_at), Duration::ZERO));
            assert!(
                state.may_have_waited(seconds(resumes_at), seconds(1)),
                "the write has waited inside the server"
            );
        }
    }
}
