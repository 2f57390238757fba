//! The list of safety rules.

/// A rule on which one of chinwag's guarantees depends. A test shows what fails without each rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SafetyRule {
    // Versions, deletes and dropped replica groups (`chinwag-storage`).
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

    // Paxos and registers (`docs/registers.md`).
    /// No ballot is promised twice.
    PromiseOnce,
    /// A promise is durable before it is sent.
    PersistBeforePromise,
    /// An acceptance is durable before it is sent.
    PersistBeforeAccept,
    /// The state that a read returns is durable before it is sent.
    PersistBeforeRead,
    /// Ballots of a later epoch are higher than all ballots of an earlier one.
    OrderBallotsByEpoch,
    /// A ballot that was promised in advance in one epoch is not used in a later epoch.
    PreparedInSameEpoch,
    /// A read skips the Paxos round only if a majority reports the same accepted ballot.
    FastReadNeedsSameBallot,
    /// A read skips the Paxos round only if the accepted ballot is of the current epoch. A record of an
    /// earlier epoch may have been copied to a majority by state transfer although it was never chosen.
    FastReadNeedsCurrentEpoch,
    /// Once a change has been sent in an accept request, the proposer assumes that it may have been applied,
    /// even if acceptors rejected the request.
    SentMayBeApplied,
    /// A change whose outcome the register remembers is not applied again.
    ApplyChangeOnce,
    /// A change is not applied if it is so old that the register may have evicted its outcome, because it
    /// could be a duplicate.
    RejectEvicted,
    /// A change whose outcome its client has already received is not applied.
    RejectAcked,
    /// The register also records the outcome of a change whose condition failed, so that a duplicate cannot
    /// succeed later.
    RecordMismatch,
    /// A register's records are purged only after all acceptors have accepted a state without a value.
    PurgeAwaitsAllAcceptors,
    /// An acceptor without a record rejects ballots below its GC watermark, as the purged record would have.
    WatermarkRejects,
    /// The GC watermark includes the promised ballots of the purged records, not only the accepted ones.
    WatermarkKeepsPromises,
    /// A register that is created again after garbage collection takes its version and its eviction time from
    /// the GC watermark, so that it repeats no version and applies no old change again.
    StartAboveWatermark,

    // Deciding configurations (`docs/ring.md`).
    /// A proposer that finds an accepted value proposes that value.
    AdoptAcceptedValue,
    /// A proposer whose proposal was not chosen recomputes its change on top of the configuration that was.
    RecomputeLostProposal,
    /// The voters of the current configuration decide the next one, whichever voters the next one names.
    CurrentVotersDecide,
    /// A voter that learns a new configuration resets its Paxos acceptor state, because the next epoch is a
    /// new Paxos instance.
    ResetAcceptorState,
    /// A voter votes only on the successor of its newest configuration.
    VoteOnNextEpochOnly,
    /// Only decided configurations are used and disseminated.
    SpreadDecidedOnly,
    /// A voter that lost its disk may no longer vote.
    CheckStorageId,
    /// A node makes its state durable before it reports that state or lets a peer copy it.
    PersistBeforeReport,
    /// A node does not adopt the configurations of another cluster.
    IgnoreOtherClusters,
    /// A generation of configurations (see `ConfigurationId`) is identified by a
    /// random number, not by a counter.
    RandomGeneration,
    /// A node does not adopt a recovery that started from an older epoch than the node's own.
    RejectStaleRecovery,
    /// A node may join only if its report shows that it knows the cluster's current configuration.
    JoinNeedsCurrentReport,
    /// A data directory that has left or was removed never joins again.
    NoRejoin,
    /// A leaving voter is marked as left only in a later configuration than the one that replaces it as a
    /// voter.
    ReplaceVoterFirst,

    // Moving partitions (`docs/ring.md`).
    /// Once a move has switched reads to the new replicas, the replicas do not change until the move has
    /// ended.
    FreezeAfterSwitch,
    /// A move switches reads to the new replicas only when all of them have synchronized their data.
    SyncBeforeSwitch,
    /// A replica serves only requests whose epoch tag equals its own.
    CheckEpochTag,
    /// Before a restarted node serves a strict read, it checks with the voters that it has missed no
    /// configuration.
    ConfirmOnStartup,
    /// Reads go to the old replicas while data is streamed to the new ones.
    ReadOldUntilSwitch,
    /// During a move, a write needs W acknowledgements from the old replicas.
    WriteToOldQuorum,
    /// During a move, a write needs W acknowledgements from the new replicas.
    WriteToNewQuorum,
    /// A replica's response counts towards a quorum only after the replica has synchronized its data.
    CountSyncedOnly,
    /// A replica is synchronized only after a complete anti-entropy exchange with every other replica.
    SyncWithAll,
    /// An anti-entropy exchange counts towards synchronization only if both nodes knew the new replicas when
    /// it began.
    SyncInSameEpoch,
    /// An anti-entropy exchange counts towards synchronization only if it compared all writes, with no cutoff
    /// that excludes the most recent ones.
    SyncWithoutCutoff,
    /// In a move, replicas that stay in the group, or return to it, must synchronize again like the added
    /// ones.
    ResyncRetained,
    /// Synchronization does not skip a replica that is down.
    WaitForDownReplicas,
    /// A move ends only when all old replicas know that reads have switched to the new replicas.
    SwitchBeforeEnd,
    /// A move that gets a different target while it is streaming keeps its original old replicas.
    KeepOldReplicas,
    /// An old replica keeps its copy until the move has ended.
    KeepDataUntilMoveEnds,
    /// An old replica deletes its copy only after a complete anti-entropy exchange with the new replicas.
    HandoffBeforeDrop,
    /// An old replica hands off its data to every new replica, not only to one.
    HandoffToAll,
    /// A tombstone is kept until all old replicas have seen it.
    PurgeAwaitsOldReplicas,
    /// A tombstone is kept until all new replicas have seen it.
    PurgeAwaitsNewReplicas,
    /// A hint for a member that is no longer a replica is delivered to the current replicas.
    RerouteHints,

    // Moving registers (`docs/registers.md`).
    /// An acceptor of registers responds only to proposers that use the same set of acceptors.
    AcceptorChecksEpoch,
    /// Register state is copied only from nodes that know of the new set of acceptors. Such nodes have
    /// stopped voting in the old set, so their state is final.
    TransferFromSealed,
    /// Register state is transferred from enough acceptors to intersect every majority.
    TransferFromQuorum,
    /// A new acceptor completes state transfer before it votes.
    NewAcceptorTransfers,
    /// An acceptor that stays in the group also completes state transfer before it votes again.
    RetainedAcceptorTransfers,
    /// In a state transfer, an acceptor discards its own records from earlier epochs, because they may belong
    /// to registers that have since been garbage-collected.
    DiscardStaleState,
    /// A node that stops being a replica of a group loses its acceptor status there. If it becomes a replica
    /// again, it starts as a new acceptor.
    StatusEndsWithOwnership,
    /// A move ends only when all new acceptors have completed state transfer.
    TransferBeforeEnd,
    /// A node does not vote if its peers remember a later state of its data directory, as after a restore
    /// from a backup.
    DetectRollback,
}
