//! Tests of buckets: a bucket with its own replication factor has separate Merkle trees and replica clocks,
//! and expired keys are purged like deleted ones.

use super::tombstone_gc::{PEERS, record_peer_clocks};
use super::*;

/// A bucket whose keys have five replicas.
const BUCKET_N5: BucketId = BucketId(9);
const GROUP_N5: ReplicaGroup = ReplicaGroup { partition: 0, class: 5 };

fn store_with_n5_bucket(engine: Arc<dyn Engine>) -> Store {
    let store = Store::open(engine, &options()).unwrap();
    store.set_classes(3, [(BUCKET_N5, 5)].into()).unwrap();
    scrub_all(&store);
    store
}

fn n5_key(name: &'static str) -> StoreKey {
    StoreKey { bucket: BUCKET_N5, ..key(name) }
}

/// A node that replicates a partition for N = 5 but not for N = 3 must not claim versions that it was never
/// sent. A replica clock shared by both groups would claim them.
#[test]
fn replication_factors_have_separate_trees_and_clocks() {
    for data_dir in TestDirectory::both() {
        let store = store_with_n5_bucket(data_dir.engine());
        let three = put(&store, &key("k"), None, "3");
        let five = put(&store, &n5_key("k"), None, "5");
        assert_eq!((three.dot.seq, five.dot.seq), (1, 1), "each tree counts for itself");
        put(&store, &n5_key("l"), None, "5");
        let counts = |store: &Store| {
            [group(0), GROUP_N5]
                .map(|group_id| store.with_leaf_index(group_id, |tree| tree.total().count).unwrap())
        };
        assert_eq!(counts(&store), [1, 2]);
        assert_eq!(store.groups_with_data(), [group(0), GROUP_N5]);
        assert!(
            store.exchange_snapshot(ReplicaGroup { partition: 0, class: 4 }, Cutoff::NONE).is_none(),
            "no bucket has this N"
        );
        let interval = store.exchange_snapshot(group(0), Cutoff::NONE).unwrap().tree.leaf_index.interval();
        assert_eq!(
            [group(0), GROUP_N5]
                .map(|group_id| store.entries(group_id, interval, Cutoff::NONE).unwrap().len()),
            [1, 2]
        );
        let at = |group_id| store.states_at(group_id, &[key("k").position], None, 9).unwrap().states.len();
        assert_eq!([group(0), GROUP_N5].map(at), [1, 2]);
        let clocks = [group(0), GROUP_N5].map(|group_id| store.clock(group_id));
        assert_ne!(clocks[0], clocks[1]);
        store.close().unwrap();
        drop(store);

        let store = store_with_n5_bucket(data_dir.engine());
        assert_eq!((counts(&store), store.mismatched_groups().unwrap()), ([1, 2], vec![]));
        assert_eq!([group(0), GROUP_N5].map(|group_id| store.clock(group_id)), clocks);
    }
}

/// The cluster may reject a node that was started with some bucket. The data directory must then not depend
/// on that bucket's settings.
#[test]
fn stored_layout_follows_records_not_startup_options() {
    for data_dir in TestDirectory::both() {
        let stored_layout = |store: &Store| {
            let StoredLayout { has_records: to_founding, buckets_in_use: to_buckets } =
                store.stored_layout().unwrap();
            (to_founding, to_buckets.into_iter().collect::<Vec<_>>())
        };
        let group_of = |name: &str| {
            let mut found = None;
            let visit = |item: InspectedRecord<'_>| match item {
                InspectedRecord::State { group: tree, key, .. } if key.key == name => found = tree,
                InspectedRecord::State { .. } | InspectedRecord::Hint { .. } | InspectedRecord::Other => {}
            };
            inspect(&*data_dir.engine(), visit).unwrap();
            found
        };
        let store = store_with_n5_bucket(data_dir.engine());
        assert_eq!(stored_layout(&store), (false, vec![]));
        store.close().unwrap();
        drop(store);
        let store = data_dir.store();
        put(&store, &n5_key("k"), None, "v").commit.wait().unwrap();
        store
            .store_hint(1, &StoreKey { bucket: BucketId(4), ..key("k") }, &foreign_state(1, 1, "v"), NOW_MS)
            .unwrap();
        store
            .store_hint(2, &StoreKey { bucket: BucketId(5), ..key("k") }, &foreign_state(1, 1, "v"), NOW_MS)
            .unwrap();
        assert_eq!(stored_layout(&store), (true, vec![BucketId(4), BucketId(5), BUCKET_N5]));
        store.close().unwrap();
        drop(store);
        assert_eq!(group_of("k"), Some(group(0)), "it was written when its bucket had three replicas");
        drop(store_with_n5_bucket(data_dir.engine()));
        assert_eq!(group_of("k"), Some(group(0)), "whatever the next start asks for");
    }
}

