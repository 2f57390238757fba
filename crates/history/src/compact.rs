//! A compact in-memory history with interned strings. It uses less than 100 bytes per operation, so ten
//! million operations fit in 1 GiB. It keeps only the fields that metrics and checks need: the names of
//! responding replicas, spans and error messages are dropped.

use std::collections::BTreeMap;
use std::io::BufRead;

use crate::history::{
    ConsistencyLevel, DataModel, History, HistoryHeader, HistoryReadError, HistoryReader, HistoryRecord,
    Operation, OperationOutcome, RecordedDot, RecordedVersion, Region,
};

mod entry;
mod intern;
mod packed;

pub(crate) use entry::{CompactOperation, NEVER};
use entry::{DELAY_OVERFLOW, KindAndOutcome, NO_BASIS, OutcomeCode};
use intern::{NONE, StringInterner};
use packed::VarintReader;

/// The clients' request timeout in nanoseconds, if the header states none.
const TIMEOUT_DEFAULT_NS: u64 = 1_000_000_000;

/// The node and the consistency level of a request. A history has few distinct combinations.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct RequestRoute {
    /// The interned name of the node that the client contacted.
    node: u32,
    level: ConsistencyLevel,
    /// See [`CompactHistory::is_local`].
    is_local: Option<bool>,
}

/// All operations of one history, in compact form.
#[derive(Debug, Default)]
pub struct CompactHistory {
    entries: Vec<CompactOperation>,
    model: DataModel,
    /// See [`HistoryHeader::compare_and_set`].
    pub(crate) compare_and_set: bool,
    /// See [`HistoryHeader::regions`].
    pub(crate) regions: Vec<Region>,
    /// See [`HistoryHeader::max_staleness_ns`].
    pub(crate) max_staleness_ns: Option<u64>,
    /// The replication factor: the field `n` of [`HistoryHeader::configuration`].
    pub(crate) n: Option<u64>,
    /// Whether each read was sent at a planned time after a write: the field `workload` of
    /// [`HistoryHeader::configuration`] is `probe`.
    pub(crate) has_probes: bool,
    /// See [`HistoryHeader::delete_retention_ns`].
    pub(crate) delete_retention_ns: u64,
    /// The time by which the operations have been [widened](Self::widen) at both ends.
    pub(crate) clock_bound_ns: u64,
    timeout_ns: Option<u64>,
    measured_from_ns: u64,
    keys: StringInterner,
    values: StringInterner,
    dots: StringInterner,
    lists: StringInterner,
    contexts: StringInterner,
    nodes: StringInterner,
    /// The distinct routes of the operations.
    routes: Vec<RequestRoute>,
    /// The index of each route in `routes`.
    route_indexes: BTreeMap<RequestRoute, u32>,
    /// For each entry, an index into `routes`.
    entry_routes: Vec<u32>,
    /// The original session id of each session number.
    sessions: Vec<u32>,
    /// The session number of each original session id.
    session_numbers: BTreeMap<u32, u32>,
    /// The send delays in nanoseconds that are too large for an entry, by entry index.
    large_send_delays: BTreeMap<u32, u64>,
    /// Pairs of an entry index and its [`Operation::store_order`], sorted.
    store_orders: Vec<(u32, u64)>,
    /// The line on which each interned value was written.
    written_on: Vec<u32>,
    /// Indexes into `entries`, grouped by key.
    by_key: Vec<u32>,
    /// The offset of each key's group in `by_key`, followed by the total length.
    starts: Vec<u32>,
}

impl CompactHistory {
    /// Creates an empty history with the given data model.
    pub fn new(model: DataModel) -> Self {
        Self { model, ..Self::default() }
    }

    /// Creates an empty history with the settings of `header` that the analyses need.
    pub fn with_header(header: &HistoryHeader) -> Self {
        Self {
            compare_and_set: header.compare_and_set,
            regions: header.regions.clone(),
            max_staleness_ns: header.max_staleness_ns,
            n: header.configuration["n_max"].as_u64().or_else(|| header.configuration["n"].as_u64()),
            has_probes: header.configuration["workload"] == "probe",
            delete_retention_ns: header.delete_retention_ns,
            timeout_ns: header.timeout_ns,
            ..Self::new(header.model)
        }
    }

