//! The encoding of buckets, in which a bucket without newer settings has the bytes of version 0.2.0.

use std::time::Duration;

use chinwag_membership::ReplicationFactor;
use serde::{Deserialize, Serialize};

use crate::{Bucket, BucketKind, BucketLifecycle, ReadPolicy};

/// The encoding of a bucket's kind, together with the settings that version 0.2.0 lacks.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EncodedKind {
    /// [`BucketKind::Siblings`] without newer settings.
    Siblings,
    /// [`BucketKind::Lww`] without newer settings.
    Lww,
    /// [`BucketKind::Register`] without newer settings.
    Register,
    /// [`BucketKind::Typed`] without newer settings.
    Typed,
    /// A kind, which a request may omit, and a delete retention. This variant needs protocol level 2.
    WithDeleteRetention(Option<BucketKind>, Duration),
}

impl From<BucketKind> for EncodedKind {
    fn from(kind: BucketKind) -> Self {
        match kind {
            BucketKind::Siblings => Self::Siblings,
            BucketKind::Lww => Self::Lww,
            BucketKind::Register => Self::Register,
            BucketKind::Typed => Self::Typed,
        }
    }
}

impl EncodedKind {
    /// Returns the kind and the delete retention.
    pub const fn into_parts(self) -> (Option<BucketKind>, Option<Duration>) {
        match self {
            Self::Siblings => (Some(BucketKind::Siblings), None),
            Self::Lww => (Some(BucketKind::Lww), None),
            Self::Register => (Some(BucketKind::Register), None),
            Self::Typed => (Some(BucketKind::Typed), None),
            Self::WithDeleteRetention(kind, retention) => (kind, Some(retention)),
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct EncodedBucket {
    name: String,
    kind: EncodedKind,
    n: Option<ReplicationFactor>,
    ttl: Option<Duration>,
    value_bytes_max: Option<usize>,
    siblings_max: Option<usize>,
    db: Option<u32>,
    loose_conditions: bool,
    read_policy: ReadPolicy,
    lifecycle: BucketLifecycle,
}

impl From<Bucket> for EncodedBucket {
    fn from(bucket: Bucket) -> Self {
        let kind = match bucket.delete_retention {
            Duration::ZERO => bucket.kind.into(),
            retention => EncodedKind::WithDeleteRetention(Some(bucket.kind), retention),
        };
        Self {
            kind,
            name: bucket.name,
            n: bucket.n,
            ttl: bucket.ttl,
            value_bytes_max: bucket.value_bytes_max,
            siblings_max: bucket.siblings_max,
            db: bucket.db,
            loose_conditions: bucket.loose_conditions,
            read_policy: bucket.read_policy,
            lifecycle: bucket.lifecycle,
        }
    }
}

impl From<EncodedBucket> for Bucket {
    fn from(encoded: EncodedBucket) -> Self {
        let (kind, delete_retention) = encoded.kind.into_parts();
        Self {
            kind: kind.unwrap_or_default(),
            delete_retention: delete_retention.unwrap_or_default(),
            name: encoded.name,
            n: encoded.n,
            ttl: encoded.ttl,
            value_bytes_max: encoded.value_bytes_max,
            siblings_max: encoded.siblings_max,
            db: encoded.db,
            loose_conditions: encoded.loose_conditions,
            read_policy: encoded.read_policy,
            lifecycle: encoded.lifecycle,
        }
    }
}
