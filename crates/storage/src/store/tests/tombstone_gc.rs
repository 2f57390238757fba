//! Tests of tombstone garbage collection: when records are purged, and how the store behaves afterwards.

use super::*;

pub(super) const PEERS: [NodeGeneration; 2] = [
    NodeGeneration { node: 2, directory: 1, generation: 7 },
    NodeGeneration { node: 3, directory: 1, generation: 1 },
];

/// Writes and then deletes a key. Returns the states before and after the delete.
fn put_and_delete(store: &Store, name: &'static str) -> (Arc<KeyState>, Arc<KeyState>) {
    let written = put(store, &key(name), None, "value");
    let deleted = store.put(&key(name), written.state.context(), Content::Tombstone, NOW_MS).unwrap();
    (written.state, deleted.state)
}

pub(super) fn record_peer_clocks(store: &Store) {
    PEERS.iter().for_each(|&peer| store.record_peer_clock(group(0), peer, &store.clock(group(0))));
}

fn purge_count(store: &Store) -> u64 {
    let purged = store.purge(group(0), &PEERS, NOW_MS, |_| true).unwrap();
    purged.commit.wait().unwrap();
    purged.keys
}

#[test]
fn put_without_a_context_replaces_a_delete_that_only_its_coordinator_has_purged() {
    for has_late_edit in [false, true] {
        let (coordinator, peer) = (memory_store(), other_store(2));
        let (written, deleted) = put_and_delete(&peer, "k");
        for state in [&written, &deleted] {
            drop(coordinator.merge(&key("k"), state).unwrap());
        }
        record_peer_clocks(&coordinator);
        assert_eq!(purge_count(&coordinator), 1);
        if has_late_edit {
            put(&coordinator, &key("k"), written.context(), "late");
        }
        let created = put(&coordinator, &key("k"), None, "new");
        let merged = peer.merge(&key("k"), &created.state).unwrap().state;
        assert_eq!(merged.conflicting_deletes(NOW_MS).count(), 0);
        assert_eq!(merged.siblings().len(), 1 + usize::from(has_late_edit));
    }
}

#[test]
fn purged_delete_is_remembered_across_restarts_until_a_whole_purge_period_has_passed() {
    for data_dir in TestDirectory::both() {
        let store = data_dir.store();
        let (_, deleted) = put_and_delete(&store, "k");
        let is_remembered = |store: &Store, name| {
            put(store, &key(name), None, "new").state.context().includes(deleted.context())
        };
        record_peer_clocks(&store);
        assert_eq!(purge_count(&store), 1);
        store.end_purge_period();
        drop(store);

        let store = data_dir.store();
        assert!(is_remembered(&store, "k"));
        let actors: Vec<u64> =
            postcard::from_bytes(&store.metadata("purged-deletes").unwrap().unwrap()).unwrap();
        assert_eq!(actors, [deleted.siblings()[0].dot.actor.0], "the stored format of 0.3.0 has changed");
        store.end_purge_period();
        assert!(!is_remembered(&store, "second"));
        drop(store);
        assert!(!is_remembered(&data_dir.store(), "third"));
    }
}

#[test]
fn removed_delete_of_another_key_replaces_no_unseen_value() {
    let (coordinator, peer) = (memory_store(), other_store(2));
    put(&peer, &key("k"), None, "unseen");
    let (_, deleted) = put_and_delete(&peer, "other");
    drop(coordinator.merge(&key("other"), &deleted).unwrap());
    drop(coordinator.merge(&key("other"), &KeyState::context_only(deleted.context().clone())).unwrap());
    assert!(coordinator.is_empty());
    let created = put(&coordinator, &key("k"), None, "new");
    assert_eq!(peer.merge(&key("k"), &created.state).unwrap().state.siblings().len(), 2);
}

