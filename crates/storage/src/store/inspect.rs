//! Owns looking through everything an engine holds, for a stopped member: what there is, and what is wrong with it.
//! Refuses to change anything, and to stop at what is damaged.

use std::collections::BTreeMap;

use super::hints::{Backlog, read_hint};
use super::scan::{Records, read_state};
use crate::engine::{Engine, ReadError, Table};
use crate::format::{self, BadRecord, IDENTITY, IdentityBody, SumBody};
use crate::key::{Layout, StoreKey};
use crate::version::{Causal, Content, KeyState};
use bytes::Bytes;
use chinwag_merkle::TreeId;

/// Of the records with a fault this many are described; all are counted.
const FAULTS_MAX: usize = 100;

/// What an engine holds.
#[derive(Debug, Clone, Default)]
pub struct Inspection {
    /// Which directory it is and its last generation, see [`Identity`](super::Identity); `None` if it never was a member's,
    /// or no longer knows.
    pub identity: Option<(u64, u64)>,
    /// How many partitions its clocks are kept for.
    pub partitions: Option<u32>,
    /// Records and their bytes by table, as they were written and before compression, in the order of [`Table::ALL`].
    pub tables: [Size; Table::ALL.len()],
    /// Keys by the number of their siblings, tombstones included.
    pub siblings: BTreeMap<usize, u64>,
    /// Versions that are tombstones.
    pub tombstones: u64,
    /// Hints by target.
    pub hints: Vec<Backlog>,
    /// The trees that have a clock, and how many actors each knows.
    pub clocks: BTreeMap<TreeId, usize>,
    /// What the member noted, by name.
    pub notes: BTreeMap<String, Bytes>,
    /// How keys belong to trees, if the directory knows.
    layout: Option<Layout>,
    /// What is wrong, the first of it.
    pub faults: Vec<Fault>,
    /// How much is wrong.
    pub fault_count: u64,
}

/// How much a table holds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Size {
    /// Records.
    pub records: u64,
    /// Bytes of their keys and bodies.
    pub bytes: u64,
}

/// Something that is wrong.
#[derive(Debug, Clone)]
pub struct Fault {
    /// The table of the faulty record. `None` if the fault is in a file and not in one record.
    pub table: Option<Table>,
    /// Where in it, for a person; `None` if that is not known.
    pub place: Option<String>,
    /// What.
    pub reason: String,
}

/// One thing an engine holds, as it is come by.
#[derive(Debug)]
pub enum Item<'a> {
    /// A key of this tree.
    State {
        /// The key's tree, if the directory knows how keys belong to trees.
        tree: Option<TreeId>,
        /// The key.
        key: &'a StoreKey,
        /// What is stored of it.
        state: &'a KeyState,
    },
    /// A hint.
    Hint {
        /// For whom.
        target: u64,
        /// The key.
        key: &'a StoreKey,
        /// What is parked of it.
        state: &'a KeyState,
    },
    /// A record of another kind, or one with a fault.
    Other,
}

