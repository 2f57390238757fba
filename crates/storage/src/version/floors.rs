//! Owns floors: what a replica must have seen before a session may read from it. Refuses to know which guarantee asks for them.
//!
//! ```text
//! epoch | expired | stamp | actors: n x 8 bytes | trees: n x ( partition | N | how many runs )
//!       | runs: n x ( index of the actor | first seq | last - first ), in order of tree and actor
//! ```

use std::collections::BTreeMap;

use super::{Actor, Causal, Content, Dot, Sibling, Stamp};
use bytes::Bytes;
use chinwag_merkle::TreeId;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// What has been seen of each of several trees.
pub type TreeClocks = BTreeMap<TreeId, Causal>;

/// Versions that something depends on, in any number of trees.
///
/// Of each actor in a tree one run is kept, from the first dot that was added to the last. It takes in the dots between
/// them: that can make a read wait and never makes it stale, and it bounds the size by trees times actors.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Floors {
    /// A configuration whose owners had all that was dropped from here. Those of an earlier one may not.
    pub epoch: u64,
    /// Up to this wall time, in milliseconds since 1970, values were seen to have expired.
    pub(super) expired: u64,
    /// The latest stamp among the versions.
    pub(super) stamp: Option<Stamp>,
    /// In strict order of [`Run::place`].
    runs: Vec<Run>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Run {
    tree: TreeId,
    actor: Actor,
    first: u64,
    last: u64,
}

impl Run {
    const fn place(&self) -> (TreeId, Actor) {
        (self.tree, self.actor)
    }

    fn widen(&mut self, other: &Self) {
        (self.first, self.last) = (self.first.min(other.first), self.last.max(other.last));
    }
}

impl Floors {
    /// Adds one dot.
    pub fn insert(&mut self, tree: TreeId, Dot { actor, seq }: Dot) {
        let run = Run { tree, actor, first: seq, last: seq };
        match self.runs.binary_search_by_key(&run.place(), Run::place) {
            Ok(at) => self.runs[at].widen(&run),
            Err(at) => self.runs.insert(at, run),
        }
    }

    /// Adds a version as it was seen at the wall time `now`. A stamp beyond `last` is of a wrong clock and is left out.
    pub fn add(&mut self, tree: TreeId, version: &Sibling, now: u64, last: Option<Stamp>) {
        self.insert(tree, version.dot);
        self.stamp = self.stamp.max(version.stamp().filter(|it| !it.is_ahead_of(last)).map(Stamp::time));
        if let Content::Expiring { expires_at, .. } = version.content
            && expires_at <= now
        {
            self.expired = self.expired.max(expires_at);
        }
    }

    /// Adds all of `other`.
    pub fn unite(&mut self, other: &Self) {
        self.epoch = self.epoch.max(other.epoch);
        self.expired = self.expired.max(other.expired);
        self.stamp = self.stamp.max(other.stamp);
        if other.runs.is_empty() {
            return;
        }
        let mut united = Vec::with_capacity(self.runs.len() + other.runs.len());
        let mut theirs = other.runs.iter().peekable();
        for mut run in self.runs.drain(..) {
            united.extend(std::iter::from_fn(|| theirs.next_if(|it| it.place() < run.place())));
            if let Some(same) = theirs.next_if(|it| it.place() == run.place()) {
                run.widen(same);
            }
            united.push(run);
        }
        united.extend(theirs);
        self.runs = united;
    }

    /// Drops from the beginning of each run what `stable` covers.
    pub fn prune(&mut self, stable: &TreeClocks) {
        self.runs.retain_mut(|run| {
            let covered =
                stable.get(&run.tree).and_then(|it| it.run_at_or_before(Dot::new(run.actor, run.first)));
            let Some((_, until)) = covered else { return true };
            run.first = run.first.max(until.saturating_add(1));
            until < run.last
        });
    }

    /// The floor of one tree.
    #[must_use]
    pub fn of(&self, tree: TreeId) -> Causal {
        let mut floor = Causal::default();
        let from = self.runs.partition_point(|it| it.tree < tree);
        for run in self.runs[from..].iter().take_while(|it| it.tree == tree) {
            floor.insert_run(run.actor, run.first, run.last);
        }
        floor
    }

    /// Adds the versions that `other` has in `tree`.
    pub fn unite_in(&mut self, tree: TreeId, other: &Self) {
        let runs = other.runs.iter().filter(|run| run.tree == tree).copied().collect();
        self.unite(&Self { runs, ..Self::default() });
    }

    /// Each tree that has a floor, with each actor in it, in order.
    pub fn actors(&self) -> impl ExactSizeIterator<Item = (TreeId, Actor)> {
        self.runs.iter().map(Run::place)
    }

