//! Finds the keys whose requests have lately cost this coordinator the most.
//!
//! Each key is hashed to one of a few slots, in which the keys vote with their costs (Boyer and Moore, "MJRTY: A Fast
//! Majority Vote Algorithm", 1991). A key that costs more than all others of its slot together keeps that slot. Its requests
//! are counted from the time at which it took the slot, so the counts are lower bounds.

use std::time::Duration;

use bytes::Bytes;
use chinwag_protocol::hot_keys::{HotKey, HotKeyReport};
use chinwag_storage::{BucketId, KeyState};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Coordinator;
use crate::gate::Deadline;
use crate::key_location::KeyLocation;

/// One slot for each value of a byte of the hash.
const SLOTS: usize = 256;
/// A report covers the current period and the previous one.
const PERIOD: Duration = Duration::from_secs(10);
/// The cost of a read or a write besides its key's state, as the number of bytes that take as long.
const OPERATION_COST: usize = 4 << 10;

/// One read or write of a key.
#[derive(Debug, Clone, Copy)]
pub(crate) struct KeyUse {
    /// The number of requests that the read or write has served.
    requests: u64,
    bytes: u64,
    siblings: u64,
    cost: u64,
}

impl KeyUse {
    pub(super) fn of(state: &KeyState, requests: usize) -> Self {
        Self {
            requests: requests as u64,
            bytes: state.value_bytes() as u64,
            siblings: state.siblings().len() as u64,
            cost: (OPERATION_COST + state.weight()) as u64,
        }
    }

    pub(crate) const fn of_register(bytes: usize) -> Self {
        Self { requests: 1, bytes: bytes as u64, siblings: 1, cost: (OPERATION_COST + bytes) as u64 }
    }
}

#[derive(Debug)]
pub(crate) struct HotKeys {
    /// The previous period and the current one.
    periods: [Period; 2],
}

#[derive(Debug)]
struct Period {
    began_at: Instant,
    /// The seed of the hash, so that two keys do not share a slot for long.
    number: u64,
    slots: Vec<Option<Slot>>,
    total_cost: u64,
}

#[derive(Debug)]
struct Slot {
    bucket: BucketId,
    key: Bytes,
    /// The key's cost, less that of the other keys of this slot.
    votes: u64,
    /// The sums of the requests and costs, and the latest size.
    total: KeyUse,
}

impl Period {
    const fn new(began_at: Instant, number: u64) -> Self {
        Self { began_at, number, slots: Vec::new(), total_cost: 0 }
    }
}

impl HotKeys {
    pub(super) const fn new(now: Instant) -> Self {
        Self { periods: [Period::new(now, 0), Period::new(now, 1)] }
    }

    fn advance(&mut self, now: Instant) {
        let [previous, current] = &mut self.periods;
        let age = now - current.began_at;
        let number = current.number + 1;
        if age >= 2 * PERIOD {
            (*previous, *current) = (Period::new(now, number), Period::new(now, number));
        } else if age >= PERIOD {
            *previous = std::mem::replace(current, Period::new(current.began_at + PERIOD, number));
        }
    }

    fn record(&mut self, bucket: BucketId, key: &[u8], used: KeyUse, now: Instant) {
        self.advance(now);
        let [_, period] = &mut self.periods;
        period.total_cost += used.cost;
        period.slots.resize_with(SLOTS, || None);
        let hash = xxh3_64_with_seed(key, period.number << 32 | u64::from(bucket.0));
        match &mut period.slots[usize::from(hash.to_le_bytes()[0])] {
            Some(slot) if slot.bucket == bucket && slot.key == key => {
                slot.votes += used.cost;
                slot.total = KeyUse {
                    requests: slot.total.requests + used.requests,
                    cost: slot.total.cost + used.cost,
                    ..used
                };
            }
            Some(slot) if slot.votes > used.cost => slot.votes -= used.cost,
            slot => {
                *slot = Some(Slot { bucket, key: Bytes::copy_from_slice(key), votes: used.cost, total: used })
            }
        }
    }

    /// Returns the most costly keys. `name` returns the name of a key's bucket and the key as clients write it, or `None` to
    /// leave the key out.
    pub(crate) fn report(
        &mut self,
        now: Instant,
        name: impl Fn(BucketId, &Bytes) -> Option<(String, Bytes)>,
    ) -> HotKeyReport {
        self.advance(now);
        let millis =
            u64::try_from((now - self.periods[0].began_at).as_millis()).unwrap_or(u64::MAX).max(1000);
        let per_second = |count: u64| count * 1000 / millis;
        let mut report = HotKeyReport::default();
        for period in &self.periods {
            let keys = period.slots.iter().flatten().filter_map(|Slot { bucket, key, total, .. }| {
                let (bucket, key) = name(*bucket, key)?;
                let [requests_per_hour, cost] = [3600 * total.requests, total.cost].map(per_second);
                Some(HotKey {
                    bucket,
                    key,
                    requests_per_hour,
                    bytes: total.bytes,
                    siblings: total.siblings,
                    cost,
                })
            });
            let total_cost = per_second(period.total_cost);
            report.merge(HotKeyReport { keys: keys.collect(), total_cost, missing_nodes: Vec::new() });
        }
        report
    }
}

impl Coordinator {
    /// Counts a read or a write for the request with `deadline`.
    pub(crate) fn record_cost(
        &self,
        KeyLocation { key, .. }: &KeyLocation,
        used: KeyUse,
        deadline: Deadline,
    ) {
        self.hot_keys.lock().record(key.bucket, &key.key, used, deadline.arrived_at);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn planted_keys_are_found_among_many_others_and_are_then_forgotten() {
        let start = Instant::now();
        let mut hot_keys = HotKeys::new(start);
        for millis in 0..15_000 {
            let mut record = |key: &str, bytes| {
                let now = start + Duration::from_millis(millis);
                hot_keys.record(BucketId::DEFAULT, key.as_bytes(), KeyUse::of_register(bytes), now);
            };
            (0..4).for_each(|number| record(&format!("cold {millis} {number}"), 0));
            record("frequent", 0);
            if millis % 100 == 0 {
                record("large", 499 * OPERATION_COST);
            }
        }
        let mut report_at = |seconds| {
            hot_keys.report(start + Duration::from_secs(seconds), |_, key| Some((String::new(), key.clone())))
        };
        let report = report_at(15);
        for (found, (key, per_second, percent)) in
            report.keys.iter().zip([("large", 10, 50), ("frequent", 1000, 10)])
        {
            assert_eq!(found.key, key);
            assert!((3550..=3600).contains(&(found.requests_per_hour / per_second)), "{found:?}");
            assert!((100 * found.cost / report.total_cost).abs_diff(percent) <= 1, "{found:?}");
        }
        assert_eq!([29, 30].map(|seconds| report_at(seconds).keys.is_empty()), [false, true]);
    }
}
