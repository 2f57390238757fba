//! `chinwag get`: reads a key and prints its siblings and their causal context.

use std::ffi::OsString;
use std::time::Duration;

use bytes::Bytes;
use chinwag_client::typed::ValueType;
use chinwag_client::wire::{CausalMetadata, WireDot};
use chinwag_client::{GetResult, MaxStaleness, Sibling};
use chinwag_gateway::documents::KeyDocument;

use super::session::SessionArgs;
use super::{register, typed};
use crate::cli::connection::{BucketArgs, ConnectionArgs, ConsistencyArgs, OutputArgs};
use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::output::table::fields;
use crate::cli::output::{self, text};
use crate::cli::request::read_failed;

pub(super) const CONFLICTING_DELETE: &str = "another client has concurrently deleted the key";

/// Read a key
///
/// Prints each concurrent value (sibling), followed by the causal context. Pass the context to `chinwag put`
/// to replace these values. Exits with 1 if the key has no value.
///
/// The output depends on the bucket's kind. In an `lww` (last-writer-wins) bucket, a key has one value and no
/// context. In a `register` bucket, the command prints the value and its version. Reading a register is
/// linearizable, and needs a majority of the replicas regardless of the consistency level. In a `typed`
/// bucket, the command prints a string or counter, the members of a set, or the fields of a hash. For a key
/// that expires, the command also prints the remaining time to live.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Read a key from a quorum of its replicas
  chinwag get cart

  # Accept the first response, which may be stale
  chinwag get cart --consistency one

  # Let one replica answer alone, but only with data that is at most half a second old
  chinwag get cart --strict --max-staleness 500ms

  # Save a value to a file
  chinwag get logo --bucket images --raw > logo.png")]
pub(crate) struct GetCommand {
    /// Key to read
    #[arg(allow_negative_numbers = true)]
    key: OsString,

    #[command(flatten)]
    bucket: BucketArgs,

    #[command(flatten)]
    level: ConsistencyArgs,

    /// How stale the result may be, such as 500ms, or `off` [default: the bucket's setting, unless --strict is
    /// given]
    ///
    /// One replica answers alone if it can prove the bound. Otherwise the read is a strict read, which may fail
    /// during a network partition. The output states the bound that was proven. A bound of 0ms always causes a
    /// strict read.
    ///
    /// Writes are sloppy by default, so a bound needs --strict, `--consistency all`, or a bucket that has a maximum
    /// staleness and therefore only strict writes.
    ///
    /// At every consistency level, the result reflects the strict quorum writes that were acknowledged at least TIME
    /// earlier. At `all`, the result reflects the writes of every level that a replica stores. At `local_quorum` and
    /// `each_quorum`, the get needs a majority in every zone, and also reflects the strict writes at `local_quorum`.
    #[arg(long, value_name = "TIME", value_parser = parse_max_staleness, conflicts_with = "local")]
    max_staleness: Option<MaxStaleness>,

    #[command(flatten)]
    session: SessionArgs,

    /// Read even if the session depends on writes that all replicas have lost
    ///
    /// This accepts the loss for the whole cluster: all other sessions also stop waiting for those writes.
    #[arg(long, requires = "session", conflicts_with = "local", hide_short_help = true)]
    accept_loss: bool,

    /// Read only the copy on the first --connect node, without contacting other replicas or doing read repair
    #[arg(long, conflicts_with_all = ["consistency", "strict"])]
    local: bool,

    /// Also print causal metadata: the versions, the contents of the context, the replicas that responded,
    /// and whether other replicas had newer data
    #[arg(long, hide_short_help = true)]
    metadata: bool,

    /// Print only the value's bytes; fails if the key has several siblings, or is a set or a hash
    #[arg(long, conflicts_with_all = ["json", "metadata"])]
    raw: bool,

    #[command(flatten)]
    output: OutputArgs,

    #[command(flatten)]
    connection: ConnectionArgs,
}

fn parse_max_staleness(text: &str) -> Result<MaxStaleness, &'static str> {
    if text == "off" {
        return Ok(MaxStaleness::Off);
    }
    humantime::parse_duration(text)
        .map(MaxStaleness::Bound)
        .or(Err("expected a duration such as 500ms, or `off`"))
}