/// Looks through all that `engine` holds; `visit` sees each record as it is read.
///
/// # Errors
/// [`ReadError::Io`] and [`ReadError::Refused`]; damage is not an error but a finding.
pub fn inspect(engine: &dyn Engine, mut visit: impl FnMut(Item<'_>)) -> Result<Inspection, ReadError> {
    let mut found = Inspection::default();
    let losses = engine.take_losses();
    for corruption in &losses.corruptions {
        found.fault(None, None, corruption);
    }
    if losses.is_tail_uncertain {
        let reason = "the end of the write-ahead log is incomplete, after a crash or through corruption";
        found.fault(None, None, reason);
    }
    // The keys come after the metadata, which says how they belong to replica groups.
    found.look_at_meta(engine, &mut visit)?;
    for table in Table::ALL {
        match table {
            Table::Meta => {}
            Table::Keys => found.look_at_keys(engine, &mut visit)?,
            Table::Hints => found.look_at_hints(engine, &mut visit)?,
            Table::Clocks => found.look_at_clocks(engine, &mut visit)?,
            Table::Sums => found.verify(engine, table, &mut visit, format::open::<SumBody>)?,
            Table::Marks => found.verify(engine, table, &mut visit, format::open::<()>)?,
            Table::Registers | Table::Absences | Table::Index | Table::Journal => {
                let check =
                    |table, key: &[u8], record: &[u8]| format::checked_body(table, key, record).map(drop);
                found.verify(engine, table, &mut visit, check)?;
            }
        }
    }
    Ok(found)
}

impl Inspection {
    /// How much a table holds.
    #[must_use]
    pub fn size(&self, table: Table) -> Size {
        self.tables[table.index()]
    }

    fn look_at_meta(
        &mut self,
        engine: &dyn Engine,
        visit: &mut impl FnMut(Item<'_>),
    ) -> Result<(), ReadError> {
        let mut records = Records::new(Table::Meta, Bytes::new(), None);
        while let Some((place, record)) = records.next(engine)? {
            self.count(Table::Meta, &place, &record);
            visit(Item::Other);
            let read = if place == IDENTITY {
                format::open::<IdentityBody>(Table::Meta, &place, &record).map(|body| self.identify(body))
            } else {
                format::open::<Bytes>(Table::Meta, &place, &record).map(|note| self.keep_note(&place, note))
            };
            self.report(Table::Meta, &place, read);
        }
        if self.identity.is_none() {
            self.fault(Some(Table::Meta), None, "the directory does not know who it is");
        }
        Ok(())
    }

    fn keep_note(&mut self, place: &Bytes, note: Bytes) {
        if let Some(name) = format::parse_note_key(place) {
            self.notes.insert(name, note);
        }
    }

    fn identify(&mut self, body: IdentityBody) {
        let IdentityBody { directory, generation, partitions, n, own_n } = body;
        self.identity = Some((directory, generation));
        self.partitions = Some(partitions);
        self.layout = Layout::new(partitions, n, own_n);
    }

    fn look_at_clocks(
        &mut self,
        engine: &dyn Engine,
        visit: &mut impl FnMut(Item<'_>),
    ) -> Result<(), ReadError> {
        let mut records = Records::new(Table::Clocks, Bytes::new(), None);
        while let Some((place, record)) = records.next(engine)? {
            self.count(Table::Clocks, &place, &record);
            visit(Item::Other);
            let tree = format::parse_clock_key(&place).ok_or(BadRecord::Truncated);
            let read = tree.and_then(|tree| {
                let clock: Causal = format::open(Table::Clocks, &place, &record)?;
                *self.clocks.entry(tree).or_default() += clock.actors().len();
                Ok(())
            });
            self.report(Table::Clocks, &place, read);
        }
        Ok(())
    }

    fn look_at_keys(
        &mut self,
        engine: &dyn Engine,
        visit: &mut impl FnMut(Item<'_>),
    ) -> Result<(), ReadError> {
        let mut records = Records::new(Table::Keys, Bytes::new(), None);
        while let Some((place, record)) = records.next(engine)? {
            self.count(Table::Keys, &place, &record);
            match read_state(&place, &record) {
                Ok((key, state)) => {
                    let tree = self.layout.as_ref().map(|layout| layout.tree_of(&key));
                    visit(Item::State { tree, key: &key, state: &state });
                    self.look_at_state(&state);
                }
                Err(bad) => {
                    visit(Item::Other);
                    self.report(Table::Keys, &place, Err(bad));
                }
            }
        }
        Ok(())
    }

    fn look_at_state(&mut self, state: &KeyState) {
        *self.siblings.entry(state.siblings().len()).or_default() += 1;
        let tombstones = state.siblings().iter().filter(|it| it.content == Content::Tombstone);
        self.tombstones += tombstones.count() as u64;
    }

    fn look_at_hints(
        &mut self,
        engine: &dyn Engine,
        visit: &mut impl FnMut(Item<'_>),
    ) -> Result<(), ReadError> {
        let mut records = Records::new(Table::Hints, Bytes::new(), None);
        while let Some((place, record)) = records.next(engine)? {
            self.count(Table::Hints, &place, &record);
            match read_hint(&place, &record) {
                Ok((target, key, hint)) => {
                    visit(Item::Hint { target, key: &key, state: &hint.state });
                    self.add_hint(target, (place.len() + record.len()) as u64, hint.parked_at);
                }
                Err(bad) => {
                    visit(Item::Other);
                    self.report(Table::Hints, &place, Err(bad));
                }
            }
        }
        Ok(())
    }

    /// Counts the records of `table`, and reports those that `open` rejects.
    fn verify<T>(
        &mut self,
        engine: &dyn Engine,
        table: Table,
        visit: &mut impl FnMut(Item<'_>),
        open: impl Fn(Table, &[u8], &[u8]) -> Result<T, BadRecord>,
    ) -> Result<(), ReadError> {
        let mut records = Records::new(table, Bytes::new(), None);
        while let Some((place, record)) = records.next(engine)? {
            self.count(table, &place, &record);
            visit(Item::Other);
            self.report(table, &place, open(table, &place, &record).map(drop));
        }
        Ok(())
    }

    /// Hints come in order of their targets.
    fn add_hint(&mut self, target: u64, bytes: u64, parked_at: u64) {
        match self.hints.last_mut() {
            Some(backlog) if backlog.target == target => {
                backlog.hints += 1;
                backlog.bytes += bytes;
                backlog.oldest = backlog.oldest.min(parked_at);
            }
            Some(_) | None => self.hints.push(Backlog { target, hints: 1, bytes, oldest: parked_at }),
        }
    }

    fn count(&mut self, table: Table, place: &Bytes, record: &Bytes) {
        let size = &mut self.tables[table.index()];
        size.records += 1;
        size.bytes += (place.len() + record.len()) as u64;
    }

    fn report(&mut self, table: Table, place: &Bytes, read: Result<(), BadRecord>) {
        if let Err(bad) = read {
            self.fault(Some(table), Some(place), &bad.to_string());
        }
    }

    fn fault(&mut self, table: Option<Table>, place: Option<&Bytes>, reason: &str) {
        self.fault_count += 1;
        if self.faults.len() < FAULTS_MAX {
            let place = table.zip(place).map(|(table, place)| format::in_words(table, place));
            self.faults.push(Fault { table, place, reason: reason.to_owned() });
        }
    }
}
