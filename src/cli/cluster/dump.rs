//! `chinwag cluster dump`: prints all data that one node stores locally, page by page.

use chinwag_client::wire::{DumpEntry, WireDot};
use chinwag_client::{Client, RequestError};

use crate::cli::connection::{ConnectionArgs, OutputArgs};
use crate::cli::failure::{CliError, Exit};
use crate::cli::output::stored_key::{StoredKeyDocument, VersionDocument};
use crate::cli::output::text::{self, readable};
use crate::cli::output::{self, json_line};
use crate::cli::request::read_failed;

/// Print all data stored on one node
///
/// Reads only the node's local store, and prints one line per version. The keys are printed first, sorted by
/// bucket and by position on the ring. They are followed by the hints (writes that the node holds for
/// unreachable replicas). With --json, each line is a JSON object for one key.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Save the contents of one node as JSON lines
  chinwag cluster dump --connect 10.0.0.2 --json > node.jsonl")]
pub(crate) struct DumpCommand {
    #[command(flatten)]
    output: OutputArgs,

    #[command(flatten)]
    connection: ConnectionArgs,
}

impl DumpCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let client = self.connection.first_node_client()?;
        let printed = print_all(&client, self.output.json).await;
        client.close().await;
        printed.map(|()| Exit::Success)
    }
}

async fn print_all(client: &Client, as_json: bool) -> Result<(), CliError> {
    let mut after = None;
    loop {
        let page = client.admin().dump(after.clone()).await.map_err(read_failed)?;
        if !as_json && after.is_none() {
            output::print_chunk(HEADINGS)?;
        }
        let format = |entry: DumpEntry| {
            if as_json { json_line(&StoredKeyDocument::from(entry)) } else { render(&entry) }
        };
        output::print_chunk(&String::from_iter(page.entries.into_iter().map(format)))?;
        if page.next.is_none() {
            return Ok(());
        }
        if page.next == after {
            let repeated = "the node returned the same page twice".to_owned();
            return Err(read_failed(RequestError::Protocol(repeated)));
        }
        after = page.next;
    }
}

// Pages are printed as they arrive, so the column widths are fixed. Keys rarely exceed their column.
const HEADINGS: &str = "partition  bucket    key                       version               value\n";

/// Formats an entry as one line per version.
fn render(entry: &DumpEntry) -> String {
    let mut out = String::new();
    for (dot, value) in &entry.versions {
        let value = match value {
            Some(value) => readable(value),
            None => "(deleted)".into(),
        };
        let hint = entry.hint_for.as_ref().map(|node| format!("  (hint for {node})"));
        out.push_str(&format!(
            "{:>9}  {:<8}  {:<24}  {:<20}  {value}{}\n",
            entry.partition,
            entry.bucket,
            readable(&entry.key),
            text::dot(*dot),
            hint.unwrap_or_default()
        ));
    }
    out
}

impl From<DumpEntry> for StoredKeyDocument {
    fn from(DumpEntry { bucket, key, partition, hint_for, versions }: DumpEntry) -> Self {
        let version = |(dot, value): (WireDot, Option<bytes::Bytes>)| match value {
            Some(value) => VersionDocument::Value { dot: text::dot(dot), value: value.into() },
            None => VersionDocument::Tombstone { dot: text::dot(dot), deleted: true },
        };
        let versions = versions.into_iter().map(version).collect();
        Self { bucket, key: key.into(), partition: Some(partition), hint_for, versions }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn entry(hint_for: Option<&str>) -> DumpEntry {
        DumpEntry {
            bucket: "default".to_owned(),
            key: "cart".into(),
            partition: 63,
            hint_for: hint_for.map(str::to_owned),
            versions: vec![((0xab, 7), Some("2 x tea".into())), ((0xcd, 1), None)],
        }
    }

    #[test]
    fn one_line_per_version_under_the_headings() {
        assert_eq!(
            format!("{HEADINGS}{}", render(&entry(Some("d")))),
            "partition  bucket    key                       version               value\n       \
             63  default   cart                      00000000000000ab:7    2 x tea  (hint for d)\n       \
             63  default   cart                      00000000000000cd:1    (deleted)  (hint for d)\n"
        );
    }

    #[test]
    fn one_json_object_per_key() {
        let expected = json!({
            "key": "cart", "bucket": "default", "partition": 63,
            "versions": [{"value": "2 x tea", "dot": "00000000000000ab:7"}, {"deleted": true, "dot": "00000000000000cd:1"}],
        });
        assert_eq!(json!(StoredKeyDocument::from(entry(None))), expected);
        assert_eq!(json!(StoredKeyDocument::from(entry(Some("d"))))["hint_for"], "d");
    }
}
