//! Backup and restore of a whole cluster, and copying a bucket.
//!
//! A backup holds one merged copy of each key, and nothing about the nodes that stored it. It can therefore be
//! restored into a cluster with any number of nodes, partition count and secret.
//!
//! ```no_run
//! use std::fs::File;
//!
//! use chinwag_client::Client;
//! use chinwag_client::backup::{ClusterBackupReader, RestoreOptions};
//!
//! # async fn example(old: Client, new: Client) -> Result<(), Box<dyn std::error::Error>> {
//! let manifest = old.admin().backup_cluster(File::create("cluster.backup")?, |_progress| ()).await?;
//! assert!(manifest.is_complete());
//!
//! let backup = ClusterBackupReader::new(File::open("cluster.backup")?)?;
//! new.admin().plan_restore(backup, RestoreOptions::default()).await?.run(|_progress| ()).await?;
//! # Ok(())
//! # }
//! ```

mod error;
mod file;
mod restore;
mod transfer;

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use chinwag_protocol::Consistency;
use chinwag_protocol::auth::AccessPolicy;
pub use chinwag_protocol::bulk::{Bucket, BucketCatalog};
use chinwag_protocol::wire::ErrorCode;
pub use error::{BackupFileError, TransferError};
pub use file::{BackupHeader, BackupManifest, BucketContents, ClusterBackupReader};
use file::{ClusterBackupWriter, KeyChunk};
pub use restore::{RestoreId, RestoreIdError, RestoreOptions, RestorePlan, SupersededCredentials};
use transfer::{BucketImport, PartitionExport, check_target};

use super::{AdminClient, RequestError};

/// The progress of a backup, restore or copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TransferProgress<'a> {
    /// The bucket that is being read.
    pub bucket: &'a str,
    /// The number of keys of that bucket that were transferred so far.
    pub keys: u64,
    /// The share of that bucket's partitions that were transferred so far, from 0 to 100.
    pub percent: u32,
}

impl<'a> TransferProgress<'a> {
    fn new(catalog: &BucketCatalog, bucket: &'a Bucket, partition: u16, keys: u64) -> Self {
        let percent = 100 * u32::from(partition) / catalog.parameters.partitions.count();
        Self { bucket: &bucket.name, keys, percent }
    }
}

impl AdminClient<'_> {
    /// Writes a backup of the whole cluster to `out`, and returns a description of its contents. The writes to
    /// `out` block the task. `on_progress` is called after each page of keys.
    ///
    /// Each partition is read from all its reachable replicas, which must meet the client's [consistency
    /// level](crate::Client::consistency) (a quorum by default). The backup is not a point-in-time snapshot.
    ///
    /// The backup continues if a partition has too few replicas, or if a bucket is deleted meanwhile. The
    /// affected partitions are recorded as missing, so **check [`BackupManifest::is_complete`]**.
    ///
    /// # Errors
    /// [`TransferError::Request`] if a request keeps failing for the client's timeout, or
    /// [`TransferError::Write`]. The output is then truncated, and readers reject it.
    pub async fn backup_cluster(
        self,
        out: impl Write,
        mut on_progress: impl FnMut(TransferProgress<'_>),
    ) -> Result<BackupManifest, TransferError> {
        let header = BackupHeader {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            consistency: self.client.consistency,
            catalog: self.client.catalog().await?,
            access_policy: match self.policy_for_backup().await {
                Err(RequestError::Response(error)) if error.code.is_unavailable() => Err(error.message),
                policy => Ok(policy?),
            },
        };
        let mut writer = ClusterBackupWriter::new(out, &header)?;
        let mut contents = Vec::new();
        let mut retry_for = self.client.timeout;
        for (index, bucket) in header.catalog.buckets.iter().enumerate() {
            let mut found = BucketContents::default();
            let mut partitions = header.catalog.parameters.partitions.iter().map(|it| it.0);
            while let Some(partition) = partitions.next() {
                let mut export = PartitionExport::new(self.client, bucket, partition);
                loop {
                    let page = match export.next_page(retry_for).await {
                        Ok(Some(page)) => page,
                        Ok(None) => break,
                        Err(RequestError::Response(error)) if error.code.is_unavailable() => {
                            found.missing.insert(partition, error.message);
                            // The backup is incomplete in any case, so do not wait for each partition.
                            retry_for = Duration::ZERO;
                            break;
                        }
                        Err(error)
                            if error.code() == ErrorCode::Invalid
                                && self.client.is_deleted(bucket).await? =>
                        {
                            for unread in partitions.by_ref().chain([partition]) {
                                found
                                    .missing
                                    .insert(unread, "the bucket was deleted during the backup".to_owned());
                            }
                            break;
                        }
                        Err(error) => return Err(error.into()),
                    };
                    found.record(partition, &page);
                    writer.add(KeyChunk { bucket: index, partition, keys: page.keys })?;
                    on_progress(TransferProgress::new(&header.catalog, bucket, partition, found.keys));
                }
            }
            contents.push(found);
        }
        writer.finish(contents.clone())?;
        Ok(BackupManifest { header, contents })
    }

    /// Reads the roles and credentials. At consistency level `one`, the contact node's own copy suffices.
    async fn policy_for_backup(self) -> Result<AccessPolicy, RequestError> {
        match self.access_policy().await {
            Err(RequestError::Response(error))
                if error.code.is_unavailable() && self.client.consistency == Consistency::One =>
            {
                self.poll_access_policy(None)
                    .await?
                    .map(|it| Arc::unwrap_or_clone(it.policy))
                    .ok_or_else(|| error.into())
            }
            result => result,
        }
    }

    /// Copies all keys of the bucket `from` into the bucket `to`, with their siblings and expiry times. `to` must
    /// be empty and of the same kind, and may have another replication factor. Registers get higher versions.
    ///
    /// The source is read as in [`backup_cluster`](Self::backup_cluster). Writes and deletes during the copy may
    /// be missed.
    ///
    /// # Errors
    /// After [`TransferError::Request`], `to` may hold some of the keys: delete it and start again. After any
    /// other error, nothing was changed.
    pub async fn copy_bucket(
        self,
        from: &str,
        to: &str,
        mut on_progress: impl FnMut(TransferProgress<'_>),
    ) -> Result<BucketContents, TransferError> {
        let catalog = self.client.catalog().await?;
        let find = |name: &str| catalog.bucket(name).ok_or_else(|| TransferError::NoBucket(name.to_owned()));
        let source = find(from)?;
        let target = find(to)?;
        check_target(self.client, &catalog, source, target).await?;
        let mut import = BucketImport::prepare(self.client, from, target.clone(), catalog.nonce).await?;
        let mut copied = BucketContents::default();
        for partition in catalog.parameters.partitions.iter().map(|it| it.0) {
            let mut export = PartitionExport::new(self.client, source, partition);
            while let Some(page) = export.next_complete_page().await? {
                copied.record(partition, &page);
                import.write(page.keys).await?;
                on_progress(TransferProgress::new(&catalog, source, partition, copied.keys));
            }
        }
        import.finish().await?;
        Ok(copied)
    }
}
