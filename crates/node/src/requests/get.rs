//! A get: every reachable replica is asked, the first R answers are merged and returned, the rest still count for read
//! repair.

use std::sync::Arc;

use bytes::Bytes;
use chinwag_protocol::wire::{Evidence, Got, GotSibling, Refusal, RequestOptions};
use chinwag_storage::{Causal, Dot, KeyState};
use tokio::time::Instant;

use super::outcomes::Asker;
use super::pending::{Client, Request, Work};
use super::tally::Held;
use super::{Requests, deadline};
use crate::buckets::Kind;
use crate::cluster::view::View;
use crate::place::Place;

impl Requests {
    /// Runs a get as its coordinator.
    pub(crate) fn get(&self, bucket: Option<&str>, key: &Bytes, options: RequestOptions, asker: Asker) {
        let view = self.cluster.view();
        match view.place(bucket, key) {
            Ok(place) => {
                if !view.is_owner(place.tree, self.cluster.me) {
                    self.hops.increment();
                }
                self.get_until(place, view, options, deadline(options.timeout_ms), asker);
            }
            Err(refusal) => asker.refused(&self.outcomes, refusal),
        }
    }

    /// Asks those that hold a key under `view`.
    pub(super) fn get_until(
        &self,
        place: Place,
        view: Arc<View>,
        options: RequestOptions,
        deadline: Instant,
        asker: Asker,
    ) {
        let may_go_further = self.is_sloppy(options);
        let begun = place.needed(options.consistency).and_then(|level| {
            let quorum = view.placement(place.tree).read_quorum(level);
            let mut targets =
                self.targets(&view, place.tree, may_go_further, &[Some(quorum.clone())], |_| true)?;
            let stand_ins = targets.stand_ins_counted(&quorum);
            targets.primaries.extend(&targets.stand_ins[..stand_ins]);
            Ok((quorum.needed, targets.primaries))
        });
        match begun {
            Err(refusal) => asker.refused(&self.outcomes, refusal),
            Ok((needed, targets)) => {
                let client = Client { asker: Some(asker), options, may_go_further };
                let work = Work::Get {
                    client,
                    held: Held::default(),
                    needed,
                    repairs: self.config.repairs.read_repair,
                };
                self.begin(Request { place, view, trace: options.trace, deadline, work }, &targets);
            }
        }
    }

    /// What this member holds itself, and asks nobody for.
    pub(crate) fn get_here(&self, bucket: Option<&str>, key: &Bytes, asker: Asker) {
        let got = self.cluster.view().place(bucket, key).and_then(|place| {
            let state = self.replica.read_own(&place.key);
            let state = state.map_err(|error| Refusal::internal(error.to_string()))?;
            let me = asker.evidence(&self.cluster.view(), vec![self.cluster.me]);
            Ok(self.render(&place, &state, me))
        });
        asker.got(&self.outcomes, got);
    }

    /// The context a client is given: none where the last writer wins, whatever it has seen.
    pub(super) fn seal(&self, place: &Place, context: &Causal) -> Bytes {
        match place.bucket.kind {
            Kind::Siblings => self.context_key.seal(context, &place.key),
            Kind::Lww => Bytes::new(),
        }
    }

    /// The client's form of `state`; with evidence if the replicas that gave it are named.
    pub(super) fn render(&self, place: &Place, state: &KeyState, replicas: Option<Vec<String>>) -> Got {
        let now = self.ambient.now();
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
            let beyond = state.context().runs().filter(|(first, _)| first.seq > 1);
            let dots =
                beyond.flat_map(|(Dot { actor, seq }, last)| (seq..=last).map(move |it| (actor.0, it)));
            Evidence {
                vv: state.context().vector().map(|(actor, seq)| (actor.0, seq)).collect(),
                dots: dots.collect(),
                tombstones,
                replicas,
            }
        });
        Got { siblings, context, evidence }
    }
}
