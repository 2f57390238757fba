//! Parsers for flag values that several commands share.

use std::num::NonZeroUsize;
use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser};

/// Parses a count of at least 1.
pub(crate) fn positive_count(text: &str) -> Result<NonZeroUsize, &'static str> {
    text.parse().ok().ok_or("expected a whole number of at least 1")
}

/// Parses a number from 0 to 1.
pub(crate) fn fraction(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|number| (0.0..=1.0).contains(number)).ok_or("expected a number from 0 to 1")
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
