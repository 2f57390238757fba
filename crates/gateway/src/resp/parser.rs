//! The incremental parser of RESP commands: arrays of bulk strings, and inline commands.
//!
//! The parser checks each announced length against the limit, and allocates only for bytes that have arrived.

use std::mem;

use bytes::{Buf, Bytes, BytesMut};
use chinwag_protocol::typed::parse_integer;

/// The memory that a word occupies in addition to its bytes.
const WORD_OVERHEAD: usize = 32;
/// The longest line that announces a length: a marker, a 64-bit integer and CRLF.
const HEADER_BYTES_MAX: usize = 23;
const INLINE_BYTES_MAX: usize = 64 << 10;
/// The first byte of a TLS handshake.
const TLS_HANDSHAKE: u8 = 0x16;

/// The input is not a valid command. The connection must be closed, because the next command cannot be found.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum ProtocolError {
    #[error("invalid length of an array or bulk string")]
    InvalidLength,
    #[error("expected '$', got '{}'", .0.escape_ascii())]
    NotBulkString(u8),
    #[error("a bulk string is longer than its announced length")]
    MissingTerminator,
    #[error("the command exceeds the limit of {0} bytes")]
    TooLarge(usize),
    #[error("unbalanced quotes in an inline command")]
    UnbalancedQuotes,
    #[error("received an HTTP request on the port for the Redis protocol")]
    Http,
    #[error("received a TLS handshake on a port without TLS")]
    Tls,
}

/// The name and the arguments of a command.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct RawCommand {
    pub(super) words: Vec<Bytes>,
    /// The memory that the words occupy, in bytes.
    pub(super) size: usize,
}

impl RawCommand {
    /// Copies `word`, because a stored reference would keep the connection's whole buffer alive.
    fn push(&mut self, word: &[u8]) {
        self.size += word.len() + WORD_OVERHEAD;
        self.words.push(Bytes::copy_from_slice(word));
    }
}

#[derive(Debug, Default)]
pub(super) struct CommandParser {
    partial: RawCommand,
    /// The number of words that the current array still lacks.
    missing: usize,
    /// The number of bytes of the current line that are known to contain no line feed.
    searched: usize,
}

impl CommandParser {
    /// Removes the next command from `input`, or returns `None` if more input is needed. A command has at
    /// least one word, and a size of at most `limit` bytes.
    pub(super) fn parse(
        &mut self,
        input: &mut BytesMut,
        limit: usize,
    ) -> Result<Option<RawCommand>, ProtocolError> {
        while let Some(&marker) = input.first() {
            let consumed = match (self.missing, marker) {
                (0, b'*') => self.parse_array_header(input, limit)?,
                (0, TLS_HANDSHAKE) => return Err(ProtocolError::Tls),
                (0, _) => self.parse_inline(input, limit)?,
                (_, b'$') => self.parse_bulk_string(input, limit)?,
                (_, other) => return Err(ProtocolError::NotBulkString(other)),
            };
            let Some(consumed) = consumed else { break };
            input.advance(consumed);
            if self.missing == 0 && !self.partial.words.is_empty() {
                return Ok(Some(mem::take(&mut self.partial)));
            }
        }
        Ok(None)
    }

    /// Returns the memory that the words of an incomplete command occupy, in bytes.
    pub(super) fn buffered(&self) -> usize {
        self.partial.size
    }

    fn parse_array_header(&mut self, input: &[u8], limit: usize) -> Result<Option<usize>, ProtocolError> {
        let Some((count, consumed)) = parse_header(input)? else { return Ok(None) };
        if count > limit / WORD_OVERHEAD {
            return Err(ProtocolError::TooLarge(limit));
        }
        self.missing = count;
        Ok(Some(consumed))
    }

    fn parse_bulk_string(&mut self, input: &[u8], limit: usize) -> Result<Option<usize>, ProtocolError> {
        let Some((length, start)) = parse_header(input)? else { return Ok(None) };
        if length.saturating_add(self.partial.size + WORD_OVERHEAD) > limit {
            return Err(ProtocolError::TooLarge(limit));
        }
        let end = start + length + 2;
        let Some(terminated) = input.get(start..end) else { return Ok(None) };
        self.partial.push(terminated.strip_suffix(b"\r\n").ok_or(ProtocolError::MissingTerminator)?);
        self.missing -= 1;
        Ok(Some(end))
    }

