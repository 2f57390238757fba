//! Tests of the replies, conditions and limits of typed operations.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use ExpiryCondition::{Earlier, Expiring, Later, Persistent};
use TypedReply::{Integer, Previous};
use chinwag_storage::{BucketId, KeyState, MemoryEngine, Store, StoreKey, StoreOptions, TreeKey};

use super::*;
use crate::buckets::BucketKind;

const NOW_MS: u64 = 1000;

fn bucket() -> Bucket {
    Bucket { kind: BucketKind::Typed, ..Bucket::new("typed") }
}

fn missing_key() -> TypedKey {
    TypedKey::at(&KeyState::default(), NOW_MS)
}

fn apply(key: &mut TypedKey, bucket: &Bucket, operations: Vec<TypedOp>) -> Vec<TypedResult> {
    super::apply(key, bucket, VALUE_BYTES_LIMIT, operations).replies
}

#[track_caller]
fn assert_replies<const N: usize>(bucket: &Bucket, steps: [(TypedOp, TypedResult); N]) {
    let (operations, expected): (_, Vec<_>) = steps.into_iter().unzip();
    assert_eq!(apply(&mut missing_key(), bucket, operations), expected);
}

fn set(text: &'static str) -> TypedOp {
    TypedOp::Set(text.into(), SetOptions::default())
}

fn increment(by: i64) -> TypedOp {
    TypedOp::Increment { field: None, by }
}

fn add(members: &'static str) -> TypedOp {
    TypedOp::AddMembers(members.split(' ').map(Bytes::from).collect())
}

fn string(text: &'static str, expires_at_ms: u64) -> TypedReply {
    TypedReply::Value(Some(TypedValue::String(text.into())), Ttl::at(NOW_MS, expires_at_ms))
}

#[test]
fn only_canonical_integers_can_be_incremented() {
    for text in ["", "+1", "01", "-0", " 1", "1 ", "1.0", "9223372036854775808"] {
        assert_replies(
            &bucket(),
            [(set(text), Ok(Integer(1))), (increment(1), Err(TypedError::NotAnInteger))],
        );
    }
    assert_replies(
        &bucket(),
        [
            (set("-9223372036854775808"), Ok(Integer(1))),
            (increment(-1), Err(TypedError::Overflow)),
            (increment(i64::MAX), Ok(Integer(-1))),
        ],
    );
}

#[test]
fn a_failed_operation_changes_nothing_and_does_not_stop_the_others() {
    let wrong_type = TypedError::WrongType { expected: ValueType::String, found: ValueType::Set };
    assert_replies(
        &Bucket { siblings_max: Some(2), ..bucket() },
        [
            (add("a a"), Ok(Integer(1))),
            (add("b c"), Err(TypedError::TooManyElements { count: 3, limit: 2 })),
            (increment(1), Err(wrong_type)),
            (TypedOp::GetDelete, Err(wrong_type)),
            (TypedOp::Set("v".into(), SetOptions { get: true, ..SetOptions::default() }), Err(wrong_type)),
            (TypedOp::RemoveMembers(vec!["a".into(), "b".into()]), Ok(Integer(1))),
            (increment(1), Ok(Integer(1))),
        ],
    );
}

#[test]
fn a_key_above_its_limit_accepts_changes_that_do_not_grow_it() {
    let mut key = missing_key();
    apply(&mut key, &bucket(), vec![add("a b c")]);
    let replies = apply(&mut key, &Bucket { siblings_max: Some(1), ..bucket() }, vec![add("a"), add("d")]);
    assert_eq!(replies, [Ok(Integer(0)), Err(TypedError::TooManyElements { count: 4, limit: 1 })]);
}

#[test]
fn keys_and_responses_are_bounded_in_bytes() {
    let field = |name: &'static str| TypedOp::SetFields(vec![(name.into(), vec![0; 1 << 20].into())]);
    let operations = [vec![field("a"), field("a"), field("b")], vec![TypedOp::Read; 8]].concat();
    let replies = apply(&mut missing_key(), &bucket(), operations);
    let too_large = |&index: &usize| matches!(replies[index], Err(TypedError::TooLarge { .. }));
    assert_eq!(Vec::from_iter((0..replies.len()).filter(too_large)), [2, 10]);
}

#[test]
fn members_and_fields_are_read_as_the_earlier_operations_have_left_them() {
    let contains = |name: &'static str| TypedOp::Contains(name.into());
    let only_b = TypedReply::Value(Some(TypedValue::Set(["b".into()].into())), None);
    let not_a_set = TypedError::WrongType { expected: ValueType::Set, found: ValueType::String };
    assert_replies(
        &bucket(),
        [
            (TypedOp::Count, Ok(Integer(0))),
            (add("a b"), Ok(Integer(2))),
            (TypedOp::Count, Ok(Integer(2))),
            (contains("a"), Ok(Integer(1))),
            (contains("c"), Ok(Integer(0))),
            (TypedOp::ReadEntries(vec!["b".into(), "c".into()]), Ok(only_b)),
            (TypedOp::Delete, Ok(Integer(1))),
            (TypedOp::SetFields(vec![("c".into(), "1".into())]), Ok(Integer(1))),
            (contains("c"), Ok(Integer(1))),
            (set("a"), Ok(Integer(1))),
            (contains("a"), Err(not_a_set)),
        ],
    );
}

