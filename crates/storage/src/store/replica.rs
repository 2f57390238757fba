//! The write and merge rules of a replica: how a write gets its dot, which dots a merge adds to the replica
//! clock, and which versions it rejects.
//!
//! This code runs under the store's lock and never waits for a commit. Replica clocks are the server-wide
//! clocks of Gonçalves, Almeida, Baquero and Fonte, *Concise Server-Wide Causality Management for Eventually
//! Consistent Data Stores*, 2015, kept for each replica group.
//!
//! A group's **replica clock** contains a dot only if this replica stores that version or has seen it
//! superseded. The safety of deletes depends on this invariant, so the clock grows in only three ways:
//!
//! - A version that this replica coordinates adds its dot.
//! - An incoming state adds the dots of its *siblings*, including those that are dropped immediately as
//!   superseded. Its causal context adds nothing: coordinators round contexts up over the dots of other keys,
//!   and clients bring contexts from any replica, so a context does not prove that this replica has seen a
//!   version.
//! - A peer's replica clock is merged after a complete exchange ([`StateExchange`](super::StateExchange)).
//!
//! The clock stays small: the store keeps [scattered dots](super::clocks) apart until their gaps are closed.
//!
//! A dot that the clock contains and the key's state lacks was therefore overwritten or deleted. Such a
//! version is **never accepted again**, however late it arrives and from whichever source: a coordinator,
//! read repair, a hint, an exchange or a restored backup. The record of a deleted key can therefore be purged
//! ([`Store::purge`](super::Store::purge)), and the key stays deleted.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use chinwag_merkle::{Cutoff, EntryHash, ReplicaGroup};
use chinwag_safety::without_rule;
use rand::Rng;
use rand::rngs::StdRng;
use smallvec::SmallVec;

use super::actor_lineage::ActorLineage;
use super::cache::KeyCache;
use super::change_log::ChangeLogs;
use super::clocks::{Gaps, GroupClocks};
use super::expiry::ExpirySchedule;
use super::group_map::GroupMap;
use super::hints::HintBacklogs;
use super::index::IndexRebuild;
use super::leaf_scan::OpenScans;
use super::merkle_forest::MerkleForest;
use super::page::MergedKey;
use super::purged_deletes::PurgedDeletes;
use super::recent_dots::RecentDots;
use super::scan::entry_hash_of;
use super::scrub::LeafMaintenance;
use super::sizes::SizeCounters;
use super::time_index::TimeIndex;
use super::tombstone_gc::{PeerClocks, UnconfirmedDeletes};
use super::vote_losses::VoteLosses;
use super::write::{EncodedState, StagedWrites};
use super::{
    KeyStateChange, RegisterPresence, StoreCounters, StoreIdentity, StoreMergeResult, StorePutResult,
    WriteError,
};
use crate::engine::{ColumnFamily, Commit, Engine, ReadError, WriteBatch};
use crate::format;
use crate::key::{BucketId, StoreKey};
use crate::version::{
    Actor, ClientContext, Dot, DotSet, HlcSource, HlcTimestamp, KeyState, LwwTime, MergeReport, NewSiblings,
    NewVersion, StoredSibling, WrittenAt,
};

pub(super) static NO_STATE: KeyState = KeyState::context_only(DotSet::EMPTY);

