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
    /// A ballot that was promised in advance in one epoch is not used in a later epoch.
    PreparedInSameEpoch,
    /// A read skips the Paxos round only if a majority reports the same accepted ballot.
    ReadSameBallot,
    /// A read skips the Paxos round only if the accepted ballot is of the current epoch. A record of an
    /// earlier epoch may have been copied to a majority by state transfer although it was never chosen.
    ReadCurrentEpoch,
    /// Once a change has been sent in an accept request, the proposer assumes that it may have been applied,
    /// even if acceptors rejected the request.
    SentMayBeApplied,
    /// A change whose outcome the register remembers is not applied again.
    Dedup,
    /// A change is not applied if it is so old that the register may have evicted its outcome, because it
    /// could be a duplicate.
    RejectEvicted,
    /// A change whose outcome its client has already received is not applied.
    RejectAcked,
    /// The register also records the outcome of a change whose condition failed, so that a duplicate cannot
    /// succeed later.
    RecordMismatch,
    /// A register's records are purged only after all acceptors have accepted a state without a value.
    PurgeNeedsAll,
    /// An acceptor without a record rejects ballots below its GC watermark, as the purged record would have.
    WatermarkRejects,
    /// The GC watermark includes the promised ballots of the purged records, not only the accepted ones.
    WatermarkKeepsPromises,
    /// A register that is created again after garbage collection takes its version and its eviction time from
    /// the GC watermark, so that it repeats no version and applies no old change again.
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
