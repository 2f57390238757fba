//! Atomicity checks for one key: whether the key behaves as a single register (is atomic, which for one key
//! means linearizable), how far its operations would have to be stretched to make it atomic (Γ and Δ), and
//! whether reads are at most one write behind (2-atomicity). This module uses zones, which need unique
//! written values; [`search`] accepts any calls.
//!
//! A **cluster** is a write together with the reads that returned its value. Let f be the earliest end and m
//! the latest start of any call in the cluster. The cluster's **zone** is the interval between the two. The
//! zone is *forward* if f < m: the register must have held the value from f to m. Otherwise the zone is
//! *backward*: one instant between m and f is enough. Events with equal times are concurrent.
//!
//! Zones are from Gibbons and Korach, "Testing Shared Memories" (1997); Δ from Golab, Li and Shah, "Analyzing
//! Consistency Properties for Fun and Profit" (2011); and Γ from Golab et al., "Client-Centric Benchmarking
//! of Eventual Consistency for Cloud Storage Systems" (2014).

use std::collections::BTreeMap;

pub(crate) mod search;
pub(crate) mod two_atomic;

/// Nanoseconds since the start of the run, or one of the sentinels [`BEFORE_ALL`] and [`AFTER_ALL`].
pub(crate) type TimeNs = i64;

/// A time before all operations: the time at which the initial value was written.
pub(crate) const BEFORE_ALL: TimeNs = i64::MIN / 8;

/// A time after all operations: the end of a call with an unknown outcome.
pub(crate) const AFTER_ALL: TimeNs = i64::MAX / 8;

/// The numeric id of a value.
pub(crate) type ValueId = u32;

/// The value of a key that was never written, or whose last write was a delete.
pub(crate) const ABSENT: ValueId = 0;

/// One operation on a register.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RegisterCall {
    /// The operation's id in its history.
    pub(crate) id: u64,
    pub(crate) start: TimeNs,
    /// The end time, or [`AFTER_ALL`] if the call may have taken effect at any time from `start` on, or
    /// never.
    pub(crate) end: TimeNs,
    pub(crate) action: RegisterAction,
}

/// The effect or result of a call. Unanswered reads and writes that certainly failed are not represented as
/// calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RegisterAction {
    /// A read that returned this value.
    Read(ValueId),
    /// A write of this value.
    Write(ValueId),
    /// Replaced the first value with the second. If the outcome is unknown, the call takes effect only if the
    /// register held the first value.
    CompareAndSet(ValueId, ValueId),
    /// Appended this string to the current value.
    Append(ValueId),
}

/// A write and the reads that returned its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ValueCluster {
    /// The id of the write; `None` for the initial value.
    pub(crate) write: Option<u64>,
    /// The start time of the write.
    start: TimeNs,
    /// The earliest end of any call in the cluster (f), and that call's id.
    min_end: TimeNs,
    min_end_id: Option<u64>,
    /// The latest start of any call in the cluster (m), and that call's id.
    max_start: TimeNs,
    max_start_id: Option<u64>,
}

impl ValueCluster {
    fn is_forward(&self) -> bool {
        self.min_end < self.max_start
    }

    /// Returns true if one of the cluster's reads ended before its write began.
    fn has_read_before_write(&self) -> bool {
        self.min_end < self.start
    }

    fn add_read(&mut self, read: &RegisterCall) {
        if read.end < self.min_end {
            (self.min_end, self.min_end_id) = (read.end, Some(read.id));
        }
        if read.start > self.max_start {
            (self.max_start, self.max_start_id) = (read.start, Some(read.id));
        }
    }
}

/// The calls on one key, grouped into clusters and sorted by value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KeyClusters {
    list: Vec<ValueCluster>,
    /// The id of the first read that returned a value that no call wrote.
    unwritten_read: Option<u64>,
}

/// The calls cannot be checked with zones: a value was written twice (a delete counts as a second write of
/// the initial value), or a call is not a plain read or write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ValuesNotUnique;

impl KeyClusters {
    /// Groups calls by value. A write with an unknown outcome that no read returned is dropped, because it
    /// may never have taken effect.
    pub(crate) fn from_calls(calls: &[RegisterCall]) -> Result<Self, ValuesNotUnique> {
        let initial = ValueCluster {
            write: None,
            start: BEFORE_ALL,
            min_end: BEFORE_ALL,
            min_end_id: None,
            max_start: BEFORE_ALL,
            max_start_id: None,
        };
        let mut by_value = BTreeMap::from([(ABSENT, (initial, true))]);
        let mut unwritten_read = None;
        for call in calls {
            let RegisterAction::Write(value) = call.action else { continue };
            let id = Some(call.id);
            let start = call.start;
            let end = call.end;
            let cluster = ValueCluster {
                write: id,
                start,
                min_end: end,
                min_end_id: id,
                max_start: start,
                max_start_id: id,
            };
            if by_value.insert(value, (cluster, end < AFTER_ALL)).is_some() {
                return Err(ValuesNotUnique);
            }
        }
        for call in calls {
            match call.action {
                RegisterAction::Read(value) => match by_value.get_mut(&value) {
                    Some((cluster, took_effect)) => {
                        cluster.add_read(call);
                        *took_effect = true;
                    }
                    None => unwritten_read = unwritten_read.or(Some(call.id)),
                },
                RegisterAction::Write(_) => {}
                RegisterAction::CompareAndSet(..) | RegisterAction::Append(_) => return Err(ValuesNotUnique),
            }
        }
        let list = by_value
            .into_values()
            .filter(|(_, took_effect)| *took_effect)
            .map(|(cluster, _)| cluster)
            .collect();
        Ok(Self { list, unwritten_read })
    }

