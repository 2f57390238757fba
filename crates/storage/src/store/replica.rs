//! Owns the replica's rules: how a write is named, what a merge may teach the clock and what it may not bring back. Runs
//! under the store's lock. Refuses to wait for the disk.
//!
//! A tree's **clock** covers a dot only if this replica holds the version, or has seen it overwritten. On that rests
//! everything said of deletes, so the clock learns in three ways and no other:
//!
//! - a version that is written here adds its dot;
//! - a state that arrives adds the dots of its *siblings*, those included that are dropped at once: they were seen
//!   overwritten. Its context adds nothing. Coordinators round contexts up over dots of other keys, and clients bring
//!   contexts from anywhere: neither says that this replica saw anything;
//! - another replica's clock is added after an exchange that left no difference ([`Swap`](super::Swap)).
//!
//! A dot that the clock covers and the key's state lacks was therefore overwritten or deleted, and is **not taken back**,
//! whoever brings it and however late: a coordinator, a read repair, a hint, an exchange, a restored copy. So the record
//! of a deleted key can be removed ([`Store::purge`](super::Store::purge)) and the key stays deleted.

use super::by_tree::ByTree;
use super::cache::HotStates;
use super::contents::Contents;
use super::expiry::ExpirySchedule;
use super::graves::Graves;
use super::hints::Backlogs;
use super::index::IndexRebuild;
use super::journal::Journals;
use super::rule::Rule;
use super::saved::Walk;
use super::scan::element_of;
use super::vote_damage::VoteDamage;
use super::young::Young;
use super::{Change, Counters, Identity, Merged, WriteError, Written};
use crate::engine::{Batch, Commit, Engine, ReadError, Table};
use crate::format;
use crate::key::StoreKey;
use crate::version::{Actor, Causal, Dot, Draft, KeyState, Sibling, StampClock};
use bytes::Bytes;
use chinwag_merkle::{Cut, Element, TreeId};
use rand::Rng;
use rand::rngs::StdRng;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

static NO_STATE: KeyState = KeyState::vacant(Causal::EMPTY);

#[derive(Debug)]
pub(super) struct Replica {
    pub(super) engine: Arc<dyn Engine>,
    pub(super) journals: Arc<Journals>,
    pub(super) identity: Identity,
    /// What was seen of each tree; one without a clock has seen nothing.
    pub(super) clocks: ByTree<Causal>,
    /// The actors of whom the disk may say more or less than a tree's clock: what was forgotten, or lost, since it was
    /// stored.
    pub(super) forgotten: BTreeMap<TreeId, BTreeSet<Actor>>,
    /// The dots of which the disk may say less than a tree's clock: of each actor all from some number on.
    pub(super) unsaved: ByTree<Causal>,
    /// How often records of a tree were found bad, since the store was opened. An exchange that is under way then ends
    /// ([`Swap`](super::Swap)).
    pub(super) losses: BTreeMap<TreeId, u64>,
    /// The copies that are complete, and for which epoch.
    pub(super) filled: ByTree<u64>,
    pub(super) contents: Contents,
    /// Dots the clocks learned lately, and from when on they count in comparisons: when what they stand for does.
    pub(super) young: ByTree<Young>,
    pub(super) walk: Walk,
    pub(super) graves: Graves,
    pub(super) expiries: ExpirySchedule,
    pub(super) backlogs: Backlogs,
    /// Records known to be bad, so that each is counted and reported once.
    pub(super) bad: BTreeSet<(Table, Bytes)>,
    pub(super) counters: Counters,
    /// See [`Store::last_corruption`](super::Store::last_corruption).
    pub(super) last_corruption: Option<String>,
    /// How often the store has begun to respond to losses since it was opened.
    pub(super) recoveries: u64,
    /// True if an error has interrupted the response to losses.
    pub(super) is_recovery_unfinished: bool,
    pub(super) votes: Arc<VoteDamage>,
    /// The progress of the index rebuild. `None` while the index is complete.
    pub(super) index_rebuild: Option<IndexRebuild>,
    /// See [`StoreOptions::register_has_value`](super::StoreOptions::register_has_value).
    pub(super) register_has_value: fn(&[u8]) -> bool,
    pub(super) hot: HotStates,
    pub(super) rng: StdRng,
    pub(super) stamps: Option<Arc<dyn StampClock>>,
    /// The rule that a test takes away, to see that it is needed.
    #[cfg(test)]
    pub(super) without: Option<Rule>,
}

