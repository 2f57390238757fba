//! Owns what became of packets lately, and what was in force on their links, for whoever asks why a message was late.
//! Refuses to judge, and to remember packets for long.

use crate::faults::LinkFaults;
use crate::link::{Verdict, nanos};
use crate::table::NodeId;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;
use tokio::time::Instant;

/// Packets are remembered for so long, in nanoseconds.
const REMEMBERED_NS: u64 = 15_000_000_000;

/// Of one link at most so many packets are remembered, which takes 384 KiB.
const PACKETS_MAX: usize = 1 << 14;

/// So many changes of links wait to be fetched; what comes then is forgotten.
const CHANGES_MAX: usize = 1 << 16;

/// What became of the packets of one link in some stretch of time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Passage {
    /// Lost by chance, to a full buffer, or because they were too large.
    pub lost: u32,
    /// Lost because the link was cut or one of its ends unplugged.
    pub cut: u32,
    /// How long the slowest one was under way, of those that were sent and arrived in that time.
    pub slowest: Duration,
}

/// What is in force on a link.
#[derive(Clone, Debug, PartialEq)]
pub enum Condition {
    /// It carries packets, with these faults.
    Open(LinkFaults),
    /// It carries nothing.
    Cut,
    /// It carries nothing, as this end of it is unplugged.
    Unplugged(String),
}

/// Something came into force on a link.
#[derive(Clone, Debug, PartialEq)]
pub struct LinkChange {
    /// When.
    pub at: Instant,
    /// The node that sends.
    pub from: String,
    /// The node it sends to.
    pub to: String,
    /// What.
    pub condition: Condition,
}

/// What befell one packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Lost,
    Cut,
    /// Delivered so many nanoseconds after it was sent.
    Late(u64),
}

impl Fate {
    /// `None` if nothing did.
    pub(crate) fn of(verdict: &Verdict) -> Option<Self> {
        match verdict {
            Verdict::Blocked => Some(Self::Cut),
            Verdict::Dropped | Verdict::TooLarge | Verdict::Overflowed => Some(Self::Lost),
            Verdict::Deliver { after, .. } => (!after.is_zero()).then(|| Self::Late(nanos(*after))),
        }
    }
}

type Ends = (NodeId, NodeId);

/// What is remembered of a table's links.
#[derive(Debug, Default)]
pub(crate) struct Watch {
    packets: BTreeMap<Ends, Recent>,
    conditions: BTreeMap<Ends, Condition>,
    changes: Vec<(u64, Ends, Condition)>,
}

/// The packets of one link, by when something befell them.
#[derive(Debug, Default)]
struct Recent {
    fates: VecDeque<(u64, Fate)>,
    /// Up to here something may be forgotten.
    forgotten_ns: Option<u64>,
}

impl Watch {
    pub(crate) fn note(&mut self, ends: Ends, now_ns: u64, fates: impl Iterator<Item = Fate>) {
        let Recent { fates: recent, forgotten_ns } = self.packets.entry(ends).or_default();
        recent.extend(fates.map(|fate| (now_ns, fate)));
        let is_old = |at_ns: u64| at_ns.saturating_add(REMEMBERED_NS) < now_ns;
        while let Some(&(at_ns, _)) = recent.front()
            && (recent.len() > PACKETS_MAX || is_old(at_ns))
        {
            recent.pop_front();
            *forgotten_ns = Some(at_ns);
        }
    }

    /// Notes what is in force, if that is new. Links begin without faults.
    pub(crate) fn note_condition(&mut self, ends: Ends, now_ns: u64, condition: Condition) {
        let known = self.conditions.get(&ends);
        let is_known =
            known.map_or_else(|| condition == Condition::Open(LinkFaults::default()), |it| *it == condition);
        if is_known {
            return;
        }
        if self.changes.len() < CHANGES_MAX {
            self.changes.push((now_ns, ends, condition.clone()));
        }
        self.conditions.insert(ends, condition);
    }

    pub(crate) fn take_changes(&mut self) -> Vec<(u64, Ends, Condition)> {
        std::mem::take(&mut self.changes)
    }

