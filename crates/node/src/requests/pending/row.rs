//! One request under way: which answers it has, and what follows from them. Refuses to know of other requests.

use std::sync::Arc;

use chinwag_protocol::wire::Refusal;
use chinwag_storage::{Actor, Dot};

use super::{ASKED_BITS, Question, Request, Said, Step, Steps, Surroundings, Work};
use crate::cluster::view::{Few, Target, View};
use crate::cluster::wire::Reading;
use crate::place::Place;
use crate::requests::session::Missing;
use crate::requests::tally::{Answer, Held};

const NO_OWNER: &str = "none of the key's owners answered from a complete copy, and whoever stands in for them \
    has only what was written since they are gone: nobody can say whether it has a value";
const TIME_IS_UP: &str = "no answer in time";

/// A request, and who was asked.
#[derive(Debug)]
pub(super) struct Row<A> {
    pub(super) request: Request<A>,
    pub(super) asked: Few<Target>,
    /// Which of them have not answered, a bit each.
    pub(super) waiting: u32,
    /// The answer of a client that waits to hear whether it is stale.
    pub(super) held_back: Option<Box<Step<A>>>,
}

impl<A> Row<A> {
    pub(super) fn is_awaited(&self) -> bool {
        matches!(&self.request.work, Work::Get { client, .. } | Work::Put { client, .. } if client.asker.is_some())
    }

    pub(super) fn ask(&mut self, id: u64, targets: &[Target]) -> Step<A> {
        let first = self.asked.len();
        let asked = (first..1 << ASKED_BITS).zip(targets);
        let asked: Few<_> = asked.map(|(index, &target)| (id << ASKED_BITS | index as u64, target)).collect();
        self.asked.extend(asked.iter().map(|(_, target)| *target));
        self.waiting |= (1 << self.asked.len()) - (1 << first);
        Step::Ask(self.question(asked))
    }

    pub(super) fn question(&self, mut asked: Few<(u64, Target)>) -> Question {
        let Request { place, view, trace, deadline, work } = &self.request;
        let (mut reading, mut new) = (Reading::default(), None);
        let state = match work {
            Work::Get { client, session, .. } => {
                let pulls = session.as_ref().is_some_and(|it| it.attempts > 0 && !it.is_local);
                reading =
                    Reading { is_strict: client.options.primaries, is_of_session: session.is_some(), pulls };
                None
            }
            Work::Repair { state } => Some(state.clone()),
            Work::Put { state, here, written, .. } => {
                new = Some(Dot::new(Actor(written.dot.0), written.dot.1));
                asked.retain(|(_, target)| Some(target.replica) != *here);
                Some(state.clone())
            }
        };
        let (place, view) = (place.clone(), view.clone());
        Question { place, view, trace: *trace, deadline: *deadline, reading, state, new, asked }
    }

    pub(super) fn take(&mut self, target: Target, result: Result<Said, String>, steps: &mut Steps<A>) {
        match &mut self.request.work {
            Work::Get { held, .. } => {
                let another = || "the member answered another question".to_owned();
                let result = match result {
                    Ok(Said::Holds(state)) => Ok(state),
                    Ok(Said::HoldsTheSame) => held.first().ok_or_else(another),
                    Ok(Said::HoldsSoFar(state)) => return held.take_incomplete(target.replica, state),
                    Ok(Said::Vouches(state, clock)) => state
                        .or_else(|| held.first())
                        .inspect(|_| {
                            held.clock.unite(&clock);
                        })
                        .ok_or_else(another),
                    Ok(Said::Stored) => Err(another()),
                    Err(reason) => Err(reason),
                };
                held.take(Answer { target, result });
            }
            Work::Put { client, here, .. } if Some(target.replica) == *here && result.is_err() => {
                // A member that cannot store what it coordinates has no say in whether others have it.
                let reason = result.err().unwrap_or_default();
                let refusal = Refusal::internal(reason);
                steps.extend(client.asker.take().map(|asker| Step::Refuse { asker, refusal }));
            }
            Work::Put { stored, .. } => stored.take(Answer { target, result: result.map(drop) }),
            Work::Repair { .. } => match result {
                Ok(_) => steps.push(Step::Repaired),
                Err(reason) => {
                    tracing::debug!(%reason, "read repair did not reach a replica; anti-entropy will");
                }
            },
        }
    }

    /// Takes whoever has not answered for failed.
    pub(super) fn give_up(&mut self, steps: &mut Steps<A>) {
        for (index, target) in self.asked.clone().into_iter().enumerate() {
            if self.waiting >> index & 1 == 0 {
                continue;
            }
            if let Work::Put { client, here, .. } = &mut self.request.work
                && Some(target.replica) == *here
            {
                let refusal = Refusal::unknown("this member's disk did not store it in time");
                steps.extend(client.asker.take().map(|asker| Step::Refuse { asker, refusal }));
            } else {
                self.take(target, Err(TIME_IS_UP.to_owned()), steps);
            }
        }
        self.waiting = 0;
        match &mut self.request.work {
            Work::Get { client, .. } | Work::Put { client, .. } => client.may_go_further = false,
            Work::Repair { .. } => {}
        }
    }

