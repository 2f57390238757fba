//! The history recorder: receives operations as they finish, and either streams them to a file, so that long
//! runs need little memory, or keeps them all in memory. In both cases it also keeps a compact copy for
//! computing metrics.

use std::collections::VecDeque;
use std::fs::File;
use std::hash::{DefaultHasher, Hasher as _};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use chinwag_history::compact::CompactHistory;
use chinwag_history::history::{
    DataModel, History, HistoryHeader, HistoryWriter, Operation, Region, ScenarioEvent,
};
use parking_lot::Mutex;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::Instant;

use super::live_stats::{LevelStats, LiveStats};
use super::tracing::TraceResolver;
use crate::sessions::SessionCounters;

/// Where an experiment's history is stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HistoryStorage {
    /// In memory, with every field of every operation. Suitable for runs of up to about a million operations.
    Memory,
    /// Streamed to a new file at this path. Memory holds under 100 bytes per operation, plus a sample of at
    /// most 50,000 complete operations.
    File(PathBuf),
}

/// Records the operations of many sessions in one history. Clones share the same history.
#[derive(Debug, Clone)]
pub struct Recorder(Arc<Mutex<Recording>>);

/// How long a finished operation is held back, to collect the late messages between its coordinator and
/// replicas.
const TRACE_GRACE_PERIOD: Duration = Duration::from_secs(5);

/// The maximum number of operations that also stay in memory when the history is written to a file.
const MAX_SAMPLE: usize = 50_000;

#[derive(Debug)]
struct Recording {
    history: History,
    file: Option<HistoryFile>,
    compact_history: CompactHistory,
    resolver: Option<TraceResolver>,
    /// Created on first use, so that runs without a live display do not pay for it.
    live_stats: Option<LiveStats>,
    /// Finished operations that are waiting for late trace events, each with its finish time.
    waiting: VecDeque<(Instant, Operation)>,
    /// When writing to a file, an operation also stays in memory if the hash of its key has at least this
    /// many trailing zero bits.
    sample_bits: u32,
    session_counts: SessionCounters,
    subscriber: Option<UnboundedSender<Operation>>,
}

impl Recording {
    /// Stores the waiting operations for whose age `is_enough` returns true.
    fn flush_waiting(&mut self, is_enough: impl Fn(Duration) -> bool) {
        while let Some((_, mut operation)) =
            self.waiting.pop_front_if(|(finished_at, _)| is_enough(finished_at.elapsed()))
        {
            if let Some(resolver) = &self.resolver {
                resolver.attach_spans(&mut operation);
            }
            self.store(operation);
        }
        self.store_cluster_events();
    }

    /// Stores the link changes and repairs since the last call.
    fn store_cluster_events(&mut self) {
        let Some(resolver) = &self.resolver else { return };
        let changes = resolver.link_changes();
        let mut repairs = resolver.repairs();
        if let Some(file) = &mut self.file {
            for change in &changes {
                file.write(|writer| writer.link(change));
            }
            for repair in &repairs {
                file.write(|writer| writer.repair(repair));
            }
            repairs.retain(|repair| hash_trailing_zeros(&repair.key) >= self.sample_bits);
        }
        self.history.links.extend(changes);
        self.history.repairs.extend(repairs);
    }

    fn store(&mut self, operation: Operation) {
        let operations = &mut self.history.operations;
        let Some(file) = &mut self.file else { return operations.push(operation) };
        file.write(|writer| writer.operation(&operation));
        if hash_trailing_zeros(&operation.key) >= self.sample_bits {
            operations.push(operation);
        }
        // Evict whole keys, because a read can only be explained with all the writes of its key.
        while operations.len() > MAX_SAMPLE {
            self.sample_bits += 1;
            operations.retain(|operation| hash_trailing_zeros(&operation.key) >= self.sample_bits);
            self.history.repairs.retain(|repair| hash_trailing_zeros(&repair.key) >= self.sample_bits);
        }
    }
}

fn hash_trailing_zeros(key: &str) -> u32 {
    let mut hasher = DefaultHasher::new();
    hasher.write(key.as_bytes());
    hasher.finish().trailing_zeros()
}

/// A history file that is being written. Nothing more is written after the first error.
#[derive(Debug)]
struct HistoryFile {
    writer: HistoryWriter<File>,
    written: io::Result<()>,
}

