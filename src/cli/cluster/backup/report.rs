//! The progress and the summary of a backup, restore or copy.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use bytesize::ByteSize;
use chinwag_client::admin::BucketKind;
use chinwag_client::backup::{
    BackupHeader, BackupManifest, BucketContents, SupersededCredentials, TransferProgress,
};
use serde::Serialize;

use crate::cli::connection::OutputArgs;
use crate::cli::output;
use crate::cli::output::progress::ProgressReporter;
use crate::cli::output::table::{Align, fields, table};
use crate::cli::output::text::counted;

/// The last second of the year 9999, after which RFC 3339 has no representation.
const TIME_MAX: Duration = Duration::from_secs(253_402_300_799);

/// Returns a callback that shows the progress of a transfer until it is dropped.
pub(crate) fn progress_callback() -> impl FnMut(TransferProgress<'_>) {
    let reporter = ProgressReporter::new(100);
    move |TransferProgress { bucket, keys, percent, .. }| {
        reporter.show(percent.into(), &format!("bucket {bucket}: {percent}%, {keys} keys"));
    }
}

/// Prints a warning if some partitions were not read from all their replicas.
pub(crate) fn warn_if_degraded<'a>(buckets: impl IntoIterator<Item = &'a BucketContents>) {
    let degraded: BTreeSet<_> = buckets.into_iter().flat_map(|contents| &contents.degraded).collect();
    if !degraded.is_empty() {
        output::print_stderr(&format!(
            "warning: {} of the partitions were not read from all replicas; any writes that only the unread \
             replicas had are missing",
            degraded.len()
        ));
    }
}

/// Prints a warning for each reason why a complete backup may lack data.
pub(super) fn warn_of_gaps(manifest: &BackupManifest) {
    warn_if_degraded(manifest.buckets().map(|(_, contents)| contents));
    if manifest.is_complete() && manifest.header.access_policy.is_err() {
        output::print_stderr(
            "warning: the backup has no roles or credentials, because the node could not confirm that they are current\n\
             hint: if the cluster uses credentials, create them again after a restore",
        );
    }
    for (bucket, _) in manifest.buckets().filter(|(bucket, _)| bucket.lifecycle.is_importing) {
        output::print_stderr(&format!(
            "warning: a restore or copy into bucket {:?} had not finished when the backup began",
            bucket.name
        ));
    }
}

/// Prints a warning for each active credential that is not valid after a restore.
pub(super) fn warn_of_superseded_credentials(superseded: &SupersededCredentials) {
    for name in &superseded.in_backup {
        output::print_stderr(&format!(
            "warning: the backup's credential {name:?} will not be restored, because the cluster has revoked it \
             or has another credential with that name"
        ));
    }
    for name in &superseded.in_cluster {
        output::print_stderr(&format!(
            "warning: the cluster's credential {name:?} will stop working, because the backup has revoked it or \
             has another credential with that name"
        ));
    }
}

/// Describes the backup at `path`, as text or as one line of JSON.
pub(super) fn describe(manifest: &BackupManifest, path: &Path, format: &OutputArgs) -> String {
    if format.json {
        output::json_line(&BackupDocument::new(manifest, path))
    } else {
        to_text(manifest, path)
    }
}

pub(super) fn started_at(header: &BackupHeader) -> String {
    let since_epoch = Duration::from_millis(header.catalog.time_ms).min(TIME_MAX);
    humantime::format_rfc3339_seconds(UNIX_EPOCH + since_epoch).to_string()
}

/// Returns the numbers of user-defined roles and of credentials, or `None` if the backup lacks them.
fn policy_counts(header: &BackupHeader) -> Option<(usize, usize)> {
    let policy = header.access_policy.as_ref().ok()?;
    Some((
        policy.roles().filter(|role| !role.built_in).count(),
        policy.credentials(header.catalog.time_ms).count(),
    ))
}

#[derive(Serialize)]
struct BackupDocument {
    path: String,
    complete: bool,
    cluster: String,
    started_at: String,
    version: String,
    consistency: String,
    partitions: u32,
    roles: Option<usize>,
    credentials: Option<usize>,
    buckets: Vec<BackedUpBucket>,
}

#[derive(Serialize)]
struct BackedUpBucket {
    name: String,
    kind: BucketKind,
    n: u8,
    keys: u64,
    bytes: u64,
    missing_partitions: Vec<u16>,
    degraded_partitions: BTreeSet<u16>,
}

impl BackupDocument {
    fn new(manifest: &BackupManifest, path: &Path) -> Self {
        let header = &manifest.header;
        let buckets = manifest.buckets().map(|(bucket, contents)| BackedUpBucket {
            name: bucket.name.clone(),
            kind: bucket.kind,
            n: bucket.replication_factor(header.catalog.parameters.initial_n).get(),
            keys: contents.keys,
            bytes: contents.bytes,
            missing_partitions: contents.missing.keys().copied().collect(),
            degraded_partitions: contents.degraded.clone(),
        });
        let (roles, credentials) = policy_counts(header).unzip();
        Self {
            path: path.display().to_string(),
            complete: manifest.is_complete(),
            cluster: format!("{:016x}", header.catalog.cluster),
            started_at: started_at(header),
            version: header.version.clone(),
            consistency: header.consistency.to_string(),
            partitions: header.catalog.parameters.partitions.count(),
            roles,
            credentials,
            buckets: buckets.collect(),
        }
    }
}

fn to_text(manifest: &BackupManifest, path: &Path) -> String {
    use Align::{Left, Right};
    let header = &manifest.header;
    let state = if manifest.is_complete() { "complete" } else { "incomplete" };
    let access = match policy_counts(header) {
        Some((roles, credentials)) => {
            format!("{}, {}", counted(roles, "role"), counted(credentials, "credential"))
        }
        None => "missing".to_owned(),
    };
    let origin = fields(&[
        ("backup", format!("{} ({state})", path.display())),
        ("cluster", format!("{:016x}", header.catalog.cluster)),
        ("started", format!("{}, by chinwag {}", started_at(header), header.version)),
        ("consistency", header.consistency.to_string()),
        ("access", access),
    ]);
    let partitions = header.catalog.parameters.partitions.count() as usize;
    let rows = manifest.buckets().map(|(bucket, contents)| {
        vec![
            bucket.name.clone(),
            bucket.kind.to_string(),
            bucket.replication_factor(header.catalog.parameters.initial_n).to_string(),
            contents.keys.to_string(),
            ByteSize(contents.bytes).to_string(),
            format!("{} of {partitions}", partitions.saturating_sub(contents.missing.len())),
        ]
    });
    let headings = [
        ("bucket", Left),
        ("kind", Left),
        ("n", Right),
        ("keys", Right),
        ("size", Right),
        ("partitions", Right),
    ];
    format!("{origin}\n{}", table(&headings, &Vec::from_iter(rows)))
}
