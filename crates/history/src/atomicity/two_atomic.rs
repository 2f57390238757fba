//! The 2-atomicity check: whether every read returned the last or the second-to-last write. Implements the
//! "forward zones first" algorithm of Golab, Hurwitz and Li, "On the k-Atomicity-Verification Problem"
//! (2013), in O(n log n) time. The algorithm works on clusters, so written values must be unique.
//!
//! A run of overlapping forward zones forms a chunk. Within a chunk only a few write orders are possible: the
//! order of the zones' starts, optionally with the first two swapped. A backward zone inside the chunk must
//! come before or after all of its forward zones. The check tries each of these orders. Backward zones
//! outside of chunks never cause a violation.

use super::{BEFORE_ALL, KeyClusters, ValueCluster};

/// With more backward zones than this in one chunk, some read is two writes behind.
const BACKWARD_ZONES_MAX: usize = 2;

impl KeyClusters {
    /// Returns true if, in some order consistent with real time, every read returned one of the last two
    /// writes.
    pub(crate) fn is_two_atomic(&self) -> bool {
        if self.unwritten_read.is_some() || self.list.iter().any(ValueCluster::has_read_before_write) {
            return false;
        }
        let mut forward: Vec<&ValueCluster> =
            self.list.iter().filter(|cluster| cluster.is_forward()).collect();
        forward.sort_by_cached_key(|cluster| (cluster.min_end, cluster.max_start));
        let mut backward: Vec<&ValueCluster> =
            self.list.iter().filter(|cluster| !cluster.is_forward()).collect();
        backward.sort_by_cached_key(|cluster| cluster.max_start);
        let mut backward = backward.as_slice();

        let mut rest = forward.as_slice();
        while let Some(first) = rest.first() {
            let mut until = first.max_start;
            let overlapping = rest.iter().take_while(|cluster| {
                let joins = cluster.min_end < until || std::ptr::eq(**cluster, *first);
                until = until.max(cluster.max_start);
                joins
            });
            let (chunk, after) = rest.split_at(overlapping.count());
            let until = chunk.iter().map(|cluster| cluster.max_start).max().unwrap_or(first.max_start);
            let skipped = backward.partition_point(|cluster| cluster.max_start <= first.min_end);
            let consumed = backward.partition_point(|cluster| cluster.max_start < until);
            let inside: Vec<&ValueCluster> = backward[skipped..consumed]
                .iter()
                .copied()
                .filter(|cluster| cluster.min_end < until)
                .collect();
            if !has_viable_order(chunk, &inside) {
                return false;
            }
            backward = &backward[consumed..];
            rest = after;
        }
        true
    }
}

/// Returns true if any of the chunk's candidate write orders is viable.
fn has_viable_order(forward: &[&ValueCluster], backward: &[&ValueCluster]) -> bool {
    let natural = forward.to_vec();
    let mut swapped = natural.clone();
    if swapped.len() > 1 {
        swapped.swap(0, 1);
    }
    let around = |before: &[&ValueCluster], after: &[&ValueCluster]| {
        let works = |middle: &Vec<&ValueCluster>| is_viable([before, middle, after].concat().as_slice());
        works(&natural) || works(&swapped)
    };
    match backward {
        [] => around(&[], &[]),
        &[one] => around(&[one], &[]) || around(&[], &[one]),
        &[one, other] => around(&[one], &[other]) || around(&[other], &[one]),
        more => {
            debug_assert!(more.len() > BACKWARD_ZONES_MAX, "two were tried");
            false
        }
    }
}

/// Returns true if the writes can take effect in this order. Each write takes effect as early as possible:
/// after the preceding writes, after its own start, and after the last read of the value two positions
/// earlier has started. That time must not be later than the earliest end in the write's cluster.
fn is_viable(order: &[&ValueCluster]) -> bool {
    let mut earliest = BEFORE_ALL;
    order.iter().enumerate().all(|(position, cluster)| {
        let two_earlier = position.checked_sub(2).map_or(BEFORE_ALL, |ahead| order[ahead].max_start);
        earliest = earliest.max(cluster.start).max(two_earlier);
        earliest <= cluster.min_end
    })
}
