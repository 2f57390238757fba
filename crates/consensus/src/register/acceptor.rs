//! The CASPaxos acceptor for registers: handles requests, and tells the caller what to persist before it
//! responds.

use std::sync::Arc;

use chinwag_safety::without_rule;
use serde::{Deserialize, Serialize};

use super::{RegisterState, RegisterValue, RegisterVersion};
use crate::{AcceptorReply, AcceptorState, Ballot};

/// An acceptor's persistent state for one register.
pub type RegisterRecord = AcceptorState<Arc<RegisterState>>;

/// An acceptor's summary of all garbage-collected registers of a group, such as a partition. The summary
/// replaces their records, and holds three maxima:
///
/// - The highest promised ballot, so that the acceptor keeps its promises.
/// - The highest version, so that a register that is created again repeats no version.
/// - The latest creation time of a change, so that a late duplicate of an old change is not applied.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GcWatermark {
    pub(super) promised: Ballot,
    pub(super) version: RegisterVersion,
    pub(super) created_at_us: u64,
}

impl GcWatermark {
    /// Returns a watermark that makes new registers start above `version`.
    pub fn of_version(version: RegisterVersion) -> Self {
        Self { version, ..Self::default() }
    }

    /// Raises each field to at least its value in `other`.
    pub fn raise(&mut self, other: Self) {
        self.promised = self.promised.max(other.promised);
        self.version = self.version.max(other.version);
        self.created_at_us = self.created_at_us.max(other.created_at_us);
    }
}

/// A proposer's request about one register.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AcceptorRequest {
    /// Return the accepted state, without promising anything.
    Read,
    /// A prepare or accept request. An acceptor that accepts a value also promises the same proposer's next
    /// ballot, so that the proposer's next write needs no prepare phase.
    Paxos(crate::PaxosRequest<Arc<RegisterState>>),
    /// Delete the record, unless the acceptor has accepted another ballot since this one. The proposer sends
    /// this request once all acceptors have accepted a state without a value under this ballot.
    Purge(Ballot),
}

/// An acceptor's response about one register.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AcceptorResponse {
    /// The response to a read: the accepted ballot and state, if any.
    Read(Option<(Ballot, Arc<RegisterState>)>),
    /// The response to a prepare or accept request. A promise by an acceptor that has accepted nothing
    /// includes its GC watermark.
    Paxos(crate::PaxosResponse<Arc<RegisterState>>, Option<GcWatermark>),
    /// The response to a purge request.
    Purged,
}

/// The result of handling a request: the response, and what the caller must persist first.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct AcceptorEffect {
    /// The response to send to the proposer.
    pub response: AcceptorResponse,
    /// True if the record has changed. If it was deleted, the GC watermark has changed too, and both must be
    /// stored atomically.
    pub is_changed: bool,
    /// True if the response must wait until all writes so far are durable.
    pub awaits_sync: bool,
}

/// Handles a proposer's request, given the register's record, if any, and the GC watermark of its group. Both
/// may be modified.
pub fn handle_request(
    record: &mut Option<RegisterRecord>,
    watermark: &mut GcWatermark,
    request: AcceptorRequest,
) -> AcceptorEffect {
    match request {
        AcceptorRequest::Read => {
            let response = AcceptorResponse::Read(record.as_ref().and_then(|it| it.accepted.clone()));
            without_rule!(
                PersistBeforeRead,
                return AcceptorEffect { response, is_changed: false, awaits_sync: false }
            );
            AcceptorEffect { response, is_changed: false, awaits_sync: true }
        }
        AcceptorRequest::Paxos(request) => handle_paxos(record, *watermark, request),
        AcceptorRequest::Purge(ballot) => {
            let purged =
                record.take_if(|it| it.accepted.as_ref().is_some_and(|(accepted, _)| *accepted == ballot));
            if let Some(AcceptorState { promised, accepted: Some((_, state)) }) = &purged {
                without_rule!(WatermarkKeepsPromises, let promised = &ballot);
                watermark.raise(GcWatermark { promised: *promised, ..state.watermark() });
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
    let promised = watermark.promised;
    without_rule!(WatermarkRejects, let promised = Ballot::default());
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
    let effect = AcceptorEffect { response, is_changed: true, awaits_sync: true };
    without_rule!(PersistBeforePromise, return AcceptorEffect { awaits_sync: has_accepted, ..effect });
    without_rule!(PersistBeforeAccept, return AcceptorEffect { awaits_sync: !has_accepted, ..effect });
    effect
}

/// Merges a peer's record during state transfer, for an acceptor that has not voted in this epoch. Returns
/// `other` if it has a higher accepted ballot than `own` and must replace it, and `None` otherwise.
pub fn merge_transferred(own: Option<&RegisterRecord>, other: RegisterRecord) -> Option<RegisterRecord> {
    let accepted = |record: &RegisterRecord| record.accepted.as_ref().map(|(ballot, _)| *ballot);
    (accepted(&other) > own.and_then(accepted)).then_some(other)
}

/// Returns a copy of `record` whose register version is raised to `version`. Returns `None` if the version is
/// already that high, or if the record needs no repair because it was accepted in the current `epoch`.
///
/// This function is for disaster recovery, after so many acceptors have lost their stored state that the
/// latest writes may be gone. Clients may have seen the versions of those writes, so the register must skip
/// past them. `epoch` began after the loss. The caller must first merge the surviving records of all
/// acceptors.
///
/// The copy gets the next higher ballot, so that it wins against a record whose version was not raised.
///
/// Different acceptors may pass different values of `version`, and so store different states under the same
/// ballot. No client can see that disagreement. The ballot belongs to an earlier epoch, and a proposer that
/// reads such a ballot always runs a full Paxos round. That round chooses one of the states.
pub fn raise_version(
    record: &RegisterRecord,
    version: RegisterVersion,
    epoch: u64,
) -> Option<RegisterRecord> {
    let (ballot, state) = record.accepted.as_ref().filter(|(ballot, _)| ballot.epoch < epoch)?;
    let accepted = Some((ballot.next(), Arc::new(state.raised_to(version)?)));
    Some(AcceptorState { promised: record.promised.max(ballot.next()), accepted })
}

/// Returns the register value in the record's accepted state, if any. That state has not necessarily been
/// chosen.
pub fn accepted_value(record: &RegisterRecord) -> Option<RegisterValue> {
    record.accepted()?.current()
}
