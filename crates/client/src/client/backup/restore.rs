//! Restoring a cluster backup into a running cluster.

use std::collections::BTreeMap;
use std::fmt;
use std::io::Read;
use std::str::FromStr;

use chinwag_protocol::admin::BucketSettings;
use chinwag_protocol::auth::{AccessPolicy, PolicyChange};
use chinwag_protocol::bulk::{Bucket, BucketCatalog};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::file::BackupItem;
use super::transfer::{BucketImport, check_target};
use super::{BackupManifest, ClusterBackupReader, TransferError, TransferProgress};
use crate::{AdminClient, Client};

/// The options of a restore. The default restores everything.
#[derive(Debug, Clone, Default)]
pub struct RestoreOptions {
    /// Restores only one bucket. Holds its name in the backup, and the name that it gets in the cluster.
    pub only: Option<(String, String)>,
    /// Repeats an interrupted restore of the same backup. The buckets that it began need not be empty.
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
    /// The buckets to restore, by the index of their source in the backup.
    targets: BTreeMap<usize, Bucket>,
    /// The backup's settings for the bucket `default`, if the restore applies them.
    default_settings: Option<BucketSettings>,
    /// The existing buckets whose settings differ from those in the backup.
    differing: Vec<String>,
    /// The roles and credentials to import, if the restore includes any.
    policy: Option<AccessPolicy>,
    superseded: SupersededCredentials,
}

/// The names of the active credentials that are not valid after a restore. If the backup and the cluster both have
/// a credential with some name, only one of the two remains.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SupersededCredentials {
    /// The backup's credentials that the cluster has revoked or replaced.
    pub in_backup: Vec<String>,
    /// The cluster's credentials that the backup revokes or replaces.
    pub in_cluster: Vec<String>,
}

impl<'a> AdminClient<'a> {
    /// Checks that `backup` can be restored into this cluster: each of its buckets must be possible to create, or be
    /// empty and of the same kind, and its roles must not conflict with the cluster's. See the [module
    /// documentation](super) for an example.
    ///
    /// # Errors
    /// See [`TransferError`]. Nothing was changed.
    pub async fn plan_restore<R: Read>(
        self,
        backup: ClusterBackupReader<R>,
        RestoreOptions { only, resume }: RestoreOptions,
    ) -> Result<RestorePlan<'a, R>, TransferError> {
        let source = &backup.header().catalog;
        if resume.is_some_and(|id| id != RestoreId::new(id.nonce, source)) {
            return Err(TransferError::WrongRestoreId);
        }
        if let Some((name, _)) = only.as_ref().filter(|(name, _)| source.bucket(name).is_none()) {
            return Err(TransferError::NotInBackup(name.clone()));
        }
        let catalog = self.client.catalog().await?;
        let id = resume.unwrap_or_else(|| RestoreId::new(catalog.nonce, source));
        let mut targets = BTreeMap::new();
        let mut default_settings = None;
        let mut differing = Vec::new();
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
            let existing = catalog.bucket(&target.name);
            target.lifecycle.last_import = existing.and_then(|it| it.lifecycle.last_import);
            if let Some(existing) = existing.filter(|it| it.lifecycle.last_import != Some(id.nonce)) {
                check_target(self.client, &catalog, bucket, existing).await?;
            }
            let settings = mutable_settings(&target);
            match existing.map(mutable_settings).filter(|existing| *existing != settings) {
                // Every cluster has this bucket, so a restore could never create it with the backup's settings.
                Some(existing) if only.is_none() && is_unchanged_default(&existing) => {
                    default_settings = Some(settings);
                }
                Some(existing) => differing.push(existing.name),
                None => {}
            }
            targets.insert(index, target);
        }
        let is_configured = |target: &&Bucket| {
            catalog.bucket(&target.name).is_none()
                || default_settings.as_ref().is_some_and(|settings| settings.name == target.name)
        };
        self.client.check_buckets(targets.values().filter(is_configured).cloned().collect()).await?;
        let policy =
            backup.header().access_policy.clone().ok().filter(|policy| only.is_none() && !policy.is_empty());
        let superseded = match &policy {
            Some(policy) => self.check_policy_import(policy, catalog.time_ms).await?,
            None => SupersededCredentials::default(),
        };
        let only = only.map(|(from, _)| from);
        Ok(RestorePlan {
            client: self.client,
            backup,
            id,
            only,
            targets,
            default_settings,
            differing,
            policy,
            superseded,
        })
    }

    /// Tries the import on a copy of the cluster's policy, so that a conflict is found before any key is written.
    async fn check_policy_import(
        self,
        imported: &AccessPolicy,
        now_ms: u64,
    ) -> Result<SupersededCredentials, TransferError> {
        let current = self.access_policy().await?;
        current.with_change(PolicyChange::Import(imported.clone()), now_ms)?;
        Ok(SupersededCredentials {
            in_backup: imported.credentials_superseded_by(&current, now_ms),
            in_cluster: current.credentials_superseded_by(imported, now_ms),
        })
    }
}