impl HistoryFile {
    fn create(path: &Path, header: &HistoryHeader) -> io::Result<Self> {
        Ok(Self { writer: HistoryWriter::new(File::create_new(path)?, header)?, written: Ok(()) })
    }

    fn write(&mut self, write: impl FnOnce(&mut HistoryWriter<File>) -> io::Result<()>) {
        if self.written.is_ok() {
            self.written = write(&mut self.writer);
        }
    }
}

impl Recorder {
    /// Starts a new history.
    ///
    /// # Errors
    /// If the file cannot be created. An existing file is an error and is left unchanged.
    pub fn new(storage: &HistoryStorage, header: HistoryHeader) -> io::Result<Self> {
        let file = match storage {
            HistoryStorage::Memory => None,
            HistoryStorage::File(path) => Some(HistoryFile::create(path, &header)?),
        };
        let compact_history = CompactHistory::with_header(&header);
        let waiting = VecDeque::new();
        let history = History { header, ..History::default() };
        let recording = Recording {
            history,
            file,
            compact_history,
            resolver: None,
            live_stats: None,
            waiting,
            sample_bits: 0,
            session_counts: SessionCounters::default(),
            subscriber: None,
        };
        Ok(Self(Arc::new(Mutex::new(recording))))
    }

    /// Returns the regions in the history's header.
    pub(super) fn regions(&self) -> Vec<Region> {
        self.0.lock().history.header.regions.clone()
    }

    /// Attaches trace data from `resolver` to each operation from now on.
    pub(super) fn enable_tracing(&self, resolver: TraceResolver) {
        self.0.lock().resolver = Some(resolver);
    }

    /// Discards the spans of an operation's failed attempt, which had another coordinator than the retry.
    pub(super) fn discard_trace(&self, operation: u64) {
        if let Some(resolver) = &self.0.lock().resolver {
            resolver.discard_spans(operation);
        }
    }

    pub(super) fn data_model(&self) -> DataModel {
        self.0.lock().history.header.model
    }

    /// Sets the start of the measurement period, in nanoseconds since the start of the run.
    pub fn measure_from(&self, time_ns: u64) {
        let recording = &mut *self.0.lock();
        recording.compact_history.set_measured_from_ns(time_ns);
        recording.history.measured_from_ns = time_ns;
        if let Some(file) = &mut recording.file {
            file.write(|writer| writer.measured_from(time_ns));
        }
    }

    /// Returns a channel that receives each measured operation from now on. Closes any earlier such channel.
    pub(super) fn subscribe(&self) -> UnboundedReceiver<Operation> {
        let (sender, receiver) = unbounded_channel();
        self.0.lock().subscriber = Some(sender);
        receiver
    }

    /// Records a finished operation.
    pub fn operation(&self, operation: Operation) {
        let recording = &mut *self.0.lock();
        recording.compact_history.push(&operation);
        if let Some(live_stats) = &mut recording.live_stats {
            live_stats.record(&operation);
        }
        if let Some(subscriber) = &recording.subscriber {
            subscriber.send(operation.clone()).ok();
        }
        recording.waiting.push_back((Instant::now(), operation));
        let wait = if recording.resolver.is_some() { TRACE_GRACE_PERIOD } else { Duration::ZERO };
        recording.flush_waiting(|waited| waited >= wait);
    }

    /// Adds an operation to the history, but not to the compact form from which metrics are computed.
    pub(super) fn unmeasured_operation(&self, operation: Operation) {
        self.0.lock().waiting.push_back((Instant::now(), operation));
    }

    /// Calls `with` on the counters of session guarantee outcomes.
    pub(super) fn session_counts<T>(&self, with: impl FnOnce(&mut SessionCounters) -> T) -> T {
        with(&mut self.0.lock().session_counts)
    }

    /// Records a step of the scenario.
    pub fn event(&self, event: ScenarioEvent) {
        let recording = &mut *self.0.lock();
        if let Some(file) = &mut recording.file {
            file.write(|writer| writer.event(&event));
        }
        recording.history.events.push(event);
    }

    /// Returns the staleness and latency of the operations that finished since the first call. `now_ns` is in
    /// nanoseconds since the start of the run.
    pub(super) fn live_stats(&self, now_ns: u64) -> Vec<LevelStats> {
        self.0.lock().live_stats.get_or_insert_default().levels(now_ns)
    }

