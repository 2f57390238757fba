//! The names that other stores give to their consistency levels.

use std::fmt;

/// A store's own name for a consistency level, such as PostgreSQL's `remote_apply`: up to 22 lowercase
/// letters, digits, `_` and `-`, beginning with a letter. The name is stored inline, so that levels are `Copy`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LevelName([u8; Self::LEN_MAX]);

impl LevelName {
    const LEN_MAX: usize = 22;

    /// Returns `None` if `name` is not valid.
    pub(super) fn new(name: &str) -> Option<Self> {
        let is_valid = name.starts_with(|first: char| first.is_ascii_lowercase())
            && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'-'));
        let mut padded = [0; Self::LEN_MAX];
        padded.get_mut(..name.len())?.copy_from_slice(name.as_bytes());
        is_valid.then_some(Self(padded))
    }

    /// Returns the name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        str::from_utf8(&self.0).expect("a name is ASCII").trim_end_matches('\0')
    }
}

impl fmt::Debug for LevelName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_str().fmt(f)
    }
}
