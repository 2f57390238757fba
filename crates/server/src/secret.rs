//! The cluster secret file, and its reloading during a rotation.

use std::io;
use std::path::{Path, PathBuf};

use chinwag_client::{ClusterSecret, SecretError};
use chinwag_protocol::secret::RotationPhase;
use chinwag_text::input;

/// The cluster secret could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum SecretFileError {
    /// The file could not be read.
    #[error("cannot read the cluster secret {path}: {source}")]
    Read {
        /// The file's path.
        path: String,
        /// The operating system's error.
        source: io::Error,
    },
    /// The file does not contain a valid secret.
    #[error("{path}: {source}")]
    Content {
        /// The file's path.
        path: String,
        /// The parse error.
        source: SecretError,
    },
}

impl SecretFileError {
    /// Returns a remedy for the operator to try.
    pub fn hint(&self) -> Option<String> {
        match self {
            Self::Read { source, .. } if source.kind() == io::ErrorKind::NotFound => Some(
                "pass the secret file with --secret, or create one for a new cluster with `chinwag auth \
                 secret new --out cluster.secret`; for `chinwag dev`, run the `export` line that it has printed"
                    .to_owned(),
            ),
            Self::Read { source, .. } if source.kind() == io::ErrorKind::PermissionDenied => {
                Some("run the command as the user who owns the secret file".to_owned())
            }
            Self::Read { .. } => None,
            Self::Content { source, .. } => source.hint(),
        }
    }
}

/// A server's cluster secret, with the file from which it is reloaded.
#[derive(Debug)]
pub struct ReloadableSecret {
    path: PathBuf,
    /// The last valid contents of the file.
    pub secret: ClusterSecret,
}

impl ReloadableSecret {
    /// Reads the secret in the file `path`.
    pub fn read(path: &Path) -> Result<Self, SecretFileError> {
        Ok(Self { path: path.to_owned(), secret: read_secret(path)? })
    }

    /// Rereads the file. Returns the secret if it changed to another rotation step of the same cluster's
    /// secret. Otherwise keeps the current secret, and logs any problem.
    pub(crate) fn reload(&mut self) -> Option<&ClusterSecret> {
        // A pipe can be read only once.
        if !self.path.is_file() {
            return None;
        }
        match read_secret(&self.path) {
            Ok(secret) if secret == self.secret => {}
            Ok(secret) if secret.origin() == self.secret.origin() => {
                let step = secret
                    .rotation()
                    .map_or(3, |rotation| if rotation == RotationPhase::Announced { 1 } else { 2 });
                tracing::info!(step, "reloaded the cluster secret");
                self.secret = secret;
                return Some(&self.secret);
            }
            Ok(_) => {
                tracing::warn!(
                    file = %self.path.display(),
                    hint = "use `chinwag auth secret rotate` to change this cluster's secret",
                    "ignoring a secret of another cluster"
                )
            }
            Err(error) => {
                tracing::warn!(
                    %error,
                    hint = error.hint(),
                    "cannot reload the cluster secret; keeping the previous one"
                )
            }
        }
        None
    }
}

/// Reads the cluster secret in the file `path`.
pub fn read_secret(path: &Path) -> Result<ClusterSecret, SecretFileError> {
    let text = input::CREDENTIAL
        .read(path)
        .map_err(|source| SecretFileError::Read { path: path.display().to_string(), source })?;
    // Invalid UTF-8 fails to parse like any other invalid secret.
    String::from_utf8_lossy(&text)
        .parse()
        .map_err(|source| SecretFileError::Content { path: path.display().to_string(), source })
}
