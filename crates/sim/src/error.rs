//! The errors of a cluster in this process.

use std::io;
use std::time::Duration;

use chinwag_client::{SetupError, TlsError};
use chinwag_node::StartError;

/// An error in starting the cluster, or in applying a scenario step to one of its nodes.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// A node's store could not be opened.
    #[error("cannot open the store of {member}: {source}")]
    Store {
        /// The node's name.
        member: String,
        /// The underlying error.
        source: chinwag_node::storage::EngineOpenError,
    },
    /// A node could not be started.
    #[error("cannot start {member}: {source}")]
    Start {
        /// The node's name.
        member: String,
        /// The underlying error.
        source: Box<StartError>,
    },
    /// The files of a node could not be removed or corrupted.
    #[error("cannot change the files of {member}: {source}")]
    Disk {
        /// The node's name.
        member: String,
        /// The underlying error.
        source: io::Error,
    },
    /// The temporary directory for simulated disks could not be created.
    #[error("cannot create a directory for the simulated disks: {0}")]
    TempDirectory(#[source] io::Error),
    /// The nodes did not discover each other in time.
    #[error("the nodes did not discover each other within {} s; {member} knows only {known:?}", timeout.as_secs())]
    Join {
        /// The first node whose view is incomplete.
        member: String,
        /// The nodes that this node considers alive.
        known: Vec<String>,
        /// How long the experiment waited.
        timeout: Duration,
    },
    /// A scenario step names a node that is not in the state that the step requires.
    #[error("node {0} cannot be {1} in its current state")]
    NoSuchNode(String, &'static str),
    /// The client side could not be set up.
    #[error(transparent)]
    Client(#[from] SetupError),
    /// The client's TLS identity could not be created.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The client's socket could not be opened.
    #[error("cannot open a socket for the clients: {0}")]
    Socket(#[from] io::Error),
}

impl ClusterError {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::Store { source, .. } => return source.hint(),
            Self::Start { source, .. } => return source.hint(),
            Self::TempDirectory(_) => "set TMPDIR to a writable directory",
            Self::Client(error) => return error.hint(),
            Self::Tls(error) => return error.hint(),
            _ => return None,
        };
        Some(hint.to_owned())
    }
}