/// A flag does not apply to the key. Nothing was printed.
#[derive(Debug, thiserror::Error)]
enum GetCommandError {
    #[error("--raw prints exactly one value, but the key has {0} siblings")]
    RawSiblings(usize),
    #[error("--raw prints exactly one value, but the key is a {0}")]
    RawCollection(ValueType),
    #[error("--local is not supported in a register bucket, whose reads are linearizable")]
    LocalRegister,
}

impl Diagnostic for GetCommandError {
    fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::RawSiblings(_) => "omit --raw, or use --json, to print all siblings",
            Self::RawCollection(_) => "omit --raw, or use --json",
            Self::LocalRegister => "omit --local to read from a majority of the replicas",
        };
        Some(hint.to_owned())
    }
}

impl GetCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let key = Bytes::from(self.key.into_encoded_bytes());
        let client =
            if self.local { self.connection.first_node_client()? } else { self.connection.client()? };
        let (mut requester, session_file) = self.session.open(self.bucket.apply_to(client))?;
        // The node explains why a register has no maximum staleness.
        let has_bound = matches!(self.max_staleness, Some(MaxStaleness::Bound(_)));
        if !has_bound && requester.client.bucket_kind().await.map_err(read_failed)?.has_registers() {
            if self.local {
                return Err(GetCommandError::LocalRegister.into());
            }
            let found = requester.read(key.clone()).await;
            requester.client.close().await;
            let found = found.map_err(read_failed)?;
            session_file.save(&requester)?;
            return register::print_read(&key, found.as_ref(), self.raw, &self.output);
        }
        let get = requester.get(key.clone()).consistency(self.level.consistency).strict(self.level.strict);
        let result = get
            .local(self.local)
            .max_staleness(self.max_staleness.unwrap_or_default())
            .include_metadata(self.metadata)
            .staleness(self.metadata)
            .accept_loss(self.accept_loss)
            .await;
        requester.client.close().await;
        let value = result.map_err(read_failed)?;
        session_file.save(&requester)?;

        if let Some(collection) = value.collection.as_ref().filter(|_| self.raw) {
            return Err(GetCommandError::RawCollection(collection.value_type()).into());
        }
        match value.siblings.as_slice() {
            _ if self.output.json => output::print_json(&KeyDocument::from_get(key, value.clone()))?,
            _ if !value.exists() => {
                let age = value.staleness_bound.map(|bound| format!(" (staleness {})", format_bound(bound)));
                output::print_stderr(&format!(
                    "{} has no value{}",
                    text::readable(&key),
                    age.unwrap_or_default()
                ));
                if self.metadata {
                    output::print(&render(&value))?;
                }
            }
            [only] if self.raw && value.conflicting_deletes.is_empty() => output::print_bytes(&only.value)?,
            values if self.raw => {
                return Err(
                    GetCommandError::RawSiblings(values.len() + value.conflicting_deletes.len()).into()
                );
            }
            _ => output::print(&render(&value))?,
        }
        Ok(if value.exists() { Exit::Success } else { Exit::NotFound })
    }
}

/// Formats a read's result for a terminal.
fn render(value: &GetResult) -> String {
    let mut rows = match value.siblings.as_slice() {
        [only] => vec![("value".to_owned(), text::readable(&only.value).into_owned())],
        siblings => numbered_siblings(siblings),
    };
    let delete = || ("conflict".to_owned(), CONFLICTING_DELETE.to_owned());
    rows.extend((!value.conflicting_deletes.is_empty()).then(delete));
    rows.extend(value.collection.iter().flat_map(typed::value_rows));
    rows.extend(value.ttl.map(|ttl| ("ttl".to_owned(), typed::format_ttl(ttl))));
    if !value.context.is_empty() {
        rows.push(("context".to_owned(), value.context.to_string()));
    }
    if let Some(metadata) = &value.metadata {
        let versions: Vec<WireDot> = value.siblings.iter().map(|sibling| sibling.dot).collect();
        rows.push(("dots".to_owned(), format_dots(&versions)));
        rows.push(("tombstones".to_owned(), format_dots(&metadata.tombstones)));
        rows.push(("covers".to_owned(), format_covered(metadata)));
        rows.push(("replicas".to_owned(), metadata.replicas.join(", ")));
    }
    let staleness =
        value.staleness.map(|it| it.to_string()).into_iter().chain(value.staleness_bound.map(format_bound));
    let staleness = staleness.reduce(|verdict, bound| format!("{verdict}, {bound}"));
    rows.extend(staleness.map(|staleness| ("staleness".to_owned(), staleness)));
    fields(&rows)
}

