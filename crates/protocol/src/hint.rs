//! Hints: the remedies that accompany error messages.
//!
//! An error's text may end with a line that begins with `hint: `. The wire format therefore needs no field
//! for the hint, and a program that just prints the text, such as a 0.1.1 client, still shows the remedy.

/// The text between an error's description and its hint.
pub(crate) const SEPARATOR: &str = "\nhint: ";

/// Splits the text of an error into the description of what failed and the remedy, if there is one.
///
/// # Examples
/// ```
/// # use chinwag_protocol::split_hint;
/// assert_eq!(split_hint("disk full\nhint: free some space"), ("disk full", Some("free some space")));
/// assert_eq!(split_hint("disk full"), ("disk full", None));
/// ```
pub fn split_hint(text: &str) -> (&str, Option<&str>) {
    text.split_once(SEPARATOR).map_or((text, None), |(description, hint)| (description, Some(hint)))
}
