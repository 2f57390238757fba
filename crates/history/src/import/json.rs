//! Import of JSON histories as elle-cli reads them: Jepsen's maps with strings in place of keywords, in one
//! array or one after another.

use super::ImportError;
use super::edn::Edn;
use chinwag_text::input;
use serde_json::Value;

/// Parses a sequence of JSON values, which may be wrapped in one array, and passes each to `on_value` with
/// its line number.
pub(super) fn read(
    text: &str,
    mut on_value: impl FnMut(usize, Value) -> Result<(), ImportError>,
) -> Result<(), ImportError> {
    let mut rest = text;
    let mut line = 1;
    let mut advance = |rest: &mut &str, bytes: usize| {
        let (skipped, after) = rest.split_at(bytes);
        line += skipped.matches('\n').count();
        *rest = after;
        line
    };
    // Skip the brackets of an array around the whole history, so that its elements are parsed one at a time.
    let mut is_open = false;
    loop {
        let blank = rest.len()
            - rest
                .trim_start_matches(|character: char| {
                    character.is_whitespace() || is_open && character == ','
                })
                .len();
        let line = advance(&mut rest, blank);
        if rest.starts_with(if is_open { ']' } else { '[' }) {
            advance(&mut rest, 1);
            is_open = !is_open;
            continue;
        }
        // A parsed value takes many times the size of its text, so the parser sees no more than one event may have.
        let visible = rest.floor_char_boundary(usize::try_from(input::LINE.bytes()).unwrap_or(usize::MAX));
        let mut values = serde_json::Deserializer::from_str(&rest[..visible]).into_iter::<Value>();
        let value = values.next();
        if matches!(&value, Some(Err(error)) if error.is_eof()) {
            input::LINE
                .check(rest.len() as u64)
                .map_err(|error| ImportError::new(line, error.to_string()))?;
        }
        match value {
            None if is_open => {
                return Err(ImportError::new(line, "the history's opening `[` is not closed"));
            }
            None => return Ok(()),
            Some(Err(error)) => return Err(ImportError::new(line + error.line() - 1, error.to_string())),
            Some(Ok(value)) => {
                advance(&mut rest, values.byte_offset());
                on_value(line, value)?;
            }
        }
    }
}

/// Converts a JSON event to the equivalent EDN map.
pub(super) fn event_to_edn(object: &Value) -> Edn {
    let Value::Object(fields) = object else { return to_edn(object) };
    let pairs = fields.iter().map(|(name, value)| {
        let value = match (name.as_str(), value) {
            ("type" | "f", Value::String(name)) => Edn::Keyword(name.trim_start_matches(':').to_owned()),
            ("value", Value::Array(parts)) => Edn::Sequence(parts.iter().map(micro_op).collect()),
            _ => to_edn(value),
        };
        (Edn::Keyword(name.trim_start_matches(':').to_owned()), value)
    });
    Edn::map(pairs.collect())
}

/// Converts a micro-operation such as `["r", 1, null]`, whose first element becomes a keyword. Anything else
/// is a plain value.
fn micro_op(value: &Value) -> Edn {
    match value {
        Value::Array(words) if words.len() == 3 && words[0].is_string() => {
            let name = words[0].as_str().unwrap_or_default().trim_start_matches(':');
            let name = Edn::Keyword(name.to_owned());
            Edn::Sequence(std::iter::once(name).chain(words[1..].iter().map(to_edn)).collect())
        }
        other => to_edn(other),
    }
}

fn to_edn(value: &Value) -> Edn {
    match value {
        Value::Null => Edn::Nil,
        Value::Bool(flag) => Edn::Symbol(flag.to_string()),
        Value::Number(number) => Edn::Number(number.to_string()),
        Value::String(text) => Edn::Text(text.clone()),
        Value::Array(items) => Edn::Sequence(items.iter().map(to_edn).collect()),
        Value::Object(fields) => {
            Edn::map(fields.iter().map(|(name, value)| (Edn::Text(name.clone()), to_edn(value))).collect())
        }
    }
}
