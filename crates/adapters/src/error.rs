//! The errors of runs on external stores.

use std::io;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use chinwag_history::history::{ConsistencyLevel, OperationKind};
use chinwag_observer::experiment::ExperimentError;

/// A run on an external store could not be started or completed.
#[derive(Debug, thiserror::Error)]
pub enum ExternalStoreError {
    /// The experiment is invalid, or the runner could not complete it.
    #[error(transparent)]
    Experiment(#[from] ExperimentError),
    /// The caller interrupted the run.
    #[error("the run was interrupted")]
    Interrupted,
    /// The cluster plan has regions. Nothing was started.
    #[error("regions apply only to chinwag nodes that the experiment starts")]
    Regions,
    /// The workload uses this feature of chinwag on another store. Nothing was started.
    #[error("{0} apply only to chinwag")]
    ChinwagOnly(&'static str),
    /// The store does not support a consistency level. Nothing was started.
    #[error("{store} does not support a {kind} at consistency level `{level}`")]
    UnsupportedLevel {
        /// The name of the store.
        store: String,
        /// The kind of operation.
        kind: OperationKind,
        /// The unsupported level.
        level: ConsistencyLevel,
        /// An explanation of the levels that the store supports.
        instead: String,
    },
    /// The read levels of one run have different default write levels. Nothing was started.
    #[error(
        "the write consistency level is ambiguous, because each of the given read levels has a different \
         default for writes"
    )]
    AmbiguousWriteLevel,
    /// A built-in driver does not support a part of the URL. The text describes the URLs that it supports.
    #[error("the driver does not support this path or query in the URL")]
    UrlOptions(&'static str),
    /// A file for TLS cannot be read or parsed.
    #[error("cannot use {} for TLS: {reason}", path.display())]
    TlsFile {
        /// The path of the file.
        path: PathBuf,
        /// The underlying error.
        reason: String,
    },
    /// TLS files were given for a store that would not use them.
    #[error("TLS certificates do not apply to {0}")]
    TlsUnsupported(String),
    /// Lag was to be measured on a store without a URL.
    #[error("lag can be measured only on a running store")]
    NotRunning,
    /// The adapter of this name has no read level at which a chosen node answers from its own data.
    #[error(
        "{0} does not let a client read from a chosen replica, so the lag of a replica cannot be measured"
    )]
    NoPinnedReads(String),
    /// None of the nodes, which these texts describe, accepts writes. Nothing was written.
    #[error("no primary was found:\n  {}", .0.join("\n  "))]
    NoPrimary(Vec<String>),
    /// The store rejected a command of the login. Nothing was written.
    #[error("the login lacks a privilege: {error}")]
    Privileges {
        /// The store's error.
        error: String,
        /// The commands that grant all necessary privileges.
        grants: String,
    },
    /// An experiment needs a node that cannot be read. The workload was not started.
    #[error("{name} cannot be measured: {reason}")]
    UnreachableMember {
        /// The node's address, or another name if the address is unknown.
        name: String,
        /// The underlying error.
        reason: String,
    },
    /// The store accepted none of the first writes. The text is the last error.
    #[error("no write was acknowledged: {0}")]
    NotWritable(String),
    /// An experiment needs fixed nodes that all have every key, but the URL leads to this kind of deployment.
    #[error("experiments do not support {0}")]
    UnsupportedDeployment(&'static str),
    /// The adapter of this name cannot start servers, and no URL was given.
    #[error("the {0} adapter cannot start a local cluster")]
    UrlRequired(String),
    /// The conformance test was asked to test a built-in driver.
    #[error("there is no adapter to test, because this store uses a built-in driver")]
    NoAdapterProgram,
    /// An adapter's program could not be started.
    #[error("cannot run `{program}` for the adapter: {source}")]
    AdapterProgram {
        /// The name of the program.
        program: String,
        /// The underlying error.
        source: io::Error,
    },
    /// An adapter's process failed, and was stopped. The history so far is complete.
    #[error("the adapter {fault}{}", describe_stderr(stderr))]
    AdapterFailed {
        /// The failure.
        fault: AdapterFault,
        /// The last lines of the adapter's standard error.
        stderr: String,
    },
    /// An adapter responded to a setup or cleanup request with an error.
    #[error("the adapter's `{request}` step failed: {error}")]
    AdapterRequest {
        /// The request's `op`.
        request: &'static str,
        /// The adapter's error message.
        error: String,
        /// The remedy that the adapter suggests.
        hint: Option<String>,
    },
    /// A fault of the scenario cannot be injected into the store. Nothing was started.
    #[error("{message}")]
    UnsupportedFault {
        /// A description of the fault, and of why it is unsupported.
        message: &'static str,
        /// The remedy.
        hint: &'static str,
    },
    /// The store's server program could not be run.
    #[error("cannot run {program}: {source}")]
    Program {
        /// The name of the program, or of its alternatives.
        program: String,
        /// The underlying error.
        source: io::Error,
    },
    /// A node did not start, or a running store does not respond.
    #[error("{member} {what}")]
    Node {
        /// The node's name.
        member: String,
        /// A description of the failure.
        what: String,
    },
    /// A node's directory, port or process could not be set up.
    #[error("cannot set up {member}: {source}")]
    Setup {
        /// The node's name.
        member: String,
        /// The underlying error.
        source: io::Error,
    },
}