/// What was read of a key before it is changed.
#[derive(Debug, Default)]
pub(super) struct Loaded {
    pub(super) state: Option<KeyState>,
    /// The element the key's tree accounts for.
    pub(super) element: Option<Element>,
}

impl Replica {
    pub(super) fn put<E>(
        &mut self,
        key: &StoreKey,
        seen: &Causal,
        draft: Draft,
        now: u64,
        may: impl FnOnce(&KeyState) -> Result<(), E>,
    ) -> Result<Result<Written, E>, WriteError> {
        let old = self.load(key)?;
        if let Some(Err(why_not)) = old.state.as_ref().map(may) {
            return Ok(Err(why_not));
        }
        self.renew_actor_if_forgetful(self.tree_of(key), seen);
        let mut state = old.state.as_ref().unwrap_or(&NO_STATE).retaining(|it| !seen.covers(it.dot));
        let dot = self.next_dot(key);
        state.put(seen, dot, draft, now);
        let mut context = seen.clone();
        context.insert(dot);
        Ok(Ok(self.coordinated(key, &old, dot, context, state)))
    }

    pub(super) fn put_latest(&mut self, key: &StoreKey, draft: Draft) -> Result<Written, WriteError> {
        let old = self.load(key)?;
        let mut state = old.state.clone().unwrap_or_default();
        let stamp = self.next_stamp(state.stamp());
        let dot = self.next_dot(key);
        state.put_latest(dot, stamp, draft);
        Ok(self.coordinated(key, &old, dot, [dot].into_iter().collect(), state))
    }

    /// The name of the next version that this replica coordinates of a key.
    pub(super) fn next_dot(&self, key: &StoreKey) -> Dot {
        let actor = self.identity.actor;
        Dot::new(actor, self.clock(self.tree_of(key)).next_seq(actor))
    }

    /// Stores a version that was named here, with the clock that names the next one.
    fn coordinated(
        &mut self,
        key: &StoreKey,
        old: &Loaded,
        dot: Dot,
        context: Causal,
        state: KeyState,
    ) -> Written {
        let (mut batch, tree, state) = (Batch::default(), self.tree_of(key), Arc::new(state));
        self.clocks.or_default(tree).insert(dot);
        self.put_clock(&mut batch, tree, [dot.actor]);
        let (commit, element) = self.write(key, old, Some(&state), batch);
        let counts_from = self.contents.counts_from(key, element);
        self.note_young(tree, counts_from, [(dot, dot.seq)]);
        Written { dot, context, state, commit }
    }

