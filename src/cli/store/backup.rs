//! `chinwag store backup` and `chinwag store restore`: write a node's store to one file, and create a data
//! directory from such a file.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use chinwag_history::text::counted;
use chinwag_node::storage::{
    BackupError, BackupPage, BackupSummary, BackupWriter, DiskEngine, Engine as _, EngineOpenError,
    ReadError, RestoreError, backup_page, is_backed_up, restore_backup, verify_backup,
};
use chinwag_node::{NodeMetadata, RingShare};
use chinwag_protocol::codec;
use serde_json::{Value as Json, json};

use super::inspect::ScanProgress;
use crate::cli::auth::identity::IdentityArgs;
use crate::cli::connection::{OutputArgs, client_at};
use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::output;
use crate::cli::request::read_failed;

/// The hint printed after a restore: repair this node before restoring or stopping the next one.
const RESTORE_HINT: &str = "\
hint: the directory lacks all writes made after the backup. Before you restore or stop another node, start \
this node, and run `chinwag cluster status --wait` and `chinwag cluster repair` against it";

/// The file in a data directory that holds the node's client address.
const ADDRESS_FILE: &str = "address";
/// The timeout for one backup page. A node normally reads a page in milliseconds, but its disk may be busy.
const PAGE_TIMEOUT: Duration = Duration::from_secs(30);

/// Back up one node's data to a file
///
/// The backup contains only the replicas on this node. To back up all data, use `chinwag cluster backup`.
///
/// A running node sends its data over the network and keeps serving requests. If the node is stopped, its
/// data directory is read directly. The output file gets its final name only when the backup is complete. Use
/// `chinwag store restore` to restore the backup.
///
/// Exits with 5 if corrupt records were left out of the backup.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Back up a running or stopped node
  chinwag store backup --data /var/lib/chinwag --out a.backup")]
pub(crate) struct BackupCommand {
    /// Data directory of the node to back up
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Backup file to create; must not exist
    #[arg(long, value_name = "FILE")]
    out: PathBuf,

    #[command(flatten)]
    identity: IdentityArgs,

    #[command(flatten)]
    output: OutputArgs,
}

/// Create a data directory from a backup
///
/// The whole backup is verified before anything is written. Start the node on the new directory with its
/// previous settings, and its peers will bring it up to date.
///
/// A restored node lacks all writes made after the backup, and must copy them from the other replicas. If you
/// restore every replica of a key before the replicas have been repaired, those writes are lost. Restore one
/// node at a time, and run `chinwag cluster repair` against that node before you restore or stop the next
/// node.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Restore a backup into a new directory
  chinwag store restore --from a.backup --data /var/lib/chinwag")]
pub(crate) struct RestoreCommand {
    /// Backup file to restore
    #[arg(long, value_name = "FILE")]
    from: PathBuf,
    /// Data directory to create; must be empty or not exist
    #[arg(long, value_name = "DIR")]
    data: PathBuf,

    #[command(flatten)]
    output: OutputArgs,
}

/// A backup or restore failed. Partial output was removed, and the data directory was not changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupCommandError {
    /// The data directory cannot be opened.
    #[error(transparent)]
    Open(#[from] EngineOpenError),
    /// The stored records cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The node is running, but its address file cannot be read.
    #[error("cannot read the running node's address from {}: {source}", path.display())]
    Address { path: PathBuf, source: io::Error },
    /// The node's response is not a valid backup page.
    #[error("cannot decode the backup data from the node: {0}")]
    Page(#[from] codec::DecodeError),
    /// The output path already exists.
    #[error("{} already exists", .0.display())]
    Exists(PathBuf),
    /// The output path ends in `.` or `..`, so the finished output cannot be renamed to it.
    #[error("the path {} does not end in a file or directory name", .0.display())]
    Unnamed(PathBuf),
    /// A file cannot be read or written.
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    /// No temporary directory is available for the files that opening the store writes.
    #[error("cannot use the temporary directory: {0}")]
    Scratch(#[source] io::Error),
    /// The backup file failed verification.
    #[error("cannot restore {}: {source}", path.display())]
    Backup { path: PathBuf, source: BackupError },
    /// Writing the new data directory failed.
    #[error("cannot write the restored data to {}: {source}", path.display())]
    Restore { path: PathBuf, source: RestoreError },
}

impl Diagnostic for BackupCommandError {
    fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::Address { .. } => "stop or restart the node, and run the backup again",
            Self::Page(_) => "use the same version of chinwag as the node",
            Self::Exists(_) => "choose another path, or move the existing file or directory away",
            Self::Unnamed(_) => {
                "run the command in the parent directory, and pass the name of the file or directory"
            }
            Self::Scratch(_) => "set TMPDIR to a writable directory",
            _ => return None,
        };
        Some(hint.to_owned())
    }
}

