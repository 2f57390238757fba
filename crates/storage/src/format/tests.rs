//! Tests that pin the on-disk encoding, and check that corruption is detected.

use std::assert_matches;

use super::*;
use crate::version::{
    Actor, Content, Dot, DotSet, Element, EntryName, ExpiryChange, HlcTimestamp, KeyState, LifetimeId,
};
use proptest::prelude::*;

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

const GROUP: ReplicaGroup = ReplicaGroup { partition: 258, class: 3 };

fn key() -> StoreKey {
    StoreKey::new(BucketId(1), 2, "k")
}

fn state() -> KeyState {
    let mut state = KeyState::default();
    state.put(&DotSet::default(), Dot::new(Actor(5), 3), Content::Value(Bytes::from_static(b"v")), 0);
    state.put(&DotSet::default(), Dot::new(Actor(6), 1), Content::Tombstone, 0);
    state
}

#[test]
fn key_encoding_is_stable() {
    let state_hex = "0000000100000000000000000000000000000002".to_owned() + "6b";
    assert_eq!(hex(&state_key(&key())), state_hex);
    assert_eq!(hex(&hint_key(3, &key())), "0000000000000003".to_owned() + &state_hex);
    assert_eq!(hex(&clock_key(GROUP, Actor(4))), "010203".to_owned() + "0000000000000004");
    assert_eq!(&metadata_key("members")[..], b"note/members");
}

#[test]
fn record_encoding_is_stable() {
    // version | checksum | 2 siblings, at 0: 5:3 value "v", 6:1 tombstone | 2 runs: 5 1 +2, 6 1 +0
    let record = encode_record(ColumnFamily::Keys, &state_key(&key()), &state());
    assert_eq!(hex(&record), "03cde99697b48154330205030000000176060100000102050102060100");
    let record = encode_record(ColumnFamily::Clocks, &clock_key(GROUP, Actor(5)), state().context());
    assert_eq!(hex(&record), "0373e55ab52bbaf66502050102060100");
    assert_eq!(hex(body(&record)), "02050102060100");
}

#[test]
fn body_encoding_is_stable() {
    let body_of = |sealed: Bytes| hex(body(&sealed));
    let hint = HintBody { stored_at_ms: 300, state: state() };
    assert_eq!(
        body_of(encode_record(ColumnFamily::Hints, b"", &hint)),
        "ac02".to_owned() + "0205030000000176060100000102050102060100"
    );
    let bucket_classes = BTreeMap::from([(BucketId(300), 5)]);
    let identity = IdentityBody { directory: 1, generation: 2, partitions: 256, class: 3, bucket_classes };
    assert_eq!(body_of(encode_record(ColumnFamily::Meta, IDENTITY, &identity)), "010280020301ac0205");
    assert_eq!(
        body_of(encode_record(ColumnFamily::Meta, b"note/class", &Bytes::from_static(b"abc"))),
        "03616263"
    );
}

#[test]
fn timestamp_and_expiry_encoding_is_stable() {
    let mut state = KeyState::default();
    let content = Content::Expiring { value: Bytes::from_static(b"v"), expires_at_ms: 300 };
    state.put_lww(Dot::new(Actor(5), 3), HlcTimestamp::at(1), content);
    // 1 sibling: 5:3, HLC timestamp 65536, expiring value "v" at 300 | 1 run: 5 1 +2
    assert_eq!(hex(&postcard::to_vec(&state).unwrap()), "01050301808004020176ac0201050102");
    state.free_expired_values(300);
    assert_eq!(hex(&postcard::to_vec(&state).unwrap()), "0105030180800404ac0201050102");
}

#[test]
fn record_with_idempotency_keys_is_stable() {
    let body_hex = concat!(
        "02",         // 2 siblings
        "0502040300", // 5:2, written at 3, without dependencies
        "0108",
        "0107",
        "010601",         // its key is 8, it has replaced the key 7, and it follows the delete 6:1
        "000176",         // the value "v"
        "0601000101",     // 6:1, written at 1, a tombstone
        "02050101060100", // 2 runs: 5 1 +1, 6 1 +0
    );
    let byte = |start| u8::from_str_radix(&body_hex[start..start + 2], 16).unwrap();
    let state: KeyState =
        postcard::from_bytes(&Vec::from_iter((0..body_hex.len()).step_by(2).map(byte))).unwrap();
    assert_eq!(state.read_context(&state, &DotSet::EMPTY).idempotency_keys, [8, 7]);
    assert_eq!(
        Vec::from_iter(state.visible_siblings(0).map(|it| &it.content)),
        [&Content::Value("v".into())]
    );
    assert_eq!(state.renumbered(Dot::new(Actor(9), 5)).unwrap().conflicting_deletes(0).count(), 0);
    let raw_key = state_key(&key());
    let record = encode_record(ColumnFamily::Keys, &raw_key, &state);
    assert_eq!(hex(&record), "03d5d58ccd62e95ac3".to_owned() + body_hex);
    assert_eq!(decode_record(ColumnFamily::Keys, &raw_key, &record), Ok(state));
}

