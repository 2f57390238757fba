//! What kept a write from a replica until it had answered a read: the state of the link, the packets on it, or nothing but
//! the time a message takes.

use super::ReplicaTimeline;
use super::text::{format_duration, format_link, format_time};
use crate::history::{
    History, LATE_THRESHOLD_NS, LOST_THRESHOLD_NS, LinkChange, Operation, RecordedLinkState, ReplicaSpan,
    SpanPacketStats,
};
use serde::{Deserialize, Serialize};

/// What kept a write from a replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StalenessCause {
    /// In a word.
    pub why: CauseKind,
    /// The replica that answered without the write; empty if that is not known.
    pub replica: String,
    /// The link that failed the write: from whom, to whom.
    pub link: Option<(String, String)>,
    /// In a sentence, in which the write is "it".
    pub text: String,
    /// When the replica had the write in the end, in another.
    pub arrival: String,
}

/// The kinds of causes, the gravest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CauseKind {
    /// The replica was down when the write was sent, or its coordinator was soon after.
    Down,
    /// The link was cut.
    Cut,
    /// Packets were lost while the write was under way.
    Lost,
    /// The write was under way for more than 10 ms.
    Late,
    /// The write was not sent to it, though nothing is known to have been in the way.
    NotSent,
    /// It had had the write, and no longer.
    Gone,
    /// Nothing was wrong: it answered before the write could reach it.
    OnItsWay,
    /// The history does not tell.
    NotFollowed,
}

impl StalenessCause {
    /// Why `replica` answered `read` without `write`.
    pub(super) fn diagnose(
        history: &History,
        write: &Operation,
        read: &Operation,
        replica: &ReplicaTimeline,
    ) -> Self {
        let Some(from) = write.coordinator().filter(|_| !write.legs.is_empty()) else {
            return Self { replica: replica.name.clone(), ..Self::not_traced(write) };
        };
        let read_served_ns = replica
            .read
            .as_ref()
            .and_then(|replica_span| replica_span.served)
            .or(read.done)
            .unwrap_or(read.sent);
        let replica_span = replica.write.as_ref();
        let sent = replica_span.map_or(write.sent, |replica_span| replica_span.asked);
        let outbound = (from.to_owned(), replica.name.clone());
        let inbound = (replica.name.clone(), from.to_owned());
        let was_slow = replica_span.is_none_or(|replica_span| {
            replica_span.served.is_none_or(|served| served - replica_span.asked > LATE_THRESHOLD_NS)
        });
        let is_blocked =
            |link| link_state_at(history, link, sent).is_some_and(LinkChange::blocks_all_packets);
        // A connection does not hold without answers.
        let is_reverse_blocked = was_slow && !is_blocked(&outbound) && is_blocked(&inbound);
        let link = if is_reverse_blocked { inbound } else { outbound };
        let cut_since = replica_span.and_then(|replica_span| replica_span.there).filter(|it| it.cut > 0);
        let link_state = cut_since
            .and_then(|_| blocked_soon_after(history, &link, sent))
            .or_else(|| link_state_at(history, &link, sent));
        let (why, mut text) = match (replica_span, link_state.map(|it| &it.now)) {
            (Some(ReplicaSpan { served: Some(served), .. }), _) if *served < read_served_ns => {
                (CauseKind::Gone, describe_gone(*served, replica))
            }
            (_, Some(RecordedLinkState::Down(node))) => (CauseKind::Down, format!("{node} was down")),
            (_, Some(RecordedLinkState::Cut)) if is_reverse_blocked => (
                CauseKind::Cut,
                format!(
                    "the link {} was cut, and without answers {from} could send nothing",
                    format_link(&link)
                ),
            ),
            (_, Some(RecordedLinkState::Cut)) => {
                (CauseKind::Cut, format!("the link {} was cut", format_link(&link)))
            }
            (None, _) => (CauseKind::NotSent, describe_not_sent(from, replica)),
            (Some(replica_span), _) => diagnose_in_flight(replica_span, &link, read_served_ns),
        };
        if let Some(change) = link_state.filter(|_| why < CauseKind::NotSent) {
            text.push_str(&describe_fault(history, change));
        }
        let link = (why < CauseKind::NotSent || why == CauseKind::OnItsWay).then_some(link);
        Self {
            why,
            replica: replica.name.clone(),
            link,
            text,
            arrival: describe_arrival(replica, write.id, read_served_ns),
        }
    }

