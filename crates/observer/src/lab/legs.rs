//! Follows the messages of operations inside the cluster: when each left, was served and was answered, and what befell the
//! packets of its link meanwhile. It hears of them from the members, which share its clock, and from the fault table, and
//! refuses to know what they say.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chinwag_fuzz_net::{self as net, FaultTable, LinkWindowStats};
use chinwag_node::membership::{KeySpace, Name, NodeId};
use chinwag_node::{MergeSource, RequestTracer, TraceEvent};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::course::nanos;
use crate::history::{
    self, LOST_THRESHOLD_NS, LinkChange, Operation, RecordedLinkState, RepairEvent, RepairMechanism,
    ReplicaSpan, SpanPacketStats,
};

/// Of messages that take no longer, and of packets that do not, nothing is told: their times say enough.
const LATE: Duration = Duration::from_nanos(history::LATE_THRESHOLD_NS);

/// Everything seen so far.
#[derive(Debug, Default)]
pub(super) struct Legs(Mutex<Noted>);

#[derive(Debug, Default)]
struct Noted {
    by_operation: BTreeMap<u64, Vec<Seen>>,
    taken: Vec<Taken>,
}

/// What is seen, in the words of a history whose time zero is known.
#[derive(Debug)]
pub(super) struct Followed {
    pub(super) legs: Arc<Legs>,
    pub(super) zero: Instant,
    pub(super) names: BTreeMap<NodeId, Name>,
    /// How clients spell the keys.
    pub(super) key_space: KeySpace,
    /// Knows what became of packets.
    pub(super) table: FaultTable,
}

/// One replica's part in one operation.
#[derive(Debug, Clone, Copy)]
struct Seen {
    replica: NodeId,
    asked: Option<Instant>,
    served: Option<Instant>,
    heard: Option<Instant>,
}

/// Versions that a replica took in, and no leg tells of it.
#[derive(Debug)]
struct Taken {
    at: Instant,
    replica: NodeId,
    key: Vec<u8>,
    versions: Vec<(u64, u64)>,
    by: RepairMechanism,
}

impl Followed {
    /// Gives an operation its legs, once.
    pub(super) fn tell(&self, operation: &mut Operation) {
        let legs = self.legs.0.lock().by_operation.remove(&operation.id).unwrap_or_default();
        let leg = |it: Seen| {
            Some(ReplicaSpan {
                replica: self.names.get(&it.replica)?.to_string(),
                asked: self.nanos(it.asked?),
                served: it.served.map(|at| self.nanos(at)),
                heard: it.heard.map(|at| self.nanos(at)),
                ..ReplicaSpan::default()
            })
        };
        operation.legs = legs.into_iter().filter_map(leg).collect();
        let Some(coordinator) = operation.coordinator().map(str::to_owned) else { return };
        for leg in operation.legs.iter_mut().filter(|leg| leg.replica != coordinator) {
            leg.there = self.packets(&coordinator, &leg.replica, leg.asked, leg.served);
            leg.back = leg.served.and_then(|at| self.packets(&leg.replica, &coordinator, at, leg.heard));
        }
    }

    /// What came into force on links since the last call.
    pub(super) fn link_changes(&self) -> Vec<LinkChange> {
        let change = |net::LinkFaultChange { at, from, to, condition }| {
            let now = match condition {
                net::LinkFaultCondition::Open(faults) if faults.is_clean() => RecordedLinkState::Perfect,
                net::LinkFaultCondition::Open(faults) => RecordedLinkState::Faulty(faults.to_string()),
                net::LinkFaultCondition::Blocked => RecordedLinkState::Cut,
                net::LinkFaultCondition::Unplugged(member) => RecordedLinkState::Down(member),
            };
            LinkChange { at: self.nanos(at), from, to, now }
        };
        self.table.take_link_changes().into_iter().map(change).collect()
    }

    /// What replicas were given since the last call, beside the operations' own messages.
    pub(super) fn repairs(&self) -> Vec<RepairEvent> {
        let taken = std::mem::take(&mut self.legs.0.lock().taken);
        let repair = |Taken { at, replica, key, versions, by }| {
            let versions = versions.into_iter().map(Into::into).collect();
            Some(RepairEvent {
                at: self.nanos(at),
                replica: self.names.get(&replica)?.to_string(),
                key: self.key_space.display(&key),
                by,
                versions,
            })
        };
        taken.into_iter().filter_map(repair).collect()
    }

    /// What befell the packets of a link while a message was under way, if that is worth a word.
    fn packets(&self, from: &str, to: &str, sent: u64, arrived: Option<u64>) -> Option<SpanPacketStats> {
        let at = |nanos| self.zero + Duration::from_nanos(nanos);
        let during = at(sent)..arrived.map_or_else(|| at(sent) + Duration::from_nanos(LOST_THRESHOLD_NS), at);
        if during.end - during.start <= LATE {
            return None;
        }
        let LinkWindowStats { lost, blocked: cut, max_delay: slowest } =
            self.table.window_stats(from, to, during)?;
        let slowest = if slowest <= LATE { 0 } else { nanos(slowest) };
        let packets = SpanPacketStats { lost: lost.into(), cut: cut.into(), slowest };
        (packets != SpanPacketStats::default()).then_some(packets)
    }

