//! A put or delete: the coordinator is a replica of the key, gives the version its dot, and sends the whole state to
//! the other owners. An owner that cannot be reached gets a hint.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chinwag_membership::NodeId;
use chinwag_protocol::wire::{Refusal, RefusalCode, RequestOptions, Written};
use chinwag_storage::{Causal, KeyState};
use tokio::time::{Instant, sleep, timeout_at};
use tracing::Instrument;

use super::outcomes::Asker;
use super::pending::{Client, Request, Said, Version, Work};
use super::tally::Stored;
use super::tokens::check_size;
use super::{Requests, deadline, names, too_few};
use crate::buckets::Kind;
use crate::cluster::AskError;
use crate::cluster::view::{Few, Target, View};
use crate::cluster::wire::ForwardedPut;
use crate::place::Place;
use crate::witness::Moment;

/// How long a put waits for its owner to hear the time, before another is asked.
const TIME_PATIENCE: Duration = Duration::from_secs(1);
/// How long a client waits to hear that its key has too many siblings. It is likely to try again at once, and for ever.
const CROWDED_PAUSE: Duration = Duration::from_millis(200);
/// The most that one write adds to a token: an actor, a tree, a run and a stamp, to each of its two floors.
const TOKEN_GROWTH_MAX: usize = 128;
const NO_TIME: &str = "this member has just started and has not yet heard from the others what time it is, by which the last \
                       writer wins: try again, or another member";

impl Requests {
    /// Runs a put: coordinates it if this member is a replica of the key, forwards it to one otherwise.
    pub(crate) fn put(&self, mut put: ForwardedPut, asker: Asker) {
        let view = self.cluster.view();
        let (place, context) = match self.check(&view, &put) {
            Ok(checked) => checked,
            Err(refusal) => return asker.refused(&self.outcomes, refusal),
        };
        let me = self.cluster.me;
        let is_owner = view.is_owner(place.tree, me);
        if !is_owner {
            self.hops.increment();
        }
        // An owner without room for the version, or without a stamp for it, lets another give it.
        let is_owner = is_owner && self.cluster.takes_writes(me);
        if is_owner && self.knows_time(&place) {
            return self.coordinate(view, place, &context, put, asker);
        }
        let Some(this) = self.this.upgrade() else { return };
        let putting = async move {
            let time = if is_owner { this.await_time(&place).await } else { Ok(()) };
            match time {
                Ok(()) if is_owner => this.coordinate(this.cluster.view(), place, &context, put, asker),
                time => match this.forward(&place, &mut put, time.err()).await {
                    Some(Err(refusal)) => this.refuse_checked(asker, refusal, put.options),
                    Some(outcome) => asker.written(&this.outcomes, outcome),
                    None => this.put(put, asker),
                },
            }
        };
        self.ambient.tasks.spawn(putting.in_current_span());
    }

    /// Runs a put that another member has forwarded: it is coordinated here or refused, never forwarded again.
    pub(crate) fn put_forwarded(&self, put: ForwardedPut, asker: Asker) {
        let view = self.cluster.view();
        let (place, context) = match self.check(&view, &put) {
            Ok(checked) => checked,
            Err(refusal) => return asker.refused(&self.outcomes, refusal),
        };
        if self.knows_time(&place) {
            return self.coordinate(view, place, &context, put, asker);
        }
        let Some(this) = self.this.upgrade() else { return };
        let putting = async move {
            match this.await_time(&place).await {
                Ok(()) => this.coordinate(this.cluster.view(), place, &context, put, asker),
                Err(refusal) => asker.refused(&this.outcomes, refusal),
            }
        };
        self.ambient.tasks.spawn(putting.in_current_span());
    }

    /// Refuses a bad put before anything is sent; finds its key's place and opens its context.
    fn check(&self, view: &View, put: &ForwardedPut) -> Result<(Place, Causal), Refusal> {
        let place = view.place(put.bucket.as_deref(), &put.key)?.unless_register()?;
        place.needed(put.options.consistency)?;
        place.check_value(put.value.as_ref(), self.config.limits.value_bytes)?;
        let context = match &put.context {
            Some(_) if place.bucket.kind == Kind::Lww => {
                return Err(Refusal::wrong_kind(format!(
                    "the last writer wins in the bucket {}, whatever it has seen: give no context",
                    place.bucket.name
                )));
            }
            Some(sealed) => {
                let opened = self.context_key.open(sealed, &place.key);
                opened.map_err(|error| Refusal::invalid(error.to_string()))?
            }
            None if put.value.is_none() && place.bucket.kind == Kind::Siblings => {
                return Err(Refusal::wrong_kind(
                    "a delete needs the context of what it deletes: get the key first",
                ));
            }
            None => Causal::default(),
        };
        Ok((place, context))
    }

