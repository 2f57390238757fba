//! The on-disk encoding: key layouts that sort in a useful order, and checksummed records.
//!
//! All integers in keys are big-endian, so that byte order equals the order of bucket, ring position and key:
//!
//! ```text
//! keys    | bucket u32 | position u128 | key ...                    |
//!         0            4               20
//! hints   | target u64 | bucket u32    | position u128 | key ...    |
//!         0            8               12              28
//! clocks  | partition u16 | class u8 | actor u64 |
//! meta    | name, UTF-8 |          "identity", "note/<name>"
//! sums    | partition u16 | class u8 | first position u128 |
//! marks   | partition u16 | class u8 | first position u128 | depth u8 |
//! registers, absences
//!         | partition u16 | class u8 | bucket u32 | key ... |      a group's GC watermark: the first two fields only
//! index   | bucket u32 | key ... |      see `store::time_index` for the entries under the reserved bucket id
//! journal | bucket u32 | entry number u64, with all bits inverted |
//!         | the reserved bucket id | bucket u32 | key ... |      see `store::change_log::archive`
//! ```
//!
//! Every record is the same envelope around a postcard body:
//!
//! ```text
//! byte 0      1                      9
//! +---------+----------------------+-----------------------------------------------+
//! | version | checksum u64 BE      | body                                          |
//! +---------+----------------------+-----------------------------------------------+
//! checksum = XXH3-64( column family u8 | key length u64 BE | key | version | body )
//!
//! body in keys       KeyState (see `version::wire`)
//!      in hints      HintBody
//!      in clocks     DotSet
//!      in meta       IdentityBody, or the bytes of a named metadata record
//!      in registers  defined by the caller
//!      in absences   RegisterAbsence
//!      in index      IndexBody
//!      in journal    the term u64 | the key's bytes
//! ```
//!
//! The checksum also covers the column family and the key, so an intact record under the wrong key is
//! rejected like a corrupt one. The checksum detects accidental corruption; it does not authenticate.
//! Replicas compare key states by a keyed hash of key and body, so the body of a key state is also part of
//! the cluster's protocol, and must stay stable across versions of this format.

use std::collections::BTreeMap;
use std::io::Write as _;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use chinwag_merkle::{PrefixInterval, ReplicaGroup, TreeKeyId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64};

use crate::engine::{ColumnFamily, RawKey, WriteBatch};
use crate::key::{BucketId, RegisterKey, StoreKey};
use crate::version::{Actor, KeyState};

/// The record format this code writes and reads.
const VERSION: u8 = 3;
/// The length of a record's header, which precedes the body.
const HEADER_BYTES: usize = 1 + size_of::<u64>();
/// The length of a replica clock's key.
const CLOCK_KEY_BYTES: usize = 11;
/// The length of a leaf digest's key.
const DIGEST_KEY_BYTES: usize = 19;

/// Every stored key is shorter than this: a client's key has at most 4,096 bytes, and a column family adds at
/// most 28.
pub(crate) const KEY_BYTES_BOUND: usize = 4200;

/// The key of the metadata record that holds the data directory's identity.
pub(crate) const IDENTITY: &[u8] = b"identity";

/// A stored hint: the state of one key that is kept for one target node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HintBody {
    /// The wall time at which the hint's oldest write was stored, in milliseconds since 1970.
    pub(crate) stored_at_ms: u64,
    pub(crate) state: KeyState,
}

/// The checkpointed digest of a Merkle leaf. The leaf's first position is in the record's key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeafDigestBody {
    /// The scheme with which the leaf's entries were hashed; see `chinwag_merkle::SCHEME`. `key` identifies
    /// the hash key.
    pub(crate) scheme: u8,
    pub(crate) key: TreeKeyId,
    /// The number of leading bits that the leaf's ring positions share.
    pub(crate) depth: u8,
    pub(crate) count: u64,
    #[serde(with = "postcard::fixint::le")]
    pub(crate) sum: u128,
}

/// The index entry of a key, which listings read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IndexBody {
    pub(crate) partition: u16,
    /// The wall time at which the key's last value expires, in milliseconds since 1970.
    pub(crate) expires_at_ms: Option<u64>,
}

