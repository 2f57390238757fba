//! Threads for simulations. A simulation creates its own tokio runtime, so it cannot run on a thread of the
//! command's runtime.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

/// Runs `work` on a new thread, blocks until it finishes, and propagates its panic.
pub(crate) fn run_outside_runtime<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    let joined = std::thread::scope(|scope| scope.spawn(work).join());
    joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Calls `work` for each of `numbers`, with one thread per CPU core. Returns the results in the order of
/// `numbers`.
pub(crate) fn parallel_map<T: Send>(numbers: RangeInclusive<u64>, work: impl Fn(u64) -> T + Sync) -> Vec<T> {
    let next = AtomicU64::new(*numbers.start());
    let results: Mutex<Vec<(u64, T)>> = Mutex::default();
    let worker = || loop {
        let number = next.fetch_add(1, Ordering::Relaxed);
        if !numbers.contains(&number) {
            return;
        }
        let result = work(number);
        results.lock().push((number, result));
    };
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    std::thread::scope(|scope| {
        for _ in 0..cores {
            scope.spawn(worker);
        }
    });
    let mut results = results.into_inner();
    results.sort_by_key(|(number, _)| *number);
    results.into_iter().map(|(_, result)| result).collect()
}
