//! Tests of the store's guarantees, on every engine where the engine matters, and their shared helpers.

mod buckets;
mod checkpoint;
mod copies;
mod corruption;
mod crashes;
mod deletes;
mod hints;
mod identity;
mod large_values;
mod listing;
mod lww;
mod merkle_forest;
mod oracle;
mod ownership;
mod pages;
mod retries;
mod sessions;
mod sizes;
#[cfg(feature = "long")]
mod sstable_corruption;
mod time_index;
mod tombstone_gc;
mod typed;
mod unsynced_writes;
mod wal_corruption;

use std::assert_matches;

use super::*;
use crate::engine::{DiskEngine, DiskOptions, MemoryEngine};
use crate::key::BucketId;
use crate::version::{Content, StoredSibling};
use chinwag_merkle::{Cutoff, LeafIndex, PrefixInterval, TreeEntry, TreeKey};
use chinwag_safety::SafetyRule;
use std::cell::RefCell;
use tempfile::TempDir;

/// A data directory, on disk or in memory, that outlives the stores opened on it.
enum TestDirectory {
    Memory(RefCell<Arc<MemoryEngine>>),
    Disk(TempDir),
}

impl TestDirectory {
    fn memory() -> Self {
        Self::Memory(RefCell::default())
    }

    fn both() -> [Self; 2] {
        [Self::memory(), Self::Disk(TempDir::new().unwrap())]
    }

    /// Opens an engine on the directory. The previous store must no longer be in use.
    fn engine(&self) -> Arc<dyn Engine> {
        match self {
            Self::Memory(engine) => {
                let reopened = Arc::new(engine.borrow().reopen());
                engine.replace(Arc::clone(&reopened));
                reopened
            }
            Self::Disk(directory) => {
                Arc::new(DiskEngine::open(directory.path(), DiskOptions::default()).unwrap())
            }
        }
    }

    fn store(&self) -> Store {
        let store = Store::open(self.engine(), &options()).unwrap();
        rebuild_all_leaves(&store);
        store
    }
}

fn options() -> StoreOptions {
    StoreOptions { partitions: 4, ..StoreOptions::new(TreeKey::new([3; 16]), 42, 1000) }
}

fn memory_store() -> Store {
    TestDirectory::memory().store()
}

/// The store of another node.
fn other_store(seed: u64) -> Store {
    Store::open(Arc::new(MemoryEngine::new()), &StoreOptions { seed, ..options() }).unwrap()
}

/// Rebuilds all dirty Merkle leaves.
fn rebuild_all_leaves(store: &Store) {
    assert!(!store.rebuild_dirty_leaves(usize::MAX).unwrap());
}

/// Runs the scrubber over every record, as a running node does continually.
fn scrub_all(store: &Store) {
    rebuild_all_leaves(store);
    while store.scrub_stats().keys_in_pass.is_some() {
        store.scrub(1).unwrap();
    }
    while store.scrub(1).unwrap().keys_in_pass.is_some() {}
}

impl Store {
    /// Runs a whole [`EntryScan`].
    fn entries(
        &self,
        group: ReplicaGroup,
        interval: PrefixInterval,
        cutoff: Cutoff,
    ) -> Result<Vec<TreeEntry>, ReadError> {
        let mut scan = self.scan_entries(group, interval, cutoff);
        std::iter::repeat_with(|| scan.step(self)).find_map(Result::transpose).unwrap()
    }
}

/// A key in the first of the four partitions.
fn key(name: &'static str) -> StoreKey {
    StoreKey::new(BucketId::DEFAULT, 7, name)
}

/// The replica group of `partition` with the default replication factor.
const fn group(partition: u16) -> ReplicaGroup {
    ReplicaGroup { partition, class: 3 }
}

/// An arbitrary wall time, in milliseconds since 1970.
const NOW_MS: u64 = 1_700_000_000_000;

fn value(text: &'static str) -> Content {
    Content::Value(Bytes::from_static(text.as_bytes()))
}

