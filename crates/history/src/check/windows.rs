//! Inconsistency windows: how long after its acknowledgement a write was still missed by some read. A window
//! ends at the last stale read, not at the first fresh one (Bermbach and Tai, "Eventual Consistency: How Soon
//! Is Eventual?", 2011). A window is right-censored if the write is overwritten, or the key is no longer
//! read, before a read shows that the window has closed. Quantiles use the Kaplan-Meier estimator.
//!
//! The quantiles ignore all reads after the overwrite. Keeping only the stale ones would make the time of censoring
//! depend on the window's length, which the estimator does not allow. The longest window counts every read.
//!
//! A write becomes visible at some time between two reads, so a window is a lower bound on that time.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::metrics::{StalenessChecker, WriteIndex, WriteOrder, for_each_missed_set, millis};
use crate::statistics::supports_quantile;

/// The reported quantiles of the window length.
const QUANTILES: [f64; 4] = [0.5, 0.9, 0.99, 0.999];

/// The inconsistency window of one write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WriteWindow {
    /// Nanoseconds from the acknowledgement to the last read that missed the write before it was overwritten;
    /// 0 if there is no such read.
    pub(crate) length_ns: u64,
    /// Whether the window may be longer: no later read saw the write before it was overwritten.
    pub(crate) censored: bool,
    /// Like `length_ns`, but including the reads after the overwrite.
    pub(crate) missed_for_ns: u64,
}

/// The distribution of the inconsistency windows of a history.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct InconsistencyWindows {
    /// The number of acknowledged writes.
    pub writes: u64,
    /// The number of writes whose window was not observed to close.
    pub censored: u64,
    /// The longest time from a write's acknowledgement to a read that missed the write, in milliseconds.
    pub longest_ms: f64,
    /// The 50th, 90th, 99th and 99.9th percentiles of the window length.
    pub closed: Vec<WindowQuantile>,
}

/// One quantile of the inconsistency window.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct WindowQuantile {
    /// The fraction of windows, from 0 to 1.
    pub share: f64,
    /// The time after the acknowledgement by which this fraction had closed, in milliseconds. `None` if too
    /// many windows are censored, or too few were observed to close.
    pub after_ms: Option<f64>,
}

impl InconsistencyWindows {
    pub(crate) fn estimate(mut windows: Vec<WriteWindow>) -> Self {
        // At equal lengths closed windows sort first, because the censored ones lasted at least as long.
        windows.sort_unstable();
        let mut at_risk = windows.len() as f64;
        let observed = windows.iter().filter(|window| !window.censored).count() as u64;
        let mut survival = 1.0;
        let mut closed = QUANTILES.map(|share| WindowQuantile { share, after_ms: None });
        for same in windows.chunk_by(|one, other| one.length_ns == other.length_ns) {
            let ended = same.iter().filter(|window| !window.censored).count() as f64;
            survival *= 1.0 - ended / at_risk;
            at_risk -= same.len() as f64;
            for target in closed
                .iter_mut()
                .filter(|target| target.after_ms.is_none() && supports_quantile(observed, target.share))
            {
                // The tolerance keeps a rounding error from moving the quantile to the next length.
                if ended > 0.0 && 1.0 - survival >= target.share - 1e-12 {
                    target.after_ms = Some(millis(same[0].length_ns));
                }
            }
        }
        Self {
            writes: windows.len() as u64,
            censored: windows.len() as u64 - observed,
            longest_ms: windows.iter().map(|window| window.missed_for_ns).max().map_or(0.0, millis),
            closed: closed.to_vec(),
        }
    }
}