    fn parse_inline(&mut self, input: &[u8], limit: usize) -> Result<Option<usize>, ProtocolError> {
        let limit = limit.min(INLINE_BYTES_MAX);
        let Some(end) = (self.searched..input.len().min(limit)).find(|&index| input[index] == b'\n') else {
            self.searched = input.len();
            return if input.len() < limit { Ok(None) } else { Err(ProtocolError::TooLarge(limit)) };
        };
        self.searched = 0;
        let mut line = input[..end].trim_ascii();
        while !line.is_empty() {
            let (word, rest) = split_word(line)?;
            self.partial.push(&word);
            if self.partial.size > limit {
                return Err(ProtocolError::TooLarge(limit));
            }
            line = rest.trim_ascii_start();
        }
        // A web page can make a browser send an HTTP request to a loopback port. The lines of the request's
        // body must not run as commands.
        let is_http =
            |name: &Bytes| name.eq_ignore_ascii_case(b"POST") || name.eq_ignore_ascii_case(b"Host:");
        if self.partial.words.first().is_some_and(is_http) {
            return Err(ProtocolError::Http);
        }
        Ok(Some(end + 1))
    }
}

/// Parses a line such as `$5\r\n`. Returns the number and the length of the line.
fn parse_header(input: &[u8]) -> Result<Option<(usize, usize)>, ProtocolError> {
    let Some(end) = input.iter().take(HEADER_BYTES_MAX).position(|&byte| byte == b'\n') else {
        return if input.len() < HEADER_BYTES_MAX { Ok(None) } else { Err(ProtocolError::InvalidLength) };
    };
    let number = input[1..end].strip_suffix(b"\r").and_then(parse_integer);
    let length = number.and_then(|number| number.try_into().ok()).ok_or(ProtocolError::InvalidLength)?;
    Ok(Some((length, end + 1)))
}

/// Splits the first word from an inline command, and resolves the word's quotes and escapes.
fn split_word(mut line: &[u8]) -> Result<(Vec<u8>, &[u8]), ProtocolError> {
    let mut word = Vec::new();
    let mut quote = None;
    let is_word_end = |rest: &[u8]| rest.first().is_none_or(u8::is_ascii_whitespace);
    loop {
        let (byte, rest) = match (quote, line) {
            (None, _) if is_word_end(line) => return Ok((word, line)),
            (_, []) => return Err(ProtocolError::UnbalancedQuotes),
            (None, [opening @ (b'"' | b'\''), rest @ ..]) => {
                quote = Some(*opening);
                (None, rest)
            }
            (Some(opening), [closing, rest @ ..]) if opening == *closing => {
                return is_word_end(rest).then_some((word, rest)).ok_or(ProtocolError::UnbalancedQuotes);
            }
            (Some(b'"'), [b'\\', b'x', high, low, rest @ ..]) if hex_byte(*high, *low).is_some() => {
                (hex_byte(*high, *low), rest)
            }
            (Some(b'"'), [b'\\', escaped, rest @ ..]) => (Some(unescape(*escaped)), rest),
            (Some(b'\''), [b'\\', byte @ b'\'', rest @ ..]) | (_, [byte, rest @ ..]) => (Some(*byte), rest),
        };
        word.extend(byte);
        line = rest;
    }
}

fn hex_byte(high: u8, low: u8) -> Option<u8> {
    (char::from(high).to_digit(16)? * 16 + char::from(low).to_digit(16)?).try_into().ok()
}

