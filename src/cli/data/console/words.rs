//! The console's tokenizer: splits a line into words. Performs no I/O.
//!
//! A word is bare or quoted. `'...'` is literal. `"..."` and `b"..."` accept the escapes that the console
//! prints, so that any quoted output can be typed back in.

use std::borrow::Cow;
use std::iter::Peekable;
use std::str::Chars;

use crate::cli::output::text::readable;

/// One word of a line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Word {
    /// The word's bytes, with quotes removed and escapes decoded.
    pub(super) bytes: Vec<u8>,
    /// Whether the word was quoted. A quoted word is never interpreted as an option or a number.
    pub(super) quoted: bool,
}

impl Word {
    /// Returns the word's text, or `None` if it was quoted.
    pub(super) fn bare(&self) -> Option<&str> {
        if self.quoted { None } else { std::str::from_utf8(&self.bytes).ok() }
    }
}

/// The line cannot be split into words. Nothing was executed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum WordError {
    /// A quote is not closed.
    #[error("missing closing quote {0}")]
    UnclosedQuote(char),
    /// A closing quote is not followed by whitespace.
    #[error("expected a space after the closing quote {0}")]
    TextAfterQuote(char),
    /// An escape sequence is unknown or malformed.
    #[error(r#"unknown escape \{0}; the valid escapes are \n \r \t \0 \\ \" \' \xff \u{{1f375}}"#)]
    InvalidEscape(String),
}

/// Returns a word that [`split`] reads as `bytes`, and that no command takes for an option.
pub(super) fn quote(bytes: &[u8]) -> String {
    match readable(bytes) {
        Cow::Borrowed(text) if text.starts_with(['\'', '-']) || text.contains(char::is_whitespace) => {
            format!("{text:?}")
        }
        word => word.into_owned(),
    }
}

/// Splits `line` into words.
pub(super) fn split(line: &str) -> Result<Vec<Word>, WordError> {
    let mut words = Vec::new();
    let mut rest = line.trim_start();
    while !rest.is_empty() {
        let (word, remainder) = next_word(rest)?;
        words.push(word);
        rest = remainder.trim_start();
    }
    Ok(words)
}

/// Returns the first word of `text`, which must start with a word, and the remaining text.
fn next_word(text: &str) -> Result<(Word, &str), WordError> {
    let quoted = |bytes| Word { bytes, quoted: true };
    if let Some(inner) = text.strip_prefix('\'') {
        let (content, remainder) = inner.split_once('\'').ok_or(WordError::UnclosedQuote('\''))?;
        return Ok((quoted(content.as_bytes().to_vec()), require_separator(remainder, '\'')?));
    }
    if let Some(inner) = text.strip_prefix('"').or_else(|| text.strip_prefix("b\"")) {
        let (content, remainder) = parse_double_quoted(inner)?;
        return Ok((quoted(content), require_separator(remainder, '"')?));
    }
    let end = text.find(char::is_whitespace).unwrap_or(text.len());
    let (bare, remainder) = text.split_at(end);
    Ok((Word { bytes: bare.as_bytes().to_vec(), quoted: false }, remainder))
}

fn require_separator(remainder: &str, quote: char) -> Result<&str, WordError> {
    if remainder.is_empty() || remainder.starts_with(char::is_whitespace) {
        Ok(remainder)
    } else {
        Err(WordError::TextAfterQuote(quote))
    }
}

/// Decodes a double-quoted word up to its closing quote. Returns its bytes and the remaining text.
fn parse_double_quoted(inner: &str) -> Result<(Vec<u8>, &str), WordError> {
    let mut bytes = Vec::new();
    let mut chars = inner.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            '"' => {
                let remainder: usize = chars.map(char::len_utf8).sum();
                return Ok((bytes, &inner[inner.len() - remainder..]));
            }
            '\\' => parse_escape(&mut chars, &mut bytes)?,
            c => bytes.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    Err(WordError::UnclosedQuote('"'))
}

