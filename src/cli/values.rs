//! Parsers for flag values that several commands share.

use std::num::NonZeroUsize;

use clap::builder::{PossibleValuesParser, TypedValueParser};

/// Parses a count of at least 1.
pub(crate) fn positive_count(text: &str) -> Result<NonZeroUsize, &'static str> {
    text.parse().ok().ok_or("expected a whole number of at least 1")
}

/// Parses a number from 0 to 1.
pub(crate) fn fraction(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|number| (0.0..=1.0).contains(number)).ok_or("expected a number from 0 to 1")
}

/// Returns the parser of a flag that takes the `name` of one of `values`.
pub(crate) fn one_of<T: Copy + Send + Sync + 'static, const COUNT: usize>(
    values: [T; COUNT],
    name: fn(T) -> &'static str,
) -> impl TypedValueParser<Value = T> {
    PossibleValuesParser::new(values.map(name))
        .try_map(move |text| values.into_iter().find(|&value| name(value) == text).ok_or("unknown value"))
}
