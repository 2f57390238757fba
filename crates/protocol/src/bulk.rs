//! The message types for exporting and importing whole buckets. Cluster backups, restores and bucket copies
//! are built from these requests.
//!
//! [`BucketCatalog`] and [`ExportedKey`] are also stored in backup files, so a change to their encodings
//! needs a new version of the backup format.

use std::collections::BTreeSet;

use bytes::Bytes;
use chinwag_membership::ClusterParameters;
pub use chinwag_topology::Bucket;
use serde::{Deserialize, Serialize};

use crate::register::RegisterValue;
use crate::typed::{Expiry, TypedValue};
use crate::wire::Consistency;

/// The maximum number of keys in an exported page or an import request.
pub const BULK_KEYS_MAX: usize = 256;

/// A step of an export or an import. Every step is idempotent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BulkRequest {
    /// Returns the cluster's buckets, once the node has synchronized its configuration with its peers.
    Catalog,
    /// Returns one page of the keys of a partition.
    Export(ExportRequest),
    /// Creates a bucket as the target of an import, and returns the catalog. An existing bucket must have the
    /// same kind; it keeps its settings. The version floor of a register bucket is raised to the given floor or
    /// to the current time, whichever is higher.
    Prepare {
        /// The bucket. Its `last_import` is the one that the importer saw when it found the bucket empty. The
        /// request fails if another import has begun since, or has not finished.
        bucket: Bucket,
        /// A random number that identifies the import.
        nonce: u64,
    },
    /// Writes exported keys to a strict quorum of their replicas.
    Import(ImportRequest),
    /// Ends an import, so that the bucket accepts another one, and returns the catalog.
    Finish {
        /// The target of the import.
        bucket: BucketRef,
        /// The nonce of the `Prepare` request.
        nonce: u64,
    },
    /// Fails unless all these buckets could be created or given these settings, and returns the catalog. Changes
    /// nothing.
    CheckBuckets(Vec<Bucket>),
    /// Finds the partitions whose export would return nothing.
    FindEmpty {
        /// The bucket to read.
        bucket: BucketRef,
        /// See [`ExportRequest::consistency`].
        consistency: Consistency,
    },
    /// Returns the values of exported keys, so that the client can restore them with ordinary writes. Changes nothing.
    Decode {
        /// The name of the bucket that is to receive the values.
        bucket: String,
        /// Up to [`BULK_KEYS_MAX`] keys.
        keys: Vec<ExportedKey>,
    },
}

/// The response to a [`BulkRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BulkResponse {
    /// The response to `Catalog`, `Prepare` and `Finish`.
    Catalog(BucketCatalog),
    /// The response to `Export`.
    Exported(ExportPage),
    /// The response to `Import`.
    Imported,
    /// The response to `FindEmpty`.
    Empty(EmptyPartitions),
    /// The response to `Decode`.
    Decoded {
        /// A random number, from which the client derives idempotency keys.
        nonce: u64,
        /// The result for each key of the request.
        keys: Vec<DecodedKey>,
    },
}

/// The result of decoding an [`ExportedKey`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DecodedKey {
    /// The key's value, which the bucket accepts.
    Value(SavedValue),
    /// The key has no value to restore: it is deleted, has expired, or is a register that expires.
    Skipped,
    /// The key's value, and the reason why the bucket would reject it.
    Rejected(SavedValue, String),
}

/// The value of a key in a backup. Each expiry is [`Expiry::Never`] or [`Expiry::AtMs`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SavedValue {
    /// The siblings that have not expired.
    Siblings(Vec<(Bytes, Expiry)>),
    /// The value of a last-writer-wins key.
    Lww(Bytes, Expiry),
    /// The value of a typed key.
    Typed(TypedValue, Expiry),
    /// The value of a register.
    Register(Bytes),
}

/// The partitions in which enough replicas have responded, and none of them has a record of a bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EmptyPartitions {
    /// All these partitions.
    pub all: BTreeSet<u16>,
    /// The empty partitions of which some replica has not responded. See [`ExportPage::is_degraded`].
    pub degraded: BTreeSet<u16>,
}