    /// Takes in what another replica knows of a key. `theirs` is the clock it had when the exchange began in which it
    /// said so, and empty outside of exchanges: a sibling of ours that it covers and that `incoming` lacks was overwritten
    /// there, so it goes here too.
    pub(super) fn merge(
        &mut self,
        key: &StoreKey,
        incoming: &KeyState,
        theirs: &Causal,
    ) -> Result<Merged, WriteError> {
        let (old, tree) = (self.load(key)?, self.tree_of(key));
        let last = incoming.stamp().and_then(|_| self.last_stamp());
        let seen = self.clocks.get(tree);
        let is_new = incoming.siblings().iter().any(|it| seen.is_none_or(|seen| !seen.covers(it.dot)));
        let is_ahead = incoming.stamp().is_some_and(|stamp| stamp.is_ahead_of(last));
        if is_new && is_ahead && self.stamps.as_ref().is_some_and(|stamps| !stamps.is_confirmed()) {
            return Err(WriteError::TimeInDoubt);
        }
        let mut batch = Batch::default();
        self.renew_actor_if_forgetful(tree, incoming.context());
        let held = old.state.as_ref().unwrap_or(&NO_STATE);
        let mut state = held.retaining(|ours| {
            !incoming.overwrites(ours) && (incoming.has(ours.dot) || !theirs.covers(ours.dot))
        });
        let mut changed = state.siblings().len() != held.siblings().len();
        let refused = self.refusing(tree, old.state.as_ref(), incoming);
        let admitted = refused.as_ref().unwrap_or(incoming);
        let wronged = old.state.as_ref().and_then(|ours| ours.wronged(admitted, last));
        let report = state.merge(admitted);
        changed |= report.changed;
        if !report.skewed.is_empty() {
            self.counters.skewed_dots += report.skewed.len() as u64;
            tracing::error!(dots = ?report.skewed, "a dot names two values: was a data directory used twice?");
        }
        let mut seen: Causal = incoming.siblings().iter().map(|sibling| sibling.dot).collect();
        if !self.obeys(Rule::SiblingsOnly) {
            seen = incoming.context().clone();
        }
        let news = self.clocks.or_default(tree).learn(&seen);
        let is_news = !news.is_empty();
        let ahead = incoming.stamp().filter(|&stamp| is_news && stamp.is_ahead_of(last));
        // What is written again is later than what arrives, whatever that says of its time.
        let arrived =
            if wronged.is_some() || is_ahead { 0 } else { self.contents.stamp(incoming.written_at()) };
        if let Some(wronged) = wronged {
            seen.insert(self.write_again(key, &mut state, wronged, &mut batch));
            changed = true;
        }
        if self.forgotten.contains_key(&tree) {
            self.put_clock(&mut batch, tree, news.iter().map(|dot| dot.actor));
        } else if is_news {
            let unsaved = self.unsaved.or_default(tree);
            for dot in news {
                unsaved.insert_run(dot.actor, dot.seq, u64::MAX);
            }
            self.put_clock_of_gone(&mut batch, tree, incoming, &state);
        }
        // A state without siblings says nothing that the clock does not say: it is no record.
        let kept = Some(&state).filter(|state| !state.siblings().is_empty());
        changed &= kept.is_some() || old.state.is_some();
        let change = if changed { self.change(old.state.as_ref(), &state) } else { Change::None };
        // What was here before may itself not be durable yet. An empty batch waits for it.
        let (commit, element) = if changed {
            self.write(key, &old, kept, batch)
        } else {
            (self.engine.commit(batch), old.element)
        };
        if is_news {
            // What was overwritten before it arrived counts, like what overwrote it, from then on.
            let counts_from = self.contents.counts_from(key, element);
            self.note_young(tree, counts_from.max(arrived), seen.runs());
        }
        if incoming.written_at() < state.written_at() {
            self.note_late(key, element, incoming, &state);
        }
        Ok(Merged { change, state, skewed: report.skewed, ahead, commit })
    }

    /// What became of a state that is not what it was.
    fn change(&self, old: Option<&KeyState>, state: &KeyState) -> Change {
        let old = old.map_or(&[][..], KeyState::siblings);
        if old == state.siblings() {
            return Change::Past;
        }
        let now = self.contents.now().unwrap_or(0);
        let is_shown = |it: &Sibling| it.content.value_at(now).is_some();
        let has_new = state.siblings().iter().any(|it| !old.contains(it));
        if has_new || old.iter().any(|it| is_shown(it) && !state.has(it.dot)) {
            Change::Versions
        } else {
            Change::Tidied
        }
    }