/// Returns the window of each acknowledged write of one key, in order of acknowledgement. Takes O(n log n)
/// time plus the total number of missed writes.
pub(crate) fn write_windows(
    order: &WriteOrder<'_>,
    checker: &StalenessChecker<'_>,
) -> Vec<(WriteIndex, WriteWindow)> {
    let overwritten = overwritten_at(order);
    let mut last_before_overwrite_ns: Vec<Option<u64>> = vec![None; overwritten.len()];
    let mut last_missed_ns = last_before_overwrite_ns.clone();
    let sent = |index: usize| order.operations()[index].sent;
    let reads = checker.reads.iter().map(|&index| (sent(index), index));
    for_each_missed_set(order, reads, &checker.acknowledged, |index, missing, _| {
        for write in missing.iter().map(|&write_index| write_index as usize) {
            last_missed_ns[write] = Some(sent(index));
            if sent(index) < overwritten[write] {
                last_before_overwrite_ns[write] = Some(sent(index));
            }
        }
    });
    let times: Vec<u64> = checker.reads.iter().map(|&index| sent(index)).collect();
    let window = |&(end, write_index): &(u64, WriteIndex)| {
        let last = last_before_overwrite_ns[write_index as usize];
        // Any read after the last stale one saw the write, so it shows that the window closed.
        let after = times.partition_point(|&time| time <= last.unwrap_or(end));
        let is_closed = times.get(after).is_some_and(|&time| time < overwritten[write_index as usize]);
        let [length_ns, missed_for_ns] =
            [last, last_missed_ns[write_index as usize]].map(|time| time.map_or(0, |time| time - end));
        (write_index, WriteWindow { length_ns, censored: !is_closed, missed_for_ns })
    };
    checker.acknowledged.iter().map(window).collect()
}

/// Returns, for each write, the start time of the first write that superseded it, or [`u64::MAX`].
fn overwritten_at(order: &WriteOrder<'_>) -> Vec<u64> {
    let count = order.writes().count();
    let mut overwritten = vec![u64::MAX; count];
    let mut by_sent: Vec<WriteIndex> = order.writes().map(|(write_index, _)| write_index).collect();
    by_sent.sort_by_cached_key(|&write_index| order.write(write_index).sent);
    if order.is_real_time() {
        for &write_index in &by_sent {
            let next = by_sent
                .partition_point(|&other| order.write(other).sent <= order.completed_by_ns(write_index));
            overwritten[write_index as usize] =
                by_sent.get(next).map_or(u64::MAX, |&next| order.write(next).sent);
        }
        return overwritten;
    }
    let mut remaining: BTreeSet<WriteIndex> = by_sent.iter().copied().collect();
    for &write_index in &by_sent {
        for &(from, to) in order.visible_to_write(write_index).ranges() {
            let known: Vec<WriteIndex> =
                remaining.range(from..to).copied().filter(|&other| other != write_index).collect();
            for other in known {
                remaining.remove(&other);
                overwritten[other as usize] = order.write(write_index).sent;
            }
        }
    }
    overwritten
}

#[cfg(test)]
mod tests {
    use super::{InconsistencyWindows, WriteWindow};

    fn window(length_ms: u64, censored: bool) -> WriteWindow {
        let length_ns = length_ms * 1_000_000;
        WriteWindow { length_ns, censored, missed_for_ns: length_ns }
    }

    #[test]
    fn kaplan_meier_matches_hand_calculation() {
        // At risk 6, 5, 3, 1: survival 5/6, then 5/6 · 4/5 = 2/3, then 2/3 · 2/3 = 4/9, then 0.
        let windows = [
            window(1, false),
            window(2, false),
            window(2, true),
            window(3, false),
            window(4, true),
            window(5, false),
        ];
        let found = InconsistencyWindows::estimate(windows.repeat(100));
        assert_eq!((found.writes, found.censored, found.longest_ms), (600, 200, 5.0));
        let after: Vec<_> = found.closed.iter().map(|closed| closed.after_ms).collect();
        assert_eq!(after, [Some(3.0), Some(5.0), Some(5.0), None], "400 windows are too few for 99.9 %");
    }

    #[test]
    fn censored_windows_do_not_count_as_closed() {
        let found = InconsistencyWindows::estimate(
            [window(0, false), window(0, false), window(7, true), window(9, true)].repeat(100),
        );
        let after: Vec<_> = found.closed.iter().map(|closed| closed.after_ms).collect();
        assert_eq!(after, [Some(0.0), None, None, None]);
        assert_eq!(InconsistencyWindows::estimate(Vec::new()).closed[0].after_ms, None);
    }
}
