//! A running store as a set of primaries and replicas that changes over time, for the measurement of lag.

use std::time::Duration;

use chinwag_history::history::OperationOutcome;

use crate::error::ExternalStoreError;

/// The name of the key, within the run's namespace, that holds the sequence numbers.
pub(super) const LAG_KEY: &str = "lag";

/// A store whose nodes can be found, and read one by one. Requests run concurrently, and each has a timeout.
pub(crate) trait ReplicatedStore {
    /// Examines the nodes of the URL, the `known` nodes, and all nodes that those nodes name. An unreachable
    /// node is part of the result, and not an error.
    async fn discover(&self, known: &[String]) -> Result<Topology, ExternalStoreError>;

    /// Writes `sequence` to the run's key in `shard`, at `node` and at the level that applications get.
    async fn write(&self, node: &str, shard: &str, sequence: u64) -> Result<(), OperationOutcome>;

    /// Returns the sequence number in the own data of `node`, or 0 if that node does not have the key.
    async fn read(&self, node: &str, shard: &str) -> Result<u64, OperationOutcome>;

    /// Deletes the run's data.
    async fn close(&self) -> Result<(), ExternalStoreError>;
}

/// The result of a discovery.
#[derive(Debug, Clone, Default)]
pub(crate) struct Topology {
    /// Each server once, with at most one primary in each shard.
    pub(crate) members: Vec<Member>,
    /// The name of the store's own metric of lag.
    pub(crate) lag_metric: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) name: String,
    /// The node's role, or the reason why the node cannot be measured.
    pub(crate) role: Result<MemberRole, String>,
    /// Identifies the part of the data that the node holds. Empty if the store has no shards.
    pub(crate) shard: String,
    /// The store's own figure for the node's lag.
    pub(crate) reported_lag: Option<Duration>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum MemberRole {
    Primary,
    Replica,
    /// A node of a store without a primary, which both accepts writes and is measured.
    Peer,
}

impl Member {
    /// Creates a member of a store without shards.
    pub(crate) fn new(name: &str, role: Result<MemberRole, String>) -> Self {
        Self { name: name.to_owned(), role, shard: String::new(), reported_lag: None }
    }

    pub(crate) fn accepts_writes(&self) -> bool {
        matches!(self.role, Ok(MemberRole::Primary | MemberRole::Peer))
    }

    /// Explains why a member does not accept writes.
    pub(crate) fn describe(&self) -> String {
        format!("{}: {}", self.name, self.role.as_ref().err().map_or("is a replica", String::as_str))
    }
}

/// Parses the values of the run's key, and returns the highest sequence number, or 0 if there is no value.
pub(super) fn highest_sequence<V: AsRef<[u8]>>(
    values: impl IntoIterator<Item = V>,
) -> Result<u64, OperationOutcome> {
    values.into_iter().try_fold(0, |highest: u64, value| {
        let sequence = str::from_utf8(value.as_ref()).ok().and_then(|text| text.parse().ok());
        let reason = "the key holds a value that this run did not write";
        Ok(highest.max(sequence.ok_or_else(|| OperationOutcome::Unknown { reason: reason.to_owned() })?))
    })
}
