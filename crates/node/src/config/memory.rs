//! The division of a node's memory limit among its caches and buffers.

/// The memory that a node needs whatever its limit: code, stacks, socket buffers and compaction.
const FIXED_BYTES: u64 = 32 << 20;

/// The shares of [`NodeLimits::memory`](super::NodeLimits::memory), in bytes.
///
/// `requests` and `replication` are nearly empty unless a client or a replica is slow, so only 1/32 of the limit is set
/// aside for them. The memory governor takes the rest, and the memory of `watches`, from the key cache when it is needed.
///
/// The shares leave 32 MiB and 1/32 of the limit for the program, its connections and the allocator. Below a
/// limit of 108 MiB they leave less, so that the key cache stays useful.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryBudget {
    /// The memtables, the write queue and the block cache: 1/4 of the limit. Whoever opens the storage engine
    /// passes this share as [`DiskOptions::memory_bytes`](chinwag_storage::DiskOptions::memory_bytes).
    pub engine: u64,
    /// The recent writes that the Merkle trees remember: 3/16 of the limit.
    pub merkle_history: u64,
    /// The registers in use: 1/16 of the limit.
    pub registers: u64,
    /// The requests in flight and the unsent responses, on all protocols: 1/8 of the limit, but at least 16 MiB.
    pub requests: u64,
    /// The watches that wait for a change: as much as the key cache.
    pub watches: u64,
    /// The requests that still wait for a replica after their clients have the responses: 1/8 of the limit.
    pub replication: u64,
    /// The pages of keys that copies and repairs are encoding, decoding or merging: 1/64 of the limit. Restored pages that
    /// wait for a slow replica may take as much again.
    pub pages: u64,
    /// The key cache: the remainder, but at least 1/8 of the limit.
    pub key_cache: u64,
}

impl MemoryBudget {
    pub(super) fn new(limit: u64) -> Self {
        let engine = limit / 4;
        let merkle_history = limit / 16 * 3;
        let registers = limit / 16;
        let requests = (limit / 8).max(16 << 20);
        let replication = limit / 8;
        let pages = limit / 64;
        let queues = limit / 32;
        let reserve = FIXED_BYTES + limit / 32;
        let remainder = limit.saturating_sub(engine + merkle_history + registers + pages + queues + reserve);
        let key_cache = remainder.max(limit / 8);
        Self {
            engine,
            merkle_history,
            registers,
            requests,
            watches: key_cache,
            replication,
            pages,
            key_cache,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_leave_room_for_the_program() {
        for (limit_mib, unassigned_mib) in [(64, 21), (128, 36), (512, 48), (4096, 160)] {
            let MemoryBudget { engine, merkle_history, registers, pages, key_cache, .. } =
                MemoryBudget::new(limit_mib << 20);
            let assigned = engine + merkle_history + registers + pages + (limit_mib << 20) / 32 + key_cache;
            assert_eq!(limit_mib - (assigned >> 20), unassigned_mib);
        }
    }
}
