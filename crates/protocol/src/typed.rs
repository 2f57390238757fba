//! The operations on one key, the values of typed buckets, and the expiry of keys.
//!
//! Each operation behaves like the Redis command that its description names. In a typed bucket, it sees the state that the
//! coordinator knows after it has read the key at the request's consistency level. In a register, it is linearizable.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec::MESSAGE_BYTES_MAX;

/// The maximum number of operations in one request.
pub const OPERATIONS_MAX: usize = 1024;
/// The maximum number of members and fields that the operations of one request can name.
pub const NAMES_MAX: usize = 1 << 16;
/// The maximum size of the values in the replies to one request, in bytes.
pub const REPLY_BYTES_MAX: usize = MESSAGE_BYTES_MAX / 2;

/// The value of a key in a typed bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TypedValue {
    /// A string of bytes. A counter is a string that holds a decimal integer.
    String(Bytes),
    /// An add-wins set. It is never empty, because removing the last member deletes the key.
    Set(BTreeSet<Bytes>),
    /// A map from fields to strings or counters. It is never empty.
    Hash(BTreeMap<Bytes, Bytes>),
}

impl TypedValue {
    /// Returns the type of this value.
    pub const fn value_type(&self) -> ValueType {
        match self {
            Self::String(_) => ValueType::String,
            Self::Set(_) => ValueType::Set,
            Self::Hash(_) => ValueType::Hash,
        }
    }

    /// Returns the operations that replace any value of a key with this one.
    pub fn into_assignment(self, expiry: Expiry) -> Vec<TypedOp> {
        let insert = match self {
            Self::String(value) => {
                return vec![TypedOp::Set(
                    value,
                    SetOptions { expiry: Some(expiry), ..SetOptions::default() },
                )];
            }
            Self::Set(members) => TypedOp::AddMembers(members.into_iter().collect()),
            Self::Hash(fields) => TypedOp::SetFields(fields.into_iter().collect()),
        };
        vec![TypedOp::Delete, insert, TypedOp::Expire(expiry, Vec::new())]
    }

    /// Returns the approximate memory that this value occupies, in bytes.
    pub fn memory_size(&self) -> usize {
        let size = |bytes: &Bytes| size_of::<Bytes>() + bytes.len();
        match self {
            Self::String(value) => size(value),
            Self::Set(members) => members.iter().map(size).sum(),
            Self::Hash(fields) => fields.keys().chain(fields.values()).map(size).sum(),
        }
    }
}

/// The type of a [`TypedValue`]. It is displayed as `string`, `set` or `hash`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ValueType {
    /// A string or a counter.
    String,
    /// A set.
    Set,
    /// A hash.
    Hash,
}

impl fmt::Display for ValueType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::String => "string",
            Self::Set => "set",
            Self::Hash => "hash",
        })
    }
}

/// The time to live of a key that expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ttl {
    /// The time that remained when the coordinator read the key. It is at least 1 ms.
    pub remaining: Duration,
    /// The expiry time, in milliseconds since the Unix epoch.
    pub expires_at_ms: u64,
}

impl Ttl {
    /// Returns the time to live of a key that still exists at `now_ms`, although `expires_at_ms` may have passed.
    pub fn of_existing(now_ms: u64, expires_at_ms: u64) -> Self {
        Self { remaining: Duration::from_millis(expires_at_ms.saturating_sub(now_ms).max(1)), expires_at_ms }
    }

    /// Returns the time to live at `now_ms`, or `None` if `expires_at_ms` is not in the future.
    pub fn at(now_ms: u64, expires_at_ms: u64) -> Option<Self> {
        (now_ms < expires_at_ms).then(|| Self::of_existing(now_ms, expires_at_ms))
    }
}

/// The time at which a key should expire. A time that is not in the future deletes the key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expiry {
    /// The key does not expire.
    Never,
    /// The key expires this long after the write, rounded down to milliseconds.
    After(Duration),
    /// The key expires at this time, in milliseconds since the Unix epoch.
    AtMs(u64),
}

impl Expiry {
    /// Returns the expiry time of a write at `now_ms`, or `None` for [`Expiry::Never`].
    pub fn time_ms(self, now_ms: u64) -> Option<u64> {
        match self {
            Self::Never => None,
            Self::After(ttl) => Some(now_ms.saturating_add(ttl.as_millis().try_into().unwrap_or(u64::MAX))),
            Self::AtMs(time_ms) => Some(time_ms),
        }
    }
}

