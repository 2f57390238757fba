//! Buckets that keep the latest version: replicas agree on which that is, and a clock that was wrong decides nothing once
//! somebody knows the time.

use super::graves::{OTHERS, hear_all};
use super::*;
use crate::version::{KeyState, StampClock};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

const HOUR: u64 = 3_600_000;

/// A member's idea of the time.
#[derive(Debug)]
struct Watch {
    now: AtomicU64,
    /// Whether it is known to be right.
    is_sure: AtomicBool,
    is_in_doubt: AtomicBool,
}

impl StampClock for Watch {
    fn least(&self) -> Stamp {
        Stamp::at(self.now.load(Relaxed))
    }

    fn last(&self) -> Option<Stamp> {
        self.is_sure.load(Relaxed).then(|| Stamp::at(self.now.load(Relaxed) + 1000))
    }

    fn is_confirmed(&self) -> bool {
        !self.is_in_doubt.load(Relaxed)
    }
}

struct Member {
    store: Store,
    watch: Arc<Watch>,
}

impl Member {
    fn new(seed: u64) -> Self {
        let watch = Watch { now: AtomicU64::new(NOW), is_sure: true.into(), is_in_doubt: false.into() };
        let watch = Arc::new(watch);
        let options = StoreOptions { seed, stamps: Some(watch.clone()), ..options() };
        Self { store: Store::open(Arc::new(MemoryEngine::new()), &options).unwrap(), watch }
    }

    /// One that has asked nobody for the time, and is wrong.
    fn astray(seed: u64, now: u64) -> Self {
        let member = Self::new(seed);
        member.watch.is_sure.store(false, Relaxed);
        member.watch.now.store(now, Relaxed);
        member
    }

    fn put(&self, now: u64, text: &'static str) -> Arc<KeyState> {
        self.watch.now.store(now, Relaxed);
        self.store.put_latest(&key("k"), value(text)).unwrap().state
    }

    fn take(&self, state: &KeyState) -> Merged {
        self.store.merge(&key("k"), state).unwrap()
    }

    fn state(&self) -> Arc<KeyState> {
        self.store.get(&key("k")).unwrap().unwrap_or_default()
    }

    fn holds(&self) -> Vec<Content> {
        self.state().siblings().iter().map(|it| it.content.clone()).collect()
    }

    fn learn_the_time(&self, now: u64) {
        self.watch.now.store(now, Relaxed);
        self.watch.is_sure.store(true, Relaxed);
    }
}

/// One exchange over the key's tree; whether both held the same.
fn exchange(one: &Member, two: &Member) -> bool {
    let [ours, theirs] = [one, two].map(|it| it.store.outset(tree(0), Cut::NONE).unwrap());
    let is_clean = ours.tree.directory.total() == theirs.tree.directory.total();
    let mut left = Swap::new(&ours, theirs.clock.clone(), theirs.young.clone());
    let mut right = Swap::new(&theirs, ours.clock.clone(), ours.young.clone());
    if !is_clean {
        hand_over(&mut left, one, &mut right, two);
        hand_over(&mut right, two, &mut left, one);
    }
    drop(left.conclude(&one.store, is_clean).unwrap());
    drop(right.conclude(&two.store, is_clean).unwrap());
    is_clean
}

fn hand_over(from: &mut Swap, giver: &Member, to: &mut Swap, taker: &Member) {
    for (key, state) in from.offer(&giver.store, &[key("k").position], None, 9).unwrap().states {
        to.accept(&taker.store, key, &state).unwrap();
    }
    while let Some(answer) = to.answer(&taker.store, 9).unwrap() {
        for (key, state) in answer.states {
            from.accept(&giver.store, key, &state).unwrap();
        }
        for key in answer.gone {
            from.gone(&giver.store, &key).unwrap();
        }
    }
}

