//! The list of safety rules.
//!
//! The rules use these terms:
//!
//! - A *dot* identifies one version of a key. It consists of an *actor*, which stands for the node that
//!   created the version, and a counter.
//! - A *replica clock* is the set of all dots that a replica has seen in one partition.
//! - A *configuration* lists the cluster's members and the replicas of each partition. A few nodes, the
//!   *voters*, decide each configuration with Paxos, and its *epoch* is its sequence number.
//! - A *move* hands a partition from its old replicas to its new ones.
//! - A *forced recovery* is an operator's command that sets a configuration without a majority of the voters.

/// A rule on which one of chinwag's guarantees depends. A test shows what fails without each rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SafetyRule {
    // Versions, deletes and dropped replica groups (`chinwag-storage`).
    /// A replica rejects an incoming version that it has seen before and no longer stores, because that
    /// version was superseded.
    RejectSuperseded,
    /// A replica adds a dot to its replica clock when it receives that version, but not when the dot only
    /// occurs in a causal context.
    ClockFromSiblingsOnly,
    /// A tombstone is purged only when every replica is known to have seen the delete and all versions that
    /// it superseded.
    PurgeOnlyWhenSeenByAll,
    /// A replica merges a peer's replica clock into its own only after an anti-entropy exchange that compared
    /// all keys.
    MergeClocksOnlyWhenComplete,
    /// If an anti-entropy exchange ignored the most recent writes, the replica also leaves their dots out
    /// when it merges the peer's replica clock.
    MergeClocksAtCutoff,
    /// In an anti-entropy exchange, a replica drops a version that the peer has seen and no longer stores.
    DropSupersededByPeer,
    /// A replica that has lost a record rebuilds its replica clock from the remaining records, so that it
    /// accepts the lost versions again.
    RebuildClockAfterLoss,
    /// The write that removes a version also persists its dot in the replica clock. A restart could not
    /// recover that dot from the records.
    StoreClockOnRemoval,
    /// Every start of a node uses a new actor for its dots.
    ActorPerGeneration,
    /// A node that deletes its copy of a partition clears the partition's replica clock first. Otherwise the
    /// deleted versions would count as superseded.
    DropClockFirst,
    /// A node that deletes its copy of a partition aborts that partition's running anti-entropy exchanges.
    DropAbortsExchanges,
    /// A node that deletes its copy of a partition switches to a new actor, because it no longer knows which
    /// dots the old actor has issued there.
    DropRenewsActor,
    /// A Merkle tree keeps its states of the last few seconds, at which replicas compare their data. A
    /// replica that loses records, or deletes its copy of a partition, discards those states, because they
    /// still include the records.
    ResetClearsHistory,
    /// The write-ahead log allocates disk space before it appends, so that a full disk causes no write error.
    AllocateBeforeAppend,

    // Typed keys (`docs/concepts/data-types.md`).
    /// Before a typed write, the coordinator merges the result of a quorum read into its own replica.
    ReadBeforeTypedWrite,
    /// Adding a member that is already present creates a new dot, which a concurrent removal does not cover.
    AddAlwaysWrites,
    /// A write that only removes entries still creates a dot, for which sessions can wait.
    RemovalHasDot,
    /// A counter's subtotal counts only while the entry that it incremented is live.
    SubtotalNeedsBase,
    /// An increment replaces only the subtotals of its own actor and of that actor's confirmed predecessors.
    ReplaceOwnSubtotalOnly,
    /// A node folds the subtotals from before its restart only if no replica has seen another start of the same
    /// data directory that the node does not remember.
    FoldOnlyAsSoleSuccessor,
    /// A node folds the subtotals from before its restart only after every replica has seen its new actor.
    AnnounceBeforeFold,
    /// A change of a key's expiry does not write the key's value again.
    ExpiryWritesNoValue,
    /// Each entry stores the key's expiry time as its coordinator knew it.
    EntryHasOwnExpiry,
    /// A change of expiry does not apply to entries that were written after the new expiry time.
    ExpirySparesLaterEntries,
    /// A change of expiry does not apply to entries that had already expired.
    ExpirySparesExpiredEntries,
    /// A change of expiry does not apply to a value that was assigned or created independently.
    ExpiryNamesLifetime,
    /// A value that lost against a concurrent assignment expires no later than the winner.
    LoserExpiresWithWinner,
    /// A write keeps the entries that have expired in its coordinator's view.
    WriteKeepsExpired,
    /// An expired version is reclaimed only if it has expired in the current state of every replica.
    ReplicasConfirmExpiry,
    /// An expired version is reclaimed only if it has expired in the cluster time of every replica.
    ReclaimInClusterTime,
    /// A key that has expired only through a change of its expiry is replaced by a tombstone before it is
    /// purged.
    TombstoneBeforePurge,

    // Bounded staleness (`docs/concepts/bounded-staleness.md`).
    /// A peer's replica clock counts for the time at which it was requested, not for the time at which it
    /// arrived.
    SafeTimeFromRequest,
    /// A safe time advances only once the local replica clock covers the clocks that the peers reported.
    SafeTimeNeedsCoverage,
    /// A replica clock covers another only if it has all its dots, not merely the highest dot of each actor.
    SafeTimeCountsGaps,
    /// A replica that has lost data reports no clock until it is complete again.
    SafeTimeFromCompleteReplicas,
    /// A replica that has lost data does not use its safe time until it is complete again.
    SafeTimeNeedsIntactReplica,
    /// A replica reports its clocks only to a node that has the same configuration.
    SafeTimeInSameEpoch,
    /// The age of a safe time includes the time for which the machine was suspended.
    UptimeCountsSuspension,
    /// A bounded read of any level consults enough replicas to find every strict quorum write.
    BoundCoversQuorumWrites,

    // Late writes and retries (`docs/concepts/siblings.md`).
    /// A node that has stalled rejects the waiting writes that could replace newer ones.
    StallRejectsWaitingWrites,
    /// The stall rule also applies in a bucket with siblings, where a put without a context replaces deletes.
    StallRuleCoversSiblings,
    /// No node orders a write after its deadline.
    WriteDeadline,
    /// A put with an empty context conflicts with a delete, unlike a put without a context.
    EmptyContextIsAContext,
    /// A background transfer times out only if it makes no progress, and keeps the parts that have arrived.
    TransfersWaitForProgress,
    /// A rewritten SSTable keeps the deletion markers that hide a record of an older SSTable.
    KeepNeededMarkers,
    /// A node is safe to stop only if the links among the remaining nodes allow quorums.
    StopNeedsWorkingLinks,
    /// A tombstone is not purged within its bucket's delete retention.
    RetainDeletes,
    /// A put without a context replaces the deletes that its coordinator has purged before the other replicas.
    PutReplacesPurgedDeletes,
    /// A replica still knows its recently purged deletes after a restart.
    PurgedDeletesSurviveRestart,
    /// Versions that no reader sees do not accumulate, and do not count towards a key's limits.
    LimitsIgnoreInvisibleState,
    /// A causal context has the idempotency keys of its writes, so that the next write replaces all their attempts.
    ContextCoversAllAttempts,

    // Paxos and registers (`docs/concepts/registers.md`).
    /// No ballot is promised twice.
    PromiseOnce,
    /// An acceptor persists a promise before it responds.
    PersistBeforePromise,
    /// An acceptor persists an accepted value before it responds.
    PersistBeforeAccept,
    /// An acceptor responds to a read only once the state that it returns is durable.
    PersistBeforeRead,
    /// Ballots of a later epoch are higher than all ballots of an earlier one.
    OrderBallotsByEpoch,
    /// A proposer may skip the prepare phase with a promise from its previous round, but only if the
    /// configuration's epoch has not changed since.
    PreparedInSameEpoch,
    /// A read skips the Paxos round only if a majority reports the same accepted ballot.
    FastReadNeedsSameBallot,
    /// A read skips the Paxos round only if the accepted ballot is of the current epoch. A record of an
    /// earlier epoch may have been copied to a majority by state transfer although it was never chosen.
    FastReadNeedsCurrentEpoch,
    /// A read reports an expired register as absent only after Paxos has chosen the delete.
    ExpiryIsChosen,
    /// Once a proposer has sent a change in an accept request, it assumes that the change may have been
    /// applied, even if acceptors rejected the request.
    SentMayBeApplied,
    /// A register remembers the outcomes of recent changes. A retry of such a change gets the remembered
    /// outcome and is not applied again.
    ApplyChangeOnce,
    /// A register remembers only recent outcomes. It therefore rejects an older change, which could be a
    /// retry of a change that it has forgotten.
    RejectEvicted,
    /// A register rejects a delayed duplicate of a change after the client has confirmed that it received the
    /// outcome.
    RejectAcked,
    /// The register also records the outcome of a change whose condition failed, so that a duplicate cannot
    /// succeed later.
    RecordMismatch,
    /// A register's records are purged only after all acceptors have accepted a state without a value.
    PurgeAwaitsAllAcceptors,
    /// An acceptor that has no record of a register rejects ballots below its garbage collection watermark,
    /// as the purged record would have done.
    WatermarkRejects,
    /// The garbage collection watermark is at least as high as every ballot that a purged record had promised
    /// or accepted.
    WatermarkKeepsPromises,
    /// A register that is created again after garbage collection cannot be confused with the purged one. Its
    /// version numbers continue above those of all purged registers, and it rejects changes that may be
    /// retries of changes to a purged register.
    StartAboveWatermark,

    // Deciding configurations (`docs/concepts/ring.md`).
    /// A proposer that finds an accepted value proposes that value.
    AdoptAcceptedValue,
    /// If another proposal is chosen, a proposer applies its change to the chosen configuration before it
    /// proposes again.
    RecomputeLostProposal,
    /// The voters of the current configuration decide the next one, even if the next one has different
    /// voters.
    CurrentVotersDecide,
    /// A voter that learns a new configuration resets its Paxos acceptor state, because the next epoch is a
    /// new Paxos instance.
    ResetAcceptorState,
    /// A voter votes only on the successor of its newest configuration.
    VoteOnNextEpochOnly,
    /// A node uses and gossips a configuration only after Paxos has chosen it.
    SpreadDecidedOnly,
    /// A voter that lost its disk may no longer vote.
    CheckStorageId,
    /// A node makes its data durable before it tells the other nodes that it has that data, or lets a peer
    /// copy it.
    PersistBeforeReport,
    /// A node does not adopt the configurations of another cluster.
    IgnoreOtherClusters,
    /// Each forced recovery starts a new sequence of configurations, and gives that sequence a random id.
    /// With a counter as the id, two concurrent recoveries could be confused.
    RandomGeneration,
    /// A node does not adopt a forced recovery that is based on an older configuration than the node's own.
    RejectStaleRecovery,
    /// A node may join only after it has confirmed that it knows the cluster's current configuration.
    JoinNeedsCurrentReport,
    /// A data directory that has left or was removed never joins again.
    NoRejoin,
    /// Removing a voter takes two configuration changes: the first gives its role to another node, and the
    /// second marks it as having left.
    ReplaceVoterFirst,

    // Moving partitions (`docs/concepts/ring.md`).
    /// Once a move has switched reads to the new replicas, the set of replicas does not change until the move
    /// has ended.
    FreezeAfterSwitch,
    /// A move adds one replica to a group, unless several replicas have failed.
    OneReplicaAtATime,
    /// A move does not start if a majority of its old replicas accepts writes, but no majority of its new ones.
    MoveKeepsMajority,
    /// If a group needs several moves, a replica with a full disk departs in the first one.
    FullReplicaDepartsFirst,
    /// A departing replica with a full disk takes part in exchanges without storing anything.
    FullReplicaOnlySends,
    /// A replica that has discarded its peer's states does not merge the peer's replica clock.
    SenderMergesNoClock,
    /// The levels `quorum` and `all` are counted for the old and for the new replicas by the size of each set.
    QuorumOfEachSet,
    /// A move switches reads to the new replicas only when all of them have synchronized their data.
    SyncBeforeSwitch,
    /// A replica serves a request only if the coordinator used the same epoch of the partition's placement as
    /// the replica.
    CheckEpochTag,
    /// Before a restarted node serves a read that allows no fallback replicas (a strict quorum), it checks
    /// with the voters that it has missed no configuration.
    ConfirmOnStartup,
    /// Reads go to the old replicas while data is streamed to the new ones.
    ReadOldUntilSwitch,
    /// During a move, the blocking read repair of a strict get needs a quorum of both the old and the new
    /// replicas.
    RepairJointQuorum,
    /// During a move, a write needs W acknowledgements from the old replicas.
    WriteToOldQuorum,
    /// During a move, a sloppy write needs one of the old replicas, for which no fallback can count.
    WriteToOldReplica,
    /// During a move, a sloppy write needs one of the new replicas, for which no fallback can count.
    WriteToNewReplica,
    /// During a move, a write needs W acknowledgements from the new replicas.
    WriteToNewQuorum,
    /// A replica's response counts towards a quorum only after the replica has synchronized its data.
    CountSyncedOnly,
    /// A member that has lost its data directory records that loss, and is no source from which other replicas can
    /// synchronize.
    KnowLostDirectory,
    /// A replica is synchronized only after a complete anti-entropy exchange with every other replica.
    SyncWithAll,
    /// An anti-entropy exchange counts towards synchronization only if both nodes knew the new replicas when
    /// it began.
    SyncInSameEpoch,
    /// An anti-entropy exchange counts towards synchronization only if it compared all writes, with no cutoff
    /// that excludes the most recent ones.
    SyncWithoutCutoff,
    /// When a partition moves, all its new replicas must synchronize, including those that were replicas of
    /// it before.
    ResyncRetained,
    /// Synchronization does not skip a replica that is down.
    WaitForDownReplicas,
    /// A move ends only when all old replicas know that reads have switched to the new replicas.
    SwitchBeforeEnd,
    /// If the destination of a move changes while data is being streamed, the replicas from before the move
    /// remain its source.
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

    // Moving registers (`docs/concepts/registers.md`).
    /// An acceptor of registers responds only to proposers that use the same set of acceptors.
    AcceptorChecksEpoch,
    /// Register state is copied only from nodes that know of the new set of acceptors. Such nodes have
    /// stopped voting in the old set, so their state is final.
    TransferFromSealed,
    /// Register state is transferred from enough acceptors to intersect every majority.
    TransferFromQuorum,
    /// A new acceptor completes state transfer before it votes.
    NewAcceptorTransfers,
    /// An acceptor that belongs to both the old and the new set also completes state transfer before it votes
    /// again.
    RetainedAcceptorTransfers,
    /// In a state transfer, an acceptor discards its own records from earlier epochs, because they may belong
    /// to registers that have since been garbage-collected.
    DiscardStaleState,
    /// A node that stops being a replica of a partition also stops being its acceptor. If the node becomes a
    /// replica again, it starts as a new acceptor.
    StatusEndsWithOwnership,
    /// A move ends only when all new acceptors have completed state transfer.
    TransferBeforeEnd,
    /// A node does not vote if its peers remember a later state of its data directory, as after a restore
    /// from a backup.
    DetectRollback,

    // Recovering from disk faults (`docs/concepts/disks.md`).
    /// The salvage of a corrupt SSTable keeps the intact records of registers.
    SalvageRegisters,
    /// A store that meets a corrupt block while it opens salvages the file, and tries again.
    SalvageAtStartup,
    /// Synced batches that are missing from the end of the write-ahead log count as lost, not as a torn write.
    DetectLostTail,
    /// A hole in the unsynced part of the write-ahead log does not count as corruption.
    TolerateUnsyncedHoles,
    /// A node that has stopped with writes that may have been unsynced counts as incomplete, even if its log ends cleanly.
    DoubtUnsyncedWrites,
    /// Whether a removal puts data at risk is judged by the configuration under which the nodes reported.
    AssessRiskInReportedEpoch,

    // Watches.
    /// A watch's read of a key includes the versions of the replicas that reported the key.
    WatchReadsLoggedVersions,
    /// A watch resets unless some replica of each partition has stored it since the watch last caught up.
    WatchNeedsOldReplica,

    // Starting and stopping a node.
    /// A node does not begin to issue HLC timestamps merely because a peer has responded to a time request.
    TimestampsAwaitAgreement,
    /// Writes are ordered by cluster time as if it had never been set back.
    HighWaterTimestamps,
    /// A node that does not know cluster time also requests the time from peers that have connected to it.
    TimeFromInboundPeers,
    /// A stopping node also waits for the tasks that its last requests spawn.
    StopAwaitsSpawnedTasks,
}
