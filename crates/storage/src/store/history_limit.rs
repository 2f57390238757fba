//! The limit on the memory in which the Merkle trees remember the previous versions of recently written keys.
//!
//! That history grows with the write rate. A write that does not fit is not remembered, so it counts at every
//! cutoff. Anti-entropy may then exchange a key that needs no repair, which costs bandwidth but is safe.

use chinwag_merkle::MerkleTree;

/// The history counts as full when less than its limit divided by this number is free. Otherwise the trees
/// would be measured ever more often as the history approaches the limit.
const FULL_DIVISOR: u64 = 64;

/// Decides which writes the trees remember. Measuring the history visits every tree, so it is repeated only
/// after enough writes to use up the space that was free.
#[derive(Debug)]
pub(super) struct HistoryLimit {
    bytes_max: u64,
    /// The number of writes that are certain to fit.
    writes_left: u64,
    is_full: bool,
}

impl HistoryLimit {
    pub(super) const fn new(bytes_max: u64) -> Self {
        Self { bytes_max, writes_left: 0, is_full: false }
    }

    /// Returns true if one more write fits. `measure` returns the size of the history in bytes.
    pub(super) fn admit(&mut self, measure: impl FnOnce() -> u64) -> bool {
        if self.writes_left == 0 && !self.is_full {
            let free = self.bytes_max.saturating_sub(measure());
            self.writes_left = free / MerkleTree::HISTORY_BYTES_PER_WRITE;
            self.is_full = self.writes_left == 0 || free < self.bytes_max / FULL_DIVISOR;
        }
        let fits = self.writes_left > 0;
        self.writes_left -= u64::from(fits);
        fits
    }

    /// Records that old versions may have expired, so that a full history is measured again.
    pub(super) const fn record_expiry(&mut self) {
        self.is_full = false;
    }
}