    /// Reads a history file line by line and validates the assumptions of the analyses: ids and written
    /// values are unique, and no operation ends before it was sent.
    ///
    /// # Errors
    /// Returns the first [`HistoryReadError`] encountered. Duplicate ids are detected only after the whole
    /// file has been read.
    pub fn read(source: impl BufRead) -> Result<Self, HistoryReadError> {
        let mut reader = HistoryReader::new(source)?;
        let mut compact = Self::with_header(reader.header());
        let mut lines: Vec<u32> = Vec::new();
        while let Some(record) = reader.next().transpose()? {
            let operation = match record {
                HistoryRecord::Operation(operation) => operation,
                HistoryRecord::MeasuredFrom(time_ns) => {
                    compact.set_measured_from_ns(time_ns);
                    continue;
                }
                HistoryRecord::Event(_) | HistoryRecord::Link(_) | HistoryRecord::Repair(_) => continue,
            };
            let line = reader.line();
            operation.validate(line, compact.model)?;
            compact.push(&operation);
            compact.record_written_value(&operation, line)?;
            lines.push(to_u32(line));
        }
        compact.check_unique_ids(&lines)?;
        compact.seal();
        Ok(compact)
    }

    /// Converts an in-memory history. Unlike a file, it may write the same value twice.
    #[must_use]
    pub fn from_history(history: &History) -> Self {
        let mut compact =
            Self { measured_from_ns: history.measured_from_ns, ..Self::with_header(&history.header) };
        for operation in &history.operations {
            compact.push(operation);
        }
        compact.seal();
        compact
    }

    /// Allows for clock skew between clients by moving every start earlier and every end later by `bound_ns`
    /// nanoseconds. A read that only some skews within the bound make stale is then uncertain.
    pub fn widen(&mut self, bound_ns: u64) {
        self.clock_bound_ns = bound_ns;
        for entry in &mut self.entries {
            entry.sent_ns = entry.sent_ns.saturating_sub(bound_ns);
            entry.done_ns =
                if entry.done_ns == NEVER { NEVER } else { entry.done_ns.saturating_add(bound_ns) };
        }
    }

    /// Returns the data model.
    #[must_use]
    pub fn model(&self) -> DataModel {
        self.model
    }

    /// Returns true if each read was sent at a planned time after a write, so that the reads give a t-visibility curve.
    #[must_use]
    pub fn has_probes(&self) -> bool {
        self.has_probes
    }

    /// Returns the clients' [request timeout](HistoryHeader::timeout_ns) in nanoseconds.
    pub(crate) fn timeout_ns(&self) -> u64 {
        self.timeout_ns.unwrap_or(TIMEOUT_DEFAULT_NS)
    }

    /// Returns the number of operations.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns true if there are no operations.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns true if any operation was rejected or has an unknown outcome.
    pub fn has_failures(&self) -> bool {
        self.entries().iter().any(|entry| !entry.is_answered())
    }

    /// Sets the start of the measurement, in nanoseconds since the start of the run.
    pub fn set_measured_from_ns(&mut self, time_ns: u64) {
        self.measured_from_ns = time_ns;
    }

    /// Returns the start of the measurement, in nanoseconds since the start of the run. Operations sent
    /// earlier are warm-up.
    #[must_use]
    pub fn measured_from_ns(&self) -> u64 {
        self.measured_from_ns
    }

    /// Returns the last timestamp in the history, in nanoseconds since the start of the run.
    #[must_use]
    pub fn end_ns(&self) -> u64 {
        let last =
            |entry: &CompactOperation| if entry.done_ns == NEVER { entry.sent_ns } else { entry.done_ns };
        self.entries.iter().map(last).max().unwrap_or(0)
    }

    pub(crate) fn entries(&self) -> &[CompactOperation] {
        &self.entries
    }

