//! Tests of the advisor: candidate order, the number of probes, and that a run distinguishes sufficient from
//! insufficient quorums.

use std::time::Duration;

use chinwag_client::Guarantees;
use chinwag_fuzz_net::{Latency, LinkFaults, Scenario};

use super::{AdviceQuery, ProbeResults};
use crate::metrics::Rate;
use crate::predict::{DelaySamples, LatencyFit};

/// Returns a query for a network in which every packet takes 20 ms.
fn query(fresh: f64) -> AdviceQuery {
    let latency = Latency::Fixed(Duration::from_millis(20));
    let links = LinkFaults { latency, ..LinkFaults::default() };
    AdviceQuery {
        target_freshness: fresh,
        read_delay: Duration::from_millis(5),
        nodes: 4,
        name_prefix: "node",
        min_replication_factor: 3,
        guarantees: None,
        scenario: Scenario::steady("slow", Duration::from_secs(10), links),
    }
}

#[test]
fn candidates_are_ordered_by_n_then_quorum_size_then_latency() {
    // Writes are slow in this fit, so raising W costs more than raising R.
    let disks = DelaySamples::from_fit(&LatencyFit::published()[1], 1);
    let candidates = query(0.9).candidates(&disks).unwrap();
    let choices: Vec<[u8; 3]> =
        candidates.iter().map(|candidate| [candidate.n, candidate.r, candidate.w]).collect();
    assert_eq!(choices[..4], [[3, 1, 1], [3, 2, 1], [3, 1, 2], [3, 3, 1]]);
    assert_eq!(choices.len(), 6 + 10, "R + W is at most N + 1, and N at most the members");
    assert!(choices.is_sorted_by_key(|[n, r, w]| (*n, r + w)));
    let overlapping = candidates.iter().filter(|candidate| candidate.r + candidate.w > candidate.n);
    assert!(overlapping.clone().count() > 0 && overlapping.into_iter().all(|it| it.predicted == 1.0));
    assert!(candidates[0].predicted < 0.9, "{candidates:?}");
}

#[test]
fn probe_count_tolerates_a_few_stale_reads() {
    for fresh in [0.9, 0.99, 0.999, 0.9999] {
        let query = query(fresh);
        let probes = query.probes();
        assert!(Rate::new(probes, probes).low > fresh);
        assert!(Rate::new(probes - 3, probes).low > fresh, "{probes}");
        assert!(query.runs() >= 10);
    }
    assert!(query(0.999).probes() > 2995);
}

#[test]
fn run_distinguishes_sufficient_from_insufficient_quorums() {
    let query = query(0.9);
    let probe = |choice| {
        let mut results = ProbeResults::default();
        for seed in 1..=2 {
            results.add(&query.run(choice, seed).unwrap(), false);
        }
        (results.fresh(), results.unanswered)
    };
    let (one, unanswered) = probe([3, 1, 1]);
    assert!(one.n > 50 && one.high < 0.9, "a read 5 ms after misses what takes 20: {one:?}");
    assert_eq!(unanswered, 0);
    let (overlapping, _) = probe([3, 2, 2]);
    assert_eq!(overlapping.rate, Some(1.0), "{overlapping:?}");
}

#[test]
fn session_guarantee_makes_r1_fresh_at_the_cost_of_read_latency() {
    let query = AdviceQuery { guarantees: Some(Guarantees::READ_YOUR_WRITES), ..query(0.9) };
    let mut results = ProbeResults::default();
    results.add(&query.run([3, 1, 1], 1).unwrap(), true);
    assert_eq!(results.fresh().rate, Some(1.0));
    assert!(results.latencies_ns.iter().max() >= Some(&40_000_000), "{results:?}");
}
