//! The anomalies of one counter: impossible values, lost increments and stale reads.

use std::collections::BTreeSet;

use super::key::KeyCheck;
use super::{Anomaly, AnomalyReport, CheckMetric, CheckSettings};
use crate::metrics::CounterBounds;

/// Adds the anomalies of the counter `key` to `anomalies`. Reads are given as operation indexes.
///
/// Returns false if a lost increment cannot be distinguished from a stale read, because the last read was
/// stale and increments were still in progress.
pub(super) fn check_counter(
    key: &str,
    KeyCheck { order, checker, .. }: &KeyCheck<'_>,
    stale_reads: &BTreeSet<usize>,
    final_reads: &[usize],
    settings: &CheckSettings,
    anomalies: &mut AnomalyReport,
) -> bool {
    let bounds = CounterBounds::new(order);
    let last_write_ns = checker.acknowledged.last().map(|&(end_ns, _)| end_ns);
    let mut is_decided = true;
    for index in &checker.reads {
        let read = order.operations()[*index];
        let is_final = final_reads.contains(index) && settings.reports(CheckMetric::LostUpdate);
        let follows_all_writes = is_final && last_write_ns < Some(read.sent);
        let (name, what) = match bounds.describe_impossible(read) {
            Some(what) => (CheckMetric::UnwrittenValue, what),
            None if !stale_reads.contains(index) => {
                let inexact = follows_all_writes.then(|| order.describe_inexact_total(read));
                let Some(what) = inexact.flatten() else { continue };
                (CheckMetric::LostUpdate, what)
            }
            None if follows_all_writes => {
                (CheckMetric::LostUpdate, format!("the final {}", bounds.describe_stale(read)))
            }
            None => {
                is_decided &= !is_final;
                (CheckMetric::Stale, bounds.describe_stale(read))
            }
        };
        if settings.reports(name) {
            anomalies.add(name, || Anomaly { name, key: key.to_owned(), operations: vec![read.id], what });
        }
    }
    is_decided
}
