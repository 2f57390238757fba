//! Why a read was stale: which write it missed, who had that write when it was read, what kept it from the replicas that
//! answered, and what would have made the read fresh. It reads a history and asks nothing of the cluster; what the history
//! does not tell it says it does not know.

use crate::history::{History, Kind, Leg, Level, Operation};
use crate::metrics::{Evidence, Judge, Order, Slot, sweep};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

mod cause;
mod holders;
mod otherwise;
mod words;

pub use cause::{Cause, Why};
pub use holders::{Brought, Had, Holders};
pub use words::list;

/// Of the writes that a read missed beside the first, so many are named.
const LATER_MAX: usize = 20;

/// Among so many of the worst stale reads one is looked for of each cause.
const CANDIDATES: usize = 200;

/// Why one read was stale. Times are nanoseconds since the run's start, as in the history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Explanation {
    /// The key.
    pub key: String,
    /// The read.
    pub read: Request,
    /// How many acknowledged writes it missed.
    pub missed: u64,
    /// Of these the one that was acknowledged first. The rest of the explanation is about it.
    pub write: Request,
    /// The ids of the next ones, as they were acknowledged; 20 at most.
    pub later: Vec<u64>,
    /// What kept the write from the read; of several replicas that answered without it, the gravest reason.
    pub cause: Cause,
    /// Everyone who was sent the write or asked by the read, by name.
    pub replicas: Vec<Replica>,
    /// What would have made the read fresh, each as the end of "it would have been fresh if".
    pub fresh_if: Vec<String>,
}

/// An operation, in short.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// Its id in the history.
    pub id: u64,
    /// What was asked.
    pub kind: Kind,
    /// At which level.
    pub level: Level,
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
pub struct Replica {
    /// Its name.
    pub name: String,
    /// What passed between it and the write's coordinator.
    pub write: Option<Leg>,
    /// What passed between it and the read's.
    pub read: Option<Leg>,
    /// Since when it had the write; absent if it never had, as far as is known.
    pub had: Option<Had>,
    /// Since when it had all writes that the read missed.
    pub had_all: Option<u64>,
    /// What kept the write from it, if the read's answer was made of what it said.
    pub cause: Option<Cause>,
}

/// There is nothing to explain.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotStale {
    /// No operation has the id.
    #[error("there is no operation {0} in this history; without an id the worst stale reads are listed")]
    Absent(u64),
    /// The operation is a write.
    #[error("operation {0} is a {1}: only a get can be stale")]
    Write(u64, Kind),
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
/// [`NotStale`] if it was not.
pub fn explain(history: &History, read: u64) -> Result<Explanation, NotStale> {
    let operation = history.operations.iter().find(|it| it.id == read).ok_or(NotStale::Absent(read))?;
    if operation.is_write() {
        return Err(NotStale::Write(read, operation.kind));
    }
    if !operation.is_answered_read() {
        return Err(NotStale::Unanswered(read));
    }
    let of_key = history.operations.iter().filter(|it| it.key == operation.key);
    let order = Order::new(of_key.collect(), Evidence::of(history.header.model));
    let at = order.operations().iter().position(|it| it.id == read);
    let mut missed = Vec::new();
    each_missing(&order, at.into_iter(), |_, missing| missed = missing);
    if missed.is_empty() {
        return Err(NotStale::Fresh(read, operation.key.clone()));
    }
    Ok(Explanation::new(history, &order, operation, &missed))
}

/// Of each key the worst stale read, at most so many: those that missed most writes first, and of these those that missed one
/// for the longest time. What only prepared the run is left out.
#[must_use]
pub fn worst(history: &History, count: usize) -> Vec<Explanation> {
    let mut reads: Vec<(Badness, u64)> = Vec::new();
    for stale in stale_reads(history) {
        reads.extend(stale.into_iter().min());
        reads.sort_unstable();
        reads.truncate(count);
    }
    reads.into_iter().filter_map(|(_, id)| explain(history, id).ok()).collect()
}

