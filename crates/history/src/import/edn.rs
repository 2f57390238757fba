//! A parser for the subset of EDN that histories use. Values are equal exactly when they are equal in
//! Clojure: `1` equals `1N` but not `1.0` or `"1"`, and `[1 2]` equals `(1 2)` but not `#{1 2}`. Forms are
//! passed to the caller one at a time, so a file is not held in memory twice.

use super::ImportError;
use chinwag_text::input;
use std::fmt::{self, Write as _};

/// The maximum nesting depth. Real histories have three or four levels.
const DEPTH_MAX: usize = 32;

/// One EDN form, normalized so that equal values compare equal.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Edn {
    /// `nil`
    Nil,
    /// A number in canonical form.
    Number(String),
    /// A string, with its escapes resolved.
    Text(String),
    /// A character.
    Character(char),
    /// A keyword, without its colon.
    Keyword(String),
    /// A boolean or symbol.
    Symbol(String),
    /// A vector or list.
    Sequence(Vec<Self>),
    /// A set, sorted.
    Set(Vec<Self>),
    /// A map, sorted by key.
    Map(Vec<(Self, Self)>),
    /// A tagged value. The tag excludes the `#`.
    Tagged(String, Box<Self>),
}

impl Edn {
    /// Looks up a keyword in a map.
    pub(super) fn get(&self, key: &str) -> Option<&Self> {
        let Self::Map(pairs) = self else { return None };
        pairs
            .iter()
            .find(|(name, _)| matches!(name, Self::Keyword(name) if name == key))
            .map(|(_, value)| value)
    }

    /// Returns the name of a keyword.
    pub(super) fn keyword(&self) -> Option<&str> {
        if let Self::Keyword(name) = self { Some(name) } else { None }
    }

    /// Returns the elements of a vector, list or set.
    pub(super) fn items(&self) -> Option<&[Self]> {
        if let Self::Sequence(items) | Self::Set(items) = self { Some(items) } else { None }
    }

    pub(super) fn set(mut items: Vec<Self>) -> Self {
        items.sort_unstable();
        items.dedup();
        Self::Set(items)
    }

    pub(super) fn map(mut pairs: Vec<(Self, Self)>) -> Self {
        pairs.sort_unstable();
        Self::Map(pairs)
    }

    /// Parses a bare token as nil, a number or a symbol.
    fn token(token: &str) -> Self {
        match token {
            "nil" => Self::Nil,
            _ => canonical_number(token).map_or_else(|| Self::Symbol(token.to_owned()), Self::Number),
        }
    }
}

/// Formats the form as EDN.
impl fmt::Display for Edn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = |f: &mut fmt::Formatter<'_>, open: &str, items: &[Self], close: char| {
            f.write_str(open)?;
            for (at, item) in items.iter().enumerate() {
                write!(f, "{}{item}", if at == 0 { "" } else { " " })?;
            }
            f.write_char(close)
        };
        match self {
            Self::Nil => f.write_str("nil"),
            Self::Number(text) | Self::Symbol(text) => f.write_str(text),
            Self::Text(text) => quote(f, text),
            Self::Character(character) => write!(f, "\\{character}"),
            Self::Keyword(name) => write!(f, ":{name}"),
            Self::Sequence(items) => all(f, "[", items, ']'),
            Self::Set(items) => all(f, "#{", items, '}'),
            Self::Map(pairs) => {
                f.write_char('{')?;
                for (at, (key, value)) in pairs.iter().enumerate() {
                    write!(f, "{}{key} {value}", if at == 0 { "" } else { ", " })?;
                }
                f.write_char('}')
            }
            Self::Tagged(tag, value) => write!(f, "#{tag} {value}"),
        }
    }
}

/// Writes a string as Clojure does. Escaping is per character, so it commutes with concatenation.
fn quote(f: &mut fmt::Formatter<'_>, text: &str) -> fmt::Result {
    f.write_char('"')?;
    for character in text.chars() {
        match character {
            '"' | '\\' => write!(f, "\\{character}"),
            '\n' => f.write_str("\\n"),
            '\t' => f.write_str("\\t"),
            '\r' => f.write_str("\\r"),
            '\u{8}' => f.write_str("\\b"),
            '\u{c}' => f.write_str("\\f"),
            other => f.write_char(other),
        }?;
    }
    f.write_char('"')
}

