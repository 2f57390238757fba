//! Merkle anti-entropy: one adaptive Merkle tree per replica group, and the exchange in which two replicas
//! find the keys that differ. See Merkle, "A Digital Signature Based on a Conventional Encryption Function"
//! (1987), and section 4.7 of DeCandia et al., "Dynamo: Amazon's Highly Available Key-value Store" (2007).
//!
//! The crate does no I/O and reads no clocks. Its caller, the *driver*, sends messages, scans the store,
//! saves checkpoints and repairs keys.
//!
//! A key's *position* is its 128-bit place on the ring. A replica keeps a [`MerkleTree`] alongside its store.
//! The tree's [`LeafIndex`] divides its range of positions into leaves of at most [`LEAF_KEYS_MAX`] keys. A
//! leaf holds no keys, only a [`Digest`]: their count and the sum of their [`EntryHash`]es. To learn which
//! keys a leaf has, the crate asks the driver to *scan* that range of the store.
//!
//! Two nodes compare the roots of all their shared trees in one message ([`RootHashes`]). Where the roots
//! differ, a [`MerkleExchange`] finds the differing positions:
//!
//! ```
//! use std::collections::{BTreeMap, VecDeque};
//! use chinwag_merkle::{
//!     Cutoff, EntryHash, MerkleAction, MerkleEvent, MerkleExchange, MerkleTree, PrefixInterval,
//!     ReplicaGroup, TreeEntry, TreeKey, entry_hash,
//! };
//!
//! /// A replica: a store ordered by position, and its Merkle tree.
//! struct Replica {
//!     store: BTreeMap<u128, EntryHash>,
//!     tree: MerkleTree,
//! }
//!
//! impl Replica {
//!     fn write(&mut self, position: u128, record: EntryHash, now_ms: u64) {
//!         let old = self.store.insert(position, record);
//!         if let Some(overfull) = self.tree.apply(position, old, Some(record), now_ms) {
//!             let _outcome = self.tree.refine(overfull, &self.scan(overfull)).expect("it is a leaf");
//!         }
//!     }
//!
//!     fn scan(&self, interval: PrefixInterval) -> Vec<TreeEntry> {
//!         let stored = self.store.range(interval.first()..=interval.last());
//!         stored.map(|(&position, &entry_hash)| TreeEntry { position, entry_hash }).collect()
//!     }
//! }
//!
//! // One replica missed one of last minute's writes. Some of this second's writes are still in flight.
//! let tree_key = TreeKey::new(*b"cluster's secret");
//! let record = |key: u128| entry_hash(&tree_key, &key.to_be_bytes(), b"a record");
//! let minute_ago_ms: u64 = 1_800_000_000_000;
//! let now_ms = minute_ago_ms + 60_000;
//! let cutoff = Cutoff::at(now_ms, 5_000);
//! let mut sides =
//!     [(); 2].map(|()| Replica { store: BTreeMap::new(), tree: MerkleTree::new(PrefixInterval::WHOLE) });
//! for (number, replica) in sides.iter_mut().enumerate() {
//!     replica.tree.set_horizon(cutoff.previous());
//!     for key in (0..1000_u128).filter(|key| *key != 7 || number == 0) {
//!         replica.write(key << 100, record(key), minute_ago_ms);
//!     }
//!     (1000..1010 + 5 * number as u128).for_each(|key| replica.write(key << 100, record(key), now_ms));
//! }
//!
//! let id = ReplicaGroup { partition: 0, class: 3 };
//! let [here, there] =
//!     sides.each_ref().map(|replica| replica.tree.snapshot_at(cutoff).expect("the horizon is older"));
//! let (initiator, first) = MerkleExchange::initiate(id, here, tree_key.id(), 0x5A17, None);
//! let mut exchanges = [initiator, MerkleExchange::respond(id, there, tree_key.id())];
//!
//! let mut due: VecDeque<(usize, MerkleAction)> = first.into_iter().map(|action| (0, action)).collect();
//! let mut found = [Vec::new(), Vec::new()];
//! while let Some((side, action)) = due.pop_front() {
//!     let (to, input) = match action {
//!         MerkleAction::Send(message) => (1 - side, MerkleEvent::Message(message)),
//!         MerkleAction::Scan(interval) => {
//!             let entries = sides[side].tree.entries_at(cutoff, interval, sides[side].scan(interval));
//!             (side, MerkleEvent::Scanned { interval, entries })
//!         }
//!         MerkleAction::Differences(positions) => {
//!             found[side] = positions;
//!             continue;
//!         }
//!         MerkleAction::Done(_) => continue,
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
//! Equal sets have equal digests, regardless of write order and leaf boundaries. The hash function's key is a
//! secret of the cluster ([`TreeKey`]), so clients cannot choose records whose digests collide.
//!
//! **Leaves.** A leaf covers all positions that share a bit prefix, and the prefix lengths adapt to the
//! distribution of keys. A leaf with too many keys is scanned and split ([`MerkleTree::refine`]); two small
//! sibling leaves are joined automatically. Two replicas may therefore have different leaves. They can still
//! be compared, because any two prefix ranges either nest or are disjoint. A leaf index can be
//! [split](LeafIndex::split_off) and [joined](LeafIndex::join) at any position. Clones share leaves
//! copy-on-write, so snapshots are cheap.
//!
//! **Exchanges.** One replica, the *initiator*, sends the hash of its root. If that differs from the root of
//! the other replica, the *responder*, the responder divides the tree into a few hundred ranges and sends a
//! hash of each, which rules out most of the tree in one message. The ranges that differ are subdivided until
//! they are small enough to list one hash per key. Each side thus learns which of its own positions are
//! missing or different on the peer, although no key's position is sent. No leaf is scanned twice.
//!
//! Hashes on the wire are short, mostly 15 bits, so a collision hides a difference about once in 20,000
//! times. The replicas' 64-bit root hashes then still differ, which causes another exchange. That exchange
//! hashes with a new salt, and finds the difference.
//!
//! **Writes in flight.** Comparing the current state would report every write that has not yet reached one of
//! the replicas. Both sides therefore compare their state as of a [`Cutoff`] some seconds in the past. To
//! reconstruct that earlier state, each tree retains the hashes of recent versions of its keys. A tree also
//! retains a version that arrived after a newer one, because the other replica may have received the two in
//! order ([`MerkleTree::record_superseded`]).
//!
//! **Crashes.** Digests are kept in memory, and a periodic [`TreeCheckpoint`] saves those that changed. The
//! first write to a leaf after a checkpoint also stores a [dirty mark](MerkleTree::mark), in the same atomic
//! batch. The mark says that the leaf's saved digest is out of date. After a crash, only the marked leaves
//! are [dirty](MerkleTree::next_dirty_leaf) and must be scanned. If a digest comes to disagree with the store
//! for any other reason, a scan of the leaf corrects it ([`MerkleTree::refine`]).
//!
//! # Guarantees
//!
//! - Only equal roots prove that replicas are equal ([`MerkleDiffResult::roots_equal`]). An exchange that
//!   finds no differences may have missed some.
//! - Reported positions really differ, except for about one key in ten thousand that is equal on both
//!   replicas, but has the same truncated hash as a differing key. Such a false positive costs only a read,
//!   because merging equal records changes nothing.
//! - No incoming message causes a panic, and a lost, duplicated or malformed message never makes an exchange
//!   report a result.
//! - Neither hostile messages nor keys with colliding positions can cause unbounded reads, memory use or
//!   traffic.
//!
//! This crate is internal to chinwag, and has no stable API.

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
    MerkleExchange, MerkleMessage, SCANS_AHEAD_MAX,
};
pub use interval::PrefixInterval;
pub use leaf_index::{LeafIndex, LeafIndexJoinError, RefineError, RefineOutcome};
pub use roots::{ROOTS_MAX, ReplicaGroup, ReplicationClass, RootHashes, TreeMismatchError};
pub use tree::{MerkleTree, TreeCheckpoint, TreeSnapshot};
pub use wire::{MESSAGE_BYTES_MAX, MerkleDecodeError};
