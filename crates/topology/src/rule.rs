//! Named safety rules of reconfiguration and partition moves. A test can disable one rule to show that it is
//! necessary. Outside tests every rule is enabled, and the check compiles to nothing.

/// A safety rule. `docs/ring.md` and `docs/registers.md` give the shortest failing schedule without each
/// rule.
///
/// Several rules concern a move of a replica group from its old replicas to new ones. See
/// [`MovePhase`](crate::MovePhase) for its phases.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TopologyRule {
    /// A proposer that finds an accepted value proposes that value.
    AdoptAcceptedValue,
    /// A proposer whose proposal was not chosen recomputes its change on top of the configuration that was.
    Reevaluate,
    /// The voters of the current configuration decide the next one, whichever voters the next one names.
    OldVoters,
    /// A voter that learns a new configuration resets its Paxos acceptor state, because the next epoch is a
    /// new Paxos instance.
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
    /// A node makes its state durable before it reports that state or lets a peer copy it.
    SyncReport,
    /// A node does not adopt the configurations of another cluster.
    IgnoreOtherClusters,
    /// A generation of configurations (see [`ConfigurationId`](crate::ConfigurationId)) is identified by a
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
    ReadOld,
    /// During a move, a write needs W acknowledgements from the old replicas.
    AckOld,
    /// During a move, a write needs W acknowledgements from the new replicas.
    AckNew,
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
    DropLate,
    /// An old replica deletes its copy only after a complete anti-entropy exchange with the new replicas.
    HandoffBeforeDrop,
    /// An old replica hands off its data to every new replica, not only to one.
    HandoffToAll,
    /// A tombstone is kept until all old replicas have seen it.
    PurgeOld,
    /// A tombstone is kept until all new replicas have seen it.
    PurgeNew,
    /// A hint for a member that is no longer a replica is delivered to the current replicas.
    RerouteHints,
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