    /// Accounts for a state that arrived after a younger version of its key: others had it for a while, so it is part of
    /// comparisons at cuts between the two. It is all that they see of the key, so that until the younger version counts
    /// the clock does not count what else is known of it: whoever is equal at such a cut may lack that.
    fn note_late(&mut self, key: &StoreKey, held: Option<Element>, late: &KeyState, state: &KeyState) {
        if late.siblings().is_empty() || self.contents.is_settled(late.written_at()) {
            return;
        }
        let place = format::state_key(key);
        let record = format::seal(Table::Keys, &place, late);
        let alone = element_of(self.contents.tree_key(), &place, &record);
        self.contents.superseded(key, held, alone, late.written_at());
        let mut hidden = state.context().clone();
        hidden.subtract(late.context());
        let counts_from = self.contents.counts_from(key, held);
        self.note_young(self.tree_of(key), counts_from, hidden.runs());
    }

    /// What of an incoming state may be taken in, if that is not all of it: what the clock covers and our own state
    /// lacks is over.
    fn refusing(&self, tree: TreeId, ours: Option<&KeyState>, incoming: &KeyState) -> Option<KeyState> {
        let clock = self.clock(tree);
        let is_over = |dot| {
            clock.covers(dot) && !ours.is_some_and(|ours| ours.has(dot)) && self.obeys(Rule::NotTakenBack)
        };
        if !incoming.siblings().iter().any(|theirs| is_over(theirs.dot)) {
            return None;
        }
        let mut admitted = incoming.clone();
        admitted.retain(|theirs| !is_over(theirs.dot));
        Some(admitted)
    }

    /// Adds another replica's clock. Sound after a whole exchange, and then only.
    pub(super) fn merge_clock(&mut self, tree: TreeId, clock: &Causal) -> Commit {
        let mut batch = Batch::default();
        self.renew_actor_if_forgetful(tree, clock);
        let ours = self.clocks.or_default(tree);
        let mut lacked = clock.clone();
        lacked.subtract(ours);
        let news = ours.learn(clock);
        self.put_clock(&mut batch, tree, news.iter().map(|dot| dot.actor));
        // Nothing says when they were written; it was not after the other side vouched for them.
        let now = self.contents.now().unwrap_or(0);
        // Nor do they count before what overwrote them does.
        let youngest = self.young.get(tree).map_or(0, Young::latest);
        self.note_young(tree, youngest.max(now), lacked.runs());
        self.engine.commit(batch)
    }

    /// Notes what the clock has learned, for comparisons at cuts before `written_at`.
    fn note_young(&mut self, tree: TreeId, written_at: u64, runs: impl IntoIterator<Item = (Dot, u64)>) {
        if !self.contents.is_settled(written_at) {
            runs.into_iter().for_each(|run| self.young.or_default(tree).note(written_at, run));
        }
    }

    /// Tells the time: what was written long ago is no longer told apart.
    pub(super) fn settle(&mut self, now: u64) {
        self.contents.settle(now);
        for (_, young) in self.young.iter_mut() {
            young.forget(|written_at| self.contents.is_settled(written_at));
        }
    }

    /// The dots of a tree's clock that do not count at a cut.
    pub(super) fn young_at(&self, tree: TreeId, cut: Cut) -> Causal {
        self.young
            .get(tree)
            .filter(|_| self.obeys(Rule::ClocksAtTheCut))
            .map(|it| it.at(cut))
            .unwrap_or_default()
    }

    /// Queues what the clock has learned, of these actors: a write costs the same whatever number of actors there ever
    /// were. If the clock has forgotten any since it was stored, it is stored anew.
    pub(super) fn put_clock(
        &mut self,
        batch: &mut Batch,
        tree: TreeId,
        news: impl IntoIterator<Item = Actor>,
    ) {
        let mut actors: SmallVec<[Actor; 4]> = news.into_iter().collect();
        if let Some(forgotten) = self.forgotten.remove(&tree) {
            actors.extend(forgotten);
            actors.extend(self.clock(tree).actors());
        }
        actors.sort_unstable();
        actors.dedup();
        for actor in actors {
            if let Some(unsaved) = self.unsaved.get_mut(tree) {
                unsaved.remove_run(actor, 1, u64::MAX);
            }
            let (place, dots) = (format::clock_key(tree, actor), self.clock(tree).of(actor));
            format::set(batch, Table::Clocks, place, Some(&dots).filter(|it| !it.is_empty()));
        }
    }