    /// Returns the history, and the compact form of all its operations. If a long history was written to a
    /// file, the returned history holds only a sample of the keys.
    ///
    /// # Errors
    /// If the file could not be written completely.
    pub fn finish(self) -> io::Result<(History, CompactHistory)> {
        let recording = &mut *self.0.lock();
        recording.flush_waiting(|_| true);
        let mut history = std::mem::take(&mut recording.history);
        let mut compact_history = std::mem::take(&mut recording.compact_history);
        if let Some(HistoryFile { writer, written }) = recording.file.take() {
            written?;
            writer.finish()?;
        }
        compact_history.seal();
        history.operations.sort_by_cached_key(|it| it.id);
        history.sort();
        Ok((history, compact_history))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::io::BufReader;

    use chinwag_history::history::{ConsistencyLevel, OperationKind, OperationOutcome};

    use super::*;

    fn get(id: u64) -> Operation {
        let mut get = Operation::new(id, 0, "a", OperationKind::Get, ConsistencyLevel::One, "k");
        (get.sent, get.done, get.outcome) = (id * 10, Some(id * 10 + 5), OperationOutcome::NotFound);
        get
    }

    fn record(storage: &HistoryStorage) -> io::Result<(History, CompactHistory)> {
        let recorder = Recorder::new(storage, HistoryHeader { seed: Some(7), ..HistoryHeader::default() })?;
        recorder.operation(get(2));
        recorder.measure_from(11);
        recorder.event(ScenarioEvent {
            at: 12,
            phase: "calm".into(),
            description: "nothing".into(),
            fault: false,
            node_fault: None,
        });
        recorder.clone().operation(get(1));
        recorder.finish()
    }

    #[test]
    fn file_and_memory_histories_are_equal() {
        let path = std::env::temp_dir().join(format!("chinwag-recorder-{}", std::process::id()));
        let file = HistoryStorage::File(path.clone());
        let (in_memory, memory_compact) = record(&HistoryStorage::Memory).unwrap();
        let (sample, file_compact) = record(&file).unwrap();
        assert_eq!(sample, in_memory);
        for compact_history in [&memory_compact, &file_compact] {
            assert_eq!(
                (compact_history.len(), compact_history.measured_from_ns(), compact_history.end_ns()),
                (2, 11, 25)
            );
        }
        let mut read = History::read(BufReader::new(File::open(&path).unwrap())).unwrap();
        read.operations.sort_by_cached_key(|it| it.id);
        assert_eq!(read, in_memory);
        assert_eq!(record(&file).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        std::fs::remove_file(&path).unwrap();
    }

    #[test]
    fn long_file_history_keeps_whole_keys_in_memory() {
        let path = std::env::temp_dir().join(format!("chinwag-sample-{}", std::process::id()));
        let recorder = Recorder::new(&HistoryStorage::File(path.clone()), HistoryHeader::default()).unwrap();
        let ids = 0..MAX_SAMPLE as u64 * 5 / 2;
        for id in ids.clone() {
            recorder.operation(Operation { key: format!("key{}", id % 1000), ..get(id) });
        }
        let (history, compact_history) = recorder.finish().unwrap();
        std::fs::remove_file(&path).unwrap();
        let kept = history.operations.len();
        assert_eq!(compact_history.len(), ids.count());
        assert!(kept > MAX_SAMPLE / 3 && kept <= MAX_SAMPLE, "{kept}");
        let mut by_key: BTreeMap<&str, usize> = BTreeMap::new();
        for operation in &history.operations {
            *by_key.entry(&operation.key).or_default() += 1;
        }
        assert!(by_key.values().all(|&count| count == compact_history.len() / 1000), "{by_key:?}");
    }

    #[test]
    fn full_disk_is_reported_by_finish() {
        let full = Recorder::new(&HistoryStorage::Memory, HistoryHeader::default()).unwrap();
        let writer = HistoryWriter::new(
            File::options().write(true).open("/dev/full").unwrap(),
            &HistoryHeader::default(),
        );
        full.0.lock().file = Some(HistoryFile { writer: writer.unwrap(), written: Ok(()) });
        (0..100).for_each(|id| full.operation(get(id)));
        assert_eq!(full.finish().unwrap_err().kind(), io::ErrorKind::StorageFull);
    }
}