fn unescape(byte: u8) -> u8 {
    match byte {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'a' => 0x07,
        b'b' => 0x08,
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::{Index, select};

    use super::*;
    use crate::resp::reply::{Reply, RespVersion};

    const LIMIT: usize = 300;

    /// Parses `bytes` in chunks, and checks that the parser's memory stays within the limit.
    fn parse_all(bytes: &[u8], chunk_size: usize) -> (Vec<Vec<Bytes>>, Option<ProtocolError>) {
        let mut parser = CommandParser::default();
        let mut input = BytesMut::new();
        let mut commands = Vec::new();
        for chunk in bytes.chunks(chunk_size) {
            input.extend_from_slice(chunk);
            while let Some(parsed) = parser.parse(&mut input, LIMIT).transpose() {
                let Ok(command) = parsed else { return (commands, parsed.err()) };
                assert!(!command.words.is_empty() && command.size <= LIMIT);
                commands.push(command.words);
            }
            assert!(input.len() + parser.buffered() <= LIMIT + HEADER_BYTES_MAX);
        }
        (commands, None)
    }

    fn commands() -> impl Strategy<Value = Vec<Vec<Bytes>>> {
        vec(vec(vec(any::<u8>(), 0..20).prop_map(Bytes::from), 1..5), 1..4)
    }

    fn encode(commands: &[Vec<Bytes>]) -> Vec<u8> {
        let mut bytes = BytesMut::new();
        commands.iter().for_each(|words| Reply::array(words.clone()).encode(RespVersion::Two, &mut bytes));
        bytes.into()
    }

    fn fragment() -> impl Strategy<Value = Vec<u8>> {
        let syntax = &["*", "$", "\r\n", "\n", "-", "0", "1", "299", " ", "\"", "'", "\\", "\\x", "*1\r\n"];
        prop_oneof![
            8 => select(syntax).prop_map(Vec::from),
            1 => any::<u64>().prop_map(|number| number.to_string().into()),
            1 => vec(any::<u8>(), 0..200),
        ]
    }

    proptest! {
        #[test]
        fn valid_commands_survive_any_chunking(commands in commands(), chunk_size in 1..80_usize) {
            prop_assert_eq!(parse_all(&encode(&commands), chunk_size), (commands, None));
        }

        #[test]
        fn fuzz_with_fragments(fragments in vec(fragment(), 0..40), chunk_size in 1..20_usize) {
            let bytes = fragments.concat();
            prop_assert_eq!(parse_all(&bytes, chunk_size), parse_all(&bytes, usize::MAX));
        }

        #[test]
        fn fuzz_with_mutations(commands in commands(), edits in vec((any::<Index>(), fragment()), 1..4)) {
            let mut bytes = encode(&commands);
            for (position, fragment) in edits {
                let position = position.index(bytes.len());
                bytes.splice(position..=position, fragment);
            }
            prop_assert_eq!(parse_all(&bytes, 1), parse_all(&bytes, usize::MAX));
        }
    }

    #[test]
    fn inline_commands_have_quotes_and_escapes() {
        let (commands, error) =
            parse_all(b"\r\n*0\r\n set  \"a \\x41\\n\\\"\" 'it\\'s\\n' \"\"\r\nPING\n", 1);
        assert_eq!(commands, [vec!["set", "a A\n\"", "it's\\n", ""], vec!["PING"]]);
        assert_eq!(error, None);
    }

    #[test]
    fn invalid_input_is_rejected_before_its_payload() {
        for (input, expected) in [
            ("*10\r\n", ProtocolError::TooLarge(LIMIT)),
            ("*1\r\n$300\r\n", ProtocolError::TooLarge(LIMIT)),
            (&"a".repeat(LIMIT), ProtocolError::TooLarge(LIMIT)),
            ("*1\r\n$-1\r\n", ProtocolError::InvalidLength),
            ("*1\r\n*1\r\n", ProtocolError::NotBulkString(b'*')),
            ("*1\r\n$1\r\nab\r\n", ProtocolError::MissingTerminator),
            ("GET \"a\n", ProtocolError::UnbalancedQuotes),
            ("GET 'a'b\n", ProtocolError::UnbalancedQuotes),
            ("POST / HTTP/1.1\r\n", ProtocolError::Http),
            ("host: localhost\r\n", ProtocolError::Http),
            ("\x16\x03", ProtocolError::Tls),
        ] {
            assert_eq!(parse_all(input.as_bytes(), 1), (vec![], Some(expected)), "{input:?}");
        }
    }
}
