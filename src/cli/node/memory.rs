//! Holds a member to its `--memory`. Caches and queues have their shares of it, but nobody counts what merges, connections and the
//! allocator add to them. So the system is asked what the process takes, and the cache of keys makes way for the rest.

use std::convert::Infallible;
use std::time::Duration;

use bytesize::ByteSize;
use chinwag_node::Node;
use tokio::time::sleep;

/// A member is looked at before it can have reached its limit at this pace.
const GROWTH_BYTES_PER_MS: u64 = 1 << 20;
const PAUSE_MS_MIN: u64 = 20;
const PAUSE_MS_MAX: u64 = 1000;
/// So far below the limit memory is short: there is room for what comes until the next look.
const HEADROOM_BYTES: u64 = 32 << 20;
/// A cache grows back slowly, as what it made way for comes in bursts: by all that is to spare in so many milliseconds.
const REGROWTH_MS: u64 = 10_000;

/// A process whose memory can be told and lessened, in bytes.
pub(super) trait Process {
    /// Its resident set; `None` if the system does not say.
    fn resident(&self) -> Option<u64>;
    /// Returns to the system what the allocator has kept of what was freed.
    fn give_back(&self);
    /// False if the cache has nothing to give up.
    fn shrink_cache(&self, bytes: u64) -> bool;
    fn grow_cache(&self, bytes: u64);
}

impl Process for Node {
    fn resident(&self) -> Option<u64> {
        let status = std::fs::read_to_string("/proc/self/status").ok()?;
        let kib = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.split_whitespace().next())?;
        Some(kib.parse::<u64>().ok()? << 10)
    }

    fn give_back(&self) {
        chinwag_allocator::give_back();
    }

    fn shrink_cache(&self, bytes: u64) -> bool {
        self.shrink_cache(bytes)
    }

    fn grow_cache(&self, bytes: u64) {
        self.grow_cache(bytes);
    }
}

/// What a process may take, in bytes.
pub(super) struct Limit {
    bytes: u64,
    /// Above this it gives back.
    high: u64,
    /// Down to this its cache shrinks then, and up to this it grows again.
    low: u64,
    has_warned: bool,
}

impl Limit {
    pub(super) fn new(bytes: u64) -> Self {
        let high = bytes - HEADROOM_BYTES.min(bytes / 8);
        Self { bytes, high, low: high - bytes / 32, has_warned: false }
    }

    /// Holds `process` to it. Cancel-safe.
    pub(super) async fn hold(&mut self, process: &impl Process) -> Infallible {
        loop {
            sleep(Duration::from_millis(self.look(process).unwrap_or(PAUSE_MS_MAX))).await;
        }
    }

    /// Does what is due, and returns the milliseconds until the next look; `None` if nothing can be seen.
    fn look(&mut self, process: &impl Process) -> Option<u64> {
        let mut taken = process.resident()?;
        if taken > self.high {
            process.give_back();
            taken = process.resident()?;
            if taken > self.low && !process.shrink_cache(taken - self.low) && taken > self.bytes {
                self.warn(taken);
            }
        }
        let pause = (self.high.saturating_sub(taken) / GROWTH_BYTES_PER_MS).clamp(PAUSE_MS_MIN, PAUSE_MS_MAX);
        process.grow_cache(self.low.saturating_sub(taken) / REGROWTH_MS * pause);
        Some(pause)
    }

    fn warn(&mut self, taken: u64) {
        if !std::mem::replace(&mut self.has_warned, true) {
            let (taken, limit) = (ByteSize(taken), ByteSize(self.bytes));
            tracing::warn!(
                "this member takes {taken} and can give nothing back: --memory {limit} is too little for its load"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const MIB: u64 = 1 << 20;

    /// Its cache is always full.
    struct Model {
        cache: Cell<u64>,
        freed: Cell<u64>,
        rest: Cell<u64>,
    }

    impl Model {
        fn in_mib(cache: u64, freed: u64, rest: u64) -> Self {
            let [cache, freed, rest] = [cache, freed, rest].map(|it| Cell::new(it * MIB));
            Self { cache, freed, rest }
        }

        fn mib(&self) -> [u64; 3] {
            [&self.cache, &self.freed, &self.rest].map(|it| it.get() / MIB)
        }
    }

    impl Process for Model {
        fn resident(&self) -> Option<u64> {
            Some(self.cache.get() + self.freed.get() + self.rest.get())
        }

        fn give_back(&self) {
            self.freed.set(0);
        }

        fn shrink_cache(&self, bytes: u64) -> bool {
            let given_up = bytes.min(self.cache.get());
            self.cache.update(|it| it - given_up);
            self.freed.update(|it| it + given_up);
            given_up > 0
        }

        fn grow_cache(&self, bytes: u64) {
            self.cache.update(|it| (it + bytes).min(256 * MIB));
        }
    }

    #[test]
    fn what_was_freed_goes_before_the_cache_and_only_when_memory_is_short() {
        for (before, after, pause) in [
            ([256, 100, 24], [256, 100, 24], 100),
            ([256, 100, 120], [256, 100, 120], PAUSE_MS_MIN),
            ([256, 100, 174], [256, 0, 174], 50),
            ([256, 100, 264], [200, 56, 264], PAUSE_MS_MIN),
        ] {
            let (model, mut limit) = (Model::in_mib(before[0], before[1], before[2]), Limit::new(512 * MIB));
            assert_eq!((limit.look(&model), model.mib(), limit.has_warned), (Some(pause), after, false));
        }
    }

    #[test]
    fn a_limit_that_cannot_be_held_is_told_and_the_cache_comes_back_slowly() {
        let (model, mut limit) = (Model::in_mib(256, 0, 600), Limit::new(512 * MIB));
        limit.look(&model);
        assert!(!limit.has_warned, "the cache had something to give");
        limit.look(&model);
        assert_eq!((model.mib(), limit.has_warned), ([0, 0, 600], true));

        model.rest.set(64 * MIB);
        let mut waited = 0;
        while model.cache.get() < 256 * MIB && waited < 2 * REGROWTH_MS {
            waited += limit.look(&model).unwrap();
        }
        assert!((REGROWTH_MS / 2..2 * REGROWTH_MS).contains(&waited), "{waited}");
    }
}
