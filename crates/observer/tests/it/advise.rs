//! Tests of the advisor: candidate order, the numbers of probes and runs, and the verdicts. The calibration suite
//! checks the advisor's figures.

use std::time::Duration;

use chinwag_history::statistics::Proportion;
use chinwag_observer::advise::AdviceVerdict::{Inconclusive, Meets, Misses};
use chinwag_observer::advise::{
    AdviceQuery, AdviceVerdict, CandidateResult, InconclusiveReason, QuorumCandidate,
};
use chinwag_observer::measures::{Measure, ResultTable, SeedResults};
use chinwag_observer::spec::SamplingPlan;
use chinwag_observer::sweep::ProbeResults;

const SLOW_LINKS: &str = "duration = '500ms'\ntopology.nodes = 3\nlinks.latency = '20ms'";
const R1_W1: QuorumCandidate =
    QuorumCandidate { n: 3, r: 1, w: 1, first_replica: false, max_staleness: None };

/// Returns a query on the experiment file `text`.
pub(crate) fn query(text: &str, target_freshness: f64, within_ms: u64) -> AdviceQuery {
    AdviceQuery {
        target_freshness,
        read_delay: Duration::from_millis(within_ms),
        spec: crate::parse(text).resolve(&[]).unwrap(),
        only: None,
        sampling: SamplingPlan::default(),
    }
}

/// Evaluates a candidate from five runs.
pub(crate) fn probe(query: &AdviceQuery, [n, r, w]: [u8; 3]) -> (CandidateResult, ResultTable) {
    let candidate = QuorumCandidate { n, r, w, first_replica: false, max_staleness: None };
    let measured = (1..=5).map(|seed| query.configuration(candidate).sample(seed).unwrap()).collect();
    (query.evaluate(candidate, &measured), measured)
}

/// Returns a run with 200 probes and 1,000 reads.
fn run(stale_probes: u64, stale_reads: u64, predicted: f64) -> SeedResults {
    let results = ProbeResults {
        probes: 200,
        fresh_probes: 200 - stale_probes,
        stale_reads,
        single_replica_reads: 0,
        predicted: Some(predicted),
    };
    let mut seed = SeedResults { freshness: Some(results), ..SeedResults::default() };
    seed.figures.whole_run.insert(Measure::Stale, Proportion::new(0, 1000).into());
    seed
}

/// Returns a run in which two thirds of the reads have failed.
fn overloaded_run() -> SeedResults {
    let mut seed = run(0, 0, 1.0);
    seed.figures.whole_run.insert(Measure::FailedReads, Proportion::new(2000, 3000).into());
    seed
}

fn table(seeds: Vec<SeedResults>) -> ResultTable {
    let reads: Proportion = seeds.iter().map(|seed| seed.figure(Measure::Stale).proportion()).sum();
    let mut table = ResultTable { seeds, ..ResultTable::default() };
    table.all_seeds.whole_run.insert(Measure::Stale, reads.into());
    table
}

#[cfg(feature = "long")]
#[test]
fn bounded_reads_are_a_candidate_that_must_save_round_trips() {
    let text = "duration = '5s'\ntopology.nodes = 3\nlinks.latency = '40ms'\nworkload.rate = 100";
    for (within_ms, verdict) in [(400, Meets), (50, AdviceVerdict::NoGain)] {
        let query = query(text, 0.9, within_ms);
        let candidate = query.candidates(3)[3];
        assert_eq!(candidate.to_string(), format!("N=3 R=2 W=2 within {within_ms}ms"));
        let measured = (1..=5).map(|seed| query.configuration(candidate).sample(seed).unwrap()).collect();
        let result = query.evaluate(candidate, &measured);
        assert_eq!((result.verdict, result.fresh), (verdict, Some(1.0)), "{result:?}");
    }
    assert!(query(text, 0.9, 39).candidates(3).iter().all(|candidate| candidate.max_staleness.is_none()));
}

#[test]
fn candidates_are_ordered_by_quorum_size_then_fault_tolerance() {
    let choices = query("", 0.9, 0).candidates(3).into_iter().map(|choice| [choice.r, choice.w]);
    assert_eq!(Vec::from_iter(choices), [[1, 1], [1, 2], [2, 1], [2, 2], [1, 3], [3, 1]]);
}

#[test]
fn only_a_candidate_with_stale_probes_gets_a_second_look() {
    for (target, stale, probes) in [(0.9, 3, 2000), (0.999, 0, 5200), (0.999, 3, 20_200)] {
        let query = query("", target, 0);
        let mut runs = Vec::new();
        while let Some(batch) = query.next_batch(&runs) {
            for _ in batch.seeds {
                runs.push(run((runs.len() < stale).into(), 0, 1.0));
            }
        }
        let result = query.evaluate(R1_W1, &table(runs));
        assert_eq!((result.probes, result.verdict), (probes, Meets));
    }
}

