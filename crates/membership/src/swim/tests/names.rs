//! Tests of name conflicts: restarted nodes, duplicate names, and nodes whose generation went backwards.

use std::time::Duration;

use crate::swim::tests::sim::{SECOND, SimCluster};
use crate::swim::wire::{DatagramWriter, Message};
use crate::swim::{Generation, JoinRejection, MemberState, MembershipEvent, SwimInput};

/// Gives the last host the name of the first host, and returns the last host's index.
fn claim_name(cluster: &mut SimCluster, generation: u64) -> usize {
    let claimant = cluster.hosts.len() - 1;
    cluster.hosts[claimant].record.name = cluster.hosts[0].record.name.clone();
    cluster.hosts[claimant].record.generation = Generation::new(generation).unwrap();
    claimant
}

fn was_rejected(cluster: &SimCluster, host: usize) -> bool {
    cluster.events.iter().any(|(_, by, event)| {
        *by == host
            && matches!(
                event,
                MembershipEvent::Rejected(
                    JoinRejection::NameInUse { .. } | JoinRejection::CopyRunning { .. }
                )
            )
    })
}

fn rejections(cluster: &SimCluster) -> usize {
    cluster.count_events(|event| matches!(event, MembershipEvent::Rejected(_)))
}

fn cluster_with_spare_host(members: usize, seed: u64) -> SimCluster {
    let mut cluster = SimCluster::converged(members, 0.0, seed);
    let mut more = SimCluster::new(members + 1, 0.0, 0);
    cluster.hosts.extend(more.hosts.pop());
    cluster
}

#[test]
fn duplicate_name_is_rejected() {
    for (seed, generation) in [(0, 1), (1, 5), (2, 9)] {
        let mut cluster = cluster_with_spare_host(4, seed);
        let owner = cluster.node(0).me().record().clone();
        let claimant = claim_name(&mut cluster, generation);
        cluster.start(claimant, &[2]);
        let elapsed = cluster.run_until(SECOND * 5, |cluster| was_rejected(cluster, claimant));
        assert!(elapsed < SECOND * 2, "{elapsed:?}");
        cluster.crash(claimant);
        cluster.run(SECOND * 20);
        assert!(!was_rejected(&cluster, 0));
        for host in 0..4 {
            let known = cluster.node(host).member(owner.id()).unwrap();
            assert_eq!((known.state(), known.record()), (MemberState::Alive, &owner));
        }
    }
}

#[test]
fn node_rejects_peer_with_its_own_name() {
    let mut cluster = cluster_with_spare_host(3, 1);
    let claimant = claim_name(&mut cluster, 9);
    cluster.start(claimant, &[0]);
    cluster.run(SECOND);
    assert!(was_rejected(&cluster, claimant) && !was_rejected(&cluster, 0));
}

#[test]
fn name_of_down_member_can_be_taken_over() {
    let mut cluster = cluster_with_spare_host(4, 1);
    cluster.crash(0);
    cluster.restart(0, &[1]);
    cluster.run(SECOND * 2);
    cluster.crash(0);
    let claimant = claim_name(&mut cluster, 1);
    cluster.start(claimant, &[2]);
    // The claimant waits until the old node is declared down. The old node's higher generation does not block
    // it.
    let elapsed = cluster.run_until(SECOND * 30, SimCluster::has_converged);
    assert!(elapsed < SECOND * 16, "{elapsed:?}");
    assert_eq!(cluster.count_events(|event| matches!(event, MembershipEvent::Rejected(_))), 0);
    assert_eq!(cluster.node(claimant).me().record().generation, Generation::new(3).unwrap());
}

#[test]
fn wiped_node_at_same_address_takes_over_immediately() {
    let mut cluster = SimCluster::converged(4, 0.0, 1);
    cluster.crash(3);
    cluster.hosts[3].disk.clear();
    cluster.hosts[3].record.directory_id = 77;
    cluster.restart(3, &[0]);
    let elapsed = cluster.run_until(SECOND * 5, SimCluster::has_converged);
    assert!(elapsed < SECOND, "{elapsed:?}");
}

#[test]
fn wiped_nodes_that_meet_each_other_first_reunite_with_the_rest() {
    for seed in 0..10 {
        let mut cluster = SimCluster::converged(3, 0.0, seed);
        for host in [0, 1] {
            cluster.crash(host);
            cluster.hosts[host].disk.clear();
            let record = &mut cluster.hosts[host].record;
            record.directory_id += 77;
            // A node may get its previous gossip port again.
            record.gossip.set_port(record.gossip.port() - u16::from(seed % 2 == 0));
        }
        cluster.restart(0, &[]);
        cluster.restart(1, &[0]);
        cluster.run_until(SECOND * 60, SimCluster::has_converged);
    }
}

