//! What must never be in a history, given what the replicas hold once the run is over and quiet. Each check is a function
//! that names what it found; it trusts clients and replicas' contents, and no clock of the store.

use std::collections::{BTreeMap, BTreeSet};

use crate::compact::CompactHistory;
use crate::history::{
    ConsistencyLevel, DataModel, Operation, OperationKind, OperationOutcome, RecordedDot, RecordedVersion,
};
use crate::metrics::{StalenessChecker, VisibilityEvidence, WriteOrder, WriteSet, for_each_missed_set};
use serde::{Deserialize, Serialize};

mod causality;
mod lww;

use causality::resurrected_on;
pub(crate) use causality::{false_concurrency_on, false_dominance_on};
pub use lww::lost_to_older_writes;

/// What each replica holds of each key at the end: replica to key to versions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FinalState {
    /// By replica name. A replica that could not be asked is not here, and counts as holding nothing.
    pub replicas: BTreeMap<String, BTreeMap<String, BTreeSet<RecordedVersion>>>,
}

/// The rules a history is held to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Invariant {
    /// An acknowledged write is held, or overwritten by one that knew it, or all its copies may have been on lost disks.
    AcknowledgedWriteKept,
    /// Where the last writer wins, no acknowledged write is gone for an older one.
    LatestWriteKept,
    /// A value that is read or held was put on that key, and not refused.
    ValueWritten,
    /// All owners of a key hold the same versions.
    Converged,
    /// A dot names one value for ever.
    DotUnique,
    /// Every member believes every other alive.
    ViewComplete,
    /// Versions returned together did not know each other.
    FalseConcurrency,
    /// What an acknowledged write or delete knew is held by no owner.
    OverwrittenStaysGone,
    /// What a read's context covers was returned, or overwritten by one that knew it.
    FalseDominance,
    /// No member keeps a hint for one it believes alive.
    HintsDrained,
    /// A member's trees say what its records say.
    TreesHonest,
    /// Nothing of a member runs on once it has stopped.
    TasksEnded,
    /// No bounded queue of a member ever filled up.
    QueuesBounded,
    /// All members that know an epoch know the same owners under it.
    OneRingPerEpoch,
    /// In the end nothing moves, and every member holds what it owns and nothing else.
    RingSettled,
    /// Where owners alone count, a read of a quorum knows every write that a quorum acknowledged before it.
    QuorumsOverlap,
    /// No read of a session breaks what the session was promised.
    SessionGuarantees,
    /// Some order of the operations on a register explains all answers, and its versions grow in that order.
    Linearizable,
    /// No node panics, exits without an injected write error, or fails to start again.
    NodesSurvive,
    /// The removal of one dead node is not rejected as a loss of data while all other nodes have complete copies.
    RemovalAccepted,
    /// A watcher that applies all answers in order ends with the values that the keys hold.
    WatchConverged,
    /// A complete listing has every key that a quorum read would find, and no key that was never written.
    ListingComplete,
}

/// One breach of an invariant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InvariantViolation {
    /// The rule broken.
    pub invariant: Invariant,
    /// The key it was broken on.
    pub key: String,
    /// The operations involved, by id.
    pub operations: Vec<u64>,
    /// What happened, in a sentence.
    pub what: String,
}

impl FinalState {
    /// What the owners given of each key hold.
    #[must_use]
    pub fn restricted_to(&self, owners: &BTreeMap<String, Vec<String>>) -> Self {
        let mut owned = self.clone();
        for (replica, keys) in owned.replicas.iter_mut() {
            keys.retain(|key, _| owners.get(key).is_some_and(|owners| owners.contains(replica)));
        }
        owned
    }

    /// Every version of a key that any replica holds.
    fn stored_versions(&self, key: &str) -> BTreeSet<&RecordedVersion> {
        self.replicas.values().filter_map(|keys| keys.get(key)).flatten().collect()
    }

    fn by_key(&self) -> BTreeMap<&str, StoredVersions<'_>> {
        let mut stored: BTreeMap<&str, StoredVersions<'_>> = BTreeMap::new();
        for (replica, keys) in &self.replicas {
            for (key, versions) in keys {
                stored
                    .entry(key)
                    .or_default()
                    .extend(versions.iter().map(|version| (replica.as_str(), version)));
            }
        }
        stored
    }
}

/// What replicas hold of one key: by replica, each version.
type StoredVersions<'a> = Vec<(&'a str, &'a RecordedVersion)>;

