//! Makes the cluster's membership follow the replica count of a StatefulSet.
//!
//! Kubernetes sends the same SIGTERM for a restart and for a scale-down, so a terminating node reads the
//! replica count to distinguish them. A pod is *surplus* if its ordinal is beyond that count. A surplus node
//! decommissions itself. If its pod disappears before that, the first pod removes it from the cluster.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use chinwag_client::admin::{ClusterStatus, MemberStatus, NodeStatus, RingChange};
use chinwag_client::{Client, RequestError};
use chinwag_node::membership::Name;
use hyper::StatusCode;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout_at};

use super::KubernetesError;
use super::api::{KubernetesApi, KubernetesApiError};

/// The interval between searches for members whose pods were scaled away.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(10);
/// The interval at which a terminating node checks whether it can stop.
const DRAIN_INTERVAL: Duration = Duration::from_secs(1);
/// The longest delay of a shutdown, unless a handoff can continue. The node stops within five minutes, which include
/// the detection of silent members and the shutdown itself.
const BLOCKED_MAX: Duration = Duration::from_secs(270);

#[derive(Debug, thiserror::Error)]
enum ScalingError {
    #[error(transparent)]
    Api(#[from] KubernetesApiError),
    #[error(transparent)]
    Cluster(#[from] RequestError),
}

impl ScalingError {
    /// Returns a suggested remedy, if one is known.
    fn hint(&self) -> Option<String> {
        match self {
            Self::Cluster(error) => error.hint(),
            Self::Api(_) => None,
        }
    }
}

/// The reason why Kubernetes would terminate a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Termination {
    /// The pod will be created again.
    Restart,
    /// The pod is surplus, and the remaining pods can take its partitions.
    ScaleDown,
    /// The pod is surplus, but too few pods remain to take its partitions. The node stays a member.
    Suspension,
}

impl Termination {
    /// `wanted` holds the ordinals of the pods that should exist, and `n` is the highest replication factor.
    fn of(ordinal: u32, wanted: &Range<u32>, n: u8) -> Self {
        if wanted.contains(&ordinal) {
            Self::Restart
        } else if wanted.len() >= usize::from(n) {
            Self::ScaleDown
        } else {
            Self::Suspension
        }
    }
}

/// The progress of a terminating node.
enum DrainState {
    Done,
    Decommissioning,
    /// The node should not stop yet, for this reason.
    Blocked(String),
}

/// The StatefulSet pod in which this node runs.
#[derive(Debug)]
pub struct StatefulPod {
    api: KubernetesApi,
    set: String,
    ordinal: u32,
}

impl StatefulPod {
    /// Checks the settings without contacting the API server, so that a node can start while it is down.
    pub fn new(name: &Name, set: String, service_account: Option<&Path>) -> Result<Self, KubernetesError> {
        match ordinal_in(&set, name.as_str()) {
            Some(ordinal) => {
                Ok(Self { api: KubernetesApi::from_environment(service_account)?, set, ordinal })
            }
            None => Err(KubernetesError::PodName { name: name.clone(), set }),
        }
    }

