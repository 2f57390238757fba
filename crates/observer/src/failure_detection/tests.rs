//! Tests of the failure detector evaluation, on hand-written node runs.

use super::*;

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

fn change(at: u64, kind: MemberChangeKind, name: &str, generation: u64) -> (Duration, MemberChange) {
    let change = MemberChange {
        at_ms: 0,
        kind,
        name: name.to_owned(),
        address: ([127, 0, 0, 1], 1).into(),
        incarnation: 0,
        generation,
        by: None,
    };
    (seconds(at), change)
}

fn node_run(node: &str, from: u64, until: Option<u64>, generation: u64) -> NodeRun {
    let from = seconds(from);
    let until = until.map(seconds);
    NodeRun { node: node.to_owned(), from, until, generation, changes: Vec::new() }
}

/// Returns three nodes that know each other from the start.
fn three_nodes() -> [NodeRun; 3] {
    ["a", "b", "c"].map(|node| {
        let mut run = node_run(node, 0, None, 1);
        let others = ["a", "b", "c"].into_iter().filter(|name| *name != node);
        run.changes.extend(others.map(|other| change(0, MemberChangeKind::Up, other, 1)));
        run
    })
}

fn scenario(steps: &str) -> Scenario {
    Scenario::parse(&format!("name = \"made up\"\nduration = \"60s\"\n{steps}")).unwrap()
}

const NETWORK_PARTITION: &str = r#"
[[step]]
at = "10s"
partition = [["a"], ["b", "c"]]
[[step]]
at = "20s"
heal = true
"#;

fn pairs(stats: &FailureDetectorStats) -> Vec<(&str, &str)> {
    stats.false_positives.iter().map(|positive| (positive.node.as_str(), positive.peer.as_str())).collect()
}

#[test]
fn partitioned_node_is_not_a_false_positive() {
    let [mut a, mut b, mut c] = three_nodes();
    a.changes.push(change(15, MemberChangeKind::Down, "b", 1));
    // Within the grace period after the heal.
    b.changes.push(change(22, MemberChangeKind::Down, "a", 1));
    assert_eq!(
        pairs(&FailureDetectorStats::new(&[a.clone(), b.clone(), c.clone()], &scenario(NETWORK_PARTITION))),
        []
    );
    c.changes.push(change(16, MemberChangeKind::Down, "b", 1));
    b.changes.push(change(40, MemberChangeKind::Down, "a", 1));
    let stats = FailureDetectorStats::new(&[a, b, c], &scenario(NETWORK_PARTITION));
    assert_eq!(pairs(&stats), [("b", "a"), ("c", "b")]);
}

#[test]
fn blocked_links_and_pauses_are_not_false_positives() {
    let [mut a, mut b, c] = three_nodes();
    a.changes.push(change(12, MemberChangeKind::Down, "b", 1));
    b.changes.push(change(12, MemberChangeKind::Down, "a", 1));
    b.changes.push(change(12, MemberChangeKind::Down, "c", 1));
    let runs = [a, b, c];
    let block = "[[step]]\nat = \"5s\"\nblock = { from = \"a\", to = \"b\" }\n";
    assert_eq!(pairs(&FailureDetectorStats::new(&runs, &scenario(block))), [("b", "c")]);
    for (drop, expected) in [(1.0, 1), (0.5, 3)] {
        let lossy = format!("step = [{{ at = '5s', links = {{ from = 'a', to = 'b', drop = {drop} }} }}]");
        assert_eq!(pairs(&FailureDetectorStats::new(&runs, &scenario(&lossy))).len(), expected);
    }
    let pause = "[[step]]\nat = \"5s\"\npause = { node = \"b\", for = \"4s\" }\n";
    assert_eq!(pairs(&FailureDetectorStats::new(&runs, &scenario(pause))), []);
    let long_ago = "[[step]]\nat = \"1s\"\npause = { node = \"b\", for = \"1s\" }\n";
    assert_eq!(pairs(&FailureDetectorStats::new(&runs, &scenario(long_ago))).len(), 3);
}

