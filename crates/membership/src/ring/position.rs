//! Ring positions, and the two partitioners that map a key to its position.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::identity::md5_u128;

/// One of the 2^128 positions on the ring. Positions increase clockwise and wrap around.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position(pub u128);

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Position({self})")
    }
}

// Positions are uniformly distributed over 128 bits, so a varint would usually take more than 16 bytes.
impl Serialize for Position {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.to_be_bytes().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Position {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        <[u8; 16]>::deserialize(deserializer).map(|bytes| Self(u128::from_be_bytes(bytes)))
    }
}

/// The function that maps a key to its position. It is fixed when the cluster is bootstrapped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Partitioner {
    /// The MD5 hash of the key. It distributes any set of keys evenly.
    #[default]
    Md5,
    /// The key's first 16 bytes, left-aligned. It preserves the order of keys, and also any skew in their
    /// distribution.
    ByteOrdered,
}

impl Partitioner {
    /// Returns the position of `key` on the ring.
    #[must_use]
    pub fn position(self, key: &[u8]) -> Position {
        match self {
            Self::Md5 => Position(md5_u128(key)),
            Self::ByteOrdered => {
                let mut aligned = [0; 16];
                for (to, from) in aligned.iter_mut().zip(key) {
                    *to = *from;
                }
                Position(u128::from_be_bytes(aligned))
            }
        }
    }
}

impl fmt::Display for Partitioner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Md5 => "md5",
            Self::ByteOrdered => "byte-ordered",
        })
    }
}

/// The string is not the name of a partitioner.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("unknown partitioner {0:?}: expected md5 or byte-ordered")]
pub struct PartitionerError(String);

impl FromStr for Partitioner {
    type Err = PartitionerError;

    fn from_str(text: &str) -> Result<Self, PartitionerError> {
        match text {
            "md5" => Ok(Self::Md5),
            "byte-ordered" => Ok(Self::ByteOrdered),
            _ => Err(PartitionerError(text.to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn md5_position_is_big_endian_digest() {
        assert_eq!(Partitioner::Md5.position(b"a"), Position(0x0cc1_75b9_c0f1_b6a8_31c3_99e2_6977_2661));
    }

    #[test]
    fn byte_ordered_preserves_key_order_and_uses_first_16_bytes() {
        let position = |key: &[u8]| Partitioner::ByteOrdered.position(key);
        assert_eq!(position(&[64]), Position(64 << 120));
        assert!(position(b"apple") < position(b"banana"));
        assert_eq!(position(b"0123456789abcdefX"), position(b"0123456789abcdefY"));
    }

    #[test]
    fn names_of_partitioners_round_trip() {
        for partitioner in [Partitioner::Md5, Partitioner::ByteOrdered] {
            assert_eq!(partitioner.to_string().parse(), Ok(partitioner));
        }
        assert!("MD5".parse::<Partitioner>().unwrap_err().to_string().contains("md5 or byte-ordered"));
    }
}
