//! Escaping of the characters that control a terminal.
//!
//! The escapes are those of JSON, such as `\u001b`. An escaped JSON document therefore keeps its value, and escaping a
//! text twice changes nothing.

use std::borrow::Cow;

/// Returns true for the control characters (C0, DEL and C1), the bidirectional formatting characters (Unicode
/// Standard Annex #9), and the line and paragraph separators.
#[must_use]
pub fn is_control(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes all control characters, so that a name or a value stays within its line or its cell.
#[must_use]
pub fn inline(text: &str) -> Cow<'_, str> {
    escape(text, is_control)
}

/// Escapes the control characters of a finished text, except its line feeds and tabs.
#[must_use]
pub fn block(text: &str) -> Cow<'_, str> {
    escape(text, |character| is_control(character) && !matches!(character, '\n' | '\t'))
}

/// Escapes an error or a log message as [`block`] does. The lines after the first are indented, so that none can pass
/// for another message.
#[must_use]
pub fn message(text: &str) -> String {
    let text = block(text);
    let is_indented = text.lines().skip(1).all(|line| line.starts_with(' '));
    if is_indented { text.into_owned() } else { text.replace('\n', "\n  ") }
}

fn escape(text: &str, needs_escape: impl Fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(&needs_escape) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            _ if !needs_escape(character) => escaped.push(character),
            '\n' | '\r' | '\t' => escaped.extend(character.escape_default()),
            _ => escaped.push_str(&format!("\\u{:04x}", u32::from(character))),
        }
    }
    Cow::Owned(escaped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped_and_other_text_is_kept() {
        let text = "größe\\ \x1b[2J\r\x7f\u{9b}\u{202e}\ta\nb";
        assert_eq!(inline(text), r"größe\ \u001b[2J\r\u007f\u009b\u202e\ta\nb");
        assert_eq!(block(text), "größe\\ \\u001b[2J\\r\\u007f\\u009b\\u202e\ta\nb");
    }

    #[test]
    fn message_cannot_begin_another_message() {
        assert_eq!(message("no key a\nhint: b"), "no key a\n  hint: b");
        assert_eq!(message("two problems:\n  a\n  b"), "two problems:\n  a\n  b");
    }
}
