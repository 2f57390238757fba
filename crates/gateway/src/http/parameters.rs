//! The descriptions of the parameters and headers that several routes share.

use super::duration::duration_pattern;

#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ParameterLocation {
    Path,
    Query,
    Header,
}

/// A request parameter or a response header.
#[derive(Clone, Copy)]
pub(crate) struct Parameter {
    pub(crate) location: ParameterLocation,
    pub(crate) name: &'static str,
    /// A JSON schema.
    pub(crate) schema: &'static str,
    pub(crate) description: &'static str,
    pub(crate) is_required: bool,
}

pub(crate) const fn parameter(
    location: ParameterLocation,
    name: &'static str,
    schema: &'static str,
    description: &'static str,
) -> Parameter {
    Parameter {
        location,
        name,
        schema,
        description,
        is_required: matches!(location, ParameterLocation::Path),
    }
}

pub(crate) const TEXT_SCHEMA: &str = r#"{"type": "string"}"#;
pub(crate) const DURATION_OR_OFF_SCHEMA: &str =
    concat!(r#"{"type": "string", "pattern": "^(off|"#, duration_pattern!(), r#")$"}"#);
pub(crate) const FLAG_SCHEMA: &str = r#"{"type": "boolean", "default": false}"#;
const ETAG_SCHEMA: &str = r#"{"type": "string", "pattern": "^\"[0-9]{1,19}\"$"}"#;

pub(crate) const BUCKET: Parameter = parameter(
    ParameterLocation::Path,
    "bucket",
    r#"{"type": "string", "minLength": 1, "examples": ["default"]}"#,
    "The bucket's name. The bucket `default` always exists.",
);
pub(crate) const KEY: Parameter = parameter(
    ParameterLocation::Path,
    "key",
    r#"{"type": "string", "minLength": 1, "examples": ["cart"]}"#,
    "The key: 1 to 4,096 arbitrary bytes, percent-encoded.",
);
pub(crate) const KEY_IN_QUERY: Parameter = Parameter {
    location: ParameterLocation::Query,
    description: "The key: 1 to 4,096 arbitrary bytes, percent-encoded. Use this form behind a proxy that \
        normalizes paths.",
    ..KEY
};
pub(crate) const CONSISTENCY: Parameter = parameter(
    ParameterLocation::Query,
    "consistency",
    r#"{"type": "string", "default": "quorum", "enum": ["one", "quorum", "all",
        "local_one", "local_quorum", "each_quorum",
        "1", "2", "3", "4", "5", "6", "7", "8", "9", "10", "11", "12", "13", "14", "15"]}"#,
    "How many replicas must respond. The local levels count only replicas in the gateway's zone. A register always uses a majority.",
);
pub(crate) const TIMEOUT: Parameter = parameter(
    ParameterLocation::Query,
    "timeout",
    concat!(r#"{"type": "string", "default": "5s", "pattern": "^"#, duration_pattern!(), r#"$"}"#),
    "The request timeout, such as `500ms` or `2s`. A timeout above 60 seconds is reduced to 60 seconds.",
);
pub(crate) const STRICT: Parameter = parameter(
    ParameterLocation::Query,
    "strict",
    FLAG_SCHEMA,
    "Use a strict quorum: count only the key's primary replicas, and use no fallback nodes.",
);
pub(crate) const SESSION: Parameter = parameter(
    ParameterLocation::Header,
    "Chinwag-Session",
    TEXT_SCHEMA,
    "To start a session, send a guarantee such as `causal`. Each response then contains a session token to \
     send with the next request.",
);
pub(crate) const CONTEXT: Parameter = parameter(
    ParameterLocation::Header,
    "Chinwag-Context",
    TEXT_SCHEMA,
    "The causal context of a read or write. A write with this context replaces only the versions that it \
     covers. Required for a delete in a siblings bucket.",
);
pub(crate) const IDEMPOTENCY_KEY: Parameter = parameter(
    ParameterLocation::Header,
    "Idempotency-Key",
    r#"{"type": "string", "minLength": 1}"#,
    "A unique string, such as a UUID, to send with every attempt of a write. In a siblings bucket, all attempts \
     with the same value and context appear as one sibling. A register applies the write once, and returns the \
     original result to retries. Other kinds of bucket reject the header.",
);
pub(crate) const DEADLINE: Parameter = parameter(
    ParameterLocation::Header,
    "Chinwag-Deadline",
    r#"{"type": "integer", "minimum": 0, "maximum": 18446744073709551615}"#,
    "The time after which no node may order the write, so that a delayed request cannot replace a newer write. To compute it, \
     take the header Chinwag-Time of an earlier response, and add the milliseconds from that response until shortly before the \
     client's timeout. A late write changes nothing, and fails with status 503.",
);
pub(crate) const ETAG: Parameter =
    parameter(ParameterLocation::Header, "ETag", ETAG_SCHEMA, "A register's version.");
pub(crate) const STALENESS: Parameter = parameter(
    ParameterLocation::Header,
    "Chinwag-Staleness",
    TEXT_SCHEMA,
    "The staleness verdict: `fresh`, `undecided`, `unverified`, or for example `stale;age-ms=12`.",
);
pub(crate) const MAX_STALENESS: Parameter = parameter(
    ParameterLocation::Query,
    "max_staleness",
    DURATION_OR_OFF_SCHEMA,
    "How stale the result may be, such as `500ms`, or `off` for an ordinary read. The result reflects every write \
     that a strict quorum acknowledged at least that much earlier, at any consistency level. One replica answers \
     alone if it can prove that. Otherwise the read is strict. The default is the bucket's setting, unless the read \
     is strict or local. In a bucket without that setting, a bound needs `strict=true` or `consistency=all`. \
     Registers have no maximum staleness.",
);
pub(crate) const PREFIX: Parameter = parameter(
    ParameterLocation::Query,
    "prefix",
    TEXT_SCHEMA,
    "Select only keys that begin with this prefix (arbitrary bytes, percent-encoded).",
);
pub(crate) const TTL: Parameter = parameter(
    ParameterLocation::Query,
    "ttl",
    DURATION_OR_OFF_SCHEMA,
    "The value's time to live, such as `30m`, or `off` for no expiry. The default is the bucket's.",
);
pub(crate) const RETRY_AGE: Parameter = parameter(
    ParameterLocation::Header,
    "Chinwag-Retry-Age",
    r#"{"type": "integer", "minimum": 0, "maximum": 4294967295}"#,
    "Milliseconds since the first attempt with this Idempotency-Key. A register remembers attempts \
             only for a limited time. If it may have forgotten the first attempt, the retry is not applied, \
             and fails with status 504.",
);
