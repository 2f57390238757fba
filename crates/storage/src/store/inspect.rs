//! Offline inspection of a stopped node's store: statistics about its records, and a list of faults.
//!
//! Inspection changes nothing, and continues past corrupt records.

use std::collections::BTreeMap;

use super::hints::{HintBacklog, read_hint};
use super::scan::{RecordCursor, read_state};
use crate::engine::{ColumnFamily, Engine, ReadError};
use crate::format::{self, IDENTITY, IdentityBody, LeafDigestBody, RecordError};
use crate::key::{GroupLayout, StoreKey};
use crate::version::{DotSet, KeyState};
use bytes::Bytes;
use chinwag_merkle::ReplicaGroup;

/// The most faults that are described. All faults are counted.
const FAULTS_MAX: usize = 100;

/// The result of inspecting all records of an engine.
#[derive(Debug, Clone, Default)]
pub struct Inspection {
    /// The data directory's id and last generation; see [`StoreIdentity`](super::StoreIdentity). `None` if
    /// the identity record is missing or corrupt.
    pub identity: Option<(u64, u64)>,
    /// The number of partitions for which replica clocks are kept.
    pub partitions: Option<u32>,
    /// The uncompressed size of each column family, in the order of [`ColumnFamily::ALL`].
    pub families: [ColumnFamilySize; ColumnFamily::ALL.len()],
    /// A histogram: the number of keys for each number of siblings, counting tombstones as siblings.
    pub siblings: BTreeMap<usize, u64>,
    /// The number of versions that are tombstones.
    pub tombstones: u64,
    /// The hint backlog of each target.
    pub hints: Vec<HintBacklog>,
    /// The replica groups that have a replica clock, each with the number of actors in that clock.
    pub clocks: BTreeMap<ReplicaGroup, usize>,
    /// The named metadata records.
    pub metadata: BTreeMap<String, Bytes>,
    /// The assignment of keys to replica groups, if the identity record is readable.
    layout: Option<GroupLayout>,
    /// The first 100 faults.
    pub faults: Vec<InspectionFault>,
    /// The total number of faults.
    pub fault_count: u64,
}

/// The size of a column family.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ColumnFamilySize {
    /// The number of records.
    pub records: u64,
    /// The total length of the raw keys and records, in bytes.
    pub bytes: u64,
}

/// A fault that an inspection found.
#[derive(Debug, Clone)]
pub struct InspectionFault {
    /// The column family of the faulty record. `None` if the fault is in a file and not in one record.
    pub family: Option<ColumnFamily>,
    /// The record's key, described for an operator; `None` if it is unknown.
    pub location: Option<String>,
    /// A description of the fault.
    pub reason: String,
}

/// A record that [`inspect`] passes to its visitor.
#[derive(Debug)]
pub enum InspectedRecord<'a> {
    /// A key state.
    State {
        /// The key's replica group, if the identity record is readable.
        group: Option<ReplicaGroup>,
        /// The key.
        key: &'a StoreKey,
        /// The key's stored state.
        state: &'a KeyState,
    },
    /// A hint.
    Hint {
        /// The node that the hint is for.
        target: u64,
        /// The key.
        key: &'a StoreKey,
        /// The hinted state.
        state: &'a KeyState,
    },
    /// A record of another kind, or a corrupt record.
    Other,
}