    /// Returns the number of distinct keys.
    pub fn key_count(&self) -> usize {
        self.keys.len()
    }

    /// Iterates over the distinct keys.
    pub fn key_names(&self) -> impl Iterator<Item = &str> {
        (0..self.key_count()).map(|number| self.key(number))
    }

    pub(crate) fn key(&self, number: usize) -> &str {
        text(self.keys.get(to_u32(number)))
    }

    /// Returns the entry indexes of one key's operations, in recorded order.
    pub(crate) fn entry_indexes(&self, key: usize) -> &[u32] {
        &self.by_key[self.starts[key] as usize..self.starts[key + 1] as usize]
    }

    /// Iterates over the keys, each with its [`operations`](Self::operations).
    pub fn by_key(&self) -> impl Iterator<Item = (&str, Vec<Operation>)> {
        (0..self.key_count()).map(|key| (self.key(key), self.operations(key)))
    }

    /// Returns the operations on the key with the given number, in recorded order.
    pub fn operations(&self, key: usize) -> Vec<Operation> {
        self.entry_indexes(key).iter().map(|&entry_index| self.operation(entry_index)).collect()
    }

    /// Returns an operation's scheduled send time, in nanoseconds since the start of the run.
    pub(crate) fn intended_ns(&self, entry_index: u32) -> u64 {
        let entry = &self.entries[entry_index as usize];
        let delay_ns = if entry.send_delay_ns == DELAY_OVERFLOW {
            self.large_send_delays[&entry_index]
        } else {
            u64::from(entry.send_delay_ns)
        };
        entry.sent_ns.saturating_sub(delay_ns)
    }

    /// Reconstructs one operation. Its key, node, replica names, spans and error message are left empty.
    pub(crate) fn operation(&self, entry_index: u32) -> Operation {
        let entry = &self.entries[entry_index as usize];
        let mut operation = Operation {
            id: entry.id,
            session: self.sessions[entry.session as usize],
            intended: self.intended_ns(entry_index),
            sent: entry.sent_ns,
            done: (entry.done_ns != NEVER).then_some(entry.done_ns),
            basis: (entry.basis != NO_BASIS).then_some(entry.basis),
            outcome: match entry.kind_and_outcome.outcome() {
                OutcomeCode::Ok => OperationOutcome::Ok,
                OutcomeCode::NotFound => OperationOutcome::NotFound,
                OutcomeCode::Rejected => OperationOutcome::Rejected { reason: String::new() },
                OutcomeCode::Unknown => OperationOutcome::Unknown { reason: String::new() },
            },
            replicas: vec![String::new(); usize::from(entry.replicas)],
            ..Operation::new(entry.id, 0, "", entry.kind(), self.level(entry_index), "")
        };
        if let Ok(found) = self.store_orders.binary_search_by_key(&entry_index, |&(index, _)| index) {
            operation.store_order = Some(self.store_orders[found].1);
        }
        let first = entry.written_or_returned;
        let second = entry.dot_or_context;
        if entry.is_write() {
            operation.value = (first != NONE).then(|| self.value(first));
            operation.dot = (second != NONE).then(|| VarintReader(self.dots.get(second)).dot()).flatten();
        } else {
            operation.returned = self.returned(first);
            operation.seen = (second != NONE).then(|| packed::decode_context(self.contexts.get(second)));
        }
        operation
    }

    /// Returns the index of the region of an operation's node, if that node is in a region.
    pub(crate) fn region(&self, entry_index: u32) -> Option<usize> {
        self.regions.iter().position(|region| region.contains(self.node(entry_index)))
    }

    /// Returns the [`region`](Self::region) of each of a key's [`operations`](Self::operations).
    pub(crate) fn regions_of_operations(&self, key: usize) -> Vec<Option<usize>> {
        self.entry_indexes(key).iter().map(|&entry_index| self.region(entry_index)).collect()
    }

    /// Returns the node that the client sent an operation to.
    pub(crate) fn node(&self, entry_index: u32) -> &str {
        text(self.nodes.get(self.route(entry_index).node))
    }

