//! Tests that an exchange finds exactly the differing keys, for any contents and leaf boundaries.

use std::collections::BTreeSet;

use chinwag_merkle::{DIFFERENCES_MAX, MESSAGE_BYTES_MAX, PrefixInterval, RefineOutcome};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use crate::pair::{PairOutcome, SplitMix, entry_hash_of, exchange};
use crate::replica::MemoryReplica;

/// The distribution of key positions.
#[derive(Clone, Copy, Debug)]
enum KeyLayout {
    Uniform,
    /// Positions lie in five narrow ranges.
    Clustered,
    /// Positions are the first 16 bytes of ASCII keys with long common prefixes, from three tenants of very
    /// different sizes.
    Ascii,
    /// Few positions, many keys at each.
    Collided,
}

impl KeyLayout {
    fn position(self, random: &mut SplitMix) -> u128 {
        match self {
            Self::Uniform => random.position(),
            Self::Clustered => SplitMix(random.next() % 5).position() + u128::from(random.next() % 4000),
            Self::Ascii => {
                let tenant = [0, 0, 0, 0, 0, 0, 1, 1, 2][below(random, 9)];
                let key = format!("usr{tenant}/{:011}", below(random, 100_000));
                u128::from_be_bytes(key.as_bytes().try_into().expect("the key has 16 bytes"))
            }
            Self::Collided => SplitMix(random.next() % 7).position(),
        }
    }
}

/// The way in which the differing keys differ.
#[derive(Clone, Copy, Debug)]
enum Divergence {
    /// Half of the differing keys have different values, and each replica lacks another quarter.
    Mixed,
    /// The initiator lacks all the differing keys.
    InitiatorLacks,
    /// The responder lacks all the differing keys.
    ResponderLacks,
}

/// Builds two replicas of `n` keys, of which about `d` differ. The initiator is bulk-loaded. The responder is
/// written key by key, with temporary extra keys, so that their leaf boundaries differ.
fn replicas(
    interval: PrefixInterval,
    layout: KeyLayout,
    divergence: Divergence,
    (n, d): (usize, usize),
    seed: u64,
) -> (MemoryReplica, MemoryReplica) {
    let mut random = SplitMix(seed);
    let within = |position: u128| interval.first() | position & (interval.last() ^ interval.first());
    let records: Vec<(u128, u64, u64)> =
        (0..n as u64).map(|key| (within(layout.position(&mut random)), key, random.next())).collect();
    let differ: BTreeSet<usize> = (0..d).map(|_| below(&mut random, n)).collect();

    let mut initiator = Vec::new();
    let mut responder = MemoryReplica::new(interval);
    for (index, record) in records.into_iter().enumerate() {
        let (position, key, value) = record;
        write(&mut responder, position, key, Some(value));
        match (differ.contains(&index), divergence, index % 4) {
            (false, _, _) => initiator.push(record),
            (true, Divergence::ResponderLacks, _) | (true, Divergence::Mixed, 0) => {
                initiator.push(record);
                write(&mut responder, position, key, None);
            }
            (true, Divergence::InitiatorLacks, _) | (true, Divergence::Mixed, 1) => {}
            (true, Divergence::Mixed, _) => initiator.push((position, key, value ^ 1)),
        }
    }
    // Insert and delete temporary keys. Some leaves that the inserts split stay split, which changes the
    // responder's leaf boundaries but not its contents.
    let temporary: Vec<u128> = (0..200).map(|_| within(layout.position(&mut random))).collect();
    temporary.iter().for_each(|position| write(&mut responder, *position, u64::MAX, Some(0)));
    temporary.iter().for_each(|position| write(&mut responder, *position, u64::MAX, None));
    (MemoryReplica::load(interval, initiator), responder)
}

fn below(random: &mut SplitMix, bound: usize) -> usize {
    usize::try_from(random.next() % bound as u64).expect("a remainder is below its usize modulus")
}

