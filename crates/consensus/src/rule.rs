//! Safety rules by name, so that this crate's tests can take one away and see what breaks. In any other build all of them hold.

/// One rule. `docs/registers.md` has the shortest failure without each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PaxosRule {
    /// No ballot is promised twice.
    PromiseOnce,
    /// A promise is durable before it is sent.
    SyncPromise,
    /// So is an acceptance.
    SyncAccept,
    /// So is what a read is shown.
    SyncRead,
    /// Ballots of a later epoch outbid all of an earlier one.
    EpochBallot,
    /// A ballot is not used beyond its epoch.
    PreparedInSameEpoch,
    /// A read takes one round only if a majority shows the same ballot.
    ReadSameBallot,
    /// And only if that is of the present epoch: copies are no votes.
    ReadCurrentEpoch,
    /// A change that was in any accept may have been applied, whoever refused it.
    SentMayBeApplied,
    /// An operation that the register remembers is not carried out again.
    Dedup,
    /// Nor is one that it may have forgotten.
    RejectEvicted,
    /// Nor one that its client has had the answer to.
    RejectAcked,
    /// A mismatch is remembered too.
    RecordMismatch,
    /// A register is forgotten only once all acceptors hold its absence.
    PurgeNeedsAll,
    /// The floor refuses what the forgotten registers would have.
    WatermarkRejects,
    /// It stands for their promises too.
    WatermarkKeepsPromises,
    /// A register that is made anew begins above the floor's version and operations.
    StartAboveWatermark,
}

#[cfg(test)]
thread_local!(pub(crate) static DISABLED: std::cell::Cell<Option<PaxosRule>> = const { std::cell::Cell::new(None) });

impl PaxosRule {
    #[cfg(not(test))]
    pub(crate) const fn is_disabled(self) -> bool {
        false
    }

    #[cfg(test)]
    pub(crate) fn is_disabled(self) -> bool {
        DISABLED.get() == Some(self)
    }
}