/// Decodes the escape sequence after a backslash and appends it to `bytes`.
fn parse_escape(chars: &mut Peekable<Chars<'_>>, bytes: &mut Vec<u8>) -> Result<(), WordError> {
    match chars.next() {
        Some('n') => bytes.push(b'\n'),
        Some('r') => bytes.push(b'\r'),
        Some('t') => bytes.push(b'\t'),
        Some('0') => bytes.push(0),
        Some(c @ ('\\' | '"' | '\'')) => bytes.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes()),
        Some('x') => {
            let digits: String = chars.by_ref().take(2).collect();
            let is_hex = digits.len() == 2 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
            let byte = u8::from_str_radix(&digits, 16).ok().filter(|_| is_hex);
            bytes.push(byte.ok_or_else(|| WordError::InvalidEscape(format!("x{digits}")))?);
        }
        Some('u') if chars.next_if_eq(&'{').is_some() => {
            let digits: String = chars.by_ref().take_while(|&c| c != '}').collect();
            let c = u32::from_str_radix(&digits, 16).ok().and_then(char::from_u32);
            let c = c.ok_or_else(|| WordError::InvalidEscape(format!("u{{{digits}}}")))?;
            bytes.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes());
        }
        Some(other) => return Err(WordError::InvalidEscape(other.to_string())),
        None => return Err(WordError::UnclosedQuote('"')),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, proptest};

    use super::*;
    use crate::cli::output::text::readable;

    fn bare(text: &str) -> Word {
        Word { bytes: text.as_bytes().to_vec(), quoted: false }
    }

    fn quoted(bytes: &[u8]) -> Word {
        Word { bytes: bytes.to_vec(), quoted: true }
    }

    #[test]
    fn quoted_key_is_read_back_as_one_word() {
        for key in [&b"cart"[..], b"'shop'", b"cart old", b"\"", b"b\"", b"--raw", b"\xff", b""] {
            assert_eq!(Vec::from_iter(split(&quote(key)).unwrap().into_iter().map(|word| word.bytes)), [key]);
        }
    }

    #[test]
    fn words_are_bare_or_quoted() {
        assert_eq!(split("  put  cart\t'2 x tea' "), Ok(vec![bare("put"), bare("cart"), quoted(b"2 x tea")]));
        assert_eq!(split(r#"a it's "" '"'"#), Ok(vec![bare("a"), bare("it's"), quoted(b""), quoted(b"\"")]));
        assert_eq!(split(r#""\n\t\x1b\u{1f375}\"\\" b"\xff""#).map(|it| it.len()), Ok(2));
        assert_eq!(split(r#"b"\xff\0""#), Ok(vec![quoted(b"\xff\0")]));
        assert_eq!(split(" "), Ok(vec![]));
    }

    #[test]
    fn broken_quotes_and_escapes_are_rejected() {
        for (line, error) in [
            ("put 'a", WordError::UnclosedQuote('\'')),
            (r#"put "a\"#, WordError::UnclosedQuote('"')),
            (r#"put "a"b"#, WordError::TextAfterQuote('"')),
            (r#""\q""#, WordError::InvalidEscape("q".to_owned())),
            (r#""\x+f""#, WordError::InvalidEscape("x+f".to_owned())),
            (r#""\u{d800}""#, WordError::InvalidEscape("u{d800}".to_owned())),
        ] {
            assert_eq!(split(line), Err(error), "{line}");
        }
    }

    proptest! {
        #[test]
        fn quoted_output_round_trips(bytes: Vec<u8>, text: String) {
            for bytes in [bytes, text.into_bytes()] {
                let shown = readable(&bytes);
                if shown.starts_with('"') || shown.starts_with("b\"") {
                    assert_eq!(split(&shown), Ok(vec![quoted(&bytes)]));
                }
            }
        }

        #[test]
        fn any_line_is_words_or_an_error(line in any::<String>()) {
            split(&line).ok();
        }
    }
}
