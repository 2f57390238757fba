//! Clock skew: the offset of a node's wall clock from true time. The supervisor of the node applies the
//! offset.

use crate::duration::human;
use humantime_serde::re::humantime::{DurationError, parse_duration};
use serde::de::Visitor;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::ops::Add;
use std::time::Duration;

/// A wall clock's signed offset from true time, at most 292 years. Written in TOML as `"2s"` or `"-300ms"`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClockOffset(i64);

impl ClockOffset {
    /// The offset of an accurate clock.
    pub const NONE: Self = Self(0);

    /// Creates an offset from nanoseconds: positive is ahead of true time, negative is behind.
    #[must_use]
    pub const fn from_nanos(nanos: i64) -> Self {
        Self(nanos)
    }

    /// Returns the offset in nanoseconds: positive is ahead of true time, negative is behind.
    #[must_use]
    pub const fn as_nanos(self) -> i64 {
        self.0
    }

    /// Returns the reading of a clock with this offset at `true_time`, saturating at zero. Both times are
    /// measured from the Unix epoch.
    #[must_use]
    pub fn applied_to(self, true_time: Duration) -> Duration {
        let amount = Duration::from_nanos(self.0.unsigned_abs());
        if self.0 < 0 { true_time.saturating_sub(amount) } else { true_time.saturating_add(amount) }
    }
}

/// Saturating addition.
impl Add for ClockOffset {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self(self.0.saturating_add(other.0))
    }
}

impl fmt::Display for ClockOffset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.0 < 0 { "-" } else { "" };
        write!(f, "{sign}{}", human(Duration::from_nanos(self.0.unsigned_abs())))
    }
}

impl Serialize for ClockOffset {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for ClockOffset {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct OffsetVisitor;
        impl Visitor<'_> for OffsetVisitor {
            type Value = ClockOffset;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a clock offset, such as \"2s\" or \"-300ms\"")
            }

            fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<ClockOffset, E> {
                parse_offset_ns(text).map(ClockOffset).map_err(E::custom)
            }
        }
        deserializer.deserialize_str(OffsetVisitor)
    }
}

/// The text is not a valid clock offset.
#[derive(Debug, thiserror::Error)]
enum ParseOffsetError {
    #[error("invalid clock offset {text:?} ({source}): expected a value such as \"2s\" or \"-300ms\"")]
    Malformed { text: String, source: DurationError },
    #[error("clock offset {0:?} exceeds the limit of 292 years")]
    TooLarge(String),
}

fn parse_offset_ns(text: &str) -> Result<i64, ParseOffsetError> {
    let (behind, amount) = match text.strip_prefix('-') {
        Some(amount) => (true, amount),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    let amount = parse_duration(amount)
        .map_err(|source| ParseOffsetError::Malformed { text: text.to_owned(), source })?;
    let nanos =
        i64::try_from(amount.as_nanos()).map_err(|_too_large| ParseOffsetError::TooLarge(text.to_owned()))?;
    Ok(if behind { -nanos } else { nanos })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: i64 = 1_000_000;

    fn parse(text: &str) -> Result<ClockOffset, String> {
        serde_json::from_value(serde_json::json!(text)).map_err(|error| error.to_string())
    }

    #[test]
    fn offsets_are_read_and_written_with_their_sign() {
        for (text, nanos) in [("2s", 2000 * MS), ("-300ms", -300 * MS), ("0s", 0), ("-1m 2s", -62_000 * MS)] {
            let offset = parse(text).unwrap();
            assert_eq!(offset.as_nanos(), nanos);
            assert_eq!(offset.to_string(), text);
        }
        assert_eq!(parse("+2s"), parse("2s"));
    }

    #[test]
    fn invalid_offsets_are_rejected_with_a_hint() {
        for text in ["soon", "", "-", "--2s"] {
            let error = parse(text).unwrap_err();
            assert!(error.contains("expected a value such as \"2s\" or \"-300ms\""), "{text:?}: {error}");
        }
        assert!(parse("300years").unwrap_err().contains("limit of 292 years"));
    }

    #[test]
    fn skewed_time_saturates_at_the_unix_epoch() {
        let at = |nanos| ClockOffset::from_nanos(nanos).applied_to(Duration::from_secs(1));
        assert_eq!(at(-300 * MS), Duration::from_millis(700));
        assert_eq!(at(300 * MS), Duration::from_millis(1300));
        assert_eq!(at(i64::MIN), Duration::ZERO);
    }

    #[test]
    fn offset_addition_saturates() {
        let sum = |a, b| (ClockOffset(a) + ClockOffset(b)).as_nanos();
        assert_eq!(sum(5, -7), -2);
        assert_eq!(sum(i64::MAX, 1), i64::MAX);
    }
}