#[test]
fn crashed_node_and_old_generation_are_not_false_positives() {
    let [mut a, mut b, c] = three_nodes();
    b.until = Some(seconds(10));
    a.changes.push(change(15, MemberChangeKind::Down, "b", 1));
    let restarted = node_run("b", 20, None, 2);
    a.changes.push(change(21, MemberChangeKind::Down, "b", 1));
    let stats =
        FailureDetectorStats::new(&[a.clone(), b.clone(), c.clone(), restarted.clone()], &scenario(""));
    assert_eq!(pairs(&stats), []);
    a.changes.push(change(22, MemberChangeKind::Down, "b", 2));
    assert_eq!(pairs(&FailureDetectorStats::new(&[a, b, c, restarted], &scenario(""))), [("a", "b")]);
}

#[test]
fn views_converge_when_all_nodes_see_each_other_alive() {
    let [mut a, b, mut c] = three_nodes();
    let after =
        |runs: &[NodeRun]| FailureDetectorStats::new(runs, &scenario(NETWORK_PARTITION)).converged_after_ms;
    assert_eq!(after(&[a.clone(), b.clone(), c.clone()]), Some(0.0), "nobody noticed the cut");
    a.changes.push(change(15, MemberChangeKind::Down, "b", 1));
    assert_eq!(after(&[a.clone(), b.clone(), c.clone()]), None);
    a.changes.push(change(21, MemberChangeKind::Up, "b", 1));
    c.changes.push(change(18, MemberChangeKind::Suspect, "a", 1));
    c.changes.push(change(23, MemberChangeKind::Refuted, "a", 1));
    assert_eq!(after(&[a, b, c]), Some(3000.0));
}

#[test]
fn restart_is_detected_when_all_peers_see_the_new_generation() {
    let [mut a, mut b, mut c] = three_nodes();
    b.until = Some(seconds(10));
    let mut restarted = node_run("b", 20, None, 2);
    restarted.changes =
        vec![change(21, MemberChangeKind::Up, "a", 1), change(21, MemberChangeKind::Up, "c", 1)];
    // A late update about the previous generation.
    a.changes.push(change(20, MemberChangeKind::Refuted, "b", 1));
    a.changes.push(change(21, MemberChangeKind::Up, "b", 2));
    c.changes.push(change(24, MemberChangeKind::Up, "b", 2));
    let steps = "[[step]]\nat = \"10s\"\ncrash = \"b\"\n[[step]]\nat = \"20s\"\nrestart = \"b\"\n";
    let stats = FailureDetectorStats::new(&[a, b, c, restarted], &scenario(steps));
    assert_eq!(stats.restart_known_after_ms, Some(4000.0));
    assert_eq!(stats.converged_after_ms, Some(4000.0));
}

#[test]
fn peer_that_misses_a_restart_is_not_ignored() {
    let [mut a, mut b, mut c] = three_nodes();
    b.until = Some(seconds(10));
    // The node starts later than its step, as in a live run.
    let restarted = node_run("b", 21, None, 2);
    a.changes.push(change(22, MemberChangeKind::Up, "b", 2));
    let steps = scenario("step = [{ at = '10s', crash = 'b' }, { at = '20s', restart = 'b' }]");
    let missed = FailureDetectorStats::new(&[a.clone(), b.clone(), c.clone(), restarted.clone()], &steps);
    let expected = FailureDetectorStats {
        unconverged_runs: 1,
        unnoticed_restarts: 1,
        ..FailureDetectorStats::default()
    };
    assert_eq!(missed, expected);

    c.until = Some(seconds(30));
    assert_eq!(FailureDetectorStats::new(&[a, b, c, restarted], &steps).restart_known_after_ms, Some(9000.0));
}