    /// Nothing is known of the way of the write.
    pub(super) fn not_traced(write: &Operation) -> Self {
        let (kind, id) = (write.kind, write.id);
        let text = format!("this history does not tell how {kind} {id} went from replica to replica");
        Self { why: CauseKind::NotFollowed, replica: String::new(), link: None, text, arrival: String::new() }
    }
}

impl LinkChange {
    fn blocks_all_packets(&self) -> bool {
        matches!(self.now, RecordedLinkState::Cut | RecordedLinkState::Down(_))
    }
}

/// What was in force on a link.
fn link_state_at<'a>(
    history: &'a History,
    (from, to): &(String, String),
    at_ns: u64,
) -> Option<&'a LinkChange> {
    let changes = history.links.iter().take_while(|it| it.at <= at_ns);
    changes.filter(|change| change.from == *from && change.to == *to).last()
}

/// What stopped a link that carried packets at this time, if that was within the second for which they are watched.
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

/// A message that no cut stopped when it was sent.
fn diagnose_in_flight(
    replica_span: &ReplicaSpan,
    link: &(String, String),
    read_served_ns: u64,
) -> (CauseKind, String) {
    let (link, sent) = (format_link(link), format_time(replica_span.asked));
    let SpanPacketStats { lost, cut, slowest } = replica_span.there.unwrap_or_default();
    let took = replica_span.served.map(|served| served - replica_span.asked);
    let lasting = took.map_or_else(
        || "and never arrived".to_owned(),
        |took| format!("and {} under way", format_duration(took)),
    );
    if cut > 0 {
        return (
            CauseKind::Cut,
            format!("the link {link} was cut while it was on its way, sent at {sent} {lasting}"),
        );
    }
    if lost > 0 {
        let packets = if lost == 1 { "a packet".to_owned() } else { format!("{lost} packets") };
        return (
            CauseKind::Lost,
            format!("the link {link} lost {packets} while it was on its way, sent at {sent} {lasting}"),
        );
    }
    match took {
        None => (CauseKind::Lost, format!("it was sent on {link} at {sent} {lasting}")),
        Some(took) if took > LATE_THRESHOLD_NS => {
            let packets = if slowest > 0 {
                format!(", packets taking up to {}", format_duration(slowest))
            } else {
                String::new()
            };
            (CauseKind::Late, format!("{link} was slow: it was sent at {sent} {lasting}{packets}"))
        }
        Some(took) => {
            let early = format_duration((replica_span.asked + took).saturating_sub(read_served_ns));
            let text = format!(
                "nothing was wrong: it was sent on {link} at {sent} {lasting}, and came {early} too late"
            );
            (CauseKind::OnItsWay, text)
        }
    }
}

fn describe_not_sent(from: &str, replica: &ReplicaTimeline) -> String {
    format!("{from} did not send it to {}, which it took for down or for no owner of the key", replica.name)
}

fn describe_gone(served: u64, replica: &ReplicaTimeline) -> String {
    let (name, since) = (&replica.name, format_time(served));
    format!(
        "{name} had it from {since} on and no longer: it lost its disk, or had kept it for another and handed it over"
    )
}

/// Since when something is in force, what, and what the scenario calls it.
fn describe_fault(history: &History, change: &LinkChange) -> String {
    let phase = history.events.iter().take_while(|event| event.at <= change.at).last();
    let phase = phase.map(|event| format!(", in the phase \"{}\"", event.phase)).unwrap_or_default();
    let at = format_time(change.at);
    match &change.now {
        RecordedLinkState::Faulty(faults) => format!(" (since {at}{phase}: {faults})"),
        RecordedLinkState::Perfect => String::new(),
        RecordedLinkState::Cut | RecordedLinkState::Down(_) => format!(" (since {at}{phase})"),
    }
}

/// When the replica had the write in the end.
fn describe_arrival(replica: &ReplicaTimeline, write: u64, read_served_ns: u64) -> String {
    match replica.had {
        Some(delivery) if delivery.at < read_served_ns => String::new(),
        Some(delivery) => {
            let (name, late) = (&replica.name, format_duration(delivery.at.saturating_sub(read_served_ns)));
            format!("{name} had it {late} after it had answered, {}", delivery.describe(write))
        }
        None => format!("{} did not get it while the run lasted", replica.name),
    }
}
