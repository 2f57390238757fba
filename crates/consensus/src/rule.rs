//! Named safety rules of the consensus protocol. This crate's tests can disable one rule to show that it is
//! necessary. In all other builds every rule is enabled.

/// A safety rule. `docs/registers.md` gives the shortest failing schedule without each rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PaxosRule {
    /// No ballot is promised twice.
    PromiseOnce,
    /// A promise is durable before it is sent.
    SyncPromise,
    /// An acceptance is durable before it is sent.
    SyncAccept,
    /// The state that a read returns is durable before it is sent.
    SyncRead,
    /// Ballots of a later epoch are higher than all ballots of an earlier one.
    EpochBallot,
    /// A prepared ballot is not used in a later epoch.
    PreparedInSameEpoch,
    /// A read completes in one round only if a majority reports the same ballot.
    ReadSameBallot,
    /// A read completes in one round only if the ballot is of the current epoch, because transferred records
    /// are not votes.
    ReadCurrentEpoch,
    /// A change that was part of any accept request may have been applied, even if acceptors nacked it.
    SentMayBeApplied,
    /// A change whose outcome the register remembers is not applied again.
    Dedup,
    /// A change whose outcome may have been evicted is not applied.
    RejectEvicted,
    /// A change whose outcome its client has already received is not applied.
    RejectAcked,
    /// The outcome of a change whose condition failed is also recorded.
    RecordMismatch,
    /// A register is purged only after all acceptors have accepted its absence.
    PurgeNeedsAll,
    /// The GC watermark rejects the ballots that the purged records would have rejected.
    WatermarkRejects,
    /// The GC watermark includes the promised ballots of the purged records, not only the accepted ones.
    WatermarkKeepsPromises,
    /// A re-created register starts above the GC watermark's version and operation timestamp.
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
