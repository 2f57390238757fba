//! Timing helpers. They measure this thread's CPU time, because the machine may be shared.

use rustix::time::{ClockId, clock_gettime};

/// Runs `work`, and returns its CPU time in seconds and its result.
pub(crate) fn seconds<T>(work: impl FnOnce() -> T) -> (f64, T) {
    let start = now();
    let result = work();
    (now() - start, result)
}

/// Returns the CPU time per item in nanoseconds. Uses the fastest of many short runs, because interference
/// only slows a run down.
pub(crate) fn nanos_each<T>(items: &[T], mut work: impl FnMut(&T)) -> f64 {
    const RUN: usize = 1 << 14;
    const ROUNDS: usize = 6;
    let runs = (0..ROUNDS).flat_map(|_| items.chunks(RUN));
    let nanos = runs.map(|run| seconds(|| run.iter().for_each(&mut work)).0 * 1e9 / run.len() as f64);
    nanos.fold(f64::MAX, f64::min)
}

fn now() -> f64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 * 1e-9
}
