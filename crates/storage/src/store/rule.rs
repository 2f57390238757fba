//! Owns the names of a replica's safety rules. Outside tests all of them hold, and asking costs nothing.

use super::replica::StoreState;

/// The rules that keep a deleted key deleted and everything else alive. Tests take one away and see what happens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SafetyRule {
    /// What the clock covers and the state lacks is refused.
    RejectSuperseded,
    /// Only siblings that arrive teach the clock, and no context does.
    ClockFromSiblingsOnly,
    /// A tombstone is removed once all owners are known to have seen all of its context.
    PurgeOnlyWhenSeenByAll,
    /// Clocks are merged after whole exchanges only.
    MergeClocksOnlyWhenComplete,
    /// Of a clock that was compared at a cut, what is younger is not merged.
    MergeClocksAtCutoff,
    /// Who still holds what the other side of an exchange has seen the end of drops it.
    DropSupersededByPeer,
    /// The clock of a partition that lost a record is made anew.
    RebuildClockAfterLoss,
    /// What the stored clock lacks is held: whose versions go, their clock is stored with that.
    StoreClockOnRemoval,
    /// Every life of a directory has an actor of its own.
    #[cfg(test)]
    ActorPerGeneration,
    /// A tree that is dropped loses its clock before its records.
    DropClockFirst,
    /// Exchanges over it end.
    DropAbortsExchanges,
    /// Its next dots are a new actor's.
    DropRenewsActor,
    /// It no longer shows at earlier cuts what it held then.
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
