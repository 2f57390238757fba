//! The cluster secret file: `chinwag auth secret new` and `chinwag auth secret rotate`, and reading the file
//! for the commands that contact a cluster.

use std::fs::{File, OpenOptions};
use std::io::{self, IsTerminal, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};

use chinwag_client::{ClusterSecret, SetupError};
use chinwag_protocol::secret::RotationPhase;
use chinwag_protocol::tls::authorities_pem;
use chinwag_server::{SecretFileError, read_secret};
use chinwag_text::shell;

use crate::cli::failure::{CliError, Diagnostic, Exit, RandomnessError};
use crate::cli::output;

/// Generate or rotate the cluster secret
#[derive(Debug, clap::Subcommand)]
pub(crate) enum SecretCommand {
    /// Generate a cluster secret and print it
    ///
    /// All nodes of a cluster need the same secret, which grants unlimited access. Store it in a file that only its
    /// owner can read (mode 0600); --out creates such a file.
    #[command(after_long_help = "Examples:
  # Create the secret of a new cluster
  chinwag auth secret new --out cluster.secret")]
    New(SecretNewCommand),
    /// Perform the next of the three steps that replace the secret of a running cluster
    ///
    /// This command only rewrites the secret file, and does not contact the cluster. After each step, copy
    /// the file to all nodes, gateways and clients before you run the next step. They reload the file
    /// automatically. Rotate only one copy of the file, because each copy would get a different new secret.
    #[command(after_long_help = "Examples:
  # Advance the rotation by one step
  chinwag auth secret rotate --secret cluster.secret")]
    Rotate {
        /// Path to the cluster secret file
        #[arg(long, value_name = "FILE", env = "CHINWAG_SECRET", default_value = "cluster.secret")]
        secret: PathBuf,
    },
    /// Print the certificate authority that is derived from the secret, in PEM format
    ///
    /// A client that uses --token-file needs this certificate to verify the nodes. Save the output to a file,
    /// and pass that file as --tls-ca. The output is not secret. While the cluster secret is being rotated,
    /// the output contains the authorities of both the old and the new secret.
    #[command(after_long_help = "Examples:
  # Write the file that clients pass as --tls-ca
  chinwag auth secret ca > ca.pem")]
    Ca {
        /// Path to the cluster secret file
        #[arg(long, value_name = "FILE", env = "CHINWAG_SECRET", default_value = "cluster.secret")]
        secret: PathBuf,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct SecretNewCommand {
    /// Write the secret to a new file with mode 0600 instead of standard output; fails if the file exists
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

/// A secret could not be written. No file was changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SecretWriteError {
    /// The file already exists. Overwriting a secret would lock everyone out of its cluster.
    #[error("{0} already exists")]
    Exists(String),
    /// The file could not be written.
    #[error("cannot write {path}: {source}")]
    Write {
        /// The file's path.
        path: String,
        /// The operating system's error.
        source: io::Error,
    },
}

impl Diagnostic for SecretWriteError {
    fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::Exists(_) => {
                "choose another path, or change the secret of a cluster with `chinwag auth secret rotate`"
            }
            Self::Write { .. } => return None,
        };
        Some(hint.to_owned())
    }
}

impl Diagnostic for SecretFileError {
    fn hint(&self) -> Option<String> {
        self.hint()
    }
}

impl SecretCommand {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        let mut bytes = [0; ClusterSecret::BYTES];
        getrandom::fill(&mut bytes).map_err(RandomnessError)?;
        let line = format!("{}\n", ClusterSecret::from_bytes(bytes).expose());
        match self {
            Self::Ca { secret } => {
                output::print(&authorities_pem(&read(&secret)?).map_err(SetupError::from)?)?
            }
            Self::Rotate { secret } => rotate(&secret, bytes)?,
            Self::New(SecretNewCommand { out: Some(path) }) => {
                write_new(&path, &line)?;
                output::print_stderr(&format!("wrote {}", path.display()));
            }
            Self::New(SecretNewCommand { out: None }) => {
                output::print(&line)?;
                advise_about_stdout();
            }
        }
        Ok(Exit::Success)
    }
}

