//! Session guarantees, and the token that carries a session from one request to the next. Only nodes can read
//! the token's sealed state.
//!
//! See Terry et al., "Session Guarantees for Weakly Consistent Replicated Data", 1994.

use std::fmt;
use std::ops::BitOr;
use std::str::FromStr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The maximum size of a token's sealed state, in bytes. A request that would exceed it is rejected.
pub const TOKEN_BYTES_MAX: usize = 16 << 10;

/// A set of session guarantees: any of the four of Terry et al. (1994), combined with `|`, or causal
/// consistency.
///
/// The text format is a comma-separated list of names, such as `read-your-writes,monotonic-reads`. The parser
/// also accepts underscores, as in the names of consistency levels.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "u8", into = "u8")]
pub struct Guarantees(u8);

impl Guarantees {
    /// A read returns the session's acknowledged writes, or versions that supersede them.
    pub const READ_YOUR_WRITES: Self = Self(1);
    /// A read returns the versions that the session has read before, or versions that supersede them.
    pub const MONOTONIC_READS: Self = Self(2);
    /// A reader that sees one of the session's writes also sees the session's earlier writes. Both writer and
    /// reader must request this guarantee.
    pub const MONOTONIC_WRITES: Self = Self(4);
    /// A reader that sees one of the session's writes also sees the versions that the session had read
    /// before. Both writer and reader must request this guarantee.
    pub const WRITES_FOLLOW_READS: Self = Self(8);
    /// All four guarantees, with transitive dependencies: the session's writes also depend on the
    /// dependencies of the versions that it has read.
    pub const CAUSAL: Self = Self(31);

    const NAMED: [(Self, &str); 5] = [
        (Self::READ_YOUR_WRITES, "read-your-writes"),
        (Self::MONOTONIC_READS, "monotonic-reads"),
        (Self::MONOTONIC_WRITES, "monotonic-writes"),
        (Self::WRITES_FOLLOW_READS, "writes-follow-reads"),
        (Self::CAUSAL, "causal"),
    ];

    /// Returns true if this set includes all guarantees of `other`.
    pub const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// Returns the names of all guarantees in this set.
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

/// The input is not a valid session guarantee.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown session guarantee `{0}`: expected a comma-separated list of {names}", names = Guarantees::NAMED.map(|it| it.1).join(", "))]
pub struct GuaranteesError(String);

impl FromStr for Guarantees {
    type Err = GuaranteesError;

    fn from_str(text: &str) -> Result<Self, GuaranteesError> {
        text.split(',').try_fold(Self(0), |all, word| {
            let hyphenated = word.trim().replace('_', "-");
            let named = Self::NAMED.into_iter().find(|(_, name)| name.eq_ignore_ascii_case(&hyphenated));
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

/// A session token, as sent with a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireSessionToken {
    /// The guarantees that the session requests.
    pub guarantees: Guarantees,
    /// The sealed session state from the previous response. It is empty for the first request.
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
        assert_eq!("read_your_writes".parse(), Ok(Guarantees::READ_YOUR_WRITES));
        for text in ["", "causal,", "strong"] {
            assert!(text.parse::<Guarantees>().unwrap_err().to_string().contains("monotonic-reads"));
        }
    }
}
