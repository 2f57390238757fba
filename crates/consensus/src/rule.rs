//! Safety rules by name, so that this crate's tests can take one away and see what breaks. In any other build all of them hold.

/// One rule. `docs/registers.md` has the shortest failure without each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rule {
    /// No ballot is promised twice.
    Strict,
    /// A promise is durable before it is sent.
    SyncPromise,
    /// So is an acceptance.
    SyncAccept,
    /// So is what a read is shown.
    SyncRead,
    /// Ballots of a later epoch outbid all of an earlier one.
    EpochBallot,
    /// A ballot is not used beyond its epoch.
    KeptEpoch,
    /// A read takes one round only if a majority shows the same ballot.
    ReadSame,
    /// And only if that is of the present epoch: copies are no votes.
    ReadOld,
    /// A change that was in any accept may have been applied, whoever refused it.
    Sent,
    /// An operation that the register remembers is not carried out again.
    Dedup,
    /// Nor is one that it may have forgotten.
    Evicted,
    /// Nor one that its client has had the answer to.
    Settled,
    /// A mismatch is remembered too.
    RecordMiss,
    /// A register is forgotten only once all acceptors hold its absence.
    ForgetAll,
    /// The floor refuses what the forgotten registers would have.
    Floor,
    /// It stands for their promises too.
    FloorTop,
    /// A register that is made anew begins above the floor's version and operations.
    FreshFloor,
}

#[cfg(test)]
thread_local!(pub(crate) static OFF: std::cell::Cell<Option<Rule>> = const { std::cell::Cell::new(None) });

impl Rule {
    #[cfg(not(test))]
    pub(crate) const fn is_off(self) -> bool {
        false
    }

    #[cfg(test)]
    pub(crate) fn is_off(self) -> bool {
        OFF.get() == Some(self)
    }
}
