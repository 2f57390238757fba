//! A simulation of writes in flight. Two replicas receive every write, some of them late, and are compared
//! periodically.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use chinwag_merkle::{Cutoff, EntryHash, MerkleTree, PrefixInterval, TreeEntry, TreeSnapshot};

use crate::pair::{ExchangeSource, SplitMix, entry_hash_of, exchange};

/// The simulated duration, and the time before the first comparison.
const DURATION_MS: u64 = 60_000;
const WARM_UP_MS: u64 = 20_000;
/// The time between comparisons.
const COMPARISON_INTERVAL_MS: u64 = 500;
/// One in this many deliveries is slow.
const SLOW_ONE_IN: u64 = 200;
/// An arbitrary wall time at which the simulation starts.
const START_MS: u64 = 1_800_000_000_000;

/// The parameters of one simulation.
#[derive(Clone, Copy)]
pub(crate) struct InFlightCase {
    /// Writes per millisecond.
    pub(crate) rate: u64,
    pub(crate) keys: u64,
    /// The maximum delay of a slow delivery.
    pub(crate) delay_max_ms: u64,
    /// The time that a write has to reach both replicas. A comparison ignores writes that are more recent.
    pub(crate) grace_ms: u64,
}

/// The results of the comparisons. No write is lost, so every difference is temporary.
#[derive(Default)]
pub(crate) struct InFlightResults {
    pub(crate) comparisons: u64,
    /// The number of keys whose current versions differed, summed over all comparisons. A comparison that did
    /// not ignore recent writes would repair all of them.
    pub(crate) live: u64,
    /// The number of comparisons that found equal root digests, ignoring recent writes.
    pub(crate) roots_equal: u64,
    /// The number of differences that exchanges found although they ignored recent writes. Each costs a read.
    pub(crate) false_differences: u64,
    /// The number of `false_differences` that would also cause a repair write, because the key's current
    /// records differ and neither replica has a recent write to it.
    pub(crate) false_writes: u64,
    /// The peak number of recently written keys for which the first replica's tree retained old versions.
    pub(crate) recent_max: usize,
}

pub(crate) fn run(case: InFlightCase) -> InFlightResults {
    let mut random = SplitMix(case.rate ^ case.keys);
    let mut replicas = [SimReplica::new(case.keys), SimReplica::new(case.keys)];
    let mut in_flight: BinaryHeap<Reverse<(u64, usize, SimVersion)>> = BinaryHeap::new();
    let mut results = InFlightResults::default();
    for now_ms in 0..DURATION_MS {
        while let Some(Reverse((due, replica, version))) = in_flight.peek().copied()
            && due <= now_ms
        {
            in_flight.pop();
            replicas[replica].apply(version);
        }
        for number in 0..case.rate {
            let version = SimVersion {
                key: random.next() % case.keys,
                timestamp_ms: START_MS + now_ms,
                number: now_ms * case.rate + number,
            };
            for replica in 0..replicas.len() {
                // A normal delivery takes a few milliseconds: each further 3 ms of delay is half as likely.
                let quick = u64::from((random.next() | 1 << 63).trailing_zeros()) * 3;
                let slow = random.next().is_multiple_of(SLOW_ONE_IN);
                let delay = if slow { random.next() % case.delay_max_ms } else { quick };
                in_flight.push(Reverse((now_ms + delay, replica, version)));
            }
        }
        if now_ms % COMPARISON_INTERVAL_MS == 0 {
            let cutoff = Cutoff::at(START_MS + now_ms, case.grace_ms);
            replicas.iter_mut().for_each(|replica| replica.tree.set_horizon(cutoff.previous()));
            if now_ms >= WARM_UP_MS {
                compare(&replicas, cutoff, now_ms, &mut results);
            }
        }
    }
    results
}

fn compare(replicas: &[SimReplica; 2], cutoff: Cutoff, now_ms: u64, results: &mut InFlightResults) {
    let [one, other] = replicas;
    results.comparisons += 1;
    results.live += one.latest.iter().zip(&other.latest).filter(|(one, other)| one != other).count() as u64;
    results.recent_max = results.recent_max.max(one.tree.recent_keys());
    let [here, there] = replicas.each_ref().map(|replica| ReplicaAtCutoff { replica, cutoff });
    if one.tree.total_at(cutoff) == other.tree.total_at(cutoff) {
        results.roots_equal += 1;
        return;
    }
    let outcome = exchange(&here, &there, SplitMix(now_ms).next(), None);
    for position in outcome.positions() {
        results.false_differences += 1;
        let recent = replicas.iter().any(|replica| replica.tree.is_recent(position, cutoff));
        let differs = one.store.get(&position) != other.store.get(&position);
        results.false_writes += u64::from(differs && !recent);
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct SimVersion {
    key: u64,
    /// Wall time in milliseconds.
    timestamp_ms: u64,
    /// A sequence number that increases with time.
    number: u64,
}

/// A replica that keeps the latest version of each key.
struct SimReplica {
    tree: MerkleTree,
    store: BTreeMap<u128, EntryHash>,
    /// For each key, the sequence number of its latest version plus one, or 0 if the key has not been
    /// written.
    latest: Vec<u64>,
}

impl SimReplica {
    fn new(keys: u64) -> Self {
        let store: BTreeMap<u128, EntryHash> =
            (0..keys).map(|key| (position(key), entry_hash_of(key, 0))).collect();
        let entries = store
            .iter()
            .map(|(position, entry_hash)| TreeEntry { position: *position, entry_hash: *entry_hash });
        let mut tree =
            MerkleTree::from_entries(PrefixInterval::WHOLE, entries).expect("the store is in order");
        tree.set_horizon(Cutoff::at(START_MS, 0));
        let held = vec![0; usize::try_from(keys).expect("few keys")];
        Self { tree, store, latest: held }
    }

    fn apply(&mut self, version: SimVersion) {
        let position = position(version.key);
        let latest = &mut self.latest[usize::try_from(version.key).expect("few keys")];
        let entry_hash = entry_hash_of(version.key, version.number + 1);
        if *latest <= version.number {
            *latest = version.number + 1;
            let old = self.store.insert(position, entry_hash);
            let overfull = self.tree.apply(position, old, Some(entry_hash), version.timestamp_ms);
            assert_eq!(overfull, None, "no key is new");
        } else {
            self.tree.record_superseded(
                position,
                self.store.get(&position).copied(),
                entry_hash,
                version.timestamp_ms,
            );
        }
    }
}

fn position(key: u64) -> u128 {
    SplitMix(key).position()
}

/// A view of a replica as of a cutoff.
struct ReplicaAtCutoff<'a> {
    replica: &'a SimReplica,
    cutoff: Cutoff,
}

impl ExchangeSource for ReplicaAtCutoff<'_> {
    fn snapshot(&self) -> TreeSnapshot {
        self.replica.tree.snapshot_at(self.cutoff).expect("the cutoff is still available")
    }

    fn scan(&self, interval: PrefixInterval) -> Vec<TreeEntry> {
        let scanned = self.replica.store.range(interval.first()..=interval.last());
        let entries =
            scanned.map(|(position, entry_hash)| TreeEntry { position: *position, entry_hash: *entry_hash });
        self.replica.tree.entries_at(self.cutoff, interval, entries.collect())
    }
}
