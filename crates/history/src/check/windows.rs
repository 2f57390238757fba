//! Inconsistency windows: for how long after a write had been acknowledged some read still missed it, as the last old read
//! shows (Bermbach), not the first new one. A write that is overwritten, or no longer read, before a read shows that its
//! window had closed is censored, and Kaplan and Meier's estimate takes it as lasting at least so long.

use std::collections::BTreeSet;

use crate::metrics::{StalenessChecker, WriteIndex, WriteOrder, for_each_missed_set, millis};
use serde::{Deserialize, Serialize};

/// The shares of writes whose windows are reported.
const QUANTILES: [f64; 4] = [0.5, 0.9, 0.99, 0.999];

/// One write's window.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WriteWindow {
    /// Nanoseconds from its acknowledgement to the last read that missed it; 0 if none did.
    pub(crate) length_ns: u64,
    /// Whether it may have gone on: no later read of the key, before the write was overwritten, shows that it was there.
    pub(crate) censored: bool,
}

/// All windows of a history.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct InconsistencyWindows {
    /// Acknowledged writes.
    pub writes: u64,
    /// Of these, the ones whose window was not seen to close.
    pub censored: u64,
    /// The longest window seen, in milliseconds.
    pub longest_ms: f64,
    /// For 50, 90, 99 and 99.9 % of writes, by when their window had closed.
    pub closed: Vec<WindowQuantile>,
}

/// By when a share of all windows had closed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct WindowQuantile {
    /// The share.
    pub share: f64,
    /// Milliseconds after the acknowledgement; absent if too many were censored to say.
    pub after_ms: Option<f64>,
}

impl InconsistencyWindows {
    pub(crate) fn estimate(mut windows: Vec<WriteWindow>) -> Self {
        // At one length those that closed come first: the others lasted at least as long.
        windows.sort_unstable();
        let mut at_risk = windows.len() as f64;
        let mut survival = 1.0;
        let mut closed = QUANTILES.map(|share| WindowQuantile { share, after_ms: None });
        for same in windows.chunk_by(|one, other| one.length_ns == other.length_ns) {
            let ended = same.iter().filter(|window| !window.censored).count() as f64;
            survival *= 1.0 - ended / at_risk;
            at_risk -= same.len() as f64;
            for target in closed.iter_mut().filter(|target| target.after_ms.is_none()) {
                // A hair of rounding must not cost a whole step.
                if ended > 0.0 && 1.0 - survival >= target.share - 1e-12 {
                    target.after_ms = Some(millis(same[0].length_ns));
                }
            }
        }
        Self {
            writes: windows.len() as u64,
            censored: windows.iter().filter(|window| window.censored).count() as u64,
            longest_ms: windows.last().map_or(0.0, |window| millis(window.length_ns)),
            closed: closed.to_vec(),
        }
    }
}

/// The window of each acknowledged write of one key, in order of their ends. Costs O(n log n) and the number of writes that
/// reads missed.
pub(crate) fn write_windows(
    order: &WriteOrder<'_>,
    checker: &StalenessChecker<'_>,
) -> Vec<(WriteIndex, WriteWindow)> {
    let overwritten = overwritten_at(order);
    let mut last_stale_ns: Vec<Option<u64>> = vec![None; overwritten.len()];
    let sent = |index: usize| order.operations()[index].sent;
    let reads = checker.reads.iter().map(|&index| (sent(index), index));
    for_each_missed_set(order, reads, &checker.acknowledged, |index, missing, _| {
        for &write_index in
            missing.iter().filter(|write_index| sent(index) < overwritten[**write_index as usize])
        {
            last_stale_ns[write_index as usize] = Some(sent(index));
        }
    });
    let times: Vec<u64> = checker.reads.iter().map(|&index| sent(index)).collect();
    let window = |&(end, write_index): &(u64, WriteIndex)| {
        let last = last_stale_ns[write_index as usize];
        // Any later read missed it, and then it would be the last, or knew it.
        let after = times.partition_point(|&time| time <= last.unwrap_or(end));
        let is_closed = times.get(after).is_some_and(|&time| time < overwritten[write_index as usize]);
        (write_index, WriteWindow { length_ns: last.map_or(0, |last| last - end), censored: !is_closed })
    };
    checker.acknowledged.iter().map(window).collect()
}

/// By slot: when the first write that knew it began, or [`u64::MAX`].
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

    fn window(length_ns: u64, censored: bool) -> WriteWindow {
        WriteWindow { length_ns: length_ns * 1_000_000, censored }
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
        let found = InconsistencyWindows::estimate(windows.to_vec());
        assert_eq!((found.writes, found.censored, found.longest_ms), (6, 2, 5.0));
        let after: Vec<_> = found.closed.iter().map(|closed| closed.after_ms).collect();
        assert_eq!(after, [Some(3.0), Some(5.0), Some(5.0), Some(5.0)]);
    }

    #[test]
    fn censored_windows_do_not_count_as_closed() {
        let found = InconsistencyWindows::estimate(vec![
            window(0, false),
            window(0, false),
            window(7, true),
            window(9, true),
        ]);
        let after: Vec<_> = found.closed.iter().map(|closed| closed.after_ms).collect();
        assert_eq!(after, [Some(0.0), None, None, None]);
        assert_eq!(InconsistencyWindows::estimate(Vec::new()).closed[0].after_ms, None);
    }
}
