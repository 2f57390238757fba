//! The configuration changes that delete a bucket, or prepare it as the target of an import.

use chinwag_protocol::wire::ErrorResponse;
use chinwag_topology::{BucketLifecycle, ConfigurationChange, NodeReports};

use super::NodeService;
use super::admin::{invalid, with_bucket};
use crate::buckets::{Bucket, DEFAULT, bucket_id};
use crate::cluster::Feature;
use crate::cluster::view::ClusterView;

impl NodeService {
    /// Deletes a bucket. Succeeds if the bucket is already deleted, so that the request can be repeated.
    pub(super) async fn delete_bucket(&self, name: &str) -> Result<(), ErrorResponse> {
        if name == DEFAULT {
            return Err(ErrorResponse::invalid("the default bucket cannot be deleted"));
        }
        let mut target = None;
        let mut proposal_fn = |view: &ClusterView, reports: &NodeReports| {
            if let Some(node) = view.node_lacking(Feature::BucketLifecycle) {
                return Err(view.upgrade_error("deleting a bucket", node));
            }
            let was_deleted = view.configuration.deleted_buckets().iter().any(|bucket| bucket.name == name);
            let id = match view.buckets()?.bucket(Some(name)) {
                Ok(bucket) => Some(bucket_id(bucket)),
                Err(_absent) if was_deleted => None,
                Err(error) => return Err(error),
            };
            // A later ballot must not delete a bucket that was created after this request's deletion.
            let delete_bucket = (*target.get_or_insert(id) == id).then(|| name.to_owned());
            let change = ConfigurationChange { delete_bucket, ..ConfigurationChange::default() };
            view.configuration.next(&change, reports).map_err(invalid)
        };
        self.topology.decide(&mut proposal_fn).await
    }

    /// Serves [`BulkRequest::Prepare`](chinwag_protocol::bulk::BulkRequest::Prepare).
    pub(super) async fn prepare_bucket_for_import(&self, source: &Bucket) -> Result<(), ErrorResponse> {
        let floor = self.version_floor_now(source).max(source.lifecycle.version_floor);
        let mut proposal_fn = |view: &ClusterView, reports: &NodeReports| {
            if let Some(node) = view.node_lacking(Feature::BucketLifecycle) {
                return Err(view.upgrade_error("a restore or copy", node));
            }
            let mut bucket = match view.buckets()?.by_name(&source.name) {
                Some(known) => Bucket { n: known.n, lifecycle: known.lifecycle, ..source.clone() },
                None => self.new_incarnation(view, source.clone()),
            };
            bucket.lifecycle.version_floor = bucket.lifecycle.version_floor.max(floor);
            with_bucket(view, reports, bucket)
        };
        self.topology.decide(&mut proposal_fn).await
    }

    /// Gives a new bucket an id that no deleted bucket has had, so that it never shows the records of a deleted
    /// bucket. Its registers also start above the versions of a deleted bucket of the same name.
    pub(super) fn new_incarnation(&self, view: &ClusterView, mut bucket: Bucket) -> Bucket {
        bucket.lifecycle = BucketLifecycle::default();
        while view.is_deleted_bucket(bucket_id(&bucket)) {
            bucket.lifecycle.incarnation += 1;
            bucket.lifecycle.version_floor = self.version_floor_now(&bucket);
        }
        bucket
    }

    /// Returns a version above all that any register has had so far, or 0 for a bucket without registers. No
    /// register changes as often as once per microsecond.
    fn version_floor_now(&self, bucket: &Bucket) -> u64 {
        if bucket.kind.has_registers() { self.context.cluster_time.high_water_us() } else { 0 }
    }
}
