//! Tests of ownership handoff: synced epochs survive restarts, and dropping a replica group deletes nothing
//! on other nodes.

use super::*;

/// Asserts that `goes_wrong` returns true if and only if `rule` is disabled. `goes_wrong` gets a former owner
/// and an owner that store the same two keys.
fn assert_rule_needed(rule: SafetyRule, goes_wrong: impl Fn(&Store, &Store) -> bool) {
    for disabled_rule in [None, Some(rule)] {
        let former = other_store(1);
        let owner = other_store(2);
        let _disabled = disabled_rule.map(SafetyRule::disable);
        for name in ["a", "b"] {
            drop(owner.merge(&key(name), &put(&former, &key(name), None, "v").state).unwrap());
        }
        assert_eq!(goes_wrong(&former, &owner), disabled_rule.is_some(), "without {disabled_rule:?}");
    }
}

/// True if the owner loses a key by offering it to the former owner, in an exchange during which `meanwhile`
/// runs.
fn loses_by_offering(former: &Store, owner: &Store, meanwhile: impl Fn()) -> bool {
    let side = |here: &Store, there: &Store| {
        StateExchange::new(
            &here.exchange_snapshot(group(0), Cutoff::NONE).unwrap(),
            there.clock(group(0)),
            DotSet::EMPTY,
        )
    };
    let mut theirs = side(former, owner);
    let mut ours = side(owner, former);
    put(former, &key("a"), None, "sibling");
    drop(theirs.merge_state(former, key("a"), &owner.read(&key("a")).unwrap()).unwrap());
    meanwhile();

    if let Ok(Some(OfferResponse { states, absent: gone })) = theirs.next_response(former, 10) {
        gone.iter().for_each(|key| drop(ours.merge_absent(owner, key).unwrap()));
        states.into_iter().for_each(|(key, state)| drop(ours.merge_state(owner, key, &state).unwrap()));
    }
    !contents(&owner.read(&key("a")).unwrap()).contains(&value("v"))
}

fn drop_one(store: &Store) {
    assert_eq!(store.drop_page(group(0), None, 1).unwrap().keys, 1);
}

#[test]
fn dropped_key_is_not_reported_as_deleted() {
    assert_rule_needed(SafetyRule::DropClockFirst, |former, owner| {
        drop_one(former);
        loses_by_offering(former, owner, || {})
    });
    assert_rule_needed(SafetyRule::DropAbortsExchanges, |former, owner| {
        loses_by_offering(former, owner, || drop_one(former))
    });
}

/// A node may regain a replica group that it has just dropped, and merge its peers' replica clock. The node must not
/// then tell its peers that a value was superseded.
#[test]
fn dropped_key_is_not_visible_at_earlier_cutoffs() {
    assert_rule_needed(SafetyRule::ResetClearsHistory, |former, owner| {
        let later = NOW_MS + 60_000;
        former.advance_time(later);
        former.put(&key("a"), None, value("young"), later).unwrap();
        drop_one(former);
        let digest = |store: &Store| store.root(group(0), Cutoff::at(later, 5_000)).unwrap().0;
        digest(former) == digest(owner)
    });
}

#[test]
fn regained_group_does_not_reissue_dots() {
    assert_rule_needed(SafetyRule::DropRenewsActor, |former, owner| {
        drop_one(former);
        owner.clock(group(0)).contains(put(former, &key("c"), None, "new").dot)
    });
}

#[test]
fn restart_keeps_synced_epochs_but_not_dropped_groups() {
    for data_dir in TestDirectory::both() {
        let store = data_dir.store();
        put(&store, &key("a"), None, "value");
        store.set_synced_epoch(&[(group(0), Some(4)), (group(1), Some(5))]).unwrap();
        let dropped = store.drop_page(group(0), None, 10).unwrap();
        assert_eq!((dropped.keys, dropped.bytes, dropped.next), (1, 6, None));
        store.close().unwrap();
        drop(store);
        let store = data_dir.store();
        assert_eq!((store.synced_epoch(group(1)), store.stored_groups()), (Some(5), [group(1)].into()));
    }
}