fn put<'a>(
    store: &Store,
    key: &StoreKey,
    seen: impl Into<Option<&'a DotSet>>,
    text: &'static str,
) -> StorePutResult {
    store.put(key, seen, value(text), NOW_MS).unwrap()
}

/// Merges a peer's replica clock into `store`, as a complete exchange would.
fn merge_peer_clock(store: &Store, group: ReplicaGroup, clock: &DotSet) {
    store.lock().merge_clock(group, clock, Cutoff::NONE).wait().unwrap();
}

impl Store {
    /// Calls `read` with the leaf index of a group's Merkle tree.
    fn with_leaf_index<T>(&self, group: ReplicaGroup, read: impl FnOnce(&LeafIndex) -> T) -> Option<T> {
        self.lock().forest.with_tree(group, |tree| read(tree.leaf_index()))
    }
}

fn contents(state: &KeyState) -> Vec<Content> {
    state.siblings().iter().map(|sibling| sibling.content.clone()).collect()
}

fn stored(store: &Store, key: &StoreKey) -> Vec<Content> {
    store.get(key).unwrap().map_or_else(Vec::new, |state| contents(&state))
}

#[test]
fn put_is_visible_and_survives_restart() {
    for data_dir in TestDirectory::both() {
        let store = data_dir.store();
        assert_eq!(store.get(&key("k")).unwrap(), None);
        let first = put(&store, &key("k"), None, "1");
        assert_eq!(store.get(&key("k")).unwrap(), Some(first.state.clone()), "before it is durable");
        let second = put(&store, &key("k"), first.state.context(), "2");
        assert_eq!(contents(&second.state), [value("2")]);
        let deleted = store.put(&key("l"), None, Content::Tombstone, NOW_MS).unwrap();
        for commit in [first.commit, second.commit, deleted.commit] {
            commit.wait().unwrap();
        }
        store.close().unwrap();
        drop(store);
        let store = data_dir.store();
        assert_eq!(store.get(&key("k")).unwrap(), Some(second.state));
        assert_eq!(stored(&store, &key("l")), [Content::Tombstone], "a delete is a version");
        assert_eq!(store.len(), 2);
    }
}

#[test]
fn writes_need_not_wait_for_the_disk() {
    for data_dir in TestDirectory::both() {
        let store = data_dir.store();
        let mut seen = DotSet::EMPTY;
        let mut last = None;
        for round in 1..=500 {
            let written = store.put(&key("k"), &seen, Content::Tombstone, NOW_MS).unwrap();
            assert_eq!(written.dot.seq, round, "dots are dense");
            assert_eq!(written.state.siblings().len(), 1, "each write saw the one before");
            seen = written.state.context().clone();
            last = Some(written.commit);
        }
        last.unwrap().wait().unwrap();
        drop(store);
        assert_eq!(data_dir.store().get(&key("k")).unwrap().unwrap().context(), &seen);
    }
}

#[test]
fn put_returns_only_the_clients_context_and_the_new_dot() {
    let store = memory_store();
    let first = put(&store, &key("k"), None, "1");
    let second = put(&store, &key("k"), None, "2");
    assert_eq!(second.context.dots, [second.dot].into_iter().collect());
    assert!(!second.context.dots.contains(first.dot), "the client never saw it");
    assert!(second.state.context().contains(first.dot));
    let third = put(&store, &key("k"), &second.context.dots, "3");
    assert_eq!(contents(&third.state), [value("1"), value("3")]);
    assert_eq!(third.context.dots, [second.dot, third.dot].into_iter().collect());
}