/// Acknowledged writes that are neither held by any replica nor overwritten, step by step, by a write that is. A write
/// overwrites what the operation whose context it supplied had returned, and so on back.
///
/// A delete asks for absence, so it is kept as long as nothing it deleted is held, whether or not its tombstone still is;
/// and a delete of unknown outcome explains the absence of what it knew.
///
/// Where a put overwrites whatever is there, one that is held has overwritten all but those that began after it was over.
///
/// A write survives the loss of as many disks as it had further copies: with `disks_lost`, one that no more than so many
/// members acknowledged may have been on exactly those, and its absence says nothing.
#[must_use]
pub fn lost_acknowledged_writes(
    history: &CompactHistory,
    state: &FinalState,
    disks_lost: usize,
) -> Vec<InvariantViolation> {
    let evidence = match history.model() {
        DataModel::Siblings | DataModel::Set | DataModel::List => VisibilityEvidence::Returned,
        DataModel::Register => VisibilityEvidence::RealTime,
    };
    let lost = |(key, operations): (&str, Vec<Operation>)| {
        lost_on_key(key, &WriteOrder::new(operations.iter().collect(), evidence), state, disks_lost)
    };
    history.by_key().flat_map(lost).collect()
}

/// What is wrong with a history of keys that have siblings: [lost writes](lost_acknowledged_writes), siblings of which one knew the other,
/// contexts that cover what a read should have returned, and overwritten values that `owners`, a part of `state`, hold at the end.
#[must_use]
pub fn check_sibling_invariants(
    history: &CompactHistory,
    state: &FinalState,
    owners: &FinalState,
    disks_lost: usize,
) -> Vec<InvariantViolation> {
    let mut found: [Vec<InvariantViolation>; 4] = Default::default();
    for (key, operations) in history.by_key() {
        let order = WriteOrder::new(operations.iter().collect(), VisibilityEvidence::Returned);
        found[0].extend(lost_on_key(key, &order, state, disks_lost));
        found[1].extend(false_concurrency_on(key, &order));
        found[2].extend(false_dominance_on(key, &order));
        found[3].extend(resurrected_on(key, &order, owners, disks_lost));
    }
    found.concat()
}

fn lost_on_key(
    key: &str,
    order: &WriteOrder<'_>,
    state: &FinalState,
    disks_lost: usize,
) -> Vec<InvariantViolation> {
    let stored: BTreeSet<_> =
        state.stored_versions(key).into_iter().filter_map(|version| order.writer_of(version)).collect();
    let deletes = order
        .writes()
        .filter(|(_, write)| write.kind == OperationKind::Delete)
        .map(|(write_index, _)| write_index);
    // One whose tombstone is held knows that, so it is not among these; it is kept for being held.
    let effective = deletes.filter(|&write_index| {
        !stored.iter().any(|&stored| order.visible_to_write(write_index).contains(stored))
    });
    let known = stored
        .iter()
        .copied()
        .chain(effective)
        .flat_map(|write_index| order.visible_to_write(write_index).ranges());
    let preserved = WriteSet::union(known.copied().collect());
    // An acknowledgement is one copy at least, whether or not its member is known.
    let survives_disk_loss = |write: &Operation| write.replicas.len().max(1) > disks_lost;
    let durable =
        order.writes().filter(|(_, write)| write.is_acknowledged_write() && survives_disk_loss(write));
    let lost = durable.filter(|&(write_index, _)| !preserved.contains(write_index));
    lost.map(|(_, write)| lost_write_violation(key, write)).collect()
}

fn lost_write_violation(key: &str, write: &Operation) -> InvariantViolation {
    let what = match &write.value {
        Some(value) => {
            format!("{value} was acknowledged at {} and is neither held nor overwritten", write.level)
        }
        None => format!("a delete was acknowledged at {}, and a value it deleted is held", write.level),
    };
    InvariantViolation {
        invariant: Invariant::AcknowledgedWriteKept,
        key: key.to_owned(),
        operations: vec![write.id],
        what,
    }
}