fn rotate(path: &Path, fresh: [u8; ClusterSecret::BYTES]) -> Result<(), CliError> {
    let secret = read(path)?.rotated(fresh);
    // Replace the file atomically, because nodes reread it periodically, and keep its owner and mode.
    let replace = || {
        let before = path.metadata()?;
        let path = path.canonicalize()?;
        let mut file = tempfile::NamedTempFile::new_in(path.parent().unwrap_or(&path))?;
        fchown(&file, Some(before.uid()), Some(before.gid()))?;
        file.as_file().set_permissions(before.permissions())?;
        writeln!(file, "{}", secret.expose())?;
        file.as_file().sync_all()?;
        file.persist(&path)?;
        sync_entry(&path)
    };
    replace().map_err(|source| SecretWriteError::Write { path: path.display().to_string(), source })?;
    output::print(match secret.rotation() {
        Some(RotationPhase::Announced) => {
            "step 1 of 3: a new secret is accepted in addition to the old one.\nCopy the file to all \
             nodes, gateways and clients, and then run this command again.\nClients with --token-file need \
             the new output of `chinwag auth secret ca` instead.\n"
        }
        Some(RotationPhase::Switched) => {
            "step 2 of 3: the new secret is in use, and the old one is still accepted.\nCopy the file \
             again, and then run this command again.\n"
        }
        None => {
            "step 3 of 3: the old secret is no longer accepted.\nCopy the file again. If \
             the old secret was leaked, restart the nodes one at a time to close existing connections.\n"
        }
    })
}

/// Reads the secret in `path`, and warns if the file is world-readable.
pub(crate) fn read(path: &Path) -> Result<ClusterSecret, SecretFileError> {
    warn_if_world_readable(path);
    read_secret(path)
}

pub(crate) fn warn_if_world_readable(path: &Path) {
    if path.is_file() && File::open(path).is_ok_and(|file| others_can_read(&file)) {
        output::print_stderr(&format!(
            "warning: {} is readable by all users\nhint: run `chmod 600 {}`",
            path.display(),
            shell::quote(path)
        ));
    }
}

fn write_new(path: &Path, line: &str) -> Result<(), SecretWriteError> {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let write = || {
        let mut file = options.open(path)?;
        let written =
            file.write_all(line.as_bytes()).and_then(|()| file.sync_all()).and_then(|()| sync_entry(path));
        if written.is_err() {
            // A partial file would block the next attempt.
            std::fs::remove_file(path).ok();
        }
        written
    };
    write().map_err(|source: io::Error| match source.kind() {
        io::ErrorKind::AlreadyExists => SecretWriteError::Exists(path.display().to_string()),
        _ => SecretWriteError::Write { path: path.display().to_string(), source },
    })
}

/// Makes the name of the file at `path` survive a power loss.
fn sync_entry(path: &Path) -> io::Result<()> {
    let path = path.canonicalize()?;
    File::open(path.parent().unwrap_or(&path))?.sync_all()
}

/// Prints a hint about file permissions. If standard output is redirected, the shell created the file with
/// the mode that its umask gives.
fn advise_about_stdout() {
    let stdout = io::stdout();
    if stdout.is_terminal() {
        output::print_stderr(
            "hint: pass --out cluster.secret to save the secret in a file that only you can read",
        );
    } else if duplicate_of(&stdout).is_ok_and(|file| others_can_read(&file)) {
        output::print_stderr(
            "hint: the output file is readable by all users; run `chmod 600` on it, or use --out FILE",
        );
    }
}

#[cfg(unix)]
fn duplicate_of(stdout: &io::Stdout) -> io::Result<File> {
    use std::os::fd::AsFd;
    stdout.as_fd().try_clone_to_owned().map(File::from)
}

#[cfg(not(unix))]
fn duplicate_of(_: &io::Stdout) -> io::Result<File> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(unix)]
fn others_can_read(file: &File) -> bool {
    use std::os::unix::fs::PermissionsExt;
    file.metadata().is_ok_and(|metadata| metadata.is_file() && metadata.permissions().mode() & 0o004 != 0)
}

#[cfg(not(unix))]
fn others_can_read(_: &File) -> bool {
    false
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn new_secret_is_private_and_never_overwritten() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("cluster.secret");
        let line = format!("{}\n", ClusterSecret::from_bytes([7; 32]).expose());
        write_new(&path, &line).unwrap();
        assert!(!others_can_read(&File::open(&path).unwrap()));
        assert_eq!(read(&path).unwrap(), ClusterSecret::from_bytes([7; 32]));

        assert_matches!(write_new(&path, "other\n"), Err(SecretWriteError::Exists(_)));
        assert_eq!(std::fs::read_to_string(&path).unwrap(), line);
    }

    #[test]
    fn missing_and_invalid_files_give_different_errors() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("cluster.secret");
        let missing = read(&path).unwrap_err();
        assert!(missing.hint().is_some_and(|hint| hint.contains("secret new")), "{missing}");
        for other in [&b"hello"[..], b"\xff\xfe\0"] {
            std::fs::write(&path, other).unwrap();
            assert_matches!(read(&path), Err(SecretFileError::Content { .. }));
        }
    }

    #[cfg(unix)]
    #[test]
    fn world_readable_file_is_detected() {
        use std::os::unix::fs::PermissionsExt;
        let file = tempfile::tempfile().unwrap();
        for (mode, others) in [(0o600, false), (0o640, false), (0o644, true)] {
            file.set_permissions(std::fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(others_can_read(&file), others, "{mode:o}");
        }
    }
}
