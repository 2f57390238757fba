//! The cluster's bucket table and the validation of bucket settings.
//!
//! The table is part of the cluster configuration. A bucket's kind and replication class never change,
//! because its stored records depend on them. Deleted buckets are not in the table.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chinwag_membership::{ReplicationFactor, ReplicationFactorError};
use chinwag_protocol::admin::BucketSettings;
use chinwag_protocol::typed::{Expiry, TypedOp};
use chinwag_protocol::wire::VALUE_BYTES_LIMIT;
use chinwag_storage::{BucketId, Content};
pub use chinwag_topology::{Bucket, BucketKind, ReadFanout, ReadPolicy, ReadRepair};

use crate::config::ConfigError;

/// The name of the bucket that every cluster has.
pub const DEFAULT: &str = "default";
/// The maximum number of buckets in a cluster.
pub const BUCKETS_MAX: usize = 1000;
/// The maximum length of a bucket name, in bytes.
const NAME_BYTES_MAX: usize = 64;
/// The maximum number of siblings that a put may leave, unless the bucket sets its own limit. Each put stores
/// and sends all siblings of its key.
pub const SIBLINGS_MAX: usize = 100;
/// The maximum number of members of a set or fields of a hash, unless the bucket sets its own limit.
pub const TYPED_ENTRIES_MAX: usize = 1024;

/// Returns a new bucket called `name`, with the defaults for everything that `settings` does not specify.
///
/// # Errors
/// The errors of [`with_settings`].
pub fn from_settings(name: &str, settings: &BucketSettings) -> Result<Bucket, ReplicationFactorError> {
    with_settings(&with_defaults(name, settings.kind.unwrap_or_default()), settings)
}

fn with_defaults(name: &str, kind: BucketKind) -> Bucket {
    Bucket { kind, delete_retention: kind.default_delete_retention(), ..Bucket::new(name) }
}

/// Returns true if the `existing` bucket has the `requested` settings. The default delete retention also matches a
/// bucket that was created while the cluster did not support the setting.
pub(crate) fn has_settings(existing: &Bucket, requested: &Bucket) -> bool {
    let mut existing = Bucket { lifecycle: requested.lifecycle, ..existing.clone() };
    if existing.delete_retention.is_zero() && !requested.delete_retention.is_zero() {
        existing.delete_retention = existing.kind.default_delete_retention();
    }
    existing == *requested
}

/// Returns `bucket` with the settings that `settings` specifies. The name stays the same.
///
/// # Errors
/// Returns [`ReplicationFactorError`] if `n` is out of range. [`Buckets::new`] validates the other settings.
pub fn with_settings(bucket: &Bucket, settings: &BucketSettings) -> Result<Bucket, ReplicationFactorError> {
    Ok(Bucket {
        name: bucket.name.clone(),
        lifecycle: bucket.lifecycle,
        kind: settings.kind.unwrap_or(bucket.kind),
        n: settings.n.map(ReplicationFactor::new).transpose()?.or(bucket.n),
        ttl: settings.ttl.or(bucket.ttl).filter(|it| !it.is_zero()),
        value_bytes_max: settings.value_bytes_max.or(bucket.value_bytes_max),
        siblings_max: settings.siblings_max.or(bucket.siblings_max),
        delete_retention: settings.delete_retention.unwrap_or(bucket.delete_retention),
        db: settings.db.or(bucket.db),
        loose_conditions: settings.loose_conditions.unwrap_or(bucket.loose_conditions),
        read_policy: ReadPolicy {
            fanout: settings.read_fanout.unwrap_or(bucket.read_policy.fanout),
            speculative_retry: settings.speculative_retry.unwrap_or(bucket.read_policy.speculative_retry),
            repair: settings.read_repair.or(bucket.read_policy.repair),
            max_staleness: settings
                .max_staleness
                .or(bucket.read_policy.max_staleness)
                .filter(|it| !it.is_zero()),
        },
    })
}

/// Returns the `siblings_max` that is in effect, or `None` if the bucket's kind has no such limit.
pub(crate) fn siblings_limit(bucket: &Bucket) -> Option<usize> {
    match bucket.kind {
        BucketKind::Siblings => bucket.siblings_max.or(Some(SIBLINGS_MAX)),
        BucketKind::Typed => bucket.siblings_max.or(Some(TYPED_ENTRIES_MAX)),
        BucketKind::Lww | BucketKind::Register => None,
    }
}