#[test]
fn node_restarted_at_new_address_is_accepted() {
    for crashed_for in [SECOND / 2, SECOND * 20] {
        let mut cluster = SimCluster::converged(4, 0.05, 1);
        cluster.crash(3);
        cluster.run(crashed_for);
        cluster.hosts[3].record.address.set_port(7_777);
        cluster.restart(3, &[0]);
        let elapsed = cluster.run_until(SECOND * 10, SimCluster::has_converged);
        assert!(elapsed < SECOND * 3, "{elapsed:?}");
    }
}

#[test]
fn a_rejected_impostor_does_not_keep_the_real_member_from_moving() {
    let mut cluster = cluster_with_spare_host(4, 1);
    let impostor = claim_name(&mut cluster, 9);
    cluster.start(impostor, &[2]);
    cluster.run_until(SECOND * 5, |cluster| was_rejected(cluster, impostor));
    cluster.crash(impostor);
    cluster.crash(0);
    cluster.hosts[0].disk.clear();
    cluster.hosts[0].record.address.set_port(7_777);
    cluster.restart(0, &[2]);
    cluster.run(SECOND * 8);
    assert!(!was_rejected(&cluster, 0));
    let moved = cluster.node(0).me().record().clone();
    assert_eq!(cluster.node(2).member(moved.id()).unwrap().record(), &moved);
}

#[test]
fn copy_of_running_nodes_data_directory_is_rejected() {
    let mut cluster = cluster_with_spare_host(4, 1);
    let claimant = claim_name(&mut cluster, 2);
    cluster.hosts[claimant].record.directory_id = cluster.hosts[0].record.directory_id;
    for seed in [2, 0] {
        cluster.start(claimant, &[seed]);
        let elapsed = cluster.run_until(SECOND * 5, |cluster| was_rejected(cluster, claimant));
        assert!(elapsed < SECOND * 2, "{elapsed:?}");
        cluster.crash(claimant);
        cluster.events.clear();
    }
    cluster.run(SECOND * 20);
    assert!(cluster.has_converged() && !was_rejected(&cluster, 0), "{}", cluster.describe_views());
}

#[test]
fn node_with_regressed_generation_bumps_it() {
    let mut cluster = SimCluster::converged(4, 0.0, 1);
    for _ in 0..3 {
        cluster.crash(3);
        cluster.restart(3, &[0]);
        cluster.run(SECOND * 2);
    }
    cluster.crash(3);
    cluster.hosts[3].record.generation = Generation::new(1).unwrap();
    cluster.hosts[3].record.directory_id = 77;
    cluster.start(3, &[0]);
    let elapsed = cluster.run_until(SECOND * 5, SimCluster::has_converged);
    assert!(elapsed < SECOND * 2, "{elapsed:?}");
    assert_eq!(cluster.node(3).me().record().generation, Generation::new(5).unwrap());
}

#[test]
fn process_with_a_majority_or_else_the_older_one_stays_after_a_network_partition() {
    for seed in 0..30 {
        // The original is the host 0. In the last case, the claimant begins with the lower generation.
        let (original_side, generation, claimant_yields) =
            [(3, 7, true), (2, 7, false), (4, 1, true)][seed % 3];
        let mut cluster = cluster_with_spare_host(5, seed as u64);
        if generation == 1 {
            cluster.crash(0);
            cluster.restart(0, &[1]);
        }
        let claimant = claim_name(&mut cluster, generation);
        let hosts = Vec::from_iter(0..=claimant);
        let (one, other) = hosts.split_at(original_side);
        cluster.partition(one, other);
        cluster.run(SECOND * 25);
        cluster.start(claimant, &[4]);
        cluster.run(SECOND * 10);
        assert_eq!(rejections(&cluster), 0, "seed {seed}");
        cluster.heal();
        let yielding = if claimant_yields { claimant } else { 0 };
        cluster.run_until(SECOND * 20, |cluster| was_rejected(cluster, yielding));
        cluster.crash(yielding);
        cluster.run(SECOND * 20);
        assert!(
            rejections(&cluster) == 1 && cluster.has_converged(),
            "seed {seed}: {}",
            cluster.describe_views()
        );
    }
}

#[test]
fn peer_that_reaches_the_original_only_through_others_refuses_the_copy() {
    let mut cluster = cluster_with_spare_host(3, 1);
    let copy = claim_name(&mut cluster, 2);
    cluster.hosts[copy].record.directory_id = cluster.hosts[0].record.directory_id;
    cluster.partition(&[0], &[1, copy]);
    cluster.partition(&[2], &[copy]);
    cluster.start(copy, &[1]);
    cluster.run(SECOND * 5);
    assert!(was_rejected(&cluster, copy) && cluster.node(copy).members().all(|it| !it.is_live()));
}

