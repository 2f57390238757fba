//! Logging setup: the filter, the line format and the destination.

use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chinwag_text::terminal;
use parking_lot::Mutex;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::filter::{LevelFilter, ParseError, Targets};
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, Registry, fmt, reload};

use super::failure::Diagnostic;

/// The format of log lines.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum LogFormat {
    #[default]
    Text,
    Json,
}

/// A handle to the process's logger, through which the filter and the log file can be changed.
#[derive(Debug)]
pub(crate) struct Logger {
    filter: reload::Handle<Targets, Registry>,
    sink: Arc<LogSink>,
}

/// The log's destination: a file, or standard error if there is none.
#[derive(Debug, Default)]
struct LogSink(Mutex<Option<File>>);

/// The logger could not be configured. The previous setting stays in effect.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LogError {
    #[error("invalid log filter `{0}`: {1}")]
    Filter(String, #[source] ParseError),
    #[error("cannot open the log file {}: {}", .0.display(), .1)]
    File(PathBuf, #[source] io::Error),
}

impl Diagnostic for LogError {
    fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::Filter(..) => "set CHINWAG_LOG or --log to a level such as debug, or to MODULE=LEVEL,...",
            Self::File(..) => "set --log-file to a path in an existing, writable directory",
        };
        Some(hint.to_owned())
    }
}

impl Logger {
    /// Installs the global logger. Must be called only once per process. `filter` is a level, or a
    /// comma-separated list of per-module levels.
    pub(crate) fn start(filter: &str, format: LogFormat, file: Option<&Path>) -> Result<Self, LogError> {
        let (filtering, handle) = reload::Layer::new(Targets::new());
        let log = Self { filter: handle, sink: Arc::default() };
        // By default, failing to write a line, for example to a closed terminal, would cause a panic.
        let lines = fmt::layer().with_writer(log.sink.clone()).log_internal_errors(false);
        let lines = match format {
            LogFormat::Text => lines
                .fmt_fields(EscapedFields)
                .with_ansi(file.is_none() && io::stderr().is_terminal())
                .boxed(),
            LogFormat::Json => lines.json().flatten_event(true).boxed(),
        };
        tracing_subscriber::registry().with(filtering).with(lines).init();
        log.set_filter(filter)?;
        log.reopen(file)?;
        Ok(log)
    }

    pub(crate) fn set_filter(&self, text: &str) -> Result<(), LogError> {
        let filter: Targets = text.parse().map_err(|error| LogError::Filter(text.to_owned(), error))?;
        // The h2 crate may log HTTP headers, including bearer tokens.
        self.filter
            .reload(filter.with_target("h2", LevelFilter::OFF))
            .expect("the log lasts as long as the process");
        Ok(())
    }

    /// Reopens the log file by name for appending, as needed after log rotation. `None` selects standard
    /// error.
    pub(crate) fn reopen(&self, file: Option<&Path>) -> Result<(), LogError> {
        let open = |path: &Path| {
            File::options()
                .create(true)
                .append(true)
                .open(path)
                .map_err(|error| LogError::File(path.to_owned(), error))
        };
        *self.sink.0.lock() = file.map(open).transpose()?;
        Ok(())
    }
}

/// Formats the message and the fields of a text line so that they can neither control a terminal nor forge a line.
struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'writer>, fields: R) -> std::fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&terminal::message(&text))
    }
}

impl Write for &LogSink {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.lock().as_mut().map_or_else(|| io::stderr().write(line), |file| file.write(line))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn field_cannot_control_the_terminal_or_forge_a_line() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let lines =
            fmt::layer().fmt_fields(EscapedFields).with_ansi(false).with_writer(file.reopen().unwrap());
        let name = "a\x1b[2J\nERROR";
        tracing::subscriber::with_default(
            tracing_subscriber::registry().with(lines),
            || tracing::warn!(%name),
        );
        let log = std::fs::read_to_string(&file).unwrap();
        assert!(log.ends_with("name=a\\u001b[2J\n  ERROR\n"), "{log:?}");
    }
}
