//! Statistics on stale reads at this coordinator, by bucket and consistency level.

use std::collections::BTreeMap;

use chinwag_protocol::metrics::{Histogram, MetricSample};
use chinwag_protocol::staleness::{FreshnessCounts, StaleReads, Staleness};
use chinwag_protocol::wire::Consistency;
use chinwag_storage::BucketId;

/// The staleness verdicts since the node started, with histograms of the age of stale reads. The level `None`
/// stands for the gets with a maximum staleness that one replica answered alone.
#[derive(Debug, Default)]
pub(crate) struct StalenessCounts(BTreeMap<(BucketId, Option<Consistency>), (StaleReads, Histogram)>);

impl StalenessCounts {
    pub(crate) fn count(
        &mut self,
        bucket: BucketId,
        bucket_name: &str,
        level: Consistency,
        verdict: Staleness,
    ) {
        let (StaleReads { verdicts, .. }, ages) = self.entry(bucket, bucket_name, Some(level));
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
    pub(crate) fn count_bounded(&mut self, bucket: BucketId, bucket_name: &str) {
        self.entry(bucket, bucket_name, None).0.verdicts.unverified += 1;
    }

    fn entry(
        &mut self,
        bucket: BucketId,
        name: &str,
        level: Option<Consistency>,
    ) -> &mut (StaleReads, Histogram) {
        self.0.entry((bucket, level)).or_insert_with(|| {
            let reads = StaleReads {
                bucket: name.to_owned(),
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