/// The stored identity and ring layout of a data directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IdentityBody {
    pub(crate) directory: u64,
    pub(crate) generation: u64,
    /// The number of partitions for which replica clocks are kept.
    pub(crate) partitions: u32,
    /// The default replication class. With the per-bucket overrides in `bucket_classes`, it assigns keys to
    /// replica groups.
    pub(crate) class: u8,
    pub(crate) bucket_classes: BTreeMap<BucketId, u8>,
}

/// The reason why a record cannot be used. The store counts such a record, treats it as absent, and lets
/// other replicas repair it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// The record is shorter than a record header, or its key cannot be parsed.
    #[error("the record is truncated")]
    Truncated,
    /// The record was written by another version of chinwag.
    #[error("the record has format version {found}, but this version of chinwag supports {VERSION}")]
    Version {
        /// The format version in the record's header.
        found: u8,
    },
    /// The record is corrupt, or is stored under the wrong key.
    #[error("record checksum mismatch")]
    Checksum,
    /// The checksum matches, but the body cannot be decoded. This indicates a bug in the code that wrote the
    /// record.
    #[error("cannot decode the record")]
    Body,
}

/// The raw key of a key's state in `ColumnFamily::Keys`.
pub(crate) fn state_key(key: &StoreKey) -> Bytes {
    Bytes::copy_from_slice(&state_key_inline(key))
}

/// Like `state_key`, but avoids an allocation for a short key.
pub(crate) fn state_key_inline(key: &StoreKey) -> RawKey {
    concat(&[&key.bucket.0.to_be_bytes(), &key.position.to_be_bytes(), &key.key])
}

/// Parses a raw key of `ColumnFamily::Keys`. Returns `None` if it is malformed.
pub(crate) fn parse_state_key(bytes: &Bytes) -> Option<StoreKey> {
    let mut rest = bytes.clone();
    let bucket = BucketId(rest.try_get_u32().ok()?);
    let position = rest.try_get_u128().ok()?;
    Some(StoreKey { bucket, position, key: rest })
}

/// The lowest raw key of `bucket` at ring position `position`.
pub(crate) fn position_bound(bucket: BucketId, position: u128) -> Bytes {
    state_key(&StoreKey { bucket, position, key: Bytes::new() })
}

/// The lowest raw key above all keys of `bucket` at `position`. `None` at the last position of the last
/// bucket.
pub(crate) fn after_position(bucket: BucketId, position: u128) -> Option<Bytes> {
    match position.checked_add(1) {
        Some(next) => Some(position_bound(bucket, next)),
        None => bucket.0.checked_add(1).map(|next| position_bound(BucketId(next), 0)),
    }
}

/// The raw key of a hint in `ColumnFamily::Hints`.
pub(crate) fn hint_key(target: u64, key: &StoreKey) -> Bytes {
    [&target.to_be_bytes(), &state_key_inline(key)[..]].concat().into()
}

/// Returns the key to which a record of a state or of a hint belongs.
pub(crate) fn parse_store_key(family: ColumnFamily, raw_key: &Bytes) -> Option<StoreKey> {
    if family == ColumnFamily::Hints {
        parse_hint_key(raw_key).map(|(_, key)| key)
    } else {
        parse_state_key(raw_key)
    }
}

/// Parses a raw key of `ColumnFamily::Hints` into the target node and the key. Returns `None` if it is
/// malformed.
pub(crate) fn parse_hint_key(bytes: &Bytes) -> Option<(u64, StoreKey)> {
    let mut rest = bytes.clone();
    let target = rest.try_get_u64().ok()?;
    Some((target, parse_state_key(&rest)?))
}

/// The prefix of the raw keys of all hints for `target`.
pub(crate) fn hint_prefix(target: u64) -> Bytes {
    Bytes::copy_from_slice(&target.to_be_bytes())
}

/// The raw key in `ColumnFamily::Clocks` of one actor's entry in a group's replica clock.
pub(crate) fn clock_key(group: ReplicaGroup, actor: Actor) -> RawKey {
    concat(&[&group.partition.to_be_bytes(), &[group.class], &actor.0.to_be_bytes()])
}