/// An operation on one key. A failed operation does not change the key's value.
///
/// Only a typed bucket has sets and hashes, and only a register can compare a value or append to one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TypedOp {
    /// Returns [`TypedReply::Value`], as the earlier operations of the request have left it.
    Read,
    /// Replaces a value of any type with a string (`SET`). Returns [`TypedReply::Previous`] if
    /// [`SetOptions::get`] is true. Otherwise returns 1, or 0 if the condition does not hold.
    Set(Bytes, SetOptions),
    /// Deletes the key (`DEL`). Returns 1, or 0 if the key did not exist.
    Delete,
    /// Deletes a string and returns it as [`TypedReply::Previous`] (`GETDEL`). A typed bucket needs the setting
    /// `loose_conditions`.
    GetDelete,
    /// Adds to a counter (`INCRBY`, `HINCRBY`), which starts at 0. Returns the new value.
    Increment {
        /// The field of a hash that holds the counter. `None` if the key itself is the counter.
        field: Option<Bytes>,
        /// The amount, which may be negative.
        by: i64,
    },
    /// Adds members to a set (`SADD`). Returns the number of members that were new.
    AddMembers(Vec<Bytes>),
    /// Removes members from a set (`SREM`). Returns the number of members that were present.
    RemoveMembers(Vec<Bytes>),
    /// Sets fields of a hash (`HSET`). Returns the number of fields that were new.
    SetFields(Vec<(Bytes, Bytes)>),
    /// Removes fields from a hash (`HDEL`). Returns the number of fields that were present.
    RemoveFields(Vec<Bytes>),
    /// Changes the key's expiry if all the conditions hold (`EXPIRE`, `PERSIST`). Returns 1, or 0 if the key
    /// does not exist or a condition does not hold.
    Expire(Expiry, Vec<ExpiryCondition>),
    /// Changes the expiry of a string, and returns the string as [`TypedReply::Previous`] (`GETEX`).
    GetExpire(Expiry),
    /// Like [`Set`](Self::Set), but writes only if the comparison holds (`SET` with `IFEQ` or `IFNE`).
    SetIf(Comparison, Bytes, SetOptions),
    /// Deletes the key if the comparison holds (`DELEX`). Returns 1, or 0 if nothing was deleted.
    DeleteIf(Comparison),
    /// Appends to a string, which starts empty (`APPEND`). Returns the new length.
    Append(Bytes),
    /// Like [`Read`](Self::Read), but the reply may omit the time to live, and all members or fields except the given ones.
    ReadEntries(Vec<Bytes>),
    /// Returns 1 if the set has this member or the hash has this field, and 0 otherwise (`SISMEMBER`, `HEXISTS`).
    Contains(Bytes),
    /// Returns the number of members or fields, which is 0 if the key does not exist (`SCARD`, `HLEN`).
    Count,
}

impl TypedOp {
    /// Returns true if the operation never changes the key.
    pub const fn is_read(&self) -> bool {
        matches!(self, Self::Read | Self::ReadEntries(_) | Self::Contains(_) | Self::Count)
    }

    /// Returns the length of the operation's list of members or fields to change.
    pub const fn name_count(&self) -> usize {
        match self {
            Self::AddMembers(names) | Self::RemoveMembers(names) | Self::RemoveFields(names) => names.len(),
            Self::SetFields(fields) => fields.len(),
            _ => 0,
        }
    }

    /// Returns the expiry that the operation names.
    pub const fn expiry(&self) -> Option<Expiry> {
        match self {
            Self::Set(_, options) | Self::SetIf(.., options) => options.expiry,
            Self::Expire(expiry, _) | Self::GetExpire(expiry) => Some(*expiry),
            _ => None,
        }
    }
}

/// A condition on a register's value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Comparison {
    /// The register has this value (`IFEQ`).
    Equal(Bytes),
    /// The register has another value, or none (`IFNE`).
    NotEqual(Bytes),
}

