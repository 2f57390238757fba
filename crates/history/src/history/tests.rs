//! Tests of the history file: round trips, the exact text of the format, and errors with line numbers.

use std::assert_matches;

use proptest::collection::vec;
use proptest::option;
use proptest::prelude::{Just, Strategy, any, prop_oneof, proptest};

use super::{
    ConsistencyLevel, History, HistoryHeader, HistoryReadError, HistoryReader, LinkChange, Operation,
    OperationKind, OperationOutcome, RecordedContext, RecordedDot, RecordedLinkState, RecordedVersion,
    RepairEvent, RepairMechanism, ReplicaSpan, ScenarioEvent, SpanPacketStats,
};

fn header() -> HistoryHeader {
    HistoryHeader {
        compare_and_set: false,
        seed: Some(42),
        scenario: Some("quickstart".to_owned()),
        configuration: serde_json::json!({"n": 3}),
        ..HistoryHeader::default()
    }
}

/// Builds a quorum put with all of its optional fields set.
fn put() -> Operation {
    Operation {
        intended: 1_000,
        sent: 1_250,
        done: Some(3_000),
        basis: Some(6),
        value: Some("s3-1".to_owned()),
        dot: Some(RecordedDot { actor: u64::MAX, seq: 2 }),
        outcome: OperationOutcome::Ok,
        replicas: vec!["replica0".to_owned(), "replica2".to_owned()],
        spans: vec![
            ReplicaSpan {
                replica: "replica0".to_owned(),
                request_sent: 1_300,
                served: Some(1_300),
                response_received: Some(1_400),
                ..ReplicaSpan::default()
            },
            ReplicaSpan {
                replica: "replica2".to_owned(),
                request_sent: 1_300,
                served: Some(2_000),
                request_packets: Some(SpanPacketStats {
                    lost: 2,
                    max_delay: 600,
                    ..SpanPacketStats::default()
                }),
                ..ReplicaSpan::default()
            },
        ],
        ..Operation::new(7, 3, "replica1", OperationKind::Put, ConsistencyLevel::Quorum, "200")
    }
}

fn get() -> Operation {
    let dot = RecordedDot { actor: 9, seq: 2 };
    Operation {
        sent: 5_000,
        done: Some(6_000),
        returned: vec![
            RecordedVersion { value: Some("s3-1".to_owned()), dot },
            RecordedVersion { value: None, dot },
        ],
        seen: Some(RecordedContext { vv: vec![(9, 2)], dots: vec![RecordedDot { actor: 8, seq: 5 }] }),
        outcome: OperationOutcome::Ok,
        ..Operation::new(8, 0, "replica0", OperationKind::Get, ConsistencyLevel::One, "200")
    }
}

fn serialize(history: &History) -> String {
    String::from_utf8(history.write(Vec::new()).unwrap()).unwrap()
}

