//! Lets the writes of a large key wait for each other, and combines those of a set or a hash.
//!
//! [`turns`] decides when the requests start, and this module is its driver. The waiting writes that change members or fields
//! become a single write. Its read begins after all of them have arrived, so each one observes what it would have observed alone.

mod turns;

use std::collections::BTreeMap;
use std::iter::once;
use std::sync::Arc;

use chinwag_protocol::typed::TypedOp;
use chinwag_protocol::wire::{ErrorResponse, PlainWrite, PutResponse, RequestOptions, WriteRequest};
use chinwag_storage::{KeyState, StoreKey};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout_at};
use tracing::Instrument as _;
use turns::{Group, KeyTurns, Turn, WaitingRequest};

use super::Coordinator;
use super::outcomes::{RequestOutcomes, Responder};
use super::put::ValidatedPut;
use crate::gate::Deadline;
use crate::key_location::KeyLocation;

/// Replicas that differ start the turns only for a typed key with this many siblings, which is a set or a hash.
const COLLECTION_SIBLINGS_MIN: usize = 64;
/// A put of a smaller value waits only if its key is already busy.
const LARGE_VALUE_BYTES: usize = 16 << 10;

/// The keys that have a write in flight, or whose requests take turns.
#[derive(Debug, Default)]
pub(super) struct BusyKeys(Mutex<BTreeMap<StoreKey, BusyKey>>);

#[derive(Debug, Default)]
struct BusyKey {
    turns: KeyTurns<WaitingPut, WaitingGet>,
    /// Notified when the next turn is due earlier.
    rescheduled: Arc<Notify>,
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
    in_flight: GroupInFlight,
}

/// Reports the end of a group when it is dropped.
#[derive(Debug)]
struct GroupInFlight {
    keys: Arc<BusyKeys>,
    key: StoreKey,
}

impl BusyKeys {
    /// Returns true if `put` can write a large state, or would otherwise pass an earlier write of its key.
    pub(super) fn must_track(&self, put: &ValidatedPut) -> bool {
        let Some(PlainWrite { value, .. }) = put.request.as_plain_write() else { return true };
        value.is_some_and(|value| value.len() >= LARGE_VALUE_BYTES)
            || self.0.lock().contains_key(&put.location.key)
    }

    /// Returns true if a write of `key` waits for its turn.
    pub(super) fn has_waiting_writes(&self, key: &StoreKey) -> bool {
        self.0.lock().get(key).is_some_and(|busy| busy.turns.has_waiting_writes())
    }

    /// Drops all waiting requests, because the node stops.
    pub(super) fn clear(&self) {
        self.0.lock().values_mut().for_each(|busy| busy.turns.drop_waiting());
    }

    /// Calls `change` with the entry of `key`, and forgets the key if it is then unused. Returns `None` if the key is not busy.
    fn update<T>(&self, key: &StoreKey, change: impl FnOnce(&mut BusyKey) -> T) -> Option<T> {
        let mut keys = self.0.lock();
        let busy = keys.get_mut(key)?;
        let result = change(busy);
        if busy.turns.is_unused() {
            keys.remove(key);
        }
        Some(result)
    }
}

impl Drop for GroupInFlight {
    fn drop(&mut self) {
        self.keys.update(&self.key, |busy| {
            if busy.turns.record_end(Instant::now()) {
                busy.rescheduled.notify_waiters();
            }
        });
    }
}

impl RequestGroup {
    /// Returns the earliest arrival and the earliest end of all requests, so that the stall rule and the timeout hold for each.
    pub(super) fn deadline(&self) -> Deadline {
        let deadlines = self.responders.iter().map(Responder::deadline);
        deadlines.reduce(Deadline::earliest).expect("a group has a request")
    }

    /// Records the size of the `state` that the combined write has stored.
    pub(super) fn record_state(&self, state: &KeyState) {
        let GroupInFlight { keys, key } = &self.in_flight;
        keys.update(key, |busy| busy.turns.record_change(state.weight(), Instant::now()));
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
        self.put.request.operations.iter().map(|operation| operation.name_count().max(1)).sum()
    }

    fn deadline(&self) -> Deadline {
        self.responder.deadline()
    }

    fn is_like(&self, other: &Self) -> bool {
        let kind = |Self { put: ValidatedPut { request, .. }, responder }: &Self| {
            (
                request.options.consistency,
                request.options.strict,
                request.wants_replies,
                responder.forwarder(),
            )
        };
        can_combine(&self.put)
            && can_combine(&other.put)
            && kind(self) == kind(other)
            && may_share_deadline(&self.put.request, &other.put.request)
    }
}

/// A combined write has the earliest deadline of its parts, so a write that was delayed on its way must not join the others.
fn may_share_deadline(one: &WriteRequest, other: &WriteRequest) -> bool {
    let difference_ms = one.deadline_ms.zip(other.deadline_ms).map_or(0, |(one, other)| one.abs_diff(other));
    difference_ms <= u64::from(one.options.timeout_ms.max(other.options.timeout_ms)) / 2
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
    put.request.session.is_none() && put.request.operations.iter().all(changes_entries)
}

