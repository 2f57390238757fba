//! Tests of the expiry of typed keys, and of its reclamation.

use super::*;

#[test]
fn a_member_expires_with_its_set() {
    assert_needs(SafetyRule::EntryHasOwnExpiry, &["z"], || {
        merged(&[Add("x"), Expire(Some(10))], &[(5, B, Add("y")), (6, A, Delete), (20, A, Add("z"))])
    });
}

#[test]
fn the_expiry_of_a_new_set_does_not_revive_members_of_an_expired_one() {
    let apart = [(5, B, Add("y")), (6, A, Delete), (20, A, Add("z")), (21, A, Expire(Some(40)))];
    assert_needs(SafetyRule::ExpiryNamesLifetime, &["z"], || merged(&[Add("x"), Expire(Some(10))], &apart));
}

#[test]
fn an_old_expiry_does_not_end_a_later_value() {
    assert_needs(SafetyRule::ExpirySparesLaterEntries, &["y"], || {
        merged(&[Add("x")], &[(5, A, Expire(Some(10))), (20, B, Add("y"))])
    });
}

#[test]
fn a_purge_does_not_revive_expired_members() {
    assert_needs(SafetyRule::TombstoneBeforePurge, &["y"], || {
        let mut replicas = Replicas::after(&[Add("x")]);
        replicas.run(C, Expire(Some(10)));
        replicas.converge();
        replicas.now_ms = 20;
        replicas.purge(C);
        replicas.deliver(&replicas.run(C, Add("y")).state, B);
        replicas.value(B)
    });
}

#[test]
fn a_record_is_kept_until_a_superseded_write_that_a_restore_lost_arrives() {
    let mut replicas = Replicas::after(&[]);
    let backup = replicas.copy_disk(A);
    let lost = replicas.run(A, Set("7", None)).state;
    replicas.deliver(&replicas.run(A, Set("8", Some(10))).state, B);
    replicas.restart(A, backup);
    replicas.now_ms = 20;
    replicas.converge_and_purge();
    assert!(!replicas.stores.iter().any(Store::is_empty));

    replicas.deliver(&lost, C);
    assert_eq!(replicas.value(C), [""; 0]);
    replicas.converge_and_purge();
    assert!(replicas.stores.iter().all(Store::is_empty));
}

#[test]
fn a_change_of_expiry_does_not_affect_a_concurrent_assignment() {
    assert_needs(SafetyRule::ExpiryNamesLifetime, &["8"], || {
        merged(&[Add("x")], &[(5, A, Expire(Some(10))), (6, B, Set("8", Some(90)))])
    });
    assert_needs(SafetyRule::ExpiryNamesLifetime, &[], || {
        merged(&[Set("7", None)], &[(5, A, Expire(Some(90))), (6, B, Set("8", Some(10)))])
    });
}

#[test]
fn the_expiry_of_a_surviving_member_does_not_revive_the_others() {
    assert_needs(SafetyRule::ExpirySparesExpiredEntries, &["y"], || {
        let mut replicas = Replicas::after(&[Add("x")]);
        replicas.run(A, Expire(Some(10)));
        replicas.now_ms = 20;
        replicas.deliver(&replicas.run(B, Add("y")).state, A);
        replicas.run(A, Expire(Some(90)));
        replicas.value(A)
    });
}

#[test]
fn an_overwritten_value_does_not_return_when_the_winner_expires() {
    for loser in [Set("a", None), Increment(1)] {
        assert_needs(SafetyRule::LoserExpiresWithWinner, &[], || {
            merged(&[], &[(5, A, loser), (6, B, Set("b", Some(10)))])
        });
    }
    assert_needs(SafetyRule::LoserExpiresWithWinner, &[], || {
        merged(&[], &[(5, A, SetField("f", "a")), (6, B, SetField("f", "b")), (7, B, Expire(Some(10)))])
    });
    assert_eq!(merged(&[], &[(5, A, Add("x")), (6, B, Set("b", Some(10)))]), [""; 0]);
}

#[test]
fn a_write_that_missed_an_extension_keeps_the_extended_value() {
    let cases: [(_, _, &[&str]); 6] = [
        (Add("x"), Add("y"), &["x", "y"]),
        (Add("x"), Remove("y"), &["x"]),
        (Add("x"), Expire(Some(25)), &["x"]),
        (Increment(5), Increment(1), &["6"]),
        (Set("5", None), Increment(1), &["6"]),
        (SetField("f", "1"), SetField("g", "2"), &["f1", "g2"]),
    ];
    for (first, lagging, expected) in cases {
        assert_needs(SafetyRule::WriteKeepsExpired, expected, || {
            merged(&[first, Expire(Some(10))], &[(5, A, Expire(Some(90))), (20, B, lagging)])
        });
    }
}

#[test]
fn a_removal_takes_effect_on_a_value_that_only_looks_expired() {
    for removal in [Remove("x"), Delete] {
        assert_eq!(merged(&[Add("x"), Expire(Some(10))], &[(5, A, Expire(None)), (20, B, removal)]), [""; 0]);
    }
}

#[test]
fn a_replica_that_missed_an_extension_reclaims_nothing() {
    assert_needs(SafetyRule::ReplicasConfirmExpiry, &["v"], || {
        let mut replicas = Replicas::after(&[Set("v", Some(10))]);
        replicas.run(A, Expire(None));
        replicas.now_ms = 20;
        replicas.purge(C);
        replicas.converge();
        replicas.value(A)
    });
}

#[test]
fn expired_lifetimes_of_a_live_key_are_reclaimed() {
    let mut replicas = Replicas::after(&[Increment(100), Expire(Some(10))]);
    replicas.now_ms = 20;
    replicas.run(A, Increment(1));
    replicas.purge(A);
    replicas.converge();
    assert_eq!(replicas.value(B), ["1"]);
    assert_eq!(replicas.state(B).siblings().len(), 2, "an entry and its subtotal");
}

#[test]
fn expired_values_are_removed_although_a_lost_disk_prevents_the_purge() {
    for commands in [&[Set("v", Some(5))][..], &[Add("x"), Delete, Add("y"), Expire(Some(5))]] {
        let mut replicas = Replicas::after(&[]);
        // No other replica receives this write, but the context of the same actor's next write includes its dot.
        put(&replicas.stores[A], &key("lost"), None, "v");
        for &command in commands {
            let written = replicas.run(A, command).state;
            [B, C].into_iter().for_each(|replica| replicas.deliver(&written, replica));
        }
        replicas.restart(A, Arc::new(MemoryEngine::new()));
        replicas.now_ms = 5;
        replicas.converge_and_purge();
        for replica in [A, B, C] {
            assert!(replicas.state(replica).is_deleted(), "{commands:?}: {:?}", replicas.state(replica));
        }
    }
}