    /// Starts following the replica count. `node` is a client of the local node.
    pub fn spawn(self, node: Client) -> ScalingTask {
        let (terminate, terminating) = oneshot::channel();
        let task = tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = terminating => {}
                never = self.reconcile(&node) => match never {},
            }
            drain(|| self.advance_drain(&node)).await;
        });
        ScalingTask { terminate: Some(terminate), task }
    }

    /// Returns the ordinals of the pods that should exist. A deleted StatefulSet has none.
    async fn wanted_ordinals(&self) -> Result<Range<u32>, KubernetesApiError> {
        match self.api.stateful_set(&self.set).await {
            Ok(set) if set.metadata.deletion_timestamp.is_none() => {
                let start = set.spec.ordinals.start;
                Ok(start..start.saturating_add(set.spec.replicas))
            }
            Err(error) if error.status() != Some(StatusCode::NOT_FOUND) => Err(error),
            Ok(_) | Err(_) => Ok(0..0),
        }
    }

    async fn reconcile(&self, node: &Client) -> Infallible {
        let mut last_error = None;
        loop {
            let error = self.remove_vanished_members(node).await.err();
            let hint = error.as_ref().and_then(ScalingError::hint);
            let error = error.map(|error| error.to_string());
            if let Some(error) = error.as_ref().filter(|_| error != last_error) {
                tracing::warn!(%error, hint, "cannot reconcile the cluster's members with the StatefulSet's \
                    replica count; retrying");
            }
            last_error = error;
            sleep(RECONCILE_INTERVAL).await;
        }
    }

    /// If this is the first pod, removes the surplus members whose pods no longer exist. The cluster rejects a
    /// removal that could lose writes that a quorum acknowledged.
    async fn remove_vanished_members(&self, node: &Client) -> Result<(), ScalingError> {
        let wanted = self.wanted_ordinals().await?;
        if self.ordinal != wanted.start || node.admin().ready().await.is_err() {
            return Ok(());
        }
        let n = highest_replication_factor(node).await?;
        let mut remove = Vec::new();
        for member in node.admin().status().await?.members {
            let termination =
                ordinal_in(&self.set, &member.name).map(|ordinal| Termination::of(ordinal, &wanted, n));
            if termination == Some(Termination::ScaleDown)
                && member.status != NodeStatus::Waiting
                && member.usage.is_none()
                && !self.pod_exists(&member.name).await?
            {
                remove.push(member.name);
            }
        }
        if !remove.is_empty() {
            let members = remove.join(", ");
            node.admin().change_ring(RingChange { remove, ..RingChange::default() }).await?;
            tracing::warn!(%members, "removed members from the cluster, because a scale-down deleted \
                their pods before they were decommissioned");
        }
        Ok(())
    }

    async fn pod_exists(&self, name: &str) -> Result<bool, KubernetesApiError> {
        match self.api.pod(name).await {
            Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => Ok(false),
            pod => pod.map(|_| true),
        }
    }

    async fn advance_drain(&self, node: &Client) -> Result<DrainState, ScalingError> {
        let wanted = self.wanted_ordinals().await;
        if wanted.as_ref().is_ok_and(Range::is_empty) {
            return Ok(DrainState::Done);
        }
        let status = node.admin().status().await?;
        let own = status.members.iter().find(|member| member.name == status.node);
        let is_leaving = match own.map(|member| member.status) {
            Some(NodeStatus::Leaving | NodeStatus::Gone) => true,
            Some(NodeStatus::Joining | NodeStatus::Member) => false,
            Some(NodeStatus::Waiting | NodeStatus::Foreign) | None => return Ok(DrainState::Done),
        };
        // No error tells why the pod terminates. An expired token gets the same response as a deleted service account.
        let wanted = match wanted {
            Err(_) if is_leaving && status.members.iter().any(can_receive) => {
                return Ok(DrainState::Decommissioning);
            }
            wanted => wanted?,
        };
        let n = highest_replication_factor(node).await?;
        match Termination::of(self.ordinal, &wanted, n) {
            Termination::Restart if status.needs_probe => {
                Ok(restart_state(&node.admin().probed_status().await?))
            }
            Termination::Restart => Ok(restart_state(&status)),
            Termination::ScaleDown if is_leaving => Ok(DrainState::Decommissioning),
            Termination::ScaleDown => {
                node.admin()
                    .change_ring(RingChange { leave: vec![status.node], ..RingChange::default() })
                    .await?;
                Ok(DrainState::Decommissioning)
            }
            Termination::Suspension => {
                tracing::warn!(
                    hint = format!("scale the StatefulSet to at least {n} replicas"),
                    "this node stays a member, because the replica count {} is below the replication factor {n}",
                    wanted.len()
                );
                Ok(DrainState::Done)
            }
        }
    }
}

