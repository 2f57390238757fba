//! Restoring the keys of a backup into a bucket that is in use.

use std::collections::BTreeMap;
use std::io::Read;

use bytes::Bytes;
use chinwag_protocol::auth::AnnouncedChange;
use chinwag_protocol::bulk::{BulkRequest, BulkResponse, DecodedKey, ExportedKey, SavedValue};
use chinwag_protocol::wire::{ErrorCode, Response};
use futures_util::stream::{self, Stream, StreamExt as _, TryStreamExt as _};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::file::BackupItem;
use super::{ClusterBackupReader, TransferError};
use crate::client::replace::{CurrentValue, KeyReplacer};
use crate::client::unexpected_response;
use crate::window::Windowed;
use crate::{AdminClient, Client, RequestError};

/// The options of [`AdminClient::plan_live_restore`].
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
}

/// The changes that a restore would make, which [`AdminClient::restore_live`] applies. A plan takes about 20 bytes for each change.
#[derive(Debug, Clone)]
pub struct LiveRestorePlan {
    options: LiveRestoreOptions,
    /// The position of each key to write among the selected keys of the backup, and whether the key had a value.
    changes: BTreeMap<u64, bool>,
}

/// A key of the backup, as the target bucket would store it.
struct SavedKey {
    key: Bytes,
    /// The position of the key among the selected keys of the backup.
    position: u64,
    decoded: DecodedKey,
    idempotency_key: u64,
    percent: u32,
}

/// The keys of a backup that [`LiveRestoreOptions`] select, and the bucket that receives them.
struct SelectedKeys<'a, R> {
    admin: AdminClient<'a>,
    backup: ClusterBackupReader<R>,
    options: &'a LiveRestoreOptions,
    /// The index of the bucket in the backup.
    bucket: usize,
    next_position: u64,
    percent: u32,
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
    /// The key was absent when the [plan](LiveRestorePlan) was made, and keeps the value that it has got since.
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
    /// Compares the keys of one bucket of `backup` with a bucket that is in use, and changes nothing. Calls `on_key` with the effect
    /// that a restore would have on each key. Each key is read with a strict quorum. The reads of the backup block the task.
    ///
    /// # Errors
    /// See [`TransferError`].
    pub async fn plan_live_restore<R: Read>(
        self,
        backup: ClusterBackupReader<R>,
        options: LiveRestoreOptions,
        mut on_key: impl FnMut(RestoredKey),
    ) -> Result<LiveRestorePlan, TransferError> {
        let (selected, replacer) = SelectedKeys::open(self, backup, &options).await?;
        let (replacer, replace) = (&replacer, options.replace);
        let plan_key = |saved: Result<SavedKey, TransferError>| async move {
            let SavedKey { key, position, decoded, percent, .. } = saved?;
            let (outcome, _) = compare(replacer, &key, decoded, replace).await?;
            Ok::<_, TransferError>((position, RestoredKey { key, outcome, percent }))
        };
        let mut changes = BTreeMap::new();
        let mut planned = Windowed::new(selected.into_stream(|_| true).map(plan_key));
        while let Some((position, key)) = planned.try_next().await? {
            if matches!(key.outcome, RestoreOutcome::Created | RestoreOutcome::Replaced) {
                changes.insert(position, key.outcome == RestoreOutcome::Replaced);
            }
            on_key(key);
        }
        drop(planned);
        Ok(LiveRestorePlan { options, changes })
    }

    /// Makes the changes of `plan`, and calls `on_key` for each key that the plan creates or replaces. `backup` must be the backup from
    /// which the plan was [made](Self::plan_live_restore). The contact node's audit log records the restore.
    ///
    /// Each key is read again with a strict quorum, and gets the backup's value through an ordinary strict write that is based on that
    /// read. The value therefore wins over an earlier delete, and watches deliver it. A concurrent write becomes a sibling in a bucket
    /// with siblings, and keeps a register from being restored. In a last-writer-wins or typed bucket, the restore can replace that write.
    /// The writes are synced at the end, whatever the nodes' durability.
    ///
    /// # Errors
    /// See [`TransferError`]. After [`TransferError::Request`] or [`TransferError::File`], some keys may have been restored. A
    /// repetition changes no key that already has the backup's value.
    ///
    /// # Examples
    /// ```no_run
    /// # use chinwag_client::backup::{ClusterBackupReader, LiveRestoreOptions};
    /// # async fn example(client: chinwag_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let file = std::fs::read("cluster.backup")?;
    /// let backup = || ClusterBackupReader::new(&file[..]);
    /// let options = LiveRestoreOptions { bucket: "carts".into(), prefix: "eu/".into(), ..Default::default() };
    /// let plan = client.admin().plan_live_restore(backup()?, options, |key| println!("{key:?}")).await?;
    /// client.admin().restore_live(backup()?, &plan, |_| ()).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn restore_live<R: Read>(
        self,
        backup: ClusterBackupReader<R>,
        LiveRestorePlan { options, changes }: &LiveRestorePlan,
        mut on_key: impl FnMut(RestoredKey),
    ) -> Result<(), TransferError> {
        let (selected, replacer) = SelectedKeys::open(self, backup, options).await?;
        let change =
            if options.replace { AnnouncedChange::RestoreReplacing } else { AnnouncedChange::RestoreAbsent };
        replacer.announce(change, &options.prefix).await?;
        let replacer = &replacer;
        let restore = |saved: Result<SavedKey, TransferError>| async move {
            let saved = saved?;
            Ok::<_, TransferError>(restore_key(replacer, changes[&saved.position], saved).await?)
        };
        let keys = selected.into_stream(|position| changes.contains_key(&position));
        let mut restored = Windowed::new(keys.map(restore));
        while let Some(key) = restored.try_next().await? {
            on_key(key);
        }
        Ok(replacer.sync(&options.prefix).await?)
    }
}

