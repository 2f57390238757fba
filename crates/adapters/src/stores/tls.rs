//! The files with which a client verifies a running store, and identifies itself.

use std::path::{Path, PathBuf};

use chinwag_text::input;
use serde::Serialize;

use crate::error::ExternalStoreError;

/// The PEM files for TLS connections to a running store. The name of each server is verified.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct StoreTls {
    /// The certificates of the authorities that sign the servers' certificates. They replace the system's.
    pub ca: PathBuf,
    /// The client's certificate, for servers that require one.
    #[serde(flatten)]
    pub client: Option<ClientCertificate>,
}

/// The PEM files of a client's certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ClientCertificate {
    /// The certificate chain.
    pub cert: PathBuf,
    /// The private key.
    pub key: PathBuf,
}

impl StoreTls {
    /// Checks that all files can be read.
    pub(super) fn check(&self) -> Result<(), ExternalStoreError> {
        let client = self.client.iter().flat_map(|client| [&client.cert, &client.key]);
        client.chain([&self.ca]).try_for_each(|path| read_pem(path).map(drop))
    }
}

/// Reads a file, and checks that the file has a PEM section.
pub(super) fn read_pem(path: &Path) -> Result<Vec<u8>, ExternalStoreError> {
    let text = input::CREDENTIAL.read_text(path).map_err(|error| invalid_file(path, error))?;
    if !text.contains("-----BEGIN ") {
        return Err(invalid_file(path, "the file is not in PEM format"));
    }
    Ok(text.into_bytes())
}

pub(super) fn invalid_file(path: &Path, reason: impl ToString) -> ExternalStoreError {
    ExternalStoreError::TlsFile { path: path.to_owned(), reason: reason.to_string() }
}
