//! The replica clocks of a store, and the dots that are too scattered to be in them.
//!
//! A copy or a large repair delivers versions in the order of their keys, which is unrelated to the order of their
//! dots. A replica clock that took all these dots would gain one run for each key, and that clock is stored and sent
//! with ordinary requests. A clock therefore takes no dot that would add a run to an actor that already has many. The
//! store keeps such *scattered* dots in memory, in compressed bitmaps (Chambi, Lemire, Kaser and Godin, *Better bitmap
//! performance with Roaring bitmaps*, 2016).
//!
//! A clock that claims less is safe, because peers only drop and purge less. Scattered dots enter the clock once the
//! gaps between them are closed, usually by the peer's clock at the end of the exchange. The gaps that remain after a complete
//! exchange may last forever, because their versions were lost with a disk, so the clock then takes many more runs. Until
//! the dots enter the clock:
//!
//! - The store rejects a superseded version whether its dot is in the clock or scattered, and sessions see both kinds.
//! - The group's Merkle tree is not checkpointed, so that a restart recovers the dots of the stored versions.
//! - The clock counts as [incomplete](super::Store::recovered_clock).

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, RangeInclusive};

use chinwag_merkle::{EntryHash, ReplicaGroup, TreeKey, entry_hash};
use roaring::RoaringBitmap;

use super::group_map::GroupMap;
use crate::version::{Actor, Dot, DotSet};

/// The most runs of scattered dots that one answer to a query has.
const REPORTED_RUNS_MAX: usize = 1024;

/// The most runs of one actor that a clock takes if their gaps are [lasting](Gaps::Lasting). These runs take about 64 KiB.
const LASTING_RUNS_MAX: usize = 16_384;

/// Whether the gaps between a group's scattered dots are expected to close.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Gaps {
    /// The missing versions may still arrive.
    Closing,
    /// A complete exchange has not closed the gaps.
    Lasting,
}

/// The replica clock of each group. A group without an entry has seen nothing.
#[derive(Debug)]
pub(super) struct GroupClocks {
    clocks: GroupMap<DotSet>,
    /// The hash of each clock, which is kept until the clock changes.
    hashes: GroupMap<EntryHash>,
    /// The dots that were seen, but are not in the clocks. No entry is empty.
    scattered: BTreeMap<ReplicaGroup, ScatteredDots>,
    /// See [`StoreOptions::clock_runs_max`](super::StoreOptions::clock_runs_max).
    runs_max: usize,
}

/// The result of [`GroupClocks::add`].
#[derive(Debug, Default)]
pub(super) struct NewDots {
    /// The dots that the replica clock has gained.
    pub(super) in_clock: DotSet,
    /// True if any dot was new, whether it is in the clock now or scattered.
    pub(super) has_any: bool,
}

impl GroupClocks {
    pub(super) const fn new(runs_max: usize) -> Self {
        Self { clocks: GroupMap::new(), hashes: GroupMap::new(), scattered: BTreeMap::new(), runs_max }
    }

    pub(super) fn or_default(&mut self, group: ReplicaGroup) -> &mut DotSet {
        self.hashes.remove(group);
        self.clocks.or_default(group)
    }

    pub(super) fn remove(&mut self, group: ReplicaGroup) -> Option<DotSet> {
        self.hashes.remove(group);
        self.scattered.remove(&group);
        self.clocks.remove(group)
    }

    /// Returns the hash of a group's clock without the dots `excluded`.
    pub(super) fn hash(&mut self, tree_key: &TreeKey, group: ReplicaGroup, excluded: &DotSet) -> EntryHash {
        let compute = || {
            let mut clock = self.clocks.get(group).cloned().unwrap_or_default();
            clock.subtract(excluded);
            entry_hash(tree_key, b"clock", &postcard::to_vec(&clock).expect("a clock always serializes"))
        };
        if excluded.is_empty() { *self.hashes.or_insert_with(group, compute) } else { compute() }
    }

    /// True if `dot` is in the group's clock or among its scattered dots.
    pub(super) fn has_seen(&self, group: ReplicaGroup, dot: Dot) -> bool {
        self.clocks.get(group).is_some_and(|clock| clock.contains(dot))
            || self.scattered.get(&group).is_some_and(|scattered| scattered.contains(dot))
    }

