//! Formats explanations for a terminal.

use std::fmt;

use chinwag_text::terminal::inline;

use super::{DeliveryMechanism, OperationSummary, ReplicaTimeline, StaleReadExplanation, WriteDelivery};
use crate::metrics::millis;
use crate::text::milliseconds;

/// Formats a time since the start of the run, in seconds.
pub(super) fn format_time(nanoseconds: u64) -> String {
    format!("{:.4} s", nanoseconds as f64 / 1e9)
}

/// Formats a duration.
pub(super) fn format_duration(nanoseconds: u64) -> String {
    milliseconds(Some(millis(nanoseconds)))
}

/// Formats a directed link.
pub(super) fn format_link((from, to): &(String, String)) -> String {
    format!("{from} → {to}")
}

impl WriteDelivery {
    /// Describes how the write with the id `write` was delivered.
    pub(super) fn describe(self, write: u64) -> String {
        match self.by {
            DeliveryMechanism::Write(id) if id == write => "from the coordinator".to_owned(),
            DeliveryMechanism::Write(id) => format!("with write {id}"),
            DeliveryMechanism::ReadRepair(id) => format!("by read repair after get {id}"),
            DeliveryMechanism::Hint => "by hinted handoff".to_owned(),
            DeliveryMechanism::Exchange => "by anti-entropy".to_owned(),
            DeliveryMechanism::ShownBy(id) => format!("or earlier, as get {id} shows"),
        }
    }
}

impl fmt::Display for StaleReadExplanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { key, read, missed, write, later, cause, replicas, fresh_if } = self;
        let more = match missed - 1 {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        let key = inline(key);
        writeln!(f, "get {} of key {key} was stale: it missed {} {}{more}\n", read.id, write.kind, write.id)?;
        writeln!(f, "cause:   {}", inline(&cause.description))?;
        if !cause.arrival.is_empty() {
            writeln!(f, "         {}", inline(&cause.arrival))?;
        }
        writeln!(f)?;
        for request in [write, read] {
            writeln!(f, "{request}")?;
        }
        write!(f, "{}", replica_table(replicas, write, read))?;
        if !later.is_empty() {
            let ids: Vec<String> = later.iter().map(u64::to_string).collect();
            let rest = match missed - 1 - later.len() as u64 {
                0 => String::new(),
                rest => format!(" and {rest} more"),
            };
            writeln!(f, "\nother missed writes: {}{rest}", ids.join(", "))?;
        }
        if !fresh_if.is_empty() {
            writeln!(f, "\nthe read would have been fresh if")?;
        }
        fresh_if.iter().try_for_each(|change| writeln!(f, "  {}", inline(change)))
    }
}

/// Formats a table of when each replica received the write and how it responded to the read.
fn replica_table(replicas: &[ReplicaTimeline], write: &OperationSummary, read: &OperationSummary) -> String {
    if replicas.is_empty() {
        return String::new();
    }
    let rows = replicas.iter().map(|replica| {
        [
            inline(&replica.name).into_owned(),
            describe_delivery(replica, write),
            describe_response(replica, read),
        ]
    });
    let head = ["", "received the write", "served the read"].map(str::to_owned);
    let rows: Vec<[String; 3]> = std::iter::once(head).chain(rows).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let first = width(0);
    let second = width(1);
    let line = |[name, had, answered]: &[String; 3]| format!("\n{name:first$}  {had:second$}  {answered}");
    format!("{}\n", rows.iter().map(line).collect::<String>())
}

impl fmt::Display for OperationSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, kind, level, session, coordinator, sent, done } = self;
        let done = format_duration(done.saturating_sub(*sent));
        let sent = format_time(*sent);
        let coordinator = inline(coordinator);
        write!(f, "{sent}  {kind} {id} at {level}, client {session}, coordinator {coordinator}, took {done}")
    }
}

/// Describes when a replica received the write.
fn describe_delivery(replica: &ReplicaTimeline, write: &OperationSummary) -> String {
    match replica.received {
        Some(delivery) if replica.name == write.coordinator => {
            format!("at {}, as the coordinator", format_time(delivery.at))
        }
        Some(delivery) => format!("at {}, {}", format_time(delivery.at), delivery.describe(write.id)),
        None if replica.write.is_some() => "never (the message was lost)".to_owned(),
        None => "no delivery recorded".to_owned(),
    }
}

/// Describes a replica's response to the read, and whether the coordinator received it in time.
fn describe_response(replica: &ReplicaTimeline, read: &OperationSummary) -> String {
    let Some(replica_span) = &replica.read else {
        return if replica.cause.is_some() { "stale" } else { "not queried" }.to_owned();
    };
    let Some(served) = replica_span.served else { return "never (the request was lost)".to_owned() };
    let at = format_time(served);
    if replica.cause.is_some() {
        return format!("at {at}, stale; response used");
    }
    let with = if replica.received.is_some_and(|delivery| delivery.at <= served) { "fresh" } else { "stale" };
    match replica_span.response_received {
        Some(heard) if heard > read.done => {
            format!("at {at}, {with}; response {} too late", format_duration(heard - read.done))
        }
        Some(_) => format!("at {at}, {with}; response not needed"),
        None => format!("at {at}, {with}; response lost"),
    }
}

/// Formats one line per stale read: its id, the number and age of the missed writes, its key and the cause.
#[must_use]
pub fn format_stale_reads(reads: &[StaleReadExplanation]) -> String {
    let row = |explanation: &StaleReadExplanation| {
        let age = format_duration(explanation.read.sent.saturating_sub(explanation.write.done));
        [
            explanation.read.id.to_string(),
            explanation.missed.to_string(),
            age,
            inline(&explanation.key).into_owned(),
            inline(&explanation.cause.description).into_owned(),
        ]
    };
    let head = ["get", "missed", "age", "key", "cause"].map(str::to_owned);
    let rows: Vec<[String; 5]> = std::iter::once(head).chain(reads.iter().map(row)).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let [id, missed, age, key] = [0, 1, 2, 3].map(width);
    let line = |[a, b, c, d, because]: &[String; 5]| {
        format!("{a:>id$}  {b:>missed$}  {c:>age$}  {d:key$}  {because}\n")
    };
    rows.iter().map(line).collect()
}
