//! This member's copy of the data, as requests use it: what it answers and takes in, the versions it gives, and whom it owes
//! a write. Refuses to ask another member.

mod durable;
pub(crate) mod registers;
pub(crate) mod settled;
pub(crate) mod stamps;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chinwag_membership::NodeId;
use chinwag_merkle::{Element, TreeId};
use chinwag_protocol::wire::Refusal;
use chinwag_storage::{
    Causal, Change, Commit, Delta, Draft, KeyState, Merged, ParkError, ReadError, Stamp, StampClock, Store,
    StoreKey, WriteError, Written,
};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tracing::Instrument;

use crate::ambient::Ambient;
use crate::buckets::{Kind, SIBLINGS_MAX, content};
use crate::config::VALUE_BYTES_LIMIT;
use crate::count::{Counter, HighWater};
use crate::place::Place;
use crate::witness::{Moment, Source, Witness};
use durable::Durable;
use registers::Registers;
use settled::Settled;
use stamps::Stamps;

/// What a sibling takes besides its value, at most: its dot and its length.
const SIBLING_BYTES: usize = 32;
/// With so many siblings of a key there is a program that does not reconcile, and it is time to say so.
const SIBLINGS_MANY: u64 = 25;

/// The copy of this member.
#[derive(Debug)]
pub(crate) struct Replica {
    me: NodeId,
    ambient: Arc<Ambient>,
    store: Arc<Store>,
    stamps: Arc<Stamps>,
    witness: Option<Arc<dyn Witness>>,
    /// Members that miss a write for which no hint could be kept.
    owed: Mutex<BTreeSet<NodeId>>,
    /// Trees that a session waits for, and the news that there are any.
    wanted: (Mutex<BTreeSet<TreeId>>, Notify),
    durable: Durable,
    /// The most siblings that a put has left here.
    pub(crate) siblings: HighWater,
    /// Writes that came without the siblings that were here already.
    pub(crate) deltas: Counter,
    pub(crate) settled: Arc<Settled>,
    pub(crate) registers: Registers,
}

impl Replica {
    pub(crate) fn new(
        me: NodeId,
        ambient: Arc<Ambient>,
        store: Arc<Store>,
        stamps: Arc<Stamps>,
        witness: Option<Arc<dyn Witness>>,
    ) -> Self {
        Self {
            me,
            ambient,
            registers: Registers::new(store.registers()),
            store,
            stamps,
            witness,
            owed: Mutex::default(),
            wanted: Default::default(),
            durable: Durable::new(),
            siblings: HighWater::default(),
            deltas: Counter::default(),
            settled: Arc::default(),
        }
    }

    /// Tells this start from all others, also from those of a copy of the directory.
    pub(crate) fn boot(&self) -> u64 {
        self.store.identity().actor.0
    }

    /// What this member knows of `key`, with what it keeps of it for absent primaries. If it holds nothing, the state has
    /// no siblings, and a context of all that it has seen the end of. With it the element of the key's record, if that is all.
    pub(crate) fn read(
        &self,
        key: &StoreKey,
        trace: Option<u64>,
    ) -> Result<(Arc<KeyState>, Option<Element>), ReadError> {
        let held = self.known_of(key)?;
        self.saw(trace, self.me, Moment::Served);
        Ok(held)
    }

    fn known_of(&self, key: &StoreKey) -> Result<(Arc<KeyState>, Option<Element>), ReadError> {
        let mut hinted = KeyState::default();
        for backlog in self.store.backlogs() {
            if let Some(state) = self.store.hinted(backlog.target, key)? {
                hinted.take_answer(&state, self.last_stamp());
            }
        }
        if hinted.siblings().is_empty() {
            return self.store.read_with_element(key);
        }
        if let Some(state) = self.store.get(key)? {
            hinted.take_answer(&state, self.last_stamp());
        }
        Ok((Arc::new(hinted), None))
    }

    /// As [`Replica::read`], without what it keeps for others.
    pub(crate) fn read_own(&self, key: &StoreKey) -> Result<Arc<KeyState>, ReadError> {
        self.store.read(key)
    }

