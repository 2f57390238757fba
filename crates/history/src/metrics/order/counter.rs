//! Visibility for counters. A total does not identify the increments in it, so a read is assumed to include
//! the earliest acknowledged increments, as many as its value allows. The read is then stale exactly if it is
//! outside the bounds of Jepsen's `counter` checker, extended to negative increments.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::{WriteOrder, WriteSet, covered_ranges};
use crate::history::Operation;

/// The number of partial sums that the search for a total may compute for each half of the amounts.
const SEARCH_STEPS_MAX: usize = 1 << 20;

/// The bounds on the value of one counter over time.
#[derive(Debug)]
pub(crate) struct CounterBounds {
    /// The increments that were not rejected, by send time.
    attempted: RunningSums,
    /// The acknowledged increments, by the time of the acknowledgment.
    acknowledged: RunningSums,
    /// The acknowledged increments, by send time.
    acknowledged_by_start: RunningSums,
}

/// The separate sums of positive and of negative increments.
#[derive(Debug, Clone, Copy, Default)]
struct SignedSums {
    positive: i128,
    negative: i128,
}

/// The time of each increment in nanoseconds, and the sums up to and including that increment.
#[derive(Debug)]
struct RunningSums(Vec<(u64, SignedSums)>);

impl RunningSums {
    fn new<'a>(increments: impl Iterator<Item = (u64, &'a Operation)>) -> Self {
        let mut increments = Vec::from_iter(increments);
        increments.sort_by_key(|&(time_ns, _)| time_ns);
        let mut sums = SignedSums::default();
        let add = |(time_ns, increment): (u64, &Operation)| {
            let amount = i128::from(increment.counter_value().unwrap_or(0));
            sums.positive += amount.max(0);
            sums.negative += amount.min(0);
            (time_ns, sums)
        };
        Self(increments.into_iter().map(add).collect())
    }

    fn before(&self, end_ns: u64) -> SignedSums {
        let count = self.0.partition_point(|&(time_ns, _)| time_ns < end_ns);
        self.0[..count].last().map(|&(_, sums)| sums).unwrap_or_default()
    }
}

impl CounterBounds {
    pub(crate) fn new(order: &WriteOrder<'_>) -> Self {
        let writes = || order.writes().map(|(_, write)| write);
        Self {
            attempted: RunningSums::new(writes().map(|write| (write.sent, write))),
            acknowledged_by_start: RunningSums::new(
                writes().filter(|write| write.is_acknowledged_write()).map(|write| (write.sent, write)),
            ),
            acknowledged: RunningSums::new(writes().filter_map(|write| Some((write.answered_at()?, write)))),
        }
    }

    /// Describes `read` if its value is beyond the sum of the increments that had been attempted.
    pub(crate) fn describe_impossible(&self, read: &Operation) -> Option<String> {
        let possible = self.range(read, SignedSums::default());
        (!is_within(read, &possible)).then(|| describe(read, "the attempted increments allow", &possible))
    }

    /// Describes a stale read: its value, and the values that would have been fresh.
    pub(crate) fn describe_stale(&self, read: &Operation) -> String {
        let fresh = self.range(read, self.acknowledged.before(read.sent));
        if is_within(read, &fresh) {
            return format!("get {} has a causal context that lacks an acknowledged increment", read.id);
        }
        describe(read, "the acknowledged increments require", &fresh)
    }

    /// Describes `last`, a final read, if it cannot contain both the increments that the `earlier` read contained
    /// and the increments that were acknowledged since. An increment whose outcome is unknown has taken effect once
    /// a read has shown it.
    pub(crate) fn describe_regression(&self, earlier: &Operation, last: &Operation) -> Option<String> {
        let done = earlier.done.filter(|&done| done < last.sent)?;
        if self.describe_impossible(earlier).is_some() {
            return None;
        }
        let shown = i128::from(earlier.counter_value()?);
        let [before, all] = [done + 1, u64::MAX].map(|end_ns| self.acknowledged_by_start.before(end_ns));
        let since =
            SignedSums { positive: all.positive - before.positive, negative: all.negative - before.negative };
        let (low, high) = self.range(last, since).into_inner();
        (!is_within(last, &(shown + low..=shown + high))).then(|| {
format!("the final get {} returned {}, and lacks an increment that get {} had shown with the total {shown}", last.id, last.counter_value().unwrap_or(0), earlier.id)
})
    }

    /// Returns the range of totals that contain the increments `included`, and any other increments that were
    /// sent before `read` ended.
    fn range(&self, read: &Operation, included: SignedSums) -> RangeInclusive<i128> {
        let attempted = self.attempted_by_end_of(read);
        included.positive + attempted.negative..=included.negative + attempted.positive
    }

    fn attempted_by_end_of(&self, read: &Operation) -> SignedSums {
        self.attempted.before(read.done.map_or(u64::MAX, |done| done.saturating_add(1)))
    }

    /// Returns how many of the earliest acknowledged increments `read` may include. An impossible value is an
    /// anomaly of its own, and does not also count as stale.
    fn visible_count(&self, read: &Operation) -> usize {
        let may_include = |included| is_within(read, &self.range(read, included));
        if !may_include(SignedSums::default()) {
            return self.acknowledged.0.len();
        }
        self.acknowledged.0.partition_point(|&(_, sums)| may_include(sums))
    }
}

