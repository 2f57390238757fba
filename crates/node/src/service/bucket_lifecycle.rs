//! The configuration changes that delete a bucket, or begin and end an import into it.

use std::collections::BTreeSet;

use chinwag_protocol::bulk::BucketRef;
use chinwag_protocol::wire::ErrorResponse;
use chinwag_topology::{BucketLifecycle, ConfigurationChange, NodeReports};

use super::NodeService;
use super::admin::with_bucket;
use super::bulk::check_bucket;
use crate::buckets::{Bucket, Buckets, BucketsError, DEFAULT, bucket_id};
use crate::cluster::topology::{ProposalFn, explain_no_majority};
use crate::cluster::view::ClusterView;

const UNREPORTED_QUORUM_HINT: &str = "start or reconnect these nodes, or remove them with `chinwag cluster \
    remove` if they are permanently lost, and then repeat the request";

impl NodeService {
    /// Decides a change to the bucket `name` that no quorum of its replicas may miss. A majority of the voters
    /// does not ensure that, because it need not include any replica of a given key.
    pub(super) async fn decide_with_replicas(
        &self,
        name: &str,
        proposal_fn: &mut ProposalFn<'_>,
    ) -> Result<(), ErrorResponse> {
        let (view, reports) = self.topology.collect_all_reports().await;
        check_replicas(&view, &reports, name)?;
        self.topology.decide(proposal_fn).await?;
        // The replicas may have become unreachable during the decision.
        let (view, reports) = self.topology.collect_all_reports().await;
        unreported_quorum(&view, &reports, name).map_or(Ok(()), |nodes| {
            Err(ErrorResponse::unknown(format!(
                "the change to bucket {name:?} was decided, but a quorum of its replicas ({nodes}) has not \
                 confirmed the change, and may still serve the bucket as before"
            ))
            .with_hint(UNREPORTED_QUORUM_HINT))
        })
    }

    /// Deletes a bucket. Succeeds if the bucket is already deleted, so that the request can be repeated.
    pub(super) async fn delete_bucket(&self, name: &str) -> Result<(), ErrorResponse> {
        if name == DEFAULT {
            return Err(ErrorResponse::invalid("the default bucket cannot be deleted"));
        }
        let mut target = None;
        let mut proposal_fn = |view: &ClusterView, reports: &NodeReports| {
            let was_deleted = view.configuration.deleted_buckets().iter().any(|bucket| bucket.name == name);
            let id = match view.buckets()?.bucket(Some(name)) {
                Ok(bucket) => Some(bucket_id(bucket)),
                Err(_absent) if was_deleted => None,
                Err(error) => return Err(error),
            };
            // A later ballot must not delete a bucket that was created after this request's deletion.
            let delete_bucket = (*target.get_or_insert(id) == id).then(|| name.to_owned());
            let change = ConfigurationChange { delete_bucket, ..ConfigurationChange::default() };
            view.configuration.next(&change, reports).map_err(ErrorResponse::from)
        };
        self.decide_with_replicas(name, &mut proposal_fn).await
    }

    /// Serves [`BulkRequest::Prepare`](chinwag_protocol::bulk::BulkRequest::Prepare).
    pub(super) async fn prepare_bucket_for_import(
        &self,
        source: &Bucket,
        nonce: u64,
    ) -> Result<(), ErrorResponse> {
        let floor = self.version_floor_now(source).max(source.lifecycle.version_floor);
        let mut proposal_fn = |view: &ClusterView, reports: &NodeReports| {
            let mut bucket = match view.buckets()?.by_name(&source.name) {
                // The change is rejected if the kinds differ.
                Some(known) => Bucket { kind: source.kind, ..Bucket::clone(known) },
                None => self.new_incarnation(view, reports, source.clone())?,
            };
            let BucketLifecycle { last_import, is_importing, .. } = bucket.lifecycle;
            if last_import != Some(nonce) && (is_importing || last_import != source.lifecycle.last_import) {
                return Err(ErrorResponse::invalid(format!(
                    "another restore or copy into bucket {:?} has begun meanwhile",
                    source.name
                ))
                .with_hint("let the other operation finish, or use another bucket"));
            }
            bucket.lifecycle.last_import = Some(nonce);
            bucket.lifecycle.is_importing = true;
            bucket.lifecycle.version_floor = bucket.lifecycle.version_floor.max(floor);
            with_bucket(view, reports, bucket)
        };
        if source.kind.has_registers() {
            self.decide_with_replicas(&source.name, &mut proposal_fn).await
        } else {
            self.topology.decide(&mut proposal_fn).await
        }
    }

