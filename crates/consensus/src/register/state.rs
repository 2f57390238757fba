//! The register state that acceptors agree on, and the effect of each operation on it. Changes are
//! deduplicated, so that none is applied twice.

use bytes::Bytes;
use chinwag_safety::without_rule;
use serde::{Deserialize, Serialize};

use super::{
    Expectation, GcWatermark, ListEffect, OperationId, RegisterOperation, RegisterOutcome, RegisterUpdate,
    RegisterValue, RegisterVersion, RegisterWrite,
};

/// The number of most recent outcomes that a register keeps, however old they are. It is small in tests, so
/// that short schedules cause evictions.
const RECENT_CHANGES_MIN: usize = if cfg!(test) { 2 } else { 16 };
/// The maximum number of outcomes that a register keeps. Beyond it, the oldest are evicted even if they are
/// younger than `RETENTION_US`.
const RECENT_CHANGES_MAX: usize = 512;
/// How long change outcomes are kept, in microseconds: twice a client's default timeout.
const RETENTION_US: u64 = 10_000_000;
/// The longest replies of a list that a register keeps, in bytes. Every round sends all recent outcomes to the acceptors.
const KEPT_REPLY_BYTES_MAX: usize = 64;

/// The replicated state of one register: its value, its version, and the outcomes of its recent changes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterState {
    value: Option<Bytes>,
    expires_at_ms: Option<u64>,
    version: RegisterVersion,
    dependencies: Bytes,
    /// The outcomes of changes that a client may still retry, oldest first.
    recent_changes: Vec<RecentChange>,
    /// Changes that were created up to this time, in microseconds, may have been evicted from
    /// `recent_changes`.
    evicted_until_us: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct RecentChange {
    id: OperationId,
    /// The [`RegisterUpdate::acked_before_us`] that came with this change. The client has received the
    /// outcomes of its changes from before this time, so their entries are removed. If a late duplicate of
    /// such a change arrives, this field identifies it as old, and it is not applied.
    acked_before_us: u64,
    outcome: KeptOutcome,
}

/// The first two variants have the bytes of the `Option<RegisterVersion>` that release 0.4 stores.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum KeptOutcome {
    NotApplied,
    Applied(RegisterVersion),
    Replied(Option<RegisterVersion>, Bytes),
}

impl KeptOutcome {
    fn of(outcome: &RegisterOutcome) -> Self {
        match outcome {
            RegisterOutcome::Replied(version, replies) if replies.len() <= KEPT_REPLY_BYTES_MAX => {
                Self::Replied(*version, replies.clone())
            }
            RegisterOutcome::Replied(Some(version), _) | RegisterOutcome::Applied(version) => {
                Self::Applied(*version)
            }
            _ => Self::NotApplied,
        }
    }

    fn to_outcome(&self) -> RegisterOutcome {
        match self {
            Self::NotApplied => RegisterOutcome::Cancelled,
            Self::Applied(version) => RegisterOutcome::Applied(*version),
            Self::Replied(version, replies) => RegisterOutcome::Replied(*version, replies.clone()),
        }
    }

    const fn reply_bytes(&self) -> usize {
        if let Self::Replied(_, replies) = self { replies.len() } else { 0 }
    }
}

impl RegisterState {
    /// Returns the initial state of a register for which a majority has accepted nothing. The register may
    /// have existed before and been garbage-collected, so its version and eviction time start from the GC
    /// watermark.
    pub(super) fn from_watermark(watermark: GcWatermark) -> Self {
        without_rule!(StartAboveWatermark, return Self::default());
        Self { version: watermark.version, evicted_until_us: watermark.created_at_us, ..Self::default() }
    }

    /// Returns the GC watermark that must remain after this register is garbage-collected.
    pub(super) fn watermark(&self) -> GcWatermark {
        let created_at_us =
            self.recent_changes.last().map_or(0, |it| it.id.created_at_us).max(self.evicted_until_us);
        GcWatermark { version: self.version, created_at_us, ..GcWatermark::default() }
    }

