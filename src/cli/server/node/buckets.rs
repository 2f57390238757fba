//! The `[buckets.NAME]` tables of a node's configuration file: their syntax and their conversion to buckets.

use std::collections::BTreeMap;

use chinwag_node::buckets::DEFAULT;
use chinwag_node::membership::{ReplicationFactor, ReplicationFactorError};
use chinwag_node::{Bucket, BucketKind, Buckets, BucketsError, ReadFanout, ReadPolicy, ReadRepair};
use serde::Deserialize;

/// The contents of one `[buckets.NAME]` table.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
struct BucketTable {
    kind: BucketKind,
    n: Option<u8>,
    ttl: Option<String>,
    value_bytes_max: Option<usize>,
    siblings_max: Option<usize>,
    db: Option<u32>,
    loose_conditions: bool,
    read_fanout: ReadFanout,
    speculative_retry: Option<String>,
    read_repair: Option<ReadRepair>,
    max_staleness: Option<String>,
}

/// A `[buckets.NAME]` table is invalid. The node was not started.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BucketTableError {
    #[error("[buckets.{name}]: {reason}")]
    Table { name: String, reason: String },
    #[error("[buckets.{name}]: {source}")]
    ReplicationFactor { name: String, source: ReplicationFactorError },
    #[error("[buckets.{name}]: invalid {setting} `{text}`: {source}")]
    Duration { name: String, setting: &'static str, text: String, source: humantime::DurationError },
    #[error("--last-write-wins conflicts with kind = \"siblings\" in [buckets.default]")]
    LastWriteWins,
    #[error(transparent)]
    Buckets(#[from] BucketsError),
}

impl BucketTableError {
    /// Returns a suggested remedy, if one is known.
    pub(crate) fn hint(&self) -> Option<String> {
        match self {
            Self::Buckets(error) => error.hint(),
            _ => None,
        }
    }
}

/// Converts the tables to buckets. `last_write_wins` makes the default bucket an LWW bucket.
pub(crate) fn parse_buckets(
    tables: &BTreeMap<String, toml::Table>,
    last_write_wins: bool,
) -> Result<Buckets, BucketTableError> {
    let mut tables = tables.clone();
    if last_write_wins {
        let kind = tables.entry(DEFAULT.to_owned()).or_default().insert("kind".to_owned(), "lww".into());
        if kind.is_some_and(|kind| kind.as_str() == Some("siblings")) {
            return Err(BucketTableError::LastWriteWins);
        }
    }
    let bucket = |(name, table): (&String, &toml::Table)| {
        // Deserialize each table separately, so that an error can name its table.
        let settings = table.clone().try_into::<BucketTable>();
        let settings = settings.map_err(|error| BucketTableError::Table {
            name: name.clone(),
            reason: error.to_string().trim_end().to_owned(),
        })?;
        settings.to_bucket(name)
    };
    let buckets: Result<Vec<_>, _> = tables.iter().map(bucket).collect();
    Ok(Buckets::new(buckets?)?)
}

impl BucketTable {
    fn to_bucket(&self, name: &str) -> Result<Bucket, BucketTableError> {
        let replication_factor = |n| {
            ReplicationFactor::new(n)
                .map_err(|source| BucketTableError::ReplicationFactor { name: name.to_owned(), source })
        };
        let duration = |setting, text: &String| {
            humantime::parse_duration(text).map_err(|source| BucketTableError::Duration {
                name: name.to_owned(),
                setting,
                text: text.clone(),
                source,
            })
        };
        let duration_or_off = |setting, text: &Option<String>| {
            text.as_ref().filter(|text| *text != "off").map(|text| duration(setting, text)).transpose()
        };
        let retry =
            self.speculative_retry.as_ref().map(|text| duration("speculative-retry", text)).transpose()?;
        Ok(Bucket {
            kind: self.kind,
            n: self.n.map(replication_factor).transpose()?,
            ttl: duration_or_off("ttl", &self.ttl)?,
            value_bytes_max: self.value_bytes_max,
            siblings_max: self.siblings_max,
            db: self.db,
            loose_conditions: self.loose_conditions,
            read_policy: ReadPolicy {
                fanout: self.read_fanout,
                speculative_retry: retry.unwrap_or(ReadPolicy::DEFAULT.speculative_retry),
                repair: self.read_repair,
                max_staleness: duration_or_off("max-staleness", &self.max_staleness)?,
            },
            ..Bucket::new(name)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[derive(Debug, Deserialize)]
    struct File {
        buckets: BTreeMap<String, toml::Table>,
    }

    fn read(toml: &str) -> anyhow::Result<Buckets> {
        let file: File = toml::from_str(toml)?;
        Ok(parse_buckets(&file.buckets, false)?)
    }

    #[test]
    fn default_bucket_becomes_lww_by_table_or_flag() {
        let flag = |toml: &str| parse_buckets(&toml::from_str::<File>(toml).unwrap().buckets, true);
        let by_table = read("[buckets.default]\nkind = \"lww\"\n[buckets.carts]\nn = 5").unwrap();
        assert_eq!(flag("[buckets.carts]\nn = 5").unwrap(), by_table);
        assert_eq!(flag("[buckets.carts]\nn = 5\n[buckets.default]\nkind = \"lww\"").unwrap(), by_table);
        let error = flag("[buckets.default]\nkind = \"siblings\"").unwrap_err().to_string();
        assert!(error.contains("--last-write-wins conflicts"), "{error}");
    }

    #[test]
    fn table_converts_to_bucket() {
        let toml = "[buckets.carts]\nn = 5\nttl = \"1h\"\nvalue-bytes-max = 100\nsiblings-max = 3\n[buckets.seen]\nkind = \"lww\"";
        let carts = Bucket {
            n: Some(ReplicationFactor::new(5).unwrap()),
            ttl: Some(Duration::from_secs(3600)),
            value_bytes_max: Some(100),
            siblings_max: Some(3),
            ..Bucket::new("carts")
        };
        let seen = Bucket { kind: BucketKind::Lww, ..Bucket::new("seen") };
        assert_eq!(read(toml).unwrap(), Buckets::new([carts, seen]).unwrap());
    }

    #[test]
    fn error_names_the_invalid_table() {
        for (toml, expected) in [
            ("[buckets.carts]\nn = 16", "[buckets.carts]: invalid replication factor 16: expected 1 to 15"),
            ("[buckets.carts]\nttl = \"1\"", "[buckets.carts]: invalid ttl `1`"),
            ("[buckets.default]\nn = 3", "`default`: the default bucket always uses"),
            ("[buckets.carts]\nkind = \"sibling\"", "[buckets.carts]: unknown variant `sibling`"),
            ("[buckets.carts]\nttl = 5", "[buckets.carts]: invalid type"),
            ("[buckets.carts]\ntll = \"1h\"", "[buckets.carts]: unknown field `tll`"),
        ] {
            let error = read(toml).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
