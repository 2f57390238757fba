//! Tests of the data directory's identity, and of when the store must generate a new actor.

use super::*;
use crate::engine::ColumnFamily;
use crate::version::Dot;

#[test]
fn every_generation_has_its_own_actor() {
    for data_dir in TestDirectory::both() {
        let first = data_dir.store();
        let initial = first.identity();
        assert_eq!(initial.generation, 1000);
        put(&first, &key("k"), None, "1").commit.wait().unwrap();
        first.close().unwrap();
        drop(first);

        let second = data_dir.store();
        let reopened = second.identity();
        assert_eq!((reopened.directory, reopened.generation), (initial.directory, 1001));
        assert_ne!(reopened.actor, initial.actor, "nothing says that this is not an old copy");
        assert_eq!(put(&second, &key("k"), None, "2").dot, Dot::new(reopened.actor, 1));
        assert_eq!(second.counters().actor_renewals, 0, "nothing was lost");
    }
}

/// A data directory is stopped cleanly and copied. The original runs on and is lost, and the copy replaces
/// it.
#[test]
fn restored_copy_does_not_reissue_dots() {
    let data_dir = TestDirectory::memory();
    let original = data_dir.store();
    put(&original, &key("k"), None, "old").commit.wait().unwrap();
    original.close().unwrap();
    let copy = deletes::copy_of(&*data_dir.engine());
    let original = data_dir.store();
    let since = put(&original, &key("k"), None, "since");
    let other = other_store(1);
    other.merge(&key("k"), &since.state).unwrap();

    let restored = Store::open(Arc::new(copy), &StoreOptions { seed: 43, ..options() }).unwrap();
    assert_eq!(
        restored.identity().generation,
        original.identity().generation,
        "nothing here tells them apart"
    );
    let first = put(&restored, &key("k"), None, "restored");
    assert_ne!(first.dot.actor, since.dot.actor);
    let everything = other.merge(&key("k"), &first.state).unwrap();
    assert_eq!(everything.reused_dots, []);
    assert!(contents(&everything.state).contains(&value("since")));
    assert!(contents(&everything.state).contains(&value("restored")));
}

#[test]
fn restored_directory_drops_its_local_metadata_once() {
    let directory = TempDir::new().unwrap();
    let open_engine = || DiskEngine::open(directory.path(), DiskOptions::default()).unwrap();
    let open = || Store::open(Arc::new(open_engine()), &options()).unwrap();
    // Each open flushes the WAL, so only the last of these records is not in an SSTable.
    for name in ["shared", "own/flushed", "own/logged"] {
        open().put_metadata(name, b"value").unwrap().wait().unwrap();
    }
    std::fs::write(directory.path().join(crate::RESTORED_FILE), "").unwrap();
    // Neither an inspection nor a start that writes no batch may cancel the restore.
    let scratch = TempDir::new().unwrap();
    drop(DiskEngine::open_stopped(directory.path(), scratch.path()).unwrap());
    drop(open_engine());

    open().put_metadata("own/later", b"value").unwrap().wait().unwrap();
    let store = open();
    let mut names = vec!["shared", "own/flushed", "own/logged", "own/later"];
    names.retain(|name| store.metadata(name).unwrap().is_some());
    assert_eq!(names, ["shared", "own/later"]);
}

#[test]
fn wiped_directory_gets_a_new_id_and_a_higher_generation() {
    let old = memory_store().identity();
    let later = StoreOptions { first_generation: 2000, ..options() };
    let new = Store::open(Arc::new(MemoryEngine::new()), &later).unwrap().identity();
    assert!(new.generation > old.generation);
    assert_ne!(new.directory, old.directory, "although the seed is the same");
    assert_ne!(new.actor, old.actor);
}

#[test]
fn generation_catches_up_with_the_wall_clock() {
    let data_dir = TestDirectory::memory();
    data_dir.store();
    let later = StoreOptions { first_generation: 5000, ..options() };
    assert_eq!(Store::open(data_dir.engine(), &later).unwrap().identity().generation, 5000);
    assert_eq!(data_dir.store().identity().generation, 5001, "and never falls behind itself");
}

#[test]
fn partition_count_is_fixed_once_there_are_records() {
    let data_dir = TestDirectory::memory();
    let other = StoreOptions { partitions: 8, ..options() };
    // The cluster may reject a node's settings, so a directory without records can be restarted with other
    // ones.
    Store::open(data_dir.engine(), &other).unwrap();
    put(&data_dir.store(), &key("k"), None, "v").commit.wait().unwrap();
    let error = Store::open(data_dir.engine(), &other).unwrap_err();
    assert_eq!(error, StoreOpenError::PartitionCountMismatch { stored: 4, configured: 8 });
    let bad = StoreOptions { partitions: 12, ..options() };
    assert_eq!(
        Store::open(data_dir.engine(), &bad).unwrap_err(),
        StoreOpenError::InvalidPartitionCount { configured: 12 }
    );
}

