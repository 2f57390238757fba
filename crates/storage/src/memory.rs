//! Owns what spares the processor a wait for memory. Refuses to change any outcome.

use smallvec::SmallVec;
use std::hint::black_box;

/// What the processor fetches at a time.
const CACHE_LINE_BYTES: usize = 64;
/// Whoever reads more than this in a row is followed by the processor itself.
const PREFETCHED_BYTES_MAX: usize = 8 * CACHE_LINE_BYTES;

/// Whether bytes are to take the place of others that had so much room. Freeing that would hand the next allocation memory which has
/// long left the processor's cache.
pub(crate) fn fits(bytes: &[u8], capacity: usize) -> bool {
    (capacity / 3..=capacity).contains(&bytes.len())
}

/// Brings the beginnings of these into the processor's cache. In a short loop it waits for many at once, where the work that follows
/// would wait for one after the other.
pub(crate) fn prefetch<'a>(slices: impl Iterator<Item = &'a [u8]>) {
    let found: SmallVec<[&[u8]; 64]> = slices.collect();
    for bytes in found {
        let lines = bytes[..bytes.len().min(PREFETCHED_BYTES_MAX)].iter().step_by(CACHE_LINE_BYTES);
        black_box(lines.fold(0, |combined, byte| combined | byte));
    }
}