/// Returns true if the `settings` are those of the bucket `default` in a new cluster of any version.
fn is_unchanged_default(settings: &BucketSettings) -> bool {
    let bucket = Bucket::new("default");
    let retaining = Bucket { delete_retention: bucket.kind.default_delete_retention(), ..bucket.clone() };
    [bucket, retaining].iter().any(|bucket| mutable_settings(bucket) == *settings)
}

/// Returns the name of `bucket`, and the settings that can change after its creation.
fn mutable_settings(bucket: &Bucket) -> BucketSettings {
    BucketSettings {
        name: bucket.name.clone(),
        kind: None,
        n: None,
        ttl: bucket.ttl,
        value_bytes_max: bucket.value_bytes_max,
        siblings_max: bucket.siblings_max,
        delete_retention: Some(bucket.delete_retention),
        db: bucket.db,
        moves_db: false,
        loose_conditions: Some(bucket.loose_conditions),
        read_fanout: Some(bucket.read_policy.fanout),
        speculative_retry: Some(bucket.read_policy.speculative_retry),
        read_repair: bucket.read_policy.repair,
        max_staleness: Some(bucket.read_policy.max_staleness.unwrap_or_default()),
    }
}

impl<R: Read> RestorePlan<'_, R> {
    /// Returns the id with which this restore can be [resumed](RestoreOptions::resume).
    pub const fn id(&self) -> RestoreId {
        self.id
    }

    /// Returns the credentials that will not be valid after this restore.
    pub const fn superseded_credentials(&self) -> &SupersededCredentials {
        &self.superseded
    }

    /// Returns the names of the existing buckets that keep other settings than those in the backup.
    pub fn buckets_with_other_settings(&self) -> &[String] {
        &self.differing
    }

    /// Creates the buckets, and writes each key to a strict quorum of its replicas. Returns the description of
    /// the restored part of the backup, which may be [incomplete](BackupManifest::is_complete). The reads of the
    /// backup block the task. `on_progress` is called after each page of keys.
    ///
    /// A bucket that exists keeps its settings. As an exception, a full restore configures the bucket `default`
    /// if that bucket has no settings of its own. The backup's roles and credentials are merged with the
    /// cluster's.
    ///
    /// # Errors
    /// See [`TransferError`]. Some keys may have been restored; resume the restore with its [`id`](Self::id).
    pub async fn run(
        mut self,
        mut on_progress: impl FnMut(TransferProgress<'_>),
    ) -> Result<BackupManifest, TransferError> {
        let source = self.backup.header().catalog.clone();
        if let Some(settings) = self.default_settings {
            self.client.admin().set_bucket(settings).await?;
        }
        let mut imports = BTreeMap::new();
        for (index, target) in self.targets {
            let name = &source.buckets[index].name;
            imports.insert(index, BucketImport::prepare(self.client, name, target, self.id.nonce).await?);
        }
        let mut reached_partitions = BTreeMap::new();
        let mut current_bucket = None;
        let manifest = loop {
            let item = self.backup.next_item();
            let bucket = if let Ok(BackupItem::Keys(chunk)) = &item { Some(chunk.bucket) } else { None };
            // Only one bucket has queued pages, and all pages before an unreadable part of the file are written.
            let ended = std::mem::replace(&mut current_bucket, bucket).filter(|&ended| Some(ended) != bucket);
            if let Some(import) = ended.and_then(|ended| imports.get_mut(&ended)) {
                import.flush().await?;
            }
            let chunk = match item? {
                BackupItem::Keys(chunk) => chunk,
                BackupItem::End(manifest) => break manifest,
            };
            if let Some(import) = imports.get_mut(&chunk.bucket) {
                import.write(chunk.keys).await?;
                let keys = self.backup.keys_read(chunk.bucket);
                // The pages of a few neighboring partitions are interleaved.
                let reached = reached_partitions.entry(chunk.bucket).or_default();
                *reached = u32::from(chunk.partition).max(*reached);
                on_progress(TransferProgress::new(&source, &source.buckets[chunk.bucket], *reached, keys));
            }
        };
        for import in imports.into_values() {
            import.finish().await?;
        }
        if let Some(name) = &self.only {
            return Ok(manifest.only(name));
        }
        // The policy comes last, because it may revoke the credential that runs this restore.
        if let Some(policy) = self.policy {
            self.client.admin().import_access_policy(policy).await?;
        }
        Ok(manifest)
    }
}
