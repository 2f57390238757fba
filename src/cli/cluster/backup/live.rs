//! `chinwag cluster restore --absent-only` and `--replace`: restore keys into a bucket that is in use.

use std::ffi::OsString;
use std::fs::File;
use std::io::{BufReader, Seek as _};

use bytes::Bytes;
use chinwag_client::Client;
use chinwag_client::admin::BucketKind;
use chinwag_client::backup::{
    BackupFileError, ClusterBackupReader, LiveRestoreOptions, LiveRestorePlan, RestoreOutcome, RestoredKey,
    TransferError,
};
use chinwag_gateway::documents::JsonBytes;
use serde::Serialize;

use super::error::{TransferFailure, UnrestoredKeysError};
use super::report::{started_at, warn_of_gaps};
use super::{ClusterRestoreCommand, open_seekable};
use crate::cli::confirmation::confirm;
use crate::cli::failure::{CliError, Exit};
use crate::cli::output::progress::ProgressReporter;
use crate::cli::output::table::{Align, table};
use crate::cli::output::{self, text};

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Restoring into a bucket that is in use")]
#[command(group(clap::ArgGroup::new("live").requires("bucket").conflicts_with("resume")))]
pub(super) struct LiveRestoreArgs {
    /// Restore the keys that are now absent, and leave all others
    #[arg(long, group = "live")]
    absent_only: bool,
    /// Restore the keys that are now absent, and replace those that differ from the backup
    #[arg(long, group = "live")]
    replace: bool,
    /// Restore only the keys that start with this prefix
    #[arg(long, requires = "live")]
    prefix: Option<OsString>,
    /// List what would happen to each key, and change nothing
    #[arg(long, requires = "live")]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long, requires = "live", conflicts_with = "dry_run")]
    yes: bool,
}

/// The number of keys that had each outcome.
#[derive(Debug, Default, Serialize)]
struct RestoreCounts {
    created: u64,
    replaced: u64,
    equal: u64,
    different: u64,
    unplanned: u64,
    expired: u64,
    failed: u64,
    /// The first key that has failed, and the reason.
    #[serde(skip)]
    first_failure: Option<(Bytes, String)>,
}

/// One line of a dry run.
#[derive(Serialize)]
struct PlannedKey<'a> {
    key: JsonBytes,
    action: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'a str>,
}

impl LiveRestoreArgs {
    pub(super) const fn is_chosen(&self) -> bool {
        self.absent_only || self.replace
    }
}

impl ClusterRestoreCommand {
    /// Reads the backup three times: to verify it, to compare it with `bucket`, and to restore it.
    pub(super) async fn restore_live(&self, bucket: &str) -> Result<Exit, CliError> {
        let file = open_seekable(&self.file)?;
        let manifest = from_start(&file)?.verify()?.only(bucket);
        let Some((saved, _)) = manifest.buckets().next() else {
            return Err(TransferFailure::Unchanged(TransferError::NotInBackup(bucket.to_owned())).into());
        };
        self.check(&manifest, "nothing was restored; use another backup, or pass --allow-incomplete")?;
        warn_of_gaps(&manifest);
        let options = LiveRestoreOptions {
            bucket: bucket.to_owned(),
            into: self.into.clone(),
            prefix: self.live.prefix.clone().unwrap_or_default().into_encoded_bytes().into(),
            replace: self.live.replace,
        };
        let client = self.connection.client()?;
        let restoring = async {
            let (planned, plan) = self.compare(&client, &file, saved.kind, options).await?;
            let target = self.into.as_deref().unwrap_or(bucket);
            let time = started_at(&manifest.header);
            output::print_stderr(&format!(
                "restoring the backup of {time} into bucket {target} would\n{}",
                planned.describe_plan(saved.kind)
            ));
            if self.live.dry_run {
                return Ok(None);
            }
            // A plan without changes still syncs the keys that an interrupted restore has written.
            let changes = planned.created + planned.replaced;
            if changes > 0 {
                output::print_stderr(concurrent_writes(saved.kind));
                if !self.live.yes {
                    confirm(&format!("Restore {}?", text::counted(changes, "key"))).await?;
                }
            }
            apply(&client, &file, &plan, planned).await.map(Some)
        };
        let counts = Box::pin(restoring).await;
        client.close().await;
        counts?.map_or(Ok(Exit::Success), |counts| self.report(counts))
    }

    /// Compares all selected keys, and lists them in a dry run.
    async fn compare(
        &self,
        client: &Client,
        file: &File,
        kind: BucketKind,
        options: LiveRestoreOptions,
    ) -> Result<(RestoreCounts, LiveRestorePlan), CliError> {
        let progress = ProgressReporter::new(100);
        let (mut counts, mut compared, mut printed) = (RestoreCounts::default(), 0_u64, Ok(()));
        let on_key = |key: RestoredKey| {
            compared += 1;
            if !self.live.dry_run {
                progress.show(
                    key.percent.into(),
                    &format!("compared {}, {}% of the backup", text::counted(compared, "key"), key.percent),
                );
            } else if printed.is_ok() {
                progress.clear();
                printed = output::print(&planned_line(&key, kind, self.output.json));
            }
            counts.record(key);
        };
        let plan = client.admin().plan_live_restore(from_start(file)?, options, on_key).await;
        progress.clear();
        let plan = plan.map_err(TransferFailure::Comparison)?;
        printed.map(|()| (counts, plan))
    }