#[test]
fn tombstone_is_purged_once_every_replica_has_seen_it() {
    for data_dir in TestDirectory::both() {
        let store = data_dir.store();
        let (value, _) = put_and_delete(&store, "k");
        put(&store, &key("alive"), None, "1");
        assert_eq!((store.tombstones(), purge_count(&store)), (1, 0), "nothing was heard of anybody");
        store.record_peer_clock(group(0), PEERS[0], &store.clock(group(0)));
        assert_eq!(purge_count(&store), 0, "one was not heard");
        store.record_peer_clock(group(0), PEERS[1], value.context());
        assert_eq!(purge_count(&store), 0, "it has not seen the tombstone");
        let restarted = NodeGeneration { generation: 2, ..PEERS[1] };
        store.record_peer_clock(group(0), restarted, &store.clock(group(0)));
        assert_eq!(purge_count(&store), 0, "it is not the one that lives");
        let wiped = NodeGeneration { directory: 2, ..PEERS[1] };
        store.record_peer_clock(group(0), wiped, &store.clock(group(0)));
        assert_eq!(purge_count(&store), 0, "the clock is from another data directory");
        record_peer_clocks(&store);
        assert_eq!(purge_count(&store), 1);
        assert_eq!((store.tombstones(), store.len()), (0, 1));
        assert_eq!(store.get(&key("k")).unwrap(), None);
        drop(store);

        let store = data_dir.store();
        assert_eq!((store.tombstones(), store.len()), (0, 1), "the record is gone from the disk");
        assert_eq!(store.merge(&key("k"), &value).unwrap().change, KeyStateChange::None);
        assert_eq!(store.get(&key("k")).unwrap(), None, "what was overwritten is not taken back");
    }
}

#[test]
fn tombstone_waits_until_the_local_clock_includes_its_context() {
    let store = memory_store();
    let other = other_store(1);
    let (_, tombstone) = put_and_delete(&other, "k");
    store.merge(&key("k"), &tombstone).unwrap();
    PEERS.iter().for_each(|&peer| store.record_peer_clock(group(0), peer, &other.clock(group(0))));
    assert_eq!(purge_count(&store), 0, "all have seen the value but this one");
    merge_peer_clock(&store, group(0), &other.clock(group(0)));
    assert_eq!(purge_count(&store), 1);
}

#[test]
fn tombstone_index_survives_restart_and_drops_overwritten_keys() {
    for data_dir in TestDirectory::both() {
        let store = data_dir.store();
        let (_, tombstone) = put_and_delete(&store, "k");
        put_and_delete(&store, "l");
        drop(store);
        let store = data_dir.store();
        while store.count_keys(NOW_MS).unwrap() {}
        assert_eq!((store.tombstones(), store.groups_with_tombstones(NOW_MS)), (2, vec![group(0)]));
        put(&store, &key("k"), tombstone.context(), "again");
        assert_eq!(store.tombstones(), 1);
        record_peer_clocks(&store);
        assert_eq!(purge_count(&store), 1);
        assert_eq!((store.len(), store.groups_with_tombstones(NOW_MS)), (1, vec![]));
    }
}

#[test]
fn purge_examines_all_keys_in_bounded_steps() {
    let store = memory_store();
    for number in 0..150_u32 {
        let key = StoreKey::new(BucketId::DEFAULT, u128::from(number), "k");
        store.put(&key, None, Content::Tombstone, NOW_MS).unwrap();
    }
    record_peer_clocks(&store);
    let mut calls = Vec::new();
    loop {
        let purged = store.purge(group(0), &PEERS, NOW_MS, |_| true).unwrap();
        calls.push(purged.keys);
        if !purged.more {
            break;
        }
    }
    assert_eq!(calls, [64, 64, 22]);
    assert!(store.is_empty());
}

#[test]
fn a_key_written_after_its_purge_is_new() {
    let store = memory_store();
    let (value_before, tombstone) = put_and_delete(&store, "k");
    record_peer_clocks(&store);
    assert_eq!(purge_count(&store), 1);
    let again = put(&store, &key("k"), None, "again");
    for old in [value_before, tombstone] {
        let merged = store.merge(&key("k"), &old).unwrap();
        assert_eq!(contents(&merged.state), [value("again")]);
    }
    assert_eq!(stored(&store, &key("k")), [value("again")]);
    assert_eq!(again.state.siblings().len(), 1);
}

#[test]
fn read_of_a_purged_key_proves_the_delete() {
    let store = memory_store();
    let behind = other_store(1);
    let (value_before, tombstone) = put_and_delete(&store, "k");
    behind.merge(&key("k"), &value_before).unwrap();
    record_peer_clocks(&store);
    assert_eq!(purge_count(&store), 1);
    let mut read = behind.read(&key("k")).unwrap();
    assert_eq!(contents(&read), [value("value")]);
    Arc::make_mut(&mut read).merge(&store.read(&key("k")).unwrap());
    assert_eq!(contents(&read), []);
    assert!(read.context().includes(tombstone.context()));
    // A write after such a read supersedes the value that the stale replica still holds.
    let again = put(&store, &key("k"), read.context(), "again");
    assert_eq!(contents(&behind.merge(&key("k"), &again.state).unwrap().state), [value("again")]);
}

