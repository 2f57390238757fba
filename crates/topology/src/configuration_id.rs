//! Configuration ids and epoch tags, and the ancestry relation between configurations.

use chinwag_safety::without_rule;
use serde::{Deserialize, Serialize};

/// The sequence number of a configuration. The first decided configuration has epoch 1.
pub type Epoch = u64;

/// Identifies one configuration among those of all clusters.
///
/// The epoch alone is not enough, because separate clusters use the same epochs, and so may two disaster
/// recoveries of one cluster. The id therefore also lists *generations*. A generation is a run of consecutive
/// configurations, identified by a nonce. A new one begins with the initial member list, with the first
/// decision, and with each recovery.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ConfigurationId {
    /// The generations so far, oldest first, each as its first epoch and its nonce.
    lineage: Vec<(Epoch, u64)>,
    epoch: Epoch,
}

/// An eight-byte identifier of a configuration. It combines the epoch with a nonce that tells apart
/// configurations with the same epoch in different clusters or disaster recoveries (see [`ConfigurationId`]).
/// Tags can be compared only for equality; they have no order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EpochTag(#[serde(with = "postcard::fixint::le")] u64);

impl ConfigurationId {
    /// Returns the epoch, which is 0 before the first decision.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns the cluster's id, which is set by the first decision, or `None` before that decision.
    pub fn cluster_id(&self) -> Option<u64> {
        self.lineage.get(1).map(|(_, nonce)| *nonce)
    }

    /// Returns true if this configuration descends from `earlier`.
    ///
    /// A disaster recovery can fork the history. If it starts from epoch 5 although epoch 6 was already
    /// decided, the recovered configurations descend from epoch 5, but not from that epoch 6.
    pub fn descends_from(&self, earlier: &Self) -> bool {
        let fork = self.lineage.get(earlier.lineage.len()).filter(|_| !earlier.lineage.is_empty());
        let is_same_lineage = self.lineage.starts_with(&earlier.lineage);
        let is_stale_recovery = fork.is_some_and(|(first, _)| *first <= earlier.epoch);
        without_rule!(IgnoreOtherClusters, let is_same_lineage = true);
        without_rule!(RejectStaleRecovery, let is_stale_recovery = false);
        self.epoch > earlier.epoch && is_same_lineage && !is_stale_recovery
    }

    /// Returns the tag for requests that concern the whole configuration.
    pub fn epoch_tag(&self) -> EpochTag {
        self.epoch_tag_at(self.epoch)
    }

    pub(crate) fn epoch_tag_at(&self, epoch: Epoch) -> EpochTag {
        EpochTag(self.lineage.last().map_or(0, |(_, nonce)| nonce.wrapping_add(epoch)))
    }

    pub(crate) fn next(&self) -> Self {
        Self { lineage: self.lineage.clone(), epoch: self.epoch.saturating_add(1) }
    }

    pub(crate) fn begin_generation(&mut self, nonce: u64) {
        without_rule!(RandomGeneration, let nonce = self.epoch);
        self.lineage.push((self.epoch, nonce));
    }
}