    /// Serves [`BulkRequest::CheckBuckets`](chinwag_protocol::bulk::BulkRequest::CheckBuckets).
    pub(super) async fn check_buckets_for_import(
        &self,
        mut buckets: Vec<Bucket>,
    ) -> Result<(), ErrorResponse> {
        let (view, reports) = self.topology.collect_all_reports().await;
        if let Some(error) = explain_no_majority(&view, &reports) {
            return Err(error);
        }
        for bucket in &mut buckets {
            *bucket = match view.buckets()?.by_name(&bucket.name) {
                Some(known) => Bucket { n: known.n, lifecycle: known.lifecycle, ..bucket.clone() },
                None => self.new_incarnation(&view, &reports, bucket.clone())?,
            };
        }
        let kept = view
            .configuration
            .buckets()
            .iter()
            .filter(|known| buckets.iter().all(|new| new.name != known.name));
        Buckets::new(kept.chain(&buckets).cloned()).map_err(|error| {
            let hint = match &error {
                BucketsError::DuplicateDb(existing, ..) => Some(format!(
                    "stop the Redis clients, and then delete the bucket {existing:?} if you do not need it, or run \
                     `chinwag bucket set {existing} --db NUMBER` with an unused number"
                )),
                other => other.hint(),
            };
            ErrorResponse::invalid(error.to_string()).with_optional_hint(hint)
        })?;
        buckets.into_iter().try_for_each(|bucket| with_bucket(&view, &reports, bucket).map(drop))
    }

    /// Serves [`BulkRequest::Finish`](chinwag_protocol::bulk::BulkRequest::Finish).
    pub(super) async fn finish_import(&self, target: &BucketRef, nonce: u64) -> Result<(), ErrorResponse> {
        let mut proposal_fn = |view: &ClusterView, reports: &NodeReports| {
            check_bucket(view, target)?;
            let mut bucket = Bucket::clone(view.buckets()?.bucket(Some(&target.name))?);
            bucket.lifecycle.is_importing &= bucket.lifecycle.last_import != Some(nonce);
            with_bucket(view, reports, bucket)
        };
        self.topology.decide(&mut proposal_fn).await
    }

    /// Gives a new bucket an id that no deleted bucket has had, so that it never shows the records of a deleted
    /// bucket. Its registers also start above the versions of a deleted bucket of the same name.
    ///
    /// Fails if a quorum of replicas may still serve a deleted bucket under that name.
    pub(super) fn new_incarnation(
        &self,
        view: &ClusterView,
        reports: &NodeReports,
        mut bucket: Bucket,
    ) -> Result<Bucket, ErrorResponse> {
        check_replicas(view, reports, &bucket.name)?;
        bucket.lifecycle = BucketLifecycle::default();
        while view.is_deleted_bucket(bucket_id(&bucket)) {
            bucket.lifecycle.incarnation += 1;
            bucket.lifecycle.version_floor = self.version_floor_now(&bucket);
        }
        Ok(bucket)
    }

    /// Returns a version above all that any register has had so far, or 0 for a bucket without registers. No
    /// register changes as often as once per microsecond.
    fn version_floor_now(&self, bucket: &Bucket) -> u64 {
        if bucket.kind.has_registers() { self.context.cluster_time.high_water().time_us } else { 0 }
    }
}

/// Fails if the latest bucket called `name` has an [`unreported_quorum`].
fn check_replicas(view: &ClusterView, reports: &NodeReports, name: &str) -> Result<(), ErrorResponse> {
    unreported_quorum(view, reports, name).map_or(Ok(()), |nodes| {
        Err(ErrorResponse::unavailable(format!(
            "cannot change bucket {name:?}: a quorum of its replicas ({nodes}) is not responding, and could \
             acknowledge writes without knowing of the change"
        ))
        .with_hint(UNREPORTED_QUORUM_HINT))
    })
}

/// Returns the names of the nodes that have not reported, if they form a quorum of the latest bucket called
/// `name`. That bucket may be deleted.
fn unreported_quorum(view: &ClusterView, reports: &NodeReports, name: &str) -> Option<String> {
    let configuration = &view.configuration;
    let bucket =
        configuration.deleted_buckets().iter().chain(configuration.buckets()).rfind(|it| it.name == name)?;
    let nodes = configuration.unreported_quorum_members(bucket, reports);
    let names = BTreeSet::from_iter(nodes.into_iter().map(|node| view.name(node)));
    (!names.is_empty()).then(|| Vec::from_iter(names).join(", "))
}
