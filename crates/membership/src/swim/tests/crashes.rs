//! Tests of failure detection with nodes that crash, stall and restart, and with faults that only look like
//! crashes.

use std::time::Duration;

use crate::swim::tests::sim::{SECOND, SimCluster};
use crate::swim::{MemberState, MembershipEvent};

#[test]
fn crashed_node_is_declared_down_in_about_ten_seconds() {
    for (members, loss) in [(4, 0.0), (4, 0.2), (20, 0.05)] {
        let mut sum = Duration::ZERO;
        for seed in 0..10 {
            let mut cluster = SimCluster::converged(members, loss, seed);
            cluster.crash(1);
            let elapsed = cluster.run_until(SECOND * 20, |cluster| cluster.all_see(1, MemberState::Down));
            assert!(elapsed > SECOND * 4 && elapsed < SECOND * 14, "seed {seed}: {elapsed:?}");
            sum += elapsed;
            assert_eq!(
                cluster.count_events(
                    |event| matches!(event, MembershipEvent::Down(member) if member.name.as_str() != "m1")
                ),
                0
            );
        }
        assert!(sum / 10 < SECOND * 10, "{members} members, loss {loss}: {:?}", sum / 10);
    }
}

#[test]
fn crash_is_detected_in_two_node_cluster() {
    let mut cluster = SimCluster::converged(2, 0.0, 1);
    cluster.crash(1);
    let elapsed = cluster.run_until(SECOND * 20, |cluster| cluster.all_see(1, MemberState::Down));
    assert!(elapsed < SECOND * 8, "{elapsed:?}");
}

/// Crashes the last `crashed` nodes, and returns the time until all survivors see them as down. Clients keep
/// sending requests to the survivors.
fn detection_time(members: usize, crashed: usize, seed: u64) -> Duration {
    let mut cluster = SimCluster::converged(members, 0.0, seed);
    let crashed_hosts = members - crashed..members;
    crashed_hosts.clone().for_each(|host| cluster.crash(host));
    let begin = cluster.now;
    while !crashed_hosts.clone().all(|host| cluster.all_see(host, MemberState::Down)) {
        cluster.run(SECOND / 2);
        cluster.serve_clients();
        assert!(
            cluster.now.since(begin) < SECOND * 60,
            "{crashed} of {members}, seed {seed}: {}",
            cluster.describe_views()
        );
    }
    cluster.now.since(begin)
}

#[test]
fn simultaneous_crashes_are_detected_almost_as_fast_as_one() {
    const SEEDS: u32 = 20;
    for members in 3..=5 {
        let mean = |crashed| {
            (0..SEEDS).map(|seed| detection_time(members, crashed, seed.into())).sum::<Duration>() / SEEDS
        };
        let one = mean(1);
        for crashed in 2..members {
            let several = mean(crashed);
            assert!(several < one * 3 / 2, "{crashed} of {members}: {several:?} where one takes {one:?}");
        }
    }
}

#[test]
fn isolated_node_in_small_cluster_causes_no_false_positives() {
    for (members, seed) in (3..=6).flat_map(|members| (0..10).map(move |seed| (members, seed))) {
        let mut cluster = SimCluster::converged(members, 0.0, seed);
        cluster.serve_clients();
        cluster.hold(1, SECOND * 12);
        cluster.run(SECOND * 12);
        // The delayed messages arrive in any order.
        cluster.serve_clients();
        cluster.run(SECOND * 30);
        let is_false_positive = |event: &MembershipEvent| matches!(event, MembershipEvent::Down(member) if member.name.as_str() != "m1");
        assert_eq!(cluster.count_events(is_false_positive), 0, "{members} members, seed {seed}");
        assert!(cluster.has_converged(), "{members} members, seed {seed}: {}", cluster.describe_views());
    }
}

#[test]
fn packet_loss_causes_no_false_positives() {
    for seed in 0..3 {
        let mut cluster = SimCluster::converged(20, 0.2, seed);
        cluster.run(SECOND * 120);
        assert_eq!(cluster.count_events(|event| matches!(event, MembershipEvent::Down(_))), 0, "seed {seed}");
        assert!(cluster.has_converged());
    }
}

