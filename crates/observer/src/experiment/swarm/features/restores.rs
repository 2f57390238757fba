//! The case of an operator who undoes a mistake from a backup, while an application writes and a device mirrors the bucket.

use std::collections::BTreeSet;

use bytes::Bytes;
use chinwag_client::admin::BucketKind;
use chinwag_client::backup::{
    ClusterBackupReader, LiveRestoreOptions, RestoreOutcome, RestoredKey, TransferError,
};
use chinwag_client::{Client, Consistency};
use futures_util::future::join;

use super::PAUSE;
use super::mirrors::{Mirror, values_of};
use crate::experiment::swarm::case::{Case, CaseResult, check};

const KINDS: [BucketKind; 4] =
    [BucketKind::Siblings, BucketKind::Lww, BucketKind::Typed, BucketKind::Register];
/// The keys of the backup, below the case's prefix. The restore selects those that begin with `chosen/`.
const KEYS: [&str; 4] = ["chosen/deleted", "chosen/overwritten", "chosen/untouched", "other"];
/// A key that the restore would select, but that the backup lacks.
const NEW_KEY: &str = "chosen/new";

/// The keys of one case.
struct CaseKeys {
    kind: BucketKind,
    prefix: String,
}

impl CaseKeys {
    fn key(&self, name: &str) -> Bytes {
        format!("{}{name}", self.prefix).into()
    }

    /// Replaces the value of a key. In a bucket with siblings, each of `values` becomes one.
    async fn assign(&self, client: &Client, name: &str, values: &[&'static str]) -> CaseResult {
        let (client, key) = (client.bucket(self.kind.name()), self.key(name));
        if self.kind.has_registers() {
            return client.write(key, values[0]).await.map(drop).map_err(|error| error.to_string());
        }
        if !self.kind.has_siblings() {
            return client.put(key, values[0]).await.map(drop).map_err(|error| error.to_string());
        }
        let context = client.get(key.clone()).await.map_err(|error| error.to_string())?.context;
        for &value in values {
            client
                .put(key.clone(), value)
                .context(context.clone())
                .await
                .map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    async fn check(&self, case: &mut Case<'_>, name: &str, expected: &[&'static str]) -> CaseResult {
        let read = async |client: Client| values_of(&client.bucket(self.kind.name()), self.key(name)).await;
        // A restore that is repeated after a failure can add an equal sibling.
        let found = BTreeSet::from_iter(case.finally("final read", read).await?);
        let is_expected = found == expected.iter().copied().map(Bytes::from).collect();
        check(is_expected, &format!("{name} has {found:?} instead of {expected:?}"))
    }
}

/// A restore brings back the chosen keys with all their siblings, changes no other key, and reaches a watch.
pub(super) async fn undo_mistake(case: &mut Case<'_>) -> CaseResult {
    let keys = &CaseKeys { kind: case.pick(&KINDS), prefix: format!("{}/", case.name) };
    let bucket = keys.kind.name();
    let saved: &[_] = if keys.kind.has_siblings() { &["saved", "saved too"] } else { &["saved"] };
    let mut file = Vec::new();
    let prepare = async |client: Client| {
        client.admin().upgrade().await.map_err(|error| error.to_string())?;
        for name in KEYS {
            keys.assign(&client, name, saved).await?;
        }
        let manifest =
            client.admin().backup_cluster(&mut file, |_| ()).await.map_err(|error| error.to_string())?;
        check(manifest.is_complete(), "the backup is incomplete")
    };
    if case.send("write and back up", prepare).await.is_err() {
        return Ok(());
    }
    case.pause(PAUSE).await;
    let make_mistake = async |client: Client| {
        keys.assign(&client, "chosen/overwritten", &["wrong"]).await?;
        client
            .bucket(bucket)
            .delete_prefix(keys.key("chosen/d"), |_| ())
            .await
            .map(drop)
            .map_err(|error| error.to_string())
    };
    // A write whose outcome is unknown could take effect after the restore.
    let is_mistake_complete = case.send("delete and overwrite", make_mistake).await.is_ok();
    let mut mirror = Mirror::new(bucket, keys.key(""), Consistency::Quorum);
    case.send("catch up", async |client| mirror.catch_up(client).await).await.ok();
    case.pause_until_fault(PAUSE).await;

    let options = LiveRestoreOptions {
        bucket: bucket.into(),
        prefix: keys.key("chosen/"),
        replace: case.pick(&[false, true]),
        ..Default::default()
    };
    let restore = async |client: Client| {
        let mut outcomes = Vec::new();
        let backup = || ClusterBackupReader::new(&file[..]);
        let on_key = |key: RestoredKey| outcomes.push(key.outcome);
        let plan = client.admin().plan_live_restore(backup()?, options.clone(), on_key).await?;
        client.admin().restore_live(backup()?, &plan, |_| ()).await?;
        Ok::<_, TransferError>(outcomes)
    };
    let write = async |client: Client| {
        keys.assign(&client, "other", &["live"]).await?;
        keys.assign(&client, NEW_KEY, &["live"]).await
    };
    let [operator, writer] = [(); 2].map(|()| case.pick(&case.plan.nodes));
    let (restored, written) =
        join(case.send_to(&operator, "restore", restore), case.send_to(&writer, "write other keys", write))
            .await;
    case.send("catch up", async |client| mirror.catch_up(client).await).await.ok();
    let repeated = case.finally("repeat the restore", restore).await?;
    if !case.plan.has_overlapping_quorums() {
        return Ok(());
    }
    if written.is_ok() {
        keys.check(case, "other", &["live"]).await?;
        keys.check(case, NEW_KEY, &["live"]).await?;
    }
    keys.check(case, "chosen/untouched", saved).await?;
    if is_mistake_complete {
        keys.check(case, "chosen/deleted", saved).await?;
        keys.check(case, "chosen/overwritten", if options.replace { saved } else { &["wrong"] }).await?;
        let is_unchanged = |outcome: &_| matches!(outcome, RestoreOutcome::Equal | RestoreOutcome::Different);
        check(
            restored.is_err() || repeated.iter().all(is_unchanged),
            &format!("the repetition had the outcomes {repeated:?}"),
        )?;
    }
    mirror.check_finally(case).await
}
