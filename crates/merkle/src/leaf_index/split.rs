//! Owns cutting a directory in two at any position and putting two together; refuses to read more than one leaf for it.
//!
//! Both parts of a cut directory are about the whole interval still: one holds nothing from the token on, the other
//! nothing below it. So they compare with any other directory of that interval, and a replica that is to be compared
//! in a part of it only cuts that part out of a clone.

use std::ops::RangeInclusive;

use super::{LeafFlags, LeafIndex, PackedLeaf};
use crate::digest::Digest;
use crate::entries::{InvalidScanError, MerkleLeaf, TreeEntry, ValidatedEntries, build_leaves};
use crate::interval::PrefixInterval;

/// Two directories could not be put together. Both are lost; they are clones, or built again from a scan.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LeafIndexJoinError {
    /// They are about different intervals.
    #[error("{0:?} is another interval than {1:?}")]
    Interval(PrefixInterval, PrefixInterval),
    /// A leaf of the lower one reaches beyond the token, or one of the upper one below it, that is not the leaf around
    /// it: the keys of the two do not lie apart.
    #[error("there are keys on the wrong side of {0:#034x}")]
    Overlapping(u128),
    /// The scan was wrong in itself.
    #[error(transparent)]
    Entries(#[from] InvalidScanError),
}

impl LeafIndex {
    /// What has to be scanned before this directory can be cut at `token`: the leaf around it; `None` if the token lies
    /// between leaves, or nothing lies around it.
    #[must_use]
    pub fn scan_to_split(&self, token: u128) -> Option<PrefixInterval> {
        let leaf = self.leaf_at(token)?;
        (leaf.interval.first() != token && !leaf.digest.is_empty()).then_some(leaf.interval)
    }

    /// Cuts the directory at `token`: the keys below it stay, those from it on are the result's. `scanned` is everything
    /// the store holds in [`scan_to_split`](Self::scan_to_split), in the order of positions; it is believed over the
    /// leaf's sum.
    ///
    /// # Errors
    /// If the entries cannot be such a scan. Nothing has changed.
    ///
    /// # Panics
    /// If `token` is outside the directory's interval.
    pub fn split_off(&mut self, token: u128, scanned: &[TreeEntry]) -> Result<Self, InvalidScanError> {
        let leaf = self.leaf_at(token).expect("the token lies within");
        let middle = leaf.interval;
        for entry in ValidatedEntries::new(middle, scanned.iter().copied()) {
            entry?;
        }
        let (below, above) = scanned.split_at(scanned.partition_point(|entry| entry.position < token));
        let mut lower: Vec<MerkleLeaf> =
            self.leaves().take_while(|leaf| leaf.interval.last() < middle.first()).collect();
        let mut upper: Vec<MerkleLeaf> =
            empty_leaves(Some(self.interval.first()), middle.first().checked_sub(1)).collect();
        if self.scan_to_split(token).is_some() {
            lower.extend(build_leaves(middle, below.iter().copied())?);
            upper.extend(build_leaves(middle, above.iter().copied())?);
        } else {
            // All of it lies on one side.
            lower.push(MerkleLeaf { interval: middle, digest: Digest::EMPTY });
            upper.push(leaf);
        }
        lower.extend(empty_leaves(middle.last().checked_add(1), Some(self.interval.last())));
        upper.extend(self.leaves().skip_while(|leaf| leaf.interval.first() <= middle.last()));
        let upper = Self::from_changed_leaves(self.interval, &upper);
        *self = Self::from_changed_leaves(self.interval, &lower);
        Ok(upper)
    }

    /// What has to be scanned before this directory, of keys below `token`, can be joined to `upper`, of keys from it on:
    /// the positions of one leaf of one of them; `None` if they are cut alike there, as they are after a split.
    #[must_use]
    pub fn scan_to_join(&self, token: u128, upper: &Self) -> Option<RangeInclusive<u128>> {
        let (lower_last, upper_first) = (self.last_nonempty()?, upper.first_nonempty()?);
        if lower_last.interval == upper_first.interval {
            None
        } else if lower_last.interval.covers(&upper_first.interval) {
            Some(lower_last.interval.first()..=token.checked_sub(1)?)
        } else {
            upper_first.interval.covers(&lower_last.interval).then(|| token..=upper_first.interval.last())
        }
    }

