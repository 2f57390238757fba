//! Tests of the comparison on a small history computed by hand, and on long histories sampled from the WARS
//! model. For the latter, the prediction must match both the model and the measurements.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use chinwag_history::history::{
    ConsistencyLevel, History, Operation, OperationKind, OperationOutcome, RecordedVersion, ReplicaSpan,
    ScenarioEvent,
};
use chinwag_history::predict::{
    ComparisonSettings, CoordinatorModel, LatencyFit, MeasuredDelays, PbsComparison, TimeBinning, predict,
};

const MS: u64 = 1_000_000;

/// A replica with its request delay and response delay, in milliseconds.
type ReplicaDelays = (&'static str, f64, f64);

fn nanos(ms: f64) -> u64 {
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a time of a test")]
    let nanos = (ms * 1e6) as u64;
    nanos
}

fn operation(
    id: u64,
    kind: OperationKind,
    sent: u64,
    done: u64,
    replica_delays: &[ReplicaDelays],
) -> Operation {
    let mut spans: Vec<ReplicaSpan> = replica_delays
        .iter()
        .map(|&(replica, there, back)| ReplicaSpan {
            replica: replica.to_owned(),
            request_sent: sent,
            served: Some(sent + nanos(there)),
            response_received: Some(sent + nanos(there) + nanos(back)),
            ..ReplicaSpan::default()
        })
        .collect();
    spans.sort_by_key(|span| span.response_received);
    let outcome = OperationOutcome::Ok;
    Operation {
        sent,
        done: Some(done),
        spans,
        outcome,
        ..Operation::new(id, 0, "c", kind, ConsistencyLevel::One, "k")
    }
}

fn put(id: u64, sent: u64, done: u64, replica_delays: &[ReplicaDelays]) -> Operation {
    Operation {
        value: Some(format!("v{id}")),
        ..operation(id, OperationKind::Put, sent, done, replica_delays)
    }
}

/// Builds a get that returns the value of the put with the id `of`, with a context that covers all earlier
/// puts.
fn get(id: u64, sent: u64, done: u64, of: u64, replica_delays: &[ReplicaDelays]) -> Operation {
    let mut get = operation(id, OperationKind::Get, sent, done, replica_delays);
    get.returned = vec![RecordedVersion { value: Some(format!("v{of}")), dot: (1, of + 1).into() }];
    get.seen = Some(chinwag_history::history::RecordedContext { vv: vec![(1, of + 1)], dots: Vec::new() });
    get.replicas = get.spans.first().map(|span| span.replica.clone()).into_iter().collect();
    get
}

fn compare(history: &History, settings: &ComparisonSettings) -> PbsComparison {
    let mut measured = MeasuredDelays::default();
    measured.add_history(history);
    measured.compare(settings)
}

/// Builds two writes, each followed by a read 8 ms after its completion. The first write reaches `a` 2 ms
/// after its completion and `b` 20 ms after; the second has reached both when it completes. The first read
/// uses the response of `a`, which it reaches after 1 ms; the second uses that of `b`, which it reaches after
/// 4 ms.
fn small_history() -> History {
    let mut operations = vec![
        put(1, 0, 10 * MS, &[("a", 12.0, 1.0), ("b", 30.0, 1.0), ("c", 0.0, 10.0)]),
        get(2, 18 * MS, 20 * MS, 1, &[("a", 1.0, 1.0), ("b", 3.0, 1.0), ("c", 2.0, 2.0)]),
        put(3, 100 * MS, 110 * MS, &[("a", 9.0, 2.0), ("b", 10.0, 3.0), ("c", 0.0, 10.0)]),
        get(4, 118 * MS, 123 * MS, 3, &[("b", 4.0, 1.0), ("a", 5.0, 1.0), ("c", 6.0, 1.0)]),
    ];
    for (operation, seq) in operations.iter_mut().filter(|it| it.is_write()).zip([2, 4]) {
        operation.dot = Some((1, seq).into());
    }
    operations[2].basis = Some(2);
    History { operations, ..History::default() }
}

#[test]
fn small_history_matches_hand_calculation() {
    let found =
        compare(&small_history(), &ComparisonSettings { draws: 400, ..ComparisonSettings::default() });
    let [reads] = found.reads.as_slice() else { panic!("{found:?}") };
    // Each read is predicted from the other write and the other read. The second write is on all replicas at
    // once. The first write and the first read meet at `a`, which gives 2 − 1 = 1 ms. Both times are below 8
    // ms.
    assert_eq!((reads.fresh.count, reads.fresh.n, reads.predicted), (2, 2, 1.0));
    assert_eq!(found.latencies.len(), 2);

    // Swap the first read's replicas: it now reaches `b` after 1 ms, and `b` gets the first write only after
    // 20 ms.
    let mut history = small_history();
    for span in &mut history.operations[1].spans {
        span.replica = match span.replica.as_str() {
            "a" => "b".to_owned(),
            "b" => "a".to_owned(),
            other => other.to_owned(),
        };
    }
    history.operations[1].replicas = vec!["b".to_owned()];
    history.operations[1].returned.clear();
    history.operations[1].seen = None;
    let found = compare(&history, &ComparisonSettings { draws: 400, ..ComparisonSettings::default() });
    let reads = &found.reads[0];
    assert_eq!(reads.fresh.count, 1);
    // Half of the samples are fresh 19 ms after the write, and half at once. The reads were sent after 8 ms.
    assert_eq!(reads.predicted, 0.5);
    assert_eq!((reads.curve.len(), reads.curve[0].predicted), (1, 0.5));
}

#[test]
fn excluded_reads_are_counted_and_faults_are_scored_separately() {
    let mut history = small_history();
    let fault = |at, fault| ScenarioEvent {
        at,
        phase: String::new(),
        description: String::new(),
        fault,
        node_fault: None,
    };
    history.events = vec![fault(0, false), fault(119 * MS, true), fault(120 * MS, false)];
    let found = compare(&history, &ComparisonSettings::default());
    let faults: Vec<(bool, u64)> = found.reads.iter().map(|group| (group.faults, group.fresh.n)).collect();
    assert_eq!(faults, [(false, 1), (true, 1)]);

    history.operations[0].spans.clear();
    let mut early = get(9, 0, MS, 0, &[("a", 1.0, 0.0)]);
    (early.returned, early.seen) = (Vec::new(), None);
    history.operations.push(early);
    let found = compare(&history, &ComparisonSettings::default());
    let excluded = found.excluded;
    assert_eq!((excluded.before_any_write, excluded.contended, excluded.not_traced), (1, 0, 1));
}

/// Generates writes and reads with delays sampled from `fit`. Each read is sent a whole number of
/// milliseconds after its write.
fn sampled_history(fit: &LatencyFit, pairs: u64, seed: u64) -> History {
    const NODES: [&str; 3] = ["x", "y", "z"];
    let mut rng = StdRng::seed_from_u64(seed);
    let mut operations = Vec::new();
    for pair in 0..pairs {
        let sent = pair * 2_000 * MS;
        let write = NODES.map(|node| (node, fit.write.draw(&mut rng), fit.other.draw(&mut rng)));
        let took = write.iter().map(|delays| delays.1 + delays.2).fold(f64::INFINITY, f64::min);
        let after = f64::from(rng.random_range(0u32..40)) + 1e-5;
        let read = NODES.map(|node| (node, fit.other.draw(&mut rng), fit.other.draw(&mut rng)));
        let mut first = read;
        first.sort_by(|one, other| (one.1 + one.2).total_cmp(&(other.1 + other.2)));
        let there = write.iter().find(|delays| delays.0 == first[0].0).unwrap().1;
        let is_fresh = took + after + first[0].1 >= there;
        let id = 2 * pair;
        let done = sent + nanos(took);
        let mut put = put(id, sent, done, &write);
        put.dot = Some((1, id + 1).into());
        operations.push(put);
        let asked = done + nanos(after);
        let answered = done + nanos(after + first[0].1 + first[0].2);
        operations.push(get(
            id + 1,
            asked,
            answered,
            if is_fresh { id } else { id.saturating_sub(2) },
            &read,
        ));
        // Each put supplies the context of the previous one, and so supersedes all earlier puts.
        let put = operations.len() - 2;
        operations[put].basis = pair.checked_sub(1).map(|_| id - 2);
    }
    History { operations, ..History::default() }
}

#[cfg(feature = "long")]
#[test]
fn prediction_from_history_matches_model_and_measurement() {
    for (write, other, seed) in [(10.0, 1.0, 1), (5.0, 5.0, 2), (20.0, 2.0, 3)] {
        let fit = LatencyFit::exponential(write, other);
        let model = &predict(&fit, CoordinatorModel::Separate, 3, &[(1, 1)], 400_000, 9).unwrap()[0];
        let settings =
            ComparisonSettings { bins: TimeBinning::Milliseconds(0..=39), ..ComparisonSettings::default() };
        let found = compare(&sampled_history(&fit, 20_000, seed), &settings);
        let reads = &found.reads[0];
        for point in &reads.curve {
            let given = model.fresh_at(point.from_ms);
            assert!((point.predicted - given).abs() < 0.01, "{write}/{other}: {point:?} is not {given}");
        }
        assert!((reads.predicted - reads.fresh.rate.unwrap()).abs() < 0.01, "{write}/{other}: {reads:?}");
        // Writes are skipped: a real write's coordinator is a replica, but here it is inferred from the
        // delays, which biases the result.
        for latencies in found.latencies.iter().filter(|it| !it.writes) {
            let ratio = latencies.predicted_ms[0].unwrap() / latencies.measured_ms[0].unwrap();
            assert!((ratio - 1.0).abs() < 0.02, "{write}/{other}: {latencies:?}");
        }
    }
}