#[test]
fn dots_are_dense_per_partition() {
    let store = memory_store();
    let far = StoreKey::new(BucketId::DEFAULT, u128::MAX, "far");
    let seqs =
        [key("a"), far.clone(), key("b"), far, key("a")].map(|key| put(&store, &key, None, "x").dot.seq);
    assert_eq!(seqs, [1, 1, 2, 2, 3]);
    let actor = store.identity().actor;
    assert_eq!(store.clock(group(0)).vector().collect::<Vec<_>>(), [(actor, 3)]);
    assert_eq!(store.clock(group(3)).vector().collect::<Vec<_>>(), [(actor, 2)]);
    assert_eq!((store.clock(group(1)), store.clock(group(99))), (DotSet::EMPTY, DotSet::EMPTY));
}

#[test]
fn merge_adds_only_sibling_dots_to_the_replica_clock() {
    let store = memory_store();
    let other = other_store(1);
    let overwritten = put(&other, &key("k"), None, "1");
    let current = put(&other, &key("k"), overwritten.state.context(), "2");
    let merged = store.merge(&key("k"), &current.state).unwrap();
    assert_eq!(merged.change, KeyStateChange::Versions);
    assert_eq!(merged.state, current.state);
    assert_eq!(
        store.clock(group(0)),
        [current.dot].into_iter().collect(),
        "the overwritten one never came here"
    );
    assert_eq!(store.merge(&key("k"), &current.state).unwrap().change, KeyStateChange::None);
    assert_eq!(store.merge(&key("k"), &overwritten.state).unwrap().change, KeyStateChange::None);

    merge_peer_clock(&store, group(0), &other.clock(group(0)));
    assert_eq!(store.clock(group(0)), other.clock(group(0)));
}

#[test]
fn clocks_survive_a_restart() {
    for data_dir in TestDirectory::both() {
        let store = data_dir.store();
        put(&store, &key("k"), None, "1").commit.wait().unwrap();
        let elsewhere: DotSet = [Dot::new(Actor(9), 5)].into_iter().collect();
        merge_peer_clock(&store, group(0), &elsewhere);
        merge_peer_clock(&store, group(2), &elsewhere);
        let clocks = [store.clock(group(0)), store.clock(group(2))];
        drop(store);
        let store = data_dir.store();
        assert_eq!([store.clock(group(0)), store.clock(group(2))], clocks);
    }
}

#[test]
fn merge_without_change_still_waits_for_earlier_writes() {
    let store = memory_store();
    let written = put(&store, &key("k"), None, "1");
    let merged = store.merge(&key("k"), &written.state).unwrap();
    merged.commit.wait().unwrap();
    assert_eq!(merged.state, written.state);
}

#[test]
fn nonexistent_partition_has_no_tree() {
    let store = memory_store();
    assert!(store.exchange_snapshot(group(4), Cutoff::NONE).is_none());
    assert_eq!(store.with_leaf_index(group(4), |_| ()), None);
    assert_eq!(store.with_leaf_index(group(3), |tree| tree.total().count), Some(0));
}

#[test]
fn one_dot_with_two_contents_is_counted_and_kept() {
    let store = memory_store();
    let written = put(&store, &key("k"), None, "1");
    let twin = {
        // A copy of the same data directory, used in parallel with the original.
        let store = memory_store();
        put(&store, &key("k"), None, "another")
    };
    assert_eq!(written.dot, twin.dot);
    let merged = store.merge(&key("k"), &twin.state).unwrap();
    assert_eq!(merged.reused_dots, [written.dot]);
    assert_eq!(contents(&merged.state), [value("1"), value("another")]);
    assert_eq!(store.counters().reused_dots, 1);
}

#[test]
fn closed_store_rejects_writes() {
    for data_dir in TestDirectory::both() {
        let store = data_dir.store();
        store.close().unwrap();
        store.close().expect("closing twice is closing once");
        let rejected = WriteError::Rejected(AdmissionError::Closed);
        assert_eq!(store.put(&key("k"), None, value("1"), NOW_MS).unwrap_err(), rejected);
        assert_eq!(store.merge(&key("k"), &KeyState::default()).unwrap_err(), rejected);
        assert_eq!(store.purge(group(0), &[], NOW_MS, |_| true).unwrap_err(), rejected);
        assert_eq!(store.put_metadata("n", b"").unwrap_err(), rejected);
    }
}