fn is_within(read: &Operation, range: &RangeInclusive<i128>) -> bool {
    read.counter_value().is_some_and(|value| range.contains(&value.into()))
}

fn describe(read: &Operation, rule: &str, range: &RangeInclusive<i128>) -> String {
    let value = read.returned.first().and_then(|version| version.value.as_deref()).unwrap_or("0");
    let expected = match range.clone().into_inner() {
        (low, high) if low == high => low.to_string(),
        (low, high) => format!("{low} to {high}"),
    };
    format!("get {} returned {value}, but {rule} {expected}", read.id)
}

/// Returns whether some of the non-negative `amounts` add up to `target`, or `None` if the search is too long.
/// The search meets in the middle (Horowitz and Sahni, "Computing Partitions with Applications to the Knapsack
/// Problem", 1974).
fn is_subset_sum(amounts: &[i128], target: i128) -> Option<bool> {
    let target = target.min(amounts.iter().sum::<i128>() - target);
    let sums_up_to_target = |amounts: &[i128]| {
        let mut sums = vec![0];
        let mut steps_left = SEARCH_STEPS_MAX;
        for amount in amounts {
            steps_left = steps_left.checked_sub(sums.len())?;
            let larger = Vec::from_iter(sums.iter().map(|sum| sum + amount).filter(|&sum| sum <= target));
            sums.extend(larger);
            // The stable sort merges two sorted runs in linear time.
            sums.sort();
            sums.dedup();
        }
        Some(sums)
    };
    let (left, right) = amounts.split_at(amounts.len() / 2);
    let right_sums = sums_up_to_target(right)?;
    Some(sums_up_to_target(left)?.iter().any(|sum| right_sums.binary_search(&(target - sum)).is_ok()))
}

/// A counter has too many increments of unknown outcome to check its exact total.
#[derive(Debug)]
pub(crate) struct TooManyUncertain;

impl WriteOrder<'_> {
    /// Describes the final read of a counter if its value is provably not the sum of all earlier acknowledged
    /// increments and some of the others. A lost or doubled increment can leave the value within its bounds.
    pub(crate) fn describe_inexact_total(
        &self,
        read: &Operation,
    ) -> Result<Option<String>, TooManyUncertain> {
        let Some(value) = read.counter_value() else { return Ok(None) };
        let mut remainder = i128::from(value);
        let mut optional = Vec::new();
        for (_, write) in self.writes() {
            let amount = i128::from(write.counter_value().unwrap_or(0));
            if write.answered_at().is_some_and(|time_ns| time_ns < read.sent) {
                remainder -= amount;
            } else if Some(write.sent) <= read.done {
                // An optional decrement equals a certain decrement and an optional increment.
                remainder -= amount.min(0);
                optional.push(amount.abs());
            }
        }
        let is_exact = is_subset_sum(&optional, remainder).ok_or(TooManyUncertain)?;
        Ok((!is_exact).then(|| {
            format!(
                "the final get {} returned {value}, which is not the sum of the acknowledged increments and any \
                 of the {} uncertain ones, so an increment was lost or counted twice",
                read.id,
                optional.len()
            )
        }))
    }

    /// Finds the missed increments from causal contexts, because a concurrent increment can hide a missed one in a
    /// total. Without a context, a read is certainly fresh only if it returned the sum of all attempted increments.
    pub(super) fn refine_counter_visibility(&mut self) {
        let bounds = CounterBounds::new(self);
        let mut dots = Vec::from_iter(self.writes().filter_map(|(_, write)| write.dot));
        dots.sort_unstable();
        let dot_indexes = BTreeMap::from_iter(dots.iter().zip(0..));
        let mut pending = Vec::from_iter(self.writes()).into_iter().peekable();
        // The increments that were acknowledged before the current read, by the index of their dot.
        let mut due = BTreeMap::new();
        for (index, read) in self.answered_reads() {
            while let Some((write_index, write)) =
                pending.next_if(|(_, write)| write.answered_at().is_some_and(|time_ns| time_ns < read.sent))
            {
                due.extend(write.dot.map(|dot| (dot_indexes[&dot], write_index)));
            }
            let Some(context) = &read.seen else {
                let SignedSums { positive, negative } = bounds.attempted_by_end_of(read);
                if read.counter_value().map(i128::from) != Some(positive + negative) {
                    self.uncertain.insert(index, self.visible_to(index).clone());
                }
                continue;
            };
            let covered = WriteSet::union(covered_ranges(&dots, context).collect());
            let uncovered = covered.gaps().flat_map(|(from, to)| due.range(from..to));
            let missed = WriteSet::from_iter(uncovered.map(|(_, &write)| write));
            // A total that proves a miss takes precedence over a context that claims none.
            if !missed.ranges().is_empty() {
                self.visible[index] = Some(WriteSet::first(self.writes.len()).without(&missed));
            }
        }
    }

    /// Computes the visible sets of a counter, whose writes are sorted by the time of their acknowledgment.
    pub(super) fn compute_counter_visibility(&mut self) {
        let first = |count| Some(WriteSet::first(count));
        let bounds = CounterBounds::new(self);
        for (visible, operation) in self.visible.iter_mut().zip(&self.operations) {
            *visible = first(if operation.is_answered_read() { bounds.visible_count(operation) } else { 0 });
        }
        for (earlier, &index) in self.writes.iter().enumerate() {
            self.visible[index] = first(earlier + 1);
        }
    }
}
