//! The longest chain in a set of writes, where each write supersedes the previous one: causally, or for
//! registers in real time.

use std::collections::BTreeSet;

use super::order::WriteOrder;
use super::write_set::WriteIndex;

/// Returns the length of the longest chain. Takes O(m log² m) time for m writes whose visible sets consist of
/// few ranges.
pub(super) fn longest_chain(order: &WriteOrder<'_>, writes: &[WriteIndex]) -> u64 {
    match writes {
        [] | [_] => writes.len() as u64,
        _ if order.is_real_time() => longest_in_real_time(order, writes),
        _ => longest_causal(order, writes),
    }
}

/// Finds the longest chain in real time by greedy interval scheduling: always picks the next write to
/// complete.
fn longest_in_real_time(order: &WriteOrder<'_>, writes: &[WriteIndex]) -> u64 {
    let mut by_end = writes.to_vec();
    by_end.sort_by_cached_key(|&write_index| order.completed_by_ns(write_index));
    let mut last_end_ns = None;
    let mut length = 0;
    for write_index in by_end {
        if last_end_ns.is_none_or(|last_end_ns| last_end_ns < order.write(write_index).sent) {
            last_end_ns = Some(order.completed_by_ns(write_index));
            length += 1;
        }
    }
    length
}

/// Finds the longest causal chain by layering. A write goes into the layer above the highest layer that has a
/// write visible to it. Visibility is transitive, so every lower layer has such a write too, and binary
/// search finds the highest.
fn longest_causal(order: &WriteOrder<'_>, writes: &[WriteIndex]) -> u64 {
    let size = |write_index: WriteIndex| {
        order.visible_to_write(write_index).ranges().iter().map(|(from, to)| to - from).sum::<WriteIndex>()
    };
    let mut by_size: Vec<(WriteIndex, WriteIndex)> =
        writes.iter().map(|&write_index| (size(write_index), write_index)).collect();
    by_size.sort_unstable();
    let mut layers: Vec<BTreeSet<WriteIndex>> = Vec::new();
    for (_, write_index) in by_size {
        let visible = order.visible_to_write(write_index).ranges();
        let has_visible_write = |layer: &BTreeSet<WriteIndex>| {
            visible.iter().any(|&(from, to)| layer.range(from..to).next().is_some())
        };
        let above = layers.partition_point(has_visible_write);
        if above == layers.len() {
            layers.push(BTreeSet::new());
        }
        layers[above].insert(write_index);
    }
    layers.len() as u64
}
