//! The safety rules of deciding and moving, by name, so that tests can take one away and see what breaks. Outside tests all of
//! them hold, and asking costs nothing.

/// One rule. `docs/ring.md` and `docs/registers.md` have the shortest failure without each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    /// A proposer that finds an accepted value proposes that one.
    Finish,
    /// Its own wish is worked out anew on the configuration that won.
    Reevaluate,
    /// The voters of a configuration decide the next, whomever that names.
    OldVoters,
    /// Learning a configuration empties the vote.
    Slot,
    /// A voter votes on what follows its newest configuration, and on nothing else.
    Past,
    /// Only what was decided is gone by, and spread.
    DecidedOnly,
    /// A voter that lost its disk is no voter.
    Identity,
    /// A promise is durable before it is sent.
    SyncPromise,
    /// So is an acceptance.
    SyncAccept,
    /// So is all that a member reports of itself, or lets another copy.
    SyncReport,
    /// Another cluster's configurations are not followed.
    Foreign,
    /// Generations are drawn, not counted.
    Stamp,
    /// Who knows more than a recovery did does not follow it.
    Fork,
    /// Only who follows this chain is admitted.
    Asked,
    /// A directory that was dismissed is never admitted again.
    Readmit,
    /// That a voter has left is decided by its successors.
    Farewell,
    /// Once reads have turned, owners do not change until the move has ended.
    Unsettled,
    /// Reads turn once all new owners are filled.
    Active,
    /// A replica serves only requests that go by the same owners as it does.
    Refuse,
    /// A member that starts asks the voters before it answers a strict read.
    Confirm,
    /// Reads ask the former owners until they turn.
    ReadOld,
    /// A write needs W of the former owners.
    AckOld,
    /// And W of the new ones.
    AckNew,
    /// An owner's answer counts once it is filled.
    Filled,
    /// It is filled after a whole exchange with every other owner.
    FillAll,
    /// Both knew the owners when that exchange began.
    FillSealed,
    /// That exchange had no cut.
    FillWhole,
    /// Owners that stay, or return, are filled anew.
    FillAnew,
    /// No owner is left out for being down.
    Wait,
    /// A move ends once all former owners know that reads have turned.
    TurnFirst,
    /// A move that is changed keeps its former owners.
    KeepPrev,
    /// A former owner keeps its copy until the move has ended.
    DropLate,
    /// A former owner drops its copy after a whole exchange with the owners.
    Handover,
    /// With every one of them.
    HandAll,
    /// A tombstone stays until all former owners have seen it.
    PurgeOld,
    /// And all new ones.
    PurgeNew,
    /// A hint for a member that is no owner goes to those that are.
    Reroute,
    /// An acceptor of registers answers only those that go by the same acceptors.
    Fenced,
    /// Registers are copied only from who goes by the new acceptors, and so votes with the former ones no more.
    Seal,
    /// From so many that every majority is met.
    FetchMost,
    /// A new acceptor copies before it votes.
    Newcomer,
    /// So does one that stays.
    Retained,
    /// It first drops what it has from earlier times.
    Wipe,
    /// A seat goes with the partition: who owns it again later has none.
    Skipped,
    /// A move ends once all new acceptors have copied.
    Seated,
    /// A directory that is older than the others remember it does not vote.
    Rollback,
}

#[cfg(not(any(test, feature = "switches")))]
impl Rule {
    /// Whether a test has taken the rule away: never, in this build.
    #[inline]
    pub const fn is_off(self) -> bool {
        false
    }
}

#[cfg(any(test, feature = "switches"))]
thread_local!(static OFF: std::cell::Cell<Option<Rule>> = const { std::cell::Cell::new(None) });

#[cfg(any(test, feature = "switches"))]
impl Rule {
    /// Whether a test has taken the rule away.
    pub fn is_off(self) -> bool {
        OFF.get() == Some(self)
    }

    /// Runs `test` without the rule, on this thread.
    pub fn switched_off<T>(self, test: impl FnOnce() -> T) -> T {
        OFF.set(Some(self));
        let outcome = test();
        OFF.set(None);
        outcome
    }
}
