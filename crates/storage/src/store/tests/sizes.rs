//! Tests of the sizes of buckets.

use super::*;

fn assign(store: &Store, number: u32, content: Content) {
    let key = StoreKey::new(BucketId(1), u128::from(number) << 112, number.to_be_bytes().to_vec());
    let seen = store.read(&key).unwrap().context().clone();
    drop(store.put(&key, &seen, content, 1).unwrap());
}

fn size(store: &Store) -> (u64, u64, bool) {
    let StoredSizes { buckets, is_estimate } = store.sizes();
    let DataSize { keys, bytes } = buckets.get(&BucketId(1)).copied().unwrap_or_default();
    (keys, bytes, is_estimate)
}

#[test]
fn recount_after_a_crash_is_exact_although_keys_change_on_both_sides_of_its_cursor() {
    let directory = TestDirectory::memory();
    let store = directory.store();
    (0..1000).for_each(|number| assign(&store, number, value("123456")));
    store.save_sizes();
    (1000..1500).for_each(|number| assign(&store, number, value("123456")));
    assert_eq!(size(&store), (1500, 15_000, false));

    let store = directory.store();
    assert_eq!(size(&store), (1000, 10_000, true));
    assert!(store.recount_sizes().unwrap());
    for number in [0, 511, 512, 1499] {
        assign(&store, number, Content::Tombstone);
    }
    assign(&store, 1, value("1"));
    while store.recount_sizes().unwrap() {}
    assert_eq!(size(&store), (1496, 14_955, false));
}

#[test]
fn only_the_start_directly_after_a_clean_stop_needs_no_recount() {
    let directory = TestDirectory::memory();
    let store = directory.store();
    assign(&store, 0, value("123456"));
    store.close().unwrap();
    assert_eq!(size(&directory.store()), (1, 10, false));
    // The previous start has saved no sizes, like one of release 0.4.
    assert_eq!(size(&directory.store()), (1, 10, true));
}
