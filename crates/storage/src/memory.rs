//! Helpers that reduce CPU cache misses. They affect only performance.

use smallvec::SmallVec;
use std::hint::black_box;

/// The size of a CPU cache line.
const CACHE_LINE_BYTES: usize = 64;
/// Beyond this many bytes, the hardware prefetcher follows a sequential read by itself.
const PREFETCHED_BYTES_MAX: usize = 8 * CACHE_LINE_BYTES;

/// True if `bytes` should reuse an allocation of `capacity` bytes: it fits, and fills at least a third.
/// Freeing the allocation instead would give the next one memory that has long left the CPU cache.
pub(crate) fn fits(bytes: &[u8], capacity: usize) -> bool {
    (capacity / 3..=capacity).contains(&bytes.len())
}

/// Loads the start of each slice into the CPU cache. In this tight loop the cache misses overlap, whereas the
/// work that follows would take them one after another.
pub(crate) fn prefetch<'a>(slices: impl Iterator<Item = &'a [u8]>) {
    let found: SmallVec<[&[u8]; 64]> = slices.collect();
    for bytes in found {
        let lines = bytes[..bytes.len().min(PREFETCHED_BYTES_MAX)].iter().step_by(CACHE_LINE_BYTES);
        black_box(lines.fold(0, |combined, byte| combined | byte));
    }
}
