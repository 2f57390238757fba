//! Tests of Merkle tree checkpoints, the scrubber and cutoffs. After any power loss, startup scans only the
//! leaves written since the last checkpoint, and every digest is correct.

use super::*;
use crate::engine::{ColumnFamily, FaultyDisk};
use chinwag_merkle::PrefixInterval;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

const CRASHES: u64 = if cfg!(feature = "long") { 1000 } else { 30 };
const KEYS: u64 = 250;

fn one_partition() -> StoreOptions {
    StoreOptions { partitions: 1, ..options() }
}

fn open(disk: &FaultyDisk) -> Store {
    Store::open(disk.engine(), &one_partition()).unwrap()
}

fn spread_key(index: u64) -> StoreKey {
    StoreKey::new(BucketId::DEFAULT, u128::from(index) << 120, index.to_string())
}

fn populated_store(disk: &FaultyDisk) -> Store {
    let store = open(disk);
    for index in 0..KEYS {
        put(&store, &spread_key(index), None, "v");
    }
    while store.split_leaves().unwrap() {}
    store
}

/// Rebuilds the dirty leaves, and returns their number.
fn count_rebuilt_leaves(store: &Store) -> usize {
    let mut leaves = 0;
    while store.lock().forest.next_dirty_leaf().is_some() {
        store.rebuild_dirty_leaves(1).unwrap();
        leaves += 1;
        assert!(leaves < 1000, "{:?}", store.lock().forest.next_dirty_leaf());
    }
    leaves
}

fn leaves(store: &Store) -> usize {
    store.with_leaf_index(group(0), |leaf_index| leaf_index.leaves().count()).unwrap()
}

#[test]
fn digests_are_correct_after_random_crashes() {
    let mut scanned = 0;
    let mut all = 0;
    for seed in 0..CRASHES {
        let mut rng = StdRng::seed_from_u64(seed);
        let disk = FaultyDisk::default();
        let store = populated_store(&disk);
        for _ in 0..rng.random_range(0..40) {
            let key = spread_key(rng.random_range(0..KEYS + 20));
            match rng.random_range(0..12) {
                0 => store.checkpoint().unwrap(),
                1 => drop(disk.sync()),
                2..=4 => {
                    let seen = store.get(&key).unwrap().unwrap_or_default().context().clone();
                    store.put(&key, &seen, Content::Tombstone, NOW_MS).unwrap();
                    store.record_peer_clock(
                        group(0),
                        NodeGeneration { node: 2, directory: 1, generation: 1 },
                        &store.clock(group(0)),
                    );
                    store
                        .purge(
                            group(0),
                            &[NodeGeneration { node: 2, directory: 1, generation: 1 }],
                            NOW_MS,
                            |_| true,
                        )
                        .unwrap();
                }
                _ => drop(put(&store, &key, None, "w")),
            }
        }
        let after = disk.after_power_loss(rng.random_range(0..=disk.unsynced_batches()));
        drop(store);
        let store = open(&after);
        scanned += count_rebuilt_leaves(&store);
        all += leaves(&store);
        assert_eq!(store.mismatched_groups().unwrap(), [], "seed {seed}");
        // A rebuilt leaf stays marked as dirty until the next checkpoint, so a second crash changes nothing.
        let again = open(&after);
        count_rebuilt_leaves(&again);
        assert_eq!(again.mismatched_groups().unwrap(), [], "seed {seed}, again");
    }
    println!("{scanned} of {all} leaves were scanned");
    assert!(scanned < all, "not everything was");
}

#[test]
fn key_that_is_deleted_before_the_scan_after_a_crash_is_purged() {
    let disk = FaultyDisk::default();
    let store = open(&disk);
    let replicated = foreign_state(9, 1, "v");
    store.merge(&key("k"), &replicated).unwrap();
    let after = disk.after_power_loss(disk.unsynced_batches());
    drop(store);
    let store = open(&after);
    assert_eq!((stored(&store, &key("k")), store.clock(group(0))), (vec![value("v")], DotSet::EMPTY));
    store.put(&key("k"), replicated.context(), Content::Tombstone, NOW_MS).unwrap();
    rebuild_all_leaves(&store);
    assert_eq!(store.purge(group(0), &[], NOW_MS, |_| true).unwrap().keys, 1);
}

#[test]
fn a_clean_stop_leaves_nothing_to_scan() {
    let disk = FaultyDisk::default();
    let store = populated_store(&disk);
    store.close().unwrap();
    let store = open(&disk);
    assert_eq!((count_rebuilt_leaves(&store), store.len()), (0, KEYS));
    put(&store, &spread_key(3), None, "w");
    drop(store);
    let store = open(&disk);
    assert!(
        store.exchange_snapshot(group(0), Cutoff::NONE).is_none(),
        "a tree is compared with nobody's before it is sure"
    );
    assert_eq!(count_rebuilt_leaves(&store), 1, "the leaf that was written to");
    assert!(store.exchange_snapshot(group(0), Cutoff::NONE).is_some());
    assert_eq!(store.mismatched_groups().unwrap(), []);
}

#[test]
fn clock_is_not_reported_as_recovered_while_it_lacks_a_stored_version() {
    let disk = FaultyDisk::default();
    let incoming = foreign_state(9, 1, "v");
    drop(open(&disk).merge(&spread_key(0), &incoming).unwrap());
    let store = open(&disk);
    assert_eq!((store.clock(group(0)), store.recovered_clock(group(0))), (DotSet::EMPTY, None));
    count_rebuilt_leaves(&store);
    assert_eq!(store.recovered_clock(group(0)).as_ref(), Some(incoming.context()));
}

