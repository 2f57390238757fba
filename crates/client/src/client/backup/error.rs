//! The errors of backups, restores and bucket copies.

use std::io;

use chinwag_protocol::admin::BucketKind;
use chinwag_protocol::auth::PolicyError;

use crate::RequestError;

/// The reason why a cluster backup cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum BackupFileError {
    /// The operating system returned a read error.
    #[error("cannot read the backup: {0}")]
    Read(#[source] io::Error),
    /// The input is not a backup.
    #[error("the input is not a chinwag backup")]
    NotABackup,
    /// The backup is intact as far as it was read, but uses a format that this version does not know.
    #[error("the backup was created by an incompatible version of chinwag")]
    Version,
    /// The backup ends before its last chunk.
    #[error("the backup is truncated")]
    Truncated,
    /// The chunk that starts at this byte offset is corrupt.
    #[error("the backup is corrupt in the chunk at byte {0}")]
    Corrupt(u64),
}

impl BackupFileError {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::NotABackup => "if the backup is compressed or encrypted, decode it first",
            Self::Version => "use the version that created it",
            Self::Truncated | Self::Corrupt(_) => "use another copy of the backup",
            Self::Read(_) => return None,
        };
        Some(hint.to_owned())
    }
}

/// The reason why a backup, a restore or a bucket copy failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TransferError {
    /// A request failed, and retries did not help.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// The backup cannot be read.
    #[error(transparent)]
    File(#[from] BackupFileError),
    /// The backup cannot be written.
    #[error("cannot write the backup: {0}")]
    Write(#[from] io::Error),
    /// The cluster has no bucket of this name.
    #[error("bucket {0:?} does not exist")]
    NoBucket(String),
    /// The backup has no bucket of this name.
    #[error("the backup has no bucket {0:?}")]
    NotInBackup(String),
    /// The target bucket has another kind than the source.
    #[error("bucket {name:?} is of kind {found}, but the data requires kind {required}")]
    WrongKind {
        /// The name of the target bucket.
        name: String,
        /// The kind of the target bucket.
        found: BucketKind,
        /// The kind of the source bucket.
        required: BucketKind,
    },
    /// The target bucket has keys.
    #[error("bucket {0:?} is not empty")]
    NotEmpty(String),
    /// Another restore or copy into the target bucket is running, or was interrupted.
    #[error("another restore or copy into bucket {0:?} has not finished")]
    UnfinishedImport(String),
    /// The target is a last-writer-wins bucket with tombstones, which would supersede the imported values.
    #[error("bucket {0:?} has tombstones of recent deletes, which would hide the values to be imported")]
    HasTombstones(String),
    /// The target bucket retains deletes, which would conflict with the imported values.
    #[error("bucket {0:?} retains recent deletes, which would conflict with the values to be imported")]
    HasRetainedDeletes(String),
    /// The backup's roles and credentials cannot be merged with the cluster's.
    #[error(transparent)]
    Policy(#[from] PolicyError),
    /// The id of the restore to resume is mistyped, or belongs to another backup.
    #[error("the restore id does not match this backup")]
    WrongRestoreId,
}

impl TransferError {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::Request(error) => return error.hint(),
            Self::File(error) => return error.hint(),
            Self::NoBucket(_) => "check the name, or create it with `chinwag bucket create`",
            Self::NotInBackup(_) => "list its buckets with `chinwag cluster verify-backup`",
            Self::UnfinishedImport(_) => {
                "if that operation was interrupted, resume it, delete the bucket, or use another bucket"
            }
            Self::HasRetainedDeletes(_) => {
                "use a new bucket, or run `chinwag bucket set NAME --delete-retention off` and wait until the \
                 metric chinwag_storage_tombstones is 0 on all nodes"
            }
            Self::HasTombstones(_) => {
                "start all nodes, and retry once anti-entropy has purged the tombstones"
            }
            Self::Policy(error) => return error.hint(),
            Self::WrongRestoreId => "pass the id that the interrupted restore printed",
            Self::Write(_) | Self::WrongKind { .. } | Self::NotEmpty(_) => return None,
        };
        Some(hint.to_owned())
    }
}
