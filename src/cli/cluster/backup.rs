//! `chinwag cluster backup`, `verify-backup` and `restore`: write all data of a cluster to one file or stream,
//! check such a backup, and load it into a running cluster.

mod error;
mod live;
mod report;

use std::fs::File;
use std::io::{self, BufReader, BufWriter, IsTerminal as _, Write};
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};

use chinwag_client::Consistency;
use chinwag_client::backup::{BackupManifest, ClusterBackupReader, RestoreId, RestoreOptions};
use chinwag_node::buckets::{Bucket, Buckets, BucketsError};
pub(crate) use error::TransferFailure;
use error::{BackupIoError, ensure_complete};
use report::{describe, warn_of_gaps, warn_of_superseded_credentials};
pub(crate) use report::{progress_callback, warn_if_degraded};

use crate::cli::connection::{ConnectionArgs, OutputArgs};
use crate::cli::failure::{CliError, Exit};
use crate::cli::output;
use crate::cli::signals::shutdown_signal;

/// The file name that stands for standard input or standard output.
const STREAM: &str = "-";

/// Back up all data of the cluster to one file
///
/// The backup contains all buckets with their settings, keys, siblings, expiry times and registers. It also
/// contains the roles and credentials. The cluster keeps serving requests during the backup. The backup is
/// not a point-in-time snapshot.
///
/// If too few replicas of a partition respond, the command backs up the other partitions to FILE.incomplete,
/// lists the missing partitions, and exits with 5.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Back up the cluster to a file
  chinwag cluster backup cluster.backup

  # Compress the backup as it is written
  chinwag cluster backup - | gzip > cluster.backup.gz")]
pub(crate) struct ClusterBackupCommand {
    /// Backup file to create, or `-` for standard output; the summary then goes to standard error
    file: PathBuf,
    /// Number of replicas of each partition that must respond: one, quorum, all, or a number
    ///
    /// The level is a minimum: the backup always reads all reachable replicas. Registers always require a
    /// majority.
    #[arg(long, value_name = "LEVEL", default_value_t)]
    consistency: Consistency,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// Check a cluster backup, and show what it contains
///
/// Reads the whole backup and verifies its checksums and key counts. The command needs no running cluster. Exits
/// with 5 if the backup is corrupt, truncated or incomplete.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Check a backup
  chinwag cluster verify-backup cluster.backup")]
pub(crate) struct VerifyBackupCommand {
    /// Backup file, or `-` for standard input
    file: PathBuf,
    #[command(flatten)]
    output: OutputArgs,
}

/// Restore a cluster backup into a running cluster
///
/// The target cluster may differ from the original cluster in its number of nodes, its number of partitions
/// and its secret. By default, the command creates any missing buckets, and a bucket that already exists must be
/// empty. Each restored register gets a version that is higher than any version it had before.
///
/// With --absent-only or --replace, the command restores keys into one bucket that is in use, with ordinary
/// writes. It first prints how many keys it would change, and asks. Keys that the backup lacks are left alone.
///
/// The backup is verified before anything is written, except that a restore from a pipe into empty buckets
/// verifies the backup as it goes. Exits with 5 if the backup is corrupt or incomplete, and with 3 if the
/// restore was interrupted by an error.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Restore everything into a new cluster
  chinwag cluster restore cluster.backup

  # Restore one bucket beside the current one
  chinwag cluster restore cluster.backup --bucket carts --into carts-restored

  # Bring back the deleted keys of a bucket that is in use
  chinwag cluster restore cluster.backup --bucket carts --absent-only

  # List the keys with a prefix that differ from the backup
  chinwag cluster restore cluster.backup --bucket carts --prefix eu/ --replace --dry-run")]
pub(crate) struct ClusterRestoreCommand {
    /// Backup file, or `-` for standard input
    file: PathBuf,
    /// Restore only this bucket, and no roles or credentials
    #[arg(long, value_name = "NAME")]
    bucket: Option<String>,
    /// Name under which the bucket is restored [default: its name in the backup]
    #[arg(long, value_name = "NAME", requires = "bucket", value_parser = bucket_name)]
    into: Option<String>,
    /// Repeat an interrupted restore, with the id that it printed
    #[arg(long, value_name = "ID")]
    resume: Option<RestoreId>,
    /// Accept a backup that lacks some partitions
    #[arg(long)]
    allow_incomplete: bool,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    live: live::LiveRestoreArgs,
    #[command(flatten)]
    connection: ConnectionArgs,
}

impl ClusterBackupCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let manifest = if self.file == Path::new(STREAM) {
            self.write_stream().await?
        } else {
            self.write_file().await?
        };
        warn_of_gaps(&manifest);
        ensure_complete(&manifest, "start any nodes that are down, and run the backup again")?;
        Ok(Exit::Success)
    }

    async fn write_stream(&self) -> Result<BackupManifest, CliError> {
        if io::stdout().is_terminal() {
            return Err(BackupIoError::Terminal.into());
        }
        let manifest = self.write(io::stdout()).await?;
        output::print_stderr(describe(&manifest, &self.file, &self.output).trim_end());
        Ok(manifest)
    }

    /// Writes a private temporary file, which gets its name once it is complete and durable.
    async fn write_file(&self) -> Result<BackupManifest, CliError> {
        // The final rename would replace a file, a device or a symbolic link, even a dangling one.
        if self.file.symlink_metadata().is_ok() {
            return Err(BackupIoError::Exists(self.file.clone()).into());
        }
        let parent = self.file.parent().filter(|parent| !parent.as_os_str().is_empty());
        let directory = parent.unwrap_or_else(|| Path::new("."));
        let file_error = |source| BackupIoError::File { path: self.file.clone(), source };
        let partial = tempfile::Builder::new().prefix("chinwag-").suffix(".partial").tempfile_in(directory);
        let partial = partial.map_err(file_error)?;
        let manifest = tokio::select! {
            manifest = self.write(partial.as_file()) => manifest?,
            Ok(()) = shutdown_signal() => return Err(BackupIoError::Interrupted.into()),
        };
        partial.as_file().sync_all().map_err(file_error)?;
        let path = if manifest.is_complete() {
            self.file.clone()
        } else {
            self.file.with_added_extension("incomplete")
        };
        partial.persist(&path).map_err(|failure| file_error(failure.error))?;
        File::open(directory).and_then(|directory| directory.sync_all()).map_err(file_error)?;
        output::print(&describe(&manifest, &path, &self.output))?;
        Ok(manifest)
    }

    async fn write(&self, out: impl Write) -> Result<BackupManifest, CliError> {
        let client = self.connection.client()?.consistency(self.consistency);
        let manifest = client.admin().backup_cluster(BufWriter::new(out), progress_callback()).await;
        client.close().await;
        Ok(manifest.map_err(TransferFailure::Unchanged)?)
    }
}