impl Coordinator {
    /// Starts a write that [must be tracked](BusyKeys::must_track): at once if its key is not busy, and otherwise in its turn.
    pub(super) fn start_or_combine(&self, put: ValidatedPut, responder: Responder) {
        let key = put.location.key.clone();
        if let Some(group) =
            self.add_to_turns(&key, |turns| turns.add_write(WaitingPut { put, responder }, Instant::now()))
        {
            self.start_combined(group);
        }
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
        match self.busy_keys.0.lock().get_mut(&location.key) {
            Some(BusyKey { turns, .. }) if turns.delays_get(responder.deadline(), Instant::now()) => {
                turns.add_get(WaitingGet { location: location.clone(), options, responder });
                None
            }
            _ => Some(responder),
        }
    }

    /// Lets the requests of a large set or hash take turns, because a get has found that its replicas differ. `state` is
    /// that of one replica.
    pub(super) fn record_divergence(&self, key: &StoreKey, state: &KeyState) {
        if state.siblings().len() >= COLLECTION_SIBLINGS_MIN {
            self.add_to_turns(key, |turns| turns.record_divergence(state.weight(), Instant::now()));
        }
    }

    /// Calls `add`, which may make `key` busy, and spawns the task that serves the key's turns if they begin.
    fn add_to_turns<T>(
        &self,
        key: &StoreKey,
        add: impl FnOnce(&mut KeyTurns<WaitingPut, WaitingGet>) -> T,
    ) -> T {
        let mut keys = self.busy_keys.0.lock();
        let BusyKey { turns, rescheduled } = keys.entry(key.clone()).or_default();
        let had_turns = turns.next_turn_at().is_some();
        let result = add(turns);
        let begun = (!had_turns && turns.next_turn_at().is_some()).then(|| rescheduled.clone());
        if turns.is_unused() {
            keys.remove(key);
        }
        drop(keys);
        if let Some(rescheduled) = begun
            && let Some(this) = self.this.upgrade()
        {
            let key = key.clone();
            let task = async move {
                _ = this.context.run_until_cancelled(this.serve_turns(&key, &rescheduled)).await
            };
            self.context.tasks.spawn(task.in_current_span());
        }
        result
    }

    /// Starts the waiting requests of a key in turns, until no further turn is scheduled.
    async fn serve_turns(&self, key: &StoreKey, rescheduled: &Notify) {
        while let Some(due) = self.busy_keys.update(key, |busy| busy.turns.next_turn_at()).flatten() {
            if due <= Instant::now() {
                // The requests that have already arrived join the turn.
                yield_now().await;
            } else if timeout_at(due, rescheduled.notified()).await.is_ok() {
                continue;
            }
            let take =
                |BusyKey { turns, .. }: &mut BusyKey| (turns.take_turn(Instant::now()), turns.next_turn_at());
            let Some((Turn { late_writes, gets, writes }, next_turn_at)) = self.busy_keys.update(key, take)
            else {
                break;
            };
            for write in late_writes {
                let error = ErrorResponse::overloaded("too many writes wait for this key")
                    .with_hint("retry after a short delay, or divide the value among several keys");
                write.responder.reject(&self.outcomes, error);
            }
            gets.into_iter().for_each(|group| self.start_shared(group));
            writes.into_iter().for_each(|group| self.start_combined(group));
            // A request that has arrived since then has its own task.
            if next_turn_at.is_none() {
                break;
            }
        }
    }

    fn start_shared(&self, Group { first, others }: Group<WaitingGet>) {
        let WaitingGet { location, options, responder } = first;
        let responders = once(responder).chain(others.into_iter().map(|other| other.responder)).collect();
        let responder = Responder::Shared(self.request_group(&location, responders));
        match self.newest_view(&location) {
            Ok(view) => self.start_get(location, view, options, responder.deadline().end(), None, responder),
            Err(error) => responder.reject(&self.outcomes, error),
        }
    }

    fn start_combined(&self, Group { first, others }: Group<WaitingPut>) {
        let WaitingPut { mut put, responder } = first;
        let mut responders = vec![responder];
        let mut operation_counts = vec![put.request.operations.len()];
        for other in others {
            responders.push(other.responder);
            let WriteRequest { operations, deadline_ms, .. } = other.put.request;
            operation_counts.push(operations.len());
            put.request.operations.extend(operations);
            put.request.deadline_ms = put.request.deadline_ms.into_iter().chain(deadline_ms).min();
        }
        let group = self.request_group(&put.location, responders);
        self.coordinate(self.peers.view(), put, Responder::Combined { group, operation_counts });
    }

    fn request_group(&self, location: &KeyLocation, responders: Vec<Responder>) -> Box<RequestGroup> {
        let in_flight = GroupInFlight { keys: self.busy_keys.clone(), key: location.key.clone() };
        Box::new(RequestGroup { responders, in_flight })
    }
}
