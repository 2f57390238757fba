//! The descriptions of anomalies.

use super::anomaly::Anomaly;
use super::metric::CheckMetric;
use crate::compact::CompactHistory;
use crate::history::OperationKind;
use crate::metrics::millis;

/// A read that violated a guarantee. The sort order puts each read's most specific violation first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ReadViolation {
    pub(super) read: u32,
    pub(super) name: CheckMetric,
    pub(super) write: u32,
    pub(super) through: Option<u32>,
    /// If `write` overlaps the returned write, a read that requires `write` to be the later one.
    pub(super) opposing_read: Option<u32>,
}

/// Builds the anomaly for a violation: which write the read missed, and which guarantee required the read to
/// see it.
pub(super) fn describe(
    history: &CompactHistory,
    ReadViolation { read, name, write, through, opposing_read }: ReadViolation,
    is_timed: bool,
) -> Anomaly {
    let entry = |entry_index: u32| &history.entries()[entry_index as usize];
    let read = entry(read);
    let write = entry(write);
    let through = through.map(|entry_index| (entry(entry_index).kind(), entry(entry_index).id));
    let missed = format_operation(write.kind(), write.id);
    let key = history.key(read.key as usize).to_owned();
    if let Some(opposing) = opposing_read.map(|entry_index| entry(entry_index).id) {
        let description = format!(
            "get {} missed {missed} unless the returned write is the later one, but get {opposing} requires the \
             opposite order",
            read.id
        );
        return Anomaly { name, key, operations: vec![read.id, write.id, opposing], description };
    }
    let before = millis(read.sent_ns.saturating_sub(write.done_ns));
    let before = if is_timed { format!(" {before} ms") } else { String::new() };
    let because = match (name, through) {
        (CheckMetric::ReadYourWrites, _) => format!("which the same session had completed{before} earlier"),
        (CheckMetric::MonotonicReads, Some((_, earlier))) => {
            format!("which get {earlier} of the same session had returned")
        }
        (CheckMetric::MonotonicWrites, Some((kind, later))) => {
            format!(
                "although the session had seen {}, a later write by the same writer",
                format_operation(kind, later)
            )
        }
        (CheckMetric::WritesFollowReads, Some((kind, later))) => {
            format!(
                "although the session had seen {}, whose writer had read the missed write",
                format_operation(kind, later)
            )
        }
        (CheckMetric::Causal, _) => "which causally precedes the read".to_owned(),
        _ => format!("which was acknowledged{before} earlier"),
    };
    Anomaly {
        name,
        key,
        operations: [read.id, write.id].into_iter().chain(through.map(|(_, id)| id)).collect(),
        description: format!("get {} missed {missed}, {because}", read.id),
    }
}

/// Formats an operation as its kind and id.
pub(super) fn format_operation(kind: OperationKind, id: u64) -> String {
    format!("{kind} {id}")
}

/// Formats a list of operation ids.
pub(super) fn format_ids(operations: &[u64]) -> String {
    let names: Vec<String> = operations.iter().map(u64::to_string).collect();
    format!("operation{} {}", if names.len() == 1 { "" } else { "s" }, names.join(", "))
}
