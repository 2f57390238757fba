//! Invariants of a run, checked against its history and the final state of the replicas after the cluster has
//! become quiescent. Each check returns the violations that it found. The checks rely on client observations
//! and replica contents, never on the store's clocks.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::compact::CompactHistory;
use crate::history::{DataModel, Operation, OperationKind, OperationOutcome, RecordedDot, RecordedVersion};
use crate::metrics::{VisibilityEvidence, WriteOrder, WriteSet};

mod causality;
mod data_types;
mod lww;
mod quorums;

use causality::resurrected_on;
pub(crate) use causality::{false_concurrency_on, false_dominance_on};
pub use data_types::{DataTypeCheck, bounds_only_note, check_data_type_invariants};
pub use lww::lost_to_older_writes;
pub use quorums::missed_by_quorums;

/// The contents of every replica at the end of a run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FinalState {
    /// The versions by replica name and key. A replica that could not be queried is absent, and counts as
    /// empty.
    pub replicas: BTreeMap<String, BTreeMap<String, BTreeSet<RecordedVersion>>>,
}

/// An invariant that a run must satisfy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Invariant {
    /// An acknowledged write is stored or superseded, unless all of its copies may have been on lost disks.
    AcknowledgedWriteKept,
    /// In a last-writer-wins bucket, no acknowledged write is replaced by an older one.
    LastWriterWins,
    /// Every value that is read or stored was put to that key by a write that was not rejected. No read
    /// of a counter exceeds the attempted increments.
    ValueWritten,
    /// All primaries of a key store the same versions.
    Converged,
    /// A dot never identifies more than one value.
    DotUnique,
    /// Every node considers every other node alive.
    ViewComplete,
    /// No sibling that a read returns supersedes another.
    FalseConcurrency,
    /// No primary stores a version that an acknowledged put or delete superseded. No element that was
    /// removed from a set returns.
    NoResurrection,
    /// Every write that a read's causal context covers was returned or superseded.
    FalseDominance,
    /// No node keeps a hint for a peer that it considers alive.
    HintsDrained,
    /// Each node's Merkle trees match its stored records.
    MerkleTreesConsistent,
    /// No task of a node keeps running after the node has stopped.
    TasksEnded,
    /// No internal queue exceeds its limit.
    QueuesBounded,
    /// All nodes that know an epoch agree on its ring ownership.
    OneRingPerEpoch,
    /// At the end no partition is moving, and every node stores exactly the partitions that it owns.
    RebalanceComplete,
    /// With strict quorums, a quorum read sees every write that a quorum acknowledged before the read was
    /// sent.
    QuorumsOverlap,
    /// A read with a maximum staleness sees every write that an overlapping quorum acknowledged more than that
    /// time before the read was sent.
    StalenessBounded,
    /// No read violates the guarantees of its session.
    SessionGuarantees,
    /// The operations on a register are linearizable, and its versions increase in the linearization order.
    Linearizable,
    /// No node panics, exits without an injected write error, or fails to start again.
    NodesSurvive,
    /// The removal of one dead node is not rejected as a loss of data while all other nodes respond and
    /// have complete copies.
    RemovalAccepted,
    /// A watcher that applies all responses in order ends with the values that the keys hold.
    WatchConverged,
    /// A complete listing has every key that a quorum read would find, and no key that was never written.
    ListingComplete,
}

impl Invariant {
    /// Returns true if the invariant is checked on the final state, for which the nodes must have finished their work.
    #[must_use]
    pub const fn needs_recovery(self) -> bool {
        matches!(
            self,
            Self::AcknowledgedWriteKept
                | Self::LastWriterWins
                | Self::Converged
                | Self::ViewComplete
                | Self::NoResurrection
                | Self::HintsDrained
                | Self::RebalanceComplete
                | Self::WatchConverged
        )
    }
}

/// One violation of an invariant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InvariantViolation {
    /// The invariant that was violated.
    pub invariant: Invariant,
    /// The key on which the violation was observed.
    pub key: String,
    /// The ids of the operations involved.
    pub operations: Vec<u64>,
    /// A one-sentence description.
    pub description: String,
}

impl FinalState {
    /// Returns the state restricted to the replicas that `owners` lists for each key.
    #[must_use]
    pub fn restricted_to(&self, owners: &BTreeMap<String, Vec<String>>) -> Self {
        let mut owned = self.clone();
        for (replica, keys) in owned.replicas.iter_mut() {
            keys.retain(|key, _| owners.get(key).is_some_and(|owners| owners.contains(replica)));
        }
        owned
    }

