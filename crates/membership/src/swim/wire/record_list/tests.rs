//! Tests of the record list: its layout, its size, and the rejection of invalid lists.

#![expect(clippy::indexing_slicing, reason = "bytes of known length are cut up, and a test may panic")]

use std::assert_matches;

use proptest::collection::vec;
use proptest::prelude::{Just, Strategy, any, prop_assert, prop_assert_eq, proptest};
use proptest::prop_oneof;

use super::*;
use crate::identity::NodeId;
use crate::ring::Position;
use crate::swim::wire::{MemberListDelta, StreamResponse};

fn full_update(name: &str, address: &str, gossip: &str) -> FullUpdate {
    let record = MemberRecord {
        name: Name::new(name).unwrap(),
        directory_id: 0xd1d2_d3d4_d5d6_d7d8,
        generation: Generation::new(1).unwrap(),
        revision: 0,
        address: address.parse().unwrap(),
        gossip: gossip.parse().unwrap(),
        tokens: Tokens::Derived { count: 64 },
        version: "1.2".to_owned(),
    };
    FullUpdate { record: Arc::new(record), incarnation: Incarnation::default(), claim: ClaimedState::Alive }
}

fn changed(original: &FullUpdate, change: impl FnOnce(&mut MemberRecord)) -> FullUpdate {
    let mut record = MemberRecord::clone(&original.record);
    change(&mut record);
    FullUpdate { record: Arc::new(record), ..original.clone() }
}

#[test]
fn record_list_layout_is_stable() {
    let first = full_update("db-1", "10.0.0.1:7001", "10.0.0.1:7101");
    let similar = full_update("db-2", "10.0.0.2:7001", "10.0.0.2:7101");
    let other = full_update("db-10", "10.0.9.3:7002", "[::1]:7102");
    let other = changed(&other, |record| {
        record.generation = Generation::new(300).unwrap();
        record.revision = 1;
    });
    let claim = ClaimedState::Suspect { by: NodeId(5) };
    let other = FullUpdate { incarnation: Incarnation::new(2).unwrap(), claim, ..other };
    let directory_id = [0xd1, 0xd2, 0xd3, 0xd4, 0xd5, 0xd6, 0xd7, 0xd8];
    let expected = [
        &[0b1011_0111][..],               // flags: all but gossip host and claim
        &[0, 4, b'd', b'b', b'-', b'1'],  // name
        &directory_id,                    // directory id
        &[0, 10, 0, 0, 1, 0x1b, 0x59],    // host, port
        &[0x1b, 0xbd, 2],                 // gossip port, generation + 1
        &[0, 0, 64, 3, b'1', b'.', b'2'], // revision, tokens, version
        &[0, b'2'],                       // no flags; last byte of the name
        &directory_id,                    //
        &[2],                             // last byte of the host
        &[0xff, 3, 2, b'1', b'0'],        // all flags; the name shares "db-"
        &directory_id,                    //
        &[0, 10, 0, 9, 3, 0x1b, 0x5a],    // host, port
        &[1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0x1b, 0xbe], // gossip host, gossip port
        &[0xd6, 0x04],                    // generation + 299
        &[2, 2, 0, 0, 0, 0, 0, 0, 0, 5],  // incarnation, suspect, by
        &[1, 0, 64, 3, b'1', b'.', b'2'], // revision, tokens, version
    ];
    let list = [first, similar, other];
    assert_eq!(write(&list), expected.concat());
    assert_eq!(read(&write(&list)).unwrap(), list);
}

#[test]
fn hundred_members_fit_in_two_packets() {
    let scattered = |i: u64| i.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mut list: Vec<FullUpdate> = (0..100_u16)
        .map(|i| {
            let host = format!("10.0.0.{i}");
            let gossip = format!("{host}:{}", 32_768 + scattered(i.into()) % 28_000);
            let entry = full_update(&format!("m{i}"), &format!("{host}:7000"), &gossip);
            changed(&entry, |record| {
                record.directory_id = scattered(i.into());
                // A start time within one day, in milliseconds.
                let started = 1_800_000_000_000 + scattered(u64::from(i) + 100) % 86_400_000;
                record.generation = Generation::new(started).unwrap();
            })
        })
        .collect();
    list.sort_by(|one, other| one.record.name.cmp(&other.record.name));
    let plain_size: usize = list.iter().map(|it| encode(&*it.record).len()).sum();
    let compact_size = write(&list).len();
    assert!(compact_size < 1_850 && plain_size > 4_000, "{compact_size} bytes in place of {plain_size}");
    assert_eq!(read(&write(&list)).unwrap(), list);
}

#[test]
fn explicit_tokens_are_never_elided() {
    let set_tokens = |record: &mut MemberRecord| record.tokens = Tokens::Explicit(vec![Position(7); 100]);
    let list = ["a", "b"].map(|name| changed(&full_update(name, "10.0.0.1:1", "10.0.0.1:2"), set_tokens));
    let mut bytes = write(&list);
    assert_eq!(read(&bytes).unwrap(), list);
    // Truncate the second entry before its tokens, leaving flags, name, directory id and host.
    let at = bytes.len() / 2;
    let at = at + bytes[at..].iter().position(|byte| *byte == b'b').unwrap() - 1;
    assert_eq!(bytes[at], REST);
    bytes[at] = 0;
    bytes.truncate(at + 11);
    let error = read(&bytes).unwrap_err();
    assert!(error.to_string().contains("token list"), "{error}");
}