    /// Returns an operation's consistency level.
    pub(crate) fn level(&self, entry_index: u32) -> ConsistencyLevel {
        self.route(entry_index).level
    }

    /// Returns whether all replicas that responded to an operation were in the region of the node that the client
    /// contacted, or without regions, were that node. Returns `None` if the replicas are unknown.
    pub(crate) fn is_local(&self, entry_index: u32) -> Option<bool> {
        self.route(entry_index).is_local
    }

    fn route(&self, entry_index: u32) -> &RequestRoute {
        &self.routes[self.entry_routes[entry_index as usize] as usize]
    }

    /// Returns the number of sessions. They are numbered from 0.
    pub(crate) fn session_count(&self) -> usize {
        self.sessions.len()
    }

    fn value(&self, number: u32) -> String {
        text(self.values.get(number)).to_owned()
    }

    fn returned(&self, list: u32) -> Vec<RecordedVersion> {
        let mut numbers = VarintReader(if list == NONE { &[] } else { self.lists.get(list) });
        let version = |value: u64, dot: RecordedDot| RecordedVersion {
            // Value numbers are offset by one, so that 0 means a tombstone.
            value: value.checked_sub(1).and_then(|value| Some(self.value(u32::try_from(value).ok()?))),
            dot,
        };
        std::iter::from_fn(|| Some(version(numbers.next()?, numbers.dot()?))).collect()
    }

    /// Appends an operation. Call [`seal`](Self::seal) before querying the history.
    pub fn push(&mut self, operation: &Operation) {
        let (written_or_returned, dot_or_seen) = if operation.is_write() {
            let value = operation.value.as_ref();
            let value = value.map_or(NONE, |value| self.values.intern(value.as_bytes()));
            (value, self.dot(operation.dot))
        } else {
            self.intern_read_result(operation)
        };
        let next = to_u32(self.sessions.len());
        let session = *self.session_numbers.entry(operation.session).or_insert(next);
        if session == next {
            self.sessions.push(operation.session);
        }
        let outcome = match operation.outcome {
            OperationOutcome::Ok => OutcomeCode::Ok,
            OperationOutcome::NotFound => OutcomeCode::NotFound,
            OperationOutcome::Rejected { .. } => OutcomeCode::Rejected,
            OperationOutcome::Unknown { .. } => OutcomeCode::Unknown,
        };
        let entry = CompactOperation {
            id: operation.id,
            sent_ns: operation.sent,
            done_ns: operation.done.unwrap_or(NEVER),
            basis: operation.basis.unwrap_or(NO_BASIS),
            key: self.keys.intern(operation.key.as_bytes()),
            session,
            written_or_returned,
            dot_or_context: dot_or_seen,
            send_delay_ns: self.encode_send_delay(operation),
            kind_and_outcome: KindAndOutcome::new(operation.kind, outcome),
            replicas: u8::try_from(operation.replicas.len()).unwrap_or(u8::MAX),
        };
        self.store_orders.extend(operation.store_order.map(|order| (to_u32(self.entries.len()), order)));
        self.entries.push(entry);
        let region = self.regions.iter().find(|region| region.contains(&operation.node));
        let is_near = |replica: &String| region.map_or(*replica == operation.node, |it| it.contains(replica));
        let route = RequestRoute {
            node: self.nodes.intern(operation.node.as_bytes()),
            level: operation.level,
            is_local: (!operation.replicas.is_empty()).then(|| operation.replicas.iter().all(is_near)),
        };
        let route_index = self.route_indexes.entry(route).or_insert_with(|| {
            self.routes.push(route);
            to_u32(self.routes.len() - 1)
        });
        self.entry_routes.push(*route_index);
    }

    fn encode_send_delay(&mut self, operation: &Operation) -> u32 {
        let delay_ns = operation.sent.saturating_sub(operation.intended);
        u32::try_from(delay_ns).ok().filter(|&delay_ns| delay_ns != DELAY_OVERFLOW).unwrap_or_else(|| {
            self.large_send_delays.insert(to_u32(self.entries.len()), delay_ns);
            DELAY_OVERFLOW
        })
    }