    fn nanos(&self, at: Instant) -> u64 {
        nanos(at.saturating_duration_since(self.zero))
    }
}

impl RequestTracer for Legs {
    fn on_message(&self, trace: u64, replica: NodeId, moment: TraceEvent) {
        let now = Instant::now();
        let mut noted = self.0.lock();
        let legs = noted.by_operation.entry(trace).or_default();
        let at = legs.iter().position(|it| it.replica == replica).unwrap_or_else(|| {
            legs.push(Seen { replica, asked: None, served: None, heard: None });
            legs.len() - 1
        });
        let leg = &mut legs[at];
        match moment {
            TraceEvent::RequestSent => leg.asked = leg.asked.or(Some(now)),
            TraceEvent::Served => leg.served = leg.served.or(Some(now)),
            TraceEvent::ResponseReceived if leg.heard.is_some() => {}
            TraceEvent::ResponseReceived => {
                leg.heard = Some(now);
                // Those that were heard first stand first, in the order in which they were.
                let heard = legs[..at].iter().take_while(|it| it.heard.is_some()).count();
                legs[heard..=at].rotate_right(1);
            }
        }
    }

    fn on_merge(&self, replica: NodeId, key: &[u8], versions: Vec<(u64, u64)>, source: MergeSource) {
        let at = Instant::now();
        let mut noted = self.0.lock();
        let by = match source {
            MergeSource::Request(trace) => {
                // What a write brings first is what its leg tells of.
                let legs = noted.by_operation.get(&trace);
                let leg = legs.and_then(|legs| legs.iter().find(|it| it.replica == replica));
                if leg.is_some_and(|leg| leg.served.is_none()) {
                    return;
                }
                RepairMechanism::Operation(trace)
            }
            MergeSource::Hint => RepairMechanism::Hint,
            MergeSource::Exchange => RepairMechanism::Exchange,
        };
        noted.taken.push(Taken { at, replica, key: key.to_vec(), versions, by });
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::history::{ConsistencyLevel, OperationKind};

    #[tokio::test(start_paused = true)]
    async fn legs_are_told_in_the_order_heard_and_what_was_lost_is_absent() {
        let names = ["a", "b", "c", "d"].map(|name| Name::new(name).unwrap());
        let [a, b, c, d] = [0, 1, 2, 3].map(|at: usize| names[at].id());
        let (start, legs) = (Instant::now(), Legs::default());
        let told = [
            (a, TraceEvent::RequestSent),
            (b, TraceEvent::RequestSent),
            (c, TraceEvent::RequestSent),
            (d, TraceEvent::RequestSent),
            (c, TraceEvent::Served),
            (d, TraceEvent::Served),
            (b, TraceEvent::Served),
            (d, TraceEvent::ResponseReceived),
            (b, TraceEvent::ResponseReceived),
        ];
        for (replica, moment) in told {
            legs.on_message(7, replica, moment);
            tokio::time::advance(Duration::from_nanos(10)).await;
        }
        let mut operations =
            [6, 7].map(|id| Operation::new(id, 0, "a", OperationKind::Get, ConsistencyLevel::One, "k"));
        let names = names.into_iter().map(|name| (name.id(), name)).collect();
        let table = FaultTable::new(1);
        let followed =
            Followed { legs: Arc::new(legs), zero: start, names, key_space: KeySpace::Bytes, table };
        operations.iter_mut().for_each(|it| followed.tell(it));
        let leg = |replica: &str, asked, served, heard| ReplicaSpan {
            replica: replica.into(),
            asked,
            served,
            heard,
            ..ReplicaSpan::default()
        };
        let expected = [
            leg("d", 30, Some(50), Some(70)),
            leg("b", 10, Some(60), Some(80)),
            leg("a", 0, None, None),
            leg("c", 20, Some(40), None),
        ];
        assert_eq!(operations[0].legs, []);
        assert_eq!(operations[1].legs, expected);
        followed.tell(&mut operations[1]);
        assert_eq!(operations[1].legs, [], "they are handed over once");
    }

    #[tokio::test(start_paused = true)]
    async fn a_repair_names_its_key_as_operations_do() {
        let name = Name::new("a").unwrap();
        let (legs, replica) = (Legs::default(), name.id());
        legs.on_merge(replica, b"U", vec![(7, 1)], MergeSource::Hint);
        let names = [(replica, name)].into_iter().collect();
        let (zero, key_space, table) = (Instant::now(), KeySpace::Integers, FaultTable::new(1));
        let followed = Followed { legs: Arc::new(legs), zero, names, key_space, table };
        let keys: Vec<String> = followed.repairs().into_iter().map(|it| it.key).collect();
        assert_eq!(keys, ["85"]);
    }
}
