//! Restoring the keys of a backup into a bucket that is in use.

use std::collections::BTreeMap;
use std::io::Read;

use bytes::Bytes;
use chinwag_protocol::auth::AnnouncedChange;
use chinwag_protocol::bulk::{BulkRequest, BulkResponse, DecodedKey, ExportedKey};
use chinwag_protocol::wire::{ErrorCode, Response};
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::file::BackupItem;
use super::{ClusterBackupReader, TransferError};
use crate::client::batch::BATCH_CONCURRENCY;
use crate::client::replace::KeyReplacer;
use crate::client::unexpected_response;
use crate::{AdminClient, RequestError};

/// The options of [`AdminClient::restore_live`].
#[derive(Debug, Clone, Default)]
pub struct LiveRestoreOptions {
    /// The name of the bucket in the backup.
    pub bucket: String,
    /// The name of the bucket that receives the keys. The default is the name in the backup.
    pub into: Option<String>,
    /// Only the keys that begin with these bytes are restored. The default selects all keys.
    pub prefix: Bytes,
    /// If true, a key whose value or expiry time differs from the backup's is replaced. By default, only absent keys are restored.
    pub replace: bool,
    /// If true, the keys are only compared, and each outcome says what a restore would do.
    pub dry_run: bool,
    /// The result of a dry run with the same backup and options. The restore then makes no change that the dry run has not announced.
    /// By default, the restore decides on each key when it reads that key.
    pub plan: Option<LiveRestorePlan>,
}

/// The keys that a restore has created or replaced, or that a dry run would. A plan takes about 20 bytes for each such key.
#[derive(Debug, Clone, Default)]
pub struct LiveRestorePlan {
    /// The position of each key among the selected keys of the backup, and whether the key had a value.
    changes: BTreeMap<u64, bool>,
}

impl LiveRestorePlan {
    /// Returns true if the plan covers a write of the key at `position`, which `exists` now or is absent.
    fn allows(&self, position: u64, exists: bool) -> bool {
        self.changes.get(&position).is_some_and(|&existed| existed || !exists)
    }
}

/// The effect of a restore on one key of the backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RestoreOutcome {
    /// The key was absent, and has got the backup's value.
    Created,
    /// The key had another value, and has got the backup's value.
    Replaced,
    /// The key already has the backup's value.
    Equal,
    /// The key keeps another value, because [`LiveRestoreOptions::replace`] is false.
    Different,
    /// The key has changed since the dry run of [`LiveRestoreOptions::plan`], and keeps that change.
    Unplanned,
    /// The backup's value has expired, or is a register that expires.
    Expired,
    /// The key was not restored for this reason, such as a limit of the bucket or a concurrent change of a register.
    Failed(String),
}

/// One key that a restore has handled.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RestoredKey {
    /// The key.
    pub key: Bytes,
    /// The effect of the restore on the key.
    pub outcome: RestoreOutcome,
    /// The approximate share of the backup's bucket that has been read, from 0 to 100.
    pub percent: u32,
}