/// A store that was restored from a copy and has lost its own writes. Also returns its identity, and the
/// state and clock that its peers still have.
fn store_restored_from_a_copy() -> (Store, StoreIdentity, Arc<KeyState>, DotSet) {
    let lost = memory_store();
    put(&lost, &key("other"), None, "0");
    let written = put(&lost, &key("k"), None, "lost");
    let restored = memory_store();
    assert_eq!(lost.identity(), restored.identity());
    (restored, lost.identity(), written.state, lost.clock(group(0)))
}

#[test]
fn unknown_dot_of_own_actor_triggers_a_new_actor() {
    type Deliver = fn(&Store, &KeyState, &DotSet);
    let ways: [(&str, Deliver); 4] = [
        ("a state to merge", |store, state, _| drop(store.merge(&key("k"), state).unwrap())),
        ("the clock an exchange begins with", |store, _, clock| {
            store.record_peer_clock(group(0), NodeGeneration { node: 9, directory: 1, generation: 1 }, clock);
        }),
        ("a client's context", |store, state, _| {
            drop(store.put(&key("l"), state.context(), value("1"), NOW_MS).unwrap())
        }),
        ("a state to park", |store, state, _| drop(store.store_hint(1, &key("k"), state, 0).unwrap())),
    ];
    for (way, deliver) in ways {
        let (store, old, state, clock) = store_restored_from_a_copy();
        deliver(&store, &state, &clock);
        let new = store.identity();
        assert_ne!(new.actor, old.actor, "{way}");
        assert_eq!(store.counters().actor_renewals, 1, "{way}");
        // No dot is issued twice, and the lost version becomes a sibling of the next one.
        let next = put(&store, &key("k"), None, "next");
        assert_eq!(next.dot.actor, new.actor, "{way}");
        let merged = store.merge(&key("k"), &state).unwrap();
        assert_eq!(merged.state.siblings().len(), 2, "{way}");
        assert_eq!(
            store.counters().actor_renewals,
            1,
            "{way}: what is known of the old actor is nothing new"
        );
    }
}

#[test]
fn merged_peer_clock_triggers_a_new_actor() {
    let (store, old, _, clock) = store_restored_from_a_copy();
    merge_peer_clock(&store, group(0), &clock);
    assert_ne!(store.identity().actor, old.actor);
}

#[test]
fn foreign_and_known_dots_keep_the_actor() {
    let store = memory_store();
    let before = store.identity();
    store.merge(&key("k"), &foreign_state(1, 99, "x")).unwrap();
    merge_peer_clock(&store, group(0), &[Dot::new(Actor(2), 7)].into_iter().collect());
    // The store's own write comes back from a peer.
    let mine = put(&store, &key("k"), None, "mine");
    store.merge(&key("k"), &mine.state).unwrap();
    put(&store, &key("l"), &mine.context.dots, "mine too");
    assert_eq!(store.identity(), before);
}

/// The replica clock has one record for each actor that issued dots, and a write touches only its own actor's
/// record.
#[test]
fn write_cost_is_independent_of_the_number_of_actors() {
    let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::new());
    let store = Store::open(Arc::clone(&engine), &options()).unwrap();
    let past_actors: DotSet = (2..1000).map(|actor| Dot::new(Actor(actor), actor)).collect();
    merge_peer_clock(&store, group(0), &past_actors);
    let clocks = || engine.scan(ColumnFamily::Clocks, b"", None, usize::MAX).unwrap();
    let before = clocks();
    assert_eq!(before.len(), 998);
    put(&store, &key("k"), None, "v").commit.wait().unwrap();
    let after = clocks();
    let new: Vec<_> = after.iter().filter(|record| !before.contains(record)).collect();
    assert_eq!((new.len(), after.len()), (1, before.len() + 1));
}

/// A streamed replica receives versions in any order, so its clock has a gap for each version that has yet to
/// arrive.
#[test]
fn clock_is_stored_when_a_version_is_removed_not_on_each_merge() {
    let data_dir = TestDirectory::memory();
    let engine = data_dir.engine();
    let store = Store::open(Arc::clone(&engine), &options()).unwrap();
    let names = ["a", "b", "c", "d", "e"];
    for (name, seq) in names.into_iter().zip((1..).step_by(2)) {
        store.merge(&key(name), &foreign_state(9, seq, "v")).unwrap().commit.wait().unwrap();
    }
    let stored = || engine.scan(ColumnFamily::Clocks, b"", None, usize::MAX).unwrap().len();
    assert_eq!(stored(), 0);
    let clock = store.clock(group(0));
    assert_eq!(clock.runs().len(), names.len());
    assert_eq!(data_dir.store().clock(group(0)), clock, "a start reads the records");

    let store = data_dir.store();
    let mut newer = foreign_state(9, 1, "v");
    newer.put(&newer.context().clone(), Dot::new(Actor(8), 1), value("w"), NOW_MS);
    store.merge(&key("a"), &newer).unwrap().commit.wait().unwrap();
    drop(store);
    let before_rebuild = Store::open(data_dir.engine(), &options()).unwrap();
    assert!(
        before_rebuild.clock(group(0)).contains(Dot::new(Actor(9), 1)),
        "nothing else says that it was here"
    );
}
