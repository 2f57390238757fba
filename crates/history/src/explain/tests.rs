//! One hand-written history per cause. In each, `a` coordinates put 1, and `c` answers get 2 without that
//! write.

use std::assert_matches;

use super::{
    CauseKind, DeliveryMechanism, NotStaleError, StaleReadExplanation, WritePropagation, explain,
    format_stale_reads, stalest_read, worst_by_cause, worst_stale_reads,
};
use crate::history::{
    ConsistencyLevel, History, LinkChange, Operation, OperationKind, OperationOutcome, RecordedLinkState,
    RecordedVersion, RepairEvent, RepairMechanism, ReplicaSpan, ScenarioEvent, SpanPacketStats,
};
use crate::metrics::{VisibilityEvidence, WriteOrder};

const MS: u64 = 1_000_000;

fn span(
    replica: &str,
    request_sent: u64,
    served: Option<u64>,
    response_received: Option<u64>,
) -> ReplicaSpan {
    let [served, response_received] = [served, response_received].map(|at| at.map(|at| at * MS));
    ReplicaSpan {
        replica: replica.to_owned(),
        request_sent: request_sent * MS,
        served,
        response_received,
        ..ReplicaSpan::default()
    }
}

fn put(id: u64, at: u64, spans: Vec<ReplicaSpan>) -> Operation {
    Operation {
        sent: at * MS,
        done: Some((at + 1) * MS),
        value: Some(format!("v{id}")),
        dot: Some((1, id).into()),
        outcome: OperationOutcome::Ok,
        spans,
        ..Operation::new(id, 0, "a", OperationKind::Put, ConsistencyLevel::One, "k")
    }
}

/// Builds a read at level one that is sent to all three replicas and uses the first response.
fn get(id: u64, at: u64, first: &str, spans: Vec<ReplicaSpan>) -> Operation {
    Operation {
        sent: at * MS,
        done: Some((at + 2) * MS),
        outcome: OperationOutcome::NotFound,
        replicas: vec![first.to_owned()],
        spans,
        ..Operation::new(id, 1, first, OperationKind::Get, ConsistencyLevel::One, "k")
    }
}

/// Put 1 is sent at 100 ms and reaches `b` 2 ms later; `to_c` is its span to `c`. Get 2 is sent at 110 ms and
/// uses the response of `c`; the response of `b` arrives too late.
fn history(to_c: Option<ReplicaSpan>) -> History {
    let spans = [span("a", 100, Some(100), Some(100)), span("b", 100, Some(102), Some(104))];
    let answers = [span("c", 110, Some(110), Some(110)), span("b", 110, Some(112), Some(115))];
    let operations = vec![
        put(1, 100, spans.into_iter().chain(to_c).collect()),
        get(2, 110, "c", answers.into_iter().chain([span("a", 110, None, None)]).collect()),
    ];
    let phase = |at, phase: &str| ScenarioEvent {
        at: at * MS,
        phase: phase.to_owned(),
        description: String::new(),
        fault: true,
        node_fault: None,
    };
    let mut history =
        History { operations, events: vec![phase(0, "quiet"), phase(30, "trouble")], ..History::default() };
    history.header.configuration = serde_json::json!({ "n": 3 });
    history
}

/// Builds the history in which the write's message to `c` is lost.
fn with_a_lost_write() -> History {
    history(Some(span("c", 100, None, None)))
}

fn with_link(to_c: Option<ReplicaSpan>, state: RecordedLinkState) -> History {
    let link =
        |from: &str, to: &str, state| LinkChange { at: 40 * MS, from: from.into(), to: to.into(), state };
    let links =
        vec![link("a", "c", state), link("c", "a", RecordedLinkState::Faulty("not this one".to_owned()))];
    History { links, ..history(to_c) }
}

/// Builds a repair that delivers put 1 to `c`.
fn repaired(at: u64, by: RepairMechanism) -> RepairEvent {
    RepairEvent {
        at: at * MS,
        replica: "c".to_owned(),
        key: "k".to_owned(),
        by,
        versions: vec![(1, 1).into()],
    }
}