/// Returns the canonical form of a number, or `None` if the token is not a number.
fn canonical_number(word: &str) -> Option<String> {
    let (sign, digits) = match word.strip_prefix(['-', '+']) {
        Some(digits) if word.starts_with('-') => ("-", digits),
        Some(digits) => ("", digits),
        None => ("", word),
    };
    if !digits.starts_with(|first: char| first.is_ascii_digit()) {
        return None;
    }
    let whole = digits.strip_suffix('N').unwrap_or(digits);
    if whole.bytes().all(|digit| digit.is_ascii_digit()) {
        let whole = whole.trim_start_matches('0');
        return Some(if whole.is_empty() { "0".to_owned() } else { format!("{sign}{whole}") });
    }
    if let Some(exact) = digits.strip_suffix('M') {
        // Trailing zeros do not affect the equality of decimals.
        let exact = if exact.contains(['e', 'E']) || !exact.contains('.') {
            exact
        } else {
            exact.trim_end_matches('0').trim_end_matches('.')
        };
        return Some(format!("{sign}{exact}M"));
    }
    if let Some((numerator, denominator)) = digits.split_once('/') {
        let is_ratio =
            [numerator, denominator].iter().all(|part| part.bytes().all(|digit| digit.is_ascii_digit()));
        return is_ratio.then(|| format!("{sign}{digits}"));
    }
    // Zero has no sign.
    let value: f64 = digits.parse().ok()?;
    Some(if value == 0.0 { "0.0".to_owned() } else { format!("{sign}{value:?}") })
}

/// Parses the first form in `text` and ignores the rest. Returns nil if there is no form.
pub(super) fn parse_first(text: &str, line: usize) -> Result<Edn, ImportError> {
    let mut reader = EdnReader { rest: text, line };
    if reader.skip_blank(0)? { reader.form(0) } else { Ok(Edn::Nil) }
}

/// Parses the only form in `text`. Returns `None` if the form is invalid, or if there is not exactly one.
pub(super) fn parse_only(text: &str) -> Option<Edn> {
    let mut reader = EdnReader { rest: text, line: 1 };
    if !reader.skip_blank(0).ok()? {
        return None;
    }
    let form = reader.form(0).ok()?;
    (!reader.skip_blank(0).ok()?).then_some(form)
}

/// Parses a sequence of forms, which may be wrapped in one vector or list, and passes each to `on_form` with
/// its line number.
pub(super) fn read(
    text: &str,
    mut on_form: impl FnMut(usize, Edn) -> Result<(), ImportError>,
) -> Result<(), ImportError> {
    let mut reader = EdnReader { rest: text, line: 1 };
    let mut is_open = false;
    while reader.skip_blank(0)? {
        // Skip the brackets of a vector around the whole history, so that its forms are parsed one at a time.
        if !is_open && reader.rest.starts_with(['[', '(']) || is_open && reader.rest.starts_with([']', ')']) {
            reader.advance(1);
            is_open = !is_open;
            continue;
        }
        // Skip a tag on the whole history or on an event.
        if reader.rest.starts_with('#') && !reader.rest.starts_with("#{") {
            reader.advance(1);
            reader.word();
            continue;
        }
        let line = reader.line;
        let form = reader.form(0)?;
        on_form(line, form)?;
    }
    if is_open {
        Err(ImportError::new(reader.line, "the history's opening `[` is not closed"))
    } else {
        Ok(())
    }
}

struct EdnReader<'a> {
    rest: &'a str,
    line: usize,
}

