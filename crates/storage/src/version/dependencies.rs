//! Session dependencies: the versions that a replica must have seen before a session may read from it.
//!
//! They play the role of the read and write sets in Terry et al., *Session Guarantees for Weakly Consistent
//! Replicated Data*, 1994. The coordinator decides which guarantee needs which dependencies. The encoding is:
//!
//! ```text
//! epoch | expiry time | HLC timestamp | actors: n x 8 bytes | groups: n x ( partition | N | run count )
//!       | runs: n x ( index of the actor | first seq | last - first ), in order of group and actor
//! ```

use std::collections::BTreeMap;

use super::{Actor, Dot, DotSet, HlcTimestamp, KeyState, StoredSibling};
use bytes::Bytes;
use chinwag_merkle::ReplicaGroup;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The replica clocks of several replica groups.
pub type ReplicaClocks = BTreeMap<ReplicaGroup, DotSet>;

/// The versions that a session or a write depends on, in any number of replica groups.
///
/// For each actor in a group, one run is kept, from the lowest added dot to the highest. The run also
/// includes the dots in between. That can delay a read but never makes it stale, and it bounds the size by
/// the number of groups times the number of actors.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Dependencies {
    /// The epoch of a configuration whose replicas had all the versions that were pruned from this set. The
    /// replicas of an earlier configuration may lack them.
    pub epoch: u64,
    /// The latest expiry time of a value that was seen to have expired, in milliseconds since 1970.
    pub(super) expired_ms: u64,
    /// The highest HLC timestamp among the versions.
    pub(super) timestamp: Option<HlcTimestamp>,
    /// The runs, in strictly ascending order of [`DependencyRun::sort_key`].
    runs: Vec<DependencyRun>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct DependencyRun {
    group: ReplicaGroup,
    actor: Actor,
    first: u64,
    last: u64,
}

impl DependencyRun {
    const fn sort_key(&self) -> (ReplicaGroup, Actor) {
        (self.group, self.actor)
    }

    fn widen(&mut self, other: &Self) {
        (self.first, self.last) = (self.first.min(other.first), self.last.max(other.last));
    }
}

impl Dependencies {
    /// Adds one dot.
    pub fn insert(&mut self, group: ReplicaGroup, Dot { actor, seq }: Dot) {
        let run = DependencyRun { group, actor, first: seq, last: seq };
        match self.runs.binary_search_by_key(&run.sort_key(), DependencyRun::sort_key) {
            Ok(at) => self.runs[at].widen(&run),
            Err(at) => self.runs.insert(at, run),
        }
    }

    /// Adds a version that was seen at the wall time `now_ms`, in milliseconds since 1970. A timestamp that is
    /// [implausible](super::LwwTime::is_implausible), given `max_plausible`, is ignored.
    pub fn add(
        &mut self,
        group: ReplicaGroup,
        version: &StoredSibling,
        now_ms: u64,
        max_plausible: Option<HlcTimestamp>,
    ) {
        self.insert(group, version.dot);
        self.timestamp = self.timestamp.max(
            version
                .lww_time()
                .filter(|time| !time.is_implausible(max_plausible))
                .map(|time| time.timestamp.without_epoch()),
        );
        if let Some(expires_at) = version.content.dead_since_ms()
            && expires_at <= now_ms
        {
            self.expired_ms = self.expired_ms.max(expires_at);
        }
    }

    /// Adds all dependencies of `other`.
    pub fn union_with(&mut self, other: &Self) {
        self.epoch = self.epoch.max(other.epoch);
        self.expired_ms = self.expired_ms.max(other.expired_ms);
        self.timestamp = self.timestamp.max(other.timestamp);
        if other.runs.is_empty() {
            return;
        }
        let mut merged = Vec::with_capacity(self.runs.len() + other.runs.len());
        let mut theirs = other.runs.iter().peekable();
        for mut run in self.runs.drain(..) {
            merged.extend(std::iter::from_fn(|| theirs.next_if(|it| it.sort_key() < run.sort_key())));
            if let Some(same) = theirs.next_if(|it| it.sort_key() == run.sort_key()) {
                run.widen(same);
            }
            merged.push(run);
        }
        merged.extend(theirs);
        self.runs = merged;
    }

