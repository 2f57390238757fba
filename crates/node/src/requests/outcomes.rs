//! Who waits for the outcome of a request, and how requests came out, counted.

use chinwag_protocol::metrics::Histogram;
use chinwag_protocol::wire::{Got, Refusal, RefusalCode, Response, Written};

use crate::cluster::view::View;
use crate::cluster::wire::MemberResponse;
use crate::count::Counter;
use crate::reply::{ClientReply, Reply};
use chinwag_membership::NodeId;

/// By what was asked.
#[derive(Debug, Default)]
pub(crate) struct Outcomes {
    pub(crate) gets: Outcome,
    pub(crate) puts: Outcome,
    pub(crate) deletes: Outcome,
    pub(crate) register_reads: Outcome,
    pub(crate) register_changes: Outcome,
    /// Gets that were answered after they had waited for what their session depends on.
    pub(crate) waited: Counter,
}

/// Of one kind of request.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) ok: Counter,
    pub(crate) invalid: Counter,
    pub(crate) unavailable: Counter,
    pub(crate) unknown: Counter,
    pub(crate) internal: Counter,
    pub(crate) dependency_not_met: Counter,
    pub(crate) dependency_lost: Counter,
    /// However they came out.
    pub(crate) durations: Histogram,
}

/// Who waits.
#[derive(Debug)]
pub(crate) enum Asker {
    /// A client, for what a key holds; with evidence if it is an instrument.
    Get { reply: ClientReply, evidence: bool },
    /// A client, for a write.
    Put { reply: ClientReply, is_delete: bool },
    /// Another member, for a write that it has forwarded.
    Member { reply: Reply },
}

impl Asker {
    /// The names of the replicas whose answers were merged, if the client wants evidence.
    pub(super) fn evidence(
        &self,
        view: &View,
        replicas: impl IntoIterator<Item = NodeId>,
    ) -> Option<Vec<String>> {
        let wants_it = matches!(self, Self::Get { evidence: true, .. });
        wants_it.then(|| super::names(view, replicas))
    }

    pub(super) fn has_gone(&self) -> bool {
        match self {
            Self::Get { reply, .. } | Self::Put { reply, .. } => reply.is_abandoned(),
            Self::Member { reply } => reply.is_abandoned(),
        }
    }

    pub(super) fn got(self, outcomes: &Outcomes, got: Result<Got, Refusal>) {
        self.answer(outcomes, got.map(Response::Got));
    }

    pub(super) fn written(self, outcomes: &Outcomes, written: Result<Written, Refusal>) {
        match self {
            Self::Member { reply } => {
                reply.send(&MemberResponse::Coordinated(written), MemberResponse::failed);
            }
            Self::Get { .. } | Self::Put { .. } => self.answer(outcomes, written.map(Response::Written)),
        }
    }

    pub(super) fn refused(self, outcomes: &Outcomes, refusal: Refusal) {
        self.written(outcomes, Err(refusal));
    }

    fn answer(self, outcomes: &Outcomes, response: Result<Response, Refusal>) {
        let (reply, outcome) = match self {
            Self::Get { reply, .. } => (reply, &outcomes.gets),
            Self::Put { reply, is_delete: false } => (reply, &outcomes.puts),
            Self::Put { reply, is_delete: true } => (reply, &outcomes.deletes),
            Self::Member { reply } => return reply.refuse(),
        };
        outcome.answer(reply, response);
    }
}

impl Outcome {
    /// Answers a client, and counts it.
    pub(super) fn answer(&self, reply: ClientReply, response: Result<Response, Refusal>) {
        self.count(response.as_ref().err().map(|refusal| refusal.code));
        self.durations.observe(reply.began.elapsed());
        reply.send(response);
    }

    fn count(&self, refused: Option<RefusalCode>) {
        let outcome = match refused {
            None => &self.ok,
            Some(RefusalCode::Invalid | RefusalCode::WrongKind) => &self.invalid,
            Some(RefusalCode::Unavailable | RefusalCode::TokenTooLarge) => &self.unavailable,
            Some(RefusalCode::Unknown) => &self.unknown,
            Some(RefusalCode::Internal) => &self.internal,
            Some(RefusalCode::DependencyNotMet) => &self.dependency_not_met,
            Some(RefusalCode::DependencyLost) => &self.dependency_lost,
        };
        outcome.increment();
    }
}
