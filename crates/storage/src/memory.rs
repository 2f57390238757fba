//! The rule for reusing an allocation, which the memtable and the key cache share.

/// True if `bytes` should reuse an allocation of `capacity` bytes: it fits, and fills at least a third.
/// Freeing the allocation instead would give the next one memory that has long left the CPU cache.
pub(crate) fn fits(bytes: &[u8], capacity: usize) -> bool {
    (capacity / 3..=capacity).contains(&bytes.len())
}
