//! Tests of the verdicts for planted acknowledgement times, and of the bounds on a peer's clock.

use chinwag_storage::{Actor, Dot, DotSet};
use proptest::prelude::*;

use super::*;
use crate::cluster::view::tests::GROUP;

const WRITER: NodeId = NodeId(1);
const READER: NodeId = NodeId(2);
const KEY: u64 = 5;
const OTHER_KEY: u64 = 6;

/// Logs an acknowledgement that takes 10 µs to reach its client.
fn acknowledge(log: &mut AcknowledgementLog, key_hash: u64, seq: u64, quorum: &[NodeId], sent_us: i64) {
    let write = LoggedWrite {
        group: GROUP,
        key_hash,
        dot: Dot::new(Actor(7), seq),
        last_seq: seq,
        timestamp: None,
        route: WriteRoute::Direct,
        is_own_dot: true,
    };
    log.record(write, quorum, sent_us, sent_us + 10);
}

/// Measures a peer whose monotonic clock equals this node's.
fn measure(
    previous: Option<&PeerClock>,
    sent_us: i64,
    [out_us, back_us]: [i64; 2],
    skew_us: i64,
) -> PeerClock {
    let remote = ClockReading { monotonic_us: sent_us + out_us, wall_us: sent_us + out_us + skew_us };
    let received_us = sent_us + out_us + back_us;
    PeerClock::measure(
        previous,
        sent_us,
        remote,
        ClockReading { monotonic_us: received_us, wall_us: received_us },
    )
}

/// Returns the verdict for a read that missed the dots up to `seq`, which were written at time 0. The read
/// took 20 µs to arrive, and the link between the nodes takes 500 µs.
fn verdict(log: &AcknowledgementLog, seq: u64, began_us: i64) -> Staleness {
    verdict_with_margin(log, seq, began_us, Duration::ZERO)
}

fn verdict_with_margin(log: &AcknowledgementLog, seq: u64, began_us: i64, margin: Duration) -> Staleness {
    let dot = Dot::new(Actor(7), seq);
    let mut dots = DotSet::default();
    dots.advance(dot);
    let missed = MissedWrites {
        group: GROUP,
        key_hash: KEY,
        dots,
        siblings: vec![(dot, 0)],
        returned_timestamp: None,
        read_from: vec![READER],
    };
    let reports = [(measure(None, 0, [500, 500], 0), log.report(&missed)), Default::default()];
    let read = SuspectRead {
        bucket: Arc::new(Bucket::new("default")),
        level: Consistency::One,
        began: Instant::now(),
        client_round_trip: Duration::from_micros(20),
        primaries: [WRITER, READER][..].into(),
        has_all_primaries: true,
        missed,
    };
    read.verdict(began_us, began_us.unsigned_abs() / 1000, margin, &reports)
}

fn stale(age_us: u64) -> Staleness {
    Staleness::Stale { age: Duration::from_micros(age_us) }
}

#[test]
fn read_is_stale_only_after_an_acknowledgement_for_its_key_has_reached_the_client() {
    let mut log = AcknowledgementLog::default();
    acknowledge(&mut log, OTHER_KEY, 1, &[WRITER], 0);
    assert_eq!(verdict(&log, 3, 9000), Staleness::Fresh);
    // The third write supersedes the second, and is never acknowledged.
    acknowledge(&mut log, KEY, 2, &[WRITER], 1000);
    assert_eq!(
        [1000, 1001, 1030, 1031].map(|began_us| verdict(&log, 3, began_us)),
        [Staleness::Fresh, Staleness::Undecided, Staleness::Undecided, stale(1)]
    );
}

#[test]
fn read_that_a_scheduler_may_have_delayed_is_undecided() {
    let mut log = AcknowledgementLog::default();
    acknowledge(&mut log, KEY, 1, &[WRITER], 0);
    let verdicts = [20_029, 20_030]
        .map(|began_us| verdict_with_margin(&log, 1, began_us, crate::Environment::OS_SCHEDULING_DELAY));
    assert_eq!(verdicts, [Staleness::Undecided, stale(20_000)]);
}

#[test]
fn intersecting_quorums_are_fresh_unless_the_clocks_prove_a_loss() {
    let mut log = AcknowledgementLog::default();
    acknowledge(&mut log, KEY, 1, &[WRITER, READER], 1000);
    assert_eq!([1530, 1531].map(|began_us| verdict(&log, 1, began_us)), [Staleness::Fresh, stale(1)]);
}

#[test]
fn write_from_before_a_restart_is_undecided() {
    let mut log = AcknowledgementLog::default();
    assert_eq!(verdict(&log, 1, 9000), Staleness::Undecided);
    acknowledge(&mut log, OTHER_KEY, 2, &[WRITER], 0);
    assert_eq!(verdict(&log, 1, 9000), Staleness::Undecided);
}

#[test]
fn evicted_write_is_still_known_to_be_acknowledged() {
    let mut log = AcknowledgementLog::default();
    acknowledge(&mut log, KEY, 1, &[WRITER], 0);
    for seq in (3..).take(2 * log::ENTRIES_MAX) {
        acknowledge(&mut log, OTHER_KEY, seq, &[WRITER], 5000);
    }
    assert_eq!([4000, 9000].map(|began_us| verdict(&log, 1, began_us)), [Staleness::Undecided, stale(9000)]);
    assert_eq!(verdict(&log, 2, 9000), Staleness::Undecided, "the second write has failed");
}

#[test]
fn fast_round_trip_bounds_the_clock_until_the_peer_restarts() {
    let fast = measure(None, 0, [10, 10], 0);
    let slow = measure(Some(&fast), 20, [1000, 1000], 0);
    assert_eq!([slow.guaranteed.earliest(0), slow.guaranteed.latest(0)], [-12, 12]);
    let reading = |monotonic_us| ClockReading { monotonic_us, wall_us: 0 };
    let restarted = PeerClock::measure(Some(&slow), 9000, reading(0), reading(9020));
    assert_eq!([restarted.guaranteed.earliest(0), restarted.guaranteed.latest(0)], [9000, 9020]);
}

proptest! {
    #[test]
    fn bounds_contain_the_true_offset(out_us in 0..999i64, back_us in 0..999i64, skew_us in -2000..2000i64) {
        for bounds in [
            measure(None, 0, [out_us, back_us], skew_us).guaranteed,
            measure(None, 0, [out_us, back_us], 0).assumed,
            measure(None, 0, [out_us, out_us], skew_us).assumed,
        ] {
            prop_assert!(bounds.earliest(0) <= 0 && 0 <= bounds.latest(0), "{bounds:?}");
        }
    }
}
