//! Tests of the agreement on cluster time.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use chinwag_membership::Name;

use super::*;

const HOUR_MS: u64 = 3_600_000;

#[derive(Debug)]
struct ManualClock(AtomicU64);

impl WallClock for ManualClock {
    fn now(&self) -> Duration {
        Duration::from_millis(self.0.load(Relaxed))
    }
}

fn cluster_time_at(now_ms: u64) -> (Arc<ManualClock>, ClusterTime) {
    let wall_clock = Arc::new(ManualClock(AtomicU64::new(now_ms)));
    (wall_clock.clone(), ClusterTime::new(wall_clock))
}

fn node_id(name: &str) -> NodeId {
    Name::new(name).unwrap().id()
}

/// Finishes a round with these responses, each a peer's name, wall clock time and cluster time.
fn finish_round(
    cluster_time: &ClusterTime,
    members: usize,
    responses: &[(&str, u64, Option<u64>)],
) -> Option<i64> {
    let now = Instant::now();
    let measure = |&(from, wall_ms, agreed_ms)| {
        let node = node_id(from);
        (
            node,
            cluster_time
                .measure(now, TimeResponse { node, wall_ms, agreed_ms, high_water_ms: None, members }),
        )
    };
    cluster_time.finish_round(now, &responses.iter().map(measure).collect(), members, members)
}

#[test]
fn agreement_needs_a_strict_majority_of_clocks() {
    assert_eq!(majority([0, 3_600_000_000, 400_000], 3), Some(0));
    assert_eq!(majority([0, 3_600_000_000], 2), None);
    assert_eq!(majority([0, 400_000], 5), None, "of the others nothing was heard");
    assert_eq!(majority([0, 1_000_001, 2_000_002], 3), None);
    assert_eq!(majority([7], 0), Some(7));
    assert_eq!(majority([], 0), None);
}

#[tokio::test(start_paused = true)]
async fn first_nodes_adopt_majority_time_and_ignore_later_wall_clock_jumps() {
    let (wall_clock, cluster_time) = cluster_time_at(HOUR_MS);
    finish_round(&cluster_time, 3, &[("b", 2 * HOUR_MS, None)]);
    assert_eq!((cluster_time.now_ms(), cluster_time.agreed_ms()), (HOUR_MS, None), "two that differ");
    assert!(!cluster_time.wait_until_ready(Instant::now()).await, "the third may know");
    finish_round(&cluster_time, 3, &[("b", 2 * HOUR_MS, None), ("c", 2 * HOUR_MS + 300, None)]);
    assert_eq!(cluster_time.agreed_ms(), Some(2 * HOUR_MS));
    assert!(cluster_time.wait_until_ready(Instant::now()).await);
    assert_eq!(
        cluster_time.newly_skewed(node_id("a")),
        [(node_id("a"), -3_600_000)],
        "its own is the wrong one"
    );
    assert_eq!(cluster_time.newly_skewed(node_id("a")), [], "that is said once");

    wall_clock.0.store(9 * HOUR_MS, Relaxed);
    tokio::time::advance(Duration::from_secs(5)).await;
    finish_round(&cluster_time, 3, &[]);
    assert_eq!(cluster_time.now_ms(), 2 * HOUR_MS + 5000);
}

#[tokio::test(start_paused = true)]
async fn late_node_adopts_cluster_time_and_drift_is_corrected() {
    let (_, cluster_time) = cluster_time_at(HOUR_MS);
    finish_round(&cluster_time, 5, &[("b", 5 * HOUR_MS, Some(2 * HOUR_MS))]);
    assert_eq!(cluster_time.agreed_ms(), Some(2 * HOUR_MS), "one that knows is enough");
    let others = |time| ["b", "c", "d"].map(|member| (member, time, Some(time)));
    finish_round(&cluster_time, 5, &others(2 * HOUR_MS + 200));
    assert_eq!(cluster_time.agreed_ms(), Some(2 * HOUR_MS), "that little may be the network's");
    finish_round(&cluster_time, 5, &others(3 * HOUR_MS));
    assert_eq!(cluster_time.agreed_ms(), Some(3 * HOUR_MS), "as after a machine stood still");
    finish_round(&cluster_time, 5, &others(4 * HOUR_MS)[..1]);
    assert_eq!(cluster_time.agreed_ms(), None, "one says this, one that");
}