/// The side that purged has no record to send. The other side still learns of the delete, whichever side
/// initiates.
#[test]
fn exchange_removes_versions_that_the_peer_has_purged() {
    for purged_begins in [false, true] {
        let one = memory_store();
        let two = other_store(1);
        let (value, tombstone) = put_and_delete(&one, "deleted");
        let kept = put(&one, &key("kept"), None, "1").state;
        two.merge(&key("deleted"), &value).unwrap();
        two.merge(&key("kept"), &kept).unwrap();
        let late = put(&two, &key("late"), None, "2").state;
        record_peer_clocks(&one);
        assert_eq!(purge_count(&one), 1);
        drop(tombstone);

        let sides = if purged_begins { [&one, &two] } else { [&two, &one] };
        let snapshots = sides.map(|store| store.exchange_snapshot(group(0), Cutoff::NONE).unwrap());
        let mut mine = StateExchange::new(&snapshots[0], snapshots[1].clock.clone(), DotSet::EMPTY);
        let mut theirs = StateExchange::new(&snapshots[1], snapshots[0].clock.clone(), DotSet::EMPTY);
        let positions = [key("k").position];
        for from in [0, 1] {
            let to = 1 - from;
            let (offering, receiving) =
                if from == 0 { (&mut mine, &mut theirs) } else { (&mut theirs, &mut mine) };
            for (key, state) in offering.offer(sides[from], &positions, None, 9).unwrap().states {
                receiving.merge_state(sides[to], key, &state.decode().unwrap()).unwrap();
            }
            let response = receiving.next_response(sides[to], 9).unwrap().unwrap_or_default();
            for (key, state) in response.states {
                offering.merge_state(sides[from], key, &state).unwrap();
            }
            for key in response.absent {
                offering.merge_absent(sides[from], &key).unwrap();
            }
        }
        for store in [&one, &two] {
            assert_eq!(store.get(&key("deleted")).unwrap(), None);
            assert_eq!(store.get(&key("kept")).unwrap(), Some(kept.clone()));
            assert_eq!(store.get(&key("late")).unwrap(), Some(late.clone()));
        }
    }
}

/// Removing a tombstone that another replica has purged is invisible to readers. Removing a value, or adding
/// a tombstone, is visible.
#[test]
fn removing_only_tombstones_is_not_a_visible_change() {
    let one = memory_store();
    let (value, tombstone) = put_and_delete(&one, "k");
    let nothing = KeyState::default();
    let theirs = one.clock(group(0));
    let merge_absent = |store: &Store| store.lock().merge(&key("k"), &nothing, &theirs).unwrap().change;
    let merge = |store: &Store, state: &KeyState| store.merge(&key("k"), state).unwrap().change;

    let behind = other_store(1);
    assert_eq!(merge(&behind, &value), KeyStateChange::Versions, "it is new");
    assert_eq!(merge_absent(&behind), KeyStateChange::Versions, "a reader was shown it");
    assert_eq!(merge_absent(&behind), KeyStateChange::None, "it is gone");

    let late = other_store(2);
    assert_eq!(merge(&late, &value), KeyStateChange::Versions);
    assert_eq!(merge(&late, &tombstone), KeyStateChange::Versions, "a delete is news");
    assert_eq!(merge_absent(&late), KeyStateChange::TombstonesRemoved);

    let beside = other_store(3);
    put(&beside, &key("k"), None, "again");
    let mut alone = beside.merge(&key("k"), &tombstone).unwrap().state;
    Arc::make_mut(&mut alone).retain(|sibling| sibling.content != Content::Tombstone);
    let merged = beside.lock().merge(&key("k"), &alone, &theirs).unwrap();
    assert_eq!(merged.change, KeyStateChange::TombstonesRemoved, "the value stays");
    assert_eq!(stored(&beside, &key("k")), [super::value("again")]);

    // The new version is merged on a replica that never had the tombstone, and on one that still had it.
    let before = other_store(4);
    let after = other_store(5);
    let written = put(&before, &key("k"), None, "again").state;
    after.merge(&key("k"), &tombstone).unwrap();
    merge(&after, &written);
    after.lock().merge(&key("k"), &written, &theirs).unwrap();
    assert_eq!(merge(&before, &after.get(&key("k")).unwrap().unwrap()), KeyStateChange::ContextOnly);
}
