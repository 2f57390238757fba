//! Lets the writes of a large key wait for each other, and combines those of a set or a hash.
//!
//! Each write of a typed key reads, merges and stores the whole value. While one write of a large key is in flight, further
//! ones therefore wait, which leaves the threads of all replicas to other keys. The waiting writes that change members or
//! fields then become a single write. The shared read begins after all of them have arrived, so each one observes what it would
//! have observed alone.
//!
//! A slow replica must not delay the writes that do not need it. The next write therefore waits for its predecessor at most for
//! the key's *pause*, which grows with the key's size. A key with many writers then stays idle for a further pause. That pause
//! does not overlap the predecessor, because a slow or busy machine would otherwise have no idle time, and would split the
//! writers into ever smaller groups.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use chinwag_protocol::typed::TypedOp;
use chinwag_protocol::wire::{ErrorResponse, Mutation, PutResponse};
use chinwag_storage::{KeyState, StoreKey};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, timeout};
use tracing::Instrument as _;

use super::Coordinator;
use super::outcomes::{RequestOutcomes, Responder};
use super::put::ValidatedPut;
use crate::background::TIMER_RESOLUTION;
use crate::gate::Deadline;

/// The pause of a key, for each KiB of its state. All replicas together work on a write for about a
/// sixth of this time.
const PAUSE_PER_KIB: Duration = Duration::from_micros(96);
const PAUSE_MAX: Duration = Duration::from_millis(50);
/// A write does not wait unless it has this many times the pause left.
const PAUSES_IN_TIMEOUT_MIN: u32 = 16;
/// After a combined write with this many parts, the next writes gather for a further pause.
const CROWD_MIN: usize = 8;
/// A put of a smaller value waits only if its key is already busy.
const LARGE_VALUE_BYTES: usize = 16 << 10;
/// The most operations, members and fields in one combined write, unless a single write has more.
const NAMES_MAX: usize = 256;

/// The keys that have a write in flight.
#[derive(Debug, Default)]
pub(super) struct BusyKeys(Mutex<BTreeMap<StoreKey, BusyKey>>);

#[derive(Debug, Default)]
struct BusyKey {
    /// The number of combined writes in flight, plus one while a task starts the waiting writes.
    holders: usize,
    /// `None` unless a task starts the waiting writes.
    waiting: Option<Vec<WaitingPut>>,
    pause: Duration,
    /// Notified when the last write in flight ends.
    drained: Arc<Notify>,
}

/// Keeps a key among the [`BusyKeys`].
#[derive(Debug)]
struct KeyHolder {
    keys: Arc<BusyKeys>,
    key: StoreKey,
}

#[derive(Debug)]
struct WaitingPut {
    put: ValidatedPut,
    responder: Responder,
}

/// The recipients of a combined write.
#[derive(Debug)]
pub(crate) struct CombinedWrites {
    /// The responder of each write with the number of its operations, in the order of the operations.
    parts: Vec<(Responder, usize)>,
    holder: KeyHolder,
}

impl BusyKeys {
    /// Returns true if `put` can write a large state, or would otherwise pass an earlier write of its key.
    pub(super) fn must_track(&self, put: &ValidatedPut) -> bool {
        let Mutation::Put { value, .. } = &put.request.mutation else { return true };
        value.as_ref().is_some_and(|value| value.len() >= LARGE_VALUE_BYTES)
            || self.0.lock().contains_key(&put.location.key)
    }

    fn hold(self: &Arc<Self>, key: &StoreKey, busy: &mut BusyKey) -> KeyHolder {
        busy.holders += 1;
        KeyHolder { keys: self.clone(), key: key.clone() }
    }
}

impl BusyKey {
    /// Removes the groups of writes that start next: one for a large key, and all for a small one.
    fn take_turn(&mut self) -> Vec<(WaitingPut, Vec<WaitingPut>)> {
        let count = if self.pause < TIMER_RESOLUTION { usize::MAX } else { 1 };
        std::iter::from_fn(|| take_group(self.waiting.as_mut()?)).take(count).collect()
    }
}

impl KeyHolder {
    fn duplicate(&self) -> Self {
        self.with(|busy| self.keys.hold(&self.key, busy))
    }