/// The mutable state of a `Store`, behind its lock.
#[derive(Debug)]
pub(super) struct StoreState {
    pub(super) engine: Arc<dyn Engine>,
    pub(super) change_logs: Arc<ChangeLogs>,
    pub(super) identity: StoreIdentity,
    pub(super) lineage: ActorLineage,
    pub(super) clocks: GroupClocks,
    /// For each group whose replica clock was reset since it was stored, the actors whose stored entries may
    /// claim too much or too little.
    pub(super) stale_clock_actors: BTreeMap<ReplicaGroup, BTreeSet<Actor>>,
    /// The dots that a group's stored clock may lack: for each actor, all dots from some sequence number on.
    pub(super) unsaved: GroupMap<DotSet>,
    /// The number of times that each group has lost records since the store was opened. A change aborts the
    /// exchanges in progress ([`StateExchange`](super::StateExchange)).
    pub(super) loss_counts: BTreeMap<ReplicaGroup, u64>,
    /// The epoch for which each fully synced group was synced.
    pub(super) synced_epochs: GroupMap<u64>,
    /// See [`Store::held_since`](super::Store::held_since).
    pub(super) held_since: BTreeMap<ReplicaGroup, u64>,
    /// The groups for which this store has discarded a peer's states, because its disk was full.
    pub(super) outdated_groups: BTreeSet<ReplicaGroup>,
    pub(super) forest: MerkleForest,
    /// The dots that each replica clock gained recently, with the time from which their versions count in
    /// comparisons.
    pub(super) recent_dots: GroupMap<RecentDots>,
    pub(super) leaves: LeafMaintenance,
    pub(super) open_scans: OpenScans,
    pub(super) time_index: TimeIndex,
    pub(super) sizes: Arc<SizeCounters>,
    pub(super) peer_clocks: PeerClocks,
    pub(super) purged_deletes: PurgedDeletes,
    pub(super) unconfirmed_deletes: UnconfirmedDeletes,
    pub(super) expiries: ExpirySchedule,
    pub(super) backlogs: HintBacklogs,
    /// The buckets whose versions are discarded instead of merged.
    pub(super) deleted_buckets: BTreeSet<BucketId>,
    /// The records that are known to be corrupt, so that each is counted and reported once.
    pub(super) known_corrupt: BTreeSet<(ColumnFamily, Bytes)>,
    pub(super) counters: StoreCounters,
    /// See [`Store::last_corruption`](super::Store::last_corruption).
    pub(super) last_corruption: Option<String>,
    /// True if an error has interrupted the response to losses.
    pub(super) is_recovery_unfinished: bool,
    pub(super) vote_losses: Arc<VoteLosses>,
    /// The progress of the index rebuild. `None` while the index is complete.
    pub(super) index_rebuild: Option<IndexRebuild>,
    /// See [`StoreOptions::register_presence`](super::StoreOptions::register_presence).
    pub(super) register_presence: fn(&[u8]) -> RegisterPresence,
    pub(super) cache: KeyCache,
    /// The number of loads that have found their key in the cache.
    pub(super) cache_hits: u64,
    /// The number of loads that have read the engine.
    pub(super) cache_misses: u64,
    /// The length of the records that those loads have read, by which work on many keys ends its steps.
    pub(super) loaded_bytes: u64,
    pub(super) rng: StdRng,
    pub(super) hlc: Option<Arc<dyn HlcSource>>,
}

/// The stored state of a key, read before the key is changed.
#[derive(Debug, Default)]
pub(super) struct LoadedState {
    pub(super) state: Option<Arc<KeyState>>,
    /// The key's current entry hash in the Merkle tree.
    pub(super) entry_hash: Option<EntryHash>,
    /// True if the key is not cached, and the write must not cache it because no client has asked for it.
    pub(super) bypasses_cache: bool,
    /// True if the write only moves the key to or from this node, which is no change for watchers.
    pub(super) is_moved: bool,
}

impl LoadedState {
    pub(super) const fn stored(state: Arc<KeyState>, entry_hash: EntryHash) -> Self {
        Self { state: Some(state), entry_hash: Some(entry_hash), bypasses_cache: false, is_moved: false }
    }
}