/// Returns the expiry of a write that does not set its own.
pub(crate) fn default_expiry(bucket: &Bucket) -> Expiry {
    bucket.ttl.map_or(Expiry::Never, Expiry::After)
}

/// Returns true if `operation` can give a key an expiry time, or change the one that it has.
pub(crate) fn may_set_expiry(bucket: &Bucket, operation: &TypedOp) -> bool {
    let expires = |expiry: Option<Expiry>| expiry.unwrap_or_else(|| default_expiry(bucket)) != Expiry::Never;
    match operation {
        TypedOp::Expire(..) | TypedOp::GetExpire(_) => true,
        TypedOp::Set(_, options) | TypedOp::SetIf(.., options) => options.keep_ttl || expires(options.expiry),
        TypedOp::Increment { .. } | TypedOp::AddMembers(_) | TypedOp::SetFields(_) | TypedOp::Append(_) => {
            expires(None)
        }
        TypedOp::Read
        | TypedOp::ReadEntries(_)
        | TypedOp::Contains(_)
        | TypedOp::Count
        | TypedOp::Delete
        | TypedOp::DeleteIf(_)
        | TypedOp::GetDelete
        | TypedOp::RemoveMembers(_)
        | TypedOp::RemoveFields(_) => false,
    }
}

/// Returns the content that a put of `value` writes at `now_ms`. `None` is a delete and yields a tombstone.
pub(crate) fn content(bucket: &Bucket, value: Option<Bytes>, expiry: Option<Expiry>, now_ms: u64) -> Content {
    match (value, expiry.unwrap_or_else(|| default_expiry(bucket)).time_ms(now_ms)) {
        (None, _) => Content::Tombstone,
        (Some(value), None) => Content::Value(value),
        (Some(value), Some(expires_at_ms)) => Content::Expiring { value, expires_at_ms },
    }
}

/// Returns the id under which the store keeps the records of `bucket`.
pub(crate) fn bucket_id(bucket: &Bucket) -> BucketId {
    BucketId::of_incarnation(&bucket.name, bucket.lifecycle.incarnation)
}

fn validate(bucket: &Bucket) -> Result<(), InvalidBucketReason> {
    let is_allowed = |c: u8| c.is_ascii_alphanumeric() || b"._-".contains(&c);
    if bucket.name.is_empty() || bucket.name.len() > NAME_BYTES_MAX || !bucket.name.bytes().all(is_allowed) {
        return Err(InvalidBucketReason::Name);
    }
    if bucket_id(bucket) == BucketId::RESERVED {
        return Err(InvalidBucketReason::ReservedId);
    }
    if bucket.name == DEFAULT && bucket.n.is_some() {
        return Err(InvalidBucketReason::DefaultN);
    }
    if bucket.ttl.is_some_and(|ttl| ttl < Duration::from_millis(1)) {
        return Err(InvalidBucketReason::Ttl);
    }
    if let Some(bytes) = bucket.value_bytes_max.filter(|limit| !(1..=VALUE_BYTES_LIMIT).contains(limit)) {
        return Err(InvalidBucketReason::ValueBytes(bytes));
    }
    if !bucket.delete_retention.is_zero() && !bucket.kind.has_siblings() {
        return Err(InvalidBucketReason::DeleteRetentionUnsupported(bucket.kind));
    }
    if bucket.db.is_some() && bucket.kind.has_siblings() {
        return Err(InvalidBucketReason::DbWithSiblings);
    }
    if bucket.loose_conditions && !bucket.kind.is_typed() {
        return Err(InvalidBucketReason::LooseConditionsUnsupported(bucket.kind));
    }
    if bucket.read_policy != bucket.read_policy.for_kind(bucket.kind) {
        return Err(InvalidBucketReason::RegisterWithReadPolicy);
    }
    if !ReadPolicy::is_valid_speculative_retry(bucket.read_policy.speculative_retry) {
        return Err(InvalidBucketReason::SpeculativeRetry(bucket.read_policy.speculative_retry));
    }
    if bucket.read_policy.max_staleness.is_some_and(|bound| bound < Duration::from_millis(1)) {
        return Err(InvalidBucketReason::MaxStaleness);
    }
    match (bucket.kind, bucket.siblings_max) {
        (BucketKind::Siblings | BucketKind::Typed, Some(0)) => Err(InvalidBucketReason::ZeroSiblingLimit),
        (kind @ (BucketKind::Lww | BucketKind::Register), Some(_)) => {
            Err(InvalidBucketReason::SiblingLimitUnsupported(kind))
        }
        (BucketKind::Register, None) if bucket.ttl.is_some() => Err(InvalidBucketReason::RegisterWithTtl),
        (BucketKind::Siblings | BucketKind::Typed, _) | (BucketKind::Lww | BucketKind::Register, None) => {
            Ok(())
        }
    }
}