fn explained(history: &History) -> StaleReadExplanation {
    let explanation = explain(history, 2).unwrap();
    assert_eq!((explanation.missed, explanation.write.id, explanation.read.id), (1, 1, 2));
    assert_eq!(explanation.cause.replica, "c");
    explanation
}

fn a_to_c() -> Option<(String, String)> {
    Some(("a".to_owned(), "c".to_owned()))
}

#[test]
fn slow_link_is_reported_as_late() {
    let packets = SpanPacketStats { max_delay: 50 * MS, ..SpanPacketStats::default() };
    let to_c = ReplicaSpan { request_packets: Some(packets), ..span("c", 100, Some(150), Some(152)) };
    let explanation = explained(&with_link(Some(to_c), RecordedLinkState::Faulty("50ms".to_owned())));
    assert_eq!((explanation.cause.kind, &explanation.cause.link), (CauseKind::Late, &a_to_c()));
    assert_eq!(
        explanation.cause.description,
        "the link a → c was slow; the write was sent at 0.1000 s and took 50.0 ms, with packet delays of up to 50.0 ms (since 0.0400 s, in the \
         phase \"trouble\": 50ms)"
    );
    assert_eq!(
        explanation.cause.arrival,
        "c received the write 40.0 ms after serving the read, from the coordinator"
    );
    assert_eq!(
        explanation.fresh_if,
        [
            "the read had waited for 2 responses (quorum), 3.00 ms longer",
            "the response had come from b",
            "the read had been sent 40.0 ms later",
            "put 1 had waited for c, 51.0 ms longer",
        ]
    );
    let text = explanation.to_string();
    assert!(
        text.starts_with("get 2 of key k was stale: it missed put 1\n\ncause:   the link a → c was slow"),
        "{text}"
    );
    assert!(
        text.contains(
            "\nb  at 0.1020 s, from the coordinator  at 0.1120 s, fresh; response 3.00 ms too late\n"
        ),
        "{text}"
    );
    assert!(
        text.contains("\nc  at 0.1500 s, from the coordinator  at 0.1100 s, stale; response used\n"),
        "{text}"
    );
}

#[test]
fn packet_loss_is_reported_for_delayed_and_undelivered_writes() {
    let lossy = || RecordedLinkState::Faulty("30 % dropped".to_owned());
    let there = Some(SpanPacketStats { lost: 3, ..SpanPacketStats::default() });
    let to_c = ReplicaSpan { request_packets: there, ..span("c", 100, Some(300), None) };
    let cause = explained(&with_link(Some(to_c), lossy())).cause;
    assert_eq!((cause.kind, cause.link), (CauseKind::Lost, a_to_c()));
    assert!(
        cause.description.contains("lost 3 packets") && cause.description.contains("30 % dropped"),
        "{}",
        cause.description
    );

    let explanation = explained(&with_link(Some(span("c", 100, None, None)), lossy()));
    assert_eq!(explanation.cause.kind, CauseKind::Lost);
    assert!(explanation.cause.description.contains("never arrived"), "{}", explanation.cause.description);
    assert!(
        explanation.cause.arrival.ends_with("did not receive the write before the run ended"),
        "{}",
        explanation.cause.description
    );
    assert!(!explanation.fresh_if.iter().any(|it| it.ends_with("later")), "no waiting would have helped");
}

#[test]
fn link_cut_before_or_during_send_is_reported() {
    let mut history = with_link(Some(span("c", 100, None, None)), RecordedLinkState::Blocked);
    history.repairs = vec![repaired(910, RepairMechanism::Exchange)];
    let cause = explained(&history).cause;
    assert_eq!((cause.kind, cause.link), (CauseKind::Blocked, a_to_c()));
    assert_eq!(cause.description, "the link a → c was blocked (since 0.0400 s, in the phase \"trouble\")");
    assert_eq!(cause.arrival, "c received the write 800 ms after serving the read, by anti-entropy");
    let there = Some(SpanPacketStats { blocked: 1, ..SpanPacketStats::default() });
    let mut history = history_with(there);
    let cause = explained(&history).cause;
    assert_eq!((cause.kind, cause.link), (CauseKind::Blocked, a_to_c()));
    let from = "a".to_owned();
    let to = "c".to_owned();
    let state = RecordedLinkState::Down("c".to_owned());
    history.links = vec![LinkChange { at: 101 * MS, from, to, state }];
    assert_eq!(
        explained(&history).cause.kind,
        CauseKind::Down,
        "it went down a moment after the write was sent"
    );
}

