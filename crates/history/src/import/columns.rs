//! Import of Jepsen events in columns: `history.txt`, and the event lines of `jepsen.log` with any prefix.
//! Other lines are skipped, because log messages can span several lines.

use std::io::{BufRead, ErrorKind};

use chinwag_text::input;

use super::edn::{self, Edn};
use super::events::JepsenEvent;
use super::{ImportError, file_format};

/// The logger name that precedes an event's columns in a log.
const LOGGER: &str = "jepsen.util";

/// Parses the text and passes each event to `on_event`.
pub(super) fn read(
    mut source: impl BufRead,
    mut on_event: impl FnMut(JepsenEvent) -> Result<(), ImportError>,
) -> Result<(), ImportError> {
    for line in 1.. {
        let text = input::LINE.read_line(&mut source).map_err(|error| match error.kind() {
            ErrorKind::InvalidData => ImportError::format(file_format::UNKNOWN),
            _ => ImportError::new(line, error.to_string()),
        })?;
        let Some(text) = text else { break };
        if let Some(event) = parse_event(line, text.trim_end_matches(['\r', '\n']))? {
            on_event(event)?;
        }
    }
    Ok(())
}

/// Parses one line. The columns are the process, the event type, the operation name, the value and an
/// optional error, separated by any whitespace.
fn parse_event(line: usize, text: &str) -> Result<Option<JepsenEvent>, ImportError> {
    let columns = text.split_once(LOGGER).map_or(text, |(_, event)| {
        event.trim_start_matches(|character: char| {
            character.is_whitespace() || character == ':' || character == '-'
        })
    });
    let mut rest = columns;
    let mut word = || {
        rest = rest.trim_start();
        let (word, after) = rest.split_at(rest.find(char::is_whitespace).unwrap_or(rest.len()));
        rest = after;
        word
    };
    let process = word();
    let kind = word();
    if !matches!(kind, ":invoke" | ":ok" | ":fail" | ":info") {
        return Ok(None);
    }
    let f = word();
    if f.is_empty() {
        return Err(ImportError::new(line, "the event has no operation name"));
    }
    // A `:fail` or `:info` event may have an error in place of its value.
    let value = if matches!(kind, ":invoke" | ":ok") { edn::parse_first(rest, line)? } else { Edn::Nil };
    let [process, kind, f] = [process, kind, f].map(|word| edn::parse_first(word, line));
    let f = f?;
    Ok(Some(JepsenEvent {
        line,
        process: process?,
        kind: kind?,
        f: Some(f.keyword().map_or_else(|| f.to_string(), str::to_owned)),
        key: None,
        value,
        time: None,
        index: None,
        is_final: false,
        has_process: true,
    }))
}