impl StoreState {
    pub(super) fn put<E>(
        &mut self,
        key: &StoreKey,
        seen: Option<&ClientContext>,
        NewSiblings { first: version, others }: NewSiblings,
        written: WrittenAt,
        expired_by_ms: u64,
        check: impl FnOnce(&KeyState, &DotSet) -> Result<(), E>,
    ) -> Result<Result<StorePutResult, E>, WriteError> {
        let old = self.load(key)?;
        let idempotency_key = version.idempotency_key;
        if let Some(state) = old.state.clone()
            && let Some(earlier) = idempotency_key.and_then(|key| state.version_of_write(key))
        {
            let context = state.write_context(&seen.cloned().unwrap_or_default(), None, idempotency_key);
            // The earlier attempt may not be durable yet.
            let commit = self.engine.commit(WriteBatch::default());
            return Ok(Ok(StorePutResult {
                dot: earlier.dot,
                context,
                state,
                commit,
                timestamp: None,
                is_repeated: true,
            }));
        }
        let mut state = old.state.as_deref().cloned().unwrap_or_default();
        let replaced = state.replaced_by(seen, &version.content, expired_by_ms);
        if let Err(error) = check(&state, &replaced.dots) {
            return Ok(Err(error));
        }
        let group = self.group_of(key);
        let purged = self.purged_deletes_covered_by(seen, group);
        self.renew_actor_if_behind(group, &replaced.dots);
        self.renew_actor_if_behind(group, &purged);
        let dot = self.next_dot(key);
        state.replace(&replaced, dot, version, written);
        state.supersede_absent(&purged);
        let mut context = state.write_context(&replaced, Some(dot), idempotency_key);
        for (seq, version) in (dot.seq + 1..).zip(others) {
            let dot = Dot::new(dot.actor, seq);
            state.replace(&ClientContext::default(), dot, version, written);
            context.dots.insert(dot);
        }
        Ok(Ok(self.store_coordinated(key, &old, dot, context, state)))
    }

    pub(super) fn put_lww(
        &mut self,
        key: &StoreKey,
        version: NewVersion,
        now: LwwTime,
    ) -> Result<StorePutResult, WriteError> {
        let old = self.load(key)?;
        let mut state = old.state.as_deref().cloned().unwrap_or_default();
        let imposed = self.hlc.as_ref().and_then(|hlc| hlc.imposed());
        let time = imposed.map_or_else(|| self.next_lww_time(now, state.lww_time()), LwwTime::from);
        let dot = self.next_dot(key);
        if imposed.is_some() {
            let mut written = KeyState::default();
            written.put_lww(dot, time, version);
            state.merge(&written);
        } else {
            state.put_lww(dot, time, version);
        }
        let stored = self.store_coordinated(key, &old, dot, DotSet::from_iter([dot]), state);
        Ok(StorePutResult { timestamp: Some(time.timestamp), ..stored })
    }

    /// The dot for the next version of `key` that this replica coordinates.
    pub(super) fn next_dot(&self, key: &StoreKey) -> Dot {
        let actor = self.identity.actor;
        Dot::new(actor, self.clock(self.group_of(key)).next_seq(actor))
    }

    /// Stores a version that this replica coordinated, in one batch with the replica clock from which the
    /// next dot is derived. If the write took several dots, `dot` is the first.
    pub(super) fn store_coordinated(
        &mut self,
        key: &StoreKey,
        old: &LoadedState,
        dot: Dot,
        context: impl Into<ClientContext>,
        state: KeyState,
    ) -> StorePutResult {
        let context = context.into();
        let mut batch = WriteBatch::default();
        let group = self.group_of(key);
        let state = Arc::new(state);
        let last_seq = context.dots.highest(dot.actor).max(dot.seq);
        self.clocks.or_default(group).insert_run(dot.actor, dot.seq, last_seq);
        self.put_clock(&mut batch, group, [dot.actor]);
        let (commit, entry_hash) = self.write(key, old, Some(&state), batch);
        let counts_from = self.forest.counts_from(key, entry_hash);
        self.record_recent_dots(group, counts_from, [(dot, last_seq)]);
        StorePutResult { dot, context, state, commit, timestamp: None, is_repeated: false }
    }

    /// Merges another replica's state of a key. `peer_clock` is that replica's clock at the start of the
    /// exchange, and is empty outside exchanges. A local sibling that `peer_clock` contains and `incoming`
    /// lacks was superseded on the other replica, so it is dropped here too.
    pub(super) fn merge(
        &mut self,
        key: &StoreKey,
        incoming: &KeyState,
        peer_clock: &DotSet,
    ) -> Result<StoreMergeResult, WriteError> {
        let old = self.load(key)?;
        let mut writes = StagedWrites::default();
        let (MergedKey { change, state, future_timestamp, .. }, reused_dots) =
            self.stage_merge(&mut writes, key, &old, incoming, None, peer_clock)?;
        // The existing state may not be durable yet, so even an empty batch is committed, as a barrier.
        Ok(StoreMergeResult {
            change,
            state,
            reused_dots,
            future_timestamp,
            commit: self.commit_staged(writes),
        })
    }