#[test]
fn a_short_stall_is_refuted() {
    let mut refuted = 0;
    for seed in 0..10 {
        let mut cluster = SimCluster::converged(6, 0.0, seed);
        cluster.pause(2, Duration::from_millis(3_500));
        cluster.run(SECOND * 15);
        assert_eq!(cluster.count_events(|event| matches!(event, MembershipEvent::Down(_))), 0, "seed {seed}");
        assert!(cluster.has_converged(), "seed {seed}: {}", cluster.describe_views());
        let suspected = cluster.count_events(
            |event| matches!(event, MembershipEvent::Suspect(member) if member.name.as_str() == "m2"),
        );
        let cleared = cluster.count_events(
            |event| matches!(event, MembershipEvent::Refuted(member) if member.name.as_str() == "m2"),
        );
        assert_eq!(suspected, cleared, "seed {seed}");
        if suspected > 0 {
            refuted += 1;
            assert!(cluster.count_events(|event| matches!(event, MembershipEvent::SelfAccused { .. })) > 0);
            assert!(cluster.node(2).me().incarnation().get() > 0);
        }
    }
    assert!(refuted >= 5, "a stall of 3.5 s is noticed more often than in {refuted} runs of 10");
}

#[test]
fn stalled_node_does_not_declare_peers_down() {
    for seed in 0..10 {
        let mut cluster = SimCluster::converged(6, 0.0, seed);
        cluster.pause(2, SECOND * 20);
        cluster.run(SECOND * 40);
        let is_false_positive = |event: &MembershipEvent| matches!(event, MembershipEvent::Down(member) if member.name.as_str() != "m2");
        assert_eq!(cluster.count_events(is_false_positive), 0, "seed {seed}");
        assert!(cluster.has_converged(), "seed {seed}: {}", cluster.describe_views());
    }
}

#[test]
fn stalled_node_reads_refutations_before_suspicions_expire() {
    let mut stalled_while_suspecting = 0;
    for seed in 0..20 {
        let mut cluster = SimCluster::converged(6, 0.0, seed);
        cluster.pause(1, Duration::from_millis(3_500));
        cluster.run(SECOND * 3);
        stalled_while_suspecting += usize::from(cluster.state(2, 1) == Some(MemberState::Suspect));
        cluster.pause(2, SECOND * 40);
        cluster.run(SECOND * 60);
        let is_declared_down = |event: &MembershipEvent| matches!(event, MembershipEvent::Down(member) if member.name.as_str() == "m1");
        assert_eq!(cluster.count_events(is_declared_down), 0, "seed {seed}");
    }
    assert!(stalled_while_suspecting >= 5, "only {stalled_while_suspecting} runs of 20 show anything");
}

#[test]
fn nodes_with_delayed_messages_do_not_declare_peers_down() {
    for seed in 0..3 {
        let mut cluster = SimCluster::converged(20, 0.05, seed);
        for _ in 0..2 {
            [3, 11].into_iter().for_each(|host| cluster.hold(host, SECOND * 12));
            cluster.run(SECOND * 40);
        }
        let is_false_positive = |event: &MembershipEvent| matches!(event, MembershipEvent::Down(member) if member.name.as_str() != "m3" && member.name.as_str() != "m11");
        assert_eq!(cluster.count_events(is_false_positive), 0, "seed {seed}");
        assert!(cluster.has_converged(), "seed {seed}: {}", cluster.describe_views());
    }
}

#[test]
fn one_way_link_failure_causes_no_false_positives() {
    for seed in 0..5 {
        let mut cluster = SimCluster::converged(6, 0.0, seed);
        cluster.block(1, 2);
        cluster.run(SECOND * 60);
        assert_eq!(cluster.count_events(|event| matches!(event, MembershipEvent::Down(_))), 0, "seed {seed}");
    }
}