/// Writes or deletes a key as a replica does: updates the store, then the leaf index, then splits the leaf if
/// requested.
fn write(replica: &mut MemoryReplica, position: u128, key: u64, record: Option<u64>) {
    let new = record.map(|record| entry_hash_of(key, record));
    let old = match new {
        Some(new) => replica.store.insert((position, key), new),
        None => replica.store.remove(&(position, key)),
    };
    if let Some(interval) = replica.leaf_index.apply(position, old, new) {
        let refined = replica.leaf_index.refine(interval, &replica.scan(interval));
        assert_eq!(refined, Ok(RefineOutcome::Exact), "the store and the directory agree");
    }
}

fn holds(replica: &MemoryReplica, position: u128) -> bool {
    replica.store.range((position, 0)..=(position, u64::MAX)).next().is_some()
}

/// The tests tolerate one false positive per this many differing keys. A false positive is an equal key that
/// has the same truncated hash as a differing key. It costs only a read.
const FALSE_POSITIVE_ONE_IN: usize = 4096;

/// Asserts that an outcome has few false positives. Returns the number of differing keys that a replica holds
/// but did not report.
fn check(initiator: &MemoryReplica, responder: &MemoryReplica, outcome: &PairOutcome) -> usize {
    let (missed, false_positives) = audit(initiator, responder, outcome);
    let differing = initiator.differing(responder).len();
    assert!(false_positives <= 1 + differing / FALSE_POSITIVE_ONE_IN, "{false_positives} held alike");
    missed
}

/// Checks an outcome against the true differences, and returns the numbers of missed keys and false
/// positives.
fn audit(initiator: &MemoryReplica, responder: &MemoryReplica, outcome: &PairOutcome) -> (usize, usize) {
    let truth = initiator.differing(responder);
    let mut missed = BTreeSet::new();
    let mut false_positives = BTreeSet::new();
    for (side, replica) in [(&outcome.initiator, initiator), (&outcome.responder, responder)] {
        assert_eq!(side.done.roots_equal, truth.is_empty(), "clean means equal");
        assert!(side.found.is_sorted_by(|a, b| a < b));
        let found: BTreeSet<u128> = side.found.iter().copied().collect();
        let expected: BTreeSet<u128> =
            truth.iter().copied().filter(|position| holds(replica, *position)).collect();
        false_positives.extend(&found - &expected);
        assert!(found.iter().all(|position| holds(replica, *position)), "a side reports what it holds");
        missed.extend(&expected - &found);
    }
    (missed.len(), false_positives.len())
}

fn layout() -> impl Strategy<Value = KeyLayout> {
    prop_oneof![
        Just(KeyLayout::Uniform),
        Just(KeyLayout::Clustered),
        Just(KeyLayout::Ascii),
        Just(KeyLayout::Collided)
    ]
}

fn divergence() -> impl Strategy<Value = Divergence> {
    prop_oneof![Just(Divergence::Mixed), Just(Divergence::InitiatorLacks), Just(Divergence::ResponderLacks)]
}

/// Returns a configuration with a fixed seed. By design, an exchange occasionally misses a difference because
/// its hashes are short, so a random seed would make the tests flaky.
fn reproducible(cases: u32) -> ProptestConfig {
    ProptestConfig {
        cases,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    }
}

proptest! {
    #![proptest_config(reproducible(96))]

    #[test]
    fn an_exchange_finds_the_symmetric_difference(
        layout in layout(),
        divergence in divergence(),
        n in 1usize..3000,
        share in prop_oneof![Just(0.0), Just(0.001), 0.0..0.1, Just(1.0)],
        depth in prop_oneof![Just(0u8), Just(8)],
        seed: u64,
    ) {
        let interval = PrefixInterval::new(if depth == 0 { 0 } else { 0x75 << 120 }, depth).unwrap();
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a share of a small count")]
        let d = (n as f64 * share).ceil() as usize;
        let (initiator, responder) = replicas(interval, layout, divergence, (n, d), seed);
        let outcome = exchange(&initiator, &responder, seed, None);
        prop_assert_eq!(check(&initiator, &responder, &outcome), 0);
        prop_assert_eq!(outcome.initiator.done.resume, None);

        let again = exchange(&initiator, &responder, !seed, None);
        let other_way = exchange(&responder, &initiator, seed, None);
        prop_assert_eq!(check(&initiator, &responder, &again), 0);
        prop_assert_eq!(check(&responder, &initiator, &other_way), 0);
    }
}