/// Reads and verifies all records of `engine`, and passes each to `visit`.
///
/// # Errors
/// [`ReadError::Io`] and [`ReadError::Rejected`]. Corruption is reported in the result, not as an error.
pub fn inspect(
    engine: &dyn Engine,
    mut visit: impl FnMut(InspectedRecord<'_>),
) -> Result<Inspection, ReadError> {
    let mut inspection = Inspection::default();
    let losses = engine.take_losses();
    for corruption in &losses.corruptions {
        inspection.add_fault(None, None, corruption);
    }
    if losses.is_tail_uncertain {
        let reason = "the end of the write-ahead log is incomplete, after a crash or through corruption";
        inspection.add_fault(None, None, reason);
    }
    // The keys come after the metadata, which says how they belong to replica groups.
    inspection.inspect_metadata(engine, &mut visit)?;
    for family in ColumnFamily::ALL {
        match family {
            ColumnFamily::Meta => {}
            ColumnFamily::Keys => inspection.inspect_keys(engine, &mut visit)?,
            ColumnFamily::Hints => inspection.inspect_hints(engine, &mut visit)?,
            ColumnFamily::Clocks => inspection.inspect_clocks(engine, &mut visit)?,
            ColumnFamily::LeafDigests => {
                inspection.verify(engine, family, &mut visit, format::decode_record::<LeafDigestBody>)?
            }
            ColumnFamily::DirtyLeaves => {
                inspection.verify(engine, family, &mut visit, format::decode_record::<()>)?
            }
            ColumnFamily::Registers
            | ColumnFamily::RegisterTombstones
            | ColumnFamily::Index
            | ColumnFamily::ChangeLog => {
                let check =
                    |family, key: &[u8], record: &[u8]| format::checked_body(family, key, record).map(drop);
                inspection.verify(engine, family, &mut visit, check)?;
            }
        }
    }
    Ok(inspection)
}

impl Inspection {
    /// The size of a column family.
    #[must_use]
    pub fn size(&self, family: ColumnFamily) -> ColumnFamilySize {
        self.families[family.index()]
    }

    fn inspect_metadata(
        &mut self,
        engine: &dyn Engine,
        visit: &mut impl FnMut(InspectedRecord<'_>),
    ) -> Result<(), ReadError> {
        let mut records = RecordCursor::new(ColumnFamily::Meta, Bytes::new(), None);
        while let Some((raw_key, record)) = records.next(engine)? {
            self.count(ColumnFamily::Meta, &raw_key, &record);
            visit(InspectedRecord::Other);
            let read = if raw_key == IDENTITY {
                format::decode_record::<IdentityBody>(ColumnFamily::Meta, &raw_key, &record)
                    .map(|body| self.identify(body))
            } else {
                format::decode_record::<Bytes>(ColumnFamily::Meta, &raw_key, &record)
                    .map(|value| self.add_metadata(&raw_key, value))
            };
            self.report(ColumnFamily::Meta, &raw_key, read);
        }
        if self.identity.is_none() {
            self.add_fault(Some(ColumnFamily::Meta), None, "the data directory's identity record is missing");
        }
        Ok(())
    }

    fn add_metadata(&mut self, raw_key: &Bytes, value: Bytes) {
        if let Some(name) = format::parse_metadata_key(raw_key) {
            self.metadata.insert(name, value);
        }
    }

    fn identify(&mut self, body: IdentityBody) {
        let IdentityBody { directory, generation, partitions, class, bucket_classes } = body;
        self.identity = Some((directory, generation));
        self.partitions = Some(partitions);
        self.layout = GroupLayout::new(partitions, class, bucket_classes);
    }

    fn inspect_clocks(
        &mut self,
        engine: &dyn Engine,
        visit: &mut impl FnMut(InspectedRecord<'_>),
    ) -> Result<(), ReadError> {
        let mut records = RecordCursor::new(ColumnFamily::Clocks, Bytes::new(), None);
        while let Some((raw_key, record)) = records.next(engine)? {
            self.count(ColumnFamily::Clocks, &raw_key, &record);
            visit(InspectedRecord::Other);
            let group = format::parse_clock_key(&raw_key).ok_or(RecordError::Truncated);
            let read = group.and_then(|group| {
                let clock: DotSet = format::decode_record(ColumnFamily::Clocks, &raw_key, &record)?;
                *self.clocks.entry(group).or_default() += clock.actors().len();
                Ok(())
            });
            self.report(ColumnFamily::Clocks, &raw_key, read);
        }
        Ok(())
    }

    fn inspect_keys(
        &mut self,
        engine: &dyn Engine,
        visit: &mut impl FnMut(InspectedRecord<'_>),
    ) -> Result<(), ReadError> {
        let mut records = RecordCursor::new(ColumnFamily::Keys, Bytes::new(), None);
        while let Some((raw_key, record)) = records.next(engine)? {
            self.count(ColumnFamily::Keys, &raw_key, &record);
            match read_state(&raw_key, &record) {
                Ok((key, state)) => {
                    let group = self.layout.as_ref().map(|layout| layout.group_of(&key));
                    visit(InspectedRecord::State { group, key: &key, state: &state });
                    self.count_siblings(&state);
                }
                Err(error) => {
                    visit(InspectedRecord::Other);
                    self.report(ColumnFamily::Keys, &raw_key, Err(error));
                }
            }
        }
        Ok(())
    }

    fn count_siblings(&mut self, state: &KeyState) {
        *self.siblings.entry(state.siblings().len()).or_default() += 1;
        let tombstones = state.siblings().iter().filter(|it| it.is_tombstone());
        self.tombstones += tombstones.count() as u64;
    }

    fn inspect_hints(
        &mut self,
        engine: &dyn Engine,
        visit: &mut impl FnMut(InspectedRecord<'_>),
    ) -> Result<(), ReadError> {
        let mut records = RecordCursor::new(ColumnFamily::Hints, Bytes::new(), None);
        while let Some((raw_key, record)) = records.next(engine)? {
            self.count(ColumnFamily::Hints, &raw_key, &record);
            match read_hint(&raw_key, &record) {
                Ok((target, key, hint)) => {
                    visit(InspectedRecord::Hint { target, key: &key, state: &hint.state });
                    self.add_hint(target, (raw_key.len() + record.len()) as u64, hint.stored_at_ms);
                }
                Err(error) => {
                    visit(InspectedRecord::Other);
                    self.report(ColumnFamily::Hints, &raw_key, Err(error));
                }
            }
        }
        Ok(())
    }

    /// Counts the records of `family`, and reports those that `open` rejects.
    fn verify<T>(
        &mut self,
        engine: &dyn Engine,
        family: ColumnFamily,
        visit: &mut impl FnMut(InspectedRecord<'_>),
        open: impl Fn(ColumnFamily, &[u8], &[u8]) -> Result<T, RecordError>,
    ) -> Result<(), ReadError> {
        let mut records = RecordCursor::new(family, Bytes::new(), None);
        while let Some((raw_key, record)) = records.next(engine)? {
            self.count(family, &raw_key, &record);
            visit(InspectedRecord::Other);
            self.report(family, &raw_key, open(family, &raw_key, &record).map(drop));
        }
        Ok(())
    }

    /// Adds a hint to its target's backlog. Hints must arrive in order of target.
    fn add_hint(&mut self, target: u64, bytes: u64, stored_at_ms: u64) {
        match self.hints.last_mut() {
            Some(backlog) if backlog.target == target => {
                backlog.hints += 1;
                backlog.bytes += bytes;
                backlog.oldest_ms = backlog.oldest_ms.min(stored_at_ms);
            }
            Some(_) | None => {
                self.hints.push(HintBacklog { target, hints: 1, bytes, oldest_ms: stored_at_ms })
            }
        }
    }

    fn count(&mut self, family: ColumnFamily, raw_key: &Bytes, record: &Bytes) {
        let size = &mut self.families[family.index()];
        size.records += 1;
        size.bytes += (raw_key.len() + record.len()) as u64;
    }

    fn report(&mut self, family: ColumnFamily, raw_key: &Bytes, read: Result<(), RecordError>) {
        if let Err(error) = read {
            self.add_fault(Some(family), Some(raw_key), &error.to_string());
        }
    }

    fn add_fault(&mut self, family: Option<ColumnFamily>, raw_key: Option<&Bytes>, reason: &str) {
        self.fault_count += 1;
        if self.faults.len() < FAULTS_MAX {
            let place = family.zip(raw_key).map(|(family, place)| format::describe_key(family, place));
            self.faults.push(InspectionFault { family, location: place, reason: reason.to_owned() });
        }
    }
}