/// Parses the replica group from a raw key of `ColumnFamily::Clocks`. Returns `None` if the key is malformed.
pub(crate) fn parse_clock_key(mut bytes: &[u8]) -> Option<ReplicaGroup> {
    let has_valid_length = bytes.len() == CLOCK_KEY_BYTES;
    let partition = bytes.try_get_u16().ok()?;
    let class = bytes.try_get_u8().ok()?;
    has_valid_length.then_some(ReplicaGroup { partition, class })
}

/// The raw key in `ColumnFamily::LeafDigests` of the digest of the Merkle leaf that begins at position
/// `first`.
pub(crate) fn leaf_digest_key(group: ReplicaGroup, first: u128) -> Bytes {
    let mut bytes = BytesMut::with_capacity(DIGEST_KEY_BYTES);
    bytes.put_u16(group.partition);
    bytes.put_u8(group.class);
    bytes.put_u128(first);
    bytes.freeze()
}

/// Parses a raw key of `ColumnFamily::LeafDigests` into the replica group and the leaf's first position.
/// Returns `None` if it is malformed.
pub(crate) fn parse_leaf_digest_key(mut bytes: &[u8]) -> Option<(ReplicaGroup, u128)> {
    let has_valid_length = bytes.len() == DIGEST_KEY_BYTES;
    let group = ReplicaGroup { partition: bytes.try_get_u16().ok()?, class: bytes.try_get_u8().ok()? };
    let first = bytes.try_get_u128().ok()?;
    has_valid_length.then_some((group, first))
}

/// The raw key in `ColumnFamily::DirtyLeaves` that marks a Merkle leaf as dirty.
pub(crate) fn dirty_leaf_key(group: ReplicaGroup, leaf: PrefixInterval) -> Bytes {
    let mut bytes = BytesMut::from(leaf_digest_key(group, leaf.first()));
    bytes.put_u8(leaf.depth());
    bytes.freeze()
}

/// Parses a raw key of `ColumnFamily::DirtyLeaves` into the replica group and the leaf. Returns `None` if it
/// is malformed.
pub(crate) fn parse_dirty_leaf_key(bytes: &[u8]) -> Option<(ReplicaGroup, PrefixInterval)> {
    let (&depth, raw_key) = bytes.split_last()?;
    let (group, first) = parse_leaf_digest_key(raw_key)?;
    Some((group, PrefixInterval::new(first, depth)?))
}

/// The raw key of a key's entry in `ColumnFamily::Index`.
pub(crate) fn index_key(bucket: BucketId, key: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&index_key_inline(bucket, key))
}

/// Like `index_key`, but avoids an allocation for a short key.
pub(crate) fn index_key_inline(bucket: BucketId, key: &[u8]) -> RawKey {
    concat(&[&bucket.0.to_be_bytes(), key])
}

/// The raw key of an entry in `ColumnFamily::ChangeLog`. Engines only scan forwards, so the number is
/// inverted to put the newest entry first.
pub(crate) fn change_log_key(bucket: BucketId, number: u64) -> Bytes {
    index_key(bucket, &(!number).to_be_bytes())
}

/// Parses a raw key of `ColumnFamily::ChangeLog` into the bucket and the entry's number. Returns `None` if it
/// is malformed.
pub(crate) fn parse_change_log_key(mut bytes: &[u8]) -> Option<(BucketId, u64)> {
    Some((BucketId(bytes.try_get_u32().ok()?), !bytes.try_get_u64().ok()?))
}

/// The raw key in `ColumnFamily::ChangeLog` of a key's archived change.
pub(crate) fn archive_key(bucket: BucketId, key: &[u8]) -> Bytes {
    index_key(BucketId::RESERVED, &index_key(bucket, key))
}

/// Returns a copy of the key in a result of [`archive_key`].
pub(crate) fn parse_archive_key(raw_key: &[u8]) -> Bytes {
    Bytes::copy_from_slice(raw_key.get(2 * size_of::<BucketId>()..).unwrap_or_default())
}

/// The lowest key above all keys that begin with `prefix`; `None` if there is no such key.
pub(crate) fn after_prefix(prefix: &[u8]) -> Option<Bytes> {
    let last = prefix.iter().rposition(|&byte| byte < u8::MAX)?;
    Some([&prefix[..last], &[prefix[last] + 1]].concat().into())
}

