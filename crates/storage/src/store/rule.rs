//! Owns the names of a replica's safety rules. Outside tests all of them hold, and asking costs nothing.

use super::replica::Replica;

/// The rules that keep a deleted key deleted and everything else alive. Tests take one away and see what happens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rule {
    /// What the clock covers and the state lacks is refused.
    NotTakenBack,
    /// Only siblings that arrive teach the clock, and no context does.
    SiblingsOnly,
    /// A tombstone is removed once all owners are known to have seen all of its context.
    PurgedOnProof,
    /// Clocks are merged after whole exchanges only.
    ClocksWhenClean,
    /// Of a clock that was compared at a cut, what is younger is not merged.
    ClocksAtTheCut,
    /// Who still holds what the other side of an exchange has seen the end of drops it.
    HolderLearns,
    /// The clock of a partition that lost a record is made anew.
    RebuiltWhenLost,
    /// What the stored clock lacks is held: whose versions go, their clock is stored with that.
    StoredBeforeGone,
    /// Every life of a directory has an actor of its own.
    #[cfg(test)]
    ActorPerLife,
    /// A tree that is dropped loses its clock before its records.
    ClockFirst,
    /// Exchanges over it end.
    DropAlone,
    /// Its next dots are a new actor's.
    NewActor,
    /// It no longer shows at earlier cuts what it held then.
    PastGoesToo,
}

impl Replica {
    #[cfg(not(test))]
    pub(super) const fn obeys(&self, _: Rule) -> bool {
        true
    }

    #[cfg(test)]
    pub(super) fn obeys(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }
}