    /// Returns this state with `version`, or `None` if its version is already that high.
    pub(super) fn raised_to(&self, version: RegisterVersion) -> Option<Self> {
        (self.version < version).then(|| Self { version, ..self.clone() })
    }

    /// Makes the next version of a register that has no value exceed `floor`. Clients cannot see the version of
    /// such a register.
    pub(super) fn start_above(&mut self, floor: RegisterVersion) {
        if self.is_absent() {
            self.version = self.version.max(floor);
        }
    }

    pub(super) const fn is_absent(&self) -> bool {
        self.value.is_none()
    }

    /// Returns the register's value and version, or `None` if it has no value.
    pub fn current(&self) -> Option<RegisterValue> {
        let value = self.value.clone()?;
        Some(RegisterValue { value, version: self.version, expires_at_ms: self.expires_at_ms })
    }

    /// Returns true if the value's expiry time is not after `now_ms`. Nothing expires while the time is unknown.
    pub(super) fn has_expired(&self, now_ms: Option<u64>) -> bool {
        self.expires_at_ms.zip(now_ms).is_some_and(|(expires_at_ms, now_ms)| expires_at_ms <= now_ms)
    }

    /// Deletes the value if it has expired by `now_ms`. The dependencies remain, because a reader that finds
    /// the value gone is causally after its writer.
    pub(super) fn expire(&mut self, now_ms: Option<u64>) {
        if self.has_expired(now_ms) {
            self.version = self.version.saturating_add(1);
            self.value = None;
            self.expires_at_ms = None;
        }
    }

    /// Returns the [dependencies](RegisterUpdate::dependencies) that were stored with the last write.
    pub fn dependencies(&self) -> Bytes {
        self.dependencies.clone()
    }

    /// Returns true if [`RegisterOperation::ForgetReplies`] with `until_us` would drop a reply.
    pub fn has_replies(&self, until_us: u64) -> bool {
        self.recent_changes
            .iter()
            .any(|change| change.id.created_at_us <= until_us && change.outcome.reply_bytes() > 0)
    }

    /// Returns the approximate memory use in bytes.
    pub(super) fn memory_size(&self) -> usize {
        let bytes = self.value.as_ref().map_or(0, Bytes::len) + self.dependencies.len();
        let replies: usize = self.recent_changes.iter().map(|it| it.outcome.reply_bytes()).sum();
        size_of::<Self>() + bytes + replies + self.recent_changes.capacity() * size_of::<RecentChange>()
    }

    /// Applies an operation. The outcome may be reported to the client only after Paxos has chosen the
    /// resulting state, or a later state that builds on it.
    pub(super) fn apply(
        &mut self,
        operation: &RegisterOperation,
        evaluate: impl FnOnce(&Self) -> ListEffect,
    ) -> RegisterOutcome {
        match operation {
            RegisterOperation::Read | RegisterOperation::GarbageCollect | RegisterOperation::Expire => {
                RegisterOutcome::Found(self.current())
            }
            &RegisterOperation::ForgetReplies(until_us) => {
                let old = self.recent_changes.iter_mut().filter(|change| change.id.created_at_us <= until_us);
                old.for_each(|change| {
                    change.outcome = KeptOutcome::of(&change.outcome.to_outcome().without_replies())
                });
                RegisterOutcome::Found(self.current())
            }
            RegisterOperation::RegisterUpdate(update) => {
                let RegisterUpdate { id, acked_before_us, expect, value, expires_at_ms, dependencies } =
                    update.clone();
                let write = RegisterWrite { value, expires_at_ms, dependencies };
                self.apply_once(id, acked_before_us, expect.as_ref(), |state| {
                    RegisterOutcome::Applied(state.write(write))
                })
                .without_replies()
            }
            RegisterOperation::Apply(list) => {
                self.apply_once(list.id, list.acked_before_us, list.expect.as_ref(), |state| {
                    let ListEffect { write, replies } = evaluate(state);
                    RegisterOutcome::Replied(write.map(|write| state.write(write)), replies)
                })
            }
            &RegisterOperation::Resolve(id) => self.previous_outcome(id, false).map_or_else(
                || {
                    self.record_outcome(RecentChange {
                        id,
                        acked_before_us: 0,
                        outcome: KeptOutcome::NotApplied,
                    });
                    RegisterOutcome::Cancelled
                },
                RegisterOutcome::without_replies,
            ),
        }
    }

