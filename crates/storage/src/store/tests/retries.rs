//! Tests of repeated writes, of keys that are created again, and of the contexts that writes return.

use std::time::Duration;

use super::*;

fn replicas<const N: usize>() -> [Store; N] {
    std::array::from_fn(|seed| {
        let store = other_store(seed as u64);
        store.set_delete_retentions([(BucketId::DEFAULT, Duration::from_hours(1))]);
        store
    })
}

/// Makes one attempt at the write with the idempotency key `number`.
fn write<'a>(
    store: &Store,
    number: u64,
    seen: impl Into<Option<&'a ClientContext>>,
    content: Content,
) -> ClientContext {
    let version = NewVersion { idempotency_key: Some(number), ..content.into() };
    store
        .put_if(&key("k"), seen.into(), version, WrittenAt::Wall(NOW_MS), NOW_MS, |_, _| {
            Ok::<_, Infallible>(())
        })
        .unwrap()
        .unwrap()
        .context
}

fn create(store: &Store, number: u64, text: &'static str) -> ClientContext {
    write(store, number, None, value(text))
}

/// Sends the key to another replica, and returns the versions that this replica then stores.
fn replicate(from: &Store, to: &Store) -> Vec<Content> {
    contents(&to.merge(&key("k"), &from.read(&key("k")).unwrap()).unwrap().state)
}

#[test]
fn write_replaces_an_attempt_that_its_client_has_not_seen() {
    for content in [Content::Tombstone, value("eggs")] {
        for uses_read in [false, true] {
            let [a, b] = replicas();
            create(&a, 7, "milk");
            let written = create(&b, 7, "milk");
            let state = b.read(&key("k")).unwrap();
            let read = state.read_context(&state, &DotSet::EMPTY);
            write(&a, 8, if uses_read { &read } else { &written }, content.clone());
            assert_eq!(replicate(&a, &b), std::slice::from_ref(&content));
        }
    }
}

#[test]
fn merge_removes_a_duplicate() {
    let [a, b] = [1, 2].map(other_store);
    create(&a, 7, "milk");
    let context = create(&b, 7, "milk");
    assert_eq!(replicate(&b, &a).len(), 1);
    write(&a, 8, &context, value("eggs"));
    assert_eq!(stored(&a, &key("k")), [value("eggs")]);
}

#[test]
fn attempt_that_arrives_within_eight_writes_never_returns() {
    for (arrives_after, siblings) in [(1, 1), (8, 1), (9, 2)] {
        let [a, b] = replicas();
        create(&b, 0, "milk");
        let mut context = create(&a, 0, "milk");
        for number in 1..=20 {
            context = write(&a, number, &context, value("eggs"));
            if number == arrives_after {
                replicate(&a, &b);
            }
        }
        assert_eq!(replicate(&b, &a).len(), siblings, "{arrives_after}");
    }
}

#[test]
fn creation_replaces_a_delete_and_remembers_its_writes() {
    let [a] = replicas();
    let draft = create(&a, 1, "draft");
    write(&a, 2, &draft, Content::Tombstone);
    create(&a, 3, "new");
    create(&a, 1, "draft");
    write(&a, 2, &draft, Content::Tombstone);
    assert_eq!(stored(&a, &key("k")), [value("new")]);
    write(&a, 4, &draft, value("edit"));
    assert_eq!(stored(&a, &key("k")), [value("new"), value("edit")]);
}

#[test]
fn edit_after_the_retry_of_a_deleted_put_conflicts_with_the_delete() {
    let [a] = replicas();
    write(&a, 2, &create(&a, 1, "draft"), Content::Tombstone);
    write(&a, 3, &create(&a, 1, "draft"), value("edit"));
    assert_eq!(stored(&a, &key("k")), [Content::Tombstone, value("edit")]);
}

#[test]
fn retries_of_two_deletes_do_not_remove_each_other() {
    let [a, b] = replicas();
    let draft = create(&a, 1, "draft");
    for (store, number) in [(&a, 2), (&b, 3), (&a, 3), (&b, 2)] {
        write(store, number, &draft, Content::Tombstone);
    }
    assert!(replicate(&a, &b).contains(&Content::Tombstone));
}

#[test]
fn invisible_versions_do_not_accumulate() {
    for content in [Content::Tombstone, Content::Expiring { value: "v".into(), expires_at_ms: NOW_MS }] {
        let [a] = replicas();
        let draft = create(&a, 0, "draft");
        (1..5).for_each(|number| drop(write(&a, number, &draft, content.clone())));
        assert_eq!(stored(&a, &key("k")), [content]);
    }
}

#[test]
fn context_stays_small_beside_a_busy_key() {
    for (devices, runs) in [(1, 1), (2, 9)] {
        let [a] = replicas();
        let mut contexts = vec![ClientContext::default(); devices];
        for (number, device) in (0..200).zip((0..devices).cycle()) {
            contexts[device] = write(&a, number, &contexts[device], value("v"));
            a.put_lww(&key("busy"), value("v"), HlcTimestamp::at(0)).unwrap();
        }
        assert_eq!(stored(&a, &key("k")).len(), devices);
        assert_eq!((contexts[0].dots.runs().len(), contexts[0].idempotency_keys.len()), (runs, 8));
    }
}