#[test]
fn file_format_is_stable() {
    let partition = "cut replica0 | replica1".to_owned();
    let event = ScenarioEvent {
        at: 2_000,
        phase: "split".to_owned(),
        description: partition,
        fault: true,
        node_fault: None,
    };
    let rejected = Operation {
        done: Some(9),
        outcome: OperationOutcome::Rejected { reason: "no replica".to_owned() },
        ..Operation::new(9, 0, "replica0", OperationKind::Delete, "3".parse().unwrap(), "k")
    };
    let operations = vec![put(), get(), rejected];
    let link = |at, state| LinkChange { at, from: "replica0".to_owned(), to: "replica1".to_owned(), state };
    let repair = RepairEvent {
        at: 2_100,
        replica: "replica2".to_owned(),
        key: "200".to_owned(),
        by: RepairMechanism::Operation(8),
        versions: vec![RecordedDot { actor: 9, seq: 2 }],
    };
    let history = History {
        header: header(),
        operations,
        events: vec![event],
        links: vec![
            link(100, RecordedLinkState::Faulty("2 % dropped".to_owned())),
            link(2_000, RecordedLinkState::Blocked),
            link(2_001, RecordedLinkState::Down("replica1".to_owned())),
        ],
        repairs: vec![repair.clone(), RepairEvent { by: RepairMechanism::Hint, ..repair }],
        measured_from_ns: 900,
    };
    let expected = [
        r#"{"chinwag_history":{"version":3,"run":{"seed":42,"scenario":"quickstart","configuration":{"n":3}}}}"#,
        r#"{"measured_from":900}"#,
        r#"{"event":{"at":2000,"phase":"split","description":"cut replica0 | replica1","fault":true}}"#,
        r#"{"link":{"at":100,"from":"replica0","to":"replica1","state":{"faulty":"2 % dropped"}}}"#,
        r#"{"link":{"at":2000,"from":"replica0","to":"replica1","state":"blocked"}}"#,
        r#"{"link":{"at":2001,"from":"replica0","to":"replica1","state":{"down":"replica1"}}}"#,
        concat!(
            r#"{"repair":{"at":2100,"replica":"replica2","key":"200","by":{"operation":8},"#,
            r#""versions":[[9,2]]}}"#
        ),
        r#"{"repair":{"at":2100,"replica":"replica2","key":"200","by":"hint","versions":[[9,2]]}}"#,
        concat!(
            r#"{"op":{"id":7,"session":3,"node":"replica1","kind":"put","level":"quorum","key":"200","#,
            r#""intended":1000,"sent":1250,"done":3000,"basis":6,"value":"s3-1","dot":[18446744073709551615,2],"#,
            r#""outcome":"ok","replicas":["replica0","replica2"],"spans":["#,
            r#"{"replica":"replica0","request_sent":1300,"served":1300,"response_received":1400},"#,
            r#"{"replica":"replica2","request_sent":1300,"served":2000,"request_packets":{"lost":2,"max_delay":600}}]}}"#
        ),
        concat!(
            r#"{"op":{"id":8,"session":0,"node":"replica0","kind":"get","level":"one","key":"200","#,
            r#""intended":0,"sent":5000,"done":6000,"returned":[{"value":"s3-1","dot":[9,2]},{"dot":[9,2]}],"#,
            r#""seen":{"vv":[[9,2]],"dots":[[8,5]]},"outcome":"ok"}}"#
        ),
        concat!(
            r#"{"op":{"id":9,"session":0,"node":"replica0","kind":"delete","level":"3","key":"k","#,
            r#""intended":0,"sent":0,"done":9,"outcome":{"rejected":{"reason":"no replica"}}}}"#
        ),
    ];
    assert_eq!(serialize(&history).lines().collect::<Vec<_>>(), expected);
    assert_eq!(History::read(serialize(&history).as_bytes()).unwrap(), history);
}

