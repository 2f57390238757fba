//! Tests of startup, joining, leaving, and the rejection of nodes with other cluster parameters.

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::Duration;

use crate::ring::{Partitions, Position, TOKENS_MAX, Tokens};
use crate::swim::tests::sim::{SECOND, SimCluster, parameters};
use crate::swim::{ClusterParameters, JoinRejection, MemberState, MembershipEvent};

#[test]
fn four_nodes_converge_within_two_seconds() {
    for loss in [0.0, 0.05, 0.2] {
        for seed in 0..20 {
            let mut cluster = SimCluster::new(4, loss, seed);
            // Rotate the start order, so that the seed also starts last in some runs.
            for step in 0..4 {
                let host = (step + usize::try_from(seed).unwrap()) % 4;
                cluster.start(host, &[0]);
                cluster.run(SECOND / 3);
            }
            let elapsed = SECOND / 3 + cluster.run_until(SECOND * 2, SimCluster::has_converged);
            assert!(elapsed < SECOND * 2, "seed {seed} loss {loss}: {elapsed:?}");
            assert_eq!(
                cluster.count_events(|event| matches!(
                    event,
                    MembershipEvent::Down(_) | MembershipEvent::Suspect(_)
                )),
                0
            );
        }
    }
}

#[test]
fn sixty_nodes_with_long_token_lists_join_through_one_seed() {
    let mut cluster = SimCluster::new(60, 0.05, 1);
    for host in 0..60 {
        cluster.hosts[host].record.tokens = Tokens::Explicit(vec![Position(host as u128); TOKENS_MAX]);
        cluster.start(host, &[0]);
    }
    // The simulator asserts that no datagram is too long.
    let elapsed = cluster.run_until(SECOND * 10, SimCluster::has_converged);
    assert!(elapsed < SECOND * 5, "{elapsed:?}");
}

#[test]
fn unreachable_seed_is_reported_and_retried_until_it_starts() {
    let mut cluster = SimCluster::new(2, 0.0, 3);
    cluster.start(1, &[0]);
    cluster.run(SECOND * 30);
    let seed = cluster.hosts[0].record.address;
    let attempts: Vec<u32> = cluster
        .events
        .iter()
        .filter_map(|(_, _, event)| match event {
            MembershipEvent::SeedUnreachable { address, attempts } if *address == seed => Some(*attempts),
            _ => None,
        })
        .collect();
    assert_eq!(attempts, (1..).take(attempts.len()).collect::<Vec<_>>());
    assert!((7..=20).contains(&attempts.len()), "{attempts:?}");
    cluster.start(0, &[]);
    let elapsed = cluster.run_until(SECOND * 10, SimCluster::has_converged);
    assert!(elapsed < SECOND * 5, "{elapsed:?}");
}

#[test]
fn replaced_seed_is_no_longer_retried() {
    let mut cluster = SimCluster::new(3, 0.0, 3);
    cluster.start(1, &[]);
    cluster.start(2, &[0]);
    cluster.run(SECOND * 5);
    let seeds = vec![cluster.hosts[1].record.address];
    cluster.with_node(2, |membership, now| {
        membership.handle(now, crate::swim::SwimInput::Join { seeds }).unwrap()
    });
    cluster.events.clear();
    cluster.run(SECOND * 30);
    assert_eq!(cluster.state(2, 1), Some(MemberState::Alive));
    assert_eq!(cluster.count_events(|event| matches!(event, MembershipEvent::SeedUnreachable { .. })), 0);
}

#[test]
fn seed_restarted_with_empty_disk_is_found_again() {
    for seed in 0..10 {
        let mut cluster = SimCluster::converged(4, 0.05, seed);
        cluster.crash(0);
        cluster.run(SECOND * 20);
        // The seed restarts with no persisted members and no seeds of its own.
        cluster.hosts[0].disk.clear();
        cluster.hosts[0].record.directory_id = 99;
        cluster.restart(0, &[]);
        let elapsed = cluster.run_until(SECOND * 10, SimCluster::has_converged);
        assert!(elapsed < SECOND * 6, "seed {seed}: {elapsed:?}");
    }
}

/// The peers' probes succeed over streams, so the peers never suspect the seed, and no datagram reaches it.
#[test]
fn seed_restarted_at_once_with_empty_disk_and_new_gossip_port_is_found_again() {
    let mut cluster = SimCluster::converged(3, 0.0, 1);
    cluster.crash(0);
    cluster.hosts[0].disk.clear();
    cluster.hosts[0].record.directory_id = 99;
    cluster.hosts[0].record.gossip.set_port(7_777);
    cluster.restart(0, &[]);
    cluster.run_until(SECOND * 60, SimCluster::has_converged);
}

#[test]
fn a_seed_that_left_is_found_again() {
    let mut cluster = SimCluster::converged(3, 0.0, 5);
    cluster.leave(0);
    cluster.run(SECOND * 20);
    cluster.hosts[0].disk.clear();
    cluster.restart(0, &[]);
    let elapsed = cluster.run_until(SECOND * 10, SimCluster::has_converged);
    assert!(elapsed < SECOND * 6, "{elapsed:?}");
}

#[test]
fn leaving_node_is_marked_left_not_down() {
    let mut late = 0;
    for seed in 0..20 {
        let mut cluster = SimCluster::converged(8, 0.2, seed);
        cluster.leave(3);
        let elapsed = cluster.run_until(SECOND * 10, |cluster| cluster.all_see(3, MemberState::Left));
        // In about one run of sixty, gossip misses a node, which then learns the update by push/pull.
        late += usize::from(elapsed > SECOND * 3);
        cluster.run(SECOND * 60);
        assert!(cluster.all_see(3, MemberState::Left), "{}", cluster.describe_views());
        assert_eq!(cluster.count_events(|event| matches!(event, MembershipEvent::Down(_))), 0);
        assert_eq!(
            cluster.count_events(
                |event| matches!(event, MembershipEvent::Left(member) if member.name.as_str() == "m3")
            ),
            7
        );
        cluster.restart(3, &[]);
        cluster.run_until(SECOND * 5, SimCluster::has_converged);
    }
    assert!(late <= 2, "{late} of 20");
}