#[test]
fn metadata_survives_restart() {
    for data_dir in TestDirectory::both() {
        let store = data_dir.store();
        assert_eq!(store.metadata("members").unwrap(), None);
        store.put_metadata("members", b"a, b").unwrap().wait().unwrap();
        store.put_metadata("members", b"a, b, c").unwrap().wait().unwrap();
        store.put_metadata("founding", b"").unwrap().wait().unwrap();
        drop(store);
        let store = data_dir.store();
        assert_eq!(store.metadata("members").unwrap().as_deref(), Some(&b"a, b, c"[..]));
        assert_eq!(store.metadata("founding").unwrap().as_deref(), Some(&b""[..]));
        assert_eq!(store.metadata("member").unwrap(), None);
    }
}

#[test]
fn oversized_state_leaves_no_stale_cache_entry() {
    let small = StoreOptions { cache_bytes: 2000, ..options() };
    let store = Store::open(Arc::new(MemoryEngine::new()), &small).unwrap();
    let first = put(&store, &key("k"), None, "small");
    let large = Content::Value(vec![0; 10_000].into());
    let second = store.put(&key("k"), first.state.context(), large.clone(), NOW_MS).unwrap();
    assert_eq!(stored(&store, &key("k")), [large]);
    put(&store, &key("k"), second.state.context(), "small again");
    assert_eq!(stored(&store, &key("k")), [value("small again")]);
}

/// A state with one sibling, as another node's store would have written it.
fn foreign_state(actor: u64, seq: u64, text: &'static str) -> KeyState {
    let mut state = KeyState::default();
    state.put(&DotSet::EMPTY, Dot::new(Actor(actor), seq), value(text), NOW_MS);
    assert_matches!(state.siblings(), [StoredSibling { .. }]);
    state
}

#[test]
fn idle_store_releases_memory_in_steps_without_losing_data() {
    let directory = TempDir::new().unwrap();
    let engine = Arc::new(DiskEngine::open(directory.path(), DiskOptions::default()).unwrap());
    let store = Store::open(engine.clone(), &StoreOptions { cache_bytes: 256 << 20, ..options() }).unwrap();
    let keys = || (0..200).map(|position| StoreKey::new(BucketId::DEFAULT, position, "key"));
    let large = Content::Value(vec![7; 100_000].into());
    for key in keys() {
        store.put(&key, None, large.clone(), NOW_MS).unwrap().commit.wait().unwrap();
    }
    let cached = || store.lock().cache.bytes();
    let full = cached();
    let fingerprint = store.fingerprint();
    store.release_memory();
    assert!((1..=full - RELEASE_STEP_BYTES).contains(&cached()));
    store.release_memory();
    assert_eq!(cached(), 0);
    // This commit resolves after the writer has seen the flush request.
    store.put_metadata("after", b"").unwrap().wait().unwrap();
    assert!(engine.memtable_bytes() < 1 << 20, "what was written lately goes too");

    assert!(keys().all(|key| store.get(&key).unwrap().unwrap().siblings()[0].content == large));
    assert_eq!((cached(), store.fingerprint()), (full, fingerprint), "there is as much room as before");
}

#[test]
fn fingerprint_depends_only_on_the_stored_states() {
    let ours = memory_store();
    let theirs = other_store(1);
    let mut seen = vec![ours.fingerprint()];
    for (position, text) in [(7, "a"), (u128::MAX, "b"), (7, "c")] {
        let key = StoreKey::new(BucketId::DEFAULT, position, "key");
        let written = ours.put(&key, None, value(text), NOW_MS).unwrap();
        assert!(!seen.contains(&ours.fingerprint()));
        seen.push(ours.fingerprint());
        drop(theirs.merge(&key, &written.state).unwrap());
        assert_eq!(theirs.fingerprint(), ours.fingerprint());
    }
}