fn history_with(there: Option<SpanPacketStats>) -> History {
    history(Some(ReplicaSpan { request_packets: there, ..span("c", 100, None, None) }))
}

#[test]
fn later_read_is_not_suggested_if_only_its_own_repair_delivered_the_write() {
    let mut history = history(None);
    history.repairs = vec![repaired(125, RepairMechanism::Operation(2))];
    let explanation = explained(&history);
    assert!(explanation.cause.arrival.ends_with("by read repair after get 2"), "{explanation}");
    assert!(!explanation.fresh_if.iter().any(|it| it.ends_with("later")), "{explanation}");
}

#[test]
fn stalest_read_need_not_have_missed_the_most_writes() {
    let on_other_key = |operation| Operation { key: "l".to_owned(), ..operation };
    let mut history = history(None);
    let other = [put(3, 101, Vec::new()), put(4, 102, Vec::new()), get(5, 110, "c", Vec::new())];
    history.operations.extend(other.map(on_other_key));
    assert_eq!(worst_stale_reads(&history, 1)[0].read.id, 5);
    assert_eq!(stalest_read(&history), Some(2));
}

#[test]
fn down_replica_receives_write_by_hinted_handoff() {
    let mut history = with_link(None, RecordedLinkState::Down("c".to_owned()));
    history.links.push(LinkChange {
        at: 105 * MS,
        state: RecordedLinkState::Perfect,
        ..history.links[0].clone()
    });
    history.repairs = vec![repaired(125, RepairMechanism::Hint)];
    let explanation = explained(&history);
    assert_eq!(explanation.cause.kind, CauseKind::Down);
    assert!(
        explanation.cause.description.starts_with("c was down (since 0.0400 s"),
        "{}",
        explanation.cause.description
    );
    assert!(
        explanation.cause.arrival.ends_with("15.0 ms after serving the read, by hinted handoff"),
        "{}",
        explanation.cause.description
    );
    assert!(explanation.fresh_if.contains(&"the read had been sent 15.0 ms later".to_owned()));
}

#[test]
fn write_still_in_flight_is_reported_without_fault() {
    let explanation = explained(&history(Some(span("c", 109, Some(111), Some(113)))));
    assert_eq!((explanation.cause.kind, explanation.cause.link), (CauseKind::InFlight, a_to_c()));
    assert!(
        explanation.cause.description.contains("and took 2.00 ms, arriving 1.00 ms too late"),
        "{}",
        explanation.cause.description
    );
}

#[test]
fn missing_span_is_reported_as_not_sent() {
    let cause = explained(&history(None)).cause;
    assert_eq!((cause.kind, cause.link), (CauseKind::NotSent, None));
}

#[test]
fn write_stored_before_read_is_reported_as_gone() {
    let cause = explained(&history(Some(span("c", 100, Some(102), Some(104))))).cause;
    assert_eq!(cause.kind, CauseKind::DataLost);
}

#[test]
fn without_spans_deliveries_are_inferred_from_reads() {
    let mut history = history(None);
    history.operations.iter_mut().for_each(|operation| operation.spans.clear());
    let mut fresh = get(3, 200, "c", Vec::new());
    fresh.returned = vec![RecordedVersion { value: Some("v1".to_owned()), dot: (1, 1).into() }];
    fresh.outcome = OperationOutcome::Ok;
    history.operations.push(fresh);
    let explanation = explained(&history);
    assert_eq!(explanation.cause.kind, CauseKind::NotTraced);
    let had = explanation.replicas[0].received.map(|had| (had.at, had.by));
    assert_eq!(had, Some((202 * MS, DeliveryMechanism::ShownBy(3))));
    history.operations[1].replicas.clear();
    let explanation = explain(&history, 2).unwrap();
    assert_eq!((explanation.cause.kind, &*explanation.cause.replica), (CauseKind::NotTraced, ""));
}

