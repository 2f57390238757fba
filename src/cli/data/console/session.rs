//! A console session: executes commands through the coordinator and formats the responses.

use std::time::{Duration, Instant};

use bytes::Bytes;
use chinwag_client::typed::{Expiry, TypedOp};
use chinwag_client::{
    Client, Consistency, ErrorCode, Expectation, GetResult, Guarantees, PutResult, Sibling,
};

use super::command::{self, CommandParseError, PromptCommand, Resolution};
use super::context_cache::{CachedResponse, ContextCache, ResponseSource};
use super::words::quote;
use crate::cli::cluster::{members, ring};
use crate::cli::data::get::CONFLICTING_DELETE;
use crate::cli::data::get::numbered_siblings;
use crate::cli::data::register;
use crate::cli::data::session::Requester;
use crate::cli::data::typed::{TypedRequestError, format_ttl, value_rows};
use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::output::table::{Align, fields, table};
use crate::cli::output::text::{self, counted, readable};
use crate::cli::request::{HINT_UNKNOWN, read_failed, write_failed};

/// The console's state: its client, its consistency level and the cached contexts.
#[derive(Debug)]
pub(super) struct ConsoleSession {
    requester: Requester,
    consistency: Consistency,
    contexts: ContextCache,
    /// Whether the bucket is of kind `register`.
    has_registers: bool,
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
    /// `delete` or `resolve` was used on a key with no cached context. Nothing was changed.
    #[error("the console has no causal context for {0}")]
    NoContext(String),
    /// A sibling number was used after the key was written, so the siblings last read are obsolete. Nothing
    /// was sent.
    #[error("{0} was written since you last read it")]
    WrittenSinceRead(String),
    /// No sibling of the last read has this number. Nothing was sent.
    #[error("{key} has no sibling {number}: the last read returned {}", counted(*.siblings, "value"))]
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
        let hint = match self {
            Self::Request(failure) => return failure.hint(),
            Self::NoContext(key) | Self::WrittenSinceRead(key) => &format!("run `get {key}` first"),
            Self::NoSuchSibling { key, number, .. } => {
                &format!("run `siblings {key}` to list them, or quote '{number}' to write it as a value")
            }
            Self::Parse(CommandParseError::NoSuchCommand(_)) => "type `help` to list the commands",
            Self::Parse(CommandParseError::Quotes(_)) => "quote a value that contains spaces",
            Self::Interrupted { is_write: true } => HINT_UNKNOWN,
            Self::Parse(_) | Self::Interrupted { .. } => return None,
        };
        Some(hint.to_owned())
    }
}

impl ConsoleSession {
    pub(super) fn new(client: Client, consistency: Consistency, has_registers: bool) -> Self {
        let session = Some(client.session(Guarantees::CAUSAL));
        Self {
            requester: Requester { client, session },
            consistency,
            contexts: ContextCache::default(),
            has_registers,
        }
    }

    /// Returns the consistency level for subsequent requests.
    pub(super) fn consistency(&self) -> Consistency {
        self.consistency
    }

