//! A client's request of a register: what is refused at once, and what it is told in the end. Any member proposes, owner or not.

use std::sync::Arc;

use bytes::Bytes;
use chinwag_consensus::register::Ended;
use chinwag_protocol::register::{Change, Decided, Operation, Outcome, RegisterRequest};
use chinwag_protocol::wire::{Refusal, Response};
use chinwag_storage::RegisterKey;

use super::session::Session;
use super::tokens::check_size;
use super::{Requests, deadline, names};
use crate::buckets::Kind;
use crate::cluster::view::View;
use crate::place::Place;
use crate::reply::ClientReply;

/// An id may be so many milliseconds ahead, a thousand years: more than any wrong clock is. Later ids must be able to pass it.
const AHEAD_MAX: u64 = 1000 * 365 * 86_400_000;
const NO_MAJORITY: &str =
    "no majority of the register's owners agreed in time: `chinwag status` shows who does not vote";

impl Requests {
    /// Runs an operation on a register as its proposer.
    pub(crate) fn register(self: &Arc<Self>, mut request: RegisterRequest, reply: ClientReply) {
        let is_read = request.operation == Operation::Read;
        let answer = move |this: &Self, decided: Result<Decided, Refusal>| {
            let outcome =
                if is_read { &this.outcomes.register_reads } else { &this.outcomes.register_changes };
            outcome.answer(reply, decided.map(Response::Decided));
        };
        match self.check_register(&mut request) {
            Err(refusal) => answer(self, Err(refusal)),
            Ok((key, session)) => {
                let this = self.clone();
                let then = move |ended| answer(&this, this.decided(ended, session));
                self.voting.propose(key, request.operation, deadline(request.timeout_ms), then);
            }
        }
    }

    /// Refuses a bad request before anything is sent, and gives a change the dependencies of its session.
    fn check_register(
        &self,
        request: &mut RegisterRequest,
    ) -> Result<(RegisterKey, Option<Box<Session>>), Refusal> {
        let view = self.cluster.view();
        let place = view.place(request.bucket.as_deref(), &request.key)?;
        if place.bucket.kind != Kind::Register {
            return Err(Refusal::wrong_kind(format!(
                "the bucket {} is of kind {}: use get and put, or a bucket made with `chinwag bucket create NAME --kind register`",
                place.bucket.name, place.bucket.kind
            )));
        }
        let session = request.session.as_ref().map(|it| self.tokens.open(it).map(Box::new)).transpose()?;
        match &mut request.operation {
            Operation::Change(Change { id, .. }) | Operation::Resolve(id)
                if (id.born / 1000).saturating_sub(self.ambient.now()) > AHEAD_MAX =>
            {
                return Err(Refusal::invalid("no member has given this operation its id"));
            }
            Operation::Change(change) => {
                place.check_value(change.value.as_ref(), self.config.limits.value_bytes)?;
                change.dependencies = session.as_ref().map_or_else(Bytes::new, |it| it.dependencies());
            }
            Operation::Sweep => return Err(Refusal::invalid("members sweep by themselves")),
            Operation::Read | Operation::Resolve(_) => {}
        }
        self.check_majority(&view, &place)?;
        if !view.is_owner(place.tree, self.cluster.me) {
            self.hops.increment();
        }
        Ok((RegisterKey::new(place.tree, &place.key), session))
    }

    /// Refuses what has no chance, so that its outcome is known and its client can ask another member.
    fn check_majority(&self, view: &View, place: &Place) -> Result<(), Refusal> {
        let (owners, needed) = (view.placement(place.tree).readers(), usize::from(place.tree.n / 2 + 1));
        let away: Vec<_> =
            owners.iter().copied().filter(|&it| self.cluster.way_to(view, it).is_none()).collect();
        if owners.len() - away.len() >= needed {
            return Ok(());
        }
        let why = if owners.len() < needed {
            format!("it has {} so far: start more members with --seed", owners.len())
        } else {
            format!("{} cannot reach {}", view.name(self.cluster.me), names(view, away).join(", "))
        };
        Err(Refusal::unavailable(format!("{needed} of the register's owners must answer, and {why}")))
    }

    fn decided(&self, ended: Ended, session: Option<Box<Session>>) -> Result<Decided, Refusal> {
        match (ended, session) {
            (Ended::NotApplied, _) => Err(Refusal::unavailable(NO_MAJORITY)),
            (Ended::Unknown, _) => Err(Refusal::unknown(NO_MAJORITY)),
            (Ended::Decided(outcome, _), None) => Ok(Decided { outcome, session: Bytes::new() }),
            (Ended::Decided(outcome, dependencies), Some(mut session)) => {
                let shows_value = matches!(outcome, Outcome::Found(_) | Outcome::Mismatch(_));
                if shows_value {
                    session.inherit(&session.inheritance(&dependencies)?);
                }
                let session = self.tokens.seal(&mut session);
                if shows_value {
                    check_size(session.len())?;
                }
                Ok(Decided { outcome, session })
            }
        }
    }
}