#[test]
fn later_write_delivers_earlier_write() {
    let mut history = with_a_lost_write();
    let spans = vec![span("b", 120, Some(120), Some(120)), span("c", 120, Some(123), Some(125))];
    history.operations.push(put(4, 120, spans));
    let had = explained(&history).replicas[2].received.map(|had| (had.at, had.by));
    assert_eq!(had, Some((123 * MS, DeliveryMechanism::Write(4))), "b had it since 102 ms");
}

#[test]
fn worst_reads_are_ranked_by_missed_writes_then_age() {
    let mut history = with_a_lost_write();
    let lost = |at| vec![span("a", at, Some(at), Some(at)), span("c", at, None, None)];
    history.operations.push(put(4, 120, lost(120)));
    for (id, at) in [(5, 130), (6, 140), (8, 115)] {
        history.operations.push(get(id, at, "c", vec![span("c", at, Some(at), Some(at))]));
    }
    let spans = vec![span("c", 139, Some(139), Some(139))];
    let other = [put(10, 100, lost(100)), get(11, 139, "c", spans)];
    history.operations.extend(other.map(|operation| Operation { key: "l".to_owned(), ..operation }));
    let reads = worst_stale_reads(&history, 3);
    assert_eq!(
        reads.iter().map(|explanation| (explanation.read.id, explanation.missed)).collect::<Vec<_>>(),
        [(6, 2), (11, 1)]
    );
    assert_eq!(reads[0].later, [4]);
    let text = format_stale_reads(&reads);
    let begin = "get  missed      age  key  cause\n  6       2  39.0 ms  k    the write was sent on a → c at 0.1000 s";
    assert!(text.starts_with(begin), "{text}");
    assert_eq!(worst_by_cause(&history), reads[..1], "both were lost");
    history.measured_from_ns = 140 * MS;
    assert_eq!(worst_stale_reads(&history, 3), reads[..1], "what prepared the run is left out");
}

#[test]
fn explain_rejects_operations_that_are_not_stale_reads() {
    let mut history = history(None);
    let unanswered = Operation {
        outcome: OperationOutcome::Unknown { reason: "timeout".into() },
        ..get(3, 120, "c", Vec::new())
    };
    history.operations.extend([unanswered, get(4, 50, "c", Vec::new())]);
    assert_eq!(explain(&history, 9), Err(NotStaleError::Absent(9)));
    assert_eq!(explain(&history, 1), Err(NotStaleError::Write(1, OperationKind::Put)));
    assert_eq!(explain(&history, 3), Err(NotStaleError::Unanswered(3)));
    assert_eq!(explain(&history, 4), Err(NotStaleError::Fresh(4, "k".to_owned())));
}

#[test]
fn read_of_a_later_value_does_not_show_that_its_replica_had_an_old_delete() {
    let only_at = |replica, at| vec![span(replica, at, Some(at), Some(at))];
    let delete = Operation { kind: OperationKind::Delete, value: None, ..put(1, 100, only_at("a", 100)) };
    let later_put = Operation { node: "c".to_owned(), ..put(2, 200, only_at("c", 200)) };
    let read = Operation {
        outcome: OperationOutcome::Ok,
        returned: vec![RecordedVersion { value: Some("v2".to_owned()), dot: (1, 2).into() }],
        ..get(3, 5000, "c", only_at("c", 5000))
    };
    let history = History { operations: vec![delete, later_put, read], ..History::default() };
    assert_matches!(explain(&history, 3), Err(NotStaleError::Fresh(..)));

    let order = WriteOrder::new(history.operations.iter().collect(), VisibilityEvidence::ReturnedOrCovered);
    let deliveries = WritePropagation::new(&history, &order, "k").deliveries_of(0);
    assert_eq!(Vec::from_iter(deliveries.into_keys()), ["a"]);
}
