//! The writing thread against sinks that fail, block and panic.

use super::*;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};

const BOUND: Duration = Duration::from_secs(30);
const BYTES_MAX: usize = 1 << 20;

/// What reached the sink.
#[derive(Debug, PartialEq, Eq)]
enum Call {
    Write(Vec<u8>),
    Sync,
}

/// A sink that reports each call and waits for the test's word on it.
struct Scripted {
    calls: Sender<Call>,
    verdicts: Receiver<Result<(), Arc<str>>>,
    free: Arc<AtomicU64>,
    /// Whether the tables are due, and what they were handed.
    is_due: Arc<AtomicBool>,
    handed_over: Sender<(u64, Box<dyn FnOnce() + Send>)>,
}

impl Scripted {
    fn call(&self, call: Call) -> Result<(), Arc<str>> {
        self.calls.send(call).unwrap();
        self.verdicts.recv().expect("the test gave its verdict")
    }
}

impl Sink for Scripted {
    fn write(&mut self, batches: &Batches) -> Result<(), Arc<str>> {
        self.call(writing(batches))
    }
    fn sync(&mut self) -> Result<(), Arc<str>> {
        self.call(Call::Sync)
    }
    fn close(&mut self) -> Result<(), Arc<str>> {
        Ok(())
    }
    fn free(&mut self) -> Option<u64> {
        Some(self.free.load(Ordering::Relaxed))
    }
    fn is_due(&self, recent_bytes: usize) -> bool {
        recent_bytes >= BYTES_MAX || recent_bytes > 0 && self.is_due.load(Ordering::Relaxed)
    }
    fn hand_over(
        &mut self,
        Frozen { last, .. }: Frozen,
        done: Box<dyn FnOnce() + Send>,
    ) -> Result<(), Arc<str>> {
        self.is_due.store(false, Ordering::Relaxed);
        self.handed_over.send((last, done)).unwrap();
        Ok(())
    }
}

struct Script {
    writer: Writer,
    calls: Receiver<Call>,
    verdicts: Sender<Result<(), Arc<str>>>,
    free: Arc<AtomicU64>,
    is_due: Arc<AtomicBool>,
    handed_over: Receiver<(u64, Box<dyn FnOnce() + Send>)>,
}

/// What the tests' disk keeps free.
const RESERVE: u64 = 100 << 20;

fn reserve() -> Reserve {
    Reserve { directory: Path::new("/data").into(), bytes: RESERVE }
}

const fn patience(stall_bound: Duration) -> Patience {
    Patience { stall_bound, bytes: BYTES_MAX }
}

fn script(policy: SyncPolicy, stall_bound: Duration) -> Script {
    script_on(policy, stall_bound, u64::MAX)
}

fn script_on(policy: SyncPolicy, stall_bound: Duration, free: u64) -> Script {
    let (calls, seen) = channel();
    let (verdicts, given) = channel();
    let (handing, handed_over) = channel();
    let (free, is_due) = (Arc::new(AtomicU64::new(free)), Arc::new(AtomicBool::new(false)));
    let sink = Scripted {
        calls,
        verdicts: given,
        free: Arc::clone(&free),
        is_due: Arc::clone(&is_due),
        handed_over: handing,
    };
    let (writer, stepper) = Writer::new(sink, policy, patience(stall_bound), reserve(), Start::default());
    writer.spawn(stepper).unwrap();
    Script { writer, calls: seen, verdicts, free, is_due, handed_over }
}

impl Script {
    fn allow(&self) -> Call {
        let call = self.calls.recv().unwrap();
        self.verdicts.send(Ok(())).unwrap();
        call
    }

    /// Submits a batch and has it written; returns once the sink was asked to.
    fn write(&self, batch: Batch) -> (Commit, Call) {
        let commit = self.writer.commit(batch);
        self.writer.shared.progress.rouse_thread();
        (commit, self.calls.recv().unwrap())
    }
}

fn put(key: &'static str, record: &'static str) -> Batch {
    let mut batch = Batch::default();
    batch.put(Table::Keys, key, record);
    batch
}

