//! The encodings that keep the bytes of earlier releases.

use std::time::Duration;

use chinwag_topology::{EncodedKind, ReadFanout, ReadRepair};
use serde::{Deserialize, Serialize};

use crate::admin::BucketSettings;

/// Encodes a field as an `Option` that is always `Some`, for `#[serde(with)]`. No supported release omits such a field.
pub mod always_some {
    use serde::de::Error as _;
    use serde::{Deserialize, Deserializer, Serializer};

    /// Encodes `Some(value)`.
    ///
    /// # Errors
    /// Returns the error of `serializer`.
    pub fn serialize<S: Serializer>(value: &u64, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_some(value)
    }

    /// Decodes `Some(value)`.
    ///
    /// # Errors
    /// Fails for `None`, and returns the error of `deserializer`.
    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
        Option::deserialize(deserializer)?.ok_or_else(|| D::Error::custom("a required field is missing"))
    }
}

/// The encoding of [`BucketSettings`], in which the kind also holds the delete retention.
#[derive(Serialize, Deserialize)]
pub(crate) struct EncodedBucketSettings {
    name: String,
    kind: Option<EncodedKind>,
    n: Option<u8>,
    ttl: Option<Duration>,
    value_bytes_max: Option<usize>,
    siblings_max: Option<usize>,
    db: Option<u32>,
    moves_db: bool,
    loose_conditions: Option<bool>,
    read_fanout: Option<ReadFanout>,
    speculative_retry: Option<Duration>,
    read_repair: Option<ReadRepair>,
    max_staleness: Option<Duration>,
}

impl From<BucketSettings> for EncodedBucketSettings {
    fn from(settings: BucketSettings) -> Self {
        let kind = match settings.delete_retention {
            None => settings.kind.map(EncodedKind::from),
            Some(retention) => Some(EncodedKind::WithDeleteRetention(settings.kind, retention)),
        };
        Self {
            kind,
            name: settings.name,
            n: settings.n,
            ttl: settings.ttl,
            value_bytes_max: settings.value_bytes_max,
            siblings_max: settings.siblings_max,
            db: settings.db,
            moves_db: settings.moves_db,
            loose_conditions: settings.loose_conditions,
            read_fanout: settings.read_fanout,
            speculative_retry: settings.speculative_retry,
            read_repair: settings.read_repair,
            max_staleness: settings.max_staleness,
        }
    }
}

impl From<EncodedBucketSettings> for BucketSettings {
    fn from(encoded: EncodedBucketSettings) -> Self {
        let (kind, delete_retention) = encoded.kind.map(EncodedKind::into_parts).unwrap_or_default();
        Self {
            kind,
            delete_retention,
            name: encoded.name,
            n: encoded.n,
            ttl: encoded.ttl,
            value_bytes_max: encoded.value_bytes_max,
            siblings_max: encoded.siblings_max,
            db: encoded.db,
            moves_db: encoded.moves_db,
            loose_conditions: encoded.loose_conditions,
            read_fanout: encoded.read_fanout,
            speculative_retry: encoded.speculative_retry,
            read_repair: encoded.read_repair,
            max_staleness: encoded.max_staleness,
        }
    }
}
