//! Tests of the writer thread with sinks that fail, block and panic.

use std::assert_matches;

use super::*;
use crate::engine::ScanLimit;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};

const STALL_TIMEOUT: Duration = Duration::from_secs(30);
const BYTES_MAX: usize = 1 << 20;

/// A call that the sink received.
#[derive(Debug, PartialEq, Eq)]
enum SinkCall {
    Write(Vec<u8>),
    Sync,
}

/// A sink that reports each call to the test, and blocks until the test supplies the result.
struct ScriptedSink {
    calls: Sender<SinkCall>,
    results: Receiver<Result<(), Arc<str>>>,
    free: Arc<AtomicU64>,
    /// Makes the sink report that a flush is due.
    is_due: Arc<AtomicBool>,
    flushes: Sender<(u64, Box<dyn FnOnce() + Send>)>,
}

impl ScriptedSink {
    fn call(&self, call: SinkCall) -> Result<(), Arc<str>> {
        self.calls.send(call).unwrap();
        self.results.recv().expect("the test gave its verdict")
    }
}

impl WalSink for ScriptedSink {
    fn write(&mut self, batches: &WalBuffer) -> Result<(), Arc<str>> {
        self.call(write_call(batches))
    }
    fn sync(&mut self) -> Result<(), Arc<str>> {
        self.call(SinkCall::Sync)
    }
    fn close(&mut self) -> Result<(), Arc<str>> {
        Ok(())
    }
    fn free_bytes(&mut self) -> Option<u64> {
        Some(self.free.load(Ordering::Relaxed))
    }
    fn is_flush_due(&self, memtable_bytes: usize) -> bool {
        memtable_bytes >= BYTES_MAX || memtable_bytes > 0 && self.is_due.load(Ordering::Relaxed)
    }
    fn start_flush(
        &mut self,
        FrozenMemtable { last_batch: last, .. }: FrozenMemtable,
        done: Box<dyn FnOnce() + Send>,
    ) -> Result<(), Arc<str>> {
        self.is_due.store(false, Ordering::Relaxed);
        self.flushes.send((last, done)).unwrap();
        Ok(())
    }
}

struct WriterHarness {
    writer: WalWriter,
    calls: Receiver<SinkCall>,
    results: Sender<Result<(), Arc<str>>>,
    free: Arc<AtomicU64>,
    is_due: Arc<AtomicBool>,
    flushes: Receiver<(u64, Box<dyn FnOnce() + Send>)>,
}

/// The disk reserve in these tests, in bytes.
const RESERVE: u64 = 100 << 20;

fn reserve() -> DiskReserve {
    DiskReserve { directory: Path::new("/data").into(), bytes: RESERVE }
}

const fn limits(stall_timeout: Duration) -> StallLimits {
    StallLimits { stall_timeout, bytes: BYTES_MAX }
}

fn script(policy: SyncPolicy, stall_timeout: Duration) -> WriterHarness {
    script_on(policy, stall_timeout, u64::MAX)
}

fn script_on(policy: SyncPolicy, stall_timeout: Duration, free: u64) -> WriterHarness {
    let (calls, call_receiver) = channel();
    let (results, result_receiver) = channel();
    let (flush_sender, flushes) = channel();
    let free = Arc::new(AtomicU64::new(free));
    let is_due = Arc::new(AtomicBool::new(false));
    let sink = ScriptedSink {
        calls,
        results: result_receiver,
        free: Arc::clone(&free),
        is_due: Arc::clone(&is_due),
        flushes: flush_sender,
    };
    let (writer, stepper) =
        WalWriter::new(sink, policy, limits(stall_timeout), reserve(), WriterStart::default());
    writer.spawn(stepper).unwrap();
    WriterHarness { writer, calls: call_receiver, results, free, is_due, flushes }
}

impl WriterHarness {
    fn allow(&self) -> SinkCall {
        let call = self.calls.recv().unwrap();
        self.results.send(Ok(())).unwrap();
        call
    }

    /// Submits a batch and wakes the writer. Returns once the sink has been called.
    fn write(&self, batch: WriteBatch) -> (Commit, SinkCall) {
        let commit = self.writer.commit(batch);
        self.writer.shared.progress.wake_writer_thread();
        (commit, self.calls.recv().unwrap())
    }
}

