//! Tests of the wire format: its exact layout, its limits, and the handling of arbitrary input.

#![expect(clippy::indexing_slicing, reason = "bytes of known length are cut up, and a test may panic")]

use std::assert_matches;
use std::sync::Arc;

use proptest::collection::vec;
use proptest::prelude::{Just, Strategy, any, prop_assert, prop_assert_eq, proptest};
use proptest::prop_oneof;

use super::*;
use crate::identity::{NAME_BYTES_MAX, Name};
use crate::ring::{KeySpace, Partitioner, Partitions, Position, ReplicationFactor, TOKENS_MAX, Tokens};
use crate::swim::record::{Generation, Incarnation, RecordVersion, VERSION_BYTES_MAX};
use crate::swim::update::ClaimedState;

const PARAMETERS_DIGEST: u64 = 0x0102_0304_0506_0708;

fn update(generation: u64, incarnation: u64, claim: ClaimedState) -> Update {
    Update {
        subject: NodeId(0xa1a2_a3a4_a5a6_a7a8),
        record_version: RecordVersion {
            generation: Generation::new(generation).unwrap(),
            revision: 3,
            digest: 0xd1d2_d3d4_d5d6_d7d8,
        },
        incarnation: Incarnation::new(incarnation).unwrap(),
        claim,
    }
}

fn record(name: &str, tokens: Tokens) -> MemberRecord {
    MemberRecord {
        name: Name::new(name).unwrap(),
        directory_id: 7,
        generation: Generation::new(1).unwrap(),
        revision: 0,
        address: "127.0.0.1:7001".parse().unwrap(),
        gossip: "[::1]:7101".parse().unwrap(),
        tokens,
        version: "0.0.0".to_owned(),
    }
}

fn sync_request(record: MemberRecord, updates: Vec<Update>) -> StreamRequest {
    let parameters = ClusterParameters {
        partitions: Partitions::default(),
        partitioner: Partitioner::Md5,
        key_space: KeySpace::Bytes,
        initial_n: ReplicationFactor::default(),
    };
    StreamRequest::Sync(SyncRequest { parameters, cluster_size: 1, reserved: false, record, updates })
}

fn updates() -> impl Strategy<Value = Update> {
    let claim = prop_oneof![
        Just(ClaimedState::Restored),
        Just(ClaimedState::Alive),
        any::<u64>().prop_map(|by| ClaimedState::Suspect { by: NodeId(by) }),
        Just(ClaimedState::Down),
        Just(ClaimedState::Left),
    ];
    let record_version = (0..=Generation::MAX.get(), any::<u32>(), any::<u64>());
    (any::<u64>(), record_version, 0..=Incarnation::MAX.get(), claim).prop_map(
        |(subject, (generation, revision, digest), incarnation, claim)| Update {
            subject: NodeId(subject),
            record_version: RecordVersion {
                generation: Generation::new(generation).unwrap(),
                revision,
                digest,
            },
            incarnation: Incarnation::new(incarnation).unwrap(),
            claim,
        },
    )
}

#[test]
fn datagram_layout_is_stable() {
    let mut writer = DatagramWriter::new(
        PARAMETERS_DIGEST,
        NodeId(5),
        Message::Ping { seq: ProbeNumber(300), target: NodeId(0x0908_0706_0504_0302).into() },
    );
    assert!(writer.push(&update(2, 200, ClaimedState::Suspect { by: NodeId(5) })));
    let expected = [
        &[WIRE_VERSION][..],                                     // version
        &[1, 2, 3, 4],                                           // parameters digest
        &[0, 0, 0, 0, 0, 0, 0, 5],                               // sender
        &[0, 0x2c, 0x01, 2, 3, 4, 5],                            // ping, number 300, target
        &[0xa1, 0xa2, 0xa3, 0xa4, 0xa5, 0xa6, 0xa7, 0xa8],       // subject
        &[2, 3, 0xd1, 0xd2, 0xd3, 0xd4, 0xd5, 0xd6, 0xd7, 0xd8], // record version
        &[0xc8, 0x01],                                           // incarnation 200
        &[2, 0, 0, 0, 0, 0, 0, 0, 5],                            // suspect, by
    ];
    assert_eq!(writer.finish(), expected.concat());
}

