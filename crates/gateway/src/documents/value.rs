//! The JSON forms of bytes, sets, hashes, dots and expiry times.

use std::collections::BTreeMap;
use std::fmt::{self, Display};

use base64::engine::general_purpose::STANDARD;
use base64::{DecodeError, Engine as _};
use bytes::Bytes;
use chinwag_client::typed::{Ttl, TypedValue};
use chinwag_client::wire::WireDot;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Bytes: a string if they are valid UTF-8, and otherwise an object with their base64 encoding.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(untagged, deny_unknown_fields, expecting = "expected a string, or an object with the field `base64`")]
pub enum JsonBytes {
    /// Valid UTF-8.
    Text(String),
    /// Arbitrary bytes.
    Binary {
        /// The bytes in standard base64, with padding.
        base64: String,
    },
}

impl From<Bytes> for JsonBytes {
    fn from(bytes: Bytes) -> Self {
        String::from_utf8(bytes.into())
            .map_or_else(|error| Self::Binary { base64: STANDARD.encode(error.as_bytes()) }, Self::Text)
    }
}

impl JsonBytes {
    pub(crate) fn into_bytes(self) -> Result<Bytes, DecodeError> {
        match self {
            Self::Text(text) => Ok(text.into()),
            Self::Binary { base64 } => STANDARD.decode(base64).map(Bytes::from),
        }
    }
}

/// The fields of a hash: an object, or a list of name-value pairs if any name is not valid UTF-8.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(untagged, expecting = "expected an object whose values are strings, or a list of name-value pairs")]
pub(crate) enum HashFields {
    Object(BTreeMap<String, JsonBytes>),
    Pairs(Vec<[JsonBytes; 2]>),
}

impl HashFields {
    fn encode(fields: BTreeMap<Bytes, Bytes>) -> Self {
        let names: Result<Vec<String>, _> =
            fields.keys().map(|name| String::from_utf8(name.to_vec())).collect();
        match names {
            Ok(names) => {
                Self::Object(names.into_iter().zip(fields.into_values().map(JsonBytes::from)).collect())
            }
            Err(_binary) => {
                Self::Pairs(fields.into_iter().map(|(name, value)| [name.into(), value.into()]).collect())
            }
        }
    }

    pub(crate) fn decode(self) -> Result<Vec<(Bytes, Bytes)>, DecodeError> {
        let pairs = match self {
            Self::Object(fields) => {
                fields.into_iter().map(|(name, value)| [JsonBytes::Text(name), value]).collect()
            }
            Self::Pairs(pairs) => pairs,
        };
        pairs.into_iter().map(|[name, value]| Ok((name.into_bytes()?, value.into_bytes()?))).collect()
    }
}

/// The contents of a set or a hash.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub(crate) struct Collection {
    /// The members in byte order, if the key is a set.
    #[serde(skip_serializing_if = "Option::is_none")]
    members: Option<Vec<JsonBytes>>,
    /// The fields, if the key is a hash.
    #[serde(skip_serializing_if = "Option::is_none")]
    fields: Option<HashFields>,
}

impl From<TypedValue> for Collection {
    fn from(value: TypedValue) -> Self {
        match value {
            TypedValue::String(_) => Self::default(),
            TypedValue::Set(members) => {
                Self { members: Some(members.into_iter().map(JsonBytes::from).collect()), fields: None }
            }
            TypedValue::Hash(fields) => Self { members: None, fields: Some(HashFields::encode(fields)) },
        }
    }
}

/// Formats a dot, which identifies a version on every replica, as `ACTOR:COUNTER`.
pub fn format_dot((actor, seq): WireDot) -> impl Display {
    fmt::from_fn(move |f| write!(f, "{actor:016x}:{seq}"))
}

pub(crate) fn format_dots(dots: Vec<WireDot>) -> Vec<String> {
    dots.into_iter().map(|dot| format_dot(dot).to_string()).collect()
}

pub(crate) fn remaining_ms(ttl: Ttl) -> u64 {
    ttl.remaining.as_millis().try_into().unwrap_or(u64::MAX)
}