impl EdnReader<'_> {
    fn advance(&mut self, bytes: usize) {
        let (skipped, rest) = self.rest.split_at(bytes);
        self.line += skipped.bytes().filter(|byte| *byte == b'\n').count();
        self.rest = rest;
    }

    fn error(&self, what: impl Into<String>) -> ImportError {
        ImportError::new(self.line, what)
    }

    /// Skips whitespace, commas, comments and discarded forms. Returns false at the end of the input.
    fn skip_blank(&mut self, depth: usize) -> Result<bool, ImportError> {
        loop {
            let blank = self.rest.len()
                - self
                    .rest
                    .trim_start_matches(|character: char| character.is_whitespace() || character == ',')
                    .len();
            self.advance(blank);
            if self.rest.starts_with(';') {
                self.advance(self.rest.find('\n').unwrap_or(self.rest.len()));
            } else if self.rest.starts_with("#_") {
                self.advance(2);
                self.form(depth + 1)?;
            } else {
                return Ok(!self.rest.is_empty());
            }
        }
    }

    fn form(&mut self, depth: usize) -> Result<Edn, ImportError> {
        if depth > DEPTH_MAX {
            return Err(self.error("values are nested too deeply"));
        }
        if !self.skip_blank(depth)? {
            return Err(self.error("unexpected end of file"));
        }
        if self.rest.starts_with("#{") {
            return Ok(Edn::set(self.delimited("#{", '}', depth)?));
        }
        match self.rest.chars().next() {
            Some('"') => self.string(),
            Some('\\') => self.character(),
            Some('[') => Ok(Edn::Sequence(self.delimited("[", ']', depth)?)),
            Some('(') => Ok(Edn::Sequence(self.delimited("(", ')', depth)?)),
            Some('#') => self.tagged(depth),
            Some('{') => {
                let line = self.line;
                let items = self.delimited("{", '}', depth)?;
                if !items.len().is_multiple_of(2) {
                    return Err(ImportError::new(line, "a map has a key without a value"));
                }
                let mut items = items.into_iter();
                Ok(Edn::map(std::iter::from_fn(|| Some((items.next()?, items.next()?))).collect()))
            }
            Some(other @ (']' | ')' | '}')) => Err(self.error(format!("unexpected `{other}`"))),
            _ => {
                let word = self.word();
                Ok(word
                    .strip_prefix(':')
                    .map_or_else(|| Edn::token(&word), |name| Edn::Keyword(name.to_owned())))
            }
        }
    }

    /// Parses the forms between an opening bracket and its closing bracket.
    fn delimited(&mut self, open: &str, close: char, depth: usize) -> Result<Vec<Edn>, ImportError> {
        let line = self.line;
        let available = self.rest.len();
        self.advance(open.len());
        let mut items = Vec::new();
        loop {
            let length = (available - self.rest.len()) as u64;
            input::LINE.check(length).map_err(|error| ImportError::new(line, error.to_string()))?;
            if !self.skip_blank(depth)? {
                return Err(ImportError::new(line, format!("`{open}` is not closed")));
            }
            if self.rest.starts_with(close) {
                self.advance(1);
                return Ok(items);
            }
            items.push(self.form(depth + 1)?);
        }
    }

    /// Parses a tagged value. Symbolic values such as `##Inf` are numbers.
    fn tagged(&mut self, depth: usize) -> Result<Edn, ImportError> {
        self.advance(1);
        let tag = self.word();
        if let Some(name) = tag.strip_prefix('#') {
            return Ok(Edn::Number(format!("##{name}")));
        }
        Ok(Edn::Tagged(tag, Box::new(self.form(depth + 1)?)))
    }

    fn string(&mut self) -> Result<Edn, ImportError> {
        let mut text = String::new();
        let mut chars = self.rest.char_indices().skip(1);
        while let Some((at, next)) = chars.next() {
            match next {
                '"' => {
                    self.advance(at + 1);
                    return Ok(Edn::Text(text));
                }
                '\\' => match chars.next() {
                    Some((_, 'n')) => text.push('\n'),
                    Some((_, 't')) => text.push('\t'),
                    Some((_, 'r')) => text.push('\r'),
                    Some((_, 'b')) => text.push('\u{8}'),
                    Some((_, 'f')) => text.push('\u{c}'),
                    Some((from, 'u')) => {
                        let code = self.rest.get(from + 1..from + 5).and_then(unicode);
                        text.push(code.ok_or_else(|| self.error("invalid Unicode escape after `\\u`"))?);
                        chars.nth(3);
                    }
                    Some((_, other)) => text.push(other),
                    None => break,
                },
                other => text.push(other),
            }
        }
        Err(self.error("the string is not closed"))
    }

    fn character(&mut self) -> Result<Edn, ImportError> {
        self.advance(1);
        // The character itself may be a delimiter.
        let Some(first) = self.rest.chars().next() else {
            return Err(self.error("unexpected end of file after `\\`"));
        };
        self.advance(first.len_utf8());
        let more = self.word();
        let name = format!("{first}{more}");
        let character = match name.as_str() {
            _ if more.is_empty() => Some(first),
            "newline" => Some('\n'),
            "return" => Some('\r'),
            "space" => Some(' '),
            "tab" => Some('\t'),
            "formfeed" => Some('\u{c}'),
            "backspace" => Some('\u{8}'),
            _ => name.strip_prefix('u').and_then(unicode),
        };
        character
            .map(Edn::Character)
            .ok_or_else(|| self.error(format!("invalid character literal `\\{name}`")))
    }

    /// Consumes everything up to the next delimiter.
    fn word(&mut self) -> String {
        let ends = |character: char| {
            character.is_whitespace()
                || matches!(character, ',' | '[' | ']' | '(' | ')' | '{' | '}' | '"' | ';')
        };
        let end = self.rest.find(ends).unwrap_or(self.rest.len());
        let word = self.rest[..end].to_owned();
        self.advance(end);
        word
    }
}