/// What is written of these puts, the first of which has a number.
fn written(first: u64, puts: &[(&'static str, &'static str)]) -> Call {
    let mut batches = Batches::default();
    for (number, (key, record)) in (first..).zip(puts) {
        batches.append(number, &put(key, record));
    }
    writing(&batches)
}

fn writing(batches: &Batches) -> Call {
    Call::Write(Vec::from_iter(batches.pieces()).concat())
}

#[test]
fn what_waits_is_written_as_one_group() {
    let script = script(SyncPolicy::OnRequest, BOUND);
    let (first, blocked) = script.write(put("a", "1"));
    assert_eq!(blocked, written(1, &[("a", "1")]));
    let rest = [put("a", "2"), put("b", "1"), put("a", "3")].map(|batch| script.writer.commit(batch));

    // Nothing of this is on disk yet, and all of it can be read.
    assert_eq!(script.writer.recent(Table::Keys, b"a").unwrap(), Some(Some("3".into())));
    assert_eq!(script.writer.recent(Table::Hints, b"a").unwrap(), None);
    let between = script.writer.recent_between(Table::Keys, b"a", Some(b"b"), 9).unwrap();
    assert_eq!((between.changes, between.more), (vec![("a".into(), Some("3".into()))], false));

    script.verdicts.send(Ok(())).unwrap();
    first.wait().unwrap();
    assert_eq!(script.allow(), written(2, &[("a", "2"), ("b", "1"), ("a", "3")]));
    for commit in rest {
        commit.wait().unwrap();
    }
    assert_eq!(script.writer.shared.state.lock().waiting_bytes(), 0);
}

#[test]
fn nobody_is_roused_until_somebody_waits() {
    let script = script(SyncPolicy::OnRequest, BOUND);
    let first = script.writer.commit(put("a", "1"));
    assert_eq!((first.outcome(), script.calls.try_recv().ok()), (None, None));
    drop(script.writer.commit(put("b", "1")));
    assert_eq!(script.allow(), written(1, &[("a", "1"), ("b", "1")]), "dropping one will do");
    first.wait().unwrap();
}

#[test]
fn what_the_tables_are_handed_is_read_until_they_have_it_and_later_words_over_it() {
    let script = script(SyncPolicy::Every(BOUND), BOUND);
    script.is_due.store(true, Ordering::Relaxed);
    let (commit, _) = script.write(put("a", "1"));
    script.verdicts.send(Ok(())).unwrap();
    assert_eq!(script.allow(), Call::Sync, "nobody syncs that file later");
    commit.wait().unwrap();
    let (last, done) = script.handed_over.recv().unwrap();
    assert_eq!(last, 1);
    let (commit, _) = script.write(put("b", "2"));
    script.verdicts.send(Ok(())).unwrap();
    commit.wait().unwrap();
    let all = || script.writer.recent_between(Table::Keys, b"", None, 9).unwrap().changes;
    assert_eq!(all(), [("a".into(), Some("1".into())), ("b".into(), Some("2".into()))]);
    let (commit, _) = script.write(put("a", "3"));
    script.verdicts.send(Ok(())).unwrap();
    commit.wait().unwrap();
    assert_eq!(all(), [("a".into(), Some("3".into())), ("b".into(), Some("2".into()))]);
    let first = script.writer.recent_between(Table::Keys, b"", None, 1).unwrap();
    assert_eq!((first.changes.len(), first.more), (1, true));
    done();
    assert_eq!(script.writer.recent(Table::Keys, b"a").unwrap(), Some(Some("3".into())));
    script.verdicts.send(Ok(())).unwrap();
    script.writer.close().unwrap();
}

#[test]
fn after_one_failure_nothing_is_written_or_read() {
    let script = script(SyncPolicy::Every(Duration::ZERO), BOUND);
    let (first, _) = script.write(put("a", "1"));
    let second = script.writer.commit(put("b", "1"));
    script.verdicts.send(Err("disk on fire".into())).unwrap();
    assert_eq!(first.wait(), Err(CommitError::Failed { reason: "disk on fire".into() }));
    assert_eq!(second.wait(), Err(CommitError::Poisoned));

    assert_eq!(script.writer.admit(), Err(Refusal::Poisoned));
    assert_eq!(script.writer.commit(put("c", "1")).wait(), Err(CommitError::Poisoned));
    assert_eq!(script.writer.recent(Table::Keys, b"a"), Err(Refusal::Poisoned));
    assert_eq!(script.writer.health(), Health::Poisoned { reason: "disk on fire".into() });
    assert_eq!(script.writer.close(), Err(CloseError::Poisoned { reason: "disk on fire".into() }));
    assert!(script.calls.try_recv().is_err(), "the sink was not asked again");
}

