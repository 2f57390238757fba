//! The client's use of the operating system: credential files and randomness.
//! A simulated client is given these inputs, and never calls this module.

use std::io;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use chinwag_protocol::{EndpointKind, TlsIdentity};
use chinwag_text::input;

use crate::dns::HostNames;
use crate::{SetupError, TlsFiles};

/// The files with which a client authenticates. See [`Client::connect_as`](crate::Client::connect_as).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClientIdentity {
    /// The cluster secret, which grants unlimited access.
    Secret(PathBuf),
    /// The token of a credential, which grants the access of the credential's roles.
    Token {
        /// The file with the output of `chinwag auth credential create`.
        token: PathBuf,
        /// The PEM file with the authorities that issue the nodes' certificates: the operator's own, or the output
        /// of `chinwag auth secret ca`.
        ca: PathBuf,
    },
    /// A certificate from the operator's authority, whose common name is the name of a credential.
    Certificate(TlsFiles),
}

impl ClientIdentity {
    /// Reads the files, and returns a TLS identity for one or more handshakes.
    ///
    /// # Errors
    /// [`SetupError::Secret`], [`SetupError::Token`] or [`SetupError::Tls`] if a file cannot be read or is
    /// invalid.
    pub fn tls_identity(&self) -> Result<TlsIdentity, SetupError> {
        Ok(match self {
            Self::Secret(path) => {
                let secret = parse_file(path).map_err(|error| SetupError::Secret(path.clone(), error))?;
                TlsIdentity::mint(&secret, EndpointKind::Client, random())?
            }
            Self::Token { token: path, ca } => {
                let token = parse_file(path).map_err(|error| SetupError::Token(path.clone(), error))?;
                TlsIdentity::from_token(&token, ca)?
            }
            Self::Certificate(files) => TlsIdentity::from_certificates(files.read()?),
        })
    }

    /// Returns true if all files are regular files. A pipe yields its contents only once.
    pub(crate) fn can_be_reread(&self) -> bool {
        match self {
            Self::Secret(path) => path.is_file(),
            Self::Token { token, ca } => token.is_file() && ca.is_file(),
            Self::Certificate(TlsFiles { ca, cert, key }) => ca.is_file() && cert.is_file() && key.is_file(),
        }
    }
}

fn parse_file<T: FromStr<Err: std::error::Error + Send + Sync + 'static>>(path: &Path) -> io::Result<T> {
    input::CREDENTIAL.read_text(path)?.parse().map_err(io::Error::other)
}

/// The host names of a cluster, and the client's files. The addresses and the files may change while the client
/// runs.
#[derive(Debug)]
pub(crate) struct ConnectConfig {
    pub(crate) hosts: HostNames,
    pub(crate) identity: ClientIdentity,
}

pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("the operating system provides random numbers");
    bytes
}
