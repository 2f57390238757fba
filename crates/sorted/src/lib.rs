//! An ordered map and set that compile to little code.
//!
//! What is to be the same in every run of a simulation cannot go through a hash map, so chinwag has some two hundred kinds of
//! ordered maps. The standard library's B-tree is compiled anew for each, with a sort for each `collect`, and that was over a third of
//! the code of our crates. [`SortedMap`] and [`SortedSet`] are sorted vectors, cut into chunks so that an insertion moves a few KiB at
//! most. Their methods do what those of `BTreeMap` and `BTreeSet` do, and they are compared, printed and serialized alike.
//! A chunk keeps its memory until its last entry is gone.
//!
//! ```
//! use chinwag_sorted::SortedMap;
//!
//! let mut votes = SortedMap::from([("b", 1), ("c", 1)]);
//! *votes.entry("a").or_default() += 2;
//! assert!(votes.range(.."c").eq([(&"a", &2), (&"b", &1)]));
//! ```

mod entry;
mod iter;
mod map;
mod serialized;
mod set;
#[cfg(test)]
mod tests;

pub use entry::Entry;
pub use iter::{IntoIter, Iter, Keys, Range};
pub use map::SortedMap;
pub use set::SortedSet;