impl LiveRestoreOptions {
    fn target(&self) -> &String {
        self.into.as_ref().unwrap_or(&self.bucket)
    }
}

impl<'a, R: Read> SelectedKeys<'a, R> {
    /// Checks that the target bucket can receive the keys.
    async fn open(
        admin: AdminClient<'a>,
        backup: ClusterBackupReader<R>,
        options: &'a LiveRestoreOptions,
    ) -> Result<(Self, KeyReplacer), TransferError> {
        let (buckets, target) = (&backup.header().catalog.buckets, options.target());
        let bucket = buckets.iter().position(|bucket| bucket.name == options.bucket);
        let bucket = bucket.ok_or_else(|| TransferError::NotInBackup(options.bucket.clone()))?;
        let required = buckets[bucket].kind;
        let replacer = KeyReplacer::new(&admin.client.bucket(target)).await?;
        if replacer.kind != required {
            return Err(TransferError::WrongKind { name: target.clone(), found: replacer.kind, required });
        }
        // The cluster's version and the permission are checked even if the backup has no key to restore.
        decode(admin.client, target, Vec::new()).await?;
        Ok((Self { admin, backup, options, bucket, next_position: 0, percent: 0 }, replacer))
    }

    /// Returns the keys at the positions that `is_wanted` accepts. Each partition has its own chunks, so a window must span them.
    fn into_stream(
        self,
        is_wanted: impl Fn(u64) -> bool + Copy,
    ) -> impl Stream<Item = Result<SavedKey, TransferError>> {
        let chunks = stream::try_unfold(self, move |mut selected| async move {
            let keys = selected.next_chunk(is_wanted).await?;
            Ok::<_, TransferError>(keys.map(|keys| (stream::iter(keys).map(Ok), selected)))
        });
        chunks.try_flatten()
    }

