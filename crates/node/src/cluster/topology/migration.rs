//! A node in a cluster that was stopped at a version below the oldest one that this release supports.
//!
//! Such a node only takes part in deciding configurations, until one of them has [migrated](ClusterConfiguration::needs_migration) the
//! cluster. The node serves no keys meanwhile, and runs no task that changes them.

use chinwag_membership::NodeId;
use chinwag_protocol::wire::ErrorResponse;
use chinwag_topology::{ClusterConfiguration, ClusterVersion};

use super::Topology;
use crate::context::NodeFailure;

const HINT: &str = "start all members with this release. `chinwag cluster status` names the missing ones; if they are \
    permanently lost, remove them with `chinwag cluster remove`";

/// Fails while the cluster waits for its migration.
pub(crate) fn check_migrated(configuration: &ClusterConfiguration) -> Result<(), ErrorResponse> {
    if configuration.needs_migration() {
        let message =
            "the cluster comes from an earlier release, and serves no keys until all members have started";
        return Err(ErrorResponse::unavailable(message).with_hint(HINT));
    }
    Ok(())
}

impl Topology {
    /// Runs `task` once the cluster needs no migration. Returns at once if the node stops before.
    pub(crate) async fn after_migration(&self, task: impl Future<Output = ()>) {
        if self.context.run_until_cancelled(self.migrated.cancelled()).await.is_some() {
            task.await;
        }
    }

    /// Releases the waiting tasks, or logs why they wait. Called for each configuration that this node adopts.
    pub(super) fn track_migration(&self, configuration: &ClusterConfiguration) {
        match check_migrated(configuration) {
            Ok(()) => self.migrated.cancel(),
            Err(error) => tracing::warn!(hint = HINT, "{}", error.message),
        }
    }

    /// Stops this node if it waits for a migration while `peer` still runs an older release. In a rolling restart, the older nodes would
    /// otherwise count this node as a working replica.
    pub(super) fn reject_rolling_migration(&self, peer: NodeId, supported_by_peer: ClusterVersion) {
        let view = self.peers.view();
        if view.configuration.needs_migration() && supported_by_peer < ClusterVersion::NEWEST {
            let (version, oldest) = (view.configuration.version(), ClusterVersion::OLDEST);
            self.context.fail(NodeFailure::Rejected {
                reason: format!(
                    "{} runs an earlier release, and a rolling upgrade needs the cluster version {oldest} instead of {version}",
                    view.name(peer)
                ),
                hint: Some(
                    "start this node with its earlier release and run `chinwag cluster upgrade`, or stop all nodes and \
                     then start them with this release"
                        .to_owned(),
                ),
            });
        }
    }
}