fn put(key: &'static str, record: &'static str) -> WriteBatch {
    let mut batch = WriteBatch::default();
    batch.put(ColumnFamily::Keys, key, record);
    batch
}

/// The sink call that appends these puts, numbered from `first`.
fn expected_write(first: u64, puts: &[(&'static str, &'static str)]) -> SinkCall {
    let mut batches = WalBuffer::default();
    for (number, (key, record)) in (first..).zip(puts) {
        batches.append(number, &put(key, record));
    }
    write_call(&batches)
}

fn write_call(batches: &WalBuffer) -> SinkCall {
    SinkCall::Write(Vec::from_iter(batches.pieces()).concat())
}

#[test]
fn queued_batches_share_one_group_commit() {
    let script = script(SyncPolicy::OnRequest, STALL_TIMEOUT);
    let (first, blocked) = script.write(put("a", "1"));
    assert_eq!(blocked, expected_write(1, &[("a", "1")]));
    let rest = [put("a", "2"), put("b", "1"), put("a", "3")].map(|batch| script.writer.commit(batch));

    // None of these batches is on disk yet, but reads see all of them.
    assert_eq!(script.writer.memtables().get(ColumnFamily::Keys, b"a").unwrap(), Some(Some("3".into())));
    assert_eq!(script.writer.memtables().get(ColumnFamily::Hints, b"a").unwrap(), None);
    let between = script
        .writer
        .memtables()
        .range(ColumnFamily::Keys, b"a", Some(b"b"), ScanLimit { records: 9, bytes: usize::MAX })
        .unwrap();
    assert_eq!((between.changes, between.next.is_some()), (vec![("a".into(), Some("3".into()))], false));

    script.results.send(Ok(())).unwrap();
    first.wait().unwrap();
    assert_eq!(script.allow(), expected_write(2, &[("a", "2"), ("b", "1"), ("a", "3")]));
    for commit in rest {
        commit.wait().unwrap();
    }
    assert_eq!(script.writer.shared.state.lock().waiting_bytes(), 0);
}

#[test]
fn writer_sleeps_until_a_commit_is_polled_or_dropped() {
    let script = script(SyncPolicy::OnRequest, STALL_TIMEOUT);
    let first = script.writer.commit(put("a", "1"));
    assert_eq!((first.outcome(), script.calls.try_recv().ok()), (None, None));
    drop(script.writer.commit(put("b", "1")));
    assert_eq!(script.allow(), expected_write(1, &[("a", "1"), ("b", "1")]), "dropping one will do");
    first.wait().unwrap();
}

#[test]
fn flushing_memtable_stays_readable_beneath_newer_writes() {
    let script = script(SyncPolicy::Every(STALL_TIMEOUT), STALL_TIMEOUT);
    script.is_due.store(true, Ordering::Relaxed);
    let (commit, _) = script.write(put("a", "1"));
    script.results.send(Ok(())).unwrap();
    assert_eq!(script.allow(), SinkCall::Sync, "nobody syncs that file later");
    commit.wait().unwrap();
    let (last, done) = script.flushes.recv().unwrap();
    assert_eq!(last, 1);
    let (commit, _) = script.write(put("b", "2"));
    script.results.send(Ok(())).unwrap();
    commit.wait().unwrap();
    let all = || {
        script
            .writer
            .memtables()
            .range(ColumnFamily::Keys, b"", None, ScanLimit { records: 9, bytes: usize::MAX })
            .unwrap()
            .changes
    };
    assert_eq!(all(), [("a".into(), Some("1".into())), ("b".into(), Some("2".into()))]);
    let (commit, _) = script.write(put("a", "3"));
    script.results.send(Ok(())).unwrap();
    commit.wait().unwrap();
    assert_eq!(all(), [("a".into(), Some("3".into())), ("b".into(), Some("2".into()))]);
    let first = script
        .writer
        .memtables()
        .range(ColumnFamily::Keys, b"", None, ScanLimit { records: 1, bytes: usize::MAX })
        .unwrap();
    assert_eq!((first.changes.len(), first.next.is_some()), (1, true));
    done();
    assert_eq!(script.writer.memtables().get(ColumnFamily::Keys, b"a").unwrap(), Some(Some("3".into())));
    script.results.send(Ok(())).unwrap();
    script.writer.close().unwrap();
}

