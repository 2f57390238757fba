//! Why a read was stale: which write it missed, who had that write when it was read, what kept it from the replicas that
//! answered, and what would have made the read fresh. It reads a history and asks nothing of the cluster; what the history
//! does not tell it says it does not know.

use crate::history::{ConsistencyLevel, History, Operation, OperationKind, ReplicaSpan};
use crate::metrics::{StalenessChecker, VisibilityEvidence, WriteIndex, WriteOrder, for_each_missed_set};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

mod cause;
mod counterfactual;
mod propagation;
mod text;

pub use cause::{CauseKind, StalenessCause};
pub use propagation::{DeliveryMechanism, WriteDelivery, WritePropagation};
pub use text::format_stale_reads;

/// Of the writes that a read missed beside the first, so many are named.
const LATER_MAX: usize = 20;

/// Among so many of the worst stale reads one is looked for of each cause.
const CANDIDATES: usize = 200;

/// Why one read was stale. Times are nanoseconds since the run's start, as in the history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StaleReadExplanation {
    /// The key.
    pub key: String,
    /// The read.
    pub read: OperationSummary,
    /// How many acknowledged writes it missed.
    pub missed: u64,
    /// Of these the one that was acknowledged first. The rest of the explanation is about it.
    pub write: OperationSummary,
    /// The ids of the next ones, as they were acknowledged; 20 at most.
    pub later: Vec<u64>,
    /// What kept the write from the read; of several replicas that answered without it, the gravest reason.
    pub cause: StalenessCause,
    /// Everyone who was sent the write or asked by the read, by name.
    pub replicas: Vec<ReplicaTimeline>,
    /// What would have made the read fresh, each as the end of "it would have been fresh if".
    pub fresh_if: Vec<String>,
}

/// An operation, in short.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperationSummary {
    /// Its id in the history.
    pub id: u64,
    /// What was asked.
    pub kind: OperationKind,
    /// At which level.
    pub level: ConsistencyLevel,
    /// The session that asked.
    pub session: u32,
    /// The member that asked the replicas; the one that was asked by the client, where no more is known.
    pub coordinator: String,
    /// When it was sent.
    pub sent: u64,
    /// When it was answered.
    pub done: u64,
}

/// One replica's part in the matter.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaTimeline {
    /// Its name.
    pub name: String,
    /// What passed between it and the write's coordinator.
    pub write: Option<ReplicaSpan>,
    /// What passed between it and the read's.
    pub read: Option<ReplicaSpan>,
    /// Since when it had the write; absent if it never had, as far as is known.
    pub had: Option<WriteDelivery>,
    /// Since when it had all writes that the read missed.
    pub had_all: Option<u64>,
    /// What kept the write from it, if the read's answer was made of what it said.
    pub cause: Option<StalenessCause>,
}

/// There is nothing to explain.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotStaleError {
    /// No operation has the id.
    #[error("there is no operation {0} in this history; without an id the worst stale reads are listed")]
    Absent(u64),
    /// The operation is a write.
    #[error("operation {0} is a {1}: only a get can be stale")]
    Write(u64, OperationKind),
    /// The read gave nothing.
    #[error("get {0} was not answered, so it was not stale: it told its client nothing")]
    Unanswered(u64),
    /// The read knew all there was to know.
    #[error("get {0} was not stale: it knew every write of key {1} acknowledged before it was sent")]
    Fresh(u64, String),
}

/// Explains why a read was stale.
///
/// # Errors
/// [`NotStaleError`] if it was not.
pub fn explain(history: &History, read: u64) -> Result<StaleReadExplanation, NotStaleError> {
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
    let of_key = history.operations.iter().filter(|candidate| candidate.key == operation.key);
    let order = WriteOrder::new(of_key.collect(), VisibilityEvidence::for_model(history.header.model));
    let index = order.operations().iter().position(|candidate| candidate.id == read);
    let mut missed = Vec::new();
    for_each_read(&order, index.into_iter(), |_, missing| missed = missing);
    if missed.is_empty() {
        return Err(NotStaleError::Fresh(read, operation.key.clone()));
    }
    Ok(StaleReadExplanation::new(history, &order, operation, &missed))
}

/// Of each key the worst stale read, at most so many: those that missed most writes first, and of these those that missed one
/// for the longest time. What only prepared the run is left out.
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

/// One of the worst stale reads for each kind of cause that there is among them, the worst first.
#[must_use]
pub fn worst_by_cause(history: &History) -> Vec<StaleReadExplanation> {
    let mut seen = BTreeSet::new();
    let mut reads = worst_stale_reads(history, CANDIDATES);
    reads.retain(|read| seen.insert(read.cause.why));
    reads
}

/// How many writes a read missed, and for how long it missed the first: the worse, the less.
type StalenessRank = Reverse<(usize, u64)>;

/// The stale reads of each key that has any, with their ids.
fn stale_reads(history: &History) -> impl Iterator<Item = Vec<(StalenessRank, u64)>> {
    history.by_key().into_values().map(move |operations| {
        let order = WriteOrder::new(operations, VisibilityEvidence::for_model(history.header.model));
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

/// Calls `visit` with each read, given by its place, and the acknowledged writes it missed, in the order of their ends.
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
        |index, missing, _| {
            let mut missing = missing.to_vec();
            missing.sort_unstable_by_key(|&write_index| {
                (order.write(write_index).done, order.write(write_index).id)
            });
            visit(order.operations()[index], missing);
        },
    );
}

impl StaleReadExplanation {
    /// `missed` is what the read missed, and not empty.
    fn new(history: &History, order: &WriteOrder<'_>, read: &Operation, missed: &[WriteIndex]) -> Self {
        let write = order.write(missed[0]);
        let propagation = WritePropagation::new(history, order, &read.key);
        let deliveries = propagation.deliveries_of(missed[0]);
        // Who has a write has all that its writer knew.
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
        for span in &write.legs {
            replicas.entry(&span.replica).or_default().write = Some(span.clone());
        }
        for span in &read.legs {
            replicas.entry(&span.replica).or_default().read = Some(span.clone());
        }
        for name in &read.replicas {
            replicas.entry(name).or_default();
        }
        for (name, replica) in replicas.iter_mut() {
            (*name).clone_into(&mut replica.name);
            replica.had = deliveries.get(name).copied();
            let all = newest.iter().map(|had| Some(had.get(name)?.at)).collect::<Option<Vec<u64>>>();
            replica.had_all = all.and_then(|all| all.into_iter().max());
            if read.replicas.iter().any(|responder| responder == name) {
                replica.cause = Some(StalenessCause::diagnose(history, write, read, replica));
            }
        }
        let replicas: Vec<ReplicaTimeline> = replicas.into_values().collect();
        let causes = replicas.iter().filter_map(|it| it.cause.as_ref());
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
                .min_by_key(|it| it.why)
                .cloned()
                .unwrap_or_else(|| StalenessCause::not_traced(write)),
            fresh_if: counterfactual::fresh_if(history, write, read, &replicas, &newest),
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