#[test]
fn announced_failure_marks_node_down_immediately_and_restart_rejoins() {
    for seed in 0..20 {
        let mut cluster = SimCluster::converged(8, 0.0, seed);
        cluster.fail(3);
        let elapsed = cluster.run_until(SECOND * 10, |cluster| cluster.all_see(3, MemberState::Down));
        assert!(elapsed < SECOND, "nobody had to suspect it first: {elapsed:?}");
        cluster.run(SECOND * 60);
        assert_eq!(
            cluster.count_events(|event| matches!(
                event,
                MembershipEvent::Suspect(_) | MembershipEvent::Left(_)
            )),
            0
        );
        cluster.restart(3, &[]);
        cluster.run_until(SECOND * 5, SimCluster::has_converged);
    }
}

#[test]
fn updates_are_forwarded_without_waiting_for_gossip_interval() {
    let mut sum = Duration::ZERO;
    for seed in 0..10 {
        let mut cluster = SimCluster::converged(60, 0.0, seed);
        cluster.leave(3);
        sum += cluster.run_until(SECOND * 5, |cluster| cluster.all_see(3, MemberState::Left));
    }
    // Gossip rounds are 200 ms apart. Waiting for the next round at each hop would take three rounds.
    assert!(sum / 10 < Duration::from_millis(350), "{:?}", sum / 10);
}

#[test]
fn node_sends_nothing_after_leaving() {
    let mut cluster = SimCluster::converged(3, 0.0, 1);
    cluster.with_node(2, |membership, now| membership.handle(now, crate::swim::SwimInput::Leave).unwrap());
    let sent = cluster.datagrams;
    assert_eq!(cluster.node(2).deadline(), None);
    assert_eq!(cluster.node(2).me().state(), MemberState::Left);
    cluster.crash(1);
    cluster.crash(0);
    cluster.run(SECOND * 60);
    assert_eq!(cluster.datagrams, sent);
}

#[test]
fn parameter_mismatch_is_rejected_with_both_values() {
    let mut cluster = SimCluster::converged(3, 0.0, 1);
    cluster.hosts.push(SimCluster::new(4, 0.0, 0).hosts.remove(3));
    cluster.hosts[3].parameters =
        ClusterParameters { partitions: Partitions::new(128).unwrap(), ..parameters() };
    cluster.start(3, &[0]);
    cluster.run(SECOND);
    let rejected = cluster.events.iter().find_map(|(_, host, event)| match event {
        MembershipEvent::Rejected(rejected) if *host == 3 => Some(rejected),
        _ => None,
    });
    let rejection = rejected.expect("it was refused");
    assert!(
        rejection.to_string().ends_with("this node has partitions = 128, but the cluster has 256"),
        "{rejection}"
    );
    assert!(rejection.hint().unwrap().starts_with("start the node with --partitions 256"), "{rejection:?}");
    assert!(cluster.node(0).member(cluster.hosts[3].record.id()).is_none());
    assert!(cluster.node(0).counters().foreign > 0);
}

#[test]
fn misconfigured_seed_does_not_reject_larger_cluster() {
    let mut cluster = SimCluster::new(4, 0.0, 1);
    cluster.hosts[0].parameters =
        ClusterParameters { partitions: Partitions::new(128).unwrap(), ..parameters() };
    (1..3).for_each(|host| cluster.start(host, &[3, 0]));
    cluster.start(3, &[0]);
    cluster.run(SECOND * 3);
    cluster.start(0, &[]);
    cluster.run(SECOND * 30);
    assert_eq!(cluster.count_events(|event| matches!(event, MembershipEvent::Rejected(_))), 0);
    // The misconfigured node is rejected when it tries to join the cluster itself.
    let seed = cluster.hosts[1].record.address;
    cluster.with_node(0, |membership, now| {
        membership.handle(now, crate::swim::SwimInput::Join { seeds: vec![seed] }).unwrap()
    });
    cluster.run(SECOND);
    let rejected = |(_, host, event): &(_, usize, MembershipEvent)| {
        matches!(event, MembershipEvent::Rejected(JoinRejection::ParameterMismatch { .. })).then_some(*host)
    };
    let rejected: BTreeSet<usize> = cluster.events.iter().filter_map(rejected).collect();
    assert_eq!(rejected, BTreeSet::from([0]));
}

#[test]
fn node_tolerates_its_own_alias_as_seed() {
    let mut cluster = SimCluster::new(2, 0.0, 1);
    // The simulator also delivers exchanges to the gossip address.
    let alias = cluster.hosts[0].record.gossip;
    cluster.start(0, &[0]);
    cluster.with_node(0, |membership, now| {
        membership.handle(now, crate::swim::SwimInput::Join { seeds: vec![alias] }).unwrap()
    });
    cluster.run(SECOND * 30);
    assert_matches!(
        cluster.events[..],
        [(_, 0, MembershipEvent::ReachedSelf { address })] if address == alias
    );
    assert_eq!(cluster.node(0).members().count(), 1);
}

#[test]
fn simulation_is_deterministic() {
    let run = |seed| {
        let mut cluster = SimCluster::converged(8, 0.1, seed);
        cluster.crash(7);
        cluster.run(SECOND * 20);
        (cluster.datagrams, cluster.events)
    };
    assert_eq!(run(7), run(7));
    assert_ne!(run(7).1, run(8).1);
}