/// One of the worst stale reads for each kind of cause that there is among them, the worst first.
#[must_use]
pub fn worst_by_cause(history: &History) -> Vec<Explanation> {
    let mut seen = BTreeSet::new();
    let mut reads = worst(history, CANDIDATES);
    reads.retain(|read| seen.insert(read.cause.why));
    reads
}

/// How many writes a read missed, and for how long it missed the first: the worse, the less.
type Badness = Reverse<(usize, u64)>;

/// The stale reads of each key that has any, with their ids.
fn stale_reads(history: &History) -> impl Iterator<Item = Vec<(Badness, u64)>> {
    history.by_key().into_values().map(move |operations| {
        let order = Order::new(operations, Evidence::of(history.header.model));
        let reads = (0..order.operations().len()).filter(|&at| {
            let operation = order.operations()[at];
            operation.is_answered_read() && operation.sent >= history.measured_from
        });
        let mut stale = Vec::new();
        each_missing(&order, reads, |read, missing| {
            if let Some(&first) = missing.first() {
                let age = read.sent - order.write(first).done.unwrap_or(read.sent);
                stale.push((Reverse((missing.len(), age)), read.id));
            }
        });
        stale
    })
}

/// Calls `tell` with each read, given by its place, and the acknowledged writes it missed, in the order of their ends.
fn each_missing(
    order: &Order<'_>,
    reads: impl Iterator<Item = usize>,
    mut tell: impl FnMut(&Operation, Vec<Slot>),
) {
    let mut reads: Vec<(u64, usize)> = reads.map(|at| (order.operations()[at].sent, at)).collect();
    reads.sort_unstable();
    sweep(order, reads.into_iter(), &Judge::new(order).acknowledged, |at, missing, _| {
        let mut missing = missing.to_vec();
        missing.sort_unstable_by_key(|&slot| (order.write(slot).done, order.write(slot).id));
        tell(order.operations()[at], missing);
    });
}

impl Explanation {
    /// `missed` is what the read missed, and not empty.
    fn new(history: &History, order: &Order<'_>, read: &Operation, missed: &[Slot]) -> Self {
        let write = order.write(missed[0]);
        let holders = Holders::new(history, order, &read.key);
        let had = holders.of(missed[0]);
        // Who has a write has all that its writer knew.
        let is_last =
            |slot: &Slot| !missed.iter().any(|it| it != slot && order.known_by(*it).contains(*slot));
        let last: Vec<_> = missed.iter().copied().filter(is_last).map(|slot| holders.of(slot)).collect();

        let mut replicas: BTreeMap<&str, Replica> = BTreeMap::new();
        for leg in &write.legs {
            replicas.entry(&leg.replica).or_default().write = Some(leg.clone());
        }
        for leg in &read.legs {
            replicas.entry(&leg.replica).or_default().read = Some(leg.clone());
        }
        for name in &read.replicas {
            replicas.entry(name).or_default();
        }
        for (name, replica) in replicas.iter_mut() {
            (*name).clone_into(&mut replica.name);
            replica.had = had.get(name).copied();
            let all = last.iter().map(|had| Some(had.get(name)?.at)).collect::<Option<Vec<u64>>>();
            replica.had_all = all.and_then(|all| all.into_iter().max());
            if read.replicas.iter().any(|it| it == name) {
                replica.cause = Some(Cause::of(history, write, read, replica));
            }
        }
        let replicas: Vec<Replica> = replicas.into_values().collect();
        let causes = replicas.iter().filter_map(|it| it.cause.as_ref());
        Self {
            key: read.key.clone(),
            read: Request::of(read),
            missed: missed.len() as u64,
            write: Request::of(write),
            later: missed[1..].iter().take(LATER_MAX).map(|&slot| order.write(slot).id).collect(),
            cause: causes.min_by_key(|it| it.why).cloned().unwrap_or_else(|| Cause::not_followed(write)),
            fresh_if: otherwise::fresh_if(history, write, read, &replicas, &last),
            replicas,
        }
    }
}

impl Request {
    fn of(operation: &Operation) -> Self {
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
