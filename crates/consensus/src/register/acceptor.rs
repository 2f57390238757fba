//! What an acceptor of registers answers, and what it must store before. Storing it is the caller's.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{RegisterState, RegisterVersion, VersionedValue};
use crate::rule::PaxosRule;
use crate::{AcceptorReply, AcceptorState, Ballot};

/// All that an acceptor keeps of one register.
pub type RegisterRecord = AcceptorState<Arc<RegisterState>>;

/// Stands in for all forgotten registers of a group, such as a partition: the highest of what each had.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GcWatermark {
    pub(super) promised: Ballot,
    pub(super) version: RegisterVersion,
    pub(super) created_at_us: u64,
}

impl GcWatermark {
    /// A floor under which new registers start above `version`.
    pub fn of_version(version: RegisterVersion) -> Self {
        Self { version, ..Self::default() }
    }

    /// Has it stand for what `other` does as well.
    pub fn raise(&mut self, other: Self) {
        self.promised = self.promised.max(other.promised);
        self.version = self.version.max(other.version);
        self.created_at_us = self.created_at_us.max(other.created_at_us);
    }
}

/// What a proposer asks about one register.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AcceptorRequest {
    /// Say what you have accepted, and promise nothing.
    Read,
    /// Promise or accept. Who accepts also promises the proposer's next round.
    Paxos(crate::PaxosRequest<Arc<RegisterState>>),
    /// All have accepted the register's absence under this ballot: drop the record if that is still so.
    Purge(Ballot),
}

/// What an acceptor answers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AcceptorResponse {
    /// To `Read`.
    Read(Option<(Ballot, Arc<RegisterState>)>),
    /// To `Paxos`; with the floor if it promises and has accepted nothing.
    Paxos(crate::PaxosResponse<Arc<RegisterState>>, Option<GcWatermark>),
    /// To `Purge`.
    Purged,
}

/// What is to be done with an answer.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct AcceptorEffect {
    /// What the proposer is told.
    pub response: AcceptorResponse,
    /// Whether the record is another now. If it is gone the floor is another too, and the two are stored together.
    pub is_changed: bool,
    /// Whether the answer waits until all that was stored so far would survive a loss of power.
    pub awaits_sync: bool,
}

/// Answers a proposer from a register's record, if there is one, and the floor of its group.
pub fn handle_request(
    record: &mut Option<RegisterRecord>,
    watermark: &mut GcWatermark,
    request: AcceptorRequest,
) -> AcceptorEffect {
    match request {
        AcceptorRequest::Read => {
            let response = AcceptorResponse::Read(record.as_ref().and_then(|it| it.accepted.clone()));
            AcceptorEffect { response, is_changed: false, awaits_sync: !PaxosRule::SyncRead.is_disabled() }
        }
        AcceptorRequest::Paxos(request) => handle_paxos(record, *watermark, request),
        AcceptorRequest::Purge(ballot) => {
            let purged =
                record.take_if(|it| it.accepted.as_ref().is_some_and(|(accepted, _)| *accepted == ballot));
            if let Some(AcceptorState { promised, accepted: Some((_, state)) }) = &purged {
                let promised =
                    if PaxosRule::WatermarkKeepsPromises.is_disabled() { ballot } else { *promised };
                watermark.raise(GcWatermark { promised, ..state.watermark() });
            }
            AcceptorEffect {
                response: AcceptorResponse::Purged,
                is_changed: purged.is_some(),
                awaits_sync: false,
            }
        }
    }
}

fn handle_paxos(
    record: &mut Option<RegisterRecord>,
    watermark: GcWatermark,
    request: crate::PaxosRequest<Arc<RegisterState>>,
) -> AcceptorEffect {
    let promised =
        if PaxosRule::WatermarkRejects.is_disabled() { Ballot::default() } else { watermark.promised };
    let mut acceptor = record.clone().unwrap_or(AcceptorState { promised, accepted: None });
    let response = match acceptor.handle_request(request) {
        AcceptorReply::Immediate(nack) => {
            return AcceptorEffect {
                response: AcceptorResponse::Paxos(nack, None),
                is_changed: false,
                awaits_sync: false,
            };
        }
        AcceptorReply::AfterSync(response) => response,
    };
    let has_accepted = matches!(response, crate::PaxosResponse::Accepted);
    if has_accepted {
        acceptor.promised = acceptor.promised.next();
    }
    let response = AcceptorResponse::Paxos(response, acceptor.accepted.is_none().then_some(watermark));
    *record = Some(acceptor);
    let rule = if has_accepted { PaxosRule::SyncAccept } else { PaxosRule::SyncPromise };
    AcceptorEffect { response, is_changed: true, awaits_sync: !rule.is_disabled() }
}

/// What an acceptor that has not voted in this epoch is to store in place of its `own` record, having seen another's; `None` if its own
/// is as good.
pub fn merge_transferred(own: Option<&RegisterRecord>, other: RegisterRecord) -> Option<RegisterRecord> {
    let accepted = |record: &RegisterRecord| record.accepted.as_ref().map(|(ballot, _)| *ballot);
    (accepted(&other) > own.and_then(accepted)).then_some(other)
}

/// The record with its version raised to `version`, for an acceptor that continues after votes were lost. Returns `None` if
/// the version is already that high, or if the record was accepted in the current `epoch`, which is after the loss.
///
/// The caller must have merged the copies of all acceptors. The result has the next ballot, so that it prevails over a copy
/// that was not raised. Acceptors may use different versions: a record of an earlier epoch is never read without a
/// full round, which chooses one of them.
pub fn raise_version(
    record: &RegisterRecord,
    version: RegisterVersion,
    epoch: u64,
) -> Option<RegisterRecord> {
    let (ballot, state) = record.accepted.as_ref().filter(|(ballot, _)| ballot.epoch < epoch)?;
    let accepted = Some((ballot.next(), Arc::new(state.raised_to(version)?)));
    Some(AcceptorState { promised: record.promised.max(ballot.next()), accepted })
}

/// Whether a record holds no value, so that a [sweep](super::RegisterOperation::GarbageCollect) is due one day.
pub fn is_absent(record: &RegisterRecord) -> bool {
    record.accepted().is_none_or(|it| it.is_absent())
}

/// The value that a record has accepted, which need not be chosen.
pub fn accepted_value(record: &RegisterRecord) -> Option<VersionedValue> {
    record.accepted()?.current()
}
