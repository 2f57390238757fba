//! Whether each read returned the last write or the one before (2-atomic), by "forward zones first" (Golab, Hurwitz and Li,
//! 2013): O(n log n). It needs clusters, and so unique values.
//!
//! Forward zones that overlap in a row make a chunk. Within one, the order of its writes is forced but for a few choices: by
//! the beginnings of their zones, perhaps with the first two exchanged; and a backward zone within it can only come before or
//! after all of them. Each choice is tried; other backward zones never stand in the way.

use super::{BEFORE_ALL, KeyClusters, ValueCluster};

/// More backward zones than this within one chunk leave some value two writes behind.
const BACKWARD_ZONES_MAX: usize = 2;

impl KeyClusters {
    /// Whether every read returned one of the last two writes in some order that time allows.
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

/// Whether any of the orders that a chunk allows works out.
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

/// Whether writes can take effect in this order. Each does as early as it may: not before those ahead of it, nor before it
/// began, nor before the last read of the value two ahead; and it must by the first end of its cluster.
fn is_viable(order: &[&ValueCluster]) -> bool {
    let mut earliest = BEFORE_ALL;
    order.iter().enumerate().all(|(position, cluster)| {
        let two_earlier = position.checked_sub(2).map_or(BEFORE_ALL, |ahead| order[ahead].max_start);
        earliest = earliest.max(cluster.start).max(two_earlier);
        earliest <= cluster.min_end
    })
}