#[test]
fn exactly_one_process_yields_whenever_the_original_resumes() {
    for (seed, paused_ms) in (0..).zip((500..12_000).step_by(250)) {
        let mut cluster = cluster_with_spare_host(4, seed);
        let copy = claim_name(&mut cluster, 1 + seed % 2);
        cluster.hosts[copy].record.directory_id = cluster.hosts[0].record.directory_id;
        cluster.pause(0, Duration::from_millis(paused_ms));
        cluster.start(copy, &[1, 2]);
        cluster.run(SECOND * 35);
        assert_eq!(rejections(&cluster), 1, "seed {seed}");
        assert!(paused_ms >= 1_500 || was_rejected(&cluster, copy), "seed {seed}");
        cluster.crash(if was_rejected(&cluster, copy) { copy } else { 0 });
        assert!(cluster.has_converged(), "seed {seed}: {}", cluster.describe_views());
    }
}

#[test]
fn copy_that_one_peer_has_accepted_does_not_replace_the_original_at_the_others() {
    for seed in 0..10 {
        let mut cluster = cluster_with_spare_host(4, seed);
        let copy = claim_name(&mut cluster, 1_000_000);
        cluster.hosts[copy].record.directory_id = cluster.hosts[0].record.directory_id;
        cluster.partition(&[0, 1, 2], &[3, copy]);
        cluster.start(copy, &[3]);
        cluster.run(SECOND * 2);
        cluster.heal();
        cluster.partition(&[0], &[3]);
        cluster.run_until(SECOND * 10, |cluster| was_rejected(cluster, copy));
        cluster.crash(copy);
        cluster.heal();
        cluster.run(SECOND * 20);
        let address = cluster.hosts[copy].record.address;
        for (_, host, event) in &cluster.events {
            let is_copy_up = matches!(event, MembershipEvent::Up { record, .. } if record.address == address);
            assert!(!is_copy_up || *host == 3, "seed {seed}");
        }
        assert!(
            rejections(&cluster) == 1 && cluster.has_converged(),
            "seed {seed}: {}",
            cluster.describe_views()
        );
    }
}

#[test]
fn only_one_of_two_processes_that_refuse_each_other_yields() {
    for seed in 0..20 {
        let mut cluster = SimCluster::new(2, 0.0, seed);
        claim_name(&mut cluster, 2);
        cluster.start(0, &[1]);
        cluster.start(1, &[0]);
        cluster.run(SECOND * 60);
        assert_eq!(rejections(&cluster), 1, "seed {seed}");
    }
}

#[test]
fn copy_that_cannot_reach_its_original_learns_the_cause_from_its_seed() {
    let mut cluster = cluster_with_spare_host(3, 1);
    let copy = claim_name(&mut cluster, 2);
    cluster.hosts[copy].record.directory_id = cluster.hosts[0].record.directory_id;
    cluster.partition(&[0], &[copy]);
    cluster.start(copy, &[1]);
    cluster.run(SECOND * 3);
    let is_copy = |event: &_| matches!(event, MembershipEvent::Rejected(JoinRejection::CopyRunning { .. }));
    assert!(was_rejected(&cluster, copy) && cluster.count_events(is_copy) == 1);
}

#[test]
fn unreachable_conflicting_node_is_not_checked_repeatedly() {
    let mut cluster = cluster_with_spare_host(5, 1);
    let claimant = claim_name(&mut cluster, 7);
    cluster.partition(&[0], &[1, 2, 3, 4, claimant]);
    cluster.run(SECOND * 25);
    cluster.start(claimant, &[3]);
    cluster.run(SECOND * 2);
    cluster.heal();
    cluster.partition(&[0], &[claimant]);
    // The original node learns of the claimant from m2, fetches its record, and fails to ping it.
    let parameters_digest = cluster.hosts[0].parameters.digest();
    let mut writer = DatagramWriter::new(parameters_digest, cluster.hosts[2].record.id(), Message::Gossip);
    assert!(writer.push(&cluster.node(claimant).me().update));
    let from = cluster.hosts[2].record.gossip;
    let bytes = writer.finish();
    let before = cluster.exchanges;
    cluster
        .with_node(0, |membership, now| membership.handle(now, SwimInput::Datagram { from, bytes: &bytes }))
        .unwrap();
    cluster.run(SECOND / 2);
    let opened = cluster.exchanges - before;
    assert!((2..30).contains(&opened), "{opened} exchanges");
}