/// Writes the node's client address to its data directory, so that `chinwag store backup` can contact the
/// node when the directory is locked.
pub(crate) fn persist_client_address(data: &Path, address: SocketAddr) {
    if let Err(error) = fs::write(data.join(ADDRESS_FILE), format!("{address}\n")) {
        tracing::warn!(%error, "cannot save the node's address; a backup will require stopping the node");
    }
}

impl BackupCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        // The final rename would replace a file, a device or a symbolic link, and would fail on a directory.
        ensure_absent(&self.out)?;
        let partial = partial_path(&self.out)?;
        let file_error = |source| BackupCommandError::File { path: partial.clone(), source };
        let out = File::create(&partial).map_err(file_error)?;
        let written = self.write(BufWriter::new(out), &partial).await.and_then(|written| {
            fs::rename(&partial, &self.out).map_err(file_error)?;
            Ok(written)
        });
        if written.is_err() {
            // Remove the incomplete backup. If removal fails, the `.partial` suffix still marks the file as
            // incomplete.
            fs::remove_file(&partial).ok();
        }
        let (summary, share) = written?;
        sync_parent_directory(&self.out)?;
        self.report(summary, share.as_ref())
    }

    fn report(&self, summary: BackupSummary, share: Option<&RingShare>) -> Result<Exit, CliError> {
        if self.output.json {
            let mut document = summary_json(&self.out, summary);
            document["node"] = json!(share.map(|it| &it.node));
            document["partitions"] = json!(share.map(|it| it.partitions));
            document["ring_partitions"] = json!(share.map(|it| it.ring_partitions));
            output::print_json(&document)?;
        } else {
            let coverage = match share {
                Some(RingShare { node, partitions, ring_partitions }) => {
                    format!(
                        "node {node}, which has a replica of {partitions} of the {ring_partitions} partitions"
                    )
                }
                None => "one node, whose share of the partitions is unknown".to_owned(),
            };
            output::print(&summary_text(&self.out, summary, "backed up to"))?;
            output::print(&format!("the backup covers only {coverage}\n"))?;
            output::print_stderr("hint: to back up all data of the cluster, use `chinwag cluster backup`");
        }
        if summary.corrupt == 0 {
            return Ok(Exit::Success);
        }
        output::print_stderr("hint: run `chinwag store check` on the stopped node for details");
        Ok(Exit::Violation)
    }

    async fn write(
        &self,
        out: BufWriter<File>,
        path: &Path,
    ) -> Result<(BackupSummary, Option<RingShare>), CliError> {
        let file_error = |source| BackupCommandError::File { path: path.to_owned(), source };
        let mut writer = BackupWriter::new(out).map_err(file_error)?;
        let scratch = tempfile::tempdir().map_err(BackupCommandError::Scratch)?;
        let mut metadata = BTreeMap::new();
        let add = |page: BackupPage| {
            metadata.extend(page.metadata());
            writer.add(page).map_err(file_error)
        };
        match DiskEngine::open_stopped(&self.data, scratch.path()) {
            Ok(engine) => read_from_stopped_node(&engine, add)?,
            Err(EngineOpenError::InUse { .. }) => {
                self.read_from_running_node(add).await?;
            }
            Err(error) => return Err(BackupCommandError::from(error).into()),
        }
        let (out, summary) = writer.finish().map_err(file_error)?;
        let out = out.into_inner().map_err(|error| file_error(error.into_error()))?;
        out.sync_all().map_err(file_error)?;
        Ok((summary, NodeMetadata::read(&metadata).share))
    }

    async fn read_from_running_node(
        &self,
        mut add: impl FnMut(BackupPage) -> Result<(), BackupCommandError>,
    ) -> Result<(), CliError> {
        let client = client_at(&self.identity, &[read_address(&self.data)?], PAGE_TIMEOUT)?;
        let bar = ScanProgress::new(0);
        let mut after = None;
        let mut records = 0;
        loop {
            let (page, next) = client.backup(after).await.map_err(read_failed)?;
            let page: BackupPage = codec::decode(&page).map_err(BackupCommandError::from)?;
            records += page.records.len() as u64;
            bar.set_position(records);
            add(page)?;
            if next.is_none() {
                client.close().await;
                bar.finish();
                return Ok(());
            }
            after = next;
        }
    }
}

