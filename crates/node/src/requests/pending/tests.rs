//! Requests among five members, three of whom own the key. Nobody is asked: the tests answer for them.

use std::time::Duration;

use chinwag_protocol::wire::{Consistency, MemberState, RefusalCode};
use chinwag_storage::{Actor, Causal, Content, Dot};
use proptest::prelude::*;

use super::*;
use crate::cluster::view::Targets;
use crate::cluster::view::tests::{ALL, view};

const PATIENCE: Duration = Duration::from_secs(1);
const OPTIONS: RequestOptions = RequestOptions {
    consistency: Consistency::Quorum,
    primaries: false,
    timeout_ms: 1000,
    trace: None,
    staleness: false,
};

/// One request and what has come of it.
struct Table {
    pending: Pending<()>,
    members: Vec<NodeId>,
    view: Arc<View>,
    begun: Instant,
    /// Who was asked, in order, and the tag of each.
    asked: Vec<(u64, Target)>,
    steps: Vec<Step<()>>,
}

impl Table {
    fn begin(work: impl FnOnce(&View) -> Work<()>) -> Self {
        let (view, members) = view([MemberState::Alive; 5]);
        let place = view.place(None, &Bytes::from_static(b"key")).unwrap();
        let (view, begun) = (Arc::new(view), Instant::now());
        let request =
            Request { place, view: view.clone(), trace: None, deadline: begun + PATIENCE, work: work(&view) };
        let mut table =
            Self { pending: Pending::default(), view, begun, asked: Vec::new(), steps: Vec::new(), members };
        let owners: Vec<_> =
            table.members[..3].iter().map(|&replica| Target { replica, hint_for: None }).collect();
        let mut steps = Steps::new();
        let first = table.pending.begin(request, &owners, &mut steps).unwrap();
        // A coordinator is not asked for what it does itself.
        table.asked.push((first, owners[0]));
        table.note(steps);
        table
    }

    fn get(needed: usize) -> Self {
        let client = Client { asker: Some(()), options: OPTIONS, may_go_further: true };
        Self::begin(|_| Work::Get { client, held: Held::default(), needed, repairs: true, session: None })
    }

    fn put(needed: usize) -> Self {
        let client = Client { asker: Some(()), options: OPTIONS, may_go_further: true };
        let written = Version { dot: (1, 1), context: Bytes::new(), session: Bytes::new() };
        Self::begin(|view| {
            let stored = Stored::new(view.placement(ALL).write_quorums(needed), &Targets::default());
            Work::Put { client, stored, state: state(1), here: view.owners(ALL).next(), written }
        })
    }

    fn note(&mut self, steps: Steps<()>) {
        for step in steps {
            if let Step::Ask(Question { asked, .. }) = &step {
                let known = self.asked.clone();
                self.asked.extend(asked.iter().filter(|it| !known.contains(it)));
            }
            self.steps.push(step);
        }
    }

