//! Formatting of bytes, counts and dots for terminals. Performs no I/O.

use std::borrow::Cow;
use std::fmt::Display;

use chinwag_client::wire::WireDot;
use chinwag_gateway::documents::format_dot;
use chinwag_text::terminal;

/// Formats bytes for a terminal. Plain text is unchanged; anything else is quoted and escaped, so that a
/// stored value can neither control the terminal nor be mistaken for a missing value.
pub(crate) fn readable(bytes: &[u8]) -> Cow<'_, str> {
    match std::str::from_utf8(bytes) {
        Ok(text) if is_plain(text) => Cow::Borrowed(text),
        Ok(text) => Cow::Owned(format!("{text:?}")),
        Err(_not_text) => Cow::Owned(format!("b\"{}\"", bytes.escape_ascii())),
    }
}

fn is_plain(text: &str) -> bool {
    let looks_quoted = text.starts_with('"') || text.starts_with("b\"");
    !text.is_empty() && text.trim() == text && !looks_quoted && !text.chars().any(terminal::is_control)
}

/// Formats a count with a noun whose plural ends in "s": `1 key`, `2 keys`.
pub(crate) fn counted(count: impl Display, noun: &str) -> String {
    match count.to_string().as_str() {
        "1" => format!("1 {noun}"),
        count => format!("{count} {noun}s"),
    }
}

/// Formats a dot, which identifies a version on every replica, as `actor:seq`.
pub(crate) fn dot(dot: WireDot) -> String {
    format_dot(dot).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_text_is_not_quoted() {
        for text in ["tea", "two words", "Grüße", r#"{"a": 1}"#, "it's", r"c:\temp", "0"] {
            assert_eq!(readable(text.as_bytes()), text);
        }
    }

    #[test]
    fn ambiguous_or_unsafe_bytes_are_quoted() {
        for (bytes, shown) in [
            (&b""[..], r#""""#),
            (b" tea", r#"" tea""#),
            (b"two\nlines", r#""two\nlines""#),
            (b"\x1b[2J", r#""\u{1b}[2J""#),
            ("a\u{202e}b".as_bytes(), r#""a\u{202e}b""#),
            (b"\"tea\"", r#""\"tea\"""#),
            (b"b\"x\"", r#""b\"x\"""#),
            (b"\xff\x00a", r#"b"\xff\x00a""#),
        ] {
            assert_eq!(readable(bytes), shown);
        }
    }

    #[test]
    fn dot_actor_is_zero_padded() {
        assert_eq!(dot((0xab, 7)), "00000000000000ab:7");
    }
}
