//! Lets the writes of a large key wait for each other, and combines those of a set or a hash.
//!
//! Each write of a typed key reads, merges and stores the whole value. While one write of a large key is in flight, further
//! ones therefore wait, which leaves the threads of all replicas to other keys. The waiting writes that change members or
//! fields then become a single write. The shared read begins after all of them have arrived, so each one observes what it would
//! have observed alone.
//!
//! A slow replica must not delay the writes that do not need it. The next write therefore waits for its predecessor only for a
//! time that is proportional to the key's *pause*, which grows with the key's size.
//!
//! After a combined write, the key stays *idle* for about the time that combining has saved, so that the next writes gather. The
//! idle time begins when the write has ended, because a slow or busy machine would otherwise have none. The gets of such a key
//! also wait for its next turn, and then share one read, because each would find the replicas different and merge their states.
//! If the key's writers use other nodes, a get that finds the replicas different starts the turns.
//!
//! A request with a short timeout is *hurried*: it waits for at most a quarter of its timeout, and then starts its group out of turn.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::iter::once;
use std::sync::Arc;
use std::time::Duration;

use chinwag_protocol::typed::TypedOp;
use chinwag_protocol::wire::{ErrorResponse, Mutation, PutResponse, RequestOptions};
use chinwag_storage::{KeyState, StoreKey};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::Instrument as _;

use super::Coordinator;
use super::outcomes::{RequestOutcomes, Responder};
use super::put::ValidatedPut;
use crate::background::TIMER_RESOLUTION;
use crate::gate::Deadline;
use crate::key_location::KeyLocation;

/// The pause of a key, for each KiB of its state. All replicas together work on a write for about a
/// sixth of this time.
const PAUSE_PER_KIB: Duration = Duration::from_micros(96);
const PAUSE_MAX: Duration = Duration::from_millis(50);
/// A request is hurried unless it has this many times the pause left.
const PAUSES_IN_TIMEOUT_MIN: u32 = 16;
/// A hurried write does not start out of turn while its key has this many holders.
const HOLDERS_MAX: usize = 6;
/// After a turn with this many combined writes and gets, the key is idle for a whole pause. Fewer give their share of it.
const REQUESTS_PER_PAUSE: u32 = 8;
/// The idle time begins at the latest this many pauses after its turn. Turns that overlap on a busy machine would split the
/// requests into ever smaller groups.
const PAUSES_BEFORE_IDLE_MAX: u32 = 3;
/// The gets of a key keep taking turns for this long after a change. Once they have stopped, all gets in flight would merge
/// the next change.
const CHANGING_PERIOD: Duration = Duration::from_secs(2);
/// Replicas that differ start the turns only for a typed key with this many siblings, which is a set or a hash.
const COLLECTION_SIBLINGS_MIN: usize = 64;
/// A put of a smaller value waits only if its key is already busy.
const LARGE_VALUE_BYTES: usize = 16 << 10;

/// The keys that have a write in flight, or whose requests take turns.
#[derive(Debug, Default)]
pub(super) struct BusyKeys(Mutex<BTreeMap<StoreKey, BusyKey>>);

#[derive(Debug, Default)]
struct BusyKey {
    /// The number of combined writes and shared reads in flight, plus one while the key has turns.
    holders: usize,
    /// Whether a task starts the waiting requests.
    has_turns: bool,
    writes: Vec<WaitingPut>,
    /// `None` unless the key's latest turn is followed by an idle time.
    gets: Option<Vec<WaitingGet>>,
    /// The number of requests that have started out of turn since the latest turn.
    started_early: usize,
    pause: Duration,
    /// The end of the latest [`CHANGING_PERIOD`].
    changing_until: Option<Instant>,
    /// Notified when the last write or read in flight ends.
    drained: Arc<Notify>,
}

/// Keeps a key among the [`BusyKeys`].
#[derive(Debug)]
struct KeyHolder {
    keys: Arc<BusyKeys>,
    key: StoreKey,
}