#[test]
fn only_runs_with_steady_conditions_are_shortened() {
    let seconds = |text, target, within_ms| {
        query(&format!("duration = '30s'\n{text}"), target, within_ms).sufficient_duration().as_secs()
    };
    assert_eq!([seconds("", 0.99, 10), seconds("", 0.999, 10), seconds("", 0.9999, 10)], [2, 11, 30]);
    assert_eq!([seconds("", 0.99, 500), seconds("links.latency = '250ms'", 0.99, 0)], [10, 5]);
    for changing in [
        "step = [{ at = '25s', crash = 'node1' }]",
        "nemesis.crash = { per_minute = 1, mean = '1s' }",
        "links.bandwidth = { bytes_per_second = 150_000, queue_bytes = 1_000_000 }",
        "workload.ramp = '10s'",
    ] {
        assert_eq!(seconds(changing, 0.99, 10), 30, "{changing}");
    }
}

#[cfg(feature = "long")]
#[test]
fn run_distinguishes_sufficient_from_insufficient_quorums() {
    for workload in [
        "{ workload = 'mixed' }",
        "{ workload = 'sets' }",
        "{ arrivals = 'closed', clients = 9, think = '5ms', records = 2 }",
    ] {
        let query = query(&format!("{SLOW_LINKS}\nworkload = {workload}"), 0.8, 0);
        let (one, measured) = probe(&query, [3, 1, 1]);
        let failed = measured.figure(Measure::Failed);
        assert_eq!(
            (one.verdict, failed.count, one.tolerated_failures),
            (Misses, Some(0), 2),
            "{workload}: {:?}",
            one.fresh
        );
        assert!(one.probes * 7 < failed.n, "the probes add little load: {one:?}");
        let (overlapping, _) = probe(&query, [3, 3, 1]);
        assert_eq!((overlapping.fresh, overlapping.verdict), (Some(1.0), Meets), "{overlapping:?}");
    }
}

/// At 500 writes per second, each link must carry 333 kB of values per second.
#[cfg(feature = "long")]
#[test]
fn verdict_depends_on_the_load() {
    let verdict = |rate, seconds| {
        let text = format!(
            "duration = '{seconds}s'\ntopology.nodes = 3\n\
             links.bandwidth = {{ bytes_per_second = 150_000, queue_bytes = 1_000_000 }}\n\
             workload = {{ workload = 'a', keys = 'uniform', rate = {rate}, value_bytes = 2000, records = 200 }}\n\
             replication.kind = 'lww'"
        );
        probe(&query(&text, 0.8, 100), [3, 1, 1]).0.verdict
    };
    assert_eq!([verdict(40, 3), verdict(1000, 1)], [Meets, Misses]);
}

#[cfg(feature = "long")]
#[test]
fn session_guarantee_makes_r1_fresh_only_in_the_session_of_the_writer() {
    let with_guarantee = |workload| {
        let workload = format!("workload = '{workload}', rate = 200, guarantee = 'read-your-writes'");
        probe(&query(&format!("{SLOW_LINKS}\nworkload = {{ {workload} }}"), 0.9, 0), [3, 1, 1])
    };
    let (result, measured) = with_guarantee("probe");
    assert_eq!((result.fresh, result.verdict), (Some(1.0), Meets));
    assert!(measured.figure(Measure::ReadP50Ms).value >= Some(40.0), "{measured:?}");
    assert_eq!(with_guarantee("mixed").0.verdict, Misses);
}

#[test]
fn missing_or_disagreeing_evidence_is_inconclusive() {
    let verdict = |runs| query("", 0.9, 0).evaluate(R1_W1, &table(runs)).verdict;
    assert_eq!(verdict(vec![run(2, 10, 0.99); 10]), Meets);
    assert_eq!(verdict(vec![run(60, 0, 1.0); 10]), Misses, "the model has no faults");
    for (runs, reason) in [
        (vec![overloaded_run(); 10], InconclusiveReason::WorkloadNotServed),
        (vec![SeedResults::default(); 10], InconclusiveReason::NoProbes),
        (vec![run(20, 0, 1.0); 10], InconclusiveReason::IntervalContainsTarget),
        (vec![run(0, 540, 1.0); 10], InconclusiveReason::WorkloadDisagrees),
        (vec![run(0, 0, 0.42); 10], InconclusiveReason::PredictionDisagrees),
        ([vec![run(0, 0, 1.0); 19], vec![run(40, 0, 1.0)]].concat(), InconclusiveReason::RunsDisagree),
    ] {
        assert_eq!(verdict(runs), Inconclusive(reason));
    }
}

#[test]
fn only_candidates_near_the_target_get_more_seeds() {
    let overloaded = vec![overloaded_run(); 3];
    assert!(query("duration = '1s'", 0.999, 1).next_batch(&overloaded).is_none());
    let mut query = query("", 0.99, 0);
    query.sampling.precision = "0.3%".parse().ok();
    let needs_more = |stale| query.next_batch(&vec![run(stale, 0, 1.0); 20]).is_some();
    assert_eq!([0, 2, 30].map(needs_more), [false, true, false]);
}