#[test]
fn after_one_failure_nothing_is_written_or_read() {
    let script = script(SyncPolicy::Every(Duration::ZERO), STALL_TIMEOUT);
    let (first, _) = script.write(put("a", "1"));
    let second = script.writer.commit(put("b", "1"));
    script.results.send(Err("disk on fire".into())).unwrap();
    assert_eq!(first.wait(), Err(CommitError::Failed { reason: "disk on fire".into() }));
    assert_eq!(second.wait(), Err(CommitError::Poisoned));

    assert_eq!(script.writer.admit(), Err(AdmissionError::Poisoned));
    assert_eq!(script.writer.commit(put("c", "1")).wait(), Err(CommitError::Poisoned));
    assert_eq!(script.writer.memtables().get(ColumnFamily::Keys, b"a"), Err(AdmissionError::Poisoned));
    assert_eq!(script.writer.health(), EngineHealth::Poisoned { reason: "disk on fire".into() });
    assert_eq!(script.writer.close(), Err(CloseError::Poisoned { reason: "disk on fire".into() }));
    assert!(script.calls.try_recv().is_err(), "the sink was not asked again");
}

#[test]
fn sink_panic_fails_pending_commits() {
    struct PanickingSink;
    impl WalSink for PanickingSink {
        fn write(&mut self, _: &WalBuffer) -> Result<(), Arc<str>> {
            panic!("a defect in the engine")
        }
        fn sync(&mut self) -> Result<(), Arc<str>> {
            Ok(())
        }
        fn free_bytes(&mut self) -> Option<u64> {
            None
        }
        fn is_flush_due(&self, _: usize) -> bool {
            false
        }
        fn close(&mut self) -> Result<(), Arc<str>> {
            Ok(())
        }
        fn start_flush(&mut self, _: FrozenMemtable, _: Box<dyn FnOnce() + Send>) -> Result<(), Arc<str>> {
            Ok(())
        }
    }
    let (writer, stepper) = WalWriter::new(
        PanickingSink,
        SyncPolicy::OnRequest,
        limits(STALL_TIMEOUT),
        reserve(),
        WriterStart::default(),
    );
    writer.spawn(stepper).unwrap();
    assert_eq!(writer.commit(put("a", "1")).wait(), Err(CommitError::Poisoned));
    assert_matches!(writer.close(), Err(CloseError::Poisoned { .. }));
}

#[test]
fn each_sync_policy_syncs_at_the_right_time() {
    let always = script(SyncPolicy::Always, STALL_TIMEOUT);
    let (commit, _) = always.write(put("a", "1"));
    always.results.send(Ok(())).unwrap();
    assert_eq!(always.allow(), SinkCall::Sync);
    commit.wait().unwrap();
    always.writer.commit(WriteBatch::default()).wait().expect("a barrier asks nothing of a synced disk");
    always.writer.close().unwrap();

    let every = script(SyncPolicy::Every(Duration::ZERO), STALL_TIMEOUT);
    every.writer.commit(put("a", "1")).discard();
    assert_matches!(every.allow(), SinkCall::Write(_));
    assert_eq!(every.allow(), SinkCall::Sync);

    let on_request = script(SyncPolicy::OnRequest, STALL_TIMEOUT);
    let (commit, _) = on_request.write(put("a", "1"));
    on_request.results.send(Ok(())).unwrap();
    commit.wait().unwrap();
    let (commit, _) = on_request.write(put("b", "1").synced());
    on_request.results.send(Ok(())).unwrap();
    assert_eq!(on_request.allow(), SinkCall::Sync);
    commit.wait().unwrap();
    let mut metadata = WriteBatch::default();
    metadata.put(ColumnFamily::Meta, "time", "1");
    let (commit, _) = on_request.write(metadata.with_expendable_metadata());
    on_request.results.send(Ok(())).unwrap();
    commit.wait().expect("expendable metadata causes no sync");
    on_request.writer.commit(put("c", "1")).discard();
    assert_matches!(on_request.allow(), SinkCall::Write(_));
    on_request.results.send(Ok(())).unwrap();
    on_request.writer.close().unwrap();
    assert_eq!(on_request.calls.recv().unwrap(), SinkCall::Sync, "closing syncs what is left");
}

