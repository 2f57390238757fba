//! The packet log: recent packet outcomes and link conditions, used to explain why a message was late or
//! lost.

use crate::faults::LinkFaults;
use crate::link::{PacketVerdict, nanos};
use crate::table::NodeIndex;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;
use tokio::time::Instant;

/// How long packet outcomes are retained, in nanoseconds.
const RETENTION_NS: u64 = 15_000_000_000;

/// The maximum number of outcomes retained per link, which takes 384 KiB.
const PACKETS_MAX: usize = 1 << 14;

/// The maximum number of unfetched link changes: four for each link of 1,024 nodes. Further changes are
/// discarded.
const CHANGES_MAX: usize = 1 << 22;

/// The packet loss and delay on one link within a time window.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkWindowStats {
    /// The number of packets dropped by random loss, by a full buffer, or because they exceeded the MTU.
    pub lost: u32,
    /// The number of packets dropped because the link was blocked or one end was unplugged.
    pub blocked: u32,
    /// The longest delay of any packet that was both sent and delivered within the window.
    pub max_delay: Duration,
}

/// The condition of a link: open with some faults, or blocked.
#[derive(Clone, Debug, PartialEq)]
pub enum LinkFaultCondition {
    /// The link carries packets, with these faults.
    Open(LinkFaults),
    /// The link is blocked.
    Blocked,
    /// The link is blocked because the named node, one of its ends, is unplugged.
    Unplugged(String),
}

/// A change of a link's condition.
#[derive(Clone, Debug, PartialEq)]
pub struct LinkFaultChange {
    /// The time of the change.
    pub at: Instant,
    /// The sending node.
    pub from: String,
    /// The receiving node.
    pub to: String,
    /// The new condition.
    pub condition: LinkFaultCondition,
}

/// The outcome of a packet that was dropped or delayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PacketOutcome {
    Lost,
    Blocked,
    /// Delivered after this many nanoseconds.
    Delayed(u64),
}

impl PacketOutcome {
    /// Returns `None` for a packet that is delivered without delay.
    pub(crate) fn from_verdict(verdict: &PacketVerdict) -> Option<Self> {
        match verdict {
            PacketVerdict::Blocked => Some(Self::Blocked),
            PacketVerdict::Dropped | PacketVerdict::TooLarge | PacketVerdict::Overflowed => Some(Self::Lost),
            PacketVerdict::Deliver { after, .. } => (!after.is_zero()).then(|| Self::Delayed(nanos(*after))),
        }
    }
}

type LinkKey = (NodeIndex, NodeIndex);

/// The recent packet outcomes and the conditions of a table's links.
#[derive(Debug, Default)]
pub(crate) struct PacketLog {
    packets: BTreeMap<LinkKey, RecentOutcomes>,
    conditions: BTreeMap<LinkKey, LinkFaultCondition>,
    changes: Vec<(u64, LinkKey, LinkFaultCondition)>,
}

/// The recent packet outcomes of one link, ordered by the time at which they were recorded.
#[derive(Debug, Default)]
struct RecentOutcomes {
    outcomes: VecDeque<(u64, PacketOutcome)>,
    /// The time of the newest evicted entry. The log may be incomplete up to this time.
    evicted_ns: Option<u64>,
}

impl PacketLog {
    pub(crate) fn record(
        &mut self,
        ends: LinkKey,
        now_ns: u64,
        outcomes: impl Iterator<Item = PacketOutcome>,
    ) {
        let RecentOutcomes { outcomes: recent, evicted_ns } = self.packets.entry(ends).or_default();
        recent.extend(outcomes.map(|outcome| (now_ns, outcome)));
        let is_old = |at_ns: u64| at_ns.saturating_add(RETENTION_NS) < now_ns;
        while let Some(&(at_ns, _)) = recent.front()
            && (recent.len() > PACKETS_MAX || is_old(at_ns))
        {
            recent.pop_front();
            *evicted_ns = Some(at_ns);
        }
    }

    /// Records the link's condition if it has changed. Links start without faults.
    pub(crate) fn record_condition(&mut self, ends: LinkKey, now_ns: u64, condition: LinkFaultCondition) {
        let known = self.conditions.get(&ends);
        let is_known = known.map_or_else(
            || condition == LinkFaultCondition::Open(LinkFaults::default()),
            |previous| *previous == condition,
        );
        if is_known {
            return;
        }
        if self.changes.len() < CHANGES_MAX {
            self.changes.push((now_ns, ends, condition.clone()));
        }
        self.conditions.insert(ends, condition);
    }

    pub(crate) fn take_changes(&mut self) -> Vec<(u64, LinkKey, LinkFaultCondition)> {
        std::mem::take(&mut self.changes)
    }

