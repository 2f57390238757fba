//! The flags with which an experiment or a measurement of lag authenticates to a running store.

use chinwag_adapters::{ClientCertificate, StoreTls};
use clap::builder::Resettable;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, FromArgMatches};

use crate::cli::auth::identity::IdentityArgs;
use crate::cli::failure::Diagnostic;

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
