//! The messages, hints and exit codes of failed backups, restores and bucket copies.

use std::io;
use std::path::PathBuf;

use chinwag_client::backup::{BackupFileError, BackupManifest, RestoreId, TransferError};

use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::output::text::counted;
use crate::cli::request::{self, after_remedy};

const RESTORE_ELSEWHERE: &str =
    "restore into a new cluster, or restore one bucket under a new name with --bucket and --into";
const REPEAT_LIVE_RESTORE: &str = "repeat the command, which changes no key that is already restored";

/// A backup, restore or copy failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TransferFailure {
    /// A backup failed, or a restore failed before it began to write.
    #[error(transparent)]
    Unchanged(TransferError),
    /// A restore failed, and may have written some keys.
    #[error("the restore did not finish: {0}")]
    Restore(TransferError, RestoreId),
    /// The comparison before a restore into a bucket that is in use failed. Nothing was changed.
    #[error(transparent)]
    Comparison(TransferError),
    /// A restore into a bucket that is in use failed, and may have written some keys.
    #[error("the restore did not finish: {0}")]
    LiveRestore(TransferError),
    /// A copy failed.
    #[error(transparent)]
    Copy(TransferError),
}

impl Diagnostic for TransferFailure {
    fn exit(&self) -> Exit {
        match self {
            Self::Restore(TransferError::File(_), _) => Exit::Violation,
            Self::Restore(..) | Self::LiveRestore(_) | Self::Copy(TransferError::Request(_)) => Exit::Unknown,
            Self::Unchanged(_) | Self::Comparison(_) | Self::Copy(_) => Exit::Failed,
        }
    }

    fn hint(&self) -> Option<String> {
        use TransferError::{NotEmpty, Request, WrongKind};
        Some(match self {
            Self::Unchanged(Request(error)) | Self::Comparison(Request(error)) => request::hint(error)?,
            Self::Unchanged(WrongKind { name, required, .. }) if name == "default" => format!(
                "create the cluster with kind = \"{required}\" in [buckets.default], or restore each bucket with \
                 --bucket and --into"
            ),
            Self::Unchanged(NotEmpty(_)) => format!(
                "to restore keys into a bucket that is in use, pass --bucket with --absent-only or --replace. Otherwise \
                 {RESTORE_ELSEWHERE}. To continue an interrupted restore, pass --resume with the id that the \
                 restore printed"
            ),
            Self::Unchanged(WrongKind { .. }) => RESTORE_ELSEWHERE.to_owned(),
            Self::Restore(Request(error), id) => {
                after_remedy(error, &format!("repeat the command with --resume {id}"))
            }
            Self::Restore(_, id) => {
                format!("repeat the command with an intact copy of the backup and --resume {id}")
            }
            Self::Comparison(WrongKind { required, .. }) => {
                format!("name a bucket of kind {required} with --into")
            }
            Self::LiveRestore(Request(error)) => after_remedy(error, REPEAT_LIVE_RESTORE),
            Self::LiveRestore(_) => format!("check the backup and the bucket. Then {REPEAT_LIVE_RESTORE}"),
            Self::Copy(Request(error)) => {
                after_remedy(error, "delete the target bucket, and copy into a new bucket")
            }
            Self::Copy(NotEmpty(_) | WrongKind { .. }) => {
                "create a new bucket of the same kind with `chinwag bucket create`".to_owned()
            }
            Self::Unchanged(error) | Self::Comparison(error) | Self::Copy(error) => error.hint()?,
        })
    }
}

impl Diagnostic for BackupFileError {
    fn exit(&self) -> Exit {
        match self {
            Self::Truncated | Self::Corrupt(_) => Exit::Violation,
            Self::Read(_) | Self::NotABackup | Self::Version => Exit::Failed,
        }
    }

    fn hint(&self) -> Option<String> {
        Self::hint(self)
    }
}

/// The command cannot use its input or output.
#[derive(Debug, thiserror::Error)]
pub(super) enum BackupIoError {
    #[error("a backup is binary data, and cannot be written to or read from a terminal")]
    Terminal,
    #[error("the backup was interrupted, and its partial file was removed")]
    Interrupted,
    #[error("{} already exists", .0.display())]
    Exists(PathBuf),
    #[error("{} is a directory, not a cluster backup", .0.display())]
    Directory(PathBuf),
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("cannot copy the backup from the pipe to a temporary file: {0}")]
    Temporary(#[source] io::Error),
}

impl Diagnostic for BackupIoError {
    fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::Directory(_) => "check a saved data directory with `chinwag store check`",
            Self::Terminal => "name a file, or use a pipe",
            Self::Exists(_) => "choose another path, or move the existing file away",
            Self::Temporary(_) => "name a file, or set TMPDIR to a directory with enough space",
            _ => return None,
        };
        Some(hint.to_owned())
    }
}

/// A restore into a bucket that is in use has restored all keys but some.
#[derive(Debug, thiserror::Error)]
#[error("cannot restore {}, such as {key}: {reason}", counted(count, "key"))]
pub(super) struct UnrestoredKeysError {
    pub(super) count: u64,
    pub(super) key: String,
    pub(super) reason: String,
}

impl Diagnostic for UnrestoredKeysError {
    fn exit(&self) -> Exit {
        Exit::Violation
    }

    fn hint(&self) -> Option<String> {
        Some("repeat the command. If a key exceeds a limit, first raise that limit with `chinwag bucket set`; --dry-run lists such keys".to_owned())
    }
}

/// A backup lacks some partitions.
#[derive(Debug, thiserror::Error)]
#[error("the backup is incomplete{details}")]
struct IncompleteBackupError {
    details: String,
    hint: &'static str,
}

impl Diagnostic for IncompleteBackupError {
    fn exit(&self) -> Exit {
        Exit::Violation
    }

    fn hint(&self) -> Option<String> {
        Some(self.hint.to_owned())
    }
}

/// Fails with an error that names the missing partitions of each bucket, and the reason for the first of them.
pub(super) fn ensure_complete(manifest: &BackupManifest, hint: &'static str) -> Result<(), CliError> {
    let lines = manifest.buckets().filter_map(|(bucket, contents)| {
        let (first, reason) = contents.missing.first_key_value()?;
        let partitions = ranges(&Vec::from_iter(contents.missing.keys().copied()));
        Some(format!(
            "\n  bucket {:?} lacks partitions {partitions}\n    partition {first}: {reason}",
            bucket.name
        ))
    });
    let policy = manifest.header.access_policy.as_ref().err();
    let lines =
        lines.chain(policy.map(|reason| format!("\n  the roles and credentials are missing: {reason}")));
    if manifest.is_complete() {
        Ok(())
    } else {
        Err(IncompleteBackupError { details: lines.collect(), hint }.into())
    }
}

/// Formats ascending numbers as in `1-3, 7`.
fn ranges(numbers: &[u16]) -> String {
    let runs = numbers.chunk_by(|earlier, later| later - earlier == 1).map(|run| match run {
        [first, .., last] => format!("{first}-{last}"),
        single => single[0].to_string(),
    });
    Vec::from_iter(runs).join(", ")
}
