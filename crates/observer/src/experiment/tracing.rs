//! Request tracing: records when each coordinator-to-replica request was sent, served and answered, and what
//! happened to the packets on its link in the meantime. The events come from the nodes, which share this
//! process's clock, and from the fault table. The tracer does not see the contents of requests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chinwag_fuzz_net::{self as net, FaultTable, LinkWindowStats};
use chinwag_history::history::{
    self, LOST_THRESHOLD_NS, LinkChange, Operation, RecordedLinkState, RepairEvent, RepairMechanism,
    ReplicaSpan, SpanPacketStats,
};
use chinwag_node::membership::{KeySpace, Name, NodeId};
use chinwag_node::{MergeSource, RequestTracer, TraceEvent};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::time::nanos;

/// Packet statistics are attached only to messages slower than this, and only packet delays above this are
/// reported.
const LATE_THRESHOLD: Duration = Duration::from_nanos(history::LATE_THRESHOLD_NS);

/// Collects the trace events that the nodes report.
#[derive(Debug, Default)]
pub struct TraceCollector(Mutex<CollectedTraces>);

#[derive(Debug, Default)]
struct CollectedTraces {
    by_operation: BTreeMap<u64, Vec<RawSpan>>,
    merges: Vec<MergeEvent>,
}

/// Converts collected trace events to history records, with node names and times relative to the history's
/// time zero.
#[derive(Debug)]
pub struct TraceResolver {
    pub(super) collector: Arc<TraceCollector>,
    pub(super) zero: Instant,
    pub(super) names: BTreeMap<NodeId, Name>,
    /// Converts keys to the text form that clients use.
    pub(super) key_space: KeySpace,
    /// Provides the packet log.
    pub(super) table: FaultTable,
}

/// The timestamps of one operation's request to one replica.
#[derive(Debug, Clone, Copy)]
struct RawSpan {
    replica: NodeId,
    sent_at: Option<Instant>,
    served_at: Option<Instant>,
    answered_at: Option<Instant>,
}

/// Versions that a replica merged other than through the first delivery of a traced request.
#[derive(Debug)]
struct MergeEvent {
    at: Instant,
    replica: NodeId,
    key: Vec<u8>,
    versions: Vec<(u64, u64)>,
    by: RepairMechanism,
}

impl TraceResolver {
    /// Moves an operation's collected spans into `operation`. A second call finds none.
    pub fn attach_spans(&self, operation: &mut Operation) {
        let spans = self.collector.0.lock().by_operation.remove(&operation.id).unwrap_or_default();
        let span = |raw: RawSpan| {
            Some(ReplicaSpan {
                replica: self.names.get(&raw.replica)?.to_string(),
                request_sent: self.nanos(raw.sent_at?),
                served: raw.served_at.map(|at| self.nanos(at)),
                response_received: raw.answered_at.map(|at| self.nanos(at)),
                ..ReplicaSpan::default()
            })
        };
        operation.spans = spans.into_iter().filter_map(span).collect();
        let Some(coordinator) = operation.coordinator().map(str::to_owned) else { return };
        for span in operation.spans.iter_mut().filter(|span| span.replica != coordinator) {
            span.request_packets =
                self.packet_stats(&coordinator, &span.replica, span.request_sent, span.served);
            span.response_packets = span
                .served
                .and_then(|at| self.packet_stats(&span.replica, &coordinator, at, span.response_received));
        }
    }

    /// Discards the spans that were collected for an operation so far.
    pub(super) fn discard_spans(&self, operation: u64) {
        self.collector.0.lock().by_operation.remove(&operation);
    }

    /// Returns the changes of link conditions since the last call.
    pub(super) fn link_changes(&self) -> Vec<LinkChange> {
        let change = |net::LinkFaultChange { at, from, to, condition }| {
            let state = match condition {
                net::LinkFaultCondition::Open(faults) if faults.is_clean() => RecordedLinkState::Perfect,
                net::LinkFaultCondition::Open(faults) => RecordedLinkState::Faulty(faults.to_string()),
                net::LinkFaultCondition::Blocked => RecordedLinkState::Blocked,
                net::LinkFaultCondition::Unplugged(member) => RecordedLinkState::Down(member),
            };
            LinkChange { at: self.nanos(at), from, to, state }
        };
        self.table.take_link_changes().into_iter().map(change).collect()
    }

    /// Returns the repairs since the last call: versions that replicas received other than through an
    /// operation's own request.
    pub(super) fn repairs(&self) -> Vec<RepairEvent> {
        let merges = std::mem::take(&mut self.collector.0.lock().merges);
        let repair = |MergeEvent { at, replica, key, versions, by }| {
            let versions = versions.into_iter().map(Into::into).collect();
            Some(RepairEvent {
                at: self.nanos(at),
                replica: self.names.get(&replica)?.to_string(),
                key: self.key_space.display(&key),
                by,
                versions,
            })
        };
        merges.into_iter().filter_map(repair).collect()
    }