fn read_from_stopped_node(
    engine: &DiskEngine,
    mut add: impl FnMut(BackupPage) -> Result<(), BackupCommandError>,
) -> Result<(), BackupCommandError> {
    let bar = ScanProgress::new(engine.approximate_len().unwrap_or_default() as u64);
    let mut cursor = None;
    let mut records = 0;
    // A restore drops the replica clocks if the backup counts any loss, so corruption that lost no record is
    // not counted.
    let losses = engine.take_losses();
    let has_lost_records = losses.ranges.iter().any(|range| is_backed_up(range.family));
    let mut lost = if has_lost_records { losses.corruptions.len().max(1) as u64 } else { 0 };
    loop {
        let mut page = backup_page(engine, cursor.as_ref())?;
        page.corrupt += std::mem::take(&mut lost);
        records += page.records.len() as u64;
        bar.set_position(records);
        cursor.clone_from(&page.next);
        add(page)?;
        if cursor.is_none() {
            bar.finish();
            return Ok(());
        }
    }
}

fn read_address(data: &Path) -> Result<SocketAddr, BackupCommandError> {
    let read = fs::read_to_string(data.join(ADDRESS_FILE));
    let address = read.and_then(|text| text.trim().parse().map_err(io::Error::other));
    address.map_err(|source| BackupCommandError::Address { path: data.to_owned(), source })
}

impl RestoreCommand {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        let invalid_backup = |source| BackupCommandError::Backup { path: self.from.clone(), source };
        let file_error = |path: &Path| {
            let path = path.to_owned();
            move |source| BackupCommandError::File { path, source }
        };
        let open = || File::open(&self.from).map(BufReader::new).map_err(file_error(&self.from));
        verify_backup(open()?).map_err(invalid_backup)?;
        let data = without_trailing_slash(&self.data);
        // The final rename can replace an empty directory, but not a symbolic link to one.
        if let Ok(found) = data.symlink_metadata()
            && (!found.is_dir() || fs::read_dir(data).map_err(file_error(data))?.next().is_some())
        {
            return Err(BackupCommandError::Exists(self.data).into());
        }
        // Restore under a temporary name, so that a node can never start on a partial store.
        let partial = partial_path(data)?;
        let restored = restore_backup(open()?, &partial)
            .map_err(|source| BackupCommandError::Restore { path: partial.clone(), source })
            .and_then(|summary| fs::rename(&partial, data).map(|()| summary).map_err(file_error(data)));
        if restored.is_err() {
            fs::remove_dir_all(&partial).ok();
        }
        let summary = restored?;
        sync_parent_directory(data)?;
        if self.output.json {
            output::print_json(&summary_json(&self.data, summary))?;
        } else {
            output::print(&summary_text(&self.data, summary, "restored to"))?;
        }
        output::print_stderr(RESTORE_HINT);
        Ok(Exit::Success)
    }
}

/// Returns the temporary name that `path` has until it is complete. Fails if that name exists.
fn partial_path(path: &Path) -> Result<PathBuf, BackupCommandError> {
    if path.file_name().is_none() {
        return Err(BackupCommandError::Unnamed(path.to_owned()));
    }
    let mut name = without_trailing_slash(path).as_os_str().to_owned();
    name.push(".partial");
    let partial = PathBuf::from(name);
    ensure_absent(&partial)?;
    Ok(partial)
}

fn without_trailing_slash(path: &Path) -> &Path {
    path.components().as_path()
}

/// Fails if anything exists at `path`, including a dangling symbolic link.
pub(crate) fn ensure_absent(path: &Path) -> Result<(), BackupCommandError> {
    match path.symlink_metadata() {
        Ok(_) => Err(BackupCommandError::Exists(path.to_owned())),
        Err(_absent) => Ok(()),
    }
}

/// Fsyncs the parent directory of `path`, so that the new directory entry survives a power loss.
pub(crate) fn sync_parent_directory(path: &Path) -> Result<(), BackupCommandError> {
    let parent = parent_directory(path);
    let synced = File::open(parent).and_then(|directory| directory.sync_all());
    synced.map_err(|source| BackupCommandError::File { path: parent.to_owned(), source })
}

/// Returns the directory that contains `path`.
pub(crate) fn parent_directory(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or_else(|| Path::new("."))
}

fn summary_json(path: &Path, BackupSummary { records, corrupt }: BackupSummary) -> Json {
    json!({ "path": path.display().to_string(), "records": records, "damaged": corrupt })
}

fn summary_text(path: &Path, BackupSummary { records, corrupt }: BackupSummary, relation: &str) -> String {
    let mut line = format!("{records} records {relation} {}\n", path.display());
    if corrupt > 0 {
        let corrupt = counted(corrupt, "corrupt region");
        line.push_str(&format!("the backup omits {corrupt}\n"));
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_path_without_a_name_is_rejected() {
        for path in [".", "./", "..", "data/.."] {
            assert!(matches!(partial_path(Path::new(path)), Err(BackupCommandError::Unnamed(_))), "{path}");
        }
    }
}