#[test]
fn tombstone_is_purged_by_the_clocks_of_its_own_group() {
    let store = store_with_n5_bucket(Arc::new(MemoryEngine::new()));
    let written = put(&store, &n5_key("k"), None, "v");
    store.put(&n5_key("k"), written.state.context(), Content::Tombstone, NOW_MS).unwrap();
    assert_eq!(store.groups_with_tombstones(NOW_MS), [GROUP_N5]);
    record_peer_clocks(&store);
    let purged = || store.purge(GROUP_N5, &PEERS, NOW_MS, |_| true).unwrap().keys;
    assert_eq!(purged(), 0, "what was heard is of the other tree");
    PEERS.iter().for_each(|&peer| store.record_peer_clock(GROUP_N5, peer, &store.clock(GROUP_N5)));
    assert_eq!(purged(), 1);
}

fn expiring(expires_at_ms: u64) -> Content {
    Content::Expiring { value: "v".into(), expires_at_ms }
}

#[test]
fn expired_key_is_purged_once_all_replicas_have_seen_it_and_stays_gone() {
    for data_dir in TestDirectory::both() {
        let mut store = data_dir.store();
        let written = store.put(&key("k"), None, expiring(NOW_MS), NOW_MS).unwrap().state;
        if matches!(data_dir, TestDirectory::Disk(_)) {
            store.close().unwrap();
            drop(store);
            store = data_dir.store();
        }
        let purged = |now_ms| store.purge(group(0), &PEERS, now_ms, |_| true).unwrap().keys;
        record_peer_clocks(&store);
        assert_eq!((store.groups_with_tombstones(NOW_MS - 1), purged(NOW_MS - 1)), (vec![], 0), "it lives");
        assert_eq!(store.groups_with_tombstones(NOW_MS), [group(0)]);
        assert_eq!(purged(NOW_MS), 0, "no replica has confirmed the expiry");
        let versions = store.expired_versions(group(0), &PEERS, 9, NOW_MS).unwrap().keys.remove(0);
        let restarted = [NodeGeneration { generation: 99, ..PEERS[0] }];
        assert_eq!(store.expired_versions(group(0), &restarted, 9, NOW_MS).unwrap().keys, []);
        assert_eq!(
            store.reclaim_expired(&versions, &restarted, NOW_MS, |_| true),
            Ok(false),
            "one was not heard"
        );
        let total = store.with_leaf_index(group(0), |tree| tree.total().count);
        assert_eq!(total, Some(1), "until then it is in the tree of everyone");
        assert_eq!(store.reclaim_expired(&versions, &PEERS, NOW_MS, |_| true), Ok(true));
        assert_eq!((store.len(), store.tombstones()), (0, 0));
        assert_eq!(store.merge(&key("k"), &written).unwrap().change, KeyStateChange::None);
        assert_eq!(store.get(&key("k")).unwrap(), None);
    }
}

#[test]
fn overwritten_key_expires_with_its_last_version() {
    let store = memory_store();
    let first = store.put(&key("k"), None, expiring(NOW_MS), NOW_MS).unwrap();
    let second = store.put(&key("k"), first.state.context(), expiring(NOW_MS + 9), NOW_MS).unwrap();
    record_peer_clocks(&store);
    assert_eq!(store.purge(group(0), &PEERS, NOW_MS + 8, |_| true).unwrap().keys, 0);
    assert_eq!(store.groups_with_tombstones(NOW_MS + 8), []);
    // The key is found expired, and then overwritten before it is purged.
    assert_eq!(store.groups_with_tombstones(NOW_MS + 9), [group(0)]);
    put(&store, &key("k"), second.state.context(), "for ever");
    record_peer_clocks(&store);
    assert_eq!(store.groups_with_tombstones(u64::MAX), []);
    assert_eq!(store.purge(group(0), &PEERS, u64::MAX, |_| true).unwrap().keys, 0);
    assert_eq!(stored(&store, &key("k")), [value("for ever")]);
}