    /// Records that the versions with `dots` were seen.
    pub(super) fn add(&mut self, group: ReplicaGroup, dots: impl IntoIterator<Item = Dot>) -> NewDots {
        let mut new = NewDots::default();
        for dot in dots {
            let clock = self.clocks.or_default(group);
            if clock.contains(dot) {
                continue;
            }
            let extends_a_run = [dot.seq - 1, dot.seq.saturating_add(1)]
                .iter()
                .any(|&seq| clock.contains(Dot::new(dot.actor, seq)));
            if !extends_a_run && clock.run_count(dot.actor) >= self.runs_max {
                new.has_any |= self.scattered.entry(group).or_default().insert(dot);
            } else if !self.has_seen(group, dot) {
                self.or_default(group).insert(dot);
                new.in_clock.insert(dot);
                new.has_any = true;
            }
        }
        new
    }

    /// Adds `dots` to a group's clock, however many runs they have. Returns the dots that the clock has gained.
    pub(super) fn merge(&mut self, group: ReplicaGroup, dots: &DotSet) -> DotSet {
        let mut gained = dots.clone();
        gained.subtract(self.clocks.or_default(group));
        if gained.is_empty() {
            return gained;
        }
        self.or_default(group).union_with(&gained);
        if let Entry::Occupied(mut scattered) = self.scattered.entry(group) {
            scattered.get_mut().subtract(&gained);
            if scattered.get().0.is_empty() {
                scattered.remove();
            }
        }
        gained
    }

    /// Moves the scattered dots of each actor whose runs now fit into the group's clock. Returns those dots.
    pub(super) fn absorb_scattered(&mut self, group: ReplicaGroup, gaps: Gaps) -> DotSet {
        let mut fitting = DotSet::EMPTY;
        let Some((scattered, clock)) = self.scattered.get(&group).zip(self.clocks.get(group)) else {
            return fitting;
        };
        for actor in scattered.actors() {
            let mut entry = clock.of_actor(actor);
            let runs_max = match gaps {
                Gaps::Closing => self.runs_max.max(entry.runs().len()),
                Gaps::Lasting => LASTING_RUNS_MAX,
            };
            // Each run of the clock can join two scattered runs into one, so more of them cannot fit.
            let (runs, is_all) = collect_runs(scattered.runs(actor, 1..=u64::MAX), 2 * runs_max + 1);
            entry.union_with(&runs);
            if is_all && entry.runs().len() <= runs_max {
                fitting.union_with(&runs);
            }
        }
        self.merge(group, &fitting)
    }

    pub(super) fn has_scattered_dots(&self, group: ReplicaGroup) -> bool {
        self.scattered.contains_key(&group)
    }

    pub(super) fn groups_with_scattered_dots(&self) -> Vec<ReplicaGroup> {
        self.scattered.keys().copied().collect()
    }

    /// Returns those of the dots `wanted` that were seen in a group. Also returns false if the result lacks some of
    /// them, because they are too scattered.
    pub(super) fn seen_among(&self, group: ReplicaGroup, wanted: &DotSet) -> (DotSet, bool) {
        let mut seen = wanted.clone();
        seen.intersect(self.clocks.get(group).unwrap_or(&DotSet::EMPTY));
        let Some(scattered) = self.scattered.get(&group) else { return (seen, true) };
        let runs = wanted.runs().flat_map(|(first, last)| scattered.runs(first.actor, first.seq..=last));
        let (runs, is_all) = collect_runs(runs, REPORTED_RUNS_MAX);
        seen.union_with(&runs);
        (seen, is_all)
    }
}

impl Deref for GroupClocks {
    type Target = GroupMap<DotSet>;

    fn deref(&self) -> &Self::Target {
        &self.clocks
    }
}

/// A set of dots with many gaps. For each actor and each value of the high 32 bits of a sequence number, a bitmap has
/// the low 32 bits. No bitmap is empty.
#[derive(Debug, Default)]
struct ScatteredDots(BTreeMap<(Actor, u32), RoaringBitmap>);

impl ScatteredDots {
    /// Returns true if `dot` is new.
    fn insert(&mut self, dot: Dot) -> bool {
        let (high, low) = split(dot.seq);
        self.0.entry((dot.actor, high)).or_default().insert(low)
    }

    fn contains(&self, dot: Dot) -> bool {
        let (high, low) = split(dot.seq);
        self.0.get(&(dot.actor, high)).is_some_and(|bitmap| bitmap.contains(low))
    }