fn format_bound(bound: Duration) -> String {
    format!("at most {} ms", bound.as_millis())
}

/// Returns one row per sibling, numbered from 1.
pub(crate) fn numbered_siblings(siblings: &[Sibling]) -> Vec<(String, String)> {
    let row = |(index, sibling): (usize, &Sibling)| {
        (format!("sibling {}", index + 1), text::readable(&sibling.value).into_owned())
    };
    siblings.iter().enumerate().map(row).collect()
}

fn format_dots(dots: &[WireDot]) -> String {
    match dots {
        [] => "none".to_owned(),
        dots => dots.iter().map(|&dot| text::dot(dot)).collect::<Vec<_>>().join(", "),
    }
}

/// Formats the versions that a context covers: a range from 1 for each actor, followed by individual dots.
fn format_covered(metadata: &CausalMetadata) -> String {
    let range = |&(actor, seq): &WireDot| match seq {
        1 => text::dot((actor, 1)),
        _ => format!("{}-{seq}", text::dot((actor, 1))),
    };
    let parts: Vec<String> =
        metadata.vv.iter().map(range).chain(metadata.dots.iter().map(|&dot| text::dot(dot))).collect();
    if parts.is_empty() { "nothing".to_owned() } else { parts.join(", ") }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn value(values: &[&str]) -> GetResult {
        let sibling = |(seq, value): (u64, &&str)| Sibling {
            dot: (0xab, seq),
            written_at_ms: 7,
            value: Bytes::copy_from_slice(value.as_bytes()),
        };
        GetResult::new((1..).zip(values).map(sibling).collect(), "Y29udGV4dA".parse().unwrap())
    }

    fn sample_metadata() -> CausalMetadata {
        CausalMetadata {
            vv: vec![(0xab, 3), (0xcd, 1)],
            dots: vec![(0xcd, 9)],
            tombstones: vec![],
            replicas: vec!["a".to_owned(), "b".to_owned()],
        }
    }

    #[test]
    fn one_value_and_its_context() {
        assert_eq!(render(&value(&["tea"])), "value    tea\ncontext  Y29udGV4dA\n");
    }

    #[test]
    fn siblings_are_numbered() {
        assert_eq!(
            render(&value(&["tea", "two\nlines"])),
            "sibling 1  tea\nsibling 2  \"two\\nlines\"\ncontext    Y29udGV4dA\n"
        );
    }

    #[test]
    fn causal_metadata_is_rendered() {
        let mut value = value(&["tea"]);
        value.metadata = Some(sample_metadata());
        assert_eq!(
            render(&value),
            "value       tea\n\
             context     Y29udGV4dA\n\
             dots        00000000000000ab:1\n\
             tombstones  none\n\
             covers      00000000000000ab:1-3, 00000000000000cd:1, 00000000000000cd:9\n\
             replicas    a, b\n"
        );
    }

    #[test]
    fn json_includes_all_fields() {
        let mut value = value(&["tea"]);
        value.metadata = Some(sample_metadata());
        let expected = json!({
            "key": "cart",
            "siblings": [{"value": "tea", "dot": "00000000000000ab:1", "written_at_ms": 7}],
            "context": "Y29udGV4dA",
            "metadata": {
                "version_vector": ["00000000000000ab:3", "00000000000000cd:1"],
                "extra_dots": ["00000000000000cd:9"],
                "tombstones": [],
                "replicas": ["a", "b"],
            },
        });
        assert_eq!(json!(KeyDocument::from_get("cart".into(), value)), expected);
    }
}
