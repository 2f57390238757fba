//! Tests of the storage for hinted handoff: hints are stored, merged, read, limited by a quota, and deleted
//! after delivery.

use super::*;

fn store_hint(
    store: &Store,
    target: u64,
    name: &'static str,
    state: &KeyState,
    now_ms: u64,
) -> Arc<KeyState> {
    let hint = store.store_hint(target, &key(name), state, now_ms).unwrap();
    hint.commit.wait().unwrap();
    hint.state
}

#[test]
fn hints_survive_and_are_listed_in_order() {
    for data_dir in TestDirectory::both() {
        let store = data_dir.store();
        let state = Arc::new(foreign_state(1, 1, "x"));
        for (target, name, now_ms) in [(9, "b", 30), (9, "a", 20), (8, "c", 10), (9, "c", 25)] {
            store_hint(&store, target, name, &state, now_ms);
        }
        let backlogs = store.backlogs();
        let summary: Vec<_> = backlogs.iter().map(|b| (b.target, b.hints, b.oldest_ms)).collect();
        assert_eq!(summary, [(8, 1, 10), (9, 3, 20)]);
        assert!(store.is_empty(), "a hint is not this replica's own data");
        assert_eq!(store.clock(group(0)), DotSet::EMPTY);
        drop(store);

        let store = data_dir.store();
        assert_eq!(store.backlogs(), backlogs);
        assert_eq!(store.get_hint(9, &key("a")).unwrap(), Some(state.clone()));
        assert_eq!(store.get_hint(8, &key("a")).unwrap(), None);
        assert_eq!(store.get(&key("a")).unwrap(), None);
        let page = store.hints(9, None, 2).unwrap();
        assert_eq!(page.states, [(key("a"), state.clone()), (key("b"), state.clone())]);
        assert_eq!(page.next, Some(key("b")));
        let page = store.hints(9, page.next.as_ref(), 2).unwrap();
        assert_eq!((page.states, page.next), (vec![(key("c"), state)], None));
        for unknown_target in [10, u64::MAX] {
            assert_eq!(store.hints(unknown_target, None, 2).unwrap(), StatePage::default());
        }
    }
}

#[test]
fn later_writes_merge_into_the_hint_and_keep_its_age() {
    let store = memory_store();
    let one = foreign_state(1, 1, "one");
    let two = foreign_state(2, 1, "two");
    store_hint(&store, 9, "k", &one, 10);
    let both = store_hint(&store, 9, "k", &two, 99);
    assert_eq!(contents(&both), [value("one"), value("two")]);
    assert_eq!(store.get_hint(9, &key("k")).unwrap(), Some(both));
    let before = store.backlogs();
    assert_eq!((before[0].hints, before[0].oldest_ms), (1, 10));
    store_hint(&store, 9, "k", &one, 100);
    assert_eq!(store.backlogs(), before, "nothing new was said");
}

#[test]
fn hint_is_deleted_only_if_unchanged_since_delivery() {
    for data_dir in TestDirectory::both() {
        let store = data_dir.store();
        let delivered = store_hint(&store, 9, "k", &foreign_state(1, 1, "one"), 10);
        let newer = store_hint(&store, 9, "k", &foreign_state(2, 1, "two"), 20);
        let delete = |target, state: &Arc<KeyState>| {
            store.delete_hints(target, &[(key("k"), state.clone())]).unwrap().wait().unwrap();
            store.get_hint(9, &key("k")).unwrap()
        };
        assert_eq!(delete(9, &delivered), Some(newer.clone()), "the hint has changed since its delivery");
        assert_eq!(delete(8, &newer), Some(newer.clone()));
        for _ in 0..2 {
            assert_eq!(delete(9, &newer), None);
            assert_eq!(store.backlogs(), []);
        }
        drop(store);
        assert_eq!(data_dir.store().backlogs(), []);
    }
}

#[test]
fn each_target_has_its_quota() {
    let state = Arc::new(foreign_state(1, 1, "x"));
    let one = {
        let store = memory_store();
        store_hint(&store, 9, "a", &state, 1);
        store.backlogs()[0].bytes
    };
    let with_quota = |hint_bytes_max| {
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::new());
        Store::open(engine, &StoreOptions { hint_bytes_max, ..options() }).unwrap()
    };
    let quota = 2 * one;
    let store = with_quota(quota);
    store_hint(&store, 9, "a", &state, 1);
    store_hint(&store, 9, "b", &state, 2);
    let error = store.store_hint(9, &key("c"), &state, 3).unwrap_err();
    assert_eq!(error, StoreHintError::Quota { target: 9, bytes: quota, quota });
    assert_eq!(store.get_hint(9, &key("c")).unwrap(), None);
    store_hint(&store, 8, "c", &state, 4);

    // A hint may shrink even when its target is at the quota: resolving siblings must not need free quota.
    let store = with_quota(one);
    store_hint(&store, 9, "a", &state, 1);
    assert!(store.store_hint(9, &key("a"), &foreign_state(2, 1, "y"), 2).is_err());
    let mut shorter = state.clone();
    Arc::make_mut(&mut shorter).put(state.context(), Dot::new(Actor(1), 2), Content::Tombstone, NOW_MS);
    assert_eq!(contents(&store_hint(&store, 9, "a", &shorter, 3)), [Content::Tombstone]);
    assert!(store.backlogs()[0].bytes < one);
}

#[test]
fn hint_that_could_never_be_delivered_is_rejected() {
    let store = memory_store();
    let [first, second] = [1, 2].map(|seed| {
        let value = Content::Value(vec![0; 6 << 20].into());
        let state = other_store(seed).put(&key("k"), None, value, NOW_MS).unwrap().state;
        store.store_hint(7, &key("k"), &state, NOW_MS).map(drop)
    });
    assert_eq!([first, second], [Ok(()), Err(StoreHintError::TooLarge("k".into()))]);
}
