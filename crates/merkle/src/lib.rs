//! Owns adaptive hash trees, one for each set of keys that members replicate together, and the exchange by which two
//! replicas find what differs; refuses sockets, storage and clocks: the host sends, scans, saves and repairs.
//!
//! A replica keeps a [`MerkleTree`] beside its store. Its [`LeafIndex`] cuts the positions of the tree into slices with at
//! most [`LEAF_KEYS_MAX`] keys each, of which it knows the number and the sum of their [`EntryHash`]s, and no key. Two
//! members compare the roots of all their common trees in one message ([`RootHashes`]); where roots differ, an [`MerkleExchange`]
//! finds the positions:
//!
//! ```
//! use std::collections::{BTreeMap, VecDeque};
//! use chinwag_merkle::{
//!     MerkleAction, Cutoff, EntryHash, TreeEntry, MerkleExchange, MerkleEvent, PrefixInterval, MerkleTree, TreeId, TreeKey, element,
//! };
//!
//! /// A replica: a store ordered by position, and the tree beside it.
//! struct CrashingReplica {
//!     store: BTreeMap<u128, EntryHash>,
//!     tree: MerkleTree,
//! }
//!
//! impl CrashingReplica {
//!     fn write(&mut self, position: u128, record: EntryHash, now: u64) {
//!         let old = self.store.insert(position, record);
//!         if let Some(crowded) = self.tree.apply(position, old, Some(record), now) {
//!             let _exact = self.tree.refine(crowded, &self.scan(crowded)).expect("it is a leaf");
//!         }
//!     }
//!
//!     fn scan(&self, interval: PrefixInterval) -> Vec<TreeEntry> {
//!         let held = self.store.range(interval.first()..=interval.last());
//!         held.map(|(position, element)| TreeEntry { position: *position, element: *element }).collect()
//!     }
//! }
//!
//! // Writes of a past minute, of which one replica missed one, and of this second, of which it will get some yet.
//! let tree_key = TreeKey::new(*b"cluster's secret");
//! let record = |key: u128| element(&tree_key, &key.to_be_bytes(), b"a record");
//! let (minute, now) = (1_800_000_000_000, 1_800_000_060_000);
//! let cut = Cutoff::at(now, 5_000);
//! let mut sides = [(); 2].map(|()| CrashingReplica { store: BTreeMap::new(), tree: MerkleTree::new(PrefixInterval::WHOLE) });
//! for (number, replica) in sides.iter_mut().enumerate() {
//!     replica.tree.settle(cut.previous());
//!     (0..1000).set_filter(|key| *key != 7 || number == 0).for_each(|key| replica.write(key << 100, record(key), minute));
//!     (1000..1010 + 5 * number as u128).for_each(|key| replica.write(key << 100, record(key), now));
//! }
//!
//! let id = TreeId { partition: 0, n: 3 };
//! let [here, there] = sides.each_ref().map(|replica| replica.tree.at(cut).expect("the cut is not forgotten"));
//! let (initiator, first) = MerkleExchange::initiate(id, here, tree_key.id(), 0x5A17, None);
//! let mut exchanges = [initiator, MerkleExchange::respond(id, there, tree_key.id())];
//!
//! let mut due: VecDeque<(usize, MerkleAction)> = first.into_iter().map(|action| (0, action)).collect();
//! let mut found = [Vec::new(), Vec::new()];
//! while let Some((side, action)) = due.pop_front() {
//!     let (to, input) = match action {
//!         MerkleAction::Send(message) => (1 - side, MerkleEvent::Message(message)),
//!         MerkleAction::Scan(interval) => {
//!             let entries = sides[side].tree.entries_at(cut, interval, sides[side].scan(interval));
//!             (side, MerkleEvent::Scanned { interval, entries })
//!         }
//!         MerkleAction::Differences(positions) => {
//!             found[side] = positions;
//!             continue;
//!         }
//!         MerkleAction::SuggestBulk(_) | MerkleAction::Done(_) => continue,
//!     };
//!     due.extend(exchanges[to].handle_event(input)?.into_iter().map(|action| (to, action)));
//! }
//! // Each side knows what it has to send; what is underway is no difference.
//! assert_eq!(found, [vec![7 << 100], vec![]]);
//! # Ok::<(), chinwag_merkle::ExchangeError>(())
//! ```
//!
//! # Why it is as it is
//!
//! **Sums.** An element is a keyed hash of a key and its whole record; a leaf is the sum of its elements modulo 2^128.
//! So a write costs two additions, whatever the tree's size; equal sets have equal sums, however they came to be and
//! however they are cut; and clients, who may choose keys but do not know the cluster's key, cannot make sums agree.
//!
//! **Slices.** Leaves are bit prefixes of the whole position space and adapt to where keys lie: a crowded one asks to be
//! scanned and is cut ([`MerkleTree::refine`]), two small ones join by themselves. Any two directories can be compared, since
//! their slices nest or do not touch, and a directory can be [cut](LeafIndex::split_off) and
//! [joined](LeafIndex::join) at any position. A clone shares its leaves until they change: a snapshot costs next to
//! nothing.
//!
//! **Exchanges.** Most of what an exchange could say has been said by the first few hundred hashes. They are short, 15
//! bits mostly, and salted anew each time: a difference is missed about once in 20,000 times, the roots, of 64 bits,
//! still differ, and the next exchange finds it. Where many cells differ they are cut finer before they are listed, key
//! by key. Each side ends up knowing which of its own positions the other does not hold alike, and no position
//! travels. No leaf is read twice.
//!
//! **Writes on their way.** Comparing what is there now would show every write that one of the two has yet to get. So
//! both look back to a [`Cutoff`], some seconds ago, of which each tree remembers what its keys held: also the versions
//! that arrived after the ones that replace them ([`MerkleTree::record_superseded`]).
//!
//! **Crashes.** Sums live in memory. A [`TreeCheckpoint`] saves those that changed, now and then; meanwhile the first write
//! to a leaf carries a [mark](MerkleTree::mark) in its batch. After a crash only marked leaves are
//! [in doubt](MerkleTree::next_dirty_leaf) and scanned. What drifts from the store all the same any scan sets right ([`MerkleTree::refine`]).
//!
//! # What holds
//!
//! - Only equal roots prove replicas equal ([`MerkleDiffResult::roots_equal`]); an exchange that finds nothing may have missed something.
//! - What an exchange reports was found to differ, but for a key in some ten thousand that shares its short hash with one
//!   that does. Repairing it costs a read, since records that are alike merge to what they are.
//! - Nothing that arrives panics, and nothing lost, repeated or garbled makes an exchange report a result.
//! - What hostile messages can make a side read, hold and send is bounded; so is what keys with colliding positions can.

mod cutoff;
mod digest;
mod entries;
mod exchange;
mod interval;
mod leaf_index;
mod roots;
mod tree;
mod wire;

pub use cutoff::{CUTOFF_PERIOD_MS, Cutoff, round_down_to_cutoff};
pub use digest::{Digest, EntryHash, SCHEME, TreeKey, TreeKeyId, entry_hash, salted_hash};
pub use entries::{InvalidScanError, LEAF_KEYS_MAX, MerkleLeaf, TreeEntry};
pub use exchange::{
    DIFFERENCES_MAX, ExchangeError, MerkleAction, MerkleDiffResult, MerkleDiffStats, MerkleEvent,
    MerkleExchange, MerkleMessage, ReplicaSide, SCANS_AHEAD_MAX,
};
pub use interval::PrefixInterval;
pub use leaf_index::{LeafIndex, LeafIndexJoinError, RefineError, RefineOutcome};
pub use roots::{ROOTS_MAX, RootHashes, TreeId, TreeMismatchError};
pub use tree::{MerkleTree, TreeCheckpoint, TreeSnapshot};
pub use wire::{MESSAGE_BYTES_MAX, MerkleDecodeError};