fn operations() -> impl Strategy<Value = Operation> {
    let dot = || any::<(u64, u64)>().prop_map(RecordedDot::from);
    let level = prop_oneof![
        Just(ConsistencyLevel::One),
        Just(ConsistencyLevel::Quorum),
        Just(ConsistencyLevel::All),
        "[a-z][a-z0-9_-]{0,21}".prop_map(|name| name.parse().unwrap()),
        (1u8..).prop_map(|count| ConsistencyLevel::Count(count.try_into().unwrap())),
    ];
    let outcome = prop_oneof![
        Just(OperationOutcome::Ok),
        Just(OperationOutcome::NotFound),
        any::<String>().prop_map(|reason| OperationOutcome::Rejected { reason }),
        any::<String>().prop_map(|reason| OperationOutcome::Unknown { reason }),
    ];
    let version =
        (option::of(any::<String>()), dot()).prop_map(|(value, dot)| RecordedVersion { value, dot });
    let clock = (vec(any::<(u64, u64)>(), 0..3), vec(dot(), 0..3))
        .prop_map(|(vv, dots)| RecordedContext { vv, dots });
    let span = (any::<String>(), any::<u32>(), any::<u32>(), option::of(any::<u32>())).prop_map(
        |(replica, request_sent, there, back)| {
            let (request_sent, served) =
                (u64::from(request_sent), u64::from(request_sent) + u64::from(there));
            let response_received = back.map(|back| served + u64::from(back));
            ReplicaSpan {
                replica,
                request_sent,
                served: Some(served),
                response_received,
                ..ReplicaSpan::default()
            }
        },
    );
    let texts = (any::<String>(), any::<String>(), vec(any::<String>(), 0..3), vec(span, 0..3));
    let seen = (vec(version, 0..3), option::of(clock), option::of(dot()), option::of(any::<u64>()));
    (texts, seen, level, outcome, any::<(u32, u32, u32, u32)>()).prop_map(
        |(
            (node, key, replicas, spans),
            (returned, seen, dot, basis),
            level,
            outcome,
            (session, intended, sent, took),
        )| {
            let kind = [OperationKind::Get, OperationKind::Put, OperationKind::Delete][session as usize % 3];
            let operation = Operation {
                intended: u64::from(intended),
                sent: u64::from(sent),
                done: Some(u64::from(sent) + u64::from(took)),
                outcome,
                replicas,
                spans,
                ..Operation::new(0, session, &node, kind, level, &key)
            };
            match kind {
                OperationKind::Get => Operation { returned, seen, ..operation },
                OperationKind::Put | OperationKind::Delete => Operation { basis, dot, ..operation },
            }
        },
    )
}

proptest! {
    #[test]
    fn history_round_trips(mut operations in vec(operations(), 0..8)) {
        for (id, operation) in (0u64..).zip(&mut operations) {
            operation.id = id;
            operation.value = (operation.kind == OperationKind::Put).then(|| format!("value \" \n {id}"));
        }
        let history = History { header: header(), operations, ..History::default() };
        assert_eq!(History::read(serialize(&history).as_bytes()).unwrap(), history);
    }

    #[test]
    fn reader_never_panics_on_arbitrary_bytes(bytes in vec(any::<u8>(), 0..200), line in 0usize..4) {
        let mut file = serialize(&History { header: header(), operations: vec![put(), get()], ..History::default() });
        let at = file.match_indices('\n').nth(line).map_or(file.len(), |(at, _)| at);
        let tail = file.split_off(at);
        drop(History::read([file.as_bytes(), &bytes, tail.as_bytes()].concat().as_slice()));
    }
}

/// Returns the error from reading a history that has these lines after its header.
fn read_error(lines: &[String]) -> HistoryReadError {
    let file = serialize(&History { header: header(), ..History::default() }) + &lines.join("\n");
    History::read(file.as_bytes()).unwrap_err()
}

fn line(operation: Operation) -> String {
    let history = History { operations: vec![operation], ..History::default() };
    serialize(&history).lines().nth(1).unwrap().to_owned()
}

#[test]
fn malformed_line_error_names_line() {
    let cut = line(put())[..60].to_owned();
    let error = read_error(&[line(get()), String::new(), cut]);
    assert_matches!(error, HistoryReadError::Malformed { line: 4, .. }, "{error}");
    assert!(error.to_string().starts_with("line 4: EOF while parsing"), "{error}");

    let misspelt = line(get()).replace("returned", "retuned");
    let error = read_error(&[misspelt]).to_string();
    assert!(error.starts_with("line 2: unknown field `retuned`"), "{error}");
    let error = read_error(&[line(get()).replace("\"one\"", "\"Two\"")]).to_string();
    assert!(error.starts_with("line 2: invalid consistency level `Two`"), "{error}");
}