    fn dot(&mut self, dot: Option<RecordedDot>) -> u32 {
        let Some(dot) = dot else { return NONE };
        let mut packed = Vec::new();
        packed::push_dot(&mut packed, dot);
        self.dots.intern(&packed)
    }

    fn intern_read_result(&mut self, operation: &Operation) -> (u32, u32) {
        let mut packed = Vec::new();
        for version in &operation.returned {
            let value = version.value.as_ref().map(|value| self.values.intern(value.as_bytes()));
            packed::push(&mut packed, value.map_or(0, |value| u64::from(value) + 1));
            packed::push_dot(&mut packed, version.dot);
        }
        let returned = if packed.is_empty() { NONE } else { self.lists.intern(&packed) };
        packed.clear();
        let seen = operation.seen.as_ref().map_or(NONE, |context| {
            packed::push_context(&mut packed, context);
            self.contexts.intern(&packed)
        });
        (returned, seen)
    }

    /// Records the line on which a value was written. Returns an error if the value was written before.
    fn record_written_value(&mut self, operation: &Operation, line: usize) -> Result<(), HistoryReadError> {
        let Some(value) = operation.unique_value(self.model) else { return Ok(()) };
        let at = self.values.intern(value.as_bytes()) as usize;
        let id = operation.id;
        if self.written_on.len() <= at {
            self.written_on.resize(at + 1, NONE);
        }
        match self.written_on[at] {
            first if first != NONE => {
                Err(HistoryReadError::ValueRepeated { line, id, first: first as usize })
            }
            _ => {
                self.written_on[at] = to_u32(line);
                Ok(())
            }
        }
    }

    fn check_unique_ids(&self, lines: &[u32]) -> Result<(), HistoryReadError> {
        // Strictly increasing ids are unique, so no index is needed.
        if self.entries.is_sorted_by(|one, next| one.id < next.id) {
            return Ok(());
        }
        let mut by_id: Vec<u32> = (0..to_u32(self.entries.len())).collect();
        by_id.sort_unstable_by_key(|&entry_index| (self.entries[entry_index as usize].id, entry_index));
        let id = |entry_index: u32| self.entries[entry_index as usize].id;
        let duplicates = by_id.array_windows().filter(|[one, next]| id(*one) == id(*next));
        let Some(&[first, entry_index]) = duplicates.min_by_key(|[_, entry_index]| *entry_index) else {
            return Ok(());
        };
        let line = |entry_index: u32| lines[entry_index as usize] as usize;
        Err(HistoryReadError::IdRepeated { line: line(entry_index), id: id(entry_index), first: line(first) })
    }

    /// Builds the index by key and frees the memory that only appending needs. No operation may be appended
    /// afterwards.
    pub fn seal(&mut self) {
        let Self { keys, values, dots, lists, contexts, nodes, .. } = self;
        for interned in [keys, values, dots, lists, contexts, nodes] {
            interned.seal();
        }
        (self.written_on, self.session_numbers) = (Vec::new(), BTreeMap::new());
        self.entries.shrink_to_fit();
        self.entry_routes.shrink_to_fit();
        let mut starts = vec![0u32; self.keys.len() + 1];
        for entry in &self.entries {
            starts[entry.key as usize + 1] += 1;
        }
        for key in 1..starts.len() {
            starts[key] += starts[key - 1];
        }
        let mut next = starts.clone();
        self.by_key = vec![0; self.entries.len()];
        for (entry_index, entry) in (0..).zip(&self.entries) {
            let at = &mut next[entry.key as usize];
            self.by_key[*at as usize] = entry_index;
            *at += 1;
        }
        self.starts = starts;
    }
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).expect("only texts were interned here")
}

fn to_u32(number: usize) -> u32 {
    u32::try_from(number).expect("a history has fewer than 2^32 operations")
}

#[cfg(test)]
mod tests;
