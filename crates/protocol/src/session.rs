//! What a session asks for, and the token that carries it from one request to the next. Only members can read what is sealed in it.

use std::fmt;
use std::ops::BitOr;
use std::str::FromStr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The most that is sealed in a token, in bytes. A request that would make it more is refused.
pub const TOKEN_BYTES_MAX: usize = 16 << 10;

/// What a session is promised: any of the four guarantees of Terry et al. (1994), joined with `|`, or causal consistency.
///
/// As text they are names with commas between them, such as `read-your-writes,monotonic-reads`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "u8", into = "u8")]
pub struct Guarantees(u8);

impl Guarantees {
    /// A read returns the session's acknowledged writes, or what replaced them.
    pub const READ_YOUR_WRITES: Self = Self(1);
    /// A read returns what the session has read before, or what replaced it.
    pub const MONOTONIC_READS: Self = Self(2);
    /// Who reads one of the session's writes also sees its earlier ones. Writer and reader must both ask for it.
    pub const MONOTONIC_WRITES: Self = Self(4);
    /// Who reads one of the session's writes also sees what it had read before. Writer and reader must both ask for it.
    pub const WRITES_FOLLOW_READS: Self = Self(8);
    /// All four, and the session's writes also depend on whatever the versions it read depended on.
    pub const CAUSAL: Self = Self(31);

    const NAMED: [(Self, &str); 5] = [
        (Self::READ_YOUR_WRITES, "read-your-writes"),
        (Self::MONOTONIC_READS, "monotonic-reads"),
        (Self::MONOTONIC_WRITES, "monotonic-writes"),
        (Self::WRITES_FOLLOW_READS, "writes-follow-reads"),
        (Self::CAUSAL, "causal"),
    ];

    /// Whether all of `other` is promised.
    pub const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// The names of all that is promised.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        Self::NAMED.into_iter().filter(move |(guarantee, _)| self.contains(*guarantee)).map(|(_, name)| name)
    }
}

impl BitOr for Guarantees {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl fmt::Display for Guarantees {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::CAUSAL => f.write_str("causal"),
            _ => f.write_str(&self.names().collect::<Vec<_>>().join(",")),
        }
    }
}

impl fmt::Debug for Guarantees {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Not a guarantee. Nothing was sent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is no guarantee: choose from {names}, with commas between several", names = Guarantees::NAMED.map(|it| it.1).join(", "))]
pub struct GuaranteesError(String);

impl FromStr for Guarantees {
    type Err = GuaranteesError;

    fn from_str(text: &str) -> Result<Self, GuaranteesError> {
        text.split(',').try_fold(Self(0), |all, word| {
            let named = Self::NAMED.into_iter().find(|(_, name)| name.eq_ignore_ascii_case(word.trim()));
            named.map(|(one, _)| all | one).ok_or_else(|| GuaranteesError(word.to_owned()))
        })
    }
}

impl From<Guarantees> for u8 {
    fn from(guarantees: Guarantees) -> Self {
        guarantees.0
    }
}

impl TryFrom<u8> for Guarantees {
    type Error = GuaranteesError;

    fn try_from(bits: u8) -> Result<Self, GuaranteesError> {
        match bits {
            1..=15 | 31 => Ok(Self(bits)),
            _ => Err(GuaranteesError(bits.to_string())),
        }
    }
}

/// A session, as a request carries it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireSessionToken {
    /// What it is promised.
    pub guarantees: Guarantees,
    /// What its last answer had; empty at first.
    pub sealed: Bytes,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guarantees_round_trip_through_text() {
        let all: Vec<Guarantees> = (0..=u8::MAX).filter_map(|bits| bits.try_into().ok()).collect();
        assert_eq!(all.len(), 16);
        assert!(all.iter().all(|guarantees| guarantees.to_string().parse() == Ok(*guarantees)
            && Guarantees::CAUSAL.contains(*guarantees)));
        for text in ["", "causal,", "strong"] {
            assert!(text.parse::<Guarantees>().unwrap_err().to_string().contains("monotonic-reads"));
        }
    }
}
