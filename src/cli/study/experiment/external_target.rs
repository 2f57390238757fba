//! The value of `--store`: another store, or a chinwag cluster that is already running.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fmt;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::str::FromStr;
use std::time::Duration;

use chinwag_adapters::{
    AdapterProgram, BuiltInDriver, BundledAdapter, ExternalStore, ExternalStoreError, ParseStoreUrlError,
    StoreContext, StoreUrl, python_interpreter,
};
use chinwag_text::shell;
use clap::builder::{StringValueParser, TypedValueParser};
use clap::error::ErrorKind;
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;

use super::{ExperimentCommandError, data_directory};
use crate::cli::auth::identity::IdentityArgs;
use crate::cli::connection::{LiveNodes, client_at, with_port};
use crate::cli::failure::{CliError, Diagnostic};
use crate::cli::output;
use crate::cli::signals::shutdown_signal;
use crate::cli::study::store_access::StoreAccessArgs;

const CHINWAG_PREFIX: &str = "chinwag://";
const EXEC_PREFIX: &str = "exec:";
/// The request timeout of the clients of a running cluster.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long an adapter may take to start before a progress message appears.
const SLOW_HELLO: Duration = Duration::from_secs(3);

/// The system that an experiment runs against, if not chinwag nodes started for the experiment.
#[derive(Debug, Clone)]
pub(crate) struct ExternalTarget {
    kind: TargetKind,
    url: Option<StoreUrl>,
    /// The text that was parsed, without passwords.
    label: String,
}

#[derive(Debug, Clone)]
enum TargetKind {
    /// A running chinwag cluster, given by the addresses of one or more of its nodes.
    Cluster(Vec<String>),
    BuiltIn(BuiltInDriver),
    Bundled(BundledAdapter),
    Exec {
        program: String,
        arguments: Vec<String>,
    },
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ParseTargetError {
    #[error(
        "expected redis, valkey, etcd, postgres, mysql, mongodb, couchdb, nats, garage, exec:PROGRAM, or the URL of a running \
         store, such as chinwag://HOST:PORT or redis://HOST:PORT,HOST:PORT"
    )]
    UnknownStore,
    #[error("expected a program and its arguments, with balanced quotes")]
    InvalidCommand,
    #[error(transparent)]
    Url(#[from] ParseStoreUrlError),
}

/// Parses an argument with the given function. Unlike clap's own parsers, this parser does not quote an invalid
/// value, which may contain a password.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TargetParser(pub(crate) fn(&str) -> Result<ExternalTarget, ParseTargetError>);

impl TypedValueParser for TargetParser {
    type Value = ExternalTarget;

    fn parse_ref(
        &self,
        command: &clap::Command,
        argument: Option<&clap::Arg>,
        value: &OsStr,
    ) -> Result<ExternalTarget, clap::Error> {
        self.0(&StringValueParser::new().parse_ref(command, argument, value)?).map_err(|error| {
            let name = argument.map(ToString::to_string).unwrap_or_default();
            command.clone().error(ErrorKind::ValueValidation, format!("invalid value for '{name}': {error}"))
        })
    }
}

impl Diagnostic for ExternalStoreError {
    fn hint(&self) -> Option<String> {
        Self::hint(self)
    }
}

impl FromStr for ExternalTarget {
    type Err = ParseTargetError;

    fn from_str(text: &str) -> Result<Self, ParseTargetError> {
        if let Some(command) = text.strip_prefix(EXEC_PREFIX) {
            return Self::from_command(command);
        }
        if let Some(addresses) = text.strip_prefix(CHINWAG_PREFIX) {
            let kind = TargetKind::Cluster(addresses.split(',').map(str::to_owned).collect());
            return Ok(Self { kind, url: None, label: text.to_owned() });
        }
        let url: Option<StoreUrl> = text.contains("://").then(|| text.parse()).transpose()?;
        let scheme = url.as_ref().map(StoreUrl::scheme);
        let kind = match scheme.unwrap_or(text) {
            "redis" => TargetKind::BuiltIn(BuiltInDriver::Redis),
            "valkey" => TargetKind::BuiltIn(BuiltInDriver::Valkey),
            "etcd" => TargetKind::BuiltIn(BuiltInDriver::Etcd),
            "rediss" | "valkeys" | "redis+sentinel" | "rediss+sentinel" | "valkey+sentinel"
            | "valkeys+sentinel"
                if scheme.is_some() =>
            {
                TargetKind::BuiltIn(BuiltInDriver::Redis)
            }
            "etcds" if scheme.is_some() => TargetKind::BuiltIn(BuiltInDriver::Etcd),
            name => TargetKind::Bundled(BundledAdapter::find(name).ok_or(ParseTargetError::UnknownStore)?),
        };
        Ok(Self { kind, label: url.as_ref().map_or_else(|| text.to_owned(), StoreUrl::to_string), url })
    }
}

impl fmt::Display for ExternalTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.label)
    }
}

impl ExternalTarget {
    /// Parses an adapter's command line, whose last word may be the URL of a running store.
    pub(crate) fn from_command(command: &str) -> Result<Self, ParseTargetError> {
        let mut words = shlex::split(command).ok_or(ParseTargetError::InvalidCommand)?;
        let url = words.pop_if(|word| word.contains("://")).map(|word| word.parse()).transpose()?;
        let (program, arguments) = words.split_first().ok_or(ParseTargetError::InvalidCommand)?;
        let shown: Vec<_> = words
            .iter()
            .map(|word| shell::quote_for_shlex(word))
            .chain(url.iter().map(StoreUrl::to_string))
            .collect();
        let kind = TargetKind::Exec { program: program.clone(), arguments: arguments.to_vec() };
        Ok(Self { kind, url, label: format!("{EXEC_PREFIX}{}", shown.join(" ")) })
    }

