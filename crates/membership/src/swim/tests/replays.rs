//! Tests that replay valid messages at a later time.

use std::time::Duration;

use crate::ring::{Position, Tokens};
use crate::swim::tests::sim::{SECOND, SimCluster};
use crate::swim::{MemberMetadata, MemberState, MembershipEvent};

/// Runs a cluster for a minute and records all messages. Six nodes join; one is suspected and refutes, one
/// changes its tokens, one crashes and restarts, and one leaves and restarts.
fn recorded_cluster(seed: u64) -> SimCluster {
    let mut cluster = SimCluster::new(6, 0.05, seed);
    cluster.start_recording();
    for host in 0..6 {
        cluster.start(host, &[0]);
    }
    cluster.run(SECOND * 5);
    cluster.pause(1, Duration::from_millis(3_500));
    cluster.run(SECOND * 10);
    cluster.with_node(2, |membership, now| {
        let record = membership.me().record();
        let address = record.address;
        let gossip = record.gossip;
        let version = "other".to_owned();
        let tokens = Tokens::Explicit(vec![Position(7)]);
        membership.set_metadata(now, MemberMetadata { address, gossip, tokens, version }).unwrap();
    });
    cluster.crash(3);
    cluster.run(SECOND * 15);
    cluster.restart(3, &[0]);
    cluster.leave(4);
    cluster.run(SECOND * 10);
    cluster.restart(4, &[0]);
    cluster.run(SECOND * 20);
    assert!(cluster.has_converged(), "seed {seed}: {}", cluster.describe_views());
    let happened = |condition: fn(&MembershipEvent) -> bool| cluster.count_events(condition) > 0;
    assert!(
        happened(|event| matches!(event, MembershipEvent::Down(_)))
            && happened(|event| matches!(event, MembershipEvent::Left(_)))
    );
    assert!(happened(|event| matches!(event, MembershipEvent::Refuted(_))), "seed {seed}");
    cluster.events.clear();
    cluster
}

#[test]
fn replaying_all_messages_has_no_effect() {
    for seed in 0..3 {
        let mut cluster = recorded_cluster(seed);
        let stale: u64 = (0..6).map(|host| cluster.node(host).counters().stale).sum();
        let replayed = cluster.replay(SECOND * 3);
        assert!(replayed > 1_000, "{replayed}");
        cluster.run(SECOND * 60);
        assert!(cluster.has_converged(), "seed {seed}: {}", cluster.describe_views());
        assert_eq!(cluster.events, [], "seed {seed}");
        let now_stale: u64 = (0..6).map(|host| cluster.node(host).counters().stale).sum();
        assert!(now_stale > stale + 100, "{stale} became {now_stale}");
    }
}

#[test]
fn replay_does_not_resurrect_down_or_left_members() {
    let mut cluster = recorded_cluster(7);
    cluster.crash(3);
    cluster.leave(4);
    cluster.run(SECOND * 30);
    cluster.events.clear();
    cluster.replay(SECOND * 3);
    cluster.run(SECOND * 60);
    assert!(
        cluster.all_see(3, MemberState::Down) && cluster.all_see(4, MemberState::Left),
        "{}",
        cluster.describe_views()
    );
    let about_others = |event: &MembershipEvent| !matches!(event, MembershipEvent::SeedUnreachable { .. });
    assert_eq!(cluster.count_events(about_others), 0, "{:?}", cluster.events);
}