/// An invalid bucket table.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BucketsError {
    /// One bucket has invalid settings.
    #[error("invalid settings for bucket `{name}`: {reason}")]
    Bucket {
        /// The bucket's name.
        name: String,
        /// The invalid setting.
        reason: InvalidBucketReason,
    },
    /// Two buckets have the same name.
    #[error("bucket `{0}` is defined more than once")]
    Duplicate(String),
    /// Two bucket names hash to the same id, so the buckets would share their keys.
    #[error("the bucket names `{0}` and `{1}` hash to the same internal id")]
    IdCollision(String, String),
    /// Two buckets have the same database number.
    #[error("the buckets `{0}` and `{1}` have the same Redis database number (db = {2})")]
    DuplicateDb(String, String, u32),
    /// The table has more than [`BUCKETS_MAX`] buckets.
    #[error("too many buckets: {0} exceeds the limit of {BUCKETS_MAX}")]
    TooMany(usize),
}

impl BucketsError {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::Bucket { reason, .. } => return reason.hint(),
            Self::IdCollision(..) => "choose another name for one of the buckets",
            Self::DuplicateDb(..) => "choose another number for one of the buckets",
            Self::TooMany(_) => "delete a bucket, or separate the keys of one bucket by prefixes",
            Self::Duplicate(_) => return None,
        };
        Some(hint.to_owned())
    }
}

/// The reason why a bucket's settings are invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidBucketReason {
    /// The name is empty, longer than 64 bytes, or contains a character that is not allowed.
    #[error("the name must consist of 1 to {NAME_BYTES_MAX} letters, digits, `.`, `_` or `-`")]
    Name,
    /// The name hashes to the id that the store reserves for itself.
    #[error("the name hashes to a reserved internal id")]
    ReservedId,
    /// A delete retention is set for a bucket kind that shows no conflicts.
    #[error("delete_retention requires a bucket of kind siblings, but this bucket is of kind {0}")]
    DeleteRetentionUnsupported(BucketKind),
    /// The `default` bucket sets its own replication factor.
    #[error("the default bucket always uses the cluster's replication factor")]
    DefaultN,
    /// The TTL is shorter than 1 ms.
    #[error("ttl must be at least 1ms")]
    Ttl,
    /// The value size limit is zero or exceeds [`VALUE_BYTES_LIMIT`].
    #[error("value_bytes_max must be from 1 to {VALUE_BYTES_LIMIT}, but is {0}")]
    ValueBytes(usize),
    /// The sibling limit is zero, so no put could succeed.
    #[error("siblings_max must be at least 1")]
    ZeroSiblingLimit,
    /// A sibling limit is set for a bucket kind that has no siblings.
    #[error("a bucket of kind {0} has no siblings")]
    SiblingLimitUnsupported(BucketKind),
    /// A register bucket has a TTL. Locks and their fencing tokens would expire with it.
    #[error("a register bucket has no default time to live")]
    RegisterWithTtl,
    /// A bucket with siblings has a database number.
    #[error("Redis clients cannot use a bucket of kind siblings")]
    DbWithSiblings,
    /// `loose_conditions` is enabled for a bucket that is not typed.
    #[error("loose_conditions requires a bucket of kind typed, but this bucket is of kind {0}")]
    LooseConditionsUnsupported(BucketKind),
    /// A register bucket has a read policy.
    #[error("registers are read by consensus, to which no read policy applies")]
    RegisterWithReadPolicy,
    /// The delay of a speculative retry is out of range.
    #[error("speculative_retry must be from 1ms to {:?}, but is {:?}", ReadPolicy::SPECULATIVE_RETRY_MAX, .0)]
    SpeculativeRetry(Duration),
    /// The maximum staleness is shorter than 1 ms.
    #[error("max_staleness must be at least 1ms, or `off`")]
    MaxStaleness,
}