    /// Whether the target is already running, in which case no faults can be injected.
    pub(crate) fn is_already_running(&self) -> bool {
        self.url.is_some() || self.is_chinwag()
    }

    /// Whether the target is a running chinwag cluster.
    pub(crate) fn is_chinwag(&self) -> bool {
        matches!(self.kind, TargetKind::Cluster(_))
    }

    /// Loads the store's driver or adapter, and runs `work`. `access` is `None` for a command that
    /// accepts only adapters.
    ///
    /// The first shutdown signal interrupts the run, which then deletes its data. A second signal ends `work`.
    pub(crate) async fn with_store<T>(
        &self,
        access: Option<&StoreAccessArgs>,
        work: impl AsyncFnOnce(&LoadedStore<'_>) -> Result<T, CliError>,
    ) -> Result<T, CliError> {
        let scripts = tempfile::Builder::new().permissions(Permissions::from_mode(0o700)).tempdir();
        let scripts = scripts.map_err(ExperimentCommandError::Data)?;
        let store = tokio::select! {
            biased;
            _ = shutdown_signal() => return Err(ExperimentCommandError::Interrupted.into()),
            store = self.load(access, scripts.path()) => store?,
        };
        let loaded = LoadedStore { target: self, store, interrupt: CancellationToken::new() };
        let second_signal = async {
            shutdown_signal().await?;
            output::print_stderr("Cleaning up. Press Ctrl-C again to exit at once.");
            loaded.interrupt.cancel();
            shutdown_signal().await
        };
        tokio::select! {
            biased;
            _ = second_signal => {
                if self.is_already_running() {
                    warn("the store may still hold rows or keys whose name begins with `chinwag`");
                }
                Err(ExperimentCommandError::Interrupted.into())
            }
            result = Box::pin(work(&loaded)) => result,
        }
    }

    async fn load(
        &self,
        access: Option<&StoreAccessArgs>,
        scripts: &Path,
    ) -> Result<ExternalStore, CliError> {
        let with_tls =
            |store: ExternalStore| match access.map(StoreAccessArgs::for_other_store).transpose()? {
                Some(Some(tls)) => Ok(store.with_tls(tls)?),
                _ => Ok(store),
            };
        let (program, arguments) = match &self.kind {
            TargetKind::Cluster(addresses) => {
                let identity = access.ok_or(ExternalStoreError::NoAdapterProgram)?.for_cluster()?;
                return discover_cluster(identity, addresses).await;
            }
            TargetKind::BuiltIn(driver) => {
                return with_tls(ExternalStore::built_in(*driver, self.url.clone())?);
            }
            TargetKind::Bundled(adapter) => {
                let write_error = |source| ExperimentCommandError::Write { path: scripts.to_owned(), source };
                (python_interpreter(), vec![adapter.extract(scripts).map_err(write_error)?.into()])
            }
            TargetKind::Exec { program, arguments } => {
                (program.into(), arguments.iter().map(Into::into).collect())
            }
        };
        let mut loading = Box::pin(AdapterProgram::load(program, arguments));
        let program = if let Ok(loaded) = tokio::time::timeout(SLOW_HELLO, &mut loading).await {
            loaded
        } else {
            output::print_stderr("waiting for the adapter to respond to `hello`");
            loading.await
        };
        with_tls(ExternalStore::exec(program?, self.url.clone())?)
    }
}

/// Creates a client for each live node of a running chinwag cluster.
async fn discover_cluster(identity: &IdentityArgs, addresses: &[String]) -> Result<ExternalStore, CliError> {
    let nodes = LiveNodes::find(identity, addresses, TIMEOUT).await?;
    if !nodes.unreachable.is_empty() {
        return Err(ExperimentCommandError::UnreachableNodes(nodes.unreachable.join(", ")).into());
    }
    let mut clients = BTreeMap::new();
    for (name, address) in nodes.reachable {
        clients.insert(name, client_at(identity, &[address], TIMEOUT)?);
    }
    if clients.is_empty() {
        return Err(ExperimentCommandError::NoLiveNodes.into());
    }
    let names = Vec::from_iter(addresses.iter().filter_map(|name| with_port(name).ok()));
    Ok(ExternalStore::running_cluster(clients, identity.connect(&names)?))
}

fn warn(message: &str) {
    output::print_stderr(&format!("warning: {message}"));
}

/// A target whose driver or adapter is ready for runs.
#[derive(Debug)]
pub(crate) struct LoadedStore<'a> {
    pub(crate) target: &'a ExternalTarget,
    pub(crate) store: ExternalStore,
    interrupt: CancellationToken,
}

impl LoadedStore<'_> {
    /// Creates the context of one run, and its data directory, which must outlive the run.
    pub(crate) fn new_context(&self) -> Result<(StoreContext, TempDir), ExperimentCommandError> {
        let data = data_directory()?;
        let id = getrandom::u32().map_err(ExperimentCommandError::Random)?;
        let context = StoreContext {
            directory: data.path().to_owned(),
            namespace: format!("chinwag_{id:08x}"),
            interrupt: self.interrupt.clone(),
            on_warning: warn,
        };
        Ok((context, data))
    }
}