impl Commit {
    /// Drops a commit whose result the test does not need.
    fn discard(self) {}
}

#[test]
fn close_writes_queued_batches_and_rejects_new_ones() {
    let script = script(SyncPolicy::OnRequest, STALL_TIMEOUT);
    let commits = [put("a", "1"), put("b", "1")].map(|batch| script.writer.commit(batch));
    for _ in 0..3 {
        script.results.send(Ok(())).unwrap();
    }
    script.writer.close().unwrap();
    for commit in commits {
        commit.wait().unwrap();
    }
    assert_eq!(script.writer.commit(put("c", "1")).wait(), Err(CommitError::Closed));
    assert_eq!(script.writer.admit(), Err(AdmissionError::Closed));
    script.writer.close().expect("closing twice is closing once");
}

#[test]
fn full_queue_rejects_writes() {
    let script = script(SyncPolicy::OnRequest, STALL_TIMEOUT);
    let big = Bytes::from(vec![0; BYTES_MAX]);
    let mut batch = WriteBatch::default();
    batch.put(ColumnFamily::Keys, "big", big);
    script.writer.admit().unwrap();
    script.is_due.store(true, Ordering::Relaxed);
    let (commit, _) = script.write(batch);
    assert_eq!(script.writer.admit(), Err(AdmissionError::Busy));
    script.results.send(Ok(())).unwrap();
    commit.wait().unwrap();
    assert_eq!(script.writer.admit(), Err(AdmissionError::Busy), "it is in memory until the tables have it");
    script.flushes.recv().unwrap().1();
    script.writer.admit().unwrap();
}

#[tokio::test(start_paused = true)]
async fn full_queue_does_not_hide_a_stalled_disk() {
    let script = script(SyncPolicy::OnRequest, STALL_TIMEOUT);
    let mut batch = WriteBatch::default();
    batch.put(ColumnFamily::Keys, "big", vec![0; BYTES_MAX]);
    let (commit, _) = script.write(batch);
    assert_eq!(script.writer.admit(), Err(AdmissionError::Busy));
    tokio::time::advance(REJECT_AFTER_STALL).await;
    assert_matches!(script.writer.admit(), Err(AdmissionError::Stalled { .. }));
    script.results.send(Ok(())).unwrap();
    commit.wait().unwrap();
}

#[test]
fn memtable_filled_during_a_flush_is_flushed_without_a_further_write() {
    let script = script(SyncPolicy::OnRequest, STALL_TIMEOUT);
    for key in ["first", "second"] {
        let mut batch = WriteBatch::default();
        batch.put(ColumnFamily::Keys, key, vec![0; BYTES_MAX]);
        script.results.send(Ok(())).unwrap();
        script.write(batch).0.wait().unwrap();
    }
    for _ in 0..2 {
        assert_eq!(script.writer.admit(), Err(AdmissionError::Busy));
        script.flushes.recv_timeout(STALL_TIMEOUT).unwrap().1();
    }
    script.writer.admit().unwrap();
}

/// Submits `batch` to an appender that has no writer thread, so work that the appender declines stays undone.
/// Also returns the calls that the sink received.
fn appender(
    policy: SyncPolicy,
    batch: WriteBatch,
    result: Result<(), Arc<str>>,
) -> (WalAppender, Commit, Vec<SinkCall>) {
    let (calls, call_receiver) = channel();
    let (results, result_receiver) = channel();
    let sink = ScriptedSink {
        calls,
        results: result_receiver,
        free: Arc::default(),
        is_due: Arc::default(),
        flushes: channel().0,
    };
    let shared = Arc::new(WriteQueue::new(WriterStart::default()));
    let core = Arc::new(Mutex::new(WriterCore::new(
        shared.clone(),
        Box::new(sink),
        policy,
        FreeSpaceMonitor::new(reserve()),
    )));
    let commit = shared.progress.clone().commit(shared.state.lock().submit(batch));
    let mut appender = WalAppender::new(shared, Arc::downgrade(&core));
    results.send(result).unwrap();
    appender.append();
    (appender, commit, call_receiver.try_iter().collect())
}

