//! Operator commands that change the cluster configuration: join, decommission and remove nodes, create or
//! change buckets, and raise the cluster version. Each command becomes a configuration change, and a ring change
//! returns the resulting rebalance plan.

use std::collections::BTreeSet;
use std::time::Duration;

use chinwag_membership::{Name, NodeId, ReplicationFactor};
use chinwag_protocol::admin::{BucketSettings, RebalancePlan, ReplicationChange, RingChange};
use chinwag_protocol::wire::{ErrorResponse, Response};
use chinwag_topology::{ChangeError, ClusterConfiguration, ConfigurationChange, NodeReports, ReplicaGroup};
use tokio::time::{Instant, sleep, timeout};

use super::{NodeService, rebalance_plan};
use crate::buckets::{
    Bucket, Buckets, BucketsError, from_settings, has_settings, siblings_limit, with_settings,
};
use crate::cluster::PEER_TIMEOUT;
use crate::cluster::view::ClusterView;

/// How long a recovery of registers waits for their acceptors. A client waits for 30 s.
const SALVAGE_TIMEOUT: Duration = Duration::from_secs(20);
const SALVAGE_POLL_INTERVAL: Duration = Duration::from_millis(250);

impl NodeService {
    /// Proposes a ring change, unless it is a dry run, and returns the rebalance plan.
    pub(super) async fn change_ring(&self, request: &RingChange) -> Result<RebalancePlan, ErrorResponse> {
        let plan = self.rebalance(request.dry_run, |view, _| to_configuration_change(view, request)).await?;
        // The remaining replicas of a partition may all have lost their directories, which would block its move.
        if !request.dry_run && !plan.partitions_at_risk.is_empty() {
            self.accept_lost_partitions(|partition| plan.partitions_at_risk.contains(&partition), false)
                .await?;
        }
        Ok(plan)
    }

    /// Like [`change_ring`](Self::change_ring), for the replication factor of a bucket's class.
    pub(super) async fn change_replication(
        &self,
        request: &ReplicationChange,
    ) -> Result<RebalancePlan, ErrorResponse> {
        let n = ReplicationFactor::new(request.n).map_err(invalid)?;
        let joins = RingChange { join: request.join.clone(), ..RingChange::default() };
        let change = |view: &ClusterView, reports: &NodeReports| {
            let configuration = &view.configuration;
            let class = view.buckets()?.bucket(Some(&request.bucket))?.class(configuration.parameters());
            let change = ConfigurationChange {
                replication_factor: Some((class, n)),
                ..to_configuration_change(view, &joins)?
            };
            let names = rebalance_plan::bucket_names(configuration, class);
            if names.len() > 1
                && n != configuration.replication_factor(class)
                && !request.includes_others
                && !request.dry_run
            {
                // An impossible change needs no consent.
                configuration.next(&change, reports)?;
                return Err(invalid(format!(
                    "these buckets share their replicas, and can change their replication factor only \
                     together: {}",
                    names.join(", ")
                ))
                .with_hint(
                    "pass --yes to change all of them, or use `chinwag bucket copy` to separate one",
                ));
            }
            Ok(change)
        };
        self.rebalance(request.dry_run, change).await
    }

    async fn rebalance(
        &self,
        dry_run: bool,
        change: impl Fn(&ClusterView, &NodeReports) -> Result<ConfigurationChange, ErrorResponse> + Sync,
    ) -> Result<RebalancePlan, ErrorResponse> {
        let mut planned = None;
        let mut proposal_fn = |view: &ClusterView, reports: &NodeReports| {
            view.check_has_cluster()?;
            let newest = &view.configuration;
            let change = change(view, reports)?;
            let next = newest.next(&change, reports)?;
            let partitions_at_risk = newest.partitions_at_risk(&change.remove, reports).into_iter().collect();
            planned = Some((
                newest.clone(),
                next.as_ref().unwrap_or(newest).clone(),
                partitions_at_risk,
                reports.clone(),
            ));
            Ok(next.filter(|_| !dry_run))
        };
        self.topology.decide(&mut proposal_fn).await?;
        let Some((before, next, partitions_at_risk, reports)) = planned else {
            return Ok(RebalancePlan::default());
        };
        let usage = self.storage_usage_of(&reports, PEER_TIMEOUT).await;
        let mut plan = rebalance_plan::plan(&before, &next, usage.into_values());
        let mismatches = self.handshake_mismatches(&self.peers.view());
        let may_be_lost = |node| !mismatches.contains_key(&node);
        plan.warnings.extend(rebalance_plan::stalled_moves(&next, &before, &reports, may_be_lost));
        Ok(RebalancePlan { partitions_at_risk, ..plan })
    }

    /// Raises the cluster version to the newest one that this node supports.
    pub(super) async fn raise_version(&self) -> Result<(), ErrorResponse> {
        let change = ConfigurationChange {
            version: Some(self.peers.supported_version),
            ..ConfigurationChange::default()
        };
        let mut proposal_fn = |view: &ClusterView, reports: &NodeReports| {
            view.check_has_cluster()?;
            Ok(view.configuration.next(&change, reports)?)
        };
        self.topology.decide(&mut proposal_fn).await
    }