    /// Queues what is not stored yet of the clocks of those whose versions `before` had and `after` has not.
    ///
    /// The stored clock may lag behind what is held, which the next start learns from the records
    /// ([`saved`](super::saved)), and not behind what is gone. So a disk that is filled with versions of many writers
    /// does not write all their clocks, full of gaps until the last, with each of them.
    fn put_clock_of_gone(&mut self, batch: &mut Batch, tree: TreeId, before: &KeyState, after: &KeyState) {
        let Some(unsaved) = self.unsaved.get(tree) else { return };
        let gone = before.siblings().iter().map(|it| it.dot).filter(|&dot| !after.has(dot));
        let gone: SmallVec<[Actor; 4]> =
            gone.filter(|&dot| unsaved.covers(dot)).map(|dot| dot.actor).collect();
        if self.obeys(Rule::StoredBeforeGone) {
            self.put_clock(batch, tree, gone);
        }
    }

    /// What is stored of a key, from memory if it is hot.
    pub(super) fn load(&mut self, key: &StoreKey) -> Result<Loaded, ReadError> {
        if let Some(hot) = self.hot.get(key) {
            return Ok(Loaded { state: Some(hot.state()), element: Some(hot.element) });
        }
        let place = format::state_key(key);
        match self.read(Table::Keys, &place)? {
            Found::Nothing | Found::Bad => Ok(Loaded::default()),
            Found::Record { body, record } => {
                let element = element_of(self.contents.tree_key(), &place, &record);
                self.hot.insert(key, &body, format::body(&record), element);
                Ok(Loaded { state: Some(body), element: Some(element) })
            }
        }
    }

    /// A record and what it carries; a bad one is counted and reported.
    pub(super) fn read<T: serde::de::DeserializeOwned>(
        &mut self,
        table: Table,
        place: &Bytes,
    ) -> Result<Found<T>, ReadError> {
        let Some(record) = self.engine.get(table, place)? else { return Ok(Found::Nothing) };
        match format::open(table, place, &record) {
            Ok(body) => Ok(Found::Record { body, record }),
            Err(bad) => {
                self.report_bad(table, place, &bad);
                Ok(Found::Bad)
            }
        }
    }

    pub(super) fn note(&mut self, name: &str) -> Result<Option<Bytes>, ReadError> {
        match self.read(Table::Meta, &format::note_key(name))? {
            Found::Record { body, .. } => Ok(Some(body)),
            Found::Nothing | Found::Bad => Ok(None),
        }
    }

    /// Begins the clock of a tree anew. What is stored of it goes with the next write of it.
    pub(super) fn forget_clock(&mut self, tree: TreeId) {
        // Otherwise it would equal another at an earlier cut, and be taught a clock for what it no longer holds.
        if self.obeys(Rule::PastGoesToo) {
            self.contents.forget_past(tree);
        }
        if let Some(clock) = self.clocks.remove(tree) {
            self.forgotten.entry(tree).or_default().extend(clock.actors());
        }
    }

    /// Draws a new actor if anyone knows more of the present one than this replica does: then versions were forgotten
    /// in this very life, and their dots must not be given again. From then on the old actor's are a stranger's.
    pub(super) fn renew_actor_if_forgetful(&mut self, tree: TreeId, incoming: &Causal) {
        let actor = self.identity.actor;
        if incoming.highest(actor) > self.clock(tree).highest(actor) {
            self.renew_actor(incoming);
        }
    }