impl InvalidBucketReason {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::ReservedId => "choose another name",
            Self::DeleteRetentionUnsupported(_) => "remove the setting `delete_retention`",
            Self::DefaultN => {
                "remove the setting `n`; in a running cluster, use `chinwag bucket set default --n N`"
            }
            Self::SiblingLimitUnsupported(_) => "remove the setting `siblings_max`",
            Self::RegisterWithTtl => "remove the setting `ttl`, and give each write its own time to live",
            Self::RegisterWithReadPolicy => {
                "remove the settings `read_fanout`, `speculative_retry`, `read_repair` and `max_staleness`"
            }
            Self::DbWithSiblings => "remove the setting `db`, or use the kind typed",
            _ => return None,
        };
        Some(hint.to_owned())
    }
}

/// The bucket table. It always contains the `default` bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Buckets(BTreeMap<BucketId, Arc<Bucket>>);

impl Default for Buckets {
    fn default() -> Self {
        Self(BTreeMap::from([(BucketId::DEFAULT, Arc::new(with_defaults(DEFAULT, BucketKind::default())))]))
    }
}

impl Buckets {
    /// Builds a table of `buckets`, and adds `default` if it is missing.
    ///
    /// # Errors
    /// Returns [`BucketsError`] if a bucket is invalid, two buckets have the same name, id or database
    /// number, or there are too many buckets.
    pub fn new(buckets: impl IntoIterator<Item = Bucket>) -> Result<Self, BucketsError> {
        let mut table: BTreeMap<_, Arc<Bucket>> = BTreeMap::new();
        for bucket in buckets {
            validate(&bucket).map_err(|reason| BucketsError::Bucket { name: bucket.name.clone(), reason })?;
            if let Some(other) = table.get(&bucket_id(&bucket)) {
                let same_id = BucketsError::IdCollision(other.name.clone(), bucket.name.clone());
                let is_duplicate = other.name == bucket.name;
                return Err(if is_duplicate { BucketsError::Duplicate(bucket.name) } else { same_id });
            }
            if let Some(db) = bucket.db
                && let Some(other) = table.values().find(|other| other.db == bucket.db)
            {
                return Err(BucketsError::DuplicateDb(other.name.clone(), bucket.name, db));
            }
            table.insert(bucket_id(&bucket), Arc::new(bucket));
        }
        table
            .entry(BucketId::DEFAULT)
            .or_insert_with(|| Arc::new(with_defaults(DEFAULT, BucketKind::default())));
        if table.len() > BUCKETS_MAX { Err(BucketsError::TooMany(table.len())) } else { Ok(Self(table)) }
    }

    /// Returns true if `default` is the only bucket.
    pub fn has_only_default(&self) -> bool {
        self.0.len() == 1
    }

    /// Fails if a bucket's value size limit exceeds `limit`, the node's own limit in bytes.
    pub(crate) fn check_value_limit(&self, limit: usize) -> Result<(), ConfigError> {
        let exceeds_limit =
            |candidate: &&Arc<Bucket>| candidate.value_bytes_max.is_some_and(|bytes| bytes > limit);
        match self.0.values().find(exceeds_limit) {
            Some(bucket) => Err(ConfigError::BucketValueLimit {
                name: bucket.name.clone(),
                bytes: bucket.value_bytes_max.unwrap_or(limit),
                limit,
            }),
            None => Ok(()),
        }
    }

    pub(crate) fn by_name(&self, name: &str) -> Option<&Arc<Bucket>> {
        // The name determines the id, unless it is the name of a deleted bucket too.
        self.by_id(BucketId::of(name)).into_iter().chain(self.0.values()).find(|bucket| bucket.name == name)
    }

    pub(crate) fn by_id(&self, id: BucketId) -> Option<&Arc<Bucket>> {
        self.0.get(&id)
    }

