//! Tests of the reconfiguration rules. For each rule, the shortest schedule that fails without it is run on
//! complete nodes, once with the rule and once without.

mod access;
mod backup;
mod bounded_staleness;
mod buckets;
mod guarantees;
mod read_policies;
mod registers;
mod sessions;
mod status;
mod test_cluster;
mod typed;
mod voters;

use std::time::Duration;

use chinwag_client::Consistency::{All, One, Quorum};
use chinwag_client::admin::{BucketSettings, NodeStatus};
use chinwag_fuzz_net::ClockOffset;
use chinwag_safety::SafetyRule;
use chinwag_sim::virtual_time_runtime;
use test_cluster::{ALL, ScriptedCluster};

/// Asserts that `goes_wrong` returns false with all rules enabled, and true with any one of `rules` disabled.
///
/// Some schedules go wrong only if one move replaces several replicas, as it does after their disks have filled up.
/// These schedules get such moves by a second attempt without `OneReplicaAtATime`.
fn assert_rules_needed(rules: &[SafetyRule], goes_wrong: impl AsyncFn(&mut ScriptedCluster) -> bool) {
    let hinted_handoff = matches!(
        rules,
        [SafetyRule::RerouteHints | SafetyRule::WriteToOldReplica | SafetyRule::WriteToNewReplica]
    );
    let play = || {
        virtual_time_runtime()
            .block_on(async { goes_wrong(&mut ScriptedCluster::new(hinted_handoff).await).await })
    };
    let mut unproven = rules.to_vec();
    for moves_at_once in [false, true] {
        let _disabled = moves_at_once.then(|| SafetyRule::OneReplicaAtATime.disable());
        assert!(!play(), "it goes wrong with all of {rules:?}; moves_at_once: {moves_at_once}");
        unproven.retain(|rule| !rule.with_disabled(play));
        if unproven.is_empty() {
            return;
        }
    }
    panic!("nothing goes wrong without {unproven:?}");
}

/// Returns true if `b` purges a tombstone that `owner` has missed, while `d` is replacing `a`.
async fn is_purged_without(cluster: &ScriptedCluster, owner: &str) -> bool {
    assert!(cluster.put('b', All).await);
    cluster.begin_to_leave("a").await;
    cluster.partition(owner, "abcd");
    let b = cluster.client('b');
    b.delete("key", b.get("key").await.unwrap().context).await.unwrap();
    b.admin().repair().await.unwrap();
    cluster.node('b').tombstones() == 0
}

#[cfg(feature = "long")]
#[test]
fn request_with_outdated_epoch_is_rejected() {
    assert_rules_needed(&[SafetyRule::CheckEpochTag], async |cluster| {
        cluster.freeze_disks("f");
        cluster.leave("ab").await;
        assert!(cluster.put('d', All).await);
        cluster.partition("f", "c");
        cluster.misses('f', Quorum).await
    });
}

