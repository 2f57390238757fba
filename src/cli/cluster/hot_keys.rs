//! `chinwag cluster hot-keys`: lists the keys whose requests have lately cost the most.

use chinwag_client::hot_keys::{HOT_KEYS_MAX, HotKeyReport};
use chinwag_gateway::documents::JsonBytes;
use clap::builder::RangedU64ValueParser;
use serde::Serialize;

use crate::cli::connection::{ConnectionArgs, OutputArgs};
use crate::cli::failure::{CliError, Exit};
use crate::cli::output;
use crate::cli::output::table::{Align, table};
use crate::cli::output::text::readable;
use crate::cli::request::read_failed;

/// List the keys that have lately cost the cluster the most
///
/// Prints one line for each key, with its share of the cost of all requests in the last 10 to 20 seconds. A key's
/// cost grows with the number of its reads and writes, and with its size. Each member of a set and each field of a
/// hash counts as a sibling. The figures of a key with less than 1 % may be too low.
///
/// The command needs the permission to read all keys of the listed buckets.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Find the key that slows the cluster down
  chinwag cluster hot-keys

  # List the 50 most costly keys of one bucket
  chinwag cluster hot-keys --bucket carts --limit 50")]
pub(crate) struct HotKeysCommand {
    /// List only the keys of this bucket
    #[arg(long, value_name = "NAME")]
    bucket: Option<String>,

    /// The most keys to list
    #[arg(long, value_name = "COUNT", default_value_t = 10)]
    #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(1..=HOT_KEYS_MAX as u64))]
    limit: usize,

    #[command(flatten)]
    output: OutputArgs,

    #[command(flatten)]
    connection: ConnectionArgs,
}

#[derive(Serialize)]
struct HotKeysDocument<'a> {
    keys: Vec<HotKeyRow<'a>>,
    missing_nodes: &'a [String],
}

#[derive(Serialize)]
struct HotKeyRow<'a> {
    bucket: &'a str,
    key: JsonBytes,
    #[serde(skip)]
    raw_key: &'a [u8],
    /// The key's part of the cost of all keys, from 0 to 1.
    share: f64,
    requests_per_second: f64,
    bytes: u64,
    siblings: u64,
}

impl HotKeysCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let client = self.connection.client()?;
        let response = client.admin().hot_keys(self.bucket).await;
        client.close().await;
        let report = response.map_err(read_failed)?;
        let keys = rows(&report, self.limit);
        if self.output.json {
            output::print_json(&HotKeysDocument { keys, missing_nodes: &report.missing_nodes })?;
        } else if keys.is_empty() {
            output::print_stderr("No key has been read or written lately.");
        } else {
            output::print(&render(&keys))?;
        }
        if !report.missing_nodes.is_empty() {
            output::print_stderr(&format!(
                "warning: the requests of {} are not included; a node reports them only if it is reachable",
                report.missing_nodes.join(", ")
            ));
        }
        Ok(Exit::Success)
    }
}

fn rows(report: &HotKeyReport, limit: usize) -> Vec<HotKeyRow<'_>> {
    let rows = report.keys.iter().take(limit).map(|key| HotKeyRow {
        bucket: &key.bucket,
        key: key.key.clone().into(),
        raw_key: &key.key,
        share: key.cost as f64 / report.total_cost.max(1) as f64,
        requests_per_second: key.requests_per_hour as f64 / 3600.0,
        bytes: key.bytes,
        siblings: key.siblings,
    });
    rows.collect()
}

fn render(keys: &[HotKeyRow<'_>]) -> String {
    let figures = ["share", "requests/s", "bytes", "siblings"].map(|heading| (heading, Align::Right));
    let cells = |row: &HotKeyRow<'_>| {
        vec![
            row.bucket.to_owned(),
            readable(row.raw_key).into_owned(),
            format!("{:.1} %", 100.0 * row.share),
            format!("{:.1}", row.requests_per_second),
            row.bytes.to_string(),
            row.siblings.to_string(),
        ]
    };
    table(
        &[&[("bucket", Align::Left), ("key", Align::Left)], &figures[..]].concat(),
        &Vec::from_iter(keys.iter().map(cells)),
    )
}

#[cfg(test)]
mod tests {
    use chinwag_client::hot_keys::HotKey;

    use super::*;

    #[test]
    fn table_has_the_share_and_the_rate_of_each_key() {
        let key = HotKey {
            bucket: "tags".to_owned(),
            key: (&b"\xff"[..]).into(),
            requests_per_hour: 9000,
            bytes: 8000,
            siblings: 1000,
            cost: 300,
        };
        let report =
            HotKeyReport { keys: vec![key.clone(), key], total_cost: 800, missing_nodes: Vec::new() };
        assert_eq!(
            render(&rows(&report, 1)),
            "bucket  key       share  requests/s  bytes  siblings\ntags    b\"\\xff\"  37.5 %         2.5   8000      1000\n"
        );
        assert_eq!(serde_json::json!(rows(&report, 1))[0]["key"], serde_json::json!({ "base64": "/w==" }));
    }
}
