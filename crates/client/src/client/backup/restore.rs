//! Restoring a cluster backup into a running cluster.

use std::collections::BTreeMap;
use std::fmt;
use std::io::Read;
use std::str::FromStr;

use chinwag_protocol::bulk::{Bucket, BucketCatalog};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::file::BackupItem;
use super::transfer::{BucketImport, check_target};
use super::{BackupManifest, ClusterBackupReader, TransferError, TransferProgress};
use crate::Client;

/// The options of a restore. The default restores everything.
#[derive(Debug, Clone, Default)]
pub struct RestoreOptions {
    /// Restores only one bucket. Holds its name in the backup, and the name that it gets in the cluster.
    pub only: Option<(String, String)>,
    /// Repeats an interrupted restore of the same backup. The buckets then need not be empty.
    pub resume: Option<RestoreId>,
}

/// Identifies one restore of one backup, across all attempts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RestoreId {
    nonce: u64,
    /// A hash of the nonce and the backup's identity.
    check: u64,
}

/// The string is not a valid restore id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected the id that the interrupted restore printed")]
pub struct RestoreIdError;

impl RestoreId {
    fn new(nonce: u64, backup: &BucketCatalog) -> Self {
        Self { nonce, check: xxh3_64_with_seed(&nonce.to_be_bytes(), backup.nonce) >> u32::BITS }
    }
}

impl fmt::Display for RestoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:08x}", self.nonce, self.check)
    }
}

impl FromStr for RestoreId {
    type Err = RestoreIdError;

    fn from_str(text: &str) -> Result<Self, RestoreIdError> {
        let numbers: Vec<_> = text.split('-').map(|part| u64::from_str_radix(part, 16)).collect();
        let [Ok(nonce), Ok(check)] = numbers[..] else { return Err(RestoreIdError) };
        Ok(Self { nonce, check })
    }
}

/// A restore that has passed its checks and has not changed anything yet.
#[derive(Debug)]
#[must_use]
pub struct RestorePlan<'a, R> {
    client: &'a Client,
    backup: ClusterBackupReader<R>,
    id: RestoreId,
    /// The name of the only bucket of the backup to restore.
    only: Option<String>,
    /// The buckets to create or configure, by the index of their source in the backup.
    targets: BTreeMap<usize, Bucket>,
}

impl Client {
    /// Checks that `backup` can be restored into this cluster: each of its buckets must either not exist, or be
    /// empty and of the same kind. See the [module documentation](super) for an example.
    ///
    /// # Errors
    /// See [`TransferError`]. Nothing was changed.
    pub async fn plan_restore<R: Read>(
        &self,
        backup: ClusterBackupReader<R>,
        RestoreOptions { only, resume }: RestoreOptions,
    ) -> Result<RestorePlan<'_, R>, TransferError> {
        let source = &backup.header().catalog;
        if resume.is_some_and(|id| id != RestoreId::new(id.nonce, source)) {
            return Err(TransferError::WrongRestoreId);
        }
        if let Some((name, _)) = only.as_ref().filter(|(name, _)| source.bucket(name).is_none()) {
            return Err(TransferError::NotInBackup(name.clone()));
        }
        let catalog = self.catalog().await?;
        let mut targets = BTreeMap::new();
        for (index, bucket) in source.buckets.iter().enumerate() {
            let mut target = match &only {
                None => bucket.clone(),
                // A Redis database number is unique, and stays with the original name.
                Some((from, to)) if *from == bucket.name => {
                    Bucket { name: to.clone(), db: bucket.db.filter(|_| from == to), ..bucket.clone() }
                }
                Some(_) => continue,
            };
            if target.kind.has_registers() {
                target.lifecycle.version_floor = source.time_ms.saturating_mul(1000);
            }
            if let Some(existing) = catalog.bucket(&target.name).filter(|_| resume.is_none()) {
                check_target(self, &catalog, bucket, existing).await?;
            }
            targets.insert(index, target);
        }
        let id = resume.unwrap_or_else(|| RestoreId::new(catalog.nonce, source));
        Ok(RestorePlan { client: self, backup, id, only: only.map(|(from, _)| from), targets })
    }
}

impl<R: Read> RestorePlan<'_, R> {
    /// Returns the id with which this restore can be [resumed](RestoreOptions::resume).
    pub const fn id(&self) -> RestoreId {
        self.id
    }

    /// Creates the buckets, and writes each key to a strict quorum of its replicas. Returns the description of
    /// the restored part of the backup, which may be [incomplete](BackupManifest::is_complete). The reads of the
    /// backup block the task. `on_progress` is called after each page of keys.
    ///
    /// A bucket that exists keeps its replication factor, and takes its other settings from the backup. The
    /// backup's roles and credentials are merged with the cluster's.
    ///
    /// # Errors
    /// See [`TransferError`]. Some keys may have been restored; resume the restore with its [`id`](Self::id).
    pub async fn run(
        mut self,
        mut on_progress: impl FnMut(TransferProgress<'_>),
    ) -> Result<BackupManifest, TransferError> {
        let source = self.backup.header().catalog.clone();
        let mut imports = BTreeMap::new();
        for (index, target) in self.targets {
            let name = &source.buckets[index].name;
            imports.insert(index, BucketImport::prepare(self.client, name, target, self.id.nonce).await?);
        }
        let manifest = loop {
            let chunk = match self.backup.next_item()? {
                BackupItem::Keys(chunk) => chunk,
                BackupItem::End(manifest) => break manifest,
            };
            if let Some(import) = imports.get_mut(&chunk.bucket) {
                import.write(chunk.keys).await?;
                let keys = self.backup.keys_read(chunk.bucket);
                on_progress(TransferProgress::new(
                    &source,
                    &source.buckets[chunk.bucket],
                    chunk.partition,
                    keys,
                ));
            }
        };
        if let Some(name) = &self.only {
            return Ok(manifest.only(name));
        }
        // The policy comes last, because it may revoke the credential that runs this restore.
        if let Ok(policy) = &manifest.header.access_policy
            && !policy.is_empty()
        {
            self.client.import_access_policy(policy.clone()).await?;
        }
        Ok(manifest)
    }
}