#[test]
fn a_sink_that_panics_leaves_nobody_waiting() {
    struct Panics;
    impl Sink for Panics {
        fn write(&mut self, _: &Batches) -> Result<(), Arc<str>> {
            panic!("a defect in the engine")
        }
        fn sync(&mut self) -> Result<(), Arc<str>> {
            Ok(())
        }
        fn free(&mut self) -> Option<u64> {
            None
        }
        fn is_due(&self, _: usize) -> bool {
            false
        }
        fn close(&mut self) -> Result<(), Arc<str>> {
            Ok(())
        }
        fn hand_over(&mut self, _: Frozen, _: Box<dyn FnOnce() + Send>) -> Result<(), Arc<str>> {
            Ok(())
        }
    }
    let (writer, stepper) =
        Writer::new(Panics, SyncPolicy::OnRequest, patience(BOUND), reserve(), Start::default());
    writer.spawn(stepper).unwrap();
    assert_eq!(writer.commit(put("a", "1")).wait(), Err(CommitError::Poisoned));
    assert!(matches!(writer.close(), Err(CloseError::Poisoned { .. })));
}

#[test]
fn each_policy_syncs_when_it_says() {
    let always = script(SyncPolicy::Always, BOUND);
    let (commit, _) = always.write(put("a", "1"));
    always.verdicts.send(Ok(())).unwrap();
    assert_eq!(always.allow(), Call::Sync);
    commit.wait().unwrap();
    always.writer.commit(Batch::default()).wait().expect("a barrier asks nothing of a synced disk");
    always.writer.close().unwrap();

    let every = script(SyncPolicy::Every(Duration::ZERO), BOUND);
    every.writer.commit(put("a", "1")).drop_unseen();
    assert!(matches!(every.allow(), Call::Write(_)));
    assert_eq!(every.allow(), Call::Sync);

    let on_request = script(SyncPolicy::OnRequest, BOUND);
    let (commit, _) = on_request.write(put("a", "1"));
    on_request.verdicts.send(Ok(())).unwrap();
    commit.wait().unwrap();
    let (commit, _) = on_request.write(put("b", "1").synced());
    on_request.verdicts.send(Ok(())).unwrap();
    assert_eq!(on_request.allow(), Call::Sync);
    commit.wait().unwrap();
    on_request.writer.commit(put("c", "1")).drop_unseen();
    assert!(matches!(on_request.allow(), Call::Write(_)));
    on_request.verdicts.send(Ok(())).unwrap();
    on_request.writer.close().unwrap();
    assert_eq!(on_request.calls.recv().unwrap(), Call::Sync, "closing syncs what is left");
}

impl Commit {
    /// Commits may be dropped; tests that do not care say so.
    fn drop_unseen(self) {}
}

#[test]
fn closing_writes_what_waits_and_refuses_what_comes() {
    let script = script(SyncPolicy::OnRequest, BOUND);
    let commits = [put("a", "1"), put("b", "1")].map(|batch| script.writer.commit(batch));
    for _ in 0..3 {
        script.verdicts.send(Ok(())).unwrap();
    }
    script.writer.close().unwrap();
    for commit in commits {
        commit.wait().unwrap();
    }
    assert_eq!(script.writer.commit(put("c", "1")).wait(), Err(CommitError::Closed));
    assert_eq!(script.writer.admit(), Err(Refusal::Closed));
    script.writer.close().expect("closing twice is closing once");
}