    /// Executes one command and returns the text to print.
    pub(super) async fn run(&mut self, command: PromptCommand) -> Result<String, ConsoleError> {
        match command {
            PromptCommand::Get { key, local: false } if self.has_registers => self.read_register(key).await,
            PromptCommand::Put { key, value, expiry, .. } if self.has_registers => {
                self.write_register(key, None, Some(value), expiry).await
            }
            PromptCommand::Get { key, local } => {
                let value = self.read(&key, local).await?;
                Ok(render_value(&key, &value))
            }
            PromptCommand::Siblings { key } => {
                let value = self.read(&key, false).await?;
                Ok(render_siblings(&key, &value))
            }
            PromptCommand::Put { key, value, blind, expiry } => {
                let cached = if blind { None } else { self.contexts.get(&key).cloned() };
                self.put(key, value, cached, expiry).await
            }
            PromptCommand::Apply { key, operation } => {
                Ok(self.apply(key, operation).await.map_err(CliError::from)?)
            }
            PromptCommand::Resolve { key, choice } => {
                let cached = self.cached_response(&key)?;
                let value = resolve_choice(&key, &cached, choice)?;
                self.put(key, value, Some(cached), None).await
            }
            PromptCommand::Read { key } => self.read_register(key).await,
            PromptCommand::Write { key, expect, value } => {
                self.write_register(key, expect, Some(value), None).await
            }
            PromptCommand::Delete { key } if self.has_registers => {
                self.write_register(key, None, None, None).await
            }
            PromptCommand::Delete { key } => self.delete(key).await,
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
            None => "session guarantees are off\n".to_owned(),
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
        expiry: Option<Expiry>,
    ) -> Result<String, ConsoleError> {
        let put = self.requester.put_or_delete(
            key.clone(),
            Some(value),
            cached.as_ref().and_then(CachedResponse::context),
        );
        let put = if let Some(expiry) = expiry { put.expiry(expiry) } else { put };
        let put_result = put.consistency(self.consistency).await.map_err(write_failed)?;
        Ok(self.record_write("replaced", key, &put_result, cached.as_ref()))
    }

    async fn delete(&mut self, key: Bytes) -> Result<String, ConsoleError> {
        let cached = self.contexts.get(&key).cloned();
        let delete = self.requester.put_or_delete(
            key.clone(),
            None,
            cached.as_ref().and_then(CachedResponse::context),
        );
        match delete.consistency(self.consistency).await {
            Ok(put_result) => Ok(self.record_write("deleted", key, &put_result, cached.as_ref())),
            // Only a siblings bucket requires a context.
            Err(error) if error.code() == ErrorCode::WrongKind => Err(ConsoleError::NoContext(quote(&key))),
            Err(error) => Err(write_failed(error).into()),
        }
    }

    async fn apply(&mut self, key: Bytes, operation: TypedOp) -> Result<String, TypedRequestError> {
        let is_expire = matches!(operation, TypedOp::Expire(..));
        let applied = self.requester.apply(key.clone(), operation).consistency(self.consistency).await?;
        Ok(match applied.integer()? {
            0 if is_expire => format!("{} has no value\n", readable(&key)),
            _ if is_expire => "ok\n".to_owned(),
            result => format!("{result}\n"),
        })
    }

    async fn read_register(&mut self, key: Bytes) -> Result<String, ConsoleError> {
        let found = self.requester.read(key).await.map_err(read_failed)?;
        Ok(register::describe_value(found.as_ref()) + "\n")
    }

    async fn write_register(
        &mut self,
        key: Bytes,
        expect: Option<Expectation>,
        value: Option<Bytes>,
        expiry: Option<Expiry>,
    ) -> Result<String, ConsoleError> {
        let change = self.requester.change_register(key, value).expiry(expiry.unwrap_or(Expiry::Never));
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
        let unknown = || ConsoleError::NoContext(quote(key));
        self.contexts.get(key).cloned().ok_or_else(unknown)
    }
}

/// Returns the value that `choice` selects: a typed value, or one of the siblings in `cached`.
fn resolve_choice(key: &[u8], cached: &CachedResponse, choice: Resolution) -> Result<Bytes, ConsoleError> {
    let key = || quote(key);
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
    let key = quote(key);
    let ttl = value.ttl.map(|ttl| format!("expires in {}\n", format_ttl(ttl)));
    let contents = match (&value.collection, value.siblings.as_slice()) {
        (Some(collection), _) => fields(&value_rows(collection)),
        (None, []) => format!("{key} has no value\n"),
        (None, [only]) => format!("{}\n", readable(&only.value)),
        (None, several) => format!(
            "{}use `resolve {key} N|VALUE` to replace the siblings\n",
            fields(&numbered_siblings(several))
        ),
    };
    let conflict = (!value.conflicting_deletes.is_empty()).then(|| format!("{CONFLICTING_DELETE}\n"));
    contents + &conflict.unwrap_or_default() + &ttl.unwrap_or_default()
}

fn render_siblings(key: &[u8], value: &GetResult) -> String {
    if value.siblings.is_empty() {
        return render_value(key, value);
    }
    let row = |(number, sibling): (usize, &Sibling)| {
        vec![number.to_string(), text::dot(sibling.dot), readable(&sibling.value).into_owned()]
    };
    let rows: Vec<_> = (1..).zip(&value.siblings).map(row).collect();
    table(&[("#", Align::Right), ("dot", Align::Left), ("value", Align::Left)], &rows)
}

/// Formats the result of a write. `verb` is "replaced" or "deleted"; `cached` gives the source and age of the
/// context that was sent.
fn render_put_result(
    verb: &str,
    put_result: &PutResult,
    cached: Option<(ResponseSource, Duration)>,
) -> String {
    let effect = match cached {
        _ if put_result.context.is_empty() => format!("{verb} any previous value"),
        Some((ResponseSource::Read, age)) => format!("{verb} the values you read {}", format_age(age)),
        Some((ResponseSource::Write, age)) => format!("{verb} the value you wrote {}", format_age(age)),
        None => "added the value; any existing values remain as siblings".to_owned(),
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
            .map(|(seq, &value)| Sibling { dot: (0xab, seq), written_at_ms: 0, value: value.into() })
            .collect();
        GetResult::new(siblings, "YQ".parse().unwrap())
    }

    #[test]
    fn a_value_is_shown_alone_and_siblings_numbered() {
        assert_eq!(render_value(b"cart", &value(&[])), "cart has no value\n");
        assert_eq!(render_value(b"cart", &value(&["tea"])), "tea\n");
        assert_eq!(
            render_value(b"cart", &value(&["tea", "milk"])),
            "sibling 1  tea\nsibling 2  milk\nuse `resolve cart N|VALUE` to replace the siblings\n"
        );
        assert_eq!(
            render_siblings(b"cart", &value(&["tea", "milk"])),
            "#  dot                 value\n1  00000000000000ab:1  tea\n2  00000000000000ab:2  milk\n"
        );
    }

    #[test]
    fn write_reports_what_it_replaced() {
        let put_result = PutResult::new("YQ".parse().unwrap(), (1, 1), vec!["a".into(), "b".into()]);
        let cached = |by, seconds| Some((by, Duration::from_secs(seconds)));
        assert_eq!(
            render_put_result("replaced", &put_result, cached(ResponseSource::Read, 0)),
            "ok on a, b: replaced the values you read just now\n"
        );
        assert_eq!(
            render_put_result("deleted", &put_result, cached(ResponseSource::Write, 65)),
            "ok on a, b: deleted the value you wrote 1m 5s ago\n"
        );
        assert_eq!(
            render_put_result("replaced", &put_result, None),
            "ok on a, b: added the value; any existing values remain as siblings\n"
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
            let expected = format!("cart has no sibling {number}: the last read returned 2 values");
            assert_eq!(choose(&read, Resolution::Sibling(number)), Err(expected));
        }
        let written = CachedResponse { source: ResponseSource::Write, siblings: Vec::new(), ..read.clone() };
        let stale = "cart was written since you last read it".to_owned();
        assert_eq!(choose(&written, Resolution::Sibling(1)), Err(stale));
        assert_eq!(choose(&written, Resolution::Value("rum".into())), Ok("rum".into()));
    }
}