/// The raw key of a named metadata record in `ColumnFamily::Meta`.
pub(crate) fn metadata_key(name: &str) -> Bytes {
    Bytes::from([b"note/", name.as_bytes()].concat())
}

/// True for a metadata record that is valid only in the data directory that wrote it. Such a record is
/// dropped from a restored copy, and if metadata was lost.
pub(crate) fn is_local_metadata(family: ColumnFamily, raw_key: &[u8]) -> bool {
    family == ColumnFamily::Meta && raw_key.starts_with(b"note/own/")
}

/// Parses the name from the raw key of a named metadata record. Returns `None` for any other key.
pub(crate) fn parse_metadata_key(raw_key: &[u8]) -> Option<String> {
    std::str::from_utf8(raw_key.strip_prefix(b"note/")?).ok().map(str::to_owned)
}

/// Describes a raw key for an operator.
pub(crate) fn describe_key(family: ColumnFamily, raw_key: &Bytes) -> String {
    let of_key = |key: StoreKey| format!("key {}", key.key.escape_ascii());
    let of_group = |group: ReplicaGroup| format!("partition {}", group.partition);
    let known = match family {
        ColumnFamily::Keys => parse_state_key(raw_key).map(of_key),
        ColumnFamily::Hints => parse_hint_key(raw_key)
            .map(|(target, key)| format!("{} (hint for node {target:016x})", of_key(key))),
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

/// The lowest key above `key`.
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

/// The lowest key above `key` that can be stored. For a result of [`predecessor`], that is the key it was
/// made from.
pub(crate) fn next_possible_key(key: &[u8]) -> Bytes {
    after_prefix(key).filter(|_| key.len() >= KEY_BYTES_BOUND).unwrap_or_else(|| successor(key))
}

/// Encodes `body` as a checksummed record for `key`.
pub(crate) fn encode_record(family: ColumnFamily, key: &[u8], body: &impl Serialize) -> Bytes {
    let mut record = encode_padded(HEADER_BYTES, body, 0);
    let (header, body) = record.split_at_mut(HEADER_BYTES);
    let mut header = &mut *header;
    header.put_u8(VERSION);
    header.put_u64(checksum(family, key, VERSION, body));
    record.into()
}

/// Encodes `body` between `before` and `after` zero bytes, in one allocation of the exact size.
pub(crate) fn encode_padded(before: usize, body: &impl Serialize, after: usize) -> Vec<u8> {
    const INFALLIBLE: &str = "the store's own types always serialize into memory";
    let size = postcard::serialized_size(body).expect(INFALLIBLE);
    let mut bytes = Vec::with_capacity(before + size + after);
    bytes.resize(before, 0);
    postcard::to_extend(body, &mut bytes).expect(INFALLIBLE);
    bytes.resize(before + size + after, 0);
    bytes
}

/// Adds to `batch` a write of `body` at `key`, or a deletion of `key` if `body` is `None`.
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

/// Verifies the record that is stored at `key`, and decodes its body.
pub(crate) fn decode_record<T: DeserializeOwned>(
    family: ColumnFamily,
    key: &[u8],
    record: &[u8],
) -> Result<T, RecordError> {
    let body = checked_body(family, key, record)?;
    postcard::from_bytes_exact(body).map_err(|_malformed| RecordError::Body)
}

/// Verifies the record that is stored at `key`, and returns its encoded body.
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

/// The encoded body of a record, without verification. Replicas hash these bytes to compare states.
pub(crate) fn body(record: &[u8]) -> &[u8] {
    record.get(HEADER_BYTES..).unwrap_or_default()
}

fn concat(parts: &[&[u8]]) -> RawKey {
    let mut raw_key = RawKey::new();
    parts.iter().for_each(|part| raw_key.extend_from_slice_copy(part));
    raw_key
}

fn checksum(family: ColumnFamily, key: &[u8], version: u8, body: &[u8]) -> u64 {
    let parts = [&[family.number()][..], &(key.len() as u64).to_be_bytes(), key, &[version], body];
    // Copying a short record into one buffer is cheaper than setting up a streaming hasher.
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
