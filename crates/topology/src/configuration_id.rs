//! Configuration ids and epoch tags, and the ancestry relation between configurations.

use chinwag_safety::without_rule;
use serde::{Deserialize, Serialize};

/// The sequence number of a configuration. The first decided configuration has epoch 1.
pub type Epoch = u64;

/// The number of epochs for which an id keeps the digest of the decided configuration.
const DIGESTS_MAX: usize = 256;

/// Identifies one configuration among those of all clusters.
///
/// The epoch alone is not enough, because separate clusters use the same epochs, and so may two disaster
/// recoveries of one cluster. The id therefore also lists *generations*. A generation is a run of consecutive
/// configurations, identified by a nonce. A new one begins with the initial member list, with the first
/// decision, and with each recovery.
///
/// Within a generation, an epoch can be decided twice if a voter forgets its vote and no peer notices. The id
/// has digests of the latest 256 configurations, which reveal such a [conflict](Self::conflicting_epoch).
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ConfigurationId {
    /// The generations so far, oldest first, each as its first epoch and its nonce.
    lineage: Vec<(Epoch, u64)>,
    epoch: Epoch,
    /// The digests of this configuration and its predecessors, newest first. A recovery has the digest 0.
    digests: Vec<u32>,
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
        self.epoch > earlier.epoch
            && is_same_lineage
            && !is_stale_recovery
            && self.conflicting_epoch(earlier).is_none()
    }

    /// Returns the first known epoch for which the two histories have different configurations of the same
    /// generation. Ids that are 256 or more epochs apart have no digests to compare.
    pub fn conflicting_epoch(&self, other: &Self) -> Option<Epoch> {
        let shared = (1..=self.epoch.min(other.epoch)).rev();
        let digests =
            shared.map_while(|epoch| Some((epoch, self.digest_at(epoch)?, other.digest_at(epoch)?)));
        let (epoch, ..) = digests.filter(|(_, own, theirs)| own != theirs).last()?;
        (self.nonce_at(epoch) == other.nonce_at(epoch)).then_some(epoch)
    }

    fn digest_at(&self, epoch: Epoch) -> Option<u32> {
        self.digests.get(usize::try_from(self.epoch.checked_sub(epoch)?).ok()?).copied()
    }

    fn nonce_at(&self, epoch: Epoch) -> Option<u64> {
        self.lineage.iter().rfind(|(first, _)| *first <= epoch).map(|(_, nonce)| *nonce)
    }

    /// Returns the tag for requests that concern the whole configuration.
    pub fn epoch_tag(&self) -> EpochTag {
        let digest = u64::from(self.digest_at(self.epoch).unwrap_or_default());
        EpochTag(self.epoch_tag_at(self.epoch).0 ^ (digest << u32::BITS))
    }

    pub(crate) fn epoch_tag_at(&self, epoch: Epoch) -> EpochTag {
        EpochTag(self.lineage.last().map_or(0, |(_, nonce)| nonce.wrapping_add(epoch)))
    }

    pub(crate) fn next(&self) -> Self {
        let digests = [0].iter().chain(&self.digests).copied().take(DIGESTS_MAX).collect();
        Self { lineage: self.lineage.clone(), epoch: self.epoch.saturating_add(1), digests }
    }

    /// Records the digest of the finished configuration in an id that [`next`](Self::next) returned.
    pub(crate) fn set_digest(&mut self, digest: u64) {
        self.digests[0] = (digest >> u32::BITS) as u32;
    }

    pub(crate) fn begin_generation(&mut self, nonce: u64) {
        without_rule!(RandomGeneration, let nonce = self.epoch);
        self.lineage.push((self.epoch, nonce));
    }
}