    /// Calls `change` if the register meets `expect`, and if no earlier attempt has had an outcome.
    fn apply_once(
        &mut self,
        id: OperationId,
        acked_before_us: u64,
        expect: Option<&Expectation>,
        change: impl FnOnce(&mut Self) -> RegisterOutcome,
    ) -> RegisterOutcome {
        let condition_holds = expect.is_none_or(|expect| expect.is_met_by(self.current().as_ref()));
        let is_keyed = acked_before_us == RegisterUpdate::KEYED;
        match self.previous_outcome(id, is_keyed) {
            // An earlier attempt was not applied, so this one is not either. Report a mismatch if the
            // condition fails now. With an idempotency key, report a mismatch even if the condition holds by
            // now, because every attempt must get the first attempt's result.
            Some(RegisterOutcome::Cancelled) if !condition_holds || is_keyed && expect.is_some() => {
                return RegisterOutcome::Mismatch(self.current());
            }
            Some(outcome) => return outcome,
            None => {}
        }
        let outcome = if condition_holds { change(self) } else { RegisterOutcome::Mismatch(self.current()) };
        without_rule!(RecordMismatch if !condition_holds, return outcome);
        let acked_before_us =
            if is_keyed { RegisterUpdate::KEYED } else { acked_before_us.min(id.created_at_us) };
        self.record_outcome(RecentChange { id, acked_before_us, outcome: KeptOutcome::of(&outcome) });
        outcome
    }

    /// Returns the new version.
    fn write(
        &mut self,
        RegisterWrite { value, expires_at_ms, dependencies }: RegisterWrite,
    ) -> RegisterVersion {
        self.version = self.version.saturating_add(1);
        self.expires_at_ms = expires_at_ms.filter(|_| value.is_some());
        (self.value, self.dependencies) = (value, dependencies);
        self.version
    }

    /// Returns the recorded outcome of the change `id`, or `Forgotten` if the register may have seen the
    /// change and dropped its outcome. Returns `None` if the change is certainly new.
    fn previous_outcome(&self, id: OperationId, is_keyed: bool) -> Option<RegisterOutcome> {
        let is_same_change = |known: &&RecentChange| {
            let ignores_time = is_keyed || known.acked_before_us == RegisterUpdate::KEYED;
            known.id.client == id.client && (ignores_time || known.id.created_at_us == id.created_at_us)
        };
        let known = self.recent_changes.iter().find(is_same_change);
        without_rule!(ApplyChangeOnce, let known = None);
        if let Some(known) = known {
            return Some(known.outcome.to_outcome());
        }
        let is_acked = self.recent_changes.iter().any(|it| it.covers(id));
        let is_evicted = id.created_at_us <= self.evicted_until_us;
        without_rule!(RejectAcked, let is_acked = false);
        without_rule!(RejectEvicted, let is_evicted = false);
        (is_acked || is_evicted).then(|| RegisterOutcome::Forgotten(self.watermark().created_at_us))
    }

    fn record_outcome(&mut self, new: RecentChange) {
        let all = &mut self.recent_changes;
        all.retain(|it| !new.covers(it.id));
        let retained_from_us = new.id.created_at_us.saturating_sub(RETENTION_US);
        all.insert(all.partition_point(|it| it.id < new.id), new);
        let old = all.partition_point(|it| it.id.created_at_us < retained_from_us);
        let evict_count = old.clamp(
            all.len().saturating_sub(RECENT_CHANGES_MAX),
            all.len().saturating_sub(RECENT_CHANGES_MIN),
        );
        self.evicted_until_us =
            all.drain(..evict_count).map(|it| it.id.created_at_us).fold(self.evicted_until_us, u64::max);
    }
}

