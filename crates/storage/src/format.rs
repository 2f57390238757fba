//! Owns the bytes on disk: how keys are laid out so that their order is the useful one, and how a record proves that it
//! is what was written. Refuses to serve a record that does not.
//!
//! Every key is big-endian, so that byte order is order of bucket, position and key:
//!
//! ```text
//! keys    | bucket u32 | position u128 | key ...                    |
//!         0            4               20
//! hints   | target u64 | bucket u32    | position u128 | key ...    |
//!         0            8               12              28
//! clocks  | partition u16 | n u8 | actor u64 |
//! meta    | name, UTF-8 |          "identity", "note/<name>"
//! sums    | partition u16 | n u8 | first position u128 |
//! marks   | partition u16 | n u8 | first position u128 | depth u8 |
//! registers, absences
//!         | partition u16 | n u8 | bucket u32 | key ... |      a tree's floor: the first two alone
//! index   | bucket u32 | key ... |
//! journal | bucket u32 | the entry's number u64, with all bits turned |
//! ```
//!
//! Every record is the same envelope around a postcard body:
//!
//! ```text
//! byte 0      1                      9
//! +---------+----------------------+-----------------------------------------------+
//! | version | checksum u64 BE      | body                                          |
//! +---------+----------------------+-----------------------------------------------+
//! checksum = XXH3-64( table u8 | key length u64 BE | key | version | body )
//!
//! body in keys     KeyState                      (see `version::wire`)
//!      in hints    HintBody
//!      in clocks   DotSet
//!      in meta     IdentityBody | a note's bytes
//!      in registers  the caller's
//!      in absences   milliseconds since 1970
//!      in index    IndexBody
//!      in journal  the term u64 | the key's bytes
//! ```
//!
//! The checksum covers table and key too, so a sound record in the wrong place is as bad as a rotten one. It guards
//! against accidents; it is no authentication. Replicas compare key states by a keyed hash over key and body, so the
//! body of a key state is also what a cluster agrees on and outlives this file's version.

use crate::engine::{ColumnFamily, RawKey, WriteBatch};
use crate::key::{BucketId, RegisterKey, StoreKey};
use crate::version::{Actor, KeyState};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use chinwag_merkle::{PrefixInterval, TreeId, TreeKeyId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::Write as _;
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64};

/// The record format this code writes and reads.
const VERSION: u8 = 3;
/// Bytes before the body.
const HEADER_BYTES: usize = 1 + size_of::<u64>();
/// Bytes of the key of a clock's record.
const CLOCK_KEY_BYTES: usize = 11;
/// Bytes of the key of a sum's record.
const DIGEST_KEY_BYTES: usize = 19;

/// Every stored key is shorter than this: a client's key has at most 4,096 bytes, and a table adds at most 28.
pub(crate) const KEY_BYTES_BOUND: usize = 4200;

/// The meta record that says who this directory is.
pub(crate) const IDENTITY: &[u8] = b"identity";

/// A hint: what is parked for one target under one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HintBody {
    /// When the oldest write in it was parked, in milliseconds of wall time.
    pub(crate) stored_at_ms: u64,
    pub(crate) state: KeyState,
}

/// What is saved of a tree's leaf, besides where it begins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeafDigestBody {
    /// How and with which key its elements were hashed: see `chinwag_merkle::SCHEME`.
    pub(crate) scheme: u8,
    pub(crate) key: TreeKeyId,
    /// How many leading bits its positions share.
    pub(crate) depth: u8,
    pub(crate) count: u64,
    #[serde(with = "postcard::fixint::le")]
    pub(crate) sum: u128,
}

/// What a listing needs to know of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IndexBody {
    pub(crate) partition: u16,
    /// When its last value expires, in milliseconds of wall time.
    pub(crate) expires_at_ms: Option<u64>,
}

/// Who a directory is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IdentityBody {
    pub(crate) directory: u64,
    pub(crate) generation: u64,
    /// How many partitions the clocks are kept for.
    pub(crate) partitions: u32,
    /// How many replicas keys have, and those of buckets with a number of their own: by which keys belong to trees.
    pub(crate) n: u8,
    pub(crate) bucket_n: BTreeMap<BucketId, u8>,
}

