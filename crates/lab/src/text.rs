//! Formatting helpers for the lab's output.

use std::fmt::Display;
use std::time::Duration;

use chinwag_client::typed::TypedValue;
pub(crate) use chinwag_history::text::counted;
use chinwag_node::storage::Content;
use chinwag_text::terminal;
use comfy_table::Table;
use comfy_table::presets::NOTHING;

/// The width to which prose is wrapped, in columns.
const PROSE_WIDTH: usize = 80;

pub(crate) const NANOS_PER_MILLI: u64 = 1_000_000;

/// Returns `word` as it is written in a command: in double quotes if it has spaces or special characters. A line
/// feed, which only other clients can write, is shown as `\n`.
pub fn quote(word: &str) -> String {
    if !word.is_empty() && word.chars().all(|c| c.is_alphanumeric() || "-_.,:/+@%!?{}".contains(c)) {
        return word.to_owned();
    }
    format!("\"{}\"", word.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"))
}

/// Wraps `prose` to 80 columns, and begins each line with `indent`. The result ends with a newline.
pub fn wrap(prose: &str, indent: &str) -> String {
    let options = textwrap::Options::new(PROSE_WIDTH)
        .word_splitter(textwrap::WordSplitter::NoHyphenation)
        .initial_indent(indent)
        .subsequent_indent(indent);
    textwrap::fill(prose, options) + "\n"
}

pub(crate) fn utf8(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

pub(crate) fn join(items: impl IntoIterator<Item: Display>, separator: &str) -> String {
    Vec::from_iter(items.into_iter().map(|item| item.to_string())).join(separator)
}

/// Returns `text`, or `placeholder` if `text` is empty.
pub(crate) fn or_else(text: String, placeholder: &str) -> String {
    if text.is_empty() { placeholder.to_owned() } else { text }
}

/// Describes the values of a key, as a get prints them.
pub(crate) fn key_values(key: &str, values: &[String]) -> String {
    let key = quote(key);
    match values {
        [] => format!("{key} has no value"),
        [value] => format!("{key} = {}", quote(value)),
        _ => {
            format!("{key} = {} ({} siblings)", join(values.iter().map(|it| quote(it)), " | "), values.len())
        }
    }
}

/// Returns the value of a stored version at `now_ms`, or describes one element of a typed value.
pub(crate) fn stored_value(content: &Content, now_ms: u64) -> Option<String> {
    match content {
        Content::Typed(element) => Some(element.to_string()),
        _ => content.value_at(now_ms).map(|value| utf8(value)),
    }
}

/// Formats a typed value as one word: `3`, `{kettle,teapot}` or `{milk:1,tea:3}`.
pub(crate) fn typed_value(value: &TypedValue) -> String {
    let elements = match value {
        TypedValue::String(string) => return utf8(string),
        TypedValue::Set(members) => join(members.iter().map(|member| utf8(member)), ","),
        TypedValue::Hash(fields) => {
            join(fields.iter().map(|(name, value)| format!("{}:{}", utf8(name), utf8(value))), ",")
        }
    };
    format!("{{{elements}}}")
}

/// Aligns `rows` in columns. The result does not end with a newline.
pub(crate) fn table(rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let mut table = Table::new();
    table.load_style(NOTHING);
    for row in rows {
        table.add_row(row.iter().map(|cell| terminal::inline(cell)));
    }
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    table.trim_fmt()
}

pub(crate) fn row<const N: usize>(cells: [&str; N]) -> Vec<String> {
    cells.map(str::to_owned).into()
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Formats milliseconds as seconds, such as `1.020s`.
pub(crate) fn seconds(ms: u64) -> String {
    format!("{}.{:03}s", ms / 1000, ms % 1000)
}

/// Escapes text for XML content or attributes, and replaces the control characters that XML forbids.
pub(crate) fn escape_xml(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
        .replace(|c: char| c.is_control() && c != '\n', "\u{fffd}")
}