#[test]
fn concurrent_writes_of_clocks_that_differ_end_in_one_value_everywhere() {
    // The clock of the second store is behind.
    let (one, two) = (Member::new(1), Member::new(2));
    let first = one.put(NOW, "early, by a clock ahead");
    let second = two.put(NOW - 500, "late, by a clock behind");
    one.take(&second);
    two.take(&first);
    let ahead = vec![value("early, by a clock ahead")];
    assert_eq!([one.holds(), two.holds()], [ahead.clone(), ahead]);
    assert_eq!(one.state(), two.state());
    assert_eq!(one.store.clock(tree(0)), two.store.clock(tree(0)), "both have seen both");

    // It has seen that value: what it writes now is later, whatever its clock says.
    let third = two.put(NOW - 400, "knew of it");
    one.take(&third);
    assert_eq!(one.holds(), [value("knew of it")]);
    assert_eq!(one.take(&first).change, Change::None, "what was replaced is not taken back");
}

#[test]
fn a_deleted_latest_version_is_purged_and_stays_deleted() {
    let member = Member::new(1);
    let before = member.put(NOW, "v");
    member.store.put_latest(&key("k"), Content::Tombstone).unwrap();
    hear_all(&member.store);
    assert_eq!(member.store.purge(tree(0), &OTHERS, NOW, |_| true).unwrap().keys, 1);
    assert_eq!(member.take(&before).change, Change::None);
    assert_eq!(member.store.get(&key("k")).unwrap(), None);
}

/// The case: what a member alone stored an hour ahead comes back when its clock is right.
#[test]
fn a_version_from_an_hour_ahead_does_not_undo_a_later_write() {
    let (one, two, astray) = (Member::new(1), Member::new(2), Member::astray(3, 0));
    let from_the_future = astray.put(NOW + HOUR, "from the future");
    let written = one.put(NOW + 10, "now");
    two.take(&written);
    astray.learn_the_time(NOW + 20);

    let mut rounds = 0;
    while ![(&one, &two), (&two, &astray), (&astray, &one)]
        .map(|(it, other)| exchange(it, other))
        .iter()
        .all(|it| *it)
    {
        rounds += 1;
        assert!(rounds < 5, "they differ for ever");
    }
    for member in [&one, &two, &astray] {
        assert_eq!(member.holds(), [value("now")]);
        assert_eq!(
            member.take(&from_the_future).change,
            Change::None,
            "seen and overwritten, whatever way it comes"
        );
    }
    let counted: u64 = [&one, &two, &astray].iter().map(|it| it.store.counters().written_again).sum();
    assert!((1..=2).contains(&counted), "{counted}");

    // An hour later it looks like any other version. Nobody takes it back.
    [&one, &two, &astray].iter().for_each(|it| it.learn_the_time(NOW + 2 * HOUR));
    assert_eq!(one.take(&from_the_future).change, Change::None);
    assert_eq!(one.holds(), [value("now")]);
}

#[test]
fn no_key_is_frozen_by_a_version_from_too_far_ahead() {
    let (one, two, astray) = (Member::new(1), Member::new(2), Member::astray(3, 0));
    let from_the_future = astray.put(NOW + HOUR, "from the future");
    let taken = one.take(&from_the_future);
    assert_eq!(
        (taken.change, taken.ahead),
        (Change::Versions, Some(Stamp::at(NOW + HOUR))),
        "it is all there is"
    );
    assert_eq!(one.take(&from_the_future).ahead, None, "that is news once");
    let next = one.put(NOW + 5, "next");
    assert_eq!(one.holds(), [value("next")]);
    assert_eq!(next.stamp().unwrap().millis(), NOW + 5, "with a true stamp");

    // A write that knew of neither is later, and stays.
    let unaware = two.put(NOW + 9, "unaware and later");
    one.take(&unaware);
    assert_eq!(one.holds(), [value("unaware and later")]);
    two.take(&next);
    assert_eq!(two.holds(), [value("unaware and later")]);
    one.take(&two.state());
    two.take(&one.state());
    assert_eq!(one.state(), two.state());
}

/// A member that cannot tell whose clock is wrong writes above what it holds, and undoes nothing.
#[test]
fn who_does_not_know_the_time_judges_no_stamp() {
    let (one, astray) = (Member::new(1), Member::astray(2, 0));
    let old = astray.put(NOW - HOUR, "old, by a clock behind");
    let new = one.put(NOW, "new");
    assert_eq!(astray.take(&new).ahead, None);
    assert_eq!(astray.holds(), [value("new")]);
    let next = astray.put(NOW - HOUR + 5, "next");
    assert!(!one.take(&old).state.siblings().is_empty());
    one.take(&next);
    assert_eq!(one.holds(), [value("next")], "it knew of the new one");
}

