//! The ballots that a proposer was promised ahead, for the registers it wrote last. To lose one costs a round, and nothing else.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::State;
use crate::Ballot;

/// What an entry takes besides its key and state, in bytes.
const ENTRY_BYTES: usize = 160;

/// A majority has accepted `state` and promised `at`. Using it spends it.
#[derive(Debug)]
pub(super) struct Kept {
    pub(super) at: Ballot,
    pub(super) state: Arc<State>,
}

/// Two generations: when the young one has half of the memory, the old one goes.
#[derive(Debug)]
pub(super) struct KeptBallots<K> {
    young: BTreeMap<K, Kept>,
    old: BTreeMap<K, Kept>,
    young_bytes: usize,
    bytes_max: usize,
}

impl<K: Ord + AsRef<[u8]>> KeptBallots<K> {
    pub(super) const fn new(bytes_max: usize) -> Self {
        Self { young: BTreeMap::new(), old: BTreeMap::new(), young_bytes: 0, bytes_max }
    }

    /// Keeps a ballot for a key that has none.
    pub(super) fn keep(&mut self, key: K, kept: Kept) {
        self.young_bytes += weight(&key, &kept);
        self.young.insert(key, kept);
        if self.young_bytes > self.bytes_max / 2 {
            (self.old, self.young_bytes) = (std::mem::take(&mut self.young), 0);
        }
    }

    pub(super) fn take(&mut self, key: &K) -> Option<Kept> {
        let young = self.young.remove(key).inspect(|kept| self.young_bytes -= weight(key, kept));
        young.or_else(|| self.old.remove(key))
    }
}

fn weight(key: &impl AsRef<[u8]>, kept: &Kept) -> usize {
    ENTRY_BYTES + key.as_ref().len() + kept.state.weight()
}
