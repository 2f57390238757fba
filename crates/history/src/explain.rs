//! Root-cause analysis of a stale read: which write the read missed, which replicas had that write, why the
//! responding replicas did not, and what would have made the read fresh. The analysis uses only the history,
//! and reports when the history lacks the traces that it needs.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::history::{ConsistencyLevel, DataModel, History, Operation, OperationKind, ReplicaSpan};
use crate::metrics::{StalenessChecker, WriteIndex, WriteOrder, for_each_missed_set};

mod cause;
mod counterfactual;
mod propagation;
mod text;

pub use cause::{CauseKind, StalenessCause};
pub use propagation::{DeliveryMechanism, WriteDelivery, WritePropagation};
pub use text::format_stale_reads;

/// The maximum number of missed writes listed in addition to the first.
const LATER_MAX: usize = 20;

/// The number of worst stale reads that are searched for one example of each cause.
const CANDIDATES: usize = 200;

/// The explanation of one stale read. Times are nanoseconds since the start of the run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StaleReadExplanation {
    /// The key that was read.
    pub key: String,
    /// The stale read.
    pub read: OperationSummary,
    /// The number of acknowledged writes that the read missed.
    pub missed: u64,
    /// The missed write that was acknowledged first. The rest of the explanation is about this write.
    pub write: OperationSummary,
    /// The ids of up to 20 further missed writes, in order of acknowledgement.
    pub later: Vec<u64>,
    /// Why the read missed the write. If several replicas responded without the write, this is the most
    /// severe cause.
    pub cause: StalenessCause,
    /// The replicas that were sent the write or the read, sorted by name.
    pub replicas: Vec<ReplicaTimeline>,
    /// Changes that would have made the read fresh. Each completes the sentence "it would have been fresh
    /// if".
    pub fresh_if: Vec<String>,
}

/// A summary of one operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperationSummary {
    /// The operation's id in the history.
    pub id: u64,
    /// The kind of operation.
    pub kind: OperationKind,
    /// The consistency level.
    pub level: ConsistencyLevel,
    /// The session that issued the operation.
    pub session: u32,
    /// The coordinator, or the node that the client contacted if the coordinator is unknown.
    pub coordinator: String,
    /// When the client sent the request.
    pub sent: u64,
    /// When the client received the response.
    pub done: u64,
}

/// One replica's part in a stale read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaTimeline {
    /// The replica's name.
    pub name: String,
    /// The span between the write's coordinator and this replica.
    pub write: Option<ReplicaSpan>,
    /// The span between the read's coordinator and this replica.
    pub read: Option<ReplicaSpan>,
    /// When and how the replica received the write; `None` if the history does not show that it did.
    pub received: Option<WriteDelivery>,
    /// When the replica had received all writes that the read missed.
    pub received_all: Option<u64>,
    /// Why the replica lacked the write. Set only if its response counted towards the read's result.
    pub cause: Option<StalenessCause>,
}

/// The operation is not a stale read with a known missed write, so there is nothing to explain.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotStaleError {
    /// No operation has the id.
    #[error("operation {0} does not exist in this history")]
    Absent(u64),
    /// The operation is a write.
    #[error("operation {0} is a {1}: only a get can be stale")]
    Write(u64, OperationKind),
    /// The read was not answered.
    #[error("get {0} failed, so it is neither fresh nor stale")]
    Unanswered(u64),
    /// The read saw every write acknowledged before it was sent.
    #[error("get {} was not stale: it reflected every previously acknowledged write of key {}", .0, chinwag_text::terminal::inline(.1))]
    Fresh(u64, String),
    /// The keys are counters.
    #[error(
        "cannot explain a stale read of a counter, because the counter's value does not show which \
         increments the read missed"
    )]
    Counter,
}

impl NotStaleError {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::Absent(_) => "omit --read to list the worst stale reads",
            Self::Counter => "run the experiment with `--workload sets`",
            Self::Write(..) | Self::Unanswered(_) | Self::Fresh(..) => return None,
        };
        Some(hint.to_owned())
    }
}

