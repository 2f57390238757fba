//! Tests of the advisor: candidate order, the number of probes, and that a run distinguishes sufficient from
//! insufficient quorums.

use std::time::Duration;

use chinwag_client::Guarantees;
use chinwag_history::predict::{DelaySamples, LatencyFit};
use chinwag_history::statistics::Rate;
use chinwag_observer::advise::{AdviceQuery, CandidateResult, QuorumCandidate};
use chinwag_observer::spec::ExperimentFile;
use chinwag_observer::sweep::{Measurements, RunSamples, SweepRun};

/// Returns a query for reads immediately after their writes, on a network in which every packet takes 20 ms.
fn query(target_freshness: f64) -> AdviceQuery {
    let file =
        ExperimentFile::parse("slow.toml", "duration = '3s'\ntopology.nodes = 4\nlinks.latency = '20ms'");
    AdviceQuery {
        target_freshness,
        read_delay: Duration::ZERO,
        spec: file.unwrap().resolve(&[]).unwrap(),
        only: None,
        precision: None,
        max_seeds: 1000,
    }
}

fn candidate([n, r, w]: [u8; 3]) -> QuorumCandidate {
    QuorumCandidate {
        n,
        r,
        w,
        predicted: 1.0,
        latency_ms: 2.0,
        predicted_read_p99_9_ms: 1.0,
        predicted_write_p99_9_ms: 1.0,
    }
}

fn probe(query: &AdviceQuery, choice: [u8; 3]) -> (CandidateResult, Measurements) {
    let measured =
        Measurements::from_iter([RunSamples::from(query.configuration(choice).simulate(1).unwrap())]);
    (query.evaluate(candidate(choice), &measured), measured)
}

#[test]
fn candidates_are_ordered_by_quorum_size_then_latency() {
    // Writes are slow in this fit, so raising W costs more than raising R.
    let disks = DelaySamples::from_fit(&LatencyFit::published()[1], 1);
    let candidates = query(0.9).candidates(3, &disks).unwrap();
    let choices: Vec<[u8; 3]> =
        candidates.iter().map(|candidate| [candidate.n, candidate.r, candidate.w]).collect();
    assert_eq!(choices[..4], [[3, 1, 1], [3, 2, 1], [3, 1, 2], [3, 3, 1]]);
    assert_eq!(choices.len(), 6, "R + W is at most N + 1");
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
    let (one, _) = probe(&query(0.9), [3, 1, 1]);
    assert!(one.reads > 50 && one.high < 0.9 && !one.meets, "{one:?}");
    assert_eq!((one.availability, one.tolerated_failures), (Some(1.0), 2));
    let (overlapping, _) = probe(&query(0.9), [3, 3, 1]);
    assert_eq!((overlapping.fresh, overlapping.meets, overlapping.tolerated_failures), (Some(1.0), true, 0));
}

#[test]
fn session_guarantee_makes_r1_fresh_at_the_cost_of_read_latency() {
    let mut query = query(0.9);
    query.spec.workload.guarantee = Some(Guarantees::READ_YOUR_WRITES);
    let (result, measured) = probe(&query, [3, 1, 1]);
    assert_eq!(result.fresh, Some(1.0));
    assert!(measured.read_service.p50_ms >= Some(40.0), "{measured:?}");
}

#[test]
fn failed_reads_and_writes_lower_availability() {
    let run = SweepRun { reads: 60, failed_reads: 30, writes: 90, failed_writes: 20, ..SweepRun::default() };
    let measured = Measurements { runs: vec![run], ..Measurements::default() };
    let result = query(0.9).evaluate(candidate([3, 2, 2]), &measured);
    assert_eq!((result.fresh, result.availability), (Some(1.0), Some(0.75)));
}

#[test]
fn only_candidates_near_the_target_get_more_seeds() {
    let query = AdviceQuery { precision: "0.3%".parse().ok(), ..query(0.99) };
    let needs_more =
        |stale| query.next_batch(&vec![SweepRun { reads: 200, stale, ..SweepRun::default() }; 20]).is_some();
    assert_eq!([0, 2, 30].map(needs_more), [false, true, false]);
}
