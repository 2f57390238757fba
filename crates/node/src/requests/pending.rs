//! The requests under way: whom each has asked, which answers came, and what follows. A machine without tasks, sockets or a
//! clock: it is told what happened, and says what is to be done ([`Step`]). Refuses to do any of it. What follows from the answers
//! of one request is `row`'s.
//!
//! A request stays after its client has the answer, until all that were asked have answered or its time is over: late
//! answers show which replicas lag behind or missed a write, and whether the answer was stale.

mod row;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chinwag_membership::{N_MAX, NodeId};
use chinwag_protocol::staleness::Staleness;
use chinwag_protocol::wire::{Refusal, RequestOptions, WireDot};
use chinwag_storage::{Causal, Dot, KeyState, Stamp};
use smallvec::{SmallVec, smallvec};
use tokio::time::Instant;

use super::session::SessionRead;
use super::staleness::StalenessCounts;
use super::tally::{Held, Stored};
use crate::cluster::view::{Few, Target, View};
use crate::cluster::wire::Reading;
use crate::place::Place;
use row::Row;

/// How many members one request may ask: former and new owners and a stand-in for each, in a few bits of a tag.
const ASKED_BITS: u32 = 5;
const _: () = assert!((4 * N_MAX as usize) < 1 << ASKED_BITS);

/// A request as it begins.
#[derive(Debug)]
pub(super) struct Request<A> {
    pub(super) place: Place,
    /// Whom it goes by to its end.
    pub(super) view: Arc<View>,
    pub(super) trace: Option<u64>,
    pub(super) deadline: Instant,
    pub(super) work: Work<A>,
}

/// What is wanted of replicas.
#[derive(Debug)]
pub(super) enum Work<A> {
    /// What they hold.
    Get {
        client: Client<A>,
        held: Held,
        /// How many answers must count.
        needed: usize,
        /// Whether owners that lag behind are given what others hold.
        repairs: bool,
        /// Until the client has its answer.
        session: Option<Box<SessionRead>>,
    },
    /// That they store this state. It is written at `here` already, the first of those that are asked, which answers once
    /// it is durable; a put that begins anew under other owners has no such member.
    Put { client: Client<A>, stored: Stored, state: Arc<KeyState>, here: Option<NodeId>, written: Version },
    /// That they store this state, which others of them hold.
    Repair { state: Arc<KeyState> },
}

/// Who waits for the outcome, and on what terms.
#[derive(Debug)]
pub(super) struct Client<A> {
    /// None once it has its answer.
    pub(super) asker: Option<A>,
    pub(super) options: RequestOptions,
    /// Whether fallbacks may stand in for owners that cannot be reached after all. They are asked once.
    pub(super) may_go_further: bool,
}

/// What a put has made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Version {
    pub(super) dot: WireDot,
    /// What its client has seen now, sealed.
    pub(super) context: Bytes,
    /// What its session has, likewise.
    pub(super) session: Bytes,
}

/// What a replica has done.
#[derive(Debug, Clone)]
pub(super) enum Said {
    Holds(Arc<KeyState>),
    /// The same as the first one that answered, which is this member.
    HoldsTheSame,
    /// It is an owner that is being filled.
    HoldsSoFar(Arc<KeyState>),
    /// To a session: what it holds unless that is the same, and what it has seen of the tree.
    Vouches(Option<Arc<KeyState>>, Causal),
    Stored,
}

/// What is to be done next.
#[derive(Debug)]
pub(super) enum Step<A> {
    Ask(Question),
    /// Begin it anew: its key has other owners by now.
    Again(Box<Request<A>>),
    /// A session needs more than the answers so far: [end its attempt](Pending::end_attempt) in a while.
    WaitForOthers {
        id: u64,
        since: Instant,
    },
    /// A session's attempt was in vain: begin it anew after a pause, if there is time.
    TryLater(Box<Request<A>>),
    /// Tell a client what is known of its key, and by which replicas.
    Got {
        asker: A,
        place: Place,
        view: Arc<View>,
        known: Arc<KeyState>,
        replicas: Few<NodeId>,
        /// With what these replicas have seen of the tree.
        session: Option<(Box<SessionRead>, Causal)>,
        /// If the client has waited for it.
        staleness: Option<Staleness>,
    },
    /// Tell a client that its write is stored, and where.
    Written {
        asker: A,
        view: Arc<View>,
        version: Version,
        replicas: Few<NodeId>,
    },
    Refuse {
        asker: A,
        refusal: Refusal,
    },
    /// Give these owners what they lack.
    Repair {
        place: Place,
        view: Arc<View>,
        trace: Option<u64>,
        state: Arc<KeyState>,
        lagging: Vec<Target>,
    },
    /// One of them has it.
    Repaired,
    /// Keep a write for owners that missed it.
    Hint {
        place: Place,
        state: Arc<KeyState>,
        missed: Vec<NodeId>,
    },
}