/// Reads at `quorum` or `all` that miss a write which was acknowledged at one of these levels before they were sent. For runs
/// of siblings in which nobody stood in for an owner; reads that ended after `until_ns`, in nanoseconds, are not judged.
#[must_use]
pub fn missed_by_quorums(history: &CompactHistory, until_ns: u64) -> Vec<InvariantViolation> {
    let is_quorum =
        |operation: &Operation| matches!(operation.level, ConsistencyLevel::Quorum | ConsistencyLevel::All);
    let mut violations = Vec::new();
    for (key, operations) in history.by_key() {
        let order = WriteOrder::new(operations.iter().collect(), VisibilityEvidence::ReturnedOrCovered);
        let StalenessChecker { reads, mut acknowledged, .. } = StalenessChecker::new(&order);
        let writes: BTreeMap<_, _> = order.writes().collect();
        acknowledged.retain(|(_, write_index)| is_quorum(writes[write_index]));
        let read = |index: usize| order.operations()[index];
        let checked =
            reads.into_iter().filter(|&index| is_quorum(read(index)) && read(index).done <= Some(until_ns));
        for_each_missed_set(
            &order,
            checked.map(|index| (read(index).sent, index)),
            &acknowledged,
            |index, missing, _| {
                // Once a tombstone is gone, nothing that a read returns tells of it or of what it deleted.
                let is_deleted = |write_index| {
                    writes.iter().any(|(&delete, write)| {
                        write.kind == OperationKind::Delete
                            && Some(write.sent) < read(index).done
                            && order.visible_to_write(delete).contains(write_index)
                    })
                };
                let is_resurrected = |write_index| {
                    read(index)
                        .returned
                        .iter()
                        .filter(|it| it.value.is_some())
                        .filter_map(|version| order.writer_of(version))
                        .any(|returned| order.visible_to_write(write_index).contains(returned))
                };
                let missed = missing
                    .iter()
                    .find(|&&write_index| !is_deleted(write_index) || is_resurrected(write_index));
                violations.extend(missed.map(|write_index| {
                    InvariantViolation {
                        invariant: Invariant::QuorumsOverlap,
                        key: key.to_owned(),
                        operations: vec![writes[write_index].id, read(index).id],
                        what:
                            "a read of a quorum of owners missed a write that such a quorum had acknowledged"
                                .to_owned(),
                    }
                }));
            },
        );
    }
    violations
}

/// Values that a read returned or a replica holds though no put wrote them on that key, or the put was refused, or the read
/// had ended before the put was sent.
#[must_use]
pub fn unwritten_values(history: &CompactHistory, state: &FinalState) -> Vec<InvariantViolation> {
    let mut stored = state.by_key();
    let in_history = history.by_key().flat_map(|(key, operations)| {
        let stored = stored.remove(key).unwrap_or_default();
        unwritten_on_key(key, &operations, &stored)
    });
    let mut unwritten: Vec<InvariantViolation> = in_history.collect();
    // What is left is of keys that nobody put anything on.
    unwritten.extend(stored.into_iter().flat_map(|(key, stored)| unwritten_on_key(key, &[], &stored)));
    unwritten
}

fn unwritten_on_key(
    key: &str,
    operations: &[Operation],
    stored: &[(&str, &RecordedVersion)],
) -> Vec<InvariantViolation> {
    let puts = operations.iter().filter(|op| op.kind == OperationKind::Put);
    let puts: BTreeMap<&str, &Operation> =
        puts.filter_map(|put| Some((put.value.as_deref()?, put))).collect();
    let check = |version: &RecordedVersion, read: Option<&Operation>, by: &str| {
        let value = version.value.as_deref()?;
        let put = puts.get(value).copied();
        let fault = match put {
            None => "which no put wrote there",
            Some(put) if matches!(put.outcome, OperationOutcome::Refused { .. }) => "whose put was refused",
            Some(put) if read.and_then(|read| read.done).is_some_and(|done| done < put.sent) => {
                "which was put only later"
            }
            Some(_) => return None,
        };
        let operations = read.into_iter().chain(put).map(|op| op.id).collect();
        let what = format!("{by} {value}, {fault}");
        Some(InvariantViolation { invariant: Invariant::ValueWritten, key: key.to_owned(), operations, what })
    };
    let reads = operations.iter().flat_map(|read| read.returned.iter().map(move |version| (read, version)));
    let read = reads.filter_map(|(read, version)| check(version, Some(read), "a get returned"));
    let stored =
        stored.iter().filter_map(|(replica, version)| check(version, None, &format!("{replica} holds")));
    read.chain(stored).collect()
}