    /// Returns the keys that the replicas store, each once for every replica that stores it.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.replicas.values().flat_map(|keys| keys.keys().map(String::as_str))
    }

    /// Returns every version of a key that any replica stores.
    pub(crate) fn stored_versions(&self, key: &str) -> BTreeSet<&RecordedVersion> {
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

/// The stored versions of one key, each with the name of its replica.
type StoredVersions<'a> = Vec<(&'a str, &'a RecordedVersion)>;

/// Finds acknowledged writes that are neither stored on any replica nor superseded, directly or transitively,
/// by a stored write. A write supersedes the versions returned by the operation whose causal context it
/// supplied.
///
/// A delete counts as preserved if none of the versions that it deleted is stored, even if its tombstone was
/// purged. A delete with an unknown outcome also explains the absence of the versions that it superseded.
///
/// Under the register model, a stored put supersedes every write except those that began after it completed.
///
/// A write acknowledged by at most `disks_lost` replicas may have been on exactly the lost disks, so it is
/// not reported.
#[must_use]
pub fn lost_acknowledged_writes(
    history: &CompactHistory,
    state: &FinalState,
    disks_lost: usize,
) -> Vec<InvariantViolation> {
    let evidence = match history.model() {
        DataModel::Siblings => VisibilityEvidence::Returned,
        model => VisibilityEvidence::for_model(model),
    };
    let lost = |(key, operations): (&str, Vec<Operation>)| {
        lost_on_key(key, &WriteOrder::new(operations.iter().collect(), evidence), state, disks_lost)
    };
    history.by_key().flat_map(lost).collect()
}

/// Runs the checks for keys with siblings: [lost writes](lost_acknowledged_writes), false concurrency, false
/// dominance, and superseded values that are still stored. The last check uses `owners`, the part of `state`
/// that is on the keys' primaries.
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
    // A delete is visible to itself, so one whose tombstone is stored is excluded here. It is preserved
    // through that tombstone.
    let effective = deletes.filter(|&write_index| {
        !stored.iter().any(|&stored| order.visible_to_write(write_index).contains(stored))
    });
    let known = stored
        .iter()
        .copied()
        .chain(effective)
        .flat_map(|write_index| order.visible_to_write(write_index).ranges());
    let preserved = WriteSet::union(known.copied().collect());
    // An acknowledged write had at least one copy, even if its replicas were not recorded.
    let survives_disk_loss = |write: &Operation| write.replicas.len().max(1) > disks_lost;
    let durable =
        order.writes().filter(|(_, write)| write.is_acknowledged_write() && survives_disk_loss(write));
    let lost = durable.filter(|&(write_index, _)| !preserved.contains(write_index));
    lost.map(|(_, write)| lost_write_violation(key, write)).collect()
}

fn lost_write_violation(key: &str, write: &Operation) -> InvariantViolation {
    let description = match &write.value {
        Some(value) => {
            format!("{value} was acknowledged at {}, but is neither stored nor superseded", write.level)
        }
        None => format!("a delete was acknowledged at {}, but a deleted value is still stored", write.level),
    };
    InvariantViolation {
        invariant: Invariant::AcknowledgedWriteKept,
        key: key.to_owned(),
        operations: vec![write.id],
        description,
    }
}

/// Finds values that a read returned or a replica stores, although no put wrote them to that key, the put was
/// rejected, or the read ended before the put was sent.
#[must_use]
pub fn unwritten_values(history: &CompactHistory, state: &FinalState) -> Vec<InvariantViolation> {
    let mut stored = state.by_key();
    let in_history = history.by_key().flat_map(|(key, operations)| {
        let stored = stored.remove(key).unwrap_or_default();
        unwritten_on_key(key, &operations, &stored)
    });
    let mut unwritten: Vec<InvariantViolation> = in_history.collect();
    // The remaining keys have no operations in the history.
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
            None => "which was never written to this key",
            Some(put) if matches!(put.outcome, OperationOutcome::Rejected { .. }) => "whose put was rejected",
            Some(put) if read.and_then(|read| read.done).is_some_and(|done| done < put.sent) => {
                "which had not been written yet"
            }
            Some(_) => return None,
        };
        let operations = read.into_iter().chain(put).map(|op| op.id).collect();
        let description = format!("{by} {value}, {fault}");
        Some(InvariantViolation {
            invariant: Invariant::ValueWritten,
            key: key.to_owned(),
            operations,
            description,
        })
    };
    let reads = operations.iter().flat_map(|read| read.returned.iter().map(move |version| (read, version)));
    let read = reads.filter_map(|(read, version)| check(version, Some(read), "a get returned"));
    let stored =
        stored.iter().filter_map(|(replica, version)| check(version, None, &format!("{replica} stores")));
    read.chain(stored).collect()
}

/// Finds keys whose primaries, as listed in `owners`, do not all store the same versions. A key with only
/// tombstones counts as absent, because each replica purges tombstones independently.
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
            .map(|(versions, owners)| format!("on {}: {}", owners.join(", "), format_versions(versions)));
        (by_versions.len() > 1).then(|| InvariantViolation {
            invariant: Invariant::Converged,
            key: key.clone(),
            operations: Vec::new(),
            description: sets.collect::<Vec<_>>().join("; "),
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

/// Finds dots that identify two different versions (two values, a value and a tombstone, or values of two
/// keys) in write responses, read results and replica contents. Sequence numbers are per partition, so
/// `partition_of` must map each key to its partition.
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

/// Runs [`reused_dots`] on one partition. `keys` maps each of its keys to the key's number in the history, if
/// it has one.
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
                description: format!(
                    "dot ({}, {}) was assigned to several versions: {names}",
                    dot.actor, dot.seq
                ),
            }
        })
        .collect()
}

#[cfg(test)]
mod tests;