#[test]
fn datagram_is_filled_up_to_size_limit() {
    let mut writer = DatagramWriter::new(PARAMETERS_DIGEST, NodeId(5), Message::Gossip);
    let mut greatest =
        update(Generation::MAX.get(), Incarnation::MAX.get(), ClaimedState::Suspect { by: NodeId(u64::MAX) });
    greatest.record_version.revision = u32::MAX;
    assert!(encode(&greatest).len() <= UPDATE_BYTES_MAX);
    let pushed = (0..100).take_while(|_| writer.push(&greatest)).count();
    let bytes = writer.finish();
    assert!(bytes.len() <= DATAGRAM_BYTES_MAX && bytes.len() + UPDATE_BYTES_MAX > DATAGRAM_BYTES_MAX);
    assert_eq!(Datagram::decode(&bytes, &[PARAMETERS_DIGEST]).unwrap().updates.len(), pushed);
}

#[test]
fn out_of_range_counters_are_rejected() {
    let mut writer = DatagramWriter::new(PARAMETERS_DIGEST, NodeId(5), Message::Gossip);
    assert!(writer.push(&update(1, 0, ClaimedState::Alive)));
    let bytes = writer.finish();
    assert!(Datagram::decode(&bytes, &[PARAMETERS_DIGEST]).is_ok());
    // Counting from the end, the incarnation is byte 2, the revision byte 11, and the generation byte 12.
    for counter in [2, 12] {
        let at = bytes.len() - counter;
        let forged = [&bytes[..at], &encode(&u64::MAX), &bytes[at + 1..]].concat();
        let error = Datagram::decode(&forged, &[PARAMETERS_DIGEST]).unwrap_err();
        assert_matches!(error, WireError::OutOfRange(_), "{error}");
    }
}

#[test]
fn wrong_version_parameters_and_length_give_distinct_errors() {
    let bytes = DatagramWriter::new(PARAMETERS_DIGEST, NodeId(5), Message::Gossip).finish();
    assert_eq!(Datagram::decode(&bytes, &[!PARAMETERS_DIGEST]), Err(WireError::ParameterMismatch));
    assert_eq!(
        Datagram::decode(&[&[9], &bytes[1..]].concat(), &[PARAMETERS_DIGEST]),
        Err(WireError::Version(9))
    );
    assert_eq!(Datagram::decode(&[1; 1_101], &[PARAMETERS_DIGEST]), Err(WireError::TooLong(1_101)));
    assert_matches!(Datagram::decode(&[], &[PARAMETERS_DIGEST]), Err(WireError::Malformed(_)));
    let long = vec![WIRE_VERSION; EXCHANGE_BYTES_MAX + 1];
    assert_eq!(StreamRequest::decode(&long), Err(WireError::TooLong(EXCHANGE_BYTES_MAX + 1)));
}

