//! The flags with which a client command authenticates.

use std::path::PathBuf;

use chinwag_adapters::{ClientCertificate, StoreTls};
use chinwag_client::{Client, ClientIdentity, SetupError, TlsFiles};
use chinwag_server::SecretFileError;
use clap::builder::Resettable;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, FromArgMatches};

use super::secret;
use crate::cli::failure::{CliError, Diagnostic};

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
    token_file: Option<PathBuf>,

    /// PEM file with the CA certificates that verify the nodes; used with --token-file or --tls-cert
    ///
    /// If the cluster uses your own certificate authority (CA), pass the certificate of that CA. Otherwise,
    /// pass a file with the output of `chinwag auth secret ca`.
    #[arg(long, value_name = "FILE", env = "CHINWAG_TLS_CA", hide_short_help = true)]
    #[arg(requires = "own_credential")]
    tls_ca: Option<PathBuf>,

    /// PEM file with a client certificate from your certificate authority, to use instead of the secret
    #[arg(long, value_name = "FILE", env = "CHINWAG_TLS_CERT", hide_short_help = true)]
    #[arg(requires = "tls_ca", requires = "tls_key")]
    tls_cert: Option<PathBuf>,

    /// PEM file with the private key of --tls-cert
    #[arg(long, value_name = "FILE", env = "CHINWAG_TLS_KEY", requires = "tls_cert", hide_short_help = true)]
    tls_key: Option<PathBuf>,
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

/// The flags of [`IdentityArgs`] for a command that may also connect to another store. The environment variables
/// of these flags describe a chinwag cluster, so only the command line applies to another store.
#[derive(Debug)]
pub(crate) struct StoreAccessArgs {
    identity: IdentityArgs,
    /// The flags that are on the command line.
    given: Vec<&'static str>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum StoreAccessError {
    #[error("{0} applies only to a running chinwag cluster")]
    ChinwagOnly(&'static str),
    #[error("{0} applies only to a store that is already running")]
    NotRunning(&'static str),
    #[error("for a chinwag cluster, --tls-ca needs --token-file or --tls-cert")]
    NoCredential,
}

impl Diagnostic for StoreAccessError {
    fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::ChinwagOnly(_) => "remove the flag, and put the store's login into its URL",
            Self::NotRunning(_) => "remove the flag, or pass the store's URL to --store",
            Self::NoCredential => "add one of these flags, or remove --tls-ca to use the cluster secret",
        };
        Some(hint.to_owned())
    }
}

impl StoreAccessArgs {
    /// Returns the identity for a chinwag cluster.
    pub(crate) fn for_cluster(&self) -> Result<&IdentityArgs, StoreAccessError> {
        match &self.identity {
            IdentityArgs { tls_ca: Some(_), token_file: None, tls_cert: None, .. } => {
                Err(StoreAccessError::NoCredential)
            }
            identity => Ok(identity),
        }
    }

    /// Returns the files for TLS connections to another store, if there are any.
    pub(crate) fn for_other_store(&self) -> Result<Option<StoreTls>, StoreAccessError> {
        if let Some(flag) = self.given.iter().find(|flag| !flag.starts_with("--tls-")) {
            return Err(StoreAccessError::ChinwagOnly(flag));
        }
        let IdentityArgs { tls_ca, tls_cert, tls_key, .. } = &self.identity;
        let files = tls_cert.clone().zip(tls_key.clone()).filter(|_| self.given.contains(&"--tls-cert"));
        let client = files.map(|(cert, key)| ClientCertificate { cert, key });
        Ok(tls_ca.clone().filter(|_| !self.given.is_empty()).map(|ca| StoreTls { ca, client }))
    }

    /// Checks that no flag was given to a run that starts its own nodes.
    pub(crate) fn require_unused(&self) -> Result<(), StoreAccessError> {
        self.given.first().map_or(Ok(()), |flag| Err(StoreAccessError::NotRunning(flag)))
    }
}

impl Args for StoreAccessArgs {
    fn augment_args(command: clap::Command) -> clap::Command {
        let help = "PEM file with the CA certificates that verify the servers; turns on TLS";
        let details = "Each server's certificate must be valid for the name or IP address under which the server \
                       is reached. For a chinwag cluster, this flag needs --token-file or --tls-cert. The environment \
                       variables CHINWAG_TLS_CA, CHINWAG_TLS_CERT and CHINWAG_TLS_KEY apply only to chinwag.";
        IdentityArgs::augment_args(command)
            .mut_args(|arg| if arg.get_id().as_str().starts_with("tls_") { arg.hide_env(true) } else { arg })
            .mut_arg("secret", |arg| arg.hide_short_help(true))
            .mut_arg("tls_ca", |arg| {
                arg.requires(Resettable::Reset).help(help).long_help(format!("{help}\n\n{details}"))
            })
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for StoreAccessArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let is_given = |flag: &&str| {
            matches.value_source(&flag.trim_start_matches('-').replace('-', "_"))
                == Some(ValueSource::CommandLine)
        };
        let flags = ["--secret", "--token-file", "--tls-ca", "--tls-cert", "--tls-key"];
        let given = flags.into_iter().filter(is_given).collect();
        Ok(Self { identity: IdentityArgs::from_arg_matches(matches)?, given })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|parsed| *self = parsed)
    }
}
