//! The JSON forms of values.

use std::collections::BTreeMap;

use base64::engine::general_purpose::STANDARD;
use base64::{DecodeError, Engine as _};
use bytes::Bytes;
use chinwag_client::typed::{Ttl, TypedValue};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Bytes: a string if they are valid UTF-8, and otherwise an object with their base64 encoding.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(untagged, deny_unknown_fields, expecting = "expected a string, or an object with the field `base64`")]
pub(crate) enum Data {
    Text(String),
    Binary { base64: String },
}

impl From<Bytes> for Data {
    fn from(bytes: Bytes) -> Self {
        String::from_utf8(bytes.into())
            .map_or_else(|error| Self::Binary { base64: STANDARD.encode(error.as_bytes()) }, Self::Text)
    }
}

impl Data {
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
    Object(BTreeMap<String, Data>),
    Pairs(Vec<[Data; 2]>),
}

impl HashFields {
    fn encode(fields: BTreeMap<Bytes, Bytes>) -> Self {
        let names: Result<Vec<String>, _> =
            fields.keys().map(|name| String::from_utf8(name.to_vec())).collect();
        match names {
            Ok(names) => Self::Object(names.into_iter().zip(fields.into_values().map(Data::from)).collect()),
            Err(_binary) => {
                Self::Pairs(fields.into_iter().map(|(name, value)| [name.into(), value.into()]).collect())
            }
        }
    }

    pub(crate) fn decode(self) -> Result<Vec<(Bytes, Bytes)>, DecodeError> {
        let pairs = match self {
            Self::Object(fields) => {
                fields.into_iter().map(|(name, value)| [Data::Text(name), value]).collect()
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
    members: Option<Vec<Data>>,
    /// The fields, if the key is a hash.
    #[serde(skip_serializing_if = "Option::is_none")]
    fields: Option<HashFields>,
}

impl From<TypedValue> for Collection {
    fn from(value: TypedValue) -> Self {
        match value {
            TypedValue::String(_) => Self::default(),
            TypedValue::Set(members) => {
                Self { members: Some(members.into_iter().map(Data::from).collect()), fields: None }
            }
            TypedValue::Hash(fields) => Self { members: None, fields: Some(HashFields::encode(fields)) },
        }
    }
}

pub(crate) fn remaining_ms(ttl: Ttl) -> u64 {
    ttl.remaining.as_millis().try_into().unwrap_or(u64::MAX)
}
