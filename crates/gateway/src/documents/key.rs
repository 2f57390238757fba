//! The documents for reads, writes and watches of keys.

use bytes::Bytes;
use chinwag_client::wire::CausalMetadata;
use chinwag_client::{
    ChangeBatch, ConflictingDelete, Context, GetResult, KeyContents, KeyEntry, PutResult, Sibling,
    VersionedValue,
};
use schemars::JsonSchema;
use serde::Serialize;

use super::value::{Collection, JsonBytes, format_dot, format_dots, remaining_ms};

/// A key and its values, in any kind of bucket.
#[derive(Debug, Serialize, JsonSchema)]
pub struct KeyDocument {
    key: JsonBytes,
    /// The concurrent writes, which the application should merge if there are several. The list is empty if the
    /// key is absent, a set or a hash.
    siblings: Vec<SiblingDocument>,
    #[serde(flatten)]
    collection: Collection,
    /// The milliseconds until the key expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<u64>,
    /// The causal context, if the bucket uses one. A put with this context replaces all the siblings.
    #[serde(skip_serializing_if = "Option::is_none")]
    context: Option<String>,
    /// A register's version, which is its ETag without the quotes.
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<u64>,
    /// The causal metadata, if it was requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    metadata: Option<MetadataDocument>,
    /// The result of the staleness check, if it was requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    staleness: Option<String>,
    /// The staleness that the result is proven not to exceed, in milliseconds, if the read had a maximum
    /// staleness.
    #[serde(skip_serializing_if = "Option::is_none")]
    staleness_bound_ms: Option<u64>,
}

/// One of a key's concurrent writes.
#[derive(Debug, Serialize, JsonSchema)]
struct SiblingDocument {
    /// The dot that identifies this version on every replica. A register has no dot.
    #[serde(skip_serializing_if = "Option::is_none")]
    dot: Option<String>,
    /// The cluster time of the write, in milliseconds since the Unix epoch. A register has no write time.
    #[serde(skip_serializing_if = "Option::is_none")]
    written_at_ms: Option<u64>,
    /// The value, or null for a delete that conflicts with the other siblings.
    value: Option<JsonBytes>,
}

/// The causal metadata of a read. Each dot has the form `ACTOR:COUNTER`.
#[derive(Debug, Serialize, JsonSchema)]
struct MetadataDocument {
    /// For each actor, the dot up to which the causal context covers all dots.
    version_vector: Vec<String>,
    /// The dots that the causal context covers beyond the version vector.
    extra_dots: Vec<String>,
    /// The dots of the tombstones and expired values.
    tombstones: Vec<String>,
    /// The replicas whose responses were merged.
    replicas: Vec<String>,
}

impl KeyDocument {
    /// Describes the result of a get of `key`.
    pub fn from_get(key: Bytes, result: GetResult) -> Self {
        let sibling = |dot, written_at_ms, value| SiblingDocument {
            dot: Some(format_dot(dot).to_string()),
            written_at_ms: Some(written_at_ms),
            value,
        };
        let values = result.siblings.into_iter();
        let values = values
            .map(|Sibling { dot, written_at_ms, value }| sibling(dot, written_at_ms, Some(value.into())));
        let deletes = result.conflicting_deletes.into_iter();
        let deletes =
            deletes.map(|ConflictingDelete { dot, written_at_ms, .. }| sibling(dot, written_at_ms, None));
        Self {
            key: key.into(),
            siblings: values.chain(deletes).collect(),
            collection: result.collection.map(Collection::from).unwrap_or_default(),
            ttl_ms: result.ttl.map(remaining_ms),
            context: format_context(&result.context),
            version: None,
            metadata: result.metadata.map(MetadataDocument::from),
            staleness: result.staleness.map(|staleness| staleness.to_string()),
            staleness_bound_ms: result
                .staleness_bound
                .map(|it| it.as_millis().try_into().unwrap_or(u64::MAX)),
        }
    }

