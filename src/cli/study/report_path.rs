//! The parser of the flags that name a report file.

use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser};

/// Returns a parser for the path of a report. An existing file must have `extension`, so that a misplaced argument
/// cannot overwrite an input file.
pub(super) fn report_path(extension: &'static str) -> impl TypedValueParser<Value = PathBuf> {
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
