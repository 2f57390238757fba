//! Node identity: a member's name, and the compact id derived from it.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use md5::{Digest, Md5};
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// The maximum length of a member's name, in bytes.
pub const NAME_BYTES_MAX: usize = 64;

/// A member's name. It identifies the member permanently, across restarts, address changes and data
/// directories.
///
/// A name has 1 to [`NAME_BYTES_MAX`] ASCII letters, digits, `.`, `_` or `-`. It is cheap to clone.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Name(Arc<str>);

/// The reason why a string is not a valid name.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum NameError {
    /// The string is empty or longer than [`NAME_BYTES_MAX`].
    #[error("a name must have 1 to {NAME_BYTES_MAX} characters, but this name has {0}")]
    Length(usize),
    /// The string contains a character that is not allowed in a name.
    #[error("invalid character {0:?} in a name: only letters, digits, '.', '_' and '-' are allowed")]
    Character(char),
}

impl Name {
    /// Validates `text` and returns it as a name.
    ///
    /// # Errors
    ///
    /// Returns a [`NameError`] if `text` is empty, is too long, or contains a character that is not allowed.
    pub fn new(text: impl AsRef<str>) -> Result<Self, NameError> {
        let text = text.as_ref();
        if text.is_empty() || text.len() > NAME_BYTES_MAX {
            return Err(NameError::Length(text.len()));
        }
        match text.chars().find(|c| !c.is_ascii_alphanumeric() && !matches!(c, '.' | '_' | '-')) {
            Some(character) => Err(NameError::Character(character)),
            None => Ok(Self(Arc::from(text))),
        }
    }

    /// Returns the name as a string.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the id of the member with this name.
    #[must_use]
    pub fn id(&self) -> NodeId {
        NodeId::of(self)
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

impl FromStr for Name {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        Self::new(text)
    }
}

impl TryFrom<String> for Name {
    type Error = NameError;

    fn try_from(text: String) -> Result<Self, NameError> {
        Self::new(text)
    }
}

impl From<Name> for String {
    fn from(name: Name) -> Self {
        name.as_str().to_owned()
    }
}

/// A member's compact id: the first 8 bytes, big-endian, of the MD5 hash of its name.
///
/// The name is the real identity. A node whose id collides with that of another name is rejected when it
/// tries to join.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeId(#[serde(with = "postcard::fixint::be")] pub u64);

impl NodeId {
    /// Returns the id of the member called `name`.
    #[must_use]
    pub fn of(name: &Name) -> Self {
        Self(md5_prefix(name.as_str().as_bytes()))
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeId({self})")
    }
}

/// Returns the MD5 hash as a big-endian integer.
pub(crate) fn md5_u128(bytes: &[u8]) -> u128 {
    u128::from_be_bytes(Md5::digest(bytes).into())
}

/// Returns the first 8 bytes of the MD5 hash as a big-endian integer.
pub(crate) fn md5_prefix(bytes: &[u8]) -> u64 {
    u64::try_from(md5_u128(bytes) >> 64).expect("a u128 shifted by 64 bits fits a u64")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_length_and_characters_are_validated() {
        assert_eq!(Name::new("replica0").unwrap().as_str(), "replica0");
        assert!(Name::new("x".repeat(NAME_BYTES_MAX)).is_ok());
        assert_eq!(Name::new(""), Err(NameError::Length(0)));
        assert_eq!(Name::new("x".repeat(65)), Err(NameError::Length(65)));
        assert_eq!(Name::new("a b"), Err(NameError::Character(' ')));
        assert_eq!(Name::new("å"), Err(NameError::Character('å')));
    }

    #[test]
    fn node_id_is_md5_prefix_of_name() {
        // MD5("a") = 0cc175b9c0f1b6a831c399e269772661 (RFC 1321, A.5)
        assert_eq!(Name::new("a").unwrap().id(), NodeId(0x0cc1_75b9_c0f1_b6a8));
    }

    #[test]
    fn name_is_validated_on_deserialization() {
        let bytes = postcard::to_vec(&"no spaces please").unwrap();
        assert!(postcard::from_bytes::<Name>(&bytes).is_err());
    }
}