    fn happened(&mut self, what: impl FnOnce(&mut Pending<()>, &Surroundings<'_>, &mut Steps<()>)) {
        let around =
            Surroundings { last_stamp: &|_| None, takes_writes: &|_| true, now: &Instant::now, time: &|| 40 };
        let mut steps = Steps::new();
        what(&mut self.pending, &around, &mut steps);
        self.note(steps);
    }

    /// The answer of the one that was asked at this place of the order.
    fn answers(&mut self, index: usize, said: Result<Said, &str>) {
        let tag = self.asked[index].0;
        self.happened(|pending, around, steps| {
            pending.answered(tag, said.map_err(str::to_owned), around, steps);
        });
    }

    fn time_is_up(&mut self) {
        let end = self.begun + PATIENCE;
        assert_eq!(self.pending.next_deadline(), Some(end));
        self.happened(|pending, around, steps| pending.expire(end, around, steps));
        assert_eq!(self.pending.next_deadline(), None, "nothing is left");
    }

    /// What came since the last look, without who was asked.
    fn outcome(&mut self) -> Vec<Step<()>> {
        self.steps.extract_if(.., |_| true).filter(|it| !matches!(it, Step::Ask(_))).collect()
    }
}

/// A key with one version.
fn state(seq: u64) -> Arc<KeyState> {
    let mut state = KeyState::default();
    state.put(&Causal::default(), Dot { actor: Actor(7), seq }, Content::Value("a".into()), 0);
    Arc::new(state)
}

fn refusal(steps: &[Step<()>]) -> (RefusalCode, &str) {
    let [Step::Refuse { refusal, .. }] = steps else { panic!("{steps:?}") };
    (refusal.code, &refusal.message)
}

#[test]
fn a_get_is_answered_by_the_first_and_repairs_who_lags_once_all_have_answered() {
    let mut get = Table::get(2);
    get.answers(0, Ok(Said::Holds(state(1))));
    assert!(get.outcome().is_empty());
    get.answers(2, Ok(Said::HoldsTheSame));
    let answered = [get.members[0], get.members[2]];
    let steps = get.outcome();
    let [Step::Got { known, replicas, .. }] = &steps[..] else { panic!("{steps:?}") };
    assert_eq!((known, &replicas[..]), (&state(1), &answered[..]));
    get.answers(1, Ok(Said::Holds(Arc::default())));
    let steps = get.outcome();
    let [Step::Repair { state: lacked, lagging, .. }] = &steps[..] else { panic!("{steps:?}") };
    assert_eq!((lacked, lagging), (&state(1), &vec![get.asked[1].1]));
    assert_eq!(get.pending.next_deadline(), None, "nothing is left");
}

#[tokio::test(start_paused = true)]
async fn late_replies_say_whether_an_answer_was_stale_and_do_not_change_it() {
    let holds = |seq| Ok(Said::Holds(state(seq)));
    let stale = Staleness::Stale { versions: 1, age_ms: 30 };
    for (late, verdict) in [
        ([Ok(Said::HoldsTheSame), holds(1)], Staleness::Fresh),
        ([holds(2), Err("gone")], Staleness::Unverified),
        ([holds(3), Err("gone")], stale),
    ] {
        let client = Client {
            asker: Some(()),
            options: RequestOptions { staleness: true, ..OPTIONS },
            may_go_further: true,
        };
        let mut get = Table::begin(|_| Work::Get {
            client,
            held: Held::default(),
            needed: 1,
            repairs: false,
            session: None,
        });
        get.answers(0, holds(2));
        tokio::time::advance(Duration::from_millis(10)).await;
        (1..).zip(late).for_each(|(index, said)| get.answers(index, said));
        let steps = get.outcome();
        let [Step::Got { known, staleness, .. }] = &steps[..] else { panic!("{steps:?}") };
        assert_eq!((known, *staleness), (&state(2), Some(verdict)));
        let counted = get.pending.staleness.reads()[0].verdicts;
        assert_eq!((counted.reads(), counted.stale), (1, u64::from(verdict == stale)));
    }
}

#[test]
fn a_put_counts_only_once_it_is_durable_where_it_was_written() {
    let mut put = Table::put(2);
    put.answers(1, Ok(Said::Stored));
    put.answers(2, Ok(Said::Stored));
    assert!(put.outcome().is_empty());
    put.answers(0, Ok(Said::Stored));
    assert!(matches!(&put.outcome()[..], [Step::Written { replicas, .. }] if replicas.len() == 3));
    assert_eq!(put.pending.next_deadline(), None, "nothing is left");
}

#[test]
fn a_put_that_its_coordinator_cannot_store_is_refused_and_hinted_to_nobody() {
    let mut put = Table::put(1);
    put.answers(0, Err("the disk is gone"));
    assert_eq!(refusal(&put.outcome()), (RefusalCode::Internal, "the disk is gone"));
    put.answers(1, Ok(Said::Stored));
    put.answers(2, Err("no"));
    assert!(put.outcome().is_empty());
}

#[test]
fn who_misses_a_write_is_kept_a_hint_once_that_is_certain() {
    let mut put = Table::put(2);
    put.answers(0, Ok(Said::Stored));
    put.answers(1, Ok(Said::Stored));
    assert!(matches!(&put.outcome()[..], [Step::Written { .. }]));
    put.time_is_up();
    let late = put.members[2];
    assert!(matches!(&put.outcome()[..], [Step::Hint { missed, .. }] if *missed == [late]));
}

#[test]
fn fallbacks_are_asked_once_and_then_too_few_is_too_few() {
    let mut put = Table::put(3);
    put.answers(0, Ok(Said::Stored));
    put.answers(1, Err("no"));
    assert_eq!(put.asked.len(), 3, "the last one may still do");
    put.answers(2, Err("no"));
    let stand_ins: Vec<_> = put.asked[3..].iter().map(|(_, it)| (it.replica, it.hint_for)).collect();
    let members = put.members.clone();
    let of = |it: usize| members[it];
    assert_eq!(stand_ins, [(of(3), Some(of(1))), (of(4), Some(of(2)))]);
    put.answers(3, Ok(Said::Stored));
    assert!(put.outcome().is_empty());
    put.answers(4, Err("no"));
    let steps = put.outcome();
    let missed = vec![of(2)];
    let [Step::Refuse { refusal, .. }, Step::Hint { missed: kept_for, .. }] = &steps[..] else {
        panic!("{steps:?}")
    };
    assert_eq!((refusal.code, kept_for), (RefusalCode::Unknown, &missed));
    assert!(refusal.message.starts_with("2 of 3 replicas stored it in time"), "{}", refusal.message);
}

#[test]
fn whoever_stands_in_for_all_owners_cannot_say_that_there_is_nothing() {
    let mut get = Table::get(1);
    (0..3).for_each(|owner| get.answers(owner, Err("no")));
    get.answers(3, Ok(Said::Holds(Arc::default())));
    assert_eq!(refusal(&get.outcome()).0, RefusalCode::Unavailable);
    assert_eq!(get.pending.next_deadline(), None, "nothing is left");
}

#[test]
fn an_owner_that_is_being_filled_counts_only_when_nobody_else_will() {
    let mut get = Table::get(1);
    get.answers(0, Ok(Said::HoldsSoFar(state(1))));
    get.answers(1, Err("no"));
    assert!(get.outcome().is_empty());
    get.answers(2, Err("no"));
    assert!(matches!(&get.outcome()[..], [Step::Got { known, .. }] if *known == state(1)));
}

#[test]
fn who_was_behind_is_asked_again_and_a_request_that_was_begins_anew() {
    let mut put = Table::put(2);
    let (behind, view) = (put.asked[1], put.view.clone());
    put.steps.clear();
    put.happened(|pending, around, steps| pending.caught_up(behind.0, &view, true, around, steps));
    assert!(matches!(&put.steps[..], [Step::Ask(question)] if question.asked[..] == [behind]));
    let newer = view.under(Arc::new(view.configuration.recovered(put.members[0], 1, 1)));
    put.happened(|pending, around, steps| pending.caught_up(behind.0, &newer, true, around, steps));
    assert!(matches!(&put.outcome()[..], [Step::Again(_)]));
    assert_eq!(put.pending.next_deadline(), None, "nothing is left");
}

#[test]
fn an_answer_counts_once_and_none_does_that_nobody_waits_for() {
    let mut get = Table::get(2);
    get.answers(0, Ok(Said::Holds(state(1))));
    get.answers(0, Ok(Said::Holds(state(1))));
    assert_eq!(get.pending.asked(get.asked[0].0), None);
    for tag in [0, get.asked[0].0 + 7, get.asked[0].0 << 1, u64::MAX] {
        assert_eq!(get.pending.asked(tag), None);
        get.happened(|pending, around, steps| pending.answered(tag, Ok(Said::Stored), around, steps));
    }
    assert!(get.outcome().is_empty());
    get.time_is_up();
    let steps = get.outcome();
    assert!(refusal(&steps).1.starts_with("1 of 2 replicas answered in time"), "{steps:?}");
}

#[test]
fn nothing_begins_once_the_member_stops() {
    let mut get = Table::get(1);
    get.pending.end();
    get.answers(0, Ok(Said::Holds(state(1))));
    assert!(get.outcome().is_empty());
    let client = Client { asker: Some(()), options: OPTIONS, may_go_further: false };
    let work = Work::Get { client, held: Held::default(), needed: 1, repairs: false, session: None };
    let place = get.view.place(None, &Bytes::from_static(b"key")).unwrap();
    let request = Request { place, view: get.view.clone(), trace: None, deadline: get.begun, work };
    assert_eq!(get.pending.begin(request, &[], &mut Steps::new()), None);
}

/// What each that may be asked does, in which order; who is not named never answers.
fn answers() -> impl Strategy<Value = Vec<(usize, bool)>> {
    proptest::collection::vec((0..5_usize, any::<bool>()), 0..12)
}

proptest! {
    #[test]
    fn every_client_is_told_once_and_only_what_happened(
        is_put in any::<bool>(), needed in 1..=3_usize, answers in answers(),
    ) {
        let mut table = if is_put { Table::put(needed) } else { Table::get(needed) };
        let mut done = BTreeSet::new();
        for (index, is_done) in answers {
            let Some(&(tag, target)) = table.asked.get(index) else { continue };
            if is_done && table.pending.asked(tag).is_some() {
                done.insert(target.replica);
            }
            let said = if is_put { Said::Stored } else { Said::Holds(state(1)) };
            table.answers(index, if is_done { Ok(said) } else { Err("no") });
        }
        if table.pending.next_deadline().is_some() {
            table.time_is_up();
        }
        let mut told = 0;
        for step in table.outcome() {
            match step {
                Step::Got { replicas, .. } | Step::Written { replicas, .. } => {
                    told += 1;
                    prop_assert!(replicas.len() >= needed);
                    prop_assert!(replicas.iter().all(|it| done.contains(it)));
                    prop_assert!(!is_put || replicas.contains(&table.members[0]));
                }
                Step::Refuse { .. } => told += 1,
                Step::Hint { missed, .. } => prop_assert!(!missed.iter().any(|it| done.contains(it))),
                _ => {}
            }
        }
        prop_assert_eq!(told, 1);
    }
}
