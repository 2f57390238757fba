//! The target of `observe --store`: another store, or a chinwag cluster that is already running.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use chinwag_client::wire::MemberState;
use chinwag_observer::lab::{
    Experiment, ExternalStoreError, ParseStoreError, StoreSpec, SystemUnderTest, require_no_faults,
};

use crate::cli::auth::identity::IdentityArgs;
use crate::cli::connection::{client_at, resolve_all};
use crate::cli::failure::CliError;
use crate::cli::output;
use crate::cli::request::read_failed;

/// The URL scheme of a chinwag cluster.
const CHINWAG_SCHEME: &str = "chinwag://";
/// The request timeout of the clients of a running cluster.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The system that an experiment runs against, if not chinwag nodes started for the experiment.
#[derive(Debug, Clone)]
pub(crate) enum ExternalTarget {
    /// A store other than chinwag.
    Store(StoreSpec),
    /// A running chinwag cluster, given by the addresses of one or more of its nodes.
    Cluster(Vec<String>),
}

impl FromStr for ExternalTarget {
    type Err = ParseStoreError;

    fn from_str(text: &str) -> Result<Self, ParseStoreError> {
        match text.strip_prefix(CHINWAG_SCHEME) {
            Some(addresses) => Ok(Self::Cluster(addresses.split(',').map(str::to_owned).collect())),
            None => text.parse().map(Self::Store),
        }
    }
}

impl fmt::Display for ExternalTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Store(store) => store.fmt(f),
            Self::Cluster(addresses) => write!(f, "{CHINWAG_SCHEME}{}", addresses.join(",")),
        }
    }
}

impl ExternalTarget {
    /// Whether the target is already running, in which case no faults can be injected.
    pub(crate) fn is_already_running(&self) -> bool {
        match self {
            Self::Store(store) => store.node_count().is_some(),
            Self::Cluster(_) => true,
        }
    }

    /// Returns the number of nodes, if the URL determines it.
    pub(crate) fn node_count(&self) -> Option<u16> {
        match self {
            Self::Store(store) => store.node_count(),
            Self::Cluster(_) => None,
        }
    }

    /// Returns an error if this target does not support the faults or the consistency levels of `experiment`.
    pub(crate) fn check(&self, experiment: &Experiment) -> Result<(), ExternalStoreError> {
        match self {
            Self::Store(store) => {
                store.check(&experiment.scenario, &experiment.workload, experiment.cluster.shape)
            }
            Self::Cluster(_) => require_no_faults(&experiment.scenario),
        }
    }

    /// Builds the system under test. A chinwag cluster is contacted as `identity`.
    /// Nodes of another store that the experiment starts keep their data under `directory`.
    pub(crate) async fn system_under_test(
        &self,
        identity: &IdentityArgs,
        directory: PathBuf,
    ) -> Result<SystemUnderTest, CliError> {
        let addresses = match self {
            Self::Store(store) => {
                return Ok(SystemUnderTest::ExternalStore { store: store.clone(), directory });
            }
            Self::Cluster(addresses) => resolve_all(addresses)?,
        };
        let mut clients = BTreeMap::new();
        for member in client_at(identity, &addresses, TIMEOUT)?.members().await.map_err(read_failed)? {
            if member.state == MemberState::Alive {
                clients.insert(member.name, client_at(identity, &[member.address], TIMEOUT)?);
            } else {
                output::print_stderr(&format!(
                    "warning: skipping node {}, which is {}",
                    member.name, member.state
                ));
            }
        }
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Ok(SystemUnderTest::RunningCluster { clients, key_prefix: format!("chinwag:{:x}:", now.as_millis()) })
    }
}
