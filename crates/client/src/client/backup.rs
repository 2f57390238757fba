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
mod live_restore;
mod restore;
mod transfer;

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use chinwag_protocol::Consistency;
use chinwag_protocol::auth::AccessPolicy;
use chinwag_protocol::bulk::ExportedKey;
pub use chinwag_protocol::bulk::{Bucket, BucketCatalog};
use chinwag_protocol::wire::ErrorCode;
pub use error::{BackupFileError, TransferError};
pub use file::{BackupHeader, BackupManifest, BucketContents, ClusterBackupReader};
use file::{ClusterBackupWriter, KeyChunk};
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
pub use live_restore::{LiveRestoreOptions, LiveRestorePlan, RestoreOutcome, RestoredKey};
pub use restore::{RestoreId, RestoreIdError, RestoreOptions, RestorePlan, SupersededCredentials};
use transfer::{BucketImport, PartitionExport, check_target};

use super::{AdminClient, RequestError};

/// The number of partitions that a backup reads at the same time. Each has one page in flight.
const CONCURRENT_PARTITIONS: usize = 8;
/// The number of buckets that a backup checks for keys at the same time.
const CONCURRENT_LISTINGS: usize = 64;

/// The progress of a backup, restore or copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransferProgress<'a> {
    /// The bucket that is being read.
    pub bucket: &'a str,
    /// The number of keys of that bucket that were transferred so far.
    pub keys: u64,
    /// The share of that bucket's partitions that were transferred so far, from 0 to 100.
    pub percent: u32,
}

impl<'a> TransferProgress<'a> {
    fn new(catalog: &BucketCatalog, bucket: &'a Bucket, finished_partitions: u32, keys: u64) -> Self {
        let percent = 100 * finished_partitions / catalog.parameters.partitions.count();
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
    /// The backup continues if a partition has too few replicas, or if a bucket that had keys is deleted
    /// meanwhile. The affected partitions are recorded as missing, so **check [`BackupManifest::is_complete`]**.
    ///
    /// # Errors
    /// [`TransferError::Request`] if a request keeps failing for the client's timeout, or
    /// [`TransferError::Write`]. The output is then truncated, and readers reject it.
    pub async fn backup_cluster(
        self,
        out: impl Write,
        mut on_progress: impl FnMut(TransferProgress<'_>),
    ) -> Result<BackupManifest, TransferError> {
        let catalog = self.client.catalog().await?;
        let mut were_empty = Vec::new();
        for buckets in catalog.buckets.chunks(CONCURRENT_LISTINGS) {
            were_empty.extend(join_all(buckets.iter().map(|bucket| self.is_empty(bucket))).await);
        }
        let header = BackupHeader {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            consistency: self.client.consistency,
            catalog,
            access_policy: match self.policy_for_backup().await {
                Err(RequestError::Response(error)) if error.code.is_unavailable() => Err(error.message),
                policy => Ok(policy?),
            },
        };
        let mut writer = ClusterBackupWriter::new(out, &header)?;
        let mut contents = Vec::new();
        let mut retry_for = self.client.timeout;
        for (index, bucket) in header.catalog.buckets.iter().enumerate() {
            let on_page = |partition, keys, progress: TransferProgress<'_>| {
                on_progress(progress);
                writer.add(KeyChunk { bucket: index, partition, keys })
            };
            contents.push(
                self.export_bucket(&header.catalog, bucket, were_empty[index], &mut retry_for, on_page)
                    .await?,
            );
        }
        writer.finish(contents.clone())?;
        Ok(BackupManifest { header, contents })
    }

    /// Returns true if `bucket` certainly has no key, or no longer exists.
    async fn is_empty(self, bucket: &Bucket) -> bool {
        match self.client.bucket(&bucket.name).list("").limit(1).candidates().await {
            Ok(page) => page.keys.is_empty() && page.next.is_none() && page.incomplete.is_none(),
            Err(_) => self.client.is_deleted(bucket).await.unwrap_or(false),
        }
    }

    /// Reads all partitions of `bucket`, and passes each page to `on_page`. A failed request is repeated for
    /// `retry_for`, which becomes zero once a partition is missing. If the bucket `was_empty` when the backup began,
    /// its deletion leaves nothing missing.
    async fn export_bucket(
        self,
        catalog: &BucketCatalog,
        bucket: &Bucket,
        was_empty: bool,
        retry_for: &mut Duration,
        mut on_page: impl FnMut(u16, Vec<ExportedKey>, TransferProgress<'_>) -> io::Result<()>,
    ) -> Result<BucketContents, TransferError> {
        let [mut unfinished, degraded] = self.client.partitions_to_export(catalog, bucket).await;
        let mut found = BucketContents { degraded, ..BucketContents::default() };
        let partitions = catalog.parameters.partitions;
        let mut waiting =
            unfinished.clone().into_iter().map(|it| PartitionExport::new(self.client, bucket, it));
        let mut requests: FuturesUnordered<_> = waiting
            .by_ref()
            .take(CONCURRENT_PARTITIONS)
            .map(|export| export.into_next_page(*retry_for))
            .collect();
        while let Some((export, page)) = requests.next().await {
            let partition = export.partition;
            match page {
                Ok(Some(page)) => {
                    found.record(partition, &page);
                    let finished = partitions.count() - u32::try_from(unfinished.len()).unwrap_or(0);
                    on_page(
                        partition,
                        page.keys,
                        TransferProgress::new(catalog, bucket, finished, found.keys),
                    )?;
                    if page.next.is_some() {
                        requests.push(export.into_next_page(*retry_for));
                        continue;
                    }
                }
                Ok(None) => {}
                Err(RequestError::Response(error)) if error.code.is_unavailable() => {
                    found.missing.insert(partition, error.message);
                    // The backup is incomplete in any case, so do not wait for each partition.
                    *retry_for = Duration::ZERO;
                }
                Err(error)
                    if error.code() == ErrorCode::Invalid && self.client.is_deleted(bucket).await? =>
                {
                    if !was_empty {
                        let reason = "the bucket was deleted during the backup";
                        found
                            .missing
                            .extend(unfinished.into_iter().map(|partition| (partition, reason.to_owned())));
                    }
                    break;
                }
                Err(error) => return Err(error.into()),
            }
            unfinished.remove(&partition);
            requests.extend(waiting.next().map(|export| export.into_next_page(*retry_for)));
        }
        Ok(found)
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
        let [partitions, degraded] = self.client.partitions_to_export(&catalog, source).await;
        let mut copied = BucketContents { degraded, ..BucketContents::default() };
        for partition in partitions {
            let mut export = PartitionExport::new(self.client, source, partition);
            while let Some(page) = export.next_complete_page().await? {
                copied.record(partition, &page);
                import.write(page.keys).await?;
                on_progress(TransferProgress::new(&catalog, source, partition.into(), copied.keys));
            }
        }
        import.finish().await?;
        Ok(copied)
    }
}
