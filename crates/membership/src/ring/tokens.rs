//! Tokens: a member's positions on the ring, either derived from its name or listed by an operator.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::position::Position;
use crate::identity::{Name, md5_u128};

/// The maximum number of tokens per member. Tokens are sent with the member's record, and building a ring
/// sorts all of them.
pub const TOKENS_MAX: usize = 1_024;

/// A member's positions on the ring. The default is 64 derived tokens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Tokens {
    /// Token `i` is `MD5("<name>#<i>")`, for each `i` below `count`. More tokens make ownership more even.
    Derived {
        /// The number of tokens, 1 to [`TOKENS_MAX`].
        count: u16,
    },
    /// An explicit list of positions.
    Explicit(Vec<Position>),
}

/// The number of tokens is not within 1 to [`TOKENS_MAX`].
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("invalid token count {0}: expected 1 to {TOKENS_MAX}")]
pub struct TokensError(usize);

impl Tokens {
    /// Checks the number of tokens.
    ///
    /// # Errors
    ///
    /// Returns an error if there are no tokens, or more than [`TOKENS_MAX`].
    pub fn validate(&self) -> Result<(), TokensError> {
        let count = match self {
            Self::Derived { count } => usize::from(*count),
            Self::Explicit(positions) => positions.len(),
        };
        if (1..=TOKENS_MAX).contains(&count) { Ok(()) } else { Err(TokensError(count)) }
    }

    /// Returns the token positions for the member called `name`.
    #[must_use]
    pub fn positions(&self, name: &Name) -> Vec<Position> {
        match self {
            Self::Derived { count } => {
                (0..*count).map(|i| Position(md5_u128(format!("{name}#{i}").as_bytes()))).collect()
            }
            Self::Explicit(positions) => positions.clone(),
        }
    }
}

impl Default for Tokens {
    fn default() -> Self {
        Self::Derived { count: 64 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn derived_tokens_are_the_md5_of_name_and_number() {
        let name = Name::new("a").unwrap();
        let positions = Tokens::Derived { count: 2 }.positions(&name);
        assert_eq!(positions, [Position(md5_u128(b"a#0")), Position(md5_u128(b"a#1"))]);
        assert_eq!(Tokens::default().positions(&name).len(), 64);
    }

    #[test]
    fn invalid_token_counts_are_rejected() {
        assert!(Tokens::Derived { count: 0 }.validate().is_err());
        assert!(Tokens::Explicit(vec![Position(0); TOKENS_MAX]).validate().is_ok());
        assert!(Tokens::Explicit(vec![Position(0); TOKENS_MAX + 1]).validate().is_err());
    }
}
