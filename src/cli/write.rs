//! `chinwag put` and `chinwag delete`: writes a version of a key, and shows the context that covers it.

use std::ffi::OsString;
use std::io::{self, Read};

use bytes::Bytes;
use chinwag_client::{Context, PutResult, RegisterError, RequestError};
use chinwag_protocol::codec::MESSAGE_BYTES_MAX;
use serde_json::{Value as Json, json};

use super::connection::{Connection, InBucket, Level, Output};
use super::failure::{Exit, Explained, Failure};
use super::request::write_failed;
use super::session::InSession;
use super::table::fields;
use super::{output, register, text};

/// Write a value to a key
///
/// With the context that get printed, the value replaces the siblings that get showed. Without one it becomes a
/// sibling of whatever is there: nothing is ever overwritten unseen. In a bucket of kind lww it takes the place of
/// whatever is there, and there is no context.
#[derive(Debug, clap::Args)]
pub(crate) struct PutCommand {
    /// The key
    #[arg(allow_negative_numbers = true)]
    key: OsString,

    /// The value; - reads it from standard input, byte for byte
    #[arg(allow_negative_numbers = true)]
    value: OsString,

    /// What you have seen of the key, as get or put printed it
    #[arg(long, value_name = "TOKEN")]
    context: Option<Context>,

    #[command(flatten)]
    common: Common,
}

/// Delete what you have seen of a key
///
/// Takes the context that get printed; a value that was written since then, or concurrently, stays. In a bucket of kind
/// lww or register whatever is there is deleted, and there is no context.
#[derive(Debug, clap::Args)]
pub(crate) struct DeleteCommand {
    /// The key
    #[arg(allow_negative_numbers = true)]
    key: OsString,

    /// What you have seen of the key, as get or put printed it; needed, but in a bucket of kind lww or register
    #[arg(long, value_name = "TOKEN")]
    context: Option<Context>,

    #[command(flatten)]
    common: Common,
}

#[derive(Debug, clap::Args)]
struct Common {
    #[command(flatten)]
    bucket: InBucket,

    #[command(flatten)]
    level: Level,

    #[command(flatten)]
    session: InSession,

    #[command(flatten)]
    output: Output,

    #[command(flatten)]
    connection: Connection,
}

