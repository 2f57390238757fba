//! The `[buckets.NAME]` tables of a node's configuration file, and their conversion to buckets.

use std::collections::BTreeMap;

use chinwag_node::buckets::{DEFAULT, from_settings};
use chinwag_node::{BucketKind, Buckets, BucketsError};

use crate::cli::bucket::BucketOptions;

/// A `[buckets.NAME]` table is invalid. The node was not started.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BucketTableError {
    #[error("[buckets.{name}]: {reason}")]
    Table { name: String, reason: String },
    #[error("--kind {flag} conflicts with kind = {table} in [buckets.default]")]
    DefaultKind { flag: BucketKind, table: toml::Value },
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

/// Converts the tables to buckets. `default_kind` is the node's setting `kind`.
pub(crate) fn parse_buckets(
    tables: &BTreeMap<String, toml::Table>,
    default_kind: Option<BucketKind>,
) -> Result<Buckets, BucketTableError> {
    let mut tables = tables.clone();
    if let Some(flag) = default_kind {
        let default = tables.entry(DEFAULT.to_owned()).or_default();
        if let Some(table) = default.insert("kind".to_owned(), flag.name().into())
            && table.as_str() != Some(flag.name())
        {
            return Err(BucketTableError::DefaultKind { flag, table });
        }
    }
    // Deserialize each table separately, so that an error can name its table.
    let bucket = |(name, table): (String, toml::Table)| {
        let invalid = |reason: String| BucketTableError::Table {
            name: name.clone(),
            reason: reason.trim_end().to_owned(),
        };
        let options = table.try_into::<BucketOptions>().map_err(|error| invalid(error.to_string()))?;
        from_settings(&name, &options.settings()).map_err(|error| invalid(error.to_string()))
    };
    let buckets: Result<Vec<_>, _> = tables.into_iter().map(bucket).collect();
    Ok(Buckets::new(buckets?)?)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use chinwag_node::Bucket;
    use chinwag_node::membership::ReplicationFactor;
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, Deserialize)]
    struct File {
        buckets: BTreeMap<String, toml::Table>,
    }

    fn read(toml: &str) -> anyhow::Result<Buckets> {
        let file: File = toml::from_str(toml)?;
        Ok(parse_buckets(&file.buckets, None)?)
    }

    #[test]
    fn default_bucket_becomes_lww_by_table_or_flag() {
        let flag =
            |toml: &str| parse_buckets(&toml::from_str::<File>(toml).unwrap().buckets, Some(BucketKind::Lww));
        let by_table = read("[buckets.default]\nkind = \"lww\"\n[buckets.carts]\nn = 5").unwrap();
        assert_eq!(flag("[buckets.carts]\nn = 5").unwrap(), by_table);
        assert_eq!(flag("[buckets.carts]\nn = 5\n[buckets.default]\nkind = \"lww\"").unwrap(), by_table);
        let error = flag("[buckets.default]\nkind = \"siblings\"").unwrap_err().to_string();
        assert!(error.contains("--kind lww conflicts"), "{error}");
    }

    #[test]
    fn table_converts_to_bucket() {
        let toml = "[buckets.carts]\nn = 5\nttl = \"1h\"\nvalue_bytes_max = 100\nsiblings_max = 3\n[buckets.seen]\nkind = \"lww\"";
        let carts = Bucket {
            n: Some(ReplicationFactor::new(5).unwrap()),
            ttl: Some(Duration::from_secs(3600)),
            value_bytes_max: Some(100),
            siblings_max: Some(3),
            delete_retention: Duration::from_hours(24),
            ..Bucket::new("carts")
        };
        let seen = Bucket { kind: BucketKind::Lww, ..Bucket::new("seen") };
        assert_eq!(read(toml).unwrap(), Buckets::new([carts, seen]).unwrap());
    }

    #[test]
    fn error_names_the_invalid_table() {
        for (toml, expected) in [
            ("[buckets.carts]\nn = 16", "[buckets.carts]: invalid replication factor 16: expected 1 to 15"),
            ("[buckets.carts]\nttl = \"1\"", "[buckets.carts]: expected a positive duration"),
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