/// Explains why the read with the id `read` was stale.
///
/// # Errors
/// Returns [`NotStaleError`] if the id does not belong to a stale read.
pub fn explain(history: &History, read: u64) -> Result<StaleReadExplanation, NotStaleError> {
    if history.header.model == DataModel::Counter {
        return Err(NotStaleError::Counter);
    }
    let operation = history
        .operations
        .iter()
        .find(|candidate| candidate.id == read)
        .ok_or(NotStaleError::Absent(read))?;
    if operation.is_write() {
        return Err(NotStaleError::Write(read, operation.kind));
    }
    if !operation.is_answered_read() {
        return Err(NotStaleError::Unanswered(read));
    }
    let (order, missed) = find_missed_writes(history, operation);
    if missed.is_empty() {
        return Err(NotStaleError::Fresh(read, operation.key.clone()));
    }
    Ok(StaleReadExplanation::new(history, &order, operation, &missed))
}

/// Returns the acknowledged writes that `read`, an operation of `history`, missed, in order of acknowledgement.
/// The result is empty unless `read` is a stale read. A counter's total does not identify the missed increments,
/// so the latest ones are returned.
#[must_use]
pub fn missed_writes<'a>(history: &'a History, read: &Operation) -> Vec<&'a Operation> {
    let (order, missed) = find_missed_writes(history, read);
    missed.into_iter().map(|write_index| order.write(write_index)).collect()
}

fn find_missed_writes<'a>(history: &'a History, read: &Operation) -> (WriteOrder<'a>, Vec<WriteIndex>) {
    let of_key = history.operations.iter().filter(|candidate| candidate.key == read.key);
    let order = history.header.write_order(of_key.collect());
    let index = order.operations().iter().position(|it| it.id == read.id && it.is_answered_read());
    let mut missed = Vec::new();
    for_each_read(&order, index.into_iter(), |_, missing| missed = missing);
    (order, missed)
}

/// Explains the worst stale read of each key, for at most `count` keys. Reads are ranked by the number of
/// missed writes, then by the age of the oldest missed write. Reads sent before measuring began are ignored.
#[must_use]
pub fn worst_stale_reads(history: &History, count: usize) -> Vec<StaleReadExplanation> {
    let mut reads: Vec<(StalenessRank, u64)> = Vec::new();
    for stale in stale_reads(history) {
        reads.extend(stale.into_iter().min());
        reads.sort_unstable();
        reads.truncate(count);
    }
    reads.into_iter().filter_map(|(_, id)| explain(history, id).ok()).collect()
}

/// Returns the id of the read whose oldest missed write was acknowledged longest before the read. Reads sent
/// before measuring began are ignored.
#[must_use]
pub fn stalest_read(history: &History) -> Option<u64> {
    stale_reads(history).flatten().max_by_key(|(Reverse((_, age_ns)), _)| *age_ns).map(|(_, id)| id)
}

/// Explains one example of each cause that occurs among the worst stale reads, worst first.
#[must_use]
pub fn worst_by_cause(history: &History) -> Vec<StaleReadExplanation> {
    let mut seen = BTreeSet::new();
    let mut reads = worst_stale_reads(history, CANDIDATES);
    reads.retain(|read| seen.insert(read.cause.kind));
    reads
}

/// The number of writes that a read missed and the age of the oldest one. Worse reads sort first.
type StalenessRank = Reverse<(usize, u64)>;

/// Returns, for each key, the rank and id of each stale read.
fn stale_reads(history: &History) -> impl Iterator<Item = Vec<(StalenessRank, u64)>> {
    history.by_key().into_values().map(move |operations| {
        let order = history.header.write_order(operations);
        let reads = (0..order.operations().len()).filter(|&index| {
            let operation = order.operations()[index];
            operation.is_answered_read() && operation.sent >= history.measured_from_ns
        });
        let mut stale = Vec::new();
        for_each_read(&order, reads, |read, missing| {
            if let Some(&first) = missing.first() {
                let age_ns = read.sent - order.write(first).done.unwrap_or(read.sent);
                stale.push((Reverse((missing.len(), age_ns)), read.id));
            }
        });
        stale
    })
}