    /// Computes Γ: the smallest amount such that the calls become atomic when each is extended by half of
    /// that amount on both sides. Returns `None` if the calls are already atomic. Takes O(n log n) time.
    ///
    /// The score of two conflicting clusters is the smaller of `m_a − f_b` and `m_b − f_a`, which is the
    /// first if and only if `f_a + m_a ≤ f_b + m_b`. Sorting the clusters by that sum and comparing each with
    /// the largest preceding m therefore finds the highest score. Two backward zones cannot conflict, and
    /// never score above zero.
    pub(crate) fn gamma(&self) -> Option<ZoneConflict> {
        let mut order: Vec<&ValueCluster> = self.list.iter().collect();
        order.sort_by_cached_key(|cluster| cluster.min_end + cluster.max_start);
        let mut latest_starting: Option<&ValueCluster> = None;
        let mut worst: Option<ZoneConflict> = None;
        for cluster in order {
            if let Some(before) = latest_starting {
                ZoneConflict::keep_worst(&mut worst, before.max_start - cluster.min_end, [before, cluster]);
            }
            if latest_starting.is_none_or(|latest_starting| cluster.max_start > latest_starting.max_start) {
                latest_starting = Some(cluster);
            }
            ZoneConflict::keep_worst(&mut worst, cluster.start - cluster.min_end, [cluster, cluster]);
        }
        worst
    }

    /// Computes Δ: the smallest amount by which reads would have to start earlier for the calls to be atomic.
    /// Returns `None` if the calls are already atomic. If a read ended before its write began, no amount is
    /// enough and Δ is [`AFTER_ALL`]. Takes O(n log n) time.
    ///
    /// Cluster `a` can be ordered before cluster `b` only if the write of `a` began by `f_b`. Otherwise only
    /// the opposite order is possible, at the higher cost `m_b − f_a`. Δ is the maximum of these costs and Γ.
    pub(crate) fn delta(&self) -> Option<ZoneConflict> {
        let mut worst: Option<ZoneConflict> = None;
        for early in self.list.iter().filter(|cluster| cluster.has_read_before_write()) {
            ZoneConflict::keep_worst(&mut worst, AFTER_ALL, [early, early]);
        }
        if worst.is_some() {
            return worst;
        }
        worst = self.gamma();
        let mut by_min_end: Vec<&ValueCluster> = self.list.iter().collect();
        by_min_end.sort_by_cached_key(|cluster| cluster.min_end);
        let mut by_start: Vec<&ValueCluster> = self.list.iter().collect();
        by_start.sort_by_cached_key(|cluster| cluster.start);
        let mut by_min_end = by_min_end.into_iter().peekable();
        let mut latest_starting: Option<&ValueCluster> = None;
        for cluster in by_start {
            while let Some(before) = by_min_end.next_if(|before| before.min_end < cluster.start) {
                if latest_starting.is_none_or(|latest_starting| before.max_start > latest_starting.max_start)
                {
                    latest_starting = Some(before);
                }
            }
            if let Some(before) = latest_starting {
                ZoneConflict::keep_worst(&mut worst, before.max_start - cluster.min_end, [before, cluster]);
            }
        }
        worst
    }

    /// Returns the id of a read of a value that no call wrote, if any. Such a read rules out atomicity.
    pub(crate) fn unwritten_read(&self) -> Option<u64> {
        self.unwritten_read
    }
}

/// Two clusters that an atomic register could not have produced.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ZoneConflict {
    /// The size of the conflict in nanoseconds; always positive.
    pub(crate) amount_ns: TimeNs,
    /// The ids of the calls that prove the conflict: for each cluster, its write, the call that ended first
    /// and the call that began last.
    pub(crate) calls: Vec<u64>,
}

impl ZoneConflict {
    fn keep_worst(worst: &mut Option<Self>, amount_ns: TimeNs, clusters: [&ValueCluster; 2]) {
        if amount_ns <= 0 || worst.as_ref().is_some_and(|worst| worst.amount_ns >= amount_ns) {
            return;
        }
        let call_ids =
            clusters.iter().flat_map(|cluster| [cluster.write, cluster.min_end_id, cluster.max_start_id]);
        let mut calls: Vec<u64> = call_ids.flatten().collect();
        calls.sort_unstable();
        calls.dedup();
        *worst = Some(Self { amount_ns, calls });
    }
}

#[cfg(test)]
pub(crate) mod tests;
