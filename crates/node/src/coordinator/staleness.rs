//! Statistics on stale reads at this coordinator, by bucket and consistency level. The read quorum determines
//! each read's verdict.

use std::collections::BTreeMap;
use std::time::Duration;

use chinwag_protocol::metrics::{Histogram, MetricSample};
use chinwag_protocol::staleness::{FreshnessCounts, StaleReads, Staleness};
use chinwag_protocol::wire::Consistency;
use chinwag_storage::BucketId;

use crate::key_location::KeyLocation;

/// The staleness verdicts since the node started, with histograms of the age of the missed versions.
#[derive(Debug, Default)]
pub(crate) struct StalenessCounts(BTreeMap<(BucketId, Consistency), (StaleReads, Histogram)>);

impl StalenessCounts {
    pub(super) fn count(&mut self, location: &KeyLocation, level: Consistency, verdict: Staleness) {
        let (StaleReads { verdicts, .. }, ages) =
            self.0.entry((location.key.bucket, level)).or_insert_with(|| {
                let reads = StaleReads {
                    bucket: location.bucket.name.clone(),
                    consistency: level.to_string(),
                    verdicts: FreshnessCounts::default(),
                };
                (reads, Histogram::default())
            });
        match verdict {
            Staleness::Fresh => verdicts.fresh += 1,
            Staleness::Unverified => verdicts.unverified += 1,
            Staleness::Stale { age_ms, .. } => {
                *verdicts += FreshnessCounts { stale: 1, oldest_ms: age_ms, ..FreshnessCounts::default() };
                ages.observe(Duration::from_millis(age_ms));
            }
        }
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