/// Calls `advance` until the terminating node should stop. A decommissioned node stops without this function.
async fn drain<F: Future<Output = Result<DrainState, ScalingError>>>(advance: impl Fn() -> F) {
    let mut deadline = Instant::now() + BLOCKED_MAX;
    let mut reported = BTreeSet::new();
    while Instant::now() < deadline
        && let Ok(state) = timeout_at(deadline, advance()).await
    {
        let reason = match state {
            Ok(DrainState::Done) => return,
            Ok(DrainState::Decommissioning) => {
                deadline = Instant::now() + BLOCKED_MAX;
                "this node is being decommissioned".to_owned()
            }
            Ok(DrainState::Blocked(reason)) => reason,
            Err(error) => error.to_string(),
        };
        if reported.insert(reason.clone()) {
            tracing::info!(%reason, "delaying the shutdown");
        }
        sleep(DRAIN_INTERVAL).await;
    }
    tracing::warn!(
        "this node did not become safe to stop within {BLOCKED_MAX:?}; stopping, and keeping its data"
    );
}

/// Returns true if `member` stays in the cluster and has responded, so that a leaving node can hand partitions to it.
fn can_receive(member: &MemberStatus) -> bool {
    matches!(member.status, NodeStatus::Joining | NodeStatus::Member) && member.usage.is_some()
}

/// The background task of a [`StatefulPod`]. Dropping this handle stops the task.
#[derive(Debug)]
pub struct ScalingTask {
    terminate: Option<oneshot::Sender<()>>,
    task: JoinHandle<()>,
}

impl ScalingTask {
    /// Starts preparing the node for its shutdown. Returns false if that has already started.
    pub(crate) fn start_drain(&mut self) -> bool {
        self.terminate.take().is_some_and(|terminate| terminate.send(()).is_ok())
    }

    /// Waits until a drain has started and finished.
    pub(crate) async fn drained(&mut self) {
        (&mut self.task).await.ok();
    }
}

impl Drop for ScalingTask {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// A restart waits until the node is safe to stop, unless the cluster is so small that it never will be.
fn restart_state(status: &ClusterStatus) -> DrainState {
    let may_improve = !status.in_progress.is_empty() || status.members.iter().any(|it| it.usage.is_none());
    if may_improve && !status.unsafe_to_stop.is_empty() {
        DrainState::Blocked(status.unsafe_to_stop.join("; "))
    } else {
        DrainState::Done
    }
}

async fn highest_replication_factor(node: &Client) -> Result<u8, RequestError> {
    Ok(node.admin().buckets().await?.iter().filter_map(|bucket| bucket.n).max().unwrap_or(1))
}

/// Returns the ordinal of `pod`, if the StatefulSet `set` could have a pod of that name.
fn ordinal_in(set: &str, pod: &str) -> Option<u32> {
    let ordinal = pod.rsplit_once('-')?.1.parse().ok()?;
    (pod == format!("{set}-{ordinal}")).then_some(ordinal)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_surplus_pods_with_enough_remaining_pods_are_decommissioned() {
        assert_eq!(Termination::of(3, &(0..4), 3), Termination::Restart);
        assert_eq!(Termination::of(3, &(0..3), 3), Termination::ScaleDown);
        assert_eq!(Termination::of(3, &(0..2), 3), Termination::Suspension);
        assert_eq!(Termination::of(0, &(0..0), 1), Termination::Suspension);
        assert_eq!(Termination::of(3, &(1..4), 3), Termination::Restart);
    }

    #[tokio::test(start_paused = true)]
    async fn node_stops_within_five_minutes_of_the_last_moment_at_which_its_handoff_could_continue() {
        for (handoff, hangs) in
            [(Duration::ZERO, false), (Duration::from_hours(1), false), (Duration::ZERO, true)]
        {
            let start = Instant::now();
            drain(|| async {
                if hangs {
                    std::future::pending::<()>().await;
                }
                if start.elapsed() < handoff {
                    return Ok(DrainState::Decommissioning);
                }
                Err(KubernetesApiError::Status { path: String::new(), status: StatusCode::UNAUTHORIZED }
                    .into())
            })
            .await;
            let delay = start.elapsed() - handoff;
            assert!((Duration::from_mins(4)..Duration::from_mins(5)).contains(&delay), "{delay:?}");
        }
    }

    #[test]
    fn members_outside_the_stateful_set_have_no_ordinal() {
        assert_eq!(ordinal_in("my-db", "my-db-12"), Some(12));
        for name in ["my-db", "my-db-east-1", "my-db-01", "db-1"] {
            assert_eq!(ordinal_in("my-db", name), None, "{name}");
        }
    }
}