impl ExternalStoreError {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::AdapterFailed { stderr, .. } => parse_stderr(stderr).1?,
            Self::Experiment(error) => return error.hint(),
            Self::Regions => "remove the regions, or run without --store",
            Self::ChinwagOnly(_) => "remove the setting, or run without --store",
            Self::UnsupportedLevel { instead, .. } => instead,
            Self::AmbiguousWriteLevel => "choose one with --write-consistency",
            Self::UrlOptions(supported) => &format!("use a URL of the form {supported}"),
            Self::TlsUnsupported(_) => "remove --tls-ca, --tls-cert and --tls-key",
            Self::NotRunning => "pass the store's URL, such as redis://HOST:PORT",
            Self::NoPinnedReads(_) => {
                "measure the store as a whole with `chinwag experiment run --store URL`"
            }
            Self::NoPrimary(_) => {
                "check the URL's addresses and login; for a private certificate authority, pass --tls-ca"
            }
            Self::Privileges { grants, .. } => &format!("as an administrator, run {grants}"),
            Self::UnreachableMember { .. } => {
                "list each node in the URL at an address that this machine can reach"
            }
            Self::NotWritable(_) => {
                "check that the primary accepts writes, and is not waiting for a replica that is down; \
                 docs/how-to/lag.md lists the privileges that the login needs"
            }
            Self::UnsupportedDeployment(_) => {
                "measure its replicas with `chinwag lag`; an experiment needs direct connections to one primary \
                 and its replicas"
            }
            Self::UrlRequired(name) => &format!(
                "put the URL of a running store after the program, as in './adapter.py {name}://HOST:PORT'"
            ),
            Self::NoAdapterProgram => "pass the path of an adapter program",
            Self::AdapterProgram { .. } => {
                "check that the program is installed and executable; write ./NAME for a file in this \
                 directory"
            }
            Self::AdapterRequest { hint, .. } => return hint.clone(),
            Self::UnsupportedFault { hint, .. } => hint,
            Self::Program { .. } => "install the program, or pass the URL of a running store to --store",
            _ => return None,
        };
        Some(hint.to_owned())
    }
}

/// A violation of the adapter protocol that ends a run. The message completes the phrase "the adapter ...".
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AdapterFault {
    /// The process exited.
    #[error("exited unexpectedly ({0})")]
    Exited(ExitStatus),
    /// The process closed a pipe, and kept running.
    #[error("closed its standard input or output")]
    ClosedPipe,
    /// The request with this `op` got no response within this time.
    #[error("did not respond to `{}` within {} s", .0, .1.as_secs())]
    Unresponsive(&'static str, Duration),
    /// This many requests never got a response.
    #[error("left {0} requests without a response")]
    Backlog(usize),
    /// A line of standard output, which begins with this text, is not a response.
    #[error("printed a line that is not a response: {0:?}")]
    NotAResponse(String),
    /// A response has this `id`, which was never sent or was already answered.
    #[error("responded with the id {0}, but no pending request has that id")]
    UnknownId(u64),
    /// The response to the request with this `op` is invalid for this reason.
    #[error("sent an invalid response to `{0}`: {1}")]
    InvalidResponse(&'static str, String),
}

/// Separates an adapter's standard error from the remedy that the adapter protocol allows at its end.
fn parse_stderr(stderr: &str) -> (&str, Option<&str>) {
    stderr.split_once("\nhint: ").map_or((stderr, None), |(output, hint)| (output, Some(hint)))
}

/// Quotes an adapter's standard error, without its hint.
fn describe_stderr(stderr: &str) -> String {
    if stderr.is_empty() {
        return "; its standard error is empty".to_owned();
    }
    format!("; its standard error ends with:\n  | {}", parse_stderr(stderr).0.replace('\n', "\n  | "))
}
