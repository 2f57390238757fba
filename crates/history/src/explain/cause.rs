//! Classifies why a replica had not received a write when it served a read: a node that was down, a link that
//! was cut, a fault within a node, packet loss, or ordinary message delay.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::ReplicaTimeline;
use super::text::{format_duration, format_link, format_time};
use crate::history::{
    History, LATE_THRESHOLD_NS, LOST_THRESHOLD_NS, LinkChange, NodeFaultKind, Operation, RecordedLinkState,
    ReplicaSpan, SpanPacketStats,
};

/// The reason why a replica lacked a write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StalenessCause {
    /// The category of the cause.
    pub kind: CauseKind,
    /// The replica that responded without the write; empty if unknown.
    pub replica: String,
    /// The link responsible, as sender and receiver.
    pub link: Option<(String, String)>,
    /// A one-sentence description.
    pub description: String,
    /// A sentence on when the replica eventually received the write; may be empty.
    pub arrival: String,
}

/// The categories of causes, most severe first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CauseKind {
    /// An earlier write had a higher timestamp, because the wall clocks of the two coordinators differed.
    ClockSkew,
    /// The replica was down when the write was sent, or the coordinator went down soon afterwards.
    Down,
    /// The link was cut.
    Blocked,
    /// The replica or the coordinator was paused.
    Paused,
    /// The replica's processor was slowed down.
    SlowNode,
    /// The replica's disk had a fault.
    DiskFault,
    /// Packets were lost while the write was in flight.
    Lost,
    /// The write was in flight for more than 10 ms, not counting the latency of a steady topology.
    Late,
    /// The coordinator did not send the write to the replica, although no fault is recorded.
    NotSent,
    /// The replica had stored the write earlier, but no longer had it.
    DataLost,
    /// There was no fault: the replica served the read before the write could arrive.
    InFlight,
    /// The history has no trace of the write.
    NotTraced,
}

impl StalenessCause {
    /// Determines why `replica` responded to `read` without `write`.
    pub(super) fn diagnose(
        history: &History,
        write: &Operation,
        read: &Operation,
        replica: &ReplicaTimeline,
    ) -> Self {
        let Some(from) = write.coordinator().filter(|_| !write.spans.is_empty()) else {
            return Self { replica: replica.name.clone(), ..Self::not_traced(write) };
        };
        let read_served_ns = replica
            .read
            .as_ref()
            .and_then(|replica_span| replica_span.served)
            .or(read.done)
            .unwrap_or(read.sent);
        let replica_span = replica.write.as_ref();
        let sent = replica_span.map_or(write.sent, |replica_span| replica_span.request_sent);
        let outbound = (from.to_owned(), replica.name.clone());
        let inbound = (replica.name.clone(), from.to_owned());
        let was_slow = replica_span.is_none_or(|replica_span| {
            replica_span.served.is_none_or(|served| served - replica_span.request_sent > LATE_THRESHOLD_NS)
        });
        let is_blocked =
            |link| link_state_at(history, link, sent).is_some_and(LinkChange::blocks_all_packets);
        // A connection also stalls when only the reverse direction is cut.
        let is_reverse_blocked = was_slow && !is_blocked(&outbound) && is_blocked(&inbound);
        let link = if is_reverse_blocked { inbound } else { outbound };
        let cut_since =
            replica_span.and_then(|replica_span| replica_span.request_packets).filter(|it| it.blocked > 0);
        let link_state = cut_since
            .and_then(|_| blocked_soon_after(history, &link, sent))
            .or_else(|| link_state_at(history, &link, sent));
        let (kind, mut description) = match (replica_span, link_state.map(|it| &it.state)) {
            (Some(ReplicaSpan { served: Some(served), .. }), _) if *served < read_served_ns => {
                (CauseKind::DataLost, describe_gone(*served, replica))
            }
            (_, Some(RecordedLinkState::Down(node))) => (CauseKind::Down, format!("{node} was down")),
            (_, Some(RecordedLinkState::Blocked)) if is_reverse_blocked => (
                CauseKind::Blocked,
                format!(
                    "the link {} was blocked, which stalled the connection from {from}",
                    format_link(&link)
                ),
            ),
            (_, Some(RecordedLinkState::Blocked)) => {
                (CauseKind::Blocked, format!("the link {} was blocked", format_link(&link)))
            }
            (None, _) => (CauseKind::NotSent, describe_not_sent(history, from, replica, sent)),
            (Some(replica_span), _) => {
                diagnose_in_flight(replica_span, &link, read_served_ns, is_steady(history, &link, sent))
            }
        };
        let arrival = describe_arrival(replica, write.id, read_served_ns);
        if let Some((kind, description)) =
            find_node_fault(history, from, replica, sent..=read_served_ns, kind)
        {
            return Self { kind, replica: replica.name.clone(), link: None, description, arrival };
        }
        let packets = replica_span.and_then(|span| span.request_packets);
        if kind == CauseKind::Lost && packets.is_none_or(|it| it.lost == 0) {
            // Without a lost packet, the replica may have rejected the write, as after a ring change.
            description.push_str(&describe_latest_step(history, sent));
        } else if let Some(change) = link_state.filter(|_| kind < CauseKind::NotSent) {
            description.push_str(&describe_fault(history, change));
        }
        let link = (kind < CauseKind::NotSent || kind == CauseKind::InFlight).then_some(link);
        Self { kind, replica: replica.name.clone(), link, description, arrival }
    }