/// A request that waits for a turn of its key, and may then start in a group with others.
trait WaitingRequest: Sized {
    /// The limit on the sum of the sizes in a group, unless a single request is larger.
    const GROUP_SIZE_MAX: usize;

    fn size(&self) -> usize;

    fn deadline(&self) -> Deadline;

    /// Returns true if one read or write can stand for this request and for `other`, apart from their deadlines.
    fn is_like(&self, other: &Self) -> bool;
}

#[derive(Debug)]
struct WaitingPut {
    put: ValidatedPut,
    responder: Responder,
}

/// A get without a session or a maximum staleness.
#[derive(Debug)]
struct WaitingGet {
    location: KeyLocation,
    options: RequestOptions,
    responder: Responder,
}

/// The recipients of a combined write or of a shared read. The key stays busy until the group is dropped.
#[derive(Debug)]
pub(crate) struct RequestGroup {
    pub(super) responders: Vec<Responder>,
    holder: KeyHolder,
}

impl BusyKeys {
    /// Returns true if `put` can write a large state, or would otherwise pass an earlier write of its key.
    pub(super) fn must_track(&self, put: &ValidatedPut) -> bool {
        let Mutation::Put { value, .. } = &put.request.mutation else { return true };
        value.as_ref().is_some_and(|value| value.len() >= LARGE_VALUE_BYTES)
            || self.0.lock().contains_key(&put.location.key)
    }

    /// Returns true if a write of `key` waits for its turn.
    pub(super) fn has_waiting_writes(&self, key: &StoreKey) -> bool {
        self.0.lock().get(key).is_some_and(|busy| !busy.writes.is_empty())
    }

    fn hold(self: &Arc<Self>, key: &StoreKey, busy: &mut BusyKey) -> KeyHolder {
        busy.holders += 1;
        KeyHolder { keys: self.clone(), key: key.clone() }
    }
}

impl BusyKey {
    /// Records that the key has changed, and now has a state with that `pause`.
    fn record_change(&mut self, pause: Duration) {
        self.pause = pause;
        self.changing_until = Some(Instant::now() + CHANGING_PERIOD);
    }

    /// Removes the groups of writes that start next: one for a large key, and all for a small one.
    fn take_turn(&mut self) -> Vec<(WaitingPut, Vec<WaitingPut>)> {
        let count = if self.pause < TIMER_RESOLUTION { usize::MAX } else { 1 };
        std::iter::from_fn(|| take_group(&mut self.writes, self.pause, |_| true)).take(count).collect()
    }