#[test]
fn oversized_and_invalid_lists_are_rejected() {
    let list = [full_update("a1", "10.0.0.1:1", "10.0.0.1:2"), full_update("a2", "10.0.0.2:1", "10.0.0.2:2")];
    let bytes = write(&list);
    let (first, second) = bytes.split_at(bytes.len() - 11);
    let most = [first, &second.repeat(MEMBERS_MAX - 1)].concat();
    assert_eq!(read(&most).unwrap().len(), MEMBERS_MAX);
    let error = read(&[&most, second].concat()).unwrap_err();
    assert_matches!(error, WireError::OutOfRange(_), "{error}");
    // An empty name, invalid characters in a name, and port 0.
    for (at, byte) in [(2, 0), (3, b'/'), (bytes.len() - 10, 0xe4), (19, 0)] {
        let mut bytes = bytes.clone();
        bytes[at] = byte;
        assert!(read(&bytes).is_err(), "{byte} at {at}");
    }
    for length in 1..first.len() {
        assert_matches!(read(&bytes[..length]), Err(WireError::Malformed(_)), "cut off at {length}");
    }
}

#[test]
fn members_that_do_not_fit_are_sent_without_record() {
    let tokens = Tokens::Explicit(vec![Position(u128::MAX); 1_024]);
    let members: Vec<Member> = (0..100)
        .map(|i| {
            let entry = full_update(&format!("m{i}"), "10.0.0.1:1", "10.0.0.1:2");
            let entry = changed(&entry, |record| record.tokens = tokens.clone());
            Member::new(crate::swim::MonotonicTime::ORIGIN, entry.record, ClaimedState::Alive)
        })
        .collect();
    let delta = MemberListDelta::new(NodeId(1), members[..10].iter(), members[10..].iter().collect());
    let with_records = delta.full_updates.len();
    let updates = delta.updates.len();
    assert_eq!(with_records + updates, 100);
    assert!((60..64).contains(&with_records), "{with_records} lists of 16 KiB");
    let read = StreamResponse::decode(&StreamResponse::Delta(delta.clone()).encode());
    assert_eq!(read, Ok(StreamResponse::Delta(delta)));
}

fn full_updates() -> impl Strategy<Value = FullUpdate> {
    let claim = prop_oneof![
        Just(ClaimedState::Alive),
        Just(ClaimedState::Restored),
        any::<u64>().prop_map(|by| ClaimedState::Suspect { by: NodeId(by) }),
        Just(ClaimedState::Down),
        Just(ClaimedState::Left),
    ];
    let host = || {
        prop_oneof![
            (0..3_u8, any::<u8>()).prop_map(|(net, host)| IpAddr::from([10, 0, net, host])),
            any::<u8>().prop_map(|host| IpAddr::from([1, 0, 0, 0, 0, 0, 0, host.into()])),
        ]
    };
    let address = || (host(), 1..4_u16).prop_map(|(host, port)| SocketAddr::new(host, port));
    let tokens = prop_oneof![
        (1..3_u16).prop_map(|count| Tokens::Derived { count }),
        vec(any::<u128>().prop_map(Position), 1..3).prop_map(Tokens::Explicit),
    ];
    let counters = (0..2_u64, 0..2_u32, 0..2_u64);
    ("[ab]{1,4}", any::<u64>(), counters, address(), address(), any::<bool>(), tokens, "[12]", claim)
        .prop_map(
            |(
                name,
                directory_id,
                (generation, revision, refuted),
                address,
                gossip,
                has_own_gossip_host,
                tokens,
                version,
                claim,
            )| {
                let record = MemberRecord {
                    name: Name::new(name).unwrap(),
                    directory_id,
                    generation: Generation::new(generation).unwrap(),
                    revision,
                    address,
                    gossip: if has_own_gossip_host {
                        gossip
                    } else {
                        SocketAddr::new(address.ip(), gossip.port())
                    },
                    tokens,
                    version,
                };
                FullUpdate {
                    record: Arc::new(record),
                    incarnation: Incarnation::new(refuted).unwrap(),
                    claim,
                }
            },
        )
}

proptest! {
    #[test]
    fn record_lists_round_trip(list in vec(full_updates(), 0..30), capacity in 0..2_000_usize) {
        let bytes = write(&list);
        let fits = count_fitting(&list, capacity);
        prop_assert!(write(&list[..fits]).len() <= capacity);
        prop_assert!(fits == list.len() || write(&list[..=fits]).len() > capacity);
        prop_assert_eq!(read(&bytes), Ok(list));
    }

    #[test]
    fn corrupt_record_list_never_panics(
        list in vec(full_updates(), 1..9),
        corruptions in vec((any::<proptest::sample::Index>(), any::<u8>()), 1..5),
        cut in any::<proptest::sample::Index>(),
    ) {
        let mut bytes = write(&list);
        for (at, byte) in corruptions {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        bytes.truncate(cut.index(bytes.len() + 1));
        drop(read(&bytes));
    }
}