#[test]
fn empty_initiator_needs_one_round_trip() {
    let full =
        MemoryReplica::load(PrefixInterval::WHOLE, (0..1000).map(|key| (SplitMix(key).position(), key, key)));
    let empty = MemoryReplica::new(PrefixInterval::WHOLE);
    let outcome = exchange(&empty, &full, 1, None);
    assert_eq!((check(&empty, &full, &outcome), outcome.bytes.len()), (0, 2));
    let outcome = exchange(&full, &empty, 1, None);
    assert_eq!(check(&full, &empty, &outcome), 0);
    let outcome = exchange(&empty, &MemoryReplica::new(PrefixInterval::WHOLE), 1, None);
    assert!(outcome.initiator.done.roots_equal && outcome.responder.done.roots_equal);
}

#[test]
fn equal_replicas_exchange_two_short_messages_and_read_nothing() {
    let (initiator, responder) =
        replicas(PrefixInterval::WHOLE, KeyLayout::Uniform, Divergence::Mixed, (5000, 0), 4);
    assert_ne!(
        initiator.leaf_index.leaves().collect::<Vec<_>>(),
        responder.leaf_index.leaves().collect::<Vec<_>>(),
        "the shapes differ",
    );
    let outcome = exchange(&initiator, &responder, 7, None);
    assert!(outcome.initiator.done.roots_equal && outcome.responder.done.roots_equal);
    assert_eq!(outcome.bytes.len(), 2);
    assert!(outcome.bytes.iter().sum::<usize>() <= 64, "{:?}", outcome.bytes);
    assert_eq!(outcome.keys_scanned(), 0);
}

#[test]
fn lopsided_replicas_miss_no_difference() {
    // The small replica has few keys, so it sends per-key hashes for very wide intervals. The large replica
    // has thousands of keys in such an interval, which makes hash collisions more likely.
    let large = MemoryReplica::load(
        PrefixInterval::WHOLE,
        (0..12_000).map(|key| (SplitMix(key).position(), key, key)),
    );
    let small = MemoryReplica::load(
        PrefixInterval::WHOLE,
        (11_950..12_050).map(|key| (SplitMix(key).position(), key, key)),
    );
    for (initiator, responder) in [(&large, &small), (&small, &large)] {
        let outcome = exchange(initiator, responder, 3, None);
        assert_eq!(check(initiator, responder, &outcome), 0);
    }
}