    /// Returns all buckets, sorted by name.
    pub fn to_vec(&self) -> Vec<Bucket> {
        let mut all: Vec<Bucket> = self.0.values().map(|it| Bucket::clone(it)).collect();
        all.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        all
    }

    /// Returns the name of the bucket with this id, or the id in hexadecimal if the table has no such bucket.
    pub(crate) fn name_of(&self, id: BucketId) -> String {
        self.by_id(id).map_or_else(|| format!("{:08x}", id.0), |it| it.name.clone())
    }
}

#[cfg(test)]
mod tests {
    use chinwag_membership::ReplicationFactor;

    use super::*;

    fn error_message(bucket: Bucket) -> String {
        let error = Buckets::new([bucket]).unwrap_err();
        format!("{error}; {}", error.hint().unwrap_or_default())
    }

    #[test]
    fn invalid_buckets_are_rejected_with_name_and_reason() {
        let bucket = || Bucket::new("carts");
        let retry_after =
            |seconds| ReadPolicy { speculative_retry: Duration::from_secs(seconds), ..ReadPolicy::DEFAULT };
        for (bucket, expected) in [
            (Bucket::new("a b"), "`a b`: the name must consist of 1 to 64 letters"),
            (Bucket::new(""), "letters, digits"),
            (
                Bucket { n: Some(ReplicationFactor::default()), ..Bucket::new(DEFAULT) },
                "remove the setting `n`",
            ),
            (Bucket { ttl: Some(Duration::ZERO), ..bucket() }, "`carts`: ttl must be at least 1ms"),
            (Bucket { value_bytes_max: Some(VALUE_BYTES_LIMIT + 1), ..bucket() }, "1 to 2097152"),
            (Bucket { siblings_max: Some(0), ..bucket() }, "at least 1"),
            (Bucket { siblings_max: Some(1), kind: BucketKind::Lww, ..bucket() }, "has no siblings"),
            (
                Bucket { delete_retention: Duration::MAX, kind: BucketKind::Lww, ..bucket() },
                "requires a bucket of kind siblings",
            ),
            (Bucket { db: Some(0), ..bucket() }, "remove the setting `db`"),
            (Bucket { loose_conditions: true, ..bucket() }, "requires a bucket of kind typed"),
            (
                Bucket {
                    read_policy: ReadPolicy { max_staleness: Some(Duration::ZERO), ..ReadPolicy::DEFAULT },
                    ..bucket()
                },
                "max_staleness must be at least 1ms",
            ),
            (Bucket { read_policy: retry_after(0), ..bucket() }, "must be from 1ms to 60s, but is 0ns"),
            (Bucket { read_policy: retry_after(61), ..bucket() }, "must be from 1ms to 60s, but is 61s"),
            (
                Bucket { kind: BucketKind::Register, read_policy: retry_after(1), ..bucket() },
                "no read policy",
            ),
        ] {
            assert!(error_message(bucket.clone()).contains(expected), "{}", error_message(bucket));
        }
        let same_db =
            ["a", "b"].map(|name| Bucket { kind: BucketKind::Typed, db: Some(3), ..Bucket::new(name) });
        assert_eq!(Buckets::new(same_db), Err(BucketsError::DuplicateDb("a".to_owned(), "b".to_owned(), 3)));
        let many = (0..BUCKETS_MAX).map(|i| Bucket::new(format!("b{i}")));
        assert_eq!(Buckets::new(many), Err(BucketsError::TooMany(BUCKETS_MAX + 1)));
        assert_eq!(Buckets::new([bucket(), bucket()]), Err(BucketsError::Duplicate("carts".to_owned())));
    }

    /// Bucket ids have 32 bits, so a few hundred thousand names are enough to find a collision.
    #[test]
    fn names_with_colliding_ids_are_rejected() {
        let mut seen = BTreeMap::new();
        let (one, other) = (0..)
            .map(|i| format!("n{i}"))
            .find_map(|name| seen.insert(BucketId::of(&name), name.clone()).map(|other| (other, name)))
            .unwrap();
        let table = Buckets::new([Bucket::new(one.as_str()), Bucket::new(other.as_str())]);
        assert_eq!(table, Err(BucketsError::IdCollision(one, other)));
    }
}