    fn report(&self, counts: RestoreCounts) -> Result<Exit, CliError> {
        if self.output.json {
            output::print_json(&counts)?;
        } else {
            let created = text::counted(counts.created, "key");
            let left = counts.equal + counts.different + counts.unplanned + counts.expired;
            output::print(&format!("created {created}, replaced {}, and left {left}\n", counts.replaced))?;
        }
        if counts.unplanned > 0 {
            output::print_stderr(&format!(
                "warning: the restore has left {} that an application created after the comparison; repeat the command to compare again",
                text::counted(counts.unplanned, "key")
            ));
        }
        match counts.first_failure {
            Some((key, reason)) => {
                Err(UnrestoredKeysError { count: counts.failed, key: text::readable(&key).into(), reason }
                    .into())
            }
            None => Ok(Exit::Success),
        }
    }
}

/// Makes the changes of `plan`, and returns the `planned` counts with the outcomes of those changes.
async fn apply(
    client: &Client,
    file: &File,
    plan: &LiveRestorePlan,
    planned: RestoreCounts,
) -> Result<RestoreCounts, CliError> {
    let total = planned.created + planned.replaced;
    let progress = ProgressReporter::new(total);
    let (mut counts, mut handled) = (RestoreCounts { created: 0, replaced: 0, ..planned }, 0);
    let on_key = |key| {
        handled += 1;
        progress.show(handled, &format!("restoring: handled {handled} of {total} keys"));
        counts.record(key);
    };
    let result = client.admin().restore_live(from_start(file)?, plan, on_key).await;
    progress.clear();
    result.map_err(TransferFailure::LiveRestore)?;
    Ok(counts)
}

impl RestoreCounts {
    fn record(&mut self, RestoredKey { key, outcome, .. }: RestoredKey) {
        *match outcome {
            RestoreOutcome::Created => &mut self.created,
            RestoreOutcome::Replaced => &mut self.replaced,
            RestoreOutcome::Equal => &mut self.equal,
            RestoreOutcome::Different => &mut self.different,
            RestoreOutcome::Unplanned => &mut self.unplanned,
            RestoreOutcome::Expired => &mut self.expired,
            RestoreOutcome::Failed(reason) => {
                self.first_failure.get_or_insert((key, reason));
                &mut self.failed
            }
        } += 1;
    }

    fn describe_plan(&self, kind: BucketKind) -> String {
        let skipped = if kind.has_registers() {
            "registers that expire, such as leases"
        } else {
            "expired since the backup"
        };
        let failure = self
            .first_failure
            .as_ref()
            .map(|(key, reason)| format!("such as {}: {reason}", text::readable(key)));
        let failure = failure.unwrap_or_default();
        let always = [
            ("create", self.created, "absent now"),
            ("replace", self.replaced, "different now"),
            ("leave", self.equal, "equal to the backup"),
        ];
        let further = [
            ("leave", self.different, "different now; --replace restores these too"),
            ("skip", self.expired, skipped),
            ("fail", self.failed, &failure[..]),
        ];
        let rows = always.into_iter().chain(further.into_iter().filter(|&(_, count, _)| count > 0));
        let rows =
            Vec::from_iter(rows.map(|(action, count, keys)| {
                vec![format!("  {action}"), count.to_string(), keys.to_owned()]
            }));
        table(&[("", Align::Left), ("keys", Align::Right), ("", Align::Left)], &rows).trim_end().to_owned()
    }
}

fn planned_line(RestoredKey { key, outcome, .. }: &RestoredKey, kind: BucketKind, is_json: bool) -> String {
    let (action, reason) = match outcome {
        RestoreOutcome::Created => ("create", None),
        RestoreOutcome::Replaced => ("replace", None),
        RestoreOutcome::Equal => ("leave", Some("equal")),
        RestoreOutcome::Different | RestoreOutcome::Unplanned => ("leave", Some("different")),
        RestoreOutcome::Expired => ("skip", Some(if kind.has_registers() { "expiring" } else { "expired" })),
        RestoreOutcome::Failed(reason) => ("fail", Some(&reason[..])),
    };
    if is_json {
        return output::json_line(&PlannedKey { key: key.clone().into(), action, reason });
    }
    format!(
        "{action}\t{}{}\n",
        text::readable(key),
        reason.map(|reason| format!("\t{reason}")).unwrap_or_default()
    )
}

/// Says what happens to an application's write that comes between the restore's read of a key and its write.
const fn concurrent_writes(kind: BucketKind) -> &'static str {
    match kind {
        BucketKind::Siblings => {
            "If an application writes one of these keys at the same moment, both values become siblings."
        }
        BucketKind::Lww | BucketKind::Typed => {
            "If an application writes one of these keys between the restore's read and its write, the restore can replace that write."
        }
        BucketKind::Register => {
            "If an application changes one of these registers at the same moment, that register is not restored."
        }
    }
}

fn from_start(mut file: &File) -> Result<ClusterBackupReader<BufReader<&File>>, BackupFileError> {
    file.rewind().map_err(BackupFileError::Read)?;
    ClusterBackupReader::new(BufReader::new(file))
}