    /// Returns the time for which the key is idle after the writes of `groups`, the waiting gets and the requests
    /// that have started early.
    fn idle_time(&self, groups: &[(WaitingPut, Vec<WaitingPut>)]) -> Duration {
        let writes = match groups {
            _ if self.pause < TIMER_RESOLUTION => return Duration::ZERO,
            [(first, others)] if can_combine(&first.put) => 1 + others.len(),
            [] if self.changing_until > Some(Instant::now()) => 0,
            _ => return Duration::ZERO,
        };
        let requests = writes + self.gets.as_ref().map_or(0, Vec::len) + self.started_early;
        let requests = u32::try_from(requests).unwrap_or(u32::MAX);
        self.pause * requests.min(REQUESTS_PER_PAUSE) / REQUESTS_PER_PAUSE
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

impl RequestGroup {
    /// Returns the earliest arrival and the earliest end of all requests, so that the stall rule and the timeout hold for each.
    pub(super) fn deadline(&self) -> Deadline {
        let deadlines = self.responders.iter().map(Responder::deadline);
        deadlines.reduce(Deadline::earliest).expect("a group has a request")
    }

    /// Sets the key's pause from the `state` that the combined write has stored.
    pub(super) fn record_state(&self, state: &KeyState) {
        self.holder.with(|busy| busy.record_change(pause_of(state)));
    }

    /// Sends each write the replies to its own operations, whose numbers are in `operation_counts`.
    pub(super) fn respond_to_writes(
        self,
        operation_counts: &[usize],
        outcomes: &RequestOutcomes,
        mut result: Result<PutResponse, ErrorResponse>,
    ) {
        let mut replies =
            result.as_mut().map(|it| std::mem::take(&mut it.replies)).unwrap_or_default().into_iter();
        for (responder, &count) in self.responders.into_iter().zip(operation_counts) {
            let replies = replies.by_ref().take(count).collect();
            responder
                .respond_to_put(outcomes, result.clone().map(|shared| PutResponse { replies, ..shared }));
        }
    }
}

impl WaitingRequest for WaitingGet {
    /// The responses of a shared read are built in one step.
    const GROUP_SIZE_MAX: usize = 32;

    fn size(&self) -> usize {
        1
    }

    fn deadline(&self) -> Deadline {
        self.responder.deadline()
    }

    fn is_like(&self, other: &Self) -> bool {
        let kind = |Self { options, .. }: &Self| (options.consistency, options.strict);
        kind(self) == kind(other)
    }
}

impl WaitingRequest for WaitingPut {
    const GROUP_SIZE_MAX: usize = 256;

    /// Returns the number of members and fields. An operation without any counts as one.
    fn size(&self) -> usize {
        operations(&self.put).iter().map(|operation| operation.name_count().max(1)).sum()
    }

    fn deadline(&self) -> Deadline {
        self.responder.deadline()
    }

    fn is_like(&self, other: &Self) -> bool {
        let kind = |Self { put, responder }: &Self| {
            (put.request.options.consistency, put.request.options.strict, responder.forwarder())
        };
        can_combine(&self.put) && can_combine(&other.put) && kind(self) == kind(other)
    }
}

fn pause_of(state: &KeyState) -> Duration {
    PAUSE_PER_KIB.saturating_mul(u32::try_from(state.weight() >> 10).unwrap_or(u32::MAX)).min(PAUSE_MAX)
}

/// Returns true if a request has too little time left to wait for the turns of a key with that `pause`.
fn is_hurried(deadline: Deadline, pause: Duration) -> bool {
    deadline.remaining() < pause * PAUSES_IN_TIMEOUT_MIN
}

/// Returns true if the time in which a request may start has passed.
fn is_late(deadline: Deadline) -> bool {
    Instant::now() >= deadline.latest_start()
}

/// Returns true if neither request loses much time under the deadline of the other: at most 1/32 of its time, or at most
/// a quarter if it would lose as much by waiting for another `pause`.
fn have_similar_deadlines(one: Deadline, other: Deadline, pause: Duration) -> bool {
    let [one, other] = [one, other].map(Deadline::remaining);
    let longer = one.max(other);
    one.abs_diff(other) <= pause.clamp(longer / 32, longer / 4)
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
        let gains_nothing = busy.pause < TIMER_RESOLUTION && !busy.has_turns && !can_combine(&write.put);
        if busy.holders == 0 || gains_nothing || is_late(write.deadline()) {
            let holder = self.busy_keys.hold(key, busy);
            drop(keys);
            return self.start_combined(write, Vec::new(), holder);
        }
        let (key, deadline, pause) = (key.clone(), write.deadline(), busy.pause);
        busy.writes.push(write);
        self.ensure_turns(keys, &key, Duration::ZERO);
        self.limit_wait(&key, deadline, pause);
    }

    /// Lets a get wait for the next turn of its key. Returns its responder if the get is to start at once.
    pub(super) fn postpone(
        &self,
        location: &KeyLocation,
        options: RequestOptions,
        responder: Responder,
    ) -> Option<Responder> {
        if !location.bucket.kind.is_typed() || options.trace.is_some() || options.staleness {
            return Some(responder);
        }
        let deadline = responder.deadline();
        let pause = match self.busy_keys.0.lock().get_mut(&location.key) {
            Some(BusyKey { gets: Some(gets), pause, .. }) if !is_late(deadline) => {
                gets.push(WaitingGet { location: location.clone(), options, responder });
                *pause
            }
            _ => return Some(responder),
        };
        self.limit_wait(&location.key, deadline, pause);
        None
    }

    /// Ensures that a waiting request starts or is rejected in time, even if it is hurried.
    fn limit_wait(&self, key: &StoreKey, deadline: Deadline, pause: Duration) {
        if !is_hurried(deadline, pause) {
            return;
        }
        let key = key.clone();
        self.spawn(async move |this| {
            for instant in [deadline.latest_start_under_load(), deadline.latest_start()] {
                sleep_until(instant).await;
                this.start_hurried(&key);
            }
        });
    }

    /// Starts the groups of the hurried requests of `key` that have waited for a quarter of their timeout.
    fn start_hurried(&self, key: &StoreKey) {
        let held =
            self.busy_keys.0.lock().get_mut(key).map(|busy| (self.busy_keys.hold(key, busy), busy.pause));
        let Some((holder, pause)) = held else { return };
        let is_due =
            |deadline| is_hurried(deadline, pause) && Instant::now() >= deadline.latest_start_under_load();
        while let Some((first, others)) = holder.with(|busy| take_group(busy.gets.as_mut()?, pause, is_due)) {
            holder.with(|busy| busy.started_early += 1 + others.len());
            self.start_shared(first, others, holder.duplicate());
        }
        self.reject_late_writes(&holder);
        while holder.with(|busy| busy.holders < HOLDERS_MAX)
            && let Some((first, others)) = holder.with(|busy| take_group(&mut busy.writes, pause, is_due))
        {
            holder.with(|busy| busy.started_early += 1 + others.len());
            self.start_combined(first, others, holder.duplicate());
        }
    }

    /// Runs `task` until it ends or the node stops.
    fn spawn<F: Future<Output = ()> + Send + 'static>(&self, task: impl FnOnce(Arc<Self>) -> F) {
        let Some(this) = self.this.upgrade() else { return };
        let (context, task) = (this.context.clone(), task(this));
        let task = async move { context.run_until_cancelled(task).await.unwrap_or(()) };
        self.context.tasks.spawn(task.in_current_span());
    }