    /// Returns the cause for a read that missed `write` and returned the earlier write `winner`, if `winner` has the
    /// higher wall clock timestamp.
    pub(super) fn clock_skew(history: &History, write: &Operation, winner: &Operation) -> Option<Self> {
        let [behind, ahead] = [write, winner].map(|it| it.coordinator().unwrap_or(&it.node));
        let skew =
            if behind == ahead { "had moved back".to_owned() } else { format!("was behind that of {ahead}") };
        (history.header.has_wall_clock_timestamps() && write.store_order? < winner.store_order?).then(|| {
            Self {
                kind: CauseKind::ClockSkew,
                replica: String::new(),
                link: None,
                description: format!(
                    "the clock of {behind} {skew}, so the write lost to the earlier {} {}",
                    winner.kind, winner.id
                ),
                arrival: String::new(),
            }
        })
    }

    /// Returns the cause for a write that was not traced.
    pub(super) fn not_traced(write: &Operation) -> Self {
        let kind = write.kind;
        let id = write.id;
        let description = format!("the history has no trace of the messages of {kind} {id}");
        Self {
            kind: CauseKind::NotTraced,
            replica: String::new(),
            link: None,
            description,
            arrival: String::new(),
        }
    }
}

/// Finds the fault within a node that kept a write of `coordinator` from `replica`. `period_ns` lasts from the write to
/// the read, and `apparent` is the cause that the link suggests.
fn find_node_fault(
    history: &History,
    coordinator: &str,
    replica: &ReplicaTimeline,
    period_ns: RangeInclusive<u64>,
    apparent: CauseKind,
) -> Option<(CauseKind, String)> {
    let (sent_ns, read_ns) = period_ns.into_inner();
    let packets = replica.write.as_ref().and_then(|span| span.request_packets).unwrap_or_default();
    let took_ns = replica.write.as_ref().and_then(|span| Some(span.served?.saturating_sub(sent_ns)));
    let has_waited = packets.lost == 0
        && took_ns.is_none_or(|took| {
            took.saturating_sub(packets.max_delay) > packets.max_delay.min(LATE_THRESHOLD_NS)
        });
    history.events.iter().rev().filter(|event| event.at <= read_ns).find_map(|event| {
        let fault =
            event.node_fault.as_ref().filter(|it| sent_ns <= event.at.saturating_add(it.duration_ns))?;
        let kind = match (fault.kind, apparent) {
            (_, CauseKind::Down | CauseKind::Blocked) => return None,
            (NodeFaultKind::Disk, CauseKind::DataLost) => CauseKind::DiskFault,
            (_, CauseKind::DataLost) => return None,
            (NodeFaultKind::Pause, _) => CauseKind::Paused,
            (NodeFaultKind::Slow, _) if has_waited => CauseKind::SlowNode,
            (NodeFaultKind::Disk, _) if has_waited => CauseKind::DiskFault,
            (NodeFaultKind::Slow | NodeFaultKind::Disk, _) => return None,
        };
        // A pause of the coordinator does not delay the packets that have already left.
        let stops_coordinator = kind == CauseKind::Paused && fault.node == coordinator && event.at <= sent_ns;
        (fault.node == replica.name || stops_coordinator).then(|| {
            let [began, sent] = [event.at, sent_ns].map(format_time);
            (kind, format!("{} (from {began}); the write was sent at {sent}", event.description))
        })
    })
}

impl LinkChange {
    fn blocks_all_packets(&self) -> bool {
        matches!(self.state, RecordedLinkState::Blocked | RecordedLinkState::Down(_))
    }
}

/// Returns the last change of a link at or before the given time.
fn link_state_at<'a>(
    history: &'a History,
    (from, to): &(String, String),
    at_ns: u64,
) -> Option<&'a LinkChange> {
    let changes = history.links.iter().take_while(|it| it.at <= at_ns);
    changes.filter(|change| change.from == *from && change.to == *to).last()
}

/// Returns true if a link was in the same condition at `at_ns` as before the scenario's first fault. The
/// latency of such a link belongs to the topology.
fn is_steady(history: &History, link: &(String, String), at_ns: u64) -> bool {
    let condition = |at_ns: Option<u64>| {
        let change = at_ns.and_then(|at_ns| link_state_at(history, link, at_ns));
        change.map_or(&RecordedLinkState::Perfect, |it| &it.state)
    };
    let first_fault = history.events.iter().find(|event| event.fault);
    first_fault.is_none_or(|fault| condition(fault.at.checked_sub(1)) == condition(Some(at_ns)))
}