#[test]
fn unreadable_digests_are_rebuilt() {
    let disk = FaultyDisk::default();
    let store = populated_store(&disk);
    let leaves = leaves(&store);
    store.close().unwrap();
    let engine = disk.engine();
    let (raw_key, record) = engine.scan(ColumnFamily::LeafDigests, b"", None, 1).unwrap().remove(0);
    let mut corrupt = record.to_vec();
    corrupt[5] ^= 1;
    let mut batch = WriteBatch::default();
    batch.put(ColumnFamily::LeafDigests, raw_key, corrupt);
    drop(engine.commit(batch));
    assert!(disk.sync());
    let store = open(&disk);
    let scanned = count_rebuilt_leaves(&store);
    assert!(0 < scanned && scanned < leaves, "{scanned} of {leaves}");
    assert_eq!((store.mismatched_groups().unwrap(), store.len()), (vec![], KEYS));

    drop(store);
    let other_key = StoreOptions { tree_key: TreeKey::new([9; 16]), ..one_partition() };
    let store = Store::open(disk.engine(), &other_key).unwrap();
    assert!(count_rebuilt_leaves(&store) > 0, "hashed with another key");
    assert_eq!((store.mismatched_groups().unwrap(), store.len()), (vec![], KEYS));
}

#[test]
fn scrubber_rebuilds_a_mismatched_leaf() {
    let disk = FaultyDisk::default();
    let store = populated_store(&disk);
    let leaves = leaves(&store);
    let stats = store.scrub(leaves).unwrap();
    assert_eq!((stats.leaves, stats.keys, stats.mismatched, stats.passes), (leaves as u64, KEYS, 0, 1));
    let leaf_index_of = |store: &Store| store.with_leaf_index(group(0), LeafIndex::clone).unwrap();
    let before = leaf_index_of(&store);
    let entry = store.entries(group(0), PrefixInterval::WHOLE, Cutoff::NONE).unwrap()[0];
    store.lock().forest.apply(&spread_key(0), Some(entry.entry_hash), None, 0);
    assert_ne!(leaf_index_of(&store).total(), before.total());
    let stats = store.scrub(leaves).unwrap();
    assert_eq!((stats.mismatched, stats.passes), (1, 2));
    assert_eq!(leaf_index_of(&store).total(), before.total());
}

#[test]
fn versions_after_the_cutoff_are_in_neither_digest_nor_clock() {
    const SECOND: u64 = 1000;
    let [store, other] = [1, 2].map(other_store);
    for (store, ahead) in [(&store, 0), (&other, 300)] {
        store.advance_time(NOW_MS + ahead);
    }
    let old = store.put(&key("k"), None, value("old"), NOW_MS - 60 * SECOND).unwrap();
    other.merge(&key("k"), &old.state).unwrap();
    let new = store.put(&key("k"), old.state.context(), value("new"), NOW_MS).unwrap();
    let newest = store.put(&key("l"), None, value("newest"), NOW_MS).unwrap();
    let at = |store: &Store, cutoff| store.root(group(0), cutoff).unwrap();
    let cutoff = Cutoff::at(NOW_MS, 5 * SECOND);
    assert_ne!(at(&store, Cutoff::NONE), at(&other, Cutoff::NONE));
    assert_eq!(at(&store, cutoff), at(&other, cutoff), "what is on its way is no difference");
    assert!(!at(&store, cutoff).1.contains(new.dot));

    // The opposite order: the old version arrives after the new one has superseded it.
    let third = other_store(3);
    third.advance_time(NOW_MS);
    third.merge(&key("l"), &newest.state).unwrap();
    third.merge(&key("k"), &new.state).unwrap();
    third.merge(&key("k"), &old.state).unwrap();
    assert_eq!(at(&third, Cutoff::NONE).0, at(&store, Cutoff::NONE).0);

    // Once a version is older than the cutoff, it counts.
    other.merge(&key("k"), &new.state).unwrap();
    other.merge(&key("l"), &newest.state).unwrap();
    let later = NOW_MS + 60 * SECOND;
    for store in [&store, &other, &third] {
        store.advance_time(later);
    }
    let cutoff = Cutoff::at(later, 5 * SECOND);
    assert_eq!(at(&store, cutoff), at(&other, cutoff));
    assert!(at(&store, cutoff).1.contains(new.dot));
    assert_eq!(store.root(group(0), Cutoff::at(NOW_MS, 5 * SECOND)), None, "too long ago");
}

#[test]
fn dots_hidden_by_a_late_version_are_excluded_from_the_clock_at_the_cutoff() {
    const SECOND: u64 = 1000;
    let [store, other, third] = [1, 2, 3].map(other_store);
    for store in [&store, &other, &third] {
        store.advance_time(NOW_MS);
    }
    // Three concurrent versions. The second one arrives at `store` after the third was written there.
    let put =
        |store: &Store, text, ago| store.put(&key("k"), None, value(text), NOW_MS - ago * SECOND).unwrap();
    let first = put(&store, "first", 14);
    let second = put(&other, "second", 12);
    put(&store, "third", 5);
    store.merge(&key("k"), &second.state).unwrap();
    third.merge(&key("k"), &second.state).unwrap();

    let cutoff = Cutoff::at(NOW_MS, 7 * SECOND);
    let at = |store: &Store| store.root(group(0), cutoff).unwrap();
    assert_eq!(at(&store).0, at(&third).0, "equal, as neither shows more than the second");
    assert!(!at(&store).1.contains(first.dot), "the other has not seen it");
    merge_peer_clock(&third, group(0), &at(&store).1);
    let snapshot = third.exchange_snapshot(group(0), Cutoff::NONE).unwrap();
    let seen = store.lock().merge(&key("k"), &second.state, &snapshot.clock).unwrap();
    assert_eq!(contents(&seen.state).len(), 3, "nothing was overwritten");
}