    /// Lets registers that have lost too many copies continue from the remaining state. Returns their
    /// partitions.
    pub(super) async fn salvage(&self, dry_run: bool) -> Result<Vec<u16>, ErrorResponse> {
        let (view, reports) = self.topology.collect_all_reports().await;
        let lost = view.configuration.lost_registers(&reports);
        let primaries: BTreeSet<_> = lost.iter().flat_map(|&group| view.primaries(group)).collect();
        for primary in primaries.into_iter().filter(|_| !dry_run) {
            if primary == self.peers.me {
                self.topology.accept_loss(&lost);
            } else if !matches!(timeout(PEER_TIMEOUT, self.peers.salvage(primary, &lost)).await, Ok(Ok(()))) {
                return Err(unconfirmed_recovery(&view, primary));
            }
        }
        if !dry_run && !lost.is_empty() {
            self.wait_for_acceptors(&lost).await?;
        }
        Ok(partitions_of(&lost))
    }

    /// Waits until `groups` no longer count as lost. A node keeps an accepted loss only in memory, but reports only durable state.
    async fn wait_for_acceptors(&self, groups: &[ReplicaGroup]) -> Result<(), ErrorResponse> {
        let deadline = Instant::now() + SALVAGE_TIMEOUT;
        while Instant::now() < deadline {
            let (view, reports) = self.topology.collect_all_reports().await;
            let has_reported = groups
                .iter()
                .flat_map(|&group| view.primaries(group))
                .all(|node| reports.contains_key(&node));
            if has_reported
                && !view.configuration.lost_registers(&reports).iter().any(|group| groups.contains(group))
            {
                return Ok(());
            }
            sleep(SALVAGE_POLL_INTERVAL).await;
        }
        Err(ErrorResponse::unknown("the recovery of the registers has begun, but has not finished")
            .with_hint("the request is safe to repeat"))
    }

    /// Lets the lost partitions that satisfy `is_selected` continue without their data. Returns those partitions.
    pub(super) async fn accept_lost_partitions(
        &self,
        is_selected: impl Fn(u16) -> bool,
        dry_run: bool,
    ) -> Result<Vec<u16>, ErrorResponse> {
        let (view, reports) = self.topology.collect_all_reports().await;
        view.check_has_cluster()?;
        let mut lost = view.configuration.lost_groups(&reports);
        lost.retain(|group| is_selected(group.partition));
        let primaries: BTreeSet<_> = lost.iter().flat_map(|&group| view.primaries(group)).collect();
        for primary in primaries.into_iter().filter(|_| !dry_run) {
            let is_confirmed = if primary == self.peers.me {
                self.accept_lost_groups(&lost).await.is_ok()
            } else {
                matches!(
                    timeout(PEER_TIMEOUT, self.peers.accept_lost_groups(primary, &lost)).await,
                    Ok(Ok(()))
                )
            };
            if !is_confirmed {
                return Err(unconfirmed_recovery(&view, primary));
            }
        }
        Ok(partitions_of(&lost))
    }

    /// Makes this node's lost replicas of `groups` ordinary incomplete replicas. Returns once that change is durable.
    pub(super) async fn accept_lost_groups(&self, groups: &BTreeSet<ReplicaGroup>) -> Result<(), String> {
        self.topology.clear_lost_replicas(groups).map_err(|error| error.to_string())?;
        self.peers.view_changed.notify_one();
        self.store.barrier().await.map_err(|error| error.to_string())
    }

    pub(super) fn buckets(&self) -> Result<Response, ErrorResponse> {
        let view = self.peers.view();
        let policy = |bucket: &Bucket| (!bucket.kind.has_registers()).then_some(bucket.read_policy);
        let settings = |bucket: Bucket| BucketSettings {
            kind: Some(bucket.kind),
            n: Some(view.replication_factor(&bucket)),
            ttl: bucket.ttl,
            value_bytes_max: bucket.value_bytes_max.or(Some(self.config.limits.value_bytes)),
            siblings_max: siblings_limit(&bucket),
            delete_retention: bucket.kind.has_siblings().then_some(bucket.delete_retention),
            db: bucket.db,
            loose_conditions: bucket.kind.is_typed().then_some(bucket.loose_conditions),
            read_fanout: policy(&bucket).map(|policy| policy.fanout),
            speculative_retry: policy(&bucket).map(|policy| policy.speculative_retry),
            read_repair: bucket.read_policy.repair,
            max_staleness: bucket.read_policy.max_staleness,
            moves_db: false,
            name: bucket.name,
        };
        Ok(Response::Buckets(view.buckets()?.to_vec().into_iter().map(settings).collect()))
    }

