//! The documents for the settings of buckets.

use std::time::Duration;

use chinwag_client::admin::{BucketKind, BucketSettings, ReadFanout, ReadRepair};
use chinwag_protocol::wire::{N_MAX, VALUE_BYTES_LIMIT};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The settings of a bucket. A request may omit any field, which keeps the current value or selects the default.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BucketDocument {
    /// The bucket's name. In a request, it must equal the name in the path.
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    /// How concurrent writes are resolved. The default is `siblings`. It cannot be changed later.
    #[serde(skip_serializing_if = "Option::is_none")]
    kind: Option<BucketKind>,
    /// The replication factor, 1 to 15. The default is the cluster's. It cannot be changed later.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = N_MAX))]
    n: Option<u8>,
    /// The time to live of future writes, in milliseconds. The default is 0, which means no expiry.
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<u64>,
    /// The maximum size of a value in bytes, up to 2 MiB. The default is each node's own limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = VALUE_BYTES_LIMIT))]
    value_bytes_max: Option<usize>,
    /// The maximum number of siblings of a key (100 by default), or of elements of a typed key (1,024).
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = usize::MAX))]
    siblings_max: Option<usize>,
    /// How long a bucket of kind `siblings` remembers a delete, in milliseconds. The default is 24 hours.
    #[serde(skip_serializing_if = "Option::is_none")]
    delete_retention_ms: Option<u64>,
    /// The database number with which Redis clients select the bucket. By default, there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    db: Option<u32>,
    /// Whether a typed bucket accepts conditional writes, although several concurrent ones may succeed. The
    /// default is false.
    #[serde(skip_serializing_if = "Option::is_none")]
    loose_conditions: Option<bool>,
    /// The replicas to which a get is sent. The default is `all`.
    #[serde(skip_serializing_if = "Option::is_none")]
    read_fanout: Option<ReadFanout>,
    /// How long a get waits for a replica before it contacts another one, in milliseconds. The default is 50.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 60_000))]
    speculative_retry_ms: Option<u64>,
    /// When a get updates stale replicas. By default, the setting of the coordinating node applies.
    #[serde(skip_serializing_if = "Option::is_none")]
    read_repair: Option<ReadRepair>,
    /// The maximum staleness of the gets that are not strict and do not set their own, in milliseconds. 0 means
    /// that they have none, which is the default.
    #[serde(skip_serializing_if = "Option::is_none")]
    max_staleness_ms: Option<u64>,
}

impl BucketDocument {
    /// Returns the settings for the bucket `name`, or `None` if this document names another bucket.
    pub(crate) fn into_settings(self, name: String) -> Option<BucketSettings> {
        self.name.is_none_or(|own_name| own_name == name).then_some(BucketSettings {
            moves_db: false,
            name,
            kind: self.kind,
            n: self.n,
            ttl: self.ttl_ms.map(Duration::from_millis),
            value_bytes_max: self.value_bytes_max,
            siblings_max: self.siblings_max,
            delete_retention: self.delete_retention_ms.map(Duration::from_millis),
            db: self.db,
            loose_conditions: self.loose_conditions,
            read_fanout: self.read_fanout,
            speculative_retry: self.speculative_retry_ms.map(Duration::from_millis),
            read_repair: self.read_repair,
            max_staleness: self.max_staleness_ms.map(Duration::from_millis),
        })
    }
}

impl From<BucketSettings> for BucketDocument {
    fn from(settings: BucketSettings) -> Self {
        let millis = |time: Duration| time.as_millis().try_into().unwrap_or(u64::MAX);
        Self {
            name: Some(settings.name),
            kind: settings.kind,
            n: settings.n,
            ttl_ms: settings.ttl.map(millis),
            value_bytes_max: settings.value_bytes_max,
            siblings_max: settings.siblings_max,
            delete_retention_ms: settings.delete_retention.map(millis),
            db: settings.db,
            loose_conditions: settings.loose_conditions,
            read_fanout: settings.read_fanout,
            speculative_retry_ms: settings.speculative_retry.map(millis),
            read_repair: settings.read_repair,
            max_staleness_ms: settings.max_staleness.map(millis),
        }
    }
}

/// The buckets, sorted by name.
#[derive(Debug, Serialize, JsonSchema)]
pub struct BucketList {
    buckets: Vec<BucketDocument>,
}

impl From<Vec<BucketSettings>> for BucketList {
    fn from(buckets: Vec<BucketSettings>) -> Self {
        Self { buckets: buckets.into_iter().map(BucketDocument::from).collect() }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_response_is_a_valid_request_only_for_the_same_bucket() {
        let ttl = Some(Duration::from_secs(2));
        let settings = BucketSettings { name: "cache".to_owned(), ttl, ..BucketSettings::default() };
        let response = json!(BucketDocument::from(settings.clone()));
        assert_eq!(response, json!({"name": "cache", "ttl_ms": 2000}));
        for (name, expected) in [("cache", Some(settings)), ("carts", None)] {
            assert_eq!(
                BucketDocument::deserialize(&response).unwrap().into_settings(name.to_owned()),
                expected
            );
        }
    }
}
