//! The first baseline: a Merkle tree with fixed fan-out, compared level by level.

use chinwag_merkle::{EntryHash, PrefixInterval, TreeEntry};

use crate::data::ReplicaPair;

/// The target number of keys per leaf.
const LEAF_KEYS: f64 = 24.0;
/// The sizes in bytes of a message header and of a tree node's index.
const HEADER_BYTES: usize = 17;
const NODE_BYTES: usize = 4;
/// The size in bytes of a listed entry: its position and hash.
const ENTRY_BYTES: usize = 24;

pub(crate) struct FixedFanoutTree {
    fan_bits: u32,
    /// The hashes of each level, starting at the root.
    levels: Vec<Vec<u128>>,
}

/// The cost of comparing two trees.
pub(crate) struct ComparisonCost {
    pub(crate) bytes: usize,
    pub(crate) round_trips: usize,
}

impl FixedFanoutTree {
    /// Creates an empty tree for `keys` keys. Its depth is chosen so that a leaf has as close to `LEAF_KEYS`
    /// keys as possible.
    pub(crate) fn new(keys: usize, fan_bits: u32) -> Self {
        let depth = (1..10).min_by_key(|depth| {
            let leaves = f64::from(fan_bits * depth).exp2();
            ordered((keys as f64 / leaves / LEAF_KEYS).log2().abs())
        });
        let levels =
            (0..=depth.expect("the range is not empty")).map(|level| vec![0; 1 << (fan_bits * level)]);
        Self { fan_bits, levels: levels.collect() }
    }

    pub(crate) fn from_entries(entries: &[TreeEntry], fan_bits: u32) -> Self {
        let mut tree = Self::new(entries.len(), fan_bits);
        entries.iter().for_each(|entry| tree.apply(entry.position, None, Some(entry.entry_hash)));
        tree
    }

    pub(crate) fn apply(&mut self, position: u128, old: Option<EntryHash>, new: Option<EntryHash>) {
        let number = |entry_hash: Option<EntryHash>| entry_hash.map_or(0, |entry_hash| entry_hash.0);
        let change = number(new).wrapping_sub(number(old));
        let mut index = self.leaf_of(position);
        for level in self.levels.iter_mut().rev() {
            level[index] = level[index].wrapping_add(change);
            index >>= self.fan_bits;
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.levels.iter().map(|level| level.len() * 16).sum()
    }

    /// Returns the cost for the first replica to find every differing key: one round trip per level, then one
    /// to fetch the entries of the differing leaves.
    pub(crate) fn compare(pair: &ReplicaPair, fan_bits: u32, hash_bytes: usize) -> ComparisonCost {
        let trees = pair.replicas.each_ref().map(|replica| Self::from_entries(&replica.entries, fan_bits));
        let differ =
            |level: usize, node: &usize| trees[0].levels[level][*node] != trees[1].levels[level][*node];
        let mut open: Vec<usize> = [0].into_iter().filter(|node| differ(0, node)).collect();
        let mut cost = ComparisonCost { bytes: HEADER_BYTES + hash_bytes + 1, round_trips: 1 };
        let fan = 1 << fan_bits;
        for level in 1..trees[0].levels.len() {
            if open.is_empty() {
                return cost;
            }
            cost.round_trips += 1;
            cost.bytes += 1 + open.len() * (NODE_BYTES + fan * hash_bytes);
            open = open
                .iter()
                .flat_map(|node| node * fan..(node + 1) * fan)
                .filter(|child| differ(level, child))
                .collect();
        }
        cost.round_trips += 1;
        let depth = u8::try_from(trees[0].depth_bits()).expect("trees are shallow");
        for leaf in open {
            let interval =
                PrefixInterval::new((leaf as u128) << (128 - depth), depth).expect("a leaf is a prefix");
            cost.bytes += NODE_BYTES + 2 + pair.replicas[1].within(interval).len() * ENTRY_BYTES;
        }
        cost
    }

    fn depth_bits(&self) -> u32 {
        self.fan_bits * u32::try_from(self.levels.len() - 1).expect("trees are shallow")
    }

    fn leaf_of(&self, position: u128) -> usize {
        usize::try_from(position >> (128 - self.depth_bits())).expect("trees are shallow")
    }
}

/// Maps a non-negative float to an integer with the same ordering.
fn ordered(value: f64) -> u64 {
    value.to_bits()
}