/// A write was not sent, or its answer could not be shown.
#[derive(Debug, thiserror::Error)]
enum WriteError {
    /// A delete without context. Nothing was changed.
    #[error("a delete needs the context of what it deletes")]
    ContextMissing {
        /// The key as the shell would take it again.
        key: String,
    },
    /// The value could not be read. Nothing was sent.
    #[error("cannot read the value from standard input: {0}")]
    Input(#[source] io::Error),
    /// The value is larger than any request may be. Nothing was sent.
    #[error("the value on standard input is larger than {0} bytes")]
    InputTooLong(usize),
    /// The write was done.
    #[error("the write is done, but standard output does not take the answer: {0}")]
    AnswerLost(#[source] io::Error),
}

impl Explained for WriteError {
    fn exit(&self) -> Exit {
        if let Self::AnswerLost(_) = self { Exit::Unknown } else { Exit::Failed }
    }

    fn hint(&self) -> Option<String> {
        let Self::ContextMissing { key } = self else { return None };
        Some(format!(
            "`chinwag get {key}` prints it, unless there is nothing to delete: give it with --context"
        ))
    }
}

impl PutCommand {
    pub(crate) async fn run(self) -> Result<Exit, Failure> {
        let key = Bytes::from(self.key.into_encoded_bytes());
        self.common.write(key, Some(value_of(self.value)?), self.context).await
    }
}

impl DeleteCommand {
    pub(crate) async fn run(self) -> Result<Exit, Failure> {
        self.common.write(Bytes::from(self.key.into_encoded_bytes()), None, self.context).await
    }
}

impl Common {
    /// Puts, or without a value deletes.
    async fn write(
        &self,
        key: Bytes,
        value: Option<Bytes>,
        context: Option<Context>,
    ) -> Result<Exit, Failure> {
        let may_be_register = value.is_none() && context.is_none();
        let (mut asker, file) = self.session.open(self.bucket.of(self.connection.client()?))?;
        let put = asker.write(key.clone(), value, context);
        let answer = put.consistency(self.level.consistency).primaries(self.level.primaries).await;
        if may_be_register && let Err(RequestError::WrongKind(_)) = answer {
            let deleted = asker.change(key.clone(), None).await;
            asker.client.close().await;
            if let Err(RegisterError::NotApplied(RequestError::WrongKind(_))) = deleted {
                return Err(WriteError::ContextMissing { key: text::readable(&key).into_owned() }.into());
            }
            file.save(&asker)?;
            return register::show_change(&key, deleted, &self.output);
        }
        asker.client.close().await;
        let receipt = answer.map_err(write_failed)?;
        file.save(&asker)?;
        show(&key, &receipt, &self.output)
    }
}

/// The value that an argument stands for: itself, or standard input for `-`.
pub(crate) fn value_of(argument: OsString) -> Result<Bytes, Failure> {
    Ok(if argument == "-" { read_value(io::stdin().lock())? } else { argument.into_encoded_bytes().into() })
}

/// Reads all of `input`, but never more than a request can carry.
fn read_value(input: impl Read) -> Result<Bytes, WriteError> {
    let mut value = Vec::new();
    let bound = u64::try_from(MESSAGE_BYTES_MAX).unwrap_or(u64::MAX);
    input.take(bound.saturating_add(1)).read_to_end(&mut value).map_err(WriteError::Input)?;
    if value.len() > MESSAGE_BYTES_MAX {
        return Err(WriteError::InputTooLong(MESSAGE_BYTES_MAX));
    }
    Ok(value.into())
}

fn show(key: &[u8], receipt: &PutResult, format: &Output) -> Result<Exit, Failure> {
    let text = if format.json { format!("{}\n", json(key, receipt)) } else { render(receipt) };
    print_done(&text)
}

/// Prints the answer to a write that is done.
pub(crate) fn print_done(text: &str) -> Result<Exit, Failure> {
    output::try_print(text.as_bytes()).map_err(WriteError::AnswerLost)?;
    Ok(Exit::Done)
}

fn render(receipt: &PutResult) -> String {
    let mut rows = vec![("version", text::dot(receipt.dot)), ("replicas", receipt.replicas.join(", "))];
    if !receipt.context.is_empty() {
        rows.push(("context", receipt.context.to_string()));
    }
    fields(&rows)
}

fn json(key: &[u8], receipt: &PutResult) -> Json {
    let mut object = text::object_about(key);
    object.insert("dot".to_owned(), json!(text::dot(receipt.dot)));
    object.insert("replicas".to_owned(), json!(receipt.replicas));
    object.insert("context".to_owned(), json!(receipt.context.to_string()));
    Json::Object(object)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn receipt() -> PutResult {
        PutResult {
            context: "Y29udGV4dA".parse().unwrap(),
            dot: (0xab, 7),
            replicas: vec!["a".to_owned(), "c".to_owned()],
        }
    }

    #[test]
    fn a_receipt_for_a_person_and_for_a_script() {
        assert_eq!(
            render(&receipt()),
            "version   00000000000000ab:7\nreplicas  a, c\ncontext   Y29udGV4dA\n"
        );
        let expected = json!({
            "key": "cart", "dot": "00000000000000ab:7", "replicas": ["a", "c"], "context": "Y29udGV4dA",
        });
        assert_eq!(json(b"cart", &receipt()), expected);
    }

    #[test]
    fn a_value_is_read_whole_or_refused() {
        let most = vec![b'x'; MESSAGE_BYTES_MAX];
        assert_eq!(read_value(most.as_slice()).unwrap().len(), MESSAGE_BYTES_MAX);
        assert!(matches!(read_value(most.chain(&b"y"[..])), Err(WriteError::InputTooLong(_))));
    }
}
