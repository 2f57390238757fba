//! Enforces a node's `--memory` limit.
//!
//! Caches and queues have fixed shares of the limit, but the memory of compaction, connections and the
//! allocator is not accounted for. This module therefore polls the process's resident set size, and shrinks
//! the key cache to compensate.

use std::convert::Infallible;
use std::time::Duration;

use bytesize::ByteSize;
use chinwag_node::Node;
use tokio::time::sleep;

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

/// A process whose memory use can be measured and reduced. All sizes are in bytes.
pub(super) trait MemoryControl {
    /// Returns the resident set size, or `None` if the operating system does not report it.
    fn resident_bytes(&self) -> Option<u64>;
    /// Returns the allocator's free memory to the operating system.
    fn release_memory(&self);
    /// Shrinks the cache by `bytes`. Returns `false` if the cache cannot shrink further.
    fn shrink_cache(&self, bytes: u64) -> bool;
    fn grow_cache(&self, bytes: u64);
}

impl MemoryControl for Node {
    fn resident_bytes(&self) -> Option<u64> {
        let status = std::fs::read_to_string("/proc/self/status").ok()?;
        let kib = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.split_whitespace().next())?;
        Some(kib.parse::<u64>().ok()? << 10)
    }

    fn release_memory(&self) {
        crate::allocator::release_memory();
    }

    fn shrink_cache(&self, bytes: u64) -> bool {
        self.shrink_cache(bytes)
    }

    fn grow_cache(&self, bytes: u64) {
        self.grow_cache(bytes);
    }
}

/// Keeps a process within a memory limit.
pub(super) struct MemoryGovernor {
    limit_bytes: u64,
    /// The resident set size, in bytes, above which memory is reclaimed.
    high_watermark: u64,
    /// The resident set size, in bytes, down to which the cache then shrinks, and up to which it grows again.
    low_watermark: u64,
    has_warned: bool,
}

impl MemoryGovernor {
    pub(super) fn new(bytes: u64) -> Self {
        let high = bytes - HEADROOM_BYTES.min(bytes / 8);
        Self { limit_bytes: bytes, high_watermark: high, low_watermark: high - bytes / 32, has_warned: false }
    }

    /// Enforces the limit on `process` until the future is dropped. Cancel-safe.
    pub(super) async fn enforce(&mut self, process: &impl MemoryControl) -> Infallible {
        loop {
            sleep(Duration::from_millis(self.poll_once(process).unwrap_or(POLL_INTERVAL_MS_MAX))).await;
        }
    }

    /// Measures the process once, and reclaims memory or grows the cache. Returns the milliseconds until the
    /// next poll, or `None` if the resident set size is unavailable.
    fn poll_once(&mut self, process: &impl MemoryControl) -> Option<u64> {
        let mut resident = process.resident_bytes()?;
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
                "this member takes {resident} and can give nothing back: --memory {limit} is too little for its load"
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
    }

    impl FakeProcess {
        fn in_mib(cache: u64, freed: u64, rest: u64) -> Self {
            let [cache, freed, rest] = [cache, freed, rest].map(|mib| Cell::new(mib * MIB));
            Self { cache, freed, rest }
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
            let mut limit = MemoryGovernor::new(512 * MIB);
            assert_eq!((limit.poll_once(&model), model.mib(), limit.has_warned), (Some(pause), after, false));
        }
    }

    #[test]
    fn unattainable_limit_warns_and_cache_regrows_slowly() {
        let model = FakeProcess::in_mib(256, 0, 600);
        let mut limit = MemoryGovernor::new(512 * MIB);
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