/// Why a record cannot be used. The store treats it as absent, counts it, and lets other replicas fill it in again.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// The record is shorter than any record.
    #[error("the record is cut short")]
    Truncated,
    /// The record was written by another version of chinwag.
    #[error("the record has format {found}, this chinwag reads {VERSION}")]
    Version {
        /// The format the record claims.
        found: u8,
    },
    /// The record is not what was written, or not where it was written.
    #[error("the record's checksum is wrong")]
    Checksum,
    /// The record is as it was written, and makes no sense: a defect in what wrote it.
    #[error("the record's body cannot be read: {0}")]
    Body(postcard::Error),
}

/// Where a key's state is, in `ColumnFamily::Keys`.
pub(crate) fn state_key(key: &StoreKey) -> Bytes {
    Bytes::copy_from_slice(&state_key_inline(key))
}

/// The same for who does not keep it.
pub(crate) fn state_key_inline(key: &StoreKey) -> RawKey {
    concat(&[&key.bucket.0.to_be_bytes(), &key.position.to_be_bytes(), &key.key])
}

/// The key whose state is at `bytes`; `None` if no key's is.
pub(crate) fn parse_state_key(bytes: &Bytes) -> Option<StoreKey> {
    let mut rest = bytes.clone();
    let bucket = BucketId(rest.try_get_u32().ok()?);
    let position = rest.try_get_u128().ok()?;
    Some(StoreKey { bucket, position, key: rest })
}

/// Where the states of a bucket's keys at `position` and beyond begin.
pub(crate) fn position_bound(bucket: BucketId, position: u128) -> Bytes {
    state_key(&StoreKey { bucket, position, key: Bytes::new() })
}

/// Where the states of a bucket's keys beyond `position` begin; `None` if there can be none in any bucket.
pub(crate) fn after_position(bucket: BucketId, position: u128) -> Option<Bytes> {
    match position.checked_add(1) {
        Some(next) => Some(position_bound(bucket, next)),
        None => bucket.0.checked_add(1).map(|next| position_bound(BucketId(next), 0)),
    }
}

/// Where a hint is, in `ColumnFamily::Hints`.
pub(crate) fn hint_key(target: u64, key: &StoreKey) -> Bytes {
    [&target.to_be_bytes(), &state_key_inline(key)[..]].concat().into()
}

/// The target and key of the hint at `bytes`; `None` if no hint is.
pub(crate) fn parse_hint_key(bytes: &Bytes) -> Option<(u64, StoreKey)> {
    let mut rest = bytes.clone();
    let target = rest.try_get_u64().ok()?;
    Some((target, parse_state_key(&rest)?))
}

/// Where the hints for `target` begin.
pub(crate) fn hint_prefix(target: u64) -> Bytes {
    Bytes::copy_from_slice(&target.to_be_bytes())
}

/// Where what a tree's clock says of an actor is, in `ColumnFamily::Clocks`.
pub(crate) fn clock_key(group: TreeId, actor: Actor) -> RawKey {
    concat(&[&group.partition.to_be_bytes(), &[group.n], &actor.0.to_be_bytes()])
}

/// The tree whose clock says something at `bytes`; `None` if none does.
pub(crate) fn parse_clock_key(mut bytes: &[u8]) -> Option<TreeId> {
    let has_valid_length = bytes.len() == CLOCK_KEY_BYTES;
    let partition = bytes.try_get_u16().ok()?;
    let n = bytes.try_get_u8().ok()?;
    has_valid_length.then_some(TreeId { partition, n })
}

/// Where the sum of a tree's leaf is that begins at `first`, in `ColumnFamily::LeafDigests`.
pub(crate) fn leaf_digest_key(group: TreeId, first: u128) -> Bytes {
    let mut bytes = BytesMut::with_capacity(DIGEST_KEY_BYTES);
    bytes.put_u16(group.partition);
    bytes.put_u8(group.n);
    bytes.put_u128(first);
    bytes.freeze()
}

/// Whose leaf's sum is at `bytes`, and where the leaf begins; `None` if no sum is.
pub(crate) fn parse_leaf_digest_key(mut bytes: &[u8]) -> Option<(TreeId, u128)> {
    let has_valid_length = bytes.len() == DIGEST_KEY_BYTES;
    let group = TreeId { partition: bytes.try_get_u16().ok()?, n: bytes.try_get_u8().ok()? };
    let first = bytes.try_get_u128().ok()?;
    has_valid_length.then_some((group, first))
}