#[cfg(feature = "long")]
#[test]
fn node_removed_while_down_serves_no_stale_reads() {
    assert_rules_needed(&[SafetyRule::ConfirmOnStartup], async |cluster| {
        cluster.crash("a").await;
        cluster.change("", "", "a").await;
        assert!(cluster.put('b', All).await);
        cluster.partition("a", ALL);
        cluster.start("a").await;
        cluster.misses('a', One).await
    });
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn removed_node_rejoins_with_a_new_disk_and_an_unchanged_generation() {
    let generation = async |cluster: &ScriptedCluster| {
        let members = cluster.client('f').members().await.unwrap();
        members.into_iter().find(|member| member.name == "f").unwrap().generation
    };
    let mut cluster = ScriptedCluster::new(false).await;
    // The generation is unchanged only if both starts see the same time, and if the new member record wins
    // an arbitrary tie-break against the old one. Several rounds make that happen.
    let mut rounds_with_unchanged_generation = 0;
    for _ in 0..6 {
        cluster.crash("f").await;
        cluster.change("", "", "f").await;
        cluster.start_without_settling("f").await;
        tokio::time::sleep(Duration::from_millis(200)).await;
        let first_generation = generation(&cluster).await;
        cluster.nodes.kill("f").await.unwrap();
        cluster.disks.remove(&'f');
        let elapsed = cluster.nodes.wall_time() - Duration::from_millis(first_generation);
        cluster.nodes.set_clock("f", ClockOffset::from_nanos(-i64::try_from(elapsed.as_nanos()).unwrap()));
        cluster.start("f").await;
        cluster.nodes.set_clock("f", ClockOffset::NONE);

        rounds_with_unchanged_generation += usize::from(generation(&cluster).await == first_generation);
        let status = cluster.status().await;
        let is_member = status.members.iter().any(|it| it.name == "f" && it.status == NodeStatus::Member);
        assert!(is_member, "{status:?}");
    }
    assert_ne!(rounds_with_unchanged_generation, 0);
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn restarted_node_does_not_announce_that_a_running_former_member_has_left() {
    let generation = async |cluster: &ScriptedCluster| {
        let members = cluster.client('f').members().await.unwrap();
        members.into_iter().find(|member| member.name == "f").unwrap().generation
    };
    let mut cluster = ScriptedCluster::new(false).await;
    cluster.crash("f").await;
    cluster.change("", "", "f").await;
    cluster.start("f").await;
    let before = generation(&cluster).await;
    for node in ["b", "c", "d"] {
        cluster.nodes.stop(node).await.unwrap();
        cluster.start(node).await;
    }
    assert_eq!(generation(&cluster).await, before);
}

#[cfg(feature = "long")]
#[test]
fn reads_do_not_wait_for_a_move() {
    assert_rules_needed(&[SafetyRule::ReadOldUntilSwitch], async |cluster| {
        assert!(cluster.put('a', All).await);
        cluster.partition("a", "de");
        cluster.leave("ab").await;
        cluster.finds('c', Quorum).await != Some(true)
    });
}

#[cfg(feature = "long")]
#[test]
fn a_write_needs_the_former_owners() {
    assert_rules_needed(&[SafetyRule::WriteToOldQuorum], async |cluster| {
        cluster.begin_to_leave("ab").await;
        cluster.partition("ab", "cde");
        cluster.put('d', Quorum).await && cluster.misses('a', Quorum).await
    });
}

#[cfg(feature = "long")]
#[test]
fn a_sloppy_write_during_a_move_needs_an_old_replica() {
    assert_rules_needed(&[SafetyRule::WriteToOldReplica], async |cluster| {
        cluster.begin_to_leave("a").await;
        cluster.partition("abc", "def12345");
        tokio::time::sleep(Duration::from_secs(30)).await;
        let put = cluster.client('d').strict(false).put("key", "value").consistency(One).await;
        put.is_ok() && cluster.misses('a', All).await
    });
}

/// The departing replica `a` and two fallbacks are cut off just before the reads switch to the new replicas.
#[cfg(feature = "long")]
#[test]
fn a_sloppy_write_during_a_move_needs_a_new_replica() {
    assert_rules_needed(&[SafetyRule::WriteToNewReplica], async |cluster| {
        cluster.begin_to_leave("a").await;
        cluster.partition_only("aef", "bcd12345").await;
        let mut is_acknowledged = false;
        for level in [One, Quorum] {
            is_acknowledged |=
                cluster.client('a').strict(false).put("key", "value").consistency(level).await.is_ok();
        }
        let bounded =
            cluster.client('b').get("key").consistency(All).max_staleness(Duration::from_secs(1)).await;
        is_acknowledged && (cluster.misses('b', All).await || bounded.is_ok_and(|found| !found.exists()))
    });
}

#[cfg(feature = "long")]
#[test]
fn a_write_needs_the_new_owners() {
    assert_rules_needed(&[SafetyRule::WriteToNewQuorum], async |cluster| {
        cluster.begin_to_leave("ab").await;
        cluster.partition("ab", "cde");
        let is_acknowledged = cluster.put('a', Quorum).await;
        cluster.partition_only("ab", "cde").await;
        is_acknowledged && cluster.misses('d', Quorum).await
    });
}

#[cfg(feature = "long")]
#[test]
fn wiped_replica_counts_only_after_syncing_with_every_owner() {
    assert_rules_needed(&[SafetyRule::CountSyncedOnly, SafetyRule::WaitForDownReplicas], async |cluster| {
        cluster.partition("ab", "c");
        assert!(cluster.put('a', Quorum).await);
        cluster.crash("a").await;
        cluster.wipe("b").await;
        cluster.partition_only("", "").await;
        cluster.misses('c', Quorum).await
    });
}

#[cfg(feature = "long")]
#[test]
fn new_owner_streams_from_every_owner() {
    assert_rules_needed(&[SafetyRule::SyncWithAll], async |cluster| {
        cluster.partition("c", "abd");
        assert!(cluster.put('c', One).await);
        cluster.leave("c").await;
        cluster.misses('a', All).await
    });
}

#[cfg(feature = "long")]
#[test]
fn new_owner_streams_only_from_nodes_that_know_of_the_move() {
    assert_rules_needed(&[SafetyRule::SyncInSameEpoch], async |cluster| {
        cluster.freeze_disks("ab");
        cluster.leave("ab").await;
        cluster.partition_only("ab", "cdef12345").await;
        cluster.freeze_disks("");
        assert!(cluster.put('a', Quorum).await);
        cluster.misses('d', Quorum).await
    });
}

#[cfg(feature = "long")]
#[test]
fn new_owner_streams_recent_writes_too() {
    assert_rules_needed(&[SafetyRule::SyncWithoutCutoff], async |cluster| {
        assert!(cluster.put('a', All).await);
        cluster.leave("ab").await;
        cluster.partition("c", "d");
        cluster.misses('d', Quorum).await
    });
}

#[cfg(feature = "long")]
#[test]
fn returning_owner_streams_again() {
    assert_rules_needed(&[SafetyRule::ResyncRetained], async |cluster| {
        cluster.client('a').put("another", "to hand over").consistency(All).await.unwrap();
        cluster.begin_to_leave("a").await;
        cluster.partition_only("d", "abc").await;
        assert!(cluster.put('d', One).await);
        cluster.change("a", "d", "").await;
        cluster.misses('b', All).await
    });
}

#[cfg(feature = "long")]
#[test]
fn reads_stay_with_former_owners_until_streaming_ends() {
    assert_rules_needed(&[SafetyRule::SyncBeforeSwitch, SafetyRule::KeepOldReplicas], async |cluster| {
        cluster.partition("ab", "cdef");
        assert!(cluster.put('a', Quorum).await);
        cluster.leave("ab").await;
        cluster.leave("c").await;
        cluster.misses('d', Quorum).await
    });
}

#[cfg(feature = "long")]
#[test]
fn returning_removed_nodes_hand_off_to_every_owner() {
    assert_rules_needed(&[SafetyRule::HandoffBeforeDrop, SafetyRule::HandoffToAll], async |cluster| {
        cluster.partition("ab", "c");
        assert!(cluster.put('a', Quorum).await);
        cluster.crash("ab").await;
        cluster.change("", "", "ab").await;
        cluster.partition_only("", "").await;
        cluster.start("ab").await;
        cluster.wipe("c").await;
        cluster.finds('d', All).await != Some(true)
    });
}

#[cfg(feature = "long")]
#[test]
fn a_tombstone_waits_for_the_former_owners() {
    assert_rules_needed(&[SafetyRule::PurgeAwaitsOldReplicas], async |cluster| {
        is_purged_without(cluster, "a").await && cluster.finds('a', One).await == Some(true)
    });
}

#[cfg(feature = "long")]
#[test]
fn a_tombstone_waits_for_the_new_owners() {
    assert_rules_needed(&[SafetyRule::PurgeAwaitsNewReplicas], async |cluster| {
        let is_purged = is_purged_without(cluster, "d").await;
        cluster.partition_only("d", "abc").await;
        is_purged && cluster.finds('d', One).await == Some(true)
    });
}

#[cfg(feature = "long")]
#[test]
fn hints_for_a_removed_node_are_rerouted() {
    assert_rules_needed(&[SafetyRule::RerouteHints], async |cluster| {
        cluster.crash("c").await;
        assert!(cluster.put('a', Quorum).await);
        cluster.change("", "", "c").await;
        cluster.node('a').deliverable_hints() > 0
    });
}

/// This happens when a node is started once before its volume is mounted.
#[cfg(feature = "long")]
#[test]
fn temporarily_replaced_data_directory_is_streamed_again() {
    assert_rules_needed(&[SafetyRule::CountSyncedOnly], async |cluster| {
        let real = cluster.disks[&'b'].clone();
        cluster.wipe("b").await;
        cluster.partition("ab", "c");
        assert!(cluster.put('a', Quorum).await);
        cluster.crash("ab").await;
        cluster.disks.insert('b', real);
        cluster.partition_only("", "").await;
        cluster.start("b").await;
        cluster.misses('c', Quorum).await
    });
}

#[cfg(feature = "long")]
#[test]
fn former_owners_keep_data_while_they_serve_reads() {
    assert_rules_needed(&[SafetyRule::KeepDataUntilMoveEnds], async |cluster| {
        assert!(cluster.put('a', All).await);
        cluster.begin_to_leave("ab").await;
        cluster.finds('c', Quorum).await != Some(true)
    });
}

#[cfg(feature = "long")]
#[test]
fn concurrent_configuration_changes_are_all_applied() {
    assert_rules_needed(&[SafetyRule::RecomputeLostProposal], async |cluster| {
        let create = async |node: char| {
            cluster
                .client(node)
                .admin()
                .create_bucket(BucketSettings { name: node.into(), ..BucketSettings::default() })
                .await
                .ok()
        };
        tokio::join!(create('a'), create('b'), create('c'));
        cluster.client('1').admin().buckets().await.unwrap().len() != 4
    });
}
