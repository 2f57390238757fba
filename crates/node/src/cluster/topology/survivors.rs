//! Detects that this node's cluster has replaced an earlier one by accident.
//!
//! If most seeds lose their data directories while the other nodes are down, they bootstrap a new, empty
//! cluster. A node that later returns with the earlier cluster's data is a *survivor*. A node that knows of a
//! survivor rejects requests, because it would otherwise report the earlier cluster's keys as absent. It
//! serves again once the survivor has joined this cluster or was removed from it. `docs/how-to/disaster-recovery.md`
//! has the operator's steps.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_storage::Store;
use chinwag_topology::ClusterConfiguration;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::Topology;
use crate::cluster::view::ClusterView;
use crate::metadata;

/// The pause between two polls of all nodes, while a survivor is known.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// A node that holds data of an earlier cluster to which this node belonged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Survivor {
    pub(crate) name: String,
    /// The id of the earlier cluster.
    pub(super) cluster: u64,
    /// The number of keys that the node last reported.
    pub(crate) keys: u64,
}

/// All survivors that this node knows of.
pub(crate) type Survivors = BTreeMap<NodeId, Survivor>;

/// The survivors that were known when the node last ran. If the record is unreadable, they are found again
/// when they respond.
pub(crate) fn load(store: &Store) -> Survivors {
    let record = store.metadata(metadata::SURVIVORS).ok().flatten();
    record.and_then(|bytes| postcard::from_bytes(&bytes).ok()).unwrap_or_default()
}

/// The `survivors` that still count under `configuration`.
pub(crate) fn remaining(mut survivors: Survivors, configuration: &ClusterConfiguration) -> Survivors {
    survivors.retain(|id, survivor| {
        let is_removed = configuration.members().get(id).is_some_and(|member| member.has_departed());
        !is_removed && configuration.id().cluster_id() != Some(survivor.cluster)
    });
    survivors
}

/// Writes the known survivors to disk if they have changed. [`watch`] repeats a write that failed.
fn save(topology: &Topology) {
    let known = topology.peers.view().survivors.clone();
    if *known != load(&topology.store)
        && let Err(error) = topology.store.put_metadata(metadata::SURVIVORS, &metadata::encode(&*known))
    {
        tracing::debug!(%error, "failed to persist the list of nodes that hold an earlier cluster's data");
    }
}

/// Polls all nodes for as long as a survivor is known, to notice when the survivor has joined this cluster.
pub(super) async fn watch(topology: &Topology) {
    loop {
        if load(&topology.store).is_empty() && topology.peers.view().survivors.is_empty() {
            topology.survivors_changed.notified().await;
        }
        topology.collect_reports(topology.peers.view().reachable().collect()).await;
        save(topology);
        sleep(POLL_INTERVAL).await;
    }
}

impl Topology {
    /// Records whether `peer` is a survivor.
    pub(super) fn set_survivor(&self, peer: NodeId, survivor: Option<Survivor>) {
        let view = self.peers.view();
        let with_peer = |view: &ClusterView| {
            let mut survivors = Survivors::clone(&view.survivors);
            survivors.remove(&peer);
            survivors.extend(survivor.clone().map(|survivor| (peer, survivor)));
            remaining(survivors, &view.configuration)
        };
        if with_peer(&view) == *view.survivors {
            return;
        }
        let updated = self.update_view(|view| view.with_survivors(Arc::new(with_peer(view))));
        save(self);
        self.survivors_changed.notify_one();
        match updated.check_no_survivors() {
            Err(error) if view.survivors.is_empty() => {
                tracing::error!(hint = error.hint, "{error}")
            }
            Err(_) => {}
            Ok(()) => {
                tracing::info!(
                    "the conflict with the data of this node's previous cluster is resolved; \
                    serving requests again"
                )
            }
        }
    }
}
