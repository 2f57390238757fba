//! For each rule of moving partitions the shortest schedule that goes wrong without it, played with whole members: once with the
//! rule, and once without.

// Helpers of tests are tests to the lints.
#![cfg(test)]

mod guarantees;
mod registers;
mod sessions;
mod stage;

use chinwag_client::Consistency::{All, One, Quorum};
use chinwag_client::admin::BucketSettings;
use chinwag_node::membership::topology::TopologyRule;

use stage::{ALL, Stage};

/// `goes_wrong` does without any one of the rules, and not with all of them.
fn needs(rules: &[TopologyRule], goes_wrong: impl AsyncFn(&mut Stage) -> bool) {
    let play = || {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        runtime.block_on(async {
            goes_wrong(&mut Stage::new(rules == [TopologyRule::RerouteHints]).await).await
        })
    };
    assert!(!play(), "it goes wrong with all rules");
    for rule in rules {
        assert!(rule.with_disabled(play), "nothing goes wrong without {rule:?}");
    }
}

/// Whether `b` forgets a delete that one owner has missed, while `d` takes the place of `a`.
async fn is_purged_without(s: &Stage, owner: &str) -> bool {
    assert!(s.put('b', All).await);
    s.begin_to_leave("a").await;
    s.cut(owner, "abcd");
    let b = s.client('b');
    b.delete("key", b.get("key").await.unwrap().context).await.unwrap();
    b.repair().await.unwrap();
    s.nodes[&'b'].tombstones() == 0
}

#[test]
fn who_has_not_heard_of_a_move_is_refused() {
    needs(&[TopologyRule::CheckEpochTag], async |s| {
        s.keep_ignorant("f");
        s.leave("ab").await;
        assert!(s.put('d', All).await);
        s.cut("f", "c");
        s.misses('f', Quorum).await
    });
}

#[test]
fn who_was_removed_while_down_does_not_answer_from_the_past() {
    needs(&[TopologyRule::ConfirmOnStartup], async |s| {
        s.crash("a").await;
        s.change("", "", "a").await;
        assert!(s.put('b', All).await);
        s.cut("a", ALL);
        s.start("a").await;
        s.misses('a', One).await
    });
}

#[test]
fn no_read_waits_for_a_move() {
    needs(&[TopologyRule::ReadOld], async |s| {
        assert!(s.put('a', All).await);
        s.cut("a", "de");
        s.leave("ab").await;
        s.finds('c', Quorum).await != Some(true)
    });
}

#[test]
fn a_write_needs_the_former_owners() {
    needs(&[TopologyRule::AckOld], async |s| {
        s.begin_to_leave("ab").await;
        s.cut("ab", "cde");
        s.put('d', Quorum).await && s.misses('a', Quorum).await
    });
}

#[test]
fn a_write_needs_the_new_owners() {
    needs(&[TopologyRule::AckNew], async |s| {
        s.begin_to_leave("ab").await;
        s.cut("ab", "cde");
        let is_acknowledged = s.put('a', Quorum).await;
        s.cut_only("ab", "cde").await;
        is_acknowledged && s.misses('d', Quorum).await
    });
}

#[test]
fn a_lost_disk_counts_again_once_it_has_met_every_owner() {
    needs(&[TopologyRule::CountSyncedOnly, TopologyRule::WaitForDownReplicas], async |s| {
        s.cut("ab", "c");
        assert!(s.put('a', Quorum).await);
        s.crash("a").await;
        s.wipe("b").await;
        s.cut_only("", "").await;
        s.misses('c', Quorum).await
    });
}

#[test]
fn a_newcomer_copies_from_every_owner() {
    needs(&[TopologyRule::SyncWithAll], async |s| {
        s.cut("c", "abd");
        assert!(s.put('c', One).await);
        s.leave("c").await;
        s.misses('a', All).await
    });
}