    /// Summarizes a link's packets within `during_ns`, including both bounds. Returns `None` if entries in
    /// that window may have been evicted.
    pub(crate) fn window_stats(&self, ends: LinkKey, during_ns: Range<u64>) -> Option<LinkWindowStats> {
        let mut stats = LinkWindowStats::default();
        let Some(RecentOutcomes { outcomes, evicted_ns }) = self.packets.get(&ends) else {
            return Some(stats);
        };
        if evicted_ns.is_some_and(|evicted_ns| during_ns.start <= evicted_ns) {
            return None;
        }
        let first = outcomes.partition_point(|&(at_ns, _)| at_ns < during_ns.start);
        for &(at_ns, outcome) in outcomes.range(first..).take_while(|(at_ns, _)| *at_ns <= during_ns.end) {
            match outcome {
                PacketOutcome::Lost => stats.lost += 1,
                PacketOutcome::Blocked => stats.blocked += 1,
                PacketOutcome::Delayed(delay_ns) if at_ns.saturating_add(delay_ns) <= during_ns.end => {
                    stats.max_delay = stats.max_delay.max(Duration::from_nanos(delay_ns));
                }
                PacketOutcome::Delayed(_) => {}
            }
        }
        Some(stats)
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::{FaultTable, Latency, NodeSelector};

    const LINK: NodeSelector = NodeSelector::All;

    #[tokio::test(start_paused = true)]
    async fn packet_outcomes_are_reported_by_link_and_time_window() {
        let table = FaultTable::new(1);
        let ms = Duration::from_millis;
        let (from, _) = table.attach("a");
        let to: std::net::SocketAddr = ([10, 0, 0, 2], 1).into();
        table.register(to, "b");
        let send = |packets: usize| drop(table.evaluate(from, to, vec![100; packets]));
        let start = Instant::now();
        send(1);
        assert_eq!(table.window_stats("a", "b", start..start), None, "nobody watches");
        table.enable_packet_log();
        assert_eq!(table.take_link_changes(), [], "perfect links are nothing new");

        let latency = Latency::Fixed(ms(50));
        table.set_links(&LINK, &NodeSelector::nodes(["b"]), LinkFaults { latency, ..LinkFaults::default() });
        send(3);
        tokio::time::advance(ms(60)).await;
        table.block(&NodeSelector::nodes(["a"]), &LINK);
        send(2);
        let stats = |from: &str, to: &str, until| table.window_stats(from, to, start..start + ms(until));
        let slow = LinkWindowStats { max_delay: ms(50), ..LinkWindowStats::default() };
        assert_eq!(stats("a", "b", 49), Some(LinkWindowStats::default()), "nothing has arrived yet");
        assert_eq!(stats("a", "b", 50), Some(slow));
        assert_eq!(stats("a", "b", 60), Some(LinkWindowStats { blocked: 2, ..slow }));
        assert_eq!(stats("b", "a", 60), Some(LinkWindowStats::default()));
        assert_eq!(stats("a", "c", 60), None, "there is no such node");

        let changes = table.take_link_changes();
        let reported: Vec<_> =
            changes.iter().map(|change| (change.at - start, &*change.from, &*change.to)).collect();
        assert_eq!(reported, [(ms(0), "a", "b"), (ms(60), "a", "b")]);
        assert_matches!(&changes[0].condition, LinkFaultCondition::Open(faults) if !faults.is_clean());
        assert_eq!(changes[1].condition, LinkFaultCondition::Blocked);
        table.unplug("b");
        let down = LinkFaultCondition::Unplugged("b".to_owned());
        assert_eq!(
            table.take_link_changes().iter().map(|it| &it.condition).collect::<Vec<_>>(),
            [&down, &down]
        );
    }

    #[test]
    fn windows_with_evicted_entries_return_none() {
        let mut log = PacketLog::default();
        let ends = (NodeIndex::default(), NodeIndex::default());
        let lost = |count| std::iter::repeat_n(PacketOutcome::Lost, count);
        log.record(ends, 10, lost(1));
        log.record(ends, 20, lost(PACKETS_MAX));
        assert_eq!(log.window_stats(ends, 10..30), None);
        assert_eq!(log.window_stats(ends, 11..30).map(|stats| stats.lost as usize), Some(PACKETS_MAX));
        log.record(ends, 21 + RETENTION_NS, lost(1));
        assert_eq!(log.window_stats(ends, 20..u64::MAX), None);
        assert_eq!(log.window_stats(ends, 21..u64::MAX).map(|it| it.lost), Some(1));
    }
}
