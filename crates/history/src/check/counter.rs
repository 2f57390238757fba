//! The anomalies of one counter: impossible values, lost increments and stale reads.

use std::collections::BTreeSet;

use super::final_reads::FinalReads;
use super::key::KeyCheck;
use super::{Anomaly, AnomalyReport, CheckMetric, CheckSettings};
use crate::metrics::CounterBounds;

/// The inconclusive parts of the check of one counter.
#[derive(Debug)]
pub(super) struct UndecidedCounter {
    /// The last read missed an increment, which may be lost or only delayed.
    pub(super) lacks_final_read: bool,
    /// Too many increments had an unknown outcome, so only the bounds of the total were checked.
    pub(super) lacks_exact_total: bool,
}

/// Adds the anomalies of the counter `key` to `anomalies`. Reads are given as operation indexes.
pub(super) fn check_counter(
    key: &str,
    check @ KeyCheck { order, checker, .. }: &KeyCheck<'_>,
    stale_reads: &BTreeSet<usize>,
    final_reads: &FinalReads,
    max_staleness_ns: Option<u64>,
    settings: &CheckSettings,
    anomalies: &mut AnomalyReport,
) -> UndecidedCounter {
    let bounds = CounterBounds::new(order);
    let last_write_ns = checker.acknowledged.last().map(|&(end_ns, _)| end_ns);
    let mut lacks_final_read = false;
    let mut lacks_exact_total = false;
    for index in &checker.reads {
        let read = order.operations()[*index];
        let is_final = final_reads.reads.contains(index) && settings.reports(CheckMetric::LostUpdate);
        let follows_all_writes = is_final && last_write_ns < Some(read.sent);
        let (name, description) = match bounds.describe_impossible(read) {
            Some(description) => (CheckMetric::UnwrittenValue, description),
            None if !stale_reads.contains(index) => {
                let inexact = follows_all_writes.then(|| order.describe_inexact_total(read));
                lacks_exact_total |= matches!(inexact, Some(Err(_)));
                let Some(inexact) = inexact else { continue };
                let earlier = checker.reads.iter().filter(|read| !final_reads.reads.contains(read));
                let mut earlier = earlier.map(|&earlier| order.operations()[earlier]);
                let regression = || earlier.find_map(|earlier| bounds.describe_regression(earlier, read));
                let Some(description) = inexact.ok().flatten().or_else(regression) else { continue };
                if !final_reads.is_conclusive {
                    lacks_final_read = true;
                    continue;
                }
                (CheckMetric::LostUpdate, description)
            }
            None if follows_all_writes && final_reads.is_conclusive => {
                (CheckMetric::LostUpdate, format!("the final {}", bounds.describe_stale(read)))
            }
            None => {
                lacks_final_read |= is_final;
                if check.overdue_writes(*index, max_staleness_ns).is_empty() {
                    continue;
                }
                (CheckMetric::Stale, bounds.describe_stale(read))
            }
        };
        if settings.reports(name) {
            anomalies.add(name, || Anomaly {
                name,
                key: key.to_owned(),
                operations: vec![read.id],
                description,
            });
        }
    }
    UndecidedCounter { lacks_final_read, lacks_exact_total }
}
