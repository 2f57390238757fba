//! Parsers for flag values that several commands share.

use std::num::NonZeroUsize;
use std::path::PathBuf;

use clap::builder::{PathBufValueParser, PossibleValuesParser, TypedValueParser};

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

/// Returns a parser for the path of a report. An existing file must have `extension`, so that a misplaced argument
/// cannot overwrite an input file.
pub(crate) fn report_path(extension: &'static str) -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(move |path| {
        let has_contents = path.metadata().is_ok_and(|file| file.is_file() && file.len() > 0);
        if has_contents && path.extension().is_none_or(|found| found != extension) {
            return Err(format!(
                "the file exists, and can be overwritten only if its name ends in .{extension}"
            ));
        }
        Ok(path)
    })
}