impl AdminClient<'_> {
    /// Restores the keys of one bucket of `backup` into a bucket that is in use, and calls `on_key` for each of them. Keys that the
    /// backup lacks are left alone. The contact node's audit log records a restore that is not a dry run. The reads of the backup block
    /// the task. Returns the changes, to which a later call can be [limited](LiveRestoreOptions::plan).
    ///
    /// Each key is read with a strict quorum, and gets the backup's value through an ordinary strict write that is based on that read.
    /// The value therefore wins over an earlier delete, and watches deliver it. A concurrent write becomes a sibling in a bucket
    /// with siblings, and keeps a register from being restored. In a last-writer-wins or typed bucket, the restore can replace that write.
    ///
    /// A corrupt part of the backup is found only when it is read, so [verify](ClusterBackupReader::verify) the backup first.
    ///
    /// # Errors
    /// See [`TransferError`]. After [`TransferError::Request`] or [`TransferError::File`], some keys may have been restored. A
    /// repetition changes no key that already has the backup's value. The cluster needs version 0.5.
    ///
    /// # Examples
    /// ```no_run
    /// # use chinwag_client::backup::{ClusterBackupReader, LiveRestoreOptions};
    /// # async fn example(client: chinwag_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let backup = ClusterBackupReader::new(std::fs::File::open("cluster.backup")?)?;
    /// let options = LiveRestoreOptions { bucket: "carts".into(), prefix: "eu/".into(), ..Default::default() };
    /// client.admin().restore_live(backup, &options, |key| println!("{key:?}")).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn restore_live<R: Read>(
        self,
        mut backup: ClusterBackupReader<R>,
        options: &LiveRestoreOptions,
        mut on_key: impl FnMut(RestoredKey),
    ) -> Result<LiveRestorePlan, TransferError> {
        let source = &backup.header().catalog;
        let partitions = source.parameters.partitions.count();
        let index = source.buckets.iter().position(|bucket| bucket.name == options.bucket);
        let index = index.ok_or_else(|| TransferError::NotInBackup(options.bucket.clone()))?;
        let required = source.buckets[index].kind;
        let target = options.into.as_ref().unwrap_or(&options.bucket);
        let replacer = KeyReplacer::new(&self.client.bucket(target)).await?;
        if replacer.kind != required {
            return Err(TransferError::WrongKind { name: target.clone(), found: replacer.kind, required });
        }
        // The cluster's version and the permission are checked even if the backup has no key to restore.
        self.decode(target, Vec::new()).await?;
        if !options.dry_run {
            let change = if options.replace {
                AnnouncedChange::RestoreReplacing
            } else {
                AnnouncedChange::RestoreAbsent
            };
            replacer.announce(change, &options.prefix).await?;
        }
        let (mut percent, mut positions, mut plan) = (0, 0.., LiveRestorePlan::default());
        while let BackupItem::Keys(mut chunk) = backup.next_item()? {
            chunk.keys.retain(|exported| exported.has_value() && exported.key.starts_with(&options.prefix));
            if chunk.bucket != index || chunk.keys.is_empty() {
                continue;
            }
            // The pages of a few neighboring partitions are interleaved.
            percent = (100 * u32::from(chunk.partition) / partitions).max(percent);
            let keys = Vec::from_iter(chunk.keys.iter().map(|exported| exported.key.clone()));
            let (nonce, decoded) = self.decode(target, chunk.keys).await?;
            let restore = |((key, decoded), position): ((Bytes, _), u64)| {
                let replacer = &replacer;
                async move {
                    let outcome = restore_key(replacer, options, (&key, position), decoded, nonce).await?;
                    Ok::<_, RequestError>((position, RestoredKey { key, outcome, percent }))
                }
            };
            let keys = keys.into_iter().zip(decoded).zip(&mut positions);
            let mut restored = stream::iter(keys).map(restore).buffer_unordered(BATCH_CONCURRENCY);
            while let Some((position, key)) = restored.try_next().await? {
                if matches!(key.outcome, RestoreOutcome::Created | RestoreOutcome::Replaced) {
                    plan.changes.insert(position, key.outcome == RestoreOutcome::Replaced);
                }
                on_key(key);
            }
        }
        Ok(plan)
    }

    /// Returns a random number, and the value of each of `keys`.
    async fn decode(
        self,
        bucket: &str,
        keys: Vec<ExportedKey>,
    ) -> Result<(u64, Vec<DecodedKey>), RequestError> {
        let count = keys.len();
        match self
            .client
            .send_bulk(BulkRequest::Decode { bucket: bucket.to_owned(), keys }, self.client.timeout)
            .await?
        {
            Response::Bulk(BulkResponse::Decoded { nonce, keys }) if keys.len() == count => Ok((nonce, keys)),
            other => Err(unexpected_response(other)),
        }
    }
}

async fn restore_key(
    replacer: &KeyReplacer,
    options: &LiveRestoreOptions,
    (key, position): (&Bytes, u64),
    decoded: DecodedKey,
    nonce: u64,
) -> Result<RestoreOutcome, RequestError> {
    let (saved, rejection) = match decoded {
        DecodedKey::Value(saved) => (saved, None),
        DecodedKey::Rejected(saved, reason) => (saved, Some(reason)),
        DecodedKey::Skipped => return Ok(RestoreOutcome::Expired),
    };
    let current = replacer.read(key).await?;
    let outcome = match current.exists() {
        true if current.equals(&saved) => return Ok(RestoreOutcome::Equal),
        true if !options.replace => return Ok(RestoreOutcome::Different),
        true => RestoreOutcome::Replaced,
        false => RestoreOutcome::Created,
    };
    if options.dry_run || rejection.is_some() {
        return Ok(rejection.map_or(outcome, RestoreOutcome::Failed));
    }
    if options.plan.as_ref().is_some_and(|plan| !plan.allows(position, current.exists())) {
        return Ok(RestoreOutcome::Unplanned);
    }
    match replacer.write(key, &current, Some(saved), xxh3_64_with_seed(key, nonce)).await {
        Ok(true) => Ok(outcome),
        Ok(false) => Ok(RestoreOutcome::Failed("another client changed the register meanwhile".to_owned())),
        Err(error) if error.code() == ErrorCode::Invalid => Ok(RestoreOutcome::Failed(error.message())),
        Err(error) => Err(error),
    }
}
