//! The replica's safety rules, named so that tests can disable them. Outside tests all rules apply, and
//! checking one costs nothing.

use super::replica::StoreState;

/// The rules that keep deleted keys deleted and all other data alive. Tests disable one at a time to show
/// that it is necessary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SafetyRule {
    /// A version that the replica clock contains and the key's state lacks is rejected.
    RejectSuperseded,
    /// Only incoming siblings add dots to the replica clock; causal contexts do not.
    ClockFromSiblingsOnly,
    /// A tombstone is purged only when all replicas are known to have seen its whole context.
    PurgeOnlyWhenSeenByAll,
    /// Replica clocks are merged only after a complete exchange.
    MergeClocksOnlyWhenComplete,
    /// After a comparison at a cutoff, the dots that are newer than the cutoff are not merged.
    MergeClocksAtCutoff,
    /// In an exchange, a replica drops the versions that its peer has seen superseded.
    DropSupersededByPeer,
    /// The replica clock of a group that lost a record is rebuilt.
    RebuildClockAfterLoss,
    /// The stored clock lacks only dots of stored versions: removing a version also stores its actor's clock
    /// entry.
    StoreClockOnRemoval,
    /// Every generation of a data directory has its own actor.
    #[cfg(test)]
    ActorPerGeneration,
    /// Dropping a replica group clears its replica clock before its records.
    DropClockFirst,
    /// Dropping a replica group aborts its exchanges.
    DropAbortsExchanges,
    /// After a replica group is dropped, new dots come from a new actor.
    DropRenewsActor,
    /// Resetting a replica clock clears the Merkle tree's history, so that earlier cutoffs no longer show the
    /// lost records.
    ResetClearsHistory,
}

impl StoreState {
    #[cfg(not(test))]
    pub(super) const fn obeys(&self, _: SafetyRule) -> bool {
        true
    }

    #[cfg(test)]
    pub(super) fn obeys(&self, rule: SafetyRule) -> bool {
        self.disabled_rule != Some(rule)
    }
}