    /// Does what follows from the answers so far; true once nothing more can.
    pub(super) fn go_on(&mut self, id: u64, around: &Surroundings<'_>, steps: &mut Steps<A>) -> bool {
        let is_last = self.waiting == 0;
        if self.must_wait(id, around, steps) {
            return is_last;
        }
        let Request { place, view, trace, work, .. } = &mut self.request;
        let further = match work {
            Work::Repair { .. } => return is_last,
            Work::Get { client, held, needed, repairs, session } => {
                if is_last && !client.options.primaries && session.is_none() {
                    held.count_incomplete();
                }
                if let Some(asker) = client.asker.take_if(|_| held.counted() >= *needed) {
                    let known = held.known((around.last_stamp)(place));
                    if known.siblings().is_empty() && held.is_of_stand_ins_alone() {
                        steps.push(Step::Refuse { asker, refusal: Refusal::unavailable(NO_OWNER) });
                        return true;
                    }
                    let (place, view) = (place.clone(), view.clone());
                    let (known, replicas) = (held.seen(known), held.replicas().collect());
                    let session = session.take().map(|it| (it, std::mem::take(&mut held.clock)));
                    held.told = Some(known.clone());
                    let got = Step::Got { asker, place, view, known, replicas, session, staleness: None };
                    match client.options.staleness {
                        true => self.held_back = Some(Box::new(got)),
                        false => steps.push(got),
                    }
                }
                if client.asker.is_none() {
                    if is_last && *repairs {
                        steps.extend(Step::repair(place, view, *trace, held, around));
                    }
                    return is_last;
                }

                if is_last && std::mem::take(&mut client.may_go_further) {
                    view.further_stand_ins(place.tree, &held.missed(view, place.tree), &self.asked, |_| true)
                } else {
                    Vec::new()
                }
            }
            Work::Put { client, stored, state, here, written } => {
                let is_stored_here = here.is_none_or(|here| stored.have().any(|it| it == here));
                let is_enough = is_stored_here && stored.shortfall().is_none();
                if let Some(asker) = client.asker.take_if(|_| is_enough) {
                    let (view, version) = (view.clone(), written.clone());
                    steps.push(Step::Written { asker, view, version, replicas: stored.have().collect() });
                }
                if client.asker.is_none() {
                    if is_last && is_stored_here && !stored.missed.is_empty() {
                        let missed = std::mem::take(&mut stored.missed);
                        steps.push(Step::Hint { place: place.clone(), state: state.clone(), missed });
                    }
                    return is_last;
                }
                if is_last && std::mem::take(&mut client.may_go_further) {
                    stored.go_further();
                    view.further_stand_ins(place.tree, &stored.missed, &self.asked, around.takes_writes)
                } else {
                    Vec::new()
                }
            }
        };
        if !further.is_empty() {
            steps.push(self.ask(id, &further));
        } else if is_last {
            // It is refused, and what is known of the others still counts.
            self.refuse(steps);
            return self.go_on(id, around, steps);
        }
        false
    }

    /// Whether it is a session's read that the answers so far cannot serve, and later ones may.
    fn must_wait(&mut self, id: u64, around: &Surroundings<'_>, steps: &mut Steps<A>) -> bool {
        let Request { place, view, work, .. } = &mut self.request;
        let Work::Get { client, held, needed, session: Some(read), .. } = work else { return false };
        if client.asker.is_none() {
            return false;
        }
        if !held.will_count(*needed) {
            return read.waiting.is_some();
        }
        let missing = if held.counted() < *needed {
            Ok(Some(Missing::default()))
        } else {
            let last = (around.last_stamp)(place);
            let known = held.seen(held.known(last));
            read.admit(place.tree, &known, &held.clock, view.configuration.version().epoch(), last)
        };
        match missing {
            Ok(None) => false,
            Ok(Some(missing)) => {
                let since = read.wait_for(missing, (around.now)());
                if !std::mem::replace(&mut held.is_behind, true) && self.waiting != 0 {
                    steps.push(Step::WaitForOthers { id, since });
                }
                true
            }
            Err(refusal) => {
                steps.extend(client.asker.take().map(|asker| Step::Refuse { asker, refusal }));
                false
            }
        }
    }

    /// Tells the client that too few have answered.
    fn refuse(&mut self, steps: &mut Steps<A>) {
        let Request { view, work, .. } = &mut self.request;
        let (client, refusal) = match work {
            Work::Repair { .. } => return,
            Work::Get { client, held, needed, repairs, .. } => {
                *repairs = false;
                let reasons =
                    held.failed.iter().map(|(member, why)| format!("{}: {why}", view.name(*member)));
                let have = held.counted();
                let reasons = reasons.collect::<Vec<_>>().join("; ");
                (client, format!("{have} of {needed} replicas answered in time ({reasons})"))
            }
            Work::Put { client, stored, .. } => {
                let (have, needed) = stored.shortfall().unwrap_or_default();
                let replicas: Few<_> = stored.have().map(|it| view.name(it)).collect();
                let reasons: String = stored.reasons.iter().map(|reason| format!("; {reason}")).collect();
                let replicas = replicas.join(", ");
                (client, format!("{have} of {needed} replicas stored it in time ({replicas}){reasons}"))
            }
        };
        let refusal = Refusal::unknown(refusal);
        steps.extend(client.asker.take().map(|asker| Step::Refuse { asker, refusal }));
    }
}

impl<A> Step<A> {
    /// For the owners that answered a get with less than others, if there are any.
    fn repair(
        place: &Place,
        view: &Arc<View>,
        trace: Option<u64>,
        held: &Held,
        around: &Surroundings<'_>,
    ) -> Option<Self> {
        let state = held.known((around.last_stamp)(place));
        let lagging = held.lagging(&state);
        (!lagging.is_empty()).then(|| Self::Repair {
            place: place.clone(),
            view: view.clone(),
            trace,
            state,
            lagging,
        })
    }
}