    /// Removes from the start of each run the dots that `stable` contains, which all replicas have seen.
    pub fn prune(&mut self, stable: &ReplicaClocks) {
        self.runs.retain_mut(|run| {
            let covered =
                stable.get(&run.group).and_then(|it| it.run_at_or_before(Dot::new(run.actor, run.first)));
            let Some((_, until)) = covered else { return true };
            run.first = run.first.max(until.saturating_add(1));
            until < run.last
        });
    }

    /// The dots that a replica of one group must have seen.
    #[must_use]
    pub fn of_group(&self, group: ReplicaGroup) -> DotSet {
        let mut dots = DotSet::default();
        let from = self.runs.partition_point(|it| it.group < group);
        for run in self.runs[from..].iter().take_while(|it| it.group == group) {
            dots.insert_run(run.actor, run.first, run.last);
        }
        dots
    }

    /// Adds the dependencies that `other` has in the replica group `group`.
    pub fn union_in_group(&mut self, group: ReplicaGroup, other: &Self) {
        let runs = other.runs.iter().filter(|run| run.group == group).copied().collect();
        self.union_with(&Self { runs, ..Self::default() });
    }

    /// Each pair of replica group and actor that has a dependency, in order.
    pub fn actors(&self) -> impl ExactSizeIterator<Item = (ReplicaGroup, Actor)> {
        self.runs.iter().map(DependencyRun::sort_key)
    }

    /// Encodes the dependencies as they are stored with a version; see [`StoredSibling::dependencies`].
    #[must_use]
    pub fn encode(&self) -> Bytes {
        postcard::to_vec(self).expect("numbers always serialize").into()
    }

    /// Decodes `bytes`. An empty slice means no dependencies. Returns `None` if the bytes are malformed.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        if bytes.is_empty() { Some(Self::default()) } else { postcard::from_bytes(bytes).ok() }
    }
}

impl KeyState {
    /// Returns the dependencies of a read that must include this state of a key in `group`. See [`Dependencies::add`] for
    /// `max_plausible`.
    #[must_use]
    pub fn as_dependencies(&self, group: ReplicaGroup, max_plausible: Option<HlcTimestamp>) -> Dependencies {
        let mut dependencies = Dependencies::default();
        self.siblings.iter().for_each(|sibling| dependencies.add(group, sibling, 0, max_plausible));
        dependencies
    }

    /// The union of the dependencies of all siblings; `None` if no sibling has any.
    #[must_use]
    pub fn dependencies(&self) -> Option<Dependencies> {
        let encoded = self.siblings.iter().map(|sibling| &sibling.dependencies).filter(|it| !it.is_empty());
        encoded.filter_map(|bytes| Dependencies::decode(bytes)).reduce(|mut union, more| {
            union.union_with(&more);
            union
        })
    }
}

/// The encoded form of `Dependencies`. Most groups have the same few actors, so each actor is encoded once
/// and referenced by index.
#[derive(Serialize, Deserialize)]
struct PackedDependencies {
    epoch: u64,
    expired_ms: u64,
    timestamp: Option<HlcTimestamp>,
    actors: Vec<[u8; 8]>,
    /// Each replica group with the number of its runs.
    groups: Vec<(ReplicaGroup, usize)>,
    runs: Vec<(usize, u64, u64)>,
}