    /// Returns the next keys at the positions that `is_wanted` accepts, or `None` at the end of the backup.
    async fn next_chunk(
        &mut self,
        is_wanted: impl Fn(u64) -> bool,
    ) -> Result<Option<Vec<SavedKey>>, TransferError> {
        while let BackupItem::Keys(mut chunk) = self.backup.next_item()? {
            if chunk.bucket != self.bucket {
                continue;
            }
            chunk
                .keys
                .retain(|exported| exported.has_value() && exported.key.starts_with(&self.options.prefix));
            let positions = self.next_position..;
            self.next_position += chunk.keys.len() as u64;
            let wanted = positions.zip(chunk.keys).filter(|&(position, _)| is_wanted(position));
            let (names, keys): (Vec<_>, Vec<_>) =
                wanted.map(|(position, exported)| ((position, exported.key.clone()), exported)).unzip();
            if keys.is_empty() {
                continue;
            }
            // The pages of a few neighboring partitions are interleaved.
            let partitions = self.backup.header().catalog.parameters.partitions.count();
            self.percent = self.percent.max(100 * u32::from(chunk.partition) / partitions);
            let (nonce, decoded) = decode(self.admin.client, self.options.target(), keys).await?;
            let saved = names.into_iter().zip(decoded).map(|((position, key), decoded)| {
                let idempotency_key = xxh3_64_with_seed(&key, nonce);
                SavedKey { key, position, decoded, idempotency_key, percent: self.percent }
            });
            return Ok(Some(saved.collect()));
        }
        Ok(None)
    }
}

/// Returns a random number, and the value of each of `keys`.
async fn decode(
    client: &Client,
    bucket: &str,
    keys: Vec<ExportedKey>,
) -> Result<(u64, Vec<DecodedKey>), RequestError> {
    let count = keys.len();
    match client.send_bulk(BulkRequest::Decode { bucket: bucket.to_owned(), keys }, client.timeout).await? {
        Response::Bulk(BulkResponse::Decoded { nonce, keys }) if keys.len() == count => Ok((nonce, keys)),
        other => Err(unexpected_response(other)),
    }
}

/// Reads `key`, and returns the effect that a restore would have. If that effect needs a write, also returns the current and the new value.
async fn compare(
    replacer: &KeyReplacer,
    key: &Bytes,
    decoded: DecodedKey,
    replace: bool,
) -> Result<(RestoreOutcome, Option<(CurrentValue, SavedValue)>), RequestError> {
    let (saved, rejection) = match decoded {
        DecodedKey::Value(saved) => (saved, None),
        DecodedKey::Rejected(saved, reason) => (saved, Some(reason)),
        DecodedKey::Skipped => return Ok((RestoreOutcome::Expired, None)),
    };
    let current = replacer.read(key).await?;
    Ok(match (current.exists(), rejection) {
        (true, _) if current.equals(&saved) => (RestoreOutcome::Equal, None),
        (true, _) if !replace => (RestoreOutcome::Different, None),
        (_, Some(reason)) => (RestoreOutcome::Failed(reason), None),
        (true, None) => (RestoreOutcome::Replaced, Some((current, saved))),
        (false, None) => (RestoreOutcome::Created, Some((current, saved))),
    })
}

/// Restores one key of a plan. Only a key that `existed` when the plan was made may be replaced.
async fn restore_key(
    replacer: &KeyReplacer,
    existed: bool,
    SavedKey { key, decoded, idempotency_key, percent, .. }: SavedKey,
) -> Result<RestoredKey, RequestError> {
    let outcome = match compare(replacer, &key, decoded, existed).await? {
        (RestoreOutcome::Different, _) => RestoreOutcome::Unplanned,
        (outcome, None) => outcome,
        (outcome, Some((current, saved))) => {
            match replacer.write(&key, &current, Some(saved), idempotency_key).await {
                Ok(true) => outcome,
                Ok(false) => {
                    RestoreOutcome::Failed("another client changed the register meanwhile".to_owned())
                }
                Err(error) if error.code() == ErrorCode::Invalid => RestoreOutcome::Failed(error.message()),
                Err(error) => return Err(error),
            }
        }
    };
    Ok(RestoredKey { key, outcome, percent })
}