/// Keys whose owners do not all hold the same versions, for the owners given of each key. A key that only has tombstones
/// is as good as none: owners remove them each in their own time.
#[must_use]
pub fn not_converged(state: &FinalState, owners: &BTreeMap<String, Vec<String>>) -> Vec<InvariantViolation> {
    let nothing = BTreeSet::new();
    let violation = |(key, owners): (&String, &Vec<String>)| {
        let stored =
            |owner: &String| state.replicas.get(owner).and_then(|keys| keys.get(key)).unwrap_or(&nothing);
        let stored =
            |owner: &String| Some(stored(owner)).filter(|versions| !is_deleted(versions)).unwrap_or(&nothing);
        let mut by_versions: BTreeMap<&BTreeSet<RecordedVersion>, Vec<&str>> = BTreeMap::new();
        for owner in owners {
            by_versions.entry(stored(owner)).or_default().push(owner);
        }
        let sets = by_versions
            .iter()
            .map(|(versions, owners)| format!("{} hold {}", owners.join(", "), format_versions(versions)));
        (by_versions.len() > 1).then(|| InvariantViolation {
            invariant: Invariant::Converged,
            key: key.clone(),
            operations: Vec::new(),
            what: sets.collect::<Vec<_>>().join("; "),
        })
    };
    owners.iter().filter_map(violation).collect()
}

fn is_deleted(versions: &BTreeSet<RecordedVersion>) -> bool {
    versions.iter().all(|version| version.value.is_none())
}

fn format_versions(versions: &BTreeSet<RecordedVersion>) -> String {
    let names = versions.iter().map(|version| version.value.as_deref().unwrap_or("a tombstone"));
    if versions.is_empty() { "nothing".to_owned() } else { names.collect::<Vec<_>>().join(" and ") }
}

/// Dots that name two values (or a value and a tombstone, or values of two keys) among what puts were given, reads
/// returned and replicas hold. Sequence numbers count per partition, so `partition_of` says which partition a key is in.
#[must_use]
pub fn reused_dots<P: Ord>(
    history: &CompactHistory,
    state: &FinalState,
    partition_of: impl Fn(&str) -> P,
) -> Vec<InvariantViolation> {
    let stored = state.by_key();
    let mut partitions: BTreeMap<P, BTreeMap<&str, Option<usize>>> = BTreeMap::new();
    let in_history = (0..history.key_count()).map(|number| (history.key(number), Some(number)));
    for (key, number) in stored.keys().map(|key| (*key, None)).chain(in_history) {
        partitions.entry(partition_of(key)).or_default().insert(key, number);
    }
    partitions.into_values().flat_map(|keys| reused_dots_in_partition(history, &stored, &keys)).collect()
}

/// [`reused_dots`] in one partition, of whose keys it takes the numbers they have in the ledger.
fn reused_dots_in_partition(
    history: &CompactHistory,
    stored: &BTreeMap<&str, StoredVersions<'_>>,
    keys: &BTreeMap<&str, Option<usize>>,
) -> Vec<InvariantViolation> {
    type KeyAndValue<'a> = (&'a str, Option<String>);
    let mut by_dot: BTreeMap<RecordedDot, BTreeMap<KeyAndValue<'_>, BTreeSet<u64>>> = BTreeMap::new();
    let mut name = |key, dot: RecordedDot, value: &Option<String>, operation: Option<u64>| {
        by_dot.entry(dot).or_default().entry((key, value.clone())).or_default().extend(operation);
    };
    for (&key, &number) in keys {
        for operation in number.map(|number| history.operations(number)).unwrap_or_default() {
            if let Some(dot) = operation.dot {
                name(key, dot, &operation.value, Some(operation.id));
            }
            for version in &operation.returned {
                name(key, version.dot, &version.value, Some(operation.id));
            }
        }
        for (_, version) in stored.get(key).into_iter().flatten() {
            name(key, version.dot, &version.value, None);
        }
    }

    let reused = by_dot.into_iter().filter(|(_, values)| values.len() > 1);
    reused
        .map(|(dot, values)| {
            let names = values
                .keys()
                .map(|(key, value)| format!("{} of {key}", value.as_deref().unwrap_or("a tombstone")));
            let names = names.collect::<Vec<_>>().join(" and ");
            InvariantViolation {
                invariant: Invariant::DotUnique,
                key: values.keys().next().map_or_else(String::new, |(key, _)| (*key).to_owned()),
                operations: values.into_values().flatten().collect::<BTreeSet<u64>>().into_iter().collect(),
                what: format!("dot ({}, {}) names {names}", dot.actor, dot.seq),
            }
        })
        .collect()
}

#[cfg(test)]
mod tests;
