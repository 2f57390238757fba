//! The memory governor, which enforces a node's memory limit.
//!
//! Caches and queues have [fixed shares](crate::MemoryBudget) of the limit, but the memory of compaction,
//! connections and the allocator is only estimated. This module therefore polls the process's resident set
//! size, and shrinks the key cache to compensate. It also decides when the allocator may trade memory for speed.

use std::convert::Infallible;
use std::time::Duration;

use bytesize::ByteSize;
use tokio::time::sleep;

use crate::Node;

/// The assumed maximum growth rate of memory. The poll interval is chosen so that growth at this rate cannot
/// reach the limit between two polls.
const GROWTH_BYTES_PER_MS: u64 = 1 << 20;
const POLL_INTERVAL_MS_MIN: u64 = 20;
const POLL_INTERVAL_MS_MAX: u64 = 1000;
/// The distance below the limit at which memory is reclaimed. It leaves space for growth until the next poll.
const HEADROOM_BYTES: u64 = 32 << 20;
/// The time in which the cache would grow by all the spare memory. Regrowth is slow because memory pressure
/// comes in bursts.
const REGROWTH_MS: u64 = 10_000;
/// The allocator's overhead is forbidden within this distance of the limit. Each thread has such overhead, and the
/// governor can release only that of its own thread.
const OVERHEAD_HEADROOM_BYTES: u64 = 128 << 20;

/// A process whose memory use can be measured and reduced. All sizes are in bytes.
trait MemoryControl {
    /// Returns the resident set size, or `None` if the operating system does not report it.
    fn resident_bytes(&self) -> Option<u64>;
    /// Returns the allocator's free memory to the operating system.
    fn release_memory(&self);
    /// Shrinks the cache by `bytes`. Returns `false` if the cache cannot shrink further.
    fn shrink_cache(&self, bytes: u64) -> bool;
    fn grow_cache(&self, bytes: u64);
    /// Returns true if the node has had no recent request for data.
    fn is_idle(&self) -> bool;
    fn allow_overhead(&self, is_allowed: bool);
}

/// Returns the resident set size of this process in bytes, or `None` on systems other than Linux.
pub fn resident_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let kib = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.split_whitespace().next())?;
    Some(kib.parse::<u64>().ok()? << 10)
}

/// This process, with the node that runs in it.
struct CurrentProcess<'a> {
    node: &'a Node,
    release_memory: fn(),
    allow_overhead: fn(bool),
}

impl MemoryControl for CurrentProcess<'_> {
    fn resident_bytes(&self) -> Option<u64> {
        resident_bytes()
    }

    fn release_memory(&self) {
        (self.release_memory)();
    }

    fn shrink_cache(&self, bytes: u64) -> bool {
        self.node.shrink_cache(bytes)
    }

    fn grow_cache(&self, bytes: u64) {
        self.node.grow_cache(bytes);
    }

    fn is_idle(&self) -> bool {
        self.node.is_idle()
    }

    fn allow_overhead(&self, is_allowed: bool) {
        (self.allow_overhead)(is_allowed);
    }
}

/// Keeps the resident set of the whole process within a limit, by shrinking a node's key cache.
///
/// Within 32 MiB of the limit (an eighth of the limit, if that is less), the governor first releases the
/// allocator's free memory and then shrinks the cache. If the process still exceeds the limit, the governor
/// logs one warning. The governor has no effect on systems other than Linux.
#[derive(Debug)]
pub struct MemoryGovernor {
    release_memory: fn(),
    allow_overhead: fn(bool),
    limit_bytes: u64,
    /// The resident set size, in bytes, above which memory is reclaimed.
    high_watermark: u64,
    /// The resident set size, in bytes, down to which the cache then shrinks, and up to which it grows again.
    low_watermark: u64,
    has_warned: bool,
}

impl MemoryGovernor {
    /// Creates a governor for a limit in bytes, normally [`NodeLimits::memory`](crate::NodeLimits::memory).
    ///
    /// `release_memory` makes the global allocator return its free memory to the operating system. Pass
    /// `|| {}` if the allocator has no such function.
    pub fn new(limit_bytes: u64, release_memory: fn()) -> Self {
        let high_watermark = limit_bytes - HEADROOM_BYTES.min(limit_bytes / 8);
        let low_watermark = high_watermark - limit_bytes / 32;
        Self {
            release_memory,
            allow_overhead: |_| {},
            limit_bytes,
            high_watermark,
            low_watermark,
            has_warned: false,
        }
    }

    /// Lets the governor switch the allocator's optional overhead on and off, by calling `allow_overhead` at each poll.
    ///
    /// Transparent huge pages, and a delay before freed memory is returned, save a busy node CPU time but take memory.
    /// The governor allows them only while the node is not [idle](Node::is_idle) and is at least 128 MiB below the limit.
    #[must_use]
    pub fn with_overhead_control(self, allow_overhead: fn(bool)) -> Self {
        Self { allow_overhead, ..self }
    }

    /// Enforces the limit until the future is dropped, polling every 20 ms to 1 s. Cancel-safe.
    pub async fn enforce(&mut self, node: &Node) -> Infallible {
        let process =
            CurrentProcess { node, release_memory: self.release_memory, allow_overhead: self.allow_overhead };
        loop {
            let interval_ms = self.poll_once(&process).unwrap_or(POLL_INTERVAL_MS_MAX);
            sleep(Duration::from_millis(interval_ms)).await;
        }
    }

