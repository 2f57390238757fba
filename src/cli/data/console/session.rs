//! A console session: executes commands through the coordinator and formats the responses.

use std::time::{Duration, Instant};

use bytes::Bytes;
use chinwag_client::{Client, Consistency, Expectation, GetResult, Guarantees, PutResult, Sibling};

use super::command::{self, CommandParseError, PromptCommand, Resolution};
use super::context_cache::{CachedResponse, ContextCache, ResponseSource};
use crate::cli::admin::{members, ring};
use crate::cli::data::get::numbered_siblings;
use crate::cli::data::register;
use crate::cli::data::session::Requester;
use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::output::table::{Align, fields, table};
use crate::cli::output::text::{self, readable};
use crate::cli::request::{HINT_UNKNOWN, read_failed, write_failed};

/// The console's state: its client, its consistency level and the cached contexts.
#[derive(Debug)]
pub(super) struct ConsoleSession {
    requester: Requester,
    consistency: Consistency,
    contexts: ContextCache,
}

/// A command failed. The session continues.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConsoleError {
    /// The line is not a valid command. Nothing was sent.
    #[error(transparent)]
    Parse(#[from] CommandParseError),
    /// The request failed.
    #[error(transparent)]
    Request(#[from] CliError),
    /// `delete` or `resolve` was used on a key with no cached context. Nothing was sent.
    #[error("nothing is known of {0} yet: get it first")]
    NoContext(String),
    /// A sibling number was used after the key was written, so the siblings last read are obsolete. Nothing
    /// was sent.
    #[error("{0} was written since you read it: get it first")]
    WrittenSinceRead(String),
    /// No sibling of the last read has this number. Nothing was sent.
    #[error("{key} had {} when last read, and number {number} is none of them", text::counted(*.siblings, "value", "values"))]
    NoSuchSibling {
        /// The key, formatted for display.
        key: String,
        /// The number of siblings last read.
        siblings: usize,
        /// The requested sibling number.
        number: usize,
    },
    /// The user pressed Ctrl-C.
    #[error("interrupted{}", if *.is_write { ": the write may or may not have been applied" } else { "" })]
    Interrupted {
        /// Whether the command may have changed data.
        is_write: bool,
    },
}

impl Diagnostic for ConsoleError {
    fn exit(&self) -> Exit {
        match self {
            Self::Request(failure) => failure.exit(),
            Self::Interrupted { is_write: true } => Exit::Unknown,
            Self::Parse(_)
            | Self::NoContext(_)
            | Self::WrittenSinceRead(_)
            | Self::NoSuchSibling { .. }
            | Self::Interrupted { .. } => Exit::Failed,
        }
    }

    fn hint(&self) -> Option<String> {
        match self {
            Self::Request(failure) => failure.hint(),
            Self::NoSuchSibling { number, .. } => {
                Some(format!("siblings KEY numbers them anew; '{number}' in quotes is a value"))
            }
            Self::Interrupted { is_write: true } => Some(HINT_UNKNOWN.to_owned()),
            Self::Parse(_) | Self::NoContext(_) | Self::WrittenSinceRead(_) | Self::Interrupted { .. } => {
                None
            }
        }
    }
}

impl ConsoleSession {
    pub(super) fn new(client: Client, consistency: Consistency) -> Self {
        let session = Some(client.session(Guarantees::CAUSAL));
        Self { requester: Requester { client, session }, consistency, contexts: ContextCache::default() }
    }

    /// Returns the consistency level for subsequent requests.
    pub(super) fn consistency(&self) -> Consistency {
        self.consistency
    }

    /// Executes one command and returns the text to print.
    pub(super) async fn run(&mut self, command: PromptCommand) -> Result<String, ConsoleError> {
        match command {
            PromptCommand::Get { key, local } => {
                let value = self.read(&key, local).await?;
                Ok(render_value(&key, &value))
            }
            PromptCommand::Siblings { key } => {
                let value = self.read(&key, false).await?;
                Ok(render_siblings(&key, &value))
            }
            PromptCommand::Put { key, value, blind } => {
                let cached = if blind { None } else { self.contexts.get(&key).cloned() };
                self.put(key, value, cached).await
            }
            PromptCommand::Resolve { key, choice } => {
                let cached = self.cached_response(&key)?;
                let value = resolve_choice(&key, &cached, choice)?;
                self.put(key, value, Some(cached)).await
            }
            PromptCommand::Read { key } => {
                let register_value = self.requester.read(key).await.map_err(read_failed)?;
                Ok(register::describe_value(register_value.as_ref()) + "\n")
            }
            PromptCommand::Write { key, expect, value } => {
                self.write_register(key, expect, Some(value)).await
            }
            PromptCommand::Delete { key }
                if self.contexts.get(&key).is_none() && self.has_registers().await =>
            {
                self.write_register(key, None, None).await
            }
            PromptCommand::Delete { key } => {
                let cached = self.cached_response(&key)?;
                let delete = self.requester.put_or_delete(key.clone(), None, cached.context());
                let put_result = delete.consistency(self.consistency).await.map_err(write_failed)?;
                Ok(self.record_write("deleted", key, &put_result, Some(&cached)))
            }
            PromptCommand::Consistency(level) => {
                self.consistency = level.unwrap_or(self.consistency);
                Ok(format!("consistency is {}\n", self.consistency))
            }
            PromptCommand::ShowSession => Ok(self.describe()),
            PromptCommand::NewSession(guarantees) => {
                self.requester.session =
                    guarantees.map(|guarantees| self.requester.client.session(guarantees));
                Ok(self.describe())
            }
            PromptCommand::Members => {
                Ok(members::render(&self.requester.client.members().await.map_err(read_failed)?))
            }
            PromptCommand::Ring { key: None } => {
                Ok(ring::render(&self.requester.client.ring().await.map_err(read_failed)?))
            }
            PromptCommand::Ring { key: Some(key) } => {
                Ok(ring::render_location(&self.requester.client.locate(key).await.map_err(read_failed)?))
            }
            PromptCommand::Help(None) => Ok(command::help()),
            PromptCommand::Help(Some(entry)) => Ok(command::help_about(entry)),
            PromptCommand::Quit => Ok(String::new()),
        }
    }

    pub(super) async fn close(&self) {
        self.requester.client.close().await;
    }

    fn describe(&self) -> String {
        match &self.requester.session {
            Some(session) => fields(&[
                ("session", session.guarantees().to_string()),
                ("token", session.token().to_string()),
            ]),
            None => "there is no session\n".to_owned(),
        }
    }

    async fn read(&mut self, key: &Bytes, local: bool) -> Result<GetResult, CliError> {
        let get = if local {
            self.requester.client.get(key.clone()).local(true)
        } else {
            self.requester.get(key.clone())
        };
        let value = get.consistency(self.consistency).await.map_err(read_failed)?;
        self.contexts.record_read(key.clone(), &value, Instant::now());
        Ok(value)
    }

    async fn put(
        &mut self,
        key: Bytes,
        value: Bytes,
        cached: Option<CachedResponse>,
    ) -> Result<String, ConsoleError> {
        let put = self.requester.put_or_delete(
            key.clone(),
            Some(value),
            cached.as_ref().and_then(CachedResponse::context),
        );
        let put_result = put.consistency(self.consistency).await.map_err(write_failed)?;
        Ok(self.record_write("replaced", key, &put_result, cached.as_ref()))
    }

    async fn has_registers(&self) -> bool {
        self.requester.client.ring().await.is_ok_and(|it| it.has_registers)
    }

    async fn write_register(
        &mut self,
        key: Bytes,
        expect: Option<Expectation>,
        value: Option<Bytes>,
    ) -> Result<String, ConsoleError> {
        let change = self.requester.change_register(key, value);
        let change = if let Some(expect) = expect { change.expecting(expect) } else { change };
        Ok(format!("ok: version {}\n", change.await.map_err(CliError::from)?))
    }

    fn record_write(
        &mut self,
        verb: &str,
        key: Bytes,
        put_result: &PutResult,
        cached: Option<&CachedResponse>,
    ) -> String {
        let now = Instant::now();
        self.contexts.record_write(key, put_result, now);
        render_put_result(
            verb,
            put_result,
            cached.map(|cached| (cached.source, now.saturating_duration_since(cached.at))),
        )
    }

    fn cached_response(&self, key: &Bytes) -> Result<CachedResponse, ConsoleError> {
        let unknown = || ConsoleError::NoContext(readable(key).into_owned());
        self.contexts.get(key).cloned().ok_or_else(unknown)
    }
}

/// Returns the value that `choice` selects: a typed value, or one of the siblings in `cached`.
fn resolve_choice(key: &[u8], cached: &CachedResponse, choice: Resolution) -> Result<Bytes, ConsoleError> {
    let key = || readable(key).into_owned();
    match choice {
        Resolution::Value(value) => Ok(value),
        Resolution::Sibling(_) if cached.source == ResponseSource::Write => {
            Err(ConsoleError::WrittenSinceRead(key()))
        }
        Resolution::Sibling(number) => {
            let sibling = number.checked_sub(1).and_then(|index| cached.siblings.get(index));
            let no_such_sibling =
                || ConsoleError::NoSuchSibling { key: key(), siblings: cached.siblings.len(), number };
            sibling.map(|sibling| sibling.value.clone()).ok_or_else(no_such_sibling)
        }
    }
}

fn render_value(key: &[u8], value: &GetResult) -> String {
    let key = readable(key);
    match value.siblings.as_slice() {
        [] => format!("{key} has no value\n"),
        [only] => format!("{}\n", readable(&only.value)),
        several => format!("{}`resolve {key} N|VALUE` replaces them\n", fields(&numbered_siblings(several))),
    }
}

fn render_siblings(key: &[u8], value: &GetResult) -> String {
    if value.siblings.is_empty() {
        return format!("{} has no value\n", readable(key));
    }
    let row = |(number, sibling): (usize, &Sibling)| {
        vec![number.to_string(), text::dot(sibling.dot), readable(&sibling.value).into_owned()]
    };
    let rows: Vec<_> = (1..).zip(&value.siblings).map(row).collect();
    table(&[("#", Align::Right), ("version", Align::Left), ("value", Align::Left)], &rows)
}

/// Formats the result of a write. `verb` is "replaced" or "deleted"; `cached` gives the source and age of the
/// context that was sent.
fn render_put_result(
    verb: &str,
    put_result: &PutResult,
    cached: Option<(ResponseSource, Duration)>,
) -> String {
    let effect = match cached {
        _ if put_result.context.is_empty() => format!("{verb} whatever was there"),
        Some((ResponseSource::Read, age)) => format!("{verb} what you read {}", format_age(age)),
        Some((ResponseSource::Write, age)) => format!("{verb} what you wrote {}", format_age(age)),
        None => "replaced nothing, other values stay as siblings".to_owned(),
    };
    format!("ok on {}: {effect}\n", put_result.replicas.join(", "))
}

fn format_age(age: Duration) -> String {
    match age.as_secs() {
        0 => "just now".to_owned(),
        seconds => format!("{} ago", humantime::format_duration(Duration::from_secs(seconds))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(values: &[&'static str]) -> GetResult {
        let siblings = (1..)
            .zip(values)
            .map(|(seq, &value)| Sibling { dot: (0xab, seq), value: value.into() })
            .collect();
        GetResult { siblings, context: "YQ".parse().unwrap(), metadata: None, waited: None, staleness: None }
    }

    #[test]
    fn a_value_is_shown_alone_and_siblings_numbered() {
        assert_eq!(render_value(b"cart", &value(&[])), "cart has no value\n");
        assert_eq!(render_value(b"cart", &value(&["tea"])), "tea\n");
        assert_eq!(
            render_value(b"cart", &value(&["tea", "milk"])),
            "sibling 1  tea\nsibling 2  milk\n`resolve cart N|VALUE` replaces them\n"
        );
        assert_eq!(
            render_siblings(b"cart", &value(&["tea", "milk"])),
            "#  version             value\n1  00000000000000ab:1  tea\n2  00000000000000ab:2  milk\n"
        );
    }

    #[test]
    fn write_reports_what_it_replaced() {
        let put_result =
            PutResult { context: "YQ".parse().unwrap(), dot: (1, 1), replicas: vec!["a".into(), "b".into()] };
        let cached = |by, seconds| Some((by, Duration::from_secs(seconds)));
        assert_eq!(
            render_put_result("replaced", &put_result, cached(ResponseSource::Read, 0)),
            "ok on a, b: replaced what you read just now\n"
        );
        assert_eq!(
            render_put_result("deleted", &put_result, cached(ResponseSource::Write, 65)),
            "ok on a, b: deleted what you wrote 1m 5s ago\n"
        );
        assert_eq!(
            render_put_result("replaced", &put_result, None),
            "ok on a, b: replaced nothing, other values stay as siblings\n"
        );
    }

    #[test]
    fn a_choice_is_one_of_the_siblings_last_read_or_a_value() {
        let GetResult { siblings, context, .. } = value(&["tea", "milk"]);
        let read = CachedResponse { context, siblings, source: ResponseSource::Read, at: Instant::now() };
        let choose =
            |cached, choice| resolve_choice(b"cart", cached, choice).map_err(|error| error.to_string());
        assert_eq!(choose(&read, Resolution::Sibling(2)), Ok("milk".into()));
        assert_eq!(choose(&read, Resolution::Value("rum".into())), Ok("rum".into()));
        for number in [0, 3, usize::MAX] {
            let expected = format!("cart had 2 values when last read, and number {number} is none of them");
            assert_eq!(choose(&read, Resolution::Sibling(number)), Err(expected));
        }
        let written = CachedResponse { source: ResponseSource::Write, siblings: Vec::new(), ..read.clone() };
        let stale = "cart was written since you read it: get it first".to_owned();
        assert_eq!(choose(&written, Resolution::Sibling(1)), Err(stale));
        assert_eq!(choose(&written, Resolution::Value("rum".into())), Ok("rum".into()));
    }
}
