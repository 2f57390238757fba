//! A running store as a set of primaries and replicas that changes over time.

use std::collections::BTreeMap;
use std::time::Duration;

use chinwag_history::history::OperationOutcome;

use super::{StoreContext, StoreUrl};
use crate::error::ExternalStoreError;
use crate::lag::BalancedEndpoint;

/// The name of the key, within the run's namespace, that holds the sequence numbers.
pub(super) const LAG_KEY: &str = "lag";
/// Occurs in the name of a server that can be reached only through a [`BalancedEndpoint`].
pub(super) const PINNED_SEPARATOR: char = '#';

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
    pub(crate) endpoints: Vec<BalancedEndpoint>,
}

impl Topology {
    /// Gives each member its own name, because a store may list several nodes at one address.
    pub(crate) fn new(mut members: Vec<Member>) -> Self {
        // The name of a reachable member is its address, and must not change.
        members.sort_by_key(|member| member.role.is_err());
        let mut counts = BTreeMap::new();
        for member in &mut members {
            let count = counts.entry(member.name.clone()).or_insert(0);
            *count += 1;
            if *count > 1 {
                member.name = format!("{} ({count})", member.name);
            }
        }
        Self { members, ..Self::default() }
    }

    pub(crate) fn require_primary(&self) -> Result<(), ExternalStoreError> {
        if self.members.iter().any(Member::accepts_writes) {
            return Ok(());
        }
        Err(ExternalStoreError::NoPrimary(self.members.iter().map(Member::describe).collect()))
    }

    /// Returns the addresses that an experiment uses, with the primary first, and warns of the other members.
    /// An unreachable member is an error if `url` lists that member, or if no replica is left to read.
    pub(super) fn experiment_nodes(
        mut self,
        url: &StoreUrl,
        context: &StoreContext,
    ) -> Result<Vec<String>, ExternalStoreError> {
        self.require_primary()?;
        self.members.sort_by_key(|member| !member.accepts_writes());
        let has_replica = self.members.iter().filter(|member| member.role.is_ok()).count() > 1;
        let mut nodes = Vec::new();
        for Member { name, role, shard, is_excluded, .. } in self.members {
            match role {
                Ok(_) if !shard.is_empty() => {
                    return Err(ExternalStoreError::UnsupportedDeployment("Redis Cluster"));
                }
                Ok(_) if name.contains(PINNED_SEPARATOR) => {
                    return Err(ExternalStoreError::UnsupportedDeployment("servers behind a load balancer"));
                }
                Ok(_) => nodes.push(name),
                Err(reason) if is_excluded || has_replica && !url.addresses().contains(&name) => {
                    (context.on_warning)(&format!("the results do not include {name}: {reason}"));
                }
                Err(reason) => return Err(ExternalStoreError::UnreachableMember { name, reason }),
            }
        }
        Ok(nodes)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) name: String,
    /// The node's role, or the reason why the node cannot be measured.
    pub(crate) role: Result<MemberRole, String>,
    /// Whether the node serves no reads to applications. If so, `role` has the reason.
    pub(crate) is_excluded: bool,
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
        Self { name: name.to_owned(), role, is_excluded: false, shard: String::new(), reported_lag: None }
    }

    /// Creates a member that serves no reads to applications, and therefore does not count.
    pub(crate) fn excluded(name: &str, reason: &str) -> Self {
        Self { is_excluded: true, ..Self::new(name, Err(reason.to_owned())) }
    }

    pub(crate) fn accepts_writes(&self) -> bool {
        matches!(self.role, Ok(MemberRole::Primary | MemberRole::Peer))
    }

    /// Explains why a member does not accept writes.
    fn describe(&self) -> String {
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