#[test]
fn inconsistent_operations_are_rejected() {
    let other = |change: fn(&mut Operation)| {
        let mut operation = put();
        change(&mut operation);
        line(operation)
    };
    let repeated = read_error(&[line(put()), other(|op| op.value = Some("s3-2".to_owned()))]);
    assert_matches!(repeated, HistoryReadError::IdRepeated { line: 3, id: 7, first: 2 }, "{repeated}");
    let collision = read_error(&[line(put()), other(|op| op.id = 70)]);
    assert_matches!(collision, HistoryReadError::ValueRepeated { line: 3, id: 70, first: 2 }, "{collision}");
    for impossible in [
        other(|op| op.done = Some(op.sent - 1)),
        other(|op| op.done = None),
        other(|op| op.value = None),
        other(|op| op.kind = OperationKind::Get),
        other(|op| (op.kind, op.value, op.dot) = (OperationKind::Get, None, None)),
        other(|op| (op.kind, op.value, op.basis) = (OperationKind::Get, None, None)),
        other(|op| op.seen = Some(RecordedContext::default())),
        other(|op| {
            op.returned = vec![RecordedVersion { value: None, dot: RecordedDot { actor: 1, seq: 1 } }]
        }),
        other(|op| op.id = u64::MAX),
        other(|op| op.spans[0].served = Some(op.spans[0].request_sent - 1)),
        other(|op| op.spans[0].response_received = op.spans[0].served.map(|served| served - 1)),
    ] {
        let error = read_error(&[impossible]);
        assert_matches!(error, HistoryReadError::Impossible { line: 2, .. }, "{error}");
    }
}

#[test]
fn missing_header_and_unsupported_version_are_rejected() {
    let first = |line: &str| History::read(line.as_bytes()).unwrap_err();
    assert_matches!(first(""), HistoryReadError::HeaderMissing);
    assert_matches!(first(&line(put())), HistoryReadError::HeaderMissing);
    assert_matches!(first("PK\u{3}\u{4}"), HistoryReadError::Malformed { line: 1, .. });
    let later = r#"{"chinwag_history":{"version":4,"run":{"other":true}}}"#;
    assert_matches!(first(later), HistoryReadError::Version { found: 4 });
    let earlier = r#"{"chinwag_history":{"version":2,"run":{}}}"#;
    assert!(first(earlier).to_string().ends_with("history version 2; this chinwag reads only version 3"));
    let again = serialize(&History::default());
    assert_matches!(read_error(&[again]), HistoryReadError::HeaderRepeated { line: 2 });
}

#[test]
fn the_reader_ends_after_an_error() {
    let file = serialize(&History::default()) + "nonsense\n" + &line(get());
    let mut reader = HistoryReader::new(file.as_bytes()).unwrap();
    assert_matches!(reader.next(), Some(Err(HistoryReadError::Malformed { line: 2, .. })));
    assert!(reader.next().is_none());
}

#[test]
fn consistency_levels_parse_and_display() {
    for text in ["one", "quorum", "all", "local_one", "local_quorum", "each_quorum", "1", "255", "w1"] {
        assert_eq!(text.parse::<ConsistencyLevel>().unwrap().to_string(), text);
    }
    for text in ["", "0", "256", "-1", "ONE", "a/b", "a_name_of_23_characters"] {
        let error = text.parse::<ConsistencyLevel>().unwrap_err().to_string();
        assert!(error.contains(&format!("invalid consistency level `{text}`")), "{error}");
    }
}

#[test]
fn context_covers_version_vector_and_individual_dots() {
    let clock = RecordedContext { vv: vec![(1, 3), (2, 1)], dots: vec![RecordedDot { actor: 1, seq: 5 }] };
    let covered = |actor, seq| clock.covers(RecordedDot { actor, seq });
    assert!(covered(1, 1) && covered(1, 3) && covered(1, 5) && covered(2, 1));
    assert!(!covered(1, 4) && !covered(1, 6) && !covered(2, 2) && !covered(3, 1));
}
