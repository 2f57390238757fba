//! Trees that come and go: what is complete stays known, and a copy that is dropped takes nobody else's with it.

use super::*;

/// `goes_wrong` does without the rule, and not with it. It is given a former owner and an owner that hold the same two keys.
fn needs(rule: Rule, goes_wrong: impl Fn(&Store, &Store) -> bool) {
    for without in [None, Some(rule)] {
        let (former, owner) = (other_store(1), other_store(2));
        former.lock().without = without;
        for name in ["a", "b"] {
            drop(owner.merge(&key(name), &put(&former, &key(name), &blind(), "v").state).unwrap());
        }
        assert_eq!(goes_wrong(&former, &owner), without.is_some(), "without {without:?}");
    }
}

/// Whether the owner loses a key by offering it to the former owner, in an exchange during which `meanwhile` happens.
fn loses_by_offering(former: &Store, owner: &Store, meanwhile: impl Fn()) -> bool {
    let side = |here: &Store, there: &Store| {
        Swap::new(&here.outset(tree(0), Cut::NONE).unwrap(), there.clock(tree(0)), blind())
    };
    let (mut theirs, mut ours) = (side(former, owner), side(owner, former));
    put(former, &key("a"), &blind(), "sibling");
    drop(theirs.accept(former, key("a"), &owner.read(&key("a")).unwrap()).unwrap());
    meanwhile();

    if let Ok(Some(Answer { states, gone })) = theirs.answer(former, 10) {
        gone.iter().for_each(|key| drop(ours.gone(owner, key).unwrap()));
        states.into_iter().for_each(|(key, state)| drop(ours.accept(owner, key, &state).unwrap()));
    }
    !contents(&owner.read(&key("a")).unwrap()).contains(&value("v"))
}

fn drop_one(store: &Store) {
    assert_eq!(store.drop_page(tree(0), None, 1).unwrap().keys, 1);
}

#[test]
fn what_was_dropped_is_not_told_as_deleted() {
    needs(Rule::ClockFirst, |former, owner| {
        drop_one(former);
        loses_by_offering(former, owner, || {})
    });
    needs(Rule::DropAlone, |former, owner| loses_by_offering(former, owner, || drop_one(former)));
}

/// Found by seed 11 of `scenarios/churn.toml`: a member owned again what it had dropped a moment before, took the others' clock, and
/// told them that a value was overwritten.
#[test]
fn what_was_dropped_is_not_shown_at_earlier_cuts() {
    needs(Rule::PastGoesToo, |former, owner| {
        let later = NOW + 60_000;
        former.settle(later);
        former.put(&key("a"), &blind(), value("young"), later).unwrap();
        drop_one(former);
        let sum = |store: &Store| store.root(tree(0), Cut::at(later, 5_000)).unwrap().0;
        sum(former) == sum(owner)
    });
}

#[test]
fn who_owns_a_tree_again_gives_no_dot_twice() {
    needs(Rule::NewActor, |former, owner| {
        drop_one(former);
        owner.clock(tree(0)).covers(put(former, &key("c"), &blind(), "new").dot)
    });
}

#[test]
fn a_restart_knows_what_is_complete_and_nothing_of_what_was_dropped() {
    for home in Home::both() {
        let store = home.store();
        put(&store, &key("a"), &blind(), "value");
        store.set_filled(&[(tree(0), Some(4)), (tree(1), Some(5))]).unwrap();
        let dropped = store.drop_page(tree(0), None, 10).unwrap();
        assert_eq!((dropped.keys, dropped.bytes, dropped.next), (1, 6, None));
        store.close().unwrap();
        drop(store);
        let store = home.store();
        assert_eq!((store.filled(tree(1)), store.trees_kept()), (Some(5), [tree(1)].into()));
    }
}