    fn with<T>(&self, access: impl FnOnce(&mut BusyKey) -> T) -> T {
        access(self.keys.0.lock().get_mut(&self.key).expect("a held key is busy"))
    }
}

impl Drop for KeyHolder {
    fn drop(&mut self) {
        if let Entry::Occupied(mut busy) = self.keys.0.lock().entry(self.key.clone()) {
            busy.get_mut().holders -= 1;
            match busy.get().holders {
                0 => drop(busy.remove()),
                1 => busy.get().drained.notify_waiters(),
                _ => {}
            }
        }
    }
}

impl CombinedWrites {
    pub(super) fn responders(&self) -> impl ExactSizeIterator<Item = &Responder> {
        self.parts.iter().map(|(responder, _)| responder)
    }

    pub(super) fn into_responders(self) -> impl Iterator<Item = Responder> {
        self.parts.into_iter().map(|(responder, _)| responder)
    }

    /// Returns the earliest arrival and the earliest end of all writes, so that the stall rule and the timeout hold for each.
    pub(super) fn deadline(&self) -> Deadline {
        self.responders()
            .map(Responder::deadline)
            .reduce(Deadline::earliest)
            .expect("a combined write has a part")
    }

    /// Sets the key's pause from the `state` that this write has stored.
    pub(super) fn record_state(&self, state: &KeyState) {
        let kib = u32::try_from(state.weight() >> 10).unwrap_or(u32::MAX);
        self.holder.with(|busy| busy.pause = PAUSE_PER_KIB.saturating_mul(kib).min(PAUSE_MAX));
    }

    /// Sends each write the replies to its own operations.
    pub(super) fn respond(self, outcomes: &RequestOutcomes, mut result: Result<PutResponse, ErrorResponse>) {
        let mut replies =
            result.as_mut().map(|it| std::mem::take(&mut it.replies)).unwrap_or_default().into_iter();
        for (responder, operations) in self.parts {
            let replies = replies.by_ref().take(operations).collect();
            responder
                .respond_to_put(outcomes, result.clone().map(|shared| PutResponse { replies, ..shared }));
        }
    }
}

impl WaitingPut {
    /// Returns true if the write has enough time left to wait for `pause`.
    fn can_wait(&self, pause: Duration) -> bool {
        let deadline = self.responder.deadline();
        deadline.remaining() >= pause * PAUSES_IN_TIMEOUT_MIN && Instant::now() < deadline.latest_start()
    }

    fn name_count(&self) -> usize {
        operations(&self.put).iter().map(|operation| operation.name_count().max(1)).sum()
    }

    /// Returns true if one write can stand for this one and for `other`. Neither loses more than 1/32 of its time.
    fn is_like(&self, other: &Self) -> bool {
        let kind = |Self { put, responder }: &Self| {
            (put.request.options.consistency, put.request.options.strict, responder.forwarder())
        };
        let [own, others] = [self, other].map(|it| it.responder.deadline().remaining());
        can_combine(&self.put)
            && can_combine(&other.put)
            && kind(self) == kind(other)
            && own.abs_diff(others) <= own.min(others) / 32
    }
}

fn operations(put: &ValidatedPut) -> &[TypedOp] {
    match &put.request.mutation {
        Mutation::Apply(operations) => operations,
        Mutation::Put { .. } | Mutation::PutSiblings { .. } => &[],
    }
}

/// Returns true if `put` only changes members or fields, and so has short replies. A session needs a read of its own.
fn can_combine(put: &ValidatedPut) -> bool {
    let changes_entries = |operation: &TypedOp| {
        matches!(
            operation,
            TypedOp::AddMembers(_)
                | TypedOp::RemoveMembers(_)
                | TypedOp::SetFields(_)
                | TypedOp::RemoveFields(_)
                | TypedOp::Increment { field: Some(_), .. }
                | TypedOp::Expire(..)
        )
    };
    put.request.session.is_none()
        && !operations(put).is_empty()
        && operations(put).iter().all(changes_entries)
}

