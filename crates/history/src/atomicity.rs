//! How far one key is from behaving as a single register: whether it does (atomic, which for one key is linearizable), by how
//! much its operations would have to be stretched until it did (Γ, Δ), and whether reads are at most one write behind
//! (2-atomic). It judges calls with unique values by their zones; [`search`] takes any.
//!
//! A **cluster** is a write and the reads that returned its value. Its `min_end` is the least end and its `max_start` the greatest
//! beginning of any call in it. Its zone lies between the two: forward if `min_end < max_start`, when the value must have been there from
//! `min_end` to `max_start`; otherwise backward, when one moment between `max_start` and `min_end` is enough. Equal times are no order.

use std::collections::BTreeMap;

pub(crate) mod search;
pub(crate) mod two_atomic;

/// A time: nanoseconds since the run's start, or one of the two ends.
pub(crate) type TimeNs = i64;

/// Before everything: when the initial value was written.
pub(crate) const BEFORE_ALL: TimeNs = i64::MIN / 8;

/// After everything: when a call of unknown outcome ends.
pub(crate) const AFTER_ALL: TimeNs = i64::MAX / 8;

/// A value by number.
pub(crate) type ValueId = u32;

/// The value of a key that has none: nobody wrote it yet, or a delete was the last to write.
pub(crate) const ABSENT: ValueId = 0;

/// One operation on a register.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RegisterCall {
    /// The operation's id in its history.
    pub(crate) id: u64,
    pub(crate) start: TimeNs,
    /// [`AFTER_ALL`] if it may have happened at any time from `start` on, or never.
    pub(crate) end: TimeNs,
    pub(crate) action: RegisterAction,
}

/// What a call did, or was told. Reads without an answer and writes that certainly did not happen are no calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RegisterAction {
    /// It returned this value.
    Read(ValueId),
    /// It wrote this value.
    Write(ValueId),
    /// It replaced the first value by the second; of unknown outcome, only if the first was there.
    CompareAndSet(ValueId, ValueId),
    /// It added this text to what was there.
    Append(ValueId),
}

/// A write with the reads that returned it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ValueCluster {
    /// The id of the write; none for the initial value.
    pub(crate) write: Option<u64>,
    /// When the write began.
    start: TimeNs,
    /// The least end, and whose it is.
    min_end: TimeNs,
    min_end_id: Option<u64>,
    /// The greatest beginning, and whose it is.
    max_start: TimeNs,
    max_start_id: Option<u64>,
}

impl ValueCluster {
    fn is_forward(&self) -> bool {
        self.min_end < self.max_start
    }

    /// Whether one of its reads ended before its write began.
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

/// The calls of one key as clusters, in order of their values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KeyClusters {
    list: Vec<ValueCluster>,
    /// The first read of a value that nobody wrote.
    unwritten_read: Option<u64>,
}

/// Calls whose clusters say nothing: a value was written twice (or written by a delete, and so absent like the initial one),
/// or a call is no plain read or write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ValuesNotUnique;

impl KeyClusters {
    /// Gathers calls by value. Writes of unknown outcome that nobody read are left out: nothing says that they happened.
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
            let (id, start, end) = (Some(call.id), call.start, call.end);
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

    /// Γ: the least by which all calls, longer by half of it on each side, would be atomic; none if they are. Costs
    /// O(n log n).
    ///
    /// The score of two clusters in conflict is the lesser of `m_a − f_b` and `m_b − f_a`, which is the first exactly if
    /// `f_a + m_a ≤ f_b + m_b`. So clusters in order of that sum, each held against the greatest `max_start` before it, give the
    /// greatest score of all; two backward zones, which cannot conflict, score nothing above zero.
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

    /// Δ: the least by which reads would have to begin earlier for all to be atomic; none if they are. No Δ is enough for a
    /// read that ended before its write began: it then is [`AFTER_ALL`]. Costs O(n log n).
    ///
    /// To let `a` give way to `b` it must have been written by `f_b`. Where it was not, only the other way is left, and that
    /// costs more: `m_b − f_a`. So Δ is the greater of the score of Γ and of these.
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

    /// A read of a value that nobody wrote, if there is one: then nothing makes the calls atomic.
    pub(crate) fn unwritten_read(&self) -> Option<u64> {
        self.unwritten_read
    }
}

/// Two clusters that no single register could have shown.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ZoneConflict {
    /// By how much, in nanoseconds: above 0.
    pub(crate) amount_ns: TimeNs,
    /// The calls that show it: of each cluster its write, the call that ended first and the one that began last.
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