#[test]
fn a_full_queue_refuses_before_it_grows() {
    let script = script(SyncPolicy::OnRequest, BOUND);
    let big = Bytes::from(vec![0; BYTES_MAX]);
    let mut batch = Batch::default();
    batch.put(Table::Keys, "big", big);
    script.writer.admit().unwrap();
    script.is_due.store(true, Ordering::Relaxed);
    let (commit, _) = script.write(batch);
    assert_eq!(script.writer.admit(), Err(Refusal::Busy));
    script.verdicts.send(Ok(())).unwrap();
    commit.wait().unwrap();
    assert_eq!(script.writer.admit(), Err(Refusal::Busy), "it is in memory until the tables have it");
    script.handed_over.recv().unwrap().1();
    script.writer.admit().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_full_queue_does_not_hide_that_the_disk_hangs() {
    let (script, mut batch) = (script(SyncPolicy::OnRequest, BOUND), Batch::default());
    batch.put(Table::Keys, "big", vec![0; BYTES_MAX]);
    let (commit, _) = script.write(batch);
    assert_eq!(script.writer.admit(), Err(Refusal::Busy));
    tokio::time::advance(HANGS_AFTER).await;
    assert!(matches!(script.writer.admit(), Err(Refusal::Hangs { .. })));
    script.verdicts.send(Ok(())).unwrap();
    commit.wait().unwrap();
}

#[test]
fn memory_that_filled_while_the_tables_were_busy_is_freed_without_a_further_write() {
    let script = script(SyncPolicy::OnRequest, BOUND);
    for key in ["first", "second"] {
        let mut batch = Batch::default();
        batch.put(Table::Keys, key, vec![0; BYTES_MAX]);
        script.verdicts.send(Ok(())).unwrap();
        script.write(batch).0.wait().unwrap();
    }
    for _ in 0..2 {
        assert_eq!(script.writer.admit(), Err(Refusal::Busy));
        script.handed_over.recv_timeout(BOUND).unwrap().1();
    }
    script.writer.admit().unwrap();
}

/// An appender without a thread beside it: what it leaves undone stays so. With the calls that the sink gets.
fn appender(
    policy: SyncPolicy,
    batch: Batch,
    verdict: Result<(), Arc<str>>,
) -> (Appender, Commit, Vec<Call>) {
    let ((calls, seen), (verdicts, given)) = (channel(), channel());
    let sink = Scripted {
        calls,
        verdicts: given,
        free: Arc::default(),
        is_due: Arc::default(),
        handed_over: channel().0,
    };
    let shared = Arc::new(Shared::new(Start::default()));
    let writing =
        Arc::new(Mutex::new(Writing::new(shared.clone(), Box::new(sink), policy, Space::new(reserve()))));
    let commit = shared.progress.clone().commit(shared.state.lock().submit(batch));
    let mut appender = Appender::new(shared, Arc::downgrade(&writing));
    verdicts.send(verdict).unwrap();
    appender.append();
    (appender, commit, seen.try_iter().collect())
}

#[tokio::test(start_paused = true)]
async fn an_appender_resolves_commits_as_its_write_came_out() {
    for verdict in [Ok(()), Err(Arc::from("no"))] {
        let (appender, mut commit, calls) = appender(SyncPolicy::OnRequest, put("a", "1"), verdict.clone());
        assert_eq!(calls, [written(1, &[("a", "1")])]);
        let (outcome, ()) = tokio::join!(biased; &mut commit, appender.due());
        assert_eq!(outcome, verdict.map_err(|reason| CommitError::Failed { reason }));
    }
}

#[tokio::test(start_paused = true)]
async fn an_appender_leaves_what_needs_a_sync_to_the_thread() {
    let plain = put("a", "1");
    for (policy, batch) in [
        (SyncPolicy::Always, plain.clone()),
        (SyncPolicy::Every(BOUND), plain.clone()),
        (SyncPolicy::OnRequest, plain.synced()),
    ] {
        let (appender, commit, calls) = appender(policy, batch, Ok(()));
        drop(appender);
        assert_eq!((commit.outcome(), calls), (None, Vec::new()), "{policy:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_commit_that_hangs_makes_the_writer_unhealthy() {
    let script = script(SyncPolicy::OnRequest, BOUND);
    assert_eq!(script.writer.health(), Health::Well);
    tokio::time::advance(BOUND * 2).await;
    let (commit, _) = script.write(put("a", "1"));
    assert_eq!(script.writer.health(), Health::Well, "idle time does not count");
    tokio::time::advance(BOUND / 2).await;
    assert_eq!(script.writer.health(), Health::Well);
    tokio::time::advance(BOUND / 2).await;
    assert_eq!(script.writer.health(), Health::Stalled { waiting: 1, stuck: BOUND });

    // Progress makes it well again, even if more waits.
    script.verdicts.send(Ok(())).unwrap();
    commit.wait().unwrap();
    let (commit, _) = script.write(put("b", "1"));
    assert_eq!(script.writer.health(), Health::Well);
    script.verdicts.send(Ok(())).unwrap();
    commit.wait().unwrap();
}

#[test]
fn closing_gives_up_on_a_hang() {
    let bound = Duration::from_millis(1);
    let script = script(SyncPolicy::OnRequest, bound);
    let (commit, _) = script.write(put("a", "1"));
    assert_eq!(script.writer.close(), Err(CloseError::Stalled { bound }));
    script.verdicts.send(Ok(())).unwrap();
    commit.wait().expect("what was submitted before is still finished");
}

impl Script {
    /// Sets what is free, and waits until the writer has seen it.
    fn set_free(&self, free: u64, seen: impl Fn(Result<(), Refusal>) -> bool) {
        self.free.store(free, Ordering::Relaxed);
        while !seen(self.writer.admit()) {
            // The disk is looked at as soon as it is time, if there is anything to write.
            let (commit, _) = self.write(put("z", "1"));
            self.verdicts.send(Ok(())).unwrap();
            commit.wait().unwrap();
        }
    }
}

#[test]
fn a_full_disk_is_refused_writes_and_takes_them_again_once_there_is_space() {
    let script = script(SyncPolicy::OnRequest, BOUND);
    script.writer.admit().unwrap();
    script.set_free(RESERVE - 1, |admitted| matches!(admitted, Err(Refusal::NoSpace { .. })));
    let refusal = script.writer.admit().unwrap_err();
    assert_eq!(
        refusal.to_string(),
        "the disk of /data is full: 99 MiB free, 100 MiB needed; reads go on, and writes will once there is space"
    );
    assert_eq!(script.writer.health(), Health::NoSpace { reason: refusal.to_string() });
    assert_eq!(script.writer.recent(Table::Keys, b"a"), Ok(None), "reads go on");

    // What was admitted before, and what removes records, is written all the same.
    let (commit, _) = script.write(put("a", "1"));
    script.verdicts.send(Ok(())).unwrap();
    commit.wait().unwrap();

    // A little more than before is not yet enough, or it would be refused and taken in turns.
    let seen =
        |free: u64| move |admitted| matches!(admitted, Err(Refusal::NoSpace { free: it, .. }) if it == free);
    script.set_free(RESERVE + 1, seen(RESERVE + 1));
    script.set_free(2 * RESERVE, |admitted| admitted.is_ok());
    assert_eq!(script.writer.health(), Health::Well);
    script.verdicts.send(Ok(())).unwrap();
    script.writer.close().unwrap();
}

#[test]
fn a_disk_that_is_full_at_the_start_is_refused_writes_from_the_start() {
    let script = script_on(SyncPolicy::OnRequest, BOUND, 0);
    assert!(matches!(script.writer.admit(), Err(Refusal::NoSpace { free: 0, needed: RESERVE, .. })));
    assert_eq!(script.writer.close(), Ok(()), "a full disk keeps nobody from stopping");
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_hangs_is_refused_writes_within_a_second() {
    let script = script(SyncPolicy::OnRequest, BOUND);
    let (commit, _) = script.write(put("a", "1"));
    script.writer.admit().unwrap();
    tokio::time::advance(HANGS_AFTER / 2).await;
    script.writer.admit().unwrap();
    tokio::time::advance(HANGS_AFTER / 2).await;
    assert!(matches!(script.writer.admit(), Err(Refusal::Hangs { .. })));
    assert_eq!(script.writer.recent(Table::Keys, b"b"), Ok(None), "reads go on");
    script.verdicts.send(Ok(())).unwrap();
    commit.wait().unwrap();
    script.writer.admit().unwrap();
}