    /// As a version keeps them: see [`Sibling::dependencies`].
    #[must_use]
    pub fn encode(&self) -> Bytes {
        postcard::to_stdvec(self).expect("numbers always serialize").into()
    }

    /// The floors in `bytes`, of which none stand for no floors; `None` if they are something else.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        if bytes.is_empty() { Some(Self::default()) } else { postcard::from_bytes(bytes).ok() }
    }
}

/// Floors as they travel. The same few actors are in most trees, so each is spelled once.
#[derive(Serialize, Deserialize)]
struct Packed {
    epoch: u64,
    expired: u64,
    stamp: Option<Stamp>,
    actors: Vec<[u8; 8]>,
    /// Each with the number of its runs.
    trees: Vec<(TreeId, usize)>,
    runs: Vec<(usize, u64, u64)>,
}

impl Serialize for Floors {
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
            .map(|it| (index(it.actor.0.to_be_bytes()), it.first, it.last - it.first))
            .collect();
        let trees =
            self.runs.chunk_by(|a, b| a.tree == b.tree).map(|runs| (runs[0].tree, runs.len())).collect();
        let Self { epoch, expired, stamp, .. } = *self;
        Packed { epoch, expired, stamp, actors, trees, runs }.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Floors {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Packed { epoch, expired, stamp, actors, trees, runs } = Packed::deserialize(deserializer)?;
        let mut trees = trees.into_iter().flat_map(|(tree, runs)| std::iter::repeat_n(tree, runs));
        let run = |(actor, first, extra): (usize, u64, u64)| {
            let actor = Actor(u64::from_be_bytes(*actors.get(actor)?));
            Some(Run { tree: trees.next()?, actor, first, last: first.checked_add(extra)? })
        };
        let runs: Option<Vec<Run>> = runs.into_iter().map(run).collect();
        let runs = runs.filter(|runs| runs.is_sorted_by(|a, b| a.place() < b.place()));
        Ok(Self {
            epoch,
            expired,
            stamp,
            runs: runs.ok_or_else(|| D::Error::custom("floors are out of order"))?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn dots() -> impl Strategy<Value = Vec<(TreeId, Dot)>> {
        let dot = (0..3u16, 0..3u64, 1..8u64);
        prop::collection::vec(
            dot.prop_map(|(partition, actor, seq)| (TreeId { partition, n: 3 }, Dot::new(Actor(actor), seq))),
            0..40,
        )
    }

    fn floors(dots: &[(TreeId, Dot)]) -> Floors {
        let mut floors = Floors::default();
        dots.iter().for_each(|&(tree, dot)| floors.insert(tree, dot));
        floors
    }

    proptest! {
        #[test]
        fn a_union_has_the_dots_of_both(one in dots(), other in dots()) {
            let mut united = floors(&one);
            united.unite(&floors(&other));
            prop_assert_eq!(united, floors(&[other, one].concat()));
        }

        #[test]
        fn only_what_is_stable_is_dropped(added in dots(), everywhere in dots()) {
            let (mut floors, mut stable) = (floors(&added), TreeClocks::new());
            for &(tree, dot) in &everywhere {
                stable.entry(tree).or_default().insert(dot);
            }
            floors.prune(&stable);
            prop_assert!(added.iter().all(|it| floors.of(it.0).covers(it.1) || everywhere.contains(it)));
            floors.prune(&floors.actors().map(|(tree, _)| (tree, floors.of(tree))).collect());
            prop_assert_eq!(floors, Floors::default());
        }

        #[test]
        fn floors_survive_their_bytes_and_no_bytes_panic(dots in dots(), at: prop::sample::Index, byte: u8) {
            let floors = Floors { epoch: 3, expired: 5, stamp: Some(Stamp::at(7)), ..floors(&dots) };
            let mut bytes = floors.encode().to_vec();
            prop_assert_eq!(Floors::decode(&bytes), Some(floors));
            *at.get_mut(&mut bytes) = byte;
            if let Some(other) = Floors::decode(&bytes) {
                prop_assert_eq!(Floors::decode(&other.encode()), Some(other));
            }
        }
    }

    #[test]
    fn the_bytes_on_disk_stay_as_they_are() {
        let tree = TreeId { partition: 9, n: 3 };
        let floors = Floors { epoch: 2, ..floors(&[5, 7].map(|seq| (tree, Dot::new(Actor(4), seq)))) };
        assert_eq!(floors.encode()[..], [2, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 4, 1, 9, 3, 1, 1, 0, 5, 2]);
    }
}