/// What follows from one event: mostly a step or none.
pub(super) type Steps<A> = SmallVec<[Step<A>; 2]>;

/// What replicas are asked.
#[derive(Debug)]
pub(super) struct Question {
    pub(super) place: Place,
    pub(super) view: Arc<View>,
    pub(super) trace: Option<u64>,
    pub(super) deadline: Instant,
    /// If it is a read.
    pub(super) reading: Reading,
    /// What they are to store; they are read if there is nothing.
    pub(super) state: Option<Arc<KeyState>>,
    /// The one version of it that owners are expected to lack.
    pub(super) new: Option<Dot>,
    /// Who, each with a tag that its answer is to bear.
    pub(super) asked: Few<(u64, Target)>,
}

/// What a member knows that the machine does not.
pub(super) struct Surroundings<'a> {
    /// The last stamp that can have been given to a version of this key by now.
    pub(super) last_stamp: &'a dyn Fn(&Place) -> Option<Stamp>,
    pub(super) takes_writes: &'a dyn Fn(NodeId) -> bool,
    pub(super) now: &'a dyn Fn() -> Instant,
    /// What time it is for the cluster, in milliseconds.
    pub(super) time: &'a dyn Fn() -> u64,
}

/// All requests under way.
#[derive(Debug)]
pub(super) struct Pending<A> {
    rows: BTreeMap<u64, Box<Row<A>>>,
    deadlines: BTreeSet<(Instant, u64)>,
    last: u64,
    is_over: bool,
    pub(super) staleness: StalenessCounts,
}

impl<A> Default for Pending<A> {
    fn default() -> Self {
        Self {
            rows: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            last: 0,
            is_over: false,
            staleness: StalenessCounts::default(),
        }
    }
}

impl<A> Pending<A> {
    /// Takes up a request that asks these members. Returns the tag that the first one's answer is to bear; `None` if nothing is
    /// taken up any more.
    pub(super) fn begin(
        &mut self,
        request: Request<A>,
        targets: &[Target],
        steps: &mut Steps<A>,
    ) -> Option<u64> {
        if self.is_over {
            return None;
        }
        self.last += 1;
        self.deadlines.insert((request.deadline, self.last));
        let mut row = Box::new(Row { request, asked: Few::new(), waiting: 0, held_back: None });
        steps.push(row.ask(self.last, targets));
        self.rows.insert(self.last, row);
        Some(self.last << ASKED_BITS)
    }

    /// Who was asked with a tag, and whether the request is followed; `None` if nobody waits for the answer any more.
    pub(super) fn asked(&self, tag: u64) -> Option<(Target, Option<u64>)> {
        let (id, index) = split(tag);
        let row = self.rows.get(&id)?;
        let is_waiting = row.waiting >> index & 1 == 1;
        Some((*row.asked.get(index).filter(|_| is_waiting)?, row.request.trace))
    }

    /// Takes in what came of asking somebody.
    pub(super) fn answered(
        &mut self,
        tag: u64,
        result: Result<Said, String>,
        around: &Surroundings<'_>,
        steps: &mut Steps<A>,
    ) {
        let (id, index) = split(tag);
        let Some(row) = self.rows.get_mut(&id) else { return };
        let Some(&target) = row.asked.get(index).filter(|_| row.waiting >> index & 1 == 1) else { return };
        row.waiting &= !(1 << index);
        row.take(target, result, steps);
        if row.go_on(id, around, steps) {
            self.conclude(id, around, steps);
        }
    }