#[test]
fn a_newcomer_copies_only_from_who_knows_of_it() {
    needs(&[TopologyRule::SyncInSameEpoch], async |s| {
        s.keep_ignorant("ab");
        s.leave("ab").await;
        s.cut_only("ab", "cdef12345").await;
        s.keep_ignorant("");
        assert!(s.put('a', Quorum).await);
        s.misses('d', Quorum).await
    });
}

#[test]
fn a_newcomer_copies_the_latest_writes_too() {
    needs(&[TopologyRule::SyncWithoutCutoff], async |s| {
        assert!(s.put('a', All).await);
        s.leave("ab").await;
        s.cut("c", "d");
        s.misses('d', Quorum).await
    });
}

#[test]
fn who_owns_again_is_filled_again() {
    needs(&[TopologyRule::ResyncRetained], async |s| {
        s.client('a').put("another", "to hand over").consistency(All).await.unwrap();
        s.begin_to_leave("a").await;
        s.cut_only("d", "abc").await;
        assert!(s.put('d', One).await);
        s.change("a", "d", "").await;
        s.misses('b', All).await
    });
}

#[test]
fn reads_stay_with_the_former_owners_until_others_have_copied_from_them() {
    needs(&[TopologyRule::SyncBeforeSwitch, TopologyRule::KeepOldReplicas], async |s| {
        s.cut("ab", "cdef");
        assert!(s.put('a', Quorum).await);
        s.leave("ab").await;
        s.leave("c").await;
        s.misses('d', Quorum).await
    });
}

#[test]
fn removed_members_that_return_hand_over_to_every_owner() {
    needs(&[TopologyRule::HandoffBeforeDrop, TopologyRule::HandoffToAll], async |s| {
        s.cut("ab", "c");
        assert!(s.put('a', Quorum).await);
        s.crash("ab").await;
        s.change("", "", "ab").await;
        s.cut_only("", "").await;
        s.start("ab").await;
        s.wipe("c").await;
        s.finds('d', All).await != Some(true)
    });
}

#[test]
fn a_tombstone_waits_for_the_former_owners() {
    needs(&[TopologyRule::PurgeOld], async |s| {
        is_purged_without(s, "a").await && s.finds('a', One).await == Some(true)
    });
}

#[test]
fn a_tombstone_waits_for_the_new_owners() {
    needs(&[TopologyRule::PurgeNew], async |s| {
        let is_purged = is_purged_without(s, "d").await;
        s.cut_only("d", "abc").await;
        is_purged && s.finds('d', One).await == Some(true)
    });
}

#[test]
fn no_hint_waits_for_who_will_not_come_back() {
    needs(&[TopologyRule::RerouteHints], async |s| {
        s.crash("c").await;
        assert!(s.put('a', Quorum).await);
        s.change("", "", "c").await;
        s.nodes[&'a'].deliverable_hints() > 0
    });
}

/// As when a member is started once before its volume is mounted.
#[test]
fn a_directory_that_another_has_stood_in_for_is_filled_again() {
    needs(&[TopologyRule::CountSyncedOnly], async |s| {
        let real = s.disks[&'b'].clone();
        s.wipe("b").await;
        s.cut("ab", "c");
        assert!(s.put('a', Quorum).await);
        s.crash("ab").await;
        s.disks.insert('b', real);
        s.cut_only("", "").await;
        s.start("b").await;
        s.misses('c', Quorum).await
    });
}

#[test]
fn former_owners_keep_their_copies_while_reads_ask_them() {
    needs(&[TopologyRule::DropLate], async |s| {
        assert!(s.put('a', All).await);
        s.begin_to_leave("ab").await;
        s.finds('c', Quorum).await != Some(true)
    });
}

#[test]
fn of_several_changes_at_once_none_is_lost() {
    needs(&[TopologyRule::Reevaluate], async |s| {
        let create = async |member: char| {
            s.client(member)
                .create_bucket(BucketSettings { name: member.into(), ..BucketSettings::default() })
                .await
                .ok()
        };
        tokio::join!(create('a'), create('b'), create('c'));
        s.client('1').buckets().await.unwrap().len() != 4
    });
}