impl Serialize for Dependencies {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut actors = Vec::new();
        let mut index = |actor: [u8; 8]| {
            actors.iter().position(|it| *it == actor).unwrap_or_else(|| {
                actors.push(actor);
                actors.len() - 1
            })
        };
        let runs = self
            .runs
            .iter()
            .map(|run| (index(run.actor.0.to_be_bytes()), run.first, run.last - run.first))
            .collect();
        let groups =
            self.runs.chunk_by(|a, b| a.group == b.group).map(|runs| (runs[0].group, runs.len())).collect();
        let Self { epoch, expired_ms, timestamp, .. } = *self;
        PackedDependencies { epoch, expired_ms, timestamp, actors, groups, runs }.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Dependencies {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let PackedDependencies { epoch, expired_ms, timestamp, actors, groups, runs } =
            PackedDependencies::deserialize(deserializer)?;
        let mut groups = groups.into_iter().flat_map(|(group, runs)| std::iter::repeat_n(group, runs));
        let run = |(actor, first, extra): (usize, u64, u64)| {
            let actor = Actor(u64::from_be_bytes(*actors.get(actor)?));
            Some(DependencyRun { group: groups.next()?, actor, first, last: first.checked_add(extra)? })
        };
        let runs: Option<Vec<DependencyRun>> = runs.into_iter().map(run).collect();
        let runs = runs.filter(|runs| runs.is_sorted_by(|a, b| a.sort_key() < b.sort_key()));
        Ok(Self {
            epoch,
            expired_ms,
            timestamp,
            runs: runs.ok_or_else(|| D::Error::custom("the dependencies are not sorted"))?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn dots() -> impl Strategy<Value = Vec<(ReplicaGroup, Dot)>> {
        let dot = (0..3u16, 0..3u64, 1..8u64);
        prop::collection::vec(
            dot.prop_map(|(partition, actor, seq)| {
                (ReplicaGroup { partition, class: 3 }, Dot::new(Actor(actor), seq))
            }),
            0..40,
        )
    }

    fn dependencies(dots: &[(ReplicaGroup, Dot)]) -> Dependencies {
        let mut dependencies = Dependencies::default();
        dots.iter().for_each(|&(group, dot)| dependencies.insert(group, dot));
        dependencies
    }

    proptest! {
        #[test]
        fn a_union_has_the_dots_of_both(one in dots(), other in dots()) {
            let mut united = dependencies(&one);
            united.union_with(&dependencies(&other));
            prop_assert_eq!(united, dependencies(&[other, one].concat()));
        }

        #[test]
        fn prune_removes_only_stable_dots(added in dots(), everywhere in dots()) {
            let mut dependencies = dependencies(&added);
            let mut stable = ReplicaClocks::new();
            for &(group, dot) in &everywhere {
                stable.entry(group).or_default().insert(dot);
            }
            dependencies.prune(&stable);
            prop_assert!(added.iter().all(|it| dependencies.of_group(it.0).contains(it.1) || everywhere.contains(it)));
            dependencies.prune(&dependencies.actors().map(|(group, _)| (group, dependencies.of_group(group))).collect());
            prop_assert_eq!(dependencies, Dependencies::default());
        }

        #[test]
        fn encoding_round_trips_and_corruption_does_not_panic(dots in dots(), at: prop::sample::Index, byte: u8) {
            let dependencies = Dependencies { epoch: 3, expired_ms: 5, timestamp: Some(HlcTimestamp::at(7)), ..dependencies(&dots) };
            let mut bytes = dependencies.encode().to_vec();
            prop_assert_eq!(Dependencies::decode(&bytes), Some(dependencies));
            *at.get_mut(&mut bytes) = byte;
            if let Some(other) = Dependencies::decode(&bytes) {
                prop_assert_eq!(Dependencies::decode(&other.encode()), Some(other));
            }
        }
    }

    #[test]
    fn encoding_is_stable() {
        let group = ReplicaGroup { partition: 9, class: 3 };
        let dependencies =
            Dependencies { epoch: 2, ..dependencies(&[5, 7].map(|seq| (group, Dot::new(Actor(4), seq)))) };
        assert_eq!(dependencies.encode()[..], [2, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 4, 1, 9, 3, 1, 1, 0, 5, 2]);
    }
}