    /// The same with the clock of the key's tree, for a session. A hint may be of what has been deleted since.
    pub(crate) fn vouch(
        &self,
        key: &StoreKey,
        trace: Option<u64>,
    ) -> Result<(Arc<KeyState>, Option<Element>, Causal), ReadError> {
        let held = self.store.read_with_clock(key)?;
        self.saw(trace, self.me, Moment::Served);
        Ok(held)
    }

    /// The state that `delta` stands for, if its other siblings are here.
    pub(crate) fn complete(&self, key: &StoreKey, delta: Delta) -> Option<KeyState> {
        delta.complete(&*self.store.get(key).ok()??).inspect(|_| self.deltas.increment())
    }

    /// Notes that a session waits for something of a tree.
    pub(crate) fn want(&self, tree: TreeId) {
        self.wanted.0.lock().insert(tree);
        self.wanted.1.notify_one();
    }

    /// The trees that were wanted since the last call, once there are any.
    pub(crate) async fn wanted(&self) -> BTreeSet<TreeId> {
        self.wanted.1.notified().await;
        std::mem::take(&mut self.wanted.0.lock())
    }

    /// Makes the stamps of all further writes later than this one, unless it is from too far ahead.
    pub(crate) fn write_after(&self, stamp: Stamp) {
        self.stamps.take(stamp);
    }

    /// Takes in `state`, or keeps it as a hint for an absent primary; returns once it is durable. A version whose stamp is
    /// too far ahead does not count as stored: it is taken in, and stays until anything else is written.
    pub(crate) async fn write(
        &self,
        key: &StoreKey,
        state: &KeyState,
        hint_for: Option<NodeId>,
        trace: Option<u64>,
    ) -> Result<(), String> {
        let settled = self.ambient.clocks.settled();
        let mut taken = self.take(key, state, hint_for, trace);
        if let Err(WriteError::TimeInDoubt) = taken {
            settled.await;
            taken = self.take(key, state, hint_for, trace);
        }
        self.until_durable(taken.map_err(|error| error.to_string())??).await
    }

    /// The same for who does not wait: `then` is told what came of it.
    pub(crate) fn write_then(
        self: &Arc<Self>,
        key: &StoreKey,
        state: &Arc<KeyState>,
        hint_for: Option<NodeId>,
        trace: Option<u64>,
        then: impl FnOnce(Result<(), String>) + Send + 'static,
    ) {
        match self.take(key, state, hint_for, trace) {
            Ok(Ok(commit)) => self.after(commit, then),
            Ok(Err(refused)) => then(Err(refused)),
            Err(WriteError::TimeInDoubt) => {
                let (this, key, state) = (self.clone(), key.clone(), state.clone());
                let writing = async move { then(this.write(&key, &state, hint_for, trace).await) };
                self.ambient.tasks.spawn(writing.in_current_span());
            }
            Err(error) => then(Err(error.to_string())),
        }
    }

    /// Takes in `state`, or keeps it as a hint; what resolves once it is durable, or why it does not count.
    fn take(
        &self,
        key: &StoreKey,
        state: &KeyState,
        hint_for: Option<NodeId>,
        trace: Option<u64>,
    ) -> Result<Result<Commit, String>, WriteError> {
        if let Some(stamp) = state.stamp() {
            self.stamps.take(stamp);
        }
        let commit = match hint_for {
            None => {
                let merged = self.store.merge(key, state)?;
                self.took_in(key, &merged, trace.map_or(Source::Hint, Source::Request));
                if let Some(stamp) = merged.ahead {
                    return Ok(Err(self.too_far_ahead(stamp)));
                }
                merged.commit
            }
            Some(primary) => {
                if let Some(stamp) = state.stamp().filter(|it| it.is_ahead_of(self.last_stamp())) {
                    return Ok(Err(self.too_far_ahead(stamp)));
                }
                match self.store.park(primary.0, key, state, self.ambient.now()) {
                    Ok(parked) => parked.commit,
                    Err(ParkError::Write(error)) => return Err(error),
                    Err(error @ ParkError::Quota { .. }) => {
                        self.owed.lock().insert(primary);
                        return Ok(Err(error.to_string()));
                    }
                }
            }
        };
        self.saw(trace, self.me, Moment::Served);
        Ok(Ok(commit))
    }

