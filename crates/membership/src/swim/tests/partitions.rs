//! Tests of network partitions and their healing.

use crate::swim::tests::sim::{SECOND, SimCluster};
use crate::swim::{MemberState, MembershipEvent};

#[test]
fn cluster_merges_within_seconds_after_network_partition_heals() {
    for (members, loss) in [(4, 0.0), (6, 0.05), (20, 0.05)] {
        for seed in 0..5 {
            let mut cluster = SimCluster::converged(members, loss, seed);
            let (one, other): (Vec<usize>, Vec<usize>) = (0..members).partition(|host| *host < members / 2);
            cluster.partition(&one, &other);
            cluster.run(SECOND * 30);
            for (here, there) in [(&one, &other), (&other, &one)] {
                assert!(here.iter().all(|host| {
                    there.iter().all(|peer| cluster.state(*host, *peer) == Some(MemberState::Down))
                }));
                assert!(here.iter().all(|host| {
                    here.iter().all(|peer| cluster.state(*host, *peer) == Some(MemberState::Alive))
                }));
            }
            cluster.heal();
            cluster.events.clear();
            let elapsed = cluster.run_until(SECOND * 30, SimCluster::has_converged);
            assert!(elapsed < SECOND * 6, "seed {seed}, {members} members: {elapsed:?}");
            // The cluster stays merged, and neither side accepted the other's claim that its own members are
            // down.
            cluster.run(SECOND * 30);
            assert_eq!(
                cluster.count_events(|event| matches!(event, MembershipEvent::Down(_))),
                0,
                "seed {seed}"
            );
        }
    }
}

#[test]
fn long_network_partition_heals_without_seeds() {
    let mut cluster = SimCluster::converged(5, 0.0, 4);
    cluster.partition(&[4], &[0, 1, 2, 3]);
    cluster.run(SECOND * 600);
    cluster.heal();
    let elapsed = cluster.run_until(SECOND * 30, SimCluster::has_converged);
    assert!(elapsed < SECOND * 6, "{elapsed:?}");
}

#[test]
fn node_wrongly_declared_down_rejoins() {
    let mut cluster = SimCluster::converged(5, 0.0, 4);
    // The node receives all messages, but none of its own arrive.
    (0..4).for_each(|host| cluster.block(4, host));
    cluster.run_until(SECOND * 20, |cluster| cluster.all_see(4, MemberState::Down));
    cluster.heal();
    let elapsed = cluster.run_until(SECOND * 10, SimCluster::has_converged);
    assert!(elapsed < SECOND * 5, "{elapsed:?}");
}