#[test]
fn cursors_page_through_differences_beyond_the_limit() {
    let keys = 40_000;
    let full =
        MemoryReplica::load(PrefixInterval::WHOLE, (0..keys).map(|key| (SplitMix(key).position(), key, key)));
    let changed = MemoryReplica::load(
        PrefixInterval::WHOLE,
        (0..keys).map(|key| (SplitMix(key).position(), key, key + 1)),
    );
    let sparse = (0..keys).step_by(100).map(|key| (SplitMix(key).position(), key, key));
    let sparse = MemoryReplica::load(PrefixInterval::WHOLE, sparse);
    let empty = MemoryReplica::new(PrefixInterval::WHOLE);
    for (initiator, responder) in
        [(&full, &empty), (&empty, &full), (&full, &sparse), (&sparse, &full), (&full, &changed)]
    {
        let mut found = BTreeSet::new();
        let mut start = None;
        let mut exchanges = 0;
        loop {
            let outcome = exchange(initiator, responder, 8 + exchanges, start);
            exchanges += 1;
            let sides = [&outcome.initiator, &outcome.responder];
            // If one side is nearly empty, the full side must stop scanning soon after it has read as many
            // keys as one exchange may report.
            let scanned = sides.map(|side| side.done.stats.keys_scanned);
            let lopsided = initiator.store.len() != responder.store.len();
            assert!(
                !lopsided || scanned.iter().all(|keys| *keys <= 5 * DIFFERENCES_MAX as u64 / 4),
                "{scanned:?}"
            );
            assert!(outcome.bytes.iter().all(|bytes| *bytes <= MESSAGE_BYTES_MAX));
            let resume = outcome.initiator.done.resume;
            assert!(outcome.initiator.found.len() <= DIFFERENCES_MAX);
            assert!(outcome.initiator.found.last() < resume.as_ref().or(Some(&u128::MAX)));
            assert!(sides.iter().all(|side| side.found.first().is_none_or(|first| Some(*first) >= start)));
            found.extend(outcome.positions());
            match resume {
                Some(resume) => {
                    assert!(Some(resume) > start, "every exchange gets further");
                    start = Some(resume);
                }
                None => break,
            }
        }
        let truth = initiator.differing(responder);
        assert!(
            found.is_superset(&truth) && found.len() <= truth.len() + truth.len() / FALSE_POSITIVE_ONE_IN
        );
        assert_eq!(
            exchanges,
            keys.div_ceil(DIFFERENCES_MAX as u64),
            "each exchange reports as much as it may"
        );
    }
}

#[test]
fn many_keys_at_one_position_are_one_difference() {
    let position = SplitMix(9).position();
    let records = |changed: u64| (0..5000).map(move |key| (position, key, u64::from(key == changed)));
    let initiator = MemoryReplica::load(PrefixInterval::WHOLE, records(0));
    let mut responder = MemoryReplica::new(PrefixInterval::WHOLE);
    records(1).for_each(|(position, key, record)| write(&mut responder, position, key, Some(record)));
    let outcome = exchange(&initiator, &responder, 2, None);
    assert_eq!(check(&initiator, &responder, &outcome), 0);
    assert_eq!(
        (outcome.initiator.found.as_slice(), outcome.responder.found.as_slice()),
        (&[position][..], &[position][..])
    );
    assert!(outcome.bytes.iter().sum::<usize>() < 400, "{:?}", outcome.bytes);
}

#[test]
fn differences_missed_with_one_salt_are_found_with_another() {
    let keys = 20_000;
    let record = |key: u64, changed: bool| (SplitMix(key).position(), key, u64::from(changed));
    let initiator = MemoryReplica::load(PrefixInterval::WHOLE, (0..keys).map(|key| record(key, false)));
    let responder =
        MemoryReplica::load(PrefixInterval::WHOLE, (0..keys).map(|key| record(key, key % 40 == 0)));
    let truth = initiator.differing(&responder);
    let mut missed = 0;
    let mut false_positives = 0;
    let mut differences = 0;
    for salt in 0..40 {
        let outcome = exchange(&initiator, &responder, salt, None);
        differences += truth.len();
        let (newly_missed, new_false_positives) = audit(&initiator, &responder, &outcome);
        (missed, false_positives) = (missed + newly_missed, false_positives + new_false_positives);
        let again = exchange(&initiator, &responder, !salt, None);
        assert!(truth.is_subset(&(&outcome.positions() | &again.positions())), "two in a row miss nothing");
    }
    // At most one difference in 5,000 may be missed. The exchange compares hashes of several nested intervals
    // around each differing key, and a collision in any of them hides the key. Most of those hashes collide
    // with a probability of 2^-15.
    assert!(missed * 5000 <= differences, "{missed} of {differences} missed");
    assert!(
        false_positives <= 1 + differences / FALSE_POSITIVE_ONE_IN,
        "{false_positives} of {differences} held alike"
    );
}