    fn too_far_ahead(&self, stamp: Stamp) -> String {
        let ahead = Duration::from_millis(stamp.millis().saturating_sub(self.ambient.clocks.now()));
        format!("the version's stamp is {ahead:?} ahead of the cluster's time: compare the members' clocks")
    }

    /// Gives a write its version, as the kind of its bucket has it.
    pub(crate) fn put(
        &self,
        place: &Place,
        context: &Causal,
        value: Option<Bytes>,
        dependencies: Bytes,
    ) -> Result<Written, Refusal> {
        let now = self.ambient.clocks.now();
        let draft = Draft { content: content(&place.bucket, value, self.ambient.now()), dependencies };
        if place.bucket.kind == Kind::Siblings {
            let value_bytes = draft.content.value_bytes();
            let may = |state: &KeyState| check_siblings(place, state, context, value_bytes);
            let written = self.store.put_if(&place.key, context, draft, now, may);
            let written = written.map_err(|error| cannot_write(&error))??;
            self.note_siblings(&place.bucket.name, written.state.siblings().len());
            return Ok(written);
        }
        let written = self.store.put_latest(&place.key, draft).map_err(|error| cannot_write(&error))?;
        if let Some(stamp) = written.state.stamp() {
            self.stamps.take(stamp);
        }
        Ok(written)
    }

    /// Warns once of keys whose siblings pile up.
    fn note_siblings(&self, bucket: &str, siblings: usize) {
        let most = self.siblings.value();
        self.siblings.note(siblings);
        if most < SIBLINGS_MANY && self.siblings.value() >= SIBLINGS_MANY {
            tracing::warn!(
                bucket,
                siblings,
                "a key's siblings pile up: some program puts without the context of what it got"
            );
        }
    }

    /// The last stamp that can have been given by now; `None` while the cluster's time is not known.
    pub(crate) fn last_stamp(&self) -> Option<Stamp> {
        self.stamps.last()
    }

    /// The first of these members that misses a write for which no hint could be kept: it is the next to be compared with.
    pub(crate) fn first_owed(&self, members: &[NodeId]) -> Option<NodeId> {
        let owed = self.owed.lock();
        members.iter().copied().find(|it| owed.contains(it))
    }

    /// Notes that `member` was compared with.
    pub(crate) fn no_longer_owes(&self, member: NodeId) {
        self.owed.lock().remove(&member);
    }

    /// Tells the witness, if there is one and the request is traced.
    pub(crate) fn saw(&self, trace: Option<u64>, replica: NodeId, moment: Moment) {
        if let (Some(trace), Some(witness)) = (trace, &self.witness) {
            witness.saw(trace, replica, moment);
        }
    }

    /// Tells the witness, if there is one, of what this replica took in.
    pub(crate) fn took_in(&self, key: &StoreKey, merged: &Merged, source: Source) {
        if let Some(witness) = self.witness.as_ref().filter(|_| merged.change == Change::Versions) {
            let dots = merged.state.siblings().iter().map(|it| (it.dot.actor.0, it.dot.seq));
            witness.took_in(self.me, &key.key, dots.collect(), source);
        }
    }
}

/// Refuses a put that would leave more siblings than its bucket allows, or than can travel together. One that reconciles
/// them is taken.
fn check_siblings(
    place: &Place,
    state: &KeyState,
    context: &Causal,
    value_bytes: usize,
) -> Result<(), Refusal> {
    let left = state.siblings().iter().filter(|it| !context.covers(it.dot));
    let (count, bytes) = left.fold((0, 0), |(count, bytes), it| {
        (count + 1, bytes + SIBLING_BYTES + it.content.value_bytes() + it.dependencies.len())
    });
    let is_few = count < place.bucket.siblings_max.unwrap_or(SIBLINGS_MAX);
    if count == 0 || is_few && bytes + value_bytes <= VALUE_BYTES_LIMIT {
        return Ok(());
    }
    Err(Refusal::invalid(format!(
        "the key already has {count} siblings of {bytes} bytes that this put has not seen: reconcile first, that is get the \
         key and put one value with the context you got"
    )))
}

/// A store that takes no write has changed nothing.
fn cannot_write(error: &WriteError) -> Refusal {
    Refusal::unavailable(format!("the coordinating member cannot write: {error}"))
}
