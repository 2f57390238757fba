//! Key spaces: which keys are valid, and how keys are parsed and displayed.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// The maximum length of a key, in bytes.
pub const KEY_BYTES_MAX: usize = 4_096;

/// The set of valid keys. It is fixed when the cluster is bootstrapped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum KeySpace {
    /// Any 1 to [`KEY_BYTES_MAX`] bytes.
    #[default]
    Bytes,
    /// The integers 0 to 255, written in decimal and stored as one byte.
    Integers,
}

/// The reason why a key is invalid.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum KeyError {
    /// The key is empty.
    #[error("the key must not be empty")]
    Empty,
    /// The key is longer than [`KEY_BYTES_MAX`].
    #[error("the key is too long: {0} bytes exceeds the limit of {KEY_BYTES_MAX} bytes")]
    TooLong(usize),
    /// The cluster's keys are integers, and this key is not an integer.
    #[error("the key {0:?} is not an integer; this cluster's keys are the integers 0 to 255")]
    NotAnInteger(String),
    /// The cluster's keys are integers, and this key is outside 0 to 255.
    #[error("the key {0} is out of range; this cluster's keys are the integers 0 to 255")]
    OutOfRange(String),
    /// The integer has a sign or leading zeros. Only the canonical form is accepted, so that clients cannot
    /// mistake one key for two.
    #[error("the integer key {0:?} must not have a sign or leading zeros")]
    NotCanonical(String, u8),
}

impl KeyError {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::NotCanonical(_, canonical) => &format!("write the key as {canonical}"),
            _ => return None,
        };
        Some(hint.to_owned())
    }
}

impl KeySpace {
    /// Parses a key as given by a user or a client, and returns its stored form.
    ///
    /// # Errors
    ///
    /// Returns a [`KeyError`] if `text` is not a key of this key space.
    pub fn parse(self, text: &[u8]) -> Result<Cow<'_, [u8]>, KeyError> {
        if text.is_empty() {
            return Err(KeyError::Empty);
        }
        if text.len() > KEY_BYTES_MAX {
            return Err(KeyError::TooLong(text.len()));
        }
        match self {
            Self::Bytes => Ok(text.into()),
            Self::Integers => parse_integer(&String::from_utf8_lossy(text)).map(|key| vec![key].into()),
        }
    }

    /// Formats a stored key for display. Bytes that are not printable text are escaped.
    #[must_use]
    pub fn display(self, key: &[u8]) -> String {
        match (self, key) {
            (Self::Integers, [key]) => key.to_string(),
            (Self::Integers | Self::Bytes, _) => match str::from_utf8(key) {
                Ok(text) if !text.chars().any(char::is_control) => text.to_owned(),
                _ => key.escape_ascii().to_string(),
            },
        }
    }
}

fn parse_integer(text: &str) -> Result<u8, KeyError> {
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(KeyError::NotAnInteger(text.to_owned()));
    }
    match text.parse::<u8>() {
        Ok(key) if key.to_string() == text => Ok(key),
        Ok(key) => Err(KeyError::NotCanonical(text.to_owned(), key)),
        // The text consists of digits, so the only possible error is that the number is out of range.
        Err(_) => Err(KeyError::OutOfRange(text.to_owned())),
    }
}

impl fmt::Display for KeySpace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Bytes => "bytes",
            Self::Integers => "integers",
        })
    }
}

/// The string is not the name of a key space.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("unknown key space {0:?}: expected bytes or integers")]
pub struct KeySpaceError(String);

impl FromStr for KeySpace {
    type Err = KeySpaceError;

    fn from_str(text: &str) -> Result<Self, KeySpaceError> {
        match text {
            "bytes" => Ok(Self::Bytes),
            "integers" => Ok(Self::Integers),
            _ => Err(KeySpaceError(text.to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_are_one_byte() {
        for key in 0..=u8::MAX {
            assert_eq!(KeySpace::Integers.parse(key.to_string().as_bytes()), Ok(vec![key].into()));
            assert_eq!(KeySpace::Integers.display(&[key]), key.to_string());
        }
    }

    #[test]
    fn invalid_integer_keys_are_rejected_with_hint() {
        let error_for = |text: &str| {
            let error = KeySpace::Integers.parse(text.as_bytes()).unwrap_err();
            format!("{error}; {}", error.hint().unwrap_or_default())
        };
        for text in ["256", "-1", "99999999999999999999"] {
            assert!(error_for(text).contains(&format!("{text} is out of range")), "{}", error_for(text));
        }
        for text in ["x", "1x", "-", " 1", "1.0", "٣"] {
            assert!(error_for(text).contains("is not an integer"), "{}", error_for(text));
        }
        for text in ["007", "+7", "0007"] {
            assert!(error_for(text).contains("as 7"), "{}", error_for(text));
        }
        assert!(KeySpace::Integers.parse(&[0xff]).is_err());
        assert_eq!(KeySpace::Integers.parse(b""), Err(KeyError::Empty));
    }

    #[test]
    fn byte_keys_are_unchanged_and_length_limited() {
        assert_eq!(KeySpace::Bytes.parse(b"\x00\xff"), Ok(vec![0, 255].into()));
        assert_eq!(KeySpace::Bytes.parse(&[7; KEY_BYTES_MAX]).unwrap().len(), KEY_BYTES_MAX);
        assert_eq!(KeySpace::Bytes.parse(&[7; KEY_BYTES_MAX + 1]), Err(KeyError::TooLong(4_097)));
        assert_eq!(KeySpace::Bytes.parse(b""), Err(KeyError::Empty));
    }

    #[test]
    fn unprintable_keys_are_escaped() {
        assert_eq!(KeySpace::Bytes.display("naïve".as_bytes()), "naïve");
        assert_eq!(KeySpace::Bytes.display(b"\xff\n"), "\\xff\\n");
    }
}