    pub(super) async fn create_bucket(&self, settings: &BucketSettings) -> Result<(), ErrorResponse> {
        let bucket = from_settings(&settings.name, settings).map_err(invalid)?;
        let mut proposal_fn = |view: &ClusterView, reports: &NodeReports| {
            let propose = |bucket| with_requested_bucket(view, reports, bucket, settings);
            let has_retention =
                |known: &Bucket| settings.delete_retention.is_none_or(|it| it == known.delete_retention);
            match view.buckets()?.by_name(&bucket.name) {
                Some(known) if !has_settings(known, &bucket) || !has_retention(known) => {
                    Err(ErrorResponse::invalid(format!(
                        "bucket {:?} already exists with different settings",
                        bucket.name
                    ))
                    .with_hint(
                        "show the settings with `chinwag bucket list`, or change the limits with `chinwag \
                     bucket set`",
                    ))
                }
                Some(known) => propose(Bucket::clone(known)),
                None => propose(self.new_incarnation(view, reports, bucket.clone())?),
            }
        };
        self.topology.decide(&mut proposal_fn).await
    }

    pub(super) async fn set_bucket(&self, settings: &BucketSettings) -> Result<(), ErrorResponse> {
        let mut proposal_fn = |view: &ClusterView, reports: &NodeReports| {
            let bucket =
                with_settings(view.buckets()?.bucket(Some(&settings.name))?, settings).map_err(invalid)?;
            with_requested_bucket(view, reports, bucket, settings)
        };
        // Writes that get an outdated TTL could expire early. The other settings only reject or route requests.
        if settings.ttl.is_some() {
            self.decide_with_replicas(&settings.name, &mut proposal_fn).await
        } else {
            self.topology.decide(&mut proposal_fn).await
        }
    }
}

fn unconfirmed_recovery(view: &ClusterView, node: NodeId) -> ErrorResponse {
    ErrorResponse::unknown(format!("node {} did not confirm the recovery", view.name(node)))
        .with_hint("the request is safe to repeat")
}

/// Returns the distinct partitions of `groups`, in order.
fn partitions_of<'a>(groups: impl IntoIterator<Item = &'a ReplicaGroup>) -> Vec<u16> {
    BTreeSet::from_iter(groups.into_iter().map(|group| group.partition)).into_iter().collect()
}

fn invalid(error: impl ToString) -> ErrorResponse {
    ErrorResponse::invalid(error.to_string())
}

fn to_configuration_change(
    view: &ClusterView,
    request: &RingChange,
) -> Result<ConfigurationChange, ErrorResponse> {
    let names =
        |names: &[String]| names.iter().map(Name::new).collect::<Result<Vec<_>, _>>().map_err(invalid);
    if let Some(name) =
        request.join.iter().find(|name| request.leave.contains(name) || request.remove.contains(name))
    {
        return Err(ErrorResponse::invalid(format!("{name} cannot replace itself")).with_hint(
            "a node needs no replacement to return: start it with its data directory. If its disk has failed, \
             start it with a new disk, and the other replicas restore its data",
        ));
    }
    let with_tokens = |name: Name| match view.members.get(&name.id()) {
        Some(known) => Ok((name, known.record.tokens.clone())),
        None => Err(ErrorResponse::from(ChangeError::NotWaiting(name))),
    };
    Ok(ConfigurationChange {
        join: names(&request.join)?.into_iter().map(with_tokens).collect::<Result<_, _>>()?,
        leave: names(&request.leave)?,
        remove: names(&request.remove)?,
        accept_data_loss: request.data_is_lost,
        ..ConfigurationChange::default()
    })
}

/// Returns the next configuration with `bucket` added or replaced. Fails if the resulting bucket table is
/// invalid.
pub(super) fn with_bucket(
    view: &ClusterView,
    reports: &NodeReports,
    bucket: Bucket,
) -> Result<Option<ClusterConfiguration>, ErrorResponse> {
    with_requested_bucket(view, reports, bucket, &BucketSettings::default())
}

/// Like [`with_bucket`], but `request` may move the database number from another bucket to `bucket`.
fn with_requested_bucket(
    view: &ClusterView,
    reports: &NodeReports,
    bucket: Bucket,
    request: &BucketSettings,
) -> Result<Option<ClusterConfiguration>, ErrorResponse> {
    let others = view.configuration.buckets().iter().filter(|it| it.name != bucket.name);
    let others = others.map(|other| {
        let loses_db = request.moves_db && other.db == bucket.db;
        Bucket { db: other.db.filter(|_| !loses_db), ..other.clone() }
    });
    Buckets::new(others.chain([bucket.clone()])).map_err(|error| match error {
        BucketsError::DuplicateDb(..) if request.db.is_some() => invalid(error)
            .with_hint("choose another number, or pass --move-db to take the number from the other bucket"),
        _ => invalid(&error).with_optional_hint(error.hint()),
    })?;
    view.configuration
        .next(&ConfigurationChange { bucket: Some(bucket), ..ConfigurationChange::default() }, reports)
        .map_err(ErrorResponse::from)
}