/// Where it is marked that a tree's leaf was written to, in `ColumnFamily::DirtyLeaves`.
pub(crate) fn dirty_leaf_key(group: TreeId, leaf: PrefixInterval) -> Bytes {
    let mut bytes = BytesMut::from(leaf_digest_key(group, leaf.first()));
    bytes.put_u8(leaf.depth());
    bytes.freeze()
}

/// The leaf that is marked at `bytes`; `None` if none is.
pub(crate) fn parse_dirty_leaf_key(bytes: &[u8]) -> Option<(TreeId, PrefixInterval)> {
    let (&depth, raw_key) = bytes.split_last()?;
    let (group, first) = parse_leaf_digest_key(raw_key)?;
    Some((group, PrefixInterval::new(first, depth)?))
}

/// Where a key is, in `ColumnFamily::Index`.
pub(crate) fn index_key(bucket: BucketId, key: &[u8]) -> Bytes {
    [&bucket.0.to_be_bytes(), key].concat().into()
}

/// Where an entry is, in `ColumnFamily::ChangeLog`. Engines scan forwards only, and so find the newest first.
pub(crate) fn change_log_key(bucket: BucketId, number: u64) -> Bytes {
    index_key(bucket, &(!number).to_be_bytes())
}

/// The bucket and number of the entry at `bytes`; `None` if none is there.
pub(crate) fn parse_change_log_key(mut bytes: &[u8]) -> Option<(BucketId, u64)> {
    Some((BucketId(bytes.try_get_u32().ok()?), !bytes.try_get_u64().ok()?))
}

/// The least key after all that begin with `prefix`; `None` if there is none.
pub(crate) fn after_prefix(prefix: &[u8]) -> Option<Bytes> {
    let last = prefix.iter().rposition(|&byte| byte < u8::MAX)?;
    Some([&prefix[..last], &[prefix[last] + 1]].concat().into())
}

/// Where a note is, in `ColumnFamily::Meta`.
pub(crate) fn metadata_key(name: &str) -> Bytes {
    Bytes::from([b"note/", name.as_bytes()].concat())
}

/// Whether a note is here that holds only for the directory as it was written: not for a backup, nor once writes were lost.
pub(crate) fn is_local_metadata(family: ColumnFamily, raw_key: &[u8]) -> bool {
    family == ColumnFamily::Meta && raw_key.starts_with(b"note/own/")
}

/// The name of the note at `raw_key`; `None` if none is there.
pub(crate) fn parse_metadata_key(raw_key: &[u8]) -> Option<String> {
    std::str::from_utf8(raw_key.strip_prefix(b"note/")?).ok().map(str::to_owned)
}

/// What is at a place of a table, for a person.
pub(crate) fn describe_key(family: ColumnFamily, raw_key: &Bytes) -> String {
    let of_key = |key: StoreKey| format!("key {}", key.key.escape_ascii());
    let of_group = |group: TreeId| format!("partition {}", group.partition);
    let known = match family {
        ColumnFamily::Keys => parse_state_key(raw_key).map(of_key),
        ColumnFamily::Hints => {
            parse_hint_key(raw_key).map(|(target, key)| format!("{}, kept for {target:016x}", of_key(key)))
        }
        ColumnFamily::Clocks => parse_clock_key(raw_key).map(of_group),
        ColumnFamily::LeafDigests => parse_leaf_digest_key(raw_key).map(|(group, _)| of_group(group)),
        ColumnFamily::DirtyLeaves => parse_dirty_leaf_key(raw_key).map(|(group, _)| of_group(group)),
        ColumnFamily::Registers | ColumnFamily::RegisterTombstones => RegisterKey::try_from(raw_key.clone())
            .ok()
            .map(|register| format!("register {}", register.key().escape_ascii())),
        ColumnFamily::Meta | ColumnFamily::Index | ColumnFamily::ChangeLog => None,
    };
    known.unwrap_or_else(|| raw_key.escape_ascii().to_string())
}

/// The least key after `key`.
pub(crate) fn successor(key: &[u8]) -> Bytes {
    Bytes::from([key, &[0]].concat())
}

/// A key below `key` that no stored key lies between. `key` must not be empty.
pub(crate) fn predecessor(key: &[u8]) -> Bytes {
    match key.split_last() {
        Some((last @ 1.., rest)) => {
            let mut below = [rest, &[last - 1]].concat();
            below.resize(below.len().max(KEY_BYTES_BOUND), u8::MAX);
            below.into()
        }
        Some((0, rest)) => Bytes::copy_from_slice(rest),
        None => Bytes::new(),
    }
}