    /// Refuses a put that has passed its [check](Self::check). One that is invalid all the same is held for [`CROWDED_PAUSE`].
    fn refuse_checked(&self, mut asker: Asker, refusal: Refusal, options: RequestOptions) {
        let (Asker::Put { reply, .. }, RefusalCode::Invalid, Some(this)) =
            (&mut asker, refusal.code, self.this.upgrade())
        else {
            return asker.refused(&self.outcomes, refusal);
        };
        if !reply.make_way() {
            return asker.refused(&self.outcomes, refusal);
        }
        let pause = CROWDED_PAUSE.min(Duration::from_millis(options.timeout_ms.into()) / 4);
        self.ambient.tasks.spawn(async move {
            this.ambient.unless_stopped(sleep(pause)).await;
            asker.refused(&this.outcomes, refusal);
        });
    }

    /// Sends the put to the first owner that can be connected to, and then to no other unless that one has done nothing. If
    /// none takes it the last refusal stands, at first that of this member. `None` if it is to begin anew, in the time it has left:
    /// this member has just learned of other owners.
    async fn forward(
        &self,
        place: &Place,
        put: &mut ForwardedPut,
        mut refused: Option<Refusal>,
    ) -> Option<Result<Written, Refusal>> {
        let (cluster, deadline) = (&self.cluster, deadline(put.options.timeout_ms));
        let left = || {
            u32::try_from(deadline.saturating_duration_since(Instant::now()).as_millis()).unwrap_or(u32::MAX)
        };
        let view = cluster.view();
        for owner in cluster.owners_to_ask(&view, place.tree) {
            let may_take = owner != cluster.me && cluster.takes_writes(owner);
            if !may_take || !cluster.connects_by(owner, deadline).await {
                continue;
            }
            put.options.timeout_ms = left().max(1);
            match timeout_at(deadline, cluster.coordinate(owner, view.fence(place.tree), put.clone())).await {
                Ok(Ok(Err(refusal))) if refusal.code == RefusalCode::Unavailable => refused = Some(refusal),
                Ok(Ok(outcome)) => return Some(outcome),
                Ok(Err(AskError::OtherEpoch))
                    if cluster.view().fence(place.tree) != view.fence(place.tree) =>
                {
                    put.options.timeout_ms = left().max(1);
                    return None;
                }
                Ok(Err(AskError::NoSpace(_) | AskError::OtherEpoch)) => {}
                Ok(Err(error)) if error.is_not_sent() => tracing::debug!(%error, "trying the next owner"),
                Ok(Err(error)) => return Some(Err(Refusal::unknown(error.to_string()))),
                Err(_elapsed) => {
                    return Some(Err(Refusal::unknown(format!(
                        "{} did not answer in time",
                        view.name(owner)
                    ))));
                }
            }
        }
        Some(Err(refused.unwrap_or_else(|| {
            self.with_refusals(&view, place, too_few(0, 1, "owners", view.members.len()))
        })))
    }

    /// The refusal of a put, with what the owners that take no writes say of it.
    fn with_refusals(&self, view: &View, place: &Place, mut refusal: Refusal) -> Refusal {
        for owner in view.owners(place.tree) {
            if let Some(reason) = self.cluster.refuses_writes(owner) {
                refusal.message.push_str(&format!("; {} takes no writes: {reason}", view.name(owner)));
            }
        }
        refusal
    }

    /// Whether this member can say when something is written, if that decides which version stays.
    fn knows_time(&self, place: &Place) -> bool {
        place.bucket.kind != Kind::Lww || self.ambient.clocks.is_ready()
    }

    /// Waits until it can.
    async fn await_time(&self, place: &Place) -> Result<(), Refusal> {
        let deadline = Instant::now() + TIME_PATIENCE;
        if self.knows_time(place) || self.ambient.clocks.is_ready_by(deadline).await {
            return Ok(());
        }
        Err(Refusal::unavailable(NO_TIME))
    }