    /// Takes in the directory of the keys from `token` on, this one being that of keys below. `scanned` is everything the
    /// two stores hold in [`scan_to_join`](Self::scan_to_join), in the order of positions.
    ///
    /// # Errors
    /// If the two cannot be joined.
    pub fn join(self, token: u128, upper: &Self, scanned: &[TreeEntry]) -> Result<Self, LeafIndexJoinError> {
        if self.interval != upper.interval {
            return Err(LeafIndexJoinError::Interval(self.interval, upper.interval));
        }
        let (Some(lower_last), Some(upper_first)) = (self.last_nonempty(), upper.first_nonempty()) else {
            return Ok(if self.total.is_empty() { upper.clone() } else { self });
        };
        if lower_last.interval.first() >= token || upper_first.interval.last() < token {
            return Err(LeafIndexJoinError::Overlapping(token));
        }
        let below = |first: u128| self.leaves().take_while(move |leaf| leaf.interval.last() < first);
        let above = |last: u128| upper.leaves().skip_while(move |leaf| leaf.interval.first() <= last);
        let mut leaves: Vec<MerkleLeaf>;
        // The coarser of the two leaves at the border gives way to the other side's, which its keys are added to.
        let coarser = if lower_last.interval.covers(&upper_first.interval) {
            lower_last.interval
        } else {
            upper_first.interval
        };
        if coarser.covers(&lower_last.interval) {
            leaves = below(coarser.first()).collect();
            let seam = leaves.len();
            let finer = if coarser == lower_last.interval { upper } else { &self };
            leaves.extend(finer.leaves_overlapping(coarser));
            if lower_last.interval == upper_first.interval {
                leaves[seam].digest += lower_last.digest;
            } else {
                let range = self.scan_to_join(token, upper).unwrap_or(token..=token);
                let scanned = scanned.iter().copied().filter(|entry| range.contains(&entry.position));
                add_entries(&mut leaves[seam..], coarser, scanned)?;
            }
            leaves.extend(above(coarser.last()));
        } else {
            let (after, before) =
                (lower_last.interval.last().checked_add(1), upper_first.interval.first().checked_sub(1));
            leaves = below(upper_first.interval.first())
                .take_while(|leaf| leaf.interval <= lower_last.interval)
                .collect();
            leaves.extend(empty_leaves(after, before));
            leaves.extend(above(before.unwrap_or_default()));
        }
        Ok(Self::from_changed_leaves(self.interval, &leaves))
    }

    fn first_nonempty(&self) -> Option<MerkleLeaf> {
        self.leaves().find(|leaf| !leaf.digest.is_empty())
    }

    fn last_nonempty(&self) -> Option<MerkleLeaf> {
        self.leaves().filter(|leaf| !leaf.digest.is_empty()).last()
    }

    fn from_changed_leaves(interval: PrefixInterval, leaves: &[MerkleLeaf]) -> Self {
        let leaves: Vec<_> = leaves.iter().map(|leaf| PackedLeaf::new(*leaf, LeafFlags::CHANGED)).collect();
        Self::from_leaves(interval, &leaves)
    }
}

/// Adds each entry to the leaf around it.
fn add_entries(
    leaves: &mut [MerkleLeaf],
    seam: PrefixInterval,
    entries: impl Iterator<Item = TreeEntry>,
) -> Result<(), InvalidScanError> {
    for entry in ValidatedEntries::new(seam, entries) {
        let entry = entry?;
        let after = leaves.partition_point(|leaf| leaf.interval.first() <= entry.position);
        let leaf = after.checked_sub(1).and_then(|index| leaves.get_mut(index));
        leaf.expect("leaves tile the seam").digest.add(entry.entry_hash);
    }
    Ok(())
}

/// Empty leaves that tile all positions from `from` up to `to`; none unless both are there.
fn empty_leaves(from: Option<u128>, to: Option<u128>) -> impl Iterator<Item = MerkleLeaf> {
    let gap = from.zip(to).into_iter();
    gap.flat_map(|(from, to)| PrefixInterval::tile(from, to))
        .map(|interval| MerkleLeaf { interval, digest: Digest::EMPTY })
}
