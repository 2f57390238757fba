//! The flags with which a client command authenticates.

use std::path::PathBuf;

use chinwag_client::{Client, ClientIdentity, SetupError, TlsFiles};
use chinwag_server::SecretFileError;
use clap::Args;

use super::secret;
use crate::cli::failure::CliError;

/// The flags that select the client's credential. A token takes precedence over a certificate, and a certificate
/// over the cluster secret.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("own_credential").args(["token_file", "tls_cert"]).multiple(true))]
pub(crate) struct IdentityArgs {
    /// Path to the cluster secret file
    #[arg(long, value_name = "FILE", env = "CHINWAG_SECRET", default_value = "cluster.secret")]
    secret: PathBuf,

    /// File with a token from `chinwag auth credential create`, to use instead of the secret or a certificate
    #[arg(
        long,
        value_name = "FILE",
        env = "CHINWAG_TOKEN_FILE",
        requires = "tls_ca",
        hide_short_help = true
    )]
    pub(crate) token_file: Option<PathBuf>,

    /// PEM file with the CA certificates that verify the nodes; used with --token-file or --tls-cert
    ///
    /// If the cluster uses your own certificate authority (CA), pass the certificate of that CA. Otherwise,
    /// pass a file with the output of `chinwag auth secret ca`.
    #[arg(long, value_name = "FILE", env = "CHINWAG_TLS_CA", hide_short_help = true)]
    #[arg(requires = "own_credential")]
    pub(crate) tls_ca: Option<PathBuf>,

    /// PEM file with a client certificate from your certificate authority, to use instead of the secret
    #[arg(long, value_name = "FILE", env = "CHINWAG_TLS_CERT", hide_short_help = true)]
    #[arg(requires = "tls_ca", requires = "tls_key")]
    pub(crate) tls_cert: Option<PathBuf>,

    /// PEM file with the private key of --tls-cert
    #[arg(long, value_name = "FILE", env = "CHINWAG_TLS_KEY", requires = "tls_cert", hide_short_help = true)]
    pub(crate) tls_key: Option<PathBuf>,
}

impl IdentityArgs {
    pub(crate) fn identity(&self) -> ClientIdentity {
        let certificate = self.tls_cert.clone().zip(self.tls_key.clone());
        match (self.tls_ca.clone(), self.token_file.clone(), certificate) {
            (Some(ca), Some(token), _) => ClientIdentity::Token { token, ca },
            (Some(ca), None, Some((cert, key))) => ClientIdentity::Certificate(TlsFiles { ca, cert, key }),
            _ => ClientIdentity::Secret(self.secret.clone()),
        }
    }

    /// Returns a client of `nodes`, each of which has the form `HOST:PORT`.
    pub(crate) fn connect(&self, nodes: &[String]) -> Result<Client, CliError> {
        let identity = self.identity();
        let (ClientIdentity::Secret(private)
        | ClientIdentity::Token { token: private, .. }
        | ClientIdentity::Certificate(TlsFiles { key: private, .. })) = &identity;
        secret::warn_if_world_readable(private);
        Client::connect_as(&nodes.join(","), identity).map_err(|error| match error {
            SetupError::Secret(path, source) if error.hint().is_none() => {
                SecretFileError::Read { path: path.display().to_string(), source }.into()
            }
            other => other.into(),
        })
    }
}