    /// Describes the register `key`. `current` is `None` if the register has no value.
    pub fn from_register(key: Bytes, current: Option<VersionedValue>) -> Self {
        let sibling = |current: VersionedValue| SiblingDocument {
            dot: None,
            written_at_ms: None,
            value: Some(current.value.into()),
        };
        Self {
            key: key.into(),
            collection: Collection::default(),
            ttl_ms: current.as_ref().and_then(|it| it.ttl).map(remaining_ms),
            context: None,
            version: current.as_ref().map(|it| it.version),
            siblings: Vec::from_iter(current.map(sibling)),
            metadata: None,
            staleness: None,
            staleness_bound_ms: None,
        }
    }
}

impl From<KeyEntry> for KeyDocument {
    fn from(KeyEntry { key, contents, .. }: KeyEntry) -> Self {
        match contents {
            KeyContents::Versions(result) => Self::from_get(key, *result),
            KeyContents::Register(current) => Self::from_register(key, current),
        }
    }
}

impl From<CausalMetadata> for MetadataDocument {
    fn from(CausalMetadata { vv, dots, tombstones, replicas }: CausalMetadata) -> Self {
        Self {
            version_vector: format_dots(vv),
            extra_dots: format_dots(dots),
            tombstones: format_dots(tombstones),
            replicas,
        }
    }
}

/// The result of a put or a delete.
#[derive(Debug, Serialize, JsonSchema)]
pub struct WriteDocument {
    key: JsonBytes,
    /// The dot that identifies the new version.
    dot: String,
    /// The replicas that had stored the write when the response was sent.
    replicas: Vec<String>,
    /// The causal context for the next write, if the bucket uses one.
    #[serde(skip_serializing_if = "Option::is_none")]
    context: Option<String>,
    /// The number of values and conflicting deletes that the coordinator has after the write, in a bucket with
    /// siblings. The key is in conflict if the number is above 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    sibling_count: Option<usize>,
}

impl WriteDocument {
    /// Describes the result of a write of `key`.
    pub fn new(key: Bytes, PutResult { context, dot, replicas, sibling_count, .. }: PutResult) -> Self {
        Self {
            key: key.into(),
            dot: format_dot(dot).to_string(),
            replicas,
            context: format_context(&context),
            sibling_count,
        }
    }
}

/// The result of an operation on one key.
#[derive(Debug, Serialize, JsonSchema)]
pub struct OperationDocument {
    /// Null for a read of a key that does not exist.
    pub result: Option<OperationValue>,
}

/// The value that an operation returns.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(untagged)]
pub enum OperationValue {
    /// The new value of a counter, a count, or 1 or 0 for a condition.
    Integer(i64),
    /// The string that a read has found.
    String(JsonBytes),
}

/// The result of one put of a batch.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(untagged)]
pub(crate) enum BatchWriteDocument {
    Versions(WriteDocument),
    Register {
        key: JsonBytes,
        /// The register's new version.
        version: u64,
    },
}

/// A batch of changes that a watch reports.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ChangesDocument {
    /// If true, discard all earlier state: every key that has a value is reported again.
    reset: bool,
    /// Whether the listing that follows the last reset has more keys to come.
    listing: bool,
    /// Whether the watch has now reported every write that a listing at its consistency level is guaranteed to find.
    /// To catch up, repeat the request with the new cursor until this field is true.
    caught_up: bool,
    entries: Vec<KeyDocument>,
    /// The position from which to resume, on any node.
    pub cursor: String,
}

impl From<ChangeBatch> for ChangesDocument {
    fn from(ChangeBatch { is_reset, is_caught_up, entries, cursor, .. }: ChangeBatch) -> Self {
        Self {
            reset: is_reset,
            listing: cursor.is_listing(),
            caught_up: is_caught_up,
            entries: entries.into_iter().map(KeyDocument::from).collect(),
            cursor: cursor.to_string(),
        }
    }
}

fn format_context(context: &Context) -> Option<String> {
    (!context.is_empty()).then(|| context.to_string())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn bytes_that_are_not_utf8_are_encoded_in_base64() {
        let current = VersionedValue { value: Bytes::from_static(b"\xff\x00"), version: 3, ttl: None };
        assert_eq!(
            json!(KeyDocument::from_register("cart".into(), Some(current))),
            json!({"key": "cart", "siblings": [{"value": {"base64": "/wA="}}], "version": 3})
        );
    }
}