    /// Like [`merge`](Self::merge), for a key whose stored state is known to be `old`, but only adds the changes to
    /// `writes`. `encoded` is the record of `incoming`, if the caller has it. Also returns the reused dots.
    pub(super) fn stage_merge<'a>(
        &mut self,
        writes: &mut StagedWrites<'a>,
        key: &'a StoreKey,
        old: &LoadedState,
        incoming: &KeyState,
        encoded: Option<&EncodedState>,
        peer_clock: &DotSet,
    ) -> Result<(MergedKey, Vec<Dot>), WriteError> {
        let group = self.group_of(key);
        let max_plausible = incoming.timestamp().and_then(|_| writes.max_plausible_timestamp(self));
        let ahead = self.check_timestamp(group, incoming, max_plausible)?;
        self.renew_actor_if_behind(group, incoming.context());
        let current = old.state.as_deref().unwrap_or(&NO_STATE);
        let filtered = self.without_superseded(group, current, incoming);
        let admitted = filtered.as_ref().unwrap_or(incoming);
        let (mut state, MergeReport { mut changed, reused_dots }) =
            merge_siblings(current, incoming, admitted, peer_clock);
        self.report_reused_dots(&reused_dots);
        changed |= state.siblings().len() > 1 && state.to_mut().remove_duplicates();

        let mut new_dots = self.clocks.add(group, incoming.siblings().iter().map(|sibling| sibling.dot));
        without_rule!(
            ClockFromSiblingsOnly,
            new_dots.in_clock.union_with(&self.clocks.merge(group, incoming.context()))
        );
        let future_timestamp = ahead.filter(|_| new_dots.has_any);

        let displaced = old.state.as_deref().and_then(|ours| ours.find_displaced(admitted, max_plausible));
        // A rewritten version is newer than the incoming one, so the incoming write time is ignored, as is
        // one from the future.
        let incoming_time_ms = if displaced.is_some() || ahead.is_some() {
            0
        } else {
            self.forest.effective_time_ms(incoming.written_at_ms())
        };
        let rewritten = displaced
            .map(|displaced| self.rewrite_displaced(key, state.to_mut(), displaced, &mut writes.batch));
        changed |= rewritten.is_some();
        if self.deleted_buckets.contains(&key.bucket) {
            changed |= state.to_mut().retain(|_| false);
        }
        self.put_merged_clock(&mut writes.batch, group, &new_dots.in_clock, incoming, &state);

        let encoded = encoded.filter(|encoded| *encoded.state == *state);
        let state = encoded.map_or_else(|| Arc::new(state.into_owned()), |encoded| encoded.state.clone());
        // A state without siblings adds nothing to the replica clock, so it is not stored.
        let is_kept = !state.siblings().is_empty();
        let (change, entry_hash) = if changed && (is_kept || old.state.is_some()) {
            let encode = || EncodedState::new(self.forest.tree_key(), key, state.clone());
            let new = is_kept.then(|| encoded.cloned().unwrap_or_else(encode));
            (self.classify_change(current, &state), self.stage_write(writes, key, old, new))
        } else {
            (KeyStateChange::None, old.entry_hash)
        };
        if new_dots.has_any || rewritten.is_some() {
            // A version that arrives already superseded counts at the same cutoffs as the version that
            // superseded it.
            let counts_from = self.forest.counts_from(key, entry_hash).max(incoming_time_ms);
            let rewritten = rewritten.map(|dot| (dot, dot.seq));
            self.record_recent_dots(group, counts_from, new_dots.in_clock.runs().chain(rewritten));
        }
        if incoming.written_at_ms() < state.written_at_ms() {
            self.record_late_state(key, entry_hash, incoming, &state);
        }
        Ok((MergedKey { change, state, future_timestamp, entry_hash }, reused_dots))
    }

    /// Returns the timestamp of `incoming` if it is implausible, given `max_plausible`. Fails if such a state has new
    /// versions while cluster time is unconfirmed.
    fn check_timestamp(
        &self,
        group: ReplicaGroup,
        incoming: &KeyState,
        max_plausible: Option<HlcTimestamp>,
    ) -> Result<Option<HlcTimestamp>, WriteError> {
        let ahead =
            incoming.lww_time().filter(|time| time.is_implausible(max_plausible)).map(|time| time.timestamp);
        let is_new = || incoming.siblings().iter().any(|sibling| !self.clocks.has_seen(group, sibling.dot));
        if ahead.is_some() && is_new() && self.hlc.as_ref().is_some_and(|hlc| !hlc.is_confirmed()) {
            return Err(WriteError::TimeUnconfirmed);
        }
        Ok(ahead)
    }

    fn report_reused_dots(&mut self, dots: &[Dot]) {
        if !dots.is_empty() {
            self.counters.reused_dots += dots.len() as u64;
            tracing::error!(
                ?dots,
                hint = "check whether a data directory was cloned or reused",
                "two different values have the same dot (version identifier)"
            );
        }
    }

    /// Adds to `batch` the replica clock entries that a merge must store at once, and marks the others as unsaved.
    /// `new_dots` are the dots that the clock gained from `incoming`.
    fn put_merged_clock(
        &mut self,
        batch: &mut WriteBatch,
        group: ReplicaGroup,
        new_dots: &DotSet,
        incoming: &KeyState,
        merged: &KeyState,
    ) {
        if self.stale_clock_actors.contains_key(&group) {
            self.put_clock(batch, group, new_dots.actors());
        } else if !new_dots.is_empty() {
            let unsaved = self.unsaved.or_default(group);
            for (dot, _) in new_dots.runs() {
                unsaved.insert_run(dot.actor, dot.seq, u64::MAX);
            }
            self.put_clock_for_removed(batch, group, incoming, merged);
        }
    }

    /// Classifies the change from `old` to `state`, which must differ.
    fn classify_change(&self, old: &KeyState, state: &KeyState) -> KeyStateChange {
        if old.siblings() == state.siblings() {
            return KeyStateChange::ContextOnly;
        }
        let now_ms = self.forest.now_ms().unwrap_or(0);
        let is_visible =
            |sibling: &StoredSibling| sibling.content.dead_since_ms().is_none_or(|time_ms| now_ms < time_ms);
        let has_new =
            state.siblings_missing_from(old).any(|sibling| !(sibling.is_freed() && old.has(sibling.dot)));
        if has_new
            || old.siblings_missing_from(state).any(|sibling| is_visible(sibling) && !state.has(sibling.dot))
        {
            KeyStateChange::Versions
        } else if old.siblings().len() == state.siblings().len() {
            KeyStateChange::ValuesFreed
        } else {
            KeyStateChange::TombstonesRemoved
        }
    }

    /// Records a state that arrived after a newer version of its key. Other replicas held that state for a
    /// while, so comparisons at cutoffs between the two versions use it. Such comparisons see nothing else of
    /// the key. Until the newer version counts, the key's other dots are therefore excluded from the replica
    /// clock at those cutoffs: a peer with an equal tree may lack them.
    fn record_late_state(
        &mut self,
        key: &StoreKey,
        current_hash: Option<EntryHash>,
        late: &KeyState,
        state: &KeyState,
    ) {
        if late.siblings().is_empty() || self.forest.is_before_window(late.written_at_ms()) {
            return;
        }
        let raw_key = format::state_key(key);
        let record = format::encode_record(ColumnFamily::Keys, &raw_key, late);
        let late_hash = entry_hash_of(self.forest.tree_key(), &raw_key, &record);
        if !self.forest.record_late_version(key, current_hash, late_hash, late.written_at_ms()) {
            return;
        }
        let mut hidden = state.context().clone();
        hidden.subtract(late.context());
        let counts_from = self.forest.counts_from(key, current_hash);
        self.record_recent_dots(self.group_of(key), counts_from, hidden.runs());
    }

    /// Removes from `incoming` the siblings that this replica has seen and the local state lacks, which
    /// are superseded. Returns `None` if there are no such siblings.
    fn without_superseded(
        &self,
        group: ReplicaGroup,
        ours: &KeyState,
        incoming: &KeyState,
    ) -> Option<KeyState> {
        without_rule!(RejectSuperseded, return None);
        let is_superseded = |dot| self.clocks.has_seen(group, dot) && !ours.has(dot);
        if !incoming.siblings_missing_from(ours).any(|theirs| is_superseded(theirs.dot)) {
            return None;
        }
        let mut admitted = incoming.clone();
        admitted.retain(|theirs| !is_superseded(theirs.dot));
        Some(admitted)
    }

    /// Merges a peer's replica clock as of `cutoff`. This is safe only after a complete exchange at that cutoff.
    pub(super) fn merge_clock(&mut self, group: ReplicaGroup, clock: &DotSet, cutoff: Cutoff) -> Commit {
        let mut batch = WriteBatch::default();
        self.renew_actor_if_behind(group, clock);
        let gained = self.clocks.merge(group, clock);
        self.put_clock(&mut batch, group, gained.actors());
        // The write times of these versions are unknown. Their dots must not count before the versions that superseded
        // them do. The peer's dots are proven to count at the cutoff, and the roots would differ without them.
        self.record_recent_dots(
            group,
            self.newest_write_ms(group).min(cutoff.last_included_ms()),
            gained.runs(),
        );
        self.engine.commit(batch)
    }

    /// Moves a group's scattered dots into its replica clock, unless too many `gaps` remain between them.
    pub(super) fn absorb_scattered_dots(&mut self, group: ReplicaGroup, gaps: Gaps) {
        let absorbed = self.clocks.absorb_scattered(group, gaps);
        if !absorbed.is_empty() {
            let mut batch = WriteBatch::default();
            self.put_clock(&mut batch, group, absorbed.actors());
            self.record_recent_dots(group, self.newest_write_ms(group), absorbed.runs());
            drop(self.engine.commit(batch));
        }
    }

    fn newest_write_ms(&self, group: ReplicaGroup) -> u64 {
        self.recent_dots.get(group).map_or(0, RecentDots::newest_ms)
    }

    /// Records that versions count from `written_at_ms` on, so that comparisons at earlier cutoffs exclude `runs`, the
    /// dots that the replica clock has gained with those versions.
    fn record_recent_dots(
        &mut self,
        group: ReplicaGroup,
        written_at_ms: u64,
        runs: impl IntoIterator<Item = (Dot, u64)>,
    ) {
        if !self.forest.is_before_window(written_at_ms) {
            self.recent_dots.or_default(group).record(written_at_ms, runs);
        }
    }

    /// Sets the wall time, and forgets the recent dots that now count at every cutoff.
    pub(super) fn advance_time(&mut self, now_ms: u64) {
        // After the time is set back, recent writes would be excluded from comparisons until it has caught up.
        if let Some(end_ms) = self.forest.end_of_history_if_set_back(now_ms) {
            self.advance_time(end_ms);
        }
        self.forest.advance_time(now_ms);
        for (_, recent_dots) in self.recent_dots.iter_mut() {
            recent_dots.prune(|written_at_ms| self.forest.is_before_window(written_at_ms));
        }
        for group in self.clocks.groups_with_scattered_dots() {
            self.absorb_scattered_dots(group, Gaps::Closing);
        }
    }

    /// The dots of a group's replica clock that do not count at a cutoff.
    pub(super) fn recent_dots_at(&self, group: ReplicaGroup, cutoff: Cutoff) -> DotSet {
        without_rule!(MergeClocksAtCutoff, return DotSet::default());
        self.recent_dots.get(group).map(|it| it.at(cutoff)).unwrap_or_default()
    }

    /// Adds the replica clock entries of the actors `changed_actors` to `batch`. Only those entries are
    /// written, so the cost of a write does not depend on the number of actors. If the clock was reset since
    /// it was stored, all its entries are rewritten.
    pub(super) fn put_clock(
        &mut self,
        batch: &mut WriteBatch,
        group: ReplicaGroup,
        changed_actors: impl IntoIterator<Item = Actor>,
    ) {
        let mut actors: SmallVec<Actor, 4> = changed_actors.into_iter().collect();
        if let Some(stale_actors) = self.stale_clock_actors.remove(&group) {
            // WAL recovery recognizes a reset by these removals.
            for actor in stale_actors {
                batch.remove(ColumnFamily::Clocks, format::clock_key(group, actor));
            }
            actors.extend(self.clock(group).actors());
        }
        actors.sort_unstable();
        actors.dedup();
        for actor in actors {
            if let Some(unsaved) = self.unsaved.get_mut(group) {
                unsaved.remove_run(actor, 1, u64::MAX);
            }
            let raw_key = format::clock_key(group, actor);
            let dots = self.clock(group).of_actor(actor);
            format::set(batch, ColumnFamily::Clocks, raw_key, Some(&dots).filter(|dots| !dots.is_empty()));
        }
    }

    /// Adds the `dots` of stored versions to the replica clock, which may lack them after a crash or a loss. The entries that
    /// gain a dot are added to `batch`.
    pub(super) fn recover_dots(
        &mut self,
        batch: &mut WriteBatch,
        group: ReplicaGroup,
        dots: impl IntoIterator<Item = Dot>,
    ) {
        let new_dots = self.clocks.add(group, dots).in_clock;
        if !new_dots.is_empty() {
            self.put_clock(batch, group, new_dots.actors());
        }
    }

    /// Adds to `batch` the unsaved replica clock entries of the actors whose versions are in `before` but not
    /// in `after`.
    ///
    /// The stored clock may lack versions that are stored, because the next start recovers those from the
    /// records ([`checkpoint`](super::checkpoint)). It must not lack versions that were removed. A replica
    /// thus avoids writing a clock entry with every version that it merges.
    pub(super) fn put_clock_for_removed(
        &mut self,
        batch: &mut WriteBatch,
        group: ReplicaGroup,
        before: &KeyState,
        after: &KeyState,
    ) {
        let Some(unsaved) = self.unsaved.get(group) else { return };
        let removed = before.siblings_missing_from(after).map(|it| it.dot).filter(|&dot| !after.has(dot));
        let removed: SmallVec<Actor, 4> =
            removed.filter(|&dot| unsaved.contains(dot)).map(|dot| dot.actor).collect();
        without_rule!(StoreClockOnRemoval, return);
        self.put_clock(batch, group, removed);
    }

    /// Loads the stored state of a key, from the key cache if possible.
    pub(super) fn load(&mut self, key: &StoreKey) -> Result<LoadedState, ReadError> {
        if let Some(cached) = self.cache.get(key) {
            self.cache_hits += 1;
            return Ok(LoadedState::stored(cached.state(), cached.entry_hash));
        }
        self.cache_misses += 1;
        let raw_key = format::state_key(key);
        match self.read(ColumnFamily::Keys, &raw_key)? {
            RecordLookup::Missing | RecordLookup::Corrupt => Ok(LoadedState::default()),
            RecordLookup::Record { body, record } => {
                let entry_hash = entry_hash_of(self.forest.tree_key(), &raw_key, &record);
                self.loaded_bytes += record.len() as u64;
                self.cache.insert(key, &body, format::body(&record), entry_hash);
                Ok(LoadedState::stored(body, entry_hash))
            }
        }
    }

    /// Reads and decodes a record. A corrupt record is counted and reported.
    pub(super) fn read<T: serde::de::DeserializeOwned>(
        &mut self,
        family: ColumnFamily,
        raw_key: &Bytes,
    ) -> Result<RecordLookup<T>, ReadError> {
        let Some(record) = self.engine.get(family, raw_key)? else { return Ok(RecordLookup::Missing) };
        match format::decode_record(family, raw_key, &record) {
            Ok(body) => Ok(RecordLookup::Record { body, record }),
            Err(error) => {
                self.report_corrupt(family, raw_key, &error);
                Ok(RecordLookup::Corrupt)
            }
        }
    }

    /// Resets a group's replica clock. The stored entries are replaced by the next write of the clock.
    pub(super) fn reset_clock(&mut self, group: ReplicaGroup) {
        if let Some(clock) = self.clocks.remove(group) {
            self.stale_clock_actors.entry(group).or_default().extend(clock.actors());
        }
        without_rule!(ResetClearsHistory, return);
        // With its history, the tree could equal a peer's at an earlier cutoff, and this replica would merge
        // a clock for versions that it no longer stores.
        self.forest.clear_history(group);
    }

    /// Generates a new actor if `incoming` has a higher dot of the current actor than the replica clock has.
    /// In that case this generation has lost some of its own writes, whose dots must not be issued again. The
    /// old actor is then treated like that of any other node.
    pub(super) fn renew_actor_if_behind(&mut self, group: ReplicaGroup, incoming: &DotSet) {
        let actor = self.identity.actor;
        if incoming.highest(actor) > self.clock(group).highest(actor) {
            self.renew_actor(incoming);
        }
    }

    /// Switches to a new actor that occurs neither in this store's replica clocks nor in `incoming`.
    pub(super) fn renew_actor(&mut self, incoming: &DotSet) {
        let actor = self.identity.actor;
        while self.identity.actor == actor || incoming.highest(self.identity.actor) > 0 {
            self.begin_lineage();
        }
        self.counters.actor_renewals += 1;
        let new_actor = self.identity.actor;
        tracing::info!(%actor, drawn = %new_actor, "this node has lost some of its own writes; it will \
            label new versions with a new writer id (actor), so that no version id is used twice");
    }

    /// Generates a random actor that occurs in none of this store's replica clocks.
    pub(super) fn generate_actor(&mut self) -> Actor {
        loop {
            let new_actor = Actor(self.rng.next_u64());
            if !self.has_seen_actor(new_actor) {
                return new_actor;
            }
        }
    }

    pub(super) fn has_seen_actor(&self, actor: Actor) -> bool {
        self.clocks.iter().any(|(_, clock)| clock.highest(actor) > 0)
    }

    pub(super) fn group_of(&self, key: &StoreKey) -> ReplicaGroup {
        self.forest.layout().group_of(key)
    }

    pub(super) fn clock(&self, group: ReplicaGroup) -> &DotSet {
        static EMPTY_CLOCK: DotSet = DotSet::EMPTY;
        self.clocks.get(group).unwrap_or(&EMPTY_CLOCK)
    }

    pub(super) fn loss_count(&self, group: ReplicaGroup) -> u64 {
        self.loss_counts.get(&group).copied().unwrap_or(0)
    }
}

/// The result of reading one record.
pub(super) enum RecordLookup<T> {
    Missing,
    Corrupt,
    Record { body: T, record: Bytes },
}

/// Merges `admitted`, which is the part of `incoming` that is not superseded here, into `current`. Drops the
/// siblings of `current` that the other replica has superseded.
fn merge_siblings<'a>(
    current: &KeyState,
    incoming: &KeyState,
    admitted: &'a KeyState,
    peer_clock: &DotSet,
) -> (Cow<'a, KeyState>, MergeReport) {
    if *current == NO_STATE {
        return (
            Cow::Borrowed(admitted),
            MergeReport { changed: *admitted != NO_STATE, reused_dots: Vec::new() },
        );
    }
    let is_dropped = |ours: &&StoredSibling| {
        incoming.supersedes(ours) || !incoming.has(ours.dot) && peer_clock.contains(ours.dot)
    };
    let dropped: DotSet =
        current.siblings_missing_from(incoming).filter(is_dropped).map(|it| it.dot).collect();
    let mut state = current.filtered(|ours| !dropped.contains(ours.dot));
    let mut report = state.merge(admitted);
    report.changed |= !dropped.is_empty();
    (Cow::Owned(state), report)
}