    /// Lets the requests of a large set or hash take turns, because a get has found that its replicas differ. `state` is
    /// that of one replica.
    pub(super) fn record_divergence(&self, key: &StoreKey, state: &KeyState) {
        let pause = pause_of(state);
        if state.siblings().len() < COLLECTION_SIBLINGS_MIN || pause < TIMER_RESOLUTION {
            return;
        }
        let mut keys = self.busy_keys.0.lock();
        keys.entry(key.clone()).or_default().record_change(pause);
        self.ensure_turns(keys, key, pause / REQUESTS_PER_PAUSE);
    }

    /// Spawns the task that serves the turns of `key`, beginning with `idle_time`, unless that task is running.
    fn ensure_turns(
        &self,
        mut keys: MutexGuard<'_, BTreeMap<StoreKey, BusyKey>>,
        key: &StoreKey,
        idle_time: Duration,
    ) {
        let Some(busy) = keys.get_mut(key).filter(|busy| !busy.has_turns) else { return };
        busy.has_turns = true;
        busy.gets = (!idle_time.is_zero()).then(Vec::new);
        let holder = self.busy_keys.hold(key, busy);
        // Dropping a holder takes the lock, and a node that is stopping drops the task at once.
        drop(keys);
        self.spawn(async move |this| this.serve_busy_key(&holder, idle_time).await);
    }

