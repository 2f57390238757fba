//! The glob patterns of `KEYS` and `SCAN`, which match arbitrary bytes.
//!
//! Matching runs on a node's request thread, so it must take linear time for every pattern. It uses the
//! Shift-And algorithm (Baeza-Yates and Gonnet, "A New Approach to Text Searching", 1992).

use super::error::{CommandError, CommandResult};

/// A set of states. In state `i`, the first `i` characters after the pattern's prefix have been matched.
type States = u128;

#[derive(Debug)]
pub(super) struct Glob {
    /// The literal bytes before the first wildcard.
    prefix: Vec<u8>,
    /// For each byte, the states from which that byte leads to the next state.
    transitions: Box<[States; 256]>,
    /// The states at a `*`, which every byte preserves.
    loops: States,
    accepting: States,
}

impl Glob {
    /// The memory that a pattern occupies in addition to its prefix.
    pub(super) const TABLE_BYTES: usize = size_of::<[States; 256]>();

    /// Returns the pattern `*`.
    pub(super) fn any() -> Self {
        Self { prefix: Vec::new(), transitions: Box::new([0; 256]), loops: 1, accepting: 1 }
    }

    pub(super) fn new(mut pattern: &[u8]) -> CommandResult<Self> {
        let mut glob = Self { loops: 0, ..Self::any() };
        loop {
            pattern = match pattern {
                [] => return Ok(glob),
                [b'*', rest @ ..] => {
                    glob.loops |= glob.accepting;
                    rest
                }
                [b'?', rest @ ..] => {
                    glob.push(|_| true)?;
                    rest
                }
                [b'[', class @ ..] => {
                    let negated = class.strip_prefix(b"^");
                    let (members, rest) = split_class(negated.unwrap_or(class));
                    glob.push(|byte| members[usize::from(byte)] != negated.is_some())?;
                    rest
                }
                [b'\\', literal, rest @ ..] | [literal, rest @ ..] => {
                    if glob.loops == 0 && glob.accepting == 1 {
                        glob.prefix.push(*literal);
                    } else {
                        glob.push(|byte| byte == *literal)?;
                    }
                    rest
                }
            };
        }
    }

    /// Appends a position that matches one byte.
    fn push(&mut self, accepts: impl Fn(u8) -> bool) -> CommandResult<()> {
        for byte in (0..=u8::MAX).filter(|&byte| accepts(byte)) {
            self.transitions[usize::from(byte)] |= self.accepting;
        }
        self.accepting = self.accepting.checked_mul(2).ok_or_else(|| {
            let limit = States::BITS - 1;
            CommandError::refused(format!(
                "the pattern has more than {limit} characters after its literal prefix"
            ))
        })?;
        Ok(())
    }

    /// Returns the bytes with which every match begins.
    pub(super) fn prefix(&self) -> &[u8] {
        &self.prefix
    }

    pub(super) fn matches(&self, text: &[u8]) -> bool {
        let step = |states: States, &byte: &u8| {
            ((states & self.transitions[usize::from(byte)]) << 1) | (states & self.loops)
        };
        text.strip_prefix(self.prefix()).is_some_and(|rest| rest.iter().fold(1, step) & self.accepting != 0)
    }
}

/// Parses a character class after its `[`. Returns the class's members and the rest of the pattern.
fn split_class(mut pattern: &[u8]) -> ([bool; 256], &[u8]) {
    let mut members = [false; 256];
    loop {
        let (first, last, rest) = match pattern {
            rest @ [] | [b']', rest @ ..] => return (members, rest),
            [b'\\', byte, rest @ ..] => (byte, byte, rest),
            [first, b'-', last, rest @ ..] => (first.min(last), first.max(last), rest),
            [byte, rest @ ..] => (byte, byte, rest),
        };
        members[usize::from(*first)..=usize::from(*last)].fill(true);
        pattern = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_and_have_a_prefix() {
        for (pattern, prefix, matching, other) in [
            ("cart", "cart", "cart", "carts"),
            ("cart:*", "cart:", "cart:", "cart"),
            ("*a*b", "", "xabab", "aba"),
            ("a?c", "a", "abc", "ac"),
            ("[c-ax]1", "", "b1", "d1"),
            ("a[^b\\]]", "a", "ac", "a]"),
            ("a\\**", "a*", "a*b", "ab"),
            (&"?".repeat(127), "", &"a".repeat(127), &"a".repeat(128)),
        ] {
            let glob = Glob::new(pattern.as_bytes()).unwrap();
            assert_eq!(glob.prefix(), prefix.as_bytes());
            assert!(glob.matches(matching.as_bytes()) && !glob.matches(other.as_bytes()), "{pattern}");
        }
        assert!(Glob::new(&[b'?'; 128]).is_err());
    }
}