/// Returns the first change that blocked a link within one second after the given time, which is how long a
/// message's packets are tracked.
fn blocked_soon_after<'a>(
    history: &'a History,
    (from, to): &(String, String),
    at_ns: u64,
) -> Option<&'a LinkChange> {
    let changes = history.links.iter().filter(|change| change.from == *from && change.to == *to);
    let mut soon = changes
        .skip_while(|change| change.at <= at_ns)
        .take_while(|change| change.at - at_ns <= LOST_THRESHOLD_NS);
    soon.find(|it| it.blocks_all_packets())
}

/// Classifies a message whose link was not blocked when it was sent.
fn diagnose_in_flight(
    replica_span: &ReplicaSpan,
    link: &(String, String),
    read_served_ns: u64,
    is_steady: bool,
) -> (CauseKind, String) {
    let link = format_link(link);
    let sent = format_time(replica_span.request_sent);
    let SpanPacketStats { lost, blocked, max_delay } = replica_span.request_packets.unwrap_or_default();
    let took = replica_span.served.map(|served| served - replica_span.request_sent);
    let lasting = took
        .map_or_else(|| "and never arrived".to_owned(), |took| format!("and took {}", format_duration(took)));
    if blocked > 0 {
        return (
            CauseKind::Blocked,
            format!("the link {link} became blocked; the write was sent at {sent} {lasting}"),
        );
    }
    if lost > 0 {
        let packets = if lost == 1 { "a packet".to_owned() } else { format!("{lost} packets") };
        return (
            CauseKind::Lost,
            format!("the link {link} lost {packets}; the write was sent at {sent} {lasting}"),
        );
    }
    let normal_delay = if is_steady { max_delay } else { 0 };
    match took {
        None => (CauseKind::Lost, format!("the write was sent on {link} at {sent} {lasting}")),
        Some(took) if took.saturating_sub(normal_delay) > LATE_THRESHOLD_NS => {
            let packets = if max_delay > 0 {
                format!(", with packet delays of up to {}", format_duration(max_delay))
            } else {
                String::new()
            };
            (
                CauseKind::Late,
                format!("the link {link} was slow; the write was sent at {sent} {lasting}{packets}"),
            )
        }
        Some(took) => {
            let early = format_duration((replica_span.request_sent + took).saturating_sub(read_served_ns));
            let text = format!(
                "the write was still in flight on {link}; it was sent at {sent} {lasting}, arriving \
                 {early} too late"
            );
            (CauseKind::InFlight, text)
        }
    }
}

/// A coordinator learns only after some time that a fault has ended, so the description names the latest step.
fn describe_not_sent(history: &History, from: &str, replica: &ReplicaTimeline, sent_ns: u64) -> String {
    format!(
        "{from} did not send the write to {}, which it did not consider a reachable replica of the key{}",
        replica.name,
        describe_latest_step(history, sent_ns)
    )
}

fn describe_latest_step(history: &History, time_ns: u64) -> String {
    let latest = history.events.iter().rfind(|event| event.at <= time_ns);
    latest
        .map(|event| format!(" (after the step at {}: {})", format_time(event.at), event.description))
        .unwrap_or_default()
}

fn describe_gone(served: u64, replica: &ReplicaTimeline) -> String {
    let name = &replica.name;
    let since = format_time(served);
    format!("{name} stored the write at {since}, but later lost its disk or handed the write off")
}

/// Describes when a link fault began, the scenario phase, and the kind of fault.
fn describe_fault(history: &History, change: &LinkChange) -> String {
    let phase = history.events.iter().take_while(|event| event.at <= change.at).last();
    // A scenario without labels has this one throughout.
    let phase = phase.filter(|event| event.phase != "start");
    let phase = phase.map(|event| format!(", in the phase \"{}\"", event.phase)).unwrap_or_default();
    let at = format_time(change.at);
    match &change.state {
        RecordedLinkState::Faulty(faults) => format!(" (since {at}{phase}: {faults})"),
        RecordedLinkState::Perfect => String::new(),
        RecordedLinkState::Blocked | RecordedLinkState::Down(_) => format!(" (since {at}{phase})"),
    }
}

/// Describes when the replica eventually received the write.
fn describe_arrival(replica: &ReplicaTimeline, write: u64, read_served_ns: u64) -> String {
    match replica.received {
        Some(delivery) if delivery.at < read_served_ns => String::new(),
        Some(delivery) => {
            let name = &replica.name;
            let late = format_duration(delivery.at.saturating_sub(read_served_ns));
            format!("{name} received the write {late} after serving the read, {}", delivery.describe(write))
        }
        None => format!("{} did not receive the write before the run ended", replica.name),
    }
}
