//! Named safety rules of reconfiguration and partition moves. A test can disable one rule to show that it is
//! necessary. Outside tests every rule is enabled, and the check compiles to nothing.

/// A safety rule. `docs/ring.md` and `docs/registers.md` give the shortest failing schedule without each
/// rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TopologyRule {
    /// A proposer that finds an accepted value proposes that value.
    AdoptAcceptedValue,
    /// A proposer that loses recomputes its change on top of the configuration that won.
    Reevaluate,
    /// The voters of the current configuration decide the next one, whichever voters the next one names.
    OldVoters,
    /// Learning a configuration resets the acceptor state.
    ResetAcceptorState,
    /// A voter votes only on the successor of its newest configuration.
    VoteOnNextEpochOnly,
    /// Only decided configurations are used and disseminated.
    DecidedOnly,
    /// A voter that lost its disk may no longer vote.
    CheckStorageId,
    /// A promise is durable before it is sent.
    SyncPromise,
    /// An acceptance is durable before it is sent.
    SyncAccept,
    /// All state that a node reports, or lets a peer copy, is durable first.
    SyncReport,
    /// A node does not adopt the configurations of another cluster.
    IgnoreOtherClusters,
    /// A generation is identified by a random number, not by a counter.
    RandomGeneration,
    /// A node does not adopt a recovery that started from an older epoch than the node's own.
    RejectStaleRecovery,
    /// A node may join only if it reports the cluster's current configuration.
    JoinNeedsCurrentReport,
    /// A data directory that has left or was removed never joins again.
    NoRejoin,
    /// A voter is marked as left only by the voters that replace it.
    ReplaceVoterFirst,
    /// After reads have switched, the replicas do not change until the move has ended.
    FreezeAfterSwitch,
    /// Reads switch only when all new replicas are synchronized.
    SyncBeforeSwitch,
    /// A replica serves only requests whose epoch tag equals its own.
    CheckEpochTag,
    /// A starting node confirms its configuration with the voters before it serves a strict read.
    ConfirmOnStartup,
    /// Reads go to the old replicas until the switch.
    ReadOld,
    /// During a move, a write needs W acknowledgements from the old replicas.
    AckOld,
    /// During a move, a write needs W acknowledgements from the new replicas.
    AckNew,
    /// A replica's response counts only after the replica is synchronized.
    CountSyncedOnly,
    /// A replica is synchronized only after a complete exchange with every other replica.
    SyncWithAll,
    /// An exchange counts towards synchronization only if both nodes knew the new replicas when it began.
    SyncInSameEpoch,
    /// An exchange counts towards synchronization only if it had no cutoff.
    SyncWithoutCutoff,
    /// Replicas that stay in the group, or return to it, synchronize again.
    ResyncRetained,
    /// Synchronization does not skip a replica that is down.
    WaitForDownReplicas,
    /// A move ends only when all old replicas know that reads have switched.
    SwitchBeforeEnd,
    /// A move that is redirected keeps its old replicas.
    KeepOldReplicas,
    /// An old replica keeps its copy until the move has ended.
    DropLate,
    /// An old replica drops its copy only after a complete exchange with the new replicas.
    HandoffBeforeDrop,
    /// An old replica hands off to every new replica.
    HandoffToAll,
    /// A tombstone is kept until all old replicas have seen it.
    PurgeOld,
    /// A tombstone is kept until all new replicas have seen it.
    PurgeNew,
    /// A hint for a member that is no longer a replica is delivered to the current replicas.
    RerouteHints,
    /// An acceptor of registers responds only to proposers that use the same set of acceptors.
    AcceptorChecksEpoch,
    /// Register state is transferred only from nodes that know the new acceptors, and so no longer vote with
    /// the old ones.
    TransferFromSealed,
    /// Register state is transferred from enough acceptors to intersect every majority.
    TransferFromQuorum,
    /// A new acceptor completes state transfer before it votes.
    NewAcceptorTransfers,
    /// An acceptor that stays in the group also completes state transfer before it votes again.
    RetainedAcceptorTransfers,
    /// An acceptor discards its state from earlier epochs before a state transfer.
    DiscardStaleState,
    /// A node that loses a partition loses its acceptor status, and does not regain it by owning the
    /// partition again.
    StatusEndsWithOwnership,
    /// A move ends only when all new acceptors have completed state transfer.
    TransferBeforeEnd,
    /// A node does not vote if its data directory is older than its peers remember.
    DetectRollback,
}

#[cfg(not(any(test, feature = "switches")))]
impl TopologyRule {
    /// Returns true if a test has disabled the rule. Always false in this build.
    #[inline]
    pub const fn is_disabled(self) -> bool {
        false
    }
}

#[cfg(any(test, feature = "switches"))]
thread_local!(static DISABLED: std::cell::Cell<Option<TopologyRule>> = const { std::cell::Cell::new(None) });

#[cfg(any(test, feature = "switches"))]
impl TopologyRule {
    /// Returns true if a test has disabled the rule on this thread.
    pub fn is_disabled(self) -> bool {
        DISABLED.get() == Some(self)
    }

    /// Runs `test` with the rule disabled on this thread.
    pub fn with_disabled<T>(self, test: impl FnOnce() -> T) -> T {
        DISABLED.set(Some(self));
        let outcome = test();
        DISABLED.set(None);
        outcome
    }
}