#[test]
fn out_of_range_requests_are_rejected() {
    let error_for =
        |request: StreamRequest| StreamRequest::decode(&request.encode()).unwrap_err().to_string();
    let too_many_members = vec![NodeId(1); MEMBERS_MAX + 1];
    assert!(
        error_for(StreamRequest::Fetch { parameters_digest: PARAMETERS_DIGEST, members: too_many_members })
            .contains("limit of 16384 members")
    );
    let too_many = vec![Position(0); TOKENS_MAX + 1];
    assert!(
        error_for(sync_request(record("a", Tokens::Explicit(too_many)), vec![]))
            .contains("expected 1 to 1024")
    );
    let unreachable_address =
        MemberRecord { address: "0.0.0.0:1".parse().unwrap(), ..record("a", Tokens::default()) };
    assert!(error_for(sync_request(unreachable_address, vec![])).contains("0.0.0.0:1"));
    let long_version =
        MemberRecord { version: "x".repeat(VERSION_BYTES_MAX + 1), ..record("a", Tokens::default()) };
    assert!(error_for(sync_request(long_version, vec![])).contains("limit of 64 bytes"));

    let bytes = sync_request(record("abcdef", Tokens::default()), vec![]).encode();
    let at = bytes.windows(6).position(|window| window == b"abcdef").unwrap();
    let long = [&bytes[..at - 1], &[65], &[b'x'; NAME_BYTES_MAX + 1], &bytes[at + 6..]].concat();
    assert_matches!(StreamRequest::decode(&long), Err(WireError::OutOfRange(_)));
    let trailing = [&bytes[..], &[0]].concat();
    assert!(StreamRequest::decode(&trailing).unwrap_err().to_string().contains("1 unexpected trailing"));
}

#[test]
fn forged_length_does_not_allocate() {
    // A fetch request that declares 2^60 members and contains none.
    let mut bytes = vec![WIRE_VERSION, 2];
    bytes.extend_from_slice(&encode(&PARAMETERS_DIGEST));
    bytes.extend_from_slice(&encode(&(1_u64 << 60)));
    assert_matches!(StreamRequest::decode(&bytes), Err(WireError::Malformed(_)));
}

proptest! {
    #[test]
    fn datagrams_round_trip(from in any::<u64>(), seq in any::<u16>(), updates in vec(updates(), 0..20)) {
        let message = Message::IndirectPing { seq: ProbeNumber(seq), target: NodeId(from) };
        let mut writer = DatagramWriter::new(PARAMETERS_DIGEST, NodeId(from), message);
        prop_assert!(updates.iter().all(|update| writer.push(update)));
        let read = Datagram::decode(&writer.finish(), &[PARAMETERS_DIGEST]);
        prop_assert_eq!(read, Ok(Datagram { from: NodeId(from), message, updates }));
    }

    #[test]
    fn exchanges_round_trip(updates in vec(updates(), 0..20), positions in vec(any::<u128>(), 1..5)) {
        let record = record("a", Tokens::Explicit(positions.into_iter().map(Position).collect()));
        let request = sync_request(record.clone(), updates.clone());
        prop_assert_eq!(StreamRequest::decode(&request.encode()), Ok(request));
        let full_update =
            FullUpdate { record: Arc::new(record), incarnation: Incarnation::default(), claim: ClaimedState::Down };
        let full_updates = vec![full_update; 2];
        let response = StreamResponse::Delta(MemberListDelta { from: NodeId(1), updates, full_updates });
        prop_assert_eq!(StreamResponse::decode(&response.encode()), Ok(response));
    }

    #[test]
    fn arbitrary_bytes_never_panic(mut bytes in vec(any::<u8>(), 0..400)) {
        for _ in 0..2 {
            let results = (Datagram::decode(&bytes, &[PARAMETERS_DIGEST]), StreamRequest::decode(&bytes), StreamResponse::decode(&bytes));
            drop(results);
            // Repeat with a valid prefix, to get past the version and digest checks.
            bytes.splice(0..0, [WIRE_VERSION].into_iter().chain(short_digest(PARAMETERS_DIGEST)));
        }
        drop((StreamRequest::decode(&bytes[4..]), StreamResponse::decode(&bytes[4..])));
    }

    #[test]
    fn corrupt_request_never_panics(at in any::<proptest::sample::Index>(), byte in any::<u8>(), truncate in any::<bool>()) {
        let mut bytes = sync_request(record("a", Tokens::default()), vec![update(1, 2, ClaimedState::Down); 3]).encode();
        let at = at.index(bytes.len());
        if truncate { bytes.truncate(at) } else { bytes[at] = byte }
        drop(StreamRequest::decode(&bytes));
    }
}
