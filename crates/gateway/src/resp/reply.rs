//! Replies, and their encoding in RESP2 and RESP3.

use std::fmt::{Display, Write};

use bytes::{Bytes, BytesMut};

use super::error::CommandError;

/// The protocol version of a connection, which `HELLO` selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RespVersion {
    Two = 2,
    Three = 3,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Reply {
    Status(&'static str),
    Error(CommandError),
    Integer(i64),
    Bulk(Bytes),
    /// Text for people to read, which is a verbatim string in RESP3.
    Text(String),
    Null,
    Array(Vec<Self>),
    /// The start of an array whose elements follow as separate replies.
    ArrayHeader(usize),
    /// Several of those separate replies.
    Sequence(Vec<Self>),
    Set(Vec<Self>),
    Map(Vec<[Self; 2]>),
    /// An array of pairs in RESP3, and a flat array in RESP2.
    Pairs(Vec<[Self; 2]>),
}

impl Reply {
    pub(super) const OK: Self = Self::Status("OK");

    pub(super) fn array(items: impl IntoIterator<Item: Into<Self>>) -> Self {
        Self::Array(items.into_iter().map(Into::into).collect())
    }

    pub(super) fn set(members: impl IntoIterator<Item = Bytes>) -> Self {
        Self::Set(members.into_iter().map(Self::Bulk).collect())
    }

    pub(super) fn map(entries: impl IntoIterator<Item = (impl Into<Self>, impl Into<Self>)>) -> Self {
        Self::Map(entries.into_iter().map(|(key, value)| [key.into(), value.into()]).collect())
    }

    /// Returns an integer reply for a count, a length or a time.
    pub(super) fn unsigned(number: impl TryInto<i64>) -> Self {
        Self::Integer(number.try_into().unwrap_or(i64::MAX))
    }

    /// Returns true if the reply says that the cluster did not complete a command in time.
    pub(super) fn reports_outage(&self) -> bool {
        match self {
            Self::Error(error) => error.is_outage(),
            Self::Sequence(replies) => replies.iter().any(Self::reports_outage),
            _ => false,
        }
    }

    /// Returns the approximate memory that the reply occupies, in bytes.
    pub(super) fn size(&self) -> usize {
        let contents = match self {
            Self::Bulk(bytes) => bytes.len(),
            Self::Text(text) => text.len(),
            Self::Array(items) | Self::Sequence(items) | Self::Set(items) => {
                items.iter().map(Self::size).sum()
            }
            Self::Map(pairs) | Self::Pairs(pairs) => pairs.iter().flatten().map(Self::size).sum(),
            Self::Status(_) | Self::Error(_) | Self::Integer(_) | Self::Null | Self::ArrayHeader(_) => 0,
        };
        size_of::<Self>() + contents
    }

    pub(super) fn encode(&self, version: RespVersion, output: &mut BytesMut) {
        use RespVersion::{Three, Two};
        let aggregate = |output: &mut BytesMut, marker, length: usize, items: &[Self]| {
            put_line(output, marker, length);
            items.iter().for_each(|item| item.encode(version, output));
        };
        match (self, version) {
            (Self::Status(status), _) => put_line(output, '+', status),
            (Self::Error(error), _) => put_line(output, '-', error),
            (Self::Integer(number), _) => put_line(output, ':', number),
            (Self::Bulk(bytes), _) => put_string(output, '$', bytes),
            (Self::Text(text), Two) => put_string(output, '$', text.as_bytes()),
            (Self::Text(text), Three) => put_string(output, '=', format!("txt:{text}").as_bytes()),
            (Self::Null, Two) => put_line(output, '$', -1),
            (Self::Null, Three) => put_line(output, '_', ""),
            (Self::ArrayHeader(length), _) => put_line(output, '*', length),
            (Self::Sequence(items), _) => items.iter().for_each(|item| item.encode(version, output)),
            (Self::Array(items), _) | (Self::Set(items), Two) => aggregate(output, '*', items.len(), items),
            (Self::Set(items), Three) => aggregate(output, '~', items.len(), items),
            (Self::Map(pairs) | Self::Pairs(pairs), Two) => {
                aggregate(output, '*', 2 * pairs.len(), pairs.as_flattened());
            }
            (Self::Map(pairs), Three) => aggregate(output, '%', pairs.len(), pairs.as_flattened()),
            (Self::Pairs(pairs), Three) => {
                put_line(output, '*', pairs.len());
                pairs.iter().for_each(|pair| aggregate(output, '*', 2, pair));
            }
        }
    }
}

fn put_line(output: &mut BytesMut, marker: char, content: impl Display) {
    write!(output, "{marker}{content}\r\n").expect("the buffer grows as needed");
}

fn put_string(output: &mut BytesMut, marker: char, bytes: &[u8]) {
    put_line(output, marker, bytes.len());
    output.extend_from_slice(bytes);
    output.extend_from_slice(b"\r\n");
}

impl From<Bytes> for Reply {
    fn from(bytes: Bytes) -> Self {
        Self::Bulk(bytes)
    }
}

impl From<&'static str> for Reply {
    fn from(text: &'static str) -> Self {
        Self::Bulk(text.into())
    }
}

impl From<bool> for Reply {
    fn from(is_true: bool) -> Self {
        Self::Integer(is_true.into())
    }
}

impl From<Option<Bytes>> for Reply {
    fn from(bytes: Option<Bytes>) -> Self {
        bytes.map_or(Self::Null, Self::Bulk)
    }
}
