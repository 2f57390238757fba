//! A get: every reachable replica is asked, the first R answers are merged and returned, the rest still count for read
//! repair.

use std::sync::Arc;

use bytes::Bytes;
use chinwag_protocol::session::WireToken;
use chinwag_protocol::wire::{Evidence, Got, GotSibling, Refusal, RequestOptions};
use chinwag_storage::{Causal, Dot, KeyState};
use smallvec::smallvec;
use tokio::time::Instant;

use super::outcomes::Asker;
use super::pending::{Client, Request, Work};
use super::session::SessionRead;
use super::tally::Held;
use super::tokens::check_size;
use super::{Requests, deadline, names};
use crate::buckets::Kind;
use crate::cluster::view::{Target, View};
use crate::place::Place;

/// A client's get; `chinwag_protocol::wire::Request` says what its parts mean.
#[derive(Debug)]
pub(crate) struct Get {
    pub(crate) bucket: Option<String>,
    pub(crate) key: Bytes,
    pub(crate) options: RequestOptions,
    pub(crate) local: bool,
    pub(crate) session: Option<WireToken>,
    pub(crate) accept_loss: bool,
}

impl Requests {
    /// Runs a get as its coordinator.
    pub(crate) fn get(&self, get: &Get, asker: Asker) {
        let view = self.cluster.view();
        let session = get.session.as_ref().map(|token| self.tokens.open(token)).transpose();
        match (view.place(get.bucket.as_deref(), &get.key).and_then(Place::unless_register), session) {
            (Err(refusal), _) | (_, Err(refusal)) => asker.refused(&self.outcomes, refusal),
            (Ok(place), Ok(None)) if get.local => self.get_here(&place, &view, asker),
            (Ok(place), Ok(session)) => {
                if !view.is_owner(place.tree, self.cluster.me) {
                    self.hops.increment();
                }
                let read = session.map(|session| {
                    Box::new(SessionRead {
                        session,
                        is_local: get.local,
                        accepts_loss: get.accept_loss,
                        given_up: self.tokens.given_up(),
                        attempts: 0,
                        waiting: None,
                        seat: None,
                    })
                });
                self.get_until(place, view, get.options, deadline(get.options.timeout_ms), read, asker);
            }
        }
    }

    /// Asks those that hold a key under `view`.
    pub(super) fn get_until(
        &self,
        place: Place,
        view: Arc<View>,
        options: RequestOptions,
        deadline: Instant,
        session: Option<Box<SessionRead>>,
        asker: Asker,
    ) {
        // A fallback cannot vouch for what tokens have dropped.
        let may_go_further = self.is_sloppy(options) && session.is_none();
        let begun = place.needed(options.consistency).and_then(|level| {
            if session.as_ref().is_some_and(|it| it.is_local) {
                return Ok((1, smallvec![self.as_owner(&view, &place)?]));
            }
            let quorum = view.placement(place.tree).read_quorum(level);
            let mut targets =
                self.targets(&view, place.tree, may_go_further, &[Some(quorum.clone())], |_| true)?;
            let stand_ins = targets.stand_ins_counted(&quorum);
            targets.primaries.extend_from_slice(&targets.stand_ins[..stand_ins]);
            Ok((quorum.needed, targets.primaries))
        });
        match begun {
            Err(refusal) => asker.refused(&self.outcomes, refusal),
            Ok((needed, targets)) => {
                let client = Client { asker: Some(asker), options, may_go_further };
                let repairs = self.config.repairs.read_repair;
                let work = Work::Get { client, held: Held::default(), needed, repairs, session };
                self.begin(Request { place, view, trace: options.trace, deadline, work }, &targets);
            }
        }
    }

    /// This member as the only one that a session asks.
    fn as_owner(&self, view: &View, place: &Place) -> Result<Target, Refusal> {
        let (me, owners) = (self.cluster.me, view.placement(place.tree).readers());
        if owners.contains(&me) && view.is_owner(place.tree, me) {
            return Ok(Target { replica: me, hint_for: None });
        }
        let owners = names(view, owners.iter().copied()).join(", ");
        Err(Refusal::unavailable(format!(
            "a session reads locally only at an owner of the key: ask one of {owners}"
        )))
    }

    /// What this member holds itself, and asks nobody for.
    fn get_here(&self, place: &Place, view: &View, asker: Asker) {
        let me = asker.evidence(view, [self.cluster.me]);
        let state = self.replica.read_own(&place.key).map_err(|error| Refusal::internal(error.to_string()));
        asker.got(
            &self.outcomes,
            state.map(|it| self.render(place, &it, self.ambient.now(), it.context(), me)),
        );
    }

    /// The context a client is given: none where the last writer wins, whatever it has seen.
    pub(super) fn seal(&self, place: &Place, context: &Causal) -> Bytes {
        match place.bucket.kind {
            Kind::Siblings => self.context_key.seal(context, &place.key),
            Kind::Lww | Kind::Register => Bytes::new(),
        }
    }

    /// What a session is told of `state`, by replicas that have `seen` so much of its tree.
    pub(super) fn render_for(
        &self,
        read: SessionRead,
        place: &Place,
        state: &KeyState,
        mut seen: Causal,
        replicas: Option<Vec<String>>,
    ) -> Result<Got, Refusal> {
        let SessionRead { mut session, waiting, .. } = read;
        // A clock that is ahead of the cluster's would end values for this session at all members.
        let now = self.ambient.now().min(self.ambient.clocks.now());
        seen.unite(&session.superseded(place.tree, state, self.replica.last_stamp()));
        let now = session.read(place.tree, state, now, self.replica.last_stamp());
        let session = self.tokens.seal(&mut session);
        check_size(session.len())?;
        let waited = waiting.map(|(since, _)| since.elapsed()).inspect(|_| self.outcomes.waited.increment());
        seen.unite(state.context());
        Ok(Got { session, waited, ..self.render(place, state, now, &seen, replicas) })
    }

    /// The client's form of `state` at the wall time `now`; if the replicas that gave it are named, with evidence of what they have `seen`.
    pub(super) fn render(
        &self,
        place: &Place,
        state: &KeyState,
        now: u64,
        seen: &Causal,
        replicas: Option<Vec<String>>,
    ) -> Got {
        let mut siblings = Vec::with_capacity(state.siblings().len());
        let mut tombstones = Vec::new();
        for sibling in state.siblings() {
            let dot = (sibling.dot.actor.0, sibling.dot.seq);
            match sibling.content.value_at(now) {
                Some(value) => siblings.push(GotSibling { dot, value: value.clone() }),
                None => tombstones.push(dot),
            }
        }
        let context = self.seal(place, state.context());
        let evidence = replicas.map(|replicas| {
            let beyond = seen.runs().filter(|(first, _)| first.seq > 1);
            let dots =
                beyond.flat_map(|(Dot { actor, seq }, last)| (seq..=last).map(move |it| (actor.0, it)));
            Evidence {
                vv: seen.vector().map(|(actor, seq)| (actor.0, seq)).collect(),
                dots: dots.collect(),
                tombstones,
                replicas,
            }
        });
        Got { siblings, context, evidence, session: Bytes::new(), waited: None, staleness: None }
    }
}