    /// Starts the waiting requests of a key in turns, until none is left.
    async fn serve_busy_key(&self, holder: &KeyHolder, mut idle_time: Duration) {
        loop {
            let (pause, drained, is_in_flight) =
                holder.with(|busy| (busy.pause, busy.drained.clone(), busy.holders > 1));
            if pause < TIMER_RESOLUTION {
                yield_now().await;
            } else {
                if is_in_flight {
                    let pauses = if idle_time.is_zero() { 1 } else { PAUSES_BEFORE_IDLE_MAX };
                    timeout((pause * pauses).min(PAUSE_MAX), drained.notified()).await.ok();
                }
                if !idle_time.is_zero() {
                    sleep(idle_time).await;
                }
            }
            self.reject_late_writes(holder);
            let (groups, gets) = holder.with(|busy| {
                let groups = busy.take_turn();
                idle_time = busy.idle_time(&groups);
                busy.started_early = 0;
                (groups, std::mem::replace(&mut busy.gets, (!idle_time.is_zero()).then(Vec::new)))
            });
            let mut gets = gets.unwrap_or_default();
            while let Some((first, others)) = take_group(&mut gets, pause, |_| true) {
                self.start_shared(first, others, holder.duplicate());
            }
            for (first, others) in groups {
                self.start_combined(first, others, holder.duplicate());
            }
            let has_turns = holder.with(|busy| {
                busy.has_turns = !idle_time.is_zero() || !busy.writes.is_empty();
                busy.has_turns
            });
            if !has_turns {
                return;
            }
        }
    }

    fn start_shared(&self, first: WaitingGet, others: Vec<WaitingGet>, holder: KeyHolder) {
        let WaitingGet { location, options, responder } = first;
        let responders = once(responder).chain(others.into_iter().map(|other| other.responder)).collect();
        let responder = Responder::Shared(Box::new(RequestGroup { responders, holder }));
        match self.newest_view(&location) {
            Ok(view) => self.start_get(location, view, options, responder.deadline().end(), None, responder),
            Err(error) => responder.reject(&self.outcomes, error),
        }
    }

    fn reject_late_writes(&self, holder: &KeyHolder) {
        let late =
            holder.with(|busy| Vec::from_iter(busy.writes.extract_if(.., |write| is_late(write.deadline()))));
        for write in late {
            let error = ErrorResponse::overloaded("too many writes wait for this key")
                .with_hint("retry after a short delay, or divide the value among several keys");
            write.responder.reject(&self.outcomes, error);
        }
    }

    fn start_combined(&self, first: WaitingPut, others: Vec<WaitingPut>, holder: KeyHolder) {
        let WaitingPut { mut put, responder } = first;
        let mut responders = vec![responder];
        let mut operation_counts = vec![operations(&put).len()];
        for other in others {
            responders.push(other.responder);
            operation_counts.push(operations(&other.put).len());
            if let (Mutation::Apply(all), Mutation::Apply(own)) =
                (&mut put.request.mutation, other.put.request.mutation)
            {
                all.extend(own);
            }
        }
        let responder =
            Responder::Combined { group: Box::new(RequestGroup { responders, holder }), operation_counts };
        self.coordinate(self.peers.view(), put, responder);
    }
}

/// Removes the oldest of the `waiting` requests whose deadline `is_due`, and the others that can start in one group with it.
fn take_group<R: WaitingRequest>(
    waiting: &mut Vec<R>,
    pause: Duration,
    is_due: impl Fn(Deadline) -> bool,
) -> Option<(R, Vec<R>)> {
    let first = waiting.remove(waiting.iter().position(|request| is_due(request.deadline()))?);
    let mut size = first.size();
    let others = Vec::from_iter(waiting.extract_if(.., |other| {
        let fits = size + other.size() <= R::GROUP_SIZE_MAX
            && first.is_like(other)
            && have_similar_deadlines(first.deadline(), other.deadline(), pause);
        size += if fits { other.size() } else { 0 };
        fits
    }));
    Some((first, others))
}
