//! Hand-written cases for zones, 2-atomicity and the search. [`crate::oracle`] compares them with exhaustive
//! search.

use super::search::{SearchResult, search};
use super::{AFTER_ALL, KeyClusters, RegisterAction, RegisterCall, TimeNs};
use crate::check::NoAppends;
use crate::oracle::atomicity::{is_k_atomic, random_calls};
use rand::SeedableRng as _;
use rand::rngs::StdRng;

fn call(id: u64, (start, end): (TimeNs, TimeNs), action: RegisterAction) -> RegisterCall {
    RegisterCall { id, start, end, action }
}

fn run_search(calls: &[RegisterCall]) -> SearchResult {
    search(calls, &mut NoAppends, 1_000_000)
}

#[test]
fn read_of_last_write_is_atomic_and_read_of_older_write_is_not() {
    let writes = [call(1, (0, 10), RegisterAction::Write(1)), call(2, (20, 30), RegisterAction::Write(2))];
    let with = |read| [writes.as_slice(), &[call(3, (40, 50), RegisterAction::Read(read))]].concat();
    let fresh = KeyClusters::from_calls(&with(2)).unwrap();
    assert_eq!((fresh.gamma(), fresh.delta(), fresh.is_two_atomic()), (None, None, true));
    assert_eq!(run_search(&with(2)), SearchResult::Linearizable);

    let stale = KeyClusters::from_calls(&with(1)).unwrap();
    // The second write ended at 30 and the read began at 40: the two must move 10 closer to be concurrent.
    let gamma = stale.gamma().unwrap();
    assert_eq!((gamma.amount_ns, gamma.calls), (10, vec![1, 2, 3]));
    assert_eq!(stale.delta().unwrap().amount_ns, 10);
    assert!(stale.is_two_atomic());
    assert_eq!(run_search(&with(1)), SearchResult::NotLinearizable(3));
    // The initial value is two writes behind.
    assert!(!KeyClusters::from_calls(&with(0)).unwrap().is_two_atomic());
}

#[test]
fn new_old_inversion_during_write_is_not_atomic() {
    let calls = [
        call(1, (0, 10), RegisterAction::Write(1)),
        call(2, (20, 90), RegisterAction::Write(2)),
        call(3, (30, 40), RegisterAction::Read(2)),
        call(4, (50, 60), RegisterAction::Read(1)),
    ];
    assert_eq!(KeyClusters::from_calls(&calls).unwrap().gamma().unwrap().calls, [1, 2, 3, 4]);
    assert_eq!(run_search(&calls), SearchResult::NotLinearizable(4));
    let swapped = [
        calls[0],
        calls[1],
        call(3, (30, 40), RegisterAction::Read(1)),
        call(4, (50, 60), RegisterAction::Read(2)),
    ];
    assert_eq!(run_search(&swapped), SearchResult::Linearizable);
}

#[test]
fn unknown_write_may_take_effect_late_or_never() {
    let unknown = call(1, (0, AFTER_ALL), RegisterAction::Write(1));
    let late =
        [unknown, call(2, (10, 20), RegisterAction::Read(0)), call(3, (30, 40), RegisterAction::Read(1))];
    assert_eq!(run_search(&late), SearchResult::Linearizable);
    assert_eq!(KeyClusters::from_calls(&late).unwrap().gamma(), None);
    assert_eq!(
        run_search(&[unknown, call(2, (10, 20), RegisterAction::Read(0))]),
        SearchResult::Linearizable
    );
    let reverted =
        [unknown, call(2, (10, 20), RegisterAction::Read(1)), call(3, (30, 40), RegisterAction::Read(0))];
    assert_eq!(run_search(&reverted), SearchResult::NotLinearizable(3));
}

#[test]
fn compare_and_set_requires_expected_value() {
    let cas = |id, time, old, new| call(id, time, RegisterAction::CompareAndSet(old, new));
    let calls = [call(1, (0, 10), RegisterAction::Write(1)), cas(2, (20, 30), 1, 2), cas(3, (40, 50), 1, 3)];
    assert_eq!(run_search(&calls), SearchResult::NotLinearizable(3));
    assert_eq!(run_search(&[calls[0], calls[1], cas(3, (25, 50), 2, 3)]), SearchResult::Linearizable);
}

#[test]
fn search_matches_exhaustive_search_with_repeated_values() {
    let mut linearizable = 0;
    for seed in 0..2000 {
        let mut calls = random_calls(&mut StdRng::seed_from_u64(seed), 7);
        for call in &mut calls {
            match &mut call.action {
                RegisterAction::Write(value) | RegisterAction::Read(value) => *value %= 3,
                other => unreachable!("{other:?}"),
            }
        }
        let expected = is_k_atomic(&calls, 1);
        assert_eq!(run_search(&calls) == SearchResult::Linearizable, expected, "{calls:?}");
        linearizable += u32::from(expected);
    }
    assert!((200..1800).contains(&linearizable), "{linearizable} of 2000 say nothing");
}

#[test]
fn exhausted_budget_gives_unknown_result() {
    let calls = [call(1, (0, 10), RegisterAction::Write(1)), call(2, (20, 30), RegisterAction::Read(1))];
    assert_eq!(search(&calls, &mut NoAppends, 1), SearchResult::Unknown);
    assert_eq!(search(&calls, &mut NoAppends, 3), SearchResult::Linearizable);
}

#[test]
fn read_of_unwritten_value_is_not_atomic() {
    let clusters = KeyClusters::from_calls(&[call(1, (0, 1), RegisterAction::Read(7))]).unwrap();
    assert_eq!((clusters.unwritten_read(), clusters.is_two_atomic()), (Some(1), false));
}
