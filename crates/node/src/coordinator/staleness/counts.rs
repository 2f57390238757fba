//! Statistics on stale reads at this coordinator, by bucket and consistency level.

use std::collections::BTreeMap;

use chinwag_protocol::metrics::{Histogram, MetricSample};
use chinwag_protocol::staleness::{FreshnessCounts, StaleReads, Staleness};
use chinwag_protocol::wire::Consistency;
use chinwag_storage::BucketId;

use crate::buckets::{Bucket, bucket_id};
use crate::cluster::view::ClusterView;

/// The staleness verdicts since the node started, with histograms of the age of stale reads. The level `None`
/// stands for the gets with a maximum staleness that one replica answered alone.
///
/// The counts of deleted buckets are removed whenever an entry is added, which bounds the memory, and before each
/// report, because a get may end after the deletion of its bucket.
#[derive(Debug, Default)]
pub(crate) struct StalenessCounts(BTreeMap<(BucketId, Option<Consistency>), (StaleReads, Histogram)>);

impl StalenessCounts {
    pub(crate) fn count(
        &mut self,
        view: &ClusterView,
        bucket: &Bucket,
        level: Consistency,
        verdict: Staleness,
    ) {
        let (StaleReads { verdicts, .. }, ages) = self.entry(view, bucket, Some(level));
        match verdict {
            Staleness::Fresh => verdicts.fresh += 1,
            Staleness::Unverified => verdicts.unverified += 1,
            Staleness::Undecided => verdicts.undecided += 1,
            Staleness::Stale { age } => {
                let oldest_ms = age.as_millis().try_into().unwrap_or(u64::MAX);
                *verdicts += FreshnessCounts { stale: 1, oldest_ms, ..FreshnessCounts::default() };
                ages.observe(age);
            }
        }
    }

    /// Counts a get that one replica answered within its maximum staleness. No other replica was compared.
    pub(crate) fn count_bounded(&mut self, view: &ClusterView, bucket: &Bucket) {
        self.entry(view, bucket, None).0.verdicts.unverified += 1;
    }

    pub(crate) fn remove_deleted_buckets(&mut self, view: &ClusterView) {
        self.0.retain(|&(bucket, _), _| !view.is_deleted_bucket(bucket));
    }

    fn entry(
        &mut self,
        view: &ClusterView,
        bucket: &Bucket,
        level: Option<Consistency>,
    ) -> &mut (StaleReads, Histogram) {
        let key = (bucket_id(bucket), level);
        if !self.0.contains_key(&key) {
            self.remove_deleted_buckets(view);
        }
        self.0.entry(key).or_insert_with(|| {
            let reads = StaleReads {
                bucket: bucket.name.clone(),
                consistency: level.map_or_else(|| "bounded".to_owned(), |level| level.to_string()),
                verdicts: FreshnessCounts::default(),
            };
            (reads, Histogram::default())
        })
    }

    pub(crate) fn reads(&self) -> Vec<StaleReads> {
        self.0.values().map(|(reads, _)| reads.clone()).collect()
    }

    pub(crate) fn ages(&self) -> Vec<MetricSample> {
        self.0
            .values()
            .flat_map(|(reads, ages)| {
                ages.samples(&[("bucket", &reads.bucket), ("level", &reads.consistency)])
            })
            .collect()
    }
}