#[test]
fn typed_element_encoding_is_stable() {
    let lifetime = LifetimeId(4);
    let change = ExpiryChange { lifetime, oldest_ms: 7, newest_ms: 8, expires_at_ms: None };
    let entry = |name, value| Element::Entry { name, value, lifetime, expires_at_ms: Some(9) };
    for (element, expected) in [
        (entry(EntryName::String, None), "0300000004000000000000000109"),
        (entry(EntryName::Member("m".into()), Some(Bytes::new())), "030001016d010004000000000000000109"),
        (entry(EntryName::Field("f".into()), Some("v".into())), "030002016601017604000000000000000109"),
        (Element::Subtotal { base: Dot::new(Actor(5), 3), sum: -1 }, "0301050301"),
        (Element::Expiry(change), "03020400000000000000070800"),
    ] {
        assert_eq!(hex(&postcard::to_vec(&Content::Typed(element.into())).unwrap()), expected);
    }
}

#[test]
fn every_bit_flip_and_truncation_is_detected() {
    let raw_key = state_key(&key());
    let record = encode_record(ColumnFamily::Keys, &raw_key, &state());
    assert_eq!(decode_record::<KeyState>(ColumnFamily::Keys, &raw_key, &record), Ok(state()));
    for bit in 0..record.len() * 8 {
        let mut corrupt = record.to_vec();
        corrupt[bit / 8] ^= 1 << (bit % 8);
        let expected =
            if bit < 8 { RecordError::Version { found: corrupt[0] } } else { RecordError::Checksum };
        assert_eq!(
            decode_record::<KeyState>(ColumnFamily::Keys, &raw_key, &corrupt),
            Err(expected),
            "bit {bit}"
        );
    }
    for end in 0..record.len() {
        assert!(
            decode_record::<KeyState>(ColumnFamily::Keys, &raw_key, &record[..end]).is_err(),
            "{end} bytes"
        );
    }
    assert_eq!(decode_record::<KeyState>(ColumnFamily::Keys, &raw_key, b""), Err(RecordError::Truncated));
}

#[test]
fn intact_record_under_the_wrong_key_is_rejected() {
    let raw_key = state_key(&key());
    let record = encode_record(ColumnFamily::Keys, &raw_key, &state());
    assert_eq!(decode_record::<KeyState>(ColumnFamily::Hints, &raw_key, &record), Err(RecordError::Checksum));
    assert_eq!(
        decode_record::<KeyState>(ColumnFamily::Keys, &successor(&raw_key), &record),
        Err(RecordError::Checksum)
    );
    // A record of another type has a valid checksum, but its body cannot be decoded.
    let other = encode_record(ColumnFamily::Keys, &raw_key, &u8::MAX);
    assert_matches!(decode_record::<KeyState>(ColumnFamily::Keys, &raw_key, &other), Err(RecordError::Body));
    let longer = encode_record(ColumnFamily::Keys, &raw_key, &(state(), 0u8));
    assert_matches!(decode_record::<KeyState>(ColumnFamily::Keys, &raw_key, &longer), Err(RecordError::Body));
}

fn keys() -> impl Strategy<Value = StoreKey> {
    let edge = prop_oneof![Just(0), Just(1), Just(u128::MAX), any::<u128>()];
    let bucket = prop_oneof![Just(0), Just(u32::MAX), any::<u32>()];
    let key_bytes = proptest::collection::vec(any::<u8>(), 0..4);
    (bucket, edge, key_bytes)
        .prop_map(|(bucket, position, key)| StoreKey::new(BucketId(bucket), position, key))
}

proptest! {
    #[test]
    fn raw_keys_sort_like_store_keys(one in keys(), two in keys(), target: u64) {
        prop_assert_eq!(state_key(&one).cmp(&state_key(&two)), one.cmp(&two));
        prop_assert_eq!(parse_state_key(&state_key(&one)), Some(one.clone()));
        prop_assert_eq!(parse_hint_key(&hint_key(target, &one)), Some((target, one.clone())));

        let within = (one.bucket, one.position) == (two.bucket, two.position);
        let after_start = state_key(&two) >= position_bound(one.bucket, one.position);
        let before_end = after_position(one.bucket, one.position).is_none_or(|end| state_key(&two) < end);
        prop_assert_eq!(after_start && before_end, within);
    }

    #[test]
    fn arbitrary_bytes_are_parsed_or_rejected(bytes in proptest::collection::vec(any::<u8>(), 0..80)) {
        prop_assert!(decode_record::<KeyState>(ColumnFamily::Keys, b"k", &bytes).is_err());
        let bytes = Bytes::from(bytes);
        prop_assert_eq!(parse_state_key(&bytes).is_some(), bytes.len() >= 20);
        prop_assert_eq!(parse_hint_key(&bytes).is_some(), bytes.len() >= 28);
        prop_assert_eq!(parse_clock_key(&bytes).is_some(), bytes.len() == 11);
    }
}

#[test]
fn short_and_long_records_use_the_same_checksum() {
    for length in 0..600 {
        let body = vec![7; length];
        let all = [&[0][..], &3_u64.to_be_bytes(), b"key", &[VERSION], &body].concat();
        assert_eq!(checksum(ColumnFamily::Keys, b"key", VERSION, &body), xxh3_64(&all));
    }
}
