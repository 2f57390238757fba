//! A node's view of the cluster's Redis front ends: their addresses, and the commands that they have
//! refused. The front ends themselves are in `chinwag-gateway`.

use std::collections::BTreeMap;
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_protocol::wire::MemberState;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::NodeService;
use crate::cluster::wire::RespReport;

/// A command is reported until it has not been refused for this long.
const REFUSAL_LIFETIME: Duration = Duration::from_hours(1);
/// The most commands that are remembered, and the longest name.
const COMMANDS_MAX: usize = 256;
const NAME_BYTES_MAX: usize = 32;
/// The timeout for a peer's report. A Redis client that is failing over may be waiting.
const REPORT_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(crate) struct RespFrontEnds {
    /// The number of refusals of each command that gateways have reported to this node, and the time of the last.
    refusals: Mutex<BTreeMap<String, (u64, Instant)>>,
    /// The generation of each peer that has reported, and its address if it has one.
    addresses: Mutex<BTreeMap<NodeId, (u64, Option<String>)>>,
}

impl RespFrontEnds {
    pub(super) fn record_refusals(&self, mut reported: BTreeMap<String, u64>) {
        reported
            .retain(|name, _| name.len() <= NAME_BYTES_MAX && name.bytes().all(|it| it.is_ascii_graphic()));
        let mut refusals = self.refusals.lock();
        refusals.retain(|_, (_, last_at)| last_at.elapsed() < REFUSAL_LIFETIME);
        for (name, count) in reported {
            let earlier = refusals.get(&name).map(|&(count, _)| count);
            if earlier.is_some() || refusals.len() < COMMANDS_MAX {
                refusals.insert(name, (count.saturating_add(earlier.unwrap_or(0)), Instant::now()));
            }
        }
    }

    fn recent_refusals(&self) -> BTreeMap<String, u64> {
        let refusals = self.refusals.lock();
        let recent = refusals.iter().filter(|(_, (_, last_at))| last_at.elapsed() < REFUSAL_LIFETIME);
        recent.map(|(name, &(count, _))| (name.clone(), count)).collect()
    }
}

impl NodeService {
    pub(super) fn resp_report(&self) -> RespReport {
        RespReport { address: self.config.resp_address.clone(), refusals: self.resp.recent_refusals() }
    }

    async fn resp_reports(&self, nodes: Vec<NodeId>) -> BTreeMap<NodeId, RespReport> {
        let own = async { self.resp_report() };
        self.collect_reports(nodes, REPORT_TIMEOUT, own, |node| self.peers.resp_report(node)).await
    }

    /// Sums the recent refusals of those `nodes` that respond in time.
    pub(super) async fn refusals_of(&self, nodes: impl Iterator<Item = NodeId>) -> BTreeMap<String, u64> {
        let reports = self.resp_reports(nodes.collect()).await;
        let mut sums = BTreeMap::<_, u64>::new();
        for (name, count) in reports.into_values().flat_map(|report| report.refusals) {
            let sum = sums.entry(name).or_default();
            *sum = sum.saturating_add(count);
        }
        sums
    }

    /// Returns the Redis addresses of the members that are alive. A peer is asked once in each generation.
    pub(super) async fn resp_addresses(&self) -> Vec<String> {
        let view = self.peers.view();
        let alive = view.listed().filter(|(_, member)| member.info.state == MemberState::Alive);
        let alive = Vec::from_iter(alive.map(|(node, member)| (node, member.info.generation)));
        let known = |&(node, generation): &(NodeId, u64)| {
            let addresses = self.resp.addresses.lock();
            addresses.get(&node).filter(|it| it.0 == generation).map(|(_, address)| address.clone())
        };
        let unknown = BTreeMap::from_iter(alive.iter().copied().filter(|member| known(member).is_none()));
        for (node, report) in self.resp_reports(unknown.keys().copied().collect()).await {
            self.resp.addresses.lock().insert(node, (unknown[&node], report.address));
        }
        alive.iter().filter_map(known).flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn refusals_are_summed_until_an_hour_passes_without_one() {
        let front_ends = RespFrontEnds::default();
        let refuse = |name: &str, count| front_ends.record_refusals([(name.to_owned(), count)].into());
        refuse("eval", 2);
        refuse("watch", 1);
        tokio::time::advance(REFUSAL_LIFETIME / 2).await;
        refuse("eval", 3);
        refuse("two\nlines", 1);
        tokio::time::advance(REFUSAL_LIFETIME / 2).await;
        assert_eq!(front_ends.recent_refusals(), [("eval".to_owned(), 5)].into());
    }
}
