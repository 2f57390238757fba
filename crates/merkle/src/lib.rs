//! Merkle anti-entropy: one adaptive Merkle tree per replica group, and the exchange in which two replicas
//! find the keys that differ. See Merkle, "A Digital Signature Based on a Conventional Encryption Function"
//! (1987), and section 4.7 of DeCandia et al., "Dynamo: Amazon's Highly Available Key-value Store" (2007).
//!
//! The crate does no I/O and reads no clocks. Its driver sends messages, scans the store, saves checkpoints
//! and repairs keys.
//!
//! A replica keeps a [`MerkleTree`] alongside its store. The tree's [`LeafIndex`] divides its range of ring
//! positions into leaves of at most [`LEAF_KEYS_MAX`] keys. A leaf holds no keys, only their count and the
//! sum of their [`EntryHash`]s. Two nodes compare the roots of all their shared trees in one message
//! ([`RootHashes`]). Where the roots differ, an [`MerkleExchange`] finds the differing positions:
//!
//! ```
//! use std::collections::{BTreeMap, VecDeque};
//! use chinwag_merkle::{
//!     MerkleAction, Cutoff, EntryHash, TreeEntry, MerkleExchange, MerkleEvent, PrefixInterval, MerkleTree, ReplicaGroup, TreeKey, element,
//! };
//!
//! /// A replica: a store ordered by position, and its Merkle tree.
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
//! // One replica missed one of last minute's writes. Some of this second's writes are still in flight.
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
//! let id = ReplicaGroup { partition: 0, n: 3 };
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
//! // Each side knows which keys to send. Writes in flight are not reported as differences.
//! assert_eq!(found, [vec![7 << 100], vec![]]);
//! # Ok::<(), chinwag_merkle::ExchangeError>(())
//! ```
//!
//! # Design
//!
//! **Digests.** An entry hash is a keyed hash of a key and its whole record, and a leaf's digest is the sum
//! of its entry hashes modulo 2^128. A write therefore costs two additions, whatever the size of the tree.
//! Equal sets have equal digests, regardless of write order and leaf boundaries. Clients can choose keys, but
//! do not know the cluster's tree key, so they cannot make digests collide.
//!
//! **Leaves.** Leaves are bit prefixes of the position space, and adapt to the distribution of keys. An
//! overfull leaf requests a scan and is split ([`MerkleTree::refine`]); two small sibling leaves are joined
//! automatically. Any two leaf indexes can be compared, because their intervals either nest or are disjoint.
//! A leaf index can be [split](LeafIndex::split_off) and [joined](LeafIndex::join) at any position. Clones
//! share leaves copy-on-write, so snapshots are cheap.
//!
//! **Exchanges.** The first few hundred hashes do most of the work of locating differences. Hashes on the
//! wire are short, mostly 15 bits, and are salted afresh for each exchange. A difference is missed about once
//! in 20,000 times; the 64-bit roots then still differ, and the next exchange finds it. If many cells
//! (subranges of the tree) differ, they are subdivided before their keys are listed. Each side learns which
//! of its own positions are missing or different on the peer, without sending any key's position. No leaf is
//! scanned twice.
//!
//! **Writes in flight.** Comparing the current state would report every write that has not yet reached one of
//! the replicas. Both sides therefore compare their state as of a [`Cutoff`] some seconds in the past. Each
//! tree retains the recent versions of its keys for this purpose, including versions that were already
//! superseded on arrival ([`MerkleTree::record_superseded`]).
//!
//! **Crashes.** Digests are kept in memory, and a periodic [`TreeCheckpoint`] saves those that changed.
//! Between checkpoints, the first write to a leaf carries a [dirty mark](MerkleTree::mark) in its batch.
//! After a crash, only marked leaves are [dirty](MerkleTree::next_dirty_leaf) and must be scanned. If a
//! digest drifts from the store anyway, a scan of the leaf corrects it ([`MerkleTree::refine`]).
//!
//! # Guarantees
//!
//! - Only equal roots prove that replicas are equal ([`MerkleDiffResult::roots_equal`]). An exchange that
//!   finds no differences may have missed some.
//! - Reported positions really differ, except for about one key in ten thousand that shares its short hash
//!   with a differing key. Such a false positive costs only a read, because merging equal records changes
//!   nothing.
//! - No incoming message causes a panic, and a lost, duplicated or malformed message never makes an exchange
//!   report a result.
//! - The reads, memory and traffic that hostile messages or keys with colliding positions can cause are
//!   bounded.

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
pub use roots::{ROOTS_MAX, ReplicaGroup, RootHashes, TreeMismatchError};
pub use tree::{MerkleTree, TreeCheckpoint, TreeSnapshot};
pub use wire::{MESSAGE_BYTES_MAX, MerkleDecodeError};
