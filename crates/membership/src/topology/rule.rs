//! The safety rules of deciding and moving, by name, so that tests can take one away and see what breaks. Outside tests all of
//! them hold, and asking costs nothing.

/// One rule. `docs/ring.md` and `docs/registers.md` have the shortest failure without each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TopologyRule {
    /// A proposer that finds an accepted value proposes that one.
    AdoptAcceptedValue,
    /// Its own wish is worked out anew on the configuration that won.
    Reevaluate,
    /// The voters of a configuration decide the next, whomever that names.
    OldVoters,
    /// Learning a configuration empties the vote.
    ResetAcceptorState,
    /// A voter votes on what follows its newest configuration, and on nothing else.
    VoteOnNextEpochOnly,
    /// Only what was decided is gone by, and spread.
    DecidedOnly,
    /// A voter that lost its disk is no voter.
    CheckStorageId,
    /// A promise is durable before it is sent.
    SyncPromise,
    /// So is an acceptance.
    SyncAccept,
    /// So is all that a member reports of itself, or lets another copy.
    SyncReport,
    /// Another cluster's configurations are not followed.
    IgnoreOtherClusters,
    /// Generations are drawn, not counted.
    RandomGeneration,
    /// Who knows more than a recovery did does not follow it.
    RejectStaleRecovery,
    /// Only who follows this chain is admitted.
    JoinNeedsCurrentReport,
    /// A directory that was dismissed is never admitted again.
    NoRejoin,
    /// That a voter has left is decided by its successors.
    ReplaceVoterFirst,
    /// Once reads have turned, owners do not change until the move has ended.
    FreezeAfterSwitch,
    /// Reads turn once all new owners are filled.
    SyncBeforeSwitch,
    /// A replica serves only requests that go by the same owners as it does.
    CheckEpochTag,
    /// A member that starts asks the voters before it answers a strict read.
    ConfirmOnStartup,
    /// Reads ask the former owners until they turn.
    ReadOld,
    /// A write needs W of the former owners.
    AckOld,
    /// And W of the new ones.
    AckNew,
    /// An owner's answer counts once it is filled.
    CountSyncedOnly,
    /// It is filled after a whole exchange with every other owner.
    SyncWithAll,
    /// Both knew the owners when that exchange began.
    SyncInSameEpoch,
    /// That exchange had no cut.
    SyncWithoutCutoff,
    /// Owners that stay, or return, are filled anew.
    ResyncRetained,
    /// No owner is left out for being down.
    WaitForDownReplicas,
    /// A move ends once all former owners know that reads have turned.
    SwitchBeforeEnd,
    /// A move that is changed keeps its former owners.
    KeepOldReplicas,
    /// A former owner keeps its copy until the move has ended.
    DropLate,
    /// A former owner drops its copy after a whole exchange with the owners.
    HandoffBeforeDrop,
    /// With every one of them.
    HandoffToAll,
    /// A tombstone stays until all former owners have seen it.
    PurgeOld,
    /// And all new ones.
    PurgeNew,
    /// A hint for a member that is no owner goes to those that are.
    RerouteHints,
    /// An acceptor of registers answers only those that go by the same acceptors.
    AcceptorChecksEpoch,
    /// Registers are copied only from who goes by the new acceptors, and so votes with the former ones no more.
    TransferFromSealed,
    /// From so many that every majority is met.
    TransferFromQuorum,
    /// A new acceptor copies before it votes.
    NewAcceptorTransfers,
    /// So does one that stays.
    RetainedAcceptorTransfers,
    /// It first drops what it has from earlier times.
    DiscardStaleState,
    /// A seat goes with the partition: who owns it again later has none.
    StatusEndsWithOwnership,
    /// A move ends once all new acceptors have copied.
    TransferBeforeEnd,
    /// A directory that is older than the others remember it does not vote.
    DetectRollback,
}

#[cfg(not(any(test, feature = "switches")))]
impl TopologyRule {
    /// Whether a test has taken the rule away: never, in this build.
    #[inline]
    pub const fn is_disabled(self) -> bool {
        false
    }
}

#[cfg(any(test, feature = "switches"))]
thread_local!(static DISABLED: std::cell::Cell<Option<TopologyRule>> = const { std::cell::Cell::new(None) });

#[cfg(any(test, feature = "switches"))]
impl TopologyRule {
    /// Whether a test has taken the rule away.
    pub fn is_disabled(self) -> bool {
        DISABLED.get() == Some(self)
    }

    /// Runs `test` without the rule, on this thread.
    pub fn with_disabled<T>(self, test: impl FnOnce() -> T) -> T {
        DISABLED.set(Some(self));
        let outcome = test();
        DISABLED.set(None);
        outcome
    }
}