impl VerifyBackupCommand {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        let manifest = open(&self.file)?.verify()?;
        output::print(&describe(&manifest, &self.file, &self.output))?;
        warn_of_gaps(&manifest);
        ensure_complete(&manifest, "use another backup, or restore this one with --allow-incomplete")?;
        Ok(Exit::Success)
    }
}

impl ClusterRestoreCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        if let Some(bucket) = self.bucket.as_deref().filter(|_| self.live.is_chosen()) {
            return self.restore_live(bucket).await;
        }
        if self.file != Path::new(STREAM) && self.file.is_file() {
            let mut manifest = open(&self.file)?.verify()?;
            if let Some(bucket) = &self.bucket {
                manifest = manifest.only(bucket);
            }
            self.check(&manifest, "nothing was restored; use another backup, or pass --allow-incomplete")?;
        }
        let backup = open(&self.file)?;
        let client = self.connection.client()?;
        let only =
            self.bucket.as_ref().map(|from| (from.clone(), self.into.as_ref().unwrap_or(from).clone()));
        let restoring = async {
            let plan =
                client.admin().plan_restore(backup, RestoreOptions { only, resume: self.resume }).await;
            let plan = plan.map_err(TransferFailure::Unchanged)?;
            warn_of_superseded_credentials(plan.superseded_credentials());
            for name in plan.buckets_with_other_settings() {
                output::print_stderr(&format!(
                    "warning: bucket {name:?} keeps its current settings, which differ from those in the backup"
                ));
            }
            let id = plan.id();
            output::print_stderr(&format!(
                "restoring; if the command is interrupted, repeat it with --resume {id}"
            ));
            plan.run(progress_callback()).await.map_err(|error| TransferFailure::Restore(error, id))
        };
        let manifest = Box::pin(restoring).await;
        client.close().await;
        let manifest = manifest?;
        output::print(&describe(&manifest, &self.file, &self.output))?;
        warn_of_gaps(&manifest);
        self.check(&manifest, "all other partitions were restored")?;
        output::print_stderr(&match (&self.bucket, &self.into) {
            (Some(from), Some(into)) => format!("restored bucket {from} into bucket {into}"),
            (Some(bucket), None) => format!("restored bucket {bucket}"),
            (None, _) => "restored the backup".to_owned(),
        });
        Ok(Exit::Success)
    }

    fn check(&self, manifest: &BackupManifest, hint: &'static str) -> Result<(), CliError> {
        if self.allow_incomplete { Ok(()) } else { ensure_complete(manifest, hint) }
    }
}

/// Checks the name of a bucket that a restore may have to create.
fn bucket_name(name: &str) -> Result<String, BucketsError> {
    Buckets::new([Bucket::new(name)]).map(|_| name.to_owned())
}

/// Opens a backup file or standard input, and reads the header.
fn open(path: &Path) -> Result<ClusterBackupReader<BufReader<File>>, CliError> {
    Ok(ClusterBackupReader::new(BufReader::new(open_input(path)?))?)
}

/// Opens a backup that is read more than once. A backup from a pipe is copied to a temporary file that has no name.
fn open_seekable(path: &Path) -> Result<File, BackupIoError> {
    let mut input = open_input(path)?;
    if input.metadata().is_ok_and(|metadata| metadata.is_file()) {
        return Ok(input);
    }
    let mut copy = tempfile::tempfile().map_err(BackupIoError::Temporary)?;
    io::copy(&mut input, &mut copy).map_err(BackupIoError::Temporary)?;
    Ok(copy)
}

fn open_input(path: &Path) -> Result<File, BackupIoError> {
    if path.is_dir() {
        return Err(BackupIoError::Directory(path.to_owned()));
    }
    let opened = if path != Path::new(STREAM) {
        File::open(path)
    } else if io::stdin().is_terminal() {
        return Err(BackupIoError::Terminal);
    } else {
        io::stdin().as_fd().try_clone_to_owned().map(File::from)
    };
    opened.map_err(|source| BackupIoError::File { path: path.to_owned(), source })
}