/// Calls `visit` with each of the given reads and the acknowledged writes that it missed, in order of
/// acknowledgement.
fn for_each_read(
    order: &WriteOrder<'_>,
    reads: impl Iterator<Item = usize>,
    mut visit: impl FnMut(&Operation, Vec<WriteIndex>),
) {
    let mut reads: Vec<(u64, usize)> = reads.map(|index| (order.operations()[index].sent, index)).collect();
    reads.sort_unstable();
    for_each_missed_set(
        order,
        reads.into_iter(),
        &StalenessChecker::new(order).acknowledged,
        |index, missing| {
            let mut missing = missing.to_vec();
            missing.sort_unstable_by_key(|&write_index| {
                (order.write(write_index).done, order.write(write_index).id)
            });
            visit(order.operations()[index], missing);
        },
    );
}

impl StaleReadExplanation {
    /// `missed` holds the writes that the read missed, and must not be empty.
    fn new(history: &History, order: &WriteOrder<'_>, read: &Operation, missed: &[WriteIndex]) -> Self {
        let write = order.write(missed[0]);
        let propagation = WritePropagation::new(history, order, &read.key);
        let deliveries = propagation.deliveries_of(missed[0]);
        // A replica that has a write also reflects every write that it superseded, so only the newest missed
        // writes matter.
        let is_newest = |write_index: &WriteIndex| {
            !missed
                .iter()
                .any(|other| other != write_index && order.visible_to_write(*other).contains(*write_index))
        };
        let newest: Vec<_> = missed
            .iter()
            .copied()
            .filter(is_newest)
            .map(|write_index| propagation.deliveries_of(write_index))
            .collect();

        let mut replicas: BTreeMap<&str, ReplicaTimeline> = BTreeMap::new();
        for span in &write.spans {
            replicas.entry(&span.replica).or_default().write = Some(span.clone());
        }
        for span in &read.spans {
            replicas.entry(&span.replica).or_default().read = Some(span.clone());
        }
        for name in &read.replicas {
            replicas.entry(name).or_default();
        }
        for (name, replica) in replicas.iter_mut() {
            (*name).clone_into(&mut replica.name);
            replica.received = deliveries.get(name).copied();
            let all = newest.iter().map(|had| Some(had.get(name)?.at)).collect::<Option<Vec<u64>>>();
            replica.received_all = all.and_then(|all| all.into_iter().max());
            if read.replicas.iter().any(|responder| responder == name) {
                replica.cause = Some(StalenessCause::diagnose(history, write, read, replica));
            }
        }
        let replicas: Vec<ReplicaTimeline> = replicas.into_values().collect();
        let skew = order
            .only_source(read)
            .and_then(|winner| StalenessCause::clock_skew(history, write, order.write(winner)));
        let causes = replicas.iter().filter_map(|it| it.cause.as_ref()).chain(&skew);
        Self {
            key: read.key.clone(),
            read: OperationSummary::from_operation(read),
            missed: missed.len() as u64,
            write: OperationSummary::from_operation(write),
            later: missed[1..]
                .iter()
                .take(LATER_MAX)
                .map(|&write_index| order.write(write_index).id)
                .collect(),
            cause: causes
                .min_by_key(|it| it.kind)
                .cloned()
                .unwrap_or_else(|| StalenessCause::not_traced(write)),
            // No other timing of the read brings back a write that has lost.
            fresh_if: if skew.is_some() {
                Vec::new()
            } else {
                counterfactual::fresh_if(history, write, read, &replicas, &newest)
            },
            replicas,
        }
    }
}

impl OperationSummary {
    fn from_operation(operation: &Operation) -> Self {
        Self {
            id: operation.id,
            kind: operation.kind,
            level: operation.level,
            session: operation.session,
            coordinator: operation.coordinator().unwrap_or(&operation.node).to_owned(),
            sent: operation.sent,
            done: operation.done.unwrap_or(operation.sent),
        }
    }
}

#[cfg(test)]
mod tests;