impl RecentChange {
    /// Returns true if `id` is a change of the same client, and this entry shows that the client has received
    /// its outcome.
    const fn covers(&self, id: OperationId) -> bool {
        id.client == self.id.client && id.created_at_us < self.acked_before_us
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::register::RegisterList;

    const KEY: u64 = 7;

    fn keyed(key: u64, created_at_us: u64, expect: Expectation) -> RegisterOperation {
        RegisterOperation::RegisterUpdate(RegisterUpdate {
            id: OperationId { created_at_us, client: key },
            acked_before_us: RegisterUpdate::KEYED,
            expect: Some(expect),
            value: Some(Bytes::from_static(b"value")),
            expires_at_ms: None,
            dependencies: Bytes::new(),
        })
    }

    fn apply(state: &mut RegisterState, operation: &RegisterOperation) -> RegisterOutcome {
        state.apply(operation, |_| ListEffect::default())
    }

    #[test]
    fn attempts_with_one_idempotency_key_are_one_change() {
        let mut state = RegisterState::default();
        for created_at_us in [100, 200, 50] {
            assert_eq!(
                apply(&mut state, &keyed(KEY, created_at_us, Expectation::Absent)),
                RegisterOutcome::Applied(1)
            );
        }
        let resolve = RegisterOperation::Resolve(OperationId { created_at_us: 300, client: KEY });
        assert_eq!(apply(&mut state, &resolve), RegisterOutcome::Applied(1));
    }

    #[test]
    fn keyed_change_is_never_applied_after_mismatch_or_resolve() {
        let mut state = RegisterState::default();
        assert_eq!(
            apply(&mut state, &keyed(KEY, 100, Expectation::Version(1))),
            RegisterOutcome::Mismatch(None)
        );
        assert_eq!(apply(&mut state, &keyed(KEY + 1, 150, Expectation::Absent)), RegisterOutcome::Applied(1));
        assert_eq!(
            apply(&mut state, &keyed(KEY, 200, Expectation::Version(1))),
            RegisterOutcome::Mismatch(state.current())
        );
        apply(&mut state, &RegisterOperation::Resolve(OperationId { created_at_us: 300, client: KEY + 2 }));
        apply(&mut state, &keyed(KEY + 2, 400, Expectation::Version(1)));
        assert_eq!(state.version, 1);
    }

    #[test]
    fn list_whose_replies_were_forgotten_is_not_applied_again() {
        let list = |created_at_us| {
            let id = OperationId { created_at_us, client: KEY };
            RegisterOperation::Apply(RegisterList { id, acked_before_us: 0, expect: None })
        };
        let effect =
            |_: &_| ListEffect { write: Some(RegisterWrite::default()), replies: "old value".into() };
        let mut state = RegisterState::default();
        let replied = [100, 200].map(|created_at_us| state.apply(&list(created_at_us), effect));
        assert!(state.has_replies(100));
        apply(&mut state, &RegisterOperation::ForgetReplies(100));
        assert!(!state.has_replies(100));
        assert_eq!(state.apply(&list(100), effect), RegisterOutcome::Applied(1));
        assert_eq!((&state.apply(&list(200), effect), state.version), (&replied[1], 2));
    }

    #[test]
    fn keyed_attempt_older_than_eviction_horizon_is_not_applied() {
        let mut state = RegisterState::default();
        for key in 1..=RECENT_CHANGES_MIN as u64 + 1 {
            apply(&mut state, &keyed(key, 2 * key * RETENTION_US, Expectation::Version(9)));
        }
        assert_matches!(
            apply(&mut state, &keyed(1, RETENTION_US, Expectation::Absent)),
            RegisterOutcome::Forgotten(_)
        );
    }
}