/// The options of [`TypedOp::Set`]. The default is an unconditional write with the bucket's TTL.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetOptions {
    /// The key's new expiry. `None` means the bucket's TTL, or no expiry if the bucket has none.
    pub expiry: Option<Expiry>,
    /// If true, an existing key keeps its expiry, and `expiry` applies only to a new key (`KEEPTTL`).
    pub keep_ttl: bool,
    /// Writes only if the key exists (`Some(true)`, `XX`) or does not exist (`Some(false)`, `NX`). A typed bucket
    /// needs the setting `loose_conditions`.
    pub if_exists: Option<bool>,
    /// If true, returns the previous string, and fails for another type (`GET`). A typed bucket needs the setting
    /// `loose_conditions`.
    pub get: bool,
}

/// A condition of [`TypedOp::Expire`]. In comparisons, no expiry is later than any time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExpiryCondition {
    /// The key has no expiry (`NX`).
    Persistent,
    /// The key has an expiry (`XX`).
    Expiring,
    /// The new expiry is later than the current one (`GT`).
    Later,
    /// The new expiry is earlier than the current one (`LT`).
    Earlier,
}

/// The reply to a successful [`TypedOp`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TypedReply {
    /// A count, or the value of a counter.
    Integer(i64),
    /// The key's string before the operation, or `None` if the key did not exist.
    Previous(Option<Bytes>),
    /// The key's value if the key exists, and its time to live if it expires.
    Value(Option<TypedValue>, Option<Ttl>),
}

impl TypedReply {
    /// Returns the reply that consists of `count`.
    pub fn count(count: impl Into<usize>) -> Self {
        Self::Integer(count.into().try_into().unwrap_or(i64::MAX))
    }
}

/// The reason why one [`TypedOp`] failed. The other operations of the request are still applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum TypedError {
    /// The key holds a value of another type.
    #[error("the key holds a {found}, which does not support this operation")]
    WrongType {
        /// The type that the operation works on.
        expected: ValueType,
        /// The type of the key's value.
        found: ValueType,
    },
    /// The value to increment is not a decimal 64-bit integer.
    #[error("cannot increment a value that is not a 64-bit integer")]
    NotAnInteger,
    /// The result of an increment would not fit in an `i64`.
    #[error("the increment would overflow a 64-bit integer")]
    Overflow,
    /// The set or hash would exceed the bucket's `siblings_max`.
    #[error("the key would have {count} members or fields, which exceeds the limit of {limit}")]
    TooManyElements {
        /// The number of members or fields that the operation would leave.
        count: usize,
        /// The bucket's limit.
        limit: usize,
    },
    /// The key cannot be created again, because it stores too many expired entries that are not yet reclaimed.
    #[error("the key stores too much expired data, because a replica has not confirmed the expiry")]
    TooMuchExpired,
    /// The value would be too large, or the replies of the request would be.
    #[error("the key's value or the response would have {bytes} bytes, which exceeds the limit of {limit}")]
    TooLarge {
        /// The size that the operation would reach, in bytes.
        bytes: usize,
        /// The limit, in bytes.
        limit: usize,
    },
    /// The bucket's kind cannot execute the operation. Clients and nodes normally reject the whole request instead.
    #[error("the bucket's kind does not support this operation")]
    Unsupported,
}

impl TypedError {
    /// Returns `bytes`.
    ///
    /// # Errors
    /// Fails with [`TooLarge`](Self::TooLarge) if `bytes` exceeds `limit`.
    pub const fn check_size(bytes: usize, limit: usize) -> Result<usize, Self> {
        if bytes > limit { Err(Self::TooLarge { bytes, limit }) } else { Ok(bytes) }
    }

    /// Returns a suggested remedy, if one is known.
    pub const fn hint(&self) -> Option<&'static str> {
        match self {
            Self::WrongType { .. } => Some("use another key, or delete this key first"),
            Self::TooManyElements { .. } => {
                Some("store the elements as keys with a common prefix, or raise the bucket's `siblings_max`")
            }
            Self::TooMuchExpired => {
                Some("delete the key, or run `chinwag cluster status` to find the replica")
            }
            Self::TooLarge { .. } => Some("divide the data among several keys"),
            Self::NotAnInteger | Self::Overflow | Self::Unsupported => None,
        }
    }
}

/// The result of one [`TypedOp`].
pub type TypedResult = Result<TypedReply, TypedError>;

/// Parses a decimal 64-bit integer as Redis does: without a plus sign, leading zeros or spaces.
pub fn parse_integer(text: &[u8]) -> Option<i64> {
    match text {
        b"0" | [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..] => str::from_utf8(text).ok()?.parse().ok(),
        _ => None,
    }
}
