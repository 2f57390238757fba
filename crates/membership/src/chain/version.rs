//! A configuration's place in its chain, and which places come after which.

use serde::{Deserialize, Serialize};

use super::Rule;

/// Counts a cluster's decisions, from 1.
pub type Epoch = u64;

/// Names one configuration among those of all clusters.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Version {
    /// The generations so far, each as its first epoch and its stamp: the list of founders, the first decision, and one for
    /// each recovery.
    line: Vec<(Epoch, u64)>,
    epoch: Epoch,
}

/// An epoch and its generation in eight bytes. Fences are equal or not; none is later than another.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence(#[serde(with = "postcard::fixint::le")] u64);

impl Version {
    /// 0 before the first decision.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// The cluster's id, drawn with its first decision.
    pub fn cluster(&self) -> Option<u64> {
        self.line.get(1).map(|(_, stamp)| *stamp)
    }

    /// Whether this one was decided after `earlier`, and knowing it. A recovery does not follow what it had missed.
    pub fn follows(&self, earlier: &Self) -> bool {
        let fork = self.line.get(earlier.line.len()).filter(|_| !earlier.line.is_empty());
        self.epoch > earlier.epoch
            && (self.line.starts_with(&earlier.line) || Rule::Foreign.is_off())
            && (fork.is_none_or(|(first, _)| earlier.epoch < *first) || Rule::Fork.is_off())
    }

    /// What requests about the whole configuration carry.
    pub fn fence(&self) -> Fence {
        self.fence_at(self.epoch)
    }

    pub(super) fn fence_at(&self, epoch: Epoch) -> Fence {
        Fence(self.line.last().map_or(0, |(_, stamp)| stamp.wrapping_add(epoch)))
    }

    pub(super) fn next(&self) -> Self {
        Self { line: self.line.clone(), epoch: self.epoch.saturating_add(1) }
    }

    pub(super) fn begin_generation(&mut self, stamp: u64) {
        self.line.push((self.epoch, if Rule::Stamp.is_off() { self.epoch } else { stamp }));
    }
}