    /// Measures the process once, and reclaims memory or grows the cache. Returns the milliseconds until the
    /// next poll, or `None` if the resident set size is unavailable.
    fn poll_once(&mut self, process: &impl MemoryControl) -> Option<u64> {
        let mut resident = process.resident_bytes()?;
        let has_room = resident + OVERHEAD_HEADROOM_BYTES <= self.limit_bytes;
        process.allow_overhead(has_room && !process.is_idle());
        if resident > self.high_watermark {
            process.release_memory();
            resident = process.resident_bytes()?;
            if resident > self.low_watermark
                && !process.shrink_cache(resident - self.low_watermark)
                && resident > self.limit_bytes
            {
                self.warn(resident);
            }
        }
        let interval_ms = (self.high_watermark.saturating_sub(resident) / GROWTH_BYTES_PER_MS)
            .clamp(POLL_INTERVAL_MS_MIN, POLL_INTERVAL_MS_MAX);
        process.grow_cache(self.low_watermark.saturating_sub(resident) / REGROWTH_MS * interval_ms);
        Some(interval_ms)
    }

    fn warn(&mut self, resident: u64) {
        if !std::mem::replace(&mut self.has_warned, true) {
            let resident = ByteSize(resident);
            let limit = ByteSize(self.limit_bytes);
            tracing::warn!(
                hint = "raise --memory or reduce the load",
                "memory usage of {resident} is too high for --memory {limit}, and no more memory can be \
                 released"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const MIB: u64 = 1 << 20;

    /// A fake process whose cache is always full.
    struct FakeProcess {
        cache: Cell<u64>,
        freed: Cell<u64>,
        rest: Cell<u64>,
        is_idle: bool,
        has_overhead: Cell<Option<bool>>,
    }

    impl FakeProcess {
        fn in_mib(cache: u64, freed: u64, rest: u64) -> Self {
            let [cache, freed, rest] = [cache, freed, rest].map(|mib| Cell::new(mib * MIB));
            Self { cache, freed, rest, is_idle: false, has_overhead: Cell::new(None) }
        }

        fn mib(&self) -> [u64; 3] {
            [&self.cache, &self.freed, &self.rest].map(|it| it.get() / MIB)
        }
    }

    impl MemoryControl for FakeProcess {
        fn resident_bytes(&self) -> Option<u64> {
            Some(self.cache.get() + self.freed.get() + self.rest.get())
        }

        fn release_memory(&self) {
            self.freed.set(0);
        }

        fn shrink_cache(&self, bytes: u64) -> bool {
            let released = bytes.min(self.cache.get());
            self.cache.update(|size| size - released);
            self.freed.update(|size| size + released);
            released > 0
        }

        fn grow_cache(&self, bytes: u64) {
            self.cache.update(|size| (size + bytes).min(256 * MIB));
        }

        fn is_idle(&self) -> bool {
            self.is_idle
        }

        fn allow_overhead(&self, is_allowed: bool) {
            self.has_overhead.set(Some(is_allowed));
        }
    }

    #[test]
    fn overhead_needs_load_and_spare_memory() {
        for (is_idle, mib, expected) in [(true, 20, false), (false, 384, true), (false, 385, false)] {
            let model = FakeProcess { is_idle, ..FakeProcess::in_mib(0, 0, mib) };
            MemoryGovernor::new(512 * MIB, || {}).poll_once(&model);
            assert_eq!(model.has_overhead.get(), Some(expected), "{mib} MiB");
        }
    }

    #[test]
    fn free_memory_is_released_before_cache_and_only_under_pressure() {
        for (before, after, pause) in [
            ([256, 100, 24], [256, 100, 24], 100),
            ([256, 100, 120], [256, 100, 120], POLL_INTERVAL_MS_MIN),
            ([256, 100, 174], [256, 0, 174], 50),
            ([256, 100, 264], [200, 56, 264], POLL_INTERVAL_MS_MIN),
        ] {
            let model = FakeProcess::in_mib(before[0], before[1], before[2]);
            let mut limit = MemoryGovernor::new(512 * MIB, || {});
            assert_eq!((limit.poll_once(&model), model.mib(), limit.has_warned), (Some(pause), after, false));
        }
    }

    #[test]
    fn unattainable_limit_warns_and_cache_regrows_slowly() {
        let model = FakeProcess::in_mib(256, 0, 600);
        let mut limit = MemoryGovernor::new(512 * MIB, || {});
        limit.poll_once(&model);
        assert!(!limit.has_warned, "the cache had something to give");
        limit.poll_once(&model);
        assert_eq!((model.mib(), limit.has_warned), ([0, 0, 600], true));

        model.rest.set(64 * MIB);
        let mut waited = 0;
        while model.cache.get() < 256 * MIB && waited < 2 * REGROWTH_MS {
            waited += limit.poll_once(&model).unwrap();
        }
        assert!((REGROWTH_MS / 2..2 * REGROWTH_MS).contains(&waited), "{waited}");
    }
}