impl Coordinator {
    /// Starts a write that [must be tracked](BusyKeys::must_track): at once if its key is not busy, and otherwise in its turn.
    pub(super) fn start_or_combine(&self, put: ValidatedPut, responder: Responder) {
        let write = WaitingPut { put, responder };
        let mut keys = self.busy_keys.0.lock();
        let key = &write.put.location.key;
        let busy = keys.entry(key.clone()).or_default();
        let gains_nothing =
            busy.pause < TIMER_RESOLUTION && busy.waiting.is_none() && !can_combine(&write.put);
        if busy.holders == 0 || gains_nothing || !write.can_wait(busy.pause) {
            let holder = self.busy_keys.hold(key, busy);
            drop(keys);
            return self.start_combined(write, Vec::new(), holder);
        }
        let holder = busy.waiting.is_none().then(|| self.busy_keys.hold(key, busy));
        busy.waiting.get_or_insert_default().push(write);
        drop(keys);
        if let Some((holder, this)) = holder.zip(self.this.upgrade()) {
            let task = async move {
                this.context.run_until_cancelled(this.serve_busy_key(&holder)).await.unwrap_or(())
            };
            self.context.tasks.spawn(task.in_current_span());
        }
    }

    /// Starts the waiting writes of a key in turns, until none is left.
    async fn serve_busy_key(&self, holder: &KeyHolder) {
        let mut is_crowded = false;
        loop {
            self.release_impatient_writes(holder);
            let (pause, drained, has_write_in_flight) =
                holder.with(|busy| (busy.pause, busy.drained.clone(), busy.holders > 1));
            if pause < TIMER_RESOLUTION {
                yield_now().await;
            } else {
                if has_write_in_flight {
                    timeout(pause, drained.notified()).await.ok();
                }
                if is_crowded {
                    sleep(pause).await;
                }
            }
            let groups = holder.with(BusyKey::take_turn);
            is_crowded = groups.iter().any(|(_, others)| others.len() + 1 >= CROWD_MIN);
            for (first, others) in groups {
                self.start_combined(first, others, holder.duplicate());
            }
            if !is_crowded && holder.with(|busy| busy.waiting.take_if(|it| it.is_empty()).is_some()) {
                return;
            }
        }
    }

    /// Starts the writes that cannot wait for another pause, or rejects them if their time to start has passed.
    fn release_impatient_writes(&self, holder: &KeyHolder) {
        let impatient = holder.with(|BusyKey { waiting, pause, .. }| {
            Vec::from_iter(waiting.get_or_insert_default().extract_if(.., |write| !write.can_wait(*pause)))
        });
        for write in impatient {
            if Instant::now() < write.responder.deadline().latest_start() {
                self.start_combined(write, Vec::new(), holder.duplicate());
            } else {
                let error = ErrorResponse::overloaded("too many writes wait for this key")
                    .with_hint("retry after a short delay, or divide the value among several keys");
                write.responder.reject(&self.outcomes, error);
            }
        }
    }

    fn start_combined(&self, first: WaitingPut, others: Vec<WaitingPut>, holder: KeyHolder) {
        let WaitingPut { mut put, responder } = first;
        let mut parts = vec![(responder, operations(&put).len())];
        for other in others {
            parts.push((other.responder, operations(&other.put).len()));
            if let (Mutation::Apply(all), Mutation::Apply(own)) =
                (&mut put.request.mutation, other.put.request.mutation)
            {
                all.extend(own);
            }
        }
        let responder = Responder::Combined(Box::new(CombinedWrites { parts, holder }));
        self.coordinate(self.peers.view(), put, responder);
    }
}

/// Removes the oldest of the `waiting` writes, and the others that can become one write with it.
fn take_group(waiting: &mut Vec<WaitingPut>) -> Option<(WaitingPut, Vec<WaitingPut>)> {
    let first = (!waiting.is_empty()).then(|| waiting.remove(0))?;
    let mut names = first.name_count();
    let others = Vec::from_iter(waiting.extract_if(.., |write| {
        let fits = names + write.name_count() <= NAMES_MAX && first.is_like(write);
        names += if fits { write.name_count() } else { 0 };
        fits
    }));
    Some((first, others))
}
