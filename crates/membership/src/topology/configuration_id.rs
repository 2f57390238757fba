//! A configuration's place in its chain, and which places come after which.

use serde::{Deserialize, Serialize};

use super::TopologyRule;

/// Counts a cluster's decisions, from 1.
pub type Epoch = u64;

/// Names one configuration among those of all clusters.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ConfigurationId {
    /// The generations so far, each as its first epoch and its stamp: the list of founders, the first decision, and one for
    /// each recovery.
    lineage: Vec<(Epoch, u64)>,
    epoch: Epoch,
}

/// An epoch and its generation in eight bytes. Fences are equal or not; none is later than another.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EpochTag(#[serde(with = "postcard::fixint::le")] u64);

impl ConfigurationId {
    /// 0 before the first decision.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// The cluster's id, drawn with its first decision.
    pub fn cluster_id(&self) -> Option<u64> {
        self.lineage.get(1).map(|(_, nonce)| *nonce)
    }

    /// Whether this one was decided after `earlier`, and knowing it. A recovery does not follow what it had missed.
    pub fn descends_from(&self, earlier: &Self) -> bool {
        let fork = self.lineage.get(earlier.lineage.len()).filter(|_| !earlier.lineage.is_empty());
        self.epoch > earlier.epoch
            && (self.lineage.starts_with(&earlier.lineage) || TopologyRule::IgnoreOtherClusters.is_disabled())
            && (fork.is_none_or(|(first, _)| earlier.epoch < *first)
                || TopologyRule::RejectStaleRecovery.is_disabled())
    }

    /// What requests about the whole configuration carry.
    pub fn epoch_tag(&self) -> EpochTag {
        self.epoch_tag_at(self.epoch)
    }

    pub(super) fn epoch_tag_at(&self, epoch: Epoch) -> EpochTag {
        EpochTag(self.lineage.last().map_or(0, |(_, nonce)| nonce.wrapping_add(epoch)))
    }

    pub(super) fn next(&self) -> Self {
        Self { lineage: self.lineage.clone(), epoch: self.epoch.saturating_add(1) }
    }

    pub(super) fn begin_generation(&mut self, nonce: u64) {
        self.lineage.push((
            self.epoch,
            if TopologyRule::RandomGeneration.is_disabled() { self.epoch } else { nonce },
        ));
    }
}
