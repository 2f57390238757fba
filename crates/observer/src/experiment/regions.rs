//! The network between regions: its latency, and the traffic that crosses it.

use std::time::Duration;

use chinwag_fuzz_net::{FaultTable, LinkReport};
use chinwag_history::history::Region;

/// Gives each link between two nodes half of the round-trip time between their regions as its base latency.
pub(super) fn set_latencies(table: &FaultTable, regions: &[Region]) {
    let mut links = Vec::new();
    for from in regions {
        for (to, rtt_ms) in regions.iter().zip(&from.rtt_ms) {
            let latency = Duration::try_from_secs_f64(rtt_ms / 2000.0).unwrap_or_default();
            for sender in &from.nodes {
                links.extend(to.nodes.iter().map(|receiver| (sender.as_str(), receiver.as_str(), latency)));
            }
        }
    }
    table.set_base_latencies(links);
}

/// Returns the bytes that nodes sent between two readings of the link counters, indexed by the sender's
/// region and then by the receiver's region.
pub(super) fn bytes_between(
    regions: &[Region],
    before: &[LinkReport],
    after: &[LinkReport],
) -> Vec<Vec<u64>> {
    let total = |links: &[LinkReport], from: &Region, to: &Region| -> u64 {
        let between = links.iter().filter(|link| from.contains(&link.from) && to.contains(&link.to));
        between.map(|link| link.stats.bytes).sum()
    };
    let row = |from| regions.iter().map(|to| total(after, from, to) - total(before, from, to)).collect();
    regions.iter().map(row).collect()
}