/// The lowest key above `key` that can be stored. For a result of [`predecessor`], that is the key it was made from.
pub(crate) fn next_possible_key(key: &[u8]) -> Bytes {
    after_prefix(key).filter(|_| key.len() >= KEY_BYTES_BOUND).unwrap_or_else(|| successor(key))
}

/// The record that carries `body` at `key`.
pub(crate) fn encode_record(family: ColumnFamily, key: &[u8], body: &impl Serialize) -> Bytes {
    let mut record = encode_padded(HEADER_BYTES, body, 0);
    let (header, body) = record.split_at_mut(HEADER_BYTES);
    let mut header = &mut *header;
    header.put_u8(VERSION);
    header.put_u64(checksum(family, key, VERSION, body));
    record.into()
}

/// `body` with so many zeros before and after it, in one allocation of the right size.
pub(crate) fn encode_padded(before: usize, body: &impl Serialize, after: usize) -> Vec<u8> {
    const INFALLIBLE: &str = "the store's own types always serialize into memory";
    let size: usize =
        postcard::serialize_with_flavor(body, postcard::ser_flavors::Size::default()).expect(INFALLIBLE);
    let mut bytes = Vec::with_capacity(before + size + after);
    bytes.resize(before, 0);
    bytes = postcard::to_extend(body, bytes).expect(INFALLIBLE);
    bytes.resize(before + size + after, 0);
    bytes
}

/// Has a batch write the record that carries `body` at `key`, or without one remove what is there.
pub(crate) fn set(
    batch: &mut WriteBatch,
    family: ColumnFamily,
    key: impl AsRef<[u8]>,
    body: Option<&impl Serialize>,
) {
    match body.map(|body| encode_record(family, key.as_ref(), body)) {
        Some(record) => batch.put(family, key, record),
        None => batch.remove(family, key),
    }
}

/// What the record at `key` carries.
pub(crate) fn decode_record<T: DeserializeOwned>(
    family: ColumnFamily,
    key: &[u8],
    record: &[u8],
) -> Result<T, RecordError> {
    let body = checked_body(family, key, record)?;
    match postcard::take_from_bytes(body).map_err(RecordError::Body)? {
        (value, []) => Ok(value),
        (_, _left_over) => Err(RecordError::Body(postcard::Error::DeserializeBadEncoding)),
    }
}

/// Whether the record at `key` is one that was written there.
pub(crate) fn is_intact(family: ColumnFamily, key: &[u8], record: &[u8]) -> bool {
    checked_body(family, key, record).is_ok()
}

/// The body of the record at `key`, if it is one that was written there.
pub(crate) fn checked_body<'a>(
    family: ColumnFamily,
    key: &[u8],
    record: &'a [u8],
) -> Result<&'a [u8], RecordError> {
    let mut header = record;
    let version = header.try_get_u8().map_err(|_short| RecordError::Truncated)?;
    if version != VERSION {
        return Err(RecordError::Version { found: version });
    }
    let stored_checksum = header.try_get_u64().map_err(|_short| RecordError::Truncated)?;
    let body = header;
    if stored_checksum != checksum(family, key, version, body) {
        return Err(RecordError::Checksum);
    }
    Ok(body)
}

/// A record's body as bytes: what replicas hash to compare.
pub(crate) fn body(record: &[u8]) -> &[u8] {
    record.get(HEADER_BYTES..).unwrap_or_default()
}

fn concat(parts: &[&[u8]]) -> RawKey {
    let mut raw_key = RawKey::new();
    parts.iter().for_each(|part| raw_key.extend_from_slice(part));
    raw_key
}

fn checksum(family: ColumnFamily, key: &[u8], version: u8, body: &[u8]) -> u64 {
    let parts = [&[family.number()][..], &(key.len() as u64).to_be_bytes(), key, &[version], body];
    // To copy a short record costs less than to set a hasher up.
    let mut short = [0; 256];
    let mut remaining = &mut short[..];
    if parts.iter().all(|part| remaining.write_all(part).is_ok()) {
        let unused = remaining.len();
        return xxh3_64(&short[..short.len() - unused]);
    }
    let mut hasher = Xxh3Default::new();
    parts.iter().for_each(|part| hasher.update(part));
    hasher.digest()
}

#[cfg(test)]
mod tests;