    /// What a write needs under `view`, and whom it goes to.
    fn address(
        &self,
        view: &View,
        place: &Place,
        options: RequestOptions,
    ) -> Result<(Stored, Few<Target>), Refusal> {
        let quorums = view.placement(place.tree).write_quorums(place.needed(options.consistency)?);
        let targets = self
            .targets(view, place.tree, self.is_sloppy(options), &quorums, |it| self.cluster.takes_writes(it));
        let mut targets = targets.map_err(|refusal| self.with_refusals(view, place, refusal))?;
        let stored = Stored::new(quorums, &targets);
        targets.primaries.extend(targets.stand_ins);
        Ok((stored, targets.primaries))
    }

    /// Hands a version that has its dot to the key's owners as they are now, and counts anew.
    pub(super) fn put_again(
        &self,
        place: Place,
        state: Arc<KeyState>,
        written: Version,
        options: RequestOptions,
        deadline: Instant,
        asker: Asker,
    ) {
        let view = self.cluster.view();
        match self.address(&view, &place, options) {
            Ok((stored, asked)) => {
                let client = Client { asker: Some(asker), options, may_go_further: self.is_sloppy(options) };
                let work = Work::Put { client, stored, state, here: None, written };
                self.begin(Request { place, view, trace: options.trace, deadline, work }, &asked);
            }
            Err(refusal) => asker.refused(&self.outcomes, Refusal::unknown(refusal.message)),
        }
    }

    /// Gives a put its version; with it what its session carries from now on.
    fn write_here(
        &self,
        place: &Place,
        context: &Causal,
        put: ForwardedPut,
    ) -> Result<(chinwag_storage::Written, Bytes), Refusal> {
        let Some(token) = &put.session else {
            return Ok((self.replica.put(place, context, put.value, Bytes::new())?, Bytes::new()));
        };
        let mut session = self.tokens.open(token)?;
        // Once it is written it is too late to refuse.
        check_size(self.tokens.seal(&mut session).len() + TOKEN_GROWTH_MAX)?;
        if let Some(stamp) = session.past.stamp() {
            self.replica.write_after(stamp);
        }
        let dependencies = match place.bucket.kind {
            Kind::Lww => session.lww_dependencies(place.tree),
            Kind::Siblings | Kind::Register => session.dependencies(),
        };
        let written = self.replica.put(place, context, put.value, dependencies)?;
        for version in written.state.siblings().iter().filter(|it| it.dot == written.dot) {
            session.wrote(place.tree, version, self.replica.last_stamp());
        }
        Ok((written, self.tokens.seal(&mut session)))
    }

    /// Writes a version here and hands it to the other replicas.
    fn coordinate(&self, view: Arc<View>, place: Place, context: &Causal, put: ForwardedPut, asker: Asker) {
        let (me, options) = (self.cluster.me, put.options);
        let begun = self.address(&view, &place, options).and_then(|(stored, asked)| {
            // It may have waited for the time since it was found to be an owner.
            if !view.is_owner(place.tree, me) {
                return Err(Refusal::unavailable("the key has just got other owners: try again"));
            }
            self.replica.saw(options.trace, me, Moment::Asked);
            Ok((stored, asked, self.write_here(&place, context, put)?))
        });
        let (stored, mut asked, (written, session)) = match begun {
            Ok(begun) => begun,
            Err(refusal) => return self.refuse_checked(asker, refusal, options),
        };
        self.replica.saw(options.trace, me, Moment::Served);
        let context = self.seal(&place, &written.context);
        let version = Version { dot: (written.dot.actor.0, written.dot.seq), context, session };
        let client = Client { asker: Some(asker), options, may_go_further: self.is_sloppy(options) };
        let work = Work::Put { client, stored, state: written.state, here: Some(me), written: version };
        asked.retain(|it| it.replica != me);
        asked.insert(0, Target { replica: me, hint_for: None });
        let deadline = deadline(options.timeout_ms);
        let trace = options.trace;
        // The version is on its way to the others while this replica makes it durable.
        let Some(tag) = self.begin(Request { place, view, trace, deadline, work }, &asked) else { return };
        let this = self.this.clone();
        self.replica.after(written.commit, move |durable| {
            let Some(this) = this.upgrade() else { return };
            this.replica.saw(trace, me, Moment::Heard);
            this.answered(tag, durable.map(|()| Said::Stored));
        });
    }
}

/// What the client of a put is told.
pub(super) fn written(
    view: &View,
    Version { dot, context, session }: Version,
    replicas: Few<NodeId>,
) -> Written {
    Written { context, dot, replicas: names(view, replicas), session }
}