/// A cluster's buckets at one time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketCatalog {
    /// The cluster's id.
    pub cluster: u64,
    /// The cluster time, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// A random number that identifies the operation for which the catalog was requested.
    pub nonce: u64,
    /// The parameters that map a key to its partition, with the current default replication factor.
    pub parameters: ClusterParameters,
    /// The buckets, sorted by name.
    pub buckets: Vec<Bucket>,
}

/// Encodes a [`BucketCatalog`] as backups and release 0.5 do, for `#[serde(with)]`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(remote = "BucketCatalog")]
pub struct CatalogFormat1 {
    cluster: u64,
    time_ms: u64,
    nonce: u64,
    parameters: ClusterParameters,
    #[serde(with = "chinwag_topology::format_1::buckets")]
    buckets: Vec<Bucket>,
}

impl BucketCatalog {
    /// Returns the bucket called `name`, if it exists.
    pub fn bucket(&self, name: &str) -> Option<&Bucket> {
        self.buckets.iter().find(|bucket| bucket.name == name)
    }
}

/// Identifies a bucket, and distinguishes it from a later bucket of the same name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketRef {
    /// The bucket's name.
    pub name: String,
    /// The bucket's [incarnation](chinwag_topology::BucketLifecycle::incarnation).
    pub incarnation: u32,
}

impl From<&Bucket> for BucketRef {
    fn from(bucket: &Bucket) -> Self {
        Self { name: bucket.name.clone(), incarnation: bucket.lifecycle.incarnation }
    }
}

/// A request for one page of the keys that a bucket has in a partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportRequest {
    /// The bucket to read.
    pub bucket: BucketRef,
    /// The partition to read.
    pub partition: u16,
    /// The previous page's `next`, or `None` for the first page.
    pub after: Option<Bytes>,
    /// How many replicas must respond. All reachable replicas are read. Registers require a majority.
    pub consistency: Consistency,
}

/// One page of keys, merged from the replicas of a partition.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportPage {
    /// The keys that have a value or a retained delete.
    pub keys: Vec<ExportedKey>,
    /// True if the page omits a deleted or expired key whose record has not been purged yet.
    pub has_tombstones: bool,
    /// True if a replica did not respond, so that the page lacks any writes that only that replica has.
    /// Also true at level `one` if the node cannot confirm which nodes are the replicas.
    pub is_degraded: bool,
    /// The reason why the page may lack keys: a key is too large to export or, at level `one`, all replicas that
    /// responded are still receiving data.
    pub shortfall: Option<String>,
    /// The `after` for the next page, or `None` on the last page.
    pub next: Option<Bytes>,
}

/// A key and its data, in a form that does not depend on the cluster that stored them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportedKey {
    /// The key, in the form that clients use.
    pub key: Bytes,
    /// The key's data.
    pub data: ExportedData,
}

/// The data of an [`ExportedKey`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExportedData {
    /// The siblings of a key, with their write times and expiry times.
    Siblings {
        /// The number of siblings. An import gives each of them a new dot.
        count: u32,
        /// The key state in the storage layer's encoding.
        state: Bytes,
    },
    /// The value of a register.
    Register(RegisterValue),
    /// The tombstones of a deleted key, within its bucket's delete retention.
    RetainedDelete {
        /// The number of versions. An import gives each of them a new dot.
        count: u32,
        /// The key state in the storage layer's encoding.
        state: Bytes,
    },
}

impl ExportedKey {
    /// Returns false for a retained delete.
    pub const fn has_value(&self) -> bool {
        !matches!(self.data, ExportedData::RetainedDelete { .. })
    }

    /// Returns the size of the key and its encoded data, in bytes.
    pub fn bytes(&self) -> usize {
        let (ExportedData::Siblings { state: data, .. }
        | ExportedData::RetainedDelete { state: data, .. }
        | ExportedData::Register(RegisterValue { value: data, .. })) = &self.data;
        self.key.len() + data.len()
    }
}

/// A request to write exported keys to a bucket.
///
/// The importer assigns the dots, so a repeated request writes the same versions and creates no siblings. The
/// importer must use an actor of its own, and must number the versions of each partition from 1 without gaps.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportRequest {
    /// The bucket to write.
    pub bucket: BucketRef,
    /// The actor of the new dots.
    pub actor: u64,
    /// Up to [`BULK_KEYS_MAX`] keys, each with the sequence number of its first dot. Registers have no dots.
    pub keys: Vec<(u64, ExportedKey)>,
}