    fn subtract(&mut self, dots: &DotSet) {
        for (first, last) in dots.runs() {
            for (&(_, high), bitmap) in self.0.range_mut(bitmaps_of(first.actor, &(first.seq..=last))) {
                bitmap.remove_range(low_bits(&(first.seq..=last), high));
            }
        }
        self.0.retain(|_, bitmap| !bitmap.is_empty());
    }

    fn actors(&self) -> BTreeSet<Actor> {
        self.0.keys().map(|&(actor, _)| actor).collect()
    }

    /// The runs of `actor` within the sequence numbers `seqs`, each as its first dot and its last sequence number.
    fn runs(&self, actor: Actor, seqs: RangeInclusive<u64>) -> impl Iterator<Item = (Dot, u64)> {
        self.0.range(bitmaps_of(actor, &seqs)).flat_map(move |(&(_, high), bitmap)| {
            let mut bits = bitmap.range(low_bits(&seqs, high));
            let seq = move |low: u32| u64::from(high) << u32::BITS | u64::from(low);
            std::iter::from_fn(move || bits.next_range())
                .map(move |run| (Dot::new(actor, seq(*run.start())), seq(*run.end())))
        })
    }
}

/// Returns the first `limit` of `runs` as a set, and whether those are all of them.
fn collect_runs(mut runs: impl Iterator<Item = (Dot, u64)>, limit: usize) -> (DotSet, bool) {
    let mut dots = DotSet::EMPTY;
    for (first, last) in runs.by_ref().take(limit) {
        dots.insert_run(first.actor, first.seq, last);
    }
    (dots, runs.next().is_none())
}

/// Returns the high and the low 32 bits of a sequence number.
const fn split(seq: u64) -> (u32, u32) {
    let [a, b, c, d, e, f, g, h] = seq.to_be_bytes();
    (u32::from_be_bytes([a, b, c, d]), u32::from_be_bytes([e, f, g, h]))
}

/// Returns the keys of the bitmaps that may have the sequence numbers `seqs` of `actor`.
const fn bitmaps_of(actor: Actor, seqs: &RangeInclusive<u64>) -> RangeInclusive<(Actor, u32)> {
    (actor, split(*seqs.start()).0)..=(actor, split(*seqs.end()).0)
}

/// Returns the low bits of those of `seqs` that have the high bits `high`.
fn low_bits(seqs: &RangeInclusive<u64>, high: u32) -> RangeInclusive<u32> {
    split(*seqs.start()).max((high, 0)).1..=split(*seqs.end()).min((high, u32::MAX)).1
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    const GROUP: ReplicaGroup = ReplicaGroup { partition: 0, class: 3 };
    const RUNS_MAX: usize = 3;

    /// Dots on both sides of the border between two bitmaps.
    fn dot() -> impl Strategy<Value = Dot> {
        (0..2_u64, 0..40_u64).prop_map(|(actor, offset)| Dot::new(Actor(actor), (1 << 32) - 20 + offset))
    }

    proptest! {
        #[test]
        fn clock_stays_small_and_no_dot_is_forgotten(dots in vec(dot(), 0..80), wanted in vec(dot(), 0..40)) {
            let mut clocks = GroupClocks::new(RUNS_MAX);
            let mut all = DotSet::EMPTY;
            for &dot in &dots {
                prop_assert_eq!(clocks.add(GROUP, [dot]).has_any, all.insert(dot));
            }
            clocks.absorb_scattered(GROUP, Gaps::Closing);
            let clock = &clocks.or_default(GROUP).clone();
            for actor in all.actors() {
                prop_assert!(clock.run_count(actor) <= RUNS_MAX);
                prop_assert!(all.run_count(actor) > RUNS_MAX || clock.of_actor(actor) == all.of_actor(actor));
            }
            prop_assert_eq!(clocks.has_scattered_dots(GROUP), *clock != all);

            let wanted = DotSet::from_iter(wanted);
            let mut expected = wanted.clone();
            expected.intersect(&all);
            prop_assert_eq!(clocks.seen_among(GROUP, &wanted), (expected, true));

            clocks.merge(GROUP, &all);
            prop_assert_eq!((clocks.get(GROUP), clocks.has_scattered_dots(GROUP)), (Some(&all), false));
        }
    }
}
