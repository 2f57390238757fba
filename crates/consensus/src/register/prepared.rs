//! A cache of the ballots that acceptors have promised in advance, for the registers that a proposer wrote
//! most recently. With a cached ballot, the next write skips the prepare phase. Evicting an entry is safe,
//! and costs that write one more round trip.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::RegisterState;
use crate::Ballot;

/// The memory overhead of an entry besides its key and state, in bytes.
const ENTRY_BYTES: usize = 160;

/// A ballot that a majority has promised, and the register state on which its proposal must build. The ballot
/// may be used for only one proposal.
#[derive(Debug)]
pub(super) struct PreparedBallot {
    pub(super) ballot: Ballot,
    pub(super) state: Arc<RegisterState>,
}

/// A cache that approximates least-recently-used eviction with two maps. New entries go into `young`. When
/// `young` exceeds half of the memory limit, the entries in `old` are dropped and `young` becomes `old`.
#[derive(Debug)]
pub(super) struct PreparedBallots<K> {
    young: BTreeMap<K, PreparedBallot>,
    old: BTreeMap<K, PreparedBallot>,
    young_bytes: usize,
    bytes_max: usize,
}

impl<K: Ord + AsRef<[u8]>> PreparedBallots<K> {
    pub(super) const fn new(bytes_max: usize) -> Self {
        Self { young: BTreeMap::new(), old: BTreeMap::new(), young_bytes: 0, bytes_max }
    }

    /// Inserts a ballot. The cache must not already have one for `key`.
    pub(super) fn insert(&mut self, key: K, prepared: PreparedBallot) {
        self.young_bytes += entry_size(&key, &prepared);
        self.young.insert(key, prepared);
        if self.young_bytes > self.bytes_max / 2 {
            (self.old, self.young_bytes) = (std::mem::take(&mut self.young), 0);
        }
    }

    pub(super) fn take(&mut self, key: &K) -> Option<PreparedBallot> {
        let young = self.young.remove(key).inspect(|prepared| self.young_bytes -= entry_size(key, prepared));
        young.or_else(|| self.old.remove(key))
    }
}

fn entry_size(key: &impl AsRef<[u8]>, prepared: &PreparedBallot) -> usize {
    ENTRY_BYTES + key.as_ref().len() + prepared.state.memory_size()
}