    /// Takes in that somebody went by other owners than the request, and that the two have caught up since: `view` is this member's
    /// now, and `agree` whether it is the other's too.
    pub(super) fn caught_up(
        &mut self,
        tag: u64,
        view: &View,
        agree: bool,
        around: &Surroundings<'_>,
        steps: &mut Steps<A>,
    ) {
        let id = split(tag).0;
        let Some(row) = self.asked(tag).and_then(|_| self.rows.get(&id)) else { return };
        let Request { place, view: began_with, .. } = &row.request;
        let is_outdated = view.fence(place.tree) != began_with.fence(place.tree);
        if is_outdated && row.is_awaited() {
            steps.extend(self.remove(id).map(|row| Step::Again(Box::new(row.request))));
        } else if agree && !is_outdated {
            self.ask_again(tag, steps);
        } else {
            self.answered(tag, Err("it goes by other owners".to_owned()), around, steps);
        }
    }

    /// Repeats a question that is still open, with the whole state if it is a write.
    pub(super) fn ask_again(&self, tag: u64, steps: &mut Steps<A>) {
        if let Some(((target, _), row)) = self.asked(tag).zip(self.rows.get(&split(tag).0)) {
            steps.push(Step::Ask(Question { new: None, ..row.question(smallvec![(tag, target)]) }));
        }
    }

    /// Ends what takes longer than it may.
    pub(super) fn expire(&mut self, now: Instant, around: &Surroundings<'_>, steps: &mut Steps<A>) {
        while let Some(&(_, id)) = self.deadlines.first().filter(|(deadline, _)| *deadline <= now) {
            self.give_up(id, around, steps);
        }
    }

    /// Ends a session's attempt, unless it was served meanwhile.
    pub(super) fn end_attempt(&mut self, id: u64, around: &Surroundings<'_>, steps: &mut Steps<A>) {
        if self.rows.get(&id).is_some_and(|row| row.is_awaited()) {
            self.give_up(id, around, steps);
        }
    }

    fn give_up(&mut self, id: u64, around: &Surroundings<'_>, steps: &mut Steps<A>) {
        if let Some(row) = self.rows.get_mut(&id) {
            row.give_up(steps);
            let is_over = row.go_on(id, around, steps);
            debug_assert!(is_over, "nobody is left to answer");
        }
        self.conclude(id, around, steps);
    }

    /// Removes a row from which nothing more follows. Only a session's read can still be without its answer.
    fn conclude(&mut self, id: u64, around: &Surroundings<'_>, steps: &mut Steps<A>) {
        let Some(mut row) = self.remove(id) else { return };
        if row.is_awaited() {
            return steps.push(Step::TryLater(Box::new(row.request)));
        }
        let verdict = self.judge(&row.request, around);
        if let Some(Step::Got { staleness, .. }) = row.held_back.as_deref_mut() {
            *staleness = verdict;
            steps.extend(row.held_back.map(|it| *it));
        }
    }

    /// Counts whether a get that has all its replies was stale. Not inlined, so that a profile shows what it costs.
    #[inline(never)]
    fn judge(&mut self, request: &Request<A>, around: &Surroundings<'_>) -> Option<Staleness> {
        let Request { place, view, deadline, work: Work::Get { client, held, .. }, .. } = request else {
            return None;
        };
        let began = || {
            let since = (around.now)() + Duration::from_millis(client.options.timeout_ms.into()) - *deadline;
            (around.time)().saturating_sub(since.as_millis().try_into().unwrap_or(u64::MAX))
        };
        let verdict =
            held.staleness(view.placement(place.tree).readers().len(), (around.last_stamp)(place), began)?;
        self.staleness.count(place, client.options.consistency, verdict);
        Some(verdict)
    }

    /// When something is to be ended, if nothing happens before.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// Drops all requests, and whatever comes.
    pub(super) fn end(&mut self) {
        *self = Self { is_over: true, staleness: std::mem::take(&mut self.staleness), ..Self::default() };
    }

    fn remove(&mut self, id: u64) -> Option<Box<Row<A>>> {
        let row = self.rows.remove(&id)?;
        self.deadlines.remove(&(row.request.deadline, id));
        Some(row)
    }
}

fn split(tag: u64) -> (u64, usize) {
    (tag >> ASKED_BITS, usize::from(tag.to_le_bytes()[0] & ((1 << ASKED_BITS) - 1)))
}

#[cfg(test)]
mod tests;