    /// Takes an actor that neither this store nor `incoming` has heard of.
    pub(super) fn renew_actor(&mut self, incoming: &Causal) {
        let actor = self.identity.actor;
        while self.identity.actor == actor || incoming.highest(self.identity.actor) > 0 {
            self.identity.actor = self.draw_actor();
        }
        self.counters.actors_drawn += 1;
        let drawn = self.identity.actor;
        tracing::info!(%actor, %drawn, "this store has forgotten writes of its own; it takes a new actor");
    }

    /// Draws an actor that this store has not heard of.
    pub(super) fn draw_actor(&mut self) -> Actor {
        loop {
            let drawn = Actor(self.rng.next_u64());
            if self.clocks.iter().all(|(_, clock)| clock.highest(drawn) == 0) {
                return drawn;
            }
        }
    }

    /// Writes a key's new state, or removes its record, and what follows from it; returns the key's element from now on.
    /// Nothing here can fail: the engine has admitted the batch.
    pub(super) fn write(
        &mut self,
        key: &StoreKey,
        old: &Loaded,
        state: Option<&KeyState>,
        mut batch: Batch,
    ) -> (Commit, Option<Element>) {
        if let Some(before) = &old.state {
            let after = state.unwrap_or(&NO_STATE);
            self.put_clock_of_gone(&mut batch, self.tree_of(key), before, after);
        }
        let place = format::state_place(key);
        let record = state.map(|state| format::seal(Table::Keys, &place, state));
        let element = record.as_ref().map(|record| element_of(self.contents.tree_key(), &place, record));
        if let (Some(state), Some(record), Some(element)) = (state, record, element) {
            self.hot.insert(key, state, format::body(&record), element);
            batch.put(Table::Keys, &place, record);
        } else {
            self.hot.remove(key);
            batch.remove(Table::Keys, &place);
        }
        if let Some(leaf) = self.contents.mark(key) {
            let mark = format::mark_key(self.tree_of(key), leaf);
            let record = format::seal(Table::Marks, &mark, &());
            batch.put(Table::Marks, mark, record);
        }
        let commit = self.commit_indexed(batch, key, old.state.as_ref(), state);

        if !self.bad.is_empty() {
            self.bad.remove(&(Table::Keys, format::state_key(key)));
        }
        self.graves.note(self.tree_of(key), key, old.state.as_ref(), state);
        if self.journals.head(key.bucket).is_some() {
            self.expiries.update(key, old.state.as_ref(), state);
        }
        // Nobody waits for the time of a stamp that is from too far ahead.
        let is_ahead =
            state.and_then(KeyState::stamp).is_some_and(|stamp| stamp.is_ahead_of(self.last_stamp()));
        let written_at = state.filter(|_| !is_ahead).map_or(0, KeyState::written_at);
        if let Some(crowded) = self.contents.apply(key, old.element, element, written_at) {
            self.recount(self.tree_of(key), crowded);
        }
        (commit, element)
    }

    /// Makes a leaf of the tree say what the records say.
    pub(super) fn recount(&mut self, tree: TreeId, leaf: chinwag_merkle::Interval) {
        if let Err(error) = self.rescan(tree, leaf) {
            tracing::warn!(%error, "a leaf could not be read; it is asked for again at its next write");
        }
    }

    pub(super) fn tree_of(&self, key: &StoreKey) -> TreeId {
        self.contents.layout().tree_of(key)
    }

    pub(super) fn clock(&self, tree: TreeId) -> &Causal {
        static NOTHING: Causal = Causal::EMPTY;
        self.clocks.get(tree).unwrap_or(&NOTHING)
    }

    pub(super) fn losses(&self, tree: TreeId) -> u64 {
        self.losses.get(&tree).copied().unwrap_or(0)
    }
}

/// What there is at a place.
pub(super) enum Found<T> {
    Nothing,
    Bad,
    Record { body: T, record: Bytes },
}
