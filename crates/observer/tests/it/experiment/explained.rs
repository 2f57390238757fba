//! Tests of stale read explanations, on simulated runs with one injected fault: the explanation names that
//! fault, and agrees with the replicas' responses.

use std::time::Duration;

use chinwag_history::compact::CompactHistory;
use chinwag_history::explain::{CauseKind, StaleReadExplanation, WritePropagation, explain};
use chinwag_history::history::{History, RepairMechanism};
use chinwag_history::metrics::{StalenessChecker, VisibilityEvidence, WriteOrder};
use chinwag_observer::experiment::{ClusterPlan, ClusterShape};

use super::run_on;

fn simulate(step: &str) -> History {
    let scenario = format!(
        "name = 'planted'\nduration = '20s'\n[links]\nlatency = '2ms'\n[[step]]\nat = '2s'\nphase = 'planted'\n{step}"
    );
    let cluster = ClusterPlan {
        anti_entropy: Some(Duration::from_secs(2)),
        ..ClusterPlan::new(ClusterShape::Nodes(3))
    };
    let results = run_on(cluster, &scenario);
    assert_eq!(results.violations, []);
    results.history
}

/// Returns the explanations of the stale reads that a fault caused, rather than normal propagation delay.
fn fault_explanations(history: &History) -> Vec<StaleReadExplanation> {
    let compact_history = CompactHistory::from_history(history);
    let stale = (0..compact_history.key_count()).flat_map(|key| {
        let operations = compact_history.operations(key);
        let order = WriteOrder::new(operations.iter().collect(), VisibilityEvidence::ReturnedOrCovered);
        let verdicts = StalenessChecker::new(&order).verdicts().into_iter();
        verdicts.filter(|verdict| verdict.missing > 0).map(|verdict| verdict.operation).collect::<Vec<_>>()
    });
    stale
        .map(|id| explain(history, id).unwrap())
        .filter(|explanation| explanation.cause.kind != CauseKind::InFlight)
        .collect()
}

fn link(from: &str, to: &str) -> Option<(String, String)> {
    Some((from.to_owned(), to.to_owned()))
}

#[cfg(feature = "long")]
#[test]
fn explanation_names_slow_link_and_delayed_message() {
    let history = simulate("links = { from = ['node0'], to = ['node2'], latency = '300ms' }");
    let explanations = fault_explanations(&history);
    assert!(explanations.len() >= 5, "{}", explanations.len());
    for StaleReadExplanation { cause, write, replicas, .. } in &explanations {
        assert_eq!((cause.kind, &cause.link), (CauseKind::Late, &link("node0", "node2")), "{cause:?}");
        assert_eq!((&*write.coordinator, &*cause.replica), ("node0", "node2"));
        let span = replicas.iter().find(|it| it.name == "node2").and_then(|it| it.write.as_ref()).unwrap();
        assert!(span.served.unwrap() - span.request_sent >= 300_000_000, "{span:?}");
        assert_eq!(span.request_packets.map(|it| it.max_delay / 1_000_000), Some(300), "{span:?}");
        assert!(cause.description.contains("in the phase \"planted\""), "{}", cause.description);
    }
}

#[cfg(feature = "long")]
#[test]
fn explanation_names_one_way_blocked_link() {
    let heal = "\n[[step]]\nat = '12s'\nheal = true";
    let history = simulate(&format!("block = {{ from = ['node0'], to = ['node2'] }}{heal}"));
    let explanations = fault_explanations(&history);
    assert!(explanations.len() >= 5, "{}", explanations.len());
    for StaleReadExplanation { cause, .. } in &explanations {
        assert_eq!((cause.kind, &cause.link), (CauseKind::Blocked, &link("node0", "node2")), "{cause:?}");
    }
}

/// A read that a single replica answered shows independently which writes that replica had.
#[test]
fn inferred_replica_state_matches_read_responses() {
    let restart = "\n[[step]]\nat = '8s'\nrestart = 'node1'\n";
    let partition = "[[step]]\nat = '10s'\npartition = [['node0'], ['node1', 'node2']]\n[[step]]\nat = '14s'\nheal = true";
    let mut history = simulate(&format!("crash = 'node1'{restart}{partition}"));
    assert!(history.repairs.iter().any(|it| it.by == RepairMechanism::Hint));
    assert!(history.repairs.iter().any(|it| matches!(it.by, RepairMechanism::Operation(_))));
    let reads = history.operations.iter_mut().filter(|it| it.is_answered_read());
    // Remove the responding replicas from the history, so that the inference cannot use them.
    let responders: Vec<(u64, String)> =
        reads.filter_map(|read| Some((read.id, std::mem::take(&mut read.replicas).pop()?))).collect();
    let mut with = 0;
    let mut without = 0;
    for key in (0..8).map(|key| format!("key{key}")) {
        let order = WriteOrder::new(
            history.operations.iter().filter(|it| it.key == key).collect(),
            VisibilityEvidence::ReturnedOrCovered,
        );
        let holders = WritePropagation::new(&history, &order, &key);
        let all: Vec<_> = order.writes().map(|(slot, _)| holders.deliveries_of(slot)).collect();
        for read in order.operations() {
            let Some((_, replica)) = responders.iter().find(|(id, _)| *id == read.id) else { continue };
            let served =
                read.spans.iter().find(|span| span.replica == *replica).and_then(|span| span.served).unwrap();
            for (slot, write) in order.writes().filter(|(_, write)| write.is_acknowledged_write()) {
                let had = all[slot as usize].get(&**replica).map(|had| had.at);
                // At the same instant the order is unknown.
                if had == Some(served) {
                    continue;
                }
                let knew = read.seen.as_ref().unwrap().covers(write.dot.unwrap());
                assert_eq!(
                    had.is_some_and(|at| at < served),
                    knew,
                    "{replica} in get {}: {write:?} {had:?}",
                    read.id
                );
                if knew { with += 1 } else { without += 1 }
            }
        }
    }
    assert!(with > 100 && without > 100, "{with} {without}");
}