fn unicode(digits: &str) -> Option<char> {
    u32::from_str_radix(digits, 16).ok().and_then(char::from_u32)
}

#[cfg(test)]
mod tests {
    use super::{Edn, parse_first, read};

    fn form(text: &str) -> Edn {
        parse_first(text, 1).unwrap()
    }

    #[test]
    fn equality_matches_clojure() {
        let same = [
            ("[1 2]", "(1 2)"),
            ("1", "+1N"),
            ("0", "-0"),
            ("0.0", "-0.0"),
            ("1e2", "100.0"),
            ("1.50M", "1.5M"),
            ("#{1 2 3}", "#{3 2 1}"),
            ("{:a 1, :b 2}", "{:b 2 :a 1}"),
            (r#""\u0041\t""#, "\"A\t\""),
            (r"\u0041", r"\A"),
            ("#inst \"2020\"", "#inst\"2020\""),
        ];
        for (one, other) in same {
            assert_eq!(form(one), form(other), "{one} {other}");
            assert_eq!(form(one).to_string(), form(other).to_string());
        }
        let different = [
            ("1", "1.0"),
            ("1", "\"1\""),
            ("1", "1M"),
            (":a", "a"),
            (":a", "\":a\""),
            ("nil", "\"\""),
            ("nil", "[]"),
            ("nil", "false"),
            ("[1 2]", "#{1 2}"),
            ("[1 2]", "[[1 2]]"),
            ("[1 [2]]", "[[1] 2]"),
            ("\"a b\"", "\"a  b\""),
            ("#inst \"2020\"", "\"2020\""),
            ("1/2", "2"),
            ("##Inf", "##-Inf"),
        ];
        for (one, other) in different {
            assert_ne!(form(one), form(other), "{one} {other}");
            assert_ne!(form(one).to_string(), form(other).to_string());
        }
    }

    #[test]
    fn display_output_parses_to_same_form() {
        for text in [r#"{:a [1 "x\"y" nil], "b" #{:c \d}}"#, "#foo/bar [1.5 2/3 sym]", r#""\n\b\\ é""#] {
            assert_eq!(form(&form(text).to_string()), form(text), "{text}");
        }
        // A delimiter can be a character literal, and a string can contain a semicolon.
        assert_eq!(form(r#"[\( \; "; no comment"]"#).items().unwrap().len(), 3);
    }

    #[test]
    fn unclosed_outer_vector_is_rejected() {
        let count = |text: &str| {
            let mut forms = 0;
            read(text, |_, _| {
                forms += 1;
                Ok(())
            })
            .map(|()| forms)
        };
        assert_eq!(count("#jepsen.History [{} #jepsen.history.Op{} {}]").unwrap(), 3);
        assert_eq!(count("{} #_{} {}").unwrap(), 2);
        assert!(count("[{} {}").unwrap_err().to_string().contains("is not closed"));
        assert!(count("{} ]").is_err());
    }
}
