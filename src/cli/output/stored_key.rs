//! The JSON document for one key in `chinwag cluster dump` and `chinwag store dump`.

use chinwag_gateway::documents::JsonBytes;
use serde::Serialize;

#[derive(Debug, Serialize)]
pub(crate) struct StoredKeyDocument {
    pub(crate) bucket: String,
    pub(crate) key: JsonBytes,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) partition: Option<u16>,
    /// The node for which the record is stored, if it is a hint.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) hint_for: Option<String>,
    pub(crate) versions: Vec<VersionDocument>,
}

#[derive(Debug, Serialize)]
#[serde(untagged)]
pub(crate) enum VersionDocument {
    Value { dot: String, value: JsonBytes },
    Expiring { dot: String, value: JsonBytes, expires_at_ms: u64 },
    Expired { dot: String, expired: bool, expires_at_ms: u64 },
    Typed { dot: String, element: String },
    Tombstone { dot: String, deleted: bool },
}