    /// What befell the packets of a link from one time to another, both included; `None` if some of it is forgotten.
    pub(crate) fn passage(&self, ends: Ends, during_ns: Range<u64>) -> Option<Passage> {
        let mut passage = Passage::default();
        let Some(Recent { fates, forgotten_ns }) = self.packets.get(&ends) else { return Some(passage) };
        if forgotten_ns.is_some_and(|forgotten_ns| during_ns.start <= forgotten_ns) {
            return None;
        }
        let first = fates.partition_point(|&(at_ns, _)| at_ns < during_ns.start);
        for &(at_ns, fate) in fates.range(first..).take_while(|(at_ns, _)| *at_ns <= during_ns.end) {
            match fate {
                Fate::Lost => passage.lost += 1,
                Fate::Cut => passage.cut += 1,
                Fate::Late(took_ns) if at_ns.saturating_add(took_ns) <= during_ns.end => {
                    passage.slowest = passage.slowest.max(Duration::from_nanos(took_ns));
                }
                Fate::Late(_) => {}
            }
        }
        Some(passage)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{FaultTable, Latency, Selector};

    const LINK: Selector = Selector::All;

    #[tokio::test(start_paused = true)]
    async fn what_befell_packets_is_told_by_link_and_time() {
        let table = FaultTable::new(1);
        let ms = Duration::from_millis;
        let (from, _) = table.attach("a");
        let to: std::net::SocketAddr = ([10, 0, 0, 2], 1).into();
        table.register(to, "b");
        let send = |packets: usize| drop(table.judge(from, to, vec![100; packets]));
        let start = Instant::now();
        send(1);
        assert_eq!(table.passage("a", "b", start..start), None, "nobody watches");
        table.watch();
        assert_eq!(table.link_changes(), [], "perfect links are nothing new");

        let latency = Latency::Fixed(ms(50));
        table.set_links(&LINK, &Selector::nodes(["b"]), LinkFaults { latency, ..LinkFaults::default() });
        send(3);
        tokio::time::advance(ms(60)).await;
        table.block(&Selector::nodes(["a"]), &LINK);
        send(2);
        let passage = |from: &str, to: &str, until| table.passage(from, to, start..start + ms(until));
        let slow = Passage { slowest: ms(50), ..Passage::default() };
        assert_eq!(passage("a", "b", 49), Some(Passage::default()), "nothing has arrived yet");
        assert_eq!(passage("a", "b", 50), Some(slow));
        assert_eq!(passage("a", "b", 60), Some(Passage { cut: 2, ..slow }));
        assert_eq!(passage("b", "a", 60), Some(Passage::default()));
        assert_eq!(passage("a", "c", 60), None, "there is no such node");

        let changes = table.link_changes();
        let told: Vec<_> = changes.iter().map(|it| (it.at - start, &*it.from, &*it.to)).collect();
        assert_eq!(told, [(ms(0), "a", "b"), (ms(60), "a", "b")]);
        assert!(matches!(&changes[0].condition, Condition::Open(faults) if !faults.is_clean()));
        assert_eq!(changes[1].condition, Condition::Cut);
        table.unplug("b");
        let down = Condition::Unplugged("b".to_owned());
        assert_eq!(table.link_changes().iter().map(|it| &it.condition).collect::<Vec<_>>(), [&down, &down]);
    }

    #[test]
    fn a_busy_link_forgets_its_first_packets_and_says_so() {
        let mut watch = Watch::default();
        let ends = (NodeId::default(), NodeId::default());
        let lost = |count| std::iter::repeat_n(Fate::Lost, count);
        watch.note(ends, 10, lost(1));
        watch.note(ends, 20, lost(PACKETS_MAX));
        assert_eq!(watch.passage(ends, 10..30), None);
        assert_eq!(watch.passage(ends, 11..30).map(|it| it.lost as usize), Some(PACKETS_MAX));
        watch.note(ends, 21 + REMEMBERED_NS, lost(1));
        assert_eq!(watch.passage(ends, 20..u64::MAX), None);
        assert_eq!(watch.passage(ends, 21..u64::MAX).map(|it| it.lost), Some(1));
    }
}