#[tokio::test(start_paused = true)]
async fn appender_resolves_commits_with_the_write_result() {
    for result in [Ok(()), Err(Arc::from("no"))] {
        let (appender, mut commit, calls) = appender(SyncPolicy::OnRequest, put("a", "1"), result.clone());
        assert_eq!(calls, [expected_write(1, &[("a", "1")])]);
        let (outcome, ()) = tokio::join!(biased; &mut commit, appender.wait_for_batches());
        assert_eq!(outcome, result.map_err(|reason| CommitError::Failed { reason }));
    }
}

#[tokio::test(start_paused = true)]
async fn appender_leaves_syncs_to_the_writer_thread() {
    let plain = put("a", "1");
    for (policy, batch) in [
        (SyncPolicy::Always, plain.clone()),
        (SyncPolicy::Every(STALL_TIMEOUT), plain.clone()),
        (SyncPolicy::OnRequest, plain.synced()),
    ] {
        let (appender, commit, calls) = appender(policy, batch, Ok(()));
        drop(appender);
        assert_eq!((commit.outcome(), calls), (None, Vec::new()), "{policy:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn stalled_commit_makes_the_writer_unhealthy() {
    let script = script(SyncPolicy::OnRequest, STALL_TIMEOUT);
    assert_eq!(script.writer.health(), EngineHealth::Healthy);
    tokio::time::advance(STALL_TIMEOUT * 2).await;
    let (commit, _) = script.write(put("a", "1"));
    assert_eq!(script.writer.health(), EngineHealth::Healthy, "idle time does not count");
    tokio::time::advance(STALL_TIMEOUT / 2).await;
    assert_eq!(script.writer.health(), EngineHealth::Healthy);
    tokio::time::advance(STALL_TIMEOUT / 2).await;
    assert_eq!(script.writer.health(), EngineHealth::Stalled { waiting: 1, stalled_for: STALL_TIMEOUT });

    // Progress makes the writer healthy again, even if more batches are pending.
    script.results.send(Ok(())).unwrap();
    commit.wait().unwrap();
    let (commit, _) = script.write(put("b", "1"));
    assert_eq!(script.writer.health(), EngineHealth::Healthy);
    script.results.send(Ok(())).unwrap();
    commit.wait().unwrap();
}

#[test]
fn close_times_out_on_a_stalled_disk() {
    let timeout = Duration::from_millis(1);
    let script = script(SyncPolicy::OnRequest, timeout);
    let (commit, _) = script.write(put("a", "1"));
    assert_eq!(script.writer.close(), Err(CloseError::Stalled { timeout }));
    script.results.send(Ok(())).unwrap();
    commit.wait().expect("what was submitted before is still finished");
}

impl WriterHarness {
    /// Sets the free space, and writes until the result of `admit` shows that the writer has noticed.
    fn set_free(&self, free: u64, is_noticed: impl Fn(Result<(), AdmissionError>) -> bool) {
        self.free.store(free, Ordering::Relaxed);
        while !is_noticed(self.writer.admit()) {
            // The writer checks the free space only while it has batches to write or the disk is full.
            let (commit, _) = self.write(put("z", "1"));
            self.results.send(Ok(())).unwrap();
            commit.wait().unwrap();
        }
    }
}

#[test]
fn full_disk_rejects_writes_until_there_is_space() {
    let script = script(SyncPolicy::OnRequest, STALL_TIMEOUT);
    script.writer.admit().unwrap();
    script.set_free(RESERVE - 1, |admitted| matches!(admitted, Err(AdmissionError::NoSpace { .. })));
    let error = script.writer.admit().unwrap_err();
    assert_eq!(
        error.to_string(),
        "the disk of /data is full: 99 MiB free, 100 MiB needed; the node is read-only until space is freed"
    );
    assert_eq!(script.writer.health(), EngineHealth::NoSpace { reason: error.to_string() });
    assert_eq!(script.writer.memtables().get(ColumnFamily::Keys, b"a"), Ok(None), "reads go on");

    // Batches that were admitted earlier, and deletions, are still written.
    let (commit, _) = script.write(put("a", "1"));
    script.results.send(Ok(())).unwrap();
    commit.wait().unwrap();

    // Slightly more than the reserve is not enough to resume, or the disk would flap between full and not
    // full.
    let reports_free = |free: u64| move |admitted| matches!(admitted, Err(AdmissionError::NoSpace { free: reported, .. }) if reported == free);
    script.set_free(RESERVE + 1, reports_free(RESERVE + 1));
    script.set_free(2 * RESERVE, |admitted| admitted.is_ok());
    assert_eq!(script.writer.health(), EngineHealth::Healthy);
    script.results.send(Ok(())).unwrap();
    script.writer.close().unwrap();
}

#[test]
fn disk_that_is_full_at_startup_rejects_the_first_write() {
    let script = script_on(SyncPolicy::OnRequest, STALL_TIMEOUT, 0);
    assert_matches!(script.writer.admit(), Err(AdmissionError::NoSpace { free: 0, needed: RESERVE, .. }));
    assert_eq!(script.writer.close(), Ok(()), "a full disk keeps nobody from stopping");
}

#[tokio::test(start_paused = true)]
async fn stalled_disk_rejects_writes_within_a_second() {
    let script = script(SyncPolicy::OnRequest, STALL_TIMEOUT);
    let (commit, _) = script.write(put("a", "1"));
    script.writer.admit().unwrap();
    tokio::time::advance(REJECT_AFTER_STALL / 2).await;
    script.writer.admit().unwrap();
    tokio::time::advance(REJECT_AFTER_STALL / 2).await;
    assert_matches!(script.writer.admit(), Err(AdmissionError::Stalled { .. }));
    assert_eq!(script.writer.memtables().get(ColumnFamily::Keys, b"b"), Ok(None), "reads go on");
    script.results.send(Ok(())).unwrap();
    commit.wait().unwrap();
    script.writer.admit().unwrap();
}

/// A sink on tokio's paused clock. Each write takes a second, and the syncs take the given times.
struct SlowSink(std::vec::IntoIter<Duration>);

fn advance_clock(duration: Duration) {
    // The clock advances in the first poll.
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    let _pending = std::pin::pin!(tokio::time::advance(duration)).poll(&mut context);
}

impl WalSink for SlowSink {
    fn write(&mut self, _: &WalBuffer) -> Result<(), Arc<str>> {
        advance_clock(Duration::from_secs(1));
        Ok(())
    }
    fn sync(&mut self) -> Result<(), Arc<str>> {
        advance_clock(self.0.next().unwrap());
        if self.0.len() > 0 { Ok(()) } else { Err("the last sync fails".into()) }
    }
    fn close(&mut self) -> Result<(), Arc<str>> {
        Ok(())
    }
    fn free_bytes(&mut self) -> Option<u64> {
        None
    }
    fn is_flush_due(&self, _: usize) -> bool {
        false
    }
    fn start_flush(&mut self, _: FrozenMemtable, _: Box<dyn FnOnce() + Send>) -> Result<(), Arc<str>> {
        Err("no flush is due".into())
    }
}

#[tokio::test(start_paused = true)]
async fn observer_gets_the_duration_of_each_sync_without_that_of_the_write() {
    let delays = [3, 700, 40].map(Duration::from_millis).to_vec();
    for (policy, is_requested) in [
        (SyncPolicy::Always, false),
        (SyncPolicy::Every(Duration::from_millis(500)), false),
        (SyncPolicy::OnRequest, true),
    ] {
        let sink = SlowSink(delays.clone().into_iter());
        let (writer, driver) =
            WalWriter::new(sink, policy, limits(STALL_TIMEOUT), reserve(), WriterStart::default());
        let (sender, observed) = channel();
        writer.on_sync(SyncObserver(Arc::new(move |duration| sender.send(duration).unwrap())));
        for _ in &delays {
            let batch = put("key", "value");
            drop(writer.commit(if is_requested { batch.synced() } else { batch }));
            while driver.step() == WriterStep::Worked {}
        }
        assert_eq!(Vec::from_iter(observed.try_iter()), delays, "{policy:?}");
    }
}