#[test]
fn quick_restart_on_new_gossip_port_supersedes_old_generation() {
    for seed in 0..10 {
        let mut cluster = SimCluster::converged(5, 0.05, seed);
        cluster.crash(3);
        cluster.run(SECOND / 2);
        cluster.restart(3, &[]);
        let elapsed = cluster.run_until(SECOND * 5, SimCluster::has_converged);
        assert!(elapsed < SECOND * 2, "seed {seed}: {elapsed:?}");
        cluster.run(SECOND * 30);
        assert_eq!(cluster.count_events(|event| matches!(event, MembershipEvent::Down(_))), 0, "seed {seed}");
        let changed = |event: &MembershipEvent| matches!(event, MembershipEvent::MetadataChanged { record } if record.name.as_str() == "m3");
        assert_eq!(cluster.count_events(changed), 4, "seed {seed}");
        let up = |event: &MembershipEvent| matches!(event, MembershipEvent::Up { record, .. } if record.name.as_str() == "m3");
        assert_eq!(cluster.count_events(up), 4, "seed {seed}");
    }
}

#[test]
fn restarted_cluster_converges_without_seeds() {
    for seed in 0..5 {
        let mut cluster = SimCluster::converged(6, 0.05, seed);
        (0..6).for_each(|host| cluster.crash(host));
        cluster.run(SECOND * 10);
        (0..6).for_each(|host| cluster.restart(host, &[]));
        let elapsed = cluster.run_until(SECOND * 10, SimCluster::has_converged);
        assert!(elapsed < SECOND * 3, "seed {seed}: {elapsed:?}");
    }
}

#[test]
fn joining_node_learns_of_down_members() {
    let mut cluster = SimCluster::converged(4, 0.0, 2);
    cluster.crash(3);
    cluster.run(SECOND * 20);
    // m2 loses its persisted member list; m0 and m1 keep theirs.
    cluster.crash(2);
    cluster.hosts[2].disk.clear();
    cluster.restart(2, &[0]);
    cluster.run(SECOND * 2);
    assert_eq!(cluster.state(2, 3), Some(MemberState::Down));
    // The down member is also passed on when no running node has seen it alive.
    (0..3).for_each(|host| cluster.crash(host));
    cluster.hosts[1].disk.clear();
    cluster.hosts[2].disk.clear();
    (0..3).for_each(|host| cluster.restart(host, &[0]));
    cluster.run(SECOND * 3);
    assert!(cluster.all_see(3, MemberState::Down), "{}", cluster.describe_views());
}

#[test]
fn idle_cluster_sends_only_probes() {
    let mut cluster = SimCluster::converged(20, 0.0, 1);
    cluster.run(SECOND * 20);
    let before = cluster.datagrams;
    cluster.run(SECOND * 60);
    // One ping and one ack per node and second.
    let rate = (cluster.datagrams - before) as f64 / (20.0 * 60.0);
    assert!((1.9..2.1).contains(&rate), "{rate} datagrams per member and second");
}

#[test]
fn equal_member_lists_are_compared_by_digest() {
    let mut cluster = SimCluster::converged(20, 0.0, 1);
    cluster.run(SECOND * 60);
    let before = (cluster.exchanges, cluster.exchange_bytes);
    cluster.run(SECOND * 120);
    let exchanges = cluster.exchanges - before.0;
    let bytes = cluster.exchange_bytes - before.1;
    // Each node compares about every 30 s. A full list of 20 members would take at least 600 bytes.
    assert!((50..130).contains(&exchanges), "{exchanges}");
    assert!(bytes / exchanges < 30, "{bytes} bytes in {exchanges} exchanges");
}

#[test]
fn indirect_probes_avoid_most_stream_pings_under_loss() {
    let mut cluster = SimCluster::converged(20, 0.2, 1);
    cluster.run(SECOND * 60);
    let before = cluster.exchanges;
    cluster.run(SECOND * 120);
    // A third of the 2,400 direct probes fail. Three helpers reach the target in four of five such cases.
    let opened = cluster.exchanges - before;
    assert!((120..400).contains(&opened), "{opened} exchanges");
}