/// Members whose clocks were wrong for a while write beside others; whatever reaches whom in which order, exchanges end
/// with the same version everywhere, and it is the last that had a true stamp.
#[test]
fn replicas_that_met_wrong_stamps_in_any_order_come_to_hold_the_last_true_version() {
    for seed in 0..300 {
        let mut rng = StdRng::seed_from_u64(seed);
        let members: Vec<Member> = (0..4).map(Member::new).collect();
        let mut sent: Vec<Arc<KeyState>> = Vec::new();
        let mut last = None;
        for step in 1..30 {
            let now = NOW + step * 2000;
            members.iter().for_each(|it| it.learn_the_time(now));
            let member = &members[rng.random_range(0..members.len())];
            match rng.random_range(0..10) {
                0..=2 => {
                    let text: &'static str = step.to_string().leak();
                    sent.push(member.put(now, text));
                    last = Some(value(text));
                }
                3 if last.is_none() || rng.random_range(0..2) == 0 => {
                    // Cut off from the others, with an empty disk and no idea of the time.
                    let astray = Member::astray(1000 + step, 0);
                    sent.push(astray.put(now + rng.random_range(5..90) * 60_000, "from the future"));
                }
                4..=7 if !sent.is_empty() => drop(member.take(&sent[rng.random_range(0..sent.len())])),
                _ => {
                    exchange(member, &members[rng.random_range(0..members.len())]);
                }
            }
        }
        for state in &sent {
            members[0].take(state);
        }
        let mut rounds = 0;
        let pairs = || (0..4).flat_map(|one| (0..one).map(move |two| (one, two)));
        while pairs().filter(|&(one, two)| !exchange(&members[one], &members[two])).count() > 0 {
            rounds += 1;
            assert!(rounds < 10, "seed {seed}: they differ for ever");
        }
        let held = members[0].holds();
        assert!(members.iter().all(|it| it.holds() == held), "seed {seed}");
        if let Some(last) = last {
            assert_eq!(held, [last], "seed {seed}");
        }
    }
}

#[test]
fn a_member_that_stood_still_asks_for_the_time_before_it_calls_others_wrong() {
    let (asleep, awake) = (Member::new(1), Member::new(2));
    awake.take(&asleep.put(NOW, "old"));
    let new = awake.put(NOW + HOUR, "new");
    asleep.watch.is_in_doubt.store(true, Relaxed);
    assert!(matches!(asleep.store.merge(&key("k"), &new), Err(WriteError::TimeInDoubt)));
    asleep.watch.now.store(NOW + HOUR, Relaxed);
    asleep.take(&new);
    awake.take(&asleep.state());
    assert_eq!((asleep.holds(), awake.holds()), (vec![value("new")], vec![value("new")]));
}

#[test]
fn what_is_handed_on_tells_no_replica_that_its_version_was_overwritten() {
    let (ahead, right) = (Member::astray(1, NOW + HOUR), Member::new(2));
    let (false_one, true_one) = (ahead.put(NOW + HOUR, "false"), right.put(NOW, "true"));
    let mut known = false_one.clone();
    Arc::make_mut(&mut known).take_answer(&true_one, right.watch.last());
    assert_eq!(known, true_one);
    ahead.take(&true_one);
    ahead.take(&known);
    assert_eq!(
        ahead.holds(),
        [value("false")],
        "it has seen the true one and dropped it, and is left something"
    );

    // One replica alone has met the false version, so that its own is of a later epoch; the other takes a write.
    let other = Member::new(3);
    other.take(&true_one);
    right.take(&false_one);
    assert!(right.state().stamp() > other.state().stamp());
    let last_one = other.put(NOW + 5000, "last");
    right.watch.now.store(NOW + 5000, Relaxed);
    for (first, second) in [(&right, &other), (&other, &right)] {
        let mut known = first.state();
        Arc::make_mut(&mut known).take_answer(&second.state(), right.watch.last());
        assert_eq!(known, last_one);
    }
    other.take(&right.state());
    right.take(&last_one);
    assert_eq!((right.holds(), other.holds()), (vec![value("last")], vec![value("last")]));
}