    /// Returns the packet losses and delays on a link while a message was in flight, if the message was slow
    /// and there were any.
    fn packet_stats(&self, from: &str, to: &str, sent: u64, arrived: Option<u64>) -> Option<SpanPacketStats> {
        let at = |nanos| self.zero + Duration::from_nanos(nanos);
        let window = at(sent)..arrived.map_or_else(|| at(sent) + Duration::from_nanos(LOST_THRESHOLD_NS), at);
        if window.end - window.start <= LATE_THRESHOLD {
            return None;
        }
        let LinkWindowStats { lost, blocked: cut, max_delay } = self.table.window_stats(from, to, window)?;
        let max_delay = if max_delay <= LATE_THRESHOLD { 0 } else { nanos(max_delay) };
        let packets = SpanPacketStats { lost: lost.into(), blocked: cut.into(), max_delay };
        (packets != SpanPacketStats::default()).then_some(packets)
    }

    fn nanos(&self, at: Instant) -> u64 {
        nanos(at.saturating_duration_since(self.zero))
    }
}

impl RequestTracer for TraceCollector {
    fn on_message(&self, trace: u64, replica: NodeId, event: TraceEvent) {
        let now = Instant::now();
        let mut collected = self.0.lock();
        let spans = collected.by_operation.entry(trace).or_default();
        let index = spans.iter().position(|span| span.replica == replica).unwrap_or_else(|| {
            spans.push(RawSpan { replica, sent_at: None, served_at: None, answered_at: None });
            spans.len() - 1
        });
        let span = &mut spans[index];
        match event {
            TraceEvent::RequestSent => span.sent_at = span.sent_at.or(Some(now)),
            TraceEvent::Served => span.served_at = span.served_at.or(Some(now)),
            TraceEvent::ResponseReceived if span.answered_at.is_some() => {}
            TraceEvent::ResponseReceived => {
                span.answered_at = Some(now);
                // Keep the answered spans first, in the order of their responses.
                let answered = spans[..index].iter().take_while(|it| it.answered_at.is_some()).count();
                spans[answered..=index].rotate_right(1);
            }
        }
    }

    fn on_merge(&self, replica: NodeId, key: &[u8], versions: Vec<(u64, u64)>, source: MergeSource) {
        let at = Instant::now();
        let mut collected = self.0.lock();
        let by = match source {
            MergeSource::Request(trace) => {
                // The first delivery of a write is already described by its span.
                let spans = collected.by_operation.get(&trace);
                let span = spans.and_then(|spans| spans.iter().find(|span| span.replica == replica));
                if span.is_some_and(|span| span.served_at.is_none()) {
                    return;
                }
                RepairMechanism::Operation(trace)
            }
            MergeSource::Hint => RepairMechanism::Hint,
            MergeSource::Exchange => RepairMechanism::Exchange,
        };
        collected.merges.push(MergeEvent { at, replica, key: key.to_vec(), versions, by });
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use chinwag_history::history::{ConsistencyLevel, OperationKind};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn spans_are_ordered_by_response_and_omit_lost_messages() {
        let names = ["a", "b", "c", "d"].map(|name| Name::new(name).unwrap());
        let [a, b, c, d] = [0, 1, 2, 3].map(|at: usize| names[at].id());
        let start = Instant::now();
        let collector = TraceCollector::default();
        let events = [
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
        for (replica, event) in events {
            collector.on_message(7, replica, event);
            tokio::time::advance(Duration::from_nanos(10)).await;
        }
        let mut operations =
            [6, 7].map(|id| Operation::new(id, 0, "a", OperationKind::Get, ConsistencyLevel::One, "k"));
        let names = names.into_iter().map(|name| (name.id(), name)).collect();
        let table = FaultTable::new(1);
        let resolver = TraceResolver {
            collector: Arc::new(collector),
            zero: start,
            names,
            key_space: KeySpace::Bytes,
            table,
        };
        operations.iter_mut().for_each(|operation| resolver.attach_spans(operation));
        let span = |replica: &str, request_sent, served, response_received| ReplicaSpan {
            replica: replica.into(),
            request_sent,
            served,
            response_received,
            ..ReplicaSpan::default()
        };
        let expected = [
            span("d", 30, Some(50), Some(70)),
            span("b", 10, Some(60), Some(80)),
            span("a", 0, None, None),
            span("c", 20, Some(40), None),
        ];
        assert_eq!(operations[0].spans, []);
        assert_eq!(operations[1].spans, expected);
        resolver.attach_spans(&mut operations[1]);
        assert_eq!(operations[1].spans, [], "they are handed over once");
    }

    #[tokio::test(start_paused = true)]
    async fn repair_formats_its_key_like_operations() {
        let name = Name::new("a").unwrap();
        let collector = TraceCollector::default();
        let replica = name.id();
        collector.on_merge(replica, b"U", vec![(7, 1)], MergeSource::Hint);
        let names = [(replica, name)].into_iter().collect();
        let zero = Instant::now();
        let key_space = KeySpace::Integers;
        let table = FaultTable::new(1);
        let resolver = TraceResolver { collector: Arc::new(collector), zero, names, key_space, table };
        let keys: Vec<String> = resolver.repairs().into_iter().map(|it| it.key).collect();
        assert_eq!(keys, ["85"]);
    }
}