#[tokio::test(start_paused = true)]
async fn majority_uses_largest_reported_cluster_size() {
    for (members, agreed) in [(2, Some(HOUR_MS)), (5, None)] {
        let (_, cluster_time) = cluster_time_at(HOUR_MS);
        let response = TimeResponse {
            node: node_id("b"),
            wall_ms: HOUR_MS,
            agreed_ms: None,
            high_water_ms: None,
            members,
        };
        let now = Instant::now();
        cluster_time.finish_round(
            now,
            &BTreeMap::from([(response.node, cluster_time.measure(now, response))]),
            2,
            2,
        );
        assert_eq!(cluster_time.agreed_ms(), agreed, "of {members}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_round_started_after_the_doubt_confirms_the_time() {
    let (_, cluster_time) = cluster_time_at(HOUR_MS);
    let response = TimeResponse {
        node: node_id("b"),
        wall_ms: 0,
        agreed_ms: Some(HOUR_MS),
        high_water_ms: None,
        members: 3,
    };
    let responses = || BTreeMap::from([(response.node, cluster_time.measure(Instant::now(), response))]);
    let before = Instant::now();
    tokio::time::advance(Duration::from_millis(1)).await;
    assert!(!cluster_time.request_confirmation());
    cluster_time.finish_round(before, &responses(), 3, 3);
    assert!(!cluster_time.request_confirmation());
    cluster_time.finish_round(Instant::now(), &BTreeMap::new(), 3, 3);
    assert!(!cluster_time.request_confirmation(), "nobody answered");
    cluster_time.finish_round(Instant::now(), &responses(), 3, 3);
    assert!(cluster_time.request_confirmation());
    tokio::time::advance(CONFIRMED_FOR).await;
    assert!(!cluster_time.request_confirmation(), "it may have stood still since");
}

#[tokio::test(start_paused = true)]
async fn a_slow_comparison_does_not_move_a_synchronised_clock() {
    for (peer_is_ahead_by, expected) in [(0, HOUR_MS + 80), (300, HOUR_MS + 420)] {
        let (wall_clock, cluster_time) = cluster_time_at(HOUR_MS);
        let sent_at = Instant::now();
        // The request waits 80 ms for a handshake, and the response takes no time.
        tokio::time::advance(Duration::from_millis(80)).await;
        wall_clock.0.store(HOUR_MS + 80, Relaxed);
        let time = HOUR_MS + 80 + peer_is_ahead_by;
        let response = TimeResponse {
            node: node_id("b"),
            wall_ms: time,
            agreed_ms: Some(time),
            high_water_ms: None,
            members: 3,
        };
        cluster_time.finish_round(
            sent_at,
            &BTreeMap::from([(response.node, cluster_time.measure(sent_at, response))]),
            3,
            3,
        );
        assert_eq!(cluster_time.agreed_ms(), Some(expected));
    }
}

#[tokio::test(start_paused = true)]
async fn isolated_node_falls_back_to_its_wall_clock() {
    let (_, alone) = cluster_time_at(HOUR_MS);
    finish_round(&alone, 1, &[]);
    assert!(alone.wait_until_ready(Instant::now()).await);
    let (_, isolated) = cluster_time_at(HOUR_MS);
    finish_round(&isolated, 2, &[("b", 2 * HOUR_MS, None)]);
    assert!(!isolated.wait_until_ready(Instant::now()).await, "there may be others, whom it has not met yet");
    tokio::time::advance(FALLBACK_AFTER).await;
    finish_round(&isolated, 3, &[]);
    assert!(isolated.wait_until_ready(Instant::now()).await);
    assert_eq!((isolated.now_ms(), isolated.agreed_ms()), (HOUR_MS, None));
}

#[tokio::test(start_paused = true)]
async fn cluster_time_follows_a_correction_only_when_no_clock_contradicts_it() {
    let [wrong, right] = [2 * HOUR_MS, HOUR_MS];
    let (wall_clock, cluster_time) = cluster_time_at(wrong);
    let compare = |b, c| finish_round(&cluster_time, 3, &[("b", b, Some(wrong)), ("c", c, Some(wrong))]);
    compare(wrong, wrong);
    wall_clock.0.store(right, Relaxed);
    assert_eq!(cluster_time.reliable_ms(), None, "the jump has not been compared with the peers");
    compare(wrong, wrong);
    assert_eq!(cluster_time.reliable_ms(), None, "the peers may have responded before the jump");
    cluster_time.finish_round(Instant::now(), &BTreeMap::new(), 1, 3);
    assert_eq!(cluster_time.agreed_ms(), Some(wrong), "the peers have only shut down");
    assert_eq!(cluster_time.reliable_ms(), None, "their clocks may have jumped too");
    compare(right, wrong);
    assert_eq!(cluster_time.reliable_ms(), Some(wrong));
    assert_eq!(compare(right, right), Some(-3_600_000));
    assert_eq!(cluster_time.reliable_ms(), Some(right));

    let (_, restarted) = cluster_time_at(right);
    let now = Instant::now();
    let response = cluster_time.time_response(node_id("a"), 3);
    restarted.finish_round(now, &[(response.node, restarted.measure(now, response))].into(), 3, 3);
    assert_eq!(cluster_time.high_water().time_us, wrong * 1000);
    assert_eq!(restarted.high_water(), cluster_time.high_water());
}

#[tokio::test(start_paused = true)]
async fn each_jump_is_reported_once_and_the_high_water_time_never_falls() {
    let (wall_clock, cluster_time) = cluster_time_at(5 * HOUR_MS);
    let correct_to = |hours: u64| {
        let time = hours * HOUR_MS;
        wall_clock.0.store(time, Relaxed);
        let jump_ms = finish_round(&cluster_time, 3, &[("b", time, None), ("c", time, None)]);
        let HighWaterTime { time_us, setback_ms } = cluster_time.high_water();
        (jump_ms.map(|it| it / 3_600_000), time_us / 1000 / HOUR_MS, setback_ms / HOUR_MS)
    };
    assert_eq!(
        [5, 8, 8, 5, 4, 6, 9].map(correct_to),
        [
            (None, 5, 0),
            (Some(3), 8, 0),
            (None, 8, 0),
            (Some(-3), 8, 3),
            (Some(-1), 8, 4),
            (Some(2), 8, 2),
            (Some(3), 9, 0)
        ]
    );
}

#[tokio::test(start_paused = true)]
async fn only_member_reports_a_jump_of_its_wall_clock() {
    for (members, jump_ms) in [(1, Some(3_600_000)), (3, None)] {
        let (wall_clock, cluster_time) = cluster_time_at(HOUR_MS);
        assert_eq!(finish_round(&cluster_time, members, &[]), None);
        wall_clock.0.store(2 * HOUR_MS, Relaxed);
        assert_eq!([(); 2].map(|()| finish_round(&cluster_time, members, &[])), [jump_ms, None]);
    }
}

#[tokio::test(start_paused = true)]
async fn restarted_node_resumes_its_high_water_time() {
    let saved = HighWaterTime { time_us: 5 * HOUR_MS * 1000, setback_ms: HOUR_MS };
    // The wall clocks, the setback of a peer that knows cluster time, and the resulting jump and setback.
    let cases = [
        (6 * HOUR_MS, None, (None, HOUR_MS)),
        (6 * HOUR_MS, Some(0), (None, 0)),
        (2 * HOUR_MS, None, (Some(-7_200_000), 3 * HOUR_MS + 500)),
        (2 * HOUR_MS, Some(4 * HOUR_MS), (None, 4 * HOUR_MS)),
    ];
    for (wall_ms, setback_of_peer_ms, expected) in cases {
        let (_, cluster_time) = cluster_time_at(wall_ms);
        cluster_time.estimate.lock().setback = Setback::resumed(saved);
        assert_eq!(cluster_time.high_water().time_us, saved.time_us.max((wall_ms + HOUR_MS) * 1000));
        let response = TimeResponse {
            node: node_id("b"),
            wall_ms,
            agreed_ms: setback_of_peer_ms.map(|_| wall_ms),
            high_water_ms: setback_of_peer_ms.map(|setback_ms| wall_ms + setback_ms),
            members: 3,
        };
        let now = Instant::now();
        let jump_ms = cluster_time.finish_round(
            now,
            &[(response.node, cluster_time.measure(now, response))].into(),
            3,
            3,
        );
        assert_eq!((jump_ms, cluster_time.high_water().setback_ms), expected);
    }
}