#[test]
fn a_string_counts_as_written_only_if_an_operation_has_taken_effect() {
    let equal = |text: &'static str| Comparison::Equal(text.into());
    let set_if = |comparison| TypedOp::SetIf(comparison, "new".into(), SetOptions::default());
    for (operation, expected) in [
        (TypedOp::Read, None),
        (set_if(equal("2")), None),
        (set_if(Comparison::NotEqual("1".into())), None),
        (TypedOp::DeleteIf(equal("2")), None),
        (TypedOp::Append("too long".into()), None),
        (TypedOp::Expire(Expiry::Never, vec![Persistent]), None),
        (set_if(equal("1")), Some((Some("new"), None))),
        (TypedOp::DeleteIf(equal("1")), Some((None, None))),
        (TypedOp::Append("0".into()), Some((Some("10"), Some(500)))),
        (increment(0), Some((Some("1"), Some(500)))),
        (TypedOp::Expire(Expiry::Never, vec![Expiring]), Some((Some("1"), None))),
        (TypedOp::Expire(Expiry::After(Duration::ZERO), Vec::new()), Some((None, None))),
    ] {
        // The value is alive although its expiry time has passed, because only a register's proposer ends it.
        let mut key = string_key(Some("1".into()), Some(500), NOW_MS);
        let applied = super::apply(&mut key, &bucket(), 4, [operation.clone()]);
        let written = applied.has_written_string.then(|| (key.get(&EntryName::String), key.expires_at_ms()));
        assert_eq!(
            written,
            expected.map(|(value, end_ms)| (value.map(Bytes::from), end_ms)),
            "{operation:?}"
        );
    }
}

#[test]
fn conditions_decide_whether_a_write_is_applied() {
    let set_if = |exists, get| {
        TypedOp::Set("v".into(), SetOptions { if_exists: Some(exists), get, ..SetOptions::default() })
    };
    let expire = |time_ms, condition| TypedOp::Expire(Expiry::AtMs(time_ms), vec![condition]);
    assert_replies(
        &bucket(),
        [
            (expire(3000, Persistent), Ok(Integer(0))),
            (set_if(true, false), Ok(Integer(0))),
            (set_if(false, true), Ok(Previous(None))),
            (set_if(false, false), Ok(Integer(0))),
            (expire(3000, Expiring), Ok(Integer(0))),
            (expire(3000, Later), Ok(Integer(0))),
            (expire(3000, Earlier), Ok(Integer(1))),
            (expire(4000, Persistent), Ok(Integer(0))),
            (expire(4000, Later), Ok(Integer(1))),
            (TypedOp::Read, Ok(string("v", 4000))),
            (expire(NOW_MS, Expiring), Ok(Integer(1))),
            (TypedOp::Delete, Ok(Integer(0))),
        ],
    );
}

#[test]
fn the_buckets_ttl_applies_to_new_keys_and_to_assigned_strings() {
    assert_replies(
        &Bucket { ttl: Some(Duration::from_secs(1)), ..bucket() },
        [
            (increment(1), Ok(Integer(1))),
            (TypedOp::Read, Ok(string("1", 2000))),
            (TypedOp::GetExpire(Expiry::AtMs(5000)), Ok(Previous(Some("1".into())))),
            (increment(1), Ok(Integer(2))),
            (
                TypedOp::Set("kept".into(), SetOptions { keep_ttl: true, ..SetOptions::default() }),
                Ok(Integer(1)),
            ),
            (TypedOp::Read, Ok(string("kept", 5000))),
            (set("reset"), Ok(Integer(1))),
            (TypedOp::Read, Ok(string("reset", 2000))),
        ],
    );
}

#[test]
fn expired_entries_that_are_never_reclaimed_are_bounded() {
    let store =
        Store::open(Arc::new(MemoryEngine::new()), &StoreOptions::new(TreeKey::new([0; 16]), 1, 1)).unwrap();
    let bucket = Bucket { ttl: Some(Duration::from_millis(1)), ..bucket() };
    let mut replies = Vec::new();
    for number in 1..=5_u8 {
        let operation = TypedOp::SetFields(vec![(vec![number].into(), vec![0; 1 << 20].into())]);
        let written =
            store.put_typed(&StoreKey::new(BucketId::DEFAULT, 0, "key"), number.into(), 0, |key, _| {
                replies.extend(apply(key, &bucket, vec![operation]));
                Ok::<_, Infallible>(Bytes::new())
            });
        drop(written.unwrap());
    }
    assert_eq!(replies[3..], [Ok(Integer(1)), Err(TypedError::TooMuchExpired)]);
}
